//! The fetch path: waits for records, reserves memory budget for them, reads them, and returns references to their
//! buffers.
//!
//! A fetch that waits at the tail holds no memory budget. It reserves budget only when there are records to read.
//! Records are sent to the socket directly from the log's buffers. Only small payloads are copied.

use std::path;
use std::time::Duration;

use pyralog_log::ids::Offset;
use pyralog_log::index::IndexScanStart;
use pyralog_log::partition::{PartitionReadResult, ReadError};
use pyralog_log::partition_file::Partition;
use pyralog_runtime::time;
use pyralog_wire::message::{
    Fetch, FetchEncrypted, FetchFrom, Fetched, FileFound, FindFile, FindOffset, OffsetFound,
    ReadLevel, StableOffset,
};
use pyralog_wire::{ErrorReply, Response};

use crate::connection::run_until_interrupted;
use crate::metrics::Counter;
use crate::partitions::OwnedPartition;
use crate::request::errors::read_error;
use crate::request::{read_level, replicas};
use crate::service::{CoreReply, Outcome, Payload, PendingRequest, busy};
use crate::stripes;

/// Reads records, starting at the requested position.
pub(super) async fn read(
    pending: &PendingRequest,
    owned: &OwnedPartition,
    fetch: Fetch,
) -> Outcome {
    if owned.striping.is_none() {
        return read_stored(pending, owned, fetch, 1).await;
    }
    // The size of the references is unrelated to the size of the records.
    let fetch = Fetch { bytes_min: fetch.bytes_min.min(1), ..fetch };
    let reply = read_stored(pending, owned, fetch, stripes::read::EXPANSION_MIN).await?;
    Box::pin(stripes::read::resolve(pending.shard(), owned, reply, pending.granted_bytes())).await
}

/// Reads the batches as the partition stores them. They fill at most the `expansion`-th part of the granted budget.
async fn read_stored(
    pending: &PendingRequest,
    owned: &OwnedPartition,
    fetch: Fetch,
    expansion: usize,
) -> Outcome {
    let shard = pending.shard();
    let position = match fetch.from {
        FetchFrom::Offset(offset) => offset,
        FetchFrom::Earliest | FetchFrom::Latest | FetchFrom::Time(_) => Offset::ZERO,
    };
    read_level::wait_for_read_level(pending, owned, fetch.level, position).await?;
    let partition = owned.partition()?;
    let from = resolve(&partition, fetch.from).await?;
    if fetch.bytes_min > 0 && fetch.wait_ms > 0 {
        let deadline = time::now() + Duration::from_millis(fetch.wait_ms.into());
        let bytes_min = usize::try_from(fetch.bytes_min).unwrap_or(usize::MAX);
        let beyond = partition.wait_beyond(from, bytes_min);
        let leading = owned.led_epoch().as_ref().map(|reign| reign.leading().changed());
        let beyond = async {
            match leading {
                // Stop waiting if leadership changes, because new records would then arrive on another node.
                Some(changed) => run_until_interrupted(changed, beyond).await.unwrap_or_default(),
                None => beyond.await,
            }
        };
        pending.wait_for(beyond, deadline).await;
    }
    let started = time::now();
    let mut hold = pending.reserve_response_budget(fetch.bytes_max).await?;
    let bytes_max = usize::try_from(hold.bytes()).unwrap_or(usize::MAX);
    let read = partition.fetch(from, bytes_max.div_ceil(expansion)).await;
    // Check leadership before examining the read result. A former leader may lack records that the reader has seen, and
    // would wrongly report them as lost.
    read_level::check(pending, owned, fetch.level)?;
    let read = match read {
        Ok(read) => read,
        // The reader is ahead of this leader's high watermark. The previous leader may have exposed more records,
        // because it had synced a transaction marker that this leader has not synced yet.
        Err(ReadError::OutOfRange { high, .. })
            if owned.led_epoch().is_some() && high < from && from <= partition.committed() =>
        {
            return Err(busy("an earlier transaction has not ended on this node yet"));
        }
        // Another replica may have an intact copy of records that are corrupt here.
        Err(error) => {
            return replicas::fetch_elsewhere(&shard.partitions, owned, from, hold, &error).await;
        }
    };
    let PartitionReadResult { slices, first_offset, next_offset, watermarks, is_ahead, .. } = read;
    let payload = Payload::Slices(slices);
    let bytes = payload.len() as u64;
    hold.resize(bytes);
    shard.core.metrics.read(bytes, time::now().since(started));
    shard.core.metrics.add(Counter::ReadsAhead, is_ahead.into());
    let (low, high) = (watermarks.low, watermarks.high);
    let response = Response::Fetch(Fetched { first_offset, next_offset, low, high });
    Ok(CoreReply { response, payload, reservation: Some(hold) })
}

