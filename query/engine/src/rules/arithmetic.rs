//! Gives decimals and dates result types that lose no digits and no time of day, in statements on logs and files.
//!
//! An analyzer rule cannot change types, so these corrections apply before and during planning.

use std::ops::ControlFlow;

use chrono::TimeDelta;
use datafusion::arrow::array::AsArray as _;
use datafusion::arrow::datatypes::{
    DECIMAL_DEFAULT_SCALE, DECIMAL128_MAX_PRECISION, DECIMAL256_MAX_PRECISION, DataType,
    IntervalUnit, TimeUnit,
};
use datafusion::common::{DFSchema, Result, ScalarValue, exec_err};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{
    Cast, ColumnarValue, Expr, ExprSchemable as _, Operator, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, TryCast, Volatility, cast, try_cast,
};
use datafusion::sql::sqlparser::ast::{
    self, BinaryOperator, ExactNumberInfo, UnaryOperator, Value, VisitorMut,
};

use crate::limits::QUOTIENT_FRACTION_DIGITS;
use crate::mixed::fraction_digits;

/// The operator that marks a cast to `NUMERIC` without a precision. Its right operand is unused.
const PLAIN_NUMERIC: &str = "$numeric";

/// Keeps a literal that is cast to a decimal from becoming a double first, and marks casts for [`ExactArithmetic`].
pub(crate) struct MarkDecimalCasts;

impl VisitorMut for MarkDecimalCasts {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        use ast::DataType::{Decimal, Numeric};
        let ast::Expr::Cast { expr: value, data_type: Decimal(size) | Numeric(size), .. } = expr
        else {
            return ControlFlow::Continue(());
        };
        if let Some(digits) = fraction_literal(value) {
            **value = ast::Expr::value(Value::SingleQuotedString(digits));
        }
        if *size == ExactNumberInfo::None {
            let null = || Box::new(ast::Expr::value(Value::Null));
            let op = BinaryOperator::Custom(PLAIN_NUMERIC.to_owned());
            let left = Box::new(std::mem::replace(expr, *null()));
            *expr = ast::Expr::BinaryOp { left, op, right: null() };
        }
        ControlFlow::Continue(())
    }
}

/// Returns the text of a number that has a decimal point or a negative exponent, in a form without an exponent.
fn fraction_literal(expr: &ast::Expr) -> Option<String> {
    match expr {
        ast::Expr::Nested(inner) => fraction_literal(inner),
        ast::Expr::UnaryOp { op: UnaryOperator::Minus, expr } => {
            fraction_literal(expr).filter(|it| !it.starts_with('-')).map(|it| format!("-{it}"))
        }
        ast::Expr::Value(literal) => match &literal.value {
            Value::Number(it, _) if it.contains('.') && !it.contains(['e', 'E', '_']) => {
                Some(it.clone())
            }
            Value::Number(it, _) if it.contains('-') => Some(it.parse::<f64>().ok()?.to_string()),
            _ => None,
        },
        _ => None,
    }
}

/// Plans the division of decimals, the sum of a date and an interval, and the marked casts.
#[derive(Debug)]
pub(crate) struct ExactArithmetic;

impl ExprPlanner for ExactArithmetic {
    fn plan_binary_op(
        &self,
        mut expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        match &expr.op {
            BinaryOperator::Custom(name) if name == PLAIN_NUMERIC => {
                return Ok(PlannerResult::Planned(plain_numeric(expr.left, schema)));
            }
            BinaryOperator::Divide => {
                if let Some(quotient) = divide(&expr.left, &expr.right, schema) {
                    return Ok(PlannerResult::Planned(quotient));
                }
            }
            BinaryOperator::Plus | BinaryOperator::Minus => {
                // The left operand may be a long chain, whose type takes long to compute.
                let (date, interval) = match expr.right.get_type(schema) {
                    Ok(DataType::Interval(_)) => (&mut expr.left, &expr.right),
                    Ok(DataType::Date32) => (&mut expr.right, &expr.left),
                    _ => return Ok(PlannerResult::Original(expr)),
                };
                if matches!(date.get_type(schema), Ok(DataType::Date32))
                    && matches!(interval.get_type(schema), Ok(DataType::Interval(_)))
                    && !is_whole_days(interval)
                {
                    let midnight = DataType::Timestamp(TimeUnit::Microsecond, None);
                    *date = cast(std::mem::take(date), midnight);
                }
            }
            _ => {}
        }
        Ok(PlannerResult::Original(expr))
    }
}

