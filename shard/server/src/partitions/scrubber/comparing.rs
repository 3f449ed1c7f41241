//! Compares a replica with the replicas on other nodes, using checksums of committed records.
//!
//! Each replica compares itself with the replica on one other node, and queries the remaining nodes only about records
//! that differ. If all other replicas agree with each other, this replica has diverged: it marks its differing records
//! as corrupt, so that they are repaired. If the other replicas disagree with each other, an operator must decide.

use std::ops::Range;

use pyralog_log::ids::Offset;
use pyralog_log::partition::ReadError;
use pyralog_log::partition_file::{Checksums, Partition};
use pyralog_log::rate_limit::BackgroundRateLimiter;
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_wire::message::ReplicaPart;

use crate::metrics::Counter;
use crate::partitions::OwnedPartition;
use crate::shard::CoreContext;

/// A comparison of a local replica with the other replicas.
struct Comparison<'a> {
    core: &'a CoreContext,
    key: PartitionKey,
    partition: Partition,
    limiter: &'a BackgroundRateLimiter,
}

/// Compares the closed segments of a replica with those on the next node that has a replica.
///
/// # Errors
/// Fails if records of the local replica cannot be read.
pub(super) async fn compare(
    core: &CoreContext,
    owned: &OwnedPartition,
    limiter: &BackgroundRateLimiter,
) -> Result<(), ReadError> {
    let Ok(partition) = owned.partition() else { return Ok(()) };
    let key = owned.key();
    let comparison = Comparison { core, key, partition, limiter };
    let others = core.directory().map_or_default(|it| it.other_replicas(key));
    let partition = &comparison.partition;
    let mut rest = partition.comparable_from()..partition.comparable_until();
    while rest.start < rest.end && !others.is_empty() {
        let mine = comparison.partition.checksums(rest.clone(), false, limiter).await?;
        if mine.next == rest.start {
            break;
        }
        let range = rest.start..mine.next;
        rest.start = mine.next;
        for node in &others {
            // Skip replicas that are lagging or unreachable.
            let theirs = comparison.fetch_checksums(*node, ReplicaPart::Digest, &range).await;
            if let Some(theirs) = theirs.filter(|theirs| theirs.next == mine.next) {
                if theirs.digest != mine.digest {
                    comparison.report_differences(*node, &others, range).await?;
                }
                break;
            }
        }
    }
    Ok(())
}

impl Comparison<'_> {
    async fn fetch_checksums(
        &self,
        node: NodeId,
        part: ReplicaPart,
        range: &Range<Offset>,
    ) -> Option<Checksums> {
        let (next, bytes) =
            self.core.member().read_replica(node, self.key, part, range.clone(), 0).await?;
        Checksums::decode(next, &bytes)
    }

    /// Finds and logs the records in `range` that differ from those on `node`. Marks them as corrupt if this replica
    /// has diverged.
    async fn report_differences(
        &self,
        node: NodeId,
        others: &[NodeId],
        mut range: Range<Offset>,
    ) -> Result<(), ReadError> {
        while range.start < range.end {
            let mine = self.partition.checksums(range.clone(), true, self.limiter).await?;
            let part = range.start..mine.next;
            if part.is_empty() {
                break;
            }
            range.start = mine.next;
            let theirs =
                self.fetch_checksums(node, ReplicaPart::Checksums, &part).await.unwrap_or_default();
            let differing = mine.differing(&theirs);
            if let (Some(first), Some(last)) = (differing.first(), differing.last()) {
                let rest = others.iter().copied().filter(|other| *other != node);
                let is_wrong = self.is_outvoted(rest, &part, &theirs, &differing).await;
                let partition = self.key;
                let me = self.core.member().directory.local_node;
                tracing::error!(%partition, %first, %last, records = differing.len(), here = %me, there = %node, is_wrong,
                    "replicas have different records; this node's copies are repaired if the \
                     other replicas agree with each other");
                self.core.metrics.add(Counter::DifferingRecords, differing.len() as u64);
                for offset in differing.into_iter().filter(|_| is_wrong) {
                    // An error means that the record's batch is already marked as corrupt.
                    self.partition.mark_batch_corrupt(offset).await.ok();
                }
            }
        }
        Ok(())
    }

    /// Returns whether at least one node in `rest` responds, and all that respond agree with `theirs` at the
    /// `differing` offsets.
    async fn is_outvoted(
        &self,
        rest: impl Iterator<Item = NodeId>,
        range: &Range<Offset>,
        theirs: &Checksums,
        differing: &[Offset],
    ) -> bool {
        let mut agreeing = 0;
        for node in rest {
            let Some(opinion) = self.fetch_checksums(node, ReplicaPart::Checksums, range).await
            else {
                continue;
            };
            let disagrees = theirs.differing(&opinion);
            if differing.iter().any(|offset| disagrees.contains(offset)) {
                return false;
            }
            agreeing += 1;
        }
        agreeing > 0
    }
}
