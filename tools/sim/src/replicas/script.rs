//! The script that stands in for consensus and clients: it runs elections, appends and reads.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use pyralog_log::batch::{BuilderConfig, Items, Record, RowsBuilder};
use pyralog_log::durability::Durability;
use pyralog_log::ids::{Epoch, Offset};
use pyralog_log::partition::{History, PartitionReadResult, Ticket};
use pyralog_log::partition_file::Partition;
use pyralog_replication::epochs::{Command, Leaders, Leadership};
use pyralog_replication::follower;
use pyralog_replication::ids::NodeId;
use pyralog_replication::leader::{self, EpochState, FollowError, Follower, Position, lead};
use pyralog_replication::quorum::Quorum;
use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::note;
use pyralog_runtime::time;

use super::network::RemoteFollower;
use super::{Cluster, PARTITION, Process, REPLICAS, before};

/// The time for which the script waits for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(300);
/// The time for which a leader's calls to a follower must fail before the follower counts as unresponsive.
const FOLLOWER_TIMEOUT: Duration = Duration::from_millis(300);
/// The number of bytes to request in one read.
const READ_BYTES: usize = 64 << 10;
/// The maximum number of quorum sets in an epoch.
const QUORUMS_MAX: usize = 3;

/// Returns the node id of the replica at index `at`.
fn node(at: usize) -> NodeId {
    NodeId::new(at as u64)
}

/// Returns the index of a node's replica.
fn replica_index(node: NodeId) -> usize {
    usize::try_from(node.get()).expect("a handful")
}

/// Returns all replicas of these quorum sets.
fn members(quorums: &[Quorum]) -> BTreeSet<NodeId> {
    quorums.iter().flat_map(|quorum| quorum.replicas.iter().copied()).collect()
}

impl Cluster {
    /// Elects one leader after another. Stops once fault injection has ended and a leader has replicated all records to
    /// all replicas.
    pub(super) async fn script(self: Rc<Self>) {
        let (leader, quorums) = (node(0), vec![self.some_replicas()]);
        self.agree(Leadership {
            epoch: Epoch::new(1),
            leader,
            incarnation: 0,
            quorums,
            low: Offset::ZERO,
        });
        let mut late = None;
        loop {
            let chosen = match late.take() {
                Some(late) if !self.mesh.is_fault_free() && self.mesh.below(2) == 0 => Some(late),
                still_late => {
                    late = still_late;
                    self.elect().await
                }
            };
            if !self.mesh.is_fault_free() && self.mesh.below(4) == 0 {
                // Delay the election result. This simulates a Raft group that commits the result only after this
                // coordinator has given up. By then, another coordinator may already have chosen a leader.
                late = chosen;
            } else if let Some(chosen) = chosen
                && self.agree(chosen)
                && self.run_epoch(self.agreed()).await
                && self.check_final_logs().await
            {
                break;
            }
            time::sleep(Duration::from_millis(1 + self.mesh.below(20))).await;
        }
        self.finished.set(true);
    }

    /// Returns the leadership that the simulated Raft group has agreed on.
    fn agreed(&self) -> Leadership {
        self.epochs.borrow().get(PARTITION).expect("the script sets a leader at the start").clone()
    }

    /// Makes the simulated Raft group agree on a leader. Returns `false` if the leader's epoch is not the next one.
    fn agree(&self, leadership: Leadership) -> bool {
        let leaders = Leaders([(PARTITION, leadership)].into());
        self.changes(&Command::Begin { leaders })
    }

    fn changes(&self, command: &Command) -> bool {
        let changed = self.epochs.borrow_mut().apply(&command.encode());
        changed.expect("a command that this release encoded is valid")
    }

    /// Returns a random quorum set, usually of three replicas with a write quorum of two.
    fn some_replicas(&self) -> Quorum {
        let left_out = self.mesh.below(REPLICAS as u64 + 1);
        let replicas = (0..REPLICAS as u64).filter(|at| *at != left_out).map(NodeId::new);
        let replicas: Vec<NodeId> = replicas.collect();
        let writes = replicas.len() / 2 + 1;
        Quorum { replicas, writes }
    }

