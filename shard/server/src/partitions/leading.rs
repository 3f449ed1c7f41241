//! The epochs that this node leads, each on the core that owns the partition, and the leaders' reports to the
//! coordinator.

use std::pin::pin;
use std::rc::Rc;

use futures_util::future::{Either, select};
use pyralog_cluster::{Directory, ServingNode};
use pyralog_log::durability::Durability;
use pyralog_log::ids::{Epoch, LogId, Offset, PartitionId};
use pyralog_log::manifest::EpochStart;
use pyralog_log::partition::History;
use pyralog_log::partition_file::Partition;
use pyralog_replication::epochs::Leadership;
use pyralog_replication::failover::Health;
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::leader::{EpochState, LeaderHandle, Position};
use pyralog_replication::multiraft::Proposal;
use pyralog_runtime::{Task, spawn};
use pyralog_wire::ReplicationMode;
use pyralog_wire::message::{EpochBegan, ReplicaDescription, ReplicaStatus};

use crate::metrics::ClusterSnapshot;
use crate::partitions::{OwnedPartition, Partitions, tiering};

/// An epoch that this core leads.
#[derive(Debug)]
pub(crate) struct LeaderEpoch {
    epoch: Epoch,
    leading: Rc<LeaderHandle>,
    _watch: Task<()>,
    /// The task that replicates signed checkpoints, for a log with proofs.
    _checkpoints: Option<Task<()>>,
}

impl LeaderEpoch {
    pub(crate) const fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.leading.is_serving()
    }

    pub(crate) fn leading(&self) -> Rc<LeaderHandle> {
        Rc::clone(&self.leading)
    }
}

impl Partitions {
    /// Returns whether this node executes the requests for one of this core's partitions.
    fn is_serving_node(&self, owned: &OwnedPartition) -> bool {
        let home = |directory: &Directory| directory.serving_node(owned.log(), owned.number());
        self.core.directory().is_none_or(|directory| home(directory) == ServingNode::Local)
    }

    /// Returns whether this node currently serves clients for a partition of this core. A new leader starts serving
    /// only after it has committed all records that earlier leaders committed. If it started before that, the high
    /// watermark could move backwards.
    pub(crate) fn serves(&self, owned: &OwnedPartition) -> bool {
        let is_ready = |directory: &Directory| {
            !directory.is_replicated(owned.log())
                || owned.led_epoch().as_ref().is_some_and(LeaderEpoch::is_serving)
        };
        self.is_serving_node(owned) && self.core.directory().is_none_or(is_ready)
    }

    /// Applies the new leadership of a partition, if this core has a replica of it or needs one.
    pub(crate) fn leader_changed(self: &Rc<Self>, key: PartitionKey) {
        if let Some(owned) = self.get(key.log, key.partition) {
            self.update_leadership(&owned);
            self.waiting.notify_leader_change(key.log, key.partition);
            self.remove_moved_replicas([owned]);
        } else {
            self.open_unassigned_replica(key);
        }
        // Wake the requests that are waiting for a leader.
        self.core.notify_capacity_released();
    }

    /// Applies a change of the members' health. `concerns_standby` means that this node is or was on standby.
    pub(crate) fn health_changed(self: &Rc<Self>, returned: &[NodeId], concerns_standby: bool) {
        for owned in self.all() {
            if let Some(leading) = owned.led_epoch().as_ref().map(LeaderEpoch::leading) {
                for node in returned {
                    leading.follower_returned(*node);
                }
            }
            if concerns_standby {
                self.update_leadership(&owned);
            }
            self.waiting.notify_leader_change(owned.log(), owned.number());
        }
        self.core.notify_capacity_released();
    }

