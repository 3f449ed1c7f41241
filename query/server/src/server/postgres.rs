//! The `PostgreSQL` protocol, version 3, as far as queries need it: tools and drivers connect with it.
//!
//! A client sends queries as text (`Q`), or prepares, binds and executes them, in text or binary form. What drivers say about
//! transactions and their settings is answered and has no effect, because each query reads a snapshot of its own.

mod fields;
mod startup;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use axum::body::Bytes;
use datafusion::sql::sqlparser::ast::Statement as Sql;
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::parser::Parser;
use pyralog_client::ErrorCode;
use pyralog_http::tls::Stream;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::ask::{Part, Question, Wanted};
use super::queue::Place;
use super::system::SETTINGS;
use super::user::User;
use super::{Shared, ask};
use crate::limits::{PREPARED_MAX, SILENCE_MAX, SQL_BYTES_MAX};
use crate::output::{Forms, message, string};
use fields::{Fields, argument};
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::session::parse;

/// A query with its arguments, and its answer once that has begun.
struct Portal {
    question: Question,
    forms: Forms,
    answer: Option<(mpsc::Receiver<Part>, Place)>,
    /// Messages that were received and not sent yet.
    rest: Bytes,
}

/// A prepared statement.
#[derive(Clone)]
struct Prepared {
    sql: String,
    /// The types of its arguments, as far as the client or this server has said them.
    types: Vec<u32>,
}

struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    user: User,
    /// What the client has to say to end its query from another connection.
    key: u64,
    /// Whether it has begun a transaction: until that ends, it goes on with the answers that it has begun to read.
    is_in_transaction: bool,
    statements: BTreeMap<String, Prepared>,
    portals: BTreeMap<String, Portal>,
}

/// Why a message was not carried out.
enum Stop {
    /// The connection is of no use any more.
    Gone(io::Error),
    Failed(Failure),
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        Self::Gone(error)
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// Talks to a client until it goes.
pub(super) async fn serve(stream: TcpStream, shared: Arc<Shared>) {
    let (statements, portals) = (BTreeMap::new(), BTreeMap::new());
    let Ok(key) = getrandom::u64() else { return };
    let greeted = timeout(SILENCE_MAX, Box::pin(startup::greet(stream, &shared))).await;
    let Ok(Ok(Some((stream, user)))) = greeted else { return };
    let stream = BufReader::new(stream);
    let mut connection =
        Connection { stream, user, key, is_in_transaction: false, statements, portals };
    // A client that breaks off is its own affair.
    connection.run().await.ok();
}

impl Connection {
    async fn run(&mut self) -> io::Result<()> {
        self.welcome().await?;
        let mut has_failed = false;
        loop {
            let kind = self.stream.read_u8().await?;
            let fields = Fields(body(&mut self.stream, SQL_BYTES_MAX).await?);
            // After an error in a series of messages, the rest of it is passed over.
            if has_failed && !matches!(kind, b'S' | b'X') {
                continue;
            }
            let done = match kind {
                b'X' => return Ok(()),
                b'S' => Ok(()),
                b'Q' => self.query(fields).await,
                _ => self.step(kind, fields).await,
            };
            has_failed = match done {
                Ok(()) => false,
                Err(Stop::Gone(error)) => return Err(error),
                // A connection logs in only once, so a pool has to make a new one.
                Err(Stop::Failed(failure)) if failure.needs_login() => {
                    return self.send(|out| complain(out, "FATAL", &failure)).await;
                }
                Err(Stop::Failed(failure)) => {
                    self.send(|out| complain(out, "ERROR", &failure)).await?;
                    kind != b'Q'
                }
            };
            if matches!(kind, b'S' | b'Q') {
                if !self.is_in_transaction {
                    self.portals.clear();
                }
                let state = if self.is_in_transaction { b'T' } else { b'I' };
                self.send(|out| message(out, b'Z', |out| out.push(state))).await?;
            }
        }
    }

    async fn send(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        send(&mut self.stream, write).await
    }

    async fn pass(&mut self, bytes: &[u8]) -> io::Result<()> {
        pass(&mut self.stream, bytes).await
    }

    /// Says that the client is logged in.
    async fn welcome(&mut self) -> io::Result<()> {
        let key = self.key.to_be_bytes();
        self.send(|out| {
            message(out, b'R', |out| out.extend_from_slice(&[0; 4]));
            for (name, value) in SETTINGS {
                message(out, b'S', |out| {
                    string(out, name);
                    string(out, value);
                });
            }
            message(out, b'K', |out| out.extend_from_slice(&key));
            message(out, b'Z', |out| out.push(b'I'));
        })
        .await
    }

    /// Queries as text.
    async fn query(&mut self, mut fields: Fields) -> Result<(), Stop> {
        let sql = fields.text()?;
        for sql in apart(sql) {
            let question = Question::new(sql, Vec::new()).with_key(self.key);
            let mut portal = Portal::new(question, Forms::default());
            self.describe(&mut portal, true).await?;
            self.execute(&mut portal, 0).await?;
        }
        Ok(())
    }

