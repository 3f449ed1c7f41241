//! UUIDs. The engine has no such type, so a UUID is text in its canonical form, which compares and sorts like the UUID.

use std::sync::Arc;

use datafusion::logical_expr::{ColumnarValue, ScalarUDF};
use pyralog_engine::Function;

use crate::column_type::ColumnType;

/// The name of the function that implements a cast to `uuid`.
pub const CAST: &str = "to_uuid";

/// Returns the function [`CAST`].
pub(crate) fn cast_function() -> ScalarUDF {
    let zone = Arc::from("UTC");
    let function = Function::new(CAST, ColumnType::Text.field("", &zone), move |call| {
        ColumnType::Uuid.convert(&ColumnarValue::values_to_arrays(&call.args)?[0], &zone)
    });
    function.with_arguments_min(1).into()
}

/// Returns the canonical form of a UUID, or `None` if the text is not a UUID.
#[must_use]
pub fn normalize(text: &str) -> Option<String> {
    let digits = text.trim().replace(['-', '{', '}'], "");
    let is_valid = digits.len() == 32 && !digits.starts_with('+');
    u128::from_str_radix(&digits, 16).ok().filter(|_| is_valid).map(format)
}

/// Returns the canonical form of a UUID.
#[must_use]
pub fn format(uuid: u128) -> String {
    let hex = format!("{uuid:032x}");
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}
