//! The observations of Kafka and Redis clients, as plain data.
//!
//! Every written value is unique within its simulation run, so the result of a read identifies the write that produced
//! it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use pyralog_runtime::sim::elapsed;

/// The virtual times at which a request was sent and its response arrived.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Span {
    pub(super) began: Duration,
    pub(super) ended: Duration,
}

/// The outcome of a write, as its client must interpret it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Outcome<T = ()> {
    Acknowledged(T),
    /// The write has not taken effect, and never will.
    Rejected,
    Unknown,
}

/// A Kafka partition or a Redis list: values that are only ever appended.
#[derive(Debug, Default)]
pub(super) struct Sequence {
    pub(super) appends: Vec<Append>,
    pub(super) scans: Vec<Scan>,
    /// Linearizable observations of the sequence's length.
    pub(super) lengths: Vec<(Span, i64)>,
}

/// An append of one value.
#[derive(Debug)]
pub(super) struct Append {
    /// The id of the writing client. A writer's values increase, and must be stored in that order.
    pub(super) writer: i64,
    pub(super) value: i64,
    /// The outcome. An acknowledgement includes the value's position, if the server reported it.
    pub(super) outcome: Outcome<Option<i64>>,
}

/// A read of a sequence from its start.
#[derive(Debug)]
pub(super) struct Scan {
    /// Positions and values.
    pub(super) records: Vec<(i64, i64)>,
    /// Whether the scan began after the last write and reached the end of the sequence.
    pub(super) is_complete: bool,
}

/// A committed offset or a Redis string: one value that is overwritten.
#[derive(Debug, Default)]
pub(super) struct Register {
    pub(super) writes: Vec<(Span, i64, Outcome)>,
    /// The reads and their results. `None` means that the register had no value.
    pub(super) reads: Vec<(Span, Option<i64>)>,
}

/// A Kafka transaction that consumes one input: it writes records, and commits the offset `input + 1`.
#[derive(Debug)]
pub(super) struct Transaction {
    pub(super) input: i64,
    pub(super) values: Vec<i64>,
    pub(super) outcome: Outcome,
}

/// A group member's ownership of a partition in one generation.
#[derive(Debug)]
pub(super) struct Assignment {
    pub(super) member: String,
    pub(super) partition: String,
    /// The request whose response assigned the partition.
    pub(super) received: Span,
    /// The start time of the last accepted offset commit that was made under this assignment.
    pub(super) last_commit: Option<Duration>,
}

/// An attempt to use an account on one node.
#[derive(Debug)]
pub(super) struct LoginAttempt {
    pub(super) user: &'static str,
    pub(super) node: IpAddr,
    pub(super) span: Span,
    pub(super) is_accepted: bool,
}

/// Everything that the clients of one run have observed.
#[derive(Debug, Default)]
pub(super) struct ProtocolHistory {
    pub(super) sequences: BTreeMap<String, Sequence>,
    pub(super) registers: BTreeMap<String, Register>,
    pub(super) transactions: Vec<Transaction>,
    /// The offset that the transactions have committed by the end of the run.
    pub(super) final_input: Option<i64>,
    pub(super) assignments: Vec<Assignment>,
    pub(super) logins: Vec<LoginAttempt>,
    /// The time of the first request to remove each user.
    pub(super) removals: BTreeMap<&'static str, Duration>,
    /// The responses that are invalid regardless of the rest of the history.
    pub(super) wrong_responses: Vec<crate::oracle::Violation>,
}

/// Returns the virtual time, which is the same on all nodes.
pub(super) fn now() -> Duration {
    elapsed().expect("clients only run inside a simulation")
}

impl Span {
    /// Returns the span that ends now.
    pub(super) fn since(began: Duration) -> Self {
        Self { began, ended: now() }
    }
}

impl ProtocolHistory {
    pub(super) fn sequence(&mut self, name: &impl ToString) -> &mut Sequence {
        self.sequences.entry(name.to_string()).or_default()
    }

    pub(super) fn register(&mut self, name: &impl ToString) -> &mut Register {
        self.registers.entry(name.to_string()).or_default()
    }

    pub(super) fn wrong_response(&mut self, oracle: &'static str, what: String) {
        self.wrong_responses.push(crate::oracle::Violation::now(oracle, what));
    }

    pub(super) fn acknowledged_writes(&self) -> u64 {
        let appends = self.sequences.values().flat_map(|sequence| &sequence.appends);
        let appends = appends.filter(|append| matches!(append.outcome, Outcome::Acknowledged(_)));
        let writes = self.registers.values().flat_map(|register| &register.writes);
        let outcomes =
            writes.map(|write| write.2).chain(self.transactions.iter().map(|it| it.outcome));
        (appends.count() + outcomes.filter(|it| *it == Outcome::Acknowledged(())).count()) as u64
    }
}
