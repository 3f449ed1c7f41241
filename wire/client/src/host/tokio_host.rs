//! The host for applications, which uses a Tokio runtime, TCP, and the operating system's clocks and entropy.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, SystemTime};

use pyralog_formats::ids::Timestamp;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::{ConnectFuture, Host, Job, Stream, staggered};
use crate::limits::{ADDRESS_ALONE, RECEIVE_BYTES};
use crate::security::Security;

/// The host that uses the Tokio runtime in which the client was created.
#[derive(Clone, Debug)]
pub(crate) struct Tokio {
    began: Instant,
    security: Security,
}

impl Tokio {
    pub(crate) fn host(security: Security) -> Arc<dyn Host> {
        Arc::new(Self { began: Instant::now(), security })
    }
}

impl Host for Tokio {
    fn spawn(&self, task: Job) {
        tokio::spawn(task);
    }

    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    #[expect(clippy::disallowed_methods, reason = "this code does not run on a server core")]
    fn wall_clock(&self) -> Timestamp {
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Timestamp::new(i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
    }

    fn sleep_until(&self, at: Duration) -> Job {
        Box::pin(tokio::time::sleep_until(self.began + at))
    }

    /// Returns a random number derived from the hash map keys that the standard library gets from the operating system.
    fn entropy(&self) -> u64 {
        RandomState::new().hash_one(0_u64)
    }

    fn security(&self) -> Option<&Security> {
        Some(&self.security)
    }

    /// Connects to `address`. If the name resolves to several IP addresses and one is unresponsive, the next is tried
    /// after only [`ADDRESS_ALONE`].
    fn dial(&self, address: &str) -> ConnectFuture {
        let (host, address) = (self.clone(), address.to_owned());
        Box::pin(async move {
            let found = tokio::net::lookup_host(&address).await?;
            let stream = dial_any(&host, interleave_address_families(found.collect())).await?;
            match &host.security.tls {
                Some(tls) => tls.secure(&address, stream).await,
                None => Ok(Box::new(stream) as Box<dyn Stream>),
            }
        })
    }
}

impl Stream for TcpStream {
    fn poll_read(&mut self, cx: &mut Context<'_>, space: &mut [u8]) -> Poll<io::Result<usize>> {
        // After a short read, Tokio waits for a readiness event from the kernel. The rest of a large payload usually
        // arrives before that event, so try to read it directly.
        while space.len() > RECEIVE_BYTES {
            match self.try_read(space) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    ready!(self.poll_read_ready(cx))?;
                }
                read => return Poll::Ready(read),
            }
        }
        let mut space = ReadBuf::new(space);
        ready!(AsyncRead::poll_read(Pin::new(self), cx, &mut space))?;
        Poll::Ready(Ok(space.filled().len()))
    }

    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        AsyncWrite::poll_write_vectored(Pin::new(self), cx, parts)
    }
}

/// Connects to the first address that accepts the connection.
async fn dial_any(host: &dyn Host, addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let attempts = addresses.into_iter().map(|one| (ADDRESS_ALONE, TcpStream::connect(one)));
    let (_, stream) = staggered(host, attempts).await.map_err(|mut errors| {
        // If the attempts failed with different errors, prefer "connection refused". It is more useful to the user than
        // an error about missing local IPv6 support.
        let is_refusal = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        let telling = errors.iter().position(is_refusal).unwrap_or(0);
        let none = || {
            io::Error::new(io::ErrorKind::NotFound, "the host name does not resolve to any address")
        };
        if errors.is_empty() { none() } else { errors.swap_remove(telling) }
    })?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Interleaves IPv4 and IPv6 addresses, and otherwise keeps the system's preferred order. If one family does not work,
/// the second attempt uses the other (RFC 8305, section 4).
fn interleave_address_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let Some(preferred) = addresses.first().map(SocketAddr::is_ipv4) else { return addresses };
    let (ours, others): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|address| address.is_ipv4() == preferred);
    let (mut ours, mut others) = (ours.into_iter(), others.into_iter());
    let mut ordered = Vec::new();
    loop {
        let before = ordered.len();
        ordered.extend(ours.next().into_iter().chain(others.next()));
        if ordered.len() == before {
            return ordered;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entropy_does_not_repeat() {
        let host = Tokio::host(crate::Security::default());
        let mut seen: Vec<u64> = (0..1000).map(|_| host.entropy()).collect();
        seen.sort_unstable();
        seen.dedup();
        assert_eq!(seen.len(), 1000);
    }

    #[test]
    fn the_families_of_a_host_take_turns() {
        let parse = |text: &str| text.parse::<SocketAddr>().unwrap();
        let given = ["[::1]:1", "[::2]:1", "[::3]:1", "1.0.0.1:1", "1.0.0.2:1"].map(parse);
        let ordered = ["[::1]:1", "1.0.0.1:1", "[::2]:1", "1.0.0.2:1", "[::3]:1"].map(parse);
        assert_eq!(interleave_address_families(given.to_vec()), ordered);
        assert!(interleave_address_families(Vec::new()).is_empty());
    }

    #[test]
    fn a_host_of_which_one_address_is_silent_is_reached_at_the_other() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let host = Tokio { began: Instant::now(), security: Security::default() };
            // The accept queue of this listener is full, so the kernel drops connection requests as a firewall would.
            let silent = tokio::net::TcpSocket::new_v4().unwrap();
            silent.bind("127.0.0.1:0".parse().unwrap()).unwrap();
            let silent = silent.listen(0).unwrap();
            let _queued = TcpStream::connect(silent.local_addr().unwrap()).await.unwrap();
            let open = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let addresses = [&silent, &open].map(|one| one.local_addr().unwrap());
            let stream = dial_any(&host, addresses.to_vec()).await.unwrap();
            assert_eq!(stream.peer_addr().unwrap(), addresses[1]);
            assert_eq!(
                dial_any(&host, Vec::new()).await.unwrap_err().kind(),
                io::ErrorKind::NotFound
            );
        });
    }
}
