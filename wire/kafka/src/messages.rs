//! The supported Kafka messages, with the versions that have each field.
//!
//! Fields that start with `_` are decoded but not used. The names match those in Kafka's protocol guide.

pub(crate) mod access;
pub(crate) mod admin;
pub(crate) mod consumer_groups;
pub(crate) mod exchange;
pub(crate) mod groups;
pub(crate) mod listings;
pub(crate) mod reassignments;
pub(crate) mod shares;
pub(crate) mod transactions;
pub(crate) mod translated;

use bytes::Bytes;

use crate::codec::{Pieces, messages};

messages! {
    /// Requests the supported API versions, and identifies the client software. The request header is in
    /// [`crate::api`].
    ApiVersionsRequest {
        client_software_name: String [3..],
        client_software_version: String [3..],
        /// The cluster and the broker that the client expects to have reached.
        cluster_id: Option<String> [5..],
        node_id: i32 [5..] = -1,
    }

    /// The supported version range of one API.
    ApiVersion {
        api_key: i16 [0..],
        min_version: i16 [0..],
        max_version: i16 [0..],
    }

    /// The response to an [`ApiVersionsRequest`].
    ApiVersionsResponse {
        error_code: i16 [0..],
        api_keys: Vec<ApiVersion> [0..],
        throttle_time_ms: i32 [1..],
    }

    /// Requests the metadata of brokers and topics.
    MetadataRequest {
        /// The requested topics, or `None` for all topics.
        topics: Option<Vec<MetadataRequestTopic>> [0..],
        allow_auto_topic_creation: bool [4..] = true,
        include_cluster_authorized_operations: bool [8..=10],
        include_topic_authorized_operations: bool [8..],
    }

    /// A topic whose metadata is requested.
    MetadataRequestTopic {
        topic_id: u128 [10..],
        name: Option<String> [0..],
    }

    /// The response to a [`MetadataRequest`].
    MetadataResponse {
        throttle_time_ms: i32 [3..],
        brokers: Vec<MetadataResponseBroker> [0..],
        cluster_id: Option<String> [2..],
        controller_id: i32 [1..],
        topics: Vec<MetadataResponseTopic> [0..],
        cluster_authorized_operations: i32 [8..=10] = i32::MIN,
        error_code: i16 [13..],
    }

    /// The address of a broker.
    MetadataResponseBroker {
        node_id: i32 [0..],
        host: String [0..],
        port: i32 [0..],
        rack: Option<String> [1..],
    }

    /// The metadata of a topic, or an error.
    MetadataResponseTopic {
        error_code: i16 [0..],
        name: Option<String> [0..],
        topic_id: u128 [10..],
        is_internal: bool [1..],
        partitions: Vec<MetadataResponsePartition> [0..],
        topic_authorized_operations: i32 [8..] = i32::MIN,
    }

    /// The leader and replicas of a partition.
    MetadataResponsePartition {
        error_code: i16 [0..],
        partition_index: i32 [0..],
        leader_id: i32 [0..],
        /// The leader epoch, or -1 if the partition has none. Clients need not check it, because acknowledged records
        /// are never replaced.
        leader_epoch: i32 [7..] = -1,
        replica_nodes: Vec<i32> [0..],
        isr_nodes: Vec<i32> [0..],
        offline_replicas: Vec<i32> [5..],
    }

    /// Requests the coordinator of groups or transactional ids.
    FindCoordinatorRequest {
        key: String [0..=3],
        key_type: i8 [1..],
        coordinator_keys: Vec<String> [4..],
    }

    /// The response to a [`FindCoordinatorRequest`].
    FindCoordinatorResponse {
        throttle_time_ms: i32 [1..],
        error_code: i16 [0..=3],
        error_message: Option<String> [1..=3],
        node_id: i32 [0..=3],
        host: String [0..=3],
        port: i32 [0..=3],
        coordinators: Vec<Coordinator> [4..],
    }

    /// The coordinator of one group or transactional id.
    Coordinator {
        key: String [0..],
        node_id: i32 [0..],
        host: String [0..],
        port: i32 [0..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
    }

    /// Appends records.
    ProduceRequest {
        transactional_id: Option<String> [3..],
        acks: i16 [3..],
        _timeout_ms: i32 [3..],
        topic_data: Vec<TopicProduceData> [3..],
    }

    /// The records to append to one topic.
    TopicProduceData {
        name: String [3..=12],
        topic_id: u128 [13..],
        partition_data: Vec<PartitionProduceData> [3..],
    }

    /// The records to append to one partition.
    PartitionProduceData {
        index: i32 [3..],
        records: Option<Bytes> [3..],
    }

    /// The response to a [`ProduceRequest`].
    ProduceResponse {
        responses: Vec<TopicProduceResponse> [3..],
        throttle_time_ms: i32 [3..],
    }

    /// The produce results for one topic.
    TopicProduceResponse {
        name: String [3..=12],
        topic_id: u128 [13..],
        partition_responses: Vec<PartitionProduceResponse> [3..],
    }

    /// The produce result for one partition.
    PartitionProduceResponse {
        index: i32 [3..],
        error_code: i16 [3..],
        base_offset: i64 [3..] = -1,
        log_append_time_ms: i64 [3..] = -1,
        log_start_offset: i64 [5..] = -1,
        record_errors: Vec<BatchIndexAndErrorMessage> [8..],
        error_message: Option<String> [8..],
    }

    /// An error in a single record. It is never sent, because batches are accepted or rejected as a whole.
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
        rack_id: String [11..],
    }

    /// The partitions to fetch from one topic.
    FetchTopic {
        topic: String [4..=12],
        topic_id: u128 [13..],
        partitions: Vec<FetchPartition> [4..],
    }

    /// The fetch offset and size limit for one partition.
    FetchPartition {
        partition: i32 [4..],
        _current_leader_epoch: i32 [9..] = -1,
        fetch_offset: i64 [4..],
        _last_fetched_epoch: i32 [12..] = -1,
        _log_start_offset: i64 [5..] = -1,
        partition_max_bytes: i32 [4..],
    }

    /// A topic to remove from a fetch session. It is unused, because fetch sessions are never created.
    ForgottenTopic {
        _topic: String [7..=12],
        _topic_id: u128 [13..],
        _partitions: Vec<i32> [7..],
    }

    /// The response to a [`FetchRequest`].
    FetchResponse {
        throttle_time_ms: i32 [4..],
        error_code: i16 [7..],
        session_id: i32 [7..],
        responses: Vec<FetchableTopicResponse> [4..],
    }

    /// The fetched records of one topic.
    FetchableTopicResponse {
        topic: String [4..=12],
        topic_id: u128 [13..],
        partitions: Vec<PartitionData> [4..],
    }

    /// The fetched records of one partition.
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

    /// An aborted transaction in a fetch response. The server currently never sends one.
    AbortedTransaction {
        producer_id: i64 [4..],
        first_offset: i64 [4..],
    }

    /// Requests the offsets that correspond to timestamps.
    ListOffsetsRequest {
        _replica_id: i32 [1..] = -1,
        _isolation_level: i8 [2..],
        topics: Vec<ListOffsetsTopic> [1..],
        _timeout_ms: i32 [10..],
    }

    /// The partitions to look up in one topic.
    ListOffsetsTopic {
        name: String [1..],
        partitions: Vec<ListOffsetsPartition> [1..],
    }

    /// The timestamp to look up in one partition.
    ListOffsetsPartition {
        partition_index: i32 [1..],
        _current_leader_epoch: i32 [4..] = -1,
        /// The time in milliseconds. Negative values request special offsets, such as -1 for the end.
        timestamp: i64 [1..],
    }

    /// The response to a [`ListOffsetsRequest`].
    ListOffsetsResponse {
        throttle_time_ms: i32 [2..],
        topics: Vec<ListOffsetsTopicResponse> [1..],
    }

    /// The offsets found in one topic.
    ListOffsetsTopicResponse {
        name: String [1..],
        partitions: Vec<ListOffsetsPartitionResponse> [1..],
    }

    /// The offset found in one partition.
    ListOffsetsPartitionResponse {
        partition_index: i32 [1..],
        error_code: i16 [1..],
        timestamp: i64 [1..] = -1,
        offset: i64 [1..] = -1,
        leader_epoch: i32 [4..] = -1,
    }

    /// Requests the end offsets of leader epochs, so that a consumer can detect truncation after a failover.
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

    /// The end offset of a leader epoch in one partition.
    EpochEndOffset {
        error_code: i16 [0..],
        partition: i32 [0..],
        leader_epoch: i32 [1..] = -1,
        end_offset: i64 [0..] = -1,
    }

    /// Requests a producer id and epoch for idempotent or transactional writes.
    InitProducerIdRequest {
        transactional_id: Option<String> [0..],
        transaction_timeout_ms: i32 [0..],
        producer_id: i64 [3..] = -1,
        producer_epoch: i16 [3..] = -1,
    }

    /// The response to an [`InitProducerIdRequest`].
    InitProducerIdResponse {
        throttle_time_ms: i32 [0..],
        error_code: i16 [0..],
        producer_id: i64 [0..] = -1,
        producer_epoch: i16 [0..] = -1,
    }

    /// Creates topics.
    CreateTopicsRequest {
        topics: Vec<CreatableTopic> [2..],
        _timeout_ms: i32 [2..],
        validate_only: bool [2..],
    }

    /// A topic to create.
    CreatableTopic {
        name: String [2..],
        num_partitions: i32 [2..],
        replication_factor: i16 [2..],
        assignments: Vec<CreatableReplicaAssignment> [2..],
        configs: Vec<CreatableTopicConfig> [2..],
    }

    /// The replica placement that the client requests for a partition.
    CreatableReplicaAssignment {
        _partition_index: i32 [2..],
        _broker_ids: Vec<i32> [2..],
    }

    /// A config of a topic to create.
    CreatableTopicConfig {
        name: String [2..],
        value: Option<String> [2..],
    }

    /// The response to a [`CreateTopicsRequest`].
    CreateTopicsResponse {
        throttle_time_ms: i32 [2..],
        topics: Vec<CreatableTopicResult> [2..],
    }

    /// The result of creating one topic.
    CreatableTopicResult {
        name: String [2..],
        topic_id: u128 [7..],
        error_code: i16 [2..],
        error_message: Option<String> [2..],
        num_partitions: i32 [5..] = -1,
        replication_factor: i16 [5..] = -1,
        configs: Option<Vec<CreatableTopicConfigs>> [5..],
    }

    /// An effective config of a created topic.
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

    /// A topic to delete.
    DeleteTopicState {
        name: Option<String> [6..],
        topic_id: u128 [6..],
    }

    /// The response to a [`DeleteTopicsRequest`].
    DeleteTopicsResponse {
        throttle_time_ms: i32 [1..],
        responses: Vec<DeletableTopicResult> [1..],
    }

    /// The result of deleting one topic.
    DeletableTopicResult {
        name: Option<String> [1..],
        topic_id: u128 [6..],
        error_code: i16 [1..],
        error_message: Option<String> [5..],
    }

    /// Adds partitions to topics.
    CreatePartitionsRequest {
        topics: Vec<CreatePartitionsTopic> [0..],
        _timeout_ms: i32 [0..],
        validate_only: bool [0..],
    }

    /// A topic and its new partition count.
    CreatePartitionsTopic {
        name: String [0..],
        count: i32 [0..],
        assignments: Option<Vec<CreatePartitionsAssignment>> [0..],
    }

    /// The replica placement that the client requests for a new partition.
    CreatePartitionsAssignment {
        _broker_ids: Vec<i32> [0..],
    }

    /// The response to a [`CreatePartitionsRequest`].
    CreatePartitionsResponse {
        throttle_time_ms: i32 [0..],
        results: Vec<CreatePartitionsTopicResult> [0..],
    }

    /// The result of adding partitions to one topic.
    CreatePartitionsTopicResult {
        name: String [0..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
    }
}

#[cfg(test)]
mod tests;
