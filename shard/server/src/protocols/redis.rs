//! Redis client connections. Each passes its commands to a [`RedisConnection`], and sends the replies before it executes
//! further commands.

mod topology;

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::mem;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{Either, LocalBoxFuture, select};
use pyralog_log::ids::PartitionId;
use pyralog_resp::limits::{BACKLOG_BYTES_MAX, STALL_TIME_MAX};
use pyralog_resp::{
    ClientQuery, ClientRegistry, ClientReport, ConnectionHandle, Core, Execution, RedisConnection,
    ResponseFuture, ServerProcess, Topology,
};
use pyralog_runtime::net::Stream;
use pyralog_runtime::net::receive::ReceiveBuffer;
use pyralog_runtime::process::{self, ProcessUsage};
use pyralog_runtime::time::{self, Monotonic};
use pyralog_runtime::{IoError, rng, yield_if_needed};
use pyralog_wire::message::{AskSpace, CreateSpace, SpaceConfig, SpaceInfo};
use pyralog_wire::rights::{Permission, Rights, Scope};
use pyralog_wire::service::GuestAction;
use pyralog_wire::{ErrorReply, Request, Response};

use crate::access::{self, Principal, audit, quota};
use crate::config::DataConfig;
use crate::connection::driver::{self, Piece, Protocol, Responder, Step};
use crate::connection::{Connection, run_until_interrupted};
use crate::ownership;
use crate::service::local_requests::{submit_request_as, submit_request_for, try_execute_commands};
use crate::service::{CoreReply, Payload};
use crate::shard::message::{ShardRequest, ShardResponse};
use crate::shard::{Phase, Shard};
use crate::spaces;

/// The minimum size in bytes of the receive buffer, and the capacity to which a connection shrinks its buffers.
const RECEIVE_BYTES: usize = 16 << 10;
/// The receive buffer doubles in size, but grows by at most this many bytes at a time.
const GROWTH_BYTES_MAX: usize = 32 << 20;

/// The shortest and longest sleep of a throttled connection. The minimum lets commands accumulate into a batch, and the
/// maximum lets a changed quota take effect.
const THROTTLE_SLEEP: [Duration; 2] = [Duration::from_millis(10), Duration::from_secs(1)];

/// Gives a Redis session access to this core, on behalf of its client.
struct RedisCore {
    shard: Rc<Shard>,
    principal: Rc<Principal>,
    peer: SocketAddr,
    reached: SocketAddr,
    /// A cache of the last key-value space that was looked up, with the catalog version for which it is valid.
    known: RefCell<Option<(u64, String, Rc<SpaceInfo>)>>,
}

fn ask(
    shard: &Rc<Shard>,
    visitor: Option<Rc<Principal>>,
    request: Request,
    payload: Rc<Vec<u8>>,
) -> ResponseFuture {
    let shard = Rc::clone(shard);
    Box::pin(async move {
        submit_request_as(&shard, visitor, request, &*payload).await.await.map(flatten)
    })
}

fn flatten(reply: CoreReply) -> (Response, Vec<u8>) {
    match reply.payload {
        Payload::Bytes(mut pieces) if pieces.len() == 1 => {
            (reply.response, pieces.remove(0).into())
        }
        payload => (reply.response, payload.pieces().collect::<Vec<_>>().concat()),
    }
}

impl Core for RedisCore {
    fn execute(&self, asked: AskSpace, commands: &Rc<Vec<u8>>) -> Execution {
        match try_execute_commands(&self.shard, &self.principal, asked, commands) {
            Some(Either::Left(done)) => Execution::Done(done.answered, done.replies),
            Some(Either::Right(held)) => {
                Execution::Pending(Box::pin(async { held.await.map(flatten) }))
            }
            None => Execution::Pending(self.ask(asked.into(), Rc::clone(commands))),
        }
    }

    fn ask(&self, request: Request, payload: Rc<Vec<u8>>) -> ResponseFuture {
        ask(&self.shard, Some(Rc::clone(&self.principal)), request, payload)
    }

    fn ask_as_server(&self, request: Request, payload: Rc<Vec<u8>>) -> ResponseFuture {
        ask(&self.shard, None, request, payload)
    }

    fn random(&self) -> u64 {
        rng::entropy_u64()
    }

    fn databases(&self) -> Rc<[SpaceInfo]> {
        spaces::databases(&self.shard)
    }

