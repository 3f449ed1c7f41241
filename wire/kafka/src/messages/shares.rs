//! Messages of share groups. Version 0 of the member requests was a preview that no current client uses.

use super::consumer_groups::{DescribedAssignment, TopicPartitions};
use crate::codec::{Pieces, messages};

messages! {
    /// Joins a share group, keeps the membership alive, or leaves the group. The response has the same format as for a
    /// consumer group.
    ShareGroupHeartbeatRequest {
        group_id: String [1..],
        member_id: String [1..],
        member_epoch: i32 [1..],
        rack_id: Option<String> [1..],
        subscribed_topic_names: Option<Vec<String>> [1..],
    }

    /// The response to a [`GroupDescribeRequest`](super::consumer_groups::GroupDescribeRequest) for share groups.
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

    /// A member of a described share group.
    ShareGroupMember {
        member_id: String [1..],
        rack_id: Option<String> [1..],
        member_epoch: i32 [1..],
        client_id: String [1..],
        client_host: String [1..],
        subscribed_topic_names: Vec<String> [1..],
        assignment: DescribedAssignment [1..],
    }

    /// Acknowledges records and fetches more.
    ShareFetchRequest {
        group_id: Option<String> [1..],
        member_id: Option<String> [1..],
        /// The share session epoch. 0 opens a session, and -1 closes it.
        share_session_epoch: i32 [1..],
        max_wait_ms: i32 [1..],
        _min_bytes: i32 [1..],
        max_bytes: i32 [1..],
        max_records: i32 [1..],
        _batch_size: i32 [1..],
        _share_acquire_mode: i8 [2..],
        is_renew_ack: bool [2..],
        /// The partitions to add to the share session, with their acknowledgements.
        topics: Vec<AcknowledgedTopic> [1..],
        forgotten_topics_data: Vec<TopicPartitions> [1..],
    }

    /// The acknowledgements for one topic.
    AcknowledgedTopic {
        topic_id: u128 [1..],
        partitions: Vec<AcknowledgedPartition> [1..],
    }

    /// The acknowledgements for one partition.
    AcknowledgedPartition {
        partition_index: i32 [1..],
        batches: Vec<AcknowledgementBatch> [1..],
    }

    /// The acknowledgement of consecutive records, with either one type for all records or one type per record.
    AcknowledgementBatch {
        first_offset: i64 [1..],
        last_offset: i64 [1..],
        acknowledge_types: Vec<i8> [1..],
    }

    /// The response to a [`ShareFetchRequest`].
    ShareFetchResponse {
        throttle_time_ms: i32 [1..],
        error_code: i16 [1..],
        error_message: Option<String> [1..],
        acquisition_lock_timeout_ms: i32 [1..],
        responses: Vec<ShareFetchTopic> [1..],
        /// Always empty, because the server never names another leader.
        node_endpoints: Vec<i8> [1..],
    }

    /// The fetched records of one topic.
    ShareFetchTopic {
        topic_id: u128 [1..],
        partitions: Vec<ShareFetchPartition> [1..],
    }

    /// Complete batches of one partition, and the records in them that the member has acquired.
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

    /// A hint about the partition's leader. The server always leaves it unset.
    CurrentLeader {
        leader_id: i32 [1..] = -1,
        leader_epoch: i32 [1..] = -1,
    }

    /// A range of consecutive acquired records and their delivery count.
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

    /// The response to a [`ShareAcknowledgeRequest`].
    ShareAcknowledgeResponse {
        throttle_time_ms: i32 [1..],
        error_code: i16 [1..],
        error_message: Option<String> [1..],
        acquisition_lock_timeout_ms: i32 [2..],
        responses: Vec<ShareAcknowledgeTopic> [1..],
        /// Always empty.
        node_endpoints: Vec<i8> [1..],
    }

    /// The acknowledgement results for one topic.
    ShareAcknowledgeTopic {
        topic_id: u128 [1..],
        partitions: Vec<ShareAcknowledgePartition> [1..],
    }

    /// The acknowledgement result for one partition.
    ShareAcknowledgePartition {
        partition_index: i32 [1..],
        error_code: i16 [1..],
        error_message: Option<String> [1..],
        current_leader: CurrentLeader [1..],
    }

    /// Requests the start offsets and lag of share groups.
    DescribeShareGroupOffsetsRequest {
        groups: Vec<AskedShareGroup> [0..],
    }

    /// A share group whose offsets are requested.
    AskedShareGroup {
        group_id: String [0..],
        /// The requested topics, or `None` for all topics.
        topics: Option<Vec<AskedShareTopic>> [0..],
    }

    /// The requested partitions of one topic.
    AskedShareTopic {
        topic_name: String [0..],
        partitions: Vec<i32> [0..],
    }

    /// The response to a [`DescribeShareGroupOffsetsRequest`].
    DescribeShareGroupOffsetsResponse {
        throttle_time_ms: i32 [0..],
        groups: Vec<ShareGroupOffsets> [0..],
    }

    /// The offsets of one share group.
    ShareGroupOffsets {
        group_id: String [0..],
        topics: Vec<ShareTopicOffsets> [0..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
    }

    /// A share group's offsets in one topic.
    ShareTopicOffsets {
        topic_name: String [0..],
        topic_id: u128 [0..],
        partitions: Vec<SharePartitionOffset> [0..],
    }

    /// A share group's start offset and lag in one partition.
    SharePartitionOffset {
        partition_index: i32 [0..],
        start_offset: i64 [0..] = -1,
        leader_epoch: i32 [0..] = -1,
        lag: i64 [1..] = -1,
        error_code: i16 [0..],
        error_message: Option<String> [0..],
    }

    /// Resets the start offsets of a share group that has no members.
    AlterShareGroupOffsetsRequest {
        group_id: String [0..],
        topics: Vec<AlterShareTopic> [0..],
    }

    /// The new start offsets for one topic.
    AlterShareTopic {
        topic_name: String [0..],
        partitions: Vec<AlterSharePartition> [0..],
    }

    /// The new start offset for one partition.
    AlterSharePartition {
        partition_index: i32 [0..],
        start_offset: i64 [0..],
    }

    /// The response to an [`AlterShareGroupOffsetsRequest`].
    AlterShareGroupOffsetsResponse {
        throttle_time_ms: i32 [0..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
        responses: Vec<AlteredShareTopic> [0..],
    }

    /// The reset results for one topic.
    AlteredShareTopic {
        topic_name: String [0..],
        topic_id: u128 [0..],
        partitions: Vec<AlteredSharePartition> [0..],
    }

    /// The reset result for one partition.
    AlteredSharePartition {
        partition_index: i32 [0..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
    }

    /// Deletes the offsets for some topics from a share group that has no members.
    DeleteShareGroupOffsetsRequest {
        group_id: String [0..],
        topics: Vec<DeleteShareTopic> [0..],
    }

    /// A topic whose offsets are deleted.
    DeleteShareTopic {
        topic_name: String [0..],
    }

    /// The response to a [`DeleteShareGroupOffsetsRequest`].
    DeleteShareGroupOffsetsResponse {
        throttle_time_ms: i32 [0..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
        responses: Vec<DeletedShareTopic> [0..],
    }

    /// The offset deletion result for one topic.
    DeletedShareTopic {
        topic_name: String [0..],
        topic_id: u128 [0..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
    }
}
