//! The message versions that [`crate::versions`] translates, if their structure differs from the older versions.

use super::groups::{
    OffsetCommitRequestPartition, OffsetCommitResponsePartition, OffsetFetchResponsePartition,
};
use super::transactions::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTopicResult, TxnOffsetCommitPartition,
};
use crate::codec::messages;

messages! {
    /// Version 10 of `OffsetCommit`, which identifies topics by id.
    CommitByIdRequest {
        group_id: String [0..],
        generation_id: i32 [0..],
        member_id: String [0..],
        group_instance_id: Option<String> [0..],
        topics: Vec<CommitByIdTopic> [0..],
    }

    /// The offsets to commit for one topic.
    CommitByIdTopic {
        topic_id: u128 [0..],
        partitions: Vec<OffsetCommitRequestPartition> [0..],
    }

    /// Version 6 of `TxnOffsetCommit`, which identifies topics by id.
    TxnCommitByIdRequest {
        transactional_id: String [0..],
        group_id: String [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        generation_id: i32 [0..],
        member_id: String [0..],
        group_instance_id: Option<String> [0..],
        topics: Vec<TxnCommitByIdTopic> [0..],
    }

    /// The offsets to commit in a transaction for one topic.
    TxnCommitByIdTopic {
        topic_id: u128 [0..],
        partitions: Vec<TxnOffsetCommitPartition> [0..],
    }

    /// The response to a [`CommitByIdRequest`] or a [`TxnCommitByIdRequest`].
    CommitByIdResponse {
        throttle_time_ms: i32 [0..],
        topics: Vec<CommitByIdResult> [0..],
    }

    /// The commit results for one topic.
    CommitByIdResult {
        topic_id: u128 [0..],
        partitions: Vec<OffsetCommitResponsePartition> [0..],
    }

    /// Version 10 of `OffsetFetch`, which identifies topics by id.
    OffsetsByIdRequest {
        groups: Vec<OffsetsByIdGroup> [0..],
        require_stable: bool [0..],
    }

    /// A group whose committed offsets are requested.
    OffsetsByIdGroup {
        group_id: String [0..],
        member_id: Option<String> [0..],
        member_epoch: i32 [0..],
        topics: Option<Vec<super::consumer_groups::TopicPartitions>> [0..],
    }

    /// The response to an [`OffsetsByIdRequest`].
    OffsetsByIdResponse {
        throttle_time_ms: i32 [0..],
        groups: Vec<OffsetsByIdGroupResult> [0..],
    }

    /// The committed offsets of one group.
    OffsetsByIdGroupResult {
        group_id: String [0..],
        topics: Vec<OffsetsByIdTopicResult> [0..],
        error_code: i16 [0..],
    }

    /// The committed offsets for one topic.
    OffsetsByIdTopicResult {
        topic_id: u128 [0..],
        partitions: Vec<OffsetFetchResponsePartition> [0..],
    }

    /// Versions 4 and 5 of `AddPartitionsToTxn`, which cover several transactions.
    AddToTransactionsRequest {
        transactions: Vec<AddToTransaction> [0..],
    }

    /// The partitions to add to one transaction.
    AddToTransaction {
        transactional_id: String [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        /// Whether the request only checks that the transaction already has the partitions.
        verify_only: bool [0..],
        topics: Vec<AddPartitionsToTxnTopic> [0..],
    }

    /// The response to an [`AddToTransactionsRequest`].
    AddToTransactionsResponse {
        throttle_time_ms: i32 [0..],
        error_code: i16 [0..],
        results: Vec<AddToTransactionResult> [0..],
    }

    /// The results for one transaction.
    AddToTransactionResult {
        transactional_id: String [0..],
        topics: Vec<AddPartitionsToTxnTopicResult> [0..],
    }

    /// The response to version 5 of `EndTxn`. It has the producer id and epoch for the next transaction, or -1 if they
    /// stay the same.
    EndTxnResponse {
        throttle_time_ms: i32 [0..],
        error_code: i16 [0..],
        producer_id: i64 [0..] = -1,
        producer_epoch: i16 [0..] = -1,
    }
}
