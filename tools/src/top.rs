//! `pyralog top`: shows the current rates, latencies and lag of a cluster, and refreshes them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use pyralog_client::blocking::Client;
use pyralog_client::{ClientError, ErrorCode, ShardStats, is_internal};
use pyralog_formats::quantity::{bytes_human, count_human, duration_human};
use pyralog_text::exit::Failure;
use serde::Serialize;
use serde_json::json;

use crate::args::TopArgs;
use crate::connect::{Connected, connect, explain};
use crate::group::lags;
use crate::output::{Output, TextStyle, plain};
use crate::session::Session;
use crate::status::add;
use crate::stopwatch::pause;

/// Moves the cursor to the top left corner, and clears the screen.
const CLEAR: &[u8] = b"\x1b[H\x1b[2J";

/// A node, with its counters at the last refresh.
struct Node {
    /// The id of a cluster member.
    id: Option<u64>,
    name: String,
    addresses: Vec<String>,
    client: Option<Client>,
    last: Option<Sample>,
}

#[derive(Default)]
struct Sample {
    uptime_ms: u64,
    total: ShardStats,
    /// The number of appends and their total latency.
    append_time: [u64; 2],
    problems: Vec<String>,
}

/// The activity of a node between two samples.
#[derive(Debug, Default, PartialEq, Serialize)]
struct NodeActivity {
    records_in_per_second: u64,
    bytes_in_per_second: u64,
    bytes_out_per_second: u64,
    errors_per_second: u64,
    append_mean_us: Option<u64>,
    append_p99_since_start_us: u64,
    connections: u32,
}

#[derive(Serialize)]
struct NodeRow {
    name: String,
    /// `None` unless the node has responded twice in a row without a restart.
    activity: Option<NodeActivity>,
    problems: Vec<String>,
}

#[derive(Default, Serialize)]
struct LogRow {
    name: String,
    records_per_second: u64,
    bytes_per_second: u64,
    bytes: u64,
}

#[derive(Serialize)]
struct GroupRow {
    group: String,
    log: String,
    lag: u64,
}

#[derive(Default, Serialize)]
struct Screen {
    nodes: Vec<NodeRow>,
    logs: Vec<LogRow>,
    groups: Vec<GroupRow>,
    /// The reasons why logs or groups are missing.
    problems: Vec<String>,
}

/// Runs `pyralog top`. Once it has started, it reports failures on the screen and continues.
///
/// # Errors
/// Fails if no server responds at the start.
pub(crate) fn run(session: &Session, args: &TopArgs) -> Result<(), Failure> {
    let (connected, output) = (connect(session, &args.client)?, session.output);
    let mut nodes = find_nodes(&connected).map_err(|error| explain(&error))?;
    refresh(&mut nodes, &connected);
    for _ in 0..args.count.unwrap_or(u64::MAX) {
        pause(Duration::from_secs(args.interval));
        let mut screen = Screen { nodes: refresh(&mut nodes, &connected), ..Screen::default() };
        if let Err(failure) = screen.add_logs_and_groups(&connected.client, args.rows) {
            screen.problems.push(failure.message().to_owned());
        }
        if output.json() { output.document(&json!(screen)) } else { screen.print(output) }?;
    }
    Ok(())
}

fn find_nodes(connected: &Connected) -> Result<Vec<Node>, ClientError> {
    let node = |id, name, addresses| Node { id, name, addresses, client: None, last: None };
    let members = match connected.client.describe_cluster() {
        Err(error) if error.code() == Some(ErrorCode::NotClustered) => {
            return Ok(vec![node(
                None,
                connected.client.server().address,
                connected.servers.clone(),
            )]);
        }
        described => described?.members,
    };
    let nodes = members.into_iter().map(|member| {
        node(
            Some(member.node.node),
            member.node.name.clone(),
            member.node.core_addresses().collect(),
        )
    });
    Ok(nodes.collect())
}

/// Samples all nodes concurrently, so that unresponsive nodes cost only one timeout.
fn refresh(nodes: &mut [Node], connected: &Connected) -> Vec<NodeRow> {
    std::thread::scope(|scope| {
        let rows: Vec<_> =
            nodes.iter_mut().map(|it| scope.spawn(|| it.refresh(connected))).collect();
        rows.into_iter().map(|it| it.join().expect("sampling does not panic")).collect()
    })
}

impl Node {
    fn refresh(&mut self, connected: &Connected) -> NodeRow {
        let (name, before) = (self.name.clone(), self.last.take());
        match self.sample(connected) {
            Ok(now) => {
                let now = self.last.insert(now);
                NodeRow {
                    name,
                    activity: before.and_then(|it| now.since(&it)),
                    problems: now.problems.clone(),
                }
            }
            Err(error) => NodeRow { name, activity: None, problems: vec![error.to_string()] },
        }
    }

    fn sample(&mut self, connected: &Connected) -> Result<Sample, ClientError> {
        let Connected { config, security, .. } = connected;
        let connect =
            || Client::connect_with(self.addresses.clone(), config.clone(), security.clone());
        let client = self.client.take().map_or_else(connect, Ok)?;
        let (stats, health) = (client.stats()?, client.health()?);
        // A client that has lost its node turns to another one.
        if self.id.is_some_and(|id| id != stats.node) {
            return Err(ClientError::Timeout { operation: "Stats", after: config.request_timeout });
        }
        self.client = Some(client);
        let gauge = |name| health.gauges.iter().find(|it| it.name == name).map_or(0, |it| it.value);
        Ok(Sample {
            uptime_ms: stats.uptime_ms,
            total: stats.shards.iter().fold(ShardStats::default(), add),
            append_time: ["appends", "append_time_us"].map(gauge),
            problems: health.problems,
        })
    }
}

