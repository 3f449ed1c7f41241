//! Converts a log's batches to the format that Kafka clients read. [`pyralog_formats::batch::kafka`] has a diagram of
//! that format.
//!
//! A batch from a Kafka producer is sent unchanged from its existing buffer, preceded by 16 new bytes that hold its
//! offset. Columnar batches are converted.

use std::mem;

use bytes::Bytes;
use pyralog_formats::batch::kafka::{
    ATTRIBUTES_AT, CRC_AT, FORMAT, FORMAT_AT, HEADER_BYTES, KafkaBatch, PREFIX_BYTES,
};
use pyralog_formats::batch::{Batch, BatchError, BodyKind, Decoder, Flags, Headers, Items, Rows};
use pyralog_formats::ids::{Offset, Timestamp};

use crate::codec::{COPY_BYTES_MAX, Pieces};

/// The attributes of a transaction marker batch: transactional and control.
const MARKER_ATTRIBUTES: i16 = 16 | 32;

/// The attribute that makes the greatest timestamp of a batch the timestamp of all its records.
const APPEND_TIME_ATTRIBUTE: u8 = 8;
/// Byte position of the greatest timestamp in a batch.
const GREATEST_TIME_AT: usize = 35;

/// The meaning of the timestamps in a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimestampType {
    Create,
    /// The broker sets the timestamps. They are stored as create times, so the type is restored when a batch is read.
    Append,
}

/// Makes `time_ms` the append time of all records in a Kafka batch.
pub(crate) fn set_append_time(batch: &mut [u8], time_ms: i64) {
    batch[ATTRIBUTES_AT + 1] |= APPEND_TIME_ATTRIBUTE;
    batch[GREATEST_TIME_AT..][..8].copy_from_slice(&time_ms.to_be_bytes());
    let crc = crc32c::crc32c(&batch[ATTRIBUTES_AT..]);
    batch[CRC_AT..][..4].copy_from_slice(&crc.to_be_bytes());
}

/// Converts the verified batches in `ours` to Kafka's format. No buffer of `ours` may end in the middle of a batch.
/// Only the first batch may make the result longer than `bytes_max`. Conversion decompresses records, so the size of
/// `ours` does not bound the result. Also returns the offset after the last converted batch.
///
/// # Errors
/// Fails if a batch cannot be decoded.
pub(crate) fn to_kafka_batches(
    ours: &Pieces,
    bytes_max: usize,
    timestamps: TimestampType,
) -> Result<(Pieces, Option<Offset>), BatchError> {
    let (mut pieces, mut out, mut decoder) = (Vec::new(), Vec::new(), Decoder::new());
    let (mut total, mut next) = (0, None);
    let mut fits = |len: usize, end| {
        total += len;
        let fits = total == len || total <= bytes_max;
        next = if fits { Some(end) } else { next };
        fits
    };
    'all: for piece in &ours.0 {
        for batch in Items::new(piece).batches() {
            let batch = batch?;
            let (header, body) = (batch.header(), batch.stored_body());
            if header.body_kind != BodyKind::Kafka || header.flags.contains(Flags::CONTROL) {
                let start = out.len();
                convert(&batch, &mut decoder, &mut out)?;
                if timestamps == TimestampType::Append
                    && header.base_create_time == header.max_create_time
                {
                    set_append_time(
                        &mut out[start..],
                        header.max_create_time.get().div_euclid(1000),
                    );
                }
                if fits(out.len() - start, header.next_offset()) {
                    continue;
                }
                out.truncate(start);
                break 'all;
            }
            if !fits(body.len(), header.next_offset()) {
                break 'all;
            }
            let found = header.body_kind.code();
            KafkaBatch::parse(body).map_err(|_| BatchError::BodyKind { found })?;
            out.extend_from_slice(&header.owner.base_offset.get().to_be_bytes());
            out.extend_from_slice(&body[8..PREFIX_BYTES]);
            out.extend_from_slice(&[0; FORMAT_AT - PREFIX_BYTES]); // leader epoch
            if body.len() <= COPY_BYTES_MAX {
                out.extend_from_slice(&body[FORMAT_AT..]);
            } else {
                pieces.extend([mem::take(&mut out).into(), piece.slice_ref(&body[FORMAT_AT..])]);
            }
        }
    }
    pieces.push(Bytes::from(out));
    Ok((Pieces(pieces), next))
}

