//! Random injection of disk faults, and the record of injected faults.
//!
//! Each kind of fault has its own random stream, and a fault with a rate of zero consumes no random numbers. Disabling
//! one fault therefore does not affect the others, which allows a failing run to be minimized.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::rng::{Rng, mix};
use crate::sim::faults::{DiskFault, DiskFaults};
use crate::sim::trace::TraceKind;

/// A predicate that returns whether a fault may be injected into a file.
pub type FaultFilter = Rc<dyn Fn(&Path, DiskFault) -> bool>;

/// The denominator of fault rates.
const MILLION: u64 = 1_000_000;

/// The fault injector of one disk.
pub(super) struct FaultInjector {
    seed: u64,
    rates: DiskFaults,
    filter: Option<FaultFilter>,
    streams: BTreeMap<DiskFault, Rng>,
    injected: BTreeMap<DiskFault, u64>,
    events: Vec<TraceKind>,
}

impl FaultInjector {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            seed,
            rates: DiskFaults::default(),
            filter: None,
            streams: BTreeMap::new(),
            injected: BTreeMap::new(),
            events: Vec::new(),
        }
    }

    pub(super) const fn completes_writes(&self) -> bool {
        self.rates.completes_writes
    }

    pub(super) fn set_rates(&mut self, rates: DiskFaults) {
        self.rates = rates;
    }

    pub(super) fn set_fault_filter(&mut self, shield: Option<FaultFilter>) {
        self.filter = shield;
    }

    pub(super) fn fault_counts(&self) -> &BTreeMap<DiskFault, u64> {
        &self.injected
    }

    pub(super) fn take_events(&mut self) -> Vec<TraceKind> {
        std::mem::take(&mut self.events)
    }

    /// Returns the random stream that decides whether, where and to what extent `fault` is injected.
    pub(super) fn stream(&mut self, fault: DiskFault) -> &mut Rng {
        let seed = mix(self.seed ^ mix(fault as u64 + 1));
        self.streams.entry(fault).or_insert_with(|| Rng::with_seed(seed))
    }

    /// Returns a number below `bound` from the stream of `fault`.
    pub(super) fn below(&mut self, fault: DiskFault, bound: u64) -> u64 {
        self.stream(fault).below(bound)
    }

    /// Decides whether to inject `fault` into the current operation. `path` is only called if the random choice selects
    /// the fault.
    pub(super) fn inject_at_random(
        &mut self,
        fault: DiskFault,
        path: impl FnOnce() -> PathBuf,
    ) -> bool {
        let rate = u64::from(self.rate(fault));
        rate > 0 && self.below(fault, MILLION) < rate && self.inject_if_allowed(fault, path())
    }

    /// Returns whether the fault filter allows `fault` for the file at `path`. If so, records the fault as injected.
    pub(super) fn inject_if_allowed(&mut self, fault: DiskFault, path: PathBuf) -> bool {
        let may = self.is_fault_allowed(fault, &path);
        if may {
            self.note(fault, path);
        }
        may
    }

    /// Returns whether `fault` may be injected into this file.
    pub(super) fn is_fault_allowed(&self, fault: DiskFault, path: &Path) -> bool {
        self.filter.as_ref().is_none_or(|may_strike| may_strike(path, fault))
    }

    /// Records an injected fault.
    pub(super) fn note(&mut self, fault: DiskFault, path: PathBuf) {
        *self.injected.entry(fault).or_default() += 1;
        self.events.push(TraceKind::DiskFault { fault, path });
    }

    /// Decides whether the current operation is slow. The fault is counted but has no trace event, because the
    /// operation's event includes its duration.
    pub(super) fn is_slow(&mut self) -> bool {
        let rate = u64::from(self.rates.slow);
        let slow = rate > 0 && self.below(DiskFault::Slow, MILLION) < rate;
        if slow {
            *self.injected.entry(DiskFault::Slow).or_default() += 1;
        }
        slow
    }

    /// Returns the rate of `fault` per million operations. Some faults have no rate, because they are caused by limits,
    /// crashes or explicit commands.
    fn rate(&self, fault: DiskFault) -> u32 {
        match fault {
            DiskFault::ShortWrite => self.rates.short_write,
            DiskFault::ShortRead => self.rates.short_read,
            DiskFault::WriteError => self.rates.write_error,
            DiskFault::ReadError => self.rates.read_error,
            DiskFault::SyncError => self.rates.sync_error,
            DiskFault::BitRot => self.rates.bit_rot,
            DiskFault::Misdirected => self.rates.misdirected,
            DiskFault::LostWrite => self.rates.lost_write,
            DiskFault::Slow => self.rates.slow,
            DiskFault::NoSpace
            | DiskFault::FileTooLarge
            | DiskFault::Torn
            | DiskFault::Reordered
            | DiskFault::Forgotten
            | DiskFault::NameLost
            | DiskFault::LengthLost
            | DiskFault::CrashBetweenCalls => 0,
        }
    }
}
