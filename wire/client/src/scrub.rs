//! Scrubbing on demand: the server rereads its stored data to detect corruption.

use pyralog_formats::ids::PartitionId;
use pyralog_wire::message::{Scrub, Scrubbed};

use crate::client::Client;
use crate::error::ClientError;
use crate::limits::TIMEOUT_MAX;
use crate::requests::{RetrySafety, answer, name_unknown_log};

impl Client {
    /// Makes the server read every closed segment of a partition from disk, and returns any corruption that the server
    /// finds. The scrub runs at the rate of the server's background work. The call waits up to one day for the scrub to
    /// finish, regardless of the request timeout.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] or [`ClientError::Partition`] if the log or the partition does not exist,
    /// or with a connection, timeout or server error.
    pub async fn scrub(&self, log: &str, partition: PartitionId) -> Result<Scrubbed, ClientError> {
        let known = self.route_to(log, partition).await?;
        let request = Scrub { log: known.route.id, partition }.into();
        let called =
            self.call_within(TIMEOUT_MAX, Some(&known), request, RetrySafety::Idempotent).await;
        answer!(Scrub, name_unknown_log(log, called)?.response, "the result of a scrub")
    }
}
