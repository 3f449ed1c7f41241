//! Serializes the whole catalog. The nodes of a cluster exchange this snapshot instead of the full command history.
//!
//! Each log is stored as the command that would create it in its current state, so this module needs no configuration
//! format of its own. Each account is stored as the command that would add it, in an entry with log id 0.

use std::collections::{BTreeMap, BTreeSet};

use pyralog_formats::ids::LogId;
use pyralog_wire::message::ChangeAccount;
use rkyv::{Archive, Deserialize, Serialize, rancor};

use super::{Accounts, Catalog, Command, LogEntry, MalformedCommand, decode, encode};

#[derive(Archive, Serialize, Deserialize)]
struct SavedCatalog {
    next_id: u64,
    version: u64,
    logs: Vec<SavedLog>,
}

#[derive(Archive, Serialize, Deserialize)]
struct SavedLog {
    id: u64,
    is_parted: bool,
    creation: Vec<u8>,
}

impl Catalog {
    /// Serializes the whole catalog.
    ///
    /// # Errors
    /// Fails if serialization fails, which is not expected to happen.
    pub fn save(&self) -> Result<Vec<u8>, MalformedCommand> {
        let saved = |entry: &LogEntry| {
            let LogEntry { id, name, config, created } = entry.clone();
            let creation = Command::create(name, config, created, self.key(id).cloned());
            let creation = creation.of_space(self.space(id).copied());
            let creation = encode(&creation.with_properties(self.properties(id)))?;
            Ok(SavedLog { id: id.get(), is_parted: self.repartitioned.contains(&id), creation })
        };
        let accounts = self.accounts.save().map(|change| {
            Ok(SavedLog { id: 0, is_parted: false, creation: encode(&Command::Account(change))? })
        });
        let logs = self.logs.values().map(saved).chain(accounts);
        let logs = logs.collect::<Result<_, MalformedCommand>>()?;
        let saved = SavedCatalog { next_id: self.next_id, version: self.version, logs };
        rkyv::to_bytes::<rancor::Error>(&saved)
            .map(|bytes| bytes.to_vec())
            .map_err(MalformedCommand::Archive)
    }

    /// Deserializes a catalog that [`Catalog::save`] wrote.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid catalog.
    pub fn restore(bytes: &[u8]) -> Result<Self, MalformedCommand> {
        let saved = rkyv::from_bytes::<SavedCatalog, rancor::Error>(bytes)
            .map_err(MalformedCommand::Archive)?;
        let (mut logs, mut repartitioned, mut spaces) =
            (BTreeMap::new(), BTreeSet::new(), BTreeMap::new());
        let (mut accounts, mut keys, mut properties) =
            (Accounts::default(), BTreeMap::new(), BTreeMap::new());
        for SavedLog { id, is_parted, creation } in saved.logs {
            let id = LogId::new(id);
            let (entry, key) = match decode(&creation)? {
                Command::Account(ChangeAccount::Add(account, verifier)) => {
                    accounts.restore(account, verifier);
                    continue;
                }
                command => {
                    if let Command::CreateSpace(_, config) = &command {
                        spaces.insert(id, *config);
                    }
                    if let Command::WithProperties(_, list) = &command {
                        properties.insert(id, list.clone());
                    }
                    command.creation(id).ok_or(MalformedCommand::NotACreation)?
                }
            };
            keys.extend(key.map(|key| (id, key)));
            if is_parted {
                repartitioned.insert(id);
            }
            logs.insert(id, entry);
        }
        let names = logs.values().map(|entry| (entry.name.clone(), entry.id)).collect();
        let partitions = logs.values().map(|entry| u64::from(entry.config.partitions)).sum();
        let (next_id, version) = (saved.next_id, saved.version);
        let mut catalog = Self {
            logs_bytes: 0,
            logs,
            names,
            repartitioned,
            keys,
            spaces,
            properties,
            accounts,
            next_id,
            partitions,
            version,
        };
        catalog.logs_bytes = catalog.logs.keys().map(|id| catalog.log_bytes(*id)).sum();
        Ok(catalog)
    }
}
