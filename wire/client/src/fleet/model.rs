//! Tests the fleet state machine against a model with faults. Nodes crash and restart, hang, reject requests, and issue
//! ids whose responses are lost. Connections break, and operators assign one slot to two nodes. The test checks the
//! property that users rely on: no id is returned twice.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::*;
use crate::directory::ClusterId;

const MS: Duration = Duration::from_millis(1);

/// The behavior of a model node toward requests.
#[derive(Clone, Debug, PartialEq, Eq)]
enum NodeBehavior {
    Healthy,
    /// The node leaves requests unprocessed.
    Hung,
    Refusing(ErrorCode),
}

/// The shard of a node that a configured address leads to, with its slots.
#[derive(Debug)]
struct Server {
    node: u64,
    /// The next tick of each slot. It survives crashes and may jump ahead.
    slots: Vec<(u16, u64)>,
    up: bool,
    behavior: NodeBehavior,
    /// The open connection. `requests` and `responses` hold its queued requests and responses.
    connection: Option<u64>,
    requests: VecDeque<(Attempt, u32)>,
    responses: VecDeque<(Attempt, Answer)>,
}

struct FleetSimulation {
    rng: Rng,
    now: Duration,
    fleet: Fleet,
    servers: Vec<Server>,
    connecting: Vec<(Member, u64)>,
    /// Events for finished requests and closed connections that the state machine has not yet received.
    ends: Vec<Event>,
    stock: VecDeque<Block>,
    wanted: u64,
    /// Every id that the state machine has returned, as tick ranges per slot.
    returned: BTreeMap<u16, BTreeMap<u64, u64>>,
    /// Every block that a node has issued.
    issued: BTreeSet<(u16, u64, u32)>,
    waiting: BTreeMap<Ticket, Duration>,
    tickets: u64,
    conflict: bool,
    faults: bool,
    /// The count of each kind of event, to check that the model covers every case.
    seen: BTreeMap<&'static str, u32>,
}

