//! Corrects `EXCEPT ALL`, `INTERSECT ALL`, `NATURAL JOIN`, the names in a `UNION`, and the `UNION` of a recursive query.
//!
//! These operations are recognized in the output of the SQL planner, not by an analyzer rule. The analyzer also runs on
//! optimized plans, in which the same nodes can have another meaning.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, make_comparator};
use datafusion::arrow::compute::{self, SortOptions};
use datafusion::arrow::datatypes::DataType;
use datafusion::arrow::util::display::array_value_to_string;
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::common::{
    Column, JoinConstraint, JoinType, NullEquality, Result, exec_err, plan_err,
};
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::{
    Distinct, Expr, ExprFunctionExt as _, ExprSchemable as _, Join, LogicalPlan,
    LogicalPlanBuilder, Projection, RecursiveQuery, Signature, Union, Volatility, lit,
};
use datafusion::sql::sqlparser::ast::{
    self, LimitClause, Offset, OffsetRows, Query, SetExpr, SetOperator, Value, VisitorMut,
};

use super::classes::is_work_table;
use super::final_types::check_dates;
use super::overflow::lossless_with_hint;
use super::selects::query_of;
use super::with::reads;
use crate::function::scalar_function;
use crate::schema::SYSTEM;

/// The value on both sides of an extra equality that marks a join for [`number_duplicates`].
const DUPLICATE_NUMBER: &str = "__duplicate_number";

const RECURSIVE_TYPES_HINT: &str = "the first SELECT of a recursive query determines the column types; cast its value to a wider type";

/// Adds `OFFSET 0` to the recursive term of a recursive query. The planner then puts its implicit casts in a separate
/// projection, where they cannot be confused with explicit ones. The optimizer removes the offset.
///
/// A query in `WITH RECURSIVE` that does not read itself gets parentheses instead, so its `UNION` is typed like any other.
pub(crate) struct SeparateImplicitCasts;

impl VisitorMut for SeparateImplicitCasts {
    type Break = ();

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        let recursive = query.with.iter_mut().filter(|with| with.recursive);
        for table in recursive.flat_map(|with| &mut with.cte_tables) {
            if matches!(*table.query.body, SetExpr::SetOperation { .. })
                && reads(&*table.query, &table.alias.name) == 0
            {
                *table.query.body = SetExpr::Query(Box::new(query_of(table.query.body.clone())));
            }
            let SetExpr::SetOperation { op: SetOperator::Union, right, .. } =
                &mut *table.query.body
            else {
                continue;
            };
            let value = ast::Expr::value(Value::Number("0".to_owned(), false));
            let offset = Some(Offset { value, rows: OffsetRows::None });
            let limit = LimitClause::LimitOffset { limit: None, offset, limit_by: Vec::new() };
            let term = Query { limit_clause: Some(limit), ..query_of(right.clone()) };
            **right = SetExpr::Query(Box::new(term));
        }
        ControlFlow::Continue(())
    }
}

/// Corrects the plan of a statement that [`SeparateImplicitCasts`] has visited.
pub(crate) fn correct_set_operations(plan: LogicalPlan) -> Result<LogicalPlan> {
    let corrected = plan.transform_up_with_subqueries(|node| {
        node.apply_subqueries(reject_work_table)?;
        match node {
            LogicalPlan::Join(mut join) if counts_duplicates(&join) => {
                join.on.push((lit(DUPLICATE_NUMBER), lit(DUPLICATE_NUMBER)));
                Ok(Transformed::yes(LogicalPlan::Join(join)))
            }
            // A natural join of logs would compare the records' offsets and times, and their keys, which are often null.
            LogicalPlan::Join(mut join) if is_natural_join_of_logs(&join) => {
                join.on.retain(|(left, _)| !is_built_in(left));
                Ok(Transformed::yes(LogicalPlan::Join(join)))
            }
            LogicalPlan::Union(union) => name_first_input(union).map(Transformed::yes),
            LogicalPlan::RecursiveQuery(query) => check_casts(query).map(Transformed::yes),
            node => Ok(Transformed::no(node)),
        }
    });
    Ok(corrected?.data)
}

