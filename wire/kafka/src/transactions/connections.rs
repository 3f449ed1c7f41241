//! Rejecting requests that arrive late on a connection which their producer has given up.
//!
//! Below transaction version 2 (KIP-890), all transactions of a producer have the same epoch. An `EndTxn` or `TxnOffsetCommit` that
//! the network has delayed past its timeout would therefore act on the producer's next transaction. The connection tells them apart,
//! because a client closes it at a timeout. Such a request is executed if its connection was opened during the current transaction,
//! or is the one that the producer has used last. Otherwise it gets a retriable error, and only a live client retries.

use bytes::Bytes;

use crate::codec::Reader;

/// The connection on which a request has arrived, as its broker describes it after the request: `address@opened_ms`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Connection(pub(crate) Bytes);

impl Connection {
    pub(crate) fn new(address: &str, opened_ms: i64) -> Self {
        Self(format!("{address}@{opened_ms}").into())
    }

    /// A broker of an earlier release sends no time, and its connections count as new.
    fn is_older_than(&self, time_ms: i64) -> bool {
        let opened =
            str::from_utf8(&self.0).ok().and_then(|it| it.rsplit_once('@')?.1.parse().ok());
        opened.is_some_and(|opened_ms: i64| opened_ms < time_ms)
    }
}

/// Takes the bytes that follow a request.
impl From<Reader> for Connection {
    fn from(reader: Reader) -> Self {
        // A slice would keep the whole request in memory.
        Self(Bytes::copy_from_slice(&reader.rest()))
    }
}

/// The connections that a producer has used last. None is known after the coordinator has moved.
#[derive(Debug, Default)]
pub(super) struct ProducerConnections {
    /// Carries the requests for the transaction coordinator.
    transactions: Option<Connection>,
    /// Carries `TxnOffsetCommit`, which most clients send on another connection.
    offsets: Option<Connection>,
    /// The epoch is new, so no `TxnOffsetCommit` of an earlier transaction can be in flight.
    is_first_transaction: bool,
    /// The producer has announced a `TxnOffsetCommit` that has not arrived.
    awaits_offsets: bool,
}

impl ProducerConnections {
    /// Returns the state of a producer that has just got a new epoch.
    pub(super) fn new(connection: &Connection) -> Self {
        let transactions = Some(connection.clone());
        Self { transactions, is_first_transaction: true, ..Self::default() }
    }

    /// Records an `AddPartitionsToTxn`. A late one adds nothing that readers would see.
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

    /// Returns whether an `EndTxn` of this version may end the transaction that began at `began_ms`.
    pub(super) fn admit_end(
        &mut self,
        connection: &Connection,
        version: i16,
        began_ms: i64,
    ) -> bool {
        let previous = self.transactions.replace(connection.clone());
        // KafkaJS, which ends at version 1, does not retry EndTxn. It could never commit after a failover.
        let is_known = previous.map_or(version < 2, |it| it == *connection);
        let is_admitted =
            is_known || self.is_first_transaction || !connection.is_older_than(began_ms);
        if is_admitted && std::mem::take(&mut self.awaits_offsets) {
            self.offsets = None; // The producer has given up on that request.
        }
        self.is_first_transaction &= !is_admitted;
        is_admitted
    }
}
