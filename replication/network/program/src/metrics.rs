//! Serves the Prometheus metrics of a long-running command.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;

use crate::Failure;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The flag that enables metrics.
#[derive(Clone, Debug, clap::Args)]
pub struct MetricsArgs {
    /// Serve Prometheus metrics at /metrics on this address, without authentication
    #[arg(long, value_name = "IP:PORT")]
    pub metrics: Option<SocketAddr>,
}

impl MetricsArgs {
    /// Starts to serve `registry` if the flag is set, and returns the address of the listener.
    ///
    /// # Errors
    /// Fails if the address is unavailable.
    pub async fn serve(&self, registry: Registry) -> Result<Option<SocketAddr>, Failure> {
        let Some(address) = self.metrics else { return Ok(None) };
        let unavailable = |error| Failure::failed(format!("cannot listen on {address}: {error}"));
        let listener = TcpListener::bind(address).await.map_err(unavailable)?;
        let address = listener.local_addr().map_err(unavailable)?;
        let registry = Arc::new(registry);
        let page = async move || {
            let mut text = String::new();
            encode(&mut text, &registry).ok(); // Writing to a string cannot fail.
            ([(CONTENT_TYPE, OPEN_METRICS)], text)
        };
        // The task ends with the process.
        tokio::spawn(
            axum::serve(listener, Router::new().route("/metrics", get(page))).into_future(),
        );
        tracing::info!("serving metrics at http://{address}/metrics");
        Ok(Some(address))
    }
}
