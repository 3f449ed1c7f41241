//! The log of positions as the memory of a coordinator: how it writes there, and how the next one takes over.
//!
//! A coordinator is a session of the log. The next one has a higher epoch, so the log takes nothing more from the one before.

use std::cell::Cell;

use pyralog_formats::batch::{BuilderConfig, Record, RecordView, RowsBuilder, Session, restamp};
use pyralog_formats::ids::{Offset, SessionId};
use pyralog_wire::message::{Acks, Append, AskCoordinator, FetchFrom};
use pyralog_wire::{ErrorCode, ErrorDetail};

use crate::broker::{Broker, ask};
use crate::error;

/// So often an append takes another number, if many are under way.
const TRIES: usize = 100;

/// A record of the log of positions.
#[derive(Debug, Default)]
pub(crate) struct Kept {
    pub(crate) key: Vec<u8>,
    pub(crate) value: Option<Vec<u8>>,
    pub(crate) header: Option<(&'static str, Vec<u8>)>,
}

/// The writer of one coordinator, on the core that owns the log of positions.
pub(crate) struct Journal {
    broker: Broker,
    log: AskCoordinator,
    session: SessionId,
    /// The key of the record that has the epoch.
    epoch_key: Vec<u8>,
    life: Cell<Life>,
    epoch: Cell<u32>,
    next_sequence: Cell<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Life {
    New,
    /// It reads what others have left.
    Loading,
    Ready,
    /// There is another one.
    Over,
}

impl Journal {
    /// Reads nothing yet.
    pub(crate) fn new(
        broker: Broker,
        log: AskCoordinator,
        session: SessionId,
        epoch_key: Vec<u8>,
    ) -> Self {
        let (life, epoch, next_sequence) = (Cell::new(Life::New), Cell::new(0), Cell::new(0));
        Self { broker, log, session, epoch_key, life, epoch, next_sequence }
    }

    pub(crate) fn epoch(&self) -> u32 {
        self.epoch.get()
    }

    /// Whether another coordinator has taken its place.
    pub(crate) fn is_over(&self) -> bool {
        self.life.get() == Life::Over
    }

    /// Appends to the log of positions, unless another coordinator has done so. Returns the offset.
    pub(crate) async fn append(&self, records: &[Kept]) -> Result<Offset, i16> {
        let AskCoordinator { log, partition } = self.log;
        let mut builder = RowsBuilder::new(BuilderConfig::default());
        for Kept { key, value, header } in records {
            let header = header.as_ref().map(|(name, value)| (*name, Some(&value[..])));
            let record = Record {
                key: Some(key),
                value: value.as_deref(),
                create_time: self.broker.now(),
                headers: header.as_slice(),
            };
            builder.push(&record).map_err(|_too_large| error::INVALID_REQUEST)?;
        }
        let count = records.len() as u64;
        let mut batch = builder.finish(Some(self.next(count))).map_err(|_empty| error::UNKNOWN)?;
        for _ in 0..TRIES {
            let append = Append { log, partition, durability: None, acks: Acks::Quorum };
            match ask!(self.broker, Append, append, batch.clone()) {
                Ok((appended, _)) if !appended.duplicate => return Ok(appended.base_offset),
                Ok(_) if self.life.get() == Life::Loading => return Err(self.end_life()),
                // Another record of this coordinator has got the number.
                Ok(_) => {}
                Err(refused) => match (refused.code(), refused.detail) {
                    // An append before this one was refused, or came behind it.
                    (_, ErrorDetail::SequenceGap { expected }) => self.next_sequence.set(expected),
                    (Some(ErrorCode::DuplicateTooOld), _) => {}
                    (Some(ErrorCode::SessionFenced | ErrorCode::UnknownSession), _) => {
                        return Err(self.end_life());
                    }
                    _ => {
                        tracing::debug!(%refused, "a coordinator cannot write its state");
                        return Err(error::COORDINATOR_NOT_AVAILABLE);
                    }
                },
            }
            restamp(&mut batch, self.next(count)).map_err(|_overflow| error::UNKNOWN)?;
        }
        Err(error::COORDINATOR_NOT_AVAILABLE)
    }

    /// Appends the epoch of this coordinator, which fails if it was replaced. Returns the offset.
    pub(crate) async fn confirm(&self) -> Result<Offset, i16> {
        let value = Some(self.epoch.get().to_le_bytes().to_vec());
        self.append(&[Kept { key: self.epoch_key.clone(), value, header: None }]).await
    }

    /// The session of this coordinator, with the numbers of the next records.
    fn next(&self, count: u64) -> Session {
        let first_sequence = self.next_sequence.get();
        self.next_sequence.set(first_sequence + count);
        Session { id: self.session, epoch: self.epoch.get(), first_sequence }
    }

    /// There is another coordinator.
    pub(crate) fn end_life(&self) -> i16 {
        self.life.set(Life::Over);
        error::NOT_COORDINATOR
    }

    /// The first time, shows what others have left and makes sure that they write nothing more.
    pub(crate) async fn be_ready(&self, show: impl Fn(&RecordView<'_>)) -> Result<(), i16> {
        match self.life.get() {
            Life::Ready => return Ok(()),
            Life::Loading => return Err(error::COORDINATOR_LOAD_IN_PROGRESS),
            Life::Over => return Err(error::NOT_COORDINATOR),
            Life::New => {}
        }
        self.life.set(Life::Loading);
        let loaded = self.load(show).await;
        let life = if loaded.is_ok() { Life::Ready } else { Life::Over };
        self.life.set(life);
        loaded
    }

    async fn load(&self, show: impl Fn(&RecordView<'_>)) -> Result<(), i16> {
        let read = self.read(FetchFrom::Earliest, None, &show).await?;
        self.epoch.set(self.epoch.get() + 1);
        let taken = self.confirm().await?;
        if read < taken {
            self.read(FetchFrom::Offset(read), Some(taken), &show).await?;
        }
        Ok(())
    }

    /// Reads the log up to an offset, or to its end. Returns where it ended.
    async fn read(
        &self,
        from: FetchFrom,
        until: Option<Offset>,
        show: impl Fn(&RecordView<'_>),
    ) -> Result<Offset, i16> {
        let read = self.broker.read_positions(self.log, from, until, |row| {
            if row.key == Some(&self.epoch_key) {
                let epoch = row.value.and_then(|value| value.try_into().ok());
                self.epoch.set(self.epoch.get().max(epoch.map_or(0, u32::from_le_bytes)));
            } else {
                show(row);
            }
        });
        read.await.map_err(|_refused| error::COORDINATOR_NOT_AVAILABLE)
    }
}
