//! Encodes the changes of a table as log records. For each record key, the newest record holds the current state.
//!
//! | item | record key | value | headers |
//! |---|---|---|---|
//! | a string | the key | the string | `expires` |
//! | a collection | the key | its id, 16 hex digits | `type`, `expires` |
//! | an element of a collection | `FF 'e'`, the id, the element's name | the element | `stream`, `id` for a stream entry; `order`, `expires` for a hash field |
//! | a flush of all keys | `FF 'f'` | empty | |
//! | the end of a [rewrite](super::rewrite) | `FF 'r'` | empty | |
//!
//! Reserved record keys start with the byte `FF`, which never occurs in UTF-8 text. A user key that starts with `FF` is
//! therefore prefixed with `FF 'k'`. Elements are stored under the collection's id, so renaming or deleting a
//! collection does not rewrite them. The tombstones for the elements of a deleted collection are written later.
//!
//! A large value is split into [pages](super::pages).
//!
//! A crash preserves either all of a batch or none of it. If the records of a command fill more than one batch, they
//! are written as a log transaction: transactional batches followed by a commit marker. Readers and compaction ignore
//! these batches if the marker is missing.

use std::collections::{BTreeMap, VecDeque};

use pyralog_formats::batch::{
    BuilderConfig, Flags, Outcome, PushError, Record, RowsBuilder, Session, marker, reflag,
};
use pyralog_formats::ids::{SessionId, Timestamp};
use pyralog_formats::limits::{BATCH_BYTES_DEFAULT, BATCH_BYTES_MAX};
use pyralog_wire::resp::{ELEMENT, FLUSH_KEY, record_key};

use super::pages::{Difference, PagedValue};
use super::undo::{CHANGE_OVERHEAD_BYTES, Inverses, Staged};
use crate::limits::VALUE_BYTES_MAX;

pub(super) const EXPIRES: &str = "expires";
pub(super) const ORDER: &str = "order";
pub(super) const TYPE: &str = "type";

/// The capacity reserved for a new batch, so that a small batch needs no reallocation.
const SMALL_BATCH_BYTES: usize = 4 << 10;

/// The size at which a batch of changed key names is closed. The last key may take the batch over this size. Even then,
/// the batch fits into one append to the small log of an in-memory key-value space.
const KEYS_BATCH_BYTES: usize = 128 << 10;

pub(super) type Headers<'h> = &'h [(&'static str, Option<&'h [u8]>)];

/// The level of detail that the journal records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JournalMode {
    Nothing,
    /// Only the names of changed keys, for clients that watch an in-memory key-value space.
    Keys,
    Everything,
}

/// A batch of records to append to the log.
#[derive(Debug)]
pub struct Changes {
    /// The encoded batch.
    pub batch: Vec<u8>,
    /// Once this batch is appended, the log contains all changes up to this version.
    pub version: u64,
    /// Whether the batch contains a flush of all keys. A flush makes all earlier records obsolete.
    pub has_flush: bool,
    /// Whether the batch is a transaction marker. A marker takes effect only when it is synced.
    pub is_marker: bool,
}

impl Changes {
    /// Returns the marker that ends a transaction in the log of a key-value space.
    #[must_use]
    pub fn marker(session: SessionId, outcome: Outcome, now: Timestamp) -> Self {
        // No coordinator is involved, so use the highest coordinator epoch, which is never fenced.
        let batch = marker(session, 0, outcome, (u32::MAX, now));
        Self { batch, version: 0, has_flush: false, is_marker: true }
    }
}

