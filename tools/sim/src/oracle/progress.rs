//! Checks liveness: after fault injection stops, everything recovers and serves requests again.
//!
//! A server that rejects every request would satisfy all safety properties. Each run therefore ends with a phase
//! without faults ([`Kind::FaultsStopped`]), in which the following must hold:
//!
//! - At least one probe runs, and every probe succeeds ([`Kind::Probed`]).
//! - The server starts. It may refuse to start only if essential files (the catalog or the node's identity) were
//!   silently corrupted. In that case nothing else is checked.
//! - If a producer session sends its first batch in this phase, none of its appends fails. An append may fail only if
//!   it is invalid, its log may have been deleted, or the process exited in the meantime. (An append may have no
//!   outcome because its client gave up; a separate probe checks that all clients finish.) An older producer session
//!   may have lost a batch to an earlier fault. Its producer then abandons later batches for that partition without
//!   sending them. An unsent append is therefore exempt if its client had already lost an append in that partition.
//!   After a disk replacement, a producer may also find that its log no longer exists, and give up.
//! - Every partition of every log that is known to exist is read to its end.
//!
//! A history without this phase is not a complete run and is not checked.

use std::collections::BTreeSet;

use super::evidence::{Append, Evidence, Window};
use super::{Violation, violation};
use crate::history::{CatalogRequest, Event, Kind, LogPartition, Outcome, Target};

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let Some(stopped) = faults_stopped(evidence) else { return Vec::new() };
    let mut violations = check_probes(evidence);
    let is_excused = |(event, entry): (usize, &Event)| {
        matches!(entry.kind, Kind::BootFailed { .. }) && needs_an_operator(evidence, event)
    };
    if evidence.numbered().skip(stopped).any(is_excused) {
        return violations;
    }
    unanswered(evidence, stopped, &mut violations);
    if violations.is_empty() {
        unread(evidence, stopped, &mut violations);
    }
    violations
}

fn faults_stopped(evidence: &Evidence<'_>) -> Option<usize> {
    evidence.numbered().position(|(_, entry)| entry.kind == Kind::FaultsStopped)
}

/// Checks that the servers start and that every probe succeeds.
pub(super) fn check_probes(evidence: &Evidence<'_>) -> Vec<Violation> {
    let Some(stopped) = faults_stopped(evidence) else { return Vec::new() };
    let mut violations = Vec::new();
    let mut tried = false;
    for (event, entry) in evidence.numbered().skip(stopped) {
        match &entry.kind {
            Kind::BootFailed { .. } if needs_an_operator(evidence, event) => return violations,
            Kind::BootFailed { reason } => {
                let what = format!("the server does not start: {reason}");
                violations.push(violation("progress", evidence, [stopped, event], what));
            }
            Kind::Probed { what, result } => {
                tried = true;
                if let Err(wrong) = result {
                    let what = format!("{what}: {wrong}");
                    violations.push(violation("progress", evidence, [stopped, event], what));
                }
            }
            _ => {}
        }
    }
    if !tried {
        let what = "nothing was tried after fault injection had stopped";
        violations.push(violation("progress", evidence, [stopped], what));
    }
    violations
}

/// Returns whether files that a server needs in order to start were silently corrupted.
fn needs_an_operator(evidence: &Evidence<'_>, event: usize) -> bool {
    let life = evidence.life_at(event);
    let span = life.map_or(Window { since: 0, until: event }, |life| evidence.span_of(life));
    evidence.numbered().take(event).any(|(at, entry)| {
        let needed =
            matches!(entry.kind, Kind::Corrupted { target: Target::Catalog | Target::Other, .. });
        needed && span.contains(at)
    })
}

/// Returns whether the catalog was silently corrupted during a disk lifetime.
fn is_catalog_corrupted(evidence: &Evidence<'_>, life: usize) -> bool {
    let mut events = evidence.of_life(life);
    events.any(|(_, entry)| matches!(entry.kind, Kind::Corrupted { target: Target::Catalog, .. }))
}

