//! The source of the Scarab ids of records.
//!
//! The log treats ids as opaque: it requests the first id of each batch and writes it into the batch header. The
//! allocator (`seq::mint` in a server) guarantees that ids are unique. Appends are atomic, so the log checks that the
//! allocator is ready before it changes any state.

/// An allocator of record ids. It is called during an append, so it must not block.
pub trait RecordIds {
    /// Returns whether `records` consecutive ids can be allocated now. If not, the append fails with `Busy` and has no
    /// effect.
    fn ready(&mut self, records: u64) -> bool;

    /// Allocates the ids for a batch of `records` records and returns the first id. A preceding call to
    /// [`RecordIds::ready`] must have confirmed that these ids are available. This method is called for the batches of
    /// an append in order.
    fn deal(&mut self, records: u32) -> u64;
}

/// An allocator that always returns zero, which means "no id". It is used for system logs and wherever ids are not
/// needed.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoIds;

impl RecordIds for NoIds {
    fn ready(&mut self, _records: u64) -> bool {
        true
    }

    fn deal(&mut self, _records: u32) -> u64 {
        0
    }
}
