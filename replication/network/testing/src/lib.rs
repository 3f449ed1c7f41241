//! Runs servers and commands for the tests of `pyralog-network`. Every function panics if it fails.
//!
//! The server belongs to the main workspace. `PYRALOG` names its program, which is `target/debug/pyralog` by default.

#![forbid(unsafe_code)]
#![expect(clippy::unwrap_used, clippy::missing_panics_doc, reason = "a panic fails the test")]

pub mod shell;

use std::ffi::OsStr;
use std::io::{BufRead as _, BufReader, Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;

/// The time after which [`eventually`] gives up. It is far longer than any test needs on a loaded machine.
const WAIT_MAX: Duration = Duration::from_mins(2);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The exit code and the output of a command.
#[derive(Debug)]
pub struct Finished {
    /// The exit code, or `None` after a signal.
    pub code: Option<i32>,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

/// A process that receives SIGKILL when it is dropped.
#[derive(Debug)]
pub struct Running {
    child: Child,
    stdout: BufReader<ChildStdout>,
}

/// A server with its own data directory.
#[derive(Debug)]
pub struct Server {
    /// The JSON line that the server printed when it was ready.
    pub ready: Value,
    process: Option<Running>,
    flags: Vec<String>,
    data: TempDir,
}

impl Finished {
    /// Runs a command with `input` as its standard input.
    pub fn of(command: &mut Command, input: impl AsRef<[u8]>) -> Self {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(input.as_ref()).and_then(|()| file.rewind()).unwrap();
        let output = command.stdin(file).output().unwrap();
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        Self {
            code: output.status.code(),
            stdout: text(&output.stdout),
            stderr: text(&output.stderr),
        }
    }

    /// Asserts that the command has succeeded, and returns its standard output.
    #[expect(clippy::must_use_candidate, reason = "many tests need only the assertion")]
    #[track_caller]
    pub fn succeeded(self) -> String {
        assert_eq!(self.code, Some(0), "{}{}", self.stdout, self.stderr);
        self.stdout
    }

    /// Asserts that the command has exited with `code`, and returns its standard error.
    #[expect(clippy::must_use_candidate, reason = "many tests need only the assertion")]
    #[track_caller]
    pub fn failed(self, code: i32) -> String {
        assert_eq!(self.code, Some(code), "{}{}", self.stdout, self.stderr);
        self.stderr
    }
}

impl Running {
    /// Starts a command.
    pub fn start(command: &mut Command) -> Self {
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        Self { stdout: BufReader::new(child.stdout.take().unwrap()), child }
    }

    /// Waits for the next line of standard output.
    pub fn line(&mut self) -> String {
        let mut line = String::new();
        let length = self.stdout.read_line(&mut line).unwrap();
        assert!(length > 0, "the process has ended: {:?}", self.child.wait());
        line.trim_end().to_owned()
    }

    /// Waits until the process exits, and returns its exit code.
    pub fn wait(&mut self) -> Option<i32> {
        eventually("the exit of a process", || self.child.try_wait().unwrap()).code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).unwrap();
    }
}

impl Server {
    /// Starts a server on a free port, with these additional flags.
    #[must_use]
    pub fn start(flags: &[&str]) -> Self {
        let flags = flags.iter().map(ToString::to_string).collect();
        let data = tempfile::tempdir().unwrap();
        let mut server = Self { ready: Value::Null, process: None, flags, data };
        server.restart();
        server
    }

    /// Ends the server with SIGKILL.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Kills the server if it is running, and starts it with the same data and address.
    pub fn restart(&mut self) {
        self.kill();
        let listen = self.ready["listen"].as_str().unwrap_or("127.0.0.1:0");
        let mut serve = command(pyralog(), &["serve", "--json", "--set", "server.pin=false"]);
        let off = ["--http", "--kafka", "--redis"].map(|flag| (flag, "off"));
        for (flag, value) in [("--listen", listen), ("--shards", "1")].into_iter().chain(off) {
            if !self.flags.iter().any(|it| it == flag) {
                serve.args([flag, value]);
            }
        }
        serve.arg("--data-dir").arg(self.data.path()).args(&self.flags);
        // Another socket may have taken the old port for a while. The server then exits without printing a line.
        self.ready = eventually("the start of a server", || {
            let process = self.process.insert(Running::start(&mut serve));
            serde_json::from_str(&process.stdout.by_ref().lines().next()?.unwrap()).ok()
        });
    }

    /// Returns the address of the native protocol.
    #[must_use]
    pub fn address(&self) -> &str {
        self.ready["listen"].as_str().unwrap()
    }

    /// Returns the data directory.
    #[must_use]
    pub fn data_directory(&self) -> &Path {
        self.data.path()
    }

    /// Runs a command of `pyralog` against this server, with `input` as its standard input.
    pub fn run(&self, arguments: &[&str], input: impl AsRef<[u8]>) -> Finished {
        Finished::of(command(pyralog(), arguments).args(["--server", self.address()]), input)
    }
}

/// Returns the path of the program `pyralog`.
#[must_use]
pub fn pyralog() -> PathBuf {
    let built = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target/debug/pyralog");
    let path = std::env::var_os("PYRALOG").map_or_else(built, PathBuf::from);
    assert!(path.is_file(), "{} is missing: run `cargo build` first", path.display());
    path
}

/// Returns a command whose environment has only `PYRALOG`, so that the settings of the user cannot affect it.
pub fn command(program: impl AsRef<OsStr>, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments).env_clear().env("PYRALOG", pyralog());
    command
}

/// Polls until `probe` returns a value. `what` describes that value.
#[expect(clippy::disallowed_methods, reason = "other processes run in real time")]
#[track_caller]
pub fn eventually<T>(what: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = probe() {
            return value;
        }
        assert!(start.elapsed() < WAIT_MAX, "timed out while waiting for {what}");
        std::thread::sleep(POLL_INTERVAL);
    }
}
