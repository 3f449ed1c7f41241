//! What clients ask of the list of logs, and what they are told.

use super::{Life, LifeChanges};

/// What an acknowledgement promises, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Level {
    /// Nothing once the process has ended.
    Memory,
    /// To survive the process.
    Written,
    /// To survive a loss of power.
    Synced,
}

/// Where a log keeps its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Storage {
    /// In files.
    Durable,
    /// In memory only: they end with the process.
    Memory,
}

/// What a log is created with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogSettings {
    /// How many partitions it has.
    pub partitions: u32,
    /// The level of acknowledgements that ask for none, and of what readers see.
    pub level: Level,
    /// Where its records are.
    pub storage: Storage,
    /// The budget in bytes of each partition of a log in memory.
    pub memory_bytes_max: u64,
    /// Milliseconds after which a record of a log in memory may go; 0 never.
    pub ttl_ms: u64,
    /// How long records of a durable log live.
    pub life: Life,
}

/// Changes of a log; what is `None` stays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogChanges {
    /// Another level.
    pub level: Option<Level>,
    /// Another budget.
    pub memory_bytes_max: Option<u64>,
    /// Another time to live.
    pub ttl_ms: Option<u64>,
    /// Another life of its records.
    pub life: LifeChanges,
}

/// A refusal by the server: its code and detail as docs/reference/protocol.md numbers them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Refusal {
    /// The code; 0 if the client gave up by itself without the server having taken it.
    pub code: u16,
    /// First number of the detail, or 0.
    pub a: u64,
    /// Second number of the detail, or 0.
    pub b: u64,
}

/// What a client asks of the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatalogAsk {
    /// A new log.
    Create {
        /// Its name.
        name: String,
        /// Its settings.
        settings: LogSettings,
    },
    /// Other settings for a log.
    Alter {
        /// Its name.
        name: String,
        /// What changes.
        changes: LogChanges,
    },
    /// The end of a log.
    Delete {
        /// Its name.
        name: String,
    },
}

impl CatalogAsk {
    /// The name of the log that it is about.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Create { name, .. } | Self::Alter { name, .. } | Self::Delete { name } => name,
        }
    }
}

/// How a question to the catalog ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatalogAnswer {
    /// It was done, to the log of this id.
    Done {
        /// The id.
        log: u64,
    },
    /// It was certainly not done, and will not be.
    Refused(Refusal),
    /// It may have been done, or may yet be.
    Unknown,
}
