//! Renders the metrics as `OpenMetrics` text, under their canonical names.
//!
//! `prometheus-client` writes the format. Each scrape builds a new registry around a snapshot, because the values are
//! stored on the cores and not in shared atomics.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use hdrhistogram::Histogram;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeGaugeValue, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::{Registry, Unit};
use pyralog_log::durability::Durability;
use pyralog_log::partition_file::TierUsage;
use pyralog_log::tier::TierStats;
use pyralog_wire::message::SpaceStats;
use pyralog_wire::{ErrorCode, Kind};

use super::{Counter, Histograms, NodeSnapshot, PartitionSnapshot, ShardSnapshot};
use crate::limits::LABELLED_PARTITIONS_MAX;

/// The upper bounds of the latency buckets, in microseconds: 1, 2 and 5 per decade from 10 us to one minute.
const LATENCY_BOUNDS_US: [u64; 21] = [
    10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000,
    500_000, 1_000_000, 2_000_000, 5_000_000, 10_000_000, 30_000_000, 60_000_000,
];
/// The upper bounds of the buckets for record counts.
const RECORD_BOUNDS: [u64; 7] = [1, 10, 100, 1_000, 10_000, 100_000, 1_000_000];

/// Renders the complete response body of `/metrics`.
///
/// # Panics
/// Never panics, because writing into a `String` cannot fail.
#[must_use]
pub fn render(snapshot: NodeSnapshot) -> String {
    let mut registry = Registry::with_prefix("pyralog");
    registry.register_collector(Box::new(Scrape(snapshot)));
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry)
        .expect("writing into a String cannot fail");
    text
}

#[derive(Debug)]
struct Scrape(NodeSnapshot);

type Encoded = Result<(), fmt::Error>;
/// The name and the help text of a metric, and the function that reads its value.
type Series<T, V = u64> = (&'static str, &'static str, fn(&T) -> V);

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Encoded {
        let snapshot = &self.0;
        encode_build(&mut encoder, snapshot)?;
        for counter in Counter::ALL {
            encoder
                .encode_descriptor(counter.metric(), counter.help(), None, MetricType::Counter)?
                .encode_counter::<NoLabelSet, u64, f64>(&snapshot.total(*counter), None)?;
        }
        encode_failures(&mut encoder, snapshot)?;
        encode_histograms(&mut encoder, &snapshot.histograms())?;
        encode_gauges(&mut encoder, snapshot)?;
        encode_sums(&mut encoder, snapshot)?;
        encode_sequencers(&mut encoder, snapshot)?;
        encode_tier(&mut encoder, snapshot)?;
        encode_cluster(&mut encoder, snapshot)?;
        encode_groups(&mut encoder, snapshot)?;
        encode_spaces(&mut encoder, snapshot)?;
        encode_partitions(&mut encoder, snapshot)
    }
}

fn encode_build(encoder: &mut DescriptorEncoder, snapshot: &NodeSnapshot) -> Encoded {
    let labels = [
        ("version", env!("CARGO_PKG_VERSION").to_string()),
        ("node", snapshot.node.clone()),
        ("node_id", snapshot.node_id.to_string()),
    ];
    // This is a gauge that is always 1, because the older text format has no `info` type.
    let help = "The version of the running build, and the name and id of the node";
    encoder
        .encode_descriptor("build_info", help, None, MetricType::Gauge)?
        .encode_family(&labels.as_slice())?
        .encode_gauge::<u64>(&1)?;
    if let Some(expires) = snapshot.certificate_expires {
        let help = "Expiry time of the server's TLS certificate, in seconds since 1970";
        gauge(encoder, "tls_certificate_expiry_seconds", help, expires)?;
    }
    gauge(encoder, "uptime_seconds", "Seconds since the server started", snapshot.uptime_seconds)
}

