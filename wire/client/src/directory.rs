//! Where the shards of a cluster listen, as far as a client has been told: pure.
//!
//! The addresses that the user gave only have to lead to the cluster. Every Welcome and every answer
//! to Metadata says where each shard listens now.
//!
//! An address can come to lead to another cluster: a server without a disk, or whose disk was
//! replaced, is a new cluster at each start and deals the same ids to other logs. A connection ends
//! with the process that greeted it, so its Welcome says for all its life whose ids it understands.
//! Hence the rule of both shells: a request that names a log by id goes only over a connection to
//! the cluster of its [`LogIdentity`].

use std::collections::BTreeMap;

use pyralog_formats::ids::LogId;
use pyralog_wire::message::{ShardAddress, Welcome};

/// A cluster, as its Welcomes call it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterId(pub u64);

/// Which log: a cluster deals each id once, so both together name one log for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogIdentity {
    /// The cluster that dealt the id.
    pub cluster: ClusterId,
    /// The id.
    pub log: LogId,
}

/// Which connection is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// Any: every shard knows the catalog.
    Any,
    /// The one to this shard.
    Shard(u16),
}

/// Numbers of cores from this one on are those of a cluster's second and later nodes, so many for each.
const NODE_SHARDS: u16 = 256;

/// What is known.
#[derive(Clone, Debug)]
pub struct Directory {
    /// What the user gave.
    addresses: Vec<String>,
    /// Host of the address that was dialled last with success.
    host: String,
    /// The cluster that was greeted last.
    cluster: Option<ClusterId>,
    /// Where its shards listen.
    shards: BTreeMap<u16, String>,
    /// Which shard answered at an address that the user gave.
    greeted: BTreeMap<String, u16>,
    /// The node that last owed an answer for too long, until it greets again.
    silent: Option<u16>,
    /// Nodes that have refused requests which others may serve, the most recent one last.
    refusing: Vec<u16>,
}

impl Directory {
    /// A directory that knows the addresses that the user gave, as `host:port`.
    #[must_use]
    pub const fn new(addresses: Vec<String>) -> Self {
        Self {
            addresses,
            host: String::new(),
            cluster: None,
            shards: BTreeMap::new(),
            greeted: BTreeMap::new(),
            silent: None,
            refusing: Vec::new(),
        }
    }

    /// Addresses that may lead to the target, in the order in which they are to be tried: those of a silent node last, and
    /// before them those of nodes that have refused requests.
    #[must_use]
    pub fn candidates(&self, target: Target) -> Vec<String> {
        let mut candidates: Vec<String> = match target {
            // The shared port leads to some shard, which forwards: slower, but better than nothing
            // where a shard's own port cannot be reached.
            Target::Shard(shard) => {
                self.shards.get(&shard).into_iter().chain(&self.addresses).cloned().collect()
            }
            Target::Any => self.addresses.iter().chain(self.shards.values()).cloned().collect(),
        };
        if self.silent.is_some() || !self.refusing.is_empty() {
            candidates.sort_by_cached_key(|address| {
                let node = self.node_at(address);
                let refusal = self.refusing.iter().position(|refusing| Some(*refusing) == node);
                let is_wanted = self.own_port(target) == Some(address);
                (node.is_some() && node == self.silent, refusal.filter(|_| !is_wanted))
            });
        }
        candidates
    }

    fn node_at(&self, address: &String) -> Option<u16> {
        let listens =
            || self.shards.iter().find(|(_, own)| *own == address).map(|(shard, _)| shard);
        self.greeted.get(address).or_else(listens).copied().map(node_of)
    }

    /// Notes that the node of this shard has refused a request that another node may serve.
    pub fn refused(&mut self, shard: u16) {
        self.refusing.retain(|node| *node != node_of(shard));
        self.refusing.push(node_of(shard));
    }

    /// Whether requests that any node can take should avoid the node of this shard.
    #[must_use]
    pub fn has_refused(&self, shard: u16) -> bool {
        self.refusing.contains(&node_of(shard))
    }

    /// The node of this shard owes an answer for too long. It may still take connections, as a halted machine does.
    pub fn fell_silent(&mut self, shard: u16) {
        self.silent = Some(node_of(shard));
    }

    /// Where this shard listens on a port of its own, if that is known.
    #[must_use]
    pub fn own_port(&self, target: Target) -> Option<&str> {
        match target {
            Target::Shard(shard) => self.shards.get(&shard).map(String::as_str),
            Target::Any => None,
        }
    }

    /// A server was greeted at `address`. Returns the shard that the connection is to be known
    /// as: the shared port leads to some shard, and the connection is then the one to that shard.
    pub fn welcomed(&mut self, target: Target, address: &str, welcome: &Welcome) -> u16 {
        host_of(address).clone_into(&mut self.host);
        let cluster = ClusterId(welcome.cluster);
        self.cluster = Some(cluster);
        self.learn(cluster, &welcome.shards);
        self.silent = self.silent.filter(|silent| *silent != node_of(welcome.shard));
        if target == Target::Any {
            // No better node has replied.
            self.refusing.retain(|node| *node != node_of(welcome.shard));
        }
        if self.addresses.iter().any(|given| given == address) {
            self.greeted.insert(address.to_owned(), welcome.shard);
        }
        match target {
            Target::Shard(shard) => shard,
            Target::Any => welcome.shard,
        }
    }

    /// The shards of this cluster listen there now. Of no use if another was greeted since.
    pub fn learn(&mut self, cluster: ClusterId, shards: &[ShardAddress]) {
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

/// The place of a shard's node among the nodes of its cluster.
pub(crate) const fn node_of(shard: u16) -> u16 {
    shard / NODE_SHARDS
}

/// The host of `host:port`, brackets of an IPv6 address included.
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
