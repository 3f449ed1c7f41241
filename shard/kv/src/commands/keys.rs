//! Commands for keys of any type: deletion, renaming, expiry and scans.

use std::ops::Range;

use super::{
    ALL, Command, CommandResult, CommandRouting, FIRST, Keys, Merge, TWO, grows, reads, writes,
};
use crate::arguments::{
    Args, CommandError, NO_KEY, Options, SYNTAX, exceed, integer, lower, magnitude, matches,
    pattern, printable_argument, refuse,
};
use crate::limits::STEP_KEYS_MAX;
use crate::owner::CommandContext;
use crate::table::{HASH_BITS, ORDERED_MAX};

const SUMMED: CommandRouting = CommandRouting::Split(Merge::Sum);
const TYPES: [&str; 6] = ["string", "list", "set", "zset", "hash", "stream"];

pub(super) const COMMANDS: &[Command] = &[
    writes("del", -2, ALL, delete).with_routing(SUMMED),
    writes("unlink", -2, ALL, delete).with_routing(SUMMED),
    reads("exists", -2, ALL, exists).with_routing(SUMMED),
    reads("touch", -2, ALL, touch).with_routing(SUMMED),
    reads("type", 2, FIRST, kind),
    writes("rename", 3, TWO, |call, words| rename(call, words, true)),
    writes("renamenx", 3, TWO, |call, words| rename(call, words, false)),
    grows("copy", -3, TWO, copy),
    writes("expire", -3, FIRST, |call, words| expire(call, words, Unit::Seconds)),
    writes("pexpire", -3, FIRST, |call, words| expire(call, words, Unit::Milliseconds)),
    writes("expireat", -3, FIRST, |call, words| expire(call, words, Unit::Second)),
    writes("pexpireat", -3, FIRST, |call, words| expire(call, words, Unit::Millisecond)),
    writes("persist", 2, FIRST, persist),
    reads("ttl", 2, FIRST, |call, words| time_left(call, words, Unit::Seconds)),
    reads("pttl", 2, FIRST, |call, words| time_left(call, words, Unit::Milliseconds)),
    reads("expiretime", 2, FIRST, |call, words| time_left(call, words, Unit::Second)),
    reads("pexpiretime", 2, FIRST, |call, words| time_left(call, words, Unit::Millisecond)),
    reads("scan", -2, Keys::None, scan),
    reads("keys", 2, Keys::None, all_keys).with_routing(CommandRouting::Session),
    reads("randomkey", 1, Keys::None, any_key)
        .with_routing(CommandRouting::AllPartitions(Merge::Any)),
    reads("dbsize", 1, Keys::None, count).with_routing(CommandRouting::AllPartitions(Merge::Sum)),
    writes("flushdb", -1, Keys::None, flush)
        .with_routing(CommandRouting::AllPartitions(Merge::Any)),
    writes("flushall", -1, Keys::None, flush)
        .with_routing(CommandRouting::AllPartitions(Merge::Any)),
    reads("memory", -2, Keys::At(2, 2, 1), memory),
];

/// The unit of a time argument, and whether it is relative or absolute.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Seconds,
    Milliseconds,
    /// An absolute time in seconds since 1970.
    Second,
    Millisecond,
}

impl Unit {
    /// Returns the unit of the option `EX`, `PX`, `EXAT` or `PXAT`.
    pub(super) fn of_option(name: &[u8]) -> Result<Self, CommandError> {
        match name {
            b"ex" => Ok(Self::Seconds),
            b"px" => Ok(Self::Milliseconds),
            b"exat" => Ok(Self::Second),
            b"pxat" => Ok(Self::Millisecond),
            _ => Err(SYNTAX),
        }
    }

    /// Returns the unit's length in milliseconds, and its origin in milliseconds since 1970.
    pub(super) fn scale(self, call: &CommandContext<'_>) -> (i64, i64) {
        let is_relative = matches!(self, Self::Seconds | Self::Milliseconds);
        let ms = if matches!(self, Self::Seconds | Self::Second) { 1000 } else { 1 };
        (ms, if is_relative { call.table.now().cast_signed() } else { 0 })
    }
}

/// Converts a command's time argument to a deadline in milliseconds since 1970.
pub(super) fn deadline(
    call: &CommandContext<'_>,
    time: i64,
    unit: Unit,
    command: &[u8],
) -> Result<i64, CommandError> {
    let (ms, from) = unit.scale(call);
    let deadline = time.checked_mul(ms).and_then(|time| time.checked_add(from));
    deadline.ok_or_else(|| invalid_time(command))
}

pub(super) fn invalid_time(command: &[u8]) -> CommandError {
    CommandError::with_err_code(format_args!(
        "invalid expire time in '{}' command",
        printable_argument(&lower(command))
    ))
}

