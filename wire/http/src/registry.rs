//! The schema registry that serializers of Kafka's clients call, with the paths, answers and error codes of Confluent's.
//!
//! A request is decided by what the registry has ([`operations`]), and may lead to records in [its log](store). If others write there
//! at the same time, it is decided again. Comparing schemas takes a thread of its own, so that metrics do not wait.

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
use crate::records::{Records, parameters};
use crate::refusal::{Refusal, answer, json_line};
use operations::Outcome;
use store::Store;

/// Why a request is not carried out, as clients of a registry expect to be told.
#[derive(Debug)]
struct Failure {
    status: StatusCode,
    /// Begins with the status, mostly.
    code: u32,
    message: String,
}

/// A request, taken apart.
struct Asked {
    method: Method,
    path: Vec<String>,
    options: HashMap<String, String>,
    /// `null` if there is none.
    body: Value,
}

impl Failure {
    fn new(status: StatusCode, code: u32, message: impl Into<String>) -> Self {
        Self { status, code, message: message.into() }
    }

    fn unprocessable(code: u32, message: impl Into<String>) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, code, message)
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        let (status, message) = refusal.into_parts();
        Self::new(status, status.as_u16().into(), message)
    }
}

impl From<ErrorReply> for Failure {
    fn from(error: ErrorReply) -> Self {
        Refusal::from(error).into()
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let document = json!({ "error_code": self.code, "message": self.message });
        answer(self.status, "application/json", json_line(&document))
    }
}

pub(crate) fn router(records: Arc<Records>) -> Router {
    let mut router = Router::new();
    for path in ["/subjects", "/schemas", "/compatibility", "/config", "/mode"] {
        router = router.route(path, any(handle)).route(&format!("{path}/{{*rest}}"), any(handle));
    }
    router.with_state(Arc::new(Store::new(records)))
}

async fn handle(
    Extracted(store): Extracted<Arc<Store>>,
    Extension(guest): Extension<Arc<Records>>,
    request: Request,
) -> Result<Response, Failure> {
    let _permit = guest.admit()?;
    let asked = Asked::read(request).await?;
    let (permission, subject) = asked.needs();
    guest.rights.require(permission, Scope::Schema, subject)?;
    let document = carry_out(&store, &asked).await?;
    Ok(match document {
        // The text of a schema, as it is.
        Value::String(text) => answer(StatusCode::OK, "application/json", text),
        document => answer(StatusCode::OK, "application/json", json_line(&document)),
    })
}

/// The answer to a request, once what it changes is in the log.
async fn carry_out(store: &Store, asked: &Asked) -> Result<Value, Failure> {
    let deadline = Instant::now() + BUSY_MAX;
    loop {
        match attempt(store, asked).await {
            Ok(Some(document)) => return Ok(document),
            // The server is at its limits, or a partition is being opened.
            Err(failure)
                if failure.status != StatusCode::SERVICE_UNAVAILABLE
                    || Instant::now() > deadline =>
            {
                return Err(failure);
            }
            Ok(None) if Instant::now() > deadline => {
                let text = "others change the registry all the time: try again";
                return Err(Failure::new(StatusCode::SERVICE_UNAVAILABLE, 503, text));
            }
            _ => sleep(APPEND_LINGER).await,
        }
    }
}

/// As [`carry_out`], or `None` if others have changed the registry meanwhile.
async fn attempt(store: &Store, asked: &Asked) -> Result<Option<Value>, Failure> {
    let (outcome, place) = {
        let known = store.known().await?;
        (operations::decide(&known.state, asked)?, known.place())
    };
    let (changes, document) = match outcome {
        Outcome::Known(document) => return Ok(Some(document)),
        Outcome::Changed(changes, document) => (changes, document),
        Outcome::Compared(check, then) => {
            let checked = spawn_blocking(move || check.run()).await;
            let problems = checked.unwrap_or_else(|panic| Err(panic.to_string()));
            match then.compared(asked, &problems.map_err(operations::invalid)?)? {
                (changes, document) if changes.is_empty() => return Ok(Some(document)),
                changed => changed,
            }
        }
    };
    Ok(store.write(place, &changes).await?.then_some(document))
}

impl Asked {
    async fn read(request: Request) -> Result<Self, Failure> {
        let (head, body) = request.into_parts();
        let decode = |part| percent_decode_str(part).decode_utf8().map(String::from);
        let path = head.uri.path().split('/').skip(1).map(decode).collect::<Result<_, _>>();
        let path = path.map_err(|error| Refusal::invalid(format!("the path: {error}")))?;
        let options = parameters(&head.uri).map(|(name, value)| (name.into(), value.into()));
        let options = options.collect();
        let mut asked = Self { method: head.method, path, options, body: Value::Null };
        if !matches!(asked.method, Method::POST | Method::PUT) {
            return Ok(asked);
        }
        let kind = head.headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
        let kind = kind.unwrap_or_default().split(';').next().unwrap_or_default().trim();
        // A page of another site may not send this without asking.
        if !kind.to_ascii_lowercase().ends_with("json") {
            let text = format!(
                "expected Content-Type: application/vnd.schemaregistry.v1+json, and not {kind:?}"
            );
            return Err(Failure::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, 415, text));
        }
        let body = to_bytes(body, SCHEMA_REQUEST_BYTES_MAX).await.map_err(|error| {
            let text = format!("at most {SCHEMA_REQUEST_BYTES_MAX} bytes are taken: {error}");
            Failure::new(StatusCode::PAYLOAD_TOO_LARGE, 413, text)
        })?;
        asked.body = serde_json::from_slice(&body)
            .map_err(|error| Refusal::invalid(format!("the body is no JSON: {error}")))?;
        Ok(asked)
    }

    /// The permission that it takes, and on which subject: on all of them if it names none.
    fn needs(&self) -> (Permission, &str) {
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

    /// Whether an option is set.
    fn wants(&self, option: &str) -> bool {
        self.options.get(option).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }
}
