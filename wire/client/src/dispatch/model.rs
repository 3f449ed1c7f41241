//! Tests the dispatcher against a model with faults. The server can be busy, forget sessions, move partitions, and
//! crash and lose unacknowledged batches. Connections can break and still deliver their bytes later. Producers can hand
//! over batches out of order. [`DispatchSimulation::check`] asserts the properties that users rely on.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::*;
use crate::backoff::Backoff;

const PARTITIONS: u32 = 2;
const SHARDS: u16 = 2;
const DELIVERY: Duration = Duration::from_secs(4);
/// The number of batches per producer session whose offsets the server remembers.
const WINDOW: usize = 16;

fn policy(rng: &mut Rng) -> Policy {
    Policy {
        in_flight_max: rng.usize(1..=8),
        linger: Duration::from_millis(rng.u64(0..3)),
        delivery_timeout: DELIVERY,
        request_timeout: Duration::from_secs(rng.u64(1..30)),
        backoff: Backoff { min: Duration::from_millis(10), max: Duration::from_secs(1) },
    }
}

/// A batch in transit to the server.
#[derive(Clone, Copy, Debug)]
struct Frame {
    partition: u32,
    ordinal: u64,
    attempt: u64,
    stamp: Session,
    records: u32,
}

/// A connection, with the requests that the server has not read and the responses that the client has not read.
#[derive(Debug, Default)]
struct ModelConnection {
    requests: VecDeque<Frame>,
    responses: VecDeque<(Frame, Answer)>,
}

/// A batch stored in the model's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stored {
    ordinal: u64,
    base: u64,
    records: u32,
    session: u64,
    sequence: u64,
}

/// A partition of the model server.
#[derive(Debug, Default)]
struct Partition {
    owner: u16,
    log: Vec<Stored>,
    /// The number of acknowledged batches, which survive a crash.
    acknowledged: usize,
    forgotten: BTreeSet<u64>,
}

impl Partition {
    fn end(&self) -> u64 {
        self.log.last().map_or(0, |last| last.base + u64::from(last.records))
    }

    /// Appends like `pyralog_formats::sessions`, except that a forgotten producer session is never accepted again. A
    /// real server forgets a session only after thousands of newer sessions have started.
    fn append(&mut self, frame: &Frame) -> Answer {
        let (session, sequence) = (frame.stamp.id.get(), frame.stamp.first_sequence);
        let of_session = |stored: &&Stored| stored.session == session;
        let known: Vec<Stored> = self.log.iter().filter(of_session).copied().collect();
        let expected = known.last().map_or(0, |last| last.sequence + u64::from(last.records));
        if self.forgotten.contains(&session) || (known.is_empty() && sequence > 0) {
            return Answer::Refused(ErrorReply::from(ErrorCode::UnknownSession).into());
        }
        if sequence > expected {
            return Answer::Refused(Refusal::Gap { expected });
        }
        if sequence < expected {
            let remembered = &known[known.len().saturating_sub(WINDOW)..];
            let found = remembered.iter().find(|stored| stored.sequence == sequence);
            return match found {
                Some(stored) => Answer::Appended(at(stored.base, true)),
                None => Answer::Refused(ErrorReply::from(ErrorCode::DuplicateTooOld).into()),
            };
        }
        let (ordinal, base, records) = (frame.ordinal, self.end(), frame.records);
        self.log.push(Stored { ordinal, base, records, session, sequence });
        Answer::Appended(at(base, false))
    }
}

fn at(base: u64, duplicate: bool) -> Appended {
    let base_offset = Offset::new(base);
    Appended { base_offset, append_time: Timestamp::ZERO, duplicate }
}

/// The producer's view of a batch.
#[derive(Debug)]
struct ProducedBatch {
    sealed: Sealed,
    stamp: Option<Session>,
    outcome: Option<Outcome>,
}

struct DispatchSimulation {
    rng: Rng,
    now: Duration,
    machine: Dispatcher,
    connections: BTreeMap<u16, ModelConnection>,
    /// Frames from broken connections that may still reach the server.
    zombies: Vec<Frame>,
    partitions: Vec<Partition>,
    produced: Vec<Vec<ProducedBatch>>,
    /// Sealed batches that have not yet reached the dispatcher.
    in_transit: Vec<(u32, Sealed)>,
    refreshing: bool,
    faults: bool,
}

