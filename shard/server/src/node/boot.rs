//! The startup sequence of a node, which shard 0 coordinates.
//!
//! 1. Shard 0 listens on the shared port, so that an address in use is detected before anything is opened. Then it
//!    replays the journals, and opens the catalog.
//! 2. Every shard receives the catalog, listens on the shared port and its own port, and opens its partitions, a few at
//!    a time.
//! 3. When all shards are ready, they learn each other's addresses and start accepting. Clients that connected earlier
//!    wait in the listeners' backlogs.

use std::net::SocketAddr;
use std::rc::Rc;

use futures_util::future::join_all;
use pyralog_log::journal::Incomplete;
use pyralog_log::proof::NodeKey;
use pyralog_runtime::net::{ListenOptions, Listener};
use pyralog_runtime::{Task, file, spawn, spawn_blocking};
use pyralog_wire::message::ShardAddress;

use crate::catalog::command_log::{self, CatalogLog};
use crate::catalog::{Catalog, changes};
use crate::cluster;
use crate::config::DataConfig;
use crate::connection::{ListenerKind, accept, watchdog};
use crate::data_dir::node_key;
use crate::data_dir::offline::replay_journals;
use crate::limits::BOOT_WAIT;
use crate::node::server::{Addresses, StartError};
use crate::node::{StartedNode, endpoints};
use crate::ownership::{CATALOG_SHARD, shard_number};
use crate::partitions::{
    deleted_logs, disk_space, housekeeping, recycle_directory, scrubber, tiering,
};
use crate::shard::message::{
    AdvertisedAddresses, BootInfo, BootResult, ShardRequest, ShardResponse,
};
use crate::shard::{CoreContext, Phase, Shard};
use crate::spaces;

/// Starts the node from shard 0. Resolves when every shard accepts connections. The returned task executes catalog
/// changes.
pub(crate) async fn boot_node(shard: &Rc<Shard>) -> Result<(StartedNode, Task<()>), StartError> {
    let address = listen(shard, ListenerKind::Clients, shard.core.config.listen, true)?;
    let for_nodes = shard.core.cluster.as_ref().map(|cluster| {
        let mut address = shard.core.config.cluster.listen;
        if address.port() == 0 {
            address.set_port(cluster.links.port());
        }
        listen(shard, ListenerKind::Nodes, address, true)
    });
    let for_nodes = for_nodes.transpose()?;
    let kafka = shard.core.config.kafka.as_ref();
    let kafka =
        kafka.map(|kafka| listen(shard, ListenerKind::Kafka, kafka.listen, true)).transpose()?;
    let redis = shard
        .core
        .config
        .redis
        .map(|it| listen(shard, ListenerKind::Redis, it.listen, true))
        .transpose()?;
    let incomplete = prepare_files(&shard.core)
        .await
        .map_err(|problem| StartError::Shard { shard: 0, problem })?;
    let OpenedCatalog { log, catalog, bootstrap } =
        open_catalog(shard).await.map_err(StartError::Catalog)?;
    command_log::remove_leftovers(shard, &catalog).await;
    refuse_logs(&shard.core, &catalog).map_err(StartError::Catalog)?;
    let members = shard.core.directory().map(|directory| directory.members().clone());
    let key = signing_key(shard).await;
    let key = key.map_err(|problem| StartError::Shard { shard: 0, problem })?;
    let (public, key) = (key.public(), Box::new(key));
    let order = BootInfo {
        catalog,
        members,
        incomplete,
        key,
        listen: address,
        listen_for_nodes: for_nodes,
        listen_for_kafka: kafka,
        listen_for_redis: redis,
    };
    let booted = boot_all(shard, order).await?;
    disk_space::remove_legacy_recycle_dirs(&shard.core).await;
    // Opening the partitions may have used the disk space reserve. Restore it before appends take the space.
    shard.partitions.keep_reserve().await;
    let own: Vec<SocketAddr> = booted.iter().filter_map(|booted| booted.address).collect();
    let addresses =
        Addresses { listen: address, shards: own, nodes: for_nodes, http: None, kafka, redis };
    let mut told = listening(&shard.core, &addresses, &booted);
    told.endpoints = endpoints::of_this_node(&shard.core.config, &addresses, &told);
    let recovery = booted.into_iter().flat_map(|booted| booted.recovery).collect();
    let changes = changes::serve(shard, log);
    for to in 1..shard.core.shards {
        if shard.core.lanes.call(to, ShardRequest::Serve(told.clone())).await.is_none() {
            return Err(StartError::Shard {
                shard: to,
                problem: "the shard does not respond".into(),
            });
        }
    }
    serve(shard, told);
    if let Some(cluster) = shard.core.controller() {
        cluster.run(bootstrap);
    }
    deleted_logs::start(&shard.partitions);
    let has_accounts = !shard.core.catalog.borrow().accounts().has_no_users();
    let is_outdated = std::sync::Arc::default();
    Ok((StartedNode { addresses, recovery, key: public, has_accounts, is_outdated }, changes))
}

