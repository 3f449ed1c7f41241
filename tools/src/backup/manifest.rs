//! The manifest of a backup, which lists its contents and the BLAKE3 hash of every file. It is written last, and
//! atomically.
//!
//! ```text
//! PYRALOG-BACKUP 3
//! { one line of JSON }
//! blake3 <64 hex digits, of everything before this line>
//! ```
//!
//! Files that the manifest does not list are not part of the backup. A log's configuration is stored as the catalog
//! command that creates the log. A release can therefore read a backup if it can read the catalog format that was in
//! use when the backup was taken.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

use pyralog_formats::hex::from_hex;
use pyralog_log::ids::LogId;
use pyralog_log::merkle::nodes_before;
use pyralog_log::proof::checkpoint::CHECKPOINT_BYTES;
use pyralog_log::proof::{Checkpoint, SignedCheckpoint};
use pyralog_runtime::file::blocking;
use pyralog_shard::catalog::{self, LogEntry};
use pyralog_text::exit::{Failure, Status};
use pyralog_wire::LogStorage;
use pyralog_wire::message::{ChangeAccount, CounterMode, LogProperty, SpaceConfig, WrappedKey};
use serde::{Deserialize, Serialize};

use crate::limits::BACKUP_MANIFEST_BYTES_MAX;

/// The file name of the manifest in a backup directory.
pub(crate) const MANIFEST_NAME: &str = "manifest";

const FIRST_LINE: &str = "PYRALOG-BACKUP 3";
/// The first line of format version 2, which does not say whether logs have gained partitions.
const FIRST_LINE_2: &str = "PYRALOG-BACKUP 2";
/// The first line of format version 1, which has no accounts or replica counts.
const FIRST_LINE_1: &str = "PYRALOG-BACKUP 1";

/// The content of a manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Manifest {
    /// The id of the cluster that was backed up.
    pub(crate) cluster: u64,
    /// The start time of the backup on the server's clock, in microseconds since the Unix epoch.
    pub(crate) taken_us: i64,
    /// The latest timestamp that an issued id may have (inclusive), in milliseconds since the Unix epoch.
    pub(crate) ids_until_ms: u64,
    /// The logs, sorted by id.
    pub(crate) logs: Vec<LogBackup>,
    /// The counters, sorted by name.
    pub(crate) counters: Vec<CounterBackup>,
    /// The catalog commands that add the accounts, in hex and in order. `None` if the accounts were not copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) accounts: Option<Vec<String>>,
}

/// The replica count of a log that has several replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Replication {
    /// The number of replicas of each partition.
    pub(crate) replicas: u32,
    /// The number of replicas in the write quorum.
    pub(crate) quorum: u32,
}

impl Replication {
    /// Returns `None` for a single replica.
    pub(crate) fn of(replicas: u32, quorum: u32) -> Option<Self> {
        (replicas > 1).then_some(Self { replicas, quorum })
    }
}

/// The backup of one log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LogBackup {
    /// The log's id in the backed-up cluster.
    pub(crate) id: u64,
    /// The name on the server.
    pub(crate) name: String,
    /// The catalog command that creates the log, in hex.
    pub(crate) create: String,
    /// The replica count, if the log has several replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replication: Option<Replication>,
    /// Whether a log with several partitions has gained any. `None` if the server did not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) repartitioned: Option<bool>,
    /// The partitions that were unavailable. For these partitions, the backup has only what an earlier run copied.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) skipped: Vec<u32>,
    /// The number of stored records that the backup lacks because the node had no quorum and could not confirm them as
    /// committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) unconfirmed: Option<u64>,
    /// The partitions, in order. Empty for an in-memory log.
    pub(crate) partitions: Vec<PartitionBackup>,
}

/// The backup of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PartitionBackup {
    /// The partition number.
    pub(crate) partition: u32,
    /// The oldest offset in the backup.
    pub(crate) low: u64,
    /// The offset after the last record.
    pub(crate) high: u64,
    /// The batch files, in offset order. Together with `holes` they cover all offsets from `low` to `high`.
    pub(crate) files: Vec<BatchFile>,
    /// The half-open offset ranges that the server could not read, in order.
    pub(crate) holes: Vec<(u64, u64)>,
    /// The header of the last copied batch, in hex. A later backup uses this header to check that it is continuing the
    /// same log.
    pub(crate) last: Option<String>,
    /// The Merkle tree, if the log has proofs and the partition has a checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tree: Option<TreeBackup>,
}

