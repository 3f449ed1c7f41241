//! Stores a Kafka batch as the body of a Pyralog batch, and converts such a body to columns for readers that support
//! only columnar bodies.
//!
//! Invariant: the records of a Kafka body fit in exactly one columnar batch, at consecutive offsets from the base
//! offset. The body can therefore be converted on every read without changing offsets, sequence numbers or ids.
//!
//! Storing a batch costs one checksum pass, one validation step per record and one copy. The Pyralog checksum is
//! derived from the Kafka batch's checksum.

use std::mem;

use super::{ATTRIBUTES_AT, BadRecords, CODEC, KafkaBatch, TRANSACTIONAL};
use crate::batch::builder::{EMPTY_BYTES, max_size_increase};
use crate::batch::{
    Batch, BatchError, BatchHeader, BodyKind, BuilderConfig, Codec, Flags, HEADER_BYTES, Owner,
    PushError, RowsBuilder, Session, header, seal_after_gap,
};
use crate::ids::Timestamp;
use crate::limits::{BATCH_BYTES_MAX, KAFKA_RECORDS_BYTES_MAX, RECORDS_PER_BATCH_MAX};

/// Selects whether the converted columns are compressed when the Kafka records were compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConversionCompression {
    /// The columns are not compressed, because they are read immediately.
    Plain,
    /// The columns are compressed if the records were, because they will be stored.
    AsBefore,
}

impl KafkaBatch<'_> {
    /// Validates a batch from a producer and returns the bytes to append: an unsealed batch with the Kafka batch as its
    /// body. If the records do not fit in one columnar batch, or the header is not in the form that readers expect, the
    /// records are instead converted to as many columnar batches as needed. A batch with large records gets
    /// [`Flags::LARGE`], so that a log that does not allow them can reject it.
    ///
    /// # Errors
    /// Fails with the reason why the batch is rejected.
    pub fn keep(&self, session: Option<Session>) -> Result<Vec<u8>, BadRecords> {
        let crc = self.verify()?;
        if self.is_control() {
            return Err(BadRecords::Invalid("only the server writes control batches".to_owned()));
        }
        let flags = if self.is_transactional() { Flags::TRANSACTIONAL } else { Flags::NONE };
        let Some(header) = self.validate_as_body(flags, session)? else {
            return self.columns(self.codec(), flags.with(Flags::LARGE), session);
        };
        header.check_producer().map_err(invalid)?;
        let mut line = [0; HEADER_BYTES];
        header.write(&mut line);
        let (front, summed) = self.0.split_at(ATTRIBUTES_AT);
        header::write_body_crc_with(&mut line, |before| {
            combine_crc32c(crc32c::crc32c_append(before, front), crc, summed.len())
        });
        let mut batch = Vec::with_capacity(header.total_len());
        batch.extend_from_slice(&line);
        batch.extend_from_slice(self.0);
        batch.resize(header.total_len(), 0);
        Ok(batch)
    }

    /// Validates every record. Returns the Pyralog header, or `None` if the batch cannot be stored unchanged as a body.
    fn validate_as_body(
        &self,
        mut flags: Flags,
        session: Option<Session>,
    ) -> Result<Option<BatchHeader>, BadRecords> {
        let (mut count, mut bytes, mut is_in_order) = (0, EMPTY_BYTES, true);
        let (mut first, mut last) = (Timestamp::new(i64::MAX), Timestamp::new(i64::MIN));
        self.each(KAFKA_RECORDS_BYTES_MAX, |delta, record| {
            let record = record?;
            let (increase, is_large) = max_size_increase(record).map_err(too_large)?;
            bytes += increase;
            if is_large {
                flags = flags.with(Flags::LARGE);
            }
            is_in_order &= delta == i64::from(count);
            count += 1;
            (first, last) = (first.min(record.create_time), last.max(record.create_time));
            Ok::<_, BadRecords>(())
        })?;
        let fits = bytes.max(HEADER_BYTES + self.0.len()) <= BATCH_BYTES_MAX
            && (1..=RECORDS_PER_BATCH_MAX).contains(&(count as usize))
            && u32::try_from(last.since_us(first)).is_ok();
        let is_usual = is_in_order
            && i64::from(self.last_delta()) + 1 == i64::from(count)
            && self.attributes() & !(CODEC | TRANSACTIONAL) == 0;
        let len = u32::try_from(self.0.len()).ok().filter(|_| fits && is_usual);
        Ok(len.map(|len| BatchHeader {
            header_crc: 0,
            owner: Owner::default(),
            body_crc: 0,
            codec: Codec::None,
            body_kind: BodyKind::Kafka,
            flags,
            body_len: len,
            uncompressed_len: len,
            record_count: count,
            schema_id: 0,
            base_create_time: first,
            max_create_time: last,
            session,
            gap_before: 0,
            removed: 0,
        }))
    }

    /// Converts the records to unsealed columnar batches.
    fn columns(
        &self,
        codec: Codec,
        flags: Flags,
        mut session: Option<Session>,
    ) -> Result<Vec<u8>, BadRecords> {
        let batch_bytes_max = BATCH_BYTES_MAX;
        let config = BuilderConfig { codec, batch_bytes_max, flags, ..BuilderConfig::default() };
        let mut builder = RowsBuilder::new(config);
        builder.reserve(self.0.len());
        let (mut batches, mut batch) = (Vec::new(), Vec::new());
        let mut finish = |builder: &mut RowsBuilder| {
            let count = builder.len() as u64;
            builder.finish_into(&mut batch, session).map_err(invalid)?;
            if batches.is_empty() {
                mem::swap(&mut batches, &mut batch); // There is usually only one batch.
            } else {
                batches.extend_from_slice(&batch);
            }
            if let Some(session) = &mut session {
                session.first_sequence += count;
            }
            Ok::<_, BadRecords>(())
        };
        self.each(KAFKA_RECORDS_BYTES_MAX, |_delta, record| {
            let record = record?;
            match builder.push(record) {
                Err(PushError::Full) => {
                    finish(&mut builder)?;
                    builder.push(record).map_err(too_large)
                }
                pushed => pushed.map_err(too_large),
            }
        })?;
        finish(&mut builder)?;
        Ok(batches)
    }
}

