//! Authorization: the grants of an account, and the single function that checks them.
//!
//! A grant is written as `permission:scope:pattern`, such as `read:log:orders` or `write:log:metrics-*`. The scopes
//! `query` and `server` have no pattern. Anything that no grant allows is denied, and there are no deny grants.

use core::fmt;
use core::str::FromStr;

use rkyv::{Archive, Deserialize, Serialize};

use crate::error::{ErrorCode, ErrorReply};
use crate::limits::NAME_BYTES_MAX;
use crate::name;

macro_rules! words {
    ($(#[doc = $about:literal])+ $type:ident { $($(#[doc = $doc:literal])+ $name:ident = $word:literal,)+ }) => {
        $(#[doc = $about])+
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Archive, Serialize, Deserialize)]
        #[non_exhaustive]
        pub enum $type { $($(#[doc = $doc])+ $name,)+ }

        impl $type {
            /// All variants, in the order of their wire numbers.
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// Returns the name of the variant in the text of a grant.
            #[must_use]
            pub const fn word(self) -> &'static str {
                match self { $(Self::$name => $word,)+ }
            }

            fn parse(word: &str) -> Result<Self, String> {
                let found = Self::ALL.iter().find(|it| it.word() == word);
                found.copied().ok_or_else(|| format!("{word:?} is not one of {}", [$($word),+].join(", ")))
            }
        }
    };
}

words! {
    /// A level of access. `manage` includes `read` and `write`, and `admin` includes all others.
    Permission {
        /// Read records, or read as a member of a consumer group.
        Read = "read",
        /// Append records, or allocate numbers from a counter.
        Write = "write",
        /// Create, alter, truncate and delete.
        Manage = "manage",
        /// Grant and revoke permissions. On the `server` scope, it allows everything.
        Admin = "admin",
    }
}

words! {
    /// The type of resource that a permission applies to.
    Scope {
        /// Logs, by name.
        Log = "log",
        /// Consumer groups, by name.
        Group = "group",
        /// Counters, by name.
        Counter = "counter",
        /// Transactional ids of Kafka clients.
        Transaction = "transaction",
        /// Subjects of the schema registry.
        Schema = "schema",
        /// The query server.
        Query = "query",
        /// The server and its cluster.
        Server = "server",
    }
}

/// A permission on all resources of a scope whose names match a pattern.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Archive, Serialize, Deserialize)]
pub struct Grant {
    /// The level of access.
    pub permission: Permission,
    /// The type of resource.
    pub scope: Scope,
    /// A name, or a prefix followed by `*`. It is empty if the scope does not accept a name.
    pub pattern: String,
}

/// All permissions of an account, including those from its roles.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Rights {
    /// The name of the authenticated account. It is empty if the server has no accounts.
    pub account: String,
    /// The roles of the account.
    pub roles: Vec<String>,
    /// The account's own grants and the grants of its roles, in order.
    pub grants: Vec<Grant>,
}

impl Permission {
    fn includes(self, other: Self) -> bool {
        self == other || (self >= Self::Manage && self > other)
    }
}

impl Scope {
    /// Returns whether the resources of this scope have names.
    #[must_use]
    pub const fn has_names(self) -> bool {
        !matches!(self, Self::Query | Self::Server)
    }
}

impl Grant {
    /// Creates a grant on a name or pattern. `pattern` is empty if the scope does not accept a name.
    #[must_use]
    pub fn new(permission: Permission, scope: Scope, pattern: &str) -> Self {
        Self { permission, scope, pattern: pattern.to_owned() }
    }

    /// Returns `admin:server`, which allows everything.
    #[must_use]
    pub fn everything() -> Self {
        Self::new(Permission::Admin, Scope::Server, "")
    }

    /// Returns whether this grant is `admin:server`.
    #[must_use]
    pub fn is_everything(&self) -> bool {
        (self.permission, self.scope) == (Permission::Admin, Scope::Server)
    }

    /// Checks that the pattern is valid for the scope.
    ///
    /// # Errors
    /// Returns a description of why the pattern is invalid.
    pub fn check(&self) -> Result<(), String> {
        let (scope, pattern) = (self.scope.word(), &self.pattern);
        let prefix = pattern.strip_suffix('*').unwrap_or(pattern);
        match self.scope {
            _ if pattern.is_empty() && self.scope.has_names() => Err(format!(
                "specify which {scope} the grant applies to: a name, a prefix followed by *, \
                     or * for all"
            )),
            Scope::Query | Scope::Server if !pattern.is_empty() => {
                Err(format!("the scope {scope} does not accept a name"))
            }
            _ if prefix.contains('*') => {
                Err("* is allowed only at the end of a pattern".to_owned())
            }
            Scope::Log | Scope::Counter => name::check_part(prefix).map_err(|it| it.to_string()),
            _ if prefix.len() > NAME_BYTES_MAX || prefix.contains(char::is_control) => {
                Err(format!(
                    "a name must have at most {NAME_BYTES_MAX} bytes and no control characters"
                ))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the grant applies to `name`. If `name` is itself a pattern, the grant must apply to all names
    /// that match it. A grant with a prefix pattern never matches an internal log.
    fn covers(&self, scope: Scope, name: &str) -> bool {
        let fits = || match self.pattern.strip_suffix('*') {
            Some(prefix) => {
                name.starts_with(prefix) && !(scope == Scope::Log && name::is_internal(name))
            }
            None => self.pattern == name,
        };
        // Managing queries includes access to the views log, whose records are the definitions of shared views.
        let manages_views = (self.scope, scope, name)
            == (Scope::Query, Scope::Log, name::VIEWS_LOG)
            && self.permission >= Permission::Manage;
        self.is_everything() || manages_views || (self.scope == scope && fits())
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.permission.word(), self.scope.word())?;
        if self.pattern.is_empty() { Ok(()) } else { write!(f, ":{}", self.pattern) }
    }
}

impl FromStr for Grant {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut parts = text.splitn(3, ':');
        let (Some(permission), Some(scope)) = (parts.next(), parts.next()) else {
            return Err("expected PERMISSION:SCOPE:NAME, such as read:log:orders".to_owned());
        };
        let pattern = parts.next().unwrap_or_default();
        let grant = Self::new(Permission::parse(permission)?, Scope::parse(scope)?, pattern);
        grant.check().map(|()| grant)
    }
}

impl Rights {
    /// Returns the permissions that every client has on a server without accounts.
    #[must_use]
    pub fn of_everybody() -> Self {
        Self { grants: vec![Grant::everything()], ..Self::default() }
    }

    /// Returns whether these permissions allow everything.
    #[must_use]
    pub fn are_unlimited(&self) -> bool {
        self.grants.iter().any(Grant::is_everything)
    }

    /// Returns whether the account has `permission` on `name`. If `name` is a pattern, the account must have the
    /// permission on all names that match it.
    #[must_use]
    pub fn allow(&self, permission: Permission, scope: Scope, name: &str) -> bool {
        self.grants.iter().any(|it| it.permission.includes(permission) && it.covers(scope, name))
    }

    /// Returns whether the account may see that a resource exists, which requires any permission on it.
    #[must_use]
    pub fn show(&self, scope: Scope, name: &str) -> bool {
        self.grants.iter().any(|grant| grant.covers(scope, name))
    }

    /// Checks a permission like [`Rights::allow`], but returns an error if it is missing.
    ///
    /// # Errors
    /// Returns an [`ErrorCode::Denied`] error that names the missing grant. The error is the same whether or not the
    /// resource exists.
    pub fn require(
        &self,
        permission: Permission,
        scope: Scope,
        name: &str,
    ) -> Result<(), ErrorReply> {
        if self.allow(permission, scope, name) {
            return Ok(());
        }
        Err(self.denied_error(&Grant::new(permission, scope, name), ""))
    }

    /// Checks for any permission like [`Rights::show`], but returns an error if there is none.
    ///
    /// # Errors
    /// Returns the same error as [`Rights::require`].
    pub fn require_any(&self, scope: Scope, name: &str) -> Result<(), ErrorReply> {
        if self.show(scope, name) {
            return Ok(());
        }
        Err(self.denied_error(
            &Grant::new(Permission::Read, scope, name),
            " and any other permission on it",
        ))
    }

    fn denied_error(&self, missing: &Grant, more: &str) -> ErrorReply {
        let account = &self.account;
        let roles = match &self.roles[..] {
            [] => String::new(),
            [role] => format!(", and so does the role {role}"),
            roles => format!(", and so do the roles {}", roles.join(", ")),
        };
        let user = name::user_of(account);
        let text = format!(
            "{account} lacks {missing}{more}{roles}: an admin can grant it with `pyralog grant {user} '{missing}'`"
        );
        ErrorReply::new(ErrorCode::Denied, text)
    }
}

#[cfg(test)]
mod tests {
    use super::Permission::{Admin, Manage, Read, Write};
    use super::*;

    fn rights(grants: &[&str]) -> Rights {
        let grants = grants.iter().map(|grant| grant.parse().unwrap()).collect();
        Rights { account: "bob+ci".to_owned(), roles: vec!["staff".to_owned()], grants }
    }

    #[test]
    fn reading_and_writing_are_apart_and_the_others_include_them() {
        let allowed = |grant| {
            let rights = rights(&[grant]);
            [Read, Write, Manage, Admin].map(|it| u8::from(rights.allow(it, Scope::Log, "a")))
        };
        assert_eq!(allowed("read:log:a"), [1, 0, 0, 0]);
        assert_eq!(allowed("write:log:a"), [0, 1, 0, 0]);
        assert_eq!(allowed("manage:log:*"), [1, 1, 1, 0]);
        assert_eq!(allowed("admin:log:a*"), [1, 1, 1, 1]);
        assert_eq!(allowed("admin:server"), [1, 1, 1, 1]);
        for other in ["manage:server", "admin:group:a", "admin:log:ab", "admin:log:ab*"] {
            assert_eq!(allowed(other), [0, 0, 0, 0], "{other}");
        }
    }

    #[test]
    fn a_prefix_covers_longer_prefixes_and_no_internal_log() {
        let some = rights(&["admin:log:orders*", "read:log:_*", "read:log:_views"]);
        for (name, is_shown) in
            [("orders-eu*", true), ("order*", false), ("*", false), ("_mine", true)]
        {
            assert_eq!(some.show(Scope::Log, name), is_shown, "{name}");
        }
        assert!(some.show(Scope::Log, name::VIEWS_LOG));
        assert!(!some.show(Scope::Log, name::AUDIT_LOG));
    }

    #[test]
    fn managing_queries_includes_the_log_of_views_and_no_other() {
        assert!(rights(&["manage:query"]).allow(Write, Scope::Log, name::VIEWS_LOG));
        assert!(!rights(&["manage:query"]).show(Scope::Log, "a"));
        assert!(!rights(&["read:query", "write:query"]).show(Scope::Log, name::VIEWS_LOG));
    }

    #[test]
    fn a_grant_is_read_as_it_is_printed() {
        for text in ["read:log:a", "write:counter:*", "read:group:a:b c*", "manage:query"] {
            assert_eq!(text.parse::<Grant>().unwrap().to_string(), text);
        }
        for (text, problem) in [
            ("read", "such as"),
            ("own:log:a", "not one of read, write, manage, admin"),
            ("read:topic:a", "not one of log, group"),
            ("read:log", "specify which log"),
            ("read:server:x", "does not accept a name"),
            ("read:group:**", "only at the end"),
            ("read:log:a b", "contains ' '"),
            ("read:group:a\n", "control characters"),
        ] {
            let said = text.parse::<Grant>().unwrap_err();
            assert!(said.contains(problem), "{text}: {said}");
        }
    }

    #[test]
    fn a_refusal_names_the_grant_the_roles_and_the_command() {
        let refused = rights(&[]).require(Write, Scope::Log, "orders").unwrap_err();
        assert_eq!(
            refused.message,
            "bob+ci lacks write:log:orders, and so does the role staff: an admin can grant it with `pyralog grant bob \
             'write:log:orders'`"
        );
    }
}
