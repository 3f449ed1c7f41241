//! Expressions over encoded rows. The binder gives them the same meaning as in a query, but they run without a plan.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, AsArray as _, BooleanArray, RecordBatch, RecordBatchOptions,
};
use datafusion::arrow::datatypes::{Field, SchemaRef};
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{Column, DFSchema, ScalarValue, TableReference};
use datafusion::execution::SessionState;
use datafusion::logical_expr::Expr as Logical;
use datafusion::logical_expr::expr_rewriter::unnormalize_col;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::sql::sqlparser::ast::{Expr, ObjectName, Value};
use pyralog_engine::session::Session;
use pyralog_engine::settings::Settings;
use pyralog_sql::functions::{Declaration, Functions};
use pyralog_sql::walk::visit_expressions_mut;
use pyralog_sql::{Binder, Catalog, NOW, Options, Parameter, Relation, Typed};
use pyralog_values::cast::{self, Context};
use pyralog_values::{Environment, Type};

use crate::catalog::Table;
use crate::cell::{Bytes, cell};
use crate::column_type::ColumnType;
use crate::dialect::{self, has_subquery, literal, parameter};
use crate::error::{Result, arrow, fail, unsupported};
use crate::rows;

/// The settings and the functions of the expressions in one time zone.
pub(crate) struct Planner {
    pub(crate) state: SessionState,
    /// It has no time, because the expressions are kept for later statements.
    pub(crate) environment: Environment,
    functions: Functions,
}

/// The names that an expression can use.
#[derive(Clone, Copy)]
pub(crate) struct Scope<'a> {
    pub(crate) planner: &'a Planner,
    /// The tables with their aliases. [`Inputs::rows`] has their rows in the same order.
    pub(crate) tables: &'a [(&'a str, &'a Table)],
    /// Parameters with a value become constants.
    pub(crate) parameters: &'a [Parameter],
}

/// The values on which an expression is evaluated.
#[derive(Clone, Copy)]
pub(crate) struct Inputs<'a> {
    /// The rows of each table of the scope. The length of the first is that of the result.
    pub(crate) rows: [&'a [Bytes]; 2],
    pub(crate) parameters: &'a [Parameter],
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
    pub(crate) sql_type: Type,
    /// The zero-based number and the inferred type of each parameter.
    pub(crate) parameters: Vec<(usize, Type)>,
    environment: Environment,
}

#[derive(Clone, Debug)]
enum Input {
    Cell {
        table: usize,
        slot: usize,
        column_type: ColumnType,
    },
    /// A parameter, and the type as which it is read if it has none.
    Parameter(usize, Type),
    Constant(ScalarValue),
    Now,
}

impl Planner {
    pub(crate) fn new(settings: Settings, environment: Environment) -> Result<Self> {
        // Its expressions are kept for later statements, so they have no deadline.
        let session = Session::new(Settings { threads: 1, time: None, ..settings })?;
        Ok(Self {
            state: session.context().state(),
            environment: Environment { now_us: None, ..environment },
            functions: crate::functions::of_session(&session),
        })
    }
}

impl Catalog for Planner {
    fn relation(&self, _: &ObjectName) -> pyralog_values::Result<Option<Relation>> {
        Ok(None)
    }

    fn functions(&self, name: &str) -> Vec<Arc<Declaration>> {
        [self.functions.named(name), pyralog_engine::functions().named(name)].concat()
    }
}

impl<'a> Scope<'a> {
    /// Plans an expression whose result is assigned to a column or compared with one. A string literal keeps its unknown type.
    pub(crate) fn value(self, expr: &Expr, column_type: ColumnType) -> Result<Expression> {
        let general = column_type.sql_type().general();
        if let Some(Parameter { sql_type, value: Some(value) }) = literal(expr) {
            return Ok(self.input(Input::Constant(value), sql_type));
        }
        if let Some((number, Parameter { sql_type, .. })) =
            parameter(expr).and_then(|it| Some((it, self.parameters.get(it)?)))
        {
            let parameters =
                vec![(number, if *sql_type == Type::Unknown { general } else { sql_type.clone() })];
            return Ok(Expression {
                parameters,
                ..self.input(Input::Parameter(number, sql_type.clone()), sql_type.clone())
            });
        }
        self.bind(expr, |binder, expr| match binder.expression(expr)? {
            typed if typed.sql_type == Type::Unknown && typed.literal().is_none() => {
                binder.convert(typed, &general.into(), Context::Implicit)
            }
            typed => Ok(typed),
        })
    }

