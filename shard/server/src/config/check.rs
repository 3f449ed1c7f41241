//! Validation of a server's settings.

use std::time::Duration;

use pyralog_log::limits::TIER_CACHE_BYTES_MIN;
use pyralog_seq::clock::DOWN_MS_MAX;
use pyralog_seq::pharaoh::SlotSet;
use pyralog_seq::scarab;
use pyralog_wire::limits as wire;

use super::{
    ClusterConfig, ConfigError, DataConfig, HousekeepingConfig, MemoryConfig, ServerConfig,
    ServerLimits, TierConfig,
};
use crate::limits;

impl ServerConfig {
    /// Validates all settings, without accessing any resource of the host.
    ///
    /// # Errors
    /// Returns the first invalid setting, in the order of the fields.
    pub fn validate(&self) -> Result<(), ConfigError> {
        self.validate_addresses()?;
        self.validate_names()?;
        self.validate_data()?;
        self.validate_ids()?;
        let interval = u64::try_from(self.checkpoint_interval.as_millis()).unwrap_or(u64::MAX);
        within("integrity.checkpoint_interval", interval, 10, 3_600_000, "ms")?;
        self.memory.validate()?;
        self.limits.validate()?;
        validate_cluster(&self.cluster, self.shards)?;
        self.tier.as_ref().map_or(Ok(()), TierConfig::validate)?;
        self.encryption.validate()?;
        self.log_defaults.check().map_err(|error| ConfigError {
            key: "logs",
            value: "…".into(),
            problem: error.to_string(),
        })?;
        self.housekeeping.validate()
    }

    fn validate_addresses(&self) -> Result<(), ConfigError> {
        let shards = u64::try_from(self.shards).unwrap_or(u64::MAX);
        within("server.shards", shards, 1, limits::SHARDS_MAX as u64, "cores")?;
        let port = u64::from(self.listen.port());
        let last = port + shards;
        if port != 0 && last > u64::from(u16::MAX) {
            return Err(ConfigError {
                key: "server.listen",
                value: self.listen.to_string(),
                problem: format!(
                    "{shards} shards also listen on the ports up to {last}, which is above 65535; choose a lower port"
                ),
            });
        }
        self.redis.map_or(Ok(()), |redis| redis.validate(self))?;
        if let Some(kafka) = &self.kafka {
            kafka.validate(self)?;
        }
        if let Some(http) = self.http
            && port != 0
            && http.port() != 0
            && (port..=last).contains(&u64::from(http.port()))
        {
            return Err(ConfigError {
                key: "http.listen",
                value: http.to_string(),
                problem: format!(
                    "the shards listen on the ports {port} to {last}; choose another port"
                ),
            });
        }
        Ok(())
    }

    fn validate_names(&self) -> Result<(), ConfigError> {
        let named = [
            ("server.node_name", Some(self.node_name.as_str())),
            ("server.advertised", self.advertised.as_deref()),
        ];
        for (key, name) in named {
            let Some(name) = name else { continue };
            if name.is_empty()
                || name.len() > limits::NODE_NAME_BYTES_MAX
                || name.chars().any(char::is_control)
            {
                return Err(ConfigError {
                    key,
                    value: format!("{name:?}"),
                    problem: format!(
                        "must have 1 to {} bytes and no control characters",
                        limits::NODE_NAME_BYTES_MAX
                    ),
                });
            }
        }
        for (key, id) in [("server.node_id", self.node_id), ("server.cluster_id", self.cluster_id)]
        {
            let Some(id) = id else { continue };
            within(key, id, 1, limits::NODE_ID_MAX, "(or omitted)")?;
        }
        Ok(())
    }

    fn validate_ids(&self) -> Result<(), ConfigError> {
        self.ids.slots.split(self.shards).map(drop).map_err(|error| ConfigError {
            key: "ids.slots",
            value: self.ids.slots.to_string(),
            problem: error.to_string(),
        })?;
        // Reject a value that was given in seconds instead of milliseconds. Such a timestamp would be earlier than all
        // ids, and so would silently have no effect.
        let (least, most) = (scarab::EPOCH_UNIX_MS, scarab::EXHAUSTED_UNIX_MS);
        match self.ids.not_before_unix_ms {
            0 => Ok(()),
            time => within("ids.not_before", time, least, most, "ms since 1970, or 0"),
        }
    }

    fn validate_data(&self) -> Result<(), ConfigError> {
        match &self.data {
            DataConfig::Dir(path) if path.as_os_str().is_empty() => Err(ConfigError {
                key: "server.data_dir",
                value: "\"\"".into(),
                problem: "specify a directory, or run with memory_only".into(),
            }),
            DataConfig::Dir(_) => Ok(()),
            DataConfig::MemoryOnly { max_memory } => within(
                "server.max_memory",
                *max_memory,
                pyralog_log::limits::MEMORY_BYTES_MIN,
                wire::MEMORY_BYTES_MAX,
                "bytes",
            ),
        }
    }
}

