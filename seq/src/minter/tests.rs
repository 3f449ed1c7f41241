//! Tests of the minter.

use std::collections::BTreeMap;

use quickcheck::{Arbitrary, Gen, quickcheck};

use super::*;

/// An arbitrary time in 2026.
const START_MS: u64 = 40_000_000_000;

fn slots(text: &str) -> SlotSet {
    text.parse().unwrap()
}

/// Returns a minter that has run long enough to use the full reserve, and has extended its mark once.
fn opened(slots_of: &str) -> Minter {
    let mut minter = Minter::new(&slots(slots_of), 0, START_MS - RESERVE_MS);
    assert_eq!(minter.poll_extend(START_MS), Some(START_MS + RESERVE_MS));
    minter.extended();
    minter
}

fn first(slot: u16, time_ms: u64, sequence: u64) -> ScarabId {
    let tick = Tick::new(time_ms << SEQUENCE_BITS | sequence).unwrap();
    ScarabId::new(Slot::new(slot).unwrap(), tick)
}

/// Allocates a block of `count` ids, checks its size, and returns its first id.
fn allocate_first_id(minter: &mut Minter, count: u32, now_ms: u64) -> Result<ScarabId, NotReady> {
    let block = minter.allocate_block(count, now_ms)?;
    assert_eq!(block.count(), count);
    Ok(ScarabId::new(block.slot(), block.first()))
}

#[test]
fn ten_million_ids_of_a_slot_rise() {
    let mut minter = Minter::in_memory(&slots("5"), START_MS);
    let mut last = None;
    for n in 0..10_000_000_u64 {
        // 20 ids per microsecond exceeds a slot's rate, so the slot runs ahead and has to wait.
        let mut now_ms = START_MS + n / 20_000;
        if let Err(NotReady::Ahead { wait_ms }) = minter.ready(1, now_ms) {
            now_ms += wait_ms;
            minter.ready(1, now_ms).unwrap();
        }
        let id = minter.take(1);
        assert!(last < Some(id) && id.slot().get() == 5, "{id} after {last:?}");
        last = Some(id);
    }
    assert_eq!(minter.issued_count(), 10_000_000);
}

#[test]
fn the_sequence_carries_into_the_time() {
    let mut minter = opened("1");
    for n in 0..8192 {
        assert_eq!(allocate_first_id(&mut minter, 1, START_MS), Ok(first(1, START_MS, n)));
    }
    assert_eq!(allocate_first_id(&mut minter, 1, START_MS), Ok(first(1, START_MS + 1, 0)));
    assert_eq!(allocate_first_id(&mut minter, 8192, START_MS), Ok(first(1, START_MS + 1, 1)));
    assert_eq!(allocate_first_id(&mut minter, 1, START_MS + 2), Ok(first(1, START_MS + 2, 1)));
    assert_eq!(allocate_first_id(&mut minter, 1, START_MS + 9), Ok(first(1, START_MS + 9, 0)));
    assert_eq!(
        allocate_first_id(&mut minter, 1, START_MS - 9),
        Ok(first(1, START_MS + 9, 1)),
        "clock back"
    );
}

#[test]
fn a_slot_that_runs_ahead_gives_way_to_the_next() {
    let mut minter = opened("3,4");
    let twelve_ms = 12 * 8192;
    assert_eq!(allocate_first_id(&mut minter, twelve_ms, START_MS), Ok(first(3, START_MS, 0)));
    assert_eq!(
        allocate_first_id(&mut minter, 1, START_MS + 1),
        Ok(first(4, START_MS + 1, 0)),
        "11 ms ahead"
    );
    assert_eq!(
        allocate_first_id(&mut minter, twelve_ms, START_MS + 1),
        Ok(first(4, START_MS + 1, 1))
    );
    assert_eq!(
        allocate_first_id(&mut minter, 1, START_MS + 2),
        Ok(first(3, START_MS + 12, 0)),
        "in turn"
    );
    assert_eq!(
        allocate_first_id(&mut minter, 1, START_MS + 2),
        Ok(first(3, START_MS + 12, 1)),
        "10 ms ahead"
    );
}

#[test]
fn one_slot_runs_ahead_for_so_long_and_then_has_callers_wait() {
    let mut minter = Minter::in_memory(&slots("9"), START_MS);
    let second = 8192 * 100;
    for tenth in 0..50 {
        let expected = first(9, START_MS + tenth * 100, 0);
        assert_eq!(allocate_first_id(&mut minter, second, START_MS), Ok(expected));
    }
    assert_eq!(minter.ahead_ms(START_MS), AHEAD_MS_MAX);
    assert_eq!(allocate_first_id(&mut minter, second, START_MS), Ok(first(9, START_MS + 5_000, 0)));
    assert_eq!(allocate_first_id(&mut minter, 1, START_MS), Err(NotReady::Ahead { wait_ms: 100 }));
    assert_eq!(
        allocate_first_id(&mut minter, 1, START_MS + 99),
        Err(NotReady::Ahead { wait_ms: 1 })
    );
    assert_eq!(
        allocate_first_id(&mut minter, 1, START_MS + 100),
        Ok(first(9, START_MS + 5_100, 0))
    );
}

