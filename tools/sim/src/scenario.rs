//! Derives a scenario from a seed: the servers, their logs, the clients and the enabled faults.
//!
//! Every scenario omits some faults ("swarm testing"), because a run in which everything fails at once hides bugs that
//! appear only when most things work. A scenario can be reduced by hand or by [`shrink`](crate::shrink). The parts that
//! remain are generated exactly as before, so the reduced run still resembles the original.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use pyralog_log::durability::Durability;
use pyralog_runtime::rng::Rng;
use pyralog_shard::limits::SILENCE;
use pyralog_wire::limits::COUNTER_BLOCK_DEFAULT;
use pyralog_wire::limits::SEGMENT_AGE_MS_MIN;
use pyralog_wire::message::{CounterConfig, CounterMode};
use pyralog_wire::{Compaction, Integrity, LogConfig, LogStorage, ReplicationMode, Retention};

use crate::protocols::ProtocolPlan;
use crate::record::{Lengths, RecordSpec};
use crate::replicas::FAULTS;

mod cluster;

/// A kind of fault that the nemesis injects.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum Fault {
    /// The server's process is killed.
    Kill,
    /// The server's host loses power.
    PowerLoss,
    /// The power fails between two system calls of a sequence that modifies directory entries and small files.
    PowerLossBetweenCalls,
    /// The process is killed between two system calls of a sequence that modifies directory entries and small files.
    KillBetweenCalls,
    /// The server crashes during a log maintenance step: a segment roll, a segment swap, a manifest change or an
    /// upload.
    DeathInStep,
    /// The server shuts down cleanly and restarts.
    Restart,
    /// The server restarts with a different number of cores.
    OtherShards,
    /// The server restarts with an empty disk. In a cluster, the node is lost and a new node replaces it.
    Wipe,
    /// The server is paused for up to a few seconds.
    Pause,
    /// A client is paused for up to a few seconds.
    PauseClient,
    /// The wall clock of a server or a client jumps by up to 10 seconds.
    ClockJump,
    /// The server's wall clock jumps by up to two hours in either direction, often by about one hour.
    ClockLeap,
    /// Wall clocks run fast or slow, and the clocks of clients may be set wrong.
    ClockSkew,
    /// The data directory moves to another host, whose clock shows a different time.
    OtherHost,
    /// A host is lost with its disk. Another host, whose clock shows a different time, takes over its id slots.
    TakeOver,
    /// TCP segments are delayed by up to a few seconds.
    NetDelay,
    /// Connections are reset at an arbitrary byte.
    NetReset,
    /// Connection attempts fail.
    ConnectFail,
    /// The network is temporarily partitioned in one direction or both, possibly many times.
    NetCut,
    /// Socket and disk operations transfer fewer bytes than requested.
    ShortTransfers,
    /// Writes fail with EIO.
    WriteError,
    /// Reads fail with EIO.
    ReadError,
    /// Syncs fail with EIO, and each error is reported only once.
    SyncError,
    /// The disk is full for a while.
    NoSpace,
    /// A file size limit applies for a while.
    FileTooLarge,
    /// Some disk operations take a thousand times longer than usual.
    SlowDisk,
    /// Stored bits flip.
    BitRot,
    /// Writes land at the wrong offset in their file.
    Misdirected,
    /// Writes report success but never reach the disk.
    LostWrite,
    /// The file of a counter or of an id high-water mark is rolled back to a much older state.
    CameBackShorter,
    /// Object store requests fail, lose their responses or take seconds.
    StoreErrors,
    /// The object store is unavailable for a while.
    StoreAway,
    /// The object store silently misbehaves: it truncates uploads, reports wrong lengths, returns wrong bytes or
    /// ignores deletions.
    StoreLies,
    /// Bits flip in objects in the object store.
    StoreRots,
    /// The power fails right after a message is sent. Applies only to cluster nodes.
    PowerLossAfterMessage,
    /// An administrator moves partition leaders, drains nodes and adds replicas. Applies only to clusters.
    Moves,
    /// A node is killed, and one of its replicas loses its manifest, all its files, or the end of its newest segment.
    /// Applies only to clusters, and always to the same node.
    LoseState,
    /// A node of a cluster with compacted logs is off for longer than their tombstone retention.
    LongOutage,
    /// The wall clock of a running cluster node is wrong by 400 days for two seconds. No oracle is told, because
    /// the fault must change nothing.
    ClockGlitch,
}

