//! Maps Kafka topic configs to the settings of logs.
//!
//! A single table of settings is used to create, alter and describe topics. Some settings have a fixed value for all
//! topics. Such a setting is reported with that value, and an attempt to set another value is rejected, because a
//! setting without effect would mislead users.

use std::collections::BTreeSet;

use pyralog_formats::limits::BATCH_BYTES_MAX;
use pyralog_groups::shares::{DEFAULTS, is_name};
use pyralog_wire::limits::SEGMENT_BYTES_UNIT;
use pyralog_wire::message::AlterLog;
use pyralog_wire::{LogChanges, LogConfig, LogStorage};

use crate::broker::{Broker, ask};
use crate::messages::CreatableTopicConfigs;
use crate::messages::admin::{
    AlterConfigsRequest, AlterConfigsResourceResponse, AlterConfigsResponse,
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
    DescribeConfigsResponse, DescribeConfigsResult, IncrementalAlterConfigsRequest,
};
use crate::{error, source};

// Resource types.
pub(crate) const TOPIC: i8 = 2;
const BROKER: i8 = 4;
pub(crate) const GROUP: i8 = 32;

// Config sources.
const SOURCE_TOPIC: i8 = 1;
const SOURCE_BROKER: i8 = 4;
const DEFAULT: i8 = 5;
const SOURCE_GROUP: i8 = 8;

// Operations of `IncrementalAlterConfigs`.
const SET: i8 = 0;
const RESET: i8 = 1;

/// The mapping of a Kafka topic config to a log's settings.
enum Setting {
    /// The cleanup policy: `delete`, `compact` or both.
    Policy,
    /// A numeric setting. The field `none` holds the Kafka value that corresponds to 0 in the log's configuration.
    Number { none: i64, get: fn(&LogConfig) -> u64, set: fn(&mut LogChanges) -> &mut Option<u64> },
    /// Whether segments are tiered to the object store.
    Tiered,
    /// A value that is the same for all topics.
    Fixed(&'static str),
    /// The maximum batch size, which is the same for all topics. A lower value is accepted but not enforced.
    BatchBytes,
}
use Setting::{BatchBytes, Fixed, Number, Policy, Tiered};

const NEVER: i64 = i64::MAX;

const SETTINGS: &[(&str, Setting)] = &[
    ("cleanup.policy", Policy),
    ("retention.ms", Number { none: -1, get: retention_ms, set: |log| &mut log.retention_ms }),
    (
        "retention.bytes",
        Number { none: -1, get: retention_bytes, set: |log| &mut log.retention_bytes },
    ),
    (
        "segment.bytes",
        Number { none: 0, get: |log| log.segment_bytes, set: |log| &mut log.segment_bytes },
    ),
    (
        "segment.ms",
        Number { none: NEVER, get: |log| log.segment_age_ms, set: |log| &mut log.segment_age_ms },
    ),
    (
        "delete.retention.ms",
        Number {
            none: 0,
            get: |log| log.compaction.tombstone_ms,
            set: |log| &mut log.tombstone_ms,
        },
    ),
    (
        "min.compaction.lag.ms",
        Number { none: 0, get: |log| log.compaction.lag_ms, set: |log| &mut log.compaction_lag_ms },
    ),
    ("remote.storage.enable", Tiered),
    (
        "local.retention.ms",
        Number {
            none: -2,
            get: |log| log.retention.local_age_ms,
            set: |log| &mut log.local_retention_ms,
        },
    ),
    (
        "local.retention.bytes",
        Number {
            none: -2,
            get: |log| log.retention.local_bytes,
            set: |log| &mut log.local_retention_bytes,
        },
    ),
    ("compression.type", Fixed("producer")),
    ("max.message.bytes", BatchBytes),
    ("message.timestamp.type", Fixed("CreateTime")),
    ("min.insync.replicas", Fixed("1")),
    ("unclean.leader.election.enable", Fixed("false")),
];

fn retention_ms(log: &LogConfig) -> u64 {
    if log.storage == LogStorage::Memory { log.ttl_ms } else { log.retention.age_ms }
}

fn retention_bytes(log: &LogConfig) -> u64 {
    if log.storage == LogStorage::Memory { log.memory_bytes_max } else { log.retention.bytes }
}

impl Setting {
    /// Returns Kafka's `config_type` code for the setting.
    fn kind(&self) -> i8 {
        match self {
            Tiered | Fixed("false") => 1,
            Fixed("1") | BatchBytes => 3,
            Fixed(_) => 2,
            Number { .. } => 5,
            Policy => 7,
        }
    }

    fn of(&self, log: &LogConfig) -> String {
        let is_retained = retention_ms(log) > 0 || retention_bytes(log) > 0;
        match self {
            Policy if !log.compaction.is_on => "delete".to_owned(),
            Policy if is_retained => "compact,delete".to_owned(),
            Policy => "compact".to_owned(),
            Number { none, get, .. } => match get(log) {
                0 => none.to_string(),
                number => number.to_string(),
            },
            Tiered => log.is_tiered.to_string(),
            Fixed(value) => (*value).to_owned(),
            BatchBytes => BATCH_BYTES_MAX.to_string(),
        }
    }

