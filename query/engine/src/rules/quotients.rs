//! Rounds an expression with a quotient of decimals once, at its end.
//!
//! Arrow truncates a quotient four places after those of the dividend. The result keeps that type, but is computed with more
//! places and then rounded. An operation on such a result uses the unrounded value, so `1.00 / 3 * 3` is 1.

use datafusion::arrow::compute::{CastOptions, cast_with_options};
use datafusion::arrow::datatypes::{
    DECIMAL_DEFAULT_SCALE, DECIMAL128_MAX_PRECISION, DECIMAL128_MAX_SCALE,
    DECIMAL256_MAX_PRECISION, DataType,
};
use datafusion::common::tree_node::TreeNode as _;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    BinaryExpr, Cast, Expr, ExprSchemable as _, LogicalPlan, Operator, TryCast, binary_expr, cast,
};

use super::arithmetic::Step;
use super::{compared_operands, rewrite_expressions};
use crate::function::conversion;
use crate::limits::{QUOTIENT_FRACTION_DIGITS, QUOTIENT_GUARD_DIGITS};

/// The places that Arrow adds to those of a dividend.
const ADDED_PLACES: i8 = 4;

/// The name of the function that rounds a value to the type of the expression that it replaces.
const ROUNDED: &str = "round_quotient";

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = merge_schema(&node.inputs());
    rewrite_expressions(node, |expr| Quotients(&schema).rewrite(expr))
}

struct Quotients<'a>(&'a DFSchema);

impl Quotients<'_> {
    fn rewrite(&self, mut expr: Expr) -> Result<Expr> {
        use Operator::{Divide, Minus, Modulo, Multiply, Plus};
        if let Some(value) = Step::Precise.argument(&expr) {
            return match value {
                Expr::BinaryExpr(it) if it.op == Divide => self.compute(value, it),
                _ => Ok(unrounded(value).unwrap_or(value).clone()),
            };
        }
        let (operand, rounds) = match &expr {
            Expr::BinaryExpr(it)
                if matches!(it.op, Plus | Minus | Multiply | Modulo)
                    && unrounded(&it.left).or(unrounded(&it.right)).is_some() =>
            {
                return self.compute(&expr, it);
            }
            Expr::Negative(value) => (unrounded(value).map(|it| -it.clone()), false),
            // The argument of an explicit cast to a decimal has already been replaced.
            Expr::Cast(Cast { expr, field }) | Expr::TryCast(TryCast { expr, field })
                if field.data_type().is_integer() =>
            {
                (self.settled(expr), true)
            }
            Expr::Cast(Cast { expr, field }) | Expr::TryCast(TryCast { expr, field })
                if field.data_type().is_numeric() =>
            {
                (unrounded(expr).cloned(), !field.data_type().is_decimal())
            }
            Expr::ScalarFunction(call)
                if matches!(call.name(), "round" | "trunc" | "floor" | "ceil") =>
            {
                let Some(value) = self.settled(&call.args[0]) else { return Ok(expr) };
                let call_with = |it| call.func.call([&[it], &call.args[1..]].concat());
                // The outer call only restores the result type, which can depend on a constant argument.
                return Ok(call_with(cast(call_with(value), call.args[0].get_type(self.0)?)));
            }
            _ => (None, false),
        };
        match (operand, &mut expr) {
            (Some(value), Expr::TryCast(it)) => *it.expr = value,
            (Some(value), expr) if rounds => return Ok(cast(value, expr.get_type(self.0)?)),
            (Some(value), expr) => return self.rounded(value, expr.get_type(self.0)?),
            (None, expr) => self.compare(expr),
        }
        Ok(expr)
    }

    /// Computes `expr`, which is `operation`, with more places than its type has.
    fn compute(&self, expr: &Expr, operation: &BinaryExpr) -> Result<Expr> {
        let Some(scale) = self.scale(expr).filter(|it| *it <= DECIMAL128_MAX_SCALE) else {
            return Ok(expr.clone());
        };
        let places = QUOTIENT_FRACTION_DIGITS.max(scale + QUOTIENT_GUARD_DIGITS);
        let widen = |operand: &Expr, least: i8| {
            let operand = unrounded(operand).unwrap_or_else(|| self.uncoerced(operand));
            cast(operand.clone(), wide_decimal(self.scale(operand).unwrap_or(0).max(least)))
        };
        // The quotient gets one place more than is kept.
        let least = if operation.op == Operator::Divide { places + 1 - ADDED_PLACES } else { 0 };
        let (left, right) = (widen(&operation.left, least), widen(&operation.right, 0));
        let value = cast(binary_expr(left, operation.op, right), wide_decimal(places));
        self.rounded(value, expr.get_type(self.0)?)
    }

    /// Makes a comparison use the unrounded values of its operands, unless a column or subquery may be a rounded copy of one.
    fn compare(&self, expr: &mut Expr) {
        let operands = compared_operands(expr);
        let scales = operands.iter().filter_map(|it| self.scale(unrounded(it)?));
        let Some((scale, common)) =
            scales.max().zip(operands.first().and_then(|it| self.scale(it)))
        else {
            return;
        };
        let may_be_copy = |it: &Expr| {
            unrounded(it).is_none()
                && self.scale(self.uncoerced(it)) == Some(common)
                && it.exists(|it| Ok(is_variable(it))).unwrap_or(false)
        };
        if operands.iter().any(|it| may_be_copy(it)) {
            return;
        }
        for operand in operands {
            let value = self.settled(operand).unwrap_or_else(|| operand.clone());
            *operand = cast(value, wide_decimal(scale.max(common)));
        }
    }

    /// Returns the unrounded value of an expression for a step that a tiny error would change. The result of an operation on a
    /// quotient loses its last places, which hold such an error.
    fn settled(&self, expr: &Expr) -> Option<Expr> {
        let value = unrounded(expr)?.clone();
        let is_quotient =
            |it: &Expr| matches!(it, Expr::BinaryExpr(it) if it.op == Operator::Divide);
        if let Expr::Cast(Cast { expr, .. }) = &value
            && let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Divide, right }) = &**expr
            && ![left, right].iter().any(|it| it.exists(|it| Ok(is_quotient(it))).unwrap_or(true))
        {
            return Some(value);
        }
        let places = self.scale(&value)? - QUOTIENT_GUARD_DIGITS / 2;
        Some(cast(value, wide_decimal(places)))
    }

    /// Removes a cast that only adds places, as the coercion of operands does.
    fn uncoerced<'e>(&self, expr: &'e Expr) -> &'e Expr {
        let Expr::Cast(Cast { expr: inner, .. }) = expr else { return expr };
        let is_integer = inner.get_type(self.0).is_ok_and(|it| it.is_integer());
        let places = if is_integer { Some(0) } else { self.scale(inner) };
        if places.is_some() && places <= self.scale(expr) { inner } else { expr }
    }

    fn rounded(&self, value: Expr, to: DataType) -> Result<Expr> {
        let function = conversion(ROUNDED, [value.get_type(self.0)?, to.clone()], move |values| {
            let options = CastOptions { safe: false, ..CastOptions::default() };
            Ok(cast_with_options(values, &to, &options)?)
        });
        Ok(function.call(vec![value]))
    }

    fn scale(&self, expr: &Expr) -> Option<i8> {
        decimal_scale(expr, self.0)
    }
}

