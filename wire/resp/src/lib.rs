//! Key-value spaces, and the protocol of Redis for them.
//!
//! The core that owns a partition of a space keeps an [`Owner`]: the keys in memory, and the commands on them. It appends the
//! [changes](Owner::changes) to the partition's log, and replays that at the next start. Each connection has a [`Session`], which sends
//! commands to their owners through the door of its [`Core`].

#![forbid(unsafe_code)]

mod channels;
mod commands;
pub mod limits;
mod owner;
mod reply;
mod request;
mod scripts;
mod session;
mod table;
mod words;

pub use owner::{Answer, LEASE_LAPSED, Owner, Place, Ticket};
pub use session::{Answered, Core, RedisNode, Session, Topology};
pub use table::{Changes, Foreign};
