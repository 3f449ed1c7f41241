//! State shared by all connections of a network: time, scheduled events, partitions and random streams.

use std::collections::{BTreeMap, BTreeSet};
use std::task::Waker;

use super::connection::Side;
use crate::rng::Rng;
use crate::sim::faults::{NetFault, NetFaults};
use crate::sim::trace::{NodeId, TraceKind};

/// Factor by which delays within a host (microseconds) are shorter than delays between hosts (tens of microseconds).
const LOOPBACK_DIVISOR: u64 = 10;

/// The denominator of fault rates.
const MILLION: u64 = 1_000_000;

/// A scheduled event of a connection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum NetworkEvent {
    /// The first segment in flight from this side arrives.
    Arrival(Side),
    /// The segments from this side were held back until the retransmission timeout.
    RetransmitTimeout(Side),
    /// A window update reaches this side, or times out.
    WindowUpdate(Side),
    /// The client's connection attempt times out.
    Deadline,
}

/// The key for cancelling a scheduled event: its time and a sequence number.
pub(super) type Token = (u64, u64);

/// The state shared by all connections of a network.
pub(super) struct NetworkState {
    /// The current time in nanoseconds, which is the latest time that any caller has passed.
    pub(super) now: u64,
    pub(super) faults: NetFaults,
    /// Tasks to wake.
    pub(super) woken: Vec<Waker>,
    due: BTreeMap<Token, (u64, NetworkEvent)>,
    next_due: u64,
    partitions: BTreeSet<(NodeId, NodeId)>,
    off: BTreeSet<NodeId>,
    events: Vec<(Option<NodeId>, TraceKind)>,
    injected: BTreeMap<NetFault, u64>,
    delays: Rng,
    details: Rng,
    /// One random stream per fault, so that disabling a fault that never occurred does not change the run.
    fault_rngs: FaultStreams,
}

/// The random streams that decide when each fault is injected.
struct FaultStreams {
    delayed: Rng,
    reset: Rng,
    connect_failed: Rng,
    short_read: Rng,
    short_write: Rng,
}

impl NetworkState {
    pub(super) fn new(seed: u64) -> Self {
        let mut root = Rng::with_seed(seed);
        let mut stream = || Rng::with_seed(root.next_u64());
        Self {
            now: 0,
            faults: NetFaults::default(),
            woken: Vec::new(),
            due: BTreeMap::new(),
            next_due: 0,
            partitions: BTreeSet::new(),
            off: BTreeSet::new(),
            events: Vec::new(),
            injected: BTreeMap::new(),
            delays: stream(),
            details: stream(),
            fault_rngs: FaultStreams {
                delayed: stream(),
                reset: stream(),
                connect_failed: stream(),
                short_read: stream(),
                short_write: stream(),
            },
        }
    }

    /// Advances the time to `now`. Time never moves backwards.
    pub(super) fn advance_time_to(&mut self, now: u64) {
        self.now = self.now.max(now);
    }

    // Scheduled events.

    /// Schedules `due` for a connection at time `at`.
    pub(super) fn schedule(&mut self, at: u64, connection: u64, due: NetworkEvent) -> Token {
        let token = (at, self.next_due);
        self.next_due += 1;
        self.due.insert(token, (connection, due));
        token
    }

    /// Cancels the event of `token`, if there is one.
    pub(super) fn cancel(&mut self, token: &mut Option<Token>) {
        if let Some(token) = token.take() {
            self.due.remove(&token);
        }
    }

    /// Returns the time of the next scheduled event.
    pub(super) fn next_due(&self) -> Option<u64> {
        self.due.first_key_value().map(|((at, _), _)| *at)
    }

    /// Removes and returns the next event that is due by `now`, and advances the time to that event.
    pub(super) fn pop_due(&mut self, now: u64) -> Option<(u64, NetworkEvent)> {
        let entry = self.due.first_entry().filter(|entry| entry.key().0 <= now)?;
        let at = entry.key().0;
        let due = entry.remove();
        self.advance_time_to(at);
        Some(due)
    }

    // Partitions and hosts without power.

    /// Partitions the direction from `from` to `to`. Returns `false` if it was already partitioned.
    pub(super) fn cut(&mut self, from: NodeId, to: NodeId) -> bool {
        let new = self.partitions.insert((from, to));
        if new {
            self.note(None, TraceKind::Cut { from, to });
        }
        new
    }

    /// Ends the partition from `from` to `to`. Returns `false` if there was none.
    pub(super) fn heal(&mut self, from: NodeId, to: NodeId) -> bool {
        let healed = self.partitions.remove(&(from, to));
        if healed {
            self.note(None, TraceKind::Healed { from, to });
        }
        healed
    }

