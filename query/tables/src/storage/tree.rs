//! An LSM tree whose keys and values are optionally encrypted.
//!
//! Encryption replaces each value cell of a key with a keyed hash, and stores the real key with the sealed value. Point reads
//! and scans by a prefix of cells stay efficient. A scan by a range of values reads the enclosing prefix, and its entries are
//! not in order. Callers may therefore rely only on the order of ids and positions.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fjall::config::PartitioningPolicy;
use fjall::{Keyspace, KeyspaceCreateOptions, Readable as _};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

use super::folder::StoreFolder;
use crate::cell::{self, Bytes, KeyRange, StorageId};
use crate::error::{Result, storage};
use crate::limits::MEMTABLE_BYTES;

/// The keys of an encrypted store. They exist only in the memory of one process.
pub(super) struct Cipher {
    hash_key: [u8; 32],
    seal_key: LessSafeKey,
    nonces: AtomicU64,
}

/// A keyspace of the LSM database.
#[derive(Clone)]
pub(super) struct Tree {
    files: fjall::Database,
    keyspace: Keyspace,
    pub(super) cipher: Option<Arc<Cipher>>,
    /// The directory, which stays locked until the files are closed.
    pub(super) folder: Arc<StoreFolder>,
}

/// An immutable state of a [`Tree`].
#[derive(Clone)]
pub(super) struct TreeVersion {
    snapshot: fjall::Snapshot,
    pub(super) tree: Tree,
}

/// Changes that are applied atomically.
pub(super) struct TreeBatch {
    batch: fjall::OwnedWriteBatch,
    tree: Tree,
}

impl Cipher {
    pub(super) fn random() -> Result<Self> {
        let (mut hash_key, mut seal_key) = ([0; 32], [0; 32]);
        getrandom::fill(&mut hash_key).and(getrandom::fill(&mut seal_key)).map_err(storage)?;
        let seal_key = UnboundKey::new(&AES_256_GCM, &seal_key).expect("the key has 32 bytes");
        Ok(Self { hash_key, seal_key: LessSafeKey::new(seal_key), nonces: AtomicU64::new(0) })
    }

    /// Replaces each value cell with the hash of the key up to that cell.
    fn hide(&self, key: &[u8]) -> Vec<u8> {
        let (mut hidden, mut end) = (Vec::new(), 0);
        for cell in cell::cells(key) {
            end += cell.len();
            if cell::is_value(cell) {
                hidden.push(0);
                hidden.extend(&blake3::keyed_hash(&self.hash_key, &key[..end]).as_bytes()[..16]);
            } else {
                hidden.extend(cell);
            }
        }
        hidden
    }

    fn hide_range(&self, range: &KeyRange) -> KeyRange {
        let is_plain = |key: &[u8]| {
            let len = cell::cells(key).take_while(|it| !cell::is_value(it)).map(<[u8]>::len).sum();
            matches!(key[len..], [] | [cell::AFTER])
        };
        if is_plain(&range.start) && is_plain(&range.end) {
            return range.clone();
        }
        let shared = cell::cells(&range.start).zip(cell::cells(&range.end));
        let len = shared.take_while(|(start, end)| start == end).map(|(cell, _)| cell.len()).sum();
        cell::with_prefix(self.hide(&range.start[..len]))
    }

    pub(super) fn seal(&self, key: &[u8], value: &[u8]) -> Vec<u8> {
        let number = self.nonces.fetch_add(1, Ordering::Relaxed).to_le_bytes();
        let mut sealed = pair(key, value);
        let done = self.seal_key.seal_in_place_append_tag(nonce(number), Aad::empty(), &mut sealed);
        done.expect("a row is far below the 64 GiB limit of GCM");
        sealed.extend(number);
        sealed
    }

    pub(super) fn open(&self, stored: &[u8]) -> Result<(Bytes, Bytes)> {
        let mut stored = stored.to_vec();
        let opened = stored.split_last_chunk_mut().and_then(|(sealed, number)| {
            split_pair(self.seal_key.open_in_place(nonce(*number), Aad::empty(), sealed).ok()?)
        });
        let (key, value) = opened.ok_or_else(|| storage("an encrypted entry is corrupt"))?;
        Ok((key.into(), value.into()))
    }
}

fn nonce(number: [u8; 8]) -> Nonce {
    let mut nonce = [0; 12];
    nonce[..8].copy_from_slice(&number);
    Nonce::assume_unique_for_key(nonce)
}

/// Encodes a key and a value as one byte string.
fn pair(key: &[u8], value: &[u8]) -> Vec<u8> {
    let len = u16::try_from(key.len()).expect("keys are limited to `KEY_BYTES_MAX`");
    [&len.to_le_bytes(), key, value].concat()
}

fn split_pair(pair: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = pair.split_first_chunk()?;
    rest.split_at_checked(u16::from_le_bytes(*len).into())
}

impl Tree {
    /// Opens or creates a keyspace.
    pub(super) fn open(
        files: &fjall::Database,
        name: &str,
        folder: &Arc<StoreFolder>,
        cipher: Option<Arc<Cipher>>,
    ) -> Result<Self> {
        // Partitioned filters are paged through the block cache, which bounds their memory.
        let partitioned = || PartitioningPolicy::new([false, true]);
        let options = || {
            KeyspaceCreateOptions::default()
                .max_memtable_size(MEMTABLE_BYTES)
                .manual_journal_persist(true)
                .filter_block_partitioning_policy(partitioned())
                .index_block_partitioning_policy(partitioned())
        };
        let keyspace = files.keyspace(name, options).map_err(|it| folder.discard(it))?;
        Ok(Self { files: files.clone(), keyspace, cipher, folder: Arc::clone(folder) })
    }

