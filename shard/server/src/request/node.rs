//! Node statistics and health for native clients. The HTTP listener serves the same information.

use std::rc::Rc;

use hdrhistogram::Histogram;
use pyralog_cluster::IDS_MARK;
use pyralog_runtime::{buffer, time};
use pyralog_wire::message::{Gauge, NodeHealth, NodeStats, ShardStats};
use pyralog_wire::name::is_internal;
use pyralog_wire::{ErrorCode, ErrorReply, Response};

use crate::connection::ListenerKind;
use crate::limits::PROBLEMS_TOLD_MAX;
use crate::metrics::{Counter, NodeSnapshot, ShardSnapshot};
use crate::ownership::shard_number;
use crate::shard::Shard;
use crate::shard::message::{ShardRequest, ShardResponse};

/// Returns the statistics of all cores.
pub(crate) async fn stats(shard: &Rc<Shard>) -> Result<NodeStats, ErrorReply> {
    let shards = shard.call_all_shards(ShardRequest::Stats, |answer| match answer {
        ShardResponse::Stats(stats) => Some(stats),
        _ => None,
    });
    let shards = shards.await?;
    let uptime = time::now().since(shard.core.started).as_millis();
    let logs = shard.core.catalog.borrow().iter().filter(|log| !is_internal(&log.name)).count();
    Ok(NodeStats {
        node: shard.core.identity.node_id,
        server_time: shard.core.wall(),
        uptime_ms: u64::try_from(uptime).unwrap_or(u64::MAX),
        logs: u32::try_from(logs).unwrap_or(u32::MAX),
        server_version: env!("CARGO_PKG_VERSION").into(),
        shards,
    })
}

/// Returns the statistics of this core.
pub(crate) fn stats_local(shard: &Shard) -> ShardStats {
    let metrics = &shard.core.metrics;
    let latency = metrics.histograms().write_latency_all();
    let at = |latency: &Histogram<u64>, quantile| {
        if latency.is_empty() { 0 } else { latency.value_at_quantile(quantile) }
    };
    ShardStats {
        shard: shard_number(shard.core.index),
        partitions: u32::try_from(shard.partitions.len()).unwrap_or(u32::MAX),
        connections: u32::try_from(shard.connections.count(ListenerKind::Clients))
            .unwrap_or(u32::MAX),
        requests: metrics.get(Counter::Requests),
        refusals: metrics.failures_all(),
        busy_refusals: metrics.failures(ErrorCode::Busy),
        forwarded: metrics.get(Counter::Forwarded),
        appends: metrics.get(Counter::Writes),
        appended_records: metrics.get(Counter::RecordsWritten),
        appended_bytes: metrics.get(Counter::WriteBytes),
        fetches: metrics.get(Counter::Reads),
        fetched_bytes: metrics.get(Counter::ReadBytes),
        in_flight_bytes: shard.budgets.in_flight.held(),
        memory_bytes: buffer::in_use_bytes() as u64,
        memory_bytes_max: shard.core.config.memory.io_bytes as u64,
        append_p50_us: at(&latency, 0.5),
        append_p99_us: at(&latency, 0.99),
        append_p999_us: at(&latency, 0.999),
        append_max_us: if latency.is_empty() { 0 } else { latency.max() },
    }
}

/// Returns the snapshots of all cores.
pub(crate) async fn snapshots(shard: &Rc<Shard>) -> Result<Vec<ShardSnapshot>, ErrorReply> {
    let shards = shard.call_all_shards(ShardRequest::Snapshot, |answer| match answer {
        ShardResponse::Snapshot(snapshot) => Some(*snapshot),
        _ => None,
    });
    shards.await
}

/// Returns the node's problems, warnings and gauges.
pub(super) async fn health(shard: &Rc<Shard>) -> Result<Response, ErrorReply> {
    let snapshot = NodeSnapshot {
        node: shard.core.config.node_name.clone(),
        node_id: shard.core.identity.node_id,
        cluster_id: shard.core.identity.cluster_id,
        uptime_seconds: time::now().since(shard.core.started).as_secs(),
        shards: snapshots(shard).await?,
        ..NodeSnapshot::default()
    };
    // The warning about exposed ports is kept out of the snapshot's problems, because any entry there makes the node
    // fail its readiness check.
    let has_accounts = !shard.core.catalog.borrow().accounts().has_no_users();
    let exposure = shard
        .core
        .config
        .exposure_warning(has_accounts, shard.connections.certificates.current().is_some());
    let mut problems = [
        Vec::from_iter(exposure),
        shard.connections.certificates.warnings(),
        snapshot.problems(),
        snapshot.warnings(),
    ]
    .concat();
    let untold = problems.len().saturating_sub(PROBLEMS_TOLD_MAX);
    if untold > 0 {
        problems.truncate(PROBLEMS_TOLD_MAX);
        problems.push(format!("and {untold} more: see /status on the HTTP port"));
    }
    let mut gauges = gauges(&snapshot.shards);
    if shard.core.config.data.path().is_none() && shard.core.config.admin_password_file.is_none() {
        gauges.push(Gauge { name: "restarts_without_accounts".to_owned(), value: 1 });
    }
    Ok(Response::Health(NodeHealth { problems, gauges }))
}

/// Returns node metrics for which `NodeStats` has no field. Once a gauge name has been released, its meaning must not
/// change.
fn gauges(shards: &[ShardSnapshot]) -> Vec<Gauge> {
    let sum = |name: &str, of: fn(&ShardSnapshot) -> u64| Gauge {
        name: name.to_owned(),
        value: shards.iter().map(of).sum(),
    };
    let ids_mark = shards.iter().map(|shard| shard.ids.high_water_unix_ms).max();
    vec![
        Gauge { name: IDS_MARK.to_owned(), value: ids_mark.unwrap_or_default() },
        sum("io_buffers_used_bytes", |shard| shard.memory_used_bytes),
        sum("io_buffers_bytes", |shard| shard.memory_limit_bytes),
        sum("unwritten_bytes", |shard| shard.unwritten_bytes),
        sum("unwritten_bytes_max", |shard| shard.unwritten_bytes_max),
        sum("appends", |shard| shard.histograms.write_latency_us.iter().map(Histogram::len).sum()),
        sum("append_time_us", |shard| {
            let steps = shard.histograms.write_latency_us.iter().flat_map(Histogram::iter_recorded);
            steps.map(|it| it.value_iterated_to() * it.count_at_value()).sum()
        }),
    ]
}
