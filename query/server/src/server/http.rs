//! `POST /sql`: accepts a query as text or JSON, and streams its result.

use std::io;

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::response::Response;
use futures_util::stream;
use pyralog_http::{ApiError, answer};
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;
use tokio::time::timeout;

use super::HttpError;
use super::query::{Output, Query};
use super::user::User;
use crate::limits::{SILENCE_MAX, SQL_BYTES_MAX};
use crate::output::Format;

/// The result formats, each with its name, its content type, and other content types that select it.
const FORMATS: [(Format, &str, &str, &[&str]); 5] = [
    (Format::Document, "json", "application/json", &["*/*", "application/*"]),
    (Format::Json, "ndjson", "application/x-ndjson", &["application/ndjson", "application/jsonl"]),
    (Format::Csv, "csv", "text/csv", &["text/*"]),
    (Format::Arrow, "arrow", "application/vnd.apache.arrow.stream", &[]),
    (Format::Parquet, "parquet", "application/vnd.apache.parquet", &[]),
];

/// The body of a request.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct QueryRequest {
    sql: String,
    #[serde(default)]
    args: Vec<Box<RawValue>>,
    format: Option<String>,
    database: Option<String>,
}

impl QueryRequest {
    /// Reads the body. Browsers send the required content types to another site only after a CORS preflight request.
    async fn read(request: Request) -> Result<Self, ApiError> {
        let (head, body) = request.into_parts();
        let kind = media_type(&head.headers);
        if !matches!(&*kind, "application/sql" | "application/json") {
            let text = format!(
                "unsupported content type {kind:?}: send the header Content-Type: application/sql, or application/json for \
                 {{\"sql\":…,\"args\":[…]}}"
            );
            return Err(ApiError::new(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "UnsupportedMediaType",
                text,
            ));
        }
        let body = read_body(body, SQL_BYTES_MAX).await?;
        if kind == "application/json" {
            return serde_json::from_slice(&body).map_err(|error| {
                ApiError::invalid(format!(
                    "expected {{\"sql\":…,\"args\":[…],\"format\":…,\"database\":…}}: {error}"
                ))
            });
        }
        let sql = String::from_utf8(body.into())
            .map_err(|_| ApiError::invalid("the query is not valid UTF-8"))?;
        Ok(Self { sql, args: Vec::new(), format: None, database: None })
    }

    /// Adds the parameters of the URL that the body does not have.
    fn with_parameters(mut self, uri: &Uri) -> Result<Self, ApiError> {
        for (name, value) in form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()) {
            let field = match &*name {
                "format" => &mut self.format,
                "database" => &mut self.database,
                _ => {
                    let text = format!(
                        "unknown parameter {name:?}; the parameters are format and database"
                    );
                    return Err(ApiError::invalid(text));
                }
            };
            field.get_or_insert_with(|| value.into_owned());
        }
        Ok(self)
    }
}

/// Returns the content type of a request, without its parameters.
pub(super) fn media_type(headers: &HeaderMap) -> String {
    let kind = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    kind.and_then(|it| it.split(';').next()).unwrap_or_default().trim().to_ascii_lowercase()
}

/// Reads the body of a request that carries a query.
pub(super) async fn read_body(body: Body, bytes_max: usize) -> Result<Bytes, ApiError> {
    let body = timeout(SILENCE_MAX, to_bytes(body, bytes_max)).await;
    let body = body.map_err(|_| ApiError::invalid("the query did not arrive in time"))?;
    body.map_err(|error| {
        let mebibytes = bytes_max >> 20;
        ApiError::invalid(format!(
            "the query did not arrive, or has more than {mebibytes} MiB: {error}"
        ))
    })
}

/// Returns the format that is named or that the `Accept` header selects, and its content type.
fn result_format(
    named: Option<&str>,
    headers: &HeaderMap,
) -> Result<(Format, &'static str), ApiError> {
    let accepted =
        headers.get(header::ACCEPT).and_then(|types| types.to_str().ok()).unwrap_or("*/*");
    let accepted = accepted.split(',').filter_map(|kind| kind.split(';').next()).map(str::trim);
    let found = match named {
        Some(named) => FORMATS.iter().find(|(_, name, ..)| *name == named),
        None => accepted.into_iter().find_map(|accepted| {
            let is = |kind: &&str| kind.eq_ignore_ascii_case(accepted);
            FORMATS.iter().find(|(_, _, kind, others)| is(kind) || others.iter().any(is))
        }),
    };
    found.map(|(format, _, kind, _)| (*format, *kind)).ok_or_else(|| {
        let text = "the result formats are json, ndjson, csv, arrow and parquet: select one with ?format=json or with the Accept header";
        ApiError::new(StatusCode::NOT_ACCEPTABLE, "UnknownFormat", text)
    })
}

pub(super) async fn run_query(user: User, request: Request) -> Result<Response, HttpError> {
    let (uri, headers) = (request.uri().clone(), request.headers().clone());
    let QueryRequest { sql, args, format, database } =
        QueryRequest::read(request).await?.with_parameters(&uri)?;
    let (format, kind) = result_format(format.as_deref(), &headers)?;
    let query = Query::with_json(sql, &args, None).await?;
    if let Some(name) = database {
        query.session.tables(&user.shared).select(&name).await;
    }
    let session = query.session.clone();
    let mut running = query.start(&user, Output::Result(format)).await?;
    let first = match running.next().await {
        Some(Err(failure)) => return Err(failure.into()),
        first => first,
    };
    let parts = stream::unfold((first, running), move |(first, mut running)| async move {
        let part = match first {
            Some(part) => part,
            None => running.next().await?,
        };
        // Only a document can report a late error. For the other formats the connection is aborted, so that the client cannot
        // mistake a partial result for a complete one.
        let part = part.or_else(|failure| match format {
            Format::Document => {
                let error = json!({ "code": "QueryFailed", "message": failure.message() });
                Ok(Bytes::from(format!("\n],\"error\":{error}}}\n")))
            }
            _ => Err(io::Error::other(failure.message().to_owned())),
        });
        Some((part, (None, running)))
    });
    let mut response = answer(StatusCode::OK, kind, Body::from_stream(parts));
    // The query has been planned, and has its warnings.
    for warning in session.take_warnings().into_iter().flat_map(HeaderValue::try_from) {
        response.headers_mut().append("pyralog-warning", warning);
    }
    Ok(response)
}
