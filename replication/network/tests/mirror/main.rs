//! Tests `pyralog network mirror` and `pyralog network crdt` with real servers.

mod following;
#[cfg(feature = "crdt")]
mod multi_writer;
mod promotion;

use pyralog_client::{Client, ClientConfig};
use pyralog_network_testing::shell::Shell;
use pyralog_network_testing::{Running, Server, eventually};
use serde_json::Value;

const PROGRAM: &str = env!("CARGO_BIN_EXE_pyralog-network");

const FAST_CHECKPOINTS: [&str; 2] = ["--set", "integrity.checkpoint_interval=20ms"];

const MASTER_KEYS: [&str; 2] = [
    "--set",
    concat!("encryption.command=", env!("CARGO_MANIFEST_DIR"), "/tests/mirror/master-key"),
];

/// Defines `east` and `west`, which run `pyralog` against a cluster, and `mirror`, which changes `west`.
const FUNCTIONS: &str = r#"east() { pyralog "$@" --server "$EAST"; }
west() { pyralog "$@" --server "$WEST"; }
mirror() { west network mirror "$@"; }
records() { "$1" consume "${@:2}" --format json | sed -E 's/"id":[^,]*,//' | sort; }"#;

/// The clusters `east` and `west`.
struct Sites {
    east: Vec<Server>,
    west: Vec<Server>,
    shell: Shell,
}

impl Sites {
    fn start(flags: &[&str]) -> Self {
        let flags = [flags, &["--set", "logs.partitions=1"]].concat();
        Self::of(vec![Server::start(&flags)], vec![Server::start(&flags)])
    }

    fn of(east: Vec<Server>, west: Vec<Server>) -> Self {
        let addresses =
            |nodes: &[Server]| nodes.iter().map(Server::address).collect::<Vec<_>>().join(",");
        let mut shell = Shell::new(PROGRAM, &addresses(&west));
        shell.set("EAST", &addresses(&east));
        shell.set("WEST", &addresses(&west));
        shell.set("EAST_DATA", east[0].data_directory().to_str().unwrap());
        shell.set("WEST_DATA", west[0].data_directory().to_str().unwrap());
        Self { east, west, shell }
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        self.shell.run(&format!("{FUNCTIONS}\n{script}")).succeeded()
    }

    /// Asserts that a script fails with this exit code, and with `text` in its error.
    #[track_caller]
    fn fails(&self, script: &str, code: i32, text: &str) {
        let error = self.shell.run(&format!("{FUNCTIONS}\n{script}")).failed(code);
        assert!(error.contains(text), "{error}");
    }

    /// Repeats a script until it succeeds, and returns its output.
    #[track_caller]
    fn until(&self, script: &str) -> String {
        eventually(script, || {
            let finished = self.shell.run(&format!("{FUNCTIONS}\n{script}"));
            (finished.code == Some(0)).then_some(finished.stdout)
        })
    }

    /// Makes `west` follow `east`.
    fn follow(&self, arguments: &str) -> Running {
        self.shell.start(&format!(
            "pyralog network mirror follow --interval 100ms -s $WEST --source $EAST {arguments}"
        ))
    }

    /// Makes `east` follow `west`.
    fn follow_back(&self, arguments: &str) -> Running {
        self.shell.start(&format!(
            "pyralog network mirror follow --interval 100ms -s $EAST --source $WEST {arguments}"
        ))
    }

    /// Waits until both clusters have the same records at the same offsets, and returns their number.
    #[track_caller]
    fn await_equal(&self, log: &str) -> usize {
        self.until(&format!("records west {log} > w; records east {log} > e; cmp e w; wc -l < w"))
            .trim()
            .parse()
            .unwrap()
    }

    /// Waits until the status of a cluster contains `text`.
    #[track_caller]
    fn await_status(&self, site: &str, text: &str) {
        self.until(&format!(
            "{site} network mirror status --json > status; grep -F '{text}' status"
        ));
    }

    fn status(&self, site: &str, log: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{site} network mirror status {log} --json")))
            .unwrap()
    }

    /// Replaces the addresses in a code block of the manual.
    fn localize(block: &str) -> String {
        block.replace("east:7400", "$EAST").replace("west:7400", "$WEST")
    }
}

async fn connect(server: &Server) -> Client {
    Client::connect([server.address()], ClientConfig::default()).await.unwrap()
}

/// Starts a cluster of three nodes.
fn cluster() -> Vec<Server> {
    let mut nodes: Vec<Server> = Vec::new();
    let mut token = String::new();
    for _ in 0..3 {
        let mut node = Server::start(&["--set", "cluster.listen=127.0.0.1:0"]);
        node.kill();
        let data = node.data_directory().display();
        let shell = Shell::new(PROGRAM, nodes.first().unwrap_or(&node).address());
        if nodes.is_empty() {
            let created =
                shell.run(&format!("pyralog cluster init --json --data-dir {data}")).succeeded();
            serde_json::from_str::<Value>(&created).unwrap()["token"]
                .as_str()
                .unwrap()
                .clone_into(&mut token);
        } else {
            let join = format!(
                "find {data} -mindepth 1 -delete; pyralog cluster join --token {token} --data-dir {data}"
            );
            shell.run(&join).succeeded();
        }
        node.restart();
        nodes.push(node);
    }
    nodes
}
