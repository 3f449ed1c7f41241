//! Comparisons of row constructors, such as `(a, b) < (1, 2)`.
//!
//! `DataFusion` compares rows as structs, in which null is a value. SQL compares their elements, so a null can make the result null.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::BinaryOperator::{And, Eq, Gt, GtEq, Lt, LtEq, NotEq, Or};
use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, UnaryOperator, VisitorMut};

/// Replaces comparisons of rows with comparisons of their elements.
pub struct ExpandRowComparisons;

impl VisitorMut for ExpandRowComparisons {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Some(expanded) = expand(expr) {
            *expr = expanded;
        }
        ControlFlow::Continue(())
    }
}

/// Returns the equivalent comparisons of elements, or `None` if the expression does not compare rows of one length.
fn expand(expr: &Expr) -> Option<Expr> {
    match expr {
        Expr::BinaryOp { left, op: op @ (Eq | NotEq | Lt | LtEq | Gt | GtEq), right } => {
            compare_rows(left, op, right)
        }
        Expr::InList { expr: row, list, negated } => {
            let matches = list.iter().map(|other| compare_rows(row, &Eq, other));
            let found = combine(&matches.collect::<Option<Vec<_>>>()?, &Or)?;
            Some(if *negated { not(found) } else { found })
        }
        Expr::Between { expr: row, negated, low, high } => {
            let within =
                binary(compare_rows(row, &GtEq, low)?, And, compare_rows(row, &LtEq, high)?);
            Some(if *negated { not(within) } else { within })
        }
        Expr::IsNull(row) => test_elements(row, Expr::IsNull),
        Expr::IsNotNull(row) => test_elements(row, Expr::IsNotNull),
        _ => None,
    }
}

fn test_elements(row: &Expr, test: fn(Box<Expr>) -> Expr) -> Option<Expr> {
    let Expr::Tuple(elements) = row else { return None };
    combine(&elements.iter().map(|it| test(Box::new(operand(it)))).collect::<Vec<_>>(), &And)
}

fn compare_rows(left: &Expr, op: &BinaryOperator, right: &Expr) -> Option<Expr> {
    let (Expr::Tuple(left), Expr::Tuple(right)) = (left, right) else { return None };
    (left.len() == right.len() && !left.is_empty()).then(|| compare(left, op, right))
}

/// Compares the halves of two rows, which keeps the expression shallow.
fn compare(left: &[Expr], op: &BinaryOperator, right: &[Expr]) -> Expr {
    if let ([left], [right]) = (left, right) {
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

fn operand(element: &Expr) -> Expr {
    match element {
        Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Value(_) => element.clone(),
        _ => Expr::Nested(Box::new(element.clone())),
    }
}

fn combine(conditions: &[Expr], op: &BinaryOperator) -> Option<Expr> {
    if conditions.len() < 2 {
        return conditions.first().cloned();
    }
    let (first, second) = conditions.split_at(conditions.len() / 2);
    Some(binary(combine(first, op)?, op.clone(), combine(second, op)?))
}

fn binary(left: Expr, op: BinaryOperator, right: Expr) -> Expr {
    Expr::Nested(Box::new(Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) }))
}

fn not(expr: Expr) -> Expr {
    Expr::Nested(Box::new(Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(expr) }))
}
