//! Detects that this node was started on an old copy of its data directory.
//!
//! A node that starts on an old copy has forgotten votes and records that it acknowledged, so a quorum that includes it
//! can lose committed data. Each node therefore keeps a *disk clock*: a counter that every [disk probe](super::disk)
//! increments and syncs. Heartbeats carry all disk clocks that the sender has seen, and each node stores them together
//! with its own. A data directory is outdated if any member has seen a higher value of the node's clock than the
//! directory contains.
//!
//! After a start, a node does not vote, seal epochs or advance its disk clock until other members have confirmed the
//! clock's value. No protocol can detect the rollback while all members that saw the later state are down.
//!
//! The disk clock file has two slots that are overwritten alternately, so that a torn write leaves the previous state
//! intact.

use std::collections::BTreeMap;
use std::path::Path;

use pyralog_log::layout::{Builder, Fields, FormatError};
use pyralog_replication::ids::NodeId;
use pyralog_runtime::{IoError, IoErrorKind, file};

/// The name of the file in the directory `cluster`.
pub(super) const FILE: &str = "clocks";

/// The error of a node whose directory is outdated.
pub const OUTDATED: &str = "this data directory is an old copy: other members have seen a \
    later state of this node, and it could lose acknowledged writes if it voted. Put the current \
    directory back, or run `pyralog cluster remove` for this node and join again with an empty one";

const MAGIC: [u8; 8] = *b"PYRACLOK";
const VERSION: u32 = 1;
/// The size of a slot in the disk clock file. It is one disk block, so that a write to one slot cannot tear the other.
const SLOT_BYTES: usize = 4096;
const ENTRY_BYTES: usize = 16;
/// The maximum number of entries in a slot of the disk clock file. It is several times the maximum number of cluster
/// members.
const ENTRIES_MAX: usize = 250;

/// The disk clock of this node and, for each node's clock, the highest value that any member has seen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct DiskClocks {
    /// This node's disk clock as stored on stable storage, or `None` if the file is corrupt.
    own: Option<u64>,
    seen: BTreeMap<NodeId, u64>,
}

impl DiskClocks {
    /// Reads the disk clock file. If the file is missing, this node's clock is 0.
    pub(super) async fn load(path: &Path) -> Result<Self, IoError> {
        match file::read_small(path, 2 * SLOT_BYTES).await {
            Err(error) if error.kind() == IoErrorKind::NotFound => {
                Ok(Self { own: Some(0), ..Self::default() })
            }
            read => Ok(Self::from_slots(&read?)),
        }
    }

    fn from_slots(bytes: &[u8]) -> Self {
        let slots: Vec<_> = bytes.chunks(SLOT_BYTES).flat_map(Self::decode).collect();
        // If a slot is invalid, add one to the clock, because that slot may have held the next value.
        let lost = u64::from(slots.len() < 2);
        let newest = slots.into_iter().max_by_key(|it| it.own).unwrap_or_default();
        Self { own: newest.own.map(|own| own + lost), ..newest }
    }

    /// Returns the highest known value of a node's clock.
    pub(super) fn seen(&self, node: NodeId) -> u64 {
        self.seen.get(&node).copied().unwrap_or(0)
    }

    /// Records that a member has seen this value of a node's clock.
    pub(super) fn observe(&mut self, node: NodeId, clock: u64) {
        if clock > self.seen(node) && (self.seen.len() < ENTRIES_MAX || self.seen(node) > 0) {
            self.seen.insert(node, clock);
        }
    }

    /// Drops the clock of a node that was removed from the cluster.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.seen.remove(&node);
    }

    /// Returns whether a member has seen a later state of the node `me` than this directory has.
    pub(super) fn is_outdated(&self, me: NodeId) -> bool {
        self.own.is_some_and(|own| own < self.seen(me))
    }

    /// Returns the state to store next. If `advances` is true, this node's clock is raised above every value seen for
    /// it so far.
    pub(super) fn next(&self, me: NodeId, advances: bool) -> Self {
        let higher = self.own.unwrap_or(0).max(self.seen(me)) + 1;
        Self { own: if advances { Some(higher) } else { self.own }, seen: self.seen.clone() }
    }

    /// Adopts this node's clock value from `stored`, a state that has reached stable storage. Only a durable value may
    /// be reported to other nodes.
    pub(super) fn stored(&mut self, me: NodeId, stored: &Self) {
        self.own = stored.own;
        self.observe(me, stored.own.unwrap_or(0));
    }

    /// Writes this state to the file slot that its clock value selects, and syncs it.
    pub(super) async fn store(&self, path: &Path) -> Result<(), IoError> {
        let position = self.own.unwrap_or(0) % 2 * SLOT_BYTES as u64;
        match file::write_over(path, position, self.encode()).await {
            Err(error) if error.kind() == IoErrorKind::NotFound => {
                file::write_small_atomic(path, self.encode().repeat(2)).await
            }
            written => written,
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut builder = Builder::new(MAGIC, VERSION);
        builder.u64(self.own.unwrap_or(u64::MAX)).u64(self.seen.len() as u64);
        for (node, clock) in &self.seen {
            builder.u64(node.get()).u64(*clock);
        }
        builder.pad_to(SLOT_BYTES).finish()
    }

    fn decode(slot: &[u8]) -> Result<Self, FormatError> {
        let mut fields = Fields::open(slot, MAGIC, VERSION)?;
        let own = Some(fields.u64()?).filter(|own| *own != u64::MAX);
        let entries = 0..fields.count(ENTRY_BYTES)?;
        let seen = entries.map(|_| Ok((NodeId::new(fields.u64()?), fields.u64()?)));
        Ok(Self { own, seen: seen.collect::<Result<_, FormatError>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId::new(1);

    fn slot(own: u64) -> Vec<u8> {
        DiskClocks { own: Some(own), seen: [(NodeId::new(2), 9)].into() }.encode()
    }

    fn is_outdated(file: &[u8], seen: u64) -> bool {
        let mut clocks = DiskClocks::from_slots(file);
        clocks.observe(ME, seen);
        clocks.is_outdated(ME)
    }

    #[test]
    fn a_directory_is_outdated_only_if_a_member_has_seen_a_higher_clock() {
        let file = [slot(6), slot(5)].concat();
        assert_eq!(DiskClocks::from_slots(&file).seen(NodeId::new(2)), 9);
        assert_eq!((is_outdated(&file, 6), is_outdated(&file, 7)), (false, true));
    }

    #[test]
    fn corruption_does_not_make_a_current_directory_outdated() {
        let mut file = [slot(6), slot(5)].concat();
        file[20] ^= 1;
        assert_eq!((is_outdated(&file, 6), is_outdated(&file, 7)), (false, true));
        file[SLOT_BYTES + 20] ^= 1;
        assert!(!is_outdated(&file, 1000));
    }
}
