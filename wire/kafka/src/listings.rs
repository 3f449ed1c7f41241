//! Handlers for the listings that administration tools request when they start.

use std::collections::BTreeSet;

use pyralog_wire::limits::SCRAM_ITERATIONS_MAX;
use pyralog_wire::message::{Account, AccountKind};

use crate::acls;
use crate::broker::Broker;
use crate::codec::Nullable;
use crate::configs::{BROKER, TOPIC};
use crate::error::{self, KafkaError};
use crate::limits::PAGE_PARTITIONS_MAX;
use crate::messages::MetadataResponsePartition;
use crate::messages::listings::{
    ConfigResource, CredentialInfo, Cursor, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    ListConfigResourcesRequest, ListConfigResourcesResponse, PagedPartition, PagedTopic,
    QuotaEntity, QuotaEntry, QuotaFilter, QuotaValue, UserCredentials,
};

/// Handles `DescribeTopicPartitions`. Returns `None` if the topics cannot be listed, for which the response has no
/// error code.
pub(crate) async fn partitions(
    broker: Broker,
    request: DescribeTopicPartitionsRequest,
) -> Option<DescribeTopicPartitionsResponse> {
    let mut names: BTreeSet<_> = request.topics.into_iter().map(|it| it.name).collect();
    if names.is_empty() {
        names.extend(broker.names().await.ok()?.into_values());
    }
    let (start, rights) = (request.cursor.0.unwrap_or_default(), broker.core.rights().ok()?);
    let mut room = usize::try_from(request.response_partition_limit)
        .unwrap_or(0)
        .clamp(1, PAGE_PARTITIONS_MAX);
    let mut response = DescribeTopicPartitionsResponse::default();
    for topic_name in names.split_off(&start.topic_name) {
        if room == 0 {
            response.next_cursor = Nullable(Some(Cursor { topic_name, partition_index: 0 }));
            break;
        }
        let topic = broker.describe(topic_name.clone(), false).await;
        let first = if topic_name == start.topic_name { start.partition_index } else { 0 };
        let mut rest = topic.partitions.into_iter().filter(|it| it.partition_index >= first);
        let partitions: Vec<_> = rest.by_ref().take(room).map(paged).collect();
        room -= partitions.len();
        response.topics.push(PagedTopic {
            error_code: topic.error_code,
            name: topic.name,
            topic_id: topic.topic_id,
            is_internal: topic.is_internal,
            partitions,
            topic_authorized_operations: acls::operations_on(&rights, &topic_name),
        });
        if let Some(MetadataResponsePartition { partition_index, .. }) = rest.next() {
            response.next_cursor = Nullable(Some(Cursor { topic_name, partition_index }));
            break;
        }
    }
    Some(response)
}

fn paged(partition: MetadataResponsePartition) -> PagedPartition {
    PagedPartition {
        error_code: partition.error_code,
        partition_index: partition.partition_index,
        leader_id: partition.leader_id,
        leader_epoch: partition.leader_epoch,
        replica_nodes: partition.replica_nodes,
        isr_nodes: partition.isr_nodes,
        offline_replicas: partition.offline_replicas,
        ..Default::default()
    }
}

/// Handles `ListConfigResources`, which lists the topics and the brokers.
pub(crate) async fn config_resources(
    broker: Broker,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    let is_wanted =
        |kind| request.resource_types.is_empty() || request.resource_types.contains(&kind);
    let (mut error_code, mut found) = (error::NONE, Vec::new());
    if is_wanted(TOPIC) {
        match broker.all_topics().await {
            Ok(topics) => found.extend(topics.into_iter().map(|it| (it.name, TOPIC))),
            Err(refused) => error_code = error::of(&refused),
        }
    }
    let brokers = broker.core.brokers().into_iter().filter(|it| it.is_listed && is_wanted(BROKER));
    found.extend(brokers.map(|it| (it.id.to_string(), BROKER)));
    let found = found
        .into_iter()
        .map(|(resource_name, resource_type)| ConfigResource { resource_name, resource_type });
    ListConfigResourcesResponse {
        throttle_time_ms: 0,
        error_code,
        config_resources: found.collect(),
    }
}

/// Returns the users that the client may see, and the error fields of the response.
async fn users(broker: &Broker) -> (Vec<Account>, (i16, Option<String>)) {
    let mut users = Vec::new();
    let listed: Result<_, KafkaError> = broker.accounts().await.map(|all| users = all);
    users.retain(|it| it.kind == AccountKind::User);
    (users, error::to_error_fields(listed))
}

/// Handles `DescribeClientQuotas`. A user's byte rate covers writes and reads together, so it limits each of them.
pub(crate) async fn quotas(
    broker: Broker,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let (users, (error_code, error_message)) = users(&broker).await;
    let entry = |user: Account| {
        let matches = |it: &QuotaFilter| {
            it.entity_type == "user"
                && (it.match_type == 2
                    || it.match_type == 0 && it.name.as_ref() == Some(&user.name))
        };
        let is_selected = request.components.iter().all(matches)
            && !(request.strict && request.components.is_empty());
        #[expect(clippy::cast_precision_loss, reason = "rates are far below 2^53")]
        let value = (user.quota.bytes_per_second as f64).to_bits().cast_signed();
        let values = ["producer_byte_rate", "consumer_byte_rate"]
            .map(|key| QuotaValue { key: key.to_owned(), value });
        let entity = vec![QuotaEntity { entity_type: "user".to_owned(), entity_name: user.name }];
        (is_selected && value != 0).then(|| QuotaEntry { entity, values: values.into() })
    };
    let entries = users.into_iter().filter_map(entry).collect();
    DescribeClientQuotasResponse { throttle_time_ms: 0, error_code, error_message, entries }
}

/// Handles `DescribeUserScramCredentials`. A password is valid for both mechanisms.
pub(crate) async fn credentials(
    broker: Broker,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let (users, (error_code, error_message)) = users(&broker).await;
    let known: BTreeSet<_> = users.into_iter().map(|it| it.name).collect();
    let named: BTreeSet<_> = request.users.into_iter().flatten().map(|it| it.name).collect();
    let result = |user: &String| {
        let mut result = UserCredentials { user: user.clone(), ..Default::default() };
        if known.contains(user) {
            let iterations = SCRAM_ITERATIONS_MAX.cast_signed();
            result.credential_infos =
                [1, 2].map(|mechanism| CredentialInfo { mechanism, iterations }).into();
        } else {
            result.error_code = error::RESOURCE_NOT_FOUND;
        }
        result
    };
    let results = if named.is_empty() { &known } else { &named }.iter().map(result).collect();
    DescribeUserScramCredentialsResponse { throttle_time_ms: 0, error_code, error_message, results }
}
