//! Tests of links to scripted nodes in a simulation.

use std::future::{Future, pending};
use std::net::SocketAddr;

use futures_util::future::{LocalBoxFuture, join_all};
use pyralog_log::ids::{LogId, Offset, PartitionId, Timestamp};
use pyralog_runtime::MachineConfig;
use pyralog_runtime::net::{ListenOptions, Listener as Socket, Peers, Stream};
use pyralog_runtime::sim::{Crash, NetFaults, NodeId as Place, Simulation};
use pyralog_wire::message::{
    Acks, Append, Appended, Fetch, FetchFrom, Fetched, Pong, ReadLevel, ShardAddress, Stats,
    Welcome,
};
use pyralog_wire::server::{ServerConfig as Protocol, ServerConnection, ServerStep};

use super::*;

const CLUSTER: u64 = 9;
const BEAT: Duration = Duration::from_millis(100);
const SILENCE: Duration = Duration::from_secs(1);
const LONG: Duration = Duration::from_mins(2);
/// The number of cores of a scripted node.
const CORES: u16 = 2;
/// The payload bytes of a scripted node's fetch response.
const FETCHED_BYTES: usize = 300_000;
/// The node whose links are tested.
const CALLER: NodeId = NodeId::new(1);

/// A scripted node that receives calls. It counts appends, and never responds to fetches that wait.
struct Server {
    place: Place,
    script: Rc<Script>,
}

struct Script {
    id: NodeId,
    identity: NodeIdentity,
    address: SocketAddr,
    life: Cell<u64>,
    /// The number of appends, by core.
    appends: RefCell<[u64; CORES as usize]>,
    /// Whether the node completes the handshake and then stops reading.
    is_mute: Cell<bool>,
}

impl Server {
    fn new(world: &Simulation, id: u64) -> Self {
        let place = world.add_node("server");
        let script = Rc::new(Script {
            id: NodeId::new(id),
            identity: NodeIdentity::ephemeral(),
            address: SocketAddr::new(world.address(place), 7500),
            life: Cell::default(),
            appends: RefCell::default(),
            is_mute: Cell::default(),
        });
        let server = Self { place, script };
        server.boot(world);
        server
    }

    fn boot(&self, world: &Simulation) {
        let script = &self.script;
        script.life.set(script.life.get() + 1);
        world.boot(self.place, &MachineConfig::default(), |_core| {
            let script = Rc::clone(script);
            async move {
                let ports = (0..=CORES).map(|port| Rc::clone(&script).listen(port));
                join_all(ports).await;
            }
        });
        world.run_for(Duration::from_millis(1));
    }

    fn address(&self) -> NodeAddress {
        let Script { id, address, identity, .. } = &*self.script;
        NodeAddress { node: *id, address: address.to_string(), key: identity.public() }
    }
}

impl Script {
    /// Accepts connections on the shared port, which is served by the first core, or on a core's own port.
    async fn listen(self: Rc<Self>, port: u16) {
        let mut address = self.address;
        address.set_port(address.port() + port);
        let listener = Socket::bind(address, ListenOptions::default()).unwrap();
        loop {
            let stream = listener.accept().await.unwrap();
            let script = Rc::clone(&self);
            spawn(async move { drop(script.talk(stream, port.saturating_sub(1)).await) }).detach();
        }
    }

    async fn talk(&self, stream: Stream, core: u16) -> Result<(), pyralog_runtime::IoError> {
        let mut stream = stream.secure(&self.identity, Peers::Any).await?;
        let mut machine = ServerConnection::new(Protocol::default());
        let (mut received, mut out) = (Vec::new(), Vec::new());
        loop {
            let consumed = match machine.receive(&received, &mut out) {
                ServerStep::NeedMore { .. } => {
                    let mut bytes = [0; 4096];
                    match stream.read(&mut bytes).await? {
                        0 => return Ok(()),
                        count => received.extend_from_slice(&bytes[..count]),
                    }
                    0
                }
                ServerStep::Hello { consumed, .. } => {
                    machine.welcome(self.welcome(core), &mut out);
                    consumed
                }
                ServerStep::Request { admitted, consumed, .. } => {
                    if let Some((response, payload)) = self.answer(core, &admitted.request) {
                        let len = u32::try_from(payload).unwrap();
                        assert!(machine.reply(admitted.token, &response, len, &mut out).unwrap());
                        out.resize(out.len() + payload, 7);
                    }
                    consumed
                }
                step => panic!("{step:?}"),
            };
            received.drain(..consumed);
            stream.write_all(&out).await?;
            machine.flushed(out.drain(..).len() as u64);
            if self.is_mute.get() && machine.is_open() {
                pending::<()>().await;
            }
        }
    }

