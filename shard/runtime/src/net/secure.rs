//! Encrypted streams: TLS 1.3 with raw public keys (RFC 7250) between nodes, and with certificates for [`clients`].
//!
//! Between nodes, each side authenticates with an Ed25519 key and specifies which peer keys it accepts. A node
//! therefore only has to trust the cluster's member list. There is no certificate authority, expiry or revocation.
//!
//! In TLS 1.3, a client finishes its handshake before the server has checked the client's key, so the client could send
//! requests to a server that then rejects the key. To prevent that, the server confirms acceptance with one byte, and
//! [`Stream::secure`] waits for that byte.

mod clients;
mod handshake;
mod records;
mod rustls_socket;

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::{Shutdown, SocketAddr};
use std::ops::Range;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

use rustls::pki_types::CertificateDer;
use rustls::{AlertDescription, CertificateError, Error};

use self::handshake::{Handshake, HandshakeOutcome};
use self::records::{
    HEADER_BYTES, RECORD_BYTES_MAX, RecordContent, RecordDecryptor, RecordEncryptor,
};
use super::{NodeIdentity, PeerKey, Side, Stream, on_address};
use crate::error::{IoError, IoErrorKind};
use crate::limits::SECURE_TIME_MAX;
use crate::{backend, spawn, time};

pub use self::handshake::Peers;
pub(super) use self::rustls_socket::RustlsSocket;

/// Number of bytes to read from the socket at once if the caller's buffer is small. This is enough for a few TLS
/// records of maximum size.
const RECEIVE_BYTES: usize = 64 << 10;

/// Minimum size in bytes that a caller's buffer must have for data to be decrypted directly in it, without a copy. This
/// is enough for the rest of one TLS record plus another record.
const IN_PLACE_BYTES_MIN: usize = 2 * RECORD_BYTES_MAX;

/// Number of bytes that a write encrypts before it flushes them to the socket.
const SEND_BYTES: usize = 128 << 10;

/// Maximum number of bytes that a peer may send during the handshake. A node sends a few hundred bytes. A client may
/// send more: 2 KiB for each post-quantum key share, plus its certificate chain.
const HANDSHAKE_BYTES_MAX: usize = 48 << 10;

/// The byte with which a server confirms that it has accepted the client.
const ACCEPTED: [u8; 1] = [1];

const OPERATION: &str = "encrypt a connection";

const _: () = assert!(RECEIVE_BYTES >= RECORD_BYTES_MAX);
const _: () = assert!(RECEIVE_BYTES >= HANDSHAKE_BYTES_MAX);

impl Stream {
    /// Encrypts the connection. Both sides must call this before sending anything else. Completes when each side has
    /// accepted the other's key. If the future is dropped midway, the connection is closed.
    ///
    /// # Errors
    /// Returns `Untrusted` if either side rejects the other's key, `TimedOut` after [`SECURE_TIME_MAX`], or `Other` if
    /// the peer does not speak TLS 1.3. Also fails if the connection is broken.
    ///
    /// # Panics
    /// Panics if the stream is already encrypted.
    pub async fn secure(self, identity: &NodeIdentity, accepted: Peers) -> Result<Self, IoError> {
        let address = self.peer_addr()?;
        let super::Socket::Plain(stream) = self.socket else {
            panic!("the connection is already encrypted");
        };
        // Box the future, because rustls holds kilobytes of state during the handshake.
        let agreeing = Box::pin(async {
            let tls = Handshake::new(self.side, identity, accepted).map_err(io::Error::other)?;
            let socket = perform_handshake(stream, tls).await?;
            socket.confirm(self.side).await?;
            Ok(socket)
        });
        match time::timeout(SECURE_TIME_MAX, agreeing).await {
            Ok(Ok(socket)) => {
                Ok(Self { socket: super::Socket::Secure(Rc::new(socket)), side: self.side })
            }
            Ok(Err(error)) => Err(describe_handshake_error(address, identity, &error)),
            Err(_elapsed) => {
                let text = format!(
                    "{address} did not complete the TLS handshake within {SECURE_TIME_MAX:?}"
                );
                Err(IoError::with_kind(IoErrorKind::TimedOut, OPERATION, None, &text))
            }
        }
    }

