//! The catalog of logs and accounts: a state machine that is driven by a command log and is identical on every core.
//!
//! Shard 0 proposes a command and appends it to the catalog's partition. Once the command is synced, shard 0 sends it
//! to all cores, which call [`Catalog::apply`] in order. The state depends only on the commands, never on a clock,
//! randomness or a node setting. A replay after a restart therefore reaches the same state. For the same reason, a
//! cluster can commit commands through Raft instead, without a change to this module. If a command is no longer valid
//! when it is applied, every core rejects it in the same way, and only the catalog version changes.
//!
//! Log ids are allocated in order and never reused, even after a deletion. A deleted log's directory or producer
//! sessions are therefore never attributed to a new log with the same name. Id 0 is the catalog itself.

#![forbid(unsafe_code)]

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use pyralog_formats::ids::{LogId, Timestamp};
use pyralog_wire::config::ConfigError;
use pyralog_wire::message::{ChangeAccount, LogProperty, SpaceConfig, WrappedKey};
use pyralog_wire::name::{self, NameError};
use pyralog_wire::{LogConfig, limits as wire};

use crate::limits::{CATALOG_BYTES_MAX, LOGS_MAX, PARTITIONS_TOTAL_MAX};

pub mod limits;
mod properties;
pub mod replies;
mod size;
mod snapshot;
mod spaces;
mod stored;
pub mod stripes;

pub use pyralog_auth::Accounts;
pub use stored::{MalformedCommand, decode, encode};

/// A change to the catalog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Creates a log with the next free id.
    Create {
        /// The name of the log.
        name: String,
        /// The configuration of the log.
        config: LogConfig,
        /// The time at which the proposer received the request.
        created: Timestamp,
    },
    /// Creates a log that is encrypted at rest.
    CreateEncrypted {
        /// The name of the log.
        name: String,
        /// The configuration of the log.
        config: LogConfig,
        /// The time at which the proposer received the request.
        created: Timestamp,
        /// The log's encryption key, wrapped with a master key.
        key: WrappedKey,
    },
    /// Replaces the stored key of an encrypted log with the same key, newly wrapped.
    Rewrap {
        /// The id of the log.
        id: LogId,
        /// The same key as before, in its new wrapping.
        key: WrappedKey,
    },
    /// Replaces the configuration of a log.
    Alter {
        /// The id of the log.
        id: LogId,
        /// The complete new configuration.
        config: LogConfig,
    },
    /// Adds partitions to a log.
    AddPartitions {
        /// The id of the log.
        id: LogId,
        /// The new total number of partitions.
        partitions: u32,
    },
    /// Deletes a log permanently.
    Delete {
        /// The id of the log.
        id: LogId,
    },
    /// Changes an account.
    Account(ChangeAccount),
    /// Creates a key-value space. The inner command creates its log.
    CreateSpace(Box<Command>, SpaceConfig),
    /// Replaces the configuration of a key-value space.
    AlterSpace(LogId, SpaceConfig),
    /// Replaces the properties of the log that the inner command creates or alters.
    WithProperties(Box<Command>, Vec<LogProperty>),
}

impl Command {
    /// Returns the command that creates a log. The log is encrypted if `key` is set.
    #[must_use]
    pub fn create(
        name: String,
        config: LogConfig,
        created: Timestamp,
        key: Option<WrappedKey>,
    ) -> Self {
        match key {
            Some(key) => Self::CreateEncrypted { name, config, created, key },
            None => Self::Create { name, config, created },
        }
    }

    /// Returns the entry and the key of the log that this command would create with `id`, or `None` if it creates no
    /// log.
    #[must_use]
    pub fn creation(&self, id: LogId) -> Option<(LogEntry, Option<WrappedKey>)> {
        let (name, config, created, key) = match self.clone() {
            Self::Create { name, config, created } => (name, config, created, None),
            Self::CreateEncrypted { name, config, created, key } => {
                (name, config, created, Some(key))
            }
            Self::CreateSpace(inner, _) | Self::WithProperties(inner, _) => {
                return inner.creation(id);
            }
            _ => return None,
        };
        Some((LogEntry { id, name, config, created }, key))
    }
}

/// The effect of an applied command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Applied {
    /// This log was created.
    Created(LogEntry),
    /// The configuration of this log was changed.
    Altered(LogEntry),
    /// Partitions were added to this log.
    Extended(LogEntry),
    /// This log was deleted.
    Deleted(LogEntry),
    /// An account was changed.
    Account,
}

