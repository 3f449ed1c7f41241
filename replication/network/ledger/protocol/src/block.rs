//! Submissions, the signed bundles in which a member offers them, and the blocks that order bundles.
//!
//! A bundle names the height of its member's previous bundle, so it can be included only once and only in order. A member
//! therefore has one valid bundle at a time, which bounds the memory that it can take from the others.

use std::sync::Arc;

use borsh::{BorshDeserialize, BorshSerialize};
use pyralog_formats::limits::KEY_BYTES_MAX;

use crate::governance::DoubleVote;
use crate::limits::{
    ACTIONS_PER_BUNDLE_MAX, HEADER_BYTES_MAX, HEADERS_MAX, MEMBERS_MAX, RECORD_BYTES_MAX,
    RECORDS_PER_BUNDLE_MAX, SECTION_BYTES_MAX, TIME_US_MAX,
};
use crate::signing::{Hash, MemberKey, Signature, Signer, encoded_len};
use crate::state::LedgerState;

const BUNDLE_PURPOSE: &str = "pyralog 2026 ledger bundle";
const BLOCK_PURPOSE: &str = "pyralog 2026 ledger block";

/// One of the two logs from which a member submits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// The outbox, which applications write.
    Records,
    /// The log of encoded [`Action`](crate::Action)s.
    Actions,
}

/// A record of a member's own log.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Submission {
    /// The offset in that log.
    pub offset: u64,
    /// The create time, in microseconds since 1970.
    pub time_us: i64,
    /// The key.
    pub key: Option<Vec<u8>>,
    /// The value.
    pub value: Option<Vec<u8>>,
    /// The headers, in order.
    pub headers: Vec<(String, Option<Vec<u8>>)>,
    /// Whether the contents were left out because they exceed a limit.
    pub is_oversized: bool,
}

/// The first offset of a member's log that the ledger has not processed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Cursor {
    /// A random number that distinguishes the log from a later one with the same name.
    pub log: u64,
    /// The offset.
    pub offset: u64,
}

/// Submissions from one log, in the order of their offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Section {
    /// The number that identifies the log.
    pub log: u64,
    /// The submissions.
    pub submissions: Vec<Submission>,
}

/// The contribution of one member to a block.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Bundle {
    /// The member that signs.
    pub member: MemberKey,
    /// The height of the member's previous bundle, or of its admission.
    pub after: u64,
    /// The member's clock, in milliseconds since 1970.
    pub time_ms: u64,
    /// The records and the actions, indexed by [`Lane`].
    pub sections: [Section; 2],
    /// The double votes that the member has seen.
    pub evidence: Vec<DoubleVote>,
}

/// A bundle with a signature that has not necessarily been verified.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SignedBundle {
    /// The bundle.
    pub bundle: Bundle,
    /// The signature of its member.
    pub signature: Signature,
}

/// The result of checking one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Verdict {
    /// The record enters the ledger.
    Accepted,
    /// The record exceeds a size limit.
    TooLarge,
    /// The rule has not returned `true`.
    Refused,
    /// The rule has raised an error or exceeded a limit, or the record is not text.
    RuleFailed,
}

/// The value that the members decide at one height.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Block {
    /// The number of the block, from 1.
    pub height: u64,
    /// The id of the previous block, or of the ledger.
    pub previous: Hash,
    /// At most one bundle of each member.
    pub bundles: Vec<Arc<SignedBundle>>,
    /// One verdict for each record of the bundles. Members recompute them before they vote, but not when they apply a decided
    /// block. If the rule gives different results on different hosts, the ledger therefore stops instead of diverging.
    pub verdicts: Vec<Verdict>,
}

impl Lane {
    /// Both lanes, in the order of their indexes.
    pub const ALL: [Self; 2] = [Self::Records, Self::Actions];

    pub(crate) fn submissions_max(self) -> usize {
        match self {
            Self::Records => RECORDS_PER_BUNDLE_MAX,
            Self::Actions => ACTIONS_PER_BUNDLE_MAX,
        }
    }
}

impl Submission {
    /// Returns the bytes of the key, the value and the headers.
    pub(crate) fn content_bytes(&self) -> usize {
        length(self.key.as_ref()) + length(self.value.as_ref()) + self.header_bytes()
    }

    /// Returns whether every member's server can store this record.
    pub(crate) fn is_within_limits(&self) -> bool {
        self.content_bytes() <= RECORD_BYTES_MAX
            && length(self.key.as_ref()) <= KEY_BYTES_MAX
            && self.headers.len() <= HEADERS_MAX
            && self.header_bytes() <= HEADER_BYTES_MAX
            && (0..=TIME_US_MAX).contains(&self.time_us)
    }

    fn header_bytes(&self) -> usize {
        self.headers.iter().map(|(name, value)| name.len() + length(value.as_ref())).sum()
    }
}

impl Cursor {
    /// Returns the first unprocessed offset of `log`, which is 0 if that log is new.
    #[must_use]
    pub fn offset_in(self, log: u64) -> u64 {
        if self.log == log { self.offset } else { 0 }
    }
}

impl Section {
    fn is_valid(&self, lane: Lane, cursor: Cursor) -> bool {
        let Self { log, submissions } = self;
        submissions.len() <= lane.submissions_max()
            && submissions.iter().map(encoded_len).sum::<usize>() <= SECTION_BYTES_MAX
            && submissions.iter().all(Submission::is_within_limits)
            && submissions.first().is_none_or(|it| it.offset >= cursor.offset_in(*log))
            && submissions.is_sorted_by(|earlier, later| earlier.offset < later.offset)
    }
}

impl Bundle {
    /// Signs the bundle.
    #[must_use]
    pub fn sign(self, signer: &Signer) -> SignedBundle {
        SignedBundle { signature: signer.sign_digest(self.digest(signer.ledger)), bundle: self }
    }

    pub(crate) fn submissions(&self, lane: Lane) -> &[Submission] {
        &self.sections[lane as usize].submissions
    }

    fn digest(&self, ledger: Hash) -> Hash {
        Hash::of(BUNDLE_PURPOSE, &(ledger, self))
    }
}

impl SignedBundle {
    /// Returns whether the next block may include this bundle.
    pub(crate) fn is_valid(&self, state: &LedgerState) -> bool {
        let bundle = &self.bundle;
        let Some(member) = state.active(bundle.member) else { return false };
        let is_valid = |lane: Lane| {
            bundle.sections[lane as usize].is_valid(lane, member.cursors[lane as usize])
        };
        bundle.after == member.included_at
            && bundle.evidence.len() <= MEMBERS_MAX
            && Lane::ALL.into_iter().all(is_valid)
            && bundle.member.has_signed(bundle.digest(state.id), &self.signature)
    }
}

impl Block {
    /// Returns the hash that votes refer to.
    #[must_use]
    pub fn id(&self) -> Hash {
        Hash::of(BLOCK_PURPOSE, self)
    }
}

fn length(bytes: Option<&Vec<u8>>) -> usize {
    bytes.map_or(0, Vec::len)
}
