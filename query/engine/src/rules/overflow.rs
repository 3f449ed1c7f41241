//! Makes overflow and lossy implicit conversions errors, and rounds in explicit casts to integers. `DataFusion`
//! wraps around or truncates instead.

use std::borrow::Cow;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, StringViewArray};
use datafusion::arrow::compute::kernels::{cmp, numeric};
use datafusion::arrow::compute::{CastOptions, cast_with_options};
use datafusion::arrow::datatypes::{
    DECIMAL128_MAX_PRECISION, DataType, Decimal128Type, Decimal256Type, Field, FieldRef,
    Float64Type, Int64Type, i256,
};
use datafusion::arrow::util::display::array_value_to_string;
use datafusion::common::{DFSchema, Result, exec_err};
use datafusion::functions::math::expr_fn::round;
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    BinaryExpr, Cast, ColumnarValue, Expr, ExprSchemable as _, LogicalPlan, Operator,
    ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, TryCast, Volatility,
    cast, lit,
};
use datafusion::physical_expr_common::datum::apply;

use super::arithmetic::Step;
use super::differences::convert_sum;
use super::digits::{check_arithmetic, check_sum};
use super::mean::{average_decimals, average_integers};
use super::numbers::INTERVAL;
use super::{call_parts, convert_aggregates, input_schema, rewrite_expressions};
use crate::bridge::check_time_limit;
use crate::function::conversion;

/// The name of the function that [`lossless`] returns.
pub(crate) const LOSSLESS: &str = "lossless";

const ROUND_MIXED: &str = "round_mixed";

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = input_schema(&node);
    let integer_type = |expr: &Expr| expr.get_type(&schema).ok().filter(DataType::is_integer);
    let node = rewrite_expressions(node, |mut expr| {
        if let Expr::Cast(Cast { expr, field }) | Expr::TryCast(TryCast { expr, field }) = &mut expr
            && field.data_type().is_integer()
            && let Ok(from) = expr.get_type(&schema)
        {
            **expr = nearest_integer(std::mem::take(&mut **expr), &from);
        }
        Ok(match expr {
            Expr::BinaryExpr(BinaryExpr {
                left,
                op: operator @ (Operator::Plus | Operator::Minus | Operator::Multiply),
                right,
            }) if integer_type(&left).is_some_and(|it| Some(it) == integer_type(&right)) => {
                checked(operator, *left, *right)
            }
            Expr::Negative(value) => match integer_type(&value) {
                Some(data_type) => checked(Operator::Minus, cast(lit(0), data_type), *value),
                None => Expr::Negative(value),
            },
            expr => check_arithmetic(scale_constant(expr, &schema), &schema),
        })
    })?;
    // The sum is computed in a type that cannot overflow, and the cast back fails if the result is too large.
    convert_aggregates(node, |call, result, companions| {
        let Some((function, [argument], _)) = call_parts(call) else { return Ok(None) };
        let wide = match (function, result) {
            ("sum", DataType::Int64 | DataType::UInt64) => DataType::Decimal128(20, 0),
            ("sum", DataType::Decimal128(38, scale)) => DataType::Decimal256(38, *scale),
            ("sum", &INTERVAL | DataType::Duration(_)) => {
                return Ok(Some(convert_sum(argument, result.clone())));
            }
            _ => {
                return Ok(average_decimals(call, result, companions, &schema)
                    .or_else(|| check_sum(call, companions, &schema))
                    .or_else(|| average_integers(call, companions, &schema)));
            }
        };
        *argument = widen(argument.clone(), argument.get_type(&schema)?, wide);
        let result = result.clone();
        Ok(Some(Box::new(move |sum| cast(sum, result))))
    })
}

/// Gives a constant the places of the decimal that it is added to or subtracted from. The result has the same type, but Arrow would
/// otherwise multiply both operands for each row.
fn scale_constant(mut expr: Expr, schema: &DFSchema) -> Expr {
    let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Plus | Operator::Minus, right }) =
        &mut expr
    else {
        return expr;
    };
    let is_constant =
        |it: &Expr| matches!(it, Expr::Cast(Cast { expr, .. }) if expr.as_literal().is_some());
    let (constant, other) = if is_constant(left) { (left, right) } else { (right, left) };
    if is_constant(constant)
        && let Ok(DataType::Decimal128(digits, 0)) = constant.get_type(schema)
        && let Ok(DataType::Decimal128(_, places @ 1..)) = other.get_type(schema)
        && let digits @ ..=DECIMAL128_MAX_PRECISION = digits.saturating_add_signed(places)
    {
        **constant = cast(std::mem::take(&mut **constant), DataType::Decimal128(digits, places));
    }
    expr
}