    /// Applies `value` to `changes`. Returns `None` if a log cannot have this value.
    fn set(&self, changes: &mut LogChanges, value: &str) -> Option<()> {
        match self {
            Policy => {
                let mut parts = value.split(',').map(str::trim);
                let is_known = parts.clone().all(|part| matches!(part, "delete" | "compact"));
                changes.compaction = Some(parts.any(|part| part == "compact"));
                is_known.then_some(())
            }
            Number { none, set, .. } => {
                let number = match value.parse().ok()? {
                    number if number == *none => 0,
                    // These values also mean "no limit".
                    i64::MAX | -1 if *none != 0 => 0,
                    // In Kafka, 0 retains nothing. In a log's configuration, 0 retains everything, so use 1 instead.
                    0 => 1,
                    number => u64::try_from(number).ok()?,
                };
                *set(changes) = Some(number);
                changes.segment_bytes =
                    changes.segment_bytes.map(|it| it.next_multiple_of(SEGMENT_BYTES_UNIT));
                Some(())
            }
            Tiered => {
                changes.is_tiered = Some(value.parse().ok()?);
                Some(())
            }
            Fixed(fixed) => value.eq_ignore_ascii_case(fixed).then_some(()),
            BatchBytes => (value.parse::<usize>().ok()? <= BATCH_BYTES_MAX).then_some(()),
        }
    }
}

/// Converts the configs that a client requests into changes to a log whose configuration is `now`. A config without a
/// value is reset to its value in `defaults`.
pub(crate) fn changes<'a>(
    wanted: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    now: &LogConfig,
    defaults: &LogConfig,
) -> Result<LogChanges, String> {
    let mut changes = LogChanges::default();
    let mut is_only_compacted = Policy.of(now) == "compact";
    for (name, value) in wanted {
        let found = SETTINGS.iter().find(|(known, _)| *known == name);
        let value = match (found, value) {
            (Some((_, setting)), None) => setting.of(defaults),
            (_, value) => value.unwrap_or_default().to_owned(),
        };
        let set = found.and_then(|(_, setting)| setting.set(&mut changes, &value));
        set.ok_or_else(|| format!("{name}={value} is not supported: remove this setting"))?;
        if name == "cleanup.policy" {
            is_only_compacted = !value.contains("delete");
        }
    }
    if is_only_compacted && changes != LogChanges::default() {
        // As in Kafka, a compact-only topic keeps the newest record of each key regardless of its age.
        (changes.retention_ms, changes.retention_bytes) = (Some(0), Some(0));
    }
    if now.storage == LogStorage::Memory {
        changes.ttl_ms = changes.retention_ms.take();
        changes.memory_bytes_max = changes.retention_bytes.take().filter(|bytes| *bytes > 0);
    }
    Ok(changes)
}

/// Converts the configs of a topic in another Kafka cluster into log settings, and also returns the unsupported
/// configs. A value that the topic inherits from its brokers' defaults is ignored, unless it concerns retention or the
/// cleanup policy.
#[must_use]
pub fn import_topic_configs(settings: &[source::Setting]) -> (LogChanges, Vec<&source::Setting>) {
    let stays = |name: &str| matches!(name, "cleanup.policy" | "retention.ms" | "retention.bytes");
    // Tiering configs are not carried over, because the object store is specific to a server.
    let is_tiered = |name: &str| name.starts_with("remote.") || name.starts_with("local.");
    let wanted = settings.iter().filter(|it| it.is_of_topic || stays(&it.name));
    let log = LogConfig::default();
    let (kept, left): (Vec<_>, Vec<_>) = wanted.partition(|it| {
        let changes = changes([(&*it.name, Some(&*it.value))], &log, &log);
        let is_sound = |it: LogChanges| it == LogChanges::default() || log.changed(&it).is_ok();
        !is_tiered(&it.name) && changes.is_ok_and(is_sound)
    });
    let kept = kept.iter().map(|it| (&*it.name, Some(&*it.value)));
    (changes(kept, &log, &log).unwrap_or_default(), left)
}

/// Returns the settings of a log as Kafka config entries.
fn config_entries(log: &LogConfig, defaults: &LogConfig) -> Vec<DescribeConfigsResourceResult> {
    let settings = SETTINGS.iter().map(|(name, setting)| {
        let value = setting.of(log);
        let is_default = value == setting.of(defaults);
        DescribeConfigsResourceResult {
            name: (*name).to_owned(),
            value: Some(value),
            read_only: matches!(setting, Fixed(_) | BatchBytes),
            config_source: if is_default { DEFAULT } else { SOURCE_TOPIC },
            config_type: setting.kind(),
            ..Default::default()
        }
    });
    settings.collect()
}

