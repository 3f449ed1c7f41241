//! Little-endian field access for the hand-encoded formats, and the framing of small files.

/// Reads the `u32` at byte position `at`.
#[inline]
#[must_use]
pub fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut raw = [0; 4];
    raw.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(raw)
}

/// Reads the `u64` at byte position `at`.
#[must_use]
pub fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let mut raw = [0; 8];
    raw.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(raw)
}

/// Reads the `i64` at byte position `at`.
#[must_use]
pub fn i64_at(bytes: &[u8], at: usize) -> i64 {
    u64_at(bytes, at).cast_signed()
}

/// Writes `raw` at byte position `at`.
pub fn put<const LEN: usize>(bytes: &mut [u8], at: usize, raw: [u8; LEN]) {
    bytes[at..at + LEN].copy_from_slice(&raw);
}

/// The reason why a small file (an index, a recovery checkpoint or a list of corrupt ranges) was rejected. Such files
/// are advisory: if one is rejected, the log is scanned instead, and the error is only reported to the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FormatError {
    /// The magic does not match, so the file is not of the expected type.
    #[error("the file has the wrong magic number")]
    Magic,
    /// The format version is not supported by this program.
    #[error("version {found} is unknown")]
    Version {
        /// The version of the file.
        found: u32,
    },
    /// The checksum does not match.
    #[error("the checksum does not match")]
    Checksum,
    /// The file ends within a field, or has extra bytes after the last field.
    #[error("the length of the file does not match its content")]
    Length,
    /// A field has an invalid value.
    #[error("{field} has an invalid value")]
    Field {
        /// The name of the field.
        field: &'static str,
    },
    /// The file belongs to another segment, partition or log.
    #[error("the file belongs to another segment or partition")]
    Foreign,
}

/// Reads the fields of a small file sequentially.
#[derive(Debug)]
pub struct Fields<'a> {
    rest: &'a [u8],
}

impl<'a> Fields<'a> {
    /// Opens a file that consists of `magic`, `version`, the CRC32C of the payload, and the payload.
    ///
    /// # Errors
    /// Fails if the file is too short, or if the magic, version or checksum does not match.
    pub fn open(bytes: &'a [u8], magic: [u8; 8], version: u32) -> Result<Self, FormatError> {
        if bytes.len() < 16 {
            return Err(FormatError::Length);
        }
        if bytes[..8] != magic {
            return Err(FormatError::Magic);
        }
        let found = u32_at(bytes, 8);
        if found != version {
            return Err(FormatError::Version { found });
        }
        if crc32c::crc32c(&bytes[16..]) != u32_at(bytes, 12) {
            return Err(FormatError::Checksum);
        }
        Ok(Self { rest: &bytes[16..] })
    }

    /// Reads the next field as a `u64`.
    ///
    /// # Errors
    /// Returns [`FormatError::Length`] if the file ends within the field.
    pub fn u64(&mut self) -> Result<u64, FormatError> {
        let (field, rest) = self.rest.split_first_chunk::<8>().ok_or(FormatError::Length)?;
        self.rest = rest;
        Ok(u64::from_le_bytes(*field))
    }

    /// Reads the next field as an `i64`.
    ///
    /// # Errors
    /// Returns [`FormatError::Length`] if the file ends within the field.
    pub fn i64(&mut self) -> Result<i64, FormatError> {
        self.u64().map(u64::cast_signed)
    }

    /// Reads the next field as a `u32`.
    ///
    /// # Errors
    /// Returns [`FormatError::Length`] if the file ends within the field.
    pub fn u32(&mut self) -> Result<u32, FormatError> {
        let (field, rest) = self.rest.split_first_chunk::<4>().ok_or(FormatError::Length)?;
        self.rest = rest;
        Ok(u32::from_le_bytes(*field))
    }

