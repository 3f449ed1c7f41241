//! Messages that move the replicas and the leaders of partitions.

use super::transactions::AddPartitionsToTxnTopic;
use crate::codec::messages;

messages! {
    /// Starts or cancels reassignments.
    AlterPartitionReassignmentsRequest {
        _timeout_ms: i32 [0..],
        allow_replication_factor_change: bool [1..] = true,
        topics: Vec<ReassignableTopic> [0..],
    }

    /// The partitions of one topic that are to be reassigned.
    ReassignableTopic {
        name: String [0..],
        partitions: Vec<ReassignablePartition> [0..],
    }

    /// The new replicas of a partition, or none to cancel its reassignment.
    ReassignablePartition {
        partition_index: i32 [0..],
        replicas: Option<Vec<i32>> [0..],
    }

    /// The response to an [`AlterPartitionReassignmentsRequest`].
    AlterPartitionReassignmentsResponse {
        throttle_time_ms: i32 [0..],
        allow_replication_factor_change: bool [1..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
        responses: Vec<TopicOutcome> [0..],
    }

    /// The results for the partitions of one topic.
    TopicOutcome {
        name: String [0..],
        partitions: Vec<PartitionOutcome> [0..],
    }

    /// The result of a reassignment or an election.
    PartitionOutcome {
        partition_index: i32 [0..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
    }

    /// Requests the reassignments in progress of the named partitions, or of all partitions.
    ListPartitionReassignmentsRequest {
        _timeout_ms: i32 [0..],
        topics: Option<Vec<AddPartitionsToTxnTopic>> [0..],
    }

    /// The response to a [`ListPartitionReassignmentsRequest`].
    ListPartitionReassignmentsResponse {
        throttle_time_ms: i32 [0..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
        topics: Vec<OngoingTopic> [0..],
    }

    /// The reassignments in progress of one topic.
    OngoingTopic {
        name: String [0..],
        partitions: Vec<OngoingPartition> [0..],
    }

    /// A reassignment in progress. `replicas` includes both the added and the removed replicas.
    OngoingPartition {
        partition_index: i32 [0..],
        replicas: Vec<i32> [0..],
        adding_replicas: Vec<i32> [0..],
        removing_replicas: Vec<i32> [0..],
    }

    /// Elects the leaders of the named partitions, or of all partitions.
    ElectLeadersRequest {
        /// 0 elects the preferred leader, and 1 any replica even if it lacks records.
        election_type: i8 [1..],
        topic_partitions: Option<Vec<AddPartitionsToTxnTopic>> [0..],
        _timeout_ms: i32 [0..],
    }

    /// The response to an [`ElectLeadersRequest`].
    ElectLeadersResponse {
        throttle_time_ms: i32 [0..],
        error_code: i16 [1..],
        replica_election_results: Vec<TopicOutcome> [0..],
    }
}
