//! The implementation of `pyralog bench`: the load generator, ceilings, comparisons and reports.
//!
//! The manual is `docs/operate/benchmarks.md`. The modules fit together as follows:
//!
//! ```text
//! args -> bench -> suite ----> server (a child process)
//!                    |
//!                    +-------> ceiling (what the machine allows)
//!                    v
//!                   run: threads that carry out a scenario
//!                    |     schedule, payload -> driver -> recorder
//!                    v
//!                  result (a file) -> summary, page, compare
//! ```
//!
//! The decision logic is pure and is tested in isolation: when records are due (`schedule`), what they contain
//! (`payload`), when a latency starts (`recorder`), and whether a run is valid (`run::validity`).
#![forbid(unsafe_code)]

pub mod args;
mod bench;
pub mod bottleneck;
pub mod ceiling;
mod clock;
pub mod compare;
pub mod display;
mod driver;
pub mod environment;
mod figures;
mod lifecycle;
pub mod limits;
mod live;
mod memory;
mod own_core;
pub mod page;
mod payload;
mod recorder;
pub mod result;
pub mod result_file;
mod run;
#[cfg(test)]
mod sample;
pub mod scenario;
pub mod schedule;
mod sequencers;
mod server;
mod share;
pub mod statistics;
pub mod store;
mod suite;
mod summary;
mod table;
mod usage;

pub use args::{BenchArgs, BenchCommand};
pub use bench::{OutputFormat, run};