/// The backup of a partition's Merkle tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TreeBackup {
    /// The server's checkpoint, in hex. It includes the signature only if the log is `signed`.
    pub(crate) checkpoint: String,
    /// The files that hold all nodes of the checkpoint's tree, ordered by node number.
    pub(crate) files: Vec<NodeFile>,
}

/// A file of Merkle tree nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeFile {
    /// The number of the file's first node.
    pub(crate) first: u64,
    /// The number of the file's last node, plus one.
    pub(crate) next: u64,
    /// The BLAKE3 hash of the file, in hex.
    pub(crate) blake3: String,
}

/// A file of batches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct BatchFile {
    /// The offset of the first record, or the first offset that the first batch covers.
    pub(crate) first: u64,
    /// The offset after the last record.
    pub(crate) next: u64,
    /// The length of the file, in bytes.
    pub(crate) bytes: u64,
    /// The number of records in the file.
    pub(crate) records: u64,
    /// The BLAKE3 hash of the file, in hex.
    pub(crate) blake3: String,
}

/// The backup of a counter: its configuration and value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CounterBackup {
    /// The name on the server.
    pub(crate) name: String,
    /// The name of the counter's mode.
    pub(crate) mode: String,
    /// The count of numbers in each reservation.
    pub(crate) block: u64,
    /// The interval between syncs in `unsafe-interval` mode, in milliseconds.
    pub(crate) interval_ms: u32,
    /// An upper bound on the numbers that the counter had issued when the backup ended.
    pub(crate) value: u64,
}

impl Manifest {
    /// Reads the manifest in `dir`. Returns `None` if it does not exist, which means that no backup was ever completed
    /// there.
    ///
    /// # Errors
    /// Fails if the manifest cannot be read or is corrupt.
    pub(crate) fn read(dir: &Path) -> Result<Option<Self>, Failure> {
        let path = dir.join(MANIFEST_NAME);
        match blocking::read_start(&path, BACKUP_MANIFEST_BYTES_MAX + 1) {
            Ok(bytes) => Self::decode(&bytes).map(Some).map_err(|problem| {
                Failure::new(Status::VerificationFailed, format!("{}: {problem}", path.display()))
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Failure::failed(format!("cannot read {}: {error}", path.display()))),
        }
    }

    /// Atomically and durably replaces the manifest in `dir`.
    ///
    /// # Errors
    /// Fails if the manifest cannot be written. The previous manifest then remains.
    pub(crate) fn write(&self, dir: &Path) -> Result<(), Failure> {
        let bytes = self.encode();
        if bytes.len() > BACKUP_MANIFEST_BYTES_MAX {
            return Err(Failure::failed(format!(
                "the manifest would have {} bytes, more than {BACKUP_MANIFEST_BYTES_MAX}",
                bytes.len()
            ))
            .hint("back up into a new directory, which starts with fewer and larger files"));
        }
        let path = dir.join(MANIFEST_NAME);
        blocking::write_atomic(&path, "manifest.new", &bytes)
            .map_err(|error| Failure::failed(format!("cannot write {}: {error}", path.display())))
    }

    /// Describes the records that are missing from the backup, with one phrase for each cause.
    pub(crate) fn omissions(&self) -> Vec<String> {
        self.logs.iter().flat_map(LogBackup::omissions).collect()
    }

    /// Encodes the manifest in its stored form.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let json =
            serde_json::to_string(self).expect("numbers and strings always serialize to JSON");
        let is_new = self.accounts.is_some()
            || self
                .logs
                .iter()
                .any(|log| log.replication.is_some() || log.omissions().next().is_some());
        let first = match (self.logs.iter().any(|log| log.repartitioned.is_some()), is_new) {
            (true, _) => FIRST_LINE,
            (false, true) => FIRST_LINE_2,
            (false, false) => FIRST_LINE_1,
        };
        let mut text = format!("{first}\n{json}\n");
        let hash = blake3::hash(text.as_bytes()).to_hex();
        text.push_str("blake3 ");
        text.push_str(&hash);
        text.push('\n');
        text.into_bytes()
    }

