//! The server's side of the [interface to its cluster](pyralog_cluster::server).

use std::cell::RefCell;
use std::rc::{Rc, Weak};

use futures_util::future::LocalBoxFuture;
use pyralog_cluster::change::ChangePart;
use pyralog_cluster::message::{CoreRequest, CoreResponse};
use pyralog_cluster::server::{
    ClusterEvent, CoreServer, CoreState, NodeAddresses, NodeInventory, NodeServer, Reply,
    ResponseFromCore,
};
use pyralog_cluster::{ClusterCore, Controller, MemberSettings};
use pyralog_links::{LocalNode, MemberProcess};
use pyralog_log::ids::{LogId, PartitionId};
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::members::Members;
use pyralog_wire::message::{
    NodeStats, PartitionEpoch, ReplicaDescription, ReplicaStatus, SealedReplica,
};
use pyralog_wire::{ErrorReply, Request, Response};

use crate::catalog::changes::apply::{CatalogReplicas, record};
use crate::catalog::replies::refusal;
use crate::catalog::{Applied, Catalog};
use crate::data_dir::{OBELISK_DIR, membership};
use crate::partitions::{disk_space, recycle_directory};
use crate::request;
use crate::service::RequestTarget;
use crate::service::local_requests::submit_request;
use crate::shard::message::{ShardRequest, ShardResponse};
use crate::shard::{CoreContext, Phase, Shard};

/// Creates a core's part of the cluster.
pub(crate) fn join(
    core: &CoreContext,
    shard: &Weak<Shard>,
    member: MemberProcess,
    has_store: bool,
) -> Rc<ClusterCore> {
    let config = &core.config;
    let data = config.data.path().expect("membership is stored in the data directory");
    let settings = MemberSettings {
        name: config.node_name.clone(),
        cluster_id: core.identity.cluster_id,
        stores_records: config.role.stores_records(),
        has_store,
        ids_not_before_unix_ms: config.ids.not_before_unix_ms,
        data: data.to_owned(),
        recycle: recycle_directory(data),
        counters: data.join(OBELISK_DIR),
    };
    let local = LocalNode {
        owner_of: |request, shards| RequestTarget::of(request).owner(shards),
        node: NodeId::new(core.identity.node_id),
        cluster: core.identity.cluster_id,
        member,
        shard: core.index,
    };
    let state = CoreState {
        shards: core.shards,
        lifecycle: Rc::clone(&core.lifecycle),
        catalog: Rc::clone(&core.catalog),
        server: shard.clone(),
    };
    Rc::new(ClusterCore::new(state, config.cluster.clone(), settings, local))
}

/// Opens the controller on shard 0, if the node belongs to a cluster.
pub(crate) async fn open_controller(shard: &Rc<Shard>) -> Result<Option<Rc<Controller>>, String> {
    let (Some(cluster), Some(data)) = (&shard.core.cluster, shard.core.config.data.path()) else {
        return Ok(None);
    };
    let first = membership::read(data).map_err(|error| error.to_string())?;
    let replicas = RefCell::new(Some(CatalogReplicas::new(shard)));
    let server = Rc::new(AllCores { shard: Rc::clone(shard), replicas });
    cluster.open_controller(server, first).await.map(Some)
}

impl CoreServer for Shard {
    fn notify(&self, event: ClusterEvent) {
        match event {
            ClusterEvent::LeaderChanged(key) => self.partitions.leader_changed(key),
            ClusterEvent::ObjectsChanged { key, is_first } => {
                self.partitions.objects_changed(key, is_first);
            }
            ClusterEvent::HealthChanged { returned, concerns_standby } => {
                self.partitions.health_changed(&returned, concerns_standby);
            }
            ClusterEvent::MembersChanged => self.partitions.retry_followers(),
            ClusterEvent::Isolated => self.connections.disconnect_kafka_clients(),
        }
    }

