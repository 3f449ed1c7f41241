//! Kafka client connections. Each runs on the core that accepted it.
//!
//! One task receives requests and starts them in order. Another awaits the responses and sends them in the same order,
//! as Kafka clients expect.

mod brokers;
pub(crate) mod conversion;
pub(crate) mod error_log_limiter;

use std::cell::Cell;
use std::collections::VecDeque;
use std::io::IoSlice;
use std::mem;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::{Either, LocalBoxFuture, select};
use pyralog_groups::Host;
use pyralog_kafka::limits::{
    IDLE_MAX, REQUEST_BYTES_MAX, REQUESTS_AT_ONCE_MAX, STRANGER_REQUEST_BYTES_MAX, THROTTLE_MAX,
};
use pyralog_kafka::{
    Broker, BrokerInfo, Core, LeaderLocation, PartitionLeader, Pending, Reply, Settings,
};
use pyralog_log::ids::{LogId, Offset, PartitionId};
use pyralog_replication::ids::PartitionKey;
use pyralog_runtime::channel::{Event, Receiver, Sender, bounded};
use pyralog_runtime::net::outbox::SEND_CHUNKS;
use pyralog_runtime::net::{ReadHalf, Stream, WriteHalf};
use pyralog_runtime::{IoError, IoErrorKind, time};
use pyralog_wire::rights::{Permission, Rights, Scope};
use pyralog_wire::{ErrorReply, LogOptions, LogStorage, Request};

use self::brokers::BrokerView;
use self::error_log_limiter::ClientErrorLogLimiter;
use crate::access::quota::{self, Cost};
use crate::access::{self, Principal};
use crate::catalog::changes::propose;
use crate::config::DataConfig;
use crate::connection::{ListenerKind, run_until_interrupted};
use crate::groups::host::LocalHost;
use crate::limits::APPEND_WAIT;
use crate::metrics::Counter;
use crate::shard::{Phase, Shard};

/// The state that the Kafka connections of one core share.
#[derive(Debug, Default)]
pub(crate) struct KafkaClients {
    pub(crate) error_log_limiter: ClientErrorLogLimiter,
    /// The number of open connections.
    pub(crate) connections: Cell<usize>,
    /// Fires when the node loses contact with the majority of its cluster.
    pub(crate) isolated: Event,
}

/// The size in bytes of one socket read for small requests.
const RECEIVE_BYTES: usize = 16 << 10;
/// The idle time after which a connection frees the buffers of its large requests.
const BUFFER_RELEASE_DELAY: Duration = Duration::from_secs(1);
/// The longest time for which a response is sent directly from the log's buffers. After that, the unsent remainder is
/// copied. The limit is needed because the Java client stops reading while its application is busy.
const LENDING_TIME: Duration = Duration::from_millis(250);
/// The delay inserted between the requests of a client that sends faster than it is served. Without this delay, the
/// connection's tasks would always be runnable, and other connections would be polled only every 10 ms. Yielding does
/// not help, because the two halves of a connection wake each other.
const FLOOD_DELAY: Duration = Duration::from_millis(1);
/// The API key with which a Produce request starts.
const PRODUCE: [u8; 2] = [0, 0];
/// The size of the length prefix of each request.
const LENGTH_BYTES: usize = 4;

/// Gives the Kafka broker access to this core's accounts and list of brokers, on behalf of a client connection or of
/// the server itself.
struct KafkaCore {
    shard: Rc<Shard>,
    principal: Option<Rc<Principal>>,
    /// The brokers as the client sees them. The server's own requests need no such view, because they are always
    /// forwarded.
    view: Option<BrokerView>,
}

/// Returns a broker for the server's own requests.
pub(crate) fn server_broker(shard: &Rc<Shard>) -> Broker {
    let core = KafkaCore { shard: Rc::clone(shard), principal: None, view: None };
    Broker::new(
        LocalHost::for_client(shard, None),
        Rc::new(core),
        settings(shard, -1, "the server"),
    )
}

impl Core for KafkaCore {
    fn as_server(&self) -> Option<Rc<dyn Host>> {
        Some(LocalHost::for_authorized_client(&self.shard, self.principal.clone()))
    }

    fn rights(&self) -> Result<Rc<Rights>, ErrorReply> {
        let visitor = self.principal.as_ref();
        visitor.map_or_else(|| Ok(Rights::of_everybody().into()), |it| it.rights(&self.shard))
    }

    fn require(&self, permission: Permission, scope: Scope, name: &str) -> Result<(), ErrorReply> {
        let visitor = self.principal.as_ref();
        visitor.map_or(Ok(()), |it| access::require(&self.shard, it, (permission, scope, name)))
    }

    fn name_of(&self, log: LogId) -> Option<String> {
        self.shard.catalog.borrow().get(log).map(|entry| entry.name.clone())
    }