impl CommandContext<'_> {
    /// Deletes a key. Returns whether it existed.
    pub(super) fn delete(&mut self, key: &[u8]) -> bool {
        let was_there = self.table.remove(key);
        if was_there {
            self.notify_key_event(b'g', "del", key);
        }
        was_there
    }

    /// Removes a key's expiry. Returns whether it had one.
    pub(super) fn persist(&mut self, key: &[u8]) -> bool {
        let expires = self.table.key_metadata(key).is_some_and(|it| it.expiry.is_some());
        if expires {
            self.table.expire(key, 0);
            self.notify_key_event(b'g', "persist", key);
        }
        expires
    }

    pub(super) fn expire(&mut self, key: &[u8], deadline: i64) {
        if deadline <= self.table.now().cast_signed() {
            self.delete(key);
        } else if self.table.expire(key, deadline.unsigned_abs()) {
            self.notify_key_event(b'g', "expire", key);
        }
    }

    /// Returns the version of a key, or 0 if the key does not exist.
    pub(crate) fn version(&mut self, key: &[u8]) -> u64 {
        self.table.key_metadata(key).map_or(0, |about| about.version)
    }

    /// Replaces a key with a command's result of `len` elements, which `fill` stores.
    pub(super) fn replace(
        &mut self,
        key: &[u8],
        len: usize,
        fill: impl FnOnce(&mut Self) -> CommandResult,
    ) -> CommandResult {
        if len == 0 {
            self.delete(key);
        } else {
            let old = self.table.begin_replacing(key);
            let filled = fill(self);
            self.table.end_replacing(key, old);
            filled?;
        }
        self.out.integer(len);
        Ok(())
    }
}

fn delete(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let count = words[1..].iter().filter(|key| call.delete(key)).count();
    call.out.integer(count);
    Ok(())
}

fn exists(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    call.out.integer(words[1..].iter().filter_map(|key| call.table.key_metadata(key)).count());
    Ok(())
}

fn touch(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    call.out.integer(words[1..].iter().filter(|key| call.table.has(key)).count());
    Ok(())
}

fn kind(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    call.out.status(call.table.key_metadata(words[1]).map_or("none", |about| about.kind));
    Ok(())
}

fn rename(call: &mut CommandContext<'_>, words: Args<'_>, replaces: bool) -> CommandResult {
    let (from, to) = (words[1], words[2]);
    if !call.table.has(from) {
        return Err(NO_KEY);
    }
    let moves = from != to && (replaces || !call.table.has(to));
    if moves {
        call.table.copy(from, to, true);
        call.notify_key_event(b'g', "rename_from", from);
        call.notify_key_event(b'g', "rename_to", to);
    }
    if replaces {
        call.out.ok();
    } else {
        call.out.integer(moves);
    }
    Ok(())
}

fn copy(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (from, to, mut options, mut replaces) = (words[1], words[2], Options(&words[3..]), false);
    while let Some(name) = options.name() {
        match &*name {
            b"replace" => replaces = true,
            b"db" if Some(integer(options.value()?)?) == call.config.database.map(i64::from) => {}
            b"db" => {
                return exceed(
                    "Copying to another database is not supported: each database is a separate \
                     key-value space",
                );
            }
            _ => return Err(SYNTAX),
        }
    }
    if from == to {
        return refuse("source and destination objects are the same");
    }
    let bytes = call.table.key_metadata(from).map_or(0, |about| about.bytes);
    call.make_room(bytes)?;
    let is_copied = (replaces || !call.table.has(to)) && call.table.copy(from, to, false);
    if is_copied {
        call.notify_key_event(b'g', "copy_to", to);
    }
    call.out.integer(is_copied);
    Ok(())
}

fn expire(call: &mut CommandContext<'_>, words: Args<'_>, unit: Unit) -> CommandResult {
    let mut flags = [false; 4];
    for word in &words[3..] {
        let known =
            ["nx", "xx", "gt", "lt"].iter().position(|name| name.as_bytes() == &*lower(word));
        flags[known.ok_or_else(|| {
            CommandError::with_err_code(format_args!(
                "Unsupported option {}",
                printable_argument(word)
            ))
        })?] = true;
    }
    let [if_none, if_any, if_later, if_sooner] = flags;
    if if_none && (if_any || if_later || if_sooner) {
        return refuse("NX and XX, GT or LT options at the same time are not compatible");
    }
    if if_later && if_sooner {
        return refuse("GT and LT options at the same time are not compatible");
    }
    let new = deadline(call, integer(words[2])?, unit, words[0])?;
    let is_set = call.table.key_metadata(words[1]).is_some_and(|about| {
        match about.expiry.map(u64::cast_signed) {
            None => !if_any && !if_later,
            Some(old) => !if_none && (!if_later || new > old) && (!if_sooner || new < old),
        }
    });
    if is_set {
        call.expire(words[1], new);
    }
    call.out.integer(is_set);
    Ok(())
}

