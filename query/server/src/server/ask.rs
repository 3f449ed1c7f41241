//! `POST /sql`: a query as text or JSON, and its answer as a stream.

use std::io::{self, Write};
use std::sync::Arc;

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::Response;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::Statement as Sql;
use futures_util::stream;
use pyralog_http::{ApiError, answer};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::block_in_place;
use tokio::time::timeout;

use super::HttpError;
use super::queue::{Place, Turn};
use super::system::{System, leave_out_schema};
use super::user::User;
use crate::arguments::fill;
use crate::limits::{SILENCE_MAX, SQL_BYTES_MAX};
use crate::output::{Format, Forms, Printer, description};
use pyralog_engine::bridge::bounded;
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::session::parse;

/// The forms of an answer: name, content type, other names of that type.
const FORMS: [(Format, &str, &str, &[&str]); 5] = [
    (Format::Document, "json", "application/json", &["*/*", "application/*"]),
    (Format::Json, "ndjson", "application/x-ndjson", &["application/ndjson", "application/jsonl"]),
    (Format::Csv, "csv", "text/csv", &["text/*"]),
    (Format::Arrow, "arrow", "application/vnd.apache.arrow.stream", &[]),
    (Format::Parquet, "parquet", "application/vnd.apache.parquet", &[]),
];

/// What is asked, as JSON.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Question {
    pub(super) sql: String,
    #[serde(default)]
    args: Vec<Value>,
    format: Option<String>,
    /// A client that gives this number ends the query. Those over HTTP have none.
    #[serde(skip)]
    key: Option<u64>,
}

/// What is wanted of a query.
#[derive(Clone, Debug)]
pub(super) enum Wanted {
    /// Its answer.
    Answer(Format),
    /// Its answer in the `PostgreSQL` protocol, with columns in these forms.
    Rows(Forms),
    /// What it takes and gives, in the same protocol. The client has chosen these types for arguments.
    Description(Vec<u32>),
}

impl Question {
    /// A query with its arguments.
    pub(super) fn new(sql: String, args: Vec<Value>) -> Self {
        Self { sql, args, format: None, key: None }
    }

    /// The same with a number that may end it.
    pub(super) fn with_key(self, key: u64) -> Self {
        Self { key: Some(key), ..self }
    }

    /// Reads the body, which says what it is: a page may not send that to another site without asking.
    async fn read(request: Request) -> Result<Self, ApiError> {
        let (head, body) = request.into_parts();
        let kind = head.headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
        let kind = kind
            .unwrap_or_default()
            .split(';')
            .next()
            .unwrap_or_default()
            .trim()
            .to_ascii_lowercase();
        if !matches!(&*kind, "application/sql" | "application/json") {
            let text = format!(
                "expected a query, and not {kind:?}: say so with the header Content-Type: application/sql, or application/json for \
                 {{\"sql\":…,\"args\":[…]}}"
            );
            return Err(ApiError::new(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "UnsupportedMediaType",
                text,
            ));
        }
        let body = timeout(SILENCE_MAX, to_bytes(body, SQL_BYTES_MAX)).await;
        let body = body.map_err(|_| ApiError::invalid("the query did not arrive in time"))?;
        let body = body.map_err(|error| {
            ApiError::invalid(format!(
                "the query did not arrive, or has more than {} MiB: {error}",
                SQL_BYTES_MAX >> 20
            ))
        })?;
        if kind == "application/json" {
            return serde_json::from_slice(&body).map_err(|error| {
                ApiError::invalid(format!(
                    "expected {{\"sql\":…,\"args\":[…],\"format\":…}}: {error}"
                ))
            });
        }
        let sql = String::from_utf8(body.into())
            .map_err(|_| ApiError::invalid("the query is no UTF-8"))?;
        Ok(Self::new(sql, Vec::new()))
    }

    /// The one statement, if it only reads.
    fn statement(&self) -> Result<Statement, Failure> {
        let mut statements = parse(&self.sql)?.into_iter();
        let (Some(statement), None) = (statements.next(), statements.next()) else {
            return Err(Failure::usage("expected one statement"));
        };
        if !only_reads(&statement) {
            let failure =
                Failure::usage("this server answers queries: SELECT, EXPLAIN, SHOW and DESCRIBE");
            return Err(failure.hint("`pyralog sql` runs all statements"));
        }
        Ok(statement)
    }
}

/// Whether a statement changes nothing here or elsewhere.
fn only_reads(statement: &Statement) -> bool {
    fn reads(sql: &Sql) -> bool {
        match sql {
            Sql::Explain { statement, .. } => reads(statement),
            Sql::Query(_)
            | Sql::ExplainTable { .. }
            | Sql::ShowColumns { .. }
            | Sql::ShowFunctions { .. }
            | Sql::ShowTables { .. }
            | Sql::ShowVariable { .. } => true,
            _ => false,
        }
    }
    match statement {
        Statement::Explain(explain) => only_reads(&explain.statement),
        Statement::Statement(sql) => reads(sql),
        _ => false,
    }
}