pub(crate) struct Journal {
    pub(crate) mode: JournalMode,
    /// The version of the latest change.
    pub(crate) version: u64,
    /// The version at the end of the last completed command.
    settled: u64,
    pub(super) now: Timestamp,
    builder: RowsBuilder,
    has_flush: bool,
    full: VecDeque<Changes>,
    /// The total size of the batches in `full`.
    pub(crate) waiting_bytes: usize,
    /// The total size of the batches that were ever added to `full`.
    pub(super) queued_bytes: u64,
    /// The uncommitted records of the current transaction or script, if one is running.
    pub(super) staged: Option<Staged>,
    /// The paged values in the log, by record key.
    pub(super) paged: BTreeMap<Box<[u8]>, PagedValue>,
    pub(super) random: fastrand::Rng,
    /// Whether the table has ever held a value that exceeds one record.
    pub(crate) has_large_values: bool,
    /// The changed keys that have not been reported yet, or `None` if no client tracks keys.
    pub(crate) changed_keys: Option<Vec<ChangedKey>>,
    /// The producer session of the next transactional batch.
    session: Session,
    /// Whether the current command has filled a transactional batch, and therefore needs a commit marker.
    needs_marker: bool,
}

/// A key whose cached copies must be invalidated.
pub(crate) struct ChangedKey {
    pub(crate) key: Box<[u8]>,
    /// Whether the cause is expiry or eviction, and not the client's command.
    pub(crate) is_implicit: bool,
}

/// The journal writer through which a collection records changes to its elements.
pub(crate) struct ElementJournal<'j> {
    journal: &'j mut Journal,
    key: &'j [u8],
    id: u64,
    pub(super) has_changed: bool,
}

impl Journal {
    pub(super) fn new(mode: JournalMode, version: u64, session: u64) -> Self {
        let config = BuilderConfig { batch_bytes_max: BATCH_BYTES_MAX, ..BuilderConfig::default() };
        let (builder, full) = (RowsBuilder::new(config), VecDeque::new());
        Self {
            mode,
            version,
            settled: version,
            now: Timestamp::default(),
            builder,
            has_flush: false,
            waiting_bytes: 0,
            queued_bytes: 0,
            full,
            staged: None,
            paged: BTreeMap::new(),
            random: fastrand::Rng::with_seed(session),
            has_large_values: false,
            changed_keys: None,
            session: Session { id: SessionId::new(session), epoch: 0, first_sequence: 0 },
            needs_marker: false,
        }
    }

    /// Records the new value of a key, with the type name if it is a collection. `None` records a deletion. Returns the
    /// version of the change.
    pub(super) fn key(
        &mut self,
        key: &[u8],
        value: Option<(&[u8], Option<&str>)>,
        expiry: u64,
    ) -> u64 {
        self.edited_key(key, value, expiry, Difference::Everything)
    }

    /// Records a value like [`Self::key`], but may write only the part that differs.
    pub(super) fn edited_key(
        &mut self,
        key: &[u8],
        value: Option<(&[u8], Option<&str>)>,
        expiry: u64,
        difference: Difference<'_>,
    ) -> u64 {
        self.has_large_values |= value.is_some_and(|(it, _)| it.len() > VALUE_BYTES_MAX);
        if self.mode != JournalMode::Nothing {
            let expiry = (expiry > 0).then(|| expiry.to_string());
            let headers = [(TYPE, value.and_then(|it| it.1)), (EXPIRES, expiry.as_deref())];
            let headers = headers.into_iter().filter(|(_, value)| value.is_some());
            let headers: Vec<_> = headers.map(|(name, it)| (name, it.map(str::as_bytes))).collect();
            let value =
                value.map(|(value, _)| if self.mode == JournalMode::Keys { &[] } else { value });
            self.write(&record_key(key), value, &headers, difference);
        }
        self.next_version(key)
    }

    /// Returns the version for a change of `key`.
    pub(super) fn next_version(&mut self, key: &[u8]) -> u64 {
        if let Some(changed) = &mut self.changed_keys {
            changed.push(ChangedKey { key: key.into(), is_implicit: false });
        }
        self.version += 1;
        self.version
    }

    /// Attributes the latest change to expiry or eviction.
    pub(super) fn mark_implicit(&mut self) {
        if let Some(last) = self.changed_keys.as_mut().and_then(|all| all.last_mut()) {
            last.is_implicit = true;
        }
    }

