//! Assigns SQLSTATE codes (appendix A of the `PostgreSQL` manual) to `DataFusion` errors.

use datafusion::common::{DataFusionError, SchemaError};

/// Message fragments and their codes. `DataFusion` and Arrow report these conditions only as text. The first match wins, so
/// messages that quote a user's value come before fragments that such a value could contain.
const FRAGMENTS: [(&str, &str); 34] = [
    ("cannot convert the value", "22P02"),
    ("cannot add the value", "22P02"),
    ("decimal places of NUMERIC", "22003"),
    ("to value of Date", "22007"),
    ("with a time of day", "22007"),
    ("the clocks change", "22008"),
    ("Cannot cast string", "22P02"),
    ("Error parsing timestamp", "22007"),
    ("Invalid input syntax for type interval", "22007"),
    ("Cannot cast value", "22P02"),
    ("non UTF-8 data", "22021"),
    ("negative count not allowed", "22011"),
    ("Divide by zero", "22012"),
    ("Can't cast value", "22003"),
    ("too large to store", "22003"),
    ("cannot hold all digits", "22003"),
    ("would lose its leading zero", "22P02"),
    ("verflow", "22003"),
    ("is out of range", "22003"),
    ("Invalid timezone", "22023"),
    ("regex parse error", "2201B"),
    ("planning: table '", "42P01"),
    ("not found in struct", "42703"),
    ("Invalid function", "42883"),
    ("table function '", "42883"),
    ("No function matches", "42883"),
    ("Failed to coerce", "42883"),
    ("Cannot coerce", "42883"),
    ("Cannot infer common", "42883"),
    ("must appear in the GROUP BY", "42803"),
    ("is not a variable", "42704"),
    ("the subquery is not supported", "0A000"),
    ("cannot refer to the recursive query", "42P19"),
    ("more than one row", "21000"),
];

/// Returns the code of an error, if the error has a more specific code than its status implies.
pub(super) fn classify(error: &DataFusionError) -> Option<&'static str> {
    match error.find_root() {
        DataFusionError::SchemaError(error, _) => match **error {
            SchemaError::FieldNotFound { .. } => Some("42703"),
            SchemaError::AmbiguousReference { .. } => Some("42702"),
            _ => Some("42701"),
        },
        DataFusionError::NotImplemented(_) => Some("0A000"),
        DataFusionError::ResourcesExhausted(_) => Some("53200"),
        root => {
            let text = root.strip_backtrace();
            FRAGMENTS.iter().find(|(fragment, _)| text.contains(fragment)).map(|(_, code)| *code)
        }
    }
}
