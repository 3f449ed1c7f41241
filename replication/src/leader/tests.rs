//! Tests a leader and its followers on one simulated core, without a network: their messages, their writes, and when an
//! epoch ends. The simulations in `tools/sim` test that records survive failures.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;

use futures_util::future::join_all;
use pyralog_log::batch::{BuilderConfig, Record, RowsBuilder};
use pyralog_log::durability::Acks;
use pyralog_log::ids::{LogId, PartitionId};
use pyralog_log::partition::{
    AppendError, Appended, Completions, ImmediateAppendResult, NoIds, PartitionAppendRequest,
    PartitionConfig, Storage, Ticket, WriteSample,
};
use pyralog_log::segment::segment_name;
use pyralog_runtime::MachineConfig;
use pyralog_runtime::file::blocking;
use pyralog_runtime::sim::Simulation;

use super::*;
use crate::follower;

const SILENCE: Duration = Duration::from_secs(1);
/// The latency of a commit point message.
const TRIP: Duration = Duration::from_micros(100);

/// Collects a replica's sync count and its responses to producers.
#[derive(Default)]
struct Sink {
    syncs: Cell<u64>,
    answers: RefCell<BTreeMap<u64, Result<Appended, AppendError>>>,
    answered: Event,
}

impl Completions for Sink {
    fn completed(&self, ticket: Ticket, outcome: Result<Appended, AppendError>) {
        self.answers.borrow_mut().insert(ticket.0, outcome);
        self.answered.notify_all();
    }

    fn wrote(&self, sample: WriteSample) {
        self.syncs.set(self.syncs.get() + u64::from(sample.synced));
    }
}

/// A replica, with a record of the messages from its leader.
struct Replica {
    partition: RefCell<Partition>,
    sink: Rc<Sink>,
    /// The number of messages with records or the commit point. `bytes` counts the record bytes in them.
    messages: Cell<u64>,
    bytes: Cell<usize>,
    /// The log end offset after each message.
    ends: RefCell<Vec<Offset>>,
    /// An injected error that every call returns. `Unreachable` is returned after a delay.
    fails: RefCell<Option<FollowError>>,
}

impl Replica {
    async fn open(name: &str) -> Rc<Self> {
        let (dir, recycle) = (format!("/data/{name}").into(), "/data/recycle".into());
        let storage = Storage::Durable { dir, recycle };
        let mut config = PartitionConfig::new(LogId::new(7), PartitionId::new(1), storage);
        config.is_replica = true;
        let sink = Rc::new(Sink::default());
        let (partition, _) = Partition::open(config, Rc::clone(&sink) as _).await.unwrap();
        let partition = RefCell::new(partition);
        let (messages, bytes, ends, fails) = Default::default();
        Rc::new(Self { partition, sink, messages, bytes, ends, fails })
    }

    fn partition(&self) -> Partition {
        self.partition.borrow().clone()
    }

    /// Returns the injected error, if there is one.
    async fn failure(self: Rc<Self>) -> Result<(), FollowError> {
        let fails = self.fails.borrow().clone();
        match fails {
            None => Ok(()),
            Some(error) => {
                if error == FollowError::Unreachable {
                    time::sleep(SILENCE).await;
                }
                Err(error)
            }
        }
    }

    /// Returns the numbers of messages, bytes and syncs since the previous call.
    fn costs(&self) -> (u64, usize, u64) {
        (self.messages.take(), self.bytes.take(), self.sink.syncs.take())
    }
}

/// A `Follower` that calls a replica on the same core directly.
struct Local(Rc<Replica>);

