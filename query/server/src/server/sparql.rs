//! `/sparql/{store}`: the SPARQL 1.1 protocol.

use std::io;

use axum::body::Body;
use axum::extract::{Path, Request};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures_util::{StreamExt as _, stream};
use pyralog_http::ApiError;
use pyralog_tables::{Command, SparqlCommand, SparqlRequest};

use super::HttpError;
use super::http::{media_type, read_body};
use super::query::{Output, Query};
use super::session::ConnectionSession;
use super::user::User;
use crate::output::Format;

/// Returns the parameters in the URL and in the body. A query or update that is the whole body is also returned as one.
async fn parameters(request: Request) -> Result<Vec<(String, String)>, ApiError> {
    let (head, body) = request.into_parts();
    let form = |bytes: &[u8]| form_urlencoded::parse(bytes).into_owned().collect::<Vec<_>>();
    let mut all = form(head.uri.query().unwrap_or_default().as_bytes());
    if head.method != Method::POST {
        let has_update = all.iter().any(|(name, _)| name == "update");
        return if has_update {
            Err(ApiError::invalid("an update needs the method POST"))
        } else {
            Ok(all)
        };
    }
    let (kind, body) = (media_type(&head.headers), read_body(body).await?);
    match kind.strip_prefix("application/") {
        Some("x-www-form-urlencoded") => all.extend(form(&body)),
        Some(kind @ ("sparql-query" | "sparql-update")) => {
            let text = String::from_utf8(body.into())
                .map_err(|_| ApiError::invalid("the request is not valid UTF-8"))?;
            all.push((kind["sparql-".len()..].to_owned(), text));
        }
        _ => {
            let text = format!(
                "unsupported content type {kind:?}: send application/sparql-query, application/sparql-update or a form"
            );
            return Err(ApiError::new(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "UnsupportedMediaType",
                text,
            ));
        }
    }
    Ok(all)
}

/// Returns the media types of the header `Accept`, best first.
fn accepted(headers: &HeaderMap) -> Vec<String> {
    let header = headers.get(header::ACCEPT).and_then(|it| it.to_str().ok()).unwrap_or("*/*");
    let mut types: Vec<_> = header
        .split(',')
        .map(|entry| {
            let mut parts = entry.split(';').map(str::trim);
            let name = parts.next().unwrap_or_default().to_ascii_lowercase();
            (name, parts.find_map(|it| it.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0_f32))
        })
        .filter(|(_, weight)| *weight > 0.0)
        .collect();
    types.sort_by(|a, b| b.1.total_cmp(&a.1));
    types.into_iter().map(|(name, _)| name).collect()
}

pub(super) async fn run(
    user: User,
    Path(store): Path<String>,
    request: Request,
) -> Result<Response, HttpError> {
    let host = request.headers().get(header::HOST).and_then(|it| it.to_str().ok());
    let base = host.map(|host| format!("http://{host}{}", request.uri().path()));
    let (accepted, parameters) = (accepted(request.headers()), parameters(request).await?);
    let all = |wanted: &str| {
        parameters.iter().filter(|it| it.0 == wanted).map(|it| it.1.clone()).collect::<Vec<_>>()
    };
    let (text, accepted, graphs) = match (&all("query")[..], &all("update")[..]) {
        ([query], []) => (query.clone(), Some(accepted), ["default-graph-uri", "named-graph-uri"]),
        ([], [update]) => (update.clone(), None, ["using-graph-uri", "using-named-graph-uri"]),
        _ => {
            return Err(
                ApiError::invalid("the request needs exactly one `query` or one `update`").into()
            );
        }
    };
    let ([default_graphs, named_graphs], is_update) = (graphs.map(all), accepted.is_none());
    let request = SparqlRequest { text: text.clone(), base, default_graphs, named_graphs };
    let command = Some(Box::new(Command::Sparql(SparqlCommand { store, request, accepted })));
    let session = ConnectionSession::default();
    if let Some(name) = all("database").first() {
        session.tables(&user.shared).select(name).await;
    }
    let query = Query {
        sql: text,
        statement: None,
        command,
        parameters: Vec::new(),
        system: None,
        session,
        cancel_key: None,
    };
    let mut running = query.start(&user, Output::Result(Format::Csv)).await?;
    let media_type = running.next().await.transpose()?.unwrap_or_default();
    if is_update {
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    let first = running.next().await.transpose()?;
    // After a later error the connection is aborted, so that the client cannot mistake a partial result for a complete one.
    let rest =
        stream::unfold(running, |mut running| async { Some((running.next().await?, running)) });
    let parts = stream::iter(first.map(Ok)).chain(rest).map(|part| part.map_err(io::Error::other));
    let headers = [(header::CONTENT_TYPE, String::from_utf8_lossy(&media_type).into_owned())];
    Ok((headers, Body::from_stream(parts)).into_response())
}
