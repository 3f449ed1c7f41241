//! The `PostgreSQL` protocol, version 3: the simple and the extended query protocol, with values in text or binary format.

mod control;
mod database;
mod describe;
mod fields;

mod parameters;
mod portal;
mod startup;
mod statement;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use axum::body::Bytes;
use futures_util::FutureExt as _;
use pyralog_actors::Actor;
use pyralog_client::ErrorCode;
use pyralog_http::tls::Stream;
use pyralog_tables::TransactionStatus;
use tokio::io::{
    AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, BufWriter,
};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

pub(super) use self::startup::Capacity;

use super::Shared;
use super::session::{
    ConnectionSession, IDLE_TIMEOUT, MESSAGE_LEVEL, REPORTED, TRANSACTION_IDLE_TIMEOUT, Variables,
};
use super::user::User;
use crate::limits::{PREPARED_MAX, SILENCE_MAX, SKIPPED_BYTES_MAX, SQL_BYTES_MAX};
use crate::output::postgres::{message, string};
use fields::Fields;
use portal::Portal;
use pyralog_engine::failure::{Failure, Status};
use statement::{Prepared, RESULT_TYPE_CHANGED, split};

type ClientStream = BufReader<BufWriter<Box<dyn Stream>>>;

/// The connection of an authenticated client.
struct Connection {
    stream: ClientStream,
    user: User,
    /// The secret with which the client cancels a query from another connection.
    key: u64,
    session: ConnectionSession,
    /// The variables as the client last received them, or `None` before the first `ReadyForQuery`.
    reported: Option<Variables>,
    /// The variables at the `BEGIN` and at each savepoint of the open transaction.
    saved_variables: Vec<Variables>,
    /// The time at which the open transaction last fetched the rights of `user`.
    rights_checked: Option<Instant>,
    statements: BTreeMap<String, Arc<Prepared>>,
    portals: BTreeMap<String, Portal>,
    /// The acknowledgements of a statement that has not been described, because it runs at once. They are sent before the next
    /// output, unless that is an error which `Parse` should have reported.
    held: Vec<u8>,
}

/// The reason why a message was not executed.
enum Stop {
    Disconnected(io::Error),
    Failed(Failure),
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        Self::Disconnected(error)
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// Serves a client until it disconnects.
pub(super) async fn serve(stream: TcpStream, shared: Arc<Shared>, capacity: Arc<Capacity>) {
    // The first half is the process ID, which must not be negative.
    let Ok(key) = getrandom::u64().map(|bits| bits >> 1) else { return };
    let session = ConnectionSession::for_postgres(key);
    let greeting = Box::pin(startup::greet(stream, &shared, &session, &capacity));
    let Ok(Ok(Some((stream, user, _permit)))) = timeout(SILENCE_MAX, greeting).await else {
        return;
    };
    Actor::current().set_owner(&user.rights.account);
    let mut connection = Connection {
        stream: BufReader::new(BufWriter::new(stream)),
        user,
        key,
        session,
        reported: None,
        saved_variables: Vec::new(),
        rights_checked: None,
        statements: BTreeMap::new(),
        portals: BTreeMap::new(),
        held: Vec::new(),
    };
    // An I/O error affects only this connection.
    Box::pin(connection.run()).await.ok();
}

impl Connection {
    async fn run(&mut self) -> io::Result<()> {
        send(&mut self.stream, |out| {
            message(out, b'R', |out| out.extend_from_slice(&[0; 4]));
            message(out, b'K', |out| out.extend_from_slice(&self.key.to_be_bytes()));
        })
        .await?;
        self.ready().await?;
        let mut skips_to_sync = false;
        loop {
            let kind = self.next_kind().await?;
            let done = match (kind, self.read_body().await?) {
                (b'X', _) => return Ok(()),
                (b'S', _) => Ok(()),
                // The client still sends the data of a `COPY` that has failed.
                (b'd' | b'c' | b'f', _) => continue,
                _ if !b"BCDEFHPQ".contains(&kind) => {
                    let failure =
                        protocol_violation(format!("invalid frontend message type {kind}"));
                    return send(&mut self.stream, |out| error_response(out, "FATAL", &failure))
                        .await;
                }
                _ if skips_to_sync => continue,
                (b'Q', Ok(fields)) => self.simple_query(fields).await,
                (b'F', _) => Err(Failure::usage("no function can be called by its OID")
                    .with_sqlstate("42883")
                    .into()),
                (_, Ok(fields)) => self.extended_query(kind, fields).await,
                (_, Err(failure)) => Err(failure.into()),
            };
            let is_last = matches!(kind, b'S' | b'Q' | b'F');
            let done = match done {
                Ok(()) if is_last => self.tables().end_implicit().await.map_err(Stop::Failed),
                done => done,
            };
            skips_to_sync = match done {
                Ok(()) => false,
                Err(Stop::Disconnected(error)) => return Err(error),
                // A connection authenticates only once, so a pool has to replace it.
                Err(Stop::Failed(failure)) if failure.needs_login() => {
                    return send(&mut self.stream, |out| error_response(out, "FATAL", &failure))
                        .await;
                }
                Err(Stop::Failed(failure)) => {
                    let mut held = std::mem::take(&mut self.held);
                    if !held.is_empty() && is_invalid_statement(&failure) {
                        held.clear();
                        self.statements.remove("");
                    }
                    self.send_bytes(&held).await?;
                    send(&mut self.stream, |out| error_response(out, "ERROR", &failure)).await?;
                    self.tables().fail().await;
                    self.tables().end_implicit().await.ok(); // A rollback cannot fail.
                    !is_last
                }
            };
            if is_last {
                self.ready().await?;
            }
        }
    }

