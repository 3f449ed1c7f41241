//! Redis client connections. Each connection is one task on the core that accepted it. The task receives commands,
//! passes them to the [`RedisConnection`] and sends the replies.

mod topology;

use std::cell::RefCell;
use std::io::IoSlice;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{Either, LocalBoxFuture, select};
use pyralog_log::ids::PartitionId;
use pyralog_resp::limits::{BACKLOG_BYTES_MAX, STALL_TIME_MAX};
use pyralog_resp::{
    ClientQuery, ClientRegistry, ClientReport, ConnectionHandle, Core, Execution, RedisConnection,
    ResponseFuture, Topology,
};
use pyralog_runtime::net::{ReadHalf, Shutdown, Stream, WriteHalf};
use pyralog_runtime::{rng, spawn, time, yield_if_needed};
use pyralog_wire::message::{AskSpace, CreateSpace, SpaceConfig, SpaceInfo};
use pyralog_wire::rights::{Permission, Rights, Scope};
use pyralog_wire::service::GuestAction;
use pyralog_wire::{ErrorReply, Request, Response};

use crate::access::{self, Principal, audit, quota};
use crate::config::DataConfig;
use crate::connection::ListenerKind;
use crate::metrics::Counter;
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
        self.shard.config.redis.is_some_and(|redis| redis.flushes_all_databases)
    }

    fn is_cluster_enabled(&self) -> bool {
        let is_set = self.shard.config.redis.is_some_and(|redis| redis.is_cluster_enabled);
        is_set || self.is_cluster() || self.shard.cluster.is_some()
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
        let (catalog, mut known) = (self.shard.catalog.borrow(), self.known.borrow_mut());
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

    /// Creates the key-value space for a Redis database. Unless clients use cluster mode, the space has a single
    /// partition, so that a command can combine any keys.
    fn create(&self, name: &str, database: u16) -> ResponseFuture {
        let mut config = SpaceConfig { database: Some(database), ..SpaceConfig::default() };
        if let DataConfig::MemoryOnly { max_memory } = self.shard.config.data {
            config.memory_bytes = max_memory;
        }
        let create = CreateSpace {
            partitions: u32::from(!self.is_cluster()),
            ..CreateSpace::new(name, config)
        };
        let (shard, client) = (Rc::clone(&self.shard), Rc::clone(&self.principal));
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
        self.shard.config.redis.is_some_and(|redis| redis.has_core_ports)
    }

    fn write_quorum(&self, space: &SpaceInfo) -> usize {
        topology::write_quorum(&self.shard, space)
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
        self.shard.config.limits.connections_max * self.shard.shards
    }

    fn uptime(&self) -> Duration {
        time::now().since(self.shard.started)
    }

    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'static, ()> {
        Box::pin(time::sleep(duration))
    }
}

impl Drop for RedisCore {
    fn drop(&mut self) {
        self.shard.spaces.connections.update(|open| open - 1);
        self.shard.notify_capacity_released();
    }
}

/// Returns whether another core may serve a client who has connected to `port`.
pub(crate) fn may_move(shard: &Shard, port: u16) -> bool {
    // A connection that waits for room in a lane counts against no limit.
    !shard.listening.borrow().for_redis.contains(&port) && !shard.lanes.is_full()
}

/// Returns the core that should serve a new client, if that is another core.
///
/// A node with a single key-value partition executes every command on one core, so serving the connection there saves
/// two messages per request. TLS stays on the accepting core, because it costs more than those messages.
pub(crate) fn better_core(shard: &Shard) -> Option<usize> {
    let catalog = shard.catalog.borrow();
    let mut spaces = catalog.spaces();
    let only = spaces.next().filter(|it| it.partitions == 1 && spaces.next().is_none())?;
    let owner = ownership::owner(only.log, PartitionId::ZERO, shard.shards);
    (shard.certificates.current().is_none() && owner != shard.index).then_some(owner)
}

/// Returns the task that serves one connection until it closes. The connection counts as open from this call on.
pub(crate) fn serve(shard: &Rc<Shard>, stream: Stream) -> impl Future<Output = ()> + use<> {
    let unknown = SocketAddr::from(([0; 4], 0)); // The client has disconnected, which the first read reports.
    let visitor = Principal::new("redis", stream.peer_addr().ok());
    visitor.is_paced.set(true);
    shard.spaces.connections.update(|open| open + 1);
    shard.metrics.add(Counter::Connections, 1);
    let here = RedisCore {
        shard: Rc::clone(shard),
        principal: visitor,
        peer: stream.peer_addr().unwrap_or(unknown),
        reached: stream.local_addr().unwrap_or(unknown),
        known: RefCell::default(),
    };
    serve_session(here, stream)
}

async fn serve_session(here: RedisCore, stream: Stream) {
    let (shard, visitor) = (Rc::clone(&here.shard), Rc::clone(&here.principal));
    let mut session = RedisConnection::new(Rc::new(here), rng::entropy_u64());
    let Some(stream) = crate::connection::tls::accept(&shard, stream, ListenerKind::Redis).await
    else {
        return;
    };
    crate::connection::tls::identify(&shard, &stream, &visitor);
    // Even an idle connection must log in, and is closed when its login session ends. The check runs in its own task,
    // because a timer in the connection's task would be rearmed each time that task is polled.
    let (watching, principal) = (Rc::clone(&shard), Rc::clone(&visitor));
    let late = spawn(async move {
        while {
            time::sleep(watching.config.limits.handshake_timeout).await;
            visitor.rights(&watching).is_ok()
        } {}
    });
    let (socket, write) = stream.split();
    let handle = session.handle();
    let input = Input { socket, handle, buffer: Vec::new(), start: 0, end: 0, is_closed: false };
    Box::pin(serve_commands(&shard, &principal, &mut session, (input, write), late)).await;
    Box::pin(session.leave()).await;
}

