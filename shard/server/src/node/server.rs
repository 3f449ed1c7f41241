//! A server in this process: start, addresses, stop, join. For ordinary threads.

use std::fmt;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use pyralog_http::tls::{Certificates, TlsError};
use pyralog_http::{HttpError, HttpServer};
use pyralog_runtime::{JoinError, Machine};
use pyralog_seq::pharaoh::SlotSet;
use pyralog_wire::service::Service;

use crate::config::{ConfigError, KafkaConfig, RedisConfig, ServerConfig};
use crate::data_dir::{DataDir, DataDirError, Identity};
use crate::limits::{OPTIONAL_PORT_TRIES, PORT_RELEASE_STEP, PORT_RELEASE_WAIT};
use crate::node::{Node, Started};
use crate::service::threads::ThreadService;

/// Where a server listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addresses {
    /// The port that all shards share.
    pub listen: SocketAddr,
    /// Each shard's own port, in order of index.
    pub shards: Vec<SocketAddr>,
    /// The port that all shards share for other nodes, if the node belongs to a cluster.
    pub nodes: Option<SocketAddr>,
    /// The HTTP listener.
    pub http: Option<SocketAddr>,
    /// The port that all shards share for Kafka's clients.
    pub kafka: Option<SocketAddr>,
    /// The port that all shards share for Redis' clients.
    pub redis: Option<SocketAddr>,
}

/// Why a server did not start. Displays as a sentence that says what to do.
#[derive(Debug)]
#[non_exhaustive]
pub enum StartError {
    /// A setting breaks a rule.
    Config(ConfigError),
    /// The data directory cannot be used.
    DataDir(DataDirError),
    /// An address cannot be listened on.
    Listen {
        /// The address.
        address: SocketAddr,
        /// What the system said.
        problem: String,
    },
    /// The object store cannot be used.
    Tier(pyralog_store::OpenError),
    /// The HTTP listener did not start.
    Http(HttpError),
    /// The certificate cannot be used.
    Tls(TlsError),
    /// The cores did not start.
    Runtime(pyralog_runtime::StartError),
    /// The catalog cannot be read.
    Catalog(String),
    /// A shard did not come up.
    Shard {
        /// Its index.
        shard: usize,
        /// What it said.
        problem: String,
    },
}

impl fmt::Display for StartError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Config(error) => error.fmt(formatter),
            Self::DataDir(error) => error.fmt(formatter),
            Self::Tier(error) => error.fmt(formatter),
            Self::Listen { address, problem } => write!(
                formatter,
                "cannot listen on {address}: {problem}; stop what listens there, or choose another address"
            ),
            Self::Http(error) => write!(formatter, "{error}; choose another address, or none"),
            Self::Tls(error) => error.fmt(formatter),
            Self::Runtime(error) => error.fmt(formatter),
            Self::Catalog(problem) => formatter.write_str(problem),
            Self::Shard { shard, problem } => {
                write!(formatter, "shard {shard} did not start: {problem}")
            }
        }
    }
}

impl std::error::Error for StartError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Config(error) => Some(error),
            Self::DataDir(error) => Some(error),
            Self::Tier(error) => Some(error),
            Self::Http(error) => Some(error),
            Self::Tls(error) => Some(error),
            Self::Runtime(error) => Some(error),
            Self::Listen { .. } | Self::Catalog(_) | Self::Shard { .. } => None,
        }
    }
}

/// A core ended by a panic. What was acknowledged as `synced` is on disk.
#[derive(Debug)]
pub struct StopError(JoinError);

impl fmt::Display for StopError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "the server ended by a failure of its own: {}", self.0)
    }
}

impl std::error::Error for StopError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.0)
    }
}

/// Asks a server to stop. From any thread, without waiting; clones are the same, and asking twice is harmless.
#[derive(Debug, Clone)]
pub struct Stopper(pyralog_runtime::Stopper);

impl Stopper {
    /// Asks for an orderly stop: requests in flight are answered, everything acknowledged is synced.
    pub fn stop(&self) {
        self.0.stop();
    }
}

