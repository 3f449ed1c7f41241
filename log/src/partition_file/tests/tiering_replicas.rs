//! Tests that the replicas of a tiered partition share their leaders' objects: every new leader has all records, and no
//! object is orphaned.

use std::path::PathBuf;

use pyralog_runtime::MachineConfig;
use pyralog_runtime::sim::Crash;

use super::harness::PartitionFixture;
use super::simulated::{Host, record};
use super::tiering::{check, settle, tier_of};
use super::*;
use crate::batch::Items;
use crate::limits::{ORPHAN_AGE_MIN, SWEEP_INTERVAL};
use crate::partition::{History, PartitionReadResult, ReplicaError, Tiering};
use crate::rate_limit::BackgroundRateLimiter;
use crate::remote::memory::MemoryStore;
use crate::tier::AgreedObjects;

fn bytes_of(read: &PartitionReadResult) -> Vec<u8> {
    read.slices.iter().flat_map(|slice| slice.to_vec()).collect()
}

/// A set of replicas with different segment sizes, and their agreed object list. Replicas are numbered in the order
/// in which they joined.
#[derive(Default)]
struct Replicas {
    store: MemoryStore,
    agreed: Rc<AgreedObjects>,
    epoch: u64,
    all: Vec<(PartitionFixture, Partition)>,
}

impl Replicas {
    async fn join(&mut self, bench: &PartitionFixture) -> usize {
        let number = self.all.len();
        let place = bench.in_subdirectory(&number.to_string(), |config| {
            config.segment_bytes += number as u64 * (256 << 10);
            config.tail_bytes = 0;
            config.tiering = Tiering { is_enabled: true, local_bytes: 1, ..config.tiering };
        });
        let (partition, _) = place.open_in(&tier_of(&self.store)).await;
        self.all.push((place, partition));
        number
    }

    fn partition(&self, at: usize) -> Partition {
        self.all[at].1.clone()
    }

    /// Starts the next epoch with `leader` as its leader.
    async fn lead(&mut self, leader: usize) {
        self.epoch += 1;
        self.send_agreed_objects(&[leader]);
        self.partition(leader).lead(Epoch::new(self.epoch)).await.unwrap();
    }

    async fn follow(&mut self, follower: usize, leader: usize) -> Result<(), ReplicaError> {
        let (epoch, history) = (Epoch::new(self.epoch), self.partition(leader).history());
        self.all[follower].1 = self.partition(follower).follow(epoch, &history).await?;
        self.send_agreed_objects(&[follower]);
        Ok(())
    }

    /// Appends to the leader until it has `until` records, replicates them to `followers`, and commits them.
    async fn append(&self, leader: usize, until: u64, followers: &[usize]) {
        let (epoch, (bench, leader)) = (Epoch::new(self.epoch), &self.all[leader]);
        for offset in leader.watermarks().end.get()..until {
            let (answer, _) = bench.submit(leader, &record(offset), Durability::Synced);
            assert_eq!(answer, ImmediateAppendResult::Pending);
            leader.flush(Durability::Synced).await.unwrap();
        }
        let end = leader.watermarks().end;
        for follower in followers.iter().map(|at| self.partition(*at)) {
            while follower.watermarks().end < end {
                let read = leader.read_appended(follower.watermarks().end, 400_000).await.unwrap();
                follower.append_replicated(epoch, &bytes_of(&read), Durability::Synced).unwrap();
                follower.flush(Durability::Synced).await.unwrap();
            }
            follower.commit(epoch, end).unwrap();
        }
        leader.commit(epoch, end).unwrap();
    }

    fn send_agreed_objects(&self, members: &[usize]) {
        for at in members {
            self.partition(*at).apply_agreed_objects(&self.agreed);
        }
    }

