//! Messages about accounts: logging in, and changing who may do what.

use core::fmt;

use pyralog_formats::ids::Timestamp;
use rkyv::{Archive, Deserialize, Serialize};

use crate::error::{ErrorCode, ErrorReply};
use crate::limits::{
    ACCOUNT_GRANTS_MAX, ACCOUNT_ROLES_MAX, SCRAM_ITERATIONS_MAX, SCRAM_ITERATIONS_MIN,
};
use crate::name;
use crate::rights::Grant;
use crate::scram::Verifier;

/// A mechanism of SASL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Mechanism {
    /// RFC 4616: the password itself, in one step.
    Plain,
    /// RFC 7677, in two steps.
    ScramSha256,
    /// The same with SHA-512.
    ScramSha512,
}

/// A step of logging in. The connection has the rights of the account after the last one.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Login {
    /// The same in all steps.
    pub mechanism: Mechanism,
    /// The client's message of that mechanism.
    pub message: Vec<u8>,
}

/// The answer to a [`Login`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LoginStep {
    /// The server's message.
    pub message: Vec<u8>,
    /// Whether the connection has logged in.
    pub is_done: bool,
}

/// Asks for the [`Rights`](crate::rights::Rights) of this connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct WhoAmI {}

/// What an account is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum AccountKind {
    /// A person or a program.
    User,
    /// Grants that users can share. Nobody logs in as a role.
    Role,
    /// Another password of a user, called `user+label`. It has the user's rights and shares the user's quota.
    Token,
}

/// How much a user may use of each node; 0 is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Quota {
    /// Bytes of records a second, written and read together.
    pub bytes_per_second: u64,
    /// Requests a second.
    pub requests_per_second: u64,
    /// Connections at once.
    pub connections: u64,
    /// Bytes in the logs that the user may write to.
    pub stored_bytes: u64,
}

/// A user, a role or a token, without its password.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Account {
    /// No other account has it, of whatever kind.
    pub name: String,
    /// What it is.
    pub kind: AccountKind,
    /// Its own grants, in order. A token has none.
    pub grants: Vec<Grant>,
    /// The roles of a user, in order.
    pub roles: Vec<String>,
    /// The limits of a user.
    pub quota: Quota,
    /// From then on it counts for nothing.
    pub expires: Option<Timestamp>,
}

/// Asks for the accounts whose names come after this one. Who is no admin gets the own ones.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ListAccounts {
    /// Empty for the first page.
    pub after: String,
}

/// The answer to [`ListAccounts`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AccountPage {
    /// Ordered by name.
    pub accounts: Vec<Account>,
    /// Whether there are more.
    pub more: bool,
}

/// Changes the accounts. The catalog stores this as it is, so variants are only ever added.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ChangeAccount {
    /// Makes an account. Users and tokens have a verifier, roles have none.
    Add(Account, Option<Box<Verifier>>),
    /// Removes the account of this name, with its tokens.
    Remove(String),
    /// Gives a user another password, and ends what has logged in with the old one.
    Password(String, Box<Verifier>),
    /// Gives an account grants and roles.
    Grant(String, Vec<Grant>, Vec<String>),
    /// Takes them away.
    Revoke(String, Vec<Grant>, Vec<String>),
    /// Gives a user another quota.
    Limit(String, Quota),
    /// Says when a user or token expires.
    Expire(String, Option<Timestamp>),
}

/// The answer to [`ChangeAccount`]: every core of the node goes by the change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AccountChanged {}

impl Mechanism {
    /// Every mechanism, the best first.
    pub const ALL: [Self; 3] = [Self::ScramSha512, Self::ScramSha256, Self::Plain];

    /// Its name in SASL.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
        }
    }
}

impl Login {
    /// The only step of [`Mechanism::Plain`].
    #[must_use]
    pub fn plain(name: &str, password: &str) -> Self {
        Self { mechanism: Mechanism::Plain, message: format!("\0{name}\0{password}").into_bytes() }
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("mechanism", &self.mechanism).finish_non_exhaustive()
    }
}