    fn welcome(&self, shard: u16) -> Welcome {
        let host = String::new;
        let port = |shard| self.address.port() + 1 + shard;
        Welcome {
            protocol: 1,
            shard,
            limits_fingerprint: 0,
            node: self.id.get(),
            cluster: CLUSTER,
            server_time: Timestamp::ZERO,
            limits: Protocol::default().limits,
            server_version: String::new(),
            shards: (0..CORES)
                .map(|shard| ShardAddress { shard, port: port(shard), host: host() })
                .collect(),
        }
    }

    /// Returns the response to a request and its payload length, or `None` if the node does not respond.
    fn answer(&self, core: u16, request: &Request) -> Option<(Response, usize)> {
        let zero = Offset::ZERO;
        let response = match request {
            Request::Ping(Ping { token }) => {
                Response::Ping(Pong { token: *token, server_time: Timestamp::ZERO })
            }
            Request::DescribeHealth(_) => {
                let life = self.life.get();
                Response::DescribeHealth(ClusterHealth { life, ..ClusterHealth::default() })
            }
            Request::Append(_) => {
                let appends = &mut self.appends.borrow_mut()[usize::from(core)];
                let base_offset = Offset::new(*appends);
                *appends += 1;
                let next_offset = Offset::new(*appends);
                let append_time = Timestamp::ZERO;
                Response::Append(Appended {
                    base_offset,
                    next_offset,
                    append_time,
                    duplicate: false,
                })
            }
            Request::Fetch(Fetch { wait_ms: 0, .. }) => {
                let fetched =
                    Fetched { first_offset: zero, next_offset: zero, low: zero, high: zero };
                return Some((Response::Fetch(fetched), FETCHED_BYTES));
            }
            _ => return None,
        };
        Some((response, 0))
    }
}

type Job = LocalBoxFuture<'static, ()>;

/// The calling node, whose id is [`CALLER`].
struct Caller {
    place: Place,
    links: Links,
    jobs: Rc<RefCell<Vec<Job>>>,
}

impl Caller {
    fn new(world: &Simulation, others: Vec<NodeAddress>) -> Self {
        let place = world.add_node("caller");
        let links = links(0);
        let jobs = Rc::<RefCell<Vec<Job>>>::default();
        let (theirs, given) = (links.clone(), Rc::clone(&jobs));
        world.boot(place, &MachineConfig::default(), move |_core| {
            let (links, jobs, others) = (theirs.clone(), Rc::clone(&given), others.clone());
            async move {
                links.set_members(others);
                loop {
                    jobs.take().into_iter().for_each(|job| spawn(job).detach());
                    time::sleep(Duration::from_millis(1)).await;
                }
            }
        });
        Self { place, links, jobs }
    }

    /// Runs a future on the caller's core for at most `most`.
    fn run<T: 'static>(
        &self,
        world: &Simulation,
        most: Duration,
        future: impl Future<Output = T> + 'static,
    ) -> Option<T> {
        let slot = Rc::new(RefCell::new(None));
        let told = Rc::clone(&slot);
        let job = async move { drop(told.replace(Some(future.await))) };
        self.jobs.borrow_mut().push(Box::pin(job));
        world.run_until(most, || slot.borrow().is_some());
        slot.take()
    }

    fn call(
        &self,
        world: &Simulation,
        to: &Server,
        request: impl Into<Request>,
        payload: &[u8],
    ) -> Result<LinkReply, LinkError> {
        let call = call(self.links.clone(), to.script.id, request.into(), payload);
        self.run(world, LONG, call).expect("a call ends")
    }

    fn becomes(
        &self,
        world: &Simulation,
        most: Duration,
        is: impl Fn(Health) -> bool,
        of: &Server,
    ) {
        let reached = world.run_until(most, || is(self.links.health(of.script.id)));
        assert!(reached, "{:?} after {most:?}", self.links.health(of.script.id));
    }
}

/// Returns a scripted node, and a caller that knows its address.
fn pair(world: &Simulation) -> (Server, Caller) {
    let server = Server::new(world, 2);
    let caller = Caller::new(world, vec![server.address()]);
    (server, caller)
}

/// Creates the links of one of the caller's cores.
fn links(shard: usize) -> Links {
    let member = MemberProcess { incarnation: 7, identity: NodeIdentity::ephemeral(), port: 0 };
    let owner_of = |request: &Request, cores| match request {
        Request::Append(Append { partition, .. }) | Request::Fetch(Fetch { partition, .. }) => {
            Some(partition.get() as usize % cores)
        }
        _ => None,
    };
    Links::new(LocalNode { node: CALLER, cluster: CLUSTER, member, owner_of, shard }, BEAT, SILENCE)
}