    /// Reads the next `LEN` bytes.
    ///
    /// # Errors
    /// Returns [`FormatError::Length`] if the file ends within the field.
    pub fn bytes<const LEN: usize>(&mut self) -> Result<[u8; LEN], FormatError> {
        let (field, rest) = self.rest.split_first_chunk::<LEN>().ok_or(FormatError::Length)?;
        self.rest = rest;
        Ok(*field)
    }

    /// Reads the next field as a count of the items that follow. The count is checked against the remaining bytes,
    /// given that each item takes at least `item_bytes`.
    ///
    /// # Errors
    /// Returns [`FormatError::Length`] if the file is too short for that many items.
    pub fn count(&mut self, item_bytes: usize) -> Result<usize, FormatError> {
        let count = usize::try_from(self.u64()?).map_err(|_| FormatError::Length)?;
        let fits = count.checked_mul(item_bytes).is_some_and(|bytes| bytes <= self.rest.len());
        if fits { Ok(count) } else { Err(FormatError::Length) }
    }

    /// Checks that all remaining bytes are zero.
    ///
    /// # Errors
    /// Returns [`FormatError::Length`] if a remaining byte is not zero.
    pub fn padding(self) -> Result<(), FormatError> {
        if self.rest.iter().all(|byte| *byte == 0) { Ok(()) } else { Err(FormatError::Length) }
    }

    /// Returns whether no bytes remain.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Checks that no bytes remain.
    ///
    /// # Errors
    /// Returns [`FormatError::Length`] if bytes remain.
    pub fn end(self) -> Result<(), FormatError> {
        if self.rest.is_empty() { Ok(()) } else { Err(FormatError::Length) }
    }
}

/// Builds a small file that [`Fields`] can read.
#[derive(Debug)]
pub struct Builder {
    bytes: Vec<u8>,
}

impl Builder {
    /// Starts a file.
    #[must_use]
    pub fn new(magic: [u8; 8], version: u32) -> Self {
        let mut bytes = Vec::with_capacity(256);
        bytes.extend_from_slice(&magic);
        bytes.extend_from_slice(&version.to_le_bytes());
        bytes.extend_from_slice(&[0; 4]);
        Self { bytes }
    }

    /// Appends a `u64` field.
    pub fn u64(&mut self, value: u64) -> &mut Self {
        self.bytes.extend_from_slice(&value.to_le_bytes());
        self
    }

    /// Appends an `i64` field.
    pub fn i64(&mut self, value: i64) -> &mut Self {
        self.u64(value.cast_unsigned())
    }

    /// Appends a `u32` field.
    pub fn u32(&mut self, value: u32) -> &mut Self {
        self.bytes.extend_from_slice(&value.to_le_bytes());
        self
    }

    /// Appends raw bytes.
    pub fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.bytes.extend_from_slice(bytes);
        self
    }

    /// Pads the file with zeros to a multiple of `unit` bytes.
    #[must_use]
    pub fn pad_to(mut self, unit: usize) -> Self {
        self.bytes.resize(self.bytes.len().next_multiple_of(unit), 0);
        self
    }

    /// Writes the checksum and returns the file.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        let crc = crc32c::crc32c(&self.bytes[16..]);
        put(&mut self.bytes, 12, crc.to_le_bytes());
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_opens_only_whole_and_unchanged() {
        let mut builder = Builder::new(*b"PYTEST01", 3);
        builder.u64(7).u32(8).i64(-9);
        let bytes = builder.finish();
        let mut fields = Fields::open(&bytes, *b"PYTEST01", 3).unwrap();
        assert_eq!((fields.u64(), fields.u32(), fields.i64()), (Ok(7), Ok(8), Ok(-9)));
        assert_eq!(fields.end(), Ok(()));
        for at in 0..bytes.len() {
            let mut broken = bytes.clone();
            broken[at] ^= 0x10;
            assert!(Fields::open(&broken, *b"PYTEST01", 3).is_err(), "byte {at}");
        }
        assert!(Fields::open(&bytes[..15], *b"PYTEST01", 3).is_err());
    }
}