    fn property(&self, log: LogId, name: &str) -> Option<String> {
        self.shard.catalog.borrow().property(log, name).map(str::to_owned)
    }

    fn check_change(&self, change: Request) -> LocalBoxFuture<'_, Result<(), ErrorReply>> {
        Box::pin(async move {
            change.check()?;
            propose::command(&self.shard, &change).await.map(drop)
        })
    }

    fn replicas_max(&self) -> usize {
        self.shard.directory.as_ref().map_or(1, |it| it.members().by_slot().len())
    }

    fn brokers(&self) -> Vec<BrokerInfo> {
        self.view.as_ref().map_or_default(BrokerView::brokers)
    }

    fn node_of(&self, broker: i32) -> Option<u64> {
        self.view.as_ref()?.node_of(broker)
    }

    fn broker_of(&self, node: u64, log: LogId, partition: PartitionId) -> Option<i32> {
        self.view.as_ref()?.broker_of(node, log, partition)
    }

    fn leaders(&self, log: LogId, partitions: u32) -> LocalBoxFuture<'_, Vec<PartitionLeader>> {
        Box::pin(async move {
            let Some(view) = &self.view else { return Vec::new() };
            view.leaders(log, partitions).await
        })
    }

    fn locate(&self, log: LogId, partition: PartitionId) -> LeaderLocation {
        self.view.as_ref().map_or(LeaderLocation::ThisBroker, |view| view.locate(log, partition))
    }

    fn is_follower_in(&self, rack: &str, log: LogId, partition: PartitionId) -> bool {
        let key = PartitionKey { log, partition };
        self.view.as_ref().is_some_and(|view| view.is_follower_in(rack, key))
    }

    fn leader_from(&self, rack: &str, log: LogId, partition: PartitionId) -> Option<i32> {
        self.view.as_ref()?.leader_from(rack, PartitionKey { log, partition })
    }

    fn preferred_follower<'a>(
        &'a self,
        rack: &'a str,
        (log, partition): (LogId, PartitionId),
        high: Offset,
    ) -> LocalBoxFuture<'a, Option<i32>> {
        let key = PartitionKey { log, partition };
        Box::pin(async move { self.view.as_ref()?.preferred_follower(rack, key, high).await })
    }
}

/// A guard that counts a Kafka connection as open until it is dropped.
struct KafkaConnectionGuard(Rc<Shard>);

impl KafkaConnectionGuard {
    fn new(shard: &Rc<Shard>) -> Self {
        let open = &shard.kafka.connections;
        open.set(open.get() + 1);
        shard.metrics.add(Counter::Connections, 1);
        Self(Rc::clone(shard))
    }
}

impl Drop for KafkaConnectionGuard {
    fn drop(&mut self) {
        let open = &self.0.kafka.connections;
        open.set(open.get() - 1);
        self.0.notify_capacity_released();
    }
}

/// Serves one connection until it closes.
pub(crate) async fn serve(shard: Rc<Shard>, stream: Stream) {
    let _counted = KafkaConnectionGuard::new(&shard);
    let Some(stream) = crate::connection::tls::accept(&shard, stream, ListenerKind::Kafka).await
    else {
        return;
    };
    let peer = stream.peer_addr().map_or_else(|_| "a client".to_owned(), |peer| peer.to_string());
    let Ok(reached) = stream.local_addr() else { return }; // The client has disconnected.
    let visitor = Principal::new("kafka", stream.peer_addr().ok());
    crate::connection::tls::identify(&shard, &stream, &visitor);
    let view = BrokerView::new(&shard, reached);
    let settings = settings(&shard, view.own_id(), &peer);
    let core = KafkaCore {
        shard: Rc::clone(&shard),
        principal: Some(Rc::clone(&visitor)),
        view: Some(view),
    };
    let broker = Broker::new(
        LocalHost::for_client(&shard, Some(Rc::clone(&visitor))),
        Rc::new(core),
        settings,
    );
    let (read, write) = stream.split();
    let (sender, receiver) = bounded(REQUESTS_AT_ONCE_MAX);
    let reading =
        Box::pin(receive(&shard, &visitor, &broker, KafkaRequestReader::new(read), sender));
    let late = Box::pin(until_unauthenticated(&shard, &visitor));
    // Close the connection if the node loses contact with the majority of its cluster. Requests in flight would
    // otherwise wait for a quorum until the client times out.
    let isolated = shard.kafka.isolated.listen().map(|()| Ok(ReceiveEndReason::Disconnected));
    let late = select(late, isolated).map(|first| first.factor_first().0);
    let reading = select(reading, late).map(|first| first.factor_first().0);
    let sending = Box::pin(send(write, receiver));
    match select(reading, sending).await {
        Either::Left((Ok(ReceiveEndReason::Quiescing), sending)) => sending.await,
        Either::Left((Ok(ReceiveEndReason::Disconnected), _)) | Either::Right(_) => {}
        Either::Left((Err(problem), _)) => {
            shard.metrics.add(Counter::ConnectionsFailed, 1);
            if shard.kafka.error_log_limiter.is_due(&peer, time::now()) {
                tracing::info!(peer, "closed a Kafka connection: {problem}");
            }
        }
    }
}

