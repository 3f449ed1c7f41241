//! Deterministic simulation of many nodes with several cores each, in one thread and from one seed.
//!
//! This is the second backend of the crate. Code that runs on cores and uses files and sockets runs here unchanged:
//! every entry point looks up the context of its thread, and inside a [`Simulation`] that context is simulated. Time is
//! virtual and jumps to the next event, so an idle hour costs nothing. The seed determines which runnable task runs
//! next, how long a write takes, and which sectors survive a power failure. All events are fed into one hash, so two
//! runs with the same seed can be compared.
//!
//! ```
//! use pyralog_runtime::{MachineConfig, sim::Simulation, time};
//! use std::time::Duration;
//!
//! let world = Simulation::new(1);
//! let node = world.add_node("sleeper");
//! world.boot(node, &MachineConfig::default(), |_core| time::sleep(Duration::from_secs(3600)));
//! assert!(world.run_until(Duration::from_secs(4000), || !world.is_running(node)));
//! assert!(world.now() >= Duration::from_secs(3600));
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `universe` | the state of one simulation: time, tasks, scheduled events, nodes |
//! | `backend` | the types that this crate's public types wrap: core, task, timer, file, socket |
//! | `simulation` | the interface for tests: nodes, faults, time |
//! | `files` | operations on paths and whole files |
//! | `disk` | a disk with torn writes, bit rot and loss of unsynced data |
//! | `net` | connections with delays, resets and lost peers |
//! | `faults`, `trace` | the types that describe faults and trace events |

mod backend;
mod disk;
mod faults;
pub(crate) mod files;
mod net;
mod simulation;
mod state;
mod trace;

pub use disk::{Crash, FaultFilter};
pub use faults::{DiskFault, DiskFaults, MisdirectedWrite, NetFault, NetFaults};
pub use simulation::{Simulation, elapsed, note};
pub use trace::{NodeId, TraceEvent, TraceKind};

pub(crate) use backend::{Core, DirectFile, End, Handle, Listener, ReadBytes, Stream, Timer};
pub(crate) use backend::{blocking, yield_to_reactor};
pub(crate) use state::{
    entropy, is_simulated, monotonic, report_task_panic, wall, with_steady_clock,
};
