//! List commands, including the blocking ones.

use super::{
    Command, CommandResult, CommandRouting, FIRST, Keys, TWO, fitting, grows, pop_room, reads,
    timeout, writes,
};
use crate::arguments::{
    Args, CommandError, NEGATIVE, NO_KEY, Options, SYNTAX, at_least, integer, lower, magnitude,
    refuse, span,
};
use crate::owner::CommandContext;
use crate::table::{CollectionType as _, List, Lists};
use End::{Left, Right};

pub(super) const WITH_TIMEOUT: Keys = Keys::At(1, -2, 1);

pub(super) const COMMANDS: &[Command] = &[
    grows("lpush", -3, FIRST, |call, words| push(call, words, Left, true)),
    grows("rpush", -3, FIRST, |call, words| push(call, words, Right, true)),
    grows("lpushx", -3, FIRST, |call, words| push(call, words, Left, false)),
    grows("rpushx", -3, FIRST, |call, words| push(call, words, Right, false)),
    writes("lpop", -2, FIRST, |call, words| pop(call, words, Left)),
    writes("rpop", -2, FIRST, |call, words| pop(call, words, Right)),
    writes("blpop", -3, WITH_TIMEOUT, |call, words| pop_or_wait(call, words, Left))
        .with_routing(CommandRouting::Blocking),
    writes("brpop", -3, WITH_TIMEOUT, |call, words| pop_or_wait(call, words, Right))
        .with_routing(CommandRouting::Blocking),
    writes("lmpop", -4, Keys::Counted(1), |call, words| pop_many(call, &words[1..], None)),
    writes("blmpop", -5, Keys::Counted(2), |call, words| {
        pop_many(call, &words[2..], Some(words[1]))
    })
    .with_routing(CommandRouting::Blocking),
    writes("rpoplpush", 3, TWO, |call, words| move_element(call, words, (Right, Left), None)),
    writes("brpoplpush", 4, TWO, |call, words| {
        move_element(call, words, (Right, Left), Some(words[3]))
    })
    .with_routing(CommandRouting::Blocking),
    writes("lmove", 5, TWO, |call, words| move_element(call, words, ends(words)?, None)),
    writes("blmove", 6, TWO, |call, words| move_element(call, words, ends(words)?, Some(words[5])))
        .with_routing(CommandRouting::Blocking),
    reads("llen", 2, FIRST, length),
    reads("lindex", 3, FIRST, get),
    reads("lrange", 4, FIRST, range),
    reads("lpos", -3, FIRST, find),
    grows("lset", 4, FIRST, set),
    grows("linsert", 5, FIRST, insert),
    writes("lrem", 4, FIRST, remove),
    writes("ltrim", 4, FIRST, trim),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Left,
    Right,
}

fn end(word: &[u8]) -> Result<End, CommandError> {
    match &*lower(word) {
        b"left" => Ok(Left),
        b"right" => Ok(Right),
        _ => Err(SYNTAX),
    }
}

fn ends(words: Args<'_>) -> Result<(End, End), CommandError> {
    Ok((end(words[3])?, end(words[4])?))
}

/// Pushes values onto one end of a list. Returns the new length.
fn add(
    call: &mut CommandContext<'_>,
    key: &[u8],
    values: Args<'_>,
    end: End,
) -> Result<usize, CommandError> {
    let len = call.table.change::<Lists, _>(key, |list, log| {
        for value in values {
            list.insert(log, if end == Left { 0 } else { list.len() }, value);
        }
        list.len()
    })?;
    call.notify_key_event(b'l', if end == Left { "lpush" } else { "rpush" }, key);
    Ok(len)
}

/// Pops up to `count` elements from one end of a list. Returns `None` if the key does not exist.
fn take(
    call: &mut CommandContext<'_>,
    key: &[u8],
    count: usize,
    end: End,
) -> Result<Option<Vec<Box<[u8]>>>, CommandError> {
    let room = pop_room(call);
    let taken = call.table.change::<Lists, _>(key, |list, log| {
        let count = if end == Left {
            fitting(room, list.iter().take(count))
        } else {
            fitting(room, list.iter().rev().take(count))
        };
        let is_there = list.len() > 0;
        let next = |_| list.remove(log, if end == Left { 0 } else { list.len() - 1 });
        is_there.then(|| (0..count).map(next).collect::<Vec<_>>())
    })?;
    if taken.is_some() && count > 0 {
        call.notify_key_event(b'l', if end == Left { "lpop" } else { "rpop" }, key);
    }
    Ok(taken)
}

