//! Frames: the 32-byte header, whole-frame and header-first decoding, and in-place encoding.
//!
//! ```text
//!  0 magic u32 "PYRW" | 4 version u16 | 6 kind u16 | 8 flags u16 | 10 reserved u16 = 0
//! 12 body_len u32     | 16 payload_len u32          | 20 crc u32  | 24 correlation u64
//! 32 body (rkyv) ... payload (batches with checksums of their own)
//! ```
//!
//! `crc` is the CRC32C of bytes 0..20, bytes 24..32 and the body. It excludes the payload, because the batches carry
//! their own checksums all the way to disk, and hashing 16 MiB twice would be the largest cost of a request. The body
//! must be read before the checksum can be verified, so the lengths in the header are used while still unverified. They
//! are therefore checked against limits first, and an invalid length closes the connection.

use core::fmt;

use crate::access::{self, Body};
use crate::kind::Kind;
use crate::limits::{
    BODY_BYTES_MAX, HEADER_BYTES, HELLO_BODY_BYTES_MAX, PAYLOAD_BYTES_MAX, PROTOCOL_VERSION_MAX,
    PROTOCOL_VERSION_MIN,
};
use crate::message::Version2Field;

/// The first four bytes of every frame: "PYRW".
pub const MAGIC: u32 = u32::from_le_bytes(*b"PYRW");
/// The protocol version in the frame header of Hello and of all responses. A request also has this version unless it
/// uses a field of a later version.
pub const HANDSHAKE_VERSION: u16 = 1;
/// The flag that marks a frame as a response.
pub const FLAG_RESPONSE: u16 = 1;
/// The flag that marks a response as an error reply. It is valid only together with [`FLAG_RESPONSE`].
pub const FLAG_ERROR: u16 = 2;

/// The id that matches a response to its request. The client chooses it, and it is unique among the client's requests
/// in flight. Zero is reserved for connection errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Correlation(u64);

impl Correlation {
    /// The correlation id of errors that concern the connection and not a request.
    pub const CONNECTION: Self = Self(0);

    /// Creates a correlation id from its number.
    #[must_use]
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// Returns the value as a number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for Correlation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A frame header whose fields are within limits. Its checksum is verified together with the body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    /// The protocol version.
    pub version: u16,
    /// The number of the message kind, which may be unknown to this build.
    pub kind: u16,
    /// A combination of [`FLAG_RESPONSE`] and [`FLAG_ERROR`].
    pub flags: u16,
    /// The length of the body in bytes.
    pub body_len: u32,
    /// The length of the payload in bytes.
    pub payload_len: u32,
    /// The checksum as received.
    pub crc: u32,
    /// The id that matches a response to its request.
    pub correlation: Correlation,
}

impl FrameHeader {
    /// Parses a header and checks its lengths against `limits`. The result gives the number of bytes that follow.
    ///
    /// # Errors
    /// Fails if the header is invalid or its lengths exceed the limits. The connection must then be closed.
    pub fn parse(bytes: &[u8; HEADER_BYTES], limits: FrameLimits) -> Result<Self, FrameError> {
        let magic = u32_at(bytes, 0);
        if magic != MAGIC {
            return Err(FrameError::BadMagic { found: magic });
        }
        let version = u16_at(bytes, 4);
        if !(limits.version_min..=limits.version_max).contains(&version) {
            return Err(FrameError::UnsupportedVersion {
                found: version,
                min: limits.version_min,
                max: limits.version_max,
            });
        }
        let (flags, reserved) = (u16_at(bytes, 8), u16_at(bytes, 10));
        if !matches!(flags, 0 | FLAG_RESPONSE | 3) || reserved != 0 {
            return Err(FrameError::BadFlags { flags, reserved });
        }
        let header = Self {
            version,
            kind: u16_at(bytes, 6),
            flags,
            body_len: u32_at(bytes, 12),
            payload_len: u32_at(bytes, 16),
            crc: u32_at(bytes, 20),
            correlation: Correlation(u64::from_le_bytes(array_at(bytes, 24))),
        };
        if header.body_len > limits.body_bytes_max {
            let (len, max) = (header.body_len, limits.body_bytes_max);
            return Err(FrameError::BodyTooLarge { len, max });
        }
        if header.payload_len > limits.payload_bytes_max {
            let (len, max) = (header.payload_len, limits.payload_bytes_max);
            return Err(FrameError::PayloadTooLarge { len, max });
        }
        Ok(header)
    }

