//! Share groups (KIP-932) use a log as a queue. Each record is locked for one member at a time and is acknowledged
//! individually.
//!
//! ```text
//! member -----fetch----> its connection --Exchange--> coordinator: which offsets are the member's now
//!                              \--------Fetch-------> partitions: the records at these offsets
//! ```
//!
//! Membership is kept in [`Groups`], as for other groups. This module is the coordinator of the queues, and runs on the
//! same core. It handles only offsets; the members' connections read the records themselves. An acknowledgement is
//! confirmed once it is in the offsets log. Acknowledgements that arrive during a write are batched into the next
//! write. Locks are not stored, so the next coordinator redelivers locked records.
//!
//! A queue is loaded from the offsets log when a member first fetches from it, and is unloaded when no member reads its
//! topic. A tool that changes or deletes the offsets of an empty group therefore need not notify the coordinator.
//!
//! Unlike in Kafka, a queue is not kept on the core of its partition. Keeping it there would save one message per
//! fetch. However, that core would need a second fencing mechanism against former leaders, and a way to learn about
//! membership changes and offset resets.

mod admin;
pub(crate) mod queue;
mod settings;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::poll_fn;
use std::ops::Range;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use pyralog_formats::ids::{Offset, SessionId, Timestamp};
use pyralog_formats::limits::BATCH_BYTES_DEFAULT;
use pyralog_state::{JournalError, StateRecord};
use pyralog_wire::message::FetchFrom;
use pyralog_wire::positions::encode_position;
use pyralog_wire::{ErrorCode, ErrorReply};

use crate::limits::{SHARE_NAME_BYTES_MAX, SHARE_QUEUES_MAX, SHARE_WINDOW_MAX};
use crate::membership::{Groups, ServerAssignedGroup};
use crate::offsets::{WriterRole, offset_key, writer};
use crate::state_log::{Journal, StateLog};
use crate::{CoordinatorError, Home, Host, PartitionKey};
pub use queue::{Acknowledgement, Disposition, Queue};
use queue::{Lock, LockHolder, ResponseCapacity};
use settings::{AutoOffsetReset, Settings};
pub use settings::{DEFAULTS, LOCK_MS_DEFAULT, SettingOverrides};

/// The producer session in which the share group coordinator writes to the offsets log.
pub(crate) const COORDINATOR: SessionId = SessionId::new(u64::from_le_bytes(*b"PYSHRCOO"));

/// A member's request. It lists the records that the member has finished, and the partitions from which it wants more
/// records. The fields are applied in order.
#[derive(Debug, Default)]
pub struct ShareFetch {
    /// The group id.
    pub group: String,
    /// The member id.
    pub member: String,
    /// The broker that the member is connected to. A member has one share session per broker.
    pub broker: i32,
    /// The acknowledgements, by partition.
    pub acknowledged: Vec<(PartitionKey, Vec<Acknowledgement>)>,
    /// Offsets that turned out to have no records.
    pub gaps: Vec<(PartitionKey, Range<u64>)>,
    /// Records that were acquired but not sent.
    pub unsent: Vec<(PartitionKey, Range<u64>)>,
    /// Whether the member releases all records that it acquired through this broker.
    pub ends_session: bool,
    /// The maximum number of records to acquire.
    pub records_max: usize,
    /// The partitions to acquire records from, each with its low and high watermark.
    pub wanted: Vec<(PartitionKey, Range<u64>)>,
}

/// The response to an [`ShareFetch`].
#[derive(Debug, Default)]
pub struct ShareFetchResponse {
    /// The duration of the new locks.
    pub lock: Duration,
    /// The partitions whose acknowledgements were rejected.
    pub rejected: Vec<(PartitionKey, CoordinatorError)>,
    /// The acquired offsets of each partition in ascending order, each with the number of its delivery attempt.
    pub acquired: Vec<(PartitionKey, Vec<(u64, u16)>)>,
    /// Whether the member may be able to acquire records later, even if no new records are appended.
    pub is_busy: bool,
}

/// The coordinator of the queues of the share groups of one [`Home`].
pub struct Shares {
    host: Rc<dyn Host>,
    home: Home,
    journal: Journal,
    groups: RefCell<BTreeMap<String, Group>>,
    /// The records for the next write, by key.
    unwritten: RefCell<BTreeMap<Vec<u8>, StateRecord>>,
    /// Whether a task holds the [`OffsetsLogGuard`].
    is_locked: Cell<bool>,
    waiting: RefCell<Vec<Waker>>,
    dropped: Cell<u64>,
}

