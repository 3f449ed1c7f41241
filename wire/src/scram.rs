//! SCRAM authentication (RFC 5802 and 7677) without channel binding. SCRAM verifies a password without sending or
//! storing the password.
//!
//! ```text
//! client  n,,n=NAME,r=NONCE
//! server  r=NONCE+MORE,s=SALT,i=ITERATIONS
//! client  c=biws,r=NONCE+MORE,p=PROOF
//! server  v=SIGNATURE
//! ```
//!
//! A password is used as its raw UTF-8 bytes, as in Kafka clients. The caller supplies the random numbers.
//!
//! A query server *relays* the exchanges of `PostgreSQL` clients. These clients name their account outside the
//! exchange, so the relay puts `relay=NAME,` before their first message. The relay must then open its own connections
//! as that account, so the server appends `,k=KEYS` to its final message: `ClientKey`, which it recovers from a valid
//! proof, and `ServerKey`. These keys are sufficient to log in, so a server must authorize the relay.

use core::fmt;
use core::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pyralog_formats::ids::Timestamp;
use ring::{digest, hmac, pbkdf2};
use rkyv::{Archive, Deserialize, Serialize, rancor};

use crate::limits::{SCRAM_ITERATIONS_MAX, SCRAM_ITERATIONS_MIN};

/// Unpredictable random bytes for a salt, or for one side's part of a nonce.
pub type Random = [u8; 16];

/// The hash function of an exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hash {
    /// SCRAM-SHA-256.
    Sha256,
    /// SCRAM-SHA-512.
    Sha512,
}

/// The values that a server stores to verify a password. They are not sufficient to log in.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Verifier {
    /// The salt, which is new for every password that is set.
    pub salt: Random,
    /// The number of PBKDF2 iterations.
    pub iterations: u32,
    /// `StoredKey` and `ServerKey` for SHA-256.
    pub sha256: [[u8; 32]; 2],
    /// `StoredKey` and `ServerKey` for SHA-512.
    pub sha512: [[u8; 64]; 2],
}

/// A password that is valid for one minute. Its verifier is stored in a file in the data directory. Anyone who can
/// write to that directory can therefore create such a password and log in as an admin.
#[derive(Clone, Debug, Archive, Serialize, Deserialize)]
pub struct MachineLogin {
    /// The verifier of the password.
    pub verifier: Verifier,
    /// The time at which the password expires.
    pub expires: Timestamp,
}

/// A password after key derivation with PBKDF2. A client caches it, so that only its first connection spends
/// milliseconds on the derivation.
#[derive(Clone)]
pub struct Salted {
    hash: Hash,
    salt: Vec<u8>,
    iterations: u32,
    client_key: Vec<u8>,
    server_key: Vec<u8>,
}

/// The server side of a SCRAM exchange, after the client has sent its name.
#[derive(Debug)]
pub struct ServerExchange {
    hash: Hash,
    name: String,
    is_relayed: bool,
    /// The channel binding attribute with which the client's final message must start.
    binding: String,
    nonce: String,
    /// The messages exchanged so far, in the form in which they are signed.
    transcript: String,
}

/// The client side of a SCRAM exchange.
#[derive(Debug)]
pub struct ClientExchange {
    hash: Hash,
    nonce: String,
    transcript: String,
}

impl Hash {
    fn algorithms(self) -> (pbkdf2::Algorithm, hmac::Algorithm) {
        match self {
            Self::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, hmac::HMAC_SHA256),
            Self::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, hmac::HMAC_SHA512),
        }
    }

    fn key(self, bytes: &[u8]) -> hmac::Key {
        hmac::Key::new(self.algorithms().1, bytes)
    }

    fn of(self, bytes: &[u8]) -> digest::Digest {
        digest::digest(self.algorithms().1.digest_algorithm(), bytes)
    }
}

impl Salted {
    fn new(hash: Hash, password: &[u8], salt: &[u8], iterations: u32) -> Self {
        let (stretch, mac) = hash.algorithms();
        let mut salted = vec![0; mac.digest_algorithm().output_len()];
        let rounds = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        pbkdf2::derive(stretch, rounds, salt, password, &mut salted);
        let derive = |label: &[u8]| hmac::sign(&hash.key(&salted), label).as_ref().to_vec();
        let (client_key, server_key) = (derive(b"Client Key"), derive(b"Server Key"));
        Self { hash, salt: salt.to_vec(), iterations, client_key, server_key }
    }

