//! The protocol errors for rejected changes, and for logs and partitions that the catalog does not have.

use pyralog_formats::ids::{LogId, PartitionId};
use pyralog_wire::{ErrorCode, ErrorReply};

use crate::{CatalogError, LogEntry};

/// Returns the protocol error for a rejected catalog change.
#[must_use]
pub fn refusal(refusal: &CatalogError) -> ErrorReply {
    let code = match refusal {
        CatalogError::Name(_) => ErrorCode::InvalidName,
        CatalogError::Config(_)
        | CatalogError::Immutable { .. }
        | CatalogError::Space(_)
        | CatalogError::FewerPartitions { .. }
        | CatalogError::WouldSplitKeys { .. }
        | CatalogError::KeysSplit { .. } => ErrorCode::InvalidConfig,
        CatalogError::Account(_) => ErrorCode::AccountRefused,
        CatalogError::NameTaken { .. } => ErrorCode::LogExists,
        CatalogError::UnknownLog { .. } => ErrorCode::UnknownLog,
        CatalogError::TooManyLogs
        | CatalogError::TooManyPartitions { .. }
        | CatalogError::TooLarge => ErrorCode::TooManyLogs,
    };
    ErrorReply::new(code, refusal.to_string())
}

/// Returns the error for a partition number that the log does not have.
#[must_use]
pub fn unknown_partition(log: &LogEntry, partition: PartitionId) -> ErrorReply {
    let (name, last) = (&log.name, log.config.partitions - 1);
    let text = format!("log {name} has the partitions 0 to {last}, not {partition}");
    ErrorReply::new(ErrorCode::UnknownPartition, text)
}

/// Returns the error for an unknown log name.
#[must_use]
pub fn unknown_log(name: &str) -> ErrorReply {
    ErrorReply::new(
        ErrorCode::UnknownLog,
        format!("there is no log {name}: create it, or list the logs"),
    )
}

/// Returns the error for an unknown log id.
#[must_use]
pub fn unknown_id(log: LogId) -> ErrorReply {
    let text = format!("no log has id {log}: it was deleted, or never created");
    ErrorReply::new(ErrorCode::UnknownLog, text)
}
