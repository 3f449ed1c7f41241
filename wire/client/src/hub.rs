//! The task that manages a client's connections: at most one per shard, opened on first use.
//!
//! Every `Welcome` and every `Metadata` response gives the task the addresses of the shards. All producers and
//! consumers of a client share the client's connections. The task keeps a connection only if it leads to the cluster of
//! the most recent handshake. A caller that already holds a connection to an earlier cluster can keep using it.
//!
//! Each connection attempt runs in its own task, so an unresponsive shard does not delay the others. A firewall may
//! allow only the shared port and block the shards' own ports. If the target shard's port does not respond within a
//! short delay, the client therefore also connects to the shared port. The shard that accepts that connection forwards
//! the requests. The client retries the target shard's own port a few times, and switches to that port if it responds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pyralog_wire::message::{ShardAddress, Welcome};
use tokio::sync::{mpsc, oneshot, watch};

use crate::config::ClientConfig;
use crate::directory::{ClusterId, Directory, Target, node_of};
use crate::error::ClientError;
use crate::host::{Host, Stream, staggered};
use crate::limits::{ADDRESS_ALONE, GREETING_ALONE, HUB_QUEUE_MAX, OWN_PORT_TRIES, SERVER_ALONE};
use crate::link::{self, Link};

/// The information that a server sent about itself in the most recent handshake.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerInfo {
    /// The id of the node.
    pub node: u64,
    /// The id of the cluster.
    pub cluster: u64,
    /// The version of the server software.
    pub server_version: String,
    /// The negotiated protocol version.
    pub protocol: u16,
    /// The number of shards that the server reported.
    pub shards: usize,
    /// The address that the client connected to.
    pub address: String,
}

enum Message {
    Find {
        target: Target,
        reply: oneshot::Sender<Result<Link, ClientError>>,
    },
    Connected {
        target: Target,
        result: Result<Connected, ClientError>,
    },
    /// The client cannot reach a shard's own port and connects through another address instead.
    UseForwarding {
        own_port: String,
        through: String,
    },
    /// Drop the connections to shards that forward requests, because such a shard rejected a request for another shard
    /// or did not respond.
    DropForwarding,
    Learn {
        cluster: ClusterId,
        shards: Vec<ShardAddress>,
    },
}

/// A newly established connection.
struct Connected {
    link: Link,
    welcome: Welcome,
    address: String,
}

/// A handle to the connection manager task. It is cheap to clone, and the task exits when the last handle is dropped.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionPool {
    messages: mpsc::Sender<Message>,
}

impl ConnectionPool {
    /// Starts the task. The returned receiver holds the server information from the most recent handshake.
    pub(crate) fn start(
        host: &Arc<dyn Host>,
        addresses: Vec<String>,
        config: Arc<ClientConfig>,
    ) -> (Self, watch::Receiver<Option<ServerInfo>>) {
        let (messages, inbox) = mpsc::channel(HUB_QUEUE_MAX);
        let (last_handshake, watching) = watch::channel(None);
        let task = ConnectionPoolTask {
            host: Arc::clone(host),
            config,
            directory: Directory::new(addresses),
            links: BTreeMap::new(),
            waiting: BTreeMap::new(),
            messages: messages.downgrade(),
            last_handshake,
            has_warned: false,
        };
        host.spawn(Box::pin(task.run(inbox)));
        (Self { messages }, watching)
    }

    /// Returns an open connection to `target`, and opens one if necessary.
    ///
    /// # Errors
    /// Fails if no connection exists and none can be opened.
    pub(crate) async fn link(&self, target: Target) -> Result<Link, ClientError> {
        let (reply, answer) = oneshot::channel();
        let message = Message::Find { target, reply };
        self.messages.send(message).await.map_err(|_| ClientError::Closed)?;
        answer.await.map_err(|_| ClientError::Closed)?
    }

    /// Drops the forwarding connections, which were opened because the target shards' own ports were unreachable. Those
    /// ports are then tried again. The connections must be dropped because a forwarding shard may have been partitioned
    /// from the cluster since they were opened.
    pub(crate) async fn leave_detours(&self) {
        // If the task has exited, there are no connections to drop.
        self.messages.send(Message::DropForwarding).await.ok();
    }

