//! The limits of Zarr stores, each with its unit and derivation.

/// Bytes of one metadata document. A group with consolidated metadata has about 1 KiB for each array.
pub const METADATA_BYTES_MAX: usize = 16 << 20;

/// Groups, arrays and other directories that a listing visits. This also ends a cycle of symbolic links.
pub const NODES_MAX: usize = 100_000;

/// Axes of a stored array, as in `NumPy` 1. A slice of it must be within the limits of a tensor.
pub const AXES_MAX: usize = 32;

/// Length of an axis. The sum of two positions fits in an `i64`.
pub const LENGTH_MAX: usize = 1 << 60;

/// Bytes of a decoded chunk or shard index. Decoding one cannot be interrupted, and takes a few seconds at this size.
pub const CHUNK_BYTES_MAX: usize = 1 << 30;

/// Codecs of an array. Real arrays have up to five.
pub const CODECS_MAX: usize = 16;

/// Bytes that a written chunk has at most, unless its shape is stated. Smaller chunks make requests to an object store inefficient.
pub const CHUNK_BYTES_DEFAULT: usize = 1 << 20;

/// Files of a written store. Their names are held in memory when it is published.
pub const WRITTEN_FILES_MAX: usize = 1_000_000;
