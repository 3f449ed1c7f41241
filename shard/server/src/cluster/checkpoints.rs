//! Checkpoints of partitions with replicas, on the core that leads them: clients hear of one once most replicas keep it.
//!
//! So a new leader that asks most replicas learns of every checkpoint that a client can have seen. See [`Partition::lead_checkpoints`].

use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{LocalBoxFuture, pending, select};
use futures_util::stream::FuturesUnordered;
use pyralog_log::ids::Epoch;
use pyralog_log::limits::MERKLE_NODES_READ_MAX;
use pyralog_log::merkle::{NODE_BYTES, Node};
use pyralog_log::partition_file::Partition;
use pyralog_log::proof::{NodeKey, Stated};
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::leader::Leading;
use pyralog_runtime::{Class, spawn_into, time};
use pyralog_wire::Response;
use pyralog_wire::message::{CopyTree, HandOverKey, KeepCheckpoint};

use super::Cluster;
use crate::links::LinkError;
use crate::shard::Shard;

/// Pause after the first call that failed. It doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The pause from which on failures are in the log: an election causes some.
const PAUSE_TOLD: Duration = Duration::from_secs(1);

/// Replicas that answered, with the newest checkpoint that each keeps.
type Kept = BTreeMap<NodeId, Option<Stated>>;
type Asked = FuturesUnordered<LocalBoxFuture<'static, (NodeId, Option<Stated>)>>;

/// The replicas of a partition that this core leads in an epoch.
pub(super) struct Replicas {
    pub(super) shard: Rc<Shard>,
    pub(super) key: PartitionKey,
    pub(super) epoch: Epoch,
}

/// Makes the checkpoints of an epoch, until it is dropped.
pub(super) async fn lead(replicas: Replicas, partition: Partition, leading: Rc<Leading>) {
    loop {
        let changed = leading.changed();
        if leading.is_serving() {
            break;
        }
        changed.await;
    }
    let epoch = replicas.epoch;
    replicas.go_on(&partition).await;
    let mut asked = Asked::new();
    loop {
        let made = {
            // Meanwhile the slower replicas get the one before.
            let slower = async {
                while asked.next().await.is_some() {}
                pending().await
            };
            select(pin!(partition.made_checkpoint(epoch)), pin!(slower)).await.factor_first().0
        };
        asked = replicas.ask(Some(&made));
        replicas.most(&mut asked, Kept::from([(replicas.me(), Some(made))])).await;
        partition.tell_checkpoint(epoch, &made);
    }
}

impl Replicas {
    fn me(&self) -> NodeId {
        self.shard.directory().me
    }

