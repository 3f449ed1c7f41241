//! Tests retention and truncation against an in-memory model. After any sequence of operations, the readable records
//! and the low watermark must match the model.

use pyralog_runtime::limits::CLOCK_STEP_HOLD;
use pyralog_runtime::sim::{NodeId, Simulation};
use quickcheck::{Arbitrary, Gen, QuickCheck, seeded};

use super::harness::{PartitionFixture, unsealed_batches};
use super::simulated::Host;
use super::*;
use crate::partition::{ClosedSegment, TruncateError};
use crate::retention::SegmentLifecycle;
use crate::segment::segment_name;

/// A batch as it was sent, with its append time.
#[derive(Clone, Debug)]
struct SentBatch {
    base: u64,
    end: u64,
    bytes: Vec<u8>,
    append_us: i64,
}

/// A closed segment. Its length depends on the file layout, so the model reads it from the partition once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Segment {
    base: u64,
    end: u64,
    bytes: u64,
}

/// The model of a log: its batches, its low watermark and its segments.
#[derive(Clone, Debug, Default)]
struct Model {
    batches: Vec<SentBatch>,
    low: u64,
    closed: Vec<Segment>,
    /// The base offset of the active segment.
    head: u64,
    /// The newest append time. If the log loses its recovery checkpoint, its own value may be earlier than this, but
    /// never earlier than `known_us`.
    append_us: i64,
    known_us: i64,
    life: SegmentLifecycle,
}

/// A retention limit in the model. It has few possible values, so that ages often coincide with clock steps.
#[derive(Clone, Copy, Debug)]
struct Bound(Option<u64>);

/// One step of a generated test.
#[derive(Clone, Debug)]
enum Step {
    /// Appends batches. Each pair selects the size of a batch and its number of records, from one to four.
    Append(Vec<(u8, u8)>),
    /// Moves the wall clock by this many seconds.
    Clock(i8),
    /// Changes the limits. Ages are in seconds, and sizes are in units of [`UNIT_BYTES`].
    Alter { segment_age: Bound, age: Bound, bytes: Bound },
    /// Runs housekeeping: a roll if one is due, then retention.
    Housekeeping,
    /// Truncates before an offset between zero and one past the end of the log, often exactly the end.
    Truncate(u8),
    /// Restarts the process, cleanly or not, with or without a power failure, and with or without losing the advisory
    /// files.
    Restart { clean: bool, power: bool, forgetful: bool },
}

/// The unit of size limits, in bytes. About four of the largest batches fill a segment.
const UNIT_BYTES: u64 = 256 << 10;

impl Model {
    fn end(&self) -> u64 {
        self.batches.last().map_or(0, |last| last.end)
    }

    /// Returns the append time of a segment's newest record, which is the only timestamp that retention uses.
    fn newest_us(&self, segment: &Segment) -> i64 {
        let inside = |batch: &&SentBatch| segment.base <= batch.base && batch.end <= segment.end;
        self.batches.iter().rfind(inside).map_or(i64::MIN, |batch| batch.append_us)
    }

    /// Returns whether the active segment is due to be closed.
    fn rolls(&self, now_us: i64) -> bool {
        let ages = [self.life.segment_age, self.life.retention.age];
        let first = self.batches.iter().find(|batch| batch.base >= self.head);
        let passed = |first: &SentBatch| u64::try_from(now_us - first.append_us).unwrap_or(0);
        let is_older =
            |age: &Duration| first.is_some_and(|first| Duration::from_micros(passed(first)) > *age);
        ages.iter().flatten().any(is_older)
    }

    /// Drops the oldest segments while any retention limit is exceeded.
    fn retain(&mut self, head_bytes: u64, now_us: i64) {
        self.discard(); // If the log was truncated past the end of a segment while that segment was still active, drop the segment now.
        while let Some(oldest) = self.closed.first() {
            let held: u64 = head_bytes + self.closed.iter().map(|kept| kept.bytes).sum::<u64>();
            let old = u64::try_from(now_us.saturating_sub(self.newest_us(oldest))).unwrap_or(0);
            let bounds = &self.life.retention;
            let is_old = bounds.age.is_some_and(|age| Duration::from_micros(old) > age);
            if !is_old && bounds.bytes.is_none_or(|most| held <= most) {
                return;
            }
            self.low = self.low.max(oldest.end);
            self.closed.remove(0);
        }
    }

