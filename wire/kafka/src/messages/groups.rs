//! Messages of consumer groups.

#![expect(clippy::struct_field_names, reason = "the names are Kafka's")]

use bytes::Bytes;

use crate::codec::messages;

messages! {
    /// A member wants to be in a group. Answered when all members have come.
    JoinGroupRequest {
        group_id: String [0..],
        session_timeout_ms: i32 [0..],
        rebalance_timeout_ms: i32 [1..] = -1,
        member_id: String [0..],
        group_instance_id: Option<String> [5..],
        protocol_type: String [0..],
        protocols: Vec<JoinGroupRequestProtocol> [0..],
        _reason: Option<String> [8..],
    }

    /// A way to assign partitions that the member knows, and what it says in it.
    JoinGroupRequestProtocol {
        name: String [0..],
        metadata: Bytes [0..],
    }

    /// Answers a [`JoinGroupRequest`].
    JoinGroupResponse {
        throttle_time_ms: i32 [2..],
        error_code: i16 [0..],
        generation_id: i32 [0..] = -1,
        protocol_type: Option<String> [7..],
        protocol_name: Option<String> [0..] = Some(String::new()),
        leader: String [0..],
        skip_assignment: bool [9..],
        member_id: String [0..],
        members: Vec<JoinGroupResponseMember> [0..],
    }

    /// A member, as the leader is told.
    JoinGroupResponseMember {
        member_id: String [0..],
        group_instance_id: Option<String> [5..],
        metadata: Bytes [0..],
    }

    /// A member asks for its partitions; the leader brings those of all.
    SyncGroupRequest {
        group_id: String [0..],
        generation_id: i32 [0..],
        member_id: String [0..],
        group_instance_id: Option<String> [3..],
        protocol_type: Option<String> [5..],
        protocol_name: Option<String> [5..],
        assignments: Vec<SyncGroupRequestAssignment> [0..],
    }

    /// The partitions of a member.
    SyncGroupRequestAssignment {
        member_id: String [0..],
        assignment: Bytes [0..],
    }

    /// Answers a [`SyncGroupRequest`].
    SyncGroupResponse {
        throttle_time_ms: i32 [1..],
        error_code: i16 [0..],
        protocol_type: Option<String> [5..],
        protocol_name: Option<String> [5..],
        assignment: Bytes [0..],
    }

    /// A member lives.
    HeartbeatRequest {
        group_id: String [0..],
        generation_id: i32 [0..],
        member_id: String [0..],
        group_instance_id: Option<String> [3..],
    }

    /// Answers a [`HeartbeatRequest`].
    HeartbeatResponse {
        throttle_time_ms: i32 [1..],
        error_code: i16 [0..],
    }

    /// Members leave.
    LeaveGroupRequest {
        group_id: String [0..],
        member_id: String [0..=2],
        members: Vec<MemberIdentity> [3..],
    }

    /// One of them.
    MemberIdentity {
        member_id: String [3..],
        group_instance_id: Option<String> [3..],
        _reason: Option<String> [5..],
    }

    /// Answers a [`LeaveGroupRequest`].
    LeaveGroupResponse {
        throttle_time_ms: i32 [1..],
        error_code: i16 [0..],
        members: Vec<MemberResponse> [3..],
    }

    /// What became of one.
    MemberResponse {
        member_id: String [3..],
        group_instance_id: Option<String> [3..],
        error_code: i16 [3..],
    }

    /// Up to where a group has read.
    OffsetCommitRequest {
        group_id: String [2..],
        generation_id: i32 [2..] = -1,
        member_id: String [2..],
        group_instance_id: Option<String> [7..],
        _retention_time_ms: i64 [2..=4] = -1,
        topics: Vec<OffsetCommitRequestTopic> [2..],
    }

    /// In a topic.
    OffsetCommitRequestTopic {
        name: String [2..],
        partitions: Vec<OffsetCommitRequestPartition> [2..],
    }

    /// In a partition.
    OffsetCommitRequestPartition {
        partition_index: i32 [2..],
        committed_offset: i64 [2..],
        _committed_leader_epoch: i32 [6..] = -1,
        committed_metadata: Option<String> [2..],
    }

    /// Answers an [`OffsetCommitRequest`].
    OffsetCommitResponse {
        throttle_time_ms: i32 [3..],
        topics: Vec<OffsetCommitResponseTopic> [2..],
    }

    /// For a topic.
    OffsetCommitResponseTopic {
        name: String [0..],
        partitions: Vec<OffsetCommitResponsePartition> [0..],
    }

    /// For a partition.
    OffsetCommitResponsePartition {
        partition_index: i32 [0..],
        error_code: i16 [0..],
    }

    /// Up to where have groups read?
    OffsetFetchRequest {
        group_id: String [1..=7],
        topics: Option<Vec<OffsetFetchRequestTopic>> [1..=7],
        groups: Vec<OffsetFetchRequestGroup> [8..],
        require_stable: bool [7..],
    }

    /// One group.
    OffsetFetchRequestGroup {
        group_id: String [8..],
        member_id: Option<String> [9..],
        member_epoch: i32 [9..] = -1,
        topics: Option<Vec<OffsetFetchRequestTopic>> [8..],
    }

    /// One topic.
    OffsetFetchRequestTopic {
        name: String [1..],
        partition_indexes: Vec<i32> [1..],
    }

    /// Answers an [`OffsetFetchRequest`].
    OffsetFetchResponse {
        throttle_time_ms: i32 [3..],
        topics: Vec<OffsetFetchResponseTopic> [1..=7],
        error_code: i16 [2..=7],
        groups: Vec<OffsetFetchResponseGroup> [8..],
    }

    /// The positions of a group.
    OffsetFetchResponseGroup {
        group_id: String [8..],
        topics: Vec<OffsetFetchResponseTopic> [8..],
        error_code: i16 [8..],
    }

    /// Those in a topic.
    OffsetFetchResponseTopic {
        name: String [1..],
        partitions: Vec<OffsetFetchResponsePartition> [1..],
    }

    /// That in a partition.
    OffsetFetchResponsePartition {
        partition_index: i32 [1..],
        /// -1 if the group has none.
        committed_offset: i64 [1..] = -1,
        committed_leader_epoch: i32 [5..] = -1,
        metadata: Option<String> [1..] = Some(String::new()),
        error_code: i16 [1..],
    }

    /// Which groups are there?
    ListGroupsRequest {
        /// Empty for all.
        states_filter: Vec<String> [4..],
        types_filter: Vec<String> [5..],
    }

    /// Answers a [`ListGroupsRequest`].
    ListGroupsResponse {
        throttle_time_ms: i32 [1..],
        error_code: i16 [0..],
        groups: Vec<ListedGroup> [0..],
    }

    /// A group.
    ListedGroup {
        group_id: String [0..],
        protocol_type: String [0..],
        group_state: String [4..],
        group_type: String [5..],
    }

    /// Who is in these groups?
    DescribeGroupsRequest {
        groups: Vec<String> [0..],
        _include_authorized_operations: bool [3..],
    }

    /// Answers a [`DescribeGroupsRequest`].
    DescribeGroupsResponse {
        throttle_time_ms: i32 [1..],
        groups: Vec<DescribedGroup> [0..],
    }

    /// A group with its members.
    DescribedGroup {
        error_code: i16 [0..],
        group_id: String [0..],
        group_state: String [0..],
        protocol_type: String [0..],
        protocol_data: String [0..],
        members: Vec<DescribedGroupMember> [0..],
        authorized_operations: i32 [3..] = i32::MIN,
    }

    /// A member.
    DescribedGroupMember {
        member_id: String [0..],
        group_instance_id: Option<String> [4..],
        client_id: String [0..],
        client_host: String [0..],
        member_metadata: Bytes [0..],
        member_assignment: Bytes [0..],
    }

    /// Deletes groups and their positions.
    DeleteGroupsRequest {
        groups_names: Vec<String> [0..],
    }

    /// Answers a [`DeleteGroupsRequest`].
    DeleteGroupsResponse {
        throttle_time_ms: i32 [0..],
        results: Vec<DeletableGroupResult> [0..],
    }

    /// What became of one.
    DeletableGroupResult {
        group_id: String [0..],
        error_code: i16 [0..],
    }

    /// Deletes positions of a group.
    OffsetDeleteRequest {
        group_id: String [0..],
        topics: Vec<OffsetDeleteRequestTopic> [0..],
    }

    /// Those in a topic.
    OffsetDeleteRequestTopic {
        name: String [0..],
        partitions: Vec<OffsetDeleteRequestPartition> [0..],
    }

    /// That in a partition.
    OffsetDeleteRequestPartition {
        partition_index: i32 [0..],
    }

    /// Answers an [`OffsetDeleteRequest`].
    OffsetDeleteResponse {
        error_code: i16 [0..],
        throttle_time_ms: i32 [0..],
        topics: Vec<OffsetDeleteResponseTopic> [0..],
    }

    /// For a topic.
    OffsetDeleteResponseTopic {
        name: String [0..],
        partitions: Vec<OffsetDeleteResponsePartition> [0..],
    }

    /// For a partition.
    OffsetDeleteResponsePartition {
        partition_index: i32 [0..],
        error_code: i16 [0..],
    }
}