    fn decode(bytes: &[u8]) -> Result<Self, String> {
        let text =
            std::str::from_utf8(bytes).map_err(|_| "the file is not UTF-8 text".to_owned())?;
        if bytes.len() > BACKUP_MANIFEST_BYTES_MAX {
            return Err(format!("the file is longer than {BACKUP_MANIFEST_BYTES_MAX} bytes"));
        }
        let first = text.lines().next().unwrap_or_default();
        if ![FIRST_LINE, FIRST_LINE_2, FIRST_LINE_1].contains(&first) {
            return Err(match first.strip_prefix("PYRALOG-BACKUP ") {
                Some(version) => {
                    format!(
                        "the manifest has the unknown version {version}; use the release of \
                         Pyralog that wrote it"
                    )
                }
                None => "the file is not a backup manifest".to_owned(),
            });
        }
        let end = text.trim_end_matches('\n').rfind('\n').map_or(0, |at| at + 1);
        let said = text[end..].trim_end().strip_prefix("blake3 ").unwrap_or_default();
        if said != blake3::hash(&bytes[..end]).to_hex().as_str() {
            return Err(
                "the BLAKE3 hash does not match: the file is corrupt or was edited".to_owned()
            );
        }
        let manifest: Self = serde_json::from_str(&text[FIRST_LINE.len() + 1..end])
            .map_err(|error| error.to_string())?;
        manifest.check().map(|()| manifest)
    }

    /// Checks that the manifest is internally consistent.
    fn check(&self) -> Result<(), String> {
        if !self.logs.windows(2).all(|pair| pair[0].id < pair[1].id) {
            return Err("the logs are not sorted by id".to_owned());
        }
        let mut names = BTreeSet::new();
        for log in &self.logs {
            log.check()?;
            if !names.insert(&log.name) {
                return Err(format!("two logs are named {}", log.name));
            }
            for partition in &log.partitions {
                partition.check(self.cluster, log.id).map_err(|problem| {
                    format!("{} partition {}: {problem}", log.name, partition.partition)
                })?;
            }
        }
        self.account_changes()?;
        self.counters.iter().try_for_each(|counter| counter.mode().map(drop))
    }

    /// Returns the changes that add the accounts.
    ///
    /// # Errors
    /// Fails if an entry is not a valid command that adds an account.
    pub(crate) fn account_changes(&self) -> Result<Vec<ChangeAccount>, String> {
        let change = |hex: &String| match from_hex(hex).map(|bytes| catalog::decode(&bytes)) {
            Some(Ok(catalog::Command::Account(change @ ChangeAccount::Add(..)))) => Ok(change),
            _ => Err("an account entry is malformed".to_owned()),
        };
        self.accounts.iter().flatten().map(change).collect()
    }

    /// Returns the total bytes and records of all batch files.
    pub(crate) fn totals(&self) -> (u64, u64) {
        let partitions = self.logs.iter().flat_map(|log| &log.partitions);
        let files = partitions.flat_map(|partition| &partition.files);
        files.fold((0_u64, 0_u64), |(bytes, records), file| {
            (bytes.saturating_add(file.bytes), records.saturating_add(file.records))
        })
    }
}

impl LogBackup {
    fn omissions(&self) -> impl Iterator<Item = String> {
        let name = &self.name;
        let skipped =
            self.skipped.iter().map(move |it| format!("partition {name}/{it} was unavailable"));
        skipped.chain(
            self.unconfirmed.map(|it| {
                format!("{it} of the records in {name} could not be confirmed as committed")
            }),
        )
    }

    /// Checks that the name and the partitions match the log's create command.
    fn check(&self) -> Result<(), String> {
        let (LogEntry { name, config, .. }, _) = self.creation()?;
        let count = match config.storage {
            LogStorage::Durable => config.partitions,
            LogStorage::Memory => 0,
        };
        if name != self.name || !self.partitions.iter().map(|one| one.partition).eq(0..count) {
            return Err(format!(
                "log {} does not match its configuration, which describes `{name}` with {count} \
                 partitions",
                self.name
            ));
        }
        Ok(())
    }

    /// Decodes the create command into the log's catalog entry and wrapped encryption key.
    ///
    /// # Errors
    /// Fails if the command is malformed or does not create this log.
    pub(crate) fn creation(&self) -> Result<(LogEntry, Option<WrappedKey>), String> {
        let wrong = || format!("log {} has an invalid configuration", self.name);
        let bytes = from_hex(&self.create).ok_or_else(wrong)?;
        match catalog::decode(&bytes) {
            Ok(command) => command.creation(LogId::new(self.id)).ok_or_else(wrong),
            Err(error) => Err(format!("{}: {error}", wrong())),
        }
    }