    fn seal(
        &self,
        partitions: Vec<PartitionEpoch>,
    ) -> LocalBoxFuture<'_, Vec<Result<SealedReplica, ErrorReply>>> {
        Box::pin(request::replicas::seal(&self.partitions, partitions))
    }

    fn set_issuer(&self, node: Option<NodeId>) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.counters.set_issuer(node))
    }

    fn post(&self, to: usize, request: CoreRequest) -> ResponseFromCore {
        let response = self.core.lanes.call_reliably(to, ShardRequest::Cluster(request));
        Box::pin(async { cluster_response(response.await.ok()?) })
    }

    fn call(&self, to: usize, request: CoreRequest) -> LocalBoxFuture<'_, Option<CoreResponse>> {
        let response = self.core.lanes.call(to, ShardRequest::Cluster(request));
        Box::pin(async { cluster_response(response.await?) })
    }

    fn has_full_lane(&self) -> bool {
        self.core.lanes.is_full()
    }
}

fn cluster_response(response: ShardResponse) -> Option<CoreResponse> {
    let ShardResponse::Cluster(response) = response else { return None };
    Some(response)
}

/// The whole node, as shard 0 reaches it.
///
/// During startup, changes take effect only on shard 0. The other cores receive the whole state once all known commands
/// are applied, and they open their partitions only after that.
struct AllCores {
    shard: Rc<Shard>,
    /// Taken while a change is being applied.
    replicas: RefCell<Option<CatalogReplicas>>,
}

impl NodeServer for AllCores {
    fn apply(&self, parts: Vec<ChangePart>) -> Reply<'_, Option<Applied>> {
        Box::pin(async move {
            if self.shard.core.phase() == Phase::Booting {
                let mut recorded = record(&self.shard, &parts).map_err(|error| refusal(&error))?;
                return Ok(recorded.applied.pop());
            }
            let mut replicas = self.replicas.take().expect("changes are applied one at a time");
            let outcome = replicas.apply(parts).await;
            self.replicas.replace(Some(replicas));
            outcome
        })
    }

    fn restore(&self, catalog: Catalog, members: Members) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move {
            let core = &self.shard.core;
            if core.phase() == Phase::Booting {
                core.catalog.replace(catalog);
                return core.member().directory.replace_members(members);
            }
            let mut replicas = self.replicas.take().expect("changes are applied one at a time");
            replicas.adopt(catalog, members).await;
            self.replicas.replace(Some(replicas));
        })
    }

    fn submit(&self, request: Request) -> Reply<'_, Response> {
        Box::pin(async {
            Ok(submit_request(&self.shard, request, Vec::new()).await.await?.response)
        })
    }

    fn progress(&self, log: LogId) -> Reply<'_, Vec<(PartitionId, Vec<ReplicaStatus>)>> {
        let cores = self.shard.call_all_shards(ShardRequest::Progress(log), |it| match it {
            ShardResponse::Progress(partitions) => Some(partitions),
            _ => None,
        });
        Box::pin(async { Ok(cores.await?.concat()) })
    }

    fn describe_replica(&self, key: PartitionKey) -> Reply<'_, Option<ReplicaDescription>> {
        Box::pin(request::logs::describe_replica(&self.shard, key))
    }

    fn stats(&self) -> Reply<'_, NodeStats> {
        Box::pin(request::node::stats(&self.shard))
    }

    fn inventory(&self) -> Reply<'_, NodeInventory> {
        Box::pin(async {
            let cores = request::node::snapshots(&self.shard).await?;
            Ok(NodeInventory {
                partitions: cores.iter().flat_map(|it| &it.partitions).map(|it| it.log).collect(),
                issues_ids: cores.iter().all(|it| it.ids.problem.is_empty()),
                ids_mark_unix_ms: cores
                    .iter()
                    .map(|it| it.ids.high_water_unix_ms)
                    .max()
                    .unwrap_or(0),
            })
        })
    }

    fn addresses(&self) -> NodeAddresses {
        let listening = self.shard.listening.borrow().clone();
        NodeAddresses {
            for_nodes: listening.node_address,
            for_clients: listening.for_clients,
            endpoints: listening.endpoints,
        }
    }

    fn is_disk_full(&self) -> LocalBoxFuture<'_, bool> {
        Box::pin(disk_space::is_exhausted(&self.shard.partitions))
    }

    fn id_lease_problem(&self) -> Option<String> {
        self.shard.ids.lease_problem()
    }
}
