//! The per-core runtime: executor, queues, lanes, files, sockets, clock, timers, random numbers and buffers.
//!
//! The decision logic elsewhere in Pyralog operates on plain values, and all side effects go through this crate. The
//! entry points are free functions ([`spawn()`], [`time::sleep`], [`file::DirectFile::open`], [`net::Listener::bind`]
//! …) that look up the context of the current thread. Every public type is concrete and wraps a private backend. Other
//! crates can therefore run on the simulation backend without a type parameter or a `cfg`. The production backend is
//! glommio's executor with a ring of our own, in `glommio_backend`. Only that directory and [`probe`] refer to glommio
//! or `io_uring`.
//!
//! # The pitfalls of glommio 0.9 and where each is handled
//!
//! The tests named below are modules of `tests/runtime.rs`.
//!
//! | pitfall | handled in | tested by |
//! |---|---|---|
//! | an executor parks forever despite runnable tasks | its reactor is not used, `glommio_backend::executor` | `reactor` |
//! | a panic in a task ends the core | `task` catches it | `task` |
//! | `spawn_local` runs the task before it returns | tasks are always queued, `glommio_backend::executor` | `task` |
//! | task wakers that cross threads have a 16-bit reference count and a race | other threads ring the `doorbell` | `mesh` |
//! | cloning an SPSC endpoint corrupts the heap; shared channels panic without a peer | custom lanes, [`mesh`] | `mesh` |
//! | tasks that are alive when an executor ends leak their resources | every task is tracked and cancelled | `machine` |
//! | each executor leaks one eventfd | not fixed: it happens once per core and process | `reactor` |
//! | glommio calls `exit(1)` if the kernel is too old | [`probe`] checks first and returns an error | `child` |
//! | glommio needs 512 KiB of `RLIMIT_MEMLOCK` | [`start`] raises the limit | `child` |

#![deny(unsafe_code)]

pub mod buffer;
pub mod channel;
pub mod file;
pub mod lifecycle;
pub mod limits;
pub mod memory;
pub mod mesh;
pub mod net;
pub mod offload;
pub mod probe;
pub mod process;
pub mod rng;
pub mod sim;
pub mod time;

mod backend;
mod clock;
mod core_context;
mod doorbell;
mod error;
mod glommio_backend;
mod machine;
mod task;

pub use error::{IoError, IoErrorKind};
pub use machine::{
    Core, JoinError, Machine, MachineConfig, Pin, RingFeatures, StartError, Stopper,
    install_file_size_signal_handler, start,
};
pub use task::{
    Class, Panicked, Task, spawn, spawn_blocking, spawn_durable, spawn_into, yield_if_needed,
    yield_now,
};
