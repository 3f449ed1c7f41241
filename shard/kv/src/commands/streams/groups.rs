//! Consumer groups, which distribute the entries of a stream among their consumers.

use std::rc::Rc;

use super::{StreamReadOptions, StreamReadReply, bound, entries, id, ids, ids_after, reply};
use crate::arguments::{
    Args, CommandError, Options, SYNTAX, at_least, exceed, integer, lower, printable_argument,
    refuse,
};
use crate::commands::{CommandResult, fitting, reply_room};
use crate::limits::KEY_BYTES_MAX;
use crate::owner::CommandContext;
use crate::table::stream::{Group, Id, Pending, Stream};
use crate::table::{Streams, Table};

/// The names of a consumer group and one of its consumers.
type Member<'w> = (&'w [u8], &'w [u8]);

/// Returns the stream at `key` and its consumer group `group`. `more` is appended to the error message.
pub(super) fn find<'t>(
    table: &'t mut Table,
    key: &[u8],
    group: &[u8],
    more: &str,
) -> Result<(&'t Stream, &'t Group), CommandError> {
    let found =
        table.view::<Streams>(key)?.and_then(|stream| Some((stream, stream.groups().get(group)?)));
    found.ok_or_else(|| {
        let (key, group) = (printable_argument(key), printable_argument(group));
        CommandError::coded(format!(
            "NOGROUP No such key '{key}' or consumer group '{group}'{more}"
        ))
    })
}

pub(super) fn no_group(key: &[u8], group: &[u8]) -> CommandError {
    let (key, group) = (printable_argument(key), printable_argument(group));
    CommandError::coded(format!("NOGROUP No such consumer group '{group}' for key name '{key}'"))
}

fn check((group, consumer): Member<'_>) -> CommandResult {
    if group.len() + consumer.len() > KEY_BYTES_MAX {
        return exceed(format_args!(
            "the names of a group and a consumer must not exceed {KEY_BYTES_MAX} bytes in total"
        ));
    }
    Ok(())
}

/// Returns whether any entry at or after `from` may have been deleted.
fn has_gaps(stream: &Stream, from: Id) -> bool {
    let deleted = stream.counts().last_deleted;
    stream.entries().keys().next().is_some_and(|first| deleted >= from.max(*first))
}

/// Returns the number of entries added up to and including `id`. Returns `None` if the entries would have to be
/// counted.
fn added_up_to(stream: &Stream, id: Id) -> Option<u64> {
    let counts = stream.counts();
    let first = stream.entries().keys().next().copied();
    if counts.added == 0 || id == counts.last || first.is_none() && id < counts.last {
        return Some(counts.added);
    }
    let first = first.filter(|first| id <= *first && counts.last_deleted < *first)?;
    Some(counts.added.saturating_sub(stream.entries().len() as u64) + u64::from(id == first))
}

/// Returns the number of entries not yet delivered to a consumer group, if it is known.
pub(super) fn lag(stream: &Stream, group: &Group) -> Option<u64> {
    let is_behind_all = stream.entries().keys().next().is_none_or(|first| group.last < *first);
    let counted = group.read.filter(|_| !is_behind_all && !has_gaps(stream, group.last));
    let read = counted.or_else(|| added_up_to(stream, group.last));
    read.map(|read| stream.counts().added.saturating_sub(read))
}

/// Updates a consumer's state after it has made a request, and creates the consumer if necessary. Returns whether it
/// was created.
fn register_consumer(
    call: &mut CommandContext<'_>,
    key: &[u8],
    member: Member<'_>,
    has_got: bool,
) -> Result<bool, CommandError> {
    check(member)?;
    if call.check_room().is_err()
        && !find(call.table, key, member.0, "")?.1.consumers.contains_key(member.1)
    {
        call.check_room()?;
    }
    let now = call.table.now();
    let is_new = call.table.change::<Streams, _>(key, |stream, log| {
        stream.touch_consumer(log, member, now, has_got)
    })?;
    if is_new {
        call.notify_key_event(b't', "xgroup-createconsumer", key);
    }
    Ok(is_new)
}

