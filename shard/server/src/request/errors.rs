//! Converts log and catalog errors to protocol errors.

use pyralog_log::ids::{LogId, PartitionId};
use pyralog_log::partition::{AppendError, ReadError};
use pyralog_wire::{ErrorCode, ErrorDetail, ErrorReply};

use crate::catalog::{CatalogError, LogEntry};
use crate::service::busy;

/// Returns the protocol error for an append that was rejected or failed.
pub(crate) fn append_error(error: &AppendError) -> ErrorReply {
    let reply = |code| ErrorReply::new(code, error.to_string());
    match error {
        AppendError::Invalid(_) | AppendError::Empty | AppendError::PartlyDuplicate => {
            reply(ErrorCode::InvalidBatch)
        }
        AppendError::TooLarge { .. } | AppendError::TooManyRecords { .. } => {
            reply(ErrorCode::BatchTooLarge)
        }
        AppendError::ProofsEnabled | AppendError::TooManyTransactions => {
            reply(ErrorCode::InvalidRequest)
        }
        AppendError::OffsetMismatch { expected } => {
            reply(ErrorCode::OutOfTurn).with_detail(ErrorDetail::OutOfTurn { expected: *expected })
        }
        AppendError::ConditionFailed { end } => reply(ErrorCode::ConditionFailed)
            .with_detail(ErrorDetail::ConditionFailed { end: *end }),
        AppendError::Unsupported { .. } => reply(ErrorCode::DurabilityUnavailable),
        AppendError::SequenceGap { expected } => reply(ErrorCode::SequenceGap)
            .with_detail(ErrorDetail::SequenceGap { expected: *expected }),
        AppendError::UnknownSession => reply(ErrorCode::UnknownSession),
        AppendError::SessionFenced { .. } => reply(ErrorCode::SessionFenced),
        AppendError::DuplicateTooOld { .. } => reply(ErrorCode::DuplicateTooOld),
        AppendError::Busy => busy("the partition's buffers are full"),
        AppendError::NoSpace(_) => reply(ErrorCode::NoSpace),
        AppendError::Poisoned(_) => reply(ErrorCode::StorageFailed),
        AppendError::Closed => ErrorCode::ShuttingDown.into(),
        // The append may have taken effect.
        AppendError::NotLeader => reply(ErrorCode::DeadlineExceeded),
        _ => reply(ErrorCode::Internal),
    }
}

/// Returns the protocol error for a failed read.
pub(crate) fn read_error(error: &ReadError) -> ErrorReply {
    match error {
        ReadError::OutOfRange { low, high } => ErrorReply::new(
            ErrorCode::OffsetOutOfRange,
            format!(
                "the offset is out of range: the partition starts at {low}, and its next offset \
                 is {high}"
            ),
        )
        .with_detail(ErrorDetail::OffsetOutOfRange { low: *low, high: *high }),
        ReadError::Corrupt { offsets } => ErrorReply::new(
            ErrorCode::DataDamaged,
            format!(
                "the records {} to {} are corrupt on disk: fetch from offset {}, or restore a copy",
                offsets.start, offsets.end, offsets.end
            ),
        )
        .with_detail(ErrorDetail::DataDamaged { first: offsets.start, next: offsets.end }),
        ReadError::Closed => ErrorCode::ShuttingDown.into(),
        ReadError::NoKeyIndex => ErrorCode::KeysNotIndexed.into(),
        _ => ErrorReply::new(ErrorCode::ReadFailed, error.to_string()),
    }
}

/// Returns the protocol error for a rejected catalog change.
pub(crate) fn refusal(refusal: &CatalogError) -> ErrorReply {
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
pub(crate) fn unknown_partition(log: &LogEntry, partition: PartitionId) -> ErrorReply {
    let (name, last) = (&log.name, log.config.partitions - 1);
    let text = format!("log {name} has the partitions 0 to {last}, not {partition}");
    ErrorReply::new(ErrorCode::UnknownPartition, text)
}

/// Returns the error for an unknown log name.
pub(crate) fn unknown_log(name: &str) -> ErrorReply {
    ErrorReply::new(
        ErrorCode::UnknownLog,
        format!("there is no log {name}: create it, or list the logs"),
    )
}

/// Returns the error for an unknown log id.
pub(crate) fn unknown_id(log: LogId) -> ErrorReply {
    let text = format!("no log has id {log}: it was deleted, or never created");
    ErrorReply::new(ErrorCode::UnknownLog, text)
}
