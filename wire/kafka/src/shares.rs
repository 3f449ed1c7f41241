//! Share groups (KIP-932): a log as a queue, whose records are locked for one member at a time and acknowledged one by one.
//!
//! ```text
//! member --ShareFetch--> its connection --Exchange--> coordinator: which offsets are the member's now
//!                              \--------Fetch-------> partitions: the records at these offsets
//! ```
//!
//! The members are in [`Groups`], like those of other groups. This is the coordinator of the queues, on the same core. It sees
//! offsets only: connections read the records ([`session`]). An acknowledgement is answered when it is in the log of positions; those
//! that arrive during a write share the next one. Locks are not stored, so the next coordinator delivers locked records again.
//!
//! A queue is read from that log when a member first asks, and forgotten when no member reads its topic. So a tool that changes or deletes
//! the positions of a group without members need not tell the coordinator.
//!
//! Rejected: a queue on the core of its partition, as Kafka has it. It would save a message for each fetch, but need a second fence
//! against former leaders, and a way to learn of members and resets.

pub(crate) mod admin;
mod exchange;
pub(crate) mod queue;
pub(crate) mod session;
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

use crate::api::Head;
use crate::broker::Broker;
use crate::codec::{Field, Malformed};
use crate::coordinator::{Groups, ModernGroup, Place};
use crate::error;
use crate::journal::{Journal, Kept};
use crate::limits::{SHARE_QUEUES_MAX, SHARE_WINDOW_MAX};
use exchange::{Exchange, Exchanged, Ranges, Refused};
use queue::{Holder, Lock, Queue, Room, offsets};
use settings::{Begin, Settings};

/// The session by which the log of positions knows the coordinator of share groups.
pub(crate) const COORDINATOR: SessionId = SessionId::new(u64::from_le_bytes(*b"PYSHRCOO"));

/// The queues of a cluster's share groups, on the core that owns the log of positions.
pub struct Shares {
    broker: Broker,
    log: AskCoordinator,
    journal: Journal,
    groups: RefCell<BTreeMap<String, Group>>,
    /// What the next write has to take, by key.
    unwritten: RefCell<BTreeMap<Vec<u8>, Kept>>,
    /// Whether a task has the [`Turn`].
    is_taken: Cell<bool>,
    waiting: RefCell<Vec<Waker>>,
    given_up: Cell<u64>,
}

/// The queues of a group that are in use.
struct Group {
    /// Another number each time that the group has been without members. Its positions may have been changed meanwhile.
    life: u64,
    settings: Settings,
    /// Each with the name of its topic, for people.
    queues: BTreeMap<Place, (String, Queue)>,
}

/// The right to read and write the log of positions. With one write at a time, no older state overtakes a newer one.
struct Turn<'a>(&'a Shares);

