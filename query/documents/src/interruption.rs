//! Lets the program end the work on documents, which never yields, when its query has ended.

use std::sync::OnceLock;

use crate::error::{DocumentError, Result};

static HAS_ENDED: OnceLock<fn() -> bool> = OnceLock::new();

/// Makes all functions fail with [`DocumentError::Interrupted`] once `has_ended` holds. Only the first call has an effect.
pub fn interrupt_with(has_ended: fn() -> bool) {
    HAS_ENDED.get_or_init(|| has_ended);
}

pub(crate) fn check_interruption() -> Result<()> {
    if HAS_ENDED.get().is_some_and(|it| it()) { Err(DocumentError::Interrupted) } else { Ok(()) }
}
