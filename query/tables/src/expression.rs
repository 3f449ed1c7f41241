//! Expressions over encoded rows. The engine plans them, so they mean the same as in a query, but they run without a plan.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, AsArray as _, BooleanArray, RecordBatch, RecordBatchOptions,
};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, SchemaRef};
use datafusion::common::tree_node::TreeNode as _;
use datafusion::common::{DFSchema, ScalarValue, TableReference};
use datafusion::execution::SessionState;
use datafusion::logical_expr::expr_rewriter::unnormalize_col;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::{
    EmptyRelation, Expr as Logical, LogicalPlan, Projection, Volatility,
};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::sql::sqlparser::ast::{Expr, ExprWithAlias, Value};
use pyralog_engine::ExpandRowComparisons;
use pyralog_engine::session::Session;
use pyralog_engine::settings::Settings;
use pyralog_engine::walk::{visit_expressions_mut, walk_mut};

use crate::catalog::Table;
use crate::cell::Bytes;
use crate::column_type::ColumnType;
use crate::dialect::{self, adapt_expression, has_subquery, literal, parameter, quoted};
use crate::error::{Result, arrow, fail, unsupported};
use crate::{rows, typing};

/// The name of the input that holds the time of the transaction.
const NOW: &str = "$now";

/// The engine's planner for one time zone.
pub(crate) struct Planner {
    pub(crate) state: SessionState,
    pub(crate) time_zone: Arc<str>,
}

/// The names that an expression can use.
#[derive(Clone, Copy)]
pub(crate) struct Scope<'a> {
    pub(crate) planner: &'a Planner,
    /// The tables with their aliases. [`Inputs::rows`] has their rows in the same order.
    pub(crate) tables: &'a [(&'a str, &'a Table)],
    pub(crate) parameters: &'a [DataType],
}

/// The values on which an expression is evaluated.
#[derive(Clone, Copy)]
pub(crate) struct Inputs<'a> {
    /// The rows of each table of the scope. The length of the first is that of the result.
    pub(crate) rows: [&'a [Bytes]; 2],
    pub(crate) parameters: &'a [ScalarValue],
    pub(crate) time_us: i64,
}

/// A planned expression.
#[derive(Clone, Debug)]
pub(crate) struct Expression {
    inputs: Vec<Input>,
    /// The computation and the schema of its inputs, or `None` if the result is the only input.
    computation: Option<(Arc<dyn PhysicalExpr>, SchemaRef)>,
    /// The form in which the optimizer passes this expression to a scan.
    pub(crate) logical: Option<Logical>,
    pub(crate) field: FieldRef,
}

#[derive(Clone, Debug)]
enum Input {
    Cell { table: usize, slot: usize, data_type: DataType },
    Parameter(usize),
    Constant(ScalarValue),
    Now(Arc<str>),
}

impl Planner {
    pub(crate) fn new(settings: Settings, time_zone: &Arc<str>) -> Result<Self> {
        // Its expressions are kept for later statements, so they have no deadline.
        let mut session = Session::new(Settings { threads: 1, time: None, ..settings })?;
        session.set_time_zone(time_zone)?;
        dialect::install(&session)?;
        Ok(Self {
            state: crate::json::extend(session.context().state()),
            time_zone: Arc::clone(time_zone),
        })
    }
}