/// Reports appends that were not acknowledged although no fault explains their failure.
fn unanswered(evidence: &Evidence<'_>, stopped: usize, violations: &mut Vec<Violation>) {
    if is_catalog_corrupted(evidence, evidence.lives() - 1) {
        return; // The corruption may have destroyed the catalog's last entries, and a log with them.
    }
    if evidence.lives() > 1 {
        return; // After a disk replacement, a producer may still use the id of a lost log, and a new log may have the same id.
    }
    let ends = evidence.ends();
    let sessions = |append: &Append<'_>| -> Vec<u64> {
        append.sent.iter().filter_map(|sent| sent.session.map(|session| session.id)).collect()
    };
    let earlier = evidence.appends.iter().filter(|append| append.begun < stopped);
    let old: BTreeSet<u64> = earlier.clone().flat_map(sessions).collect();
    let lost: BTreeSet<(LogPartition, u32)> = earlier
        .filter(|append| append.idempotent && append.acked().is_none())
        .filter_map(|append| Some((append.place, append.client()?)))
        .collect();
    let given_up = |append: &Append<'_>| {
        append.sent.is_empty()
            && append.client().is_some_and(|client| lost.contains(&(append.place, client)))
    };
    for (at, append) in evidence.appends.iter().enumerate() {
        let of_old = sessions(append).iter().any(|session| old.contains(session));
        if append.begun < stopped || !append.idempotent || of_old || given_up(append) {
            continue;
        }
        let (end, wrong) = match append.end {
            Some((end, Outcome::Refused(refusal))) => (end, (200..300).contains(&refusal.code)),
            Some((end, Outcome::Unknown)) => (end, false),
            Some((_, Outcome::Acked { .. })) | None => continue,
        };
        let window = Window { since: append.begun, until: end };
        let ended = ends.iter().any(|(event, _)| window.contains(*event));
        if !wrong && !ended && !may_be_deleted(evidence, append.place.log, end) {
            let what = format!(
                "{} was not acknowledged in partition {}, although fault injection had stopped",
                evidence.name(at),
                append.place
            );
            violations.push(violation("progress", evidence, [append.begun, end], what));
        }
    }
}

/// Returns whether a log may no longer exist at `event`: its name is unknown, or a client requested its deletion.
fn may_be_deleted(evidence: &Evidence<'_>, log: u64, event: usize) -> bool {
    let Some(life) = evidence.life_at(event) else { return true };
    let Some(name) = evidence.logs.name((life, log)) else { return true };
    evidence.logs.requests.iter().any(|ask| {
        let deletes = matches!(ask.what, CatalogRequest::Delete { .. }) && !ask.is_refused();
        let it = ask.done().is_none_or(|(_, done)| done == log);
        deletes && it && ask.requested_at < event && ask.what.name() == name
    })
}