fn settings(shard: &Shard, broker: i32, peer: &str) -> Settings {
    let config = shard.config.kafka.as_ref();
    let is_in_memory = matches!(shard.config.data, DataConfig::MemoryOnly { .. });
    let storage = is_in_memory.then_some(LogStorage::Memory);
    Settings {
        cluster: shard.identity.cluster_id,
        broker,
        client: peer.to_owned(),
        creates_topics: config.is_some_and(|kafka| kafka.creates_topics),
        log_defaults: LogOptions { storage, ..LogOptions::default() }
            .over(shard.config.log_defaults),
    }
}

/// The reason why a connection stopped receiving requests.
enum ReceiveEndReason {
    /// The core is stopping. Requests in flight still get their responses.
    Quiescing,
    /// The client has disconnected, or must move to another node.
    Disconnected,
}

/// Resolves with an error when the client has not logged in within the timeout, or when its login session has ended.
/// The check runs on a timer, so it also closes connections on which the client neither sends nor reads.
async fn until_unauthenticated(
    shard: &Shard,
    visitor: &Principal,
) -> Result<ReceiveEndReason, String> {
    loop {
        time::sleep(shard.config.limits.handshake_timeout).await;
        visitor.rights(shard).map_err(|refused| refused.message)?;
    }
}

/// Delays a request while its user exceeds a rate quota. The request is delayed rather than rejected, because Kafka
/// clients expect throttling and treat most error codes as failures. Heartbeats are exempt from the byte rate, so a
/// throttled group member keeps its partitions.
async fn throttle(shard: &Shard, visitor: &Principal, request: &[u8]) -> Result<(), String> {
    // Produce, Fetch, ShareFetch
    let cost = if matches!(request, [0, 0 | 1 | 78, ..]) { Cost::Records } else { Cost::Request };
    let mut left = THROTTLE_MAX;
    while let Some(debt) =
        quota::throttle_request(shard, visitor, cost).filter(|_| shard.phase() < Phase::Quiesced)
    {
        if left.is_zero() {
            return Err(format!("the user has exceeded a rate quota for {THROTTLE_MAX:?}"));
        }
        run_until_interrupted(shard.phase_changed(), time::sleep(debt.min(left))).await;
        left = left.saturating_sub(debt);
    }
    Ok(())
}

/// Receives requests until the core is quiesced. An error closes the connection immediately.
async fn receive(
    shard: &Rc<Shard>,
    visitor: &Principal,
    broker: &Broker,
    mut requests: KafkaRequestReader,
    answers: Sender<Pending>,
) -> Result<ReceiveEndReason, String> {
    // Counts consecutive requests that carry no records and are immediately followed by another pipelined request.
    let mut in_a_row = 0;
    loop {
        let changed = shard.phase_changed();
        if shard.phase() >= Phase::Quiesced {
            return Ok(ReceiveEndReason::Quiescing);
        }
        let is_stranger = || visitor.rights(shard).is_err();
        let Some(next) = run_until_interrupted(changed, requests.next(is_stranger)).await else {
            continue;
        };
        let Some(request) = next? else { return Ok(ReceiveEndReason::Disconnected) };
        throttle(shard, visitor, &request).await?;
        // Wait for the in-flight budget, so that requests in progress have enough memory.
        let held = loop {
            let take = || shard.in_flight.try_take(request.len() as u64);
            match shard.wait_for(APPEND_WAIT, take).await {
                Some(held) => break held,
                None if shard.phase() >= Phase::Quiesced => return Ok(ReceiveEndReason::Quiescing),
                None => {}
            }
        };
        let has_records = request.starts_with(&PRODUCE);
        let answer = broker.begin(request).await.map_err(|malformed| malformed.to_string())?;
        drop(held);
        shard.notify_capacity_released();
        if answers.send(answer).await.is_err() {
            return Ok(ReceiveEndReason::Disconnected); // The sending half has ended.
        }
        in_a_row = if requests.filled > 0 && !has_records { in_a_row + 1 } else { 0 };
        if in_a_row > REQUESTS_AT_ONCE_MAX {
            time::sleep(FLOOD_DELAY).await;
        }
    }
}

/// Sends responses in request order, until the channel closes.
async fn send(mut socket: WriteHalf, mut answers: Receiver<Pending>) {
    while let Some(answer) = answers.recv().await {
        match answer.await {
            Reply::Frame(pieces) => {
                if write(&mut socket, pieces.into()).await.is_err() {
                    return;
                }
            }
            Reply::Nothing => {}
            Reply::Close => return,
        }
    }
}