impl Scope<'_> {
    /// Plans an expression whose result is assigned to a column or compared with one.
    pub(crate) fn value(self, expr: &Expr) -> Result<Expression> {
        let input = match (literal(expr), parameter(expr)) {
            (Some(value), _) => (value.data_type(), Input::Constant(value)),
            (_, Some(number)) if number < self.parameters.len() => {
                (self.parameters[number].clone(), Input::Parameter(number))
            }
            _ => return self.plan(expr),
        };
        Ok(Expression::input(input.1, Field::new("", input.0, true)))
    }

    /// Returns the expression that reads a column of the first table.
    pub(crate) fn column(self, slot: usize) -> Expression {
        let field = self.tables[0].1.field(slot, &self.planner.time_zone);
        Expression::input(
            Input::Cell { table: 0, slot, data_type: field.data_type().clone() },
            field,
        )
    }

    /// Returns the slot of the first table that an expression names.
    pub(crate) fn slot(self, expr: &Expr) -> Option<usize> {
        let (alias, table) = self.tables.first()?;
        match expr {
            Expr::Nested(inner) => self.slot(inner),
            Expr::Identifier(column) => table.find_slot(&dialect::name(column)),
            Expr::CompoundIdentifier(names) => match &names[..] {
                [qualifier, column] if dialect::name(qualifier) == *alias => {
                    table.find_slot(&dialect::name(column))
                }
                _ => None,
            },
            _ => None,
        }
    }

    pub(crate) fn condition(self, expr: &Expr) -> Result<Expression> {
        let condition = self.plan(expr)?;
        match condition.field.data_type() {
            DataType::Boolean | DataType::Null => Ok(condition),
            _ => Err(fail("42804", format!("{expr} is not a condition"))),
        }
    }

    pub(crate) fn plan(self, expr: &Expr) -> Result<Expression> {
        if has_subquery(expr) {
            return Err(unsupported(format!("the subquery in {expr}")));
        }
        let is_named = |it: &Expr| {
            matches!(it, Expr::Value(value) if matches!(value.value, Value::Placeholder(_)))
                && parameter(it).is_none()
        };
        if dialect::contains(expr, is_named) {
            return Err(fail(
                "42601",
                format!("{expr} has a placeholder that is not of the form $1"),
            ));
        }
        let (state, (schema, inputs)) = (&self.planner.state, self.schema()?);
        let logical = state.create_logical_expr_from_sql_expr(
            ExprWithAlias {
                expr: resolve(expr, self.tables, &self.planner.time_zone),
                alias: None,
            },
            &schema,
        )?;
        let logical =
            self.analyze(logical, &schema).map_err(|failure| match failure.sqlstate() {
                Some("42803") => {
                    fail("42803", format!("{expr} cannot be evaluated for a single row"))
                }
                _ => failure,
            })?;
        let mut used: Vec<_> = logical
            .column_refs()
            .into_iter()
            .map(|it| schema.index_of_column(it))
            .collect::<datafusion::common::Result<_>>()?;
        used.sort_unstable();
        let fields = used.iter().map(|index| schema.qualified_field(*index));
        let fields =
            fields.map(|(qualifier, field)| (qualifier.cloned(), Arc::clone(field))).collect();
        let schema = DFSchema::new_with_metadata(fields, std::collections::HashMap::new())?;
        let physical = state.create_physical_expr(
            pyralog_engine::guard_operands(logical.clone(), &schema)?,
            &schema,
        )?;
        Ok(Expression {
            inputs: used.into_iter().map(|index| inputs[index].clone()).collect(),
            field: physical.return_field(schema.as_arrow())?,
            computation: Some((physical, Arc::clone(schema.inner()))),
            logical: Some(unnormalize_col(logical)),
        })
    }

    /// Returns a column for each possible input.
    fn schema(self) -> Result<(Arc<DFSchema>, Vec<Input>)> {
        let (zone, mut fields, mut inputs) = (&self.planner.time_zone, Vec::new(), Vec::new());
        for (table, (alias, definition)) in self.tables.iter().enumerate() {
            for (slot, _) in definition.visible() {
                let field = definition.field(slot, zone);
                inputs.push(Input::Cell { table, slot, data_type: field.data_type().clone() });
                fields.push((Some(TableReference::bare(*alias)), Arc::new(field)));
            }
        }
        for (number, data_type) in self.parameters.iter().enumerate() {
            inputs.push(Input::Parameter(number));
            fields.push((
                None,
                Arc::new(Field::new(format!("${}", number + 1), data_type.clone(), true)),
            ));
        }
        inputs.push(Input::Now(Arc::clone(zone)));
        fields.push((None, Arc::new(Field::new(NOW, ColumnType::TimestampTz.arrow(zone), true))));
        Ok((
            Arc::new(DFSchema::new_with_metadata(fields, std::collections::HashMap::new())?),
            inputs,
        ))
    }

    /// Applies the engine's analyzer rules, and simplifies the result.
    fn analyze(self, logical: Logical, schema: &Arc<DFSchema>) -> Result<Logical> {
        let state = &self.planner.state;
        let needs_query = |it: &Logical| match it {
            Logical::ScalarFunction(call) => call.func.signature().volatility == Volatility::Stable,
            _ => matches!(
                it,
                Logical::AggregateFunction(_) | Logical::WindowFunction(_) | Logical::Unnest(_)
            ),
        };
        if logical.exists(|it| Ok(needs_query(it)))? {
            return Err(fail("42803", ""));
        }
        let input = LogicalPlan::EmptyRelation(EmptyRelation {
            produce_one_row: true,
            schema: Arc::clone(schema),
        });
        let plan = LogicalPlan::Projection(Projection::try_new(vec![logical], Arc::new(input))?);
        let plan = state.analyzer().execute_and_check(plan, state.config_options(), |_, _| {})?;
        let (LogicalPlan::Projection(projection), [LogicalPlan::EmptyRelation(_)]) =
            (&plan, &plan.inputs()[..])
        else {
            return Err(fail("42803", ""));
        };
        let context = SimplifyContext::builder().with_schema(Arc::clone(schema));
        let simplifier = ExprSimplifier::new(
            context.with_config_options(Arc::clone(state.config_options())).build(),
        );
        let analyzed = projection.expr[0].clone().unalias_nested().data;
        Ok(pyralog_engine::limit_folding(|| simplifier.simplify(analyzed))?)
    }
}

