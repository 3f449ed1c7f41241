//! The topic configs of Kafka 4, with their types, valid values and defaults.

use pyralog_wire::limits::{
    LIFE_MS_MAX, RETENTION_BYTES_MAX, SEGMENT_AGE_MS_MIN, SEGMENT_BYTES_UNIT,
};
use pyralog_wire::message::LogProperty;
use pyralog_wire::{LogChanges, LogConfig, LogStorage};

use ValueType::{Boolean, Int, List, Long, Ratio, Word};

pub(crate) const CLEANUP_POLICY: &str = "cleanup.policy";
pub(super) const COMPACTION_LAG_MAX: &str = LogProperty::COMPACTION_LAG_MAX;
pub(super) const FLUSH_MESSAGES: &str = "flush.messages";
pub(super) const FLUSH_MS: &str = "flush.ms";
pub(crate) const MESSAGE_BYTES: &str = LogProperty::MESSAGE_BYTES;
pub(crate) const MIN_IN_SYNC: &str = LogProperty::QUORUM_MIN;
pub(crate) const TIERED: &str = "remote.storage.enable";
pub(crate) const TIMESTAMP_AFTER: &str = "message.timestamp.after.max.ms";
pub(crate) const TIMESTAMP_BEFORE: &str = "message.timestamp.before.max.ms";
pub(crate) const TIMESTAMP_TYPE: &str = "message.timestamp.type";
pub(super) const UNCLEAN_ELECTION: &str = "unclean.leader.election.enable";
pub(crate) const APPEND_TIME: &str = "LogAppendTime";

pub(super) const NEVER: &str = "9223372036854775807";

/// The type of a config. Numbers have their smallest valid value, and words their valid values.
#[derive(Clone, Copy, Debug)]
pub(super) enum ValueType {
    Boolean,
    Int(i32),
    Long(i64),
    Ratio,
    Word(&'static [&'static str]),
    /// Words that are separated by commas. Without a list of valid values, every word is valid.
    List(&'static [&'static str]),
}

/// The name, type and default of each config. An empty default of a config that maps to a setting of the log stands for
/// the server's default for that setting.
pub(super) const DEFINITIONS: &[(&str, ValueType, &str)] = &[
    (CLEANUP_POLICY, List(&["compact", "delete"]), ""),
    ("delete.retention.ms", Long(0), ""),
    (FLUSH_MESSAGES, Long(1), NEVER),
    (FLUSH_MS, Long(0), NEVER),
    ("local.retention.bytes", Long(-2), ""),
    ("local.retention.ms", Long(-2), ""),
    (COMPACTION_LAG_MAX, Long(1), NEVER),
    (MESSAGE_BYTES, Int(0), "4194304"),
    (TIMESTAMP_AFTER, Long(0), NEVER),
    (TIMESTAMP_BEFORE, Long(0), NEVER),
    (TIMESTAMP_TYPE, Word(&["CreateTime", APPEND_TIME]), "CreateTime"),
    (LogProperty::DIRTY_RATIO, Ratio, "0.5"),
    ("min.compaction.lag.ms", Long(0), ""),
    (MIN_IN_SYNC, Int(1), "1"),
    (TIERED, Boolean, ""),
    ("retention.bytes", Long(i64::MIN), ""),
    ("retention.ms", Long(-1), ""),
    ("segment.bytes", Int(1 << 20), ""),
    ("segment.ms", Long(1), ""),
    (UNCLEAN_ELECTION, Boolean, "false"),
    (
        "compression.type",
        Word(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]),
        "producer",
    ),
    // The remaining configs are the only ones without an effect. They are tuning hints, and cannot change a result.
    ("compression.gzip.level", Int(-1), "-1"),
    ("compression.lz4.level", Int(1), "9"),
    ("compression.zstd.level", Int(-131_072), "3"),
    ("file.delete.delay.ms", Long(0), "60000"),
    ("follower.replication.throttled.replicas", List(&[]), ""),
    ("index.interval.bytes", Int(0), "4096"),
    ("leader.replication.throttled.replicas", List(&[]), ""),
    ("preallocate", Boolean, "false"),
    ("segment.index.bytes", Int(4), "10485760"),
    ("segment.jitter.ms", Long(0), "0"),
];

impl ValueType {
    /// Returns Kafka's `config_type` code.
    pub(super) fn code(self) -> i8 {
        match self {
            Boolean => 1,
            Word(_) => 2,
            Int(_) => 3,
            Long(_) => 5,
            Ratio => 6,
            List(_) => 7,
        }
    }

