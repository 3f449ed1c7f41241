//! The engine's own errors, which propagate through `DataFusion` plans.

use std::error::Error;

use datafusion::error::DataFusionError;

/// A record does not fit the inferred schema, because the file or the log has changed since the inference.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the records of `{table}` have changed since their types were inferred")]
pub(crate) struct TypeMismatch {
    pub(crate) table: String,
}

/// A state file of a materialized view was missing or corrupt when the query read it. The query can be retried.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("a state file of a materialized view is missing or corrupt")]
pub(crate) struct StateUnavailable;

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
