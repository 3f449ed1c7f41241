//! Publish/subscribe. The first partition of a key-value space holds the space's channels, and a mailbox for each
//! subscriber.
//!
//! A subscriber's connection polls its mailbox with a blocking command. Messages therefore reach other cores and nodes
//! in the same way as any other reply.
//!
//! In Redis, all databases share their channels. A message is therefore also sent to the spaces of the other databases,
//! with `RELAY`. In a mailbox, such a message follows an integer, which is the log of the publishing space. The
//! subscriber's connection drops the message unless its account may read that space.

mod mailboxes;
mod tracking;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use pyralog_formats::ids::LogId;
use pyralog_wire::resp::write_command;

use crate::arguments::{
    Args, CommandError, SYNTAX, check_length, check_names, check_value, integer, lower, matches,
    pattern,
};
use crate::commands::{Command, CommandResult, CommandRouting, Keys, reads, writes};
use crate::limits::{
    COMMAND_BYTES_MAX, PAGED_VALUE_BYTES_MAX, TRANSACTION_BYTES_MAX, VALUE_BYTES_MAX,
};
use crate::owner::{CommandContext, Ticket};
use mailboxes::Mailboxes;
use tracking::Tracking;

pub(crate) const COMMANDS: &[Command] = &[
    writes("publish", 3, Keys::None, |call, words| publish(call, words, false)),
    writes("spublish", 3, Keys::None, |call, words| publish(call, words, true)),
    reads("pubsub", -2, Keys::None, describe),
    writes("relay", 5, Keys::None, relay).with_routing(CommandRouting::Internal),
    reads("join", -4, Keys::None, |call, words| subscribe(call, words, true))
        .with_routing(CommandRouting::Internal),
    reads("leave", -3, Keys::None, |call, words| subscribe(call, words, false))
        .with_routing(CommandRouting::Internal),
    reads("track", -2, Keys::None, tracking::track).with_routing(CommandRouting::Internal),
    reads("listen", 1, Keys::None, listen).with_routing(CommandRouting::Internal),
];

/// The command name prefixes for the three subscription kinds: channels, patterns and shard channels.
pub const KINDS: [&str; 3] = ["", "p", "s"];
/// The subscription kind of the key prefixes that client tracking broadcasts.
const PREFIXES: usize = KINDS.len();
const LOST: CommandError = CommandError::of(
    "ERR the subscriber has fallen too far behind, or its key-value space was reloaded",
);

#[derive(Default)]
pub(crate) struct Channels {
    is_first: bool,
    /// The log of this key-value space, if other spaces receive its messages.
    pub(crate) shared_as: Option<LogId>,
    /// The subscribed clients for each channel, pattern or prefix, indexed by subscription kind.
    subscribers: [BTreeMap<Box<[u8]>, BTreeSet<u64>>; PREFIXES + 1],
    pub(crate) mailboxes: Mailboxes,
    tracking: Tracking,
    pub(crate) outbox: Outbox,
    /// The deferred messages, while a transaction or script is running.
    pub(crate) deferred: Option<DeferredMessages>,
}

/// Messages that are published only if their transaction or script commits.
#[derive(Default)]
pub(crate) struct DeferredMessages {
    /// The channel, the message and whether the channel is sharded.
    messages: Vec<(Vec<u8>, Vec<u8>, bool)>,
    pub(crate) bytes: usize,
}

/// The commands that forward messages to other partitions, as request payloads.
#[derive(Default)]
pub(crate) struct Outbox {
    payloads: VecDeque<Vec<u8>>,
    bytes: usize,
}

impl Outbox {
    /// Queues a command. It is dropped if the outbox is full or the command exceeds a payload.
    fn push(&mut self, words: Args<'_>) {
        let len: usize = words.iter().map(|word| word.len()).sum();
        if len > COMMAND_BYTES_MAX || self.bytes > TRANSACTION_BYTES_MAX {
            return;
        }
        let mut payload = self.payloads.pop_back_if(|it| it.len() < 64 << 10).unwrap_or_default();
        self.bytes -= payload.len();
        write_command(&mut payload, words);
        self.bytes += payload.len();
        self.payloads.push_back(payload);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.payloads.is_empty()
    }

