//! Streams: adding, trimming and reading entries.

mod describe;
mod groups;

use std::ops::RangeInclusive;

use pyralog_wire::resp::write_command;

use super::{Command, CommandResult, CommandRouting, FIRST, Keys, grows, reads, writes};
use crate::arguments::{
    Args, CommandError, NO_KEY, Options, SYNTAX, check_value, integer, magnitude, refuse,
};
use crate::owner::CommandContext;
use crate::reply::ReplyWriter;
use crate::table::stream::{Counts, Id, Stream};
use crate::table::{CollectionType as _, ElementJournal, Streams};

const KEY_AFTER_SUBCOMMAND: Keys = Keys::At(2, 2, 1);
const INVALID_STREAM_ID: CommandError =
    CommandError::of("ERR Invalid stream ID specified as stream command argument");

pub(super) const COMMANDS: &[Command] = &[
    grows("xadd", -5, FIRST, add),
    reads("xlen", 2, FIRST, length),
    reads("xrange", -4, FIRST, |call, words| range(call, words, false)),
    reads("xrevrange", -4, FIRST, |call, words| range(call, words, true)),
    writes("xdel", -3, FIRST, delete),
    writes("xtrim", -4, FIRST, trim),
    writes("xsetid", -3, FIRST, set_last),
    reads("xread", -4, Keys::Streams, read).with_routing(CommandRouting::Blocking),
    writes("xreadgroup", -7, Keys::Streams, |call, words| call.atomically(words, groups::read))
        .with_routing(CommandRouting::Blocking),
    writes("xgroup", -2, KEY_AFTER_SUBCOMMAND, groups::manage),
    writes("xack", -4, FIRST, groups::acknowledge),
    writes("xclaim", -6, FIRST, |call, words| call.atomically(words, groups::claim)),
    writes("xautoclaim", -6, FIRST, |call, words| call.atomically(words, groups::claim_idle)),
    reads("xpending", -3, FIRST, describe::pending),
    reads("xinfo", -2, KEY_AFTER_SUBCOMMAND, describe::info),
];

fn number(text: &str) -> Result<u64, CommandError> {
    text.parse().ok().filter(|_| !text.starts_with('+')).ok_or(INVALID_STREAM_ID)
}

/// Parses an entry id. `missing` is the sequence number to use if the id has only milliseconds.
fn id_or(word: &[u8], missing: u64) -> Result<Id, CommandError> {
    let text = str::from_utf8(word).or(Err(INVALID_STREAM_ID))?;
    match text.split_once('-') {
        Some((ms, rest)) => Ok(Id::new(number(ms)?, number(rest)?)),
        None => Ok(Id::new(number(text)?, missing)),
    }
}

fn id(word: &[u8]) -> Result<Id, CommandError> {
    id_or(word, 0)
}

/// Parses the first or last id of a range. Also accepts `-`, `+`, and the prefix `(` for an exclusive bound.
fn bound(word: &[u8], is_last: bool) -> Result<Id, CommandError> {
    let missing = if is_last { u64::MAX } else { 0 };
    let open = match word {
        b"-" => return Ok(Id(0)),
        b"+" => return Ok(Id::MAX),
        [b'(', open @ ..] => id_or(open, missing)?.0,
        _ => return id_or(word, missing),
    };
    let (next, which) =
        if is_last { (open.checked_sub(1), "end") } else { (open.checked_add(1), "start") };
    next.map(Id).ok_or_else(|| {
        CommandError::with_err_code(format_args!("invalid {which} ID for the interval"))
    })
}

/// Returns the ids from `first` to `last`, or `None` if `first > last`, because `BTreeMap::range` panics on such a
/// range.
fn between(first: Id, last: Id) -> Option<RangeInclusive<Id>> {
    (first <= last).then_some(first..=last)
}

/// Returns the range of all ids greater than `id`.
fn ids_after(id: Id) -> Option<RangeInclusive<Id>> {
    id.0.checked_add(1).map(|next| Id(next)..=Id::MAX)
}

fn entries(
    stream: &Stream,
    ids: Option<RangeInclusive<Id>>,
) -> impl DoubleEndedIterator<Item = (Id, Option<&[u8]>)> {
    let found = ids.into_iter().flat_map(|ids| stream.entries().range(ids));
    found.map(|(id, packed)| (*id, Some(&**packed)))
}