    /// Calls [`Mesh::call_node`](crate::mesh::Mesh::call_node) with a timeout.
    async fn call_with_timeout<T, F>(
        &self,
        at: usize,
        call: impl FnOnce(&Rc<Process>) -> F + 'static,
    ) -> Option<T>
    where
        T: 'static,
        F: Future<Output = T> + 'static,
    {
        time::timeout(RESPONSE_TIMEOUT, self.mesh.call_node(at, call)).await.ok()?
    }

    /// Seals the current epoch on the replicas, and chooses the most up-to-date one to lead the next epoch.
    async fn elect(self: &Rc<Self>) -> Option<Leadership> {
        let Leadership { epoch: last, quorums, .. } = self.agreed();
        let mut sealed = BTreeMap::new();
        for at in members(&quorums).into_iter().map(replica_index) {
            if self.cut_off() == Some(at) {
                continue;
            }
            let cluster = Rc::clone(self);
            let history = self.call_with_timeout(at, move |process| {
                let partition = process.partition();
                async move {
                    let history = follower::seal(&partition, last).await.ok()?;
                    let sealed = &mut cluster.model.borrow_mut().sealed[at];
                    *sealed = last.max(*sealed);
                    Some(history)
                }
            });
            if let Some(history) = history.await.flatten() {
                sealed.insert(node(at), history.rank());
            }
        }
        let is_sealed = |quorum: &Quorum| quorum.is_sealed(|node| sealed.contains_key(&node));
        let chosen = sealed.iter().max_by_key(|(_, rank)| (**rank, self.mesh.below(8)));
        let chosen = chosen.map(|(node, _)| *node);
        let leader = chosen.filter(|_| quorums.iter().all(is_sealed))?;
        let changes =
            !self.mesh.is_fault_free() && quorums.len() < QUORUMS_MAX && self.mesh.below(4) == 0;
        let newest = if changes { self.some_replicas() } else { quorums.last()?.clone() };
        let epoch = last.next()?;
        note(format!(
            "{leader} was chosen to lead epoch {epoch} with {newest:?}; sealed replicas: \
             {sealed:?}"
        ));
        Some(Leadership { epoch, leader, incarnation: 0, quorums: vec![newest], low: Offset::ZERO })
    }

    /// Makes a node start leading an epoch.
    async fn begin(self: &Rc<Self>, leadership: Leadership) -> Option<()> {
        let Leadership { epoch, leader: node, quorums, low, .. } = leadership;
        let cluster = Rc::clone(self);
        self.call_with_timeout(replica_index(node), move |process| {
            let follower = |other: NodeId| {
                let (cluster, from, at) =
                    (Rc::clone(&cluster), replica_index(node), replica_index(other));
                let remote = RemoteFollower { cluster, from, at };
                (other, Rc::new(remote) as Rc<dyn Follower>)
            };
            let others = members(&quorums).into_iter().filter(|member| *member != node);
            let followers = others.map(follower).collect();
            let leadership = leader::Leadership {
                epoch,
                node,
                quorums,
                drops_replica: false,
                low,
                failure_timeout: FOLLOWER_TIMEOUT,
            };
            let leading = lead(process.partition(), leadership, followers);
            process.leading.replace(Some((epoch, leading)));
            async {}
        })
        .await
    }