impl Fault {
    /// All kinds of fault.
    pub const ALL: [Self; 39] = [
        Self::Kill,
        Self::PowerLoss,
        Self::PowerLossBetweenCalls,
        Self::KillBetweenCalls,
        Self::DeathInStep,
        Self::Restart,
        Self::OtherShards,
        Self::Wipe,
        Self::Pause,
        Self::PauseClient,
        Self::ClockJump,
        Self::ClockLeap,
        Self::ClockSkew,
        Self::OtherHost,
        Self::TakeOver,
        Self::NetDelay,
        Self::NetReset,
        Self::ConnectFail,
        Self::NetCut,
        Self::ShortTransfers,
        Self::WriteError,
        Self::ReadError,
        Self::SyncError,
        Self::NoSpace,
        Self::FileTooLarge,
        Self::SlowDisk,
        Self::BitRot,
        Self::Misdirected,
        Self::LostWrite,
        Self::CameBackShorter,
        Self::StoreErrors,
        Self::StoreAway,
        Self::StoreLies,
        Self::StoreRots,
        Self::PowerLossAfterMessage,
        Self::Moves,
        Self::LoseState,
        Self::LongOutage,
        Self::ClockGlitch,
    ];

    /// The faults for which a cluster scenario adapts its logs and its other faults.
    const ADAPTED: [Self; 3] = [Self::LoseState, Self::LongOutage, Self::ClockGlitch];

    /// Returns the probability in percent that a scenario with standalone servers includes the fault. Faults that
    /// corrupt stored bytes are rarer, because they weaken all other checks.
    fn chance(self) -> u64 {
        match self {
            Self::Kill | Self::PowerLoss | Self::OtherShards | Self::DeathInStep => 50,
            Self::Wipe
            | Self::TakeOver
            | Self::CameBackShorter
            | Self::BitRot
            | Self::LostWrite
            | Self::StoreRots => 8,
            // Only misdirected writes make readers encounter valid batches at the wrong position.
            Self::Misdirected
            | Self::WriteError
            | Self::ReadError
            | Self::SyncError
            | Self::FileTooLarge => 15,
            Self::ClockLeap | Self::OtherHost => 12,
            Self::PowerLossAfterMessage | Self::Moves => 0,
            _ => 25,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL.iter().find(|fault| fault.to_string().eq_ignore_ascii_case(name));
        found.copied().ok_or_else(|| {
            let all: Vec<_> = Self::ALL.iter().map(ToString::to_string).collect();
            format!("unknown fault {name:?}; the valid faults are {}", all.join(", "))
        })
    }
}

/// A log that exists from the start of a run.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct LogPlan {
    /// The name.
    pub name: String,
    /// The configuration with which the log is created.
    pub config: LogConfig,
    /// The replication mode with which the log is created.
    pub mode: ReplicationMode,
    /// The parameters for generating the log's records.
    pub recipe: RecordSpec,
}

/// A counter from which clients request numbers.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CounterPlan {
    /// The name.
    pub name: String,
    /// The configuration with which the counter is created.
    pub config: CounterConfig,
}

/// The kind of system under test.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Topology {
    /// Independent servers, each a separate database with its own clients.
    Servers,
    /// Servers that form one cluster. See `cluster`.
    Cluster,
    /// The replicas of one partition, without servers. See `replicas`.
    Replicas,
    /// The members of one Raft group, without servers. See `groups`.
    Groups,
}

