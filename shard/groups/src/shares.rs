//! Share groups (KIP-932) use a log as a queue. Each record is locked for one member at a time and is acknowledged
//! individually.
//!
//! ```text
//! member --ShareFetch--> its connection --Exchange--> coordinator: which offsets are the member's now
//!                              \--------Fetch-------> partitions: the records at these offsets
//! ```
//!
//! Membership is kept in [`Groups`], as for other groups. This module is the coordinator of the queues, and runs on the
//! same core. It handles only offsets, and the connections read the records ([`session`]). An acknowledgement is
//! confirmed once it is in the offsets log. Those that arrive during a write are batched into the next write. Locks are
//! not stored, so the next coordinator redelivers locked records.
//!
//! A queue is loaded from the offsets log when a member first fetches from it, and is unloaded when no member reads its
//! topic. A tool that changes or deletes the offsets of an empty group therefore need not notify the coordinator.
//!
//! Unlike in Kafka, a queue is not kept on the core of its partition. That would save one message per fetch, but would
//! need a second fence against former leaders, and a way to learn about membership changes and resets.

#[path = "../../../wire/kafka/src/shares/admin.rs"]
pub(crate) mod admin;
#[path = "../../../wire/kafka/src/messages/exchange.rs"]
mod exchange;
#[path = "shares/queue.rs"]
pub(crate) mod queue;
#[path = "../../../wire/kafka/src/shares/session.rs"]
pub(crate) mod session;
#[path = "shares/settings.rs"]
pub(crate) mod settings;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::poll_fn;
use std::ops::Range;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use pyralog_formats::ids::{Offset, PartitionId, SessionId, Timestamp};
use pyralog_formats::limits::BATCH_BYTES_DEFAULT;
use pyralog_wire::message::{AskCoordinator, FetchFrom};
use pyralog_wire::positions::{PositionKey, Subject, encode_position};
use pyralog_wire::{ErrorCode, ErrorReply};

use crate::api::RequestHead;
use crate::broker::Broker;
use crate::codec::{Field, Malformed};
use crate::coordinator::{Groups, ModernGroup, PartitionKey};
use crate::error;
use crate::journal::{Journal, JournalRecord};
use crate::limits::{SHARE_QUEUES_MAX, SHARE_WINDOW_MAX};
use exchange::{Exchange, Exchanged, Ranges, Refused};
use queue::{Holder, Lock, Queue, ResponseCapacity, offsets};
use settings::{AutoOffsetReset, Settings};

/// The producer session in which the share group coordinator writes to the offsets log.
pub(crate) const COORDINATOR: SessionId = SessionId::new(u64::from_le_bytes(*b"PYSHRCOO"));

/// The coordinator of the queues of a cluster's share groups. It runs on the core that owns the offsets log.
pub struct Shares {
    broker: Broker,
    log: AskCoordinator,
    journal: Journal,
    groups: RefCell<BTreeMap<String, Group>>,
    /// The records for the next write, by key.
    unwritten: RefCell<BTreeMap<Vec<u8>, JournalRecord>>,
    /// Whether a task holds the [`OffsetsLogGuard`].
    is_taken: Cell<bool>,
    waiting: RefCell<Vec<Waker>>,
    given_up: Cell<u64>,
}

/// The loaded queues of one share group.
struct Group {
    /// The group's incarnation, which changes each time the group has been empty. Its offsets may have been changed in
    /// the meantime.
    life: u64,
    settings: Settings,
    /// The queues by partition, each with its topic name for log messages.
    queues: BTreeMap<PartitionKey, (String, Queue)>,
}

/// A lock guard for reading and writing the offsets log. With one write at a time, an older state never overwrites a
/// newer one.
struct OffsetsLogGuard<'a>(&'a Shares);

impl Drop for OffsetsLogGuard<'_> {
    fn drop(&mut self) {
        self.0.is_taken.set(false);
        self.0.waiting.take().into_iter().for_each(Waker::wake);
    }
}

impl fmt::Debug for Shares {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Shares").finish_non_exhaustive()
    }
}

impl Shares {
    /// Returns whether this coordinator handles a request. `frame` has no length prefix.
    #[must_use]
    pub fn handles(frame: &[u8]) -> bool {
        matches!(frame, [0, 44 | 78 | 91 | 92, ..])
    }

    /// Creates the coordinator without reading the log.
    #[must_use]
    pub fn new(broker: Broker, log: AskCoordinator) -> Self {
        let journal = Journal::new(broker.clone(), log, COORDINATOR, settings::key_of(""));
        let (groups, unwritten, is_taken, waiting, given_up) = Default::default();
        Self { broker, log, journal, groups, unwritten, is_taken, waiting, given_up }
    }

