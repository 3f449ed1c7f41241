//! One connection to a core of another node, and the calls over it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select;
use pyralog_runtime::buffer::Slice;
use pyralog_runtime::channel::{Event, Listener, OnceSender, oneshot};
use pyralog_runtime::net::outbox::{Outbox, OutboxChunk, SEND_CHUNKS};
use pyralog_runtime::net::receive::{GROWTH_BYTES, ReceiveBuffer};
use pyralog_runtime::net::{ReadHalf, Shutdown, Stream, WriteHalf};
use pyralog_runtime::time;
use pyralog_wire::client::{ClientConnection, ClientStep, SendError};
use pyralog_wire::message::{Ping, Reply};
use pyralog_wire::{Correlation, ErrorCode, ErrorReply, Request};

use super::{LinkError, LinkReply};

type Outcome = Result<LinkReply, LinkError>;

/// A connection to one core of another node, with its queued and in-flight calls.
#[derive(Debug, Default)]
pub(super) struct Link {
    state: RefCell<State>,
    /// Notified when there is data to send.
    outgoing: Event,
    closed: Event,
    /// The number of successful reads from the socket.
    received: Cell<u64>,
}

#[derive(Debug, Default)]
struct State {
    /// The protocol state machine, set once the connection is open.
    machine: Option<ClientConnection>,
    outbox: Outbox<()>,
    /// The calls that were not sent yet, in order.
    waiting: BTreeMap<u64, WaitingCall>,
    calls: u64,
    /// The callers that wait for the response to a sent request.
    sent: BTreeMap<Correlation, OnceSender<Outcome>>,
}

#[derive(Debug)]
struct WaitingCall {
    request: Request,
    payload: Vec<Slice>,
    sender: OnceSender<Outcome>,
}

/// A guard that removes an unsent call from the queue when its caller is dropped.
struct QueuedCallGuard<'a>(&'a Link, u64);

impl Drop for QueuedCallGuard<'_> {
    fn drop(&mut self) {
        let call = self.0.state.borrow_mut().waiting.remove(&self.1);
        drop(call);
    }
}

impl Link {
    /// Queues a request, and waits for the response.
    pub(super) async fn call(&self, request: Request, payload: Vec<Slice>) -> Outcome {
        let (sender, receiver) = oneshot();
        let number = self.enqueue(WaitingCall { request, payload, sender });
        let _forgotten = QueuedCallGuard(self, number);
        self.send();
        receiver
            .await
            .unwrap_or_else(|_dropped| Err(LinkError::Lost("the core is shutting down".into())))
    }

    fn enqueue(&self, call: WaitingCall) -> u64 {
        let mut state = self.state.borrow_mut();
        let number = state.calls;
        state.calls += 1;
        state.waiting.insert(number, call);
        number
    }

    /// Sends as many queued calls as the credit allows.
    fn send(&self) {
        let mut state = self.state.borrow_mut();
        let State { machine: Some(machine), outbox, waiting, sent, .. } = &mut *state else {
            return;
        };
        let mut refused = Vec::new();
        while let Some(first) = waiting.first_entry() {
            let payload = first.get().payload.iter().map(|slice| slice.len()).sum::<usize>();
            let payload = u32::try_from(payload).unwrap_or(u32::MAX);
            match machine.send(&first.get().request, payload, outbox.tail()) {
                Ok(correlation) => {
                    let call = first.remove();
                    outbox.push_slices(call.payload);
                    sent.insert(correlation, call.sender);
                }
                Err(SendError::NoCredit | SendError::NotOpen) => break,
                Err(error) => refused.push((first.remove().sender, error.to_string())),
            }
        }
        drop(state);
        self.outgoing.notify_all();
        for (sender, problem) in refused {
            let error = ErrorReply::new(ErrorCode::InvalidRequest, problem);
            sender.send(Err(LinkError::Refused(error))).ok(); // An error means that the call was dropped.
        }
    }

    /// Carries calls until the connection ends, and returns the reason why it ended.
    pub(super) async fn serve(
        &self,
        machine: ClientConnection,
        stream: Stream,
        silence: Duration,
    ) -> String {
        self.state.borrow_mut().machine = Some(machine);
        self.send();
        let (mut read, mut write) = stream.split();
        let working = async {
            let receiving = async {
                let Err(problem) = self.receive(&mut read).await;
                problem
            };
            select(pin!(receiving), pin!(self.write(&mut write))).await.factor_first().0
        };
        let watching = async {
            self.watch(silence).await;
            "the node does not respond".to_owned()
        };
        let problem = select(pin!(working), pin!(watching)).await.factor_first().0;
        write.shutdown(Shutdown::Write).ok(); // An error means that the connection is already broken.
        problem
    }

    /// Closes the connection, or abandons the attempt to open it.
    pub(super) fn close_connection(&self) {
        self.closed.notify_all();
    }

    /// Resolves when [`Self::close_connection`] is called.
    pub(super) fn closed(&self) -> Listener {
        self.closed.listen()
    }

    /// Returns whether any data arrived after the handshake.
    pub(super) fn has_answered(&self) -> bool {
        self.received.get() > 0
    }

    /// Returns whether no call is queued or in flight.
    pub(super) fn is_idle(&self) -> bool {
        let state = self.state.borrow();
        state.waiting.is_empty() && state.sent.is_empty()
    }

