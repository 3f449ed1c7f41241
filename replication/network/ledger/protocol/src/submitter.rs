//! Holds a member's own submissions and evidence until the ledger has processed them, and packs them into bundles.

use std::collections::{BTreeMap, VecDeque};

use crate::block::{Bundle, Lane, Section, Submission};
use crate::governance::DoubleVote;
use crate::limits::{SECTION_BYTES_MAX, TIME_US_MAX};
use crate::signing::{MemberKey, encoded_len};
use crate::state::LedgerState;

#[derive(Debug)]
pub(crate) struct Submitter {
    member: MemberKey,
    queues: [Queue; 2],
    pub(crate) evidence: BTreeMap<MemberKey, DoubleVote>,
}

#[derive(Debug, Default)]
struct Queue {
    log: u64,
    submissions: VecDeque<Submission>,
    bytes: usize,
}

impl Submitter {
    pub(crate) fn new(member: MemberKey, logs: [u64; 2]) -> Self {
        let queues = logs.map(|log| Queue { log, ..Queue::default() });
        Self { member, queues, evidence: BTreeMap::new() }
    }

    /// Returns whether the lane holds less than the current bundle and the next one.
    pub(crate) fn has_room(&self, lane: Lane) -> bool {
        self.queues[lane as usize].bytes < 2 * SECTION_BYTES_MAX
    }

    pub(crate) fn push(&mut self, lane: Lane, mut submission: Submission) {
        submission.time_us = submission.time_us.clamp(0, TIME_US_MAX);
        if !submission.is_within_limits() {
            let Submission { offset, time_us, .. } = submission;
            submission =
                Submission { offset, time_us, is_oversized: true, ..Submission::default() };
        }
        let queue = &mut self.queues[lane as usize];
        queue.bytes += encoded_len(&submission);
        queue.submissions.push_back(submission);
    }

    /// Drops the submissions and the evidence that the ledger has processed.
    pub(crate) fn prune(&mut self, state: &LedgerState) {
        self.evidence.retain(|offender, _| state.can_slash(*offender));
        let Some(member) = state.member(self.member) else { return };
        for (queue, cursor) in self.queues.iter_mut().zip(member.cursors) {
            let next = cursor.offset_in(queue.log);
            while let Some(done) = queue.submissions.pop_front_if(|it| it.offset < next) {
                queue.bytes -= encoded_len(&done);
            }
        }
    }

    /// Returns the member's next bundle, or `None` if it has no stake or no reason to offer one.
    pub(crate) fn bundle(
        &mut self,
        state: &LedgerState,
        time_ms: u64,
        needs_block: bool,
    ) -> Option<Bundle> {
        self.prune(state);
        let (member, after) = (self.member, state.active(self.member)?.included_at);
        let has_work = needs_block
            || self.queues.iter().any(|it| !it.submissions.is_empty())
            || !self.evidence.is_empty()
            || state.needs_clock(member, time_ms);
        has_work.then(|| {
            let sections = Lane::ALL.map(|lane| self.queues[lane as usize].section(lane));
            let evidence = self.evidence.values().copied().collect();
            Bundle { member, after, time_ms, sections, evidence }
        })
    }
}

impl Queue {
    fn section(&self, lane: Lane) -> Section {
        let mut bytes = 0;
        let fitting = self.submissions.iter().take(lane.submissions_max()).take_while(|it| {
            bytes += encoded_len(it);
            bytes <= SECTION_BYTES_MAX
        });
        Section { log: self.log, submissions: fitting.cloned().collect() }
    }
}
