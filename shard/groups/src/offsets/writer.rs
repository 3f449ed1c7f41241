//! Commits offsets for a coordinator whose home is not the offsets log.
//!
//! Such a commit crosses the network, and can arrive after its coordinator has been replaced. Each coordinator
//! therefore writes in its own producer session, and fences its predecessors before its first write.
//!
//! ```text
//! key     0 version u8 = 1 | 1 kind u8 = 9 | 2 role u8 | 3 the coordinator's partition u8
//! value   0 epoch u32
//! ```

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;

use pyralog_formats::batch::{Decoder, Items};
use pyralog_formats::ids::{LogId, SessionId};
use pyralog_state::{JournalError, StateRecord};
use pyralog_wire::positions::METADATA;

use crate::state_log::{Journal, StateLog};
use crate::{CoordinatorError, Host};

const SESSION_PREFIX: [u8; 6] = *b"PYCOOR";

/// The kind of coordinator that writes offsets. The values are stored.
#[derive(Clone, Copy, Debug)]
pub enum WriterRole {
    /// The coordinator of consumer groups.
    Groups = 0,
    /// The transaction coordinator.
    Transactions = 1,
    /// The share group coordinator.
    Shares = 2,
}

/// One coordinator's writer for the offsets log.
pub struct OffsetWriter {
    host: Rc<dyn Host>,
    log: LogId,
    writer: (WriterRole, u8),
    journal: RefCell<Option<Rc<Journal>>>,
}

impl OffsetWriter {
    /// Creates the writer for a role of the coordinator in `slot`, without accessing the offsets log.
    #[must_use]
    pub fn new(host: Rc<dyn Host>, offsets: LogId, role: WriterRole, slot: u8) -> Self {
        Self { host, log: offsets, writer: (role, slot), journal: RefCell::default() }
    }

    /// Appends records atomically. After the writer has fenced its predecessors, it calls `is_current` to confirm that
    /// it has no successor. Without that check, a deposed coordinator could fence its successor and overwrite newer
    /// offsets. Overlapping calls may take effect in any order.
    ///
    /// # Errors
    /// Fails if the coordinator was replaced, or the log is unavailable. The records may then have been appended.
    pub async fn append(
        &self,
        records: &[StateRecord],
        is_current: impl AsyncFn() -> bool,
    ) -> Result<(), CoordinatorError> {
        let attempt = async || {
            let known = self.journal.take().filter(|it| !it.is_over());
            let new = || Rc::new(journal(Rc::clone(&self.host), self.log, self.writer));
            let journal = known.unwrap_or_else(new);
            self.journal.replace(Some(Rc::clone(&journal)));
            journal.ensure_fenced(&is_current).await?;
            journal.append(records).await.map(drop)
        };
        // The log also rejects a session that has expired while the coordinator was idle, so try a new epoch once.
        match attempt().await {
            Err(JournalError::Replaced) => Ok(attempt().await?),
            outcome => Ok(outcome?),
        }
    }
}

impl fmt::Debug for OffsetWriter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("OffsetWriter").field(&self.writer).finish()
    }
}

/// Returns the records of an [`OffsetBatch`](super::OffsetBatch), or `None` if it is malformed.
#[must_use]
pub fn records_of(batch: &[u8]) -> Option<Vec<StateRecord>> {
    let batch = Items::new(batch).batches().next()?.ok()?.verify_unsealed().ok()?;
    let mut decoder = Decoder::new();
    let rows = decoder.rows(&batch).ok()?;
    let records = rows.iter().map(|row| {
        let header = row.headers.first(METADATA).flatten().map(|it| (METADATA, it.to_vec()));
        Some(StateRecord { key: row.key?.to_vec(), value: row.value.map(<[u8]>::to_vec), header })
    });
    records.collect()
}

pub(crate) fn journal(host: Rc<dyn Host>, log: LogId, (role, slot): (WriterRole, u8)) -> Journal {
    let mut session = [0, 0, 0, 0, 0, 0, role as u8, slot];
    session[..6].copy_from_slice(&SESSION_PREFIX);
    let session = SessionId::new(u64::from_le_bytes(session));
    Journal::new(StateLog(host, (log, 0)), session, vec![1, 9, role as u8, slot])
}

pub(crate) fn is_session(session: SessionId) -> bool {
    session.get().to_le_bytes().starts_with(&SESSION_PREFIX)
}
