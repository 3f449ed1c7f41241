//! Sorted set commands.

mod combine;
mod range;

use std::ops::Range;

use super::hashes::{sample, sample_size};
use super::keys::Scan;
use super::lists::{WITH_TIMEOUT, parse_multi_pop};
use super::sets::SetOperation::{Difference, Intersection, Union};
use super::{
    Command, CommandResult, CommandRouting, FIRST, Keys, TWO, fitting, grows, pop_room, reads,
    timeout, writes,
};
use crate::arguments::{
    Args, CommandError, NEGATIVE, NOT_A_FLOAT, Options, SYNTAX, at_least, check_names, float,
    lower, refuse,
};
use crate::owner::CommandContext;
use crate::reply::ReplyWriter;
use crate::table::{CollectionType as _, Sorted, SortedSets};
use range::RangeKind::{Name, Rank, Score};

const STORE_KEYS: Keys = Keys::FirstAndCounted;

pub(super) const COMMANDS: &[Command] = &[
    grows("zadd", -4, FIRST, add),
    grows("zincrby", 4, FIRST, |call, words| {
        add(call, &[words[0], words[1], b"incr", words[2], words[3]])
    }),
    writes("zrem", -3, FIRST, remove),
    reads("zcard", 2, FIRST, length),
    reads("zscore", 3, FIRST, |call, words| scores(call, words, false)),
    reads("zmscore", -3, FIRST, |call, words| scores(call, words, true)),
    reads("zrank", -3, FIRST, |call, words| rank(call, words, false)),
    reads("zrevrank", -3, FIRST, |call, words| rank(call, words, true)),
    reads("zrandmember", -2, FIRST, any),
    reads("zscan", -3, FIRST, scan),
    writes("zpopmin", -2, FIRST, |call, words| pop(call, words, false)),
    writes("zpopmax", -2, FIRST, |call, words| pop(call, words, true)),
    writes("bzpopmin", -3, WITH_TIMEOUT, |call, words| pop_or_wait(call, words, false))
        .with_routing(CommandRouting::Blocking),
    writes("bzpopmax", -3, WITH_TIMEOUT, |call, words| pop_or_wait(call, words, true))
        .with_routing(CommandRouting::Blocking),
    writes("zmpop", -4, Keys::Counted(1), |call, words| pop_many(call, &words[1..], None)),
    writes("bzmpop", -5, Keys::Counted(2), |call, words| {
        pop_many(call, &words[2..], Some(words[1]))
    })
    .with_routing(CommandRouting::Blocking),
    reads("zrange", -4, FIRST, |call, words| range::reply_with_range(call, words, None)),
    reads("zrevrange", -4, FIRST, |call, words| {
        range::reply_with_range(call, words, Some((Rank, true)))
    }),
    reads("zrangebyscore", -4, FIRST, |call, words| {
        range::reply_with_range(call, words, Some((Score, false)))
    }),
    reads("zrevrangebyscore", -4, FIRST, |call, words| {
        range::reply_with_range(call, words, Some((Score, true)))
    }),
    reads("zrangebylex", -4, FIRST, |call, words| {
        range::reply_with_range(call, words, Some((Name, false)))
    }),
    reads("zrevrangebylex", -4, FIRST, |call, words| {
        range::reply_with_range(call, words, Some((Name, true)))
    }),
    grows("zrangestore", -5, TWO, range::store),
    reads("zcount", 4, FIRST, |call, words| range::count(call, words, Score)),
    reads("zlexcount", 4, FIRST, |call, words| range::count(call, words, Name)),
    writes("zremrangebyrank", 4, FIRST, |call, words| {
        range::remove(call, words, Rank, "zremrangebyrank")
    }),
    writes("zremrangebyscore", 4, FIRST, |call, words| {
        range::remove(call, words, Score, "zremrangebyscore")
    }),
    writes("zremrangebylex", 4, FIRST, |call, words| {
        range::remove(call, words, Name, "zremrangebylex")
    }),
    reads("zunion", -3, Keys::Counted(1), |call, words| combine::show(call, words, Union)),
    reads("zinter", -3, Keys::Counted(1), |call, words| combine::show(call, words, Intersection)),
    reads("zdiff", -3, Keys::Counted(1), |call, words| combine::show(call, words, Difference)),
    grows("zunionstore", -4, STORE_KEYS, |call, words| {
        combine::store(call, words, Union, "zunionstore")
    }),
    grows("zinterstore", -4, STORE_KEYS, |call, words| {
        combine::store(call, words, Intersection, "zinterstore")
    }),
    grows("zdiffstore", -4, STORE_KEYS, |call, words| {
        combine::store(call, words, Difference, "zdiffstore")
    }),
    reads("zintercard", -3, Keys::Counted(1), combine::count),
];

