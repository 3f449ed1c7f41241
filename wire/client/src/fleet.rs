//! The state machine that leases blocks of Scarab ids from a fleet of nodes. It decides which node to use, when to
//! hedge or back off, and which responses to trust. It has no I/O and no clock; `ids` provides both.
//!
//! Any node of a fleet can issue ids, so one response from any node is enough:
//!
//! - The state machine keeps a connection to every node, so that it can fail over immediately. After a node fails, the
//!   state machine backs off exponentially with jitter, and then sends the node one probe request (a single-step
//!   circuit breaker). Each request goes to the available node with the fewest requests in flight, and ties are broken
//!   randomly. The obelisk nodes of a cluster are preferred to the configured addresses.
//! - If a request takes longer than the node's recent 99th percentile latency, a second request is sent to another node
//!   (a *hedge*; Dean and Barroso, *The Tail at Scale*, 2013). After twice that delay, a third node gets a request.
//!   Every response is used, because blocks never overlap.
//! - No request is ever repeated. The ids of a lost request are lost, and the next request returns new ones. A repeated
//!   or late response therefore cannot create a duplicate.
//!
//! Only misconfiguration can create duplicates: two nodes that share an id slot, or nodes from two clusters. The state
//! machine remembers which node issued ids from each slot, and the first cluster that it saw. If a later response
//! contradicts either, the state machine fails permanently ([`Conflict`]). Ids that are already in use may then be
//! duplicates, and no response can show which ids are affected.

mod latency;
mod ledger;

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use pyralog_formats::pharaoh::Block;
use pyralog_formats::scarab::{Slot, Tick};
use pyralog_wire::limits::IDS_PER_REQUEST_MAX;
use pyralog_wire::message::IdsDealt;
use pyralog_wire::{ErrorCode, ErrorDetail, ErrorReply, Retry};

use crate::backoff::Backoff;
use crate::limits::{
    FRESH_LEASES_MAX, HEDGES_MAX, LEASES_PER_NODE_MAX, MISFIT_REST, RETRY_AFTER_MAX,
};

use latency::Latencies;
use ledger::SlotLedger;
pub(crate) use ledger::{Claim, Conflict, Identity};

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;

/// The settings of the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Policy {
    /// The number of ids per lease.
    pub(crate) block: u32,
    /// More ids are leased when the number of available ids falls below this threshold.
    pub(crate) low_water: u64,
    /// The time without a response after which a connection is closed.
    pub(crate) lease_timeout: Duration,
    /// The backoff for a node after consecutive failures.
    pub(crate) backoff: Backoff,
}

/// The index of a configured address. Several addresses may lead to the same node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Member(pub(crate) usize);

/// The id of one request for ids. A request is never repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Attempt(pub(crate) u64);

/// The id of a caller that waits for a fresh block, which is a block issued after the call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(pub(crate) u64);

/// An input to the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// Reports the current supply of and demand for ids.
    Stock {
        /// The number of leased ids that are still available.
        ids: u64,
        /// The number of additional ids that callers are waiting for.
        wanted: u64,
    },
    /// A caller wants fresh ids, which must be issued after this event.
    Fresh {
        /// The waiting caller.
        ticket: Ticket,
        /// The number of ids, all in one block.
        count: u32,
        /// The caller's deadline.
        until: Duration,
    },
    /// A connection was established.
    Connected {
        /// The address of the connection.
        member: Member,
        /// The connection id from the `Connect` command.
        connection: u64,
        /// The identity that the node reported in the handshake.
        identity: Identity,
    },
    /// A connection attempt failed, or a connection closed.
    Disconnected {
        /// The address of the connection.
        member: Member,
        /// The connection id from the `Connect` command.
        connection: u64,
    },
    /// A request has finished.
    Answered {
        /// The request that finished.
        attempt: Attempt,
        /// The result of the attempt.
        answer: Answer,
    },
    /// Time has advanced.
    Tick,
}

