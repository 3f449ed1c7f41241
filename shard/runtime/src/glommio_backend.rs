//! The production backend: glommio's executor runs the tasks, and a ring of our own does their I/O (decision 0029).
//!
//! The public types of this crate wrap the types defined here. This is the only directory that refers to glommio. An
//! alternative backend must define items with the same names.

mod blocking;
mod direct;
mod executor;
mod memory;
mod placement;
mod reactor;
mod ring;
mod socket;

pub(crate) use blocking::blocking;
pub(crate) use direct::DirectFile;
pub(crate) use executor::{Core, CoreLaunchConfig, CoreThread, Handle, StartDecision, launch};
pub(crate) use memory::{FrozenBuffer, Memory};
pub(crate) use placement::{assign_cpus, find_spare_cpus};
pub(crate) use reactor::{Timer, yield_to_reactor};
pub(crate) use socket::{Listener, Stream};
