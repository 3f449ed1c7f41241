//! Set commands.

use indexmap::IndexSet;

use super::hashes::{any, count, has, remove, sample, scan};
use super::{
    ALL, Command, CommandResult, FIRST, Keys, TWO, fitting, grows, pop_room, reads, writes,
};
use crate::arguments::{Args, CommandError, NEGATIVE, Options, at_least, check_names, refuse};
use crate::owner::CommandContext;
use crate::table::{Fields, Sets, Table};

pub(super) const COMMANDS: &[Command] = &[
    grows("sadd", -3, FIRST, add),
    writes("srem", -3, FIRST, |call, words| remove::<Sets>(call, words, (b's', "srem"))),
    reads("scard", 2, FIRST, count::<Sets>),
    reads("sismember", 3, FIRST, has::<Sets>),
    reads("smismember", -3, FIRST, has_some),
    reads("smembers", 2, FIRST, |call, words| show(call, words, SetOperation::Intersection)),
    reads("srandmember", -2, FIRST, |call, words| any::<Sets>(call, words, "")),
    reads("sscan", -3, FIRST, |call, words| scan::<Sets>(call, words, b"")),
    writes("spop", -2, FIRST, pop),
    writes("smove", 4, TWO, move_member),
    reads("sinter", -2, ALL, |call, words| show(call, words, SetOperation::Intersection)),
    reads("sunion", -2, ALL, |call, words| show(call, words, SetOperation::Union)),
    reads("sdiff", -2, ALL, |call, words| show(call, words, SetOperation::Difference)),
    grows("sinterstore", -3, ALL, |call, words| {
        store(call, words, SetOperation::Intersection, "sinterstore")
    }),
    grows("sunionstore", -3, ALL, |call, words| {
        store(call, words, SetOperation::Union, "sunionstore")
    }),
    grows("sdiffstore", -3, ALL, |call, words| {
        store(call, words, SetOperation::Difference, "sdiffstore")
    }),
    reads("sintercard", -3, Keys::Counted(1), count_common),
];

/// The operation that combines several sets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SetOperation {
    Intersection,
    Union,
    /// The difference: members that only the first set has.
    Difference,
}

/// Adds members to a set. Returns the number of members that are new.
fn insert(
    call: &mut CommandContext<'_>,
    key: &[u8],
    members: &[impl AsRef<[u8]>],
    event: &str,
) -> Result<usize, CommandError> {
    let added = call.table.change::<Sets, _>(key, |set, log| {
        members.iter().map(AsRef::as_ref).filter(|it| set.add(log, it)).count()
    })?;
    if added > 0 {
        call.notify_key_event(b's', event, key);
    }
    Ok(added)
}

fn add(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    check_names(&words[2..])?;
    let added = insert(call, words[1], &words[2..], "sadd")?;
    call.out.integer(added);
    Ok(())
}

fn has_some(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let set = call.table.view::<Sets>(words[1])?;
    call.out.list(words.len() - 2);
    for member in &words[2..] {
        call.out.integer(set.is_some_and(|set| set.has(member)));
    }
    Ok(())
}

fn pop(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    Options(words.get(3..).unwrap_or_default()).end()?;
    let count = words.get(2).map(|word| at_least(word, 0, NEGATIVE)).transpose()?;
    let (mut random, room) = (call.table.random.fork(), pop_room(call));
    let popped = call.table.change::<Sets, _>(words[1], |set, log| {
        let numbers =
            sample(&mut random, set.len(), count.map_or(1, |it| it.try_into().unwrap_or(i64::MAX)));
        let members = numbers.iter().map(|number| set.nth(*number).0);
        let members: Vec<_> =
            members.clone().take(fitting(room, members)).map(<[u8]>::to_vec).collect();
        for member in &members {
            set.remove(log, member);
        }
        members
    })?;
    if !popped.is_empty() {
        call.notify_key_event(b's', "spop", words[1]);
    }
    if count.is_none() {
        call.out.optional(popped.first());
    } else {
        call.out.set(popped.len());
        for member in &popped {
            call.out.bulk(member);
        }
    }
    Ok(())
}

fn move_member(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (from, to, member) = (words[1], words[2], words[3]);
    let is_member = call.table.view::<Sets>(from)?.map(|set| set.has(member));
    if is_member.is_some() {
        call.table.view::<Sets>(to)?;
    }
    if is_member == Some(true) && from != to {
        call.table.change::<Sets, _>(from, |set, log| set.remove(log, member))?;
        call.notify_key_event(b's', "srem", from);
        insert(call, to, &[member], "sadd")?;
    }
    call.out.integer(is_member == Some(true));
    Ok(())
}

/// Combines the sets at `keys`. An intersection or difference is limited to `most` members.
fn combined<'t>(
    table: &'t mut Table,
    keys: Args<'_>,
    how: SetOperation,
    most: usize,
) -> Result<Vec<&'t [u8]>, CommandError> {
    let handles =
        keys.iter().map(|key| table.handle::<Sets>(key)).collect::<Result<Vec<_>, _>>()?;
    let table = &*table;
    let mut sets: Vec<_> =
        handles.iter().map(|handle| handle.as_ref().map(|it| table.at(it))).collect();
    let members =
        |set: Option<&'t Fields>| set.into_iter().flat_map(Fields::iter).map(|(member, _)| member);
    if how == SetOperation::Union {
        return Ok(sets
            .into_iter()
            .flat_map(members)
            .collect::<IndexSet<_>>()
            .into_iter()
            .collect());
    }
    if how == SetOperation::Intersection {
        sets.sort_by_key(|set| set.map_or(0, Fields::len));
    }
    let stays = |member: &&[u8]| {
        sets[1..]
            .iter()
            .all(|set| set.is_some_and(|it| it.has(member)) == (how == SetOperation::Intersection))
    };
    Ok(members(sets[0]).filter(stays).take(most).collect())
}

fn show(call: &mut CommandContext<'_>, words: Args<'_>, how: SetOperation) -> CommandResult {
    let members = combined(call.table, &words[1..], how, usize::MAX)?;
    call.out.set(members.len());
    for member in &members {
        call.out.bulk(member);
    }
    Ok(())
}

fn store(
    call: &mut CommandContext<'_>,
    words: Args<'_>,
    how: SetOperation,
    event: &str,
) -> CommandResult {
    let members: Vec<_> = combined(call.table, &words[2..], how, usize::MAX)?
        .into_iter()
        .map(<[u8]>::to_vec)
        .collect();
    call.make_room(members.iter().map(Vec::len).sum())?;
    call.replace(words[1], members.len(), |call| insert(call, words[1], &members, event).map(drop))
}

fn count_common(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let count = at_least(words[1], 1, "numkeys should be greater than 0")?;
    let Some((keys, rest)) = words[2..].split_at_checked(count) else {
        return refuse("Number of keys can't be greater than number of args");
    };
    let most = limit(Options(rest))?;
    call.out.integer(combined(call.table, keys, SetOperation::Intersection, most)?.len());
    Ok(())
}

/// Parses the `LIMIT` option, which caps the count of common members.
pub(super) fn limit(mut options: Options<'_>) -> Result<usize, CommandError> {
    let mut most = 0;
    while options.take("limit") {
        most = at_least(options.value()?, 0, "LIMIT can't be negative")?;
    }
    options.end()?;
    Ok(if most == 0 { usize::MAX } else { most })
}
