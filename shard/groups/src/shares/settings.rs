//! The settings of a share group, under their Kafka names. This module also defines how the offsets log stores the
//! values that were set explicitly.
//!
//! ```text
//! key      0 version u8 = 1 | 1 kind u8 = 4 | 2 name of the group, empty for the epoch of the coordinator
//! value    lines `name=value`, or the epoch: u32, little-endian
//! ```

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use pyralog_state::StateRecord;
use pyralog_wire::ErrorReply;

use crate::Host;
use crate::limits::{SHARE_ATTEMPTS_MAX, SHARE_LOCK_MAX, SHARE_WINDOW_MAX};

const RESET: &str = "share.auto.offset.reset";
const LOCK: &str = "share.record.lock.duration.ms";
const ATTEMPTS: &str = "share.delivery.count.limit";
const WINDOW: &str = "share.partition.max.record.locks";
const ISOLATION: &str = "share.isolation.level";

/// The name, default value and Kafka `config_type` code of each setting. The defaults are Kafka's, except that the
/// isolation level is always `read_committed`.
pub const DEFAULTS: [(&str, &str, i8); 5] = [
    (RESET, "latest", 2),
    (LOCK, "30000", 3),
    (ATTEMPTS, "5", 3),
    (WINDOW, "2000", 3),
    (ISOLATION, "read_committed", 2),
];

/// The lock duration of a group that has not set one, in milliseconds.
pub const LOCK_MS_DEFAULT: i32 = 30_000;

/// The explicitly set values, by setting name.
pub type SettingOverrides = BTreeMap<String, String>;

/// The start position of a group in a partition that it has never read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AutoOffsetReset {
    Earliest,
    Latest,
    Ago(Duration),
}

/// The parsed settings of a share group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) start: AutoOffsetReset,
    /// The lock duration, within which a member must process a record.
    pub(super) lock: Duration,
    /// The maximum number of delivery attempts before a record is dropped.
    pub(super) attempts: u16,
    /// The maximum number of in-flight records per partition.
    pub(super) window: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self::of(&SettingOverrides::new()).expect("the defaults are valid")
    }
}

impl Settings {
    /// # Errors
    /// Returns a human-readable message if a value is invalid.
    pub(super) fn of(set: &SettingOverrides) -> Result<Self, String> {
        let start = match value(set, RESET) {
            "earliest" => Some(AutoOffsetReset::Earliest),
            "latest" => Some(AutoOffsetReset::Latest),
            other => {
                other.strip_prefix("by_duration:").and_then(duration).map(AutoOffsetReset::Ago)
            }
        };
        if value(set, ISOLATION) != "read_committed" {
            return Err(format!("{ISOLATION} is always read_committed: remove this setting"));
        }
        let lock_max = u64::try_from(SHARE_LOCK_MAX.as_millis()).unwrap_or(u64::MAX);
        Ok(Self {
            start: start.ok_or(format!(
                "{RESET} must be earliest, latest, or a duration such as by_duration:PT12H"
            ))?,
            lock: Duration::from_millis(number(set, LOCK, 1000..=lock_max)?),
            attempts: number(set, ATTEMPTS, 1..=SHARE_ATTEMPTS_MAX)?,
            window: number(set, WINDOW, 1..=SHARE_WINDOW_MAX)?,
        })
    }
}

impl dyn Host {
    /// Returns the settings that were explicitly set for a group.
    ///
    /// # Errors
    /// Fails if the offsets log is unavailable.
    pub async fn share_settings(&self, group: &str) -> Result<SettingOverrides, ErrorReply> {
        let found = self.read_latest_record((self.offsets_log().await?, 0), key_of(group), |row| {
            let lines = str::from_utf8(row.value?).ok()?.lines();
            let pairs = lines.filter_map(|line| line.split_once('='));
            Some(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
        });
        Ok(found.await?.unwrap_or_default())
    }
}

pub(super) fn key_of(group: &str) -> Vec<u8> {
    [&[1, 4], group.as_bytes()].concat()
}

/// Builds the record that stores a group's settings.
pub(super) fn record(group: &str, set: &SettingOverrides) -> StateRecord {
    let lines: Vec<_> = set.iter().map(|(name, value)| format!("{name}={value}")).collect();
    StateRecord {
        key: key_of(group),
        value: (!set.is_empty()).then(|| lines.join("\n").into()),
        header: None,
    }
}

fn value<'a>(set: &'a SettingOverrides, name: &str) -> &'a str {
    let default = DEFAULTS.iter().find(|(known, ..)| *known == name).map_or("", |found| found.1);
    set.get(name).map_or(default, String::as_str)
}

fn number<T>(set: &SettingOverrides, name: &str, allowed: RangeInclusive<T>) -> Result<T, String>
where
    T: FromStr + PartialOrd + std::fmt::Display,
{
    let number = value(set, name).parse().ok().filter(|number| allowed.contains(number));
    number.ok_or_else(|| format!("{name} must be from {} to {}", allowed.start(), allowed.end()))
}

/// Parses an ISO 8601 duration of days, hours, minutes and seconds, such as `P1DT12H`.
fn duration(text: &str) -> Option<Duration> {
    let text = text.strip_prefix('P').filter(|text| text.ends_with(['D', 'H', 'M', 'S']))?;
    let (mut days, mut time) = text.split_once('T').unwrap_or((text, ""));
    let take = |text: &mut &str, unit: char| {
        let Some((count, rest)) = text.split_once(unit) else { return Some(0) };
        *text = rest;
        count.parse::<u32>().ok().map(u64::from)
    };
    let hours = 24 * take(&mut days, 'D')? + take(&mut time, 'H')?;
    let seconds = 3600 * hours + 60 * take(&mut time, 'M')? + take(&mut time, 'S')?;
    (days.is_empty() && time.is_empty()).then(|| Duration::from_secs(seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_start_can_be_a_duration() {
        let start = |text: &str| {
            let set = [(RESET.to_owned(), format!("by_duration:{text}"))];
            Settings::of(&set.into()).ok().map(|settings| settings.start)
        };
        assert_eq!(start("P1DT2H3M4S"), Some(AutoOffsetReset::Ago(Duration::from_secs(93_784))));
        assert_eq!(["P", "PT", "P1H", "PT1S2M", "PT-1S", "1D"].map(start), [None; 6]);
    }

    #[test]
    fn the_default_lock_duration_matches_its_setting() {
        assert_eq!(Settings::default().lock.as_millis().try_into(), Ok(LOCK_MS_DEFAULT));
    }
}
