//! The table functions `CYPHER` and `graph_…`, which run a query or an algorithm, and the statement `CYPHER`.

use pyralog_sql::Parameter;
use pyralog_values::{Environment as Settings, Type};
use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::TableReference;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::PartitionStream;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, Ident, ObjectName, Statement as Sql, TableAlias,
    TableFactor, VisitorMut,
};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pyralog_engine::error::external;
use pyralog_engine::failure::Failure;
use pyralog_graph::{Environment, Execution, Plan, Procedure, Properties, Query, Value};
use pyralog_sql::syntax::{CYPHER_STATEMENT, try_visit};
use serde::{Deserialize, Serialize};

use super::values::{from_sql, result_type, to_sql};
use super::{failure, stream_failure};
use crate::cell::Bytes;
use crate::column_type::ColumnType;
use crate::dialect::{self, last_name, name};
use crate::error::{Result, arrow, fail, storage, unsupported};
use crate::expression::{Inputs, Planner, Scope};
use crate::model_function::Call;

const FUNCTION: &str = "cypher";

/// A call whose arguments have been evaluated.
#[derive(Serialize, Deserialize)]
pub(crate) struct CypherCall {
    /// The name of the graph, with its `AS OF` clause.
    pub(crate) graph: String,
    pub(crate) query: String,
    /// The parameters, as a JSON object.
    parameters: String,
    /// The types that the alias gives the first columns.
    types: Vec<Option<ColumnType>>,
}

/// Evaluates the arguments of calls.
#[derive(Clone, Copy)]
pub(crate) struct Arguments<'a> {
    pub(crate) planner: &'a Planner,
    /// They have no values if the statement is only described.
    pub(crate) placeholders: &'a [Parameter],
    pub(crate) time_us: i64,
}

/// The rows of a query, in the types of SQL.
#[derive(Clone, Debug)]
pub(crate) struct CypherRows {
    pub(crate) execution: Execution,
    schema: SchemaRef,
    types: Vec<ColumnType>,
    settings: Settings,
    /// The reservation for the image of a mapped graph.
    pub(crate) memory: Option<Arc<MemoryReservation>>,
}

/// Returns whether a name is that of one of the functions.
pub(crate) fn is_function(name: &str) -> bool {
    [FUNCTION, CYPHER_STATEMENT].contains(&name) || algorithm(name).is_some()
}

/// Returns the procedure for a function such as `graph_pagerank`.
fn algorithm(function: &str) -> Option<Procedure> {
    let name = function.strip_prefix("graph_")?;
    Procedure::algorithms().find(|it| it.name.strip_prefix("graph.") == Some(name))
}

/// Returns the arguments of the statement `CYPHER`, if a statement is one.
pub(crate) fn statement_arguments(sql: &Sql) -> Option<&[FunctionArg]> {
    let Sql::Query(query) = sql else { return None };
    match &query.body.as_select()?.from.first()?.relation {
        TableFactor::Table { name, args: Some(arguments), .. }
            if last_name(name) == CYPHER_STATEMENT =>
        {
            Some(&arguments.args)
        }
        _ => None,
    }
}

/// Returns the graph and the query of the statement `CYPHER`, if it is valid.
pub(crate) fn query_in(sql: &Sql) -> Option<(String, Query)> {
    let [graph, text, ..] = statement_arguments(sql)? else { return None };
    Some((graph_name(graph)?, Query::parse(&string(text)?).ok()?))
}

/// Returns the result of [`query_in`], if the query changes something.
pub(crate) fn change_in(sql: &Sql) -> Option<(String, Query)> {
    query_in(sql).filter(|it| it.1.is_write())
}

fn graph_name(argument: &FunctionArg) -> Option<String> {
    let FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Identifier(graph))) = argument else {
        return None;
    };
    Some(name(graph))
}

fn string(argument: &FunctionArg) -> Option<String> {
    let FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Value(text))) = argument else {
        return None;
    };
    text.value.clone().into_string()
}

impl CypherCall {
    /// Returns the call that a table name encodes.
    pub(crate) fn of(reference: &TableReference) -> Option<Self> {
        serde_json::from_str(&Call::of(reference).filter(|it| it.function == FUNCTION)?.query).ok()
    }