/// The complete configuration of a run.
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Scenario {
    /// The seed from which all randomness of the run is derived.
    pub seed: u64,
    /// The kind of system under test.
    pub world: Topology,
    /// The number of servers.
    pub servers: usize,
    /// The number of cores at each server's first start.
    pub shards: usize,
    /// Whether the server keeps nothing on disk.
    pub memory_only: bool,
    /// Whether the server has an object store.
    pub store: bool,
    /// Whether clients truncate the oldest records of logs.
    pub truncation: bool,
    /// The interval at which signed checkpoints are published.
    pub checkpoints: Duration,
    /// The number of client nodes.
    pub clients: usize,
    /// The logs that the clients write to.
    pub logs: Vec<LogPlan>,
    /// The plan of the Kafka and Redis clients, if they run instead of the native clients.
    pub protocols: Option<ProtocolPlan>,
    /// Whether clients also create, alter and delete logs.
    pub churn: bool,
    /// Whether clients request Scarab ids.
    pub ids: bool,
    /// The counters from which the clients request numbers.
    pub counters: Vec<CounterPlan>,
    /// The interval of background maintenance on partitions.
    pub housekeeping: Duration,
    /// The time after which cluster nodes consider an unresponsive node dead.
    pub failure_timeout: Duration,
    /// The duration of the safety phase, in which faults are injected.
    pub safety: Duration,
    /// The enabled faults.
    pub faults: BTreeSet<Fault>,
}

impl Scenario {
    /// Returns the scenario for `seed`: usually one server, sometimes several servers or the replicas of one partition.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        match Rng::with_seed(seed ^ 0x7365_7276_6572_7300).below(16) {
            0 => Self::of_replicas(seed),
            1 => Self::of_servers(seed, 2),
            2 => Self::of_servers(seed, 3),
            _ => Self::of_servers(seed, 1),
        }
    }

    /// Returns the scenario for `seed` with the replicas of one partition.
    #[must_use]
    pub fn of_replicas(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed ^ 0x6661_756c_7473);
        let faults = FAULTS.into_iter().filter(|_| rng.below(4) > 0).collect();
        Self { world: Topology::Replicas, faults, ..Self::of_servers(seed, 0) }
    }

    /// Returns the scenario for `seed` with the members of a Raft group.
    #[must_use]
    pub fn of_groups(seed: u64) -> Self {
        Self { world: Topology::Groups, ..Self::of_replicas(seed) }
    }

    /// Returns the scenario for `seed` with `servers` independent servers.
    #[must_use]
    pub fn of_servers(seed: u64, servers: usize) -> Self {
        let mut rng = Rng::with_seed(seed ^ 0x7363_656e_6172_696f);
        let memory_only = rng.below(10) == 0;
        let store = !memory_only && rng.below(2) == 0;
        let kind = ServerKind { memory_only, store };
        let logs = (0..=rng.below(3)).map(|number| draw_log(&mut rng, number, kind)).collect();
        let mut scenario = Self {
            seed,
            world: Topology::Servers,
            servers,
            shards: 1 + below(&mut rng, 3),
            memory_only,
            store,
            truncation: rng.below(4) == 0,
            checkpoints: Duration::from_millis(10 + rng.below(600)),
            clients: 1 + below(&mut rng, 3),
            logs,
            protocols: None,
            churn: rng.below(3) == 0,
            ids: rng.below(3) > 0,
            counters: (0..rng.below(4)).map(|at| draw_counter(&mut rng, at, memory_only)).collect(),
            housekeeping: Duration::from_millis(10 + rng.below(400)),
            failure_timeout: SILENCE,
            safety: Duration::from_millis(500 + rng.below(6_000)),
            faults: BTreeSet::new(),
        };
        // One run in eight has no faults, because injecting faults in every run would hide bugs that occur only without
        // them.
        if rng.below(8) > 0 {
            let struck = |fault: &Fault| rng.below(100) < fault.chance();
            let drawn = Fault::ALL.into_iter().filter(|fault| !Fault::ADAPTED.contains(fault));
            scenario.faults = drawn.filter(struck).collect();
        }
        if memory_only {
            scenario.faults.retain(|fault| !touches_disk(*fault));
        }
        if !store {
            scenario.faults.retain(|fault| !touches_store(*fault));
        }
        scenario
    }

    /// Returns whether `fault` is enabled.
    #[must_use]
    pub fn has(&self, fault: Fault) -> bool {
        self.faults.contains(&fault)
    }
}

