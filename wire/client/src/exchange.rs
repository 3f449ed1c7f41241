//! A state machine without I/O that tracks the requests of one connection from submission to response.
//!
//! The caller owns the socket. To send, it submits requests while [`Exchange::takes`] returns `true`, writes the bytes
//! from [`Outbox::slices`] to the socket, and reports the written bytes with [`Exchange::wrote`]. To receive, it reads
//! from the socket into [`Exchange::space`], reports the bytes with [`Exchange::received`], and gets the decoded
//! messages from [`Exchange::step`]. `R` is the handle that the caller needs to deliver the result of a request.
//!
//! The result of each request is reported exactly once: by [`Got::Reply`], by [`Refused`], or by
//! [`Exchange::end`], which also reports whether the request was completely written.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::Arc;

use hashbrown::HashMap;
use pyralog_formats::batch::Buffer;
use pyralog_wire::client::{ClientConnection, ConnectionError, SendError};
use pyralog_wire::message::{Ping, Reply, Welcome};
use pyralog_wire::{Correlation, ErrorCode, ErrorReply, Request};

use crate::limits::LINK_UNWRITTEN_FRAMES_MAX;
use crate::receive::{Receiver, Step};

/// A request to send over a connection.
#[derive(Debug)]
pub(crate) struct Outgoing<R> {
    /// The request message.
    pub(crate) request: Request,
    /// The batches of an append.
    pub(crate) payload: Option<Arc<Vec<u8>>>,
    /// The handle that receives the result.
    pub(crate) reply_to: R,
}

/// The server's response and its payload.
#[derive(Debug)]
pub struct ReceivedReply {
    /// The response message.
    pub reply: Reply,
    /// The payload, such as the batches of a fetch.
    pub payload: Option<Buffer>,
}

/// The result of decoding the received bytes.
#[derive(Debug)]
pub(crate) enum Got<R> {
    /// More bytes are needed to complete the next message.
    More,
    /// The handshake is complete, and requests can be submitted.
    Welcome(Welcome),
    /// A response arrived. The handle is `None` for requests that the exchange sent itself.
    Reply(Option<R>, ReceivedReply),
}

/// A request that was rejected without being sent, because it does not fit in a frame that this server accepts.
#[derive(Debug)]
pub(crate) struct Refused<R> {
    /// The handle that receives the error.
    pub(crate) reply_to: R,
    /// The error that the server would have returned.
    pub(crate) reply: ErrorReply,
}

/// The status of a request whose connection closed before the response arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The request was not completely written to the socket. The server cannot have executed it, because it ignores
    /// partial frames.
    Unsent,
    /// The server may have received the request, or may still receive it.
    Lost,
}

/// A frame that is being written.
#[derive(Debug)]
struct Frame {
    correlation: Option<Correlation>,
    head: Vec<u8>,
    payload: Option<Arc<Vec<u8>>>,
    written: usize,
}

impl Frame {
    /// Returns the unwritten parts of the header and the payload.
    fn parts(&self) -> (&[u8], &[u8]) {
        let payload = self.payload.as_ref().map_or(&[][..], |payload| payload.as_slice());
        let in_head = self.written.min(self.head.len());
        (&self.head[in_head..], &payload[self.written - in_head..])
    }
}

/// The frames that are not yet completely written, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    frames: VecDeque<Frame>,
}

impl Outbox {
    /// Returns whether there is nothing to write.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Fills `slices` with the next bytes to write, and returns the number of slices filled. It fills at least one
    /// unless the outbox or `slices` is empty.
    pub(crate) fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut used = 0;
        for frame in &self.frames {
            let (head, payload) = frame.parts();
            for part in [head, payload] {
                if used < slices.len() && !part.is_empty() {
                    slices[used] = IoSlice::new(part);
                    used += 1;
                }
            }
        }
        used
    }

    fn wrote(&mut self, mut written: usize) {
        while written > 0 {
            let frame = self.frames.front_mut().expect("the written bytes came from the outbox");
            let (head, payload) = frame.parts();
            let left = head.len() + payload.len();
            frame.written += written.min(left);
            written -= written.min(left);
            if frame.parts() == (&[], &[]) {
                self.frames.pop_front();
            }
        }
    }
}

