//! Keeps the trailing blanks of `text` parameters significant.
//!
//! The engine gives a string parameter the type of the value that it is compared with, and `char(n)` ignores trailing blanks.
//! That is wrong if the client has stated the type `text`, so such a parameter gets a cast.

use std::ops::ControlFlow;

use datafusion::common::ScalarValue;
use datafusion::sql::sqlparser::ast::{
    Array, BinaryOperator, CastKind, DataType, Expr, Value, VisitorMut,
};

use super::statement::stated_type;
use crate::arguments::{elements, placeholder_index};
use crate::output::postgres::oid::{self, array_of};

/// The parameters of a statement. As a visitor, it adds the casts.
pub(super) struct TextParameters<'a> {
    pub(super) declared_types: &'a [u32],
    pub(super) values: &'a [ScalarValue],
}

fn text(value: &ScalarValue) -> Option<&str> {
    value.try_as_str()?
}

fn ends_with_blank(value: &ScalarValue) -> bool {
    text(value).is_some_and(|it| it.ends_with(' '))
}

fn cast_to_text(expr: &mut Expr) {
    let (operand, data_type) = (Box::new(expr.clone()), DataType::Text);
    *expr =
        Expr::Cast { kind: CastKind::Cast, expr: operand, data_type, array: false, format: None };
}

impl TextParameters<'_> {
    /// Returns whether a parameter that is not an array may need a cast.
    pub(super) fn have_blanks(&self) -> bool {
        let mut parameters = self.declared_types.iter().zip(self.values);
        parameters.any(|(oid, value)| *oid == oid::TEXT && ends_with_blank(value))
    }

    fn value(&self, expr: &Expr) -> Option<&ScalarValue> {
        self.values.get(placeholder_index(expr)?)
    }

    /// Casts the operands that are parameters with one of these types.
    fn cast<'e>(&self, operands: impl IntoIterator<Item = &'e mut Expr>, types: &[u32]) {
        for operand in operands {
            if self.value(operand).is_some_and(ends_with_blank)
                && stated_type(operand, self.declared_types).is_some_and(|it| types.contains(&it))
            {
                cast_to_text(operand);
            }
        }
    }

    /// Returns the elements of a `text[]` parameter, if one of them needs a cast.
    fn array(&self, expr: &Expr) -> Option<Vec<Expr>> {
        let parameter = if let Expr::Cast { expr, .. } = expr { expr } else { expr };
        let values = elements(self.value(parameter)?)?;
        let is_text = stated_type(expr, self.declared_types) == array_of(oid::TEXT);
        let literal = |it| text(it).map_or(Value::Null, |it| Value::SingleQuotedString(it.into()));
        (is_text && values.iter().any(ends_with_blank))
            .then(|| values.iter().map(|it| Expr::value(literal(it))).collect())
    }
}

impl VisitorMut for TextParameters<'_> {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
        match expr {
            Expr::BinaryOp { left, op: Eq | NotEq | Lt | LtEq | Gt | GtEq, right }
            | Expr::IsDistinctFrom(left, right)
            | Expr::IsNotDistinctFrom(left, right) => {
                self.cast([&mut **left, &mut **right], &[oid::TEXT]);
            }
            Expr::Between { expr, low, high, .. } => {
                self.cast([&mut **expr, &mut **low, &mut **high], &[oid::TEXT]);
            }
            Expr::InList { expr, list, .. } if list.len() == 1 => {
                self.cast([&mut **expr, &mut list[0]], &[oid::TEXT]);
            }
            Expr::AnyOp { right, .. } | Expr::AllOp { right, .. } => {
                if let Some(elem) = self.array(right) {
                    **right = Expr::Array(Array { elem, named: true });
                } else if let Expr::Array(array) = &mut **right {
                    self.cast(&mut array.elem, &[oid::TEXT, oid::UNSPECIFIED]);
                }
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }
}
