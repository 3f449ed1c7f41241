//! Messages of transactions.

use super::groups::OffsetCommitResponseTopic;
use crate::codec::messages;

messages! {
    /// Adds partitions to a transaction before the producer writes to them.
    AddPartitionsToTxnRequest {
        transactional_id: String [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        topics: Vec<AddPartitionsToTxnTopic> [0..],
    }

    /// The partitions of one topic in a transaction.
    AddPartitionsToTxnTopic {
        name: String [0..],
        partitions: Vec<i32> [0..],
    }

    /// The response to an [`AddPartitionsToTxnRequest`].
    AddPartitionsToTxnResponse {
        throttle_time_ms: i32 [0..],
        results: Vec<AddPartitionsToTxnTopicResult> [0..],
    }

    /// The results of adding the partitions of one topic.
    AddPartitionsToTxnTopicResult {
        name: String [0..],
        results: Vec<AddPartitionsToTxnPartitionResult> [0..],
    }

    /// The result of adding one partition.
    AddPartitionsToTxnPartitionResult {
        partition_index: i32 [0..],
        error_code: i16 [0..],
    }

    /// Adds a group to a transaction before the producer commits offsets for it.
    AddOffsetsToTxnRequest {
        transactional_id: String [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        group_id: String [0..],
    }

    /// The response to an [`AddOffsetsToTxnRequest`] or an [`EndTxnRequest`].
    TxnResponse {
        throttle_time_ms: i32 [0..],
        error_code: i16 [0..],
    }

    /// Ends a transaction.
    EndTxnRequest {
        transactional_id: String [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        committed: bool [0..],
    }

    /// Ends transactions directly in partitions, regardless of the coordinator's state.
    WriteTxnMarkersRequest {
        markers: Vec<WritableTxnMarker> [0..],
    }

    /// The marker for one producer's transaction. The server ignores the requested result and always aborts the
    /// transaction.
    WritableTxnMarker {
        producer_id: i64 [0..],
        _producer_epoch: i16 [0..],
        _transaction_result: bool [0..],
        topics: Vec<WritableTxnMarkerTopic> [0..],
        coordinator_epoch: i32 [0..],
        _transaction_version: i8 [2..],
    }

    /// The partitions of one topic that get the marker.
    WritableTxnMarkerTopic {
        name: String [0..],
        partition_indexes: Vec<i32> [0..],
    }

    /// The response to a [`WriteTxnMarkersRequest`].
    WriteTxnMarkersResponse {
        markers: Vec<WritableTxnMarkerResult> [0..],
    }

    /// The results of writing one producer's marker.
    WritableTxnMarkerResult {
        producer_id: i64 [0..],
        topics: Vec<WritableTxnMarkerTopicResult> [0..],
    }

    /// The marker results for one topic.
    WritableTxnMarkerTopicResult {
        name: String [0..],
        partitions: Vec<WritableTxnMarkerPartitionResult> [0..],
    }

    /// The marker result for one partition.
    WritableTxnMarkerPartitionResult {
        partition_index: i32 [0..],
        error_code: i16 [0..],
    }

    /// Commits offsets in a transaction. They take effect only if the transaction commits.
    TxnOffsetCommitRequest {
        transactional_id: String [0..],
        group_id: String [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        generation_id: i32 [3..] = -1,
        member_id: String [3..],
        group_instance_id: Option<String> [3..],
        topics: Vec<TxnOffsetCommitTopic> [0..],
    }

    /// The offsets to commit for one topic.
    TxnOffsetCommitTopic {
        name: String [0..],
        partitions: Vec<TxnOffsetCommitPartition> [0..],
    }

    /// The offset to commit for one partition.
    TxnOffsetCommitPartition {
        partition_index: i32 [0..],
        committed_offset: i64 [0..],
        _committed_leader_epoch: i32 [2..] = -1,
        committed_metadata: Option<String> [0..],
    }

    /// The response to a [`TxnOffsetCommitRequest`].
    TxnOffsetCommitResponse {
        throttle_time_ms: i32 [0..],
        topics: Vec<OffsetCommitResponseTopic> [0..],
    }

    /// Requests the list of transactional ids.
    ListTransactionsRequest {
        state_filters: Vec<String> [0..],
        producer_id_filters: Vec<i64> [0..],
        duration_filter_ms: i64 [1..] = -1,
        transactional_id_pattern: Option<String> [2..],
    }

    /// The response to a [`ListTransactionsRequest`].
    ListTransactionsResponse {
        throttle_time_ms: i32 [0..],
        error_code: i16 [0..],
        unknown_state_filters: Vec<String> [0..],
        transaction_states: Vec<ListedTransaction> [0..],
    }

    /// One transactional id in a listing.
    ListedTransaction {
        transactional_id: String [0..],
        producer_id: i64 [0..],
        transaction_state: String [0..],
    }

    /// Requests the state of transactions.
    DescribeTransactionsRequest {
        transactional_ids: Vec<String> [0..],
    }

    /// The response to a [`DescribeTransactionsRequest`].
    DescribeTransactionsResponse {
        throttle_time_ms: i32 [0..],
        transaction_states: Vec<DescribedTransaction> [0..],
    }

    /// The state of one transaction.
    DescribedTransaction {
        error_code: i16 [0..],
        transactional_id: String [0..],
        transaction_state: String [0..],
        transaction_timeout_ms: i32 [0..],
        transaction_start_time_ms: i64 [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        topics: Vec<AddPartitionsToTxnTopic> [0..],
    }
}
