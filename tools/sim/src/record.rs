//! Self-verifying record values. Each value encodes its record's identity, so that readers can check what they receive.
//!
//! ```text
//!   0        4          12
//!   | client | sequence | body: at least 8 bytes, drawn from a generator |
//! ```
//!
//! The random generator for a value's body is seeded with the record's identity *and the length of the value*. A value
//! that was truncated, mixed with another or changed in any bit is therefore invalid, except with a probability of
//! 2^-64.
//!
//! The seed of a keyed record also includes the key, so a value under another key is invalid. A tombstone has no value,
//! so it carries its identity in a header. The header is encoded like a value of minimum length.

use fastrand::Rng;

use crate::history::{Key, RecordId};

/// The size of the encoded identity in bytes.
const ID_BYTES: usize = 12;
/// The minimum length of a value in bytes. Eight bytes of body suffice to detect a corrupted identity.
pub const VALUE_BYTES_MIN: usize = ID_BYTES + 8;
/// The maximum length in bytes of a value that [`encode`] generates. Several such values still fit in one batch.
pub const VALUE_BYTES_MAX: usize = 64 << 10;

/// The name of the header that holds a tombstone's identity.
pub const TOMBSTONE_HEADER: &str = "record";
/// The prefix of every record key.
const KEY_PREFIX: &str = "key-";

/// The reason why a record is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordValueError {
    /// The value is shorter than any value that clients write.
    #[error("a value of {len} bytes, which is shorter than any written value")]
    Short {
        /// The length in bytes.
        len: usize,
    },
    /// The record has neither a value nor a header with its identity.
    #[error("a record without a value")]
    Missing,
    /// The key is not one that clients write.
    #[error("a key that was never written")]
    Key,
    /// The body does not match the identity that the value claims.
    #[error(
        "a value of {len} bytes that claims to be {claims}, but is wrong from byte {at} onward"
    )]
    Body {
        /// The identity that the value claims.
        claims: RecordId,
        /// The length in bytes.
        len: usize,
        /// The index of the first byte that differs.
        at: usize,
    },
}

/// The distribution of value lengths.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Lengths {
    /// Most values are small, some have a few kilobytes, and a few have up to [`VALUE_BYTES_MAX`] bytes.
    #[default]
    Mixed,
    /// All values have several kilobytes, so that even a short run fills some segments.
    Large,
}

/// The parameters for generating a log's records.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct RecordSpec {
    /// The distribution of value lengths.
    pub lengths: Lengths,
    /// The number of distinct keys, or 0 if records have no key.
    pub keys: u16,
}

impl From<Lengths> for RecordSpec {
    fn from(lengths: Lengths) -> Self {
        Self { lengths, keys: 0 }
    }
}

/// A generated record: its key, and its value or tombstone header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GeneratedRecord {
    /// The record's compaction key, if it has one.
    pub key: Option<Key>,
    name: Option<String>,
    bytes: Vec<u8>,
}

impl GeneratedRecord {
    /// Generates a random record from `recipe`. If the recipe has keys, some records are tombstones and a few still
    /// have no key.
    #[must_use]
    pub fn draw(id: RecordId, recipe: RecordSpec, rng: &mut Rng) -> Self {
        let RecordSpec { lengths, keys } = recipe;
        if keys == 0 || rng.u32(0..16) == 0 {
            return Self { key: None, name: None, bytes: encode(id, lengths, rng) };
        }
        // Skew the distribution so that some keys change often and others rarely.
        let number = rng.u16(0..keys).min(rng.u16(0..keys));
        let is_tombstone = rng.u32(0..5) == 0;
        Self::keyed(id, number, (!is_tombstone).then(|| draw_len(lengths, rng)))
    }

    /// Returns a record with the key `number`. Without the length of a value, the record is a tombstone.
    #[must_use]
    pub fn keyed(id: RecordId, number: u16, len: Option<usize>) -> Self {
        let key = Some(Key { number, is_tombstone: len.is_none() });
        let name = Some(format!("{KEY_PREFIX}{number}"));
        Self { key, name, bytes: encode_keyed(id, len.unwrap_or(0), key) }
    }