/// Writes an entry to the reply. A deleted entry has null in place of its fields.
fn reply_entry(out: &mut ReplyWriter, (id, packed): (Id, Option<&[u8]>)) {
    out.list(2);
    out.bulk_display(id);
    match packed {
        Some(packed) => out.raw(packed),
        None => out.null_list(),
    }
}

fn reply<'s>(out: &mut ReplyWriter, entries: impl Iterator<Item = (Id, Option<&'s [u8]>)>) {
    let entries: Vec<_> = entries.collect();
    out.list(entries.len());
    for entry in entries {
        reply_entry(out, entry);
    }
}

/// The trimming options, which select the oldest entries to remove.
#[derive(Default)]
struct Trim {
    len_max: Option<usize>,
    id_min: Option<Id>,
    /// Whether `~` (approximate trimming) was given. Entries are then removed in batches, so most additions remove no
    /// entry.
    is_approximate: bool,
    limit: Option<usize>,
}

impl Trim {
    /// Consumes the next option if it is a trimming option. Returns whether it was.
    fn take(&mut self, options: &mut Options<'_>) -> Result<bool, CommandError> {
        let positive = |word, name| {
            usize::try_from(integer(word)?)
                .or_else(|_| refuse(format_args!("The {name} argument must be >= 0.")))
        };
        if options.take("limit") {
            self.limit = Some(positive(options.value()?, "LIMIT")?);
            return Ok(true);
        }
        let is_by_len = options.take("maxlen");
        if !is_by_len && !options.take("minid") {
            return Ok(false);
        }
        if self.is_wanted() {
            return refuse(
                "syntax error, MAXLEN and MINID options at the same time are not compatible",
            );
        }
        self.is_approximate = !options.take("=") && options.take("~");
        if is_by_len {
            self.len_max = Some(positive(options.value()?, "MAXLEN")?);
        } else {
            self.id_min = Some(id(options.value()?)?);
        }
        Ok(true)
    }

    fn is_wanted(&self) -> bool {
        self.len_max.is_some() || self.id_min.is_some()
    }

    fn check(&self) -> CommandResult {
        match self.limit {
            Some(_) if !self.is_wanted() => {
                refuse("syntax error, LIMIT cannot be used without specifying a trimming strategy")
            }
            Some(_) if !self.is_approximate => {
                refuse("syntax error, LIMIT cannot be used without the special ~ option")
            }
            _ => Ok(()),
        }
    }

    /// Trims the stream, and returns the number of removed entries.
    fn apply(&self, stream: &mut Stream, log: &mut ElementJournal<'_>, run: usize) -> usize {
        let (ids, len) = (stream.entries().keys().copied(), stream.entries().len());
        let most = match self.limit {
            None if self.is_approximate => run.saturating_mul(100),
            None | Some(0) => usize::MAX,
            Some(limit) => limit,
        };
        let mut count = match (self.len_max, self.id_min) {
            (Some(len_max), _) => len.saturating_sub(len_max).min(most),
            (_, id_min) => ids.clone().take(most).take_while(|id| Some(*id) < id_min).count(),
        };
        if self.is_approximate && count < len {
            count -= count % run;
        }
        for id in ids.take(count).collect::<Vec<_>>() {
            stream.remove(log, id);
        }
        count
    }
}

/// Returns the id of a new entry, given the id argument of `XADD`.
fn next_id(word: &[u8], last: Id, now: u64) -> Result<Id, CommandError> {
    let following = last.0.checked_add(1).map(Id);
    let id = match word {
        b"*" => Id::new(now, 0).max(following.unwrap_or(last)),
        [ms @ .., b'-', b'*'] if !ms.contains(&b'-') => {
            let (first, end) = (id(ms)?, id_or(ms, u64::MAX)?);
            first.max(following.unwrap_or(last).min(end))
        }
        _ => id(word)?,
    };
    match following {
        _ if id == Id(0) => refuse("The ID specified in XADD must be greater than 0-0"),
        None => refuse("The stream has exhausted the last possible ID, unable to add more items"),
        _ if id <= last => {
            refuse("The ID specified in XADD is equal or smaller than the target stream top item")
        }
        _ => Ok(id),
    }
}

