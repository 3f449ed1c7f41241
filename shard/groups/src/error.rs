//! The errors of the coordinators. Each protocol maps them to its own codes.

use pyralog_wire::{ErrorCode, ErrorReply};

/// The reason why a coordinator rejected a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CoordinatorError {
    /// The coordinator is still loading its state.
    Loading,
    /// The coordinator cannot store its state now, or has reached a limit. The request may have taken effect.
    Unavailable,
    /// Another coordinator has replaced this one. The request may have taken effect.
    NotCoordinator,
    /// A request to a log failed with this code.
    Log(ErrorCode),
    /// The coordinator cannot encode a record.
    Internal,
    /// A field of the request is invalid.
    InvalidRequest,
    /// A setting of a share group is unknown or out of range.
    InvalidConfig,

    /// The group id is empty or too long.
    InvalidGroupId,
    /// The group has members of another [kind](crate::membership::GroupKind).
    WrongGroupKind,
    /// The group has reached its limit of members.
    GroupFull,
    /// The request requires a group without members.
    GroupNotEmpty,
    /// The member shares no assignment protocol with the group.
    InconsistentProtocol,
    /// The session timeout is out of range.
    InvalidSessionTimeout,
    /// The group is rebalancing, and the member must rejoin.
    RebalanceInProgress,
    /// The member is not in the group's current generation.
    IllegalGeneration,
    /// The group has no such member.
    UnknownMember,
    /// Another member has taken over the static member's instance id.
    FencedInstance,
    /// Another member still uses the static member's instance id.
    UnreleasedInstance,
    /// The epoch in a heartbeat is outdated, and the member must rejoin.
    FencedMemberEpoch,
    /// The epoch in an offset commit is outdated.
    StaleMemberEpoch,
    /// The requested assignor does not exist.
    UnsupportedAssignor,
    /// The regular expression of a subscription is invalid or too large.
    InvalidPattern,
    /// The metadata of a committed offset is too large.
    MetadataTooLarge,
    /// The member of a share group acknowledged a record that it has not locked.
    RecordNotLocked,

    /// The transaction timeout is out of range.
    InvalidTransactionTimeout,
    /// The transactional id is unknown, or has another producer id.
    UnknownProducer,
    /// The transactional id has a newer epoch.
    ProducerFenced,
    /// The transaction cannot be changed now, usually because it is being ended. A retry can succeed.
    ConcurrentTransaction,
    /// The transaction has already ended with another outcome.
    InvalidTransactionState,
    /// The transaction of this epoch was aborted, and its producer may begin another.
    TransactionAborted,
}

/// An error with a human-readable message.
pub type Rejection = (CoordinatorError, String);

impl From<&ErrorReply> for CoordinatorError {
    fn from(error: &ErrorReply) -> Self {
        error.code().map_or(Self::Internal, Self::Log)
    }
}
