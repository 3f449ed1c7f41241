//! Helpers that run the binary, either as a single command or as a server in a temporary directory.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

/// The exit code and output of a finished command.
#[derive(Debug)]
pub(crate) struct FinishedCommand {
    pub(crate) code: i32,
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: String,
}

impl FinishedCommand {
    pub(crate) fn of(output: Output) -> Self {
        Self {
            code: output.status.code().unwrap_or(-1),
            stdout: output.stdout,
            stderr: String::from_utf8(output.stderr).unwrap(),
        }
    }

    /// Asserts that the command succeeded and returns its standard output as text.
    pub(crate) fn text(self) -> String {
        assert_eq!(self.code, 0, "{}", self.stderr);
        String::from_utf8(self.stdout).unwrap()
    }

    /// Asserts that the command succeeded and parses its standard output as JSON.
    pub(crate) fn json(self) -> Value {
        serde_json::from_str(&self.text()).unwrap()
    }

    /// Asserts that the command exited with `code` and returns its standard error.
    pub(crate) fn failed(self, code: i32) -> String {
        assert_eq!(self.code, code, "{}{}", String::from_utf8_lossy(&self.stdout), self.stderr);
        self.stderr
    }
}

/// Builds a command for the binary with an empty environment, so that the test's environment cannot affect it.
pub(crate) fn pyralog(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_pyralog"));
    command.args(arguments).env_clear().stdin(Stdio::null());
    command
}

/// Runs a command to completion.
pub(crate) fn run(arguments: &[&str]) -> FinishedCommand {
    FinishedCommand::of(pyralog(arguments).output().unwrap())
}

