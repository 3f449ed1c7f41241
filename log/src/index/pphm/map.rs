//! A map over a PPHM file that is entirely in memory.

use super::blob::EncodedPartition;
use super::format::{Directory, HEADER_BYTES, Header, Mode};
use crate::layout::FormatError;

/// A key in the form in which the map stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key<'a> {
    /// The whole key.
    Exact(&'a [u8]),
    /// The hash of the key.
    Fingerprint(u64),
}

/// A map that borrows the bytes of its file.
#[derive(Clone, Debug)]
pub struct Map<'a> {
    directory: Directory,
    bytes: &'a [u8],
}

impl<'a> Map<'a> {
    /// Opens a file and verifies all of it against its BLAKE3 hash.
    ///
    /// # Errors
    /// Fails if the file is corrupt, invalid or has an unsupported version.
    pub fn open(bytes: &'a [u8]) -> Result<Self, FormatError> {
        let header = Header::decode(bytes)?;
        let tail = header.tail(bytes.len() as u64)?;
        let start = usize::try_from(tail.start).map_err(|_| FormatError::Length)?;
        let directory = Directory::decode(header, &bytes[start..], bytes.len() as u64)?;
        if !Directory::matches_file_hash(bytes) {
            return Err(FormatError::Checksum);
        }
        Ok(Self { directory, bytes })
    }

    /// Returns the header and directory of the file.
    #[must_use]
    pub const fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Returns the value for `key`. In fingerprint mode, an absent key may return another key's value, with a
    /// probability of 2^-64 per key in the map.
    ///
    /// # Errors
    /// Fails if the partition is malformed, which means that this implementation did not write the file.
    pub fn get(&self, key: &[u8]) -> Result<Option<u64>, FormatError> {
        let place = self.directory.locate_key(key);
        self.directory.find(&place, self.slice(place.bytes.start, place.bytes.end)?)
    }

    /// Iterates over all entries, ordered by partition and slot.
    ///
    /// # Errors
    /// Yields an error if a partition is malformed, which means that this implementation did not write the file.
    pub fn entries(
        &self,
    ) -> impl Iterator<Item = Result<(Key<'a>, u64), FormatError>> + use<'a, '_> {
        let mode = self.directory.header().mode;
        let blobs = self.directory.parts().iter().map(move |part| {
            EncodedPartition::parse(
                mode,
                part.keys,
                self.slice(part.start, part.start + u64::from(part.len))?,
            )
        });
        blobs.flat_map(move |blob| {
            let len = blob.as_ref().map_or(1, EncodedPartition::len);
            (0..len).map(move |slot| {
                let blob = blob?;
                let key = match mode {
                    Mode::Exact => Key::Exact(blob.key(slot)?),
                    Mode::Fingerprint => Key::Fingerprint(blob.hash(slot)),
                };
                Ok((key, blob.value(slot)?))
            })
        })
    }

    fn slice(&self, start: u64, end: u64) -> Result<&'a [u8], FormatError> {
        let range = usize::try_from(start).ok().zip(usize::try_from(end).ok());
        let bytes = range.and_then(|(start, end)| self.bytes.get(start..end));
        debug_assert!(start >= HEADER_BYTES as u64, "partitions follow the header");
        bytes.ok_or(FormatError::Length)
    }
}
