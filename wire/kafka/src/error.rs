//! Kafka's error codes, and the mapping from Pyralog errors to them.

use pyralog_formats::batch::kafka::BadRecords;
use pyralog_groups::{CoordinatorError, Rejection};
use pyralog_wire::{ErrorCode, ErrorReply};

pub(crate) const NONE: i16 = 0;
pub(crate) const UNKNOWN: i16 = -1;
pub(crate) const OFFSET_OUT_OF_RANGE: i16 = 1;
pub(crate) const CORRUPT_MESSAGE: i16 = 2;
pub(crate) const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
pub(crate) const LEADER_NOT_AVAILABLE: i16 = 5;
pub(crate) const NOT_LEADER: i16 = 6;
pub(crate) const REQUEST_TIMED_OUT: i16 = 7;
pub(crate) const MESSAGE_TOO_LARGE: i16 = 10;
pub(crate) const OFFSET_METADATA_TOO_LARGE: i16 = 12;
pub(crate) const COORDINATOR_LOAD_IN_PROGRESS: i16 = 14;
pub(crate) const COORDINATOR_NOT_AVAILABLE: i16 = 15;
pub(crate) const NOT_COORDINATOR: i16 = 16;
pub(crate) const INVALID_TOPIC: i16 = 17;
pub(crate) const NOT_ENOUGH_REPLICAS: i16 = 19;
pub(crate) const INVALID_REQUIRED_ACKS: i16 = 21;
pub(crate) const ILLEGAL_GENERATION: i16 = 22;
pub(crate) const INCONSISTENT_GROUP_PROTOCOL: i16 = 23;
pub(crate) const INVALID_GROUP_ID: i16 = 24;
pub(crate) const UNKNOWN_MEMBER_ID: i16 = 25;
pub(crate) const INVALID_SESSION_TIMEOUT: i16 = 26;
pub(crate) const REBALANCE_IN_PROGRESS: i16 = 27;
pub(crate) const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
pub(crate) const GROUP_AUTHORIZATION_FAILED: i16 = 30;
pub(crate) const CLUSTER_AUTHORIZATION_FAILED: i16 = 31;
pub(crate) const INVALID_TIMESTAMP: i16 = 32;
pub(crate) const UNSUPPORTED_SASL_MECHANISM: i16 = 33;
pub(crate) const ILLEGAL_SASL_STATE: i16 = 34;
pub(crate) const UNSUPPORTED_VERSION: i16 = 35;
pub(crate) const TOPIC_ALREADY_EXISTS: i16 = 36;
pub(crate) const INVALID_PARTITIONS: i16 = 37;
pub(crate) const INVALID_REPLICATION_FACTOR: i16 = 38;
pub(crate) const INVALID_REPLICA_ASSIGNMENT: i16 = 39;
pub(crate) const INVALID_CONFIG: i16 = 40;
pub(crate) const INVALID_REQUEST: i16 = 42;
pub(crate) const UNSUPPORTED_FORMAT: i16 = 43;
pub(crate) const POLICY_VIOLATION: i16 = 44;
pub(crate) const OUT_OF_ORDER_SEQUENCE: i16 = 45;
pub(crate) const INVALID_PRODUCER_EPOCH: i16 = 47;
pub(crate) const INVALID_TXN_STATE: i16 = 48;
pub(crate) const INVALID_PRODUCER_ID_MAPPING: i16 = 49;
pub(crate) const INVALID_TRANSACTION_TIMEOUT: i16 = 50;
pub(crate) const CONCURRENT_TRANSACTIONS: i16 = 51;
pub(crate) const TRANSACTIONAL_ID_AUTHORIZATION_FAILED: i16 = 53;
pub(crate) const OPERATION_NOT_ATTEMPTED: i16 = 55;
pub(crate) const STORAGE_ERROR: i16 = 56;
pub(crate) const SASL_AUTHENTICATION_FAILED: i16 = 58;
pub(crate) const UNKNOWN_PRODUCER: i16 = 59;
pub(crate) const NON_EMPTY_GROUP: i16 = 68;
pub(crate) const GROUP_ID_NOT_FOUND: i16 = 69;
pub(crate) const FETCH_SESSION_NOT_FOUND: i16 = 70;
pub(crate) const UNSUPPORTED_COMPRESSION: i16 = 76;
pub(crate) const MEMBER_ID_REQUIRED: i16 = 79;
pub(crate) const PREFERRED_LEADER_NOT_AVAILABLE: i16 = 80;
pub(crate) const GROUP_IS_FULL: i16 = 81;
pub(crate) const FENCED_INSTANCE: i16 = 82;
pub(crate) const ELIGIBLE_LEADERS_NOT_AVAILABLE: i16 = 83;
pub(crate) const ELECTION_NOT_NEEDED: i16 = 84;
pub(crate) const NO_REASSIGNMENT_IN_PROGRESS: i16 = 85;
pub(crate) const GROUP_SUBSCRIBED_TO_TOPIC: i16 = 86;
pub(crate) const INVALID_RECORD: i16 = 87;
pub(crate) const UNSTABLE_OFFSET_COMMIT: i16 = 88;
pub(crate) const PRODUCER_FENCED: i16 = 90;
pub(crate) const RESOURCE_NOT_FOUND: i16 = 91;
pub(crate) const UNKNOWN_TOPIC_ID: i16 = 100;
pub(crate) const TRANSACTIONAL_ID_NOT_FOUND: i16 = 105;
pub(crate) const FENCED_MEMBER_EPOCH: i16 = 110;
pub(crate) const UNRELEASED_INSTANCE: i16 = 111;
pub(crate) const UNSUPPORTED_ASSIGNOR: i16 = 112;
pub(crate) const STALE_MEMBER_EPOCH: i16 = 113;
pub(crate) const MISMATCHED_ENDPOINT_TYPE: i16 = 114;
pub(crate) const TRANSACTION_ABORTABLE: i16 = 120;
pub(crate) const INVALID_RECORD_STATE: i16 = 121;
pub(crate) const SHARE_SESSION_NOT_FOUND: i16 = 122;
pub(crate) const INVALID_SHARE_SESSION_EPOCH: i16 = 123;
pub(crate) const INVALID_REGULAR_EXPRESSION: i16 = 128;
pub(crate) const REBOOTSTRAP_REQUIRED: i16 = 129;
pub(crate) const SHARE_SESSION_LIMIT_REACHED: i16 = 133;

