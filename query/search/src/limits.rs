//! The limits of vector indexes. The ranges of the options are those of pgvector.

use std::ops::RangeInclusive;

/// The neighbors of a vector in each layer of the graph.
pub const M: RangeInclusive<usize> = 2..=100;

/// The candidates among which an insertion chooses these neighbors.
pub const EF_CONSTRUCTION: RangeInclusive<usize> = 4..=1000;

/// The candidates that a search keeps.
pub const EF_SEARCH: RangeInclusive<usize> = 1..=1000;

/// The default of `hnsw.ef_search`.
pub const EF_SEARCH_DEFAULT: usize = 64;

/// Concurrent searches in one index. Any further search reads all rows.
pub const SEARCHES_MAX: usize = 256;

/// A search reads at most this fraction of the rows as candidates. More would be slower than reading all rows in order.
pub const CANDIDATES_DIVISOR: usize = 16;

/// Candidates that a search may read, however small the index is.
pub const CANDIDATES_MIN: usize = 256;

/// Vectors up to which one thread builds an index. A small index is therefore the same in every build.
pub const SEQUENTIAL_VECTORS_MAX: usize = 8192;
