//! Adds many new keys to a transaction by an external sort, instead of a lookup and an insertion for each.
//!
//! Keys that arrive in ascending order go straight to a run. The others are sorted in memory and merged at the end. Duplicates
//! are found then, and only the keys up to the highest existing one are looked up.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::run::{self, Run, RunWriter, SpillFile};
use super::transaction::{Entries, Transaction};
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
    /// A block of the other entries, and for each of them a part of its key and its position.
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
        sorter.order.push((0, sorter.unsorted.len()));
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
        let mut runs = self.runs(id)?;
        let Some(mut run) = runs.pop() else { return Ok(None) };
        if !runs.is_empty() {
            let mut merged = RunWriter::new(&self.file);
            for entry in run::merge(scans(runs.into_iter().chain([run]), id)) {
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

    /// Returns the distinct entries of an index in order, instead of adding them to a transaction.
    pub(crate) fn into_entries(mut self, id: StorageId) -> Result<Entries> {
        Ok(run::overlay(scans(self.runs(id)?.into_iter(), id)))
    }

    /// Removes the entries of an index. Only if there are several runs can they have a key twice.
    fn runs(&mut self, id: StorageId) -> Result<Vec<Run>> {
        let Some(mut sorter) = self.sorters.remove(&id) else { return Ok(Vec::new()) };
        sorter.sort(&self.file)?;
        sorter.runs.push(sorter.ascending.finish()?);
        Ok(sorter.runs)
    }
}

impl Sorter {
    /// Moves the unsorted entries to a run.
    fn sort(&mut self, file: &Arc<SpillFile>) -> Result<()> {
        let (block, mut order) =
            (std::mem::take(&mut self.unsorted), std::mem::take(&mut self.order));
        let entry = |position: usize| run::entries(&block[position..]).next().unwrap_or_default();
        sort_keys(&mut order, StorageId::BYTES, &|position| entry(position).0);
        let mut run = RunWriter::new(file);
        order.iter().map(|it| entry(it.1)).try_for_each(|(key, value)| run.push(key, value))?;
        self.runs.extend(Some(run.finish()?).filter(|run| !run.is_empty()));
        Ok(())
    }
}

fn scans(runs: impl Iterator<Item = Run>, id: StorageId) -> Vec<Entries> {
    runs.map(|it| Arc::new(it).scan(id.range())).collect()
}

/// Sorts the positions of keys whose first `depth` bytes are equal. It compares 16 bytes at a time as a number, so a long common
/// prefix, such as that of IRIs, is read once for each key.
fn sort_keys<'a>(order: &mut [(u128, usize)], depth: usize, key: &impl Fn(usize) -> &'a [u8]) {
    const FEW: usize = 4;
    let mut has_more = false;
    for (part, position) in &mut *order {
        let (mut bytes, rest) = ([0; 16], key(*position).get(depth..).unwrap_or_default());
        bytes[..rest.len().min(16)].copy_from_slice(&rest[..rest.len().min(16)]);
        (*part, has_more) = (u128::from_be_bytes(bytes), has_more || rest.len() > 16);
    }
    order.sort_unstable_by_key(|it| it.0);
    for ties in order.chunk_by_mut(|a, b| a.0 == b.0) {
        if has_more && ties.len() > FEW {
            sort_keys(ties, depth + 16, key);
        } else {
            ties.sort_unstable_by_key(|it| key(it.1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    quickcheck::quickcheck! {
        fn keys_with_long_common_parts_are_sorted(parts: Vec<Vec<bool>>) -> bool {
            let key = |parts: &Vec<bool>| parts.iter().take(6).flat_map(|it| [u8::from(*it); 11]).collect();
            let keys: Vec<Vec<u8>> = parts.iter().map(key).collect();
            let mut order: Vec<_> = (0..keys.len()).map(|it| (0, it)).collect();
            sort_keys(&mut order, 0, &|it| &keys[it]);
            order.iter().map(|it| &keys[it.1]).is_sorted()
        }
    }
}