    /// Reads the type of the next message, and ends the session if the client stays idle for longer than it has allowed.
    async fn next_kind(&mut self) -> io::Result<u8> {
        let (name, code) = if self.saved_variables.is_empty() {
            (IDLE_TIMEOUT, "57P05")
        } else {
            (TRANSACTION_IDLE_TIMEOUT, "25P03")
        };
        let Some(limit) = self.session.variables.read(|it| it.timeout(name)) else {
            return self.stream.read_u8().await;
        };
        if let Ok(kind) = timeout(limit, self.stream.read_u8()).await {
            return kind;
        }
        let failure = Failure::usage(format!("the connection has exceeded {name}"));
        let failure = failure.with_sqlstate(code);
        send(&mut self.stream, |out| error_response(out, "FATAL", &failure)).await?;
        Err(io::ErrorKind::TimedOut.into())
    }

    /// Reads the body of a message. An oversized message is skipped, so that the connection stays usable.
    async fn read_body(&mut self) -> io::Result<Result<Fields, Failure>> {
        let length = body_length(&mut self.stream, SKIPPED_BYTES_MAX).await?;
        if length > SQL_BYTES_MAX {
            tokio::io::copy(&mut (&mut self.stream).take(length as u64), &mut tokio::io::sink())
                .await?;
            let text = format!(
                "the query or its parameters have {length} bytes, but the limit is {} MiB",
                SQL_BYTES_MAX >> 20
            );
            return Ok(Err(Failure::usage(text).with_sqlstate("54000")));
        }
        let mut body = vec![0; length];
        self.stream.read_exact(&mut body).await?;
        Ok(Ok(Fields(body.into())))
    }