#[test]
fn the_runs_of_one_append_follow_each_other_in_one_slot() {
    let mut minter = opened("1,2");
    allocate_first_id(&mut minter, 11 * 8192, START_MS).unwrap();
    minter.ready(READY_COUNT_MAX, START_MS).unwrap();
    let one = minter.take(1000);
    let other = minter.take(2 * DEAL_COUNT_MAX - 1000);
    assert_eq!(one, first(2, START_MS, 0));
    assert_eq!(Some(other), one.nth(1000));
    assert_eq!(minter.ready(1, START_MS), Ok(()));
    assert_eq!(minter.take(1), first(1, START_MS + 11, 0), "then the next slot's turn");
}

#[test]
fn ids_that_were_ready_and_not_taken_are_not_lost() {
    let mut minter = opened("1");
    minter.ready(1_000_000, START_MS).unwrap();
    assert_eq!(minter.take(3), first(1, START_MS, 0));
    minter.ready(2, START_MS).unwrap();
    assert_eq!(minter.take(2), first(1, START_MS, 3));
}

#[test]
#[should_panic(expected = "requested 2 ids, but only 1 are prepared")]
fn taking_more_than_is_ready_panics() {
    let mut minter = opened("1");
    minter.ready(2, START_MS).unwrap();
    minter.take(1);
    minter.take(2);
}

#[test]
#[should_panic(expected = "requested 1 ids, but only 0 are prepared")]
fn nothing_is_ready_after_a_refusal() {
    let mut minter = opened("1");
    minter.ready(2, START_MS).unwrap();
    assert_eq!(minter.ready(1, START_MS + RESERVE_MS), Err(NotReady::NotDurable));
    minter.take(1);
}

#[test]
fn no_id_is_issued_before_the_mark_of_this_incarnation_is_durable() {
    let mut minter = Minter::new(&slots("1"), START_MS, START_MS - 100);
    assert_eq!(minter.ready(1, START_MS), Err(NotReady::NotDurable));
    assert_eq!(
        minter.poll_extend(START_MS - 100),
        Some(START_MS + 1 + RESERVE_MS_MIN),
        "for the run that is wanted"
    );
    assert_eq!(minter.ready(1, START_MS), Err(NotReady::NotDurable));
    minter.extended();
    assert_eq!(
        allocate_first_id(&mut minter, 1, START_MS - 100),
        Ok(first(1, START_MS, 0)),
        "from the floor"
    );
}

#[test]
fn the_last_id_below_the_mark_is_dealt_and_the_next_is_not() {
    let mut minter = opened("1");
    let mark_ms = START_MS + RESERVE_MS;
    assert_eq!(minter.high_water_ms(), mark_ms);
    assert_eq!(allocate_first_id(&mut minter, 8193, mark_ms - 1), Err(NotReady::NotDurable));
    assert_eq!(allocate_first_id(&mut minter, 8192, mark_ms - 1), Ok(first(1, mark_ms - 1, 0)));
    assert_eq!(allocate_first_id(&mut minter, 1, mark_ms - 1), Err(NotReady::NotDurable));
}

#[test]
fn the_mark_moves_when_half_of_it_is_used_and_one_write_at_a_time() {
    let mut minter = opened("1");
    let half = START_MS + RESERVE_MS / 2;
    assert_eq!((minter.extend_in_ms(START_MS), minter.poll_extend(half)), (Some(1001), None));
    assert_eq!(minter.extend_in_ms(half), Some(1));
    assert_eq!(minter.poll_extend(half + 1), Some(half + 1 + RESERVE_MS));
    assert_eq!((minter.extend_in_ms(half + 1), minter.poll_extend(half + 900)), (None, None));
    assert_eq!(minter.high_water_ms(), START_MS + RESERVE_MS);
    minter.not_extended();
    assert_eq!(minter.poll_extend(half + 2), Some(half + 2 + RESERVE_MS), "tried again");
    minter.extended();
    assert_eq!(minter.high_water_ms(), half + 2 + RESERVE_MS);
}

