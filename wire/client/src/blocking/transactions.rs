//! Transactions for programs without an async runtime.

use std::sync::Arc;

use super::{BackgroundRuntime, Client};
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
    send_offsets(group: &str, log: &str, positions: impl IntoIterator<Item = (PartitionId, Offset)>) -> ();
    commit() -> ();
    abort() -> ();
} }
