//! Messages of groups with server-side partition assignment (KIP-848).

use crate::codec::{Nullable, messages};

messages! {
    /// Joins a group, keeps the membership alive, or leaves the group. Fields that are unchanged since the last
    /// heartbeat may be omitted.
    ConsumerGroupHeartbeatRequest {
        group_id: String [0..],
        member_id: String [0..],
        member_epoch: i32 [0..],
        instance_id: Option<String> [0..],
        rack_id: Option<String> [0..],
        rebalance_timeout_ms: i32 [0..] = -1,
        subscribed_topic_names: Option<Vec<String>> [0..],
        subscribed_topic_regex: Option<String> [1..],
        server_assignor: Option<String> [0..],
        /// The partitions that the member currently owns.
        topic_partitions: Option<Vec<TopicPartitions>> [0..],
    }

    /// A set of partitions of one topic.
    TopicPartitions {
        topic_id: u128 [0..],
        partitions: Vec<i32> [0..],
    }

    /// The response to a [`ConsumerGroupHeartbeatRequest`].
    GroupHeartbeatResponse {
        throttle_time_ms: i32 [0..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
        member_id: Option<String> [0..],
        member_epoch: i32 [0..],
        heartbeat_interval_ms: i32 [0..],
        assignment: Nullable<HeartbeatAssignment> [0..],
    }

    /// The partitions assigned to the member.
    HeartbeatAssignment {
        topic_partitions: Vec<TopicPartitions> [0..],
    }

    /// Requests the state and members of KIP-848 consumer groups or share groups.
    GroupDescribeRequest {
        group_ids: Vec<String> [0..],
        _include_authorized_operations: bool [0..],
    }

    /// The response to a [`GroupDescribeRequest`] for consumer groups.
    ConsumerGroupDescribeResponse {
        throttle_time_ms: i32 [0..],
        groups: Vec<DescribedConsumerGroup> [0..],
    }

    /// A group with its members.
    DescribedConsumerGroup {
        error_code: i16 [0..],
        error_message: Option<String> [0..],
        group_id: String [0..],
        group_state: String [0..],
        group_epoch: i32 [0..],
        assignment_epoch: i32 [0..],
        assignor_name: String [0..],
        members: Vec<ConsumerGroupMember> [0..],
        authorized_operations: i32 [0..] = i32::MIN,
    }

    /// A member of a described consumer group.
    ConsumerGroupMember {
        member_id: String [0..],
        instance_id: Option<String> [0..],
        rack_id: Option<String> [0..],
        member_epoch: i32 [0..],
        client_id: String [0..],
        client_host: String [0..],
        subscribed_topic_names: Vec<String> [0..],
        subscribed_topic_regex: Option<String> [0..],
        assignment: DescribedAssignment [0..],
        target_assignment: DescribedAssignment [0..],
        /// The member's protocol. It is always 1, which means KIP-848.
        member_type: i8 [1..] = 1,
    }

    /// The current or target assignment of a member.
    DescribedAssignment {
        topic_partitions: Vec<DescribedTopicPartitions> [0..],
    }

    /// The assigned partitions of one topic.
    DescribedTopicPartitions {
        topic_id: u128 [0..],
        topic_name: String [0..],
        partitions: Vec<i32> [0..],
    }
}
