//! `pyralog quickstart --cluster`: runs three nodes and kills one of them while records are written.
//!
//! The killed node is the leader of the partition that is being written. After the node restarts, it catches up on the
//! records that it missed. It then becomes the leader of every partition, so that the final read verifies the data on
//! this node.

use std::path::Path;
use std::time::Duration;

use hdrhistogram::Histogram;
use pyralog_client::blocking::Client;
use pyralog_client::{LogConfig, LogReplicas};
use pyralog_formats::quantity::{counted, duration_human, seconds_human};
use pyralog_text::exit::Failure;
use serde_json::{Value, json};

use super::nodes::{NODES, Nodes};
use super::report::{TourResults, pass_json, program};
use super::stream::{PassStats, SINGLE_RECORDS_MIN, Stream};
use super::{LOG, SEGMENT_BYTES, SINGLE, TourProgress};
use crate::args::QuickstartArgs;
use crate::connect::explain;
use crate::output::{Output, TextStyle};
use crate::stopwatch::{Stopwatch, pause};

/// The interval between polls of the replicas' progress, and the maximum time for a restarted node to catch up.
const REPLICA_POLL_INTERVAL: Duration = Duration::from_millis(20);
const CATCH_UP_TIME_MAX: Duration = Duration::from_mins(2);

/// The results of the cluster tour.
#[derive(Debug)]
pub(super) struct Report {
    ingest: PassStats,
    read: PassStats,
    /// Latencies of single records from send to acknowledgement, in nanoseconds. The maximum belongs to the record that
    /// was affected by the kill.
    single_latencies: Histogram<u64>,
    /// The time from the restart of the killed node until it had caught up.
    returned: Duration,
}

/// Runs the cluster demonstration in `folder`, which the caller creates and removes.
pub(super) fn tour(
    show: &TourProgress,
    args: &QuickstartArgs,
    folder: &Path,
) -> Result<Report, Failure> {
    let watch = Stopwatch::start();
    let mut nodes = Nodes::start(folder, args.shards)?;
    let client = nodes.connect()?;
    let config = LogConfig {
        partitions: args.partitions,
        durability: args.durability.into(),
        segment_bytes: SEGMENT_BYTES,
        ..LogConfig::default()
    };
    for (log, partitions) in [(LOG, args.partitions), (SINGLE, 1)] {
        let config = LogConfig { partitions, ..config };
        client.create_log(log, config).map_err(|error| explain(&error))?;
        let replicas = client.set_replicas(log, u32::from(NODES), 0);
        replicas.map_err(|error| explain(&error))?;
    }
    let ready = seconds_human(watch.elapsed());
    show.step(
        "cluster",
        &format!("{NODES} nodes, each with a replica of every partition, ready in {ready}"),
    )?;

    let mut stream = Stream::new(args);
    let ingest = stream.ingest(show, &client)?;
    show.step("ingest", &ingest.summary())?;

    let leader = replicas(&client, SINGLE)?.partitions[0].leader;
    let leader = leader.ok_or_else(|| Failure::failed("the partition has no leader"))?;
    let killed = nodes.find(leader)?;
    let single_latencies = stream.one_at_a_time(show, &client, |sent| {
        if sent == SINGLE_RECORDS_MIN / 2 {
            nodes.kill(killed);
        }
    })?;
    let (name, paused) = (nodes.name(killed).to_owned(), longest(&single_latencies));
    show.step(
        "kill -9",
        &format!("{name} was killed: writes paused for {}", duration_human(paused)),
    )?;

    let watch = Stopwatch::start();
    nodes.start_node(killed)?;
    let ends = [(LOG, stream.digests().to_vec()), (SINGLE, vec![stream.single()])];
    for (log, digests) in &ends {
        let ends: Vec<u64> = digests.iter().map(super::Digest::records).collect();
        let has_all = |replicas: &LogReplicas| {
            let partitions = replicas.partitions.iter().zip(&ends);
            partitions.clone().all(|(partition, end)| {
                partition.replicas.iter().all(|replica| replica.end.get() >= *end)
            })
        };
        wait(show, &client, log, has_all)?;
    }
    let returned = watch.elapsed();
    show.step("return", &format!("{name} restarted and caught up in {}", seconds_human(returned)))?;

    for (log, digests) in &ends {
        for partition in (0..).take(digests.len()) {
            client.move_leader(log, partition, Some(leader)).map_err(|error| explain(&error))?;
        }
        wait(show, &client, log, |replicas| {
            replicas.partitions.iter().all(|partition| partition.leader == Some(leader))
        })?;
    }
    let read = super::read_and_verify(show, &client, "read back", &stream)?;
    Ok(Report { ingest, read, single_latencies, returned })
}

fn replicas(client: &Client, log: &str) -> Result<LogReplicas, Failure> {
    client.list_replicas(log).map_err(|error| explain(&error))
}

/// Waits until the replicas of `log` satisfy `are_so`.
fn wait(
    show: &TourProgress,
    client: &Client,
    log: &str,
    are_so: impl Fn(&LogReplicas) -> bool,
) -> Result<(), Failure> {
    let watch = Stopwatch::start();
    while !are_so(&replicas(client, log)?) {
        show.check()?;
        if watch.elapsed() > CATCH_UP_TIME_MAX {
            return Err(Failure::failed(format!(
                "the restarted node has not caught up after {}",
                seconds_human(CATCH_UP_TIME_MAX)
            )));
        }
        pause(REPLICA_POLL_INTERVAL);
    }
    Ok(())
}

fn longest(times: &Histogram<u64>) -> Duration {
    Duration::from_nanos(times.max())
}

impl TourResults for Report {
    fn json(&self) -> Value {
        json!({
            "verified": true,
            "nodes": NODES,
            "ingest": pass_json(&self.ingest),
            "read": pass_json(&self.read),
            "one_at_a_time": self.single_latencies.len(),
            "ack_p50_us": Duration::from_nanos(self.single_latencies.value_at_quantile(0.5)).as_secs_f64() * 1e6,
            "pause_ms": longest(&self.single_latencies).as_secs_f64() * 1e3,
            "return_seconds": self.returned.as_secs_f64(),
        })
    }

    fn print(&self, output: Output) -> Result<(), Failure> {
        output.line(&format!(
            "\n{}  {}, plus {} written one at a time during the failover: count, order\n          \
             and content match when read from the node that was killed",
            output.paint(TextStyle::Good, "verified"),
            counted(self.read.records, "record"),
            self.single_latencies.len(),
        ))
    }

    fn next_steps(&self, output: Output) -> Result<(), Failure> {
        let command = format!("{} cluster init --data-dir DIR", program());
        output.line(&format!("\n{}", output.paint(TextStyle::Strong, "Next")))?;
        output.line(&format!(
            "  {}  creates your own cluster and prints the command to add nodes",
            output.paint(TextStyle::Code, &command)
        ))
    }
}