    /// Returns the key as bytes.
    #[must_use]
    pub fn name(&self) -> Option<&[u8]> {
        self.name.as_deref().map(str::as_bytes)
    }

    fn is_tombstone(&self) -> bool {
        self.key.is_some_and(|key| key.is_tombstone)
    }

    /// Returns the value, or `None` for a tombstone.
    #[must_use]
    pub fn value(&self) -> Option<&[u8]> {
        (!self.is_tombstone()).then_some(&self.bytes)
    }

    /// Returns the record's headers.
    #[must_use]
    pub fn headers(&self) -> Vec<(&'static str, Option<&[u8]>)> {
        if self.is_tombstone() { vec![(TOMBSTONE_HEADER, Some(&self.bytes))] } else { Vec::new() }
    }
}

/// Verifies a record's key, value and [tombstone header](TOMBSTONE_HEADER), and returns the record's identity.
///
/// # Errors
/// Fails if they do not form a valid record.
pub fn read(
    key: Option<&[u8]>,
    value: Option<&[u8]>,
    header: Option<&[u8]>,
) -> Result<RecordId, RecordValueError> {
    let number = key.map(|key| {
        let name = std::str::from_utf8(key).ok()?.strip_prefix(KEY_PREFIX)?;
        name.parse().ok()
    });
    let number = match number {
        None => None,
        Some(Some(number)) => Some(number),
        Some(None) => return Err(RecordValueError::Key),
    };
    match (value, header, number) {
        (Some(value), None, number) => {
            decode_keyed(value, number.map(|number| Key { number, is_tombstone: false }))
        }
        (None, Some(header), Some(number)) => {
            decode_keyed(header, Some(Key { number, is_tombstone: true }))
        }
        _ => Err(RecordValueError::Missing),
    }
}

/// Returns a value for the record `id`, with a random length.
#[must_use]
pub fn encode(id: RecordId, lengths: Lengths, rng: &mut Rng) -> Vec<u8> {
    encode_to(id, draw_len(lengths, rng))
}

fn draw_len(lengths: Lengths, rng: &mut Rng) -> usize {
    match (lengths, rng.u32(0..64)) {
        (Lengths::Large, _) => rng.usize(4096..=16 << 10),
        (Lengths::Mixed, 0) => rng.usize(VALUE_BYTES_MIN..=VALUE_BYTES_MAX),
        (Lengths::Mixed, 1..=8) => rng.usize(VALUE_BYTES_MIN..=4096),
        (Lengths::Mixed, _) => rng.usize(VALUE_BYTES_MIN..=256),
    }
}

/// Returns a value for the record `id`. Its length is `len` bytes, but at least [`VALUE_BYTES_MIN`].
#[must_use]
pub fn encode_to(id: RecordId, len: usize) -> Vec<u8> {
    encode_keyed(id, len, None)
}

fn encode_keyed(id: RecordId, len: usize, key: Option<Key>) -> Vec<u8> {
    let mut value = vec![0; len.max(VALUE_BYTES_MIN)];
    value[..4].copy_from_slice(&id.client.to_le_bytes());
    value[4..ID_BYTES].copy_from_slice(&id.sequence.to_le_bytes());
    let mut body = body_of(id, value.len(), key);
    body.fill(&mut value[ID_BYTES..]);
    value
}

/// Verifies a value and returns the identity of its record.
///
/// # Errors
/// Fails if the bytes are not a valid value of any record.
pub fn decode(value: &[u8]) -> Result<RecordId, RecordValueError> {
    decode_keyed(value, None)
}

fn decode_keyed(value: &[u8], key: Option<Key>) -> Result<RecordId, RecordValueError> {
    let len = value.len();
    let (client, rest) = value.split_first_chunk::<4>().ok_or(RecordValueError::Short { len })?;
    let (sequence, body) = rest.split_first_chunk::<8>().ok_or(RecordValueError::Short { len })?;
    if len < VALUE_BYTES_MIN {
        return Err(RecordValueError::Short { len });
    }
    let claims =
        RecordId { client: u32::from_le_bytes(*client), sequence: u64::from_le_bytes(*sequence) };
    let mut expected = vec![0; body.len()];
    body_of(claims, len, key).fill(&mut expected);
    // Compare the whole slices first: in an unoptimized build, a bytewise comparison takes a quarter of a run's time.
    if body == expected {
        return Ok(claims);
    }
    let same = body.iter().zip(&expected).take_while(|(found, expected)| found == expected);
    Err(RecordValueError::Body { claims, len, at: ID_BYTES + same.count() })
}

