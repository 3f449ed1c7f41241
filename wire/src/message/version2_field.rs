//! The extra field that protocol version 2 adds at the end of append and read requests.
//!
//! A frame header gives the protocol version of its body. A request that leaves the extra field at its default is sent
//! as version 1, so every server accepts it and it takes no extra bytes.

use core::fmt;

use pyralog_formats::durability::Acks;
use pyralog_formats::ids::Offset;
use rkyv::rancor::Source;

use crate::access::MalformedBody;
use crate::kind::Kind;
use crate::message::{Append, Fetch, FetchKey, FindOffset, ReadLevel, Request};

/// The encoded size of a read level: its code, and the offset of a session read or the staleness of a bounded read.
const LEVEL_BYTES: usize = 9;

/// The encoded version 2 field. It is empty in version 1.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Version2Field {
    bytes: [u8; LEVEL_BYTES],
    len: u8,
}

impl Version2Field {
    pub(crate) const NONE: Self = Self { bytes: [0; LEVEL_BYTES], len: 0 };

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }

    /// Returns the protocol version of a body that ends with this field.
    pub(crate) const fn version(&self) -> u16 {
        if self.len == 0 { 1 } else { 2 }
    }
}

impl From<Acks> for Version2Field {
    fn from(acks: Acks) -> Self {
        let mut added = Self { len: 1, ..Self::NONE };
        added.bytes[0] = acks.code();
        added
    }
}

impl From<ReadLevel> for Version2Field {
    fn from(level: ReadLevel) -> Self {
        let (code, argument) = match level {
            ReadLevel::Committed => (0, 0),
            ReadLevel::Linearizable => (1, 0),
            ReadLevel::Session { after } => (2, after.get()),
            ReadLevel::Eventual => (3, 0),
            ReadLevel::Quorum => (4, 0),
            ReadLevel::Bounded { staleness_ms } => (5, staleness_ms),
        };
        let mut added = Self { len: 9, ..Self::NONE };
        added.bytes[0] = code;
        added.bytes[1..].copy_from_slice(&argument.to_le_bytes());
        added
    }
}

/// The error for a version 2 field that is missing or holds an undefined code.
#[derive(Debug)]
struct InvalidVersion2Field(&'static str);

impl fmt::Display for InvalidVersion2Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a version 2 request must end with {}", self.0)
    }
}

impl core::error::Error for InvalidVersion2Field {}

fn acks(bytes: [u8; 1]) -> Result<Acks, InvalidVersion2Field> {
    Acks::from_code(bytes[0])
        .ok_or(InvalidVersion2Field("its acks code (0 leader, 1 quorum, 2 all)"))
}

fn level([code, argument @ ..]: [u8; LEVEL_BYTES]) -> Result<ReadLevel, InvalidVersion2Field> {
    match code {
        0 => Ok(ReadLevel::Committed),
        1 => Ok(ReadLevel::Linearizable),
        2 => Ok(ReadLevel::Session { after: Offset::new(u64::from_le_bytes(argument)) }),
        3 => Ok(ReadLevel::Eventual),
        4 => Ok(ReadLevel::Quorum),
        5 => Ok(ReadLevel::Bounded { staleness_ms: u64::from_le_bytes(argument) }),
        _ => Err(InvalidVersion2Field(
            "its read level (0 committed, 1 linearizable, 2 session, 3 eventual, 4 quorum, 5 bounded)",
        )),
    }
}

impl Request {
    /// Returns the read level, which determines how fresh the response must be.
    #[must_use]
    pub const fn level(&self) -> ReadLevel {
        match self {
            Self::Fetch(Fetch { level, .. })
            | Self::FindOffset(FindOffset { level, .. })
            | Self::FetchKey(FetchKey { level, .. }) => *level,
            _ => ReadLevel::Committed,
        }
    }

    /// Returns the oldest protocol version that can express this request.
    #[must_use]
    pub fn version(&self) -> u16 {
        self.added().version()
    }

    pub(crate) fn added(&self) -> Version2Field {
        match (self, self.level()) {
            (Self::Append(Append { acks, .. }), _) if *acks != Acks::default() => (*acks).into(),
            (_, ReadLevel::Committed) => Version2Field::NONE,
            (_, level) => level.into(),
        }
    }

    /// Deserializes a request body from a frame of the given protocol version.
    ///
    /// # Errors
    /// Fails if the body is not a valid message of this kind.
    pub fn read_version(version: u16, kind: Kind, body: &[u8]) -> Result<Self, MalformedBody> {
        let malformed = |field| MalformedBody { kind: kind.number(), cause: Source::new(field) };
        match kind {
            Kind::Append if version > 1 => {
                let (body, added) = split(body).map_err(malformed)?;
                let mut request = Self::read(kind, body)?;
                if let Self::Append(append) = &mut request {
                    append.acks = acks(added).map_err(malformed)?;
                }
                Ok(request)
            }
            Kind::Fetch | Kind::FindOffset | Kind::FetchKey if version > 1 => {
                let (body, added) = split(body).map_err(malformed)?;
                let wanted = level(added).map_err(malformed)?;
                let mut request = Self::read(kind, body)?;
                if let Self::Fetch(Fetch { level, .. })
                | Self::FindOffset(FindOffset { level, .. })
                | Self::FetchKey(FetchKey { level, .. }) = &mut request
                {
                    *level = wanted;
                }
                Ok(request)
            }
            _ => Self::read(kind, body),
        }
    }
}

/// Splits a body into its version 1 part and the added field.
fn split<const N: usize>(body: &[u8]) -> Result<(&[u8], [u8; N]), InvalidVersion2Field> {
    let (body, added) =
        body.split_last_chunk().ok_or(InvalidVersion2Field("an additional field"))?;
    Ok((body, *added))
}
