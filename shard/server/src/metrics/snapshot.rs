//! The metrics snapshots of one core and of the whole node.

use std::collections::BTreeMap;

use pyralog_log::compaction::CompactionStats;
use pyralog_log::ids::{LogId, Offset, PartitionId};
use pyralog_log::partition::TreeStatus;
use pyralog_log::partition_file::TierUsage;
use pyralog_log::tier::TierStats;
use pyralog_wire::message::SpaceStats;

use super::{COUNTERS, ClusterSnapshot, Counter, CountersSnapshot, Histograms, IdsSnapshot};

/// A snapshot of one core's metrics. It owns its data, so that it can be sent to another thread.
#[derive(Debug, Clone, Default)]
pub struct ShardSnapshot {
    /// The index of the core.
    pub shard: usize,
    /// The counter values, in the order of [`Counter::ALL`].
    pub counters: [u64; COUNTERS],
    /// The counts of rejected or failed requests, by request kind number (0 for connections) and error number.
    pub failures: BTreeMap<(u16, u16), u64>,
    /// All histograms.
    pub histograms: Box<Histograms>,
    /// The number of open connections.
    pub connections: u64,
    /// Bytes of requests in flight.
    pub in_flight_bytes: u64,
    /// Bytes waiting to be written, most of which were acknowledged from memory.
    pub unwritten_bytes: u64,
    /// The limit on unwritten bytes, above which appends with `memory` durability wait for the disk.
    pub unwritten_bytes_max: u64,
    /// Bytes of fetched records waiting for sockets.
    pub fetched_bytes: u64,
    /// Bytes of direct-I/O buffers in use.
    pub memory_used_bytes: u64,
    /// Bytes of buffers that the core may use.
    pub memory_limit_bytes: u64,
    /// The number of logs in the core's replica of the catalog.
    pub logs: u64,
    /// The version of the core's replica of the catalog.
    pub catalog_version: u64,
    /// The partitions that the core owns, by log and partition.
    pub partitions: Vec<PartitionSnapshot>,
    /// The key-value space partitions that the core leads, each with the name of its space.
    pub spaces: Vec<(String, SpaceStats)>,
    /// The state of the core's id generator.
    pub ids: IdsSnapshot,
    /// The state of the core's named counters.
    pub sequencers: CountersSnapshot,
    /// The core's traffic to and from the object store.
    pub tier: TierStats,
    /// The core's replication metrics, if the node belongs to a cluster.
    pub cluster: Option<ClusterSnapshot>,
    /// The problems that prevent the node from doing its part in the cluster. Set only on shard 0.
    pub cluster_problems: Vec<String>,
    /// The problems of other nodes, and of the partitions that those nodes should lead. Set only on shard 0.
    pub cluster_warnings: Vec<String>,
    /// Whether the core is draining for a shutdown.
    pub draining: bool,
}

/// A snapshot of a partition's state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PartitionSnapshot {
    /// The log that the partition belongs to.
    pub log: LogId,
    /// The name of the partition's log.
    pub name: String,
    /// The partition's number within the log.
    pub partition: PartitionId,
    /// The core that owns the partition.
    pub shard: usize,
    /// The oldest readable offset.
    pub low: Offset,
    /// The offset after the last committed record.
    pub high: Offset,
    /// The offset after the last accepted record.
    pub end: Offset,
    /// The size of the partition's batches, in bytes.
    pub bytes: u64,
    /// The number of segments.
    pub segments: u64,
    /// The number of producer sessions that the partition tracks.
    pub sessions: u64,
    /// The partition's usage of the object store.
    pub tier: TierUsage,
    /// The number of records evicted from an in-memory log so far.
    pub evicted: u64,
    /// The number of records that retention and truncation have removed since the partition was opened.
    pub removed: u64,
    /// The bytes of the segments that retention and truncation have removed.
    pub removed_bytes: u64,
    /// The compaction work done since the partition was opened, and the work that remains.
    pub compaction: CompactionStats,
    /// The progress of the partition's Merkle tree, if its log has proofs.
    pub tree: Option<TreeStatus>,
    /// The reason why the partition no longer accepts appends, if it has failed.
    pub failed: Option<String>,
    /// If the partition temporarily rejects appends because its file cannot grow or be opened, the cause and the
    /// remedy. The partition resumes automatically.
    pub starved: Option<String>,
    /// The corrupt offset ranges, each with an inclusive start and an exclusive end.
    pub corrupt_ranges: Vec<(u64, u64)>,
    /// Whether this node leads the partition. A standalone node always does.
    pub is_led: bool,
    /// Whether this is an in-memory replica that is copying the records that it has lost in a restart.
    pub is_refilling: bool,
    /// Whether this is a replica that has lost synced state, and has not caught up with a leader since.
    pub has_lost_state: bool,
}