    /// Updates the addresses of the shards of `cluster`.
    pub(crate) async fn learn(&self, cluster: ClusterId, shards: Vec<ShardAddress>) {
        // If the task has exited, there are no connections to update.
        self.messages.send(Message::Learn { cluster, shards }).await.ok();
    }
}

struct ConnectionPoolTask {
    host: Arc<dyn Host>,
    config: Arc<ClientConfig>,
    directory: Directory,
    links: BTreeMap<u16, Link>,
    /// The callers that are waiting for each connection attempt in progress.
    waiting: BTreeMap<Target, Vec<oneshot::Sender<Result<Link, ClientError>>>>,
    messages: mpsc::WeakSender<Message>,
    last_handshake: watch::Sender<Option<ServerInfo>>,
    /// Whether the warning about forwarded requests was logged. It is logged only once.
    has_warned: bool,
}

impl ConnectionPoolTask {
    async fn run(mut self, mut inbox: mpsc::Receiver<Message>) {
        while let Some(message) = inbox.recv().await {
            match message {
                Message::Find { target, reply } => self.find(target, reply),
                Message::Connected { target, result } => self.connected(target, result),
                Message::UseForwarding { own_port, through } => self.warn(&own_port, &through),
                Message::DropForwarding => self.links.retain(|_, link| !link.is_forwarding),
                Message::Learn { cluster, shards } => self.directory.learn(cluster, &shards),
            }
        }
    }

    /// Removes closed connections, and all connections to a node that has become unresponsive.
    fn remove_dead_links(&mut self) {
        let silent: Vec<u16> = self.links.values().filter_map(Link::silent_shard).collect();
        for shard in silent {
            self.directory.fell_silent(shard);
            self.links.retain(|_, link| !link.leads_to(node_of(shard)));
        }
        for shard in self.links.values().filter_map(Link::take_refusal) {
            self.directory.refused(shard);
        }
        self.links.retain(|_, link| !link.is_closed());
    }

    fn find(&mut self, target: Target, reply: oneshot::Sender<Result<Link, ClientError>>) {
        self.remove_dead_links();
        let known = match target {
            Target::Any => self.links.values().find(|it| !self.directory.has_refused(it.shard())),
            Target::Shard(shard) => self.links.get(&shard),
        };
        if let Some(link) = known {
            // The caller may have stopped waiting.
            drop(reply.send(Ok(link.clone())));
            return;
        }
        let waiting = self.waiting.entry(target).or_default();
        waiting.push(reply);
        if waiting.len() == 1 {
            self.connect(target);
        }
    }

    /// Spawns a task that connects to `target`.
    fn connect(&self, target: Target) {
        let connecting = Connecting {
            host: Arc::clone(&self.host),
            target,
            addresses: self.directory.candidates(target),
            own_port: self.directory.own_port(target).map(str::to_owned),
            config: Arc::clone(&self.config),
            messages: self.messages.clone(),
        };
        self.host.spawn(Box::pin(connecting.run()));
    }

    /// Logs a warning, once per client, that requests are being forwarded through another port.
    fn warn(&mut self, own_port: &str, through: &str) {
        if !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                "cannot reach {own_port}, so requests for that core are forwarded through \
                 {through}: open the ports of all cores to avoid the extra hop"
            );
        }
    }

    fn connected(&mut self, target: Target, result: Result<Connected, ClientError>) {
        let waiting = self.waiting.remove(&target).unwrap_or_default();
        let outcome = result.map(|connected| self.welcome(target, connected));
        for reply in waiting {
            drop(reply.send(outcome.clone()));
        }
    }

    fn welcome(&mut self, target: Target, connected: Connected) -> Link {
        let Connected { mut link, welcome, address } = connected;
        link.is_forwarding = matches!(target, Target::Shard(wanted) if wanted != welcome.shard);
        // This connection replaces any other connection that was opened to the shard in the meantime. Callers that hold
        // the replaced connection can keep using it.
        let shard = self.directory.welcomed(target, &address, &welcome);
        self.links.retain(|_, known| known.cluster() == link.cluster());
        self.links.insert(shard, link.clone());
        let info = ServerInfo {
            node: welcome.node,
            cluster: welcome.cluster,
            server_version: welcome.server_version,
            protocol: welcome.protocol,
            shards: welcome.shards.len(),
            address,
        };
        self.last_handshake.send_replace(Some(info));
        link
    }
}

