//! Decides whether a record is a valid anonymous record, and remembers the nullifiers that are used.

use std::collections::{BTreeMap, HashMap};
use std::fmt;

use pyralog_client::{FetchedRecord, Timestamp};
use pyralog_formats::hex::from_hex;
use pyralog_network_snark_circuit::Element;

use crate::members::Members;
use crate::rules::{Envelope, PROOF_HEADER, Rules, SECOND_US, parse_element, sha256};

/// A gateway accepts a proof this long before and after its period, which allows for the clock of the sender.
pub(crate) const GATEWAY_TOLERANCE_US: i64 = 60 * SECOND_US;

/// A reader also allows for the clock of the gateway, and for the retries of its append.
pub(crate) const READER_TOLERANCE_US: i64 = 300 * SECOND_US;

/// The time at which a record arrives.
#[derive(Clone, Copy)]
pub(crate) enum Arrival {
    /// A gateway receives it now. Every known removal applies.
    Submitted(Timestamp),
    /// The server appended it at this time. Later removals do not apply.
    Appended(Timestamp),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    Malformed,
    WrongPeriod,
    OutdatedGroup,
    InvalidProof,
    /// The nullifier is used. `is_retry` is true if the earlier record has the same value.
    Used {
        offset: u64,
        is_retry: bool,
    },
}

/// The used nullifiers, with the offset and the hash of their records. The periods before `oldest` are closed. The last
/// closed period is kept, so that a sender who got no response can still learn that the record is stored.
#[derive(Default)]
pub(crate) struct Nullifiers {
    oldest: u64,
    periods: BTreeMap<u64, HashMap<Element, (u64, [u8; 32])>>,
}

impl Nullifiers {
    /// Closes the periods before `period`. They stay closed even if the clock goes back.
    pub(crate) fn close_before(&mut self, period: u64) {
        self.oldest = self.oldest.max(period);
        self.periods = self.periods.split_off(&self.oldest.saturating_sub(1));
    }

    pub(crate) fn insert(&mut self, envelope: &Envelope, value: &[u8], offset: u64) {
        if let Some(nullifier) = parse_element(&envelope.nullifier) {
            let used = self.periods.entry(envelope.period).or_default();
            used.entry(nullifier).or_insert((offset, sha256(value)));
        }
    }

    pub(crate) fn check(&self, envelope: &Envelope, value: &[u8]) -> Result<(), Rejection> {
        let nullifier = parse_element(&envelope.nullifier).ok_or(Rejection::Malformed)?;
        match self.periods.get(&envelope.period).and_then(|used| used.get(&nullifier)) {
            Some(&(offset, hash)) => {
                Err(Rejection::Used { offset, is_retry: hash == sha256(value) })
            }
            None if envelope.period < self.oldest => Err(Rejection::WrongPeriod),
            None => Ok(()),
        }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Malformed => "this is not the output of `pyralog network anonymous prove`",
            Self::WrongPeriod => "the proof is for another period",
            Self::OutdatedGroup => "the proof is for an outdated or unknown list of members",
            Self::InvalidProof => "the proof is invalid",
            Self::Used { .. } => "the sender has already used this slot of the period",
        })
    }
}

/// Checks everything about a record except whether its nullifier is used.
pub(crate) fn check_proof(
    rules: &Rules,
    members: &Members,
    envelope: &Envelope,
    value: &[u8],
    arrival: Arrival,
) -> Result<(), Rejection> {
    let revoked = members.revoked_at(envelope.version);
    let (time, tolerance_us, is_revoked) = match arrival {
        Arrival::Submitted(time) => (time, GATEWAY_TOLERANCE_US, revoked.is_some()),
        Arrival::Appended(time) => {
            let deadline = revoked.and_then(|it| it.checked_add_us(READER_TOLERANCE_US));
            (time, READER_TOLERANCE_US, deadline.is_some_and(|it| it < time))
        }
    };
    let open = rules.period_at(time, -tolerance_us)..=rules.period_at(time, tolerance_us);
    if !open.contains(&envelope.period) {
        return Err(Rejection::WrongPeriod);
    }
    let root = members.root(envelope.version).filter(|_| !is_revoked);
    let root = root.ok_or(Rejection::OutdatedGroup)?;
    let (nullifier, proof) = (parse_element(&envelope.nullifier), from_hex(&envelope.proof));
    let (nullifier, proof) = nullifier.zip(proof).ok_or(Rejection::Malformed)?;
    let statement = rules.statement(root, envelope.period, nullifier, value);
    rules.verifier.verify(&statement, &proof).then_some(()).ok_or(Rejection::InvalidProof)
}

/// Returns the envelope and the value of a stored record. No proof covers a key or another header, so none is allowed.
pub(crate) fn open_record<'a>(record: &FetchedRecord<'a>) -> Option<(Envelope, &'a [u8])> {
    let envelope = serde_json::from_slice(record.headers.first(PROOF_HEADER)??).ok()?;
    (record.key.is_none() && record.headers.len() == 1).then_some((envelope, record.value?))
}

#[cfg(test)]
mod tests;
