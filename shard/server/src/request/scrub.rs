//! On-demand scrubbing of a partition's closed segments.

use std::rc::Rc;

use pyralog_wire::limits::SCRUB_RANGES_MAX;
use pyralog_wire::message::{DamagedRange, Scrubbed};
use pyralog_wire::{ErrorReply, Response};

use super::errors::read_error;
use crate::partitions::{OwnedPartition, Partitions, scrubber};

/// Reads all closed segments at the background rate limit, compares them with other replicas, and repairs corrupt
/// records from those replicas. The response lists as many corrupt ranges as fit.
pub(super) async fn scrub(
    partitions: &Rc<Partitions>,
    owned: &OwnedPartition,
) -> Result<Response, ErrorReply> {
    let partition = owned.partition()?;
    let found = partition.scrub(&partitions.limiter).await.map_err(|error| read_error(&error))?;
    scrubber::count(partitions, &found);
    scrubber::compare_and_repair(partitions, owned, &partitions.limiter, &found).await;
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