/// The opened catalog and its command log.
struct OpenedCatalog {
    log: CatalogLog,
    catalog: Catalog,
    /// The standalone catalog, if this node bootstraps a cluster with it.
    bootstrap: Option<Catalog>,
}

/// Opens the catalog. A cluster member uses the catalog that the global Raft group has committed.
async fn open_catalog(shard: &Rc<Shard>) -> Result<OpenedCatalog, String> {
    if cluster::open_controller(shard).await?.is_some_and(|it| !it.is_bootstrapping()) {
        let catalog = shard.core.catalog.borrow().clone();
        return Ok(OpenedCatalog { log: CatalogLog::in_memory(), catalog, bootstrap: None });
    }
    let (log, replayed) = CatalogLog::open(shard).await?;
    let bootstrap = shard.core.cluster.is_some().then(|| replayed.catalog.clone());
    Ok(OpenedCatalog { log, catalog: replayed.catalog, bootstrap })
}

/// Returns the node's signing key. A node that has just joined a cluster fetches it from another member and stores it.
async fn signing_key(shard: &Rc<Shard>) -> Result<NodeKey, String> {
    if let Some(key) = shard.partitions.own_key() {
        return Ok(key.clone());
    }
    let (Some(cluster), DataConfig::Dir(data)) = (shard.core.controller(), &shard.core.config.data)
    else {
        return Err("the node has no signing key".into());
    };
    let key = cluster.fetch_signing_key().await;
    let (data, kept) = (data.clone(), key.clone());
    let keeping = spawn_blocking(move || node_key::store_node_key(&data, &kept)).await;
    keeping.map_err(|panicked| panicked.to_string())?.map_err(|error| error.to_string())?;
    Ok(key)
}

/// Fails if the data directory has logs but the node's role does not store records. Such a node would hide those logs.
fn refuse_logs(core: &CoreContext, catalog: &Catalog) -> Result<(), String> {
    let (role, logs) = (core.config.role, catalog.len());
    // The catalog of an obelisk node in a cluster lists logs that other nodes store.
    if role.stores_records() || logs == 0 || core.controller().is_some_and(|it| it.is_obelisk()) {
        return Ok(());
    }
    let plural = if logs == 1 { "log" } else { "logs" };
    Err(format!(
        "the data directory holds {logs} {plural}, which a node with the role {role} does not \
         serve: start it with --role all, or give it a separate data directory"
    ))
}

/// Starts all shards concurrently. Returns their results in shard order.
async fn boot_all(shard: &Rc<Shard>, order: BootInfo) -> Result<Vec<BootResult>, StartError> {
    let questions = (0..shard.core.shards).map(|to| {
        let order = order.clone();
        async move {
            if to == shard.core.index {
                return boot_shard(shard, order).await;
            }
            match shard.core.lanes.call_within(to, ShardRequest::Boot(order), BOOT_WAIT).await {
                Some(ShardResponse::Booted(outcome)) => outcome,
                _ => Err("the shard does not respond".into()),
            }
        }
    });
    let outcomes = join_all(questions).await.into_iter().enumerate();
    outcomes
        .map(|(shard, outcome)| outcome.map_err(|problem| StartError::Shard { shard, problem }))
        .collect()
}

/// Returns the shard addresses that are advertised to clients and other nodes.
fn listening(
    core: &CoreContext,
    addresses: &Addresses,
    booted: &[BootResult],
) -> AdvertisedAddresses {
    let told = |own: &mut dyn Iterator<Item = SocketAddr>, host: Option<&String>| {
        let host = host.cloned().unwrap_or_default();
        let told = own.enumerate().map(|(index, address)| ShardAddress {
            shard: shard_number(index),
            port: address.port(),
            host: host.clone(),
        });
        told.collect()
    };
    let cluster = &core.config.cluster;
    let own_for_nodes = &mut booted.iter().filter_map(|booted| booted.address_for_nodes);
    let node_address = addresses.nodes.map(|address| match &cluster.advertised {
        Some(host) => format!("{host}:{}", address.port()),
        None => address.to_string(),
    });
    AdvertisedAddresses {
        for_clients: told(&mut addresses.shards.iter().copied(), core.config.advertised.as_ref()),
        for_nodes: told(own_for_nodes, cluster.advertised.as_ref()),
        for_kafka: booted.iter().filter_map(|booted| booted.port_for_kafka).collect(),
        for_redis: booted.iter().filter_map(|booted| booted.port_for_redis).collect(),
        node_address: node_address.unwrap_or_default(),
        ..AdvertisedAddresses::default()
    }
}

