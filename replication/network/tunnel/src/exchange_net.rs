//! Runs key exchanges over TCP.
//!
//! The connection stays open after an exchange. If the responder restarts, the initiator notices at once and repeats the
//! exchange, even if the responder cannot connect to it.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use pyralog_network_program::random;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::exchange::{HELLO_BYTES, Initiator, REPLY_BYTES, TAG_BYTES, claimed_id, respond};
use crate::service::{Link, Tunnel};

/// The time for an exchange, which takes three round trips.
const EXCHANGE_MAX: Duration = Duration::from_secs(10);

/// The pause between attempts. It is a fraction of the shortest lifetime of a key.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The number of unauthenticated connections. The oldest gives way to a new one, so idle connections cannot block a peer.
const PENDING_MAX: usize = 256;

/// Renews the key of a peer that has an endpoint, until the process ends.
pub(crate) async fn initiate(tunnel: &Tunnel, link: &Link, endpoint: &str) {
    let mut last_error = None;
    loop {
        match limited(exchange_as_initiator(tunnel, link, endpoint)).await {
            Ok(mut stream) => {
                last_error = None;
                // Data, the end of the stream and the timeout all lead to the next exchange.
                drop(timeout(tunnel.renew.saturating_sub(RETRY_PAUSE), stream.read_u8()).await);
            }
            Err(error) => {
                link.failures.inc();
                if last_error.replace(error.kind()) != Some(error.kind()) {
                    tracing::warn!("the key exchange with {} failed: {error}", link.peer.name);
                }
            }
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Responds to exchanges, until the process ends.
pub(crate) async fn accept(tunnel: Arc<Tunnel>, listener: TcpListener) {
    let mut pending = VecDeque::<JoinHandle<()>>::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // The process may have no file descriptors left.
            sleep(RETRY_PAUSE).await;
            continue;
        };
        pending.retain(|task| !task.is_finished());
        if pending.len() == PENDING_MAX {
            pending.pop_front().inspect(JoinHandle::abort);
        }
        let tunnel = Arc::clone(&tunnel);
        pending.push_back(tokio::spawn(async move {
            if limited(exchange_as_responder(&tunnel, stream)).await.is_err() {
                tunnel.rejected.inc();
            }
        }));
    }
}

async fn exchange_as_initiator(
    tunnel: &Tunnel,
    link: &Link,
    endpoint: &str,
) -> io::Result<TcpStream> {
    let mut stream = connect(endpoint, tunnel.listen).await?;
    let (own, peer) = (&tunnel.key, &link.peer.key);
    let start = Initiator::new(own, peer, link.generation(), (random(), random()));
    stream.write_all(&start.hello).await?;
    let reply = receive(&mut stream, REPLY_BYTES).await?;
    let waiting = start.receive(own, peer, &reply).ok_or_else(mismatch)?;
    stream.write_all(&waiting.own_tag).await?;
    let key = waiting.confirm(&receive(&mut stream, TAG_BYTES).await?).ok_or_else(mismatch)?;
    link.offer(key, Some(stream.peer_addr()?));
    Ok(stream)
}

async fn exchange_as_responder(tunnel: &Tunnel, mut stream: TcpStream) -> io::Result<()> {
    let hello = receive(&mut stream, HELLO_BYTES).await?;
    let link = claimed_id(&hello).and_then(|id| tunnel.links.get(id)).ok_or_else(mismatch)?;
    let (reply, waiting) =
        respond(&tunnel.key, &link.peer.key, link.generation(), &hello, [random(), random()])
            .ok_or_else(mismatch)?;
    stream.write_all(&reply).await?;
    let key = waiting.confirm(&receive(&mut stream, TAG_BYTES).await?).ok_or_else(mismatch)?;
    link.offer(key, None);
    stream.write_all(&waiting.own_tag).await?;
    link.connection.send_replace(Some(stream));
    Ok(())
}

/// Connects to an address that the `WireGuard` socket at `listen` can reach too.
async fn connect(endpoint: &str, listen: SocketAddr) -> io::Result<TcpStream> {
    let is_dual_stack = listen.is_ipv6() && listen.ip().is_unspecified();
    let addresses = tokio::net::lookup_host(endpoint).await?;
    let usable: Vec<_> =
        addresses.filter(|it| is_dual_stack || it.is_ipv4() == listen.is_ipv4()).collect();
    if usable.is_empty() {
        return Err(io::Error::other(format!(
            "{endpoint} has no address in the family of `listen`"
        )));
    }
    TcpStream::connect(&usable[..]).await
}

async fn receive(stream: &mut TcpStream, length: usize) -> io::Result<Vec<u8>> {
    let mut message = vec![0; length];
    match stream.read_exact(&mut message).await {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(mismatch()),
        result => result.map(|_| message),
    }
}

async fn limited<T>(exchange: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(EXCHANGE_MAX, Box::pin(exchange)).await?
}

fn mismatch() -> io::Error {
    let message = "authentication failed; check that each side has the other's public key";
    io::Error::new(io::ErrorKind::InvalidData, message)
}
