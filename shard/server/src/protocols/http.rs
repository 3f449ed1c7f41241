//! The node information that the HTTP listener serves. It comes from snapshots of all cores, requested by message with
//! a timeout.

mod lag;

use std::sync::Arc;

use pyralog_auth::tls::Certificates;
use pyralog_http::{AdminSource, Readiness, Unavailable};
use pyralog_log::merkle::Hash;
use pyralog_log::partition::TreeStatus;
use pyralog_log::proof::PublicKey;
use pyralog_runtime::mesh::ExternalSender;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_seq::pharaoh::Role;
use pyralog_wire::Service;
use serde::Serialize;
use tokio::sync::{Mutex, oneshot};

use crate::config::{DataConfig, ServerConfig};
use crate::data_dir::NodeIdentityFile;
use crate::limits::SNAPSHOT_WAIT;
use crate::metrics::{
    Counter, GroupLag, IdsSnapshot, NodeSnapshot, PartitionSnapshot, ShardSnapshot, text,
};
use crate::service::threads::ThreadService;
use crate::shard::message::{Message, SnapshotReply};

/// The HTTP listener's view of the node. It lives on the listener's thread.
#[derive(Debug)]
pub(crate) struct Admin {
    sender: ExternalSender<Message>,
    identity: NodeIdentityFile,
    key: PublicKey,
    node: String,
    role: Role,
    data: String,
    started: Monotonic,
    service: Arc<ThreadService>,
    certificates: Certificates,
    /// The committed offsets of consumer groups. The mutex serializes overlapping scrapes.
    positions: Mutex<lag::ConsumerLagTracker>,
}

impl Admin {
    pub(crate) fn new(
        config: &ServerConfig,
        identity: NodeIdentityFile,
        key: PublicKey,
        sender: ExternalSender<Message>,
        certificates: Certificates,
    ) -> Self {
        let service = Arc::new(ThreadService::new(sender.clone()));
        let data = match &config.data {
            DataConfig::Dir(path) => path.display().to_string(),
            DataConfig::MemoryOnly { .. } => "memory only".into(),
        };
        let node = config.node_name.clone();
        Self {
            sender,
            identity,
            key,
            node,
            role: config.role,
            data,
            started: time::now(),
            service,
            certificates,
            positions: Mutex::default(),
        }
    }

    /// Requests a snapshot from all cores concurrently, and waits for every one.
    async fn snapshot(&self) -> Result<NodeSnapshot, Unavailable> {
        let asked = (0..self.sender.shards()).map(|shard| {
            let (sender, receiver) = oneshot::channel();
            // Posting fails if the core's queue is full or the core has ended. The sender is then dropped.
            let posted = self.sender.post(shard, Message::Snapshot(SnapshotReply(sender)));
            (shard, posted.is_ok(), receiver)
        });
        let asked: Vec<_> = asked.collect();
        let mut shards = Vec::with_capacity(asked.len());
        for (shard, posted, receiver) in asked {
            let silent = || Unavailable(format!("shard {shard} does not respond"));
            if !posted {
                return Err(silent());
            }
            let answer = tokio::time::timeout(SNAPSHOT_WAIT, receiver).await;
            shards.push(answer.ok().and_then(Result::ok).ok_or_else(silent)?);
        }
        Ok(NodeSnapshot {
            node: self.node.clone(),
            node_id: self.identity.node_id,
            cluster_id: self.identity.cluster_id,
            uptime_seconds: time::now().since(self.started).as_secs(),
            shards,
            lags: Vec::new(),
            certificate_expires: self.certificates.current().map(|current| current.expires),
        })
    }

    /// Returns the lag of each consumer group, or an empty list if the offsets log does not respond in time.
    async fn lags(&self, snapshot: &NodeSnapshot) -> Vec<GroupLag> {
        let mut positions = self.positions.lock().await;
        let service: &dyn Service = &*self.service;
        match tokio::time::timeout(SNAPSHOT_WAIT, positions.follow(service)).await {
            Ok(Ok(())) => positions.lags(&snapshot.partitions()),
            Ok(Err(refused)) => {
                tracing::debug!(%refused, "cannot read the committed offsets of consumer groups");
                *positions = lag::ConsumerLagTracker::default();
                Vec::new()
            }
            Err(_elapsed) => Vec::new(),
        }
    }
}

impl AdminSource for Admin {
    async fn metrics(&self) -> Result<String, Unavailable> {
        let mut snapshot = self.snapshot().await?;
        snapshot.lags = self.lags(&snapshot).await;
        Ok(text::render(snapshot))
    }

    async fn readiness(&self) -> Readiness {
        match self.snapshot().await.map(|snapshot| snapshot.problems()) {
            Ok(problems) if problems.is_empty() => Readiness::Ready,
            Ok(problems) => Readiness::NotReady(problems),
            Err(Unavailable(problem)) => Readiness::NotReady(vec![problem]),
        }
    }

    async fn status(&self) -> Result<String, Unavailable> {
        let snapshot = self.snapshot().await?;
        let status = Status::of(self, &snapshot);
        serde_json::to_string_pretty(&status).map_err(|error| Unavailable(error.to_string()))
    }
}

/// The body of `/status`. Its field names are part of the public interface.
#[derive(Debug, Serialize)]
struct Status<'s> {
    version: &'static str,
    node: &'s str,
    node_id: u64,
    cluster_id: u64,
    public_key: String,
    role: String,
    data: &'s str,
    uptime_seconds: u64,
    ready: bool,
    problems: Vec<String>,
    /// Problems on other nodes of the cluster.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    logs: u64,
    catalog_version: u64,
    shards: Vec<ShardStatus<'s>>,
    partitions: Vec<PartitionStatus<'s>>,
}