    /// Ends the implicit transaction, reports warnings and the variables that have changed, and sends `ReadyForQuery`.
    async fn ready(&mut self) -> io::Result<()> {
        let warnings = self.session.take_warnings();
        let status = match self.tables().status().await {
            TransactionStatus::Failed => b'E',
            TransactionStatus::Open(_) => b'T',
            TransactionStatus::Idle => {
                self.portals.clear();
                self.session.variables.change(Variables::end_transaction);
                b'I'
            }
        };
        let current = self.session.variables.read(Clone::clone);
        let previous = self.reported.replace(current.clone());
        let has_changed = previous.as_ref() != Some(&current);
        if has_changed {
            self.apply_defaults().await;
        }
        send(&mut self.stream, |out| {
            for warning in warnings.iter().filter(|_| current.get(MESSAGE_LEVEL) != Some("error")) {
                let fields =
                    [(b'S', "WARNING"), (b'V', "WARNING"), (b'C', "01000"), (b'M', warning)];
                report(out, b'N', fields);
            }
            for (name, _) in REPORTED.into_iter().filter(|_| has_changed) {
                let value = current.get(name);
                if value != previous.as_ref().and_then(|previous| previous.get(name)) {
                    message(out, b'S', |out| {
                        string(out, name);
                        string(out, value.unwrap_or_default());
                    });
                }
            }
            message(out, b'Z', |out| out.push(status));
        })
        .await
    }

    async fn simple_query(&mut self, mut fields: Fields) -> Result<(), Stop> {
        self.portals.remove("");
        self.statements.remove("");
        let statements: Vec<_> = split(&fields.text()?)
            .into_iter()
            .map(|sql| Prepared::new(sql.to_owned(), Vec::new()))
            .collect();
        // No statement runs if any has a syntax error.
        if let Some(failure) =
            statements.iter().filter_map(|it| it.as_ref().err()).find(|it| sqlstate(it) == "42601")
        {
            return Err(failure.clone().into());
        }
        let is_script = statements.len() > 1;
        for statement in statements {
            if is_script {
                self.tables().begin_implicit().await;
            }
            let statement = statement?;
            self.check_transaction(&statement).await?;
            if !statement.declared_types.is_empty() {
                let failure = Failure::usage("a simple query cannot have parameters");
                return Err(failure.with_sqlstate("42P02").into());
            }
            let mut portal = self.open(Arc::new(statement), Vec::new(), Vec::new()).await?;
            if let Some(description) = self.describe_portal(&mut portal, true).await? {
                self.send_bytes(&description).await?;
            }
            self.execute(&mut portal, u64::MAX).await?;
        }
        Ok(())
    }

    /// Handles one message of the extended query protocol.
    async fn extended_query(&mut self, kind: u8, mut fields: Fields) -> Result<(), Stop> {
        let object = if matches!(kind, b'C' | b'D') { fields.take(1)?[0] } else { b'P' };
        match (kind, object) {
            (b'P', _) => return Box::pin(self.parse(fields)).await,
            (b'B', _) => return self.bind(fields).await,
            (b'H', _) => return Ok(send(&mut self.stream, |_| ()).await?),
            (b'C', b'S') => drop(self.statements.remove(&fields.text()?)),
            (b'C', b'P') => drop(self.portals.remove(&fields.text()?)),
            (b'D', b'S') => return Box::pin(self.describe_statement(&fields.text()?)).await,
            (_, b'P') => {
                // A portal that fails is dropped, which cancels its query.
                let name = fields.text()?;
                let mut portal = self.portals.remove(&name).ok_or_else(|| missing_portal(&name))?;
                if kind == b'E' {
                    let rows_max =
                        u64::try_from(fields.long()?.cast_signed()).ok().filter(|rows| *rows > 0);
                    self.prepare_write(&portal, 0).await?;
                    self.execute(&mut portal, rows_max.unwrap_or(u64::MAX)).await?;
                } else {
                    let runs_next = self.executes_next(&name).await?;
                    if runs_next {
                        self.prepare_write(&portal, 1).await?;
                    }
                    let description = self.describe_portal(&mut portal, runs_next).await?;
                    self.send_bytes(description.as_deref().unwrap_or(&empty_message(b'n'))).await?;
                }
                self.portals.insert(name, portal);
                return Ok(());
            }
            _ => return Err(protocol_violation(format!("invalid kind of object {object}")).into()),
        }
        Ok(self.send_bytes(&empty_message(b'3')).await?)
    }