/// Casts a summand to a wider type with the same scale. Arrow's cast would rescale and validate each value, which takes
/// longer than the sum.
pub(super) fn widen(value: Expr, from: DataType, to: DataType) -> Expr {
    conversion("widen", [from, to.clone()], move |values| {
        Ok(if let Some(values) = values.as_primitive_opt::<Int64Type>() {
            Arc::new(values.unary::<_, Decimal128Type>(i128::from).with_data_type(to.clone()))
        } else if let Some(values) = values.as_primitive_opt::<Decimal128Type>() {
            Arc::new(values.unary::<_, Decimal256Type>(i256::from_i128).with_data_type(to.clone()))
        } else {
            cast_with_options(values, &to, &CastOptions::default())?
        })
    })
    .call(vec![value])
}

/// Rounds as `PostgreSQL` and `DuckDB` do: a tie goes away from zero for a decimal, and to the even integer for a double.
/// A literal with a fraction is a decimal in these systems.
pub(super) fn nearest_integer(value: Expr, data_type: &DataType) -> Expr {
    if data_type.is_decimal() || data_type.is_floating() && value.as_literal().is_some() {
        return round(vec![value]);
    }
    if !data_type.is_floating() {
        return value;
    }
    let types = [DataType::Float64, DataType::Float64];
    let round = conversion("round_ties_even", types, |all| {
        Ok(Arc::new(
            all.as_primitive::<Float64Type>().unary::<_, Float64Type>(f64::round_ties_even),
        ))
    });
    round.call(vec![cast(value, DataType::Float64)])
}

/// Rounds the numbers of a mixed value like doubles, so that one stray string in a column does not change its casts.
pub(super) fn round_mixed(value: Expr) -> Expr {
    fn round(text: &str) -> Cow<'_, str> {
        // A double cannot hold all digits of a long number.
        let is_exact =
            |it: &f64| text.contains(['e', 'E']) || text.contains('.') && it.abs() < 1e15;
        let number = text.parse().ok().filter(is_exact);
        number.map_or(text.into(), |it| format!("{:.0}", it.round_ties_even()).into())
    }
    conversion(ROUND_MIXED, [DataType::Utf8View, DataType::Utf8View], |texts| {
        let texts = texts.as_string_view().iter().map(|text| text.map(round));
        Ok(Arc::new(texts.collect::<StringViewArray>()))
    })
    .call(vec![value])
}

/// Makes a cast of text or a mixed value fail on a fraction again. The value becomes plain text, because a plan can be analyzed twice.
pub(super) fn undo_rounding(converted: &mut Expr) {
    if let Expr::Cast(Cast { expr, .. }) = converted
        && let is_text = Step::RoundText.argument(expr).is_some()
        && let Expr::ScalarFunction(call) = &mut **expr
        && (is_text || call.name() == ROUND_MIXED)
    {
        **expr = cast(call.args.swap_remove(0), DataType::Utf8);
    }
}

/// Casts a mixed argument of `function` to the type of a numeric argument, with an error that explains the cast.
pub(super) fn mixed_as_number(value: Expr, function: &str, to: &DataType) -> Expr {
    let (name, target) = (format!("{function}_argument_as_{to}"), to.clone());
    let function = function.to_owned();
    conversion(&name, [DataType::Utf8View, to.clone()], move |texts| {
        let numbers = cast_with_options(texts, &target, &CastOptions::default())?;
        let mut rows = texts.as_string_view().iter().enumerate();
        if let Some(text) = rows.find_map(|(row, text)| text.filter(|_| numbers.is_null(row))) {
            return exec_err!(
                "cannot convert the value '{text}' to {target}, the type of the other argument of {function}\n\
                 put the number in quotes to get a mixed result, as in {function}(status, '0'), or use TRY_CAST(status AS DOUBLE)"
            );
        }
        super::codes::check(texts, &target)?;
        Ok(numbers)
    })
        .call(vec![value])
}

