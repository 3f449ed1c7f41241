//! The settings of the Redis listener.

use std::net::SocketAddr;

use super::{ConfigError, ServerConfig};

/// The settings of the Redis listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RedisConfig {
    /// The address that all shards share for this protocol. Port 0 selects any free port.
    pub listen: SocketAddr,
    /// Whether the server starts without this listener if the port is in use.
    pub is_optional: bool,
    /// Whether each shard appears as a separate Redis Cluster node. Shard `i` then uses the shared port plus `1 + i`.
    pub has_core_ports: bool,
}

impl RedisConfig {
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
