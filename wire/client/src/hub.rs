//! The task that keeps the connections of a client: at most one per shard, opened on first use.
//!
//! Every `Welcome` and every answer to `Metadata` tells the task where the shards listen. All producers and consumers of a client
//! share its connections. These lead to one cluster, the last one that was greeted; callers keep connections to an earlier one.
//!
//! Each attempt to connect is a task of its own, so a shard that does not answer does not delay the others. A firewall may pass
//! only the shared port. Then the client opens a second connection to that port after a moment, and the shard that accepts it
//! forwards the requests. The client tries the other shard's own port a few more times and moves there if it answers.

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

/// What a server said about itself when it was last greeted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerInfo {
    /// Identity of the node.
    pub node: u64,
    /// Identity of the cluster.
    pub cluster: u64,
    /// Version of its program.
    pub server_version: String,
    /// Version of the protocol that was agreed.
    pub protocol: u16,
    /// How many shards it has.
    pub shards: usize,
    /// The address that was dialled.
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
    /// The client cannot reach the port of a shard and uses the other address instead.
    Detour {
        own_port: String,
        through: String,
    },
    /// A shard refused what others should do, or did not answer.
    LeaveDetours,
    Learn {
        cluster: ClusterId,
        shards: Vec<ShardAddress>,
    },
}

/// A new connection.
struct Connected {
    link: Link,
    welcome: Welcome,
    address: String,
}

/// A handle to the task. Cheap to clone; the task ends with the last one.
#[derive(Clone, Debug)]
pub(crate) struct Hub {
    messages: mpsc::Sender<Message>,
}

impl Hub {
    /// Starts the task. The receiver holds what the server last greeted said.
    pub(crate) fn start(
        host: &Arc<dyn Host>,
        addresses: Vec<String>,
        config: Arc<ClientConfig>,
    ) -> (Self, watch::Receiver<Option<Welcomed>>) {
        let (messages, inbox) = mpsc::channel(HUB_QUEUE_MAX);
        let (welcomed, watching) = watch::channel(None);
        let task = HubTask {
            host: Arc::clone(host),
            config,
            directory: Directory::new(addresses),
            links: BTreeMap::new(),
            waiting: BTreeMap::new(),
            messages: messages.downgrade(),
            welcomed,
            has_warned: false,
        };
        host.spawn(Box::pin(task.run(inbox)));
        (Self { messages }, watching)
    }

    /// An open connection.
    ///
    /// # Errors
    /// If there is none and none could be made.
    pub(crate) async fn link(&self, target: Target) -> Result<Link, ClientError> {
        let (reply, answer) = oneshot::channel();
        let message = Message::Find { target, reply };
        self.messages.send(message).await.map_err(|_| ClientError::Closed)?;
        answer.await.map_err(|_| ClientError::Closed)?
    }

    /// Looks for the shards again that were not reached at their own ports: who stood in for them may be cut off by now.
    pub(crate) async fn leave_detours(&self) {
        // If the task has ended, there are no connections.
        self.messages.send(Message::LeaveDetours).await.ok();
    }

    /// The shards of a cluster listen there now.
    pub(crate) async fn learn(&self, cluster: ClusterId, shards: Vec<ShardAddress>) {
        // If the task has ended, there are no connections to update.
        self.messages.send(Message::Learn { cluster, shards }).await.ok();
    }
}

/// What the server last greeted said, and when.
#[derive(Clone, Debug)]
pub(crate) struct Welcomed {
    pub(crate) info: ServerInfo,
    pub(crate) server_time: pyralog_formats::ids::Timestamp,
    /// By the host's clock.
    pub(crate) at: Duration,
}

struct HubTask {
    host: Arc<dyn Host>,
    config: Arc<ClientConfig>,
    directory: Directory,
    links: BTreeMap<u16, Link>,
    /// Who waits for a connection that is being made.
    waiting: BTreeMap<Target, Vec<oneshot::Sender<Result<Link, ClientError>>>>,
    messages: mpsc::WeakSender<Message>,
    welcomed: watch::Sender<Option<Welcomed>>,
    /// The client has warned that requests take a detour. It does so once.
    has_warned: bool,
}

