//! The Apache Iceberg table format, version 2, for a writer that owns its tables. This package does no I/O.
//!
//! ```text
//! metadata/vN.metadata.json --> snapshot --> manifest list --> manifests --> data/*.parquet
//! ```
//!
//! A table has at most one partition field, and no delete files. The decoders accept only what the encoders write.
//!
//! `docs/clients/iceberg.md` is the manual, and `docs/internals/decisions/0048-iceberg.md` gives the reasons for the design.
#![forbid(unsafe_code)]

pub mod layout;
pub mod limits;

mod avro;
mod design;
mod manifest;
mod merge;
mod metadata;
mod schema;

pub use design::{Design, Mode, Period, TIME_COLUMN};
pub use manifest::{DataFile, Entry, EntryStatus, Extent, Manifest, ManifestFile, Metrics};
pub use merge::{plan_merges, plan_rewrites};
pub use metadata::{Operation, Position, Snapshot, TableMetadata};
pub use schema::{Evolution, Field, Schema, Type};

/// The reason why a file cannot be decoded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FormatError {
    /// An Avro file is truncated, or has an unexpected value.
    #[error("the Avro file is corrupt")]
    Avro,
    /// A JSON document is malformed, or has an unexpected value.
    #[error("the metadata is corrupt: {0}")]
    Json(#[from] serde_json::Error),
    /// The metadata was not written by this package under this version number.
    #[error("another program has written this file")]
    ForeignWriter,
}