    /// Returns the combined length of the header and body in bytes.
    #[must_use]
    pub const fn head_len(&self) -> usize {
        HEADER_BYTES + self.body_len as usize
    }

    /// Returns the length of the whole frame in bytes.
    #[must_use]
    pub const fn frame_len(&self) -> usize {
        self.head_len() + self.payload_len as usize
    }

    /// Returns whether the frame is a response.
    #[must_use]
    pub const fn is_response(&self) -> bool {
        self.flags & FLAG_RESPONSE != 0
    }

    /// Returns whether the frame is an error reply.
    #[must_use]
    pub const fn is_error(&self) -> bool {
        self.flags & FLAG_ERROR != 0
    }
}

/// The limits on the frames that a decoder accepts from its peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameLimits {
    /// The oldest accepted protocol version.
    pub version_min: u16,
    /// The newest accepted protocol version.
    pub version_max: u16,
    /// The maximum body size in bytes.
    pub body_bytes_max: u32,
    /// The maximum payload size in bytes.
    pub payload_bytes_max: u32,
}

impl FrameLimits {
    /// The limits before the handshake, which allow only a small frame without a payload.
    pub const HANDSHAKE: Self = Self {
        version_min: HANDSHAKE_VERSION,
        version_max: HANDSHAKE_VERSION,
        body_bytes_max: HELLO_BODY_BYTES_MAX,
        payload_bytes_max: 0,
    };

    /// The widest limits that this build supports.
    pub const FULL: Self = Self {
        version_min: PROTOCOL_VERSION_MIN,
        version_max: PROTOCOL_VERSION_MAX,
        body_bytes_max: BODY_BYTES_MAX,
        payload_bytes_max: PAYLOAD_BYTES_MAX,
    };
}

/// The header and body of a frame, with a verified checksum. It borrows the receive buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head<'b> {
    /// The header.
    pub header: FrameHeader,
    /// The encoded body. [`Head::request`] and [`Head::reply`] deserialize it, and [`access::view`] reads it in place.
    pub body: &'b [u8],
}

/// A complete frame. It borrows the receive buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'b> {
    /// The header and the body.
    pub head: Head<'b>,
    /// The payload as received, without any validation.
    pub payload: &'b [u8],
}

/// The result of decoding the start of a receive buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decoded<T> {
    /// More input is needed. Call again when the buffer holds at least `at_least` bytes.
    NeedMore {
        /// The length that the buffer must reach. It is greater than the current length, and at most the length of a
        /// frame.
        at_least: usize,
    },
    /// The decoded value, and the number of bytes that it occupies at the start of the buffer.
    Ready(T, usize),
    /// The bytes are not a valid frame. Reply with the error, then close the connection.
    Bad(FrameError),
}

/// Decodes frames from a receive buffer that the caller owns. It keeps no state between calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameDecoder {
    limits: FrameLimits,
}

impl FrameDecoder {
    /// Creates a decoder that accepts frames within `limits`.
    #[must_use]
    pub const fn new(limits: FrameLimits) -> Self {
        Self { limits }
    }

    /// Returns the decoder's limits.
    #[must_use]
    pub const fn limits(&self) -> FrameLimits {
        self.limits
    }

    /// Decodes the complete frame at the start of `bytes`.
    #[must_use]
    pub fn next<'b>(&self, bytes: &'b [u8]) -> Decoded<Frame<'b>> {
        let (head, start) = match self.next_head(bytes) {
            Decoded::Ready(head, consumed) => (head, consumed),
            Decoded::NeedMore { at_least } => return Decoded::NeedMore { at_least },
            Decoded::Bad(error) => return Decoded::Bad(error),
        };
        let end = head.header.frame_len();
        match bytes.get(start..end) {
            Some(payload) => Decoded::Ready(Frame { head, payload }, end),
            None => Decoded::NeedMore { at_least: end },
        }
    }

    /// Decodes the header and body at the start of `bytes`. They are followed by `payload_len` bytes of payload, which
    /// the caller may receive into any buffer.
    #[must_use]
    pub fn next_head<'b>(&self, bytes: &'b [u8]) -> Decoded<Head<'b>> {
        let Some(first) = bytes.first_chunk::<HEADER_BYTES>() else {
            return decode_partial_header(bytes);
        };
        let header = match FrameHeader::parse(first, self.limits) {
            Ok(header) => header,
            Err(error) => return Decoded::Bad(error),
        };
        let end = header.head_len();
        let Some(body) = bytes.get(HEADER_BYTES..end) else {
            return Decoded::NeedMore { at_least: end };
        };
        let computed = checksum(first, body);
        if computed != header.crc {
            return Decoded::Bad(FrameError::BadChecksum { stored: header.crc, computed });
        }
        Decoded::Ready(Head { header, body }, end)
    }
}

