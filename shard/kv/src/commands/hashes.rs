//! Hash commands, and helpers that the set commands share.

use pyralog_wire::resp;

use super::keys::Scan;
use super::strings::OVERFLOW;
use super::{Command, CommandResult, FIRST, grows, reads, writes};
use crate::arguments::{
    Args, CommandError, NOT_A_FLOAT, Options, check_names, decimal_sum, exceed, float, integer,
    magnitude, refuse,
};
use crate::limits::WORDS_MAX;
use crate::owner::CommandContext;
use crate::table::{CollectionType, Fields, Hashes};

pub(super) const COMMANDS: &[Command] = &[
    grows("hset", -4, FIRST, |call, words| set(call, words, "hset")),
    grows("hmset", -4, FIRST, |call, words| set(call, words, "hmset")),
    grows("hsetnx", 4, FIRST, set_new),
    reads("hget", 3, FIRST, get),
    reads("hmget", -3, FIRST, get_some),
    reads("hgetall", 2, FIRST, |call, words| get_all(call, words, true, true)),
    reads("hkeys", 2, FIRST, |call, words| get_all(call, words, true, false)),
    reads("hvals", 2, FIRST, |call, words| get_all(call, words, false, true)),
    writes("hdel", -3, FIRST, |call, words| remove::<Hashes>(call, words, (b'h', "hdel"))),
    reads("hlen", 2, FIRST, count::<Hashes>),
    reads("hexists", 3, FIRST, has::<Hashes>),
    reads("hstrlen", 3, FIRST, length),
    grows("hincrby", 4, FIRST, add),
    grows("hincrbyfloat", 4, FIRST, add_float),
    reads("hrandfield", -2, FIRST, |call, words| any::<Hashes>(call, words, "withvalues")),
    reads("hscan", -3, FIRST, |call, words| scan::<Hashes>(call, words, b"novalues")),
];

fn value<'c>(
    table: &'c mut crate::table::Table,
    words: Args<'_>,
) -> Result<Option<&'c [u8]>, CommandError> {
    Ok(table.view::<Hashes>(words[1])?.and_then(|hash| hash.get(words[2])))
}

/// Sets a field, and keeps its expiry.
fn store(
    call: &mut CommandContext<'_>,
    words: Args<'_>,
    event: &str,
    value: &[u8],
) -> CommandResult {
    check_names([&words[2]])?;
    call.table.change::<Hashes, _>(words[1], |hash, log| {
        hash.set(log, words[2], value, hash.expiry(words[2]).unwrap_or(0))
    })?;
    call.notify_key_event(b'h', event, words[1]);
    Ok(())
}

fn set(call: &mut CommandContext<'_>, words: Args<'_>, name: &str) -> CommandResult {
    let (pairs, []) = words[2..].as_chunks() else { return Err(CommandError::arity(name)) };
    check_names(pairs.iter().map(|[field, _]| field))?;
    let added = call.table.change::<Hashes, _>(words[1], |hash, log| {
        pairs.iter().filter(|[field, value]| hash.set(log, field, value, 0)).count()
    })?;
    call.notify_key_event(b'h', "hset", words[1]);
    if name == "hset" {
        call.out.integer(added);
    } else {
        call.out.ok();
    }
    Ok(())
}

fn set_new(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let is_new = value(call.table, words)?.is_none();
    if is_new {
        store(call, words, "hset", words[3])?;
    }
    call.out.integer(is_new);
    Ok(())
}

fn get(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    call.out.optional(value(call.table, words)?);
    Ok(())
}

fn length(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    call.out.integer(value(call.table, words)?.unwrap_or_default().len());
    Ok(())
}

fn get_some(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let hash = call.table.view::<Hashes>(words[1])?;
    call.out.list(words.len() - 2);
    for field in &words[2..] {
        call.out.optional(hash.and_then(|hash| hash.get(field)));
    }
    Ok(())
}

fn get_all(
    call: &mut CommandContext<'_>,
    words: Args<'_>,
    with_fields: bool,
    with_values: bool,
) -> CommandResult {
    let hash = call.table.view::<Hashes>(words[1])?;
    let len = hash.map_or(0, Fields::len);
    if with_fields && with_values {
        call.out.map(len);
    } else {
        call.out.list(len);
    }
    for (field, value) in hash.into_iter().flat_map(Fields::iter) {
        let parts = with_fields.then_some(field).into_iter().chain(with_values.then_some(value));
        parts.for_each(|part| call.out.bulk(part));
    }
    Ok(())
}

pub(super) fn remove<T: CollectionType<Of = Fields>>(
    call: &mut CommandContext<'_>,
    words: Args<'_>,
    (class, event): (u8, &str),
) -> CommandResult {
    let removed = call.table.change::<T, _>(words[1], |fields, log| {
        words[2..].iter().filter(|field| fields.remove(log, field)).count()
    })?;
    if removed > 0 {
        call.notify_key_event(class, event, words[1]);
    }
    call.out.integer(removed);
    Ok(())
}

