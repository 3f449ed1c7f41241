//! The nemesis injects the faults that a scenario allows, until it is stopped. If there are several servers, the
//! nemesis targets one at a time, so that the other servers keep running while one is down or partitioned.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use pyralog_log::batch::{ALIGNMENT, BatchHeader, MARK_BYTES, verify_header};
use pyralog_log::segment::BLOCK_BYTES;
use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::{
    Crash, DiskFault, DiskFaults, MisdirectedWrite, NetFaults, NodeId, Simulation, note,
};

use crate::files::{self, FaultGuarantee, class};
use crate::history::{Kind, ProcessExit, Target};
use crate::scenario::{Fault, Scenario, Topology, below};
use crate::server::{Server, State, record};
use crate::steps::Step;
use crate::store::StoreFaults;
use crate::stored::{self, StateLoss};

const MS: u64 = 1_000_000;
/// The maximum time for which a server is paused.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(3);

/// The size and the duration of a [`Fault::ClockGlitch`].
const GLITCH_US: i64 = 400 * 86_400 * 1_000_000;
const GLITCH_TIME: Duration = Duration::from_secs(2);
/// The duration of a [`Fault::LongOutage`]: several tombstone retentions and compaction runs.
const OUTAGE_TIME: Duration = Duration::from_secs(3);

/// The fault injector of a run.
pub struct Nemesis {
    sim: Rc<Simulation>,
    rng: Rng,
    scenario: Scenario,
    servers: Vec<NodeId>,
    clients: Vec<NodeId>,
    /// The time at which each stopped server is restarted.
    boot_at: BTreeMap<NodeId, Duration>,
    /// The network links that are down, each with the time at which it is restored.
    down_links: Vec<(NodeId, NodeId, Duration)>,
    full_until: BTreeMap<NodeId, Duration>,
    limited_until: BTreeMap<NodeId, Duration>,
    /// The node whose clock is briefly wrong, the error in microseconds, and the time at which it is corrected.
    glitch: Option<(NodeId, i64, Duration)>,
    /// Whether a node of the cluster has been lost permanently.
    has_lost: bool,
    /// The only node of a cluster whose files suffer bit rot or are lost. The other nodes keep intact copies.
    rot_node: Option<usize>,
}

impl Nemesis {
    /// Creates a nemesis that has not injected any fault yet.
    #[must_use]
    pub fn new(
        sim: &Rc<Simulation>,
        scenario: &Scenario,
        servers: &[Server],
        clients: &[NodeId],
    ) -> Self {
        Self {
            sim: Rc::clone(sim),
            rng: Rng::with_seed(scenario.seed ^ 0x6e65_6d65_7369_7321),
            scenario: scenario.clone(),
            servers: servers.iter().map(Server::id).collect(),
            clients: clients.to_vec(),
            boot_at: BTreeMap::new(),
            down_links: Vec::new(),
            full_until: BTreeMap::new(),
            limited_until: BTreeMap::new(),
            glitch: None,
            has_lost: false,
            rot_node: (scenario.world == Topology::Cluster)
                .then(|| below(&mut Rng::with_seed(scenario.seed), servers.len())),
        }
    }

