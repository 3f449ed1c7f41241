//! Converts log and catalog errors to protocol errors.

use pyralog_log::partition::{AppendError, ReadError};
use pyralog_wire::{ErrorCode, ErrorDetail, ErrorReply};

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
        AppendError::NoSpace(_) | AppendError::MemoryFull | AppendError::AboveShare { .. } => {
            reply(ErrorCode::NoSpace)
        }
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