pub(super) fn manage(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let name = lower(words[1]);
    let (key, group, rest) = match (&*name, words) {
        (b"create" | b"setid", [_, _, key, group, rest @ ..]) if !rest.is_empty() => {
            (key, group, rest)
        }
        (b"destroy", [_, _, key, group]) => (key, group, &[][..]),
        (b"createconsumer" | b"delconsumer", [_, _, key, group, _]) => (key, group, &words[4..]),
        _ => return Err(CommandError::subcommand(words)),
    };
    let stream = call.table.view::<Streams>(key)?;
    let creates_stream =
        &*name == b"create" && rest.iter().any(|word| *lower(word) == *b"mkstream");
    if stream.is_none() && !creates_stream {
        return refuse(
            "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.",
        );
    }
    match (&*name, stream.is_some_and(|stream| stream.groups().contains_key(*group))) {
        (b"create", true) => {
            return Err(CommandError::of("BUSYGROUP Consumer Group name already exists"));
        }
        (b"create", false) => {
            call.check_room()?;
            set_last_delivered_id(call, (key, group), rest, "xgroup-create")?;
        }
        (b"destroy", was_there) => {
            if call
                .table
                .change::<Streams, _>(key, |stream, log| stream.remove_group(log, group))?
            {
                call.notify_key_event(b't', "xgroup-destroy", key);
            }
            call.out.integer(was_there);
        }
        (_, false) => return Err(no_group(key, group)),
        (b"setid", _) => set_last_delivered_id(call, (key, group), rest, "xgroup-setid")?,
        (b"createconsumer", _) => {
            let is_new = register_consumer(call, key, (group, rest[0]), false)?;
            call.out.integer(is_new);
        }
        _ => {
            let pending = call.table.change::<Streams, _>(key, |stream, log| {
                stream.remove_consumer(log, (group, rest[0]))
            })?;
            if pending.is_some() {
                call.notify_key_event(b't', "xgroup-delconsumer", key);
            }
            call.out.integer(pending.unwrap_or(0));
        }
    }
    Ok(())
}

/// Sets the last delivered id of a consumer group to the id in `words[0]`, so that delivery continues after it.
fn set_last_delivered_id(
    call: &mut CommandContext<'_>,
    (key, group): (&[u8], &[u8]),
    words: Args<'_>,
    event: &str,
) -> CommandResult {
    let (mut options, mut read) = (Options(&words[1..]), None);
    while let Some(name) = options.name() {
        match &*name {
            b"mkstream" => {}
            b"entriesread" => match integer(options.value()?)? {
                ..-1 => return refuse("value for ENTRIESREAD must be positive or -1"),
                count => read = u64::try_from(count).ok(),
            },
            _ => return Err(SYNTAX),
        }
    }
    let last = (words[0] != b"$").then(|| bound(words[0], false)).transpose()?;
    check((group, &[]))?;
    call.make_room(group.len())?;
    call.table.change::<Streams, _>(key, |stream, log| {
        let counts = stream.counts();
        stream.set_counts(log, counts); // Persists the counts if the stream is new.
        stream.set_group_progress(log, group, last.unwrap_or(counts.last), read);
    })?;
    call.notify_key_event(b't', event, key);
    call.out.ok();
    Ok(())
}

pub(super) fn read(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let reading = StreamReadOptions::read(words, true)?;
    let member =
        reading.member.ok_or(CommandError::of("ERR Missing GROUP option for XREADGROUP"))?;
    let mut histories = Vec::new();
    for (key, word) in reading.keys.iter().zip(reading.ids) {
        find(call.table, key, member.0, " in XREADGROUP with GROUP option")?;
        histories.push(match *word {
            b">" => None,
            b"$" | b"+" => {
                return refuse(format_args!(
                    "The {} ID is meaningless in the context of XREADGROUP: use > for new entries",
                    printable_argument(word)
                ));
            }
            word => Some(id(word)?),
        });
    }
    let mut found = StreamReadReply(call.out.empty_like(), 0);
    for (key, history) in reading.keys.iter().zip(histories) {
        register_consumer(call, key, member, false)?;
        let (stream, group) = find(call.table, key, member.0, "")?;
        let chosen: Vec<_> = match history {
            None => entries(stream, ids_after(group.last)).take(reading.count).collect(),
            Some(after) => {
                let own = ids_after(after)
                    .into_iter()
                    .flat_map(|ids| group.consumers[member.1].pending.range(ids));
                own.take(reading.count)
                    .map(|id| (*id, stream.entries().get(id).map(|it| &**it)))
                    .collect()
            }
        };
        // The reply must have room for the delivered entries in addition to the entries that it already contains.
        let parts = chosen.iter().map(|(_, packed)| packed.unwrap_or_default());
        let chosen =
            &chosen[..fitting(reply_room(call.out), [&found.0.bytes[..]].into_iter().chain(parts))
                .saturating_sub(1)];
        if history.is_some() || !chosen.is_empty() {
            found.add(key, chosen.iter().copied());
        }
        let ids: Vec<_> =
            chosen.iter().filter(|(_, packed)| packed.is_some()).map(|(id, _)| *id).collect();
        deliver(
            call,
            (key, member),
            &ids,
            history.is_none().then_some(reading.needs_acknowledgement),
        )?;
    }
    if let (0, Some(ms)) = (found.1, reading.wait_ms) {
        call.wait(reading.keys, None, ms);
    }
    found.reply(call.out);
    Ok(())
}

