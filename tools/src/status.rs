//! `pyralog status`: shows the health and statistics of a running server.

use pyralog_client::{NodeHealth, NodeStats, ServerInfo, ShardStats};
use pyralog_formats::quantity::{bytes_human, count_human, counted, duration_human};
use pyralog_text::exit::Failure;
use serde_json::{Value, json};

use crate::args::StatusArgs;
use crate::connect::{connect, explain};
use crate::output::{Output, TextStyle, plain};
use crate::session::Session;

/// Runs `pyralog status`.
///
/// # Errors
/// Fails if no server responds.
pub(crate) fn run(session: &Session, args: &StatusArgs) -> Result<(), Failure> {
    let connected = connect(session, &args.client)?;
    let round_trip = connected.client.ping().map_err(|error| explain(&error))?;
    let stats = connected.client.stats().map_err(|error| explain(&error))?;
    let health = connected.client.health().map_err(|error| explain(&error))?;
    let server = connected.client.server();
    let output = session.output;
    if output.json() {
        let mut json = stats_json(&stats, &server, micros(round_trip));
        put_health(&mut json, &health);
        return output.document(&json);
    }
    output.line(&format!(
        "{}  version {}, up {}, {}, round trip {}",
        output.paint(TextStyle::Strong, &format!("node {}", stats.node)),
        stats.server_version,
        uptime(stats.uptime_ms),
        counted(stats.logs.into(), "log"),
        duration_human(round_trip)
    ))?;
    output.line(&output.paint(TextStyle::Faint, &format!("cluster {}", server.cluster)))?;
    print_health(output, &health)?;
    print_shards(output, &stats)
}

/// Prints the server's problems and its use of the memory budget for unwritten records.
fn print_health(output: Output, health: &NodeHealth) -> Result<(), Failure> {
    for problem in &health.problems {
        output.line(&format!("{} {}", output.paint(TextStyle::Bad, "problem:"), plain(problem)))?;
    }
    let gauge = |name| health.gauges.iter().find(|gauge| gauge.name == name);
    let Some(budget) = gauge("unwritten_bytes_max") else { return Ok(()) };
    let used = gauge("unwritten_bytes").map_or(0, |gauge| gauge.value);
    let (used, budget) = (bytes_human(used), bytes_human(budget.value));
    output.line(&format!("memory for unwritten records: {used} of {budget} in use"))
}

fn put_health(json: &mut Value, health: &NodeHealth) {
    json["problems"] = json!(health.problems);
    json["gauges"] =
        health.gauges.iter().map(|gauge| (gauge.name.clone(), json!(gauge.value))).collect();
}

fn print_shards(output: Output, stats: &NodeStats) -> Result<(), Failure> {
    let mut rows: Vec<Vec<String>> = stats.shards.iter().map(row).collect();
    if stats.shards.len() > 1 {
        let mut total = row(&stats.shards.iter().fold(ShardStats::default(), add));
        "all".clone_into(&mut total[0]);
        rows.push(total);
    }
    let header = [
        "SHARD",
        "PARTS",
        "CONNS",
        "REQUESTS",
        "REFUSED",
        "BUSY",
        "RECORDS IN",
        "BYTES IN",
        "BYTES OUT",
        "MEMORY",
        "ACK P50",
        "P99",
        "P99.9",
    ];
    let optional = ["BUSY", "P99.9", "MEMORY", "CONNS", "REFUSED", "PARTS", "BYTES OUT"];
    output.table_without(&optional, &header, &rows)
}

fn row(shard: &ShardStats) -> Vec<String> {
    let latency = |us: u64| match shard.appends {
        0 => "-".to_owned(),
        _ => duration_human(std::time::Duration::from_micros(us)),
    };
    vec![
        shard.shard.to_string(),
        count_human(shard.partitions.into()),
        count_human(shard.connections.into()),
        count_human(shard.requests),
        count_human(shard.refusals),
        count_human(shard.busy_refusals),
        count_human(shard.appended_records),
        bytes_human(shard.appended_bytes),
        bytes_human(shard.fetched_bytes),
        bytes_human(shard.memory_bytes),
        latency(shard.append_p50_us),
        latency(shard.append_p99_us),
        latency(shard.append_p999_us),
    ]
}

