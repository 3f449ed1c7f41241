//! The metrics of a core's ids and counters.

/// A snapshot of one core's id generator.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IdsSnapshot {
    /// The number of ids issued since startup.
    pub issued: u64,
    /// The number of milliseconds by which the timestamp of the current id slot is ahead of the clock.
    pub ahead_ms: u64,
    /// An upper bound on the timestamps in all ids issued by this or any earlier run of the process, in milliseconds
    /// since 1970. It is 0 on a memory-only node, and on a core without an id generator.
    pub high_water_unix_ms: u64,
    /// The number of id slots of the core.
    pub slots: u64,
    /// The number of milliseconds by which the wall clock is ahead of the time that the id generator expects. Negative
    /// if the wall clock is behind. Zero as long as the timestamps in ids follow the wall clock.
    pub clock_skew_ms: i64,
    /// The reason why the core cannot issue ids, or empty if it can.
    pub problem: String,
}

/// A snapshot of one core's counters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CountersSnapshot {
    /// The number of counters that the core owns.
    pub owned: u64,
    /// The number of open counters.
    pub open: u64,
    /// The names of the open counters that can no longer issue numbers.
    pub failed: Vec<String>,
    /// The count of numbers issued since startup.
    pub issued: u64,
}
