//! Administrative messages for configs, record deletion and brokers.

use crate::codec::messages;

messages! {
    /// Requests the configs of topics, groups or brokers.
    DescribeConfigsRequest {
        resources: Vec<DescribeConfigsResource> [1..],
        _include_synonyms: bool [1..],
        _include_documentation: bool [3..],
    }

    /// A resource whose configs are requested.
    DescribeConfigsResource {
        resource_type: i8 [1..],
        resource_name: String [1..],
        /// The requested config names, or `None` for all.
        configuration_keys: Option<Vec<String>> [1..],
    }

    /// The response to a [`DescribeConfigsRequest`].
    DescribeConfigsResponse {
        throttle_time_ms: i32 [1..],
        results: Vec<DescribeConfigsResult> [1..],
    }

    /// The configs of one resource.
    DescribeConfigsResult {
        error_code: i16 [1..],
        error_message: Option<String> [1..],
        resource_type: i8 [1..],
        resource_name: String [1..],
        configs: Vec<DescribeConfigsResourceResult> [1..],
    }

    /// One config and its value.
    DescribeConfigsResourceResult {
        name: String [1..],
        value: Option<String> [1..],
        read_only: bool [1..],
        config_source: i8 [1..],
        is_sensitive: bool [1..],
        synonyms: Vec<DescribeConfigsSynonym> [1..],
        config_type: i8 [3..],
        documentation: Option<String> [3..],
    }

    /// An alternative source of a config's value. The server never sends one.
    DescribeConfigsSynonym {
        name: String [1..],
        value: Option<String> [1..],
        source: i8 [1..],
    }

    /// Replaces all configs of resources. Omitted configs are reset to their defaults.
    AlterConfigsRequest {
        resources: Vec<AlterConfigsResource> [0..],
        validate_only: bool [0..],
    }

    /// The new configs of one resource.
    AlterConfigsResource {
        resource_type: i8 [0..],
        resource_name: String [0..],
        configs: Vec<AlterableConfig> [0..],
    }

    /// A config and its new value.
    AlterableConfig {
        name: String [0..],
        value: Option<String> [0..],
    }

    /// Changes individual configs of resources.
    IncrementalAlterConfigsRequest {
        resources: Vec<IncrementalAlterConfigsResource> [0..],
        validate_only: bool [0..],
    }

    /// The config changes for one resource.
    IncrementalAlterConfigsResource {
        resource_type: i8 [0..],
        resource_name: String [0..],
        configs: Vec<IncrementalAlterableConfig> [0..],
    }

    /// An operation on one config.
    IncrementalAlterableConfig {
        name: String [0..],
        config_operation: i8 [0..],
        value: Option<String> [0..],
    }

    /// The response to an [`AlterConfigsRequest`] or an [`IncrementalAlterConfigsRequest`].
    AlterConfigsResponse {
        throttle_time_ms: i32 [0..],
        responses: Vec<AlterConfigsResourceResponse> [0..],
    }

    /// The result of changing the configs of one resource.
    AlterConfigsResourceResponse {
        error_code: i16 [0..],
        error_message: Option<String> [0..],
        resource_type: i8 [0..],
        resource_name: String [0..],
    }

    /// Removes the oldest records of partitions.
    DeleteRecordsRequest {
        topics: Vec<DeleteRecordsTopic> [0..],
        _timeout_ms: i32 [0..],
    }

    /// The partitions of one topic to delete records from.
    DeleteRecordsTopic {
        name: String [0..],
        partitions: Vec<DeleteRecordsPartition> [0..],
    }

    /// The offset before which records are deleted in one partition.
    DeleteRecordsPartition {
        partition_index: i32 [0..],
        /// The first offset to keep, or -1 to delete all records.
        offset: i64 [0..],
    }

    /// The response to a [`DeleteRecordsRequest`].
    DeleteRecordsResponse {
        throttle_time_ms: i32 [0..],
        topics: Vec<DeleteRecordsTopicResult> [0..],
    }

    /// The deletion results for one topic.
    DeleteRecordsTopicResult {
        name: String [0..],
        partitions: Vec<DeleteRecordsPartitionResult> [0..],
    }

    /// The new low watermark of one partition.
    DeleteRecordsPartitionResult {
        partition_index: i32 [0..],
        low_watermark: i64 [0..] = -1,
        error_code: i16 [0..],
    }

    /// Requests the list of brokers.
    DescribeClusterRequest {
        include_cluster_authorized_operations: bool [0..],
        endpoint_type: i8 [1..] = 1,
        _include_fenced_brokers: bool [2..],
    }

    /// The response to a [`DescribeClusterRequest`].
    DescribeClusterResponse {
        throttle_time_ms: i32 [0..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
        endpoint_type: i8 [1..] = 1,
        cluster_id: String [0..],
        controller_id: i32 [0..] = -1,
        brokers: Vec<DescribeClusterBroker> [0..],
        cluster_authorized_operations: i32 [0..] = i32::MIN,
    }

    /// The address of a broker.
    DescribeClusterBroker {
        broker_id: i32 [0..],
        host: String [0..],
        port: i32 [0..],
        rack: Option<String> [0..],
        is_fenced: bool [2..],
    }

    /// Requests the sizes of the partitions that a broker stores.
    DescribeLogDirsRequest {
        /// The requested topics, or `None` for all topics.
        topics: Option<Vec<DescribableLogDirTopic>> [1..],
    }

    /// A topic whose size is requested.
    DescribableLogDirTopic {
        topic: String [1..],
        partitions: Vec<i32> [1..],
    }

    /// The response to a [`DescribeLogDirsRequest`].
    DescribeLogDirsResponse {
        throttle_time_ms: i32 [1..],
        error_code: i16 [3..],
        results: Vec<DescribeLogDirsResult> [1..],
    }

    /// The contents of one log directory.
    DescribeLogDirsResult {
        error_code: i16 [1..],
        log_dir: String [1..],
        topics: Vec<DescribeLogDirsTopic> [1..],
        /// The size of the volume, or -1 if it is not reported.
        total_bytes: i64 [4..] = -1,
        usable_bytes: i64 [4..] = -1,
        is_cordoned: bool [5..],
    }

    /// The partition sizes of one topic.
    DescribeLogDirsTopic {
        name: String [1..],
        partitions: Vec<DescribeLogDirsPartition> [1..],
    }

    /// The size of one partition, in bytes.
    DescribeLogDirsPartition {
        partition_index: i32 [1..],
        partition_size: i64 [1..],
        offset_lag: i64 [1..],
        is_future_key: bool [1..],
    }
}