/// Normalizes the names of an expression, and replaces its parameters and the current time with inputs.
fn resolve(expr: &Expr, tables: &[(&str, &Table)], time_zone: &Arc<str>) -> Expr {
    let mut expr = crate::json::syntax::adapted(expr);
    let flow = visit_expressions_mut(&mut expr, |expr| {
        adapt_expression(expr);
        match expr {
            Expr::Identifier(column) => *column = quoted(&dialect::name(column)),
            Expr::CompoundIdentifier(names) => {
                // The names of nested fields keep their case.
                let has_table = tables.iter().any(|it| it.0 == dialect::name(&names[0]));
                for part in names.iter_mut().take(1 + usize::from(has_table)) {
                    *part = quoted(&dialect::name(part));
                }
            }
            _ if parameter(expr).is_some() => *expr = Expr::Identifier(quoted(&expr.to_string())),
            _ => {}
        }
        ControlFlow::<()>::Continue(())
    });
    let flows = [
        flow,
        walk_mut(&mut expr, &mut ExpandRowComparisons::ByValue),
        walk_mut(&mut expr, &mut typing::mark(time_zone, &[], Expr::Identifier(quoted(NOW)))),
    ];
    debug_assert!(flows.iter().all(ControlFlow::is_continue));
    expr
}

impl Expression {
    fn input(input: Input, field: Field) -> Self {
        Self { inputs: vec![input], computation: None, logical: None, field: Arc::new(field) }
    }

    /// Returns the slots that the expression reads.
    pub(crate) fn slots(&self) -> impl Iterator<Item = usize> {
        self.inputs.iter().filter_map(|input| {
            if let Input::Cell { slot, .. } = input { Some(*slot) } else { None }
        })
    }

    /// Returns whether the result depends on anything but the row and the parameters.
    pub(crate) fn is_volatile(&self) -> bool {
        self.inputs.iter().any(|it| matches!(it, Input::Now(_)))
            || self.logical.as_ref().is_some_and(Logical::is_volatile)
    }

    /// Returns the number of the parameter that the expression is.
    pub(crate) fn parameter(&self) -> Option<usize> {
        match (&self.computation, &self.inputs[..]) {
            (None, [Input::Parameter(number)]) => Some(*number),
            _ => None,
        }
    }

    pub(crate) fn evaluate(&self, values: Inputs<'_>) -> Result<ArrayRef> {
        let count = values.rows[0].len();
        let columns = self.inputs.iter().map(|input| match input {
            Input::Cell { table, slot, data_type } => rows::decode_cells(
                values.rows[*table].iter().map(|row| crate::cell::cell(row, *slot)),
                data_type,
            ),
            Input::Parameter(number) => Ok(values.parameters[*number].to_array_of_size(count)?),
            Input::Constant(value) => Ok(value.to_array_of_size(count)?),
            Input::Now(zone) => {
                Ok(ScalarValue::TimestampMicrosecond(Some(values.time_us), Some(Arc::clone(zone)))
                    .to_array_of_size(count)?)
            }
        });
        let mut columns = columns.collect::<Result<Vec<_>>>()?;
        let Some((physical, schema)) = &self.computation else { return Ok(columns.swap_remove(0)) };
        let options = RecordBatchOptions::new().with_row_count(Some(count));
        let batch = RecordBatch::try_new_with_options(Arc::clone(schema), columns, &options)
            .map_err(arrow)?;
        Ok(physical.evaluate(&batch)?.into_array(count)?)
    }

    /// Evaluates a condition.
    pub(crate) fn test(&self, values: Inputs<'_>) -> Result<BooleanArray> {
        Ok(cast(&self.evaluate(values)?, &DataType::Boolean).map_err(arrow)?.as_boolean().clone())
    }
}

impl<'a> Inputs<'a> {
    /// Returns the inputs for these rows of the first table.
    pub(crate) fn on(self, rows: &'a [Bytes]) -> Self {
        Self { rows: [rows, &[]], ..self }
    }
}
