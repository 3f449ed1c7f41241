//! Computes averages from exact sums. `DataFusion` adds integers as doubles, which lose the digits above 2^53, and truncates the
//! average of decimals.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, Float64Array};
use datafusion::arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType, Decimal128Type, Int64Type};
use datafusion::common::DFSchema;
use datafusion::functions_aggregate::count::count_udaf;
use datafusion::functions_aggregate::sum::sum_udaf;
use datafusion::logical_expr::{Expr, ExprSchemable as _, Signature, Volatility};

use super::overflow::widen;
use super::quotients::{decimal_scale, uncoerced};
use super::rational::Formula;
use super::{Companions, ResultConversion, call_parts, with_function};
use crate::function::scalar_function;
use crate::limits::SUMMAND_PRECISION;

/// The type in which the integers are added.
const SUMMAND: DataType = DataType::Decimal128(20, 0);

/// The least digits of a decimal whose sum is computed in 256 bits. A sum has ten more.
const WIDE_SUMMAND_DIGITS: u8 = DECIMAL128_MAX_PRECISION - 10;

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
    let count = into_sum(call, companions);
    Some(Box::new(|total| divide(total, count)))
}

/// Replaces a call of `avg` of decimals whose sum cannot overflow the widest decimal.
pub(super) fn average_decimals(
    call: &mut Expr,
    result: &DataType,
    companions: &mut Companions,
    schema: &DFSchema,
) -> Option<ResultConversion> {
    let ("avg", [value], _) = call_parts(call)? else { return None };
    // The planner has added places only to choose the type of the result.
    let own = Some(uncoerced(value, schema)).filter(|it| decimal_scale(it, schema).is_some());
    let own = own.unwrap_or(value).clone();
    *value = match own.get_type(schema).ok()? {
        from @ DataType::Decimal128(WIDE_SUMMAND_DIGITS.., scale) => {
            widen(own, from, DataType::Decimal256(DECIMAL128_MAX_PRECISION, scale))
        }
        DataType::Decimal128(..) | DataType::Decimal256(..=SUMMAND_PRECISION, _) => own,
        _ => return None,
    };
    let (count, result) = (into_sum(call, companions), result.clone());
    Some(Box::new(|total| Formula::quotient(total, count).rounded(result)))
}

/// Turns a call of `avg` into one of `sum`, and returns the number of its values.
pub(super) fn into_sum(call: &mut Expr, companions: &mut Companions) -> Expr {
    let count = companions.add(with_function(call, count_udaf()));
    *call = with_function(call, sum_udaf());
    count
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
