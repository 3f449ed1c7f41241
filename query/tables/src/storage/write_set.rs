//! The uncommitted changes of a transaction. They are kept in memory, and spill to sorted runs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::run::{self, Run, RunWriter, SpillFile, size};
use super::transaction::Entries;
use super::tree::Tree;
use crate::cell::{self, Bytes, KeyRange, StorageId};
use crate::error::{Result, too_large};
use crate::limits::{BUFFERED_BYTES_MAX, KEY_BYTES_MAX, ROW_BYTES_MAX};

/// A map from keys to new values. An empty value is a deletion. A clone is independent, and is copied only when it changes.
#[derive(Clone, Default)]
pub(super) struct WriteSet {
    buffered: Arc<BTreeMap<Bytes, Bytes>>,
    pub(super) buffered_bytes: u64,
    /// The older changes of each table and index, oldest first. Each run is more than twice as large as the next, so a
    /// lookup reads few of them.
    spilled: BTreeMap<StorageId, Vec<Arc<Run>>>,
    file: Option<Arc<SpillFile>>,
    /// The tables and indexes that have changes.
    pub(super) ids: BTreeSet<StorageId>,
}

/// Checks the limits of a key and its value.
pub(super) fn check_size(key: &[u8], value: &[u8]) -> Result<()> {
    if key.len() > KEY_BYTES_MAX {
        let text = format!("a key has {} bytes, but the limit is {KEY_BYTES_MAX}", key.len());
        return Err(too_large(text).hint("index a hash of the value, such as md5(column)"));
    }
    if value.len() > ROW_BYTES_MAX {
        let text = format!("a row has {} bytes, but the limit is {ROW_BYTES_MAX}", value.len());
        return Err(too_large(text));
    }
    Ok(())
}

impl WriteSet {
    pub(super) fn bytes(&self) -> u64 {
        self.buffered_bytes + self.spilled.values().flatten().map(|run| run.bytes).sum::<u64>()
    }

    fn runs(&self, id: StorageId) -> &[Arc<Run>] {
        self.spilled.get(&id).map_or(&[], Vec::as_slice)
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        if let Some(value) = self.buffered.get(key) {
            return Ok(Some(value.clone()));
        }
        let runs = self.runs(StorageId::of(key).unwrap_or_default());
        runs.iter().rev().find_map(|run| run.get(key).transpose()).transpose()
    }

    /// Returns the highest changed key of a table or index.
    pub(super) fn last_key(&self, id: StorageId) -> Option<&[u8]> {
        self.runs(id).iter().map(|run| &run.last[..]).max().max(self.last_buffered(id))
    }

    fn last_buffered(&self, id: StorageId) -> Option<&[u8]> {
        let KeyRange { start, end } = id.range();
        self.buffered.range(Bytes::from(start)..Bytes::from(end)).next_back().map(|it| &it.0[..])
    }

    /// Records a change. A spill creates a file beside `tree`.
    pub(super) fn put(&mut self, key: Bytes, value: Bytes, tree: &Tree) -> Result<()> {
        check_size(&key, &value)?;
        self.ids.extend(StorageId::of(&key));
        let overhead = size(&key, &[]);
        self.buffered_bytes += overhead + value.len() as u64;
        if let Some(replaced) = Arc::make_mut(&mut self.buffered).insert(key, value) {
            self.buffered_bytes -= overhead + replaced.len() as u64;
        }
        if self.buffered_bytes > BUFFERED_BYTES_MAX { self.spill(tree) } else { Ok(()) }
    }

    /// Records the changes in a run of one table or index.
    pub(super) fn put_run(&mut self, id: StorageId, run: Run, tree: &Tree) -> Result<()> {
        if self.last_buffered(id).is_some() {
            self.spill(tree)?;
        }
        self.ids.insert(id);
        self.push_run(id, run, tree)
    }

    /// Returns the file that the runs of this transaction share.
    pub(super) fn file(&mut self, tree: &Tree) -> Result<Arc<SpillFile>> {
        let file = self.file.take().map_or_else(|| SpillFile::create(tree), Ok)?;
        Ok(Arc::clone(self.file.insert(file)))
    }

    fn spill(&mut self, tree: &Tree) -> Result<()> {
        let (file, buffered) = (self.file(tree)?, std::mem::take(&mut self.buffered));
        let mut rest = buffered.iter().peekable();
        self.buffered_bytes = 0;
        while let Some(id) = rest.peek().and_then(|(key, _)| StorageId::of(key)) {
            let mut run = RunWriter::new(&file);
            while let Some((key, value)) = rest.next_if(|(key, _)| StorageId::of(key) == Some(id)) {
                run.push(key, value)?;
            }
            self.push_run(id, run.finish()?, tree)?;
        }
        Ok(())
    }

    fn push_run(&mut self, id: StorageId, run: Run, tree: &Tree) -> Result<()> {
        let runs = self.spilled.entry(id).or_default();
        match runs.last_mut().filter(|last| last.precedes(&run)) {
            Some(last) => Arc::make_mut(last).append(run),
            None => runs.push(Arc::new(run)),
        }
        while let [.., older, newer] = &runs[..]
            && older.bytes <= 2 * newer.bytes
        {
            // A file of its own frees the space of this run once it is merged again.
            let mut merged = RunWriter::new(&SpillFile::create(tree)?);
            let sources = runs.drain(runs.len() - 2..).rev().map(|run| run.scan(id.range()));
            for entry in run::overlay(sources.collect()) {
                entry.and_then(|(key, value)| merged.push(&key, &value))?;
            }
            runs.push(Arc::new(merged.finish()?));
        }
        run::check_transaction_size(self.bytes())
    }

    /// Returns the changes within a range, in the order of their keys.
    pub(super) fn scan(&self, range: KeyRange) -> Entries {
        let ids = StorageId::of(&range.start).unwrap_or_default()
            ..=StorageId::of(&range.end).unwrap_or(StorageId(u32::MAX));
        let runs = self.spilled.iter().filter(|(id, _)| ids.contains(id));
        let runs = runs.flat_map(|(_, runs)| runs.iter().rev());
        let spilled: Vec<_> = runs.map(|run| Arc::clone(run).scan(range.clone())).collect();
        // The iterator owns the map, so it cannot borrow from it. It copies a page of entries at a time instead.
        let (buffered, mut from) =
            (Arc::clone(&self.buffered), Bound::Included(Bytes::from(range.start)));
        let page = move || {
            let rest = buffered.range((from.clone(), Bound::Unbounded));
            let page = rest.take_while(|(key, _)| key[..] < range.end[..]).take(256);
            let page: Vec<_> = page.map(|(key, value)| (key.clone(), value.clone())).collect();
            from = Bound::Excluded(page.last()?.0.clone());
            Some(page)
        };
        let buffered: Entries = Box::new(std::iter::from_fn(page).flatten().map(Ok));
        run::overlay([buffered].into_iter().chain(spilled).collect())
    }

    pub(super) fn all(&self) -> Entries {
        self.scan(vec![0]..vec![cell::AFTER])
    }

    /// Returns all changes in the order of their keys. Each block belongs to one table or index.
    pub(super) fn blocks(&self) -> impl Iterator<Item = Result<Vec<u8>>> + Send + use<> {
        let this = self.clone();
        self.ids.clone().into_iter().flat_map(move |id| -> Box<dyn Iterator<Item = _> + Send> {
            match this.runs(id) {
                [run] if this.last_buffered(id).is_none() => Box::new(Arc::clone(run).blocks()),
                _ => Box::new(run::blocks(this.scan(id.range()))),
            }
        })
    }
}