fn push(call: &mut CommandContext<'_>, words: Args<'_>, end: End, creates: bool) -> CommandResult {
    let pushes = creates || call.table.view::<Lists>(words[1])?.is_some();
    let len = if pushes { add(call, words[1], &words[2..], end)? } else { 0 };
    call.out.integer(len);
    Ok(())
}

fn pop(call: &mut CommandContext<'_>, words: Args<'_>, end: End) -> CommandResult {
    if words.len() > 3 {
        return Err(CommandError::arity(if end == Left { "lpop" } else { "rpop" }));
    }
    let count = words.get(2).map(|word| at_least(word, 0, NEGATIVE)).transpose()?;
    match (take(call, words[1], count.unwrap_or(1), end)?, count) {
        (taken, None) => call.out.optional(taken.unwrap_or_default().first()),
        (Some(taken), Some(_)) => call.out.bulks(taken.iter()),
        (None, Some(_)) => call.out.null_list(),
    }
    Ok(())
}

fn pop_or_wait(call: &mut CommandContext<'_>, words: Args<'_>, end: End) -> CommandResult {
    let (keys, ms) = (&words[1..words.len() - 1], timeout(words[words.len() - 1])?);
    for key in keys {
        if let Some(taken) = take(call, key, 1, end)? {
            call.out.bulks([key, &*taken[0]].into_iter());
            return Ok(());
        }
    }
    call.wait(keys, Some(Lists::NAME), ms);
    call.out.null_list();
    Ok(())
}

/// Parses the arguments of a multi-key pop command, starting at `numkeys`. Returns the keys, the end to pop from, and
/// the count.
pub(super) fn parse_multi_pop(words: Args<'_>) -> Result<(Args<'_>, &[u8], usize), CommandError> {
    let count = at_least(words[0], 1, "numkeys should be greater than 0")?;
    let (keys, rest) = words[1..].split_at_checked(count).ok_or(SYNTAX)?;
    let mut options = Options(rest);
    let end = options.value()?;
    let count = if options.take("count") {
        at_least(options.value()?, 1, "count should be greater than 0")?
    } else {
        1
    };
    options.end()?;
    Ok((keys, end, count))
}

fn pop_many(
    call: &mut CommandContext<'_>,
    words: Args<'_>,
    seconds: Option<&[u8]>,
) -> CommandResult {
    let (keys, from, count) = parse_multi_pop(words)?;
    let (from, ms) = (end(from)?, seconds.map(timeout).transpose()?);
    for key in keys {
        if let Some(taken) = take(call, key, count, from)? {
            call.out.list(2);
            call.out.bulk(key);
            call.out.bulks(taken.iter());
            return Ok(());
        }
    }
    if let Some(ms) = ms {
        call.wait(keys, Some(Lists::NAME), ms);
    }
    call.out.null_list();
    Ok(())
}

fn move_element(
    call: &mut CommandContext<'_>,
    words: Args<'_>,
    (from, to): (End, End),
    seconds: Option<&[u8]>,
) -> CommandResult {
    let ms = seconds.map(timeout).transpose()?;
    let list = call.table.view::<Lists>(words[1])?;
    let value = list
        .and_then(|list| if from == Left { list.iter().next() } else { list.iter().next_back() });
    let value = value.map(<[u8]>::to_vec);
    match (&value, ms) {
        // Moving an element to the same end of the same list changes nothing. In all other cases, push before popping.
        // If the pop came first, the list could become empty, be deleted, and lose its expiry.
        (Some(_), _) if words[1] == words[2] && from == to => {}
        (Some(value), _) => {
            add(call, words[2], &[value], to)?;
            take(call, words[1], 1, from)?;
        }
        (None, Some(ms)) => call.wait(&words[1..2], Some(Lists::NAME), ms),
        (None, None) => {}
    }
    call.out.optional(value);
    Ok(())
}

fn length(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    call.out.integer(call.table.view::<Lists>(words[1])?.map_or(0, List::len));
    Ok(())
}

/// Resolves a list index, which counts from the end if it is negative.
fn resolve_index(number: i64, len: usize) -> Option<usize> {
    if number < 0 {
        len.checked_sub(magnitude(number))
    } else {
        Some(magnitude(number)).filter(|at| *at < len)
    }
}

