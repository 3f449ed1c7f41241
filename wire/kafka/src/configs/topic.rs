//! The configs of one topic, and their mapping to the settings of its log.
//!
//! Every config that a client sets is stored as a property of the log, so that it reads back unchanged. A config that
//! maps to a setting also changes that setting. If the two disagree later, because `pyralog log alter` has changed the
//! setting, the setting is the truth. A stored config may be inactive: `retention.ms` has no effect while the cleanup
//! policy lacks `delete`, and applies again once the policy has it.

use std::collections::BTreeMap;

use pyralog_formats::durability::Durability;
use pyralog_formats::limits::VALUE_BYTES_MAX;
use pyralog_wire::message::LogProperty;
use pyralog_wire::{LogChanges, LogConfig, LogOptions, LogStorage};

use super::definitions::{
    CLEANUP_POLICY, COMPACTION_LAG_MAX, DEFINITIONS, FLUSH_MESSAGES, FLUSH_MS, MESSAGE_BYTES,
    MIN_IN_SYNC, NEVER, NUMERIC_SETTINGS, NumericSetting, TIERED, UNCLEAN_ELECTION, ValueType,
    cleanup_policy, has_retention, words,
};
use crate::limits::MESSAGE_BYTES_MAX;
use crate::messages::admin::DescribeConfigsResourceResult;
use crate::source;

const SOURCE_TOPIC: i8 = 1;