/// The state machine of one connection. Invariant: every accepted request without a response is in `awaiting_credit` or
/// `pending`.
#[derive(Debug)]
pub(crate) struct Exchange<R> {
    machine: ClientConnection,
    receiver: Receiver,
    outbox: Outbox,
    /// The handles of the requests that await a response. The handle is `None` for the exchange's own requests.
    pending: HashMap<Correlation, Option<R>>,
    /// A request that is waiting for credit.
    awaiting_credit: Option<Outgoing<Option<R>>>,
    /// Whether a request was sent since the last tick.
    sent_since_tick: bool,
}

impl<R> Exchange<R> {
    /// Creates the exchange for a new connection of the program `name`, with the `Hello` message already in the outbox.
    #[must_use]
    pub(crate) fn new(name: &str) -> Self {
        let mut machine = ClientConnection::new(name, env!("CARGO_PKG_VERSION"));
        let mut hello = Vec::new();
        machine.hello(&mut hello);
        let hello = Frame { correlation: None, head: hello, payload: None, written: 0 };
        Self {
            machine,
            receiver: Receiver::new(),
            outbox: Outbox { frames: VecDeque::from([hello]) },
            pending: HashMap::new(),
            awaiting_credit: None,
            sent_since_tick: false,
        }
    }

    /// Returns the frames that are waiting to be written.
    #[must_use]
    pub(crate) const fn outbox(&self) -> &Outbox {
        &self.outbox
    }

