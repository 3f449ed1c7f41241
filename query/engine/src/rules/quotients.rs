//! Rounds an expression with a quotient of decimals once, at its end.
//!
//! Arrow truncates a quotient four places after those of the dividend. The result keeps that type, but the quotient and the
//! arithmetic on it become one exact [`Formula`], so `1.00 / 3 * 3` is 1.

use datafusion::arrow::datatypes::{
    DECIMAL_DEFAULT_SCALE, DECIMAL128_MAX_PRECISION, DECIMAL256_MAX_PRECISION,
    DECIMAL256_MAX_SCALE, DataType, Field,
};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::binary::decimal_coercion;
use datafusion::logical_expr::expr_rewriter::unnormalize_col;
use datafusion::logical_expr::{
    Aggregate, BinaryExpr, Cast, Expr, ExprSchemable as _, LogicalPlan, Operator, TryCast, Window,
    cast, lit,
};
use datafusion::optimizer::AnalyzerRule;

use super::arithmetic::{Step, has_quotient};
use super::literals::Size;
use super::rational::Formula;
use super::unsigned::{UNSIGNED_DIGITS, integral_cast, is_integral};
use super::{call_parts, carried, compared_operands, input_schema, rewrite_expressions};
use crate::limits::{
    FACTOR_FRACTION_DIGITS, INTERMEDIATE_FRACTION_DIGITS, QUOTIENT_FRACTION_DIGITS,
    SUMMAND_PRECISION, WHOLE_QUOTIENT_FRACTION_DIGITS,
};

/// The places that Arrow adds to those of a dividend.
const ADDED_PLACES: i8 = 4;

/// The places that a dividend needs for a quotient with [`QUOTIENT_FRACTION_DIGITS`].
pub(super) const LEAST_DIVIDEND_PLACES: i8 = QUOTIENT_FRACTION_DIGITS - ADDED_PLACES;

/// The least places of a dividend whose quotient has 128 bits. That quotient has the places of `NUMERIC`.
const NARROW_DIVIDEND_PLACES_MIN: u16 = 6;

/// The most places of a dividend whose quotient has 128 bits. That leaves 16 digits before the point.
const NARROW_DIVIDEND_PLACES_MAX: i8 = 18;

/// The name of the field of the cast that gives an average of quotients their places.
pub(super) const AVERAGE: &str = "average";

/// The analyzer rule.
///
/// An aggregate or window function gets rounded quotients. The rest of the statement must then compute with the same values, or
/// `q * 100` would exceed `max(q) * 100`.
#[derive(Debug)]
pub(super) struct RoundQuotients;

impl AnalyzerRule for RoundQuotients {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let aggregated = &aggregated_values(&plan)?;
        let combine = |node: LogicalPlan| {
            let schema = &input_schema(&node);
            rewrite_expressions(node, |expr| Quotients { schema, aggregated }.rewrite(expr))
        };
        let rewrite = |node| {
            if aggregated.is_empty() { carried::rewrite(node, combine) } else { combine(node) }
        };
        Ok(plan.transform_up_with_subqueries(|it| rewrite(it).map(Transformed::yes))?.data)
    }

    fn name(&self) -> &'static str {
        "round_quotients"
    }
}

/// An argument of an aggregate or window function that has the places of a quotient.
struct AggregatedValue {
    /// Its formula, if it has one, without the qualifiers of columns.
    formula: Option<Formula>,
    data_type: DataType,
}

