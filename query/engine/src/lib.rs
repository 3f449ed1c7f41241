//! SQL over logs and files: the library of `pyralog-query`, built on `DataFusion`.
//!
//! A log is a table that was never described. When a statement names one, [`session`](Session) takes a snapshot of it, which is a
//! vector of offsets, and looks at some of its records to find the columns. A scan then reads the ranges of offsets that the
//! statement is about, and of each record the fields that it needs.
//!
//! ```text
//! Session: names --> RecordTable (snapshot, shape) --> plan --> Scan --> BatchBuilder --> batches of columns --> Sink
//!    ^                                                         |
//!    +------------- Misfit: the shape widens, and it runs again
//! ```
//!
//! `docs/clients/sql.md` is the manual, and `docs/internals/decisions/0018-queries.md` says why it is made like this.
#![forbid(unsafe_code)]

pub mod limits;
pub mod prql;

mod bounds;
pub mod bridge;
pub mod cache;
mod coercion;
mod condition;
mod copied;
mod copies;
mod declared;
pub mod error;
mod export;
pub mod failure;
mod file;
mod follow;
mod found;
mod gather;
mod insert;
mod json;
mod log;
mod look;
mod materialized;
mod moment;
mod parsers;
mod records;
mod registry;
mod scan;
pub mod session;
pub mod settings;
mod shape;
mod spill;
pub mod statement;
mod stores;
mod table;
mod views;

pub use copies::parquet_properties;
