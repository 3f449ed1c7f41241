//! Corrects explicit casts and the arithmetic of decimals and dates, in statements on logs and files.
//!
//! An analyzer rule can neither change types nor recognize an explicit cast, so these corrections apply before and during planning.
//! The types that they see are [final](super::final_types).

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::Arc;

use chrono::TimeDelta;
use datafusion::arrow::array::{AsArray as _, StringViewArray};
use datafusion::arrow::datatypes::{
    DECIMAL_DEFAULT_SCALE, DECIMAL128_MAX_PRECISION, DECIMAL128_MAX_SCALE, DataType, IntervalUnit,
    TimeUnit,
};
use datafusion::common::tree_node::TreeNode as _;
use datafusion::common::{DFSchema, Result, ScalarValue, exec_err};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{
    Case, Cast, ColumnarValue, Expr, ExprSchemable as _, Operator, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, TryCast, Volatility, cast, lit, try_cast,
};
use datafusion::sql::sqlparser::ast::{
    self, BinaryOperator, ExactNumberInfo, FunctionArg, FunctionArgExpr, FunctionArguments,
    UnaryOperator, Value, VisitorMut,
};

use super::casts::EXPLICIT;
use super::numbers::scaled_interval;
use super::quotients::{decimal_scale, dividend, wide_decimal, with_scale};
use super::rounding::check_fits_double;
use crate::json::{Digits, Length};
use crate::limits::{FACTOR_FRACTION_DIGITS, QUOTIENT_FRACTION_DIGITS};
use crate::mixed::{fraction_digits, without_exponent};

/// The operator that marks a cast to `NUMERIC` without a precision. Its right operand is unused.
const PLAIN_NUMERIC: &str = "$numeric";

/// The operator that marks the other casts to exact numbers.
const EXACT_NUMBER: &str = "$exact";

/// The operator that marks the first argument of `trunc`, `floor` and `ceil`. Its right operand is the number of places, if any.
const TRUNCATED: &str = "$truncated";

/// The same for `round`.
const ROUNDED: &str = "$rounded";

/// The operator that marks a call of `round`, whose result has more digits before the point than its argument.
const NARROWED: &str = "$narrowed";

/// The operator that marks `nullif` or a simple `CASE` whose value is matched with a long literal.
const MATCHED: &str = "$matched";

/// Keeps a literal that is cast to a decimal from becoming a double first, and marks expressions for [`ExactArithmetic`].
pub(crate) struct MarkExactCasts;

impl VisitorMut for MarkExactCasts {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        use ast::DataType::{
            BigInt, Decimal, Int, Int2, Int4, Int8, Integer, Numeric, SmallInt, TinyInt,
        };
        if let ast::Expr::Floor { expr: value, .. } | ast::Expr::Ceil { expr: value, .. } = expr {
            mark(value, TRUNCATED);
        }
        if let ast::Expr::Function(call) = expr
            && let name @ ("round" | "trunc" | "floor" | "ceil") =
                &*call.name.to_string().to_lowercase()
            && let FunctionArguments::List(list) = &mut call.args
            && let [FunctionArg::Unnamed(FunctionArgExpr::Expr(value)), rest @ ..] =
                &mut list.args[..]
        {
            mark(value, if name == "round" { ROUNDED } else { TRUNCATED });
            if let [FunctionArg::Unnamed(FunctionArgExpr::Expr(places))] = rest
                && let ast::Expr::BinaryOp { right, .. } = value
            {
                **right = most_places(places);
            }
            if name == "round" {
                mark(expr, NARROWED);
            }
        }
        for operand in compared(expr) {
            keep_long_literal(operand);
        }
        if matched(expr).into_iter().map(keep_long_literal).filter(|it| *it).count() > 0 {
            mark(expr, MATCHED);
        }
        let ast::Expr::Cast { expr: value, data_type, .. } = expr else {
            return ControlFlow::Continue(());
        };
        let marker = match data_type {
            Decimal(size) | Numeric(size) => {
                if let Some(digits) = fraction_literal(value) {
                    **value = ast::Expr::value(Value::SingleQuotedString(digits));
                }
                if *size == ExactNumberInfo::None { PLAIN_NUMERIC } else { EXACT_NUMBER }
            }
            TinyInt(_) | SmallInt(_) | Int(_) | Integer(_) | BigInt(_) | Int2(_) | Int4(_)
            | Int8(_) => {
                keep_long_literal(value);
                EXACT_NUMBER
            }
            _ => return ControlFlow::Continue(()),
        };
        mark(expr, marker);
        ControlFlow::Continue(())
    }
}

