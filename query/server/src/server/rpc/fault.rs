//! JSON-RPC error objects, with a classification that shows whether a retry is safe.

use pyralog_actors::Exit;
use pyralog_client::{ClientError, ErrorCode};
use pyralog_engine::failure::{Failure, Status};
use serde::Serialize;
use serde_json::{Value, json};

/// The class of an error, which determines how a client may retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum FaultKind {
    Unavailable,
    UnknownOutcome,
    Conflict,
    Fenced,
    Access,
    NotFound,
    Exists,
    OutOfRange,
    Invalid,
    Failed,
}

/// A JSON-RPC error object.
#[derive(Debug)]
pub(super) struct Fault {
    code: i32,
    message: String,
    pub(super) kind: FaultKind,
    /// The members of `data` other than the kind.
    data: Value,
}

impl Fault {
    /// Creates an error whose kind follows from its code.
    pub(super) fn new(code: i32, message: impl Into<String>) -> Self {
        let kind = match code {
            -32700 | -32602..=-32600 => FaultKind::Invalid,
            -32001 | -32002 => FaultKind::Access,
            -32010 => FaultKind::NotFound,
            -32011 => FaultKind::Exists,
            -32019 => FaultKind::Unavailable,
            _ => FaultKind::Failed,
        };
        Self { code, message: message.into(), kind, data: json!({}) }
    }

    /// Creates the error for an invalid parameter.
    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::new(-32602, message)
    }

    /// Returns the error of a request whose actor has failed.
    pub(super) fn of_exit(exit: &Exit) -> Self {
        let fault = match exit {
            Exit::Killed => Self::new(-32000, "the request was killed"),
            _ => Self::new(-32603, "the request failed with an internal error"),
        };
        fault.with_kind(FaultKind::UnknownOutcome)
    }

    pub(super) fn with_kind(self, kind: FaultKind) -> Self {
        Self { kind, ..self }
    }

    /// Changes the kind to `to` if it is `from`.
    pub(super) fn replace_kind(self, from: FaultKind, to: FaultKind) -> Self {
        if self.kind == from { self.with_kind(to) } else { self }
    }

    /// Adapts the error to a request that is safe to repeat even if it has taken effect.
    pub(super) fn idempotent(self) -> Self {
        self.replace_kind(FaultKind::UnknownOutcome, FaultKind::Unavailable)
    }

    /// Returns the error of a statement that has started. A write may have taken effect before a server became unavailable.
    pub(super) fn of_statement(failure: Failure, may_write: bool) -> Self {
        let kind = if may_write { FaultKind::UnknownOutcome } else { FaultKind::Unavailable };
        Self::from(failure).replace_kind(FaultKind::Unavailable, kind)
    }

    pub(super) fn json(&self) -> Value {
        let mut data = self.data.clone();
        data["kind"] = json!(self.kind);
        json!({ "code": self.code, "message": self.message, "data": data })
    }
}

impl From<Failure> for Fault {
    fn from(failure: Failure) -> Self {
        let is_unavailable = failure.status() == Status::Unavailable;
        let mut data = json!({ "retriable": is_unavailable });
        if let Some(code) = failure.sqlstate() {
            data["sqlstate"] = code.into();
        }
        if let Some(hint) = failure.advice() {
            data["hint"] = hint.into();
        }
        if let Some(place) = failure.place() {
            data["place"] = place.json();
        }
        let code = match failure.status() {
            _ if failure.needs_login() => -32001,
            _ if failure.is_refusal() => -32002,
            Status::Unavailable => -32019,
            _ => -32000,
        };
        let fault = Self { data, ..Self::new(code, failure.message()) };
        match failure.sqlstate() {
            Some("08007") => fault.with_kind(FaultKind::UnknownOutcome),
            Some("40001" | "40P01") => fault.with_kind(FaultKind::Conflict),
            Some("42501") => fault.with_kind(FaultKind::Access),
            _ => fault,
        }
    }
}

impl From<ClientError> for Fault {
    fn from(error: ClientError) -> Self {
        let code = match (&error, error.code()) {
            (ClientError::UnknownLog { .. }, _) => Some(-32010),
            (_, Some(ErrorCode::LogExists)) => Some(-32011),
            _ => None,
        };
        let kind = kind_of(&error);
        let fault = Self::from(Failure::from(error));
        Self { code: code.unwrap_or(fault.code), kind: kind.unwrap_or(fault.kind), ..fault }
    }
}

fn kind_of(error: &ClientError) -> Option<FaultKind> {
    use {ClientError as Error, ErrorCode as Code};
    Some(match (error, error.code()) {
        // A duplicate whose offsets are no longer known is in the log, unless the client has reused a sequence number.
        (_, code) if error.is_outcome_unknown() || code == Some(Code::DuplicateTooOld) => {
            FaultKind::UnknownOutcome
        }
        (Error::UnknownLog { .. } | Error::LogReplaced { .. }, _)
        | (_, Some(Code::UnknownCounter)) => FaultKind::NotFound,
        (_, Some(Code::LogExists)) => FaultKind::Exists,
        (Error::OutOfRange { .. }, _) | (_, Some(Code::OffsetOutOfRange)) => FaultKind::OutOfRange,
        (_, Some(Code::MemberFenced | Code::SessionFenced)) => FaultKind::Fenced,
        (
            Error::Config { .. }
            | Error::Name(_)
            | Error::Partition { .. }
            | Error::Record(_)
            | Error::NotVerifiable { .. },
            _,
        )
        | (
            _,
            Some(
                Code::InvalidRequest
                | Code::InvalidName
                | Code::InvalidConfig
                | Code::BatchTooLarge,
            ),
        ) => FaultKind::Invalid,
        _ if error.is_retryable() => FaultKind::Unavailable,
        _ => return None,
    })
}
