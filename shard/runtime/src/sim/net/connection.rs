//! A simulated TCP connection: two ends, and one lane (a queue of TCP segments) in each direction.
//!
//! ```text
//!             lane of the client: Syn .. Ack, Data, Data, Fin ->
//!  end of the client                                     end of the server
//!             <- lane of the server: SynAck .. Data, Data, Reset
//! ```
//!
//! An end communicates only through its lane, so the other end learns of an event only when a TCP segment arrives. It
//! learns nothing during a network partition or after the sender's host has lost power.

use rustix::io::Errno;

use super::endpoint::{End, State};
use super::lane::{Lane, Segment};
use super::network_state::{NetworkEvent, NetworkState, Token};
use crate::sim::faults::NetFault;
use crate::sim::trace::{NodeId, TraceKind};

/// Time in nanoseconds after which a sender stops retransmitting. A real kernel waits 15 minutes by default, but one
/// minute keeps simulated network partitions short.
const HELD_NANOS_MAX: u64 = 60_000_000_000;

/// Identifies one end of a connection, or the lane that this end sends on.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Side {
    /// The end that initiated the connection.
    Client,
    /// The end that accepted the connection.
    Server,
}

impl Side {
    pub(super) const BOTH: [Self; 2] = [Self::Client, Self::Server];

    pub(super) fn other(self) -> Self {
        match self {
            Self::Client => Self::Server,
            Self::Server => Self::Client,
        }
    }

    fn index(self) -> usize {
        match self {
            Self::Client => 0,
            Self::Server => 1,
        }
    }
}

/// A simulated TCP connection. See the module documentation.
#[derive(Debug)]
pub(super) struct Connection {
    /// The unique number of the connection, which is the same at both ends.
    pub(super) number: u64,
    ends: [End; 2],
    lanes: [Lane; 2],
    /// The scheduled timeout of the connection attempt.
    pub(super) deadline: Option<Token>,
}

impl Connection {
    pub(super) fn new(number: u64, client: End, server: End) -> Self {
        let lanes = [Lane::default(), Lane::default()];
        Self { number, ends: [client, server], lanes, deadline: None }
    }

    pub(super) fn end(&self, side: Side) -> &End {
        &self.ends[side.index()]
    }

    pub(super) fn end_mut(&mut self, side: Side) -> &mut End {
        &mut self.ends[side.index()]
    }

    pub(super) fn lane(&self, side: Side) -> &Lane {
        &self.lanes[side.index()]
    }

    pub(super) fn lane_mut(&mut self, side: Side) -> &mut Lane {
        &mut self.lanes[side.index()]
    }

    /// Returns the sending and the receiving node of a lane.
    pub(super) fn nodes(&self, side: Side) -> (NodeId, NodeId) {
        (self.end(side).node, self.end(side.other()).node)
    }

    /// Returns whether either end may still be used.
    pub(super) fn is_wanted(&self) -> bool {
        self.ends.iter().any(End::is_wanted)
    }

    /// Cancels all scheduled events.
    pub(super) fn cancel(&mut self, medium: &mut NetworkState) {
        medium.cancel(&mut self.deadline);
        for lane in &mut self.lanes {
            lane.cancel(medium);
        }
    }

    // Lanes.

    /// Sends a segment and returns its arrival time, or `None` if the network holds it back.
    pub(super) fn send(
        &mut self,
        medium: &mut NetworkState,
        side: Side,
        segment: Segment,
    ) -> Option<u64> {
        if self.lane(side).is_reset() {
            return None;
        }
        let (from, to) = self.nodes(side);
        let number = self.number;
        let delay = medium.delay_of_segment(from, to, number);
        let lane = self.lane_mut(side);
        let arrives = lane.push(segment, medium.now, delay);
        if lane.held {
            Self::note_held(medium, number, from, to);
            None
        } else if medium.is_blocked(from, to) {
            self.hold(medium, side);
            None
        } else {
            self.expect_arrival(medium, side);
            Some(arrives)
        }
    }

    /// Schedules the arrival of the first segment of a lane.
    pub(super) fn expect_arrival(&mut self, medium: &mut NetworkState, side: Side) {
        let number = self.number;
        let lane = self.lane_mut(side);
        if lane.held || lane.arrival.is_some() {
            return;
        }
        if let Some(at) = lane.first_arrival() {
            lane.arrival = Some(medium.schedule(at, number, NetworkEvent::Arrival(side)));
        }
    }

