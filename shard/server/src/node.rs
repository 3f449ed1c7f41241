//! A node: the server without the threads, ports and signals of a process.
//!
//! [`Server`](crate::Server) runs a node on its own runtime. A caller can instead provide the runtime, and then takes
//! four steps: open the node, start a runtime with [`Node::machine_config`] and [`Node::main`], poll
//! [`Node::try_started`] until the node serves, and finally stop the runtime.

pub(crate) mod boot;
pub(crate) mod endpoints;
pub(crate) mod server;
pub(crate) mod stop;

use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures_util::future::{Either, LocalBoxFuture, pending, select};
use pyralog_auth::tls::Certificates;
use pyralog_links::MemberProcess;
use pyralog_log::budget::unwritten_share;
use pyralog_log::memory_budget::MemoryBudget;
use pyralog_log::proof::{NodeKey, PublicKey};
use pyralog_log::remote::RemoteStore;
use pyralog_log::tier::Tier;
use pyralog_runtime::mesh::Mesh;
use pyralog_runtime::{Core, MachineConfig, Pin, memory, rng, spawn, spawn_durable, time};
use pyralog_seq::pharaoh::SlotSet;
use pyralog_store::Store;

use crate::config::{DataConfig, ServerConfig};
use crate::data_dir::{
    DataDir, DataDirError, ExpectedOwner, NodeIdentityFile, identity_of, membership, node_key,
};
use crate::limits::{LANE_MESSAGES, MEMORY_ONLY_IO_BYTES, MEMORY_ONLY_RESERVE_BYTES, NODE_ID_MAX};
use crate::node::server::{Addresses, StartError};
use crate::ownership::CATALOG_SHARD;
use crate::partitions::tier_owner;
use crate::protocols::http::Admin;
use crate::service::threads::ThreadService;
use crate::shard::message::Message;
use crate::shard::{NodeSettings, Phase, Shard, inbox};

/// The time for which a new member waits to receive the catalog before it reports that it has started. This is long
/// enough for several elections.
const CATCH_UP_WAIT: Duration = Duration::from_secs(10);

/// The description of a node that has started serving.
#[derive(Debug, Clone)]
pub struct StartedNode {
    /// The bound addresses of the shards. The HTTP listener is not part of the node, so its address is not included.
    pub addresses: Addresses,
    /// One line for each partition that did not open cleanly: truncated tails, corrupt ranges and failures.
    pub recovery: Vec<String>,
    /// The public key that verifies the node's signed checkpoints.
    pub key: PublicKey,
    /// Whether the node has user accounts.
    pub has_accounts: bool,
    /// Set before the node stops because the other members have found its data directory to be an old copy.
    pub is_outdated: Arc<AtomicBool>,
}

type Outcome = Result<StartedNode, StartError>;

/// A function that creates a core's client for an externally provided object store, such as a simulated store.
pub type RemoteStoreFactory = fn(&Core) -> Rc<dyn RemoteStore>;

/// The source of the cores' object store clients.
#[derive(Debug, Clone)]
enum StoreSource {
    Opened(Store),
    Given(RemoteStoreFactory),
}

/// An opened node: its settings are validated, its data directory is locked, and its lanes are created.
///
/// A `Node` belongs to the thread that opened it, which need not be a core. The `Node` must outlive all writes by its
/// cores, because dropping it releases the lock of the data directory.
#[derive(Debug)]
pub struct Node {
    config: ServerConfig,
    identity: NodeIdentityFile,
    /// The signing key. A node that has just joined a cluster has none yet.
    key: Option<NodeKey>,
    /// The member state, if the node belongs to a cluster.
    member: Option<MemberProcess>,
    mesh: Mesh<Message>,
    /// The sender for the startup result. [`Node::main`] passes it to the cores. Once all cores have dropped it, no
    /// result can arrive.
    reporter: Option<mpsc::Sender<Outcome>>,
    /// The receiver for the startup result, until the result has arrived.
    #[expect(
        clippy::disallowed_types,
        reason = "waited for by an ordinary thread, never by a core"
    )]
    report: Option<mpsc::Receiver<Outcome>>,
    data: Option<DataDir>,
    stores: Option<StoreSource>,
    /// The TLS certificates. Only a node that runs in a [`Server`](crate::Server) has certificates, because a thread
    /// must watch their files.
    pub(crate) certificates: Certificates,
}

impl Node {
    /// Validates the settings, and locks the data directory, which is created if necessary. Blocks, so it must not be
    /// called on a core.
    ///
    /// # Errors
    /// Returns [`StartError::Config`], [`StartError::Tier`] or [`StartError::DataDir`]. No resource is held after an
    /// error.
    pub fn open(config: ServerConfig) -> Result<Self, StartError> {
        config.validate().map_err(StartError::Config)?;
        let store = config.tier.as_ref().map(|tier| Store::open(&tier.store, config.shards));
        let store = store.transpose().map_err(StartError::Tier)?;
        Self::open_in(config, store.map(StoreSource::Opened))
    }