/// Converts a columnar batch to Kafka's format and appends it to `out`.
fn convert(batch: &Batch<'_>, decoder: &mut Decoder, out: &mut Vec<u8>) -> Result<(), BatchError> {
    let (header, start) = (batch.header(), out.len());
    out.extend_from_slice(&header.owner.base_offset.get().to_be_bytes());
    out.resize(start + HEADER_BYTES, 0);
    out[start + FORMAT_AT] = FORMAT;
    let mut put = |at: usize, bytes: &[u8]| {
        out[start + at..start + at + bytes.len()].copy_from_slice(bytes);
    };
    let millis = |time: Timestamp| time.get().div_euclid(1000);
    let first_time = millis(header.base_create_time);
    put(23, &(header.offset_count() - 1).to_be_bytes());
    put(27, &first_time.to_be_bytes());
    put(GREATEST_TIME_AT, &millis(header.max_create_time).to_be_bytes());
    put(43, &[0xff; 14]); // no producer
    if header.flags.contains(Flags::CONTROL) {
        put(ATTRIBUTES_AT, &MARKER_ATTRIBUTES.to_be_bytes());
        put(57, &1_i32.to_be_bytes());
        write_marker((header.offset_count() - 1).into(), out);
    } else {
        put(57, &header.record_count.to_be_bytes());
        let len = header.uncompressed_len as usize;
        out.reserve(len + len / 8); // Small records need slightly more space in Kafka's format than in columns.
        write_rows(&decoder.rows(batch)?, header.owner.base_offset.get(), first_time, out);
    }
    let len =
        u32::try_from(out.len() - start - PREFIX_BYTES).expect("a batch is smaller than 4 GiB");
    out[start + 8..][..4].copy_from_slice(&len.to_be_bytes());
    let crc = crc32c::crc32c(&out[start + ATTRIBUTES_AT..]);
    out[start + CRC_AT..][..4].copy_from_slice(&crc.to_be_bytes());
    Ok(())
}

/// Writes the placeholder that replaces internal and aborted records. It is a transaction marker without a
/// producer, which clients skip. An empty batch would work for most clients, but `kafkajs` would refetch it forever.
fn write_marker(delta: i64, out: &mut Vec<u8>) {
    let (committed, of_no_epoch) = ([0, 0, 0, 1], [0; 6]);
    let mut record = vec![0, 0]; // attributes, timestamp
    put_number(delta, &mut record);
    put_bytes(Some(&committed), &mut record);
    put_bytes(Some(&of_no_epoch), &mut record);
    record.push(0); // headers
    put_bytes(Some(&record), out);
}

fn write_rows(rows: &Rows<'_>, base_offset: u64, first_time: i64, out: &mut Vec<u8>) {
    let mut headers = Vec::new();
    for row in rows.iter() {
        let time = row.create_time.get().div_euclid(1000) - first_time;
        let delta = (row.offset.get() - base_offset).cast_signed();
        let count = signed(row.headers.len());
        headers.clear();
        if count > 0 {
            write_headers(row.headers, &mut headers);
        }
        let numbers = number_len(time) + number_len(delta) + number_len(count);
        let len = 1 + numbers + bytes_len(row.key) + bytes_len(row.value) + headers.len();
        put_number(signed(len), out);
        out.push(0);
        put_number(time, out);
        put_number(delta, out);
        put_bytes(row.key, out);
        put_bytes(row.value, out);
        put_number(count, out);
        if count > 0 {
            out.extend_from_slice(&headers);
        }
    }
}

fn write_headers(headers: Headers<'_>, out: &mut Vec<u8>) {
    for (name, value) in headers.iter() {
        put_bytes(Some(name.as_bytes()), out);
        put_bytes(value, out);
    }
}

fn signed(len: usize) -> i64 {
    i64::try_from(len).expect("a length in memory fits in i64")
}

fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)).cast_unsigned()
}

fn number_len(number: i64) -> usize {
    let bits = 64 - (zigzag(number) | 1).leading_zeros();
    bits.div_ceil(7) as usize
}

fn bytes_len(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(1, |bytes| number_len(signed(bytes.len())) + bytes.len())
}

/// Appends a zigzag varint.
#[inline]
fn put_number(number: i64, out: &mut Vec<u8>) {
    let mut value = zigzag(number);
    while value >= 0x80 {
        out.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    out.push(value.to_le_bytes()[0]);
}

#[inline]
fn put_bytes(bytes: Option<&[u8]>, out: &mut Vec<u8>) {
    put_number(bytes.map_or(-1, |bytes| signed(bytes.len())), out);
    if let Some(bytes) = bytes {
        out.extend_from_slice(bytes);
    }
}

#[cfg(test)]
mod tests;