    /// Returns the expression that reads a column of the first table.
    pub(crate) fn column(self, slot: usize) -> Expression {
        let column_type = self.tables[0].1.columns[slot].column_type;
        self.input(Input::Cell { table: 0, slot, column_type }, column_type.sql_type())
    }

    fn input(self, input: Input, sql_type: Type) -> Expression {
        let environment = self.planner.environment;
        Expression {
            inputs: vec![input],
            computation: None,
            logical: None,
            sql_type,
            parameters: Vec::new(),
            environment,
        }
    }

    /// Returns the slot of the first table that an expression names.
    pub(crate) fn slot(self, expr: &Expr) -> Option<usize> {
        let (alias, table) = self.tables.first()?;
        match expr {
            Expr::Nested(inner) => self.slot(inner),
            Expr::Identifier(column) => table.find_slot(&dialect::name(column)),
            Expr::CompoundIdentifier(names)
                if let [qualifier, column] | [_, qualifier, column] = &names[..]
                    && dialect::name(qualifier) == *alias
                    && (names.len() == 2 || dialect::name(&names[0]) == "public") =>
            {
                table.find_slot(&dialect::name(column))
            }
            _ => None,
        }
    }

    pub(crate) fn condition(self, expr: &Expr) -> Result<Expression> {
        self.bind(expr, Binder::condition)
    }

    /// Plans an expression that has no context, so that an unknown type becomes text.
    pub(crate) fn plan(self, expr: &Expr) -> Result<Expression> {
        self.bind(expr, |binder, expr| match binder.expression(expr)? {
            typed if typed.sql_type == Type::Unknown => binder.cast(typed, &Type::Text),
            typed => Ok(typed),
        })
    }

    /// Plans an expression with an explicit cast.
    pub(crate) fn cast(self, expr: &Expr, to: &Type) -> Result<Expression> {
        self.bind(expr, |binder, expr| binder.expression(expr).and_then(|it| binder.cast(it, to)))
    }

    fn bind(
        self,
        expr: &Expr,
        bind: impl FnOnce(&mut Binder<'a>, &Expr) -> pyralog_values::Result<Typed>,
    ) -> Result<Expression> {
        if has_subquery(expr) {
            return Err(unsupported(format!("the subquery in {expr}")));
        }
        let ((expr, numbers), environment) = (self.renumbered(expr)?, self.planner.environment);
        let parameters = numbers.iter().map(|it| self.parameters[*it].clone()).collect();
        let mut binder = Binder::new(self.planner, Options { environment, parameters });
        for (alias, table) in self.tables {
            let columns = table
                .visible()
                .map(|(slot, name)| (name.to_owned(), table.columns[slot].column_type.sql_type()));
            binder.add_row(alias, &columns.collect::<Vec<_>>());
        }
        let Typed { expr, sql_type } = bind(&mut binder, &expr)?;
        let parameters: Vec<_> = numbers.into_iter().zip(binder.parameter_types()).collect();
        if let Logical::Literal(value, _) = &expr {
            let constant = self.input(Input::Constant(value.clone()), sql_type);
            return Ok(Expression { logical: Some(expr), parameters, ..constant });
        }
        let expr = expr.transform_up(|it| match it {
            Logical::Placeholder(it) => {
                Ok(Transformed::yes(Logical::Column(Column::from_name(it.id))))
            }
            other => Ok(Transformed::no(other)),
        });
        let expr = expr?.data;
        let (mut used, mut fields, mut inputs) =
            (Vec::from_iter(expr.column_refs()), Vec::new(), Vec::new());
        used.sort_unstable();
        for column in used {
            let unknown = || fail("XX000", format!("the expression has no input {column}"));
            let (input, sql_type) = self.source(column, &parameters).ok_or_else(unknown)?;
            fields.push((
                column.relation.clone(),
                Arc::new(Field::new(&column.name, sql_type.arrow(), true)),
            ));
            inputs.push(input);
        }
        let schema = DFSchema::new_with_metadata(fields, HashMap::new())?;
        let (logical, physical) = pyralog_engine::row_expression(expr, &schema)?;
        let (computation, logical) =
            (Some((physical, Arc::clone(schema.inner()))), Some(unnormalize_col(logical)));
        Ok(Expression { inputs, computation, logical, sql_type, parameters, environment })
    }

    /// Numbers the parameters of an expression from 1, and returns their own numbers. A statement can have thousands of
    /// expressions and parameters, which must not all be copied for each.
    fn renumbered(self, expr: &Expr) -> Result<(Expr, Vec<usize>)> {
        let (mut expr, mut numbers, mut known) = (expr.clone(), Vec::new(), HashMap::new());
        let flow = visit_expressions_mut(&mut expr, |expr| {
            match (parameter(expr), expr) {
                (Some(number), _) if number >= self.parameters.len() => {
                    return ControlFlow::Break(number + 1);
                }
                (Some(number), Expr::Value(value)) => {
                    let new = known.entry(number).or_insert_with(|| {
                        numbers.push(number);
                        numbers.len()
                    });
                    value.value = Value::Placeholder(format!("${new}"));
                }
                _ => {}
            }
            ControlFlow::Continue(())
        });
        flow.break_value().map_or(Ok((expr, numbers)), |it| {
            Err(fail("42P02", format!("there is no parameter ${it}")))
        })
    }

    fn source(self, column: &Column, parameters: &[(usize, Type)]) -> Option<(Input, Type)> {
        match column.relation.as_ref().map(TableReference::table) {
            Some(alias) => {
                let table = self.tables.iter().position(|it| it.0 == alias)?;
                let slot = self.tables[table].1.find_slot(&column.name)?;
                let column_type = self.tables[table].1.columns[slot].column_type;
                Some((Input::Cell { table, slot, column_type }, column_type.sql_type()))
            }
            None if column.name == NOW => Some((Input::Now, Type::TimestampTz)),
            None => {
                let position =
                    column.name.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)?;
                let (number, sql_type) = parameters.get(position)?;
                Some((Input::Parameter(*number, sql_type.clone()), sql_type.clone()))
            }
        }
    }
}

