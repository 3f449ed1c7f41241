//! Records the measurements of one load generator thread: histograms, counts and a per-second series. Threads share
//! nothing, and their recordings are merged at the end. Each completed second is also passed to the live display.
//!
//! Latency is recorded for arrivals that were *scheduled* within the measurement window, however late they complete.
//! Rates count the records that *completed* within the window. A server stall therefore affects both latency and rate:
//! the delayed records have a high latency, and the stalled seconds have a low rate.

use std::collections::BTreeMap;
use std::ops::Range;

use hdrhistogram::Histogram;
use pyralog_formats::quantity::{nanoseconds, to_f64};

use crate::limits::{LATENCY_DIGITS, LATENCY_MAX};
use crate::result::{Latency, Second, Totals};

/// The interval that a latency measures.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum LatencyKind {
    /// From the scheduled start to the acknowledgement.
    Ack,
    /// From sending the request to the acknowledgement.
    Service,
    /// From the scheduled start to the delivery to a consumer.
    EndToEnd,
    /// From requesting records to receiving some.
    Fetch,
    /// From the scheduled start to receiving the looked-up record.
    Lookup,
    /// The lateness that the load generator itself caused.
    Late,
}

impl LatencyKind {
    /// Returns the name of this latency in a result file.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ack => "ack",
            Self::Service => "service",
            Self::EndToEnd => "end-to-end",
            Self::Fetch => "fetch",
            Self::Lookup => "lookup",
            Self::Late => "generator-late",
        }
    }
}

/// An operation that completed successfully.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CompletedOperation {
    /// The scheduled time of the operation's records (in a closed loop, the send time), in nanoseconds since the start
    /// of the run.
    pub(crate) due_ns: u64,
    /// The completion time, in nanoseconds since the start of the run.
    pub(crate) end_ns: u64,
    /// The number of records.
    pub(crate) records: u64,
    /// The total bytes of the records' keys and values.
    pub(crate) bytes: u64,
}

/// One thread's statistics for one completed second.
#[derive(Clone, Debug, Default)]
pub(crate) struct SecondSlice {
    /// The index of the second within the measurement window.
    pub(crate) second: usize,
    /// The counts of this second. Its percentile fields are not filled in.
    pub(crate) counts: Second,
    /// The latencies of the operations that completed in this second.
    pub(crate) latency: Latency,
}

/// The measurements of one thread during a run. See the module documentation.
pub(crate) struct Recorder {
    window: Range<u64>,
    /// The kind of latency that the per-second series shows.
    shown: LatencyKind,
    slice: SecondSlice,
    current: Histogram<u64>,
    recorded: Recording,
}

/// Returns an empty histogram of nanoseconds.
pub(crate) fn histogram() -> Histogram<u64> {
    let bounds = Histogram::new_with_bounds(1, nanoseconds(LATENCY_MAX), LATENCY_DIGITS);
    bounds.expect("the histogram's bounds and precision are valid")
}

impl Recorder {
    /// Creates a recorder for the measurement `window`, divided into `parts` parts (0 for no division).
    pub(crate) fn new(window: Range<u64>, shown: LatencyKind, parts: u32) -> Self {
        let seconds =
            usize::try_from((window.end - window.start).div_ceil(1_000_000_000)).unwrap_or(0);
        let recorded = Recording {
            parts: (0..parts).map(|_| (histogram(), Totals::default())).collect(),
            offered: vec![0; seconds],
            ..Recording::default()
        };
        Self { window, shown, slice: SecondSlice::default(), current: histogram(), recorded }
    }

    /// Returns the measurement window.
    pub(crate) fn window(&self) -> &Range<u64> {
        &self.window
    }

    /// Counts scheduled records, whether or not they can be sent.
    pub(crate) fn offered(&mut self, due_ns: u64, records: u64) {
        if !self.window.contains(&due_ns) {
            return;
        }
        self.recorded.totals.offered_records += records;
        let second = self.second(due_ns);
        if let Some(offered) = self.recorded.offered.get_mut(second) {
            *offered += records;
        }
        if let Some(part) = self.part(due_ns) {
            part.1.offered_records += records;
        }
    }

