//! `XPENDING` and `XINFO`, which describe a stream, its consumer groups and their pending entries.

use super::groups::{find, lag, no_group};
use super::{between, bound, entries, reply, reply_entry};
use crate::arguments::{Args, CommandError, NO_KEY, Options, integer, lower, magnitude};
use crate::commands::CommandResult;
use crate::owner::CommandContext;
use crate::reply::ReplyWriter;
use crate::table::Streams;
use crate::table::stream::{Consumer, Group, Id, Stream};

pub(super) fn pending(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (now, out) = (call.table.now(), &mut *call.out);
    if words.len() == 3 {
        summary(out, find(call.table, words[1], words[2], "")?.1);
        return Ok(());
    }
    let mut options = Options(&words[3..]);
    let idle_min =
        if options.take("idle") { integer(options.value()?)?.max(0).unsigned_abs() } else { 0 };
    let (first, last, count) = (options.value()?, options.value()?, integer(options.value()?)?);
    let (ids, consumer) = (between(bound(first, false)?, bound(last, true)?), options.value().ok());
    options.end()?;
    let (_, group) = find(call.table, words[1], words[2], "")?;
    let found = ids.into_iter().flat_map(|ids| group.pending.range(ids)).filter(|(_, pending)| {
        now.saturating_sub(pending.time) >= idle_min
            && consumer.is_none_or(|name| *name == *pending.consumer)
    });
    let found: Vec<_> = found.take(magnitude(count.max(0))).collect();
    out.list(found.len());
    for (id, pending) in found {
        out.list(4);
        out.bulk_display(id);
        out.bulk(&pending.consumer);
        out.integer(now.saturating_sub(pending.time));
        out.integer(pending.deliveries);
    }
    Ok(())
}

fn summary(out: &mut ReplyWriter, group: &Group) {
    out.list(4);
    out.integer(group.pending.len());
    out.optional(group.pending.keys().next().map(Id::to_string));
    out.optional(group.pending.keys().next_back().map(Id::to_string));
    let busy: Vec<_> =
        group.consumers.iter().filter(|(_, consumer)| !consumer.pending.is_empty()).collect();
    if busy.is_empty() {
        out.null_list();
    } else {
        out.list(busy.len());
    }
    for (name, consumer) in busy {
        out.bulks([&**name, consumer.pending.len().to_string().as_bytes()].into_iter());
    }
}

pub(super) fn info(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (name, now, out) = (lower(words[1]), call.table.now(), &mut *call.out);
    let (key, rest) = match (&*name, words) {
        (b"stream" | b"groups", [_, _, key, rest @ ..]) => (key, rest),
        (b"consumers", [_, _, key, _]) => (key, &words[3..]),
        _ => return Err(CommandError::subcommand(words)),
    };
    let stream = call.table.view::<Streams>(key)?.ok_or(NO_KEY)?;
    match &*name {
        b"groups" => {
            out.list(stream.groups().len());
            for (name, group) in stream.groups() {
                out.map(6);
                out.field("name").bulk(name);
                out.field("consumers").integer(group.consumers.len());
                out.field("pending").integer(group.pending.len());
                progress(out, stream, group);
            }
        }
        b"consumers" => {
            let group = stream.groups().get(rest[0]).ok_or_else(|| no_group(key, rest[0]))?;
            out.list(group.consumers.len());
            for (name, Consumer { seen, active, pending }) in &group.consumers {
                out.map(4);
                out.field("name").bulk(name);
                out.field("pending").integer(pending.len());
                out.field("idle").integer(now.saturating_sub(*seen));
                out.field("inactive").integer(if *active == 0 {
                    -1
                } else {
                    now.saturating_sub(*active).cast_signed()
                });
            }
        }
        _ => {
            let mut options = Options(rest);
            let is_full = options.take("full");
            let count =
                if is_full && options.take("count") { integer(options.value()?)? } else { -1 };
            options.end()?;
            let count = usize::try_from(count)
                .map_or(10, |count| if count == 0 { usize::MAX } else { count });
            describe(out, stream, is_full.then_some(count));
        }
    }
    Ok(())
}

fn progress(out: &mut ReplyWriter, stream: &Stream, group: &Group) {
    out.field("last-delivered-id").bulk_display(group.last);
    out.field("entries-read").optional_integer(group.read);
    out.field("lag").optional_integer(lag(stream, group));
}

/// Writes the reply to `XINFO STREAM`. With a `count`, writes the `FULL` form, which shows at most `count` entries and
/// at most `count` items of each pending entries list.
fn describe(out: &mut ReplyWriter, stream: &Stream, count: Option<usize>) {
    let (counts, all) = (stream.counts(), || entries(stream, Some(Id(0)..=Id::MAX)));
    out.map(if count.is_some() { 9 } else { 10 });
    out.field("length").integer(stream.entries().len());
    // Client libraries read these fields. Pyralog has no radix tree, so it reports one node per 100 entries.
    let nodes = stream.entries().len().div_ceil(100);
    out.field("radix-tree-keys").integer(nodes);
    out.field("radix-tree-nodes").integer(nodes);
    out.field("last-generated-id").bulk_display(counts.last);
    out.field("max-deleted-entry-id").bulk_display(counts.last_deleted);
    out.field("entries-added").integer(counts.added);
    out.field("recorded-first-entry-id").bulk_display(all().next().map_or(Id(0), |(id, _)| id));
    let Some(count) = count else {
        out.field("groups").integer(stream.groups().len());
        for (name, entry) in [("first-entry", all().next()), ("last-entry", all().next_back())] {
            match entry {
                Some(entry) => reply_entry(out.field(name), entry),
                None => out.field(name).null(),
            }
        }
        return;
    };
    reply(out.field("entries"), all().take(count));
    out.field("groups").list(stream.groups().len());
    for (name, group) in stream.groups() {
        out.map(7);
        out.field("name").bulk(name);
        progress(out, stream, group);
        deliveries(out, group, group.pending.keys(), (count, true));
        out.field("consumers").list(group.consumers.len());
        for (name, Consumer { seen, active, pending }) in &group.consumers {
            out.map(5);
            out.field("name").bulk(name);
            out.field("seen-time").integer(*seen);
            out.field("active-time").integer(if *active == 0 { -1 } else { active.cast_signed() });
            deliveries(out, group, pending.iter(), (count, false));
        }
    }
}

fn deliveries<'g>(
    out: &mut ReplyWriter,
    group: &Group,
    ids: impl ExactSizeIterator<Item = &'g Id>,
    (count, names): (usize, bool),
) {
    out.field("pel-count").integer(ids.len());
    out.field("pending").list(ids.len().min(count));
    for id in ids.take(count) {
        let pending = &group.pending[id];
        out.list(3 + usize::from(names));
        out.bulk_display(id);
        if names {
            out.bulk(&pending.consumer);
        }
        out.integer(pending.time);
        out.integer(pending.deliveries);
    }
}
