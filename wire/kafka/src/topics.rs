//! Handlers that describe, create, change and delete topics.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};
use pyralog_formats::ids::{LogId, Offset, PartitionId};
use pyralog_wire::limits::LIST_PAGE_LOGS_MAX;
use pyralog_wire::message::{
    AddPartitions, ConfigureLog, CreateLogWith, DeleteLog, FetchFrom, FindOffset, ListLogs,
    ListReplicas, ReadLevel, SetReplicas, TruncateLog,
};
use pyralog_wire::{ErrorReply, LogOptions, LogStorage, name};

use crate::broker::{Broker, ask, partition};
use crate::configs::{Operation, TopicConfigs};
use crate::error::KafkaError;
use crate::limits::PARTITIONS_AT_ONCE;
use crate::messages::admin::{
    DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse,
    DeleteRecordsTopicResult,
};
use crate::messages::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreatePartitionsRequest,
    CreatePartitionsResponse, CreatePartitionsTopicResult, CreateTopicsRequest,
    CreateTopicsResponse, DeletableTopicResult, DeleteTopicsRequest, DeleteTopicsResponse,
    MetadataRequest, MetadataResponse, MetadataResponseBroker, MetadataResponsePartition,
    MetadataResponseTopic,
};
use crate::{acls, brokers, error};

/// The offset that means the end of the partition in a [`DeleteRecordsRequest`].
const END: i64 = -1;

/// Kafka's internal topics. They are never created, because monitoring tools would mistake an empty one for the truth.
const KAFKA_INTERNAL_TOPICS: [&str; 2] = ["__consumer_offsets", "__transaction_state"];

/// The properties of a log that are reported to Kafka clients.
pub(crate) struct Topic {
    pub(crate) log: LogId,
    pub(crate) name: String,
    pub(crate) partitions: u32,
}

impl Broker {
    /// Returns all logs, ordered by name.
    pub(crate) async fn all_topics(&self) -> Result<Vec<Topic>, ErrorReply> {
        let mut topics: Vec<Topic> = Vec::new();
        loop {
            let after = topics.last().map_or_default(|topic| topic.name.clone());
            let list = ListLogs { prefix: String::new(), after, limit: LIST_PAGE_LOGS_MAX };
            let (page, _) = ask!(self, ListLogs, list)?;
            topics.extend(page.logs.into_iter().map(|log| Topic {
                log: log.id,
                partitions: log.config.partitions,
                name: log.name,
            }));
            if !page.more {
                return Ok(topics);
            }
        }
    }

    /// Returns the names of all logs, by log id.
    pub(crate) async fn names(&self) -> Result<BTreeMap<LogId, String>, ErrorReply> {
        let topics = self.all_topics().await?;
        Ok(topics.into_iter().map(|topic| (topic.log, topic.name)).collect())
    }

    async fn topic(&self, name: &str) -> Result<Option<Topic>, ErrorReply> {
        let found = self.logs(vec![name.to_owned()]).await?.pop();
        Ok(found.map(|log| Topic {
            log: log.id,
            partitions: log.config.partitions,
            name: log.name,
        }))
    }

    pub(crate) async fn describe(&self, name: String, may_create: bool) -> MetadataResponseTopic {
        let mut found = self.topic(&name).await;
        if may_create && matches!(found, Ok(None)) && !KAFKA_INTERNAL_TOPICS.contains(&&*name) {
            let create = CreateLogWith { name: name.clone(), options: LogOptions::default() };
            found = match ask!(self, CreateLogWith, create) {
                Err(refused) if error::of(&refused) != error::TOPIC_ALREADY_EXISTS => Err(refused),
                // Another client may have created the log concurrently.
                _ => self.topic(&name).await,
            };
        }
        let error_code = match found {
            Ok(Some(topic)) => return self.describe_log(topic).await,
            Ok(None) if name::check_new(&name).is_err() => error::INVALID_TOPIC,
            Ok(None) => error::UNKNOWN_TOPIC_OR_PARTITION,
            // Use `LEADER_NOT_AVAILABLE`, because librdkafka fails its queued records after most other codes.
            Err(refused) if error::is_transient(&refused) => error::LEADER_NOT_AVAILABLE,
            Err(refused) => error::of(&refused),
        };
        MetadataResponseTopic { error_code, name: Some(name), ..Default::default() }
    }

