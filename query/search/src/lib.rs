//! Full-text and nearest-neighbor indexes over immutable sets of rows.
//!
//! An index only proposes candidates. The query evaluates its conditions and distances on their rows again. This package does no
//! I/O, and depends on neither Arrow nor the query engine.
//!
//! `docs/models/search.md` is the manual, and `docs/internals/decisions/0036-search.md` gives the reasons for the design.
#![forbid(unsafe_code)]

pub mod limits;
pub mod text;

mod error;
mod method;
mod vector;

pub use error::{Result, SearchError};
pub use method::{Hnsw, Method, Metric, integer};
pub use vector::{Effort, Round, VectorIndex};

/// The version of the encodings and of the tokenizers, which also depend on that of Unicode. The name of a stored index must include it.
pub const FORMAT: (u32, (u8, u8, u8)) = (2, char::UNICODE_VERSION);

/// Returns the CRC-32C of a block of an index or of another derived file.
#[must_use]
pub fn checksum(block: &[u8]) -> u32 {
    crc32c::crc32c(block)
}