/// Gives the first input of a union the names of the result, in which equal names are numbered. Execution takes them from that input.
fn name_first_input(mut union: Union) -> Result<LogicalPlan> {
    let first = Arc::clone(&union.inputs[0]);
    let pairs = first.schema().columns().into_iter().zip(union.schema.fields());
    let outputs = pairs.map(|(column, field)| {
        let is_named = column.name == *field.name();
        if is_named { column.into() } else { Expr::Column(column).alias(field.name()) }
    });
    let outputs: Vec<_> = outputs.collect();
    // Coercion names the items of a projection.
    if !matches!(*first, LogicalPlan::Projection(_))
        && outputs.iter().any(|it| it.try_as_col().is_none())
    {
        union.inputs[0] = Arc::new(LogicalPlan::Projection(Projection::try_new(outputs, first)?));
    }
    Ok(LogicalPlan::Union(union))
}

/// Rejects a reference to a recursive query that is outside a subquery, as `PostgreSQL` does.
fn reject_work_table(subquery: &LogicalPlan) -> Result<TreeNodeRecursion> {
    subquery.apply(|node| match node {
        LogicalPlan::RecursiveQuery(_) => Ok(TreeNodeRecursion::Jump),
        LogicalPlan::TableScan(it) if is_work_table(it) => plan_err!(
            "a subquery cannot refer to the recursive query `{0}` that contains it\njoin `{0}` in the FROM clause instead",
            it.table_name
        ),
        _ => Ok(TreeNodeRecursion::Continue),
    })?;
    Ok(TreeNodeRecursion::Continue)
}

fn is_built_in(key: &Expr) -> bool {
    key.try_as_col().is_some_and(|it| SYSTEM.contains(&it.name.as_str()))
}

/// Returns whether a join that still has `USING`, as a pipe operator can, shares all built-in columns.
fn is_natural_join_of_logs(join: &Join) -> bool {
    let names = join.on.iter().filter_map(|it| Some(&*it.0.try_as_col()?.name));
    join.join_constraint == JoinConstraint::Using && has_built_in_columns(names)
}

/// Returns whether these are the names of all built-in columns, or more. `SELECT *` may have omitted `value`.
pub(super) fn has_built_in_columns<'a>(names: impl Iterator<Item = &'a str>) -> bool {
    names.filter(|it| SYSTEM.contains(it)).count() + 1 >= SYSTEM.len()
}

/// Returns whether a join is an `EXCEPT ALL` or `INTERSECT ALL` whose left input can have duplicates.
fn counts_duplicates(join: &Join) -> bool {
    is_set_operation(join) && !matches!(*join.left, LogicalPlan::Distinct(Distinct::All(_)))
}

/// Returns whether a join that has not been optimized is an `EXCEPT` or `INTERSECT`.
pub(super) fn is_set_operation(join: &Join) -> bool {
    matches!(join.join_type, JoinType::LeftSemi | JoinType::LeftAnti)
        && join.null_equality == NullEquality::NullEqualsNull
}

/// Returns the plan of an input of `EXCEPT` or `INTERSECT` without the nodes that the planner has put above it.
pub(super) fn select_list(input: &LogicalPlan) -> &LogicalPlan {
    match input {
        LogicalPlan::Distinct(Distinct::All(input)) => select_list(input),
        LogicalPlan::SubqueryAlias(it) => select_list(&it.input),
        _ => input,
    }
}

