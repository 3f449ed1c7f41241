//! Runs three nodes as separate processes on this host. They form a cluster through the same commands that users type.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use pyralog_client::ClientConfig;
use pyralog_client::blocking::Client;
use pyralog_text::exit::Failure;
use serde_json::Value;

use crate::connect::explain;

/// The cluster size: the smallest that tolerates the loss of one node.
pub(super) const NODES: u8 = 3;

/// The node processes. They are killed when this value is dropped.
#[derive(Debug)]
pub(super) struct Nodes {
    shards: String,
    nodes: Vec<Node>,
}

#[derive(Debug)]
struct Node {
    name: String,
    data: PathBuf,
    process: Option<Child>,
    /// The JSON line that the node printed when it became ready.
    ready: Value,
}

impl Nodes {
    /// Creates a cluster in `folder` and starts its nodes.
    ///
    /// # Errors
    /// Fails with the error output of the command that failed.
    pub(super) fn start(folder: &Path, shards: u16) -> Result<Self, Failure> {
        let mut nodes = Self { shards: shards.max(1).to_string(), nodes: Vec::new() };
        let mut token = String::new();
        for number in 1..=NODES {
            let name = format!("node-{number}");
            let data = folder.join(&name);
            let mut command = pyralog(&["cluster"]);
            match nodes.nodes.first() {
                None => command.arg("init"),
                Some(first) => {
                    let server = first.address();
                    command.args(["join", "--server", &server, "--token", &token])
                }
            };
            command.arg("--data-dir").arg(&data);
            command.args(["--json", "--set", &format!("server.node_name={name}")]);
            let made = run_for_json(command)?;
            if let Some(given) = made["token"].as_str() {
                given.clone_into(&mut token);
            }
            nodes.nodes.push(Node { name, data, process: None, ready: Value::Null });
            nodes.start_node(nodes.nodes.len() - 1)?;
        }
        Ok(nodes)
    }

    /// Starts the process of a node that is not running.
    ///
    /// # Errors
    /// Fails with the node's error output if the node does not become ready.
    pub(super) fn start_node(&mut self, index: usize) -> Result<(), Failure> {
        let node = &mut self.nodes[index];
        let log = node.data.with_extension("log");
        let cannot =
            |error: std::io::Error| Failure::failed(format!("cannot start a node: {error}"));
        let errors = File::options().create(true).append(true).open(&log).map_err(cannot)?;
        // Pinning and spinning are off because the nodes share the CPUs with each other and with the client.
        let mut process = pyralog(&["serve", "--json", "--listen", "127.0.0.1:0", "--http", "off"])
            .args(["--kafka", "off", "--redis", "off", "--set", "cluster.listen=127.0.0.1:0"])
            .args(["--set", "server.pin=false"])
            .args(["--set", "server.spin=0s", "--shards", &self.shards, "--name", &node.name])
            .arg("--data-dir")
            .arg(&node.data)
            .stdout(Stdio::piped())
            .stderr(errors)
            .spawn()
            .map_err(cannot)?;
        let mut line = String::new();
        let stdout = process.stdout.take().expect("standard output is piped");
        node.process = Some(process);
        BufReader::new(stdout).read_line(&mut line).map_err(cannot)?;
        node.ready = serde_json::from_str(&line).map_err(|_| {
            let said = std::fs::read_to_string(&log).unwrap_or_default();
            Failure::failed(format!("{} did not start: {}", node.name, said.trim()))
        })?;
        Ok(())
    }

    /// Kills a node with SIGKILL, as `kill -9` does.
    pub(super) fn kill(&mut self, index: usize) {
        if let Some(mut process) = self.nodes[index].process.take() {
            // An error means that the process has already exited.
            process.kill().ok();
            process.wait().ok();
        }
    }

    /// Returns the index of the node with this id.
    ///
    /// # Errors
    /// Fails if no node has this id.
    pub(super) fn find(&self, id: u64) -> Result<usize, Failure> {
        let found = self.nodes.iter().position(|node| node.ready["node"] == id);
        found.ok_or_else(|| {
            Failure::failed(format!("node {id} is not one of the quickstart's nodes"))
        })
    }

    /// Returns the name of a node.
    pub(super) fn name(&self, index: usize) -> &str {
        &self.nodes[index].name
    }

    /// Connects a client that has the addresses of all nodes.
    ///
    /// # Errors
    /// Fails if no node responds.
    pub(super) fn connect(&self) -> Result<Client, Failure> {
        let config = ClientConfig { name: "quickstart".to_owned(), ..ClientConfig::default() };
        let servers: Vec<String> = self.nodes.iter().map(Node::address).collect();
        Client::connect(servers, config).map_err(|error| explain(&error))
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        (0..self.nodes.len()).for_each(|index| self.kill(index));
    }
}

impl Node {
    fn address(&self) -> String {
        self.ready["listen"].as_str().unwrap_or_default().to_owned()
    }
}

/// Builds a command that runs this program with an empty environment, so the user's settings do not apply.
fn pyralog(args: &[&str]) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap_or_else(|_| "pyralog".into()));
    command.args(args).env_clear().stdin(Stdio::null());
    command
}

/// Runs a command and parses its standard output as JSON.
fn run_for_json(mut command: Command) -> Result<Value, Failure> {
    let failed = |problem: &str| Failure::failed(format!("cannot create the cluster: {problem}"));
    let output = command.output().map_err(|error| failed(&error.to_string()))?;
    let said = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        return Err(failed(said.trim()));
    }
    serde_json::from_slice(&output.stdout).map_err(|error| failed(&error.to_string()))
}
