//! The command table, with each command's name, key positions and routing.
//!
//! A partition executes each command atomically on its table. Commands that concern the connection are
//! executed by the Redis listener.

#![expect(clippy::unnecessary_wraps, reason = "all commands have one signature")]

pub(crate) mod activity;
mod bits;
pub mod config;
mod connection;
pub(crate) mod dump;
mod field_expiry;
mod geo;
mod hashes;
mod hyperloglog;
pub mod keys;
mod lists;
mod object;
pub mod server;
mod sets;
mod sort;
mod sorted;
mod streams;
mod strings;

use std::sync::LazyLock;

use hashbrown::HashMap;
use pyralog_wire::resp::{self, partition_of};

use crate::arguments::{Args, CommandError, check_names, lower, printable_argument};
use crate::owner::CommandContext;

/// The result of a command. On `Ok`, the command has written its reply.
pub type CommandResult = Result<(), CommandError>;

pub(crate) type CommandFn = fn(&mut CommandContext<'_>, Args<'_>) -> CommandResult;

/// An entry of the command table.
pub struct Command {
    /// The command name, in lowercase.
    pub name: &'static str,
    /// The number of arguments, including the command name. A negative value `-N` means at least `N`.
    pub arity: i8,
    /// The effect on the data.
    pub effect: Effect,
    /// The positions of the keys.
    pub keys: Keys,
    /// The way in which a connection routes the command.
    pub routing: CommandRouting,
    /// The handler, or `None` if only a connection can execute the command.
    pub(crate) run: Option<CommandFn>,
}

/// The effect of a command on the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// The command modifies nothing.
    Reads,
    /// The command modifies data, and is allowed even if the key-value space is full.
    Writes,
    /// The command may use more memory, and is rejected if the key-value space is full.
    Grows,
}

/// The positions of the keys among a command's arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// The command has no keys.
    None,
    /// The index of the first key, the index of the last key (from the end if negative), and the step.
    At(u8, i8, u8),
    /// The argument at this index is the number of keys that follow it.
    Counted(u8),
    /// The first argument is a key. It is followed by a key count and that many further keys.
    FirstAndCounted,
    /// The first half of the arguments after `STREAMS` are keys.
    Streams,
    /// The first argument and the argument after the last `STORE` or `STOREDIST` option are keys.
    Stored,
}

pub(crate) const FIRST: Keys = Keys::At(1, 1, 1);
pub(crate) const TWO: Keys = Keys::At(1, 2, 1);
pub(crate) const ALL: Keys = Keys::At(1, -1, 1);

/// The way in which a connection routes a command for execution.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandRouting {
    /// Runs on the partition of its keys, or on the first partition if it has no keys.
    Plain,
    /// Is routed like `Plain`, and may block on the partition.
    Blocking,
    /// Runs once per key, on that key's partition.
    Split(Merge),
    /// Runs on every partition.
    AllPartitions(Merge),
    /// Runs on the connection. In a transaction or script, a command that has a handler runs on the partition instead.
    Session,
    /// An internal command that only the server sends.
    Internal,
}

/// The method for merging the replies of several partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merge {
    /// Adds integer replies.
    Sum,
    /// Concatenates replies that are arrays of one element each.
    Join,
    /// Uses any reply that is not null.
    Any,
    /// Adds integer replies, and ignores errors except in the first reply.
    Receivers,
}

pub(crate) const fn reads(name: &'static str, arity: i8, keys: Keys, run: CommandFn) -> Command {
    Command {
        name,
        arity,
        effect: Effect::Reads,
        keys,
        routing: CommandRouting::Plain,
        run: Some(run),
    }
}

pub(crate) const fn writes(name: &'static str, arity: i8, keys: Keys, run: CommandFn) -> Command {
    Command { effect: Effect::Writes, ..reads(name, arity, keys, run) }
}

pub(crate) const fn grows(name: &'static str, arity: i8, keys: Keys, run: CommandFn) -> Command {
    Command { effect: Effect::Grows, ..reads(name, arity, keys, run) }
}

/// Unsupported Redis commands, each group with advice on an alternative.
const MISSING: [(&str, &str); 5] = [
    (
        "save bgsave bgrewriteaof lastsave migrate",
        "a key-value space is persisted in its log, which `pyralog backup` copies",
    ),
    (
        "replicaof slaveof sync psync replconf failover waitaof",
        "`pyralog log alter --replicas` replicates a key-value space",
    ),
    ("move swapdb", "each database is a separate key-value space"),
    ("fcall fcall_ro", "EVAL runs scripts"),
    ("debug monitor shutdown lolwut", "see `pyralog kv stats`, `pyralog kv watch` and the metrics"),
];