    /// One message of a series.
    async fn step(&mut self, kind: u8, mut fields: Fields) -> Result<(), Stop> {
        let done = match kind {
            b'P' => {
                let (name, sql) = (fields.text()?, fields.text()?);
                let types =
                    (0..fields.short()?).map(|_| fields.long()).collect::<Result<_, _>>()?;
                if self.statements.len() >= PREPARED_MAX {
                    let text =
                        format!("a connection has at most {PREPARED_MAX} prepared statements");
                    return Err(Failure::usage(text).into());
                }
                self.statements.insert(name, Prepared { sql, types });
                b'1'
            }
            b'B' => {
                self.bind(&mut fields)?;
                b'2'
            }
            b'C' => {
                match (fields.take(1)?[0], fields.text()?) {
                    (b'S', name) => drop(self.statements.remove(&name)),
                    (_, name) => drop(self.portals.remove(&name)),
                }
                b'3'
            }
            b'D' if fields.take(1)?[0] == b'S' => {
                return self.describe_statement(&fields.text()?).await;
            }
            b'D' | b'E' => {
                let name = fields.text()?;
                let Some(mut portal) = self.portals.remove(&name) else {
                    return Err(Failure::usage(format!("there is no portal {name:?}")).into());
                };
                if kind == b'E' {
                    self.describe(&mut portal, false).await?;
                    self.execute(&mut portal, fields.long()?).await?;
                } else if effect(&portal.question.sql).is_some() {
                    self.send(|out| message(out, b'n', |_| ())).await?;
                } else {
                    self.describe(&mut portal, true).await?;
                }
                self.portals.insert(name, portal);
                return Ok(());
            }
            b'H' => return Ok(()),
            _ => return Err(Failure::usage("this server answers queries only").into()),
        };
        Ok(self.send(|out| message(out, done, |_| ())).await?)
    }

    fn prepared(&self, name: &str) -> Result<&Prepared, Failure> {
        let missing = || Failure::usage(format!("there is no prepared statement {name:?}"));
        self.statements.get(name).ok_or_else(missing)
    }

    /// Gives a prepared statement its arguments.
    fn bind(&mut self, fields: &mut Fields) -> Result<(), Failure> {
        let (portal, name) = (fields.text()?, fields.text()?);
        let Prepared { sql, types } = self.prepared(&name)?;
        let formats = fields.shorts()?;
        let mut arguments = Vec::new();
        for index in 0..usize::from(fields.short()?) {
            let length = fields.long()?;
            if length == u32::MAX {
                arguments.push(Value::Null);
                continue;
            }
            let value = fields.take(length as usize)?;
            let is_binary = formats.get(index).or(formats.first()) == Some(&1);
            arguments.push(argument(&value, types.get(index).copied().unwrap_or(0), is_binary)?);
        }
        let question = Question::new(sql.clone(), arguments).with_key(self.key);
        self.portals.insert(portal, Portal::new(question, Forms(fields.shorts()?)));
        Ok(())
    }

    /// Says what a prepared statement takes and gives.
    async fn describe_statement(&mut self, name: &str) -> Result<(), Stop> {
        let Prepared { sql, types } = self.prepared(name)?.clone();
        if effect(&sql).is_some() {
            self.send(|out| {
                message(out, b't', |out| out.extend_from_slice(&[0; 2]));
                message(out, b'n', |_| ());
            })
            .await?;
            return Ok(());
        }
        let question = Question::new(sql, Vec::new()).with_key(self.key);
        let wanted = Wanted::Description(types);
        let (mut parts, _place) = ask::begin(&self.user.again().await?, &question, wanted).await?;
        let description = self.next(&mut parts).await?.transpose()?.unwrap_or_default();
        // Arguments come in the types that it begins with.
        let mut fields = Fields(description.clone());
        fields.take(5)?;
        let types = (0..fields.short()?).map(|_| fields.long()).collect::<Result<_, _>>()?;
        self.statements.entry(name.to_owned()).and_modify(|prepared| prepared.types = types);
        Ok(self.pass(&description).await?)
    }

    /// Begins the answer of a portal, if it has not begun, and sends what its rows are like.
    async fn describe(&mut self, portal: &mut Portal, is_wanted: bool) -> Result<(), Stop> {
        if portal.answer.is_some() || effect(&portal.question.sql).is_some() {
            return Ok(());
        }
        let wanted = Wanted::Rows(portal.forms.clone());
        let (mut parts, place) =
            ask::begin(&self.user.again().await?, &portal.question, wanted).await?;
        let mut first = self.next(&mut parts).await?.transpose()?.unwrap_or_default();
        // A description comes first.
        let description = first.split_to(message_length(&first));
        (portal.answer, portal.rest) = (Some((parts, place)), first);
        if is_wanted {
            self.pass(&description).await?;
        }
        Ok(())
    }

    /// The next part of an answer, unless the client goes meanwhile.
    async fn next(&mut self, parts: &mut mpsc::Receiver<Part>) -> io::Result<Option<Part>> {
        let gone = async {
            match self.stream.fill_buf().await.map(<[u8]>::len) {
                Ok(0) => io::ErrorKind::UnexpectedEof.into(),
                Ok(_) => std::future::pending().await, // More messages, which wait for this answer.
                Err(error) => error,
            }
        };
        tokio::select! {
            part = parts.recv() => Ok(part),
            error = gone => Err(error),
        }
    }

