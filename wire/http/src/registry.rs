//! The schema registry for the serializers of Kafka clients. It has the same paths, responses and error codes as
//! Confluent Schema Registry.
//!
//! Each request is evaluated against the registry's current state by [`pyralog_schemas`], and may append records to [the
//! registry's log](store). If another writer appends concurrently, the request is evaluated again. Schemas are compared
//! on a separate thread, so that metrics requests are not blocked.

mod store;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Extension, Request, State as Extracted};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use percent_encoding::percent_decode_str;
use pyralog_schemas::limits::SCHEMA_REQUEST_BYTES_MAX;
use pyralog_schemas::{Change, Outcome, RegistryError, RegistryRequest, State, evaluate_request};
use pyralog_state::Follower;
use pyralog_wire::rights::{Permission, Scope};
use pyralog_wire::service::GuestAction;
use pyralog_wire::{ErrorCode, ErrorReply};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::api_error::{ApiError, answer, json_line};
use crate::body::{RequestBody, media_type};
use crate::limits::{APPEND_LINGER, BUSY_MAX};
use crate::records::{RecordsContext, parameters};
use store::SchemasLog;

/// This node's copy of the registry.
struct Store {
    /// The context with the server's own rights.
    records: Arc<RecordsContext>,
    follower: Mutex<Follower<State>>,
}

/// An error response in the format that schema registry clients expect.
#[derive(Debug)]
struct ErrorResponse(RegistryError);

impl From<RegistryError> for ErrorResponse {
    fn from(error: RegistryError) -> Self {
        Self(error)
    }
}

impl From<ApiError> for ErrorResponse {
    fn from(refusal: ApiError) -> Self {
        let (status, message) = refusal.into_parts();
        Self(RegistryError::new(status.as_u16(), status.as_u16().into(), message))
    }
}

impl From<ErrorReply> for ErrorResponse {
    fn from(error: ErrorReply) -> Self {
        ApiError::from(error).into()
    }
}

impl IntoResponse for ErrorResponse {
    fn into_response(self) -> Response {
        let document = json!({ "error_code": self.0.code, "message": self.0.message });
        let status =
            StatusCode::from_u16(self.0.status).expect("the registry uses standard statuses");
        answer(status, "application/json", json_line(&document))
    }
}

pub(crate) fn router(records: Arc<RecordsContext>) -> Router {
    let mut router = Router::new();
    for path in ["/subjects", "/schemas", "/compatibility", "/config", "/mode"] {
        router = router.route(path, any(handle)).route(&format!("{path}/{{*rest}}"), any(handle));
    }
    router.with_state(Arc::new(Store { records, follower: Mutex::default() }))
}

async fn handle(
    Extracted(store): Extracted<Arc<Store>>,
    Extension(guest): Extension<Arc<RecordsContext>>,
    request: Request,
) -> Result<Response, ErrorResponse> {
    // A separate task keeps running if the client disconnects, so no change escapes the audit log.
    let executing = tokio::spawn(async move {
        let _slot = guest.admit().await?;
        let asked = read_request(request).await?;
        let (permission, subject) = asked.required_permission();
        guest.require(permission, Scope::Schema, subject).await?;
        if permission == Permission::Read {
            Ok(execute_request(&store, &asked).await?.0)
        } else {
            execute_and_audit(&store, &guest, &asked).await
        }
    });
    Ok(match executing.await.map_err(|_ended| ErrorReply::from(ErrorCode::ShuttingDown))?? {
        // A string is the text of a schema, and is sent without JSON quoting.
        Value::String(text) => answer(StatusCode::OK, "application/json", text),
        document => answer(StatusCode::OK, "application/json", json_line(&document)),
    })
}

/// Executes a request that may change the registry. Registering a known schema changes nothing, and is not audited,
/// because every producer does so when it starts.
async fn execute_and_audit(
    store: &Store,
    guest: &RecordsContext,
    asked: &RegistryRequest,
) -> Result<Value, ErrorResponse> {
    let outcome = execute_request(store, asked).await;
    let (what, error) = match outcome {
        Ok((document, false)) => return Ok(document),
        Ok((ref document, true)) => (document.to_string(), None),
        Err(ErrorResponse(ref error)) => {
            (String::new(), Some(ErrorReply::new(ErrorCode::InvalidRequest, &*error.message)))
        }
    };
    let permanent = if asked.is_option_set("permanent") { "?permanent=true" } else { "" };
    let request = format!("{} /{}{permanent}", asked.method, asked.path.join("/"));
    guest.service.audit(GuestAction { request, what, error }).await;
    outcome.map(|(document, _)| document)
}

