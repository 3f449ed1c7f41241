//! Tests a follower against its leaders' logs, which are modelled as plain bytes. After an interruption at any point,
//! the follower must have the leader's records at the same offsets, and truncated records must never reappear.

use super::harness::{PartitionFixture, on_core};
use super::simulated::{Host, at_level};
use super::*;
use crate::batch::{Items, Owner, seal};
use crate::limits::SMALL_FILE_BYTES_MAX;
use crate::manifest::{EpochStart, Manifest, PendingTruncation};
use crate::mark::Incarnation;
use crate::partition::{History, ReplicaError};
use crate::sessions::Sessions;
use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::Crash;

/// The log of a leader. Each batch has one record.
#[derive(Clone, Debug, Default)]
pub(super) struct Leader {
    /// The leader's low watermark.
    pub(super) low: u64,
    pub(super) epochs: Vec<EpochStart>,
    pub(super) batches: Vec<Vec<u8>>,
}

impl Leader {
    pub(super) fn end(&self) -> u64 {
        self.batches.len() as u64
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.epochs.last().map_or(Epoch::ZERO, |last| last.epoch)
    }

    pub(super) fn history(&self) -> History {
        let (low, end) = (Offset::new(self.low), Offset::new(self.end()));
        History { epochs: self.epochs.clone(), low, end, stored: Offset::ZERO }
    }

    /// Returns the leader of the next epoch, which keeps the records below `start` and appends `appends` new ones.
    pub(super) fn next(&self, start: u64, appends: u64) -> Self {
        let epoch = self.epoch().next().unwrap();
        let mut next = self.clone();
        next.batches.truncate(usize::try_from(start).unwrap());
        next.epochs.retain(|epoch| epoch.start.get() <= start);
        next.epochs.push(EpochStart { epoch, start: Offset::new(start) });
        next.append(appends);
        next
    }

    /// Appends `count` records, sized so that three write groups of three records fill a segment.
    pub(super) fn append(&mut self, count: u64) {
        for _ in 0..count {
            self.push(90_000);
        }
    }

    pub(super) fn push(&mut self, body_len: usize) {
        let (base, epoch) = (self.end(), self.epoch());
        let mut batch = unsealed(base + (epoch.get() << 32), body_len, 1, None);
        let append_time = Timestamp::new(1 + i64::try_from(base).unwrap());
        let base_offset = Offset::new(base);
        seal(&mut batch, Owner { base_offset, epoch, append_time, scarab_base: 0 });
        self.batches.push(batch);
    }

    pub(super) fn bytes(&self, offsets: Range<u64>) -> Vec<u8> {
        let [start, end] = [offsets.start, offsets.end].map(|at| usize::try_from(at).unwrap());
        self.batches[start..end].concat()
    }

    /// Sends records, several per write group, until the follower has synced all records below `until`.
    pub(super) async fn send(&self, partition: &Partition, until: u64) {
        while partition.watermarks().end.get() < until {
            let end = partition.watermarks().end.get();
            let bytes = self.bytes(end..until.min(end + 3));
            partition.append_replicated(self.epoch(), &bytes, Durability::Memory).unwrap();
            partition.flush(Durability::Synced).await.unwrap();
        }
    }
}

impl Partition {
    /// Follows a leader that has one producer session, whose only batch is at offset 0.
    pub(super) async fn follow(
        &self,
        epoch: Epoch,
        leader: &History,
    ) -> Result<Self, ReplicaError> {
        let end = match self.follow_leader(epoch, leader, None).await {
            Err(ReplicaError::NeedsSessions { end }) => end,
            followed => return followed,
        };
        let mut sessions = Sessions::default();
        sessions.record(&session(1, 0).unwrap(), 1, Offset::ZERO, Timestamp::new(1));
        self.follow_leader(epoch, leader, Some((end, &sessions.to_shared()))).await
    }
}

/// Returns all batches of a replica in their stored form.
pub(super) async fn held(partition: &Partition) -> Vec<u8> {
    let (mut next, end) = (partition.watermarks().low, partition.watermarks().end);
    let mut bytes = Vec::new();
    while next < end {
        let read = partition.read_appended(next, 400_000).await.unwrap();
        assert_eq!(read.first_offset, next);
        for batch in read.slices.iter().flat_map(|slice| Items::new(slice).batches()) {
            bytes.extend_from_slice(batch.unwrap().bytes());
        }
        next = read.next_offset;
    }
    bytes
}

/// Returns whether the replica has only records of this leader.
async fn matches_leader_log(partition: &Partition, leader: &Leader) -> bool {
    let Watermarks { low, end, .. } = partition.watermarks();
    end.get() <= leader.end() && held(partition).await == leader.bytes(low.get()..end.get())
}