impl TierConfig {
    fn validate(&self) -> Result<(), ConfigError> {
        self.store.parsed_url().map_err(|problem| ConfigError {
            key: "tier.url",
            value: format!("\"{}\"", pyralog_store::without_credentials(&self.store.url)),
            problem,
        })?;
        let most = wire::MEMORY_BYTES_MAX;
        within("tier.cache_bytes", self.cache_bytes, TIER_CACHE_BYTES_MIN, most, "bytes")
    }
}

impl MemoryConfig {
    fn validate(&self) -> Result<(), ConfigError> {
        let frame = u64::from(wire::FRAME_BYTES_MAX);
        let most = wire::MEMORY_BYTES_MAX;
        within("memory.io_bytes", self.io_bytes as u64, 1 << 20, 64 << 30, "bytes")?;
        // A frame is briefly held twice: in the receive buffer, and as an append in flight.
        within("memory.in_flight_bytes_max", self.in_flight_bytes_max, 2 * frame, most, "bytes")?;
        within("memory.unwritten_bytes_max", self.unwritten_bytes_max, 0, most, "bytes")?;
        within("memory.fetched_bytes_max", self.fetched_bytes_max, frame, most, "bytes")?;
        within("memory.tail_bytes", self.tail_bytes, limits::TAIL_BYTES_MIN, most, "bytes")?;
        within("memory.journal_bytes", self.journal_bytes, 1 << 20, 1 << 30, "bytes")?;
        within("memory.memory_log_bytes_max", self.memory_log_bytes_max, 0, most, "bytes")
    }
}

impl ServerConfig {
    /// Checks the settings of a node that joined its cluster as an obelisk node.
    pub(crate) fn check_obelisk_member(&self) -> Result<(), ConfigError> {
        let (key, value, remedy) = if self.role.stores_records() {
            ("server.role", self.role.to_string(), "start it with --role obelisk")
        } else if self.ids.slots != SlotSet::ALL {
            ("ids.slots", self.ids.slots.to_string(), "it leases its slots, so remove the setting")
        } else {
            return Ok(());
        };
        let problem = format!("this node joined its cluster as an obelisk node: {remedy}");
        Err(ConfigError { key, value, problem })
    }
}

fn validate_cluster(cluster: &ClusterConfig, shards: usize) -> Result<(), ConfigError> {
    let last = u64::from(u16::MAX) - u64::try_from(shards).unwrap_or(u64::MAX);
    within(
        "cluster.listen",
        cluster.listen.port().into(),
        0,
        last,
        "to have a port for each shard",
    )?;
    for (key, text) in
        [("cluster.rack", Some(&cluster.rack)), ("cluster.advertised", cluster.advertised.as_ref())]
    {
        let bytes = text.map_or(0, String::len) as u64;
        within(key, bytes, 0, limits::NODE_NAME_BYTES_MAX as u64, "bytes long")?;
    }
    let has_port =
        |seed: &&String| seed.rsplit_once(':').is_some_and(|it| it.1.parse::<u16>().is_ok());
    if let Some(seed) = cluster.seeds.iter().find(|seed| !has_port(seed)) {
        let problem =
            "expected a host and the port of cluster.listen, such as node-1:7500".to_owned();
        return Err(ConfigError { key: "cluster.seeds", value: seed.clone(), problem });
    }
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    within("cluster.id_lease", ms(cluster.id_lease), 10_000, DOWN_MS_MAX, "ms")?;
    within("cluster.beat", ms(cluster.beat), 1, 60_000, "ms")?;
    // Several heartbeats may be lost before a node counts as unresponsive.
    within("cluster.silence", ms(cluster.silence), 6 * ms(cluster.beat), 600_000, "ms")
}

impl HousekeepingConfig {
    fn validate(&self) -> Result<(), ConfigError> {
        let (interval, day) = (self.interval, Duration::from_hours(24));
        if interval < limits::HOUSEKEEPING_INTERVAL_MIN || interval > day {
            return Err(ConfigError {
                key: "housekeeping.interval",
                value: format!("{interval:?}"),
                problem: "must be at least 10 milliseconds and at most a day".into(),
            });
        }
        let (least, most) = (limits::HOUSEKEEPING_IO_BYTES_MIN, wire::MEMORY_BYTES_MAX);
        let bytes = self.io_bytes_per_second;
        within("housekeeping.io_bytes_per_second", bytes, least, most, "bytes")?;
        within("scrub.bytes_per_second", self.scrub_bytes_per_second, 0, most, "bytes")?;
        let bytes = self.compaction_memory_bytes;
        within("compaction.memory_bytes", bytes, limits::COMPACTION_MEMORY_MIN, most, "bytes")?;
        let percent = u64::from(self.compaction_dirty_percent);
        within("compaction.dirty_percent", percent, 0, 100, "percent")
    }
}

