//! Errors of our own on their way through a plan.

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

/// A state of a materialized view was removed before it was read. The query can run again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Gone;

impl fmt::Display for Gone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a state of a materialized view is gone")
    }
}

impl Error for Gone {}

/// `error` as a plan passes it on.
pub fn external(error: impl Error + Send + Sync + 'static) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

/// The first cause of type `E`.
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
