//! A `pyralog serve` child process that tests kill or terminate by its process id.

use std::fs::OpenOptions;
use std::io::{BufRead as _, BufReader, Read as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

/// Optional settings for starting a server.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ExtraServerOptions<'a> {
    /// Additional flags.
    pub(crate) flags: &'a [&'a str],
    /// The file size limit for `ulimit -f`, in blocks of 512 or 1024 bytes depending on the shell.
    pub(crate) file_blocks: Option<u32>,
    /// The file that receives standard error.
    pub(crate) stderr: Option<&'a Path>,
}

/// The maximum number of shards that a test uses.
const SHARDS_MAX: u16 = 4;

/// A block of ports that were all free: the shared port and one port per shard. A server keeps its ports across
/// restarts, so that clients can reconnect.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ports {
    pub(crate) shared: u16,
}

impl Ports {
    /// Finds a block of free ports below the ephemeral port range. An ephemeral port would be unsafe: while the server
    /// is stopped, a connecting client could be assigned that port as its source port, and connect to itself.
    pub(crate) fn reserve() -> Self {
        loop {
            let shared = fastrand::u16(10_000..32_000);
            let all: Result<Vec<_>, _> = (shared..=shared + SHARDS_MAX)
                .map(|port| TcpListener::bind(("127.0.0.1", port)))
                .collect();
            if all.is_ok() {
                return Self { shared };
            }
        }
    }

    /// Finds another block of free ports that does not overlap this one.
    pub(crate) fn reserve_another(self) -> Self {
        loop {
            let other = Self::reserve();
            if other.shared.abs_diff(self.shared) > SHARDS_MAX {
                return other;
            }
        }
    }

    /// Makes `count` connection attempts and ignores the results. This gives other processes time to run, without using
    /// a clock.
    pub(crate) fn delay_by_connecting(self, count: u32) {
        for _ in 0..count {
            drop(TcpStream::connect(("127.0.0.1", self.shared)));
        }
    }
}

/// A running server. It is killed when dropped, so that a failing test leaves no process behind.
pub(crate) struct ServerProcess {
    child: Child,
    ports: Ports,
}

impl ServerProcess {
    /// Starts a server and waits until it reports that it is listening.
    pub(crate) fn start(directory: &Path, ports: Ports, shards: u32) -> Self {
        Self::start_with(directory, ports, shards, ExtraServerOptions::default())
    }

    /// Starts a server like `start`, with the settings in `extra`.
    pub(crate) fn start_with(
        directory: &Path,
        ports: Ports,
        shards: u32,
        extra: ExtraServerOptions<'_>,
    ) -> Self {
        let mut server = Self::launch_with(directory, ports, shards, extra);
        let mut output = BufReader::new(server.child.stdout.take().unwrap());
        let mut line = String::new();
        while !line.contains("listening") {
            line.clear();
            let read = output.read_line(&mut line).unwrap();
            assert!(read > 0, "the server ended before it listened: {:?}", server.child.wait());
        }
        // Keep draining the pipe, so that the server never blocks on a full pipe. The thread ends when the pipe closes.
        std::thread::spawn(move || output.read_to_end(&mut Vec::new()));
        server
    }

    /// Starts a server without waiting until it is ready.
    pub(crate) fn launch(directory: &Path, ports: Ports, shards: u32) -> Self {
        Self::launch_with(directory, ports, shards, ExtraServerOptions::default())
    }

    fn launch_with(
        directory: &Path,
        ports: Ports,
        shards: u32,
        extra: ExtraServerOptions<'_>,
    ) -> Self {
        let binary = env!("CARGO_BIN_EXE_pyralog");
        let mut command = match extra.file_blocks {
            None => Command::new(binary),
            Some(blocks) => {
                let mut shell = Command::new("sh");
                // The shell replaces itself with the server, so the child's process id is the server's.
                shell.args(["-c", "ulimit -f \"$0\" && exec \"$@\"", &blocks.to_string(), binary]);
                shell
            }
        };
        let child = command
            .args(["serve", "--http", "off", "--log-level", "warn"])
            .arg("--data-dir")
            .arg(directory.join("data"))
            .args(["--listen", &format!("127.0.0.1:{}", ports.shared)])
            .args(["--shards", &shards.to_string()])
            .args(["--set", "memory.io_bytes=16MiB", "--set", "memory.journal_bytes=1MiB"])
            .args(extra.flags)
            .stdout(Stdio::piped())
            .stderr(extra.stderr.map_or_else(Stdio::inherit, |path| {
                OpenOptions::new().append(true).open(path).unwrap().into()
            }))
            .spawn()
            .unwrap();
        Self { child, ports }
    }

    /// Returns the address that clients connect to.
    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.ports.shared)
    }

    /// Suspends the server with SIGSTOP, so that it neither acts nor observes what happens next.
    pub(crate) fn freeze(&self) {
        kill_process(Pid::from_child(&self.child), Signal::STOP).unwrap();
    }

    /// Kills the server with SIGKILL and waits for it to exit.
    pub(crate) fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Sends SIGTERM and asserts that the server exits successfully.
    pub(crate) fn terminate(mut self) {
        kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
        let status = self.child.wait().unwrap();
        assert!(status.success(), "SIGTERM ended the server with {status}");
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        // An error means that the helper has already exited, so it can be ignored.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