    fn note_held(medium: &mut NetworkState, number: u64, from: NodeId, to: NodeId) {
        // Record the fault only for a network partition. A host without power is reported as a different fault.
        if medium.is_cut(from, to) {
            medium.record_fault(NetFault::Held, from, Some(number));
        }
    }

    /// Delays the segments in one direction, because the network cannot deliver them. The sender retransmits until it
    /// times out.
    pub(super) fn hold(&mut self, medium: &mut NetworkState, side: Side) {
        let (number, (from, to)) = (self.number, self.nodes(side));
        let lane = self.lane_mut(side);
        if lane.held || lane.is_empty() {
            return;
        }
        lane.held = true;
        medium.cancel(&mut lane.arrival);
        let until = medium.now + HELD_NANOS_MAX;
        lane.timeout = Some(medium.schedule(until, number, NetworkEvent::RetransmitTimeout(side)));
        Self::note_held(medium, number, from, to);
    }

    /// Resumes delivery on a held lane, unless the lane is still blocked.
    pub(super) fn release(&mut self, medium: &mut NetworkState, side: Side) {
        let (from, to) = self.nodes(side);
        let now = medium.now;
        let lane = self.lane_mut(side);
        if !lane.held || medium.is_blocked(from, to) {
            return;
        }
        lane.held = false;
        medium.cancel(&mut lane.timeout);
        lane.restart(now, || medium.delay(from, to));
        self.expect_arrival(medium, side);
    }

    /// Discards all segments in a lane.
    pub(super) fn clear(&mut self, medium: &mut NetworkState, side: Side) {
        self.lane_mut(side).clear(medium);
        let receiver = self.end_mut(side.other());
        if matches!(receiver.state, State::SynReceived(_)) {
            // The lane was cleared, so the final ACK that the server is waiting for will never arrive.
            receiver.state = State::Closed;
        }
    }

    // Flow control.

    /// Returns how many more bytes a side may send before its send buffer and the peer's receive buffer are full.
    pub(super) fn room(&self, side: Side) -> usize {
        self.capacity(side).saturating_sub(self.lane(side).used)
    }

    fn capacity(&self, side: Side) -> usize {
        self.end(side).send_buffer + self.end(side.other()).receive_buffer
    }

    /// Records that `reader` has read `count` bytes. Like a kernel, this sends a window update only if the sender is
    /// waiting or a quarter of the window was read, so most reads cost nothing.
    pub(super) fn has_read(&mut self, medium: &mut NetworkState, reader: Side, count: usize) {
        let sender = reader.other();
        let quarter = self.capacity(sender) / 4;
        let lane = self.lane_mut(sender);
        lane.read += count;
        if lane.is_full || lane.read >= quarter {
            self.send_window_update(medium, sender);
        }
    }

    /// Sends a window update to `sender`.
    pub(super) fn send_window_update(&mut self, medium: &mut NetworkState, sender: Side) {
        // The window update travels in the opposite direction to the data.
        let (from, to) = self.nodes(sender.other());
        let number = self.number;
        let lane = self.lane_mut(sender);
        if lane.read == 0 || lane.credit.is_some() {
            return;
        }
        let wait = if medium.is_blocked(from, to) {
            HELD_NANOS_MAX
        } else {
            lane.reported = std::mem::take(&mut lane.read);
            medium.delay(from, to)
        };
        lane.credit =
            Some(medium.schedule(medium.now + wait, number, NetworkEvent::WindowUpdate(sender)));
    }

    /// Resends a blocked window update to `sender` once the network can deliver it.
    pub(super) fn resend_window_update(&mut self, medium: &mut NetworkState, sender: Side) {
        let (from, to) = self.nodes(sender.other());
        let lane = self.lane_mut(sender);
        if lane.reported == 0 && lane.credit.is_some() && !medium.is_blocked(from, to) {
            medium.cancel(&mut lane.credit);
            self.send_window_update(medium, sender);
        }
    }