/// Converts a batch with a Kafka body to the equivalent columnar batch. The result is sealed if `batch` is sealed. Does
/// not verify checksums.
///
/// # Errors
/// Returns [`BatchError::BodyKind`] if [`KafkaBatch::keep`] could not have produced the body.
pub fn to_columns(
    batch: &Batch<'_>,
    packing: ConversionCompression,
) -> Result<Vec<u8>, BatchError> {
    let header = batch.header();
    let fault = BatchError::BodyKind { found: header.body_kind.code() };
    let body = KafkaBatch::parse(batch.stored_body()).map_err(|_| fault)?;
    let codec = if packing == ConversionCompression::AsBefore { body.codec() } else { Codec::None };
    let mut columns = body.columns(codec, header.flags, header.session).map_err(|_| fault)?;
    let count = Batch::parse(&columns).map_err(|_several| fault)?.header().record_count;
    if count != header.record_count {
        return Err(fault);
    }
    if header.is_sealed() {
        seal_after_gap(&mut columns, header.owner, header.gap_before);
    }
    Ok(columns)
}

fn invalid(error: BatchError) -> BadRecords {
    BadRecords::Invalid(error.to_string())
}

fn too_large(error: PushError) -> BadRecords {
    BadRecords::TooLarge(error.to_string())
}

/// Returns the CRC32C of two concatenated byte strings, given the CRC of each and the length of the second. The result
/// is `first * x^(8 * second_len) + second`. The equivalent function in the `crc32c` crate is not used, because its
/// matrix squaring takes longer than checksumming most batches.
fn combine_crc32c(first: u32, second: u32, second_len: usize) -> u32 {
    /// `x^(8 * n)` for lengths of n = 1, 2, 4, … bytes.
    const POWERS: [u32; 32] = {
        let (mut powers, mut at) = ([1 << (31 - 8); 32], 1);
        while at < powers.len() {
            powers[at] = product(powers[at - 1], powers[at - 1]);
            at += 1;
        }
        powers
    };
    let powers = POWERS.iter().enumerate().filter(|(bit, _)| second_len >> bit & 1 == 1);
    powers.fold(first, |crc, (_, power)| product(crc, *power)) ^ second
}

/// Multiplies two polynomials modulo the CRC32C polynomial. The highest bit represents `x^0`.
const fn product(mut one: u32, mut other: u32) -> u32 {
    const POLYNOMIAL: u32 = 0x82f6_3b78;
    let mut product = 0;
    while one != 0 {
        product ^= other * (one >> 31);
        other = (other >> 1) ^ (POLYNOMIAL * (other & 1));
        one <<= 1;
    }
    product
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_of_pieces_give_that_of_the_whole() {
        let bytes: Vec<_> = (0..70_000_u32).map(|at| (at * 31).to_le_bytes()[1]).collect();
        for cut in [0, 1, 81, 4464, 69_999, 70_000] {
            let (first, second) = bytes.split_at(cut);
            let sums = (crc32c::crc32c(first), crc32c::crc32c(second));
            assert_eq!(
                combine_crc32c(sums.0, sums.1, second.len()),
                crc32c::crc32c(&bytes),
                "{cut}"
            );
        }
    }
}
