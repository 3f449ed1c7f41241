//! The simulated kernel's handling of application calls and crashes on a connection.

use std::io::IoSlice;

use super::SEGMENT_BYTES_MAX;
use super::connection::{Connection, Side};
use super::endpoint::State;
use super::lane::{ConnectOutcome, Segment};
use super::network_state::NetworkState;
use crate::sim::faults::NetFault;
use crate::sim::trace::TraceKind;

impl Connection {
    /// Sends the first `count` bytes of `parts`.
    pub(super) fn write(
        &mut self,
        medium: &mut NetworkState,
        side: Side,
        parts: &[IoSlice<'_>],
        count: usize,
    ) {
        let mut rest = count;
        let mut bytes = Vec::with_capacity(count.min(SEGMENT_BYTES_MAX));
        for part in parts {
            let mut part = &part[..part.len().min(rest)];
            rest -= part.len();
            while !part.is_empty() {
                let (first, after) = part.split_at(part.len().min(SEGMENT_BYTES_MAX - bytes.len()));
                bytes.extend_from_slice(first);
                part = after;
                if bytes.len() == SEGMENT_BYTES_MAX {
                    let left = count.min(SEGMENT_BYTES_MAX);
                    let full = std::mem::replace(&mut bytes, Vec::with_capacity(left));
                    self.send_bytes(medium, side, full);
                }
            }
        }
        if !bytes.is_empty() {
            self.send_bytes(medium, side, bytes);
        }
    }

    fn send_bytes(&mut self, medium: &mut NetworkState, side: Side, bytes: Vec<u8>) {
        let (node, to) = self.nodes(side);
        let (connection, len) = (self.number, bytes.len());
        if self.lane(side).is_reset() {
            // The connection was reset, so the bytes are accepted but never delivered. The sender learns of the reset
            // later.
            return;
        }
        self.lane_mut(side).used += len;
        let arrives = self.send(medium, side, Segment::Data(bytes));
        medium.note(Some(node), TraceKind::Send { connection, to, bytes: len, arrives });
        if medium.resets(node, connection) {
            for side in Side::BOTH {
                self.send_reset(medium, side);
            }
        }
    }

    /// Shuts down the sending direction of `side` and sends a FIN.
    pub(super) fn finish(&mut self, medium: &mut NetworkState, side: Side) {
        let connection = self.number;
        let end = self.end_mut(side);
        if end.write_shut {
            return;
        }
        end.write_shut = true;
        medium.wake(&mut end.writer);
        medium.note(Some(end.node), TraceKind::Closed { connection });
        self.send(medium, side, Segment::Fin);
    }

    /// Handles the application closing its end.
    pub(super) fn close(&mut self, medium: &mut NetworkState, side: Side) {
        match self.end(side).state {
            State::Open if self.end(side).unread() > 0 => {
                self.end_mut(side).release_end(State::Closed);
                self.reject(medium, side);
            }
            State::Open => {
                self.finish(medium, side);
                self.end_mut(side).release_end(State::Orphan);
            }
            State::Connecting => self.abandon(side),
            State::Broken => self.end_mut(side).release_end(State::Closed),
            State::NotCreated | State::SynReceived(_) | State::Orphan | State::Closed => {}
        }
    }

    /// Handles a crash of the process that owns this end.
    pub(super) fn lose_process(&mut self, medium: &mut NetworkState, side: Side) {
        match self.end(side).state {
            State::Open if medium.coin() => {
                self.end_mut(side).release_end(State::Closed);
                self.reject(medium, side);
            }
            _ => self.close(medium, side),
        }
    }

    /// Handles a power failure of the host at `side`. Data that the host has not transmitted is lost, and the peer is
    /// not notified.
    pub(super) fn lose_power(&mut self, medium: &mut NetworkState, side: Side) {
        match self.end(side).state {
            State::NotCreated | State::Closed => return,
            State::Connecting => self.abandon(side),
            State::SynReceived(_) | State::Open | State::Broken | State::Orphan => {
                self.end_mut(side).release_end(State::Closed);
            }
        }
        if self.lane(side).held {
            self.clear(medium, side);
        } else {
            self.lane_mut(side).truncate(medium);
        }
        let (node, peer) = self.nodes(side);
        match self.end(side.other()).state {
            // If both ends are on the same host, both fail, so the connection is not half-open.
            State::Open if peer != node => {
                medium.record_fault(NetFault::HalfOpen, peer, Some(self.number));
                self.probe(medium, side.other());
            }
            State::Connecting => {
                // The client keeps retransmitting its SYN. If the host has a listener again when a SYN arrives, that
                // listener responds.
                self.clear(medium, side);
                if self.lane(side.other()).is_empty() {
                    self.send(medium, side.other(), Segment::Syn(ConnectOutcome::Established));
                }
            }
            _ => {}
        }
    }

    /// Abandons a connection attempt. The server end will never be used.
    fn abandon(&mut self, client: Side) {
        self.end_mut(client).release_end(State::Closed);
        self.end_mut(client.other()).release_end(State::Closed);
    }
}
