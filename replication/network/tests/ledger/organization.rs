//! An organization with its server, its files and its ledger service.

use std::fmt::Write as _;
use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};

use pyralog_network_testing::{Finished, Running, Server, command, eventually};
use serde_json::Value;
use tempfile::TempDir;

pub(crate) const NETWORK: &str = env!("CARGO_BIN_EXE_pyralog-network");
pub(crate) const NAMES: [&str; 4] = ["bank", "carrier", "factory", "trader"];

pub(crate) struct Organization {
    pub(crate) name: &'static str,
    pub(crate) service: Option<Running>,
    pub(crate) server: Server,
    pub(crate) address: String,
    pub(crate) key: String,
    pub(crate) directory: TempDir,
}

impl Organization {
    /// Starts a server and chooses an address. The caller creates the key.
    pub(crate) fn new(name: &'static str) -> Self {
        let address = free_address();
        let (server, directory) = (Server::start(&[]), tempfile::tempdir().unwrap());
        Self { name, service: None, server, address, key: String::new(), directory }
    }

    /// Creates four organizations with their keys and their genesis file.
    pub(crate) fn four() -> [Self; 4] {
        let (mut all, mut genesis) = (NAMES.map(Self::new), "name = 'shipments'\n".to_owned());
        for it in &mut all {
            let mut create = command(NETWORK, &["ledger", "key", "--create", "member.key"]);
            it.key = Finished::of(create.current_dir(&it.directory), "").succeeded().trim().into();
            let Self { name, key, address, .. } = it;
            writeln!(
                genesis,
                "[[member]]\nname = '{name}'\nkey = '{key}'\naddress = '{address}'\nstake = 1"
            )
            .unwrap();
        }
        for it in &all {
            it.write("ledger.toml", &genesis);
        }
        all
    }

    pub(crate) fn write(&self, file: &str, contents: impl AsRef<[u8]>) {
        fs::write(self.directory.path().join(file), contents).unwrap();
    }

    /// Returns a `ledger` command against this organization's server.
    pub(crate) fn ledger(&self, arguments: &[&str]) -> Command {
        let mut ledger = command(NETWORK, &["ledger"]);
        ledger
            .args(arguments)
            .args(["--server", self.server.address()])
            .current_dir(&self.directory);
        ledger
    }

    pub(crate) fn run_command(&self, listen: &str) -> Command {
        self.ledger(&["run", "ledger.toml", "--key", "member.key", "--listen", listen])
    }

    /// Kills the service if it is running, and starts it with these additional flags.
    pub(crate) fn start(&mut self, flags: &[&str]) {
        self.service = None;
        let service = Running::start(self.run_command(&self.address).args(flags));
        self.service.insert(service).line();
    }

    /// Copies the files of the server, which restarts.
    pub(crate) fn back_up(&mut self) -> TempDir {
        let backup = tempfile::tempdir().unwrap();
        self.server.kill();
        copy(self.server.data_directory(), backup.path());
        self.server.restart();
        backup
    }

    /// Kills the service, and restarts the server with older files.
    pub(crate) fn restore(&mut self, backup: &TempDir) {
        self.service = None;
        self.server.kill();
        copy(backup.path(), self.server.data_directory());
        self.server.restart();
    }

    pub(crate) fn submit(&self, lines: impl AsRef<[u8]>) {
        self.server.run(&["produce", "shipments.outbox"], lines).succeeded();
    }

    /// Waits until the ledger has `count` records, and returns their offsets, times, keys, values and headers.
    pub(crate) fn records(&self, count: usize) -> Vec<Value> {
        eventually("the records of the ledger", || {
            let text =
                self.server.run(&["consume", "shipments", "--format", "json"], "").succeeded();
            let mut records: Vec<Value> = text.lines().map(|it| it.parse().unwrap()).collect();
            for record in &mut records {
                record["id"] = Value::Null;
            }
            (records.len() >= count).then_some(records)
        })
    }

    /// Waits until the ledger has `count` events of a kind, and returns the last one.
    pub(crate) fn event(&self, kind: &str, count: usize) -> Value {
        eventually(kind, || {
            let text = self.server.run(&["consume", "shipments.events"], "").succeeded();
            text.lines()
                .map(|it| it.parse::<Value>().unwrap())
                .filter(|it| it["event"] == kind)
                .nth(count - 1)
        })
    }

    pub(crate) fn status(&self) -> Value {
        Finished::of(&mut self.ledger(&["status", "shipments", "--json"]), "")
            .succeeded()
            .parse()
            .unwrap()
    }
}

/// Returns a port on a loopback address that no other socket uses, so that the port stays free while its service is stopped.
pub(crate) fn free_address() -> String {
    static NEXT: AtomicU8 = AtomicU8::new(2);
    let [.., high, low] = std::process::id().to_be_bytes();
    let host = Ipv4Addr::new(127, high, low, NEXT.fetch_add(1, Ordering::Relaxed));
    TcpListener::bind((host, 0)).unwrap().local_addr().unwrap().to_string()
}

fn copy(from: &Path, to: &Path) {
    fs::remove_dir_all(to).unwrap();
    Finished::of(Command::new("cp").arg("-aT").args([from, to]), "").succeeded();
}
