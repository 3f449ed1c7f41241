//! The maximum size of the reply to each kind of request.

use crate::kind::Kind;
use crate::limits::{BODY_BYTES_MAX, HEADER_BYTES, SMALL_REPLY_BYTES_MAX};

/// Returns the outbox bytes to reserve for the reply to a request, excluding the payload.
pub(super) const fn reply_bytes_max(kind: u16) -> u64 {
    let Some(kind) = Kind::from_number(kind) else { return SMALL_REPLY_BYTES_MAX as u64 };
    let small = matches!(
        kind,
        Kind::Ping
            | Kind::Append
            | Kind::AppendIf
            | Kind::AppendFenced
            | Kind::AskLease
            | Kind::AppendInTransaction
            | Kind::Fetch
            | Kind::FetchEncrypted
            | Kind::FetchBatch
            | Kind::FindOffset
            | Kind::DeleteLog
            | Kind::TruncateLog
            | Kind::FindErasure
            | Kind::Consensus
            | Kind::RaftBatch
            | Kind::FollowLeader
            | Kind::Replicate
            | Kind::ForwardRecords
            | Kind::CommitRecords
            | Kind::HandOverKey
            | Kind::KeepCheckpoint
            | Kind::CopyTree
    );
    if small { SMALL_REPLY_BYTES_MAX as u64 } else { HEADER_BYTES as u64 + BODY_BYTES_MAX as u64 }
}
