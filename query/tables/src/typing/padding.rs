//! Keeps the [padding](padded) of `numeric` and `char(n)` where `PostgreSQL` shows it, and removes it for all other operations.
//!
//! Values of `char(n)` have no trailing blanks, so only the operations that can see the padding add it.

use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, StringArray};
use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::logical_expr::{ColumnarValue, Expr, ScalarUDF};
use pyralog_engine::Function;
use pyralog_engine::error::external;
use pyralog_engine::padded::{self, Form};

use super::coercion::{Operand, Typer};
use crate::column_type::ColumnType::{self, Char, Text, Varchar};
use crate::error::Result;

impl Typer<'_> {
    pub(super) fn is_padded(&self, value: &Expr) -> bool {
        self.field(value).is_some_and(|it| padded::is_padded(it.data_type()))
    }

    fn convert_to(&self, form: Form, value: &mut Expr) -> Result<()> {
        if let Some(field) = self.field(value) {
            *value = form.expr(std::mem::take(value), &field)?;
        }
        Ok(())
    }

    /// Replaces a `char(n)` with its padded text.
    pub(super) fn pad(&self, value: &mut Expr) -> Result<()> {
        if matches!(self.type_of(value), Some(Char(_))) { self.show(value) } else { Ok(()) }
    }

    /// Replaces padded values, also those in a list, with their text.
    pub(super) fn show(&self, value: &mut Expr) -> Result<()> {
        self.convert_to(Form::Text, value)
    }

    /// Removes the widths of padded values, also of those in a list.
    pub(super) fn unpad(&self, value: &mut Expr) -> Result<()> {
        if self.type_of(value) == Some(Char(0)) && self.is_padded(value) {
            *value = self.conversion(std::mem::take(value), Char(0));
        }
        // The engine replaces a tensor with its key where that is right.
        if self.has_tensors(value) { Ok(()) } else { self.convert_to(Form::Value, value) }
    }

    /// Applies [`Self::unpad`] to the operands of an expression.
    pub(super) fn unpad_operands(&self, expr: Expr) -> Result<Expr> {
        let unpad = |mut it| self.unpad(&mut it).map(|()| Transformed::yes(it)).map_err(external);
        Ok(expr.map_children(unpad)?.data)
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

    /// Converts the results of a choice, of which one is text. Returns their type if it needs a tag.
    pub(super) fn choose_text(&self, results: Vec<&mut Expr>) -> Result<Option<ColumnType>> {
        let kinds: Vec<_> =
            results.iter().filter(|it| !is_null(it)).map(|it| self.operand(it)).collect();
        let first = kinds.iter().copied().find(|it| *it != Operand::Untyped);
        if let Some(Operand::Typed(to @ Char(1..))) = first
            && kinds.iter().all(|it| Some(*it) == first)
        {
            return Ok(Some(to));
        }
        // The first type decides between `text` and `character`.
        let is_character = matches!(first, Some(Operand::Typed(Char(_))))
            && kinds
                .iter()
                .all(|it| matches!(it, Operand::Untyped | Operand::Typed(Text | Char(_))));
        let is_varchar = results
            .iter()
            .find(|it| Some(self.operand(it)) == first)
            .is_some_and(|it| self.is_varchar(it));
        for value in results {
            if is_character {
                self.keep_length(value)?;
            } else if self.is_padded(value) {
                *value = self.conversion(std::mem::take(value), Text);
            }
        }
        Ok((is_varchar && !kinds.contains(&Operand::Foreign)).then_some(Varchar(0)))
    }

    /// Converts text to a padded value that keeps its trailing blanks.
    pub(super) fn keep_length(&self, text: &mut Expr) -> Result<()> {
        self.pad(text)?;
        let result = Field::new("", padded::padded_type(DataType::Utf8), true);
        let function = Function::new("character", result, |call| {
            let texts =
                Text.convert(&ColumnarValue::values_to_arrays(&call.args)?[0], &Arc::default())?;
            let texts = texts.as_string::<i32>();
            let values: StringArray =
                texts.iter().map(|it| Some(it?.trim_end_matches(' '))).collect();
            let lengths = texts.iter().map(|it| it?.chars().count().try_into().ok());
            Ok(padded::with_widths(Arc::new(values), lengths.collect()))
        });
        *text = ScalarUDF::from(function).call(vec![std::mem::take(text)]);
        Ok(())
    }

    /// Returns whether the results of a choice are exact numbers with different scales.
    pub(super) fn has_several_scales(&self, results: &[&mut Expr]) -> bool {
        let types = results.iter().filter(|it| !is_null(it)).filter_map(|it| self.type_of(it));
        let types: Vec<_> = types.collect();
        let scale = |it: &ColumnType| it.digits().map(|it| it.1);
        types.iter().all(|it| scale(it).is_some())
            && types.iter().any(|it| it.is_plain_numeric() || scale(it) != scale(&types[0]))
    }
}

fn is_null(value: &Expr) -> bool {
    value.as_literal().is_some_and(datafusion::common::ScalarValue::is_null)
}