    pub(crate) fn take(&mut self) -> Option<Vec<u8>> {
        self.payloads.pop_front().inspect(|payload| self.bytes -= payload.len())
    }
}

impl Channels {
    /// Returns the number of channels or patterns that have subscribers. `kind` is an index into [`KINDS`].
    pub(crate) fn count(&self, kind: usize) -> usize {
        self.subscribers[kind].len()
    }

    pub(crate) fn new(is_first: bool) -> Self {
        Self { is_first, ..Self::default() }
    }

    /// Publishes a message. Returns the number of recipients, counting only the subscribers that this partition knows
    /// about.
    pub(crate) fn publish(&mut self, channel: &[u8], message: &[u8], is_spread: bool) -> usize {
        let name: &[u8] = if is_spread { b"spublish" } else { b"publish" };
        if let Some(deferred) = &mut self.deferred {
            deferred.bytes += channel.len() + message.len() + 128;
            deferred.messages.push((channel.to_vec(), message.to_vec(), is_spread));
        } else if !self.is_first {
            self.outbox.push(&[name, channel, message]);
        } else if let Some(own) = self.shared_as {
            self.outbox.push(&[b"relay", own.get().to_string().as_bytes(), name, channel, message]);
        }
        self.deliver(None, channel, message, is_spread)
    }

    /// Queues a message for the subscribers of this partition, unless it is deferred. Returns their number.
    fn deliver(
        &mut self,
        source: Option<i64>,
        channel: &[u8],
        message: &[u8],
        is_spread: bool,
    ) -> usize {
        let kind = if is_spread { 2 } else { 0 };
        let plain = self.subscribers[kind]
            .get(channel)
            .into_iter()
            .flatten()
            .map(|client| (kind, None, *client));
        let patterns = self.subscribers[1]
            .iter()
            .filter(|(pattern, _)| !is_spread && matches(pattern, channel));
        let patterns = patterns.flat_map(|(pattern, clients)| {
            clients.iter().map(move |it| (1, Some(&**pattern), *it))
        });
        let mut count = 0;
        for (kind, pattern, client) in plain.chain(patterns) {
            count += 1;
            if self.deferred.is_some() {
                continue;
            }
            self.mailboxes.send(client, |mail| {
                if let Some(source) = source {
                    mail.integer(source);
                }
                mail.push(3 + usize::from(pattern.is_some()));
                mail.bulk(format!("{}message", KINDS[kind]));
                pattern.into_iter().chain([channel, message]).for_each(|part| mail.bulk(part));
            });
        }
        self.remove_overflowed();
        count
    }

    pub(crate) fn publish_deferred(&mut self) {
        for (channel, message, is_spread) in self.deferred.take().unwrap_or_default().messages {
            self.publish(&channel, &message, is_spread);
        }
    }

    fn unsubscribe(&mut self, client: u64, kind: usize, name: &[u8]) {
        let Some(clients) = self.subscribers[kind].get_mut(name) else { return };
        clients.remove(&client);
        if clients.is_empty() {
            self.subscribers[kind].remove(name);
        }
    }

    /// Removes a subscriber. Its next poll is rejected.
    pub(crate) fn remove(&mut self, client: u64) {
        self.tracking.clients.remove(&client);
        for (kind, name) in self.mailboxes.remove(client) {
            self.unsubscribe(client, kind, &name);
        }
    }

    fn remove_overflowed(&mut self) {
        while let Some(client) = self.mailboxes.overflowed.pop_first() {
            self.remove(client);
        }
    }

    pub(crate) fn tidy(&mut self, now: u64, has_gone: impl Fn(Ticket) -> bool) {
        for client in self.mailboxes.find_abandoned(now, has_gone) {
            self.remove(client);
        }
        for client in &self.tracking.clients {
            self.mailboxes.send_heartbeat(*client, now);
        }
    }
}

