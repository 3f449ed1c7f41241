//! The log of the schema registry. Every node reads it, and any node may write to it.
//!
//! A change is based on the log's current contents, so no other write may come in between. All nodes write as one
//! [producer session](WRITER), whose records have sequence numbers. A node writes with the sequence number after the
//! last one that it read, and the log accepts each number only once. The loser of a race therefore detects the
//! conflict, reads the winner's records and evaluates its request again. This needs no further coordination, and no
//! schema id is issued twice.

use std::sync::Arc;

use pyralog_formats::batch::{
    BatchHeader, BuilderConfig, Record, RecordView, RowsBuilder, Session, restamp,
};
use pyralog_formats::ids::{LogId, Offset, PartitionId, SessionId};
use pyralog_schemas::{Change, RegistryError, State};
use pyralog_wire::message::{Acks, Append, CreateLog, Metadata};
use pyralog_wire::name::SCHEMAS_LOG;
use pyralog_wire::{ErrorCode, ErrorDetail, ErrorReply, LogConfig};
use tokio::sync::{Mutex, MutexGuard};

use super::ErrorResponse;
use crate::records::{NodeClock, RecordsContext, ask, read};

/// The producer session that the registry uses on every node.
const WRITER: SessionId = SessionId::new(u64::from_le_bytes(*b"PYSCHEMA"));

/// This node's view of the registry's log.
pub(super) struct Store {
    pub(super) records: Arc<RecordsContext>,
    known: Mutex<RegistryView>,
}

/// The state built from the log so far, and the position reached.
#[derive(Debug, Default)]
pub(super) struct RegistryView {
    pub(super) state: State,
    log: Option<LogId>,
    next: Offset,
    epoch: u32,
    next_sequence: u64,
}

/// The log and sequence number at which a change must be appended if the state that it is based on is still current.
#[derive(Clone, Copy, Debug)]
pub(super) struct WritePosition {
    log: Option<LogId>,
    session: Session,
}

impl RegistryView {
    pub(super) fn write_position(&self) -> WritePosition {
        let Self { log, epoch, next_sequence, .. } = *self;
        WritePosition { log, session: Session { id: WRITER, epoch, first_sequence: next_sequence } }
    }

    fn apply_log_record(&mut self, header: &BatchHeader, row: &RecordView<'_>) {
        if let Some(session) = header.session.filter(|session| session.id == WRITER) {
            self.epoch = session.epoch;
            self.next_sequence = session.first_sequence + u64::from(header.offset_count());
        }
        self.next = Offset::new(row.offset.get() + 1);
        if let Some(key) = row.key {
            self.state.apply_record(key, row.value);
        }
    }
}

impl Store {
    pub(super) fn new(records: Arc<RecordsContext>) -> Self {
        Self { records, known: Mutex::default() }
    }

    /// Reads the log to its current end, and returns the locked state.
    pub(super) async fn catch_up(&self) -> Result<MutexGuard<'_, RegistryView>, ErrorResponse> {
        let mut known = self.known.lock().await;
        let service = &*self.records.service;
        let names = vec![SCHEMAS_LOG.to_owned()];
        let (routes, _) = ask!(service, Metadata, Metadata { names })?;
        let Some(log) = routes.logs.into_iter().next() else {
            *known = RegistryView::default();
            return Ok(known);
        };
        if known.log != Some(log.id) {
            *known = RegistryView { log: Some(log.id), ..RegistryView::default() };
        }
        let mut reader = read::Reader::of_partition(service, log, 0);
        let from = known.next;
        let learned =
            reader.for_each_record(from, |header, row| known.apply_log_record(header, row)).await;
        known.next = known.next.max(learned?);
        Ok(known)
    }

    /// Writes `changes` atomically. Returns `false` if the log has changed since they were computed.
    pub(super) async fn write(
        &self,
        place: WritePosition,
        changes: &[Change],
    ) -> Result<bool, ErrorResponse> {
        let service = &*self.records.service;
        let Some(log) = place.log else {
            let create = CreateLog { name: SCHEMAS_LOG.to_owned(), config: LogConfig::default() };
            return match ask!(service, CreateLog, create) {
                Ok(_) => Ok(false),
                Err(error) if error.is(ErrorCode::LogExists) => Ok(false),
                Err(error) => Err(error.into()),
            };
        };
        let create_time = NodeClock::from_service(service).await?.now();
        let mut builder = RowsBuilder::new(BuilderConfig::default());
        for (key, value) in changes.iter().map(Change::encode) {
            let record =
                Record { key: Some(&key), value: value.as_deref(), create_time, headers: &[] };
            builder
                .push(&record)
                .map_err(|error| RegistryError::new(413, 41301, error.to_string()))?;
        }
        let mut batch = builder.finish(Some(place.session)).expect("there is at least one change");
        let mut outcome = self.append(log, batch.clone()).await;
        if let Err(error) = &outcome
            && error.is(ErrorCode::UnknownSession)
        {
            // The log has evicted the session, because thousands of other producers have written since.
            let epoch = place.session.epoch + 1;
            let session = Session { epoch, first_sequence: 0, ..place.session };
            restamp(&mut batch, session).expect("a sequence that restarts at 0 cannot overflow");
            outcome = self.append(log, batch).await;
        }
        outcome.or_else(|error| {
            let is_late = matches!(error.detail, ErrorDetail::SequenceGap { .. })
                || error.is(ErrorCode::DuplicateTooOld)
                || error.is(ErrorCode::SessionFenced);
            if is_late { Ok(false) } else { Err(error.into()) }
        })
    }

    /// Appends a batch. Returns `false` if another batch was already appended with the same sequence number.
    async fn append(&self, log: LogId, batch: Vec<u8>) -> Result<bool, ErrorReply> {
        let partition = PartitionId::ZERO;
        let append = Append { log, partition, durability: None, acks: Acks::Quorum };
        let (appended, _) = ask!(self.records.service, Append, append, batch)?;
        Ok(!appended.duplicate)
    }
}
