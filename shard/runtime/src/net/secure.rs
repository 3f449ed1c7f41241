//! Encrypted streams: TLS 1.3 with raw public keys (RFC 7250) between nodes, and with certificates for [`clients`].
//!
//! Between nodes, each side proves an Ed25519 key and says which keys it takes from the other one. So the list of a cluster's members is
//! all that a node has to trust: there is no authority, no expiry and no revocation.
//!
//! In TLS 1.3 a client is done before the server has looked at its key. So that it does not send requests to a server which
//! refuses it, the server says with one byte that it has accepted the client, and [`Stream::secure`] waits for that.

mod clients;
mod handshake;
mod records;

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::{Shutdown, SocketAddr};
use std::ops::Range;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

use rustls::pki_types::CertificateDer;
use rustls::{AlertDescription, CertificateError, Error};

use self::handshake::{Agreed, Handshake};
use self::records::{Content, HEADER_BYTES, Opener, RECORD_BYTES_MAX, Sealer};
use super::{NodeIdentity, PeerKey, Side, Stream, on_address};
use crate::error::{IoError, IoErrorKind};
use crate::limits::SECURE_TIME_MAX;
use crate::{body, spawn, time};

pub use self::handshake::Peers;

/// What is read from the socket at once for a caller with little room: some records of the largest size.
const RECEIVE_BYTES: usize = 64 << 10;

/// A caller with so much room gets its data without a copy: the rest of one record and another one fit.
const ROOM_BYTES_MIN: usize = 2 * RECORD_BYTES_MAX;

/// What is encrypted before the socket has to take it.
const SEND_BYTES: usize = 128 << 10;

/// Most bytes that a peer may send to agree on keys. Nodes need a few hundred, post-quantum key shares take 2 KiB each, and a
/// chain of client certificates some more.
const HANDSHAKE_BYTES_MAX: usize = 48 << 10;

/// By which a server says that it has accepted the client.
const ACCEPTED: [u8; 1] = [1];

const OPERATION: &str = "encrypt a connection";

const _: () = assert!(RECEIVE_BYTES >= RECORD_BYTES_MAX);
const _: () = assert!(RECEIVE_BYTES >= HANDSHAKE_BYTES_MAX);

impl Stream {
    /// Encrypts the connection. Both sides must do this before anything else is sent; it resolves when each has accepted the
    /// key of the other. Dropped midway, the connection is closed.
    ///
    /// # Errors
    /// `Untrusted` if one side does not accept the other's key, `TimedOut` after [`SECURE_TIME_MAX`], `Other` if the peer
    /// does not speak TLS 1.3, or the connection broke.
    ///
    /// # Panics
    /// If it is encrypted already.
    pub async fn secure(self, identity: &NodeIdentity, accepted: Peers) -> Result<Self, IoError> {
        let address = self.peer_addr()?;
        let super::Socket::Plain(stream) = self.socket else {
            panic!("the connection is encrypted already");
        };
        // On the heap: rustls keeps kilobytes until there are keys.
        let agreeing = Box::pin(async {
            let tls = Handshake::new(self.side, identity, accepted).map_err(io::Error::other)?;
            let socket = agree(stream, tls, Vec::new()).await?;
            socket.confirm(self.side).await?;
            Ok(socket)
        });
        match time::timeout(SECURE_TIME_MAX, agreeing).await {
            Ok(Ok(socket)) => {
                Ok(Self { socket: super::Socket::Secure(Rc::new(socket)), side: self.side })
            }
            Ok(Err(error)) => Err(explain(address, identity, &error)),
            Err(_elapsed) => {
                let text = format!("{address} has not agreed on keys within {SECURE_TIME_MAX:?}");
                Err(IoError::with_kind(IoErrorKind::TimedOut, OPERATION, None, &text))
            }
        }
    }

    /// The key that the peer has proven; `None` if the stream is not encrypted.
    #[must_use]
    pub fn peer_key(&self) -> Option<PeerKey> {
        match &self.socket {
            super::Socket::Plain(_) | super::Socket::Peeked(..) => None,
            super::Socket::Secure(socket) => PeerKey::from_tls(socket.shown.as_ref()?),
        }
    }
}

