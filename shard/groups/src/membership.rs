//! The inputs that the group coordinator needs with every request.

use std::time::Duration;

use pyralog_formats::ids::{LogId, Timestamp};

use super::Ticket;

/// The default of [`Context::session`], which is the same as in Kafka.
pub const SESSION_TIMEOUT: Duration = Duration::from_secs(45);

/// The context of a request to the group coordinator.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// The ticket that identifies the request.
    pub ticket: Ticket,
    /// The monotonic time, measured from an arbitrary fixed origin.
    pub now: Duration,
    /// The wall-clock time, for display.
    pub time: Timestamp,
    /// A random number that clients cannot guess.
    pub random: u64,
    /// The existing topics.
    pub topics: &'a dyn Topics,
    /// The cluster id, which is part of every topic id.
    pub cluster: u64,
    /// The session timeout for members that do not specify their own.
    pub session: Duration,
}

/// A view of the catalog, in which each topic is the log of the same name.
pub trait Topics {
    /// Returns a number that changes whenever the topics change.
    fn version(&self) -> u64;

    /// Returns the log id and the partition count of a topic.
    fn find(&self, name: &str) -> Option<(LogId, u32)>;

    /// Returns the names of all topics.
    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_>;
}
