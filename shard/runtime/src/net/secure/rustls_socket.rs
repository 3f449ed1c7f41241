//! An encrypted connection that uses the record layer of rustls. All TLS connections from clients use it.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, IoSlice, Read, Write};
use std::net::Shutdown;
use std::ops::Range;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use rustls::Connection;
use rustls::pki_types::CertificateDer;

use super::{HANDSHAKE_BYTES_MAX, RECEIVE_BYTES, SEND_BYTES, shutdown_after_flush};
use crate::backend;

/// An encrypted connection, shared by the tasks of both halves. No borrow is held across polls.
///
/// Only the writing task sends, because the socket has one waker per direction. If rustls produces a TLS record during
/// a read, such as a key update, that record is sent with the next write.
pub(in crate::net) struct RustlsSocket {
    pub(in crate::net) stream: backend::Stream,
    /// The verified certificate with which the peer authenticated.
    pub(super) certificate: Option<CertificateDer<'static>>,
    state: RefCell<State>,
}

struct State {
    tls: Connection,
    /// Bytes received from the socket. They are buffered because rustls accepts only 4 KiB at a time, and socket reads
    /// of that size would cost too many system calls.
    received: Vec<u8>,
    /// The range in `received` that rustls has not accepted yet.
    unread: Range<usize>,
    /// Number of plaintext bytes that a pending write has encrypted but not yet reported as written.
    encrypted: usize,
    /// Whether `close_notify` was queued.
    is_closed: bool,
}

impl RustlsSocket {
    /// Performs the TLS handshake. `first` holds the bytes already read from the stream.
    pub(super) async fn handshake(
        stream: backend::Stream,
        mut tls: Connection,
        first: &[u8],
    ) -> io::Result<Self> {
        tls.set_buffer_limit(Some(SEND_BYTES));
        let (mut received, unread) = (vec![0; RECEIVE_BYTES], 0..first.len());
        received[..first.len()].copy_from_slice(first);
        let mut state = State { tls, received, unread, encrypted: 0, is_closed: false };
        let mut total = 0;
        loop {
            let processed = state.process();
            let sent = poll_fn(|context| state.poll_flush(&stream, context)).await;
            // A handshake error takes precedence over a failure to send its alert to a disconnected peer.
            total += processed?;
            sent?;
            if !state.tls.is_handshaking() {
                let certificate = state.tls.peer_certificates().and_then(<[_]>::first).cloned();
                return Ok(Self { stream, certificate, state: RefCell::new(state) });
            }
            if total > HANDSHAKE_BYTES_MAX {
                return Err(io::Error::other(
                    "the peer sent too much data during the TLS handshake",
                ));
            }
            if state.unread.is_empty()
                && poll_fn(|context| state.poll_receive(&stream, context)).await? == 0
            {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Reads decrypted data. The end of the TCP stream counts as a clean end of the TLS stream, because many clients
    /// close without `close_notify`, and their protocols detect a truncated request.
    pub(in crate::net) fn poll_read(
        &self,
        context: &mut Context<'_>,
        bytes: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.state.borrow_mut();
        let mut filled = 0;
        while filled < bytes.len() {
            match state.tls.reader().read(&mut bytes[filled..]) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => {
                    return Poll::Ready(Err(error));
                }
                Err(_) if !state.unread.is_empty() => {
                    state.process()?;
                }
                Err(_) if filled > 0 => break,
                Err(_) => {
                    // If an earlier call failed, rustls returns that error again here, so a failed stream never appears
                    // to end cleanly.
                    state.process()?;
                    if ready!(state.poll_receive(&self.stream, context))? == 0 {
                        break;
                    }
                }
            }
        }
        Poll::Ready(Ok(filled))
    }

    /// Encrypts a prefix of `parts` and completes when the socket has accepted it. If the previous call returned
    /// `Pending`, this call ignores `parts` and finishes sending the bytes that the previous call encrypted.
    pub(in crate::net) fn poll_write(
        &self,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.state.borrow_mut();
        if state.encrypted == 0 {
            if state.is_closed {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }
            state.encrypted = state.tls.writer().write_vectored(parts)?;
        }
        ready!(state.poll_flush(&self.stream, context))?;
        Poll::Ready(Ok(std::mem::take(&mut state.encrypted)))
    }

    /// Shuts down a direction. No write may be in progress. Shutting down the write direction sends `close_notify`.
    pub(in crate::net) fn shutdown(self: &Rc<Self>, how: Shutdown) -> io::Result<()> {
        if how == Shutdown::Read {
            return self.stream.shutdown(how);
        }
        {
            let mut state = self.state.borrow_mut();
            state.is_closed = true;
            state.tls.send_close_notify();
        }
        let socket = Rc::clone(self);
        shutdown_after_flush(&self.stream, how, move |context| {
            socket.state.borrow_mut().poll_flush(&socket.stream, context)
        })
    }
}

impl State {
    /// Passes some unread bytes to rustls, and lets it process the complete records. Returns the number of bytes
    /// passed.
    fn process(&mut self) -> io::Result<usize> {
        let mut count = 0;
        // Skip empty input, because rustls would interpret it as the end of the stream.
        if !self.unread.is_empty() {
            count = self.tls.read_tls(&mut &self.received[self.unread.clone()])?;
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into()); // The peer has sent `close_notify`.
            }
            self.unread.start += count;
        }
        self.tls.process_new_packets().map_err(io::Error::other)?;
        Ok(count)
    }

    /// Refills the receive buffer, which must have no unread bytes. Returns 0 at the end of the stream.
    fn poll_receive(
        &mut self,
        stream: &backend::Stream,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let count = ready!(stream.poll_read(context, &mut self.received))?;
        self.unread = 0..count;
        Poll::Ready(Ok(count))
    }

    /// Writes all pending records to the socket.
    fn poll_flush(
        &mut self,
        stream: &backend::Stream,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while self.tls.wants_write() {
            match self.tls.write_tls(&mut PollWriter { stream, context }) {
                Ok(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Pending,
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// Adapts a socket to the [`Write`] trait that rustls expects. `WouldBlock` means that the task will be woken.
struct PollWriter<'a, 'w> {
    stream: &'a backend::Stream,
    context: &'a mut Context<'w>,
}

impl Write for PollWriter<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match self.stream.poll_write(self.context, parts) {
            Poll::Ready(written) => written,
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
