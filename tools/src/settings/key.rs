//! The table of keys: name, kind, default and text, from which parsing, help and docs are made.

mod table;

use super::value::Kind;
pub(crate) use table::KEYS;

/// One setting.
#[derive(Debug)]
pub(crate) struct Key {
    /// `section.key`.
    pub(crate) name: &'static str,
    /// What values it takes.
    pub(crate) kind: Kind,
    /// Its default, as it would stand after `--set name=`.
    pub(crate) default: &'static str,
    /// What it does, in lines of at most 90 columns.
    pub(crate) doc: &'static [&'static str],
}

impl Key {
    /// The part before the dot.
    pub(crate) fn section(&self) -> &'static str {
        self.name.split_once('.').map_or(self.name, |(section, _)| section)
    }

    /// The part after the dot.
    pub(crate) fn leaf(&self) -> &'static str {
        self.name.split_once('.').map_or(self.name, |(_, leaf)| leaf)
    }
}

/// What each section is about, in the order in which they are printed.
pub(crate) const SECTIONS: [(&str, &str); 19] = [
    (
        "server",
        "The node: who it is, where its data lives, where it listens, how many cores it uses.",
    ),
    ("ids", "Unique ids, see docs/concepts/sequencers.md."),
    ("integrity", "Logs with proofs, see docs/concepts/proofs.md."),
    ("http", "Metrics, health, and records over HTTP, see docs/clients/http.md."),
    ("kafka", "The protocol of Kafka, see docs/clients/kafka.md."),
    ("redis", "The protocol of Redis, for key-value spaces, see docs/clients/redis.md."),
    (
        "tls",
        "The certificate of the server, for all its ports for clients, see docs/operate/tls.md.",
    ),
    (
        "encryption",
        "The master keys of logs that are encrypted at rest, see docs/operate/encryption.md.",
    ),
    ("memory", "Memory budgets, of each shard unless said otherwise."),
    ("limits", "Limits of connections."),
    ("cluster", "How a node speaks with the others of its cluster, if it belongs to one."),
    ("housekeeping", "Background work: retention, compaction and uploads."),
    ("scrub", "Reading closed segments again to find damage, see docs/concepts/storage.md."),
    ("tier", "The object store for closed segments of tiered logs, see docs/concepts/storage.md."),
    ("compaction", "Compaction of logs that keep the newest record of each key."),
    ("logs", "What `pyralog log create` gives a new log when its flags do not say."),
    ("observability", "What the server prints."),
    ("client", "Defaults of the client commands (log, produce, consume, status)."),
    ("query", "What a query of `pyralog sql` may use, see docs/clients/sql.md."),
];

/// The key of that name.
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