fn encode_failures(encoder: &mut DescriptorEncoder, snapshot: &NodeSnapshot) -> Encoded {
    let help = "Requests rejected or failed, by api and error";
    let mut metric =
        encoder.encode_descriptor("request_failures", help, None, MetricType::Counter)?;
    for ((kind, code), count) in snapshot.failures() {
        let api = Kind::from_number(kind).map_or("Connection", Kind::name);
        let code = ErrorCode::from_number(code).map_or("Unknown", ErrorCode::name);
        metric
            .encode_family(&[("api", api), ("code", code)])?
            .encode_counter::<NoLabelSet, u64, f64>(&count, None)?;
    }
    Ok(())
}

fn encode_histograms(encoder: &mut DescriptorEncoder, all: &Histograms) -> Encoded {
    let seconds = Unit::Seconds;
    let unit = Some(&seconds);
    let help = "Time from the arrival of an append to its acknowledgement, by requested durability";
    let mut metric =
        encoder.encode_descriptor("write_latency", help, unit, MetricType::Histogram)?;
    for (level, histogram) in Durability::ALL.iter().zip(&all.write_latency_us) {
        let labels = [("durability", level.name())];
        encode_latency(metric.encode_family(&labels)?, histogram)?;
    }
    let help = "Time from the start of a fetch to its response, excluding the wait for new records";
    let metric = encoder.encode_descriptor("read_latency", help, unit, MetricType::Histogram)?;
    encode_latency(metric, &all.read_latency_us)?;
    let help =
        "Time from the arrival of a request to its response, including the wait for new records";
    let mut metric =
        encoder.encode_descriptor("request_duration", help, unit, MetricType::Histogram)?;
    for (kind, histogram) in Kind::ALL.iter().zip(&all.request_us) {
        if !histogram.is_empty() {
            let labels = [("api", kind.name())];
            encode_latency(metric.encode_family(&labels)?, histogram)?;
        }
    }
    let help = "Duration of synced writes to segment files";
    let metric = encoder.encode_descriptor("fsync_duration", help, unit, MetricType::Histogram)?;
    encode_latency(metric, &all.fsync_us)?;
    let help = "Records per acknowledged append";
    let metric = encoder.encode_descriptor("batch_records", help, None, MetricType::Histogram)?;
    encode_histogram(metric, &all.batch_records, &RECORD_BOUNDS, 1.0)
}

fn encode_latency(metric: MetricEncoder, histogram: &Histogram<u64>) -> Encoded {
    encode_histogram(metric, histogram, &LATENCY_BOUNDS_US, 1e6)
}

/// Sorts the recorded values into buckets in one pass. `unit` is the number of recorded units per printed unit. Values
/// are divided by `unit` because multiplying by its inverse would print 0.049999999999999999 instead of 0.05.
fn encode_histogram(
    mut metric: MetricEncoder,
    histogram: &Histogram<u64>,
    bounds: &[u64],
    unit: f64,
) -> Encoded {
    let mut buckets: Vec<(f64, u64)> =
        bounds.iter().map(|bound| (float(*bound) / unit, 0)).collect();
    buckets.push((f64::INFINITY, 0));
    let mut sum = 0.0;
    for step in histogram.iter_recorded() {
        let value = step.value_iterated_to();
        let place = bounds.partition_point(|bound| *bound < value);
        buckets[place].1 += step.count_at_value();
        sum += float(value) * float(step.count_at_value()) / unit;
    }
    metric.encode_histogram::<NoLabelSet>(sum, histogram.len(), &buckets, None)
}

#[expect(
    clippy::cast_precision_loss,
    reason = "a histogram is only accurate to one percent anyway"
)]
fn float(value: u64) -> f64 {
    value as f64
}

fn gauge(encoder: &mut DescriptorEncoder, name: &str, help: &str, value: u64) -> Encoded {
    encoder.encode_descriptor(name, help, None, MetricType::Gauge)?.encode_gauge::<u64>(&value)
}

/// Encodes gauges that have one value per core.
fn shard_gauges<V: EncodeGaugeValue>(
    encoder: &mut DescriptorEncoder,
    snapshot: &NodeSnapshot,
    unit: Option<&Unit>,
    gauges: &[Series<ShardSnapshot, V>],
) -> Encoded {
    for (name, help, read) in gauges {
        let mut metric = encoder.encode_descriptor(name, help, unit, MetricType::Gauge)?;
        for shard in &snapshot.shards {
            let labels = [("shard", shard.shard.to_string())];
            metric.encode_family(&labels)?.encode_gauge(&read(shard))?;
        }
    }
    Ok(())
}

