//! Corrects explicit casts and the arithmetic of decimals and dates, in statements on logs and files.
//!
//! An analyzer rule can neither change types nor recognize an explicit cast, so these corrections apply before and during planning.
//! The types that they see are [final](super::final_types).

use std::borrow::Cow;
use std::fmt::Display;
use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, StringViewArray};
use datafusion::arrow::datatypes::{
    DECIMAL_DEFAULT_SCALE, DECIMAL128_MAX_PRECISION, DECIMAL128_MAX_SCALE, DataType, IntervalUnit,
    TimeUnit,
};
use datafusion::common::tree_node::TreeNode as _;
use datafusion::common::{DFSchema, Result, ScalarValue, exec_err, plan_err};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{
    Cast, ColumnarValue, Expr, ExprSchemable as _, Operator, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, TryCast, Volatility, cast, lit, try_cast,
};
use datafusion::sql::sqlparser::ast::{
    self, BinaryOperator, ExactNumberInfo, FunctionArg, FunctionArgExpr, FunctionArguments,
    UnaryOperator, Value, VisitorMut,
};

use super::as_text;
use super::differences::{as_interval, convert_operands};
use super::numbers::{TRUE_DIVIDE, keep_fraction, scaled_interval};
use super::quotients::{decimal_scale, dividend, wide_decimal, with_scale};
use super::rounding::check_fits_double;
use super::unsigned::{UNSIGNED_DIGITS, convert_unsigned, signed};
use crate::limits::{FACTOR_FRACTION_DIGITS, QUOTIENT_FRACTION_DIGITS};
use crate::mixed::{fraction_digits, without_exponent};
use crate::statement::arguments;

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

/// The operator that marks a call of `floor`, `ceil` or `trunc`, whose result has fewer places than its argument.
const SHORTENED: &str = "$shortened";

/// The operator that marks the operand of a cast to text.
const AS_TEXT: &str = "$text";

/// The operator that marks an operand that must be an interval if it is a difference of timestamps, and must have a sign.
const AS_INTERVAL: &str = "$interval";

/// The operator that marks a value that is later cast to the type of a column.
pub(super) const STORED: &str = "$stored";

/// Keeps a literal that is cast to a decimal from becoming a double first, and marks expressions for [`ExactArithmetic`].
pub(crate) struct MarkExactCasts;

impl VisitorMut for MarkExactCasts {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        use ast::DataType::{
            BigInt, Decimal, Int, Int2, Int4, Int8, Integer, Numeric, SmallInt, TinyInt,
        };
        mark_times(expr);
        if let ast::Expr::Function(call) = expr
            && call.name.to_string().eq_ignore_ascii_case(TRUE_DIVIDE)
            && let Some(&[left, right]) = arguments(call).as_deref()
        {
            let [left, right] = [left, right].map(|it| Box::new(it.clone()));
            *expr =
                ast::Expr::BinaryOp { left, op: BinaryOperator::Custom(TRUE_DIVIDE.into()), right };
        }
        if let ast::Expr::Floor { expr: value, .. } | ast::Expr::Ceil { expr: value, .. } = expr {
            mark(value, TRUNCATED);
            mark(expr, SHORTENED);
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
            mark(expr, if name == "round" { NARROWED } else { SHORTENED });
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
            | Int8(_) => EXACT_NUMBER,
            _ => return ControlFlow::Continue(()),
        };
        mark(expr, marker);
        ControlFlow::Continue(())
    }
}

/// Marks the operand of a cast to text, of a negation, and of the extraction of a field other than `epoch`.
fn mark_times(expr: &mut ast::Expr) {
    let is_epoch = |field: &dyn Display| field.to_string().to_lowercase().contains("epoch");
    let (value, marker) = match expr {
        ast::Expr::Cast { expr, data_type, .. } if is_text(data_type) => (&mut **expr, AS_TEXT),
        ast::Expr::UnaryOp { op: UnaryOperator::Minus, expr } => (&mut **expr, AS_INTERVAL),
        ast::Expr::Extract { field, expr, .. } if !is_epoch(field) => (&mut **expr, AS_INTERVAL),
        ast::Expr::Function(ast::Function {
            name, args: FunctionArguments::List(list), ..
        }) => match (&*name.to_string().to_lowercase(), &mut list.args[..]) {
            (
                "date_part" | "datepart",
                [field, FunctionArg::Unnamed(FunctionArgExpr::Expr(value))],
            ) if !is_epoch(field) => (value, AS_INTERVAL),
            _ => return,
        },
        _ => return,
    };
    // A mark would hide a literal from the rules that keep its digits.
    if !matches!(value, ast::Expr::Value(_)) && fraction_literal(value).is_none() {
        mark(value, marker);
    }
}

