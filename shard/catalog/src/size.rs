//! Limits the size of a saved catalog, so that the snapshot of the global Raft group always fits in its file.
//!
//! If a catalog reached the limits on logs, accounts and grants, it would be ten times the maximum size of a snapshot.
//! The catalog therefore also has a limit in bytes. This limit applies only to proposed commands; stored commands are
//! applied regardless of their size. A catalog that is over the limit accepts every command that does not make it
//! larger.

use pyralog_formats::ids::LogId;
use pyralog_wire::message::{Account, ChangeAccount, LogProperty, WrappedKey};
use pyralog_wire::rights::Grant;

use super::{Catalog, CatalogError, Command};
use crate::limits::CATALOG_BYTES_MAX;

/// Upper bounds on the bytes that [`Catalog::save`] writes for each item, excluding the item's strings. A test checks
/// these bounds against the actual encoding.
const LOG_BYTES: usize = 160;
const KEY_BYTES: usize = 160;
const SPACE_BYTES: usize = 224;
const ACCOUNT_BYTES: usize = 384;
const PROPERTIES_BYTES: usize = 32;
const GRANT_BYTES: usize = 16;

impl Catalog {
    /// Checks that the catalog has room for what a command adds.
    ///
    /// # Errors
    /// Returns [`CatalogError::TooLarge`] if the catalog would exceed [`CATALOG_BYTES_MAX`].
    pub fn check_size(&self, command: &Command) -> Result<(), CatalogError> {
        match self.added_bytes(command) {
            added @ 1.. if self.saved_bytes_max() + added > CATALOG_BYTES_MAX => {
                Err(CatalogError::TooLarge)
            }
            _ => Ok(()),
        }
    }

    fn saved_bytes_max(&self) -> usize {
        self.logs_bytes + self.accounts.after("").map(account_bytes).sum::<usize>()
    }

    /// Returns the most that a log adds to the saved catalog, or 0 if it does not exist.
    pub(super) fn log_bytes(&self, id: LogId) -> usize {
        let Some(entry) = self.get(id) else { return 0 };
        let space = if self.spaces.contains_key(&id) { SPACE_BYTES } else { 0 };
        let key = self.key(id).map_or(0, key_bytes);
        LOG_BYTES + entry.name.len() + space + key + properties_bytes(self.properties(id))
    }

    fn added_bytes(&self, command: &Command) -> usize {
        match command {
            Command::Create { name, .. } => LOG_BYTES + name.len(),
            Command::CreateEncrypted { name, key, .. } => LOG_BYTES + name.len() + key_bytes(key),
            Command::CreateSpace(creation, _) => SPACE_BYTES + self.added_bytes(creation),
            Command::WithProperties(inner, properties) => {
                let replaced = match **inner {
                    Command::Alter { id, .. } => properties_bytes(self.properties(id)),
                    _ => 0,
                };
                self.added_bytes(inner) + properties_bytes(properties).saturating_sub(replaced)
            }
            Command::Rewrap { id, key } => {
                key_bytes(key).saturating_sub(self.key(*id).map_or(0, key_bytes))
            }
            Command::Account(ChangeAccount::Add(account, _)) => account_bytes(account),
            Command::Account(ChangeAccount::Grant(_, grants, roles)) => rights_bytes(grants, roles),
            Command::Account(_)
            | Command::Alter { .. }
            | Command::AlterSpace(..)
            | Command::AddPartitions { .. }
            | Command::Delete { .. } => 0,
        }
    }
}

fn properties_bytes(properties: &[LogProperty]) -> usize {
    if properties.is_empty() { 0 } else { PROPERTIES_BYTES + LogProperty::total_bytes(properties) }
}

fn key_bytes(key: &WrappedKey) -> usize {
    KEY_BYTES + key.master.len() + key.bytes.len()
}

fn account_bytes(account: &Account) -> usize {
    ACCOUNT_BYTES + account.name.len() + rights_bytes(&account.grants, &account.roles)
}

