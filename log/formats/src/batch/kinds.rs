//! What a header says of its body: codec, kind and flags.

/// How a body is compressed. The numbers are part of the format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Codec {
    /// Not at all: readers share the stored bytes.
    #[default]
    None = 0,
    /// One LZ4 block, without frame or length prefix.
    Lz4 = 1,
    /// One Zstandard frame.
    Zstd = 2,
}

impl Codec {
    /// All codecs, in the order of their numbers.
    pub const ALL: [Self; 3] = [Self::None, Self::Lz4, Self::Zstd];

    /// The name used in settings and output.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    /// The number used in formats.
    #[must_use]
    pub const fn code(self) -> u8 {
        self as u8
    }

    /// Whether this program can compress and decompress with it: Zstandard needs the feature `zstd`.
    #[must_use]
    pub const fn is_built_in(self) -> bool {
        !matches!(self, Self::Zstd) || cfg!(feature = "zstd")
    }

    /// The codec of a number used in formats, or `None` if no codec has it.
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

/// What the body of a batch is. The numbers are part of the format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum BodyKind {
    /// Columns of keys, values, create times and headers.
    #[default]
    Rows = 0,
    /// An Arrow IPC stream of one record batch, typed by the schema id.
    Arrow = 1,
    /// A record batch of Kafka as its producer sent it. Readers of the native protocol get it as [`Self::Rows`].
    Kafka = 2,
    /// One of the others, [encrypted](super::SecretKey) by the server. Only backups get it.
    Encrypted = 3,
}

impl BodyKind {
    /// The number used in formats.
    #[must_use]
    pub const fn code(self) -> u8 {
        self as u8
    }

    /// The kind of a number used in formats, or `None` if no kind has it.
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

/// A set of the flags of a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Flags(u8);

impl Flags {
    /// No flag.
    pub const NONE: Self = Self(0);
    /// The records belong to a transaction: visible once it commits.
    pub const TRANSACTIONAL: Self = Self(1);
    /// The records are the log's own, not the user's.
    pub const CONTROL: Self = Self(2);

    /// The bits used in formats.
    #[must_use]
    pub const fn bits(self) -> u8 {
        self.0
    }

    /// The flags of bits used in formats, or `None` if a bit stands for nothing.
    #[must_use]
    pub const fn from_bits(bits: u8) -> Option<Self> {
        if bits <= 3 { Some(Self(bits)) } else { None }
    }

    /// These flags and those.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether all of `other` are among these.
    #[must_use]
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}
