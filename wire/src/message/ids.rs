//! Messages of the id service, which allocates ranges of Scarab ids. They have a fixed size and no pointers.

use rkyv::{Archive, Deserialize, Serialize};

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