    /// Returns the key with which the peer authenticated, or `None` unless [`Stream::secure`] encrypted the stream.
    #[must_use]
    pub fn peer_key(&self) -> Option<PeerKey> {
        match &self.socket {
            super::Socket::Plain(_) | super::Socket::Peeked(..) | super::Socket::Rustls(_) => None,
            super::Socket::Secure(socket) => PeerKey::from_tls(socket.peer_key.as_ref()?),
        }
    }
}

/// An encrypted connection between nodes, with our own [record layer](records). The tasks of both halves share it. No
/// borrow is held across polls.
pub(super) struct Socket {
    pub(super) stream: backend::Stream,
    /// The key with which the peer authenticated.
    peer_key: Option<CertificateDer<'static>>,
    reading: RefCell<ReadState>,
    writing: RefCell<WriteState>,
}

/// Performs the TLS handshake with the peer.
async fn perform_handshake(stream: backend::Stream, mut tls: Handshake) -> io::Result<Socket> {
    let (mut received, mut total, mut piece) = (Vec::new(), 0, [0; 2048]);
    let mut out = Outgoing::default();
    loop {
        let advanced = tls.advance(&mut received, &mut out.bytes);
        let sent = poll_fn(|context| out.poll_flush(&stream, context)).await;
        // A handshake error takes precedence over a failure to send its alert to a disconnected peer.
        if !advanced.map_err(io::Error::other)? {
            sent?;
            break;
        }
        sent?;
        let count = poll_fn(|context| stream.poll_read(context, &mut piece)).await?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        received.extend_from_slice(&piece[..count]);
        total += count;
        if total > HANDSHAKE_BYTES_MAX {
            return Err(io::Error::other("the peer sent too much data during the TLS handshake"));
        }
    }
    let HandshakeOutcome { peer_certificate: shown, encryptor, decryptor } =
        tls.finish().map_err(io::Error::other)?;
    let end = received.len();
    received.resize(RECEIVE_BYTES, 0);
    Ok(Socket {
        stream,
        peer_key: shown,
        reading: RefCell::new(ReadState {
            decryptor,
            received,
            data: 0..0,
            start: 0,
            end,
            is_closed: false,
        }),
        writing: RefCell::new(WriteState { encryptor: Some(encryptor), out, sealed: 0 }),
    })
}

/// The state of the decrypting half.
struct ReadState {
    decryptor: RecordDecryptor,
    /// Bytes received from the socket. The range `start..end` is not decrypted yet.
    received: Vec<u8>,
    start: usize,
    end: usize,
    /// The range in `received` that holds the decrypted but unread data of the last record.
    data: Range<usize>,
    /// Whether the peer has sent `close_notify` or this side has shut down reading.
    is_closed: bool,
}

/// The state of the encrypting half.
struct WriteState {
    /// The encryptor, or `None` after `close_notify` was queued.
    encryptor: Option<RecordEncryptor>,
    out: Outgoing,
    /// Number of plaintext bytes that a pending write has encrypted into `out` but not yet reported as written.
    sealed: usize,
}

/// Bytes waiting to be written to the socket.
#[derive(Default)]
struct Outgoing {
    bytes: Vec<u8>,
    /// Number of bytes that the socket has accepted.
    sent: usize,
}

impl Socket {
    /// On the server, sends the byte that confirms that the client's key is accepted. On the client, waits for that
    /// byte.
    async fn confirm(&self, side: Side) -> io::Result<()> {
        let told = match side {
            Side::Client => poll_fn(|context| self.poll_read(context, &mut [0])).await?,
            Side::Server => {
                poll_fn(|context| self.poll_write(context, &[IoSlice::new(&ACCEPTED)])).await?
            }
        };
        if told == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
    }

