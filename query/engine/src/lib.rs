//! The query engine: SQL over logs and files, built on `DataFusion`.
//!
//! ```text
//! parse --> resolve tables and take a snapshot --> infer schemas --> plan --> analyzer rules --> scan --> sink
//! ```
//!
//! A snapshot is one range of offsets for each partition. Column types are inferred from all records that a statement
//! reads, before it is planned, and are kept in the catalog. A scan parses only the fields that the statement needs.
//!
//! `docs/clients/sql.md` is the manual, and `docs/internals/decisions/0018-queries.md` gives the reasons for the design.
#![forbid(unsafe_code)]

pub mod limits;
pub mod prql;

pub mod arguments;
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
mod function;
mod gather;
mod guards;
pub mod iceberg;
mod inference;
mod insert;
mod interval;
mod joins;
mod json;
mod list_text;
mod log;
mod materialized;
mod mixed;
pub mod moment;
mod operators;
mod origin;
pub mod padded;
mod parsers;
mod records;
mod registry;
mod repeated;
mod rules;
mod scan;
mod schema;
pub mod search;
pub mod session;
pub mod settings;
mod spill;
pub mod statement;
mod stores;
mod syntax;
mod table;
mod table_order;
mod temporary;
pub mod tensors;
mod time_text;
mod to_char;
mod usage;
pub mod uuid;
mod views;
pub mod walk;

pub use computed::limit_folding;
pub use copies::parquet_properties;
pub use derived::{CheckedFile, PartialFile, remove_encrypted_files};
pub use export::{Quoting, with_unique_names};
pub use file::without_float_statistics;
pub use file::{
    FileReference, ReferencedFiles, check_file_root, decompressed, format_extension,
    is_json_number, starts_like_code,
};
pub use found::is_log_or_file;
pub use function::{Function, invoke, scalar_function};
pub use guards::guard_operands;
pub use interval::{
    IntervalError, canonical_interval, format_clock, format_interval, interval_length,
    interval_of_length, intervals_as_durations, parse_interval, unit_name,
};
pub use json::{
    JSONB, JsonEncoders, is_double, is_json, json_of_text, mixed_document, nested_json,
};
pub use list_text::parse_array;
pub use mixed::{classified_items, is_mixed};
pub use rules::{
    ExpandRowComparisons, builds_json, compared_operands, free_names, is_of_doubles, is_volatile,
};
pub use rules::{ExpandRowTests, column_subqueries, constraint, distinct_names, row_elements};
pub use rules::{
    MATCHED, QUOTED_OFFSET, TRUE_DIVIDE, add_matched_columns, range_offsets, scale_interval,
    table_name,
};
pub use rules::{
    mark_unions, parse_bytea, regex_replacement, remove_interval_field, series_rows, unify_results,
    unify_unions,
};
pub use time_text::{format_instants, shorten_time, with_offset};
