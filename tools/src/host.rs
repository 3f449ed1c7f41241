//! The properties of this machine that settings are validated against, and an executor to examine its files.

use std::path::Path;
use std::sync::mpsc;

use pyralog_runtime::{MachineConfig, Pin, memory, probe};

use crate::settings::HostResources;

/// Returns the properties of this machine. A value that cannot be determined is 0, which the checks treat as unknown.
pub(crate) fn facts() -> HostResources {
    HostResources {
        cpus: std::thread::available_parallelism().map_or(0, usize::from),
        memory_bytes: memory::limit_bytes(),
        file_bytes_max: probe::file_size_limit().soft.unwrap_or(0),
    }
}

/// Returns the bytes available to this user on the file system that holds `directory`.
///
/// # Errors
/// Fails if `statvfs` fails.
pub(crate) fn free_bytes(directory: &Path) -> std::io::Result<u64> {
    let found = rustix::fs::statvfs(directory)?;
    Ok(found.f_bavail.saturating_mul(found.f_frsize))
}

/// Runs `work` on a new executor whose thread is called `name`, and waits for the result.
///
/// # Errors
/// Fails if the executor cannot start or panics, or if `work` fails.
#[expect(clippy::disallowed_types, reason = "an ordinary thread waits for the executor's result")]
pub(crate) fn run_on_executor<
    T: Send + 'static,
    F: Future<Output = Result<T, String>> + 'static,
>(
    name: &str,
    work: impl FnOnce() -> F + Clone + Send + 'static,
) -> Result<T, String> {
    let config = MachineConfig {
        shards: 1,
        pin: Pin::None,
        buffer_bytes: 4 << 20,
        name: name.to_owned(),
        ..MachineConfig::default()
    };
    let (answer, answered): (_, mpsc::Receiver<Result<T, String>>) = mpsc::sync_channel(1);
    let machine = pyralog_runtime::start(&config, move |core| {
        let (answer, work) = (answer.clone(), work.clone());
        async move {
            // The receiver below lives until the executor has stopped.
            answer.send(work().await).ok();
            core.stopper().stop();
        }
    });
    let machine = machine.map_err(|error| error.to_string())?;
    machine.join().map_err(|error| error.to_string())?;
    answered.try_recv().map_err(|_| "the executor ended early".to_owned())?
}
