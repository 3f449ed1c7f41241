//! The catalog of logs and accounts: a state machine fed by a command log, the same on every core.
//!
//! Shard 0 proposes a command, appends it to the catalog's partition, and once it is synced sends it to all cores,
//! which [`Catalog::apply`] it in order. Nothing but the commands decides the state: no clock, no randomness, no
//! setting of the node. So a restart replays to the same state, and consensus can take the place of "append and sync"
//! without a change here. A command that no longer fits when it is applied is refused by all in the same way and
//! changes nothing but the version.
//!
//! Log ids are dealt in order and never again, also after a deletion, so a directory or a session of a deleted log is
//! never taken for the new log of the same name. Id 0 is the catalog itself.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;

use pyralog_log::ids::{LogId, Timestamp};
use pyralog_wire::config::ConfigError;
use pyralog_wire::message::{ChangeAccount, SpaceConfig, WrappedKey};
use pyralog_wire::name::{self, NameError};
use pyralog_wire::{LogConfig, limits as wire};

use crate::limits::{CATALOG_BYTES_MAX, LOGS_MAX, PARTITIONS_TOTAL_MAX};

mod accounts;
pub(crate) mod changes;
pub(crate) mod command_log;
mod saved;
mod size;
mod spaces;
mod stored;

pub use accounts::Accounts;
pub(crate) use stored::is_new_name;
pub use stored::{MalformedCommand, decode, encode};

/// A change of the catalog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Creates a log; it gets the next id.
    Create {
        /// Its name.
        name: String,
        /// Its configuration.
        config: LogConfig,
        /// When the proposer took the request.
        created: Timestamp,
    },
    /// Creates a log that is encrypted at rest.
    CreateEncrypted {
        /// Its name.
        name: String,
        /// Its configuration.
        config: LogConfig,
        /// When the proposer took the request.
        created: Timestamp,
        /// Its key.
        key: WrappedKey,
    },
    /// Has an encrypted log keep its key in another wrapping.
    Rewrap {
        /// The log.
        id: LogId,
        /// The same key as before.
        key: WrappedKey,
    },
    /// Gives a log another configuration.
    Alter {
        /// The log.
        id: LogId,
        /// The whole new configuration.
        config: LogConfig,
    },
    /// Gives a log more partitions.
    AddPartitions {
        /// The log.
        id: LogId,
        /// How many it has then.
        partitions: u32,
    },
    /// Removes a log for good.
    Delete {
        /// The log.
        id: LogId,
    },
    /// Changes an account.
    Account(ChangeAccount),
    /// Creates a log as this command does, which is a key-value space.
    CreateSpace(Box<Command>, SpaceConfig),
    /// Gives a space another configuration.
    AlterSpace(LogId, SpaceConfig),
}

impl Command {
    /// The command that creates a log, encrypted if there is a key.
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

    /// The log that it creates, if it had this id, and its key.
    #[must_use]
    pub fn creation(&self, id: LogId) -> Option<(LogEntry, Option<WrappedKey>)> {
        let (name, config, created, key) = match self.clone() {
            Self::Create { name, config, created } => (name, config, created, None),
            Self::CreateEncrypted { name, config, created, key } => {
                (name, config, created, Some(key))
            }
            Self::CreateSpace(creation, _) => return creation.creation(id),
            _ => return None,
        };
        Some((LogEntry { id, name, config, created }, key))
    }
}

/// What a command did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Applied {
    /// This log is new.
    Created(LogEntry),
    /// This log has a new configuration.
    Altered(LogEntry),
    /// This log has more partitions.
    Extended(LogEntry),
    /// This log is gone.
    Deleted(LogEntry),
    /// An account has changed.
    Account,
}

/// Why a command changes nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal {
    /// The name breaks a rule.
    Name(NameError),
    /// The configuration breaks a rule.
    Config(ConfigError),
    /// Another log has the name.
    NameTaken {
        /// That log.
        id: LogId,
    },
    /// No log has this id.
    UnknownLog {
        /// The id.
        id: LogId,
    },
    /// Storage and integrity are fixed at creation, and partitions are added by a command of their own.
    Fixed {
        /// The field that would change.
        field: &'static str,
    },
    /// Partitions are added and never removed.
    FewerPartitions {
        /// How many the log has.
        now: u32,
    },
    /// The log finds or compacts its records by key, for which all records of a key have to be in one partition.
    KeysWouldPart {
        /// What it has.
        feature: &'static str,
    },
    /// Partitions were added, so a key may have records in two of them.
    KeysParted {
        /// What would need them in one.
        feature: &'static str,
    },
    /// The change does not fit the accounts, for this reason.
    Account(String),
    /// The change does not fit a key-value space, for this reason.
    Space(String),
    /// The node has as many logs as it may.
    TooManyLogs,
    /// Logs and accounts together would take more bytes than a snapshot has room for.
    TooLarge,
    /// The node would have more partitions than it may.
    TooManyPartitions {
        /// How many more it may have.
        free: u64,
    },
}

