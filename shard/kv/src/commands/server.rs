//! Commands that have no keys: configuration, statistics and transaction commit.

use std::collections::BTreeMap;

use pyralog_wire::message::{Eviction, SpaceStats};
use pyralog_wire::resp::Reply;

use super::{Command, CommandResult, CommandRouting, Keys, Merge, reads};
use crate::arguments::{
    Args, CommandError, at_least, integer, lower, matches, printable_argument, refuse,
};
use crate::owner::CommandContext;
use crate::reply::ReplyWriter;
use crate::request;

pub(super) const COMMANDS: &[Command] = &[
    reads("ping", -1, Keys::None, |call, words| ping(call.out, words))
        .with_routing(CommandRouting::Session),
    reads("echo", 2, Keys::None, |call, words| ping(call.out, words))
        .with_routing(CommandRouting::Session),
    reads("unwatch", 1, Keys::None, |call, _| ping(call.out, &[]).map(drop))
        .with_routing(CommandRouting::Session),
    reads("time", 1, Keys::None, time),
    reads("config", -2, Keys::None, config).with_routing(CommandRouting::AllPartitions(Merge::Any)),
    reads("stats", 1, Keys::None, stats).with_routing(CommandRouting::Internal),
    reads("version", 2, super::FIRST, version).with_routing(CommandRouting::Internal),
    reads("commit", -2, Keys::None, commit).with_routing(CommandRouting::Internal),
    reads("unblock", -2, Keys::None, unblock).with_routing(CommandRouting::Internal),
    reads("renew", 1, Keys::None, renew).with_routing(CommandRouting::Internal),
];

/// The keyspace event classes for which `A` is an alias.
const ALL_EVENT_CLASSES: &str = "g$lshzxetd";

/// Patterns of Redis's memory layout settings. Clients can set them and read them back, but they have no effect.
const IGNORED_SETTINGS: [&str; 5] = [
    "*-max-ziplist-*",
    "*-max-listpack-*",
    "set-max-intset-entries",
    "list-compress-depth",
    "lazyfree-*",
];

/// The values set with `CONFIG SET`. They last until the partition is reloaded.
#[derive(Clone)]
pub(crate) struct Settings {
    /// The letters of the keyspace event classes that are published.
    pub(crate) events: Vec<u8>,
    /// The number of entries removed at a time when a stream is trimmed with `~`.
    pub(crate) stream_run: usize,
    ignored: BTreeMap<String, String>,
}

impl Default for Settings {
    fn default() -> Self {
        Self { events: Vec::new(), stream_run: 100, ignored: BTreeMap::new() }
    }
}

/// Returns Redis's name for an eviction policy.
#[must_use]
pub fn policy(evict: Eviction) -> &'static str {
    ["noeviction", "allkeys-lru", "allkeys-lfu", "volatile-ttl"][evict as usize]
}

/// Writes the reply to `PING` or `ECHO`. An empty command gets the reply `OK`.
///
/// # Errors
/// Fails if there is more than one argument.
pub fn ping(out: &mut ReplyWriter, words: Args<'_>) -> CommandResult {
    match words {
        [] => out.ok(),
        [_] => out.status("PONG"),
        [_, text] => out.bulk(text),
        _ => return Err(CommandError::arity("ping")),
    }
    Ok(())
}

fn time(call: &mut CommandContext<'_>, _: Args<'_>) -> CommandResult {
    let now = call.table.now();
    call.out.bulks([now / 1000, now % 1000 * 1000].iter().map(u64::to_string));
    Ok(())
}

fn config(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    match (&*lower(words[1]), words[2..].as_chunks()) {
        (b"get", _) if words.len() > 2 => {
            let Settings { events, stream_run, ignored } = &*call.settings;
            let mut all = ignored.clone();
            let events = String::from_utf8_lossy(events).replace(ALL_EVENT_CLASSES, "A");
            let own = [
                ("maxmemory", call.config.memory_bytes.to_string()),
                ("maxmemory-policy", policy(call.config.evict).to_owned()),
                (
                    "appendonly",
                    if call.table.journal.mode == crate::table::JournalMode::Everything {
                        "yes"
                    } else {
                        "no"
                    }
                    .to_owned(),
                ),
                ("save", String::new()),
                ("databases", crate::limits::DATABASES_MADE_MAX.to_string()),
                ("notify-keyspace-events", events),
                ("stream-node-max-entries", stream_run.to_string()),
            ];
            all.extend(own.map(|(name, value)| (name.to_owned(), value)));
            all.retain(|name, _| {
                words[2..]
                    .iter()
                    .any(|pattern| matches(&pattern.to_ascii_lowercase(), name.as_bytes()))
            });
            // A tuning setting that was never set has no stored value, so it is reported as 0.
            for name in words[2..].iter().filter(|name| is_tuning(name)) {
                all.entry(printable_argument(name).into_owned()).or_insert_with(|| "0".to_owned());
            }
            call.out.map(all.len());
            for (name, value) in all {
                call.out.field(&name).bulk(value);
            }
            return Ok(());
        }
        _ if !call.asked.may_write => {
            return Err(CommandError::of(
                "NOPERM this command modifies data, but the user has only read permission",
            ));
        }
        (b"set", (pairs @ [_, ..], [])) => {
            pairs.iter().try_for_each(|[name, value]| set(call.settings, name, value))?;
        }
        (b"resetstat", ([], [])) => call.table.stats = SpaceStats::default(),
        _ => return Err(CommandError::subcommand(words)),
    }
    call.out.ok();
    Ok(())
}

