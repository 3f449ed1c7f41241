//! Handlers that describe and change the configs of topics, groups and brokers.

pub(crate) mod definitions;
mod topic;

use std::collections::BTreeSet;

use pyralog_formats::ids::LogId;
use pyralog_formats::limits::VALUE_BYTES_MAX;
use pyralog_groups::shares::{DEFAULTS, is_name};
use pyralog_wire::message::{
    ConfigureLog, DescribeProperties, ListReplicas, LogDescription, LogProperty, LogRoute,
    SetReplicas,
};
use pyralog_wire::rights::{Permission, Scope};
use pyralog_wire::{LogOptions, Request, Response};

use crate::broker::{Broker, ask};
use crate::error::{self, KafkaError};
use crate::messages::admin::{
    AlterConfigsRequest, AlterConfigsResourceResponse, AlterConfigsResponse,
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
    DescribeConfigsResponse, DescribeConfigsResult, IncrementalAlterConfigsRequest,
};
use crate::records::TimestampType;
use definitions::{APPEND_TIME, CLEANUP_POLICY, DEFINITIONS, MIN_IN_SYNC, TIMESTAMP_TYPE};
pub use topic::{ImportedConfigs, import_topic_configs};
pub(crate) use topic::{Operation, TopicConfigs};

// Resource types.
pub(crate) const TOPIC: i8 = 2;
pub(crate) const BROKER: i8 = 4;
pub(crate) const GROUP: i8 = 32;

// Config sources.
const SOURCE_BROKER: i8 = 4;
const DEFAULT: i8 = 5;
const SOURCE_GROUP: i8 = 8;

/// Handles `DescribeConfigs` for topics, groups and brokers.
pub(crate) async fn describe(
    broker: Broker,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let mut answer = DescribeConfigsResponse::default();
    let mut seen = BTreeSet::new();
    for resource in request.resources {
        if !seen.insert((resource.resource_type, resource.resource_name.clone())) {
            continue;
        }
        let described = broker.described(&resource).await;
        let (mut configs, (error_code, error_message)) = match described {
            Ok(configs) => (configs, (error::NONE, None)),
            Err((code, text)) => (Vec::new(), (code, Some(text))),
        };
        if let Some(names) = resource.configuration_keys.filter(|names| !names.is_empty()) {
            configs.retain(|config| names.contains(&config.name));
        }
        answer.results.push(DescribeConfigsResult {
            error_code,
            error_message,
            resource_type: resource.resource_type,
            resource_name: resource.resource_name,
            configs,
        });
    }
    answer
}

impl Broker {
    async fn described(
        &self,
        resource: &DescribeConfigsResource,
    ) -> Result<Vec<DescribeConfigsResourceResult>, (i16, String)> {
        match resource.resource_type {
            TOPIC => Ok(self.topic_configs(&resource.resource_name).await?.0.entries()),
            // An empty name requests the dynamic configs of all brokers, and there are none.
            BROKER if resource.resource_name.is_empty() => Ok(Vec::new()),
            BROKER => Ok(self.broker_configs()),
            GROUP if is_name(&resource.resource_name) => {
                let read =
                    async || self.internal_host.share_settings(&resource.resource_name).await;
                let set = self.retry_while_busy(read, error::of).await;
                let set = set.map_err(|refused| (error::of(&refused), refused.message))?;
                let settings =
                    DEFAULTS.map(|(name, default, kind)| DescribeConfigsResourceResult {
                        name: name.to_owned(),
                        value: Some(set.get(name).map_or(default, String::as_str).to_owned()),
                        config_source: if set.contains_key(name) { SOURCE_GROUP } else { DEFAULT },
                        config_type: kind,
                        ..Default::default()
                    });
                Ok(settings.into())
            }
            _ => Err(no_settings()),
        }
    }

