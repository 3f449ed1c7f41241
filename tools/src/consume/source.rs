//! Where `consume` gets its batches: from partitions that it has chosen, or from those that its group assigns to it.

use std::time::Duration;

use pyralog_client::blocking::{Consumer, GroupConsumer};
use pyralog_client::{ClientError, FetchedBatch, PartitionId, StartFrom};

pub(super) enum Source {
    Chosen(Box<Consumer>),
    /// Asking it for a batch commits those before, so they have to be written by then.
    Assigned(Box<GroupConsumer>),
}

impl Source {
    /// The next batch; `None` at the end.
    pub(super) fn next(&mut self, wait: Duration) -> Result<Option<FetchedBatch>, ClientError> {
        match self {
            Self::Chosen(consumer) => consumer.next_timeout(wait),
            Self::Assigned(consumer) => consumer.next_timeout(wait).map(Some),
        }
    }

    pub(super) fn seek(
        &mut self,
        partition: PartitionId,
        to: StartFrom,
    ) -> Result<(), ClientError> {
        match self {
            Self::Chosen(consumer) => consumer.seek(partition, to),
            Self::Assigned(consumer) => consumer.seek(partition, to),
        }
    }
}