/// The lag of a consumer group on one log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupLag {
    /// The name of the consumer group.
    pub group: String,
    /// The name of the log that the group reads.
    pub log: String,
    /// The number of records that the consumer group has not read yet, summed over the partitions that this node leads.
    pub records: u64,
}

/// A snapshot of the metrics of all cores of a node.
#[derive(Debug, Clone, Default)]
pub struct NodeSnapshot {
    /// The node's name.
    pub node: String,
    /// The node's id.
    pub node_id: u64,
    /// The cluster's id.
    pub cluster_id: u64,
    /// The seconds since startup.
    pub uptime_seconds: u64,
    /// The snapshots of the cores, ordered by index.
    pub shards: Vec<ShardSnapshot>,
    /// The lag of the consumer groups, by group and log.
    pub lags: Vec<GroupLag>,
    /// The expiry time of the server's TLS certificate, if it has one, in seconds since 1970.
    pub certificate_expires: Option<u64>,
}

impl NodeSnapshot {
    /// Returns the sum of a counter over all cores.
    #[must_use]
    pub fn total(&self, counter: Counter) -> u64 {
        self.shards.iter().map(|shard| shard.counters[counter as usize]).sum()
    }

    /// Returns the merged histograms of all cores.
    #[must_use]
    pub fn histograms(&self) -> Histograms {
        let mut all = Histograms::default();
        for shard in &self.shards {
            all.merge(&shard.histograms);
        }
        all
    }

    /// Returns the counts of rejected or failed requests, summed over all cores.
    #[must_use]
    pub fn failures(&self) -> BTreeMap<(u16, u16), u64> {
        let mut all = BTreeMap::new();
        for (key, count) in self.shards.iter().flat_map(|shard| &shard.failures) {
            *all.entry(*key).or_default() += count;
        }
        all
    }

    /// Returns all partitions, ordered by log and partition.
    #[must_use]
    pub fn partitions(&self) -> Vec<&PartitionSnapshot> {
        let mut all: Vec<_> = self.shards.iter().flat_map(|shard| &shard.partitions).collect();
        all.sort_by_key(|partition| (partition.log, partition.partition));
        all
    }

    /// Returns the problems elsewhere in the cluster, one sentence each. They do not make this node unready.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        self.shards.iter().flat_map(|shard| &shard.cluster_warnings).cloned().collect()
    }

    /// Returns the problems that prevent the node from serving fully, one sentence each. Empty for a healthy node.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.shards.iter().any(|shard| shard.draining) {
            problems.push("the server is shutting down".to_string());
        }
        for shard in &self.shards {
            problems.extend_from_slice(&shard.cluster_problems);
            if !shard.ids.problem.is_empty() {
                let (index, cause) = (shard.shard, &shard.ids.problem);
                problems.push(format!("shard {index} cannot issue ids or accept appends: {cause}"));
            }
            for name in &shard.sequencers.failed {
                problems.push(format!(
                    "counter {name} cannot issue numbers: `pyralog obelisk stat {name}` shows the \
                     cause"
                ));
            }
        }
        for partition in self.partitions() {
            if let Some(cause) = &partition.failed {
                problems.push(format!(
                    "log {} partition {} accepts no appends: {cause}; repair the cause, then restart the server",
                    partition.name, partition.partition
                ));
            }
            if partition.has_lost_state {
                problems.push(format!(
                    "log {} partition {} has lost state on this node, and must copy it from a leader: start all \
                     nodes. If there is still no leader, stop this node and run `pyralog partition recover`",
                    partition.name, partition.partition
                ));
            }
            if let Some(fault) = partition.tree.and_then(|tree| tree.fault) {
                problems.push(format!(
                    "log {} partition {} creates no new signed checkpoints: {fault}",
                    partition.name, partition.partition
                ));
            }
        }
        let refilling = self.partitions().into_iter().filter(|it| it.is_refilling).count();
        if refilling > 0 {
            problems.push(format!(
                "in-memory replicas are catching up after a restart ({refilling} left): do not restart another node yet"
            ));
        }
        // Report one sentence per cause, because a full disk affects all partitions.
        let mut starved: BTreeMap<&str, u64> = BTreeMap::new();
        for cause in
            self.partitions().into_iter().filter_map(|partition| partition.starved.as_deref())
        {
            *starved.entry(cause).or_default() += 1;
        }
        for (cause, count) in starved {
            let partitions = if count == 1 {
                "1 partition refuses"
            } else {
                &format!("{count} partitions refuse")
            };
            problems.push(format!("{partitions} appends for now: {cause}"));
        }
        problems
    }
}