impl fmt::Display for Refusal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(error) => error.fmt(formatter),
            Self::Config(error) => error.fmt(formatter),
            Self::NameTaken { id } => {
                write!(formatter, "a log of this name exists already (id {id})")
            }
            Self::UnknownLog { id } => write!(formatter, "there is no log with id {id}"),
            Self::Fixed { field } => {
                write!(formatter, "{field} is fixed at creation: create another log")
            }
            Self::FewerPartitions { now } => write!(
                formatter,
                "the log has {now} partitions, and none can be removed: create a log with fewer and copy the records"
            ),
            Self::KeysWouldPart { feature } => write!(
                formatter,
                "a log with {feature} keeps its number of partitions: with more of them, keys would move to other partitions, away from their earlier records. Create a log with more partitions and copy the records"
            ),
            Self::KeysParted { feature } => write!(
                formatter,
                "the log was given more partitions, so a key may have records in two of them, and {feature} would be wrong: create another log with {feature} and copy the records"
            ),
            Self::Account(reason) | Self::Space(reason) => formatter.write_str(reason),
            Self::TooManyLogs => {
                write!(formatter, "there are {LOGS_MAX} logs already: delete some first")
            }
            Self::TooLarge => write!(
                formatter,
                "the definitions of all logs and accounts may take {} MiB: delete logs or accounts, or replace grants by roles and prefixes",
                CATALOG_BYTES_MAX >> 20
            ),
            Self::TooManyPartitions { free } => write!(
                formatter,
                "a node holds at most {PARTITIONS_TOTAL_MAX} partitions, {free} more are possible: use fewer partitions or delete logs"
            ),
        }
    }
}

impl std::error::Error for Refusal {}

/// A log as the catalog knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// Its identity.
    pub id: LogId,
    /// Its name.
    pub name: String,
    /// Its configuration.
    pub config: LogConfig,
    /// When it was created.
    pub created: Timestamp,
}

/// The logs of the cluster. Every core holds a replica; shard 0's is the first to know.
///
/// Invariant: `names` and `logs` describe the same logs, all ids are below `next_id`, `partitions` is the sum over `logs`, and
/// `parted` names some of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Catalog {
    logs: BTreeMap<LogId, LogEntry>,
    names: BTreeMap<String, LogId>,
    /// Logs that were given more partitions: a key may have records in two of them.
    parted: BTreeSet<LogId>,
    /// The keys of the logs that are encrypted.
    keys: BTreeMap<LogId, WrappedKey>,
    spaces: BTreeMap<LogId, SpaceConfig>,
    accounts: Accounts,
    next_id: u64,
    partitions: u64,
    version: u64,
}

impl Default for Catalog {
    fn default() -> Self {
        Self {
            logs: BTreeMap::new(),
            names: BTreeMap::new(),
            parted: BTreeSet::new(),
            keys: BTreeMap::new(),
            spaces: BTreeMap::new(),
            accounts: Accounts::default(),
            next_id: 1,
            partitions: 0,
            version: 0,
        }
    }
}

