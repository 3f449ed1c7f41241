//! The table of setting keys. The parser, the help and the documentation are generated from each key's name, kind,
//! default and description.

mod table;

use pyralog_wire::limits as wire;

use super::value::Kind;
pub(crate) use table::KEYS;

/// The maximum frame size of the protocol. No byte budget of a connection or shard may be smaller.
const FRAME_BYTES: u64 = wire::FRAME_BYTES_MAX as u64;

/// The minimum outbox size: one full frame, plus a small response for each request that a connection may have in flight
/// by default. If connections get more request credit, the server requires a larger outbox.
const OUTBOX_BYTES_MIN: u64 =
    FRAME_BYTES + wire::CREDIT_REQUESTS as u64 * wire::SMALL_REPLY_BYTES_MAX as u64;
const CREDIT_REQUESTS_MAX: u64 = wire::CREDIT_REQUESTS_MAX as u64;
const PARTITIONS_MAX: u64 = wire::PARTITIONS_MAX as u64;
const DAY_NS: u64 = 86_400_000_000_000;

/// The definition of one setting.
#[derive(Debug)]
pub(crate) struct Key {
    /// The full name, in the form `section.key`.
    pub(crate) name: &'static str,
    /// The kind of values that the setting accepts.
    pub(crate) kind: Kind,
    /// The default value, in the syntax of `--set name=value`.
    pub(crate) default: &'static str,
    /// The description, in lines of at most 90 columns.
    pub(crate) doc: &'static [&'static str],
}

impl Key {
    /// Returns the part of the name before the dot.
    pub(crate) fn section(&self) -> &'static str {
        self.name.split_once('.').map_or(self.name, |(section, _)| section)
    }

    /// Returns the part of the name after the dot.
    pub(crate) fn leaf(&self) -> &'static str {
        self.name.split_once('.').map_or(self.name, |(_, leaf)| leaf)
    }
}

/// The name and description of each section, in the order in which they are printed.
pub(crate) const SECTIONS: [(&str, &str); 19] = [
    ("server", "The node's identity, data directory, listen address and number of cores."),
    ("ids", "Unique ids, see docs/concepts/sequencers.md."),
    ("integrity", "Logs with proofs, see docs/concepts/proofs.md."),
    ("http", "Metrics, health checks and records over HTTP, see docs/clients/http.md."),
    ("kafka", "The Kafka protocol, see docs/clients/kafka.md."),
    ("redis", "The Redis protocol for key-value spaces, see docs/clients/redis.md."),
    ("tls", "The server's TLS certificate for all client ports, see docs/operate/tls.md."),
    (
        "encryption",
        "Master keys for logs that are encrypted at rest, see docs/operate/encryption.md.",
    ),
    ("memory", "Memory budgets, per shard unless stated otherwise."),
    ("limits", "Connection limits and timeouts."),
    ("cluster", "Communication with the other nodes, if this node belongs to a cluster."),
    ("housekeeping", "Background work: retention, compaction, compression and uploads."),
    (
        "scrub",
        "Scrubbing rereads closed segments to detect corruption, see docs/concepts/storage.md.",
    ),
    ("tier", "The object store for closed segments of tiered logs, see docs/concepts/storage.md."),
    ("compaction", "Compaction of logs that keep the newest record of each key."),
    ("logs", "Defaults of `pyralog log create` for options that its flags do not set."),
    ("observability", "The server's log output."),
    ("client", "Defaults of the client commands (log, produce, consume, status)."),
    ("query", "Resource limits for `pyralog sql` queries, see docs/clients/sql.md."),
];

/// Returns the key with this name, if it exists.
pub(crate) fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_belongs_to_a_printed_section_and_keys_of_one_stand_together() {
        let mut sections: Vec<&str> = KEYS.iter().map(Key::section).collect();
        sections.dedup();
        assert_eq!(sections, SECTIONS.map(|(name, _)| name));
    }

    #[test]
    fn docs_fit_a_terminal_and_names_are_unique() {
        for (index, key) in KEYS.iter().enumerate() {
            assert!(key.doc.iter().all(|line| line.len() <= 92), "{}", key.name);
            assert!(KEYS[..index].iter().all(|other| other.name != key.name), "{}", key.name);
        }
    }
}
