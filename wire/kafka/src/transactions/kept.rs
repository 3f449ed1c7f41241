//! Writes the transaction coordinator's state to the offsets log, and loads it for the next coordinator.

use pyralog_formats::ids::SessionId;

use super::Transactions;
use super::state::{Position, Transaction, decode, encode, id_of, key_of};
use crate::journal::JournalRecord;

/// The producer session in which the transaction coordinator writes to the offsets log.
pub(crate) const COORDINATOR: SessionId = SessionId::new(u64::from_le_bytes(*b"PYTXNCOO"));

impl Transactions {
    /// Persists the new state of a transactional id, together with the offset commits that take effect with it.
    pub(super) async fn persist_state(
        &self,
        id: &str,
        transaction: Option<Transaction>,
        positions: Vec<Position>,
    ) -> Result<(), i16> {
        let mut records: Vec<_> = positions.iter().map(Position::record).collect();
        let value = transaction.as_ref().map(encode);
        records.push(JournalRecord { key: key_of(id), value, header: None });
        self.journal.append(&records).await?;
        let mut all = self.all.borrow_mut();
        match transaction {
            Some(transaction) => drop(all.insert(id.to_owned(), transaction)),
            None => drop((all.remove(id), self.connections.borrow_mut().remove(id))),
        }
        drop(all);
        self.wake_waiters();
        Ok(())
    }

    pub(super) async fn ensure_state_loaded(&self) -> Result<(), i16> {
        let ready = self.journal.ensure_loaded(|row| {
            let Some(id) = row.key.and_then(id_of) else { return };
            let mut all = self.all.borrow_mut();
            match row.value.and_then(decode) {
                Some(transaction) => drop(all.insert(id.to_owned(), transaction)),
                None => drop(all.remove(id)),
            }
        });
        ready.await
    }
}
