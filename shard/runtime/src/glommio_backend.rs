//! The production backend: glommio 0.9, with workarounds for its pitfalls.
//!
//! The public types of this crate wrap the types defined here. This is the only directory that refers to glommio. An
//! alternative backend must define items with the same names.

mod descriptor;
mod direct;
mod executor;
mod memory;
mod placement;
mod pulse;
mod socket;

pub(crate) use direct::DirectFile;
pub(crate) use executor::{Core, CoreLaunchConfig, CoreThread, Handle, Timer, blocking, launch};
pub(crate) use executor::{StartDecision, wait_until_started, yield_to_reactor};
pub(crate) use memory::{FrozenBuffer, Memory, ReadBytes};
pub(crate) use placement::{assign_cpus, find_spare_cpus};
pub(crate) use pulse::Pulse;
pub(crate) use socket::{Listener, Stream};