    /// Returns whether every request has received its response.
    #[must_use]
    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_empty() && self.awaiting_credit.is_none()
    }

    /// Returns whether the exchange can accept a request now.
    #[must_use]
    pub(crate) fn takes(&self) -> bool {
        self.awaiting_credit.is_none() && self.has_room()
    }

    /// Submits a request after the handshake. Requests are sent in the order of the calls, as soon as there is credit
    /// for them.
    ///
    /// # Errors
    /// Fails without sending the request if it exceeds what the server accepts.
    ///
    /// # Panics
    /// Panics if the exchange cannot accept a request now; see [`Exchange::takes`].
    pub(crate) fn hand(&mut self, outgoing: Outgoing<R>) -> Result<(), Refused<R>> {
        assert!(self.takes(), "a request is already waiting for credit, or the outbox is full");
        let Outgoing { request, payload, reply_to } = outgoing;
        self.send(Outgoing { request, payload, reply_to: Some(reply_to) })
    }

    /// Sends the request that is waiting for credit, if there is one and credit is now available. Call this after
    /// responses have arrived or frames have been written.
    ///
    /// # Errors
    /// Fails like [`Exchange::hand`].
    pub(crate) fn resume(&mut self) -> Result<(), Refused<R>> {
        match self.awaiting_credit.take() {
            Some(held) if self.has_room() => self.send(held),
            held => {
                self.awaiting_credit = held;
                Ok(())
            }
        }
    }

    /// Queues a keepalive ping if nothing was sent since the last tick. Call this at intervals of a third of the
    /// server's idle timeout.
    pub(crate) fn tick(&mut self) {
        if !std::mem::take(&mut self.sent_since_tick) {
            self.ask_for_life();
        }
    }

    /// Queues a ping, which is sent as soon as there is credit.
    pub(crate) fn ask_for_life(&mut self) {
        if self.awaiting_credit.is_none() {
            let request = Request::Ping(Ping { token: 0 });
            self.awaiting_credit = Some(Outgoing { request, payload: None, reply_to: None });
        }
    }

    /// Returns whether a request is waiting for credit.
    #[must_use]
    pub(crate) const fn waits(&self) -> bool {
        self.awaiting_credit.is_some()
    }

    /// Records that `count` bytes of the outbox were written.
    ///
    /// # Panics
    /// Panics if the outbox holds fewer than `count` bytes.
    pub(crate) fn wrote(&mut self, count: usize) {
        self.outbox.wrote(count);
    }

    /// Returns the buffer for the next read from the socket. It is never empty.
    pub(crate) fn space(&mut self) -> &mut [u8] {
        self.receiver.space()
    }

    /// Notifies the exchange that `count` bytes were read into [`Exchange::space`]. Afterwards, call [`Exchange::step`]
    /// until it returns `Got::More`.
    pub(crate) fn received(&mut self, count: usize) {
        self.receiver.received(count);
    }

    /// Decodes the next message from the bytes received so far.
    ///
    /// # Errors
    /// Fails if the connection is no longer usable.
    pub(crate) fn step(&mut self) -> Result<Got<R>, ConnectionError> {
        Ok(match self.receiver.next(&mut self.machine)? {
            Step::More => Got::More,
            Step::Welcome(welcome) => Got::Welcome(welcome),
            Step::Reply { correlation, reply, payload } => {
                // `ClientConnection` accepts only correlation ids that it issued itself.
                let reply_to = self.pending.remove(&correlation).flatten();
                Got::Reply(reply_to, ReceivedReply { reply, payload })
            }
        })
    }

    /// Returns the response whose payload is still being received, and its handle. The response already contains the
    /// offset at which its records end.
    pub(crate) fn incoming(&mut self) -> Option<(&mut R, &Reply)> {
        let (correlation, reply) = self.receiver.incoming()?;
        let reply_to = self.pending.get_mut(&correlation)?.as_mut()?;
        Some((reply_to, reply))
    }

    /// Closes the exchange. Returns the status of every request without a response, in the order in which the
    /// requesters must be notified.
    #[must_use]
    pub(crate) fn end(mut self) -> Vec<(R, Fate)> {
        let mut fates = Vec::with_capacity(self.pending.len() + 1);
        for frame in &self.outbox.frames {
            if let Some(correlation) = frame.correlation
                && let Some(Some(reply_to)) = self.pending.remove(&correlation)
            {
                fates.push((reply_to, Fate::Unsent));
            }
        }
        let mut lost: Vec<_> = self.pending.drain().collect();
        lost.sort_unstable_by_key(|(correlation, _)| *correlation);
        let lost = lost.into_iter().filter_map(|(_, reply_to)| reply_to);
        fates.extend(lost.map(|reply_to| (reply_to, Fate::Lost)));
        let held = self.awaiting_credit.and_then(|held| held.reply_to);
        fates.extend(held.map(|reply_to| (reply_to, Fate::Unsent)));
        fates
    }

    fn has_room(&self) -> bool {
        self.outbox.frames.len() < LINK_UNWRITTEN_FRAMES_MAX
    }

    fn send(&mut self, outgoing: Outgoing<Option<R>>) -> Result<(), Refused<R>> {
        let payload = outgoing.payload.as_ref().map_or(0, |payload| payload.len());
        let payload =
            u32::try_from(payload).expect("the batches of one request are at most 16 MiB");
        let mut head = Vec::with_capacity(128);
        match self.machine.send(&outgoing.request, payload, &mut head) {
            Ok(correlation) => {
                self.sent_since_tick = true;
                self.pending.insert(correlation, outgoing.reply_to);
                self.outbox.frames.push_back(Frame {
                    correlation: Some(correlation),
                    head,
                    payload: outgoing.payload,
                    written: 0,
                });
            }
            Err(SendError::NoCredit) => self.awaiting_credit = Some(outgoing),
            Err(error) => {
                if let Some(reply_to) = outgoing.reply_to {
                    let code = match error {
                        SendError::NeedsVersion { .. } => ErrorCode::UnsupportedVersion,
                        _ => ErrorCode::FrameTooLarge,
                    };
                    let reply = ErrorReply::new(code, error.to_string());
                    return Err(Refused { reply_to, reply });
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
