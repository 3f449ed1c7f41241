//! The consumer, which returns the batches of all partitions as they arrive.

use std::collections::{BTreeMap, VecDeque};

use pyralog_formats::ids::{Offset, PartitionId};
use tokio::sync::mpsc;

use crate::client::Client;
use crate::config::{ConsumerConfig, StartFrom};
use crate::error::ClientError;
use crate::fetch::{self, FetchEvent, FetchReport, Seek};
use crate::fetched::FetchedBatch;
use crate::new_partitions;
use crate::requests::RoutedLog;
use crate::session_token::SessionToken;
use crate::verify::{PartitionVerification, Verification};

/// Reads the records of one log, in order within each partition. A consumer that reads all partitions with
/// `Stop::Never` also reads partitions that are added later. It finds each new partition within seconds and reads it
/// from its first record.
///
/// One task per partition prefetches records: while one response waits to be consumed, at most one more is in flight. A
/// consumer therefore holds at most two responses per partition, plus the response that is being read and one response
/// in its queue. A slow consumer does not affect other consumers.
#[derive(Debug)]
pub struct Consumer {
    reports: mpsc::Receiver<FetchReport>,
    partitions: BTreeMap<PartitionId, Partition>,
    ready: VecDeque<FetchedBatch>,
    token: SessionToken,
}

/// The start position and verification of one partition.
#[derive(Debug)]
pub(crate) struct PartitionStart {
    pub(crate) partition: PartitionId,
    pub(crate) from: StartFrom,
    /// The partition's verifier, if verification is enabled.
    pub(crate) proving: Option<PartitionVerification>,
}

/// The consumer's state for one partition.
#[derive(Debug)]
struct Partition {
    seeks: mpsc::Sender<Seek>,
    /// The number of seeks so far. Batches fetched before the last seek are discarded.
    generation: u64,
    state: State,
    /// The next offset to return to the application.
    position: Option<Offset>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Reading,
    /// Reading has failed and resumes only after a seek.
    Failed,
    Finished,
}

impl Consumer {
    /// Starts a fetch task for each partition and returns the consumer.
    pub(crate) fn start(
        client: &Client,
        log: &RoutedLog,
        config: &ConsumerConfig,
        starts: Vec<PartitionStart>,
        verification: Option<Verification>,
    ) -> Self {
        // The queue holds only one report, so each fetch task keeps its report until the consumer has room for it.
        let (report, reports) = mpsc::channel(1);
        let begin = |start: PartitionStart| {
            let (partition, generation, position) = (start.partition, 0, position_of(start.from));
            let seeks = fetch::start(client, log, config, start, report.clone());
            (partition, Partition { seeks, generation, state: State::Reading, position })
        };
        let partitions = starts.into_iter().map(begin).collect();
        new_partitions::follow(client, log, config, verification, report);
        Self { reports, partitions, ready: VecDeque::new(), token: client.token(log) }
    }