    pub(super) fn poll_read(
        &self,
        context: &mut Context<'_>,
        bytes: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut reading = self.reading.borrow_mut();
        let mut filled = 0;
        while filled < bytes.len() {
            filled += reading.take(&mut bytes[filled..]);
            if !reading.data.is_empty() || reading.is_closed {
                break;
            }
            if reading.open(&self.writing)? {
                continue;
            }
            if filled > 0 {
                break;
            }
            if bytes.len() < IN_PLACE_BYTES_MIN {
                ready!(reading.poll_receive(&self.stream, context))?;
            } else {
                filled = ready!(reading.poll_receive_into(bytes, self, context))?;
            }
        }
        Poll::Ready(Ok(filled))
    }

    /// Encrypts a prefix of `parts` and completes when the socket has accepted the encrypted data. If the previous call
    /// returned `Pending`, this call ignores `parts` and finishes sending the bytes that the previous call encrypted.
    pub(super) fn poll_write(
        &self,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let WriteState { encryptor, out, sealed } = &mut *self.writing.borrow_mut();
        if *sealed == 0 {
            let Some(encryptor) = encryptor else {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            };
            *sealed =
                encryptor.seal(parts, SEND_BYTES, &mut out.bytes).map_err(io::Error::other)?;
        }
        ready!(out.poll_flush(&self.stream, context))?;
        Poll::Ready(Ok(std::mem::take(sealed)))
    }
}

/// Shuts down a direction. No write may be in progress. Shutting down the write direction sends `close_notify`.
pub(super) fn shutdown(socket: &Rc<Socket>, how: Shutdown) -> io::Result<()> {
    if how != Shutdown::Write {
        socket.reading.borrow_mut().is_closed = true;
    }
    if how == Shutdown::Read {
        return socket.stream.shutdown(how);
    }
    let sealer = socket.writing.borrow_mut().encryptor.take();
    if let Some(sealer) = sealer {
        sealer.close(&mut socket.writing.borrow_mut().out.bytes).map_err(io::Error::other)?;
    }
    let shared = Rc::clone(socket);
    shutdown_after_flush(&socket.stream, how, move |context| {
        shared.writing.borrow_mut().out.poll_flush(&shared.stream, context)
    })
}

