//! Where a server listens for Kafka's clients, and what it tells them.

use std::net::SocketAddr;
use std::time::Duration;

use super::{ConfigError, ServerConfig};

/// How a server speaks with Kafka's clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaConfig {
    /// The port that all shards share for them. Port 0 takes any free one.
    pub listen: SocketAddr,
    /// Whether the server goes without it if the port is taken.
    pub is_optional: bool,
    /// Host and port told to clients; `None` tells each the address by which it has reached the server.
    pub advertised: Option<(String, u16)>,
    /// Whether each shard is a broker of its own: shard `i` on the port `1 + i` above the shared or advertised one.
    pub has_core_ports: bool,
    /// Whether a log is made when a client first asks for it.
    pub creates_topics: bool,
    /// After such a silence a member of a group in which the server assigns partitions is left out.
    pub session_timeout: Duration,
}

impl KafkaConfig {
    /// Where the clients of a server with so many shards are told to go on, for people.
    #[must_use]
    pub fn told(&self, shards: usize) -> String {
        let above = |port: u16| match (usize::from(port), shards) {
            (0, _) => "a port for each shard".to_owned(),
            (port, 1) => format!("the port {}", port + 1),
            (port, _) => format!("the ports {} to {}", port + 1, port + shards),
        };
        match (&self.advertised, self.has_core_ports) {
            (Some((host, port)), false) => format!("{host}:{port}"),
            (Some((host, port)), true) => format!("{host}, on {}", above(*port)),
            (None, false) => "the address at which each has reached this machine".to_owned(),
            (None, true) => {
                format!(
                    "the address at which each has reached this machine, on {}",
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
                "{} shards need as many ports above {highest}, beyond 65535; choose a lower port",
                server.shards
            );
            return refuse("kafka.core_ports", true.to_string(), &problem);
        }
        Ok(())
    }
}
