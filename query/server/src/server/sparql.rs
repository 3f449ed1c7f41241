//! `/sparql/…` and `/rdf/…`: the SPARQL 1.1 Protocol and Graph Store Protocol.

use std::io;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures_util::{StreamExt as _, stream};
use pyralog_engine::failure::{Failure, Status};
use pyralog_http::ApiError;
use pyralog_rdf::limits::REQUEST_BYTES_MAX;
use pyralog_rdf::{Format, GraphChange, LoadOptions};
use pyralog_tables::{Command, NOT_ACCEPTABLE, RdfAction, RdfCommand};

use super::HttpError;
use super::http::{media_type, read_body};
use super::query::{Output, Query};
use super::session::ConnectionSession;
use super::user::User;

/// Characters of a request that the list of running queries shows.
const LISTED_CHARACTERS: usize = 4096;

/// The parameters of a request, in its URL and in a form.
struct Parameters(Vec<(String, String)>);

impl Parameters {
    fn of(head: &Parts) -> Self {
        let mut parameters = Self(Vec::new());
        parameters.add_form(head.uri.query().unwrap_or_default().as_bytes());
        parameters
    }

    fn add_form(&mut self, form: &[u8]) {
        self.0.extend(form_urlencoded::parse(form).into_owned());
    }

    fn all(&self, name: &str) -> Vec<String> {
        self.0.iter().filter(|it| it.0 == name).map(|it| it.1.clone()).collect()
    }

    fn one(&self, name: &str) -> Result<Option<String>, ApiError> {
        let mut all = self.all(name);
        if all.len() > 1 {
            return Err(ApiError::invalid(format!(
                "the parameter `{name}` is given more than once"
            )));
        }
        Ok(all.pop())
    }
}

/// Serves a query or an update. The path has the store, which may follow its database.
pub(super) async fn sparql(
    user: User,
    Path(path): Path<Vec<String>>,
    request: Request,
) -> Result<Response, HttpError> {
    let (head, body) = request.into_parts();
    let mut parameters = Parameters::of(&head);
    if head.method == Method::POST {
        let body = read_body(body, REQUEST_BYTES_MAX).await?;
        let text = str::from_utf8(&body)
            .map_err(|_| ApiError::invalid("the request is not valid UTF-8"))?;
        match &*media_type(&head.headers) {
            "application/x-www-form-urlencoded" => parameters.add_form(&body),
            "application/sparql-query" => parameters.0.push(("query".into(), text.into())),
            "application/sparql-update" => parameters.0.push(("update".into(), text.into())),
            other => {
                let expected = "application/sparql-query, application/sparql-update or a form";
                return Err(unsupported_type(other, expected).into());
            }
        }
    }
    let request = |text, graphs: [&str; 2]| {
        let [default_graphs, named_graphs] = graphs.map(|it| parameters.all(it));
        pyralog_rdf::Request { text, base: endpoint(&head), default_graphs, named_graphs }
    };
    let action = match (parameters.one("query")?, parameters.one("update")?) {
        (Some(text), None) => RdfAction::Query(
            request(text, ["default-graph-uri", "named-graph-uri"]),
            accepted(&head.headers),
        ),
        (None, Some(text)) if head.method == Method::POST => {
            RdfAction::Update(request(text, ["using-graph-uri", "using-named-graph-uri"]))
        }
        _ => {
            return Err(ApiError::invalid(
                "the request needs a `query`, or an `update` and the method POST",
            )
            .into());
        }
    };
    run(&user, (path, &head), &parameters, action).await
}

/// Reads, adds to, replaces or removes a graph.
pub(super) async fn graph_store(
    user: User,
    Path(path): Path<Vec<String>>,
    request: Request,
) -> Result<Response, HttpError> {
    let (head, body) = request.into_parts();
    let parameters = Parameters::of(&head);
    let no_graph = || ApiError::invalid("the request needs either `graph=IRI` or `default`");
    let graph = match (parameters.one("graph")?, parameters.one("default")?) {
        (Some(name), None) if !name.is_empty() => Some(name),
        (None, default) => default.map(|_| String::new()),
        _ => return Err(no_graph().into()),
    };
    let action = match head.method {
        Method::GET | Method::HEAD => RdfAction::Dump(graph, accepted(&head.headers)),
        Method::DELETE => RdfAction::Change(GraphChange::Remove(graph.ok_or_else(no_graph)?)),
        _ => {
            let kind = media_type(&head.headers);
            let format =
                Format::of_media_type(&kind).filter(|it| it.has_graphs() == graph.is_none());
            let expected = "text/turtle, application/n-triples or application/rdf+xml for a graph, \
                            and application/trig or application/n-quads for a whole store";
            let format = format.ok_or_else(|| unsupported_type(&kind, expected))?;
            let base = graph.clone().filter(|it| !it.is_empty()).or_else(|| endpoint(&head));
            let (options, data) =
                (LoadOptions { format, graph, base }, read_body(body, REQUEST_BYTES_MAX).await?);
            RdfAction::Change(match head.method {
                Method::POST => GraphChange::Add(options, data.into()),
                _ if options.graph.is_some() => GraphChange::Replace(options, data.into()),
                _ => return Err(no_graph().into()),
            })
        }
    };
    run(&user, (path, &head), &parameters, action).await
}

