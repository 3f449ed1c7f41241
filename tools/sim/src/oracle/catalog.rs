//! Checks that created logs persist, deleted logs stay deleted, and no log id is allocated twice.
//!
//! A catalog change is acknowledged only after it is on stable storage and applied on every core
//! (`shard::catalog::changes`). Therefore:
//!
//! - A log that is known to exist is found by name and by id, across all restarts, until a client requests its
//!   deletion. Until its creation is acknowledged, some cores may find it while others do not.
//! - A log whose deletion was acknowledged is never found again, and serves neither appends nor reads.
//! - A log exists only if a client requested its creation. A creation fails with a name conflict only if a log of that
//!   name may exist.
//! - Log ids are allocated in ascending order, belong to one name each, and are never reused.
//!
//! A request without a response may have been executed, or may be executed later. A new disk starts a new catalog. This
//! oracle checks nothing after silent corruption of the catalog's files. After such corruption the server must refuse
//! to start, and the `progress` oracle handles that case. The exception is corruption at the very end of the
//! catalog, which the server cannot detect.
//!
//! The check is exact, with one exception: it assumes that a deletion without a response can take effect at any later
//! time.

use std::collections::{BTreeMap, BTreeSet};

use pyralog_client::is_internal;

use super::evidence::{Append, CatalogCall, Evidence, Window};
use super::{Violation, violation};
use crate::history::{
    CatalogRequest, CatalogResponse, Kind, LogPartition, Mark, Outcome, ProcessExit, Target,
};

/// The error code for a log that does not exist.
const UNKNOWN_LOG: u16 = 300;
/// The error code for a partition that does not exist.
const UNKNOWN_PARTITION: u16 = 301;
/// The error code for a log name that is already in use.
const LOG_EXISTS: u16 = 302;

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    // Group the appends by the disk lifetime in which they ended.
    let mut ended = vec![Vec::new(); evidence.lives()];
    for append in &evidence.appends {
        if let Some(life) = append.end.and_then(|(end, _)| evidence.life_at(end)) {
            ended[life].push(append);
        }
    }
    for (life, ended) in ended.iter().enumerate() {
        let mut judge = CatalogChecker::of(evidence, life);
        judge.ids();
        judge.observations();
        judge.appends(ended);
        violations.append(&mut judge.violations);
    }
    violations
}

/// A log within one disk lifetime.
#[derive(Debug)]
struct Log<'h> {
    name: &'h str,
    /// The first event that proves that the log existed.
    first_seen: usize,
    /// The event that acknowledged the log's deletion.
    deleted: Option<usize>,
}

struct CatalogChecker<'a, 'h> {
    evidence: &'a Evidence<'h>,
    lifetime: usize,
    logs: BTreeMap<u64, Log<'h>>,
    ids: BTreeMap<&'h str, BTreeSet<u64>>,
    /// The requests of this disk lifetime that were not rejected, by log name.
    requests: BTreeMap<&'h str, Vec<&'a CatalogCall<'h>>>,
    /// The first event that corrupted the catalog's files, or `usize::MAX` if none did.
    corrupted_at: usize,
    violations: Vec<Violation>,
}

impl<'a, 'h> CatalogChecker<'a, 'h> {
    fn of(evidence: &'a Evidence<'h>, lifetime: usize) -> Self {
        let struck = evidence.of_life(lifetime).find(|(_, entry)| {
            matches!(entry.kind, Kind::Corrupted { target: Target::Catalog, .. })
        });
        let struck = struck.map(|(event, _)| event);
        let mut judge = Self {
            evidence,
            lifetime,
            logs: BTreeMap::new(),
            ids: BTreeMap::new(),
            requests: BTreeMap::new(),
            corrupted_at: struck.unwrap_or(usize::MAX),
            violations: Vec::new(),
        };
        for ask in evidence.logs.requests.iter().filter(|ask| !ask.is_refused()) {
            if evidence.lives_of(ask.window(evidence)).contains(&lifetime) {
                judge.requests.entry(ask.what.name()).or_default().push(ask);
            }
        }
        judge.collect_logs();
        judge
    }

