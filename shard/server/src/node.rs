//! A node: what a server is without the threads, the ports and the signals of a process.
//!
//! [`Server`](crate::Server) puts a node on a machine of its own. Whoever has a machine to run it on does the same in
//! four steps: open the node, start a machine of [`Node::machine_config`] with [`Node::main`], ask
//! [`Node::try_started`] until it serves, and ask the machine to stop.

pub(crate) mod boot;
pub(crate) mod server;
pub(crate) mod stop;

use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures_util::future::{Either, LocalBoxFuture, pending, select};
use pyralog_http::tls::Certificates;
use pyralog_log::budget::unwritten_share;
use pyralog_log::proof::{NodeKey, PublicKey};
use pyralog_log::remote::RemoteStore;
use pyralog_log::tier::Tier;
use pyralog_runtime::mesh::Mesh;
use pyralog_runtime::{Core, MachineConfig, Pin, memory, rng, spawn, spawn_durable, time};
use pyralog_seq::pharaoh::SlotSet;
use pyralog_store::Store;

use crate::config::{DataConfig, ServerConfig};
use crate::data_dir::membership;
use crate::data_dir::node_key;
use crate::data_dir::{DataDir, DataDirError, ExpectedOwner, Identity, identity_of};
use crate::limits::{LANE_MESSAGES, MEMORY_ONLY_IO_BYTES, NODE_ID_MAX};
use crate::links::Member;
use crate::node::server::{Addresses, StartError};
use crate::ownership::CATALOG_SHARD;
use crate::partitions::tier_owner;
use crate::protocols::http::Admin;
use crate::service::threads::ThreadService;
use crate::shard::inbox;
use crate::shard::message::Message;
use crate::shard::{NodeSettings, Phase, Shard};

/// The time for which a new member waits for the catalog before it reports its start: several elections.
const CATCH_UP_WAIT: Duration = Duration::from_secs(10);

/// What a node is once it serves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Started {
    /// Where its shards listen, with real ports; the admin listener is not the node's.
    pub addresses: Addresses,
    /// One line for each partition that needed more than a clean open: cut tails, damaged ranges, failures.
    pub recovery: Vec<String>,
    /// Whose signatures its checkpoints have.
    pub key: PublicKey,
    /// Whether it has users.
    pub has_accounts: bool,
}

type Outcome = Result<Started, StartError>;

/// Gives a core its end of an object store that is not the node's own: that of a simulated world.
pub type GivenStore = fn(&Core) -> Rc<dyn RemoteStore>;

/// Where cores get their ends of the object store from.
#[derive(Debug, Clone)]
enum Stores {
    Opened(Store),
    Given(GivenStore),
}

/// A node that was opened: its settings hold, its data directory is its own, its lanes are laid.
///
/// Belongs to the thread that opened it, which need not be a core. It must live for as long as a core of it may write:
/// the lock of the data directory goes with it.
#[derive(Debug)]
pub struct Node {
    config: ServerConfig,
    identity: Identity,
    /// A node that has just joined a cluster has none yet.
    key: Option<NodeKey>,
    /// If it belongs to a cluster.
    member: Option<Member>,
    mesh: Mesh<Message>,
    /// Goes to the cores with [`Node::main`]; when the last of them has dropped it, no report can come any more.
    reporter: Option<mpsc::Sender<Outcome>>,
    /// Until the report has come.
    #[expect(
        clippy::disallowed_types,
        reason = "waited for by an ordinary thread, never by a core"
    )]
    report: Option<mpsc::Receiver<Outcome>>,
    data: Option<DataDir>,
    stores: Option<Stores>,
    /// Only a [`Server`](crate::Server) has any: a thread follows their files.
    pub(crate) certificates: Certificates,
}