    /// Opens a node like [`Node::open`], with an object store that the caller provides. `config.tier` still enables the
    /// store and sets its cache size, but the URL in `config.tier` is ignored.
    ///
    /// # Errors
    /// Fails in the same cases as [`Node::open`].
    pub fn open_with(config: ServerConfig, given: RemoteStoreFactory) -> Result<Self, StartError> {
        config.validate().map_err(StartError::Config)?;
        let stores = config.tier.is_some().then_some(StoreSource::Given(given));
        Self::open_in(config, stores)
    }

    fn open_in(mut config: ServerConfig, stores: Option<StoreSource>) -> Result<Self, StartError> {
        if config.memory.unwritten_bytes_max == 0 {
            let share = unwritten_share(memory::limit_bytes(), config.shards);
            config.memory.unwritten_bytes_max = share;
        }
        if let DataConfig::MemoryOnly { max_memory } = config.data {
            config.fit_to_memory(max_memory);
        }
        let data = open_data(&config)?;
        if let (Some(data), Some(tier), Some(StoreSource::Opened(_))) =
            (&data, &config.tier, &stores)
        {
            tier_owner::claim_object_ownership(data.path(), tier.accept_copy)
                .map_err(StartError::DataDir)?;
        }
        let identity = data.as_ref().map_or_else(|| new_identity(&config), DataDir::identity);
        let key = open_key(data.as_ref())?;
        let member = data.as_ref().filter(|data| data.is_member());
        let member = member
            .map(|data| crate::data_dir::membership::open_member_process(data.path()))
            .transpose();
        let member = member.map_err(StartError::DataDir)?;
        if let Some(data) = data.as_ref().filter(|_| member.is_some()) {
            let first =
                membership::prepare_member_start(data.path()).map_err(StartError::DataDir)?;
            if first.is_obelisk {
                config.check_obelisk_member().map_err(StartError::Config)?;
                (config.kafka, config.redis) = (None, None);
            }
            config.ids = membership::ids_of(&first, config.ids);
            config.validate().map_err(StartError::Config)?;
        }
        let mesh = Mesh::new(config.shards, LANE_MESSAGES);
        let (reporter, report) = mpsc::channel();
        let (reporter, report) = (Some(reporter), Some(report));
        let certificates = Certificates::default();
        Ok(Self {
            config,
            identity,
            key,
            member,
            mesh,
            reporter,
            report,
            data,
            stores,
            certificates,
        })
    }

    /// Returns the identity of the node.
    #[must_use]
    pub fn identity(&self) -> NodeIdentityFile {
        self.identity
    }

    /// Reuses the previous inter-node port if the configured port is 0 and the previous port is free. This matters
    /// after a restart of the whole cluster, when nodes look for each other at their old addresses. Blocks the calling
    /// thread.
    pub(crate) fn reuse_previous_port(&mut self, is_free: impl FnOnce(SocketAddr) -> bool) {
        let (node, listen) = (self.identity.node_id, self.config.cluster.listen);
        let (Some(member), Some(data)) = (&mut self.member, &self.data) else { return };
        let before = membership::read(data.path()).ok().and_then(|first| first.port_of(node));
        if let Some(port) = before.filter(|_| listen.port() == 0)
            && is_free(SocketAddr::new(listen.ip(), port))
        {
            member.port = port;
        }
    }

    /// Returns the node's id slots.
    pub(crate) fn slots(&self) -> SlotSet {
        self.config.ids.slots
    }

