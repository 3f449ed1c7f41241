//! Traces a value through the columns of a plan to the expressions that compute it.

use std::cell::Cell;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::Column;
use datafusion::logical_expr::expr::Alias;
use datafusion::logical_expr::{Cast, Expr, ExprSchemable as _, LogicalPlan, Operator, Subquery};

use crate::limits::TRACED_COLUMNS_MAX;
use crate::rules::input_schema;

/// The functions that return one of their arguments, or its magnitude.
pub(crate) const SELECTIONS: &str =
    "abs coalesce first_value greatest lag last_value lead least max min nullif nvl";

/// Returns whether a value of a node results from an expression that passes a test, by choices and arithmetic other than division.
pub(crate) fn is_computed_from(expr: &Expr, node: &LogicalPlan, test: fn(&Expr) -> bool) -> bool {
    type_of_origin(expr, node, test).is_some()
}

/// Works like [`is_computed_from`], but returns the type of the first expression that passes.
pub(crate) fn type_of_origin(
    expr: &Expr,
    node: &LogicalPlan,
    test: fn(&Expr) -> bool,
) -> Option<DataType> {
    search(expr, node, test, &Cell::new(TRACED_COLUMNS_MAX))
}

/// Each column that is traced takes one of the `steps`.
fn search(
    expr: &Expr,
    node: &LogicalPlan,
    test: fn(&Expr) -> bool,
    steps: &Cell<usize>,
) -> Option<DataType> {
    let trace = |column: &Column, plan: &LogicalPlan| {
        steps.set(steps.get().checked_sub(1)?);
        search(&source(column, plan)?, plan, test, steps)
    };
    let mut operands = vec![expr];
    while let Some(operand) = operands.pop() {
        let (name, arguments) = call(operand);
        match operand {
            _ if test(operand) => return operand.get_type(&input_schema(node)).ok(),
            _ if SELECTIONS.split(' ').any(|it| it == name) => operands.extend(arguments),
            Expr::BinaryExpr(it) if it.op != Operator::Divide => {
                operands.extend([&*it.left, &it.right]);
            }
            Expr::Alias(Alias { expr, .. }) | Expr::Negative(expr) => operands.push(expr),
            Expr::Cast(it) if keeps_places(it, node) => operands.push(&it.expr),
            Expr::Case(it) => operands
                .extend(it.when_then_expr.iter().map(|it| &*it.1).chain(it.else_expr.as_deref())),
            Expr::Column(it)
                if let found @ Some(_) =
                    node.inputs().into_iter().find_map(|input| trace(it, input)) =>
            {
                return found;
            }
            Expr::ScalarSubquery(Subquery { subquery, .. })
                if let found @ Some(_) =
                    subquery.schema().columns().iter().find_map(|it| trace(it, subquery)) =>
            {
                return found;
            }
            _ => {}
        }
    }
    None
}

fn keeps_places(cast: &Cast, node: &LogicalPlan) -> bool {
    use DataType::{Decimal128, Decimal256};
    let (Decimal128(_, to) | Decimal256(_, to)) = cast.field.data_type() else { return false };
    let from = cast.expr.get_type(&input_schema(node));
    matches!(from, Ok(Decimal128(_, from) | Decimal256(_, from)) if from <= *to)
}

/// Returns the name and the arguments of a call. Both are empty for another expression.
pub(crate) fn call(expr: &Expr) -> (&str, &[Expr]) {
    match expr {
        Expr::AggregateFunction(it) => (it.func.name(), &it.params.args),
        Expr::WindowFunction(it) => (it.fun.name(), &it.params.args),
        Expr::ScalarFunction(it) => (it.name(), &it.args),
        _ => ("", &[]),
    }
}

/// Returns whether an expression of a node passes a test, or is a column that holds one that does.
pub(crate) fn comes_from(
    expr: &Expr,
    node: &LogicalPlan,
    test: &dyn Fn(&Expr, &LogicalPlan) -> bool,
) -> bool {
    match expr {
        Expr::Alias(it) => comes_from(&it.expr, node, test),
        Expr::Column(column) => node
            .inputs()
            .into_iter()
            .any(|input| source(column, input).is_some_and(|it| comes_from(&it, input, test))),
        _ => test(expr, node),
    }
}

/// Returns the expression over the inputs of a node that one of its columns has the values of.
pub(crate) fn source(column: &Column, node: &LogicalPlan) -> Option<Expr> {
    let at = node.schema().maybe_index_of_column(column)?;
    let from_end = node.schema().fields().len() - 1 - at;
    let call = |calls: &[Expr]| calls.iter().nth_back(from_end).cloned();
    Some(match node {
        LogicalPlan::Projection(it) => it.expr[at].clone(),
        LogicalPlan::Aggregate(it) if let Some(call) = call(&it.aggr_expr) => call,
        LogicalPlan::Aggregate(it) if let Some(key) = it.group_expr.get(at) => key.clone(),
        LogicalPlan::Window(it) if let Some(call) = call(&it.window_expr) => call,
        LogicalPlan::SubqueryAlias(it) => it.input.schema().qualified_field(at).into(),
        _ => column.clone().into(),
    })
}
