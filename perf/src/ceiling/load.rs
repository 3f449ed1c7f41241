//! Runs the peer of a measurement on a plain thread, pinned to the load generator's CPU.

use std::thread;

use anyhow::Context as _;
use pyralog_runtime::{Task, spawn, spawn_blocking};

/// Runs `work` on a thread pinned to `cpu`, without blocking the core. The returned task yields the result.
///
/// A blocking-pool thread spawns a new thread for the work. If the pool thread did the work itself, it would stay
/// pinned afterwards.
pub(super) fn on_cpu<R: Send + 'static>(
    cpu: usize,
    work: impl FnOnce() -> anyhow::Result<R> + Send + 'static,
) -> Task<anyhow::Result<R>> {
    spawn(async move {
        let ran = spawn_blocking(move || {
            let bound = move || {
                let core = core_affinity::CoreId { id: cpu };
                anyhow::ensure!(core_affinity::set_for_current(core), "cannot run on CPU {cpu}");
                work()
            };
            let thread = thread::Builder::new().name("ceiling-load".to_owned()).spawn(bound);
            thread
                .context("cannot start the load thread")?
                .join()
                .ok()
                .context("the load thread panicked")?
        });
        ran.await?
    })
}
