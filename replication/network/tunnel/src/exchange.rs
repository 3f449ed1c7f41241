//! The key exchange: Kyber.AKE (Bos et al., ePrint 2017/634) with ML-KEM-768, followed by key confirmation.
//!
//! ```text
//! hello      I -> R   magic 8 | id of I 32 | generation of I 8 | ciphertext for R 1088 | ephemeral key 1184
//! reply      R -> I   generation of R 8 | ciphertext for I 1088 | ephemeral ciphertext 1088 | tag "responder" 32
//! confirm    I -> R   tag "initiator" 32
//! installed  R -> I   tag "installed" 32
//! ```
//!
//! The tags and the "preshared key" are outputs of HKDF-SHA-256 with those labels. Its input is the three shared secrets in
//! the order above. Its salt is the id of R, the hello, and the reply without its tag. The long-term keys authenticate both
//! sides, and the ephemeral key gives forward secrecy. Neither side needs a clock, because both add fresh randomness.
//!
//! Both sides may initiate at once. Each key therefore has a *generation* (big-endian) above those of both current keys, and
//! both sides keep the greatest key by generation and then by value.

use libcrux_ml_kem::mlkem768::{self, MlKem768Ciphertext, MlKem768KeyPair};
use ring::hkdf::{HKDF_SHA256, Salt};
use subtle::ConstantTimeEq as _;

use crate::keys::{PublicKey, SecretKey, decode_encapsulation_key};

const MAGIC: &[u8; 8] = b"PYRWGK01";
const CIPHERTEXT_BYTES: usize = 1088;
pub(crate) const TAG_BYTES: usize = 32;
pub(crate) const HELLO_BYTES: usize = 8 + 32 + 8 + CIPHERTEXT_BYTES + 1184;
pub(crate) const REPLY_BYTES: usize = 8 + 2 * CIPHERTEXT_BYTES + TAG_BYTES;

/// The result of an exchange. The order of the fields decides which key prevails.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PresharedKey {
    pub(crate) generation: u64,
    pub(crate) bytes: [u8; 32],
    /// Whether either side had no key, and so has no `WireGuard` session.
    pub(crate) is_first: bool,
}

/// An initiator that waits for the reply.
pub(crate) struct Initiator {
    pub(crate) hello: Vec<u8>,
    generation: u64,
    ephemeral: MlKem768KeyPair,
    responder_secret: [u8; 32],
}

/// A side that waits for the last tag of its peer.
pub(crate) struct Unconfirmed {
    /// The tag that this side sends next.
    pub(crate) own_tag: [u8; TAG_BYTES],
    expected_tag: [u8; TAG_BYTES],
    key: PresharedKey,
}

/// The outputs of HKDF.
struct Derived {
    responder: [u8; TAG_BYTES],
    initiator: [u8; TAG_BYTES],
    installed: [u8; TAG_BYTES],
    key: PresharedKey,
}

impl Initiator {
    /// Starts an exchange. `generation` is that of the current key, or 0.
    pub(crate) fn new(
        own: &SecretKey,
        peer: &PublicKey,
        generation: u64,
        random: ([u8; 32], [u8; 64]),
    ) -> Self {
        let (ciphertext, responder_secret) = mlkem768::encapsulate(&peer.kem, random.0);
        let (ephemeral, number) = (mlkem768::generate_key_pair(random.1), generation.to_be_bytes());
        let hello = [MAGIC, &own.public.id[..], &number, ciphertext.as_ref(), ephemeral.pk()];
        Self { hello: hello.concat(), generation, ephemeral, responder_secret }
    }

    /// Returns `None` unless the reply proves that the peer has its secret key.
    pub(crate) fn receive(
        self,
        own: &SecretKey,
        peer: &PublicKey,
        reply: &[u8],
    ) -> Option<Unconfirmed> {
        let (body, tag) = reply.split_last_chunk::<TAG_BYTES>()?;
        let (generation, ciphertexts) = body.split_first_chunk()?;
        let (for_own, for_ephemeral) = ciphertexts.split_at_checked(CIPHERTEXT_BYTES)?;
        let secrets = [
            self.responder_secret,
            decapsulate(&own.kem, for_own)?,
            decapsulate(&self.ephemeral, for_ephemeral)?,
        ];
        let generations = [self.generation, u64::from_be_bytes(*generation)];
        let Derived { responder, initiator, installed, key } =
            derive([&peer.id, &self.hello, body], &secrets, generations)?;
        let next = Unconfirmed { own_tag: initiator, expected_tag: installed, key };
        bool::from(responder.ct_eq(tag)).then_some(next)
    }
}

impl Unconfirmed {
    /// Returns the key if the tag is the peer's.
    pub(crate) fn confirm(&self, tag: &[u8]) -> Option<PresharedKey> {
        bool::from(self.expected_tag.ct_eq(tag)).then_some(self.key)
    }
}

/// Returns the id that the sender of a hello claims to have.
pub(crate) fn claimed_id(hello: &[u8]) -> Option<&[u8; 32]> {
    hello.strip_prefix(MAGIC)?.first_chunk()
}

