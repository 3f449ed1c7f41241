//! `CLIENT TRACKING`. The connection polls a [mailbox](pyralog_kv::channels) on each partition that it reads, and passes
//! the invalidations to its client or to another connection.
//!
//! A client must get the reply to a read before that reply's invalidation, or it would keep the stale value. The
//! mailboxes are therefore polled only while no reply is outstanding.
//!
//! If a poll fails or a heartbeat is late, invalidations may have been lost. The connection then invalidates all keys and
//! closes, so that the client starts again with an empty cache.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::task::{Context, Poll};

use futures_util::future::{Either, LocalBoxFuture, select};
use pyralog_formats::ids::LogId;
use pyralog_kv::arguments::{
    CommandError, Options, SYNTAX, check_names, integer, lower, printable_argument, refuse,
};
use pyralog_kv::commands::CommandResult;
use pyralog_kv::limits::PREFIXES_MAX;
use pyralog_kv::reply::{ReplyWriter, split_off};
use pyralog_kv::request::RequestHeader;
use pyralog_wire::message::{AskSpace, SpaceInfo};
use pyralog_wire::resp::Reply;

use super::RedisConnection;
use super::registry::{ClientAction, ClientInfo};
use super::requests::{Target, command, send};
use crate::limits::HEARTBEAT_WAIT_MAX;

/// The message that invalidates all keys.
const ALL_KEYS: &[u8] = b"*-1\r\n";

/// The keys for which a client gets invalidations.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum TrackingMode {
    #[default]
    AllReads,
    OptIn,
    OptOut,
    Broadcast,
}

#[derive(Default)]
struct TrackingOptions {
    mode: TrackingMode,
    prefixes: Vec<Vec<u8>>,
    /// The id of the connection that receives the invalidations, or 0 for this one.
    redirect: u64,
    is_noloop: bool,
}

struct MailboxPoll {
    hub: AskSpace,
    /// The pending poll, which resolves to `None` if messages may have been lost.
    pending: Option<LocalBoxFuture<'static, Option<Vec<u8>>>>,
}

#[derive(Default)]
pub(super) struct Tracker {
    /// The id of the mailboxes, or 0 if tracking is off. It is new each time that tracking is turned on.
    id: u64,
    options: TrackingOptions,
    /// Whether `CLIENT CACHING` applies to the next command.
    pub(super) is_toggled: bool,
    is_redirect_broken: bool,
    /// The key-value spaces that have a mailbox on every partition.
    registered: BTreeSet<LogId>,
    polls: BTreeMap<(LogId, u32), MailboxPoll>,
    /// The pending delivery to the connection that receives the invalidations.
    forwarding: Option<LocalBoxFuture<'static, Result<Vec<ClientInfo>, CommandError>>>,
}

impl TrackingOptions {
    fn parse(mut options: Options<'_>) -> Result<Self, CommandError> {
        let mut parsed = Self::default();
        while let Some(name) = options.name() {
            let mut mode = parsed.mode;
            match &*name {
                b"redirect" => parsed.redirect = integer(options.value()?)?.cast_unsigned(),
                b"prefix" => parsed.prefixes.push(options.value()?.to_vec()),
                b"noloop" => parsed.is_noloop = true,
                b"bcast" => mode = TrackingMode::Broadcast,
                b"optin" => mode = TrackingMode::OptIn,
                b"optout" => mode = TrackingMode::OptOut,
                _ => return Err(SYNTAX),
            }
            if ![TrackingMode::AllReads, mode].contains(&std::mem::replace(&mut parsed.mode, mode))
            {
                return refuse("You can use only one of BCAST, OPTIN and OPTOUT");
            }
        }
        match (parsed.mode == TrackingMode::Broadcast, parsed.prefixes.is_empty()) {
            (true, true) => parsed.prefixes.push(Vec::new()),
            (false, false) => return refuse("PREFIX option requires BCAST mode to be enabled"),
            _ => {}
        }
        Ok(parsed)
    }

    /// Adds the prefixes that the client already tracks. Fails if two prefixes overlap.
    fn keep_prefixes(&mut self, old: &[Vec<u8>]) -> CommandResult {
        let count = self.prefixes.len();
        self.prefixes.retain(|it| !old.contains(it));
        if count + old.len() > PREFIXES_MAX {
            return refuse(format_args!("a client may track at most {PREFIXES_MAX} prefixes"));
        }
        for (at, new) in self.prefixes.iter().enumerate() {
            check_names([&&new[..]])?;
            let mut others = old.iter().chain(&self.prefixes[at + 1..]);
            if let Some(other) = others.find(|it| it.starts_with(new) || new.starts_with(it)) {
                let [new, other] = [new, other].map(|it| printable_argument(it));
                return refuse(format_args!("Prefix '{new}' overlaps with the prefix '{other}'"));
            }
        }
        self.prefixes.extend_from_slice(old);
        Ok(())
    }
}