impl DispatchSimulation {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let machine = Dispatcher::new(policy(&mut rng), &[0, 1], rng.fork());
        let partition = |owner| Partition { owner, ..Partition::default() };
        Self {
            rng,
            now: Duration::ZERO,
            machine,
            connections: BTreeMap::new(),
            zombies: Vec::new(),
            partitions: (0..SHARDS).map(partition).collect(),
            produced: (0..PARTITIONS).map(|_| Vec::new()).collect(),
            in_transit: Vec::new(),
            refreshing: false,
            faults: true,
        }
    }

    fn feed(&mut self, event: Event) {
        let mut commands = Vec::new();
        self.machine.handle(self.now, event, &mut commands);
        for command in commands {
            self.execute_command(command);
        }
        assert!(
            self.machine.due().is_none_or(|due| due > self.now),
            "a timer that is already due would cause a busy loop"
        );
    }

    fn execute_command(&mut self, command: Command) {
        match command {
            // The model seals its batches without a `Collect` command.
            Command::Collect { .. } => {}
            Command::Send { partition, ordinal, attempt, shard, stamp } => {
                let made =
                    &mut self.produced[index(partition)][usize::try_from(ordinal.0).unwrap()];
                assert_eq!(made.outcome, None, "a batch was sent after it was resolved");
                if stamp.is_some() {
                    made.stamp = stamp;
                }
                let stamp = made.stamp.expect("a batch is stamped when it is first sent");
                let records = made.sealed.records;
                let (partition, ordinal) = (partition.get(), ordinal.0);
                let frame = Frame { partition, ordinal, attempt: attempt.0, stamp, records };
                self.connections.entry(shard).or_default().requests.push_back(frame);
            }
            Command::Resolve { partition, ordinal, outcome } => {
                let made =
                    &mut self.produced[index(partition)][usize::try_from(ordinal.0).unwrap()];
                let deadline = made.sealed.opened + DELIVERY;
                assert!(
                    self.now <= deadline,
                    "{outcome:?} at {:?}, after the deadline {deadline:?}",
                    self.now
                );
                assert_eq!(made.outcome.replace(outcome), None, "a batch was resolved twice");
            }
            Command::Reset { shard } => self.break_wire(shard),
            Command::Refresh => {
                assert!(!self.refreshing, "two route refreshes are in flight");
                self.refreshing = true;
            }
        }
    }

    fn make(&mut self) {
        let partition = self.rng.u32(..PARTITIONS);
        let made = &mut self.produced[partition as usize];
        let ordinal = Ordinal(made.len() as u64);
        let sealed = Sealed { ordinal, records: self.rng.u32(1..5), opened: self.now };
        made.push(ProducedBatch { sealed, stamp: None, outcome: None });
        self.in_transit.push((partition, sealed));
    }

    /// Delivers a randomly chosen sealed batch to the dispatcher.
    fn hand_over(&mut self) {
        if !self.in_transit.is_empty() {
            let pick = self.rng.usize(..self.in_transit.len());
            let (partition, batch) = self.in_transit.remove(pick);
            self.feed(Event::Sealed { partition: PartitionId::new(partition), batch });
        }
    }

    /// Lets the server process the next frame of a random connection.
    fn serve(&mut self) {
        let shard = self.rng.u16(..SHARDS);
        let Some(frame) =
            self.connections.get_mut(&shard).and_then(|wire| wire.requests.pop_front())
        else {
            return;
        };
        let partition = &mut self.partitions[frame.partition as usize];
        let dice = if self.faults { self.rng.u32(..20) } else { 20 };
        let answer = match dice {
            _ if partition.owner != shard => Answer::Refused(Refusal::Elsewhere),
            0 => Answer::Refused(Refusal::Later { after: Duration::ZERO }),
            1 => Answer::Refused(Refusal::MaybeAppended(ErrorReply::from(ErrorCode::Internal))),
            2 => {
                partition.append(&frame);
                Answer::Refused(Refusal::MaybeAppended(ErrorReply::from(ErrorCode::Internal)))
            }
            3 if partition.append_is_new(&frame) => {
                Answer::Refused(Refusal::Final(ErrorReply::from(ErrorCode::BatchTooLarge)))
            }
            _ => partition.append(&frame),
        };
        let wire =
            self.connections.get_mut(&shard).expect("the frame was read from this connection");
        // Responses may arrive out of order.
        let place = wire.responses.len() - self.rng.usize(..=wire.responses.len().min(2));
        wire.responses.insert(place, (frame, answer));
    }

    /// Delivers the next response of a random connection to the client.
    fn answer(&mut self) {
        let shard = self.rng.u16(..SHARDS);
        let wire = self.connections.get_mut(&shard);
        let Some((frame, answer)) = wire.and_then(|wire| wire.responses.pop_front()) else {
            return;
        };
        if let Answer::Appended(appended) = answer {
            let partition = &mut self.partitions[frame.partition as usize];
            let base = appended.base_offset.get();
            let place = partition.log.iter().position(|stored| stored.base == base).unwrap();
            partition.acknowledged = partition.acknowledged.max(place + 1);
        }
        self.report_result(frame, answer);
    }

    fn report_result(&mut self, frame: Frame, answer: Answer) {
        let (partition, ordinal) = (PartitionId::new(frame.partition), Ordinal(frame.ordinal));
        let attempt = Attempt(frame.attempt);
        self.feed(Event::Answered { partition, ordinal, attempt, answer });
    }

    /// Breaks a connection. The last frames may be unsent, and the others may still reach the server.
    fn break_wire(&mut self, shard: u16) {
        let Some(wire) = self.connections.remove(&shard) else { return };
        let unsent = self.rng.usize(..=wire.requests.len());
        let left = wire.requests.len() - unsent;
        let mut lost: Vec<Frame> = wire.responses.into_iter().map(|(frame, _)| frame).collect();
        for (place, frame) in wire.requests.into_iter().enumerate() {
            if place >= left {
                self.report_result(frame, Answer::Unsent);
                continue;
            }
            if self.faults && self.rng.bool() {
                self.zombies.push(frame);
            }
            lost.push(frame);
        }
        for frame in lost {
            self.report_result(frame, Answer::Lost);
        }
    }

    /// Delivers a frame from a broken connection to the server, and discards the response.
    fn deliver_delayed_frame(&mut self) {
        if !self.zombies.is_empty() {
            let pick = self.rng.usize(..self.zombies.len());
            let frame = self.zombies.remove(pick);
            self.partitions[frame.partition as usize].append(&frame);
        }
    }

    /// Crashes the server. Unacknowledged batches may be lost, and all connections break.
    fn crash(&mut self) {
        for partition in &mut self.partitions {
            let kept = self.rng.usize(partition.acknowledged..=partition.log.len());
            partition.log.truncate(kept);
        }
        (0..SHARDS).for_each(|shard| self.break_wire(shard));
    }

    fn refreshed(&mut self) {
        if std::mem::take(&mut self.refreshing) {
            let fails = self.faults && self.rng.u32(..4) == 0;
            let shards = self.partitions.iter().map(|partition| partition.owner).collect();
            self.feed(if fails { Event::Unrouted } else { Event::Routed { shards } });
        }
    }

    /// Delivers all sealed batches, then advances time, at most to the dispatcher's next timer.
    fn advance_time(&mut self) {
        while !self.in_transit.is_empty() {
            self.hand_over();
        }
        let step = Duration::from_millis(self.rng.u64(1..300));
        self.now = self.machine.due().map_or(self.now + step, |due| due.min(self.now + step));
        self.feed(Event::Tick);
    }

    fn fault(&mut self) {
        let partition = self.rng.usize(..self.partitions.len());
        match self.rng.u32(..8) {
            0 | 1 => {
                let shard = self.rng.u16(..SHARDS);
                self.break_wire(shard);
            }
            2 | 3 => self.deliver_delayed_frame(),
            4 => self.crash(),
            5 => self.partitions[partition].owner = self.rng.u16(..SHARDS),
            6 if self.rng.u32(..4) == 0 => {
                let sessions = self.partitions[partition].log.iter().map(|stored| stored.session);
                let sessions: BTreeSet<u64> = sessions.collect();
                self.partitions[partition].forgotten.extend(sessions);
            }
            _ => self.advance_time(),
        }
    }

    fn step(&mut self) {
        match self.rng.u32(..32) {
            0..4 if self.faults => self.make(),
            0..9 => self.hand_over(),
            9..17 => self.serve(),
            17..25 => self.answer(),
            25..27 => self.refreshed(),
            27..30 => self.advance_time(),
            _ if self.faults => self.fault(),
            _ => self.advance_time(),
        }
    }

    /// Checks the safety properties. No record is stored twice, regardless of its outcome. Acknowledged batches are
    /// stored in order at their acknowledged offsets. Batches reported as not appended are absent.
    fn check(&self) {
        for (made, partition) in self.produced.iter().zip(&self.partitions) {
            let mut places: BTreeMap<u64, &Stored> = BTreeMap::new();
            for stored in &partition.log {
                let again = places.insert(stored.ordinal, stored);
                assert_eq!(again, None, "batch {} is stored twice", stored.ordinal);
            }
            let mut end = 0;
            for made in made {
                let ordinal = made.sealed.ordinal.0;
                match &made.outcome {
                    Some(Outcome::Appended(appended)) => {
                        let stored =
                            places.get(&ordinal).expect("an acknowledged batch is in the log");
                        assert_eq!(stored.base, appended.base_offset.get());
                        assert!(
                            stored.base >= end,
                            "batch {ordinal} is stored before an earlier batch"
                        );
                        end = stored.base + u64::from(stored.records);
                    }
                    Some(Outcome::Failed(
                        Failure::TimedOut { maybe_appended: false, .. } | Failure::Refused(_),
                    )) => assert!(
                        !places.contains_key(&ordinal),
                        "batch {ordinal} is in the log although it was reported as not appended"
                    ),
                    Some(Outcome::Failed(_)) | None => {}
                }
            }
        }
    }
}

