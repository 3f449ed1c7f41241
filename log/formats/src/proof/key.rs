//! The node's Ed25519 key pair: the secret key with its file format, and the public key that clients pin.
//!
//! The file layout is `magic 8 | version u32 | CRC32C u32 | seed 32 | public key 32`. The public key is stored to
//! detect a flipped bit in the seed. Without this check, a corrupt seed would load as a different valid key, and every
//! client would treat the node as an impostor.

use std::fmt;

use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};

use crate::hex::to_hex;
use crate::layout::{Builder, Fields, FormatError};

/// Length of a public or secret key in bytes.
pub const KEY_BYTES: usize = 32;

/// Length of a signature in bytes.
pub const SIGNATURE_BYTES: usize = 64;

/// Length of the secret key file in bytes.
pub const KEY_FILE_BYTES: usize = 16 + 2 * KEY_BYTES;

const KEY_MAGIC: [u8; 8] = *b"PYKEY001";
const VERSION: u32 = 1;
const FINGERPRINT_CONTEXT: &str = "pyralog 2026 key fingerprint";

/// The reason that a key cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The text is not 64 hexadecimal digits.
    #[error("a public key is 64 hexadecimal digits: see `pyralog key`")]
    Text,
    /// The 32 bytes are not a valid public key, or are a weak key for which anyone can forge signatures.
    #[error("these 32 bytes are not an Ed25519 public key")]
    NotAKey,
    /// The key file is corrupt or has the wrong format.
    #[error("{0}")]
    File(#[source] FormatError),
    /// The secret key in the file does not match the public key in the file.
    #[error("the secret key does not match the public key in the same file")]
    Halves,
}

/// An Ed25519 public key in compressed form. The decompressed curve point is six times as large, so it is not stored.
/// The point is decompressed again for each signature check, which adds a tenth to the cost of the check. Invariant:
/// the point is not weak, so a signature is valid for only one message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct PublicKey([u8; KEY_BYTES]);

impl PublicKey {
    /// Creates a public key from its bytes.
    ///
    /// # Errors
    /// Returns [`KeyError::NotAKey`] if the bytes are not a valid key or are a weak key.
    pub fn from_bytes(bytes: &[u8; KEY_BYTES]) -> Result<Self, KeyError> {
        let key = VerifyingKey::from_bytes(bytes).map_err(|_| KeyError::NotAKey)?;
        if key.is_weak() { Err(KeyError::NotAKey) } else { Ok(Self(*bytes)) }
    }

    /// Parses a key from 64 hexadecimal digits, the form in which [`PublicKey`] is displayed.
    ///
    /// # Errors
    /// Returns [`KeyError::Text`] if the text is malformed, and [`KeyError::NotAKey`] if it is not a valid key.
    pub fn parse(text: &str) -> Result<Self, KeyError> {
        let bytes = blake3::Hash::from_hex(text.trim()).map_err(|_| KeyError::Text)?;
        Self::from_bytes(bytes.as_bytes())
    }

    /// Returns the bytes of the key.
    #[must_use]
    pub const fn to_bytes(self) -> [u8; KEY_BYTES] {
        self.0
    }

    /// Returns a short fingerprint for manual comparison: 16 hexadecimal digits in groups of four.
    #[must_use]
    pub fn fingerprint(self) -> String {
        let digits = to_hex(&blake3::derive_key(FINGERPRINT_CONTEXT, &self.to_bytes())[..8]);
        [&digits[..4], &digits[4..8], &digits[8..12], &digits[12..]].join("-")
    }

    /// Returns whether `signature` is a valid signature of `message` by this key. Verification is strict, so only the
    /// canonical encoding of a signature is accepted.
    #[must_use]
    pub fn verifies(self, message: &[u8], signature: &[u8; SIGNATURE_BYTES]) -> bool {
        let key = VerifyingKey::from_bytes(&self.0);
        key.is_ok_and(|key| key.verify_strict(message, &Signature::from_bytes(signature)).is_ok())
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(&to_hex(&self.to_bytes()))
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "PublicKey({self})")
    }
}

/// The secret key of a node. It is zeroed when dropped, and its `Debug` output omits the secret.
#[derive(Clone)]
pub struct NodeKey(SigningKey);