    /// Splits the server's final message of a relayed SHA-256 exchange into the message for the client and the keys.
    /// Returns `None` if that message or the server's `challenge` is malformed.
    #[must_use]
    pub fn from_relay(challenge: &[u8], last: &[u8]) -> Option<(Vec<u8>, Self)> {
        let (_, salt, iterations) = parse_challenge(str::from_utf8(challenge).ok()?)?;
        let (message, keys) = str::from_utf8(last).ok()?.split_once(",k=")?;
        let mut client_key = STANDARD.decode(keys).ok()?;
        let server_key = client_key.split_off(client_key.len() / 2);
        Some((
            message.into(),
            Self { hash: Hash::Sha256, salt, iterations, client_key, server_key },
        ))
    }

    fn keys<const LEN: usize>(&self) -> [[u8; LEN]; 2] {
        [self.hash.of(&self.client_key).as_ref(), &self.server_key]
            .map(|key| key.try_into().expect("the key has the length of the hash"))
    }
}

impl Verifier {
    /// Computes the verifier of a password. This takes a few milliseconds.
    #[must_use]
    pub fn new(password: &str, salt: Random) -> Self {
        let iterations = SCRAM_ITERATIONS_MAX;
        let salted = |hash| Salted::new(hash, password.as_bytes(), &salt, iterations);
        let (sha256, sha512) = (salted(Hash::Sha256).keys(), salted(Hash::Sha512).keys());
        Self { salt, iterations, sha256, sha512 }
    }

    /// Returns a verifier that matches no password, for use when no account has the name. A given name always gets the
    /// same salt. The salt is derived from a secret in `self`, so a client cannot distinguish it from a real salt.
    #[must_use]
    pub fn decoy(&self, name: &str) -> Self {
        let drawn = hmac::sign(&Hash::Sha256.key(&self.sha256[1]), name.as_bytes());
        let salt = drawn.as_ref().first_chunk().copied().unwrap_or_default();
        Self { salt, iterations: SCRAM_ITERATIONS_MAX, sha256: [[0; 32]; 2], sha512: [[0; 64]; 2] }
    }

    /// Returns whether `password` matches the verifier. The check takes a few milliseconds, whether or not the password
    /// is correct.
    #[must_use]
    pub fn fits(&self, password: &[u8]) -> bool {
        let salted = Salted::new(Hash::Sha256, password, &self.salt, self.iterations);
        are_equal(&salted.keys::<32>()[0], &self.sha256[0])
    }

    fn keys(&self, hash: Hash) -> [&[u8]; 2] {
        match hash {
            Hash::Sha256 => [&self.sha256[0], &self.sha256[1]],
            Hash::Sha512 => [&self.sha512[0], &self.sha512[1]],
        }
    }
}

impl MachineLogin {
    /// Encodes the contents of the login file.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        rkyv::to_bytes::<rancor::Error>(self).map_or_default(|bytes| bytes.to_vec())
    }

    /// Decodes the contents of a login file. Returns `None` if they are invalid.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        rkyv::from_bytes::<Self, rancor::Error>(bytes).ok()
    }
}

impl ServerExchange {
    /// Parses the client's first message. Returns `None` if it is malformed, requires channel binding, or requests to
    /// act as a different account.
    #[must_use]
    pub fn begin(hash: Hash, message: &[u8]) -> Option<Self> {
        let message = str::from_utf8(message).ok()?;
        let Some(relayed) = message.strip_prefix("relay=") else {
            return Self::parse(hash, message);
        };
        let (name, message) = relayed.split_once(',')?;
        Some(Self { name: name.to_owned(), is_relayed: true, ..Self::parse(hash, message)? })
    }

    fn parse(hash: Hash, message: &str) -> Option<Self> {
        let (acts_for, bare) =
            message.strip_prefix("n,").or(message.strip_prefix("y,"))?.split_once(',')?;
        let mut fields = bare.split(',');
        let name = fields.next()?.strip_prefix("n=")?;
        let nonce = fields.next()?.strip_prefix("r=")?.to_owned();
        if !acts_for.is_empty() && acts_for.strip_prefix("a=") != Some(name) {
            return None;
        }
        let binding = format!("c={}", STANDARD.encode(&message[..message.len() - bare.len()]));
        let (name, transcript) = (name.to_owned(), bare.to_owned());
        Some(Self { hash, name, is_relayed: false, binding, nonce, transcript })
    }

    /// Returns whether the exchange is relayed, in which case [`ServerExchange::finish`] discloses the account's keys.
    #[must_use]
    pub fn is_relayed(&self) -> bool {
        self.is_relayed
    }

    /// Returns the account name that the client claims.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the server's first message.
    pub fn challenge(&mut self, verifier: &Verifier, random: Random) -> Vec<u8> {
        self.nonce += &STANDARD.encode(random);
        let (salt, iterations) = (STANDARD.encode(verifier.salt), verifier.iterations);
        let challenge = format!("r={},s={salt},i={iterations}", self.nonce);
        self.transcript = format!("{},{challenge}", self.transcript);
        challenge.into_bytes()
    }