/// Runs a command to completion with `input` on its standard input.
pub(crate) fn run_with(arguments: &[&str], input: &[u8]) -> FinishedCommand {
    let mut child = pyralog(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let input = input.to_vec();
    let writer = std::thread::spawn(move || {
        // The command may exit before it has read all input. Ignore the write error, because the test checks the
        // command's output.
        stdin.write_all(&input).ok();
    });
    let done = FinishedCommand::of(child.wait_with_output().unwrap());
    writer.join().unwrap();
    done
}

/// A server that listens on free ports and is killed when dropped.
pub(crate) struct RunningTestServer {
    child: Child,
    stdout: BufReader<ChildStdout>,
    /// The JSON line that the server printed when it became ready.
    pub(crate) ready: Value,
    /// The data directory, or `None` if the test owns it.
    data: Option<TempDir>,
}

impl RunningTestServer {
    /// Starts a server with an empty data directory.
    pub(crate) fn fresh() -> Self {
        let data = tempfile::tempdir().unwrap();
        let mut served = Self::start(data.path(), &[]);
        served.data = Some(data);
        served
    }

    /// Starts a server on `directory` with additional flags, and waits until it is ready.
    pub(crate) fn start(directory: &Path, flags: &[&str]) -> Self {
        Self::start_with_env(directory, flags, &[])
    }

    /// Starts a server like `start`, with additional environment variables.
    pub(crate) fn start_with_env(
        directory: &Path,
        flags: &[&str],
        environment: &[(&str, &str)],
    ) -> Self {
        let mut command = pyralog(&Self::arguments(directory, flags));
        command.envs(environment.iter().copied());
        Self::spawn(command)
    }

    /// Starts a server through the wrapper command `by`, which receives the binary and its arguments. An empty `by`
    /// starts the server directly.
    pub(crate) fn start_with_wrapper(by: &[String], directory: &Path, flags: &[&str]) -> Self {
        let arguments = Self::arguments(directory, flags);
        let Some((first, rest)) = by.split_first() else { return Self::spawn(pyralog(&arguments)) };
        let mut command = Command::new(first);
        command.args(rest).arg(env!("CARGO_BIN_EXE_pyralog")).args(arguments);
        command.env_clear().stdin(Stdio::null());
        Self::spawn(command)
    }

    fn arguments<'a>(directory: &'a Path, flags: &[&'a str]) -> Vec<&'a str> {
        let directory = directory.to_str().unwrap();
        let mut arguments = vec!["serve", "--json", "--shards", "2", "--set", "server.pin=false"];
        if !flags.contains(&"--listen") {
            arguments.extend(["--listen", "127.0.0.1:0"]);
        }
        if !flags.contains(&"--http") {
            arguments.extend(["--http", "127.0.0.1:0"]);
        }
        if !flags.contains(&"--kafka") {
            arguments.extend(["--kafka", "off"]);
        }
        if !flags.contains(&"--redis") {
            arguments.extend(["--redis", "off"]);
        }
        if !flags.contains(&"--memory-only") {
            arguments.extend(["--data-dir", directory]);
        }
        arguments.extend(flags);
        arguments
    }

    /// Starts a server on `directory` under a `ulimit` resource limit.
    pub(crate) fn start_with_ulimit(directory: &Path, limit: &str) -> Self {
        Self::spawn(serve_with_ulimit(directory, limit))
    }

    fn spawn(mut command: Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::inherit()).spawn().unwrap();
        let mut stdout = BufReader::new(child.stdout.take().unwrap());
        let mut line = String::new();
        stdout.read_line(&mut line).unwrap();
        let ready = serde_json::from_str(&line)
            .unwrap_or_else(|error| panic!("{error} in {line:?}; {:?}", child.wait()));
        Self { child, stdout, ready, data: None }
    }

    /// Returns the address that clients connect to.
    pub(crate) fn address(&self) -> &str {
        self.ready["listen"].as_str().unwrap()
    }

    /// Runs a client command against this server.
    pub(crate) fn run(&self, arguments: &[&str]) -> FinishedCommand {
        run(&self.with_server(arguments))
    }

    /// Runs a client command against this server with `input` on its standard input.
    pub(crate) fn run_with(&self, arguments: &[&str], input: &[u8]) -> FinishedCommand {
        run_with(&self.with_server(arguments), input)
    }

    /// Builds a client command for this server without starting it.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        pyralog(&self.with_server(arguments))
    }

    fn with_server<'a>(&'a self, arguments: &[&'a str]) -> Vec<&'a str> {
        let mut all = arguments.to_vec();
        all.extend(["--server", self.address()]);
        all
    }

    /// Sends a signal to the server.
    pub(crate) fn signal(&self, which: Signal) {
        signal(&self.child, which);
    }

    /// Kills the server and waits for it to exit.
    pub(crate) fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Returns the response of the `/status` endpoint.
    pub(crate) fn status(&self) -> Value {
        let mut stream = TcpStream::connect(self.ready["http"].as_str().unwrap()).unwrap();
        stream
            .write_all(b"GET /status HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            .unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        let body = answer.find('{').map(|at| &answer[at..=answer.rfind('}').unwrap()]);
        serde_json::from_str(body.unwrap_or_default()).unwrap_or_else(|_| panic!("{answer}"))
    }

    /// Sends SIGTERM and waits for the server to exit. Returns its exit code and remaining standard output.
    pub(crate) fn stop(self) -> (i32, String) {
        signal(&self.child, Signal::TERM);
        self.wait()
    }

    /// Waits for the server to exit. Returns its exit code and remaining standard output.
    pub(crate) fn wait(mut self) -> (i32, String) {
        let mut rest = String::new();
        while self.stdout.read_line(&mut rest).unwrap() > 0 {}
        (self.child.wait().unwrap().code().unwrap_or(-1), rest)
    }
}

impl Drop for RunningTestServer {
    fn drop(&mut self) {
        // Both calls may fail if the server has already exited.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// Builds a command that serves `directory` under a `ulimit` resource limit.
pub(crate) fn serve_with_ulimit(directory: &Path, limit: &str) -> Command {
    let mut command = Command::new("bash");
    let script = format!("ulimit {limit}; exec \"$0\" \"$@\"");
    command.env_clear().args(["-c", &script, env!("CARGO_BIN_EXE_pyralog"), "serve", "--json"]);
    command.args(["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--shards", "2"]);
    command
        .args(["--kafka", "off", "--redis", "off", "--set", "server.pin=false", "--data-dir"])
        .arg(directory)
        .stdin(Stdio::null());
    command
}

/// Sends a signal to a process that this test started.
pub(crate) fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).unwrap();
}