    fn flushes_all_databases(&self) -> bool {
        self.shard.core.config.redis.is_some_and(|redis| redis.flushes_all_databases)
    }

    fn is_cluster_enabled(&self) -> bool {
        let is_set = self.shard.core.config.redis.is_some_and(|redis| redis.is_cluster_enabled);
        is_set || self.is_cluster() || self.shard.core.cluster.is_some()
    }

    fn rights(&self) -> Result<Rc<Rights>, ErrorReply> {
        self.principal.rights(&self.shard)
    }

    fn try_charge_command(&self) -> bool {
        quota::try_charge_command(&self.shard, &self.principal)
    }

    fn audit(&self, request: &str, what: String) -> LocalBoxFuture<'_, ()> {
        let action = GuestAction { request: request.to_owned(), what, error: None };
        Box::pin(audit::record_action(&self.shard, &self.principal, action))
    }

    fn log_out(&self) {
        self.principal.log_out();
    }

    fn require(&self, permission: Permission, space: &str) -> Result<(), ErrorReply> {
        access::require(&self.shard, &self.principal, (permission, Scope::Log, space))
    }

    fn space(&self, selected: &str) -> Option<Rc<SpaceInfo>> {
        let catalog = self.shard.core.catalog.borrow();
        let mut known = self.known.borrow_mut();
        if known
            .as_ref()
            .is_none_or(|(version, name, _)| (*version, &**name) != (catalog.version(), selected))
        {
            let database = selected.parse().ok();
            let is_it = |it: &SpaceInfo| {
                if database.is_some() {
                    it.config.database == database
                } else {
                    it.name == selected
                }
            };
            *known = catalog
                .spaces()
                .find(is_it)
                .map(|it| (catalog.version(), selected.to_owned(), Rc::new(it)));
        }
        known.as_ref().map(|(.., space)| Rc::clone(space))
    }

    /// Creates the key-value space for a Redis database.
    fn create(&self, name: &str, database: u16) -> ResponseFuture {
        let evict = self.shard.core.config.redis.map_or_default(|redis| redis.evict);
        let mut config = SpaceConfig { database: Some(database), evict, ..SpaceConfig::default() };
        if let DataConfig::MemoryOnly { max_memory } = self.shard.core.config.data {
            config.memory_bytes = max_memory;
        }
        let create = CreateSpace::new(name, config);
        let shard = Rc::clone(&self.shard);
        let client = Rc::clone(&self.principal);
        Box::pin(async move {
            let reply =
                submit_request_for(&shard, &client, create.into(), Vec::new()).await.await?;
            Ok((reply.response, Vec::new()))
        })
    }

    fn topology(&self, space: &SpaceInfo) -> Topology {
        topology::of(&self.shard, space, self.reached)
    }

    fn is_on_core_port(&self) -> bool {
        self.shard.listening.borrow().for_redis.contains(&self.reached.port())
    }

    fn is_cluster(&self) -> bool {
        self.shard.core.config.redis.is_some_and(|redis| redis.has_core_ports)
    }

    fn write_quorum(&self, space: &SpaceInfo) -> usize {
        topology::write_quorum(&self.shard.core, space)
    }

    fn addresses(&self) -> [SocketAddr; 2] {
        [self.peer, self.reached]
    }

    fn registry(&self) -> Rc<ClientRegistry> {
        Rc::clone(&self.shard.spaces.clients)
    }

    fn query_clients(
        &self,
        query: ClientQuery,
    ) -> LocalBoxFuture<'static, Result<Vec<ClientReport>, ErrorReply>> {
        let shard = Rc::clone(&self.shard);
        let report = |response| match response {
            ShardResponse::RedisClients(report) => Some(report),
            _ => None,
        };
        Box::pin(
            async move { shard.call_all_shards(ShardRequest::RedisClients(query), report).await },
        )
    }

    fn connections_max(&self) -> usize {
        self.shard.core.config.limits.connections_max * self.shard.core.shards
    }

    fn process(&self) -> Option<ServerProcess> {
        let ProcessUsage { id, user_time, system_time, resident_bytes, host_bytes } =
            process::usage()?;
        Some(ServerProcess { id, user_time, system_time, resident_bytes, host_bytes })
    }

    fn uptime(&self) -> Duration {
        time::now().since(self.shard.core.started)
    }

    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'static, ()> {
        Box::pin(time::sleep(duration))
    }
}

