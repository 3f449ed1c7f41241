//! An in-process server: starting it, reading its addresses, stopping it and joining it. For use on ordinary threads.

use std::fmt;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pyralog_auth::tls::{Certificates, TlsError};
use pyralog_http::{HttpError, HttpServer};
use pyralog_runtime::{JoinError, Machine};
use pyralog_seq::pharaoh::SlotSet;
use pyralog_wire::service::Service;

use crate::config::{ConfigError, KafkaConfig, RedisConfig, ServerConfig};
use crate::data_dir::{DataDir, DataDirError, NodeIdentityFile};
use crate::limits::{OPTIONAL_PORT_TRIES, PORT_RELEASE_STEP, PORT_RELEASE_WAIT};
use crate::node::{Node, StartedNode};
use crate::service::threads::ThreadService;

/// The addresses on which a server listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addresses {
    /// The client address that all shards share.
    pub listen: SocketAddr,
    /// Each shard's own client address, in shard order.
    pub shards: Vec<SocketAddr>,
    /// The inter-node address that all shards share, if the node belongs to a cluster.
    pub nodes: Option<SocketAddr>,
    /// The address of the HTTP listener.
    pub http: Option<SocketAddr>,
    /// The Kafka address that all shards share.
    pub kafka: Option<SocketAddr>,
    /// The Redis address that all shards share.
    pub redis: Option<SocketAddr>,
}

/// The reason why a server did not start. Displays as a sentence with a remedy.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A setting is invalid.
    #[error("{0}")]
    Config(#[source] ConfigError),
    /// The data directory cannot be used.
    #[error("{0}")]
    DataDir(#[source] DataDirError),
    /// The server cannot listen on an address.
    #[error(
        "cannot listen on {address}: {problem}; stop the program that listens there, or choose \
         another address"
    )]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The operating system's error message.
        problem: String,
    },
    /// The object store cannot be used.
    #[error("{0}")]
    Tier(#[source] pyralog_store::OpenError),
    /// The HTTP listener did not start.
    #[error("{0}; choose another address, or disable the HTTP listener")]
    Http(#[source] HttpError),
    /// The certificate cannot be used.
    #[error("{0}")]
    Tls(#[source] TlsError),
    /// The cores did not start.
    #[error("{0}")]
    Runtime(#[source] pyralog_runtime::StartError),
    /// The catalog cannot be read.
    #[error("{0}")]
    Catalog(String),
    /// A shard did not start.
    #[error("shard {shard} did not start: {problem}")]
    Shard {
        /// The index of the shard.
        shard: usize,
        /// The underlying error message.
        problem: String,
    },
}

/// The reason why a server stopped without being asked to.
#[derive(Debug)]
pub struct StopError(StopCause);

#[derive(Debug)]
enum StopCause {
    /// A core panicked. Records that were acknowledged as `synced` are on disk.
    Panic(JoinError),
    /// The other members reported that the data directory is an old copy.
    OutdatedDirectory,
}

impl fmt::Display for StopError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            StopCause::Panic(error) => {
                write!(formatter, "the server stopped because of an internal error: {error}")
            }
            StopCause::OutdatedDirectory => formatter.write_str(pyralog_cluster::OUTDATED),
        }
    }
}

impl std::error::Error for StopError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match &self.0 {
            StopCause::Panic(error) => Some(error),
            StopCause::OutdatedDirectory => None,
        }
    }
}

/// A handle that requests a server's shutdown from any thread, without waiting. Clones are equivalent, and repeated
/// requests are harmless.
#[derive(Debug, Clone)]
pub struct Stopper(pyralog_runtime::Stopper);

impl Stopper {
    /// Requests a graceful shutdown: requests in flight complete, and all acknowledged records are synced.
    pub fn stop(&self) {
        self.0.stop();
    }
}

/// A running server. Dropping it requests a shutdown and waits for it to complete.
#[derive(Debug)]
pub struct Server {
    machine: Option<Machine>,
    stopper: pyralog_runtime::Stopper,
    http: Option<HttpServer>,
    addresses: Addresses,
    identity: NodeIdentityFile,
    slots: SlotSet,
    recovery: Vec<String>,
    service: Arc<ThreadService>,
    certificates: Certificates,
    had_accounts: bool,
    is_outdated: Arc<AtomicBool>,
    /// Holds the lock of the data directory for as long as a core may write.
    _data: Option<DataDir>,
}