    /// Enables the faults that occur on their own at a random rate.
    pub fn begin(&mut self, servers: &[Server]) {
        let rate = |fault: Fault, rate: u32| if self.scenario.has(fault) { rate } else { 0 };
        let disk = DiskFaults {
            short_write: rate(Fault::ShortTransfers, 30_000),
            short_read: rate(Fault::ShortTransfers, 30_000),
            write_error: rate(Fault::WriteError, 1_000),
            read_error: rate(Fault::ReadError, 2_000),
            sync_error: rate(Fault::SyncError, 1_000),
            bit_rot: if self.rot_node.is_none() { rate(Fault::BitRot, 2_000) } else { 0 },
            misdirected: rate(Fault::Misdirected, 2_000),
            lost_write: rate(Fault::LostWrite, 2_000),
            slow: rate(Fault::SlowDisk, 5_000),
            // With a torn replica beside the one that has lost state, a partition would rightly wait for an operator.
            completes_writes: self.scenario.has(Fault::LoseState),
        };
        let (errors, wrong) = (rate(Fault::StoreErrors, 60_000), rate(Fault::StoreLies, 60_000));
        for server in servers {
            self.sim.set_disk_faults(server.id(), disk);
            if let Some(store) = server.store() {
                store.set_faults(StoreFaults { errors, wrong });
            }
        }
        self.sim.set_net_faults(NetFaults {
            delayed: rate(Fault::NetDelay, 10_000),
            delayed_max: 2_000 * MS,
            reset: rate(Fault::NetReset, 4_000),
            connect_failed: rate(Fault::ConnectFail, 200_000),
            short_read: rate(Fault::ShortTransfers, 200_000),
            short_write: rate(Fault::ShortTransfers, 200_000),
            ..NetFaults::default()
        });
        if self.scenario.has(Fault::ClockSkew) {
            for node in self.servers.iter().chain(&self.clients).copied().collect::<Vec<_>>() {
                let ppm = i64::try_from(self.rng.below(4_000)).unwrap_or(0) - 2_000;
                self.sim.skew_clock(node, ppm);
                if self.clients.contains(&node) && self.rng.below(2) == 0 {
                    let by_us = self.leap();
                    self.sim.jump_clock(node, by_us);
                }
            }
        }
    }

    /// Returns how long the simulation runs until the nemesis acts again.
    pub fn pause(&mut self) -> Duration {
        // Most intervals are short, but some are long enough for the system to recover fully.
        let most = if self.rng.below(6) == 0 { 1_000_000 } else { 100_000 };
        Duration::from_micros(1 + self.rng.below(most))
    }

    /// Ends expired faults, restarts servers that are due, and may inject a new fault.
    pub fn act(&mut self, servers: &mut [Server]) {
        let now = self.sim.now();
        self.end_expired_faults(now);
        for server in servers.iter_mut().filter(|server| server.state() == State::Down) {
            self.restart_if_due(now, server);
        }
        if self.rng.below(2) > 0 {
            return;
        }
        let faults: Vec<_> = self
            .scenario
            .faults
            .iter()
            .copied()
            .filter(|fault| is_injected_actively(*fault))
            .collect();
        if faults.is_empty() {
            return;
        }
        let fault = faults[self.index(faults.len())];
        let server = if servers.len() > 1 { self.index(servers.len()) } else { 0 };
        let server = self
            .rot_node
            .filter(|_| matches!(fault, Fault::BitRot | Fault::LoseState))
            .unwrap_or(server);
        self.inject_fault(now, fault, &mut servers[server]);
        // Simulate a correlated failure: the nodes of a cluster may be in the same building.
        let is_wide = matches!(fault, Fault::Kill | Fault::PowerLoss);
        if is_wide && self.scenario.world == Topology::Cluster && self.rng.below(4) == 0 {
            for other in servers {
                if self.rng.below(4) > 0 {
                    self.inject_fault(now, fault, other);
                }
            }
        }
    }

    fn end_expired_faults(&mut self, now: Duration) {
        if self.glitch.is_some_and(|(_, _, until)| until <= now) {
            self.end_glitch();
        }
        let over: Vec<_> = self.down_links.iter().copied().filter(|cut| cut.2 <= now).collect();
        self.down_links.retain(|cut| cut.2 > now);
        for (from, to, _) in over {
            if !self.down_links.iter().any(|cut| (cut.0, cut.1) == (from, to)) {
                self.sim.heal(from, to);
            }
        }
        for (server, _) in self.full_until.extract_if(.., |_, until| *until <= now) {
            self.sim.set_disk_capacity(server, None);
        }
        for (server, _) in self.limited_until.extract_if(.., |_, until| *until <= now) {
            self.sim.set_file_size_limit(server, None);
        }
    }

    fn end_glitch(&mut self) {
        if let Some((node, by_us, _)) = self.glitch.take() {
            self.sim.jump_clock(node, -by_us);
        }
    }

