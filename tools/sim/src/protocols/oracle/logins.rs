//! Checks that a user can log in until the account is removed. Also checks that once a node has rejected a removed
//! user, it never accepts that user again.
//!
//! A partitioned node may not have learned of a removal yet, so nodes are not compared with each other.

use crate::protocols::history::{LoginAttempt, ProtocolHistory};

pub(super) fn check(history: &ProtocolHistory) -> Vec<String> {
    let violation = |rejected: &LoginAttempt| {
        if history.removals.get(rejected.user).is_none_or(|began| rejected.span.ended < *began) {
            return Some(format!(
                "the rejected login {rejected:?} precedes the removal of the user"
            ));
        }
        let accepted = history.logins.iter().find(|it| {
            it.is_accepted
                && (it.user, it.node) == (rejected.user, rejected.node)
                && rejected.span.ended < it.span.began
        })?;
        Some(format!("a removed user logs in again: {accepted:?} after {rejected:?}"))
    };
    history.logins.iter().filter(|attempt| !attempt.is_accepted).filter_map(violation).collect()
}