/// The loaded queues of one share group.
struct Group {
    /// The group's incarnation, which changes whenever a member joins while the group is empty. The group's offsets may
    /// have been changed while it was empty.
    incarnation: u64,
    settings: Settings,
    /// The queues by partition, each with its topic name for log messages.
    queues: BTreeMap<PartitionKey, (String, Queue)>,
}

/// A lock guard for reading and writing the offsets log. It allows only one write at a time, so an older state never
/// overwrites a newer state.
struct OffsetsLogGuard<'a>(&'a Shares);

impl Drop for OffsetsLogGuard<'_> {
    fn drop(&mut self) {
        self.0.is_locked.set(false);
        self.0.waiting.take().into_iter().for_each(Waker::wake);
    }
}

impl fmt::Debug for Shares {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Shares").finish_non_exhaustive()
    }
}

impl Shares {
    /// Creates the coordinator without reading the log.
    #[must_use]
    pub fn new(host: Rc<dyn Host>, home: Home) -> Self {
        let (writer, log) = (Rc::clone(&host), home.placement.offsets);
        let journal = match home.slot() {
            Some(slot) => writer::journal(writer, log, (WriterRole::Shares, slot)),
            None => Journal::new(StateLog(writer, (log, 0)), COORDINATOR, settings::key_of("")),
        };
        let (groups, unwritten, is_locked, waiting, dropped) = Default::default();
        Self { host, home, journal, groups, unwritten, is_locked, waiting, dropped }
    }

