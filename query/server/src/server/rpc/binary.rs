//! Binary messages, which carry records after their JSON text instead of as Base64 inside it.

use bytes::{Buf as _, BufMut as _, Bytes};
use pyralog_client::{FetchedRecord, Offset, PartitionId, Record, ScarabId};
use tokio::sync::mpsc;

use super::fault::Fault;

/// The stream id with which a binary request or response starts. No stream has it.
const NO_STREAM: u64 = 0;

/// The length of a null field, and the partition of a record that names none.
const NONE: u32 = u32::MAX;

/// The size of a partition with an offset.
pub(super) const LOCATION_BYTES: usize = 12;

/// The bytes after the text of a binary request, and the way to those of its response.
pub(super) struct Attachments {
    pub(super) of_request: Bytes,
    pub(super) of_response: mpsc::Sender<Vec<u8>>,
}

impl Attachments {
    pub(super) fn respond(&self, bytes: Vec<u8>) {
        self.of_response.try_send(bytes).ok(); // It fails only if the request has been cancelled.
    }
}

/// Splits a binary request into its JSON text and its attachment.
pub(super) fn split(message: &Bytes) -> Option<(&str, Bytes)> {
    let mut rest = &message[..];
    rest.try_get_u64_le().ok().filter(|stream| *stream == NO_STREAM)?;
    let text = str::from_utf8(field(&mut rest)??).ok()?;
    Some((text, message.slice_ref(rest)))
}

/// Returns a binary response.
pub(super) fn join(text: &str, attachment: &[u8]) -> Vec<u8> {
    let mut message = Vec::with_capacity(12 + text.len() + attachment.len());
    message.put_u64_le(NO_STREAM);
    put_field(&mut message, Some(text.as_bytes()));
    message.put_slice(attachment);
    message
}

/// A record of `producer.send`, which borrows its bytes from the request.
pub(super) struct NewRecord<'a> {
    pub(super) partition: Option<u32>,
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: Option<&'a [u8]>,
    pub(super) headers: Vec<(&'a str, Option<&'a [u8]>)>,
}

impl NewRecord<'_> {
    pub(super) fn as_record(&self) -> Record<'_> {
        let Self { key, value, ref headers, .. } = *self;
        Record { key, value, headers, create_time: None, partition: self.partition.map(Into::into) }
    }
}

/// Decodes the first `count_max` records of an attachment.
pub(super) fn decode_records(
    mut bytes: &[u8],
    count_max: usize,
) -> Result<Vec<NewRecord<'_>>, Fault> {
    let mut records = Vec::new();
    while !bytes.is_empty() && records.len() < count_max {
        let invalid = || {
            Fault::invalid(format!(
                "record {} is incomplete, or a header name is not UTF-8",
                records.len()
            ))
        };
        records.push(decode_record(&mut bytes).ok_or_else(invalid)?);
    }
    Ok(records)
}

fn decode_record<'a>(bytes: &mut &'a [u8]) -> Option<NewRecord<'a>> {
    let partition = Some(bytes.try_get_u32_le().ok()?).filter(|it| *it != NONE);
    let (key, value) = (field(bytes)?, field(bytes)?);
    let count = bytes.try_get_u32_le().ok()?;
    let headers = (0..count).map(|_| Some((str::from_utf8(field(bytes)??).ok()?, field(bytes)?)));
    Some(NewRecord { partition, key, value, headers: headers.collect::<Option<_>>()? })
}

/// Takes a field that may be null. Returns `None` if it is incomplete.
#[expect(clippy::option_option, reason = "the outer option is the outcome of parsing")]
fn field<'a>(bytes: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match bytes.try_get_u32_le().ok()? {
        NONE => Some(None),
        len => bytes.split_off(..len as usize).map(Some),
    }
}

fn put_field(bytes: &mut Vec<u8>, field: Option<&[u8]>) {
    bytes.put_u32_le(field.map_or(NONE, |it| length(it.len())));
    bytes.put_slice(field.unwrap_or_default());
}

fn length(len: usize) -> u32 {
    u32::try_from(len).expect("a record is smaller than 4 GiB")
}

pub(super) fn put_location(bytes: &mut Vec<u8>, partition: PartitionId, offset: Offset) {
    bytes.put_u32_le(partition.get());
    bytes.put_u64_le(offset.get());
}

pub(super) fn put_record(bytes: &mut Vec<u8>, record: &FetchedRecord<'_>) {
    bytes.put_u64_le(record.offset.get());
    bytes.put_u64_le(record.scarab().map_or(0, ScarabId::get));
    bytes.put_i64_le(record.create_time.get());
    put_field(bytes, record.key);
    put_field(bytes, record.value);
    bytes.put_u32_le(length(record.headers.iter().count()));
    for (name, value) in record.headers.iter() {
        put_field(bytes, Some(name.as_bytes()));
        put_field(bytes, value);
    }
}
