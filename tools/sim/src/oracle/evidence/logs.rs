//! Tracks the logs of a history, and the settings that each may have had at any time.
//!
//! A change takes effect at some moment between its request and its response. A change without a response takes effect
//! at any time after its request, or never. Every lookup therefore considers the set of settings that are possible
//! within a window.

use std::collections::BTreeMap;

use super::{Evidence, Window};
use crate::history::{
    CatalogRequest, CatalogResponse, Kind, Level, Lifecycle, LogChanges, LogSettings, Storage,
};

/// A catalog request with its response, if any.
#[derive(Clone, Debug)]
pub(in crate::oracle) struct CatalogCall<'h> {
    pub(in crate::oracle) requested_at: usize,
    pub(in crate::oracle) what: &'h CatalogRequest,
    pub(in crate::oracle) answer: Option<(usize, CatalogResponse)>,
}

impl CatalogCall<'_> {
    /// Returns whether the request was rejected, and so was not executed.
    pub(in crate::oracle) const fn is_refused(&self) -> bool {
        matches!(self.answer, Some((_, CatalogResponse::Refused(_))))
    }

    /// Returns the acknowledging event and the id of the affected log, if the request succeeded.
    pub(in crate::oracle) const fn done(&self) -> Option<(usize, u64)> {
        match self.answer {
            Some((event, CatalogResponse::Done { log })) => Some((event, log)),
            _ => None,
        }
    }

    /// Returns the window in which the request may have been executed. If the outcome is unknown, the window extends to
    /// the end of the history.
    pub(in crate::oracle) fn window(&self, evidence: &Evidence<'_>) -> Window {
        let answered = self.answer.filter(|(_, answer)| *answer != CatalogResponse::Unknown);
        let until = answered.map_or(evidence.events().len(), |(event, _)| event);
        Window { since: self.requested_at + 1, until }
    }
}

/// A change to one setting.
#[derive(Clone, Copy, Debug)]
struct Change<T> {
    requested_at: usize,
    /// The event that acknowledged the change. The change has certainly taken effect by then.
    done: Option<usize>,
    value: T,
}

/// The initial value of a setting and all changes to it.
#[derive(Clone, Debug)]
struct Setting<T> {
    first: T,
    changes: Vec<Change<T>>,
}

impl<T: Copy + Ord> Setting<T> {
    fn new(first: T) -> Self {
        Self { first, changes: Vec::new() }
    }

    fn note(&mut self, requested_at: usize, done: Option<usize>, value: Option<T>) {
        self.changes.extend(value.map(|value| Change { requested_at, done, value }));
    }

    /// Returns every value that the setting may have within `window`. The result is never empty.
    fn values(&self, window: Window) -> impl Iterator<Item = T> {
        let settled = |change: &&Change<T>| change.done.is_some_and(|done| done < window.since);
        // Among the changes that completed before the window, the one that was executed last is in effect. The order of
        // two changes is known only if one was requested after the other was acknowledged.
        let newest = self.changes.iter().filter(settled).map(|change| change.requested_at).max();
        let first = newest.is_none().then_some(self.first);
        let rest = self.changes.iter().filter(move |change| {
            let before = change.requested_at < window.until;
            let replaced = change.done.zip(newest).is_some_and(|(done, newest)| done < newest);
            before && !replaced
        });
        first.into_iter().chain(rest.map(|change| change.value))
    }
}

/// The settings of a log over time.
#[derive(Clone, Debug)]
struct KnownLog<'h> {
    name: &'h str,
    settings: Option<LogSettings>,
    level: Setting<Level>,
    memory_bytes_max: Setting<u64>,
    ttl_ms: Setting<u64>,
    retention_ms: Setting<u64>,
    retention_bytes: Setting<u64>,
    is_compacted: Setting<bool>,
    lag_ms: Setting<u64>,
    tombstone_ms: Setting<u64>,
}

/// The most aggressive retention and compaction settings that a log may have within a window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::oracle) struct LifecycleBounds {
    /// The shortest retention time in milliseconds, if any is set.
    pub(in crate::oracle) retention_ms: Option<u64>,
    /// The smallest retention size in bytes, if any is set.
    pub(in crate::oracle) retention_bytes: Option<u64>,
    /// Whether compaction may be enabled.
    pub(in crate::oracle) is_compacted: bool,
    /// The shortest compaction lag in milliseconds.
    pub(in crate::oracle) lag_ms: u64,
    /// The shortest tombstone retention in milliseconds.
    pub(in crate::oracle) tombstone_ms: u64,
}

/// The catalog requests and the logs of a history. A log is identified by its disk lifetime and its id.
#[derive(Debug, Default)]
pub(in crate::oracle) struct Logs<'h> {
    pub(in crate::oracle) requests: Vec<CatalogCall<'h>>,
    /// Maps each request number to its index in `requests`.
    numbers: BTreeMap<u64, usize>,
    known: BTreeMap<(usize, u64), KnownLog<'h>>,
}