    /// Models the loss of the checkpoint: the log then takes its last append time from the newest remaining record.
    fn forget(&mut self) {
        let first = self.closed.first().map_or(self.head, |oldest| oldest.base);
        let newest = self.batches.last().filter(|newest| newest.base >= first);
        self.known_us = newest.map_or(i64::MIN, |newest| newest.append_us);
    }

    fn truncate(&mut self, low: u64) {
        if low > self.low {
            self.low = low;
            self.discard();
        }
    }

    /// Drops the segments that are entirely below the low watermark.
    fn discard(&mut self) {
        let low = self.low;
        self.closed.retain(|segment| segment.end > low);
    }

    /// Updates the model's segments from the partition. Known segments must be unchanged, and new ones must follow them
    /// without splitting a batch.
    fn learn(&mut self, partition: &Partition) {
        let (closed, head) = {
            let machine = partition.shell.machine.borrow();
            let segment = |closed: &ClosedSegment| Segment {
                base: closed.base.get(),
                end: closed.end.get(),
                bytes: closed.end_position.get(),
            };
            let closed: Vec<Segment> = machine.closed().iter().map(segment).collect();
            (closed, machine.head().segment.get())
        };
        let known = self.closed.len();
        assert!(closed.len() >= known, "{closed:?}, and there were {:?}", self.closed);
        assert_eq!(closed[..known], self.closed[..], "closed segments do not change");
        let mut next = self.head;
        for segment in &closed[known..] {
            assert_eq!(segment.base, next);
            assert!(self.batches.iter().any(|batch| batch.end == segment.end));
            next = segment.end;
        }
        assert_eq!(head, next);
        (self.closed, self.head) = (closed, head);
    }

    /// Checks that every query of the log returns the same result as the model.
    async fn check(&self, bench: &PartitionFixture, partition: &Partition) {
        let marks = partition.watermarks();
        let found = [marks.low, marks.high, marks.end].map(Offset::get);
        assert_eq!(found, [self.low, self.end(), self.end()]);
        for offset in [0, self.low / 2, self.low.saturating_sub(1), self.end() + 1] {
            let read = partition.read(Offset::new(offset), 1).await;
            let told = match read {
                Err(ReadError::OutOfRange { low, high }) => Some((low.get(), high.get())),
                Ok(read) => {
                    assert!(read.first_offset.get() <= offset);
                    None
                }
                Err(error) => panic!("{error}"),
            };
            let is_outside = offset < self.low || self.end() < offset;
            assert_eq!(told, is_outside.then_some((self.low, self.end())), "from {offset}");
        }
        self.check_records(partition).await;
        let mut names: Vec<String> =
            self.closed.iter().map(|kept| segment_name(Offset::new(kept.base))).collect();
        names.push(segment_name(Offset::new(self.head)));
        let entries = file::list_dir(bench.dir()).await.unwrap();
        let there = entries.into_iter().map(|entry| entry.name);
        let mut there: Vec<_> = there.filter(|name| parse_segment_name(name).is_some()).collect();
        there.sort_unstable();
        assert_eq!(there, names, "no file that retention took, and every other");
    }

    /// Checks batch by batch that the records from the low watermark onwards are stored as they were sent.
    async fn check_records(&self, partition: &Partition) {
        let kept: Vec<&SentBatch> =
            self.batches.iter().filter(|batch| batch.end > self.low).collect();
        let mut read_batches = Vec::new();
        let mut next = Offset::new(self.low);
        while next.get() < self.end() {
            let read = partition.read(next, 300_000).await.unwrap();
            read_batches.extend(unsealed_batches(&read, read.first_offset));
            assert!(read.first_offset <= next && next < read.next_offset);
            next = read.next_offset;
        }
        let same = read_batches.iter().eq(kept.iter().map(|batch| &batch.bytes));
        assert!(same, "{} batches are read, {} are kept", read_batches.len(), kept.len());
        let oldest = partition.offset_at_time(Timestamp::MIN).await.unwrap();
        assert_eq!(oldest.get(), self.low);
    }
}

