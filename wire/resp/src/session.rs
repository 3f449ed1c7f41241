//! The state of one Redis connection: its selected key-value space, its transaction and its subscriptions.
//!
//! Commands that arrive together are batched by partition, so a pipeline costs one request per partition. A
//! command that concerns the connection itself runs only after the preceding commands have finished.

mod accounts;
mod clients;
mod cluster;
mod info;
mod introspection;
mod keyspace;
mod pipeline;
mod registry;
mod requests;
mod routing;
mod subscriber;
mod tracking;
mod transaction;

use std::future::poll_fn;
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use pyralog_kv::arguments::{Args, CommandError, lower, refuse};
use pyralog_kv::commands::{self, Command, CommandResult, CommandRouting, Effect, Keys, server};
use pyralog_kv::limits::TRANSFER_BYTES_MAX;
use pyralog_kv::reply::ReplyWriter;
use pyralog_kv::request::{self, CommandParseError};
use pyralog_wire::message::{AskSpace, SpaceAnswered, SpaceInfo};
use pyralog_wire::rights::{Permission, Rights, Scope};
use pyralog_wire::{ErrorReply, Request, Response};

use crate::inline::read_inline;
use clients::ReplyMode;
pub use cluster::{RedisNode, Topology};
pub use info::ServerProcess;
use pipeline::PipelineBatch;
use registry::Registration;
pub use registry::{ClientQuery, ClientRegistry, ClientReport, ConnectionHandle};
use requests::{Replies, command, send};
use subscriber::Subscriber;
use tracking::Tracker;
use transaction::Transaction;

/// Once the buffered replies reach this size, they are sent before more replies are produced.
const OUTPUT_BYTES: usize = 256 << 10;
/// The maximum number of commands that are batched in one round.
const ROUND_COMMANDS_MAX: usize = 4096;
const RETRY_BACKOFF: Duration = Duration::from_millis(10);

/// A future that resolves to the response to a request and its payload.
pub type ResponseFuture = LocalBoxFuture<'static, Result<(Response, Vec<u8>), ErrorReply>>;

/// The state of commands that were passed to [`Core::execute`].
pub enum Execution {
    /// The first commands were executed, with these replies.
    Done(SpaceAnswered, Vec<u8>),
    /// The response must be awaited.
    Pending(ResponseFuture),
}

/// The core that serves a connection. It executes requests on behalf of the client.
pub trait Core {
    /// Executes commands on a partition, at once if possible.
    fn execute(&self, asked: AskSpace, commands: &Rc<Vec<u8>>) -> Execution;

    /// Submits a request when the returned future is first polled.
    fn ask(&self, request: Request, payload: Rc<Vec<u8>>) -> ResponseFuture;

    /// Submits a request like [`Self::ask`], but with the server's own rights.
    fn ask_as_server(&self, request: Request, payload: Rc<Vec<u8>>) -> ResponseFuture;

    /// Returns a random number.
    fn random(&self) -> u64;

    /// Returns the client's current permissions.
    ///
    /// # Errors
    /// Fails if the client must log in first.
    fn rights(&self) -> Result<Rc<Rights>, ErrorReply>;

    /// Charges one command to the client's quota. Returns `false` if the command must wait for the quota.
    fn try_charge_command(&self) -> bool;

    /// Records an administrative command in the audit log.
    fn audit(&self, request: &str, what: String) -> LocalBoxFuture<'_, ()>;

    /// Clears the client's authenticated identity.
    fn log_out(&self);

    /// Checks that the client has a permission on a key-value space.
    ///
    /// # Errors
    /// Fails with an error that names the missing permission. The denial is recorded in the audit log.
    fn require(&self, permission: Permission, space: &str) -> Result<(), ErrorReply>;

    /// Returns the key-value space whose name or database number is `selected`.
    fn space(&self, selected: &str) -> Option<Rc<SpaceInfo>>;

    /// Returns all key-value spaces that have a database number.
    fn databases(&self) -> Rc<[SpaceInfo]>;

    /// Returns whether `FLUSHALL` empties all databases, and not only the selected one.
    fn flushes_all_databases(&self) -> bool;

    /// Returns whether the `CLUSTER` command is enabled.
    fn is_cluster_enabled(&self) -> bool;