impl<'h> Logs<'h> {
    pub(super) fn of(evidence: &Evidence<'h>) -> Self {
        let (requests, numbers) = collect_catalog_calls(evidence);
        let mut logs = Self { requests, numbers, known: BTreeMap::new() };
        logs.learn_from_responses(evidence);
        logs.learn_from_lists(evidence);
        logs.note_changes(evidence);
        logs
    }

    /// Returns the storage type of a log, if it is known.
    pub(in crate::oracle) fn storage(&self, log: (usize, u64)) -> Option<Storage> {
        Some(self.settings(log)?.storage)
    }

    /// Returns the settings with which a log was created, if they are known.
    pub(in crate::oracle) fn settings(&self, log: (usize, u64)) -> Option<LogSettings> {
        self.known.get(&log)?.settings
    }

    /// Returns the name of a log, if it is known.
    pub(in crate::oracle) fn name(&self, log: (usize, u64)) -> Option<&'h str> {
        Some(self.known.get(&log)?.name)
    }

    /// Returns the catalog request with this number.
    pub(in crate::oracle) fn catalog_call(&self, request: u64) -> Option<&CatalogCall<'h>> {
        self.requests.get(*self.numbers.get(&request)?)
    }

    /// Returns whether a deletion of this log was acknowledged.
    pub(super) fn is_deleted(&self, log: u64) -> bool {
        self.requests.iter().any(|ask| {
            matches!(ask.what, CatalogRequest::Delete { .. })
                && ask.done().is_some_and(|(_, done)| done == log)
        })
    }

    /// Returns the disk lifetime, id and name of every known log.
    pub(in crate::oracle) fn all(&self) -> impl Iterator<Item = ((usize, u64), &'h str)> {
        self.known.iter().map(|(log, known)| (*log, known.name))
    }

    /// Returns the weakest and the strongest durability level that a log may have within `window`.
    pub(in crate::oracle) fn levels(&self, log: (usize, u64), window: Window) -> (Level, Level) {
        let known = self.known.get(&log).filter(|known| known.settings.is_some());
        let Some(known) = known else { return (Level::Memory, Level::Synced) };
        let weakest = known.level.values(window).min().unwrap_or(Level::Memory);
        let strongest = known.level.values(window).max().unwrap_or(Level::Synced);
        (weakest, strongest)
    }

    /// Returns the smallest and the largest per-partition memory budget that a log may have within `window`, if known.
    pub(in crate::oracle) fn budgets(
        &self,
        log: (usize, u64),
        window: Window,
    ) -> Option<(u64, u64)> {
        let known = self.known.get(&log).filter(|known| known.settings.is_some())?;
        let budgets = || known.memory_bytes_max.values(window);
        budgets().min().zip(budgets().max())
    }

    /// Returns the shortest time to live that a log may have within `window`, or `None` if it is unknown or unset.
    pub(in crate::oracle) fn shortest_ttl(&self, log: (usize, u64), window: Window) -> Option<u64> {
        let known = self.known.get(&log).filter(|known| known.settings.is_some())?;
        known.ttl_ms.values(window).filter(|ttl| *ttl > 0).min()
    }

    /// Returns the most aggressive lifecycle settings that a log may have within `window`, or `None` if they are
    /// unknown.
    pub(in crate::oracle) fn lifecycle_bounds(
        &self,
        log: (usize, u64),
        window: Window,
    ) -> Option<LifecycleBounds> {
        let known = self.known.get(&log).filter(|known| known.settings.is_some())?;
        let shortest =
            |setting: &Setting<u64>| setting.values(window).filter(|value| *value > 0).min();
        let least = |setting: &Setting<u64>| setting.values(window).min().unwrap_or(0);
        Some(LifecycleBounds {
            retention_ms: shortest(&known.retention_ms),
            retention_bytes: shortest(&known.retention_bytes),
            is_compacted: known.is_compacted.values(window).any(|is_on| is_on),
            lag_ms: least(&known.lag_ms),
            tombstone_ms: least(&known.tombstone_ms),
        })
    }

    fn learn_from_responses(&mut self, evidence: &Evidence<'h>) {
        for ask in &self.requests {
            let (CatalogRequest::Create { name, settings }, Some((_, log))) =
                (ask.what, ask.done())
            else {
                continue;
            };
            if let Some(life) = evidence.life_of(ask.window(evidence)) {
                let new = || KnownLog::new(name, Some(*settings));
                let known = self.known.entry((life, log)).or_insert_with(new);
                // If the log id was allocated twice, as can happen after catalog corruption, the history may refer to
                // either log. The settings then count as unknown unless they are equal.
                known.settings = known.settings.filter(|known| known == settings);
            }
        }
    }

    /// Adds the logs that appear by name in a listing although their create request got no response.
    fn learn_from_lists(&mut self, evidence: &Evidence<'h>) {
        for (event, entry) in evidence.numbered() {
            let Kind::CatalogSeen { begun, present, .. } = &entry.kind else { continue };
            let window = Window { since: begun.0, until: event };
            let Some(life) = evidence.life_of(window) else { continue };
            for (name, log) in present {
                if !self.known.contains_key(&(life, *log)) {
                    let settings = self.settings_of(name, life, evidence);
                    self.known.insert((life, *log), KnownLog::new(name, settings));
                }
            }
        }
    }

    /// Infers the settings of the log `wanted` from the unacknowledged requests to create it. Returns `None` unless all
    /// of those requests specify the same settings.
    fn settings_of(
        &self,
        wanted: &str,
        life: usize,
        evidence: &Evidence<'h>,
    ) -> Option<LogSettings> {
        let mut found = None;
        for ask in &self.requests {
            let CatalogRequest::Create { name, settings } = ask.what else { continue };
            let window = ask.window(evidence);
            let answered = ask.done().is_some() && evidence.life_of(window).is_some();
            if name != wanted || ask.is_refused() || answered {
                continue;
            }
            if evidence.lives_of(window).contains(&life) {
                if found.is_some_and(|found| found != *settings) {
                    return None;
                }
                found = Some(*settings);
            }
        }
        found
    }

    fn note_changes(&mut self, evidence: &Evidence<'h>) {
        let mut by_name: BTreeMap<&str, Vec<(&CatalogCall<'h>, LogChanges)>> = BTreeMap::new();
        for ask in &self.requests {
            if let CatalogRequest::Alter { name, changes } = ask.what
                && !ask.is_refused()
            {
                by_name.entry(name).or_default().push((ask, *changes));
            }
        }
        for ((life, log), known) in &mut self.known {
            for (ask, changes) in by_name.get(known.name).into_iter().flatten() {
                let window = ask.window(evidence);
                let other = ask.done().is_some_and(|(_, done)| done != *log);
                if other || !evidence.lives_of(window).contains(life) {
                    continue;
                }
                let certain = evidence.life_of(window) == Some(*life);
                let done = ask.done().filter(|_| certain).map(|(event, _)| event);
                known.note(ask.requested_at, done, *changes);
            }
        }
    }
}