/// Sends a response directly from the buffers that hold its records. Other readers need those buffers, so if the client
/// reads slowly, the unsent remainder is copied and the buffers are released.
async fn write(socket: &mut WriteHalf, mut pieces: VecDeque<Bytes>) -> Result<(), IoError> {
    let deadline = time::now() + LENDING_TIME;
    while !pieces.is_empty() {
        let parts: Vec<_> = pieces.iter().take(SEND_CHUNKS).map(|it| IoSlice::new(it)).collect();
        let Ok(sent) = time::timeout_at(deadline, socket.write_some(&parts)).await else {
            let rest = Vec::from(pieces).concat();
            return socket.write_all(&rest).await;
        };
        let mut sent = sent?;
        while let Some(piece) = pieces.pop_front_if(|piece| piece.len() <= sent) {
            sent -= piece.len();
        }
        if let Some(piece) = pieces.front_mut() {
            piece.advance(sent);
        }
    }
    Ok(())
}

/// Splits the bytes from a client into requests. `buffer[..filled]` holds the received bytes.
///
/// A large request gets its own buffer, which is reused once the request's records are appended. Without reuse,
/// allocating and zeroing fresh pages would cost a sixth of the CPU time for large records.
struct KafkaRequestReader {
    socket: ReadHalf,
    buffer: BytesMut,
    filled: usize,
    /// The buffers of large requests, both those in use and those free for reuse.
    large: Vec<Bytes>,
}

impl KafkaRequestReader {
    fn new(socket: ReadHalf) -> Self {
        Self { socket, buffer: BytesMut::new(), filled: 0, large: Vec::new() }
    }

    /// Returns the next request without its length prefix, or `None` if the client has disconnected. The future is
    /// cancel-safe.
    async fn next(&mut self, is_stranger: impl Fn() -> bool) -> Result<Option<Bytes>, String> {
        loop {
            let mut needed = LENGTH_BYTES;
            if let Some(len) = self.buffer[..self.filled].first_chunk() {
                let len = usize::try_from(i32::from_be_bytes(*len)).unwrap_or(usize::MAX);
                if len > REQUEST_BYTES_MAX {
                    return Err(format!(
                        "the client sent data that is not a Kafka request, or a request of more than {REQUEST_BYTES_MAX} bytes"
                    ));
                }
                if len > STRANGER_REQUEST_BYTES_MAX && is_stranger() {
                    return Err(format!(
                        "the client sent a request of {len} bytes, which is too large before login"
                    ));
                }
                needed += len;
                if self.filled >= needed {
                    return Ok(Some(self.split_off_request(needed)));
                }
            }
            // Size the read so that it never goes past the end of a large request.
            let room = needed.max(RECEIVE_BYTES);
            self.lengthen(room);
            let patience = if self.large.is_empty() { IDLE_MAX } else { BUFFER_RELEASE_DELAY };
            let receiving = self.socket.read(&mut self.buffer[self.filled..room]);
            match time::timeout(patience, receiving).await {
                Err(_elapsed) if !self.large.is_empty() => self.large.clear(),
                Err(_elapsed) => return Err(format!("the client sent nothing for {IDLE_MAX:?}")),
                Ok(Err(error)) if error.kind() == IoErrorKind::ConnectionReset => return Ok(None),
                Ok(Err(error)) => return Err(error.to_string()),
                Ok(Ok(0)) => return Ok(None),
                Ok(Ok(count)) => self.filled += count,
            }
        }
    }

    /// Removes the first request from the buffer. It must be complete, and `len` includes its length prefix.
    fn split_off_request(&mut self, len: usize) -> Bytes {
        self.filled -= len;
        if len <= RECEIVE_BYTES {
            return self.buffer.split_to(len).freeze().slice(LENGTH_BYTES..);
        }
        let memory = mem::take(&mut self.buffer).freeze();
        self.large.push(memory.clone());
        memory.slice(LENGTH_BYTES..len)
    }

    /// Grows the buffer to at least `len` bytes.
    fn lengthen(&mut self, len: usize) {
        if self.buffer.len() >= len {
            return;
        }
        if len <= RECEIVE_BYTES {
            return self.buffer.resize(len, 0);
        }
        let free = self.large.iter().position(Bytes::is_unique);
        let free = free.and_then(|free| self.large.swap_remove(free).try_into_mut().ok());
        let free = free.filter(|free| free.len() >= len);
        // Allocate some extra space, because the next request may be slightly longer.
        let mut memory = free.unwrap_or_else(|| BytesMut::zeroed(len + len / 8));
        memory[..self.filled].copy_from_slice(&self.buffer[..self.filled]);
        self.buffer = memory;
    }
}
