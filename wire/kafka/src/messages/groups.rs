//! Messages of classic consumer groups, committed offsets and group administration.

#![expect(clippy::struct_field_names, reason = "the names are Kafka's")]

use bytes::Bytes;

use crate::codec::messages;

messages! {
    /// Joins a group. The response is sent once all members have joined.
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

    /// An assignment protocol that the member supports, with the member's metadata for it.
    JoinGroupRequestProtocol {
        name: String [0..],
        metadata: Bytes [0..],
    }

    /// The response to a [`JoinGroupRequest`].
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

    /// A member of the group, as reported to the group leader.
    JoinGroupResponseMember {
        member_id: String [0..],
        group_instance_id: Option<String> [5..],
        metadata: Bytes [0..],
    }

    /// Requests a member's assignment. The group leader's request carries the assignments of all members.
    SyncGroupRequest {
        group_id: String [0..],
        generation_id: i32 [0..],
        member_id: String [0..],
        group_instance_id: Option<String> [3..],
        protocol_type: Option<String> [5..],
        protocol_name: Option<String> [5..],
        assignments: Vec<SyncGroupRequestAssignment> [0..],
    }

    /// The assignment of one member.
    SyncGroupRequestAssignment {
        member_id: String [0..],
        assignment: Bytes [0..],
    }

    /// The response to a [`SyncGroupRequest`].
    SyncGroupResponse {
        throttle_time_ms: i32 [1..],
        error_code: i16 [0..],
        protocol_type: Option<String> [5..],
        protocol_name: Option<String> [5..],
        assignment: Bytes [0..],
    }

    /// Keeps a member's session alive.
    HeartbeatRequest {
        group_id: String [0..],
        generation_id: i32 [0..],
        member_id: String [0..],
        group_instance_id: Option<String> [3..],
    }

    /// The response to a [`HeartbeatRequest`].
    HeartbeatResponse {
        throttle_time_ms: i32 [1..],
        error_code: i16 [0..],
    }

    /// Removes members from a group.
    LeaveGroupRequest {
        group_id: String [0..],
        member_id: String [0..=2],
        members: Vec<MemberIdentity> [3..],
    }

    /// A member that leaves the group.
    MemberIdentity {
        member_id: String [3..],
        group_instance_id: Option<String> [3..],
        _reason: Option<String> [5..],
    }

    /// The response to a [`LeaveGroupRequest`].
    LeaveGroupResponse {
        throttle_time_ms: i32 [1..],
        error_code: i16 [0..],
        members: Vec<MemberResponse> [3..],
    }

    /// The result of removing one member.
    MemberResponse {
        member_id: String [3..],
        group_instance_id: Option<String> [3..],
        error_code: i16 [3..],
    }

    /// Commits a group's offsets.
    OffsetCommitRequest {
        group_id: String [2..],
        generation_id: i32 [2..] = -1,
        member_id: String [2..],
        group_instance_id: Option<String> [7..],
        _retention_time_ms: i64 [2..=4] = -1,
        topics: Vec<OffsetCommitRequestTopic> [2..],
    }

    /// The offsets to commit for one topic.
    OffsetCommitRequestTopic {
        name: String [2..],
        partitions: Vec<OffsetCommitRequestPartition> [2..],
    }

    /// The offset to commit for one partition.
    OffsetCommitRequestPartition {
        partition_index: i32 [2..],
        committed_offset: i64 [2..],
        _committed_leader_epoch: i32 [6..] = -1,
        committed_metadata: Option<String> [2..],
    }

    /// The response to an [`OffsetCommitRequest`].
    OffsetCommitResponse {
        throttle_time_ms: i32 [3..],
        topics: Vec<OffsetCommitResponseTopic> [2..],
    }

    /// The commit results for one topic.
    OffsetCommitResponseTopic {
        name: String [0..],
        partitions: Vec<OffsetCommitResponsePartition> [0..],
    }

    /// The commit result for one partition.
    OffsetCommitResponsePartition {
        partition_index: i32 [0..],
        error_code: i16 [0..],
    }

    /// Requests the committed offsets of groups.
    OffsetFetchRequest {
        group_id: String [1..=7],
        topics: Option<Vec<OffsetFetchRequestTopic>> [1..=7],
        groups: Vec<OffsetFetchRequestGroup> [8..],
        require_stable: bool [7..],
    }

    /// A group whose committed offsets are requested.
    OffsetFetchRequestGroup {
        group_id: String [8..],
        member_id: Option<String> [9..],
        member_epoch: i32 [9..] = -1,
        topics: Option<Vec<OffsetFetchRequestTopic>> [8..],
    }

    /// The partitions of one topic whose committed offsets are requested.
    OffsetFetchRequestTopic {
        name: String [1..],
        partition_indexes: Vec<i32> [1..],
    }

    /// The response to an [`OffsetFetchRequest`].
    OffsetFetchResponse {
        throttle_time_ms: i32 [3..],
        topics: Vec<OffsetFetchResponseTopic> [1..=7],
        error_code: i16 [2..=7],
        groups: Vec<OffsetFetchResponseGroup> [8..],
    }

    /// The committed offsets of one group.
    OffsetFetchResponseGroup {
        group_id: String [8..],
        topics: Vec<OffsetFetchResponseTopic> [8..],
        error_code: i16 [8..],
    }

    /// The committed offsets for one topic.
    OffsetFetchResponseTopic {
        name: String [1..],
        partitions: Vec<OffsetFetchResponsePartition> [1..],
    }

    /// The committed offset for one partition.
    OffsetFetchResponsePartition {
        partition_index: i32 [1..],
        /// The committed offset, or -1 if the group has none.
        committed_offset: i64 [1..] = -1,
        committed_leader_epoch: i32 [5..] = -1,
        metadata: Option<String> [1..] = Some(String::new()),
        error_code: i16 [1..],
    }

    /// Requests the list of groups.
    ListGroupsRequest {
        /// The group states to list. An empty filter matches all states.
        states_filter: Vec<String> [4..],
        types_filter: Vec<String> [5..],
    }

    /// The response to a [`ListGroupsRequest`].
    ListGroupsResponse {
        throttle_time_ms: i32 [1..],
        error_code: i16 [0..],
        groups: Vec<ListedGroup> [0..],
    }

    /// One group in a listing.
    ListedGroup {
        group_id: String [0..],
        protocol_type: String [0..],
        group_state: String [4..],
        group_type: String [5..],
    }

    /// Requests the state and members of groups.
    DescribeGroupsRequest {
        groups: Vec<String> [0..],
        include_authorized_operations: bool [3..],
    }

    /// The response to a [`DescribeGroupsRequest`].
    DescribeGroupsResponse {
        throttle_time_ms: i32 [1..],
        groups: Vec<DescribedGroup> [0..],
    }

    /// A group with its members.
    DescribedGroup {
        error_code: i16 [0..],
        error_message: Option<String> [6..],
        group_id: String [0..],
        group_state: String [0..],
        protocol_type: String [0..],
        protocol_data: String [0..],
        members: Vec<DescribedGroupMember> [0..],
        authorized_operations: i32 [3..] = i32::MIN,
    }

    /// A member of a described group.
    DescribedGroupMember {
        member_id: String [0..],
        group_instance_id: Option<String> [4..],
        client_id: String [0..],
        client_host: String [0..],
        member_metadata: Bytes [0..],
        member_assignment: Bytes [0..],
    }

    /// Deletes groups and their committed offsets.
    DeleteGroupsRequest {
        groups_names: Vec<String> [0..],
    }

    /// The response to a [`DeleteGroupsRequest`].
    DeleteGroupsResponse {
        throttle_time_ms: i32 [0..],
        results: Vec<DeletableGroupResult> [0..],
    }

    /// The result of deleting one group.
    DeletableGroupResult {
        group_id: String [0..],
        error_code: i16 [0..],
        error_message: Option<String> [3..],
    }

    /// Deletes committed offsets of a group.
    OffsetDeleteRequest {
        group_id: String [0..],
        topics: Vec<OffsetDeleteRequestTopic> [0..],
    }

    /// The partitions of one topic whose committed offsets are deleted.
    OffsetDeleteRequestTopic {
        name: String [0..],
        partitions: Vec<OffsetDeleteRequestPartition> [0..],
    }

    /// A partition whose committed offset is deleted.
    OffsetDeleteRequestPartition {
        partition_index: i32 [0..],
    }

    /// The response to an [`OffsetDeleteRequest`].
    OffsetDeleteResponse {
        error_code: i16 [0..],
        throttle_time_ms: i32 [0..],
        topics: Vec<OffsetDeleteResponseTopic> [0..],
    }

    /// The offset deletion results for one topic.
    OffsetDeleteResponseTopic {
        name: String [0..],
        partitions: Vec<OffsetDeleteResponsePartition> [0..],
    }

    /// The offset deletion result for one partition.
    OffsetDeleteResponsePartition {
        partition_index: i32 [0..],
        error_code: i16 [0..],
    }
}