    /// Collects every log that is known to have existed. Ignores the responses that follow a corruption of the catalog,
    /// because they may refer to other logs with the same ids.
    fn collect_logs(&mut self) {
        let struck = self.corrupted_at;
        let told = self.evidence.of_life(self.lifetime).take_while(|(event, _)| *event < struck);
        for (event, entry) in told {
            match &entry.kind {
                Kind::CatalogSeen { begun, present, .. } => {
                    let window = Window { since: begun.0, until: event };
                    if self.evidence.life_of(window) == Some(self.lifetime) {
                        for (name, id) in present {
                            self.exists(*id, name, event);
                        }
                    }
                }
                Kind::CatalogResponded { request, answer: CatalogResponse::Done { log } } => {
                    if let Some(ask) = self.evidence.logs.catalog_call(*request)
                        && self.evidence.life_of(ask.window(self.evidence)) == Some(self.lifetime)
                    {
                        self.exists(*log, ask.what.name(), event);
                        if let (CatalogRequest::Delete { .. }, Some(log)) =
                            (ask.what, self.logs.get_mut(log))
                        {
                            log.deleted.get_or_insert(event);
                        }
                    }
                }
                _ => {}
            }
        }
    }

    fn exists(&mut self, id: u64, name: &'h str, event: usize) {
        let log = self.logs.entry(id).or_insert(Log { name, first_seen: event, deleted: None });
        let (other, born) = (log.name, log.first_seen);
        self.ids.entry(name).or_default().insert(id);
        if other != name {
            let what = format!("log {id} is called {name}, and was called {other}");
            self.add_violation([born, event], what);
        }
    }

    fn add_violation(&mut self, events: impl IntoIterator<Item = usize>, what: String) {
        self.violations.push(violation("catalog", self.evidence, events, what));
    }

    /// Checks that log ids are allocated in ascending order, and only once.
    fn ids(&mut self) {
        let creations = self.evidence.logs.requests.iter().filter_map(|ask| {
            let certain = self.evidence.life_of(ask.window(self.evidence)) == Some(self.lifetime);
            let created = matches!(ask.what, CatalogRequest::Create { .. }) && certain;
            let (event, id) = ask.done().filter(|_| created)?;
            Some((ask.requested_at, event, id))
        });
        // Visit the creations in request order. Compare each one with the creations that were acknowledged before it
        // was requested.
        let mut creations: Vec<(usize, usize, u64)> = creations.collect();
        creations.sort_unstable();
        let mut answered = creations.clone();
        answered.sort_unstable_by_key(|(_, event, _)| *event);
        let (mut answered, mut highest) = (answered.into_iter().peekable(), None);
        let mut dealt: BTreeMap<u64, usize> = BTreeMap::new();
        for (asked, event, id) in creations {
            while let Some((_, event, id)) = answered.next_if(|(_, event, _)| *event < asked) {
                highest = highest.max(Some((id, event)));
            }
            if event > self.corrupted_at {
                continue;
            }
            if let Some((before, answer)) = highest.filter(|(before, _)| *before > id) {
                self.add_violation(
                    [answer, event],
                    format!("id {id} was allocated after id {before}"),
                );
            }
            if let Some(other) = dealt.insert(id, event) {
                self.add_violation([other, event], format!("id {id} was allocated twice"));
            }
        }
    }

    /// Checks the responses to catalog requests and reads.
    fn observations(&mut self) {
        for (event, entry) in self.evidence.of_life(self.lifetime) {
            if event > self.corrupted_at {
                break;
            }
            match &entry.kind {
                Kind::CatalogSeen { begun, names, present } => {
                    let window = self.evidence.answered(*begun, event);
                    self.seen(window, names.as_deref(), present);
                }
                Kind::CatalogResponded { request, answer } => {
                    if let Some(ask) = self.evidence.logs.catalog_call(*request) {
                        self.answered(ask, event, *answer);
                    }
                }
                Kind::Read(read) => {
                    self.served(self.evidence.answered(read.begun, event), read.place);
                }
                Kind::ReadRefused(refused) => {
                    let window = self.evidence.answered(refused.begun, event);
                    self.refused(window, refused.place, refused.refusal.code);
                }
                _ => {}
            }
        }
    }

