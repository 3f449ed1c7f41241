//! What every core of a member knows of its cluster: the members, where partitions are, and who leads them.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use futures_util::future::join_all;
use hashbrown::HashMap;
use pyralog_log::ids::{LogId, PartitionId};
use pyralog_log::tier::AgreedObjects;
use pyralog_replication::epochs::Leadership;
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::members::Members;
use pyralog_wire::message::{LogRoute, ShardAddress};
use pyralog_wire::{Request, Response};

use super::endpoints::Endpoints;
use super::{HealthView, Reign};
use crate::catalog::LogEntry;
use crate::limits::SHARDS_MAX;
use crate::links::LinkError;
use crate::ownership;
use crate::partitions::Owned;
use crate::shard::{Shard, shard_number};

/// Partitions and who leads them now; `None` if their log was deleted.
pub(crate) type Led = Vec<(PartitionKey, Option<Leadership>)>;

/// A core's view of the cluster.
#[derive(Debug)]
pub(crate) struct Directory {
    pub(crate) me: NodeId,
    pub(crate) life: u64,
    /// The Kafka and Redis addresses and the health of the members.
    pub(crate) endpoints: RefCell<Endpoints>,
    members: RefCell<Members>,
    leaders: RefCell<HashMap<PartitionKey, Leadership>>,
    /// What the partitions of this core have in the object store.
    objects: RefCell<HashMap<PartitionKey, Rc<AgreedObjects>>>,
    view: RefCell<HealthView>,
    /// Which replica is asked next of a partition whose leader this node does not know.
    turn: Cell<usize>,
}

/// Which node carries out what concerns a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Home {
    /// This one.
    Here,
    /// That one.
    Node(NodeId),
    /// None at the moment: a leader is being chosen.
    Nobody,
    /// This node cannot know: it is cut off from the others, or on standby.
    Unknown,
}

impl Directory {
    pub(crate) fn new(me: NodeId, life: u64) -> Self {
        Self {
            me,
            life,
            endpoints: RefCell::default(),
            members: RefCell::default(),
            leaders: RefCell::default(),
            objects: RefCell::default(),
            view: RefCell::default(),
            turn: Cell::default(),
        }
    }

