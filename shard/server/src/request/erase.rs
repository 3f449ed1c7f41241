//! Erasure requests: appends the marker that erases records, and reports when the replicas have removed them.

use std::time::Duration;

use pyralog_log::batch::{Items, erasure_marker, nothing_in};
use pyralog_log::durability::Durability;
use pyralog_log::ids::{Offset, Timestamp};
use pyralog_log::partition::EraseError;
use pyralog_log::partition_file::Partition;
use pyralog_runtime::time;
use pyralog_wire::message::{
    Acks, Append, EraseRecords, ErasureFound, LogProperty, ReadLevel, RecordsErased,
};
use pyralog_wire::{ErrorCode, ErrorReply, Integrity, Kind, LogStorage, Response};

use super::errors::read_error;
use super::read_level;
use crate::partitions::{OwnedPartition, Partitions};
use crate::service::local_requests::append_here_as;
use crate::service::{PendingRequest, busy};

/// The interval at which a waiting request checks the replicas. It equals the delay until an idle follower learns of a commit.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The time for which a request waits for the replicas. It is far below the timeouts of clients and of forwarded requests.
const WAIT: Duration = Duration::from_secs(1);

/// Commits a marker that erases records.
pub(super) async fn erase(
    pending: &PendingRequest,
    owned: &OwnedPartition,
    EraseRecords { log, partition: number, ranges }: EraseRecords,
) -> Result<Response, ErrorReply> {
    let (shard, partition) = (pending.shard(), owned.partition()?);
    if let Some(reason) = refusal(&shard.partitions, owned, &partition) {
        let text = format!("records of {} cannot be erased, because {reason}", owned.name());
        return Err(ErrorReply::new(ErrorCode::InvalidRequest, text));
    }
    // A deposed leader would check the wrong log, and report an earlier erasure as the newest.
    read_level::confirm(pending, owned).await?;
    if !ranges.is_empty() {
        partition.check_erasure(&ranges).await.map_err(|error| match error {
            EraseError::Read(error) => read_error(&error),
            error => ErrorReply::new(ErrorCode::InvalidRequest, error.to_string()),
        })?;
        let durability = Some(Durability::Synced);
        let append = Append { log, partition: number, durability, acks: Acks::Quorum };
        let marker = erasure_marker(&ranges);
        let appended = append_here_as(Kind::EraseRecords, shard, owned, append, &marker);
        appended.ok_or_else(|| busy("the partition's buffers are full"))?.await?;
        shard.partitions.erasure_due.notify_all();
    }
    Ok(Response::EraseRecords(RecordsErased { end: owned.partition()?.erasure_end() }))
}

/// Returns the reason why the records of a log cannot be erased.
fn refusal(
    partitions: &Partitions,
    owned: &OwnedPartition,
    partition: &Partition,
) -> Option<&'static str> {
    let (config, catalog) = (owned.config(), partitions.core.catalog.borrow());
    let is_compacted =
        config.compaction.is_on || partition.compaction_stats().ran != Timestamp::default();
    let has_replicas =
        partitions.core.directory().is_some_and(|it| it.replication(owned.log()).0 > 1);
    let reasons = [
        (config.integrity != Integrity::None, "it has proofs, which cover every record"),
        (owned.name().starts_with('_'), "it belongs to Pyralog itself"),
        (catalog.space(owned.log()).is_some(), "it is a key-value space: delete the keys instead"),
        (config.storage == LogStorage::Memory, "it is an in-memory log"),
        (owned.striping.is_some(), "it has stripes"),
        (catalog.property(owned.log(), LogProperty::MIRROR).is_some(), "it is a mirror"),
        // Another replica may have older values of a key, which no query has seen and nothing would supersede any more.
        (is_compacted && has_replicas, "it is compacted and replicated: append tombstones instead"),
        (!partitions.can_erase(), "an older node of the cluster must be upgraded first"),
    ];
    reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
}

/// Returns the newest erasure, after waiting for the replicas to apply the markers below `until`.
pub(super) async fn find(
    pending: &PendingRequest,
    owned: &OwnedPartition,
    until: Offset,
) -> Result<Response, ErrorReply> {
    let (partitions, deadline) = (&pending.shard().partitions, time::now() + WAIT);
    loop {
        let is_complete =
            until == Offset::ZERO || partitions.is_erased_everywhere(owned, until).await?;
        read_level::check(pending, owned, ReadLevel::Committed)?;
        if is_complete || time::now() >= deadline {
            let end = owned.partition()?.erasure_end();
            return Ok(Response::FindErasure(ErasureFound { end, is_complete }));
        }
        time::sleep(CHECK_INTERVAL).await;
    }
}

/// Returns the batches of a client without their erasure markers, or `None` if they have none. The permission to append must not
/// suffice to erase. A mirror copies the markers of its source, so a sealed marker is replaced by an empty batch.
///
/// # Errors
/// Fails if a marker is not sealed, or if a batch is malformed.
pub(super) fn without_markers(payload: &[u8]) -> Result<Option<Vec<u8>>, ErrorReply> {
    if !Items::new(payload).batches().flatten().any(|it| it.header().is_erasure_marker()) {
        return Ok(None);
    }
    let mut kept = Vec::new();
    for batch in Items::new(payload).batches() {
        let batch = batch.map_err(|it| ErrorReply::new(ErrorCode::InvalidBatch, it.to_string()))?;
        let header = batch.header();
        if !header.is_erasure_marker() {
            kept.extend_from_slice(batch.bytes());
        } else if header.is_sealed() {
            kept.extend(nothing_in(header.covered_from()..header.next_offset()));
        } else {
            return Err(ErrorReply::new(
                ErrorCode::Denied,
                "only the server writes erasure markers",
            ));
        }
    }
    Ok(Some(kept))
}
