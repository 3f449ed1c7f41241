//! The counters and the id generator that a core owns.

pub(crate) mod counters;
pub(crate) mod ids;
