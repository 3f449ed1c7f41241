//! The background task of an id source, which executes the commands of the state machine (`fleet`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use fastrand::Rng;
use pyralog_formats::pharaoh::Block;
use pyralog_wire::message::{DealIds, FindObelisks, Reply, Response, Welcome};
use tokio::sync::{mpsc, oneshot, watch};

use super::{FreshIdsRequest, IdConfig, IdSourceErrors, Shared};
use crate::directory::{ClusterId, node_of};
use crate::error::ClientError;
use crate::fleet::{
    Answer, Attempt, Claim, Command, Conflict, Event, Fleet, Identity, Member, Ticket,
};
use crate::host::{Host, Job};
use crate::hub::connect_timeout_error;
use crate::limits::{ADDRESSES_MAX, FRESH_LEASES_MAX};
use crate::link::{self, AttemptToken, Link, Outgoing, ReplyTo, RequestFailure, RequestResult};

/// The minimum time between two requests for the addresses of the obelisk nodes. An idle source sends none.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(10);
/// The token of such a request. The tokens of requests for ids start with 0.
const DISCOVERY: AttemptToken = (1, 0, 0);

/// The obelisk nodes that the task has learned of.
struct Discovery {
    /// The address index of each node, by its member slot. A cluster has a fixed number of member slots.
    members: BTreeMap<u16, Member>,
    /// The cluster of the first connection.
    cluster: Option<u64>,
    /// The earliest time of the next request.
    due: Duration,
    /// A random number that selects one core of each node, so that different programs use different cores.
    seed: usize,
}

/// The result of a connection attempt.
struct ConnectResult {
    member: Member,
    connection: u64,
    result: Result<(Link, Welcome), ClientError>,
}

/// The reply channel of a caller that waits for a fresh block.
type Waiting = oneshot::Sender<Result<Block, ClientError>>;

/// An open connection, with a future that resolves when it closes.
struct NodeConnection {
    connection: u64,
    link: Link,
    /// Resolves when the connection closes. The lease task polls this future itself. A separate task that awaited the
    /// future would keep the connection open.
    end: Job,
}

/// The channels from the handles to the task.
pub(super) struct HandleChannels {
    pub(super) wakeups: mpsc::Receiver<()>,
    pub(super) requests: mpsc::Receiver<FreshIdsRequest>,
}

/// Starts the task. It exits when the last handle is dropped, or after a conflict.
pub(super) fn start(
    addresses: Vec<String>,
    config: IdConfig,
    shared: Arc<Shared>,
    errors: watch::Sender<IdSourceErrors>,
    handles: HandleChannels,
) {
    let (connecting, connected) = mpsc::channel(ADDRESSES_MAX);
    let (answer, responses) = mpsc::unbounded_channel();
    let host = Arc::clone(&shared.host);
    // The random number generator supplies jitter and breaks ties. Seed it with entropy, so that programs that start
    // together do not make the same choices.
    let mut rng = Rng::with_seed(host.entropy());
    let seed = rng.usize(..usize::from(u16::MAX));
    let fleet = Fleet::new(config.policy(), addresses.len(), rng);
    let keeper = IdLeaseTask {
        lines: addresses.iter().map(|_| None).collect(),
        addresses,
        config,
        fleet,
        shared,
        errors,
        began: host.now(),
        waiting: BTreeMap::new(),
        tickets: 0,
        connecting,
        answer,
        commands: Vec::new(),
        discovery: Discovery { members: BTreeMap::new(), cluster: None, due: Duration::ZERO, seed },
    };
    host.spawn(Box::pin(keeper.run(Inbox { handles, connected, responses, alarm: None })));
}

/// The channels and the timer that the task waits on. Closed connections are polled separately.
struct Inbox {
    handles: HandleChannels,
    connected: mpsc::Receiver<ConnectResult>,
    /// The channel is unbounded, but the state machine limits the requests of each connection.
    responses: mpsc::UnboundedReceiver<(AttemptToken, RequestResult)>,
    alarm: Option<(Duration, Job)>,
}

