//! Kafka client connections. Each runs on the core that accepted it.
//!
//! Requests are started in order, and their responses are sent in the same order, as Kafka clients expect.

mod brokers;
pub(crate) mod conversion;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Buf;
use futures_util::future::LocalBoxFuture;
use pyralog_groups::Host;
use pyralog_kafka::limits::{
    IDLE_MAX, REQUEST_BYTES_MAX, REQUESTS_AT_ONCE_MAX, STRANGER_REQUEST_BYTES_MAX, THROTTLE_MAX,
};
use pyralog_kafka::{
    Broker, BrokerInfo, Core, LeaderLocation, PartitionLeader, Pending, Reply, Settings,
};
use pyralog_log::ids::{LogId, Offset, PartitionId};
use pyralog_replication::ids::PartitionKey;
use pyralog_runtime::net::Stream;
use pyralog_runtime::net::receive::ReceiveBuffer;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_runtime::{IoError, IoErrorKind};
use pyralog_wire::rights::{Permission, Rights, Scope};
use pyralog_wire::{ErrorReply, Request};

use self::brokers::BrokerView;
use crate::access::quota::{self, Cost};
use crate::access::{self, Principal};
use crate::catalog::changes::propose;
use crate::connection::driver::{self, Piece, Protocol, Responder, Step};
use crate::connection::{Connection, run_until_interrupted};
use crate::groups::host::LocalHost;
use crate::limits::APPEND_WAIT;
use crate::metrics::Counter;
use crate::shard::{CoreContext, Phase, Shard};

/// The longest time for which a response is sent directly from the log's buffers. The limit is needed because the Java
/// client stops reading while its application is busy.
const LENDING_TIME: Duration = Duration::from_millis(250);
/// The delay inserted between the requests of a client that sends faster than it is served. Without this delay, the
/// connection's task would always be runnable, and other connections would be polled only every 10 ms. Yielding does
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
        settings(&shard.core, -1, "the server"),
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
        self.shard.core.catalog.borrow().get(log).map(|entry| entry.name.clone())
    }

    fn property(&self, log: LogId, name: &str) -> Option<String> {
        self.shard.core.catalog.borrow().property(log, name).map(str::to_owned)
    }

    fn check_change(&self, change: Request) -> LocalBoxFuture<'_, Result<(), ErrorReply>> {
        Box::pin(async move {
            change.check()?;
            propose::command(&self.shard, &change).await.map(drop)
        })
    }

    fn replicas_max(&self) -> usize {
        self.shard.core.directory().map_or(1, |it| it.members().by_slot().len())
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
        log: LogId,
        partition: PartitionId,
        high: Offset,
    ) -> LocalBoxFuture<'a, Option<i32>> {
        let key = PartitionKey { log, partition };
        Box::pin(async move { self.view.as_ref()?.preferred_follower(rack, key, high).await })
    }
}

/// Starts serving a connection.
pub(crate) fn start(shard: &Rc<Shard>, connection: Connection, stream: Stream) {
    let responses = Rc::new(KafkaResponses {
        connection,
        current: RefCell::default(),
        queue: RefCell::default(),
    });
    let core = Rc::clone(shard);
    driver::start(shard, stream, Rc::clone(&responses), |stream| {
        KafkaProtocol::new(core, responses, stream)
    });
}

fn settings(core: &CoreContext, broker: i32, peer: &str) -> Settings {
    let config = core.config.kafka.as_ref();

    Settings {
        cluster: core.identity.cluster_id,
        broker,
        client: peer.to_owned(),
        creates_topics: config.is_some_and(|kafka| kafka.creates_topics),
        log_defaults: core.config.log_defaults,
    }
}

/// The receiving half of a Kafka connection.
struct KafkaProtocol {
    shard: Rc<Shard>,
    broker: Broker,
    responses: Rc<KafkaResponses>,
    /// The number of consecutive requests that carry no records and are immediately followed by another request.
    in_a_row: usize,
}

impl Protocol for KafkaProtocol {
    const RECEIVE_BYTES: usize = 16 << 10;

    async fn process(&mut self, input: &mut ReceiveBuffer) -> Step {
        let responses = Rc::clone(&self.responses);
        let started = responses.connection.until_aborted(pin!(self.start_requests(input))).await;
        started.unwrap_or(Ok(Step::Close)).unwrap_or_else(|problem| {
            responses.fail(&self.shard, &problem);
            Step::Close
        })
    }

    fn end_input(&mut self, _input: &ReceiveBuffer, error: Option<IoError>) {
        match error.filter(|error| error.kind() != IoErrorKind::ConnectionReset) {
            Some(error) => self.responses.fail(&self.shard, &error.to_string()),
            None => self.responses.connection.close_immediately(),
        }
    }
}

impl KafkaProtocol {
    fn new(shard: Rc<Shard>, responses: Rc<KafkaResponses>, stream: &Stream) -> Option<Self> {
        let view = BrokerView::new(&shard, stream.local_addr().ok()?); // An error means that the client has disconnected.
        let settings = settings(&shard.core, view.own_id(), &responses.connection.peer());
        let principal = Some(Rc::clone(&responses.connection.principal));
        let host = LocalHost::for_client(&shard, principal.clone());
        let core = KafkaCore { shard: Rc::clone(&shard), principal, view: Some(view) };
        let broker = Broker::new(host, Rc::new(core), settings);
        Some(Self { shard, broker, responses, in_a_row: 0 })
    }

