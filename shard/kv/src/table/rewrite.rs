//! Bounds the log of a replicated in-memory space, which has no compaction.
//!
//! When the log is much larger than the table, the leader appends a copy of every key, and then removes the records
//! before the first copy. Commands continue between the steps of this *rewrite*. A copy repeats the current state of its
//! key, so replaying any part of a rewrite changes nothing, and a failover can abandon it.
//!
//! Compacting each replica's log was rejected. A follower that misses a tombstone keeps a deleted key, so compaction must
//! retain tombstones for a long time, and a cache writes one for every eviction.

use std::collections::BTreeSet;

use pyralog_wire::resp::{COPY_HEADER, record_key};

use super::Table;
use super::journal::{EXPIRES, TYPE};
use super::pages::Difference;
use crate::limits::STEP_KEYS_MAX;

/// The key of the record that ends a rewrite. A truncated log without this record lacks keys or elements.
pub(super) const REWRITTEN_KEY: &[u8] = b"\xFFr";

/// The minimum bytes of copies per step. Encoding them delays commands by about 0.2 ms.
const STEP_BYTES: u64 = 64 << 10;
/// The bytes of the newest records that stay in the log for watchers. An unreplicated in-memory space keeps as many.
const HISTORY_BYTES: u64 = 1 << 20;
/// The time after which records are removed even if they are among the newest `HISTORY_BYTES`.
const HISTORY_MS: u64 = 1000;

/// An action that the caller of [`SpacePartition::rewrite_log`](crate::SpacePartition::rewrite_log) must execute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RewriteAction {
    /// Remember the log's current end offset.
    MarkStart,
    /// Remove the records before the remembered offset.
    TruncateToStart,
}

/// The state of the rewrites of a log. Positions count the bytes of the journal's batches.
#[derive(Default)]
pub(super) struct LogRewriter {
    phase: Phase,
    /// The position of the log's oldest record.
    log_start: u64,
    /// The position at which the current rewrite started.
    start: u64,
    /// The next step waits until the batches before this position are appended.
    awaited: u64,
    /// The size of the last rewrite's copies, as a percentage of the table's memory.
    copy_percent: u64,
}

#[derive(Default)]
enum Phase {
    #[default]
    Idle,
    Starting,
    Copying(KeyScan),
    /// All keys are copied. The old records are removed at this time at the latest.
    Copied {
        deadline: u64,
    },
}

/// The progress of copying the keys.
#[derive(Default)]
struct KeyScan {
    /// The position in the table's index, or `None` at its end.
    cursor: Option<u64>,
    /// The keys that the scan has found and that are not copied yet.
    keys: Vec<Box<[u8]>>,
    /// The new keys of renamed collections, which may have moved to before the cursor.
    renamed: BTreeSet<Box<[u8]>>,
    copied_bytes: u64,
    /// The table's memory at the start.
    table_bytes: u64,
}

impl Table {
    /// Enables rewrites of a log that has `log_bytes` of records. The table must be loading.
    pub(crate) fn enable_rewrites(&mut self, log_bytes: u64) {
        self.journal.queued_bytes += log_bytes;
        self.rewriter = Some(Box::default());
    }

    /// Returns whether [`Self::rewrite_log`] has work.
    pub(crate) fn is_rewrite_due(&self) -> bool {
        let Some(rewriter) = &self.rewriter else { return false };
        let queued = self.journal.queued_bytes;
        let is_due = match rewriter.phase {
            Phase::Idle => {
                let copy_bytes = self.bytes() as u64 * rewriter.copy_percent.max(100) / 100;
                queued - rewriter.log_start > HISTORY_BYTES + copy_bytes + copy_bytes / 2
            }
            Phase::Starting | Phase::Copying(_) => true,
            Phase::Copied { deadline } => {
                queued - rewriter.start >= HISTORY_BYTES || self.now >= deadline
            }
        };
        let taken = queued - self.journal.waiting_bytes as u64;
        is_due && taken >= rewriter.awaited && !self.is_loading()
    }

