//! Persists catalog changes and applies them on every core. The state machine itself is [`pyralog_catalog`].

pub(crate) mod changes;
pub(crate) mod command_log;

pub use pyralog_catalog::*;

#[cfg(test)]
mod tests {
    use pyralog_wire::limits::{ACCOUNT_GRANTS_MAX, NAME_BYTES_MAX};
    use pyralog_wire::message::{Account, AccountKind, ChangeAccount};
    use pyralog_wire::rights::Grant;

    use super::*;
    use crate::data_dir::membership::check_founding_catalog;

    #[test]
    fn a_catalog_that_exceeds_a_raft_command_cannot_found_a_cluster() {
        let mut catalog = Catalog::default();
        assert_eq!(check_founding_catalog(&catalog), Ok(()));
        let grant = |at| Grant { pattern: format!("{at:0NAME_BYTES_MAX$}"), ..Grant::everything() };
        for number in 0..=(8 << 20) / (ACCOUNT_GRANTS_MAX * NAME_BYTES_MAX) {
            let grants = (0..ACCOUNT_GRANTS_MAX).map(grant).collect();
            let role = Account { grants, ..Account::new(&format!("r{number}"), AccountKind::Role) };
            catalog.apply(&Command::Account(ChangeAccount::Add(role, None))).unwrap();
        }
        assert!(check_founding_catalog(&catalog).is_err());
    }
}