impl Catalog {
    /// Applies the next command. Deterministic: same commands, same state and same results, on every core.
    ///
    /// # Errors
    /// [`Refusal`] if the command does not fit; only [`Catalog::version`] has changed then.
    ///
    /// # Panics
    /// Never, unless the invariant of the catalog is broken.
    pub fn apply(&mut self, command: &Command) -> Result<Applied, Refusal> {
        self.version += 1;
        self.check(command)?;
        let mut command = command;
        if let Command::CreateSpace(creation, config) = command {
            self.spaces.insert(LogId::new(self.next_id), *config);
            command = creation;
        }
        let applied = match command {
            Command::CreateSpace(..) => unreachable!("a space is made of a log"),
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
                    self.parted.insert(*id);
                    entry.config.partitions = *partitions;
                }
                Applied::Extended(entry.clone())
            }
            Command::Delete { id } => {
                let entry = self.logs.remove(id).expect("checked above");
                self.names.remove(&entry.name).expect("names and logs describe the same logs");
                self.partitions -= u64::from(entry.config.partitions);
                self.parted.remove(id);
                self.keys.remove(id);
                self.spaces.remove(id);
                Applied::Deleted(entry)
            }
            Command::Account(change) => {
                self.accounts.apply(change);
                Applied::Account
            }
        };
        assert_eq!(self.names.len(), self.logs.len(), "names and logs describe the same logs");
        Ok(applied)
    }

    /// Whether a command would be applied now: what the proposer asks before it writes one down.
    ///
    /// # Errors
    /// The [`Refusal`] that [`Catalog::apply`] would return.
    pub fn check(&self, command: &Command) -> Result<(), Refusal> {
        match command {
            Command::Create { name, config, .. }
            | Command::CreateEncrypted { name, config, .. } => self.check_create(name, config),
            Command::Rewrap { id, .. } => {
                self.key(*id).map(drop).ok_or(Refusal::UnknownLog { id: *id })
            }
            Command::CreateSpace(creation, config) => self.check_new_space(creation, config),
            Command::AlterSpace(id, config) => self.check_space(self.known(*id)?, config, false),
            Command::Alter { id, .. } | Command::AddPartitions { id, .. }
                if self.spaces.contains_key(id) =>
            {
                Err(Refusal::Space("it is a key-value space: `pyralog kv alter` changes it".into()))
            }
            Command::Alter { id, config } => self.check_alter(*id, config),
            Command::AddPartitions { id, partitions } => self.check_add(*id, *partitions),
            Command::Delete { id } => self.known(*id).map(drop),
            Command::Account(change) => self.accounts.check(change).map_err(Refusal::Account),
        }
    }

    fn known(&self, id: LogId) -> Result<&LogEntry, Refusal> {
        self.get(id).ok_or(Refusal::UnknownLog { id })
    }

    fn check_alter(&self, id: LogId, config: &LogConfig) -> Result<(), Refusal> {
        config.check().map_err(Refusal::Config)?;
        let now = self.known(id)?.config;
        let fixed = [
            ("partitions", now.partitions != config.partitions),
            ("storage", now.storage != config.storage),
            ("integrity", now.integrity != config.integrity),
        ];
        if let Some((field, _)) = fixed.into_iter().find(|(_, changes)| *changes) {
            return Err(Refusal::Fixed { field });
        }
        match by_key(config) {
            Some(feature) if self.parted.contains(&id) => Err(Refusal::KeysParted { feature }),
            _ => Ok(()),
        }
    }

    fn check_add(&self, id: LogId, partitions: u32) -> Result<(), Refusal> {
        let now = self.known(id)?.config;
        LogConfig { partitions, ..now }.check().map_err(Refusal::Config)?;
        if partitions < now.partitions {
            return Err(Refusal::FewerPartitions { now: now.partitions });
        }
        let added = partitions - now.partitions;
        match by_key(&now) {
            Some(feature) if added > 0 => Err(Refusal::KeysWouldPart { feature }),
            _ => self.check_room(added),
        }
    }

    /// Whether the node may have so many more partitions.
    fn check_room(&self, added: u32) -> Result<(), Refusal> {
        let free = PARTITIONS_TOTAL_MAX - self.partitions;
        if u64::from(added) > free { Err(Refusal::TooManyPartitions { free }) } else { Ok(()) }
    }

    fn check_create(&self, name: &str, config: &LogConfig) -> Result<(), Refusal> {
        name::check_new(name).map_err(Refusal::Name)?;
        config.check().map_err(Refusal::Config)?;
        if let Some(id) = self.names.get(name) {
            return Err(Refusal::NameTaken { id: *id });
        }
        if self.logs.len() >= LOGS_MAX {
            return Err(Refusal::TooManyLogs);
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
        assert!(replaced.is_none(), "id {id} was dealt twice");
        Applied::Created(entry)
    }

    /// The key of a log, if it is encrypted.
    #[must_use]
    pub fn key(&self, id: LogId) -> Option<&WrappedKey> {
        self.keys.get(&id)
    }

    /// The users, roles and tokens.
    #[must_use]
    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// Whether this id was dealt: there is such a log, or there was.
    #[must_use]
    pub fn has_dealt(&self, id: LogId) -> bool {
        id.get() < self.next_id
    }

    /// The log with this id.
    #[must_use]
    pub fn get(&self, id: LogId) -> Option<&LogEntry> {
        self.logs.get(&id)
    }

    /// The log of this name.
    #[must_use]
    pub fn by_name(&self, name: &str) -> Option<&LogEntry> {
        self.names.get(name).and_then(|id| self.logs.get(id))
    }

    /// All logs, by id.
    pub fn iter(&self) -> impl Iterator<Item = &LogEntry> {
        self.logs.values()
    }

    /// A page of the logs whose names begin with `prefix` and come after `after`, by the bytes of their names, and
    /// whether there are more. At most [`wire::LIST_PAGE_LOGS_MAX`] logs.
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

    /// Number of logs.
    #[must_use]
    pub fn len(&self) -> usize {
        self.logs.len()
    }

    /// Whether there is no log.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.logs.is_empty()
    }

    /// Number of partitions of all logs.
    #[must_use]
    pub fn partitions(&self) -> u64 {
        self.partitions
    }

    /// Commands applied or refused so far. Clients compare it to see which of two views is older.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }
}

/// What of a log needs all records of a key in one partition, if anything does.
const fn by_key(config: &LogConfig) -> Option<&'static str> {
    match (config.compaction.is_on, config.key_index) {
        (true, _) => Some("compaction"),
        (false, true) => Some("an index of keys"),
        (false, false) => None,
    }
}

#[cfg(test)]
mod tests;
