//! The header fields that describe a batch body: codec, kind and flags.

use super::size_limits::SizeLimits;

/// The compression codec of a batch body. The numbers are part of the format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Codec {
    /// No compression. Readers share the stored bytes.
    #[default]
    None = 0,
    /// One LZ4 block, without frame or length prefix.
    Lz4 = 1,
    /// One Zstandard frame.
    Zstd = 2,
}

impl Codec {
    /// All codecs, in numeric order.
    pub const ALL: [Self; 3] = [Self::None, Self::Lz4, Self::Zstd];

    /// Returns the name used in settings and output.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    /// Returns the number that represents this value in encoded data.
    #[must_use]
    pub const fn code(self) -> u8 {
        self as u8
    }

    /// Returns whether this build supports the codec. Zstandard requires the `zstd` feature.
    #[must_use]
    pub const fn is_built_in(self) -> bool {
        !matches!(self, Self::Zstd) || cfg!(feature = "zstd")
    }

    /// Returns the codec with this number, or `None` if the number is unknown.
    #[must_use]
    pub const fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::None),
            1 => Some(Self::Lz4),
            2 => Some(Self::Zstd),
            _ => None,
        }
    }
}

/// The format of a batch body. The numbers are part of the format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum BodyKind {
    /// Columns of keys, values, create times and headers.
    #[default]
    Rows = 0,
    /// An Arrow IPC stream that contains one record batch, whose type is given by the schema id.
    Arrow = 1,
    /// A Kafka record batch exactly as its producer sent it. Native protocol readers receive it as [`Self::Rows`].
    Kafka = 2,
    /// A body that the server has [encrypted](super::SecretKey). Its plaintext is one of the other kinds. Only backups
    /// receive the encrypted form.
    Encrypted = 3,
}

impl BodyKind {
    /// Returns the number that represents this value in encoded data.
    #[must_use]
    pub const fn code(self) -> u8 {
        self as u8
    }

    /// Returns the body kind with this number, or `None` if the number is unknown.
    #[must_use]
    pub const fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::Rows),
            1 => Some(Self::Arrow),
            2 => Some(Self::Kafka),
            3 => Some(Self::Encrypted),
            _ => None,
        }
    }
}

/// A set of batch flags.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Flags(u8);

impl Flags {
    /// The empty set of flags.
    pub const NONE: Self = Self(0);
    /// The records belong to a transaction and become visible when it commits.
    pub const TRANSACTIONAL: Self = Self(1);
    /// The records are internal control records, not user data.
    pub const CONTROL: Self = Self(2);
    /// A record exceeds the ordinary limits for its value or headers. Releases before 0.3 cannot read such a batch.
    pub const LARGE: Self = Self(4);

    /// Returns the encoded flag bits.
    #[must_use]
    pub const fn bits(self) -> u8 {
        self.0
    }

    /// Returns the flags that `bits` encodes, or `None` if an unknown bit is set.
    #[must_use]
    pub const fn from_bits(bits: u8) -> Option<Self> {
        if bits <= 7 { Some(Self(bits)) } else { None }
    }

    /// Returns the union of these flags and `other`.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns these flags without those in `other`.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns the size limits of a batch with these flags.
    pub(super) const fn limits(self) -> &'static SizeLimits {
        if self.contains(Self::LARGE) { &SizeLimits::LARGE } else { &SizeLimits::ORDINARY }
    }

    /// Returns whether every flag in `other` is set.
    #[must_use]
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}