    /// Records that all keys were deleted. Returns the version of the change.
    pub(super) fn flush(&mut self) -> u64 {
        self.version += 1;
        if self.mode != JournalMode::Nothing {
            self.push(FLUSH_KEY, Some(&[]), &[]);
        }
        for key in self.paged.keys().cloned().collect::<Vec<_>>() {
            self.set_paged(&key, None);
        }
        self.version
    }

    pub(super) fn elements<'j>(&'j mut self, key: &'j [u8], id: u64) -> ElementJournal<'j> {
        ElementJournal { journal: self, key, id, has_changed: false }
    }

    /// Adds a record that may replace an earlier large record of the open transaction.
    pub(super) fn push_superseding(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
        headers: Headers<'_>,
    ) {
        if let Some(staged) = &mut self.staged {
            staged.supersede(key, value.map_or(0, <[u8]>::len));
        }
        self.push(key, value, headers);
    }

    pub(super) fn push(&mut self, key: &[u8], value: Option<&[u8]>, headers: Headers<'_>) {
        if let Some(staged) = &mut self.staged {
            return staged.push(key, value, headers);
        }
        let record = Record { key: Some(key), value, create_time: self.now, headers };
        if self.mode == JournalMode::Keys && self.builder.bytes() >= KEYS_BATCH_BYTES {
            self.close_batch();
        }
        if self.builder.is_empty() {
            self.builder.reserve(SMALL_BATCH_BYTES);
        }
        let mut pushed = self.builder.push(&record);
        if pushed == Err(PushError::Full) {
            self.close_batch_within_command();
            pushed = self.builder.push(&record);
        }
        pushed.expect("commands reject data that does not fit into a record");
        self.has_flush |= key == FLUSH_KEY && self.mode == JournalMode::Everything;
    }

    fn queue(&mut self, changes: Changes) {
        self.waiting_bytes += changes.batch.len();
        self.queued_bytes += changes.batch.len() as u64;
        self.full.push_back(changes);
    }

    /// Returns about the total size of all records that were ever written.
    pub(super) fn position(&self) -> u64 {
        self.queued_bytes + if self.builder.is_empty() { 0 } else { self.builder.bytes() as u64 }
    }

    /// Closes the current batch, and returns the new [`Self::position`]. It must be called between commands.
    pub(super) fn end_batch(&mut self) -> u64 {
        self.end_command();
        self.close_batch();
        self.queued_bytes
    }

    fn close_batch(&mut self) {
        if let Ok(batch) = self.builder.finish(None) {
            let has_flush = std::mem::take(&mut self.has_flush);
            self.queue(Changes { batch, version: self.settled, has_flush, is_marker: false });
        }
    }

    /// Closes a batch in the middle of a command. The batch is written as part of a log transaction, because it must
    /// not take effect without the rest of the command. Earlier commands in the same batch therefore also take effect
    /// only with the commit marker.
    fn close_batch_within_command(&mut self) {
        if self.mode != JournalMode::Everything {
            return self.close_batch();
        }
        let records = self.builder.len() as u64;
        if let Ok(mut batch) = self.builder.finish(Some(self.session)) {
            reflag(&mut batch, Flags::TRANSACTIONAL).expect("the batch was just built");
            self.session.first_sequence += records;
            self.needs_marker = true;
            self.queue(Changes { batch, version: 0, has_flush: false, is_marker: false });
        }
    }

