//! The schema registry for the serializers of Kafka clients. It has the same paths, responses and error codes as
//! Confluent Schema Registry.
//!
//! Each request is evaluated against the registry's current state ([`operations`]), and may append records to [the
//! registry's log](store). If another writer appends concurrently, the request is evaluated again. Schemas are compared
//! on a separate thread, so that metrics requests are not blocked.

mod avro;
mod json_schema;
mod operations;
mod pairs;
mod protobuf;
mod schema;
mod state;
mod store;

use std::collections::HashMap;
use std::sync::Arc;

use axum::Router;
use axum::body::to_bytes;
use axum::extract::{Extension, Request, State as Extracted};
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use percent_encoding::percent_decode_str;
use pyralog_wire::ErrorReply;
use pyralog_wire::rights::{Permission, Scope};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::limits::{APPEND_LINGER, BUSY_MAX, SCHEMA_REQUEST_BYTES_MAX};
use crate::records::{RecordsContext, parameters};
use crate::refusal::{Refusal, answer, json_line};
use operations::Outcome;
use store::Store;

/// An error response in the format that schema registry clients expect.
#[derive(Debug)]
struct RegistryError {
    status: StatusCode,
    /// The registry error code, which usually starts with the HTTP status.
    code: u32,
    message: String,
}

/// A parsed schema registry request.
struct RegistryRequest {
    method: Method,
    path: Vec<String>,
    options: HashMap<String, String>,
    /// The JSON body, or `null` if the request has none.
    body: Value,
}

impl RegistryError {
    fn new(status: StatusCode, code: u32, message: impl Into<String>) -> Self {
        Self { status, code, message: message.into() }
    }

    fn unprocessable(code: u32, message: impl Into<String>) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, code, message)
    }
}

impl From<Refusal> for RegistryError {
    fn from(refusal: Refusal) -> Self {
        let (status, message) = refusal.into_parts();
        Self::new(status, status.as_u16().into(), message)
    }
}

impl From<ErrorReply> for RegistryError {
    fn from(error: ErrorReply) -> Self {
        Refusal::from(error).into()
    }
}

impl IntoResponse for RegistryError {
    fn into_response(self) -> Response {
        let document = json!({ "error_code": self.code, "message": self.message });
        answer(self.status, "application/json", json_line(&document))
    }
}

pub(crate) fn router(records: Arc<RecordsContext>) -> Router {
    let mut router = Router::new();
    for path in ["/subjects", "/schemas", "/compatibility", "/config", "/mode"] {
        router = router.route(path, any(handle)).route(&format!("{path}/{{*rest}}"), any(handle));
    }
    router.with_state(Arc::new(Store::new(records)))
}

async fn handle(
    Extracted(store): Extracted<Arc<Store>>,
    Extension(guest): Extension<Arc<RecordsContext>>,
    request: Request,
) -> Result<Response, RegistryError> {
    let _permit = guest.admit()?;
    let asked = RegistryRequest::read(request).await?;
    let (permission, subject) = asked.required_permission();
    guest.rights.require(permission, Scope::Schema, subject)?;
    let document = execute_request(&store, &asked).await?;
    Ok(match document {
        // A string is the text of a schema, and is sent without JSON quoting.
        Value::String(text) => answer(StatusCode::OK, "application/json", text),
        document => answer(StatusCode::OK, "application/json", json_line(&document)),
    })
}

/// Executes a request, and returns the response after its changes are in the log.
async fn execute_request(store: &Store, asked: &RegistryRequest) -> Result<Value, RegistryError> {
    let deadline = Instant::now() + BUSY_MAX;
    loop {
        match attempt(store, asked).await {
            Ok(Some(document)) => return Ok(document),
            // A `503` is retried, because the server is busy or a partition is being opened.
            Err(failure)
                if failure.status != StatusCode::SERVICE_UNAVAILABLE
                    || Instant::now() > deadline =>
            {
                return Err(failure);
            }
            Ok(None) if Instant::now() > deadline => {
                let text = "too many concurrent changes to the registry: try again";
                return Err(RegistryError::new(StatusCode::SERVICE_UNAVAILABLE, 503, text));
            }
            _ => sleep(APPEND_LINGER).await,
        }
    }
}

/// Makes one attempt for [`execute_request`]. Returns `None` if another writer changed the registry in the meantime.
async fn attempt(store: &Store, asked: &RegistryRequest) -> Result<Option<Value>, RegistryError> {
    let (outcome, place) = {
        let known = store.catch_up().await?;
        (operations::evaluate_request(&known.state, asked)?, known.write_position())
    };
    let (changes, document) = match outcome {
        Outcome::Known(document) => return Ok(Some(document)),
        Outcome::Changed(changes, document) => (changes, document),
        Outcome::Compared(check, then) => {
            let checked = spawn_blocking(move || check.run()).await;
            let problems = checked.unwrap_or_else(|panic| Err(panic.to_string()));
            match then.apply_check_result(asked, &problems.map_err(operations::invalid)?)? {
                (changes, document) if changes.is_empty() => return Ok(Some(document)),
                changed => changed,
            }
        }
    };
    Ok(store.write(place, &changes).await?.then_some(document))
}

impl RegistryRequest {
    async fn read(request: Request) -> Result<Self, RegistryError> {
        let (head, body) = request.into_parts();
        let decode = |part| percent_decode_str(part).decode_utf8().map(String::from);
        let path = head.uri.path().split('/').skip(1).map(decode).collect::<Result<_, _>>();
        let path = path.map_err(|error| Refusal::invalid(format!("invalid path: {error}")))?;
        let options = parameters(&head.uri).map(|(name, value)| (name.into(), value.into()));
        let options = options.collect();
        let mut asked = Self { method: head.method, path, options, body: Value::Null };
        if !matches!(asked.method, Method::POST | Method::PUT) {
            return Ok(asked);
        }
        let kind = head.headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
        let kind = kind.unwrap_or_default().split(';').next().unwrap_or_default().trim();
        // A cross-site page cannot send a JSON content type without a CORS preflight.
        if !kind.to_ascii_lowercase().ends_with("json") {
            let text = format!(
                "expected Content-Type: application/vnd.schemaregistry.v1+json, got {kind:?}"
            );
            return Err(RegistryError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, 415, text));
        }
        let body = to_bytes(body, SCHEMA_REQUEST_BYTES_MAX).await.map_err(|error| {
            let text = format!(
                "cannot read the request body (the limit is {SCHEMA_REQUEST_BYTES_MAX} bytes): \
                 {error}"
            );
            RegistryError::new(StatusCode::PAYLOAD_TOO_LARGE, 413, text)
        })?;
        asked.body = serde_json::from_slice(&body)
            .map_err(|error| Refusal::invalid(format!("the body is not valid JSON: {error}")))?;
        Ok(asked)
    }

    /// Returns the permission that the request requires and the subject it applies to, or `*` if the request names no
    /// subject.
    fn required_permission(&self) -> (Permission, &str) {
        let path: Vec<&str> = self.path.iter().map(String::as_str).collect();
        let permission = match (self.method.as_str(), &*path) {
            ("GET", _) | ("POST", ["subjects", _] | ["compatibility", ..]) => Permission::Read,
            ("POST", ["subjects", _, "versions"]) => Permission::Write,
            _ => Permission::Manage,
        };
        match *path {
            ["subjects" | "config" | "mode", subject, ..]
            | ["compatibility", "subjects", subject, ..] => (permission, subject),
            _ => (permission, "*"),
        }
    }

    /// Returns whether the query parameter `option` is `true`.
    fn is_option_set(&self, option: &str) -> bool {
        self.options.get(option).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }
}