    /// Creates the key-value space for a Redis database number, using the server's own rights.
    fn create(&self, name: &str, database: u16) -> ResponseFuture;

    /// Returns the nodes at which the client reaches the partitions of a space.
    fn topology(&self, space: &SpaceInfo) -> Topology;

    /// Returns whether each core has its own port.
    fn is_cluster(&self) -> bool;

    /// Returns whether the client has connected to the port of a specific core. Each such core is a node of the
    /// [`Topology`].
    fn is_on_core_port(&self) -> bool;

    /// Returns the number of nodes that store each write to a key-value space before it is acknowledged.
    fn write_quorum(&self, space: &SpaceInfo) -> usize;

    /// Returns the client's address, and the address that the client has connected to.
    fn addresses(&self) -> [SocketAddr; 2];

    /// Returns the registry of this core's connections.
    fn registry(&self) -> Rc<ClientRegistry>;

    /// [Executes](ClientRegistry::execute) a query on each core of this node, and collects the reports.
    fn query_clients(
        &self,
        query: ClientQuery,
    ) -> LocalBoxFuture<'static, Result<Vec<ClientReport>, ErrorReply>>;

    /// Returns the maximum number of Redis connections to this node.
    fn connections_max(&self) -> usize;

    /// Returns the time since the server started.
    fn uptime(&self) -> Duration;

    /// Returns the resources that the server's process uses, if they are known.
    fn process(&self) -> Option<ServerProcess>;

    /// Returns a future that resolves after `time`.
    fn sleep(&self, time: Duration) -> LocalBoxFuture<'static, ()>;
}

/// The state of a Redis connection.
pub struct RedisConnection {
    core: Rc<dyn Core>,
    /// The random client id, which distinguishes this client from the clients of all cores and nodes.
    id: u64,
    registration: Registration,
    reply_mode: ReplyMode,
    /// The selected database number or key-value space name.
    selected: String,
    /// The selected key-value space and whether the client may write to it, as of the most recent input.
    space: Option<(Rc<SpaceInfo>, bool)>,
    out: ReplyWriter,
    round: PipelineBatch,
    transaction: Option<Transaction>,
    /// The watched keys, each followed by its version at the time of `WATCH`.
    watched: Vec<Vec<u8>>,
    subscriber: Subscriber,
    /// The blocking command in progress, if any. Dropping it cancels the wait.
    blocked: Option<LocalBoxFuture<'static, Replies>>,
    tracker: Tracker,
    /// The timer after which a command that `CLIENT PAUSE` has delayed is tried again.
    paused: Option<LocalBoxFuture<'static, ()>>,
    /// Whether the client may have written to the selected key-value space.
    has_written: bool,
    /// The smallest write quorum among the previously selected spaces that the client may have written to.
    earlier_quorum: Option<usize>,
    is_closed: bool,
    is_oversized: bool,
}

impl RedisConnection {
    /// Creates the state of a new connection. The client id is derived from `random`.
    #[must_use]
    pub fn new(core: Rc<dyn Core>, random: u64) -> Self {
        let (reply_mode, space, round, transaction, watched, subscriber, blocked, tracker) =
            Default::default();
        let (id, selected) = (random >> 12 | 1, "0".to_owned());
        Self {
            registration: Registration::new(&*core, id),
            core,
            id,
            reply_mode,
            selected,
            space,
            out: ReplyWriter::large(),
            round,
            transaction,
            watched,
            subscriber,
            blocked,
            tracker,
            paused: None,
            has_written: false,
            earlier_quorum: None,
            is_closed: false,
            is_oversized: false,
        }
    }

