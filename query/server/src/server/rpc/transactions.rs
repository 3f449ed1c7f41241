//! The JSON-RPC methods that begin and end database transactions. Each transaction has a session of its own.

use pyralog_engine::failure::{Failure, Status};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::OwnedMutexGuard;

use super::Connection;
use super::fault::{Fault, FaultKind};
use crate::server::session::{ConnectionSession, parse_command};
use crate::server::user::User;

/// A transaction whose statement is running. Dropping it fails the transaction.
pub(super) struct BorrowedTransaction {
    slot: OwnedMutexGuard<Option<ConnectionSession>>,
    pub(super) session: ConnectionSession,
}

impl BorrowedTransaction {
    /// Waits for the previous statement of a transaction, and takes the transaction's session.
    pub(super) async fn take(of: &Connection, id: &str) -> Result<Self, Fault> {
        let mut slot = of.transactions.get(id).await.ok_or_else(missing)?.lock_owned().await;
        let session = slot.take().ok_or_else(failed)?;
        Ok(Self { slot, session })
    }

    /// Lets the transaction continue after a statement has succeeded.
    pub(super) fn finish(mut self) {
        *self.slot = Some(self.session);
    }
}

fn missing() -> Fault {
    Fault::new(
        -32000,
        "this connection has no such transaction: it has ended, or its connection was lost",
    )
    .with_kind(FaultKind::Conflict)
}

fn failed() -> Fault {
    let text = "the transaction was rolled back, because a statement has failed or was cancelled";
    Failure::new(Status::Failure, text).with_sqlstate("25P02").into()
}

/// Returns a new session for a database, or for the default one.
pub(super) async fn session_in(user: &User, database: Option<&str>) -> ConnectionSession {
    let session = ConnectionSession::default();
    let tables = session.tables(&user.shared);
    if let Some(name) = database {
        tables.select(name).await;
    }
    session
}

/// Executes `BEGIN` or `COMMIT`, and returns the tag of what has happened.
async fn control(
    user: &User,
    session: &ConnectionSession,
    sql: &str,
) -> Result<&'static str, Failure> {
    let statement = parse_command(sql).expect("the statement is valid");
    session.tables(&user.shared).control(&statement).await
}

/// The parameters of `transaction.begin`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BeginParams {
    database: Option<String>,
}

/// `transaction.begin`: opens a serializable transaction.
pub(super) async fn begin(of: &Connection, params: BeginParams) -> Result<Value, Fault> {
    let session = session_in(&of.user, params.database.as_deref()).await;
    control(&of.user, &session, "BEGIN").await?;
    Ok(json!({ "transactionId": of.transactions.insert(session, "transactions").await? }))
}

/// The parameters of `transaction.commit` and `transaction.rollback`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct EndParams {
    transaction_id: String,
}

/// `transaction.commit`: commits a transaction. The transaction ends even if this fails.
pub(super) async fn commit(of: &Connection, params: EndParams) -> Result<(), Fault> {
    let handle = of.transactions.remove(&params.transaction_id).await.ok_or_else(missing)?;
    let session = handle.lock().await.take().ok_or_else(failed)?;
    match async { control(&of.user.again().await?, &session, "COMMIT").await }.await {
        Ok("COMMIT") => Ok(()),
        Ok(_) => Err(failed()),
        Err(failure) => {
            Err(Fault::from(failure).replace_kind(FaultKind::Unavailable, FaultKind::Conflict))
        }
    }
}

/// `transaction.rollback`: drops the session of a transaction, which discards its changes.
pub(super) async fn rollback(of: &Connection, params: EndParams) {
    of.transactions.remove(&params.transaction_id).await;
}