fn rights_bytes(grants: &[Grant], roles: &[String]) -> usize {
    let names = grants.iter().map(|grant| &grant.pattern).chain(roles);
    names.map(|name| GRANT_BYTES + name.len()).sum()
}

#[cfg(test)]
mod tests {
    use pyralog_formats::ids::{LogId, Timestamp};
    use pyralog_wire::LogConfig;
    use pyralog_wire::limits::{ACCOUNT_GRANTS_MAX, NAME_BYTES_MAX};
    use pyralog_wire::message::{AccountKind, SpaceConfig};
    use pyralog_wire::scram::Verifier;

    use super::*;

    fn log(name: &str, key: Option<WrappedKey>) -> Command {
        Command::create(name.to_owned(), LogConfig::internal(), Timestamp::ZERO, key)
    }

    fn largest_role(number: usize) -> Command {
        let grant = |at| Grant { pattern: format!("{at:0NAME_BYTES_MAX$}"), ..Grant::everything() };
        let grants = (0..ACCOUNT_GRANTS_MAX).map(grant).collect();
        let role = Account { grants, ..Account::new(&format!("r{number}"), AccountKind::Role) };
        Command::Account(ChangeAccount::Add(role, None))
    }

    #[test]
    fn no_command_adds_more_to_a_saved_catalog_than_its_bound() {
        let key = || Some(WrappedKey { master: "m".repeat(99), bytes: vec![7; 72] });
        let (sha256, sha512) = ([[0; 32]; 2], [[0; 64]; 2]);
        let verifier = Verifier { salt: [0; _], iterations: 4096, sha256, sha512 };
        let admin = Account::new("administrator", AccountKind::User);
        let admin = Account { grants: vec![Grant::everything()], ..admin };
        let grant = ChangeAccount::Grant(admin.name.clone(), Vec::new(), vec!["r123456789".into()]);
        let mut catalog = Catalog::default();
        for command in [
            log(&"a".repeat(NAME_BYTES_MAX), None),
            log("encrypted-log", key()),
            log("log-with-properties", None)
                .with_properties(&[LogProperty { name: "n".repeat(30), value: "v".repeat(30) }]),
            Command::CreateSpace(Box::new(log("encrypted-space", key())), SpaceConfig::default()),
            Command::CreateSpace(Box::new(log("plain-space", None)), SpaceConfig::default()),
            Command::Account(ChangeAccount::Add(admin, Some(Box::new(verifier)))),
            largest_role(123_456_789),
            Command::Account(grant),
        ] {
            let (saved, bound) = (catalog.save().unwrap().len(), catalog.saved_bytes_max());
            let added = catalog.added_bytes(&command);
            catalog.apply(&command).unwrap();
            let grown = catalog.save().unwrap().len() - saved;
            assert!(grown <= added, "{grown} bytes instead of {added}: {command:?}");
            assert_eq!(catalog.saved_bytes_max(), bound + added);
        }
    }

    #[test]
    fn a_catalog_over_the_limit_is_read_and_shrinks_but_does_not_grow() {
        let mut catalog = Catalog::default();
        catalog.apply(&log("a", None)).unwrap();
        for number in 0..=CATALOG_BYTES_MAX / catalog.added_bytes(&largest_role(0)) {
            catalog.apply(&largest_role(number)).unwrap();
        }
        assert_eq!(catalog.check_size(&log("b", None)), Err(CatalogError::TooLarge));
        assert_eq!(catalog.check_size(&Command::Delete { id: LogId::new(1) }), Ok(()));
        assert!(Catalog::restore(&catalog.save().unwrap()).unwrap() == catalog);
        for role in ["r0", "r1"] {
            catalog.apply(&Command::Account(ChangeAccount::Remove(role.into()))).unwrap();
        }
        assert_eq!(catalog.check_size(&log("b", None)), Ok(()));
    }
}
