//! The task that receives a connection's requests and passes them to the [service].
//!
//! An append is copied directly from the receive buffer into the partition's write group buffer. If the write group
//! buffer is full, the reader briefly stops reading its socket, which applies backpressure to the client.

use std::rc::Rc;

use pyralog_runtime::limits::RECEIVE_BYTES;
use pyralog_runtime::net::ReadHalf;
use pyralog_runtime::net::receive::{GROWTH_BYTES, ReceiveBuffer};
use pyralog_runtime::{time, yield_if_needed};
use pyralog_wire::ErrorCode;
use pyralog_wire::limits::{HEADER_BYTES, HELLO_BODY_BYTES_MAX};
use pyralog_wire::server::{Admitted, ServerStep};

use crate::admission::BudgetReservation;
use crate::connection::{CloseState, Connection, run_until_interrupted};
use crate::limits::{APPEND_WAIT, LINGER, STOP_WAIT};
use crate::metrics::Counter;
use crate::service::{self, PendingRequest, busy, relay};
use crate::shard::Shard;

const _: () = assert!(RECEIVE_BYTES > HELLO_BODY_BYTES_MAX as usize + HEADER_BYTES);

/// The state of a connection's reader task.
struct Reader {
    shard: Rc<Shard>,
    connection: Rc<Connection>,
    buffer: ReceiveBuffer,
    /// The memory budget for the part of the receive buffer that exceeds its default size.
    growth: Option<BudgetReservation>,
    /// The payload bytes of a rejected request that are still to be received and discarded.
    skip: usize,
}

/// Receives requests until the client stops sending or the connection ends, and then finishes the connection.
pub(crate) async fn run(shard: Rc<Shard>, connection: Rc<Connection>, mut socket: ReadHalf) {
    let mut reader =
        Reader { shard, connection, buffer: ReceiveBuffer::default(), growth: None, skip: 0 };
    let mut at_least = 1;
    loop {
        if !reader.receive(&mut socket, at_least).await {
            break;
        }
        match reader.process_frames().await {
            Some(needed) => at_least = needed,
            None => break,
        }
    }
    reader.connection.finish();
    linger(&reader.connection, &mut socket).await;
}

/// Reads and discards further input, because closing a socket with unread bytes would destroy the responses in transit.
/// Ends when the client closes the connection, or once [`LINGER`] has passed since the last response was sent.
async fn linger(connection: &Connection, socket: &mut ReadHalf) {
    let mut scratch = [0; 4096];
    let mut deadline = None;
    loop {
        let nudged = connection.nudged();
        if connection.end() == CloseState::Aborted && deadline.is_none() {
            deadline = Some(time::now() + LINGER);
        }
        let until = deadline.unwrap_or_else(|| time::now() + STOP_WAIT);
        let receiving = time::timeout_at(until, socket.read(&mut scratch));
        match run_until_interrupted(nudged, receiving).await {
            None | Some(Ok(Ok(1..))) => {}
            Some(Ok(Ok(0) | Err(_)) | Err(_)) => return,
        }
    }
}

impl Reader {
    /// Receives some bytes. Returns false if no more will arrive.
    async fn receive(&mut self, socket: &mut ReadHalf, at_least: usize) -> bool {
        loop {
            let nudged = self.connection.nudged();
            if self.connection.end() != CloseState::Open {
                return false;
            }
            self.shrink_if_due();
            let received =
                run_until_interrupted(nudged, socket.read(self.buffer.room(at_least))).await;
            match received {
                None => {}
                Some(Ok(0)) => {
                    if !self.buffer.filled().is_empty() || self.skip > 0 {
                        self.shard.metrics.add(Counter::ConnectionsFailed, 1);
                        tracing::debug!(
                            peer = self.connection.peer(),
                            "the client disconnected in the middle of a frame"
                        );
                    }
                    return false;
                }
                Some(Ok(count)) => {
                    self.buffer.received(count);
                    self.connection.note_received(time::now());
                    return true;
                }
                Some(Err(error)) => {
                    tracing::debug!(peer = self.connection.peer(), %error, "the connection broke");
                    self.connection.close_immediately();
                    return false;
                }
            }
        }
    }