    /// Returns the log's properties.
    pub(crate) fn properties(&self) -> Vec<LogProperty> {
        match from_hex(&self.create).map(|bytes| catalog::decode(&bytes)) {
            Some(Ok(catalog::Command::WithProperties(_, properties))) => properties,
            _ => Vec::new(),
        }
    }

    /// Returns the log's key-value space configuration, or `None` if the log is not a key-value space.
    pub(crate) fn space(&self) -> Option<SpaceConfig> {
        match catalog::decode(&from_hex(&self.create)?) {
            Ok(catalog::Command::CreateSpace(_, config)) => Some(config),
            _ => None,
        }
    }
}

impl PartitionBackup {
    /// Checks that the files and holes cover all offsets from the low to the high watermark, and that the Merkle tree
    /// belongs to this partition.
    fn check(&self, cluster: u64, log: u64) -> Result<(), String> {
        if let Some(tree) = &self.tree {
            let of = tree.check()?;
            if (of.cluster, of.log.get(), of.partition.get()) != (cluster, log, self.partition) {
                return Err("the Merkle tree belongs to another partition".to_owned());
            }
            if of.end_offset.get() > self.high {
                let (end, high) = (of.end_offset, self.high);
                return Err(format!(
                    "the Merkle tree ends at offset {end}, but the records end at {high}"
                ));
            }
        }
        let files = self.files.iter().map(|file| (file.first, file.next));
        let mut ranges: Vec<(u64, u64)> = files.chain(self.holes.iter().copied()).collect();
        ranges.sort_unstable();
        let mut at = ranges.first().map_or(self.low, |(first, _)| (*first).min(self.low));
        for (first, next) in ranges {
            if first > at || next <= first {
                return Err(format!("offsets from {at} to {first} are missing"));
            }
            at = at.max(next);
        }
        if at < self.high || self.low > self.high {
            return Err(format!("offsets from {at} to {} are missing", self.high));
        }
        Ok(())
    }
}

impl TreeBackup {
    /// Decodes the server's checkpoint, and verifies its signature if it has one.
    ///
    /// # Errors
    /// Fails if the checkpoint is malformed or its signature is invalid.
    pub(crate) fn checkpoint(&self) -> Result<Checkpoint, String> {
        let bytes = from_hex(&self.checkpoint).ok_or("the checkpoint is not valid hex")?;
        if bytes.len() == CHECKPOINT_BYTES {
            let signed = SignedCheckpoint::decode(&bytes).map_err(|error| error.to_string())?;
            return Ok(*signed.checkpoint());
        }
        let statement = bytes.as_slice().try_into();
        let statement = statement.map_err(|_| "the checkpoint has an invalid length".to_owned())?;
        Checkpoint::decode(statement).map_err(|error| error.to_string())
    }

    /// Checks that the files hold every node of the checkpoint's tree exactly once and in order. Returns the
    /// checkpoint.
    fn check(&self) -> Result<Checkpoint, String> {
        let checkpoint = self.checkpoint()?;
        if checkpoint.tree_size > checkpoint.end_offset.get() {
            return Err("the Merkle tree has more batches than records".to_owned());
        }
        let mut at = 0;
        for file in &self.files {
            if file.first != at || file.next <= at {
                return Err(format!("node {at} of the Merkle tree is missing or duplicated"));
            }
            at = file.next;
        }
        if checkpoint.tree_size > 1 << 62 || at != nodes_before(checkpoint.tree_size) {
            return Err(format!(
                "the files have {at} Merkle tree nodes, which does not match the checkpoint's \
                 tree size"
            ));
        }
        Ok(checkpoint)
    }
}

impl CounterBackup {
    /// Returns the counter's mode.
    ///
    /// # Errors
    /// Fails if the mode name is unknown.
    pub(crate) fn mode(&self) -> Result<CounterMode, String> {
        let named = CounterMode::NAMES.iter().find(|(_, name)| *name == self.mode);
        named
            .map(|(mode, _)| *mode)
            .ok_or_else(|| format!("the counter mode {} is unknown", self.mode))
    }
}

#[cfg(test)]
mod tests;