/// A response, and whether the request has changed the registry.
type Executed = (Value, bool);

/// Executes a request, and returns the response after its changes are in the log.
async fn execute_request(
    store: &Store,
    asked: &RegistryRequest,
) -> Result<Executed, ErrorResponse> {
    let deadline = Instant::now() + BUSY_MAX;
    loop {
        match attempt(store, asked).await {
            Ok(Some(document)) => return Ok(document),
            // A `503` is retried until the deadline, because it only means that the server is busy or a partition is
            // being opened.
            Err(failure)
                if failure.0.status != StatusCode::SERVICE_UNAVAILABLE
                    || Instant::now() > deadline =>
            {
                return Err(failure);
            }
            Ok(None) if Instant::now() > deadline => {
                let text = "too many concurrent changes to the registry: try again";
                return Err(RegistryError::new(503, 503, text).into());
            }
            _ => sleep(APPEND_LINGER).await,
        }
    }
}

/// Makes one attempt for [`execute_request`]. Returns `None` if another writer changed the registry in the meantime.
async fn attempt(
    store: &Store,
    asked: &RegistryRequest,
) -> Result<Option<Executed>, ErrorResponse> {
    let service = &*store.records.service;
    let (outcome, target) = match SchemasLog::open(service).await? {
        Some(log) => {
            let mut follower = store.follower.lock().await;
            let position = follower.catch_up(&log).await?;
            (evaluate_request(&follower.state, asked)?, Some((log, position)))
        }
        None => (evaluate_request(&State::default(), asked)?, None),
    };
    let (changes, document) = match outcome {
        Outcome::Known(document) => return Ok(Some((document, false))),
        Outcome::Changed(changes, document) => (changes, document),
        Outcome::Compared(check, then) => {
            let checked = spawn_blocking(move || check.run()).await;
            let problems = checked.unwrap_or_else(|panic| Err(panic.to_string()));
            match then.apply_check_result(asked, problems)? {
                (changes, document) if changes.is_empty() => return Ok(Some((document, false))),
                changed => changed,
            }
        }
    };
    let Some((log, position)) = target else {
        SchemasLog::create(service).await?;
        return Ok(None);
    };
    let records: Vec<_> = changes.iter().map(Change::encode).collect();
    match position.append(&log, &records).await {
        Err(error) if error.is(ErrorCode::BatchTooLarge) => {
            Err(RegistryError::new(413, 41301, error.message).into())
        }
        appended => Ok(appended?.then_some((document, true))),
    }
}

async fn read_request(request: Request) -> Result<RegistryRequest, ErrorResponse> {
    let (head, body) = request.into_parts();
    let decode = |part| percent_decode_str(part).decode_utf8().map(String::from);
    let path = head.uri.path().split('/').skip(1).map(decode).collect::<Result<_, _>>();
    let path = path.map_err(|error| ApiError::invalid(format!("invalid path: {error}")))?;
    let options = parameters(&head.uri).map(|(name, value)| (name.into(), value.into()));
    let options = options.collect();
    let mut asked =
        RegistryRequest { method: head.method.to_string(), path, options, body: Value::Null };
    if !matches!(head.method, Method::POST | Method::PUT) {
        return Ok(asked);
    }
    let kind = media_type(&head.headers);
    // A cross-site page cannot send a JSON content type without a CORS preflight.
    if !kind.ends_with("json") {
        let text =
            format!("expected Content-Type: application/vnd.schemaregistry.v1+json, got {kind:?}");
        return Err(RegistryError::new(415, 415, text).into());
    }
    let (mut stream, mut body) = (RequestBody::new(&head.headers, body), Vec::new());
    while let Some(piece) = stream.next().await? {
        if body.len() + piece.len() > SCHEMA_REQUEST_BYTES_MAX {
            let text = format!(
                "cannot read the request body (the limit is {SCHEMA_REQUEST_BYTES_MAX} bytes)"
            );
            return Err(RegistryError::new(413, 413, text).into());
        }
        body.extend_from_slice(&piece);
    }
    asked.body = serde_json::from_slice(&body)
        .map_err(|error| ApiError::invalid(format!("the body is not valid JSON: {error}")))?;
    Ok(asked)
}