/// The result of a request for ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The node issued ids.
    Dealt(IdsDealt),
    /// The node rejected the request.
    Refused(ErrorReply),
    /// No response arrived. Any ids that the node issued are lost.
    Lost,
    /// The node sent an unexpected response, so it is misbehaving.
    Nonsense,
}

/// An action that the state machine's caller must execute.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Command {
    /// Open a connection.
    Connect {
        /// The address of the connection.
        member: Member,
        /// The id for the new connection, unique per address.
        connection: u64,
    },
    /// Send a request for ids.
    Send {
        /// The address to send the request to.
        member: Member,
        /// The id of the connection to use.
        connection: u64,
        /// The id for the request.
        attempt: Attempt,
        /// The number of consecutive values.
        count: u32,
    },
    /// Close the connection, because a response is overdue.
    Reset {
        /// The address of the connection.
        member: Member,
        /// The id of the connection to close.
        connection: u64,
    },
    /// Add these ids to the stock of available ids.
    Store(Block),
    /// Give these ids to the waiting caller.
    Deliver(Ticket, Block),
    /// Notify the waiting caller that its deadline has passed.
    Expire(Ticket),
    /// Stop issuing ids permanently. The state machine ignores all further events.
    Fail(Conflict),
}

/// The state of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ConnectionState {
    #[default]
    Down,
    Connecting,
    Up,
}

/// The state of one configured address.
#[derive(Debug, Default)]
struct Node {
    line: ConnectionState,
    /// The id of the most recent connection or connection attempt.
    connection: u64,
    /// The number of failures since the node last returned ids.
    failures: u32,
    /// The end of the backoff. No request or connection attempt starts before it.
    backoff_until: Duration,
    latencies: Latencies,
}

/// A request that awaits its response.
#[derive(Clone, Copy, Debug)]
struct InFlightRequest {
    member: Member,
    count: u32,
    sent: Duration,
}

/// The purpose of a lease: to refill the stock, or to serve one waiting caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeasePurpose {
    Refill,
    Fresh { ticket: Ticket, until: Duration },
}

/// A block of ids that still has to be obtained.
#[derive(Debug)]
struct Lease {
    purpose: LeasePurpose,
    count: u32,
    /// The in-flight requests for this lease, in the order in which they were sent.
    out: Vec<Attempt>,
}

/// The state machine that leases ids. Invariants: at most one lease refills the stock, and a request is in `out`
/// exactly until it finishes.
#[derive(Debug)]
pub(crate) struct Fleet {
    policy: Policy,
    rng: Rng,
    now: Duration,
    nodes: Vec<Node>,
    /// The number of configured addresses. The remaining `nodes` are obelisk nodes.
    configured: usize,
    leases: Vec<Lease>,
    /// All in-flight requests. This includes requests for a lease that is already fulfilled, because the ids in their
    /// responses are used too.
    out: BTreeMap<Attempt, InFlightRequest>,
    attempts: u64,
    stock: u64,
    wanted: u64,
    ledger: SlotLedger,
    failed: bool,
}

impl Fleet {
    /// Creates a state machine for `members` addresses, with no ids leased.
    ///
    /// # Panics
    /// Panics if `members` is zero or the block size is out of range.
    #[must_use]
    pub(crate) fn new(policy: Policy, members: usize, rng: Rng) -> Self {
        assert!(members > 0, "a fleet needs at least one node");
        assert!(
            (1..=IDS_PER_REQUEST_MAX).contains(&policy.block),
            "invalid block size {}",
            policy.block
        );
        Self {
            policy,
            rng,
            now: Duration::ZERO,
            nodes: std::iter::repeat_with(Node::default).take(members).collect(),
            configured: members,
            leases: Vec::new(),
            out: BTreeMap::new(),
            attempts: 0,
            stock: 0,
            wanted: 0,
            ledger: SlotLedger::new(members),
            failed: false,
        }
    }

    /// Adds the address of an obelisk node. The next event connects to it.
    pub(crate) fn add_obelisk(&mut self) -> Member {
        self.nodes.push(Node::default());
        self.ledger.add_member();
        Member(self.nodes.len() - 1)
    }

