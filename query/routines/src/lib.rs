//! Batuta in the database.
//!
//! ```text
//! library/*.ba --(SQL text and values)--> host --> a connection of pyralog-tables
//! pyralog-tables --(procedures, triggers, functions)--> language --> program
//! background --> jobs, and stream --(transforms, actors)--> program
//! ```
//!
//! `docs/clients/routines.md` is the manual, and `docs/internals/decisions/0052-routines.md` gives the reasons for the design.
#![forbid(unsafe_code)]

pub mod limits;

mod background;
mod dead_letters;
mod host;
mod language;
mod parameters;
mod program;
mod stream;
mod values;

pub use background::Background;
pub use host::{DatabaseHost, Privileges};
pub use language::Batuta;
pub use program::interpreter;
