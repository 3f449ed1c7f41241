//! Messages of share groups. Version 0 of those for members was a preview, which no client speaks any more.

use super::modern::{DescribedAssignment, TopicPartitions};
use crate::codec::{Pieces, messages};

messages! {
    /// A member joins, lives or leaves. It is answered as one of a consumer group.
    ShareGroupHeartbeatRequest {
        group_id: String [1..],
        member_id: String [1..],
        member_epoch: i32 [1..],
        rack_id: Option<String> [1..],
        subscribed_topic_names: Option<Vec<String>> [1..],
    }

    /// Answers a [`GroupDescribeRequest`](super::modern::GroupDescribeRequest) about share groups.
    ShareGroupDescribeResponse {
        throttle_time_ms: i32 [1..],
        groups: Vec<DescribedShareGroup> [1..],
    }

    /// A group with its members.
    DescribedShareGroup {
        error_code: i16 [1..],
        error_message: Option<String> [1..],
        group_id: String [1..],
        group_state: String [1..],
        group_epoch: i32 [1..],
        assignment_epoch: i32 [1..],
        assignor_name: String [1..],
        members: Vec<ShareGroupMember> [1..],
        authorized_operations: i32 [1..] = i32::MIN,
    }

    /// A member.
    ShareGroupMember {
        member_id: String [1..],
        rack_id: Option<String> [1..],
        member_epoch: i32 [1..],
        client_id: String [1..],
        client_host: String [1..],
        subscribed_topic_names: Vec<String> [1..],
        assignment: DescribedAssignment [1..],
    }

    /// Acknowledges records, and asks for more.
    ShareFetchRequest {
        group_id: Option<String> [1..],
        member_id: Option<String> [1..],
        /// 0 opens a session, -1 closes it.
        share_session_epoch: i32 [1..],
        max_wait_ms: i32 [1..],
        _min_bytes: i32 [1..],
        max_bytes: i32 [1..],
        max_records: i32 [1..],
        _batch_size: i32 [1..],
        _share_acquire_mode: i8 [2..],
        is_renew_ack: bool [2..],
        /// These are part of the session from now on.
        topics: Vec<AcknowledgedTopic> [1..],
        forgotten_topics_data: Vec<TopicPartitions> [1..],
    }

    /// Partitions of a topic.
    AcknowledgedTopic {
        topic_id: u128 [1..],
        partitions: Vec<AcknowledgedPartition> [1..],
    }

    /// What became of records of a partition.
    AcknowledgedPartition {
        partition_index: i32 [1..],
        batches: Vec<AcknowledgementBatch> [1..],
    }

    /// What became of consecutive records: one type for all, or one for each.
    AcknowledgementBatch {
        first_offset: i64 [1..],
        last_offset: i64 [1..],
        acknowledge_types: Vec<i8> [1..],
    }

    /// Answers a [`ShareFetchRequest`].
    ShareFetchResponse {
        throttle_time_ms: i32 [1..],
        error_code: i16 [1..],
        error_message: Option<String> [1..],
        acquisition_lock_timeout_ms: i32 [1..],
        responses: Vec<ShareFetchTopic> [1..],
        /// Always empty: no other leader is ever named.
        node_endpoints: Vec<i8> [1..],
    }

    /// The records of a topic.
    ShareFetchTopic {
        topic_id: u128 [1..],
        partitions: Vec<ShareFetchPartition> [1..],
    }

    /// Whole batches of a partition, and which of their records are the member's.
    ShareFetchPartition {
        partition_index: i32 [1..],
        error_code: i16 [1..],
        error_message: Option<String> [1..],
        acknowledge_error_code: i16 [1..],
        acknowledge_error_message: Option<String> [1..],
        current_leader: CurrentLeader [1..],
        records: Pieces [1..],
        acquired_records: Vec<AcquiredRecords> [1..],
    }

    /// Never said.
    CurrentLeader {
        leader_id: i32 [1..] = -1,
        leader_epoch: i32 [1..] = -1,
    }

    /// Consecutive records, and which attempt this is for them.
    AcquiredRecords {
        first_offset: i64 [1..],
        last_offset: i64 [1..],
        delivery_count: i16 [1..],
    }

    /// Acknowledges records.
    ShareAcknowledgeRequest {
        group_id: Option<String> [1..],
        member_id: Option<String> [1..],
        share_session_epoch: i32 [1..],
        _is_renew_ack: bool [2..],
        topics: Vec<AcknowledgedTopic> [1..],
    }

    /// Answers a [`ShareAcknowledgeRequest`].
    ShareAcknowledgeResponse {
        throttle_time_ms: i32 [1..],
        error_code: i16 [1..],
        error_message: Option<String> [1..],
        acquisition_lock_timeout_ms: i32 [2..],
        responses: Vec<ShareAcknowledgeTopic> [1..],
        /// Always empty.
        node_endpoints: Vec<i8> [1..],
    }

    /// For a topic.
    ShareAcknowledgeTopic {
        topic_id: u128 [1..],
        partitions: Vec<ShareAcknowledgePartition> [1..],
    }

    /// For a partition.
    ShareAcknowledgePartition {
        partition_index: i32 [1..],
        error_code: i16 [1..],
        error_message: Option<String> [1..],
        current_leader: CurrentLeader [1..],
    }

    /// How far are share groups?
    DescribeShareGroupOffsetsRequest {
        groups: Vec<AskedShareGroup> [0..],
    }

    /// One of them.
    AskedShareGroup {
        group_id: String [0..],
        /// `None` stands for all.
        topics: Option<Vec<AskedShareTopic>> [0..],
    }

    /// Partitions of a topic.
    AskedShareTopic {
        topic_name: String [0..],
        partitions: Vec<i32> [0..],
    }

    /// Answers a [`DescribeShareGroupOffsetsRequest`].
    DescribeShareGroupOffsetsResponse {
        throttle_time_ms: i32 [0..],
        groups: Vec<ShareGroupOffsets> [0..],
    }

    /// How far a group is.
    ShareGroupOffsets {
        group_id: String [0..],
        topics: Vec<ShareTopicOffsets> [0..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
    }

    /// In a topic.
    ShareTopicOffsets {
        topic_name: String [0..],
        topic_id: u128 [0..],
        partitions: Vec<SharePartitionOffset> [0..],
    }

    /// In a partition.
    SharePartitionOffset {
        partition_index: i32 [0..],
        start_offset: i64 [0..] = -1,
        leader_epoch: i32 [0..] = -1,
        lag: i64 [1..] = -1,
        error_code: i16 [0..],
        error_message: Option<String> [0..],
    }

    /// Has a share group without members go on elsewhere.
    AlterShareGroupOffsetsRequest {
        group_id: String [0..],
        topics: Vec<AlterShareTopic> [0..],
    }

    /// In a topic.
    AlterShareTopic {
        topic_name: String [0..],
        partitions: Vec<AlterSharePartition> [0..],
    }

    /// In a partition.
    AlterSharePartition {
        partition_index: i32 [0..],
        start_offset: i64 [0..],
    }

    /// Answers an [`AlterShareGroupOffsetsRequest`].
    AlterShareGroupOffsetsResponse {
        throttle_time_ms: i32 [0..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
        responses: Vec<AlteredShareTopic> [0..],
    }

    /// For a topic.
    AlteredShareTopic {
        topic_name: String [0..],
        topic_id: u128 [0..],
        partitions: Vec<AlteredSharePartition> [0..],
    }

    /// For a partition.
    AlteredSharePartition {
        partition_index: i32 [0..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
    }

    /// Has a share group without members forget topics.
    DeleteShareGroupOffsetsRequest {
        group_id: String [0..],
        topics: Vec<DeleteShareTopic> [0..],
    }

    /// One of them.
    DeleteShareTopic {
        topic_name: String [0..],
    }

    /// Answers a [`DeleteShareGroupOffsetsRequest`].
    DeleteShareGroupOffsetsResponse {
        throttle_time_ms: i32 [0..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
        responses: Vec<DeletedShareTopic> [0..],
    }

    /// For a topic.
    DeletedShareTopic {
        topic_name: String [0..],
        topic_id: u128 [0..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
    }
}
