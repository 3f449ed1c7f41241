//! Prepares the destination log of a topic, and reports the result of its migration.

use std::time::Duration;

use pyralog_client::blocking::Client;
use pyralog_client::{ClientError, LogConfig, LogDescription, LogOptions, LogProperty};
use pyralog_formats::quantity::{count_human, counted};
use pyralog_kafka::source::{ImportedConfigs, Setting, import_topic_configs};
use pyralog_text::exit::Failure;
use pyralog_wire::name;
use serde_json::{Value, json};

use super::copy::CopyCounts;
use super::partition::delete_hint;
use crate::connect::explain;
use crate::output::plain;

/// The migration state of a topic.
#[derive(Default)]
pub(super) struct TopicMigration {
    /// The number of partitions that this run copies.
    pub(super) partitions: usize,
    /// Whether Kafka has created the topic, or some of its partitions, during this run.
    pub(super) has_grown: bool,
    pub(super) counts: CopyCounts,
    /// The topic's configs that were not copied.
    unmapped_settings: Vec<String>,
    /// The topic's configs for which an existing log has other values.
    different_settings: Vec<String>,
    /// The reason why the topic was not copied completely, if any.
    pub(super) problem: Option<Failure>,
}

impl TopicMigration {
    /// Ensures that a log exists with the topic's name and number of partitions.
    pub(super) fn prepare(
        client: &Client,
        topic: &str,
        partitions: usize,
        settings: &[Setting],
    ) -> Self {
        let mut prepared = Self { partitions, ..Self::default() };
        prepared.problem = prepared.find_log(client, topic, settings).err();
        prepared
    }

    fn find_log(
        &mut self,
        client: &Client,
        topic: &str,
        settings: &[Setting],
    ) -> Result<(), Failure> {
        let wanted = u32::try_from(self.partitions).unwrap_or(u32::MAX);
        let log = if topic == name::SCHEMAS_LOG {
            // The server supplies the settings of the registry's log.
            client.create_or_open_log(topic, LogConfig::default())
        } else {
            name::check_changeable(topic).map_err(|error| Failure::failed(error.to_string()))?;
            match client.describe_log(topic) {
                Err(ClientError::UnknownLog { .. }) => {
                    self.create_log(client, topic, wanted, settings)
                }
                found => found.and_then(|log| {
                    self.different_settings = import_topic_configs(settings)
                        .differences(log.config, &client.log_properties(topic)?);
                    Ok(log)
                }),
            }
        };
        let log = log.map_err(|error| explain(&error))?;
        if log.config.partitions < wanted {
            if log.config.compaction.is_on {
                let text = "the topic has more partitions than the log, which is compacted and cannot gain any";
                return Err(Failure::failed(text).hint(delete_hint(topic)));
            }
            client.add_partitions(topic, wanted).map_err(|error| explain(&error))?;
        }
        if log.config.partitions > wanted {
            let text = format!(
                "the log with this name has {}, but the topic has {wanted}",
                counted(log.config.partitions.into(), "partition")
            );
            return Err(Failure::failed(text));
        }
        Ok(())
    }

    fn create_log(
        &mut self,
        client: &Client,
        topic: &str,
        partitions: u32,
        settings: &[Setting],
    ) -> Result<LogDescription, ClientError> {
        let ImportedConfigs { settings, properties, rejected, .. } = import_topic_configs(settings);
        let options = LogOptions {
            partitions: Some(partitions),
            changeable: settings,
            ..LogOptions::default()
        };
        let log = client.create_log_with(topic, options)?;
        self.unmapped_settings =
            rejected.iter().map(|it| format!("{}={}", it.name, it.value)).collect();
        for LogProperty { name, value } in properties {
            if client.set_log_property(topic, &name, Some(&value)).is_err() {
                self.unmapped_settings.push(format!("{name}={value}"));
            }
        }
        Ok(log)
    }

    pub(super) fn row(&self, name: &str) -> Vec<String> {
        let CopyCounts { records, skipped, missed, waiting, .. } = self.counts;
        let state = match &self.problem {
            Some(problem) => plain(problem.message()),
            None if self.has_grown => "has new partitions: run the command again".to_owned(),
            None if waiting > 0 => {
                format!("{} more offsets blocked by an open transaction", count_human(waiting))
            }
            None if skipped > 0 => format!("without {}", counted(skipped, "record")),
            None if missed > 0 => {
                format!("without {} that Kafka has deleted", counted(missed, "offset"))
            }
            None => "matches Kafka".to_owned(),
        };
        vec![name.to_owned(), self.partitions.to_string(), count_human(records), state]
    }

    pub(super) fn json(&self, name: &str) -> Value {
        json!({
            "topic": name,
            "partitions": self.partitions,
            "has_new_partitions": self.has_grown,
            "records": self.counts.records,
            "left_out": self.counts.skipped,
            "behind_open_transaction": self.counts.waiting,
            "deleted_before_copy": self.counts.missed,
            "deleted_after_copy": self.counts.older,
            "settings_left_out": self.unmapped_settings,
            "settings_different": self.different_settings,
            "problem": self.problem.as_ref().map(Failure::message),
        })
    }

    /// Returns the notes to print about the topic in addition to its table row.
    pub(super) fn notes(&self, name: &str) -> Vec<String> {
        let mut notes = Vec::new();
        if !self.unmapped_settings.is_empty() {
            notes.push(format!(
                "{name}: these configs were not copied: {}",
                self.unmapped_settings.join(", ")
            ));
        }
        if !self.different_settings.is_empty() {
            notes.push(format!(
                "{name}: the log keeps its own settings, but Kafka has {}",
                self.different_settings.join(", ")
            ));
        }
        if self.counts.older > 0 {
            notes.push(format!(
                "{name}: the log still has {} that Kafka has deleted; `pyralog log truncate` removes them",
                counted(self.counts.older, "older offset")
            ));
        }
        let advice = self.problem.as_ref().and_then(Failure::advice);
        notes.extend(advice.map(|advice| format!("{name}: {advice}")));
        notes
    }
}

/// Returns the time for which a topic keeps its tombstones, or `None` if it is not compacted.
pub(super) fn tombstone_retention(settings: &[Setting]) -> Option<Duration> {
    let value = |name| Some(&*settings.iter().find(|it| it.name == name)?.value);
    let retention_ms = value("delete.retention.ms").and_then(|it| it.parse().ok());
    value("cleanup.policy")?
        .contains("compact")
        .then(|| Duration::from_millis(retention_ms.unwrap_or(0)))
}