    async fn describe_log(&self, topic: Topic) -> MetadataResponseTopic {
        let leaders = self.core.leaders(topic.log, topic.partitions).await;
        let partitions = (0..).zip(leaders).map(|(partition_index, it)| {
            let is_in_sync = |id: &i32| Some(*id) == it.leader || !it.offline.contains(id);
            let (isr_nodes, offline_replicas) = it.replicas.iter().copied().partition(is_in_sync);
            MetadataResponsePartition {
                error_code: it.leader.map_or(error::LEADER_NOT_AVAILABLE, |_| error::NONE),
                partition_index,
                leader_id: it.leader.unwrap_or(-1),
                leader_epoch: it.epoch,
                replica_nodes: it.replicas,
                isr_nodes,
                offline_replicas,
            }
        });
        MetadataResponseTopic {
            is_internal: name::is_internal(&topic.name),
            name: Some(topic.name),
            topic_id: self.topic_id(topic.log),
            partitions: partitions.collect(),
            ..Default::default()
        }
    }
}

/// Handles `Metadata`, which returns the brokers, the partitions of topics, and the client's authorized operations on
/// them.
pub(crate) async fn metadata(
    broker: Broker,
    mut request: MetadataRequest,
    version: i16,
) -> MetadataResponse {
    // In version 0, an empty list requests all topics.
    request.topics.take_if(|topics| version == 0 && topics.is_empty());
    let rights = broker.core.rights().ok().filter(|_| request.include_topic_authorized_operations);
    let operations = broker.cluster_operations(request.include_cluster_authorized_operations);
    let mut answer = find(&broker, request).await;
    answer.cluster_authorized_operations = operations;
    if version < 12 {
        // Only later versions allow a topic without a name.
        for topic in &mut answer.topics {
            topic.name.get_or_insert_default();
        }
    }
    let partitions = answer.topics.iter().flat_map(|topic| &topic.partitions);
    let leaders: BTreeSet<i32> = partitions.map(|it| it.leader_id).collect();
    let brokers = broker.core.brokers();
    answer.controller_id = brokers::controller(&brokers);
    let listed = brokers.into_iter().filter(|it| it.is_listed || leaders.contains(&it.id));
    let listed = listed.map(|it| MetadataResponseBroker {
        node_id: it.id,
        host: it.host,
        port: it.port.into(),
        rack: it.rack,
    });
    answer.brokers = listed.collect();
    for topic in answer.topics.iter_mut().filter(|topic| topic.error_code == error::NONE) {
        if let (Some(rights), Some(name)) = (&rights, &topic.name) {
            topic.topic_authorized_operations = acls::operations_on(rights, name);
        }
    }
    answer
}

async fn find(broker: &Broker, request: MetadataRequest) -> MetadataResponse {
    let mut answer =
        MetadataResponse { cluster_id: Some(broker.cluster_id()), ..Default::default() };
    let Some(mut topics) = request.topics else {
        match broker.all_topics().await {
            Ok(topics) => {
                let described = stream::iter(topics).map(|topic| broker.describe_log(topic));
                answer.topics = described.buffered(PARTITIONS_AT_ONCE).collect().await;
            }
            Err(refused) => answer.error_code = error::of(&refused),
        }
        return answer;
    };
    let mut seen = BTreeSet::new();
    topics.retain(|topic| seen.insert((topic.topic_id, topic.name.clone())));
    let may_create = request.allow_auto_topic_creation && broker.settings.creates_topics;
    let has_ids = topics.iter().any(|topic| topic.name.is_none());
    let names = if has_ids { broker.names().await.unwrap_or_default() } else { BTreeMap::new() };
    for topic in topics {
        let known = || names.get(&broker.log_of_id(topic.topic_id)?).cloned();
        answer.topics.push(match topic.name.or_else(known) {
            Some(name) => broker.describe(name, may_create).await,
            None => MetadataResponseTopic {
                error_code: error::UNKNOWN_TOPIC_ID,
                topic_id: topic.topic_id,
                ..Default::default()
            },
        });
    }
    answer
}