impl Follower for Local {
    fn follow(
        &self,
        epoch: Epoch,
        leader: History,
    ) -> LocalBoxFuture<'static, Result<Position, FollowError>> {
        let replica = Rc::clone(&self.0);
        Box::pin(async move {
            Rc::clone(&replica).failure().await?;
            let partition = replica.partition();
            let sessions = async |_| Some(partition.sessions_until(Offset::ZERO));
            let followed = follower::follow(&partition, epoch, &leader, sessions).await?;
            replica.partition.replace(followed.0);
            Ok(followed.1)
        })
    }

    fn take(
        &self,
        epoch: Epoch,
        committed: Offset,
        level: Durability,
        batches: Vec<Slice>,
    ) -> LocalBoxFuture<'static, Result<Position, FollowError>> {
        let replica = Rc::clone(&self.0);
        Box::pin(async move {
            Rc::clone(&replica).failure().await?;
            let batches: Vec<u8> = batches.iter().flat_map(|slice| slice.to_vec()).collect();
            replica.messages.set(replica.messages.get() + 1);
            replica.bytes.set(replica.bytes.get() + batches.len());
            let partition = replica.partition();
            let end = follower::append_from_leader(&partition, epoch, committed, level, &batches)?;
            replica.ends.borrow_mut().push(end);
            follower::wait_for_durability(&partition, end, level).await
        })
    }

    fn commit(
        &self,
        epoch: Epoch,
        committed: Offset,
        low: Offset,
    ) -> LocalBoxFuture<'static, Result<(), FollowError>> {
        let replica = Rc::clone(&self.0);
        Box::pin(async move {
            Rc::clone(&replica).failure().await?;
            replica.messages.set(replica.messages.get() + 1);
            time::sleep(TRIP).await;
            follower::commit(&replica.partition(), epoch, committed, low).await
        })
    }
}

/// Three replicas, of which the first leads epoch 2.
struct Bench {
    replicas: Vec<Rc<Replica>>,
    leading: LeaderHandle,
}

impl Bench {
    async fn open() -> Self {
        let mut replicas = Vec::new();
        for name in ["leader", "one", "two"] {
            replicas.push(Replica::open(name).await);
        }
        let leading = start_leader(&replicas, 0, Epoch::new(2));
        let bench = Self { replicas, leading };
        bench.until(EpochState::Established).await;
        time::sleep(SILENCE).await;
        for replica in &bench.replicas {
            replica.costs();
        }
        bench
    }

    async fn until(&self, state: EpochState) {
        loop {
            let changed = self.leading.changed();
            if self.leading.state() == state {
                return;
            }
            changed.await;
        }
    }

    /// Appends each record separately, and returns the responses to the producers.
    async fn append(&self, records: u64) -> Vec<Result<Appended, AppendError>> {
        self.append_with(Acks::Quorum, records).await
    }

    async fn append_with(&self, acks: Acks, records: u64) -> Vec<Result<Appended, AppendError>> {
        let (leader, sink) = (self.replicas[0].partition(), &self.replicas[0].sink);
        for number in 0..records {
            let mut builder = RowsBuilder::new(BuilderConfig::default());
            builder.push(&Record { value: Some(&[7; 100]), ..Record::default() }).unwrap();
            let batches = &builder.finish(None).unwrap();
            let (level, ticket) = (Durability::Synced, Ticket(number, 0));
            let wanted = PartitionAppendRequest {
                batches,
                is_verified: false,
                level,
                acks,
                expected_end: None,
                ticket,
            };
            assert_eq!(leader.append_with_ids(wanted, &mut NoIds), ImmediateAppendResult::Pending);
        }
        loop {
            let answered = sink.answered.listen();
            if sink.answers.borrow().len() as u64 == records {
                return sink.answers.take().into_values().collect();
            }
            answered.await;
        }
    }
}

/// Makes one of the three replicas the leader of `epoch`.
fn start_leader(replicas: &[Rc<Replica>], leader: usize, epoch: Epoch) -> LeaderHandle {
    let nodes = (0..3).map(NodeId::new);
    let leadership = Leadership {
        epoch,
        node: NodeId::new(leader as u64),
        quorums: vec![Quorum { replicas: nodes.clone().collect(), writes: 2 }],
        low: Offset::ZERO,
        drops_replica: false,
        failure_timeout: SILENCE,
    };
    let follower = |(node, replica): (NodeId, &Rc<Replica>)| {
        (node, Rc::new(Local(Rc::clone(replica))) as Rc<dyn Follower>)
    };
    let followers = nodes.zip(replicas).map(follower);
    let followers = followers.filter(|(node, _)| *node != leadership.node).collect();
    lead(replicas[leader].partition(), leadership, followers)
}

/// Runs a test on a simulated core.
fn on_core<F: Future<Output = ()> + 'static>(test: impl Fn(Bench) -> F + 'static) {
    let (sim, test) = (Simulation::new(1), Rc::new(test));
    let (node, is_done) = (sim.add_node("host"), Rc::new(Cell::new(false)));
    sim.boot(node, &MachineConfig::default(), |_core| {
        let (test, is_done) = (Rc::clone(&test), Rc::clone(&is_done));
        async move {
            test(Bench::open().await).await;
            is_done.set(true);
        }
    });
    sim.run_until(Duration::from_mins(5), || !sim.is_running(node));
    assert!(is_done.get(), "{:?}", sim.panics());
}

