//! `CONFIG`, whose settings last until the partition is reloaded.

use std::collections::BTreeMap;

use pyralog_wire::message::{Eviction, SpaceConfig, SpaceStats};
use pyralog_wire::resp;

use super::{Command, CommandResult, CommandRouting, Keys, Merge, reads};
use crate::arguments::{
    Args, CommandError, at_least, integer, lower, matches, printable_argument, refuse,
};
use crate::limits::{DATABASES_MADE_MAX, SLOW_LOG_MAX, TRACKED_KEYS_MAX};
use crate::owner::CommandContext;
use crate::table::{JournalMode, Table};

pub(super) const COMMANDS: &[Command] =
    &[reads("config", -2, Keys::None, config)
        .with_routing(CommandRouting::AllPartitions(Merge::Any))];

/// The keyspace event classes for which `A` is an alias.
const ALL_EVENT_CLASSES: &str = "g$lshzxetd";

/// Patterns of the only settings that are accepted without an effect. They tune Redis's memory layout, and cannot change
/// the data.
const IGNORED_SETTINGS: [&str; 5] = [
    "*-max-ziplist-*",
    "*-max-listpack-*",
    "set-max-intset-entries",
    "list-compress-depth",
    "lazyfree-*",
];

/// Redis's eviction policies. The first four are in the order of [`Eviction`].
const POLICIES: [(&str, Eviction); 8] = [
    ("noeviction", Eviction::Refuse),
    ("allkeys-lru", Eviction::Lru),
    ("allkeys-lfu", Eviction::Lfu),
    ("volatile-ttl", Eviction::Ttl),
    ("volatile-lru", Eviction::Lru),
    ("volatile-lfu", Eviction::Lfu),
    ("volatile-random", Eviction::Lru),
    ("allkeys-random", Eviction::Lru),
];

/// The values set with `CONFIG SET`.
#[derive(Clone)]
pub(crate) struct Settings {
    /// The letters of the keyspace event classes that are published.
    pub(crate) events: Vec<u8>,
    /// The number of entries removed at a time when a stream is trimmed with `~`.
    pub(crate) stream_run: usize,
    pub(crate) tracked_keys_max: usize,
    /// The run time from which a command enters the slow log. A negative time disables the slow log.
    pub(super) slow_us: i64,
    pub(super) slow_log_max: usize,
    /// A memory limit below the limit of the key-value space.
    memory_bytes: Option<u64>,
    /// The part of the server's memory that the partition may use, if that is limited.
    pub(crate) share_bytes: Option<u64>,
    /// The policy that replaces the eviction policy of the key-value space.
    policy: Option<(&'static str, Eviction)>,
    ignored: BTreeMap<String, String>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            events: Vec::new(),
            stream_run: 100,
            tracked_keys_max: TRACKED_KEYS_MAX,
            slow_us: 10_000,
            slow_log_max: 128,
            memory_bytes: None,
            share_bytes: None,
            policy: None,
            ignored: BTreeMap::new(),
        }
    }
}

impl Settings {
    pub(crate) fn reset_memory_settings(&mut self) {
        (self.memory_bytes, self.policy) = (None, None);
    }

    /// Sets the memory budget and the eviction policy of a table.
    pub(crate) fn apply(&self, config: &SpaceConfig, partitions: u32, table: &mut Table) {
        let bytes = self.memory_bytes.unwrap_or(config.memory_bytes) / u64::from(partitions);
        table.budget = self.within_share(bytes);
        table.evict = self.policy.map_or(config.evict, |(_, evict)| evict);
        table.evicts_only_expiring =
            self.policy.is_some_and(|(name, _)| name.starts_with("volatile"));
        table.evicts_at_random = self.policy.is_some_and(|(name, _)| name.ends_with("random"));
    }

    /// Reduces a limit to the partition's share of the server's memory.
    pub(crate) fn within_share(&self, bytes: u64) -> usize {
        usize::try_from(bytes.min(self.share_bytes.unwrap_or(u64::MAX))).unwrap_or(usize::MAX)
    }