/// The reason why the catalog rejects a command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CatalogError {
    /// The name is invalid.
    #[error("{0}")]
    Name(NameError),
    /// The configuration is invalid.
    #[error("{0}")]
    Config(ConfigError),
    /// A log with this name already exists.
    #[error("a log with this name already exists (id {id})")]
    NameTaken {
        /// The id of the existing log.
        id: LogId,
    },
    /// No log has this id.
    #[error("there is no log with id {id}")]
    UnknownLog {
        /// The unknown id.
        id: LogId,
    },
    /// The command alters a field that cannot be changed this way. The storage and integrity settings are fixed at
    /// creation, and partitions are added with a separate command.
    #[error("{field} is fixed at creation: create another log")]
    Immutable {
        /// The field that would change.
        field: &'static str,
    },
    /// The command would reduce the number of partitions, which is not supported.
    #[error(
        "the log has {now} partitions, and none can be removed: create a log with fewer \
         partitions and copy the records"
    )]
    FewerPartitions {
        /// The current number of partitions.
        now: u32,
    },
    /// Partitions cannot be added, because a feature of the log requires all records of a key to be in one partition.
    #[error(
        "cannot add partitions to a log with {feature}, because keys would move to other \
         partitions, away from their earlier records. Create a log with more partitions and copy \
         the records"
    )]
    WouldSplitKeys {
        /// The feature of the log that prevents the change.
        feature: &'static str,
    },
    /// A key-based feature cannot be enabled, because partitions were added and a key may have records in two of them.
    #[error(
        "partitions were added to the log, so a key may have records in two of them, and \
         {feature} would give wrong results: create another log with {feature} and copy the \
         records"
    )]
    KeysSplit {
        /// The feature that requires all records of a key in one partition.
        feature: &'static str,
    },
    /// The account change is invalid, for the given reason.
    #[error("{0}")]
    Account(String),
    /// The change is invalid for a key-value space, for the given reason.
    #[error("{0}")]
    Space(String),
    /// The node has reached the maximum number of logs.
    #[error("the limit of {LOGS_MAX} logs is reached: delete some first")]
    TooManyLogs,
    /// The logs and accounts together would no longer fit in a Raft snapshot.
    #[error(
        "the definitions of all logs and accounts are limited to {} MiB: delete logs or accounts, \
         or replace grants with roles and prefixes",
        CATALOG_BYTES_MAX >> 20
    )]
    TooLarge,
    /// The node would exceed the maximum number of partitions.
    #[error(
        "a node holds at most {PARTITIONS_TOTAL_MAX} partitions, and only {free} more can be \
         added: use fewer partitions or delete logs"
    )]
    TooManyPartitions {
        /// The number of partitions that can still be added.
        free: u64,
    },
}

/// The catalog's entry for a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// The id of the log.
    pub id: LogId,
    /// The name.
    pub name: String,
    /// The configuration of the log.
    pub config: LogConfig,
    /// The time at which the log was created.
    pub created: Timestamp,
}

/// The logs of the cluster. Every core holds a replica, and the replica on shard 0 is updated first.
///
/// Invariant: `names` and `logs` describe the same logs, all ids are below `next_id`, `partitions` is the sum over
/// `logs`, and `repartitioned` is a subset of `logs`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Catalog {
    logs: BTreeMap<LogId, LogEntry>,
    names: BTreeMap<String, LogId>,
    /// The logs whose partition count was increased. In these logs, a key may have records in two partitions.
    repartitioned: BTreeSet<LogId>,
    /// The wrapped keys of the encrypted logs.
    keys: BTreeMap<LogId, WrappedKey>,
    spaces: BTreeMap<LogId, SpaceConfig>,
    properties: BTreeMap<LogId, Vec<LogProperty>>,
    accounts: Accounts,
    next_id: u64,
    partitions: u64,
    /// The sum of `log_bytes` over `logs`.
    logs_bytes: usize,
    version: u64,
}

impl Default for Catalog {
    fn default() -> Self {
        Self {
            logs: BTreeMap::new(),
            names: BTreeMap::new(),
            logs_bytes: 0,
            repartitioned: BTreeSet::new(),
            keys: BTreeMap::new(),
            spaces: BTreeMap::new(),
            properties: BTreeMap::new(),
            accounts: Accounts::default(),
            next_id: 1,
            partitions: 0,
            version: 0,
        }
    }
}

impl Catalog {
    /// Applies the next command. The same commands produce the same state and the same results on every core.
    ///
    /// # Errors
    /// Returns a [`CatalogError`] if the command is invalid in the current state. In that case only
    /// [`Catalog::version`] changes.
    ///
    /// # Panics
    /// Panics only if the catalog's invariant is broken.
    pub fn apply(&mut self, command: &Command) -> Result<Applied, CatalogError> {
        self.version += 1;
        self.check(command)?;
        let target = self.target(command);
        let bytes_before = target.map_or(0, |id| self.log_bytes(id));
        let applied = self.execute(command);
        self.logs_bytes =
            self.logs_bytes - bytes_before + target.map_or(0, |id| self.log_bytes(id));
        assert_eq!(
            self.names.len(),
            self.logs.len(),
            "`names` and `logs` must describe the same logs"
        );
        Ok(applied)
    }

