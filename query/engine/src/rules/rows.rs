//! Comparisons of row constructors, such as `(a, b) < (1, 2)`.
//!
//! `DataFusion` compares rows as structs, in which null is a value. SQL compares their elements, so a null can make the result null.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::BinaryOperator::{And, Eq, Gt, GtEq, Lt, LtEq, NotEq, Or};
use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, UnaryOperator, Value, VisitorMut};

use crate::statement::{arguments, call, dotted};

/// Replaces comparisons of rows with comparisons of their elements.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ExpandRowComparisons {
    /// The elements are compared as they are.
    ByValue,
    /// The elements are compared in the order of `ORDER BY`, in which a number precedes the text of a mixed column.
    BySortOrder,
}

impl VisitorMut for ExpandRowComparisons {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Some(expanded) = self.expand(expr) {
            *expr = expanded;
        }
        ControlFlow::Continue(())
    }
}

impl ExpandRowComparisons {
    /// Returns the equivalent comparisons of elements, or `None` if the expression does not compare rows of one length.
    fn expand(self, expr: &Expr) -> Option<Expr> {
        match expr {
            Expr::BinaryOp { left, op: op @ (Eq | NotEq | Lt | LtEq | Gt | GtEq), right } => {
                self.compare_rows(left, op, right)
            }
            Expr::InList { expr: row, list, negated } => {
                let matches = list.iter().map(|other| self.compare_rows(row, &Eq, other));
                let found = combine(&matches.collect::<Option<Vec<_>>>()?, &Or)?;
                Some(if *negated { not(found) } else { found })
            }
            Expr::Between { expr: row, negated, low, high } => {
                let within = binary(
                    self.compare_rows(row, &GtEq, low)?,
                    And,
                    self.compare_rows(row, &LtEq, high)?,
                );
                Some(if *negated { not(within) } else { within })
            }
            Expr::IsNull(row) => test_elements(&elements(row)?, Expr::IsNull),
            Expr::IsNotNull(row) => test_elements(&elements(row)?, Expr::IsNotNull),
            _ => None,
        }
    }

    fn compare_rows(self, left: &Expr, op: &BinaryOperator, right: &Expr) -> Option<Expr> {
        let (left, right) = (elements(left)?, elements(right)?);
        (left.len() == right.len() && !left.is_empty()).then(|| self.compare(&left, op, &right))
    }

    /// Compares the halves of two rows, which keeps the expression shallow.
    fn compare(self, left: &[Expr], op: &BinaryOperator, right: &[Expr]) -> Expr {
        if let ([left], [right]) = (left, right) {
            let pair = [left.clone(), right.clone()];
            if self == Self::ByValue || matches!(op, Eq | NotEq) {
                return binary(left.clone(), op.clone(), right.clone());
            }
            // Structs have that order. `x AND known OR NOT known AND NULL` is null if an element is.
            let known = test_elements(&pair, Expr::IsNotNull).expect("there are two");
            let [left, right] = pair.map(|it| call("struct", vec![it]));
            let unknown = binary(not(known.clone()), And, Expr::value(Value::Null));
            return binary(binary(binary(left, op.clone(), right), And, known), Or, unknown);
        }
        let half = left.len() / 2;
        let first = |op| self.compare(&left[..half], &op, &right[..half]);
        let second = self.compare(&left[half..], op, &right[half..]);
        match op {
            Eq => binary(first(Eq), And, second),
            NotEq => binary(first(NotEq), Or, second),
            Lt | LtEq => binary(first(Lt), Or, binary(first(LtEq), And, second)),
            _ => binary(first(Gt), Or, binary(first(GtEq), And, second)),
        }
    }
}

/// Returns the elements of `(a, b)` or `ROW(a, b)`.
#[must_use]
pub fn elements(row: &Expr) -> Option<Vec<Expr>> {
    let operand = |element: &Expr| match element {
        Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Value(_) => element.clone(),
        _ => Expr::Nested(Box::new(element.clone())),
    };
    match row {
        Expr::Tuple(elements) => Some(elements.iter().map(operand).collect()),
        Expr::Function(it) if dotted(&it.name).eq_ignore_ascii_case("row") => {
            Some(arguments(it)?.into_iter().map(operand).collect())
        }
        _ => None,
    }
}

fn test_elements(elements: &[Expr], test: fn(Box<Expr>) -> Expr) -> Option<Expr> {
    combine(&elements.iter().map(|it| test(Box::new(it.clone()))).collect::<Vec<_>>(), &And)
}

fn combine(conditions: &[Expr], op: &BinaryOperator) -> Option<Expr> {
    if conditions.len() < 2 {
        return conditions.first().cloned();
    }
    let (first, second) = conditions.split_at(conditions.len() / 2);
    Some(binary(combine(first, op)?, op.clone(), combine(second, op)?))
}

pub(super) fn binary(left: Expr, op: BinaryOperator, right: Expr) -> Expr {
    Expr::Nested(Box::new(Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) }))
}

pub(super) fn not(expr: Expr) -> Expr {
    Expr::Nested(Box::new(Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(expr) }))
}