/// Returns the generator for the body of a value of `len` bytes.
fn body_of(id: RecordId, len: usize, key: Option<Key>) -> Rng {
    // Apply the splitmix64 finalizer to each part, so that similar inputs produce unrelated seeds.
    let mut seed = u64::from(id.client);
    for part in [id.sequence, len as u64] {
        seed = mix(seed ^ part);
    }
    if let Some(key) = key {
        seed = mix(seed ^ (u64::from(key.number) * 2 + u64::from(key.is_tombstone) + 1));
    }
    Rng::with_seed(seed)
}

const fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(client: u32, sequence: u64) -> RecordId {
        RecordId { client, sequence }
    }

    #[test]
    fn a_value_says_which_record_it_is() {
        let mut rng = Rng::with_seed(1);
        for (lengths, shortest) in [(Lengths::Mixed, VALUE_BYTES_MIN), (Lengths::Large, 4096)] {
            for sequence in 0..500 {
                let id = id(7, sequence);
                let value = encode(id, lengths, &mut rng);
                assert!((shortest..=VALUE_BYTES_MAX).contains(&value.len()));
                assert_eq!(decode(&value), Ok(id));
            }
        }
    }

    #[test]
    fn the_same_generator_draws_the_same_values() {
        let draw = || {
            let mut rng = Rng::with_seed(3);
            (0..50)
                .map(|sequence| encode(id(1, sequence), Lengths::Mixed, &mut rng))
                .collect::<Vec<_>>()
        };
        assert_eq!(draw(), draw());
    }

    #[test]
    fn a_record_with_a_key_is_known_by_key_and_value_or_header() {
        let (mut rng, recipe) =
            (Rng::with_seed(5), RecordSpec { keys: 3, ..RecordSpec::default() });
        let (mut tombstones, mut without) = (0, 0);
        for sequence in 0..300 {
            let id = id(2, sequence);
            let made = GeneratedRecord::draw(id, recipe, &mut rng);
            let headers = made.headers();
            let header = headers.first().and_then(|(_, value)| *value);
            assert_eq!(read(made.name(), made.value(), header), Ok(id));
            without += u32::from(made.key.is_none());
            if made.key.is_some() {
                assert!(read(None, made.value(), header).is_err());
                assert!(read(Some(b"key-9"), made.value(), header).is_err());
                assert_eq!(read(Some(b"kex"), made.value(), header), Err(RecordValueError::Key));
            }
            if made.is_tombstone() {
                tombstones += 1;
                assert_eq!(read(made.name(), None, None), Err(RecordValueError::Missing));
                assert!(read(made.name(), header, None).is_err());
            }
        }
        assert!(tombstones > 20 && without > 5, "{tombstones} and {without}");
    }

    #[test]
    fn any_flipped_bit_is_noticed() {
        let value = encode_to(id(1, 2), 40);
        for bit in 0..value.len() * 8 {
            let mut broken = value.clone();
            broken[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&broken).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn a_value_that_is_too_short_or_too_long_is_noticed() {
        let value = encode_to(id(1, 2), 64);
        for len in 0..value.len() {
            assert!(decode(&value[..len]).is_err(), "cut to {len}");
        }
        let mut longer = value;
        longer.push(0);
        assert!(decode(&longer).is_err());
    }

    #[test]
    fn the_body_of_another_record_is_noticed() {
        let (mut one, other) = (encode_to(id(1, 2), 64), encode_to(id(1, 3), 64));
        one[32..].copy_from_slice(&other[32..]);
        let found = decode(&one);
        assert_eq!(found, Err(RecordValueError::Body { claims: id(1, 2), len: 64, at: 32 }));
    }
}
