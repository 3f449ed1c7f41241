//! Messages with which administration tools list partitions, quotas, users and config resources.

use crate::codec::{Nullable, messages};

messages! {
    /// Requests a page of the partitions of the named topics, or of all topics if it names none.
    DescribeTopicPartitionsRequest {
        topics: Vec<Named> [0..],
        response_partition_limit: i32 [0..],
        cursor: Nullable<Cursor> [0..],
    }

    /// A topic or a user.
    Named {
        name: String [0..],
    }

    /// The first partition of a page.
    Cursor {
        topic_name: String [0..],
        partition_index: i32 [0..],
    }

    /// The response to a [`DescribeTopicPartitionsRequest`].
    DescribeTopicPartitionsResponse {
        throttle_time_ms: i32 [0..],
        topics: Vec<PagedTopic> [0..],
        next_cursor: Nullable<Cursor> [0..],
    }

    /// The partitions of one topic that are on the page.
    PagedTopic {
        error_code: i16 [0..],
        name: Option<String> [0..],
        topic_id: u128 [0..],
        is_internal: bool [0..],
        partitions: Vec<PagedPartition> [0..],
        topic_authorized_operations: i32 [0..],
    }

    /// The leader and replicas of a partition.
    PagedPartition {
        error_code: i16 [0..],
        partition_index: i32 [0..],
        leader_id: i32 [0..],
        leader_epoch: i32 [0..],
        replica_nodes: Vec<i32> [0..],
        isr_nodes: Vec<i32> [0..],
        eligible_leader_replicas: Vec<i32> [0..],
        last_known_elr: Vec<i32> [0..],
        offline_replicas: Vec<i32> [0..],
    }

    /// Requests the quotas of the entities that match all components.
    DescribeClientQuotasRequest {
        components: Vec<QuotaFilter> [0..],
        strict: bool [0..],
    }

    /// A condition on one part of an entity, such as its user or its client id.
    QuotaFilter {
        entity_type: String [0..],
        /// 0 matches `name`, 1 the default entity, and 2 every name.
        match_type: i8 [0..],
        name: Option<String> [0..],
    }

    /// The response to a [`DescribeClientQuotasRequest`].
    DescribeClientQuotasResponse {
        throttle_time_ms: i32 [0..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
        entries: Vec<QuotaEntry> [0..],
    }

    /// The quotas of one entity.
    QuotaEntry {
        entity: Vec<QuotaEntity> [0..],
        values: Vec<QuotaValue> [0..],
    }

    /// One part of an entity.
    QuotaEntity {
        entity_type: String [0..],
        entity_name: String [0..],
    }

    /// One quota.
    QuotaValue {
        key: String [0..],
        /// The bits of a 64-bit floating-point number.
        value: i64 [0..],
    }

    /// Requests the SCRAM mechanisms of the named users, or of all users if it names none.
    DescribeUserScramCredentialsRequest {
        users: Option<Vec<Named>> [0..],
    }

    /// The response to a [`DescribeUserScramCredentialsRequest`].
    DescribeUserScramCredentialsResponse {
        throttle_time_ms: i32 [0..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
        results: Vec<UserCredentials> [0..],
    }

    /// The SCRAM mechanisms of one user.
    UserCredentials {
        user: String [0..],
        error_code: i16 [0..],
        error_message: Option<String> [0..],
        credential_infos: Vec<CredentialInfo> [0..],
    }

    /// A SCRAM mechanism: 1 is SHA-256, and 2 is SHA-512.
    CredentialInfo {
        mechanism: i8 [0..],
        iterations: i32 [0..],
    }

    /// Requests the resources that have configs. An empty list of types requests all types.
    ListConfigResourcesRequest {
        /// Version 0 lists only the subscriptions to client metrics.
        resource_types: Vec<i8> [1..] = vec![16],
    }

    /// The response to a [`ListConfigResourcesRequest`].
    ListConfigResourcesResponse {
        throttle_time_ms: i32 [0..],
        error_code: i16 [0..],
        config_resources: Vec<ConfigResource> [0..],
    }

    /// A resource that has configs.
    ConfigResource {
        resource_name: String [0..],
        resource_type: i8 [1..],
    }
}
