//! The HTTP endpoints for logs and records. They call the [`Service`], as a native protocol connection does.
//!
//! | request | action |
//! |---|---|
//! | `GET /logs` | lists the log names |
//! | `POST /logs/{log}/records` | appends the records of the body, see [`append`] |
//! | `POST /v1/{signal}`, `POST /logs/{log}/v1/{signal}` | appends OpenTelemetry data, see [`export`] |
//! | `POST /loki/api/v1/push`, `POST /elasticsearch/_bulk` | appends the batch of a shipper, see [`push`] |
//! | `GET /logs/{log}/records` | reads records as lines, see [`read`] |
//! | `POST`, `DELETE /logs/{log}/groups/{group}` | reads records as a member of a consumer group, see [`read::group`] |

mod append;
mod destination;
mod export;
mod idempotency;
mod options;
pub(crate) mod public;
mod push;
mod read;
mod retry;

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use axum::Router;
use axum::extract::{Extension, Request};
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use axum::routing::{get, post};
use pyralog_formats::ids::Timestamp;
use pyralog_wire::message::{ListLogs, LogRoute, Metadata, Ping};
use pyralog_wire::rights::{Permission, Rights, Scope};
use pyralog_wire::service::GuestAction;
use pyralog_wire::{ErrorCode, ErrorReply, Service};
use serde_json::json;
use tokio::time::Instant;

use crate::api_error::{ApiError, answer, json_line};
use crate::capacity::{RequestCapacity, RequestSlot};
use crate::registry;

/// Sends a request to the service, and returns the response of the same kind with its payload.
macro_rules! ask {
    ($service:expr, $kind:ident, $request:expr) => {
        ask!($service, $kind, $request, Vec::new())
    };
    ($service:expr, $kind:ident, $request:expr, $payload:expr) => {
        match $service.call($request.into(), $payload).await {
            Ok(reply) => match reply.response {
                pyralog_wire::Response::$kind(answer) => Ok((answer, reply.payload)),
                other => unreachable!("unexpected response kind {}", other.kind()),
            },
            Err(error) => Err(error),
        }
    };
}
pub(crate) use ask;

/// The service and the rights with which a request runs. The rights are either the server's own or a client's. Handlers
/// receive the client's context as a request extension.
pub(crate) struct RecordsContext {
    pub(crate) service: Arc<dyn Service>,
    pub(crate) rights: Rights,
    capacity: Arc<RequestCapacity>,
    /// The round-robin counter that picks the partition for the keyless records of each append request.
    turn: Arc<AtomicU32>,
}

/// The node's clock, queried once per request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeClock {
    read_at: Instant,
    time: Timestamp,
}

impl NodeClock {
    pub(crate) async fn from_service(service: &dyn Service) -> Result<Self, ErrorReply> {
        let (pong, _) = ask!(service, Ping, Ping { token: 0 })?;
        Ok(Self { read_at: Instant::now(), time: pong.server_time })
    }

    pub(crate) fn now(&self) -> Timestamp {
        let passed = i64::try_from(self.read_at.elapsed().as_micros()).unwrap_or(i64::MAX);
        self.time.checked_add_us(passed).unwrap_or(self.time)
    }
}

impl RecordsContext {
    pub(crate) fn new(service: Arc<dyn Service>) -> Self {
        let (capacity, turn) = (Arc::new(RequestCapacity::new()), Arc::default());
        Self { service, rights: Rights::of_everybody(), capacity, turn }
    }

    pub(crate) fn for_guest(&self, service: Arc<dyn Service>, rights: Rights) -> Self {
        Self { service, rights, capacity: Arc::clone(&self.capacity), turn: Arc::clone(&self.turn) }
    }

    /// Checks that the client has a permission, and audits a denial.
    pub(crate) async fn require(
        &self,
        permission: Permission,
        scope: Scope,
        name: &str,
    ) -> Result<(), ErrorReply> {
        let Err(denied) = self.rights.require(permission, scope, name) else { return Ok(()) };
        let (request, error) = ("HTTP".to_owned(), Some(denied.clone()));
        self.service.audit(GuestAction { request, what: String::new(), error }).await;
        Err(denied)
    }

    /// Admits a request, which counts against the concurrency limit until the slot is dropped.
    pub(crate) async fn admit(&self) -> Result<RequestSlot<'_>, ApiError> {
        self.capacity.admit().await
    }

    /// Looks up a log by name.
    async fn log(&self, name: &str) -> Result<LogRoute, ApiError> {
        let (routes, _) = ask!(self.service, Metadata, Metadata { names: vec![name.to_owned()] })?;
        routes.logs.into_iter().next().ok_or_else(|| {
            let text = format!(
                "the log {name:?} does not exist: create it with `pyralog log create {name}`"
            );
            ErrorReply::new(ErrorCode::UnknownLog, text).into()
        })
    }
}

/// Builds the routes for records and the schema registry. `own` is the context with the server's own rights.
pub(crate) fn router(own: Arc<RecordsContext>) -> Router {
    Router::new()
        .route("/logs", get(list))
        .route("/logs/{log}/records", get(read::read).post(append::append))
        .route("/logs/{log}/groups/{group}", post(read::group::read).delete(read::group::read))
        .merge(export::router())
        .merge(push::router())
        .merge(registry::router(own))
}

async fn list(
    Extension(records): Extension<Arc<RecordsContext>>,
    request: Request,
) -> Result<Response, ApiError> {
    let _slot = records.admit().await?;
    let mut after = String::new();
    for (name, value) in parameters(request.uri()) {
        match &*name {
            "after" => after = value.into_owned(),
            _ => return Err(unknown_parameter(&name, "after")),
        }
    }
    let limit = pyralog_wire::limits::LIST_PAGE_LOGS_MAX;
    let (page, _) =
        ask!(records.service, ListLogs, ListLogs { prefix: String::new(), after, limit })?;
    let names: Vec<&str> = page.logs.iter().map(|log| &*log.name).collect();
    let document = json!({ "logs": names, "more": page.more });
    Ok(answer(StatusCode::OK, "application/json", json_line(&document)))
}

/// Returns the query parameters of `uri`.
pub(crate) fn parameters(uri: &Uri) -> impl Iterator<Item = (Cow<'_, str>, Cow<'_, str>)> {
    form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes())
}

fn unknown_parameter(name: &str, known: &str) -> ApiError {
    ApiError::invalid(format!("unknown parameter {name:?}; expected {known}"))
}

/// Parses the parameter `name` as an integer.
fn number<N: std::str::FromStr>(name: &str, value: &str) -> Result<N, ApiError> {
    value.parse().map_err(|_| ApiError::invalid(format!("{name}={value}: expected a whole number")))
}

fn no_partition(log: &LogRoute, partition: u32) -> ApiError {
    let text = format!(
        "log {} has {} partitions, so partition {partition} does not exist",
        log.name,
        log.shards.len()
    );
    ErrorReply::new(ErrorCode::UnknownPartition, text).into()
}
