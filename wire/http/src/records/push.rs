//! The endpoints for shippers that are written for Loki or Elasticsearch.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Extension, Path, Request};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use serde_json::json;

use super::RecordsContext;
use super::destination::Destination;
use super::options::AppendOptions;
use crate::access::check_simple_request;
use crate::api_error::{ApiError, answer, json_line};
use crate::body::{ContentEncoding, RequestBody, media_type, unsupported_media_type};
use crate::bulk;
use crate::json_line::KeyPath;
use crate::loki::Entries;

/// The parameters in the path: `log` and `index`.
type Names = Path<BTreeMap<String, String>>;

pub(super) fn router() -> Router {
    ["", "/logs/{log}"].into_iter().fold(Router::new(), |router, prefix| {
        let elasticsearch = |path| format!("{prefix}/elasticsearch{path}");
        router
            .route(&format!("{prefix}/loki/api/v1/push"), post(loki))
            .route(&elasticsearch(""), get(version))
            .route(&elasticsearch("/"), get(version))
            .route(
                &elasticsearch("/_cluster/health"),
                get(async || elastic(json_line(&json!({ "status": "green" })))),
            )
            .route(&elasticsearch("/_bulk"), post(bulk).put(bulk))
            .route(&elasticsearch("/{index}/_bulk"), post(bulk).put(bulk))
    })
}

async fn loki(
    Extension(records): Extension<Arc<RecordsContext>>,
    Path(mut names): Names,
    request: Request,
) -> Result<StatusCode, ApiError> {
    let (head, body) = request.into_parts();
    let mut body = RequestBody::new(&head.headers, body);
    let stored = async {
        let is_json = match &*media_type(&head.headers) {
            "application/json" => true,
            "application/x-protobuf" => false,
            other => {
                return Err(unsupported_media_type(
                    other,
                    "application/x-protobuf or application/json",
                ));
            }
        };
        // Protobuf is always compressed with Snappy, which only some senders declare.
        let is_declared = ContentEncoding::of(&head.headers)? == ContentEncoding::Snappy;
        let tenant = head.headers.get("x-scope-orgid");
        let tenant = tenant.map(|it| String::from_utf8_lossy(it.as_bytes()).into_owned());
        let convert = move |body| {
            let tenant = tenant.as_deref();
            let entries = match (is_json, is_declared) {
                (true, _) => Entries::of_json(body, tenant)?,
                (false, true) => Entries::of_protobuf(&body, tenant)?,
                (false, false) => {
                    Entries::of_protobuf(&ContentEncoding::Snappy.decompress(body)?, tenant)?
                }
            };
            let rejection = entries.rejection();
            Ok((entries.lines, rejection))
        };
        let destination = Destination {
            log: names.remove("log"),
            default: "loki".to_owned(),
            is_compressed: !is_json,
        };
        destination
            .store(&records, AppendOptions::with_time(field("time")), (&head, &mut body), convert)
            .await
    };
    let stored = stored.await;
    body.discard().await;
    stored.map_err(ApiError::for_shipper)?.map_or(Ok(StatusCode::NO_CONTENT), Err)
}

async fn bulk(
    Extension(records): Extension<Arc<RecordsContext>>,
    Path(mut names): Names,
    request: Request,
) -> Result<Response, ApiError> {
    let (head, body) = request.into_parts();
    let mut body = RequestBody::new(&head.headers, body);
    let stored = async {
        check_simple_request(&head.headers)?;
        let destination = Destination {
            log: names.remove("log"),
            default: "elasticsearch".to_owned(),
            is_compressed: false,
        };
        let convert = move |body: Vec<u8>| {
            bulk::convert(&body, names.get("index").map(String::as_str), &field("@timestamp"))
        };
        destination
            .store(
                &records,
                AppendOptions::with_time(field("@timestamp")),
                (&head, &mut body),
                convert,
            )
            .await
    };
    let stored = stored.await;
    body.discard().await;
    stored.map(elastic).map_err(ApiError::for_shipper)
}

/// Shippers choose their form of the bulk API by this version.
async fn version() -> Response {
    elastic(json_line(
        &json!({ "name": "pyralog", "version": { "number": "8.19.0", "build_flavor": "default" } }),
    ))
}

/// Returns a response with the header without which Elasticsearch's client libraries reject it.
fn elastic(body: impl IntoResponse) -> Response {
    let mut response = answer(StatusCode::OK, "application/json", body);
    response.headers_mut().insert("x-elastic-product", HeaderValue::from_static("Elasticsearch"));
    response
}

fn field(name: &str) -> KeyPath {
    name.parse().expect("the name is a valid path")
}