    /// Handles `Parse`.
    async fn parse(&mut self, mut fields: Fields) -> Result<(), Stop> {
        let (name, sql) = (fields.text()?, fields.text()?);
        let types = (0..fields.short()?).map(|_| fields.long()).collect::<Result<_, _>>()?;
        if name.is_empty() {
            self.statements.remove("");
        }
        if split(&sql).len() > 1 {
            return Err(Failure::usage(
                "cannot insert multiple commands into a prepared statement",
            )
            .into());
        }
        let statement = Arc::new(Prepared::new(sql, types)?);
        // A statement that runs once, and at once, is planned only for that run.
        let is_deferred = name.is_empty() && statement.is_planned() && {
            let mut next = self.upcoming().await?.filter(|it| *it != (b'D', b"P\0"));
            matches!((next.next(), next.next()), (Some((b'B', [0, 0, ..])), Some((b'E', [0, ..]))))
        };
        self.check_transaction(&statement).await?;
        if is_deferred {
            self.held.extend(empty_message(b'1'));
            self.statements.insert(name, statement);
            return Ok(());
        }
        self.add_statement(name, statement).await?;
        Ok(self.send_bytes(&empty_message(b'1')).await?)
    }

    /// Checks a statement, and keeps it under a name.
    async fn add_statement(&mut self, name: String, statement: Arc<Prepared>) -> Result<(), Stop> {
        self.parameter_types(&statement, true).await?;
        if self.statements.contains_key(&name) {
            let text = format!("prepared statement {name:?} already exists");
            return Err(Failure::usage(text).with_sqlstate("42P05").into());
        }
        if !name.is_empty() && self.statements.len() >= PREPARED_MAX {
            let text = format!("a connection can have {PREPARED_MAX} prepared statements");
            return Err(Failure::usage(text).with_sqlstate("54000").into());
        }
        self.statements.insert(name, statement);
        Ok(())
    }

    /// Waits for more input, and returns the kind and the body of each message that has arrived completely.
    async fn upcoming(&mut self) -> io::Result<impl Iterator<Item = (u8, &[u8])>> {
        let mut rest = self.stream.fill_buf().await?;
        Ok(std::iter::from_fn(move || {
            let ([kind, length @ ..], after) = rest.split_first_chunk::<5>()?;
            let body;
            (body, rest) =
                after.split_at_checked((u32::from_be_bytes(*length) as usize).checked_sub(4)?)?;
            Some((*kind, body))
        }))
    }

    /// Returns whether the next message executes a portal.
    async fn executes_next(&mut self, name: &str) -> io::Result<bool> {
        Ok(
            matches!(self.upcoming().await?.next(), Some((b'E', body)) if matches!(body.strip_prefix(name.as_bytes()), Some([0, ..]))),
        )
    }

    fn prepared(&self, name: &str) -> Result<Arc<Prepared>, Failure> {
        self.statements.get(name).cloned().ok_or_else(|| missing_statement(name))
    }

    /// Rejects a statement in a failed transaction, unless the statement ends the transaction or returns to a savepoint.
    async fn check_transaction(&mut self, statement: &Prepared) -> Result<(), Failure> {
        if !statement.ends_failure() && self.tables().status().await == TransactionStatus::Failed {
            let text =
                "current transaction is aborted, commands ignored until end of transaction block";
            return Err(Failure::usage(text).with_sqlstate("25P02"));
        }
        Ok(())
    }

    /// Adds messages to the output, which is sent when it is full, or when the client must wait for it.
    async fn send(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), Stop> {
        let mut out = Vec::new();
        write(&mut out);
        Ok(self.send_bytes(&out).await?)
    }

    async fn send_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        write_bytes(&mut self.stream, &std::mem::take(&mut self.held)).await?;
        write_bytes(&mut self.stream, bytes).await
    }
}

/// Returns a message without a body.
const fn empty_message(kind: u8) -> [u8; 5] {
    [kind, 0, 0, 0, 4]
}

fn protocol_violation(text: impl Into<String>) -> Failure {
    Failure::usage(text).with_sqlstate("08P01")
}