/// Returns an operation that fails on overflow. A chain such as `a + b + c` is one call, because `DataFusion` formats the name of
/// every nested call to find the type of the outer one. Planning then takes cubic time.
pub(super) fn checked(operator: Operator, left: Expr, right: Expr) -> Expr {
    let signature = Signature::variadic_any(Volatility::Immutable);
    let function = ScalarUDF::from(CheckedArithmetic { operator, signature });
    let mut operands = match left {
        Expr::ScalarFunction(chain) if *chain.func == function => chain.args,
        left => vec![left],
    };
    operands.push(right);
    function.call(operands)
}

/// An operation on integers of the same type, from left to right, that fails on overflow.
#[derive(Debug, PartialEq, Eq, Hash)]
struct CheckedArithmetic {
    operator: Operator,
    signature: Signature,
}

impl ScalarUDFImpl for CheckedArithmetic {
    fn name(&self) -> &'static str {
        match self.operator {
            Operator::Plus => "add",
            Operator::Minus => "subtract",
            _ => "multiply",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(arguments[0].clone())
    }

    fn return_field_from_args(&self, call: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        check_time_limit()?; // Calls with different operators are still nested.
        let is_nullable = call.arg_fields.iter().any(|field| field.is_nullable());
        Ok(Arc::new(Field::new(self.name(), call.arg_fields[0].data_type().clone(), is_nullable)))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let operation = match self.operator {
            Operator::Plus => numeric::add,
            Operator::Minus => numeric::sub,
            _ => numeric::mul,
        };
        let (first, rest) = call.args.split_first().expect("an operation has operands");
        rest.iter().try_fold(first.clone(), |left, right| apply(&left, right, operation))
    }
}

/// Returns the function `lossless(converted, original)`. It returns `converted`, but fails if that is a different number
/// than `original`.
pub(crate) fn lossless() -> ScalarUDF {
    lossless_with_hint(
        "declare a wider type, or convert the value explicitly: n BIGINT AS (round(n))",
    )
}

/// Returns [`lossless`] with a different hint in its error.
pub(super) fn lossless_with_hint(hint: &'static str) -> ScalarUDF {
    Lossless(Signature::any(2, Volatility::Immutable), hint).into()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Lossless(Signature, &'static str);

impl ScalarUDFImpl for Lossless {
    fn name(&self) -> &'static str {
        LOSSLESS
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(arguments[0].clone())
    }

    fn simplify(&self, mut call: Vec<Expr>, types: &SimplifyContext) -> Result<ExprSimplifyResult> {
        let (to, from) = (types.get_data_type(&call[0])?, types.get_data_type(&call[1])?);
        // Rounding is inherent in a conversion between floating-point types.
        let can_lose = to != from
            && to.is_numeric()
            && from.is_numeric()
            && !(to.is_floating() && from.is_floating());
        Ok(if can_lose {
            ExprSimplifyResult::Original(call)
        } else {
            ExprSimplifyResult::Simplified(call.swap_remove(0))
        })
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let converted = call.args[0].to_array(call.number_rows)?;
        let original = call.args[1].to_array(call.number_rows)?;
        let convert =
            |values: &ArrayRef, to| cast_with_options(values, to, &CastOptions::default());
        let mut differs = cmp::distinct(&convert(&converted, original.data_type())?, &original)?;
        // Arrow converts a decimal of more than 15 digits to a double exactly only through text.
        if differs.true_count() > 0 && original.data_type().is_floating() {
            let restored = convert(&convert(&converted, &DataType::Utf8)?, original.data_type())?;
            differs = cmp::distinct(&restored, &original)?;
        }
        if let Some(row) = differs.values().set_indices().next() {
            let (value, data_type) =
                (array_value_to_string(&original, row)?, converted.data_type());
            return exec_err!(
                "the value {value} does not fit a column of the type {data_type}\n{}",
                self.1
            );
        }
        Ok(ColumnarValue::Array(converted))
    }
}
