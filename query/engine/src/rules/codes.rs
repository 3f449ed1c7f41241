//! Keeps text such as a postal code or a long id from becoming a number that lacks some of its digits, unless a cast asks for that.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, make_array};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::common::{DFSchema, Result, exec_err};
use datafusion::logical_expr::{Expr, ExprSchemable as _};

use super::casts::{counterpart, parts};
use super::final_types::{IMPLICIT, list_operands};
use super::{element, with_element};
use crate::file::starts_like_code;
use crate::function::conversion;
use crate::json::is_double;

const HINT: &str = "cast it to a number, or use the type TEXT for the other values";

/// Guards the arguments of a call that returns them with their common type.
pub(super) fn guard_choice(expr: &mut Expr, schema: &DFSchema) {
    let Expr::ScalarFunction(call) = expr else { return };
    let count = match call.name() {
        "array_resize" | "coalesce" | "greatest" | "least" | "make_array" => usize::MAX,
        "nullif" => 1,
        _ => list_operands(call).len(),
    };
    let Some(result) = (count > 0).then(|| expr.get_type(schema).ok()).flatten() else { return };
    let Expr::ScalarFunction(call) = expr else { return };
    // Functions such as `array_position` only compare their arguments.
    if call.name().starts_with("array_")
        && (!result.is_nested() || call.name() == "array_positions")
    {
        return;
    }
    for argument in call.args.iter_mut().take(count) {
        let Ok(own) = argument.get_type(schema) else { continue };
        let common = &with_element(&own, element(&result));
        match argument {
            Expr::Literal(..) => {}
            Expr::Cast(it) if it.field.name() == IMPLICIT => guard(&mut it.expr, common, schema),
            other => guard(other, common, schema),
        }
    }
}

/// Applies [`check`] to a value that is converted to the type `to`.
pub(super) fn guard(value: &mut Expr, to: &DataType, schema: &DFSchema) {
    if let Ok(from) = value.get_type(schema)
        && reads_numbers(&from, to)
    {
        let (name, to) = (format!("no_codes_for_{to}"), to.clone());
        let check = move |all: &ArrayRef| check(all, &to).map(|()| Arc::clone(all));
        *value = conversion(&name, [from.clone(), from], check).call(vec![std::mem::take(value)]);
    }
}

fn reads_numbers(from: &DataType, to: &DataType) -> bool {
    let is_read = |(index, part): (usize, &FieldRef)| {
        counterpart(from, index, to).is_some_and(|to| reads_numbers(part.data_type(), to))
    };
    from.is_string() && to.is_numeric() || parts(from).iter().enumerate().any(is_read)
}

/// Fails if a text would lose a digit or a sign as the number at its position in `to`.
pub(super) fn check(values: &ArrayRef, to: &DataType) -> Result<()> {
    let from = values.data_type();
    if from.is_string() && to.is_numeric() {
        let texts = cast(values, &DataType::Utf8View)?;
        for text in texts.as_string_view().iter().flatten().map(str::trim) {
            if starts_like_code(text) {
                return exec_err!(
                    "'{text:.100}' would lose its leading zero or plus sign as a number\n{HINT}"
                );
            } else if to.is_floating() && text.parse::<i128>().is_ok() && !is_double(text) {
                return exec_err!("a DOUBLE cannot hold all digits of {text}\n{HINT}");
            }
        }
    }
    for (index, part) in values.to_data().child_data().iter().enumerate().take(parts(from).len()) {
        counterpart(from, index, to).map_or(Ok(()), |to| check(&make_array(part.clone()), to))?;
    }
    Ok(())
}
