//! The query engine: SQL over logs and files, built on `DataFusion`.
//!
//! ```text
//! parse --> resolve tables and take a snapshot --> infer schemas --> bind --> optimize --> scan --> sink
//! ```
//!
//! A snapshot is one range of offsets for each partition. Column types are inferred from all records that a statement
//! reads, before it is planned, and are kept in the catalog. A scan parses only the fields that the statement needs.
//!
//! `docs/clients/sql.md` is the manual, and `docs/internals/decisions/0018-queries.md` gives the reasons for the design.
#![forbid(unsafe_code)]

pub mod limits;
pub mod prql;

mod bounds;
pub mod bridge;
pub mod cache;
mod catalog;
mod computed;
mod condition;
mod conjunction;
mod copied;
mod copies;
mod declared;
mod derived;
pub mod distributed;
pub mod error;
mod execution;
mod export;
pub mod failure;
mod file;
mod follow;
mod found;
mod gather;
mod guards;
pub mod iceberg;
mod inference;
mod insert;
mod joins;
mod json;
mod log;
mod materialized;
pub mod moment;
mod operators;
mod parsers;
mod records;
mod registry;
mod repeated;
mod reuse;
mod rewrites;
mod rules;
mod scan;
mod schema;
pub mod search;
pub mod session;
pub mod settings;
mod spill;
mod stores;
mod table;
mod table_order;
mod temporary;
pub mod tensors;
mod usage;
mod views;

pub use computed::limit_folding;
pub use copied::{ColumnFile, FileColumn};
pub use copies::parquet_properties;
pub use derived::{CheckedFile, PartialFile, remove_encrypted_files};
pub use export::{Quoting, intervals_as_durations, with_unique_names};
pub use file::without_float_statistics;
pub use file::{CellSplitter, CsvRules, decoded};
pub use file::{
    FileReference, ReferencedFiles, check_file_root, decompressed, format_extension,
    is_json_number, starts_like_code,
};
pub use follow::FollowFrom;
pub use json::is_double;
pub use rewrites::row_expression;
pub use session::functions;
