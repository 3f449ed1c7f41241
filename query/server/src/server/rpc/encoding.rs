//! The lossless JSON forms of 64-bit integers, bytes and records.

use std::iter::Peekable;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pyralog_client::{FetchedBatch, FetchedRecord, Offset};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::binary::{LOCATION_BYTES, put_location, put_record};
use crate::limits::CONSUME_BYTES;

/// An unsigned 64-bit integer as a decimal string, because JavaScript rounds large JSON numbers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Digits(pub(super) u64);

/// Bytes as a Base64 string.
#[derive(Debug)]
pub(super) struct Base64<B = Vec<u8>>(pub(super) B);

impl Serialize for Digits {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Digits {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let number = String::deserialize(deserializer)?.parse().map(Self);
        number.map_err(|_| D::Error::custom("expected an unsigned 64-bit integer as a string"))
    }
}

impl Serialize for Base64<&[u8]> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = STANDARD.decode(String::deserialize(deserializer)?).map(Self);
        bytes.map_err(|error| D::Error::custom(format!("invalid Base64: {error}")))
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SentRecord<'a> {
    partition: u32,
    offset: Digits,
    id: Option<Digits>,
    time_us: String,
    key: Option<Base64<&'a [u8]>>,
    value: Option<Base64<&'a [u8]>>,
    headers: Vec<SentHeader<'a>>,
}

#[derive(Serialize)]
struct SentHeader<'a> {
    name: &'a str,
    value: Option<Base64<&'a [u8]>>,
}

/// Appends the next records of a batch with `encode`: at most `count`, and none after [`CONSUME_BYTES`]. Returns the offset at
/// which the rest begins.
fn encode_some<'a>(
    batch: &FetchedBatch,
    records: &mut Peekable<impl Iterator<Item = FetchedRecord<'a>>>,
    count: usize,
    bytes: &mut Vec<u8>,
    encode: impl Fn(&mut Vec<u8>, &FetchedRecord<'a>),
) -> Offset {
    for record in records.by_ref().take(count) {
        encode(bytes, &record);
        if bytes.len() >= CONSUME_BYTES {
            break;
        }
    }
    records.peek().map_or(batch.offsets().end, |record| record.offset)
}

/// Encodes the next records of a batch as a JSON array. Also returns the offset at which the rest begins.
pub(super) fn encode_records<'a>(
    batch: &FetchedBatch,
    records: &mut Peekable<impl Iterator<Item = FetchedRecord<'a>>>,
    count: usize,
) -> (String, Offset) {
    let mut list = Vec::new();
    let next = encode_some(batch, records, count, &mut list, |list, record| {
        let headers = record.headers.iter();
        let sent = SentRecord {
            partition: batch.partition().get(),
            offset: Digits(record.offset.get()),
            id: record.scarab().map(|id| Digits(id.get())),
            time_us: record.create_time.get().to_string(),
            key: record.key.map(Base64),
            value: record.value.map(Base64),
            headers: headers.map(|it| SentHeader { name: it.0, value: it.1.map(Base64) }).collect(),
        };
        if !list.is_empty() {
            list.push(b',');
        }
        serde_json::to_writer(list, &sent).expect("a record serializes");
    });
    (format!("[{}]", String::from_utf8(list).expect("JSON is UTF-8")), next)
}

/// Works like [`encode_records`], for a binary message. The records follow their partition and the returned offset.
pub(super) fn encode_block<'a>(
    batch: &FetchedBatch,
    records: &mut Peekable<impl Iterator<Item = FetchedRecord<'a>>>,
    count: usize,
) -> (Vec<u8>, Offset) {
    let (mut block, mut head) = (vec![0; LOCATION_BYTES], Vec::new());
    let next = encode_some(batch, records, count, &mut block, put_record);
    put_location(&mut head, batch.partition(), next);
    block[..LOCATION_BYTES].copy_from_slice(&head);
    (block, next)
}