pub(crate) fn is_text(data_type: &ast::DataType) -> bool {
    use ast::DataType::{Char, CharVarying, Character, CharacterVarying, String, Text, Varchar};
    matches!(
        data_type,
        Text | Varchar(_)
            | Char(_)
            | Character(_)
            | CharVarying(_)
            | CharacterVarying(_)
            | String(_)
    )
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

pub(super) fn mark(expr: &mut ast::Expr, marker: &str) {
    let null = || Box::new(ast::Expr::value(Value::Null));
    let left = Box::new(std::mem::replace(expr, *null()));
    *expr =
        ast::Expr::BinaryOp { left, op: BinaryOperator::Custom(marker.to_owned()), right: null() };
}

/// Returns the text of a number that has a decimal point or an exponent, in a form without an exponent.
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
            Value::Number(it, _) if it.contains(['e', 'E']) => without_exponent(it),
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
        keep_fraction(&mut expr, schema);
        if let Some(interval) = scaled_interval(&expr, schema) {
            return Ok(PlannerResult::Planned(interval));
        }
        convert_operands(&mut expr, schema);
        convert_unsigned(&mut expr, schema);
        match &expr.op {
            BinaryOperator::Custom(name) if name == AS_TEXT => {
                as_text::convert(&mut expr.left, schema);
                return Ok(PlannerResult::Planned(expr.left));
            }
            BinaryOperator::Custom(name) if name == AS_INTERVAL => {
                return Ok(PlannerResult::Planned(signed(as_interval(expr.left, schema), schema)));
            }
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
            BinaryOperator::Custom(name) if name == STORED => {
                let places = lit(i64::from(QUOTIENT_FRACTION_DIGITS));
                return Ok(PlannerResult::Planned(with_places(expr.left, &places, schema)));
            }
            BinaryOperator::Custom(name) if name == NARROWED => {
                return Ok(PlannerResult::Planned(narrowed(expr.left, schema)));
            }
            BinaryOperator::Custom(name) if name == SHORTENED => {
                return Ok(PlannerResult::Planned(without_zeros(expr.left, schema)));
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
                    let product = factor(expr.left, left) * factor(expr.right, right);
                    return Ok(PlannerResult::Planned(narrowed(product, schema)));
                }
            }
            BinaryOperator::Plus | BinaryOperator::Minus => refine_time(&mut expr, schema),
            BinaryOperator::Eq | BinaryOperator::NotEq => read_boolean(&mut expr, schema),
            BinaryOperator::BitwiseXor => check_xor(&expr, schema)?,
            _ => {}
        }
        Ok(PlannerResult::Original(expr))
    }
}

/// Limits the places that a factor contributes to the type of a product. The product is still computed from all of them.
fn factor(value: Expr, places: i8) -> Expr {
    if places > FACTOR_FRACTION_DIGITS {
        cast(Step::Unrounded.of(value), wide_decimal(FACTOR_FRACTION_DIGITS))
    } else {
        cast(value, wide_decimal(places))
    }
}

/// Casts a string literal that is compared with a boolean. Without that, a select list finds no type for the comparison.
fn read_boolean(comparison: &mut RawBinaryExpr, schema: &DFSchema) {
    let (text, other) = match comparison.left {
        Expr::Literal(..) => (&mut comparison.left, &comparison.right),
        _ => (&mut comparison.right, &comparison.left),
    };
    if text.as_literal().is_some_and(|it| it.data_type().is_string())
        && matches!(other.get_type(schema), Ok(DataType::Boolean))
    {
        *text = cast(std::mem::take(text), DataType::Boolean);
    }
}

fn check_xor(operation: &RawBinaryExpr, schema: &DFSchema) -> Result<()> {
    let has_fraction =
        |it: &Expr| it.get_type(schema).is_ok_and(|it| it.is_floating() || it.is_decimal());
    if has_fraction(&operation.right) || has_fraction(&operation.left) {
        return plan_err!("^ is the exclusive or of integers\nuse power(a, b) for a power");
    }
    Ok(())
}