/// Encodes counters that have one value, the sum over `parts`.
fn totals<T>(encoder: &mut DescriptorEncoder, parts: &[&T], counters: &[Series<T>]) -> Encoded {
    for (name, help, read) in counters {
        let total = parts.iter().map(|part| read(part)).sum();
        encoder
            .encode_descriptor(name, help, None, MetricType::Counter)?
            .encode_counter::<NoLabelSet, u64, f64>(&total, None)?;
    }
    Ok(())
}

fn encode_gauges(encoder: &mut DescriptorEncoder, snapshot: &NodeSnapshot) -> Encoded {
    let gauges: [Series<ShardSnapshot>; 9] = [
        (
            "partitions_without_space",
            "Partitions that temporarily reject appends because the disk is full or a process limit is reached",
            |shard| {
                shard.partitions.iter().filter(|partition| partition.starved.is_some()).count()
                    as u64
            },
        ),
        ("connections", "Open connections", |shard| shard.connections),
        ("in_flight_bytes", "Bytes of requests in flight", |shard| shard.in_flight_bytes),
        ("unwritten_bytes", "Bytes waiting to be written", |shard| shard.unwritten_bytes),
        (
            "unwritten_bytes_max",
            "Limit on unwritten bytes, above which appends with memory durability wait for the \
             disk",
            |shard| shard.unwritten_bytes_max,
        ),
        ("fetched_bytes", "Bytes of responses waiting for clients to read them", |shard| {
            shard.fetched_bytes
        }),
        ("memory_used_bytes", "Bytes of buffers in use", |shard| shard.memory_used_bytes),
        ("memory_limit_bytes", "Limit on the bytes of buffers", |shard| shard.memory_limit_bytes),
        ("leader_partitions", "Partitions on this core", |shard| shard.partitions.len() as u64),
    ];
    shard_gauges(encoder, snapshot, None, &gauges)?;
    let logs = snapshot.shards.first().map_or(0, |shard| shard.logs);
    gauge(encoder, "logs", "Logs in the catalog", logs)
}

fn encode_sums(encoder: &mut DescriptorEncoder, snapshot: &NodeSnapshot) -> Encoded {
    let partitions = snapshot.partitions();
    let sum = |read: fn(&PartitionSnapshot) -> u64| partitions.iter().map(|p| read(p)).sum();
    let help = "Bytes of stored records, by storage tier";
    let mut metric = encoder.encode_descriptor("storage_bytes", help, None, MetricType::Gauge)?;
    metric.encode_family(&[("tier", "local")])?.encode_gauge::<u64>(&sum(|p| p.bytes))?;
    metric.encode_family(&[("tier", "store")])?.encode_gauge::<u64>(&sum(|p| p.tier.bytes))?;
    let help = "Segments of all partitions";
    gauge(encoder, "segments", help, sum(|p| p.segments))?;
    gauge(encoder, "session_count", "Producer sessions tracked", sum(|p| p.sessions))?;
    let failed = sum(|p| u64::from(p.failed.is_some()));
    gauge(encoder, "failed_partitions", "Partitions that reject appends until a restart", failed)?;
    let damaged = sum(|p| p.corrupt_ranges.len() as u64);
    gauge(encoder, "damaged_ranges", "Known corrupt ranges", damaged)?;
    encode_trees(encoder, &partitions)?;
    let help = "Bytes of closed segments written since the last compaction";
    gauge(encoder, "compaction_dirty_bytes", help, sum(|p| p.compaction.dirty_bytes))?;
    let help = "Bytes of closed segments of compacted logs";
    gauge(encoder, "compaction_bytes", help, sum(|p| p.compaction.bytes))?;
    let counters: [Series<PartitionSnapshot>; 8] = [
        (
            "compaction_passes",
            "Compaction passes over a partition; several passes in one run indicate too little \
             memory",
            |p| p.compaction.passes,
        ),
        (
            "compaction_records",
            "Records that compaction removed because a newer record has the same key",
            |p| p.compaction.removed_records,
        ),
        ("compaction_tombstones", "Tombstones that compaction removed", |p| {
            p.compaction.removed_tombstones
        }),
        ("compaction_read_bytes", "Bytes that compaction read", |p| p.compaction.read_bytes),
        ("compaction_written_bytes", "Bytes that compaction wrote", |p| p.compaction.written_bytes),
        ("evictions", "Records evicted from in-memory logs", |p| p.evicted),
        ("retention_records", "Records removed by retention and truncation", |p| p.removed),
        ("retention_bytes", "Bytes of segments removed by retention and truncation", |p| {
            p.removed_bytes
        }),
    ];
    totals(encoder, &partitions, &counters)
}

