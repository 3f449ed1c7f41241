//! State that is stored in a log. The newest record for each key holds that key's value, and replaying the log rebuilds
//! the state.
//!
//! A change must be based on the current state. There are two ways to ensure that:
//!
//! - With several writers, each [`Follower`] appends on the condition that the log has not grown since it was read.
//! - With one writer at a time, a [`Journal`] fences the previous writers once. It then appends without waiting for
//!   earlier appends.
//!
//! This crate needs no particular runtime. It sends native protocol requests through a [`Transport`], which may run on
//! a core, on a thread or in a client.

#![forbid(unsafe_code)]

mod follower;
mod journal;
mod records;

use pyralog_formats::ids::{LogId, PartitionId, Timestamp};
use pyralog_wire::{ErrorCode, ErrorReply, Request, Response};

pub use follower::{Follower, State, WritePosition};
pub use journal::{Journal, JournalError};
pub use records::{StateRecord, append_records, read_latest, replay};

/// Access to the partition that stores a state.
pub trait Transport {
    /// The error of a request.
    type Error: TransportError;

    /// Returns the id of the log.
    fn log(&self) -> LogId;

    /// Returns the partition. Most state logs have only one.
    fn partition(&self) -> PartitionId {
        PartitionId::ZERO
    }

    /// Returns the create time for new records.
    fn now(&self) -> impl Future<Output = Result<Timestamp, Self::Error>>;

    /// Executes a request for the log. Returns the response and its payload.
    fn call(
        &self,
        request: Request,
        payload: Vec<u8>,
    ) -> impl Future<Output = Result<(Response, Vec<u8>), Self::Error>>;
}

/// The error of a [`Transport`]: the server's error reply, or a failure to reach the server.
pub trait TransportError {
    /// Converts an error reply.
    fn from_reply(reply: ErrorReply) -> Self;

    /// Returns the code of the error reply, if the server has sent one.
    fn code(&self) -> Option<ErrorCode>;
}

impl TransportError for ErrorReply {
    fn from_reply(reply: Self) -> Self {
        reply
    }

    fn code(&self) -> Option<ErrorCode> {
        self.code()
    }
}
