//! Truncates the stripes of a partition, after retention or a client has removed the references to their oldest batches.
//!
//! The references to a stripe have ascending offsets, so the stripe needs nothing before the oldest one. This also removes
//! batches that never got a reference, such as duplicates.

use std::collections::BTreeMap;
use std::rc::Rc;

use pyralog_log::batch::Items;
use pyralog_log::ids::{Offset, PartitionId};
use pyralog_log::partition_file::Partition;
use pyralog_runtime::{Class, spawn_into};
use pyralog_wire::Response;
use pyralog_wire::message::{FetchFrom, FindOffset, ReadLevel, TruncateLog};

use super::append::serving_epoch;
use super::envelopes::EnvelopeReader;
use super::reference::Reference;
use super::{Stripes, Striping, call};
use crate::partitions::{LeaderEpoch, OwnedPartition};
use crate::shard::Shard;

/// The number of bytes of references to read at a time. It equals the size of a file read.
const SCAN_BYTES: usize = 1 << 20;

/// Starts reclaiming in the background if this node leads the partition, unless that is in progress. After a failure, the
/// next call tries again.
pub(crate) fn start(shard: &Rc<Shard>, owned: &Rc<OwnedPartition>) {
    let Some(striping) = owned.striping.clone() else { return };
    let Some(turn) = striping.reclaiming.try_take() else { return };
    let (shard, owned) = (Rc::clone(shard), Rc::clone(owned));
    let reclaiming = async move {
        reclaim(&shard, &owned, &striping).await;
        drop(turn);
    };
    spawn_into(Class::Background, reclaiming).detach(); // Ends when the stripes have responded or failed.
}

async fn reclaim(shard: &Rc<Shard>, owned: &OwnedPartition, striping: &Striping) -> Option<()> {
    let (epoch, partition) = (serving_epoch(owned)?, owned.partition().ok()?);
    let (Stripes { log, partitions }, low) =
        (Stripes::of(&shard.core, owned)?, partition.watermarks().low);
    let mut ends = BTreeMap::new();
    for stripe in partitions.map(PartitionId::new) {
        if low <= striping.oldest_references.borrow().get(&stripe).copied().unwrap_or_default() {
            continue;
        }
        let find = FindOffset {
            log,
            partition: stripe,
            at: FetchFrom::Latest,
            level: ReadLevel::Committed,
        };
        if let Ok(Response::FindOffset(found)) =
            call(shard, find.into()).await.map(|it| it.response)
            && found.low < found.high
        {
            ends.insert(stripe, found.high);
        }
    }
    ends.first_key_value()?;
    // A batch below these ends must have its reference in this log now, or never get one. So wait for the staged appends,
    // and confirm that no later leader had started when the ends were read.
    drop(striping.ordering.take().await);
    let leading =
        owned.led_epoch().as_ref().filter(|it| it.epoch() == epoch).map(LeaderEpoch::leading)?;
    leading.confirm().await.then_some(())?;
    let oldest = oldest_references(&partition, EnvelopeReader::new(shard, log), low, &ends).await?;
    // A deposed leader may have truncated uncommitted references that its successor has.
    partition.leads(epoch).then_some(())?;
    for (stripe, end) in ends {
        let oldest = oldest.get(&stripe);
        let before = oldest.map_or(end, |(_, reference)| reference.offset.min(end));
        let truncated = call(shard, TruncateLog { log, partition: stripe, before }.into()).await;
        if let (Ok(_), Some((at, _))) = (truncated, oldest) {
            striping.oldest_references.borrow_mut().insert(stripe, *at);
        }
    }
    Some(())
}

/// Returns the first reference from `low` on to each of these stripes, with its offset. Returns `None` if the log or a stripe
/// cannot be read. References to lost batches do not count, because later batches may have lower offsets.
async fn oldest_references(
    partition: &Partition,
    mut envelopes: EnvelopeReader<'_>,
    low: Offset,
    stripes: &BTreeMap<PartitionId, Offset>,
) -> Option<BTreeMap<PartitionId, (Offset, Reference)>> {
    let (mut next, end, mut oldest) = (low, partition.watermarks().end, BTreeMap::new());
    while next < end && oldest.len() < stripes.len() {
        let read = partition.read_appended(next, SCAN_BYTES).await.ok()?;
        for batch in read.slices.iter().flat_map(|slice| Items::new(slice).batches()) {
            let batch = batch.ok()?.verify().ok()?;
            if let Some(reference) = Reference::decode(&batch)
                && stripes.contains_key(&reference.stripe)
                && !oldest.contains_key(&reference.stripe)
                && envelopes.read(reference, || 1).await.ok()?.is_some()
            {
                let last = Offset::new(batch.header().next_offset().get() - 1);
                oldest.insert(reference.stripe, (last, reference));
            }
        }
        next = Some(read.next_offset).filter(|it| *it > next)?;
    }
    Some(oldest)
}