    /// Parses the query, and returns it with its [environment](Self::environment).
    pub(crate) fn prepare(&self, start_us: i64) -> Result<(Query, Environment)> {
        Ok((Query::parse(&self.query).map_err(failure)?, self.environment(start_us)?))
    }

    /// Returns the parameters, the time of the transaction and a seed.
    pub(crate) fn environment(&self, start_us: i64) -> Result<Environment> {
        let parameters = match Value::from_json(&self.parameters).map_err(failure)? {
            Value::Map(entries) => Properties::clone(&entries),
            _ => Properties::new(),
        };
        let (time_ns, seed) = (start_us.saturating_mul(1000), getrandom::u64().map_err(storage)?);
        Ok(Environment { parameters, time_ns, seed, ..Environment::default() })
    }

    /// Returns the result columns of a plan, with their types.
    pub(crate) fn columns(
        &self,
        plan: &Plan,
        settings: Settings,
    ) -> Result<(SchemaRef, Vec<ColumnType>)> {
        let (mut fields, mut types) = (Vec::new(), Vec::new());
        for (index, field) in plan.schema().fields().iter().enumerate() {
            let declared = self.types.get(index).copied().flatten();
            types.push(declared.map_or_else(|| ColumnType::of(&result_type(field)), Ok)?);
            fields.push(types[index].sql_type().field(field.name()));
        }
        Ok((Arc::new(settings.schema(fields)), types))
    }

    pub(crate) fn rows(&self, execution: Execution, settings: Settings) -> Result<CypherRows> {
        let (schema, types) = self.columns(execution.plan(), settings)?;
        Ok(CypherRows { execution, schema, types, settings, memory: None })
    }
}