impl ServerLimits {
    fn validate(&self) -> Result<(), ConfigError> {
        let frame = u64::from(wire::FRAME_BYTES_MAX);
        let connections = self.connections_max as u64;
        let connections_most = limits::CONNECTIONS_PER_SHARD_MAX as u64;
        within("limits.connections_max", connections, 1, connections_most, "connections")?;
        within(
            "limits.credit_requests",
            u64::from(self.credit_requests),
            1,
            u64::from(wire::CREDIT_REQUESTS_MAX),
            "requests",
        )?;
        within("limits.credit_bytes", self.credit_bytes, frame, 1 << 32, "bytes")?;
        // The protocol state machine requires room for one whole frame, plus a small response for each request in
        // flight.
        let small = u64::from(wire::SMALL_REPLY_BYTES_MAX);
        let outbox_least = frame + u64::from(self.credit_requests) * small;
        within("limits.outbox_bytes_max", self.outbox_bytes_max, outbox_least, 1 << 32, "bytes")?;
        let day = Duration::from_hours(24);
        for (key, value) in [
            ("limits.handshake_timeout", self.handshake_timeout),
            ("limits.idle_timeout", self.idle_timeout),
            ("limits.frame_timeout", self.frame_timeout),
            ("limits.shutdown_grace", self.shutdown_grace),
        ] {
            if value.is_zero() || value > day {
                return Err(ConfigError {
                    key,
                    value: format!("{value:?}"),
                    problem: "must be above zero and at most a day".into(),
                });
            }
        }
        Ok(())
    }
}

fn within(
    key: &'static str,
    value: u64,
    least: u64,
    most: u64,
    unit: &str,
) -> Result<(), ConfigError> {
    if (least..=most).contains(&value) {
        return Ok(());
    }
    Err(ConfigError {
        key,
        value: value.to_string(),
        problem: format!("must be between {least} and {most} {unit}"),
    })
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::path::PathBuf;

    use pyralog_seq::pharaoh::SlotSet;

    use super::*;

    fn refused(change: impl FnOnce(&mut ServerConfig)) -> ConfigError {
        let mut config = ServerConfig::default();
        change(&mut config);
        config.validate().unwrap_err()
    }

    #[test]
    fn defaults_are_valid_and_listen_on_loopback() {
        let config = ServerConfig::default();
        assert_eq!(config.validate(), Ok(()));
        assert!(config.listen.ip().is_loopback());
        assert!(config.http.is_some_and(|http| http.ip().is_loopback()));
    }

    #[test]
    fn a_refusal_names_key_value_and_rule() {
        let error = refused(|config| config.shards = 0);
        assert_eq!(error.to_string(), "server.shards = 0: must be between 1 and 256 cores");
    }

    #[test]
    fn ports_of_shards_must_exist_and_leave_http_alone() {
        let error = refused(|config| {
            config.shards = 4;
            config.listen.set_port(65_533);
        });
        assert_eq!(error.key, "server.listen");
        let error = refused(|config| {
            config.shards = 4;
            config.http = Some(SocketAddr::from(([127, 0, 0, 1], 7404)));
        });
        assert_eq!(error.key, "http.listen");
    }

    #[test]
    fn every_rule_of_the_rest_is_enforced() {
        let keys = [
            refused(|config| config.node_name = String::new()).key,
            refused(|config| config.advertised = Some("a\nb".into())).key,
            refused(|config| config.node_id = Some(0)).key,
            refused(|config| config.cluster_id = Some(0)).key,
            refused(|config| config.ids.slots = SlotSet::EMPTY).key,
            refused(|config| config.ids.not_before_unix_ms = u64::MAX).key,
            refused(|config| config.ids.not_before_unix_ms = 1_766_092_800).key,
            refused(|config| config.data = DataConfig::Dir(PathBuf::new())).key,
            refused(|config| config.data = DataConfig::MemoryOnly { max_memory: 1 }).key,
            refused(|config| config.memory.in_flight_bytes_max = 1).key,
            refused(|config| config.memory.unwritten_bytes_max = u64::MAX).key,
            refused(|config| config.limits.credit_requests = 0).key,
            refused(|config| config.limits.idle_timeout = Duration::ZERO).key,
            refused(|config| config.cluster.listen.set_port(u16::MAX)).key,
            refused(|config| config.cluster.rack = "r".repeat(256)).key,
            refused(|config| config.cluster.silence = config.cluster.beat).key,
            refused(|config| config.housekeeping.interval = Duration::ZERO).key,
            refused(|config| config.housekeeping.io_bytes_per_second = 0).key,
            refused(|config| config.housekeeping.scrub_bytes_per_second = u64::MAX).key,
            refused(|config| config.housekeeping.compaction_memory_bytes = 1).key,
            refused(|config| config.housekeeping.compaction_dirty_percent = 101).key,
        ];
        let expected = [
            "server.node_name",
            "server.advertised",
            "server.node_id",
            "server.cluster_id",
            "ids.slots",
            "ids.not_before",
            "ids.not_before",
            "server.data_dir",
            "server.max_memory",
            "memory.in_flight_bytes_max",
            "memory.unwritten_bytes_max",
            "limits.credit_requests",
            "limits.idle_timeout",
            "cluster.listen",
            "cluster.rack",
            "cluster.silence",
            "housekeeping.interval",
            "housekeeping.io_bytes_per_second",
            "scrub.bytes_per_second",
            "compaction.memory_bytes",
            "compaction.dirty_percent",
        ];
        assert_eq!(keys, expected);
    }
}
