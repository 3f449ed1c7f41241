//! Gives every NaN the same bits, so that all NaNs are equal and greater than every number.
//!
//! Arrow compares and hashes the bits of floats. A NaN with the sign bit set, which x86 computes for `inf - inf`, would sort before
//! all numbers. This rule replaces such a NaN where it arises: in a computation or in a file. Replacing it where values are compared
//! would need a case for each operator, and would hide columns from indexes. Logs and tables contain only one NaN.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _};
use datafusion::arrow::datatypes::{
    ArrowPrimitiveType, DataType, Float16Type, Float32Type, Float64Type,
};
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{
    BinaryExpr, Cast, Expr, ExprSchemable as _, LogicalPlan, Signature, TryCast, Volatility,
};

use super::equal_values::map_scalars;
use super::floats::reads_file;
use super::{call_parts, convert_aggregates, convert_columns, input_schema, rewrite_expressions};
use crate::function::scalar_function;
use crate::search::nearest::distance;

const CANONICAL: &str = "canonical_nan";

/// The aggregate and window functions that return one of their inputs.
const SELECTIONS: [&str; 7] =
    ["min", "max", "first_value", "last_value", "nth_value", "lag", "lead"];

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    if matches!(node, LogicalPlan::TableScan(_)) && reads_file(&node)? {
        return convert_columns(node, has_floats, canonical);
    }
    let schema = input_schema(&node);
    let node = rewrite_expressions(node, |expr| {
        let is_source = may_create_nan(&expr, &schema);
        // Arithmetic and sums ignore the bits of a NaN, so only the outermost result is converted.
        let ignores_bits = is_source && matches!(expr, Expr::BinaryExpr(_) | Expr::Negative(_))
            || matches!(&expr, Expr::AggregateFunction(it)
                if !it.params.distinct && it.params.order_by.is_empty()
                    && matches!(it.func.name(), "sum" | "avg"));
        let expr = if ignores_bits { expr.map_children(unconverted)?.data } else { expr };
        Ok(if is_source { canonical(expr) } else { expr })
    })?;
    convert_aggregates(node, |call, result, _| {
        let computes = call_parts(call).is_some_and(|(name, ..)| !SELECTIONS.contains(&name));
        Ok((computes && result.is_floating()).then(|| Box::new(canonical) as _))
    })
}

/// Returns whether a type is a float, or a list of floats.
fn has_floats(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(item) => has_floats(item.data_type()),
        other => other.is_floating(),
    }
}

/// Returns whether an expression can return a NaN with other bits than those of its operands.
fn may_create_nan(expr: &Expr, schema: &DFSchema) -> bool {
    let has_type = |it: &Expr, test: fn(&DataType) -> bool| {
        it.get_type(schema).is_ok_and(|data_type| test(&data_type))
    };
    match expr {
        // Finding the type of that call would format the names of the whole chain inside it.
        Expr::BinaryExpr(BinaryExpr { left, op, .. })
            if op.is_numerical_operators()
                && matches!(&**left, Expr::ScalarFunction(it) if it.name() == CANONICAL) =>
        {
            true
        }
        Expr::BinaryExpr(_) | Expr::Negative(_) => has_type(expr, DataType::is_floating),
        // The structs of a file are not converted, because a query may read only some of their fields.
        Expr::ScalarFunction(call) if call.name() == "get_field" => has_type(expr, has_floats),
        // A vector index must recognize its distance, whose NaN is canonical.
        Expr::ScalarFunction(call) => {
            call.name() != CANONICAL
                && distance(expr).is_none()
                && has_type(expr, DataType::is_floating)
        }
        Expr::Cast(Cast { expr: value, field }) | Expr::TryCast(TryCast { expr: value, field }) => {
            has_floats(field.data_type()) && !has_type(value, DataType::is_numeric)
        }
        // A client can send any bits as a parameter.
        Expr::Literal(value, _) => value.data_type().is_floating() && value.to_string() == "NaN",
        _ => false,
    }
}

pub(super) fn canonical(value: Expr) -> Expr {
    let convert = |arguments: &[ArrayRef]| {
        map_scalars(&arguments[0], &mut |values| {
            Ok(match values.data_type() {
                DataType::Float16 => {
                    replace::<Float16Type>(values, <Float16Type as ArrowPrimitiveType>::Native::NAN)
                }
                DataType::Float32 => replace::<Float32Type>(values, f32::NAN),
                _ => replace::<Float64Type>(values, f64::NAN),
            })
        })
    };
    let signature = Signature::any(1, Volatility::Immutable);
    scalar_function(CANONICAL, signature, None, convert).call(vec![value])
}

/// Reverts [`canonical`].
#[expect(clippy::unnecessary_wraps, reason = "it is the argument of `map_children`")]
fn unconverted(expr: Expr) -> Result<Transformed<Expr>> {
    Ok(match expr {
        Expr::ScalarFunction(mut call) if call.name() == CANONICAL => {
            Transformed::yes(call.args.remove(0))
        }
        expr => Transformed::no(expr),
    })
}

/// Replaces each NaN with `nan`. An array without a NaN is not copied.
fn replace<T: ArrowPrimitiveType>(values: &ArrayRef, nan: T::Native) -> ArrayRef {
    let (floats, is_nan) =
        (values.as_primitive::<T>(), |it: T::Native| it.partial_cmp(&it).is_none());
    // Unlike `any`, a fold is vectorized.
    if floats.values().iter().fold(false, |found, it| found | is_nan(*it)) {
        Arc::new(floats.unary::<_, T>(|it| if is_nan(it) { nan } else { it }))
    } else {
        Arc::clone(values)
    }
}
