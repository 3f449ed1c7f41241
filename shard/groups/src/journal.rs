//! Persists a coordinator's state in the offsets log, and lets the next coordinator take over.
//!
//! Each coordinator writes as a producer session of the log. Its successor uses a higher epoch, which fences the old
//! coordinator.

use std::cell::Cell;
use std::rc::Rc;

use pyralog_formats::batch::{BuilderConfig, Record, RecordView, RowsBuilder, Session, restamp};
use pyralog_formats::ids::{Offset, SessionId};
use pyralog_wire::message::{Acks, Append, AskCoordinator, FetchFrom};
use pyralog_wire::{ErrorCode, ErrorDetail};

use crate::{CoordinatorError, Host, ask};

/// Maximum number of attempts for an append, which needs a new sequence number if it conflicts with concurrent appends.
const TRIES: usize = 100;

/// A record to append to the offsets log.
#[derive(Debug, Default)]
pub(crate) struct JournalRecord {
    pub(crate) key: Vec<u8>,
    pub(crate) value: Option<Vec<u8>>,
    pub(crate) header: Option<(&'static str, Vec<u8>)>,
}

/// One coordinator's writer for the offsets log. It runs on the core that owns that log.
pub(crate) struct Journal {
    host: Rc<dyn Host>,
    log: AskCoordinator,
    session: SessionId,
    /// The key of the record that stores the coordinator's epoch.
    epoch_key: Vec<u8>,
    life: Cell<JournalState>,
    epoch: Cell<u32>,
    next_sequence: Cell<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JournalState {
    New,
    /// The coordinator is loading the state that its predecessors wrote.
    Loading,
    Ready,
    /// The coordinator has been replaced, or has failed to load.
    Over,
}

impl Journal {
    /// Creates the journal without reading the log.
    pub(crate) fn new(
        host: Rc<dyn Host>,
        log: AskCoordinator,
        session: SessionId,
        epoch_key: Vec<u8>,
    ) -> Self {
        let (life, epoch, next_sequence) =
            (Cell::new(JournalState::New), Cell::new(0), Cell::new(0));
        Self { host, log, session, epoch_key, life, epoch, next_sequence }
    }

    pub(crate) fn epoch(&self) -> u32 {
        self.epoch.get()
    }

    /// Returns whether this coordinator has been replaced, or has failed to load.
    pub(crate) fn is_over(&self) -> bool {
        self.life.get() == JournalState::Over
    }

    /// Appends records to the offsets log and returns their base offset. Fails if a newer coordinator has written to
    /// the log.
    pub(crate) async fn append(
        &self,
        records: &[JournalRecord],
    ) -> Result<Offset, CoordinatorError> {
        let AskCoordinator { log, partition } = self.log;
        let mut builder = RowsBuilder::new(BuilderConfig::default());
        for JournalRecord { key, value, header } in records {
            let header = header.as_ref().map(|(name, value)| (*name, Some(&value[..])));
            let record = Record {
                key: Some(key),
                value: value.as_deref(),
                create_time: self.host.now(),
                headers: header.as_slice(),
            };
            builder.push(&record).map_err(|_too_large| CoordinatorError::InvalidRequest)?;
        }
        let count = records.len() as u64;
        let mut batch =
            builder.finish(Some(self.next(count))).map_err(|_empty| CoordinatorError::Internal)?;
        for _ in 0..TRIES {
            let append = Append { log, partition, durability: None, acks: Acks::Quorum };
            match ask!(self.host, Append, append, batch.clone()) {
                Ok((appended, _)) if !appended.duplicate => return Ok(appended.base_offset),
                Ok(_) if self.life.get() == JournalState::Loading => {
                    return Err(self.mark_replaced());
                }
                // Another append of this coordinator has already used the sequence number.
                Ok(_) => {}
                Err(refused) => match (refused.code(), refused.detail) {
                    // An earlier append was rejected, or arrived after this one.
                    (_, ErrorDetail::SequenceGap { expected }) => self.next_sequence.set(expected),
                    (Some(ErrorCode::DuplicateTooOld), _) => {}
                    (Some(ErrorCode::SessionFenced | ErrorCode::UnknownSession), _) => {
                        return Err(self.mark_replaced());
                    }
                    _ => {
                        tracing::debug!(%refused, "a coordinator cannot write its state");
                        return Err(CoordinatorError::Unavailable);
                    }
                },
            }
            restamp(&mut batch, self.next(count))
                .map_err(|_overflow| CoordinatorError::Internal)?;
        }
        Err(CoordinatorError::Unavailable)
    }

    /// Appends this coordinator's epoch and returns the record's offset. Fails if the coordinator has been replaced.
    pub(crate) async fn confirm(&self) -> Result<Offset, CoordinatorError> {
        let value = Some(self.epoch.get().to_le_bytes().to_vec());
        self.append(&[JournalRecord { key: self.epoch_key.clone(), value, header: None }]).await
    }

    /// Reserves `count` sequence numbers, and returns the producer session that starts at the first of them.
    fn next(&self, count: u64) -> Session {
        let first_sequence = self.next_sequence.get();
        self.next_sequence.set(first_sequence + count);
        Session { id: self.session, epoch: self.epoch.get(), first_sequence }
    }

    /// Marks this coordinator as replaced, and returns `NotCoordinator`.
    pub(crate) fn mark_replaced(&self) -> CoordinatorError {
        self.life.set(JournalState::Over);
        CoordinatorError::NotCoordinator
    }

    /// Checks that the coordinator is ready. The first call replays the existing records through `show` and fences
    /// earlier coordinators.
    pub(crate) async fn ensure_loaded(
        &self,
        show: impl Fn(&RecordView<'_>),
    ) -> Result<(), CoordinatorError> {
        match self.life.get() {
            JournalState::Ready => return Ok(()),
            JournalState::Loading => return Err(CoordinatorError::Loading),
            JournalState::Over => return Err(CoordinatorError::NotCoordinator),
            JournalState::New => {}
        }
        self.life.set(JournalState::Loading);
        let loaded = self.load(show).await;
        let life = if loaded.is_ok() { JournalState::Ready } else { JournalState::Over };
        self.life.set(life);
        loaded
    }

    async fn load(&self, show: impl Fn(&RecordView<'_>)) -> Result<(), CoordinatorError> {
        let read = self.read(FetchFrom::Earliest, None, &show).await?;
        self.epoch.set(self.epoch.get() + 1);
        let taken = self.confirm().await?;
        if read < taken {
            self.read(FetchFrom::Offset(read), Some(taken), &show).await?;
        }
        Ok(())
    }

    /// Reads the log up to the offset `until`, or to its end. Returns the offset at which reading stopped.
    async fn read(
        &self,
        from: FetchFrom,
        until: Option<Offset>,
        show: impl Fn(&RecordView<'_>),
    ) -> Result<Offset, CoordinatorError> {
        let read = self.host.scan_offsets_log(self.log, from, until, |row| {
            if row.key == Some(&self.epoch_key) {
                let epoch = row.value.and_then(|value| value.try_into().ok());
                self.epoch.set(self.epoch.get().max(epoch.map_or(0, u32::from_le_bytes)));
            } else {
                show(row);
            }
        });
        read.await.map_err(|_refused| CoordinatorError::Unavailable)
    }
}