/// Returns a literal with the places that a quotient needs, so that it can be rounded to these.
fn most_places(places: &ast::Expr) -> ast::Expr {
    match places {
        ast::Expr::Value(literal) if !matches!(literal.value, Value::Placeholder(_)) => {
            places.clone()
        }
        ast::Expr::UnaryOp { op: UnaryOperator::Minus, .. } => ast::Expr::value(Value::Null),
        _ => ast::Expr::value(Value::Number(QUOTIENT_FRACTION_DIGITS.to_string(), false)),
    }
}

/// Returns the operands of a comparison, `BETWEEN` or an `IN` list.
fn compared(expr: &mut ast::Expr) -> Vec<&mut ast::Expr> {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    match expr {
        ast::Expr::BinaryOp { left, op: Eq | NotEq | Lt | LtEq | Gt | GtEq, right }
        | ast::Expr::IsDistinctFrom(left, right)
        | ast::Expr::IsNotDistinctFrom(left, right) => vec![left, right],
        ast::Expr::Between { expr, low, high, .. } => vec![expr, low, high],
        ast::Expr::InList { expr, list, .. } => list.iter_mut().chain([&mut **expr]).collect(),
        _ => Vec::new(),
    }
}

/// Returns the values that `nullif` or a simple `CASE` compares its first operand with.
fn matched(expr: &mut ast::Expr) -> Vec<&mut ast::Expr> {
    match expr {
        ast::Expr::Case { operand: Some(_), conditions, .. } => {
            conditions.iter_mut().map(|it| &mut it.condition).collect()
        }
        ast::Expr::Function(call) if call.name.to_string().eq_ignore_ascii_case("nullif") => {
            let FunctionArguments::List(list) = &mut call.args else { return Vec::new() };
            match &mut list.args[..] {
                [_, FunctionArg::Unnamed(FunctionArgExpr::Expr(other))] => vec![other],
                _ => Vec::new(),
            }
        }
        _ => Vec::new(),
    }
}

/// Makes doubles of the long literals in `nullif` or a simple `CASE` again, unless they are matched with an exact number.
fn match_inexactly(expr: &mut Expr, schema: &DFSchema) {
    let (value, others): (&Expr, Vec<&mut Expr>) = match expr {
        Expr::Case(Case { expr: Some(value), when_then_expr, .. }) => {
            (value, when_then_expr.iter_mut().map(|it| &mut *it.0).collect())
        }
        Expr::ScalarFunction(call) => {
            let [value, other] = &mut call.args[..] else { return };
            (value, vec![other])
        }
        _ => return,
    };
    if value.get_type(schema).is_ok_and(|it| it.is_decimal() || it.is_integer()) {
        return;
    }
    for other in others {
        if let Expr::Cast(it) = other
            && it.field.data_type().is_decimal()
            && let Some(text) = it.expr.as_literal().and_then(|it| it.try_as_str()?)
            && let Ok(double) = text.parse::<f64>()
        {
            *other = lit(double);
        }
    }
}

/// Makes a decimal of a literal that a double would change, also in a row. Returns whether `literal` itself is replaced.
fn keep_long_literal(literal: &mut ast::Expr) -> bool {
    if let ast::Expr::Tuple(row) = literal {
        for element in row {
            keep_long_literal(element);
        }
    }
    let Some(text) = fraction_literal(literal) else { return false };
    let Digits { whole, places, length } = Digits::of(text.as_bytes());
    let precision = whole.saturating_add(places);
    // From 16 digits, a double also equals several integers.
    let is_long = (length > Length::Double || u32::from(whole) > f64::DIGITS)
        && precision <= DECIMAL128_MAX_PRECISION;
    if is_long {
        let size = ExactNumberInfo::PrecisionAndScale(precision.into(), places.into());
        *literal = ast::Expr::Cast {
            kind: ast::CastKind::Cast,
            expr: Box::new(ast::Expr::value(Value::SingleQuotedString(text))),
            data_type: ast::DataType::Decimal(size),
            array: false,
            format: None,
        };
    }
    is_long
}