/// Starts this shard: binds its listeners, and opens its ids, counters and partitions.
pub(crate) async fn boot_shard(shard: &Rc<Shard>, order: BootInfo) -> Result<BootResult, String> {
    let listen_on = |port, shared, configured| {
        if shard.core.index != CATALOG_SHARD {
            listen(shard, port, shared, true)?;
        }
        listen(shard, port, own_address(configured, shard.core.index), false)
    };
    let told = |error: StartError| error.to_string();
    let address =
        listen_on(ListenerKind::Clients, order.listen, shard.core.config.listen).map_err(told)?;
    let for_nodes = order.listen_for_nodes;
    let for_nodes = for_nodes
        .map(|shared| listen_on(ListenerKind::Nodes, shared, shard.core.config.cluster.listen));
    let address_for_nodes = for_nodes.transpose().map_err(told)?;
    // This closure listens on a protocol's shared port. If each shard has its own port for the protocol, it also
    // listens there and returns that port.
    let listen_too = |port, all: Option<SocketAddr>, own: Option<SocketAddr>| {
        let all = all.filter(|_| shard.core.index != CATALOG_SHARD);
        all.map(|all| listen(shard, port, all, true)).transpose()?;
        own.map(|own| Ok(listen(shard, port, own_address(own, shard.core.index), false)?.port()))
            .transpose()
    };
    let kafka = shard.core.config.kafka.as_ref().filter(|it| it.has_core_ports).map(|it| it.listen);
    let port_for_kafka =
        listen_too(ListenerKind::Kafka, order.listen_for_kafka, kafka).map_err(told)?;
    let redis = shard.core.config.redis.filter(|it| it.has_core_ports).map(|it| it.listen);
    let port_for_redis =
        listen_too(ListenerKind::Redis, order.listen_for_redis, redis).map_err(told)?;
    if let Some(journal) = &shard.partitions.journal {
        journal.keep_closed(order.incomplete);
    }
    shard.partitions.set_signing_key(*order.key);
    shard.ids.open().await;
    shard.counters.load_names().await?;
    let logs: Vec<_> = order.catalog.iter().cloned().collect();
    *shard.core.catalog.borrow_mut() = order.catalog;
    if let (Some(cluster), Some(members)) = (&shard.core.cluster, order.members) {
        cluster.directory.replace_members(members);
        cluster.open_partition_groups().await?;
    }
    let recovery = shard.partitions.open_logs(&logs).await;
    tracing::info!(shard = shard.core.index, %address, partitions = shard.partitions.len(), "ready");
    Ok(BootResult {
        address: Some(address),
        address_for_nodes,
        port_for_kafka,
        port_for_redis,
        recovery,
    })
}

/// Creates the directories that all cores share, and completes the segments from the journals of the previous run.
async fn prepare_files(core: &CoreContext) -> Result<Incomplete, String> {
    let DataConfig::Dir(data) = &core.config.data else { return Ok(Incomplete::new()) };
    file::create_dir_all(recycle_directory(data)).await.map_err(|error| error.to_string())?;
    replay_journals(data.clone()).await
}

/// Starts accepting connections, and starts the background tasks.
pub(crate) fn serve(shard: &Rc<Shard>, listening: AdvertisedAddresses) {
    *shard.listening.borrow_mut() = listening;
    shard.core.lifecycle.advance(Phase::Serving);
    for (port, listener) in shard.connections.listeners.borrow_mut().drain(..) {
        spawn(accept::run(Rc::clone(shard), listener, port)).detach(); // Ends when the core is quiesced.
    }
    spawn(watchdog::run(Rc::clone(shard))).detach(); // Ends with the core.
    spawn(disk_space::watch(Rc::clone(&shard.partitions))).detach(); // Ends when the core is quiesced.
    spawn(crate::partitions::evidence::keep_evidence(Rc::clone(&shard.partitions))).detach(); // Ends when the core is quiesced.
    spaces::tick(shard);
    housekeeping::start(shard);
    scrubber::start(&shard.partitions);
    tiering::start(&shard.partitions);
}

/// Returns a shard's own address, whose port is above the shared port.
fn own_address(mut address: SocketAddr, index: usize) -> SocketAddr {
    let port = match address.port() {
        0 => 0,
        base => base + 1 + shard_number(index),
    };
    address.set_port(port);
    address
}

/// Listens on an address. If `is_shared` is true, the other shards may listen on it too. Returns the address with the
/// port that was actually bound.
fn listen(
    shard: &Shard,
    port: ListenerKind,
    address: SocketAddr,
    is_shared: bool,
) -> Result<SocketAddr, StartError> {
    let options = ListenOptions { reuse_port: is_shared, ..ListenOptions::default() };
    let listener = Listener::bind(address, options)
        .map_err(|error| StartError::Listen { address, problem: error.to_string() })?;
    let address = local(&listener)?;
    shard.connections.listeners.borrow_mut().push((port, listener));
    Ok(address)
}

fn local(listener: &Listener) -> Result<SocketAddr, StartError> {
    listener.local_addr().map_err(|error| StartError::Shard {
        shard: 0,
        problem: format!("cannot get the address of the shard's listener: {error}"),
    })
}
