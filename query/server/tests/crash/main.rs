//! Kills the log server and the program for queries at any moment, and asks whether a materialized view is still its query.
//!
//! The binary is both the test and the log server: `serve <directory>` runs until it is killed. Records arrive all the time. What happens
//! is drawn from a fixed seed; a moment is a number of records that were acknowledged since.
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

/// Records that are acknowledged at a time.
const STEP: u64 = 1000;

/// So often, then no more come until the process is killed.
const STEPS: u64 = 20;

const QUERY: &str =
    "SELECT n % 10 AS k, count(*) AS c, sum(n) AS s, count(DISTINCT word) AS d FROM a GROUP BY 1";

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    match arguments.get(1).map(String::as_str) {
        Some("serve") => serve(Path::new(&arguments[2])),
        Some("append") => append(&arguments[2]),
        _ => a_view_is_its_query_after_a_kill_at_any_moment(),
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

/// Appends records until killed; says so of every few that are acknowledged.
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

/// A process that does not outlive the test, and what it prints.
struct Process {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Drop for Process {
    /// SIGKILL.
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

    /// This binary in another role.
    fn this(role: &str, argument: impl AsRef<OsStr>) -> Self {
        Self::start(Command::new(std::env::current_exe().unwrap()).arg(role).arg(argument))
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        assert!(self.output.read_line(&mut line).unwrap() > 0, "the process has ended");
        line.trim().to_owned()
    }
}

/// The program for queries, which keeps what it makes in `folder`.
fn query(folder: &Path, server: &str, sql: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_pyralog-query"));
    command.args([sql, "--server", server, "--format", "csv"]).env_clear();
    command.env("XDG_CACHE_HOME", folder).stdin(Stdio::null());
    command
}

fn ask(folder: &Path, server: &str, sql: &str) -> String {
    let output = query(folder, server, sql).output().unwrap();
    assert!(output.status.success(), "{sql}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn a_view_is_its_query_after_a_kill_at_any_moment() {
    let folder = tempfile::tempdir().unwrap();
    let (folder, data) = (folder.path(), folder.path().join("data"));
    let mut server = Process::this("serve", &data);
    let mut address = server.line();
    Process::this("append", &address).line();
    ask(folder, &address, &format!("CREATE MATERIALIZED VIEW v AS {QUERY}"));
    let mut seed = 11_u64;
    let mut throw = |sides: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) % sides
    };
    for round in 0..ROUNDS {
        let mut appending = Process::this("append", &address);
        let wait = |appending: &mut Process, steps| (0..steps).for_each(|_| drop(appending.line()));
        wait(&mut appending, 1 + throw(STEPS / 2));
        let refreshing =
            Process::start(&mut query(folder, &address, "REFRESH MATERIALIZED VIEW v"));
        wait(&mut appending, throw(STEPS / 2));
        if throw(2) == 0 {
            drop(server);
            server = Process::this("serve", &data);
            address = server.line();
            appending = Process::this("append", &address);
            wait(&mut appending, throw(3));
        }
        drop(refreshing);
        // Records go on to arrive; a statement reads the log as of one moment.
        let differences = format!(
            "(SELECT * FROM v EXCEPT ALL ({QUERY})) UNION ALL (({QUERY}) EXCEPT ALL SELECT * FROM v)"
        );
        assert_eq!(ask(folder, &address, &differences), "k,c,s,d\n", "round {round}");
    }
    let plan = ask(folder, &address, "EXPLAIN SELECT * FROM v");
    assert!(plan.contains("States: records=") && !plan.contains("records=0,"), "{plan}");
    println!("a view was its query after {ROUNDS} kills");
}
