//! The fixed rules of a group, and the formats that senders, gateways and readers exchange.

use std::num::{NonZeroU16, NonZeroU32};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use pyralog_client::Timestamp;
use pyralog_formats::hex::{from_hex, to_hex};
use pyralog_formats::quantity::duration_exact;
use pyralog_network_snark_circuit::{Element, Statement, VerifyingKey};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

pub(crate) const FORMAT: &str = "pyralog-anonymous-1";

/// The record header that holds the [`Envelope`].
pub(crate) const PROOF_HEADER: &str = "anonymous-proof";

/// The size of a record's value. A gateway buffers many submissions, so this is a quarter of the server's limit.
pub(crate) const VALUE_BYTES_MAX: usize = 1 << 20;

pub(crate) const SECOND_US: i64 = 1_000_000;

/// The first record of the members log.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Definition {
    pub(crate) format: String,
    pub(crate) log: String,
    pub(crate) log_id: u64,
    pub(crate) limit: NonZeroU16,
    pub(crate) period_seconds: NonZeroU32,
    /// The start of period 0.
    pub(crate) start_us: i64,
    /// The key in Base64.
    pub(crate) verifying_key: String,
}

/// Everything that a sender needs. It is the same for all members, and contains no secret.
#[derive(Deserialize, Serialize)]
pub(crate) struct GroupFile {
    /// The exact text of the [`Definition`].
    pub(crate) definition: String,
    /// The key in Base64.
    pub(crate) proving_key: String,
    pub(crate) version: u64,
    /// The leaves in hexadecimal. A vacant leaf is zero.
    pub(crate) members: Vec<String>,
}

/// The proof of a record, with the public inputs that a verifier cannot derive. Binary fields are hexadecimal.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Envelope {
    /// The offset of the last change to the members that the sender knew.
    pub(crate) version: u64,
    pub(crate) period: u64,
    pub(crate) nullifier: String,
    pub(crate) proof: String,
}

/// The request body of the gateway.
#[derive(Deserialize, Serialize)]
pub(crate) struct Submission {
    #[serde(flatten)]
    pub(crate) envelope: Envelope,
    /// The record's value in Base64.
    pub(crate) value: String,
}

/// A parsed definition.
pub(crate) struct Rules {
    pub(crate) definition: Definition,
    pub(crate) text: String,
    /// The hash of `text`. Every proof is bound to it, and thereby to the log, the limit and the length of a period.
    pub(crate) id: [u8; 32],
    pub(crate) verifier: VerifyingKey,
}

impl Rules {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let definition = serde_json::from_str(text).ok();
        let definition = definition.filter(|it: &Definition| it.format == FORMAT)?;
        let key = BASE64_STANDARD.decode(&definition.verifying_key).ok()?;
        let (id, verifier) = (sha256(text.as_bytes()), VerifyingKey::decode(&key)?);
        Some(Self { definition, text: text.to_owned(), id, verifier })
    }

    pub(crate) fn period_us(&self) -> i64 {
        i64::from(self.definition.period_seconds.get()) * SECOND_US
    }

    /// Returns the period that contains the instant `shift_us` after `time`.
    pub(crate) fn period_at(&self, time: Timestamp, shift_us: i64) -> u64 {
        let elapsed = time.get().saturating_add(shift_us).saturating_sub(self.definition.start_us);
        (elapsed.max(0) / self.period_us()).cast_unsigned()
    }

    pub(crate) fn scope(&self, period: u64) -> Element {
        Element::from_digest(&sha256(&[&self.id[..], &period.to_be_bytes()].concat()))
    }

    pub(crate) fn statement(
        &self,
        root: Element,
        period: u64,
        nullifier: Element,
        value: &[u8],
    ) -> Statement {
        let (scope, limit) = (self.scope(period), self.definition.limit.get());
        Statement { root, scope, limit, nullifier, message: Element::from_digest(&sha256(value)) }
    }

    /// Describes the group. Members who see the same fingerprint have the same rules and the same list.
    pub(crate) fn describe(&self, root: Element, members: usize) -> String {
        let Definition { log, limit, period_seconds, .. } = &self.definition;
        let period = duration_exact(std::time::Duration::from_secs(period_seconds.get().into()));
        let fingerprint = to_hex(&sha256(&[&self.id[..], &root.encode()].concat())[..16]);
        let log = log.escape_debug();
        format!("{log}: {members} members, limit {limit} per {period}, fingerprint {fingerprint}")
    }
}

pub(crate) fn parse_element(text: &str) -> Option<Element> {
    Element::decode(&from_hex(text)?)
}

pub(crate) fn sha256(bytes: &[u8]) -> [u8; 32] {
    digest(&SHA256, bytes).as_ref().try_into().expect("SHA-256 has 32 bytes")
}