#[test]
fn one_append_or_a_thousand_at_once_are_one_message_and_one_sync_for_each_replica() {
    on_core(async |bench| {
        for records in [1, 1000] {
            let answers = bench.append(records).await;
            assert!(answers.iter().all(Result::is_ok), "{answers:?}");
            time::sleep(Duration::from_millis(20)).await;
            let bytes = bench.replicas[0].partition().stats().bytes;
            let sent = usize::try_from(bytes).unwrap() / (if records == 1 { 1 } else { 1001 });
            let sent = sent * usize::try_from(records).unwrap();
            let costs: Vec<_> = bench.replicas.iter().map(|replica| replica.costs()).collect();
            assert_eq!(costs, [(0, 0, 1), (1, sent, 1), (1, sent, 1)]);
            time::sleep(SILENCE).await;
            let messages = bench.replicas.iter().map(|replica| replica.messages.take());
            assert_eq!(messages.collect::<Vec<_>>(), [0, 1, 1], "the commit point");
            for replica in &bench.replicas {
                let marks = replica.partition().watermarks();
                assert_eq!(marks.high, marks.end);
                replica.costs();
            }
        }
        time::sleep(Duration::from_secs(20)).await;
        assert!(bench.replicas.iter().all(|replica| replica.messages.get() == 0), "it is idle");
    });
}

#[test]
fn a_replica_that_does_not_answer_holds_nobody_up_and_two_end_the_epoch() {
    on_core(async |bench| {
        bench.replicas[1].fails.replace(Some(FollowError::Unreachable));
        assert!(bench.append(3).await.iter().all(Result::is_ok));
        bench.replicas[2].fails.replace(Some(FollowError::Unreachable));
        let started = time::now();
        assert_eq!(bench.append(1).await, [Err(AppendError::NotLeader)]);
        assert!(time::now().since(started) < 2 * SILENCE);
        bench.until(EpochState::Ended).await;
    });
}

#[test]
fn an_answer_is_about_what_came_with_the_question() {
    on_core(async |bench| {
        assert!(bench.append(3).await.iter().all(Result::is_ok));
        time::sleep(Duration::from_millis(20)).await;
        let (replica, first) = (bench.replicas[1].partition(), Offset::new(1));
        let position =
            follower::wait_for_durability(&replica, first, Durability::Synced).await.unwrap();
        assert_eq!(position, Position { end: Offset::new(3), reached: first });
    });
}

#[test]
fn a_leader_that_hears_of_a_later_epoch_leads_no_more() {
    on_core(async |bench| {
        bench.replicas[1].partition().seal(Epoch::new(2)).await.unwrap();
        let answers = bench.append(1).await;
        // The other follower may have completed the quorum first.
        assert!(matches!(answers[..], [Ok(_) | Err(AppendError::NotLeader)]), "{answers:?}");
        bench.until(EpochState::Ended).await;
        assert!(!bench.replicas[0].partition().leads(Epoch::new(2)));
    });
}

#[test]
fn a_replica_that_comes_back_gets_what_it_lacks() {
    on_core(async |bench| {
        bench.replicas[1].fails.replace(Some(FollowError::Refused("its disk is full".to_owned())));
        assert!(bench.append(5).await.iter().all(Result::is_ok));
        time::sleep(Duration::from_mins(1)).await;
        bench.replicas[1].fails.take();
        bench.leading.retry_followers();
        time::sleep(Duration::from_millis(100)).await;
        let (leader, back) = (bench.replicas[0].partition(), bench.replicas[1].partition());
        assert_eq!(back.watermarks(), leader.watermarks());
    });
}

