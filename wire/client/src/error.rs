//! The client's errors, grouped by their source: the caller, the environment or the server.

use std::fmt;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use pyralog_formats::batch::{BatchError, PushError};
use pyralog_formats::ids::{Offset, PartitionId};
use pyralog_wire::client::ConnectionError;
use pyralog_wire::name::NameError;
use pyralog_wire::{ErrorCode, ErrorReply, Integrity, Retry};

use crate::dispatch::{Failure, Refusal};
use crate::verifying::Unverified;

/// The reason why a call failed or a record was not delivered. It is cheap to clone, because all records of a failed
/// batch report the same error.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// A setting is invalid.
    #[error("setting `{setting}`: {problem}")]
    Config {
        /// The name of the setting.
        setting: &'static str,
        /// A description of the problem.
        problem: String,
    },
    /// The name of the log or counter is invalid.
    #[error("{0}")]
    Name(#[source] NameError),
    /// The log has no such partition.
    #[error(
        "partition {partition} does not exist: the log has {partitions} partitions, numbered from \
         0"
    )]
    Partition {
        /// The requested partition.
        partition: PartitionId,
        /// The number of partitions that the log has.
        partitions: u32,
    },
    /// The record does not fit in a batch.
    #[error("{0}")]
    Record(#[source] PushError),
    /// The producer's buffer is full. The record was not accepted.
    #[error("the producer's buffer is full: wait for deliveries, or increase `buffer_bytes`")]
    BufferFull,
    /// A blocking method was called inside an async runtime, where it would block the runtime's thread.
    #[error(
        "a blocking method was called inside an async runtime: use the async client, or call the \
         method in `spawn_blocking`"
    )]
    InsideRuntime,
    /// The producer, consumer or client was closed, or its runtime has shut down.
    #[error("the client is closed, or its runtime has shut down")]
    Closed,
    /// The error passed to `skip` has no range of offsets. Only corrupt records can be skipped.
    #[error("only corrupt records can be skipped")]
    NothingToSkip,

    /// The client could not connect to the server.
    #[error("cannot connect to {address}: {source}{}", match .source.kind() {
        io::ErrorKind::ConnectionRefused => "; is the server running there?",
        io::ErrorKind::TimedOut => "; is a firewall dropping the packets?",
        _ => "",
    })]
    Connect {
        /// The last address that was tried.
        address: String,
        /// The underlying I/O error.
        source: Arc<io::Error>,
    },
    /// The connection closed before the response arrived. It is unknown whether the server executed the request.
    #[error("the connection to {address} was lost: {source}")]
    Disconnected {
        /// The address of the server.
        address: String,
        /// The underlying I/O error.
        source: Arc<io::Error>,
    },
    /// The received data violates the protocol, or the server closed the connection with an error.
    #[error("{address}: {source}")]
    Connection {
        /// The address of the server.
        address: String,
        /// The protocol violation or the server's error.
        source: Arc<ConnectionError>,
    },
    /// No response arrived in time. It is unknown whether the server has executed the request or will still execute it.
    #[error("{operation}: no response within {after:?}")]
    Timeout {
        /// The operation that timed out.
        operation: &'static str,
        /// The timeout that elapsed.
        after: Duration,
    },

    /// The server rejected the request or failed to execute it.
    #[error("{0}")]
    Server(#[source] ErrorReply),
    /// The log does not exist.
    #[error("there is no log `{name}`: create it first")]
    UnknownLog {
        /// The name of the log.
        name: String,
    },
    /// The log for which the producer or consumer was created has been replaced by another log with the same name.
    /// Either the log was deleted and recreated, or the address now leads to another cluster, for example because the
    /// server lost its data. Create a new producer or consumer for the current log.
    #[error(
        "the log `{name}` was replaced: it was deleted and recreated, or the server has lost its \
         data; open it again"
    )]
    LogReplaced {
        /// The name of the log.
        name: String,
    },
    /// The record was not acknowledged within the delivery timeout.
    #[error(
        "the record was not acknowledged within {after:?} (attempts: {attempts}){}; it {} in the \
         log",
        suffix("; last error: ", .refusal.as_ref()),
        if *.maybe_appended { "may be" } else { "is not" }
    )]
    DeliveryTimeout {
        /// The delivery timeout.
        after: Duration,
        /// The number of times that the record's batch was sent.
        attempts: u32,
        /// Whether the record may be in the log, or may still be appended.
        maybe_appended: bool,
        /// The reason for the server's last rejection, if any.
        refusal: Option<Refusal>,
    },
    /// The record was sent but no response arrived. The server then lost the producer session, without which it cannot
    /// detect a retry. The record may be in the log, so sending it again could create a duplicate.
    #[error(
        "no response arrived (attempts: {attempts}), and the server then lost the producer \
         session: the record may be in the log"
    )]
    OutcomeUnknown {
        /// The number of times that the record's batch was sent.
        attempts: u32,
    },
    /// Some records sent since the last flush were not delivered.
    #[error("records not delivered: {records}; first error: {first}")]
    Undelivered {
        /// The number of records that were not delivered.
        records: u64,
        /// The error of the first of these records.
        #[source]
        first: Box<Self>,
    },
    /// The read position is outside the partition's range of offsets.
    #[error(
        "partition {partition} has offsets {low} to {high} (exclusive){}",
        suffix(", not ", *.asked)
    )]
    OutOfRange {
        /// The affected partition.
        partition: PartitionId,
        /// The requested offset, if the position was an offset.
        asked: Option<Offset>,
        /// The oldest offset of the partition.
        low: Offset,
        /// The offset after the last committed record.
        high: Offset,
    },
    /// The server reports that these records are corrupt on its disk. [`crate::Consumer::skip`] resumes reading after
    /// them.
    #[error(
        "records {} to {} (exclusive) of partition {partition} are corrupt on the server's disk: \
         skip them, or restore a copy",
        .offsets.start,
        .offsets.end
    )]
    Damaged {
        /// The affected partition.
        partition: PartitionId,
        /// The offsets of the corrupt records.
        offsets: Range<Offset>,
    },
    /// A batch arrived corrupt twice in a row. [`crate::Consumer::skip`] resumes reading after it.
    #[error(
        "records {} to {} (exclusive) of partition {partition} arrived corrupt: {source}",
        .offsets.start,
        .offsets.end
    )]
    Corrupt {
        /// The affected partition.
        partition: PartitionId,
        /// The offsets of the batch's records.
        offsets: Range<Offset>,
        /// The reason why the batch is invalid.
        source: BatchError,
    },
    /// The records do not match the server's checkpoint, or the checkpoint cannot be trusted. A consumer that verifies
    /// every batch has not returned any of these records.
    #[error(
        "log `{log}` partition {partition}, offsets {} to {} (exclusive), not verified: {source}",
        .offsets.start,
        .offsets.end
    )]
    Unverified {
        /// The name of the log.
        log: String,
        /// The affected partition.
        partition: PartitionId,
        /// The offsets of the affected records.
        offsets: Range<Offset>,
        /// The reason why verification failed.
        source: Arc<Unverified>,
    },
    /// The consumer is configured to verify a log that lacks the required proofs or signatures.
    #[error("the log `{log}` {}", match .integrity {
        Integrity::None => "cannot be verified because it has no proofs: enable them when you \
                            create a log (`pyralog log create NAME --integrity hash`, or `signed`)",
        _ => "is not signed, so it cannot be verified with a key: create it with `--integrity \
              signed`, or verify it without keys",
    })]
    NotVerifiable {
        /// The name of the log.
        log: String,
        /// The log's integrity setting.
        integrity: Integrity,
    },
    /// The trust file, which stores the last trusted checkpoints, cannot be used.
    #[error("{path}: {problem}")]
    TrustFile {
        /// The path of the file.
        path: String,
        /// A description of the problem.
        problem: String,
    },
    /// The leased ids are used up, and no node issued new ones in time. The call can be retried.
    #[error("no node issued ids within {after:?}{}", suffix("; last error: ", .last.as_ref()))]
    NoIds {
        /// The time that the call waited.
        after: Duration,
        /// The most recent error, if any.
        #[source]
        last: Option<Box<Self>>,
    },
    /// Two nodes issue ids from the same id slot, so the ids are not unique. The id source permanently stops issuing
    /// ids.
    #[error(
        "id slot {slot} belongs to node {} ({}), but node {} ({}) also issues ids from it, so \
         their ids may be duplicates. Give each node slots of its own, restart the nodes, then \
         restart this program",
        .nodes[0].0, .nodes[0].1, .nodes[1].0, .nodes[1].1
    )]
    SlotConflict {
        /// The slot that both nodes use.
        slot: u16,
        /// The ids of the two nodes, each with the address at which it was reached.
        nodes: [(u64, String); 2],
    },
    /// The addresses of an id source lead to two different clusters, so the ids are not unique. The id source
    /// permanently stops issuing ids.
    #[error(
        "{} belongs to cluster {}, but {} belongs to cluster {}: ids are unique only within one \
         cluster. Use the addresses of one cluster; if a server lost its data, create a new id \
         source",
        .clusters[0].1, .clusters[0].0, .clusters[1].1, .clusters[1].0
    )]
    MixedClusters {
        /// The ids of the two clusters, each with the address at which it was reached.
        clusters: [(u64, String); 2],
    },
    /// It is unknown whether the counter allocated the requested numbers. If it did, they are skipped and never issued.
    /// A retry returns new numbers and no duplicates.
    #[error(
        "up to {at_most} numbers of the counter `{counter}` may have been skipped (retry to get \
         new numbers): {source}"
    )]
    NumbersLost {
        /// The name of the counter.
        counter: String,
        /// The maximum count of skipped numbers.
        at_most: u32,
        /// The error that left the outcome unknown.
        source: Box<Self>,
    },
    /// Another consumer has taken over the log for this consumer group, or the group was reset or deleted. This member
    /// can no longer commit offsets.
    #[error("the group `{group}` was {}", match .by {
        Some(by) => format!(
            "taken over by another consumer of `{log}` ({by}): only one consumer can read the log \
             for this group at a time, so give each consumer its own group"
        ),
        None => "deleted".to_owned(),
    })]
    GroupTaken {
        /// The name of the consumer group.
        group: String,
        /// The name of the log.
        log: String,
        /// The name of the other consumer, or `None` if the group was deleted.
        by: Option<String>,
    },
    /// The server sent an unexpected response. This indicates a bug in the server or in this client.
    #[error("unexpected response from the server: expected {expected}")]
    Unexpected {
        /// A description of the expected response.
        expected: &'static str,
    },
    /// A key-value space rejected a command.
    #[error("{text}")]
    Command {
        /// An uppercase error code, such as `WRONGTYPE` or `OOM`, followed by a message.
        text: String,
    },
    /// The call is not allowed in the current state of the transaction.
    #[error("{problem}")]
    Transaction {
        /// A description of the state, and what to do.
        problem: &'static str,
    },
}