    fn restart_if_due(&mut self, now: Duration, server: &mut Server) {
        let rng = &mut self.rng;
        let pause = || now + Duration::from_millis(rng.below(150));
        if now >= *self.boot_at.entry(server.id()).or_insert_with(pause) {
            self.boot_at.remove(&server.id());
            self.end_glitch(); // A process must trust its first reading of the clock.
            // Corrupt a file while the server is down, so that recovery encounters the corruption first.
            let may_rot = self.rot_node.is_none_or(|rotten| self.servers[rotten] == server.id());
            if self.scenario.has(Fault::BitRot) && may_rot && self.rng.below(3) == 0 {
                self.rot(server);
            }
            if self.rng.below(2) == 0 {
                server.repair_id_marks();
            }
            let shards = self.shards();
            server.boot(shards);
        }
    }

    /// Returns the number of cores for the next start of a server.
    fn shards(&mut self) -> usize {
        if self.scenario.has(Fault::OtherShards) { 1 + self.index(4) } else { self.scenario.shards }
    }

    fn inject_fault(&mut self, now: Duration, fault: Fault, server: &mut Server) {
        if server.lost().is_some() {
            return; // The node was lost and has no replacement yet.
        }
        match fault {
            Fault::Kill => server.kill(),
            Fault::PowerLoss => server.lose_power(),
            Fault::PowerLossBetweenCalls => {
                server.die_after(self.rng.below(60), ProcessExit::Power);
            }
            Fault::KillBetweenCalls => server.die_after(self.rng.below(60), ProcessExit::Process),
            Fault::DeathInStep => self.schedule_step_crash(server),
            Fault::PowerLossAfterMessage => server.die_after_messages(self.rng.below(60)),
            Fault::Restart | Fault::OtherShards => server.stop(),
            Fault::Wipe => self.wipe(now, server),
            Fault::Pause => {
                let pause = self.random_duration(3_000);
                self.sim.pause(server.id(), pause);
            }
            Fault::PauseClient => {
                let client = self.client();
                let pause = self.random_duration(5_000);
                self.sim.pause(client, pause);
            }
            Fault::ClockJump | Fault::ClockLeap | Fault::OtherHost | Fault::TakeOver => {
                self.inject_clock_fault(fault, server);
            }
            Fault::CameBackShorter => {
                if self.rng.below(2) == 0 {
                    server.kill();
                }
                server.roll_back_obelisk(&mut self.rng);
            }
            Fault::StoreAway => {
                let until = now + self.random_duration(3_000);
                if let Some(store) = server.store() {
                    store.make_unavailable(until);
                }
            }
            Fault::StoreRots => {
                if self.rng.below(3) == 0 {
                    server.rot_object(&mut self.rng);
                }
            }
            Fault::NetCut => self.partition_network(now, server.id()),
            Fault::NoSpace => {
                // Leave very little free disk space. The server preallocates blocks, so with more free space it would
                // take too long to fill the disk.
                let room = self.rng.below(2) * self.rng.below(2 << 20);
                let used = self.sim.used_space(server.id());
                self.sim.set_disk_capacity(server.id(), Some(used + room));
                let until = now + self.random_duration(2_000);
                self.full_until.insert(server.id(), until);
            }
            Fault::FileTooLarge => {
                // A low limit makes writes to preallocated blocks fail. A high limit makes file creation fail.
                let most = if self.rng.below(2) == 0 { 16 } else { 400 };
                let limit = 4096 * (1 + self.rng.below(most));
                self.sim.set_file_size_limit(server.id(), Some(limit));
                let until = now + self.random_duration(1_000);
                self.limited_until.insert(server.id(), until);
            }
            Fault::BitRot if self.rot_node.is_some() || self.rng.below(3) == 0 => self.rot(server),
            Fault::BitRot => {}
            Fault::Misdirected => self.misplace(server),
            Fault::LoseState | Fault::LongOutage | Fault::ClockGlitch => {
                self.inject_rare_fault(now, fault, server);
            }
            _ => unreachable!("{fault} occurs on its own and is not injected by the nemesis"),
        }
    }