/// Casts a date or a coarse timestamp to microseconds, unless the interval that is added is a multiple of its unit.
fn refine_time(sum: &mut RawBinaryExpr, schema: &DFSchema) {
    // The left operand may be a long chain, whose type takes long to compute.
    let (time, interval) = match sum.right.get_type(schema) {
        Ok(DataType::Interval(_)) => (&mut sum.left, &sum.right),
        Ok(DataType::Date32 | DataType::Timestamp(..)) => (&mut sum.right, &sum.left),
        _ => return,
    };
    let (unit_ns, zone) = match time.get_type(schema) {
        Ok(DataType::Date32) => (86_400 * 1_000_000_000, None),
        Ok(DataType::Timestamp(TimeUnit::Second, zone)) => (1_000_000_000, zone),
        Ok(DataType::Timestamp(TimeUnit::Millisecond, zone)) => (1_000_000, zone),
        _ => return,
    };
    if matches!(interval.get_type(schema), Ok(DataType::Interval(_)))
        && !is_multiple(interval, unit_ns)
    {
        *time = cast(std::mem::take(time), DataType::Timestamp(TimeUnit::Microsecond, zone));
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

/// Drops the places that truncating a quotient has made zero.
fn without_zeros(call: Expr, schema: &DFSchema) -> Expr {
    let Expr::ScalarFunction(function) = &call else { return call };
    let places = match function.args.get(1).map(Expr::as_literal) {
        None => 0,
        Some(Some(&ScalarValue::Int64(Some(it)))) if let Ok(it) = i8::try_from(it.max(0)) => it,
        Some(_) => return call,
    };
    match call.get_type(schema) {
        Ok(DataType::Decimal128(precision, scale) | DataType::Decimal256(precision, scale))
            if let digits @ ..=DECIMAL128_MAX_PRECISION =
                precision.saturating_sub_signed(scale).saturating_add_signed(places)
                && places < scale
                && has_quotient(&call) =>
        {
            cast(call, DataType::Decimal128(digits.max(UNSIGNED_DIGITS), places))
        }
        _ => call,
    }
}

/// Limits the digits before the point. `DataFusion` finds no common type for decimals of both widths that need more than 76 digits.
fn narrowed(value: Expr, schema: &DFSchema) -> Expr {
    match value.get_type(schema) {
        Ok(DataType::Decimal256(_, scale)) => cast(value, wide_decimal(scale)),
        _ => value,
    }
}

/// Returns whether an interval is a constant whose time of day is a multiple of a unit.
pub(super) fn is_multiple(interval: &Expr, unit_ns: i64) -> bool {
    match interval {
        Expr::Literal(value, _) => matches!(
            value.cast_to(&DataType::Interval(IntervalUnit::MonthDayNano)),
            Ok(ScalarValue::IntervalMonthDayNano(value)) if value.is_none_or(|it| it.nanoseconds % unit_ns == 0)
        ),
        Expr::Cast(Cast { expr, .. }) | Expr::Negative(expr) => is_multiple(expr, unit_ns),
        Expr::BinaryExpr(it) if matches!(it.op, Operator::Plus | Operator::Minus) => {
            is_multiple(&it.left, unit_ns) && is_multiple(&it.right, unit_ns)
        }
        Expr::Case(it) => {
            let mut results = it.when_then_expr.iter().map(|it| &it.1).chain(&it.else_expr);
            results.all(|it| is_multiple(it, unit_ns))
        }
        _ => false,
    }
}

/// Makes a cast to an integer round text, and a cast to a decimal use all places of a quotient.
pub(super) fn exact_cast(mut converted: Expr, schema: &DFSchema) -> Expr {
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
    }
    converted
}

/// Returns whether a value has a quotient, or a product that also has more places than its type.
pub(super) fn has_quotient(value: &Expr) -> bool {
    let is_marked =
        |it: &Expr| Step::Precise.argument(it).or(Step::Unrounded.argument(it)).is_some();
    value.exists(|it| Ok(is_marked(it))).unwrap_or(false)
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
    /// Returns its argument, which is then treated like a quotient: only the end of its expression is rounded.
    Unrounded,
}

impl Step {
    pub(super) fn of(self, value: Expr) -> Expr {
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
            Self::Unrounded => "unrounded",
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
            Step::Precise | Step::Unrounded | Step::FitsDouble => arguments[0].clone(),
            _ => DataType::Utf8View,
        })
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        if self.0 == Step::FitsDouble {
            check_fits_double(&call.args[0].to_array(1)?)?;
        }
        if matches!(self.0, Step::Precise | Step::Unrounded | Step::FitsDouble) {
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