impl ClientError {
    /// Creates the error for an invalid setting.
    pub(crate) fn config(setting: &'static str, problem: impl Into<String>) -> Self {
        Self::Config { setting, problem: problem.into() }
    }

    /// Converts the failure of a batch into the error that its records report.
    pub(crate) fn from_failure(failure: Failure, log: &str, after: Duration) -> Self {
        match failure {
            Failure::TimedOut { attempts, maybe_appended, refusal } => {
                Self::DeliveryTimeout { after, attempts, maybe_appended, refusal }
            }
            Failure::OutcomeUnknown { attempts } => Self::OutcomeUnknown { attempts },
            Failure::Refused(reply) => Self::Server(reply),
            Failure::LogGone => Self::UnknownLog { name: log.to_owned() },
            Failure::LogReplaced => Self::LogReplaced { name: log.to_owned() },
        }
    }

    /// Returns whether the same call may succeed later without any change by the caller. This does not mean that a
    /// retry is safe: retrying a record that may have been appended can create a duplicate.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::BufferFull
            | Self::Connect { .. }
            | Self::Disconnected { .. }
            | Self::Timeout { .. }
            | Self::DeliveryTimeout { .. }
            | Self::NoIds { .. }
            | Self::OutcomeUnknown { .. } => true,
            Self::NumbersLost { source, .. } => source.is_retryable(),
            Self::Connection { source, .. } => match &**source {
                ConnectionError::Refused(reply) => reply.retry.is_retryable(),
                _ => false,
            },
            Self::Server(reply) => reply.retry.is_retryable(),
            Self::Undelivered { first, .. } => first.is_retryable(),
            _ => false,
        }
    }

    /// Returns whether the server was unreachable or temporarily unable to serve the request.
    #[must_use]
    pub fn is_unavailable(&self) -> bool {
        match self {
            Self::Connect { .. } | Self::Disconnected { .. } | Self::Timeout { .. } => true,
            // A server that sent a rejection was available, unless the error code reports a temporary condition.
            Self::DeliveryTimeout { .. } | Self::Server(_) => {
                self.reply().is_none_or(crate::requests::is_temporary)
            }
            Self::NoIds { last, .. } => last.as_ref().is_none_or(|last| last.is_unavailable()),
            Self::NumbersLost { source, .. } => source.is_unavailable(),
            Self::Connection { source, .. } => match &**source {
                ConnectionError::Refused(reply) => reply.retry.is_retryable(),
                _ => false,
            },
            Self::Undelivered { first, .. } => first.is_unavailable(),
            _ => false,
        }
    }

    /// Returns whether the request may have taken effect although the call failed.
    #[must_use]
    pub fn is_outcome_unknown(&self) -> bool {
        match self {
            Self::Disconnected { .. }
            | Self::Timeout { .. }
            | Self::OutcomeUnknown { .. }
            | Self::NumbersLost { .. } => true,
            Self::DeliveryTimeout { maybe_appended, .. } => *maybe_appended,
            Self::Server(reply) => reply.retry == Retry::UnknownOutcome,
            Self::Undelivered { first, .. } => first.is_outcome_unknown(),
            _ => false,
        }
    }

    /// Returns the server's error code, if there is one. For example: `error.code() == Some(ErrorCode::LogExists)`.
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        self.reply().and_then(ErrorReply::code)
    }

    /// Returns the server's error response, if there is one.
    #[must_use]
    pub fn reply(&self) -> Option<&ErrorReply> {
        match self {
            Self::Server(reply)
            | Self::DeliveryTimeout {
                refusal:
                    Some(
                        Refusal::NoSpace(reply)
                        | Refusal::MaybeAppended(reply)
                        | Refusal::Final(reply),
                    ),
                ..
            } => Some(reply),
            Self::Connection { source, .. } => match &**source {
                ConnectionError::Refused(reply) => Some(reply),
                _ => None,
            },
            Self::Undelivered { first, .. } => first.reply(),
            Self::NumbersLost { source, .. } => source.reply(),
            Self::NoIds { last: Some(last), .. } => last.reply(),
            _ => None,
        }
    }
}

/// Returns `prefix` followed by `value`, or an empty string if there is no value.
fn suffix(prefix: &str, value: Option<impl fmt::Display>) -> String {
    value.map_or_default(|value| format!("{prefix}{value}"))
}