/// A change to one config.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation<'a> {
    Set(&'a str),
    Reset,
    /// Adds words to a list.
    Append(&'a str),
    /// Removes words from a list.
    Subtract(&'a str),
}

impl<'a> Operation<'a> {
    pub(crate) fn set_or_reset(value: Option<&'a str>) -> Self {
        value.map_or(Self::Reset, Self::Set)
    }
}

/// The configs of a topic.
#[derive(Clone, Debug)]
pub(crate) struct TopicConfigs {
    /// The configs that are set for this topic.
    explicit: BTreeMap<String, String>,
    /// The configuration of the log before any call of [`Self::apply`].
    log: LogConfig,
    /// The configuration of a new log with the same storage.
    defaults: LogConfig,
}

impl TopicConfigs {
    /// Returns the configs of a log. `defaults` is the server's configuration for new logs.
    pub(crate) fn of(log: LogConfig, properties: &[LogProperty], defaults: LogConfig) -> Self {
        let defaults =
            LogOptions { storage: Some(log.storage), ..LogOptions::default() }.over(defaults);
        let explicit = properties.iter().map(|it| (it.name.clone(), it.value.clone())).collect();
        let mut configs = Self { explicit, log, defaults };
        if configs.has_policy("compact") != log.compaction.is_on
            || has_retention(&log) && !configs.has_policy("delete")
        {
            configs.explicit.insert(CLEANUP_POLICY.to_owned(), cleanup_policy(&log).to_owned());
        }
        if configs.is_tiered() != log.is_tiered {
            configs.explicit.insert(TIERED.to_owned(), log.is_tiered.to_string());
        }
        for setting in NUMERIC_SETTINGS {
            if configs.log_value(setting) != (setting.get)(&log) {
                configs.explicit.insert(setting.name.to_owned(), setting.value_in(&log));
            }
        }
        // A stored config that the log does not follow is reported with its default.
        while let Some((name, _)) = configs.unenforceable() {
            configs.explicit.remove(name);
        }
        if log.durability < Durability::Synced {
            configs.explicit.retain(|name, _| !matches!(&**name, FLUSH_MESSAGES | FLUSH_MS));
        }
        configs
    }

    /// Returns a config whose value cannot take effect, and the reason.
    fn unenforceable(&self) -> Option<(&'static str, &'static str)> {
        let is_in_memory = self.log.storage == LogStorage::Memory;
        let is_uploaded = self.is_tiered() && self.has_policy("compact");
        [
            (UNCLEAN_ELECTION, "false", true, "only a replica with all committed records can lead"),
            (FLUSH_MESSAGES, NEVER, is_in_memory, "the topic is in memory"),
            (FLUSH_MS, NEVER, is_in_memory, "the topic is in memory"),
            (
                COMPACTION_LAG_MAX,
                NEVER,
                is_uploaded,
                "records in the object store are not compacted",
            ),
        ]
        .into_iter()
        .find(|(name, default, is_fixed, _)| *is_fixed && self.value(name) != *default)
        .map(|(name, .., reason)| (name, reason))
    }

    /// Returns the value of a config, which may be its default.
    pub(crate) fn value(&self, name: &str) -> String {
        let default = || match NUMERIC_SETTINGS.iter().find(|it| it.name == name) {
            Some(setting) => setting.value_in(&self.defaults),
            None if name == CLEANUP_POLICY => cleanup_policy(&self.defaults).to_owned(),
            None if name == TIERED => self.defaults.is_tiered.to_string(),
            None => DEFINITIONS.iter().find(|it| it.0 == name).map_or("", |it| it.2).to_owned(),
        };
        self.explicit.get(name).cloned().unwrap_or_else(default)
    }

    /// Returns the value of a config that has no negative values.
    pub(crate) fn number(&self, name: &str) -> u64 {
        self.value(name).parse().unwrap_or(0)
    }

    fn has_policy(&self, policy: &str) -> bool {
        words(&self.value(CLEANUP_POLICY)).any(|word| word == policy)
    }

    fn is_tiered(&self) -> bool {
        self.value(TIERED) == "true"
    }

    fn is_active(&self, name: &str) -> bool {
        match name.split('.').next() {
            Some("retention") => self.has_policy("delete"),
            Some("local") => self.is_tiered(),
            _ => true,
        }
    }

    /// Returns the value that the log must have for a setting.
    fn log_value(&self, setting: &NumericSetting) -> u64 {
        if self.is_active(setting.name) {
            setting.to_log_value(&self.value(setting.name))
        } else {
            0
        }
    }

    /// Changes configs.
    ///
    /// # Errors
    /// Fails with a message that names the first invalid config. Earlier operations stay applied.
    pub(crate) fn apply(&mut self, operations: &[(&str, Operation<'_>)]) -> Result<(), String> {
        for &(name, operation) in operations {
            let found = DEFINITIONS.iter().find(|it| it.0 == name);
            let kind =
                found.ok_or_else(|| format!("{name:.256} is not a topic config of this server"))?.1;
            let now = self.value(name);
            let value = match (operation, kind) {
                (Operation::Reset, _) => {
                    self.explicit.remove(name);
                    continue;
                }
                (Operation::Set(value), _) => value.to_owned(),
                (Operation::Append(list), ValueType::List(_)) => {
                    words(&now).chain(difference(list, &now)).collect::<Vec<_>>().join(",")
                }
                (Operation::Subtract(list), ValueType::List(_)) => difference(&now, list).join(","),
                _ => {
                    return Err(format!(
                        "{name} is not a list: use SET instead of APPEND or SUBTRACT"
                    ));
                }
            };
            let invalid = |valid| format!("{name}={value:.256} is invalid: expected {valid}");
            self.explicit.insert(name.to_owned(), kind.normalize(&value).map_err(invalid)?);
        }
        if self.number(MESSAGE_BYTES) > MESSAGE_BYTES_MAX as u64 {
            return Err(format!("{MESSAGE_BYTES} can be at most {MESSAGE_BYTES_MAX}"));
        }
        if self.number("min.compaction.lag.ms") > self.number(COMPACTION_LAG_MAX) {
            return Err("min.compaction.lag.ms must not exceed max.compaction.lag.ms".to_owned());
        }
        self.unenforceable().map_or(Ok(()), |(name, reason)| {
            Err(format!("{name}={} is not supported: {reason}", self.value(name)))
        })
    }

    /// Returns the changes that make the log follow the configs.
    pub(crate) fn changes(&self) -> LogChanges {
        self.changes_including(|_| false)
    }

    /// Returns the settings of a new log. They do not rely on the defaults, which may differ between nodes.
    pub(crate) fn creation_settings(&self) -> LogChanges {
        self.changes_including(|name| self.explicit.contains_key(name) || !self.is_active(name))
    }

    fn changes_including(&self, is_included: impl Fn(&str) -> bool) -> LogChanges {
        let flag = |name, wanted: bool, now| (wanted != now || is_included(name)).then_some(wanted);
        let mut changes = LogChanges {
            compaction: flag(CLEANUP_POLICY, self.has_policy("compact"), self.log.compaction.is_on),
            is_tiered: flag(TIERED, self.is_tiered(), self.log.is_tiered),
            ..LogChanges::default()
        };
        for setting in NUMERIC_SETTINGS {
            let wanted = self.log_value(setting);
            let is_changed = wanted != (setting.get)(&self.log) || is_included(setting.name);
            *(setting.set)(&mut changes) = is_changed.then_some(wanted);
        }
        // A sync for each append satisfies every limit on unsynced records.
        let syncs_each_append = [FLUSH_MESSAGES, FLUSH_MS].iter().any(|it| self.value(it) != NEVER);
        if self.log.storage == LogStorage::Memory {
            changes.ttl_ms = changes.retention_ms.take();
            changes.memory_bytes_max = changes.retention_bytes.take().filter(|bytes| *bytes > 0);
        } else if syncs_each_append && self.log.durability < Durability::Synced {
            changes.durability = Some(Durability::Synced);
        }
        changes
    }

    /// Returns the properties to store.
    pub(crate) fn properties(&self) -> Vec<LogProperty> {
        let explicit = self.explicit.clone().into_iter();
        explicit.map(|(name, value)| LogProperty { name, value }).collect()
    }

    /// Returns whether the log's settings alone cannot keep the value of a config.
    pub(crate) fn needs_property(&self, name: &str) -> bool {
        let is_numeric = NUMERIC_SETTINGS.iter().any(|it| it.name == name);
        let is_mapped =
            matches!(name, CLEANUP_POLICY | TIERED) || is_numeric && self.is_active(name);
        !is_mapped && self.value(name) != Self::of(self.defaults, &[], self.defaults).value(name)
    }

    /// Returns all configs as the entries of a `DescribeConfigs` response.
    pub(crate) fn entries(&self) -> Vec<DescribeConfigsResourceResult> {
        let entry = |&(name, kind, _): &(&str, ValueType, _)| DescribeConfigsResourceResult {
            name: name.to_owned(),
            value: Some(self.value(name)),
            config_source: if self.explicit.contains_key(name) {
                SOURCE_TOPIC
            } else {
                super::DEFAULT
            },
            config_type: kind.code(),
            ..Default::default()
        };
        let mut entries: Vec<_> = DEFINITIONS.iter().map(entry).collect();
        entries.sort_by(|one, other| one.name.cmp(&other.name));
        entries
    }
}

/// Returns the words of `list` that `other` lacks.
fn difference<'a>(list: &'a str, other: &str) -> Vec<&'a str> {
    let other: std::collections::BTreeSet<_> = words(other).collect();
    words(list).filter(|word| !other.contains(word)).collect()
}

/// The configs of a topic in another Kafka cluster, converted for a new log.
#[derive(Debug)]
pub struct ImportedConfigs<'s> {
    /// The settings of the log.
    pub settings: LogChanges,
    /// The configs that the settings cannot express.
    pub properties: Vec<LogProperty>,
    /// The configs that are invalid here.
    pub rejected: Vec<&'s source::Setting>,
    values: BTreeMap<String, String>,
}

impl ImportedConfigs<'_> {
    /// Returns `NAME=VALUE` for each config that would change an existing log.
    #[must_use]
    pub fn differences(&self, log: LogConfig, properties: &[LogProperty]) -> Vec<String> {
        let current = TopicConfigs::of(log, properties, LogConfig::default());
        let is_different = |(name, value): &(&String, &String)| {
            let mut changed = current.clone();
            changed.explicit.insert((*name).clone(), (*value).clone());
            // A numeric setting of the log may be rounded, so its text can differ without a change.
            let is_setting =
                NUMERIC_SETTINGS.iter().any(|it| it.name == **name) && current.is_active(name);
            if is_setting {
                changed.changes() != current.changes()
            } else {
                **value != current.value(name)
            }
        };
        self.values
            .iter()
            .filter(is_different)
            .map(|(name, value)| format!("{name}={value}"))
            .collect()
    }
}

