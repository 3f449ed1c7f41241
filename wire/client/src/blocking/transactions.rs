//! Transactions for programs without an async runtime.

use std::sync::Arc;

use super::{BackgroundRuntime, Client, GroupMember};
use crate::{ClientError, LogSnapshot, Offset, PartitionId, Record, TransactionConfig};

types! {
    TransactionalProducer;
}

waits! { Client(&self) {
    transactional_producer(id: &str, config: TransactionConfig) -> TransactionalProducer as TransactionalProducer;
    snapshot_offsets(logs: &[&str]) -> Vec<LogSnapshot>;
    count_group_members(group: &str) -> u32;
} }

waits! { TransactionalProducer(&mut self) {
    begin() -> ();
    send(log: &str, record: Record<'_>) -> ();
    flush() -> ();
    commit() -> ();
    abort() -> ();
} }

impl TransactionalProducer {
    /// See [`crate::TransactionalProducer::send_offsets`].
    ///
    /// # Errors
    /// Fails if the async method fails.
    pub fn send_offsets(
        &mut self,
        member: &mut GroupMember,
        positions: impl IntoIterator<Item = (PartitionId, Offset)>,
    ) -> Result<(), ClientError> {
        self.engine.wait(self.inner.send_offsets(&mut member.inner, positions))
    }
}