impl Node {
    /// Checks the settings and takes the data directory, which is made if it is new. Blocks: from a thread that is not
    /// a core.
    ///
    /// # Errors
    /// [`StartError::Config`], [`StartError::Tier`] or [`StartError::DataDir`]; nothing is held then.
    pub fn open(config: ServerConfig) -> Result<Self, StartError> {
        config.validate().map_err(StartError::Config)?;
        let store = config.tier.as_ref().map(|tier| Store::open(&tier.store, config.shards));
        let store = store.transpose().map_err(StartError::Tier)?;
        Self::open_in(config, store.map(Stores::Opened))
    }

    /// As [`Node::open`], with an object store that somebody else has: `config.tier` says whether there is one and how much
    /// of it is held, and its URL is not looked at.
    ///
    /// # Errors
    /// As [`Node::open`].
    pub fn open_with(config: ServerConfig, given: GivenStore) -> Result<Self, StartError> {
        config.validate().map_err(StartError::Config)?;
        let stores = config.tier.is_some().then_some(Stores::Given(given));
        Self::open_in(config, stores)
    }

    fn open_in(mut config: ServerConfig, stores: Option<Stores>) -> Result<Self, StartError> {
        if config.memory.unwritten_bytes_max == 0 {
            let share = unwritten_share(memory::limit_bytes(), config.shards);
            config.memory.unwritten_bytes_max = share;
        }
        let data = open_data(&config)?;
        if let (Some(data), Some(tier), Some(Stores::Opened(_))) = (&data, &config.tier, &stores) {
            tier_owner::enter(data.path(), tier.accept_copy).map_err(StartError::DataDir)?;
        }
        let identity = data.as_ref().map_or_else(|| fresh(&config), DataDir::identity);
        let key = open_key(data.as_ref())?;
        let member = data.as_ref().filter(|data| data.is_member());
        let member = member.map(|data| Member::open(data.path())).transpose();
        let member = member.map_err(StartError::DataDir)?;
        if let Some(data) = data.as_ref().filter(|_| member.is_some()) {
            let first = membership::enter(data.path()).map_err(StartError::DataDir)?;
            config.ids = first.ids(config.ids);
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

    /// Who it is.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// Has a node that may listen on any port for others take the one of before, if that is free: when all were off, they look for
    /// each other where they were. Blocks.
    pub(crate) fn listen_as_before(&mut self, is_free: impl FnOnce(SocketAddr) -> bool) {
        let (node, listen) = (self.identity.node_id, self.config.cluster.listen);
        let (Some(member), Some(data)) = (&mut self.member, &self.data) else { return };
        let before = membership::read(data.path()).ok().and_then(|first| first.port_of(node));
        if let Some(port) = before.filter(|_| listen.port() == 0)
            && is_free(SocketAddr::new(listen.ip(), port))
        {
            member.port = port;
        }
    }

    /// What it deals ids from.
    pub(crate) fn slots(&self) -> SlotSet {
        self.config.ids.slots
    }

    /// Whether it belongs to a cluster of several nodes.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.member.is_some()
    }

    /// The machine that it needs. The seed is left to chance.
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
            name: "pyralog".into(),
            seed: None,
        }
    }

    /// What runs on each core of that machine. It boots, serves until the machine is asked to stop, and stops in order:
    /// requests in flight are answered, everything acknowledged is synced. A node that cannot serve asks the machine to
    /// stop by itself.
    ///
    /// # Panics
    /// If it is asked for twice: a node runs once.
    pub fn main(
        &mut self,
    ) -> impl Fn(Core) -> LocalBoxFuture<'static, ()> + Clone + Send + 'static + use<> {
        let reporter = self.reporter.take().expect("a node runs once");
        let (mesh, stores) = (self.mesh.clone(), self.stores.clone());
        let (identity, key) = (self.identity, self.key.clone());
        let (config, member) = (self.config.clone(), self.member.clone());
        let certificates = self.certificates.clone();
        let node = NodeSettings { config, identity, key, member, certificates };
        move |core: Core| {
            let reporter = reporter.clone();
            let (mesh, node) = (mesh.clone(), node.clone());
            let tier = tier_of(&core, stores.as_ref(), &node.config, node.identity);
            Box::pin(async move { shard_main(core, &mesh, node, tier, reporter).await })
        }
    }

    /// Whether the start has come to an end, and to which: every shard listens and every partition is open, or why not.
    /// Says it once; `None` before and after. Does not wait.
    ///
    /// # Errors
    /// [`StartError`], in the answer; the cores are ending then.
    pub fn try_started(&mut self) -> Option<Result<Started, StartError>> {
        let outcome = match self.report.as_ref()?.try_recv() {
            Ok(outcome) => outcome,
            Err(mpsc::TryRecvError::Disconnected) => Err(ended()),
            Err(mpsc::TryRecvError::Empty) => return None,
        };
        self.report = None;
        Some(outcome)
    }

    /// Waits for what [`Node::try_started`] asks for. Blocks.
    ///
    /// # Panics
    /// If it was told before, or nobody has asked for [`Node::main`]: it would wait for ever.
    pub(crate) fn started(&mut self) -> Result<Started, StartError> {
        assert!(self.reporter.is_none(), "a node that does not run never serves");
        let report = self.report.take().expect("the report comes once");
        report.recv().unwrap_or_else(|_ended| Err(ended()))
    }

    /// The HTTP listener's view of it. `key` is what it signs with.
    pub(crate) fn admin(&self, key: PublicKey) -> Admin {
        Admin::new(&self.config, self.identity, key, self.mesh.outside(), self.certificates.clone())
    }

    /// The way in for programs on threads of their own.
    pub(crate) fn service(&self) -> Arc<ThreadService> {
        Arc::new(ThreadService::new(self.mesh.outside()))
    }

    /// The data directory, for who outlives this.
    pub(crate) fn take_data(&mut self) -> Option<DataDir> {
        self.data.take()
    }
}

