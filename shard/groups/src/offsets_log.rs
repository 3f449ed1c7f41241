//! The offsets log as the store of the coordinators' state.

use std::ops::Deref;
use std::rc::Rc;

use pyralog_formats::batch::RecordView;
use pyralog_formats::ids::{LogId, Timestamp};
use pyralog_state::{JournalError, Transport, replay};
use pyralog_wire::message::{FetchFrom, ReadLevel};
use pyralog_wire::{ErrorReply, Request, Response};

use crate::{CoordinatorError, Host};

/// One coordinator's writer for the offsets log. It runs on the core that owns that log.
pub(crate) type Journal = pyralog_state::Journal<OffsetsLog<Rc<dyn Host>>>;

/// The offsets log, reached through a host.
pub(crate) struct OffsetsLog<H>(pub(crate) H, pub(crate) LogId);

impl<H: Deref<Target = dyn Host>> Transport for OffsetsLog<H> {
    type Error = ErrorReply;

    fn log(&self) -> LogId {
        self.1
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
    /// Calls `visit` for each record of the offsets log.
    pub(crate) async fn scan_offsets_log(
        &self,
        log: LogId,
        mut visit: impl FnMut(&RecordView<'_>),
    ) -> Result<(), ErrorReply> {
        let (log, all) = (OffsetsLog(self, log), (FetchFrom::Earliest, None));
        replay(&log, all, ReadLevel::Linearizable, |_, row| visit(row)).await.map(drop)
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