/// The receiving half of a connection. `buffer[start..end]` holds the bytes that have not been processed yet.
struct Input {
    socket: ReadHalf,
    handle: ConnectionHandle,
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    is_closed: bool,
}

impl Input {
    /// Receives more bytes. Never resolves if the backlog limit is reached or the client has stopped sending. The
    /// future is cancel-safe.
    async fn receive(&mut self) {
        if self.is_closed || self.end - self.start >= BACKLOG_BYTES_MAX {
            return std::future::pending().await;
        }
        if self.start == self.end || self.end == self.buffer.len() {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
            let len = (self.end + self.end.min(GROWTH_BYTES_MAX)).max(RECEIVE_BYTES);
            self.buffer.reserve_exact(len.saturating_sub(self.buffer.len()));
            self.buffer.resize(len, 0);
            self.buffer.shrink_to_fit();
            self.handle.set_input_bytes(len);
        }
        let count = self.socket.read(&mut self.buffer[self.end..]).await.unwrap_or(0);
        (self.end, self.is_closed) = (self.end + count, count == 0);
    }

    /// Receives more bytes while replies wait to be sent. Returns `false` if the backlog has stayed full for too long.
    async fn receive_backlog(&mut self) -> bool {
        let is_full = self.end - self.start >= BACKLOG_BYTES_MAX;
        if is_full {
            time::sleep(STALL_TIME_MAX).await;
        } else {
            self.receive().await;
        }
        !is_full
    }

    /// Drops all input until the client closes the connection.
    async fn discard(&mut self) {
        while !self.is_closed {
            self.start = self.end;
            self.receive().await;
            yield_if_needed().await;
        }
    }
}

/// Serves commands until the connection ends, the node stops or `logged_out` resolves. A stop or logout never
/// interrupts a running command, because the command's reply may hold the only copy of a popped value.
async fn serve_commands(
    shard: &Shard,
    principal: &Principal,
    session: &mut RedisConnection,
    (mut input, mut socket): (Input, WriteHalf),
    logged_out: impl Future,
) {
    let (mut quiet, mut logged_out) =
        (pin!(shard.lifecycle.reached(Phase::Quiesced)), pin!(logged_out));
    let handle = session.handle();
    let mut killed = pin!(handle.killed());
    while !handle.is_killed() {
        let (taken, mut needed) =
            session.process_input(&input.buffer[input.start..input.end]).await;
        input.start += taken;
        // Keep receiving while sending, because client libraries send a whole pipeline before they read.
        let (output, mut sent) = (session.output(), 0);
        while sent < output.len() {
            let rest = [IoSlice::new(&output[sent..])];
            let mut sending = pin!(socket.write_some(&rest));
            sent += loop {
                let ended = select(logged_out.as_mut(), killed.as_mut());
                match select(sending.as_mut(), select(pin!(input.receive_backlog()), ended)).await {
                    Either::Left((Ok(count), _)) => break count,
                    Either::Right((Either::Left((true, _)), _)) => {}
                    _ => return,
                }
            };
        }
        handle.release_output(sent);
        output.clear();
        output.shrink_to(RECEIVE_BYTES);
        yield_if_needed().await;
        if let Some(delay) = quota::command_delay(shard, principal).filter(|_| session.is_idle()) {
            let delay = pin!(time::sleep(delay.clamp(THROTTLE_SLEEP[0], THROTTLE_SLEEP[1])));
            if let Either::Left(_) =
                select(select(quiet.as_mut(), logged_out.as_mut()), delay).await
            {
                return;
            }
        }
        while !session.should_close() && input.end - input.start < needed {
            if input.is_closed {
                return;
            }
            let is_blocked = session.is_blocked();
            let ended = async {
                if is_blocked {
                    // While a command is blocked, ignore a stop or logout here. Either event also cancels the command,
                    // so wait for the command's reply instead.
                    std::future::pending::<()>().await;
                }
                select(quiet.as_mut(), logged_out.as_mut()).await;
            };
            match select(
                select(pin!(ended), killed.as_mut()),
                select(pin!(session.wait()), pin!(input.receive())),
            )
            .await
            {
                Either::Left(_) => return,
                Either::Right((Either::Left(_), _)) => needed = 0,
                Either::Right(_) => {}
            }
            // During shutdown, close the connection instead of sending an error reply. Clients reconnect after a closed
            // connection, but pass an error on to the application.
            if shard.phase() >= Phase::Quiesced && session.output().starts_with(b"-") {
                return;
            }
        }
        if session.should_close() && session.output().is_empty() {
            // Closing a socket with unread input resets the connection, and the client would never read the error.
            if session.is_oversized() && socket.shutdown(Shutdown::Write).is_ok() {
                time::timeout(STALL_TIME_MAX, select(pin!(input.discard()), quiet)).await.ok(); // The connection closes anyway.
            }
            return;
        }
    }
}
