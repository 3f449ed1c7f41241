//! Tests that `pyralog produce` reports the outcome of its records promptly and accurately when it is stopped early.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdin, Stdio};

use rustix::process::Signal;

use crate::process::{RunningTestServer, signal};

/// A `pyralog produce` process whose standard input stays open.
struct Producer {
    child: Child,
    stdin: ChildStdin,
}

impl Producer {
    fn start(served: &RunningTestServer, flags: &[&str]) -> Self {
        let mut child = served
            .command(&[&["produce", "x"], flags].concat())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let stdin = child.stdin.take().unwrap();
        Self { child, stdin }
    }

    /// Writes lines and waits until the process has read them.
    fn write(&mut self, lines: &str) {
        self.stdin.write_all(lines.as_bytes()).unwrap();
        while rustix::io::ioctl_fionread(&self.stdin).unwrap() > 0 {
            std::thread::yield_now();
        }
    }

    /// Waits for the process to exit while its input is still open. Returns the exit code, standard output and standard
    /// error.
    fn ended(self) -> (i32, String, String) {
        let mut child = self.child;
        let (mut said, mut complaint) = (String::new(), String::new());
        child.stdout.take().unwrap().read_to_string(&mut said).unwrap();
        child.stderr.take().unwrap().read_to_string(&mut complaint).unwrap();
        (child.wait().unwrap().code().unwrap_or(-1), said, complaint)
    }
}

fn served() -> RunningTestServer {
    let served = RunningTestServer::fresh();
    served.run(&["log", "create", "x", "-p", "1"]).text();
    served
}

/// Waits until the log `x` has a record.
fn first_record(served: &RunningTestServer) {
    served.run(&["consume", "x", "--follow", "--from", "earliest", "--max", "1"]).text();
}

#[test]
fn a_producer_that_is_asked_to_end_sends_what_it_has_read() {
    for asked in [Signal::TERM, Signal::INT] {
        let served = served();
        let mut producer = Producer::start(&served, &["--linger", "50s"]);
        producer.write(&"line\n".repeat(50));
        producer.write("half a li");
        signal(&producer.child, asked);
        let (code, said, complaint) = producer.ended();
        assert_eq!(code, 130, "{complaint}");
        assert!(said.starts_with("produced 50 records, 200 B in "), "{said}");
        assert!(complaint.contains("stopped after line 50 of standard input"), "{complaint}");
        assert_eq!(served.run(&["consume", "x"]).text(), "line\n".repeat(50));
    }
}

#[test]
fn a_log_that_was_replaced_ends_its_producer_while_the_input_is_silent() {
    let served = served();
    let mut producer = Producer::start(&served, &[]);
    producer.write("old\n");
    first_record(&served);
    served.run(&["log", "delete", "x", "--yes"]).text();
    served.run(&["log", "create", "x", "-p", "1"]).text();
    producer.write("new\n");
    let (code, said, complaint) = producer.ended();
    assert_eq!(code, 1, "{complaint}");
    assert!(said.starts_with("produced 1 record, 3 B in "), "{said}");
    assert!(complaint.contains("stopped after line 2 of standard input"), "{complaint}");
}

#[test]
fn a_server_that_is_away_for_too_long_ends_its_producer_while_the_input_is_silent() {
    let served = served();
    let mut producer = Producer::start(&served, &["--delivery-timeout", "300ms", "--json"]);
    producer.write("old\n");
    first_record(&served);
    served.kill();
    producer.write("new\n");
    let (code, said, complaint) = producer.ended();
    assert_eq!(code, 3, "{complaint}");
    let said: serde_json::Value = serde_json::from_str(&said).unwrap();
    assert_eq!((&said["records"], &said["failed"]), (&1.into(), &1.into()));
    assert_eq!(said["bytes"], 3, "records that were not appended are not counted");
    assert!(complaint.contains("stopped after line 2 of standard input"), "{complaint}");
}

#[test]
fn the_first_interruption_says_what_happens_and_the_second_ends_at_once() {
    let served = served();
    let mut producer = Producer::start(&served, &["--delivery-timeout", "1h"]);
    producer.write("old\n");
    first_record(&served);
    served.kill();
    producer.write("new\n");
    signal(&producer.child, Signal::INT);
    let mut complaint = BufReader::new(producer.child.stderr.take().unwrap()).lines();
    let note = complaint.find(|line| line.as_ref().unwrap().starts_with("interrupted"));
    assert!(note.unwrap().unwrap().contains("Ctrl-C again to exit"));
    signal(&producer.child, Signal::INT);
    assert_eq!(producer.child.wait().unwrap().code(), Some(130));
}
