//! Table functions that run a query in the language of another data model, such as `SPARQL(store, 'query')`.
//!
//! [`name_calls`] replaces each call with a table name that encodes the whole call, much as `AS OF` is folded into a name. A view or a
//! prepared statement keeps that name, so [`Call::of`] finds the call again among the tables of any later statement. The model then
//! supplies the rows through [`provider`].

use pyralog_sql::Parameter;
use std::fmt::{self, Write as _};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::graph::call::is_function;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::streaming::StreamingTable;
use datafusion::common::{Result as DfResult, TableReference};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::stream::RecordBatchReceiverStream;
use datafusion::physical_plan::streaming::PartitionStream;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, Ident, TableAlias, TableFactor, VisitorMut,
};
use pyralog_engine::failure::Failure;
use pyralog_sql::syntax::{GRAPH_PATTERN, try_visit};
use tokio::sync::mpsc;

use crate::dialect::{last_name, literal, name, parameter, quoted};
use crate::error::{Result, fail};

/// The functions, each with its usage.
const FUNCTIONS: &[(&str, &str)] = &[("sparql", "SPARQL(store, 'SELECT …')")];

/// The start of the names that encode calls. No table's name begins with `$`.
const PREFIX: &str = "$call_";

/// A call of the form `function(object, 'query')`.
pub(crate) struct Call {
    /// The name of the function, in lower case.
    pub(crate) function: String,
    /// The name of the store or graph. It includes an `AS OF` clause, which `moment::split` separates.
    pub(crate) object: String,
    pub(crate) query: String,
}

/// The environment of one evaluation of a call.
pub(crate) struct Evaluation {
    /// A reservation in the statement's memory pool, which is empty at first.
    pub(crate) memory: MemoryReservation,
    /// Becomes true when the statement needs no more rows.
    pub(crate) is_cancelled: Arc<AtomicBool>,
    pub(crate) output: BatchSender,
}

/// Passes the rows of a call to the statement.
pub(crate) struct BatchSender(mpsc::Sender<DfResult<RecordBatch>>);

/// The only partition of a call's result.
struct Rows<F> {
    schema: SchemaRef,
    evaluate: Arc<F>,
}

/// Sets a flag when it is dropped.
struct CancelOnDrop(Arc<AtomicBool>);

impl Call {
    /// Returns the call that a table name encodes.
    pub(crate) fn of(reference: &TableReference) -> Option<Self> {
        let digits = reference.table().strip_prefix(PREFIX)?.as_bytes().chunks(2);
        let bytes = digits.map(|it| u8::from_str_radix(str::from_utf8(it).ok()?, 16).ok());
        let [function, object, query] =
            serde_json::from_slice(&bytes.collect::<Option<Vec<_>>>()?).ok()?;
        Some(Self { function, object, query })
    }

    /// Returns the name that encodes the call. It is hexadecimal, because dots, slashes and `AS OF` have a meaning in names.
    pub(crate) fn table_name(&self) -> Ident {
        let mut text = PREFIX.to_owned();
        for byte in serde_json::json!([self.function, self.object, self.query]).to_string().bytes()
        {
            write!(text, "{byte:02x}").expect("a string accepts any text");
        }
        quoted(&text)
    }

    fn parse(function: &str, arguments: &[FunctionArg], parameters: &[Parameter]) -> Option<Self> {
        use FunctionArg::Unnamed;
        let [
            Unnamed(FunctionArgExpr::Expr(Expr::Identifier(object))),
            Unnamed(FunctionArgExpr::Expr(query)),
        ] = arguments
        else {
            return None;
        };
        let query = literal(query)
            .or_else(|| parameters.get(parameter(query)?).cloned())?
            .value?
            .try_as_str()??
            .to_owned();
        Some(Self { function: function.to_owned(), object: name(object), query })
    }
}

impl BatchSender {
    /// Waits until the statement accepts a batch. Returns `false` if it needs no more rows.
    pub(crate) fn send(&self, batch: RecordBatch) -> bool {
        self.0.blocking_send(Ok(batch)).is_ok()
    }
}

impl<F> fmt::Debug for Rows<F> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.schema.fmt(out)
    }
}

impl<F: Fn(Evaluation) -> Result<()> + Send + Sync + 'static> PartitionStream for Rows<F> {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, context: Arc<TaskContext>) -> SendableRecordBatchStream {
        let mut stream = RecordBatchReceiverStream::builder(Arc::clone(&self.schema), 1);
        let (evaluate, output) = (Arc::clone(&self.evaluate), BatchSender(stream.tx()));
        let memory = MemoryConsumer::new("table function").register(context.memory_pool());
        let task = spawn(move |is_cancelled| evaluate(Evaluation { memory, is_cancelled, output }));
        stream.spawn(async { task.await.map_err(pyralog_engine::error::external) });
        stream.build()
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Returns whether a statement has a graph pattern, or calls a table function of a data model.
pub(crate) fn calls_models(statement: &Statement) -> bool {
    struct Search;
    impl VisitorMut for Search {
        type Break = ();

        fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
            match factor {
                TableFactor::Table { name, args: Some(_), .. }
                    if let name = last_name(name)
                        && (name == GRAPH_PATTERN
                            || is_function(&name)
                            || FUNCTIONS.iter().any(|it| it.0 == name)) =>
                {
                    ControlFlow::Break(())
                }
                _ => ControlFlow::Continue(()),
            }
        }
    }
    try_visit(&mut statement.clone(), &mut Search).is_err()
}

/// Replaces each call in a statement with the name that encodes it. The default alias is the name of the function.
pub(crate) fn name_calls(statement: &mut Statement, parameters: &[Parameter]) -> Result<()> {
    struct NameCalls<'a>(&'a [Parameter]);
    impl VisitorMut for NameCalls<'_> {
        type Break = Failure;

        fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<Failure> {
            if let TableFactor::Table { name, alias, args, .. } = factor
                && let Some((function, usage)) = FUNCTIONS.iter().find(|it| it.0 == last_name(name))
                && let Some(arguments) = args.take()
            {
                let Some(call) = Call::parse(function, &arguments.args, self.0) else {
                    let text = format!("the function takes a name and a string: {usage}");
                    return ControlFlow::Break(fail("42883", text));
                };
                *name = call.table_name().into();
                alias.get_or_insert_with(|| TableAlias {
                    explicit: true,
                    name: Ident::new(*function),
                    columns: Vec::new(),
                    at: None,
                });
            }
            ControlFlow::Continue(())
        }
    }
    try_visit(statement, &mut NameCalls(parameters))
}

/// Returns a table whose every scan calls `evaluate` on a thread that may block.
pub(crate) fn provider(
    schema: SchemaRef,
    evaluate: impl Fn(Evaluation) -> Result<()> + Send + Sync + 'static,
) -> Result<StreamingTable> {
    let rows = Rows { schema: Arc::clone(&schema), evaluate: Arc::new(evaluate) };
    Ok(StreamingTable::try_new(schema, vec![Arc::new(rows)])?)
}

/// Starts `work` on a thread that may block. Dropping the future sets the flag that `work` receives.
pub(crate) fn spawn<T: Send + 'static>(
    work: impl FnOnce(Arc<AtomicBool>) -> Result<T> + Send + 'static,
) -> impl Future<Output = Result<T>> + Send + 'static {
    let is_cancelled = Arc::<AtomicBool>::default();
    let guard = CancelOnDrop(Arc::clone(&is_cancelled));
    let task = tokio::task::spawn_blocking(move || work(is_cancelled));
    async move {
        let _guard = guard;
        task.await.map_err(|error| fail("XX000", error.to_string()))?
    }
}
