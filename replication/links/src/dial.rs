//! Connects to a core of another node, and verifies the node's identity.

use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use futures_util::future::join_all;
use pyralog_runtime::net::{NodeIdentity, Peers, Stream, StreamOptions};
use pyralog_runtime::{IoError, IoErrorKind, spawn_blocking, time};
use pyralog_wire::client::{ClientConnection, ClientStep};
use pyralog_wire::message::Welcome;

use super::{LocalNode, Peer};

/// The reason why a connection to a node failed.
#[derive(Debug)]
pub(super) struct DialError {
    /// Whether the connection was refused, which means that no process listens at the node's address.
    pub(super) is_refused: bool,
    pub(super) problem: String,
}

impl DialError {
    /// Creates an error that does not imply that the node's process has exited.
    pub(super) fn new(problem: impl Into<String>) -> Self {
        Self { is_refused: false, problem: problem.into() }
    }
}

impl From<IoError> for DialError {
    fn from(error: IoError) -> Self {
        let is_refused = error.kind() == IoErrorKind::ConnectionRefused;
        Self { is_refused, problem: error.to_string() }
    }
}

/// Connects to one core of another node. First connects to the node's shared port, whose handshake returns the address
/// of each core.
pub(super) async fn dial(
    me: &LocalNode,
    peer: &Peer,
    core: usize,
) -> Result<(ClientConnection, Stream), DialError> {
    let address = peer.address.borrow().clone();
    let mut stream = connect(me, peer, &address).await?;
    let (machine, welcome) = exchange_hello(me, peer, &mut stream).await?;
    peer.shards.set(welcome.shards.len());
    if usize::from(welcome.shard) == core {
        return Ok((machine, stream));
    }
    let Some(own) = welcome.shards.get(core) else {
        return Err(DialError::new("the node has fewer cores than before"));
    };
    let own = if own.host.is_empty() {
        SocketAddr::new(stream.peer_addr()?.ip(), own.port).to_string()
    } else {
        format!("{}:{}", own.host, own.port)
    };
    drop(stream);
    // A refused connection on a core's own port does not prove that the node is down, because the node may just have
    // restarted.
    let mut stream =
        connect(me, peer, &own).await.map_err(|error| DialError::new(error.problem))?;
    let (machine, welcome) = exchange_hello(me, peer, &mut stream).await?;
    if usize::from(welcome.shard) != core {
        return Err(DialError::new(
            "the port of one of the node's cores is served by a different core",
        ));
    }
    Ok((machine, stream))
}

/// Tries the addresses that a host name resolves to, and uses the first one that accepts the connection. The handshake
/// succeeds only if the peer has the expected node's key.
async fn connect(me: &LocalNode, peer: &Peer, address: &str) -> Result<Stream, DialError> {
    let mut outcome = Err(DialError::new("the node's host name resolves to no address"));
    for address in resolve(address).await? {
        outcome = Stream::connect(address, StreamOptions::default()).await.map_err(DialError::from);
        if outcome.is_ok() {
            break;
        }
    }
    let peers = Peers::Only(vec![peer.key.get()]);
    Ok(outcome?.secure(&me.member.identity, peers).await?)
}

/// Returns the public key of the node at each address that `seed` resolves to. Each step may take up to `timeout`.
pub async fn identify(me: &NodeIdentity, seed: &str, timeout: Duration) -> Vec<([u8; 32], String)> {
    let Ok(Ok(addresses)) = time::timeout(timeout, resolve(seed)).await else { return Vec::new() };
    let handshakes = addresses.into_iter().map(|address| async move {
        let handshake = async {
            let stream = Stream::connect(address, StreamOptions::default()).await.ok()?;
            stream.secure(me, Peers::Any).await.ok()?.peer_key()
        };
        Some((time::timeout(timeout, Box::pin(handshake)).await.ok()??.0, address.to_string()))
    });
    join_all(handshakes).await.into_iter().flatten().collect()
}

async fn resolve(address: &str) -> Result<Vec<SocketAddr>, DialError> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let name = address.to_owned();
    let found = spawn_blocking(move || name.to_socket_addrs().map(Iterator::collect)).await;
    match found {
        Ok(Ok(found)) => Ok(found),
        Ok(Err(error)) => Err(DialError::new(format!("{address}: {error}"))),
        Err(_panicked) => Err(DialError::new("the core is shutting down")),
    }
}

/// Performs the `Hello` handshake, and checks the peer's node id and cluster id.
async fn exchange_hello(
    me: &LocalNode,
    peer: &Peer,
    stream: &mut Stream,
) -> Result<(ClientConnection, Welcome), DialError> {
    let name = format!("pyralog node {}", me.node);
    let mut machine = ClientConnection::new(&name, env!("CARGO_PKG_VERSION"));
    let mut bytes = Vec::new();
    machine.hello(&mut bytes);
    stream.write_all(&bytes).await?;
    bytes.clear();
    let welcome = loop {
        let at_least = match machine.receive(&bytes) {
            ClientStep::NeedMore { at_least } => at_least,
            ClientStep::Welcome { welcome, .. } => break welcome,
            ClientStep::Failed(error) => return Err(DialError::new(error.to_string())),
            ClientStep::Reply { .. } => {
                return Err(DialError::new("the node sent a response without a request"));
            }
        };
        // Read no further than the end of this frame, because the link's own reader must receive the bytes after it.
        let filled = bytes.len();
        bytes.resize(at_least, 0);
        stream.read_exact(&mut bytes[filled..]).await?;
    };
    if welcome.node != peer.node.get() || welcome.cluster != me.cluster {
        let Welcome { node, cluster, .. } = welcome;
        let problem = format!("its address is in use by node {node} of cluster {cluster}");
        return Err(DialError::new(problem));
    }
    Ok((machine, welcome))
}
