//! Proof of work: challenges that the server need not store, and their solutions.
//!
//! A challenge is hexadecimal text: its expiry time, its difficulty in bits, a serial number, and a MAC over those and the
//! log's name. A proof is `CHALLENGE.NONCE`, whose SHA-256 hash begins with that many zero bits. The difficulty is fixed when
//! the challenge is issued, so a lucky hash gains no priority.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::time::Duration;

use pyralog_formats::hex::{from_hex, to_hex};
use sha2::{Digest as _, Sha256};

use crate::limits::{CHALLENGE_LIFETIME, SPENT_CHALLENGES_MAX};

/// The expiry time in seconds, the difficulty and the serial number.
const FIELD_BYTES: usize = 8 + 1 + 8;

/// Issues challenges, and accepts each one once. Times are measured from the creation of the value.
pub(crate) struct Challenges {
    /// A random key. A restart replaces it, so the set of spent challenges needs no storage.
    key: [u8; 32],
    issued: u64,
    /// The serial numbers of the newest spent challenges.
    spent: BTreeSet<u64>,
    /// Challenges with a lower serial number count as expired, because `spent` no longer covers them.
    oldest: u64,
}

/// The reason why a proof is rejected.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    Foreign,
    Unsolved,
    Expired,
    Spent,
}

impl Challenges {
    pub(crate) fn new(key: [u8; 32]) -> Self {
        Self { key, issued: 0, spent: BTreeSet::new(), oldest: 0 }
    }

    pub(crate) fn issue(&mut self, now: Duration, log: &str, bits: u8) -> String {
        self.issued += 1;
        let expiry = (now + CHALLENGE_LIFETIME).as_secs();
        let fields = [&expiry.to_le_bytes()[..], &[bits], &self.issued.to_le_bytes()].concat();
        to_hex(&[&fields[..], self.mac(&fields, log).as_bytes()].concat())
    }

    /// Checks a proof, spends its challenge, and returns its difficulty.
    pub(crate) fn redeem(
        &mut self,
        now: Duration,
        log: &str,
        proof: &str,
    ) -> Result<u8, Rejection> {
        let (expiry, bits, serial) = self.authenticate(log, proof).ok_or(Rejection::Foreign)?;
        if zero_bits(&Sha256::digest(proof)) < bits.into() {
            return Err(Rejection::Unsolved);
        } else if now.as_secs() > expiry || serial < self.oldest {
            return Err(Rejection::Expired);
        } else if !self.spent.insert(serial) {
            return Err(Rejection::Spent);
        }
        if self.spent.len() > SPENT_CHALLENGES_MAX {
            self.oldest = self.spent.pop_first().map_or(0, |it| it + 1);
        }
        Ok(bits)
    }

    fn authenticate(&self, log: &str, proof: &str) -> Option<(u64, u8, u64)> {
        let challenge = from_hex(proof.split_once('.')?.0)?;
        let (fields, mac) = challenge.split_first_chunk::<FIELD_BYTES>()?;
        let (expiry, serial) = (*fields.first_chunk()?, *fields.last_chunk()?);
        // This comparison takes constant time.
        let is_ours = self.mac(fields, log) == *mac;
        is_ours.then(|| (u64::from_le_bytes(expiry), fields[8], u64::from_le_bytes(serial)))
    }

    fn mac(&self, fields: &[u8], log: &str) -> blake3::Hash {
        blake3::Hasher::new_keyed(&self.key).update(fields).update(log.as_bytes()).finalize()
    }
}

impl Rejection {
    pub(crate) fn message(&self) -> &'static str {
        match self {
            Self::Foreign => "this node did not issue the challenge for this log, or has restarted",
            Self::Unsolved => "the hash of the proof does not begin with enough zero bits",
            Self::Expired => "the challenge has expired",
            Self::Spent => "the challenge has already been used",
        }
    }
}

/// Returns the proof for the first of `nonces` that solves a challenge. On average, that takes 2^`bits` hashes.
pub fn solve(challenge: &str, bits: u8, mut nonces: impl Iterator<Item = u64>) -> Option<String> {
    let (prefix, mut digits) = (Sha256::new_with_prefix(format!("{challenge}.")), Vec::new());
    let nonce = nonces.find(|nonce| {
        digits.clear();
        write!(digits, "{nonce}").ok(); // Writing to a vector cannot fail.
        zero_bits(&prefix.clone().chain_update(&digits).finalize()) >= bits.into()
    })?;
    Some(format!("{challenge}.{nonce}"))
}

fn zero_bits(hash: &[u8]) -> u32 {
    hash.first_chunk().map_or(0, |it| u64::from_be_bytes(*it).leading_zeros())
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(7);

    fn solved(challenges: &mut Challenges, bits: u8) -> String {
        solve(&challenges.issue(NOW, "notary", bits), bits, 0..).unwrap()
    }

    #[test]
    fn a_proof_is_accepted_once_for_its_log_and_node_until_it_expires() {
        let mut challenges = Challenges::new([1; 32]);
        let (proof, late) = (solved(&mut challenges, 8), NOW + CHALLENGE_LIFETIME);
        let restarted = Challenges::new([2; 32]).redeem(NOW, "notary", &proof);
        assert_eq!(restarted, Err(Rejection::Foreign));
        assert_eq!(challenges.redeem(NOW, "other", &proof), Err(Rejection::Foreign));
        assert_eq!(challenges.redeem(late + NOW, "notary", &proof), Err(Rejection::Expired));
        assert_eq!(challenges.redeem(late, "notary", &proof), Ok(8));
        // Neither another nonce nor another spelling of the challenge makes it new.
        let challenge = proof.split_once('.').unwrap().0;
        for challenge in [challenge, &challenge.to_uppercase()] {
            let again = solve(challenge, 8, 1 << 20..).unwrap();
            assert!(challenges.redeem(NOW, "notary", &again).is_err());
        }
    }

    #[test]
    fn no_changed_or_truncated_proof_is_accepted() {
        let mut challenges = Challenges::new([1; 32]);
        let proof = solved(&mut challenges, 14);
        for (index, digit) in proof.char_indices() {
            let (before, after) = (&proof[..index], &proof[index + 1..]);
            let other = if digit == '0' { '1' } else { '0' };
            for wrong in [before, &format!("{before}{other}{after}"), &format!("{before}é{after}")]
            {
                assert!(challenges.redeem(NOW, "notary", wrong).is_err(), "{wrong}");
            }
        }
        assert_eq!(challenges.redeem(NOW, "notary", &proof), Ok(14));
    }

    #[test]
    fn a_challenge_that_leaves_the_full_set_stays_unusable() {
        let mut challenges = Challenges::new([1; 32]);
        let (first, second) = (solved(&mut challenges, 0), solved(&mut challenges, 0));
        challenges.spent.extend((10..).take(SPENT_CHALLENGES_MAX));
        assert_eq!(challenges.redeem(NOW, "notary", &first), Ok(0));
        assert_eq!(challenges.spent.len(), SPENT_CHALLENGES_MAX);
        assert_eq!(challenges.redeem(NOW, "notary", &first), Err(Rejection::Expired));
        assert_eq!(challenges.redeem(NOW, "notary", &second), Ok(0));
    }
}
