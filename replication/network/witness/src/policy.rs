//! The policy file, which names the publisher, the witnesses and the number of cosignatures that a reader demands.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use pyralog_formats::quantity::parse_duration;
use pyralog_network_program::{Failure, files};
use serde::Deserialize;

use crate::note::{KeyKind, Note, Signature, Verifier};
use crate::tree::TreeHead;

/// The maximum number of witnesses. With the publisher, a note has at most the 100 signatures that Go's parser accepts.
const WITNESSES_MAX: usize = 99;

/// The keys that a reader trusts. Invariant: the witnesses have different keys, and the quorum is a majority of them.
#[derive(Clone, Debug)]
pub struct Policy {
    pub(crate) publisher: Verifier,
    pub(crate) quorum: usize,
    /// The key of each witness, and its URL, which only the publisher needs.
    pub(crate) witnesses: Vec<(Verifier, Option<String>)>,
    max_age: Option<Duration>,
    /// The accepted log for each name that several logs have had.
    pub(crate) identities: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PolicyFile {
    publisher: String,
    quorum: usize,
    max_age: Option<String>,
    witness: Vec<WitnessEntry>,
    #[serde(default)]
    identities: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WitnessEntry {
    key: String,
    url: Option<String>,
}

impl Policy {
    /// Reads a policy file.
    ///
    /// # Errors
    /// Fails if the file is invalid, or if two quorums could consist of different witnesses.
    pub fn load(path: &Path) -> Result<Self, Failure> {
        Self::new(files::read_toml(path)?)
            .map_err(|it| Failure::usage(format!("{}: {it}", path.display())))
    }

    fn new(file: PolicyFile) -> Result<Self, String> {
        let (count, quorum) = (file.witness.len(), file.quorum);
        if !(1..=WITNESSES_MAX).contains(&count) {
            return Err(format!("expected 1 to {WITNESSES_MAX} witnesses"));
        }
        if quorum > count || quorum <= count / 2 {
            let least = count / 2 + 1;
            return Err(format!(
                "quorum must be from {least} to {count}, so that any two quorums share a witness"
            ));
        }
        let mut witnesses: Vec<(Verifier, _)> = Vec::new();
        for (number, WitnessEntry { key, url }) in (1..).zip(file.witness) {
            let key = Verifier::parse(&key, KeyKind::Witness)
                .map_err(|it| format!("witness {number}: {it}"))?;
            if witnesses.iter().any(|(other, _)| other.key == key.key || other.name == key.name) {
                return Err(format!(
                    "witness {number} has the key or the name of an earlier witness"
                ));
            }
            witnesses.push((key, url));
        }
        let publisher = Verifier::parse(&file.publisher, KeyKind::Publisher)?;
        let max_age = file.max_age.as_deref().map(parse_duration).transpose();
        let max_age = max_age.map_err(|error| format!("max_age: {error}"))?;
        Ok(Self { publisher, quorum, witnesses, max_age, identities: file.identities })
    }

    /// Verifies a cosigned note. Returns its tree, and the number of cosignatures that count.
    pub(crate) fn verify(&self, note: &[u8], now_s: u64) -> Result<(TreeHead, usize), String> {
        let note = Note::parse(note).ok_or("the cosigned checkpoint is malformed")?;
        if note.origin != self.publisher.name || note.line_of(&self.publisher).is_none() {
            return Err(format!("the checkpoint is not signed by {}", self.publisher.name));
        }
        let (mut fresh, mut stale) = (0, 0);
        for (witness, _) in &self.witnesses {
            match note.signature_of(witness) {
                Signature::Missing => {}
                Signature::Invalid => {
                    return Err(format!("the cosignature of {} is invalid", witness.name));
                }
                Signature::Valid { time_s }
                    if self.max_age.is_some_and(|it| now_s.abs_diff(time_s) > it.as_secs()) =>
                {
                    stale += 1;
                }
                Signature::Valid { .. } => fresh += 1,
            }
        }
        if fresh >= self.quorum {
            return Ok((note.head, fresh));
        }
        let stale =
            if stale > 0 { format!(", and {stale} that exceed max_age") } else { String::new() };
        Err(format!("the checkpoint has {fresh} of {} required cosignatures{stale}", self.quorum))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::note::Signer;

    fn witness(number: u8) -> Signer {
        Signer::new(&format!("w{number}"), KeyKind::Witness, &[number; 32])
    }

    fn publisher() -> Signer {
        Signer::new("origin", KeyKind::Publisher, &[0; 32])
    }

    fn policy(quorum: usize, witnesses: &[u8]) -> Result<Policy, String> {
        let entry =
            |number: &u8| WitnessEntry { key: witness(*number).verifier.to_string(), url: None };
        let (witness, max_age) = (witnesses.iter().map(entry).collect(), Some("1min".to_owned()));
        let publisher = publisher().verifier.to_string();
        Policy::new(PolicyFile { publisher, quorum, max_age, witness, identities: BTreeMap::new() })
    }

    /// Returns a note with cosignatures by these witnesses at these times.
    fn cosigned(cosignatures: &[(u8, u64)]) -> Vec<u8> {
        let note = publisher().checkpoint(&TreeHead::empty());
        let text = Note::parse(note.as_bytes()).unwrap().text;
        let lines = cosignatures.iter().map(|(number, time)| witness(*number).sign(text, *time));
        (note.clone() + &lines.collect::<String>()).into_bytes()
    }

    #[test]
    fn quorums_must_intersect() {
        let cases: [(_, &[u8], _); 5] = [
            (2, &[1, 2, 3], true),
            (2, &[1, 2, 3, 4], false),
            (4, &[1, 2, 3], false),
            (2, &[1, 1, 2], false),
            (0, &[], false),
        ];
        for (quorum, witnesses, is_valid) in cases {
            assert_eq!(policy(quorum, witnesses).is_ok(), is_valid, "{quorum} of {witnesses:?}");
        }
    }

    #[test]
    fn only_fresh_cosignatures_of_different_known_witnesses_count() {
        let policy = policy(2, &[1, 2, 3]).unwrap();
        let cases = [
            ((3, 940), true),
            ((1, 999), false),
            ((9, 1000), false),
            ((3, 939), false),
            ((3, 2000), false),
        ];
        for (second, is_valid) in cases {
            assert_eq!(
                policy.verify(&cosigned(&[(1, 1000), second]), 1000).is_ok(),
                is_valid,
                "{second:?}"
            );
        }
    }

    #[test]
    fn every_mutated_note_is_rejected() {
        let (policy, valid) = (policy(2, &[1, 2, 3]).unwrap(), cosigned(&[(1, 1000), (2, 1000)]));
        assert_eq!(policy.verify(&valid, 1000), Ok((TreeHead::empty(), 2)));
        for index in 0..valid.len() {
            assert!(policy.verify(&valid[..index], 1000).is_err());
            for bit in 0..8 {
                let mut mutated = valid.clone();
                mutated[index] ^= 1 << bit;
                assert!(policy.verify(&mutated, 1000).is_err(), "byte {index}");
            }
        }
    }
}
