//! The messages that are understood, with the versions that have each field.
//!
//! Fields that begin with `_` are read and not used. The lists of Kafka's protocol guide have the same names.

pub(crate) mod access;
pub(crate) mod admin;
pub(crate) mod groups;
pub(crate) mod modern;
pub(crate) mod shares;
pub(crate) mod transactions;

use bytes::Bytes;

use crate::codec::{Pieces, messages};

messages! {
    /// Who asks; the rest of the header is in [`crate::api`].
    ApiVersionsRequest {
        client_software_name: String [3..],
        client_software_version: String [3..],
    }

    /// Versions that are understood.
    ApiVersion {
        api_key: i16 [0..],
        min_version: i16 [0..],
        max_version: i16 [0..],
    }

    /// Answers an [`ApiVersionsRequest`].
    ApiVersionsResponse {
        error_code: i16 [0..],
        api_keys: Vec<ApiVersion> [0..],
        throttle_time_ms: i32 [1..],
    }

    /// Which brokers and topics are there?
    MetadataRequest {
        /// `None` stands for all.
        topics: Option<Vec<MetadataRequestTopic>> [0..],
        allow_auto_topic_creation: bool [4..] = true,
        _include_cluster_authorized_operations: bool [8..=10],
        include_topic_authorized_operations: bool [8..],
    }

    /// One of them.
    MetadataRequestTopic {
        topic_id: u128 [10..],
        name: Option<String> [0..],
    }

    /// Answers a [`MetadataRequest`].
    MetadataResponse {
        throttle_time_ms: i32 [3..],
        brokers: Vec<MetadataResponseBroker> [0..],
        cluster_id: Option<String> [2..],
        controller_id: i32 [1..],
        topics: Vec<MetadataResponseTopic> [0..],
        cluster_authorized_operations: i32 [8..=10] = i32::MIN,
        error_code: i16 [13..],
    }

    /// Where clients reach a broker.
    MetadataResponseBroker {
        node_id: i32 [0..],
        host: String [0..],
        port: i32 [0..],
        rack: Option<String> [1..],
    }

    /// A topic, or why there is none.
    MetadataResponseTopic {
        error_code: i16 [0..],
        name: Option<String> [0..],
        topic_id: u128 [10..],
        is_internal: bool [1..],
        partitions: Vec<MetadataResponsePartition> [0..],
        topic_authorized_operations: i32 [8..] = i32::MIN,
    }

    /// Who leads a partition.
    MetadataResponsePartition {
        error_code: i16 [0..],
        partition_index: i32 [0..],
        leader_id: i32 [0..],
        /// -1: clients need not check it, because acknowledged records are never replaced.
        leader_epoch: i32 [7..] = -1,
        replica_nodes: Vec<i32> [0..],
        isr_nodes: Vec<i32> [0..],
        offline_replicas: Vec<i32> [5..],
    }

    /// Which broker coordinates a group?
    FindCoordinatorRequest {
        key: String [0..=3],
        key_type: i8 [1..],
        coordinator_keys: Vec<String> [4..],
    }

    /// Answers a [`FindCoordinatorRequest`].
    FindCoordinatorResponse {
        throttle_time_ms: i32 [1..],
        error_code: i16 [0..=3],
        error_message: Option<String> [1..=3],
        node_id: i32 [0..=3],
        host: String [0..=3],
        port: i32 [0..=3],
        coordinators: Vec<Coordinator> [4..],
    }

    /// That of one group.
    Coordinator {
        key: String [0..],
        node_id: i32 [0..],
        host: String [0..],
        port: i32 [0..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
    }

    /// Records to be appended.
    ProduceRequest {
        transactional_id: Option<String> [3..],
        acks: i16 [3..],
        _timeout_ms: i32 [3..],
        topic_data: Vec<TopicProduceData> [3..],
    }

    /// Those for a topic.
    TopicProduceData {
        name: String [3..=12],
        topic_id: u128 [13..],
        partition_data: Vec<PartitionProduceData> [3..],
    }

    /// Those for a partition.
    PartitionProduceData {
        index: i32 [3..],
        records: Option<Bytes> [3..],
    }

    /// Answers a [`ProduceRequest`].
    ProduceResponse {
        responses: Vec<TopicProduceResponse> [3..],
        throttle_time_ms: i32 [3..],
    }

    /// What became of the records for a topic.
    TopicProduceResponse {
        name: String [3..=12],
        topic_id: u128 [13..],
        partition_responses: Vec<PartitionProduceResponse> [3..],
    }

    /// What became of those for a partition.
    PartitionProduceResponse {
        index: i32 [3..],
        error_code: i16 [3..],
        base_offset: i64 [3..] = -1,
        log_append_time_ms: i64 [3..] = -1,
        log_start_offset: i64 [5..] = -1,
        record_errors: Vec<BatchIndexAndErrorMessage> [8..],
        error_message: Option<String> [8..],
    }

    /// What is wrong with a record; never said, as batches are taken or refused as a whole.
    BatchIndexAndErrorMessage {
        batch_index: i32 [8..],
        batch_index_error_message: Option<String> [8..],
    }

    /// Reads records.
    FetchRequest {
        _replica_id: i32 [4..=14] = -1,
        max_wait_ms: i32 [4..],
        min_bytes: i32 [4..],
        max_bytes: i32 [4..] = i32::MAX,
        _isolation_level: i8 [4..],
        session_id: i32 [7..],
        _session_epoch: i32 [7..] = -1,
        topics: Vec<FetchTopic> [4..],
        _forgotten_topics_data: Vec<ForgottenTopic> [7..],
        _rack_id: String [11..],
    }

    /// Those of a topic.
    FetchTopic {
        topic: String [4..=12],
        topic_id: u128 [13..],
        partitions: Vec<FetchPartition> [4..],
    }

    /// Those of a partition.
    FetchPartition {
        partition: i32 [4..],
        _current_leader_epoch: i32 [9..] = -1,
        fetch_offset: i64 [4..],
        _last_fetched_epoch: i32 [12..] = -1,
        _log_start_offset: i64 [5..] = -1,
        partition_max_bytes: i32 [4..],
    }

    /// Belongs to sessions, which are never opened.
    ForgottenTopic {
        _topic: String [7..=12],
        _topic_id: u128 [13..],
        _partitions: Vec<i32> [7..],
    }

    /// Answers a [`FetchRequest`].
    FetchResponse {
        throttle_time_ms: i32 [4..],
        error_code: i16 [7..],
        session_id: i32 [7..],
        responses: Vec<FetchableTopicResponse> [4..],
    }

    /// The records of a topic.
    FetchableTopicResponse {
        topic: String [4..=12],
        topic_id: u128 [13..],
        partitions: Vec<PartitionData> [4..],
    }

    /// The records of a partition.
    PartitionData {
        partition_index: i32 [4..],
        error_code: i16 [4..],
        high_watermark: i64 [4..] = -1,
        last_stable_offset: i64 [4..] = -1,
        log_start_offset: i64 [5..] = -1,
        aborted_transactions: Option<Vec<AbortedTransaction>> [4..],
        preferred_read_replica: i32 [11..] = -1,
        records: Pieces [4..],
    }

    /// There is none yet.
    AbortedTransaction {
        producer_id: i64 [4..],
        first_offset: i64 [4..],
    }

    /// Which offset does a time stand for?
    ListOffsetsRequest {
        _replica_id: i32 [1..] = -1,
        _isolation_level: i8 [2..],
        topics: Vec<ListOffsetsTopic> [1..],
    }

    /// In a topic.
    ListOffsetsTopic {
        name: String [1..],
        partitions: Vec<ListOffsetsPartition> [1..],
    }

    /// In a partition.
    ListOffsetsPartition {
        partition_index: i32 [1..],
        _current_leader_epoch: i32 [4..] = -1,
        /// In milliseconds; -1 is the end, -2 the beginning.
        timestamp: i64 [1..],
    }

    /// Answers a [`ListOffsetsRequest`].
    ListOffsetsResponse {
        throttle_time_ms: i32 [2..],
        topics: Vec<ListOffsetsTopicResponse> [1..],
    }

    /// The offsets in a topic.
    ListOffsetsTopicResponse {
        name: String [1..],
        partitions: Vec<ListOffsetsPartitionResponse> [1..],
    }

    /// That in a partition.
    ListOffsetsPartitionResponse {
        partition_index: i32 [1..],
        error_code: i16 [1..],
        timestamp: i64 [1..] = -1,
        offset: i64 [1..] = -1,
        leader_epoch: i32 [4..] = -1,
    }

    /// Requests the ends of leader epochs, so that a consumer can detect truncation after a failover.
    OffsetForLeaderEpochRequest {
        _replica_id: i32 [3..] = -2,
        topics: Vec<OffsetForLeaderTopic> [0..],
    }

    /// The partitions of a topic.
    OffsetForLeaderTopic {
        topic: String [0..],
        partitions: Vec<OffsetForLeaderPartition> [0..],
    }

    /// A partition, and the epoch of the last record that the consumer has read.
    OffsetForLeaderPartition {
        partition: i32 [0..],
        _current_leader_epoch: i32 [2..] = -1,
        leader_epoch: i32 [0..],
    }

    /// The response to an [`OffsetForLeaderEpochRequest`].
    OffsetForLeaderEpochResponse {
        throttle_time_ms: i32 [2..],
        topics: Vec<OffsetForLeaderTopicResult> [0..],
    }

    /// The results for a topic.
    OffsetForLeaderTopicResult {
        topic: String [0..],
        partitions: Vec<EpochEndOffset> [0..],
    }

    /// The end of an epoch in a partition.
    EpochEndOffset {
        error_code: i16 [0..],
        partition: i32 [0..],
        leader_epoch: i32 [1..] = -1,
        end_offset: i64 [0..] = -1,
    }

    /// Who may say "this record is the same as that one"?
    InitProducerIdRequest {
        transactional_id: Option<String> [0..],
        transaction_timeout_ms: i32 [0..],
        producer_id: i64 [3..] = -1,
        producer_epoch: i16 [3..] = -1,
    }

    /// Answers an [`InitProducerIdRequest`].
    InitProducerIdResponse {
        throttle_time_ms: i32 [0..],
        error_code: i16 [0..],
        producer_id: i64 [0..] = -1,
        producer_epoch: i16 [0..],
    }

    /// Makes topics.
    CreateTopicsRequest {
        topics: Vec<CreatableTopic> [2..],
        _timeout_ms: i32 [2..],
        validate_only: bool [2..],
    }

    /// One of them.
    CreatableTopic {
        name: String [2..],
        num_partitions: i32 [2..],
        replication_factor: i16 [2..],
        assignments: Vec<CreatableReplicaAssignment> [2..],
        configs: Vec<CreatableTopicConfig> [2..],
    }

    /// Where the client wants replicas.
    CreatableReplicaAssignment {
        _partition_index: i32 [2..],
        _broker_ids: Vec<i32> [2..],
    }

    /// A setting.
    CreatableTopicConfig {
        name: String [2..],
        value: Option<String> [2..],
    }

    /// Answers a [`CreateTopicsRequest`].
    CreateTopicsResponse {
        throttle_time_ms: i32 [2..],
        topics: Vec<CreatableTopicResult> [2..],
    }

    /// What became of one.
    CreatableTopicResult {
        name: String [2..],
        topic_id: u128 [7..],
        error_code: i16 [2..],
        error_message: Option<String> [2..],
        num_partitions: i32 [5..] = -1,
        replication_factor: i16 [5..] = -1,
        configs: Option<Vec<CreatableTopicConfigs>> [5..],
    }

    /// A setting as it is now.
    CreatableTopicConfigs {
        name: String [5..],
        value: Option<String> [5..],
        read_only: bool [5..],
        config_source: i8 [5..],
        is_sensitive: bool [5..],
    }

    /// Deletes topics.
    DeleteTopicsRequest {
        topics: Vec<DeleteTopicState> [6..],
        topic_names: Vec<String> [1..=5],
        _timeout_ms: i32 [1..],
    }

    /// One of them.
    DeleteTopicState {
        name: Option<String> [6..],
        topic_id: u128 [6..],
    }

    /// Answers a [`DeleteTopicsRequest`].
    DeleteTopicsResponse {
        throttle_time_ms: i32 [1..],
        responses: Vec<DeletableTopicResult> [1..],
    }

    /// What became of one.
    DeletableTopicResult {
        name: Option<String> [1..],
        topic_id: u128 [6..],
        error_code: i16 [1..],
        error_message: Option<String> [5..],
    }

    /// Gives topics more partitions.
    CreatePartitionsRequest {
        topics: Vec<CreatePartitionsTopic> [0..],
        _timeout_ms: i32 [0..],
        validate_only: bool [0..],
    }

    /// One of them.
    CreatePartitionsTopic {
        name: String [0..],
        count: i32 [0..],
        _assignments: Option<Vec<CreatePartitionsAssignment>> [0..],
    }

    /// Where the client wants replicas.
    CreatePartitionsAssignment {
        _broker_ids: Vec<i32> [0..],
    }

    /// Answers a [`CreatePartitionsRequest`].
    CreatePartitionsResponse {
        throttle_time_ms: i32 [0..],
        results: Vec<CreatePartitionsTopicResult> [0..],
    }

    /// What became of one.
    CreatePartitionsTopicResult {
        name: String [0..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
    }
}

#[cfg(test)]
mod tests;