    /// Returns whether the node belongs to a cluster.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.member.is_some()
    }

    /// Returns the runtime configuration that the node needs, with a random seed.
    #[must_use]
    pub fn machine_config(&self) -> MachineConfig {
        let config = &self.config;
        MachineConfig {
            shards: config.shards,
            pin: if config.pin { Pin::Auto } else { Pin::None },
            spin: config.spin,
            buffer_bytes: match config.data {
                DataConfig::Dir(_) => config.memory.io_bytes,
                DataConfig::MemoryOnly { .. } => config.memory.io_bytes.min(MEMORY_ONLY_IO_BYTES),
            },
            ..MachineConfig::default()
        }
    }

    /// Returns the main function for each core of the runtime. That function starts the node, serves until the runtime
    /// is stopped, and shuts down gracefully: requests in flight complete, and all acknowledged records are synced. If
    /// the node cannot serve, it stops the runtime itself.
    ///
    /// # Panics
    /// Panics if it is called twice, because a node runs only once.
    pub fn main(
        &mut self,
    ) -> impl Fn(Core) -> LocalBoxFuture<'static, ()> + Clone + Send + 'static + use<> {
        let reporter = self.reporter.take().expect("a node runs once");
        let (mesh, stores) = (self.mesh.clone(), self.stores.clone());
        let (identity, key) = (self.identity, self.key.clone());
        let (config, member) = (self.config.clone(), self.member.clone());
        let certificates = self.certificates.clone();
        let memory_budget = match config.data {
            DataConfig::Dir(_) => None,
            DataConfig::MemoryOnly { max_memory } => {
                Some(MemoryBudget::new(max_memory - MEMORY_ONLY_RESERVE_BYTES.min(max_memory / 5)))
            }
        };
        let node = NodeSettings { config, identity, key, member, certificates, memory_budget };
        move |core: Core| {
            let reporter = reporter.clone();
            let (mesh, node) = (mesh.clone(), node.clone());
            let tier = tier_of(&core, stores.as_ref(), &node.config, node.identity);
            Box::pin(async move { shard_main(core, &mesh, node, tier, reporter).await })
        }
    }

    /// Polls the result of startup without waiting. Success means that every shard listens and every partition is open.
    /// Returns `None` until the result is available, then returns the result once, and `None` after that.
    ///
    /// # Errors
    /// The result is a [`StartError`] if startup failed. The cores are then stopping.
    pub fn try_started(&mut self) -> Option<Result<StartedNode, StartError>> {
        let outcome = match self.report.as_ref()?.try_recv() {
            Ok(outcome) => outcome,
            Err(mpsc::TryRecvError::Disconnected) => Err(ended()),
            Err(mpsc::TryRecvError::Empty) => return None,
        };
        self.report = None;
        Some(outcome)
    }

    /// Blocks until the result of [`Node::try_started`] is available.
    ///
    /// # Panics
    /// Panics if the result was already returned or [`Node::main`] was never called, because no result could ever
    /// arrive.
    pub(crate) fn started(&mut self) -> Result<StartedNode, StartError> {
        assert!(self.reporter.is_none(), "Node::main must be called before waiting for the start");
        let report = self.report.take().expect("the startup result is taken only once");
        report.recv().unwrap_or_else(|_ended| Err(ended()))
    }

    /// Returns the HTTP listener's view of the node. `key` is the public half of the node's signing key.
    pub(crate) fn admin(&self, key: PublicKey) -> Admin {
        Admin::new(&self.config, self.identity, key, self.mesh.outside(), self.certificates.clone())
    }

    /// Returns the entry point for requests from threads that are not cores.
    pub(crate) fn service(&self) -> Arc<ThreadService> {
        Arc::new(ThreadService::new(self.mesh.outside()))
    }

    /// Transfers the locked data directory to an owner that outlives the node.
    pub(crate) fn take_data(&mut self) -> Option<DataDir> {
        self.data.take()
    }
}

/// Returns the error that is used when no core reported a startup result, because every core has stopped or dropped its
/// sender.
fn ended() -> StartError {
    let problem = "a core stopped during startup: see the log".to_string();
    StartError::Shard { shard: CATALOG_SHARD, problem }
}

fn open_data(config: &ServerConfig) -> Result<Option<DataDir>, StartError> {
    let DataConfig::Dir(path) = &config.data else { return Ok(None) };
    if let Some(setting) = member_setting(config)
        && identity_of(path).is_ok_and(|identity| identity.is_none())
    {
        // Refuse to start. With an empty directory, the node would run as a standalone server and acknowledge writes
        // that the cluster never receives.
        return Err(StartError::DataDir(DataDirError::Empty { path: path.clone(), setting }));
    }
    let asked = ExpectedOwner { node: config.node_id, cluster: config.cluster_id };
    DataDir::open(path, asked, new_identity(config)).map(Some).map_err(StartError::DataDir)
}

/// Returns the name of a setting that only a member of a cluster would have.
fn member_setting(config: &ServerConfig) -> Option<&'static str> {
    // A cluster id alone does not imply membership: independent servers also share one, in order to issue ids from
    // disjoint id slots.
    let shares_ids = config.ids.slots != SlotSet::ALL || !config.role.stores_records();
    let settings = [
        ("cluster.listen", !config.cluster.listen.ip().is_loopback()),
        ("cluster.seeds", !config.cluster.seeds.is_empty()),
        ("server.cluster_id", config.cluster_id.is_some() && !shares_ids),
    ];
    settings.into_iter().find_map(|(name, is_set)| is_set.then_some(name))
}

/// Returns the node's signing key. A node without a data directory gets a temporary key. Cluster nodes use the key of
/// the first node. Returns `None` if this node has not fetched that key yet.
fn open_key(data: Option<&DataDir>) -> Result<Option<NodeKey>, StartError> {
    let Some(data) = data else { return Ok(Some(node_key::generate_node_key())) };
    let path = data.path();
    let opened = match data.is_member().then(|| membership::read(path)).transpose() {
        Ok(Some(first)) if !first.is_founder => node_key::read(path),
        Ok(_) => node_key::open(path).map(Some),
        Err(error) => Err(error),
    };
    opened.map_err(StartError::DataDir)
}