    pub(crate) fn members(&self) -> Ref<'_, Members> {
        self.members.borrow()
    }

    pub(crate) fn replace_members(&self, members: Members) {
        self.members.replace(members);
    }

    /// Applies a change that group 0 has agreed on.
    ///
    /// # Panics
    /// If this release does not know it. The node must not go on, because the others have applied it.
    pub(crate) fn change_members(&self, command: &[u8]) {
        let applied = self.members.borrow_mut().apply(command);
        applied
            .expect("a member knows all changes of members: start the release of the other nodes");
    }

    /// Notes where the partitions of a new log are.
    ///
    /// # Panics
    /// As [`Directory::change_members`].
    pub(crate) fn place(&self, log: LogId, place: &[u8]) {
        self.members
            .borrow_mut()
            .put(log, place)
            .expect("a member knows all places: start the release of the other nodes");
    }

    /// Whether this node has a replica of the partition, or all of it.
    pub(crate) fn keeps(&self, log: LogId, partition: PartitionId) -> bool {
        self.members.borrow().keeps(self.me, PartitionKey { log, partition })
    }

    /// Whether the log has replicas.
    pub(crate) fn is_replicated(&self, log: LogId) -> bool {
        self.members.borrow().place(log).is_some()
    }

    /// Who leads a partition, if a node does.
    pub(crate) fn leadership(&self, key: PartitionKey) -> Option<Leadership> {
        self.leaders.borrow().get(&key).cloned()
    }

    pub(crate) fn set_leader(&self, key: PartitionKey, leadership: Option<Leadership>) {
        if let Some(leadership) = leadership {
            self.leaders.borrow_mut().insert(key, leadership);
        } else {
            self.leaders.borrow_mut().remove(&key);
            self.objects.borrow_mut().remove(&key);
        }
    }

    /// What the replicas of a partition have agreed to be in the object store, if they ever did.
    pub(crate) fn objects(&self, key: PartitionKey) -> Option<Rc<AgreedObjects>> {
        self.objects.borrow().get(&key).cloned()
    }

    /// Returns what it was before.
    pub(crate) fn set_objects(
        &self,
        key: PartitionKey,
        agreed: Rc<AgreedObjects>,
    ) -> Option<Rc<AgreedObjects>> {
        self.objects.borrow_mut().insert(key, agreed)
    }

    /// Returns the health of the cluster.
    pub(crate) fn view(&self) -> Ref<'_, HealthView> {
        self.view.borrow()
    }

    /// Returns the previous view.
    pub(super) fn replace_view(&self, view: HealthView) -> HealthView {
        self.view.replace(view)
    }

    /// Whether the heartbeats to another node fail.
    pub(crate) fn is_unreachable(&self, node: NodeId) -> bool {
        self.view().unreachable.contains(&node)
    }

    /// Whether this node is not fit to lead, and leaves that to others.
    pub(crate) fn is_standby(&self) -> bool {
        self.view().standby.contains(&self.me)
    }

    /// Whether a node on standby leaves this partition to others.
    pub(super) fn has_handed_over(&self, key: PartitionKey, node: NodeId) -> bool {
        self.view().has_handed_over(&self.members(), key, node)
    }

    fn is_cut_off(&self, key: PartitionKey) -> bool {
        let cut_off = &self.view().cut_off;
        let group = || self.members().partition(key).map(|place| place.group);
        !cut_off.is_empty() && group().is_some_and(|group| cut_off.contains(&group))
    }

    /// Which node carries out what concerns a partition.
    pub(crate) fn home(&self, log: LogId, partition: PartitionId) -> Home {
        let key = PartitionKey { log, partition };
        if self.is_cut_off(key) || self.has_handed_over(key, self.me) {
            return Home::Unknown;
        }
        if let Some(leadership) = self.leaders.borrow().get(&key) {
            return match leadership.leader {
                leader if self.has_handed_over(key, leader) => Home::Nobody,
                leader if leader != self.me => Home::Node(leader),
                _ if leadership.life == self.life => Home::Here,
                _ => Home::Nobody,
            };
        }
        let members = self.members.borrow();
        let node = match members.partition(key) {
            // Another copyset's: its replicas know the leader. In turn, because one of them may be dead.
            Some(place) if !place.order.contains(&self.me) => {
                let turn = self.turn.get();
                self.turn.set(turn.wrapping_add(1));
                place.order.get(turn % place.order.len()).copied()
            }
            Some(_) => return Home::Nobody,
            None => members.first(),
        };
        node.filter(|node| *node != self.me).map_or(Home::Here, Home::Node)
    }

    /// Where the cores of all members listen for clients.
    pub(crate) fn shards(&self) -> Vec<ShardAddress> {
        let members = self.members.borrow();
        let shards = members.by_slot().into_iter().flat_map(|(_, member)| {
            (0..).zip(&member.info.shards).map(|(core, (host, port))| ShardAddress {
                shard: number(member.slot, core),
                port: *port,
                host: host.clone(),
            })
        });
        shards.collect()
    }

    /// Which core of which node clients should ask about each partition of a log.
    pub(crate) fn route(&self, entry: &LogEntry) -> LogRoute {
        let shard = |partition: PartitionId| {
            let key = PartitionKey { log: entry.id, partition };
            let node = match self.home(entry.id, partition) {
                Home::Node(node) => node,
                Home::Here | Home::Nobody => self.me,
                Home::Unknown => self.next_replica(key),
            };
            self.core_of(node, key)
        };
        LogRoute {
            id: entry.id,
            name: entry.name.clone(),
            config: entry.config,
            shards: (0..entry.config.partitions).map(PartitionId::new).map(shard).collect(),
        }
    }

    /// One core of each node that has a replica of the partition: the one that owns it there.
    pub(crate) fn replicas(&self, log: LogId, partition: PartitionId) -> Vec<u16> {
        let (key, members) = (PartitionKey { log, partition }, self.members());
        let nodes = match members.partition(key) {
            Some(place) => place.order.clone(),
            None => members.first().into_iter().collect(),
        };
        nodes.into_iter().map(|node| self.core_of(node, key)).collect()
    }

    /// The number of the core of a node that owns the partition there.
    fn core_of(&self, node: NodeId, key: PartitionKey) -> u16 {
        let members = self.members();
        let member = members.get(node);
        let cores = member.map_or(1, |member| member.info.shards.len().max(1));
        let core = ownership::owner(key.log, key.partition, cores);
        number(member.map_or(0, |member| member.slot), core)
    }

    /// Another replica, which the client may reach: asked in turn, one of them knows the leader.
    fn next_replica(&self, key: PartitionKey) -> NodeId {
        let members = self.members();
        let replicas = members.partition(key).map_or(&[][..], |place| &place.order);
        let after_me = replicas.iter().skip_while(|node| **node != self.me).skip(1);
        let (view, mut others) = (self.view(), after_me.chain(replicas).copied());
        let healthy = others.clone().find(|node| *node != self.me && view.healthy.contains(node));
        healthy.filter(|_| self.is_standby()).or_else(|| others.next()).unwrap_or(self.me)
    }

    /// The number of a core of this node within the cluster.
    pub(crate) fn shard_number(&self, core: usize) -> u16 {
        let members = self.members.borrow();
        number(members.get(self.me).map_or(0, |member| member.slot), core)
    }
}

