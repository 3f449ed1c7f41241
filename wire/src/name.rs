//! What a log may be called.
//!
//! 1 to 249 of `A-Z a-z 0-9 . _ -`, not beginning with `.` (hidden files, `..`). The same set as Kafka's topics, so that
//! names pass the gateway.
//!
//! A few names are those of internal logs, which belong to the server: nobody may alter, truncate or delete them. Clients
//! create them when they first need them, except that of the catalog and the audit log.

use core::fmt;

use crate::limits::{ACCOUNT_NAME_BYTES_MAX, NAME_BYTES_MAX};

/// The internal log with the positions of consumer groups. Whoever needs it first creates it; the server knows its
/// configuration.
pub const POSITIONS_LOG: &str = "_positions";

/// The internal log with the definitions of materialized views, which is created in the same way.
pub const VIEWS_LOG: &str = "_views";

/// The internal log with the schemas of the schema registry, which is created in the same way.
pub const SCHEMAS_LOG: &str = "_schemas";

/// The internal log that says who did what. Only the server writes to it.
pub const AUDIT_LOG: &str = "_audit";

/// The name that a [`MachineLogin`](crate::scram::MachineLogin) is for. No account can have it.
pub const MACHINE_ACCOUNT: &str = "+machine";

/// Its file in the data directory.
pub const MACHINE_FILE: &str = "machine-login";

/// The name of the log that the catalog is kept in. Nobody can create it.
const CATALOG_LOG: &str = "_catalog";

/// Why a name cannot be a log's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NameError {
    /// No character at all.
    Empty,
    /// Over [`NAME_BYTES_MAX`].
    TooLong {
        /// Its length in bytes.
        bytes: usize,
    },
    /// Begins with `.`; for others than logs, also with `_`.
    ReservedStart {
        /// The first character.
        start: char,
    },
    /// Holds a character outside the set.
    Character {
        /// The first such character.
        character: char,
        /// Where it begins, in bytes.
        at: usize,
    },
    /// The log is internal, and only the server changes it.
    Internal,
}

impl fmt::Display for NameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => write!(f, "the name is empty: give 1 to {NAME_BYTES_MAX} characters"),
            Self::TooLong { bytes } => {
                write!(f, "the name has {bytes} bytes: at most {NAME_BYTES_MAX} are allowed")
            }
            Self::ReservedStart { start } => {
                write!(f, "the name begins with '{start}': begin with a letter, a digit or '-'")
            }
            Self::Character { character, at } => write!(
                f,
                "the name holds {character:?} at byte {at}: use A-Z, a-z, 0-9, '.', '_' and '-'"
            ),
            Self::Internal => f.write_str(
                "it is an internal log: the server needs it as it is, and only the server changes it",
            ),
        }
    }
}

impl core::error::Error for NameError {}

/// Whether a counter or a group of consumers may be called so: as a log, but `_` is not the first character.
///
/// # Errors
/// The first rule that the name breaks.
pub fn check(name: &str) -> Result<(), NameError> {
    match name.chars().next() {
        None => Err(NameError::Empty),
        Some(start @ ('.' | '_')) => Err(NameError::ReservedStart { start }),
        Some(_) => check_part(name),
    }
}

/// Whether a name is that of an internal log.
#[must_use]
pub fn is_internal(name: &str) -> bool {
    matches!(name, AUDIT_LOG | CATALOG_LOG | POSITIONS_LOG | SCHEMAS_LOG | VIEWS_LOG)
}

/// Whether a log may be created under a name.
///
/// # Errors
/// The first rule that the name breaks; [`NameError::Internal`] if it is that of the catalog.
pub fn check_new(name: &str) -> Result<(), NameError> {
    if name == CATALOG_LOG { Err(NameError::Internal) } else { check_existing(name) }
}

/// Whether the log of this name may be altered, truncated or deleted.
///
/// # Errors
/// The first rule that the name breaks; [`NameError::Internal`] if it is that of an internal log.
pub fn check_changeable(name: &str) -> Result<(), NameError> {
    check_existing(name)?;
    if is_internal(name) { Err(NameError::Internal) } else { Ok(()) }
}

/// Whether a name may be asked about: any that a log can have.
///
/// # Errors
/// The first rule that the name breaks.
pub fn check_existing(name: &str) -> Result<(), NameError> {
    match name.chars().next() {
        None => Err(NameError::Empty),
        Some(start @ '.') => Err(NameError::ReservedStart { start }),
        Some(_) => check_part(name),
    }
}