    /// Runs one epoch. Clients append and read, mostly on the leader and sometimes on another replica. Returns whether
    /// all replicas have all of the leader's records and have marked them as committed.
    async fn run_epoch(self: &Rc<Self>, leadership: Leadership) -> bool {
        let (epoch, leader) = (leadership.epoch, replica_index(leadership.leader));
        // Some leaders keep serving clients while they are partitioned from the other replicas. The network partition
        // starts either in the middle of the epoch or at its very start. If it starts at the very start, no other
        // replica learns of the epoch. The previous leader may stay partitioned.
        if self.mesh.below(4) == 0 {
            self.isolated.set(Some(leader));
        } else if self.isolated.get() == Some(leader) || self.mesh.below(2) == 0 {
            self.isolated.set(None);
        }
        if self.begin(leadership).await.is_none() {
            return false;
        }
        self.model.borrow_mut().epochs += 1;
        let cut_off_at = self.mesh.below(60);
        let (mut rounds, mut has_served) = (self.mesh.below(40), false);
        while rounds > 0 || self.mesh.is_fault_free() {
            rounds = rounds.saturating_sub(1);
            if rounds == cut_off_at {
                self.isolated.set(Some(leader));
            }
            if !self.mesh.is_fault_free() {
                let at = if self.mesh.below(10) == 0 {
                    self.mesh.below(REPLICAS as u64)
                } else {
                    leader as u64
                };
                for _ in 0..=self.mesh.below(4) {
                    self.append(usize::try_from(at).expect("a handful")).await;
                }
            }
            let reader = usize::try_from(self.mesh.below(REPLICAS as u64)).expect("a handful");
            self.read(if self.mesh.below(2) == 0 { leader } else { reader }).await;
            let state = self.call_with_timeout(leader, move |process| {
                let leading = process.leading.borrow();
                let state =
                    leading.as_ref().filter(|(of, _)| *of == epoch).map(|(_, it)| it.state());
                async move { state }
            });
            match state.await {
                None | Some(Some(EpochState::Starting)) => {}
                Some(None | Some(EpochState::Ended)) => return false,
                Some(Some(state)) => {
                    self.model.borrow_mut().served += u64::from(!has_served);
                    has_served = true;
                    if state == EpochState::Established {
                        self.changes(&Command::Establish { epochs: [(PARTITION, epoch)].into() });
                        if self.mesh.is_fault_free() && self.is_settled().await {
                            return true;
                        }
                    }
                }
            }
            time::sleep(Duration::from_millis(self.mesh.below(10))).await;
        }
        false
    }

    /// Returns whether all replicas have the same end offset and have committed everything up to it.
    async fn is_settled(&self) -> bool {
        let Leadership { leader, quorums, .. } = self.agreed();
        let mut ends = BTreeSet::new();
        for at in members(&quorums).into_iter().chain([leader]).map(replica_index) {
            let marks = self.call_with_timeout(at, |process| {
                let marks = process.partition().watermarks();
                async move { (marks.high, marks.end) }
            });
            let Some((high, end)) = marks.await else { return false };
            ends.extend([high, end]);
        }
        ends.len() == 1
    }

    /// Appends a record on the replica at index `at`, as a client would.
    async fn append(self: &Rc<Self>, at: usize) {
        let (number, len) = (self.mesh.below(u64::MAX), 16 + self.mesh.below(6_000));
        let mut value = vec![0; usize::try_from(len).expect("some thousands")];
        Rng::with_seed(number).fill(&mut value);
        let mut builder = RowsBuilder::new(BuilderConfig::default());
        builder
            .push(&Record { value: Some(&value), ..Record::default() })
            .expect("the record fits in a batch");
        let batch = builder.finish(None).expect("a record");
        let cluster = Rc::clone(self);
        let taken = self.call_with_timeout(at, move |process| {
            cluster.model.borrow_mut().pending.insert(number, value);
            // The result is delivered to the completion handler. A replica that is not the leader rejects the append.
            let _now = process.partition().append(&batch, Durability::Synced, Ticket(number, 0));
            async {}
        });
        taken.await; // `None` means that the outcome is unknown, as it can be for any client.
    }

