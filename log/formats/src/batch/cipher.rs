//! Encryption of batch bodies: AES-256-GCM with a separate key for each batch.
//!
//! ```text
//! | the body as it was | codec u8 | kind u8 | uncompressed length u32 | tag: 16 bytes | salt: 16 bytes |
//! |----------------------- encrypted ---------------------------------|
//! ```
//!
//! Each batch has its own key: the BLAKE3 hash of the batch's random salt, keyed with the log's key. No nonce counter
//! is needed, so a crash, truncation or failover cannot cause nonce reuse. The header is not encrypted, and
//! replication, recovery, retention and tiering need only the header. Decryption returns exactly the bytes that an
//! unencrypted log would have stored, so checksums and proofs refer to the plaintext batch.

use core::fmt;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

use super::header::{header_bytes_mut, write_body_crc};
use super::{Batch, BatchError, BatchHeader, BodyKind, Codec, HEADER_BYTES, seal_after_gap};

/// Random bytes that are generated for a single encryption.
pub type Salt = [u8; 16];

const TAG_BYTES: usize = 16;
/// Length of the trailer that stores the body's original codec, kind and uncompressed length.
const TRAILER_BYTES: usize = 6;

/// The number of bytes that encryption adds to a body.
pub const ENCRYPTION_BYTES: usize = TRAILER_BYTES + TAG_BYTES + size_of::<Salt>();

/// The encryption key of a log, or a master key that wraps such keys.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretKey([u8; 32]);

impl SecretKey {
    /// Derives a key from `random`. The bytes must be random, because no key stretching is applied.
    #[must_use]
    pub fn derive(random: &[u8]) -> Self {
        Self(blake3::derive_key("pyralog 2026-12 encryption at rest", random))
    }

    /// Encrypts `key` so that only this key can decrypt it.
    #[must_use]
    pub fn wrap(&self, key: &Self, salt: Salt) -> Vec<u8> {
        let mut wrapped = key.0.to_vec();
        self.seal(&mut wrapped, 0, b"key", salt);
        wrapped
    }

    /// Decrypts a key that [`SecretKey::wrap`] encrypted. Returns `None` if it was wrapped with a different key.
    #[must_use]
    pub fn unwrap(&self, wrapped: &[u8]) -> Option<Self> {
        let mut bytes = wrapped.to_vec();
        Some(Self(self.open(&mut bytes, b"key")?.try_into().ok()?))
    }

    /// Returns the keyed hash that an index stores in place of `record_key`. A guessed record key cannot be tested
    /// against the hash without the secret key (`self`).
    #[must_use]
    pub fn blind(&self, record_key: &[u8]) -> [u8; 32] {
        blake3::Hasher::new_keyed(&self.0).update(b"i").update(record_key).finalize().into()
    }

    /// Encrypts the body of `batch` and appends the resulting batch to `out`. The result is sealed if `batch` is
    /// sealed. Does not verify checksums.
    ///
    /// # Errors
    /// Fails if the batch is already encrypted or would become too large. `out` is then unchanged.
    pub fn encrypt(
        &self,
        batch: &Batch<'_>,
        salt: Salt,
        out: &mut Vec<u8>,
    ) -> Result<(), BatchError> {
        let (plain, start) = (batch.header(), out.len());
        let (found, max) =
            (plain.body_len as usize, plain.flags.limits().body_bytes - ENCRYPTION_BYTES);
        if plain.body_kind == BodyKind::Encrypted {
            return Err(BatchError::BodyKind { found: plain.body_kind.code() });
        }
        if found > max {
            return Err(BatchError::TooLarge {
                what: "body length in an encrypted log",
                max,
                found,
            });
        }
        out.reserve(batch.bytes().len() + 2 * ENCRYPTION_BYTES);
        out.extend_from_slice(&batch.bytes()[..HEADER_BYTES + found]);
        out.extend([plain.codec.code(), plain.body_kind.code()]);
        out.extend(plain.uncompressed_len.to_le_bytes());
        self.seal(out, start + HEADER_BYTES, &associated_data(plain), salt);
        let len = plain.body_len + u32::try_from(ENCRYPTION_BYTES).unwrap_or_default();
        let (codec, body_kind) = (Codec::None, BodyKind::Encrypted);
        let header =
            BatchHeader { codec, body_kind, body_len: len, uncompressed_len: len, ..*plain };
        out.resize(start + header.total_len(), 0);
        complete(&header, &mut out[start..])
    }

