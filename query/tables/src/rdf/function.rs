//! The table function `SPARQL(store, 'query')`.

use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, StringBuilder};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::streaming::StreamingTable;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::stream::RecordBatchReceiverStream;
use datafusion::physical_plan::streaming::PartitionStream;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, Ident, ObjectName, TableAlias, TableFactor, VisitorMut,
};
use pyralog_engine::statement::try_visit;
use pyralog_rdf::{Budget, Error, Request};

use super::{QuadReader, external, failure, spawn};
use crate::catalog::Table;
use crate::dialect::{last_name, name};
use crate::error::{Result, arrow, fail};
use crate::limits::{BATCH_ROWS, SCAN_BATCH_BYTES};
use crate::storage::Transaction;

const NAME: &str = "sparql";

/// A call of the function.
pub(crate) struct Call {
    /// The name of the table that has replaced the call.
    pub(crate) table: String,
    pub(crate) store: String,
    query: String,
}

/// The evaluation of a call.
#[derive(Clone)]
struct Solutions {
    request: Request,
    transaction: Transaction,
    table: Arc<Table>,
    schema: SchemaRef,
    memory: usize,
}

/// Replaces each call in a statement with the name of a table.
pub(crate) fn extract_calls(statement: &mut Statement) -> Result<Vec<Call>> {
    struct Calls(Vec<Call>);
    impl VisitorMut for Calls {
        type Break = ();

        fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
            let TableFactor::Table { name, alias, args, .. } = factor else {
                return ControlFlow::Continue(());
            };
            if let Some(arguments) = args.take_if(|_| last_name(name) == NAME) {
                let Some((store, query)) = read_arguments(&arguments.args) else {
                    return ControlFlow::Break(());
                };
                let table = format!("{NAME} {}", self.0.len() + 1);
                *name = ObjectName::from(vec![Ident::with_quote('"', &table)]);
                alias.get_or_insert_with(|| TableAlias {
                    explicit: true,
                    name: Ident::new(NAME),
                    columns: Vec::new(),
                    at: None,
                });
                self.0.push(Call { table, store, query });
            }
            ControlFlow::Continue(())
        }
    }
    let mut calls = Calls(Vec::new());
    let invalid = |()| {
        fail(
            "42883",
            "SPARQL takes the name of an RDF store and a string: SPARQL(store, 'SELECT …')",
        )
    };
    try_visit(statement, &mut calls).map(|()| calls.0).map_err(invalid)
}

fn read_arguments(arguments: &[FunctionArg]) -> Option<(String, String)> {
    use FunctionArg::Unnamed;
    match arguments {
        [
            Unnamed(FunctionArgExpr::Expr(Expr::Identifier(store))),
            Unnamed(FunctionArgExpr::Expr(Expr::Value(query))),
        ] => Some((name(store), query.value.clone().into_string()?)),
        _ => None,
    }
}

impl Call {
    /// Returns the result as a table of text columns. Each scan evaluates the query with `memory` bytes.
    pub(crate) fn provider(
        self,
        transaction: Transaction,
        table: Arc<Table>,
        memory: usize,
    ) -> Result<StreamingTable> {
        let request = Request::new(self.query);
        let names =
            pyralog_rdf::columns(&request, &Budget { memory, is_cancelled: Arc::default() })
                .map_err(failure)?;
        let fields = names.into_iter().map(|name| Field::new(name, DataType::Utf8, true));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let solutions =
            Solutions { request, transaction, table, schema: Arc::clone(&schema), memory };
        Ok(StreamingTable::try_new(schema, vec![Arc::new(solutions)])?)
    }
}

impl Solutions {
    fn evaluate(
        self,
        budget: &Budget,
        send: impl Fn(RecordBatch) -> bool,
    ) -> pyralog_rdf::Result<()> {
        let mut columns: Vec<_> =
            self.schema.fields().iter().map(|_| StringBuilder::new()).collect();
        let flush = |columns: &mut [StringBuilder], rows| {
            let columns = columns.iter_mut().map(|it| Arc::new(it.finish()) as ArrayRef).collect();
            let options = RecordBatchOptions::new().with_row_count(Some(rows));
            let batch =
                RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns, &options);
            if send(batch.map_err(arrow).map_err(external)?) {
                Ok(())
            } else {
                Err(Error::Cancelled)
            }
        };
        let (store, mut rows) =
            (QuadReader { transaction: self.transaction, table: self.table }, 0);
        pyralog_rdf::select(&self.request, Rc::new(store), budget, |row| {
            columns.iter_mut().zip(row).for_each(|(column, value)| column.append_option(value));
            rows += 1;
            let bytes: usize = columns.iter().map(|it| it.values_slice().len()).sum();
            if rows == BATCH_ROWS || bytes > SCAN_BATCH_BYTES {
                flush(&mut columns, std::mem::take(&mut rows))?;
            }
            Ok(())
        })?;
        flush(&mut columns, rows)
    }
}

impl std::fmt::Debug for Solutions {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.request.fmt(out)
    }
}

impl PartitionStream for Solutions {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        let mut stream = RecordBatchReceiverStream::builder(Arc::clone(&self.schema), 1);
        let (this, batches) = (self.clone(), stream.tx());
        let evaluation = spawn(self.memory, move |budget| {
            this.evaluate(budget, |batch| batches.blocking_send(Ok(batch)).is_ok())
        });
        stream.spawn(async { evaluation.await.map_err(pyralog_engine::error::external) });
        stream.build()
    }
}
