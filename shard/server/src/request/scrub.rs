//! On-demand scrubbing of a partition's closed segments.

use std::rc::Rc;

use pyralog_wire::limits::SCRUB_RANGES_MAX;
use pyralog_wire::message::{DamagedRange, Scrubbed};
use pyralog_wire::{ErrorReply, Response};

use super::errors::read_error;
use crate::partitions::OwnedPartition;
use crate::partitions::scrubber;
use crate::shard::Shard;

/// Reads all closed segments at the background rate limit, compares them with other replicas, and repairs corrupt
/// records from those replicas. The response lists as many corrupt ranges as fit.
pub(super) async fn scrub(
    shard: &Rc<Shard>,
    owned: &OwnedPartition,
) -> Result<Response, ErrorReply> {
    let partition = owned.partition()?;
    let found = partition.scrub(&shard.limiter).await.map_err(|error| read_error(&error))?;
    scrubber::count(shard, &found);
    scrubber::compare_and_repair(shard, owned, &shard.limiter, &found).await;
    let ranges = found.corrupt_ranges.iter().map(|damage| DamagedRange {
        segment: damage.segment,
        first: damage.offsets.start,
        next: damage.offsets.end,
    });
    Ok(Response::Scrub(Scrubbed {
        segments: found.segments,
        bytes: found.bytes,
        damaged_ranges: found.corrupt_ranges.len() as u64,
        damaged: ranges.take(SCRUB_RANGES_MAX).collect(),
    }))
}
