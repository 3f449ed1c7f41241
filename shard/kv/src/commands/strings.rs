//! Strings and counters.

use std::ops::Range;

use super::keys::{Unit, deadline, invalid_time};
use super::{
    ALL, Command, CommandResult, CommandRouting, FIRST, Keys, Merge, TWO, grows, reads, writes,
};
use crate::arguments::{
    Args, CommandError, NOT_A_FLOAT, Options, SYNTAX, check_value, decimal_sum, exceed, float,
    integer, magnitude, refuse, span,
};
use crate::owner::CommandContext;
use crate::table::Expiry;

const PAIRS: Keys = Keys::At(1, -1, 2);
/// The maximum number of cells in the comparison table of `LCS`. Filling it takes a few milliseconds.
const COMPARISON_MAX: usize = 1 << 22;

pub(super) const COMMANDS: &[Command] = &[
    reads("get", 2, FIRST, get),
    grows("set", -3, FIRST, set),
    grows("setnx", 3, FIRST, set_all_new),
    grows("setex", 4, FIRST, |call, words| set_expiring(call, words, Unit::Seconds)),
    grows("psetex", 4, FIRST, |call, words| set_expiring(call, words, Unit::Milliseconds)),
    grows("getset", 3, FIRST, |call, words| set(call, &[words[0], words[1], words[2], b"get"])),
    writes("getdel", 2, FIRST, get_and_delete),
    writes("delifeq", 3, FIRST, delete_if_equal),
    writes("getex", -2, FIRST, get_and_expire),
    reads("mget", -2, ALL, get_all).with_routing(CommandRouting::Split(Merge::Join)),
    grows("mset", -3, PAIRS, set_all).with_routing(CommandRouting::Split(Merge::Any)),
    grows("msetnx", -3, PAIRS, set_all_new),
    reads("getver", 2, FIRST, get_version),
    grows("setver", -4, FIRST, set_version),
    reads("strlen", 2, FIRST, length),
    grows("append", 3, FIRST, append),
    reads("getrange", 4, FIRST, get_range),
    reads("substr", 4, FIRST, get_range),
    grows("setrange", 4, FIRST, set_range),
    grows("incr", 2, FIRST, |call, words| add(call, words[1], 1)),
    grows("decr", 2, FIRST, |call, words| add(call, words[1], -1)),
    grows("incrby", 3, FIRST, |call, words| add(call, words[1], integer(words[2])?)),
    grows("decrby", 3, FIRST, |call, words| {
        let by = integer(words[2])?.checked_neg();
        add(call, words[1], by.ok_or(CommandError::of("ERR decrement would overflow"))?)
    }),
    grows("incrbyfloat", 3, FIRST, add_float),
    reads("lcs", -3, TWO, longest_common_subsequence),
];

fn get(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    call.out.optional(call.table.text(words[1])?);
    Ok(())
}

fn store(call: &mut CommandContext<'_>, key: &[u8], value: &[u8], expiry: Expiry) {
    call.table.set(key, value, expiry);
    call.notify_key_event(b'$', "set", key);
    if matches!(expiry, Expiry::At(_)) {
        call.notify_key_event(b'g', "expire", key);
    }
}

/// Parses the time after the option `name`, which must be `EX`, `PX`, `EXAT` or `PXAT`.
fn expiry(
    call: &CommandContext<'_>,
    name: &[u8],
    options: &mut Options<'_>,
    command: &[u8],
) -> Result<Expiry, CommandError> {
    let (unit, time) = (Unit::of_option(name)?, integer(options.value()?)?);
    if time <= 0 {
        return Err(invalid_time(command));
    }
    Ok(Expiry::At(deadline(call, time, unit, command)?.unsigned_abs()))
}

fn set(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (key, mut options) = (words[1], Options(&words[3..]));
    let (mut must_exist, mut gets, mut expires) = (None, false, Expiry::Default);
    let mut must_equal = None;
    while let Some(name) = options.name() {
        match &*name {
            b"nx" if must_exist != Some(true) && must_equal.is_none() => must_exist = Some(false),
            b"xx" if must_exist != Some(false) && must_equal.is_none() => must_exist = Some(true),
            b"ifeq" if must_exist.is_none() && must_equal.is_none() => {
                must_equal = Some(options.value()?);
            }
            b"get" => gets = true,
            _ if expires != Expiry::Default => return Err(SYNTAX),
            b"keepttl" => expires = Expiry::Keep,
            name => expires = expiry(call, name, &mut options, words[0])?,
        }
    }
    if gets {
        get(call, words)?;
    }
    let is_set = match must_equal {
        Some(_) => call.table.text(key)? == must_equal,
        None => must_exist.is_none_or(|must| must == call.table.has(key)),
    };
    match expires {
        Expiry::At(time) if is_set && time < call.table.now() => drop(call.delete(key)),
        _ if is_set => store(call, key, words[2], expires),
        _ => {}
    }
    match (gets, is_set) {
        (true, _) => {}
        (false, true) => call.out.ok(),
        (false, false) => call.out.null(),
    }
    Ok(())
}

