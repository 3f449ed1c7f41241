//! The subscriptions of a connection, and its long poll for [messages](pyralog_kv::channels).

use std::collections::BTreeSet;
use std::task::{Context, Poll, ready};

use futures_util::future::LocalBoxFuture;
use pyralog_kv::arguments::{Args, refuse};
use pyralog_kv::channels::{self, KINDS};
use pyralog_kv::commands::CommandResult;
use pyralog_kv::reply::split_off;
use pyralog_wire::message::AskSpace;
use pyralog_wire::resp::{Reply, integer, read_line};
use pyralog_wire::rights::Permission;

use super::{RedisConnection, Replies, command, send};
use crate::limits::SUBSCRIPTION_BYTES_MAX;

#[derive(Default)]
pub(super) struct Subscriber {
    names: [BTreeSet<Vec<u8>>; 3],
    bytes: usize,
    /// The partition that holds the connection's mailbox, while the mailbox exists.
    pub(super) hub: Option<AskSpace>,
    listening: Option<LocalBoxFuture<'static, Replies>>,
}

impl Subscriber {
    pub(super) fn is_active(&self) -> bool {
        self.hub.is_some()
    }

    /// Returns the numbers of subscribed channels, patterns and shard channels.
    pub(super) fn counts(&self) -> [usize; 3] {
        self.names.each_ref().map(BTreeSet::len)
    }

    /// Rejects most commands while a RESP2 connection is subscribed, because the client could not distinguish a reply
    /// from a message.
    pub(super) fn permit(&self, name: &str, is_resp3: bool) -> CommandResult {
        if !self.is_active()
            || is_resp3
            || name.ends_with("subscribe")
            || matches!(name, "ping" | "quit" | "reset")
        {
            return Ok(());
        }
        refuse(format_args!(
            "Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
        ))
    }
}

impl RedisConnection {
    /// Forwards messages to the client. A subscriber that may have missed messages is disconnected.
    fn forward_messages(&mut self, replies: Replies) {
        if replies.is_err() {
            self.report_revocation();
        }
        match replies.ok().and_then(|(_, replies)| Reply::read(&mut &replies[..])) {
            Some(Reply::Bytes(mail)) => self.forward_permitted(&mail),
            _ => self.is_closed = true,
        }
    }

    /// Forwards the messages of the own key-value space, and those of the other spaces that the client may read.
    fn forward_permitted(&mut self, mut mail: &[u8]) {
        while let Some(frame) = split_off(&mut mail) {
            let Some((b':', source)) = read_line(&mut &frame[..]) else {
                self.out.bytes.extend_from_slice(frame);
                continue;
            };
            let (source, databases) =
                (integer(source).map(i64::unsigned_abs), self.core.databases());
            let space = databases.iter().find(|it| Some(it.log.get()) == source);
            if !space.is_some_and(|space| self.may(Permission::Read, space)) {
                split_off(&mut mail);
            }
        }
    }

    /// Returns `Ready` once messages have been forwarded. Always returns `Pending` if there is no subscription.
    pub(super) fn poll_messages(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(hub) = self.subscriber.hub.filter(|_| !self.is_closed) else {
            return Poll::Pending;
        };
        let ask = || Box::pin(send(&self.core, hub, command(&["listen"]))) as _;
        let replies =
            ready!(self.subscriber.listening.get_or_insert_with(ask).as_mut().poll(context));
        self.subscriber.listening = None;
        self.forward_messages(replies);
        Poll::Ready(())
    }

    /// Executes any of the subscribe and unsubscribe commands.
    pub(super) async fn subscribe(&mut self, name: &str, wanted: Args<'_>) -> CommandResult {
        let joins = !name.ends_with("unsubscribe");
        let prefix = name.trim_end_matches("unsubscribe").trim_end_matches("subscribe");
        let kind = KINDS
            .iter()
            .position(|kind| *kind == prefix)
            .expect("the command is a subscribe or unsubscribe command");
        let mut names: Vec<_> = wanted.iter().map(|name| name.to_vec()).collect();
        if names.is_empty() {
            names.extend(self.subscriber.names[kind].iter().cloned());
        }
        if joins
            && self.subscriber.bytes + names.iter().map(|name| name.len() + 100).sum::<usize>()
                > SUBSCRIPTION_BYTES_MAX
        {
            return refuse("this connection has too many subscriptions");
        }
        channels::check(kind, wanted)?;
        let first = AskSpace { client: self.id, may_write: false, ..self.partition_request(0) };
        let hub = self.subscriber.hub.unwrap_or(first);
        let head = [
            if joins { "join" } else { "leave" },
            prefix,
            if self.subscriber.is_active() { "again" } else { "first" },
        ];
        let words = [&head.map(Vec::from)[..], &names].concat();
        let (answered, mail) = send(&self.core, hub, command(&words)).await?;
        if let Some(listening) = self.subscriber.listening.take() {
            let earlier = listening.await;
            self.forward_messages(earlier);
        }
        self.forward_messages(Ok((answered, mail)));
        let Subscriber { names: own, bytes, .. } = &mut self.subscriber;
        for changed in names.iter().map(Some).chain(names.is_empty().then_some(None)) {
            match changed {
                Some(it) if joins && own[kind].insert(it.clone()) => *bytes += it.len() + 100,
                Some(it) if !joins && own[kind].remove(it) => *bytes -= it.len() + 100,
                _ => {}
            }
            self.out.start = self.out.bytes.len();
            self.out.push(3);
            self.out.bulk(name);
            self.out.optional(changed);
            self.out.integer(if kind == 2 { own[2].len() } else { own[0].len() + own[1].len() });
        }
        self.subscriber.hub = (*bytes > 0).then_some(hub);
        Ok(())
    }
}