    /// Returns whether this coordinator must be replaced, because a newer one exists or a write has failed.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.journal.is_over()
    }

    /// Returns the number of records that were dropped after their last delivery attempt since the previous call.
    pub fn take_dropped(&self) -> u64 {
        self.dropped.take()
    }

    /// Releases expired locks, and unloads queues that no member uses. Returns whether any queues still need this
    /// maintenance.
    pub async fn run_maintenance(&self, members: &RefCell<Groups>, now: Duration) -> bool {
        self.groups.borrow_mut().retain(|name, group| {
            let members = members.borrow();
            let present =
                members.share_group(name).filter(|it| it.incarnation() == group.incarnation);
            // Keep a queue that has locked records, because a member may still acknowledge them after it has left.
            let is_read = |log| present.is_some_and(|it| it.topic(log).is_some());
            group.queues.retain(|(log, _), (_, queue)| is_read(*log) || queue.is_locked(now));
            if present.is_some() {
                self.expire_and_stage(name, group, |_| true, |lock| lock.until <= now);
            }
            !group.queues.is_empty()
        });
        let is_written = self.unwritten.borrow().is_empty() || self.lock_and_flush().await.is_ok();
        is_written && !self.groups.borrow().is_empty()
    }

    /// Applies an exchange, and returns the response once its changes are durable. `now` is the monotonic time since an
    /// arbitrary fixed origin.
    ///
    /// # Errors
    /// Fails if the changes cannot be written. The acknowledged records may then be delivered again.
    pub async fn exchange(
        &self,
        request: &ShareFetch,
        members: &RefCell<Groups>,
        now: Duration,
    ) -> Result<ShareFetchResponse, CoordinatorError> {
        if !self.missing(request, &members.borrow()).is_empty() {
            let _turn = self.lock_and_flush().await?;
            if let Err(refused) = self.load(request, members).await {
                tracing::debug!(%refused, "cannot load the offsets of a share group");
            }
            // Persist the start offset of the newly loaded queues now. If it were lost in a restart, a group that
            // starts at the latest offset would skip the records appended in between.
            self.write().await?;
        }
        let (answer, has_changed) = self.apply_exchange(request, &members.borrow(), now);
        // A repeated acknowledgement changes nothing, but the write of the first one may still be in flight.
        if has_changed || request.acknowledged.iter().any(|(_, batches)| !batches.is_empty()) {
            self.lock_and_flush().await?;
        }
        Ok(answer)
    }

    /// Applies an `ShareFetch` request to the in-memory state. Also returns whether changes must be written before the
    /// response is sent.
    fn apply_exchange(
        &self,
        request: &ShareFetch,
        members: &Groups,
        now: Duration,
    ) -> (ShareFetchResponse, bool) {
        let (name, mut groups) = (&request.group, self.groups.borrow_mut());
        let mut unknown =
            Group { incarnation: 0, settings: Settings::default(), queues: BTreeMap::new() };
        let group = groups.get_mut(name).unwrap_or(&mut unknown);
        let (settings, member) = (group.settings, &request.member);
        let holder = Rc::new(LockHolder { member: member.clone(), broker: request.broker });
        let lock = Lock { holder, until: now + settings.lock };
        let mut answer = ShareFetchResponse { lock: settings.lock, ..Default::default() };

        let ranges = request.gaps.iter().chain(&request.unsent).chain(&request.wanted);
        let named = request.acknowledged.iter().map(|it| it.0).chain(ranges.map(|it| it.0));
        let named: BTreeSet<PartitionKey> = named.collect();
        let mut has_changed =
            self.expire_and_stage(name, group, |it| named.contains(it), |it| it.until <= now);
        for (partition, batches) in request.acknowledged.iter().filter(|it| !it.1.is_empty()) {
            let queue = group.queue(*partition).ok_or(CoordinatorError::RecordNotLocked);
            let outcome = queue.and_then(|it| it.acknowledge(&lock, batches));
            answer.rejected.extend(outcome.err().map(|error| (*partition, error)));
        }
        group.each_range(&request.gaps, Queue::skip);
        group.each_range(&request.unsent, |queue, range| queue.release_unsent(member, range));
        group.each_range(&request.wanted, |queue, extent| queue.skip(&(0..extent.start)));
        let ends = request.ends_session;
        has_changed |= self.expire_and_stage(
            name,
            group,
            |it| ends || named.contains(it),
            |it| ends && it.holder == lock.holder,
        );

        let present = members
            .share_group(name)
            .filter(|it| it.incarnation() == group.incarnation && it.has_member(member));
        let records = request.records_max.min(SHARE_WINDOW_MAX);
        let mut room = ResponseCapacity { records, is_empty: true };
        for (partition, extent) in &request.wanted {
            let Some(queue) = present.and(group.queue(*partition)) else {
                answer.is_busy = true;
                continue;
            };
            let acquired = queue.acquire(&lock, extent.end, &settings, &mut room);
            answer.is_busy |= queue.start() < extent.end;
            if !acquired.is_empty() {
                answer.acquired.push((*partition, acquired));
            }
        }
        (answer, has_changed)
    }

    /// In the `chosen` queues, releases the locks for which `over` returns `true`, and drops the records that have no
    /// delivery attempts left. Stages the changed queues for writing. Returns whether any queue changed.
    fn expire_and_stage(
        &self,
        name: &str,
        group: &mut Group,
        chosen: impl Fn(&PartitionKey) -> bool,
        over: impl Fn(&Lock) -> bool,
    ) -> bool {
        let mut has_changed = false;
        for (key, (log, queue)) in group.queues.iter_mut().filter(|(key, _)| chosen(key)) {
            let offsets = queue.expire(&over, &group.settings);
            if !offsets.is_empty() {
                let (partition, attempts) = (key.1, group.settings.attempts);
                tracing::warn!(
                    group = name,
                    log,
                    partition,
                    ?offsets,
                    attempts,
                    "a share group dropped records after their last delivery attempt"
                );
                self.dropped.set(self.dropped.get() + offsets.len() as u64);
            }
            if queue.take_changed() {
                self.stage_record(queue_record(name, *key, Some(queue)));
                has_changed = true;
            }
        }
        has_changed
    }

    /// Returns the requested partitions whose queues are not loaded, each with its topic name.
    fn missing(&self, request: &ShareFetch, members: &Groups) -> BTreeMap<PartitionKey, String> {
        let present =
            members.share_group(&request.group).filter(|it| it.has_member(&request.member));
        let Some(present) = present else { return BTreeMap::new() };
        let groups = self.groups.borrow();
        let known =
            groups.get(&request.group).filter(|group| group.incarnation == present.incarnation());
        let keys = request.wanted.iter().map(|it| it.0);
        let keys = keys.filter(|key| known.is_none_or(|it| !it.queues.contains_key(key)));
        keys.filter_map(|key| Some((key, present.topic(key.0)?.to_owned()))).collect()
    }

    /// Loads the missing queues, or creates them. The caller must hold the `OffsetsLogGuard`.
    async fn load(
        &self,
        request: &ShareFetch,
        members: &RefCell<Groups>,
    ) -> Result<(), ErrorReply> {
        let name = &request.group;
        let Some(incarnation) =
            members.borrow().share_group(name).map(ServerAssignedGroup::incarnation)
        else {
            return Ok(());
        };
        // Drop the queues of the group's previous incarnation, and write their staged changes before loading anything.
        self.groups
            .borrow_mut()
            .retain(|known, group| known != name || group.incarnation == incarnation);
        let missing = self.missing(request, &members.borrow());
        self.write().await.map_err(|_code| ErrorCode::Busy)?;
        let settings = Settings::of(&self.host.share_settings(name).await?).unwrap_or_default();
        for (key, topic) in missing {
            if self.groups.borrow().values().map(|it| it.queues.len()).sum::<usize>()
                >= SHARE_QUEUES_MAX
            {
                self.host.log_client_error(name, &format!(
                    "share groups have reached the limit of {SHARE_QUEUES_MAX} partitions: {name} \
                     must wait"
                ));
                break;
            }
            let at = match settings.start {
                AutoOffsetReset::Earliest => FetchFrom::Earliest,
                AutoOffsetReset::Latest => FetchFrom::Latest,
                AutoOffsetReset::Ago(time) => {
                    let us = i64::try_from(time.as_micros()).unwrap_or(i64::MAX);
                    FetchFrom::Time(Timestamp::new(self.host.now().get().saturating_sub(us)))
                }
            };
            let found = self.host.find_offset(key, at).await?;
            let committed =
                self.host.committed_offset(self.home.placement.offsets, name, key).await?;
            let stored = committed.as_ref().and_then(|committed| committed.queue.clone());
            let start = committed.map_or(found.offset, |committed| committed.next);
            let mut queue = stored.clone().unwrap_or_else(|| Queue::new(start.get()));
            queue.truncate_to(found.high.get());
            if stored.as_ref() != Some(&queue) {
                self.stage_record(queue_record(name, key, Some(&queue)));
            }
            let mut groups = self.groups.borrow_mut();
            let new = || Group { incarnation, settings, queues: BTreeMap::new() };
            groups.entry(name.clone()).or_insert_with(new).queues.insert(key, (topic, queue));
        }
        Ok(())
    }

    /// Stages a record for the next write.
    fn stage_record(&self, record: StateRecord) {
        self.unwritten.borrow_mut().insert(record.key.clone(), record);
    }

    /// Acquires the `OffsetsLogGuard`. Resolves once all previously staged records are durable.
    async fn lock_and_flush(&self) -> Result<OffsetsLogGuard<'_>, CoordinatorError> {
        let turn = poll_fn(|context| {
            if self.is_locked.replace(true) {
                self.waiting.borrow_mut().push(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(OffsetsLogGuard(self))
        });
        let turn = turn.await;
        // The host fails a linearizable read of the home once this coordinator has been deposed.
        let is_current = async || self.host.is_handed_over(self.home).await.is_ok();
        self.journal.ensure_fenced(is_current).await?;
        self.write().await?;
        Ok(turn)
    }

    /// Writes the staged records. The caller must hold the `OffsetsLogGuard`.
    async fn write(&self) -> Result<(), CoordinatorError> {
        let mut records = self.unwritten.take().into_values().peekable();
        while records.peek().is_some() && !self.is_over() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some(record) = records.next_if(|_| bytes < BATCH_BYTES_DEFAULT / 2) {
                // The extra 64 bytes cover the value and the batch overhead.
                bytes += record.key.len() + record.header.as_ref().map_or(0, |it| it.1.len()) + 64;
                batch.push(record);
            }
            let append = async || self.journal.append(&batch).await;
            let is_busy = |error: &_| *error == JournalError::Unavailable;
            if self.host.retry_while_busy(append, is_busy).await.is_err() {
                // The in-memory state is now ahead of the log. The next coordinator starts from the state in the log.
                self.journal.mark_replaced();
            }
        }
        if self.is_over() { Err(CoordinatorError::NotCoordinator) } else { Ok(()) }
    }
}

impl Group {
    fn queue(&mut self, partition: PartitionKey) -> Option<&mut Queue> {
        self.queues.get_mut(&partition).map(|(_, queue)| queue)
    }

    fn each_range(
        &mut self,
        ranges: &[(PartitionKey, Range<u64>)],
        change: impl Fn(&mut Queue, &Range<u64>),
    ) {
        for (partition, range) in ranges {
            if let Some(queue) = self.queue(*partition) {
                change(queue, range);
            }
        }
    }
}

/// Returns whether `name` is a valid share group id or member id.
#[must_use]
pub fn is_name(name: &str) -> bool {
    (1..=SHARE_NAME_BYTES_MAX).contains(&name.len())
}

/// Builds the record that stores a queue, or that deletes it if `queue` is `None`. To other readers of the offsets log,
/// the record looks like an ordinary committed offset.
fn queue_record(group: &str, partition: PartitionKey, queue: Option<&Queue>) -> StateRecord {
    StateRecord {
        key: offset_key(group, partition).encode(),
        value: queue.map(|queue| encode_position(Offset::new(queue.start())).into()),
        header: queue.map(|queue| (queue::HEADER, queue.encode())),
    }
}
