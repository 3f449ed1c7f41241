//! Tests of account changes: which ones are rejected, and that no sequence of changes locks all users out.

use pyralog_formats::ids::Timestamp;
use pyralog_wire::message::{Account, AccountKind, ChangeAccount};
use pyralog_wire::rights::{Grant, Permission, Scope};
use pyralog_wire::scram::Verifier;
use quickcheck::quickcheck;

use crate::{Catalog, Command, decode, encode};

fn add(name: &str, kind: AccountKind, grants: &[&str]) -> ChangeAccount {
    let grants = grants.iter().map(|grant| grant.parse().unwrap()).collect();
    let verifier =
        Verifier { salt: [1; 16], iterations: 4096, sha256: [[2; 32]; 2], sha512: [[3; 64]; 2] };
    let verifier = (kind != AccountKind::Role).then(|| Box::new(verifier));
    ChangeAccount::Add(Account { grants, ..Account::new(name, kind) }, verifier)
}

fn apply(catalog: &mut Catalog, change: ChangeAccount) -> Result<(), String> {
    let stored = encode(&Command::Account(change)).unwrap();
    catalog.apply(&decode(&stored).unwrap()).map(drop).map_err(|refusal| refusal.to_string())
}

/// Returns a catalog in which Ann is the admin, and Bob has the role `staff` and a token.
fn office() -> Catalog {
    let mut catalog = Catalog::default();
    for change in [
        add("ann", AccountKind::User, &["admin:server"]),
        add("staff", AccountKind::Role, &["read:log:*"]),
        add("bob", AccountKind::User, &["write:log:a"]),
        add("bob+ci", AccountKind::Token, &[]),
        ChangeAccount::Grant("bob".into(), Vec::new(), vec!["staff".into()]),
    ] {
        apply(&mut catalog, change).unwrap();
    }
    catalog
}

#[test]
fn a_token_has_the_rights_of_its_user_and_ends_with_it() {
    let mut catalog = office();
    apply(&mut catalog, ChangeAccount::Expire("bob".into(), Some(Timestamp::new(5)))).unwrap();
    apply(&mut catalog, ChangeAccount::Expire("bob+ci".into(), Some(Timestamp::new(9)))).unwrap();
    let (rights, expires) = catalog.accounts().rights("bob+ci").unwrap();
    assert!(rights.allow(Permission::Read, Scope::Log, "b"));
    assert!(rights.allow(Permission::Write, Scope::Log, "a"));
    assert_eq!(expires, Some(Timestamp::new(5)));
    assert_eq!(catalog.accounts().rights("staff"), None, "a role cannot log in");
    apply(&mut catalog, ChangeAccount::Remove("bob".into())).unwrap();
    assert_eq!(catalog.accounts().get("bob+ci"), None);
}

#[test]
fn what_does_not_fit_is_refused_with_the_reason() {
    let all = || vec![Grant::everything()];
    for (change, reason) in [
        (add("bob", AccountKind::Role, &[]), "already"),
        (add("eve+ci", AccountKind::Token, &[]), "no user called eve"),
        (add("staff+ci", AccountKind::Token, &[]), "no user called staff"),
        (ChangeAccount::Grant("bob+ci".into(), all(), Vec::new()), "is a token"),
        (ChangeAccount::Grant("bob".into(), Vec::new(), vec!["ann".into()]), "no role called"),
        (ChangeAccount::Grant("staff".into(), Vec::new(), vec!["staff".into()]), "only grants"),
        (ChangeAccount::Revoke("bob".into(), all(), Vec::new()), "was not granted admin:server"),
        (ChangeAccount::Remove("staff".into()), "bob still has the role"),
        (ChangeAccount::Remove("eve".into()), "no account"),
        (ChangeAccount::Remove("ann".into()), "no admin would be left"),
        (ChangeAccount::Revoke("ann".into(), all(), Vec::new()), "no admin would be left"),
        (ChangeAccount::Expire("ann".into(), Some(Timestamp::MAX)), "no admin would be left"),
    ] {
        let refused = apply(&mut office(), change.clone()).unwrap_err();
        assert!(refused.contains(reason), "{change}: {refused}");
    }
    let first = apply(&mut Catalog::default(), add("bob", AccountKind::User, &["read:log:a"]));
    assert!(first.unwrap_err().contains("must have admin:server"));
}

#[test]
fn a_stored_change_stays_readable() {
    let change =
        ChangeAccount::Grant("bob".into(), vec!["write:log:a*".parse().unwrap()], Vec::new());
    let stored = encode(&Command::Account(change)).unwrap();
    assert_eq!(blake3::hash(&stored).to_hex()[..16], *"a9031a71a62eddab");
    let stored =
        encode(&Command::Account(add("bob", AccountKind::User, &["admin:server"]))).unwrap();
    assert_eq!(blake3::hash(&stored).to_hex()[..16], *"238eac34ae479126");
}

quickcheck! {
    fn no_changes_lock_everybody_out_and_a_snapshot_keeps_them(steps: Vec<(u8, u8)>) -> bool {
        let mut catalog = office();
        steps.into_iter().all(|(what, whom)| {
            let name = ["ann", "bob", "staff", "bob+ci"][usize::from(whom % 4)];
            let (all, staff) = (vec![Grant::everything()], vec!["staff".to_owned()]);
            let change = match what % 8 {
                0 if name.contains('+') => add(name, AccountKind::Token, &[]),
                0 => add(name, [AccountKind::User, AccountKind::Role][usize::from(whom / 128)], &[]),
                1 => ChangeAccount::Remove(name.into()),
                2 => ChangeAccount::Grant(name.into(), all, Vec::new()),
                3 => ChangeAccount::Revoke(name.into(), all, Vec::new()),
                4 => ChangeAccount::Grant(name.into(), Vec::new(), staff),
                5 => ChangeAccount::Revoke(name.into(), Vec::new(), staff),
                6 => ChangeAccount::Expire(name.into(), Some(Timestamp::MAX)),
                _ => ChangeAccount::Expire(name.into(), None),
            };
            apply(&mut catalog, change).ok();
            let accounts = catalog.accounts();
            let users: Vec<_> = accounts.after("").filter(|it| it.kind == AccountKind::User).collect();
            let is_admin = |user: &&Account| {
                accounts.rights(&user.name).is_some_and(|(it, until)| it.are_unlimited() && until.is_none())
            };
            accounts.has_no_users() == users.is_empty()
                && (users.is_empty() || users.iter().any(is_admin))
                && Catalog::restore(&catalog.save().unwrap()).unwrap() == catalog
        })
    }
}
