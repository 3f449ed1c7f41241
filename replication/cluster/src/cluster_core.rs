//! The part of a cluster member that runs on every core.

pub(crate) mod checkpoints;
pub(crate) mod coordinator;
pub(crate) mod counters;
mod followers;
mod partition_groups;
pub(crate) mod remote_reads;

use std::cell::RefCell;
use std::rc::{Rc, Weak};

use futures_util::future::LocalBoxFuture;
use pyralog_catalog::Catalog;
use pyralog_links::{Health, Links, LocalNode};
use pyralog_replication::ids::NodeId;
use pyralog_runtime::lifecycle::{Lifecycle, Phase};
use pyralog_wire::ErrorReply;
use pyralog_wire::error::busy;

use crate::bootstrap::BootstrapInfo;
use crate::endpoints::{Endpoints, is_isolated};
use crate::message::{CoreRequest, CoreResponse};
use crate::server::{ClusterEvent, CoreServer, CoreState, NodeServer, ResponseFromCore};
use crate::{ClusterConfig, Controller, Directory, HealthView, MemberSettings};
use counters::superseded;
use partition_groups::PartitionGroups;

/// One core's view of the cluster, its links to other nodes, and the Raft groups of its partitions.
#[derive(Debug)]
pub struct ClusterCore {
    /// The members, the placement of partitions, and their leaders.
    pub directory: Directory,
    /// The connections to other nodes.
    pub links: Links,
    pub(crate) index: usize,
    pub(crate) shards: usize,
    pub(crate) config: ClusterConfig,
    pub(crate) settings: MemberSettings,
    pub(crate) lifecycle: Rc<Lifecycle>,
    pub(crate) catalog: Rc<RefCell<Catalog>>,
    partition_groups: PartitionGroups,
    controller: RefCell<Option<Rc<Controller>>>,
    /// The server, which owns this value. Once it is gone, calls to it have no effect.
    server: Weak<dyn CoreServer>,
}

impl ClusterCore {
    /// Creates the state of a core that knows no members yet.
    #[must_use]
    pub fn new(
        core: CoreState,
        config: ClusterConfig,
        settings: MemberSettings,
        local: LocalNode,
    ) -> Self {
        let CoreState { shards, lifecycle, catalog, server } = core;
        Self {
            directory: Directory::new(local.node, local.member.incarnation),
            index: local.shard,
            links: Links::new(local, config.beat, config.silence),
            shards,
            config,
            settings,
            lifecycle,
            catalog,
            partition_groups: PartitionGroups::default(),
            controller: RefCell::default(),
            server,
        }
    }

