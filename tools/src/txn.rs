//! `pyralog txn`: lists and aborts open transactions.

use std::time::Duration;

use pyralog_client::blocking::Client;
use pyralog_client::{ClientError, ErrorCode, ErrorReply, Timestamp};
use pyralog_formats::time_spec::rfc3339;
use pyralog_kafka::TransactionStatus;
use pyralog_text::exit::Failure;
use serde_json::{Value, json};

use crate::args::{TxnAbortArgs, TxnCommand, TxnListArgs};
use crate::connect::{connect, explain};
use crate::output::{TextStyle, plain};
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

/// Sends a request to the coordinator and decodes the response. Retries for two seconds while the coordinator is busy.
fn ask<T>(
    client: &Client,
    request: &[u8],
    decode: fn(Vec<u8>) -> Result<T, ErrorReply>,
) -> Result<T, ClientError> {
    let attempt = || decode(client.ask_coordinator(request.to_vec())?).map_err(ClientError::Server);
    for _ in 0..20 {
        match attempt() {
            Err(ClientError::Server(reply)) if reply.is(ErrorCode::Busy) => {}
            outcome => return outcome,
        }
        #[expect(clippy::disallowed_methods, reason = "the command line has nothing else to do")]
        std::thread::sleep(Duration::from_millis(100));
    }
    attempt()
}

/// Returns the status of the transaction with this `id`, or of all transactions if `id` is `None`.
fn find(client: &Client, id: Option<&str>) -> Result<Vec<TransactionStatus>, Failure> {
    let list = TransactionStatus::encode_list_request();
    let ids = match ask(client, &list, TransactionStatus::decode_list_response) {
        Ok(ids) => ids,
        // No client has used a coordinator yet, so there are no transactions.
        Err(ClientError::UnknownLog { .. }) => return Ok(Vec::new()),
        Err(error) => return Err(explain(&error)),
    };
    let mut wanted: Vec<_> = ids.into_iter().filter(|it| id.is_none_or(|id| it == id)).collect();
    wanted.sort_unstable();
    let describe = TransactionStatus::encode_describe_request(wanted);
    ask(client, &describe, TransactionStatus::decode_describe_response).map_err(|it| explain(&it))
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
    ask(client, &open.encode_abort_request(), TransactionStatus::decode_abort_response)
        .map_err(|error| explain(&error))?;
    let output = session.output;
    if output.json() {
        return output.document(&json!({ "aborted": open.id }));
    }
    output.line(&format!("{} {}", output.paint(TextStyle::Good, "aborted"), plain(&open.id)))
}
