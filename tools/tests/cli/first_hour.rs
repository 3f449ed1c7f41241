//! Tests of a new user's first steps: pasting a block of commands, connecting before the server has started, and
//! restarting.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use crate::process::{RunningTestServer, pyralog, run, run_with};

#[test]
fn a_command_waits_for_a_server_that_starts_after_it_and_says_so() {
    let data = tempfile::tempdir().unwrap();
    let before = RunningTestServer::start(data.path(), &[]);
    let address = before.address().to_owned();
    assert_eq!(before.stop().0, 0);
    let mut early = pyralog(&["log", "create", "access", "--server", &address, "--timeout", "5m"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut said = String::new();
    BufReader::new(early.stderr.take().unwrap()).read_line(&mut said).unwrap();
    assert!(said.starts_with("waiting up to ") && said.contains(&address), "{said}");
    let serve = || {
        let mut command = pyralog(&["serve", "--http", "off", "--listen", &address]);
        command.args(["--data-dir", data.path().to_str().unwrap(), "--shards", "2"]);
        command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
    };
    let mut server = serve();
    while early.try_wait().unwrap().is_none() {
        // Another test may briefly occupy one of the server's ports, so restart the server if it exits.
        if server.try_wait().unwrap().is_some() {
            server = serve();
        }
        std::thread::yield_now();
    }
    let done = early.wait_with_output().unwrap();
    server.kill().unwrap();
    server.wait().unwrap();
    assert!(done.status.success());
    assert!(String::from_utf8(done.stdout).unwrap().starts_with("created access"));
}

#[test]
fn a_counter_goes_on_without_a_gap_after_a_stop() {
    let data = tempfile::tempdir().unwrap();
    let served = RunningTestServer::start(data.path(), &[]);
    served.run(&["obelisk", "create", "orders"]).text();
    assert_eq!(served.run(&["obelisk", "next", "orders"]).text(), "1\n");
    assert_eq!(served.stop().0, 0);
    for last in 1..4 {
        // The counter keeps its value even if the server runs and stops without issuing a number.
        let served = RunningTestServer::start(data.path(), &[]);
        assert_eq!(served.run(&["obelisk", "get", "orders"]).text(), format!("{last}\n"));
        assert_eq!(served.stop().0, 0);
        let served = RunningTestServer::start(data.path(), &[]);
        let next = format!("{}\n", last + 1);
        assert_eq!(served.run(&["obelisk", "next", "orders"]).text(), next);
        assert_eq!(served.stop().0, 0);
    }
}

#[test]
fn the_printed_default_has_nothing_to_complain_about() {
    let text = run(&["config", "print-default"]).text();
    // With one shard, the memory budgets fit on any host.
    let small = ["config", "validate", "-", "--strict", "--set", "server.shards=1"];
    let done = run_with(&small, text.as_bytes());
    assert_eq!(done.text(), "ok       - is valid\n");
    let useless = text.replace("max_memory = \"4GiB\"", "max_memory = \"5GiB\"");
    run_with(&small, useless.as_bytes()).failed(2);
}