/// The reason why a request is rejected: a Kafka error code and a human-readable message.
pub(crate) type KafkaError = (i16, String);

/// Converts a result to the `error_code` and `error_message` fields of a response.
pub(crate) fn to_error_fields(outcome: Result<(), KafkaError>) -> (i16, Option<String>) {
    outcome.err().map_or_default(|(code, text)| (code, Some(text)))
}

/// Maps a coordinator's error to its Kafka code.
pub(crate) fn code(error: CoordinatorError) -> i16 {
    match error {
        CoordinatorError::Log(code) => of(&code.into()),
        CoordinatorError::Loading => COORDINATOR_LOAD_IN_PROGRESS,
        CoordinatorError::Unavailable => COORDINATOR_NOT_AVAILABLE,
        CoordinatorError::NotCoordinator => NOT_COORDINATOR,
        CoordinatorError::InvalidRequest => INVALID_REQUEST,
        CoordinatorError::InvalidConfig => INVALID_CONFIG,
        CoordinatorError::Internal => UNKNOWN,
        CoordinatorError::InvalidGroupId => INVALID_GROUP_ID,
        CoordinatorError::WrongGroupKind => GROUP_ID_NOT_FOUND,
        CoordinatorError::GroupFull => GROUP_IS_FULL,
        CoordinatorError::GroupNotEmpty => NON_EMPTY_GROUP,
        CoordinatorError::InconsistentProtocol => INCONSISTENT_GROUP_PROTOCOL,
        CoordinatorError::InvalidSessionTimeout => INVALID_SESSION_TIMEOUT,
        CoordinatorError::RebalanceInProgress => REBALANCE_IN_PROGRESS,
        CoordinatorError::IllegalGeneration => ILLEGAL_GENERATION,
        CoordinatorError::UnknownMember => UNKNOWN_MEMBER_ID,
        CoordinatorError::FencedInstance => FENCED_INSTANCE,
        CoordinatorError::UnreleasedInstance => UNRELEASED_INSTANCE,
        CoordinatorError::FencedMemberEpoch => FENCED_MEMBER_EPOCH,
        CoordinatorError::StaleMemberEpoch => STALE_MEMBER_EPOCH,
        CoordinatorError::UnsupportedAssignor => UNSUPPORTED_ASSIGNOR,
        CoordinatorError::InvalidPattern => INVALID_REGULAR_EXPRESSION,
        CoordinatorError::MetadataTooLarge => OFFSET_METADATA_TOO_LARGE,
        CoordinatorError::RecordNotLocked => INVALID_RECORD_STATE,
        CoordinatorError::InvalidTransactionTimeout => INVALID_TRANSACTION_TIMEOUT,
        CoordinatorError::UnknownProducer => INVALID_PRODUCER_ID_MAPPING,
        CoordinatorError::ProducerFenced => PRODUCER_FENCED,
        CoordinatorError::ConcurrentTransaction => CONCURRENT_TRANSACTIONS,
        CoordinatorError::InvalidTransactionState | CoordinatorError::TransactionAborted => {
            INVALID_TXN_STATE
        }
    }
}

/// Returns the `error_code` field for a coordinator's result.
pub(crate) fn code_of(outcome: Result<(), CoordinatorError>) -> i16 {
    outcome.err().map_or(NONE, code)
}

/// Maps a coordinator's error and its message to their Kafka form.
pub(crate) fn refusal((error, text): Rejection) -> KafkaError {
    (code(error), text)
}

