//! The routes for metrics, health and status, and the trait through which a server supplies their data.

use std::future::Future;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use crate::exposition::{self, Format};
use crate::limits::ANSWER_MAX;

/// Content type of `/metrics` for clients that accept the `OpenMetrics` text format, as Prometheus does.
pub const METRICS_CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Content type of `/metrics` for all other clients: the Prometheus text format.
pub const METRICS_TEXT_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

const TEXT: &str = "text/plain; charset=utf-8";
const HTML: &str = "text/html; charset=utf-8";
const JSON: &str = "application/json";

/// The error that is returned when cores are unresponsive. Its one-line message names the cores and the cause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unavailable(pub String);

/// The result of a readiness check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Readiness {
    /// The node serves everything that it should.
    Ready,
    /// The node is not fully ready. Each reason is one line that an operator can act on.
    NotReady(Vec<String>),
}

/// The source of the node's metrics, readiness and status. Its methods are called on the HTTP thread, possibly
/// concurrently.
pub trait AdminSource: Send + Sync + 'static {
    /// Returns all metrics in the `OpenMetrics` text format.
    ///
    /// # Errors
    /// Returns [`Unavailable`] if the cores do not respond in time. The future is safe to cancel.
    fn metrics(&self) -> impl Future<Output = Result<String, Unavailable>> + Send;

    /// Returns whether the node is ready. The future is safe to cancel.
    fn readiness(&self) -> impl Future<Output = Readiness> + Send;

    /// Returns the state of the node as one JSON object.
    ///
    /// # Errors
    /// Returns [`Unavailable`] if the cores do not respond in time. The future is safe to cancel.
    fn status(&self) -> impl Future<Output = Result<String, Unavailable>> + Send;
}

pub(crate) fn router<S: AdminSource>(source: Arc<S>) -> Router {
    Router::new()
        .route("/", get(index))
        .route("/healthz", get(|| async { plain(StatusCode::OK, "ok\n".into()) }))
        .route("/readyz", get(readyz::<S>))
        .route("/metrics", get(metrics::<S>))
        .route("/status", get(status::<S>))
        .fallback(unknown)
        .with_state(source)
}

async fn index(headers: HeaderMap) -> Response {
    let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    if text(header::ACCEPT).is_some_and(|kinds| kinds.contains("text/html")) {
        return crate::api_error::answer(StatusCode::OK, HTML, page(text(header::HOST)));
    }
    plain(
        StatusCode::OK,
        "pyralog: /metrics /healthz /readyz /status\nrecords: /logs /logs/{log}/records\nOTLP: /v1/logs /v1/traces /v1/metrics\n\
         shippers: /loki/api/v1/push /elasticsearch/_bulk\n\
         schemas: /subjects /schemas\n\
         console: http://127.0.0.1:7490/ once `pyralog sql --serve` runs\n"
            .into(),
    )
}

/// Returns the index page for browsers. It links to the console, which a separate program serves.
fn page(host: Option<&str>) -> String {
    let name = host.unwrap_or_default();
    let port = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let name = name.rsplit_once(':').filter(|(_, last)| port(last)).map_or(name, |(name, _)| name);
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | ':' | '[' | ']');
    let name = if name.is_empty() || !name.chars().all(is_plain) { "127.0.0.1" } else { name };
    format!(
        "<!doctype html><html lang=en><meta charset=utf-8><title>Pyralog</title>\
         <p><a href=\"http://{name}:7490/\">Console</a>: logs, records and SQL in the browser. \
         <code>pyralog sql --serve</code> starts it.\
         <p>Here are <a href=metrics>metrics</a>, the <a href=status>status</a> and the names of the <a href=logs>logs</a>.\n"
    )
}

async fn unknown() -> Response {
    plain(
        StatusCode::NOT_FOUND,
        "no such path; try /metrics, /healthz, /readyz, /status, /logs or /subjects\n".into(),
    )
}

async fn readyz<S: AdminSource>(State(source): State<Arc<S>>) -> Response {
    match with_core_timeout(source.readiness()).await {
        Ok(Readiness::Ready) => plain(StatusCode::OK, "ready\n".into()),
        Ok(Readiness::NotReady(reasons)) => {
            plain(StatusCode::SERVICE_UNAVAILABLE, reasons.join("\n") + "\n")
        }
        Err(unavailable) => refuse(unavailable),
    }
}

async fn metrics<S: AdminSource>(State(source): State<Arc<S>>, headers: HeaderMap) -> Response {
    let text = with_core_timeout(source.metrics()).await;
    match exposition::negotiate_format(&headers) {
        Format::OpenMetrics => answer(METRICS_CONTENT_TYPE, text),
        Format::PrometheusText => {
            let text = text.map(|text| text.map(|text| exposition::prometheus_text(&text)));
            answer(METRICS_TEXT_CONTENT_TYPE, text)
        }
    }
}

async fn status<S: AdminSource>(State(source): State<Arc<S>>) -> Response {
    answer(JSON, with_core_timeout(source.status()).await)
}

/// Applies a fallback timeout to a call to the `AdminSource`. The source should enforce its own deadline, but requests
/// must not pile up if it does not.
async fn with_core_timeout<T>(answer: impl Future<Output = T>) -> Result<T, Unavailable> {
    tokio::time::timeout(ANSWER_MAX, answer).await.map_err(|_elapsed| {
        Unavailable(format!("the cores did not respond within {} s", ANSWER_MAX.as_secs()))
    })
}

fn answer(
    content_type: &'static str,
    body: Result<Result<String, Unavailable>, Unavailable>,
) -> Response {
    match body.and_then(|inner| inner) {
        Ok(text) => (StatusCode::OK, [(header::CONTENT_TYPE, content_type)], text).into_response(),
        Err(unavailable) => refuse(unavailable),
    }
}

fn refuse(Unavailable(reason): Unavailable) -> Response {
    plain(StatusCode::SERVICE_UNAVAILABLE, reason + "\n")
}

fn plain(status: StatusCode, text: String) -> Response {
    (status, [(header::CONTENT_TYPE, TEXT)], text).into_response()
}

#[cfg(test)]
mod tests {
    use super::page;

    #[test]
    fn the_way_to_the_console_keeps_the_name_of_the_server_and_no_markup() {
        for (host, expected) in [
            (Some("logs.example:7480"), "http://logs.example:7490/"),
            (Some("[::1]:7480"), "http://[::1]:7490/"),
            (Some("[::1]"), "http://[::1]:7490/"),
            (Some("\"><script>"), "http://127.0.0.1:7490/"),
            (None, "http://127.0.0.1:7490/"),
        ] {
            assert!(page(host).contains(&format!("<a href=\"{expected}\">")), "{host:?}");
        }
    }
}