/// Reports partitions that were not read to their end.
fn unread(evidence: &Evidence<'_>, stopped: usize, violations: &mut Vec<Violation>) {
    let last = evidence.events().len();
    let life = evidence.lives() - 1;
    if is_catalog_corrupted(evidence, life) || evidence.span_of(life).since > stopped {
        return;
    }
    let read: BTreeSet<LogPartition> = evidence
        .partitions
        .iter()
        .filter(|((of, _), partition)| {
            *of == life && partition.final_reads.iter().any(|at| *at > stopped)
        })
        .map(|((_, place), _)| *place)
        .collect();
    for ((of, log), name) in evidence.logs.all() {
        let settings = evidence.logs.settings((of, log)).filter(|_| of == life);
        let Some(settings) = settings.filter(|_| !may_be_deleted(evidence, log, last)) else {
            continue;
        };
        for partition in (0..settings.partitions).map(|partition| LogPartition { log, partition }) {
            if !read.contains(&partition) {
                let what = format!("partition {partition} of {name} was not read to its end");
                violations.push(violation("progress", evidence, [stopped], what));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::history::{CatalogRequest, CatalogResponse, Kind, ProcessExit, Target};
    use crate::oracle::history_builder::HistoryBuilder;

    /// Returns a test history in which fault injection has stopped and everything works.
    fn calm() -> HistoryBuilder {
        let mut story = HistoryBuilder::new();
        let append = story.wrote(2, 0);
        story.push(Kind::FaultsStopped);
        story.end(ProcessExit::Stopped);
        story.push(Kind::Booted { shards: 1, lines: Vec::new() });
        story.probe(Ok(()));
        story.final_read(&[(append, 0)]);
        story
    }

    #[test]
    fn everything_that_works_is_clean() {
        let mut story = calm();
        story.assert_clean();
        story.wrote(2, 2);
        story.assert_clean();
    }

    #[test]
    fn a_probe_that_fails_is_a_violation() {
        let mut story = calm();
        story.probe(Err("the node does not respond".to_owned()));
        story.assert_violation("progress", "the node does not respond");
    }

    #[test]
    fn a_run_that_tries_nothing_is_a_violation() {
        let mut story = HistoryBuilder::new();
        story.push(Kind::FaultsStopped);
        story.assert_violation("progress", "nothing was tried");
        story.assert_no_other_violations("progress");
    }

    #[test]
    fn a_server_that_does_not_start_is_a_violation() {
        let mut story = calm();
        story.push(Kind::BootFailed { reason: "the lock is taken".to_owned() });
        story.assert_violation("progress", "does not start: the lock is taken");
    }

    #[test]
    fn a_server_may_refuse_to_start_with_a_damaged_catalog() {
        let mut story = HistoryBuilder::new();
        story.push(Kind::Corrupted { target: Target::Catalog, fault: "bit rot" });
        story.push(Kind::FaultsStopped);
        story.push(Kind::BootFailed { reason: "the catalog is damaged".to_owned() });
        story.probe(Err("it does not start".to_owned()));
        story.assert_clean();
    }

    #[test]
    fn an_append_that_is_not_acknowledged_is_a_violation() {
        for end in [HistoryBuilder::unknown, |story: &mut HistoryBuilder, append| {
            story.refused(append, 500);
        }] {
            let mut story = calm();
            let append = story.append(1);
            end(&mut story, append);
            story.assert_violation("progress", "was not acknowledged");
        }
        let mut story = calm();
        story.append(1);
        story.assert_clean();
    }

    #[test]
    fn an_append_may_fail_if_it_is_wrong_or_its_log_is_gone_or_the_process_ends() {
        let mut story = calm();
        let wrong = story.append(1);
        story.refused(wrong, 207);
        let cut_off = story.append(1);
        story.end(ProcessExit::Process);
        story.unknown(cut_off);
        let gone = story.append(1);
        story.catalog_request(
            CatalogRequest::Delete { name: "log".to_owned() },
            CatalogResponse::Unknown,
        );
        story.refused(gone, 300);
        story.assert_clean();
        let mut story = calm();
        story.push(Kind::Corrupted { target: Target::Catalog, fault: "lost write" });
        let of_a_lost_log = story.append(1);
        story.refused(of_a_lost_log, 0);
        story.assert_clean();
        let mut story = calm();
        story.wipe();
        story.create();
        let of_the_old_disk = story.append(1);
        story.refused(of_the_old_disk, 0);
        story.assert_clean();
    }

    #[test]
    fn a_read_before_faults_have_stopped_is_none() {
        let mut story = HistoryBuilder::new();
        let append = story.wrote(2, 0);
        story.final_read(&[(append, 0)]);
        story.push(Kind::FaultsStopped);
        story.probe(Ok(()));
        story.assert_violation("progress", "partition 7/0 of log was not read");
        // A log does not have to be read if its disk was wiped or if the corrupt catalog may have lost it.
        let mut damaged = story.clone();
        damaged.push(Kind::Corrupted { target: Target::Catalog, fault: "bit rot" });
        damaged.assert_clean();
        story.wipe();
        story.create();
        story.assert_clean();
    }

    #[test]
    fn an_older_session_may_have_lost_something() {
        for before in [false, true] {
            let mut story = HistoryBuilder::new();
            let other = story.begun(1);
            story.sent_in(other, if before { 5 } else { 6 }, 0);
            story.push(Kind::FaultsStopped);
            let append = story.begun(1);
            story.sent_in(append, 5, 1);
            story.unknown(append);
            story.probe(Ok(()));
            story.final_read(&[]);
            let complaints = story.violation_messages("progress");
            assert_eq!(complaints.is_empty(), before, "{complaints:?}");
        }
    }

    #[test]
    fn a_producer_that_has_lost_something_may_give_up_what_follows_without_sending_it() {
        for (before, after, clean) in [(1, 1, true), (1, 2, false), (2, 1, false)] {
            let mut story = HistoryBuilder::new();
            for client in 1..=2 {
                let append = story.begun_by(client, 1);
                story.sent(append);
                if client == before {
                    story.unknown(append);
                } else {
                    story.acked(append, 0);
                }
            }
            story.push(Kind::FaultsStopped);
            let given_up = story.begun_by(after, 1);
            story.refused(given_up, 0);
            let other = story.begun_by(3 - before, 1);
            story.sent(other);
            story.acked(other, 1);
            story.probe(Ok(()));
            story.final_read(&[]);
            let complaints = story.violation_messages("progress");
            assert_eq!(complaints.is_empty(), clean, "{before} {after}: {complaints:?}");
        }
        // An append that the producer does send must still be acknowledged.
        let mut story = HistoryBuilder::new();
        let lost = story.append(1);
        story.unknown(lost);
        story.push(Kind::FaultsStopped);
        let sent = story.append(1);
        story.refused(sent, 0);
        story.probe(Ok(()));
        story.final_read(&[]);
        assert_eq!(story.violation_messages("progress").len(), 1);
    }

    #[test]
    fn a_partition_that_nobody_reads_is_a_violation() {
        let mut story = calm();
        story.create_as("other", 8);
        story.assert_violation("progress", "partition 8/0 of other was not read");
    }
}
