//! The statistics of a partition's commands and errors, and its slow log.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use hashbrown::HashMap;

use super::{Command, CommandResult, CommandRouting, Keys, reads};
use crate::arguments::{Args, CommandError, integer, lower, refuse};
use crate::limits::ERROR_CODES_MAX;
use crate::owner::CommandContext;

pub(super) const COMMANDS: &[Command] = &[
    reads("slowlog", -2, Keys::None, slow_log).with_routing(CommandRouting::Session),
    reads("activity", 1, Keys::None, report).with_routing(CommandRouting::Internal),
];

/// The numbers of words, and of bytes per word, that the slow log keeps of a command, as in Redis.
const LOGGED_WORDS: usize = 32;
const LOGGED_BYTES: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandOutcome {
    Succeeded,
    Failed,
    /// The command was not executed.
    Rejected,
}

pub(crate) struct Activity {
    clock: fn() -> Duration,
    /// The time at which the last command ended, which is also the start of the next command of the same request.
    pub(crate) time: Duration,
    /// The statistics by the address of the command's entry, which is faster to hash than its name.
    commands: HashMap<usize, CommandStats>,
    errors: BTreeMap<String, u64>,
    /// The newest entry is the first.
    slow: VecDeque<SlowCommand>,
    slow_count: u64,
}

#[derive(Default)]
struct CommandStats {
    name: &'static str,
    calls: u64,
    time: Duration,
    rejected: u64,
    failed: u64,
}

struct SlowCommand {
    id: u64,
    second: u64,
    time: Duration,
    words: Vec<Vec<u8>>,
}

impl Activity {
    pub(crate) fn new(clock: fn() -> Duration) -> Self {
        let (time, commands, errors, slow, slow_count) = Default::default();
        Self { clock, time, commands, errors, slow, slow_count }
    }

    /// Marks the start of a request, and returns the time.
    pub(crate) fn start(&mut self) -> Duration {
        self.time = (self.clock)();
        self.time
    }

    pub(super) fn reset(&mut self) {
        (self.commands, self.errors) = Default::default();
    }

    fn count_error(&mut self, text: &[u8]) {
        let code = text.iter().take(32).take_while(|it| it.is_ascii_alphanumeric() || **it == b'_');
        let code: String = code.copied().map(char::from).collect();
        let is_listed = self.errors.len() < ERROR_CODES_MAX || self.errors.contains_key(&code);
        *self
            .errors
            .entry(if is_listed && !code.is_empty() { code } else { "ERR".to_owned() })
            .or_default() += 1;
    }
}

fn shortened(words: Args<'_>) -> Vec<Vec<u8>> {
    let short = |word: &&[u8]| match word.split_at_checked(LOGGED_BYTES) {
        Some((head, rest @ [_, ..])) => {
            [head, format!("... ({} more bytes)", rest.len()).as_bytes()].concat()
        }
        _ => word.to_vec(),
    };
    let mut kept: Vec<_> = words.iter().take(LOGGED_WORDS).map(short).collect();
    if words.len() > LOGGED_WORDS {
        kept[LOGGED_WORDS - 1] =
            format!("... ({} more arguments)", words.len() - LOGGED_WORDS + 1).into();
    }
    kept
}

impl CommandContext<'_> {
    /// Counts a command. `outer` has its words and the offset of its reply, unless the command ran within a transaction
    /// or script. Only the time and the error of an outer command are recorded.
    pub(crate) fn record(
        &mut self,
        command: &Command,
        outcome: CommandOutcome,
        outer: Option<(Args<'_>, usize)>,
    ) {
        let activity = &mut *self.activity;
        let (started, ended) = (activity.time, outer.map_or(activity.time, |_| activity.start()));
        let (name, is_exec) = match command.routing {
            CommandRouting::Internal if command.name == "commit" => ("exec", true),
            CommandRouting::Internal => return,
            _ => (command.name, false),
        };
        let time = ended.saturating_sub(started);
        let stats = activity.commands.entry(std::ptr::from_ref(command).addr()).or_default();
        (stats.name, stats.time) = (name, stats.time + time);
        stats.calls += u64::from(outcome != CommandOutcome::Rejected);
        stats.rejected += u64::from(outcome == CommandOutcome::Rejected);
        stats.failed += u64::from(outcome == CommandOutcome::Failed);
        let Some((words, start)) = outer else { return };
        if let [b'-', text @ ..] = &self.out.bytes[start..] {
            activity.count_error(text);
        }
        if u64::try_from(self.settings.slow_us).is_ok_and(|it| time >= Duration::from_micros(it)) {
            let id = activity.slow_count * u64::from(self.place.partitions)
                + u64::from(self.place.partition);
            let words = if is_exec { vec![name.into()] } else { shortened(words) };
            activity.slow.push_front(SlowCommand {
                id,
                second: self.table.now() / 1000,
                time,
                words,
            });
            activity.slow.truncate(self.settings.slow_log_max);
            activity.slow_count += 1;
        }
    }
}

/// Handles `SLOWLOG` for one partition. A partition does not know the address or the name of a client.
fn slow_log(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (slow, out) = (&mut call.activity.slow, &mut *call.out);
    match (&*lower(words[1]), &words[2..]) {
        (b"len", []) => out.integer(slow.len()),
        (b"reset", []) if !call.asked.may_write => {
            return Err(CommandError::of("NOPERM SLOWLOG RESET requires the write permission"));
        }
        (b"reset", []) => {
            slow.clear();
            out.ok();
        }
        (b"get", count @ ([] | [_])) => {
            let count = match count.first().map_or(Ok(10), |it| integer(it))? {
                ..-1 => return refuse("count should be greater than or equal to -1"),
                count => usize::try_from(count).unwrap_or(usize::MAX).min(slow.len()),
            };
            out.list(count);
            for entry in slow.iter().take(count) {
                out.list(6);
                out.integer(entry.id);
                out.integer(entry.second);
                out.integer(entry.time.as_micros());
                out.bulks(entry.words.iter());
                out.bulk("");
                out.bulk("");
            }
        }
        _ => return Err(CommandError::subcommand(words)),
    }
    Ok(())
}

/// Handles `ACTIVITY`. Each row of the reply has the name of a field of `INFO`, followed by the numbers of that field.
fn report(call: &mut CommandContext<'_>, _: Args<'_>) -> CommandResult {
    let Activity { commands, errors, .. } = &*call.activity;
    let [keys, items, prefixes] = call.channels.tracking_counts();
    let [scripts, script_bytes] = call.scripts.as_ref().map_or_default(|it| it.counts());
    let gauges = [
        ("tracking_total_keys", keys),
        ("tracking_total_items", items),
        ("tracking_total_prefixes", prefixes),
        ("number_of_cached_scripts", scripts),
        ("used_memory_lua", script_bytes),
    ];
    let mut rows: BTreeMap<_, _> =
        gauges.map(|(name, it)| (name.to_owned(), vec![it as u64])).into();
    rows.insert("total_error_replies".to_owned(), vec![errors.values().sum()]);
    rows.extend(errors.iter().map(|(code, count)| (format!("errorstat_{code}"), vec![*count])));
    rows.extend(commands.values().map(|it| {
        let time = it.time.as_micros().try_into().unwrap_or(u64::MAX);
        (format!("cmdstat_{}", it.name), vec![it.calls, time, it.rejected, it.failed])
    }));
    call.out.list(rows.len());
    for (name, numbers) in rows {
        call.out.list(1 + numbers.len());
        call.out.bulk(name);
        for number in numbers {
            call.out.integer(number);
        }
    }
    Ok(())
}