pub(super) async fn forget_checkpoint(bench: &PartitionFixture) {
    segment_file::remove_if_exists(&bench.dir().join(CHECKPOINT_NAME)).await.unwrap();
}

#[test]
fn a_cut_may_be_broken_off_at_any_call() {
    let old = Leader::default().next(0, 15);
    // The first four cases truncate inside a write group, between two groups, at the start of the last segment, and
    // inside a group of the previous segment. In the last two cases, the follower drops all its records, because the
    // leader has deleted them.
    for (at, low) in [(14, 0), (12, 0), (9, 0), (4, 0), (15, 17), (12, 20)] {
        let new = Leader { low, ..old.next(at, 11) };
        let at = at.max(low);
        for calls in 0.. {
            let (host, [old, new]) =
                (Host::new(calls), [&old, &new].map(|log| Rc::new(log.clone())));
            assert!(host.run_process(|bench, _| {
                let old = Rc::clone(&old);
                async move {
                    let (partition, _) = bench.open().await;
                    let partition = partition.follow(old.epoch(), &old.history()).await.unwrap();
                    old.send(&partition, old.end()).await;
                    assert_eq!(partition.shell.machine.borrow().head().segment.get(), 9);
                }
            }));
            host.sim.crash_after_calls(host.node, calls + 1, Crash::Power);
            let is_cut = Rc::new(Cell::new(false));
            let survived = host.run_process(|bench, _| {
                let (new, is_cut) = (Rc::clone(&new), Rc::clone(&is_cut));
                async move {
                    let (partition, _) = bench.open().await;
                    let partition = partition.follow(new.epoch(), &new.history()).await.unwrap();
                    is_cut.set(true);
                    assert_eq!(partition.watermarks().end.get(), at);
                    new.send(&partition, new.end()).await;
                }
            });
            host.lose_power();
            for forgets in [true, false] {
                assert!(host.run_process(|bench, _| {
                    let (old, new, is_cut) = (Rc::clone(&old), Rc::clone(&new), is_cut.get());
                    async move {
                        let (partition, report) = bench.open().await;
                        assert_eq!(report.corrupt_ranges, vec![], "cut at {at}, call {calls}");
                        let (end, is_new) =
                            (report.end.get(), matches_leader_log(&partition, &new).await);
                        let is_old = end == old.end() && matches_leader_log(&partition, &old).await;
                        assert!(is_new || is_old && !is_cut, "{end}, cut at {at}, call {calls}");
                        let least = if survived { new.end() } else { at.min(old.end()) };
                        assert!(end >= least, "{report:?}");
                        // A log that has restarted can be elected, so it must already have the leader's sessions.
                        let sessions = partition.shell.machine.borrow().sessions().len();
                        let has_restarted = low > 0 && end >= low;
                        assert!(!forgets || sessions == usize::from(has_restarted), "call {calls}");
                        let partition =
                            partition.follow(new.epoch(), &new.history()).await.unwrap();
                        new.send(&partition, new.end()).await;
                        assert!(
                            matches_leader_log(&partition, &new).await,
                            "cut at {at}, call {calls}"
                        );
                        if forgets {
                            forget_checkpoint(&bench).await;
                        }
                    }
                }));
            }
            if survived {
                assert!(calls > 20, "a cut and an append change more than that");
                break;
            }
        }
    }
}

/// A killed process can leave the shortened commit mark in the page cache, where the next process finds it.
#[test]
fn a_cut_that_is_repeated_after_a_kill_survives_a_power_failure() {
    let old = Rc::new(Leader::default().next(0, 15));
    let new = Rc::new(old.next(14, 2));
    let follow = |host: &Host, leader: &Rc<Leader>| {
        host.run_process(|bench, _| {
            let leader = Rc::clone(leader);
            async move {
                let (partition, _) = bench.open().await;
                let partition = partition.follow(leader.epoch(), &leader.history()).await.unwrap();
                leader.send(&partition, leader.end()).await;
            }
        })
    };
    for seed in 0..4 {
        for calls in 1.. {
            let host = Host::new(seed);
            assert!(follow(&host, &old));
            host.sim.crash_after_calls(host.node, calls, Crash::Process);
            if follow(&host, &new) {
                break;
            }
            assert!(follow(&host, &new));
            host.lose_power();
            assert!(host.run_process(|bench, _| {
                let new = Rc::clone(&new);
                async move {
                    forget_checkpoint(&bench).await;
                    let (partition, report) = bench.open().await;
                    let found = (report.end.get(), report.corrupt_ranges);
                    assert_eq!(found, (new.end(), vec![]), "seed {seed}, call {calls}");
                    assert!(matches_leader_log(&partition, &new).await);
                }
            }));
        }
    }
}

