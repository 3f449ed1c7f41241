//! The engine's own errors, which propagate through `DataFusion` plans.

use std::error::Error;
use std::fmt;

use datafusion::error::DataFusionError;

/// A record does not fit the inferred schema, because the file or the log has changed since the inference.
#[derive(Clone, Debug)]
pub(crate) struct TypeMismatch {
    pub(crate) table: String,
}

impl fmt::Display for TypeMismatch {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "the records of `{}` have changed since their types were inferred",
            self.table
        )
    }
}

impl Error for TypeMismatch {}

/// A state file of a materialized view was missing or corrupt when the query read it. The query can be retried.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StateUnavailable;

impl fmt::Display for StateUnavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a state file of a materialized view is missing or corrupt")
    }
}

impl Error for StateUnavailable {}

/// A statement needs [parts of its tables](crate::rules::TextParts) both as text and with their structure.
#[derive(Clone, Debug)]
pub(crate) struct StructureConflict {
    pub(crate) parts: String,
}

impl fmt::Display for StructureConflict {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{} has values of several types, and cannot be both text or JSON and a struct or a list in one statement",
            self.parts
        )
    }
}

impl Error for StructureConflict {}

/// Wraps `error` so that a plan can propagate it.
pub fn external(error: impl Error + Send + Sync + 'static) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

/// Returns the first error of type `E` in the chain of sources.
pub(crate) fn cause<'a, E: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a E> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref::<E>() {
            return Some(found);
        }
        next = error.source();
    }
    None
}
