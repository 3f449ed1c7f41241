//! The `CLIENT` command, and the registry of a core's connections, which `CLIENT LIST` and `INFO` read.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use pyralog_kv::arguments::{Args, CommandError, SYNTAX, integer, lower, refuse};
use pyralog_kv::commands::CommandResult;
use pyralog_wire::limits::CLIENT_TEXT_BYTES_MAX;
use pyralog_wire::resp::Reply;

use super::{Core, RedisConnection};

/// The Redis connections of one core.
#[derive(Debug, Default)]
pub struct ClientRegistry {
    open: RefCell<BTreeMap<u64, Rc<RefCell<ClientInfo>>>>,
    accepted: Cell<u64>,
    input_bytes: Cell<u64>,
    output_bytes: Cell<u64>,
}

/// A copy of a [`ClientRegistry`] that can be sent to another core.
#[derive(Clone, Debug)]
pub struct ClientReport {
    pub(super) open: u64,
    pub(super) accepted: u64,
    pub(super) input_bytes: u64,
    pub(super) output_bytes: u64,
    clients: Vec<ClientInfo>,
}

/// The state of a connection as of its last batch of commands. Times are measured from the start of the server.
#[derive(Clone, Debug, Default)]
pub(super) struct ClientInfo {
    id: u64,
    /// The client's address and the server's address.
    addresses: Option<[SocketAddr; 2]>,
    /// The account, which is empty on a server without accounts. It is `None` until the client has logged in.
    account: Option<String>,
    pub(super) name: String,
    library_name: String,
    library_version: String,
    database: Option<u16>,
    connected: Duration,
    active: Duration,
    pub(super) command: &'static str,
    subscriptions: [usize; 3],
    queued: Option<usize>,
    is_blocked: bool,
    is_resp3: bool,
}

/// A connection's entry in the registry. Dropping it removes the entry.
pub(super) struct Registration {
    registry: Rc<ClientRegistry>,
    pub(super) info: Rc<RefCell<ClientInfo>>,
}

/// The setting of `CLIENT REPLY`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum ReplyMode {
    #[default]
    On,
    Off,
    /// Replies are dropped for this number of further commands.
    Skip(u8),
}

impl ClientRegistry {
    /// Returns the core's counters. If `account` is given, the report also lists that account's connections.
    #[must_use]
    pub fn report(&self, account: Option<&str>) -> ClientReport {
        let open = self.open.borrow();
        let all = account.iter().flat_map(|_| open.values()).map(|info| info.borrow());
        ClientReport {
            open: open.len() as u64,
            accepted: self.accepted.get(),
            input_bytes: self.input_bytes.get(),
            output_bytes: self.output_bytes.get(),
            clients: all
                .filter(|it| it.account.as_deref() == account)
                .map(|it| it.clone())
                .collect(),
        }
    }
}

impl Registration {
    pub(super) fn new(core: &dyn Core, id: u64) -> Self {
        let (registry, now, addresses) = (core.registry(), core.uptime(), Some(core.addresses()));
        let info = ClientInfo {
            id,
            addresses,
            connected: now,
            active: now,
            command: "NULL",
            ..ClientInfo::default()
        };
        let info = Rc::new(RefCell::new(info));
        registry.open.borrow_mut().insert(id, Rc::clone(&info));
        registry.accepted.update(|count| count + 1);
        Self { registry, info }
    }

    pub(super) fn count_traffic(&self, input_bytes: usize, output_bytes: usize) {
        self.registry.input_bytes.update(|sum| sum + input_bytes as u64);
        self.registry.output_bytes.update(|sum| sum + output_bytes as u64);
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.registry.open.borrow_mut().remove(&self.info.borrow().id);
    }
}

impl ClientInfo {
    fn is_subscriber(&self) -> bool {
        self.subscriptions != [0; 3]
    }

    /// Appends the line of `CLIENT LIST`. Client libraries require the fields for Redis's buffers, which are 0 here.
    fn write(&self, text: &mut String, now: Duration) {
        let Self { id, name, library_name, library_version, command, .. } = self;
        let [addr, laddr] =
            self.addresses.map(|both| both.map(|it| it.to_string())).unwrap_or_default();
        let [age, idle] =
            [self.connected, self.active].map(|time| now.saturating_sub(time).as_secs());
        let flags =
            [(self.is_subscriber(), 'P'), (self.queued.is_some(), 'x'), (self.is_blocked, 'b')];
        let flags: String =
            flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();
        let flags = if flags.is_empty() { "N" } else { &flags };
        let (db, [channels, patterns, shards]) =
            (self.database.map_or(-1, i32::from), self.subscriptions);
        let multi = self.queued.map_or(-1, usize::cast_signed);
        let user = self.account.as_deref().filter(|it| !it.is_empty()).unwrap_or("default");
        let resp = 2 + u8::from(self.is_resp3);
        writeln!(
            text,
            "id={id} addr={addr} laddr={laddr} fd=-1 name={name} age={age} idle={idle} flags={flags} db={db} sub={channels} \
             psub={patterns} ssub={shards} multi={multi} qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 \
             omem=0 tot-mem=0 events=r cmd={command} user={user} redir=-1 resp={resp} lib-name={library_name} \
             lib-ver={library_version}"
        )
        .expect("writing to a String cannot fail");
    }
}

/// Validates a text that appears in `CLIENT LIST`.
pub(super) fn client_text(word: &[u8]) -> Result<String, CommandError> {
    if word.len() > CLIENT_TEXT_BYTES_MAX || !word.iter().all(u8::is_ascii_graphic) {
        return refuse("Client names cannot contain spaces, newlines or special characters.");
    }
    Ok(String::from_utf8_lossy(word).into_owned())
}