    fn shrink_if_due(&mut self) {
        let asked = self.connection.take_shrink();
        if self.buffer.should_shrink() || (asked && self.buffer.may_shrink()) {
            self.buffer.shrink();
            self.growth = None;
            self.connection.note_grown(false);
        }
    }

    /// Executes every complete frame in the buffer. Returns the number of bytes that the buffer must contain before
    /// processing can continue, or `None` if the connection accepts no more requests.
    async fn process_frames(&mut self) -> Option<usize> {
        loop {
            if self.connection.end() != CloseState::Open {
                return None;
            }
            if self.skip > 0 {
                let skipped = self.skip.min(self.buffer.filled().len());
                self.buffer.consume(skipped);
                self.skip -= skipped;
            }
            match self.connection.receive(self.buffer.filled()) {
                ServerStep::NeedMore { at_least } => {
                    self.connection.note_partial(!self.buffer.filled().is_empty());
                    if self.buffer.fits(at_least) {
                        return Some(at_least);
                    }
                    if let Some(needed) = self.grow(at_least).await {
                        return Some(needed);
                    }
                }
                ServerStep::Pause => self.pause().await,
                ServerStep::Consumed(count) => self.buffer.consume(count),
                ServerStep::Hello { hello, consumed } => {
                    self.buffer.consume(consumed);
                    let welcome = self.shard.welcome(self.connection.port());
                    self.connection.welcome(&hello, welcome);
                }
                ServerStep::Request { admitted, payload, consumed } => {
                    self.connection.note_partial(false);
                    let pending = self.pending(&admitted);
                    if !self.connection.allows_request(admitted.request.kind()) {
                        pending.refuse(ErrorCode::NodesOnly);
                    } else if relay::is_relay_request(&self.connection, &admitted.request) {
                        relay::handle_relay_request(
                            &self.connection,
                            pending,
                            admitted.request,
                            payload,
                        );
                    } else {
                        service::handle_request(pending, admitted.request, payload).await;
                    }
                    self.buffer.consume(consumed);
                }
                ServerStep::Close => {
                    self.shard.metrics.add(Counter::ConnectionsFailed, 1);
                    return None;
                }
            }
            yield_if_needed().await;
        }
    }

    fn pending(&self, admitted: &Admitted) -> PendingRequest {
        let caller = Rc::<Connection>::clone(&self.connection);
        let (number, kind) = (admitted.token.get(), admitted.request.kind());
        PendingRequest::new(&self.shard, caller, number, kind)
    }

    /// Waits until the protocol state machine accepts requests again, or the connection ends.
    async fn pause(&self) {
        loop {
            let relief = self.connection.relief();
            if self.connection.may_read() || self.connection.end() != CloseState::Open {
                return;
            }
            relief.await;
        }
    }

    /// Grows the buffer for a frame of `len` bytes and returns `len`. If the core has no memory budget left, rejects
    /// the request, arranges to skip its payload, and returns `None` so that the caller continues.
    async fn grow(&mut self, len: usize) -> Option<usize> {
        // An unauthenticated client must not use memory that other clients need.
        if let Some(error) = self.connection.needs_login(&self.shard) {
            self.connection.fail(&error);
            return None;
        }
        let size = len.next_multiple_of(GROWTH_BYTES);
        let growth = (size - RECEIVE_BYTES) as u64;
        let taken =
            self.shard.wait_for(APPEND_WAIT, || self.shard.in_flight.try_take(growth)).await;
        if let Some(hold) = taken {
            self.buffer.grow(size);
            self.growth = Some(hold);
            self.connection.note_grown(true);
            return Some(len);
        }
        match self.connection.receive_head(self.buffer.filled()) {
            ServerStep::Request { admitted, consumed, .. } => {
                self.skip = admitted.payload_len as usize;
                let text = "the core has no memory left for a request of this size";
                self.pending(&admitted).refuse(busy(text));
                self.buffer.consume(consumed);
            }
            ServerStep::Consumed(count) => self.buffer.consume(count),
            ServerStep::Pause => self.pause().await,
            // Even the frame's header and body, without the payload, do not fit in the buffer, so the request cannot be
            // identified and skipped.
            ServerStep::NeedMore { .. } | ServerStep::Hello { .. } | ServerStep::Close => {
                self.connection.fail(&ErrorCode::Busy.into());
            }
        }
        None
    }
}
