//! TCP listeners, streams and stream halves. Streams between nodes are encrypted with [`Stream::secure`]. Clients may
//! also request encryption; see [`Stream::accept_tls`].

pub mod outbox;
pub mod receive;

mod identity;
mod secure;

use std::cell::Cell;
use std::fmt;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::{Context, Poll};

use crate::backend;
use crate::error::IoError;
use crate::limits::BACKLOG_DEFAULT;

pub use identity::{NodeIdentity, PeerKey};
pub use secure::Peers;
pub use std::net::Shutdown;

/// Maximum number of buffers passed to the kernel in one call. The kernel accepts 1024, but a lower limit is cheaper,
/// because all unsent buffers must be processed again after a partial send.
const PARTS_MAX: usize = 64;

const ACCEPT: &str = "accept a connection";

/// Options of a listener.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ListenOptions {
    /// Allows every core to listen on the same address (`SO_REUSEPORT`), with the kernel distributing the connections.
    /// Without it, a second listener on the address is rejected.
    pub reuse_port: bool,
    /// Maximum number of connections that may wait to be accepted.
    pub backlog: u32,
    /// Options of every accepted stream.
    pub stream: StreamOptions,
}

impl Default for ListenOptions {
    /// Returns options for an exclusive port with a backlog of 1024.
    fn default() -> Self {
        Self { reuse_port: false, backlog: BACKLOG_DEFAULT, stream: StreamOptions::default() }
    }
}

/// Options of a stream.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct StreamOptions {
    /// Sends small segments immediately (`TCP_NODELAY`).
    pub nodelay: bool,
    /// Size of the kernel's send buffer in bytes. The kernel doubles the value. With `None`, the kernel tunes the size
    /// automatically.
    pub send_buffer: Option<usize>,
    /// Size of the kernel's receive buffer in bytes. The kernel doubles the value; see `send_buffer`.
    pub receive_buffer: Option<usize>,
}

impl Default for StreamOptions {
    /// Returns options with `TCP_NODELAY` set and buffer sizes chosen by the kernel.
    fn default() -> Self {
        Self { nodelay: true, send_buffer: None, receive_buffer: None }
    }
}

/// A TCP listener that accepts connections on one core.
pub struct Listener {
    body: backend::Listener,
    options: ListenOptions,
}

impl Listener {
    /// Listens on `address`. Port 0 selects a free port.
    ///
    /// # Errors
    /// Returns `AddressInUse`, `PermissionDenied` (ports below 1024), `AddressNotAvailable` or another I/O error.
    ///
    /// # Panics
    /// Panics if called outside a core.
    pub fn bind(address: SocketAddr, options: ListenOptions) -> Result<Self, IoError> {
        let body = backend::Listener::bind(address, &options)
            .map_err(|error| on_address("listen on", address, &error))?;
        Ok(Self { body, options })
    }

    /// Returns the listening address, with the port that was actually bound.
    ///
    /// # Errors
    /// Fails if the operating system cannot report the address.
    pub fn local_addr(&self) -> Result<SocketAddr, IoError> {
        self.body.local_addr().map_err(|error| IoError::new("get the local address", None, error))
    }

    /// Accepts the next connection. Dropping the future never loses a connection. Only one task may call this at a
    /// time.
    ///
    /// # Errors
    /// After `TooManyFiles` or a similar error, wait before retrying. `ConnectionReset` means that the peer
    /// disconnected before it was accepted, so retry immediately. The listener remains usable.
    pub async fn accept(&self) -> Result<Stream, IoError> {
        self.accept_unattached().await?.attach()
    }

    /// Accepts a connection like [`Self::accept`], but lets the caller choose the core that serves it.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::accept`].
    pub async fn accept_unattached(&self) -> Result<Accepted, IoError> {
        let body = self.body.accept().await.map_err(|error| IoError::new(ACCEPT, None, error))?;
        Ok(Accepted { body, options: self.options.stream })
    }
}

/// An accepted connection that may be sent to another core.
#[derive(Debug)]
pub struct Accepted {
    body: backend::Accepted,
    options: StreamOptions,
}

impl Accepted {
    /// Makes the connection a stream of the current core.
    ///
    /// # Errors
    /// Fails if the peer has disconnected.
    ///
    /// # Panics
    /// Panics if called outside a core.
    pub fn attach(self) -> Result<Stream, IoError> {
        let body = self.body.attach();
        body.set_options(&self.options).map_err(|error| IoError::new(ACCEPT, None, error))?;
        Ok(Stream { socket: Socket::Plain(body), side: Side::Server })
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listener").field("options", &self.options).finish_non_exhaustive()
    }
}

/// The role of this end of a connection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Side {
    /// This end initiated the connection.
    Client,
    /// This end accepted the connection.
    Server,
}