impl RedisConnection {
    /// Copies the state of the connection to its registry entry.
    pub(super) fn update_registration(&self) {
        let (mut info, rights) = (self.registration.info.borrow_mut(), self.core.rights().ok());
        let account = rights.as_ref().map(|rights| &rights.account);
        if info.account.as_ref() != account {
            info.account = account.cloned();
        }
        info.database = self.selected.parse().ok();
        info.subscriptions = self.subscriber.counts();
        info.queued = self.transaction.as_ref().map(|transaction| transaction.len);
        (info.is_blocked, info.is_resp3) = (self.blocked.is_some(), self.out.is_resp3);
    }

    /// Records that the client has sent commands.
    pub(super) fn record_activity(&self) {
        self.registration.info.borrow_mut().active = self.core.uptime();
    }

    pub(super) async fn client(&mut self, words: Args<'_>) -> CommandResult {
        let info = Rc::clone(&self.registration.info);
        match (&*lower(words[1]), &words[2..]) {
            (b"id", []) => self.out.integer(self.id),
            (b"getname", []) => {
                self.out.optional(Some(&info.borrow().name).filter(|it| !it.is_empty()));
            }
            (b"setname", [name]) => {
                info.borrow_mut().name = client_text(name)?;
                self.out.ok();
            }
            (b"setinfo", [attribute, value]) => {
                match &*lower(attribute) {
                    b"lib-name" => info.borrow_mut().library_name = client_text(value)?,
                    b"lib-ver" => info.borrow_mut().library_version = client_text(value)?,
                    _ => return refuse("Unrecognized option: use LIB-NAME or LIB-VER"),
                }
                self.out.ok();
            }
            (b"no-evict" | b"no-touch", [_]) => self.out.ok(),
            (b"info", []) => {
                let mut text = String::new();
                self.record_activity();
                self.update_registration();
                info.borrow().write(&mut text, self.core.uptime());
                self.out.verbatim(&text);
            }
            (b"list", filter) => return self.list_clients(filter).await,
            (b"reply", [mode]) => return self.set_reply_mode(mode),
            (b"unblock", [id, how @ ..]) => return self.unblock(id, how).await,
            _ => return Err(CommandError::subcommand(words)),
        }
        Ok(())
    }

    /// Executes `CLIENT LIST`. It shows only the client's own account, so that no grant is needed.
    async fn list_clients(&mut self, filter: Args<'_>) -> CommandResult {
        let (mut ids, mut subscribers) = (BTreeSet::new(), &[false, true][..]);
        match (filter.first().map(|word| lower(word)).as_deref(), filter) {
            (None, _) => {}
            (Some(b"id"), [_, wanted @ ..]) if !wanted.is_empty() => {
                ids = wanted.iter().map(|id| integer(id)).collect::<Result<_, _>>()?;
            }
            (Some(b"type"), [_, kind]) => {
                subscribers = match &*lower(kind) {
                    b"normal" => &[false],
                    b"pubsub" => &[true],
                    b"master" | b"replica" | b"slave" => &[],
                    _ => return refuse("Unknown client type"),
                };
            }
            _ => return Err(SYNTAX),
        }
        self.record_activity();
        self.update_registration();
        let account = self.core.rights()?.account.clone();
        let reports = self.core.client_reports(Some(account)).await?;
        let mut clients: Vec<_> = reports.iter().flat_map(|report| &report.clients).collect();
        clients.retain(|it| {
            subscribers.contains(&it.is_subscriber())
                && (ids.is_empty() || ids.contains(&it.id.cast_signed()))
        });
        clients.sort_by_key(|it| it.connected);
        let (mut text, now) = (String::new(), self.core.uptime());
        for client in clients {
            client.write(&mut text, now);
        }
        self.out.verbatim(&text);
        Ok(())
    }

    /// Executes `CLIENT REPLY`. All earlier replies have been written by now, so the mode affects only later ones.
    fn set_reply_mode(&mut self, mode: &[u8]) -> CommandResult {
        self.reply_mode = match &*lower(mode) {
            b"on" => ReplyMode::On,
            b"off" => ReplyMode::Off,
            b"skip" if self.reply_mode == ReplyMode::Off => ReplyMode::Off,
            b"skip" => ReplyMode::Skip(2), // This command and the next one.
            _ => return Err(SYNTAX),
        };
        self.round.is_muted = self.reply_mode != ReplyMode::On;
        self.out.ok();
        Ok(())
    }

    /// Turns replies back on after a skipped command. Returns `false` if the output must be sent first.
    pub(super) async fn end_skipping(&mut self) -> bool {
        let is_done = self.round.finish(&self.core, &mut self.out).await;
        if is_done {
            (self.reply_mode, self.round.is_muted) = (ReplyMode::On, false);
        }
        is_done
    }

    async fn unblock(&mut self, id: &[u8], how: Args<'_>) -> CommandResult {
        integer(id)?;
        if !matches!(how, [] | [_])
            || how.iter().any(|it| !matches!(&*lower(it), b"timeout" | b"error"))
        {
            return refuse("CLIENT UNBLOCK reason should be TIMEOUT or ERROR");
        }
        let replies = self.query_all_partitions(&[&[b"unblock", id], how].concat()).await?;
        self.out.integer(replies.contains(&Reply::Integer(1)));
        Ok(())
    }
}
