//! Optimistic concurrency control for state that any node may change. A writer reads the log to its end, decides on a
//! change, and appends the change unless the log has grown in the meantime.
//!
//! A conditional append is not always available: only synced logs support it. As a fallback, all writers can share one
//! producer session. Each writer uses the sequence number after the last one that it has read. The log accepts each
//! number only once, so only one of several concurrent writers succeeds.

use pyralog_formats::batch::Session;
use pyralog_formats::ids::{LogId, Offset, SessionId};
use pyralog_wire::ErrorCode;
use pyralog_wire::message::{FetchFrom, ReadLevel};

use crate::records::{StateRecord, append, encode, replay};
use crate::{Transport, TransportError};

/// State that is built by applying the records of a log in order.
pub trait State: Default {
    /// The producer session that all writers share. If this is `None` and the log does not support conditional appends,
    /// the last writer wins.
    const SHARED_SESSION: Option<SessionId> = None;

    /// Applies a record. A record without a value deletes the key.
    fn apply(&mut self, key: &[u8], value: Option<&[u8]>);
}

/// A copy of the state in a log, as of the last [`Follower::catch_up`].
#[derive(Debug, Default)]
pub struct Follower<S> {
    /// The state after all records that were read.
    pub state: S,
    log: Option<LogId>,
    position: WritePosition,
}

/// The end of the log at the time that a state was read. A change that is based on that state is appended only if the
/// log still ends there.
#[derive(Clone, Copy, Debug, Default)]
pub struct WritePosition {
    end: Offset,
    session: Option<Session>,
}

impl<S: State> Follower<S> {
    /// Applies the new records to the state. Returns the position at which to append a change that is based on the
    /// resulting state. If the log was replaced, rebuilds the state from the start. If the future is dropped, the state
    /// is valid but may be outdated.
    ///
    /// # Errors
    /// Fails if the log is unavailable or corrupt.
    pub async fn catch_up<T: Transport>(
        &mut self,
        transport: &T,
    ) -> Result<WritePosition, T::Error> {
        if self.log != Some(transport.log()) {
            *self = Self { log: Some(transport.log()), ..Self::default() };
            self.position.session =
                S::SHARED_SESSION.map(|id| Session { id, epoch: 0, first_sequence: 0 });
        }
        let Self { state, position, .. } = self;
        let from = if position.end == Offset::ZERO {
            FetchFrom::Earliest
        } else {
            FetchFrom::Offset(position.end)
        };
        let end = replay(transport, (from, None), ReadLevel::Committed, |header, row| {
            if let Some(session) = header.session.filter(|it| Some(it.id) == S::SHARED_SESSION) {
                let first_sequence = session.first_sequence + u64::from(header.offset_count());
                position.session = Some(Session { first_sequence, ..session });
            }
            position.end = Offset::new(row.offset.get() + 1);
            if let Some(key) = row.key {
                state.apply(key, row.value);
            }
        });
        self.position.end = end.await?;
        Ok(self.position)
    }
}

impl WritePosition {
    /// Appends `records` atomically. Returns `false` if the log has grown, in which case the caller must catch up and
    /// decide again. If the transport retries requests, the log may have grown because an earlier attempt appended
    /// these same records.
    ///
    /// # Errors
    /// Fails if the records exceed one batch, or if the log is unavailable.
    pub async fn append<T: Transport>(
        self,
        transport: &T,
        records: &[StateRecord],
    ) -> Result<bool, T::Error> {
        let (now, mut expected_end, mut session) =
            (transport.now().await?, Some(self.end), self.session);
        loop {
            let batch = encode(records, now, session).map_err(T::Error::from_reply)?;
            let error = match append(transport, batch, expected_end).await {
                // `duplicate` means that another writer has already used this sequence number, so these records were
                // not appended.
                Ok(appended) => return Ok(!appended.duplicate),
                Err(error) => error,
            };
            match (error.code(), session) {
                (Some(ErrorCode::DurabilityUnavailable), _) if expected_end.is_some() => {
                    expected_end = None;
                }
                // The log has evicted the session, because thousands of other producers have written since.
                (Some(ErrorCode::UnknownSession), Some(old)) if old.first_sequence > 0 => {
                    session = Some(Session { epoch: old.epoch + 1, first_sequence: 0, ..old });
                }
                (
                    Some(
                        ErrorCode::ConditionFailed
                        | ErrorCode::SequenceGap
                        | ErrorCode::DuplicateTooOld
                        | ErrorCode::SessionFenced,
                    ),
                    _,
                ) => return Ok(false),
                _ => return Err(error),
            }
        }
    }
}