    /// Checks the responses to appends.
    fn appends(&mut self, ended: &[&Append<'_>]) {
        for append in ended {
            let last = append.sent.last().map_or(append.begun, |sent| sent.event);
            match append.end {
                Some((event, _)) if event > self.corrupted_at => {}
                Some((event, Outcome::Acked { attempt, .. })) => {
                    let sent = append.window(attempt, event).since;
                    self.served(self.evidence.answered(Mark(sent), event), append.place);
                }
                Some((event, Outcome::Refused(refusal))) => {
                    let window = self.evidence.answered(Mark(last + 1), event);
                    self.refused(window, append.place, refusal.code);
                }
                Some((_, Outcome::Unknown)) | None => {}
            }
        }
    }

    fn is_ours(&self, window: Window) -> bool {
        self.evidence.life_of(window) == Some(self.lifetime)
    }

    fn seen(&mut self, window: Window, names: Option<&[String]>, present: &'h [(String, u64)]) {
        if !self.is_ours(window) {
            return;
        }
        let found: BTreeMap<&str, u64> = present.iter().map(|(name, id)| (&**name, *id)).collect();
        let all: Vec<&str> = match names {
            Some(names) => names.iter().map(|name| &**name).collect(),
            None => self.ids.keys().copied().collect(),
        };
        for name in all {
            self.absent(window, name, found.get(name).copied());
        }
        for (name, id) in present {
            self.present(window, name, *id);
        }
    }

    /// Checks a response that showed the log `found` under `name`, or no such log if `found` is `None`. Reports a
    /// violation if a different log with that name had to exist.
    fn absent(&mut self, window: Window, name: &str, found: Option<u64>) {
        let ids = self.ids.get(name).into_iter().flatten().copied();
        let missing: Vec<u64> = ids.filter(|id| Some(*id) != found).collect();
        for id in missing {
            if self.is_known_to_all(window, id)
                && let Some(born) = self.must_exist(window, id)
            {
                self.add_violation(
                    [born, window.until],
                    format!("log {name} (id {id}) is gone, but no client deleted it"),
                );
            }
        }
    }

    /// Returns the event that proves that a log exists throughout `window`, or `None` if the log may be absent.
    fn must_exist(&self, window: Window, id: u64) -> Option<usize> {
        let log = self.logs.get(&id)?;
        let may_go = |ask: &&CatalogCall<'h>| {
            let deletes = matches!(ask.what, CatalogRequest::Delete { .. });
            let it = ask.done().is_none_or(|(_, done)| done == id);
            deletes && it && ask.requested_at < window.until
        };
        let mut asks = self.requests.get(log.name).into_iter().flatten().copied();
        (log.first_seen < window.since && !asks.any(|ask| may_go(&ask))).then_some(log.first_seen)
    }

    /// Returns whether every core has the log throughout `window`. Cores learn of a new log one at a time. All of them
    /// have it once its creation is acknowledged, or once a restarted process has loaded it from the catalog.
    fn is_known_to_all(&self, window: Window, id: u64) -> bool {
        let Some(log) = self.logs.get(&id) else { return false };
        let mut creations = self.requests.get(log.name).into_iter().flatten();
        let acknowledged = creations.any(|ask| {
            let creates = matches!(ask.what, CatalogRequest::Create { .. });
            creates && ask.done().is_some_and(|(at, done)| done == id && at < window.since)
        });
        let ended = |(at, _): &(usize, ProcessExit)| (log.first_seen..window.since).contains(at);
        acknowledged || self.evidence.ends().iter().any(ended)
    }

