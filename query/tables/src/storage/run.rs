//! Sorted runs of changes in temporary files.
//!
//! A run is a sequence of *blocks*. A block is a sequence of entries, each with the length of its key (2 bytes), the length
//! of its value (4 bytes), the key and the value. Only the first key of each block stays in memory.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::transaction::Entries;
use super::tree::{Cipher, Tree};
use crate::cell::{Bytes, KeyRange};
use crate::error::{Result, storage, too_large};
use crate::limits::{CHANGE_OVERHEAD_BYTES, RUN_BLOCK_BYTES, TRANSACTION_BYTES_MAX};

const HEADER_BYTES: usize = 6;

/// A file without a name, which disappears with its last run or with the process. It is encrypted if the store is.
pub(super) struct SpillFile {
    file: File,
    end: AtomicU64,
    cipher: Option<Arc<Cipher>>,
}

/// Entries in ascending order of their keys.
#[derive(Clone, Default)]
pub(super) struct Run {
    blocks: Vec<StoredBlock>,
    pub(super) last: Vec<u8>,
    /// The size of the entries, as it counts for the limits of a transaction.
    pub(super) bytes: u64,
}

/// A run that is being written.
pub(super) struct RunWriter {
    file: Arc<SpillFile>,
    run: Run,
    block: Vec<u8>,
}

#[derive(Clone)]
struct StoredBlock {
    first: Bytes,
    file: Arc<SpillFile>,
    position: u64,
    len: usize,
}

impl SpillFile {
    pub(super) fn create(tree: &Tree) -> Result<Arc<Self>> {
        let path =
            tree.folder.path.join(format!("spill{:016x}", getrandom::u64().map_err(storage)?));
        let file = File::create_new(&path).and_then(|file| fs::remove_file(&path).map(|()| file));
        let (end, cipher) = (AtomicU64::new(0), tree.cipher.clone());
        Ok(Arc::new(Self { file: file.map_err(storage)?, end, cipher }))
    }
}

impl StoredBlock {
    fn read(&self) -> Result<Vec<u8>> {
        let mut block = vec![0; self.len];
        self.file.file.read_exact_at(&mut block, self.position).map_err(storage)?;
        match &self.file.cipher {
            Some(cipher) => Ok(cipher.open(&block)?.1.to_vec()),
            None => Ok(block),
        }
    }
}

impl Run {
    pub(super) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Returns whether all keys are below those of a run that is not empty.
    pub(super) fn precedes(&self, other: &Self) -> bool {
        self.last[..] < other.blocks[0].first[..]
    }

    /// Appends a run that this one precedes.
    pub(super) fn append(&mut self, other: Self) {
        self.blocks.extend(other.blocks);
        (self.last, self.bytes) = (other.last, self.bytes + other.bytes);
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let Some(index) = self.block_of(key).filter(|_| *key <= *self.last) else {
            return Ok(None);
        };
        Ok(entries(&self.blocks[index].read()?).find(|it| it.0 == key).map(|it| it.1.into()))
    }

    fn block_of(&self, key: &[u8]) -> Option<usize> {
        self.blocks.partition_point(|block| *block.first <= *key).checked_sub(1)
    }

    pub(super) fn blocks(self: Arc<Self>) -> impl Iterator<Item = Result<Vec<u8>>> + Send {
        (0..self.blocks.len()).map(move |index| self.blocks[index].read())
    }

    pub(super) fn scan(self: Arc<Self>, range: KeyRange) -> Entries {
        let end = self.blocks.partition_point(|block| *block.first < *range.end);
        let start =
            if range.start > self.last { end } else { self.block_of(&range.start).unwrap_or(0) };
        Box::new((start..end).flat_map(move |index| {
            match self.blocks[index].read() {
                Ok(block) => entries(&block)
                    .filter(|(key, _)| crate::cell::contains(&range, key))
                    .map(|(key, value)| Ok((key.into(), value.into())))
                    .collect(),
                Err(failure) => vec![Err(failure)],
            }
        }))
    }
}

impl RunWriter {
    pub(super) fn new(file: &Arc<SpillFile>) -> Self {
        Self { file: Arc::clone(file), run: Run::default(), block: Vec::new() }
    }

    /// Returns the last key, which is empty at first.
    pub(super) fn last(&self) -> &[u8] {
        &self.run.last
    }

