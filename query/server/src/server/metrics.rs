//! `GET /metrics`: the load of this query server, for Prometheus.

use std::time::Duration;

use axum::http::StatusCode;
use axum::response::Response;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};
use pyralog_client::{Permission, Scope};
use pyralog_engine::failure::{Failure, Status};
use pyralog_http::{METRICS_CONTENT_TYPE, answer};

use super::HttpError;
use super::queue::Class;
use super::user::User;
use crate::limits::CONNECTIONS_MAX;

const CLASSES: [(Class, &str); 3] =
    [(Class::Analytical, "analytical"), (Class::Short, "short"), (Class::Control, "control")];

const OUTCOMES: [&str; 5] = ["ok", "invalid", "cancelled", "unavailable", "failed"];

type Labels = [(&'static str, &'static str); 2];

/// The durations of finished statements, by class and outcome.
pub(super) struct Metrics(Family<Labels, Histogram, fn() -> Histogram>);

impl Metrics {
    pub(super) fn new() -> Self {
        // The buckets range from 0.5 ms to 9 minutes.
        let metrics = Self(Family::new_with_constructor(|| {
            Histogram::new(exponential_buckets(0.0005, 4.0, 11))
        }));
        // Prometheus cannot compute a rate from the first sample of a series, so each series starts at zero.
        for (_, class) in CLASSES {
            for outcome in OUTCOMES {
                drop(metrics.0.get_or_create(&[("class", class), ("outcome", outcome)]));
            }
        }
        metrics
    }

    pub(super) fn record(&self, class: Class, time: Duration, failure: Option<&Failure>) {
        let outcome = match failure.map(Failure::status) {
            None => "ok",
            Some(Status::Usage) => "invalid",
            Some(Status::Interrupted) => "cancelled",
            Some(Status::Unavailable) => "unavailable",
            Some(_) => "failed",
        };
        let labels = [("class", CLASSES[class as usize].1), ("outcome", outcome)];
        self.0.get_or_create(&labels).observe(time.as_secs_f64());
    }
}

pub(super) async fn serve(user: User) -> Result<Response, HttpError> {
    user.rights.require(Permission::Read, Scope::Server, "").map_err(Failure::from)?;
    let (shared, mut registry) = (&user.shared, Registry::with_prefix("pyralog_query"));
    let help = "Time from the start of a statement to its end";
    registry.register_with_unit("duration", help, Unit::Seconds, shared.metrics.0.clone());

    let statements = Family::<Labels, Gauge>::default();
    for (class, name) in CLASSES {
        for (state, count) in ["running", "waiting"].into_iter().zip(shared.queue.count(class)) {
            statements.get_or_create(&[("class", name), ("state", state)]).set(count.into());
        }
    }
    registry.register("statements", "Statements that are running or waiting", statements);

    let sockets = Gauge::<i64>::default();
    sockets.set(i64::try_from(CONNECTIONS_MAX - shared.sockets.available_permits()).unwrap_or(0));
    registry.register("websockets", "Open WebSocket connections", sockets);

    let mut text = String::new();
    encode(&mut text, &registry).ok(); // Writing to a string cannot fail.
    Ok(answer(StatusCode::OK, METRICS_CONTENT_TYPE, text))
}
