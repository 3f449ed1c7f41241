//! The registry of a core's connections, through which they list, kill, pause and notify each other. It also limits the
//! total size of their buffers.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pyralog_kv::limits::MAILBOX_BYTES_MAX;

use super::Core;
use crate::limits::BUFFERS_BYTES_MAX;

/// The size up to which a buffer does not count against the limit. The number of connections bounds this memory.
const FREE_BUFFER_BYTES: usize = 16 << 10;

/// The Redis connections of one core.
#[derive(Debug, Default)]
pub struct ClientRegistry {
    open: RefCell<BTreeMap<u64, Rc<Entry>>>,
    /// The pause of each account.
    pauses: RefCell<BTreeMap<String, Pause>>,
    accepted: Cell<u64>,
    refused: Cell<u64>,
    input_bytes: Cell<u64>,
    output_bytes: Cell<u64>,
    /// The total size of the buffers of the connections that have not been killed.
    buffered: Cell<usize>,
}

#[derive(Debug, Default)]
struct Entry {
    info: Rc<RefCell<ClientInfo>>,
    /// The invalidations that other connections have redirected to this one.
    inbox: RefCell<Vec<u8>>,
    is_killed: Cell<bool>,
    /// The waker of the connection's task.
    waker: RefCell<Option<Waker>>,
}

/// A request to the [`ClientRegistry`] of a core.
#[derive(Clone, Debug)]
pub enum ClientQuery {
    /// Requests only the counters.
    Count,
    /// Applies an action to the connections of an account.
    Act(String, ClientAction),
}

/// An action on the connections of an account.
#[derive(Clone, Debug)]
pub enum ClientAction {
    List,
    Kill(BTreeSet<u64>),
    /// Starts, extends or ends a pause.
    Pause(Option<Pause>),
    /// Delivers invalidations to the connection with this id.
    Invalidate(u64, Vec<u8>),
}

/// The state of `CLIENT PAUSE`.
#[derive(Clone, Copy, Debug)]
pub struct Pause {
    pub(super) until: Duration,
    pub(super) allows_reads: bool,
}

/// The result of a [`ClientQuery`] on one core.
#[derive(Clone, Debug)]
pub struct ClientReport {
    pub(super) open: u64,
    pub(super) tracking: u64,
    pub(super) accepted: u64,
    pub(super) refused: u64,
    pub(super) input_bytes: u64,
    pub(super) output_bytes: u64,
    /// The connections that the action has affected.
    pub(super) clients: Vec<ClientInfo>,
}

/// The state of a connection as of its last batch of commands. Times are measured from the start of the server.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags of `CLIENT LIST` are independent")]
pub(super) struct ClientInfo {
    pub(super) id: u64,
    /// The client's address and the server's address.
    pub(super) addresses: Option<[SocketAddr; 2]>,
    /// The account, which is empty on a server without accounts. It is `None` until the client has logged in.
    pub(super) account: Option<String>,
    pub(super) name: String,
    pub(super) library_name: String,
    pub(super) library_version: String,
    pub(super) database: Option<u16>,
    pub(super) connected: Duration,
    pub(super) active: Duration,
    pub(super) command: &'static str,
    pub(super) subscriptions: [usize; 3],
    pub(super) queued: Option<usize>,
    /// The client that receives the invalidations, 0 for this client, or `None` if tracking is off.
    pub(super) redirect: Option<u64>,
    /// The counted sizes of the input buffer and of the other buffers.
    buffers: [usize; 2],
    pub(super) is_blocked: bool,
    pub(super) is_resp3: bool,
    pub(super) is_closing: bool,
    /// Whether the connection is closed only as a last resort when the buffers are too large, as with `CLIENT NO-EVICT`.
    pub(super) is_protected: bool,
}

/// A reference to a connection's entry in the registry.
#[derive(Clone, Debug)]
pub struct ConnectionHandle {
    registry: Rc<ClientRegistry>,
    entry: Rc<Entry>,
}

/// A connection's entry in the registry. Dropping it removes the entry.
pub(super) struct Registration {
    pub(super) handle: ConnectionHandle,
    pub(super) info: Rc<RefCell<ClientInfo>>,
}

impl ClientRegistry {
    /// Counts a connection that exceeded the limit.
    pub fn count_refusal(&self) {
        self.refused.update(|count| count + 1);
    }

    /// Executes a query.
    #[must_use]
    pub fn execute(&self, query: &ClientQuery) -> ClientReport {
        let open = self.open.borrow();
        let is_tracking =
            |it: &&Rc<Entry>| it.info.borrow().redirect.is_some() && !it.info.borrow().is_closing;
        let (tracking, clients) = match query {
            ClientQuery::Count => (open.values().filter(is_tracking).count(), Vec::new()),
            ClientQuery::Act(account, action) => (0, self.act(account, action)),
        };
        ClientReport {
            open: open.len() as u64,
            tracking: tracking as u64,
            accepted: self.accepted.get(),
            refused: self.refused.get(),
            input_bytes: self.input_bytes.get(),
            output_bytes: self.output_bytes.get(),
            clients,
        }
    }

