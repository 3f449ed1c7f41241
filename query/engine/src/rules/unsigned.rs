//! Plans arithmetic on unsigned integers of 64 bits, such as ranks and the lengths of lists.
//!
//! Their common type with a signed integer is a decimal, so a quotient keeps its fraction as in `DuckDB`. `PostgreSQL` drops it.

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::DFSchema;
use datafusion::logical_expr::planner::RawBinaryExpr;
use datafusion::logical_expr::{Cast, Expr, ExprSchemable as _, Operator};
use datafusion::sql::sqlparser::ast::BinaryOperator;

use super::arithmetic::Step;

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
