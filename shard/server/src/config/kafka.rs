//! The settings of the Kafka listener, including the addresses that it advertises.

use std::net::SocketAddr;
use std::time::Duration;

use super::{ConfigError, ServerConfig};

/// The settings of the Kafka listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaConfig {
    /// The address that all shards share for this protocol. Port 0 selects any free port.
    pub listen: SocketAddr,
    /// Whether the server starts without this listener if the port is in use.
    pub is_optional: bool,
    /// The host and port advertised to clients. `None` advertises to each client the address that it connected to.
    pub advertised: Option<(String, u16)>,
    /// Whether each shard is a separate broker. Shard `i` then uses the shared or advertised port plus `1 + i`.
    pub has_core_ports: bool,
    /// Whether a log is created automatically when a client first requests it.
    pub creates_topics: bool,
    /// The time without a heartbeat after which a member is removed from a consumer group with server-side assignment.
    pub session_timeout: Duration,
}

impl KafkaConfig {
    /// Returns a human-readable description of the addresses that are advertised to Kafka clients, for a server with
    /// `shards` shards.
    #[must_use]
    pub fn describe_advertised(&self, shards: usize) -> String {
        let above = |port: u16| match (usize::from(port), shards) {
            (0, _) => "a port for each shard".to_owned(),
            (port, 1) => format!("the port {}", port + 1),
            (port, _) => format!("the ports {} to {}", port + 1, port + shards),
        };
        match (&self.advertised, self.has_core_ports) {
            (Some((host, port)), false) => format!("{host}:{port}"),
            (Some((host, port)), true) => format!("{host}, on {}", above(*port)),
            (None, false) => "the address that each client used to reach this host".to_owned(),
            (None, true) => {
                format!(
                    "the address that each client used to reach this host, on {}",
                    above(self.listen.port())
                )
            }
        }
    }

    pub(super) fn validate(&self, server: &ServerConfig) -> Result<(), ConfigError> {
        let refuse = |key, value, problem: &str| {
            Err(ConfigError { key, value, problem: problem.to_owned() })
        };
        let highest = self.listen.port().max(self.advertised.as_ref().map_or(0, |(_, port)| *port));
        if self.has_core_ports && usize::from(highest) + server.shards > usize::from(u16::MAX) {
            let problem = format!(
                "{} shards need one port each above {highest}, which would exceed 65535; choose a \
                 lower port",
                server.shards
            );
            return refuse("kafka.core_ports", true.to_string(), &problem);
        }
        Ok(())
    }
}