    /// Has the partition go on behind the newest checkpoint that a client can have seen.
    async fn go_on(&self, partition: &Partition) {
        let own = partition.kept_checkpoint(self.epoch).await;
        // Err: its file is damaged, so it does not count.
        let own = own.map(|kept| (self.me(), kept)).into_iter().collect();
        let kept = self.most(&mut self.ask(None), own).await;
        let known = kept.values().flatten().map(|kept| *kept.checkpoint());
        let before = known.max_by_key(|checkpoint| checkpoint.time);
        if let Err(error) = partition.lead_checkpoints(self.epoch, before) {
            tracing::debug!(partition = %self.key, %error, "makes no checkpoints");
        }
        let mut pause = PAUSE_MIN;
        for from in self.others().iter().cycle() {
            if !partition.lacks_nodes() {
                return;
            }
            copy_tree(&self.shard, partition, self.key, *from).await;
            time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// The nodes that have the other replicas.
    fn others(&self) -> Vec<NodeId> {
        let leadership = self.shard.directory().leadership(self.key);
        let quorums = leadership.into_iter().flat_map(|it| it.quorums);
        let mut nodes: Vec<NodeId> = quorums.flat_map(|quorum| quorum.replicas).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes.retain(|node| *node != self.me());
        nodes
    }

    /// Has all other replicas keep a checkpoint, or say which one they keep. Each is asked until it answers.
    fn ask(&self, stated: Option<&Stated>) -> Asked {
        self.others().into_iter().map(|node| self.ask_one(node, stated)).collect()
    }

    fn ask_one(
        &self,
        node: NodeId,
        stated: Option<&Stated>,
    ) -> LocalBoxFuture<'static, (NodeId, Option<Stated>)> {
        let (shard, PartitionKey { log, partition }) = (Rc::clone(&self.shard), self.key);
        let checkpoint = stated.map(Stated::encode).unwrap_or_default();
        let keep = KeepCheckpoint { log, partition, epoch: self.epoch, checkpoint };
        Box::pin(async move {
            let links = shard.links.as_ref().expect("the node belongs to a cluster");
            let mut pause = PAUSE_MIN;
            loop {
                let problem = match links.call(node, keep.clone().into(), Vec::new()).await {
                    Ok(reply) => match decode(&reply.response) {
                        Ok(kept) => return (node, kept),
                        Err(problem) => Some(problem),
                    },
                    Err(LinkError::Refused(error)) => Some(error.to_string()),
                    // The log says elsewhere that the node is away.
                    Err(LinkError::Unreachable(_) | LinkError::Lost(_)) => None,
                };
                if let Some(problem) = problem.filter(|_| pause >= PAUSE_TOLD) {
                    tracing::warn!(%log, %partition, %node, problem, "a replica keeps no checkpoint; will retry");
                }
                time::sleep(pause).await;
                pause = (pause * 2).min(PAUSE_MAX);
            }
        })
    }

    /// Waits until most replicas of every quorum set have answered.
    async fn most(&self, asked: &mut Asked, mut kept: Kept) -> Kept {
        while !self.are_most(&kept) {
            match asked.next().await {
                Some((node, stated)) => drop(kept.insert(node, stated)),
                // Another epoch has other replicas. This one is about to end.
                None => pending().await,
            }
        }
        kept
    }

    fn are_most(&self, kept: &Kept) -> bool {
        let leadership = self.shard.directory().leadership(self.key);
        leadership.is_some_and(|leadership| {
            leadership.quorums.iter().all(|quorum| {
                let count = quorum.replicas.iter().filter(|node| kept.contains_key(*node)).count();
                2 * count > quorum.replicas.len()
            })
        })
    }
}

/// The checkpoint in an answer, if there is one.
fn decode(response: &Response) -> Result<Option<Stated>, String> {
    let checkpoint = match response {
        Response::KeepCheckpoint(kept) => &kept.checkpoint,
        Response::CopyTree(copied) => &copied.checkpoint,
        _ => return Err("it answers another question".into()),
    };
    let stated = (!checkpoint.is_empty()).then(|| Stated::decode(checkpoint));
    stated.transpose().map_err(|error| error.to_string())
}

/// Has a replica take over what its tree lacks from another node.
pub(crate) async fn copy_tree(shard: &Shard, replica: &Partition, key: PartitionKey, from: NodeId) {
    let Some(links) = &shard.links else { return };
    let read = async |from_node: u64| {
        let count = u32::try_from(MERKLE_NODES_READ_MAX).expect("16384");
        let PartitionKey { log, partition } = key;
        let copy = CopyTree { log, partition, from_node, count };
        let reply = links.call(from, copy.into(), Vec::new()).await;
        let reply = reply.inspect_err(|error| tracing::debug!(%key, %from, %error, "no nodes"));
        let reply = reply.ok()?; // it is in the log, and tried again
        let nodes = reply.payload.as_chunks::<NODE_BYTES>().0.iter().map(Node::decode).collect();
        Some((decode(&reply.response).ok()??, nodes)) // Err: as above
    };
    if let Err(error) = replica.copy_tree(read).await {
        tracing::warn!(partition = %key, %from, %error, "cannot take over the nodes of a tree; will retry");
    }
}

/// As [`copy_tree`], beside whatever else happens.
pub(crate) fn begin_to_copy(shard: &Rc<Shard>, replica: &Partition, key: PartitionKey) {
    let leader = shard.directory().leadership(key).map(|leadership| leadership.leader);
    let Some(from) = leader.filter(|leader| *leader != shard.directory().me) else { return };
    let (shard, replica) = (Rc::clone(shard), replica.clone());
    let copying = async move { copy_tree(&shard, &replica, key, from).await };
    spawn_into(Class::Background, copying).detach(); // ends with the partition
}

impl Cluster {
    /// The key that the cluster signs with, from any other member. This node has just joined, and takes part once it has the key.
    pub(crate) async fn ask_for_key(&self) -> NodeKey {
        self.meet();
        let mut pause = PAUSE_MIN;
        loop {
            let members = self.first.borrow().members.clone();
            for to in
                members.iter().map(|it| NodeId::new(it.node)).filter(|to| *to != self.host.node)
            {
                let problem = match self.links.call(to, HandOverKey {}.into(), Vec::new()).await {
                    Ok(reply) => match reply.response {
                        Response::HandOverKey(key) => match NodeKey::decode(&key.file) {
                            Ok(key) => return key,
                            Err(error) => error.to_string(),
                        },
                        _ => "it answers another question".into(),
                    },
                    Err(error) => error.to_string(),
                };
                if pause >= PAUSE_TOLD {
                    tracing::warn!(node = %to, problem, "no key to sign with yet; will retry");
                }
            }
            time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }
}