    /// Decrypts a batch and returns its original bytes. An unencrypted batch is copied unchanged.
    ///
    /// # Errors
    /// Returns [`BatchError::CodecFailed`] if the batch was encrypted with a different key or has been modified.
    pub fn decrypt(&self, batch: &Batch<'_>) -> Result<Vec<u8>, BatchError> {
        let mut out = batch.bytes().to_vec();
        let len = self.decrypt_in_place(batch.header(), &mut out)?;
        out.truncate(len);
        Ok(out)
    }

    /// Decrypts `batch`, which has the header `stored`, and returns its new length.
    ///
    /// # Errors
    /// Fails like [`SecretKey::decrypt`]. The body of `batch` is then overwritten.
    pub fn decrypt_in_place(
        &self,
        stored: &BatchHeader,
        batch: &mut [u8],
    ) -> Result<usize, BatchError> {
        if stored.body_kind != BodyKind::Encrypted {
            return Ok(stored.total_len());
        }
        let body = &mut batch[HEADER_BYTES..][..stored.body_len as usize];
        let header = self.open(body, &associated_data(stored)).and_then(|opened| {
            let (body, [codec, kind, len @ ..]) = opened.split_last_chunk::<TRAILER_BYTES>()?;
            Some(BatchHeader {
                codec: Codec::from_code(*codec)?,
                body_kind: BodyKind::from_code(*kind)?,
                body_len: u32::try_from(body.len()).ok()?,
                uncompressed_len: u32::from_le_bytes(*len),
                ..*stored
            })
        });
        let header = header.ok_or(BatchError::CodecFailed { codec: "AES-256-GCM" })?;
        complete(&header, batch).map(|()| header.total_len())
    }

    /// Encrypts `bytes[start..]` in place, and appends the tag and the salt.
    fn seal(&self, bytes: &mut Vec<u8>, start: usize, bound: &[u8], salt: Salt) {
        let (key, nonce) = self.for_salt(&salt);
        let tag = key.seal_in_place_separate_tag(nonce, Aad::from(bound), &mut bytes[start..]);
        bytes
            .extend_from_slice(tag.expect("the input is far below GCM's limit of 64 GiB").as_ref());
        bytes.extend(salt);
    }

    fn open<'b>(&self, bytes: &'b mut [u8], bound: &[u8]) -> Option<&'b [u8]> {
        let (sealed, salt) = bytes.split_last_chunk_mut::<{ size_of::<Salt>() }>()?;
        let (key, nonce) = self.for_salt(salt);
        key.open_in_place(nonce, Aad::from(bound), sealed).ok().map(|opened| &*opened)
    }

    /// Derives the key for `salt`. The key encrypts only one message, so its nonce can be zero.
    fn for_salt(&self, salt: &Salt) -> (LessSafeKey, Nonce) {
        let key = blake3::Hasher::new_keyed(&self.0).update(b"s").update(salt).finalize();
        let key =
            UnboundKey::new(&AES_256_GCM, key.as_bytes()).expect("an AES-256 key has 32 bytes");
        (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12]))
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretKey")
    }
}

/// Returns the associated data that the authentication tag covers: the header fields that are needed to read the body
/// and that the log never changes.
fn associated_data(header: &BatchHeader) -> [u8; 16] {
    let counts = u64::from(header.record_count) << 32 | u64::from(header.removed);
    (u128::from(counts) << 64 | u128::from(header.base_create_time.get().cast_unsigned()))
        .to_le_bytes()
}

