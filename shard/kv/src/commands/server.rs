//! Commands that have no keys: statistics, transaction commit and the control of blocked clients.

use pyralog_wire::message::SpaceStats;
use pyralog_wire::resp::Reply;

use super::{Command, CommandResult, CommandRouting, Keys, reads};
use crate::arguments::{Args, CommandError, integer, lower};
use crate::owner::CommandContext;
use crate::reply::ReplyWriter;
use crate::request;

pub(super) const COMMANDS: &[Command] = &[
    reads("ping", -1, Keys::None, |call, words| ping(call.out, words))
        .with_routing(CommandRouting::Session),
    reads("echo", 2, Keys::None, |call, words| ping(call.out, words))
        .with_routing(CommandRouting::Session),
    reads("unwatch", 1, Keys::None, |call, _| ping(call.out, &[]).map(drop))
        .with_routing(CommandRouting::Session),
    reads("time", 1, Keys::None, time),
    reads("stats", 1, Keys::None, stats).with_routing(CommandRouting::Internal),
    reads("version", 2, super::FIRST, version).with_routing(CommandRouting::Internal),
    reads("commit", -2, Keys::None, commit).with_routing(CommandRouting::Internal),
    reads("unblock", -2, Keys::None, unblock).with_routing(CommandRouting::Internal),
    reads("renew", 1, Keys::None, renew).with_routing(CommandRouting::Internal),
];

/// Writes the reply to `PING` or `ECHO`. An empty command gets the reply `OK`.
///
/// # Errors
/// Fails if there is more than one argument.
pub fn ping(out: &mut ReplyWriter, words: Args<'_>) -> CommandResult {
    match words {
        [] => out.ok(),
        [_] => out.status("PONG"),
        [_, text] => out.bulk(text),
        _ => return Err(CommandError::arity("ping")),
    }
    Ok(())
}

fn time(call: &mut CommandContext<'_>, _: Args<'_>) -> CommandResult {
    let now = call.table.now();
    call.out.bulks([now / 1000, now % 1000 * 1000].iter().map(u64::to_string));
    Ok(())
}

fn stats(call: &mut CommandContext<'_>, _: Args<'_>) -> CommandResult {
    let mut stats = call.table.stats();
    stats.blocked_clients = call.waiters.len() as u64;
    let named = stats.named();
    let extra = [call.table.peak_bytes, call.channels.count(0), call.channels.count(1)];
    call.out.list(named.len() + extra.len());
    for number in named.into_iter().map(|(_, number)| number).chain(extra.map(|it| it as u64)) {
        call.out.integer(number);
    }
    Ok(())
}

/// Sums the numbers that follow the [`SpaceStats`] in replies to `STATS`: the peak memory use, the number of channels
/// and the number of patterns.
#[must_use]
pub fn extra_stats(replies: &[Reply]) -> [u64; 3] {
    [0, 1, 2].map(|at| {
        let number = |reply: &Reply| match reply {
            Reply::List(all)
                if let Some(Reply::Integer(number)) = all.get(SpaceStats::MEANINGS.len() + at) =>
            {
                number.unsigned_abs()
            }
            _ => 0,
        };
        replies.iter().map(number).sum()
    })
}

fn version(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let version = call.table.watch(words[1]);
    call.out.integer(version);
    Ok(())
}

/// Handles `COMMIT commands [key version]…`. Executes all the commands, provided that each listed key still has the
/// given version.
fn commit(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    for [key, version] in words[2..].as_chunks().0 {
        if call.table.watch(key) != integer(version)? {
            call.out.null_list();
            return Ok(());
        }
    }
    let done = call.atomically(words, |call, words| {
        let mut inner = Vec::new();
        let all = request::read_all(words[1], &mut inner, usize::MAX);
        call.out.list(all.len());
        all.into_iter().find_map(|(of, _)| call.run(&inner[of], true)).map_or(Ok(()), Err)
    });
    call.wait = None;
    done.map_err(|CommandError(limit, _)| {
        CommandError::coded(format!("EXECABORT Transaction discarded because of: {limit}"))
    })
}

/// Handles `RENEW`, which confirms that the client of a blocking command is still connected.
fn renew(call: &mut CommandContext<'_>, _: Args<'_>) -> CommandResult {
    call.waiters.renew(call.asked.client, call.table.now());
    call.out.ok();
    Ok(())
}

/// Handles `UNBLOCK client [ERROR | GONE]`, which unblocks a client. `GONE` also ends its subscriptions.
fn unblock(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (client, how) = (integer(words[1])?.unsigned_abs(), words.get(2).map(|word| lower(word)));
    let answer = call.waiters.end(client, |out| match how.as_deref() {
        Some(b"error") => out.error("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
        _ => out.null_list(),
    });
    if how.as_deref() == Some(b"gone") && client == call.asked.client {
        call.channels.remove(client);
    }
    call.out.integer(answer.is_some());
    call.answers.extend(answer);
    Ok(())
}
