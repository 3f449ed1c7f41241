//! Erases chosen records from a log.

use std::collections::BTreeMap;
use std::ops::Range;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pyralog_formats::ids::{LogId, Offset, PartitionId};
use pyralog_wire::ErrorCode;
use pyralog_wire::limits::ERASED_RANGES_MAX;
use pyralog_wire::message::{EraseRecords, ErasureFound, FindErasure};

use crate::client::Client;
use crate::error::ClientError;
use crate::limits::TIMEOUT_MAX;
use crate::requests::{RetrySafety, RoutedLog, answer, name_unknown_log};

/// The number of partitions that are queried at a time, which leaves most of a connection's credit to other requests.
const REQUESTS_AT_ONCE: usize = 32;

impl Client {
    /// Erases the records at these offsets. Resolves when every reachable replica has removed them, and also the records of all
    /// earlier erasures of the log, regardless of the request timeout. Erasing a record twice has no further effect.
    ///
    /// # Errors
    /// Fails without an effect if the log does not allow erasure, or if its id is not `id`. After any other error, some of the
    /// records may have been erased, and the call can be repeated.
    pub async fn erase(
        &self,
        log: &str,
        id: LogId,
        offsets: &BTreeMap<PartitionId, Vec<Range<Offset>>>,
    ) -> Result<(), ClientError> {
        let known = self.route_to(log, offsets.keys().last().copied().unwrap_or_default()).await?;
        if known.route.id != id {
            return Err(known.replaced());
        }
        let mut ends = Vec::new();
        for partition in (0..known.partitions()).map(PartitionId::new) {
            let mut chunks =
                offsets.get(&partition).map_or(&[][..], Vec::as_slice).chunks(ERASED_RANGES_MAX);
            let mut end = Offset::ZERO;
            for ranges in [chunks.next().unwrap_or_default()].into_iter().chain(chunks) {
                let request = EraseRecords { log: id, partition, ranges: ranges.to_vec() };
                let called = self.call_within(
                    TIMEOUT_MAX,
                    Some(&known),
                    request.into(),
                    RetrySafety::Idempotent,
                );
                let response = name_unknown_log(log, called.await)?.response;
                end = answer!(EraseRecords, response, "the end of an erasure")?.end;
            }
            ends.push((partition, end));
        }
        for (partition, end) in ends.into_iter().filter(|(_, end)| *end > Offset::ZERO) {
            // The server delays each response.
            while !self.find_erasure(&known, partition, end).await?.is_complete {}
        }
        Ok(())
    }

    /// Returns the offset after the newest erasure of each partition, or zero for a partition without one. A cache of a
    /// partition's records must be dropped when its offset changes.
    ///
    /// # Errors
    /// Fails if the log does not exist, or with a connection, timeout or server error.
    pub async fn erasure_ends(&self, log: &str) -> Result<Vec<Offset>, ClientError> {
        let log = &self.route(log).await?;
        let ends = (0..log.partitions()).map(|partition| async move {
            match self.find_erasure(log, PartitionId::new(partition), Offset::ZERO).await {
                // A server that lacks the request cannot have erased anything.
                Err(ClientError::Server(it)) if it.is(ErrorCode::UnknownKind) => Ok(Offset::ZERO),
                found => Ok(found?.end),
            }
        });
        stream::iter(ends).buffered(REQUESTS_AT_ONCE).try_collect().await
    }

    async fn find_erasure(
        &self,
        log: &RoutedLog,
        partition: PartitionId,
        until: Offset,
    ) -> Result<ErasureFound, ClientError> {
        let called =
            self.call_for_log(log, FindErasure { log: log.route.id, partition, until }).await?;
        answer!(FindErasure, called.response, "the state of an erasure")
    }
}
