//! Lets concurrent callers share one request without giving any of them a stale result.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard};

/// A local copy of remote state. A caller needs a read that started after its call, so one read serves all callers that
/// arrived during the previous one.
#[derive(Debug, Default)]
pub struct SharedRead<T> {
    /// The copy, and the number of the last read that has succeeded.
    state: Mutex<(T, u64)>,
    /// The number of reads that have started.
    started: AtomicU64,
}

impl<T> SharedRead<T> {
    pub(crate) fn new(state: T) -> Self {
        Self { state: Mutex::new((state, 0)), started: AtomicU64::new(0) }
    }

    /// Updates the copy with `read`, unless a read that started after this call has done so. Returns the locked copy.
    ///
    /// # Errors
    /// Fails if `read` does. The next caller then reads again.
    pub async fn current<E>(
        &self,
        read: impl AsyncFnOnce(&mut T) -> Result<(), E>,
    ) -> Result<MappedMutexGuard<'_, T>, E> {
        let started = self.started.load(Ordering::SeqCst);
        let mut state = self.state.lock().await;
        if state.1 <= started {
            let number = self.started.fetch_add(1, Ordering::SeqCst) + 1;
            read(&mut state.0).await?;
            state.1 = number;
        }
        Ok(MutexGuard::map(state, |state| &mut state.0))
    }

    /// Returns the locked copy without a read.
    pub(crate) async fn lock(&self) -> MappedMutexGuard<'_, T> {
        MutexGuard::map(self.state.lock().await, |state| &mut state.0)
    }
}
