//! The parts of the protocol that concern databases: point statements, `COPY … FROM STDIN` and implicit transactions.

use std::sync::Arc;

use axum::body::Bytes;
use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::ScalarValue;
use datafusion::sql::parser::Statement as EngineStatement;
use pyralog_engine::failure::{Failure, Status};
use pyralog_tables::{
    Arrival, Command as DatabaseCommand, CopyFrom, CopyInput, EarlySearch, PointCypher,
    PointRequest, Shape, Statement,
};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _};
use tokio::time::Instant;

use super::portal::Portal;
use super::statement::{Command, Prepared, needs_inference, stated_columns, translate};
use super::{ClientStream, Connection, Stop, body, send};
use crate::limits::{COPY_MESSAGE_BYTES_MAX, RIGHTS_PAUSE};
use crate::output::postgres::{
    Forms, StatedColumn, arrow_type, count, message, oid, parameter_type,
};
use crate::output::{Format, Printer};
use crate::server::session::Variables;

/// A statement that may run without a query plan of the engine.
pub(super) enum PointStatement {
    /// It reaches its rows through an index.
    Table(Box<Shape>, Vec<Option<StatedColumn>>),
    Graph(PointCypher),
}

impl PointStatement {
    fn of(prepared: &Prepared, types: &[u32]) -> Option<Self> {
        let mut statement = match &prepared.command {
            Command::Database(Statement::Sql(statement)) => statement.clone(),
            _ => prepared.parsed.clone()?,
        };
        let columns = stated_columns(&statement, types);
        translate(&mut statement, types).ok()?;
        let EngineStatement::Statement(sql) = statement else { return None };
        let graph = PointCypher::of(&sql).map(Self::Graph);
        graph.or_else(|| Some(Self::Table(Shape::of(*sql, types.len())?.into(), columns)))
    }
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
                _ => {
                    return Err(Failure::new(Status::Interrupted, "the client has cancelled COPY"));
                }
            }
        }
    }
}

impl Prepared {
    /// Returns whether the engine plans the statement.
    pub(super) fn is_planned(&self) -> bool {
        matches!(self.command, Command::Query | Command::Database(Statement::Sql(_)))
    }

    pub(super) fn has_rows(&self) -> bool {
        match &self.command {
            Command::Database(statement) => statement.has_returning() || !statement.is_write(),
            command => matches!(command, Command::Query),
        }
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
    /// that commits by itself can be retried after a conflict. `kind` is that of the current message.
    pub(super) async fn prepare_write(&mut self, portal: &Portal, kind: u8) -> Result<(), Stop> {
        if !matches!(portal.statement.command, Command::Database(_))
            || kind == b'D' && !portal.statement.has_rows()
        {
            return Ok(());
        }
        let mut next = self.stream.fill_buf().await?;
        if let (b'D', [b'E', a, b, c, d, ..]) = (kind, next) {
            next =
                next.get(1 + u32::from_be_bytes([*a, *b, *c, *d]) as usize..).unwrap_or_default();
        }
        if next.first() != Some(&b'S') {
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

    /// Gives each untyped parameter of a point statement the type of its column. Returns `None` if that leaves any without a type.
    pub(super) async fn point_types(
        &mut self,
        prepared: &Prepared,
        types: &[u32],
    ) -> Result<Option<Vec<u32>>, Failure> {
        let Some(PointStatement::Table(shape, _)) = PointStatement::of(prepared, types) else {
            return Ok(None);
        };
        if !self.is_point(&shape).await {
            return Ok(None);
        }
        self.check_rights(Arrival::now()).await?;
        let time_zone = self.session.variables.read(Variables::time_zone);
        let known = types.iter().map(|&oid| {
            if oid == oid::UNSPECIFIED { DataType::Null } else { arrow_type(oid, &time_zone) }
        });
        let columns = self
            .tables()
            .point_parameters(&shape, known.collect(), &time_zone, &self.user.rights)
            .await;
        let resolve =
            |(&oid, column): (&u32, Option<Field>)| match column.as_ref().map(parameter_type) {
                column if oid == oid::UNSPECIFIED => column,
                Some(oid::FLOAT4 | oid::FLOAT8) | None if needs_inference(oid) => None,
                _ => Some(oid),
            };
        Ok(columns.and_then(|columns| types.iter().zip(columns).map(resolve).collect()))
    }

    /// Runs a statement with parameters of these types on this task, outside the queue, and returns its encoded result.
    /// Returns `None` if it is not a point statement.
    pub(super) async fn run_point(
        &mut self,
        (prepared, types): (&Prepared, &[u32]),
        values: &[ScalarValue],
        codes: &[u16],
    ) -> Result<Option<Bytes>, Failure> {
        let Some(point) = prepared.point.get_or_init(|| PointStatement::of(prepared, types)) else {
            return Ok(None);
        };
        let (is_change, columns) = match point {
            PointStatement::Table(shape, _) if !self.is_point(shape).await => return Ok(None),
            PointStatement::Table(shape, columns) => (shape.is_change(), &columns[..]),
            PointStatement::Graph(_) => (false, &[][..]),
        };
        let (arrival, forms) = (Arrival::now(), self.forms(codes.to_vec(), columns));
        let (time_zone, search) =
            (&forms.time_zone, self.session.variables.read(Variables::search));
        let mut request = PointRequest {
            parameters: values,
            time_zone,
            search,
            rights: &Arc::clone(&self.user.rights),
            arrival,
            early: None,
        };
        match point {
            PointStatement::Table(shape, _) if shape.is_search() => {
                request.early = Box::pin(self.search_during_prefetch(shape, &request)).await;
            }
            _ if is_change => {}
            _ => self.tables().prefetch(arrival, || self.user.again()).await,
        }
        self.check_rights(arrival).await?;
        let (request, tables) =
            (PointRequest { rights: &self.user.rights, ..request }, self.tables());
        let outcome = match point {
            PointStatement::Table(shape, _) => Box::pin(tables.run_point(shape, request)).await?,
            PointStatement::Graph(query) => Box::pin(tables.run_point_cypher(query, request)).await,
        };
        let Some(outcome) = outcome else { return Ok(None) };
        let (mut encoded, forms) = (Vec::new(), Forms { tag: outcome.tag(), ..forms });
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
        let (tables, time_zone) =
            (self.tables().clone(), self.session.variables.read(Variables::time_zone));
        let user = self.user.clone().again().await?;
        let mut input = ClientData { stream: &mut self.stream, broken: None };
        let outcome = Box::pin(tables.copy(copy, &mut input, &time_zone, &user.rights)).await;
        input.broken.map_or_else(|| Ok(outcome?.tag()), |error| Err(error.into()))
    }
}
