//! The long-term keys of a host: X25519 for `WireGuard`, and ML-KEM-768 to authenticate the exchange.
//!
//! A key file is one line: a label, a colon, and Base64. The secret key is 32 bytes for X25519 and the 64-byte ML-KEM seed.
//! The public key is the X25519 key and the ML-KEM encapsulation key.

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use gotatun::x25519;
use libcrux_ml_kem::mlkem768::{self, MlKem768KeyPair, MlKem768PublicKey};
use pyralog_network_program::{Failure, files, print, random};
use ring::digest::{SHA256, digest};

const SECRET_LABEL: &str = "pyralog-tunnel-secret:";
const PUBLIC_LABEL: &str = "pyralog-tunnel-public:";

/// The size of a key file. A public key takes 1,647 bytes.
const FILE_BYTES_MAX: u64 = 16 << 10;

pub(crate) struct SecretKey {
    pub(crate) wireguard: x25519::StaticSecret,
    pub(crate) kem: MlKem768KeyPair,
    pub(crate) public: PublicKey,
}

#[derive(Clone)]
pub(crate) struct PublicKey {
    pub(crate) wireguard: x25519::PublicKey,
    pub(crate) kem: MlKem768PublicKey,
    /// The SHA-256 hash of the encoded key.
    pub(crate) id: [u8; 32],
}

impl SecretKey {
    pub(crate) fn read(path: &Path) -> Result<Self, Failure> {
        read(path, SECRET_LABEL, Self::decode)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (wireguard, seed) = bytes.split_first_chunk()?;
        let wireguard = x25519::StaticSecret::from(*wireguard);
        let kem = mlkem768::generate_key_pair(seed.try_into().ok()?);
        let public = [&x25519::PublicKey::from(&wireguard).as_bytes()[..], kem.pk()].concat();
        Some(Self { wireguard, kem, public: PublicKey::decode(&public)? })
    }
}

impl PublicKey {
    pub(crate) fn read(path: &Path) -> Result<Self, Failure> {
        read(path, PUBLIC_LABEL, Self::decode)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (wireguard, kem) = bytes.split_first_chunk::<32>()?;
        let id = digest(&SHA256, bytes).as_ref().try_into().ok()?;
        Some(Self { wireguard: (*wireguard).into(), kem: decode_encapsulation_key(kem)?, id })
    }
}

/// Creates a secret key file unless it exists, and prints its public key.
pub(crate) fn create(path: &Path) -> Result<(), Failure> {
    if !path.exists() {
        let secret = BASE64_STANDARD.encode(random::<96>());
        files::create_secret(path, format!("{SECRET_LABEL}{secret}\n").as_bytes())?;
    }
    let PublicKey { wireguard, kem, .. } = SecretKey::read(path)?.public;
    let bytes = [&wireguard.as_bytes()[..], kem.as_ref()].concat();
    print(format!("{PUBLIC_LABEL}{}", BASE64_STANDARD.encode(bytes)))
}

/// Applies the input check of FIPS 203, section 7.2.
pub(crate) fn decode_encapsulation_key(bytes: &[u8]) -> Option<MlKem768PublicKey> {
    MlKem768PublicKey::try_from(bytes).ok().filter(mlkem768::validate_public_key)
}

fn read<K>(path: &Path, label: &str, decode: fn(&[u8]) -> Option<K>) -> Result<K, Failure> {
    let text = files::read_text(path, FILE_BYTES_MAX)?;
    let bytes = text.trim().strip_prefix(label).and_then(|it| BASE64_STANDARD.decode(it).ok());
    bytes.and_then(|it| decode(&it)).ok_or_else(|| {
        Failure::usage(format!("{} is not a valid key that starts with {label}", path.display()))
    })
}
