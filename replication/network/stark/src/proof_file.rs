//! The proof file and its verification, which needs no server and no clock.

use std::ops::Range;
use std::path::Path;

use pyralog_client::PublicKey;
use pyralog_formats::proof::{RecordProof, SignedCheckpoint};
use pyralog_formats::text::without_bom;
use pyralog_network_program::{Failure, files};
use pyralog_network_stark_circuit::{Digest, RECORDS_MAX, Statement, Totals, verify};
use serde::{Deserialize, Serialize};

use crate::declaration::{Commitment, FORMAT};
use crate::{Binary, to_json, unverified};

/// The number of records from the start of a range to its commitment. The prover holds 16 bytes for each.
pub(crate) const RANGE_RECORDS_MAX: u64 = 1 << 24;

/// The parts of the longest range. The covered records and the rest may each end with an incomplete part.
const PARTS_MAX: u64 = RANGE_RECORDS_MAX / RECORDS_MAX as u64 + 1;

/// A part takes less than half of this mebibyte.
const FILE_BYTES_MAX: u64 = PARTS_MAX << 20;

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProofFile {
    pub(crate) claim: Claim,
    /// The proofs of consecutive records, from `claim.from` to the end of the commitment.
    pub(crate) parts: Vec<Part>,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Claim {
    pub(crate) format: String,
    /// The half-open range of offsets.
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// The inclusive bounds of the values that count, in units of the field.
    pub(crate) min: i64,
    pub(crate) max: i64,
    /// A signed checkpoint of the commitments log.
    pub(crate) checkpoint: Binary,
    /// The commitment, with the proof that the checkpoint includes it.
    pub(crate) commitment: Binary,
}

/// One STARK and its [`Totals`].
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Part {
    /// The digest of the chain before the part.
    pub(crate) first: Binary,
    pub(crate) records: u32,
    pub(crate) covered: u32,
    pub(crate) missing: u32,
    pub(crate) count: u32,
    pub(crate) sum: i128,
    pub(crate) proof: Binary,
}

impl Claim {
    pub(crate) fn statement(&self, first: Digest, last: Digest, totals: Totals) -> Statement {
        let context = blake3::hash(to_json(self).as_bytes()).into();
        Statement { first, last, bounds: self.min..=self.max, totals, context }
    }

    fn open_commitment(&self, keys: &[PublicKey]) -> Result<Commitment, Failure> {
        let signed = SignedCheckpoint::decode(&self.checkpoint.0)
            .map_err(|error| unverified(format!("the checkpoint is invalid: {error}")))?;
        let record = RecordProof::decode(&self.commitment.0)
            .and_then(|proof| proof.verify(signed.checkpoint(), proof.offset()))
            .map_err(|error| unverified(format!("the inclusion proof is invalid: {error}")))?;
        let commitment = record.value.and_then(|it| Commitment::decode(&it));
        let commitment = commitment.ok_or_else(|| unverified("the record is not a commitment"))?;
        match [signed.key(), commitment.signed.key()].iter().find(|it| !keys.contains(it)) {
            Some(key) => Err(unverified(format!("the proof is signed with another key, {key}"))
                .hint("if the owner has announced a change of keys, pass --key for each of them")),
            None => Ok(commitment),
        }
    }
}

impl ProofFile {
    pub(crate) fn read(path: &Path) -> Result<Self, Failure> {
        let bytes = files::read(path, FILE_BYTES_MAX)?;
        let file = serde_json::from_slice(without_bom(&bytes));
        let file = file.ok().filter(|it: &Self| it.claim.format == FORMAT);
        file.ok_or_else(|| unverified(format!("{} is not a proof of totals", path.display())))
    }

    /// Verifies the proof, and returns the commitment that it is about.
    pub(crate) fn verify(&self, keys: &[PublicKey]) -> Result<Commitment, Failure> {
        let commitment = self.claim.open_commitment(keys)?;
        self.verify_parts(commitment.record.start..commitment.end(), commitment.digest)?;
        Ok(commitment)
    }

    /// Verifies the parts against the offsets and the digest of a commitment.
    pub(crate) fn verify_parts(&self, chain: Range<u64>, digest: Digest) -> Result<(), Failure> {
        let claim = &self.claim;
        let records: u64 = self.parts.iter().map(|it| u64::from(it.records)).sum();
        // The chain holds no offsets. They follow from the distance to the end of the commitment.
        if ![chain.start, claim.from, claim.to, chain.end].is_sorted()
            || !(1..=PARTS_MAX).contains(&(self.parts.len() as u64))
            || records != chain.end - claim.from
        {
            return Err(unverified("the range does not fit the commitment"));
        }
        let mut remaining = claim.to - claim.from;
        for (index, part) in self.parts.iter().enumerate() {
            let &Part { records, covered, missing, count, sum, .. } = part;
            let (totals, next) =
                (Totals { records, covered, missing, count, sum }, self.parts.get(index + 1));
            let last = next.map_or(Some(digest), |it| Digest::decode(&it.first.0));
            let is_valid = u64::from(covered) == remaining.min(records.into())
                && Digest::decode(&part.first.0).zip(last).is_some_and(|(first, last)| {
                    verify(&claim.statement(first, last, totals), &part.proof.0)
                });
            if !is_valid {
                return Err(unverified(format!("part {} of the proof is invalid", index + 1)));
            }
            remaining -= u64::from(covered);
        }
        Ok(())
    }

    /// Describes a verified proof as JSON. Decimal numbers are strings, so that no parser rounds them.
    pub(crate) fn summary(&self, commitment: &Commitment) -> String {
        let (Claim { from, to, min, max, .. }, field) = (&self.claim, &commitment.record.field);
        let total = |of: fn(&Part) -> u32| self.parts.iter().map(of).map(u64::from).sum::<u64>();
        let bound = |value: i64, open| (value != open).then(|| field.format(value.into()));
        let checkpoint = commitment.checkpoint();
        let summary = serde_json::json!({
            "log": commitment.record.log,
            "log_id": checkpoint.log.get(),
            "partition": checkpoint.partition.get(),
            "signed_at_us": checkpoint.time.get(),
            "field": field.path,
            "offsets": { "from": from, "to": to },
            "values": { "min": bound(*min, i64::MIN), "max": bound(*max, i64::MAX) },
            "missing": total(|it| it.missing),
            "count": total(|it| it.count),
            "sum": field.format(self.parts.iter().map(|it| it.sum).sum()),
        });
        format!("{summary:#}")
    }
}