fn add(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (key, mut options, mut trim, mut creates) =
        (words[1], Options(&words[2..]), Trim::default(), true);
    loop {
        if options.take("nomkstream") {
            creates = false;
        } else if !trim.take(&mut options)? {
            break;
        }
    }
    trim.check()?;
    let [wanted, fields @ ..] = options.0 else { return Err(CommandError::arity("xadd")) };
    let (now, last) =
        (call.table.now(), call.table.view::<Streams>(key)?.map(|it| it.counts().last));
    let id = next_id(wanted, last.unwrap_or_default(), now)?;
    if fields.is_empty() || fields.len() % 2 == 1 {
        return Err(CommandError::arity("xadd"));
    }
    if last.is_none() && !creates {
        call.out.null();
        return Ok(());
    }
    let mut packed = Vec::new();
    write_command(&mut packed, fields);
    check_value(packed.len())?;
    let run = call.settings.stream_run;
    let trimmed = call.table.change::<Streams, _>(key, |stream, log| {
        stream.add(log, id, fields, packed);
        trim.apply(stream, log, run)
    })?;
    call.notify_key_event(b't', "xadd", key);
    if trimmed > 0 {
        call.notify_key_event(b't', "xtrim", key);
    }
    call.out.bulk_display(id);
    Ok(())
}

fn trim(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (mut options, mut trim, run) =
        (Options(&words[2..]), Trim::default(), call.settings.stream_run);
    while trim.take(&mut options)? {}
    options.end()?;
    trim.check()?;
    let trimmed =
        call.table.change::<Streams, _>(words[1], |stream, log| trim.apply(stream, log, run))?;
    if trimmed > 0 {
        call.notify_key_event(b't', "xtrim", words[1]);
    }
    call.out.integer(trimmed);
    Ok(())
}

fn length(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    call.out.integer(call.table.view::<Streams>(words[1])?.map_or(0, |it| it.entries().len()));
    Ok(())
}

fn range(call: &mut CommandContext<'_>, words: Args<'_>, from_end: bool) -> CommandResult {
    let (first, last) = if from_end { (words[3], words[2]) } else { (words[2], words[3]) };
    let (ids, mut options) =
        (between(bound(first, false)?, bound(last, true)?), Options(&words[4..]));
    let count = if options.take("count") {
        magnitude(integer(options.value()?)?.max(0))
    } else {
        usize::MAX
    };
    options.end()?;
    match call.table.view::<Streams>(words[1])? {
        None => call.out.list(0),
        Some(_) if count == 0 => call.out.null_list(),
        Some(stream) if from_end => reply(call.out, entries(stream, ids).rev().take(count)),
        Some(stream) => reply(call.out, entries(stream, ids).take(count)),
    }
    Ok(())
}

fn ids(words: Args<'_>) -> Result<Vec<Id>, CommandError> {
    words.iter().map(|word| id(word)).collect()
}

fn delete(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let mut ids = ids(&words[2..])?;
    call.table.change::<Streams, _>(words[1], |stream, log| {
        ids.retain(|id| stream.remove(log, *id));
        let counts = stream.counts();
        if let Some(last_deleted) = ids.iter().copied().max().filter(|id| *id > counts.last_deleted)
        {
            stream.set_counts(log, Counts { last_deleted, ..counts });
        }
    })?;
    if !ids.is_empty() {
        call.notify_key_event(b't', "xdel", words[1]);
    }
    call.out.integer(ids.len());
    Ok(())
}

fn set_last(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let smaller =
        |than: &str| refuse(format_args!("The ID specified in XSETID is smaller than {than}"));
    let (last, mut options, mut added, mut deleted) =
        (id(words[2])?, Options(&words[3..]), None, None);
    while let Some(name) = options.name() {
        match &*name {
            b"entriesadded" => {
                added = Some(
                    u64::try_from(integer(options.value()?)?)
                        .or(refuse("entries_added must be positive"))?,
                );
            }
            b"maxdeletedid" => deleted = Some(id(options.value()?)?).filter(|id| *id > Id(0)),
            _ => return Err(SYNTAX),
        }
    }
    if Some(last) < deleted {
        return smaller("the provided max_deleted_entry_id");
    }
    let stream = call.table.view::<Streams>(words[1])?.ok_or(NO_KEY)?;
    let old = stream.counts();
    if last < old.last_deleted {
        return smaller("current max_deleted_entry_id");
    }
    if Some(&last) < stream.entries().keys().next_back() {
        return smaller("the target stream top item");
    }
    if added.is_some_and(|added| added < stream.entries().len() as u64) {
        return refuse(
            "The entries_added specified in XSETID is smaller than the target stream length",
        );
    }
    let counts = Counts {
        last,
        last_deleted: deleted.unwrap_or(old.last_deleted),
        added: added.unwrap_or(old.added),
    };
    call.table.change::<Streams, _>(words[1], |stream, log| stream.set_counts(log, counts))?;
    call.notify_key_event(b't', "xsetid", words[1]);
    call.out.ok();
    Ok(())
}

