//! The TLS algorithms of all programs: those of rustls' `ring` provider, and the hybrid key exchange `X25519MLKEM768`.
//!
//! rustls has that group only with aws-lc, a large C library. Its layout is in draft-ietf-tls-ecdhe-mlkem: each key share, and
//! the shared secret, is the ML-KEM-768 part followed by the X25519 part.

#![forbid(unsafe_code)]

pub mod raw_keys;

use libcrux_ml_kem::mlkem768::{self, MlKem768Ciphertext, MlKem768KeyPair, MlKem768PublicKey};
use rustls::crypto::ring::kx_group::X25519;
use rustls::crypto::{
    ActiveKeyExchange, CompletedKeyExchange, CryptoProvider, SharedSecret, SupportedKxGroup,
};
use rustls::{Error, NamedGroup, PeerMisbehaved, ProtocolVersion};

const INVALID_SHARE: Error = Error::PeerMisbehaved(PeerMisbehaved::InvalidKeyShare);

/// Returns a provider that prefers the hybrid key exchange. A client also sends its X25519 share alone, so a server without
/// ML-KEM needs no additional round trip.
#[must_use]
pub fn provider() -> CryptoProvider {
    #[expect(deprecated, reason = "it lacks only the post-quantum key exchange, which is added")]
    let mut provider = rustls::crypto::ring::default_provider();
    provider.kx_groups.insert(0, &HybridGroup);
    provider
}

#[derive(Debug)]
struct HybridGroup;

/// The secrets of a client that waits for the server's key share.
struct ClientExchange {
    post_quantum: MlKem768KeyPair,
    classical: Box<dyn ActiveKeyExchange>,
    share: Vec<u8>,
}

impl SupportedKxGroup for HybridGroup {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let (post_quantum, classical) = (mlkem768::generate_key_pair(random()?), X25519.start()?);
        let share = [post_quantum.pk(), classical.pub_key()].concat();
        Ok(Box::new(ClientExchange { post_quantum, classical, share }))
    }

    fn start_and_complete(&self, client_share: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let (key, classical) = client_share.split_first_chunk().ok_or(INVALID_SHARE)?;
        let key = MlKem768PublicKey::from(key);
        // FIPS 203, section 7.2, requires this check.
        if !mlkem768::validate_public_key(&key) {
            return Err(INVALID_SHARE);
        }
        let classical = X25519.start_and_complete(classical)?;
        let (ciphertext, secret) = mlkem768::encapsulate(&key, random()?);
        Ok(CompletedKeyExchange {
            group: self.name(),
            pub_key: [ciphertext.as_ref(), &classical.pub_key].concat(),
            secret: [&secret, classical.secret.secret_bytes()].concat().into(),
        })
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }

    fn usable_for_version(&self, version: ProtocolVersion) -> bool {
        version == ProtocolVersion::TLSv1_3
    }
}

impl ActiveKeyExchange for ClientExchange {
    fn complete(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        let (ciphertext, classical) = server_share.split_first_chunk().ok_or(INVALID_SHARE)?;
        let ciphertext = MlKem768Ciphertext::from(ciphertext);
        let secret = mlkem768::decapsulate(self.post_quantum.private_key(), &ciphertext);
        Ok([&secret, self.classical.complete(classical)?.secret_bytes()].concat().into())
    }

    fn hybrid_component(&self) -> Option<(NamedGroup, &[u8])> {
        Some((self.classical.group(), self.classical.pub_key()))
    }

    fn complete_hybrid_component(self: Box<Self>, share: &[u8]) -> Result<SharedSecret, Error> {
        self.classical.complete(share)
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn group(&self) -> NamedGroup {
        HybridGroup.name()
    }
}

fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    provider().secure_random.fill(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sides_derive_the_same_secret_from_shares_of_the_specified_lengths() {
        let client = HybridGroup.start().unwrap();
        let server = HybridGroup.start_and_complete(client.pub_key()).unwrap();
        assert_eq!((client.pub_key().len(), server.pub_key.len()), (1216, 1120));
        let secret = client.complete(&server.pub_key).unwrap();
        assert_eq!(secret.secret_bytes(), server.secret.secret_bytes());
        assert_eq!(secret.secret_bytes().len(), 64);
    }

    #[test]
    fn a_server_without_ml_kem_can_use_the_classical_share() {
        let client = HybridGroup.start().unwrap();
        let server = X25519.start_and_complete(client.hybrid_component().unwrap().1).unwrap();
        let secret = client.complete_hybrid_component(&server.pub_key).unwrap();
        assert_eq!(secret.secret_bytes(), server.secret.secret_bytes());
    }

    #[test]
    fn malformed_shares_are_rejected() {
        let share = HybridGroup.start().unwrap().pub_key().to_vec();
        let unreduced = [&[0xff; 1184], &share[1184..]].concat();
        let low_order = [&share[..1184], &[0; 32]].concat();
        let long = [&share[..], &[0]].concat();
        for wrong in [&[][..], &share[..1184], &share[..1215], &long, &unreduced, &low_order] {
            assert!(HybridGroup.start_and_complete(wrong).is_err(), "{} bytes", wrong.len());
        }
        for length in [0, 1088, 1119, 1121] {
            assert!(HybridGroup.start().unwrap().complete(&vec![9; length]).is_err(), "{length}");
        }
    }
}