#[test]
fn a_leader_gives_up_if_its_records_are_damaged_that_a_quorum_lacks_and_cuts_them_for_the_next() {
    on_core(async |bench| {
        for replica in &bench.replicas[1..] {
            replica.fails.replace(Some(FollowError::Refused("its disk is full".to_owned())));
        }
        assert!(bench.append_with(Acks::Leader, 1).await[0].is_ok());
        let (damaged, others) = (&bench.replicas[0], &bench.replicas[1..]);
        damaged.partition().close().await;
        // Corrupt the batch body, which follows the header block, the commit mark and the batch header.
        let path = Path::new("/data/leader").join(segment_name(Offset::ZERO));
        blocking::write_over(&path, 4096 + 64 + 128 + 10, &[1; 4]).unwrap();
        damaged.partition.replace(Replica::open("leader").await.partition());
        for replica in others {
            drop(replica.fails.take());
        }

        let first = start_leader(&bench.replicas, 0, Epoch::new(3));
        while first.state() != EpochState::Ended {
            first.changed().await;
        }
        let _next = start_leader(&bench.replicas, 1, Epoch::new(4));
        time::sleep(SILENCE).await;
        let ends = bench.replicas.iter().map(|replica| replica.partition().watermarks().end);
        assert_eq!(ends.collect::<Vec<_>>(), [Offset::ZERO; 3]);
    });
}

#[test]
fn no_replica_ever_ends_within_an_append() {
    ship_long_appends(None);
    ship_long_appends(Some(Epoch::new(3)));
}

/// Checks the messages for appends that the leader has accepted, or that it has inherited when it leads `later_epoch`.
fn ship_long_appends(later_epoch: Option<Epoch>) {
    on_core(move |mut bench| async move {
        for replica in &bench.replicas[1..] {
            replica.fails.replace(Some(FollowError::Refused("its disk is full".to_owned())));
        }
        // Each append of these three batches exceeds the message size limit.
        let (value, mut batches) = (vec![7; 900_000], Vec::new());
        for _ in 0..3 {
            let mut builder = RowsBuilder::new(BuilderConfig::default());
            builder.push(&Record { value: Some(&value), ..Record::default() }).unwrap();
            batches.extend_from_slice(&builder.finish(None).unwrap());
        }
        let leader = bench.replicas[0].partition();
        for number in 0..5 {
            assert_eq!(
                leader.append(&batches, Durability::Synced, Ticket(number, 0)),
                ImmediateAppendResult::Pending
            );
            leader.wait_for_durability(leader.watermarks().end, Durability::Synced).await.unwrap();
        }
        if let Some(epoch) = later_epoch {
            leader.seal(Epoch::new(2)).await.unwrap();
            bench.leading = start_leader(&bench.replicas, 0, epoch);
        }
        bench.replicas[1].fails.take();
        bench.leading.retry_followers();
        while leader.committed() < Offset::new(15) {
            leader.stepped().await;
        }
        let ends: Vec<u64> = bench.replicas[1].ends.take().iter().map(|end| end.get()).collect();
        assert!(ends.len() >= 5 && ends.iter().all(|end| end % 3 == 0), "{ends:?}");
    });
}

/// Appends a batch of `records` records on the leader, and waits until it is committed.
async fn append_batch(bench: &Bench, records: u64) {
    let (leader, sink) = (bench.replicas[0].partition(), &bench.replicas[0].sink);
    let mut builder = RowsBuilder::new(BuilderConfig::default());
    for _ in 0..records {
        builder.push(&Record { value: Some(&[7; 100]), ..Record::default() }).unwrap();
    }
    let batch = builder.finish(None).unwrap();
    let answered = sink.answered.listen();
    assert_eq!(
        leader.append(&batch, Durability::Synced, Ticket(0, 0)),
        ImmediateAppendResult::Pending
    );
    answered.await;
    assert!(sink.answers.take().into_values().all(|answer| answer.is_ok()));
}

#[test]
fn a_replica_can_begin_where_the_log_was_truncated_within_a_batch() {
    on_core(async |bench| {
        bench.replicas[1].fails.replace(Some(FollowError::Refused("its disk is full".to_owned())));
        append_batch(&bench, 10).await;
        append_batch(&bench, 10).await;
        let low = Offset::new(15);
        bench.replicas[0].partition().truncate_before(low).await.unwrap();
        bench.replicas[1].fails.take();
        bench.leading.retry_followers();
        time::sleep(SILENCE).await;
        let (leader, back) = (bench.replicas[0].partition(), bench.replicas[1].partition());
        assert_eq!(back.watermarks(), leader.watermarks());
    });
}

