//! Key lookups: finds the latest record for a key in the partition's key index, and returns the batch that contains it.

use pyralog_log::ids::Offset;
use pyralog_log::partition_file::LatestKeyRecord;
use pyralog_runtime::time;
use pyralog_wire::Response;
use pyralog_wire::message::{FetchKey, KeyFetched};

use crate::limits::KEY_RESERVATION_BYTES;
use crate::partitions::OwnedPartition;
use crate::request::errors::read_error;
use crate::request::read_level;
use crate::service::{CoreReply, Outcome, Payload, PendingRequest};

/// Looks up a key. Like a small fetch, it adjusts its reservation once the size of the batch is known.
pub(super) async fn look_up(
    pending: &PendingRequest,
    owned: &OwnedPartition,
    fetch: FetchKey,
) -> Outcome {
    read_level::wait_for_read_level(pending, owned, fetch.level, Offset::ZERO).await?;
    let partition = owned.partition()?;
    let mut hold = pending.reserve_response_budget(KEY_RESERVATION_BYTES).await?;
    let started = time::now();
    // Read the watermarks first, so that the lookup result is at least as new as they are.
    let watermarks = partition.watermarks();
    let latest = partition.latest_by_key(&fetch.key).await.map_err(|error| read_error(&error))?;
    let (offset, slices) = match latest {
        Some(LatestKeyRecord { offset, read }) => (Some(offset), read.slices),
        None => (None, Vec::new()),
    };
    let payload = Payload::Slices(slices);
    let bytes = payload.len() as u64;
    hold.resize(bytes);
    pending.shard().core.metrics.read(bytes, time::now().since(started));
    let response = Response::FetchKey(KeyFetched {
        found: offset.is_some(),
        offset: offset.unwrap_or_default(),
        low: watermarks.low,
        high: watermarks.high,
    });
    Ok(CoreReply { response, payload, reservation: Some(hold) })
}
