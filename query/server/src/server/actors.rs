//! Shows the [supervision tree](super::tree) as the table `_pyralog.actors` and at `GET /actors`, and kills actors.

use std::sync::Arc;

use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::Response;
use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::arrow::json::ReaderBuilder;
use datafusion::common::{Result, TableReference};
use datafusion::datasource::MemTable;
use datafusion::sql::parser::Statement;
use pyralog_actors::{Actor, ActorStatus};
use pyralog_client::Rights;
use pyralog_engine::failure::{Failure, explain};
use pyralog_engine::session::Session;
use pyralog_http::ApiError;
use serde_json::{Value, json};

use super::overview::document;
use super::queue::may_manage;
use super::user::User;

const TABLE: &str = "_pyralog.actors";

const COLUMNS: [(&str, DataType); 10] = [
    ("id", DataType::Int64),
    ("parent", DataType::Int64),
    ("name", DataType::Utf8),
    ("path", DataType::Utf8),
    ("account", DataType::Utf8),
    ("state", DataType::Utf8),
    ("age_ms", DataType::Int64),
    ("restarts", DataType::Int64),
    ("failures", DataType::Int64),
    ("last_failure", DataType::Utf8),
];

/// `GET /actors`: the actors that the caller may see. Each is followed by its descendants.
pub(super) async fn list(user: User) -> Response {
    document(&json!({ "actors": rows(&user.rights) }))
}

/// `DELETE /actors/{id}`: kills an actor and its descendants.
pub(super) async fn kill(user: User, Path(id): Path<String>) -> Result<Response, ApiError> {
    let Some(found) = visible(&user.rights).find(|it| id.parse() == Ok(it.actor.id())) else {
        let text = format!("there is no actor {id}; /actors lists them");
        return Err(ApiError::new(StatusCode::NOT_FOUND, "UnknownActor", text));
    };
    if found.actor.ancestors().count() < 2 {
        return Err(ApiError::invalid("the root and its children cannot be killed"));
    }
    found.actor.kill();
    Ok(document(&json!({ "killed": true })))
}

/// Adds the table to a session, if the statement reads it.
pub(super) fn register_table(
    session: &Session,
    statement: &Statement,
    rights: &Rights,
) -> Result<(), Failure> {
    let is_table = |it: &TableReference| it.to_vec().join(".") == TABLE;
    // The planner reports an invalid name.
    for reference in session.referenced(statement).into_iter().flatten().filter(is_table) {
        session.ensure_schema(&reference);
        let registered =
            table(rights).and_then(|it| session.context().register_table(reference, Arc::new(it)));
        registered.map_err(|error| explain(&error))?;
    }
    Ok(())
}

fn table(rights: &Rights) -> Result<MemTable> {
    let fields = COLUMNS.map(|(name, data_type)| Field::new(name, data_type, true));
    let schema = Arc::new(Schema::new(fields.to_vec()));
    let mut decoder = ReaderBuilder::new(Arc::clone(&schema)).build_decoder()?;
    decoder.serialize(&rows(rights))?;
    MemTable::try_new(schema, vec![decoder.flush()?.into_iter().collect()])
}

fn visible(rights: &Rights) -> impl Iterator<Item = ActorStatus> {
    let current = Actor::current();
    let all = current.ancestors().last().unwrap_or(&current).tree();
    all.into_iter().filter(|it| may_manage(rights, it.owner.as_deref()))
}

fn rows(rights: &Rights) -> Vec<Value> {
    let rows = visible(rights).map(|status| {
        json!({
            "id": status.actor.id(),
            "parent": status.actor.parent().map(Actor::id),
            "name": status.actor.name(),
            "path": status.actor.path(),
            "account": status.owner.as_deref().filter(|it| !it.is_empty()),
            "state": if status.is_stopping { "stopping" } else { "running" },
            "age_ms": u64::try_from(status.age.as_millis()).unwrap_or(u64::MAX),
            "restarts": status.restarts,
            "failures": status.failures,
            "last_failure": status.last_failure.as_deref(),
        })
    });
    rows.collect()
}