impl FleetSimulation {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let members = rng.usize(1..=4);
        // Model one of two cases. In the first, two addresses lead to two shards of one node, and the shards use
        // separate id slots. In the second, each address leads to its own node, and the nodes may share an id slot.
        let shards = rng.bool();
        let theft = !shards && rng.u32(..2) == 0;
        let server = |index: usize| {
            let place = index as u64;
            let node = 100 + if shards { place / 2 } else { place };
            let own = u16::try_from(index).unwrap() * 2;
            let slots = if theft { vec![(own, 0), (1, 0)] } else { vec![(own, 0), (own + 1, 0)] };
            let (requests, responses) = (VecDeque::new(), VecDeque::new());
            Server {
                node,
                slots,
                up: true,
                behavior: NodeBehavior::Healthy,
                connection: None,
                requests,
                responses,
            }
        };
        let policy = Policy {
            block: rng.u32(1..=200),
            low_water: rng.u64(1..=400),
            // A healthy node responds faster than this.
            lease_timeout: rng.u32(300..3000) * MS,
            backoff: Backoff { min: 10 * MS, max: 1000 * MS },
        };
        let mut world = Self {
            fleet: Fleet::new(policy, members, rng.fork()),
            rng,
            now: Duration::ZERO,
            servers: (0..members).map(server).collect(),
            connecting: Vec::new(),
            ends: Vec::new(),
            stock: VecDeque::new(),
            wanted: 0,
            returned: BTreeMap::new(),
            issued: BTreeSet::new(),
            waiting: BTreeMap::new(),
            tickets: 0,
            conflict: false,
            faults: true,
            seen: BTreeMap::new(),
        };
        world.feed(Event::Tick);
        world
    }

    fn note(&mut self, what: &'static str) {
        *self.seen.entry(what).or_default() += 1;
    }

    fn feed(&mut self, event: Event) {
        let mut commands = Vec::new();
        self.fleet.handle(self.now, event, &mut commands);
        for command in commands {
            self.execute_command(command);
        }
        assert!(
            self.fleet.due().is_none_or(|due| due > self.now),
            "a timer that is already due would cause a busy loop"
        );
        let stocking = |lease: &&Lease| lease.purpose == LeasePurpose::Refill;
        assert!(self.fleet.leases.iter().filter(stocking).count() <= 1);
        assert_eq!(
            self.fleet.fresh(),
            if self.conflict { self.fleet.fresh() } else { self.waiting.len() }
        );
        for index in 0..self.servers.len() {
            let owed = self.fleet.out_at(Member(index)).count();
            assert!(owed <= LEASES_PER_NODE_MAX, "{owed} requests in flight at one node");
        }
    }

    fn execute_command(&mut self, command: Command) {
        assert!(!self.conflict, "command after a conflict: {command:?}");
        match command {
            Command::Connect { member, connection } => self.connecting.push((member, connection)),
            Command::Send { member, connection, attempt, count } => {
                let server = &mut self.servers[member.0];
                if server.connection == Some(connection) {
                    server.requests.push_back((attempt, count));
                    if server.requests.len() + server.responses.len() > 1 {
                        self.note("several at one node");
                    }
                } else {
                    self.ends.push(Event::Answered { attempt, answer: Answer::Lost });
                }
            }
            Command::Reset { member, connection } => {
                self.note("reset");
                assert_eq!(self.fleet.nodes[member.0].connection, connection);
                self.break_line(member.0);
            }
            Command::Store(block) => {
                self.check_returned_block(&block);
                self.stock.push_back(block);
            }
            Command::Deliver(ticket, block) => {
                self.note("fresh");
                let until = self.waiting.remove(&ticket).expect("the caller is waiting");
                assert!(self.now < until, "late");
                self.check_returned_block(&block);
            }
            Command::Expire(ticket) => {
                self.note("expired");
                let until = self.waiting.remove(&ticket).expect("the caller is waiting");
                assert!(self.now >= until, "early");
            }
            Command::Fail(_) => {
                self.note("conflict");
                self.conflict = true;
            }
        }
    }

    /// Checks that no id is returned twice, and that every returned id was issued by a node.
    fn check_returned_block(&mut self, block: &Block) {
        let (slot, from) = (block.slot().get(), block.first().get());
        let to = from + u64::from(block.count());
        assert!(self.issued.contains(&(slot, from, block.count())), "no node issued {block:?}");
        let handed = self.returned.entry(slot).or_default();
        let before = handed.range(..to).next_back();
        assert!(
            before.is_none_or(|(_, end)| *end <= from),
            "{block:?} overlaps the earlier range {before:?}"
        );
        handed.insert(from, to);
        self.note("blocks");
    }

    /// Completes a random connection attempt, successfully or not.
    fn dial(&mut self) {
        if self.connecting.is_empty() {
            return;
        }
        let pick = self.rng.usize(..self.connecting.len());
        let (member, connection) = self.connecting.remove(pick);
        let server = &mut self.servers[member.0];
        if server.up && !(self.faults && self.rng.u32(..8) == 0) {
            server.connection = Some(connection);
            let identity = Identity { node: server.node, cluster: ClusterId(9) };
            self.feed(Event::Connected { member, connection, identity });
        } else {
            self.feed(Event::Disconnected { member, connection });
        }
    }

    /// Lets a random node process its next request.
    fn serve(&mut self) {
        let index = self.rng.usize(..self.servers.len());
        let server = &mut self.servers[index];
        if server.behavior == NodeBehavior::Hung {
            return;
        }
        let Some((attempt, count)) = server.requests.pop_front() else { return };
        let answer = if let NodeBehavior::Refusing(code) = &server.behavior {
            Answer::Refused(ErrorReply::from(*code))
        } else {
            let pick = self.rng.usize(..server.slots.len());
            let (slot, tick) = &mut server.slots[pick];
            let first = *tick + self.rng.u64(..3);
            *tick = first + u64::from(count);
            self.issued.insert((*slot, first, count));
            Answer::Dealt(IdsDealt { slot: *slot, first_tick: first, count })
        };
        // Responses may arrive out of order.
        let place = server.responses.len() - self.rng.usize(..=server.responses.len().min(2));
        server.responses.insert(place, (attempt, answer));
    }

    /// Delivers the next response of a random connection to the client.
    fn answer(&mut self) {
        let index = self.rng.usize(..self.servers.len());
        if let Some((attempt, answer)) = self.servers[index].responses.pop_front() {
            if !self.fleet.leases.iter().any(|lease| lease.out.contains(&attempt)) {
                self.note("late answers");
            }
            self.feed(Event::Answered { attempt, answer });
        }
    }

    /// Breaks a connection. The node may still execute the queued requests, but their responses are lost.
    fn break_line(&mut self, index: usize) {
        let server = &mut self.servers[index];
        let Some(connection) = server.connection.take() else { return };
        while let Some((_, count)) = server.requests.pop_front() {
            if self.rng.bool() {
                server.slots[0].1 += u64::from(count);
            }
        }
        for (attempt, answer) in server.responses.drain(..) {
            // Some responses are received before the connection closes but reported afterwards.
            let answer = if self.rng.bool() { answer } else { Answer::Lost };
            self.ends.push(Event::Answered { attempt, answer });
        }
        self.ends.push(Event::Disconnected { member: Member(index), connection });
    }

    fn end(&mut self) {
        if !self.ends.is_empty() {
            let pick = self.rng.usize(..self.ends.len());
            let event = self.ends.remove(pick);
            self.feed(event);
        }
    }

    /// Simulates a caller that takes up to `most` ids and waits for any that are missing.
    fn take(&mut self, most: u64) {
        let mut missing = most;
        while missing > 0
            && let Some(block) = self.stock.front_mut()
        {
            let some = u64::from(block.count()).min(missing);
            let cut = block.cut(u32::try_from(some).unwrap()).expect("the block has enough ids");
            missing -= u64::from(cut.count());
            if block.count() == 0 {
                self.stock.pop_front();
            }
        }
        self.wanted = missing;
        let ids = self.ready();
        self.feed(Event::Stock { ids, wanted: missing });
    }

    fn ready(&self) -> u64 {
        self.stock.iter().map(|block| u64::from(block.count())).sum()
    }

    fn request_fresh_ids(&mut self) {
        if self.fleet.fresh() == FRESH_LEASES_MAX || self.conflict {
            return;
        }
        let (ticket, count) = (Ticket(self.tickets), self.rng.u32(1..50));
        self.tickets += 1;
        let until = self.now + self.rng.u32(1..2000) * MS;
        self.waiting.insert(ticket, until);
        self.feed(Event::Fresh { ticket, count, until });
    }

    fn advance_time(&mut self) {
        let step = self.rng.u32(1..60) * MS;
        self.now = self.fleet.due().map_or(self.now + step, |due| due.min(self.now + step));
        self.feed(Event::Tick);
    }

    fn fault(&mut self) {
        let index = self.rng.usize(..self.servers.len());
        match self.rng.u32(..7) {
            0 => self.break_line(index),
            1 => {
                self.break_line(index);
                let server = &mut self.servers[index];
                server.up = !server.up;
                // A restart skips the ticks that were reserved but not issued.
                server.slots.iter_mut().for_each(|(_, tick)| *tick += 1000);
            }
            2 => self.servers[index].behavior = NodeBehavior::Hung,
            3 => {
                let codes = [ErrorCode::Busy, ErrorCode::ClockAstray, ErrorCode::WrongRole];
                let code = codes[self.rng.usize(..codes.len())];
                self.servers[index].behavior = NodeBehavior::Refusing(code);
            }
            4 if self.rng.u32(..4) == 0 => {
                (0..self.servers.len()).for_each(|index| self.break_line(index));
                self.servers.iter_mut().for_each(|server| server.up = false);
            }
            _ => {
                let server = &mut self.servers[index];
                (server.up, server.behavior) = (true, NodeBehavior::Healthy);
            }
        }
    }

    fn step(&mut self) {
        match self.rng.u32(..32) {
            0..4 => self.dial(),
            4..10 => self.serve(),
            10..16 => self.answer(),
            16..20 => self.end(),
            20..24 if self.faults => {
                let most = self.rng.u64(1..300);
                self.take(most);
            }
            24..26 if self.faults => self.request_fresh_ids(),
            26..28 if self.faults => self.fault(),
            _ => self.advance_time(),
        }
    }

    /// Restores all nodes to health, and checks that waiting callers get their ids soon.
    fn recover(&mut self) {
        self.faults = false;
        self.servers
            .iter_mut()
            .for_each(|server| (server.up, server.behavior) = (true, NodeBehavior::Healthy));
        let already = self.ready();
        self.take(already + 5000);
        // Wait for the longest delay: a node that rejected a request because of its role is avoided for `MISFIT_REST`.
        // A hung request times out sooner.
        let until = self.now + MISFIT_REST + 5000 * MS;
        while self.ready() < self.wanted && self.now < until && !self.conflict {
            self.step();
        }
        assert!(
            self.conflict || self.ready() >= self.wanted,
            "{} of {}: {:?}",
            self.ready(),
            self.wanted,
            self.fleet
        );
        while !self.waiting.is_empty() && !self.conflict {
            self.advance_time();
        }
    }
}

/// A guard that prints the seed if its simulation run panics.
struct SeedReporter(u64);

impl Drop for SeedReporter {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {}", self.0);
        }
    }
}

fn run(seed: u64, steps: usize) -> FleetSimulation {
    let _named = SeedReporter(seed);
    let mut world = FleetSimulation::new(seed);
    for _ in 0..steps {
        world.step();
    }
    // With all nodes down, every leased id can still be used.
    if !world.conflict {
        for index in 0..world.servers.len() {
            world.servers[index].up = false;
            world.break_line(index);
        }
        let ready = world.ready();
        world.take(ready);
        assert_eq!((world.ready(), world.wanted), (0, 0));
        world.recover();
    }
    world
}

#[test]
fn no_id_is_handed_out_twice_and_whoever_wants_ids_gets_them_in_the_end() {
    let mut seen: BTreeMap<&str, u32> = BTreeMap::new();
    for seed in 0..400 {
        for (what, times) in run(seed, 400).seen {
            *seen.entry(what).or_default() += times;
        }
    }
    let all =
        ["blocks", "conflict", "expired", "fresh", "late answers", "reset", "several at one node"];
    for what in all {
        assert!(seen.get(what).is_some_and(|times| *times >= 10), "{what}: {seen:?}");
    }
}
