//! A virtual network for nodes on one host. Each node has its own network namespace, and this process routes between
//! them, so tests can partition the network.

use std::process::{Child, Command};

use super::disk::{MissingPrerequisite, run};

/// The virtual network. The nodes have the addresses 10.0.0.2, 10.0.1.2, …, and each node's link ends in this process's
/// namespace.
pub(crate) struct Network {
    /// One process per node, which keeps the node's namespace alive.
    keepers: Vec<Child>,
}

impl Network {
    /// Creates a network without nodes. The calling process must already be in its own network namespace.
    pub(crate) fn try_new() -> Result<Self, MissingPrerequisite> {
        run("ip", &["link", "set", "lo", "up"])?;
        let forward = std::fs::write("/proc/sys/net/ipv4/ip_forward", "1");
        forward.map_err(|error| MissingPrerequisite(format!("it cannot be a router: {error}")))?;
        Ok(Self { keepers: Vec::new() })
    }

    /// Creates the namespace of the next node and connects it to the network.
    pub(crate) fn connect(&mut self) -> Result<(), MissingPrerequisite> {
        let number = self.keepers.len();
        let keeper = Command::new("unshare").args(["--net", "sleep", "infinity"]).spawn();
        let keeper = keeper.map_err(|error| MissingPrerequisite(error.to_string()))?;
        let (process, cable) = (keeper.id().to_string(), format!("node{number}"));
        self.keepers.push(keeper);
        let ours = std::fs::read_link("/proc/self/ns/net").unwrap();
        while std::fs::read_link(format!("/proc/{process}/ns/net")).unwrap() == ours {
            std::thread::yield_now();
        }
        let ends = ["type", "veth", "peer", "name", "eth0", "netns", &process];
        run("ip", &[&["link", "add", &cable][..], &ends].concat())?;
        let router = format!("10.0.{number}.1");
        run("ip", &["address", "add", &format!("{router}/24"), "dev", &cable])?;
        run("ip", &["link", "set", &cable, "up"])?;
        let there = |arguments: &[&str]| {
            run("nsenter", &[&["--net", "--target", &process, "ip"][..], arguments].concat())
        };
        there(&["link", "set", "lo", "up"])?;
        there(&["address", "add", &format!("{}/24", address(number)), "dev", "eth0"])?;
        there(&["link", "set", "eth0", "up"])?;
        there(&["route", "add", "default", "via", &router])
    }

    /// Returns the command prefix that runs a program in a node's namespace.
    pub(crate) fn at(&self, number: usize) -> [String; 4] {
        let process = self.keepers[number].id().to_string();
        ["nsenter".into(), "--net".into(), "--target".into(), process]
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for keeper in &mut self.keepers {
            // An error means that the process has already exited.
            keeper.kill().ok();
            keeper.wait().ok();
        }
    }
}

/// Returns the IP address of a node.
pub(crate) fn address(number: usize) -> String {
    format!("10.0.{number}.2")
}

/// Drops all packets from node `from` to node `to`.
pub(crate) fn block_traffic(from: usize, to: usize) {
    let (from, to) = (address(from), address(to));
    run("ip", &["rule", "add", "from", &from, "to", &to, "blackhole"]).expect("a rule");
}

/// Removes all network partitions.
pub(crate) fn unblock_all_traffic() {
    while run("ip", &["rule", "delete", "blackhole"]).is_ok() {}
}