fn aggregated_values(plan: &LogicalPlan) -> Result<Vec<AggregatedValue>> {
    let mut found = Vec::new();
    plan.apply_with_subqueries(|node| {
        let (LogicalPlan::Aggregate(Aggregate { aggr_expr: calls, .. })
        | LogicalPlan::Window(Window { window_expr: calls, .. })) = node
        else {
            return Ok(TreeNodeRecursion::Continue);
        };
        let schema = &input_schema(node);
        let rewrite = |it| Quotients { schema, aggregated: &[] }.rewrite(it).map(Transformed::yes);
        for call in calls {
            if let Some((_, [value, ..], _)) = call_parts(&mut call.clone().unalias_nested().data)
                && decimal_scale(uncoerced(value, schema), schema) >= Some(DECIMAL_DEFAULT_SCALE)
            {
                let (data_type, value) = (value.get_type(schema)?, value.clone());
                let value = unnormalize_col(value.transform_up(rewrite)?.data);
                // A product of a column has the same value wherever it occurs.
                if !matches!(&value, Expr::BinaryExpr(it) if it.op == Operator::Multiply) {
                    found.push(AggregatedValue { formula: Formula::of(&value), data_type });
                }
            }
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(found)
}

struct Quotients<'a> {
    schema: &'a DFSchema,
    aggregated: &'a [AggregatedValue],
}

impl Quotients<'_> {
    fn rewrite(&self, mut expr: Expr) -> Result<Expr> {
        use Operator::{Divide, Minus, Modulo, Multiply, Plus};
        if let Some(value) = Step::Precise.argument(&expr) {
            return match value {
                Expr::BinaryExpr(it) if it.op == Divide => self.combine(value, it),
                // It is the argument of an explicit cast, whose rounding later operations must see.
                _ => Ok(self.intermediate(value).unwrap_or_else(|| value.clone())),
            };
        }
        if let Some(value) = Step::Unrounded.argument(&expr) {
            return Ok(self.formula(value).rounded(value.get_type(self.schema)?));
        }
        match &mut expr {
            Expr::BinaryExpr(it)
                if matches!(it.op, Plus | Minus | Multiply | Modulo)
                    && Formula::of(&it.left).or_else(|| Formula::of(&it.right)).is_some() =>
            {
                return self.combine(&Expr::BinaryExpr(it.clone()), it);
            }
            Expr::Negative(value) if let Some(formula) = Formula::of(value) => {
                return Ok(formula.negative().rounded(value.get_type(self.schema)?));
            }
            Expr::Cast(Cast { expr: value, field })
                if let Some(formula) = Formula::of(value)
                    && let to = field.data_type()
                    && (to.is_decimal() || *to == DataType::Float64) =>
            {
                return Ok(formula.rounded(to.clone()));
            }
            Expr::Cast(Cast { expr: value, field })
            | Expr::TryCast(TryCast { expr: value, field })
                if field.data_type().is_numeric()
                    && let Some(exact) = self.intermediate(value) =>
            {
                **value = exact;
            }
            Expr::ScalarFunction(call)
                if call.name() == "abs"
                    && let Some(formula) = Formula::of(&call.args[0]) =>
            {
                return Ok(formula.absolute().rounded(call.args[0].get_type(self.schema)?));
            }
            Expr::ScalarFunction(call)
                if matches!(call.name(), "round" | "trunc" | "floor" | "ceil")
                    && let Some(value) = self.intermediate(&call.args[0]) =>
            {
                let mut value = call.func.call([&[value], &call.args[1..]].concat());
                // With a variable number of places, the final cast would round.
                if call.name() == "trunc" {
                    let places = self.scale(&call.args[0]).unwrap_or(0);
                    value = call.func.call(vec![value, lit(i64::from(places))]);
                }
                return Ok(cast(value, expr.get_type(self.schema)?));
            }
            other => {
                if chosen(other).iter().any(|it| Formula::of(it).is_some()) {
                    let result = other.get_type(self.schema)?;
                    // With few spare places, rounding twice would often change the last digit.
                    let is_tight = self.scale(other) > Some(FACTOR_FRACTION_DIGITS);
                    self.widen(chosen(other), is_tight);
                    return Ok(Formula::operand(expr).rounded(result));
                }
                self.compare(compared_operands(other));
            }
        }
        Ok(expr)
    }

    /// Makes one formula of `expr`, which is `operation`, and of the formulas among its operands.
    fn combine(&self, expr: &Expr, operation: &BinaryExpr) -> Result<Expr> {
        if self.scale(expr).is_none() {
            return Ok(expr.clone());
        }
        let operands = [&*operation.left, &*operation.right];
        // The difference between a quotient and its copy must be zero.
        let is_rounded = operation.op == Operator::Minus && self.has_copy(&operands);
        let [left, right] = operands
            .map(|it| if is_rounded { Formula::operand(it.clone()) } else { self.formula(it) });
        Ok(left.binary(operation.op, right).rounded(expr.get_type(self.schema)?))
    }

    fn formula(&self, value: &Expr) -> Formula {
        let Some(formula) = Formula::of(value) else {
            return Formula::operand(uncoerced(value, self.schema).clone());
        };
        let is_same = |it: &&AggregatedValue| {
            it.formula.is_some() && it.formula == Formula::of(&unnormalize_col(value.clone()))
        };
        match self.aggregated.iter().find(is_same) {
            Some(it) => Formula::operand(formula.rounded(it.data_type.clone())),
            None => formula,
        }
    }

    /// Makes a comparison use the unrounded values of its operands, unless one may be a copy.
    fn compare(&self, operands: Vec<&mut Expr>) {
        let values: Vec<&Expr> = operands.iter().map(|it| &**it).collect();
        if values.iter().any(|it| Formula::of(it).is_some()) && !self.has_copy(&values) {
            self.widen(operands, false);
        }
    }

    /// Returns whether a column or subquery among the operands may be a rounded copy of another operand.
    fn has_copy(&self, operands: &[&Expr]) -> bool {
        let Some(quotient) = operands.iter().find(|it| Formula::of(it).is_some()) else {
            return false;
        };
        let scale = self.scale(quotient);
        operands.iter().any(|it| {
            Formula::of(it).is_none()
                && self.scale(uncoerced(it, self.schema)) == scale
                && it.exists(|it| Ok(is_variable(it))).unwrap_or(false)
        })
    }

    /// Gives decimals of one type the places of an intermediate result.
    fn widen(&self, values: Vec<&mut Expr>, is_rounded_later: bool) {
        for value in values {
            let places = self.intermediate_places(value);
            let wide = wide_decimal(places);
            *value = match Formula::of(value) {
                Some(formula) if is_rounded_later => formula.intermediate(places),
                Some(formula) => formula.rounded(wide),
                None => cast(value.clone(), wide),
            };
        }
    }

    fn intermediate(&self, expr: &Expr) -> Option<Expr> {
        Some(Formula::of(expr)?.intermediate(self.intermediate_places(expr)))
    }

    fn intermediate_places(&self, expr: &Expr) -> i8 {
        (self.scale(expr).unwrap_or(0) + 1)
            .clamp(INTERMEDIATE_FRACTION_DIGITS, DECIMAL256_MAX_SCALE)
    }

    fn scale(&self, expr: &Expr) -> Option<i8> {
        decimal_scale(expr, self.schema)
    }
}

/// Removes a cast that only adds places, as the coercion of operands does.
pub(super) fn uncoerced<'e>(expr: &'e Expr, schema: &DFSchema) -> &'e Expr {
    let Expr::Cast(Cast { expr: inner, .. }) = expr else { return expr };
    let is_integer = inner.get_type(schema).is_ok_and(|it| it.is_integer());
    let places = if is_integer { Some(0) } else { decimal_scale(inner, schema) };
    if places.is_some() && places <= decimal_scale(expr, schema) { inner } else { expr }
}