    /// Records a successful operation.
    pub(crate) fn done(&mut self, kind: LatencyKind, done: CompletedOperation) {
        let latency = done.end_ns.saturating_sub(done.due_ns);
        if self.window.contains(&done.due_ns) {
            self.latency(kind, latency, done.records);
            if kind == self.shown
                && let Some(part) = self.part(done.due_ns)
            {
                part.0.saturating_record_n(latency.max(1), done.records);
                part.1.records += done.records;
                part.1.bytes += done.bytes;
            }
        }
        if kind == LatencyKind::Fetch && self.window.contains(&done.end_ns) {
            self.recorded.read.0 += done.records;
            self.recorded.read.1 += done.bytes;
        }
        if kind == self.shown && self.window.contains(&done.end_ns) {
            self.roll(done.end_ns);
            self.recorded.totals.records += done.records;
            self.recorded.totals.bytes += done.bytes;
            self.slice.counts.records += done.records;
            self.slice.counts.bytes += done.bytes;
            self.current.saturating_record_n(latency.max(1), done.records);
            self.recorded.last_ns = done.end_ns;
        }
    }

    /// Records a latency `times` times, without changing any totals.
    pub(crate) fn latency(&mut self, kind: LatencyKind, ns: u64, times: u64) {
        // A histogram's smallest value is 1, so record zero as 1.
        self.recorded
            .histograms
            .entry(kind)
            .or_insert_with(histogram)
            .saturating_record_n(ns.max(1), times);
    }

    /// Counts failed records under an error code.
    pub(crate) fn failed(&mut self, due_ns: u64, code: &str, records: u64) {
        if !self.window.contains(&due_ns) {
            return;
        }
        self.slice.counts.errors += records;
        match self.recorded.totals.errors.get_mut(code) {
            Some(count) => *count += records,
            None => drop(self.recorded.totals.errors.insert(code.to_owned(), records)),
        }
    }

    /// Counts one occasion on which the load generator had to wait because a buffer was full.
    pub(crate) fn waited(&mut self, due_ns: u64) {
        self.recorded.totals.waits += u64::from(self.window.contains(&due_ns));
    }

    /// Adds the client's own counts of batches and retries.
    pub(crate) fn client(&mut self, batches: u64, retries: u64) {
        self.recorded.totals.batches += batches;
        self.recorded.totals.retries += retries;
    }

    /// Completes all seconds before `now_ns`.
    pub(crate) fn roll(&mut self, now_ns: u64) {
        let second = self.second(now_ns);
        if second <= self.slice.second {
            return;
        }
        let mut finished = std::mem::take(&mut self.slice);
        finished.latency = latency_of(&self.current);
        self.current.reset();
        self.recorded.slices.push(finished);
        self.slice.second = second;
    }

    /// Takes the seconds that were completed since the last call.
    pub(crate) fn take_slices(&mut self) -> Vec<SecondSlice> {
        std::mem::take(&mut self.recorded.slices)
    }

    /// Returns the finished recording, including the last seconds.
    pub(crate) fn finish(mut self) -> Recording {
        let end = self.window.end;
        self.roll(end);
        // If the window ends partway through a second, that partial second becomes the last slice.
        if self.slice.counts != Second::default() {
            self.slice.latency = latency_of(&self.current);
            self.recorded.slices.push(self.slice);
        }
        self.recorded
    }

    fn second(&self, ns: u64) -> usize {
        usize::try_from(ns.saturating_sub(self.window.start) / 1_000_000_000).unwrap_or(usize::MAX)
    }

    fn part(&mut self, due_ns: u64) -> Option<&mut (Histogram<u64>, Totals)> {
        let length = self.window.end - self.window.start;
        let count = self.recorded.parts.len() as u64;
        let part =
            u128::from(due_ns - self.window.start) * u128::from(count) / u128::from(length.max(1));
        self.recorded.parts.get_mut(usize::try_from(part).unwrap_or(usize::MAX))
    }
}