    /// Reads the newest records from the replica at index `at`, as a client would.
    async fn read(self: &Rc<Self>, at: usize) {
        let cluster = Rc::clone(self);
        let read = self.call_with_timeout(at, move |process| {
            let process = Rc::clone(process);
            async move {
                let partition = process.partition();
                let high = partition.watermarks().high;
                if let Some((epoch, leading)) = &*process.leading.borrow()
                    && leading.is_serving()
                {
                    cluster.model.borrow_mut().observe_commit_point(*epoch, high);
                }
                let mut next = before(high, cluster.mesh.below(12));
                while next < high {
                    // An error means that the partition was closed for truncation in the meantime.
                    let Ok(read) = partition.read(next, READ_BYTES).await else { return };
                    let model = &mut *cluster.model.borrow_mut();
                    if read.next_offset == next {
                        let what = format!(
                            "replica {at} has committed up to {high}, but returns nothing at \
                             {next}"
                        );
                        model.record_violation(what);
                        return;
                    }
                    next = read.next_offset;
                    model.read(at, batches_read(&read));
                }
            }
        });
        read.await; // `None` means that nothing was read.
    }

    /// Makes a replica follow the leader of an epoch, and truncate the records that the leader does not have.
    pub(super) async fn follow(
        &self,
        at: usize,
        process: &Process,
        epoch: Epoch,
        leader: &History,
    ) -> Result<Position, FollowError> {
        let earlier = self.log(at, &process.partition()).await;
        let no_sessions = async |_| Some(process.partition().sessions_until(Offset::ZERO));
        let (partition, position) =
            follower::follow(&process.partition(), epoch, leader, no_sessions).await?;
        process.partition.replace(partition.clone());
        if let (Some(earlier), Some(now)) = (earlier, self.log(at, &partition).await) {
            let model = &mut *self.model.borrow_mut();
            let gone = earlier.into_iter().filter(|(offset, batch)| now.get(offset) != Some(batch));
            let known = model.truncated[at].len();
            model.truncated[at].extend(gone.map(|(_, batch)| batch));
            model.truncations += u64::from(model.truncated[at].len() > known);
        }
        Ok(position)
    }

    /// Checks the log of every replica at the end of the run. Returns `false` if a replica could not be read.
    async fn check_final_logs(self: &Rc<Self>) -> bool {
        for at in members(&self.agreed().quorums).into_iter().map(replica_index) {
            let cluster = Rc::clone(self);
            let compared = self.call_with_timeout(at, move |process| {
                let partition = process.partition();
                async move {
                    let log = cluster.log(at, &partition).await?;
                    cluster.model.borrow_mut().check_final_log(at, &log);
                    Some(())
                }
            });
            if compared.await.flatten().is_none() {
                return false;
            }
        }
        true
    }

    /// Reads the whole log of a replica, including uncommitted records.
    async fn log(&self, at: usize, partition: &Partition) -> Option<BTreeMap<Offset, Vec<u8>>> {
        let (mut next, mut log) = (Offset::ZERO, BTreeMap::new());
        while next < partition.watermarks().end {
            let read = partition.read_appended(next, READ_BYTES).await.ok()?;
            if read.next_offset == next {
                let what = format!("replica {at} returns nothing at {next}, below its end offset");
                self.model.borrow_mut().record_violation(what);
                return None;
            }
            next = read.next_offset;
            log.extend(batches_read(&read));
        }
        self.model.borrow_mut().check_no_truncated_batches(at, &log);
        Some(log)
    }
}

fn batches_read(read: &PartitionReadResult) -> BTreeMap<Offset, Vec<u8>> {
    read.slices.iter().flat_map(|slice| batches_of(slice)).collect()
}

/// Splits `stream` into its stored batches, each with its base offset.
pub(super) fn batches_of(stream: &[u8]) -> Vec<(Offset, Vec<u8>)> {
    let batches = Items::new(stream).batches().map(|batch| {
        let batch =
            batch.expect("a read returns whole batches").verify().expect("the batches are valid");
        (batch.header().owner.base_offset, batch.bytes().to_vec())
    });
    batches.collect()
}