/// The parsed arguments of `XREAD` or `XREADGROUP`.
struct StreamReadOptions<'w> {
    count: usize,
    wait_ms: Option<u64>,
    /// The names of the consumer group and the consumer.
    member: Option<(&'w [u8], &'w [u8])>,
    needs_acknowledgement: bool,
    keys: Args<'w>,
    ids: Args<'w>,
}

impl<'w> StreamReadOptions<'w> {
    fn read(words: Args<'w>, is_in_group: bool) -> Result<Self, CommandError> {
        let (mut options, mut count, mut wait_ms) = (Options(&words[1..]), usize::MAX, None);
        let (mut member, mut needs_acknowledgement) = (None, true);
        loop {
            match &*options.name().ok_or(SYNTAX)? {
                b"streams" if !options.0.is_empty() => break,
                b"count" => {
                    count = usize::try_from(integer(options.value()?)?)
                        .ok()
                        .filter(|it| *it > 0)
                        .unwrap_or(usize::MAX);
                }
                b"block" => {
                    let ms = integer(options.value()?)
                        .or(refuse("timeout is not an integer or out of range"))?;
                    wait_ms = Some(u64::try_from(ms).or(refuse("timeout is negative"))?);
                }
                b"group" if is_in_group => member = Some((options.value()?, options.value()?)),
                b"noack" if is_in_group => needs_acknowledgement = false,
                b"group" | b"noack" => {
                    return refuse(
                        "The GROUP and NOACK options are only supported by XREADGROUP. You called XREAD instead.",
                    );
                }
                _ => return Err(SYNTAX),
            }
        }
        let (keys, ids) = options.0.split_at(options.0.len() / 2);
        if keys.len() != ids.len() {
            let (name, newest) = if is_in_group { ("xreadgroup", '>') } else { ("xread", '$') };
            return refuse(format_args!(
                "Unbalanced '{name}' list of streams: for each stream key an ID or '{newest}' must be specified."
            ));
        }
        Ok(Self { count, wait_ms, member, needs_acknowledgement, keys, ids })
    }
}

/// The reply to `XREAD` or `XREADGROUP` while it is built: the encoded entries per stream, and the number of streams.
struct StreamReadReply(ReplyWriter, usize);

impl StreamReadReply {
    fn add<'s>(&mut self, key: &[u8], entries: impl Iterator<Item = (Id, Option<&'s [u8]>)>) {
        if !self.0.is_resp3 {
            self.0.list(2);
        }
        self.0.bulk(key);
        reply(&mut self.0, entries);
        self.1 += 1;
    }

    fn reply(&self, out: &mut ReplyWriter) {
        match self.1 {
            0 => out.null_list(),
            streams if out.is_resp3 => out.map(streams),
            streams => out.list(streams),
        }
        out.raw(&self.0.bytes);
    }
}

fn read(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let StreamReadOptions { count, wait_ms, keys, ids, .. } =
        StreamReadOptions::read(words, false)?;
    let (mut found, mut seen) = (StreamReadReply(call.out.empty_like(), 0), Vec::new());
    for (key, word) in keys.iter().zip(ids) {
        let stream = call.table.view::<Streams>(key)?;
        let last = stream.map_or(Id(0), |stream| stream.counts().last);
        let after = match *word {
            b"$" => last,
            b"+" => stream
                .and_then(|it| it.entries().keys().next_back())
                .map_or(last, |newest| Id(newest.0 - 1)),
            b">" => {
                return refuse(
                    "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
                );
            }
            word => id(word)?,
        };
        let mut new = stream
            .into_iter()
            .flat_map(|stream| entries(stream, ids_after(after)))
            .take(count)
            .peekable();
        if new.peek().is_some() {
            found.add(key, new);
        }
        seen.push(after.to_string());
    }
    if let (0, Some(ms)) = (found.1, wait_ms) {
        call.wait(keys, Some(Streams::NAME), ms);
        // Retry the blocked command with the resolved ids, because `$` means the id that was last in the stream when
        // the command first blocked.
        let fixed = words[..words.len() - ids.len()]
            .iter()
            .copied()
            .chain(seen.iter().map(String::as_bytes));
        call.wait_as(&fixed.collect::<Vec<_>>());
    }
    found.reply(call.out);
    Ok(())
}