/// Reads records for a backup, which keeps them in their stored form, without decryption.
pub(super) async fn read_encrypted(
    pending: &PendingRequest,
    owned: &OwnedPartition,
    fetch: FetchEncrypted,
) -> Outcome {
    // A backup fetch does not specify a read level. A replica that cannot reach a leader serves the fetch from local
    // data, so that the last surviving node can be backed up.
    let is_cut_off = pending
        .shard()
        .core
        .directory()
        .is_some_and(|it| it.is_cut_off_from(fetch.log, fetch.partition));
    let level = if is_cut_off { ReadLevel::Eventual } else { ReadLevel::Committed };
    let mut reply = Box::pin(read(pending, owned, Fetch { level, ..fetch.into() })).await?;
    if let Response::Fetch(fetched) = reply.response {
        reply.response = Response::FetchEncrypted(fetched);
    }
    Ok(reply)
}

/// Reads the committed batch that contains `offset`, whatever the outcome of its transaction.
pub(super) async fn read_batch(
    pending: &PendingRequest,
    owned: &OwnedPartition,
    offset: Offset,
) -> Outcome {
    let partition = owned.partition()?;
    let mut hold = pending.reserve_response_budget(1).await?;
    let (low, high) = (partition.watermarks().low, partition.watermarks().high);
    let mut fetched = Fetched { first_offset: offset, next_offset: offset, low, high };
    let mut slices = Vec::new();
    if (low..partition.committed()).contains(&offset) {
        let read = partition.read_appended(offset, 1).await.map_err(|error| read_error(&error))?;
        (fetched.first_offset, fetched.next_offset) = (read.first_offset, read.next_offset);
        slices = read.slices;
    }
    let payload = Payload::Slices(slices);
    hold.resize(payload.len() as u64);
    let reply =
        CoreReply { response: Response::FetchBatch(fetched), payload, reservation: Some(hold) };
    if owned.striping.is_none() {
        return Ok(reply);
    }
    Box::pin(stripes::read::resolve(pending.shard(), owned, reply, 1)).await
}

/// Resolves a position to an offset. Fails if the offset is outside the partition's range.
pub(super) async fn find_offset(
    pending: &PendingRequest,
    owned: &OwnedPartition,
    find: FindOffset,
) -> Result<Response, ErrorReply> {
    read_level::wait_for_read_level(pending, owned, find.level, Offset::ZERO).await?;
    let partition = owned.partition()?;
    let offset = resolve(&partition, find.at).await;
    read_level::check(pending, owned, find.level)?;
    let offset = offset?;
    let (low, high) = (partition.watermarks().low, partition.watermarks().high);
    if offset < low || offset > high {
        return Err(read_error(&ReadError::OutOfRange { low, high }));
    }
    Ok(Response::FindOffset(OffsetFound { offset, low, high }))
}

/// Returns the high watermark, and whether a committed transaction may have records beyond the high watermark.
pub(super) async fn find_stable_offset(
    pending: &PendingRequest,
    owned: &OwnedPartition,
) -> Result<Response, ErrorReply> {
    read_level::confirm(pending, owned).await?;
    read_level::check(pending, owned, ReadLevel::Linearizable)?;
    let partition = owned.partition()?;
    let (high, hides_commit) = (partition.watermarks().high, partition.hides_commit());
    Ok(Response::FindStableOffset(StableOffset { high, hides_commit }))
}

/// Locates the segment file that contains a record, for a client on the same host.
pub(super) async fn find_file(
    owned: &OwnedPartition,
    find: FindFile,
) -> Result<Response, ErrorReply> {
    let place =
        owned.partition()?.file_of(find.offset).await.map_err(|error| read_error(&error))?;
    let is_plain = owned.partition()?.config().key.is_none() && owned.striping.is_none();
    let found = place.filter(|_| is_plain).and_then(|place| {
        let path = path::absolute(&place.path).ok()?.into_os_string().into_string().ok()?;
        let IndexScanStart { position, offset } = place.start;
        let (name, position) = (place.key.name(), position.get());
        Some(FileFound { path, name, position, offset, end: place.end })
    });
    let none = || FileFound {
        path: String::new(),
        name: 0,
        position: 0,
        offset: find.offset,
        end: find.offset,
    };
    Ok(Response::FindFile(found.unwrap_or_else(none)))
}

/// Resolves a position to an offset, using the partition's current state.
async fn resolve(partition: &Partition, from: FetchFrom) -> Result<Offset, ErrorReply> {
    match from {
        FetchFrom::Offset(offset) => Ok(offset),
        FetchFrom::Earliest => Ok(partition.watermarks().low),
        FetchFrom::Latest => Ok(partition.watermarks().high),
        FetchFrom::Time(at) => {
            partition.offset_at_time(at).await.map_err(|error| read_error(&error))
        }
    }
}
