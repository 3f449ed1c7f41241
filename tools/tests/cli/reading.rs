//! Tests of `pyralog consume`: start positions, and the behaviour when the requested data does not exist.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use crate::process::RunningTestServer;

/// Creates a log with the given number of records in each partition. The values in partition `p` are `p.0`, `p.1` and
/// so on.
fn filled(served: &RunningTestServer, log: &str, partitions: &[usize]) {
    served.run(&["log", "create", log, "-p", &partitions.len().to_string()]).text();
    for (partition, count) in partitions.iter().enumerate() {
        let lines: Vec<String> =
            (0..*count).map(|number| format!("{partition}.{number}\n")).collect();
        let partition = partition.to_string();
        served
            .run_with(&["produce", log, "-q", "-p", &partition], lines.concat().as_bytes())
            .text();
    }
}

fn sorted(text: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    lines
}

#[test]
fn partitions_that_have_the_offset_are_read_and_the_others_are_named() {
    let served = RunningTestServer::fresh();
    filled(&served, "x", &[5, 55, 105]);
    let done = served.run(&["consume", "x", "--from", "offset:50"]);
    assert_eq!(String::from_utf8_lossy(&done.stdout).lines().count(), 60);
    let message = done.failed(1);
    assert!(message.contains("partition 0 has offsets 0 to 5 (exclusive), not 50"), "{message}");
    let message = served.run(&["consume", "x", "--from", "offset:60"]).failed(1);
    assert!(message.contains("(likewise for 1 partition more)"), "{message}");
    // The command succeeds because the ten requested records exist.
    let ten = served.run(&["consume", "x", "--from", "offset:50", "--max", "10"]).text();
    assert_eq!(ten.lines().count(), 10);
}

#[test]
fn the_newest_records_are_those_of_the_log_whatever_their_partitions_are() {
    let served = RunningTestServer::fresh();
    filled(&served, "x", &[40, 3, 0]);
    let last =
        |count: &str| served.run(&["consume", "x", "--from", &format!("last:{count}")]).text();
    assert_eq!(sorted(&last("5")), ["0.38", "0.39", "1.0", "1.1", "1.2"]);
    assert_eq!(last("1"), "1.2\n");
    assert_eq!(last("0"), "");
    assert_eq!(last("1000").lines().count(), 43);
    let one = served.run(&["consume", "x", "--from", "last:2", "-p", "0"]).text();
    assert_eq!(one, "0.38\n0.39\n");
}

#[test]
fn a_time_is_exact_to_the_record() {
    let served = RunningTestServer::fresh();
    filled(&served, "x", &[200]);
    let records = served.run(&["consume", "x", "--format", "json"]).text();
    let times: Vec<String> = records
        .lines()
        .map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap())
        .map(|record| record["time"].as_str().unwrap().to_owned())
        .collect();
    let middle = &times[150];
    let expected = times.iter().filter(|time| *time >= middle).count();
    assert!(expected < 200, "all records were created in one microsecond");
    let from = format!("time:{middle}");
    let found = served.run(&["consume", "x", "--from", &from]).text();
    assert_eq!(found.lines().count(), expected);
}

#[test]
fn times_are_read_as_people_write_them_or_refused() {
    let served = RunningTestServer::fresh();
    filled(&served, "x", &[3]);
    for all in ["2001-01-01", "2001-01-01 10:00", "1000000000", "1000000000000", "1h ago", "0"] {
        let found = served.run(&["consume", "x", "--from", &format!("time:{all}")]).text();
        assert_eq!(found.lines().count(), 3, "{all}");
    }
    for none in ["2100-01-01", "4102444800", "0s ago"] {
        assert_eq!(served.run(&["consume", "x", "--from", &format!("time:{none}")]).text(), "");
    }
    let message = served.run(&["consume", "x", "--from", "time:1000"]).failed(2);
    assert!(message.contains("the unit of 1000 is ambiguous"), "{message}");
    let message = served.run(&["consume", "x", "--from", "time:yesterday"]).failed(2);
    assert!(message.contains("'1h ago'"), "{message}");
}

#[test]
fn a_closed_output_ends_the_command_also_while_it_waits() {
    let served = RunningTestServer::fresh();
    filled(&served, "x", &[3]);
    for group in [&[][..], &["--group", "g"]] {
        let follow = [&["consume", "x", "--follow", "--from", "earliest"], group].concat();
        let mut child = served.command(&follow).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        assert_eq!(lines.next().unwrap().unwrap(), "0.0");
        drop(lines);
        assert!(child.wait().unwrap().success());
    }
}
