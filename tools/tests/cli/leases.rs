//! Tests of `pyralog lease` and `produce --fenced`.

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use rustix::process::Signal;

use crate::process::{FinishedCommand, RunningTestServer, run, signal};

/// A script whose descendants ignore SIGTERM, leave the session and keep the standard output open. It prints its fence.
const STUBBORN: &str = "trap '' TERM; (setsid sleep 600 &); echo $PYRALOG_FENCE; sleep 600";

/// Builds a shell command that finds the binary and the server.
fn shell(server: &RunningTestServer, script: &str) -> Command {
    let programs = Path::new(env!("CARGO_BIN_EXE_pyralog")).parent().unwrap();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let mut command = Command::new("sh");
    command.args(["-euc", script]).env_clear().env("PATH", path).stdin(Stdio::null());
    command.env("PYRALOG__CLIENT__SERVERS", server.address());
    command
}

fn run_shell(server: &RunningTestServer, script: &str) -> FinishedCommand {
    FinishedCommand::of(shell(server, script).output().unwrap())
}

/// A running `lease run` for the lease `job`.
struct Holder {
    child: Child,
    stdout: BufReader<ChildStdout>,
    fence: u64,
}

impl Holder {
    /// Starts `script`, and waits until it has printed its fence.
    fn start(server: &RunningTestServer, ttl: &str, script: &str) -> Self {
        let line = format!("exec pyralog lease run job --owner ann --ttl {ttl} -- sh -c \"$0\"");
        let mut command = shell(server, &line);
        let mut child =
            command.arg(script).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let (mut stdout, mut fence) = (BufReader::new(child.stdout.take().unwrap()), String::new());
        stdout.read_line(&mut fence).unwrap();
        Self { child, stdout, fence: fence.trim().parse().unwrap() }
    }

    /// Waits until `lease run` and every process that shares its standard output have exited.
    fn finish(mut self) -> FinishedCommand {
        let mut stdout = Vec::new();
        self.stdout.read_to_end(&mut stdout).unwrap();
        FinishedCommand { stdout, ..FinishedCommand::of(self.child.wait_with_output().unwrap()) }
    }
}

fn next_fence(server: &RunningTestServer) -> u64 {
    let script = "pyralog lease run job --wait 60s -- printenv PYRALOG_FENCE";
    run_shell(server, script).text().trim().parse().unwrap()
}

#[test]
fn the_examples_of_the_manual_work() {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/clients/leases.md");
    let (page, server) = (std::fs::read_to_string(page).unwrap(), RunningTestServer::fresh());
    let blocks = page.split("```sh\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    let output = run_shell(&server, &blocks.collect::<String>()).text();
    for expected in ["nightly has the fence 1", "\nreport done\n", "WAITERS", "exit code 76"] {
        assert!(output.contains(expected), "{expected} is missing in {output}");
    }
}

#[test]
fn exit_codes_and_signals_pass_through() {
    let server = RunningTestServer::fresh();
    run_shell(&server, "pyralog lease run job -- sh -c 'exit 9'").failed(9);
    run_shell(&server, "pyralog lease run job -n -- sh -c 'kill -9 $$'").failed(137);
    assert!(
        run_shell(&server, "pyralog lease run job -n -- no-such").failed(127).contains("no-such")
    );
    assert!(run_shell(&server, "pyralog lease run job --ttl 1h -- true").failed(2).contains("ttl"));
    assert_eq!(run_shell(&server, "echo in | pyralog lease run job -n -- cat").text(), "in\n");

    let script = "trap 'echo bye; exit 5' TERM; sleep 600 & echo $PYRALOG_FENCE; wait";
    let holder = Holder::start(&server, "10m", script);
    for flag in ["--no-wait", "--wait 20ms"] {
        let message =
            run_shell(&server, &format!("pyralog lease run job {flag} -- true")).failed(75);
        assert!(message.contains("held by ann"), "{message}");
    }
    let listed = &server.run(&["lease", "list", "--json"]).json()[0];
    assert_eq!((&listed["fence"], &listed["waiters"]), (&holder.fence.into(), &0.into()));
    signal(&holder.child, Signal::TERM);
    let finished = holder.finish();
    assert_eq!((finished.code, &*finished.stdout), (5, &b"bye\n"[..]));
    assert!(server.run(&["lease", "break", "job"]).failed(1).contains("no holder"));
}

#[test]
fn all_descendants_are_killed_when_the_lease_is_broken() {
    let server = RunningTestServer::fresh();
    let holder = Holder::start(&server, "3s", STUBBORN);
    server.run(&["lease", "break", "job"]).text();
    assert!(holder.finish().failed(76).contains("was broken"));
}

#[test]
fn the_command_stops_if_lease_run_is_killed_or_suspended() {
    let server = RunningTestServer::fresh();
    let killed = Holder::start(&server, "2s", STUBBORN);
    signal(&killed.child, Signal::KILL);
    killed.finish();

    let suspended = Holder::start(&server, "2s", "echo $$; exec sleep 600");
    signal(&suspended.child, Signal::STOP);
    let command = suspended.fence;
    let script = format!("pyralog lease run job --wait 60s -- test ! -e /proc/{command}");
    let next = run_shell(&server, &script);
    signal(&suspended.child, Signal::CONT);
    assert_eq!((next.code, suspended.finish().code), (0, 76));
}

#[test]
fn fences_from_before_a_restore_are_lower_and_stale() {
    let (server, place) = (RunningTestServer::fresh(), tempfile::tempdir().unwrap());
    let [backup, data] = ["backup", "data"].map(|name| place.path().join(name));
    server.run(&["log", "create", "a"]).text();
    let before = next_fence(&server);
    server.run(&["backup", backup.to_str().unwrap()]).text();
    let after = next_fence(&server);
    run(&["restore", backup.to_str().unwrap(), "--data-dir", data.to_str().unwrap()]).text();
    let restored = RunningTestServer::start(&data, &[]);
    assert!(before < after && after < next_fence(&restored));

    let produce = "pyralog produce a --fenced";
    let script = format!("echo x | PYRALOG_LEASE=job PYRALOG_FENCE={after} {produce}");
    assert!(run_shell(&restored, &script).failed(76).contains("stale"));
    assert!(run_shell(&restored, produce).failed(2).contains("PYRALOG_FENCE"));
}