impl<'h> KnownLog<'h> {
    fn new(name: &'h str, settings: Option<LogSettings>) -> Self {
        let first = settings.unwrap_or(LogSettings {
            partitions: 0,
            level: Level::Memory,
            storage: Storage::Memory,
            memory_bytes_max: 0,
            ttl_ms: 0,
            lifecycle: Lifecycle::default(),
        });
        Self {
            name,
            settings,
            level: Setting::new(first.level),
            memory_bytes_max: Setting::new(first.memory_bytes_max),
            ttl_ms: Setting::new(first.ttl_ms),
            retention_ms: Setting::new(first.lifecycle.retention_ms),
            retention_bytes: Setting::new(first.lifecycle.retention_bytes),
            is_compacted: Setting::new(first.lifecycle.is_compacted),
            lag_ms: Setting::new(first.lifecycle.lag_ms),
            tombstone_ms: Setting::new(first.lifecycle.tombstone_ms),
        }
    }

    fn note(&mut self, asked: usize, done: Option<usize>, changes: LogChanges) {
        let LogChanges { level, memory_bytes_max, ttl_ms, lifecycle } = changes;
        self.level.note(asked, done, level);
        self.memory_bytes_max.note(asked, done, memory_bytes_max);
        self.ttl_ms.note(asked, done, ttl_ms);
        self.retention_ms.note(asked, done, lifecycle.retention_ms);
        self.retention_bytes.note(asked, done, lifecycle.retention_bytes);
        self.is_compacted.note(asked, done, lifecycle.is_compacted);
        self.lag_ms.note(asked, done, lifecycle.lag_ms);
        self.tombstone_ms.note(asked, done, lifecycle.tombstone_ms);
    }
}

/// Returns the catalog requests of a history with their responses, and a map from request number to index.
fn collect_catalog_calls<'h>(
    evidence: &Evidence<'h>,
) -> (Vec<CatalogCall<'h>>, BTreeMap<u64, usize>) {
    let (mut asks, mut numbers) = (Vec::new(), BTreeMap::new());
    for (event, entry) in evidence.numbered() {
        match &entry.kind {
            Kind::CatalogRequested { request, ask } => {
                numbers.insert(*request, asks.len());
                asks.push(CatalogCall { requested_at: event, what: ask, answer: None });
            }
            Kind::CatalogResponded { request, answer } => {
                if let Some(at) = numbers.get(request) {
                    asks[*at].answer = Some((event, *answer));
                }
            }
            _ => {}
        }
    }
    (asks, numbers)
}