    /// Returns the server's final message, or `None` if the client's final message does not prove the password.
    #[must_use]
    pub fn finish(&self, verifier: &Verifier, message: &[u8]) -> Option<Vec<u8>> {
        let (signed, proof) = str::from_utf8(message).ok()?.rsplit_once(",p=")?;
        let mut fields = signed.split(',');
        // Only the end of the nonce is compared, because librdkafka before 2.6.1 sends its own part of the nonce twice.
        if fields.next()? != self.binding || !fields.next()?.ends_with(&self.nonce) {
            return None;
        }
        let said = format!("{},{signed}", self.transcript);
        let sign = |key| hmac::sign(&self.hash.key(key), said.as_bytes());
        let [stored, server] = verifier.keys(self.hash);
        let proof = STANDARD.decode(proof).ok().filter(|proof| proof.len() == stored.len())?;
        let client_key = xor(&proof, sign(stored).as_ref());
        if !are_equal(self.hash.of(&client_key).as_ref(), stored) {
            return None;
        }
        let mut last = format!("v={}", STANDARD.encode(sign(server)));
        if self.is_relayed {
            last = format!("{last},k={}", STANDARD.encode([&client_key, server].concat()));
        }
        Some(last.into_bytes())
    }
}

impl ClientExchange {
    /// Starts an exchange with SHA-256. Returns the exchange and the client's first message.
    #[must_use]
    pub fn begin(name: &str, random: Random) -> (Self, Vec<u8>) {
        Self::with_nonce(name, STANDARD.encode(random))
    }

    /// Makes the exchange use another hash function.
    #[must_use]
    pub fn with_hash(self, hash: Hash) -> Self {
        Self { hash, ..self }
    }

    fn with_nonce(name: &str, nonce: String) -> (Self, Vec<u8>) {
        let transcript = format!("n={},r={nonce}", escape(name));
        let first = format!("n,,{transcript}").into_bytes();
        (Self { hash: Hash::Sha256, nonce, transcript }, first)
    }

    /// Returns the response to the server's challenge, and the final message expected from the server. Returns `None`
    /// if the challenge is malformed or its iteration count is out of range. `salted` is reused if its salt and
    /// iteration count match, and is recomputed otherwise.
    #[must_use]
    pub fn answer(
        &self,
        challenge: &[u8],
        password: &str,
        salted: &mut Option<Salted>,
    ) -> Option<(Vec<u8>, Vec<u8>)> {
        let challenge = str::from_utf8(challenge).ok()?;
        let (nonce, salt, iterations) =
            parse_challenge(challenge).filter(|(nonce, ..)| nonce.starts_with(&self.nonce))?;
        let hash = self.hash;
        salted.take_if(|it| (it.hash, &it.salt, it.iterations) != (hash, &salt, iterations));
        let salted =
            salted.get_or_insert_with(|| Salted::new(hash, password.as_bytes(), &salt, iterations));
        let signed = format!("c=biws,r={nonce}");
        let said = format!("{},{challenge},{signed}", self.transcript);
        let (stored, server) = (hash.of(&salted.client_key), &salted.server_key);
        let sign = |key| hmac::sign(&hash.key(key), said.as_bytes());
        let proof = xor(&salted.client_key, sign(stored.as_ref()).as_ref());
        let answer = format!("{signed},p={}", STANDARD.encode(proof));
        Some((answer.into_bytes(), format!("v={}", STANDARD.encode(sign(server))).into_bytes()))
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Verifier")
    }
}

impl fmt::Debug for Salted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Salted")
    }
}

/// Returns the message with which a relay passes on the first message of a client that logs in as `name`.
#[must_use]
pub fn relayed(name: &str, first: &[u8]) -> Vec<u8> {
    [format!("relay={},", escape(name)).as_bytes(), first].concat()
}

fn escape(name: &str) -> String {
    name.replace('=', "=3D").replace(',', "=2C")
}

/// Returns the nonce, the salt and the iteration count of a server's first message.
fn parse_challenge(challenge: &str) -> Option<(&str, Vec<u8>, u32)> {
    let mut fields = challenge.split(',');
    let mut field = |name| fields.next()?.strip_prefix(name);
    let (nonce, salt) = (field("r=")?, STANDARD.decode(field("s=")?).ok()?);
    let is_sane = |rounds: &u32| (SCRAM_ITERATIONS_MIN..=SCRAM_ITERATIONS_MAX).contains(rounds);
    Some((nonce, salt, field("i=")?.parse().ok().filter(is_sane)?))
}

