//! The client's view of the addresses on which the shards of a cluster listen. This module does no I/O.
//!
//! The bootstrap addresses from the user are needed only to reach the cluster. After that, every `Welcome` and every
//! `Metadata` response lists the current address of each shard.
//!
//! An address can later lead to a different cluster: a server without a disk, or with a replaced disk, restarts as a
//! new cluster and assigns the same log ids to other logs. A request that names a log by id is therefore sent only over
//! a connection to the cluster in the log's [`LogIdentity`]. Both the async and the blocking client follow this rule. A
//! connection cannot outlive the server process that accepted it, so its `Welcome` identifies the cluster for as long
//! as the connection is open.

use std::collections::BTreeMap;

use pyralog_formats::ids::LogId;
use pyralog_wire::message::{ShardAddress, Welcome};

/// The id of a cluster, as sent in its `Welcome` messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterId(pub u64);

/// The permanent identity of a log. A cluster never reuses a log id, so the pair of cluster id and log id always refers
/// to the same log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogIdentity {
    /// The cluster that issued the id.
    pub(crate) cluster: ClusterId,
    /// The id of the log within that cluster.
    pub(crate) log: LogId,
}

/// The shard to which a connection is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// Any shard, because every shard has the catalog.
    Any,
    /// This specific shard.
    Shard(u16),
}

/// The size of each node's range of shard numbers. Shard numbers below this value belong to the first node of a
/// cluster, and higher numbers to the other nodes.
const NODE_SHARDS: u16 = 256;

/// The known addresses of a cluster's shards, and the nodes to avoid.
#[derive(Clone, Debug)]
pub(crate) struct Directory {
    /// The bootstrap addresses from the user.
    addresses: Vec<String>,
    /// The host part of the address of the last successful connection.
    host: String,
    /// The cluster of the most recent handshake.
    cluster: Option<ClusterId>,
    /// The address of each shard of that cluster.
    shards: BTreeMap<u16, String>,
    /// The shard that responded at each bootstrap address.
    bootstrap_shards: BTreeMap<String, u16>,
    /// The node that most recently became unresponsive. The field is cleared by the next handshake with that node.
    unresponsive: Option<u16>,
    /// The nodes that rejected a request that another node may be able to serve. The node that did so most recently
    /// comes last.
    rejecting: Vec<u16>,
}

impl Directory {
    /// Creates a directory from the user's bootstrap addresses (`host:port`).
    #[must_use]
    pub(crate) const fn new(addresses: Vec<String>) -> Self {
        Self {
            addresses,
            host: String::new(),
            cluster: None,
            shards: BTreeMap::new(),
            bootstrap_shards: BTreeMap::new(),
            unresponsive: None,
            rejecting: Vec::new(),
        }
    }

    /// Returns the addresses that may reach `target`, in the order in which to try them. Addresses of nodes that have
    /// rejected requests come after the others, and addresses of an unresponsive node come last.
    #[must_use]
    pub(crate) fn candidates(&self, target: Target) -> Vec<String> {
        let mut candidates: Vec<String> = match target {
            // The shared port reaches an arbitrary shard, which forwards requests. That is slower, but it works when
            // the shard's own port is unreachable.
            Target::Shard(shard) => {
                self.shards.get(&shard).into_iter().chain(&self.addresses).cloned().collect()
            }
            Target::Any => self.addresses.iter().chain(self.shards.values()).cloned().collect(),
        };
        if self.unresponsive.is_some() || !self.rejecting.is_empty() {
            candidates.sort_by_cached_key(|address| {
                let node = self.node_at(address);
                let refusal = self.rejecting.iter().position(|refusing| Some(*refusing) == node);
                let is_wanted = self.own_port(target) == Some(address);
                (node.is_some() && node == self.unresponsive, refusal.filter(|_| !is_wanted))
            });
        }
        candidates
    }

    fn node_at(&self, address: &String) -> Option<u16> {
        let listens =
            || self.shards.iter().find(|(_, own)| *own == address).map(|(shard, _)| shard);
        self.bootstrap_shards.get(address).or_else(listens).copied().map(node_of)
    }

    /// Records that the node of `shard` rejected a request that another node may serve.
    pub(crate) fn refused(&mut self, shard: u16) {
        self.rejecting.retain(|node| *node != node_of(shard));
        self.rejecting.push(node_of(shard));
    }

    /// Returns whether the node of `shard` should be avoided for requests that any node can serve.
    #[must_use]
    pub(crate) fn has_refused(&self, shard: u16) -> bool {
        self.rejecting.contains(&node_of(shard))
    }

    /// Marks the node of `shard` as unresponsive. The node may still accept connections, as a suspended host does.
    pub(crate) fn fell_silent(&mut self, shard: u16) {
        self.unresponsive = Some(node_of(shard));
    }

    /// Returns the address of the target shard's own port, if it is known.
    #[must_use]
    pub(crate) fn own_port(&self, target: Target) -> Option<&str> {
        match target {
            Target::Shard(shard) => self.shards.get(&shard).map(String::as_str),
            Target::Any => None,
        }
    }

    /// Updates the directory after a handshake with the server at `address`. Returns the shard under which to register
    /// the connection. For `Target::Any`, that is the shard that accepted the connection on the shared port.
    pub(crate) fn welcomed(&mut self, target: Target, address: &str, welcome: &Welcome) -> u16 {
        host_of(address).clone_into(&mut self.host);
        let cluster = ClusterId(welcome.cluster);
        self.cluster = Some(cluster);
        self.learn(cluster, &welcome.shards);
        self.unresponsive = self.unresponsive.filter(|silent| *silent != node_of(welcome.shard));
        if target == Target::Any {
            // No preferred node responded, so stop avoiding the node that did respond.
            self.rejecting.retain(|node| *node != node_of(welcome.shard));
        }
        if self.addresses.iter().any(|given| given == address) {
            self.bootstrap_shards.insert(address.to_owned(), welcome.shard);
        }
        match target {
            Target::Shard(shard) => shard,
            Target::Any => welcome.shard,
        }
    }

