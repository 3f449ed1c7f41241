//! Tests of a server under process resource limits: it either works, or exits and names the limit.

use crate::process::{RunningTestServer, serve_with_ulimit};

#[test]
fn a_server_that_gets_no_memory_ends_and_says_so() {
    let data = tempfile::tempdir().unwrap();
    for kib in [400_000, 900_000] {
        let output = serve_with_ulimit(data.path(), &format!("-v {kib}"))
            .args(["--set", "memory.io_bytes=1GiB"])
            .output()
            .unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        assert!(stderr.contains("ulimit -v"), "{stderr}");
    }
}

#[test]
fn more_partitions_than_open_files_are_written_and_read_also_after_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let served = RunningTestServer::start_with_ulimit(data.path(), "-n 128");
    let lines = (0..300).map(|number| format!("{number}={number}")).collect::<Vec<_>>().join("\n");
    for log in ["a", "b"] {
        served.run(&["log", "create", log, "--partitions", "80"]).text();
        let sent = served.run_with(&["produce", log, "--key-separator", "="], lines.as_bytes());
        assert_eq!(sent.code, 0, "{}", sent.stderr);
    }
    assert_eq!(served.stop().0, 0);
    let served = RunningTestServer::start_with_ulimit(data.path(), "-n 128");
    for log in ["a", "b"] {
        assert_eq!(served.run(&["consume", log]).text().lines().count(), 300);
    }
    assert_eq!(served.stop().0, 0);
}
