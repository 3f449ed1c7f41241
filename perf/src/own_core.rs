//! Runs a single job on a runtime core in this process.

use std::future::Future;
use std::sync::mpsc;
use std::time::Duration;

use anyhow::Context as _;
use pyralog_runtime::{Core, MachineConfig, Pin, start};

/// The time that a core polls for work before it sleeps, which is the server's default.
pub(crate) const SPIN: Duration = Duration::from_micros(50);

/// The size of the direct I/O buffer pool, as on a server. Without it, reads would measure the cost of first touching
/// memory.
pub(crate) const BUFFER_BYTES: usize = 64 << 20;

/// Runs `work` on a core that is pinned to `cpu` and spins for `spin` before it sleeps.
///
/// # Errors
/// Fails if `work` fails or panics, if `io_uring` is unavailable, or if the process may not use `cpu`.
pub(crate) fn run<T: Send + 'static, F>(
    cpu: usize,
    spin: Duration,
    work: impl FnOnce(Core) -> F + Clone + Send + 'static,
) -> anyhow::Result<T>
where
    F: Future<Output = anyhow::Result<T>> + 'static,
{
    let config = MachineConfig {
        shards: 1,
        pin: Pin::List(vec![cpu]),
        spin,
        buffer_bytes: BUFFER_BYTES,
        name: "bench".to_owned(),
        ..MachineConfig::default()
    };
    let (sender, receiver) = mpsc::channel();
    let machine = start(&config, move |core| {
        let (work, sender) = (work.clone(), sender.clone());
        async move {
            // A send error means that the caller has stopped waiting for the result.
            sender.send(work(core).await).ok();
        }
    })?;
    machine.join()?;
    receiver.try_recv().context("the core stopped without a result")?
}