#[test]
fn ids_ahead_of_the_clock_move_the_mark() {
    let mut minter = opened("1");
    allocate_first_id(&mut minter, DEAL_COUNT_MAX, START_MS + 900).unwrap();
    assert_eq!(minter.poll_extend(START_MS + 900), Some(START_MS + 900 + 128 + RESERVE_MS));
}

#[test]
fn the_mark_stays_when_nobody_asks_for_ids() {
    let mut minter = opened("1");
    let idle = START_MS - RESERVE_MS + KEEP_MS + 1;
    assert!(minter.poll_extend(idle - 1).is_some());
    minter.extended();
    assert_eq!((minter.extend_in_ms(idle), minter.poll_extend(idle + 10_000)), (None, None));
    assert_eq!(minter.ready(1, idle + 10_000), Err(NotReady::NotDurable));
    assert_eq!(minter.poll_extend(idle + 10_000), Some(idle + 10_001 + RESERVE_MS));
}

#[test]
fn a_server_that_is_started_again_and_again_does_not_run_away_from_its_clock() {
    // Each process issues a few ids immediately, runs briefly, and is restarted soon after.
    let (mut floor_ms, mut wall_ms) = (0, START_MS);
    for life in 0..1000 {
        let lived_ms = [0, 60, 700][life % 3];
        // The time is the wall clock, unless earlier runs have issued later ids; see `clock`.
        let now_ms = |wall_ms: u64| wall_ms.max(floor_ms);
        let mut minter = Minter::new(&slots("1"), floor_ms, now_ms(wall_ms));
        for passed_ms in [0, lived_ms] {
            let now_ms = now_ms(wall_ms + passed_ms);
            minter.ready(5, now_ms).ok(); // Even a failed call records the demand for the next extension.
            if minter.poll_extend(now_ms).is_some() {
                minter.extended();
            }
            minter.allocate_block(5, now_ms).unwrap();
        }
        floor_ms = minter.high_water_ms();
        wall_ms += lived_ms + RESERVE_MS_MIN;
    }
    let ahead_ms = floor_ms.saturating_sub(wall_ms);
    assert!(ahead_ms <= RESERVE_MS, "{ahead_ms} ms ahead of the clock");
}

#[test]
fn time_ends_with_an_answer() {
    let end = TIME_MS_END;
    let mut minter = Minter::new(&slots("1"), end - 3, end - 3);
    assert_eq!(minter.poll_extend(end - 3), Some(end));
    minter.extended();
    assert_eq!((minter.extend_in_ms(end - 3), minter.poll_extend(end)), (None, None));
    let last = first(1, end - 1, 8191);
    assert_eq!(allocate_first_id(&mut minter, 8193, end - 1), Err(NotReady::Exhausted));
    assert_eq!(
        allocate_first_id(&mut minter, 8192, end - 1).map(|id| id.nth(8191)),
        Ok(Some(last))
    );
    for now_ms in [0, end - 1, end, u64::MAX] {
        let refused = allocate_first_id(&mut minter, 1, now_ms);
        assert!(matches!(refused, Err(NotReady::Exhausted | NotReady::Ahead { .. })), "{now_ms}");
    }
}

/// An event that affects the minters of a host.
#[derive(Clone, Debug)]
enum Step {
    /// An append prepares `count` ids and takes `taken` of them.
    Append { shard: usize, count: u32, taken: u32 },
    /// A client requests a block.
    Deal { shard: usize, count: u32 },
    /// The clock advances or jumps.
    Clock(i64),
    /// The keeper task starts writing the mark.
    Extend { shard: usize },
    /// The write of the mark succeeds or fails.
    Extended { shard: usize, ok: bool },
    /// The host restarts with its slots assigned to different shards. A write in flight may have become durable.
    Restart { turn: usize, kept: bool },
}

impl Arbitrary for Step {
    fn arbitrary(g: &mut Gen) -> Self {
        let shard = usize::arbitrary(g) % SHARDS;
        let sizes = [1, 7, 8191, 8192, 8193, 100_000, DEAL_COUNT_MAX, 2 * DEAL_COUNT_MAX];
        let count = *g.choose(&sizes).unwrap();
        match u8::arbitrary(g) % 16 {
            0..4 => Self::Append { shard, count, taken: u32::arbitrary(g) % count + 1 },
            4..8 => Self::Deal { shard, count: count.min(DEAL_COUNT_MAX) },
            8..10 => Self::Clock(i64::arbitrary(g) % 2_000),
            10 => Self::Clock(*g.choose(&[-3_600_000, 3_600_000, 20_000]).unwrap()),
            11 | 12 => Self::Extend { shard },
            13 | 14 => Self::Extended { shard, ok: bool::arbitrary(g) },
            _ => Self::Restart { turn: usize::arbitrary(g) % SHARDS, kept: bool::arbitrary(g) },
        }
    }
}

