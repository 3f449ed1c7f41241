//! Keys, checkpoints and signatures in the formats c2sp.org/signed-note, tlog-checkpoint and tlog-cosignature.
//!
//! ```text
//! example.org/logs                          the origin
//! 42                                        the size of the tree
//! qINS1GRFhWHwdkUeqLEoP4yEMkTBBzxBkGwGQlVlVcs=
//!
//! — example.org/logs base64(key id | signature)
//! — witness.example base64(key id | time | signature)
//! ```

use std::fmt;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use pyralog_formats::proof::{NodeKey, PublicKey};
use pyralog_formats::text::str_without_bom;
use pyralog_network_program::{Failure, files};

use crate::tree::{Hash, TreeHead};

/// The maximum size of a note, or of a request that contains one. It fits 100 signatures, and a few post-quantum ones.
pub(crate) const NOTE_BYTES_MAX: usize = 64 << 10;

/// The maximum length of the name of a key, which keeps the signatures of 100 witnesses within a note.
const NAME_BYTES_MAX: usize = 255;

/// The maximum size of a tree, so that it is also valid as a signed 64-bit number.
const TREE_SIZE_MAX: u64 = i64::MAX.unsigned_abs();

const SECRET_PREFIX: &str = "PRIVATE+KEY+";

/// The purpose of a key. The numbers are the signature types of the specification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyKind {
    Publisher = 1,
    Witness = 4,
}

/// A named Ed25519 public key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Verifier {
    pub(crate) name: String,
    pub(crate) key: PublicKey,
    kind: KeyKind,
}

#[derive(Debug)]
pub(crate) struct Signer {
    pub(crate) verifier: Verifier,
    key: NodeKey,
}

/// A checkpoint whose signatures have not been verified.
#[derive(Clone, Debug)]
pub(crate) struct Note<'a> {
    /// The signed text, with its final newline.
    pub(crate) text: &'a str,
    pub(crate) origin: &'a str,
    pub(crate) head: TreeHead,
    /// The key name of each signature, and its key id and content.
    signatures: Vec<(&'a str, Vec<u8>)>,
}

/// The result of looking for a key's signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Signature {
    Missing,
    Invalid,
    /// The time is in seconds since 1970, and is 0 for a publisher's signature.
    Valid {
        time_s: u64,
    },
}

impl Verifier {
    pub(crate) fn parse(text: &str, kind: KeyKind) -> Result<Self, String> {
        let text = str_without_bom(text).trim();
        let parsed = split_key(text, kind).and_then(|(name, key)| {
            Some(Self { name: name.to_owned(), key: PublicKey::from_bytes(&key).ok()?, kind })
        });
        let owner = if kind == KeyKind::Witness { "witness" } else { "publisher" };
        let invalid = || format!("expected the public key of a {owner}, as NAME+ID+KEY");
        parsed.filter(|it| it.to_string() == text).ok_or_else(invalid)
    }

    fn id(&self) -> [u8; 4] {
        let Hash([a, b, c, d, ..]) =
            Hash::of(&[self.name.as_bytes(), b"\n", &[self.kind as u8], &self.key.to_bytes()]);
        [a, b, c, d]
    }

    fn format(&self, key: &[u8; 32]) -> String {
        let key = BASE64_STANDARD.encode([&[self.kind as u8], &key[..]].concat());
        format!("{}+{:08x}+{key}", self.name, u32::from_be_bytes(self.id()))
    }

    fn message(&self, text: &str, time_s: u64) -> String {
        match self.kind {
            KeyKind::Publisher => text.to_owned(),
            KeyKind::Witness => format!("cosignature/v1\ntime {time_s}\n{text}"),
        }
    }

    /// Verifies a signature without its key id, and returns its time.
    fn verify(&self, text: &str, signature: &[u8]) -> Option<u64> {
        let (time_s, signature) = match self.kind {
            KeyKind::Publisher => (0, signature),
            KeyKind::Witness => signature
                .split_first_chunk()
                .map(|(time, rest)| (u64::from_be_bytes(*time), rest))?,
        };
        self.key
            .verifies(self.message(text, time_s).as_bytes(), signature.try_into().ok()?)
            .then_some(time_s)
    }
}

impl fmt::Display for Verifier {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.format(&self.key.to_bytes()))
    }
}

impl Signer {
    pub(crate) fn new(name: &str, kind: KeyKind, seed: &[u8; 32]) -> Self {
        let key = NodeKey::from_seed(seed);
        Self { verifier: Verifier { name: name.to_owned(), key: key.public(), kind }, key }
    }

    /// Creates a key file, and returns the public key.
    pub(crate) fn generate(path: &Path, name: &str, kind: KeyKind) -> Result<Verifier, Failure> {
        let seed = pyralog_network_program::random();
        let verifier = Self::new(name, kind, &seed).verifier;
        files::create_secret(
            path,
            format!("{SECRET_PREFIX}{}\n", verifier.format(&seed)).as_bytes(),
        )?;
        Ok(verifier)
    }

