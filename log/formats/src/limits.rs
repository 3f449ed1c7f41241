//! Limits that clients and servers share, each with its unit and derivation.
//!
//! Sizes are `usize` where code compares them with lengths. They all fit in `u32`, which the formats use.

/// One line of the printed list of limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    /// Name of the constant.
    pub name: &'static str,
    /// The value of the constant.
    pub value: u64,
    /// The unit of the value, such as `bytes` or `records`.
    pub unit: &'static str,
    /// The rationale for the value.
    pub why: &'static str,
}

/// Declares limits and a printable list of them. The doc comment of each limit becomes its rationale in the list.
///
/// ```
/// use std::time::Duration;
///
/// pyralog_formats::declare_limits! {
///     /// Limits of waiting.
///     list WAITING;
///
///     /// Longest silence: twice what people bear.
///     const SILENCE_MAX: Duration = Duration::from_secs(2), "ms";
/// }
///
/// assert_eq!((WAITING[0].name, WAITING[0].value), ("SILENCE_MAX", 2000));
/// assert_eq!(WAITING[0].why, "Longest silence: twice what people bear.");
/// ```
#[macro_export]
macro_rules! declare_limits {
    (@value Duration $name:ident) => { $name.as_millis() as u64 };
    (@value $type:ident $name:ident) => { $name as u64 };
    // A crate with only one list gets the function that returns the list.
    ($(#[$about:meta])+ pub fn $function:ident(); $($limits:tt)+) => {
        $crate::declare_limits! { $(#[$about])+ list LISTED; $($limits)+ }

        $(#[$about])+
        #[must_use]
        pub fn $function() -> Vec<$crate::limits::Limit> {
            LISTED.to_vec()
        }
    };
    (
        $(#[$about:meta])+ $shown:vis list $list:ident;
        $($(#[doc = $doc:literal])+ $vis:vis const $name:ident: $type:ident = $value:expr, $unit:literal;)+
    ) => {
        $($(#[doc = $doc])+ $vis const $name: $type = $value;)+

        $(#[$about])+
        $shown const $list: &[$crate::limits::Limit] = &[$($crate::limits::Limit {
            name: stringify!($name),
            value: $crate::declare_limits!(@value $type $name),
            unit: $unit,
            why: concat!($($doc),+).trim_ascii_start(),
        },)+];
    };
}
pub use crate::declare_limits;

declare_limits! {
    /// The record and batch limits that client and server compare in the handshake, in fingerprint order.
    pub list COMPARED;

    /// Maximum length of a batch, including header and padding, both as stored and uncompressed.
    ///
    /// 8 MiB is twice the maximum value size, so any valid record fits in a batch with all its columns. Checksumming 8
    /// MiB takes 1 ms at 8 GB/s, so verification never blocks a core for long. The limit is 1/256 of 2 GiB, so the
    /// `i32` offsets of Arrow columns cannot overflow.
    pub const BATCH_BYTES_MAX: usize = 8 << 20, "bytes";

    /// Maximum number of records in a batch.
    ///
    /// An empty record takes 8 bytes (an offset and a create time). A batch of larger records reaches the batch size
    /// limit before it has 2^20 records. This limit therefore matters only for batches of empty records, where it
    /// bounds the cost of opening the batch.
    pub const RECORDS_PER_BATCH_MAX: usize = 1 << 20, "records";

    /// Maximum length of a record key.
    ///
    /// Keys are hashed, indexed and compared by compaction, so data larger than 64 KiB belongs in the value.
    pub const KEY_BYTES_MAX: usize = 64 << 10, "bytes";

    /// Maximum length of a record value.
    ///
    /// 4 MiB is half the maximum batch size. A log can allow larger records ([`LARGE_RECORD_BYTES_MAX`]).
    pub const VALUE_BYTES_MAX: usize = 4 << 20, "bytes";

    /// Maximum number of headers in a record. Tracing and routing use only a few. 64 leaves headroom, but prevents
    /// using a record as a table.
    pub const HEADERS_PER_RECORD_MAX: usize = 64, "headers";

    /// Maximum total size of all header keys and values in a record.
    ///
    /// 256 KiB is four times the maximum key size, and fits in [`BATCH_BYTES_MAX`] together with the largest value.
    pub const HEADER_BYTES_PER_RECORD_MAX: usize = 256 << 10, "bytes";
}

declare_limits! {
    /// The limits that are derived from those in `COMPARED`, and the limits of proofs.
    list OTHERS;

    /// Maximum length of the archived directory of a rows body.
    ///
    /// A builder reserves 128 bytes after the header, of which 124 remain after the 4-byte length. A directory with all
    /// 14 columns needs 122 bytes.
    pub const DIRECTORY_BYTES_MAX: usize = 124, "bytes";

    /// Default payload size at which a builder considers a batch full.
    ///
    /// 1 MiB is large enough to make per-batch overhead negligible (syncing 1 MiB was measured at 420 us), and small
    /// enough that eight batches in flight per partition stay below 8 MiB.
    pub const BATCH_BYTES_DEFAULT: usize = 1 << 20, "bytes";

    /// Maximum size of one record in the body of a single-record batch: the largest key, value and headers, plus the
    /// column overhead.
    pub const RECORD_BYTES_MAX: usize = KEY_BYTES_MAX + VALUE_BYTES_MAX + HEADER_BYTES_PER_RECORD_MAX + RECORD_OVERHEAD_BYTES_MAX, "bytes";

    /// Maximum decompressed size of the records in a Kafka batch. The server splits such a batch into several.
    ///
    /// Producers limit only the compressed size. 32 MiB is the size of the largest uncompressed Kafka request.
    pub const KAFKA_RECORDS_BYTES_MAX: usize = 32 << 20, "bytes";

    /// Maximum length of a batch with large records. It is the largest payload of a frame.
    pub const LARGE_BATCH_BYTES_MAX: usize = 2 * BATCH_BYTES_MAX, "bytes";

    /// Maximum total size of the key, value and headers of a large record. Each header counts 9 extra bytes.
    ///
    /// The remaining 4 KiB of its batch hold the batch header, the padding of the columns, and the overhead of
    /// encryption.
    pub const LARGE_RECORD_BYTES_MAX: usize = LARGE_BATCH_BYTES_MAX - (4 << 10), "bytes";

    /// Maximum number of headers in a large record. A reader needs 32 bytes for each header.
    pub const LARGE_HEADERS_MAX: usize = 1 << 16, "headers";

    /// Maximum number of chunk runs that a slice discloses.
    ///
    /// A record proof needs one run of chunks for the header and directory, and at most one for each of the 14 columns.
    /// The remaining runs are reserved for future formats.
    pub const SLICE_RUNS_MAX: usize = 32, "runs";

    /// Maximum length of a record proof.
    ///
    /// If a batch is compressed, a proof includes the whole batch, so the limit is the maximum batch size plus 32 KiB.
    /// The 32 KiB hold the length fields, a Merkle path of 64 steps of 40 bytes, and 26 KiB of BLAKE3 chaining values.
    /// The chaining values are for 32 chunk runs, each with two edges of at most 13 values.
    pub const RECORD_PROOF_BYTES_MAX: usize = BATCH_BYTES_MAX + (32 << 10), "bytes";

    /// Maximum number of leaves (batches) in a Merkle tree.
    ///
    /// Node numbers have 64 bits, and there are two nodes per leaf. At a million batches per second, 2^62 leaves last
    /// 146,000 years.
    pub const MERKLE_LEAVES_MAX: u64 = 1 << 62, "batches";

    /// Maximum number of steps in an inclusion proof, or of nodes in a consistency proof.
    ///
    /// A path in a tree of 2^62 leaves has 62 steps, and a consistency proof also includes the node at the bottom. 63
    /// nodes take 2.5 KiB.
    pub const MERKLE_STEPS_MAX: usize = 63, "hashes";

    /// Maximum number of Merkle nodes in one read of the node file, and in one response.
    ///
    /// 2^14 nodes take 640 KiB and cover 8,192 batches.
    pub const MERKLE_NODES_READ_MAX: usize = 1 << 14, "nodes";
}

/// The overhead in bytes that [`RECORD_BYTES_MAX`] adds to a record's payload: the offsets, validity bits and create
/// time of a single record, its header offsets, and the padding of every column.
const RECORD_OVERHEAD_BYTES_MAX: usize = 14 * 64 + 4 + 64 + HEADERS_PER_RECORD_MAX * 9;

const _: () =
    assert!(RECORD_BYTES_MAX + 256 <= BATCH_BYTES_MAX, "every valid record must fit in a batch");
const _: () = assert!(BATCH_BYTES_MAX <= i32::MAX as usize, "Arrow offsets are i32");
const _: () = assert!(BATCH_BYTES_MAX.is_multiple_of(64), "batches are padded to 64 bytes");
const _: () = assert!(BATCH_BYTES_DEFAULT <= BATCH_BYTES_MAX);
const _: () = assert!(MERKLE_LEAVES_MAX.ilog2() as usize + 1 == MERKLE_STEPS_MAX);

/// Returns all limits, in the order in which they are printed.
#[must_use]
pub fn limits() -> Vec<Limit> {
    [COMPARED, OTHERS].concat()
}