#[derive(Debug, Serialize)]
struct ShardStatus<'s> {
    shard: usize,
    connections: u64,
    partitions: usize,
    requests: u64,
    records_written: u64,
    bytes_written: u64,
    bytes_read: u64,
    in_flight_bytes: u64,
    ids: IdsStatus<'s>,
}

/// The state of the shard's id generator. `pyralog obelisk stat` reads it.
#[derive(Debug, Serialize)]
struct IdsStatus<'s> {
    slots: u64,
    dealt: u64,
    ahead_ms: u64,
    high_water_unix_ms: u64,
    clock_astray_ms: i64,
    problem: &'s str,
}

#[derive(Debug, Serialize)]
struct PartitionStatus<'s> {
    log: &'s str,
    log_id: u64,
    partition: u32,
    shard: usize,
    low: u64,
    high: u64,
    end: u64,
    bytes: u64,
    segments: u64,
    /// The number of segments in the object store. `store_only_segments` counts those that have no local copy.
    store_segments: u64,
    store_only_segments: u64,
    store_bytes: u64,
    /// The bytes of closed segments that have not been uploaded yet.
    store_lag_bytes: u64,
    tree: Option<TreeStatusText>,
    failed: Option<&'s str>,
    damaged: &'s [(u64, u64)],
}

/// The Merkle tree status of a partition whose log supports proofs.
#[derive(Debug, Serialize)]
struct TreeStatusText {
    batches: u64,
    hashed: u64,
    lag_records: u64,
    nodes_made_again: bool,
    checkpoint: Option<CheckpointStatus>,
    fault: Option<String>,
}

/// The latest checkpoint of a Merkle tree.
#[derive(Debug, Serialize)]
struct CheckpointStatus {
    tree_size: u64,
    end_offset: u64,
    root: String,
    time_unix_us: i64,
    signed: bool,
}

impl TreeStatusText {
    fn of(status: &TreeStatus) -> Self {
        let checkpoint = status.published.map(|published| CheckpointStatus {
            tree_size: published.checkpoint.tree_size,
            end_offset: published.checkpoint.end_offset.get(),
            root: Hash::new(published.checkpoint.root).to_string(),
            time_unix_us: published.checkpoint.time.get(),
            signed: published.signed.is_some(),
        });
        Self {
            batches: status.batches,
            hashed: status.hashed.get(),
            lag_records: status.lag_records,
            nodes_made_again: status.was_rebuilt,
            checkpoint,
            fault: status.fault.map(|fault| fault.to_string()),
        }
    }
}

impl<'s> Status<'s> {
    fn of(admin: &'s Admin, snapshot: &'s NodeSnapshot) -> Self {
        let problems = snapshot.problems();
        let first = snapshot.shards.first();
        Self {
            version: env!("CARGO_PKG_VERSION"),
            node: &snapshot.node,
            node_id: snapshot.node_id,
            cluster_id: snapshot.cluster_id,
            public_key: admin.key.to_string(),
            role: admin.role.to_string(),
            data: &admin.data,
            uptime_seconds: snapshot.uptime_seconds,
            ready: problems.is_empty(),
            problems,
            warnings: snapshot.warnings(),
            logs: first.map_or(0, |shard| shard.logs),
            catalog_version: first.map_or(0, |shard| shard.catalog_version),
            shards: snapshot.shards.iter().map(ShardStatus::of).collect(),
            partitions: snapshot.partitions().into_iter().map(PartitionStatus::of).collect(),
        }
    }
}

impl<'s> ShardStatus<'s> {
    fn of(shard: &'s ShardSnapshot) -> Self {
        let counter = |counter: Counter| shard.counters[counter as usize];
        Self {
            shard: shard.shard,
            connections: shard.connections,
            partitions: shard.partitions.len(),
            requests: counter(Counter::Requests),
            records_written: counter(Counter::RecordsWritten),
            bytes_written: counter(Counter::WriteBytes),
            bytes_read: counter(Counter::ReadBytes),
            in_flight_bytes: shard.in_flight_bytes,
            ids: IdsStatus::of(&shard.ids),
        }
    }
}

impl<'s> IdsStatus<'s> {
    fn of(ids: &'s IdsSnapshot) -> Self {
        Self {
            slots: ids.slots,
            dealt: ids.issued,
            ahead_ms: ids.ahead_ms,
            high_water_unix_ms: ids.high_water_unix_ms,
            clock_astray_ms: ids.clock_skew_ms,
            problem: &ids.problem,
        }
    }
}

impl<'s> PartitionStatus<'s> {
    fn of(partition: &'s PartitionSnapshot) -> Self {
        Self {
            log: &partition.name,
            log_id: partition.log.get(),
            partition: partition.partition.get(),
            shard: partition.shard,
            low: partition.low.get(),
            high: partition.high.get(),
            end: partition.end.get(),
            bytes: partition.bytes,
            segments: partition.segments,
            store_segments: partition.tier.segments,
            store_only_segments: partition.tier.remote_only,
            store_bytes: partition.tier.bytes,
            store_lag_bytes: partition.tier.waiting_bytes,
            tree: partition.tree.as_ref().map(TreeStatusText::of),
            failed: partition.failed.as_deref(),
            damaged: &partition.corrupt_ranges,
        }
    }
}
