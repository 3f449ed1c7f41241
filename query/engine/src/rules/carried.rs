//! Lets a product, a quotient or a widening cast use the exact value of a quotient in a column of a subquery.
//!
//! The subquery passes on the operands of the [`Formula`] in further columns. The column itself keeps its rounded value, so that it
//! equals a stored copy.

use std::sync::Arc;

use datafusion::common::tree_node::{TreeNode as _, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, Result};
use datafusion::logical_expr::{Cast, Expr, ExprSchemable as _, LogicalPlan, Operator, Projection};

use super::operands::SHARED_SIZE_MIN;
use super::quotients::{chosen, decimal_scale};
use super::rational::Formula;
use super::{input_schema, rewrite_expressions, with_inputs};
use crate::limits::CARRIED_OPERANDS_MAX;
use crate::repeated::ONCE;

/// Replaces such columns with formulas, and lets `combine` merge these into the expressions of the node.
/// The quotients of its inputs must have become formulas.
pub(super) fn rewrite(
    node: LogicalPlan,
    combine: impl Fn(LogicalPlan) -> Result<LogicalPlan>,
) -> Result<LogicalPlan> {
    use LogicalPlan::{Aggregate, Filter, Join, Sort, Window};
    let (Aggregate(_) | Filter(_) | Join(_) | LogicalPlan::Projection(_) | Sort(_) | Window(_)) =
        node
    else {
        return combine(node);
    };
    let (schema, outputs) = (input_schema(&node), Arc::clone(node.schema()));
    let mut inputs: Vec<LogicalPlan> = node.inputs().into_iter().cloned().collect();
    let mut is_changed = false;
    let node = rewrite_expressions(node, |mut expr| {
        for value in magnified_columns(&mut expr, &schema) {
            if let Expr::Column(column) = &*value
                && let prefix = unused_prefix(&inputs)?
                && let Some(formula) = add_operands(&mut inputs, column, &prefix)?
            {
                *value = formula.rounded(value.get_type(&schema)?);
                is_changed = true;
            }
        }
        Ok(expr)
    })?;
    let node = combine(if is_changed { with_inputs(node, inputs)? } else { node })?;
    if node.schema().fields().len() == outputs.fields().len() {
        return Ok(node);
    }
    let columns = outputs.columns().into_iter().map(Expr::Column).collect();
    Projection::try_new(columns, Arc::new(node)).map(LogicalPlan::Projection)
}

/// Returns the columns of decimals whose rounding would show in the result of an expression.
fn magnified_columns<'e>(expr: &'e mut Expr, schema: &DFSchema) -> Vec<&'e mut Expr> {
    use Operator::{Divide, Minus, Multiply, Plus};
    let places = |it: &Expr| decimal_scale(it, schema);
    let is_magnifying = match &*expr {
        Expr::BinaryExpr(it) => matches!(it.op, Multiply | Divide),
        // The common type with a literal does not count, because the literal may be a copy of the rounded value.
        Expr::Cast(it) if matches!(*it.expr, Expr::Column(_)) => {
            places(expr) > places(&it.expr)
                && places(expr) != SHARED_SIZE_MIN.places.try_into().ok()
        }
        _ => false,
    };
    let mut operands: Vec<&mut Expr> = match expr {
        Expr::BinaryExpr(it) if is_magnifying => vec![&mut it.left, &mut it.right],
        Expr::Cast(it) if is_magnifying => vec![&mut it.expr],
        _ => Vec::new(),
    };
    let mut columns = Vec::new();
    while let Some(operand) = operands.pop() {
        let is_exact = match &*operand {
            Expr::Column(_) => places(operand).is_some(),
            Expr::Cast(it) => places(operand).is_some() && places(operand) >= places(&it.expr),
            Expr::BinaryExpr(it) => matches!(it.op, Plus | Minus),
            _ => true,
        };
        match operand {
            _ if !is_exact => {}
            Expr::Cast(Cast { expr, .. }) | Expr::Negative(expr) => operands.push(expr),
            Expr::BinaryExpr(it) => operands.extend([&mut *it.left, &mut it.right]),
            column @ Expr::Column(_) => columns.push(column),
            other => operands.extend(chosen(other)),
        }
    }
    columns
}

/// Returns a prefix for the names of new columns. It has the number of all columns, which each added one raises.
fn unused_prefix(inputs: &[LogicalPlan]) -> Result<String> {
    let mut columns = 0;
    for input in inputs {
        input.apply(|it| {
            columns += it.schema().fields().len();
            Ok(TreeNodeRecursion::Continue)
        })?;
    }
    Ok(format!("__operand_{columns}_"))
}

/// Adds the operands of a column to the input that has it, if it is a formula. Returns the formula of the new columns.
fn add_operands(
    inputs: &mut [LogicalPlan],
    column: &Column,
    prefix: &str,
) -> Result<Option<Formula>> {
    for input in inputs {
        if let Some(index) = input.schema().maybe_index_of_column(column)
            && let Some((extended, formula)) = with_operands(input, index, prefix)?
        {
            *input = extended;
            let added = input.schema().iter().filter(|it| it.1.name().starts_with(prefix));
            return Ok(Some(formula.with_operands(added.map(Expr::from).collect())));
        }
    }
    Ok(None)
}

fn with_operands(
    plan: &LogicalPlan,
    index: usize,
    prefix: &str,
) -> Result<Option<(LogicalPlan, Formula)>> {
    use LogicalPlan::{Filter, Join, Limit, Sort, SubqueryAlias, Window};
    let mut inputs: Vec<LogicalPlan> = plan.inputs().into_iter().cloned().collect();
    let source = match plan {
        LogicalPlan::Projection(it) => {
            let formula = match it.expr[index].clone().unalias_nested().data {
                Expr::Column(column) => add_operands(&mut inputs, &column, prefix)?,
                value if is_repeatable(&value)? => Formula::of(&value),
                _ => None,
            };
            let Some(formula) = formula.filter(|it| it.operands().len() <= CARRIED_OPERANDS_MAX)
            else {
                return Ok(None);
            };
            let added = formula.operands().iter().enumerate();
            let added = added.map(|(at, it)| it.clone().alias(format!("{prefix}{at}")));
            let columns = it.expr.iter().cloned().chain(added).collect();
            let extended = Projection::try_new(columns, Arc::new(inputs.swap_remove(0)))?;
            return Ok(Some((LogicalPlan::Projection(extended), formula)));
        }
        // All its readers share one result.
        SubqueryAlias(it) if it.alias.table().starts_with(ONCE) => return Ok(None),
        SubqueryAlias(it) => it.input.schema().qualified_field(index),
        Filter(_) | Join(_) | Limit(_) | Sort(_) | Window(_) => {
            plan.schema().qualified_field(index)
        }
        _ => return Ok(None),
    };
    let formula = add_operands(&mut inputs, &source.into(), prefix)?;
    formula.map(|it| Ok((with_inputs(plan.clone(), inputs)?, it))).transpose()
}

fn is_repeatable(value: &Expr) -> Result<bool> {
    use Expr::{Exists, InSubquery, OuterReferenceColumn, ScalarSubquery, SetComparison};
    let is_nested = |it: &Expr| {
        Ok(matches!(
            it,
            Exists(_)
                | InSubquery(_)
                | OuterReferenceColumn(..)
                | ScalarSubquery(_)
                | SetComparison(_)
        ))
    };
    Ok(!value.is_volatile() && !value.exists(is_nested)?)
}
