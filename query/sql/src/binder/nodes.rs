//! Builds the nodes of a plan directly. `LogicalPlanBuilder` would resolve names and convert types again.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{Column, DFSchema, NullEquality, Spans, TableReference};
use datafusion::logical_expr::expr::{Exists, InSubquery, SetComparison};
use datafusion::logical_expr::{
    Aggregate, EmptyRelation, Expr, Filter, Join, JoinConstraint, JoinType, LogicalPlan, Operator,
    Projection, Subquery, Union, Window, binary_expr, lit,
};
use pyralog_values::Result;

use crate::functions::from_datafusion;

pub(super) fn qualifier(name: &str) -> TableReference {
    TableReference::bare(name)
}

pub(super) fn columns(plan: &LogicalPlan) -> Vec<Expr> {
    plan.schema().iter().map(Expr::from).collect()
}

pub(super) fn one_row() -> LogicalPlan {
    LogicalPlan::EmptyRelation(EmptyRelation {
        produce_one_row: true,
        schema: Arc::new(DFSchema::empty()),
    })
}

pub(super) fn project(input: LogicalPlan, outputs: Vec<Expr>) -> Result<LogicalPlan> {
    Projection::try_new(outputs, Arc::new(input))
        .map(LogicalPlan::Projection)
        .map_err(from_datafusion)
}

/// Adds columns to a plan.
pub(super) fn extend(input: LogicalPlan, added: Vec<Expr>) -> Result<LogicalPlan> {
    if added.is_empty() {
        return Ok(input);
    }
    let outputs = columns(&input).into_iter().chain(added).collect();
    project(input, outputs)
}

pub(super) fn filter(input: LogicalPlan, condition: Option<Expr>) -> Result<LogicalPlan> {
    let Some(condition) = condition else { return Ok(input) };
    Filter::try_new(condition, Arc::new(input)).map(LogicalPlan::Filter).map_err(from_datafusion)
}

pub(super) fn aggregate(
    input: LogicalPlan,
    keys: Vec<Expr>,
    calls: Vec<Expr>,
) -> Result<LogicalPlan> {
    Aggregate::try_new(Arc::new(input), keys, calls)
        .map(LogicalPlan::Aggregate)
        .map_err(from_datafusion)
}

pub(super) fn window(input: LogicalPlan, calls: Vec<Expr>) -> Result<LogicalPlan> {
    Window::try_new(calls, Arc::new(input)).map(LogicalPlan::Window).map_err(from_datafusion)
}

pub(super) fn join(
    inputs: [LogicalPlan; 2],
    kind: JoinType,
    condition: Option<Expr>,
) -> Result<LogicalPlan> {
    let [left, right] = inputs.map(Arc::new);
    let join = Join::try_new(
        left,
        right,
        Vec::new(),
        condition,
        kind,
        JoinConstraint::On,
        NullEquality::NullEqualsNothing,
        false,
    );
    join.map(LogicalPlan::Join).map_err(from_datafusion)
}

/// Concatenates plans whose columns have the same names and types.
pub(super) fn union(mut inputs: Vec<LogicalPlan>) -> Result<LogicalPlan> {
    if inputs.len() == 1 {
        return Ok(inputs.swap_remove(0));
    }
    Union::try_new_with_loose_types(inputs.into_iter().map(Arc::new).collect())
        .map(LogicalPlan::Union)
        .map_err(from_datafusion)
}

pub(super) fn subquery(plan: LogicalPlan) -> Subquery {
    Subquery {
        outer_ref_columns: plan.all_out_ref_exprs(),
        subquery: Arc::new(plan),
        spans: Spans::new(),
    }
}

/// Joins conditions with `AND` or `OR` as a balanced tree, because the optimizer takes quadratic time for a chain.
pub(super) fn chain(operator: Operator, mut operands: Vec<Expr>) -> Expr {
    if operands.len() < 2 {
        return operands.pop().unwrap_or_else(|| lit(operator == Operator::And));
    }
    let right = operands.split_off(operands.len().div_ceil(2));
    binary_expr(chain(operator, operands), operator, chain(operator, right))
}

/// Replaces the outermost parts of an expression for which `replace` has a result, also within its subqueries.
pub(super) fn substitute(
    expr: Expr,
    replace: &mut dyn FnMut(&Expr) -> Option<Expr>,
) -> Result<Expr> {
    substitute_within(expr, replace).map(|it| it.data).map_err(from_datafusion)
}

fn substitute_within(
    mut expr: Expr,
    replace: &mut dyn FnMut(&Expr) -> Option<Expr>,
) -> datafusion::common::Result<Transformed<Expr>> {
    if let Some(replacement) = replace(&expr) {
        return Ok(Transformed::yes(replacement));
    }
    if let Expr::ScalarSubquery(rows)
    | Expr::Exists(Exists { subquery: rows, .. })
    | Expr::InSubquery(InSubquery { subquery: rows, .. })
    | Expr::SetComparison(SetComparison { subquery: rows, .. }) = &mut expr
    {
        // The plain columns of a subquery are its own.
        let mut outer = |it: &Expr| {
            if it.contains_outer() && !it.any_column_refs() { replace(it) } else { None }
        };
        let plan = LogicalPlan::clone(&rows.subquery).transform_up(|node| match node {
            LogicalPlan::Subquery(it) => Ok(Transformed::yes(LogicalPlan::Subquery(subquery(
                Arc::unwrap_or_clone(it.subquery),
            )))),
            node => node.map_expressions(|it| substitute_within(it, &mut outer)),
        });
        *rows = subquery(plan?.data);
    }
    let children = crate::limits::STACK_BYTES_MIN;
    let mapped = stacker::maybe_grow(children, 8 * children, || {
        expr.map_children(|it| substitute_within(it, replace))
    });
    Ok(Transformed::yes(mapped?.data))
}

/// Returns the columns that an expression uses, including those of enclosing queries, and those to which its subqueries refer.
pub(super) fn used_columns(expr: &Expr) -> Result<BTreeSet<Column>> {
    let mut used = BTreeSet::new();
    substitute(expr.clone(), &mut |it| {
        if let Expr::Column(column) | Expr::OuterReferenceColumn(_, column) = it {
            used.insert(column.clone());
        }
        None
    })?;
    Ok(used)
}

/// Calls of aggregate or window functions, each computed once.
#[derive(Default)]
pub(super) struct Calls {
    pub(super) all: Vec<(Expr, Column)>,
    columns: HashMap<Expr, Column>,
}

impl Calls {
    /// Returns the column of a call. It is `new`, unless the call has been added before.
    pub(super) fn add(&mut self, call: Expr, new: Column) -> Column {
        let added = self.columns.entry(call).or_insert_with_key(|call| {
            self.all.push((call.clone(), new.clone()));
            new
        });
        added.clone()
    }
}