fn persist(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let has_changed = call.persist(words[1]);
    call.out.integer(has_changed);
    Ok(())
}

fn time_left(call: &mut CommandContext<'_>, words: Args<'_>, unit: Unit) -> CommandResult {
    let (ms, from) = unit.scale(call);
    let left = |expiry: u64| {
        let left = expiry.cast_signed() - from;
        left / ms + (left % ms + ms / 2) / ms
    };
    call.out.integer(
        call.table.key_metadata(words[1]).map_or(-2, |about| about.expiry.map_or(-1, left)),
    );
    Ok(())
}

/// The parsed arguments of a scan command.
pub struct Scan<'w> {
    /// The position at which the scan continues.
    pub cursor: u64,
    count: usize,
    pattern: Option<&'w [u8]>,
    kind: Option<&'static str>,
    /// Whether values or scores are omitted.
    pub(super) omits_values: bool,
}

impl<'w> Scan<'w> {
    /// Parses the arguments, starting at the cursor. `own` is the option that is specific to this scan command.
    ///
    /// # Errors
    /// Fails if the cursor or an option is invalid.
    pub fn read(words: Args<'w>, own: &[u8]) -> Result<Self, CommandError> {
        let cursor = str::from_utf8(words[0]).ok().and_then(|cursor| cursor.parse().ok());
        let cursor = cursor.ok_or(CommandError::of("ERR invalid cursor"))?;
        let mut scan = Self { cursor, count: 10, pattern: None, kind: None, omits_values: false };
        let mut options = Options(&words[1..]);
        while let Some(name) = options.name() {
            match &*name {
                b"match" => scan.pattern = Some(pattern(options.value()?)?),
                b"count" => {
                    let count = Some(integer(options.value()?)?).filter(|count| *count > 0);
                    scan.count = magnitude(count.ok_or(SYNTAX)?).min(4 * STEP_KEYS_MAX);
                }
                name if name != own => return Err(SYNTAX),
                b"type" => {
                    let name = options.value()?;
                    let kind = TYPES.into_iter().find(|kind| kind.as_bytes() == &*lower(name));
                    scan.kind = Some(kind.ok_or_else(|| {
                        CommandError::with_err_code(format_args!(
                            "unknown type name '{}'",
                            printable_argument(name)
                        ))
                    })?);
                }
                _ => scan.omits_values = true,
            }
        }
        Ok(scan)
    }

    pub(super) fn wants(&self, name: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| matches(pattern, name))
    }

    /// Returns the range of indexes that this step scans in a collection of `len` elements. The scan runs from the last
    /// index to the first, so the start of the range is the next cursor.
    pub(super) fn step(&self, len: usize) -> Range<usize> {
        let end = usize::try_from(self.cursor)
            .ok()
            .filter(|cursor| *cursor > 0)
            .map_or(len, |it| it.min(len));
        if len <= ORDERED_MAX { 0..end } else { end.saturating_sub(self.count)..end }
    }
}

/// Handles `SCAN`. The cursor combines the partition index and a hash.
fn scan(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let scan = Scan::read(&words[1..], b"type")?;
    let (mut keys, next) = call.table.scan(scan.cursor % (1 << HASH_BITS), scan.count);
    keys.retain(|(key, kind)| scan.kind.is_none_or(|wanted| wanted == *kind) && scan.wants(key));
    let (own, following) =
        (call.place.partition, (call.place.partition + 1) % call.place.partitions);
    call.out.list(2);
    call.out.bulk_display(
        next.map_or(u64::from(following) << HASH_BITS, |next| u64::from(own) << HASH_BITS | next),
    );
    call.out.bulks(keys.iter().map(|(key, _)| key));
    Ok(())
}

/// Handles `KEYS` in a transaction or script. For a standalone `KEYS`, the connection scans incrementally instead.
fn all_keys(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    pattern(words[1])?;
    let (mut keys, _) = call.table.scan(0, crate::limits::KEYS_MAX);
    keys.retain(|(key, _)| matches(words[1], key));
    call.out.bulks(keys.iter().map(|(key, _)| key));
    Ok(())
}

fn any_key(call: &mut CommandContext<'_>, _: Args<'_>) -> CommandResult {
    call.out.optional(call.table.any_key());
    Ok(())
}

fn count(call: &mut CommandContext<'_>, _: Args<'_>) -> CommandResult {
    call.out.integer(call.table.len());
    Ok(())
}

fn flush(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let mut options = Options(&words[1..]);
    if !options.take("sync") {
        options.take("async");
    }
    options.end()?;
    call.flush();
    call.out.ok();
    Ok(())
}

fn memory(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (b"usage", Some(key)) = (&*lower(words[1]), words.get(2)) else {
        return Err(CommandError::subcommand(words));
    };
    call.out.optional_integer(call.table.key_metadata(key).map(|about| about.bytes));
    Ok(())
}