/// Adds places to a dividend if an operand has 38 digits and a fraction. A field of a log gets that type without the user's choice,
/// and its values can differ by many orders of magnitude.
pub(super) fn dividend(left: Expr, right: &Expr, schema: &DFSchema) -> Expr {
    let is_wide = |it: &Expr| {
        matches!(
            it.get_type(schema),
            Ok(DataType::Decimal128(DECIMAL128_MAX_PRECISION, 1..) | DataType::Decimal256(_, 1..))
        )
    };
    let least = match (is_wide(&left), is_wide(right)) {
        (_, true) => QUOTIENT_FRACTION_DIGITS - ADDED_PLACES,
        (true, false) => DECIMAL_DEFAULT_SCALE,
        (false, false) => return left,
    };
    let is_exact =
        |it: &Expr| it.get_type(schema).is_ok_and(|it| it.is_integer() || it.is_decimal());
    if is_exact(&left) && is_exact(right) && decimal_scale(&left, schema).unwrap_or(0) < least {
        cast(left, wide_decimal(least))
    } else {
        left
    }
}

fn is_variable(expr: &Expr) -> bool {
    matches!(expr, Expr::Column(_) | Expr::OuterReferenceColumn(..) | Expr::ScalarSubquery(_))
}

fn unrounded(expr: &Expr) -> Option<&Expr> {
    match expr {
        Expr::ScalarFunction(call) if call.name() == ROUNDED => call.args.first(),
        _ => None,
    }
}

/// Returns the number of places of an expression, if it is a decimal.
pub(super) fn decimal_scale(expr: &Expr, schema: &DFSchema) -> Option<i8> {
    match expr.get_type(schema).ok()? {
        DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale) => Some(scale),
        _ => None,
    }
}

pub(super) fn wide_decimal(scale: i8) -> DataType {
    DataType::Decimal256(DECIMAL256_MAX_PRECISION, scale)
}