    /// Opens the global Raft group on core 0, without starting any task. Afterwards the catalog and the directory of this
    /// core reflect the last change that the node knows to be committed.
    pub fn open_controller(
        self: &Rc<Self>,
        server: Rc<dyn NodeServer>,
        first: BootstrapInfo,
    ) -> LocalBoxFuture<'_, Result<Rc<Controller>, String>> {
        Box::pin(async move {
            let controller = Controller::open(self, server, first).await?;
            self.controller.replace(Some(Rc::clone(&controller)));
            Ok(controller)
        })
    }

    /// Returns the controller. Only core 0 has one, once it is open.
    pub fn controller(&self) -> Option<Rc<Controller>> {
        self.controller.borrow().clone()
    }

    /// Releases the controller, to break its reference cycles when the core ends.
    pub fn clear(&self) {
        self.controller.take();
    }

    /// Returns the end of this node's lease on its id slots in milliseconds since 1970, or `None` if the node needs no
    /// lease.
    ///
    /// # Errors
    /// Returns the reason why an obelisk node may not issue ids yet.
    pub fn id_lease(&self) -> Result<Option<u64>, &'static str> {
        if self.settings.stores_records {
            return Ok(None);
        }
        let members = self.directory.members();
        let view = self.directory.view();
        let me = self.directory.local_node;
        // A member that responds can tell whether the data directory is an old copy, so wait for the first heartbeats.
        let is_alone = || members.all_by_slot().len() <= view.unreachable.len() + 1;
        match members.id_lease(me) {
            None if members.get(me).is_some() => Ok(None), // The node joined as a storage node.
            None | Some(0) => Err("the node has no lease on its id slots"),
            Some(until) if view.is_confirmed || is_alone() => Ok(Some(until)),
            Some(_) => Err("the node is starting and has not tried all other members yet"),
        }
    }

    /// Handles a request from another core. An update takes effect when the result is first polled.
    pub fn handle(self: &Rc<Self>, request: CoreRequest) -> LocalBoxFuture<'_, CoreResponse> {
        Box::pin(async move {
            let controller = || self.controller().ok_or_else(superseded);
            match request {
                CoreRequest::LeadersChanged(leaders) => self.set_leaders(leaders),
                CoreRequest::RaftBatch(batch) => self.deliver_raft_batch(batch),
                CoreRequest::Health(view) => self.set_health_view(view),
                CoreRequest::Endpoints(endpoints) => self.set_endpoints(endpoints),
                CoreRequest::Issuer(node) => self.set_issuer(node).await,
                CoreRequest::RaftLogFailed => {
                    self.controller().iter().for_each(|it| it.note_log_failure());
                }
                CoreRequest::MembersChanged(nodes) => {
                    self.links.set_members(nodes);
                    self.notify(ClusterEvent::MembersChanged);
                }
                CoreRequest::Propose(key, it) => {
                    return CoreResponse::Outcome(self.propose(key, it));
                }
                CoreRequest::ImportGroups(states) => {
                    return CoreResponse::Imported(self.import_groups(states).await);
                }
                CoreRequest::Seal(partitions) => {
                    if let Some(server) = self.server.upgrade() {
                        return CoreResponse::Sealed(server.seal(partitions).await);
                    }
                }
                CoreRequest::GetLease { known } => {
                    return CoreResponse::Lease(async { controller()?.lead(known).await }.await);
                }
                CoreRequest::GetReservation(name) => {
                    return CoreResponse::Reservation(
                        self.controller().and_then(|it| it.reserved(&name)),
                    );
                }
                CoreRequest::ChangeCounters(change) => {
                    let committing = async { controller()?.change_counters(&change).await };
                    return CoreResponse::Outcome(committing.await);
                }
            }
            CoreResponse::Done
        })
    }

    /// Installs a new health view, which this core uses to route requests from now on.
    pub(crate) fn set_health_view(&self, view: HealthView) {
        let before = self.directory.replace_view(view);
        let view = self.directory.view();
        view.unreachable.difference(&before.unreachable).for_each(|it| self.links.abandon(*it));
        for node in before.relays.keys().chain(view.relays.keys()) {
            self.links.set_relay(*node, view.relays.get(node).copied());
        }
        if before.health != view.health {
            self.note_disruption();
        }
        self.check_all_groups();
        let has_returned = |(node, health): (&NodeId, &Health)| {
            let is_new = before.health.get(node) != Some(health);
            (is_new && matches!(health, Health::Alive { .. })).then_some(*node)
        };
        let me = &self.directory.local_node;
        self.notify(ClusterEvent::HealthChanged {
            returned: view.health.iter().filter_map(has_returned).collect(),
            concerns_standby: view.standby.contains(me) || before.standby.contains(me),
        });
    }

    pub(crate) fn set_endpoints(&self, endpoints: Endpoints) {
        let is_isolated_now = is_isolated(&endpoints);
        if !is_isolated(&self.directory.endpoints.replace(endpoints)) && is_isolated_now {
            self.notify(ClusterEvent::Isolated);
        }
    }

    pub(crate) async fn set_issuer(&self, node: Option<NodeId>) {
        if let Some(server) = self.server.upgrade() {
            server.set_issuer(node).await;
        }
    }

    pub(crate) fn notify(&self, event: ClusterEvent) {
        if let Some(server) = self.server.upgrade() {
            server.notify(event);
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        self.lifecycle.phase()
    }

    fn post(&self, to: usize, request: CoreRequest) -> Option<ResponseFromCore> {
        Some(self.server.upgrade()?.post(to, request))
    }

    /// Posts a request to all other cores. The caller may await the responses.
    pub(crate) fn broadcast(&self, request: &CoreRequest) -> Vec<ResponseFromCore> {
        let others = (0..self.shards).filter(|to| *to != self.index);
        others.filter_map(|to| self.post(to, request.clone())).collect()
    }

    /// Sends a request to any core, including this one. Returns `None` if that core does not respond.
    pub(crate) async fn call(
        self: &Rc<Self>,
        to: usize,
        request: CoreRequest,
    ) -> Option<CoreResponse> {
        if to == self.index {
            return Some(self.handle(request).await);
        }
        self.server.upgrade()?.call(to, request).await
    }
}

pub(crate) fn no_coordinator() -> ErrorReply {
    busy("the partition has no coordinator at the moment")
}