/// Writes `header`, the checksums and the padding of the batch whose body is in `batch`.
fn complete(header: &BatchHeader, batch: &mut [u8]) -> Result<(), BatchError> {
    header.check_producer()?;
    let (batch, padding) =
        batch[..header.total_len()].split_at_mut(HEADER_BYTES + header.body_len as usize);
    header.write(header_bytes_mut(batch));
    write_body_crc(batch);
    if header.is_sealed() {
        seal_after_gap(batch, header.owner, header.gap_before);
    }
    padding.fill(0);
    Ok(())
}

#[cfg(test)]
mod tests {
    use quickcheck::quickcheck;

    use super::*;
    use crate::batch::{BuilderConfig, Decoder, Owner, Record, RowsBuilder, seal};
    use crate::ids::Offset;

    fn batch(values: &[Vec<u8>], codec: Codec) -> Vec<u8> {
        let mut builder = RowsBuilder::new(BuilderConfig { codec, ..BuilderConfig::default() });
        let values = values.iter().map(Vec::as_slice).chain([&b"a secret, a secret, a secret"[..]]);
        for value in values {
            builder.push(&Record { value: Some(value), ..Record::default() }).unwrap();
        }
        builder.finish(None).unwrap()
    }

    fn encrypted(key: &SecretKey, plain: &[u8], salt: u8) -> Vec<u8> {
        let mut out = Vec::new();
        key.encrypt(&Batch::parse(plain).unwrap(), [salt; 16], &mut out).unwrap();
        out
    }

    quickcheck! {
        fn decrypting_gives_what_a_plain_log_would_have_stored(values: Vec<Vec<u8>>, packs: bool, base: u32) -> bool {
            let key = SecretKey::derive(b"one");
            let mut plain = batch(&values, if packs { Codec::Lz4 } else { Codec::None });
            let mut stored = encrypted(&key, &plain, 1);
            Batch::parse(&stored).unwrap().check_unsealed().unwrap();
            let owner = Owner { base_offset: Offset::new(base.into()), ..Owner::default() };
            seal(&mut plain, owner);
            seal(&mut stored, owner);
            let parsed = Batch::parse(&stored).unwrap().verify().unwrap();
            let rows = Decoder::with_key(Some(key.clone())).rows(&parsed).unwrap().len();
            !stored.windows(6).any(|text| text == b"secret")
                && key.decrypt(&parsed).unwrap() == plain
                && rows == values.len() + 1
                && Decoder::new().rows(&parsed).is_err()
        }
    }

    #[test]
    fn another_key_and_any_changed_byte_of_the_body_are_refused() {
        let (key, plain) = (SecretKey::derive(b"one"), batch(&[], Codec::None));
        let stored = encrypted(&key, &plain, 1);
        assert_ne!(stored[HEADER_BYTES..][..8], encrypted(&key, &plain, 2)[HEADER_BYTES..][..8]);
        let parsed = Batch::parse(&stored).unwrap();
        assert!(SecretKey::derive(b"two").decrypt(&parsed).is_err());
        assert!(key.encrypt(&parsed, [1; 16], &mut Vec::new()).is_err(), "encrypted twice");
        for at in HEADER_BYTES..HEADER_BYTES + parsed.header().body_len as usize {
            let mut changed = stored.clone();
            changed[at] ^= 1;
            assert!(key.decrypt(&Batch::parse(&changed).unwrap()).is_err(), "byte {at}");
        }
        // This hash pins the format, so that existing data on disk stays readable.
        assert_eq!(blake3::hash(&stored).to_hex()[..16], *"8e58b40e012a0d27");
    }

    #[test]
    fn only_its_master_unwraps_a_key() {
        let [master, other, key] = [b"a", b"b", b"c"].map(|bytes| SecretKey::derive(bytes));
        let wrapped = master.wrap(&key, [7; 16]);
        assert_eq!(master.unwrap(&wrapped), Some(key));
        assert_eq!(
            (other.unwrap(&wrapped), master.unwrap(&wrapped[1..]), master.unwrap(&[])),
            (None, None, None)
        );
    }
}