/// Whether a text may be a part of a name: its length and characters. Empty is allowed.
///
/// # Errors
/// The first rule that the text breaks.
pub fn check_part(part: &str) -> Result<(), NameError> {
    if part.len() > NAME_BYTES_MAX {
        return Err(NameError::TooLong { bytes: part.len() });
    }
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    match part.char_indices().find(|&(_, c)| !allowed(c)) {
        Some((at, character)) => Err(NameError::Character { character, at }),
        None => Ok(()),
    }
}

/// Whether an account may be called so: `A-Z a-z 0-9 . _ - @`, and for a token `+` and a label of the same.
///
/// # Errors
/// The rule, for people.
pub fn check_account(name: &str) -> Result<(), String> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '@');
    let fits = |part: &str| {
        (1..=ACCOUNT_NAME_BYTES_MAX).contains(&part.len()) && part.chars().all(allowed)
    };
    if name.splitn(2, '+').all(fits) {
        return Ok(());
    }
    Err(format!(
        "the name of an account has 1 to {ACCOUNT_NAME_BYTES_MAX} of A-Z, a-z, 0-9, '.', '_', '-' and '@'"
    ))
}

/// Whether a master key may be called so: as a log, but with a letter or a digit first.
///
/// # Errors
/// The rule, for people.
pub fn check_master(name: &str) -> Result<(), String> {
    if check(name).is_ok() && !name.starts_with('-') {
        return Ok(());
    }
    Err("the name of a master key begins with a letter or a digit, followed by these, '.', '_' and '-'".to_owned())
}

/// The user that an account belongs to: `bob` for the token `bob+ci`, and for `bob`.
#[must_use]
pub fn user_of(account: &str) -> &str {
    account.split_once('+').map_or(account, |(user, _label)| user)
}

/// The name and the password in the text of a token, `bob+ci~SECRET`.
#[must_use]
pub fn split_token(token: &str) -> Option<(&str, &str)> {
    token.trim().split_once('~').filter(|(name, _secret)| name.contains('+'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_the_documented_set_are_taken() {
        for name in ["a", "access-log", "A.b_c-9", "-x", "0", &"n".repeat(249)] {
            assert_eq!(check(name), Ok(()), "{name}");
            assert_eq!(check_existing(name), Ok(()), "{name}");
        }
        assert_eq!(check_existing("_catalog"), Ok(()));
        assert_eq!(check_part(""), Ok(()));
    }

    #[test]
    fn internal_logs_are_created_by_their_names_and_changed_by_nobody() {
        for name in [POSITIONS_LOG, SCHEMAS_LOG, VIEWS_LOG] {
            assert_eq!(check_new(name), Ok(()), "{name}");
            assert_eq!(check_changeable(name), Err(NameError::Internal), "{name}");
            assert!(is_internal(name), "{name}");
        }
        assert_eq!(check_new("_catalog"), Err(NameError::Internal));
        assert_eq!(check_changeable("_catalog"), Err(NameError::Internal));
    }

    #[test]
    fn other_names_may_begin_with_an_underscore() {
        for name in ["orders", "_schema", "__consumer_offsets", "_positions_", "_"] {
            assert_eq!(check_new(name), Ok(()), "{name}");
            assert_eq!(check_changeable(name), Ok(()), "{name}");
            assert!(!is_internal(name), "{name}");
        }
    }

    #[test]
    fn each_rule_refuses_and_says_which() {
        assert_eq!(check(""), Err(NameError::Empty));
        assert_eq!(check(&"n".repeat(250)), Err(NameError::TooLong { bytes: 250 }));
        assert_eq!(check("."), Err(NameError::ReservedStart { start: '.' }));
        assert_eq!(check(".."), Err(NameError::ReservedStart { start: '.' }));
        assert_eq!(check("_catalog"), Err(NameError::ReservedStart { start: '_' }));
        assert_eq!(check_existing(".x"), Err(NameError::ReservedStart { start: '.' }));
        assert_eq!(check("a/b"), Err(NameError::Character { character: '/', at: 1 }));
        assert_eq!(check("aé"), Err(NameError::Character { character: 'é', at: 1 }));
        assert_eq!(check("a\0"), Err(NameError::Character { character: '\0', at: 1 }));
        let text = check("a b").unwrap_err().to_string();
        assert_eq!(text, "the name holds ' ' at byte 1: use A-Z, a-z, 0-9, '.', '_' and '-'");
    }
}