enum LeaseEvent {
    Response(AttemptToken, RequestResult),
    Connected(ConnectResult),
    Disconnected(Member, u64),
    FreshRequest(FreshIdsRequest),
    /// A handle has taken blocks or is waiting for them.
    Demand,
    /// All handles were dropped.
    HandlesDropped,
    Timer,
}

impl Inbox {
    fn arm(&mut self, due: Option<Duration>, began: Duration, host: &dyn Host) {
        let armed = self.alarm.as_ref().map(|(armed, _)| *armed);
        if armed != due {
            self.alarm = due.map(|due| (due, host.sleep_until(began + due)));
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>, asking: bool) -> Poll<LeaseEvent> {
        if let Poll::Ready(Some((token, ending))) = self.responses.poll_recv(cx) {
            return Poll::Ready(LeaseEvent::Response(token, ending));
        }
        if let Poll::Ready(Some(dialled)) = self.connected.poll_recv(cx) {
            return Poll::Ready(LeaseEvent::Connected(dialled));
        }
        if let Poll::Ready(nudge) = self.handles.wakeups.poll_recv(cx) {
            return Poll::Ready(nudge.map_or(LeaseEvent::HandlesDropped, |()| LeaseEvent::Demand));
        }
        if asking && let Poll::Ready(Some(ask)) = self.handles.requests.poll_recv(cx) {
            return Poll::Ready(LeaseEvent::FreshRequest(ask));
        }
        if let Some((_, sleep)) = &mut self.alarm
            && sleep.as_mut().poll(cx).is_ready()
        {
            self.alarm = None;
            return Poll::Ready(LeaseEvent::Timer);
        }
        Poll::Pending
    }
}

/// The state of the task. Invariant: `waiting` holds the callers whose tickets are pending in the state machine.
struct IdLeaseTask {
    addresses: Vec<String>,
    config: IdConfig,
    fleet: Fleet,
    lines: Vec<Option<NodeConnection>>,
    shared: Arc<Shared>,
    errors: watch::Sender<IdSourceErrors>,
    /// The start time of the task, by the host's clock.
    began: Duration,
    waiting: BTreeMap<Ticket, Waiting>,
    tickets: u64,
    connecting: mpsc::Sender<ConnectResult>,
    answer: mpsc::UnboundedSender<(AttemptToken, RequestResult)>,
    commands: Vec<Command>,
    discovery: Discovery,
}

impl IdLeaseTask {
    async fn run(mut self, mut inbox: Inbox) {
        self.handle(Event::Tick);
        while !self.shared.failed() {
            inbox.arm(self.fleet.due(), self.began, &*self.shared.host);
            let wake = self.next(&mut inbox).await;
            // Account for the ids that handles have taken in the meantime.
            self.count();
            match wake {
                LeaseEvent::Response(DISCOVERY, ending) => self.discovered(ending),
                LeaseEvent::Response((_, attempt, _), ending) => {
                    let (attempt, answer) = (Attempt(attempt), self.answer_of(ending));
                    self.handle(Event::Answered { attempt, answer });
                }
                LeaseEvent::Connected(dialled) => self.dialled(dialled),
                LeaseEvent::Disconnected(member, connection) => {
                    self.handle(Event::Disconnected { member, connection });
                }
                LeaseEvent::FreshRequest(ask) => self.handle_fresh_request(ask),
                LeaseEvent::Demand => {}
                LeaseEvent::Timer => self.handle(Event::Tick),
                LeaseEvent::HandlesDropped => return,
            }
            self.discover();
        }
    }

    /// Requests the addresses of the obelisk nodes from any connected node, if a request is due.
    fn discover(&mut self) {
        let now = self.now();
        if now >= self.discovery.due
            && let Some(line) = self.lines.iter().flatten().next()
        {
            self.discovery.due = now + DISCOVERY_INTERVAL;
            let reply_to = ReplyTo::Queue(DISCOVERY, self.answer.clone());
            line.link.send(Outgoing { request: FindObelisks {}.into(), payload: None, reply_to });
        }
    }