impl Server {
    /// Starts a server, and returns once every shard listens and every partition is open. Call it from an ordinary
    /// thread. One process may run several servers.
    ///
    /// # Errors
    /// Returns a [`StartError`] if startup fails. Nothing is left running in that case.
    pub fn start(mut config: ServerConfig) -> Result<Self, StartError> {
        config.validate().map_err(StartError::Config)?;
        refuse_unused_password(&config)?;
        require_free(config.listen, config.shards)?;
        let shards = config.shards;
        let ports = |has_core_ports| if has_core_ports { shards } else { 0 };
        if let Some(KafkaConfig { listen, is_optional, has_core_ports, .. }) = config.kafka
            && !can_listen_for("Kafka", listen, is_optional, ports(has_core_ports))?
        {
            config.kafka = None;
        }
        if let Some(RedisConfig { listen, is_optional, has_core_ports, .. }) = config.redis
            && !can_listen_for("Redis", listen, is_optional, ports(has_core_ports))?
        {
            config.redis = None;
        }
        if let Some(kafka) = &config.kafka {
            tracing::info!("Kafka clients are directed to {}", kafka.describe_advertised(shards));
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
            node.reuse_previous_port(|address| require_free(address, 0).is_ok());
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
            is_outdated: Arc::default(),
            _data: node.take_data(),
        };
        // From here on, an error drops the server, which stops and joins everything that is running.
        let StartedNode { addresses, recovery, key, has_accounts, is_outdated } = node.started()?;
        (server.had_accounts, server.is_outdated) = (has_accounts, is_outdated);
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

    /// Returns the addresses on which the server listens, with the bound ports.
    #[must_use]
    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// Returns the id of this node.
    #[must_use]
    pub fn node_id(&self) -> u64 {
        self.identity.node_id
    }

    /// Returns the id of the node's cluster.
    #[must_use]
    pub fn cluster_id(&self) -> u64 {
        self.identity.cluster_id
    }

    /// Returns the node's id slots. A cluster member uses its share of the cluster's id slots, unless its settings list
    /// specific slots.
    #[must_use]
    pub fn slots(&self) -> SlotSet {
        self.slots
    }

    /// Returns one line for each partition that did not open cleanly: truncated tails, corrupt ranges and failures.
    #[must_use]
    pub fn recovery(&self) -> &[String] {
        &self.recovery
    }

    /// Returns the service through which threads of this process send client requests without a connection.
    #[must_use]
    pub fn service(&self) -> Arc<dyn Service> {
        Arc::<ThreadService>::clone(&self.service)
    }

    /// Returns whether the server had user accounts when it started.
    #[must_use]
    pub fn had_accounts(&self) -> bool {
        self.had_accounts
    }

    /// Returns the TLS certificate that the server currently presents to clients, if it has one.
    #[must_use]
    pub fn certificates(&self) -> &Certificates {
        &self.certificates
    }

    /// Returns a handle that stops the server, for use by a signal handling thread.
    #[must_use]
    pub fn stopper(&self) -> Stopper {
        Stopper(self.stopper.clone())
    }

    /// Shuts the server down gracefully, and waits until it has stopped.
    ///
    /// # Errors
    /// Returns [`StopError`] if a core panicked, or if the data directory turned out to be an old copy.
    pub fn shutdown(self) -> Result<(), StopError> {
        self.stopper.stop();
        self.join()
    }

    /// Waits until a shutdown has been requested elsewhere and has completed.
    ///
    /// # Errors
    /// Returns [`StopError`] if a core panicked, or if the data directory turned out to be an old copy.
    pub fn join(mut self) -> Result<(), StopError> {
        self.finish()
    }

    fn finish(&mut self) -> Result<(), StopError> {
        let joined = self.machine.take().map_or(Ok(()), Machine::join);
        if let Some(http) = self.http.take() {
            http.stop();
        }
        joined.map_err(|error| StopError(StopCause::Panic(error)))?;
        let is_outdated = self.is_outdated.swap(false, Ordering::Relaxed);
        if is_outdated { Err(StopError(StopCause::OutdatedDirectory)) } else { Ok(()) }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stopper.stop();
        if let Err(error) = self.finish() {
            tracing::error!(%error, "the server did not stop cleanly");
        }
    }
}

/// Checks that the shared port and the shards' own ports are free, by binding them without `SO_REUSEPORT`. The real
/// listeners use that option. Without this check, a second server run by the same user could therefore share a port and
/// take half of the connections. If a port is in use, waits briefly, because a killed server may still hold it.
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

/// Returns whether the server can listen for the Kafka or Redis protocol on `address` and on the next `above` ports.
fn can_listen_for(
    protocol: &str,
    address: SocketAddr,
    is_optional: bool,
    above: usize,
) -> Result<bool, StartError> {
    // A server that was just killed may hold this port slightly longer than its other ports.
    let is_taken =
        |_| TcpListener::bind(address).inspect_err(|_| pause(PORT_RELEASE_STEP)).is_err();
    if is_optional && (0..OPTIONAL_PORT_TRIES).all(is_taken) {
        tracing::warn!(%address, "serving without the {protocol} protocol: its port is in use by another program");
        return Ok(false);
    }
    require_free(address, above).map(|()| true)
}

/// Fails if the Kafka or Redis port is exposed to the network. This check is made only for a server without a TLS
/// certificate.
fn refuse_open_ports(config: &ServerConfig) -> Result<(), StartError> {
    let kafka = config.kafka.as_ref().map(|kafka| ("kafka.listen", kafka.listen));
    let mut ports =
        kafka.into_iter().chain(config.redis.map(|redis| ("redis.listen", redis.listen)));
    let Some((key, port)) = ports.find(|(_, port)| config.requires_accounts_and_tls(*port)) else {
        return Ok(());
    };
    let problem = "other machines could read and write everything: run `pyralog user add` and `pyralog tls init` first, \
                   or allow it with --insecure";
    Err(StartError::Config(ConfigError {
        key,
        value: port.to_string(),
        problem: problem.to_owned(),
    }))
}

/// Fails if a server with a data directory has a setting that would seem to protect it, but has no effect.
fn refuse_unused_password(config: &ServerConfig) -> Result<(), StartError> {
    let (Some(path), Some(_)) = (&config.admin_password_file, config.data.path()) else {
        return Ok(());
    };
    let problem = "a server with a data directory stores its accounts: remove this setting, and run \
                   `pyralog user add NAME`";
    Err(StartError::Config(ConfigError {
        key: "server.admin_password_file",
        value: path.display().to_string(),
        problem: problem.to_owned(),
    }))
}

#[expect(clippy::disallowed_methods, reason = "an ordinary thread, and no shard runs yet")]
fn pause(duration: Duration) {
    std::thread::sleep(duration);
}