fn call(
    links: Links,
    to: NodeId,
    request: Request,
    payload: &[u8],
) -> impl Future<Output = Result<LinkReply, LinkError>> + use<> {
    let payload = Rc::new(payload.to_vec());
    async move {
        let range = 0..payload.len();
        let payload = Vec::from_iter((!range.is_empty()).then(|| Slice::of_shared(payload, range)));
        links.call(to, request, payload).await
    }
}

fn is_alive(health: Health) -> bool {
    matches!(health, Health::Alive { .. })
}

const LOG: LogId = LogId::new(7);

fn append(partition: u32) -> Request {
    Append {
        log: LOG,
        partition: PartitionId::new(partition),
        durability: None,
        acks: Acks::Quorum,
    }
    .into()
}

fn fetch(partition: u32, wait_ms: u32) -> Request {
    let (from, bytes_max) = (FetchFrom::Offset(Offset::ZERO), 1 << 20);
    let partition = PartitionId::new(partition);
    Fetch {
        log: LOG,
        partition,
        from,
        bytes_min: 1,
        bytes_max,
        wait_ms,
        level: ReadLevel::Committed,
    }
    .into()
}

#[test]
fn calls_reach_the_core_that_owns_the_partition_in_their_order() {
    let world = Simulation::new(1);
    let (server, caller) = pair(&world);
    for partition in 0..2 {
        let appends = (0..100).map(|number| {
            call(
                caller.links.clone(),
                server.script.id,
                append(partition),
                &[1; 64][..=number % 64],
            )
        });
        let replies = caller.run(&world, LONG, join_all(appends.collect::<Vec<_>>())).unwrap();
        for (offset, reply) in (0..).zip(replies) {
            let Response::Append(appended) = reply.unwrap().response else { panic!("an append") };
            assert_eq!(appended.base_offset, Offset::new(offset));
        }
        let reply = caller.call(&world, &server, fetch(partition, 0), &[]).unwrap();
        assert_eq!(reply.payload, vec![7; FETCHED_BYTES]);
    }
    assert_eq!(*server.script.appends.borrow(), [100, 100], "each core owns one of them");
    assert_eq!(world.panics(), []);
}

#[test]
fn a_killed_process_is_known_at_once_and_a_slow_one_is_only_silent() {
    let world = Simulation::new(2);
    let (server, caller) = pair(&world);
    caller.becomes(&world, BEAT, is_alive, &server);
    world.run_for(Duration::from_millis(350));
    world.crash(server.place, Crash::Process);
    caller.becomes(&world, Duration::from_millis(5), |health| health == Health::Gone, &server);
    server.boot(&world);
    caller.becomes(&world, 2 * BEAT, |health| health == Health::Alive { life: 2 }, &server);

    world.pause(server.place, SILENCE * 3);
    caller.becomes(&world, SILENCE + BEAT, |health| health == Health::Silent, &server);
    caller.becomes(&world, SILENCE * 3, is_alive, &server);

    world.cut(server.place, caller.place);
    caller.becomes(&world, SILENCE + BEAT, |health| health == Health::Silent, &server);
    world.run_for(SILENCE * 10);
    assert_eq!(caller.links.health(server.script.id), Health::Silent);
    world.heal(server.place, caller.place);
    caller.becomes(&world, SILENCE * 3, is_alive, &server);

    world.crash(server.place, Crash::Power);
    caller.becomes(&world, SILENCE + BEAT, |health| health == Health::Silent, &server);
    server.boot(&world);
    caller.becomes(&world, SILENCE * 3, |health| health == Health::Alive { life: 3 }, &server);
    assert_eq!(world.panics(), []);
}

#[test]
fn calls_to_a_machine_without_power_end_and_the_next_ones_find_it_again() {
    let world = Simulation::new(3);
    let (server, caller) = pair(&world);
    let id = server.script.id;
    let waiting = call(caller.links.clone(), id, fetch(0, 60_000), &[]);
    let none = caller.run(&world, SILENCE * 5, waiting);
    assert!(none.is_none(), "a node that waits for records is not taken for dead");
    world.crash(server.place, Crash::Power);
    let lost = call(caller.links.clone(), id, append(0), b"lost");
    let refused = caller.run(&world, SILENCE * 4, lost).expect("it ends soon").unwrap_err();
    assert!(matches!(refused, LinkError::Lost(_)), "{refused:?}");
    let refused = caller.call(&world, &server, append(0), b"unsent").unwrap_err();
    assert!(matches!(refused, LinkError::Unreachable(_)), "{refused:?}");
    server.boot(&world);
    caller.becomes(&world, SILENCE * 3, is_alive, &server);
    caller.call(&world, &server, append(0), b"again").unwrap();
    assert_eq!(server.script.appends.borrow().iter().sum::<u64>(), 1);
    assert_eq!(world.panics(), []);
}