    /// Returns the buffer of bytes to send to the client. The caller empties it.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.out.bytes
    }

    /// Returns whether to close the connection once the output has been sent.
    #[must_use]
    pub fn should_close(&self) -> bool {
        // A client whose cache was invalidated still gets the reply to its blocking command, which may have popped a value.
        self.is_closed && self.round.len() == 0 && !(self.is_blocked() && self.tracker.is_on())
    }

    /// Returns whether the connection closes because a command is too large. The client is then still sending, and can
    /// read the error only if its input is consumed.
    #[must_use]
    pub fn is_oversized(&self) -> bool {
        self.is_oversized
    }

    /// Returns the handle through which the caller reports its buffers, and learns that the connection was killed.
    #[must_use]
    pub fn handle(&self) -> ConnectionHandle {
        self.registration.handle.clone()
    }

    /// Returns whether a blocking command awaits its reply.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.blocked.is_some()
    }

    /// Executes commands from the start of `input`. Returns two byte counts: the bytes consumed, and the bytes that
    /// must follow them before another call can make progress.
    pub async fn process_input(&mut self, input: &[u8]) -> (usize, usize) {
        let (taken, needed) = self.run_commands(input).await;
        if taken > 0 {
            self.record_activity();
        }
        self.update_registration();
        self.registration.count_traffic(taken, self.out.bytes.len());
        let queued = self.transaction.as_ref().map_or(0, Transaction::bytes) + self.round.bytes();
        self.registration.handle.set_output_bytes(self.out.bytes.len() + queued);
        (taken, needed)
    }

    async fn run_commands(&mut self, input: &[u8]) -> (usize, usize) {
        let (mut rest, mut words, mut needed) = (input, Vec::new(), 0);
        self.space = None;
        if let Ok(rights) = self.core.rights() {
            self.open(&rights);
        }
        if self.round.len() > 0 {
            self.round.finish(&self.core, &mut self.out).await;
        } else if self.tracker.is_on() || self.registration.has_mail() {
            // A client that sends commands without a pause must still get its invalidations.
            poll_fn(|context| Poll::Ready(self.poll_invalidations(context).is_ready())).await;
        }
        self.round.header = self.request_header();
        while self.round.len() < ROUND_COMMANDS_MAX && input.len() - rest.len() < OUTPUT_BYTES {
            if self.is_closed || self.blocked.is_some() {
                needed = usize::MAX;
                break;
            }
            if self.reply_mode == ReplyMode::Skip(0) && !Box::pin(self.end_skipping()).await {
                break;
            }
            let (is_stranger, typed, mut own) = (
                self.space.is_none() && self.core.rights().is_err(),
                rest.first().is_some_and(|it| *it != b'*'),
                Vec::new(),
            );
            let line = typed.then(|| read_inline(rest));
            let read = match &line {
                None => request::read(rest, &mut words, is_stranger)
                    .map(|len| (&rest[..len], &words[..], len)),
                Some(Ok((command, len))) => request::read(command, &mut own, is_stranger)
                    .map(|_| (&command[..], &own[..], *len)),
                Some(Err(unread)) => Err(unread.clone()),
            };
            match read {
                Ok((_, [], len)) => rest = &rest[len..],
                Ok((_, words, _)) if self.is_paused(words) => {
                    (self.paused, needed) = (Some(self.core.sleep(RETRY_BACKOFF)), usize::MAX);
                    break;
                }
                Ok(_) if !self.core.try_charge_command() => break,
                Ok((bytes, words, len))
                    if self.try_fast_path(bytes, words)
                        || Box::pin(self.step(bytes, words)).await =>
                {
                    rest = &rest[len..];
                    self.end_command();
                }
                Ok(_) => break,
                Err(CommandParseError::Incomplete(len)) => {
                    needed = len;
                    break;
                }
                Err(CommandParseError::Protocol(problem)) => self.close_with_error(&problem),
                Err(CommandParseError::TooLarge) => {
                    self.is_oversized = true;
                    self.close_with_error(&format!(
                        "invalid bulk length: a command has at most {TRANSFER_BYTES_MAX} bytes"
                    ));
                }
            }
        }
        let is_done = self.round.finish(&self.core, &mut self.out).await;
        (input.len() - rest.len(), if is_done { needed } else { 0 })
    }

    fn close_with_error(&mut self, problem: &str) {
        let write = |out: &mut ReplyWriter| out.error(&format!("ERR Protocol error: {problem}"));
        self.round.push_local_reply(self.out.is_resp3, write);
        self.is_closed = true;
    }

    fn begin_command(&mut self, command: &Command) {
        self.registration.info.borrow_mut().command = command.name;
        self.has_written |= may_modify(command);
    }

    /// Ends the modes that apply only to the next command.
    fn end_command(&mut self) {
        if let ReplyMode::Skip(left) = &mut self.reply_mode {
            *left -= 1;
        }
        if self.tracker.is_on() {
            self.tracker.is_toggled &=
                self.transaction.is_some() || self.registration.info.borrow().command == "client";
            self.round.header = self.request_header();
        }
    }

    /// Routes a command to the single partition that owns its keys. This is the fast path for most commands. Returns
    /// `false` if the command needs the general path.
    fn try_fast_path(&mut self, bytes: &[u8], words: Args<'_>) -> bool {
        let is_plain = |it: &&Command| it.routing == CommandRouting::Plain && it.keys != Keys::None;
        let Some(command) = commands::find(words, false).ok().filter(is_plain) else {
            return false;
        };
        if self.transaction.is_some() || self.subscriber.is_active() {
            return false;
        }
        self.begin_command(command);
        let Some((space, may_write)) = &self.space else { return false };
        let partition = match space.partitions {
            _ if self.tracker.must_register(space) => return false,
            _ if command.effect > Effect::Reads && !may_write => return false,
            1 => Ok(None),
            partitions => command.partition(words, partitions),
        };
        partition
            .map(|partition| {
                self.round.push_command(self.partition_request(partition.unwrap_or(0)), bytes);
            })
            .is_ok()
    }

    /// Caches the selected key-value space, if it exists and the client may read it.
    fn open(&mut self, rights: &Rights) {
        let allows =
            |permission, space: &SpaceInfo| rights.allow(permission, Scope::Log, &space.name);
        let space = self.core.space(&self.selected).filter(|it| allows(Permission::Read, it));
        self.space = space.map(|space| (Rc::clone(&space), allows(Permission::Write, &space)));
    }

    /// Handles a command on the general path. Returns `false` if pending replies must be sent before it can run.
    async fn step(&mut self, bytes: &[u8], words: Args<'_>) -> bool {
        let found = self.admit(words).await;
        let is_queued = self.transaction.is_some()
            && !found.as_ref().is_ok_and(|it| {
                matches!(it.name, "exec" | "discard" | "multi" | "watch" | "quit" | "reset")
            });
        let is_alone = !is_queued
            && found.as_ref().is_ok_and(|it| {
                matches!(it.routing, CommandRouting::Session | CommandRouting::Blocking)
                    && !matches!(it.name, "multi" | "exec")
                    && !(it.name == "client" && words[1].eq_ignore_ascii_case(b"caching"))
            });
        if is_alone
            && !(self.round.finish(&self.core, &mut self.out).await
                && self.out.bytes.len() < OUTPUT_BYTES)
        {
            return false;
        }
        self.out.start = self.out.bytes.len();
        let done = match found {
            Ok(command) if is_queued => self.queue(command, bytes, words),
            Ok(command) if command.routing == CommandRouting::Session => {
                let (start, done) = (self.out.start, Box::pin(self.own(command.name, words)).await);
                if self.round.is_muted && !command.name.ends_with("subscribe") {
                    self.out.bytes.truncate(start);
                }
                done
            }
            Ok(command) => self.route(command, bytes, words),
            Err(refusal) => Err(refusal),
        };
        if let Err(CommandError(text, _)) = done {
            self.transaction.iter_mut().for_each(|transaction| transaction.has_failed |= is_queued);
            self.round.push_local_reply(self.out.is_resp3, |out| out.error(&text));
        }
        true
    }

    /// Looks up a command and checks that the client may run it now. If the command needs the selected key-value space,
    /// also opens that space.
    async fn admit(&mut self, words: Args<'_>) -> Result<&'static Command, CommandError> {
        let command = commands::find(words, false).inspect_err(|_| {
            // A command named `POST` or `Host:` means that a web page made a browser send an HTTP request. Close the
            // connection, because the request's body could contain commands.
            self.is_closed |= matches!(&*lower(words[0]), b"post" | b"host:");
        })?;
        self.begin_command(command);
        self.subscriber.permit(command.name, self.out.is_resp3)?;
        let needs_space = command.routing != CommandRouting::Session
            || matches!(command.name, "keys" | "watch" | "exec" | "cluster" | "wait")
            || command.name.ends_with("subscribe");
        if self.space.is_none() && !matches!(command.name, "auth" | "hello" | "quit" | "reset") {
            let rights = self.core.rights()?;
            if needs_space {
                Box::pin(self.require_space(&rights)).await?;
            }
        }
        if needs_space && self.space.as_ref().is_some_and(|it| self.tracker.must_register(&it.0)) {
            Box::pin(self.register_tracker()).await?;
        }
        if let Some((space, false)) = self.space.as_ref().filter(|_| command.effect > Effect::Reads)
        {
            self.core.require(Permission::Write, &space.name)?;
        }
        self.audit(command.name, words).await;
        Ok(command)
    }

    /// Executes a command that concerns the connection itself.
    async fn own(&mut self, name: &str, words: Args<'_>) -> CommandResult {
        match (name, words) {
            ("ping", [_] | [_, _]) if self.subscriber.is_active() && !self.out.is_resp3 => {
                self.out.bulks([b"pong", *words.get(1).unwrap_or(&&[][..])].into_iter());
                return Ok(());
            }
            ("ping" | "echo", _) => return server::ping(&mut self.out, words),
            ("exec", _) => return self.commit(),
            ("keys", _) => return self.keys(words[1]).await,
            ("multi" | "watch", _) if let Some(transaction) = &mut self.transaction => {
                transaction.has_failed = true;
                return refuse(if name == "multi" {
                    "MULTI calls can not be nested"
                } else {
                    "WATCH inside MULTI is not allowed"
                });
            }
            ("discard", _) if self.transaction.is_none() => return refuse("DISCARD without MULTI"),
            ("multi", _) => self.transaction = Some(Transaction::default()),
            ("watch", _) => self.watch(&words[1..]).await?,
            ("discard" | "unwatch", _) => (self.transaction, self.watched) = Default::default(),
            ("auth", [_, password]) => self.log_in(None, password).await?,
            ("auth", [_, user, password]) => self.log_in(Some(user), password).await?,
            ("select", _) => {
                self.select(words[1])?;
                self.register_broadcasts().await?;
            }
            ("quit", _) => self.is_closed = true,
            ("readonly" | "readwrite" | "asking", _) => {}
            // Functions are not supported, so there is nothing to flush.
            ("function", [_, sub, ..]) if *lower(sub) == *b"flush" => {}
            ("reset", _) => {
                self.leave().await;
                self.core.log_out();
                (
                    self.space,
                    self.round,
                    self.transaction,
                    self.watched,
                    self.subscriber,
                    self.reply_mode,
                ) = Default::default();
                (self.selected, self.out.is_resp3) = ("0".to_owned(), false);
                self.round.header = self.request_header();
                self.registration.info.borrow_mut().name.clear();
                self.out.status("RESET");
                return Ok(());
            }
            _ if name.ends_with("subscribe") => return self.subscribe(name, &words[1..]).await,
            _ => return self.run_introspection_command(name, words).await,
        }
        self.round.push_local_reply(self.out.is_resp3, ReplyWriter::ok);
        Ok(())
    }

    /// Waits until a blocked command has its reply, messages arrive or a pause may have ended. Dropping the future loses nothing.
    pub async fn wait(&mut self) {
        poll_fn(|context| {
            if self.paused.take_if(|timer| timer.as_mut().poll(context).is_ready()).is_some() {
                return Poll::Ready(());
            }
            match self.blocked.as_mut().map(|replies| replies.as_mut().poll(context)) {
                Some(Poll::Ready(_)) if self.round.is_muted => {}
                Some(Poll::Ready(Ok((_, replies)))) => self.out.bytes.extend_from_slice(&replies),
                Some(Poll::Ready(Err(CommandError(text, _)))) => self.out.error(&text),
                _ if self.poll_invalidations(context).is_ready() => return Poll::Ready(()),
                _ => return self.poll_messages(context),
            }
            self.blocked = None;
            Poll::Ready(())
        })
        .await;
    }

    /// Cleans up after the client has disconnected, so that no more elements are popped for the client and no more
    /// messages are queued for it.
    pub async fn leave(&mut self) {
        self.blocked = None;
        self.stop_tracking().await;
        if let Some(asked) = self.subscriber.hub.take() {
            // The error can be ignored, because this request fails only if the key-value space no longer exists.
            send(&self.core, asked, command(&["unblock", &self.id.to_string(), "gone"])).await.ok();
        }
    }
}

/// Returns whether a command may change data.
fn may_modify(command: &Command) -> bool {
    command.effect > Effect::Reads || matches!(command.name, "eval" | "evalsha")
}
