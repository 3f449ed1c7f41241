//! Decides whether a run is valid, as a pure function of its measurements.

use pyralog_formats::quantity::{nanoseconds, ns_human, to_f64};

use crate::limits::{KEPT_UP_MIN, LATENESS_MAX, THREAD_BUSY_MAX};
use crate::result::{Latency, Totals};

/// The kind of load that a run puts on the server.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum LoadKind {
    /// No load: the run observes an idle server.
    Idle,
    /// A closed loop, in which each request waits for an earlier one.
    Closed,
    /// A search, which raises the scheduled rate until the server cannot keep up. Falling behind is therefore expected,
    /// and does not invalidate the run.
    RateSearch,
    /// An open loop with a fixed schedule.
    Scheduled,
}

/// The measurements that determine whether a run is valid.
pub(super) struct ValidityInputs<'a> {
    pub(super) load_kind: LoadKind,
    /// The lateness that the load generator itself caused.
    pub(super) lateness: Latency,
    /// The workload's primary latency.
    pub(super) latency: Latency,
    pub(super) totals: &'a Totals,
    pub(super) busiest_thread: f64,
    pub(super) server_ended: bool,
}

/// The validity of a run.
#[derive(Debug, Eq, PartialEq)]
pub(super) enum Verdict {
    Valid,
    Invalid(String),
}

const GENERATOR_REMEDY: &str = "use more CPUs for the load (--load-cpus), larger arrivals (--per-arrival), a lower rate, or \
     --driver frames";

/// Returns whether a run is invalid because the load generator could not keep its schedule.
pub(crate) fn blames_generator(reason: &str) -> bool {
    reason.ends_with(GENERATOR_REMEDY)
}

/// Checks whether a run is valid. If it is not, returns the first reason that applies.
pub(super) fn check_validity(facts: &ValidityInputs) -> Verdict {
    let invalid = |why: String| Verdict::Invalid(why);
    if facts.server_ended {
        return invalid("the server exited during the run: see its log".to_owned());
    }
    if facts.load_kind != LoadKind::Idle && facts.totals.records == 0 {
        let names: Vec<&str> = facts.totals.errors.keys().map(String::as_str).collect();
        let why =
            if names.is_empty() { "no response was received".to_owned() } else { names.join(", ") };
        return invalid(format!("not one record completed: {why}"));
    }
    if facts.load_kind != LoadKind::Scheduled {
        return Verdict::Valid;
    }
    let saturated = facts.busiest_thread > THREAD_BUSY_MAX;
    let done = to_f64(facts.totals.records);
    let offered = to_f64(facts.totals.offered_records);
    if saturated && done < offered * KEPT_UP_MIN {
        return invalid(format!(
            "the generator fell behind its schedule ({:.0} % completed) with a thread at {:.0} % \
             CPU, so the result may reflect the generator and not the server: {GENERATOR_REMEDY}",
            100.0 * done / offered,
            100.0 * facts.busiest_thread
        ));
    }
    let allowed_ns = nanoseconds(LATENESS_MAX).max(facts.latency.at(0.5) / 10);
    let late_ns = facts.lateness.at(0.99);
    if late_ns > allowed_ns {
        return invalid(format!(
            "the load generator itself sent records late (p99 {}, allowed {}), so the result may \
             reflect the generator and not the server: {GENERATOR_REMEDY}",
            ns_human(to_f64(late_ns)),
            ns_human(to_f64(allowed_ns))
        ));
    }
    Verdict::Valid
}

#[cfg(test)]
mod tests {
    use super::*;

    fn latency(ns: u64) -> Latency {
        Latency { count: 1, min: ns, max: ns, mean: 0.0, buckets: vec![(ns, 1)] }
    }

    fn sound(totals: &Totals) -> ValidityInputs<'_> {
        ValidityInputs {
            load_kind: LoadKind::Scheduled,
            lateness: latency(100_000),
            latency: latency(1_000_000),
            totals,
            busiest_thread: 0.5,
            server_ended: false,
        }
    }

    fn totals(offered_records: u64, records: u64) -> Totals {
        Totals { offered_records, records, ..Totals::default() }
    }

    fn refused(facts: &ValidityInputs) -> String {
        match check_validity(facts) {
            Verdict::Valid => String::new(),
            Verdict::Invalid(why) => why,
        }
    }

    #[test]
    fn a_generator_that_kept_its_schedule_is_believed() {
        let totals = totals(1000, 1000);
        assert_eq!(check_validity(&sound(&totals)), Verdict::Valid);
        // A delay that the server caused does not count as lateness of the generator.
        let slow = super::tests::totals(1000, 100);
        assert_eq!(check_validity(&sound(&slow)), Verdict::Valid);
    }

    #[test]
    fn a_generator_that_was_late_by_its_own_fault_is_not() {
        let totals = totals(1000, 1000);
        let late = ValidityInputs { lateness: latency(2_000_000), ..sound(&totals) };
        assert!(refused(&late).contains("--load-cpus"), "{}", refused(&late));
        assert!(blames_generator(&refused(&late)));
        let closed = ValidityInputs {
            load_kind: LoadKind::Closed,
            lateness: latency(2_000_000),
            ..sound(&totals)
        };
        assert_eq!(check_validity(&closed), Verdict::Valid);
        let slow_anyway = ValidityInputs { latency: latency(100_000_000), ..late };
        assert_eq!(check_validity(&slow_anyway), Verdict::Valid);
    }

    #[test]
    fn a_saturated_generator_that_fell_behind_is_not() {
        let totals = totals(1000, 900);
        let saturated = ValidityInputs { busiest_thread: 0.99, ..sound(&totals) };
        assert!(refused(&saturated).contains("fell behind"), "{}", refused(&saturated));
        let searched = ValidityInputs { load_kind: LoadKind::RateSearch, ..saturated };
        assert_eq!(check_validity(&searched), Verdict::Valid);
    }

    #[test]
    fn a_server_that_ended_or_did_nothing_is_no_result() {
        let (none, some) = (totals(10, 0), totals(10, 10));
        assert!(refused(&sound(&none)).contains("not one record"));
        let ended = ValidityInputs { server_ended: true, ..sound(&some) };
        assert!(refused(&ended).contains("exited during the run"));
        let idle = ValidityInputs { load_kind: LoadKind::Idle, ..sound(&none) };
        assert_eq!(check_validity(&idle), Verdict::Valid);
    }
}