/// The error for bytes that are not a valid frame. The start of the next frame is then unknown, so the connection must
/// be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The first bytes are not "PYRW".
    #[error(
        "the first bytes are {found:#010x}, not a Pyralog frame: this port accepts only the \
         native protocol, not HTTP, TLS or Kafka"
    )]
    BadMagic {
        /// The received bytes as a little-endian number, with zeros for bytes that have not arrived.
        found: u32,
    },
    /// The version is outside the negotiated range.
    #[error("protocol version {found} is not supported: use version {min} to {max}")]
    UnsupportedVersion {
        /// The version in the header.
        found: u16,
        /// The oldest accepted version.
        min: u16,
        /// The newest accepted version.
        max: u16,
    },
    /// The header sets a flag that this version does not define, or its reserved bits are not zero.
    #[error("flags {flags:#06x} and reserved bits {reserved:#06x} are not defined in this version")]
    BadFlags {
        /// The flags.
        flags: u16,
        /// The reserved field.
        reserved: u16,
    },
    /// The body exceeds the size limit.
    #[error("the frame's body has {len} bytes, but the limit is {max}")]
    BodyTooLarge {
        /// The actual length in bytes.
        len: u32,
        /// The limit in bytes.
        max: u32,
    },
    /// The payload exceeds the size limit.
    #[error("the frame's payload has {len} bytes, but the limit is {max}: send smaller batches")]
    PayloadTooLarge {
        /// The actual length in bytes.
        len: u32,
        /// The limit in bytes.
        max: u32,
    },
    /// The header or body was corrupted in transit.
    #[error(
        "the frame was corrupted in transit (stored checksum {stored:#010x}, computed \
         {computed:#010x}): reconnect"
    )]
    BadChecksum {
        /// The checksum in the header.
        stored: u32,
        /// The checksum computed from the received bytes.
        computed: u32,
    },
}

/// The error for a frame that cannot be encoded, because the peer could not accept it.
#[derive(Debug)]
#[non_exhaustive]
pub enum EncodeError {
    /// The body exceeds the size limit. Request less data, or fewer items at a time.
    BodyTooLarge {
        /// The length in bytes.
        len: usize,
        /// The limit in bytes.
        max: u32,
    },
    /// The payload exceeds the size limit, which is 0 for kinds without a payload.
    PayloadTooLarge {
        /// The actual length in bytes.
        len: u32,
        /// The limit in bytes.
        max: u32,
    },
    /// rkyv failed to serialize the body.
    Unwritable(access::SerializeError),
}

impl fmt::Display for EncodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BodyTooLarge { len, max } => {
                write!(
                    f,
                    "the message has {len} bytes, but a frame holds at most {max}: request less \
                     data"
                )
            }
            Self::PayloadTooLarge { len, max } => {
                write!(f, "the payload has {len} bytes, but the limit for this message is {max}")
            }
            Self::Unwritable(access::SerializeError { cause }) => {
                write!(f, "the message cannot be encoded: {cause}")
            }
        }
    }
}

impl core::error::Error for EncodeError {
    fn source(&self) -> Option<&(dyn core::error::Error + 'static)> {
        match self {
            Self::Unwritable(access::SerializeError { cause }) => Some(cause),
            _ => None,
        }
    }
}

/// The header fields that the caller of an encoder chooses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FrameSpec {
    kind: u16,
    flags: u16,
    payload_len: u32,
    payload_len_max: u32,
    correlation: Correlation,
    added: Version2Field,
}

impl FrameSpec {
    pub(crate) const fn request(kind: Kind, correlation: Correlation, payload_len: u32) -> Self {
        let payload_len_max = if kind.request_has_payload() { PAYLOAD_BYTES_MAX } else { 0 };
        let (flags, added) = (0, Version2Field::NONE);
        Self { kind: kind.number(), flags, payload_len, payload_len_max, correlation, added }
    }

