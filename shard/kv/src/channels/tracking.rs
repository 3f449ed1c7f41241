//! Client tracking, which tells clients when to invalidate the keys that they have cached.
//!
//! A tracking connection has a mailbox on each partition. A message is an array of keys, or a null array for all keys.
//! The partition remembers which clients have read a key, and forgets them when it sends the invalidation. In broadcast
//! mode, a client instead subscribes to key prefixes.
//!
//! This state is lost when the partition is reloaded. The connection then notices that its mailbox is gone, or that the
//! heartbeats have stopped, and invalidates the client's whole cache.

use std::collections::{BTreeMap, BTreeSet};

use indexmap::IndexMap;

use super::{Channels, LOST, PREFIXES};
use crate::arguments::{Args, check_names, exceed};
use crate::commands::{Command, CommandResult, Effect};
use crate::limits::{PREFIXES_MAX, STEP_KEYS_MAX, TRACKED_BYTES_MAX};
use crate::owner::CommandContext;
use crate::reply::ReplyWriter;
use crate::table::ChangedKey;

/// The approximate memory for a tracked key, in addition to the key itself and its readers.
const KEY_OVERHEAD_BYTES: usize = 112;

/// Changed keys, each with a flag that is set if `NOLOOP` does not suppress its change.
type ChangedKeys = BTreeMap<Box<[u8]>, bool>;

#[derive(Default)]
pub(super) struct Tracking {
    pub(super) clients: BTreeSet<u64>,
    /// The clients that may have cached each key. A list may still contain clients that have stopped tracking.
    readers: IndexMap<Box<[u8]>, Vec<u64>>,
    /// The total length of the lists in `readers`.
    items: usize,
    key_bytes: usize,
    /// The index of the next key to evict from `readers`.
    cursor: usize,
    /// The keys that the current command has changed, for each prefix with subscribers.
    broadcasts: BTreeMap<Box<[u8]>, ChangedKeys>,
}

impl Channels {
    pub(crate) fn has_trackers(&self) -> bool {
        !self.tracking.clients.is_empty()
    }

    /// Returns the numbers of tracked keys, of pairs of a key and a reader, and of prefixes.
    pub(crate) fn tracking_counts(&self) -> [usize; 3] {
        [self.tracking.readers.len(), self.tracking.items, self.count(PREFIXES)]
    }

    fn remember(&mut self, client: u64, key: &[u8]) {
        let Tracking { clients, readers, items, key_bytes, .. } = &mut self.tracking;
        let Some(list) = readers.get_mut(key) else {
            (*items, *key_bytes) = (*items + 1, *key_bytes + key.len() + KEY_OVERHEAD_BYTES);
            readers.insert(key.into(), vec![client]);
            return;
        };
        if !list.contains(&client) {
            *items -= list.len();
            if list.len() == list.capacity() {
                list.retain(|it| clients.contains(it));
            }
            list.push(client);
            *items += list.len();
        }
    }

    /// Forgets the readers of the key at `index`, and notifies all of them except `skipped`.
    fn invalidate(&mut self, index: usize, skipped: Option<u64>) {
        let Some((key, readers)) = self.tracking.readers.swap_remove_index(index) else { return };
        self.tracking.items -= readers.len();
        self.tracking.key_bytes -= key.len() + KEY_OVERHEAD_BYTES;
        for client in readers.into_iter().filter(|client| Some(*client) != skipped) {
            self.mailboxes.send(client, |mail| mail.bulks([&key].into_iter()));
        }
    }

    pub(crate) fn invalidate_all(&mut self) {
        for client in &self.tracking.clients {
            self.mailboxes.send(*client, ReplyWriter::null_list);
        }
        let Tracking { clients, broadcasts, .. } = std::mem::take(&mut self.tracking);
        self.tracking = Tracking { clients, broadcasts, ..Tracking::default() };
    }
}

impl CommandContext<'_> {
    /// Invalidates the keys that have changed, and then remembers the keys that `command` has read.
    #[inline]
    pub(crate) fn track(&mut self, command: Option<&Command>, words: Args<'_>) {
        let Some(changed) = self.table.journal.changed_keys.as_mut().map(std::mem::take) else {
            return;
        };
        let (channels, own) = (&mut *self.channels, self.header.tracker);
        for ChangedKey { key, is_implicit } in changed {
            if let Some(index) = channels.tracking.readers.get_index_of(&key) {
                channels.invalidate(index, (self.header.is_noloop && !is_implicit).then_some(own));
            }
            for prefix in channels.subscribers[PREFIXES].keys().filter(|it| key.starts_with(it)) {
                let keys = channels.tracking.broadcasts.entry(prefix.clone()).or_default();
                *keys.entry(key.clone()).or_default() |= is_implicit;
            }
        }
        // The commands of a script are tracked by themselves.
        let is_read = |it: &&Command| it.effect == Effect::Reads && !it.name.starts_with("eval");
        if self.header.tracks_reads
            && let Some(command) = command.filter(is_read)
        {
            command.keys(words).for_each(|key| channels.remember(own, key));
        }
    }

    /// Sends the broadcasts of a whole command, transaction or script, and enforces the limits on tracked keys.
    #[inline]
    pub(crate) fn finish_tracking(&mut self) {
        if !self.channels.has_trackers() && self.channels.tracking.readers.is_empty() {
            return;
        }
        self.track(None, &[]);
        let (channels, own) = (&mut *self.channels, self.header.tracker);
        for (prefix, keys) in std::mem::take(&mut channels.tracking.broadcasts) {
            for client in channels.subscribers[PREFIXES].get(&prefix).into_iter().flatten() {
                let skips_own = self.header.is_noloop && *client == own;
                let keys = keys.iter().filter(|(_, is_implicit)| **is_implicit || !skips_own);
                let keys: Vec<_> = keys.map(|(key, _)| key).collect();
                if !keys.is_empty() {
                    channels.mailboxes.send(*client, |mail| mail.bulks(keys.into_iter()));
                }
            }
        }
        // After the limit was lowered, or the last client has left, only a bounded number of keys is removed at a time.
        let most = if channels.has_trackers() { self.settings.tracked_keys_max } else { 0 };
        for step in 0.. {
            let Tracking { readers, items, key_bytes, cursor, .. } = &mut channels.tracking;
            if *key_bytes + 8 * *items <= TRACKED_BYTES_MAX
                && (readers.len() <= most || step >= STEP_KEYS_MAX)
            {
                break;
            }
            *cursor = (*cursor + 1) % readers.len();
            let index = *cursor;
            channels.invalidate(index, None);
        }
        // The reply to a blocking command waits for the log, and the client expects the reply first.
        if self.asked.client != 0 {
            channels.mailboxes.hold(own);
        }
        channels.remove_overflowed();
    }
}

/// Handles `TRACK first|again prefix…`, which creates the client's mailbox and subscribes it to key prefixes.
pub(super) fn track(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (client, channels, prefixes) = (call.asked.client, &mut *call.channels, &words[2..]);
    check_names(prefixes)?;
    if prefixes.len() > PREFIXES_MAX {
        return exceed(format_args!("a client may track at most {PREFIXES_MAX} prefixes"));
    }
    if words[1] == b"again" && !channels.mailboxes.has(client) {
        return Err(LOST);
    }
    channels.tracking.clients.insert(client);
    let mailbox = channels.mailboxes.open(client, false, call.table.now());
    for prefix in prefixes {
        mailbox.names.insert((PREFIXES, Box::from(*prefix)));
        channels.subscribers[PREFIXES].entry(Box::from(*prefix)).or_default().insert(client);
    }
    call.out.ok();
    Ok(())
}
