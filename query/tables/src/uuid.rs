//! UUIDs. The engine has no such type, so a UUID is text in its canonical form, which compares and sorts like the UUID.

use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, StringArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Result, exec_datafusion_err};
use datafusion::logical_expr::{ColumnarValue, ScalarUDF, Signature, SimpleScalarUDF, Volatility};

/// The name of the function that implements a cast to `uuid`.
pub const CAST: &str = "to_uuid";

/// Returns the function [`CAST`].
pub(crate) fn cast_function() -> ScalarUDF {
    let body = |arguments: &[ColumnarValue]| {
        let texts = cast(&ColumnarValue::values_to_arrays(arguments)?[0], &DataType::Utf8)?;
        let parse = |text| {
            normalize(text)
                .ok_or_else(|| exec_datafusion_err!("Cannot cast value {text:?} to uuid"))
        };
        let uuids = texts.as_string::<i32>().iter().map(|text| text.map(parse).transpose());
        Ok(ColumnarValue::Array(Arc::new(uuids.collect::<Result<StringArray>>()?)))
    };
    let signature = Signature::any(1, Volatility::Immutable);
    SimpleScalarUDF::new_with_signature(CAST, signature, DataType::Utf8, Arc::new(body)).into()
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