    /// Returns the log that a command creates, changes or deletes.
    fn target(&self, command: &Command) -> Option<LogId> {
        match command {
            Command::Create { .. } | Command::CreateEncrypted { .. } => {
                Some(LogId::new(self.next_id))
            }
            Command::CreateSpace(inner, _) | Command::WithProperties(inner, _) => {
                self.target(inner)
            }
            Command::AlterSpace(id, _)
            | Command::Rewrap { id, .. }
            | Command::Alter { id, .. }
            | Command::AddPartitions { id, .. }
            | Command::Delete { id } => Some(*id),
            Command::Account(_) => None,
        }
    }

    /// Executes a command that [`Catalog::check`] has accepted.
    fn execute(&mut self, command: &Command) -> Applied {
        match command {
            Command::CreateSpace(creation, config) => {
                self.spaces.insert(LogId::new(self.next_id), *config);
                self.execute(creation)
            }
            Command::WithProperties(inner, properties) => {
                let applied = self.execute(inner);
                if let Applied::Created(entry) | Applied::Altered(entry) = &applied {
                    self.set_properties(entry.id, properties);
                }
                applied
            }
            Command::AlterSpace(id, config) => {
                self.spaces.insert(*id, *config);
                Applied::Altered(self.logs[id].clone())
            }
            Command::Create { name, config, created } => self.create(name, *config, *created),
            Command::CreateEncrypted { name, config, created, key } => {
                self.keys.insert(LogId::new(self.next_id), key.clone());
                self.create(name, *config, *created)
            }
            Command::Rewrap { id, key } => {
                self.keys.insert(*id, key.clone());
                Applied::Altered(self.logs[id].clone())
            }
            Command::Alter { id, config } => {
                let entry = self.logs.get_mut(id).expect("checked above");
                entry.config = *config;
                Applied::Altered(entry.clone())
            }
            Command::AddPartitions { id, partitions } => {
                let entry = self.logs.get_mut(id).expect("checked above");
                let added = partitions - entry.config.partitions;
                if added > 0 {
                    self.partitions += u64::from(added);
                    self.repartitioned.insert(*id);
                    entry.config.partitions = *partitions;
                }
                Applied::Extended(entry.clone())
            }
            Command::Delete { id } => {
                let entry = self.logs.remove(id).expect("checked above");
                self.names
                    .remove(&entry.name)
                    .expect("`names` and `logs` must describe the same logs");
                self.partitions -= u64::from(entry.config.partitions);
                self.repartitioned.remove(id);
                self.keys.remove(id);
                self.spaces.remove(id);
                self.properties.remove(id);
                Applied::Deleted(entry)
            }
            Command::Account(change) => {
                self.accounts.apply(change);
                Applied::Account
            }
        }
    }

    /// Checks whether a command would be accepted now. The proposer calls this before it persists the command.
    ///
    /// # Errors
    /// Returns the [`CatalogError`] that [`Catalog::apply`] would return.
    pub fn check(&self, command: &Command) -> Result<(), CatalogError> {
        match command {
            Command::Create { name, config, .. }
            | Command::CreateEncrypted { name, config, .. } => self.check_create(name, config),
            Command::Rewrap { id, .. } => {
                self.key(*id).map(drop).ok_or(CatalogError::UnknownLog { id: *id })
            }
            Command::WithProperties(inner, _) => self.check(inner),
            Command::CreateSpace(creation, config) => self.check_new_space(creation, config),
            Command::AlterSpace(id, config) => self.check_space(self.known(*id)?, config, false),
            Command::Alter { id, .. } | Command::AddPartitions { id, .. }
                if self.spaces.contains_key(id) =>
            {
                Err(CatalogError::Space(
                    "the log is a key-value space: use `pyralog kv alter` to change it".into(),
                ))
            }
            Command::Alter { id, config } => self.check_alter(*id, config),
            Command::AddPartitions { id, partitions } => self.check_add(*id, *partitions),
            Command::Delete { id } => self.known(*id).map(drop),
            Command::Account(change) => self.accounts.check(change).map_err(CatalogError::Account),
        }
    }

    fn known(&self, id: LogId) -> Result<&LogEntry, CatalogError> {
        self.get(id).ok_or(CatalogError::UnknownLog { id })
    }

    fn check_alter(&self, id: LogId, config: &LogConfig) -> Result<(), CatalogError> {
        config.check().map_err(CatalogError::Config)?;
        let now = self.known(id)?.config;
        let fixed = [
            ("partitions", now.partitions != config.partitions),
            ("storage", now.storage != config.storage),
            ("integrity", now.integrity != config.integrity),
        ];
        if let Some((field, _)) = fixed.into_iter().find(|(_, changes)| *changes) {
            return Err(CatalogError::Immutable { field });
        }
        if config.key_index && self.is_repartitioned(id) {
            return Err(CatalogError::KeysSplit { feature: "a key index" });
        }
        Ok(())
    }

