//! Derives cluster scenarios from a seed.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::ValueEnum;
use pyralog_log::durability::Durability;
use pyralog_log::limits::SEGMENT_BYTES_MIN;
use pyralog_runtime::rng::Rng;
use pyralog_shard::limits::SILENCE;
use pyralog_wire::message::CounterMode;
use pyralog_wire::{Compaction, LogConfig, ReplicationMode, Retention};

use super::{CounterPlan, Fault, LogPlan, Scenario, Topology, below, draw_counter};
use crate::protocols::{ProtocolPlan, Workload};
use crate::record::{Lengths, RecordSpec};

/// The faults that may be injected into a cluster, in addition to [`Fault::BitRot`] on one node. Data that is synced on
/// more than one disk survives all of these faults, so no guaranteed record may be lost.
const FAULTS: [Fault; 21] = [
    Fault::Kill,
    Fault::PowerLoss,
    Fault::KillBetweenCalls,
    Fault::PowerLossBetweenCalls,
    Fault::DeathInStep,
    Fault::Restart,
    Fault::Pause,
    Fault::PauseClient,
    Fault::ClockJump,
    Fault::ClockSkew,
    Fault::NetDelay,
    Fault::NetReset,
    Fault::ConnectFail,
    Fault::NetCut,
    Fault::ShortTransfers,
    Fault::WriteError,
    Fault::NoSpace,
    Fault::SlowDisk,
    Fault::PowerLossAfterMessage,
    Fault::Moves,
    Fault::Wipe,
];

/// The faults that only synced data survives.
const POWER_LOSSES: [Fault; 4] = [
    Fault::PowerLoss,
    Fault::PowerLossBetweenCalls,
    Fault::PowerLossAfterMessage,
    Fault::DeathInStep,
];

/// The other faults that can tear or destroy the records of a replica.
const DAMAGING: [Fault; 5] =
    [Fault::ShortTransfers, Fault::WriteError, Fault::NoSpace, Fault::Wipe, Fault::BitRot];

impl Scenario {
    /// Returns the scenario for `seed` with a cluster.
    #[must_use]
    pub fn of_cluster(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed ^ 0x636c_7573_7465_7273);
        let servers = if rng.below(4) == 0 { 5 } else { 3 };
        // One run in eight has no faults, as with single servers.
        let chance = if rng.below(8) == 0 { 0 } else { 1 + rng.below(2) };
        let mut faults: BTreeSet<_> =
            FAULTS.into_iter().filter(|_| rng.below(4) < chance).collect();
        if faults.contains(&Fault::Wipe) {
            // The administrator needs a working disk to create the new data directory.
            faults.retain(|fault| !matches!(fault, Fault::WriteError | Fault::NoSpace));
        }
        let mut rare = Rng::with_seed(seed ^ 0x7261_7265);
        // Never combine bit rot with a lost disk: together they could destroy two of three replicas.
        if chance > 0 && rare.below(4) == 0 && !faults.contains(&Fault::Wipe) {
            faults.insert(Fault::BitRot);
        }
        let least = least_level(&faults);
        let (churn, store) = (rare.below(4) == 0, rare.below(4) == 0);
        if store && chance > 0 {
            let of_stores = [Fault::StoreErrors, Fault::StoreAway, Fault::StoreLies];
            faults.extend(of_stores.into_iter().filter(|_| rare.below(3) == 0));
        }
        let mut scenario = Self {
            world: Topology::Cluster,
            memory_only: false,
            store,
            truncation: false,
            churn,
            ids: false,
            counters: draw_counters(seed),
            shards: 1 + below(&mut rng, 2),
            logs: (0..=rng.below(2)).map(|at| draw_log(&mut rng, at, least, store)).collect(),
            faults,
            // Forming the cluster and running the final checks take about as long as this phase.
            safety: Duration::from_millis(2_000 + rng.below(8_000)),
            // A short timeout causes more elections.
            failure_timeout: if rng.below(2) == 0 { SILENCE } else { SILENCE / 4 },
            ..Self::of_servers(seed, servers)
        };
        let modes =
            [ReplicationMode::Chain, ReplicationMode::Copysets, ReplicationMode::Coordinator];
        scenario.use_mode(modes.get(below(&mut rare, 6)).copied().unwrap_or_default());
        let mut rng = Rng::with_seed(seed ^ 0x0061_6461_7074_6564);
        for fault in Fault::ADAPTED {
            if chance > 0 && rng.below(5) == 0 {
                scenario.adapt_to(fault, &mut rng);
            }
        }
        scenario
    }

    /// Adds one of the [`Fault::ADAPTED`], and makes sure that no guarantee is void under it.
    fn adapt_to(&mut self, fault: Fault, rng: &mut Rng) {
        self.faults.insert(fault);
        if fault == Fault::LoseState {
            // With a second replica that may lack records, a partition would rightly wait for an operator.
            self.faults.retain(|it| !POWER_LOSSES.contains(it) && !DAMAGING.contains(it));
            self.logs.iter_mut().for_each(|log| log.config.durability = Durability::Synced);
            return;
        }
        // Bit rot in compacted segments is not repaired.
        self.faults.remove(&Fault::BitRot);
        let LogPlan { config, mode, recipe, .. } = &mut self.logs[0];
        if !config.is_tiered && !mode.has_stripes() {
            let (lag_ms, tombstone_ms) = (rng.below(2) * rng.below(5_000), 1 + rng.below(500));
            config.compaction = Compaction { is_on: true, lag_ms, tombstone_ms };
            (config.segment_age_ms, config.retention) = (200, Retention::default());
            recipe.keys = 200;
        }
    }

    /// Gives all logs a replication mode, and removes the settings that conflict with it.
    pub fn use_mode(&mut self, mode: ReplicationMode) {
        for LogPlan { config, mode: of_log, .. } in &mut self.logs {
            *of_log = mode;
            if mode.has_stripes() {
                config.retention =
                    Retention { age_ms: config.retention.age_ms, ..Retention::default() };
                (config.durability, config.is_tiered) = (Durability::Synced, false);
                config.compaction = Compaction::default();
            }
        }
    }

    /// Returns the scenario of `seed` for a cluster with Kafka and Redis clients.
    #[must_use]
    pub fn of_protocols(seed: u64) -> Self {
        let mut cluster = Self::of_cluster(seed);
        let mut rng = Rng::with_seed(seed ^ 0x006b_6166_6b61);
        // Exclude bit rot. A replica may report a record as corrupt, and Kafka and Redis clients cannot distinguish
        // that from a lost record.
        cluster.faults.retain(|fault| FAULTS.contains(fault));
        for log in &mut cluster.logs {
            let (retention, compaction) = Default::default();
            log.config = LogConfig { retention, compaction, is_tiered: false, ..log.config };
        }
        let all = Workload::value_variants();
        let mut workloads = BTreeSet::from([all[below(&mut rng, all.len() - 1)]]);
        workloads.extend(all.iter().filter(|_| rng.below(3) == 0));
        let plan = ProtocolPlan {
            workloads,
            has_core_ports: rng.below(4) == 0,
            has_server_assignment: rng.below(2) == 0,
            space_durability: least_level(&cluster.faults).max(Durability::Written),
        };
        let (clients, counters) = (2 + below(&mut rng, 2), Vec::new());
        Self { protocols: Some(plan), clients, counters, store: false, churn: false, ..cluster }
    }
}