    /// Runs tiering rounds on these replicas until no work is left.
    async fn tier(&mut self, members: &[usize]) {
        let mut is_settled = false;
        while !is_settled {
            is_settled = true;
            for at in members {
                let partition = self.partition(*at);
                settle(&partition).await.unwrap();
                let wanted = partition.objects_to_agree();
                if let Some(wanted) = wanted.filter(|it| it.epoch.get() == self.epoch) {
                    let mut agreed = (*self.agreed).clone();
                    agreed.change(wanted.low, &wanted.objects);
                    self.agreed = Rc::new(agreed);
                    self.send_agreed_objects(members);
                    is_settled = false;
                }
            }
        }
    }

    async fn check(&self, at: usize) {
        let (bench, partition) = &self.all[at];
        check(bench, partition).await;
    }

    /// Returns whether the object store contains exactly the agreed objects.
    fn is_tidy(&self) -> bool {
        let keys = self.store.keys();
        let has = |object: &crate::manifest::RemoteSegment| {
            let keys_of =
                crate::tier::object_keys(0xc1, LogId::new(7), PartitionId::new(1), object);
            keys_of.iter().all(|key| keys.contains(key))
        };
        keys.len() == 2 * self.agreed.objects.len() && self.agreed.objects.iter().all(has)
    }
}

/// Runs a test on a simulated core, where days of simulated time pass quickly.
fn for_days<F>(test: impl Fn(PartitionFixture) -> F)
where
    F: Future<Output = ()> + 'static,
{
    let (host, ended) = (Host::new(1), Rc::new(Cell::new(false)));
    host.sim.boot(host.node, &MachineConfig::default(), |_core| {
        let (test, ended) =
            (test(PartitionFixture::new(PathBuf::from("/data"))), Rc::clone(&ended));
        async move {
            test.await;
            ended.set(true);
        }
    });
    let over = || !host.sim.is_running(host.node);
    assert!(host.sim.run_until(Duration::from_hours(100), over) && ended.get());
}

#[test]
fn whichever_replica_leads_next_has_the_oldest_record() {
    for_days(|bench| async move {
        let mut replicas = Replicas::default();
        let (halted, next) = (replicas.join(&bench).await, replicas.join(&bench).await);
        replicas.lead(halted).await;
        replicas.follow(next, halted).await.unwrap();
        replicas.append(halted, 100, &[next]).await;
        replicas.tier(&[halted, next]).await;
        for at in [halted, next] {
            let held = replicas.partition(at).tier_use();
            assert!(held.remote_only >= 2, "{held:?}");
            replicas.check(at).await;
        }
        // The leader is halted before the replicas agree on its next object.
        replicas.append(halted, 130, &[next]).await;
        replicas.partition(halted).tier(&BackgroundRateLimiter::new(1 << 40)).await.unwrap();
        assert!(!replicas.is_tidy());

        replicas.lead(next).await;
        replicas.append(next, 160, &[]).await;
        replicas.tier(&[next]).await;
        let new = replicas.join(&bench).await;
        replicas.send_agreed_objects(&[new]);
        replicas.follow(new, next).await.unwrap();
        let marks = replicas.partition(new).watermarks();
        let stored = replicas.agreed.objects.last().unwrap().end;
        assert_eq!(
            (marks.low, marks.end),
            (Offset::ZERO, stored),
            "it copies no more than it has to"
        );
        replicas.append(next, 200, &[new]).await;

        // The former leader resumes, unaware that it was replaced. The other replicas' sweeps delete the orphaned
        // objects that it creates.
        time::sleep(SWEEP_INTERVAL + ORPHAN_AGE_MIN).await;
        let agreed = Rc::clone(&replicas.agreed);
        settle(&replicas.partition(halted)).await.unwrap();
        replicas.tier(&[next, new]).await;
        assert!(replicas.is_tidy(), "{:?}", replicas.store.keys());
        assert!(agreed.objects.len() < replicas.agreed.objects.len());
        replicas.lead(new).await;
        replicas.append(new, 210, &[]).await;
        replicas.check(new).await;
    });
}