    /// Appends an entry whose key is not below the last.
    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        push_entry(&mut self.block, key, value);
        key.clone_into(&mut self.run.last);
        self.run.bytes += size(key, value);
        // Long keys get larger blocks, so that the first keys stay a small part of the run.
        if self.block.len() >= RUN_BLOCK_BYTES.max(key.len() << 8) { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        let Some((first, _)) = entries(&self.block).next() else { return Ok(()) };
        check_transaction_size(self.run.bytes)?;
        let sealed = self.file.cipher.as_ref().map(|cipher| cipher.seal(&[], &self.block));
        let stored = sealed.as_ref().unwrap_or(&self.block);
        let position = self.file.end.fetch_add(stored.len() as u64, Ordering::Relaxed);
        self.file.file.write_all_at(stored, position).map_err(storage)?;
        let file = Arc::clone(&self.file);
        self.run.blocks.push(StoredBlock {
            first: first.into(),
            file,
            position,
            len: stored.len(),
        });
        self.block.clear();
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<Run> {
        self.flush().map(|()| self.run)
    }
}

/// Returns the size for which a change counts.
pub(super) fn size(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64 + CHANGE_OVERHEAD_BYTES
}

pub(super) fn check_transaction_size(bytes: u64) -> Result<()> {
    if bytes <= TRANSACTION_BYTES_MAX {
        return Ok(());
    }
    Err(too_large(format!("a transaction can change {} GiB", TRANSACTION_BYTES_MAX >> 30)))
}

pub(super) fn push_entry(block: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    let key_len = u16::try_from(key.len()).expect("`KEY_BYTES_MAX` limits keys");
    let value_len = u32::try_from(value.len()).expect("a batch limits values");
    block.extend_from_slice(&key_len.to_le_bytes());
    block.extend_from_slice(&value_len.to_le_bytes());
    block.extend_from_slice(key);
    block.extend_from_slice(value);
}

/// Returns the keys and values of a block.
pub(super) fn entries(mut block: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || {
        let (&[a, b, value_len @ ..], rest) = block.split_first_chunk::<HEADER_BYTES>()?;
        let (key, rest) = rest.split_at_checked(u16::from_le_bytes([a, b]).into())?;
        let (value, rest) = rest.split_at_checked(u32::from_le_bytes(value_len) as usize)?;
        block = rest;
        Some((key, value))
    })
}

/// Groups entries into blocks.
pub(super) fn blocks(mut source: Entries) -> impl Iterator<Item = Result<Vec<u8>>> + Send {
    std::iter::from_fn(move || {
        let mut block = Vec::new();
        while block.len() < RUN_BLOCK_BYTES {
            match source.next() {
                Some(Ok((key, value))) => push_entry(&mut block, &key, &value),
                Some(Err(failure)) => return Some(Err(failure)),
                None => break,
            }
        }
        (!block.is_empty()).then_some(Ok(block))
    })
}

/// Merges sorted sources. Entries with equal keys are returned in the order of their sources.
pub(super) fn merge(mut sources: Vec<Entries>) -> impl Iterator<Item = Result<(Bytes, Bytes)>> {
    let (mut heads, mut started) = (BinaryHeap::new(), 0);
    let mut next = move || {
        while let Some(source) = sources.get_mut(started) {
            let head = source.next().transpose()?;
            heads.extend(head.map(|(key, value)| Reverse((key, started, value))));
            started += 1;
        }
        let Some(mut lowest) = heads.peek_mut() else { return Ok(None) };
        let source = lowest.0.1;
        let (key, _, value) = match sources[source].next().transpose()? {
            Some((key, value)) => std::mem::replace(&mut lowest.0, (key, source, value)),
            None => PeekMut::pop(lowest).0,
        };
        Ok(Some((key, value)))
    };
    std::iter::from_fn(move || next().transpose())
}

/// Merges sorted sources. Of the entries with equal keys, only that of the first source is returned.
pub(super) fn overlay(mut sources: Vec<Entries>) -> Entries {
    if sources.len() == 1 {
        return sources.remove(0);
    }
    let mut last = Bytes::empty();
    Box::new(merge(sources).filter(move |entry| {
        !entry.as_ref().is_ok_and(|(key, _)| std::mem::replace(&mut last, key.clone()) == *key)
    }))
}