    /// Returns the number of callers waiting for fresh ids. At most [`FRESH_LEASES_MAX`] may be submitted at a time.
    #[must_use]
    pub(crate) fn fresh(&self) -> usize {
        self.leases.iter().filter(|lease| lease.purpose != LeasePurpose::Refill).count()
    }

    /// Handles an event and appends the resulting commands to `commands`.
    ///
    /// # Panics
    /// Panics if time goes backwards, or if too many callers wait for fresh ids.
    pub(crate) fn handle(&mut self, now: Duration, event: Event, commands: &mut Vec<Command>) {
        assert!(now >= self.now, "time went backwards from {:?} to {now:?}", self.now);
        self.now = now;
        if self.failed {
            return;
        }
        match event {
            Event::Stock { ids, wanted } => (self.stock, self.wanted) = (ids, wanted),
            Event::Fresh { ticket, count, until } => {
                assert!(
                    self.fresh() < FRESH_LEASES_MAX,
                    "too many callers are waiting for fresh ids"
                );
                let purpose = LeasePurpose::Fresh { ticket, until };
                self.leases.push(Lease { purpose, count, out: Vec::new() });
            }
            Event::Connected { member, connection, identity } => {
                self.connected_to(member, connection, identity, commands);
            }
            Event::Disconnected { member, connection } => {
                let node = &self.nodes[member.0];
                // If the state machine has reset the connection, it is already marked as down.
                if node.connection == connection && node.line != ConnectionState::Down {
                    self.down(member);
                }
            }
            Event::Answered { attempt, answer } => self.answered(attempt, answer, commands),
            Event::Tick => {}
        }
        if !self.failed {
            self.advance(commands);
        }
    }

    /// Returns the time at which to send `Event::Tick`, unless another event comes first.
    #[must_use]
    pub(crate) fn due(&self) -> Option<Duration> {
        if self.failed {
            return None;
        }
        let overdue = self.out.values().map(|out| out.sent + self.policy.lease_timeout);
        let redials = self.nodes.iter().filter(|node| node.line == ConnectionState::Down);
        let redials = redials.map(|node| node.backoff_until);
        let late = self.leases.iter().filter_map(|lease| match lease.purpose {
            LeasePurpose::Fresh { until, .. } => Some(until),
            LeasePurpose::Refill => None,
        });
        let sends = self.leases.iter().filter_map(|lease| {
            let at = self.send_at(lease)?;
            if at > self.now {
                return Some(at);
            }
            // No node is available, so wake up when the first backoff ends. Other changes arrive as events.
            let resting = self.nodes.iter().filter(|node| node.line == ConnectionState::Up);
            resting.map(|node| node.backoff_until).filter(|until| *until > self.now).min()
        });
        overdue.chain(redials).chain(late).chain(sends).min()
    }

    fn connected_to(
        &mut self,
        member: Member,
        connection: u64,
        identity: Identity,
        commands: &mut Vec<Command>,
    ) {
        let node = &mut self.nodes[member.0];
        if node.connection != connection || node.line != ConnectionState::Connecting {
            return;
        }
        node.line = ConnectionState::Up;
        // `failures` is kept until a probe request shows that the node issues ids.
        node.backoff_until = self.now;
        if let Err(conflict) = self.ledger.record_handshake(member, identity) {
            self.fail(conflict, commands);
        }
    }

    fn answered(&mut self, attempt: Attempt, answer: Answer, commands: &mut Vec<Command>) {
        // The requests of a connection that was reset have already been removed.
        let Some(out) = self.out.remove(&attempt) else { return };
        match answer {
            Answer::Dealt(dealt) => self.handle_issued_ids(attempt, out, dealt, commands),
            Answer::Refused(reply) => {
                self.ended(attempt);
                let rest = backoff_after_error(&reply);
                self.failed_at(out.member, rest);
            }
            Answer::Lost => {
                self.ended(attempt);
                // The failure is counted when the disconnect event arrives, which follows this event. Until then, send
                // nothing to this node.
                let node = &mut self.nodes[out.member.0];
                let rest = self.policy.backoff.delay(node.failures.max(1), &mut self.rng);
                node.backoff_until = node.backoff_until.max(self.now + rest);
            }
            Answer::Nonsense => {
                self.ended(attempt);
                self.failed_at(out.member, MISFIT_REST);
            }
        }
    }

