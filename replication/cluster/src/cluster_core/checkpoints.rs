//! Replicates signed checkpoints from the core that leads a partition. Clients see a checkpoint only after a majority
//! of replicas has stored it.
//!
//! A new leader that queries a majority of replicas therefore finds every signed checkpoint that a client may have
//! seen. See [`Partition::lead_checkpoints`].

use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{LocalBoxFuture, pending, select};
use futures_util::stream::FuturesUnordered;
use pyralog_links::LinkError;
use pyralog_log::backoff::Backoff;
use pyralog_log::ids::Epoch;
use pyralog_log::limits::MERKLE_NODES_READ_MAX;
use pyralog_log::merkle::{NODE_BYTES, Node};
use pyralog_log::partition_file::Partition;
use pyralog_log::proof::Stated;
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::leader::LeaderHandle;
use pyralog_runtime::{Class, Task, spawn_into, time};
use pyralog_wire::Response;
use pyralog_wire::message::{CopyTree, KeepCheckpoint};

use super::ClusterCore;

/// The backoff between failed calls.
pub(crate) const BACKOFF: Backoff =
    Backoff { min: Duration::from_millis(10), max: Duration::from_secs(5) };
/// Failures are logged only once the backoff reaches this value, because a few failures are normal during an election.
pub(crate) const BACKOFF_LOGGED: Duration = Duration::from_secs(1);

/// The replicas that responded, each with its newest signed checkpoint.
type ReplicaCheckpoints = BTreeMap<NodeId, Option<Stated>>;
type PendingCheckpointCalls = FuturesUnordered<LocalBoxFuture<'static, (NodeId, Option<Stated>)>>;

/// The replicas of a partition that this core leads in one epoch.
struct CheckpointReplicator {
    core: Rc<ClusterCore>,
    key: PartitionKey,
    epoch: Epoch,
}

impl ClusterCore {
    /// Starts the task that creates and replicates the signed checkpoints of an epoch that this core leads.
    pub fn lead_checkpoints(
        self: &Rc<Self>,
        key: PartitionKey,
        epoch: Epoch,
        partition: Partition,
        leading: Rc<LeaderHandle>,
    ) -> Task<()> {
        let replicas = CheckpointReplicator { core: Rc::clone(self), key, epoch };
        spawn_into(Class::Replication, lead(replicas, partition, leading))
    }

    /// Starts copying the missing nodes of a replica's Merkle tree from its leader.
    pub fn spawn_tree_copy(self: &Rc<Self>, replica: Partition, key: PartitionKey) {
        let leader = self.directory.leadership(key).map(|leadership| leadership.leader);
        let Some(from) = leader.filter(|leader| *leader != self.directory.local_node) else {
            return;
        };
        let core = Rc::clone(self);
        let copying = async move { copy_tree(&core, &replica, key, from).await };
        spawn_into(Class::Background, copying).detach(); // Ends with the partition.
    }
}

/// Creates and replicates the signed checkpoints of an epoch until the future is dropped.
async fn lead(replicas: CheckpointReplicator, partition: Partition, leading: Rc<LeaderHandle>) {
    loop {
        let changed = leading.changed();
        if leading.is_serving() {
            break;
        }
        changed.await;
    }
    let epoch = replicas.epoch;
    replicas.resume_checkpoints(&partition).await;
    let mut asked = PendingCheckpointCalls::new();
    loop {
        let made = {
            // While waiting for the next signed checkpoint, keep sending the previous checkpoint to the slower
            // replicas.
            let slower = async {
                while asked.next().await.is_some() {}
                pending().await
            };
            select(pin!(partition.made_checkpoint(epoch)), pin!(slower)).await.factor_first().0
        };
        asked = replicas.call_other_replicas(Some(&made));
        replicas
            .wait_for_majority(&mut asked, ReplicaCheckpoints::from([(replicas.me(), Some(made))]))
            .await;
        partition.publish_replicated_checkpoint(epoch, &made);
    }
}

impl CheckpointReplicator {
    fn me(&self) -> NodeId {
        self.core.directory.local_node
    }

    /// Makes the partition's signed checkpoints continue from the newest checkpoint that a client may have seen.
    async fn resume_checkpoints(&self, partition: &Partition) {
        let own = partition.kept_checkpoint(self.epoch).await;
        // If the local checkpoint file is corrupt, this replica does not count toward the majority.
        let own = own.map(|kept| (self.me(), kept)).into_iter().collect();
        let kept = self.wait_for_majority(&mut self.call_other_replicas(None), own).await;
        let known = kept.values().flatten().map(|kept| *kept.checkpoint());
        let before = known.max_by_key(|checkpoint| checkpoint.time);
        if let Err(error) = partition.lead_checkpoints(self.epoch, before) {
            tracing::debug!(partition = %self.key, %error, "cannot create signed checkpoints");
        }
        for (attempt, from) in (1..).zip(self.others().iter().cycle()) {
            if !partition.is_missing_nodes() {
                return;
            }
            copy_tree(&self.core, partition, self.key, *from).await;
            time::sleep(BACKOFF.delay_without_jitter(attempt)).await;
        }
    }