/// Sorted set members with their scores.
type Members = Vec<(Vec<u8>, f64)>;

fn owned<'m>(members: impl IntoIterator<Item = (&'m [u8], f64)>) -> Members {
    members.into_iter().map(|(member, score)| (member.to_vec(), score)).collect()
}

fn reply(out: &mut ReplyWriter, members: &[(impl AsRef<[u8]>, f64)], with_scores: bool) {
    out.item_list(members.len(), with_scores);
    for (member, score) in members {
        if with_scores {
            out.pair();
        }
        out.bulk(member);
        if with_scores {
            out.double(*score);
        }
    }
}

/// Replaces the sorted set at `key` with `members`.
pub(super) fn replace(
    call: &mut CommandContext<'_>,
    key: &[u8],
    members: &Members,
    event: &str,
) -> CommandResult {
    call.make_room(members.iter().map(|(member, _)| member.len()).sum())?;
    call.replace(key, members.len(), |call| {
        call.table.change::<SortedSets, _>(key, |set, log| {
            for (member, score) in members {
                set.set(log, member, *score);
            }
        })?;
        call.notify_key_event(b'z', event, key);
        Ok(())
    })
}

/// Removes the members in the rank range that `choose` returns. Returns them in ascending order.
fn take(
    call: &mut CommandContext<'_>,
    key: &[u8],
    event: &str,
    choose: impl FnOnce(&Sorted) -> Range<usize>,
) -> Result<Members, CommandError> {
    let taken = call.table.change::<SortedSets, _>(key, |set, log| {
        let taken = owned(set.range(choose(set)));
        for (member, _) in &taken {
            set.remove(log, member);
        }
        taken
    })?;
    if !taken.is_empty() {
        call.notify_key_event(b'z', event, key);
    }
    Ok(taken)
}

pub(super) fn add(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (mut options, mut flags) = (Options(&words[2..]), [false; 6]);
    while let Some(flag) =
        ["nx", "xx", "gt", "lt", "ch", "incr"].iter().position(|name| options.take(name))
    {
        flags[flag] = true;
    }
    let [if_new, if_old, if_higher, if_lower, counts_changed, adds] = flags;
    let (pairs @ [_, ..], []) = options.0.as_chunks() else { return Err(SYNTAX) };
    if if_new && if_old {
        return refuse("XX and NX options at the same time are not compatible");
    }
    if u8::from(if_new) + u8::from(if_higher) + u8::from(if_lower) > 1 {
        return refuse("GT, LT, and/or NX options at the same time are not compatible");
    }
    if adds && pairs.len() > 1 {
        return refuse("INCR option supports a single increment-element pair");
    }
    check_names(pairs.iter().map(|[_, member]| member))?;
    let scores: Vec<f64> =
        pairs.iter().map(|[score, _]| float(score)).collect::<Option<_>>().ok_or(NOT_A_FLOAT)?;
    let (mut added, mut changed, mut last) = (0, 0, None);
    call.table.change::<SortedSets, _>(words[1], |set, log| {
        for ([_, member], score) in pairs.iter().zip(scores) {
            let old = set.score(member);
            let new = old.filter(|_| adds).map_or(score, |old| old + score);
            let stays = old
                .map_or(if_old, |old| if_new || if_higher && new <= old || if_lower && new >= old);
            last = (!stays).then_some(new);
            if !stays && !new.is_nan() && old != Some(new) {
                set.set(log, member, new);
                *if old.is_none() { &mut added } else { &mut changed } += 1;
            }
        }
    })?;
    if added + changed > 0 {
        call.notify_key_event(b'z', if adds { "zincr" } else { "zadd" }, words[1]);
    }
    match last {
        _ if !adds => call.out.integer(if counts_changed { added + changed } else { added }),
        Some(score) if score.is_nan() => return refuse("resulting score is not a number (NaN)"),
        Some(score) => call.out.double(score),
        None => call.out.null(),
    }
    Ok(())
}

fn remove(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let removed = call.table.change::<SortedSets, _>(words[1], |set, log| {
        words[2..].iter().filter(|member| set.remove(log, member)).count()
    })?;
    if removed > 0 {
        call.notify_key_event(b'z', "zrem", words[1]);
    }
    call.out.integer(removed);
    Ok(())
}

fn length(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    call.out.integer(call.table.view::<SortedSets>(words[1])?.map_or(0, Sorted::len));
    Ok(())
}

fn scores(call: &mut CommandContext<'_>, words: Args<'_>, is_list: bool) -> CommandResult {
    let set = call.table.view::<SortedSets>(words[1])?;
    if is_list {
        call.out.list(words.len() - 2);
    }
    for member in &words[2..] {
        match set.and_then(|set| set.score(member)) {
            Some(score) => call.out.double(score),
            None => call.out.null(),
        }
    }
    Ok(())
}