    /// Updates the addresses of the shards of `cluster`. Does nothing if the most recent handshake was with another
    /// cluster.
    pub(crate) fn learn(&mut self, cluster: ClusterId, shards: &[ShardAddress]) {
        if self.cluster != Some(cluster) {
            return;
        }
        let address = |shard: &ShardAddress| {
            let host = if shard.host.is_empty() { &self.host } else { &shard.host };
            (shard.shard, format!("{host}:{}", shard.port))
        };
        self.shards = shards.iter().map(address).collect();
    }
}

/// Returns the index of the shard's node within its cluster.
pub(crate) const fn node_of(shard: u16) -> u16 {
    shard / NODE_SHARDS
}

/// Returns the host part of `host:port`, including the brackets of an IPv6 address.
fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listening(ports: &[u16]) -> Vec<ShardAddress> {
        let address =
            |(shard, port): (u16, &u16)| ShardAddress { shard, port: *port, host: String::new() };
        (0..).zip(ports).map(address).collect()
    }

    fn welcome(cluster: u64, shard: u16, ports: &[u16]) -> Welcome {
        Welcome {
            protocol: 1,
            shard,
            limits_fingerprint: 0,
            node: 1,
            cluster,
            server_time: pyralog_formats::ids::Timestamp::ZERO,
            limits: pyralog_wire::server::ServerConfig::default().limits,
            server_version: String::new(),
            shards: listening(ports),
        }
    }

    #[test]
    fn hosts_keep_the_brackets_of_their_address() {
        assert_eq!(host_of("127.0.0.1:7400"), "127.0.0.1");
        assert_eq!(host_of("[::1]:7400"), "[::1]");
        assert_eq!(host_of("log.example:7400"), "log.example");
    }

    #[test]
    fn a_shard_is_sought_at_its_own_port_before_the_shared_one() {
        let mut directory = Directory::new(vec!["a:7400".to_owned(), "b:7400".to_owned()]);
        assert_eq!(directory.candidates(Target::Shard(1)), ["a:7400", "b:7400"]);
        let shard = directory.welcomed(Target::Any, "b:7400", &welcome(1, 1, &[1, 2]));
        assert_eq!(shard, 1);
        assert_eq!(directory.candidates(Target::Shard(1)), ["b:2", "a:7400", "b:7400"]);
        assert_eq!(directory.candidates(Target::Any), ["a:7400", "b:7400", "b:1", "b:2"]);
    }

    #[test]
    fn shards_that_are_gone_are_forgotten() {
        let mut directory = Directory::new(vec!["a:7400".to_owned()]);
        directory.welcomed(Target::Any, "a:7400", &welcome(1, 0, &[1, 2]));
        directory.learn(ClusterId(1), &listening(&[3]));
        assert_eq!(directory.candidates(Target::Shard(0)), ["a:3", "a:7400"]);
        assert_eq!(directory.candidates(Target::Shard(1)), ["a:7400"]);
    }

    #[test]
    fn a_node_that_fell_silent_is_tried_last_until_it_greets_again() {
        let mut directory = Directory::new(vec!["a:7400".to_owned(), "b:7400".to_owned()]);
        let mut both = welcome(1, 1, &[1, 2]);
        both.shards.push(ShardAddress { shard: 256, port: 1, host: "b".to_owned() });
        directory.welcomed(Target::Any, "a:7400", &both);
        directory.fell_silent(0);
        assert_eq!(directory.candidates(Target::Any), ["b:7400", "b:1", "a:7400", "a:1", "a:2"]);
        assert_eq!(directory.candidates(Target::Shard(0)), ["b:7400", "a:1", "a:7400"]);
        directory.welcomed(Target::Any, "a:7400", &both);
        assert_eq!(directory.candidates(Target::Shard(0)), ["a:1", "a:7400", "b:7400"]);
    }

    #[test]
    fn nodes_that_refuse_requests_are_tried_in_turn() {
        let mut directory = Directory::new(vec!["a:7400".to_owned()]);
        let mut all = welcome(1, 0, &[1]);
        let other = |shard, host: &str| ShardAddress { shard, port: 1, host: host.to_owned() };
        all.shards.extend([other(256, "b"), other(512, "c")]);
        directory.welcomed(Target::Any, "a:7400", &all);
        directory.refused(256);
        directory.refused(0);
        assert_eq!(directory.candidates(Target::Any), ["c:1", "b:1", "a:7400", "a:1"]);
        assert_eq!(directory.candidates(Target::Shard(0)), ["a:1", "a:7400"]);
        directory.welcomed(Target::Any, "a:7400", &all);
        assert!(!directory.has_refused(0) && directory.has_refused(256));
    }

    #[test]
    fn the_cluster_that_was_greeted_last_says_where_its_shards_listen() {
        let mut directory = Directory::new(vec!["a:7400".to_owned()]);
        directory.welcomed(Target::Any, "a:7400", &welcome(1, 0, &[1]));
        directory.welcomed(Target::Any, "a:7400", &welcome(2, 0, &[2]));
        directory.learn(ClusterId(1), &listening(&[3]));
        assert_eq!(directory.candidates(Target::Shard(0)), ["a:2", "a:7400"]);
    }
}
