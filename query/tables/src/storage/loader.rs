//! Adds many new keys to a transaction by an external sort, instead of a lookup and an insertion for each.
//!
//! Keys that arrive in ascending order go straight to a run. The others are sorted in memory and merged at the end. Duplicates
//! are found then, and only the keys up to the highest existing one are looked up.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::run::{self, Run, RunWriter, SpillFile};
use super::transaction::Transaction;
use super::write_set::check_size;
use crate::cell::{Bytes, StorageId};
use crate::error::Result;
use crate::limits::BUFFERED_BYTES_MAX;

/// New entries of tables and indexes, which the transaction does not see yet.
pub(crate) struct Loader {
    file: Arc<SpillFile>,
    sorters: BTreeMap<StorageId, Sorter>,
    /// The size of the unsorted entries, and of all entries.
    unsorted_bytes: u64,
    bytes: u64,
}

struct Sorter {
    ascending: RunWriter,
    /// A block of the other entries, and for each of them the start of its key and its position.
    unsorted: Vec<u8>,
    order: Vec<(u128, usize)>,
    runs: Vec<Run>,
}

impl Loader {
    pub(crate) fn new(transaction: &mut Transaction) -> Result<Self> {
        let file = transaction.writes.file(&transaction.snapshot.version.tree)?;
        Ok(Self { file, sorters: BTreeMap::new(), unsorted_bytes: 0, bytes: 0 })
    }

    pub(crate) fn push(&mut self, id: StorageId, key: &[u8], value: &[u8]) -> Result<()> {
        check_size(key, value)?;
        self.bytes += run::size(key, value);
        let sorter = self.sorters.entry(id).or_insert_with(|| Sorter {
            ascending: RunWriter::new(&self.file),
            unsorted: Vec::new(),
            order: Vec::new(),
            runs: Vec::new(),
        });
        if key > sorter.ascending.last() {
            return sorter.ascending.push(key, value);
        }
        let (mut start, cells) = ([0; 16], &key[StorageId::BYTES..]);
        start[..cells.len().min(16)].copy_from_slice(&cells[..cells.len().min(16)]);
        sorter.order.push((u128::from_be_bytes(start), sorter.unsorted.len()));
        run::push_entry(&mut sorter.unsorted, key, value);
        self.unsorted_bytes += run::size(key, value);
        // The buffers can be twice as large as their content.
        if self.unsorted_bytes > BUFFERED_BYTES_MAX / 2 {
            self.unsorted_bytes = 0;
            self.sorters.values_mut().try_for_each(|sorter| sorter.sort(&self.file))?;
        }
        run::check_transaction_size(self.bytes)
    }

    /// Adds the entries of an index to the transaction. Returns a key instead if it occurs twice or already exists. Existing
    /// keys are looked up only if `may_exist` is set.
    pub(crate) fn finish(
        &mut self,
        transaction: &mut Transaction,
        id: StorageId,
        may_exist: bool,
    ) -> Result<Option<Bytes>> {
        let Some(mut sorter) = self.sorters.remove(&id) else { return Ok(None) };
        sorter.sort(&self.file)?;
        let mut run = sorter.ascending.finish()?;
        if !sorter.runs.is_empty() {
            let sources = sorter.runs.into_iter().chain([run]);
            let mut merged = RunWriter::new(&self.file);
            for entry in run::merge(sources.map(|it| Arc::new(it).scan(id.range())).collect()) {
                let (key, value) = entry?;
                if *key == *merged.last() {
                    return Ok(Some(key));
                }
                merged.push(&key, &value)?;
            }
            run = merged.finish()?;
        }
        let (run, snapshot) = (Arc::new(run), Arc::clone(&transaction.snapshot));
        if may_exist {
            let committed = snapshot.version.key_bound(id)?;
            let highest = transaction.writes.last_key(id).unwrap_or_default().max(&committed);
            for entry in Arc::clone(&run).scan(id.key()..[highest, &[0]].concat()) {
                let (key, _) = entry?;
                if transaction.peek(&key)?.is_some() {
                    return Ok(Some(key));
                }
            }
        }
        transaction.writes.put_run(id, Arc::unwrap_or_clone(run), &snapshot.version.tree)?;
        Ok(None)
    }
}

impl Sorter {
    /// Moves the unsorted entries to a run.
    fn sort(&mut self, file: &Arc<SpillFile>) -> Result<()> {
        let (block, mut order) =
            (std::mem::take(&mut self.unsorted), std::mem::take(&mut self.order));
        let entry = |position: usize| run::entries(&block[position..]).next().unwrap_or_default();
        order.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| entry(a.1).0.cmp(entry(b.1).0)));
        let mut run = RunWriter::new(file);
        order.iter().map(|it| entry(it.1)).try_for_each(|(key, value)| run.push(key, value))?;
        self.runs.extend(Some(run.finish()?).filter(|run| !run.is_empty()));
        Ok(())
    }
}
