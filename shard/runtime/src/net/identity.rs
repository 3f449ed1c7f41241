//! The identity that a node presents to other nodes: an Ed25519 key stored in a dedicated file.

use std::ffi::OsStr;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use pyralog_tls::raw_keys;
use rustls::crypto::ring::sign::any_eddsa_type;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;

use crate::error::{IoError, IoErrorKind};
use crate::file::blocking;
use crate::rng;

/// Length in bytes of a public key and of the seed of a secret key.
const KEY_BYTES: usize = 32;

/// The bytes that precede the seed in a secret key that has no public key attached (RFC 8410, section 7).
const SECRET_HEAD: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// Length in bytes of the key file, which contains the secret key and its public key.
const FILE_BYTES: usize = SECRET_HEAD.len() + KEY_BYTES + 3 + KEY_BYTES;

/// The Ed25519 public key with which a node authenticates to its peers.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct PeerKey(pub [u8; KEY_BYTES]);

impl PeerKey {
    /// Parses a key from its display format of 64 hexadecimal digits.
    #[must_use]
    pub fn from_hex(text: &str) -> Option<Self> {
        let mut key = [0; KEY_BYTES];
        if text.len() != 2 * KEY_BYTES || !text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return None;
        }
        for (at, byte) in key.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&text[2 * at..2 * at + 2], 16).ok()?;
        }
        Some(Self(key))
    }

    /// Parses a key that was presented in a TLS handshake. Returns `None` if it is not an Ed25519 key.
    pub(super) fn from_tls(certificate: &CertificateDer<'_>) -> Option<Self> {
        raw_keys::decode(certificate).map(Self)
    }
}

impl fmt::Display for PeerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// The secret key with which a node proves that it owns its [`PeerKey`]. All cores may share it.
#[derive(Clone)]
pub struct NodeIdentity {
    pub(super) key: Arc<CertifiedKey>,
    public: PeerKey,
}

impl NodeIdentity {
    /// Generates a random identity and stores it in the file `path`, readable only by its owner. Blocks, like
    /// [`open`](Self::open).
    ///
    /// # Errors
    /// Returns `AlreadyExists` if the file exists. Also fails if the file cannot be written.
    pub fn create(path: &Path) -> Result<Self, IoError> {
        let (identity, secret) = generate_identity();
        let mut staged = path.file_name().unwrap_or(OsStr::new("key")).to_owned();
        staged.push(".new");
        blocking::create_private(path, staged, &secret)
            .map_err(|source| IoError::new("create the key", Some(path), source))?;
        Ok(identity)
    }

    /// Loads the identity from the file `path`.
    ///
    /// # Errors
    /// Returns `PermissionDenied` if other users may read the file, or `InvalidInput` if the file is corrupt. Also
    /// fails if the file cannot be read.
    pub fn open(path: &Path) -> Result<Self, IoError> {
        let failed = |source| IoError::new("read the key", Some(path), source);
        let refused =
            |kind, text: &str| Err(IoError::with_kind(kind, "use the key", Some(path), text));
        let mode = blocking::mode_of_others(path).map_err(failed)?;
        if mode != 0 {
            let text = format!(
                "other users can access the file (mode bits {mode:03o}): run chmod 600 on it. If \
                 another user may have read it, remove this node from the cluster and let it join \
                 again"
            );
            return refused(IoErrorKind::PermissionDenied, &text);
        }
        let secret = blocking::read_start(path, FILE_BYTES + 1).map_err(failed)?;
        Self::decode(&secret).map_or_else(
            || {
                let text = "the file is corrupt: restore it from a backup. Without a backup, remove this \
                     node from the cluster and let it join again";
                refused(IoErrorKind::InvalidInput, text)
            },
            Ok,
        )
    }

    /// Generates a random identity that is not stored.
    #[must_use]
    pub fn ephemeral() -> Self {
        generate_identity().0
    }

    /// Returns the public key by which peers identify this node.
    #[must_use]
    pub fn public(&self) -> PeerKey {
        self.public
    }

    /// Decodes a PKCS#8 secret key. If the public key is included, checks that the two match.
    fn decode(secret: &[u8]) -> Option<Self> {
        let key = any_eddsa_type(&PrivatePkcs8KeyDer::from(secret)).ok()?; // the exact cause is of no use to the caller
        let public = CertificateDer::from(key.public_key()?.to_vec());
        let known = PeerKey::from_tls(&public)?;
        Some(Self { key: Arc::new(CertifiedKey::new(vec![public], key)), public: known })
    }
}

impl fmt::Debug for NodeIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeIdentity").field("public", &self.public).finish_non_exhaustive()
    }
}

/// Generates an identity and its PKCS#8 secret key. The public key is appended so that a corrupt file can be detected.
fn generate_identity() -> (NodeIdentity, Vec<u8>) {
    let mut secret = SECRET_HEAD.to_vec();
    for _ in 0..KEY_BYTES / size_of::<u64>() {
        secret.extend_from_slice(&rng::entropy_u64().to_le_bytes());
    }
    let identity = NodeIdentity::decode(&secret).expect("every seed yields a valid key");
    // Update the header to version 2 of the format (RFC 5958) and to the new length.
    (secret[1], secret[4]) = (0x51, 0x01);
    secret.extend_from_slice(&[0x81, 0x21, 0x00]);
    secret.extend_from_slice(&identity.public.0);
    (identity, secret)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_key_is_kept_for_its_owner_alone() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key");
        assert_eq!(NodeIdentity::open(&path).unwrap_err().kind(), IoErrorKind::NotFound);
        let made = NodeIdentity::create(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::metadata(&path).unwrap().len(), FILE_BYTES as u64);
        assert_eq!(NodeIdentity::open(&path).unwrap().public(), made.public());
        assert_eq!(NodeIdentity::create(&path).unwrap_err().kind(), IoErrorKind::AlreadyExists);
        assert_ne!(NodeIdentity::ephemeral().public(), made.public());
    }

    #[test]
    fn a_key_that_others_may_read_or_that_has_changed_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key");
        NodeIdentity::create(&path).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        let said = NodeIdentity::open(&path).unwrap_err().to_string();
        assert!(said.contains("mode bits 040") && said.contains("chmod 600"), "{said}");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        let good = fs::read(&path).unwrap();
        for at in 0..good.len() {
            let mut bytes = good.clone();
            bytes[at] ^= 4;
            fs::write(&path, &bytes).unwrap();
            let error = NodeIdentity::open(&path).unwrap_err();
            assert!(error.to_string().contains("corrupt"), "byte {at}: {error}");
        }
        fs::write(&path, [&good[..], &[0]].concat()).unwrap();
        assert!(NodeIdentity::open(&path).is_err(), "a longer file");
    }
}
