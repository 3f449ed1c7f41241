//! The server under test: a child process with unused ports and its own directory. The process and the directory are
//! cleaned up on every exit path.

use std::io::{BufRead as _, BufReader, Read as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use anyhow::{Context as _, anyhow, bail};
use pyralog_client::Durability;
use pyralog_formats::quantity::{duration_exact, size_exact};
use pyralog_text::exit::Failure;
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use serde::Deserialize;
use tempfile::TempDir;

use crate::clock::{Clock, pause};
use crate::limits::SERVER_STOP_MAX;
use crate::scenario::{Driver, Scenario, Storage};

/// `TMPFS_MAGIC` and `RAMFS_MAGIC` of `linux/magic.h`.
const MEMORY_FILE_SYSTEMS: [u64; 2] = [0x0102_1994, 0x8584_58f6];

/// The directory and the CPUs with which a server is started.
#[derive(Clone, Debug)]
pub(crate) struct ServerPlacement {
    /// The directory in which the server's temporary directory is created.
    pub(crate) parent: PathBuf,
    /// The server's CPUs.
    pub(crate) cpus: Vec<u32>,
}

/// The line that `serve --json` prints when it is ready.
#[derive(Deserialize)]
struct Ready {
    listen: String,
    kafka: Option<String>,
    redis: Option<String>,
}

/// The last line that `serve --json` prints when it cannot start.
#[derive(Deserialize)]
struct StartupErrorLine {
    error: StartupError,
}

#[derive(Deserialize)]
struct StartupError {
    status: String,
    message: String,
}

/// A running server. Dropping it kills the process and removes its directory.
pub(crate) struct Server {
    child: Child,
    address: String,
    /// The address for the scenario's driver.
    driver_address: String,
    /// The server's data directory, which is removed on drop.
    _directory: TempDir,
}

/// Chooses the directory for the server's data. In order of preference: the given directory, the system's temporary
/// directory, and the current directory. An in-memory file system requires `allow_tmpfs`.
///
/// # Errors
/// Fails if the directory is on an in-memory file system that is not allowed, or if it cannot be created.
pub(crate) fn parent(given: Option<&Path>, allow_tmpfs: bool) -> Result<PathBuf, Failure> {
    if let Some(given) = given {
        std::fs::create_dir_all(given)
            .map_err(|error| Failure::usage(format!("cannot use {}: {error}", given.display())))?;
        if in_memory(given) && !allow_tmpfs {
            return Err(Failure::usage(format!(
                "{} is in memory (tmpfs), where a synced write costs nothing: set --data-dir to a \
                 directory on a disk, or pass --allow-tmpfs to measure it anyway",
                given.display()
            )));
        }
        return Ok(given.to_owned());
    }
    let candidates = [std::env::temp_dir(), PathBuf::from(".")];
    let found = candidates.iter().find(|path| allow_tmpfs || !in_memory(path));
    found.cloned().ok_or_else(|| {
        Failure::usage(format!(
            "{} is in memory (tmpfs), where a synced write costs nothing: set --data-dir to a directory on a disk",
            candidates[0].display()
        ))
    })
}

fn in_memory(path: &Path) -> bool {
    let Ok(stat) = rustix::fs::statfs(path) else { return false };
    // The width of the field differs between architectures.
    u64::try_from(stat.f_type).is_ok_and(|kind| MEMORY_FILE_SYSTEMS.contains(&(kind & 0xffff_ffff)))
}

/// Returns the server settings for `scenario`, other than paths, addresses and names.
pub(crate) fn settings(scenario: &Scenario) -> Vec<String> {
    let mut settings = vec![format!("server.spin={}", duration_exact(scenario.spin))];
    if scenario.storage == Storage::Memory {
        let all = scenario.memory_bytes.saturating_mul(scenario.partitions.into());
        let budget = size_exact(all.max(4 << 30));
        settings.push(format!("memory.memory_log_bytes_max={budget}"));
    }
    settings.extend(scenario.settings.iter().cloned());
    settings
}

impl Server {
    /// Starts the current executable as a server, and waits until it is ready.
    pub(crate) fn start(scenario: &Scenario, place: &ServerPlacement) -> Result<Self, Failure> {
        let directory = tempfile::Builder::new()
            .prefix("pyralog-bench-")
            .tempdir_in(&place.parent)
            .with_context(|| format!("cannot create a directory in {}", place.parent.display()))?;
        let program = std::env::current_exe().context("cannot find the current executable")?;
        let mut command = Command::new(&program);
        command.args(["serve", "--json", "--listen", "127.0.0.1:0", "--http", "off"]);
        match scenario.driver {
            Driver::Kafka => _ = command.args(["--kafka", "127.0.0.1:0"]),
            Driver::Redis => _ = command.args(["--redis", "127.0.0.1:0"]),
            Driver::Client | Driver::Frames => {}
        }
        command.args(["--log-level", "warn", "--name", "bench"]);
        command.args(["--shards", &scenario.shards.to_string()]);
        command.arg("--data-dir").arg(directory.path().join("data"));
        for setting in settings(scenario) {
            command.args(["--set", &setting]);
        }
        let log = directory.path().join("server.log");
        let said = std::fs::OpenOptions::new().create(true).append(true).open(&log)?;
        // Use a separate process group, so that Ctrl-C in a terminal reaches only the benchmark, which then stops the
        // server.
        command.env_clear().process_group(0);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(said);
        let mut child = on_cpus(&place.cpus, || command.spawn())
            .flatten()
            .context("cannot start the server")?;
        let Ready { listen: address, kafka, redis } = match ready(&mut child, &log) {
            Ok(ready) => ready,
            Err(error) => {
                // The server is unusable. Ignore errors, because it may already have exited.
                child.kill().ok();
                child.wait().ok();
                return Err(error);
            }
        };
        let driver_address = match scenario.driver {
            Driver::Kafka => kafka,
            Driver::Redis => redis,
            Driver::Client | Driver::Frames => None,
        };
        let driver_address = driver_address.unwrap_or_else(|| address.clone());
        let server = Self { child, address, driver_address, _directory: directory };
        if scenario.driver == Driver::Redis {
            server.create_space(&program, scenario)?;
        }
        Ok(server)
    }

    /// Creates the key-value space in which Redis clients start.
    fn create_space(&self, program: &Path, scenario: &Scenario) -> anyhow::Result<()> {
        let mut command = Command::new(program);
        command.args(["kv", "create", "bench", "--database", "0", "--server", &self.address]);
        command.args(["--durability", &Durability::from(scenario.durability).to_string()]);
        command.args(["--partitions", &scenario.partitions.to_string()]);
        let output =
            command.args(["--memory", &size_exact(scenario.memory_bytes)]).env_clear().output()?;
        let message = String::from_utf8_lossy(&output.stderr);
        anyhow::ensure!(output.status.success(), "cannot create the space: {}", message.trim());
        Ok(())
    }

    /// Returns the address for the scenario's driver.
    pub(crate) fn driver_address(&self) -> &str {
        &self.driver_address
    }

    /// Returns the server's listen address.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Returns the server's process id.
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns a message with the exit status if the server has exited unexpectedly.
    pub(crate) fn ended(&mut self) -> Option<String> {
        let status = self.child.try_wait().ok()??;
        Some(format!("the server exited unexpectedly ({status})"))
    }

    /// Sends SIGTERM to the server, waits for it to exit, and removes its directory.
    pub(crate) fn stop(mut self) -> anyhow::Result<()> {
        kill_process(Pid::from_child(&self.child), Signal::TERM)
            .context("cannot stop the server")?;
        let clock = Clock::start();
        while self.child.try_wait()?.is_none() {
            if clock.elapsed() > SERVER_STOP_MAX {
                bail!("the server did not stop within {}", duration_exact(SERVER_STOP_MAX));
            }
            pause(std::time::Duration::from_millis(10));
        }
        let status = self.child.wait()?;
        anyhow::ensure!(status.success(), "the server exited with {status}");
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Ignore errors, which only mean that the server has already exited. The directory is removed afterwards, when
        // its field is dropped.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// Reads the line that a server prints when it is ready.
fn ready(child: &mut Child, log: &Path) -> Result<Ready, Failure> {
    let stdout = child.stdout.take().context("the server's standard output is not available")?;
    let mut output = BufReader::new(stdout);
    let mut line = String::new();
    output.read_line(&mut line)?;
    if line.is_empty() {
        let status = child.wait()?;
        return Err(not_started(status, &std::fs::read_to_string(log).unwrap_or_default()));
    }
    let ready: Ready = serde_json::from_str(&line)
        .with_context(|| format!("unexpected output from the server: {line:?}"))?;
    // No more output is expected, but drain the pipe so that it can never fill up.
    std::thread::spawn(move || output.read_to_end(&mut Vec::new()));
    Ok(ready)
}

/// Builds the error for a server that exited before it was ready, from the last line of its log.
fn not_started(status: ExitStatus, log: &str) -> Failure {
    let last = log.trim().lines().last().unwrap_or_default();
    let Ok(StartupErrorLine { error }) = serde_json::from_str(last) else {
        return anyhow!("the server did not start ({status}): {}", log.trim()).into();
    };
    let message = format!("the server did not start: {}", error.message);
    // The server's settings come from the scenario, so its usage error is also a usage error of the benchmark.
    if error.status == "usage" { Failure::usage(message) } else { anyhow!(message).into() }
}

/// Runs `start` with this thread pinned to `cpus`, so that any threads and processes that `start` spawns inherit those
/// CPUs.
pub(crate) fn on_cpus<T>(cpus: &[u32], start: impl FnOnce() -> T) -> std::io::Result<T> {
    let before = sched_getaffinity(None)?;
    pin(cpus)?;
    let started = start();
    sched_setaffinity(None, &before)?;
    Ok(started)
}

/// Pins this thread, and the threads that it spawns later, to `cpus`.
pub(crate) fn pin(cpus: &[u32]) -> std::io::Result<()> {
    let mut set = CpuSet::new();
    for cpu in cpus {
        set.set(*cpu as usize);
    }
    sched_setaffinity(None, &set).map_err(Into::into)
}

/// Returns the CPUs that this process may use, in ascending order.
pub(crate) fn cpus() -> anyhow::Result<Vec<u32>> {
    let set = sched_getaffinity(None).context("cannot read the CPU affinity of this process")?;
    let all = 0..u32::try_from(CpuSet::MAX_CPU).unwrap_or(u32::MAX);
    Ok(all.filter(|cpu| set.is_set(*cpu as usize)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_in_memory_is_refused_unless_that_is_meant() {
        let shm = Path::new("/dev/shm");
        if !in_memory(shm) {
            return;
        }
        let refused = parent(Some(shm), false).unwrap_err().to_string();
        assert!(refused.contains("--allow-tmpfs"), "{refused}");
        assert_eq!(parent(Some(shm), true).unwrap(), shm);
    }

    #[test]
    fn the_starting_thread_keeps_its_own_cpus() {
        let before = cpus().unwrap();
        let child = on_cpus(&before[..1], || Command::new("true").spawn());
        child.flatten().unwrap().wait().unwrap();
        assert_eq!(cpus().unwrap(), before);
    }
}