    /// Returns the settings of this broker under Kafka's names. They cannot be changed while the server runs.
    fn broker_configs(&self) -> Vec<DescribeConfigsResourceResult> {
        let (settings, brokers) = (&self.settings, self.core.brokers());
        let topic = TopicConfigs::of(settings.log_defaults, &[], settings.log_defaults);
        let own = brokers.iter().find(|it| it.id == settings.broker);
        let listener = own.map(|it| format!("CLIENT://{}:{}", it.host, it.port));
        let configs = [
            ("advertised.listeners", listener.unwrap_or_default(), 7),
            ("auto.create.topics.enable", settings.creates_topics.to_string(), 1),
            ("broker.id", settings.broker.to_string(), 3),
            ("default.replication.factor", "1".to_owned(), 3),
            ("delete.topic.enable", "true".to_owned(), 1),
            ("log.cleanup.policy", topic.value(CLEANUP_POLICY), 7),
            ("log.message.timestamp.type", topic.value(TIMESTAMP_TYPE), 2),
            ("log.retention.bytes", topic.value("retention.bytes"), 5),
            ("log.retention.ms", topic.value("retention.ms"), 5),
            ("log.segment.bytes", topic.value("segment.bytes"), 3),
            ("message.max.bytes", VALUE_BYTES_MAX.to_string(), 3),
            (MIN_IN_SYNC, topic.value(MIN_IN_SYNC), 3),
            ("node.id", settings.broker.to_string(), 3),
            ("num.partitions", settings.log_defaults.partitions.to_string(), 3),
        ];
        let entry = |(name, value, config_type): (&str, _, _)| DescribeConfigsResourceResult {
            name: name.to_owned(),
            value: Some(value),
            read_only: true,
            config_source: SOURCE_BROKER,
            config_type,
            ..Default::default()
        };
        configs.map(entry).into()
    }

    pub(crate) fn timestamp_type(&self, log: LogId) -> TimestampType {
        match self.core.property(log, TIMESTAMP_TYPE).as_deref() {
            Some(APPEND_TIME) => TimestampType::Append,
            _ => TimestampType::Create,
        }
    }

    pub(crate) async fn existing_log(&self, topic: &str) -> Result<LogRoute, KafkaError> {
        let mut logs = self.logs(vec![topic.to_owned()]).await.map_err(error::with_message)?;
        logs.pop().ok_or_else(|| {
            (error::UNKNOWN_TOPIC_OR_PARTITION, format!("there is no topic {topic}"))
        })
    }

    /// Returns the configs of a topic, and the stored properties from which they were derived.
    async fn topic_configs(
        &self,
        topic: &str,
    ) -> Result<(TopicConfigs, Vec<LogProperty>), KafkaError> {
        let describe = DescribeProperties { name: topic.to_owned() };
        let (log, _) = ask!(self, DescribeProperties, describe).map_err(error::with_message)?;
        let configs = TopicConfigs::of(log.config, &log.properties, self.settings.log_defaults);
        Ok((configs, log.properties))
    }

    /// Executes a request that creates or changes a topic, and returns the log. With `validate_only`, only checks the
    /// request, and returns `None`.
    pub(crate) async fn change_topic(
        &self,
        topic: &str,
        request: Request,
        validate_only: bool,
    ) -> Result<Option<LogDescription>, KafkaError> {
        if validate_only {
            self.require(Permission::Manage, Scope::Log, topic)?;
            return self
                .core
                .check_change(request)
                .await
                .map(|()| None)
                .map_err(error::with_message);
        }
        match self.ask(request, Vec::new()).await.await.map_err(error::with_message)?.0 {
            Response::ConfigureLog(log)
            | Response::CreateLogWith(log)
            | Response::AddPartitions(log) => Ok(Some(log)),
            other => {
                unreachable!("unexpected response kind {} for a change of a log", other.kind())
            }
        }
    }

    /// Makes the write quorum of a topic at least its `min.insync.replicas`. A quorum that this config has raised
    /// `before` is lowered again, but never below a majority.
    pub(crate) async fn set_write_quorum(
        &self,
        topic: &str,
        before: Option<&TopicConfigs>,
        configs: &TopicConfigs,
    ) -> Result<(), KafkaError> {
        let count = |it: &TopicConfigs| u32::try_from(it.number(MIN_IN_SYNC)).unwrap_or(1);
        let (before, wanted) = (before.map_or(1, count), count(configs));
        if before.max(wanted) == 1 || self.core.replicas_max() == 1 {
            return Ok(());
        }
        let list = ListReplicas { name: topic.to_owned() };
        let (log, _) = ask!(self, ListReplicas, list).map_err(error::with_message)?;
        let Some(first) = log.partitions.first() else { return Ok(()) };
        let replicas = u32::try_from(first.replicas.len()).unwrap_or(1);
        let was_raised = wanted < before && first.quorum == before.min(replicas);
        let floor = if was_raised { first.quorum.min(replicas / 2 + 1) } else { first.quorum };
        let quorum = wanted.min(replicas).max(floor);
        if quorum != first.quorum {
            let set = SetReplicas { name: topic.to_owned(), replicas, quorum };
            ask!(self, SetReplicas, set).map_err(error::with_message)?;
        }
        Ok(())
    }