/// Converts the configs of a topic in another Kafka cluster. A value that the topic inherits from its brokers' defaults
/// is ignored, unless it concerns retention or the cleanup policy, or allows large records.
#[must_use]
pub fn import_topic_configs(settings: &[source::Setting]) -> ImportedConfigs<'_> {
    let is_inherited = |it: &source::Setting| match &*it.name {
        CLEANUP_POLICY | "retention.ms" | "retention.bytes" => true,
        MESSAGE_BYTES => it.value.parse().ok() > Some(VALUE_BYTES_MAX),
        _ => false,
    };
    // Tiering configs are not carried over, because the object store is specific to a server.
    let is_tiered = |name: &str| name.starts_with("remote.") || name.starts_with("local.");
    let new = TopicConfigs::of(LogConfig::default(), &[], LogConfig::default());
    let (mut imported, mut rejected) = (new.clone(), Vec::new());
    for setting in settings.iter().filter(|it| it.is_of_topic || is_inherited(it)) {
        let (mut alone, name) = (new.clone(), &*setting.name);
        let is_too_high =
            name == MESSAGE_BYTES && setting.value.parse().ok() > Some(MESSAGE_BYTES_MAX);
        let value = if is_too_high { &MESSAGE_BYTES_MAX.to_string() } else { &setting.value };
        // A new log has the default write quorum, which is at most two.
        let raises_quorum = name == MIN_IN_SYNC && value.parse().ok() > Some(2_u32);
        if is_tiered(name)
            || raises_quorum
            || alone.apply(&[(name, Operation::Set(value))]).is_err()
        {
            rejected.push(setting);
        } else {
            imported.explicit.append(&mut alone.explicit);
        }
    }
    let mut properties = imported.properties();
    properties.retain(|it| imported.needs_property(&it.name));
    ImportedConfigs {
        settings: imported.creation_settings(),
        properties,
        rejected,
        values: imported.explicit,
    }
}