/// An encrypted connection. The tasks of both halves use it; no borrow outlasts a poll.
pub(super) struct Socket {
    stream: body::Stream,
    /// The key or the certificate that the peer has proven.
    shown: Option<CertificateDer<'static>>,
    reading: RefCell<Reading>,
    writing: RefCell<Writing>,
}

/// Has rustls and the peer agree on keys. `received` is what was read from the stream already.
async fn agree(
    stream: body::Stream,
    mut tls: Handshake,
    mut received: Vec<u8>,
) -> io::Result<Socket> {
    let (mut total, mut piece) = (received.len(), [0; 2048]);
    let mut out = Outgoing::default();
    loop {
        let advanced = tls.advance(&mut received, &mut out.bytes);
        let sent = poll_fn(|context| out.poll_flush(&stream, context)).await;
        // An error that the peer was told is the one to return, even if it is gone.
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
            return Err(io::Error::other("it sends too much before it has agreed on keys"));
        }
    }
    let Agreed { shown, sealer, opener } = tls.finish().map_err(io::Error::other)?;
    let end = received.len();
    received.resize(RECEIVE_BYTES, 0);
    Ok(Socket {
        stream,
        shown,
        reading: RefCell::new(Reading {
            opener,
            received,
            data: 0..0,
            start: 0,
            end,
            is_over: false,
            must_close: true,
        }),
        writing: RefCell::new(Writing { sealer: Some(sealer), out, sealed: 0 }),
    })
}

/// The half that decrypts.
struct Reading {
    opener: Opener,
    /// What the socket has given. `start..end` is still to be decrypted.
    received: Vec<u8>,
    start: usize,
    end: usize,
    /// Where the rest of the last record's data lies, decrypted, in `received`.
    data: Range<usize>,
    /// The peer has told the end, or this side reads no more.
    is_over: bool,
    /// Whether a stream that ends without the peer telling so is an error.
    must_close: bool,
}

/// The half that encrypts.
struct Writing {
    /// `None` once the end was told.
    sealer: Option<Sealer>,
    out: Outgoing,
    /// Bytes of a write that are in `out`, and that it has not returned yet.
    sealed: usize,
}

/// Bytes for the socket.
#[derive(Default)]
struct Outgoing {
    bytes: Vec<u8>,
    /// How many of them it has taken.
    sent: usize,
}

impl Socket {
    /// Lets the client know that the server has accepted it.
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
            if !reading.data.is_empty() || reading.is_over {
                break;
            }
            if reading.open(&self.writing)? {
                continue;
            }
            if filled > 0 {
                break;
            }
            if bytes.len() < ROOM_BYTES_MIN {
                ready!(reading.poll_receive(&self.stream, context))?;
            } else {
                filled = ready!(reading.poll_receive_into(bytes, self, context))?;
            }
        }
        Poll::Ready(Ok(filled))
    }

    /// Encrypts some of `parts` and resolves when the socket has taken them. A call after one that was pending resolves with
    /// what that one has encrypted.
    pub(super) fn poll_write(
        &self,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Writing { sealer, out, sealed } = &mut *self.writing.borrow_mut();
        if *sealed == 0 {
            let Some(sealer) = sealer else {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            };
            *sealed = sealer.seal(parts, SEND_BYTES, &mut out.bytes).map_err(io::Error::other)?;
        }
        ready!(out.poll_flush(&self.stream, context))?;
        Poll::Ready(Ok(std::mem::take(sealed)))
    }

    fn poll_flush(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writing.borrow_mut().out.poll_flush(&self.stream, context)
    }

    pub(super) fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.stream.peer_addr()
    }

    pub(super) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.stream.local_addr()
    }
}

/// Ends a direction, while no write is under way. The peer is told that the stream ends here; if the socket has no room for
/// that, a task of its own sends it.
pub(super) fn shutdown(socket: &Rc<Socket>, how: Shutdown) -> io::Result<()> {
    if how != Shutdown::Write {
        socket.reading.borrow_mut().is_over = true;
    }
    if how == Shutdown::Read {
        return socket.stream.shutdown(how);
    }
    let Writing { sealer, out, .. } = &mut *socket.writing.borrow_mut();
    if let Some(sealer) = sealer.take() {
        sealer.close(&mut out.bytes).map_err(io::Error::other)?;
    }
    let told = out.poll_flush(&socket.stream, &mut Context::from_waker(Waker::noop()));
    if told.is_ready() || how == Shutdown::Both {
        return socket.stream.shutdown(how);
    }
    let socket = Rc::clone(socket);
    spawn(async move {
        // Whatever comes first: the peer makes room, has gone, or takes too long.
        let told = poll_fn(|context| socket.poll_flush(context));
        time::timeout(SECURE_TIME_MAX, told).await.ok();
        socket.stream.shutdown(how).ok();
    })
    .detach(); // ends after SECURE_TIME_MAX
    Ok(())
}