impl Arbitrary for Bound {
    fn arbitrary(g: &mut Gen) -> Self {
        Self((!u8::arbitrary(g).is_multiple_of(3)).then(|| u64::from(u8::arbitrary(g) % 30)))
    }
}

impl Arbitrary for Step {
    fn arbitrary(g: &mut Gen) -> Self {
        match u8::arbitrary(g) % 16 {
            0..=5 => {
                let batches = 1 + usize::arbitrary(g) % 5;
                Self::Append((0..batches).map(|_| Arbitrary::arbitrary(g)).collect())
            }
            6..=7 => Self::Clock(i8::arbitrary(g) / if bool::arbitrary(g) { 1 } else { 16 }),
            8 => {
                let [segment_age, age, bytes] = [(); 3].map(|()| Bound::arbitrary(g));
                Self::Alter { segment_age, age, bytes }
            }
            9..=12 => Self::Housekeeping,
            13 => Self::Truncate(Arbitrary::arbitrary(g)),
            _ => {
                let [clean, power, forgetful] = [(); 3].map(|()| bool::arbitrary(g));
                Self::Restart { clean, power, forgetful }
            }
        }
    }
}

/// One run of the process, with its fixture, its model and its simulation.
struct Process {
    bench: PartitionFixture,
    model: Model,
    sim: Rc<Simulation>,
    node: NodeId,
}

impl Process {
    async fn live(mut self, steps: &[Step]) -> Model {
        self.bench =
            self.bench.in_subdirectory("here", |config| config.lifecycle = self.model.life);
        let (partition, report) = self.bench.open().await;
        assert_eq!(report.corrupt_ranges, vec![]);
        assert_eq!(report.low.get(), self.model.low);
        self.model.discard();
        self.model.learn(&partition);
        self.model.check(&self.bench, &partition).await;
        for step in steps {
            if let Step::Restart { clean, forgetful, .. } = step {
                if *clean {
                    partition.close().await;
                }
                if *forgetful {
                    let path = self.bench.dir().join(CHECKPOINT_NAME);
                    segment_file::remove_if_exists(&path).await.unwrap();
                    self.model.forget();
                }
                break;
            }
            let before = partition.watermarks().low;
            self.step(&partition, step).await;
            assert!(partition.watermarks().low >= before, "the low watermark went back");
            self.model.check(&self.bench, &partition).await;
        }
        self.model
    }

    async fn step(&mut self, partition: &Partition, step: &Step) {
        match step {
            Step::Append(batches) => {
                for (size, records) in batches {
                    self.append(partition, *size, u32::from(records % 4) + 1).await;
                }
                self.model.learn(partition);
            }
            Step::Clock(seconds) => {
                // A step counts from its first reading, and only after it has lasted.
                let hold = i64::try_from(CLOCK_STEP_HOLD.as_secs()).unwrap();
                self.sim.jump_clock(self.node, (i64::from(*seconds) - hold) * 1_000_000);
                let _first = time::unix_us();
                time::sleep(CLOCK_STEP_HOLD).await;
                assert_eq!(time::unix_us(), time::system_unix_us());
            }
            Step::Alter { segment_age, age, bytes } => {
                let seconds = |bound: &Bound| bound.0.map(Duration::from_secs);
                self.model.life.segment_age = seconds(segment_age);
                self.model.life.retention.age = seconds(age);
                self.model.life.retention.bytes = bytes.0.map(|units| units * UNIT_BYTES);
                let changes =
                    PartitionConfigChanges { lifecycle: self.model.life, ..self.bench.changes() };
                partition.alter(changes).await.unwrap();
            }
            Step::Housekeeping => self.housekeep(partition).await,
            Step::Truncate(place) => self.truncate(partition, *place).await,
            Step::Restart { .. } => unreachable!("it ends a life"),
        }
    }

