//! The read-only Iceberg REST catalog under `/iceberg/v1`, and the task that keeps Iceberg tables up to date.
//!
//! The catalog has one namespace. It returns metadata only: a client reads the files with its own credentials for the storage.

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::Path;
use axum::http::{Method, StatusCode, header};
use axum::middleware::map_response;
use axum::response::Response;
use axum::routing::get;
use pyralog_engine::failure::{Failure, Status};
use pyralog_http::{ApiError, answer};
use pyralog_tables::IcebergCatalog;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

use super::user::User;
use super::{HttpError, Shared, flock};
use crate::limits::SQL_BYTES_MAX;

const NAMESPACE: &str = "pyralog";

/// The operations that clients may use. Without this list, they assume that tables can also be written.
const ENDPOINTS: [&str; 6] = [
    "GET /v1/{prefix}/namespaces",
    "GET /v1/{prefix}/namespaces/{namespace}",
    "HEAD /v1/{prefix}/namespaces/{namespace}",
    "GET /v1/{prefix}/namespaces/{namespace}/tables",
    "GET /v1/{prefix}/namespaces/{namespace}/tables/{table}",
    "HEAD /v1/{prefix}/namespaces/{namespace}/tables/{table}",
];

type Reply = Result<Response, HttpError>;

/// Keeps the Iceberg tables under `query.iceberg_roots` up to date, until the future is dropped. It is safe to drop at any point.
/// The future is not `Send`, and occupies its thread while it converts records.
pub(super) async fn maintain(shared: Arc<Shared>) {
    let warn = |name: &str, failure: &Failure| {
        eprintln!("warning: cannot update the Iceberg table {name}: {failure}");
    };
    let is_assigned = |name: &str| flock::owns(&shared, |it| &it.iceberg, name);
    Box::pin(shared.databases.maintain_iceberg_tables(&shared.cache, &warn, &is_assigned)).await;
}

pub(super) fn routes() -> Router<Arc<Shared>> {
    Router::new()
        .route("/config", get(config))
        .route("/namespaces", get(namespaces))
        .route("/namespaces/{namespace}", get(namespace))
        .route("/namespaces/{namespace}/tables", get(tables))
        .route("/namespaces/{namespace}/tables/{table}", get(table))
        .method_not_allowed_fallback(unsupported)
        .fallback(unsupported)
        .layer(map_response(iceberg_error))
}

async fn config(_: User) -> Response {
    document(&Method::GET, &json!({ "defaults": {}, "overrides": {}, "endpoints": ENDPOINTS }))
}

async fn namespaces(_: User, uri: axum::http::Uri) -> Reply {
    let mut parameters = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    let all = match parameters.find(|(name, value)| name == "parent" && !value.is_empty()) {
        Some((_, parent)) => check_namespace(&parent).map(|()| json!([]))?,
        None => json!([[NAMESPACE]]),
    };
    Ok(document(&Method::GET, &json!({ "namespaces": all })))
}

async fn namespace(_: User, method: Method, Path(namespace): Path<String>) -> Reply {
    check_namespace(&namespace)?;
    Ok(document(&method, &json!({ "namespace": [NAMESPACE], "properties": {} })))
}

async fn tables(user: User, Path(namespace): Path<String>) -> Reply {
    check_namespace(&namespace)?;
    let names = with_catalog(user, async |mut catalog| catalog.names().await).await?;
    let all: Value =
        names.iter().map(|it| json!({ "namespace": [NAMESPACE], "name": it })).collect();
    Ok(document(&Method::GET, &json!({ "identifiers": all })))
}

async fn table(
    user: User,
    method: Method,
    Path((namespace, name)): Path<(String, String)>,
) -> Reply {
    let text = format!(
        "there is no Iceberg table {namespace:.200}.{name:.200} whose source this account may read"
    );
    let missing = || ApiError::new(StatusCode::NOT_FOUND, "NoSuchTableException", text.clone());
    check_namespace(&namespace).map_err(|_| missing())?;
    let found = with_catalog(user, async move |mut catalog| {
        let table = catalog.load(&name).await?;
        Ok(table.map(|it| json!({ "metadata-location": it.metadata_url(), "metadata": it.metadata().to_json(), "config": {} })))
    });
    Ok(document(&method, &found.await?.ok_or_else(missing)?))
}

async fn unsupported(_: User) -> HttpError {
    let text = "this catalog is read-only: it lists and loads namespaces and tables";
    ApiError::new(StatusCode::NOT_ACCEPTABLE, "UnsupportedOperationException", text).into()
}

fn check_namespace(name: &str) -> Result<(), HttpError> {
    let text = format!("the only namespace is {NAMESPACE}");
    let missing = || ApiError::new(StatusCode::NOT_FOUND, "NoSuchNamespaceException", text).into();
    (name == NAMESPACE).then_some(()).ok_or_else(missing)
}

/// Runs `work` with the user's permissions, on a thread that serves no connections.
async fn with_catalog<T: Send + 'static>(
    user: User,
    work: impl AsyncFnOnce(IcebergCatalog<'_>) -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let run = move || {
        let catalog =
            IcebergCatalog { databases: &user.shared.databases, session: &mut user.session()? };
        Handle::current().block_on(work(catalog))
    };
    spawn_blocking(run).await.map_err(|error| Failure::new(Status::Failure, error.to_string()))?
}

/// Returns a JSON response. Clients expect the status 204 for `HEAD`.
fn document(method: &Method, body: &Value) -> Response {
    match *method {
        Method::HEAD => answer(StatusCode::NO_CONTENT, "application/json", Body::empty()),
        _ => answer(StatusCode::OK, "application/json", Body::from(body.to_string())),
    }
}

/// Converts an error response of this server to the format that Iceberg clients parse.
async fn iceberg_error(response: Response) -> Response {
    if response.status().is_success() {
        return response;
    }
    let (mut head, body) = response.into_parts();
    let bytes = to_bytes(body, SQL_BYTES_MAX).await.unwrap_or_default();
    let own: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    let text = |name: &str| own["error"][name].as_str().unwrap_or("InvalidRequest");
    let error =
        json!({ "message": text("message"), "type": text("code"), "code": head.status.as_u16() });
    head.headers.remove(header::CONTENT_LENGTH);
    Response::from_parts(head, Body::from(json!({ "error": error }).to_string()))
}