/// The number of a core within the cluster. Those of the first node are what they are without one.
fn number(slot: u16, core: usize) -> u16 {
    let first = usize::from(slot) * SHARDS_MAX;
    u16::try_from(first + core).unwrap_or(u16::MAX)
}

impl Shard {
    /// Whether this node carries out what concerns a partition of this core.
    pub(crate) fn is_home(&self, owned: &Owned) -> bool {
        let home = |directory: &Directory| directory.home(owned.log(), owned.number());
        self.directory.as_ref().is_none_or(|directory| home(directory) == Home::Here)
    }

    /// Whether this node answers clients about a partition of this core now: a new leader does once all that was final before is so
    /// again, or a high watermark would go back.
    pub(crate) fn serves(&self, owned: &Owned) -> bool {
        let is_ready = |directory: &Directory| {
            !directory.is_replicated(owned.log())
                || owned.reign().as_ref().is_some_and(Reign::is_serving)
        };
        self.is_home(owned) && self.directory.as_ref().is_none_or(is_ready)
    }

    /// The number of this core, as clients know it.
    pub(crate) fn number(&self) -> u16 {
        let directory = self.directory.as_ref();
        directory.map_or_else(|| shard_number(self.index), |it| it.shard_number(self.index))
    }

    /// Where clients find all cores, those of other nodes included.
    pub(crate) fn told_to_clients(&self) -> Vec<ShardAddress> {
        let told = self.directory.as_ref().map(Directory::shards);
        let told = told.filter(|shards| !shards.is_empty());
        told.unwrap_or_else(|| self.listening.borrow().for_clients.clone())
    }

    /// Queries the other nodes that lead partitions of these logs, and returns one result per node.
    pub(crate) async fn ask_leaders(
        &self,
        logs: &[LogEntry],
        request: Request,
    ) -> Vec<Result<Response, LinkError>> {
        let (Some(directory), Some(links)) = (&self.directory, &self.links) else {
            return Vec::new();
        };
        let leader = |entry: &LogEntry, partition| match directory.home(entry.id, partition) {
            Home::Node(node) => Some(node),
            Home::Here | Home::Nobody | Home::Unknown => None,
        };
        let nodes: BTreeSet<NodeId> = logs
            .iter()
            .flat_map(|entry| {
                let partitions = (0..entry.config.partitions).map(PartitionId::new);
                partitions.filter_map(|partition| leader(entry, partition)).collect::<Vec<_>>()
            })
            .collect();
        let ask = async |node| {
            if directory.is_unreachable(node) {
                return Err(LinkError::Unreachable(format!("node {node} does not respond")));
            }
            Ok(links.call(node, request.clone(), Vec::new()).await?.response)
        };
        join_all(nodes.into_iter().map(&ask)).await
    }
}