/// Numbers the duplicates of each row on both sides of a marked join and joins on that number too, so that a row matches
/// at most one row. Rows are duplicates if their join keys are equal after all conversions, as the mixed 9 and 9.0 are.
pub(super) fn number_duplicates(node: LogicalPlan) -> Result<LogicalPlan> {
    let LogicalPlan::Join(mut join) = node else { return Ok(node) };
    if join.on.pop_if(|(marker, _)| *marker == lit(DUPLICATE_NUMBER)).is_none() {
        return Ok(LogicalPlan::Join(join));
    }
    let number = |input: &mut Arc<LogicalPlan>, keys, name: &str| -> Result<Expr> {
        let number = row_number().partition_by(keys).build()?.alias(name);
        *input = Arc::new(LogicalPlanBuilder::from(Arc::clone(input)).window([number])?.build()?);
        Ok(Column::from_name(name).into())
    };
    let columns = join.schema.columns().into_iter().map(Expr::Column).collect();
    let (left, right) = join.on.iter().cloned().unzip();
    let left = number(&mut join.left, left, "__left_row")?;
    join.on.push((left, number(&mut join.right, right, "__right_row")?));
    let join = LogicalPlan::Join(join).recompute_schema()?;
    Projection::try_new(columns, Arc::new(join)).map(LogicalPlan::Projection)
}

/// Makes the implicit casts of a recursive term fail if they change a value, which could keep the query from ending.
fn check_casts(mut query: RecursiveQuery) -> Result<LogicalPlan> {
    if let LogicalPlan::Projection(casts) = &*query.recursive_term {
        let mut columns = casts.expr.clone();
        for column in &mut columns {
            let Expr::Alias(alias) = column else { continue };
            let Expr::Cast(cast) = &mut *alias.expr else { continue };
            let from = cast.expr.get_type(casts.input.schema())?;
            let to = cast.field.data_type().clone();
            check_dates(&[from.clone(), to.clone()])?;
            super::casts::check_fields(&from, &to)?;
            if to.is_numeric() {
                let arguments = vec![Expr::Cast(cast.clone()), (*cast.expr).clone()];
                *alias.expr = lossless_with_hint(RECURSIVE_TYPES_HINT).call(arguments);
            } else if can_truncate(&from, &to) {
                *cast.expr = fitting(std::mem::take(&mut *cast.expr), to);
            }
        }
        let checked = Projection::try_new(columns, Arc::clone(&casts.input))?;
        query.recursive_term = Arc::new(LogicalPlan::Projection(checked));
    }
    LogicalPlan::RecursiveQuery(query).recompute_schema()
}

/// Returns whether a cast can drop a part of a value without an error.
fn can_truncate(from: &DataType, to: &DataType) -> bool {
    use DataType::{Boolean, Date32, Decimal128, List, Struct, Timestamp};
    match (from, to) {
        (List(from), List(to)) => can_truncate(from.data_type(), to.data_type()),
        (Struct(from), Struct(to)) => from.iter().any(|field| {
            to.find(field.name())
                .is_some_and(|it| can_truncate(field.data_type(), it.1.data_type()))
        }),
        (Timestamp(..), Date32) => true,
        (Decimal128(_, from), Decimal128(_, to)) => from > to,
        (_, Boolean) => from.is_numeric(),
        _ if from.is_floating() => to.is_integer() || to.is_decimal(),
        _ => from.is_decimal() && to.is_integer(),
    }
}

/// Returns an expression with the same value, which fails if a cast to `to` and back would change that value.
fn fitting(value: Expr, to: DataType) -> Expr {
    let name = format!("fitting_{to}");
    let check = move |arguments: &[ArrayRef]| {
        let values = &arguments[0];
        let order = compute::cast(values, &to)
            .and_then(|it| compute::cast(&it, values.data_type()))
            .and_then(|it| make_comparator(&it, values, SortOptions::default()));
        let is_changed = |row: &usize| !order.as_ref().is_ok_and(|it| it(*row, *row).is_eq());
        let Some(row) = (0..values.len()).find(is_changed) else { return Ok(Arc::clone(values)) };
        let value = array_value_to_string(values, row)?;
        exec_err!(
            "the value {value} does not fit a column of the type {to}\n{RECURSIVE_TYPES_HINT}"
        )
    };
    scalar_function(&name, Signature::any(1, Volatility::Immutable), None, check).call(vec![value])
}
