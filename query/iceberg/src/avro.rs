//! The subset of Avro that manifests need: uncompressed container files, integers, byte strings and arrays.

use std::collections::BTreeMap;

use crate::FormatError;

const MAGIC: &[u8] = b"Obj\x01";

/// The marker after each block. It can be constant, because no reader splits a manifest.
const SYNC: &[u8; 16] = b"pyralog-iceberg.";

/// A writer of Avro's binary encoding.
#[derive(Default)]
pub(crate) struct Encoder(Vec<u8>);

/// A reader of Avro's binary encoding.
pub(crate) struct Decoder<'a>(&'a [u8]);

/// The header of a container file.
pub(crate) type Header<'a> = BTreeMap<&'a [u8], &'a [u8]>;

impl Encoder {
    /// Returns a container file with these records. `header` must include `avro.schema`.
    pub(crate) fn file<T>(
        header: &[(&str, String)],
        records: &[T],
        encode: impl Fn(&mut Self, &T),
    ) -> Vec<u8> {
        let (mut file, mut block) = (Self(MAGIC.to_vec()), Self::default());
        let codec = [("avro.codec", "null".to_owned())];
        file.array([header, &codec].concat().iter(), |file, (key, value)| {
            file.bytes(key.as_bytes());
            file.bytes(value.as_bytes());
        });
        file.0.extend(SYNC);
        if !records.is_empty() {
            for record in records {
                encode(&mut block, record);
            }
            file.count(records.len() as u64);
            file.bytes(&block.0);
            file.0.extend(SYNC);
        }
        file.0
    }

    /// Writes an `int`, a `long` or the branch of a union, as a zigzag varint.
    pub(crate) fn long(&mut self, value: i64) {
        let mut rest = (value << 1 ^ value >> 63).cast_unsigned();
        while rest >= 0x80 {
            self.0.push(rest.to_le_bytes()[0] | 0x80);
            rest >>= 7;
        }
        self.0.push(rest.to_le_bytes()[0]);
    }

    pub(crate) fn count(&mut self, value: u64) {
        self.long(value.cast_signed());
    }

    pub(crate) fn bytes(&mut self, value: &[u8]) {
        self.count(value.len() as u64);
        self.0.extend(value);
    }

    /// Writes an array or a map as one block.
    pub(crate) fn array<T>(
        &mut self,
        items: impl ExactSizeIterator<Item = T>,
        encode: impl Fn(&mut Self, T),
    ) {
        if items.len() > 0 {
            self.count(items.len() as u64);
            items.for_each(|item| encode(self, item));
        }
        self.long(0);
    }
}

impl<'a> Decoder<'a> {
    /// Returns the header and the records of a container file. `decode` must consume at least one byte.
    pub(crate) fn file<T>(
        bytes: &'a [u8],
        mut decode: impl FnMut(&mut Self) -> Result<T, FormatError>,
    ) -> Result<(Header<'a>, Vec<T>), FormatError> {
        let (mut file, mut records) = (Self(bytes), Vec::new());
        file.literal(MAGIC)?;
        let header = file.map(|file| Ok((file.bytes()?, file.bytes()?)))?;
        file.literal(SYNC)?;
        while !file.0.is_empty() {
            let (count, mut block) = (file.count()?, Self(file.bytes()?));
            for _ in 0..count {
                records.push(decode(&mut block)?);
            }
            file.literal(SYNC)?;
        }
        Ok((header, records))
    }

    fn literal(&mut self, expected: &[u8]) -> Result<(), FormatError> {
        self.0 = self.0.strip_prefix(expected).ok_or(FormatError::Avro)?;
        Ok(())
    }

    pub(crate) fn long(&mut self) -> Result<i64, FormatError> {
        let mut zigzag = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = *self.0.split_off_first().ok_or(FormatError::Avro)?;
            zigzag |= u64::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                return Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
            }
        }
        Err(FormatError::Avro)
    }

    pub(crate) fn count(&mut self) -> Result<u64, FormatError> {
        self.long()?.try_into().map_err(|_| FormatError::Avro)
    }

    /// Reads an integer that always has this value.
    pub(crate) fn constant(&mut self, expected: i64) -> Result<(), FormatError> {
        if self.long()? == expected { Ok(()) } else { Err(FormatError::Avro) }
    }

    /// Reads a union of null and `long` that is not null.
    pub(crate) fn present(&mut self) -> Result<u64, FormatError> {
        self.constant(1)?;
        self.count()
    }

    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], FormatError> {
        let len = usize::try_from(self.count()?).map_err(|_| FormatError::Avro)?;
        self.0.split_off(..len).ok_or(FormatError::Avro)
    }

    pub(crate) fn string(&mut self) -> Result<String, FormatError> {
        str::from_utf8(self.bytes()?).map(str::to_owned).map_err(|_| FormatError::Avro)
    }

    /// Reads a map, or an array of key-value records.
    pub(crate) fn map<K: Ord, V>(
        &mut self,
        decode: impl Fn(&mut Self) -> Result<(K, V), FormatError>,
    ) -> Result<BTreeMap<K, V>, FormatError> {
        let mut all = BTreeMap::new();
        while let count @ 1.. = self.count()? {
            for _ in 0..count {
                all.extend([decode(self)?]);
            }
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_zigzag_varints() {
        let largest = [&[0xFE][..], &[0xFF; 8], &[1]].concat();
        for (value, bytes) in [
            (0, &[0][..]),
            (-1, &[1]),
            (1, &[2]),
            (-64, &[0x7F]),
            (64, &[0x80, 1]),
            (i64::MAX, &largest),
        ] {
            let mut encoder = Encoder::default();
            encoder.long(value);
            assert_eq!((&*encoder.0, Decoder(bytes).long().unwrap()), (bytes, value));
        }
    }
}