    async fn alter_topic(
        &self,
        topic: &str,
        wanted: &[(&str, Operation<'_>)],
        validate_only: bool,
    ) -> Result<(), KafkaError> {
        let (before, previous) = self.topic_configs(topic).await?;
        let mut configs = before.clone();
        configs.apply(wanted).map_err(|text| (error::INVALID_CONFIG, text))?;
        let options = LogOptions { changeable: configs.changes(), ..LogOptions::default() };
        let name = topic.to_owned();
        let properties = configs.properties();
        let request =
            ConfigureLog { name, options, properties, previous: Some(previous), master: None };
        match self.change_topic(topic, request.into(), validate_only).await? {
            Some(_) => self.set_write_quorum(topic, Some(&before), &configs).await,
            None => Ok(()),
        }
    }

    async fn alter_group(
        &self,
        group: &str,
        wanted: &[(&str, Operation<'_>)],
        validate_only: bool,
    ) -> Result<(), KafkaError> {
        let values = wanted.iter().map(|&(name, operation)| match operation {
            Operation::Set(value) => Ok((name, Some(value))),
            Operation::Reset => Ok((name, None)),
            _ => Err((error::INVALID_CONFIG, "no group config is a list: use SET".to_owned())),
        });
        self.change_share_settings(group, &values.collect::<Result<Vec<_>, _>>()?, validate_only)
            .await
    }

    /// Changes the configs of a topic or group. `wanted` is `None` if the request has an unknown operation.
    async fn alter(
        &self,
        (resource_type, resource_name): (i8, String),
        wanted: Option<Vec<(&str, Operation<'_>)>>,
        validate_only: bool,
    ) -> AlterConfigsResourceResponse {
        let wanted = wanted
            .filter(|all| all.iter().map(|it| it.0).collect::<BTreeSet<_>>().len() == all.len());
        let change = async || match (resource_type, &wanted) {
            (_, None) => Err((
                error::INVALID_REQUEST,
                "each config may have only one valid operation".to_owned(),
            )),
            (TOPIC, Some(wanted)) => self.alter_topic(&resource_name, wanted, validate_only).await,
            (GROUP, Some(wanted)) => self.alter_group(&resource_name, wanted, validate_only).await,
            _ => Err(no_settings()),
        };
        // Retry while the server is busy or another change interferes, because clients do not retry this request.
        let (error_code, error_message) =
            error::to_error_fields(self.retry_while_busy(change, |(code, _)| *code).await);
        AlterConfigsResourceResponse { error_code, error_message, resource_type, resource_name }
    }
}

fn no_settings() -> (i16, String) {
    let text = "only topic and group configs can be changed; broker configs are read-only";
    (error::INVALID_REQUEST, text.to_owned())
}

/// Handles `AlterConfigs`, which replaces all settings of a resource.
pub(crate) async fn replace(broker: Broker, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let mut answer = AlterConfigsResponse::default();
    for resource in request.resources {
        let of = (resource.resource_type, resource.resource_name);
        let given = resource
            .configs
            .iter()
            .map(|it| (&*it.name, Operation::set_or_reset(it.value.as_deref())));
        let mut wanted: Vec<_> = given.collect();
        let is_given = |name| resource.configs.iter().any(|it| it.name == name);
        let names: Vec<_> = match of.0 {
            GROUP => DEFAULTS.iter().map(|it| it.0).collect(),
            _ => DEFINITIONS.iter().map(|it| it.0).collect(),
        };
        wanted.extend(
            names.into_iter().filter(|name| !is_given(*name)).map(|name| (name, Operation::Reset)),
        );
        answer.responses.push(broker.alter(of, Some(wanted), request.validate_only).await);
    }
    answer
}

/// Handles `IncrementalAlterConfigs`, which changes individual settings.
pub(crate) async fn change(
    broker: Broker,
    request: IncrementalAlterConfigsRequest,
) -> AlterConfigsResponse {
    let mut answer = AlterConfigsResponse::default();
    for resource in request.resources {
        let of = (resource.resource_type, resource.resource_name);
        let wanted = resource.configs.iter().map(|it| {
            let operation = match (it.config_operation, it.value.as_deref()) {
                (0, value) => Operation::set_or_reset(value),
                (1, _) => Operation::Reset,
                (2, Some(list)) => Operation::Append(list),
                (3, Some(list)) => Operation::Subtract(list),
                _ => return None,
            };
            Some((&*it.name, operation))
        });
        answer.responses.push(broker.alter(of, wanted.collect(), request.validate_only).await);
    }
    answer
}

#[cfg(test)]
mod tests;