    fn handle_issued_ids(
        &mut self,
        attempt: Attempt,
        out: InFlightRequest,
        dealt: IdsDealt,
        commands: &mut Vec<Command>,
    ) {
        let sound = (dealt.count == out.count).then(|| {
            let (slot, first) = (Slot::new(dealt.slot)?, Tick::new(dealt.first_tick)?);
            Block::new(slot, first, dealt.count)
        });
        let Some(block) = sound.flatten() else {
            self.ended(attempt);
            self.failed_at(out.member, MISFIT_REST);
            return;
        };
        if let Err(conflict) = self.ledger.record_issued_block(out.member, &block) {
            self.fail(conflict, commands);
            return;
        }
        let node = &mut self.nodes[out.member.0];
        node.latencies.record(self.now.saturating_sub(out.sent));
        node.failures = 0;
        // The block fulfills the lease for which it was requested. If another response has already fulfilled that
        // lease, the block goes to the stock.
        let served = self.leases.iter().position(|lease| lease.out.contains(&attempt));
        let purpose =
            served.map_or(LeasePurpose::Refill, |index| self.leases.remove(index).purpose);
        match purpose {
            LeasePurpose::Fresh { ticket, .. } => commands.push(Command::Deliver(ticket, block)),
            LeasePurpose::Refill => {
                self.stock += u64::from(block.count());
                self.wanted = self.wanted.saturating_sub(u64::from(block.count()));
                commands.push(Command::Store(block));
            }
        }
    }

    /// Removes an attempt from its lease after the attempt returned no ids.
    fn ended(&mut self, attempt: Attempt) {
        for lease in &mut self.leases {
            lease.out.retain(|out| *out != attempt);
        }
    }

    /// Counts a failure of the node and starts its backoff, which lasts no less than `at_least`.
    fn failed_at(&mut self, member: Member, at_least: Duration) {
        let node = &mut self.nodes[member.0];
        node.failures = node.failures.saturating_add(1);
        let rest = self.policy.backoff.delay(node.failures, &mut self.rng).max(at_least);
        node.backoff_until = node.backoff_until.max(self.now + rest);
    }

    /// Marks the connection to a node as closed and drops its in-flight requests.
    fn down(&mut self, member: Member) {
        self.nodes[member.0].line = ConnectionState::Down;
        self.ledger.left(member);
        self.failed_at(member, Duration::ZERO);
        let lost: Vec<Attempt> = self.out_at(member).map(|(attempt, _)| *attempt).collect();
        for attempt in lost {
            self.out.remove(&attempt);
            self.ended(attempt);
        }
    }

    fn fail(&mut self, conflict: Conflict, commands: &mut Vec<Command>) {
        self.failed = true;
        commands.push(Command::Fail(conflict));
    }

    fn out_at(&self, member: Member) -> impl Iterator<Item = (&Attempt, &InFlightRequest)> {
        self.out.iter().filter(move |(_, out)| out.member == member)
    }

    /// Emits all commands that are due now.
    fn advance(&mut self, commands: &mut Vec<Command>) {
        self.expire_overdue(commands);
        for (index, node) in self.nodes.iter_mut().enumerate() {
            if node.line == ConnectionState::Down && node.backoff_until <= self.now {
                node.line = ConnectionState::Connecting;
                node.connection += 1;
                let (member, connection) = (Member(index), node.connection);
                commands.push(Command::Connect { member, connection });
            }
        }
        // If the stock lease has no request in flight, drop it and recreate it below, because the demand may have
        // changed.
        self.leases.retain(|lease| lease.purpose != LeasePurpose::Refill || !lease.out.is_empty());
        let stocking = self.leases.iter().any(|lease| lease.purpose == LeasePurpose::Refill);
        if !stocking && (self.stock < self.policy.low_water || self.wanted > 0) {
            let wanted = u32::try_from(self.wanted).unwrap_or(u32::MAX);
            let count = wanted.clamp(self.policy.block, IDS_PER_REQUEST_MAX);
            self.leases.push(Lease { purpose: LeasePurpose::Refill, count, out: Vec::new() });
        }
        for index in 0..self.leases.len() {
            self.send(index, commands);
        }
    }