/// Checks the name and the replicas of a new topic, and returns its number of partitions, unless that is the default.
fn check_new(broker: &Broker, topic: &CreatableTopic) -> Result<Option<u32>, KafkaError> {
    if KAFKA_INTERNAL_TOPICS.contains(&&*topic.name) {
        return Err((error::INVALID_TOPIC, "this server has no such internal topic".to_owned()));
    }
    if !topic.assignments.is_empty() {
        let text =
            "manual replica assignment is not supported: specify a replication factor instead";
        return Err((error::INVALID_REPLICA_ASSIGNMENT, text.to_owned()));
    }
    let is_in_memory = broker.settings.log_defaults.storage == LogStorage::Memory;
    let (factor, max) =
        (topic.replication_factor, if is_in_memory { 1 } else { broker.core.replicas_max() });
    if factor != -1 && !usize::try_from(factor).is_ok_and(|it| (1..=max).contains(&it)) {
        let text = format!(
            "the replication factor is {factor}, but this cluster can store at most {max}; a replication factor of 1 is always accepted"
        );
        return Err((error::INVALID_REPLICATION_FACTOR, text));
    }
    match topic.num_partitions {
        -1 => Ok(None),
        count @ 1.. => Ok(Some(count.unsigned_abs())),
        count => {
            Err((error::INVALID_PARTITIONS, format!("a topic cannot have {count} partitions")))
        }
    }
}

/// Handles `CreateTopics`.
pub(crate) async fn create(broker: Broker, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let mut answer = CreateTopicsResponse::default();
    for topic in request.topics {
        let created = broker.create(&topic, request.validate_only).await;
        answer.topics.push(created.unwrap_or_else(|(error_code, text)| CreatableTopicResult {
            name: topic.name,
            error_code,
            error_message: Some(text),
            ..Default::default()
        }));
    }
    answer
}

impl Broker {
    async fn create(
        &self,
        topic: &CreatableTopic,
        validate_only: bool,
    ) -> Result<CreatableTopicResult, (i16, String)> {
        let (name, defaults) = (topic.name.clone(), self.settings.log_defaults);
        let partitions = check_new(self, topic)?;
        let mut configs = TopicConfigs::of(defaults, &[], defaults);
        let wanted = topic
            .configs
            .iter()
            .map(|it| (&*it.name, Operation::set_or_reset(it.value.as_deref())));
        configs.apply(&wanted.collect::<Vec<_>>()).map_err(|text| (error::INVALID_CONFIG, text))?;
        let options = LogOptions {
            partitions,
            changeable: configs.creation_settings(),
            ..LogOptions::default()
        };
        let properties = configs.properties();
        let request = if properties.is_empty() {
            CreateLogWith { name: name.clone(), options }.into()
        } else {
            ConfigureLog { name: name.clone(), options, properties, previous: None, master: None }
                .into()
        };
        let (config, topic_id) = match self.change_topic(&name, request, validate_only).await? {
            None => (options.over(defaults), 0),
            Some(log) => {
                self.replicate(&name, topic.replication_factor).await?;
                self.set_write_quorum(&name, None, &configs).await?;
                (log.config, self.topic_id(log.id))
            }
        };
        let configs = configs.entries().into_iter().map(|it| CreatableTopicConfigs {
            name: it.name,
            value: it.value,
            config_source: it.config_source,
            ..Default::default()
        });
        // With a replication factor of 1 or less, the topic gets the cluster's default. Only the catalog knows that
        // value, so look it up for the response.
        let mut replication_factor = topic.replication_factor.max(1);
        if replication_factor == 1
            && let Ok((log, _)) = ask!(self, ListReplicas, ListReplicas { name: name.clone() })
        {
            let replicas = log.partitions.first().map_or(1, |it| it.replicas.len());
            replication_factor = i16::try_from(replicas).unwrap_or(i16::MAX).max(1);
        }
        Ok(CreatableTopicResult {
            name,
            topic_id,
            num_partitions: config.partitions.cast_signed(),
            replication_factor,
            configs: Some(configs.collect()),
            ..Default::default()
        })
    }

    /// Sets the replication factor of a new topic. If that fails, deletes the topic. If the factor is unspecified or 1,
    /// the topic keeps the cluster's default.
    async fn replicate(&self, topic: &str, factor: i16) -> Result<(), (i16, String)> {
        let Ok(replicas @ 2..) = u32::try_from(factor) else { return Ok(()) };
        let set = SetReplicas { name: topic.to_owned(), replicas, quorum: 0 };
        let Err(refused) = ask!(self, SetReplicas, set) else { return Ok(()) };
        let deleted = ask!(self, DeleteLog, DeleteLog { name: topic.to_owned() });
        let left = if deleted.is_err() {
            " (the topic was created without that replication factor)"
        } else {
            ""
        };
        let text =
            format!("{}{left}; a replication factor of 1 is always accepted", refused.message);
        Err((error::INVALID_REPLICATION_FACTOR, text))
    }
}

