//! Tests of the first steps: `pyralog quickstart` verifies its data and cleans up, and the commands in the README work.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::Signal;

use crate::process::{RunningTestServer, pyralog, run, signal};

#[test]
fn the_tour_verifies_itself_and_leaves_nothing_behind() {
    let place = tempfile::tempdir().unwrap();
    let dir = place.path().to_str().unwrap();
    let report = run(&["quickstart", "--records", "20000", "--json", "--dir", dir]).json();
    assert_eq!(report["verified"], true);
    assert_eq!(report["ingest"]["records"], 20_000);
    assert_eq!(report["read"]["records"], report["records"]);
    assert_eq!(report["read_after_restart"]["records"], report["records"]);
    assert_eq!(report["partitions"].as_array().unwrap().len(), 4);
    assert_eq!(std::fs::read_dir(place.path()).unwrap().count(), 0);
}

#[test]
fn a_cluster_loses_a_node_and_no_record() {
    let place = tempfile::tempdir().unwrap();
    let dir = place.path().to_str().unwrap();
    let args = ["quickstart", "--cluster", "--records", "20000", "--json", "--dir", dir];
    let report = run(&args).json();
    assert_eq!(report["verified"], true);
    assert_eq!(report["read"]["records"], 20_000);
    assert!(report["pause_ms"].as_f64().unwrap() > 0.0);
    assert_eq!(std::fs::read_dir(place.path()).unwrap().count(), 0);
}

#[test]
fn people_see_the_steps_the_numbers_and_what_to_type_next() {
    let place = tempfile::tempdir().unwrap();
    let dir = place.path().to_str().unwrap();
    let text = run(&["quickstart", "-n", "5000", "-p", "2", "-d", "written", "--dir", dir]).text();
    for word in ["ingest", "read back", "restart", "verified", "P99.9", "Next", "consume hello"] {
        assert!(text.contains(word), "{word} is missing in {text}");
    }
}

#[test]
fn an_interrupted_tour_cleans_up() {
    let place = tempfile::tempdir().unwrap();
    let dir = place.path().to_str().unwrap();
    let mut child = pyralog(&["quickstart", "--records", "20000000", "--dir", dir])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // Wait for the first progress line, which shows that the ingest is in progress.
    let mut stderr = BufReader::new(child.stderr.take().unwrap());
    let mut line = String::new();
    stderr.read_line(&mut line).unwrap();
    assert!(line.starts_with("ingest: "), "{line}");
    signal(&child, Signal::INT);
    let mut rest = String::new();
    while stderr.read_line(&mut rest).unwrap() > 0 {}
    assert_eq!(child.wait().unwrap().code(), Some(130), "{rest}");
    assert!(rest.contains("cleaned up"), "{rest}");
    assert_eq!(std::fs::read_dir(place.path()).unwrap().count(), 0);
}

/// Runs the commands of the README's first code block that follow the build step, as a new user would paste them. The
/// test starts the server itself, because the server must use free ports. A separate test checks that a command waits
/// for a server that is still starting.
#[test]
fn the_block_in_the_readme_works_as_it_stands() {
    let readme = concat!(env!("CARGO_MANIFEST_DIR"), "/../README.md");
    let readme = std::fs::read_to_string(readme).unwrap();
    let block = readme.split("```sh\n").find(|block| block.starts_with("cargo build")).unwrap();
    let (block, _) = block.split_once("```").unwrap();
    let place = tempfile::tempdir().unwrap();
    let ours = |line: &&str| !line.starts_with("cargo build") && !line.starts_with("pyralog serve");
    let lines: Vec<&str> = block.lines().filter(ours).collect();
    assert!(lines.len() + 2 == block.lines().count() && lines.len() > 5, "{block}");
    let script = lines.join("\n").replace("/tmp/", &format!("{}/", place.path().display()));

    let served = RunningTestServer::fresh();
    let program = Path::new(env!("CARGO_BIN_EXE_pyralog")).parent().unwrap();
    let path = format!("{}:{}", program.display(), std::env::var("PATH").unwrap());
    let output = Command::new("sh")
        .args(["-euc", &script])
        .env("PATH", path)
        .env("PYRALOG__CLIENT__SERVERS", served.address())
        .output()
        .unwrap();
    let (stdout, stderr) =
        (String::from_utf8(output.stdout).unwrap(), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{stdout}{stderr}");
    for line in ["100000", "1"] {
        assert!(stdout.lines().any(|found| found.trim() == line), "{line} is missing in {stdout}");
    }
}