impl NodeKey {
    /// Creates a key from `seed`, which must be random.
    #[must_use]
    pub fn from_seed(seed: &[u8; KEY_BYTES]) -> Self {
        Self(SigningKey::from_bytes(seed))
    }

    /// Returns the public key.
    #[must_use]
    pub fn public(&self) -> PublicKey {
        PublicKey(self.0.verifying_key().to_bytes())
    }

    /// Signs `message`.
    #[must_use]
    pub fn sign(&self, message: &[u8]) -> [u8; SIGNATURE_BYTES] {
        self.0.sign(message).to_bytes()
    }

    /// Encodes the contents of the key file.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut builder = Builder::new(KEY_MAGIC, VERSION);
        for half in [self.0.to_bytes(), self.public().to_bytes()] {
            for word in half.as_chunks().0 {
                builder.u64(u64::from_le_bytes(*word));
            }
        }
        builder.finish()
    }

    /// Decodes the contents of a key file.
    ///
    /// # Errors
    /// Returns a [`KeyError`] if the bytes are not exactly the output of `encode`.
    pub fn decode(bytes: &[u8]) -> Result<Self, KeyError> {
        let mut fields = Fields::open(bytes, KEY_MAGIC, VERSION).map_err(KeyError::File)?;
        let mut halves = [[0; KEY_BYTES]; 2];
        for word in halves.as_flattened_mut().as_chunks_mut().0 {
            *word = fields.u64().map_err(KeyError::File)?.to_le_bytes();
        }
        fields.end().map_err(KeyError::File)?;
        let [seed, public] = halves;
        let key = Self::from_seed(&seed);
        if key.public().to_bytes() == public { Ok(key) } else { Err(KeyError::Halves) }
    }
}

impl fmt::Debug for NodeKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "NodeKey(public {})", self.public())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first test vector of RFC 8032, section 7.1.
    const SEED: &str = "9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60";
    const PUBLIC: &str = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";
    const EMPTY_SIGNED: &str = "e5564300c360ac729086e2cc806e828a84877f1eb8e5d974d873e06522490155\
        5fb8821590a33bacc61e39701cf9b46bd25bf5f0595bbe24655141438e7a100b";

    fn key() -> NodeKey {
        NodeKey::from_seed(blake3::Hash::from_hex(SEED).unwrap().as_bytes())
    }

    #[test]
    fn a_key_signs_as_rfc_8032_says() {
        assert_eq!(key().public().to_string(), PUBLIC);
        assert_eq!(to_hex(&key().sign(b"")), EMPTY_SIGNED);
        assert!(key().public().verifies(b"", &key().sign(b"")));
        assert!(!key().public().verifies(b"x", &key().sign(b"")));
    }

    #[test]
    fn no_file_with_a_flipped_bit_is_a_key() {
        let file = key().encode();
        assert_eq!(file.len(), KEY_FILE_BYTES);
        assert_eq!(NodeKey::decode(&file).unwrap().public(), key().public());
        for bit in 0..file.len() * 8 {
            let mut other = file.clone();
            other[bit / 8] ^= 1 << (bit % 8);
            assert!(NodeKey::decode(&other).is_err(), "bit {bit}");
        }
        for len in 0..file.len() {
            assert!(NodeKey::decode(&file[..len]).is_err(), "{len} bytes");
        }
    }

    #[test]
    fn a_key_whose_checksum_is_right_must_have_two_halves_that_fit() {
        let mut file = key().encode();
        file[20] ^= 1;
        let crc = crc32c::crc32c(&file[16..]).to_le_bytes();
        file[12..16].copy_from_slice(&crc);
        assert_eq!(NodeKey::decode(&file).unwrap_err(), KeyError::Halves);
    }

    #[test]
    fn a_key_that_signs_for_anybody_is_refused() {
        // This is the identity element. For that key, anyone can create a valid signature for any message.
        let mut neutral = [0; KEY_BYTES];
        neutral[0] = 1;
        assert_eq!(PublicKey::from_bytes(&neutral), Err(KeyError::NotAKey));
        assert_eq!(PublicKey::parse("12"), Err(KeyError::Text));
        assert_eq!(PublicKey::parse(PUBLIC), Ok(key().public()));
    }

    #[test]
    fn the_secret_is_not_printed() {
        assert!(!format!("{:?}", key()).contains(&SEED[..8]));
    }
}