/// Handles `DeleteTopics`.
pub(crate) async fn delete(broker: Broker, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let mut answer = DeleteTopicsResponse::default();
    let has_ids = request.topics.iter().any(|topic| topic.name.is_none());
    let names = if has_ids { broker.names().await.unwrap_or_default() } else { BTreeMap::new() };
    let by_name = request.topic_names.into_iter().map(|name| (Some(name), 0));
    let topics = request.topics.into_iter().map(|topic| (topic.name, topic.topic_id));
    for (name, topic_id) in by_name.chain(topics) {
        let name = name.or_else(|| names.get(&broker.log_of_id(topic_id)?).cloned());
        let deleted = match &name {
            None => Err((error::UNKNOWN_TOPIC_ID, None)),
            Some(name) => match ask!(broker, DeleteLog, DeleteLog { name: name.clone() }) {
                Ok(_) => Ok(()),
                Err(reply) => Err((error::of(&reply), Some(reply.message))),
            },
        };
        let (error_code, error_message) = deleted.err().unwrap_or_default();
        answer.responses.push(DeletableTopicResult { name, topic_id, error_code, error_message });
    }
    answer
}

/// Handles `CreatePartitions`, which adds partitions to topics.
pub(crate) async fn extend(
    broker: Broker,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let mut answer = CreatePartitionsResponse::default();
    for topic in request.topics {
        let name = topic.name;
        let partitions = u32::try_from(topic.count).unwrap_or(0);
        let is_assigned = topic.assignments.is_some_and(|it| !it.is_empty());
        let extended = async {
            let log = broker.existing_log(&name).await?;
            let now = log.config.partitions;
            if partitions <= now {
                let text =
                    format!("the topic has {now} partitions, and the new number must be higher");
                return Err((error::INVALID_PARTITIONS, text));
            }
            if is_assigned {
                let text = "manual replica assignment is not supported: omit the assignment";
                return Err((error::INVALID_REPLICA_ASSIGNMENT, text.to_owned()));
            }
            let add = AddPartitions { name: name.clone(), partitions };
            broker.change_topic(&name, add.into(), request.validate_only).await.map(drop)
        };
        let extended = extended.await;
        let (error_code, error_message) = error::to_error_fields(extended);
        answer.results.push(CreatePartitionsTopicResult { name, error_code, error_message });
    }
    answer
}

/// Handles `DeleteRecords`, which deletes the oldest records of partitions.
pub(crate) async fn truncate(
    broker: Broker,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let mut answer = DeleteRecordsResponse::default();
    for topic in request.topics {
        let log = broker.log(&topic.name, 0).await;
        let partitions = stream::iter(topic.partitions).map(|asked| {
            let (broker, partition_index) = (&broker, asked.partition_index);
            async move {
                let low = async {
                    broker.truncate(log?, partition(partition_index)?, asked.offset).await
                };
                let (low_watermark, error_code) = match low.await {
                    Ok(low) => (low.get().cast_signed(), error::NONE),
                    Err(code) => (-1, code),
                };
                DeleteRecordsPartitionResult { partition_index, low_watermark, error_code }
            }
        });
        let partitions = partitions.buffered(PARTITIONS_AT_ONCE).collect().await;
        answer.topics.push(DeleteRecordsTopicResult { name: topic.name, partitions });
    }
    answer
}

impl Broker {
    /// Deletes the records before an offset, and returns the new low watermark.
    async fn truncate(
        &self,
        log: LogId,
        partition: PartitionId,
        before: i64,
    ) -> Result<Offset, i16> {
        let before = if before == END {
            let (at, level) = (FetchFrom::Latest, ReadLevel::default());
            let find = FindOffset { log, partition, at, level };
            ask!(self, FindOffset, find).map_err(|refused| error::of(&refused))?.0.high
        } else {
            u64::try_from(before).map_err(|_| error::OFFSET_OUT_OF_RANGE)?.into()
        };
        let truncate = TruncateLog { log, partition, before };
        let truncated = ask!(self, TruncateLog, truncate);
        truncated.map(|(truncated, _)| truncated.low).map_err(|refused| error::of(&refused))
    }
}