/// The transport of a stream, shared by its two halves.
#[derive(Clone)]
enum Socket {
    Plain(backend::Stream),
    /// A plaintext socket whose first byte was already read. The next read returns that byte.
    Peeked(backend::Stream, Cell<Option<u8>>),
    /// An encrypted connection between nodes.
    Secure(Rc<secure::Socket>),
    /// An encrypted client connection.
    Rustls(Rc<secure::RustlsSocket>),
}

impl Socket {
    /// Returns the underlying TCP stream.
    fn tcp(&self) -> &backend::Stream {
        match self {
            Self::Plain(stream) | Self::Peeked(stream, _) => stream,
            Self::Secure(socket) => &socket.stream,
            Self::Rustls(socket) => &socket.stream,
        }
    }

    fn poll_read(&self, context: &mut Context<'_>, bytes: &mut [u8]) -> Poll<io::Result<usize>> {
        match self {
            Self::Plain(socket) => socket.poll_read(context, bytes),
            Self::Peeked(socket, first) => match (first.get(), bytes.first_mut()) {
                (Some(byte), Some(place)) => {
                    *place = byte;
                    first.set(None);
                    Poll::Ready(Ok(1))
                }
                _ => socket.poll_read(context, bytes),
            },
            Self::Secure(socket) => socket.poll_read(context, bytes),
            Self::Rustls(socket) => socket.poll_read(context, bytes),
        }
    }

    fn poll_write(
        &self,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self {
            Self::Plain(socket) | Self::Peeked(socket, _) => socket.poll_write(context, parts),
            Self::Secure(socket) => socket.poll_write(context, parts),
            Self::Rustls(socket) => socket.poll_write(context, parts),
        }
    }

    fn shutdown(&self, how: Shutdown) -> Result<(), IoError> {
        let done = match self {
            Self::Plain(socket) | Self::Peeked(socket, _) => socket.shutdown(how),
            Self::Secure(socket) => secure::shutdown(socket, how),
            Self::Rustls(socket) => socket.shutdown(how),
        };
        done.map_err(|error| IoError::new("shut down a stream", None, error))
    }
}

/// A TCP connection. It is closed when the stream, or both of its halves, are dropped.
pub struct Stream {
    socket: Socket,
    side: Side,
}

impl Stream {
    /// Connects to `address`.
    ///
    /// # Errors
    /// Returns `ConnectionRefused`, `TimedOut` or another I/O error. The kernel times out only after minutes; use
    /// [`timeout`](crate::time::timeout) for a shorter limit.
    ///
    /// # Panics
    /// Panics if called outside a core.
    pub async fn connect(address: SocketAddr, options: StreamOptions) -> Result<Self, IoError> {
        let fail = |error: io::Error| on_address("connect to", address, &error);
        let body = backend::Stream::connect(address).await.map_err(fail)?;
        body.set_options(&options).map_err(fail)?;
        Ok(Self { socket: Socket::Plain(body), side: Side::Client })
    }

    /// Waits for at least one byte and reads the available data into `bytes`. Returns 0 at the end of the stream or if
    /// `bytes` is empty. Dropping the future never loses data.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub async fn read(&mut self, bytes: &mut [u8]) -> Result<usize, IoError> {
        read(&self.socket, bytes).await
    }

    /// Reads until `bytes` is full. If the future is dropped midway, the bytes read so far are lost.
    ///
    /// # Errors
    /// Returns `UnexpectedEnd` if the stream ends first. Also fails if the connection is broken.
    pub async fn read_exact(&mut self, bytes: &mut [u8]) -> Result<(), IoError> {
        read_exact(&self.socket, bytes).await
    }

    /// Writes all of `bytes` and completes when they are queued for sending. If the future is dropped midway, an
    /// unknown part was sent, and the stream should be closed.
    ///
    /// # Errors
    /// Fails if the connection is broken. An unknown part of the data was then sent.
    pub async fn write_all(&mut self, bytes: &[u8]) -> Result<(), IoError> {
        write_all(&self.socket, &[bytes]).await
    }

    /// Writes all of `parts` in order, without copying them into one buffer; see [`write_all`](Self::write_all).
    ///
    /// # Errors
    /// Fails if the connection is broken. An unknown part of the data was then sent.
    pub async fn write_all_parts(&mut self, parts: &[&[u8]]) -> Result<(), IoError> {
        write_all(&self.socket, parts).await
    }

    /// Splits the stream into a read half and a write half, which two tasks can use concurrently.
    #[must_use]
    pub fn split(self) -> (ReadHalf, WriteHalf) {
        (ReadHalf { socket: self.socket.clone() }, WriteHalf { socket: self.socket })
    }

    /// Shuts down the given direction, so that the peer or the local reader sees the end of the stream. If an encrypted
    /// stream is dropped without this call, the peer gets `UnexpectedEnd`, because it cannot rule out that an attacker
    /// truncated the stream.
    ///
    /// # Errors
    /// Fails if the connection is already closed.
    pub fn shutdown(&self, how: Shutdown) -> Result<(), IoError> {
        self.socket.shutdown(how)
    }

    /// Returns the address of the peer.
    ///
    /// # Errors
    /// Fails if the connection is closed.
    pub fn peer_addr(&self) -> Result<SocketAddr, IoError> {
        self.socket
            .tcp()
            .peer_addr()
            .map_err(|error| IoError::new("get the peer address", None, error))
    }

    /// Returns the local address.
    ///
    /// # Errors
    /// Fails if the connection is closed.
    pub fn local_addr(&self) -> Result<SocketAddr, IoError> {
        self.socket
            .tcp()
            .local_addr()
            .map_err(|error| IoError::new("get the local address", None, error))
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Stream")
    }
}