    /// Returns the next batch from any partition. Returns `None` once every partition has either been read to its end
    /// ([`crate::Stop::AtEnd`]) or has failed and not been resumed by a seek. This method is cancel safe: dropping the
    /// future loses no records.
    ///
    /// # Errors
    /// Each failure is returned once and affects only one partition, which pauses until [`Consumer::seek`] or
    /// [`Consumer::skip`] is called. The other partitions continue. A lost connection is not a failure: the consumer
    /// reconnects indefinitely. Returns [`ClientError::Unverified`] if records do not match the server's checkpoint
    /// ([`crate::Verify`]). The application has not received any of those records, unless verification is sampled.
    /// Returns [`ClientError::UnknownLog`] if the log was deleted, and [`ClientError::LogReplaced`] if another log now
    /// has its name.
    pub async fn next(&mut self) -> Result<Option<FetchedBatch>, ClientError> {
        loop {
            if let Some(batch) = self.ready.pop_front() {
                self.token.note(batch.partition(), batch.offsets().end);
                if let Some(partition) = self.partitions.get_mut(&batch.partition()) {
                    partition.position = Some(batch.offsets().end);
                }
                return Ok(Some(batch));
            }
            if self.partitions.values().all(|partition| partition.state != State::Reading) {
                return Ok(None);
            }
            let report = self.reports.recv().await.ok_or(ClientError::Closed)?;
            let FetchReport { partition: number, generation, what } = report;
            let is_unknown = !self.partitions.contains_key(&number);
            let known = self.partitions.get_mut(&number);
            match (what, known.filter(|partition| partition.generation == generation)) {
                (FetchEvent::PartitionAdded(seeks), _) => {
                    let (state, position) = (State::Reading, Some(Offset::ZERO));
                    let begun = Partition { seeks, generation, state, position };
                    self.partitions.insert(number, begun);
                }
                // Reading could not be started for a newly added partition; see `growth`.
                (FetchEvent::Failed(error), None) if is_unknown => return Err(error),
                (_, None) => {}
                (FetchEvent::Batches(batches), Some(_)) => self.ready.extend(batches),
                (FetchEvent::Finished, Some(partition)) => partition.state = State::Finished,
                (FetchEvent::Failed(error), Some(partition)) => {
                    partition.state = State::Failed;
                    return Err(error);
                }
            }
        }
    }

    /// Returns the next offset to read for each partition whose position is known, ordered by partition.
    #[must_use]
    pub fn positions(&self) -> Vec<(PartitionId, Offset)> {
        let known = |(number, partition): (&PartitionId, &Partition)| {
            partition.position.map(|position| (*number, position))
        };
        self.partitions.iter().filter_map(known).collect()
    }

    /// Returns a token for [`crate::ReadLevel::Session`]. The token covers the records that [`Consumer::next`] has
    /// returned, and everything that the session token of the consumer's client covers.
    #[must_use]
    pub fn token(&self) -> SessionToken {
        self.token.clone()
    }

    /// Moves `partition` to another position. Prefetched batches of the partition that were not yet returned are
    /// discarded.
    ///
    /// # Errors
    /// Returns [`ClientError::Partition`] if the consumer does not read the partition, or [`ClientError::Closed`] if
    /// the partition's fetch task has stopped.
    pub async fn seek(
        &mut self,
        partition: impl Into<PartitionId>,
        to: StartFrom,
    ) -> Result<(), ClientError> {
        let partition = partition.into();
        let partitions = u32::try_from(self.partitions.len()).unwrap_or(u32::MAX);
        let unknown = ClientError::Partition { partition, partitions };
        let reading = self.partitions.get_mut(&partition).ok_or(unknown)?;
        let generation = reading.generation + 1;
        let seek = Seek { to, generation };
        reading.seeks.send(seek).await.map_err(|_| ClientError::Closed)?;
        reading.generation = generation;
        reading.state = State::Reading;
        reading.position = position_of(to);
        self.ready.retain(|batch| batch.partition() != partition);
        Ok(())
    }

    /// Skips the corrupt records that `failure` reports, and resumes reading after them.
    ///
    /// # Errors
    /// Returns [`ClientError::NothingToSkip`] unless `failure` is [`ClientError::Damaged`] or [`ClientError::Corrupt`].
    /// Otherwise fails like [`Consumer::seek`].
    pub async fn skip(&mut self, failure: &ClientError) -> Result<(), ClientError> {
        match failure {
            ClientError::Damaged { partition, offsets }
            | ClientError::Corrupt { partition, offsets, .. } => {
                self.seek(*partition, StartFrom::Offset(offsets.end)).await
            }
            _ => Err(ClientError::NothingToSkip),
        }
    }
}

fn position_of(from: StartFrom) -> Option<Offset> {
    match from {
        StartFrom::Offset(offset) => Some(offset),
        StartFrom::Earliest | StartFrom::Latest | StartFrom::Time(_) => None,
    }
}
