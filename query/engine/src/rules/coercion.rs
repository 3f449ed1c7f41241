//! Prepares a plan for `DataFusion`'s type coercion.

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Expr, ExprSchemable as _, LogicalPlan, cast};

use super::final_types::implicit;
use super::{codes, compared_operands, input_schema, rewrite_expressions};

pub(super) fn prepare(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = input_schema(&node);
    let node = rewrite_expressions(node, |mut expr| {
        unify_times(compared_operands(&mut expr), &schema);
        codes::guard_choice(&mut expr, &schema);
        unify_elements(&mut expr, &schema);
        Ok(expr)
    })?;
    Ok(node.map_expressions(name_grouping_keys)?.data)
}

/// Gives times of day the unit of a `TIME` literal. The coarser unit of a file has no common type with it, and would truncate a string.
fn unify_times(operands: Vec<&mut Expr>, schema: &DFSchema) {
    use DataType::{Time32, Time64};
    let is_text = |it: &Expr| it.as_literal().is_some_and(|it| it.data_type().is_string());
    let time_type = |it: &Expr| match it.get_type(schema).ok()? {
        time @ (Time32(_) | Time64(_)) => Some(time),
        _ => is_text(it).then_some(Time64(TimeUnit::Nanosecond)),
    };
    let types: Option<Vec<_>> = operands.iter().map(|it| time_type(it)).collect();
    if types.is_some_and(|all| all.iter().any(|it| *it != all[0])) {
        for operand in operands {
            *operand = cast(std::mem::take(operand), Time64(TimeUnit::Nanosecond));
        }
    }
}

/// Gives the structs of a new list one type. Coercion leaves the metadata of their fields different, and the function then panics.
fn unify_elements(expr: &mut Expr, schema: &DFSchema) {
    if let Expr::ScalarFunction(list) = expr
        && list.name() == "make_array"
        && let Ok(types) =
            list.args.iter().map(|it| it.get_type(schema)).collect::<Result<Vec<_>>>()
        && let Ok(types) = list.func.coerce_types(&types)
    {
        for (element, _) in list.args.iter_mut().zip(&types).filter(|it| *it.1 != types[0]) {
            *element = implicit(std::mem::take(element), types[0].clone());
        }
    }
}

/// Fixes the name of each key of `ROLLUP` and its relatives. If coercion changed one, it would put an alias on the whole set.
fn name_grouping_keys(expr: Expr) -> Result<Transformed<Expr>> {
    let Expr::GroupingSet(_) = expr else { return Ok(Transformed::no(expr)) };
    expr.map_children(|key| {
        if matches!(key, Expr::Column(_) | Expr::Alias(_)) {
            return Ok(Transformed::no(key));
        }
        let (table, name) = key.qualified_name();
        Ok(Transformed::yes(key.alias_qualified(table, name)))
    })
}
