//! Chain replication, in which each replica passes the records on to the next one. The leader then sends each record
//! once, however many replicas the log has.
//!
//! ```text
//!           records          records
//! leader ============> A ============> B
//!    |                 ^
//!    +-- "forward 100..120 to B"
//! ```
//!
//! A chain changes only the path of the bytes. The leader still decides which records each follower receives and when,
//! and B's response returns to it through A. Epochs, quorums and elections are therefore the same as without a chain,
//! and the leader repairs a broken chain on its own by sending directly.

use std::ops::Range;

use futures_util::FutureExt;
use pyralog_log::batch::{Item, Items};
use pyralog_log::durability::Durability;
use pyralog_log::ids::{Epoch, Offset};
use pyralog_log::partition_file::Partition;
use pyralog_runtime::buffer::Slice;
use pyralog_runtime::channel::FairLock;
use pyralog_runtime::time;

use crate::follower::RESPONSE_DELAY_MAX;
use crate::ids::NodeId;
use crate::leader::{FollowError, Follower, Position};

/// The number of bytes to read at a time. It equals the size of a file read.
const READ_BYTES: usize = 1 << 20;

/// A message of the leader that one follower sends to another from its own log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hop {
    /// The leader's epoch.
    pub epoch: Epoch,
    /// The leader's commit point.
    pub committed: Offset,
    /// The durability level that the response must guarantee.
    pub level: Durability,
    /// The records to send. Both ends are batch boundaries.
    pub offsets: Range<Offset>,
}

/// Sorts the followers into the order of the chain that starts at `leader`. The chain enters each rack once, so that
/// each record crosses as few rack boundaries as possible.
pub fn sort<'a>(followers: &mut [NodeId], leader: NodeId, rack_of: impl Fn(NodeId) -> &'a str) {
    // Start after the leader, so that every node is in the middle of some chains and at the end of others.
    followers.sort_by_key(|node| {
        let (rack, first) = (rack_of(*node), rack_of(leader));
        (rack < first, rack, *node < leader, *node)
    });
}

/// Sends records of this follower to the next one. Returns that follower's position and the number of bytes sent. Calls
/// that share `order` send in the order in which they were first polled.
///
/// # Errors
/// Fails if this replica does not follow the leader of the hop's epoch, does not receive the records within
/// [`RESPONSE_DELAY_MAX`], or has removed or compacted some of them. Also fails if the next follower does.
pub async fn forward(
    partition: &Partition,
    order: &FairLock,
    hop: Hop,
    next: &dyn Follower,
) -> Result<(Position, usize), FollowError> {
    let deadline = time::now() + RESPONSE_DELAY_MAX;
    let turn = order.take().await;
    loop {
        let stepped = partition.stepped();
        if partition.submitted_end() >= hop.offsets.end {
            break;
        }
        time::timeout_at(deadline, stepped).await.map_err(|_elapsed| lacks_records())?;
    }
    // A replica has the leader's records only while it follows that leader, so check the epoch on both sides of the read.
    partition.commit(hop.epoch, hop.committed)?;
    let batches = read_unchanged(partition, hop.offsets).await.ok_or_else(lacks_records)?;
    partition.commit(hop.epoch, hop.committed)?;
    let bytes = batches.iter().map(|batches| batches.len()).sum();
    let mut call = next.take(hop.epoch, hop.committed, hop.level, batches);
    let early = (&mut call).now_or_never(); // The first poll queues the call.
    drop(turn);
    let position = if let Some(position) = early { position } else { call.await };
    Ok((position?, bytes))
}

/// Reads exactly these records. Returns `None` if one of them is missing, because replicas compact their logs at
/// different times: a follower that mixed two such logs could keep a record and miss its tombstone.
async fn read_unchanged(partition: &Partition, offsets: Range<Offset>) -> Option<Vec<Slice>> {
    let (mut next, mut slices) = (offsets.start, Vec::new());
    while next < offsets.end {
        let from = next;
        for slice in partition.read_appended(from, READ_BYTES).await.ok()?.slices {
            let mut items = Items::new(&slice);
            while next < offsets.end
                && let Some(item) = items.next()
            {
                if let Item::Batch(batch) = item.ok()? {
                    let header = batch.header();
                    (header.owner.base_offset == next && header.removed == 0).then_some(())?;
                    next = header.next_offset();
                }
            }
            slices.push(slice.slice(0..items.position()));
        }
        (next > from).then_some(())?;
    }
    slices.retain(|slice| !slice.is_empty());
    (next == offsets.end).then_some(slices)
}

fn lacks_records() -> FollowError {
    FollowError::Refused("the previous replica of the chain lacks the records".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_starts_in_the_rack_of_its_leader_and_enters_each_rack_once() {
        let chain = |leader: u64, racks: [&'static str; 5]| {
            let mut followers: Vec<_> =
                (0..5).filter(|it| *it != leader).map(NodeId::new).collect();
            let rack_of = |node: NodeId| racks[usize::try_from(node.get()).unwrap()];
            sort(&mut followers, NodeId::new(leader), rack_of);
            followers.into_iter().map(NodeId::get).collect::<Vec<_>>()
        };
        assert_eq!(chain(2, [""; 5]), [3, 4, 0, 1]);
        assert_eq!(chain(4, ["a", "b", "c", "a", "b"]), [1, 2, 0, 3]);
    }
}
