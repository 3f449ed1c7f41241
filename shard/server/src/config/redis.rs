//! Where a server listens for Redis' clients.

use std::net::SocketAddr;

use super::{ConfigError, ServerConfig};

/// How a server speaks with Redis' clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RedisConfig {
    /// The port that all shards share for them. Port 0 takes any free one.
    pub listen: SocketAddr,
    /// Whether the server goes without it if the port is taken.
    pub is_optional: bool,
    /// Whether each shard is a node of a cluster to them: shard `i` on the port `1 + i` above the shared one.
    pub has_core_ports: bool,
}

impl RedisConfig {
    pub(super) fn validate(&self, server: &ServerConfig) -> Result<(), ConfigError> {
        let (port, shards) = (self.listen.port(), server.shards);
        if !self.has_core_ports || u16::try_from(usize::from(port) + shards).is_ok() {
            return Ok(());
        }
        let problem = format!(
            "{shards} shards need as many ports above {port}, beyond 65535; choose a lower port"
        );
        Err(ConfigError { key: "redis.core_ports", value: true.to_string(), problem })
    }
}
