//! Checks that the id service returns `ClockAstray` only if the clock really was wrong.
//!
//! The id service tolerates a clock that moves backward by up to five seconds or forward by up to one hour. At startup,
//! the backward limit is relative to the time up to which ids were reserved. Beyond these limits the service rejects
//! requests with `ClockAstray`, so that clients try another node (`docs/concepts/sequencers.md`). This error is correct
//! on a node whose clock was set wrong. On any other node it is an outage.
//!
//! The check is lenient. Once the clock has moved by nearly one of these limits between any two moments, the error is
//! allowed for the rest of the simulation run. The reason is that the id service needs time to catch up, even after the
//! clock is corrected.

use super::evidence::Evidence;
use super::{Violation, violation};
use crate::history::Kind;

/// The error code for a clock that cannot be trusted.
const CLOCK_ASTRAY: u16 = 503;
/// The smallest clock movement in microseconds that justifies a `ClockAstray` error. It is the five-second limit minus
/// two seconds, minus a margin for clock drift. The two seconds are subtracted because the id high-water mark from
/// another core or another run of the process may be that far ahead of the clock.
const JUMP_US_MIN: i64 = 2_500_000;

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    let (mut off, mut least, mut most) = (0_i64, 0_i64, 0_i64);
    for (event, entry) in evidence.numbered() {
        match &entry.kind {
            Kind::ClockJumped { by_us } => {
                off += by_us;
                (least, most) = (least.min(off), most.max(off));
            }
            Kind::IdsRefused { refusal, .. }
                if refusal.code == CLOCK_ASTRAY && most - least < JUMP_US_MIN =>
            {
                let moved = (most - least) / 1_000;
                let what = format!(
                    "the server returned `ClockAstray`, but its clock was moved by {moved} ms at \
                     most"
                );
                violations.push(violation("clock_astray", evidence, [event], what));
            }
            _ => {}
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use crate::history::{ErrorResponse, Kind};
    use crate::oracle::history_builder::HistoryBuilder;

    fn refused(story: &mut HistoryBuilder, code: u16) {
        let begun = story.mark();
        let refusal = ErrorResponse { code, ..ErrorResponse::default() };
        story.push(Kind::IdsRefused { begun, refusal });
    }

    #[test]
    fn a_clock_that_was_set_wrong_may_be_said_to_be() {
        for by_us in [-6_000_000, 3_700_000_000] {
            let mut story = HistoryBuilder::new();
            story.push(Kind::ClockJumped { by_us });
            refused(&mut story, 503);
            story.push(Kind::ClockJumped { by_us: -by_us });
            refused(&mut story, 503);
            story.assert_clean();
        }
    }

    #[test]
    fn a_clock_that_was_not_is_a_violation() {
        let mut story = HistoryBuilder::new();
        story.push(Kind::ClockJumped { by_us: 1_000_000 });
        story.push(Kind::ClockJumped { by_us: -2_400_000 });
        refused(&mut story, 500);
        story.assert_clean();
        refused(&mut story, 503);
        story.assert_violation("clock_astray", "was moved by 2400 ms");
        story.assert_no_other_violations("clock_astray");
    }
}