/// Returns whether another core may serve a client who has connected to `port`.
pub(crate) fn may_move(shard: &Shard, port: u16) -> bool {
    // A connection that waits for room in a lane counts against no limit.
    !shard.listening.borrow().for_redis.contains(&port) && !shard.core.lanes.is_full()
}

/// Returns the core that should serve a new client, if that is another core.
///
/// A node with a single key-value partition executes every command on one core, so serving the connection there saves
/// two messages per request. TLS stays on the accepting core, because it costs more than those messages.
pub(crate) fn better_core(shard: &Shard) -> Option<usize> {
    let catalog = shard.core.catalog.borrow();
    let mut spaces = catalog.spaces();
    let only = spaces.next().filter(|it| it.partitions == 1 && spaces.next().is_none())?;
    let owner = ownership::owner(only.log, PartitionId::ZERO, shard.core.shards);
    (shard.connections.certificates.current().is_none() && owner != shard.core.index)
        .then_some(owner)
}

/// Starts serving a connection.
pub(crate) fn start(shard: &Rc<Shard>, connection: Connection, stream: Stream) {
    let unknown = SocketAddr::from(([0; 4], 0)); // The client has disconnected, which the first read reports.
    connection.principal.is_paced.set(true);
    let core = RedisCore {
        shard: Rc::clone(shard),
        principal: Rc::clone(&connection.principal),
        peer: stream.peer_addr().unwrap_or(unknown),
        reached: stream.local_addr().unwrap_or(unknown),
        known: RefCell::default(),
    };
    let session = RedisConnection::new(Rc::new(core), rng::entropy_u64());
    let replies = Rc::new(RedisReplies {
        connection,
        bytes: RefCell::default(),
        unsent: Cell::new(0),
        is_logged_out: Cell::new(false),
        is_oversized: Cell::new(false),
    });
    let protocol = RedisProtocol {
        shard: Rc::clone(shard),
        handle: session.handle(),
        session,
        replies: Rc::clone(&replies),
        needed: 0,
        unsent: None,
        is_backlog_full: false,
        is_input_closed: false,
    };
    driver::start(shard, stream, replies, |_| Some(protocol));
}

/// The receiving half of a Redis connection. A stop or logout never interrupts a running or blocked command, because
/// the command's reply may hold the only copy of a popped value.
struct RedisProtocol {
    shard: Rc<Shard>,
    session: RedisConnection,
    handle: ConnectionHandle,
    replies: Rc<RedisReplies>,
    /// The number of received bytes that the session needs to make progress.
    needed: usize,
    /// The unsent bytes as of the last step, while the session's output buffer is in `replies`.
    unsent: Option<usize>,
    is_backlog_full: bool,
    is_input_closed: bool,
}

impl Protocol for RedisProtocol {
    const RECEIVE_BYTES: usize = RECEIVE_BYTES;

    async fn process(&mut self, input: &mut ReceiveBuffer) -> Step {
        if self.unsent.is_some() {
            self.unsent = Some(self.replies.unsent.get());
            if self.unsent != Some(0) {
                // Keep receiving while sending, because client libraries send a whole pipeline before they read.
                let is_ended = self.replies.is_logged_out.get() || self.is_killed();
                return if is_ended { self.abort() } else { self.receive(input) };
            }
            if !self.end_round().await {
                return Step::Close;
            }
        }
        // During shutdown, close the connection instead of sending an error reply. Clients reconnect after a closed
        // connection, but pass an error on to the application.
        let is_stopping = self.shard.core.phase() >= Phase::Quiesced;
        if self.is_killed() || is_stopping && self.session.output().starts_with(b"-") {
            return Step::Close;
        }
        if self.session.should_close() {
            if self.session.output().is_empty() {
                self.replies.is_oversized.set(self.session.is_oversized());
                return Step::Close;
            }
        } else if input.filled().len() < self.needed {
            // A stop or logout also cancels a blocked command, so wait for that command's reply.
            let is_ended = !self.replies.connection.is_open() && !self.session.is_blocked();
            return if is_ended || self.is_input_closed {
                Step::Close
            } else {
                self.receive(input)
            };
        }
        let (taken, needed) = self.session.process_input(input.filled()).await;
        input.consume(taken);
        self.needed = needed;
        self.replies.unsent.set(self.session.output().len());
        self.unsent = Some(self.session.output().len());
        self.replies.bytes.replace(mem::take(self.session.output()));
        Step::Send
    }