/// Returns a uniformly random number in `0..bound`, for use as a count or an index.
pub(crate) fn below(rng: &mut Rng, bound: usize) -> usize {
    usize::try_from(rng.below(bound as u64)).expect("the value is below a bound of type usize")
}

/// Returns whether `fault` applies only to a server with a disk.
fn touches_disk(fault: Fault) -> bool {
    matches!(
        fault,
        Fault::PowerLossBetweenCalls
            | Fault::KillBetweenCalls
            | Fault::DeathInStep
            | Fault::Wipe
            | Fault::WriteError
            | Fault::ReadError
            | Fault::SyncError
            | Fault::NoSpace
            | Fault::FileTooLarge
            | Fault::SlowDisk
            | Fault::BitRot
            | Fault::Misdirected
            | Fault::LostWrite
            | Fault::OtherHost
            | Fault::TakeOver
            | Fault::CameBackShorter
    )
}

/// Returns whether `fault` applies only to a server with an object store.
fn touches_store(fault: Fault) -> bool {
    matches!(fault, Fault::StoreErrors | Fault::StoreAway | Fault::StoreLies | Fault::StoreRots)
}

/// The properties of a server that constrain the configuration of its logs.
#[derive(Clone, Copy)]
struct ServerKind {
    memory_only: bool,
    store: bool,
}

fn draw_log(rng: &mut Rng, number: u64, kind: ServerKind) -> LogPlan {
    let ServerKind { memory_only, store } = kind;
    let partitions = u32::try_from(1 + rng.below(3)).expect("at most 3");
    let in_memory = memory_only || rng.below(6) == 0;
    let config = if memory_only && number.is_multiple_of(2) {
        let LogConfig { compaction, .. } = draw_lifecycle(rng);
        LogConfig {
            partitions,
            segment_age_ms: SEGMENT_AGE_MS_MIN,
            compaction: Compaction { is_on: true, ..compaction },
            ..LogConfig::memory()
        }
    } else if in_memory {
        LogConfig {
            partitions,
            memory_bytes_max: pyralog_log::limits::MEMORY_BYTES_MIN,
            ttl_ms: if rng.below(3) == 0 { 200 + rng.below(3_000) } else { 0 },
            ..LogConfig::memory()
        }
    } else {
        LogConfig {
            partitions,
            durability: match rng.below(6) {
                0 => Durability::Memory,
                1 | 2 => Durability::Written,
                _ => Durability::Synced,
            },
            storage: LogStorage::Durable,
            segment_bytes: pyralog_log::limits::SEGMENT_BYTES_MIN,
            ..if store { draw_tiered_lifecycle(rng) } else { draw_lifecycle(rng) }
        }
    };
    let lengths = if rng.below(5) == 0 { Lengths::Large } else { Lengths::Mixed };
    let is_keyed = config.compaction.is_on || rng.below(6) == 0;
    let keys = if is_keyed { 1 + rng.below(12) } else { 0 };
    let recipe = RecordSpec { lengths, keys: u16::try_from(keys).expect("a dozen") };
    LogPlan { name: format!("log-{number}"), config, mode: ReplicationMode::Direct, recipe }
}

/// Returns random lifecycle settings for a durable log. The times are very short, so that a run covers many events.
pub(crate) fn draw_lifecycle(rng: &mut Rng) -> LogConfig {
    let some = |rng: &mut Rng, one_in: u64, most: u64| {
        if rng.below(one_in) == 0 { 1 + rng.below(most) } else { 0 }
    };
    let is_on = rng.below(3) == 0;
    let is_proven = !is_on && rng.below(3) == 0;
    LogConfig {
        segment_age_ms: match rng.below(4) {
            0 => 0,
            _ => SEGMENT_AGE_MS_MIN + rng.below(1_000),
        },
        retention: Retention {
            age_ms: some(rng, 3, 1_500),
            bytes: some(rng, 6, 1 << 20),
            ..Retention::default()
        },
        compaction: Compaction {
            is_on,
            lag_ms: some(rng, 2, 1_000),
            tombstone_ms: some(rng, 2, 2_000),
        },
        integrity: match rng.below(2) {
            0 if is_proven => Integrity::Hash,
            1 if is_proven => Integrity::Signed,
            _ => Integrity::None,
        },
        ..LogConfig::default()
    }
}

