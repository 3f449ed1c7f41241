//! The queued messages of a partition's subscribers and tracking clients.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pyralog_wire::message::SpaceAnswered;

use crate::limits::{MAILBOX_BYTES_MAX, MAILBOX_TIME_MAX, MAILBOXES_BYTES_MAX, TRACKING_HEARTBEAT};
use crate::owner::{PartitionResponse, Ticket};
use crate::reply::ReplyWriter;

/// The subscription kinds and names of a client.
type Names = BTreeSet<(usize, Box<[u8]>)>;

#[derive(Default)]
pub(super) struct Mailbox {
    mail: ReplyWriter,
    pub(super) names: Names,
    listener: Option<(Ticket, SpaceAnswered)>,
    /// The last time at which the subscriber was known to be listening, in milliseconds.
    last_listened_ms: u64,
    last_heartbeat_ms: u64,
    /// Whether the next response is sent even if it is empty, and only after the node has confirmed its leadership.
    is_heartbeat_due: bool,
    /// Whether the next response waits until the log contains all changes so far.
    is_held: bool,
}

#[derive(Default)]
pub(crate) struct Mailboxes {
    all: BTreeMap<u64, Mailbox>,
    /// The clients whose pending `LISTEN` must get a reply.
    due: BTreeSet<u64>,
    /// The clients that have missed a message, and must be removed.
    pub(super) overflowed: BTreeSet<u64>,
    ended: Vec<PartitionResponse>,
    /// The total size of the queued messages.
    bytes: usize,
}

impl Mailboxes {
    pub(super) fn has(&self, client: u64) -> bool {
        self.all.contains_key(&client)
    }

    /// Returns the mailbox of a client, which is created if necessary.
    pub(super) fn open(&mut self, client: u64, is_resp3: bool, now: u64) -> &mut Mailbox {
        let new =
            || Mailbox { mail: ReplyWriter::large(), last_heartbeat_ms: now, ..Mailbox::default() };
        let mailbox = self.all.entry(client).or_insert_with(new);
        (mailbox.mail.is_resp3, mailbox.last_listened_ms) = (is_resp3, now);
        mailbox
    }

    fn take_mail(&mut self, client: u64) -> Vec<u8> {
        let mail = self.all.get_mut(&client).map(|it| std::mem::take(&mut it.mail.bytes));
        mail.inspect(|mail| self.bytes -= mail.len()).unwrap_or_default()
    }

    /// Completes the pending `LISTEN`, if there is one, with the queued messages as one bulk string.
    fn answer(&mut self, client: u64, latest_version: u64) -> Option<PartitionResponse> {
        let mailbox = self.all.get_mut(&client)?;
        let (ticket, answered) = mailbox.listener.take()?;
        // A response with any version needs proof of leadership.
        let version = u64::from(std::mem::take(&mut mailbox.is_heartbeat_due));
        let version = if std::mem::take(&mut mailbox.is_held) { latest_version } else { version };
        let mut out = ReplyWriter::default();
        out.bulk(self.take_mail(client));
        Some(PartitionResponse { ticket, answered, replies: out.bytes, version })
    }

    /// Completes a client's pending `LISTEN`. Returns the messages that are still queued after that.
    pub(super) fn interrupt(&mut self, client: u64) -> Vec<u8> {
        let answer = self.answer(client, 0);
        self.ended.extend(answer);
        self.take_mail(client)
    }

    /// Queues the message that `write` produces, if the client has a mailbox.
    pub(super) fn send(&mut self, client: u64, write: impl FnOnce(&mut ReplyWriter)) {
        let mailbox = self.all.get_mut(&client).filter(|_| !self.overflowed.contains(&client));
        let Some(Mailbox { mail, .. }) = mailbox else { return };
        let before = mail.bytes.len();
        write(mail);
        self.bytes += mail.bytes.len() - before;
        self.due.insert(client);
        if before > MAILBOX_BYTES_MAX {
            self.overflow(client);
        }
        while self.bytes > MAILBOXES_BYTES_MAX {
            let longest = self.all.iter().max_by_key(|(_, it)| it.mail.bytes.len());
            self.overflow(*longest.expect("a mailbox holds the messages").0);
        }
    }

    fn overflow(&mut self, client: u64) {
        self.take_mail(client);
        self.overflowed.insert(client);
    }

    /// Delays a client's queued messages until the log contains all changes so far.
    pub(super) fn hold(&mut self, client: u64) {
        if let Some(mailbox) = self.all.get_mut(&client) {
            mailbox.is_held |= !mailbox.mail.bytes.is_empty();
        }
    }

    pub(super) fn send_heartbeat(&mut self, client: u64, now: u64) {
        let Some(mailbox) = self.all.get_mut(&client) else { return };
        if Duration::from_millis(now.abs_diff(mailbox.last_heartbeat_ms)) >= TRACKING_HEARTBEAT {
            (mailbox.last_heartbeat_ms, mailbox.is_heartbeat_due) = (now, true);
            self.due.insert(client);
        }
    }

    /// Removes a mailbox with its messages, and returns its subscriptions.
    pub(super) fn remove(&mut self, client: u64) -> Names {
        self.take_mail(client);
        self.interrupt(client);
        self.all.remove(&client).map_or_default(|mailbox| mailbox.names)
    }

    /// Registers a request that waits for messages in a client's mailbox. If an earlier request was already waiting,
    /// replaces that request and returns the reply to it.
    pub(crate) fn listen(
        &mut self,
        client: u64,
        ticket: Ticket,
        answered: SpaceAnswered,
    ) -> Option<PartitionResponse> {
        let earlier = self.answer(client, 0);
        let mailbox = self.all.get_mut(&client)?;
        mailbox.listener = Some((ticket, answered));
        self.due
            .extend((mailbox.is_heartbeat_due || !mailbox.mail.bytes.is_empty()).then_some(client));
        earlier
    }

    pub(crate) fn deliver(&mut self, answers: &mut Vec<PartitionResponse>, latest_version: u64) {
        answers.append(&mut self.ended);
        while let Some(client) = self.due.pop_first() {
            answers.extend(self.answer(client, latest_version));
        }
    }

    /// Returns the clients that have cancelled their poll, or have not polled for too long.
    pub(super) fn find_abandoned(
        &mut self,
        now: u64,
        has_gone: impl Fn(Ticket) -> bool,
    ) -> Vec<u64> {
        let mut gone = Vec::new();
        for (client, mailbox) in &mut self.all {
            match mailbox.listener {
                Some((ticket, _)) if !has_gone(ticket) => mailbox.last_listened_ms = now,
                None if Duration::from_millis(now.saturating_sub(mailbox.last_listened_ms))
                    < MAILBOX_TIME_MAX => {}
                _ => gone.push(*client),
            }
        }
        gone
    }
}