#[test]
fn a_cut_keeps_the_lost_first_segment_on_record() {
    on_core(async |bench: PartitionFixture| {
        let old = Leader::default().next(0, 15);
        for (at, has_checkpoint) in [(4, true), (9, true), (4, false), (12, false)] {
            let bench = bench.in_subdirectory(&format!("{at}-{has_checkpoint}"), |_| {});
            let partition = bench.open().await.0.follow(old.epoch(), &old.history()).await.unwrap();
            old.send(&partition, old.end()).await;
            partition.close().await;
            let first = bench.dir().join(crate::segment::segment_name(Offset::ZERO));
            segment_file::remove_if_exists(&first).await.unwrap();
            if !has_checkpoint {
                forget_checkpoint(&bench).await;
            }
            let new = old.next(at, 0);
            let partition = bench.open().await.0.follow(new.epoch(), &new.history()).await.unwrap();
            let Watermarks { low, end, .. } = partition.watermarks();
            assert_eq!((low.get(), end.get()), (0, at));
            assert_eq!(partition.damaged_ranges(), [Offset::ZERO..Offset::new(at.min(9))]);
            partition.close().await;
        }
    });
}

/// Records a pending truncation in the manifest of a closed partition, as if the truncation had been interrupted at its
/// start.
async fn record_pending_truncation(bench: &PartitionFixture, at: u64, incarnation: Incarnation) {
    let path = bench.dir().join(MANIFEST_NAME);
    let bytes = file::read_small(&path, SMALL_FILE_BYTES_MAX).await.unwrap();
    let mut manifest = Manifest::read(&bytes).unwrap();
    manifest.replica.as_mut().unwrap().truncation =
        Some(PendingTruncation { at: Offset::new(at), incarnation });
    file::write_small_atomic(&path, manifest.encode()).await.unwrap();
}

#[test]
fn a_cut_near_the_end_of_a_long_segment_reads_little_of_it() {
    on_core(async |bench: PartitionFixture| {
        let bench = bench.in_subdirectory("long", |config| config.segment_bytes = 16 << 20);
        let (old, (partition, opened)) = (Leader::default().next(0, 100), bench.open().await);
        let partition = partition.follow(old.epoch(), &old.history()).await.unwrap();
        old.send(&partition, old.end()).await;
        partition.close().await;
        record_pending_truncation(&bench, 98, opened.incarnation).await;
        let (partition, report) = bench.open().await;
        assert_eq!((report.end.get(), report.corrupt_ranges), (98, vec![]));
        assert!(report.scanned_bytes < 4 << 20, "{}", report.scanned_bytes);
        assert!(
            partition.stats().file_bytes > 8 << 20 && matches_leader_log(&partition, &old).await
        );
        partition.close().await;
    });
}

/// If the recovery checkpoint is lost, only the manifest shows how many incarnations wrote after the truncation point.
/// Without that information, the next incarnation would mistake a stale commit mark of the previous incarnation for its
/// own. In this test, the next incarnation's writes end exactly at such a stale mark, which is at the start of a block.
/// The log has `memory` durability, so no zeros are written ahead that could erase the mark.
#[test]
fn marks_behind_a_cut_are_older_than_those_that_come_up_to_them() {
    let (host, mut old) = (Host::new(1), Leader::default().next(0, 3));
    for body_len in [93_696, 100, 100] {
        old.push(body_len);
    }
    let old = Rc::new(old);
    for until in [2, 4, 6] {
        assert!(host.run_process(|bench, _| {
            let (bench, old) = (at_level(Durability::Memory)(bench), Rc::clone(&old));
            async move {
                let (partition, opened) = bench.open().await;
                let partition = partition.follow(old.epoch(), &old.history()).await.unwrap();
                old.send(&partition, until).await;
                if until == old.end() {
                    record_pending_truncation(&bench, 2, opened.incarnation).await;
                    forget_checkpoint(&bench).await;
                }
            }
        }));
    }
    let mut new = old.next(2, 1);
    new.push(93_696 - 64); // The new incarnation starts with one extra mark of 64 bytes.
    assert!(host.run_process(|bench, _| {
        let (bench, new) = (at_level(Durability::Memory)(bench), new.clone());
        async move {
            let (partition, _) = bench.open().await;
            let partition = partition.follow(new.epoch(), &new.history()).await.unwrap();
            new.send(&partition, new.end()).await;
            forget_checkpoint(&bench).await;
        }
    }));
    assert!(host.run_process(|bench, _| {
        let (bench, new) = (at_level(Durability::Memory)(bench), new.clone());
        async move {
            let (partition, report) = bench.open().await;
            assert_eq!((report.end.get(), report.corrupt_ranges), (new.end(), vec![]));
            assert!(matches_leader_log(&partition, &new).await);
        }
    }));
}