/// Records the delivery of entries to a consumer. `are_pending` is `None` for a redelivery. For a first delivery, it
/// specifies whether the entries become pending.
fn deliver(
    call: &mut CommandContext<'_>,
    (key, member): (&[u8], Member<'_>),
    ids: &[Id],
    are_pending: Option<bool>,
) -> CommandResult {
    let Some(last) = ids.last() else { return Ok(()) };
    let (time, consumer) = (call.table.now(), Rc::<[u8]>::from(member.1));
    call.table.change::<Streams, _>(key, |stream, log| {
        let Group { last: mut before, mut read, .. } = stream.groups()[member.0];
        for id in ids {
            let earlier =
                stream.groups()[member.0].pending.get(id).filter(|_| are_pending.is_none());
            let deliveries = earlier.map_or(1, |pending| pending.deliveries.saturating_add(1));
            if are_pending != Some(false) {
                stream.assign(
                    log,
                    member.0,
                    *id,
                    Pending { consumer: Rc::clone(&consumer), time, deliveries },
                );
            }
            let counts_on =
                Some(&before) >= stream.entries().keys().next() && !has_gaps(stream, before);
            read = read
                .filter(|_| counts_on)
                .map(|read| read.saturating_add(1))
                .or_else(|| added_up_to(stream, *id));
            before = *id;
        }
        if are_pending.is_some() {
            stream.set_group_progress(log, member.0, *last, read);
            stream.touch_consumer(log, member, time, true);
        }
    })?;
    Ok(())
}

pub(super) fn acknowledge(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let ids = ids(&words[3..])?;
    call.out.integer(call.table.change::<Streams, _>(words[1], |stream, log| {
        ids.into_iter().filter(|id| stream.acknowledge(log, words[2], *id)).count()
    })?);
    Ok(())
}

/// The options of `XCLAIM` and `XAUTOCLAIM`, which transfer pending entries to another consumer.
struct Claim {
    idle_min: u64,
    time: u64,
    deliveries: Option<u64>,
    /// Whether to also claim entries that are not pending for any consumer (`FORCE`).
    is_forced: bool,
    only_ids: bool,
}

impl Claim {
    fn new(
        call: &mut CommandContext<'_>,
        words: Args<'_>,
        name: &str,
    ) -> Result<Self, CommandError> {
        let idle = integer(words[4])
            .or_else(|_| refuse(format_args!("Invalid min-idle-time argument for {name}")))?;
        let (idle_min, time) = (idle.max(0).unsigned_abs(), call.table.now());
        Ok(Self { idle_min, time, deliveries: None, is_forced: false, only_ids: false })
    }

    /// Tries to claim `ids` in order, and stops once `most` entries have been claimed or found to be deleted. Returns
    /// the claimed ids, the deleted ids and the number of ids tried.
    fn apply(
        &self,
        call: &mut CommandContext<'_>,
        words: Args<'_>,
        ids: &[Id],
        most: usize,
    ) -> Result<([Vec<Id>; 2], usize), CommandError> {
        let (key, member) = (words[1], (words[2], words[3]));
        register_consumer(call, key, member, false)?;
        let (now, consumer) = (call.table.now(), Rc::<[u8]>::from(member.1));
        let (mut claimed, mut deleted, mut tried) = (Vec::new(), Vec::new(), 0);
        call.table.change::<Streams, _>(key, |stream, log| {
            for id in ids {
                if claimed.len() + deleted.len() == most {
                    break;
                }
                tried += 1;
                if !stream.entries().contains_key(id) {
                    deleted.extend(stream.acknowledge(log, member.0, *id).then_some(*id));
                    continue;
                }
                let earlier = match stream.groups()[member.0].pending.get(id) {
                    Some(pending) if now.saturating_sub(pending.time) >= self.idle_min => {
                        pending.deliveries
                    }
                    None if self.is_forced => 1,
                    _ => continue,
                };
                let deliveries =
                    self.deliveries.unwrap_or(earlier.saturating_add(u64::from(!self.only_ids)));
                stream.assign(
                    log,
                    member.0,
                    *id,
                    Pending { consumer: Rc::clone(&consumer), time: self.time, deliveries },
                );
                claimed.push(*id);
            }
            stream.touch_consumer(log, member, now, !claimed.is_empty());
        })?;
        Ok(([claimed, deleted], tried))
    }

    fn reply(
        &self,
        call: &mut CommandContext<'_>,
        words: Args<'_>,
        claimed: &[Id],
    ) -> CommandResult {
        let (stream, _) = find(call.table, words[1], words[2], "")?;
        if self.only_ids {
            call.out.bulks(claimed.iter().map(Id::to_string));
        } else {
            reply(call.out, claimed.iter().flat_map(|id| entries(stream, Some(*id..=*id))));
        }
        Ok(())
    }
}

pub(super) fn claim(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let &Group { mut last, read, .. } = find(call.table, words[1], words[2], "")?.1;
    let (mut claim, before, now) = (Claim::new(call, words, "XCLAIM")?, last, call.table.now());
    let ids: Vec<_> = words[5..].iter().map_while(|word| id(word).ok()).collect();
    let mut options = Options(&words[5 + ids.len()..]);
    while let Some(name) = options.name() {
        let mut number = || integer(options.value()?).map(|number| u64::try_from(number).ok());
        match &*name {
            b"force" => claim.is_forced = true,
            b"justid" => claim.only_ids = true,
            b"idle" => claim.time = now.saturating_sub(number()?.unwrap_or(0)),
            b"time" => claim.time = number()?.unwrap_or(now).min(now),
            b"retrycount" => claim.deliveries = number()?,
            b"lastid" => last = last.max(id(options.value()?)?),
            name => {
                return refuse(format_args!(
                    "Unrecognized XCLAIM option '{}'",
                    printable_argument(name)
                ));
            }
        }
    }
    let ([claimed, _], _) = claim.apply(call, words, &ids, usize::MAX)?;
    if last > before {
        call.table.change::<Streams, _>(words[1], |stream, log| {
            stream.set_group_progress(log, words[2], last, read);
        })?;
    }
    claim.reply(call, words, &claimed)
}

pub(super) fn claim_idle(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    /// The number of pending entries to examine per requested entry.
    const SCAN_FACTOR: usize = 10;
    let (mut claim, first) = (Claim::new(call, words, "XAUTOCLAIM")?, bound(words[5], false)?);
    let (mut options, mut count) = (Options(&words[6..]), 100);
    while let Some(name) = options.name() {
        match &*name {
            b"justid" => claim.only_ids = true,
            b"count" => count = at_least(options.value()?, 1, "COUNT must be > 0")?,
            _ => return Err(SYNTAX),
        }
    }
    let tries = count
        .checked_mul(SCAN_FACTOR)
        .ok_or(CommandError::of("ERR COUNT must be > 0, and this value is too large"))?;
    let (_, group) = find(call.table, words[1], words[2], "")?;
    let ids: Vec<_> = group.pending.range(first..).take(tries + 1).map(|(id, _)| *id).collect();
    let ([claimed, deleted], next) =
        claim.apply(call, words, &ids[..ids.len().min(tries)], count)?;
    call.out.list(3);
    call.out.bulk_display(ids.get(next).copied().unwrap_or_default());
    claim.reply(call, words, &claimed)?;
    call.out.bulks(deleted.iter().map(Id::to_string));
    Ok(())
}
