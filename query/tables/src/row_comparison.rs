//! Comparisons of row constructors, such as `(a, b) < (1, 2)`.
//!
//! The engine compares rows as structs, in which null is a value. SQL compares their elements, so a null can make the result null.

use datafusion::sql::sqlparser::ast::BinaryOperator::{And, Eq, Gt, GtEq, Lt, LtEq, NotEq, Or};
use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, UnaryOperator};

/// Returns the equivalent comparisons of elements, or `None` if the expression does not compare rows of one length.
pub(crate) fn expand(expr: &Expr) -> Option<Expr> {
    match expr {
        Expr::BinaryOp { left, op: op @ (Eq | NotEq | Lt | LtEq | Gt | GtEq), right } => {
            compare_rows(left, op, right)
        }
        Expr::InList { expr: row, list, negated } => {
            let matches = list.iter().map(|other| compare_rows(row, &Eq, other));
            let found = any(&matches.collect::<Option<Vec<_>>>()?)?;
            Some(if *negated { not(found) } else { found })
        }
        _ => None,
    }
}

fn compare_rows(left: &Expr, op: &BinaryOperator, right: &Expr) -> Option<Expr> {
    let (Expr::Tuple(left), Expr::Tuple(right)) = (left, right) else { return None };
    (left.len() == right.len() && !left.is_empty()).then(|| compare(left, op, right))
}

/// Compares the halves of two rows, which keeps the expression shallow.
fn compare(left: &[Expr], op: &BinaryOperator, right: &[Expr]) -> Expr {
    if let ([left], [right]) = (left, right) {
        let operand = |it: &Expr| match it {
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Value(_) => it.clone(),
            _ => Expr::Nested(Box::new(it.clone())),
        };
        return binary(operand(left), op.clone(), operand(right));
    }
    let half = left.len() / 2;
    let first = |op| compare(&left[..half], &op, &right[..half]);
    let second = compare(&left[half..], op, &right[half..]);
    match op {
        Eq => binary(first(Eq), And, second),
        NotEq => binary(first(NotEq), Or, second),
        Lt | LtEq => binary(first(Lt), Or, binary(first(Eq), And, second)),
        _ => binary(first(Gt), Or, binary(first(Eq), And, second)),
    }
}

fn any(conditions: &[Expr]) -> Option<Expr> {
    if conditions.len() < 2 {
        return conditions.first().cloned();
    }
    let (first, second) = conditions.split_at(conditions.len() / 2);
    Some(binary(any(first)?, Or, any(second)?))
}

fn binary(left: Expr, op: BinaryOperator, right: Expr) -> Expr {
    Expr::Nested(Box::new(Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) }))
}

fn not(expr: Expr) -> Expr {
    Expr::Nested(Box::new(Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(expr) }))
}
