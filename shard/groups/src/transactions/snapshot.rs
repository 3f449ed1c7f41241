//! Finds a snapshot of several logs: a set of end offsets that splits no transaction. Each transaction lies either
//! entirely below these offsets or entirely above them.
//!
//! A high watermark never passes the first record of an open transaction, so the high watermarks can split only a
//! committed transaction. This can happen in two ways. First, some partitions may have the commit marker while others
//! do not have it yet. Second, some of the transaction's records may follow the first record of a transaction that is
//! still open. The high watermarks are therefore a snapshot if no commit marker was in flight while they were read, and
//! no partition has a commit marker after its high watermark.
//!
//! If transactions overlap continuously, no snapshot exists. After a failed attempt, the coordinator therefore briefly
//! delays new transactions on the logs, so that the open ones can finish. This delay (the *hold*) only helps an attempt
//! to succeed. Correctness does not depend on it.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use pyralog_formats::batch::Outcome;
use pyralog_formats::ids::{LogId, Offset};
use pyralog_wire::message::{FindStableOffset, StableOffset};
use pyralog_wire::{ErrorCode, ErrorReply};

use super::{Stage, Transaction, Transactions};
use crate::limits::SNAPSHOT_HOLD_MAX;
use crate::{PartitionKey, ask};

/// The interval between two attempts of a snapshot. A transaction that a snapshot delays checks at the same interval
/// whether it may continue.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The number of partitions that a snapshot reads concurrently.
const CONCURRENT_READS: usize = 64;

/// A snapshot that is being taken.
pub(super) struct SnapshotWatch {
    logs: BTreeSet<LogId>,
    /// Whether a commit marker for one of the logs may have been in flight during the current attempt.
    saw_commit: Cell<bool>,
    holds_new_transactions: Cell<bool>,
}

impl SnapshotWatch {
    fn concerns(&self, transaction: &Transaction) -> bool {
        transaction.partitions.iter().any(|it| self.logs.contains(&it.0.0))
    }

    fn note(&self, transaction: &Transaction) {
        if transaction.stage == Stage::Ending(Outcome::Committed) && self.concerns(transaction) {
            self.saw_commit.set(true);
        }
    }
}

impl Transactions {
    /// Returns an end offset for each of the sorted `partitions`. All transactions that were committed before the call
    /// are below these offsets. The caller must then confirm that no other coordinator has taken over.
    ///
    /// # Errors
    /// Fails with `Busy` if transactions currently prevent a snapshot, or if a partition is unavailable.
    pub async fn snapshot(&self, partitions: &[PartitionKey]) -> Result<Vec<Offset>, ErrorReply> {
        let busy = |text: &str| ErrorReply::new(ErrorCode::Busy, format!("{text}: try again"));
        let not_ready = || busy("the transaction coordinator is not ready");
        self.ensure_loaded().await.map_err(|_error| not_ready())?;
        let logs = partitions.iter().map(|it| it.0).collect();
        let (saw_commit, holds_new_transactions) = Default::default();
        let watch = Rc::new(SnapshotWatch { logs, saw_commit, holds_new_transactions });
        self.snapshots.borrow_mut().retain(|other| other.strong_count() > 0);
        self.snapshots.borrow_mut().push(Rc::downgrade(&watch));
        let deadline_ms = self.host.now_ms() + hold_ms();
        loop {
            watch.saw_commit.set(false);
            self.all.borrow().values().for_each(|transaction| watch.note(transaction));
            let found = self.read_stable_offsets(partitions).await?;
            if self.is_over() {
                return Err(not_ready()); // `watch` does not see the new coordinator's commits.
            }
            let hiding = partitions.iter().zip(&found).filter(|(_, it)| it.hides_commit);
            let hiding: BTreeSet<_> = hiding.map(|(partition, _)| *partition).collect();
            if hiding.is_empty() && !watch.saw_commit.get() {
                return Ok(found.iter().map(|it| it.high).collect());
            }
            // Fail early if a long-running transaction is the cause, because delaying other transactions would not end
            // it.
            if let Some(id) = self.long_transaction_in(&hiding) {
                return Err(busy(&format!(
                    "the open transaction `{id}` hides part of a committed transaction"
                )));
            }
            if self.host.now_ms() >= deadline_ms {
                return Err(busy("transactions on these logs are still being ended"));
            }
            watch.holds_new_transactions.set(true);
            self.host.sleep(POLL_INTERVAL).await;
        }
    }

    /// Notifies the snapshots in progress that the markers of a transaction are about to be written.
    pub(super) fn disturb_snapshots(&self, transaction: &Transaction) {
        self.snapshots
            .borrow()
            .iter()
            .filter_map(Weak::upgrade)
            .for_each(|it| it.note(transaction));
    }

    /// Delays a transaction that wants to add `partitions` while a snapshot of their logs is holding back new
    /// transactions. The delay is limited.
    pub(super) async fn wait_for_snapshots(&self, id: &str, partitions: &[PartitionKey]) {
        let is_held = || {
            let (snapshots, all) = (self.snapshots.borrow(), self.all.borrow());
            let mut holding = snapshots
                .iter()
                .filter_map(Weak::upgrade)
                .filter(|it| it.holds_new_transactions.get());
            // Never delay a transaction that a snapshot is waiting for, because that transaction must be able to
            // finish.
            let is_awaited =
                all.get(id).is_some_and(|own| holding.clone().any(|it| it.concerns(own)));
            !is_awaited && holding.any(|it| partitions.iter().any(|(log, _)| it.logs.contains(log)))
        };
        let deadline_ms = self.host.now_ms() + hold_ms();
        while is_held() && self.host.now_ms() < deadline_ms {
            self.host.sleep(POLL_INTERVAL).await;
        }
    }

    async fn read_stable_offsets(
        &self,
        partitions: &[PartitionKey],
    ) -> Result<Vec<StableOffset>, ErrorReply> {
        let read = async |&(log, partition): &PartitionKey| {
            let find = FindStableOffset { log, partition: partition.into() };
            ask!(self.host, FindStableOffset, find).map(|(found, _)| found)
        };
        stream::iter(partitions).map(read).buffered(CONCURRENT_READS).try_collect().await
    }

    /// Returns the id of a transaction that writes to one of the partitions and has been open for longer than
    /// `SNAPSHOT_HOLD_MAX`.
    fn long_transaction_in(&self, partitions: &BTreeSet<PartitionKey>) -> Option<String> {
        let (all, since_ms) = (self.all.borrow(), self.host.now_ms() - hold_ms());
        let mut long =
            all.iter().filter(|(_, it)| it.stage == Stage::Ongoing && it.changed_ms <= since_ms);
        let found = long.find(|(_, it)| it.partitions.iter().any(|it| partitions.contains(&it.0)));
        found.map(|(id, _)| id.clone())
    }
}

fn hold_ms() -> i64 {
    i64::try_from(SNAPSHOT_HOLD_MAX.as_millis()).unwrap_or(i64::MAX)
}