fn rank(call: &mut CommandContext<'_>, words: Args<'_>, from_top: bool) -> CommandResult {
    let mut options = Options(&words[3..]);
    let with_score = options.take("withscore");
    options.end()?;
    let found = call.table.view::<SortedSets>(words[1])?.and_then(|set| {
        let rank = set.rank(words[2])?;
        Some((if from_top { set.len() - 1 - rank } else { rank }, set.score(words[2])?))
    });
    match found {
        _ if !with_score => call.out.optional_integer(found.map(|(rank, _)| rank)),
        Some((rank, score)) => {
            call.out.list(2);
            call.out.integer(rank);
            call.out.double(score);
        }
        None => call.out.null_list(),
    }
    Ok(())
}

fn any(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let ((count, with_scores), mut random) =
        (sample_size(words, "withscores")?, call.table.random.fork());
    let set = call.table.view::<SortedSets>(words[1])?;
    let numbers = sample(&mut random, set.map_or(0, Sorted::len), count.unwrap_or(1));
    let members: Vec<_> = numbers.into_iter().filter_map(|number| Some(set?.nth(number))).collect();
    match count {
        Some(_) => reply(call.out, &members, with_scores),
        None => call.out.optional(members.first().map(|(member, _)| member)),
    }
    Ok(())
}

fn scan(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let scan = Scan::read(&words[2..], b"noscores")?;
    let set = call.table.view::<SortedSets>(words[1])?;
    let step = scan.step(set.map_or(0, Sorted::len));
    call.out.list(2);
    call.out.bulk_display(step.start);
    let found: Vec<_> =
        step.filter_map(|number| Some(set?.nth(number))).filter(|(it, _)| scan.wants(it)).collect();
    // The reply is a flat array with scores as strings, in both RESP2 and RESP3.
    let is_resp3 = std::mem::take(&mut call.out.is_resp3);
    reply(call.out, &found, !scan.omits_values);
    call.out.is_resp3 = is_resp3;
    Ok(())
}

/// Pops up to `count` members from one end, and returns them in the order popped.
fn take_end(
    call: &mut CommandContext<'_>,
    key: &[u8],
    count: usize,
    is_top: bool,
) -> Result<Members, CommandError> {
    let room = pop_room(call);
    let mut taken = take(call, key, if is_top { "zpopmax" } else { "zpopmin" }, |set| {
        let (len, count) = (set.len(), count.min(set.len()));
        let name = |(member, _)| member;
        if is_top {
            len - fitting(room, set.range(len - count..len).rev().map(name))..len
        } else {
            0..fitting(room, set.range(0..count).map(name))
        }
    })?;
    if is_top {
        taken.reverse();
    }
    Ok(taken)
}

fn pop(call: &mut CommandContext<'_>, words: Args<'_>, is_top: bool) -> CommandResult {
    Options(words.get(3..).unwrap_or_default()).end()?;
    let count = words.get(2).map(|word| at_least(word, 0, NEGATIVE)).transpose()?;
    match (&take_end(call, words[1], count.unwrap_or(1), is_top)?[..], count) {
        ([(member, score)], None) => {
            call.out.list(2);
            call.out.bulk(member);
            call.out.double(*score);
        }
        (taken, _) => reply(call.out, taken, true),
    }
    Ok(())
}

fn pop_or_wait(call: &mut CommandContext<'_>, words: Args<'_>, is_top: bool) -> CommandResult {
    let (keys, ms) = (&words[1..words.len() - 1], timeout(words[words.len() - 1])?);
    for key in keys {
        if let [(member, score)] = &take_end(call, key, 1, is_top)?[..] {
            call.out.list(3);
            call.out.bulk(key);
            call.out.bulk(member);
            call.out.double(*score);
            return Ok(());
        }
    }
    call.wait(keys, Some(SortedSets::NAME), ms);
    call.out.null_list();
    Ok(())
}

fn pop_many(
    call: &mut CommandContext<'_>,
    words: Args<'_>,
    seconds: Option<&[u8]>,
) -> CommandResult {
    let (keys, end, count) = parse_multi_pop(words)?;
    let is_top = [b"min", b"max"].iter().position(|it| **it == *lower(end)).ok_or(SYNTAX)? == 1;
    let ms = seconds.map(timeout).transpose()?;
    for key in keys {
        let taken = take_end(call, key, count, is_top)?;
        if taken.is_empty() {
            continue;
        }
        call.out.list(2);
        call.out.bulk(key);
        call.out.list(taken.len());
        for (member, score) in taken {
            call.out.list(2);
            call.out.bulk(member);
            call.out.double(score);
        }
        return Ok(());
    }
    if let Some(ms) = ms {
        call.wait(keys, Some(SortedSets::NAME), ms);
    }
    call.out.null_list();
    Ok(())
}