    /// Returns whether this coordinator must be replaced, because a newer one exists or a write has failed.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.journal.is_over()
    }

    /// Returns the number of records that were dropped after their last delivery attempt since the previous call.
    pub fn take_given_up(&self) -> u64 {
        self.given_up.take()
    }

    /// Handles a request, and returns the response once its changes are durable. `now` is the monotonic time since an
    /// arbitrary fixed origin.
    ///
    /// # Errors
    /// Fails if the request is malformed or [`Self::handles`] does not accept it.
    pub async fn answer(
        &self,
        frame: Bytes,
        members: &RefCell<Groups>,
        now: Duration,
    ) -> Result<Vec<u8>, Malformed> {
        let (head, mut reader) = RequestHead::read(frame)?;
        Ok(match head.api.key {
            _ if !head.is_supported_version() => return Err(Malformed("unsupported API version")),
            44 => head.encode_response(&self.change_settings(Field::read(&mut reader)?).await),
            78 => {
                let answer = self.exchange(&Exchange::read(&mut reader)?, members, now).await;
                let failed = |error_code| Exchanged { error_code, ..Default::default() };
                head.encode_response(&answer.unwrap_or_else(failed))
            }
            91 => head.encode_response(&self.reset(Field::read(&mut reader)?, members).await),
            92 => head.encode_response(&self.delete(Field::read(&mut reader)?, members).await),
            _ => return Err(Malformed("not a share group request")),
        })
    }

    /// Releases expired locks, and unloads queues that no member uses. Returns whether any queues still need this
    /// maintenance.
    pub async fn run_maintenance(&self, members: &RefCell<Groups>, now: Duration) -> bool {
        self.groups.borrow_mut().retain(|name, group| {
            let members = members.borrow();
            let present = members.share_group(name).filter(|it| it.incarnation() == group.life);
            // A queue with locks is kept, because a member may acknowledge after it has left.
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

    async fn exchange(
        &self,
        request: &Exchange,
        members: &RefCell<Groups>,
        now: Duration,
    ) -> Result<Exchanged, i16> {
        if !self.missing(request, &members.borrow()).is_empty() {
            let _turn = self.lock_and_flush().await?;
            if let Err(refused) = self.load(request, members).await {
                tracing::debug!(%refused, "cannot load the offsets of a share group");
            }
            // The start offset is persisted now. Otherwise a group that starts at the latest offset would skip records
            // after a restart.
            self.write().await?;
        }
        let (answer, has_changed) = self.apply_exchange(request, &members.borrow(), now);
        if has_changed {
            self.lock_and_flush().await?;
        }
        Ok(answer)
    }

    /// Applies an exchange to the in-memory state. Also returns whether changes must be written before the response is
    /// sent.
    fn apply_exchange(
        &self,
        request: &Exchange,
        members: &Groups,
        now: Duration,
    ) -> (Exchanged, bool) {
        let (name, mut groups) = (&request.group, self.groups.borrow_mut());
        let mut unknown = Group { life: 0, settings: Settings::default(), queues: BTreeMap::new() };
        let group = groups.get_mut(name).unwrap_or(&mut unknown);
        let (settings, member) = (group.settings, &request.member);
        let holder = Rc::new(Holder { member: member.clone(), broker: request.broker });
        let lock = Lock { holder, until: now + settings.lock };
        let lock_ms = i32::try_from(settings.lock.as_millis()).unwrap_or(i32::MAX);
        let mut answer = Exchanged { lock_ms, ..Default::default() };

        let named = request.places().filter_map(|(id, index)| self.place(id, index));
        let named: BTreeSet<PartitionKey> = named.collect();
        let mut has_changed =
            self.expire_and_stage(name, group, |it| named.contains(it), |it| it.until <= now);
        for topic in &request.acknowledged {
            for partition in topic.partitions.iter().filter(|it| !it.batches.is_empty()) {
                let (topic_id, index) = (topic.topic_id, partition.partition_index);
                let queue =
                    group.queue(self.place(topic_id, index)).ok_or(error::INVALID_RECORD_STATE);
                if let Err(error_code) =
                    queue.and_then(|it| it.acknowledge(&lock, &partition.batches))
                {
                    answer.refused.push(Refused { topic_id, partition: index, error_code });
                }
            }
        }
        self.each_range(group, &request.gaps, Queue::skip);
        self.each_range(group, &request.unsent, |queue, range| queue.release_unsent(member, range));
        for extent in &request.wanted {
            if let Some(queue) = group.queue(self.place(extent.topic_id, extent.partition)) {
                queue.skip(&(0..extent.low.max(0).unsigned_abs()));
            }
        }
        let ends = request.ends_session;
        has_changed |= self.expire_and_stage(
            name,
            group,
            |it| ends || named.contains(it),
            |it| ends && it.holder == lock.holder,
        );

        let present =
            members.share_group(name).filter(|it| it.incarnation() == group.life && it.has(member));
        let records = usize::try_from(request.records_max).unwrap_or(0).min(SHARE_WINDOW_MAX);
        let mut room = ResponseCapacity { records, is_empty: true };
        for extent in &request.wanted {
            let (topic_id, partition, high) =
                (extent.topic_id, extent.partition, extent.high.max(0).unsigned_abs());
            let Some(queue) = present.and(group.queue(self.place(topic_id, partition))) else {
                answer.is_busy = true;
                continue;
            };
            let ranges = queue.acquire(&lock, high, &settings, &mut room);
            answer.is_busy |= queue.start() < high;
            if !ranges.is_empty() {
                answer.acquired.push(Ranges { topic_id, partition, offsets: ranges });
            }
        }
        (answer, has_changed)
    }

    fn each_range(
        &self,
        group: &mut Group,
        all: &[Ranges],
        change: impl Fn(&mut Queue, &Range<u64>),
    ) {
        for Ranges { topic_id, partition, offsets: ranges } in all {
            if let Some(queue) = group.queue(self.place(*topic_id, *partition)) {
                for it in ranges {
                    change(queue, &offsets(it.first_offset, it.last_offset));
                }
            }
        }
    }

    /// Releases the locks that `over` selects in the `chosen` queues, drops records that have no attempts left, and
    /// stages the changed queues for writing. Returns whether any queue changed.
    fn expire_and_stage(
        &self,
        name: &str,
        group: &mut Group,
        chosen: impl Fn(&PartitionKey) -> bool,
        over: impl Fn(&Lock) -> bool,
    ) -> bool {
        let mut has_changed = false;
        for (place, (log, queue)) in group.queues.iter_mut().filter(|(place, _)| chosen(place)) {
            let offsets = queue.expire(&over, &group.settings);
            if !offsets.is_empty() {
                let (partition, attempts) = (place.1, group.settings.attempts);
                tracing::warn!(
                    group = name,
                    log,
                    partition,
                    ?offsets,
                    attempts,
                    "a share group dropped records after their last delivery attempt"
                );
                self.given_up.set(self.given_up.get() + offsets.len() as u64);
            }
            if queue.take_changed() {
                self.stage_record(position(name, *place, Some(queue)));
                has_changed = true;
            }
        }
        has_changed
    }

    /// Returns the requested partitions whose queues are not loaded, each with its topic name.
    fn missing(&self, request: &Exchange, members: &Groups) -> BTreeMap<PartitionKey, String> {
        let present = members.share_group(&request.group).filter(|it| it.has(&request.member));
        let Some(present) = present else { return BTreeMap::new() };
        let groups = self.groups.borrow();
        let known = groups.get(&request.group).filter(|group| group.life == present.incarnation());
        let places = request.wanted.iter().filter_map(|it| self.place(it.topic_id, it.partition));
        let places = places.filter(|place| known.is_none_or(|it| !it.queues.contains_key(place)));
        places.filter_map(|place| Some((place, present.topic(place.0)?.to_owned()))).collect()
    }

    /// Loads the missing queues, or creates them. The caller must hold the `OffsetsLogGuard`.
    async fn load(&self, request: &Exchange, members: &RefCell<Groups>) -> Result<(), ErrorReply> {
        let name = &request.group;
        let Some(life) = members.borrow().share_group(name).map(ModernGroup::incarnation) else {
            return Ok(());
        };
        // The queues of the group's previous incarnation are dropped, and their staged changes are written before
        // anything is loaded.
        self.groups.borrow_mut().retain(|known, group| known != name || group.life == life);
        let missing = self.missing(request, &members.borrow());
        self.write().await.map_err(|_code| ErrorCode::Busy)?;
        let settings = Settings::of(&self.broker.share_settings(name).await?).unwrap_or_default();
        for (place, topic) in missing {
            if self.groups.borrow().values().map(|it| it.queues.len()).sum::<usize>()
                >= SHARE_QUEUES_MAX
            {
                self.broker.complain(&format!(
                    "share groups have reached the limit of {SHARE_QUEUES_MAX} partitions: {name} \
                     must wait"
                ));
                break;
            }
            let at = match settings.begin {
                AutoOffsetReset::Earliest => FetchFrom::Earliest,
                AutoOffsetReset::Latest => FetchFrom::Latest,
                AutoOffsetReset::Ago(time) => {
                    let us = i64::try_from(time.as_micros()).unwrap_or(i64::MAX);
                    FetchFrom::Time(Timestamp::new(self.broker.now().get().saturating_sub(us)))
                }
            };
            let found = self.broker.find_offset(place, at).await?;
            let kept = self
                .broker
                .position(self.log.log, name, (place.0, PartitionId::new(place.1)))
                .await?;
            let stored = kept.as_ref().and_then(|kept| kept.queue.clone());
            let start = kept.map_or(found.offset, |kept| kept.next);
            let mut queue = stored.clone().unwrap_or_else(|| Queue::new(start.get()));
            queue.truncate_to(found.high.get());
            if stored.as_ref() != Some(&queue) {
                self.stage_record(position(name, place, Some(&queue)));
            }
            let mut groups = self.groups.borrow_mut();
            let new = || Group { life, settings, queues: BTreeMap::new() };
            groups.entry(name.clone()).or_insert_with(new).queues.insert(place, (topic, queue));
        }
        Ok(())
    }

    fn place(&self, topic_id: u128, partition: i32) -> Option<PartitionKey> {
        Some((self.broker.log_of_id(topic_id)?, u32::try_from(partition).ok()?))
    }

    /// Stages a record for the next write.
    fn stage_record(&self, record: JournalRecord) {
        self.unwritten.borrow_mut().insert(record.key.clone(), record);
    }

    /// Acquires the `OffsetsLogGuard`. Resolves once all previously staged records are durable.
    async fn lock_and_flush(&self) -> Result<OffsetsLogGuard<'_>, i16> {
        let turn = poll_fn(|context| {
            if self.is_taken.replace(true) {
                self.waiting.borrow_mut().push(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(OffsetsLogGuard(self))
        });
        let turn = turn.await;
        self.journal.ensure_loaded(|_| {}).await?;
        self.write().await?;
        Ok(turn)
    }

    /// Writes the staged records. The caller must hold the `OffsetsLogGuard`.
    async fn write(&self) -> Result<(), i16> {
        let mut records = self.unwritten.take().into_values().peekable();
        while records.peek().is_some() && !self.is_over() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some(record) = records.next_if(|_| bytes < BATCH_BYTES_DEFAULT / 2) {
                // The extra 64 bytes cover the value and the batch overhead.
                bytes += record.key.len() + record.header.as_ref().map_or(0, |it| it.1.len()) + 64;
                batch.push(record);
            }
            let append = async || self.journal.append(&batch).await;
            if self.broker.retry_while_busy(append, |code| *code).await.is_err() {
                // The in-memory state is now ahead of the log. The next coordinator starts from the state in the log.
                self.journal.mark_replaced();
            }
        }
        if self.is_over() { Err(error::NOT_COORDINATOR) } else { Ok(()) }
    }
}

impl Group {
    fn queue(&mut self, place: Option<PartitionKey>) -> Option<&mut Queue> {
        self.queues.get_mut(&place?).map(|(_, queue)| queue)
    }
}

impl Exchange {
    /// Returns the topic id and index of every partition that the exchange refers to.
    fn places(&self) -> impl Iterator<Item = (u128, i32)> {
        let acknowledged = self.acknowledged.iter().flat_map(|topic| {
            topic.partitions.iter().map(|it| (topic.topic_id, it.partition_index))
        });
        let returned = self.gaps.iter().chain(&self.unsent).map(|it| (it.topic_id, it.partition));
        acknowledged.chain(returned).chain(self.wanted.iter().map(|it| (it.topic_id, it.partition)))
    }
}

/// Builds the record that stores a queue, or deletes it if `queue` is `None`. Other readers see an ordinary committed
/// offset.
fn position(group: &str, (log, partition): PartitionKey, queue: Option<&Queue>) -> JournalRecord {
    let subject = Subject::Position(log, PartitionId::new(partition));
    JournalRecord {
        key: PositionKey { group: group.to_owned(), subject }.encode(),
        value: queue.map(|queue| encode_position(Offset::new(queue.start())).into()),
        header: queue.map(|queue| (queue::HEADER, queue.encode())),
    }
}

#[cfg(test)]
#[path = "../../../wire/kafka/src/shares/tests.rs"]
pub(crate) mod tests;
