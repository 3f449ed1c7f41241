//! Moves the reading of Zarr arrays up a plan to where their values are used, and merges it with a subscript there.
//!
//! The optimizer merges only adjacent projections, and only if that repeats no work. But an array can be larger than memory, so its
//! slices must be read alone also after a join or a sort. A handle has the type of a tensor, so the rewrite changes no schema.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::common::{Column, Result};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, ExprSchemable as _, LogicalPlan, Projection, ScalarUDF, lit};
use pyralog_sql::functions::Call;

use super::{READ, WHOLE};

/// The columns of a plan that hold handles, each with the function that reads its arrays.
type Handles = HashMap<Column, Arc<ScalarUDF>>;

/// Rewrites a plan that has not been optimized.
pub(crate) fn push_down_slices(plan: LogicalPlan) -> Result<LogicalPlan> {
    let (mut reads_zarr, mut is_correlated) = (false, false);
    plan.apply_with_subqueries(|node| {
        if let LogicalPlan::Projection(projection) = node {
            reads_zarr |= projection.expr.last().and_then(whole_read).is_some();
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    if !reads_zarr {
        return Ok(plan);
    }
    // A correlated subquery would take a handle for the tensor.
    let is_outer_tensor = |it: &Expr| {
        Ok(
            matches!(it, Expr::OuterReferenceColumn(field, _) if *field.data_type() == DataType::LargeBinary),
        )
    };
    plan.apply_with_subqueries(|node| {
        node.apply_expressions(|expr| {
            is_correlated |= expr.exists(is_outer_tensor)?;
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    if is_correlated { Ok(plan) } else { with_values(plan) }
}

/// Rewrites a plan whose result must have no handles.
fn with_values(plan: LogicalPlan) -> Result<LogicalPlan> {
    let (plan, handles) = with_handles(plan)?;
    if handles.is_empty() {
        return Ok(plan);
    }
    let output = |column: Column| match handles.get(&column) {
        Some(read) => read
            .call(vec![column.clone().into(), lit(WHOLE)])
            .alias_qualified(column.relation, column.name),
        None => column.into(),
    };
    let outputs = plan.schema().columns().into_iter().map(output).collect();
    Projection::try_new(outputs, Arc::new(plan)).map(LogicalPlan::Projection)
}

/// Rewrites a plan, and returns the columns of its result that now hold handles.
fn with_handles(plan: LogicalPlan) -> Result<(LogicalPlan, Handles)> {
    use LogicalPlan::{Aggregate, Filter, Join, Limit, Sort, SubqueryAlias, Unnest, Window};
    // Other nodes compare whole rows, or combine the columns of several inputs.
    let takes_handles = match &plan {
        Aggregate(it) => !matches!(it.group_expr[..], [Expr::GroupingSet(_)]),
        Join(join) => join.on.iter().all(|it| {
            it.0.get_type(join.left.schema()).is_ok_and(|it| it != DataType::LargeBinary)
        }),
        other => matches!(
            other,
            LogicalPlan::Projection(_)
                | Filter(_)
                | Limit(_)
                | Sort(_)
                | SubqueryAlias(_)
                | Unnest(_)
                | Window(_)
        ),
    };
    let mut handles = Handles::new();
    let plan = plan.map_subqueries(|it| with_values(it).map(Transformed::yes))?.data;
    let plan = plan.map_children(|input| {
        let (input, own) = if takes_handles {
            with_handles(input)?
        } else {
            (with_values(input)?, Handles::new())
        };
        handles.extend(own);
        Ok(Transformed::yes(input))
    })?;
    let mut plan = plan.data;
    let columns = plan.schema().columns();
    let mut outputs = Handles::new();
    match &mut plan {
        LogicalPlan::Projection(projection) => {
            for (expr, column) in projection.expr.iter_mut().zip(columns) {
                if let Some(call) = whole_read(expr) {
                    outputs.insert(column.clone(), Arc::clone(&call.func));
                    *expr = call.args[0].clone().alias_qualified(column.relation, column.name);
                } else if let Some(read) =
                    unaliased(expr).try_as_col().and_then(|it| handles.get(it))
                {
                    outputs.insert(column, Arc::clone(read));
                } else if !handles.is_empty() {
                    let name = NamePreserver::new_for_projection().save(expr);
                    *expr = name.restore(with_reads(std::mem::take(expr), &handles)?);
                }
            }
            return Ok((plan, outputs));
        }
        _ if handles.is_empty() => return Ok((plan, outputs)),
        SubqueryAlias(alias) => {
            let pairs = alias.input.schema().columns().into_iter().zip(columns);
            outputs.extend(pairs.filter_map(|(from, to)| Some((to, handles.remove(&from)?))));
            return Ok((plan, outputs));
        }
        Unnest(_) => return Ok((plan, handles)),
        Aggregate(_) => {}
        _ => outputs.extend(
            columns.iter().filter_map(|it| Some((it.clone(), Arc::clone(handles.get(it)?)))),
        ),
    }
    let names = matches!(plan, Aggregate(_) | Window(_)).then(NamePreserver::new_for_projection);
    let plan = plan.map_expressions(|expr| {
        let name = names.as_ref().map(|it| it.save(&expr));
        Ok(Transformed::yes(
            name.into_iter().fold(with_reads(expr, &handles)?, |expr, name| name.restore(expr)),
        ))
    })?;
    Ok((plan.data, outputs))
}

/// Replaces each handle in an expression with a call that reads the array, or only the slice that a subscript selects.
fn with_reads(expr: Expr, handles: &Handles) -> Result<Expr> {
    let rewritten = expr.transform_up(|expr| {
        Ok(Transformed::yes(match &expr {
            Expr::Column(column) if let Some(read) = handles.get(column) => {
                read.call(vec![expr.clone(), lit(WHOLE)])
            }
            _ if let Some((call, [tensor, subscript @ ..])) = Call::of(&expr)
                && call.declaration.signature.name == "$subscript"
                && let Some(read) = whole_read(tensor) =>
            {
                read.func.call([&read.args[..1], subscript].concat())
            }
            _ => expr,
        }))
    });
    Ok(rewritten?.data)
}

/// Returns the call if an expression reads a whole array.
fn whole_read(expr: &Expr) -> Option<&ScalarFunction> {
    let Expr::ScalarFunction(call) = unaliased(expr) else { return None };
    (call.name().starts_with(READ) && call.args[1..] == [lit(WHOLE)]).then_some(call)
}

fn unaliased(expr: &Expr) -> &Expr {
    if let Expr::Alias(alias) = expr { unaliased(&alias.expr) } else { expr }
}