/// Every core has ended, or dropped its part of the start, without a word.
fn ended() -> StartError {
    let problem = "a core ended during the start: see the log".to_string();
    StartError::Shard { shard: CATALOG_SHARD, problem }
}

fn open_data(config: &ServerConfig) -> Result<Option<DataDir>, StartError> {
    let DataConfig::Dir(path) = &config.data else { return Ok(None) };
    if let Some(setting) = member_setting(config)
        && identity_of(path).is_ok_and(|identity| identity.is_none())
    {
        // As a server of its own it would acknowledge writes that the cluster never gets.
        return Err(StartError::DataDir(DataDirError::Empty { path: path.clone(), setting }));
    }
    let asked = ExpectedOwner { node: config.node_id, cluster: config.cluster_id };
    DataDir::open(path, asked, fresh(config)).map(Some).map_err(StartError::DataDir)
}

/// Returns the name of a setting that only a member of a cluster would have.
fn member_setting(config: &ServerConfig) -> Option<&'static str> {
    // Independent servers share a cluster id in order to issue ids from disjoint slots.
    let shares_ids = config.ids.slots != SlotSet::ALL || !config.role.stores_records();
    let settings = [
        ("cluster.listen", !config.cluster.listen.ip().is_loopback()),
        ("cluster.seeds", !config.cluster.seeds.is_empty()),
        ("server.cluster_id", config.cluster_id.is_some() && !shares_ids),
    ];
    settings.into_iter().find_map(|(name, is_set)| is_set.then_some(name))
}

/// The key that the node signs with. A node without a data directory has one for as long as it runs. The nodes of a cluster have that
/// of the first one: `None` if this one has to get it.
fn open_key(data: Option<&DataDir>) -> Result<Option<NodeKey>, StartError> {
    let Some(data) = data else { return Ok(Some(node_key::draw())) };
    let path = data.path();
    let opened = match data.is_member().then(|| membership::read(path)).transpose() {
        Ok(Some(first)) if !first.is_founder => node_key::read(path),
        Ok(_) => node_key::open(path).map(Some),
        Err(error) => Err(error),
    };
    opened.map_err(StartError::DataDir)
}