/// Encodes the lag of the Merkle trees, and the bytes that they hashed from memory and from files.
fn encode_trees(encoder: &mut DescriptorEncoder, partitions: &[&PartitionSnapshot]) -> Encoded {
    let trees = || partitions.iter().filter_map(|partition| partition.tree.as_ref());
    let lag = trees().map(|tree| tree.lag_records).sum();
    gauge(
        encoder,
        "tree_lag_records",
        "Synced records of logs with proofs that are not hashed yet",
        lag,
    )?;
    let help = "Bytes hashed for Merkle trees, by source";
    let mut metric = encoder.encode_descriptor("tree_bytes", help, None, MetricType::Counter)?;
    let memory = trees().map(|tree| tree.memory_bytes).sum::<u64>();
    let file = trees().map(|tree| tree.file_bytes).sum::<u64>();
    for (place, bytes) in [("memory", memory), ("file", file)] {
        metric
            .encode_family(&[("from", place)])?
            .encode_counter::<NoLabelSet, u64, f64>(&bytes, None)?;
    }
    let faults = trees().filter(|tree| tree.fault.is_some()).count() as u64;
    let help = "Partitions whose Merkle tree has stopped growing; alert if above 0";
    gauge(encoder, "tree_faults", help, faults)
}

/// Encodes the traffic to and from the object store, and the upload backlog.
fn encode_tier(encoder: &mut DescriptorEncoder, snapshot: &NodeSnapshot) -> Encoded {
    let counters: [Series<TierStats>; 10] = [
        ("tier_uploads", "Segments uploaded", |tier| tier.uploads),
        ("tier_uploaded_bytes", "Bytes uploaded", |tier| tier.uploaded_bytes),
        ("tier_downloads", "Reads from the object store", |tier| tier.downloads),
        ("tier_downloaded_bytes", "Bytes read from the object store", |tier| tier.downloaded_bytes),
        ("tier_deleted_objects", "Objects deleted", |tier| tier.deleted),
        ("tier_orphans", "Unused objects deleted", |tier| tier.orphans),
        ("tier_errors", "Calls to the object store that failed", |tier| tier.errors),
        (
            "tier_unsound",
            "Responses from the object store whose data differs from what was written",
            |tier| tier.corrupt_reads,
        ),
        ("tier_cache_hits", "Blocks of objects read from memory", |tier| tier.cache_hits),
        ("tier_cache_misses", "Blocks of objects read from the store", |tier| tier.cache_misses),
    ];
    let tiers: Vec<_> = snapshot.shards.iter().map(|shard| &shard.tier).collect();
    totals(encoder, &tiers, &counters)?;
    let cached = tiers.iter().map(|tier| tier.cached_bytes).sum();
    gauge(encoder, "tier_cache_bytes", "Bytes of objects cached in memory", cached)?;
    let partitions = snapshot.partitions();
    let sum = |read: fn(&TierUsage) -> u64| partitions.iter().map(|p| read(&p.tier)).sum();
    let help = "Bytes of closed segments still to be uploaded";
    gauge(encoder, "tier_lag_bytes", help, sum(|tier| tier.waiting_bytes))?;
    gauge(
        encoder,
        "tier_lag_segments",
        "Closed segments still to be uploaded",
        sum(|tier| tier.waiting),
    )?;
    let help = "Closed segments not uploaded because they contain corrupt records";
    gauge(encoder, "tier_held_back_segments", help, sum(|tier| tier.corrupt_segments))?;
    gauge(encoder, "tier_segments", "Segments in the object store", sum(|tier| tier.segments))?;
    let help = "Segments that are only in the object store";
    gauge(encoder, "tier_remote_only_segments", help, sum(|tier| tier.remote_only))
}