fn set_expiring(call: &mut CommandContext<'_>, words: Args<'_>, unit: Unit) -> CommandResult {
    let option: &[u8] = if unit == Unit::Seconds { b"ex" } else { b"px" };
    set(call, &[words[0], words[1], words[3], option, words[2]])
}

fn get_and_delete(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    get(call, words)?;
    call.delete(words[1]);
    Ok(())
}

fn delete_if_equal(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let is_equal = call.table.text(words[1])? == Some(words[2]);
    if is_equal {
        call.delete(words[1]);
    }
    call.out.integer(is_equal);
    Ok(())
}

fn get_and_expire(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (key, mut options) = (words[1], Options(&words[2..]));
    let expires = match options.name().as_deref() {
        None => Expiry::Keep,
        Some(b"persist") => Expiry::At(0),
        Some(name) => expiry(call, name, &mut options, words[0])?,
    };
    options.end()?;
    get(call, words)?;
    match expires {
        Expiry::At(0) => drop(call.persist(key)),
        Expiry::At(time) if call.table.has(key) => call.expire(key, time.cast_signed()),
        _ => {}
    }
    Ok(())
}

fn get_all(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    call.out.list(words.len() - 1);
    for key in &words[1..] {
        call.out.optional(call.table.text(key).unwrap_or(None));
    }
    Ok(())
}

/// Returns the key-value pairs that follow the command name.
fn pairs<'w>(words: Args<'w>, name: &str) -> Result<&'w [[&'w [u8]; 2]], CommandError> {
    match words[1..].as_chunks() {
        (pairs, []) => Ok(pairs),
        _ => Err(CommandError::arity(name)),
    }
}

fn set_all(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    for [key, value] in pairs(words, "mset")? {
        store(call, key, value, Expiry::Default);
    }
    call.out.ok();
    Ok(())
}

fn set_all_new(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let pairs = pairs(words, "msetnx")?;
    let are_new = !pairs.iter().any(|[key, _]| call.table.has(key));
    for [key, value] in pairs.iter().filter(|_| are_new) {
        store(call, key, value, Expiry::Default);
    }
    call.out.integer(are_new);
    Ok(())
}

/// Executes `GETVER key`, which replies with the value and its version, or with null and 0 if the key does not exist.
fn get_version(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    call.out.list(2);
    get(call, words)?;
    let version = call.version(words[1]);
    call.out.integer(version);
    Ok(())
}

/// Executes `SETVER key version value [EX seconds | PX ms | …]`. If the key still has `version`, sets it and replies
/// with the new version. Otherwise replies with null.
fn set_version(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (key, version, mut options) = (words[1], integer(words[2])?, Options(&words[4..]));
    let expires =
        options.name().map(|name| expiry(call, &name, &mut options, words[0])).transpose()?;
    options.end()?;
    let is_set = call.version(key).cast_signed() == version;
    if is_set {
        store(call, key, words[3], expires.unwrap_or(Expiry::Default));
    }
    let version = is_set.then(|| call.version(key));
    call.out.optional_integer(version);
    Ok(())
}

fn length(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    call.out.integer(call.table.text(words[1])?.unwrap_or_default().len());
    Ok(())
}

/// Edits the string at `key` in place, after padding it with zeros to at least `len` bytes. `edit` returns the byte ranges
/// that it changed.
pub(super) fn edit(
    call: &mut CommandContext<'_>,
    (event, key): (&str, &[u8]),
    len: usize,
    edit: impl FnOnce(&mut [u8]) -> Vec<Range<usize>>,
) -> CommandResult {
    let growth = len.saturating_sub(call.table.text(key)?.unwrap_or_default().len());
    check_value(len)?;
    call.make_room(growth)?;
    if call.table.edit_text(key, len, edit) {
        call.notify_key_event(b'$', event, key);
    }
    Ok(())
}

pub(super) fn change(call: &mut CommandContext<'_>, event: &str, key: &[u8], value: &[u8]) {
    call.table.set(key, value, Expiry::Keep);
    call.notify_key_event(b'$', event, key);
}

fn append(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let start = call.table.text(words[1])?.unwrap_or_default().len();
    let range = start..start + words[2].len();
    check_value(range.end)?;
    // Memory was freed before the command started. A later eviction could remove the string that `start` refers to.
    call.table.edit_text(words[1], range.end, |text| {
        text[start..].copy_from_slice(words[2]);
        vec![range.clone()]
    });
    call.notify_key_event(b'$', "append", words[1]);
    call.out.integer(range.end);
    Ok(())
}

/// Converts inclusive indexes to a range. Unlike for lists, an end index before the start of the string is clamped
/// to 0.
pub(super) fn substring_range(first: i64, last: i64, len: usize) -> Range<usize> {
    let is_before = last < 0 && magnitude(last) > len && (first >= 0 || first <= last);
    span(first, if is_before { 0 } else { last }, len)
}

