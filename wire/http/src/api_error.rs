//! The error response to a record request: an HTTP status and one JSON object.

use std::time::Duration;

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use pyralog_wire::{ErrorCode, ErrorDetail, ErrorReply};
use serde_json::{Map, Value, json};

/// An error response. Its body is `{"error":{"code":…,"message":…}}`, with any details as further fields next to
/// `error`.
#[derive(Debug)]
pub struct ApiError {
    status: StatusCode,
    code: String,
    message: String,
    retry_after: Option<Duration>,
    more: Map<String, Value>,
}

impl ApiError {
    /// Creates an error with a machine-readable `code` and a human-readable `message`.
    #[must_use]
    pub fn new(status: StatusCode, code: &str, message: impl Into<String>) -> Self {
        let (code, message) = (code.to_owned(), message.into());
        Self { status, code, message, retry_after: None, more: Map::new() }
    }

    /// Creates a `400` error for an invalid parameter or line.
    #[must_use]
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, ErrorCode::InvalidRequest.name(), message)
    }

    /// Creates the error for too many concurrent requests.
    #[must_use]
    pub fn busy(message: &str) -> Self {
        ErrorReply::new(ErrorCode::Busy, message).into()
    }

    /// Creates the error for a request body that did not arrive within `limit`.
    pub(crate) fn body_timeout(limit: Duration) -> Self {
        let text = format!("timed out after {} s waiting for the request body", limit.as_secs());
        Self::new(StatusCode::REQUEST_TIMEOUT, ErrorCode::TimedOut.name(), text)
    }

    /// Replaces `421` with `503`. A partition without a leader is temporary, but shippers discard their data after `421`.
    pub(crate) fn misdirected_as_unavailable(mut self) -> Self {
        if self.status == StatusCode::MISDIRECTED_REQUEST {
            self.status = StatusCode::SERVICE_UNAVAILABLE;
            self.retry_after = Some(Duration::ZERO);
        }
        self
    }

    /// Gives a transient error one of the two statuses after which all shippers retry. After others, some discard their data.
    pub(crate) fn for_shipper(mut self) -> Self {
        if self.is_transient() && self.status != StatusCode::TOO_MANY_REQUESTS {
            self.status = StatusCode::SERVICE_UNAVAILABLE;
        }
        self
    }

    /// Returns whether the same request may succeed later.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self.status.as_u16(), 408 | 421 | 429 | 500..)
    }

    /// Returns the status and the message.
    pub(crate) fn into_parts(self) -> (StatusCode, String) {
        (self.status, self.message)
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.status
    }

    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    #[cfg(test)]
    pub(crate) fn code(&self) -> &str {
        &self.code
    }

    /// Adds a detail field to the body.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.more.insert(name.to_owned(), value.into());
        self
    }

    /// Adds several detail fields to the body.
    pub(crate) fn with_all(mut self, facts: Map<String, Value>) -> Self {
        self.more.extend(facts);
        self
    }

    /// Appends `more` to the message, after a semicolon.
    pub(crate) fn append_message(mut self, more: &str) -> Self {
        self.message = format!("{}; {more}", self.message);
        self
    }
}

impl From<ErrorReply> for ApiError {
    fn from(error: ErrorReply) -> Self {
        let code = error.code();
        let status = code.map_or(StatusCode::INTERNAL_SERVER_ERROR, status);
        let wait = match error.detail {
            ErrorDetail::RetryAfter { ms } => Some(Duration::from_millis(ms)),
            _ => (status == StatusCode::SERVICE_UNAVAILABLE).then_some(Duration::ZERO),
        };
        let name = code.map_or("Unknown", ErrorCode::name);
        let refusal = Self { retry_after: wait, ..Self::new(status, name, error.message) };
        match error.detail {
            ErrorDetail::ConditionFailed { end } => refusal.with("end", end.get()),
            _ => refusal,
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(mut self) -> Response {
        let error = json!({ "code": self.code, "message": self.message });
        self.more.insert("error".to_owned(), error);
        let mut response = answer(self.status, "application/json", json_line(&self.more.into()));
        if self.status == StatusCode::UNAUTHORIZED {
            let how = HeaderValue::from_static("Basic realm=\"Pyralog\", charset=\"UTF-8\"");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, how);
        }
        if let Some(wait) = self.retry_after {
            let seconds = wait.as_millis().div_ceil(1000).max(1);
            let seconds = HeaderValue::from_str(&seconds.to_string()).expect("digits");
            response.headers_mut().insert(header::RETRY_AFTER, seconds);
            // Close the connection to free its slot for other clients, such as a metrics scraper.
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }
}

/// Formats a document with a trailing newline, so that a terminal's prompt starts on a new line.
#[must_use]
pub fn json_line(document: &Value) -> String {
    format!("{document}\n")
}

/// Builds a response with headers that disable caching and content type sniffing.
pub fn answer(status: StatusCode, content_type: &'static str, body: impl IntoResponse) -> Response {
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (status, headers, body).into_response()
}

/// Maps an error code to the closest HTTP status, for clients that check only the status.
fn status(code: ErrorCode) -> StatusCode {
    match code {
        ErrorCode::UnknownLog
        | ErrorCode::UnknownPartition
        | ErrorCode::UnknownCounter
        | ErrorCode::NotInTree => StatusCode::NOT_FOUND,
        ErrorCode::LoginRequired | ErrorCode::LoginFailed => StatusCode::UNAUTHORIZED,
        ErrorCode::Denied => StatusCode::FORBIDDEN,
        ErrorCode::ConditionFailed => StatusCode::PRECONDITION_FAILED,
        ErrorCode::OverQuota => StatusCode::TOO_MANY_REQUESTS,
        ErrorCode::OffsetOutOfRange => StatusCode::RANGE_NOT_SATISFIABLE,
        ErrorCode::BatchTooLarge | ErrorCode::FrameTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        ErrorCode::NotOwner | ErrorCode::WrongRole => StatusCode::MISDIRECTED_REQUEST,
        ErrorCode::Busy
        | ErrorCode::ShuttingDown
        | ErrorCode::TooManyConnections
        | ErrorCode::ClockAstray => StatusCode::SERVICE_UNAVAILABLE,
        ErrorCode::DeadlineExceeded | ErrorCode::TimedOut => StatusCode::GATEWAY_TIMEOUT,
        ErrorCode::NoSpace => StatusCode::INSUFFICIENT_STORAGE,
        _ => match code.number() {
            ..300 => StatusCode::BAD_REQUEST,
            300..500 => StatusCode::CONFLICT,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_has_a_status_that_says_whose_fault_it_is_and_when_to_try_again() {
        for &code in ErrorCode::ALL {
            let response = ApiError::from(ErrorReply::from(code)).into_response();
            let (status, headers) = (response.status(), response.headers());
            let is_unavailable = status == StatusCode::SERVICE_UNAVAILABLE;
            assert!(status.is_client_error() || status.is_server_error(), "{code}: {status}");
            assert_eq!(headers.contains_key(header::RETRY_AFTER), is_unavailable, "{code}");
        }
        let busy = ErrorReply::from(ErrorCode::Busy);
        let busy = busy.with_detail(ErrorDetail::RetryAfter { ms: 1200 });
        let response = ApiError::from(busy).into_response();
        assert_eq!(response.headers()[header::RETRY_AFTER], "2");
    }
}