impl Drop for Turn<'_> {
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
    /// Whether a request is one for it; `frame` is without its length.
    #[must_use]
    pub fn handles(frame: &[u8]) -> bool {
        matches!(frame, [0, 44 | 78 | 91 | 92, ..])
    }

    /// Reads nothing yet.
    #[must_use]
    pub fn new(broker: Broker, log: AskCoordinator) -> Self {
        let journal = Journal::new(broker.clone(), log, COORDINATOR, settings::key_of(""));
        let (groups, unwritten, is_taken, waiting, given_up) = Default::default();
        Self { broker, log, journal, groups, unwritten, is_taken, waiting, given_up }
    }

    /// Whether it has to be replaced: there is another coordinator, or a write has failed.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.journal.is_over()
    }

    /// How many records were given up since the last call.
    pub fn take_given_up(&self) -> u64 {
        self.given_up.take()
    }

    /// Answers a request once what it has changed is durable. `now` is the time since any moment that stays the same.
    ///
    /// # Errors
    /// If it is none of those that [`Self::handles`] names.
    pub async fn answer(
        &self,
        frame: Bytes,
        members: &RefCell<Groups>,
        now: Duration,
    ) -> Result<Vec<u8>, Malformed> {
        let (head, mut reader) = Head::read(frame)?;
        Ok(match head.api.key {
            _ if !head.is_understood() => return Err(Malformed("a version that was not offered")),
            44 => head.answer(&self.change_settings(Field::read(&mut reader)?).await),
            78 => {
                let answer = self.exchange(&Exchange::read(&mut reader)?, members, now).await;
                let failed = |error_code| Exchanged { error_code, ..Default::default() };
                head.answer(&answer.unwrap_or_else(failed))
            }
            91 => head.answer(&self.reset(Field::read(&mut reader)?, members).await),
            92 => head.answer(&self.delete(Field::read(&mut reader)?, members).await),
            _ => return Err(Malformed("not about share groups")),
        })
    }

    /// Ends locks that have expired, and forgets queues that no member uses. Returns whether any are left to look after.
    pub async fn look_after(&self, members: &RefCell<Groups>, now: Duration) -> bool {
        self.groups.borrow_mut().retain(|name, group| {
            let members = members.borrow();
            let present = members.share_group(name).filter(|it| it.life() == group.life);
            // A member may acknowledge after it has left.
            let is_read = |log| present.is_some_and(|it| it.topic(log).is_some());
            group.queues.retain(|(log, _), (_, queue)| is_read(*log) || queue.is_locked(now));
            if present.is_some() {
                self.settle(name, group, |_| true, |lock| lock.until <= now);
            }
            !group.queues.is_empty()
        });
        let is_written = self.unwritten.borrow().is_empty() || self.turn().await.is_ok();
        is_written && !self.groups.borrow().is_empty()
    }

    async fn exchange(
        &self,
        request: &Exchange,
        members: &RefCell<Groups>,
        now: Duration,
    ) -> Result<Exchanged, i16> {
        if !self.missing(request, &members.borrow()).is_empty() {
            let _turn = self.turn().await?;
            if let Err(refused) = self.load(request, members).await {
                tracing::debug!(%refused, "cannot read where a share group is");
            }
            // A group that begins at the end must not begin at a later end after a restart.
            self.write().await?;
        }
        let (answer, has_changed) = self.decide(request, &members.borrow(), now);
        if has_changed {
            self.turn().await?;
        }
        Ok(answer)
    }

    /// Carries an exchange out in memory. Also returns whether something has to be written before it is answered.
    fn decide(&self, request: &Exchange, members: &Groups, now: Duration) -> (Exchanged, bool) {
        let (name, mut groups) = (&request.group, self.groups.borrow_mut());
        let mut unknown = Group { life: 0, settings: Settings::default(), queues: BTreeMap::new() };
        let group = groups.get_mut(name).unwrap_or(&mut unknown);
        let (settings, member) = (group.settings, &request.member);
        let holder = Rc::new(Holder { member: member.clone(), broker: request.broker });
        let lock = Lock { holder, until: now + settings.lock };
        let lock_ms = i32::try_from(settings.lock.as_millis()).unwrap_or(i32::MAX);
        let mut answer = Exchanged { lock_ms, ..Default::default() };

        let named = request.places().filter_map(|(id, index)| self.place(id, index));
        let named: BTreeSet<Place> = named.collect();
        let mut has_changed =
            self.settle(name, group, |it| named.contains(it), |it| it.until <= now);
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
        self.each_range(group, &request.unsent, |queue, range| queue.give_back(member, range));
        for extent in &request.wanted {
            if let Some(queue) = group.queue(self.place(extent.topic_id, extent.partition)) {
                queue.skip(&(0..extent.low.max(0).unsigned_abs()));
            }
        }
        let ends = request.ends_session;
        has_changed |= self.settle(
            name,
            group,
            |it| ends || named.contains(it),
            |it| ends && it.holder == lock.holder,
        );

        let present =
            members.share_group(name).filter(|it| it.life() == group.life && it.has(member));
        let records = usize::try_from(request.records_max).unwrap_or(0).min(SHARE_WINDOW_MAX);
        let mut room = Room { records, is_empty: true };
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

    /// In the `chosen` queues: ends the locks that are `over`, gives up what has no attempt left, and notes what has to be written.
    /// Returns whether there is any.
    fn settle(
        &self,
        name: &str,
        group: &mut Group,
        chosen: impl Fn(&Place) -> bool,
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
                    "a share group gives records up after their last attempt"
                );
                self.given_up.set(self.given_up.get() + offsets.len() as u64);
            }
            if queue.take_changed() {
                self.note(position(name, *place, Some(queue)));
                has_changed = true;
            }
        }
        has_changed
    }

    /// The partitions that a member wants and whose queues are not in memory, each with the name of its topic.
    fn missing(&self, request: &Exchange, members: &Groups) -> BTreeMap<Place, String> {
        let present = members.share_group(&request.group).filter(|it| it.has(&request.member));
        let Some(present) = present else { return BTreeMap::new() };
        let groups = self.groups.borrow();
        let known = groups.get(&request.group).filter(|group| group.life == present.life());
        let places = request.wanted.iter().filter_map(|it| self.place(it.topic_id, it.partition));
        let places = places.filter(|place| known.is_none_or(|it| !it.queues.contains_key(place)));
        places.filter_map(|place| Some((place, present.topic(place.0)?.to_owned()))).collect()
    }

    /// Reads the missing queues, or begins them. The caller has the turn.
    async fn load(&self, request: &Exchange, members: &RefCell<Groups>) -> Result<(), ErrorReply> {
        let name = &request.group;
        let Some(life) = members.borrow().share_group(name).map(ModernGroup::life) else {
            return Ok(());
        };
        // What the group has done in its former life is written first, and nothing is added to it.
        self.groups.borrow_mut().retain(|known, group| known != name || group.life == life);
        let missing = self.missing(request, &members.borrow());
        self.write().await.map_err(|_code| ErrorCode::Busy)?;
        let settings = Settings::of(&self.broker.share_settings(name).await?).unwrap_or_default();
        for (place, topic) in missing {
            if self.groups.borrow().values().map(|it| it.queues.len()).sum::<usize>()
                >= SHARE_QUEUES_MAX
            {
                self.broker.complain(&format!(
                    "share groups read {SHARE_QUEUES_MAX} partitions already: {name} has to wait"
                ));
                break;
            }
            let at = match settings.begin {
                Begin::Earliest => FetchFrom::Earliest,
                Begin::Latest => FetchFrom::Latest,
                Begin::Ago(time) => {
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
            queue.cut(found.high.get());
            if stored.as_ref() != Some(&queue) {
                self.note(position(name, place, Some(&queue)));
            }
            let mut groups = self.groups.borrow_mut();
            let new = || Group { life, settings, queues: BTreeMap::new() };
            groups.entry(name.clone()).or_insert_with(new).queues.insert(place, (topic, queue));
        }
        Ok(())
    }

    fn place(&self, topic_id: u128, partition: i32) -> Option<Place> {
        Some((self.broker.log_of_id(topic_id)?, u32::try_from(partition).ok()?))
    }

    /// Has a record go into the next write.
    fn note(&self, record: Kept) {
        self.unwritten.borrow_mut().insert(record.key.clone(), record);
    }

    /// Waits for the turn. Resolves when all that was noted before is durable.
    async fn turn(&self) -> Result<Turn<'_>, i16> {
        let turn = poll_fn(|context| {
            if self.is_taken.replace(true) {
                self.waiting.borrow_mut().push(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(Turn(self))
        });
        let turn = turn.await;
        self.journal.be_ready(|_| {}).await?;
        self.write().await?;
        Ok(turn)
    }

    /// Writes what was noted. The caller has the turn.
    async fn write(&self) -> Result<(), i16> {
        let mut records = self.unwritten.take().into_values().peekable();
        while records.peek().is_some() && !self.is_over() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some(record) = records.next_if(|_| bytes < BATCH_BYTES_DEFAULT / 2) {
                // With room for the value and for what the batch adds.
                bytes += record.key.len() + record.header.as_ref().map_or(0, |it| it.1.len()) + 64;
                batch.push(record);
            }
            let append = async || self.journal.append(&batch).await;
            if self.broker.patiently(append, |code| *code).await.is_err() {
                // Memory is ahead of the log now. The next coordinator begins with what the log has.
                self.journal.end_life();
            }
        }
        if self.is_over() { Err(error::NOT_COORDINATOR) } else { Ok(()) }
    }
}

impl Group {
    fn queue(&mut self, place: Option<Place>) -> Option<&mut Queue> {
        self.queues.get_mut(&place?).map(|(_, queue)| queue)
    }
}

impl Exchange {
    /// The topics and partitions that it is about.
    fn places(&self) -> impl Iterator<Item = (u128, i32)> {
        let acknowledged = self.acknowledged.iter().flat_map(|topic| {
            topic.partitions.iter().map(|it| (topic.topic_id, it.partition_index))
        });
        let returned = self.gaps.iter().chain(&self.unsent).map(|it| (it.topic_id, it.partition));
        acknowledged.chain(returned).chain(self.wanted.iter().map(|it| (it.topic_id, it.partition)))
    }
}

/// The record that keeps a queue, or deletes it. To all other readers it is the position of a group.
fn position(group: &str, (log, partition): Place, queue: Option<&Queue>) -> Kept {
    let subject = Subject::Position(log, PartitionId::new(partition));
    Kept {
        key: PositionKey { group: group.to_owned(), subject }.encode(),
        value: queue.map(|queue| encode_position(Offset::new(queue.start())).into()),
        header: queue.map(|queue| (queue::HEADER, queue.encode())),
    }
}

#[cfg(test)]
pub(crate) mod tests;