fn get_range(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (first, last) = (integer(words[2])?, integer(words[3])?);
    let text = call.table.text(words[1])?.unwrap_or_default();
    call.out.bulk(&text[substring_range(first, last, text.len())]);
    Ok(())
}

fn set_range(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let start = usize::try_from(integer(words[2])?).or(refuse("offset is out of range"))?;
    if words[3].is_empty() {
        return length(call, words);
    }
    let (range, mut len) = (start..start + words[3].len(), 0);
    edit(call, ("setrange", words[1]), range.end, |text| {
        text[range.clone()].copy_from_slice(words[3]);
        len = text.len();
        vec![range]
    })?;
    call.out.integer(len);
    Ok(())
}

pub(super) const OVERFLOW: CommandError =
    CommandError::of("ERR increment or decrement would overflow");

fn add(call: &mut CommandContext<'_>, key: &[u8], by: i64) -> CommandResult {
    let sum = call.table.text(key)?.map_or(Ok(0), integer)?.checked_add(by).ok_or(OVERFLOW)?;
    change(call, "incrby", key, sum.to_string().as_bytes());
    call.out.integer(sum);
    Ok(())
}

fn add_float(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let old = call.table.text(words[1])?.map_or(Some(0.0), float).ok_or(NOT_A_FLOAT)?;
    let sum = decimal_sum(old, float(words[2]).ok_or(NOT_A_FLOAT)?)?;
    change(call, "incrbyfloat", words[1], sum.as_bytes());
    call.out.bulk(sum);
    Ok(())
}

/// Executes `LCS`, which finds the longest common subsequence of two strings.
fn longest_common_subsequence(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (mut options, mut least) = (Options(&words[3..]), 0);
    let (mut wants_len, mut wants_places, mut wants_lens) = (false, false, false);
    while let Some(name) = options.name() {
        match &*name {
            b"len" => wants_len = true,
            b"idx" => wants_places = true,
            b"withmatchlen" => wants_lens = true,
            b"minmatchlen" => least = magnitude(integer(options.value()?)?.max(0)),
            _ => return Err(SYNTAX),
        }
    }
    let no_string = |_| CommandError::of("ERR The specified keys must contain string values");
    let first = call.table.text(words[1]).map_err(no_string)?.unwrap_or_default().to_vec();
    let runs =
        common_runs(&first, call.table.text(words[2]).map_err(no_string)?.unwrap_or_default())?;
    let (len, out) = (runs.iter().map(|(.., len)| len).sum::<usize>(), &mut *call.out);
    match (wants_len, wants_places) {
        (true, true) => {
            return refuse("If you want both the length and indexes, please just use IDX.");
        }
        (true, false) => out.integer(len),
        (false, false) => out.bulk(
            runs.iter()
                .rev()
                .map(|(at, _, len)| &first[*at..][..*len])
                .collect::<Vec<_>>()
                .concat(),
        ),
        (false, true) => {
            let long: Vec<_> = runs.into_iter().filter(|(.., len)| *len >= least).collect();
            out.map(2);
            out.field("matches").list(long.len());
            for (here, there, len) in long {
                out.list(2 + usize::from(wants_lens));
                for start in [here, there] {
                    out.list(2);
                    out.integer(start);
                    out.integer(start + len - 1);
                }
                if wants_lens {
                    out.integer(len);
                }
            }
            out.field("len").integer(len);
        }
    }
    Ok(())
}

/// Returns the contiguous runs of the longest common subsequence, from last to first. Each run is its start in `first`,
/// its start in `second`, and its length.
fn common_runs(first: &[u8], second: &[u8]) -> Result<Vec<(usize, usize, usize)>, CommandError> {
    let width = second.len() + 1;
    if (first.len() + 1) * width > COMPARISON_MAX {
        return exceed(format_args!(
            "the product of the string lengths must not exceed {COMPARISON_MAX}"
        ));
    }
    let mut longest = vec![0_u16; (first.len() + 1) * width];
    for (row, byte) in (1..).zip(first) {
        for (at, other) in (row * width + 1..).zip(second) {
            longest[at] = if byte == other {
                longest[at - width - 1] + 1
            } else {
                longest[at - width].max(longest[at - 1])
            };
        }
    }
    let (mut here, mut there, mut runs) = (first.len(), second.len(), Vec::new());
    while here > 0 && there > 0 {
        let len = first[..here]
            .iter()
            .rev()
            .zip(second[..there].iter().rev())
            .take_while(|(a, b)| a == b)
            .count();
        if len > 0 {
            (here, there) = (here - len, there - len);
            runs.push((here, there, len));
        } else if longest[(here - 1) * width + there] > longest[here * width + there - 1] {
            here -= 1;
        } else {
            there -= 1;
        }
    }
    Ok(runs)
}