    /// Returns the nodes that have the other replicas.
    fn others(&self) -> Vec<NodeId> {
        let leadership = self.core.directory.leadership(self.key);
        let quorums = leadership.into_iter().flat_map(|it| it.quorums);
        let mut nodes: Vec<NodeId> = quorums.flat_map(|quorum| quorum.replicas).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes.retain(|node| *node != self.me());
        nodes
    }

    /// Sends a signed checkpoint to all other replicas. With `None`, requests each replica's newest checkpoint instead.
    /// Each call is retried until it succeeds.
    fn call_other_replicas(&self, stated: Option<&Stated>) -> PendingCheckpointCalls {
        self.others().into_iter().map(|node| self.call_one_replica(node, stated)).collect()
    }

    fn call_one_replica(
        &self,
        node: NodeId,
        stated: Option<&Stated>,
    ) -> LocalBoxFuture<'static, (NodeId, Option<Stated>)> {
        let core = Rc::clone(&self.core);
        let PartitionKey { log, partition } = self.key;
        let checkpoint = stated.map_or_default(Stated::encode);
        let keep = KeepCheckpoint { log, partition, epoch: self.epoch, checkpoint };
        Box::pin(async move {
            let mut attempt = 0;
            loop {
                attempt += 1;
                let pause = BACKOFF.delay_without_jitter(attempt);
                let problem = match core.links.call(node, keep.clone().into(), Vec::new()).await {
                    Ok(reply) => match decode(&reply.response) {
                        Ok(kept) => return (node, kept),
                        Err(problem) => Some(problem),
                    },
                    Err(LinkError::Refused(error)) => Some(error.to_string()),
                    // An unreachable node is logged elsewhere.
                    Err(LinkError::Unreachable(_) | LinkError::Lost(_)) => None,
                };
                let leadership = core.directory.leadership(PartitionKey { log, partition });
                if leadership.is_some_and(|it| !it.involves(node)) {
                    return (node, None); // The replica has moved to another node.
                }
                if let Some(problem) = problem.filter(|_| pause >= BACKOFF_LOGGED) {
                    tracing::warn!(%log, %partition, %node, problem, "a replica did not store a signed checkpoint; will retry");
                }
                time::sleep(pause).await;
            }
        })
    }

    /// Waits until a majority of every quorum set has responded.
    async fn wait_for_majority(
        &self,
        asked: &mut PendingCheckpointCalls,
        mut kept: ReplicaCheckpoints,
    ) -> ReplicaCheckpoints {
        while !self.has_checkpoint_majority(&kept) {
            match asked.next().await {
                Some((node, stated)) => drop(kept.insert(node, stated)),
                // All calls have finished without a majority. This means that a new epoch has changed the replicas, so
                // this task is about to be dropped.
                None => pending().await,
            }
        }
        kept
    }

    /// A removed node never responds. If an operator has removed a majority of a set, the remaining replicas must do.
    fn has_checkpoint_majority(&self, kept: &ReplicaCheckpoints) -> bool {
        let members = self.core.directory.members();
        let is_accounted_for =
            |node: &NodeId| kept.contains_key(node) || members.removed().contains(node);
        let leadership = self.core.directory.leadership(self.key);
        leadership.is_some_and(|leadership| {
            leadership.quorums.iter().all(|quorum| {
                let count = quorum.replicas.iter().filter(|node| kept.contains_key(*node)).count();
                2 * count > quorum.replicas.len() || quorum.replicas.iter().all(is_accounted_for)
            })
        })
    }
}

/// Decodes the signed checkpoint in a response, if it has one.
fn decode(response: &Response) -> Result<Option<Stated>, String> {
    let checkpoint = match response {
        Response::KeepCheckpoint(kept) => &kept.checkpoint,
        Response::CopyTree(copied) => &copied.checkpoint,
        _ => return Err("the response does not match the request".into()),
    };
    let stated = (!checkpoint.is_empty()).then(|| Stated::decode(checkpoint));
    stated.transpose().map_err(|error| error.to_string())
}

/// Copies the missing nodes of a replica's Merkle tree from another cluster node.
async fn copy_tree(core: &ClusterCore, replica: &Partition, key: PartitionKey, from: NodeId) {
    let read = async |from_node: u64| {
        let count = u32::try_from(MERKLE_NODES_READ_MAX).expect("16384");
        let PartitionKey { log, partition } = key;
        let copy = CopyTree { log, partition, from_node, count };
        let reply = core.links.call(from, copy.into(), Vec::new()).await;
        let reply = reply.inspect_err(
            |error| tracing::debug!(%key, %from, %error, "cannot fetch Merkle tree nodes"),
        );
        let reply = reply.ok()?; // The error is logged above, and the copy is retried.
        let nodes = reply.payload.as_chunks::<NODE_BYTES>().0.iter().map(Node::decode).collect();
        Some((decode(&reply.response).ok()??, nodes)) // The copy is also retried after a decoding error.
    };
    if let Err(error) = replica.copy_tree(read).await {
        tracing::warn!(partition = %key, %from, %error, "cannot copy the nodes of a Merkle tree; will retry");
    }
}