    /// Runs the next step of a rewrite, if one is due.
    pub(crate) fn rewrite_log(&mut self) -> Option<RewriteAction> {
        let is_due = self.is_rewrite_due();
        let mut rewriter = self.rewriter.take_if(|_| is_due)?;
        let mut action = None;
        rewriter.phase = match std::mem::take(&mut rewriter.phase) {
            Phase::Idle => {
                rewriter.start = self.journal.end_batch();
                Phase::Starting
            }
            Phase::Starting => {
                action = Some(RewriteAction::MarkStart);
                let table_bytes = self.bytes() as u64;
                Phase::Copying(KeyScan { cursor: Some(0), table_bytes, ..KeyScan::default() })
            }
            Phase::Copying(mut scan) => {
                // Copy twice as much as the commands have written, so that the log grows by at most half a copy.
                let written = self.journal.end_batch() - rewriter.awaited;
                if self.copy_keys(&mut scan, STEP_BYTES.max(2 * written)) {
                    Phase::Copying(scan)
                } else {
                    let table_bytes = scan.table_bytes.max(self.bytes() as u64).max(1);
                    rewriter.copy_percent = scan.copied_bytes * 100 / table_bytes;
                    Phase::Copied { deadline: self.now + HISTORY_MS }
                }
            }
            Phase::Copied { .. } => {
                action = Some(RewriteAction::TruncateToStart);
                rewriter.log_start = rewriter.start;
                Phase::Idle
            }
        };
        if action.is_none() {
            rewriter.awaited = self.journal.end_batch();
        }
        self.rewriter = Some(rewriter);
        action
    }

    /// Notes that a collection has moved to `key` without its elements being written again.
    pub(super) fn note_renamed(&mut self, key: &[u8]) {
        if let Some(LogRewriter { phase: Phase::Copying(scan), .. }) = self.rewriter.as_deref_mut()
        {
            scan.renamed.insert(key.into());
        }
    }

    /// Copies keys until the copies have about `bytes`. Returns whether keys remain.
    fn copy_keys(&mut self, scan: &mut KeyScan, bytes: u64) -> bool {
        let (before, mut has_more) = (self.journal.position(), true);
        while has_more && self.journal.position() < before + bytes {
            if let Some(key) = scan.keys.pop() {
                self.copy_key(&key);
            } else if let Some(cursor) = scan.cursor {
                let (places, next) = self.store.index.scan(cursor, STEP_KEYS_MAX);
                scan.keys.extend(places.into_iter().map(|place| self.store.key(place).into()));
                scan.cursor = next;
            } else {
                scan.renamed.iter().for_each(|key| self.copy_key(key));
                self.journal.push(REWRITTEN_KEY, Some(&[]), &[]);
                has_more = false;
            }
        }
        scan.copied_bytes += self.journal.end_batch().saturating_sub(before);
        has_more
    }

    /// Writes the current state of a key, if it exists. The key keeps its version, and no client is notified.
    fn copy_key(&mut self, key: &[u8]) {
        let Some(place) = self.store.find(key) else { return };
        let expiry = Some(self.store.cells.head(place).expiry).filter(|it| *it > 0);
        let expiry = expiry.map(|it| it.to_string());
        let id;
        let mut headers = vec![(COPY_HEADER, None)];
        headers.extend(expiry.iter().map(|it| (EXPIRES, Some(it.as_bytes()))));
        let value = match self.store.value(place) {
            Ok(text) => text,
            Err(number) => {
                let object = self.store.object(number);
                object.value.write_elements(&mut self.journal.elements(key, object.id));
                headers.push((TYPE, Some(object.value.name().as_bytes())));
                id = format!("{:016x}", object.id);
                id.as_bytes()
            }
        };
        self.journal.write(&record_key(key), Some(value), &headers, Difference::Everything);
        self.journal.end_command();
    }
}