    /// Adds new obelisk nodes to the fleet, and updates the addresses of the known ones. A failure is ignored, because
    /// the next discovery repeats the request.
    fn discovered(&mut self, ending: RequestResult) {
        let Ok(Reply::Done(Response::FindObelisks(found))) = ending.map(|it| it.reply) else {
            return;
        };
        for cores in found.shards.chunk_by(|one, next| node_of(one.shard) == node_of(next.shard)) {
            let core = &cores[self.discovery.seed % cores.len()];
            let member = self.discovery.members.entry(node_of(core.shard)).or_insert_with(|| {
                self.addresses.push(String::new());
                self.lines.push(None);
                self.fleet.add_obelisk()
            });
            self.addresses[member.0] = format!("{}:{}", core.host, core.port);
        }
        self.handle(Event::Tick);
    }

    async fn next(&mut self, inbox: &mut Inbox) -> LeaseEvent {
        let asking = self.fleet.fresh() < FRESH_LEASES_MAX;
        std::future::poll_fn(|cx| {
            for (place, slot) in self.lines.iter_mut().enumerate() {
                if let Some(line) = slot
                    && line.end.as_mut().poll(cx).is_ready()
                {
                    let connection = line.connection;
                    *slot = None;
                    return Poll::Ready(LeaseEvent::Disconnected(Member(place), connection));
                }
            }
            inbox.poll(cx, asking)
        })
        .await
    }

    /// Reports the numbers of available and wanted ids to the state machine.
    fn count(&mut self) {
        let ids = self.shared.ready.load(Ordering::Relaxed);
        let wanted = self.shared.demand.load(Ordering::Relaxed);
        self.handle(Event::Stock { ids, wanted });
    }

    /// Returns the time since the task started, which is the state machine's clock.
    fn now(&self) -> Duration {
        self.shared.host.now().saturating_sub(self.began)
    }

    fn handle(&mut self, event: Event) {
        let mut commands = std::mem::take(&mut self.commands);
        self.fleet.handle(self.now(), event, &mut commands);
        for command in commands.drain(..) {
            self.execute_command(command);
        }
        self.commands = commands;
    }

    fn execute_command(&mut self, command: Command) {
        match command {
            Command::Connect { member, connection } => self.dial(member, connection),
            Command::Send { member, connection, attempt, count } => {
                let reply_to = ReplyTo::Queue((0, attempt.0, 0), self.answer.clone());
                let request = DealIds { count }.into();
                match &self.lines[member.0] {
                    Some(line) if line.connection == connection => {
                        line.link.send(Outgoing { request, payload: None, reply_to });
                    }
                    _ => reply_to.send_result(Err(RequestFailure::Unsent(ClientError::Closed))),
                }
            }
            Command::Reset { member, .. } => {
                let address = &self.addresses[member.0];
                tracing::warn!(address, "the request for ids timed out: reconnecting");
                let after = self.config.lease_timeout;
                self.note(ClientError::Timeout { operation: "DealIds", after });
                if let Some(line) = self.lines[member.0].take() {
                    line.link.reset();
                }
            }
            Command::Store(block) => self.shared.put(block),
            Command::Deliver(ticket, block) => {
                let waiting = self.waiting.remove(&ticket);
                let unwanted = waiting.and_then(|waiting| waiting.send(Ok(block)).err());
                if let Some(Ok(block)) = unwanted {
                    self.shared.put(block);
                }
            }
            Command::Expire(ticket) => {
                let last = self.errors.borrow().last.clone().map(Box::new);
                let error = ClientError::NoIds { after: self.config.wait, last };
                if let Some(waiting) = self.waiting.remove(&ticket) {
                    // The caller may have stopped waiting.
                    waiting.send(Err(error)).ok();
                }
            }
            Command::Fail(conflict) => self.fail(conflict),
        }
    }

    fn dial(&self, member: Member, connection: u64) {
        let address = self.addresses[member.0].clone();
        let (name, limit) = (self.config.name.clone(), self.config.connect_timeout);
        let dialling = self.connecting.clone();
        let host = Arc::clone(&self.shared.host);
        self.shared.host.spawn(Box::pin(async move {
            let dialled = host.within(limit, link::connect(&host, &address, &name)).await;
            let result = dialled.unwrap_or_else(|| Err(connect_timeout_error(&address)));
            // If the task has exited, the result is not needed.
            dialling.send(ConnectResult { member, connection, result }).await.ok();
        }));
    }