/// Returns whether an interval is a constant without a time of day.
fn is_whole_days(interval: &Expr) -> bool {
    match interval {
        Expr::Literal(value, _) => matches!(
            value.cast_to(&DataType::Interval(IntervalUnit::MonthDayNano)),
            Ok(ScalarValue::IntervalMonthDayNano(value)) if value.is_none_or(|it| {
                let time = TimeDelta::nanoseconds(it.nanoseconds);
                time == TimeDelta::days(time.num_days())
            })
        ),
        Expr::Cast(Cast { expr, .. }) | Expr::Negative(expr) => is_whole_days(expr),
        Expr::BinaryExpr(it) if matches!(it.op, Operator::Plus | Operator::Minus) => {
            is_whole_days(&it.left) && is_whole_days(&it.right)
        }
        Expr::Case(it) => it
            .when_then_expr
            .iter()
            .map(|it| &it.1)
            .chain(&it.else_expr)
            .all(|it| is_whole_days(it)),
        _ => false,
    }
}

/// Returns the number of digits before and after the point of an exact numeric type.
fn digits(data_type: &DataType) -> Option<(u8, u8)> {
    match *data_type {
        DataType::Decimal128(precision, scale) | DataType::Decimal256(precision, scale) => {
            let scale = u8::try_from(scale).ok()?;
            Some((precision.checked_sub(scale)?, scale))
        }
        _ => data_type.is_integer().then_some((20, 0)),
    }
}

fn wide_decimal(whole: u8, scale: u8) -> DataType {
    DataType::Decimal256((whole + scale).min(DECIMAL256_MAX_PRECISION), scale.cast_signed())
}

/// Returns the rounded quotient of two exact numbers, of which at least one is a decimal. Arrow truncates it four places
/// after those of the dividend.
fn divide(dividend: &Expr, divisor: &Expr, schema: &DFSchema) -> Option<Expr> {
    let right = divisor.get_type(schema).ok()?;
    let (divisor_whole, divisor_scale) = digits(&right)?;
    let left = dividend.get_type(schema).ok().filter(|it| it.is_decimal() || right.is_decimal())?;
    let (whole, scale) = digits(&left).filter(|it| it.1 + 4 <= DECIMAL256_MAX_PRECISION)?;
    let quotient =
        cast(dividend.clone(), wide_decimal(whole, scale.max(QUOTIENT_FRACTION_DIGITS - 3)))
            / cast(divisor.clone(), wide_decimal(divisor_whole, divisor_scale));
    Some(cast(quotient, wide_decimal(whole + divisor_scale, scale.max(QUOTIENT_FRACTION_DIGITS))))
}

/// Makes a cast to `NUMERIC` keep all digits of a decimal or a literal, and fail if it would round other text.
fn plain_numeric(mut converted: Expr, schema: &DFSchema) -> Expr {
    let convert = if matches!(converted, Expr::Cast(_)) { cast } else { try_cast };
    let (Expr::Cast(Cast { expr: value, .. }) | Expr::TryCast(TryCast { expr: value, .. })) =
        &mut converted
    else {
        return converted;
    };
    let literal = value.as_literal().and_then(|it| fraction_digits(it.try_as_str()??));
    match (literal.map(i8::try_from), value.get_type(schema)) {
        (Some(Ok(scale)), _) if scale <= DECIMAL_DEFAULT_SCALE => {}
        (Some(Ok(scale)), _) if scale < DECIMAL128_MAX_PRECISION.cast_signed() => {
            return convert(
                (**value).clone(),
                DataType::Decimal128(DECIMAL128_MAX_PRECISION, scale),
            );
        }
        (_, Ok(from @ (DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale))))
            if scale > DECIMAL_DEFAULT_SCALE =>
        {
            return convert((**value).clone(), from);
        }
        (_, Ok(from)) if from.is_string() => {
            let check = CheckFraction(Signature::any(1, Volatility::Immutable));
            **value = ScalarUDF::from(check).call(vec![std::mem::take(&mut **value)]);
        }
        _ => {}
    }
    converted
}

/// A function that returns its text, but fails if that is a number with more places than `NUMERIC` has.
#[derive(Debug, PartialEq, Eq, Hash)]
struct CheckFraction(Signature);

impl ScalarUDFImpl for CheckFraction {
    fn name(&self) -> &'static str {
        "check_fraction"
    }

    // The name of a result column does not mention a cast.
    fn schema_name(&self, arguments: &[Expr]) -> Result<String> {
        Ok(arguments[0].schema_name().to_string())
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8View)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let texts =
            call.args[0].cast_to(&DataType::Utf8View, None)?.into_array(call.number_rows)?;
        let is_rounded = |it: &&str| fraction_digits(it) > Some(DECIMAL_DEFAULT_SCALE.into());
        match texts.as_string_view().iter().flatten().find(is_rounded) {
            Some(text) => exec_err!(
                "the value '{text}' has more than the {DECIMAL_DEFAULT_SCALE} decimal places of NUMERIC\n\
                 give a precision and a scale, as in NUMERIC(38, 20), or cast it to DOUBLE"
            ),
            None => Ok(ColumnarValue::Array(texts)),
        }
    }
}