#[test]
fn a_forwarded_request_fails_as_soon_as_its_node_is_abandoned() {
    let world = Simulation::new(1);
    let (server, caller) = pair(&world);
    let (links, node) = (caller.links.clone(), server.script.id);
    let abandoned = caller.run(&world, SILENCE, async move {
        let waiting = spawn(call(links.clone(), node, fetch(0, 60_000), &[]));
        time::sleep(BEAT).await;
        links.abandon(node);
        waiting.await.unwrap()
    });
    assert!(matches!(abandoned, Some(Err(LinkError::Lost(_)))), "{abandoned:?}");
}

#[test]
fn another_node_at_the_same_address_is_refused() {
    let world = Simulation::new(4);
    let server = Server::new(&world, 3);
    let two = NodeId::new(2);
    let caller = Caller::new(&world, vec![NodeAddress { node: two, ..server.address() }]);
    let error = caller.run(&world, LONG, call(caller.links.clone(), two, Stats {}.into(), &[]));
    let error = error.unwrap().unwrap_err().to_string();
    assert!(error.ends_with("its address is in use by node 3 of cluster 9"), "{error}");
    world.run_for(SILENCE * 2);
    assert_eq!(caller.links.health(two), Health::Silent);
    let error = caller.call(&world, &server, Stats {}, &[]).unwrap_err().to_string();
    assert_eq!(error, "node 3 is not a member of the cluster");
    let key = NodeIdentity::ephemeral().public();
    let caller = Caller::new(&world, vec![NodeAddress { key, ..server.address() }]);
    let error = caller.call(&world, &server, Stats {}, &[]).unwrap_err();
    assert!(matches!(error, LinkError::Unreachable(_)), "another key: {error:?}");
}

#[test]
fn every_call_ends_however_often_connections_break() {
    let world = Simulation::new(5);
    let (server, caller) = pair(&world);
    let faults = NetFaults { reset: 20_000, connect_failed: 100_000, ..NetFaults::default() };
    world.set_net_faults(NetFaults { short_read: 100_000, short_write: 100_000, ..faults });
    let (mut done, mut failed) = (0, 0);
    for _ in 0..30 {
        let records = vec![7; 30_000];
        let calls =
            (0..20).map(|_| call(caller.links.clone(), server.script.id, append(0), &records));
        let replies = caller.run(&world, LONG, join_all(calls.collect::<Vec<_>>()));
        for reply in replies.expect("every call ends") {
            if reply.is_ok() { done += 1 } else { failed += 1 }
        }
        world.run_for(BEAT);
    }
    assert!(done > 100 && failed > 20, "{done} done, {failed} failed");
    world.set_net_faults(NetFaults::default());
    world.run_for(BEAT);
    caller.call(&world, &server, append(0), b"last").unwrap();
    assert_eq!(world.panics(), []);
}

#[test]
fn a_node_that_takes_nothing_costs_no_more_than_its_credit() {
    const CALL_BYTES: usize = 1 << 20;
    let world = Simulation::new(6);
    let (server, caller) = pair(&world);
    caller.becomes(&world, BEAT, is_alive, &server);
    server.script.is_mute.set(true);
    let (links, id) = (caller.links.clone(), server.script.id);
    let measured = caller.run(&world, LONG, async move {
        let payload = Rc::new(vec![0; CALL_BYTES]);
        let mut most = 0;
        for _ in 0..200 {
            let slice = Slice::of_shared(Rc::clone(&payload), 0..CALL_BYTES);
            let call = links.call(id, append(0), vec![slice]);
            assert!(time::timeout(Duration::from_millis(1), call).await.is_err(), "no answer");
            most = most.max(pyralog_runtime::buffer::in_use_bytes());
        }
        most
    });
    let credit = usize::try_from(Protocol::default().limits.credit_bytes).unwrap();
    let most = measured.expect("it ends");
    assert!((credit / 2..=credit + CALL_BYTES).contains(&most), "{most} bytes");
    assert_eq!(world.panics(), []);
}
