//! Publish/subscribe. The first partition of a key-value space holds the space's channels, and a mailbox for each
//! subscriber.
//!
//! A subscriber's connection polls its mailbox with a blocking command. Messages therefore reach other cores and nodes
//! in the same way as any other reply.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pyralog_wire::message::SpaceAnswered;
use pyralog_wire::resp::write_command;

use crate::arguments::{
    Args, CommandError, SYNTAX, check_names, check_value, lower, matches, pattern,
};
use crate::commands::{Command, CommandResult, CommandRouting, Keys, reads, writes};
use crate::limits::{MAILBOX_BYTES_MAX, MAILBOX_TIME_MAX};
use crate::owner::{CommandContext, PartitionResponse, Ticket};
use crate::reply::ReplyWriter;

pub(crate) const COMMANDS: &[Command] = &[
    writes("publish", 3, Keys::None, |call, words| publish(call, words, false)),
    writes("spublish", 3, Keys::None, |call, words| publish(call, words, true)),
    reads("pubsub", -2, Keys::None, describe),
    reads("join", -4, Keys::None, |call, words| subscribe(call, words, true))
        .with_routing(CommandRouting::Internal),
    reads("leave", -3, Keys::None, |call, words| subscribe(call, words, false))
        .with_routing(CommandRouting::Internal),
    reads("listen", 1, Keys::None, listen).with_routing(CommandRouting::Internal),
];

/// The command name prefixes for the three subscription kinds: channels, patterns and shard channels.
pub const KINDS: [&str; 3] = ["", "p", "s"];
const LOST: CommandError = CommandError::of(
    "ERR the subscriber has fallen too far behind, or its key-value space was reloaded",
);

#[derive(Default)]
struct Mailbox {
    mail: ReplyWriter,
    names: BTreeSet<(usize, Box<[u8]>)>,
    listener: Option<(Ticket, SpaceAnswered)>,
    /// The last time at which the subscriber was known to be listening, in milliseconds.
    last_listened_ms: u64,
}

#[derive(Default)]
pub(crate) struct Channels {
    is_first: bool,
    /// The subscribed clients for each channel or pattern, indexed by subscription kind.
    subscribers: [BTreeMap<Box<[u8]>, BTreeSet<u64>>; 3],
    mailboxes: BTreeMap<u64, Mailbox>,
    /// The clients whose pending `LISTEN` must get a reply.
    due: BTreeSet<u64>,
    ended: Vec<PartitionResponse>,
    pub(crate) outbox: Vec<u8>,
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

impl Mailbox {
    /// Completes the pending `LISTEN`, if there is one, with the queued messages as one bulk string.
    fn answer(&mut self) -> Option<PartitionResponse> {
        let (ticket, answered) = self.listener.take()?;
        let mut out = ReplyWriter::default();
        out.bulk(std::mem::take(&mut self.mail.bytes));
        Some(PartitionResponse { ticket, answered, replies: out.bytes, version: 0 })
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
        if let Some(deferred) = &mut self.deferred {
            deferred.bytes += channel.len() + message.len() + 128;
            deferred.messages.push((channel.to_vec(), message.to_vec(), is_spread));
        } else if !self.is_first {
            let name: &[u8] = if is_spread { b"spublish" } else { b"publish" };
            write_command(&mut self.outbox, &[name, channel, message]);
            return 0;
        }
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
        let (mut count, mut behind) = (0, Vec::new());
        for (kind, pattern, client) in plain.chain(patterns) {
            count += 1;
            if self.deferred.is_some() {
                continue;
            }
            let mail =
                &mut self.mailboxes.get_mut(&client).expect("every subscriber has a mailbox").mail;
            mail.push(3 + usize::from(pattern.is_some()));
            mail.bulk(format!("{}message", KINDS[kind]));
            pattern.into_iter().chain([channel, message]).for_each(|part| mail.bulk(part));
            behind.extend((mail.bytes.len() > MAILBOX_BYTES_MAX).then_some(client));
            self.due.insert(client);
        }
        for client in behind {
            self.remove(client);
        }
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
        let Some(mut mailbox) = self.mailboxes.remove(&client) else { return };
        mailbox.mail.bytes.clear();
        self.ended.extend(mailbox.answer());
        for (kind, name) in mailbox.names {
            self.unsubscribe(client, kind, &name);
        }
    }

    /// Registers a request that waits for messages in a client's mailbox. If an earlier request was already waiting,
    /// replaces that request and returns the reply to it.
    pub(crate) fn listen(
        &mut self,
        client: u64,
        ticket: Ticket,
        answered: SpaceAnswered,
    ) -> Option<PartitionResponse> {
        let mailbox = self.mailboxes.get_mut(&client)?;
        let earlier = mailbox.answer();
        mailbox.listener = Some((ticket, answered));
        self.due.extend((!mailbox.mail.bytes.is_empty()).then_some(client));
        earlier
    }

    pub(crate) fn deliver(&mut self, answers: &mut Vec<PartitionResponse>) {
        answers.append(&mut self.ended);
        while let Some(client) = self.due.pop_first() {
            answers.extend(self.mailboxes.get_mut(&client).and_then(Mailbox::answer));
        }
    }

    pub(crate) fn tidy(&mut self, now: u64, has_gone: impl Fn(Ticket) -> bool) {
        let mut gone = Vec::new();
        for (client, mailbox) in &mut self.mailboxes {
            match mailbox.listener {
                Some((ticket, _)) if !has_gone(ticket) => mailbox.last_listened_ms = now,
                None if Duration::from_millis(now.saturating_sub(mailbox.last_listened_ms))
                    < MAILBOX_TIME_MAX => {}
                _ => gone.push(*client),
            }
        }
        for client in gone {
            self.remove(client);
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
    check_value(words[1].len() + words[2].len())?;
    call.out.integer(call.channels.publish(words[1], words[2], is_spread));
    Ok(())
}

/// Handles `JOIN kind first|again name…`, and `LEAVE` with the same arguments. Both commands complete the client's
/// pending `LISTEN`. Their reply contains any earlier messages that have not been sent yet.
fn subscribe(call: &mut CommandContext<'_>, words: Args<'_>, joins: bool) -> CommandResult {
    let (client, channels) = (call.asked.client, &mut *call.channels);
    let kind = KINDS.iter().position(|kind| kind.as_bytes() == words[1]).ok_or(SYNTAX)?;
    check(kind, &words[3..])?;
    if words[2] == b"again" && !channels.mailboxes.contains_key(&client) {
        return Err(LOST);
    }
    let mailbox = channels.mailboxes.entry(client).or_default();
    (mailbox.mail.is_resp3, mailbox.last_listened_ms) = (call.out.is_resp3, call.table.now());
    call.answers.extend(mailbox.answer());
    call.out.bulk(std::mem::take(&mut mailbox.mail.bytes));
    for name in &words[3..] {
        if joins {
            mailbox.names.insert((kind, Box::from(*name)));
            channels.subscribers[kind].entry(Box::from(*name)).or_default().insert(client);
        } else {
            mailbox.names.remove(&(kind, Box::from(*name)));
        }
    }
    if mailbox.names.is_empty() {
        channels.mailboxes.remove(&client);
    }
    for name in words[3..].iter().filter(|_| !joins) {
        channels.unsubscribe(client, kind, name);
    }
    Ok(())
}

fn listen(call: &mut CommandContext<'_>, _: Args<'_>) -> CommandResult {
    call.channels.mailboxes.get(&call.asked.client).ok_or(LOST)?;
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
