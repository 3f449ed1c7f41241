//! The storage of a partition: segments, indexes, recovery and the in-memory log.
#![forbid(unsafe_code)]

pub mod budget;
pub mod checkpoint;
pub mod compaction;
pub mod index;
pub mod inspect;
pub mod journal;
pub mod limits;
pub mod manifest;
pub mod memory_budget;
pub mod merkle;
pub mod partition;
pub mod partition_file;
pub mod rate_limit;
pub mod recovery;
pub mod recovery_file;
pub mod remote;
pub mod reserve;
pub mod restore;
pub mod retention;
pub mod segment_writer;
pub mod sessions;
pub mod tier;

mod erasure;
#[cfg(test)]
mod golden_tests;
mod manifest_file;
mod segment_file;
mod stored;
mod tail;
#[cfg(test)]
mod testing;
mod transactions;

pub use pyralog_formats::layout::FormatError;
pub use pyralog_formats::{
    backoff, batch, durability, hex, ids, layout, mark, partitioner, proof, segment, text,
};

use std::pin::Pin;

/// A type-erased future. The body of an `async fn` is compiled in every package that awaits it, whereas a function that
/// returns this type is compiled only once, here. Do not use it for code that runs on every append or read.
type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;