    fn set(&mut self, config: &SpaceConfig, name: &[u8], value: &[u8]) -> CommandResult {
        let number = |min: usize, max: usize| match at_least(value, 0, "argument must be a number")?
        {
            number if (min..=max).contains(&number) => Ok(number),
            _ => {
                refuse(format_args!("{} must be between {min} and {max}", printable_argument(name)))
            }
        };
        match &*lower(name) {
            b"notify-keyspace-events" => {
                let wanted = printable_argument(value).replace('A', ALL_EVENT_CLASSES);
                let known = format!("{ALL_EVENT_CLASSES}nKE");
                if !wanted.chars().all(|letter| known.contains(letter)) {
                    return refuse(format_args!("Invalid event class character. Use 'A{known}'."));
                }
                self.events = known.bytes().filter(|it| wanted.as_bytes().contains(it)).collect();
            }
            // Disabling snapshots is a no-op, because there are none.
            b"save" if value.is_empty() => {}
            b"stream-node-max-entries" => self.stream_run = number(1, usize::MAX)?,
            b"tracking-table-max-keys" => self.tracked_keys_max = number(1, TRACKED_KEYS_MAX)?,
            b"slowlog-log-slower-than" => self.slow_us = integer(value)?,
            b"slowlog-max-len" => self.slow_log_max = number(0, SLOW_LOG_MAX)?,
            b"maxmemory" => match size(value) {
                Some(bytes) if bytes <= config.memory_bytes => {
                    self.memory_bytes = Some(bytes).filter(|it| *it > 0);
                }
                _ => {
                    return refuse(format_args!(
                        "maxmemory must be a size of at most {} bytes: raise this limit with `pyralog kv alter --memory`",
                        config.memory_bytes
                    ));
                }
            },
            b"maxmemory-policy" => {
                let policy = POLICIES.into_iter().find(|it| it.0.as_bytes() == &*lower(value));
                self.policy = Some(policy.ok_or(CommandError::of("ERR unknown maxmemory-policy"))?);
            }
            _ if is_tuning(name) && self.ignored.len() < 64 => {
                self.ignored
                    .insert(printable_argument(name).into(), printable_argument(value).into());
            }
            _ => {
                return refuse(format_args!(
                    "CONFIG SET does not support '{}': see `pyralog kv alter` and `pyralog config`",
                    printable_argument(name)
                ));
            }
        }
        Ok(())
    }
}

/// Returns Redis's name for an eviction policy.
#[must_use]
pub fn policy(evict: Eviction) -> &'static str {
    POLICIES[evict as usize].0
}

/// Parses a size in Redis's notation, in which `1k` is 1,000 bytes and `1kb` is 1,024 bytes.
fn size(word: &[u8]) -> Option<u64> {
    let (digits, unit) = word.split_at(word.iter().take_while(|it| it.is_ascii_digit()).count());
    let units =
        [("", 1), ("b", 1), ("k", 1000), ("kb", 1 << 10), ("m", 1_000_000), ("mb", 1 << 20)];
    let mut units = units.into_iter().chain([("g", 1_000_000_000), ("gb", 1 << 30)]);
    let (_, factor) = units.find(|(name, _)| name.as_bytes().eq_ignore_ascii_case(unit))?;
    resp::integer(digits)?.unsigned_abs().checked_mul(factor)
}

fn is_tuning(name: &[u8]) -> bool {
    name.len() <= 32
        && !name.contains(&b'*')
        && IGNORED_SETTINGS.iter().any(|pattern| matches(pattern.as_bytes(), name))
}

fn config(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    match (&*lower(words[1]), words[2..].as_chunks()) {
        (b"get", _) if words.len() > 2 => return get(call, &words[2..]),
        _ if !call.asked.may_write => {
            return Err(CommandError::of(
                "NOPERM this command modifies data, but the user has only read permission",
            ));
        }
        (b"set", (pairs @ [_, ..], [])) => {
            let mut settings = call.settings.clone();
            pairs.iter().try_for_each(|[name, value]| settings.set(call.config, name, value))?;
            settings.apply(call.config, call.place.partitions, call.table);
            *call.settings = settings;
        }
        (b"resetstat", ([], [])) => {
            call.table.stats = SpaceStats::default();
            call.activity.reset();
        }
        _ => return Err(CommandError::subcommand(words)),
    }
    call.out.ok();
    Ok(())
}

fn get(call: &mut CommandContext<'_>, patterns: Args<'_>) -> CommandResult {
    let settings = &*call.settings;
    let is_durable = call.table.journal.mode == JournalMode::Everything;
    let own = [
        ("maxmemory", settings.memory_bytes.unwrap_or(call.config.memory_bytes).to_string()),
        (
            "maxmemory-policy",
            settings.policy.map_or(policy(call.config.evict), |it| it.0).to_owned(),
        ),
        ("appendonly", if is_durable { "yes" } else { "no" }.to_owned()),
        ("save", String::new()),
        ("databases", DATABASES_MADE_MAX.to_string()),
        (
            "notify-keyspace-events",
            String::from_utf8_lossy(&settings.events).replace(ALL_EVENT_CLASSES, "A"),
        ),
        ("stream-node-max-entries", settings.stream_run.to_string()),
        ("tracking-table-max-keys", settings.tracked_keys_max.to_string()),
        ("slowlog-log-slower-than", settings.slow_us.to_string()),
        ("slowlog-max-len", settings.slow_log_max.to_string()),
        ("latency-monitor-threshold", "0".to_owned()),
    ];
    let mut all = settings.ignored.clone();
    all.extend(own.map(|(name, value)| (name.to_owned(), value)));
    all.retain(|name, _| {
        patterns.iter().any(|it| matches(&it.to_ascii_lowercase(), name.as_bytes()))
    });
    // A tuning setting that was never set has no stored value, so it is reported as 0.
    for name in patterns.iter().filter(|name| is_tuning(name)) {
        all.entry(printable_argument(name).into_owned()).or_insert_with(|| "0".to_owned());
    }
    call.out.map(all.len());
    for (name, value) in all {
        call.out.field(&name).bulk(value);
    }
    Ok(())
}
