//! Errors for invalid batches and records.

use std::fmt;

/// The reason why bytes are not a valid batch, or not valid for the requested use. Such an error originates with the
/// sender, in storage or in transit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BatchError {
    /// The input ends in the middle of an item.
    #[error("the batch ends after {found} bytes, but needs at least {expected}")]
    Truncated {
        /// The length of the item in bytes, as far as it is known.
        expected: usize,
        /// The number of bytes available.
        found: usize,
    },
    /// The input has extra bytes after the batch, but exactly one batch was expected.
    #[error("expected one batch of {expected} bytes, but found {found} bytes")]
    Trailing {
        /// The length of the batch in bytes.
        expected: usize,
        /// The number of bytes available.
        found: usize,
    },
    /// The first four bytes are not the magic of a batch or, in a stream, of a commit mark.
    #[error("not a batch: the data starts with {found:#010x} instead of the batch magic")]
    Magic {
        /// The four bytes that were found, as a little-endian number.
        found: u32,
    },
    /// The format version is not supported by this program.
    #[error("unsupported batch format version {found}: this program supports version {expected}")]
    Version {
        /// The supported version.
        expected: u8,
        /// The version of the batch.
        found: u8,
    },
    /// The codec number is unknown.
    #[error("unknown codec {found}")]
    Codec {
        /// The number that was found.
        found: u8,
    },
    /// The body kind is unknown, or is not the kind that the operation requires.
    #[error("unexpected body kind {found}")]
    BodyKind {
        /// The number that was found.
        found: u8,
    },
    /// Unknown flag bits are set.
    #[error("the batch flags {found:#010b} contain an unknown bit")]
    Flags {
        /// All flag bits.
        found: u8,
    },
    /// A byte that must be zero is not zero. This applies to reserved bytes and padding. In an unsealed batch, it also
    /// applies to the header fields that the partition's owner fills in later.
    #[error("byte {position} of the batch must be zero")]
    NotZero {
        /// The position of the byte in the batch.
        position: usize,
    },
    /// A length or count exceeds its limit.
    #[error("{what} is {found}, at most {max} is allowed")]
    TooLarge {
        /// The name of the quantity, for the error message.
        what: &'static str,
        /// The maximum allowed value.
        max: usize,
        /// The actual value.
        found: usize,
    },
    /// The batch has no records, but at least one is required.
    #[error("the batch has no records")]
    Empty,
    /// The gap before the batch is larger than its base offset, so the gap would start below offset 0.
    #[error("the batch declares an impossible gap of {gap} offsets before offset {base}")]
    Gap {
        /// The base offset of the batch.
        base: u64,
        /// The size of the gap in offsets, according to the header.
        gap: u64,
    },
    /// Either the batch has no codec but its stored and uncompressed lengths differ, or the decompressed length does
    /// not match the header.
    #[error("the uncompressed body has {found} bytes instead of {expected}")]
    Length {
        /// The length in the header, in bytes.
        expected: usize,
        /// The actual length in bytes.
        found: usize,
    },
    /// The smallest create time is greater than the largest.
    #[error("the smallest create time ({base} us) is greater than the largest ({max} us)")]
    CreateTimes {
        /// The smallest create time, in microseconds.
        base: i64,
        /// The largest create time, in microseconds.
        max: i64,
    },
    /// The offsets or sequence numbers of the batch would overflow.
    #[error("{count} {what} starting at {first} would overflow")]
    Overflow {
        /// The name of the quantity, for the error message.
        what: &'static str,
        /// The first offset or sequence number.
        first: u64,
        /// The number of consecutive values.
        count: u32,
    },
    /// The batch has sequence numbers or a session epoch, but no session id.
    #[error("the batch has a sequence number or session epoch, but no session id")]
    Sessionless,
    /// The header checksum does not match, so the header was corrupted after it was sealed.
    #[error("header checksum mismatch: computed {found:#010x}, expected {expected:#010x}")]
    HeaderChecksum {
        /// The checksum stored in the header.
        expected: u32,
        /// The checksum computed from the bytes.
        found: u32,
    },
    /// The checksum over the producer's header line and the body does not match.
    #[error("body checksum mismatch: computed {found:#010x}, expected {expected:#010x}")]
    BodyChecksum {
        /// The checksum stored in the header.
        expected: u32,
        /// The checksum computed from the bytes.
        found: u32,
    },
    /// The codec failed to compress the body (an environment problem) or to decompress it (corruption).
    #[error("{codec} failed to process the batch body")]
    CodecFailed {
        /// Name of the codec.
        codec: &'static str,
    },
    /// The body is compressed with a codec that this program was built without.
    #[error(
        "the batch is compressed with {codec}: build this program with the feature `{codec}` of \
         pyralog-client"
    )]
    CodecMissing {
        /// The name of the codec, which is also the name of the Cargo feature that enables it.
        codec: &'static str,
    },
    /// The directory is not a valid archive.
    #[error("the column directory of the batch body is invalid")]
    Directory,
    /// A column is missing, is invalid, or is present without the columns that it depends on.
    #[error("column {column}: {fault}")]
    Column {
        /// The name of the column.
        column: &'static str,
        /// The problem with the column.
        fault: ColumnFault,
    },
    /// The buffer is not 64-byte aligned, so Arrow cannot share it.
    #[error("the buffer is misaligned: it starts {found} bytes after a multiple of 64")]
    Misaligned {
        /// The address of the buffer's first byte, modulo 64.
        found: usize,
    },
    /// Arrow rejected the columns. This is a bug, because this crate's checks are meant to be stricter than Arrow's.
    #[error("internal error: Arrow rejected columns that passed validation")]
    Arrow,
}

/// The reason that a column of a rows body is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ColumnFault {
    /// A required column is missing, or a column is present that must be absent.
    Presence,
    /// The column does not start at a multiple of 64 bytes, overlaps the preceding data, or extends beyond the body.
    Place {
        /// The position of the column's first byte in the body.
        offset: usize,
        /// The length of the column in bytes.
        len: usize,
    },
    /// The length of the column does not match its number of entries.
    Length {
        /// The expected length in bytes.
        expected: usize,
        /// The actual length in bytes.
        found: usize,
    },
    /// An offset is less than the previous offset, is out of bounds, or (for header keys) is not on a character
    /// boundary.
    Offset {
        /// Index of the entry.
        index: usize,
        /// The invalid offset.
        found: i32,
    },
    /// A null entry has a nonzero length.
    NullWithBytes {
        /// Index of the entry.
        index: usize,
    },
    /// The text is not valid UTF-8.
    Utf8 {
        /// The number of valid bytes before the error.
        position: usize,
    },
    /// An entry exceeds a per-record limit.
    TooLarge {
        /// Index of the entry.
        index: usize,
        /// The maximum allowed value.
        max: usize,
        /// The actual value.
        found: usize,
    },
}

impl fmt::Display for ColumnFault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Presence => {
                formatter.write_str("missing, or present without the columns that it requires")
            }
            Self::Place { offset, len } => {
                write!(formatter, "invalid position: {len} bytes at byte {offset}")
            }
            Self::Length { expected, found } => {
                write!(formatter, "the length is {found} bytes instead of {expected}")
            }
            Self::Offset { index, found } => {
                write!(formatter, "invalid offset {found} at index {index}")
            }
            Self::NullWithBytes { index } => write!(formatter, "null entry {index} is not empty"),
            Self::Utf8 { position } => write!(formatter, "invalid UTF-8 after byte {position}"),
            Self::TooLarge { index, max, found } => {
                write!(formatter, "entry {index} is {found}, at most {max} is allowed")
            }
        }
    }
}