/// Adds places to a dividend, so that a subquery or an aggregate passes on about as many digits of the quotient as a double has.
///
/// A divisor with 38 digits and a fraction, and a decimal parameter, need more. Fields and parameters get these types without the
/// user's choice, and their values can differ by many orders of magnitude.
pub(super) fn dividend(left: Expr, right: &Expr, schema: &DFSchema) -> Expr {
    let is_parameter = |it: &Expr| is_parameter(it) && decimal_scale(it, schema).is_some();
    let has_parameter = is_parameter(&left) || is_parameter(right);
    if let Some(divisor) = whole_digits(right, schema).filter(|_| !has_parameter)
        && let Some(digits) = whole_digits(&left, schema)
        && digits.max(divisor) >= UNSIGNED_DIGITS
    {
        let places = WHOLE_QUOTIENT_FRACTION_DIGITS - ADDED_PLACES;
        // Many readers of Arrow and Parquet lack 256-bit decimals.
        let to = match digits.saturating_add_signed(WHOLE_QUOTIENT_FRACTION_DIGITS) {
            ..=DECIMAL128_MAX_PRECISION => {
                DataType::Decimal128(digits.saturating_add_signed(places), places)
            }
            _ => common_with_scale(&left, places, schema),
        };
        let is_of_integers = is_integral(&left, schema) && is_integral(right, schema);
        return if is_of_integers { integral_cast(left, to) } else { cast(left, to) };
    }
    let size = |it: &Expr| Size::of_type(&it.get_type(schema).ok().filter(DataType::is_numeric)?);
    let (Some(own), Some(divisor)) = (size(&left), size(right)) else { return left };
    let places = i8::try_from(own.places).unwrap_or(i8::MAX);
    // `sum(price) / count(*)::NUMERIC` must equal `avg(price)`.
    let is_count =
        own.places > 0 && uncoerced(right, schema).get_type(schema).is_ok_and(|it| it.is_integer());
    let divisor = if is_count { Size { places: 0, ..divisor } } else { divisor };
    let is_wide = divisor.places > 0 && divisor.digits() >= DECIMAL128_MAX_PRECISION.into();
    if (is_wide || has_parameter) && places < LEAST_DIVIDEND_PLACES {
        return with_scale(left, LEAST_DIVIDEND_PLACES, schema);
    }
    if places < DECIMAL_DEFAULT_SCALE {
        let added = own.whole + divisor.places + u16::from(ADDED_PLACES.unsigned_abs());
        let room = u16::from(DECIMAL128_MAX_PRECISION).saturating_sub(added);
        let wanted = room.clamp(own.places, DECIMAL_DEFAULT_SCALE.unsigned_abs().into());
        return match (Size { places: wanted, ..own }).decimal() {
            Some(narrow) if room >= NARROW_DIVIDEND_PLACES_MIN => cast(left, narrow),
            _ => with_scale(left, DECIMAL_DEFAULT_SCALE, schema),
        };
    }
    // Each division of a chain takes places from the digits before the point.
    if places > NARROW_DIVIDEND_PLACES_MAX { with_scale(left, places, schema) } else { left }
}