impl HubTask {
    async fn run(mut self, mut inbox: mpsc::Receiver<Message>) {
        while let Some(message) = inbox.recv().await {
            match message {
                Message::Find { target, reply } => self.find(target, reply),
                Message::Connected { target, result } => self.connected(target, result),
                Message::Detour { own_port, through } => self.warn(&own_port, &through),
                Message::LeaveDetours => self.links.retain(|_, link| !link.is_detour),
                Message::Learn { cluster, shards } => self.directory.learn(cluster, &shards),
            }
        }
    }

    /// Forgets connections that have ended, and the others to a node that fell silent.
    fn tidy(&mut self) {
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
        self.tidy();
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

    /// Starts to connect.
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

    /// Warns that requests take a detour.
    fn warn(&mut self, own_port: &str, through: &str) {
        if !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                "cannot reach {own_port}, so requests for that core go through {through} and are forwarded: open the \
                 ports of all cores to save the detour"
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
        link.is_detour = matches!(target, Target::Shard(wanted) if wanted != welcome.shard);
        // Another connection to it that was made meanwhile stays with those who have it.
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
        let at = self.host.now();
        let server_time = welcome.server_time;
        self.welcomed.send_replace(Some(Welcomed { info, server_time, at }));
        link
    }
}

/// One attempt to get a connection, as a task.
struct Connecting {
    host: Arc<dyn Host>,
    target: Target,
    addresses: Vec<String>,
    /// Where the shard listens that is wanted, if it is one and that is known.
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
        let Some((own_port, through)) = detour else { return self.tell(result).await };
        // A port that refuses connections may belong to a server that is starting. A silent one is behind a firewall.
        let is_silent = self.host.now() >= began + ADDRESS_ALONE;
        let detour = Message::Detour { own_port: own_port.clone(), through };
        if is_silent {
            self.send(detour).await;
            self.tell(result).await;
            self.try_again(&own_port).await;
        } else {
            self.tell(result).await;
            if !self.try_again(&own_port).await {
                self.send(detour).await;
            }
        }
    }

    /// Tries the port a few more times. If it answers, new requests go there. Returns whether there is nothing to warn of.
    async fn try_again(&self, own_port: &str) -> bool {
        for _ in 0..OWN_PORT_TRIES {
            self.host.sleep(self.config.backoff_max).await;
            if self.messages.upgrade().is_none() {
                return true;
            }
            if let Ok(found) = self.first(&[own_port.to_owned()], None).await {
                self.tell(Ok(found)).await;
                return true;
            }
        }
        false
    }

    async fn tell(&self, result: Result<Connected, ClientError>) {
        self.send(Message::Connected { target: self.target, result }).await;
    }

    async fn send(&self, message: Message) {
        if let Some(messages) = self.messages.upgrade() {
            // If the task has ended, no caller is waiting.
            messages.send(message).await.ok();
        }
    }

    /// Connects to the first address that answers. The next attempt begins after a while; after `own_port` it begins soon,
    /// because any other address can replace it.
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
            let greeting = link::greet(&self.host, address, stream, &self.config.name);
            let until = match untried[..] {
                [] => until,
                _ => until.min(self.host.now() + GREETING_ALONE),
            };
            match self.host.by(until, greeting).await.unwrap_or_else(|| Err(too_late(address))) {
                Ok((link, welcome)) => {
                    return Ok(Connected { link, welcome, address: address.clone() });
                }
                Err(error) => last = error,
            }
            tracing::debug!(address, error = %last, "connecting failed");
        }
        Err(last)
    }

    /// An open connection, and until when its server must have greeted.
    async fn dial(&self, address: &str) -> Result<(Box<dyn Stream>, Duration), ClientError> {
        let until = self.host.now() + self.config.connect_timeout;
        let dialled = self.host.by(until, link::dial(&*self.host, address)).await;
        Ok((dialled.unwrap_or_else(|| Err(too_late(address)))?, until))
    }
}

/// The server did not accept or greet in time.
pub(crate) fn too_late(address: &str) -> ClientError {
    let source = Arc::new(std::io::ErrorKind::TimedOut.into());
    ClientError::Connect { address: address.to_owned(), source }
}
