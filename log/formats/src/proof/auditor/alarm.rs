//! The alarms that an auditor raises: their kind, location and report text.

use std::ops::Range;

use crate::ids::Offset;
use crate::proof::Equivocation;
use crate::proof::audit::Change;

/// The kind of a recorded event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The records differ from those that were signed, or from those that the auditor read earlier.
    Changed(Change),
    /// A checkpoint covers fewer records than an earlier checkpoint.
    RolledBack,
    /// Two conflicting histories were signed.
    Forked,
    /// A checkpoint is signed by a key that is not trusted.
    BadSignature,
}

impl Kind {
    /// Returns the name used in reports. These names are part of the public interface.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Changed(Change::Altered) => "altered_record",
            Self::Changed(Change::Dropped) => "dropped_record",
            Self::Changed(Change::Reordered) => "reordered_records",
            Self::RolledBack => "rolled_back_log",
            Self::Forked => "forked_history",
            Self::BadSignature => "bad_signature",
        }
    }
}

/// An alarm about a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alarm {
    /// The kind of problem.
    pub kind: Kind,
    /// The affected offsets.
    pub offsets: Range<Offset>,
    /// A description of the expected and the actual state.
    pub what: String,
    /// Evidence that a third party can verify, if any exists.
    pub evidence: Option<Box<Equivocation>>,
}

impl Alarm {
    /// Creates an alarm without evidence.
    #[must_use]
    pub fn new(kind: Kind, offsets: Range<Offset>, what: impl Into<String>) -> Self {
        Self { kind, offsets, what: what.into(), evidence: None }
    }

    /// Attaches two checkpoints as evidence. The evidence is dropped unless the checkpoints really contradict each
    /// other.
    #[must_use]
    pub fn with_evidence(mut self, evidence: Equivocation) -> Self {
        self.evidence = evidence.verify().is_ok().then(|| Box::new(evidence));
        self
    }

    /// Formats the alarm as a human-readable line.
    #[must_use]
    pub fn line(&self, log: &str, partition: u32) -> String {
        format!(
            "{} in log `{log}` partition {partition}, offsets {} to {} (exclusive): {}",
            self.kind.word(),
            self.offsets.start,
            self.offsets.end,
            self.what
        )
    }
}
