//! Verifies that a batch is really a retry if its sequence numbers were already used.
//!
//! `KafkaJS` reuses the sequence numbers of a failed `send` for the next `send`. If the failed batch was in fact
//! stored, and the next batch has the same record count, the partition treats the next batch as a duplicate. Its
//! records would then be acknowledged but lost. The broker therefore reads the original batch back and compares the
//! records. This works for every codec and storage format, and after a failover. Timestamps are not compared, because
//! `KafkaJS` sets new ones in a retry.

use pyralog_formats::batch::Record;
use pyralog_formats::batch::kafka::{BadRecords, KafkaBatch, PREFIX_BYTES};
use pyralog_formats::ids::Offset;
use pyralog_formats::limits::KAFKA_RECORDS_BYTES_MAX;
use pyralog_wire::Response;
use pyralog_wire::message::{Append, FetchBatch};

use super::ProduceError;
use crate::broker::Broker;
use crate::error;
use crate::records::{TimestampType, to_kafka_batches};

/// A checksum for each record of a batch, in order.
#[derive(Debug)]
pub(super) struct RecordChecksums(Vec<u32>);

impl RecordChecksums {
    pub(super) fn of(batch: &KafkaBatch<'_>) -> Result<Self, BadRecords> {
        let mut checksums = Vec::new();
        batch.each(KAFKA_RECORDS_BYTES_MAX, |_, record| {
            record.map(|it| checksums.push(checksum(it)))
        })?;
        Ok(Self(checksums))
    }

    /// Compares the batch with the records stored from offset `base` on. Skips records that compaction or retention has
    /// removed.
    pub(super) async fn verify(
        &self,
        broker: &Broker,
        append: Append,
        base: Offset,
    ) -> Result<(), ProduceError> {
        let unreadable = || {
            let text = "the batch with these sequence numbers cannot be read yet: send it again";
            (error::REQUEST_TIMED_OUT, text.to_owned())
        };
        // The read uses the server's rights, because the producer may lack read permission.
        let host = broker.core.as_server().unwrap_or_else(|| broker.host.clone());
        let server = Broker { host, ..broker.clone() };
        let (log, partition) = (append.log, append.partition);
        let (mut offset, end) = (base, base.get().saturating_add(self.0.len() as u64));
        while offset.get() < end {
            let fetch = FetchBatch { log, partition, offset };
            let response = server.ask(fetch.into(), Vec::new()).await.await;
            let Ok((Response::FetchBatch(fetched), stored)) = response else {
                return Err(unreadable());
            };
            let next = fetched.next_offset.max(fetched.low);
            let stored = to_kafka_batches(&stored, usize::MAX, TimestampType::Create)
                .ok()
                .map(|it| it.0)
                .filter(|_| next > offset);
            if !self.matches(base, &stored.ok_or_else(unreadable)?.joined()) {
                let text =
                    "different records already have these sequence numbers: use a new producer";
                return Err((error::OUT_OF_ORDER_SEQUENCE, text.to_owned()));
            }
            offset = next;
        }
        Ok(())
    }

    /// Returns whether the first fetched batch holds the same records that the producer sent for those offsets.
    fn matches(&self, base: Offset, fetched: &[u8]) -> bool {
        let Some(batch) = first_batch(fetched).filter(|it| !it.is_control()) else { return true };
        let mut is_equal = true;
        let read = batch.each(KAFKA_RECORDS_BYTES_MAX, |delta, record| {
            let index = usize::try_from(batch.base_offset() + delta - base.get().cast_signed());
            if let Some(sent) = index.ok().and_then(|index| self.0.get(index)) {
                is_equal &= *sent == checksum(record?);
            }
            Ok::<_, BadRecords>(())
        });
        is_equal && read.is_ok()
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