/// Maps an error to the Kafka code that makes clients react appropriately.
pub(crate) fn of(error: &ErrorReply) -> i16 {
    match error.code() {
        Some(ErrorCode::OffsetOutOfRange) => OFFSET_OUT_OF_RANGE,
        Some(ErrorCode::InvalidBatch | ErrorCode::DataDamaged) => CORRUPT_MESSAGE,
        Some(ErrorCode::UnknownLog | ErrorCode::UnknownPartition) => UNKNOWN_TOPIC_OR_PARTITION,
        // `LoginRequired` means that the client's login session has ended. `NOT_LEADER` makes the client retry. The
        // retry closes the connection, and the client gets the real error when it authenticates again.
        Some(ErrorCode::NotOwner | ErrorCode::ShuttingDown | ErrorCode::LoginRequired) => {
            NOT_LEADER
        }
        // Either the request had no effect, or an idempotent producer can safely resend it.
        Some(ErrorCode::Busy | ErrorCode::DeadlineExceeded) => REQUEST_TIMED_OUT,
        Some(ErrorCode::BatchTooLarge) => MESSAGE_TOO_LARGE,
        Some(ErrorCode::InvalidName) => INVALID_TOPIC,
        Some(ErrorCode::LogExists) => TOPIC_ALREADY_EXISTS,
        Some(ErrorCode::InvalidConfig) => INVALID_CONFIG,
        // Never return `DUPLICATE_SEQUENCE_NUMBER`: clients report it as a success, which the partition cannot confirm.
        Some(ErrorCode::SequenceGap | ErrorCode::DuplicateTooOld) => OUT_OF_ORDER_SEQUENCE,
        Some(ErrorCode::SessionFenced) => INVALID_PRODUCER_EPOCH,
        Some(ErrorCode::UnknownSession) => UNKNOWN_PRODUCER,
        Some(ErrorCode::NoSpace | ErrorCode::StorageFailed) => STORAGE_ERROR,
        Some(ErrorCode::Denied) => TOPIC_AUTHORIZATION_FAILED,
        Some(ErrorCode::OverQuota) => POLICY_VIOLATION,
        _ => UNKNOWN,
    }
}

/// Converts an error to its Kafka code and its message.
pub(crate) fn with_message(error: ErrorReply) -> KafkaError {
    (of(&error), error.message)
}

/// Returns the Kafka error code for a failed append. The choice matters for librdkafka: after [`REQUEST_TIMED_OUT`] it
/// reports the records as possibly persisted, and after any other code as not persisted.
pub(crate) fn of_append(error: &ErrorReply) -> i16 {
    match error.code() {
        Some(ErrorCode::Busy) => NOT_ENOUGH_REPLICAS,
        // These errors can occur after a replica has already stored the batch.
        Some(ErrorCode::Internal | ErrorCode::StorageFailed | ErrorCode::ShuttingDown) | None => {
            REQUEST_TIMED_OUT
        }
        _ => of(error),
    }
}

/// Returns whether a producer retries a batch with the same sequence numbers after this code.
pub(crate) fn is_retried(code: i16) -> bool {
    matches!(
        code,
        CORRUPT_MESSAGE
            | UNKNOWN_TOPIC_OR_PARTITION
            | NOT_LEADER
            | REQUEST_TIMED_OUT
            | NOT_ENOUGH_REPLICAS
            | STORAGE_ERROR
            | UNKNOWN_TOPIC_ID
    )
}

/// Returns the Kafka error code for a failed read of a partition. Transient errors become `NOT_LEADER`, because the
/// Java consumer throws an exception if a fetch fails with [`REQUEST_TIMED_OUT`].
pub(crate) fn of_read(error: &ErrorReply) -> i16 {
    if is_transient(error) { NOT_LEADER } else { of(error) }
}

/// Returns the Kafka error code for a failed request to a coordinator. Transient errors become
/// `COORDINATOR_NOT_AVAILABLE`, which makes clients look up the coordinator and retry.
pub(crate) fn of_coordinator(error: &ErrorReply) -> i16 {
    if is_transient(error) { COORDINATOR_NOT_AVAILABLE } else { of(error) }
}

/// Returns whether a retry of the request may succeed soon, on this node or another.
pub(crate) fn is_transient(error: &ErrorReply) -> bool {
    error.is(ErrorCode::Internal) || matches!(of(error), REQUEST_TIMED_OUT | NOT_LEADER)
}

/// Returns the code for rejected records.
pub(crate) fn of_records(bad: &BadRecords) -> i16 {
    match bad {
        BadRecords::Corrupt(_) => CORRUPT_MESSAGE,
        BadRecords::Invalid(_) => INVALID_RECORD,
        BadRecords::TooLarge(_) => MESSAGE_TOO_LARGE,
        BadRecords::Compression => UNSUPPORTED_COMPRESSION,
        BadRecords::OldFormat => UNSUPPORTED_FORMAT,
    }
}