    fn check_add(&self, id: LogId, partitions: u32) -> Result<(), CatalogError> {
        let now = self.known(id)?.config;
        LogConfig { partitions, ..now }.check().map_err(CatalogError::Config)?;
        if partitions < now.partitions {
            return Err(CatalogError::FewerPartitions { now: now.partitions });
        }
        let added = partitions - now.partitions;
        if now.key_index && added > 0 {
            return Err(CatalogError::WouldSplitKeys { feature: "a key index" });
        }
        self.check_room(added)
    }

    /// Checks that `added` more partitions stay within the node's limit.
    fn check_room(&self, added: u32) -> Result<(), CatalogError> {
        let free = PARTITIONS_TOTAL_MAX - self.partitions;
        if u64::from(added) > free { Err(CatalogError::TooManyPartitions { free }) } else { Ok(()) }
    }

    fn check_create(&self, name: &str, config: &LogConfig) -> Result<(), CatalogError> {
        name::check_new(name).map_err(CatalogError::Name)?;
        config.check().map_err(CatalogError::Config)?;
        if let Some(id) = self.names.get(name) {
            return Err(CatalogError::NameTaken { id: *id });
        }
        if self.logs.len() >= LOGS_MAX {
            return Err(CatalogError::TooManyLogs);
        }
        self.check_room(config.partitions)
    }

    fn create(&mut self, name: &str, config: LogConfig, created: Timestamp) -> Applied {
        let id = LogId::new(self.next_id);
        let entry = LogEntry { id, name: name.to_string(), config, created };
        self.next_id += 1;
        self.partitions += u64::from(config.partitions);
        self.names.insert(entry.name.clone(), id);
        let replaced = self.logs.insert(id, entry.clone());
        assert!(replaced.is_none(), "id {id} was allocated twice");
        Applied::Created(entry)
    }

    /// Returns whether a log has gained partitions.
    #[must_use]
    pub fn is_repartitioned(&self, id: LogId) -> bool {
        self.repartitioned.contains(&id)
    }

    /// Returns the wrapped key of a log, if the log is encrypted.
    #[must_use]
    pub fn key(&self, id: LogId) -> Option<&WrappedKey> {
        self.keys.get(&id)
    }

    /// Returns the users, roles and tokens.
    #[must_use]
    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// Returns whether this id was ever allocated, even if its log has since been deleted.
    #[must_use]
    pub fn has_allocated_id(&self, id: LogId) -> bool {
        id.get() < self.next_id
    }

    /// Returns the log with this id.
    #[must_use]
    pub fn get(&self, id: LogId) -> Option<&LogEntry> {
        self.logs.get(&id)
    }

    /// Returns the log with this name.
    #[must_use]
    pub fn by_name(&self, name: &str) -> Option<&LogEntry> {
        self.names.get(name).and_then(|id| self.logs.get(id))
    }

    /// Returns all logs, ordered by id.
    pub fn iter(&self) -> impl Iterator<Item = &LogEntry> {
        self.logs.values()
    }

    /// Returns a page of the logs whose names begin with `prefix` and are bytewise greater than `after`. Also returns
    /// whether more such logs follow. A page has at most [`wire::LIST_PAGE_LOGS_MAX`] logs.
    #[must_use]
    pub fn page(&self, prefix: &str, after: &str, limit: u32) -> (Vec<&LogEntry>, bool) {
        let limit = usize::try_from(limit.clamp(1, wire::LIST_PAGE_LOGS_MAX)).unwrap_or(1);
        let start = if after >= prefix && !after.is_empty() {
            Bound::Excluded(after)
        } else {
            Bound::Included(prefix)
        };
        let mut found = self
            .names
            .range::<str, _>((start, Bound::Unbounded))
            .take_while(|(name, _)| name.starts_with(prefix));
        let page: Vec<_> = found.by_ref().take(limit).map(|(_, id)| &self.logs[id]).collect();
        let more = found.next().is_some();
        (page, more)
    }

    /// Returns the number of logs.
    #[must_use]
    pub fn len(&self) -> usize {
        self.logs.len()
    }

    /// Returns whether the catalog has no logs.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.logs.is_empty()
    }

    /// Returns the total number of partitions of all logs.
    #[must_use]
    pub fn partitions(&self) -> u64 {
        self.partitions
    }

    /// Returns the number of commands applied or rejected so far. Clients compare these numbers to find out which of
    /// two views of the catalog is older.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }
}

#[cfg(test)]
mod account_tests;
#[cfg(test)]
mod tests;