    /// Adds a field that exists only in protocol version 2.
    pub(crate) const fn with(self, added: Version2Field) -> Self {
        Self { added, ..self }
    }

    pub(crate) const fn response(kind: Kind, correlation: Correlation, payload_len: u32) -> Self {
        let payload_len_max = if kind.response_has_payload() { PAYLOAD_BYTES_MAX } else { 0 };
        let (flags, added) = (FLAG_RESPONSE, Version2Field::NONE);
        Self { kind: kind.number(), flags, payload_len, payload_len_max, correlation, added }
    }

    pub(crate) const fn error(kind: u16, correlation: Correlation) -> Self {
        let (flags, added) = (FLAG_RESPONSE | FLAG_ERROR, Version2Field::NONE);
        Self { kind, flags, payload_len: 0, payload_len_max: 0, correlation, added }
    }
}

/// Appends a header and body to `out`. On failure, `out` is unchanged.
pub(crate) fn encode<T: Body>(
    out: &mut Vec<u8>,
    spec: FrameSpec,
    body: &T,
) -> Result<(), EncodeError> {
    if spec.payload_len > spec.payload_len_max {
        let (len, max) = (spec.payload_len, spec.payload_len_max);
        return Err(EncodeError::PayloadTooLarge { len, max });
    }
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    let written = access::write(out, body).map_err(EncodeError::Unwritable);
    out.extend_from_slice(spec.added.bytes());
    let body_start = start + HEADER_BYTES;
    let checked = written.and_then(|()| body_len(out.len() - body_start));
    let body_len = match checked {
        Ok(body_len) => body_len,
        Err(error) => {
            out.truncate(start);
            return Err(error);
        }
    };
    let mut header = [0; HEADER_BYTES];
    header[0..4].copy_from_slice(&MAGIC.to_le_bytes());
    header[4..6].copy_from_slice(&spec.added.version().to_le_bytes());
    header[6..8].copy_from_slice(&spec.kind.to_le_bytes());
    header[8..10].copy_from_slice(&spec.flags.to_le_bytes());
    header[12..16].copy_from_slice(&body_len.to_le_bytes());
    header[16..20].copy_from_slice(&spec.payload_len.to_le_bytes());
    header[24..32].copy_from_slice(&spec.correlation.0.to_le_bytes());
    let crc = checksum(&header, &out[body_start..]);
    header[20..24].copy_from_slice(&crc.to_le_bytes());
    out[start..body_start].copy_from_slice(&header);
    Ok(())
}

fn body_len(len: usize) -> Result<u32, EncodeError> {
    match u32::try_from(len) {
        Ok(body_len) if body_len <= BODY_BYTES_MAX => Ok(body_len),
        _ => Err(EncodeError::BodyTooLarge { len, max: BODY_BYTES_MAX }),
    }
}

/// Decodes an incomplete header. The magic bytes are checked early, so that a peer that uses another protocol is
/// rejected immediately.
fn decode_partial_header<T>(bytes: &[u8]) -> Decoded<T> {
    let magic = MAGIC.to_le_bytes();
    let known = bytes.len().min(magic.len());
    if bytes[..known] == magic[..known] {
        return Decoded::NeedMore { at_least: HEADER_BYTES };
    }
    let mut found = [0; 4];
    found[..known].copy_from_slice(&bytes[..known]);
    Decoded::Bad(FrameError::BadMagic { found: u32::from_le_bytes(found) })
}

/// Returns the CRC32C of the header and the body. The header's checksum field is excluded.
fn checksum(header: &[u8; HEADER_BYTES], body: &[u8]) -> u32 {
    let crc = crc32c::crc32c(&header[..20]);
    let crc = crc32c::crc32c_append(crc, &header[24..]);
    crc32c::crc32c_append(crc, body)
}

fn array_at<const N: usize>(bytes: &[u8; HEADER_BYTES], at: usize) -> [u8; N] {
    let mut field = [0; N];
    field.copy_from_slice(&bytes[at..at + N]);
    field
}

fn u16_at(bytes: &[u8; HEADER_BYTES], at: usize) -> u16 {
    u16::from_le_bytes(array_at(bytes, at))
}

fn u32_at(bytes: &[u8; HEADER_BYTES], at: usize) -> u32 {
    u32::from_le_bytes(array_at(bytes, at))
}