    async fn append(&mut self, partition: &Partition, size: u8, records: u32) {
        let model = &mut self.model;
        let base = model.end();
        let bytes = unsealed(base, 300 + usize::from(size) * 1000, records, None);
        let (now_us, end) = (time::unix_us(), base + u64::from(records));
        let appended = self.bench.append(partition, &bytes, Durability::Synced).await.unwrap();
        assert_eq!((appended.base_offset.get(), appended.next_offset.get()), (base, end));
        let append_us = appended.append_time.get();
        let expected = now_us.max(model.known_us)..=now_us.max(model.append_us);
        assert!(expected.contains(&append_us), "{append_us} should be of {expected:?}");
        (model.append_us, model.known_us) = (append_us, append_us);
        model.batches.push(SentBatch { base, end, bytes, append_us });
    }

    async fn housekeep(&mut self, partition: &Partition) {
        let now_us = time::unix_us();
        let rolls = self.model.rolls(now_us);
        let head = self.model.head;
        partition.roll_if_older(Timestamp::new(now_us)).await;
        self.model.learn(partition);
        let rolled = if rolls { self.model.end() } else { head };
        assert_eq!(self.model.head, rolled, "a roll was due: {rolls}");
        let head_bytes = partition.shell.machine.borrow().head().position.get();
        let before = self.model.low;
        self.model.retain(head_bytes, now_us);
        let went = partition.apply_retention(Timestamp::new(now_us)).await.unwrap();
        assert_eq!(went, self.model.low - before);
    }

    async fn truncate(&mut self, partition: &Partition, place: u8) {
        let end = self.model.end();
        let to = match place % 8 {
            0 => end + 1,
            1..=2 => end,
            _ => end * u64::from(place) / 256,
        };
        match partition.truncate_before(Offset::new(to)).await {
            Ok(low) => {
                assert!(to <= end);
                self.model.truncate(to);
                assert_eq!(low.get(), self.model.low);
            }
            Err(TruncateError::OutOfRange { low, high }) => {
                assert!(to > end, "{to} is not beyond {end}");
                assert_eq!((low.get(), high.get()), (self.model.low, end));
            }
            Err(error) => panic!("{error}"),
        }
    }
}

/// Runs the steps on one disk across restarts, and returns the final model.
fn run_steps(seed: u64, steps: &[Step]) -> Model {
    let host = Host::new(seed);
    let model = Rc::new(RefCell::new(Model::default()));
    for steps in steps.split_inclusive(|step| matches!(step, Step::Restart { .. })) {
        assert!(host.run_process(|bench, _| {
            let (sim, node) = (Rc::clone(&host.sim), host.node);
            let process = Process { bench, model: model.borrow().clone(), sim, node };
            let (steps, model) = (steps.to_vec(), Rc::clone(&model));
            async move {
                let after = process.live(&steps).await;
                model.replace(after);
            }
        }));
        if let Some(Step::Restart { power: true, .. }) = steps.last() {
            host.lose_power();
        }
    }
    model.take()
}

#[test]
fn whatever_is_kept_or_cut_readers_see_what_the_model_kept() {
    #[expect(clippy::needless_pass_by_value, reason = "quickcheck passes values")]
    fn property(seed: u64, steps: Vec<Step>) {
        run_steps(seed, &steps);
    }
    QuickCheck::new().rng(seeded(80)).tests(40).quickcheck(property as fn(u64, Vec<Step>));
}

#[test]
fn the_steps_that_are_drawn_take_records_by_age_by_size_and_by_request() {
    // Use a fixed seed, because with only eight cases an unlucky seed might not meet the expectations below.
    let mut g = Gen::from_size_and_seed(80, 6);
    let (mut segments, mut cut) = (0, 0);
    for seed in 0..8 {
        let model = run_steps(seed, &Vec::<Step>::arbitrary(&mut g));
        segments += model.closed.len();
        cut += usize::from(model.low > 0);
    }
    assert!(segments > 0 && cut > 3, "{segments} segments, {cut} logs that lost records");
}
