//! Finds the place at which a group resumes after a crash has lost records that it had read.

use pyralog_formats::ids::{Offset, PartitionId, Timestamp};

use crate::client::Client;
use crate::config::{ConsumerConfig, OnOutOfRange, StartFrom, Stop};
use crate::consumer::{Consumer, PartitionStart};
use crate::error::ClientError;
use crate::fetched::FetchedBatch;
use crate::requests::RoutedLog;

impl Client {
    /// Returns the offset of the first record below `next` that was appended after `time`. If there is none, returns
    /// `next` or the end of the partition, whichever is lower. The search uses append timestamps instead of create
    /// timestamps, because a producer may create records before a server crash and send them after it.
    pub(super) async fn first_appended_after(
        &self,
        time: Timestamp,
        log: &RoutedLog,
        partition: PartitionId,
        next: Offset,
    ) -> Result<Offset, ClientError> {
        let ends = self.find(log, partition, StartFrom::Latest).await?;
        let mut first = next.min(ends.high);
        let (mut low, mut high) = (ends.low.get(), first.get());
        // Append timestamps never decrease within a partition, so a binary search works. Probe the last record first,
        // because that usually shows that no records were lost.
        let mut at = high.saturating_sub(1);
        while low < high {
            let batch = self.batch_from(log, partition, at.into()).await?;
            match batch.as_ref().map(FetchedBatch::header) {
                Some(header) if header.owner.base_offset.get() < high => {
                    if header.owner.append_time > time {
                        high = header.owner.base_offset.get().max(low);
                        first = high.into();
                    } else {
                        low = header.next_offset().get();
                    }
                }
                // The records from this offset on were removed by compaction or are corrupt.
                _ => high = at,
            }
            at = low.midpoint(high);
        }
        Ok(first)
    }

    /// Returns the first readable batch with records at or after `offset`.
    async fn batch_from(
        &self,
        log: &RoutedLog,
        partition: PartitionId,
        offset: Offset,
    ) -> Result<Option<FetchedBatch>, ClientError> {
        let config = ConsumerConfig {
            bytes_max: 1,
            stop: Stop::AtEnd,
            on_out_of_range: OnOutOfRange::Earliest,
            ..ConsumerConfig::default()
        };
        let start = PartitionStart { partition, from: StartFrom::Offset(offset), proving: None };
        let mut consumer = Consumer::start(self, log, &config, vec![start], None);
        let read = async {
            loop {
                match consumer.next().await {
                    Err(error) => consumer.skip(&error).await.map_err(|_| error)?,
                    batch => return batch,
                }
            }
        };
        let after = self.config().request_timeout;
        let timeout = ClientError::Timeout { operation: "Fetch", after };
        self.host().within(after, read).await.unwrap_or(Err(timeout))
    }
}
