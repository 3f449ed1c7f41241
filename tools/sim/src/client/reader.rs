//! Reads one partition with the production client's consumer.

use std::rc::Rc;

use pyralog_client::{
    ClientError, Consumer, ConsumerConfig, FetchedBatch, Offset, PartitionId, StartFrom, Stop,
};

use super::SimClient;
use super::journal::Journal;
use super::translation::{place, seen};
use crate::history::{FinalRead, Kind, SeenRecord};

/// A reader of one partition, in offset order.
#[derive(Debug)]
pub struct Reader {
    inner: Consumer,
    partition: PartitionId,
    /// The journal, if the reader must not skip any record. Skipping is still allowed once the journal shows that
    /// silent corruption was injected.
    whole: Option<Rc<Journal>>,
}

/// The result of one read step.
#[derive(Debug)]
pub enum ReadStep {
    /// A batch of records.
    Batch(Box<FetchedBatch>),
    /// These offsets could not be read. Reading continues after them.
    Skipped(std::ops::Range<Offset>),
    /// Reading has stopped, with an error unless it reached the end.
    End(Option<ClientError>),
}

impl Reader {
    /// Creates a reader for one partition of a log. `config.partitions` is ignored.
    ///
    /// # Errors
    /// Fails in the same cases as [`pyralog_client::Client::consumer`].
    pub async fn open(
        client: &SimClient,
        log: &str,
        partition: PartitionId,
        config: ConsumerConfig,
    ) -> Result<Self, ClientError> {
        let config = ConsumerConfig { partitions: vec![partition], ..config };
        Ok(Self { inner: client.consumer(log, config).await?, partition, whole: None })
    }

    /// Makes the reader assert that it receives every record exactly once.
    #[must_use]
    pub fn expect_contiguous(self, client: &SimClient) -> Self {
        Self { whole: Some(Rc::clone(&client.shared.journal)), ..self }
    }

    /// Returns the next records, or the reason why there are none. Reconnects indefinitely after a lost connection.
    ///
    /// # Panics
    /// Panics if records are skipped or repeated.
    pub async fn next(&mut self) -> ReadStep {
        let expected = self.inner.positions().first().map(|(_, next)| *next);
        match self.inner.next().await {
            Ok(Some(batch)) => {
                let start = batch.offsets().start;
                if let (Some(journal), Some(expected)) = (&self.whole, expected) {
                    let partition = self.partition;
                    assert!(
                        start == expected || journal.has_silent_corruption(),
                        "partition {partition} continues at {start}, expected {expected}"
                    );
                }
                ReadStep::Batch(Box::new(batch))
            }
            Ok(None) => ReadStep::End(None),
            Err(error) => match &error {
                ClientError::Damaged { offsets, .. } | ClientError::Corrupt { offsets, .. } => {
                    let offsets = offsets.clone();
                    match self.inner.skip(&error).await {
                        Ok(()) => ReadStep::Skipped(offsets),
                        Err(error) => ReadStep::End(Some(error)),
                    }
                }
                _ => ReadStep::End(Some(error)),
            },
        }
    }
}

impl SimClient {
    /// Reads a partition from its oldest offset to its current end, records the result in the history as a `FinalRead`,
    /// and returns it. Corrupt ranges are skipped and reported.
    ///
    /// # Errors
    /// Fails if the partition cannot be read to its end.
    pub async fn read_all(
        &self,
        log: &str,
        partition: PartitionId,
    ) -> Result<FinalRead, ClientError> {
        let begun = self.shared.journal.mark();
        let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
        let mut reader = Reader::open(self, log, partition, config).await?;
        let (mut records, mut damaged, mut high) = (Vec::new(), Vec::new(), None);
        loop {
            match reader.next().await {
                ReadStep::Batch(batch) => {
                    high.get_or_insert(batch.high_watermark().get());
                    records.extend(seen(&batch));
                }
                ReadStep::Skipped(offsets) => {
                    damaged.push(offsets.start.get()..offsets.end.get());
                }
                ReadStep::End(None) => break,
                ReadStep::End(Some(error)) => return Err(error),
            }
        }
        let log = self.metadata(log).await?;
        let found = self.find_offset(&log.name, partition, StartFrom::Earliest).await?;
        let high = high.unwrap_or(found.high.get());
        // Records that retention has removed in the meantime are excluded.
        let low = found.low.get().min(high);
        records.retain(|seen: &SeenRecord| seen.offset >= low);
        let read =
            FinalRead { begun, place: place(log.id, partition), low, high, records, damaged };
        self.shared.journal.push(Kind::FinalRead(read.clone()));
        Ok(read)
    }
}