pub(super) fn mark(expr: &mut ast::Expr, marker: &str) {
    let null = || Box::new(ast::Expr::value(Value::Null));
    let left = Box::new(std::mem::replace(expr, *null()));
    *expr =
        ast::Expr::BinaryOp { left, op: BinaryOperator::Custom(marker.to_owned()), right: null() };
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

/// Plans quotients and products of decimals, arithmetic with intervals, and the marked expressions.
#[derive(Debug)]
pub(crate) struct ExactArithmetic;

impl ExprPlanner for ExactArithmetic {
    fn plan_binary_op(
        &self,
        mut expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        if let Some(interval) = scaled_interval(&expr, schema) {
            return Ok(PlannerResult::Planned(interval));
        }
        match &expr.op {
            BinaryOperator::Custom(name) if name == PLAIN_NUMERIC => {
                return Ok(PlannerResult::Planned(exact_cast(
                    plain_numeric(expr.left, schema),
                    schema,
                )));
            }
            BinaryOperator::Custom(name) if name == EXACT_NUMBER => {
                return Ok(PlannerResult::Planned(exact_cast(expr.left, schema)));
            }
            BinaryOperator::Custom(name) if name == TRUNCATED || name == ROUNDED => {
                let value = with_places(expr.left, &expr.right, schema);
                let value =
                    if name == TRUNCATED { before_truncation(value, schema) } else { value };
                return Ok(PlannerResult::Planned(value));
            }
            BinaryOperator::Custom(name) if name == MATCHED => {
                match_inexactly(&mut expr.left, schema);
                return Ok(PlannerResult::Planned(expr.left));
            }
            BinaryOperator::Custom(name) if name == NARROWED => {
                return Ok(PlannerResult::Planned(narrowed(expr.left, schema)));
            }
            BinaryOperator::Divide
                if [&expr.right, &expr.left]
                    .iter()
                    .any(|it| decimal_scale(it, schema).is_some()) =>
            {
                let quotient = dividend(expr.left, &expr.right, schema) / expr.right;
                return Ok(PlannerResult::Planned(narrowed(Step::Precise.of(quotient), schema)));
            }
            BinaryOperator::Multiply => {
                if let Some(right) = decimal_scale(&expr.right, schema)
                    && let Some(left) = decimal_scale(&expr.left, schema)
                    // Such a product would leave little room before the point.
                    && left.saturating_add(right) > 2 * DECIMAL_DEFAULT_SCALE
                {
                    let fit =
                        |it, scale: i8| cast(it, wide_decimal(scale.min(FACTOR_FRACTION_DIGITS)));
                    let product = fit(expr.left, left) * fit(expr.right, right);
                    return Ok(PlannerResult::Planned(narrowed(product, schema)));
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

/// Gives an expression with a quotient the places that a function rounds it to.
fn with_places(value: Expr, places: &Expr, schema: &DFSchema) -> Expr {
    if let Some(ScalarValue::Int64(Some(places))) = places.as_literal()
        && let Ok(places) = i8::try_from((*places).min(DECIMAL128_MAX_SCALE.into()))
        && decimal_scale(&value, schema).is_some_and(|it| it < places)
        && has_quotient(&value)
    {
        return with_scale(value, places, schema);
    }
    value
}

/// Checks a long integer, which becomes a double, and gives a decimal a digit for the carry of `floor` and `ceil`.
fn before_truncation(value: Expr, schema: &DFSchema) -> Expr {
    match value.get_type(schema) {
        Ok(DataType::Int64 | DataType::UInt64) => Step::FitsDouble.of(value),
        Ok(DataType::Decimal128(precision @ ..DECIMAL128_MAX_PRECISION, scale)) => {
            cast(value, DataType::Decimal128(precision + 1, scale))
        }
        _ => value,
    }
}

/// Limits the digits before the point. `DataFusion` finds no common type for decimals of both widths that need more than 76 digits.
fn narrowed(value: Expr, schema: &DFSchema) -> Expr {
    match value.get_type(schema) {
        Ok(DataType::Decimal256(_, scale)) => cast(value, wide_decimal(scale)),
        _ => value,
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

/// Makes a cast to an integer round text, and a cast to a decimal use all places of a quotient.
fn exact_cast(mut converted: Expr, schema: &DFSchema) -> Expr {
    if let Expr::Cast(Cast { expr: value, field }) | Expr::TryCast(TryCast { expr: value, field }) =
        &mut converted
    {
        if field.data_type().is_integer() {
            if value.get_type(schema).is_ok_and(|it| it.is_string()) {
                **value = Step::RoundText.of(std::mem::take(&mut **value));
            }
        } else if has_quotient(value) {
            **value = Step::Precise.of(std::mem::take(&mut **value));
        }
        if field.data_type().is_decimal() && value.get_type(schema).is_ok_and(|it| it.is_floating())
        {
            *field = Arc::new(field.as_ref().clone().with_name(EXPLICIT));
        }
    }
    converted
}

fn has_quotient(value: &Expr) -> bool {
    value.exists(|it| Ok(Step::Precise.argument(it).is_some())).unwrap_or(false)
}

/// Makes a cast to `NUMERIC` keep all digits of a decimal or a literal, and a `CAST` fail if it would round other text.
fn plain_numeric(mut converted: Expr, schema: &DFSchema) -> Expr {
    let may_fail = matches!(converted, Expr::Cast(_));
    let convert = if may_fail { cast } else { try_cast };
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
        (_, Ok(from)) if from.is_string() && may_fail => {
            **value = Step::CheckFraction.of(std::mem::take(&mut **value));
        }
        _ => {}
    }
    converted
}

/// A function of one argument that does not appear in the name of a result column.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Step {
    /// Returns its text, but fails if that is a number with more places than `NUMERIC` has.
    CheckFraction,
    /// Returns its argument, but fails if that is an integer that a double cannot hold.
    FitsDouble,
    /// Rounds a number in text to an integer. A tie goes away from zero.
    RoundText,
    /// Returns its argument. It marks a quotient, or a cast of one, for [`super::quotients`].
    Precise,
}

impl Step {
    fn of(self, value: Expr) -> Expr {
        ScalarUDF::from(StepFunction(self, Signature::any(1, Volatility::Immutable)))
            .call(vec![value])
    }

    /// Returns the argument of `expr`, if that is a call of this function.
    pub(super) fn argument(self, expr: &Expr) -> Option<&Expr> {
        let Expr::ScalarFunction(call) = expr else { return None };
        call.args.first().filter(|_| call.name() == self.name())
    }

    fn name(self) -> &'static str {
        match self {
            Self::CheckFraction => "check_fraction",
            Self::FitsDouble => "fits_double",
            Self::RoundText => "round_text",
            Self::Precise => "precise",
        }
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct StepFunction(Step, Signature);

impl ScalarUDFImpl for StepFunction {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn schema_name(&self, arguments: &[Expr]) -> Result<String> {
        Ok(arguments[0].schema_name().to_string())
    }

    fn signature(&self) -> &Signature {
        &self.1
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(match self.0 {
            Step::Precise | Step::FitsDouble => arguments[0].clone(),
            _ => DataType::Utf8View,
        })
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        if self.0 == Step::FitsDouble {
            check_fits_double(&call.args[0].to_array(1)?)?;
        }
        if matches!(self.0, Step::Precise | Step::FitsDouble) {
            return Ok(call.args[0].clone());
        }
        let all = call.args[0].cast_to(&DataType::Utf8View, None)?.into_array(call.number_rows)?;
        let texts = all.as_string_view();
        let is_rounded = |it: &&str| fraction_digits(it) > Some(DECIMAL_DEFAULT_SCALE.into());
        if self.0 == Step::CheckFraction {
            if let Some(text) = texts.iter().flatten().find(is_rounded) {
                return exec_err!(
                    "the value '{text}' has more than the {DECIMAL_DEFAULT_SCALE} decimal places of NUMERIC\n\
                     give a precision and a scale, as in NUMERIC(38, 20), or cast it to DOUBLE"
                );
            }
        } else if texts.iter().flatten().any(|it| nearest_integer(it).is_some()) {
            let round = |it| nearest_integer(it).map_or(it.into(), Cow::from);
            let texts: StringViewArray = texts.iter().map(|it| it.map(round)).collect();
            return Ok(ColumnarValue::Array(Arc::new(texts)));
        }
        Ok(ColumnarValue::Array(all))
    }
}

/// Rounds a number that has a fraction or an exponent. Returns `None` for other text.
fn nearest_integer(text: &str) -> Option<String> {
    let number = text.contains(['.', 'e', 'E']).then(|| without_exponent(text))??;
    let (whole, fraction) = number.split_once('.')?;
    let carry = i128::from(fraction >= "5") * if whole.starts_with('-') { -1 } else { 1 };
    Some(whole.parse::<i128>().ok()?.checked_add(carry)?.to_string())
}
