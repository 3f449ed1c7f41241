//! Shows the [supervision trees](super::tree) of all members of the [flock](super::flock), and kills their actors.
//!
//! Each server has an actor `inspector`, which follows the protocol [`Inspector`] with local and remote callers alike.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::Path;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::arrow::json::ReaderBuilder;
use datafusion::common::{Result, TableReference};
use datafusion::datasource::{MemTable, provider_as_source};
use datafusion::sql::parser::Statement;
use pyralog_actors::session::{
    Branch, Channel, End, Offers, Protocol, Receives, Sends, SessionError,
};
use pyralog_actors::{Actor, ActorStatus, Mailbox};
use pyralog_engine::failure::Failure;
use pyralog_engine::session::Session;
use pyralog_http::ApiError;
use pyralog_sql::{Relation, Table};
use pyralog_tables::ShortMode;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::overview::document;
use super::queue::Caller;
use super::user::User;
use crate::limits::{CONNECTIONS_MAX, INSPECTION_TIME_MAX};

const TABLE: &str = "_pyralog.actors";

const COLUMNS: [(&str, DataType); 11] = [
    ("server", DataType::Utf8View),
    ("id", DataType::Int64),
    ("parent", DataType::Int64),
    ("name", DataType::Utf8View),
    ("path", DataType::Utf8View),
    ("account", DataType::Utf8View),
    ("state", DataType::Utf8View),
    ("age_ms", DataType::Int64),
    ("restarts", DataType::Int64),
    ("failures", DataType::Int64),
    ("last_failure", DataType::Utf8View),
];

/// The inspector learns who is calling. It then either lists the actors, or kills the one with a given id.
pub(super) type Inspector =
    Receives<Caller, Offers<Sends<Vec<Row>, End>, Receives<u64, Sends<KillOutcome, End>>>>;

/// An actor, or a server that is unreachable.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Row {
    server: String,
    id: Option<u64>,
    parent: Option<u64>,
    name: Option<String>,
    path: Option<String>,
    account: Option<String>,
    state: String,
    age_ms: Option<u64>,
    restarts: Option<u32>,
    failures: Option<u64>,
    last_failure: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum KillOutcome {
    Killed,
    Unknown,
    Protected,
}

/// `GET /actors`: the actors that the caller may see, by server. Each is followed by its descendants.
pub(super) async fn list(user: User) -> Response {
    document(&json!({ "server": user.shared.flock.name(), "actors": rows(&user).await }))
}

/// `DELETE /actors/{id}`: kills an actor and its descendants. `?server=` selects another member of the flock.
pub(super) async fn kill(
    user: User,
    Path(id): Path<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let mut parameters: BTreeMap<_, _> =
        form_urlencoded::parse(uri.query().unwrap_or("").as_bytes()).collect();
    let server = parameters.remove("server").unwrap_or(user.shared.flock.name().into());
    if let Some(name) = parameters.keys().next() {
        return Err(ApiError::invalid(format!(
            "unknown parameter {name:?}; the only parameter is server"
        )));
    }
    let unknown = || {
        let text = format!("there is no actor {id} on {server}; /actors lists them");
        ApiError::new(StatusCode::NOT_FOUND, "UnknownActor", text)
    };
    let (inspector, number) =
        user.shared.flock.members().remove(&*server).zip(id.parse().ok()).ok_or_else(unknown)?;
    let session = async {
        let channel =
            inspector.open().await?.send(&Caller::of(&user.rights)).await?.right().await?;
        let (outcome, channel) = channel.send(&number).await?.receive().await?;
        channel.close();
        Ok(outcome)
    };
    match timeout(INSPECTION_TIME_MAX, session).await.unwrap_or(Err(SessionError::Timeout)) {
        Ok(KillOutcome::Killed) => Ok(document(&json!({ "killed": true }))),
        Ok(KillOutcome::Unknown) => Err(unknown()),
        Ok(KillOutcome::Protected) => {
            Err(ApiError::invalid("the root and its children cannot be killed"))
        }
        Err(error) => {
            let text = format!("{server} is unreachable, and may still kill the actor: {error}");
            Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "Unavailable", text))
        }
    }
}

