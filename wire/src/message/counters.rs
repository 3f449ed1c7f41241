//! Messages for named durable counters.

use core::fmt;

use rkyv::{Archive, Deserialize, Serialize};

use crate::config::ConfigError;
use crate::limits::{
    COUNTER_BLOCK_DEFAULT, COUNTER_BLOCK_MAX, COUNTER_INTERVAL_MS_DEFAULT, COUNTER_INTERVAL_MS_MAX,
};

/// The durability mode of a counter, which determines what it persists before it issues a number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Archive, Serialize, Deserialize)]
pub enum CounterMode {
    /// Numbers are issued from a durable reservation. No number repeats, and a crash skips at most one block.
    #[default]
    Reserve,
    /// Each request is made durable before its response. No number repeats, and numbers are skipped only if their
    /// response was lost.
    Always,
    /// Like [`CounterMode::Always`], but all waiting requests share one sync.
    Group,
    /// The counter is synced in the background, so after a crash, the numbers issued since the last sync are issued
    /// again. Use this mode only for caches.
    UnsafeInterval,
    /// The counter is kept only in memory, and starts over when the process restarts.
    Memory,
}

impl CounterMode {
    /// All modes, with the names that the command line and the documentation use.
    pub const NAMES: [(Self, &'static str); 5] = [
        (Self::Reserve, "reserve"),
        (Self::Always, "always"),
        (Self::Group, "group"),
        (Self::UnsafeInterval, "unsafe-interval"),
        (Self::Memory, "memory"),
    ];
}

impl fmt::Display for CounterMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = Self::NAMES.iter().find(|(mode, _)| mode == self);
        f.pad(named.expect("every mode has a name").1)
    }
}

/// The configuration of a counter. Fixed at creation.
///
/// Every field has a value regardless of the mode. Fields for other modes have no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Archive, Serialize, Deserialize)]
pub struct CounterConfig {
    /// The mode, which determines how a number is made durable before it is issued.
    pub mode: CounterMode,
    /// With [`CounterMode::Reserve`], the count of numbers that each durable reservation covers.
    pub block: u64,
    /// Milliseconds between extensions, with [`CounterMode::UnsafeInterval`].
    pub interval_ms: u32,
}

impl Default for CounterConfig {
    /// Returns the `Reserve` mode with the default block size.
    fn default() -> Self {
        Self {
            mode: CounterMode::Reserve,
            block: COUNTER_BLOCK_DEFAULT,
            interval_ms: COUNTER_INTERVAL_MS_DEFAULT,
        }
    }
}

impl CounterConfig {
    /// Checks that every field is in range.
    ///
    /// # Errors
    /// Returns an error for the first invalid field.
    pub fn check(&self) -> Result<(), ConfigError> {
        let range = |field, value: u64, max: u64| {
            if (1..=max).contains(&value) {
                Ok(())
            } else {
                Err(ConfigError::OutOfRange { field, value, min: 1, max })
            }
        };
        range("block", self.block, COUNTER_BLOCK_MAX)?;
        range("interval_ms", self.interval_ms.into(), COUNTER_INTERVAL_MS_MAX.into())
    }
}

/// Creates a counter at zero, so the first number that it issues is 1. The response is its [`CounterInfo`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CreateCounter {
    /// The name of the counter. It follows the rules for log names, and has at most
    /// [`crate::limits::COUNTER_NAME_BYTES_MAX`] bytes.
    pub name: String,
    /// The configuration of the counter.
    pub config: CounterConfig,
}

/// Allocates numbers from a counter.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TakeNumbers {
    /// Name of the counter.
    pub name: String,
    /// The count of numbers, from 1 to [`crate::limits::NUMBERS_PER_REQUEST_MAX`].
    pub count: u32,
}

/// The response to a [`TakeNumbers`]. It allocates `first` and the `count - 1` numbers after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct NumbersTaken {
    /// The first number.
    pub first: u64,
    /// The count of allocated numbers, which equals the requested count.
    pub count: u32,
}

/// Requests a [`CounterInfo`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DescribeCounter {
    /// Name of the counter.
    pub name: String,
}

/// Advances a counter so that its next number is above `value`, skipping the numbers in between. A counter that is
/// already above `value` is unchanged. Use this to recover a counter whose file is shorter than it was before. The
/// response is the counter's [`CounterInfo`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RaiseCounter {
    /// Name of the counter.
    pub name: String,
    /// The highest number to skip. The counter continues above this value.
    pub value: u64,
}

/// Requests a page of the counters, ordered bytewise by name.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ListCounters {
    /// The prefix that names must have. It is empty to list all names.
    pub prefix: String,
    /// The name after which the page starts. It is empty for the first page.
    pub after: String,
    /// The page size, from 1 to [`crate::limits::LIST_PAGE_COUNTERS_MAX`] counters.
    pub limit: u32,
}

/// The response to a [`ListCounters`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CounterPage {
    /// The counters, ordered by name.
    pub counters: Vec<CounterInfo>,
    /// Whether more entries follow this page.
    pub more: bool,
}

/// The state of a counter at the time of the response.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CounterInfo {
    /// The name.
    pub name: String,
    /// The configuration of the counter.
    pub config: CounterConfig,
    /// The index of the owning shard.
    pub shard: u16,
    /// The last number issued, or 0 before the first. After a restart, it is the highest number that may have been
    /// issued.
    pub last: u64,
    /// The durable limit. No number up to it is ever issued twice. The numbers between `last` and this limit are
    /// reserved.
    pub durable: u64,
    /// The number of times that the counter has started a new file. New files are needed because file systems limit the
    /// file size.
    pub generation: u32,
    /// The number of values that one file can hold, or 0 for an in-memory counter.
    pub stride: u64,
    /// The disk space that the counter's file uses in bytes, or 0 for an in-memory counter.
    pub disk_bytes: u64,
    /// The reason why the counter cannot issue numbers, with the remedy. It is empty while the counter works.
    pub problem: String,
}
