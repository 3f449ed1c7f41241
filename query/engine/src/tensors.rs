//! The limits and the errors of reading and writing tensors.

use std::sync::Arc;
use std::time::Duration;

use datafusion::arrow::array::{ArrayRef, LargeBinaryBuilder};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryPool, MemoryReservation};
use pyralog_tensor::{Tensor, TensorError};

use crate::bridge::{Instant, timed_out};
use crate::failure::{Failure, Status};
use crate::session::Session;

/// The extension of Zarr stores.
pub(crate) const ZARR: &str = "zarr";

/// The limits of a session, for functions whose work is not proportional to their input. The engine checks its limits only
/// between batches.
#[derive(Clone, Debug)]
pub struct Budget {
    pool: Arc<dyn MemoryPool>,
    time: Option<Duration>,
    started: Instant,
}

impl Budget {
    /// Returns the limits of a session.
    #[must_use]
    pub fn of(session: &Session) -> Self {
        let pool = Arc::clone(&session.context().runtime_env().memory_pool);
        Self { pool, time: session.settings().time, started: Instant::now() }
    }

    /// Returns the same limits for a statement that starts now.
    #[must_use]
    pub fn restarted(&self) -> Self {
        Self { started: Instant::now(), ..self.clone() }
    }

    /// Returns an empty reservation in the session's memory pool.
    #[must_use]
    pub fn reservation(&self) -> MemoryReservation {
        MemoryConsumer::new("tensors").register(&self.pool)
    }

    /// Checks the time limit.
    ///
    /// # Errors
    /// Fails if the statement has exceeded it.
    pub fn check_time(&self) -> Result<(), Failure> {
        self.time.filter(|it| self.started.elapsed() > *it).map(timed_out).map_or(Ok(()), Err)
    }
}

impl From<TensorError> for Failure {
    fn from(error: TensorError) -> Self {
        let is_usage = error.code.starts_with("42") || error.code == "0A000";
        Self::new(if is_usage { Status::Usage } else { Status::Failure }, error.message)
            .with_sqlstate(error.code)
    }
}

/// Returns a column of tensors, or the first error among them.
pub(crate) fn collect<'a>(
    values: impl IntoIterator<Item = Result<Option<Tensor<'a>>, Failure>>,
) -> Result<ArrayRef, Failure> {
    let (mut all, mut bytes) = (LargeBinaryBuilder::new(), Vec::new());
    for value in values {
        bytes.clear();
        all.append_option(value?.map(|it| it.encode(&mut bytes)).map(|()| &bytes));
    }
    Ok(Arc::new(all.finish()))
}