/// The task for one connection attempt.
struct Connecting {
    host: Arc<dyn Host>,
    target: Target,
    addresses: Vec<String>,
    /// The address of the target shard's own port, if the target is a specific shard and its address is known.
    own_port: Option<String>,
    config: Arc<ClientConfig>,
    messages: mpsc::WeakSender<Message>,
}

impl Connecting {
    async fn run(self) {
        let began = self.host.now();
        let result = self.first(&self.addresses, self.own_port.as_deref()).await;
        let through = result.as_ref().map_or_else(|_| None, |found| Some(found.address.clone()));
        let detour = self.own_port.clone().zip(through).filter(|(own, through)| own != through);
        let Some((own_port, through)) = detour else { return self.report_result(result).await };
        // If the shard's own port refused the connection quickly, the server may still be starting. If the port did not
        // respond at all, assume that a firewall blocks it.
        let is_silent = self.host.now() >= began + ADDRESS_ALONE;
        let detour = Message::UseForwarding { own_port: own_port.clone(), through };
        if is_silent {
            self.send(detour).await;
            self.report_result(result).await;
            self.try_again(&own_port).await;
        } else {
            self.report_result(result).await;
            if !self.try_again(&own_port).await {
                self.send(detour).await;
            }
        }
    }

    /// Retries the shard's own port a few times, and switches new requests to that port if it responds. Returns `true`
    /// if the port responded or the client was closed, in which case no warning is needed.
    async fn try_again(&self, own_port: &str) -> bool {
        for _ in 0..OWN_PORT_TRIES {
            self.host.sleep(self.config.backoff_max).await;
            if self.messages.upgrade().is_none() {
                return true;
            }
            if let Ok(found) = self.first(&[own_port.to_owned()], None).await {
                self.report_result(Ok(found)).await;
                return true;
            }
        }
        false
    }

    async fn report_result(&self, result: Result<Connected, ClientError>) {
        self.send(Message::Connected { target: self.target, result }).await;
    }

    async fn send(&self, message: Message) {
        if let Some(messages) = self.messages.upgrade() {
            // If the task has exited, no caller is waiting.
            messages.send(message).await.ok();
        }
    }

    /// Connects to the first address that responds, with staggered attempts. If the current attempt is to `own_port`,
    /// the next attempt starts sooner than usual, because any other address can substitute for that port.
    async fn first(
        &self,
        addresses: &[String],
        own_port: Option<&str>,
    ) -> Result<Connected, ClientError> {
        let mut untried: Vec<&String> = addresses.iter().collect();
        let mut last = ClientError::Closed;
        while !untried.is_empty() {
            let mut attempts = Vec::with_capacity(untried.len());
            for address in &untried {
                let is_own = own_port == Some(address.as_str());
                let alone = if is_own { ADDRESS_ALONE } else { SERVER_ALONE };
                attempts.push((alone, self.dial(address)));
            }
            let (place, (stream, until)) = match staggered(&*self.host, attempts).await {
                Ok(dialled) => dialled,
                Err(mut errors) => return Err(errors.pop().unwrap_or(last)),
            };
            let address = untried.remove(place);
            let greeting = link::perform_handshake(&self.host, address, stream, &self.config.name);
            let until = match untried[..] {
                [] => until,
                _ => until.min(self.host.now() + GREETING_ALONE),
            };
            match self
                .host
                .by(until, greeting)
                .await
                .unwrap_or_else(|| Err(connect_timeout_error(address)))
            {
                Ok((link, welcome)) => {
                    return Ok(Connected { link, welcome, address: address.clone() });
                }
                Err(error) => last = error,
            }
            tracing::debug!(address, error = %last, "failed to connect");
        }
        Err(last)
    }

    /// Opens a connection and returns it with the deadline for its handshake.
    async fn dial(&self, address: &str) -> Result<(Box<dyn Stream>, Duration), ClientError> {
        let until = self.host.now() + self.config.connect_timeout;
        let dialled = self.host.by(until, link::dial(&*self.host, address)).await;
        Ok((dialled.unwrap_or_else(|| Err(connect_timeout_error(address)))?, until))
    }
}

/// Returns the error for a server that did not accept the connection or complete the handshake in time.
pub(crate) fn connect_timeout_error(address: &str) -> ClientError {
    let source = Arc::new(std::io::ErrorKind::TimedOut.into());
    ClientError::Connect { address: address.to_owned(), source }
}
