//! The naming rules for logs.
//!
//! A name has 1 to 249 characters from `A-Z a-z 0-9 . _ -`. It must not start with `.`, so that it cannot be `..` or
//! the name of a hidden file. Kafka topics use the same character set, so the names also work through the Kafka
//! gateway.
//!
//! A few names are reserved for internal logs. These logs belong to the server, and clients may not alter, truncate or
//! delete them. Clients create them on first use, except for the catalog log and the audit log.

use pyralog_formats::ids::LogId;

use crate::limits::{ACCOUNT_NAME_BYTES_MAX, NAME_BYTES_MAX};

/// The internal log that stores the committed offsets of consumer groups. The first client that needs it creates it,
/// and the server supplies its configuration.
pub const POSITIONS_LOG: &str = "_positions";

/// The internal log that stores the state of a cluster's group and transaction coordinators, one in each partition.
pub const COORDINATORS_LOG: &str = "_pyralog.coordinators";

/// The internal log that stores the definitions of materialized views. The first client that needs it creates it.
pub const VIEWS_LOG: &str = "_views";

/// The internal log that stores the schemas of the schema registry. The first client that needs it creates it.
pub const SCHEMAS_LOG: &str = "_schemas";

/// The internal log that records which account performed which action. Only the server writes to it.
pub const AUDIT_LOG: &str = "_audit";

/// The account name used by a [`MachineLogin`](crate::scram::MachineLogin). No real account can have this name.
pub const MACHINE_ACCOUNT: &str = "+machine";

/// The name of the file in the data directory that holds the `MachineLogin`.
pub const MACHINE_FILE: &str = "machine-login";

/// The name of the log that stores the catalog. Clients cannot create it.
const CATALOG_LOG: &str = "_catalog";

const STRIPES_PREFIX: &str = "_pyralog.stripes.";

/// The reason why a name is not a valid log name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NameError {
    /// The name is empty.
    #[error("the name is empty: it must have 1 to {NAME_BYTES_MAX} characters")]
    Empty,
    /// The name is longer than [`NAME_BYTES_MAX`].
    #[error("the name has {bytes} bytes: at most {NAME_BYTES_MAX} are allowed")]
    TooLong {
        /// The length of the name in bytes.
        bytes: usize,
    },
    /// The name starts with `.`, which is never allowed, or with `_`, which is allowed only for log names.
    #[error("the name begins with '{start}': it must begin with a letter, a digit or '-'")]
    ReservedStart {
        /// The first character.
        start: char,
    },
    /// The name contains a character that is not allowed.
    #[error("the name contains {character:?} at byte {at}: use A-Z, a-z, 0-9, '.', '_' and '-'")]
    Character {
        /// The first invalid character.
        character: char,
        /// The byte offset of the character.
        at: usize,
    },
    /// The log is internal, and only the server changes it.
    #[error("it is an internal log, which only the server may change")]
    Internal,
}

/// Validates the name of a counter or consumer group. The rules for log names apply, and the name must not start with
/// `_`.
///
/// # Errors
/// Returns the first rule that the name violates.
pub fn check(name: &str) -> Result<(), NameError> {
    match name.chars().next() {
        None => Err(NameError::Empty),
        Some(start @ ('.' | '_')) => Err(NameError::ReservedStart { start }),
        Some(_) => check_part(name),
    }
}

/// Returns whether `name` is the name of an internal log.
#[must_use]
pub fn is_internal(name: &str) -> bool {
    matches!(
        name,
        AUDIT_LOG | CATALOG_LOG | COORDINATORS_LOG | POSITIONS_LOG | SCHEMAS_LOG | VIEWS_LOG
    ) || is_of_stripes(name)
}

/// Returns whether a log stores the committed or pending offsets of consumer groups. Reading it needs the permission to
/// read all groups.
#[must_use]
pub fn has_offsets(name: &str) -> bool {
    matches!(name, POSITIONS_LOG | COORDINATORS_LOG)
}

/// Returns the name of the internal log that stores the batches of a log with [stripes](crate::ReplicationMode::Copysets).
#[must_use]
pub fn of_stripes(log: LogId) -> String {
    format!("{STRIPES_PREFIX}{}", log.get())
}

/// Returns whether `name` is a result of [`of_stripes`].
#[must_use]
pub fn is_of_stripes(name: &str) -> bool {
    name.strip_prefix(STRIPES_PREFIX).is_some_and(|id| id.parse::<u64>().is_ok())
}

/// Checks that a log may be created with this name.
///
/// # Errors
/// Returns the first rule that the name violates, or [`NameError::Internal`] for the name of the catalog log.
pub fn check_new(name: &str) -> Result<(), NameError> {
    if name == CATALOG_LOG { Err(NameError::Internal) } else { check_existing(name) }
}

/// Checks that the log with this name may be altered, truncated or deleted.
///
/// # Errors
/// Returns the first rule that the name violates, or [`NameError::Internal`] for the name of an internal log.
pub fn check_changeable(name: &str) -> Result<(), NameError> {
    check_existing(name)?;
    if is_internal(name) { Err(NameError::Internal) } else { Ok(()) }
}

/// Validates a name that refers to an existing log. Any name that a log can have is accepted.
///
/// # Errors
/// Returns the first rule that the name violates.
pub fn check_existing(name: &str) -> Result<(), NameError> {
    match name.chars().next() {
        None => Err(NameError::Empty),
        Some(start @ '.') => Err(NameError::ReservedStart { start }),
        Some(_) => check_part(name),
    }
}

/// Validates the length and characters of a part of a name. An empty part is allowed.
///
/// # Errors
/// Returns the first rule that the text violates.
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

/// Validates an account name, which consists of `A-Z a-z 0-9 . _ - @`. A token name adds `+` and a label made of the
/// same characters.
///
/// # Errors
/// Returns a human-readable description of the naming rule.
pub fn check_account(name: &str) -> Result<(), String> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '@');
    let fits = |part: &str| {
        (1..=ACCOUNT_NAME_BYTES_MAX).contains(&part.len()) && part.chars().all(allowed)
    };
    if name.splitn(2, '+').all(fits) {
        return Ok(());
    }
    Err(format!(
        "an account name must have 1 to {ACCOUNT_NAME_BYTES_MAX} characters from A-Z, a-z, 0-9, \
         '.', '_', '-' and '@'"
    ))
}

/// Validates the name of a master key. The rules for log names apply, and the name must start with a letter or a digit.
///
/// # Errors
/// Returns a human-readable description of the naming rule.
pub fn check_master(name: &str) -> Result<(), String> {
    if check(name).is_ok() && !name.starts_with('-') {
        return Ok(());
    }
    Err("the name of a master key must begin with a letter or a digit, followed by letters, \
         digits, '.', '_' and '-'"
        .to_owned())
}

/// Returns the user that an account belongs to: `bob` for both the token `bob+ci` and the user `bob`.
#[must_use]
pub fn user_of(account: &str) -> &str {
    account.split_once('+').map_or(account, |(user, _label)| user)
}

/// Splits the text of a token, such as `bob+ci~SECRET`, into the account name and the password.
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
        assert_eq!(text, "the name contains ' ' at byte 1: use A-Z, a-z, 0-9, '.', '_' and '-'");
    }
}