impl Arguments<'_> {
    /// Replaces each call in a statement with the name that encodes it.
    pub(crate) fn name_calls(self, statement: &mut Statement) -> Result<()> {
        struct NameCalls<'a> {
            arguments: Arguments<'a>,
            /// Whether the statement outlasts the evaluation of the arguments.
            is_stored: bool,
        }
        impl VisitorMut for NameCalls<'_> {
            type Break = Failure;

            fn pre_visit_statement(&mut self, sql: &mut Sql) -> ControlFlow<Failure> {
                self.is_stored |= matches!(sql, Sql::CreateView(_) | Sql::Prepare { .. });
                ControlFlow::Continue(())
            }

            fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<Failure> {
                let TableFactor::Table { name, alias, args, .. } = factor else {
                    return ControlFlow::Continue(());
                };
                let Some(list) = args.take_if(|_| is_function(&last_name(name))) else {
                    return ControlFlow::Continue(());
                };
                let is_computed = |it: &FunctionArg| matches!(it, FunctionArg::Named { arg: FunctionArgExpr::Expr(it), .. } if dialect::literal(it).is_none());
                if self.is_stored && list.args.iter().any(is_computed) {
                    return ControlFlow::Break(unsupported(
                        "a Cypher parameter that is not a literal in a view or PREPARE",
                    ));
                }
                self.arguments
                    .name_call(name, alias, &list.args)
                    .map_or_else(ControlFlow::Break, ControlFlow::Continue)
            }
        }
        try_visit(statement, &mut NameCalls { arguments: self, is_stored: false })
    }

    fn name_call(
        self,
        name: &mut ObjectName,
        alias: &mut Option<TableAlias>,
        arguments: &[FunctionArg],
    ) -> Result<()> {
        let function = last_name(name);
        let mut call = self.evaluate(&function, arguments)?;
        let default = Ident::new(function.trim_start_matches('$'));
        let alias = alias.get_or_insert(TableAlias {
            explicit: true,
            name: default,
            columns: Vec::new(),
            at: None,
        });
        for column in &mut alias.columns {
            call.types
                .push(column.data_type.take().map(|it| ColumnType::from_sql(&it)).transpose()?);
        }
        let query = serde_json::to_string(&call).expect("it has no maps");
        *name =
            Call { function: FUNCTION.to_owned(), object: call.graph, query }.table_name().into();
        Ok(())
    }

    /// Evaluates the arguments of a function. Those of an algorithm become the options of its procedure.
    pub(crate) fn evaluate(self, function: &str, arguments: &[FunctionArg]) -> Result<CypherCall> {
        let procedure = algorithm(function);
        let usage = || {
            let query = if procedure.is_some() { "" } else { ", 'query'" };
            let call =
                format!("{}(graph{query} [, name => value]…)", function.trim_start_matches('$'));
            fail("42883", format!("the function has the form {call}"))
        };
        let (graph, mut rest) =
            (arguments.first().and_then(graph_name).ok_or_else(usage)?, arguments.iter().skip(1));
        let query = match &procedure {
            Some(Procedure { name, outputs, .. }) => {
                let columns = outputs.iter().map(|it| &*it.0).collect::<Vec<_>>().join(", ");
                format!("CALL {name}($options) YIELD {columns} RETURN id(node) AS id, {columns}")
            }
            None => rest.next().and_then(|it| self.text(it)).ok_or_else(usage)?,
        };
        let mut parameters = Properties::new();
        for argument in rest {
            let FunctionArg::Named { name, arg: FunctionArgExpr::Expr(expr), .. } = argument else {
                return Err(usage());
            };
            parameters.insert(name.value.as_str().into(), self.value(expr)?);
        }
        if procedure.is_some() {
            parameters = [("options".into(), Value::map(parameters).map_err(failure)?)].into();
        }
        Ok(CypherCall {
            graph,
            query,
            parameters: Value::format_properties(&parameters),
            types: Vec::new(),
        })
    }

    /// Returns a string literal, or the value of a parameter.
    fn text(self, argument: &FunctionArg) -> Option<String> {
        let FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) = argument else { return None };
        string(argument).or_else(|| {
            Some(
                self.placeholders
                    .get(dialect::parameter(expr)?)?
                    .value
                    .as_ref()?
                    .try_as_str()??
                    .to_owned(),
            )
        })
    }

    fn value(self, expr: &Expr) -> Result<Value> {
        let is_open = |it: &Expr| {
            dialect::parameter(it)
                .is_some_and(|it| self.placeholders.get(it).is_none_or(|it| it.value.is_none()))
        };
        if dialect::contains(expr, is_open) {
            return Ok(Value::Null);
        }
        let parameters = self.placeholders;
        let planned = Scope { planner: self.planner, tables: &[], parameters }
            .value(expr, ColumnType::Text)?;
        let inputs = Inputs { rows: [&[Bytes::empty()], &[]], parameters, time_us: self.time_us };
        let sql_type =
            if planned.sql_type == Type::Unknown { &Type::Text } else { &planned.sql_type };
        Ok(from_sql(sql_type, &planned.evaluate(inputs)?, &self.planner.environment)?
            .0
            .swap_remove(0))
    }
}

impl CypherRows {
    pub(crate) fn start(
        &self,
        context: Arc<TaskContext>,
    ) -> BoxStream<'static, Result<RecordBatch>> {
        let this = self.clone();
        let execution = self.execution.clone();
        let batches = stream::once(async move { execution.start(context).await }).try_flatten();
        batches.map(move |batch| this.convert(&batch.map_err(stream_failure)?)).boxed()
    }

    fn convert(&self, batch: &RecordBatch) -> Result<RecordBatch> {
        if self.types.is_empty() {
            return Ok(RecordBatch::new_empty(Arc::clone(&self.schema)));
        }
        let columns = batch
            .columns()
            .iter()
            .zip(&self.types)
            .map(|(it, target)| to_sql(it, *target, &self.settings));
        RecordBatch::try_new(Arc::clone(&self.schema), columns.collect::<Result<_>>()?)
            .map_err(arrow)
    }
}

impl PartitionStream for CypherRows {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, context: Arc<TaskContext>) -> SendableRecordBatchStream {
        Box::pin(RecordBatchStreamAdapter::new(
            Arc::clone(&self.schema),
            self.start(context).map_err(external),
        ))
    }
}
