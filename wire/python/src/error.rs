//! Converts the client's errors to the exceptions in `pyralog/errors.py`.

use pyo3::prelude::*;
use pyralog_client::{ClientError, ErrorCode};

/// Returns the exception for an error.
pub(crate) fn exception(py: Python<'_>, error: &ClientError) -> PyErr {
    let text = match error {
        ClientError::Closed => "the object is closed".to_owned(),
        error => error.to_string(),
    };
    let raised = create(py, class(error), &text, error.code().map(ErrorCode::name));
    if let ClientError::Undelivered { first, .. } = error {
        raised.set_cause(py, Some(exception(py, first)));
    }
    raised
}

/// Returns a `UsageError`.
pub(crate) fn usage(py: Python<'_>, text: &str) -> PyErr {
    create(py, "UsageError", text, None)
}

/// Returns a `VerificationError`.
pub(crate) fn unverified(py: Python<'_>, text: &str) -> PyErr {
    create(py, "VerificationError", text, None)
}

/// Returns the option with the given name, or a `UsageError` that lists the valid names.
pub(crate) fn choose<T: Copy>(py: Python<'_>, name: &str, options: &[(&str, T)]) -> PyResult<T> {
    options.iter().find(|option| option.0 == name).map(|option| option.1).ok_or_else(|| {
        let names: Vec<_> = options.iter().map(|option| option.0).collect();
        usage(py, &format!("expected one of {names:?}, not {name:?}"))
    })
}

fn class(error: &ClientError) -> &'static str {
    use {ClientError as E, ErrorCode as C};
    match (error, error.code()) {
        (E::Undelivered { .. }, _) => "DeliveryError",
        // This arm precedes the error codes, because a commit that is in doubt can have any code.
        _ if error.is_outcome_unknown() => "OutcomeUnknownError",
        (E::UnknownLog { .. } | E::LogReplaced { .. }, _) | (_, Some(C::UnknownLog)) => {
            "UnknownLogError"
        }
        (_, Some(C::LogExists)) => "LogExistsError",
        (_, Some(C::LoginRequired | C::LoginFailed | C::Denied)) => "AccessError",
        (E::GroupTaken { .. }, _) | (_, Some(C::SessionFenced)) => "FencedError",
        (E::Unverified { .. } | E::NotVerifiable { .. } | E::TrustFile { .. }, _) => {
            "VerificationError"
        }
        (E::OutOfRange { .. }, _) => "OutOfRangeError",
        (_, Some(C::TransactionAborted)) => "TransactionAbortedError",
        (
            E::Config { .. }
            | E::Name(_)
            | E::Partition { .. }
            | E::Record(_)
            | E::Closed
            | E::Transaction { .. },
            _,
        )
        | (_, Some(C::InvalidName | C::InvalidConfig)) => "UsageError",
        (_, code) if error.is_retryable() || code == Some(C::MemberFenced) => "RetriableError",
        _ => "Error",
    }
}

fn create(py: Python<'_>, class: &str, text: &str, code: Option<&str>) -> PyErr {
    let created = py.import("pyralog.errors").and_then(|it| it.getattr(class)?.call1((text, code)));
    created.map_or_else(|error| error, PyErr::from_value)
}