/// The finished recording of one thread, or of all threads merged.
#[derive(Default)]
pub(crate) struct Recording {
    histograms: BTreeMap<LatencyKind, Histogram<u64>>,
    /// The latencies and totals for each part of the window, used for a ramp.
    pub(crate) parts: Vec<(Histogram<u64>, Totals)>,
    /// The totals of the measurement window.
    pub(crate) totals: Totals,
    /// The number of scheduled records in each second.
    pub(crate) offered: Vec<u64>,
    /// The completed seconds that were not taken earlier.
    pub(crate) slices: Vec<SecondSlice>,
    /// The time of the last completion within the window.
    pub(crate) last_ns: u64,
    /// The records and bytes that catch-up consumers fetched, regardless of which latency the series shows.
    pub(crate) read: (u64, u64),
}

impl Recording {
    /// Merges another thread's recording into this one.
    pub(crate) fn add(&mut self, other: Self) {
        for (kind, theirs) in other.histograms {
            let ours = self.histograms.entry(kind).or_insert_with(histogram);
            add_histogram(ours, &theirs);
        }
        if self.parts.is_empty() {
            self.parts = other.parts;
        } else {
            for (ours, theirs) in self.parts.iter_mut().zip(other.parts) {
                add_histogram(&mut ours.0, &theirs.0);
                add_totals(&mut ours.1, &theirs.1);
            }
        }
        add_totals(&mut self.totals, &other.totals);
        let seconds = self.offered.len().max(other.offered.len());
        self.offered.resize(seconds, 0);
        for (ours, theirs) in self.offered.iter_mut().zip(other.offered) {
            *ours += theirs;
        }
        self.slices.extend(other.slices);
        self.last_ns = self.last_ns.max(other.last_ns);
        self.read.0 += other.read.0;
        self.read.1 += other.read.1;
    }

    /// Returns the latency distribution of one kind, which is empty if none was recorded.
    pub(crate) fn latency(&self, kind: LatencyKind) -> Latency {
        self.histograms.get(&kind).map_or_default(latency_of)
    }

    /// Returns all latency distributions by name.
    pub(crate) fn latencies(&self) -> BTreeMap<String, Latency> {
        let named = |(kind, found): (&LatencyKind, &Histogram<u64>)| {
            (kind.name().to_owned(), latency_of(found))
        };
        self.histograms.iter().map(named).collect()
    }
}

fn add_histogram(ours: &mut Histogram<u64>, theirs: &Histogram<u64>) {
    ours.add(theirs).expect("all histograms have the same bounds");
}

/// Adds the counts of `theirs` to `ours`.
pub(crate) fn add_totals(ours: &mut Totals, theirs: &Totals) {
    ours.offered_records += theirs.offered_records;
    ours.records += theirs.records;
    ours.bytes += theirs.bytes;
    ours.batches += theirs.batches;
    ours.retries += theirs.retries;
    ours.waits += theirs.waits;
    for (code, count) in &theirs.errors {
        *ours.errors.entry(code.clone()).or_default() += count;
    }
}

/// Converts a histogram to the form used in a result file.
pub(crate) fn latency_of(histogram: &Histogram<u64>) -> Latency {
    if histogram.is_empty() {
        return Latency::default();
    }
    let bucket = |value: hdrhistogram::iterators::IterationValue<u64>| {
        (value.value_iterated_to(), value.count_at_value())
    };
    Latency {
        count: histogram.len(),
        min: histogram.min(),
        max: histogram.max(),
        mean: histogram.mean(),
        buckets: histogram.iter_recorded().map(bucket).collect(),
    }
}