/// Returns the settings of a new log as the config entries of a `CreateTopics` response.
pub(crate) fn new_topic_config_entries(
    log: &LogConfig,
    defaults: &LogConfig,
) -> Vec<CreatableTopicConfigs> {
    let settings = config_entries(log, defaults).into_iter().map(|it| CreatableTopicConfigs {
        name: it.name,
        value: it.value,
        read_only: it.read_only,
        config_source: it.config_source,
        is_sensitive: it.is_sensitive,
    });
    settings.collect()
}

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
        let defaults = &self.settings.log_defaults;
        match resource.resource_type {
            TOPIC => {
                let log = self.config(&resource.resource_name).await?;
                Ok(config_entries(&log, defaults))
            }
            // An empty name requests the dynamic configs of all brokers, and there are none.
            BROKER if resource.resource_name.is_empty() => Ok(Vec::new()),
            BROKER => {
                let settings = [
                    ("auto.create.topics.enable", self.settings.creates_topics.to_string(), 1),
                    ("default.replication.factor", "1".to_owned(), 3),
                    ("delete.topic.enable", "true".to_owned(), 1),
                    ("message.max.bytes", BATCH_BYTES_MAX.to_string(), 3),
                    ("min.insync.replicas", "1".to_owned(), 3),
                    ("num.partitions", defaults.partitions.to_string(), 3),
                ];
                let settings = settings.map(|(name, value, kind)| DescribeConfigsResourceResult {
                    name: name.to_owned(),
                    value: Some(value),
                    read_only: true,
                    config_source: SOURCE_BROKER,
                    config_type: kind,
                    ..Default::default()
                });
                Ok(settings.into())
            }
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

    async fn config(&self, topic: &str) -> Result<LogConfig, (i16, String)> {
        let logs = self.logs(vec![topic.to_owned()]).await;
        let logs = logs.map_err(|refused| (error::of(&refused), refused.message))?;
        let unknown = || (error::UNKNOWN_TOPIC_OR_PARTITION, format!("there is no topic {topic}"));
        logs.first().map(|log| log.config).ok_or_else(unknown)
    }

    /// Changes the settings of a topic or group. `wanted` has the same meaning as in [`changes`].
    async fn alter(
        &self,
        (kind, topic): (i8, String),
        wanted: Vec<(&str, Option<&str>)>,
        validate_only: bool,
    ) -> AlterConfigsResourceResponse {
        let altered = async {
            if kind == GROUP {
                // Retry while the server is busy, because clients do not retry this request themselves.
                let change =
                    async || self.change_share_settings(&topic, &wanted, validate_only).await;
                return self.retry_while_busy(change, |(code, _)| *code).await;
            }
            if kind != TOPIC {
                return Err(no_settings());
            }
            let invalid = |text| (error::INVALID_CONFIG, text);
            let now = self.config(&topic).await?;
            let changes = changes(wanted, &now, &self.settings.log_defaults).map_err(invalid)?;
            if changes == LogChanges::default() {
                return Ok(()); // There is nothing to change.
            }
            now.changed(&changes).map_err(|error| invalid(error.to_string()))?;
            if !validate_only {
                let alter = AlterLog { name: topic.clone(), changes };
                ask!(self, AlterLog, alter)
                    .map_err(|refused| (error::of(&refused), refused.message))?;
            }
            Ok(())
        };
        let refused = altered.await.err().map(|(code, text)| (code, Some(text)));
        let (error_code, error_message) = refused.unwrap_or_default();
        AlterConfigsResourceResponse {
            error_code,
            error_message,
            resource_type: kind,
            resource_name: topic,
        }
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
        let given = resource.configs.iter().map(|it| (&*it.name, it.value.as_deref()));
        let mut wanted: Vec<_> = given.collect();
        let is_given = |name| resource.configs.iter().any(|it| it.name == name);
        let names: Vec<_> = match of.0 {
            GROUP => DEFAULTS.iter().map(|it| it.0).collect(),
            _ => SETTINGS.iter().map(|it| it.0).collect(),
        };
        wanted.extend(names.into_iter().filter(|name| !is_given(*name)).map(|name| (name, None)));
        answer.responses.push(broker.alter(of, wanted, request.validate_only).await);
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
        let mut wanted = Vec::new();
        let mut is_plain = true;
        for config in &resource.configs {
            is_plain &= matches!(config.config_operation, SET | RESET);
            let value = config.value.as_deref().filter(|_| config.config_operation == SET);
            wanted.push((&*config.name, value));
        }
        answer.responses.push(if is_plain {
            broker.alter(of, wanted, request.validate_only).await
        } else {
            AlterConfigsResourceResponse {
                error_code: error::INVALID_CONFIG,
                error_message: Some(
                    "the operations APPEND and SUBTRACT are not supported: use SET".to_owned(),
                ),
                resource_type: of.0,
                resource_name: of.1,
            }
        });
    }
    answer
}

#[cfg(test)]
mod tests;
