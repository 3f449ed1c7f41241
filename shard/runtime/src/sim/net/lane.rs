//! One direction of a connection: its segments in flight, in order, and its flow control window.

use std::collections::VecDeque;

use super::network_state::{NetworkState, Token};

/// A TCP segment.
#[derive(Debug, Eq, PartialEq)]
pub(super) enum Segment {
    /// Requests a connection.
    Syn(ConnectOutcome),
    /// Accepts the connection request.
    SynAck,
    /// Acknowledges the SYN-ACK and completes the handshake.
    Ack,
    /// Carries data. An empty segment is a probe that checks whether the peer still exists.
    Data(Vec<u8>),
    /// Signals that the sender will send no more data.
    Fin,
    /// Signals that the connection does not exist. No segment follows it.
    Reset,
}

/// The predetermined outcome of a connection attempt.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ConnectOutcome {
    /// The connection is established if a socket is listening.
    Established,
    /// The connection is refused even if a socket is listening.
    Refused,
    /// The connection is reset as soon as it is established.
    Reset,
}

/// A segment in flight.
#[derive(Debug)]
struct InFlightSegment {
    /// The arrival time, which is meaningless while the network holds back the lane's segments.
    arrives: u64,
    segment: Segment,
}

/// One direction of a connection. Segments arrive in order, so a late segment delays all later ones.
///
/// Invariant: `used` is the sum of the bytes in flight, the bytes unread at the receiver, and the bytes read but not
/// yet reported to the sender. The invariant holds until data is lost, and such a loss also ends the sender's
/// connection.
#[derive(Debug, Default)]
pub(super) struct Lane {
    in_flight: VecDeque<InFlightSegment>,
    /// Arrival time of the last segment. No later segment may arrive earlier.
    last_arrival: u64,
    /// The scheduled arrival of the first segment.
    pub(super) arrival: Option<Token>,
    /// Whether the network holds back all segments of this lane.
    pub(super) held: bool,
    /// The scheduled timeout of a held lane.
    pub(super) timeout: Option<Token>,
    /// Number of bytes of the window that are in use.
    pub(super) used: usize,
    /// Whether a segment of this lane has triggered a reset.
    pub(super) is_rejected: bool,
    /// Whether the sender is waiting for room.
    pub(super) is_full: bool,
    /// Number of bytes that were read but not yet reported to the sender.
    pub(super) read: usize,
    /// Number of bytes that the window update in flight reports as read.
    pub(super) reported: usize,
    /// The scheduled event for the window update: its arrival, or its timeout if the network blocks the update.
    pub(super) credit: Option<Token>,
}

impl Lane {
    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Returns whether the last segment is a reset, after which nothing can be delivered.
    pub(super) fn is_reset(&self) -> bool {
        self.in_flight.back().is_some_and(|last| last.segment == Segment::Reset)
    }

    /// Appends a segment with the given `delay`. Returns its arrival time, which applies only if the lane is not held
    /// back.
    pub(super) fn push(&mut self, segment: Segment, now: u64, delay: u64) -> u64 {
        let arrives = self.last_arrival.max(now + delay);
        self.last_arrival = arrives;
        self.in_flight.push_back(InFlightSegment { arrives, segment });
        arrives
    }

    /// Inserts a segment before all others.
    pub(super) fn push_first(&mut self, segment: Segment, arrives: u64) {
        self.last_arrival = self.last_arrival.max(arrives);
        self.in_flight.push_front(InFlightSegment { arrives, segment });
    }

    /// Returns the arrival time of the first segment.
    pub(super) fn first_arrival(&self) -> Option<u64> {
        self.in_flight.front().map(|flight| flight.arrives)
    }

    /// Removes and returns the first segment if it has arrived.
    pub(super) fn pop_arrived(&mut self, now: u64) -> Option<Segment> {
        assert!(!self.held, "no segment arrives while the lane is held");
        let flight = self.in_flight.pop_front_if(|flight| flight.arrives <= now)?;
        Some(flight.segment)
    }

    /// Retransmits all segments, each with a new `delay`.
    pub(super) fn restart(&mut self, now: u64, mut delay: impl FnMut() -> u64) {
        let mut last = now;
        for flight in &mut self.in_flight {
            last = last.max(now + delay());
            flight.arrives = last;
        }
        self.last_arrival = last;
    }

    /// Discards all segments.
    pub(super) fn clear(&mut self, medium: &mut NetworkState) {
        self.in_flight.clear();
        self.held = false;
        medium.cancel(&mut self.arrival);
        medium.cancel(&mut self.timeout);
    }

    /// Discards all data after a randomly chosen byte. Handshake segments precede the data and are kept. A FIN follows
    /// the data, so it is discarded if any data is. If all data is kept, a random choice decides whether the FIN is
    /// kept.
    pub(super) fn truncate(&mut self, medium: &mut NetworkState) {
        let bytes: usize = self.in_flight.iter().map(InFlightSegment::len).sum();
        let kept = medium.below(bytes + 1);
        self.cut_off(kept);
        if medium.coin() {
            self.in_flight.pop_back_if(|flight| flight.segment == Segment::Fin);
        }
        if self.in_flight.is_empty() {
            self.clear(medium);
        }
    }

    /// Discards all bytes after the first `kept`. If any byte is discarded, the FIN is discarded too.
    fn cut_off(&mut self, mut kept: usize) {
        let mut whole = true;
        self.in_flight.retain_mut(|flight| match &mut flight.segment {
            Segment::Data(bytes) => {
                let keep = bytes.len().min(kept);
                whole &= keep == bytes.len();
                kept -= keep;
                bytes.truncate(keep);
                keep > 0
            }
            Segment::Fin => whole,
            Segment::Syn(_) | Segment::SynAck | Segment::Ack | Segment::Reset => true,
        });
    }

    /// Cancels all scheduled events.
    pub(super) fn cancel(&mut self, medium: &mut NetworkState) {
        for token in [&mut self.arrival, &mut self.timeout, &mut self.credit] {
            medium.cancel(token);
        }
    }
}

impl InFlightSegment {
    /// Returns the number of data bytes in the segment.
    fn len(&self) -> usize {
        if let Segment::Data(bytes) = &self.segment { bytes.len() } else { 0 }
    }
}
