//! Gossip (Sundial), which spreads the liveness and the load of the members. The result is advisory: it is shown to
//! operators, and no decision about leaders, votes or data depends on it.
//!
//! Liveness comes from [SWIM](https://doi.org/10.1109/DSN.2002.1028914), as implemented by `foca`. In every period, a node
//! probes one member, and probes it through others if it does not respond. Each packet also carries the newest load
//! report of every member. That costs 64 bytes per member, and needs no messages of its own. A node therefore sends two
//! packets per period on average, regardless of the cluster's size, and one to each member that is down.
//!
//! The state machine has no clock. It counts [ticks](Gossip::tick), so a process that was paused does not suspect the
//! members whose responses it has not read yet.

mod packet;

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroUsize;
use std::time::Duration;

use foca::{AccumulatingRuntime, Config, Foca, NoCustomBroadcast, State, Timer};
use pyralog_runtime::rng::Rng;

use crate::ids::NodeId;
use crate::limits::MEMBERS_MAX;
use crate::raft::encoding::{decode, encode};
use crate::raft::{CoreRng, Malformed};

use packet::{Identity, LoadReport, Packet, SwimCodec};

/// The number of ticks between two probes. A member has one tick to respond before others are asked to probe it.
pub const TICKS_PER_PERIOD: u32 = 2;
/// The number of periods that a suspect has to refute the suspicion. News reaches 32 members in about that time.
const SUSPECT_PERIODS: u32 = 4;
/// The duration by which a tick is represented to `foca`. It is unrelated to real time.
const TICK: Duration = Duration::from_secs(1);
/// The size limit of a SWIM message. It has room for a header and for an update of 19 bytes about every member.
const SWIM_BYTES_MAX: NonZeroUsize = NonZeroUsize::new(128 + 32 * MEMBERS_MAX as usize).unwrap();

/// The liveness of a member, according to gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// The member responds to probes.
    Alive,
    /// The member has missed a probe, and may still refute the suspicion.
    Suspect,
    /// The member has not refuted a suspicion, or no packet has mentioned it yet.
    Down,
}

/// The load that a member reports of itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeLoad {
    /// The number of replicated partitions that the member leads.
    pub partitions_led: u64,
    /// The number of open connections, including those of other members.
    pub connections: u64,
    /// The free space on the disk of the data directory.
    pub disk_free_bytes: u64,
    /// The rate of records that clients append.
    pub records_per_second: u64,
    /// The rate of bytes that clients append.
    pub bytes_per_second: u64,
}

/// The gossip state of a node. Invariant: `loads` has entries only for `members` and for this node.
pub struct Gossip {
    swim: Foca<Identity, SwimCodec, CoreRng, NoCustomBroadcast>,
    effects: AccumulatingRuntime<Identity>,
    /// The other members, as of the last tick.
    members: Vec<NodeId>,
    loads: BTreeMap<NodeId, LoadReport>,
    ticks: u64,
    /// The pending timers, by the tick at which they are due.
    timers: BTreeMap<u64, Vec<Timer<Identity>>>,
}

impl fmt::Debug for Gossip {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Gossip").field("loads", &self.loads).finish_non_exhaustive()
    }
}

impl Gossip {
    /// Creates the state of a process. `generation` should exceed that of the node's earlier processes, as the start time
    /// does. If it does not, the other members correct it.
    #[must_use]
    pub fn new(node: NodeId, generation: u64, rng: Rng) -> Self {
        let config = Config {
            probe_period: TICK * TICKS_PER_PERIOD,
            probe_rtt: TICK,
            suspect_to_down_after: TICK * TICKS_PER_PERIOD * SUSPECT_PERIODS,
            remove_down_after: None,
            max_packet_size: SWIM_BYTES_MAX,
            notify_down_members: true,
            ..Config::simple()
        };
        Self {
            swim: Foca::new(Identity { node, generation }, config, CoreRng(rng), SwimCodec),
            effects: AccumulatingRuntime::new(),
            members: Vec::new(),
            loads: BTreeMap::new(),
            ticks: 0,
            timers: BTreeMap::new(),
        }
    }

