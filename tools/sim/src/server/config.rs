//! The configuration of a simulated server. Limits are small and intervals are short, so that a run covers many events.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use pyralog_shard::data_dir::membership::FEATURE_LEVEL;
use pyralog_shard::{
    ClusterConfig, DataConfig, HousekeepingConfig, IdsConfig, MemoryConfig, ServerConfig,
    ServerLimits, TierConfig,
};

use super::{DATA, PORT, Server};

/// The listen address for node connections of a server that is not in a cluster. Such a server must not use any other
/// address.
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// The shared port for connections between the nodes of a cluster.
const NODES_PORT: u16 = 7500;
/// The feature level of the previous release, from which a rolling upgrade starts.
const PREVIOUS_RELEASE_LEVEL: u32 = 9;
/// The maximum bytes of records that a memory-only server may hold.
const MAX_MEMORY: u64 = 256 << 20;

impl Server {
    pub(super) fn config(&self) -> ServerConfig {
        let data = if self.memory_only {
            DataConfig::MemoryOnly { max_memory: MAX_MEMORY }
        } else {
            DataConfig::Dir(PathBuf::from(DATA))
        };
        ServerConfig {
            listen: SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), PORT),
            insecure: true,
            shards: self.shards,
            pin: false,
            data,
            http: None,
            spin: Duration::ZERO,
            ids: IdsConfig { not_before_unix_ms: self.not_before_unix_ms, ..IdsConfig::default() },
            memory: MemoryConfig {
                tail_bytes: 4 << 20,
                unwritten_bytes_max: 8 << 20,
                journal_bytes: 1 << 20,
                ..MemoryConfig::default()
            },
            housekeeping: HousekeepingConfig {
                interval: self.housekeeping,
                compression_delay: self.housekeeping,
                ..HousekeepingConfig::default()
            },
            checkpoint_interval: self.checkpoints,
            cluster: ClusterConfig {
                listen: SocketAddr::new(
                    self.cluster_history.as_ref().map_or(LOOPBACK, |_| self.address().ip()),
                    NODES_PORT,
                ),
                beat: self.failure_timeout / 10,
                silence: self.failure_timeout,
                feature_level: if self.is_old_release {
                    PREVIOUS_RELEASE_LEVEL
                } else {
                    FEATURE_LEVEL
                },
                ..ClusterConfig::default()
            },
            tier: self.store.is_some().then(|| TierConfig::new("memory:///")),
            limits: ServerLimits {
                shutdown_grace: Duration::from_millis(500),
                ..ServerLimits::default()
            },
            ..self.protocols.as_ref().map_or_default(|plan| plan.listeners(self.address().ip()))
        }
    }
}
