//! The record batch format. A batch is the unit of append, storage, replication, read and proof.
//!
//! A batch is a 128-byte header and a body, zero-padded to a multiple of 64 bytes. The header has two 64-byte halves,
//! called line 0 and line 1. The producer writes line 1 and the body, and covers them with one CRC32C that is never
//! rewritten. Line 0 holds only the magic and zeros until the partition's owner *seals* the batch by filling in that
//! line in place. Sealing computes a checksum over only 120 header bytes, never over the body. A single checksum over
//! the whole batch was rejected because the owner would have to hash every body twice.
//!
//! ```text
//!       0        4            8             16      24            32            40           48   64
//! line 0| magic  | header_crc | base_offset | epoch | append_time | scarab_base | gap_before | 0 |
//!      64         68        69      70          71      72         76                 80
//! line 1| body_crc | version | codec | body_kind | flags | body_len | uncompressed_len |
//!      80             84          88                 96                104
//!       | record_count | schema_id | base_create_time | max_create_time |
//!     104          112              120             124 128
//!       | session_id | first_sequence | session_epoch | removed |
//! ```
//!
//! `header_crc` covers bytes 8..128, and `body_crc` covers bytes 68..128 and the stored body. Together with the checks
//! of the magic and the padding, they protect every byte of a sealed batch.
//!
//! Compaction removes records without renumbering the others. A batch therefore *covers* the offsets from
//! `base_offset - gap_before` to `base_offset + record_count + removed`, and these ranges are contiguous within a log.
//! A producer sets neither `gap_before` nor `removed`.
//!
//! Building a batch copies each value byte once, in [`RowsBuilder::push`]. Keys and headers are copied a second time
//! when the batch is finished. All bytes are hashed once, and a codec reads them once more. On append,
//! [`Batch::verify_unsealed`] makes one pass over the batch and [`seal`] touches only the two header lines. On read,
//! [`Rows`] borrows the buffer and [`ArrowRows`] shares it. Only a compressed body is written to a new buffer.

mod arrow_rows;
mod builder;
mod cipher;
pub(crate) mod codec;
mod columns;
mod compactor;
mod compression;
mod directory;
mod erasure;
mod error;
pub(crate) mod header;
#[cfg(feature = "kafka")]
pub mod kafka;
mod kinds;
mod layout;
mod mirror_builder;
mod restamp;
mod rows;
pub(crate) mod single_record;
mod size_limits;
mod stream;
mod transaction;

pub use arrow_buffer::{Buffer, MutableBuffer};

pub use arrow_rows::ArrowRows;
pub use builder::{ArrowBody, BuilderConfig, PushError, Record, RowsBuilder};
pub use cipher::{ENCRYPTION_BYTES, Salt, SecretKey};
pub use codec::Decoder;
pub use compactor::BatchCompactor;
pub use compression::compress;
pub use erasure::{erased_ranges, erasure_marker};
pub use error::{BatchError, ColumnFault};
pub use header::{
    Batch, BatchHeader, Owner, Session, has_large_records, record_count, seal, seal_after_gap,
    total_len, verify_header,
};
pub use kinds::{BodyKind, Codec, Flags};
pub use mirror_builder::{MirrorBatchBuilder, nothing_in};
pub use restamp::restamp;
pub use rows::{Headers, RecordView, Rows};
pub use stream::{Item, Items, MARK_BYTES, MARK_MAGIC, has_body, split_first};
pub use transaction::{Outcome, coordinator_fence, marker, reflag, split_fence};

/// The magic at the start of a batch, `PYB1`, as a little-endian number.
pub const BATCH_MAGIC: u32 = u32::from_le_bytes(*b"PYB1");

/// Version of the batch format.
pub const BATCH_VERSION: u8 = 1;

/// Length of a batch header in bytes.
pub const HEADER_BYTES: usize = 128;

/// Alignment in bytes. Every batch, and every column in a body, starts at a multiple of this value and is padded to
/// one.
pub const ALIGNMENT: usize = 64;

const _: () =
    assert!(HEADER_BYTES.is_multiple_of(ALIGNMENT), "the body must start at an aligned position");