    /// Advances time by one tick. `members` are the other members of the cluster. Returns the packets to send, each with
    /// its recipient. Packets may be lost, repeated or reordered.
    pub fn tick(&mut self, members: Vec<NodeId>) -> Vec<(NodeId, Vec<u8>)> {
        let me = self.swim.identity().node;
        self.loads.retain(|node, _| *node == me || members.contains(node));
        if self.ticks.is_multiple_of(TICKS_PER_PERIOD.into()) {
            // SWIM never probes a member that is down. An announcement finds the member when it starts, or when a
            // network partition heals.
            for node in members.iter().copied() {
                if self.liveness(node) == Liveness::Down {
                    let to = Identity { node, generation: self.generation_of(node) };
                    log_failure(self.swim.announce(to, &mut self.effects));
                }
            }
        }
        (self.members, self.ticks) = (members, self.ticks + 1);
        for timer in self.timers.remove(&self.ticks).unwrap_or_default() {
            log_failure(self.swim.handle_timer(timer, &mut self.effects));
        }
        self.flush()
    }

    /// Handles a packet from another member. Returns the packets to send, like [`Gossip::tick`].
    ///
    /// # Errors
    /// Fails without a change if the bytes are not a packet.
    pub fn receive(&mut self, packet: &[u8]) -> Result<Vec<(NodeId, Vec<u8>)>, Malformed> {
        let Packet { recipient_generation, loads, swim } = decode(packet)?;
        let me = *self.swim.identity();
        if recipient_generation > me.generation {
            // An earlier process had a higher generation, because the clock has gone back.
            let renewed = Identity { generation: recipient_generation.saturating_add(1), ..me };
            log_failure(self.swim.change_identity(renewed, &mut self.effects));
        }
        for (node, report) in loads.into_iter().filter(|(node, _)| self.members.contains(node)) {
            let known = self.loads.entry(node).or_insert(report);
            if (known.generation, known.sequence) < (report.generation, report.sequence) {
                *known = report;
            }
        }
        log_failure(self.swim.handle_data(&swim, &mut self.effects));
        Ok(self.flush())
    }

    /// Replaces the load of this node. The following packets carry it.
    pub fn report(&mut self, load: NodeLoad) {
        let Identity { node, generation } = *self.swim.identity();
        let sequence = self.loads.get(&node).map_or(0, |last| last.sequence + 1);
        self.loads.insert(node, LoadReport { generation, sequence, load });
    }

    /// Returns the liveness of a member.
    #[must_use]
    pub fn liveness(&self, node: NodeId) -> Liveness {
        match self.member(node).map(foca::Member::state) {
            _ if node == self.swim.identity().node => Liveness::Alive,
            Some(State::Alive) => Liveness::Alive,
            Some(State::Suspect) => Liveness::Suspect,
            Some(State::Down) | None => Liveness::Down,
        }
    }

    /// Returns the newest known load of a member, unless it is down.
    #[must_use]
    pub fn load(&self, node: NodeId) -> Option<NodeLoad> {
        self.loads.get(&node).filter(|_| self.liveness(node) != Liveness::Down).map(|it| it.load)
    }

    fn member(&self, node: NodeId) -> Option<&foca::Member<Identity>> {
        self.swim.iter_membership_state().find(|member| member.id().node == node)
    }

    /// Returns the highest generation of another member that this node has seen.
    fn generation_of(&self, node: NodeId) -> u64 {
        let reported = self.loads.get(&node).map_or(0, |report| report.generation);
        self.member(node).map_or(0, |member| member.id().generation).max(reported)
    }

    /// Schedules the timers that `foca` has requested, and returns its messages as packets.
    fn flush(&mut self) -> Vec<(NodeId, Vec<u8>)> {
        while self.effects.to_notify().is_some() {}
        while let Some((after, timer)) = self.effects.to_schedule() {
            let due = self.ticks + after.as_secs() / TICK.as_secs();
            self.timers.entry(due).or_default().push(timer);
        }
        let mut packets = Vec::new();
        while let Some((Identity { node, .. }, swim)) = self.effects.to_send() {
            let (recipient_generation, loads) = (self.generation_of(node), self.loads.clone());
            let packet = Packet { recipient_generation, loads, swim: swim.to_vec() };
            packets.push((node, encode(&packet)));
        }
        packets
    }
}

/// Logs an error of `foca`. It concerns one message or timer, and the protocol continues.
fn log_failure(result: Result<(), foca::Error>) {
    if let Err(error) = result {
        tracing::debug!(%error, "a step of gossip failed");
    }
}