    fn dialled(&mut self, dialled: ConnectResult) {
        let ConnectResult { member, connection, result } = dialled;
        let is_discovered = self.discovery.members.values().any(|it| *it == member);
        let cluster = result.as_ref().ok().map(|(_, welcome)| welcome.cluster);
        if is_discovered && cluster != self.discovery.cluster {
            // The node is down, or another cluster has taken over its address. The user did not configure the address,
            // so neither case is reported as an error.
            return self.handle(Event::Disconnected { member, connection });
        }
        self.discovery.cluster = self.discovery.cluster.or(cluster);
        match result {
            Ok((link, welcome)) => {
                let watched = link.clone();
                let end = Box::pin(async move { watched.closed().await });
                self.lines[member.0] = Some(NodeConnection { connection, link, end });
                let cluster = ClusterId(welcome.cluster);
                let identity = Identity { node: welcome.node, cluster };
                self.handle(Event::Connected { member, connection, identity });
            }
            Err(error) => {
                tracing::debug!(address = self.addresses[member.0], %error, "failed to connect");
                self.note(error);
                self.handle(Event::Disconnected { member, connection });
            }
        }
    }

    fn handle_fresh_request(&mut self, ask: FreshIdsRequest) {
        if ask.reply.is_closed() {
            return;
        }
        let (ticket, count) = (Ticket(self.tickets), ask.count);
        self.tickets += 1;
        self.waiting.insert(ticket, ask.reply);
        let until = self.now() + self.config.wait;
        self.handle(Event::Fresh { ticket, count, until });
    }

    fn answer_of(&self, ending: RequestResult) -> Answer {
        let error = match ending {
            Ok(answered) => match answered.reply {
                Reply::Done(Response::DealIds(dealt)) => return Answer::Dealt(dealt),
                Reply::Done(_) => {
                    self.note(ClientError::Unexpected { expected: "ids" });
                    return Answer::Nonsense;
                }
                Reply::Refused(reply) => {
                    self.note(ClientError::Server(reply.clone()));
                    return Answer::Refused(reply);
                }
            },
            Err(undone) => undone.into(),
        };
        self.note(error);
        Answer::Lost
    }

    /// Stores the most recent error, to report to callers that time out.
    fn note(&self, error: ClientError) {
        self.errors.send_modify(|trouble| trouble.last = Some(error));
    }

    /// Stops the source permanently and reports the conflict to all waiting callers.
    fn fail(&mut self, conflict: Conflict) {
        let error = self.conflict(conflict);
        tracing::error!(%error, "the id source has stopped issuing ids");
        self.errors.send_modify(|trouble| trouble.conflict = Some(error.clone()));
        self.shared.failed.store(true, Ordering::Relaxed);
        for waiting in std::mem::take(&mut self.waiting).into_values() {
            // The caller may have stopped waiting.
            waiting.send(Err(error.clone())).ok();
        }
    }

    fn conflict(&self, conflict: Conflict) -> ClientError {
        let at = |claim: Claim| self.addresses[claim.member.0].clone();
        let node = |claim: Claim| (claim.identity.node, at(claim));
        let cluster = |claim: Claim| (claim.identity.cluster.0, at(claim));
        match conflict {
            Conflict::Slot { slot, first, second } => {
                ClientError::SlotConflict { slot: slot.get(), nodes: [node(first), node(second)] }
            }
            Conflict::Clusters { first, second } => {
                ClientError::MixedClusters { clusters: [cluster(first), cluster(second)] }
            }
        }
    }
}

impl Drop for Inbox {
    /// Runs when the runtime shuts down, after a conflict, or when all handles are dropped.
    fn drop(&mut self) {
        self.handles.wakeups.close();
    }
}

impl Drop for IdLeaseTask {
    /// Wakes all waiting handles. The inbox has already been dropped, so the handles see that the task has exited.
    fn drop(&mut self) {
        self.shared.arrived.notify_waiters();
    }
}
