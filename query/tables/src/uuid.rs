//! UUIDs. The engine has no such type, so a UUID is text in its canonical form, which compares and sorts like the UUID.
//! One from a file stays [bytes](IN_FILE) until it is compared, cast or stored.

use std::sync::Arc;

use datafusion::logical_expr::{ColumnarValue, ScalarUDF};
use pyralog_engine::Function;
pub use pyralog_engine::uuid::format;
use pyralog_engine::uuid::parse;
pub(crate) use pyralog_engine::uuid::{IN_FILE, texts};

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
    parse(text).map(format)
}