fn is_tuning(name: &[u8]) -> bool {
    name.len() <= 32
        && !name.contains(&b'*')
        && IGNORED_SETTINGS.iter().any(|pattern| matches(pattern.as_bytes(), name))
}

fn set(settings: &mut Settings, name: &[u8], value: &[u8]) -> CommandResult {
    match &*lower(name) {
        b"notify-keyspace-events" => {
            let (wanted, known) = (
                printable_argument(value).replace('A', ALL_EVENT_CLASSES),
                format!("{ALL_EVENT_CLASSES}nKEm"),
            );
            if !wanted.chars().all(|letter| known.contains(letter)) {
                return refuse(format_args!("Invalid event class character. Use 'A{known}'."));
            }
            settings.events =
                known.bytes().filter(|letter| wanted.as_bytes().contains(letter)).collect();
        }
        // Disabling snapshots is a no-op, because there are none.
        b"save" if value.is_empty() => {}
        b"stream-node-max-entries" => {
            settings.stream_run = at_least(value, 0, "argument must be a number")?.max(1);
        }
        _ if is_tuning(name) && settings.ignored.len() < 64 => {
            settings.ignored.insert(
                printable_argument(name).into_owned(),
                printable_argument(value).into_owned(),
            );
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

fn stats(call: &mut CommandContext<'_>, _: Args<'_>) -> CommandResult {
    let mut stats = call.table.stats();
    stats.blocked_clients = call.waiters.len() as u64;
    let named = stats.named();
    let extra = [call.table.peak_bytes, call.channels.count(0), call.channels.count(1)];
    call.out.list(named.len() + extra.len());
    for number in named.into_iter().map(|(_, number)| number).chain(extra.map(|it| it as u64)) {
        call.out.integer(number);
    }
    Ok(())
}

/// Sums the numbers that follow the [`SpaceStats`] in replies to `STATS`: the peak memory use, the number of channels
/// and the number of patterns. A node of an older release sends none of them.
#[must_use]
pub fn extra_stats(replies: &[Reply]) -> [u64; 3] {
    [0, 1, 2].map(|at| {
        let number = |reply: &Reply| match reply {
            Reply::List(all)
                if let Some(Reply::Integer(number)) = all.get(SpaceStats::MEANINGS.len() + at) =>
            {
                number.unsigned_abs()
            }
            _ => 0,
        };
        replies.iter().map(number).sum()
    })
}

fn version(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let version = call.version(words[1]);
    call.out.integer(version);
    Ok(())
}

/// Handles `COMMIT commands [key version]…`. Executes all the commands, provided that each listed key still has the
/// given version.
fn commit(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    for [key, version] in words[2..].as_chunks().0 {
        if call.version(key).cast_signed() != integer(version)? {
            call.out.null_list();
            return Ok(());
        }
    }
    let done = call.atomically(words, |call, words| {
        let mut inner = Vec::new();
        let all = request::read_all(words[1], &mut inner, usize::MAX);
        call.out.list(all.len());
        all.into_iter().find_map(|(of, _)| call.run(&inner[of], true)).map_or(Ok(()), Err)
    });
    call.wait = None;
    done.map_err(|CommandError(limit, _)| {
        CommandError::coded(format!("EXECABORT Transaction discarded because of: {limit}"))
    })
}

/// Handles `RENEW`, which confirms that the client of a blocking command is still connected.
fn renew(call: &mut CommandContext<'_>, _: Args<'_>) -> CommandResult {
    call.waiters.renew(call.asked.client, call.table.now());
    call.out.ok();
    Ok(())
}

/// Handles `UNBLOCK client [ERROR | GONE]`, which unblocks a client. `GONE` also ends its subscriptions.
fn unblock(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (client, how) = (integer(words[1])?.unsigned_abs(), words.get(2).map(|word| lower(word)));
    let answer = call.waiters.end(client, |out| match how.as_deref() {
        Some(b"error") => out.error("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
        _ => out.null_list(),
    });
    if how.as_deref() == Some(b"gone") && client == call.asked.client {
        call.channels.remove(client);
    }
    call.out.integer(answer.is_some());
    call.answers.extend(answer);
    Ok(())
}
