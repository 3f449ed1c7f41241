//! Plans arithmetic on unsigned integers of 64 bits, such as ranks and the lengths of lists.
//!
//! Their common type with a signed integer is a decimal, so a quotient keeps its fraction as in `DuckDB`. `PostgreSQL` drops it.

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{DFSchema, Result};
use datafusion::functions::math::expr_fn::trunc;
use datafusion::logical_expr::planner::RawBinaryExpr;
use datafusion::logical_expr::{
    Cast, Expr, ExprSchemable as _, LogicalPlan, Operator, TryCast, cast,
};
use datafusion::sql::sqlparser::ast::BinaryOperator;

use super::arithmetic::Step;
use super::{input_schema, rewrite_expressions};
use crate::bridge::check_time_limit;
use crate::origin::comes_from;

/// The digits of the decimal that is the common type of signed and unsigned integers of 64 bits.
pub(super) const UNSIGNED_DIGITS: u8 = 20;

/// The name of the field of an [`integral_cast`].
const INTEGRAL: &str = "$integral";

/// Makes an unsigned operand a decimal where the planner would give the operation a wrong type: a difference can be negative, and a
/// quotient with a signed operand has a fraction.
pub(super) fn convert_unsigned(expr: &mut RawBinaryExpr, schema: &DFSchema) {
    let is_unsigned = |it: &Expr| matches!(it.get_type(schema), Ok(DataType::UInt64));
    let is_signed = |it: &Expr| it.get_type(schema).is_ok_and(|it| it.is_signed_integer());
    let operand = match expr.op {
        BinaryOperator::Minus if is_unsigned(&expr.right) => &mut expr.left,
        BinaryOperator::Divide if is_signed(&expr.right) => &mut expr.left,
        BinaryOperator::Divide if is_unsigned(&expr.right) && is_signed(&expr.left) => {
            &mut expr.right
        }
        _ => return,
    };
    *operand = signed(std::mem::take(operand), schema);
}

/// Casts an unsigned integer of 64 bits to a decimal.
pub(super) fn signed(value: Expr, schema: &DFSchema) -> Expr {
    match value.get_type(schema) {
        Ok(DataType::UInt64) => integral_cast(value, DataType::Decimal128(UNSIGNED_DIGITS, 0)),
        _ => value,
    }
}

/// Casts an integer to a decimal that the statement has not asked for.
pub(super) fn integral_cast(value: Expr, to: DataType) -> Expr {
    Expr::Cast(Cast::new_from_field(Box::new(value), Field::new(INTEGRAL, to, true).into()))
}

/// Returns whether an expression is arithmetic on integers, whatever its type.
pub(super) fn is_integral(value: &Expr, schema: &DFSchema) -> bool {
    use Operator::{Minus, Modulo, Multiply, Plus};
    match value {
        Expr::Cast(it) if it.field.name() == INTEGRAL => true,
        Expr::BinaryExpr(it) if matches!(it.op, Plus | Minus | Multiply | Modulo) => {
            is_integral(&it.right, schema) && is_integral(&it.left, schema)
        }
        _ => {
            is_integral_quotient(value, schema)
                || value.get_type(schema).is_ok_and(|it| it.is_integer())
        }
    }
}

/// Returns whether an expression is a quotient that has a fraction only because an operand is unsigned.
pub(crate) fn is_integral_quotient(value: &Expr, schema: &DFSchema) -> bool {
    let value = match value {
        Expr::Cast(it) if it.field.data_type().is_decimal() => &it.expr,
        other => other,
    };
    matches!(Step::Precise.argument(value), Some(Expr::BinaryExpr(it))
        if it.op == Operator::Divide && is_integral(&it.right, schema) && is_integral(&it.left, schema))
}

/// Makes a cast of such quotients to an integer drop each remainder, as in `PostgreSQL`. If a quotient is multiplied, its fraction
/// is wanted, and the cast rounds a double, as in `DuckDB`.
pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let (schema, scope) = (input_schema(&node), node.clone());
    rewrite_expressions(node, |mut expr| {
        if let Expr::Cast(Cast { expr: value, field })
        | Expr::TryCast(TryCast { expr: value, field }) = &mut expr
            && field.data_type().is_integer()
            && value.get_type(&schema).is_ok_and(|it| it.is_decimal())
            && has_fraction(value, &scope) == Some(true)
        {
            **value = without_remainders(std::mem::take(&mut **value), &scope)?;
        }
        Ok(expr)
    })
}

/// Returns whether arithmetic on integers has a quotient with a fraction, or `None` for another expression.
fn has_fraction(value: &Expr, node: &LogicalPlan) -> Option<bool> {
    use Operator::{Divide, Minus, Modulo, Multiply, Plus};
    check_time_limit().ok()?;
    match value {
        _ if value.get_type(&input_schema(node)).ok()?.is_integer() => Some(false),
        _ if let Some(quotient) = Step::Precise.argument(value) => {
            has_fraction(quotient, node).filter(|_| matches!(quotient, Expr::BinaryExpr(_)))
        }
        Expr::Cast(it)
            if it.field.name() == INTEGRAL || Step::Precise.argument(&it.expr).is_some() =>
        {
            has_fraction(&it.expr, node)
        }
        Expr::BinaryExpr(it) if matches!(it.op, Plus | Minus | Multiply | Divide | Modulo) => {
            let (right, left) = (has_fraction(&it.right, node)?, has_fraction(&it.left, node)?);
            Some(it.op == Divide || left || right)
        }
        Expr::Negative(it) => has_fraction(it, node),
        Expr::Column(_) => {
            comes_from(value, node, &|it, node| has_fraction(it, node) == Some(true))
                .then_some(true)
        }
        _ => None,
    }
}

fn without_remainders(value: Expr, node: &LogicalPlan) -> Result<Expr> {
    let is_fractional = |it: &Expr| has_fraction(it, node) == Some(true);
    let needs_fraction = |it: &Expr| {
        Ok(match it {
            Expr::BinaryExpr(product) if product.op == Operator::Multiply => is_fractional(it),
            Expr::Column(_) => is_fractional(it) && !comes_from(it, node, &|it, _| is_page(it)),
            _ => false,
        })
    };
    if value.exists(needs_fraction)? {
        return Ok(cast(value, DataType::Float64));
    }
    let truncated = value.transform_up(|it| {
        let is_quotient = Step::Precise.argument(&it).is_some()
            || matches!(it, Expr::Column(_)) && is_fractional(&it);
        Ok(Transformed::yes(if is_quotient { trunc(vec![it]) } else { it }))
    });
    Ok(truncated?.data)
}

/// Returns whether a value has the form `a / b` or `a / b + 1`, so that its fraction is the remainder of the quotient.
fn is_page(value: &Expr) -> bool {
    match value {
        Expr::Cast(it) => is_page(&it.expr),
        Expr::BinaryExpr(it) if it.op == Operator::Plus => {
            let is_sum = |a: &Expr, b: &Expr| a.as_literal().is_some() && is_page(b);
            is_sum(&it.right, &it.left) || is_sum(&it.left, &it.right)
        }
        _ => Step::Precise.argument(value).is_some(),
    }
}
