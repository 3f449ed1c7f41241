//! The parts of the protocol that concern databases: point statements, `COPY … FROM STDIN` and implicit transactions.

use std::sync::Arc;

use axum::body::Bytes;
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::session::Description;
use pyralog_sql::Parameter;
use pyralog_tables::{
    Arrival, Command as DatabaseCommand, CopyFrom, CopyInput, EarlySearch, PointCypher,
    PointRequest, Shape, Statement,
};
use pyralog_values::Type;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _};
use tokio::time::Instant;

use super::portal::Portal;
use super::statement::{Command, Prepared};
use super::{ClientStream, Connection, Stop, body, protocol_violation, send};
use crate::limits::{COPY_MESSAGE_BYTES_MAX, RIGHTS_PAUSE};
use crate::output::postgres::{Forms, count, message};
use crate::output::{Format, Printer};
use crate::server::session::Variables;

/// A statement that may run without a query plan of the engine.
pub(super) enum PointStatement {
    /// It reaches its rows through an index.
    Table(Box<Shape>),
    Graph(PointCypher),
}

/// The `CopyData` messages of a client.
struct ClientData<'a> {
    stream: &'a mut ClientStream,
    /// The error that has made the stream unusable.
    broken: Option<std::io::Error>,
}

impl ClientData<'_> {
    /// Appends the complete `CopyData` messages that are already buffered. Many clients send one for each row.
    fn with_buffered(&mut self, mut data: Vec<u8>) -> Vec<u8> {
        while let Some(([b'd', length @ ..], _)) = self.stream.buffer().split_first_chunk::<5>()
            && let end = 1 + u32::from_be_bytes(*length) as usize
            && let Some(body) = self.stream.buffer().get(5..end)
        {
            data.extend_from_slice(body);
            self.stream.consume(end);
        }
        data
    }

    fn checked<T>(&mut self, result: std::io::Result<T>) -> Result<T, Failure> {
        result.map_err(|error| Failure::new(Status::Failure, self.broken.insert(error).to_string()))
    }
}

impl CopyInput for ClientData<'_> {
    async fn start(&mut self, columns: usize) -> Result<(), Failure> {
        let response = |out: &mut Vec<u8>| {
            out.push(0);
            count(out, columns);
            out.resize(out.len() + 2 * columns, 0);
        };
        let sent = send(self.stream, |out| message(out, b'G', response)).await;
        self.checked(sent)
    }

    async fn next(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        loop {
            let read = async {
                Ok((self.stream.read_u8().await?, body(self.stream, COPY_MESSAGE_BYTES_MAX).await?))
            }
            .await;
            match self.checked(read)? {
                (b'd', data) => return Ok(Some(self.with_buffered(data.into()))),
                (b'c', _) => return Ok(None),
                (b'H' | b'S', _) => {}
                (b'f', _) => {
                    return Err(Failure::new(Status::Interrupted, "the client has cancelled COPY"));
                }
                (kind, _) => {
                    return Err(protocol_violation(format!(
                        "unexpected message type {kind} during COPY"
                    )));
                }
            }
        }
    }
}

impl Prepared {
    fn point(&self) -> Option<&PointStatement> {
        let point = self.point.get_or_init(|| {
            let sql = self
                .standard()
                .filter(|_| matches!(self.command, Command::Query(_) | Command::Database(_)))?;
            let table = || {
                Some(PointStatement::Table(
                    Shape::of(sql.clone(), self.declared_types.len())?.into(),
                ))
            };
            PointCypher::of(sql).map(PointStatement::Graph).or_else(table)
        });
        point.as_ref()
    }

    pub(super) fn copy_from_client(&self) -> Option<&CopyFrom> {
        let Command::Database(Statement::Command(command)) = &self.command else { return None };
        if let DatabaseCommand::Copy(copy) = &**command {
            Some(copy).filter(|it| it.file.is_none())
        } else {
            None
        }
    }
}

impl Connection {
    pub(super) fn tables(&self) -> &pyralog_tables::Connection {
        self.session.tables(&self.user.shared)
    }

    /// Begins an implicit transaction before a portal writes, unless `Sync` follows its `Execute` at once. Only a statement
    /// that commits by itself can be retried after a conflict. That many messages precede the `Sync`.
    pub(super) async fn prepare_write(
        &mut self,
        portal: &Portal,
        preceding: usize,
    ) -> Result<(), Stop> {
        if matches!(portal.statement.command, Command::Database(_) | Command::View(..))
            && !matches!(self.upcoming().await?.nth(preceding), Some((b'S', _)))
        {
            self.tables().begin_implicit().await;
        }
        Ok(())
    }