    /// Starts or stops leading one of this core's partitions, according to its current leadership.
    pub(crate) fn update_leadership(self: &Rc<Self>, owned: &Rc<OwnedPartition>) {
        let Some(cluster) = &self.core.cluster else { return };
        let directory = &cluster.directory;
        self.pass_objects_to_partition(owned);
        let key = owned.key();
        let is_mine = |it: &Leadership| {
            it.leader == directory.local_node && it.incarnation == directory.incarnation
        };
        let Some(leadership) = directory.leadership(key).filter(is_mine) else {
            owned.set_led_epoch(None);
            return self.events.leadership_checked(None);
        };
        let epoch = leadership.epoch;
        let current =
            owned.led_epoch().as_ref().filter(|it| it.epoch == epoch).map(LeaderEpoch::leading);
        if let Some(leading) = current {
            if leading.is_serving() && directory.has_handed_over(key, directory.local_node) {
                leading.give_up();
            }
            return self.events.leadership_checked(None);
        }
        match owned.partition() {
            Ok(partition) => {
                let leading = Rc::new(cluster.lead(key, partition.clone(), &leadership));
                let checkpoints = partition.tree_status().map(|_tree| {
                    cluster.lead_checkpoints(key, epoch, partition.clone(), Rc::clone(&leading))
                });
                let watch = watch(Rc::clone(self), key, epoch, Rc::clone(&leading), partition);
                let watch = spawn(watch);
                let led = LeaderEpoch { epoch, leading, _watch: watch, _checkpoints: checkpoints };
                owned.set_led_epoch(Some(led));
                self.apply_replication_mode(owned);
                self.events.leadership_checked(Some(owned));
            }
            Err(error) => {
                tracing::error!(partition = %key, %epoch, %error, "cannot become the partition's leader");
                self.report(key, epoch, false);
            }
        }
    }

    /// Passes the replication mode of a partition's log to its leader, if this node leads it.
    pub(crate) fn apply_replication_mode(&self, owned: &OwnedPartition) {
        if let Some(led) = &*owned.led_epoch() {
            let mode = ReplicationMode::of_log(self.core.catalog.borrow().properties(owned.log()));
            led.leading.set_chain(mode == ReplicationMode::Chain);
        }
    }

    /// Wakes the requests that are waiting for the leader of a partition.
    fn wake_leader_waiters(&self, key: PartitionKey) {
        if let Some(owned) = self.get(key.log, key.partition) {
            self.note_epoch_joined(&owned);
            self.waiting.notify_leader_change(owned.log(), owned.number());
        }
        self.core.notify_capacity_released();
    }

    fn report(&self, key: PartitionKey, epoch: Epoch, is_led: bool) {
        let report =
            if is_led { Proposal::Established { epoch } } else { Proposal::GivenUp { epoch } };
        // The report is repeated until it has taken effect, even if the partition has no coordinator yet.
        self.core.member().propose(key, report).ok();
    }

    /// Makes the partitions that this core leads retry their unresponsive replicas, because a node may have come back.
    pub(crate) fn retry_followers(&self) {
        for owned in self.all() {
            owned.led_epoch().iter().for_each(|led| led.leading.retry_followers());
        }
    }

    /// Returns the progress of the replicas for each partition of a log that this core leads.
    pub(crate) fn progress_of(&self, log: LogId) -> Vec<(PartitionId, Vec<ReplicaStatus>)> {
        let owned = self.of_log(log).into_iter().filter(|owned| self.is_serving_node(owned));
        let progress = owned.filter_map(|owned| {
            let partition = owned.partition().ok()?;
            let end = partition.watermarks().end;
            let reached = partition.reached(owned.config().durability);
            let me = ReplicaStatus { node: self.core.identity.node_id, end, reached };
            let led = owned.led_epoch();
            let others = led.iter().flat_map(|led| led.leading.progress());
            let others = others.map(|(node, at)| ReplicaStatus {
                node: node.get(),
                end: at.end,
                reached: at.reached,
            });
            Some((owned.number(), others.chain([me]).collect()))
        });
        progress.collect()
    }

