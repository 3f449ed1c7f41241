//! Fencing for state that has one writer at a time, such as a coordinator.
//!
//! All writers of a journal use the same producer session. Each new writer uses a higher epoch, which fences the
//! previous writer. Appends are not conditional, so many can be in flight, and several journals can share a log.

use std::cell::Cell;

use pyralog_formats::batch::{RecordView, Session};
use pyralog_formats::ids::{Offset, SessionId};
use pyralog_wire::message::{FetchFrom, ReadLevel};
use pyralog_wire::{ErrorCode, ErrorDetail, ErrorReply};

use crate::Transport;
use crate::records::{StateRecord, append, encode, read_latest, replay};

/// Maximum number of attempts for an append. An append that conflicts with concurrent appends is retried with a new
/// sequence number.
const ATTEMPTS_MAX: usize = 100;

/// The reason why a journal cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JournalError {
    /// Another call is still loading the state.
    Loading,
    /// The log cannot be read or written now. An append may have taken effect.
    Unavailable,
    /// A newer writer has fenced this one, or loading has failed.
    Replaced,
    /// The records are empty or exceed one batch.
    InvalidRecords,
}

/// The writer of a log's state for one epoch.
#[derive(Debug)]
pub struct Journal<T> {
    transport: T,
    session: SessionId,
    /// The key of the record that stores the writer's epoch.
    epoch_key: Vec<u8>,
    phase: Cell<JournalPhase>,
    epoch: Cell<u32>,
    next_sequence: Cell<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum JournalPhase {
    #[default]
    New,
    Loading,
    Ready,
    Over,
}

/// Ends a writer whose load has failed or was cancelled, so that no caller waits for that load forever.
struct LoadGuard<'a>(&'a Cell<JournalPhase>);

impl Drop for LoadGuard<'_> {
    fn drop(&mut self) {
        if self.0.get() == JournalPhase::Loading {
            self.0.set(JournalPhase::Over);
        }
    }
}

impl<T: Transport<Error = ErrorReply>> Journal<T> {
    /// Creates the journal without reading the log.
    pub fn new(transport: T, session: SessionId, epoch_key: Vec<u8>) -> Self {
        let (phase, epoch, next_sequence) = Default::default();
        Self { transport, session, epoch_key, phase, epoch, next_sequence }
    }

    /// Returns the epoch of this writer, once it has loaded the state.
    pub fn epoch(&self) -> u32 {
        self.epoch.get()
    }

    /// Returns whether this writer has been replaced, or has failed to load.
    pub fn is_over(&self) -> bool {
        self.phase.get() == JournalPhase::Over
    }

    /// Marks this writer as replaced, and returns `JournalError::Replaced`.
    pub fn mark_replaced(&self) -> JournalError {
        self.phase.set(JournalPhase::Over);
        JournalError::Replaced
    }