/// The read half of a stream.
pub struct ReadHalf {
    socket: Socket,
}

impl ReadHalf {
    /// See [`Stream::read`].
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub async fn read(&mut self, bytes: &mut [u8]) -> Result<usize, IoError> {
        read(&self.socket, bytes).await
    }

    /// See [`Stream::read_exact`].
    ///
    /// # Errors
    /// Returns `UnexpectedEnd` if the stream ends first. Also fails if the connection is broken.
    pub async fn read_exact(&mut self, bytes: &mut [u8]) -> Result<(), IoError> {
        read_exact(&self.socket, bytes).await
    }
}

impl fmt::Debug for ReadHalf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ReadHalf")
    }
}

/// The write half of a stream.
pub struct WriteHalf {
    socket: Socket,
}

impl WriteHalf {
    /// Waits for room for at least one byte, writes as much of `parts` as fits, and returns the number of bytes
    /// written. If the future is dropped before it completes, nothing counts as written. On an encrypted stream, the
    /// next write after such a drop must start with the same bytes.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub async fn write_some(&mut self, parts: &[IoSlice<'_>]) -> Result<usize, IoError> {
        poll_fn(|context| self.socket.poll_write(context, parts))
            .await
            .map_err(|error| IoError::new("write to a stream", None, error))
    }

    /// See [`Stream::write_all`].
    ///
    /// # Errors
    /// Fails if the connection is broken. An unknown part of the data was then sent.
    pub async fn write_all(&mut self, bytes: &[u8]) -> Result<(), IoError> {
        write_all(&self.socket, &[bytes]).await
    }

    /// See [`Stream::write_all_parts`].
    ///
    /// # Errors
    /// Fails if the connection is broken. An unknown part of the data was then sent.
    pub async fn write_all_parts(&mut self, parts: &[&[u8]]) -> Result<(), IoError> {
        write_all(&self.socket, parts).await
    }

    /// Shuts down a direction of the whole stream; see [`Stream::shutdown`].
    ///
    /// # Errors
    /// Fails if the connection is already closed.
    pub fn shutdown(&self, how: Shutdown) -> Result<(), IoError> {
        self.socket.shutdown(how)
    }
}

impl fmt::Debug for WriteHalf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WriteHalf")
    }
}

async fn read(socket: &Socket, bytes: &mut [u8]) -> Result<usize, IoError> {
    poll_fn(|context| socket.poll_read(context, bytes))
        .await
        .map_err(|error| IoError::new("read from a stream", None, error))
}

async fn read_exact(socket: &Socket, bytes: &mut [u8]) -> Result<(), IoError> {
    let mut filled = 0;
    while filled < bytes.len() {
        match read(socket, &mut bytes[filled..]).await? {
            0 => {
                let end = io::ErrorKind::UnexpectedEof.into();
                return Err(IoError::new("read from a stream", None, end));
            }
            count => filled += count,
        }
    }
    Ok(())
}

async fn write_all(socket: &Socket, parts: &[&[u8]]) -> Result<(), IoError> {
    let fail = |error| IoError::new("write to a stream", None, error);
    for window in parts.chunks(PARTS_MAX) {
        let mut slices = [IoSlice::new(&[]); PARTS_MAX];
        for (slice, part) in slices.iter_mut().zip(window) {
            *slice = IoSlice::new(part);
        }
        let mut rest = &mut slices[..window.len()];
        // Skip empty parts, because a zero-byte send would be mistaken for a socket that accepts no data.
        IoSlice::advance_slices(&mut rest, 0);
        while !rest.is_empty() {
            let sent = poll_fn(|context| socket.poll_write(context, rest)).await.map_err(fail)?;
            if sent == 0 {
                return Err(fail(io::ErrorKind::WriteZero.into()));
            }
            IoSlice::advance_slices(&mut rest, sent);
        }
    }
    Ok(())
}

/// Creates an error whose message includes `address`.
fn on_address(operation: &'static str, address: SocketAddr, error: &io::Error) -> IoError {
    let kind = IoError::new(operation, None, io::Error::from(error.kind())).kind();
    IoError::with_kind(kind, operation, None, &format!("{address}: {error}"))
}