/// The form that is asked for: by name, in the address, or in the header `Accept`.
fn form(
    named: Option<&str>,
    uri: &Uri,
    headers: &HeaderMap,
) -> Result<(Format, &'static str), ApiError> {
    let mut named = named.map(str::to_owned);
    for (name, value) in form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()) {
        match &*name {
            "format" => named = named.or_else(|| Some(value.into_owned())),
            _ => {
                return Err(ApiError::invalid(format!(
                    "unknown parameter {name:?}; there is format"
                )));
            }
        }
    }
    let accepted =
        headers.get(header::ACCEPT).and_then(|types| types.to_str().ok()).unwrap_or("*/*");
    let accepted = accepted.split(',').filter_map(|kind| kind.split(';').next()).map(str::trim);
    let found = match &named {
        Some(named) => FORMS.iter().find(|(_, name, ..)| name == named),
        None => accepted.into_iter().find_map(|accepted| {
            let is = |kind: &&str| kind.eq_ignore_ascii_case(accepted);
            FORMS.iter().find(|(_, _, kind, others)| is(kind) || others.iter().any(is))
        }),
    };
    found.map(|(format, _, kind, _)| (*format, *kind)).ok_or_else(|| {
        let text = "the forms of an answer are json, ndjson, csv, arrow and parquet: ?format=json, or the header Accept with their types";
        ApiError::new(StatusCode::NOT_ACCEPTABLE, "UnknownFormat", text)
    })
}

/// Part of an answer, or why there is no more.
pub(super) type Part = Result<Bytes, Failure>;

pub(super) async fn ask(user: User, request: Request) -> Result<Response, HttpError> {
    let (uri, headers) = (request.uri().clone(), request.headers().clone());
    let question = Question::read(request).await?;
    let (format, kind) = form(question.format.as_deref(), &uri, &headers)?;
    let (mut answered, place) = begin(&user, &question, Wanted::Answer(format)).await?;
    let first = match answered.recv().await {
        Some(Err(failure)) => return Err(failure.into()),
        first => first,
    };
    // The place is kept for as long as there is a reader.
    let parts =
        stream::unfold((first, answered, place), move |(first, mut answered, place)| async move {
            let part = match first {
                Some(part) => part,
                None => answered.recv().await?,
            };
            // A document can say itself that it ends early. Others break off, so that no part is taken for the whole.
            let part = part.or_else(|failure| match format {
                Format::Document => {
                    let error = json!({ "code": "QueryFailed", "message": failure.message() });
                    Ok(Bytes::from(format!("\n],\"error\":{error}}}\n")))
                }
                _ => Err(io::Error::other(failure.message().to_owned())),
            });
            Some((part, (None, answered, place)))
        });
    Ok(answer(StatusCode::OK, kind, Body::from_stream(parts)))
}

/// Starts a query when it is its turn. Dropping its place ends it.
///
/// # Errors
/// If it is none that this server answers, or cannot start.
pub(super) async fn begin(
    user: &User,
    question: &Question,
    wanted: Wanted,
) -> Result<(mpsc::Receiver<Part>, Place), Failure> {
    let system = (!matches!(wanted, Wanted::Answer(_))).then(|| user.system()).transpose()?;
    let about_system = system.as_ref().and_then(|system| system.statement(&question.sql));
    let (system, mut statement) = match about_system {
        Some(statement) => (system, statement),
        None => (None, question.statement()?),
    };
    if !matches!(wanted, Wanted::Answer(_)) {
        leave_out_schema(&mut statement);
    }
    if !matches!(wanted, Wanted::Description(_)) {
        fill(&mut statement, &question.args)?;
    }
    let (shared, account) = (&user.shared, &user.rights.account);
    let (place, turn) = shared.queue.enter(account, &question.sql, question.key).await?;
    let (parts, answered) = mpsc::channel(1);
    let run = Run { user: user.clone(), system, statement, wanted, turn };
    let pipe = Pipe { parts, room: shared.bytes };
    let runtime = Handle::current();
    tokio::task::spawn_blocking(move || run.answer(pipe, &runtime));
    Ok((answered, place))
}

/// A query on its way to the thread that runs it.
struct Run {
    user: User,
    /// The tables of the system, if it is about them.
    system: Option<Arc<System>>,
    statement: Statement,
    wanted: Wanted,
    turn: Turn,
}

impl Run {
    fn answer(self, mut pipe: Pipe, runtime: &Handle) {
        let Self { user, system, statement, wanted, turn } = self;
        let (time, rows) = (user.shared.settings.time, user.shared.settings.rows);
        let query = async {
            let mut session = match system {
                Some(system) => system.session(&user, &statement).await?,
                None => user.session()?,
            };
            let (format, forms) = match wanted {
                Wanted::Answer(format) => (format, Forms::default()),
                Wanted::Rows(forms) => (Format::Postgres, forms),
                Wanted::Description(types) => {
                    let text = description(&types, &session.describe(&statement).await?);
                    return pipe
                        .write_all(&text)
                        .map_err(|error| Failure::new(Status::Failure, error.to_string()));
                }
            };
            let mut printer = Printer::new(&mut pipe, format, None, rows).with_forms(forms);
            session.run(&statement, &mut printer).await
        };
        let stopped = async {
            tokio::select! {
                failure = turn.stopped() => failure,
                failure = user.revoked() => failure,
            }
        };
        if let Err(failure) = runtime.block_on(bounded(time, stopped, query)) {
            // Without a reader there is nothing to say.
            pipe.parts.blocking_send(Err(failure)).ok();
        }
    }
}

/// Takes the answer to its reader, at the pace of that one.
struct Pipe {
    parts: mpsc::Sender<Part>,
    /// Bytes that may still follow, if there is a limit.
    room: Option<u64>,
}

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(room) = &mut self.room {
            *room = room.checked_sub(bytes.len() as u64).ok_or_else(|| {
                io::Error::other("it is longer than --max-bytes (query.max_bytes) allows")
            })?;
        }
        let part = Ok(Bytes::copy_from_slice(bytes));
        let sent = block_in_place(|| {
            Handle::current().block_on(timeout(SILENCE_MAX, self.parts.send(part)))
        });
        match sent {
            Ok(Ok(())) => Ok(bytes.len()),
            Ok(Err(_)) => Err(io::ErrorKind::BrokenPipe.into()),
            Err(_) => Err(io::Error::other("its reader takes nothing any more")),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