fn get(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let list = call.table.view::<Lists>(words[1])?;
    let at = resolve_index(integer(words[2])?, list.map_or(0, List::len));
    call.out.optional(at.and_then(|at| list?.range(at..at + 1).next()));
    Ok(())
}

fn range(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (start, stop) = (integer(words[2])?, integer(words[3])?);
    match call.table.view::<Lists>(words[1])? {
        Some(list) => call.out.bulks(list.range(span(start, stop, list.len()))),
        None => call.out.list(0),
    }
    Ok(())
}

/// Returns the indexes of the elements that equal `value`, among the first `most` elements from one end.
fn matching_indexes<'l>(
    list: &'l List,
    value: &'l [u8],
    from_end: bool,
    most: usize,
) -> impl Iterator<Item = usize> {
    let mut elements = list.iter().enumerate();
    let next = move || if from_end { elements.next_back() } else { elements.next() };
    std::iter::from_fn(next).take(most).filter(move |(_, it)| *it == value).map(|(at, _)| at)
}

/// Treats a count of 0 as unlimited.
fn or_all(count: usize) -> usize {
    if count == 0 { usize::MAX } else { count }
}

fn find(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (mut options, mut rank, mut count, mut most) = (Options(&words[3..]), 1, None, 0);
    while let Some(name) = options.name() {
        match &*name {
            b"rank" => rank = integer(options.value()?)?,
            b"count" => count = Some(at_least(options.value()?, 0, "COUNT can't be negative")?),
            b"maxlen" => most = at_least(options.value()?, 0, "MAXLEN can't be negative")?,
            _ => return Err(SYNTAX),
        }
    }
    match rank {
        0 => {
            return refuse(
                "RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list",
            );
        }
        i64::MIN => return refuse("value is out of range"),
        _ => {}
    }
    let list = call.table.view::<Lists>(words[1])?;
    let mut found = list
        .into_iter()
        .flat_map(|list| matching_indexes(list, words[2], rank < 0, or_all(most)))
        .skip(magnitude(rank) - 1);
    let Some(count) = count else {
        call.out.optional_integer(found.next());
        return Ok(());
    };
    let found: Vec<_> = found.take(or_all(count)).collect();
    call.out.list(found.len());
    for at in found {
        call.out.integer(at);
    }
    Ok(())
}

fn set(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let len = call.table.view::<Lists>(words[1])?.ok_or(NO_KEY)?.len();
    let at =
        resolve_index(integer(words[2])?, len).ok_or(CommandError::of("ERR index out of range"))?;
    call.table.change::<Lists, _>(words[1], |list, log| list.set(log, at, words[3]))?;
    call.notify_key_event(b'l', "lset", words[1]);
    call.out.ok();
    Ok(())
}

fn insert(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let behind =
        [&b"before"[..], b"after"].iter().position(|it| **it == *lower(words[2])).ok_or(SYNTAX)?;
    let len = call.table.change::<Lists, _>(words[1], |list, log| {
        let Some(at) = matching_indexes(list, words[3], false, usize::MAX).next() else {
            return (list.len() == 0).then_some(0);
        };
        list.insert(log, at + behind, words[4]);
        Some(list.len())
    })?;
    if len > Some(0) {
        call.notify_key_event(b'l', "linsert", words[1]);
    }
    call.out.integer(len.map_or(-1, usize::cast_signed));
    Ok(())
}

fn remove(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let count = integer(words[2])?;
    let removed = call.table.change::<Lists, _>(words[1], |list, log| {
        let mut found: Vec<_> = matching_indexes(list, words[3], count < 0, usize::MAX)
            .take(or_all(magnitude(count)))
            .collect();
        found.sort_unstable();
        list.remove_all(log, &found);
        found.len()
    })?;
    if removed > 0 {
        call.notify_key_event(b'l', "lrem", words[1]);
    }
    call.out.integer(removed);
    Ok(())
}

fn trim(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (first, last) = (integer(words[2])?, integer(words[3])?);
    let is_there = call.table.change::<Lists, _>(words[1], |list, log| {
        let (len, kept) = (list.len(), span(first, last, list.len()));
        for at in (kept.end..len).rev().chain((0..kept.start).map(|_| 0)) {
            list.remove(log, at);
        }
        len > 0
    })?;
    if is_there {
        call.notify_key_event(b'l', "ltrim", words[1]);
    }
    call.out.ok();
    Ok(())
}