#[test]
fn objects_go_when_the_replicas_have_agreed_that_their_records_are_removed() {
    for_days(|bench| async move {
        let mut replicas = Replicas::default();
        let (leader, follower) = (replicas.join(&bench).await, replicas.join(&bench).await);
        replicas.lead(leader).await;
        replicas.follow(follower, leader).await.unwrap();
        replicas.append(leader, 120, &[follower]).await;
        replicas.tier(&[leader, follower]).await;
        let (before, low) = (replicas.store.keys(), replicas.agreed.objects[1].end);
        replicas.partition(leader).truncate_before(low).await.unwrap();
        settle(&replicas.partition(leader)).await.unwrap();
        assert_eq!(replicas.store.keys(), before, "a later leader may have these records yet");
        replicas.tier(&[leader, follower]).await;
        assert_eq!(replicas.store.keys(), before[4..]);
        assert_eq!((replicas.agreed.low, replicas.store.stats().deleted), (low, 4));
        assert_eq!(replicas.partition(follower).watermarks().low, low);
        replicas.lead(follower).await;
        replicas.append(follower, 130, &[]).await;
        replicas.check(follower).await;
    });
}

#[test]
fn a_log_that_was_tiered_before_it_had_replicas_keeps_its_objects() {
    for_days(|bench| async move {
        let mut replicas = Replicas::default();
        let first = replicas.join(&bench).await;
        let (place, partition) = replicas.all[first].clone();
        for offset in 0..100 {
            place.append(&partition, &record(offset), Durability::Synced).await.unwrap();
        }
        settle(&partition).await.unwrap();
        let (keys, held) = (replicas.store.keys(), partition.tier_use());
        assert!(held.remote_only >= 2);
        let new = replicas.join(&bench).await;
        partition.seal(Epoch::ZERO).await.unwrap();
        replicas.epoch = 1;
        partition.lead(Epoch::new(1)).await.unwrap();
        let early = replicas.follow(new, first).await;
        assert!(matches!(early, Err(ReplicaError::UnknownObjects)), "{early:?}");
        replicas.tier(&[first, new]).await;
        replicas.follow(new, first).await.unwrap();
        assert_eq!(
            replicas.partition(new).watermarks().end,
            replicas.agreed.objects.last().unwrap().end
        );
        replicas.append(first, 140, &[new]).await;
        replicas.tier(&[first, new]).await;
        assert_eq!(replicas.store.keys()[..keys.len()], keys);
        replicas.lead(new).await;
        replicas.append(new, 150, &[]).await;
        replicas.check(new).await;

        // After a restart, the replica finds its records without help from the others.
        partition.close().await;
        let (partition, report) = place.open_in(&tier_of(&replicas.store)).await;
        assert_eq!((report.low, report.corrupt_ranges), (Offset::ZERO, vec![]));
        check(&place, &partition).await;
    });
}

/// The data that a follower receives from its leader.
#[derive(Clone, Default)]
struct LeaderData {
    history: Option<History>,
    agreed: Rc<AgreedObjects>,
    batches: Vec<Vec<u8>>,
}

/// Makes a replica that was offline a follower again. The replica restarts its log after the records in the object
/// store, and deletes its old files.
async fn catch_up(
    bench: PartitionFixture,
    store: MemoryStore,
    sent: LeaderData,
) -> (PartitionFixture, Partition) {
    let bench = bench.in_subdirectory("follower", |config| {
        config.segment_bytes += 256 << 10;
        config.tail_bytes = 0;
        config.tiering = Tiering { is_enabled: true, local_bytes: 1, ..config.tiering };
    });
    let (partition, report) = bench.open_in(&tier_of(&store)).await;
    assert_eq!(report.corrupt_ranges, vec![]);
    let (history, epoch) = (sent.history.unwrap(), Epoch::new(1));
    if partition.watermarks().end == Offset::ZERO {
        // The follower has not been informed of any object yet.
        let early = History { stored: Offset::ZERO, ..history.clone() };
        let partition = partition.follow(epoch, &early).await.unwrap();
        partition
            .append_replicated(epoch, &sent.batches[..60].concat(), Durability::Synced)
            .unwrap();
        partition.close().await;
        return (bench, partition);
    }
    partition.apply_agreed_objects(&sent.agreed);
    let partition = partition.follow(epoch, &history).await.unwrap();
    while let Some(next) =
        sent.batches.get(usize::try_from(partition.watermarks().end.get()).unwrap())
    {
        partition.append_replicated(epoch, next, Durability::Synced).unwrap();
        partition.flush(Durability::Synced).await.unwrap();
    }
    partition.commit(epoch, partition.watermarks().end).unwrap();
    settle(&partition).await.unwrap();
    (bench, partition)
}

