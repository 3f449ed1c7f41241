//! Messages of transactions.

use super::groups::OffsetCommitResponseTopic;
use crate::codec::messages;

messages! {
    /// A producer is about to write to these partitions.
    AddPartitionsToTxnRequest {
        transactional_id: String [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        topics: Vec<AddPartitionsToTxnTopic> [0..],
    }

    /// Those of one topic.
    AddPartitionsToTxnTopic {
        name: String [0..],
        partitions: Vec<i32> [0..],
    }

    /// Answers an [`AddPartitionsToTxnRequest`].
    AddPartitionsToTxnResponse {
        throttle_time_ms: i32 [0..],
        results: Vec<AddPartitionsToTxnTopicResult> [0..],
    }

    /// What became of those of one topic.
    AddPartitionsToTxnTopicResult {
        name: String [0..],
        results: Vec<AddPartitionsToTxnPartitionResult> [0..],
    }

    /// What became of one.
    AddPartitionsToTxnPartitionResult {
        partition_index: i32 [0..],
        error_code: i16 [0..],
    }

    /// A producer is about to commit positions of a group.
    AddOffsetsToTxnRequest {
        transactional_id: String [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        group_id: String [0..],
    }

    /// Answers an [`AddOffsetsToTxnRequest`] or an [`EndTxnRequest`].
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

    /// Ends transactions in partitions, whatever their coordinator knows.
    WriteTxnMarkersRequest {
        markers: Vec<WritableTxnMarker> [0..],
    }

    /// That of one producer; it is always aborted.
    WritableTxnMarker {
        producer_id: i64 [0..],
        _producer_epoch: i16 [0..],
        _transaction_result: bool [0..],
        topics: Vec<WritableTxnMarkerTopic> [0..],
        _coordinator_epoch: i32 [0..],
    }

    /// In partitions of one topic.
    WritableTxnMarkerTopic {
        name: String [0..],
        partition_indexes: Vec<i32> [0..],
    }

    /// Answers a [`WriteTxnMarkersRequest`].
    WriteTxnMarkersResponse {
        markers: Vec<WritableTxnMarkerResult> [0..],
    }

    /// What became of that of one producer.
    WritableTxnMarkerResult {
        producer_id: i64 [0..],
        topics: Vec<WritableTxnMarkerTopicResult> [0..],
    }

    /// In partitions of one topic.
    WritableTxnMarkerTopicResult {
        name: String [0..],
        partitions: Vec<WritableTxnMarkerPartitionResult> [0..],
    }

    /// In one partition.
    WritableTxnMarkerPartitionResult {
        partition_index: i32 [0..],
        error_code: i16 [0..],
    }

    /// Positions that count if the transaction is committed.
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

    /// Those in one topic.
    TxnOffsetCommitTopic {
        name: String [0..],
        partitions: Vec<TxnOffsetCommitPartition> [0..],
    }

    /// That in one partition.
    TxnOffsetCommitPartition {
        partition_index: i32 [0..],
        committed_offset: i64 [0..],
        _committed_leader_epoch: i32 [2..] = -1,
        committed_metadata: Option<String> [0..],
    }

    /// Answers a [`TxnOffsetCommitRequest`].
    TxnOffsetCommitResponse {
        throttle_time_ms: i32 [0..],
        topics: Vec<OffsetCommitResponseTopic> [0..],
    }

    /// Which transactional ids are there?
    ListTransactionsRequest {
        state_filters: Vec<String> [0..],
        producer_id_filters: Vec<i64> [0..],
        duration_filter_ms: i64 [1..] = -1,
    }

    /// Answers a [`ListTransactionsRequest`].
    ListTransactionsResponse {
        throttle_time_ms: i32 [0..],
        error_code: i16 [0..],
        unknown_state_filters: Vec<String> [0..],
        transaction_states: Vec<ListedTransaction> [0..],
    }

    /// One of them.
    ListedTransaction {
        transactional_id: String [0..],
        producer_id: i64 [0..],
        transaction_state: String [0..],
    }

    /// How far are these?
    DescribeTransactionsRequest {
        transactional_ids: Vec<String> [0..],
    }

    /// Answers a [`DescribeTransactionsRequest`].
    DescribeTransactionsResponse {
        throttle_time_ms: i32 [0..],
        transaction_states: Vec<DescribedTransaction> [0..],
    }

    /// How far one is.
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