    /// Fails all calls.
    pub(super) fn end(&self, problem: &str) {
        let State { waiting, sent, .. } = self.state.take();
        for sender in sent.into_values() {
            sender.send(Err(LinkError::Lost(problem.to_owned()))).ok(); // An error means that the call was dropped.
        }
        for call in waiting.into_values() {
            call.sender.send(Err(LinkError::Unreachable(problem.to_owned()))).ok(); // An error means that the call was dropped.
        }
    }

    async fn write(&self, socket: &mut WriteHalf) -> String {
        let mut pieces = Vec::with_capacity(SEND_CHUNKS);
        loop {
            let outgoing = self.outgoing.listen();
            self.state.borrow_mut().outbox.take(&mut pieces);
            if pieces.is_empty() {
                outgoing.await;
                continue;
            }
            let mut parts: [&[u8]; SEND_CHUNKS] = [&[]; SEND_CHUNKS];
            for (part, piece) in parts.iter_mut().zip(&pieces) {
                *part = piece.bytes();
            }
            if let Err(error) = socket.write_all_parts(&parts[..pieces.len()]).await {
                return error.to_string();
            }
            let mut state = self.state.borrow_mut();
            for piece in pieces.drain(..) {
                if let OutboxChunk::Bytes(bytes) = piece {
                    state.outbox.recycle(bytes);
                }
            }
        }
    }

    /// Receives responses until the connection ends.
    async fn receive(&self, socket: &mut ReadHalf) -> Result<Infallible, String> {
        let mut buffer = ReceiveBuffer::default();
        loop {
            let step = match &mut self.state.borrow_mut().machine {
                Some(machine) => machine.receive_head(buffer.filled()),
                None => return Err("the link was closed".to_owned()),
            };
            match step {
                ClientStep::NeedMore { at_least } => {
                    if buffer.has_small_frames_only() {
                        buffer.try_shrink();
                    }
                    if !buffer.fits(at_least) {
                        buffer.grow(at_least.next_multiple_of(GROWTH_BYTES)); // At most one message body.
                    }
                    let count = self.read(socket, buffer.room(at_least)).await?;
                    buffer.received(count);
                }
                ClientStep::Reply { correlation, reply, payload_len, consumed, .. } => {
                    buffer.consume(consumed);
                    let is_wanted = self.is_wanted(correlation);
                    let len = payload_len as usize;
                    let payload = self.payload(socket, &mut buffer, len, is_wanted).await?;
                    self.complete_call(correlation, reply, payload);
                }
                ClientStep::Failed(error) => return Err(error.to_string()),
                ClientStep::Welcome { .. } => {
                    return Err("the node sent a second Welcome".to_owned());
                }
            }
        }
    }

    /// Reads the payload of a response, first from the buffer and then from the socket. Discards it unless `is_wanted`.
    async fn payload(
        &self,
        socket: &mut ReadHalf,
        buffer: &mut ReceiveBuffer,
        len: usize,
        is_wanted: bool,
    ) -> Result<Bytes, String> {
        let mut payload = vec![0; if is_wanted { len } else { 0 }];
        let mut at = 0;
        while at < len {
            let filled = buffer.filled();
            let count = filled.len().min(len - at);
            if count > 0 {
                if is_wanted {
                    payload[at..at + count].copy_from_slice(&filled[..count]);
                }
                buffer.consume(count);
                at += count;
            } else if is_wanted {
                at += self.read(socket, &mut payload[at..]).await?;
            } else {
                let count = self.read(socket, buffer.room(1)).await?;
                buffer.received(count);
            }
        }
        Ok(payload.into())
    }

    async fn read(&self, socket: &mut ReadHalf, bytes: &mut [u8]) -> Result<usize, String> {
        match socket.read(bytes).await {
            Ok(0) => Err("the node closed the connection".to_owned()),
            Ok(count) => {
                self.received.set(self.received.get() + 1);
                Ok(count)
            }
            Err(error) => Err(error.to_string()),
        }
    }

    fn is_wanted(&self, correlation: Correlation) -> bool {
        self.state.borrow().sent.get(&correlation).is_some_and(|sender| !sender.is_closed())
    }

    fn complete_call(&self, correlation: Correlation, reply: Reply, payload: Bytes) {
        let sender = self.state.borrow_mut().sent.remove(&correlation);
        let outcome = match reply {
            Reply::Done(response) => Ok(LinkReply { response, payload }),
            Reply::Refused(error) => Err(LinkError::Refused(error)),
        };
        if let Some(sender) = sender {
            sender.send(outcome).ok(); // An error means that the call was dropped.
        }
        self.send();
    }

    /// Resolves when the other node seems dead. If requests are outstanding and the node sends nothing for `silence`,
    /// it is pinged. It seems dead if it then sends nothing for another `silence`. Without this check, calls to a host
    /// that has lost power would never end.
    async fn watch(&self, silence: Duration) {
        let mut was_asked = false;
        loop {
            let before = self.received.get();
            time::sleep(silence).await;
            let mut state = self.state.borrow_mut();
            if state.sent.is_empty() && !was_asked || self.received.get() != before {
                was_asked = false;
                continue;
            }
            if was_asked {
                return;
            }
            let State { machine, outbox, .. } = &mut *state;
            if let Some(machine) = machine {
                // Sending the ping fails if there is no credit. In that case many responses are already outstanding,
                // and their absence alone shows that the node is unresponsive.
                machine.send(&Ping { token: 0 }.into(), 0, outbox.tail()).ok();
            }
            was_asked = true;
            drop(state);
            self.outgoing.notify_all();
        }
    }
}