impl Account {
    /// One without grants, roles, limits or expiry.
    #[must_use]
    pub fn new(name: &str, kind: AccountKind) -> Self {
        let (grants, roles, quota) = (Vec::new(), Vec::new(), Quota::default());
        Self { name: name.to_owned(), kind, grants, roles, quota, expires: None }
    }
}

impl ChangeAccount {
    /// The account that it changes.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Add(Account { name, .. }, _)
            | Self::Remove(name)
            | Self::Password(name, _)
            | Self::Grant(name, ..)
            | Self::Revoke(name, ..)
            | Self::Limit(name, _)
            | Self::Expire(name, _) => name,
        }
    }

    pub(super) fn check(&self) -> Result<(), ErrorReply> {
        let invalid = |text| ErrorReply::new(ErrorCode::InvalidRequest, text);
        name::check_account(self.name()).map_err(invalid)?;
        match self {
            Self::Add(account, verifier) => {
                let is_token = account.kind == AccountKind::Token;
                if is_token != (name::user_of(&account.name) != account.name) {
                    Err("tokens, and only tokens, are called USER+LABEL".to_owned())
                } else if verifier.is_none() != (account.kind == AccountKind::Role) {
                    Err("users and tokens have a password, and roles have none".to_owned())
                } else {
                    let grants = check_grants(&account.grants, &account.roles);
                    grants.and(verifier.as_deref().map_or(Ok(()), check_verifier))
                }
            }
            Self::Password(_, verifier) => check_verifier(verifier),
            Self::Grant(_, grants, roles) | Self::Revoke(_, grants, roles) => {
                check_grants(grants, roles)
            }
            Self::Remove(_) | Self::Limit(..) | Self::Expire(..) => Ok(()),
        }
        .map_err(invalid)
    }
}

/// What it does, for people.
impl fmt::Display for ChangeAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = |grants: &[Grant], roles: &[String]| {
            let roles = roles.iter().map(|role| format!("role:{role}"));
            grants.iter().map(Grant::to_string).chain(roles).collect::<Vec<_>>().join(" ")
        };
        match self {
            Self::Add(Account { name, kind, grants, roles, .. }, _) => {
                write!(f, "add {kind:?} {name} [{}]", all(grants, roles))
            }
            Self::Remove(name) => write!(f, "remove {name}"),
            Self::Password(name, _) => write!(f, "change the password of {name}"),
            Self::Grant(name, grants, roles) => write!(f, "grant {name} [{}]", all(grants, roles)),
            Self::Revoke(name, grants, roles) => {
                write!(f, "revoke {name} [{}]", all(grants, roles))
            }
            Self::Limit(name, quota) => write!(f, "limit {name} to {quota:?}"),
            Self::Expire(name, Some(at)) => write!(f, "let {name} expire at {at}"),
            Self::Expire(name, None) => write!(f, "let {name} never expire"),
        }
    }
}

fn check_grants(grants: &[Grant], roles: &[String]) -> Result<(), String> {
    if grants.len() > ACCOUNT_GRANTS_MAX || roles.len() > ACCOUNT_ROLES_MAX {
        return Err(format!("at most {ACCOUNT_GRANTS_MAX} grants and {ACCOUNT_ROLES_MAX} roles"));
    }
    roles.iter().try_for_each(|role| name::check_account(role))?;
    grants.iter().try_for_each(Grant::check)
}

fn check_verifier(verifier: &Verifier) -> Result<(), String> {
    if (SCRAM_ITERATIONS_MIN..=SCRAM_ITERATIONS_MAX).contains(&verifier.iterations) {
        return Ok(());
    }
    Err(format!("a verifier has {SCRAM_ITERATIONS_MIN} to {SCRAM_ITERATIONS_MAX} iterations"))
}