    async fn wait(&mut self) {
        let killed = pin!(self.handle.killed());
        let Some(unsent) = self.unsent else {
            select(killed, pin!(self.session.wait())).await;
            self.needed = 0;
            return;
        };
        let is_stuck = || self.replies.unsent.get() == unsent;
        let sent = poll_fn(|_| if is_stuck() { Poll::Pending } else { Poll::Ready(()) });
        let changed = select(sent, killed);
        if !self.is_backlog_full {
            changed.await;
        } else if time::timeout(STALL_TIME_MAX, changed).await.is_err() {
            self.abort();
        }
    }

    fn end_input(&mut self, _input: &ReceiveBuffer, _error: Option<IoError>) {
        self.is_input_closed = true;
    }

    async fn close(&mut self) {
        self.session.leave().await;
    }
}

impl RedisProtocol {
    fn is_killed(&self) -> bool {
        self.handle.is_killed() || self.replies.connection.is_aborted()
    }

    fn abort(&self) -> Step {
        self.replies.connection.close_immediately();
        Step::Close
    }

    /// Makes room for more input, unless the backlog limit is reached or the client has stopped sending.
    fn receive(&mut self, input: &mut ReceiveBuffer) -> Step {
        let filled = input.filled().len();
        self.is_backlog_full = filled >= BACKLOG_BYTES_MAX;
        if self.is_backlog_full || self.is_input_closed {
            return Step::Pause;
        }
        if filled == 0 || input.is_at_end() {
            let size = (filled + filled.min(GROWTH_BYTES_MAX)).max(RECEIVE_BYTES);
            input.resize(size);
            self.handle.set_input_bytes(size);
        }
        Step::Receive { at_least: filled + 1 }
    }

    /// Returns the sent buffer to the session, and waits while the client exceeds its quota. Returns `false` if a stop
    /// or logout ends that wait.
    async fn end_round(&mut self) -> bool {
        self.unsent = None;
        let output = self.session.output();
        *output = self.replies.bytes.take();
        self.handle.release_output(output.len());
        output.clear();
        output.shrink_to(RECEIVE_BYTES);
        yield_if_needed().await;
        let connection = &self.replies.connection;
        let delay = quota::command_delay(&self.shard, &connection.principal);
        let Some(delay) = delay.filter(|_| self.session.is_idle()) else { return true };
        let sleep = time::sleep(delay.clamp(THROTTLE_SLEEP[0], THROTTLE_SLEEP[1]));
        connection.is_open() && run_until_interrupted(connection.nudged(), sleep).await.is_some()
    }
}

/// The sending half of a Redis connection.
#[derive(Debug)]
struct RedisReplies {
    connection: Connection,
    /// The session's output buffer, before and after it is written.
    bytes: RefCell<Vec<u8>>,
    unsent: Cell<usize>,
    is_logged_out: Cell<bool>,
    /// Whether the connection closes because of a command that the client is still sending.
    is_oversized: Cell<bool>,
}

impl Responder for RedisReplies {
    fn connection(&self) -> &Connection {
        &self.connection
    }

    fn poll_responses(&self, _context: &mut Context<'_>, pieces: &mut Vec<Piece>) -> Poll<()> {
        if self.is_drained() {
            return Poll::Pending;
        }
        pieces.push(Piece::Bytes(self.bytes.take()));
        Poll::Ready(())
    }

    fn sent(&self, bytes: usize) {
        self.unsent.update(|unsent| unsent - bytes);
    }

    fn recycle(&self, _shard: &Shard, pieces: &mut Vec<Piece>) {
        if let Some(Piece::Bytes(bytes)) = pieces.pop() {
            self.bytes.replace(bytes);
        }
    }

    fn is_drained(&self) -> bool {
        self.unsent.get() == 0
    }

    fn linger_time(&self, shard: &Shard) -> Option<Duration> {
        (self.is_oversized.get() && shard.core.phase() < Phase::Quiesced).then_some(STALL_TIME_MAX)
    }

    fn check_deadlines(&self, shard: &Shard, now: Monotonic) {
        if self.connection.check_login(shard, now).is_err() {
            self.is_logged_out.set(true);
            self.connection.finish();
        }
    }
}