    /// Creates an empty tree in the same files, with a unique name that begins with `prefix`.
    pub(super) fn sibling(&self, prefix: &str) -> Result<Self> {
        let name = format!("{prefix}{:016x}", getrandom::u64().map_err(storage)?);
        Self::open(&self.files, &name, &self.folder, self.cipher.clone())
    }

    /// Deletes the tree. Its existing versions stay readable.
    pub(super) fn delete(&self) -> Result<()> {
        self.files.delete_keyspace(self.keyspace.clone()).map_err(|it| self.folder.discard(it))
    }

    pub(super) fn persist(&self) -> Result<()> {
        self.files.persist(fjall::PersistMode::Buffer).map_err(|it| self.folder.discard(it))
    }

    /// Writes the memtable to a file.
    pub(super) fn flush(&self) -> Result<()> {
        self.keyspace.rotate_memtable().map_err(|it| self.folder.discard(it))?;
        self.wait_for_flushes(0)
    }

    /// Waits until at most this many memtables are not in files yet. Fails if the background work has.
    #[expect(clippy::disallowed_methods, reason = "the library has no wait that can fail")]
    fn wait_for_flushes(&self, memtables_max: usize) -> Result<()> {
        while self.keyspace.sealed_memtable_count() > memtables_max {
            self.persist()?;
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    pub(super) fn name(&self) -> &str {
        self.keyspace.name()
    }

    pub(super) fn is(&self, other: &Self) -> bool {
        self.keyspace == other.keyspace
    }

    pub(super) fn version(&self) -> TreeVersion {
        TreeVersion { tree: self.clone(), snapshot: self.files.snapshot() }
    }

    pub(super) fn batch(&self) -> TreeBatch {
        TreeBatch { tree: self.clone(), batch: self.files.batch().durability(None) }
    }

    /// Returns whether the entries are stored in the order of their keys.
    pub(super) fn is_ordered(&self) -> bool {
        self.cipher.is_none()
    }

    /// Writes changes directly to files, and applies them atomically if `write` returns `true`. The tree must be ordered,
    /// and the keys must ascend. An empty value is a deletion.
    pub(super) fn ingest(
        &self,
        write: impl FnOnce(&mut dyn FnMut(&[u8], &[u8]) -> Result<()>) -> Result<bool>,
    ) -> Result<()> {
        assert!(self.is_ordered(), "an ingestion would store plain text");
        let mut ingestion =
            self.keyspace.start_ingestion().map_err(|it| self.folder.discard(it))?;
        let is_complete = write(&mut |key, value| {
            match value {
                [] => ingestion.write_tombstone(key),
                _ => ingestion.write(key, value),
            }
            .map_err(|it| self.folder.discard(it))
        })?;
        // The next process that opens the tree removes the files of an incomplete ingestion.
        if is_complete { ingestion.finish().map_err(|it| self.folder.discard(it)) } else { Ok(()) }
    }
}

impl TreeVersion {
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let Tree { keyspace, cipher, folder, .. } = &self.tree;
        let get = |key: &[u8]| self.snapshot.get(keyspace, key).map_err(|it| folder.discard(it));
        let Some(cipher) = cipher else { return get(key) };
        let sealed = get(&cipher.hide(key))?;
        sealed.map(|sealed| Ok(cipher.open(&sealed)?.1)).transpose()
    }

    /// Returns a key that no key of a table or index exceeds.
    pub(super) fn key_bound(&self, id: StorageId) -> Result<Bytes> {
        Ok(match self.scan(id.range()).next_back().transpose()? {
            None => id.key().into(),
            Some((last, _)) if self.tree.is_ordered() => last,
            Some(_) => id.range().end.into(),
        })
    }

    pub(super) fn scan(
        &self,
        range: KeyRange,
    ) -> impl DoubleEndedIterator<Item = Result<(Bytes, Bytes)>> + Send + use<> {
        let (cipher, folder) = (self.tree.cipher.clone(), Arc::clone(&self.tree.folder));
        let stored = cipher.as_ref().map_or_else(|| range.clone(), |it| it.hide_range(&range));
        self.snapshot.range(&self.tree.keyspace, stored).filter_map(move |entry| {
            match (entry.into_inner().map_err(|it| folder.discard(it)), &cipher) {
                (Ok((_, sealed)), Some(cipher)) => match cipher.open(&sealed) {
                    Ok((key, _)) if !cell::contains(&range, &key) => None,
                    opened => Some(opened),
                },
                (entry, _) => Some(entry),
            }
        })
    }
}

impl TreeBatch {
    pub(super) fn put(&mut self, key: &[u8], value: Option<&[u8]>) {
        let Tree { keyspace, cipher, .. } = &self.tree;
        match (cipher, value) {
            (None, Some(value)) => self.batch.insert(keyspace, key, value),
            (None, None) => self.batch.remove(keyspace, key),
            (Some(it), Some(value)) => {
                self.batch.insert(keyspace, it.hide(key), it.seal(key, value));
            }
            (Some(it), None) => self.batch.remove(keyspace, it.hide(key)),
        }
    }

    pub(super) fn commit(self) -> Result<()> {
        // The library halts a write while four memtables wait, and does so forever if their flush fails meanwhile.
        self.tree.wait_for_flushes(2)?;
        self.batch.commit().map_err(|it| self.tree.folder.discard(it))
    }
}
