//! Converts errors of the object store client into the log's `RemoteError`.

use std::error::Error as _;

use object_store::Error;
use pyralog_log::remote::{Operation, RemoteError, RemoteErrorKind};

use crate::limits::PROBLEM_BYTES_MAX;

/// Classifies the client error of an operation on `key`.
pub(crate) fn error(operation: Operation, key: &str, error: &Error) -> RemoteError {
    let kind = match error {
        Error::NotFound { .. } => RemoteErrorKind::Missing,
        Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => RemoteErrorKind::Denied,
        Error::InvalidPath { .. }
        | Error::NotSupported { .. }
        | Error::NotImplemented { .. }
        | Error::UnknownConfigurationKey { .. } => RemoteErrorKind::Refused,
        // The client uses one error kind for connection failures, timeouts, overload statuses and disk errors. It also
        // uses that kind when S3 reports a denial inside a successful response, as S3 does for deletions. Denials are
        // therefore detected from the error text.
        _ if ACCESS_DENIED_CODES.iter().any(|code| format_with_causes(error).contains(code)) => {
            RemoteErrorKind::Denied
        }
        _ => RemoteErrorKind::Unavailable,
    };
    RemoteError::new(operation, key, kind, shorten(&format_with_causes(error)))
}

/// The S3 error codes that can only be fixed by changing credentials or permissions.
const ACCESS_DENIED_CODES: [&str; 5] = [
    "AccessDenied",
    "AllAccessDisabled",
    "ExpiredToken",
    "InvalidAccessKeyId",
    "SignatureDoesNotMatch",
];

/// Formats an error with its chain of causes, without repeating any.
fn format_with_causes(error: &Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    text
}

/// Collapses `text` to one line and truncates it if it is too long.
fn shorten(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    if line.len() <= PROBLEM_BYTES_MAX {
        return line;
    }
    let end = (0..=PROBLEM_BYTES_MAX).rev().find(|at| line.is_char_boundary(*at));
    format!("{}…", &line[..end.unwrap_or_default()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_message_is_cut_between_characters_and_put_on_one_line() {
        assert_eq!(shorten("<a>\n  <b>"), "<a> <b>");
        let long = shorten(&"é".repeat(PROBLEM_BYTES_MAX));
        assert!(long.len() <= PROBLEM_BYTES_MAX + '…'.len_utf8() && long.ends_with('…'));
    }

    #[test]
    fn only_transient_errors_are_retryable() {
        let generic = Error::Generic { store: "S3", source: "no route".into() };
        let told = error(Operation::Get, "a/b", &generic);
        assert!(told.is_retryable() && told.to_string().contains("no route"), "{told}");
        let denied = "DeleteObjects request failed for key a: no (code: AccessDenied)".into();
        let denied = error(Operation::Delete, "a", &Error::Generic { store: "S3", source: denied });
        assert_eq!(denied.kind, RemoteErrorKind::Denied);
        let missing = Error::NotFound { path: "a".into(), source: "404".into() };
        assert!(!error(Operation::Get, "a", &missing).is_retryable());
    }
}
