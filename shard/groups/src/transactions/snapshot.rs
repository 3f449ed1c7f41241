//! Finds a snapshot of several logs: a set of end offsets that splits no transaction. Each transaction lies either
//! entirely below these offsets or entirely above them.
//!
//! A high watermark never passes the first record of an open transaction, so the high watermarks can split only a
//! committed transaction. This can happen in two ways. First, some partitions may have the commit marker while others
//! do not have it yet. Second, some of the transaction's records may follow the first record of a transaction that is
//! still open. The high watermarks are therefore a snapshot if no commit marker was in flight while they were read, and
//! no partition has a commit marker after its high watermark.
//!
//! Every coordinator reports its commit activity before and after the read. No marker was in flight if no coordinator
//! was committing before the read, and each reports the same epoch and the same number of commits after it.
//!
//! If transactions overlap continuously, no snapshot exists. After a failed attempt, the coordinators therefore briefly
//! delay new transactions on the logs, so that the open ones can finish. This delay (the *hold*) only helps an attempt
//! to succeed. Correctness does not depend on it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use pyralog_formats::batch::Outcome;
use pyralog_formats::ids::{LogId, Offset};
use pyralog_wire::message::{FindStableOffset, StableOffset};
use pyralog_wire::{ErrorCode, ErrorReply};

use super::{Stage, Transaction, TransactionPartition, Transactions};
use crate::limits::SNAPSHOT_HOLD_MAX;
use crate::peers::{PeerRequest, WatchLogs};
use crate::{PartitionKey, ask};

/// The interval between two attempts of a snapshot. A transaction that a snapshot delays checks at the same interval
/// whether it may continue.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The number of partitions that a snapshot reads concurrently.
const CONCURRENT_READS: usize = 64;

/// The state that one coordinator keeps for snapshots.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// The number of times that this coordinator has begun to write commit markers to each log.
    commits: BTreeMap<LogId, i64>,
    /// The snapshots that delay new transactions, by their id, each with the time at which its hold expires.
    holds: BTreeMap<i64, (WatchLogs, i64)>,
}

pyralog_wire::structures! {
    /// One coordinator's transactions on the logs of a snapshot.
    pub(super) struct Activity {
        /// The coordinator's epoch, or -1 if it is not ready.
        epoch: i64 [0..] = -1,
        commits: i64 [0..],
        is_committing: bool [0..],
        /// The transactions that have been open for longer than `SNAPSHOT_HOLD_MAX`.
        long: Vec<LongTransaction> [0..],
    }

    /// An open transaction and its partitions.
    pub(super) struct LongTransaction {
        id: String [0..],
        partitions: Vec<TransactionPartition> [0..],
    }
}

impl WatchLogs {
    fn covers(&self, log: LogId) -> bool {
        self.logs.binary_search(&log.get().cast_signed()).is_ok()
    }

    fn concerns(&self, transaction: &Transaction) -> bool {
        transaction.partitions.iter().any(|it| self.covers(it.0.0))
    }
}

impl Transactions {
    /// Returns an end offset for each of the sorted `partitions`. All transactions that were committed before the call
    /// are below these offsets. The caller must then confirm that no other coordinator has taken over.
    ///
    /// # Errors
    /// Fails with `Busy` if transactions currently prevent a snapshot, or if a partition is unavailable.
    pub async fn snapshot(&self, partitions: &[PartitionKey]) -> Result<Vec<Offset>, ErrorReply> {
        let logs: BTreeSet<_> = partitions.iter().map(|it| it.0.get().cast_signed()).collect();
        let (snapshot, logs) = (self.host.random().cast_signed(), logs.into_iter().collect());
        let mut watch = WatchLogs { snapshot, logs, holds: false };
        let found = self.attempt_snapshots(partitions, &mut watch).await;
        if std::mem::take(&mut watch.holds) {
            self.activity(&watch).await.ok(); // A hold that is not released expires.
        }
        found
    }