    /// Returns a value in the form in which Kafka reports it, or a description of the valid values.
    pub(super) fn normalize(self, value: &str) -> Result<String, String> {
        let value = value.trim();
        let number = |min: i64, max: i64| {
            let number = value.parse::<i64>().ok().filter(|it| (min..=max).contains(it));
            number.map(|it| it.to_string()).ok_or(format!("a number from {min} to {max}"))
        };
        match self {
            Boolean => Word(&["true", "false"]).normalize(&value.to_ascii_lowercase()),
            Int(min) => number(min.into(), i32::MAX.into()),
            Long(min) => number(min, i64::MAX),
            Ratio => match value.parse::<f64>() {
                Ok(ratio @ 0.0..=1.0) => Ok(format!("{ratio:?}")),
                _ => Err("a number from 0 to 1".to_owned()),
            },
            Word(valid) if valid.is_empty() || valid.contains(&value) => Ok(value.to_owned()),
            Word(valid) => Err(valid.join(" or ")),
            List(valid) => {
                let words = words(value).map(|word| Word(valid).normalize(word));
                Ok(words.collect::<Result<Vec<_>, _>>()?.join(","))
            }
        }
    }
}

/// Returns the words of a list.
pub(super) fn words(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|word| !word.is_empty())
}

/// A numeric config that maps to a setting of the log.
pub(super) struct NumericSetting {
    pub(super) name: &'static str,
    /// The Kafka value that corresponds to 0 in the log's configuration.
    none: i64,
    pub(super) get: fn(&LogConfig) -> u64,
    pub(super) set: fn(&mut LogChanges) -> &mut Option<u64>,
}

pub(super) const NUMERIC_SETTINGS: &[NumericSetting] = &[
    NumericSetting {
        name: "retention.ms",
        none: -1,
        get: retention_ms,
        set: |log| &mut log.retention_ms,
    },
    NumericSetting {
        name: "retention.bytes",
        none: -1,
        get: retention_bytes,
        set: |log| &mut log.retention_bytes,
    },
    NumericSetting {
        name: "segment.bytes",
        none: 0,
        get: |log| log.segment_bytes,
        set: |log| &mut log.segment_bytes,
    },
    NumericSetting {
        name: "segment.ms",
        none: i64::MAX,
        get: |log| log.segment_age_ms,
        set: |log| &mut log.segment_age_ms,
    },
    NumericSetting {
        name: "delete.retention.ms",
        none: 0,
        get: |log| log.compaction.tombstone_ms,
        set: |log| &mut log.tombstone_ms,
    },
    NumericSetting {
        name: "min.compaction.lag.ms",
        none: 0,
        get: |log| log.compaction.lag_ms,
        set: |log| &mut log.compaction_lag_ms,
    },
    NumericSetting {
        name: "local.retention.ms",
        none: -2,
        get: |log| log.retention.local_age_ms,
        set: |log| &mut log.local_retention_ms,
    },
    NumericSetting {
        name: "local.retention.bytes",
        none: -2,
        get: |log| log.retention.local_bytes,
        set: |log| &mut log.local_retention_bytes,
    },
];

impl NumericSetting {
    /// Returns the Kafka value of this setting in `log`.
    pub(super) fn value_in(&self, log: &LogConfig) -> String {
        match (self.get)(log) {
            0 => self.none.to_string(),
            number => number.to_string(),
        }
    }

    /// Converts a valid Kafka value to the closest value that a log can have.
    pub(super) fn to_log_value(&self, value: &str) -> u64 {
        let Ok(number) = value.parse::<u64>() else { return 0 }; // Negative values mean no limit.
        let max = if self.name.ends_with("bytes") { RETENTION_BYTES_MAX } else { LIFE_MS_MAX };
        match self.name {
            "segment.bytes" => number.next_multiple_of(SEGMENT_BYTES_UNIT),
            _ if self.none == 0 => number.min(max),
            _ if number > max => 0,
            "segment.ms" => number.max(SEGMENT_AGE_MS_MIN),
            // In Kafka, 0 retains nothing. In a log's configuration, 0 retains everything.
            _ => number.max(1),
        }
    }
}

/// Returns the `cleanup.policy` that describes a log.
pub(super) fn cleanup_policy(log: &LogConfig) -> &'static str {
    match (log.compaction.is_on, has_retention(log)) {
        (false, _) => "delete",
        (true, false) => "compact",
        (true, true) => "compact,delete",
    }
}

pub(super) fn has_retention(log: &LogConfig) -> bool {
    retention_ms(log) > 0 || log.retention.bytes > 0
}

fn retention_ms(log: &LogConfig) -> u64 {
    if log.storage == LogStorage::Memory { log.ttl_ms } else { log.retention.age_ms }
}

fn retention_bytes(log: &LogConfig) -> u64 {
    if log.storage == LogStorage::Memory { log.memory_bytes_max } else { log.retention.bytes }
}