/// Adds a shard's counters to `sum`. Percentiles cannot be added, so the maximum over the shards is kept.
pub(crate) fn add(mut sum: ShardStats, shard: &ShardStats) -> ShardStats {
    sum.partitions += shard.partitions;
    sum.connections += shard.connections;
    sum.requests += shard.requests;
    sum.refusals += shard.refusals;
    sum.busy_refusals += shard.busy_refusals;
    sum.appends += shard.appends;
    sum.appended_records += shard.appended_records;
    sum.appended_bytes += shard.appended_bytes;
    sum.fetched_bytes += shard.fetched_bytes;
    sum.memory_bytes += shard.memory_bytes;
    sum.append_p50_us = sum.append_p50_us.max(shard.append_p50_us);
    sum.append_p99_us = sum.append_p99_us.max(shard.append_p99_us);
    sum.append_p999_us = sum.append_p999_us.max(shard.append_p999_us);
    sum
}

/// Formats an uptime with its two largest units, such as `3d 4h`, `2h 5m` or `12s`.
fn uptime(ms: u64) -> String {
    let seconds = ms / 1000;
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3600 % 24, seconds / 60 % 60);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds}s"),
        (0, 0, _) => format!("{minutes}m {}s", seconds % 60),
        (0, _, _) => format!("{hours}h {minutes}m"),
        _ => format!("{days}d {hours}h"),
    }
}

fn micros(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

fn stats_json(stats: &NodeStats, server: &ServerInfo, round_trip_us: u64) -> Value {
    let shards: Vec<Value> = stats.shards.iter().map(shard_json).collect();
    json!({
        "node": stats.node,
        "cluster": server.cluster,
        "server_version": stats.server_version,
        "uptime_ms": stats.uptime_ms,
        "logs": stats.logs,
        "round_trip_us": round_trip_us,
        "shards": shards,
    })
}

fn shard_json(shard: &ShardStats) -> Value {
    json!({
        "shard": shard.shard,
        "partitions": shard.partitions,
        "connections": shard.connections,
        "requests": shard.requests,
        "refusals": shard.refusals,
        "busy_refusals": shard.busy_refusals,
        "forwarded": shard.forwarded,
        "appends": shard.appends,
        "appended_records": shard.appended_records,
        "appended_bytes": shard.appended_bytes,
        "fetches": shard.fetches,
        "fetched_bytes": shard.fetched_bytes,
        "in_flight_bytes": shard.in_flight_bytes,
        "memory_bytes": shard.memory_bytes,
        "memory_bytes_max": shard.memory_bytes_max,
        "append_p50_us": shard.append_p50_us,
        "append_p99_us": shard.append_p99_us,
        "append_p999_us": shard.append_p999_us,
        "append_max_us": shard.append_max_us,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uptime_shows_two_units() {
        let cases = [
            (999, "0s"),
            (12_000, "12s"),
            (125_000, "2m 5s"),
            (7_500_000, "2h 5m"),
            (273_600_000, "3d 4h"),
        ];
        for (ms, text) in cases {
            assert_eq!(uptime(ms), text);
        }
    }

    #[test]
    fn the_sum_of_shards_adds_counters_and_keeps_the_worst_percentile() {
        let one = ShardStats { requests: 3, append_p99_us: 10, ..ShardStats::default() };
        let two = ShardStats { requests: 4, append_p99_us: 7, ..ShardStats::default() };
        let sum = [one, two].iter().fold(ShardStats::default(), add);
        assert_eq!((sum.requests, sum.append_p99_us), (7, 10));
    }
}
