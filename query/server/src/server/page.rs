//! Serves the console's files, which are embedded from `query/server/console`.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use pyralog_http::{ApiError, answer};

use super::HttpError;
use super::Shared;
use super::user::User;

/// The Content-Security-Policy. The page may load files and send requests only to this server, and may not run inline scripts.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Lists the name, content type and text of each file.
macro_rules! files {
    ($($name:literal: $kind:expr,)*) => {
        &[$(($name, $kind, include_str!(concat!("../../console/", $name)))),*]
    };
}

const FILES: &[(&str, &str, &str)] = files! {
    "index.html": "text/html; charset=utf-8",
    "console.css": "text/css; charset=utf-8",
    "icon.svg": "image/svg+xml",
    "accounts.js": SCRIPT,
    "actors.js": SCRIPT,
    "api.js": SCRIPT,
    "batuta.js": SCRIPT,
    "catalog.js": SCRIPT,
    "chart.js": SCRIPT,
    "cluster.js": SCRIPT,
    "completion.js": SCRIPT,
    "databases.js": SCRIPT,
    "dom.js": SCRIPT,
    "editor.js": SCRIPT,
    "graph.js": SCRIPT,
    "graphql.js": SCRIPT,
    "grid.js": SCRIPT,
    "json.js": SCRIPT,
    "log.js": SCRIPT,
    "logs.js": SCRIPT,
    "main.js": SCRIPT,
    "page.js": SCRIPT,
    "records.js": SCRIPT,
    "schemas.js": SCRIPT,
    "server.js": SCRIPT,
    "sql.js": SCRIPT,
    "tokens.js": SCRIPT,
};

/// `GET /`: requires a login, so that the browser prompts for a password. Other sites may link to the page, so the origin is not
/// checked. The page is also served while the log server is unavailable, and then displays that error itself.
pub(super) async fn index(
    State(shared): State<Arc<Shared>>,
    request: Parts,
) -> Result<Response, HttpError> {
    match User::of(&shared, &request).await {
        Err(failure) if failure.is_refusal() => Err(failure.into()),
        _ => Ok(file(Path("index.html".to_owned())).await?),
    }
}

pub(super) async fn file(Path(name): Path<String>) -> Result<Response, ApiError> {
    let found = FILES.iter().find(|(file, ..)| *file == name);
    let Some((_, kind, text)) = found else { return Err(unknown().await) };
    let mut response = answer(StatusCode::OK, kind, *text);
    response
        .headers_mut()
        .insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    Ok(response)
}

pub(super) async fn unknown() -> ApiError {
    let text = "no such path; try / (the console), /sql, /logs or /status";
    ApiError::new(StatusCode::NOT_FOUND, "UnknownPath", text)
}
