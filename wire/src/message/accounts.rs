//! Messages for authentication and for managing accounts and their permissions.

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

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Mechanism {
    /// PLAIN (RFC 4616), which sends the password itself in one step.
    Plain,
    /// SCRAM-SHA-256 (RFC 7677), which has two steps.
    ScramSha256,
    /// SCRAM-SHA-512, which has two steps.
    ScramSha512,
}

/// One step of authentication. After the last step, the connection has the permissions of the account.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Login {
    /// The SASL mechanism, which must be the same in all steps.
    pub mechanism: Mechanism,
    /// The client's SASL message.
    pub message: Vec<u8>,
}

/// The response to a [`Login`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LoginStep {
    /// The server's SASL message.
    pub message: Vec<u8>,
    /// Whether authentication is complete.
    pub is_done: bool,
}

/// Requests the [`Rights`](crate::rights::Rights) of this connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct WhoAmI {}

/// The kind of an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum AccountKind {
    /// A person or a program.
    User,
    /// A set of grants that users can share. A role cannot log in.
    Role,
    /// An additional password of a user, named `user+label`. It has the user's permissions and shares the user's quota.
    Token,
}

/// The resources that a user may use on each node. 0 means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Quota {
    /// The maximum record bytes per second, counting writes and reads together.
    pub bytes_per_second: u64,
    /// The maximum number of requests per second.
    pub requests_per_second: u64,
    /// The maximum number of concurrent connections.
    pub connections: u64,
    /// The maximum total bytes in the logs that the user may write to.
    pub stored_bytes: u64,
}

/// A user, a role or a token, without its password.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Account {
    /// The name, which is unique across all kinds of accounts.
    pub name: String,
    /// The kind of the account.
    pub kind: AccountKind,
    /// The account's own grants, in order. A token has none.
    pub grants: Vec<Grant>,
    /// The roles of a user, in order.
    pub roles: Vec<String>,
    /// The quota of a user.
    pub quota: Quota,
    /// The time at which the account expires, if any.
    pub expires: Option<Timestamp>,
}

/// Requests a page of the accounts, ordered by name. A caller who is not an admin gets only their own accounts.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ListAccounts {
    /// The name after which the page starts. It is empty for the first page.
    pub after: String,
}

/// The response to [`ListAccounts`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AccountPage {
    /// The accounts, ordered by name.
    pub accounts: Vec<Account>,
    /// Whether more accounts follow this page.
    pub more: bool,
}

/// A change to the accounts. The catalog stores this type unchanged, so variants may only be added.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ChangeAccount {
    /// Creates an account. Users and tokens have a password verifier, and roles have none.
    Add(Account, Option<Box<Verifier>>),
    /// Removes the named account and its tokens.
    Remove(String),
    /// Changes a user's password, and ends the login sessions that used the old one.
    Password(String, Box<Verifier>),
    /// Adds grants and roles to an account.
    Grant(String, Vec<Grant>, Vec<String>),
    /// Removes grants and roles from an account.
    Revoke(String, Vec<Grant>, Vec<String>),
    /// Sets the quota of a user.
    Limit(String, Quota),
    /// Sets the expiry time of a user or token.
    Expire(String, Option<Timestamp>),
}

/// The response to [`ChangeAccount`]. The change is in effect on every core of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AccountChanged {}

impl Mechanism {
    /// All mechanisms, from most to least preferred.
    pub const ALL: [Self; 3] = [Self::ScramSha512, Self::ScramSha256, Self::Plain];

    /// Returns the SASL name of the mechanism.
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
    /// Creates the single login step of [`Mechanism::Plain`].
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
    /// Creates an account without grants, roles, quota or expiry.
    #[must_use]
    pub fn new(name: &str, kind: AccountKind) -> Self {
        let (grants, roles, quota) = (Vec::new(), Vec::new(), Quota::default());
        Self { name: name.to_owned(), kind, grants, roles, quota, expires: None }
    }
}

impl ChangeAccount {
    /// Returns the name of the account that is changed.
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
                    Err("a token must be named USER+LABEL, and only tokens may have such a name"
                        .to_owned())
                } else if verifier.is_none() != (account.kind == AccountKind::Role) {
                    Err("users and tokens must have a password, and roles must not".to_owned())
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

/// Describes the change in human-readable form.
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
        return Err(format!(
            "an account may have at most {ACCOUNT_GRANTS_MAX} grants and {ACCOUNT_ROLES_MAX} roles"
        ));
    }
    roles.iter().try_for_each(|role| name::check_account(role))?;
    grants.iter().try_for_each(Grant::check)
}

fn check_verifier(verifier: &Verifier) -> Result<(), String> {
    if (SCRAM_ITERATIONS_MIN..=SCRAM_ITERATIONS_MAX).contains(&verifier.iterations) {
        return Ok(());
    }
    Err(format!(
        "a password verifier must have {SCRAM_ITERATIONS_MIN} to {SCRAM_ITERATIONS_MAX} iterations"
    ))
}