#[test]
fn a_replica_may_die_at_any_call_while_it_begins_anew_and_lets_go_of_files() {
    let (store, sent) = (MemoryStore::new(), Rc::new(RefCell::new(LeaderData::default())));
    assert!(Host::new(3).run_process(|bench, _| {
        let (store, sent) = (store.clone(), Rc::clone(&sent));
        async move {
            let mut replicas = Replicas { store, ..Replicas::default() };
            let leader = replicas.join(&bench).await;
            replicas.lead(leader).await;
            replicas.append(leader, 120, &[]).await;
            replicas.tier(&[leader]).await;
            replicas.append(leader, 160, &[]).await;
            let (partition, mut batches) = (replicas.partition(leader), Vec::new());
            while batches.len() < 160 {
                let read =
                    partition.read_appended(Offset::new(batches.len() as u64), 1).await.unwrap();
                let slices = bytes_of(&read);
                batches
                    .extend(Items::new(&slices).batches().map(|it| it.unwrap().bytes().to_vec()));
            }
            let history = Some(partition.history());
            sent.replace(LeaderData { history, agreed: Rc::clone(&replicas.agreed), batches });
        }
    }));
    let sent = sent.take();
    for at in (1..).step_by(5) {
        let host = Host::new(at);
        let begin = |bench: PartitionFixture| catch_up(bench, store.clone(), sent.clone());
        assert!(host.run_process(|bench, _| {
            let life = begin(bench);
            async { drop(life.await) }
        }));
        host.sim.crash_after_calls(
            host.node,
            at,
            if at % 2 == 0 { Crash::Process } else { Crash::Power },
        );
        let survived = host.run_process(|bench, _| {
            let life = begin(bench);
            async { drop(life.await) }
        });
        assert!(
            host.run_process(|bench, _| {
                let life = begin(bench);
                async {
                    let (bench, partition) = life.await;
                    assert_eq!(
                        partition.watermarks(),
                        Watermarks {
                            low: Offset::ZERO,
                            high: Offset::new(160),
                            end: Offset::new(160)
                        }
                    );
                    check(&bench, &partition).await;
                    partition.close().await;
                }
            }),
            "it died at call {at}"
        );
        if survived {
            assert!(at > 50, "that is more than {at} calls");
            break;
        }
    }
}

#[test]
fn a_replica_that_hears_again_of_what_was_agreed_first_forgets_no_object() {
    for_days(|bench| async move {
        let mut replicas = Replicas::default();
        let leader = replicas.join(&bench).await;
        replicas.lead(leader).await;
        replicas.append(leader, 100, &[]).await;
        replicas.tier(&[leader]).await;
        assert!(replicas.partition(leader).tier_use().remote_only > 0);
        // The node crashes, starts to replay the agreed object lists in order, and crashes again before it has
        // finished.
        let (bench, tier) = (&replicas.all[leader].0, tier_of(&replicas.store));
        let (partition, _) = bench.open_in(&tier).await;
        partition.apply_agreed_objects(&Rc::default());
        settle(&partition).await.unwrap();
        let (partition, _) = bench.open_in(&tier).await;
        assert_eq!(partition.watermarks().low, Offset::ZERO);
        partition.close().await;
    });
}
