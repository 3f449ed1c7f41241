//! The HTTP listener: metrics, health and status of the node, and its records.
//!
//! One ordinary thread runs a small Tokio runtime with axum on it; the cores never see it. What it says about the node comes from
//! an [`AdminSource`], which the server implements by asking its cores with messages, under a deadline. So a stuck core
//! makes `/metrics` late or `503`, and a storm of scrapes costs a core one snapshot each, never a lock. Records go through the
//! [`Service`](pyralog_wire::Service), as those of other clients do.
//!
//! | path | answer |
//! |---|---|
//! | `/metrics` | `OpenMetrics` if the client accepts it, else the text format of Prometheus; `503` while the cores do not answer |
//! | `/healthz` | `200 ok` while the process answers at all |
//! | `/readyz` | `200` when the node serves all it should, else `503` and one reason a line |
//! | `/status` | one JSON object for people and programs |
//! | `/logs`, `/logs/{log}/records` | records as lines of JSON, for those whom [`HttpConfig`] lets in |
//! | `/subjects`, `/schemas`, `/compatibility`, `/config`, `/mode` | the schema registry that clients of Kafka expect, for the same |
//!
//! The forms in which people and programs write records, times and places are public, because the command line uses the same.

#![forbid(unsafe_code)]

mod access;
mod admission;
mod exposition;
mod guard;
pub mod json_line;
pub mod json_record;
pub mod limits;
pub mod lines;
pub mod moment;
mod records;
mod refusal;
mod registry;
mod routes;
mod server;
pub mod start;
pub mod tls;

pub use access::HttpConfig;
pub use guard::credentials;
pub use refusal::{Refusal, answer, json_line};
pub use routes::{
    AdminSource, METRICS_CONTENT_TYPE, METRICS_TEXT_CONTENT_TYPE, Readiness, Unavailable,
};
pub use server::{HttpError, HttpServer};
