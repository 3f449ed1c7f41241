//! Rejects requests that arrive late on a connection that their producer has abandoned.
//!
//! Before transaction version 2 (KIP-890), all transactions of a producer have the same epoch. An `EndTxn` or
//! `TxnOffsetCommit` that the network delays past its timeout could therefore act on the producer's next transaction. A
//! client closes its connection on a timeout, so a stale request can be recognized by the connection on which it
//! arrives. These two requests are executed only if their connection was opened during the current transaction, or is
//! the connection that the producer used last. On any other connection, they get a retriable error. A live client
//! retries, whereas a stale request is never retried.

use bytes::Bytes;

/// The identity of the connection on which a request arrived. The broker appends it to the request as
/// `address@opened_ms`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Connection(pub Bytes);

impl Connection {
    /// Creates the identity of a connection that was opened at `opened_ms`.
    #[must_use]
    pub fn new(address: &str, opened_ms: i64) -> Self {
        Self(format!("{address}@{opened_ms}").into())
    }

    /// Returns the Unix time in milliseconds at which the connection was opened. A broker of an earlier release sends
    /// no timestamp.
    #[must_use]
    pub fn opened_ms(&self) -> Option<i64> {
        let at = self.0.iter().rposition(|byte| *byte == b'@')?;
        str::from_utf8(&self.0[at + 1..]).ok()?.parse().ok()
    }

    /// Returns whether the connection is known to have been opened before `time_ms`.
    fn is_older_than(&self, time_ms: i64) -> bool {
        self.opened_ms().is_some_and(|opened_ms| opened_ms < time_ms)
    }
}

/// The connections that a producer used last. They are unknown after a coordinator failover.
#[derive(Debug, Default)]
pub(super) struct ProducerConnections {
    /// The connection that carries the requests for the transaction coordinator.
    transactions: Option<Connection>,
    /// The connection that carries `TxnOffsetCommit`, which most clients send on a separate connection.
    offsets: Option<Connection>,
    /// Whether this is the first transaction of the producer's epoch. If so, no `TxnOffsetCommit` of an earlier
    /// transaction can be in flight.
    is_first_transaction: bool,
    /// Whether the producer has announced a `TxnOffsetCommit` that has not arrived yet.
    awaits_offsets: bool,
}

impl ProducerConnections {
    /// Creates the state for a producer that has just received a new epoch.
    pub(super) fn new(connection: &Connection) -> Self {
        let transactions = Some(connection.clone());
        Self { transactions, is_first_transaction: true, ..Self::default() }
    }

    /// Remembers the connection of an `AddPartitionsToTxn`. A delayed request of this type is harmless, because it adds
    /// nothing that readers would see.
    pub(super) fn add_partitions(&mut self, connection: &Connection) {
        self.transactions = Some(connection.clone());
    }

    /// Records an `AddOffsetsToTxn`.
    pub(super) fn add_offsets(&mut self, connection: &Connection) {
        self.add_partitions(connection);
        self.awaits_offsets = true;
    }

    /// Returns whether a `TxnOffsetCommit` may join the transaction that began at `began_ms`.
    pub(super) fn admit_offsets(&mut self, connection: &Connection, began_ms: i64) -> bool {
        let previous = self.offsets.replace(connection.clone());
        let is_known =
            [&previous, &self.transactions].iter().any(|it| it.as_ref() == Some(connection));
        let is_admitted =
            is_known || self.is_first_transaction || !connection.is_older_than(began_ms);
        self.awaits_offsets &= !is_admitted;
        is_admitted
    }

    /// Returns whether an `EndTxn` may end the transaction that began at `began_ms`.
    pub(super) fn admit_end(
        &mut self,
        connection: &Connection,
        can_retry: bool,
        began_ms: i64,
    ) -> bool {
        let previous = self.transactions.replace(connection.clone());
        // After a failover, no previous connection is known. Accept the request anyway if the client does not retry,
        // because such a client could otherwise never commit.
        let is_known = previous.map_or(!can_retry, |it| it == *connection);
        let is_admitted =
            is_known || self.is_first_transaction || !connection.is_older_than(began_ms);
        if is_admitted && std::mem::take(&mut self.awaits_offsets) {
            self.offsets = None; // The producer abandoned its `TxnOffsetCommit`.
        }
        self.is_first_transaction &= !is_admitted;
        is_admitted
    }
}
