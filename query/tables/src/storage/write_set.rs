//! The uncommitted changes of a transaction. They are kept in memory, and spill to a temporary LSM tree.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::tree::{Tree, TreeVersion};
use crate::cell::{self, Bytes, KeyRange, StorageId};
use crate::error::{Result, too_large};
use crate::limits::{BATCH_ROWS, BUFFERED_BYTES_MAX, CHANGE_OVERHEAD_BYTES, TRANSACTION_BYTES_MAX};

/// A map from keys to new values. An empty value is a deletion. A clone is independent, and is copied only when it changes.
#[derive(Clone, Default)]
pub(super) struct WriteSet {
    buffered: Arc<BTreeMap<Bytes, Bytes>>,
    pub(super) buffered_bytes: u64,
    spilled: Option<Spilled>,
    spilled_bytes: u64,
    /// The tables and indexes that have changes.
    pub(super) ids: BTreeSet<StorageId>,
}

/// The spilled changes that a write set sees.
#[derive(Clone)]
struct Spilled {
    file: Arc<SpillTree>,
    version: TreeVersion,
    /// The number of spills that `version` includes.
    runs: u64,
    /// The highest key, which saves the lookups of an ascending load.
    last: Bytes,
}

struct SpillTree {
    tree: Tree,
    runs: AtomicU64,
}

impl Drop for SpillTree {
    fn drop(&mut self) {
        self.tree.delete().ok(); // The next process that opens the store deletes it.
    }
}

fn size(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64 + CHANGE_OVERHEAD_BYTES
}

impl WriteSet {
    pub(super) fn bytes(&self) -> u64 {
        self.buffered_bytes + self.spilled_bytes
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        match (self.buffered.get(key), &self.spilled) {
            (None, Some(spilled)) if *key <= *spilled.last => spilled.version.get(key),
            (value, _) => Ok(value.cloned()),
        }
    }

    /// Records a change. A spill creates a sibling of `tree`.
    pub(super) fn put(&mut self, key: Bytes, value: Bytes, tree: &Tree) -> Result<()> {
        self.ids.extend(StorageId::of(&key));
        let overhead = size(&key, &[]);
        self.buffered_bytes += overhead + value.len() as u64;
        if let Some(replaced) = Arc::make_mut(&mut self.buffered).insert(key, value) {
            self.buffered_bytes -= overhead + replaced.len() as u64;
        }
        if self.buffered_bytes > BUFFERED_BYTES_MAX { self.spill(tree) } else { Ok(()) }
    }

    fn spill(&mut self, tree: &Tree) -> Result<()> {
        if self.bytes() > TRANSACTION_BYTES_MAX {
            return Err(too_large(format!(
                "a transaction can change {} GiB",
                TRANSACTION_BYTES_MAX >> 30
            )));
        }
        // After a rollback to a savepoint, the tree may contain runs that this write set must not see.
        let is_newest = |it: &&Spilled| it.runs == it.file.runs.load(Ordering::Relaxed);
        let file = if let Some(spilled) = self.spilled.as_ref().filter(is_newest) {
            Arc::clone(&spilled.file)
        } else {
            let file =
                Arc::new(SpillTree { tree: tree.sibling("spill")?, runs: AtomicU64::new(0) });
            let mut kept = self
                .spilled
                .iter()
                .flat_map(|it| it.version.scan(vec![0]..vec![cell::AFTER]))
                .peekable();
            while kept.peek().is_some() {
                let run: Vec<_> = kept.by_ref().take(16 * BATCH_ROWS).collect::<Result<_>>()?;
                file.tree.ingest(run.into_iter())?;
            }
            file
        };
        let runs = file.runs.fetch_add(1, Ordering::Relaxed) + 1;
        file.tree.ingest(self.buffered.iter().map(|(key, value)| (key.clone(), value.clone())))?;
        let last = self.buffered.keys().next_back().max(self.spilled.as_ref().map(|it| &it.last));
        let last = last.cloned().unwrap_or_default();
        self.spilled = Some(Spilled { version: file.tree.version(), file, runs, last });
        self.spilled_bytes += std::mem::take(&mut self.buffered_bytes);
        self.buffered = Arc::default();
        Ok(())
    }

    /// Returns the changes within a range.
    pub(super) fn scan(
        &self,
        range: KeyRange,
    ) -> impl Iterator<Item = Result<(Bytes, Bytes)>> + Send + use<> {
        let (owner, buffered) = (self.clone(), Arc::clone(&self.buffered));
        let spilled = self.spilled.as_ref().map(|it| it.version.scan(range.clone()));
        let spilled = spilled.into_iter().flatten().filter(move |entry| {
            !entry.as_ref().is_ok_and(|(key, _)| owner.buffered.contains_key(key))
        });
        // The iterator owns the map, so it cannot borrow from it. It copies a page of entries at a time instead.
        let mut from = Bound::Included(Bytes::from(range.start));
        let page = move || {
            let rest = buffered.range((from.clone(), Bound::Unbounded));
            let page = rest.take_while(|(key, _)| key[..] < range.end[..]).take(256);
            let page: Vec<_> = page.map(|(key, value)| (key.clone(), value.clone())).collect();
            from = Bound::Excluded(page.last()?.0.clone());
            Some(page)
        };
        spilled.chain(std::iter::from_fn(page).flatten().map(Ok))
    }

    pub(super) fn all(&self) -> impl Iterator<Item = Result<(Bytes, Bytes)>> + Send + use<> {
        self.scan(vec![0]..vec![cell::AFTER])
    }
}