    /// In a cluster, wipes at most one node, because replacing a lost node takes time. Does not wipe early in a run, when
    /// the other nodes may not have discovered each other yet.
    fn wipe(&mut self, now: Duration, server: &mut Server) {
        let is_node = self.scenario.world == Topology::Cluster;
        let is_young = now < Duration::from_secs(1);
        if self.rng.below(3) == 0 && !(is_node && (self.has_lost || is_young)) {
            self.has_lost = true;
            server.wipe();
        }
    }

    /// Injects a fault that takes seconds to have an effect, so it must leave the cluster time to work.
    fn inject_rare_fault(&mut self, now: Duration, fault: Fault, server: &mut Server) {
        if server.state() != State::Serving || server.is_stopping() || self.rng.below(3) > 0 {
            return;
        }
        if fault == Fault::LoseState {
            server.kill();
            self.lose_state(server.id());
        } else if fault == Fault::LongOutage && self.boot_at.is_empty() {
            server.stop();
            self.boot_at.insert(server.id(), now + OUTAGE_TIME);
        } else if fault == Fault::ClockGlitch && self.glitch.is_none() {
            let by_us = if self.rng.below(2) == 0 { GLITCH_US } else { -GLITCH_US };
            self.sim.jump_clock(server.id(), by_us);
            self.glitch = Some((server.id(), by_us, now + GLITCH_TIME));
        }
    }

    fn lose_state(&mut self, node: NodeId) {
        // Cancel any scheduled crash, which would otherwise interrupt the file operations below.
        self.sim.crash_after_calls(node, u64::MAX, Crash::Process);
        let replicas = self.sim.on_node(node, stored::partitions);
        let Some((_, dir)) = replicas.get(self.index(replicas.len().max(1))) else { return };
        // The cut is inside a block, where it shows even if the evidence of the node is a second old.
        let cut = StateLoss::SegmentEnd(BLOCK_BYTES + 2 * MARK_BYTES);
        let loss = [StateLoss::Manifest, StateLoss::Files, cut][self.index(3)];
        note(format!("{} loses state: {loss:?}", dir.display()));
        self.sim.on_node(node, || loss.inflict(dir)).expect("the disk has no other fault");
    }

    /// Schedules a crash during an operation that consists of several disk calls.
    fn schedule_step_crash(&mut self, server: &mut Server) {
        let end = if self.rng.below(2) == 0 { ProcessExit::Power } else { ProcessExit::Process };
        let step = self.step();
        if self.rng.below(4) == 0 {
            server.cancel_step_crash(); // Sometimes cancel the scheduled crash, because it may be waiting for a step that never occurs.
        }
        server.crash_in_step(step, self.rng.below(8), end);
    }

    /// Injects a clock fault: the wall clock jumps, or the server moves to a host with a different clock.
    fn inject_clock_fault(&mut self, fault: Fault, server: &mut Server) {
        match fault {
            Fault::ClockJump => {
                let at = self.index(1 + self.clients.len());
                let node = at.checked_sub(1).map_or(server.id(), |client| self.clients[client]);
                let by_ms = i64::try_from(self.rng.below(20_000)).unwrap_or(0) - 10_000;
                self.sim.jump_clock(node, by_ms * 1_000);
                // Record the jump only if the server's clock jumped. A client's clock does not matter, because clients
                // may give their records any timestamp.
                if node == server.id() {
                    server.clock_jumped(by_ms * 1_000);
                }
            }
            Fault::ClockLeap => {
                let by_us = self.leap();
                server.leap(by_us);
            }
            Fault::OtherHost => {
                if self.rng.below(2) == 0 {
                    server.lose_power();
                } else {
                    server.kill();
                }
                let by_us = if self.rng.below(4) == 0 { self.days() } else { self.leap() };
                server.leap(by_us);
            }
            Fault::TakeOver => {
                if self.rng.below(3) == 0 {
                    server.take_over();
                    let by_us = self.leap();
                    server.leap(by_us);
                }
            }
            _ => unreachable!("{fault} is not a clock fault"),
        }
    }