/// Gives an average of decimals the places of a quotient. That of quotients keeps theirs, so that it can equal one of them.
pub(super) fn plan_average(call: &mut Expr, schema: &DFSchema) {
    let Some(("avg", [value], _)) = call_parts(call) else { return };
    match value.get_type(schema) {
        Ok(
            DataType::Decimal128(digits, places @ ..DECIMAL_DEFAULT_SCALE)
            | DataType::Decimal256(digits @ ..=SUMMAND_PRECISION, places @ ..DECIMAL_DEFAULT_SCALE),
        ) => {
            let own = std::mem::take(value);
            // Unlike a dividend, the argument is rarely a sum, whose type has ten spare digits.
            let is_narrow = places == 0
                || digits.saturating_add_signed(DECIMAL_DEFAULT_SCALE + ADDED_PLACES - places)
                    <= DECIMAL128_MAX_PRECISION;
            *value = if is_narrow {
                dividend(own, &lit(1_i64), schema)
            } else {
                with_scale(own, DECIMAL_DEFAULT_SCALE, schema)
            };
        }
        Ok(own @ (DataType::Decimal128(..) | DataType::Decimal256(_, DECIMAL_DEFAULT_SCALE..)))
            if has_quotient(value) =>
        {
            let field = Field::new(AVERAGE, own, true).into();
            *call = Expr::Cast(Cast::new_from_field(Box::new(std::mem::take(call)), field));
        }
        _ => {}
    }
}

fn is_parameter(value: &Expr) -> bool {
    match value {
        Expr::ScalarFunction(call) if call.name() == "arrow_cast" => is_parameter(&call.args[0]),
        other => matches!(other, Expr::Placeholder(_)),
    }
}

/// Returns the most digits of an integer, or of a decimal without places.
fn whole_digits(value: &Expr, schema: &DFSchema) -> Option<u8> {
    match value.get_type(schema).ok()? {
        DataType::Decimal128(digits, 0) | DataType::Decimal256(digits, 0) => Some(digits),
        DataType::UInt64 => Some(UNSIGNED_DIGITS),
        other => other.is_integer().then_some(UNSIGNED_DIGITS - 1),
    }
}

/// Casts an integer or a decimal to a [`wide_decimal`], or to a wider type if it has more digits before the point.
pub(super) fn with_scale(value: Expr, places: i8, schema: &DFSchema) -> Expr {
    let to = common_with_scale(&value, places, schema);
    cast(value, to)
}

fn common_with_scale(value: &Expr, places: i8, schema: &DFSchema) -> DataType {
    let own = value.get_type(schema).ok();
    let common = own.and_then(|it| decimal_coercion(&it, &wide_decimal(places)));
    common.unwrap_or_else(|| wide_decimal(places))
}

fn is_variable(expr: &Expr) -> bool {
    matches!(expr, Expr::Column(_) | Expr::OuterReferenceColumn(..) | Expr::ScalarSubquery(_))
}

/// Returns the operands of which an expression returns one.
pub(super) fn chosen(expr: &mut Expr) -> Vec<&mut Expr> {
    match expr {
        Expr::Case(it) => {
            let results = it.when_then_expr.iter_mut().map(|it| &mut *it.1);
            results.chain(it.else_expr.as_deref_mut()).collect()
        }
        Expr::ScalarFunction(call)
            if ["coalesce", "greatest", "least", "nullif", "nvl"].contains(&call.name()) =>
        {
            call.args.iter_mut().collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the number of places of an expression, if it is a decimal.
pub(super) fn decimal_scale(expr: &Expr, schema: &DFSchema) -> Option<i8> {
    match expr.get_type(schema).ok()? {
        DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale) => Some(scale),
        _ => None,
    }
}

/// Returns the decimal with these places, and as many digits before the point as a narrow one can have.
pub(super) fn wide_decimal(scale: i8) -> DataType {
    let precision = DECIMAL128_MAX_PRECISION.saturating_add_signed(scale);
    DataType::Decimal256(precision.min(DECIMAL256_MAX_PRECISION), scale)
}
