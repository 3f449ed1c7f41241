//! Guards the functions of `DataFusion` that mishandle some of their arguments.

use datafusion::arrow::compute;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{DFSchema, Result, ScalarValue, plan_err};
use datafusion::functions_nested::array_has::array_has_all_udf;
use datafusion::functions_nested::expr_fn::{
    array_compact, array_has, array_pop_back, cardinality, map_keys,
};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, ExprSchemable as _, LogicalPlan, ScalarUDF, cast, lit, when};

use super::{aggregates, rewrite_expressions};
use crate::function::conversion;

/// Returns an `array_has_all` that is unequal to the function of `@>`. Only the former ignores the nulls that it looks for.
pub(crate) fn named_has_all() -> ScalarUDF {
    ScalarUDF::clone(&array_has_all_udf()).with_aliases([])
}

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = merge_schema(&node.inputs());
    rewrite_expressions(node, |mut expr| {
        aggregates::correct_arguments(&mut expr)?;
        correct_arguments(&mut expr)?;
        correct_result(expr, &schema)
    })
}

fn correct_arguments(expr: &mut Expr) -> Result<()> {
    let Expr::ScalarFunction(call) = expr else { return Ok(()) };
    match (call.func.name(), &mut call.args[..]) {
        // A negative length in a column would panic.
        ("lpad" | "rpad", [_, length, ..]) if length.as_literal().is_none() => {
            *length = when(length.clone().lt(lit(0)), lit(0)).otherwise(length.clone())?;
        }
        ("encode", [_, format])
            if format.as_literal().and_then(ScalarValue::try_as_str) == Some(Some("base64")) =>
        {
            *format = lit("base64pad");
        }
        // The options of the first row would apply to all rows.
        ("array_sort", [_, options @ ..]) if options.iter().any(Expr::any_column_refs) => {
            return plan_err!(
                "the order of array_sort must be a constant\nuse CASE to choose between two calls"
            );
        }
        ("array_sort", [_]) => call.args.extend([lit("ASC"), lit("NULLS LAST")]),
        ("array_sort", [_, _]) => call.args.push(lit("NULLS LAST")),
        ("array_has_any" | "array_has_all", [_, wanted]) if call.func != array_has_all_udf() => {
            *wanted = array_compact(std::mem::take(wanted));
        }
        _ => {}
    }
    Ok(())
}

fn correct_result(expr: Expr, schema: &DFSchema) -> Result<Expr> {
    let Expr::ScalarFunction(call) = &expr else { return Ok(expr) };
    match (call.name(), &call.args[..]) {
        ("array_distinct" | "array_intersect", _) => Ok(array_compact(expr)),
        // A null would count as an empty list in a batch without elements.
        ("array_has_any" | "array_has_all", [list, wanted]) => {
            when(list.clone().is_not_null().and(wanted.clone().is_not_null()), expr).end()
        }
        ("array_remove" | "array_remove_all", [list, value]) if value.as_literal().is_none() => {
            let without_nulls = array_compact(list.clone());
            when(value.clone().is_not_null(), expr).otherwise(without_nulls)
        }
        ("array_ndims", [list]) => when(cardinality(list.clone()).gt(lit(0_u64)), expr).end(),
        // The result for a missing key would be a list with a null.
        ("map_extract", [map, key])
            if let Ok(DataType::List(item)) = map_keys(map.clone()).get_type(schema) =>
        {
            let key = cast(key.clone(), item.data_type().clone());
            when(array_has(map_keys(map.clone()), key), expr.clone())
                .when(map.clone().is_not_null(), array_pop_back(expr.clone()))
                .end()
        }
        // Coercion would read the bytes as text.
        ("character_length", [bytes]) if bytes.get_type(schema).is_ok_and(|it| it.is_binary()) => {
            let length = conversion("byte_length", [DataType::Binary, DataType::Int32], |all| {
                Ok(compute::kernels::length::length(all)?)
            });
            let bytes = cast(bytes.clone(), DataType::Binary);
            Ok(cast(length.call(vec![bytes]), expr.get_type(schema)?))
        }
        _ => Ok(expr),
    }
}
