//! The part of a cluster member that runs on core 0: the global Raft group, and the assessment of the nodes' health.

pub(crate) mod copysets;
mod disk;
mod endpoints;
mod gossip;
mod health;
mod isolated;
mod logs;
mod logs_of_stripes;
mod members;
mod moves;
mod obelisks;
mod replica_counts;
mod requests;
pub mod restored;
mod retirement;
mod ring;
pub(crate) mod rollback;
mod seeds;
mod sequences;
mod signing_key;
mod state_machine;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::{Rc, Weak};

use futures_util::future::{LocalBoxFuture, select};
use pyralog_catalog::Catalog;
use pyralog_links::{Health, Links};
use pyralog_replication::gossip::Gossip;
use pyralog_replication::ids::{GroupId, NodeId};
use pyralog_replication::raft::{Group, Host, Timing, Transport, Unreachable};
use pyralog_runtime::buffer::Slice;
use pyralog_runtime::channel::{Event, FairLock};
use pyralog_runtime::lifecycle::Phase;
use pyralog_runtime::{spawn, time};
use pyralog_wire::message::Consensus;

use crate::bootstrap::{self, BootstrapInfo};
use crate::limits::CALL_WAIT;
use crate::server::{ClusterEvent, NodeServer};
use crate::{ClusterCore, Directory, MemberSettings, raft_logs};
use copysets::Copyset;
use rollback::{DiskClocks, OUTDATED};

/// The global Raft group and the health of a node. Owned by core 0.
pub struct Controller {
    core: Rc<ClusterCore>,
    server: Rc<dyn NodeServer>,
    links: Links,
    pub(crate) host: Host,
    /// The bootstrap information that the node had before it contacted other members.
    first: RefCell<BootstrapInfo>,
    /// The members that were found at a seed address, each with that address. The seed address overrides the address
    /// that the cluster has committed for the member.
    moved: RefCell<BTreeMap<NodeId, String>>,
    global: Group<state_machine::GlobalStateMachine>,
    machine: Rc<state_machine::GlobalStateMachine>,
    copysets: RefCell<BTreeMap<GroupId, Rc<Copyset>>>,
    disk: RefCell<disk::DiskHealth>,
    assessment: RefCell<health::HealthAssessment>,
    /// The liveness and the load of the members. It is advisory, and only reports may read it.
    gossip: RefCell<Gossip>,
    /// Serializes changes that depend on partition placement, so that each one sees the result of the previous one.
    placement_lock: FairLock,
    /// Notified when there is a change to the cluster state that this node's decisions depend on.
    pub(crate) changed: Event,
    clocks: RefCell<DiskClocks>,
    /// The members that have reported, since this process started, the value that they have seen of this node's disk
    /// clock.
    witnesses: RefCell<BTreeSet<NodeId>>,
    /// Whether this node must stop, either because the other members have removed it or because its data directory is
    /// an old copy.
    must_stop: Cell<bool>,
    /// Whether a core has failed to write its Raft log.
    has_failed_log: Cell<bool>,
}

impl fmt::Debug for Controller {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Controller").field("node", &self.host.node).finish_non_exhaustive()
    }
}

/// The Raft transport over the links between nodes.
struct LinkTransport(Links, Weak<ClusterCore>);

impl Transport for LinkTransport {
    fn call(
        &self,
        to: NodeId,
        group: GroupId,
        message: Vec<u8>,
    ) -> LocalBoxFuture<'static, Result<Vec<u8>, Unreachable>> {
        let links = self.0.clone();
        let is_muted = self.1.upgrade().is_some_and(|core| {
            let view = core.directory.view();
            !view.is_confirmed || view.must_not_lead
        });
        Box::pin(async move {
            if is_muted {
                return Err(Unreachable("this node is starting, or on standby".to_owned()));
            }
            let range = 0..message.len();
            let payload = vec![Slice::of_shared(Rc::new(message), range)];
            let reply = links.call(to, Consensus { group: group.get() }.into(), payload).await;
            let reply = reply.map_err(|error| Unreachable(error.to_string()))?;
            Ok(reply.payload.to_vec())
        })
    }
}

impl Controller {
    /// Opens the global Raft group, without starting any task. Afterwards this core's catalog and `Directory` (its view
    /// of the cluster) reflect the last change that the node knows to be committed.
    ///
    /// # Errors
    /// Returns a one-sentence message if the stored state cannot be used.
    pub(crate) async fn open(
        core: &Rc<ClusterCore>,
        server: Rc<dyn NodeServer>,
        first: BootstrapInfo,
    ) -> Result<Rc<Self>, String> {
        let MemberSettings { data, recycle, .. } = &core.settings;
        let clocks = DiskClocks::load(&bootstrap::folder(data).join(rollback::FILE)).await;
        let clocks = clocks.map_err(|error| error.to_string())?;
        let store = raft_logs::open(data, recycle, core.index).await?;
        raft_logs::distribute(data, recycle, &store, core.shards).await?;
        let config = &core.config;
        let host = Host {
            node: core.directory.local_node,
            store,
            transport: Rc::new(LinkTransport(core.links.clone(), Rc::downgrade(core))),
            timing: Timing {
                heartbeat: config.beat,
                election_timeout: config.silence,
                ..Timing::default()
            },
        };
        let changed = Event::new();
        let machine = Rc::new(state_machine::GlobalStateMachine::new(core, &server, &changed));
        let global = Group::open(GroupId::GLOBAL, &host, Rc::clone(&machine)).await;
        let cluster = Rc::new(Self {
            core: Rc::clone(core),
            server,
            links: core.links.clone(),
            host,
            first: RefCell::new(first),
            moved: RefCell::default(),
            global: global.map_err(|error| error.to_string())?,
            machine,
            copysets: RefCell::default(),
            disk: RefCell::new(disk::DiskHealth::new(config.silence)),
            assessment: RefCell::default(),
            gossip: RefCell::new(gossip::new(core.directory.local_node)),
            placement_lock: FairLock::default(),
            changed,
            clocks: RefCell::new(clocks),
            witnesses: RefCell::default(),
            must_stop: Cell::new(false),
            has_failed_log: Cell::new(false),
        });
        if cluster.is_outdated() { Err(OUTDATED.to_owned()) } else { Ok(cluster) }
    }