    fn act(&self, account: &str, action: &ClientAction) -> Vec<ClientInfo> {
        let open = self.open.borrow();
        let mut entries: Vec<_> = match action {
            ClientAction::List => open.values().collect(),
            ClientAction::Kill(ids) => ids.iter().filter_map(|id| open.get(id)).collect(),
            ClientAction::Invalidate(id, _) => Vec::from_iter(open.get(id)),
            ClientAction::Pause(pause) => {
                let mut pauses = self.pauses.borrow_mut();
                // As in Redis, a new pause neither shortens nor relaxes the current one.
                if let (old, Some(new)) = (pauses.remove(account), *pause) {
                    let Pause { until, allows_reads } = old.unwrap_or(new);
                    let (until, allows_reads) =
                        (until.max(new.until), allows_reads && new.allows_reads);
                    pauses.insert(account.to_owned(), Pause { until, allows_reads });
                }
                Vec::new()
            }
        };
        entries.retain(|entry| {
            let info = entry.info.borrow();
            info.account.as_deref() == Some(account) && !info.is_closing && !entry.is_killed.get()
        });
        for entry in &entries {
            match action {
                ClientAction::Invalidate(_, mail)
                    if entry.inbox.borrow().len() <= MAILBOX_BYTES_MAX =>
                {
                    entry.inbox.borrow_mut().extend(mail);
                    entry.wake();
                }
                ClientAction::Invalidate(..) | ClientAction::Kill(_) => self.kill(entry),
                ClientAction::List | ClientAction::Pause(_) => {}
            }
        }
        entries.into_iter().map(|entry| entry.info.borrow().clone()).collect()
    }

    fn kill(&self, entry: &Entry) {
        let [input, output] = std::mem::take(&mut entry.info.borrow_mut().buffers);
        self.buffered.update(|total| total - input - output);
        entry.is_killed.set(true);
        entry.wake();
    }
}

impl Entry {
    fn wake(&self) {
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    fn register(&self, context: &Context<'_>) {
        let mut waker = self.waker.borrow_mut();
        if !waker.as_ref().is_some_and(|it| it.will_wake(context.waker())) {
            *waker = Some(context.waker().clone());
        }
    }
}

impl ConnectionHandle {
    /// Reports the size of the input buffer.
    pub fn set_input_bytes(&self, bytes: usize) {
        self.set_buffer(0, bytes);
    }

    pub(super) fn set_output_bytes(&self, bytes: usize) {
        self.set_buffer(1, bytes);
    }

    /// Reports that `bytes` of output have been sent.
    pub fn release_output(&self, bytes: usize) {
        let counted = self.entry.info.borrow().buffers[1];
        self.set_buffer(1, (counted + FREE_BUFFER_BYTES).saturating_sub(bytes));
    }

    /// Updates the size of a buffer, and kills connections until the total is within the limit.
    fn set_buffer(&self, index: usize, bytes: usize) {
        let Self { registry, entry } = self;
        let new = if entry.is_killed.get() { 0 } else { bytes.saturating_sub(FREE_BUFFER_BYTES) };
        let old = std::mem::replace(&mut entry.info.borrow_mut().buffers[index], new);
        registry.buffered.update(|total| total + new - old);
        while registry.buffered.get() > BUFFERS_BYTES_MAX {
            let rank = |entry: &&Rc<Entry>| {
                let ClientInfo { buffers: [input, output], is_protected, .. } =
                    *entry.info.borrow();
                (!is_protected && input + output > 0, input + output)
            };
            let open = registry.open.borrow();
            registry.kill(open.values().max_by_key(rank).expect("a connection has the buffers"));
        }
    }