fn xor(one: &[u8], other: &[u8]) -> Vec<u8> {
    one.iter().zip(other).map(|(one, other)| one ^ other).collect()
}

/// Compares two byte strings by their BLAKE3 hashes, so that the running time does not depend on where the inputs
/// differ.
fn are_equal(one: &[u8], other: &[u8]) -> bool {
    blake3::hash(one) == blake3::hash(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs both sides of an exchange. `change` modifies the client's final message before the server receives it.
    fn logs_in(verifier: &Verifier, password: &str, change: impl Fn(&mut Vec<u8>)) -> bool {
        let (client, first) = ClientExchange::begin("bob", [1; 16]);
        let mut server = ServerExchange::begin(Hash::Sha256, &first).unwrap();
        let challenge = server.challenge(verifier, [2; 16]);
        let (mut last, expected) = client.answer(&challenge, password, &mut None).unwrap();
        change(&mut last);
        server.finish(verifier, &last).inspect(|reply| assert_eq!(*reply, expected)).is_some()
    }

    #[test]
    fn the_client_says_what_rfc_7677_has() {
        let (client, _) = ClientExchange::with_nonce("user", "rOprNGfwEbeRWgbNEkqO".to_owned());
        let nonce = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let challenge = format!("{nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096");
        let (last, reply) = client.answer(challenge.as_bytes(), "pencil", &mut None).unwrap();
        let proof = "p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
        assert_eq!(last, format!("c=biws,{nonce},{proof}").as_bytes());
        assert_eq!(reply, b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        for rounds in ["1", "4000000000"] {
            let challenge = challenge.replace("4096", rounds);
            assert_eq!(client.answer(challenge.as_bytes(), "pencil", &mut None), None);
        }
    }

    #[test]
    fn only_the_password_logs_in() {
        let verifier = Verifier::new("pencil", [3; 16]);
        assert!(logs_in(&verifier, "pencil", |_| ()));
        assert!(!logs_in(&verifier, "pencil ", |_| ()));
        assert!(!logs_in(&verifier.decoy("bob"), "", |_| ()));
        assert!(verifier.fits(b"pencil") && !verifier.fits(b"") && !verifier.decoy("a").fits(b""));
        for at in [2, 12, 40, 70] {
            assert!(!logs_in(&verifier, "pencil", |last| last[at] ^= 1), "byte {at}");
        }
        assert!(!logs_in(&verifier, "pencil", |last| last.truncate(last.len() - 44)));
    }

    #[test]
    fn a_proof_is_good_for_one_exchange() {
        let verifier = Verifier::new("pencil", [3; 16]);
        let (client, first) = ClientExchange::begin("bob", [1; 16]);
        let begin = || ServerExchange::begin(Hash::Sha256, &first).unwrap();
        let (mut one, mut other) = (begin(), begin());
        let challenge = one.challenge(&verifier, [2; 16]);
        other.challenge(&verifier, [4; 16]);
        let (last, _) = client.answer(&challenge, "pencil", &mut None).unwrap();
        assert!(one.finish(&verifier, &last).is_some() && other.finish(&verifier, &last).is_none());
    }

    #[test]
    fn a_relay_gets_keys_that_log_in_only_for_a_valid_proof() {
        let verifier = Verifier::new("pencil", [3; 16]);
        let (client, first) = ClientExchange::begin("", [1; 16]);
        let mut server = ServerExchange::begin(Hash::Sha256, &relayed("bob", &first)).unwrap();
        assert_eq!((server.name(), server.is_relayed()), ("bob", true));
        let challenge = server.challenge(&verifier, [2; 16]);
        let (wrong, _) = client.answer(&challenge, "pen", &mut None).unwrap();
        assert_eq!(server.finish(&verifier, &wrong), None);
        let (proof, expected) = client.answer(&challenge, "pencil", &mut None).unwrap();
        let last = server.finish(&verifier, &proof).unwrap();
        let (message, keys) = Salted::from_relay(&challenge, &last).unwrap();
        assert_eq!(message, expected);
        assert_eq!(client.answer(&challenge, "", &mut Some(keys)), Some((proof, expected)));
    }

    #[test]
    fn a_first_message_binds_no_channel_and_acts_for_nobody_else() {
        let name =
            |text: &str| ServerExchange::begin(Hash::Sha512, text.as_bytes()).map(|it| it.name);
        assert_eq!(name("n,a=bob,n=bob,r=x,tokenauth=true").as_deref(), Some("bob"));
        for text in ["", "n,,", "n,,n=bob", "p=tls-unique,,n=bob,r=x", "n,a=ann,n=bob,r=x"] {
            assert_eq!(name(text), None, "{text}");
        }
    }
}