/// The identity of a node that has none yet.
fn fresh(config: &ServerConfig) -> Identity {
    let draw = || rng::entropy_u64() % NODE_ID_MAX + 1;
    Identity {
        node_id: config.node_id.unwrap_or_else(draw),
        cluster_id: config.cluster_id.unwrap_or_else(draw),
        created_us: time::unix_us(),
    }
}

/// The core's end of the object store.
fn tier_of(
    core: &Core,
    stores: Option<&Stores>,
    config: &ServerConfig,
    identity: Identity,
) -> Option<Tier> {
    let tier = config.tier.as_ref()?;
    let store: Rc<dyn RemoteStore> = match stores? {
        Stores::Opened(store) => Rc::new(store.join(core)),
        Stores::Given(given) => given(core),
    };
    Some(Tier::new(store, identity.cluster_id, tier.cache_bytes))
}

/// What runs on each core.
async fn shard_main(
    core: Core,
    mesh: &Mesh<Message>,
    node: NodeSettings,
    tier: Option<Tier>,
    reporter: mpsc::Sender<Outcome>,
) {
    let (lanes, inbox) = mesh.join(&core);
    let shard = Rc::new(Shard::new(lanes, node, tier));
    let _released = Released(Rc::clone(&shard));
    let receiving = spawn_durable("inbox", inbox::run(Rc::clone(&shard), inbox));
    let posting = Rc::clone(&shard);
    spawn(async move { posting.post_late().await }).detach(); // ends with the core
    if core.shard == CATALOG_SHARD {
        lead(&core, &shard, reporter).await;
    } else {
        drop(reporter);
        shard.reached(Phase::Closed).await;
    }
    shard.advance(Phase::Closed);
    // Err: it was cancelled, which is as well now.
    receiving.await.ok();
}

/// Breaks the reference cycles between a core and its requests, partitions and Raft groups when the core ends. It may also end by
/// a panic, or by a simulated crash, which the process survives.
struct Released(Rc<Shard>);

impl Drop for Released {
    fn drop(&mut self) {
        let shard = &self.0;
        drop((shard.flights.take(), shard.connections.take(), shard.changes.take()));
        shard.coordinator.unload();
        shard.spaces.clear();
        shard.partitions.clear();
        shard.set_cluster(None);
    }
}

/// Boots the node, reports how that went, and stops the node when asked to.
async fn lead(core: &Core, shard: &Rc<Shard>, reporter: mpsc::Sender<Outcome>) {
    let booted = match select(pin!(boot::lead(shard)), pin!(core.stopping())).await {
        Either::Left((booted, _)) => booted,
        Either::Right(((), _)) => Err(StartError::Shard {
            shard: shard.index,
            problem: "the node was stopped during its start: see the log".into(),
        }),
    };
    let (outcome, changes) = match booted {
        Ok((mut serving, changes)) => {
            // A new member is ready when it can authorize clients. Elapsed: `/readyz` reports why it cannot.
            let catching_up = time::timeout(CATCH_UP_WAIT, shard.until_caught_up());
            select(pin!(catching_up), pin!(core.stopping())).await;
            serving.has_accounts = !shard.catalog.borrow().accounts().are_open();
            (Ok(serving), Some(changes))
        }
        Err(error) => (Err(error), None),
    };
    let failed = outcome.is_err();
    // Err: nobody waits for the start any more, and so will stop the machine.
    reporter.send(outcome).ok();
    if failed {
        core.stopper().stop();
    }
    let removed = async {
        match shard.cluster() {
            Some(cluster) => cluster.until_excluded().await,
            None => pending().await,
        }
    };
    if let Either::Right(_) = select(pin!(core.stopping()), pin!(removed)).await {
        core.stopper().stop();
    }
    stop::lead(shard, changes).await;
}