/// Generates the identity of a new node.
fn new_identity(config: &ServerConfig) -> NodeIdentityFile {
    let draw = || rng::entropy_u64() % NODE_ID_MAX + 1;
    NodeIdentityFile {
        node_id: config.node_id.unwrap_or_else(draw),
        cluster_id: config.cluster_id.unwrap_or_else(draw),
        created_us: time::unix_us(),
    }
}

/// Returns the core's client for the object store, if one is configured.
fn tier_of(
    core: &Core,
    stores: Option<&StoreSource>,
    config: &ServerConfig,
    identity: NodeIdentityFile,
) -> Option<Tier> {
    let tier = config.tier.as_ref()?;
    let store: Rc<dyn RemoteStore> = match stores? {
        StoreSource::Opened(store) => Rc::new(store.join(core)),
        StoreSource::Given(given) => given(core),
    };
    Some(Tier::new(store, identity.cluster_id, tier.cache_bytes))
}

/// Runs one core of the node from startup to shutdown.
async fn shard_main(
    core: Core,
    mesh: &Mesh<Message>,
    node: NodeSettings,
    tier: Option<Tier>,
    reporter: mpsc::Sender<Outcome>,
) {
    let (lanes, inbox) = mesh.join(&core);
    let shard = Shard::new(lanes, node, tier);
    let _released = ShardCleanupGuard(Rc::clone(&shard));
    let receiving = spawn_durable("inbox", inbox::run(Rc::clone(&shard), inbox));
    let posting = Rc::clone(&shard);
    spawn(async move { posting.core.lanes.flush_queued_messages().await }).detach(); // Ends with the core.
    if core.shard == CATALOG_SHARD {
        run_node_lifecycle(&core, &shard, reporter).await;
    } else {
        drop(reporter);
        shard.core.lifecycle.reached(Phase::Closed).await;
    }
    shard.core.lifecycle.advance(Phase::Closed);
    // An error means that the task was cancelled, which is harmless at this point.
    receiving.await.ok();
}

/// A guard that runs when a core ends, and breaks the reference cycles between the core and its requests, partitions
/// and Raft groups. A guard is needed because a core may also end through a panic or a simulated crash, and the process
/// keeps running after both.
struct ShardCleanupGuard(Rc<Shard>);

impl Drop for ShardCleanupGuard {
    fn drop(&mut self) {
        let shard = &self.0;
        shard.operations.clear();
        shard.changes.take();
        shard.connections.clear();
        shard.coordinators.unload();
        shard.spaces.clear();
        shard.partitions.clear();
        shard.core.cluster.iter().for_each(|cluster| cluster.clear());
    }
}

/// Starts the node, reports the result, and shuts the node down when a stop is requested.
async fn run_node_lifecycle(core: &Core, shard: &Rc<Shard>, reporter: mpsc::Sender<Outcome>) {
    let booted = match select(pin!(boot::boot_node(shard)), pin!(core.stopping())).await {
        Either::Left((booted, _)) => booted,
        Either::Right(((), _)) => Err(StartError::Shard {
            shard: shard.core.index,
            problem: "the node was stopped during startup: see the log".into(),
        }),
    };
    let (outcome, changes) = match booted {
        Ok((mut serving, changes)) => {
            // A new member is ready once it has the catalog and can authorize clients. If this wait times out, startup
            // continues, and `/readyz` reports why the node is not ready.
            let catching_up = time::timeout(CATCH_UP_WAIT, shard.core.until_caught_up());
            select(pin!(catching_up), pin!(core.stopping())).await;
            serving.has_accounts = !shard.core.catalog.borrow().accounts().has_no_users();
            (Ok(serving), Some(changes))
        }
        Err(error) => (Err(error), None),
    };
    let failed = outcome.is_err();
    let is_outdated = outcome.as_ref().map_or_default(|it| Arc::clone(&it.is_outdated));
    // An error means that the caller is no longer waiting for startup, and will stop the runtime.
    reporter.send(outcome).ok();
    if failed {
        core.stopper().stop();
    }
    let removed = async {
        match shard.core.controller() {
            Some(cluster) => cluster.until_excluded().await,
            None => pending().await,
        }
    };
    if let Either::Right(_) = select(pin!(core.stopping()), pin!(removed)).await {
        is_outdated
            .store(shard.core.controller().is_some_and(|it| it.is_outdated()), Ordering::Relaxed);
        core.stopper().stop();
    }
    stop::stop_node(shard, changes).await;
}