/// Returns whether the analysis of a statement has failed, and not its execution.
fn is_invalid_statement(failure: &Failure) -> bool {
    matches!(sqlstate(failure).as_bytes(), b"0A000" | [b'4', b'2', ..]) && !failure.is_refusal()
}

fn missing_statement(name: &str) -> Failure {
    Failure::usage(format!("prepared statement {name:?} does not exist")).with_sqlstate("26000")
}

fn missing_portal(name: &str) -> Failure {
    Failure::usage(format!("portal {name:?} does not exist")).with_sqlstate("34000")
}

/// Waits for `future`, unless the client disconnects first.
async fn unless_disconnected<T>(
    stream: &mut ClientStream,
    future: impl Future<Output = T>,
) -> io::Result<T> {
    let disconnected = async {
        match stream.fill_buf().await.map(<[u8]>::len) {
            Ok(0) => io::ErrorKind::UnexpectedEof.into(),
            Ok(_) => std::future::pending().await, // The client has pipelined more messages.
            Err(error) => error,
        }
    };
    tokio::select! {
        output = future => Ok(output),
        error = disconnected => Err(error),
    }
}

/// Reads the length field of a message, and returns the length of its body.
async fn body_length(stream: &mut impl Stream, bytes_max: usize) -> io::Result<usize> {
    let length = stream.read_u32().await? as usize;
    if !(4..=bytes_max).contains(&length) {
        return Err(io::ErrorKind::InvalidData.into());
    }
    Ok(length - 4)
}

/// Reads the length field and the body of a message.
async fn body(stream: &mut impl Stream, bytes_max: usize) -> io::Result<Bytes> {
    let mut body = vec![0; body_length(stream, bytes_max).await?];
    stream.read_exact(&mut body).await?;
    Ok(body.into())
}

/// Sends messages at once, after all earlier output.
async fn send(stream: &mut impl Stream, write: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
    let mut out = Vec::new();
    write(&mut out);
    write_bytes(stream, &out).await?;
    unless_silent(stream.flush()).await
}

/// Writes bytes, and fails if the client stops reading.
async fn write_bytes(stream: &mut impl Stream, bytes: &[u8]) -> io::Result<()> {
    for part in bytes.chunks(64 << 10) {
        unless_silent(stream.write_all(part)).await?;
    }
    Ok(())
}

/// Waits for a write for at most [`SILENCE_MAX`]. Most writes finish at once, and then need no timer.
async fn unless_silent(write: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    let mut write = std::pin::pin!(write);
    match write.as_mut().now_or_never() {
        Some(written) => written,
        None => Box::pin(timeout(SILENCE_MAX, write)).await?,
    }
}

fn sqlstate(failure: &Failure) -> &str {
    failure.sqlstate().unwrap_or(match failure.status() {
        _ if failure.needs_login() => "28P01",
        _ if failure.code() == Some(ErrorCode::TlsRequired) => "28000",
        _ if failure.is_refusal() => "42501",
        Status::Usage => "42601",
        Status::Unavailable => "08006",
        Status::Interrupted => "57014",
        _ => "XX000",
    })
}

/// Appends an `ErrorResponse`.
fn error_response(out: &mut Vec<u8>, severity: &str, failure: &Failure) {
    let code = sqlstate(failure);
    let fields = [(b'S', severity), (b'V', severity), (b'C', code), (b'M', failure.message())];
    let hint = failure.advice().map(|hint| (b'H', hint));
    // JDBC and asyncpg prepare a statement again only if the error names this routine of `PostgreSQL`.
    let routine =
        (failure.message() == RESULT_TYPE_CHANGED).then_some((b'R', "RevalidateCachedQuery"));
    report(out, b'E', fields.into_iter().chain(hint).chain(routine).chain(failure.fields()));
}

/// Appends an `ErrorResponse` or a `NoticeResponse` with these fields.
fn report<'a>(out: &mut Vec<u8>, kind: u8, fields: impl IntoIterator<Item = (u8, &'a str)>) {
    message(out, kind, |out| {
        for (kind, value) in fields {
            out.push(kind);
            string(out, value);
        }
        out.push(0);
    });
}