async fn run(
    user: &User,
    (mut path, head): (Vec<String>, &Parts),
    parameters: &Parameters,
    action: RdfAction,
) -> Result<Response, HttpError> {
    let (sql, is_graph_change) = match &action {
        RdfAction::Query(request, _) | RdfAction::Update(request) => {
            (request.text.chars().take(LISTED_CHARACTERS).collect(), false)
        }
        other => (format!("{} {}", head.method, head.uri), matches!(other, RdfAction::Change(_))),
    };
    let moment = parameters.one("as_of")?.map(|it| match it.parse::<u64>() {
        Ok(offset) => offset.to_string(),
        Err(_) => format!("'{}'", it.replace('\'', "''")),
    });
    let command =
        RdfCommand { store: path.pop().unwrap_or_default(), moment, action: Arc::new(action) };
    let (is_write, session) = (command.is_write(), ConnectionSession::default());
    if is_write && command.moment.is_some() {
        return Err(ApiError::invalid("a change cannot have `as_of`").into());
    }
    if let Some(name) = path.pop().or(parameters.one("database")?) {
        session.tables(&user.shared).select(&name).await;
    }
    let command = Some(Box::new(Command::Rdf(command)));
    let query =
        Query { sql, statement: None, command, parameters: Vec::new(), session, cancel_key: None };
    let mut running = query.start(user, Output::Rdf).await?;
    let start = running.next().await.transpose().map_err(refusal)?;
    let start =
        start.ok_or_else(|| Failure::new(Status::Failure, "the request has ended unexpectedly"))?;
    if is_write {
        let is_created = is_graph_change && start == "1";
        return Ok(
            if is_created { StatusCode::CREATED } else { StatusCode::NO_CONTENT }.into_response()
        );
    }
    let first = running.next().await.transpose().map_err(refusal)?;
    // After a later error the connection is aborted, so that the client cannot mistake a partial result for a complete one.
    let rest =
        stream::unfold(running, |mut running| async { Some((running.next().await?, running)) });
    let parts = stream::iter(first.map(Ok)).chain(rest).map(|part| part.map_err(io::Error::other));
    let charset = if start.starts_with(b"text/") { "; charset=utf-8" } else { "" };
    let headers = [(header::CONTENT_TYPE, String::from_utf8_lossy(&start).into_owned() + charset)];
    Ok((headers, Body::from_stream(parts)).into_response())
}

fn refusal(failure: Failure) -> HttpError {
    let (status, code) = match failure.sqlstate() {
        Some("3D000" | "42P01" | "42704") => (StatusCode::NOT_FOUND, "NotFound"),
        Some(NOT_ACCEPTABLE) => (StatusCode::NOT_ACCEPTABLE, "NotAcceptable"),
        _ => return failure.into(),
    };
    ApiError::new(status, code, failure.message()).into()
}

fn unsupported_type(found: &str, expected: &str) -> ApiError {
    let text = format!("unsupported content type {found:?}: send {expected}");
    ApiError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "UnsupportedMediaType", text)
}

/// Returns the URL of a request without its parameters.
fn endpoint(head: &Parts) -> Option<String> {
    let host = head.headers.get(header::HOST)?.to_str().ok()?;
    Some(format!("http://{host}{}", head.uri.path()))
}

/// Returns the media ranges of the header `Accept`, best first.
pub(super) fn accepted(headers: &HeaderMap) -> Vec<String> {
    let header = headers.get(header::ACCEPT).and_then(|it| it.to_str().ok()).unwrap_or("*/*");
    let ranges = header.split(',').map(|entry| {
        let mut parts = entry.split(';').map(str::trim);
        let name = parts.next().unwrap_or_default().to_ascii_lowercase();
        (name, parts.find_map(|it| it.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0_f32))
    });
    let mut ranges: Vec<_> = ranges.filter(|(_, weight)| *weight > 0.0).collect();
    ranges.sort_by(|a, b| b.1.total_cmp(&a.1));
    ranges.into_iter().map(|(name, _)| name).collect()
}