/// Merges two latency distributions.
pub(crate) fn merged(one: &Latency, other: &Latency) -> Latency {
    if one.count == 0 || other.count == 0 {
        return if one.count == 0 { other.clone() } else { one.clone() };
    }
    let mut buckets: BTreeMap<u64, u64> = one.buckets.iter().copied().collect();
    for (value, count) in &other.buckets {
        *buckets.entry(*value).or_default() += count;
    }
    let count = one.count + other.count;
    let mean = (one.mean * to_f64(one.count) + other.mean * to_f64(other.count)) / to_f64(count);
    Latency {
        count,
        min: one.min.min(other.min),
        max: one.max.max(other.max),
        mean,
        buckets: buckets.into_iter().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn recorder() -> Recorder {
        Recorder::new(SECOND..4 * SECOND, LatencyKind::Ack, 3)
    }

    fn done(due_ns: u64, end_ns: u64) -> CompletedOperation {
        CompletedOperation { due_ns, end_ns, records: 10, bytes: 100 }
    }

    #[test]
    fn the_warm_up_is_not_counted() {
        let mut recorder = recorder();
        recorder.offered(SECOND - 1, 10);
        recorder.done(LatencyKind::Ack, done(SECOND - 2, SECOND - 1));
        recorder.failed(SECOND - 1, "Busy", 1);
        recorder.waited(0);
        let found = recorder.finish();
        assert_eq!(found.totals, Totals::default());
        assert_eq!(found.latency(LatencyKind::Ack), Latency::default());
    }

    #[test]
    fn what_was_due_in_the_window_counts_however_late_it_ends() {
        let mut recorder = recorder();
        recorder.offered(2 * SECOND, 10);
        recorder.done(LatencyKind::Ack, done(2 * SECOND, 9 * SECOND));
        let found = recorder.finish();
        let latency = found.latency(LatencyKind::Ack);
        assert_eq!((found.totals.offered_records, found.totals.records), (10, 0));
        assert_eq!(latency.count, 10);
        assert!(latency.at(0.5).abs_diff(7 * SECOND) < SECOND / 100, "{latency:?}");
    }

    #[test]
    fn the_series_has_every_second_in_which_something_was_done() {
        let mut recorder = recorder();
        recorder.done(LatencyKind::Ack, done(SECOND, SECOND + 5));
        recorder.done(LatencyKind::Ack, done(2 * SECOND, 3 * SECOND + 5));
        let first = recorder.take_slices();
        let last = recorder.finish().slices;
        let seconds = |slices: &[SecondSlice]| {
            slices.iter().map(|s| (s.second, s.counts.records)).collect::<Vec<_>>()
        };
        assert_eq!(seconds(&first), [(0, 10)]);
        assert_eq!(seconds(&last), [(2, 10)]);
        assert_eq!(last[0].latency.count, 10);
    }

    #[test]
    fn parts_of_a_ramp_hold_what_was_due_in_them() {
        let mut recorder = recorder();
        for second in 1..4 {
            recorder.offered(second * SECOND, second);
            recorder.done(LatencyKind::Ack, done(second * SECOND, second * SECOND + 1));
        }
        let offered: Vec<u64> =
            recorder.finish().parts.iter().map(|p| p.1.offered_records).collect();
        assert_eq!(offered, [1, 2, 3]);
    }

    #[test]
    fn adding_two_is_recording_both() {
        let (mut one, mut two, mut both) = (recorder(), recorder(), recorder());
        for (index, latency) in [50, 900, 70_000, 8_000_000].into_iter().enumerate() {
            let one_done = done(SECOND, SECOND + latency);
            let which = if index % 2 == 0 { &mut one } else { &mut two };
            which.done(LatencyKind::Ack, one_done);
            both.done(LatencyKind::Ack, one_done);
        }
        let (one, two, both) = (one.finish(), two.finish(), both.finish());
        let merge = merged(&one.latency(LatencyKind::Ack), &two.latency(LatencyKind::Ack));
        let expected = both.latency(LatencyKind::Ack);
        assert_eq!(
            (merge.count, merge.max, &merge.buckets),
            (expected.count, expected.max, &expected.buckets)
        );
        let mut sum = Recording::default();
        sum.add(one);
        sum.add(two);
        assert_eq!(sum.latency(LatencyKind::Ack), expected);
        assert_eq!(sum.totals, both.totals);
    }
}
