//! The source of the batches that `consume` reads: either partitions that the command selects itself, or partitions
//! that its consumer group assigns.

use std::time::Duration;

use pyralog_client::blocking::{Consumer, GroupConsumer};
use pyralog_client::{ClientError, FetchedBatch, PartitionId, StartFrom};

pub(super) enum ConsumeSource {
    Partitions(Box<Consumer>),
    /// A consumer whose partitions are assigned by its consumer group. Requesting a batch commits the offsets of all
    /// earlier batches, so the earlier batches must be written to the output first.
    Group(Box<GroupConsumer>),
}

impl ConsumeSource {
    /// Returns the next batch, or `None` at the end.
    pub(super) fn next(&mut self, wait: Duration) -> Result<Option<FetchedBatch>, ClientError> {
        match self {
            Self::Partitions(consumer) => consumer.next_timeout(wait),
            Self::Group(consumer) => consumer.next_timeout(wait).map(Some),
        }
    }

    pub(super) fn seek(
        &mut self,
        partition: PartitionId,
        to: StartFrom,
    ) -> Result<(), ClientError> {
        match self {
            Self::Partitions(consumer) => consumer.seek(partition, to),
            Self::Group(consumer) => consumer.seek(partition, to),
        }
    }
}