    /// Resets connections with overdue responses, and expires callers whose deadline has passed.
    fn expire_overdue(&mut self, commands: &mut Vec<Command>) {
        let (now, after) = (self.now, self.policy.lease_timeout);
        while let Some(out) = self.out.values().find(|out| out.sent + after <= now).copied() {
            let (member, connection) = (out.member, self.nodes[out.member.0].connection);
            commands.push(Command::Reset { member, connection });
            self.down(member);
        }
        self.leases.retain(|lease| match lease.purpose {
            LeasePurpose::Fresh { ticket, until } if until <= now => {
                commands.push(Command::Expire(ticket));
                false
            }
            _ => true,
        });
    }

    /// Returns the time at which to send the next request for a lease, or `None` if the hedge limit is reached.
    fn send_at(&self, lease: &Lease) -> Option<Duration> {
        let Some(last) = lease.out.last() else { return Some(self.now) };
        let hedges = lease.out.len() - 1;
        if hedges >= HEDGES_MAX {
            return None;
        }
        let out = &self.out[last];
        Some(out.sent + self.nodes[out.member.0].latencies.hedge_delay() * (1 << hedges))
    }

    fn send(&mut self, index: usize, commands: &mut Vec<Command>) {
        let lease = &self.leases[index];
        if self.send_at(lease).is_none_or(|at| at > self.now) {
            return;
        }
        let Some(member) = self.choose(index) else { return };
        let (attempt, count) = (Attempt(self.attempts), self.leases[index].count);
        self.attempts += 1;
        self.leases[index].out.push(attempt);
        self.out.insert(attempt, InFlightRequest { member, count, sent: self.now });
        let connection = self.nodes[member.0].connection;
        commands.push(Command::Send { member, connection, attempt, count });
    }

    /// Chooses a node for a lease. The node must be connected, must not be in backoff, and must not already have a
    /// request for this lease. Prefers nodes that have no unusually slow request in flight, then obelisk nodes, and then
    /// the nodes with the fewest requests in flight. Ties are broken randomly.
    fn choose(&mut self, index: usize) -> Option<Member> {
        let asked: Vec<Member> =
            self.leases[index].out.iter().map(|a| self.out[a].member).collect();
        let rank = |member: Member| {
            let (node, owed) = (&self.nodes[member.0], self.out_at(member).count());
            // A node whose last request failed gets a single probe request.
            let most = if node.failures > 0 { 1 } else { LEASES_PER_NODE_MAX };
            let free =
                node.line == ConnectionState::Up && node.backoff_until <= self.now && owed < most;
            if !free || asked.contains(&member) {
                return None;
            }
            let usual = node.latencies.hedge_delay();
            let slow = self.out_at(member).any(|(_, out)| out.sent + usual <= self.now);
            Some(((slow, member.0 < self.configured, owed), member))
        };
        let mut free: Vec<_> = (0..self.nodes.len()).map(Member).filter_map(rank).collect();
        let best = free.iter().map(|(rank, _)| *rank).min()?;
        free.retain(|(rank, _)| *rank == best);
        Some(free[self.rng.usize(..free.len())].1)
    }
}

/// Returns the minimum backoff for a node that returned this error.
pub(crate) fn backoff_after_error(reply: &ErrorReply) -> Duration {
    match reply.detail {
        ErrorDetail::RetryAfter { ms } => Duration::from_millis(ms).min(RETRY_AFTER_MAX),
        // The node has the wrong role or version. Only a restart can change those, and a restart closes the connection,
        // so back off for a long time.
        _ if reply.is(ErrorCode::WrongRole) || reply.retry == Retry::Never => MISFIT_REST,
        _ => Duration::ZERO,
    }
}
