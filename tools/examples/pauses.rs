//! Measures how long writes pause when a partition's leader transfers leadership, is killed, or is suspended. Also
//! measures how long 1000 partitions take to accept writes again after their leader is killed.
//!
//! It runs three nodes on this host, and a producer that writes one record at a time: `cargo run --release -p pyralog
//! --example pauses -- target/release/pyralog 100`. A count of 0 runs only the test with many partitions.
//!
//! The servers' log output shows the steps of a pause: another node detects the failure, the replicas' Raft group
//! elects a leader, and that leader seals the epoch and appoints the partition's next leader. The rest of the pause is
//! spent writing the first record.

#![expect(
    clippy::disallowed_methods,
    reason = "a benchmark that uses real time and its own threads"
)]

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{BufRead, BufReader, Write, stdout};
use std::path::PathBuf;
use std::process::{Child, ChildStderr, Command, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use pyralog_client::blocking::{Client, Producer};
use pyralog_client::{
    ClientConfig, ClusterMember, KeyPartitioner, LogConfig, MemberHealth, ProducerConfig, Record,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

const LOG: &str = "a";
const ANY: &str = "127.0.0.1:0";
/// The maximum time spent repeating each kind of fault.
const TIME_MAX: Duration = Duration::from_mins(15);
/// The number of records that must be acknowledged after a fault. The longest wait for one of these acknowledgements
/// counts as the pause.
const RECORDS_AFTER: u64 = 10;
/// The delay between the end of a fault and the next one, in addition to the time for all nodes to catch up.
const FAULT_INTERVAL: Duration = Duration::from_secs(1);
/// The delay between an acknowledgement and the next record.
const RECORD_DELAY: Duration = Duration::from_millis(1);

/// The partition count of each large log. There are as many large logs as nodes, so each node leads about this many
/// partitions.
const PARTITIONS: u32 = 1000;
const MANY_LOGS: [&str; 3] = ["many-0", "many-1", "many-2"];
/// The delay between writing to all partitions and injecting the fault. It gives the coordinators time to balance the
/// partitions' leaders.
const BALANCE_DELAY: Duration = Duration::from_secs(10);
/// The number of times that a node leading many partitions is killed.
const TIMES_MANY: usize = 5;

type Outcome<T> = Result<T, Box<dyn Error>>;

struct Node {
    program: String,
    data: PathBuf,
    id: u64,
    /// The node's listen addresses for clients and for other nodes.
    addresses: [String; 2],
    process: Child,
}

impl Node {
    fn start(
        program: &str,
        data: PathBuf,
        [clients, nodes]: [String; 2],
        steps: &'static FailoverSteps,
    ) -> Outcome<Self> {
        let mut process = Command::new(program)
            .args(["serve", "--json", "--listen", &clients, "--http", "off", "--shards", "1"])
            .args(["--set", &format!("cluster.listen={nodes}"), "--set", "server.pin=false"])
            .args(["--set", "server.spin=0s", "--log-format", "json", "--data-dir"])
            .arg(&data)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let log = process.stderr.take().ok_or("the server's stderr is not piped")?;
        thread::spawn(move || steps.follow(log));
        let mut line = String::new();
        BufReader::new(process.stdout.take().ok_or("the server's stdout is not piped")?)
            .read_line(&mut line)?;
        let ready: Value = serde_json::from_str(&line)?;
        let id = ready["node"].as_u64().ok_or("the server reported no node id")?;
        let clients =
            ready["listen"].as_str().ok_or("the server reported no listen address")?.to_owned();
        Ok(Self { program: program.to_owned(), data, id, addresses: [clients, nodes], process })
    }

    fn start_again(&mut self, steps: &'static FailoverSteps) -> Outcome<()> {
        *self = Self::start(&self.program, self.data.clone(), self.addresses.clone(), steps)?;
        Ok(())
    }

    fn kill(&mut self) -> Outcome<()> {
        self.process.kill()?;
        self.process.wait()?;
        Ok(())
    }

    fn signal(&self, signal: Signal) -> Outcome<()> {
        Ok(kill_process(Pid::from_child(&self.process), signal)?)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill().ok(); // Fails if the process has already ended.
    }
}

/// The times at which the servers last logged each failover step, in microseconds since the first call of
/// `FailoverSteps::now`.
#[derive(Default)]
struct FailoverSteps {
    /// The time at which a node detected that another is unresponsive.
    noticed: AtomicU64,
    /// The time at which the replicas' Raft group elected a leader.
    elected: AtomicU64,
    /// The time at which partitions got a new leader.
    led: AtomicU64,
    /// The number of partitions that got a new leader.
    partitions: AtomicU64,
}

impl FailoverSteps {
    /// Resets the state for a new failover, and returns the current time.
    fn begin(&self) -> u64 {
        self.noticed.store(0, Ordering::Release);
        self.partitions.store(0, Ordering::Release);
        Self::now()
    }

    fn now() -> u64 {
        static BEGUN: LazyLock<Instant> = LazyLock::new(Instant::now);
        BEGUN.elapsed().as_micros().try_into().expect("the elapsed microseconds fit in 64 bits")
    }

    /// Reads a server's log output until it ends, and records the failover steps.
    fn follow(&self, log: ChildStderr) {
        for line in BufReader::new(log).lines().map_while(Result::ok) {
            let line: Value = serde_json::from_str(&line).unwrap_or_default();
            let fields = &line["fields"];
            let step = match fields["message"].as_str() {
                Some("the health of another node has changed") if fields["health"] == "Silent" => {
                    &self.noticed
                }
                Some("the health of another node has changed") if fields["health"] == "Gone" => {
                    &self.noticed
                }
                Some("chooses the leaders of partitions") => &self.elected,
                Some("partitions have new leaders") => &self.led,
                _ => continue,
            };
            if std::ptr::eq(step, &raw const self.led) {
                let partitions = fields["partitions"].as_u64().unwrap_or_default();
                self.partitions.fetch_add(partitions, Ordering::AcqRel);
            }
            let is_first = step.load(Ordering::Acquire) == 0;
            if is_first || !std::ptr::eq(step, &raw const self.noticed) {
                step.store(Self::now(), Ordering::Release);
            }
        }
    }

    /// Returns the duration of each step of a failover that began at `start`. A skipped step has a duration of zero.
    fn since(&self, start: u64) -> [u64; 3] {
        let mut before = start;
        [&self.noticed, &self.elected, &self.led].map(|step| {
            let at = step.load(Ordering::Acquire).max(before);
            at - std::mem::replace(&mut before, at)
        })
    }
}

/// The producer's measurements.
#[derive(Default)]
struct ProducerMeasurements {
    records: AtomicU64,
    longest_us: AtomicU64,
}

fn write(client: &Client, seen: &ProducerMeasurements) -> Outcome<()> {
    let config = ProducerConfig { linger: Duration::ZERO, ..ProducerConfig::default() };
    let mut producer = client.producer(LOG, config)?;
    loop {
        let sent = Instant::now();
        producer.send_detached(Record::keyed(b"key", b"a record"))?;
        producer.flush()?;
        let took = u64::try_from(sent.elapsed().as_micros())?;
        seen.longest_us.fetch_max(took, Ordering::Relaxed);
        seen.records.fetch_add(1, Ordering::Release);
        thread::sleep(RECORD_DELAY);
    }
}

/// Waits until all nodes are voters and have all records written so far. Returns the id of the leader.
fn settle(client: &Client) -> u64 {
    let mut due = None;
    let is_well = |it: &ClusterMember| it.is_voter && it.health == MemberHealth::Alive;
    loop {
        if let Ok(cluster) = client.describe_cluster()
            && cluster.members.iter().all(is_well)
            && let Ok(replicas) = client.list_replicas(LOG)
            && let Some(partition) = replicas.partitions.first()
        {
            let ends = || partition.replicas.iter().map(|replica| replica.end);
            let due = *due.get_or_insert(ends().max());
            if let (3, true, Some(leader)) = (ends().count(), ends().min() >= due, partition.leader)
            {
                return leader;
            }
        }
        thread::sleep(Duration::from_millis(10));
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    HandsOver,
    IsKilled,
    IsHalted,
}

/// Injects a fault into the leader. Returns the longest wait of a record, and the duration of each failover step.
fn pause(
    fault: Fault,
    nodes: &mut [Node],
    client: &Client,
    seen: &ProducerMeasurements,
    steps: &'static FailoverSteps,
) -> Outcome<[u64; 4]> {
    thread::sleep(FAULT_INTERVAL);
    let leader = settle(client);
    let node = nodes.iter_mut().find(|node| node.id == leader).ok_or("no such node")?;
    seen.longest_us.store(0, Ordering::Relaxed);
    let start = steps.begin();
    match fault {
        Fault::HandsOver => drop(client.move_leader(LOG, 0, None)?),
        Fault::IsKilled => node.kill()?,
        Fault::IsHalted => node.signal(Signal::STOP)?,
    }
    // The record in flight may have been acknowledged before the fault.
    let before = seen.records.load(Ordering::Acquire);
    while seen.records.load(Ordering::Acquire) < before + RECORDS_AFTER {
        thread::sleep(RECORD_DELAY);
    }
    let longest = seen.longest_us.load(Ordering::Relaxed);
    let [noticed, elected, led] = steps.since(start);
    match fault {
        Fault::HandsOver => {}
        Fault::IsKilled => node.start_again(steps)?,
        Fault::IsHalted => node.signal(Signal::CONT)?,
    }
    Ok([longest, noticed, elected, led])
}

/// Kills a node and prints the number of partitions that it led. A node leads a third of the large logs' partitions, or
/// more if it has taken over partitions from other nodes. Returns the time until every partition has accepted another
/// record, and the duration of each failover step.
fn pause_many(
    nodes: &mut [Node],
    client: &Client,
    keys: &[String],
    steps: &'static FailoverSteps,
) -> Outcome<[u64; 4]> {
    let write = || -> Outcome<()> {
        let config = ProducerConfig { linger: Duration::ZERO, ..ProducerConfig::default() };
        let producers = MANY_LOGS.map(|log| client.producer(log, config.clone()));
        let mut producers = producers.into_iter().collect::<Result<Vec<_>, _>>()?;
        for producer in &mut producers {
            for key in keys {
                producer.send_detached(Record::keyed(key.as_bytes(), b"a record"))?;
            }
        }
        Ok(producers.iter_mut().try_for_each(Producer::flush)?)
    };
    write()?;
    thread::sleep(BALANCE_DELAY);
    let start = steps.begin();
    nodes[0].kill()?;
    write()?;
    let took = FailoverSteps::now() - start;
    let [noticed, elected, led] = steps.since(start);
    let (partitions, pause) =
        (steps.partitions.load(Ordering::Acquire), Duration::from_micros(took));
    writeln!(stdout(), "{partitions} partitions got a new leader: {pause:?}")?;
    nodes[0].start_again(steps)?;
    nodes.rotate_left(1);
    Ok([took, noticed, elected, led])
}

fn key_of_each_partition() -> Vec<String> {
    let mut keys = BTreeMap::new();
    for key in (0_u64..).map(|number| number.to_string()) {
        keys.insert(KeyPartitioner::default().partition_of(key.as_bytes(), PARTITIONS), key);
        if keys.len() == PARTITIONS as usize {
            break;
        }
    }
    keys.into_values().collect()
}

fn report(what: &str, mut pauses: Vec<[u64; 4]>) -> Outcome<()> {
    if pauses.is_empty() {
        return Ok(());
    }
    let at = |step: usize| {
        pauses.sort_unstable_by_key(|pause| pause[step]);
        let [median, high] = [50, 99].map(|percent| pauses[(pauses.len() - 1) * percent / 100]);
        format!("{:?} {:?}", Duration::from_micros(median[step]), Duration::from_micros(high[step]))
    };
    let [whole, noticed, elected, led] = [0, 1, 2, 3].map(at);
    let text = format!("noticed {noticed}, elected {elected}, sealed {led}");
    writeln!(stdout(), "{what}: median and p99 {whole}; {text}; {} times", pauses.len())?;
    Ok(())
}

fn main() -> Outcome<()> {
    let mut arguments = std::env::args().skip(1);
    let (Some(program), Some(times)) = (arguments.next(), arguments.next()) else {
        return Err("usage: pauses PROGRAM TIMES".into());
    };
    let (times, place) = (times.parse::<usize>()?, tempfile::tempdir()?);
    let steps: &FailoverSteps = Box::leak(Box::default());
    let (mut nodes, mut token) = (Vec::<Node>::new(), String::new());
    for name in ["0", "1", "2"] {
        let data = place.path().join(name);
        let mut command = Command::new(&program);
        match nodes.first() {
            None => command.args(["cluster", "init"]),
            Some(node) => {
                command.args(["cluster", "join", "--server", &node.addresses[0], "--token", &token])
            }
        };
        let made = command.args(["--json", "--data-dir"]).arg(&data).output()?;
        let made: Value = serde_json::from_slice(&made.stdout)?;
        token = made["token"].as_str().map_or(token, str::to_owned);
        nodes.push(Node::start(&program, data, [ANY, ANY].map(str::to_owned), steps)?);
    }
    let client = Client::connect(nodes.iter().map(|it| &it.addresses[0]), ClientConfig::default())?;
    for member in client.describe_cluster()?.members {
        let node =
            nodes.iter_mut().find(|node| node.id == member.node.node).ok_or("no such node")?;
        node.addresses[1] = member.node.address;
    }
    client.create_log(LOG, LogConfig { partitions: 1, ..LogConfig::default() })?;

    let seen: &ProducerMeasurements = Box::leak(Box::default());
    let writer = client.clone();
    thread::spawn(move || write(&writer, seen).expect("every record is written"));
    for fault in [Fault::HandsOver, Fault::IsKilled, Fault::IsHalted] {
        let (begun, mut pauses) = (Instant::now(), Vec::new());
        while pauses.len() < times && begun.elapsed() < TIME_MAX {
            pauses.push(pause(fault, &mut nodes, &client, seen, steps)?);
        }
        report(&format!("{fault:?}"), pauses)?;
    }
    for log in MANY_LOGS {
        let config = LogConfig { partitions: PARTITIONS, ..LogConfig::default() };
        // The request may time out even though the log is created.
        while client.create_log(log, config).is_err() && client.list_replicas(log).is_err() {
            thread::sleep(FAULT_INTERVAL);
        }
    }
    let keys = key_of_each_partition();
    let pauses = (0..TIMES_MANY).map(|_| pause_many(&mut nodes, &client, &keys, steps));
    report("IsKilled, 1000 partitions or more", pauses.collect::<Outcome<_>>()?)
}
