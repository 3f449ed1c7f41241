//! Reads and writes the partitions that store the coordinators' state.

use std::ops::Deref;
use std::rc::Rc;

use pyralog_formats::batch::RecordView;
use pyralog_formats::ids::{LogId, PartitionId, Timestamp};
use pyralog_state::{JournalError, Transport, read_latest, replay};
use pyralog_wire::message::{FetchFrom, ReadLevel};
use pyralog_wire::{ErrorReply, Request, Response};

use crate::{CoordinatorError, Host, PartitionKey};

/// One coordinator's fenced writer for a partition.
pub(crate) type Journal = pyralog_state::Journal<StateLog<Rc<dyn Host>>>;

/// A partition, reached through a host.
pub(crate) struct StateLog<H>(pub(crate) H, pub(crate) PartitionKey);

impl<H: Deref<Target = dyn Host>> Transport for StateLog<H> {
    type Error = ErrorReply;

    fn log(&self) -> LogId {
        self.1.0
    }

    fn partition(&self) -> PartitionId {
        self.1.1.into()
    }

    async fn now(&self) -> Result<Timestamp, ErrorReply> {
        Ok(self.0.now())
    }

    async fn call(
        &self,
        request: Request,
        payload: Vec<u8>,
    ) -> Result<(Response, Vec<u8>), ErrorReply> {
        let (response, payload) = self.0.ask(request, payload).await.await?;
        Ok((response, payload.joined().into()))
    }
}

impl dyn Host {
    /// Calls `visit` for each record of a partition.
    pub(crate) async fn scan(
        &self,
        partition: PartitionKey,
        mut visit: impl FnMut(&RecordView<'_>),
    ) -> Result<(), ErrorReply> {
        let (log, all) = (StateLog(self, partition), (FetchFrom::Earliest, None));
        replay(&log, all, ReadLevel::Linearizable, |_, row| visit(row)).await.map(drop)
    }

    /// Applies `read` to the newest record with `key` in a partition.
    pub(crate) async fn read_latest_record<T>(
        &self,
        partition: PartitionKey,
        key: Vec<u8>,
        read: impl FnOnce(&RecordView<'_>) -> Option<T>,
    ) -> Result<Option<T>, ErrorReply> {
        read_latest(&StateLog(self, partition), key, read).await
    }
}

impl From<JournalError> for CoordinatorError {
    fn from(error: JournalError) -> Self {
        match error {
            JournalError::Loading => Self::Loading,
            JournalError::Unavailable => Self::Unavailable,
            JournalError::Replaced => Self::NotCoordinator,
            JournalError::InvalidRecords => Self::InvalidRequest,
        }
    }
}