/// Validates the channel names or patterns of a subscription of the given kind.
///
/// # Errors
/// Fails if a name or pattern is too long.
pub fn check(kind: usize, names: Args<'_>) -> CommandResult {
    if kind == 1 {
        names.iter().try_for_each(|name| pattern(name).map(drop))
    } else {
        check_names(names)
    }
}

fn publish(call: &mut CommandContext<'_>, words: Args<'_>, is_spread: bool) -> CommandResult {
    check_names([&words[1]])?;
    // Another partition forwards the message in one request, so it accepts no large message.
    let most = if call.channels.is_first { PAGED_VALUE_BYTES_MAX } else { VALUE_BYTES_MAX };
    check_length(words[1].len() + words[2].len(), most)?;
    call.out.integer(call.channels.publish(words[1], words[2], is_spread));
    Ok(())
}

/// Handles `RELAY source publish|spublish channel message`, which publishes only to this space's subscribers. `source`
/// is the log of the publishing space, or empty for this space.
fn relay(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let source = Some(words[1]).filter(|it| !it.is_empty()).map(integer).transpose()?;
    check_names([&words[3]])?;
    check_value(words[3].len() + words[4].len())?;
    let is_spread = words[2].eq_ignore_ascii_case(b"spublish");
    call.out.integer(call.channels.deliver(source, words[3], words[4], is_spread));
    Ok(())
}

/// Handles `JOIN kind first|again name…`, and `LEAVE` with the same arguments. Both commands complete the client's
/// pending `LISTEN`. Their reply contains any earlier messages that have not been sent yet.
fn subscribe(call: &mut CommandContext<'_>, words: Args<'_>, joins: bool) -> CommandResult {
    let (client, channels) = (call.asked.client, &mut *call.channels);
    let kind = KINDS.iter().position(|kind| kind.as_bytes() == words[1]).ok_or(SYNTAX)?;
    check(kind, &words[3..])?;
    if words[2] == b"again" && !channels.mailboxes.has(client) {
        return Err(LOST);
    }
    call.out.bulk(channels.mailboxes.interrupt(client));
    let mailbox = channels.mailboxes.open(client, call.out.is_resp3, call.table.now());
    for name in &words[3..] {
        if joins {
            mailbox.names.insert((kind, Box::from(*name)));
            channels.subscribers[kind].entry(Box::from(*name)).or_default().insert(client);
        } else {
            mailbox.names.remove(&(kind, Box::from(*name)));
        }
    }
    if mailbox.names.is_empty() {
        channels.mailboxes.remove(client);
    }
    for name in words[3..].iter().filter(|_| !joins) {
        channels.unsubscribe(client, kind, name);
    }
    Ok(())
}

fn listen(call: &mut CommandContext<'_>, _: Args<'_>) -> CommandResult {
    if !call.channels.mailboxes.has(call.asked.client) {
        return Err(LOST);
    }
    call.wait(&[], None, 0);
    call.out.bulk("");
    Ok(())
}

fn describe(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (name, subscribers, out) = (lower(words[1]), &call.channels.subscribers, &mut *call.out);
    let (of_kind, name) = name
        .strip_prefix(b"shard")
        .map_or((&subscribers[0], &*name), |rest| (&subscribers[2], rest));
    match (name, &words[2..]) {
        (b"numpat", []) => out.integer(subscribers[1].len()),
        (b"channels", wanted @ ([] | [_])) => {
            let wanted = wanted.first().map(|word| pattern(word)).transpose()?;
            let found =
                of_kind.keys().filter(|name| wanted.is_none_or(|wanted| matches(wanted, name)));
            out.bulks(found.collect::<Vec<_>>().into_iter());
        }
        (b"numsub", names) => {
            out.list(2 * names.len());
            for name in names {
                out.bulk(name);
                out.integer(of_kind.get(*name).map_or(0, BTreeSet::len));
            }
        }
        _ => return Err(CommandError::subcommand(words)),
    }
    Ok(())
}
