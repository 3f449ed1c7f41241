//! The users, roles and tokens of a catalog: a state machine that is identical on every core.
//!
//! Invariant: every token belongs to an existing user, and every role that a user has exists. If there are any users,
//! at least one is an admin without an expiry time, so no change can lock all users out.

use std::collections::BTreeMap;
use std::ops::Bound;

use pyralog_formats::ids::Timestamp;
use pyralog_wire::limits::{ACCOUNT_GRANTS_MAX, ACCOUNT_ROLES_MAX, ACCOUNTS_MAX};
use pyralog_wire::message::{Account, AccountKind, ChangeAccount, Quota};
use pyralog_wire::name::user_of;
use pyralog_wire::rights::{Grant, Rights};
use pyralog_wire::scram::Verifier;

/// All accounts, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Accounts {
    all: BTreeMap<String, Entry>,
    users: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Entry {
    account: Account,
    verifier: Option<Box<Verifier>>,
}

impl Accounts {
    /// Returns whether no user exists, in which case every client has all rights.
    #[must_use]
    pub fn has_no_users(&self) -> bool {
        self.users == 0
    }

    /// Returns the account with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Account> {
        self.all.get(name).map(|entry| &entry.account)
    }

    /// Returns the accounts whose names sort after `name`, in order.
    pub fn after(&self, name: &str) -> impl Iterator<Item = &Account> + use<'_> {
        let after = self.all.range::<str, _>((Bound::Excluded(name), Bound::Unbounded));
        after.map(|(_, entry)| &entry.account)
    }

    /// Returns the password verifier for a name, or a decoy verifier if the name has no password. Returns `None` if no
    /// user exists.
    #[must_use]
    pub fn verifier(&self, name: &str) -> Option<Verifier> {
        let any = self.all.values().find_map(|entry| entry.verifier.as_deref())?;
        // The decoy is always computed, so that the timing does not reveal whether the name exists.
        let decoy = any.decoy(name);
        Some(
            self.all
                .get(name)
                .and_then(|entry| entry.verifier.as_deref().cloned())
                .unwrap_or(decoy),
        )
    }

    /// Returns the rights of a user or token, and the time at which they expire.
    #[must_use]
    pub fn rights(&self, name: &str) -> Option<(Rights, Option<Timestamp>)> {
        let (account, user) = (self.get(name)?, self.get(user_of(name))?);
        let roles = user.roles.iter().filter_map(|role| self.get(role));
        let mut grants: Vec<_> = roles.chain([user]).flat_map(|it| it.grants.clone()).collect();
        sort_and_dedup(&mut grants);
        let rights = Rights { account: name.to_owned(), roles: user.roles.clone(), grants };
        let expires = account.expires.into_iter().chain(user.expires).min();
        (user.kind == AccountKind::User).then_some((rights, expires))
    }

    /// Checks whether a change would be accepted now.
    ///
    /// # Errors
    /// Returns the reason why the change is rejected.
    pub fn check(&self, change: &ChangeAccount) -> Result<(), String> {
        let after = self.after_change(change)?;
        let name = change.name();
        let adds_user = after.as_ref().is_some_and(|it| it.account.kind == AccountKind::User);
        let is_user = self.get(name).is_some_and(|it| it.kind == AccountKind::User);
        if self.users + usize::from(adds_user) == usize::from(is_user) {
            return Ok(()); // No user is left.
        }
        if matches!(change, ChangeAccount::Add(..)) && !self.has_no_users() {
            return Ok(());
        }
        let after = after.as_ref().map(|entry| &entry.account);
        let get = |other: &str| if other == name { after } else { self.get(other) };
        let has_all = |account: &Account| account.grants.iter().any(Grant::is_everything);
        let is_admin = |user: &Account| {
            let mut roles = user.roles.iter().filter_map(|role| get(role));
            user.kind == AccountKind::User
                && user.expires.is_none()
                && (has_all(user) || roles.any(has_all))
        };
        if self.all.keys().filter_map(|other| get(other)).chain(after).any(is_admin) {
            return Ok(());
        }
        Err("no admin would be left: at least one user without an expiry must have admin:server"
            .to_owned())
    }

    /// Applies a change that has passed `check`.
    ///
    /// # Panics
    /// Panics if `check` would reject the change.
    pub fn apply(&mut self, change: &ChangeAccount) {
        let name = change.name();
        let before = match self.after_change(change).expect("the change was checked") {
            Some(entry) => self.all.insert(name.to_owned(), entry),
            None => self.all.remove(name),
        };
        let is_user = |account: &Account| account.kind == AccountKind::User;
        self.users += usize::from(self.get(name).is_some_and(is_user));
        self.users -= usize::from(before.is_some_and(|before| is_user(&before.account)));
        if matches!(change, ChangeAccount::Remove(_)) {
            self.all.retain(|other, _| user_of(other) != name);
        }
    }

    /// Returns each account as the change that would add it.
    pub fn save(&self) -> impl Iterator<Item = ChangeAccount> {
        self.export("")
    }

    /// Returns the same changes as [`Accounts::save`], but only for the accounts whose names sort after `name`.
    pub fn export(&self, name: &str) -> impl Iterator<Item = ChangeAccount> + use<'_> {
        let after = self.all.range::<str, _>((Bound::Excluded(name), Bound::Unbounded));
        after.map(|(_, it)| ChangeAccount::Add(it.account.clone(), it.verifier.clone()))
    }

    /// Orders exported accounts so that an empty catalog accepts them: roles, an admin, the other users, tokens.
    ///
    /// # Errors
    /// Fails if no such order exists. The error is the reason why an account is rejected.
    pub fn order_for_import(mut left: Vec<ChangeAccount>) -> Result<Vec<ChangeAccount>, String> {
        let (mut accounts, mut ordered) = (Self::default(), Vec::new());
        while let Some(first) = left.first() {
            let (before, outcome) = (left.len(), accounts.check(first));
            let accept = |change: &mut ChangeAccount| {
                accounts.check(change).map(|()| accounts.apply(change)).is_ok()
            };
            ordered.extend(left.extract_if(.., accept));
            if left.len() == before {
                outcome?;
            }
        }
        Ok(ordered)
    }

    /// Inserts an account from [`Accounts::save`]. The invariant holds again once all accounts are restored.
    pub fn restore(&mut self, account: Account, verifier: Option<Box<Verifier>>) {
        self.users += usize::from(account.kind == AccountKind::User);
        self.all.insert(account.name.clone(), Entry { account, verifier });
    }

    /// Returns the affected account as it would be after the change, or `None` if the change removes it.
    fn after_change(&self, change: &ChangeAccount) -> Result<Option<Entry>, String> {
        let name = change.name();
        let mut entry = match (change, self.all.get(name)) {
            (ChangeAccount::Add(..), Some(_)) => {
                return Err(format!("an account called {name} already exists"));
            }
            (ChangeAccount::Add(..), None) if self.all.len() >= ACCOUNTS_MAX => {
                return Err(format!(
                    "the limit of {ACCOUNTS_MAX} accounts is reached: remove some"
                ));
            }
            (ChangeAccount::Add(account, verifier), None) => {
                Entry { account: account.clone(), verifier: verifier.clone() }
            }
            (_, Some(entry)) => entry.clone(),
            (_, None) => return Err(format!("there is no account called {name}")),
        };
        let account = &mut entry.account;
        match change {
            ChangeAccount::Add(..) => {}
            ChangeAccount::Remove(_) => {
                let holder = self.after("").find(|it| it.roles.iter().any(|role| role == name));
                return holder.map_or(Ok(None), |user| {
                    Err(format!("{} still has the role {name}: revoke the role first", user.name))
                });
            }
            ChangeAccount::Password(_, verifier) if account.kind == AccountKind::User => {
                entry.verifier = Some(verifier.clone());
            }
            ChangeAccount::Password(..) => return Err(format!("{name} is not a user")),
            ChangeAccount::Grant(_, grants, roles) => {
                account.grants.extend_from_slice(grants);
                account.roles.extend_from_slice(roles);
            }
            ChangeAccount::Revoke(_, grants, roles) => {
                let missing = remove_items(&mut account.grants, grants).map(ToString::to_string);
                let role =
                    remove_items(&mut account.roles, roles).map(|role| format!("role:{role}"));
                if let Some(missing) = missing.or(role) {
                    return Err(format!(
                        "{name} was not granted {missing}: spell it exactly as `pyralog user \
                         list` shows it"
                    ));
                }
            }
            ChangeAccount::Limit(_, quota) => account.quota = *quota,
            ChangeAccount::Expire(_, expires) => account.expires = *expires,
        }
        sort_and_dedup(&mut entry.account.grants);
        sort_and_dedup(&mut entry.account.roles);
        self.check_account(&entry.account).map(|()| Some(entry))
    }

    /// Checks that an account has only the attributes that its kind allows, and that the roles and the user it refers
    /// to exist.
    fn check_account(&self, account: &Account) -> Result<(), String> {
        let Account { name, kind, grants, roles, quota, expires } = account;
        let is = |name: &str, kind| self.get(name).is_some_and(|it| it.kind == kind);
        if let Some(role) = roles.iter().find(|role| !is(role, AccountKind::Role)) {
            return Err(format!(
                "there is no role called {role}: create it with `pyralog role add`"
            ));
        }
        let (user, is_plain) = (user_of(name), roles.is_empty() && *quota == Quota::default());
        match kind {
            _ if grants.len() > ACCOUNT_GRANTS_MAX || roles.len() > ACCOUNT_ROLES_MAX => {
                Err(format!(
                    "{name} can have at most {ACCOUNT_GRANTS_MAX} grants and {ACCOUNT_ROLES_MAX} \
                     roles: combine grants by using prefixes and roles"
                ))
            }
            AccountKind::Role if !is_plain || expires.is_some() => {
                Err(format!("{name} is a role, and a role can have only grants"))
            }
            AccountKind::Token if !is(user, AccountKind::User) => {
                Err(format!("there is no user called {user}"))
            }
            AccountKind::Token if !is_plain || !grants.is_empty() => {
                Err(format!("{name} is a token, and always has the rights and the quota of {user}"))
            }
            _ => Ok(()),
        }
    }
}

/// Sorts a list and removes duplicates.
fn sort_and_dedup<T: Ord>(list: &mut Vec<T>) {
    list.sort();
    list.dedup();
}

/// Removes `unwanted` from a list. Returns the first unwanted item that was not in the list.
fn remove_items<'u, T: PartialEq>(list: &mut Vec<T>, unwanted: &'u [T]) -> Option<&'u T> {
    let missing = unwanted.iter().find(|it| !list.contains(it));
    list.retain(|it| !unwanted.contains(it));
    missing
}