impl Tracker {
    pub(super) fn is_on(&self) -> bool {
        self.id != 0
    }

    pub(super) fn redirect(&self) -> Option<u64> {
        self.is_on().then_some(self.options.redirect)
    }

    /// Returns whether mailboxes must be created before the client uses a key-value space.
    pub(super) fn must_register(&self, space: &SpaceInfo) -> bool {
        self.is_on() && !self.registered.contains(&space.log)
    }

    /// Writes the reply to `CLIENT TRACKINGINFO`.
    pub(super) fn describe(&self, out: &mut ReplyWriter) {
        let (mode, caching) = match self.options.mode {
            TrackingMode::AllReads => (None, None),
            TrackingMode::OptIn => (Some("optin"), Some("caching-yes")),
            TrackingMode::OptOut => (Some("optout"), Some("caching-no")),
            TrackingMode::Broadcast => (Some("bcast"), None),
        };
        let flags = [
            Some(if self.is_on() { "on" } else { "off" }),
            mode,
            caching.filter(|_| self.is_toggled),
            self.options.is_noloop.then_some("noloop"),
            self.is_redirect_broken.then_some("broken_redirect"),
        ];
        out.map(3);
        out.field("flags").set(flags.iter().flatten().count());
        flags.into_iter().flatten().for_each(|flag| out.bulk(flag));
        out.field("redirect").integer(self.redirect().map_or(-1, u64::cast_signed));
        out.field("prefixes").bulks(self.options.prefixes.iter());
    }
}

impl RedisConnection {
    /// Returns the header for the next command.
    pub(super) fn request_header(&self) -> RequestHeader {
        let Tracker { id, options, is_toggled, .. } = &self.tracker;
        let tracks_reads = match options.mode {
            TrackingMode::AllReads => *id != 0,
            TrackingMode::OptIn => *is_toggled,
            TrackingMode::OptOut => !is_toggled,
            TrackingMode::Broadcast => false,
        };
        RequestHeader { tracker: *id, tracks_reads, is_noloop: options.is_noloop }
    }

    pub(super) async fn start_tracking(&mut self, options: Options<'_>) -> CommandResult {
        let mut options = TrackingOptions::parse(options)?;
        let modes = [options.mode, self.tracker.options.mode];
        let is_opt = modes.contains(&TrackingMode::OptIn) && modes.contains(&TrackingMode::OptOut);
        if self.tracker.is_on()
            && modes[0] != modes[1]
            && (is_opt || modes.contains(&TrackingMode::Broadcast))
        {
            return refuse(
                "You can't switch the tracking mode before disabling tracking for this client",
            );
        }
        options.keep_prefixes(&self.tracker.options.prefixes)?;
        let probe = ClientAction::Invalidate(options.redirect, Vec::new());
        if options.redirect != 0 && self.act_on_clients(probe).await?.is_empty() {
            return refuse("The client ID you want redirect to does not exist");
        }
        if options.mode == TrackingMode::Broadcast {
            for poll in self.tracker.polls.values() {
                self.open_mailbox(poll.hub, "again", &options).await?;
            }
        }
        let tracker = &mut self.tracker;
        (tracker.options, tracker.is_redirect_broken) = (options, false);
        tracker.id = if tracker.is_on() { tracker.id } else { self.core.random() >> 2 | 1 };
        self.register_broadcasts().await?;
        self.out.ok();
        Ok(())
    }

    pub(super) async fn stop_tracking(&mut self) {
        let Tracker { id, polls, forwarding, .. } = std::mem::take(&mut self.tracker);
        self.round.header = self.request_header();
        // The errors can be ignored, because a partition also removes a mailbox that is no longer polled.
        if let Some(forwarding) = forwarding {
            forwarding.await.ok();
        }
        for poll in polls.into_values().filter(|_| !self.is_closed) {
            send(&self.core, poll.hub, command(&["unblock", &id.to_string(), "gone"])).await.ok();
        }
    }

    pub(super) fn choose_caching(&mut self, choice: &[u8]) -> CommandResult {
        match (&*lower(choice), self.tracker.options.mode) {
            (b"yes", TrackingMode::OptIn) | (b"no", TrackingMode::OptOut) => {
                self.tracker.is_toggled = true;
            }
            (b"yes" | b"no", _) => {
                return refuse(
                    "CLIENT CACHING YES requires tracking in OPTIN mode, and NO requires OPTOUT mode",
                );
            }
            _ => return Err(SYNTAX),
        }
        self.round.push_local_reply(self.out.is_resp3, ReplyWriter::ok);
        Ok(())
    }

