//! Conditional appends for programs without an async runtime.

use std::sync::Arc;

use super::{BackgroundRuntime, Client};
use crate::{ClientError, ConditionalConfig, ConditionalOutcome, Offset, Record};

types! {
    ConditionalWriter;
}

waits! { Client(&self) {
    conditional_writer(log: &str, config: ConditionalConfig) -> ConditionalWriter as ConditionalWriter;
} }

waits! { ConditionalWriter(&self) {
    end() -> Offset;
} }

impl ConditionalWriter {
    /// See [`crate::ConditionalWriter::append`].
    ///
    /// # Errors
    /// Fails if the async method fails.
    pub fn append<'r>(
        &mut self,
        expected_end: impl Into<Offset>,
        records: impl IntoIterator<Item = Record<'r>>,
    ) -> Result<ConditionalOutcome, ClientError> {
        self.engine.wait(self.inner.append(expected_end, records))
    }
}
