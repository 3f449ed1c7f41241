//! Verification failures: their causes and the affected offsets.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use pyralog_formats::ids::Offset;
use pyralog_formats::merkle::ProofError;
use pyralog_formats::proof::audit::Change;
use pyralog_formats::proof::{CheckpointError, Distrust};

/// The reason why records failed verification. In every case, stop reading and investigate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Unverified {
    /// The checkpoint is malformed, or its signature is invalid.
    Checkpoint(#[source] CheckpointError),
    /// The checkpoint is not trusted, because it has the wrong key or the log was rolled back or forked.
    Distrust(#[source] Distrust),
    /// The server had a checkpoint earlier and now has none.
    Withdrawn {
        /// The server's explanation, if it gave one.
        why: Option<String>,
    },
    /// The newest checkpoint is too old, although a server creates a new checkpoint on request. The server may be
    /// withholding later records.
    Stale {
        /// The age of the checkpoint.
        age: Duration,
    },
    /// The records do not match the checkpoint.
    Changed(Change),
    /// The server's proof is invalid.
    Proof(#[source] ProofError),
    /// The server refuses to provide a proof for its checkpoint.
    Withheld {
        /// The server's error message.
        why: String,
    },
    /// The Merkle tree has permanently stopped growing.
    StandsStill {
        /// The reason that the server reported.
        why: String,
    },
}

impl fmt::Display for Unverified {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Checkpoint(error) => error.fmt(formatter),
            Self::Distrust(distrust) => distrust.fmt(formatter),
            Self::Withdrawn { why: None } => formatter.write_str(
                "the log was rolled back: a checkpoint covered these offsets, but the server now has no checkpoint",
            ),
            Self::Withdrawn { why: Some(why) } => write!(
                formatter,
                "a checkpoint covered these offsets, but the server can no longer provide that \
                 checkpoint: {why}"
            ),
            Self::Stale { age } => write!(
                formatter,
                "the server's newest checkpoint is {} s old: later records may be withheld, or a clock is wrong",
                age.as_secs()
            ),
            Self::Changed(Change::Altered) => formatter.write_str(
                "the records were altered: they do not match the server's checkpoint",
            ),
            Self::Changed(Change::Dropped) => {
                formatter.write_str("records were dropped: the server sent the surrounding records but omitted \
                     these")
            }
            Self::Changed(Change::Reordered) => {
                formatter.write_str("the records were reordered: later records arrived before earlier ones")
            }
            Self::Proof(error) => {
                write!(formatter, "the server's proof does not match its checkpoint: {error}")
            }
            Self::Withheld { why } => {
                write!(formatter, "the server refuses to provide a proof for its checkpoint: {why}")
            }
            Self::StandsStill { why } => {
                write!(formatter, "no checkpoint will cover these records, because the Merkle tree has stopped \
                     growing: {why}")
            }
        }
    }
}

/// A verification failure and the offsets that it affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    /// The affected offsets.
    pub(crate) offsets: Range<Offset>,
    /// The cause of the failure.
    pub(crate) why: Unverified,
}

impl Failure {
    pub(super) fn changed(offsets: Range<Offset>, change: Change) -> Self {
        Self { offsets, why: Unverified::Changed(change) }
    }
}
