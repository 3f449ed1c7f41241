//! Lets the program end the work on documents, which never yields, when its query has ended.

use std::sync::OnceLock;

use crate::error::{DocumentError, Result};

pub(crate) type Check = fn() -> datafusion::common::Result<()>;

static CHECK: OnceLock<Check> = OnceLock::new();

/// Makes all functions call `check` regularly, and fail with its error. Only the first call has an effect.
pub fn interrupt_with(check: Check) {
    CHECK.get_or_init(|| check);
}

/// Returns the error with which the current query has ended.
pub(crate) fn interruption() -> Option<datafusion::common::DataFusionError> {
    CHECK.get()?().err()
}

pub(crate) fn check_interruption() -> Result<()> {
    interruption().map_or(Ok(()), |_| Err(DocumentError::Interrupted))
}
