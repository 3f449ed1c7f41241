//! `pyralog txn`: lists and aborts the open transactions of Kafka clients.

use pyralog_client::ClientError;
use pyralog_client::Timestamp;
use pyralog_client::blocking::Client;
use pyralog_formats::moment::rfc3339;
use pyralog_kafka::{Malformed, TransactionStatus};
use serde_json::{Value, json};

use crate::args::{TxnAbortArgs, TxnCommand, TxnListArgs};
use crate::connect::{connect, explain};
use crate::exit::Failure;
use crate::output::{Tone, plain};
use crate::session::Session;

/// Runs one of the `txn` commands.
///
/// # Errors
/// Fails if the transaction does not exist, or if the server rejects the request or is unreachable.
pub(crate) fn run(session: &Session, command: &TxnCommand) -> Result<(), Failure> {
    match command {
        TxnCommand::List(args) => list(session, args),
        TxnCommand::Abort(args) => abort(session, args),
    }
}

fn unreadable(error: Malformed) -> Failure {
    Failure::failed(error.to_string())
}

/// Returns the status of the transaction with this `id`, or of all transactions if `id` is `None`.
fn find(client: &Client, id: Option<&str>) -> Result<Vec<TransactionStatus>, Failure> {
    let ids = match client.ask_coordinator(TransactionStatus::encode_list_request()) {
        Ok(answer) => TransactionStatus::decode_list_response(answer).map_err(unreadable)?,
        // No Kafka client has used a coordinator yet, so there are no transactions.
        Err(ClientError::UnknownLog { .. }) => return Ok(Vec::new()),
        Err(error) => return Err(explain(&error)),
    };
    let wanted = ids.into_iter().filter(|found| id.is_none_or(|id| found == id)).collect();
    let answer = client.ask_coordinator(TransactionStatus::encode_describe_request(wanted));
    TransactionStatus::read(answer.map_err(|error| explain(&error))?).map_err(unreadable)
}

fn changed(transaction: &TransactionStatus) -> String {
    rfc3339(Timestamp::new(transaction.changed_ms.saturating_mul(1000)).get())
}

fn list(session: &Session, args: &TxnListArgs) -> Result<(), Failure> {
    let connected = connect(session, &args.client)?;
    let mut found = find(&connected.client, None)?;
    found.retain(|transaction| args.all || transaction.is_open());
    let output = session.output;
    if output.json() {
        let one = |transaction: &TransactionStatus| {
            let writes = transaction.writes.iter();
            json!({
                "id": transaction.id,
                "state": transaction.state,
                "changed": changed(transaction),
                "timeout_ms": transaction.timeout_ms,
                "writes": writes.map(|(log, it)| json!({ "log": log, "partitions": it })).collect::<Value>(),
            })
        };
        return output.document(&found.iter().map(one).collect::<Value>());
    }
    if found.is_empty() {
        output.note("no transaction is open");
        return Ok(());
    }
    let row = |transaction: &TransactionStatus| {
        let logs: Vec<&str> = transaction.writes.iter().map(|(log, _)| &**log).collect();
        vec![
            plain(&transaction.id),
            transaction.state.clone(),
            changed(transaction)[..19].replace('T', " "),
            format!("{} s", transaction.timeout_ms / 1000),
            logs.join(", "),
        ]
    };
    let rows: Vec<_> = found.iter().map(row).collect();
    output.table(&["ID", "STATE", "SINCE (UTC)", "TIME-OUT", "LOGS"], &rows)
}

fn abort(session: &Session, args: &TxnAbortArgs) -> Result<(), Failure> {
    let connected = connect(session, &args.client)?;
    let client = &connected.client;
    let found = find(client, Some(&args.id))?;
    let Some(open) = found.iter().find(|transaction| transaction.is_open()) else {
        let text = format!(
            "`{}` has no open transaction: `pyralog txn list` shows the open transactions",
            plain(&args.id)
        );
        return Err(Failure::failed(text));
    };
    let answer =
        client.ask_coordinator(open.encode_abort_request()).map_err(|error| explain(&error))?;
    TransactionStatus::decode_abort_response(answer).map_err(unreadable)?;
    let output = session.output;
    if output.json() {
        return output.document(&json!({ "aborted": open.id }));
    }
    output.line(&format!("{} {}", output.paint(Tone::Good, "aborted"), plain(&open.id)))
}
