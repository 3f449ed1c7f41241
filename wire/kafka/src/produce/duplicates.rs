//! Checking that a batch with known sequence numbers is really a retry.
//!
//! `KafkaJS` reuses the sequence numbers of a failed `send` for the next one. If the failed batch was stored and the next has as many
//! records, the partition takes it for a duplicate, and its records would be acknowledged and lost. So the broker reads the original
//! back and compares the records. That works for every codec and storage format, and after a failover. Timestamps are not compared,
//! because `KafkaJS` sets new ones in a retry.

use bytes::Bytes;
use pyralog_formats::batch::Record;
use pyralog_formats::batch::kafka::{BadRecords, KafkaBatch, PREFIX_BYTES};
use pyralog_formats::ids::Offset;
use pyralog_formats::limits::BATCH_BYTES_MAX;
use pyralog_wire::message::Append;

use super::Refused;
use crate::broker::Broker;
use crate::error;
use crate::fetch::read_from;

/// How long to wait for an original that is not readable yet, for example behind an open transaction. The producer then retries.
const READ_WAIT_MS: u32 = 1_000;

/// A checksum for each record of a batch, in order.
#[derive(Debug)]
pub(super) struct RecordChecksums(Vec<u32>);

impl RecordChecksums {
    pub(super) fn of(batch: &KafkaBatch<'_>) -> Result<Self, BadRecords> {
        let mut checksums = Vec::new();
        batch.each(BATCH_BYTES_MAX, |_, record| record.map(|it| checksums.push(checksum(it))))?;
        Ok(Self(checksums))
    }

    /// Compares the batch with the records that are stored from `base` on, as far as compaction and retention have left them.
    pub(super) async fn verify(
        &self,
        broker: &Broker,
        append: Append,
        base: Offset,
    ) -> Result<(), Refused> {
        let unreadable = || {
            let text = "the batch with these sequence numbers cannot be read yet: send it again";
            (error::REQUEST_TIMED_OUT, text.to_owned())
        };
        // The producer may lack the permission to read.
        let core = broker.core.as_server().unwrap_or_else(|| broker.core.clone());
        let server = Broker { core, ..broker.clone() };
        let partition = (append.log, append.partition.get().cast_signed());
        let base = base.get().cast_signed();
        let end = base.saturating_add_unsigned(self.0.len() as u64);
        let mut next = base;
        while next < end {
            let read = read_from(&server, partition, next, 1, READ_WAIT_MS).await;
            let reached = if read.error_code == error::OFFSET_OUT_OF_RANGE {
                read.log_start_offset
            } else {
                self.compare(base, &read.records.joined())?.ok_or_else(unreadable)?
            };
            if reached <= next {
                return Err(unreadable());
            }
            next = reached;
        }
        Ok(())
    }

    /// Compares the first of the fetched batches. Returns the offset after it, or `None` if there is no valid batch.
    fn compare(&self, base: i64, fetched: &Bytes) -> Result<Option<i64>, Refused> {
        let Some(batch) = first_batch(fetched) else { return Ok(None) };
        let mut is_equal = true;
        let read = batch.each(BATCH_BYTES_MAX, |delta, record| {
            let index = usize::try_from(batch.base_offset() + delta - base).ok();
            if let Some(sent) = index.and_then(|index| self.0.get(index)) {
                is_equal &= batch.is_control() || *sent == checksum(record?);
            }
            Ok::<_, BadRecords>(())
        });
        if !is_equal {
            let text = "other records have these sequence numbers: use a new producer";
            return Err((error::OUT_OF_ORDER_SEQUENCE, text.to_owned()));
        }
        Ok(read.ok().map(|()| batch.base_offset() + i64::from(batch.last_delta()) + 1))
    }
}

fn first_batch(fetched: &[u8]) -> Option<KafkaBatch<'_>> {
    let len = u32::from_be_bytes(*fetched.get(..PREFIX_BYTES)?.last_chunk()?);
    KafkaBatch::parse(fetched.get(..PREFIX_BYTES + len as usize)?).ok()
}

fn checksum(record: &Record<'_>) -> u32 {
    let headers = record.headers.iter().flat_map(|(name, value)| [Some(name.as_bytes()), *value]);
    [record.key, record.value].into_iter().chain(headers).fold(0, |crc, field| {
        let len = field.map_or(u64::MAX, |bytes| bytes.len() as u64);
        let crc = crc32c::crc32c_append(crc, &len.to_le_bytes());
        crc32c::crc32c_append(crc, field.unwrap_or_default())
    })
}
