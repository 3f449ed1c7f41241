//! Round-trip tests of the mapping between Kafka topic configs and log settings.

use pyralog_formats::durability::Durability;
use pyralog_wire::config::{Compaction, Retention};
use pyralog_wire::{LogChanges, LogConfig};

use super::definitions::MESSAGE_BYTES;
use super::*;

/// A log's entry in the catalog.
#[derive(Clone, Debug, Default)]
struct Stored(LogConfig, Vec<LogProperty>);

impl Stored {
    fn configs(&self) -> TopicConfigs {
        TopicConfigs::of(self.0, &self.1, LogConfig::default())
    }

    /// Applies configs that are separated by spaces, one request each. A name without a value is reset.
    fn set(&self, configs: &str) -> Result<Self, String> {
        configs.split(' ').try_fold(self.clone(), |log, config| {
            let mut configs = log.configs();
            let change = config.split_once('=').map(|(name, it)| (name, Operation::Set(it)));
            configs.apply(&[change.unwrap_or((config, Operation::Reset))])?;
            let options = LogOptions { changeable: configs.changes(), ..LogOptions::default() };
            options.over(log.0).check().map_err(|error| error.to_string())?;
            Ok(Self(options.over(log.0), configs.properties()))
        })
    }
}

fn set(configs: &str) -> Stored {
    Stored::default().set(configs).unwrap()
}

fn log(is_compacted: bool, age_ms: u64) -> LogConfig {
    let compaction = Compaction { is_on: is_compacted, ..Compaction::default() };
    let retention = Retention { age_ms, ..Retention::default() };
    LogConfig { compaction, retention, ..LogConfig::default() }
}

#[test]
fn setting_the_reported_values_changes_nothing() {
    let tiered = LogConfig { is_tiered: true, ..log(true, 9) };
    for log in [log(false, 0), log(true, 0), log(false, 7), tiered, LogConfig::memory()] {
        let stored = Stored(log, Vec::new());
        assert_eq!(stored.configs().changes(), LogChanges::default());
        for entry in stored.configs().entries() {
            let config = format!("{}={}", entry.name, entry.value.unwrap());
            assert_eq!(stored.set(&config).unwrap().0, log, "{config}");
        }
    }
    assert_eq!(Stored::default().configs().number(MESSAGE_BYTES), VALUE_BYTES_MAX as u64);
}

#[test]
fn numbers_mean_what_they_mean_in_kafka_and_read_back_unchanged() {
    for (value, age_ms) in [("3600000", 3_600_000), ("-1", 0), ("9223372036854775807", 0), ("0", 1)]
    {
        let stored = set(&format!("retention.ms={value}"));
        assert_eq!(
            (stored.0, &*stored.configs().value("retention.ms")),
            (log(false, age_ms), value)
        );
    }
    let stored = set("segment.bytes=10000000");
    assert_eq!(
        (stored.0.segment_bytes, stored.configs().number("segment.bytes")),
        (10_002_432, 10_000_000)
    );
}

#[test]
fn retention_applies_only_while_the_policy_has_delete_and_is_never_forgotten() {
    for (configs, expected) in [
        ("retention.ms=5 cleanup.policy=compact", log(true, 0)),
        ("cleanup.policy=compact retention.ms=5", log(true, 0)),
        ("retention.ms=5 cleanup.policy=", log(false, 0)),
        ("cleanup.policy=compact,delete retention.ms=5", log(true, 5)),
        ("retention.ms=5 cleanup.policy=compact cleanup.policy", log(false, 5)),
        ("retention.ms=5 retention.ms", log(false, 0)),
    ] {
        assert_eq!(set(configs).0, expected, "{configs}");
    }
    let native = Stored(log(false, 5), Vec::new());
    assert_eq!(native.set("cleanup.policy=compact cleanup.policy=delete").unwrap().0, native.0);
}

#[test]
fn a_later_change_of_the_log_overrides_the_stored_config() {
    let altered = Stored(log(false, 7), set("retention.ms=5 cleanup.policy=compact").1);
    assert_eq!(
        [CLEANUP_POLICY, "retention.ms"].map(|it| altered.configs().value(it)),
        ["delete", "7"]
    );
    assert_eq!(altered.set("preallocate=TRUE").unwrap().0, altered.0);
}

#[test]
fn any_limit_on_unsynced_records_raises_the_durability() {
    let written = LogConfig { durability: Durability::Written, ..LogConfig::default() };
    let durability = |config| Stored(written, Vec::new()).set(config).unwrap().0.durability;
    assert_eq!(
        ["flush.messages=100", "flush.ms=9", "preallocate=true"].map(durability),
        [Durability::Synced, Durability::Synced, Durability::Written]
    );
    assert_eq!(Stored(written, set("flush.ms=9").1).configs().properties(), []);
}

#[test]
fn a_config_that_cannot_take_effect_is_rejected() {
    let tiered = LogConfig { is_tiered: true, ..log(true, 0) };
    for (log, config) in [
        (LogConfig::default(), "unclean.leader.election.enable=true"),
        (LogConfig::memory(), "flush.messages=1"),
        (tiered, "max.compaction.lag.ms=1000"),
    ] {
        let message = Stored(log, Vec::new()).set(config).unwrap_err();
        assert!(message.starts_with(config), "{message}");
    }
}

#[test]
fn invalid_configs_are_rejected_by_name() {
    for config in
        ["retention.ms=soon", "cleanup.policy=shred", "max.message.bytes=100000000", "colour=red"]
    {
        let message = Stored::default().set(config).unwrap_err();
        assert!(message.starts_with(config.split_once('=').unwrap().0), "{message}");
    }
}

#[test]
fn only_configs_without_an_active_setting_need_a_property() {
    let configs =
        set("retention.ms=5 min.insync.replicas=1 local.retention.ms=5 flush.ms=5").configs();
    let names = configs.properties().into_iter().map(|it| it.name);
    let needed: Vec<_> = names.filter(|name| configs.needs_property(name)).collect();
    assert_eq!(needed, ["flush.ms", "local.retention.ms"]);
}