#[test]
fn a_truncation_is_over_when_another_replica_has_made_it_and_a_later_leader_repeats_it() {
    on_core(async |bench| {
        append_batch(&bench, 10).await;
        let low = Offset::new(4);
        let others = &bench.replicas[1..];
        for other in others {
            other.fails.replace(Some(FollowError::Refused("its disk is full".to_owned())));
        }
        bench.leading.remove_before(low);
        time::sleep(SILENCE).await;
        let leader = bench.replicas[0].partition();
        assert_eq!(leader.watermarks().low, Offset::ZERO, "the next leader would have more");
        for other in others {
            drop(other.fails.take());
        }
        bench.leading.retry_followers();
        assert!(bench.leading.has_removed(low).await);
        let others = bench.replicas[1..].iter().map(|replica| replica.partition().watermarks().low);
        assert!(others.max() == Some(low), "not only the leader");
        time::sleep(SILENCE).await;

        let (next, low) = (bench.replicas[1].partition(), Offset::new(7));
        next.seal(Epoch::new(2)).await.unwrap();
        let leadership = Leadership {
            epoch: Epoch::new(3),
            node: NodeId::new(1),
            quorums: vec![Quorum { replicas: vec![NodeId::new(1)], writes: 1 }],
            low,
            drops_replica: false,
            failure_timeout: SILENCE,
        };
        let leading = lead(next.clone(), leadership, Vec::new());
        while !leading.is_serving() {
            leading.changed().await;
        }
        assert_eq!(next.watermarks().low, low);
    });
}

#[test]
fn a_leader_serves_once_a_quorum_is_without_the_records_that_it_lacks() {
    on_core(async |bench| {
        append_batch(&bench, 10).await;
        time::sleep(SILENCE).await;
        let low = Offset::new(4);
        bench.replicas[1].partition().follow_low(Epoch::new(2), low).await.unwrap();
        for replica in &bench.replicas {
            replica.partition().seal(Epoch::new(2)).await.unwrap();
        }
        let leading = start_leader(&bench.replicas, 1, Epoch::new(3));
        while !leading.is_serving() {
            leading.changed().await;
        }
        let lows = bench.replicas.iter().map(|replica| replica.partition().watermarks().low);
        assert!(lows.filter(|of_replica| *of_replica == low).count() > 1);
    });
}

#[test]
fn an_append_waits_for_the_replicas_that_it_asks_for() {
    on_core(async |bench| {
        // One replica rejects all batches but still responds, so the epoch continues.
        let is_full = || Some(FollowError::Refused("its disk is full".to_owned()));
        bench.replicas[1].fails.replace(is_full());
        assert!(bench.append_with(Acks::All, 1).await[0].is_ok(), "it does not keep up any more");
        bench.replicas[2].fails.replace(is_full());
        assert!(bench.append_with(Acks::Leader, 1).await[0].is_ok());
        assert_eq!(bench.replicas[0].partition().watermarks().high, Offset::new(1));
        for acks in [Acks::Quorum, Acks::All] {
            let waiting = time::timeout(SILENCE, bench.append_with(acks, 1)).await;
            assert!(waiting.is_err(), "{waiting:?}");
        }
    });
}

#[test]
fn all_replicas_that_keep_up_have_what_all_acknowledge() {
    on_core(async |bench| {
        for records in 1..20 {
            assert!(bench.append_with(Acks::All, 1).await[0].is_ok());
            let reached =
                bench.replicas.iter().map(|it| it.partition().reached(Durability::Synced));
            assert_eq!(reached.min(), Some(Offset::new(records)));
        }
    });
}

#[test]
fn a_leader_that_was_superseded_confirms_nothing_and_reads_share_their_questions() {
    on_core(async |bench| {
        assert!(bench.leading.confirm().await);
        bench.replicas[1].costs();
        let reads = (0..100).map(|_| bench.leading.confirm());
        assert!(join_all(reads).await.into_iter().all(|is_confirmed| is_confirmed));
        let rounds = bench.replicas[1].messages.get();
        assert!(rounds <= 2, "{rounds} for reads that began together");
        for replica in &bench.replicas[1..] {
            replica.partition().seal(Epoch::new(2)).await.unwrap();
        }
        // The leader has not noticed the seals, and would still serve reads up to its own commit point.
        assert_eq!(bench.leading.state(), EpochState::Established);
        assert!(!bench.leading.confirm().await);
    });
}

#[test]
fn a_follower_that_was_restarted_confirms_again_without_an_append() {
    on_core(async |bench| {
        bench.replicas[2].fails.replace(Some(FollowError::Unreachable));
        let restarted = &bench.replicas[1];
        restarted.partition().close().await;
        restarted.partition.replace(Replica::open("one").await.partition());
        while !bench.leading.confirm().await {
            time::sleep(Duration::from_millis(10)).await;
        }
    });
}
