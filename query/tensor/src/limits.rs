//! The limits of vectors and tensors, each with its unit and derivation.

/// Dimensions of a vector. This is the limit of pgvector.
pub const DIMENSIONS_MAX: usize = 16_000;

/// Axes of a tensor. A batch of videos has five.
pub const RANK_MAX: usize = 8;

/// Elements of a tensor, where an empty axis counts as 1. An operation on one value cannot be interrupted, and visits this many
/// elements in about a second. The largest tensor of GPT-2 has 39 million.
pub const ELEMENTS_MAX: usize = 1 << 26;

/// Multiplications of one matrix product: that of two matrices of 1,024 by 1,024 elements. It cannot be interrupted either.
pub const MULTIPLICATIONS_MAX: usize = 1 << 30;

/// Bytes of the header of a Safetensors file. An entry has about 120 bytes, so this allows more than 100,000 tensors.
pub const HEADER_BYTES_MAX: usize = 16 << 20;

/// Bytes of one column of a batch in Arrow's layout, in which a null is as large as a value. Arrow's offsets have 31 bits.
pub const ARROW_COLUMN_BYTES_MAX: usize = 1 << 30;
