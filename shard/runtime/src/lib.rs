//! The per-core runtime: executor, queues, lanes, files, sockets, clock, timers, random numbers and buffers.
//!
//! The decision logic elsewhere in Pyralog operates on plain values, and all side effects go through this crate. The
//! entry points are free functions ([`spawn()`], [`time::sleep`], [`file::DirectFile::open`], [`net::Listener::bind`]
//! …) that look up the context of the current thread. Every public type is concrete and wraps a private backend. Other
//! crates can therefore run on the simulation backend without a type parameter or a `cfg`. The production backend is
//! glommio, in `glommio_backend`. Only that directory and [`probe`] refer to glommio or `io_uring`.
//!
//! # The traps of glommio 0.9 and where each is handled
//!
//! The tests named below are modules of `tests/runtime.rs`.
//!
//! | pitfall | handled in | tested by |
//! |---|---|---|
//! | an executor parks forever despite runnable tasks | 10 ms preemption timer and the pulse thread, `glommio_backend::pulse` | unit tests of `pulse`, `traps` |
//! | an empty direct file makes the device appear to support polled I/O | one probe file per device, `glommio_backend::direct` | `file` |
//! | a short write is reported as a success | `file::direct` retries | `child`, `short` |
//! | an unaligned read near the end of a file returns stale bytes | `file::direct` aligns its reads | `file` |
//! | size and metadata are looked up by path, which is stale after a rename | `fstat` in `glommio_backend::direct` | `file` |
//! | a panic in a task ends the core; a panic in a blocking call hangs the caller | `task` catches both | `task` |
//! | `spawn_local` runs the task before it returns | tasks are always queued, `glommio_backend::executor` | `task` |
//! | yielding does not run the reactor | `yield_now` waits for an expired timer | `traps` |
//! | task wakers that cross threads have a 16-bit reference count and a race | only the waker of the core's wake-up task crosses threads, `bell` | `mesh` |
//! | dropping `accept` loses an accepted connection | the pending accept stays in the listener | `net` |
//! | cloning an SPSC endpoint corrupts the heap; shared channels panic without a peer | custom lanes, [`mesh`] | `mesh` |
//! | tasks that are alive when an executor ends leak their resources | every task is tracked and cancelled | `machine` |
//! | a core that gets no CPU before its first task sleeps forever | [`start`] wakes it with a signal | unit tests of `glommio_backend::executor` |
//! | an executor that is not bound to CPUs silently ignores the spin setting | a spinning executor is bound to all allowed CPUs | unit tests of `placement` |
//! | queue shares do not account for tasks that wait for the reactor | background tasks pause after each run, `yield_now` | `task` |
//! | `fdatasync` and `fallocate` on the ring are starved by a spinning core | they run on the blocking pool | - (measured) |
//! | each executor leaks one eventfd | not fixed: it happens once per core and process | `traps` |
//! | the blocking pool has one thread, pinned to the core's CPU | [`limits::BLOCKING_THREADS`] threads, on spare CPUs if there are any | `traps`, `machine` |
//! | the first timer of a process fires late | one warm-up timer before `shard_main` | - (`traps` checks it, but not reliably, because the delay occurs only once per process) |
//! | glommio calls `exit(1)` if the kernel is too old | [`probe`] checks first and returns an error | `child` (the probe) |
//! | `RLIMIT_MEMLOCK` | raised, and reported by [`Machine::memlock`] | `machine`, `child` |
//! | exceeding the file size limit kills the process with SIGXFSZ | [`start`] handles the signal | `child` |

#![deny(unsafe_code)]

pub mod buffer;
pub mod channel;
pub mod file;
pub mod limits;
pub mod memory;
pub mod mesh;
pub mod net;
pub mod offload;
pub mod probe;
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
    Core, JoinError, Machine, MachineConfig, MemlockReport, Pin, StartError, Stopper,
    install_file_size_signal_handler, start,
};
pub use task::{
    Class, Panicked, Task, spawn, spawn_blocking, spawn_durable, spawn_into, yield_if_needed,
    yield_now,
};