    pub(crate) fn load(path: &Path, kind: KeyKind) -> Result<Self, Failure> {
        let text = files::read_text(path, NOTE_BYTES_MAX as u64)?;
        let loaded = text.trim().strip_prefix(SECRET_PREFIX).and_then(|text| {
            let (name, seed) = split_key(text, kind)?;
            Some(Self::new(name, kind, &seed)).filter(|it| it.verifier.format(&seed) == text)
        });
        loaded.ok_or_else(|| {
            Failure::usage(format!("{}: not a private key for this command", path.display()))
        })
    }

    /// Returns the signature line for `text`. A publisher's signature has no time.
    pub(crate) fn sign(&self, text: &str, time_s: u64) -> String {
        let mut bytes = self.verifier.id().to_vec();
        if self.verifier.kind == KeyKind::Witness {
            bytes.extend(time_s.to_be_bytes());
        }
        bytes.extend(self.key.sign(self.verifier.message(text, time_s).as_bytes()));
        signature_line(&self.verifier.name, &bytes)
    }

    /// Returns a signed checkpoint whose origin is the name of this key.
    pub(crate) fn checkpoint(&self, head: &TreeHead) -> String {
        let text = format!("{}\n{}\n{}\n", self.verifier.name, head.size, String::from(head.root));
        format!("{text}\n{}", self.sign(&text, 0))
    }
}

impl<'a> Note<'a> {
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let is_text =
            |it: &&str| it.len() <= NOTE_BYTES_MAX && it.chars().all(|c| c >= ' ' || c == '\n');
        let note = str::from_utf8(bytes).ok().filter(is_text)?;
        let (body, signatures) = note.strip_suffix('\n')?.rsplit_once("\n\n")?;
        let mut lines = body.split('\n');
        let (origin, size, root) =
            (lines.next()?, parse_size(lines.next()?)?, Hash::parse(lines.next()?)?);
        if origin.is_empty() || lines.any(str::is_empty) {
            return None;
        }
        let signatures = signatures.split('\n').map(|line| {
            let (name, signature) = line.strip_prefix("— ")?.split_once(' ')?;
            Some((name, BASE64_STANDARD.decode(signature).ok()?))
        });
        let signatures = signatures.collect::<Option<_>>()?;
        Some(Self { text: &note[..=body.len()], origin, head: TreeHead { size, root }, signatures })
    }

    /// Verifies the first signature that names the key.
    pub(crate) fn signature_of(&self, verifier: &Verifier) -> Signature {
        let Some(bytes) = self.find(verifier) else { return Signature::Missing };
        verifier
            .verify(self.text, &bytes[4..])
            .map_or(Signature::Invalid, |time_s| Signature::Valid { time_s })
    }

    /// Returns the line with the key's signature, if that signature is valid.
    pub(crate) fn line_of(&self, verifier: &Verifier) -> Option<String> {
        let is_valid = matches!(self.signature_of(verifier), Signature::Valid { .. });
        self.find(verifier).filter(|_| is_valid).map(|bytes| signature_line(&verifier.name, bytes))
    }

    fn find(&self, verifier: &Verifier) -> Option<&[u8]> {
        let id = verifier.id();
        let found =
            self.signatures.iter().find(|(name, it)| *name == verifier.name && it.starts_with(&id));
        found.map(|(_, bytes)| bytes.as_slice())
    }
}

/// Parses a decimal tree size, which has no sign and no leading zeros.
pub(crate) fn parse_size(text: &str) -> Option<u64> {
    text.parse().ok().filter(|size: &u64| *size <= TREE_SIZE_MAX && size.to_string() == text)
}

pub(crate) fn parse_name(name: &str) -> Result<String, String> {
    let is_allowed = |it: char| !it.is_whitespace() && !it.is_control() && it != '+';
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed);
    is_valid
        .then(|| name.to_owned())
        .ok_or_else(|| format!("expected 1 to {NAME_BYTES_MAX} bytes without spaces or '+'"))
}

/// Returns the name and the key of `NAME+ID+KEY`. The caller checks the id.
fn split_key(text: &str, kind: KeyKind) -> Option<(&str, [u8; 32])> {
    let (name, rest) = text.split_once('+').filter(|(name, _)| parse_name(name).is_ok())?;
    let bytes = BASE64_STANDARD.decode(rest.split_once('+')?.1).ok()?;
    Some((name, bytes.strip_prefix(&[kind as u8])?.try_into().ok()?))
}

fn signature_line(name: &str, bytes: &[u8]) -> String {
    format!("— {name} {}\n", BASE64_STANDARD.encode(bytes))
}
