//! The simulated kernel's handling of incoming TCP segments.

use rustix::io::Errno;

use super::StreamId;
use super::connection::{Connection, Side};
use super::endpoint::State;
use super::hosts::{Hosts, ListenerResponse};
use super::lane::{ConnectOutcome, Segment};
use super::network_state::NetworkState;
use crate::sim::trace::TraceKind;

/// Delay in nanoseconds before a host retransmits a dropped SYN. This is Linux's initial retransmission timeout.
const SYN_RETRANSMIT_NANOS: u64 = 1_000_000_000;

impl Connection {
    /// Processes all segments from `sender` that have arrived by now.
    pub(super) fn arrived(&mut self, medium: &mut NetworkState, hosts: &mut Hosts, sender: Side) {
        self.lane_mut(sender).arrival = None;
        while let Some(segment) = self.lane_mut(sender).pop_arrived(medium.now) {
            match segment {
                Segment::Syn(fate) => self.handle_syn(medium, hosts, fate),
                Segment::SynAck => self.handle_syn_ack(medium),
                Segment::Ack => self.handle_handshake_ack(medium, hosts),
                Segment::Data(bytes) => self.received(medium, sender.other(), bytes),
                Segment::Fin => self.finished(medium, sender.other()),
                Segment::Reset => self.was_reset(medium, sender.other()),
            }
        }
        self.expect_arrival(medium, sender);
    }

    /// Handles a SYN at the server.
    fn handle_syn(&mut self, medium: &mut NetworkState, hosts: &Hosts, fate: ConnectOutcome) {
        let (node, address) = (self.end(Side::Server).node, self.end(Side::Server).address);
        let answer = match fate {
            ConnectOutcome::Refused => ListenerResponse::NoListener,
            ConnectOutcome::Established | ConnectOutcome::Reset => {
                hosts.select_listener(node, address, medium)
            }
        };
        match answer {
            ListenerResponse::NoListener => self.reject(medium, Side::Server),
            ListenerResponse::BacklogFull => {
                let again = medium.now + SYN_RETRANSMIT_NANOS;
                self.lane_mut(Side::Client).push_first(Segment::Syn(fate), again);
            }
            ListenerResponse::Accepted(listener) => {
                self.end_mut(Side::Server).state = State::SynReceived(listener);
                self.send(medium, Side::Server, Segment::SynAck);
                if fate == ConnectOutcome::Reset {
                    self.send_reset(medium, Side::Server);
                    self.send_reset(medium, Side::Client);
                }
            }
        }
    }

    /// Handles a SYN-ACK at the client.
    fn handle_syn_ack(&mut self, medium: &mut NetworkState) {
        if self.end(Side::Client).state != State::Connecting {
            self.reply_with_reset(medium, Side::Client);
            return;
        }
        medium.cancel(&mut self.deadline);
        let end = self.end_mut(Side::Client);
        end.state = State::Open;
        medium.wake(&mut end.connect_waker);
        self.send(medium, Side::Client, Segment::Ack);
    }

    /// Handles the final ACK of the handshake at the server, and queues the connection to be accepted.
    fn handle_handshake_ack(&mut self, medium: &mut NetworkState, hosts: &mut Hosts) {
        let stream = StreamId { connection: self.number, side: Side::Server };
        let queued = match self.end(Side::Server).state {
            State::SynReceived(listener) => hosts.push(listener, stream, medium),
            _ => false,
        };
        if queued {
            self.end_mut(Side::Server).state = State::Open;
        } else {
            self.reply_with_reset(medium, Side::Server);
        }
    }

    fn received(&mut self, medium: &mut NetworkState, side: Side, bytes: Vec<u8>) {
        let (number, from) = (self.number, self.end(side.other()).node);
        let end = self.end_mut(side);
        if end.state != State::Open || (end.read_shut && end.write_shut) {
            self.reply_with_reset(medium, side);
            return;
        }
        if bytes.is_empty() {
            return;
        }
        let kind = TraceKind::Receive { connection: number, from, bytes: bytes.len() };
        medium.note(Some(end.node), kind);
        end.receive(bytes);
        medium.wake(&mut end.reader);
    }

    fn finished(&mut self, medium: &mut NetworkState, side: Side) {
        let end = self.end_mut(side);
        match end.state {
            State::Open => {
                end.finished = true;
                medium.wake(&mut end.reader);
            }
            State::Orphan => {}
            _ => self.reply_with_reset(medium, side),
        }
    }

    fn was_reset(&mut self, medium: &mut NetworkState, side: Side) {
        let end = self.end(side);
        let error = match end.state {
            State::Connecting => Errno::CONNREFUSED,
            _ if end.finished => Errno::PIPE,
            _ => Errno::CONNRESET,
        };
        self.fail(medium, side, error);
    }
}