    /// Returns a random clock jump in microseconds, in either direction. Its size is in one of three ranges: within 10
    /// s of one hour (the server's threshold), from 3 s to about a minute, or up to two hours.
    fn leap(&mut self) -> i64 {
        let ms = match self.rng.below(3) {
            0 => 3_600_000 + self.rng.below(20_000) - 10_000,
            1 => 3_000 + self.rng.below(60_000),
            _ => self.rng.below(7_200_000),
        };
        self.with_random_sign(ms)
    }

    /// Returns a random clock jump of up to 45 days in either direction, in microseconds.
    fn days(&mut self) -> i64 {
        let ms = self.rng.below(45 * 86_400_000);
        self.with_random_sign(ms)
    }

    fn with_random_sign(&mut self, ms: u64) -> i64 {
        let us = i64::try_from(ms * 1_000).expect("a jump of a few weeks fits in an i64");
        if self.rng.below(2) == 0 { us } else { -us }
    }

    /// Injects bit rot into a random file. On a cluster node it corrupts only partition files, and spares the newest
    /// segment of each partition. Corruption in the newest segment looks like a torn write. The affected records would
    /// be lost if the only other replica that has them were unavailable (docs/internals/replication.md).
    fn rot(&self, server: &mut Server) {
        server.refresh_corrupt_manifests();
        let newest = self.rot_node.map(|_| self.sim.on_node(server.id(), stored::newest_segments));
        let is_spared = |path: &Path, newest: &BTreeSet<PathBuf>| {
            newest.contains(path) || !matches!(files::target(path), Target::Partition(_))
        };
        let may = |path: &Path| {
            let is_spared = newest.as_ref().is_some_and(|newest| is_spared(path, newest));
            class(path).silent_corruption != FaultGuarantee::Exempt
                && server.may_rot(path)
                && !is_spared
        };
        if let Some((path, bytes)) = self.sim.corrupt(server.id(), &may) {
            server.rotted(&path, &bytes);
        }
    }

    /// Copies a valid batch to the exact position of another batch. Random misdirected writes almost never align like
    /// this.
    fn misplace(&mut self, server: &Server) {
        let may = |path: &Path| class(path).name == "segment";
        let mut choose = |bytes: &[u8]| misplaced(bytes, &mut self.rng);
        if let Some(path) = self.sim.misplace(server.id(), &may, &mut choose) {
            let fault = files::name(DiskFault::Misdirected);
            record(server.history(), Kind::Corrupted { target: files::target(&path), fault });
        }
    }

    /// Partitions the network between a server and other nodes for a random time, in one direction or both.
    fn partition_network(&mut self, now: Duration, server: NodeId) {
        let (inside, outside) = self.sides(server);
        let until = now + self.random_duration(4_000);
        let way = self.rng.below(3);
        for (one, other) in inside.iter().flat_map(|one| outside.iter().map(|other| (*one, *other)))
        {
            if way != 0 {
                self.sim.cut(other, one);
                self.down_links.push((other, one, until));
            }
            if way != 1 {
                self.sim.cut(one, other);
                self.down_links.push((one, other, until));
            }
        }
    }

    /// Chooses the two sides of a network partition. One side is a server, and the other side is a client or another
    /// server. In a cluster, the sides may also be one node and all others, or two random subsets of the nodes.
    fn sides(&mut self, server: NodeId) -> (Vec<NodeId>, Vec<NodeId>) {
        let shape = if self.scenario.world == Topology::Cluster { self.rng.below(4) } else { 0 };
        let (servers, rng) = (self.servers.clone(), &mut self.rng);
        match shape {
            0 => {
                let others = servers.into_iter().filter(|other| *other != server);
                let others: Vec<_> = self.clients.iter().copied().chain(others).collect();
                (vec![server], vec![others[self.index(others.len())]])
            }
            1 => servers.into_iter().partition(|_| rng.below(2) == 0),
            _ => servers.into_iter().partition(|other| *other == server),
        }
    }