/// The expected state of a follower after each run of its process.
struct Model {
    random: Rng,
    /// The leaders whose log the follower may have. There are two if it crashed while switching between them.
    leaders: Vec<Leader>,
    /// The offset below which all records were synced and have not been truncated since.
    synced: u64,
    committed: u64,
}

impl Model {
    fn leader(&mut self) -> &mut Leader {
        self.leaders.last_mut().unwrap()
    }

    /// Returns either a new leader that has all committed records, or the current leader.
    fn next_leader(&mut self) -> Leader {
        let leader = self.leader().clone();
        if self.random.below(3) == 0 {
            return leader;
        }
        let start = self.committed + self.random.below(leader.end() - self.committed + 1);
        leader.next(start, 0)
    }
}

/// Makes the partition follow a new leader, or the current leader again.
async fn change(partition: &Partition, model: &RefCell<Model>) -> Partition {
    let next = model.borrow_mut().next_leader();
    let common = partition.history().common_end(&next.history());
    {
        let mut model = model.borrow_mut();
        model.synced = model.synced.min(common.get());
        model.leaders.push(next.clone());
    }
    let partition = partition.follow(next.epoch(), &next.history()).await.unwrap();
    assert_eq!(partition.watermarks().end, common);
    model.borrow_mut().leaders = vec![next];
    partition
}

/// Runs one incarnation of a follower, which may or may not end cleanly.
async fn run_follower_once(bench: PartitionFixture, model: Rc<RefCell<Model>>) {
    if model.borrow_mut().random.below(3) == 0 {
        forget_checkpoint(&bench).await;
    }
    let (partition, report) = bench.open().await;
    assert_eq!(report.corrupt_ranges, vec![]);
    let (leaders, synced) = (model.borrow().leaders.clone(), model.borrow().synced);
    let mut is_known = false;
    for leader in &leaders {
        is_known |= matches_leader_log(&partition, leader).await;
    }
    assert!(is_known && report.end.get() >= synced, "synced to {synced}: {report:?}");
    assert!(partition.committed().get() <= model.borrow().committed);
    let mut partition = change(&partition, &model).await;
    let steps = model.borrow_mut().random.below(10);
    for _ in 0..steps {
        let step = model.borrow_mut().random.below(8);
        match step {
            0 => partition = change(&partition, &model).await,
            1 | 2 => {
                partition.flush(Durability::Synced).await.unwrap();
                let (end, mut model) = (partition.watermarks().end, model.borrow_mut());
                partition.commit(model.leader().epoch(), end).unwrap();
                let began = model.leader().epochs.last().unwrap().start;
                let committed =
                    if end < began { model.committed.min(end.get()) } else { end.get() };
                assert!(
                    partition.committed().get() <= committed,
                    "{end}, the epoch began at {began}"
                );
                (model.synced, model.committed) = (end.get(), model.committed.max(committed));
            }
            _ => {
                let mut model = model.borrow_mut();
                let count = model.random.below(5);
                model.leader().append(count);
                let (end, leader) = (partition.watermarks().end.get(), model.leader());
                let bytes = leader.bytes(end..leader.end().min(end + 6));
                if !bytes.is_empty() {
                    partition
                        .append_replicated(leader.epoch(), &bytes, Durability::Memory)
                        .unwrap();
                }
            }
        }
    }
    if model.borrow_mut().random.below(3) == 0 {
        partition.close().await;
    }
}

#[test]
fn whatever_happens_a_follower_has_the_records_of_its_leader() {
    for seed in 0..24 {
        let (host, leaders) = (Host::new(seed), vec![Leader::default().next(0, 0)]);
        let model = Model { random: Rng::with_seed(seed), leaders, synced: 0, committed: 0 };
        let model = Rc::new(RefCell::new(model));
        for number in 0..8 {
            if number % 2 == 1 {
                host.sim.crash_after_calls(host.node, 1 + seed + 5 * number, Crash::Power);
            }
            host.run_process(|bench, _| run_follower_once(bench, Rc::clone(&model)));
            if number % 3 == 0 {
                host.lose_power();
            }
        }
    }
}