/// Returns settings like [`draw_lifecycle`] for a server with an object store. They usually enable tiering with a short
/// local retention.
pub(crate) fn draw_tiered_lifecycle(rng: &mut Rng) -> LogConfig {
    let life = draw_lifecycle(rng);
    if rng.below(4) == 0 {
        return life;
    }
    let local_age_ms = if rng.below(3) > 0 { 1 + rng.below(800) } else { 0 };
    let local_bytes = if rng.below(3) == 0 { 1 + rng.below(1 << 19) } else { 0 };
    let retention = Retention { local_age_ms, local_bytes, ..life.retention };
    LogConfig { is_tiered: true, retention, ..life }
}

fn draw_counter(rng: &mut Rng, number: u64, memory_only: bool) -> CounterPlan {
    let mode = match rng.below(8) {
        _ if memory_only => CounterMode::Memory,
        0 | 1 => CounterMode::Always,
        2 => CounterMode::Group,
        3 => CounterMode::UnsafeInterval,
        4 => CounterMode::Memory,
        _ => CounterMode::Reserve,
    };
    let config = CounterConfig {
        mode,
        block: [1, 2, 10, 1_000, COUNTER_BLOCK_DEFAULT][below(rng, 5)],
        interval_ms: u32::try_from(1 + rng.below(300)).expect("the interval is below one second"),
    };
    CounterPlan { name: format!("counter-{number}"), config }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Topology::Replicas | Topology::Groups = self.world {
            let what = match self.world {
                Topology::Groups => "members of a Raft group",
                _ => "replicas of a partition",
            };
            write!(f, "seed {}: {what}, {:?} of", self.seed, self.safety)?;
            return write!(f, " faults: {:?}", self.faults);
        }
        let kind = match self.world {
            Topology::Cluster => "nodes",
            _ if self.memory_only => "memory-only server(s)",
            _ => "server(s)",
        };
        write!(
            f,
            "seed {}: {} {kind} of {} shards, {} clients, {} logs, {} counters, {:?} of faults:",
            self.seed,
            self.servers,
            self.shards,
            self.clients,
            self.logs.len(),
            self.counters.len(),
            self.safety,
        )?;
        if let Some(plan) = &self.protocols {
            write!(f, " (with {:?})", plan.workloads)?;
        }
        if self.store {
            f.write_str(" (with an object store)")?;
        }
        for fault in &self.faults {
            write!(f, " {fault}")?;
        }
        if self.faults.is_empty() { f.write_str(" none") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_always_means_the_same() {
        for seed in 0..100 {
            assert_eq!(Scenario::draw(seed), Scenario::draw(seed));
        }
    }

    #[test]
    fn every_fault_is_in_some_scenario_and_can_be_named() {
        let drawn: BTreeSet<Fault> =
            (0..500).flat_map(|seed| Scenario::draw(seed).faults).collect();
        let drawn = &drawn | &(0..50).flat_map(|seed| Scenario::of_cluster(seed).faults).collect();
        assert_eq!(drawn.len(), Fault::ALL.len());
        for fault in Fault::ALL {
            assert_eq!(fault.to_string().to_lowercase().parse(), Ok(fault));
        }
        assert!("Flood".parse::<Fault>().is_err());
    }

    #[test]
    fn logs_are_ones_that_a_server_accepts() {
        for seed in 0..200 {
            for log in Scenario::draw(seed).logs {
                log.config.check().unwrap();
            }
        }
    }

    #[test]
    fn counters_are_ones_that_a_server_accepts_and_of_every_mode() {
        let scenarios = (0..200).map(Scenario::draw);
        let counters: Vec<_> = scenarios.flat_map(|scenario| scenario.counters).collect();
        for counter in &counters {
            counter.config.check().unwrap();
        }
        for (mode, name) in CounterMode::NAMES {
            assert!(counters.iter().any(|counter| counter.config.mode == mode), "{name}");
        }
    }
}