/// Encodes the metrics of replicated partitions. A standalone node has none.
fn encode_cluster(encoder: &mut DescriptorEncoder, snapshot: &NodeSnapshot) -> Encoded {
    let shards = || snapshot.shards.iter().filter_map(|shard| shard.cluster.as_ref());
    let Some(first) = shards().next() else { return Ok(()) };
    let help = "Members of the cluster, by whether this node reaches them";
    let mut metric = encoder.encode_descriptor("cluster_nodes", help, None, MetricType::Gauge)?;
    for (reached, nodes) in [("yes", first.nodes_reached), ("no", first.nodes_missing)] {
        metric.encode_family(&[("reached", reached)])?.encode_gauge::<u64>(&nodes)?;
    }
    let help = "Partitions with a replica on this node, by role";
    let mut metric = encoder.encode_descriptor("replicas", help, None, MetricType::Gauge)?;
    let roles = [
        ("leader", shards().map(|it| it.led).sum()),
        ("follower", shards().map(|it| it.followed).sum()),
        ("no_leader", shards().map(|it| it.without_leader).sum()),
    ];
    for (role, partitions) in roles {
        metric.encode_family(&[("role", role)])?.encode_gauge::<u64>(&partitions)?;
    }
    let help = "Partitions that this node leads and whose replicas are moving to other nodes";
    gauge(encoder, "partitions_moving", help, shards().map(|it| it.moving).sum())?;
    let help = "Raft groups of partitions in which this node is a voter or a learner";
    gauge(encoder, "raft_groups", help, shards().map(|it| it.raft_groups).sum())?;
    let help = "Raft groups of partitions that this node leads";
    gauge(encoder, "raft_groups_led", help, shards().map(|it| it.raft_groups_led).sum())?;
    let help = "Raft groups of partitions that wait for an election or a response";
    gauge(encoder, "raft_groups_active", help, shards().map(|it| it.raft_groups_active).sum())?;
    let missing = shards().map(|it| it.missing_records).sum();
    let help = "Records that followers are missing in the partitions that this node leads";
    gauge(encoder, "replicas_missing_records", help, missing)
}

fn encode_sequencers(encoder: &mut DescriptorEncoder, snapshot: &NodeSnapshot) -> Encoded {
    let counters: [Series<ShardSnapshot>; 2] = [
        ("ids_dealt", "Ids issued, including record ids", |shard| shard.ids.issued),
        ("counter_numbers", "Numbers issued by counters", |shard| shard.sequencers.issued),
    ];
    totals(encoder, &snapshot.shards.iter().collect::<Vec<_>>(), &counters)?;
    let gauges: [Series<ShardSnapshot>; 5] = [
        ("counters_owned", "Counters on this core", |shard| shard.sequencers.owned),
        ("counters_open", "Open counters", |shard| shard.sequencers.open),
        (
            "counters_failed",
            "Counters that issue no numbers until an operator intervenes",
            |shard| shard.sequencers.failed.len() as u64,
        ),
        ("ids_slots", "Id slots of this core", |shard| shard.ids.slots),
        ("ids_ahead_ms", "Milliseconds by which ids are ahead of the clock", |shard| {
            shard.ids.ahead_ms
        }),
    ];
    shard_gauges(encoder, snapshot, None, &gauges)?;
    let astray: Series<ShardSnapshot, i64> = (
        "clock_astray_ms",
        "Milliseconds by which the clock differs from the time that ids follow; 0 is normal",
        |shard| shard.ids.clock_skew_ms,
    );
    shard_gauges(encoder, snapshot, None, &[astray])?;
    // Export the two millisecond gauges again in seconds, the unit that the metrics formats require.
    let seconds: [Series<ShardSnapshot, f64>; 2] = [
        ("ids_ahead", "Time by which ids are ahead of the clock", |shard| {
            seconds_of(i64::try_from(shard.ids.ahead_ms).unwrap_or(i64::MAX))
        }),
        (
            "clock_astray",
            "Time by which the clock is ahead of the expected time; 0 while ids follow the clock",
            |shard| seconds_of(shard.ids.clock_skew_ms),
        ),
    ];
    shard_gauges(encoder, snapshot, Some(&Unit::Seconds), &seconds)
}