/// Iterates over all commands.
pub fn all() -> impl Iterator<Item = &'static Command> {
    let tables = [
        strings::COMMANDS,
        bits::COMMANDS,
        hyperloglog::COMMANDS,
        keys::COMMANDS,
        object::COMMANDS,
        dump::COMMANDS,
        sort::COMMANDS,
        hashes::COMMANDS,
        field_expiry::COMMANDS,
        lists::COMMANDS,
        sets::COMMANDS,
        sorted::COMMANDS,
        geo::COMMANDS,
        streams::COMMANDS,
        server::COMMANDS,
        config::COMMANDS,
        activity::COMMANDS,
        crate::transfers::COMMANDS,
        crate::channels::COMMANDS,
        crate::scripts::COMMANDS,
        connection::COMMANDS,
    ];
    tables.into_iter().flatten()
}

/// Returns the command with this name. The name is case-insensitive.
#[must_use]
pub fn named(name: &[u8]) -> Option<&'static Command> {
    // The last 16 bytes, which fill a `u128`, identify a command. Only `GEORADIUSBYMEMBER` and its variant are longer.
    fn number(name: &[u8]) -> u128 {
        name.iter().fold(0, |number, byte| number << 8 | u128::from(byte.to_ascii_lowercase()))
    }
    static BY_NAME: LazyLock<HashMap<u128, &Command>> =
        LazyLock::new(|| all().map(|command| (number(command.name.as_bytes()), command)).collect());
    let (head, tail) = name.split_at(name.len().saturating_sub(16));
    let found = BY_NAME.get(&number(tail));
    found.copied().filter(|command| {
        command.name.len() == name.len()
            && command.name.as_bytes()[..head.len()].eq_ignore_ascii_case(head)
    })
}

