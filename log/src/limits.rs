//! All limits of this crate, each with its unit and derivation.

mod journal;
mod merkle;
mod partition;
mod tier;

pub use pyralog_formats::limits::*;

pub use journal::*;
pub use merkle::*;
pub use partition::*;
pub use tier::*;

/// Returns the limits that this crate adds to those of the formats crate, in the order in which they are printed.
#[must_use]
pub fn limits() -> Vec<Limit> {
    [partition::PARTITION, journal::JOURNAL, tier::TIER, merkle::MERKLE].concat()
}
