//! `POST /v1/{signal}` and `POST /logs/{log}/v1/{signal}`: the OTLP/HTTP endpoints for OpenTelemetry exporters.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Extension, Path, Request};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use pyralog_wire::message::{CreateLogWith, LogRoute};
use pyralog_wire::{ErrorCode, LogOptions};

use super::RecordsContext;
use super::append::{AppendOptions, LineContent, Upload};
use crate::api_error::{ApiError, answer};
use crate::body::{ContentEncoding, RequestBody, media_type, unsupported_media_type};
use crate::otlp::{OtlpEncoding, Signal};

/// The destination of an export request.
struct ExportTarget {
    signal: Signal,
    /// The log in the URL, or `None` for the signal's default log.
    log: Option<String>,
}

pub(super) fn router() -> Router {
    let mut router = Router::new();
    for signal in Signal::ALL {
        let to_default = move |Extension(records), request| {
            export(records, ExportTarget { signal, log: None }, request)
        };
        let to_named = move |Extension(records), Path(log), request| {
            export(records, ExportTarget { signal, log: Some(log) }, request)
        };
        router = router
            .route(&format!("/v1/{}", signal.name()), post(to_default))
            .route(&format!("/logs/{{log}}/v1/{}", signal.name()), post(to_named));
    }
    router
}

async fn export(records: Arc<RecordsContext>, target: ExportTarget, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let mut body = RequestBody::new(&head.headers, body);
    let encoding = match &*media_type(&head.headers) {
        "application/x-protobuf" => OtlpEncoding::Protobuf,
        "application/json" => OtlpEncoding::Json,
        other => {
            body.discard().await;
            let expected = "application/x-protobuf or application/json";
            return unsupported_media_type(other, expected).into_response();
        }
    };
    match target.store(&records, encoding, &head, &mut body).await {
        Ok(rejected) => {
            answer(StatusCode::OK, encoding.media_type(), target.signal.success(encoding, rejected))
        }
        Err(error) => {
            body.discard().await;
            failure(encoding, error)
        }
    }
}

impl ExportTarget {
    /// Appends the records of a request, and returns the number of records that were too large.
    async fn store(
        &self,
        records: &RecordsContext,
        encoding: OtlpEncoding,
        head: &Parts,
        body: &mut RequestBody,
    ) -> Result<u64, ApiError> {
        let mut slot = records.admit().await?;
        let compression = ContentEncoding::of(&head.headers)?;
        let options = AppendOptions::of(head)?;
        let log = self.find_log(records);
        let mut upload = Upload::start(records, log, options, LineContent::Text).await?;
        let mut buffer = records.capacity.buffer(Vec::new())?;
        body.read_to_end(&mut buffer, &mut slot).await?;
        let signal = self.signal;
        let decode = move |body: Vec<u8>| {
            let decoded = signal.decode(encoding, &body)?;
            Ok((decoded.lines, decoded.rejected))
        };
        upload.append_converted(buffer, compression, &mut slot, decode).await
    }

    /// Looks up the log. A missing default log is created, because exporters discard their data after a `404`.
    async fn find_log(&self, records: &RecordsContext) -> Result<LogRoute, ApiError> {
        let default = format!("otel_{}", self.signal.name());
        match records.log(self.log.as_ref().unwrap_or(&default)).await {
            Err(error) if self.log.is_none() && error.status() == StatusCode::NOT_FOUND => {
                let create =
                    CreateLogWith { name: default.clone(), options: LogOptions::default() };
                match records.service.call(create.into(), Vec::new()).await {
                    Err(cause) if cause.is(ErrorCode::Denied) => Err(error),
                    Err(cause) if !cause.is(ErrorCode::LogExists) => Err(cause.into()),
                    // Another node may have created the log, and this node may not have applied that change yet.
                    _ => records.log(&default).await.map_err(|_| {
                        ApiError::busy(&format!("the log {default} is being created: try again"))
                    }),
                }
            }
            found => found,
        }
    }
}

/// Builds an error response in the encoding of the request.
fn failure(encoding: OtlpEncoding, error: ApiError) -> Response {
    let body = Body::from(encoding.failure(error.message()));
    let is_transient = error.is_transient();
    let (mut head, _) = error.into_response().into_parts();
    // Exporters retry only after 429, 502, 503 and 504, and discard their data after any other status.
    if is_transient && head.status != StatusCode::TOO_MANY_REQUESTS {
        head.status = StatusCode::SERVICE_UNAVAILABLE;
    }
    head.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(encoding.media_type()));
    Response::from_parts(head, body)
}