/// Looks up the command that `words` names, and checks its number of arguments.
///
/// # Errors
/// Fails if the command is unknown or has the wrong number of arguments.
pub fn find(words: Args<'_>, is_from_server: bool) -> Result<&'static Command, CommandError> {
    let found = named(words[0])
        .filter(|command| is_from_server || command.routing != CommandRouting::Internal);
    let command = found.ok_or_else(|| unknown(words))?;
    let least = usize::from(command.arity.unsigned_abs());
    if words.len() < least || command.arity > 0 && words.len() > least {
        return Err(CommandError::arity(command.name));
    }
    Ok(command)
}

fn unknown(words: Args<'_>) -> CommandError {
    let (name, is_it) =
        (printable_argument(words[0]), |name: &str| name.as_bytes().eq_ignore_ascii_case(words[0]));
    if let Some((_, advice)) = MISSING.iter().find(|(names, _)| names.split(' ').any(is_it)) {
        return CommandError::exceeded(format_args!(
            "unknown command '{name}', which Pyralog does not support: {advice}"
        ));
    }
    let first: Vec<_> =
        words[1..].iter().take(3).map(|word| format!("'{}' ", printable_argument(word))).collect();
    CommandError::with_err_code(format_args!(
        "unknown command '{name}', with args beginning with: {}",
        first.concat()
    ))
}

impl Command {
    /// Returns whether a partition can execute the command, so that it may be part of a transaction.
    #[must_use]
    pub fn has_handler(&self) -> bool {
        self.run.is_some()
    }

    pub(crate) const fn with_routing(self, routing: CommandRouting) -> Self {
        Self { routing, ..self }
    }

    /// Returns the keys among a command's arguments. Malformed arguments yield no keys, and the error is reported when
    /// the command runs.
    pub fn keys<'s, 'w>(
        &self,
        words: &'s [&'w [u8]],
    ) -> impl Iterator<Item = &'s &'w [u8]> + use<'s, 'w> {
        let counted = |at: usize| {
            let count = resp::integer(words[at]).and_then(|count| usize::try_from(count).ok());
            count.and_then(|count| words[at + 1..].get(..count)).unwrap_or_default()
        };
        let behind = |name: &[u8], from: usize| {
            let at = words.iter().skip(from).position(|word| word.eq_ignore_ascii_case(name));
            at.map_or(&[][..], |at| &words[from + at + 1..])
        };
        let (first, rest, step): (&[_], &[_], u8) = match self.keys {
            Keys::None => (&[], &[], 1),
            Keys::At(first, last, step) => {
                let end = usize::try_from(last)
                    .unwrap_or_else(|_| words.len() - usize::from(last.unsigned_abs()));
                (&[], words.get(usize::from(first)..=end).unwrap_or_default(), step)
            }
            Keys::Counted(at) => (&[], counted(at.into()), 1),
            Keys::FirstAndCounted => (&words[1..2], counted(2), 1),
            Keys::Streams => {
                // Skip the group and consumer names when searching for `STREAMS`, because either name may also be
                // `streams`.
                let rest =
                    behind(b"streams", if words[1].eq_ignore_ascii_case(b"group") { 4 } else { 1 });
                (&[], &rest[..rest.len() / 2], 1)
            }
            Keys::Stored => (&words[1..2], self.store_target(words), 1),
        };
        first.iter().chain(rest.iter().step_by(step.into()))
    }

    /// Returns the destination key of `SORT` or `GEORADIUS`, or no key if there is none.
    fn store_target<'s, 'w>(&self, words: &'s [&'w [u8]]) -> &'s [&'w [u8]] {
        let (mut at, mut target) = (usize::from(self.arity.unsigned_abs()), &[][..]);
        // Skip the values of options, because a pattern or a key may also be named `store`.
        while at + 1 < words.len() {
            at += match &*lower(words[at]) {
                b"store" | b"storedist" => {
                    target = &words[at + 1..at + 2];
                    2
                }
                b"by" | b"get" => 2,
                _ => 1,
            };
        }
        target
    }

    /// Returns the partition that holds all of the command's keys, or `None` if it has no keys.
    ///
    /// # Errors
    /// Fails if a key is too long, or if the keys belong to different partitions.
    pub fn partition(&self, words: Args<'_>, partitions: u32) -> Result<Option<u32>, CommandError> {
        let mut found = None;
        for key in self.keys(words) {
            check_names([key])?;
            let partition = partition_of(key, partitions);
            if *found.get_or_insert(partition) != partition {
                return Err(CROSS_SLOT_ERROR);
            }
        }
        Ok(found)
    }

    /// Returns whether the command concerns all keys of a key-value space.
    #[must_use]
    pub fn is_about_all(&self) -> bool {
        matches!(self.routing, CommandRouting::AllPartitions(_))
            || matches!(self.name, "keys" | "scan")
    }
}

/// The error for a command or transaction whose keys belong to different partitions.
pub const CROSS_SLOT_ERROR: CommandError = CommandError::limit(
    "CROSSSLOT Keys in request don't hash to the same slot: give them the same {tag}, or use a space with one partition",
);

/// Parses a blocking command's timeout in seconds, and returns it in milliseconds. 0 means no timeout.
fn timeout(word: &[u8]) -> Result<u64, CommandError> {
    let seconds = crate::arguments::float(word)
        .ok_or(CommandError::of("ERR timeout is not a float or out of range"))?;
    if seconds < 0.0 {
        return Err(CommandError::of("ERR timeout is negative"));
    }
    let time = std::time::Duration::try_from_secs_f64(seconds).ok();
    let ms = time.and_then(|time| i64::try_from(time.as_nanos().div_ceil(1_000_000)).ok());
    ms.filter(|ms| *ms < i64::MAX / 2)
        .map(i64::unsigned_abs)
        .ok_or(CommandError::of("ERR timeout is out of range"))
}

/// Returns the byte limit for popped values. A standalone command pops fewer values than requested if they would not
/// fit in one reply. In a transaction or script there is no limit, because the next command may rely on the number of
/// values popped. If the reply becomes too large, the transaction or script is rolled back.
fn pop_room(call: &CommandContext<'_>) -> usize {
    if call.table.is_in_transaction() { usize::MAX } else { reply_room(call.out) }
}

/// Returns the maximum size of the values in one reply.
fn reply_room(out: &crate::reply::ReplyWriter) -> usize {
    out.bytes_max() - 2 * crate::limits::KEY_BYTES_MAX
}

/// Returns how many of these values fit into `room` bytes of a reply.
fn fitting<'v>(mut room: usize, values: impl Iterator<Item = &'v [u8]>) -> usize {
    values.map_while(|value| room.checked_sub(value.len() + 64).map(|left| room = left)).count()
}