/// A running server. Dropping it asks it to stop and waits for the end.
#[derive(Debug)]
pub struct Server {
    machine: Option<Machine>,
    stopper: pyralog_runtime::Stopper,
    http: Option<HttpServer>,
    addresses: Addresses,
    identity: Identity,
    slots: SlotSet,
    recovery: Vec<String>,
    service: Arc<ThreadService>,
    certificates: Certificates,
    had_accounts: bool,
    /// Holds the lock for as long as a core may write.
    _data: Option<DataDir>,
}

impl Server {
    /// Starts a server and returns when it serves: every shard listens, every partition is open. From an ordinary
    /// thread; several may live in one process.
    ///
    /// # Errors
    /// [`StartError`]; nothing is left running then.
    pub fn start(mut config: ServerConfig) -> Result<Self, StartError> {
        config.validate().map_err(StartError::Config)?;
        require_free(config.listen, config.shards)?;
        let shards = config.shards;
        if let Some(KafkaConfig { listen, is_optional, has_core_ports, .. }) = config.kafka
            && !takes("Kafka", listen, is_optional, if has_core_ports { shards } else { 0 })?
        {
            config.kafka = None;
        }
        if let Some(RedisConfig { listen, is_optional, has_core_ports }) = config.redis
            && !takes("Redis", listen, is_optional, if has_core_ports { shards } else { 0 })?
        {
            config.redis = None;
        }
        if let Some(kafka) = &config.kafka {
            tracing::info!("clients of Kafka are told to go on at {}", kafka.told(config.shards));
        }
        let (http, cluster) = (config.http_config(), config.cluster.listen);
        let certificates = Certificates::watch(&config.tls, config.data.path());
        let has_certificate = certificates.as_ref().map_or(true, |it| it.current().is_some());
        if !has_certificate {
            refuse_open_ports(&config)?;
        }
        let mut node = Node::open(config)?;
        node.certificates = certificates.map_err(StartError::Tls)?;
        if node.is_member() {
            require_free(cluster, shards)?;
            node.listen_as_before(|address| require_free(address, 0).is_ok());
        }
        let machine = pyralog_runtime::start(&node.machine_config(), node.main())
            .map_err(StartError::Runtime)?;
        let stopper = machine.stopper();
        let mut server = Self {
            machine: Some(machine),
            stopper,
            http: None,
            addresses: Addresses {
                listen: SocketAddr::from(([0; 4], 0)),
                shards: vec![],
                nodes: None,
                http: None,
                kafka: None,
                redis: None,
            },
            identity: node.identity(),
            slots: node.slots(),
            recovery: Vec::new(),
            service: node.service(),
            certificates: node.certificates.clone(),
            had_accounts: false,
            _data: node.take_data(),
        };
        // Errors from here on drop the server, which stops and joins what runs.
        let Started { addresses, recovery, key, has_accounts } = node.started()?;
        server.had_accounts = has_accounts;
        (server.addresses, server.recovery) = (addresses, recovery);
        if let Some(http) = http {
            let http = HttpServer::start(
                http,
                node.admin(key),
                server.service(),
                server.certificates.clone(),
            );
            let http = http.map_err(StartError::Http)?;
            server.addresses.http = Some(http.address());
            server.http = Some(http);
        }
        Ok(server)
    }

    /// Where it listens, with real ports.
    #[must_use]
    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// The id of this node.
    #[must_use]
    pub fn node_id(&self) -> u64 {
        self.identity.node_id
    }

    /// The id of its cluster.
    #[must_use]
    pub fn cluster_id(&self) -> u64 {
        self.identity.cluster_id
    }

    /// What it deals ids from: a member of a cluster has its share, unless its settings name some.
    #[must_use]
    pub fn slots(&self) -> SlotSet {
        self.slots
    }

    /// One line for each partition that needed more than a clean open: cut tails, damaged ranges, failures.
    #[must_use]
    pub fn recovery(&self) -> &[String] {
        &self.recovery
    }

