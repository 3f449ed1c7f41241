//! The lock around the state of an actor or a mailbox.
//!
//! Tokio's `mpsc` and `watch` channels need several hundred bytes each, which is too much for a million actors.

#![expect(clippy::disallowed_types, reason = "the channels of actors are built from this lock")]

use std::sync::{Mutex, PoisonError};

/// A mutex that cannot be held across an `await`.
pub(crate) struct Lock<T>(Mutex<T>);

impl<T> Lock<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    /// Calls `access` with the value. It must not take another lock, or drop a message.
    pub(crate) fn with<R>(&self, access: impl FnOnce(&mut T) -> R) -> R {
        access(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