    /// Checks that the writer is ready. The first call replays the log through `visit` and fences earlier writers.
    ///
    /// # Errors
    /// Fails while another call is loading, and permanently once loading has failed.
    pub async fn ensure_loaded(&self, visit: impl Fn(&RecordView<'_>)) -> Result<(), JournalError> {
        self.start(self.load(visit)).await
    }

    /// Checks that the writer is ready, like [`Journal::ensure_loaded`], but the first call reads only the previous
    /// epoch. It fences earlier writers, and then fails unless `is_current` returns `true`.
    ///
    /// # Errors
    /// Fails like [`Journal::ensure_loaded`].
    pub async fn ensure_fenced(
        &self,
        is_current: impl AsyncFn() -> bool,
    ) -> Result<(), JournalError> {
        let fence = async {
            let stored = read_latest(&self.transport, self.epoch_key.clone(), epoch_in).await;
            let stored = stored.map_err(|_refused| JournalError::Unavailable)?;
            self.epoch.set(stored.unwrap_or(0) + 1);
            self.confirm().await?;
            if is_current().await { Ok(()) } else { Err(JournalError::Replaced) }
        };
        self.start(fence).await
    }

    async fn start(
        &self,
        load: impl Future<Output = Result<(), JournalError>>,
    ) -> Result<(), JournalError> {
        match self.phase.get() {
            JournalPhase::Ready => return Ok(()),
            JournalPhase::Loading => return Err(JournalError::Loading),
            JournalPhase::Over => return Err(JournalError::Replaced),
            JournalPhase::New => self.phase.set(JournalPhase::Loading),
        }
        let _guard = LoadGuard(&self.phase);
        load.await?;
        self.phase.set(JournalPhase::Ready);
        Ok(())
    }

    async fn load(&self, visit: impl Fn(&RecordView<'_>)) -> Result<(), JournalError> {
        let read = async |range| {
            let read = replay(&self.transport, range, ReadLevel::Linearizable, |_, row| {
                if row.key != Some(&self.epoch_key) {
                    return visit(row);
                }
                self.epoch.set(self.epoch.get().max(epoch_in(row).unwrap_or(0)));
            });
            read.await.map_err(|_refused| JournalError::Unavailable)
        };
        let end = read((FetchFrom::Earliest, None)).await?;
        self.epoch.set(self.epoch.get() + 1);
        // Fence the previous writer, then read any records that it appended in the meantime.
        let fenced = self.confirm().await?;
        if end < fenced {
            read((FetchFrom::Offset(end), Some(fenced))).await?;
        }
        Ok(())
    }

    /// Appends this writer's epoch, and returns the record's offset.
    ///
    /// # Errors
    /// Fails like [`Journal::append`].
    pub async fn confirm(&self) -> Result<Offset, JournalError> {
        let value = Some(self.epoch.get().to_le_bytes().to_vec());
        self.append(&[StateRecord { key: self.epoch_key.clone(), value, header: None }]).await
    }

    /// Appends records atomically, and returns their base offset once they are committed. Calls may overlap.
    ///
    /// # Errors
    /// Fails if a newer writer has appended to the log, or if the log is unavailable.
    pub async fn append(&self, records: &[StateRecord]) -> Result<Offset, JournalError> {
        let now = self.transport.now().await.map_err(|_refused| JournalError::Unavailable)?;
        for _ in 0..ATTEMPTS_MAX {
            let first_sequence = self.next_sequence.get();
            let session = Session { id: self.session, epoch: self.epoch.get(), first_sequence };
            let batch = encode(records, now, Some(session))
                .map_err(|_invalid| JournalError::InvalidRecords)?;
            self.next_sequence.set(first_sequence + records.len() as u64);
            match append(&self.transport, batch, None).await {
                Ok(appended) if !appended.duplicate => return Ok(appended.base_offset),
                // Another new writer has chosen the same epoch.
                Ok(_) if self.phase.get() == JournalPhase::Loading => {
                    return Err(self.mark_replaced());
                }
                // Another append of this writer has already used the sequence number.
                Ok(_) => {}
                Err(refused) => match (refused.code(), refused.detail) {
                    // The sequence has a gap, because an earlier append was rejected or arrived after this one.
                    (_, ErrorDetail::SequenceGap { expected }) => self.next_sequence.set(expected),
                    (Some(ErrorCode::DuplicateTooOld), _) => {}
                    (Some(ErrorCode::SessionFenced | ErrorCode::UnknownSession), _) => {
                        return Err(self.mark_replaced());
                    }
                    _ => {
                        tracing::debug!(%refused, "cannot append to a journal");
                        return Err(JournalError::Unavailable);
                    }
                },
            }
        }
        Err(JournalError::Unavailable)
    }
}

fn epoch_in(record: &RecordView<'_>) -> Option<u32> {
    Some(u32::from_le_bytes(record.value?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use pyralog_formats::ids::{LogId, Timestamp};
    use pyralog_wire::{Request, Response};

    use super::*;

    struct Unresponsive;

    impl Transport for Unresponsive {
        type Error = ErrorReply;

        fn log(&self) -> LogId {
            LogId::new(1)
        }

        async fn now(&self) -> Result<Timestamp, ErrorReply> {
            Ok(Timestamp::ZERO)
        }

        async fn call(&self, _: Request, _: Vec<u8>) -> Result<(Response, Vec<u8>), ErrorReply> {
            std::future::pending().await
        }
    }

    #[test]
    fn a_cancelled_load_ends_the_writer() {
        let journal = Journal::new(Unresponsive, SessionId::new(1), Vec::new());
        let context = &mut Context::from_waker(Waker::noop());
        assert!(pin!(journal.ensure_loaded(|_| {})).poll(context).is_pending());
        assert!(journal.is_over());
    }
}
