//! Assigns SQLSTATE codes (appendix A of the `PostgreSQL` manual) to the errors of the executor.

use datafusion::common::DataFusionError;

/// Message fragments and their codes. `DataFusion` and Arrow report these conditions only as text.
const FRAGMENTS: [(&str, &str); 8] = [
    ("Cannot cast", "22P02"),
    ("non UTF-8 data", "22021"),
    ("Divide by zero", "22012"),
    ("Can't cast value", "22003"),
    ("too large to store", "22003"),
    ("verflow", "22003"),
    ("the subquery is not supported", "0A000"),
    ("more than one row", "21000"),
];

/// Returns the code of an error, if the error has a more specific code than its status implies.
pub(super) fn classify(error: &DataFusionError) -> Option<&'static str> {
    match error.find_root() {
        DataFusionError::NotImplemented(_) => Some("0A000"),
        DataFusionError::ResourcesExhausted(_) => Some("53200"),
        root => {
            let text = root.strip_backtrace();
            FRAGMENTS.iter().find(|(fragment, _)| text.contains(fragment)).map(|(_, code)| *code)
        }
    }
}
