//! Offloads work on a core's buffers to its thread pool. The bytes are not copied, and the core keeps running.
//!
//! Use this for long computations that only read bytes, such as hashing. It pays off only if a CPU is free for the pool
//! thread ([`has_spare_cpu`]). If the thread shared a core's CPU, it would preempt foreground work for milliseconds,
//! whereas a background task yields within microseconds. Each core offloads one job at a time, so that the pool's other
//! work, such as fsyncs, never queues behind offloaded jobs.

use crate::buffer::{Slice, lend};
use crate::channel;
use crate::core_context;
use crate::task::{Panicked, spawn_blocking};

/// Returns whether this process may use more CPUs than it has cores (shard threads).
///
/// # Panics
/// Panics if called outside a core.
#[must_use]
pub fn has_spare_cpu() -> bool {
    core_context::current().has_spare_cpu
}

/// The permit to offload one job at a time to the thread pool. It is released when dropped.
pub struct OffloadPermit {
    _turn: channel::FairLockGuard,
}

/// Waits for this core's offload permit. The future may be dropped.
///
/// # Panics
/// Panics if called outside a core.
pub async fn turn() -> OffloadPermit {
    OffloadPermit { _turn: core_context::current().offload_lock.take().await }
}

impl OffloadPermit {
    /// Runs `call` with the bytes of `slices` on a pool thread, and waits for the result.
    ///
    /// The call starts when the future is first polled. Dropping the future after that does not stop it.
    ///
    /// # Errors
    /// Fails if the call panicked or the core is shutting down.
    ///
    /// # Panics
    /// Panics if called outside a core.
    pub async fn read<R: Send + 'static>(
        &self,
        slices: Vec<Slice>,
        call: impl FnOnce(&[&[u8]]) -> R + Send + 'static,
    ) -> Result<R, Panicked> {
        let lent = lend(slices, ());
        let read = move || call(&lent.iter().map(|bytes| &**bytes).collect::<Vec<_>>());
        let outcome = spawn_blocking(read).await;
        core_context::current().loans.release_returned(); // Release the lent slices now, instead of waiting for the core's wake-up task to do so.
        outcome
    }
}