    fn step(&mut self) -> Step {
        let is_node = self.scenario.world == Topology::Cluster;
        let steps = if is_node { &Step::OF_NODES[..] } else { &Step::ALL };
        steps[self.index(steps.len())]
    }

    fn client(&mut self) -> NodeId {
        let index = self.index(self.clients.len());
        self.clients[index]
    }

    fn index(&mut self, count: usize) -> usize {
        below(&mut self.rng, count)
    }

    /// Returns a random duration of up to `most` milliseconds, usually much shorter.
    fn random_duration(&mut self, most: u64) -> Duration {
        let bound = if self.rng.below(3) == 0 { most } else { most / 20 + 1 };
        Duration::from_millis(1 + self.rng.below(bound))
    }

    /// Ends all active faults and stops fault injection.
    pub fn stop(&mut self, servers: &mut [Server]) {
        self.end_glitch();
        for server in servers {
            // Misplace some batches now. After a clean shutdown, recovery does not scan these batches, so readers are
            // the first to encounter the corruption.
            if self.scenario.has(Fault::Misdirected) {
                (0..3).for_each(|_| self.misplace(server));
            }
            // Usually an operator corrects the clock, but a server must also cope with a clock that stays wrong.
            if self.rng.below(3) > 0 {
                server.set_clock_right();
            }
            self.sim.set_disk_faults(server.id(), DiskFaults::default());
            self.sim.set_disk_capacity(server.id(), None);
            self.sim.set_file_size_limit(server.id(), None);
            if let Some(store) = server.store() {
                store.heal();
            }
            // Cancel any scheduled crash that has not happened yet.
            server.cancel_step_crash();
            self.sim.crash_after_calls(server.id(), u64::MAX, Crash::Process);
            self.sim.crash_after_messages(server.id(), u64::MAX, Crash::Process);
        }
        self.sim.set_net_faults(NetFaults::default());
        for (from, to, _) in std::mem::take(&mut self.down_links) {
            self.sim.heal(from, to);
        }
    }
}

/// Chooses the source and the target of a misdirected write. The source is the pages of a random batch. The target page
/// is chosen so that the copied batch starts exactly where another batch starts. Half of the time the target is the
/// segment's first batch, where most readers start.
fn misplaced(segment: &[u8], rng: &mut Rng) -> Option<MisdirectedWrite> {
    let header = |at: usize| {
        let header = BatchHeader::parse(&segment[at..]).ok()?;
        verify_header(&segment[at..]).ok().map(|()| header)
    };
    let places = (0..segment.len()).step_by(ALIGNMENT);
    let batches = places.filter_map(|at| Some((at, header(at)?.total_len()))).collect::<Vec<_>>();
    let first = batches.first()?.0;
    let to = if rng.below(2) == 0 { first } else { batches[below(rng, batches.len())].0 };
    let is_alike = |(at, _): &(usize, usize)| *at != to && at % BLOCK_BYTES == to % BLOCK_BYTES;
    let alike = batches.into_iter().filter(is_alike).collect::<Vec<_>>();
    let (from, len) = *alike.get(below(rng, alike.len().max(1)))?;
    let page = |at: usize| (at / BLOCK_BYTES) as u64;
    Some(MisdirectedWrite { pages: page(from)..page(from + len - 1) + 1, over: page(to) })
}

/// Returns whether the nemesis injects `fault` actively. The other faults are enabled at the start and occur on their
/// own.
fn is_injected_actively(fault: Fault) -> bool {
    !matches!(
        fault,
        Fault::ClockSkew
            | Fault::NetDelay
            | Fault::NetReset
            | Fault::ConnectFail
            | Fault::ShortTransfers
            | Fault::WriteError
            | Fault::ReadError
            | Fault::SyncError
            | Fault::SlowDisk
            | Fault::LostWrite
            | Fault::StoreErrors
            | Fault::StoreLies
            | Fault::Moves
    )
}
