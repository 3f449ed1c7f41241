//! The state machine that decides which child a supervisor starts or stops next.
//!
//! Without a backoff, its decisions are those of Erlang/OTP's `supervisor`, which `tools/task actors` checks. All times are
//! measured from the start of the supervisor.

use std::collections::VecDeque;
use std::time::Duration;

use crate::exit::Exit;

/// The children that are restarted together with one that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strategy {
    /// No other child.
    OneForOne,
    /// All children.
    OneForAll,
    /// The children that start after it.
    RestForOne,
}

/// The exits after which a child is restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restart {
    /// Every exit.
    Permanent,
    /// [`Exit::Failed`] and [`Exit::Killed`]. As in Erlang/OTP, a transient supervisor is not restarted after [`Exit::Escalated`].
    Transient,
    /// No exit, not even one that the strategy causes.
    Temporary,
}

/// The highest rate of restarts that a supervisor tolerates. A restart of several children counts once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Intensity {
    /// The number of restarts within any `period`.
    pub restarts_max: usize,
    /// The length of the sliding window.
    pub period: Duration,
}

/// The delay before a restart. It doubles with each restart, and is reset when the child has run for `max`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// The first delay.
    pub first: Duration,
    /// The longest delay.
    pub max: Duration,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Policy {
    pub(super) strategy: Strategy,
    pub(super) intensity: Intensity,
    pub(super) backoff: Backoff,
}

/// An action that the supervisor must complete before it requests the next one. A child is identified by its position.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Start {
        child: usize,
        restarts: u32,
    },
    Stop {
        child: usize,
    },
    /// Wait for an exit or a stop request, at most until this time.
    Wait {
        until: Option<Duration>,
    },
    End(Exit),
}

#[derive(Debug)]
pub(super) struct Decisions {
    policy: Policy,
    children: Vec<Child>,
    /// The times of the restarts within the last period.
    restarts: VecDeque<Duration>,
    /// Whether all children have started once.
    has_started: bool,
    ending: Option<Exit>,
}

#[derive(Debug)]
struct Child {
    restart: Restart,
    /// The start of the running incarnation.
    running_since: Option<Duration>,
    must_stop: bool,
    /// The time of the next start.
    due: Option<Duration>,
    starts: u32,
    /// The previous delay, or zero after a reset.
    delay: Duration,
}

impl Decisions {
    pub(super) fn new(policy: Policy, children: impl Iterator<Item = Restart>) -> Self {
        let children = children.map(|restart| Child {
            restart,
            running_since: None,
            must_stop: false,
            due: Some(Duration::ZERO),
            starts: 0,
            delay: Duration::ZERO,
        });
        let (children, restarts) = (children.collect(), VecDeque::new());
        Self { policy, children, restarts, has_started: false, ending: None }
    }

    /// Returns the next step, and assumes that it succeeds. Children stop in reverse order before any starts.
    pub(super) fn next(&mut self, now: Duration) -> Step {
        if let Some(child) = self.children.iter().rposition(|it| it.must_stop) {
            (self.children[child].must_stop, self.children[child].running_since) = (false, None);
            return Step::Stop { child };
        }
        if let Some(exit) = &self.ending {
            return Step::End(exit.clone());
        }
        let is_due = |child: &Child| child.due.is_some_and(|due| due <= now);
        let Some(position) = self.children.iter().position(is_due) else {
            self.has_started = true;
            return Step::Wait { until: self.children.iter().filter_map(|it| it.due).min() };
        };
        let child = &mut self.children[position];
        assert!(child.running_since.is_none(), "child {position} is running");
        let restarts = child.starts;
        (child.due, child.running_since) = (None, Some(now));
        child.starts = restarts.saturating_add(1);
        Step::Start { child: position, restarts }
    }

    /// Handles a child that has ended before it was ready. Only a restart is tried again.
    pub(super) fn start_failed(&mut self, child: usize, now: Duration) {
        self.children[child].running_since = None;
        if self.has_started {
            self.restart(child, now);
        } else {
            self.end(Exit::Failed("a child has failed to start".into()));
        }
    }

    /// Handles the exit of a child that the supervisor has not stopped.
    pub(super) fn exited(&mut self, position: usize, exit: &Exit, now: Duration) {
        let child = &mut self.children[position];
        let since = child.running_since.take().expect("only a running child ends");
        if now.saturating_sub(since) >= self.policy.backoff.max {
            child.delay = Duration::ZERO;
        }
        let is_restarted = match child.restart {
            Restart::Permanent => true,
            Restart::Transient => matches!(exit, Exit::Failed(_) | Exit::Killed),
            Restart::Temporary => false,
        };
        if is_restarted {
            self.restart(position, now);
        }
    }

    /// Stops all children, and then the supervisor.
    pub(super) fn end(&mut self, exit: Exit) {
        self.ending = Some(exit);
        for child in &mut self.children {
            child.must_stop = child.running_since.is_some();
        }
    }

