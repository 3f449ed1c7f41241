//! `POST /v1/{signal}` and `POST /logs/{log}/v1/{signal}`: the OTLP/HTTP endpoints for OpenTelemetry exporters.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Extension, Path, Request};

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;

use super::RecordsContext;
use super::destination::Destination;
use super::options::AppendOptions;
use crate::api_error::{ApiError, answer};
use crate::body::{RequestBody, media_type, unsupported_media_type};
use crate::otlp::{OtlpEncoding, Signal};

pub(super) fn router() -> Router {
    let mut router = Router::new();
    for signal in Signal::ALL {
        let to_default = move |Extension(records), request| export(records, signal, None, request);
        let to_named = move |Extension(records), Path(log), request| {
            export(records, signal, Some(log), request)
        };
        router = router
            .route(&format!("/v1/{}", signal.name()), post(to_default))
            .route(&format!("/logs/{{log}}/v1/{}", signal.name()), post(to_named));
    }
    router
}

async fn export(
    records: Arc<RecordsContext>,
    signal: Signal,
    log: Option<String>,
    request: Request,
) -> Response {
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
    let decode =
        move |body: Vec<u8>| signal.decode(encoding, &body).map(|it| (it.lines, it.rejected));
    let destination =
        Destination { log, default: format!("otel_{}", signal.name()), is_compressed: false };
    let stored = async {
        destination.store(&records, AppendOptions::of(&head)?, (&head, &mut body), decode).await
    };
    match stored.await {
        Ok(rejected) => {
            answer(StatusCode::OK, encoding.media_type(), signal.success(encoding, rejected))
        }
        Err(error) => {
            body.discard().await;
            failure(encoding, error)
        }
    }
}

/// Builds an error response in the encoding of the request.
fn failure(encoding: OtlpEncoding, error: ApiError) -> Response {
    let body = Body::from(encoding.failure(error.message()));
    let (mut head, _) = error.for_shipper().into_response().into_parts();
    head.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(encoding.media_type()));
    Response::from_parts(head, body)
}
