//! Round-trip tests of the mapping between Kafka topic configs and log settings.

use pyralog_wire::config::{Compaction, Retention};

use super::*;

fn config() -> LogConfig {
    LogConfig::default()
}

fn compacted() -> LogConfig {
    LogConfig { compaction: Compaction { is_on: true, ..Compaction::default() }, ..config() }
}

fn retained(age_ms: u64) -> LogConfig {
    LogConfig { retention: Retention { age_ms, ..Retention::default() }, ..config() }
}

/// Returns the configuration of `log` after applying the `wanted` configs.
fn changed(log: LogConfig, wanted: &[(&str, Option<&str>)]) -> Result<LogConfig, String> {
    let changes = changes(wanted.iter().copied(), &log, &config())?;
    log.changed(&changes).map_err(|error| error.to_string())
}

#[test]
fn what_is_told_can_be_asked_for_and_changes_nothing() {
    let tiered = LogConfig { is_tiered: true, ..compacted() };
    let both = LogConfig { retention: retained(9).retention, ..tiered };
    for log in [config(), compacted(), retained(7), tiered, both, LogConfig::memory()] {
        let told: Vec<_> = SETTINGS.iter().map(|(name, it)| (*name, it.of(&log))).collect();
        let wanted: Vec<_> = told.iter().map(|(name, value)| (*name, Some(&**value))).collect();
        assert_eq!(changed(log, &wanted), Ok(log));
    }
}

#[test]
fn kafkas_numbers_mean_the_same_here() {
    let retention = |value| changed(config(), &[("retention.ms", Some(value))]);
    assert_eq!(retention("3600000"), Ok(retained(3_600_000)));
    assert_eq!(retention("-1"), Ok(config()), "for good");
    assert_eq!(retention("9223372036854775807"), Ok(config()), "for good");
    assert_eq!(retention("0"), Ok(retained(1)), "nothing stays, as in Kafka");
    assert!(retention("soon").unwrap_err().contains("retention.ms=soon"));
    let segment = changed(config(), &[("segment.bytes", Some("10000000"))]).unwrap();
    assert_eq!(segment.segment_bytes, 10_002_432, "files have whole pages");
}

#[test]
fn a_compacted_topic_keeps_the_newest_record_of_each_key() {
    let policy = |log, value| changed(log, &[("cleanup.policy", Some(value))]);
    assert_eq!(policy(retained(5), "compact"), Ok(compacted()));
    let both = LogConfig { retention: retained(5).retention, ..compacted() };
    assert_eq!(policy(retained(5), "compact,delete"), Ok(both));
    assert_eq!(policy(both, "delete"), Ok(retained(5)));
    assert_eq!(changed(compacted(), &[("retention.ms", Some("5"))]), Ok(compacted()));
    assert!(policy(config(), "compress").is_err());
}

#[test]
fn a_setting_without_a_value_is_as_in_new_topics() {
    assert_eq!(changed(compacted(), &[("cleanup.policy", None)]), Ok(config()));
    assert_eq!(changed(retained(5), &[("retention.ms", None)]), Ok(config()));
}

#[test]
fn settings_that_do_nothing_are_refused_by_name() {
    for (name, value) in [
        ("min.insync.replicas", "2"),
        ("compression.type", "zstd"),
        ("unclean.leader.election.enable", "true"),
        ("max.message.bytes", "100000000"),
        ("flush.ms", "1"),
    ] {
        let refused = changes([(name, Some(value))], &config(), &config()).unwrap_err();
        assert_eq!(refused, format!("{name}={value} is not supported: remove this setting"));
    }
    let same = [("min.insync.replicas", Some("1")), ("max.message.bytes", Some("1048588"))];
    assert_eq!(changes(same, &config(), &config()), Ok(LogChanges::default()));
}
