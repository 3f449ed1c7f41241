//! The JSON-RPC methods that run queries, with results as JSON or as Arrow.

use std::collections::BTreeMap;

use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::prql;
use pyralog_graphql::{OperationKind, Request};
use pyralog_tables::Statement as TableStatement;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use serde_json::value::RawValue;
use tokio::time::timeout;

use super::fault::{Fault, FaultKind};
use super::statement::{Language, Source};
use super::stream::StreamSender;
use super::transactions::{BorrowedTransaction, session_in};
use super::{Connection, Outcome, parameters};

use crate::limits::{ANSWER_BYTES_MAX, ARROW_MESSAGE_BYTES, SILENCE_MAX};
use crate::output::Format;
use crate::server::graphql::{self, Call};
use crate::server::query::{Output, Query, RunningQuery, check_read_only};
use crate::server::session::ConnectionSession;
use crate::server::user::User;

/// The parameters of `query`, `query.execute` and `query.stream`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct QueryParams {
    sql: String,
    #[serde(default)]
    args: Vec<Box<RawValue>>,
    credit: Option<usize>,

    format: Option<ResultFormat>,
}

/// The format of a result.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ResultFormat {
    Json,
    Arrow,
}

impl QueryParams {
    /// Returns whether the result is a stream of binary messages.
    pub(super) fn is_arrow(&self) -> bool {
        self.format == Some(ResultFormat::Arrow)
    }
}

/// The parameters of `prql.execute`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PrqlParams {
    query: String,
    #[serde(default)]
    args: Vec<Box<RawValue>>,
}

/// The parameters of `query.arrow`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct ArrowParams {
    text: String,
    language: Option<Language>,
    args: Option<Vec<Box<RawValue>>>,
    params: Option<BTreeMap<String, Box<RawValue>>>,
    graph: Option<String>,
    database: Option<String>,
    read_only: Option<bool>,
    transaction_id: Option<String>,
    credit: Option<usize>,
}

/// Returns whether a statement can change anything.
fn may_write(query: &Query) -> bool {
    match (&query.statement, &query.command) {
        (Some(statement), _) => check_read_only(statement).is_err(),
        (_, Some(command)) => TableStatement::Command(command.clone()).is_write(),
        _ => false,
    }
}

fn not_read_only() -> Fault {
    Failure::usage("the statement can write, but the request is read-only")
        .with_sqlstate("25006")
        .into()
}

/// `prql.execute`: compiles a pipeline, and returns its result as one document.
pub(super) async fn execute_prql(of: &Connection, params: PrqlParams) -> Outcome {
    let sql = prql::compile(&params.query)?;
    execute(of, QueryParams { sql, args: params.args, credit: None, format: None }).await
}

/// `query.execute`: runs a query and returns its result as one document.
pub(super) async fn execute(of: &Connection, params: QueryParams) -> Outcome {
    let query = Query::with_json(params.sql, &params.args, Some(&of.session)).await?;
    let (session, may_write) = (query.session.clone(), may_write(&query));
    let mut running = query.start(&of.user, Output::Result(Format::Document)).await?;
    let mut text = Vec::new();
    while let Some(part) = running.next().await {
        text.extend_from_slice(&part.map_err(|failure| Fault::of_statement(failure, may_write))?);
        if text.len() > ANSWER_BYTES_MAX {
            let megabytes = ANSWER_BYTES_MAX >> 20;
            let text = format!("the result is larger than {megabytes} MiB: use query.stream");
            return Err(Fault::new(-32012, text));
        }
    }
    let mut document = String::from_utf8(text).expect("a document is UTF-8");
    let warnings = session.take_warnings();
    if let Some(end) = document.rfind('}').filter(|_| !warnings.is_empty()) {
        document.insert_str(end, &format!(",\"warnings\":{}", json!(warnings)));
    }
    Ok(document)
}

/// `query.stream`: runs a query and sends its rows as objects in `stream.data` notifications, or as an Arrow stream.
pub(super) async fn stream_rows(
    of: &Connection,
    stream: &StreamSender,
    params: QueryParams,
) -> Result<(), Fault> {
    let (is_arrow, QueryParams { sql, args, credit, .. }) = (params.is_arrow(), params);
    let query = Query::with_json(sql, &args, Some(&of.session)).await?;
    let (session, may_write) = (query.session.clone(), may_write(&query));
    let format = if is_arrow { Format::Arrow } else { Format::Json };
    let mut running = query.start(&of.user, Output::Result(format)).await?;
    stream.begin(credit, json!({ "streamId": stream.number })).await;
    if is_arrow {
        let fault =
            send_arrow(running, stream).await.err().map(|it| Fault::of_statement(it, may_write));
        return stream.end_with(fault, session.take_warnings()).await;
    }
    let (mut rest, mut fault) = (Vec::new(), None);
    while let Some(part) = running.next().await {
        match part {
            Ok(part) => rest.extend_from_slice(&part),
            Err(failure) => fault = Some(Fault::of_statement(failure, may_write)),
        }
        let whole = rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        let rows = String::from_utf8_lossy(&rest[..whole]).trim_end().replace('\n', ",");
        rest.drain(..whole);
        if !rows.is_empty() {
            let params = format!("{{\"streamId\":{},\"rows\":[{rows}]}}", stream.number);
            stream.send("stream.data", &params).await;
        }
    }
    drop(running);
    stream.end_with(fault, session.take_warnings()).await
}

