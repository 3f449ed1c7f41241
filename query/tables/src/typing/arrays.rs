//! Casts to array types. The engine would give a `numeric` ten decimal places, and take an array literal for one element.

use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, AsArray as _, ListArray, ListBuilder, StringBuilder, UInt32Array,
};
use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::logical_expr::{ColumnarValue, Expr, ScalarUDF, cast};
use pyralog_engine::error::external;
use pyralog_engine::{Function, padded};

use super::coercion::Typer;
use crate::array_literal::elements;
use crate::column_type::ColumnType::{self, Char, Text};
use crate::error::{Result, arrow, unsupported};

impl Typer<'_> {
    /// Casts a list, a vector, or the text of an array literal, to an array of this type.
    pub(super) fn cast_array(&self, mut value: Expr, to: ColumnType) -> Expr {
        if self.tensor_type(&value).is_some() {
            value = self.array_literal(value, to);
        }
        let element = match to {
            Char(_) => padded::padded_type(DataType::Utf8),
            _ => to.arrow(&self.time_zone),
        };
        let (result, zone) = (DataType::new_list(element, true), Arc::clone(&self.time_zone));
        let is_known = self.field(&value).is_some_and(|source| match source.data_type() {
            DataType::List(it) => {
                ColumnType::of_values(it.data_type()).is_ok_and(|it| to.has_cast_from(it))
            }
            other => other.is_string(),
        });
        if !is_known {
            return cast(value, result);
        }
        let function =
            Function::new(format!("{to}[]"), Field::new("", result, true), move |call| {
                let lists = &ColumnarValue::values_to_arrays(&call.args)?[0];
                let lists = lists.as_list_opt().cloned().map_or_else(|| parse(lists), Ok)?;
                let (_, offsets, values, nulls) = lists.into_parts();
                let mut values = to.cast(&values, &zone)?;
                if let Char(length) = to {
                    let lengths = UInt32Array::from_value(length, values.len());
                    values = padded::with_widths(values, lengths);
                }
                let field = Arc::new(Field::new_list_field(values.data_type().clone(), true));
                Ok(Arc::new(ListArray::try_new(field, offsets, values, nulls).map_err(arrow)?))
            });
        ScalarUDF::from(function).call(vec![value])
    }

    /// Converts an operand of `ANY` or `ALL`. The engine cannot compare a decimal with a list of other decimals.
    pub(super) fn comparable(&self, mut value: Expr) -> Result<Expr> {
        if self.has_tensors(&value) {
            return Err(unsupported("ANY or ALL of an array of vectors or tensors").hint("use IN"));
        }
        self.unpad(&mut value)?;
        match self.field(&value).as_ref().map(|it| it.data_type()) {
            Some(DataType::List(it)) if it.data_type().is_decimal() => {
                Ok(self.cast_array(value, ColumnType::WIDE_NUMERIC))
            }
            Some(other) if other.is_decimal() => self.coerce(value, ColumnType::WIDE_NUMERIC),
            _ => Ok(value),
        }
    }

    /// Converts the other numbers that the plan of `ANY` or `ALL` looks for in a list of decimals.
    pub(super) fn widen_searched(&self, test: Expr) -> Result<Expr> {
        let decimals = DataType::new_list(padded::NUMBER, true);
        let widened = test.transform_up(|mut expr| {
            if let Expr::ScalarFunction(call) = &mut expr
                && let ("array_has", [list, value]) = (call.func.name(), &mut call.args[..])
                && self.field(list).is_some_and(|it| *it.data_type() == decimals)
            {
                *value = self.coerce(value.clone(), ColumnType::WIDE_NUMERIC).map_err(external)?;
            }
            Ok(Transformed::yes(expr))
        });
        Ok(widened?.data)
    }
}

fn parse(texts: &ArrayRef) -> Result<ListArray> {
    let mut lists = ListBuilder::new(StringBuilder::new());
    for text in Text.convert(texts, &Arc::default())?.as_string::<i32>() {
        lists.append_option(text.map(elements).transpose()?);
    }
    Ok(lists.finish())
}
