//! History types for catalog requests and their responses.

use super::{Lifecycle, LifecycleChanges};

/// The durability level that an acknowledgement guarantees, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Level {
    /// The records may be lost when the process exits.
    Memory,
    /// The records survive a process crash.
    Written,
    /// The records survive a power failure.
    Synced,
}

/// The storage type of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Storage {
    /// The log is stored in files.
    Durable,
    /// Records are kept in memory only, and are lost when the process exits.
    Memory,
}

/// The settings with which a log is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogSettings {
    /// The number of partitions.
    pub partitions: u32,
    /// The default durability level of appends. Records become visible to readers at this level.
    pub level: Level,
    /// The storage type.
    pub storage: Storage,
    /// The memory budget in bytes for each partition of an in-memory log.
    pub memory_bytes_max: u64,
    /// The time in milliseconds after which a record of an in-memory log may expire, or 0 for never.
    pub ttl_ms: u64,
    /// The lifecycle settings of a durable log.
    pub lifecycle: Lifecycle,
}

/// Changes to a log's settings. A field that is `None` leaves its setting unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogChanges {
    /// The new durability level.
    pub level: Option<Level>,
    /// The new memory budget in bytes.
    pub memory_bytes_max: Option<u64>,
    /// The new time to live in milliseconds.
    pub ttl_ms: Option<u64>,
    /// The changes to the lifecycle settings.
    pub lifecycle: LifecycleChanges,
}

/// An error response from the server, with its code and detail as defined in docs/internals/protocol.md.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ErrorResponse {
    /// The error code, or 0 if the client gave up on a request that the server had not accepted.
    pub code: u16,
    /// The first number of the error detail, or 0.
    pub a: u64,
    /// The second number of the error detail, or 0.
    pub b: u64,
}

/// A request to change the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatalogRequest {
    /// Creates a log.
    Create {
        /// The name of the log.
        name: String,
        /// The settings of the new log.
        settings: LogSettings,
    },
    /// Changes the settings of a log.
    Alter {
        /// The name of the log.
        name: String,
        /// The settings to change.
        changes: LogChanges,
    },
    /// Deletes a log.
    Delete {
        /// The name of the log.
        name: String,
    },
}

impl CatalogRequest {
    /// Returns the name of the log that the request refers to.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Create { name, .. } | Self::Alter { name, .. } | Self::Delete { name } => name,
        }
    }
}

/// The outcome of a catalog request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatalogResponse {
    /// The request succeeded.
    Done {
        /// The id of the affected log.
        log: u64,
    },
    /// The request was not executed and never will be.
    Refused(ErrorResponse),
    /// The request may have been executed, or may still be executed later.
    Unknown,
}