/// Returns random counters, all with strict modes. Other modes cannot be checked in a cluster, because the clients'
/// history does not show when another node takes over a counter.
fn draw_counters(seed: u64) -> Vec<CounterPlan> {
    let mut rng = Rng::with_seed(seed ^ 0x636f_756e_7465_7273);
    let mut counters: Vec<_> =
        (0..rng.below(3)).map(|at| draw_counter(&mut rng, at, false)).collect();
    for counter in &mut counters {
        let config = &mut counter.config;
        if matches!(config.mode, CounterMode::UnsafeInterval | CounterMode::Memory) {
            config.mode = CounterMode::Group;
        }
    }
    counters
}

/// Returns the lowest durability level that preserves records even if the faults hit all nodes at once.
fn least_level(faults: &BTreeSet<Fault>) -> Durability {
    let has = |any: &[Fault]| any.iter().any(|fault| faults.contains(fault));
    // Corruption of unsynced data cannot be detected, so bit rot also requires `synced`.
    if has(&POWER_LOSSES) || has(&[Fault::BitRot]) {
        Durability::Synced
    } else if has(&[Fault::Kill, Fault::KillBetweenCalls, Fault::WriteError, Fault::NoSpace]) {
        Durability::Written
    } else {
        Durability::Memory
    }
}

/// Returns a random log that supports replication and has a durability level of at least `least`.
fn draw_log(rng: &mut Rng, number: u64, least: Durability, has_store: bool) -> LogPlan {
    let durability = match rng.below(3) {
        0 => Durability::Memory,
        1 => Durability::Written,
        _ => Durability::Synced,
    };
    let partitions = u32::try_from(1 + rng.below(3)).expect("at most 3");
    let life =
        if has_store { super::draw_tiered_lifecycle(rng) } else { super::draw_lifecycle(rng) };
    let config = LogConfig {
        partitions,
        durability: durability.max(least),
        segment_bytes: SEGMENT_BYTES_MIN,
        segment_age_ms: 1_000,
        retention: life.retention,
        is_tiered: life.is_tiered,
        ..LogConfig::default()
    };
    let lengths = if rng.below(5) == 0 { Lengths::Large } else { Lengths::Mixed };
    let (mode, recipe) = (ReplicationMode::Direct, RecordSpec { lengths, keys: 0 });
    LogPlan { name: format!("log-{number}"), config, mode, recipe }
}