    fn restart(&mut self, position: usize, now: Duration) {
        let Policy { strategy, intensity, backoff } = self.policy;
        self.restarts.retain(|time| now.saturating_sub(*time) <= intensity.period);
        self.restarts.push_back(now);
        if self.restarts.len() > intensity.restarts_max {
            return self.end(Exit::Escalated);
        }
        let delay = &mut self.children[position].delay;
        *delay = delay.saturating_mul(2).max(backoff.first).min(backoff.max);
        let due = now.saturating_add(*delay);
        let group = match strategy {
            Strategy::OneForOne => position..position + 1,
            Strategy::OneForAll => 0..self.children.len(),
            Strategy::RestForOne => position..self.children.len(),
        };
        for child in &mut self.children[group] {
            child.must_stop = child.running_since.is_some();
            child.due = (child.restart != Restart::Temporary).then_some(due);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Restart::{Permanent, Temporary, Transient};

    const fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    /// Returns a supervisor that has started its children. It tolerates three restarts in 10 seconds.
    fn started(strategy: Strategy, backoff_max: u64, children: &[Restart]) -> Decisions {
        let intensity = Intensity { restarts_max: 3, period: seconds(10) };
        let backoff = Backoff { first: seconds(4), max: seconds(backoff_max) };
        let policy = Policy { strategy, intensity, backoff };
        let mut decisions = Decisions::new(policy, children.iter().copied());
        steps(&mut decisions, 0);
        decisions
    }

    /// Returns the steps up to the next wait, such as `-2 +1 +2`.
    fn steps(decisions: &mut Decisions, now: u64) -> String {
        let mut words = Vec::new();
        let last = loop {
            match decisions.next(seconds(now)) {
                Step::Start { child, .. } => words.push(format!("+{child}")),
                Step::Stop { child } => words.push(format!("-{child}")),
                Step::Wait { until } => break until.map(|it| format!("until {}", it.as_secs())),
                Step::End(exit) => break Some(exit.to_string()),
            }
        };
        words.extend(last);
        words.join(" ")
    }

    fn kill(decisions: &mut Decisions, child: usize, now: u64) -> String {
        decisions.exited(child, &Exit::Killed, seconds(now));
        steps(decisions, now)
    }

    #[test]
    fn strategies_stop_in_reverse_order_and_omit_temporary_children() {
        for (strategy, expected) in [
            (Strategy::OneForOne, "+1"),
            (Strategy::OneForAll, "-3 -2 -0 +0 +1 +3"),
            (Strategy::RestForOne, "-3 -2 +1 +3"),
        ] {
            let mut decisions = started(strategy, 0, &[Permanent, Permanent, Temporary, Transient]);
            assert_eq!(kill(&mut decisions, 1, 0), expected, "{strategy:?}");
        }
    }

    #[test]
    fn the_restart_type_selects_the_exits_that_cause_a_restart() {
        let exits =
            [Exit::Normal, Exit::Shutdown, Exit::Escalated, Exit::Killed, Exit::Failed("".into())];
        for (restart, first) in [(Permanent, 0), (Transient, 3), (Temporary, 5)] {
            for (index, exit) in exits.iter().enumerate() {
                let mut decisions = started(Strategy::OneForOne, 0, &[restart]);
                decisions.exited(0, exit, seconds(0));
                let expected = if index >= first { "+0" } else { "" };
                assert_eq!(steps(&mut decisions, 0), expected, "{restart:?} {exit:?}");
            }
        }
    }

    #[test]
    fn only_restarts_within_the_period_escalate() {
        let mut decisions = started(Strategy::OneForOne, 0, &[Permanent; 3]);
        for now in [0, 5, 10, 11] {
            assert_eq!(kill(&mut decisions, 1, now), "+1");
        }
        assert_eq!(kill(&mut decisions, 1, 15), "-2 -0 too many restarts");
    }

    #[test]
    fn the_backoff_doubles_up_to_its_maximum_and_is_reset() {
        let mut decisions = started(Strategy::OneForOne, 10, &[Permanent]);
        for (now, due) in [(0, 4), (4, 12), (12, 22), (31, 41), (51, 55)] {
            assert_eq!(kill(&mut decisions, 0, now), format!("until {due}"));
            assert_eq!(steps(&mut decisions, due - 1), format!("until {due}"));
            assert_eq!(steps(&mut decisions, due), "+0");
        }
    }

    #[test]
    fn a_backoff_delays_neither_other_children_nor_the_shutdown() {
        let mut decisions = started(Strategy::OneForOne, 60, &[Permanent; 3]);
        kill(&mut decisions, 0, 0);
        steps(&mut decisions, 4);
        assert_eq!(kill(&mut decisions, 0, 4), "until 12");
        assert_eq!(kill(&mut decisions, 1, 5), "until 9");
        assert_eq!(steps(&mut decisions, 9), "+1 until 12");
        decisions.end(Exit::Shutdown);
        assert_eq!(steps(&mut decisions, 12), "-2 -1 stopped");
    }
}
