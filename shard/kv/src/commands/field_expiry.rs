//! The hash commands that take `FIELDS count field…`, most of which concern the expiry of single fields.

use super::keys::{Unit, deadline, invalid_time};
use super::{Command, CommandResult, FIRST, grows, reads, writes};
use crate::arguments::{
    Args, CommandError, Options, SYNTAX, at_least, check_names, integer, refuse,
};
use crate::owner::CommandContext;
use crate::table::{ElementJournal, FIELD_EXPIRY_MAX, Fields, Hashes};

pub(super) const COMMANDS: &[Command] = &[
    writes("hexpire", -6, FIRST, |call, words| expire(call, words, Unit::Seconds)),
    writes("hpexpire", -6, FIRST, |call, words| expire(call, words, Unit::Milliseconds)),
    writes("hexpireat", -6, FIRST, |call, words| expire(call, words, Unit::Second)),
    writes("hpexpireat", -6, FIRST, |call, words| expire(call, words, Unit::Millisecond)),
    reads("httl", -5, FIRST, |call, words| time_left(call, words, Unit::Seconds)),
    reads("hpttl", -5, FIRST, |call, words| time_left(call, words, Unit::Milliseconds)),
    reads("hexpiretime", -5, FIRST, |call, words| time_left(call, words, Unit::Second)),
    reads("hpexpiretime", -5, FIRST, |call, words| time_left(call, words, Unit::Millisecond)),
    writes("hpersist", -5, FIRST, persist),
    writes("hgetdel", -5, FIRST, |call, words| call.atomically(words, get_and_delete)),
    writes("hgetex", -5, FIRST, |call, words| call.atomically(words, get_and_expire)),
    grows("hsetex", -6, FIRST, set),
];

/// The reply for a field that does not exist.
const MISSING: i8 = -2;