/// Returns the reply to a hello from `peer`. `generation` is that of the current key, or 0.
pub(crate) fn respond(
    own: &SecretKey,
    peer: &PublicKey,
    generation: u64,
    hello: &[u8],
    random: [[u8; 32]; 2],
) -> Option<(Vec<u8>, Unconfirmed)> {
    let rest = hello.strip_prefix(MAGIC)?.strip_prefix(&peer.id)?;
    let (peer_generation, rest) = rest.split_first_chunk()?;
    let (ciphertext, ephemeral) = rest.split_at_checked(CIPHERTEXT_BYTES)?;
    let for_peer = mlkem768::encapsulate(&peer.kem, random[0]);
    let for_ephemeral = mlkem768::encapsulate(&decode_encapsulation_key(ephemeral)?, random[1]);
    let body = [&generation.to_be_bytes(), for_peer.0.as_ref(), for_ephemeral.0.as_ref()].concat();
    let secrets = [decapsulate(&own.kem, ciphertext)?, for_peer.1, for_ephemeral.1];
    let generations = [u64::from_be_bytes(*peer_generation), generation];
    let Derived { responder, initiator, installed, key } =
        derive([&own.public.id, hello, &body], &secrets, generations)?;
    let next = Unconfirmed { own_tag: installed, expected_tag: initiator, key };
    Some(([&body[..], &responder].concat(), next))
}

fn decapsulate(key: &MlKem768KeyPair, ciphertext: &[u8]) -> Option<[u8; 32]> {
    Some(mlkem768::decapsulate(key.private_key(), &MlKem768Ciphertext::try_from(ciphertext).ok()?))
}

fn derive(
    transcript: [&[u8]; 3],
    secrets: &[[u8; 32]; 3],
    generations: [u64; 2],
) -> Option<Derived> {
    let source = Salt::new(HKDF_SHA256, &transcript.concat()).extract(secrets.as_flattened());
    let expand = |label: &str| {
        let mut output = [0; 32];
        source.expand(&[label.as_bytes()], HKDF_SHA256).ok()?.fill(&mut output).ok()?;
        Some(output)
    };
    let key = PresharedKey {
        generation: generations[0].max(generations[1]).checked_add(1)?,
        bytes: expand("preshared key")?,
        is_first: generations.contains(&0),
    };
    let [responder, initiator, installed] = ["responder", "initiator", "installed"].map(expand);
    Some(Derived { responder: responder?, initiator: initiator?, installed: installed?, key })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(seed: u8) -> SecretKey {
        SecretKey::decode(&[seed; 96]).unwrap()
    }

    /// Runs an exchange between hosts that expect each other to be hosts 1 and 2. `alter` changes each message in transit.
    /// Returns the keys of the initiator and of the responder.
    fn exchange(
        [initiator, responder]: [&SecretKey; 2],
        alter: impl Fn(usize, &mut Vec<u8>),
    ) -> [Option<PresharedKey>; 2] {
        let send = |number, message: &[u8]| {
            let mut message = message.to_vec();
            alter(number, &mut message);
            message
        };
        let (one, two, mut keys) = (host(1).public, host(2).public, [None; 2]);
        let mut run = || {
            let start = Initiator::new(initiator, &two, 4, ([3; 32], [4; 64]));
            let (reply, waiting) =
                respond(responder, &one, 7, &send(0, &start.hello), [[5; 32]; 2])?;
            let confirming = start.receive(initiator, &two, &send(1, &reply))?;
            keys[1] = Some(waiting.confirm(&send(2, &confirming.own_tag))?);
            keys[0] = confirming.confirm(&send(3, &waiting.own_tag));
            Some(())
        };
        run();
        keys
    }

    #[test]
    fn both_sides_get_the_same_key_of_the_next_generation() {
        let sizes = [HELLO_BYTES, REPLY_BYTES, TAG_BYTES, TAG_BYTES];
        let keys = exchange([&host(1), &host(2)], |at, it| assert_eq!(it.len(), sizes[at]));
        assert!(keys[0] == keys[1]);
        assert_eq!(keys[0].map(|it| (it.generation, it.is_first)), Some((8, false)));
    }

    #[test]
    fn an_impostor_gets_no_key() {
        let impostor = |of| SecretKey { kem: host(9).kem, ..host(of) };
        assert!(exchange([&impostor(1), &host(2)], |_, _| ()) == [None; 2]);
        assert!(exchange([&host(1), &impostor(2)], |_, _| ()) == [None; 2]);
    }

    #[test]
    fn every_altered_or_truncated_message_is_rejected() {
        let hosts = [&host(1), &host(2)];
        for (message, size) in [HELLO_BYTES, REPLY_BYTES, TAG_BYTES, TAG_BYTES].iter().enumerate() {
            for (at, is_truncated) in (0..*size).flat_map(|at| [(at, false), (at, true)]) {
                let keys =
                    exchange(hosts, |number, bytes| match (number == message, is_truncated) {
                        (true, true) => bytes.truncate(at),
                        (true, false) => bytes[at] ^= 1 << (at % 8),
                        (false, _) => (),
                    });
                let have_key = keys.map(|it| it.is_some());
                assert_eq!(have_key, [false, message == 3], "message {message}, byte {at}");
            }
        }
    }

    #[test]
    fn a_replayed_exchange_is_rejected() {
        let (one, two) = (host(1), host(2));
        let start = Initiator::new(&one, &two.public, 0, ([3; 32], [4; 64]));
        let [(reply, first), (_, second)] =
            [5, 6].map(|it| respond(&two, &one.public, 0, &start.hello, [[it; 32]; 2]).unwrap());
        let recorded = start.receive(&one, &two.public, &reply).unwrap().own_tag;
        assert!(first.confirm(&recorded).is_some_and(|it| it.is_first));
        assert!(second.confirm(&recorded).is_none());
        let later = Initiator::new(&one, &two.public, 0, ([7; 32], [8; 64]));
        assert!(later.receive(&one, &two.public, &reply).is_none());
    }
}
