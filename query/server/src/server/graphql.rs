//! `/graphql`: GraphQL over HTTP, as specified at <https://graphql.github.io/graphql-over-http/>, and over a [`socket`].

mod feed;
mod socket;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{self, FromRequestParts as _, Path};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use pyralog_engine::bridge::internal_error;
use pyralog_engine::failure::Failure;
use pyralog_graphql::{Error, OperationKind, Parameters, Request};
use pyralog_http::{ApiError, answer};
use pyralog_tables::{Connection, Interface};
use serde_json::value::{RawValue, to_raw_value};

use super::http::{media_type, read_body};
use super::query::{Output, Query};
use super::queue::Class;
use super::session::ConnectionSession;
use super::sparql::accepted;
use super::user::User;
use super::{HttpError, Shared};
use crate::graphql::{Executor, Schemas, error};
use crate::limits::SQL_BYTES_MAX;

const JSON: &str = "application/json; charset=utf-8";

/// The media type with which a rejected request has an error status.
const GRAPHQL_JSON: &str = "application/graphql-response+json; charset=utf-8";

/// The state that GraphQL requests share.
#[derive(Default)]
pub(super) struct State {
    schemas: Schemas,
    readers: feed::Readers,
}

/// A query or a mutation, and its database.
pub(super) struct Call {
    pub(super) request: Request,
    pub(super) database: Option<String>,
}

impl Call {
    /// Returns the class in which the request is tried first.
    pub(super) fn class(&self) -> Class {
        if self.request.is_atomic { Class::Short } else { Class::Analytical }
    }

    pub(super) fn is_write(&self) -> bool {
        self.request.kind == OperationKind::Mutation
    }

    /// Executes the request on a connection of its own, because a cancelled attempt may still use the previous one.
    pub(super) async fn execute(&self, user: &User, class: Class) -> Result<String, Failure> {
        let (shared, mut session) = (&user.shared, user.session()?);

        let connection = connection(shared, self.database.clone());
        let mut executor = Executor::new(&mut session, &connection, shared.settings.rows);
        if class == Class::Short {
            executor.require_short();
        }
        let response =
            executor.execute(&self.request, &shared.graphql.schemas, user.client(), &user.rights);
        Ok(Box::pin(response).await?.json())
    }
}

pub(super) async fn serve(
    extract::State(shared): extract::State<Arc<Shared>>,
    database: Option<Path<String>>,
    request: extract::Request,
) -> Result<Response, HttpError> {
    let ((mut head, body), database) = (request.into_parts(), database.map(|it| it.0));
    if head
        .headers
        .get(header::UPGRADE)
        .is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"websocket"))
    {
        return socket::connect(shared, head, database).await;
    }
    let user = User::from_request_parts(&mut head, &shared).await?;
    let kind = accepted(&head.headers).iter().find_map(|it| match &**it {
        "application/graphql-response+json" => Some(GRAPHQL_JSON),
        "application/json" | "application/*" | "*/*" => Some(JSON),
        _ => None,
    });
    let kind = kind.ok_or_else(|| {
        let text = "accept application/graphql-response+json or application/json";
        ApiError::new(StatusCode::NOT_ACCEPTABLE, "NotAcceptable", text)
    })?;
    let rejected = if kind == JSON { StatusCode::OK } else { StatusCode::BAD_REQUEST };
    let reject =
        |status, error: Error| answer(status, kind, pyralog_graphql::Response::from(error).json());
    let request = match parameters(&head, body).await?.map(Request::parse) {
        Ok(Ok(request)) => request,
        Ok(Err(response)) => return Ok(answer(rejected, kind, response.json())),
        Err(text) => {
            let text =
                format!("expected {{\"query\":…,\"variables\":…,\"operationName\":…}}: {text}");
            return Ok(reject(StatusCode::BAD_REQUEST, Error::new("InvalidRequest", text)));
        }
    };
    if request.kind == OperationKind::Mutation && head.method != Method::POST {
        let error = Error::new("InvalidRequest", "a mutation needs the method POST");
        let mut response = reject(StatusCode::METHOD_NOT_ALLOWED, error);
        response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("POST"));
        return Ok(response);
    }
    Ok(match run(&user, Call { request, database }).await {
        Ok(json) => answer(if has_data(&json) { StatusCode::OK } else { rejected }, kind, json),
        Err(failure) => {
            reject(HttpError::from(failure.clone()).into_response().status(), error(&failure))
        }
    })
}

/// Reads the members of a request from its URL or its body. Browsers send a JSON body to another site only after a CORS preflight.
async fn parameters(head: &Parts, body: Body) -> Result<serde_json::Result<Parameters>, ApiError> {
    if head.method == Method::POST {
        if media_type(&head.headers) != "application/json" {
            let (status, code) = (StatusCode::UNSUPPORTED_MEDIA_TYPE, "UnsupportedMediaType");
            return Err(ApiError::new(status, code, "send Content-Type: application/json"));
        }
        let body = read_body(body, SQL_BYTES_MAX).await?;
        if body.trim_ascii_start().starts_with(b"[") {
            return Ok(Err(serde::de::Error::custom("batches of requests are not supported")));
        }
        return Ok(serde_json::from_slice(&body));
    }
    let pairs = form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes());
    let member = |(name, text): (String, String)| match &*name {
        "variables" | "extensions" => Ok((name, RawValue::from_string(text)?)),
        _ => Ok((name, to_raw_value(&text)?)),
    };
    let members: serde_json::Result<BTreeMap<_, _>> =
        pairs.into_owned().filter(|it| !it.1.is_empty()).map(member).collect();
    Ok(members.and_then(|it| serde_json::from_str(&serde_json::to_string(&it)?)))
}

/// Returns whether a response is that of a request which has been executed.
fn has_data(json: &str) -> bool {
    json.starts_with("{\"data\"")
}

/// Returns a new connection to a database, or to the default one.
fn connection(shared: &Shared, database: Option<String>) -> Connection {
    Connection::new(Arc::clone(&shared.databases), Interface::Server, database)
}

/// Runs a query or a mutation through the queue, and returns its response.
pub(super) async fn run(user: &User, call: Call) -> Result<String, Failure> {
    let query = Query {
        sql: call.request.parameters.query.clone(),
        statement: None,
        command: None,
        parameters: Vec::new(),

        session: ConnectionSession::default(),
        cancel_key: None,
    };
    let mut running = query.start(user, Output::Graphql(Arc::new(call))).await?;
    let json = running.next().await.ok_or_else(internal_error)??;
    String::from_utf8(json.into()).map_err(|_| internal_error())
}
