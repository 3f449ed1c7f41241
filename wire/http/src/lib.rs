//! The HTTP listener, which serves the node's metrics, health, status and records.
//!
//! The listener runs axum on a small Tokio runtime in one ordinary thread, separate from the cores. Node information
//! comes from an [`AdminSource`]. The server implements that trait by sending messages to its cores and waiting until a
//! deadline. A stuck core therefore delays `/metrics` or makes it return `503`. For each scrape, a core takes one
//! snapshot and no lock. Record requests go through the [`Service`](pyralog_wire::Service), like those of other
//! clients.
//!
//! | path | response |
//! |---|---|
//! | `/metrics` | `OpenMetrics` if the client accepts it, else the Prometheus text format; `503` while the cores are unresponsive |
//! | `/healthz` | `200 ok` as long as the process responds |
//! | `/readyz` | `200` if the node is fully ready, else `503` with one reason per line |
//! | `/status` | the node's status as one JSON object |
//! | `/logs`, `/logs/{log}/records` | records as JSON lines, for clients that [`HttpConfig`] admits |
//! | `/public/{log}` | appends by writers without an account, with a proof of work |
//! | `/v1/logs`, `/v1/traces`, `/v1/metrics` | OTLP exports from OpenTelemetry, with the same access checks |
//! | `/loki/api/v1/push`, `/elasticsearch/_bulk` | appends by shippers for Loki and Elasticsearch, with the same access checks |
//! | `/subjects`, `/schemas`, `/compatibility`, `/config`, `/mode` | the schema registry for Kafka clients, with the same access checks |
//!
//! The text formats of records and start positions are public, because the command line uses them too.

#![forbid(unsafe_code)]

mod access;
mod admission;
mod api_error;
mod body;
mod bulk;
mod capacity;
mod exposition;
mod guard;
pub mod json_line;
pub mod json_record;
pub mod limits;
pub mod lines;
mod loki;
mod otlp;
mod records;
mod registry;
mod routes;
mod server;
pub mod start;
pub mod tls;
pub mod work;

pub use access::HttpConfig;
pub use api_error::{ApiError, answer, json_line};
pub use guard::credentials;
pub use routes::{
    AdminSource, METRICS_CONTENT_TYPE, METRICS_TEXT_CONTENT_TYPE, Readiness, Unavailable,
};
pub use server::{HttpError, HttpServer};