pub(super) fn count<T: CollectionType<Of = Fields>>(
    call: &mut CommandContext<'_>,
    words: Args<'_>,
) -> CommandResult {
    call.out.integer(call.table.view::<T>(words[1])?.map_or(0, Fields::len));
    Ok(())
}

pub(super) fn has<T: CollectionType<Of = Fields>>(
    call: &mut CommandContext<'_>,
    words: Args<'_>,
) -> CommandResult {
    call.out.integer(call.table.view::<T>(words[1])?.is_some_and(|fields| fields.has(words[2])));
    Ok(())
}

fn add(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let by = integer(words[3])?;
    let old = value(call.table, words)?.map_or(Some(0), resp::integer);
    let sum = old
        .ok_or(CommandError::of("ERR hash value is not an integer"))?
        .checked_add(by)
        .ok_or(OVERFLOW)?;
    store(call, words, "hincrby", sum.to_string().as_bytes())?;
    call.out.integer(sum);
    Ok(())
}

fn add_float(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let by = float(words[3]).ok_or(NOT_A_FLOAT)?;
    if !by.is_finite() {
        return refuse("value is NaN or Infinity");
    }
    let old = value(call.table, words)?.map_or(Some(0.0), float);
    let sum = decimal_sum(old.ok_or(CommandError::of("ERR hash value is not a float"))?, by)?;
    store(call, words, "hincrbyfloat", sum.as_bytes())?;
    call.out.bulk(sum);
    Ok(())
}

/// Parses the optional count of a random sampling command. Also returns whether the flag `option` was given. That flag
/// adds the values to the reply.
pub(super) fn sample_size(
    words: Args<'_>,
    option: &str,
) -> Result<(Option<i64>, bool), CommandError> {
    let mut options = Options(&words[2..]);
    let count = options.value().ok().map(integer).transpose()?;
    let has_values = !option.is_empty() && options.take(option);
    options.end()?;
    if count.is_some_and(|count| count < 0 && magnitude(count) > WORDS_MAX) {
        return exceed(format_args!(
            "value is out of range: a negative count may request at most {WORDS_MAX} elements"
        ));
    }
    Ok((count, has_values))
}

/// Returns up to `count` distinct random indexes below `len`. For a negative count, the indexes may repeat.
pub(super) fn sample(random: &mut fastrand::Rng, len: usize, count: i64) -> Vec<usize> {
    if count < 0 && len > 0 {
        return (0..magnitude(count)).map(|_| random.usize(..len)).collect();
    }
    if magnitude(count) >= len {
        return (0..len).collect();
    }
    // Floyd's algorithm needs one random draw per sample.
    let mut chosen = indexmap::IndexSet::new();
    for highest in len - magnitude(count)..len {
        if !chosen.insert(random.usize(..=highest)) {
            chosen.insert(highest);
        }
    }
    chosen.into_iter().collect()
}

pub(super) fn any<T: CollectionType<Of = Fields>>(
    call: &mut CommandContext<'_>,
    words: Args<'_>,
    option: &str,
) -> CommandResult {
    let ((count, has_values), mut random) = (sample_size(words, option)?, call.table.random.fork());
    let fields = call.table.view::<T>(words[1])?;
    let numbers = sample(&mut random, fields.map_or(0, Fields::len), count.unwrap_or(1));
    match count {
        Some(_) => call.out.item_list(numbers.len(), has_values),
        None if numbers.is_empty() => call.out.null(),
        None => {}
    }
    for (field, value) in numbers.into_iter().filter_map(|number| Some(fields?.nth(number))) {
        if has_values {
            call.out.pair();
        }
        [field].into_iter().chain(has_values.then_some(value)).for_each(|part| call.out.bulk(part));
    }
    Ok(())
}

/// Handles `HSCAN` and `SSCAN`. `option` names the flag that omits the values, and is empty for a type without values.
pub(super) fn scan<T: CollectionType<Of = Fields>>(
    call: &mut CommandContext<'_>,
    words: Args<'_>,
    option: &[u8],
) -> CommandResult {
    let scan = Scan::read(&words[2..], option)?;
    let fields = call.table.view::<T>(words[1])?;
    let (step, has_values) =
        (scan.step(fields.map_or(0, Fields::len)), !scan.omits_values && !option.is_empty());
    call.out.list(2);
    call.out.bulk_display(step.start);
    let found =
        step.filter_map(|number| Some(fields?.nth(number))).filter(|(field, _)| scan.wants(field));
    let parts =
        found.flat_map(|(field, value)| [field].into_iter().chain(has_values.then_some(value)));
    call.out.bulks(parts.collect::<Vec<_>>().into_iter());
    Ok(())
}