impl Partition {
    /// Returns whether this attempt would append the batch. The model may inject a permanent rejection only into such
    /// an attempt. This matches a real server, which makes the same decision on every attempt of a batch and so never
    /// permanently rejects a batch that it has appended.
    fn append_is_new(&mut self, frame: &Frame) -> bool {
        let before = self.log.len();
        self.append(frame);
        let new = self.log.len() > before;
        self.log.truncate(before);
        new
    }
}

/// A guard that prints the seed if its simulation run panics.
struct SeedReporter(u64);

impl Drop for SeedReporter {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {}", self.0);
        }
    }
}

/// Runs a simulation, first with faults and then without. Returns its final state for further checks.
fn run(seed: u64, steps: usize) -> DispatchSimulation {
    let _named = SeedReporter(seed);
    let mut world = DispatchSimulation::new(seed);
    for _ in 0..steps {
        world.step();
        world.check();
    }
    // Liveness: once faults stop, every batch is resolved before its deadline.
    world.faults = false;
    for _ in 0..200 * steps {
        if world.in_transit.is_empty() && world.machine.is_idle() {
            break;
        }
        world.step();
    }
    while !world.zombies.is_empty() {
        world.deliver_delayed_frame();
    }
    world.check();
    let open = world.produced.iter().flatten().filter(|made| made.outcome.is_none()).count();
    assert_eq!(open, 0, "some batches were never resolved");
    world
}

#[test]
fn every_batch_has_one_outcome_and_every_record_is_there_at_most_once() {
    let mut ends = BTreeMap::new();
    for seed in 0..600 {
        for made in run(seed, 300).produced.iter().flatten() {
            let end = match made.outcome.as_ref().unwrap() {
                Outcome::Appended(Appended { duplicate: false, .. }) => "appended",
                Outcome::Appended(Appended { duplicate: true, .. }) => "duplicate",
                Outcome::Failed(Failure::OutcomeUnknown { .. }) => "unknown",
                Outcome::Failed(Failure::Refused(_)) => "refused",
                Outcome::Failed(Failure::TimedOut { .. }) => "timed out",
                Outcome::Failed(other) => panic!("{other:?}"),
            };
            *ends.entry(end).or_insert(0_u32) += 1;
        }
    }
    for end in ["appended", "duplicate", "unknown", "refused", "timed out"] {
        assert!(ends.contains_key(end), "no batch had the outcome {end}: {ends:?}");
    }
    assert!(
        ends["appended"] > ends.values().sum::<u32>() / 2,
        "most batches should be appended: {ends:?}"
    );
}