    fn present(&mut self, window: Window, name: &str, id: u64) {
        if let Some(event) = self.is_deleted(window, id) {
            self.add_violation(
                [event, window.until],
                format!("log {name} (id {id}) is listed, but was deleted earlier"),
            );
        }
        let created = |ask: &&CatalogCall<'h>| {
            let creates = matches!(ask.what, CatalogRequest::Create { .. });
            let it = ask.done().is_none_or(|(_, done)| done == id);
            creates && it && ask.requested_at < window.until
        };
        let mut asks = self.requests.get(name).into_iter().flatten().copied();
        if !asks.any(|ask| created(&ask)) && !is_internal(name) {
            let what = format!("log {name} (id {id}) exists, but no client requested its creation");
            self.add_violation([window.until], what);
        }
    }

    /// Returns the event that acknowledged the deletion of a log, if that event precedes `window`.
    fn is_deleted(&self, window: Window, id: u64) -> Option<usize> {
        self.logs.get(&id)?.deleted.filter(|event| *event < window.since)
    }

    fn answered(&mut self, ask: &CatalogCall<'h>, event: usize, answer: CatalogResponse) {
        let window = Window { since: ask.requested_at + 1, until: event };
        if !self.is_ours(window) {
            return;
        }
        match (answer, ask.what) {
            (CatalogResponse::Refused(refusal), CatalogRequest::Create { name, .. })
                if refusal.code == LOG_EXISTS && !self.may_exist(window, name) =>
            {
                let what =
                    format!("the name {name} was refused as taken, but no such log can exist");
                self.add_violation([ask.requested_at, event], what);
            }
            (
                CatalogResponse::Refused(refusal),
                CatalogRequest::Alter { name, .. } | CatalogRequest::Delete { name },
            ) if refusal.code == UNKNOWN_LOG => {
                self.absent(window, name, None);
            }
            (
                CatalogResponse::Done { log },
                CatalogRequest::Alter { .. } | CatalogRequest::Delete { .. },
            ) => {
                if let Some(deleted) = self.is_deleted(window, log) {
                    self.add_violation(
                        [deleted, event],
                        format!("log {log} was changed, but was deleted earlier"),
                    );
                }
            }
            _ => {}
        }
    }

    /// Returns whether a log with this name may exist at some moment of `window`.
    fn may_exist(&self, window: Window, name: &str) -> bool {
        let mut asks = self.requests.get(name).into_iter().flatten();
        asks.any(|ask| {
            let creates = matches!(ask.what, CatalogRequest::Create { .. });
            let gone = ask.done().is_some_and(|(_, id)| self.is_deleted(window, id).is_some());
            creates && !gone && ask.requested_at < window.until
        })
    }

    /// Checks that a partition that served a request does not belong to a deleted log.
    fn served(&mut self, window: Window, place: LogPartition) {
        if self.is_ours(window)
            && let Some(deleted) = self.is_deleted(window, place.log)
        {
            self.add_violation(
                [deleted, window.until],
                format!("{place} served a request, but was deleted earlier"),
            );
        }
    }

    /// Checks an error that reported a log or a partition as unknown.
    fn refused(&mut self, window: Window, place: LogPartition, code: u16) {
        if !self.is_ours(window) {
            return;
        }
        if code == UNKNOWN_LOG
            && self.is_known_to_all(window, place.log)
            && let Some(born) = self.must_exist(window, place.log)
        {
            self.add_violation(
                [born, window.until],
                format!("log {} was reported as unknown, but must exist", place.log),
            );
        }
        let settings = self.evidence.logs.settings((self.lifetime, place.log));
        if code == UNKNOWN_PARTITION
            && let Some(settings) = settings.filter(|known| place.partition < known.partitions)
        {
            let what = format!(
                "{place} was reported as unknown, but its log has {} partitions",
                settings.partitions
            );
            self.add_violation([window.until], what);
        }
    }
}

#[cfg(test)]
mod tests;