    fn directory(&self) -> &Directory {
        &self.core.directory
    }

    /// Returns the leader of the global Raft group, if one is known and can accept changes.
    pub fn leader(&self) -> Option<NodeId> {
        let status = self.global.status();
        let is_ready = status.is_leader || status.leader != Some(self.host.node);
        let view = self.directory().view();
        let is_fit =
            |node: &NodeId| !view.standby.contains(node) && !view.unreachable.contains(node);
        status.leader.filter(|node| is_ready && view.has_quorum() && is_fit(node))
    }

    /// Waits until `is_so` returns true. Gives up after a timeout. Also gives up when the node is stopping, because a
    /// stopping node receives no updates from other nodes.
    async fn until(&self, is_so: impl Fn() -> bool) {
        let deadline = time::now() + CALL_WAIT;
        while time::now() < deadline {
            let woken = select(self.changed.listen(), self.core.lifecycle.changed());
            if is_so() || self.core.phase() >= Phase::Quiesced {
                return;
            }
            time::timeout_at(deadline, woken).await.ok(); // On timeout, the caller continues without waiting.
        }
    }

    /// Returns whether this node bootstraps the cluster with its existing logs.
    pub fn is_bootstrapping(&self) -> bool {
        self.machine.is_new() && self.first.borrow().members.is_empty()
    }

    /// Starts the node's cluster tasks. `logs` is the standalone catalog if the node
    /// [bootstraps](Self::is_bootstrapping) the cluster.
    pub fn run(self: &Rc<Self>, logs: Option<Catalog>) {
        self.broadcast_member_addresses();
        self.global.run();
        let tasks: [LocalBoxFuture<'static, ()>; _] = [
            Box::pin(Rc::clone(self).join(logs)),
            Box::pin(Rc::clone(self).search_seeds()),
            Box::pin(Rc::clone(self).discover_unknown_members()),
            Box::pin(Rc::clone(self).track_members()),
            Box::pin(Rc::clone(self).watch_health()),
            Box::pin(Rc::clone(self).probe_disk()),
            Box::pin(Rc::clone(self).reconcile_voters()),
            Box::pin(Rc::clone(self).grow_logs()),
            Box::pin(Rc::clone(self).switch_to_partition_groups()),
            Box::pin(Rc::clone(self).publish_global_leader()),
            Box::pin(Rc::clone(self).commit_id_marks()),
            Box::pin(Rc::clone(self).renew_id_leases()),
            Box::pin(Rc::clone(self).drive_gossip()),
            Box::pin(Rc::clone(self).sample_load()),
        ];
        spawn(Rc::clone(self).track_endpoints()).detach(); // Ends with the core.
        spawn(Rc::clone(self).replicate_restored_logs()).detach(); // Ends with the core.
        for task in tasks {
            spawn(task).detach(); // Ends with the core.
        }
    }

    /// Reacts to changes of the members and their health. Updates the addresses of the links and opens copysets. If the
    /// process of the global Raft group's leader has exited, triggers an election.
    async fn track_members(self: Rc<Self>) {
        let mut known = None;
        loop {
            let wakes = [self.changed.listen(), self.links.health_changed()];
            let addresses = self.addresses();
            let health: Vec<_> =
                addresses.iter().map(|address| self.links.health(address.node)).collect();
            // The calls below make every partition that this node leads contact its replicas. Call them only when the
            // members' addresses or health change, not on every epoch change.
            let now = Some((addresses, health));
            if known != now {
                self.broadcast_member_addresses();
                self.core.notify(ClusterEvent::MembersChanged);
                known = now;
            }
            self.update_copysets().await;
            self.persist_member_addresses().await;
            let others: Vec<NodeId> =
                self.directory().members().by_slot().iter().map(|(node, _)| *node).collect();
            for node in others {
                if self.links.health(node) == Health::Gone && !self.directory().is_standby() {
                    self.global.report_dead_node(node);
                }
            }
            futures_util::future::select_all(wakes).await;
        }
    }

    /// Records that a core cannot write its Raft log, which makes this node unfit to lead.
    pub(crate) fn note_log_failure(&self) {
        self.has_failed_log.set(true);
    }

    /// Stops the Raft groups, so that the other nodes elect new leaders immediately.
    pub async fn stop(&self) {
        let copysets: Vec<_> = self.copysets.borrow().values().cloned().collect();
        for copyset in copysets {
            copyset.group.stop().await;
        }
        self.global.stop().await;
        self.host.store.close().await;
    }
}