/// Parses `FIELDS count`, and returns the `count` groups of `width` words that follow.
fn fields(mut options: Options<'_>, width: usize) -> Result<Args<'_>, CommandError> {
    if !options.take("fields") {
        return refuse("Mandatory argument FIELDS is missing or not at the right position");
    }
    let count = at_least(options.value()?, 1, "Parameter `numFields` should be greater than 0")?;
    if count.checked_mul(width) != Some(options.0.len()) {
        return refuse("The `numfields` parameter must match the number of arguments");
    }
    Ok(options.0)
}

/// Parses the expiry time of a field. Unlike for a key, a time of zero is valid, and deletes the field.
fn field_deadline(
    call: &CommandContext<'_>,
    word: &[u8],
    unit: Unit,
    command: &[u8],
) -> Result<u64, CommandError> {
    let time = integer(word)?;
    if time < 0 {
        return refuse("invalid expire time, must be >= 0");
    }
    let time = deadline(call, time, unit, command)?.unsigned_abs();
    if time > FIELD_EXPIRY_MAX {
        return Err(invalid_time(command));
    }
    Ok(time)
}

fn set_expiry(hash: &mut Fields, log: &mut ElementJournal<'_>, name: &[u8], expiry: u64) {
    if let Some(value) = hash.get(name).map(<[u8]>::to_vec) {
        hash.set(log, name, &value, expiry);
    }
}

/// Gives each field for which `applies` accepts the current expiry time the new time, or deletes the field if that time
/// has passed. Returns Redis's code for each field: 0 if it was skipped, 1 if it was updated, and 2 if it was deleted.
fn expire_where(
    call: &mut CommandContext<'_>,
    (key, names): (&[u8], Args<'_>),
    time: Option<u64>,
    applies: impl Fn(u64) -> bool,
) -> Result<Vec<i8>, CommandError> {
    let has_passed = time.is_some_and(|time| time <= call.table.now());
    let codes: Vec<_> = call.table.change::<Hashes, _>(key, |hash, log| {
        let code = |name: &&[u8]| match hash.expiry(name) {
            None => MISSING,
            Some(old) if !applies(old) => 0,
            Some(_) if has_passed => 2 * i8::from(hash.remove(log, name)),
            Some(_) => {
                set_expiry(hash, log, name, time.unwrap_or(0));
                1
            }
        };
        names.iter().map(code).collect()
    })?;
    if codes.iter().any(|code| *code > 0) {
        let event = if has_passed { "hdel" } else { time.map_or("hpersist", |_| "hexpire") };
        call.notify_key_event(b'h', event, key);
    }
    Ok(codes)
}

fn expire(call: &mut CommandContext<'_>, words: Args<'_>, unit: Unit) -> CommandResult {
    call.table.view::<Hashes>(words[1])?;
    let (new, mut options) =
        (field_deadline(call, words[2], unit, words[0])?, Options(&words[3..]));
    let condition = ["nx", "xx", "gt", "lt"].into_iter().find(|name| options.take(name));
    let applies = |old: u64| match condition {
        Some("nx") => old == 0,
        Some("xx") => old > 0,
        Some("gt") => old > 0 && new > old,
        Some(_) => old == 0 || new < old,
        None => true,
    };
    let codes = expire_where(call, (words[1], fields(options, 1)?), Some(new), applies)?;
    call.out.list(codes.len());
    for code in codes {
        call.out.integer(code);
    }
    Ok(())
}

fn persist(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let names = fields(Options(&words[2..]), 1)?;
    let codes = expire_where(call, (words[1], names), None, |old| old > 0)?;
    call.out.list(codes.len());
    for code in codes {
        call.out.integer(if code == 0 { -1 } else { code });
    }
    Ok(())
}

fn time_left(call: &mut CommandContext<'_>, words: Args<'_>, unit: Unit) -> CommandResult {
    let (names, (ms, from)) = (fields(Options(&words[2..]), 1)?, unit.scale(call));
    let hash = call.table.view::<Hashes>(words[1])?;
    call.out.list(names.len());
    for name in names {
        call.out.integer(match hash.and_then(|hash| hash.expiry(name)) {
            None => MISSING.into(),
            Some(0) => -1,
            Some(expiry) => (expiry.cast_signed() - from + ms - 1) / ms,
        });
    }
    Ok(())
}

fn get_and_delete(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let names = fields(Options(&words[2..]), 1)?;
    call.out.list(names.len());
    let removed = call.table.change::<Hashes, _>(words[1], |hash, log| {
        let remove = |name: &&&[u8]| {
            call.out.optional(hash.get(name));
            hash.remove(log, name)
        };
        names.iter().filter(remove).count()
    })?;
    if removed > 0 {
        call.notify_key_event(b'h', "hdel", words[1]);
    }
    Ok(())
}

/// Parses the option `EX`, `PX`, `EXAT` or `PXAT` with its time, unless `FIELDS` is next.
fn time_option(
    call: &CommandContext<'_>,
    options: &mut Options<'_>,
    command: &[u8],
) -> Result<Option<u64>, CommandError> {
    match options.0 {
        [name, ..] if name.eq_ignore_ascii_case(b"fields") => Ok(None),
        _ => {
            let unit = Unit::of_option(&options.name().ok_or(SYNTAX)?)?;
            field_deadline(call, options.value()?, unit, command).map(Some)
        }
    }
}

fn get_and_expire(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let mut options = Options(&words[2..]);
    let persists = options.take("persist");
    let time = if persists { None } else { time_option(call, &mut options, words[0])? };
    let (names, hash) = (fields(options, 1)?, call.table.view::<Hashes>(words[1])?);
    call.out.list(names.len());
    for name in names {
        call.out.optional(hash.and_then(|hash| hash.get(name)));
    }
    expire_where(call, (words[1], names), time, |old| time.is_some() || persists && old > 0)
        .map(drop)
}

/// Executes `HSETEX key [FNX | FXX] [KEEPTTL | EX seconds | …] FIELDS count field value…`.
fn set(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (key, mut options) = (words[1], Options(&words[2..]));
    let condition =
        |options: &mut Options<'_>| ["fnx", "fxx"].into_iter().position(|it| options.take(it));
    let (first, keeps) = (condition(&mut options), options.take("keepttl"));
    let time = if keeps { None } else { time_option(call, &mut options, words[0])? };
    let must_exist = first.or_else(|| condition(&mut options)).map(|it| it == 1);
    let pairs = fields(options, 2)?.as_chunks().0;
    let names: Vec<_> = pairs.iter().map(|[name, _]| *name).collect();
    check_names(&names)?;
    let is_set = call.table.change::<Hashes, _>(key, |hash, log| {
        let is_set = must_exist.is_none_or(|must| names.iter().all(|it| hash.has(it) == must));
        for [name, value] in pairs.iter().filter(|_| is_set) {
            let kept = hash.expiry(name).filter(|_| keeps);
            hash.set(log, name, value, time.or(kept).unwrap_or(0));
        }
        is_set
    })?;
    if is_set {
        call.notify_key_event(b'h', "hset", key);
        match time {
            Some(time) if time > call.table.now() => call.notify_key_event(b'h', "hexpire", key),
            Some(_) => drop(expire_where(call, (key, &names), time, |_| true)?),
            None => {}
        }
    }
    call.out.integer(is_set);
    Ok(())
}