impl Sample {
    /// Returns `None` if the counters show that the node has restarted.
    fn since(&self, before: &Self) -> Option<NodeActivity> {
        let elapsed_ms = self.uptime_ms.checked_sub(before.uptime_ms)?;
        let rate = |counter: fn(&ShardStats) -> u64| {
            counter(&self.total)
                .checked_sub(counter(&before.total))?
                .saturating_mul(1000)
                .checked_div(elapsed_ms)
        };
        let [appends, time_us] =
            [0, 1].map(|it| self.append_time[it].saturating_sub(before.append_time[it]));
        Some(NodeActivity {
            records_in_per_second: rate(|it| it.appended_records)?,
            bytes_in_per_second: rate(|it| it.appended_bytes)?,
            bytes_out_per_second: rate(|it| it.fetched_bytes)?,
            errors_per_second: rate(|it| it.refusals)?,
            append_mean_us: time_us.checked_div(appends),
            append_p99_since_start_us: self.total.append_p99_us,
            connections: self.total.connections,
        })
    }
}

impl NodeActivity {
    fn cells(&self) -> [String; 7] {
        let latency =
            |us| if us == 0 { "-".to_owned() } else { duration_human(Duration::from_micros(us)) };
        [
            count_human(self.records_in_per_second),
            bytes_human(self.bytes_in_per_second),
            bytes_human(self.bytes_out_per_second),
            count_human(self.errors_per_second),
            latency(self.append_mean_us.unwrap_or(0)),
            latency(self.append_p99_since_start_us),
            count_human(self.connections.into()),
        ]
    }
}

impl Screen {
    /// Adds up to `rows` of the busiest logs, and of the groups with the highest lag.
    fn add_logs_and_groups(&mut self, client: &Client, rows: usize) -> Result<(), Failure> {
        let mut logs = client.list_logs("").map_err(|error| explain(&error))?;
        logs.retain(|log| !is_internal(&log.name));
        let names: Vec<&str> = logs.iter().map(|log| log.name.as_str()).collect();
        let mut sums: BTreeMap<_, _> = logs
            .iter()
            .map(|log| (log.id, LogRow { name: log.name.clone(), ..LogRow::default() }))
            .collect();
        for usage in client.measure_logs(&names).map_err(|error| explain(&error))? {
            sums.entry(usage.log).and_modify(|sum| {
                sum.records_per_second += usage.records_per_second;
                sum.bytes_per_second += usage.bytes_per_second;
                sum.bytes += usage.bytes;
            });
        }
        self.logs = sums.into_values().collect();
        self.logs.sort_by_key(|it| Reverse((it.bytes_per_second, it.bytes)));
        self.logs.truncate(rows);
        self.groups = lags(client)?.map(|(group, log, lag)| GroupRow { group, log, lag }).collect();
        self.groups.sort_by_key(|it| Reverse(it.lag));
        self.groups.truncate(rows);
        Ok(())
    }

    fn print(&self, output: Output) -> Result<(), Failure> {
        output.bytes(if io::stdout().is_terminal() { CLEAR } else { b"\n" })?;
        let nodes = self.nodes.iter().map(|node| {
            let cells = node
                .activity
                .as_ref()
                .map_or_else(|| ["-"; 7].map(str::to_owned), NodeActivity::cells);
            std::iter::once(node.name.clone()).chain(cells).collect()
        });
        let header = [
            "NODE",
            "RECORDS/S",
            "IN/S",
            "OUT/S",
            "ERRORS/S",
            "ACK MEAN",
            "P99 SINCE START",
            "CONNS",
        ];
        output.table_without(&["CONNS", "P99 SINCE START"], &header, &nodes.collect::<Vec<_>>())?;

        let logs = self.logs.iter().map(|it| {
            vec![
                it.name.clone(),
                count_human(it.records_per_second),
                bytes_human(it.bytes_per_second),
                bytes_human(it.bytes),
            ]
        });
        output.line("")?;
        output.table(&["LOG", "RECORDS/S", "IN/S", "SIZE"], &logs.collect::<Vec<_>>())?;

        let groups = self
            .groups
            .iter()
            .map(|it| vec![it.group.clone(), it.log.clone(), count_human(it.lag)]);
        output.line("")?;
        output.table(&["GROUP", "LOG", "LAG"], &groups.collect::<Vec<_>>())?;

        let of_nodes = self
            .nodes
            .iter()
            .flat_map(|node| node.problems.iter().map(|it| format!("{}: {it}", node.name)));
        of_nodes.chain(self.problems.clone()).try_for_each(|problem| {
            output.line(&format!(
                "{} {}",
                output.paint(TextStyle::Bad, "problem:"),
                plain(&problem)
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(uptime_ms: u64, appended_records: u64, append_time: [u64; 2]) -> Sample {
        let total = ShardStats { appended_records, ..ShardStats::default() };
        Sample { uptime_ms, total, append_time, ..Sample::default() }
    }

    #[test]
    fn rates_and_latency_cover_only_the_interval_and_never_a_restart() {
        let before = sample(5000, 100, [10, 90_000]);
        let expected = NodeActivity {
            records_in_per_second: 25,
            append_mean_us: Some(250),
            ..NodeActivity::default()
        };
        assert_eq!(sample(7000, 150, [14, 91_000]).since(&before), Some(expected));
        assert_eq!(sample(7000, 100, [10, 90_000]).since(&before), Some(NodeActivity::default()));
        assert_eq!(sample(1000, 150, [1, 1]).since(&before), None);
        assert_eq!(sample(7000, 20, [1, 1]).since(&before), None);
    }
}