    async fn attempt_snapshots(
        &self,
        partitions: &[PartitionKey],
        watch: &mut WatchLogs,
    ) -> Result<Vec<Offset>, ErrorReply> {
        let deadline_ms = self.host.now_ms() + hold_ms();
        loop {
            let before = self.activity(watch).await?;
            let found = self.read_stable_offsets(partitions).await?;
            let after = self.activity(watch).await?;
            let is_quiet = before.iter().zip(&after).all(|(old, new)| {
                !old.is_committing && (old.epoch, old.commits) == (new.epoch, new.commits)
            });
            let hiding = partitions.iter().zip(&found).filter(|(_, it)| it.hides_commit);
            let hiding: BTreeSet<_> = hiding.map(|(partition, _)| *partition).collect();
            if hiding.is_empty() && is_quiet {
                return Ok(found.iter().map(|it| it.high).collect());
            }
            // Fail early if a long-running transaction is the cause, because delaying other transactions would not end
            // it.
            let is_cause =
                |it: &&LongTransaction| it.partitions.iter().any(|it| hiding.contains(&it.0));
            if let Some(LongTransaction { id, .. }) =
                after.iter().flat_map(|it| &it.long).find(is_cause)
            {
                return Err(busy(&format!(
                    "the open transaction `{id}` hides part of a committed transaction"
                )));
            }
            if self.host.now_ms() >= deadline_ms {
                return Err(busy("transactions on these logs are still being ended"));
            }
            if std::mem::replace(&mut watch.holds, true) {
                self.host.sleep(POLL_INTERVAL).await;
            }
        }
    }

    async fn activity(&self, watch: &WatchLogs) -> Result<Vec<Activity>, ErrorReply> {
        let all = self.ask_all::<Activity>(&PeerRequest::WatchLogs(watch.clone())).await.ok();
        all.filter(|all| all.iter().all(|it| it.epoch >= 0))
            .ok_or_else(|| busy("a transaction coordinator is not ready"))
    }

    /// Starts or releases the hold of a snapshot, and returns this coordinator's activity on the snapshot's logs.
    pub(super) async fn watch_logs(&self, watch: &WatchLogs) -> Activity {
        let Ok(all) = self.states().await else { return Activity::default() };
        let (mut snapshots, now_ms) = (self.snapshots.borrow_mut(), self.host.now_ms());
        snapshots.holds.retain(|id, (_, until_ms)| *id != watch.snapshot && *until_ms > now_ms);
        if watch.holds {
            snapshots.holds.insert(watch.snapshot, (watch.clone(), now_ms + hold_ms()));
        }
        let concerned = || all.iter().filter(|(_, it)| watch.concerns(it));
        let long = concerned()
            .filter(|(_, it)| it.stage == Stage::Ongoing && it.changed_ms <= now_ms - hold_ms())
            .map(|(id, it)| LongTransaction { id: id.clone(), partitions: it.partitions.clone() });
        Activity {
            epoch: self.journal.epoch().into(),
            commits: snapshots.commits.iter().filter(|it| watch.covers(*it.0)).map(|it| it.1).sum(),
            is_committing: concerned().any(|(_, it)| it.stage == Stage::Ending(Outcome::Committed)),
            long: long.collect(),
        }
    }

    /// Records that the markers of a transaction are about to be written.
    pub(super) fn disturb_snapshots(&self, transaction: &Transaction) {
        if transaction.stage == Stage::Ending(Outcome::Committed) {
            let commits = &mut self.snapshots.borrow_mut().commits;
            transaction.partitions.iter().for_each(|it| *commits.entry(it.0.0).or_default() += 1);
        }
    }

    /// Delays a transaction that wants to add `partitions` while a snapshot of their logs is holding back new
    /// transactions. The delay is limited.
    pub(super) async fn wait_for_snapshots(&self, id: &str, partitions: &[PartitionKey]) {
        let is_held = || {
            let (snapshots, all) = (self.snapshots.borrow(), self.all.borrow());
            let now_ms = self.host.now_ms();
            let mut holding = snapshots.holds.values().filter(|it| it.1 > now_ms).map(|it| &it.0);
            // Never delay a transaction that a snapshot is waiting for, because that transaction must be able to
            // finish.
            let is_awaited =
                all.get(id).is_some_and(|own| holding.clone().any(|it| it.concerns(own)));
            !is_awaited && holding.any(|it| partitions.iter().any(|(log, _)| it.covers(*log)))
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
}

fn busy(text: &str) -> ErrorReply {
    ErrorReply::new(ErrorCode::Busy, format!("{text}: try again"))
}

fn hold_ms() -> i64 {
    i64::try_from(SNAPSHOT_HOLD_MAX.as_millis()).unwrap_or(i64::MAX)
}