    /// Marks the end of a command. Whenever possible, batches are closed between commands, because a crash preserves
    /// either all of a batch or none of it.
    pub(crate) fn end_command(&mut self) {
        self.settled = self.version;
        if self.needs_marker {
            self.close_batch_within_command();
            self.needs_marker = false;
            let marker = Changes::marker(self.session.id, Outcome::Committed, self.now);
            let has_flush = std::mem::take(&mut self.has_flush);
            self.queue(Changes { version: self.version, has_flush, ..marker });
        } else if self.builder.bytes() >= BATCH_BYTES_DEFAULT {
            self.close_batch();
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.full.is_empty() && self.builder.is_empty()
    }

    /// Returns whether closed batches are queued. If so, the next append cannot write all waiting changes.
    pub(crate) fn has_backlog(&self) -> bool {
        !self.full.is_empty()
    }

    /// Removes and returns the oldest batch. It must be called between commands.
    pub(crate) fn take(&mut self) -> Option<Changes> {
        self.end_command();
        if self.full.is_empty() {
            self.close_batch();
        }
        self.full.pop_front().inspect(|changes| self.waiting_bytes -= changes.batch.len())
    }
}

impl ElementJournal<'_> {
    /// Records the new value of an element, or its deletion if `value` is `None`. The element's name is the
    /// concatenation of `name`.
    pub(crate) fn set(&mut self, name: &[&[u8]], value: Option<&[u8]>) {
        self.write(name, value, &[]);
    }

    /// Records a hash field with its sort key, if it has one, and its expiry time, which is 0 for never.
    pub(super) fn field(&mut self, name: &[u8], value: &[u8], order: Option<u16>, expiry: u64) {
        if self.journal.mode != JournalMode::Everything {
            return self.set(&[name], Some(value));
        }
        let numbers = [(ORDER, order.map(u64::from)), (EXPIRES, Some(expiry).filter(|it| *it > 0))];
        let texts = numbers.map(|(header, it)| Some((header, it?.to_string())));
        let headers = texts.iter().flatten().map(|(header, it)| (*header, Some(it.as_bytes())));
        self.write(&[name], Some(value), &headers.collect::<Vec<_>>());
    }

    /// Returns the collector for the inverse of a change, or `None` if a rollback would not need the inverse.
    pub(super) fn inverses(&mut self) -> Option<Inverses<'_>> {
        let staged = self.journal.staged.as_mut().filter(|it| it.existing.contains(&self.id));
        staged.map(|staged| Inverses(staged, self.id))
    }

    /// Records that an element was renamed. Both records are written to the same batch.
    pub(super) fn rename(&mut self, old: &[u8], new: &[u8], value: &[u8]) {
        let is_full =
            self.journal.builder.bytes() + value.len() + SMALL_BATCH_BYTES > BATCH_BYTES_MAX;
        if is_full && self.journal.staged.is_none() {
            self.journal.close_batch_within_command();
        }
        self.set(&[new], Some(value));
        self.set(&[old], None);
    }

    /// Records a new stream entry. `readable` returns the entry's id as text, and its record value.
    pub(super) fn entry(&mut self, name: &[&[u8]], readable: impl FnOnce() -> (String, Vec<u8>)) {
        if self.journal.mode == JournalMode::Everything {
            let (id, value) = readable();
            let headers = [("stream", Some(self.key)), ("id", Some(id.as_bytes()))];
            self.write(name, Some(&value), &headers);
        } else {
            self.write(name, None, &[]);
        }
    }

    fn write(&mut self, name: &[&[u8]], value: Option<&[u8]>, headers: Headers<'_>) {
        let is_large = value.is_some_and(|it| it.len() > VALUE_BYTES_MAX);
        self.has_changed = true;
        self.journal.has_large_values |= is_large;
        if let Some(staged) = &mut self.journal.staged {
            // The pages of a larger value are counted when they are written.
            let parts = name.iter().copied().chain(value.filter(|_| !is_large));
            staged.bytes += parts.map(<[u8]>::len).sum::<usize>() + CHANGE_OVERHEAD_BYTES;
        }
        if self.journal.mode == JournalMode::Everything {
            let mut key = Vec::with_capacity(64);
            for part in [ELEMENT, &self.id.to_be_bytes()].iter().chain(name) {
                key.extend_from_slice(part);
            }
            self.journal.write(&key, value, headers, Difference::Everything);
        }
    }
}