    /// Describes this node's replica of a partition, if this core owns it.
    pub(crate) fn describe_replica(&self, key: PartitionKey) -> Option<ReplicaDescription> {
        let owned = self.get(key.log, key.partition)?;
        let lost = || self.has_lost_state(&owned).then(|| "it has lost state".to_owned());
        let node = self.core.identity.node_id;
        let problem = owned.failure().or_else(lost).unwrap_or_default();
        let Ok(partition) = owned.partition() else {
            return Some(ReplicaDescription { node, problem, ..ReplicaDescription::default() });
        };
        let History { epochs, low, end, .. } = partition.history();
        let began = |it: EpochStart| EpochBegan { epoch: it.epoch, start: it.start };
        Some(ReplicaDescription {
            node,
            epochs: epochs.into_iter().map(began).collect(),
            low,
            committed: partition.committed(),
            synced: partition.reached(Durability::Synced),
            end,
            damaged_ranges: u32::try_from(partition.damaged_ranges().len()).unwrap_or(u32::MAX),
            problem,
        })
    }

    /// Returns this core's replication metrics, or `None` on a standalone node.
    pub(crate) fn cluster_snapshot(&self) -> Option<ClusterSnapshot> {
        let cluster = self.core.cluster.as_ref()?;
        let directory = &cluster.directory;
        let groups = cluster.group_counts();
        let mut found = ClusterSnapshot {
            raft_groups: groups.all as u64,
            raft_groups_led: groups.led as u64,
            raft_groups_active: groups.active as u64,
            ..ClusterSnapshot::default()
        };
        for owned in self.all() {
            let PartitionKey { log, partition: number } = owned.key();
            if !directory.is_replicated(log) {
                continue;
            }
            match directory.serving_node(log, number) {
                ServingNode::Remote(_) => found.followed += 1,
                ServingNode::NoLeader | ServingNode::Unknown => found.without_leader += 1,
                ServingNode::Local => {
                    found.led += 1;
                    found.moving += u64::from(directory.moving_from(owned.key()).is_some());
                    let end = owned.partition().map_or(Offset::ZERO, |it| it.watermarks().end);
                    let missing = |(_, at): (_, Position)| end.get().saturating_sub(at.end.get());
                    let led = owned.led_epoch();
                    let others = led.iter().flat_map(|led| led.leading.progress());
                    found.missing_records += others.map(missing).sum::<u64>();
                }
            }
        }

        for (node, _) in directory.members().all_by_slot() {
            let is_reached = node == directory.local_node
                || matches!(cluster.links.health(node), Health::Alive { .. });
            found.nodes_reached += u64::from(is_reached);
            found.nodes_missing += u64::from(!is_reached);
        }
        Some(found)
    }
}

/// Watches the state of an epoch, and notifies waiting requests and the coordinator of changes.
async fn watch(
    partitions: Rc<Partitions>,
    key: PartitionKey,
    epoch: Epoch,
    leading: Rc<LeaderHandle>,
    partition: Partition,
) {
    let directory = &partitions.core.member().directory;
    loop {
        let changed = leading.changed();
        match leading.state() {
            EpochState::Starting => {}
            EpochState::Serving => {
                partitions.wake_leader_waiters(key);
                spawn(tiering::introduce_objects(Rc::clone(&partitions), key)).detach(); // The task ends when the replicas have the list of the partition's objects, or when the epoch ends.
            }
            // This node was chosen as leader despite being on standby, because no other replica had all records. Other
            // replicas now have all records, so give up the leadership.
            EpochState::Established if directory.has_handed_over(key, directory.local_node) => {
                leading.give_up();
            }
            EpochState::Established => {
                partitions.wake_leader_waiters(key);
                // Delay the report until a signed checkpoint is published, because the partition's previous replicas
                // may be the only nodes that have the newest checkpoint.
                match select(pin!(partition.until_checkpoint_published()), changed).await {
                    Either::Left(((), changed)) => {
                        partitions.report(key, epoch, true);
                        changed.await;
                    }
                    Either::Right(_) => {}
                }
                continue;
            }
            EpochState::Ended => return partitions.report(key, epoch, false),
        }
        changed.await;
    }
}
