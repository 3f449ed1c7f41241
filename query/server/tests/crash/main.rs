//! Kills the log server and the query process at random points, and checks that a materialized view still equals its
//! defining query.
//!
//! The binary is both the test and the log server: `serve <directory>` runs until it is killed. Records are appended
//! continuously. The schedule comes from a fixed seed, and measures time in acknowledged records.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::ffi::OsStr;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use pyralog_client::blocking::Client;
use pyralog_client::{ClientConfig, LogConfig, ProducerConfig, Record};
use pyralog_shard::{DataConfig, Server, ServerConfig};

const ROUNDS: u64 = 8;

/// The number of records per flush.
const STEP: u64 = 1000;

/// The number of flushes after which the appending process idles until it is killed.
const STEPS: u64 = 20;

const QUERY: &str =
    "SELECT n % 10 AS k, count(*) AS c, sum(n) AS s, count(DISTINCT word) AS d FROM a GROUP BY 1";

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    match arguments.get(1).map(String::as_str) {
        Some("serve") => serve(Path::new(&arguments[2])),
        Some("append") => append(&arguments[2]),
        _ => a_view_matches_its_query_after_random_kills(),
    }
}

/// Serves until killed; the first line of the output is the address.
fn serve(data: &Path) {
    let mut config = ServerConfig {
        listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
        shards: 1,
        pin: false,
        data: DataConfig::Dir(data.to_owned()),
        http: None,
        ..ServerConfig::default()
    };
    config.memory.io_bytes = 8 << 20;
    let server = Server::start(config).unwrap();
    let mut output = std::io::stdout();
    writeln!(output, "{}", server.addresses().listen).unwrap();
    output.flush().unwrap();
    server.join().unwrap();
}

/// Appends records and prints a line after each acknowledged flush, then idles until killed.
fn append(server: &str) {
    let client = Client::connect([server], ClientConfig::default()).unwrap();
    client.create_or_open_log("a", LogConfig { partitions: 2, ..LogConfig::default() }).unwrap();
    let mut producer = client.producer("a", ProducerConfig::default()).unwrap();
    for n in 0..STEPS * STEP {
        let value = format!("{{\"n\":{n},\"word\":\"w{}\"}}", n % 17);
        let partition = Some(u32::from(n % 3 == 0).into());
        producer.send_detached(Record { partition, ..Record::new(value.as_bytes()) }).unwrap();
        if n % STEP == STEP - 1 {
            producer.flush().unwrap();
            println!("{n}");
        }
    }
    loop {
        std::thread::park();
    }
}

/// A child process and its output. The process is killed when this value is dropped.
struct Process {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Drop for Process {
    /// Kills the process with SIGKILL.
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Process {
    fn start(command: &mut Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        Self { child, output }
    }

    /// Starts this binary in another role.
    fn this(role: &str, argument: impl AsRef<OsStr>) -> Self {
        Self::start(Command::new(std::env::current_exe().unwrap()).arg(role).arg(argument))
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        assert!(self.output.read_line(&mut line).unwrap() > 0, "the process has ended");
        line.trim().to_owned()
    }
}

/// Returns a `pyralog-query` command that uses `folder` as its cache directory.
fn query(folder: &Path, server: &str, sql: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_pyralog-query"));
    command.args([sql, "--server", server, "--format", "csv"]).env_clear();
    command.env("XDG_CACHE_HOME", folder).stdin(Stdio::null());
    command
}

fn run_query(folder: &Path, server: &str, sql: &str) -> String {
    let output = query(folder, server, sql).output().unwrap();
    assert!(output.status.success(), "{sql}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn a_view_matches_its_query_after_random_kills() {
    let folder = tempfile::tempdir().unwrap();
    let (folder, data) = (folder.path(), folder.path().join("data"));
    let mut server = Process::this("serve", &data);
    let mut address = server.line();
    Process::this("append", &address).line();
    run_query(folder, &address, &format!("CREATE MATERIALIZED VIEW v AS {QUERY}"));
    let mut seed = 11_u64;
    let mut below = |sides: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) % sides
    };
    for round in 0..ROUNDS {
        let mut appending = Process::this("append", &address);
        let wait = |appending: &mut Process, steps| (0..steps).for_each(|_| drop(appending.line()));
        wait(&mut appending, 1 + below(STEPS / 2));
        let refreshing =
            Process::start(&mut query(folder, &address, "REFRESH MATERIALIZED VIEW v"));
        wait(&mut appending, below(STEPS / 2));
        if below(2) == 0 {
            drop(server);
            server = Process::this("serve", &data);
            address = server.line();
            appending = Process::this("append", &address);
            wait(&mut appending, below(3));
        }
        drop(refreshing);
        // Records are still being appended, but both sides of one statement read the same snapshot.
        let differences = format!(
            "(SELECT * FROM v EXCEPT ALL ({QUERY})) UNION ALL (({QUERY}) EXCEPT ALL SELECT * FROM v)"
        );
        assert_eq!(run_query(folder, &address, &differences), "k,c,s,d\n", "round {round}");
    }
    let plan = run_query(folder, &address, "EXPLAIN SELECT * FROM v");
    assert!(plan.contains("States: records=") && !plan.contains("records=0,"), "{plan}");
    println!("the view matched its query after {ROUNDS} kills");
}
