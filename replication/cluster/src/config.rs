//! The settings of a cluster member.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use pyralog_replication::members::{FEATURE_LEVEL, NodeLimits};
use pyralog_wire::limits as wire;

use crate::limits;

/// The settings for communication between the nodes of a cluster. A standalone node does not use them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterConfig {
    /// The address on which all shards listen for other nodes. Shard `i` also listens on this port plus `1 + i`.
    pub listen: SocketAddr,
    /// The host advertised to other nodes. `None` advertises the address of `listen`.
    pub advertised: Option<String>,
    /// Addresses, as host and port, at which to look for members that have moved.
    pub seeds: Vec<String>,
    /// The node's failure domain, such as a shared power supply or switch. Replicas are spread over racks.
    pub rack: String,
    /// Whether this node, as a coordinator, returns leaderships to their preferred nodes.
    pub balances_leaders: bool,
    /// The duration of the leases on id slots that this node, as the cluster's leader, grants to obelisk nodes.
    pub id_lease: Duration,
    /// The interval between heartbeats.
    pub beat: Duration,
    /// The time without a response after which a node counts as unresponsive, and other nodes take over its leadership.
    pub silence: Duration,
    /// The limits on the data that this node accepts from other nodes. They are fixed by its release, except that tests
    /// may lower them.
    pub abilities: NodeLimits,
    /// The feature level that this node announces. It is fixed by its release, except that tests of upgrades lower it.
    pub feature_level: u32,
}

impl ClusterConfig {
    /// Returns the host and port advertised to other nodes.
    #[must_use]
    pub fn address(&self) -> String {
        match &self.advertised {
            Some(host) => format!("{host}:{}", self.listen.port()),
            None => self.listen.to_string(),
        }
    }
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 7500)),
            advertised: None,
            seeds: Vec::new(),
            rack: String::new(),
            balances_leaders: true,
            id_lease: Duration::from_hours(24),
            beat: limits::BEAT,
            silence: limits::SILENCE,
            abilities: NodeLimits {
                batch_bytes: u32::try_from(wire::BATCH_BYTES_MAX).unwrap_or(u32::MAX),
                partitions: wire::PARTITIONS_MAX,
            },
            feature_level: FEATURE_LEVEL,
        }
    }
}

/// The facts about this node that its cluster needs. They do not change while it runs.
#[derive(Debug, Clone)]
pub struct MemberSettings {
    /// The name that operators know the node by.
    pub name: String,
    /// The id of the cluster.
    pub cluster_id: u64,
    /// Whether the node's role stores records. If it does not, the node only issues ids.
    pub stores_records: bool,
    /// Whether the node has an object store.
    pub has_store: bool,
    /// The time in milliseconds since 1970 below which the node issues no ids.
    pub ids_not_before_unix_ms: u64,
    /// The data directory.
    pub data: PathBuf,
    /// The directory of recycled segment files.
    pub recycle: PathBuf,
    /// The directory of the counters that the node had as a standalone server.
    pub counters: PathBuf,
}
