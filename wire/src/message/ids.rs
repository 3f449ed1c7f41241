//! Messages of the id service, which allocates ranges of Scarab ids.

use rkyv::{Archive, Deserialize, Serialize};

use super::{JoinCluster, ShardAddress};

/// Requests a range of ids that is never issued to any other client. A client that needs many ids requests a block and
/// generates ids from it locally. Unused ids are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DealIds {
    /// The number of ids, from 1 to [`crate::limits::IDS_PER_REQUEST_MAX`].
    pub count: u32,
}

/// The response to a [`DealIds`]. It allocates `count` consecutive ticks of one id slot.
///
/// Tick `t` of slot `s` is the id `(t >> 13) << 23 | s << 13 | t & 8191` (`docs/concepts/sequencers.md`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct IdsDealt {
    /// The slot, 0 to 1023.
    pub slot: u16,
    /// The first tick. The upper 41 of its 54 bits are milliseconds since 2025-01-01T00:00:00Z.
    pub first_tick: u64,
    /// The count of allocated numbers, which equals the requested count.
    pub count: u32,
}

/// Adds an obelisk node to the cluster: a member that issues ids, but stores no records and never votes.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct JoinObelisk {
    /// The node, with the proof of [`JoinObelisk::with_token`].
    pub join: JoinCluster,
}

/// Requests the addresses of the obelisk nodes. Its body is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FindObelisks {}

/// The response to a [`FindObelisks`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ObelisksFound {
    /// The cores of all obelisk nodes that have ever started. The list is empty outside a cluster.
    pub shards: Vec<ShardAddress>,
}