    /// Sends so many rows of a portal, or all if that is 0.
    async fn execute(&mut self, portal: &mut Portal, rows: u32) -> Result<(), Stop> {
        if let Some(tag) = effect(&portal.question.sql) {
            self.is_in_transaction = match tag {
                "BEGIN" => true,
                "COMMIT" | "ROLLBACK" => false,
                _ => self.is_in_transaction,
            };
            return Ok(self
                .send(|out| match tag {
                    "" => message(out, b'I', |_| ()),
                    tag => message(out, b'C', |out| string(out, tag)),
                })
                .await?);
        }
        let Some((parts, _place)) = &mut portal.answer else { return Ok(()) };
        let mut left = if rows == 0 { u32::MAX } else { rows };
        loop {
            let mut end = 0;
            while left > 0 && end < portal.rest.len() {
                left -= u32::from(portal.rest[end] == b'D' && rows != 0);
                end += message_length(&portal.rest[end..]);
            }
            let part = portal.rest.split_to(end);
            self.pass(&part).await?;
            if left == 0 {
                return Ok(self.send(|out| message(out, b's', |_| ())).await?);
            }
            match self.next(parts).await? {
                Some(part) => portal.rest = part?,
                None => return Ok(()),
            }
        }
    }
}

/// The body of a message, whose length comes first.
async fn body(stream: &mut impl Stream, bytes_max: usize) -> io::Result<Bytes> {
    let length = stream.read_u32().await? as usize;
    if !(4..=bytes_max).contains(&length) {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut body = vec![0; length - 4];
    stream.read_exact(&mut body).await?;
    Ok(body.into())
}

async fn send(stream: &mut impl Stream, write: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
    let mut out = Vec::new();
    write(&mut out);
    pass(stream, &out).await
}

/// Sends bytes to a client that takes them.
async fn pass(stream: &mut impl Stream, bytes: &[u8]) -> io::Result<()> {
    for part in bytes.chunks(64 << 10) {
        timeout(SILENCE_MAX, stream.write_all(part)).await??;
    }
    timeout(SILENCE_MAX, stream.flush()).await?
}

/// Bytes of the message that a text begins with.
fn message_length(text: &[u8]) -> usize {
    let length = text.get(1..5).and_then(|length| length.try_into().ok());
    length.map_or(text.len(), |length| u32::from_be_bytes(length) as usize + 1)
}

impl Portal {
    fn new(question: Question, forms: Forms) -> Self {
        Self { question, forms, answer: None, rest: Bytes::new() }
    }
}

/// The statements of a text. A single one stays as it is, so that places of mistakes are its own.
fn apart(sql: String) -> Vec<String> {
    let all: Vec<String> = match parse(&sql) {
        Ok(ours) => ours.iter().map(ToString::to_string).collect(),
        Err(_) => Parser::parse_sql(&PostgreSqlDialect {}, &sql)
            .map_or_else(|_| Vec::new(), |theirs| theirs.iter().map(ToString::to_string).collect()),
    };
    if all.len() > 1 { all } else { vec![sql] }
}

/// What is answered to a statement that has no effect here, if it is one.
fn effect(sql: &str) -> Option<&'static str> {
    let statements = Parser::parse_sql(&PostgreSqlDialect {}, sql).ok()?;
    let [statement] = &statements[..] else { return statements.is_empty().then_some("") };
    match statement {
        Sql::StartTransaction { .. } => Some("BEGIN"),
        Sql::Commit { .. } => Some("COMMIT"),
        Sql::Rollback { .. } => Some("ROLLBACK"),
        Sql::Savepoint { .. } => Some("SAVEPOINT"),
        Sql::ReleaseSavepoint { .. } => Some("RELEASE"),
        Sql::Set(_) => Some("SET"),
        Sql::Reset(_) => Some("RESET"),
        Sql::Close { .. } => Some("CLOSE CURSOR"),
        Sql::UNLISTEN { .. } => Some("UNLISTEN"),
        Sql::Discard { .. } => Some("DISCARD"),
        Sql::Deallocate { .. } => Some("DEALLOCATE"),
        _ => None,
    }
}

/// Appends an error, with the code of its kind (appendix A of the `PostgreSQL` manual).
fn complain(out: &mut Vec<u8>, severity: &str, failure: &Failure) {
    let code = match failure.status() {
        _ if failure.needs_login() => "28P01",
        _ if failure.code() == Some(ErrorCode::TlsRequired) => "28000",
        _ if failure.is_refusal() => "42501",
        Status::Usage => "42601",
        Status::Unavailable => "08006",
        Status::Interrupted => "57014",
        _ => "XX000",
    };
    let fields = [(b'S', severity), (b'V', severity), (b'C', code), (b'M', failure.message())];
    message(out, b'E', |out| {
        for (kind, value) in fields.into_iter().chain(failure.advice().map(|hint| (b'H', hint))) {
            out.push(kind);
            string(out, value);
        }
        out.push(0);
    });
}