    /// Fetches the user's rights, unless the open transaction has done so recently. Like a running query, a transaction
    /// notices a revocation within [`RIGHTS_PAUSE`].
    async fn check_rights(&mut self, arrival: Arrival) -> Result<(), Failure> {
        let is_recent = |checked: Instant| checked.elapsed() < RIGHTS_PAUSE;
        if self.saved_variables.is_empty() || !self.rights_checked.is_some_and(is_recent) {
            let now = Instant::now();
            (self.user, self.rights_checked) = (self.user.again_after(arrival).await?, Some(now));
        }
        Ok(())
    }

    /// Returns whether a statement may be a point statement on a table of the connection's database.
    async fn is_point(&self, shape: &Shape) -> bool {
        // A view may hide the table.
        self.tables().has_table(shape).await && !self.session.has_views().await
    }

    /// Describes a point statement whose parameters have these types. Returns `None` for any other statement.
    pub(super) async fn describe_point(
        &mut self,
        prepared: &Prepared,
        types: &[Type],
    ) -> Result<Option<Description>, Failure> {
        let Some(PointStatement::Table(shape)) = prepared.point() else { return Ok(None) };
        if !self.is_point(shape).await {
            return Ok(None);
        }
        self.check_rights(Arrival::now()).await?;
        let environment = self.session.variables.read(Variables::environment);
        Ok(self
            .tables()
            .point_parameters(shape, types.to_vec(), environment, &self.user.rights)
            .await)
    }

    /// Runs a statement on this task, outside the queue, and returns its encoded result. Returns `None` if it is not a point statement.
    pub(super) async fn run_point(
        &mut self,
        prepared: &Prepared,
        values: &[Parameter],
        codes: &[u16],
    ) -> Result<Option<Bytes>, Failure> {
        let Some(point) = prepared.point() else { return Ok(None) };
        let is_change = match point {
            PointStatement::Table(shape) if !self.is_point(shape).await => return Ok(None),
            PointStatement::Table(shape) => shape.is_change(),
            PointStatement::Graph(_) => false,
        };
        let arrival = Arrival::now();
        let (environment, search) =
            self.session.variables.read(|it| (it.environment(), it.search()));
        let mut request = PointRequest {
            parameters: values,
            environment,
            search,
            rights: &Arc::clone(&self.user.rights),
            arrival,
            early: None,
        };
        match point {
            PointStatement::Table(shape) if shape.is_search() => {
                request.early = Box::pin(self.search_during_prefetch(shape, &request)).await;
            }
            _ if is_change => {}
            _ => self.tables().prefetch(arrival, || self.user.again()).await,
        }
        self.check_rights(arrival).await?;
        let (request, tables) =
            (PointRequest { rights: &self.user.rights, ..request }, self.tables());
        let outcome = match point {
            PointStatement::Table(shape) => Box::pin(tables.run_point(shape, request)).await?,
            PointStatement::Graph(query) => Box::pin(tables.run_point_cypher(query, request)).await,
        };
        let Some(outcome) = outcome else { return Ok(None) };
        let (mut encoded, forms) =
            (Vec::new(), Forms { tag: outcome.tag(), codes: codes.to_vec() });
        let rows_max = self.user.shared.settings.rows;
        outcome.write(
            &mut Printer::new(&mut encoded, Format::Postgres, None, rows_max).with_forms(forms),
        )?;
        Ok(Some(encoded.into()))
    }

    /// Searches a vector index while the log server responds to the requests for the snapshot and the rights.
    async fn search_during_prefetch(
        &self,
        shape: &Shape,
        request: &PointRequest<'_>,
    ) -> Option<EarlySearch> {
        let (tables, user, arrival) = (self.tables().clone(), self.user.clone(), request.arrival);
        // Other statements share these requests. On this task, they would have to wait for the search.
        let prefetch = tokio::spawn(async move { tables.prefetch(arrival, || user.again()).await });
        // The search blocks this thread, so the tasks that send the requests must run first.
        tokio::task::yield_now().await;
        let early = self.tables().search_early(shape, request).await;
        prefetch.await.ok(); // The statement repeats a failed request.
        early
    }

    /// Runs `COPY … FROM STDIN`, and returns its command tag.
    pub(super) async fn copy_in(&mut self, copy: &CopyFrom) -> Result<String, Stop> {
        let (tables, environment) =
            (self.tables().clone(), self.session.variables.read(Variables::environment));
        let user = self.user.clone().again().await?;
        let mut input = ClientData { stream: &mut self.stream, broken: None };
        let outcome = Box::pin(tables.copy(copy, &mut input, environment, &user.rights)).await;
        input.broken.map_or_else(|| Ok(outcome?.tag()), |error| Err(error.into()))
    }
}
