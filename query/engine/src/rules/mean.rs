//! Computes the average of 64-bit integers from their exact sum. A sum of doubles loses the digits above 2^53.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, Float64Array};
use datafusion::arrow::datatypes::{DataType, Decimal128Type, Int64Type};
use datafusion::common::DFSchema;
use datafusion::functions_aggregate::count::count_udaf;
use datafusion::functions_aggregate::sum::sum_udaf;
use datafusion::logical_expr::{Expr, ExprSchemable as _, Signature, Volatility};

use super::overflow::widen;
use super::{Companions, ResultConversion, call_parts, with_function};
use crate::function::scalar_function;

/// The type in which the integers are added. It is not that of `sum`, because the optimizer fails on a window with two equal calls.
const SUMMAND: DataType = DataType::Decimal128(21, 0);

/// Replaces a call of `avg` whose argument coercion has cast from such an integer.
pub(super) fn average_integers(
    call: &mut Expr,
    companions: &mut Companions,
    schema: &DFSchema,
) -> Option<ResultConversion> {
    let ("avg", [value], _) = call_parts(call)? else { return None };
    let Expr::Cast(converted) = value else { return None };
    let types = (converted.expr.get_type(schema).ok()?, converted.field.data_type());
    let (from @ (DataType::Int64 | DataType::UInt64), DataType::Float64) = types else {
        return None;
    };
    *value = widen((*converted.expr).clone(), from, SUMMAND);
    let count = companions.add(with_function(call, count_udaf()));
    *call = with_function(call, sum_udaf());
    Some(Box::new(|total| divide(total, count)))
}

pub(super) fn divide(total: Expr, count: Expr) -> Expr {
    let each = |arguments: &[ArrayRef]| {
        let totals = arguments[0].as_primitive::<Decimal128Type>();
        let pairs = totals.iter().zip(arguments[1].as_primitive::<Int64Type>());
        let means =
            pairs.map(|(total, count)| Some(quotient(total?, count.filter(|it| *it > 0)?.into())));
        Ok(Arc::new(means.collect::<Float64Array>()) as _)
    };
    let signature = Signature::any(2, Volatility::Immutable);
    scalar_function("total_by_count", signature, Some(DataType::Float64), each)
        .call(vec![total, count])
}

#[expect(clippy::cast_precision_loss, reason = "the result is a double")]
fn quotient(total: i128, count: i128) -> f64 {
    if total.unsigned_abs() >> f64::MANTISSA_DIGITS == 0 {
        return total as f64 / count as f64;
    }
    (total / count) as f64 + (total % count) as f64 / count as f64
}