impl Expression {
    /// Returns the slots that the expression reads.
    pub(crate) fn slots(&self) -> impl Iterator<Item = usize> {
        self.inputs.iter().filter_map(|input| {
            if let Input::Cell { slot, .. } = input { Some(*slot) } else { None }
        })
    }

    /// Returns whether the result depends on anything but the row and the parameters.
    pub(crate) fn is_volatile(&self) -> bool {
        self.inputs.iter().any(|it| matches!(it, Input::Now))
            || self.logical.as_ref().is_some_and(Logical::is_volatile)
    }

    pub(crate) fn environment(&self, values: Inputs<'_>) -> Environment {
        Environment { now_us: Some(values.time_us), ..self.environment }
    }

    pub(crate) fn evaluate(&self, values: Inputs<'_>) -> Result<ArrayRef> {
        let count = values.rows[0].len();
        let columns = self.inputs.iter().map(|input| match input {
            Input::Cell { table, slot, column_type } => rows::decode_cells(
                values.rows[*table].iter().map(|row| cell(row, *slot)),
                *column_type,
            ),
            Input::Parameter(number, wanted) => {
                let Some(Parameter { sql_type, value: Some(value) }) =
                    values.parameters.get(*number)
                else {
                    return Err(fail("42P02", format!("there is no value for ${}", number + 1)));
                };
                if *sql_type != Type::Unknown || *wanted == Type::Unknown {
                    return Ok(value.to_array_of_size(count)?);
                }
                // The text must be valid even if there is no row.
                let read = cast::array(
                    &value.to_array()?,
                    sql_type,
                    &wanted.clone().into(),
                    Context::Implicit,
                    &self.environment(values),
                )?;
                Ok(if count == 1 {
                    read
                } else {
                    ScalarValue::try_from_array(&read, 0)?.to_array_of_size(count)?
                })
            }
            Input::Constant(value) => Ok(value.to_array_of_size(count)?),
            Input::Now => {
                Ok(ScalarValue::TimestampMicrosecond(Some(values.time_us), Some("UTC".into()))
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

    /// Evaluates the expression, and converts the results for a column.
    pub(crate) fn assign(
        &self,
        table: &Table,
        slot: usize,
        values: Inputs<'_>,
    ) -> Result<ArrayRef> {
        table.assign(slot, self.evaluate(values)?, &self.sql_type, &self.environment(values))
    }

    /// Evaluates a condition.
    pub(crate) fn test(&self, values: Inputs<'_>) -> Result<BooleanArray> {
        Ok(self.evaluate(values)?.as_boolean().clone())
    }
}

impl<'a> Inputs<'a> {
    /// Returns the inputs for these rows of the first table.
    pub(crate) fn on(self, rows: &'a [Bytes]) -> Self {
        Self { rows: [rows, &[]], ..self }
    }
}
