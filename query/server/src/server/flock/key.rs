//! The key with which the members of a flock encrypt and authenticate their messages.

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::FlockSettings;

/// A key that is derived from the name and the secret of a flock. Without a secret, anyone can derive it.
pub(in crate::server) struct FlockKey(LessSafeKey);

/// Returns unpredictable bytes.
pub(in crate::server) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes)
        .expect("the server has already obtained random numbers at its start");
    bytes
}

impl FlockKey {
    pub(super) fn new(settings: &FlockSettings) -> Self {
        let secret = settings.secret.as_ref().map_or(&[][..], |it| &it.0);
        let material = [settings.name.as_bytes(), b"\0", secret].concat();
        let key = blake3::derive_key("pyralog 2026 flock key", &material);
        Self(LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &key).expect("it has 32 bytes")))
    }

    /// Returns `nonce | ciphertext | tag`. `kind` keeps a message from being accepted in the place of another.
    pub(in crate::server) fn seal(&self, kind: &str, message: &impl Serialize) -> Vec<u8> {
        let (nonce, mut text) = (random(), serde_json::to_vec(message).expect("a message is JSON"));
        let unique = Nonce::assume_unique_for_key(nonce);
        let sealed = self.0.seal_in_place_append_tag(unique, Aad::from(kind), &mut text);
        sealed.expect("a message is far below the limit of 256 GiB");
        [&nonce[..], &text].concat()
    }

    /// Returns `None` unless a holder of the key has sealed a message of this kind and type.
    pub(in crate::server) fn open<T: DeserializeOwned>(
        &self,
        kind: &str,
        sealed: &[u8],
    ) -> Option<T> {
        let (nonce, text) = sealed.split_first_chunk::<NONCE_LEN>()?;
        let (nonce, mut text) = (Nonce::assume_unique_for_key(*nonce), text.to_vec());
        serde_json::from_slice(self.0.open_in_place(nonce, Aad::from(kind), &mut text).ok()?).ok()
    }
}