impl Reading {
    /// Moves decrypted data into `bytes`. Returns how much.
    fn take(&mut self, bytes: &mut [u8]) -> usize {
        let count = self.data.len().min(bytes.len());
        bytes[..count].copy_from_slice(&self.received[self.data.start..][..count]);
        self.data.start += count;
        count
    }

    /// Decrypts the next record, if it is there. All data of the last one was taken.
    fn open(&mut self, writing: &RefCell<Writing>) -> io::Result<bool> {
        let received = &mut self.received[self.start..self.end];
        let Some((len, content)) = self.opener.open(received, 0).map_err(io::Error::other)? else {
            return Ok(false);
        };
        self.data = self.start..self.start + self.obey(&content, writing)?;
        self.start += len;
        Ok(true)
    }

    /// Does what a record says. Returns how much data it has.
    fn obey(&mut self, content: &Content, writing: &RefCell<Writing>) -> io::Result<usize> {
        match content {
            Content::Data(count) => return Ok(*count),
            Content::KeyChanged { wants_ours: true } => {
                let Writing { sealer, out, .. } = &mut *writing.borrow_mut();
                if let Some(sealer) = sealer {
                    // Sent with the next write.
                    sealer.renew_key(&mut out.bytes).map_err(io::Error::other)?;
                }
            }
            Content::KeyChanged { wants_ours: false } => {}
            Content::Closed => self.is_over = true,
        }
        Ok(0)
    }

    /// Receives into `bytes` and decrypts there. Returns how much data that is: maybe none yet. What is left, less than a record,
    /// waits in `received`.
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
            return Poll::Ready(self.ended().map(|()| 0));
        }
        // An error leaves a record behind that is none, so that each further call fails as well.
        self.received[..HEADER_BYTES].fill(0);
        (self.start, self.end) = (0, HEADER_BYTES);
        let (mut filled, mut next, end) = (0, 0, rest + count);
        while !self.is_over {
            let opened = self.opener.open(&mut bytes[filled..end], next - filled);
            let Some((len, record)) = opened.map_err(io::Error::other)? else { break };
            filled += self.obey(&record, &socket.writing)?;
            next += len;
        }
        self.end = if self.is_over { 0 } else { end - next };
        self.received[..self.end].copy_from_slice(&bytes[next..next + self.end]);
        Poll::Ready(Ok(filled))
    }

    /// The socket gives nothing more.
    fn ended(&mut self) -> io::Result<()> {
        self.is_over |= !self.must_close;
        if self.is_over {
            return Ok(());
        }
        let text = "the connection was cut: the peer has not closed it";
        Err(io::Error::new(io::ErrorKind::UnexpectedEof, text))
    }

    /// Receives more of a record that is not there to its end.
    fn poll_receive(
        &mut self,
        socket: &body::Stream,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        self.received.copy_within(self.start..self.end, 0);
        (self.start, self.end) = (0, self.end - self.start);
        match ready!(socket.poll_read(context, &mut self.received[self.end..]))? {
            0 => Poll::Ready(self.ended()),
            count => {
                self.end += count;
                Poll::Ready(Ok(()))
            }
        }
    }
}

impl Outgoing {
    /// Has the socket take everything.
    fn poll_flush(
        &mut self,
        socket: &body::Stream,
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

/// The error of a connection that could not be encrypted, in terms of the two nodes.
fn explain(address: SocketAddr, identity: &NodeIdentity, error: &io::Error) -> IoError {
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
        Some(Error::InvalidMessage(_)) => {
            failed(IoErrorKind::Other, "does not speak TLS: is it the port for nodes?")
        }
        Some(error) => failed(IoErrorKind::Other, &format!("and this node do not agree: {error}")),
    }
}
