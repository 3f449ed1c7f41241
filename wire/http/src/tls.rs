//! A Tokio listener that accepts TLS and plaintext connections on the same port.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;

use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::Response;
use axum::serve::IncomingStream;
use futures_util::future::{Either, select};
use pyralog_auth::tls::{Certificates, Subject};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;

use crate::admission::connection_limit;
use crate::api_error::ApiError;
use crate::limits::{EVICTION_IDLE_MIN, HANDSHAKE_MAX, HANDSHAKES_MAX};

/// The first byte of every TLS connection. No HTTP request or `psql` startup message starts with this byte.
const HANDSHAKE_RECORD: u8 = 0x16;

/// A TLS or plaintext connection.
pub trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for S {}

/// The remote end of a connection. With [`Listener`], handlers get it as `ConnectInfo<Peer>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The client's address.
    pub address: SocketAddr,
    /// Whether the connection uses TLS.
    pub is_encrypted: bool,
    /// The common name in the verified client certificate, if the client presented one.
    pub name: Option<String>,
}

impl Peer {
    fn plain(address: SocketAddr) -> Self {
        Self { address, is_encrypted: false, name: None }
    }
}

type Accepted = (Box<dyn Stream>, Peer);

/// Performs the TLS handshake if there is a certificate and the client starts a handshake. Otherwise returns the
/// connection unchanged. For clients like `psql`, call this after replying `S` to an `SSLRequest`, and check
/// [`Peer::is_encrypted`].
///
/// # Errors
/// Fails if the handshake fails, or if the client does not send its first byte and finish the handshake within
/// [`HANDSHAKE_MAX`].
pub async fn accept(
    certificates: &Certificates,
    stream: TcpStream,
) -> io::Result<(Box<dyn Stream>, Peer)> {
    let plain = Peer::plain(stream.peer_addr()?);
    let Some(certificate) = certificates.current() else { return Ok((Box::new(stream), plain)) };
    let accepting = Box::pin(async {
        let mut first = [0];
        stream.peek(&mut first).await?;
        if first != [HANDSHAKE_RECORD] {
            return Ok::<Accepted, io::Error>((Box::new(stream), plain));
        }
        stream.set_nodelay(true)?; // Disable Nagle's algorithm. Otherwise a response of several TLS records stalls until an ACK arrives.
        let stream = TlsAcceptor::from(certificate.rustls()).accept(stream).await?;
        let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let name = shown.and_then(|der| Subject::from_der(der)?.common_name);
        Ok((Box::new(stream), Peer { is_encrypted: true, name, ..plain }))
    });
    timeout(HANDSHAKE_MAX, accepting).await?
}

/// A listener for `axum::serve` that accepts TLS and plaintext. Up to [`HANDSHAKES_MAX`] handshakes run concurrently,
/// and at that limit the oldest is aborted, so slow clients do not block the others. To reject plaintext, use [`refuse_plain`].
#[derive(Debug)]
pub struct Listener {
    socket: TcpListener,
    certificates: Certificates,
    handshakes: JoinSet<Option<Accepted>>,
    /// The start time and task of each handshake, oldest first. Some of the tasks may have finished.
    started: VecDeque<(Instant, AbortHandle)>,
    handshakes_max: usize,
}

impl Listener {
    /// Creates a listener on `socket`. Each connection uses the certificate that is current when it is accepted.
    #[must_use]
    pub fn new(socket: TcpListener, certificates: Certificates) -> Self {
        let (handshakes, started) = (JoinSet::new(), VecDeque::new());
        let handshakes_max = connection_limit().min(HANDSHAKES_MAX);
        Self { socket, certificates, handshakes, started, handshakes_max }
    }

    /// Waits until a handshake ends. Aborts the oldest handshake once it has lasted [`EVICTION_IDLE_MIN`].
    async fn end_one_handshake(&mut self) -> Option<Accepted> {
        if let Some((since, oldest)) = self.started.front() {
            match timeout_at(*since + EVICTION_IDLE_MIN, self.handshakes.join_next()).await {
                Ok(ended) => return ended?.ok()?,
                Err(_elapsed) => oldest.abort(),
            }
        }
        self.handshakes.join_next().await?.ok()?
    }
}

impl axum::serve::Listener for Listener {
    type Io = Box<dyn Stream>;
    type Addr = Peer;

    /// Accepts the next connection. Cancelling the future does not lose a connection.
    async fn accept(&mut self) -> Accepted {
        loop {
            self.started.retain(|(_, task)| !task.is_finished());
            let pending = self.handshakes.len();
            if pending >= self.handshakes_max {
                match self.end_one_handshake().await {
                    Some(accepted) => return accepted,
                    None => continue,
                }
            }
            let next = {
                let ended = pin!(self.handshakes.join_next());
                let connected = pin!(axum::serve::Listener::accept(&mut self.socket));
                match pending {
                    0 => Either::Right(connected.await),
                    _ => match select(ended, connected).await {
                        Either::Left((ended, _)) => Either::Left(ended),
                        Either::Right((connected, _)) => Either::Right(connected),
                    },
                }
            };
            match next {
                Either::Left(Some(Ok(Some(accepted)))) => return accepted,
                Either::Left(_) => {}
                Either::Right((stream, peer)) => {
                    let certificates = self.certificates.clone();
                    let task = self.handshakes.spawn(async move {
                        let failed = |error| tracing::debug!(%peer, %error, "TLS handshake failed");
                        accept(&certificates, stream).await.map_err(failed).ok()
                    });
                    self.started.push_back((Instant::now(), task));
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<Peer> {
        self.socket.local_addr().map(Peer::plain)
    }
}

impl Connected<IncomingStream<'_, Listener>> for Peer {
    fn connect_info(stream: IncomingStream<'_, Listener>) -> Self {
        stream.remote_addr().clone()
    }
}

/// Once the server has a certificate, rejects plaintext requests from other hosts, except for health probes. This is
/// middleware for `axum::middleware::from_fn_with_state`.
///
/// # Errors
/// Returns an error with the code `TlsRequired` if the request is rejected.
pub async fn refuse_plain(
    State(certificates): State<Certificates>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let is_probe = matches!(request.uri().path(), "/healthz" | "/readyz");
    if !peer.is_encrypted && !is_probe && certificates.are_required_of(peer.address.ip()) {
        let text =
            "this server requires TLS for clients on other hosts: use https:// with the same port";
        return Err(ApiError::new(StatusCode::FORBIDDEN, "TlsRequired", text));
    }
    Ok(next.run(request).await)
}