    async fn open_mailbox(
        &self,
        hub: AskSpace,
        how: &str,
        options: &TrackingOptions,
    ) -> CommandResult {
        let prefixes = options.prefixes.iter().map(Vec::as_slice);
        let words: Vec<_> = [b"track", how.as_bytes()].into_iter().chain(prefixes).collect();
        Target::from(hub).ask(&*self.core, &words).await.map(drop)
    }

    /// Creates the mailboxes in the selected key-value space, which must be open.
    pub(super) async fn register_tracker(&mut self) -> CommandResult {
        let log = self.partition_request(0).log;
        for partition in 0..self.partitions() {
            let asked = self.partition_request(partition);
            let hub =
                AskSpace { client: self.tracker.id, may_write: false, is_resp3: false, ..asked };
            if !self.tracker.polls.contains_key(&(log, partition)) {
                self.open_mailbox(hub, "first", &self.tracker.options).await?;
                self.tracker.polls.insert((log, partition), MailboxPoll { hub, pending: None });
            }
        }
        self.tracker.registered.insert(log);
        Ok(())
    }

    /// Creates the mailboxes for broadcast mode at once, because such a client may never read a key. A client may
    /// have no grant on the space that it starts in, so such a space is skipped.
    pub(super) async fn register_broadcasts(&mut self) -> CommandResult {
        if self.tracker.options.mode != TrackingMode::Broadcast {
            return Ok(());
        }
        match self.require_space(&*self.core.rights()?).await {
            Err(denied) if denied.0.starts_with("NOPERM") => Ok(()),
            Err(error) => Err(error),
            Ok(()) => self.register_tracker().await,
        }
    }

    /// Returns the messages that have arrived in the mailboxes, and polls each mailbox again.
    fn collect_invalidations(&mut self, context: &mut Context<'_>) -> Vec<u8> {
        let mut mail = Vec::new();
        for MailboxPoll { hub, pending } in self.tracker.polls.values_mut() {
            let listen = || {
                let (replies, late) = (
                    send(&self.core, *hub, command(&["listen"])),
                    self.core.sleep(HEARTBEAT_WAIT_MAX),
                );
                Box::pin(async {
                    let Either::Left((Ok((_, replies)), _)) = select(pin!(replies), late).await
                    else {
                        return None;
                    };
                    if let Reply::Bytes(mail) = Reply::read(&mut &replies[..])? {
                        Some(mail)
                    } else {
                        None
                    }
                }) as _
            };
            while !self.is_closed
                && let Poll::Ready(more) = pending.get_or_insert_with(listen).as_mut().poll(context)
            {
                (*pending, self.is_closed) = (None, more.is_none());
                mail.extend_from_slice(more.as_deref().unwrap_or(ALL_KEYS));
            }
        }
        mail
    }

    /// Passes on the invalidations that have arrived. Returns `Ready` if there is new output or the connection must close.
    pub(super) fn poll_invalidations(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let (before, redirect) = (self.out.bytes.len(), self.tracker.options.redirect);
        let was_closed = self.is_closed;
        let redirected = self.registration.take_mail(context);
        self.write_invalidations(&redirected);
        loop {
            if let Some(forwarding) = &mut self.tracker.forwarding {
                let Poll::Ready(receivers) = forwarding.as_mut().poll(context) else { break };
                self.tracker.forwarding = None;
                self.is_closed |= receivers.is_err();
                self.tracker.is_redirect_broken = receivers.is_ok_and(|it| it.is_empty());
                if self.tracker.is_redirect_broken && self.out.is_resp3 {
                    self.out.push(2);
                    self.out.field("tracking-redir-broken").integer(redirect);
                }
            }
            let mail = self.collect_invalidations(context);
            if mail.is_empty() || redirect == 0 {
                // In RESP2, only another connection can receive invalidations.
                self.write_invalidations(if self.out.is_resp3 { &mail } else { &[] });
                break;
            }
            self.tracker.forwarding =
                Some(Box::pin(self.act_on_clients(ClientAction::Invalidate(redirect, mail))));
        }
        if self.out.bytes.len() > before || self.is_closed != was_closed {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    fn write_invalidations(&mut self, mut mail: &[u8]) {
        let out = &mut self.out;
        while let Some(keys) =
            split_off(&mut mail).filter(|_| out.is_resp3 || self.subscriber.is_active())
        {
            out.start = out.bytes.len();
            if out.is_resp3 {
                out.push(2);
                out.bulk("invalidate");
            } else {
                out.push(3);
                out.field("message").bulk("__redis__:invalidate");
            }
            if keys == ALL_KEYS { out.null() } else { out.raw(keys) }
        }
    }
}
