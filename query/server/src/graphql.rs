//! Runs GraphQL requests for the query server and the command line. Their statements take the same path as those of SQL clients.

mod catalog;

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use pyralog_client::{Client, Rights};

use pyralog_engine::bridge::SharedCell;
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::session::{Session, Sink, parse};
use pyralog_graphql::{
    Catalog, Database, Error, OperationKind, Parameter, Request, Response, Rows, Schema, Statement,
};
use pyralog_tables::{Connection, Isolation, ShortMode, is_not_short};

use pyralog_values::Type;

use crate::arguments;
use crate::limits::GRAPHQL_SCHEMAS_MAX;
use crate::output::columns::Columns;

/// The schemas that requests have used, the latest last.
#[derive(Default)]
pub struct Schemas(SharedCell<Vec<Arc<CachedSchema>>>);

/// A schema, and the catalog that it is derived from.
type CachedSchema = (Catalog, Arc<Schema>);

/// The sessions of one request. `connection` must have no open transaction.
pub struct Executor<'a> {
    session: &'a mut Session,
    connection: &'a Connection,
    rows_max: Option<u64>,
    is_short: bool,
    /// The failure of a statement that has to run again as an analytical query.
    not_short: Option<Failure>,
}

/// A sink that encodes each value as JSON.
struct JsonCells {
    rows: Rows,
    count: u64,
    rows_max: Option<u64>,
    /// The limit of GraphQL that the result has exceeded.
    exceeded: Option<Error>,
}

impl Schemas {
    /// Returns the schema of the tables and logs that an account may read now.
    ///
    /// # Errors
    /// Fails if the database does not exist, or if the log server is unavailable.
    pub async fn load(
        &self,
        connection: &Connection,
        client: &Client,
        rights: &Rights,
    ) -> Result<Arc<Schema>, Failure> {
        let catalog = catalog::read(connection, client, rights).await?;
        if let Some(known) = self.0.read(|all| all.iter().rfind(|it| it.0 == catalog).cloned()) {
            return Ok(Arc::clone(&known.1));
        }
        let schema =
            Schema::new(&catalog).map_err(|it| Failure::new(Status::Failure, it.to_string()))?;
        let schema = Arc::new(schema);
        self.0.change(|all| {
            all.drain(..all.len().saturating_sub(GRAPHQL_SCHEMAS_MAX - 1));
            all.push(Arc::new((catalog, Arc::clone(&schema))));
        });
        Ok(schema)
    }
}

impl<'a> Executor<'a> {
    /// Creates an executor whose statements may return `rows_max` rows.
    pub fn new(
        session: &'a mut Session,
        connection: &'a Connection,
        rows_max: Option<u64>,
    ) -> Self {
        Self { session, connection, rows_max, is_short: false, not_short: None }
    }

    /// Accepts only short statements. The request must be atomic, so that it has no effect if one is not.
    pub(crate) fn require_short(&mut self) {
        self.is_short = true;
        ShortMode::Execute.apply_to(self.session);
    }

    /// Executes a query or a mutation for the account of `client`.
    ///
    /// # Errors
    /// Fails if the schema cannot be loaded, or if a statement is not short but has to be. The response has all other errors.
    pub async fn execute(
        mut self,
        request: &Request,
        schemas: &Schemas,
        client: &Client,
        rights: &Rights,
    ) -> Result<Response, Failure> {
        self.session.set_time_zone("UTC")?;
        if request.kind != OperationKind::Mutation {
            // The schema and the rows come from one snapshot.
            self.connection.set_defaults(Isolation::Snapshot, true).await;
            self.connection.begin_implicit().await;
        }
        let schema = schemas.load(self.connection, client, rights).await?;
        let response = match request.validate(&schema) {
            Ok(operation) => Box::pin(operation.execute(&mut self)).await,
            Err(response) => response,
        };
        self.roll_back().await;
        self.not_short.map_or(Ok(response), Err)
    }

    async fn run_into(
        &mut self,
        statement: Statement,
        sink: &mut JsonCells,
    ) -> Result<(), Failure> {
        let sql = parse(&statement.sql)?.swap_remove(0);
        let values = statement.parameters.into_iter().map(|it| match it {
            Parameter::Null => arguments::untyped(None),
            Parameter::Boolean(value) => arguments::boolean(value),
            Parameter::Integer(value) => {
                pyralog_sql::Parameter { sql_type: Type::BigInt, value: Some(value.into()) }
            }
            Parameter::Text(value) => arguments::untyped(Some(value)),
        });
        self.session.bind(values.collect());
        let sql = pyralog_tables::Statement::Sql(sql);
        self.connection.begin_implicit().await;
        if self.is_short {
            self.connection.check_short(&sql).await?;
        }
        let Some(outcome) = self.connection.run(self.session, &sql, sink).await? else {
            return Ok(());
        };
        sink.rows.changed = outcome.count.unwrap_or(0);
        outcome.write(sink)
    }
}

impl Database for Executor<'_> {
    async fn run(&mut self, statement: Statement) -> Result<Rows, Error> {
        let mut sink =
            JsonCells { rows: Rows::default(), count: 0, rows_max: self.rows_max, exceeded: None };
        let Err(failure) = self.run_into(statement, &mut sink).await else { return Ok(sink.rows) };
        let error = sink.exceeded.unwrap_or_else(|| error(&failure));
        self.not_short = Some(failure).filter(is_not_short);
        Err(error)
    }

    async fn commit(&mut self) -> Result<(), Error> {
        self.connection.end_implicit().await.map_err(|it| error(&it))
    }

    async fn roll_back(&mut self) {
        self.connection.fail().await;
        self.connection.end_implicit().await.ok(); // Only a commit can fail.
    }
}

impl Sink for JsonCells {
    fn begin(&mut self, _: &SchemaRef) -> Result<(), Failure> {
        Ok(())
    }

    fn write(&mut self, batch: &RecordBatch) -> Result<(), Failure> {
        self.count += batch.num_rows() as u64;
        if let Some(most) = self.rows_max.filter(|most| self.count > *most) {
            let failure =
                Failure::new(Status::Failure, format!("the result has more than {most} rows"));
            return Err(failure.hint("add a limit, or raise the setting query.max_rows"));
        }
        let (columns, mut cell) = (Columns::of(batch.schema_ref()), String::new());
        columns.for_each_row(batch, |values| {
            let pushed = self.rows.push(values.len(), |column, out| {
                cell.clear();
                columns.write_json(column, &values[column], &mut cell);
                out.extend_from_slice(cell.as_bytes());
            });
            pushed.map_err(|error| Failure::usage(self.exceeded.insert(error).to_string()))
        })
    }
}

/// Converts a failure to the error of a response, with the codes of `POST /sql`.
pub(crate) fn error(failure: &Failure) -> Error {
    let code = match failure.status() {
        _ if failure.is_refusal() => {
            failure.code().map_or("Denied", pyralog_client::ErrorCode::name)
        }
        Status::Unavailable => "Unavailable",
        _ => "QueryFailed",
    };
    Error::new(code, failure.message())
        .with("sqlstate", failure.sqlstate())
        .with("hint", failure.advice())
}