    /// Resolves when the connection must be closed, because of `CLIENT KILL` or the limit on buffers. It must be polled
    /// by the connection's task.
    pub async fn killed(&self) {
        poll_fn(|context| {
            self.entry.register(context);
            if self.entry.is_killed.get() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Returns whether the connection must be closed.
    #[must_use]
    pub fn is_killed(&self) -> bool {
        self.entry.is_killed.get()
    }
}

impl Registration {
    pub(super) fn new(core: &dyn Core, id: u64) -> Self {
        let (now, addresses) = (core.uptime(), Some(core.addresses()));
        let info = ClientInfo {
            id,
            addresses,
            connected: now,
            active: now,
            command: "NULL",
            ..ClientInfo::default()
        };
        Self::insert(core.registry(), info)
    }

    fn insert(registry: Rc<ClientRegistry>, info: ClientInfo) -> Self {
        let (id, info) = (info.id, Rc::new(RefCell::new(info)));
        let entry = Rc::new(Entry { info: Rc::clone(&info), ..Entry::default() });
        registry.open.borrow_mut().insert(id, Rc::clone(&entry));
        registry.accepted.update(|count| count + 1);
        Self { handle: ConnectionHandle { registry, entry }, info }
    }

    pub(super) fn count_traffic(&self, input_bytes: usize, output_bytes: usize) {
        self.handle.registry.input_bytes.update(|sum| sum + input_bytes as u64);
        self.handle.registry.output_bytes.update(|sum| sum + output_bytes as u64);
    }

    /// Returns the current pause of the client's account, if there is one.
    pub(super) fn pause(&self, core: &dyn Core) -> Option<Pause> {
        let mut pauses = self.handle.registry.pauses.borrow_mut();
        pauses.retain(|_, pause| pause.until > core.uptime());
        if pauses.is_empty() { None } else { pauses.get(&core.rights().ok()?.account).copied() }
    }

    pub(super) fn has_mail(&self) -> bool {
        !self.handle.entry.inbox.borrow().is_empty()
    }

    /// Removes and returns the redirected invalidations. The task is woken when more arrive.
    pub(super) fn take_mail(&self, context: &Context<'_>) -> Vec<u8> {
        self.handle.entry.register(context);
        self.handle.entry.inbox.take()
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let ConnectionHandle { registry, entry } = &self.handle;
        entry.waker.take();
        registry.kill(entry);
        registry.open.borrow_mut().remove(&self.info.borrow().id);
    }
}

impl ClientInfo {
    pub(super) fn is_subscriber(&self) -> bool {
        self.subscriptions != [0; 3]
    }

    pub(super) fn user(&self) -> &str {
        self.account.as_deref().filter(|it| !it.is_empty()).unwrap_or("default")
    }

    /// Appends the line of `CLIENT LIST`. Client libraries require the fields for all of Redis's buffers, so most are 0.
    pub(super) fn write(&self, text: &mut String, now: Duration) {
        let Self { id, name, library_name, library_version, command, .. } = self;
        let [addr, laddr] = self.addresses.map_or_default(|both| both.map(|it| it.to_string()));
        let [age, idle] =
            [self.connected, self.active].map(|time| now.saturating_sub(time).as_secs());
        let flags = [
            (self.is_subscriber(), 'P'),
            (self.queued.is_some(), 'x'),
            (self.is_blocked, 'b'),
            (self.redirect.is_some(), 't'),
            (self.is_protected, 'e'),
        ];
        let flags: String =
            flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();
        let flags = if flags.is_empty() { "N" } else { &flags };
        let (db, [channels, patterns, shards]) =
            (self.database.map_or(-1, i32::from), self.subscriptions);
        let multi = self.queued.map_or(-1, usize::cast_signed);
        let (user, redirect) = (self.user(), self.redirect.map_or(-1, u64::cast_signed));
        let ([input, output], total) = (self.buffers, self.buffers.iter().sum::<usize>());
        let resp = 2 + u8::from(self.is_resp3);
        writeln!(
            text,
            "id={id} addr={addr} laddr={laddr} fd=-1 name={name} age={age} idle={idle} flags={flags} db={db} sub={channels} \
             psub={patterns} ssub={shards} multi={multi} qbuf={input} qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 \
             omem={output} tot-mem={total} events=r cmd={command} user={user} redir={redirect} resp={resp} lib-name={library_name} \
             lib-ver={library_version}"
        )
        .expect("writing to a String cannot fail");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_unprotected_buffers_are_closed_first() {
        let registry = Rc::new(ClientRegistry::default());
        let open = |id| {
            let info = ClientInfo { id, is_protected: id == 0, ..ClientInfo::default() };
            Registration::insert(Rc::clone(&registry), info)
        };
        let (all, tenth) = ([0, 1, 2, 3].map(open), BUFFERS_BYTES_MAX / 10);
        let killed = || all.each_ref().map(|it| it.handle.is_killed());
        all[0].handle.set_input_bytes(5 * tenth);
        all[1].handle.set_output_bytes(3 * tenth);
        all[2].handle.set_output_bytes(2 * tenth);
        assert_eq!(killed(), [false; 4]);
        all[2].handle.release_output(tenth);
        all[3].handle.set_input_bytes(2 * tenth);
        assert_eq!(killed(), [false, true, false, false]);
        all[0].handle.set_output_bytes(6 * tenth);
        assert_eq!(killed(), [true; 4]);
        assert_eq!(registry.buffered.get(), 0);
    }
}
