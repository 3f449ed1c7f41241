//! Translates the Kafka requests that reach the coordinator's core into calls of `pyralog-groups`.
//!
//! A request arrives as the payload of `AskCoordinator`, without a length prefix. The sending broker has authorized it,
//! and may have appended data after the message, such as the client's address.

mod consumer_groups;
mod describe;
mod groups;
mod routing;
mod shares;
mod transactions;

use std::collections::BTreeMap;

use bytes::Bytes;
use pyralog_formats::ids::LogId;
use pyralog_groups::PartitionKey;
use pyralog_groups::transactions::Connection;

pub use groups::{GroupDecision, GroupRequest, RebalanceEncoder};

/// The coordinator that handles a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination {
    /// [`GroupRequest::decide`] handles the request.
    Groups,
    /// [`Broker::handle_share_request`](crate::Broker::handle_share_request) handles the request.
    Shares,
    /// [`Broker::handle_transaction_request`](crate::Broker::handle_transaction_request) handles the request.
    Transactions,
}

impl Destination {
    /// Returns the coordinator for a request.
    #[must_use]
    pub fn of(frame: &[u8]) -> Self {
        match frame {
            [0, 9 | 22 | 24..=28 | 65 | 66, ..] => Self::Transactions,
            [0, 44 | 78 | 91 | 92, ..] => Self::Shares,
            _ => Self::Groups,
        }
    }
}

/// If the request is an `OffsetCommit`, returns the Unix time in milliseconds at which its connection was opened.
#[must_use]
pub fn commit_connection_opened_ms(frame: &Bytes) -> Option<i64> {
    matches!(frame[..], [0, 8, ..]).then(|| Connection(frame.clone()).opened_ms())?
}

/// Groups partitions by topic.
fn by_topic<T>(
    partitions: impl IntoIterator<Item = PartitionKey>,
    topic: impl Fn(LogId, Vec<i32>) -> T,
) -> Vec<T> {
    let mut topics: BTreeMap<LogId, Vec<i32>> = BTreeMap::new();
    for (log, number) in partitions {
        topics.entry(log).or_default().push(number.cast_signed());
    }
    topics.into_iter().map(|(log, partitions)| topic(log, partitions)).collect()
}
