//! Rounds an expression with a quotient of decimals once, at its end.
//!
//! Arrow truncates a quotient four places after those of the dividend. The result keeps that type, but is computed with more
//! places and then rounded. An operation on such a result uses the unrounded value, so `1.00 / 3 * 3` is 1.

use datafusion::arrow::compute::{CastOptions, cast_with_options};
use datafusion::arrow::datatypes::{DECIMAL128_MAX_SCALE, DECIMAL256_MAX_PRECISION, DataType};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    BinaryExpr, Cast, Expr, ExprSchemable as _, LogicalPlan, Operator, TryCast, binary_expr, cast,
};

use super::arithmetic::Step;
use super::{compared_operands, rewrite_expressions};
use crate::function::conversion;
use crate::limits::{QUOTIENT_FRACTION_DIGITS, QUOTIENT_GUARD_DIGITS};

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
                if field.data_type().is_numeric() =>
            {
                (unrounded(expr).cloned(), !field.data_type().is_decimal())
            }
            Expr::ScalarFunction(call)
                if matches!(call.name(), "round" | "trunc" | "floor" | "ceil") =>
            {
                let Some(value) = unrounded(&call.args[0]) else { return Ok(expr) };
                let call_with = |it| call.func.call([&[it], &call.args[1..]].concat());
                // The outer call only restores the result type, which can depend on a constant argument.
                return Ok(call_with(cast(
                    call_with(value.clone()),
                    call.args[0].get_type(self.0)?,
                )));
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
            let operand = unrounded(operand).unwrap_or(operand);
            cast(operand.clone(), wide_decimal(self.scale(operand).unwrap_or(0).max(least)))
        };
        // The quotient gets one place more than is kept.
        let least = if operation.op == Operator::Divide { places - 3 } else { 0 };
        let (left, right) = (widen(&operation.left, least), widen(&operation.right, 0));
        let value = cast(binary_expr(left, operation.op, right), wide_decimal(places));
        self.rounded(value, expr.get_type(self.0)?)
    }

    /// Makes a comparison use the unrounded values of its operands.
    fn compare(&self, expr: &mut Expr) {
        let operands = compared_operands(expr);
        let scales = operands.iter().filter_map(|it| self.scale(unrounded(it)?));
        let Some(scale) = scales.max().map(|it| it.max(self.scale(operands[0]).unwrap_or(0)))
        else {
            return;
        };
        for operand in operands {
            *operand = cast(unrounded(operand).unwrap_or(operand).clone(), wide_decimal(scale));
        }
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