/// `query.arrow`: runs a statement in any language, and sends its result as an Arrow stream in binary messages.
pub(super) async fn stream_arrow(
    of: &Connection,
    stream: &StreamSender,
    ArrowParams {
        text,
        language,
        args,
        params,
        graph,
        database,
        read_only,
        transaction_id,
        credit,
    }: ArrowParams,
) -> Result<(), Fault> {
    let transaction = match (transaction_id, &database) {
        (Some(_), Some(_)) => return Err(Fault::invalid("pass either database or transactionId")),
        (Some(id), None) => Some(BorrowedTransaction::take(of, &id).await?),
        (None, _) => None,
    };
    let session = match &transaction {
        Some(transaction) => transaction.session.clone(),
        None => session_in(&of.user, database.as_deref()).await,
    };
    let (language, args, params) =
        (language.unwrap_or_default(), args.unwrap_or_default(), params.unwrap_or_default());
    let query = prepare(Source { language, text, graph, args, params }, &session).await?;
    let (session, may_write) = (query.session.clone(), may_write(&query));
    if may_write && read_only == Some(true) {
        return Err(not_read_only());
    }
    // A failed statement ends its transaction, so the client must repeat all of it.
    let retry = if transaction.is_some() { FaultKind::Conflict } else { FaultKind::Unavailable };
    let running = query.start(&of.user, Output::Result(Format::Arrow)).await;
    let running =
        running.map_err(|it| Fault::from(it).replace_kind(FaultKind::Unavailable, retry))?;
    stream.begin(credit, json!({ "streamId": stream.number })).await;
    let fault = match (send_arrow(running, stream).await, transaction) {
        (Ok(()), transaction) => {
            if let Some(transaction) = transaction {
                transaction.finish();
            }
            None
        }
        (Err(failure), None) => Some(Fault::of_statement(failure, may_write)),
        (Err(failure), Some(_)) => {
            Some(Fault::from(failure).idempotent().replace_kind(FaultKind::Unavailable, retry))
        }
    };
    stream.end_with(fault, session.take_warnings()).await
}

/// Parses a query, and binds its values.
async fn prepare(source: Source, session: &ConnectionSession) -> Result<Query, Fault> {
    let (sql, values) = source.into_sql()?;
    let has_values = !values.is_empty();
    let query = Query::parse(sql, values, Some(session)).await?;
    match query.statement.clone().map(TableStatement::Sql) {
        Some(statement) if statement.is_transaction_control() => Err(Fault::invalid(
            "use transaction.begin, transaction.commit and transaction.rollback instead of this statement",
        )),
        None if has_values => Err(Fault::invalid("this statement cannot have parameters")),
        _ => Ok(query),
    }
}

async fn send_arrow(mut running: RunningQuery, stream: &StreamSender) -> Result<(), Failure> {
    while let Some(part) = running.next().await {
        for bytes in part?.chunks(ARROW_MESSAGE_BYTES) {
            // The query holds a slot of the queue until its last byte is sent.
            let stalled =
                |_| Failure::new(Status::Failure, "the client stopped reading the result");
            timeout(SILENCE_MAX, stream.send_bytes(bytes)).await.map_err(stalled)?;
        }
    }
    Ok(())
}

/// `graphql.execute`: runs a query or a mutation, and returns its GraphQL response.
pub(super) async fn execute_graphql(user: &User, params: &RawValue) -> Outcome {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase", deny_unknown_fields)]
    struct Options {
        database: Option<String>,
        read_only: Option<bool>,
        #[serde(rename = "query")]
        _query: IgnoredAny,
        #[serde(rename = "variables")]
        _variables: Option<IgnoredAny>,
        #[serde(rename = "operationName")]
        _operation_name: Option<IgnoredAny>,
    }
    let Options { database, read_only, .. } = parameters(params)?;
    let request = match Request::parse(parameters(params)?) {
        Ok(request) => request,
        Err(response) => return Ok(response.json()),
    };
    let may_write = request.kind == OperationKind::Mutation;
    if may_write && read_only == Some(true) {
        return Err(not_read_only());
    }
    let response = graphql::run(user, Call { request, database }).await;
    response.map_err(|failure| Fault::of_statement(failure, may_write))
}