/// Converts milliseconds to seconds.
fn seconds_of(milliseconds: i64) -> f64 {
    #[expect(clippy::cast_precision_loss, reason = "exact for 285,000 years")]
    let whole = milliseconds as f64;
    whole / 1000.0
}

/// Encodes one series per consumer group and log, unless there are too many.
fn encode_groups(encoder: &mut DescriptorEncoder, snapshot: &NodeSnapshot) -> Encoded {
    if snapshot.lags.is_empty() || snapshot.lags.len() > LABELLED_PARTITIONS_MAX {
        return Ok(());
    }
    let help = "Records that a consumer group has not read in the partitions that this node leads";
    let name = "consumer_group_lag_records";
    let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for lag in &snapshot.lags {
        metric
            .encode_family(&[("group", lag.group.as_str()), ("log", lag.log.as_str())])?
            .encode_gauge::<u64>(&lag.records)?;
    }
    Ok(())
}

/// Encodes the series of each key-value space, for the partitions that this node leads.
fn encode_spaces(encoder: &mut DescriptorEncoder, snapshot: &NodeSnapshot) -> Encoded {
    let mut spaces = BTreeMap::<&str, SpaceStats>::new();
    for (space, stats) in snapshot.shards.iter().flat_map(|shard| &shard.spaces) {
        spaces.entry(space).or_default().merge(stats);
    }
    let names = SpaceStats::default().named().into_iter().filter(|_| !spaces.is_empty());
    for (place, ((name, _), help)) in names.zip(SpaceStats::MEANINGS).enumerate() {
        let grows =
            matches!(name, "commands" | "hits" | "misses" | "evicted_keys" | "expired_keys");
        let is_time = name == "longest_step_us";
        let name = format!("kv_{}", name.replace("_us", "_seconds"));
        let (help, kind) = (
            help.trim().trim_end_matches('.').trim_end_matches(", in microseconds"),
            if grows { MetricType::Counter } else { MetricType::Gauge },
        );
        let mut metric = encoder.encode_descriptor(&name, help, None, kind)?;
        for (space, stats) in &spaces {
            let (labels, number) = ([("space", *space)], stats.named()[place].1);
            let mut series = metric.encode_family(&labels)?;
            if grows {
                series.encode_counter::<NoLabelSet, u64, f64>(&number, None)?;
            } else if is_time {
                series.encode_gauge(&Duration::from_micros(number).as_secs_f64())?;
            } else {
                series.encode_gauge(&number)?;
            }
        }
    }
    Ok(())
}

/// Encodes the series of each partition, unless there are too many partitions for one scrape.
fn encode_partitions(encoder: &mut DescriptorEncoder, snapshot: &NodeSnapshot) -> Encoded {
    let partitions = snapshot.partitions();
    if partitions.len() > LABELLED_PARTITIONS_MAX {
        return Ok(());
    }
    let gauges: [Series<PartitionSnapshot>; 4] = [
        ("partition_low_offset", "Oldest offset", |p| p.low.get()),
        ("partition_high_offset", "Offset after the last committed record", |p| p.high.get()),
        ("partition_bytes", "Bytes of batches", |p| p.bytes),
        ("partition_failed", "Whether the partition has failed and rejects appends", |p| {
            u64::from(p.failed.is_some())
        }),
    ];
    for (name, help, read) in gauges {
        let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for partition in &partitions {
            let number = partition.partition.to_string();
            metric
                .encode_family(&[("log", partition.name.as_str()), ("partition", number.as_str())])?
                .encode_gauge::<u64>(&read(partition))?;
        }
    }
    Ok(())
}