const SHARDS: usize = 3;

/// The minters of one host, their disks, and all ids that they have ever issued.
struct MinterModel {
    minters: Vec<Minter>,
    /// For each shard, the mark on disk and the mark being written, if any.
    marks: Vec<(u64, Option<u64>)>,
    now_ms: u64,
    /// The issued tick ranges of each slot, as a map from start to end. A slot's ranges must increase.
    dealt: BTreeMap<Slot, BTreeMap<u64, u64>>,
}

impl MinterModel {
    fn new() -> Self {
        let mut world = Self {
            minters: Vec::new(),
            marks: vec![(0, None); SHARDS],
            now_ms: START_MS,
            dealt: BTreeMap::new(),
        };
        world.restart(0);
        world
    }

    fn after(steps: &[Step]) -> Self {
        let mut world = Self::new();
        for step in steps {
            world.step(step);
        }
        world
    }

    fn restart(&mut self, turn: usize) {
        let floor = self.marks.iter().map(|(mark, _)| *mark).max().unwrap();
        let parts = slots("0-5").split(SHARDS).unwrap();
        let shards = (0..SHARDS).map(|shard| (shard + turn) % SHARDS);
        self.minters = shards.map(|part| Minter::new(&parts[part], floor, self.now_ms)).collect();
        self.marks.iter_mut().for_each(|(_, writing)| *writing = None);
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Append { shard, count, taken } => {
                let minter = &mut self.minters[shard];
                if minter.ready(u64::from(count), self.now_ms).is_ok() {
                    let runs = [taken.div_ceil(2), taken / 2].into_iter().filter(|run| *run > 0);
                    let runs: Vec<_> = runs.map(|run| (minter.take(run), run)).collect();
                    for (first, run) in runs {
                        self.check_run(shard, first, run);
                    }
                }
            }
            Step::Deal { shard, count } => {
                if let Ok(block) = self.minters[shard].allocate_block(count, self.now_ms) {
                    self.check_run(shard, ScarabId::new(block.slot(), block.first()), count);
                }
            }
            Step::Clock(by_ms) => {
                self.now_ms = self.now_ms.saturating_add_signed(by_ms).max(START_MS / 2);
            }
            Step::Extend { shard } => {
                if let Some(mark) = self.minters[shard].poll_extend(self.now_ms) {
                    assert_eq!(self.marks[shard].1.replace(mark), None, "one write at a time");
                    assert!(mark > self.marks[shard].0, "the mark grows");
                }
            }
            Step::Extended { shard, ok } => {
                if let Some(mark) = self.marks[shard].1.take() {
                    if ok {
                        self.marks[shard].0 = mark;
                        self.minters[shard].extended();
                    } else {
                        self.minters[shard].not_extended();
                    }
                }
            }
            Step::Restart { turn, kept } => {
                for (mark, writing) in &mut self.marks {
                    *mark = writing.filter(|_| kept).unwrap_or(*mark);
                }
                self.restart(turn);
            }
        }
    }

    /// Records a run of ids, and checks that it is unique, the newest of its slot, and below the mark on disk.
    fn check_run(&mut self, shard: usize, first: ScarabId, count: u32) {
        let start = first.tick().get();
        let end = start + u64::from(count);
        let runs = self.dealt.entry(first.slot()).or_default();
        let newest = runs.last_key_value().map_or(0, |(_, end)| *end);
        assert!(newest <= start, "slot {}: {start} after {newest}", first.slot());
        runs.insert(start, end);
        let mark = self.marks[shard].0;
        assert!((end - 1) >> SEQUENCE_BITS < mark, "{end} above the mark {mark} of {shard}");
    }
}

quickcheck! {
    fn no_id_is_ever_dealt_twice(steps: Vec<Step>) -> bool {
        MinterModel::after(&steps);
        true
    }

    fn ids_are_dealt_again_once_the_clock_and_the_disk_are_well(steps: Vec<Step>) -> bool {
        let mut world = MinterModel::after(&steps);
        for shard in 0..SHARDS {
            world.step(&Step::Extended { shard, ok: true });
            // Like a `DisciplinedClock`, the time never lags the issued ids by more than an id slot's maximum lead.
            world.now_ms = world.now_ms.max(world.minters[shard].newest >> SEQUENCE_BITS);
            let refused = world.minters[shard].ready(READY_COUNT_MAX, world.now_ms);
            if refused == Err(NotReady::NotDurable) {
                world.step(&Step::Extend { shard });
                world.step(&Step::Extended { shard, ok: true });
            }
            if world.minters[shard].ready(READY_COUNT_MAX, world.now_ms).is_err() {
                return false;
            }
        }
        true
    }
}
