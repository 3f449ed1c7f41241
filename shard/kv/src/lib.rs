//! Key-value spaces: their tables, commands and scripts.
//!
//! The core that owns a partition of a key-value space keeps an [`SpacePartition`], which holds the keys in memory and executes
//! commands on them. The core appends the [changes](SpacePartition::changes) to the partition's log, and replays the log at the
//! next start. Commands and replies are encoded in RESP, whichever protocol the client uses.

#![forbid(unsafe_code)]

pub mod arguments;
pub mod channels;
pub mod commands;
pub mod limits;
mod owner;
pub mod reply;
pub mod request;
mod scripts;
mod table;
pub mod transfers;

pub use commands::dump::file::{RdbError, RdbFile, RdbItem};
pub use commands::dump::import::{DumpedKey, DumpedValue};
pub use owner::{LEASE_LAPSED, PartitionPosition, PartitionResponse, SpacePartition, Ticket};
pub use table::{Changes, HASH_BITS, RewriteAction, UnrecognizedRecordError};
