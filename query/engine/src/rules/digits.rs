//! Rejects decimals that have more digits than their type.
//!
//! Arrow's arithmetic fails only if a result exceeds its integer, which holds some values with one digit more than the largest
//! precision. The text of such a value lacks its last digit. Sums of 256-bit decimals wrap around.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _};
use datafusion::arrow::datatypes::{
    DECIMAL128_MAX_PRECISION, DECIMAL256_MAX_PRECISION, DataType, Decimal128Type, Decimal256Type,
    DecimalType, FieldRef, Float64Type,
};
use datafusion::common::{DFSchema, Result, exec_err};
use datafusion::functions::math::expr_fn::abs;
use datafusion::functions_aggregate::sum::sum_udaf;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable as _, Operator, ReturnFieldArgs, ScalarFunctionArgs,
    ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use super::{Companions, ResultConversion, call_parts, with_function};
use crate::bridge::check_time_limit;
use crate::function::scalar_function;
use crate::limits::SUMMAND_PRECISION;

const CHECKED: &str = "fits_precision";

/// A [`magnitude`] that exceeds every decimal, and that a 256-bit integer still holds.
const MAGNITUDE_MAX: f64 = 4e18;

/// Checks the result of arithmetic if its precision is the largest. A smaller precision has room for every result.
pub(super) fn check_arithmetic(mut expr: Expr, schema: &DFSchema) -> Expr {
    use Operator::{Divide, Minus, Multiply, Plus};
    let Expr::BinaryExpr(operation) = &mut expr else { return expr };
    // The left operand may be a long chain, whose type takes long to compute.
    if !matches!(operation.op, Plus | Minus | Multiply | Divide)
        || !operation.right.get_type(schema).is_ok_and(|it| it.is_decimal())
    {
        return expr;
    }
    // Only the end of a chain needs a check, and nested calls take long to plan.
    let mut is_chain = false;
    for operand in [&mut operation.left, &mut operation.right] {
        if let Expr::ScalarFunction(call) = &mut **operand
            && let (CHECKED, [_]) = (call.name(), &call.args[..])
        {
            (**operand, is_chain) = (call.args.swap_remove(0), true);
        }
    }
    let is_widest = |it| {
        matches!(it, DataType::Decimal128(DECIMAL128_MAX_PRECISION, _))
            || matches!(it, DataType::Decimal256(DECIMAL256_MAX_PRECISION, _))
    };
    if is_chain || expr.get_type(schema).is_ok_and(is_widest) { checked(vec![expr]) } else { expr }
}

/// Checks a `sum` or an `avg` of decimals for which no type has enough room. An approximate sum shows whether it has wrapped around.
pub(super) fn check_sum(
    call: &mut Expr,
    companions: &mut Companions,
    schema: &DFSchema,
) -> Option<ResultConversion> {
    let ("sum" | "avg", [value], _) = call_parts(call)? else { return None };
    if !matches!(value.get_type(schema), Ok(DataType::Decimal256(it, _)) if it > SUMMAND_PRECISION)
    {
        return None;
    }
    let (value, mut approximate) = (magnitude(value.clone()), with_function(call, sum_udaf()));
    let (arguments, is_distinct) = match &mut approximate {
        Expr::AggregateFunction(it) => (&mut it.params.args, &mut it.params.distinct),
        Expr::WindowFunction(it) => (&mut it.params.args, &mut it.params.distinct),
        _ => return None,
    };
    // Distinct values can have one magnitude, so their sum gets an upper bound instead.
    *arguments = vec![if std::mem::take(is_distinct) { abs(value) } else { value }];
    let approximate = companions.add(approximate);
    Some(Box::new(|result| checked(vec![result, approximate])))
}

/// Returns the integer of a 256-bit decimal, in units of 2^192.
#[expect(clippy::cast_precision_loss, reason = "it is an approximation")]
pub(super) fn magnitude(value: Expr) -> Expr {
    let each = |arguments: &[ArrayRef]| {
        let values = arguments[0].as_primitive::<Decimal256Type>();
        Ok(Arc::new(values.unary::<_, Float64Type>(|it| (it.to_parts().1 >> 64) as f64)) as _)
    };
    let signature = Signature::any(1, Volatility::Immutable);
    scalar_function("magnitude", signature, Some(DataType::Float64), each).call(vec![value])
}

/// Returns a call that returns a decimal, or fails if that exceeds its precision. A second argument is its true [`magnitude`].
pub(super) fn checked(arguments: Vec<Expr>) -> Expr {
    ScalarUDF::from(Checked(Signature::variadic_any(Volatility::Immutable))).call(arguments)
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Checked(Signature);

impl ScalarUDFImpl for Checked {
    fn name(&self) -> &'static str {
        CHECKED
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(arguments[0].clone())
    }

    fn return_field_from_args(&self, call: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        check_time_limit()?;
        Ok(Arc::clone(&call.arg_fields[0]))
    }

    fn invoke_with_args(&self, mut call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let arrays = ColumnarValue::values_to_arrays(&call.args)?;
        let mut magnitudes =
            arrays[1..].iter().flat_map(ArrayRef::as_primitive::<Float64Type>).flatten();
        let has_wrapped = magnitudes.any(|it| it.abs() > MAGNITUDE_MAX);
        match arrays[0].data_type() {
            DataType::Decimal128(..) => check_all::<Decimal128Type>(&arrays[0], has_wrapped)?,
            _ => check_all::<Decimal256Type>(&arrays[0], has_wrapped)?,
        }
        Ok(call.args.swap_remove(0))
    }
}

fn check_all<T: DecimalType>(values: &ArrayRef, has_wrapped: bool) -> Result<()> {
    let values = values.as_primitive::<T>();
    let fits = |it: T::Native| T::is_valid_decimal_precision(it, values.precision());
    // The first test is faster, but includes the arbitrary values of nulls.
    if !has_wrapped
        && (values.values().iter().copied().all(fits) || values.iter().flatten().all(fits))
    {
        return Ok(());
    }
    let whole = values.precision().saturating_sub_signed(values.scale());
    exec_err!(
        "decimal overflow: a value has more than the {whole} digits before the point that its type allows\n\
         cast an operand to a decimal with fewer places, or to DOUBLE"
    )
}