/// Adds the table to a session, if the statement reads it.
pub(super) async fn register_table(
    session: &Session,
    statement: &Statement,
    user: &User,
    mode: Option<ShortMode>,
) -> Result<(), Failure> {
    // A short statement reads only the tables of a database.
    if mode.is_some() {
        return Ok(());
    }
    let is_table = |it: &TableReference| it.to_vec().join(".") == TABLE;
    for reference in session.referenced(statement).into_iter().filter(is_table) {
        let source = provider_as_source(Arc::new(table(&Box::pin(rows(user)).await)?));
        let relation = Relation::Table(Table::new(reference.table(), source));
        session.host().add_relation(reference, relation);
    }
    Ok(())
}

fn table(rows: &[Row]) -> Result<MemTable> {
    let fields = COLUMNS.map(|(name, data_type)| Field::new(name, data_type, true));
    let schema = Arc::new(Schema::new(fields.to_vec()));
    let mut decoder = ReaderBuilder::new(Arc::clone(&schema)).build_decoder()?;
    decoder.serialize(rows)?;
    MemTable::try_new(schema, vec![decoder.flush()?.into_iter().collect()])
}

async fn rows(user: &User) -> Vec<Row> {
    let caller = &Caller::of(&user.rights);
    let session = |channel: Channel<<Inspector as Protocol>::Dual>| async move {
        let (rows, channel) = channel.send(caller).await?.left().await?.receive().await?;
        channel.close();
        Ok(rows)
    };
    let merge = |all: &mut Vec<Row>, server: &str, result: Result<Vec<Row>, SessionError>| {
        let rows = result.unwrap_or_else(|error| {
            let (state, last_failure) = ("unreachable".to_owned(), Some(error.to_string()));
            vec![Row { state, last_failure, ..Row::default() }]
        });
        all.extend(rows.into_iter().map(|row| Row { server: server.to_owned(), ..row }));
    };
    user.shared.flock.deploy_reduce(INSPECTION_TIME_MAX, session, merge).await
}

/// Serves each session in a child, so that a caller that has ended delays no other.
pub(super) async fn inspector(sessions: Mailbox<Channel<Inspector>>) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Some(channel) = sessions.receive().await {
        let permit = Arc::clone(&permits).acquire_owned().await;
        Actor::current().spawn("inspection", async move {
            drop(timeout(INSPECTION_TIME_MAX, inspect(channel)).await); // The caller reports an error.
            drop(permit);
        });
    }
}

async fn inspect(channel: Channel<Inspector>) -> Result<(), SessionError> {
    let (caller, channel) = channel.receive().await?;
    let current = Actor::current();
    let visible = || {
        let all = current.ancestors().last().unwrap_or(&current).tree();
        all.into_iter().filter(|it| caller.may_manage(it.owner.as_deref()))
    };
    match channel.offer().await? {
        Branch::Left(channel) => {
            channel.send(&visible().map(|it| Row::of(&it)).collect()).await?.close();
        }
        Branch::Right(channel) => {
            let (id, channel) = channel.receive().await?;
            let outcome = match visible().find(|it| it.actor.id() == id) {
                None => KillOutcome::Unknown,
                // Killing these repeatedly would end the server.
                Some(found) if found.actor.ancestors().count() < 2 => KillOutcome::Protected,
                Some(found) => {
                    found.actor.kill();
                    KillOutcome::Killed
                }
            };
            channel.send(&outcome).await?.close();
        }
    }
    Ok(())
}

impl Row {
    /// Describes an actor. The caller adds the server.
    fn of(status: &ActorStatus) -> Self {
        Self {
            server: String::new(),
            id: Some(status.actor.id()),
            parent: status.actor.parent().map(Actor::id),
            name: Some(status.actor.name().to_owned()),
            path: Some(status.actor.path()),
            account: status.owner.as_deref().filter(|it| !it.is_empty()).map(str::to_owned),
            state: if status.is_stopping { "stopping" } else { "running" }.to_owned(),
            age_ms: status.age.as_millis().try_into().ok(),
            restarts: Some(status.restarts),
            failures: Some(status.failures),
            last_failure: status.last_failure.as_deref().map(str::to_owned),
        }
    }
}