    /// What clients can ask, for programs on threads of this process: without a connection.
    #[must_use]
    pub fn service(&self) -> Arc<dyn Service> {
        Arc::<ThreadService>::clone(&self.service)
    }

    /// Whether it had users when it started.
    #[must_use]
    pub fn had_accounts(&self) -> bool {
        self.had_accounts
    }

    /// The certificate that it shows to clients, if it has one now.
    #[must_use]
    pub fn certificates(&self) -> &Certificates {
        &self.certificates
    }

    /// A handle that stops the server, for a signal's thread.
    #[must_use]
    pub fn stopper(&self) -> Stopper {
        Stopper(self.stopper.clone())
    }

    /// Stops in order and waits for the end.
    ///
    /// # Errors
    /// [`StopError`] if a core panicked; see there.
    pub fn shutdown(self) -> Result<(), StopError> {
        self.stopper.stop();
        self.join()
    }

    /// Waits until somebody has stopped it, and for the end.
    ///
    /// # Errors
    /// [`StopError`] if a core panicked; see there.
    pub fn join(mut self) -> Result<(), StopError> {
        self.finish()
    }

    fn finish(&mut self) -> Result<(), StopError> {
        let joined = self.machine.take().map_or(Ok(()), Machine::join);
        if let Some(http) = self.http.take() {
            http.stop();
        }
        joined.map_err(StopError)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stopper.stop();
        if let Err(error) = self.finish() {
            tracing::error!(%error, "the server ended badly");
        }
    }
}

/// With `SO_REUSEPORT` a second server of the same user could share the port and take half of the connections. So the
/// port is asked for without it first, and so are the shards' own. A port that a killed server still holds is waited for.
fn require_free(listen: SocketAddr, shards: usize) -> Result<(), StartError> {
    let first = listen.port();
    if first == 0 {
        return Ok(());
    }
    let mut steps = PORT_RELEASE_WAIT.as_millis() / PORT_RELEASE_STEP.as_millis();
    for port in (first..=u16::MAX).take(1 + shards) {
        let address = SocketAddr::new(listen.ip(), port);
        while let Err(error) = TcpListener::bind(address) {
            if error.kind() != ErrorKind::AddrInUse || steps == 0 {
                return Err(StartError::Listen { address, problem: error.to_string() });
            }
            steps -= 1;
            pause(PORT_RELEASE_STEP);
        }
    }
    Ok(())
}

/// Whether the server listens for another protocol, on this port and so many above it.
fn takes(
    protocol: &str,
    address: SocketAddr,
    is_optional: bool,
    above: usize,
) -> Result<bool, StartError> {
    // A server that was just killed may hold it a little longer than its other ports.
    let is_taken =
        |_| TcpListener::bind(address).inspect_err(|_| pause(PORT_RELEASE_STEP)).is_err();
    if is_optional && (0..OPTIONAL_PORT_TRIES).all(is_taken) {
        tracing::warn!(%address, "serving without the {protocol} protocol: something else listens there");
        return Ok(false);
    }
    require_free(address, above).map(|()| true)
}

/// Of a server without a certificate.
fn refuse_open_ports(config: &ServerConfig) -> Result<(), StartError> {
    let kafka = config.kafka.as_ref().map(|kafka| ("kafka.listen", kafka.listen));
    let mut ports =
        kafka.into_iter().chain(config.redis.map(|redis| ("redis.listen", redis.listen)));
    let Some((key, port)) = ports.find(|(_, port)| config.needs_both(*port)) else { return Ok(()) };
    let problem = "other machines could read and write everything: run `pyralog user add` and `pyralog tls init` first, \
                   or allow it with --insecure";
    Err(StartError::Config(ConfigError {
        key,
        value: port.to_string(),
        problem: problem.to_owned(),
    }))
}

#[expect(clippy::disallowed_methods, reason = "an ordinary thread, and no shard runs yet")]
fn pause(duration: Duration) {
    std::thread::sleep(duration);
}