    /// Starts the complete requests in `input`. An error closes the connection immediately.
    async fn start_requests(&mut self, input: &mut ReceiveBuffer) -> Result<Step, String> {
        let shard = &self.shard;
        let KafkaResponses { connection, queue, .. } = &*self.responses;
        connection.shrink_if_due(input);
        while connection.is_open() {
            let at_least = LENGTH_BYTES + self.request_len(input.filled())?;
            if !input.fits(at_least) {
                input.grow(at_least);
            }
            if input.filled().len() < at_least {
                return Ok(Step::Receive { at_least });
            }
            connection.grown.update(|grown| grown || at_least > Self::RECEIVE_BYTES);
            let mut request = input.split_frame(at_least);
            request.advance(LENGTH_BYTES);
            throttle(shard, &connection.principal, &request).await?;
            // Wait for the in-flight budget, so that requests in progress have enough memory.
            let held = loop {
                let take = || shard.budgets.in_flight.try_take(request.len() as u64);
                match shard.core.wait_for(APPEND_WAIT, take).await {
                    Some(held) => break held,
                    None if shard.core.phase() >= Phase::Quiesced => return Ok(Step::Close),
                    None => {}
                }
            };
            let has_records = request.starts_with(&PRODUCE);
            let response = self.broker.begin(request).await.map_err(|it| it.to_string())?;
            drop(held);
            shard.core.notify_capacity_released();
            queue.borrow_mut().push_back(response);
            connection.outgoing.notify_all();
            poll_fn(|_| if self.responses.is_full() { Poll::Pending } else { Poll::Ready(()) })
                .await;
            let is_flood = !input.filled().is_empty() && !has_records;
            self.in_a_row = if is_flood { self.in_a_row + 1 } else { 0 };
            if self.in_a_row > REQUESTS_AT_ONCE_MAX {
                time::sleep(FLOOD_DELAY).await;
            }
        }
        Ok(Step::Close)
    }

    /// Returns the length of the first request without its length prefix, or 0 if the prefix is incomplete.
    fn request_len(&self, input: &[u8]) -> Result<usize, String> {
        let Some(prefix) = input.first_chunk() else { return Ok(0) };
        let len = usize::try_from(i32::from_be_bytes(*prefix)).unwrap_or(usize::MAX);
        if len > REQUEST_BYTES_MAX {
            return Err(format!(
                "the client sent data that is not a Kafka request, or a request of more than {REQUEST_BYTES_MAX} bytes"
            ));
        }
        let principal = &self.responses.connection.principal;
        if len > STRANGER_REQUEST_BYTES_MAX && principal.rights(&self.shard).is_err() {
            return Err(format!(
                "the client sent a request of {len} bytes, which is too large before login"
            ));
        }
        Ok(len)
    }
}

/// The outstanding responses of a Kafka connection, in request order.
struct KafkaResponses {
    connection: Connection,
    /// The response to send next, which is the only one that is polled.
    current: RefCell<Option<Pending>>,
    queue: RefCell<VecDeque<Pending>>,
}

impl KafkaResponses {
    fn is_full(&self) -> bool {
        self.queue.borrow().len() > REQUESTS_AT_ONCE_MAX
    }

    fn fail(&self, shard: &Shard, problem: &str) {
        shard.core.metrics.add(Counter::ConnectionsFailed, 1);
        let peer = self.connection.peer();
        if shard.connections.error_log_limiter.is_due(&peer, time::now()) {
            tracing::info!(peer, "closed a Kafka connection: {problem}");
        }
        self.connection.close_immediately();
    }
}

impl Responder for KafkaResponses {
    fn connection(&self) -> &Connection {
        &self.connection
    }

    fn poll_responses(&self, context: &mut Context<'_>, pieces: &mut Vec<Piece>) -> Poll<()> {
        let mut current = self.current.borrow_mut();
        *current = current.take().or_else(|| self.queue.borrow_mut().pop_front());
        let Some(response) = &mut *current else { return Poll::Pending };
        match ready!(response.as_mut().poll(context)) {
            Reply::Frame(frame) => pieces.extend(frame.into_iter().map(Piece::Lent)),
            Reply::Nothing => {}
            Reply::Close => {
                self.queue.take();
                self.connection.close_immediately();
            }
        }
        *current = None;
        Poll::Ready(())
    }

    fn is_drained(&self) -> bool {
        self.current.borrow().is_none() && self.queue.borrow().is_empty()
    }

    fn lending_time(&self) -> Option<Duration> {
        Some(LENDING_TIME)
    }

    fn check_deadlines(&self, shard: &Shard, now: Monotonic) {
        if !self.connection.is_serving() {
            return;
        }
        if let Err(refused) = self.connection.check_login(shard, now) {
            self.fail(shard, &refused.message);
        } else if now.since(self.connection.received.get()) > IDLE_MAX && !self.is_full() {
            self.fail(shard, &format!("the client sent nothing for {IDLE_MAX:?}"));
        }
    }
}

impl fmt::Debug for KafkaResponses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.connection.fmt(f)
    }
}

/// Delays a request while its user exceeds a rate quota. The request is delayed rather than rejected, because Kafka
/// clients expect throttling and treat most error codes as failures. Heartbeats are exempt from the byte rate, so a
/// throttled group member keeps its partitions.
async fn throttle(shard: &Shard, visitor: &Principal, request: &[u8]) -> Result<(), String> {
    // Produce, Fetch, ShareFetch
    let cost = if matches!(request, [0, 0 | 1 | 78, ..]) { Cost::Records } else { Cost::Request };
    let mut left = THROTTLE_MAX;
    while let Some(debt) = quota::throttle_request(shard, visitor, cost)
        .filter(|_| shard.core.phase() < Phase::Quiesced)
    {
        if left.is_zero() {
            return Err(format!("the user has exceeded a rate quota for {THROTTLE_MAX:?}"));
        }
        run_until_interrupted(shard.core.lifecycle.changed(), time::sleep(debt.min(left))).await;
        left = left.saturating_sub(debt);
    }
    Ok(())
}
