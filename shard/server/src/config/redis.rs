//! The settings of the Redis listener.

use std::net::SocketAddr;

use pyralog_wire::message::Eviction;

use super::{ConfigError, ServerConfig};

/// The settings of the Redis listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the settings are independent")]
pub struct RedisConfig {
    /// The address that all shards share for this protocol. Port 0 selects any free port.
    pub listen: SocketAddr,
    /// Whether the server starts without this listener if the port is in use.
    pub is_optional: bool,
    /// Whether each shard appears as a separate Redis Cluster node. Shard `i` then uses the shared port plus `1 + i`.
    pub has_core_ports: bool,
    /// Whether a standalone server without core ports accepts Redis Cluster clients. Other servers always do.
    pub is_cluster_enabled: bool,
    /// Whether `FLUSHALL` empties all key-value spaces that have a database number, and not only the selected one.
    pub flushes_all_databases: bool,
    /// The eviction policy of the key-value spaces that the server creates for Redis databases.
    pub evict: Eviction,
}

impl RedisConfig {
    /// Returns the default settings for a listener that must get the address `listen`.
    #[must_use]
    pub fn new(listen: SocketAddr) -> Self {
        let [is_optional, has_core_ports, is_cluster_enabled] = [false; 3];
        Self {
            listen,
            is_optional,
            has_core_ports,
            is_cluster_enabled,
            flushes_all_databases: true,
            evict: Eviction::Refuse,
        }
    }

    pub(super) fn validate(&self, server: &ServerConfig) -> Result<(), ConfigError> {
        let (port, shards) = (self.listen.port(), server.shards);
        if !self.has_core_ports || u16::try_from(usize::from(port) + shards).is_ok() {
            return Ok(());
        }
        let problem = format!(
            "{shards} shards need one port each above {port}, which would exceed 65535; choose a \
             lower port"
        );
        Err(ConfigError { key: "redis.core_ports", value: true.to_string(), problem })
    }
}
