//! The catalog's key-value spaces, each of which is backed by a log.

use pyralog_formats::ids::LogId;
use pyralog_wire::message::{SpaceConfig, SpaceInfo};

use super::{Catalog, CatalogError, Command, LogEntry};

/// The maximum number of key-value spaces, so that one response can list all of them.
const SPACES_MAX: usize = 1024;

impl Command {
    /// If `config` is set, turns this command, which creates a log, into a command that creates a key-value space.
    #[must_use]
    pub fn of_space(self, config: Option<SpaceConfig>) -> Self {
        match config {
            Some(config) => Self::CreateSpace(Box::new(self), config),
            None => self,
        }
    }
}

impl Catalog {
    /// Returns the configuration of a log's key-value space, or `None` for an ordinary log.
    #[must_use]
    pub fn space(&self, id: LogId) -> Option<&SpaceConfig> {
        self.spaces.get(&id)
    }

    /// Returns all key-value spaces, oldest first.
    pub fn spaces(&self) -> impl Iterator<Item = SpaceInfo> {
        self.spaces.iter().map(|(log, config)| {
            let LogEntry { name, config: of_log, .. } = &self.logs[log];
            let (partitions, durability) = (of_log.partitions, of_log.durability);
            SpaceInfo { name: name.clone(), log: *log, partitions, durability, config: *config }
        })
    }

    pub(super) fn check_new_space(
        &self,
        creation: &Command,
        config: &SpaceConfig,
    ) -> Result<(), CatalogError> {
        let is_log = matches!(creation, Command::Create { .. } | Command::CreateEncrypted { .. });
        let entry = creation
            .creation(LogId::new(self.next_id))
            .filter(|_| is_log && self.spaces.len() < SPACES_MAX);
        let (entry, _) = entry.ok_or_else(|| {
            CatalogError::Space(format!(
                "the limit of {SPACES_MAX} key-value spaces is reached: delete some first"
            ))
        })?;
        self.check(creation)?;
        self.check_space(&entry, config, true)
    }

    pub(super) fn check_space(
        &self,
        entry: &LogEntry,
        config: &SpaceConfig,
        is_new: bool,
    ) -> Result<(), CatalogError> {
        if !is_new && self.space(entry.id).is_none() {
            return Err(CatalogError::Space(format!(
                "{} is a log, not a key-value space",
                entry.name
            )));
        }
        config.check(entry.config.partitions).map_err(CatalogError::Config)?;
        let has_number = |other: &SpaceInfo| {
            config.database.is_some() && other.config.database == config.database
        };
        match self.spaces().find(|other| other.log != entry.id && has_number(other)) {
            Some(other) => Err(CatalogError::Space(format!(
                "the key-value space {} already has this database number: choose another",
                other.name
            ))),
            None => Ok(()),
        }
    }
}