/// Shuts down `stream` once `flush` has sent the last TLS records. If the socket has no room for them, a separate task
/// waits for room. With `Shutdown::Both`, the stream is shut down without waiting.
fn shutdown_after_flush(
    stream: &backend::Stream,
    how: Shutdown,
    mut flush: impl FnMut(&mut Context<'_>) -> Poll<io::Result<()>> + 'static,
) -> io::Result<()> {
    if flush(&mut Context::from_waker(Waker::noop())).is_ready() || how == Shutdown::Both {
        return stream.shutdown(how);
    }
    let stream = stream.clone();
    spawn(async move {
        // Wait until the peer makes room, the peer disconnects, or the timeout expires.
        time::timeout(SECURE_TIME_MAX, poll_fn(flush)).await.ok();
        stream.shutdown(how).ok();
    })
    .detach(); // the task ends within SECURE_TIME_MAX
    Ok(())
}

impl ReadState {
    /// Moves decrypted data into `bytes` and returns the number of bytes moved.
    fn take(&mut self, bytes: &mut [u8]) -> usize {
        let count = self.data.len().min(bytes.len());
        bytes[..count].copy_from_slice(&self.received[self.data.start..][..count]);
        self.data.start += count;
        count
    }

    /// Decrypts the next record if it was received completely. All data of the previous record must have been consumed.
    fn open(&mut self, writing: &RefCell<WriteState>) -> io::Result<bool> {
        let received = &mut self.received[self.start..self.end];
        let Some((len, content)) = self.decryptor.open(received, 0).map_err(io::Error::other)?
        else {
            return Ok(false);
        };
        self.data = self.start..self.start + self.handle_record(&content, writing)?;
        self.start += len;
        Ok(true)
    }

    /// Handles a decrypted record and returns the length of its application data.
    fn handle_record(
        &mut self,
        content: &RecordContent,
        writing: &RefCell<WriteState>,
    ) -> io::Result<usize> {
        match content {
            RecordContent::Data(count) => return Ok(*count),
            RecordContent::KeyChanged { update_requested: true } => {
                let WriteState { encryptor, out, .. } = &mut *writing.borrow_mut();
                if let Some(encryptor) = encryptor {
                    // The key update is sent with the next write.
                    encryptor.renew_key(&mut out.bytes).map_err(io::Error::other)?;
                }
            }
            RecordContent::KeyChanged { update_requested: false } => {}
            RecordContent::Closed => self.is_closed = true,
        }
        Ok(0)
    }

    /// Receives into `bytes` and decrypts in place. Returns the number of plaintext bytes, which may be zero. An
    /// incomplete trailing record is kept in `received`.
    fn poll_receive_into(
        &mut self,
        bytes: &mut [u8],
        socket: &Socket,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let rest = self.end - self.start;
        bytes[..rest].copy_from_slice(&self.received[self.start..self.end]);
        let count = ready!(socket.stream.poll_read(context, &mut bytes[rest..]))?;
        if count == 0 {
            return Poll::Ready(self.handle_end_of_stream().map(|()| 0));
        }
        // Store an invalid record header before decrypting. If decryption fails, that header stays in place and makes
        // all later calls fail too.
        self.received[..HEADER_BYTES].fill(0);
        (self.start, self.end) = (0, HEADER_BYTES);
        let (mut filled, mut next, end) = (0, 0, rest + count);
        while !self.is_closed {
            let opened = self.decryptor.open(&mut bytes[filled..end], next - filled);
            let Some((len, record)) = opened.map_err(io::Error::other)? else { break };
            filled += self.handle_record(&record, &socket.writing)?;
            next += len;
        }
        self.end = if self.is_closed { 0 } else { end - next };
        self.received[..self.end].copy_from_slice(&bytes[next..next + self.end]);
        Poll::Ready(Ok(filled))
    }

    /// Handles the end of the underlying TCP stream.
    fn handle_end_of_stream(&self) -> io::Result<()> {
        if self.is_closed {
            return Ok(());
        }
        let text = "the connection ended unexpectedly: the peer did not close the TLS session";
        Err(io::Error::new(io::ErrorKind::UnexpectedEof, text))
    }

    /// Receives more bytes of an incomplete record.
    fn poll_receive(
        &mut self,
        socket: &backend::Stream,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        self.received.copy_within(self.start..self.end, 0);
        (self.start, self.end) = (0, self.end - self.start);
        match ready!(socket.poll_read(context, &mut self.received[self.end..]))? {
            0 => Poll::Ready(self.handle_end_of_stream()),
            count => {
                self.end += count;
                Poll::Ready(Ok(()))
            }
        }
    }
}

impl Outgoing {
    /// Writes all pending bytes to the socket.
    fn poll_flush(
        &mut self,
        socket: &backend::Stream,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while self.sent < self.bytes.len() {
            let rest = IoSlice::new(&self.bytes[self.sent..]);
            match ready!(socket.poll_write(context, &[rest]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.sent += count,
            }
        }
        self.bytes.clear();
        self.sent = 0;
        Poll::Ready(Ok(()))
    }
}

/// Converts a handshake failure into an error that describes the problem between the two nodes.
fn describe_handshake_error(
    address: SocketAddr,
    identity: &NodeIdentity,
    error: &io::Error,
) -> IoError {
    let failed =
        |kind, text: &str| IoError::with_kind(kind, OPERATION, None, &format!("{address} {text}"));
    match error.get_ref().and_then(|source| source.downcast_ref::<Error>()) {
        None => on_address(OPERATION, address, error),
        Some(Error::InvalidCertificate(CertificateError::Other(reason))) => {
            failed(IoErrorKind::Untrusted, &reason.to_string())
        }
        Some(Error::AlertReceived(AlertDescription::CertificateUnknown)) => {
            let text = format!("does not accept the key of this node, {}", identity.public());
            failed(IoErrorKind::Untrusted, &text)
        }
        Some(Error::InvalidMessage(_)) => failed(
            IoErrorKind::Other,
            "does not speak TLS: is this the port for traffic between nodes?",
        ),
        Some(error) => {
            failed(IoErrorKind::Other, &format!("failed the TLS handshake with this node: {error}"))
        }
    }
}
