//! Prepares the destination log of a topic, and reports the result of its migration.

use pyralog_client::blocking::Client;
use pyralog_client::{ClientError, LogDescription, LogOptions, LogProperty};
use pyralog_formats::quantity::{count_human, counted};
use pyralog_kafka::source::{ImportedConfigs, Setting, import_topic_configs};
use pyralog_text::exit::Failure;
use pyralog_wire::name;
use serde_json::{Value, json};

use crate::connect::explain;
use crate::output::plain;

/// The migration state of a topic.
pub(super) struct TopicMigration {
    partitions: usize,
    /// Number of records copied in this run.
    pub(super) records: u64,
    /// Number of records skipped because Pyralog cannot store them.
    pub(super) skipped: u64,
    /// Number of offsets that cannot be read yet because of an open transaction.
    pub(super) waiting: u64,
    /// The topic's configs that were not copied.
    unmapped_settings: Vec<String>,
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
        let mut prepared = Self {
            partitions,
            records: 0,
            skipped: 0,
            waiting: 0,
            unmapped_settings: Vec::new(),
            problem: None,
        };
        prepared.problem = prepared.find_log(client, topic, settings).err();
        prepared
    }

    fn find_log(
        &mut self,
        client: &Client,
        topic: &str,
        settings: &[Setting],
    ) -> Result<(), Failure> {
        name::check_changeable(topic).map_err(|error| Failure::failed(error.to_string()))?;
        let wanted = u32::try_from(self.partitions).unwrap_or(u32::MAX);
        let log = match client.describe_log(topic) {
            Err(ClientError::UnknownLog { .. }) => self.create_log(client, topic, wanted, settings),
            Ok(log) if log.config.partitions < wanted => client.add_partitions(topic, wanted),
            found => found,
        };
        let log = log.map_err(|error| explain(&error))?;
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
        let ImportedConfigs { settings, properties, rejected } = import_topic_configs(settings);
        let options = LogOptions {
            partitions: Some(partitions),
            changeable: settings,
            ..LogOptions::default()
        };
        let log = client.create_log_with(topic, options)?;
        self.unmapped_settings =
            rejected.iter().map(|it| format!("{}={}", it.name, it.value)).collect();
        for LogProperty { name, value } in properties {
            // A server or a cluster member of release 0.2 cannot store properties.
            if client.set_log_property(topic, &name, Some(&value)).is_err() {
                self.unmapped_settings.push(format!("{name}={value}"));
            }
        }
        Ok(log)
    }

    pub(super) fn row(&self, name: &str) -> Vec<String> {
        let state = match &self.problem {
            Some(problem) => plain(problem.message()),
            None if self.waiting > 0 => {
                format!("{} more offsets blocked by an open transaction", count_human(self.waiting))
            }
            None if self.skipped > 0 => format!("without {}", counted(self.skipped, "record")),
            None => "matches Kafka".to_owned(),
        };
        vec![name.to_owned(), self.partitions.to_string(), count_human(self.records), state]
    }

    pub(super) fn json(&self, name: &str) -> Value {
        json!({
            "topic": name,
            "partitions": self.partitions,
            "records": self.records,
            "left_out": self.skipped,
            "behind_open_transaction": self.waiting,
            "settings_left_out": self.unmapped_settings,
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
        let advice = self.problem.as_ref().and_then(Failure::advice);
        notes.extend(advice.map(|advice| format!("{name}: {advice}")));
        notes
    }
}