    /// Handles the arrival of a window update at `sender`. If the network blocked the update, handles the update's
    /// timeout instead.
    pub(super) fn handle_window_update(&mut self, medium: &mut NetworkState, sender: Side) {
        let lane = self.lane_mut(sender);
        lane.credit = None;
        if lane.reported == 0 {
            self.handle_retransmission_timeout(medium, sender);
            return;
        }
        lane.used -= std::mem::take(&mut lane.reported);
        if lane.is_full {
            self.wake_blocked_sender(medium, sender);
            self.send_window_update(medium, sender);
        }
    }

    /// Wakes a sender that is waiting for room.
    pub(super) fn wake_blocked_sender(&mut self, medium: &mut NetworkState, sender: Side) {
        self.lane_mut(sender).is_full = false;
        medium.wake(&mut self.end_mut(sender).writer);
    }

    /// Sends a window probe if the sender is waiting for room and has nothing else in flight. Without a probe, the
    /// sender would wait forever if the reader's host has lost power.
    pub(super) fn probe(&mut self, medium: &mut NetworkState, side: Side) {
        let sender_waits = self.lane(side).is_full && self.end(side).state == State::Open;
        if sender_waits
            && self.lane(side).is_empty()
            && matches!(self.end(side.other()).state, State::Closed | State::Broken)
        {
            self.send(medium, side, Segment::Data(Vec::new()));
        }
    }

    // Resets and timeouts.

    /// Discards all but a random prefix of the data in flight from `side`, and sends a reset after that prefix.
    pub(super) fn send_reset(&mut self, medium: &mut NetworkState, side: Side) {
        if !self.lane(side).is_reset() {
            self.lane_mut(side).truncate(medium);
            self.send(medium, side, Segment::Reset);
        }
    }

    /// Responds with a reset to a segment that arrived at `side`. That end either does not know the connection or has
    /// shut it down.
    pub(super) fn reply_with_reset(&mut self, medium: &mut NetworkState, side: Side) {
        self.lane_mut(side.other()).is_rejected = true;
        self.reject(medium, side);
    }

    /// Sends a reset from `side`, because that end does not know the connection or no longer wants it.
    pub(super) fn reject(&mut self, medium: &mut NetworkState, side: Side) {
        let number = self.number;
        let end = self.end_mut(side);
        match end.state {
            State::Open => {
                // The application has shut down both directions, so no task has to be woken.
                end.state = State::Broken;
            }
            State::Broken => {}
            _ => end.release_end(State::Closed),
        }
        let node = end.node;
        medium.note(Some(node), TraceKind::Reset { connection: number });
        self.send_reset(medium, side);
    }

    /// Aborts the connection at `side` with `error`, without notifying the peer.
    pub(super) fn fail(&mut self, medium: &mut NetworkState, side: Side, error: Errno) {
        let number = self.number;
        let end = self.end_mut(side);
        match end.state {
            State::Connecting | State::Open => {
                end.state = State::Broken;
                end.error = Some(error);
                end.wake_all(medium);
            }
            State::SynReceived(_) | State::Orphan => end.release_end(State::Closed),
            State::NotCreated | State::Broken | State::Closed => return,
        }
        let node = end.node;
        medium.note(Some(node), TraceKind::Reset { connection: number });
        medium.cancel(&mut self.deadline);
        // Unsent data is discarded. A reset in the lane is kept, because it comes from the network and not from this
        // end.
        if !self.lane(side).is_reset() {
            self.clear(medium, side);
        }
        self.probe(medium, side.other());
    }

    /// Handles the retransmission timeout of `side`.
    pub(super) fn handle_retransmission_timeout(&mut self, medium: &mut NetworkState, side: Side) {
        match self.end(side).state {
            // Nothing to do: both ends keep retransmitting the handshake until the client's own connect timeout
            // expires.
            State::Connecting | State::SynReceived(_) => {}
            State::Open | State::Orphan => self.fail(medium, side, Errno::TIMEDOUT),
            State::NotCreated | State::Broken | State::Closed => {
                // The reset that this end sent is lost. If a segment from the peer triggered that reset, the peer has
                // been retransmitting for just as long, so it also times out. A peer that has sent nothing in the
                // meantime does not notice that the connection is gone.
                self.clear(medium, side);
                if self.lane(side.other()).is_rejected {
                    self.fail(medium, side.other(), Errno::TIMEDOUT);
                } else {
                    self.probe(medium, side.other());
                }
            }
        }
    }
}
