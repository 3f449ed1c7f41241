//! The type `char(n)`. Its values have no trailing blanks, so only the operations that can see the padding add it.

use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, StringArray};
use datafusion::logical_expr::Expr;

use super::coercion::{Operand, Typer};
use crate::column_type::ColumnType::{self, Char, Text};
use crate::column_type::pad;
use crate::error::Result;

impl Typer<'_> {
    /// Replaces a `char(n)` with its padded text.
    pub(super) fn pad(&self, value: &mut Expr) {
        if let Some(Char(length)) = self.type_of(value) {
            *value = self.call(("padded", Text), vec![std::mem::take(value)], move |values| {
                let texts = values[0].as_string::<i32>().iter().map(|it| Some(pad(it?, length)));
                Ok(Arc::new(texts.collect::<StringArray>()))
            });
        }
    }

    /// Removes the trailing blanks of the strings and `varchar` values that are compared with a `char(n)`.
    pub(super) fn trim_compared(&self, operands: &mut [&mut Expr]) -> Result<()> {
        if operands.iter().any(|it| matches!(self.type_of(it), Some(Char(_)))) {
            for operand in operands {
                if self.operand(operand) == Operand::Untyped || self.is_varchar(operand) {
                    **operand = self.coerce(std::mem::take(operand), Char(0))?;
                }
            }
        }
        Ok(())
    }

    /// Returns the type of a choice among `char(n)` values and strings. It keeps the padding only if all have the same length.
    pub(super) fn common_text(&self, values: &[&mut Expr]) -> Option<ColumnType> {
        let values = values.iter().filter(|it| it.as_literal().is_none_or(|it| !it.is_null()));
        let kinds: Vec<_> = values.map(|it| self.operand(it)).collect();
        match kinds.iter().find(|it| **it != Operand::Untyped)? {
            first @ Operand::Typed(to @ Char(_)) if kinds.iter().all(|it| it == first) => Some(*to),
            _ => kinds
                .iter()
                .all(|it| matches!(it, Operand::Untyped | Operand::Typed(Char(_))))
                .then_some(Char(0)),
        }
    }
}