    pub(super) fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.partitions.contains(&(from, to))
    }

    /// Sets whether a host is powered off. Returns `false` if its state did not change.
    pub(super) fn set_off(&mut self, node: NodeId, off: bool) -> bool {
        if off { self.off.insert(node) } else { self.off.remove(&node) }
    }

    /// Returns whether segments from `from` to `to` cannot be delivered, so that the sender retransmits.
    pub(super) fn is_blocked(&self, from: NodeId, to: NodeId) -> bool {
        self.off.contains(&to) || self.is_cut(from, to)
    }

    // Random choices.

    /// Returns a random transit time for a segment, of at least one nanosecond.
    pub(super) fn delay(&mut self, from: NodeId, to: NodeId) -> u64 {
        let divisor = if from == to { LOOPBACK_DIVISOR } else { 1 };
        let low = (self.faults.delay_min / divisor).max(1);
        let high = (self.faults.delay_max / divisor).max(low);
        low + self.delays.below(high - low + 1)
    }

    /// Returns a random transit time like `delay`, but sometimes injects a much longer delay.
    pub(super) fn delay_of_segment(&mut self, from: NodeId, to: NodeId, connection: u64) -> u64 {
        let usual = self.delay(from, to);
        if !chance(&mut self.fault_rngs.delayed, self.faults.delayed) {
            return usual;
        }
        self.record_fault(NetFault::Delayed, from, Some(connection));
        let longer = self.faults.delayed_max.saturating_sub(usual);
        usual + self.details.below(longer.saturating_add(1).max(1))
    }

    /// Decides whether this segment from `node` triggers an injected connection reset.
    pub(super) fn resets(&mut self, node: NodeId, connection: u64) -> bool {
        let struck = chance(&mut self.fault_rngs.reset, self.faults.reset);
        if struck {
            self.record_fault(NetFault::Reset, node, Some(connection));
        }
        struck
    }

    /// Decides whether a connection attempt of `node` fails.
    pub(super) fn fails_to_connect(&mut self, node: NodeId, connection: u64) -> bool {
        let struck = chance(&mut self.fault_rngs.connect_failed, self.faults.connect_failed);
        if struck {
            self.record_fault(NetFault::ConnectFailed, node, Some(connection));
        }
        struck
    }

    /// Decides how many of `len` bytes a read returns.
    pub(super) fn short_read(&mut self, len: usize, node: NodeId, connection: u64) -> usize {
        if len < 2 || !chance(&mut self.fault_rngs.short_read, self.faults.short_read) {
            return len;
        }
        self.record_fault(NetFault::ShortRead, node, Some(connection));
        1 + self.below(len - 1)
    }

    /// Decides how many of `len` bytes a write accepts.
    pub(super) fn short_write(&mut self, len: usize, node: NodeId, connection: u64) -> usize {
        if len < 2 || !chance(&mut self.fault_rngs.short_write, self.faults.short_write) {
            return len;
        }
        self.record_fault(NetFault::ShortWrite, node, Some(connection));
        1 + self.below(len - 1)
    }

    /// Returns a number that is uniformly distributed in `0..bound`.
    pub(super) fn below(&mut self, bound: usize) -> usize {
        let drawn = self.details.below(bound as u64);
        usize::try_from(drawn).expect("the value is below a bound of type usize")
    }

    /// Returns a random boolean.
    pub(super) fn coin(&mut self) -> bool {
        self.details.below(2) == 0
    }

    // Tracing.

    /// Counts a fault and records a trace event for it.
    pub(super) fn record_fault(&mut self, fault: NetFault, node: NodeId, connection: Option<u64>) {
        *self.injected.entry(fault).or_default() += 1;
        self.note(Some(node), TraceKind::NetFault { fault, connection });
    }

    pub(super) fn fault_counts(&self) -> &BTreeMap<NetFault, u64> {
        &self.injected
    }

    pub(super) fn note(&mut self, node: Option<NodeId>, kind: TraceKind) {
        self.events.push((node, kind));
    }

    pub(super) fn drain_events(&mut self) -> Vec<(Option<NodeId>, TraceKind)> {
        std::mem::take(&mut self.events)
    }

    /// Moves `waker`, if it is set, to the list of tasks to wake.
    pub(super) fn wake(&mut self, waker: &mut Option<Waker>) {
        self.woken.extend(waker.take());
    }
}

/// Returns `true` with a probability of `rate` per million. A rate of zero consumes no random number.
fn chance(rng: &mut Rng, rate: u32) -> bool {
    rate > 0 && rng.below(MILLION) < u64::from(rate)
}
