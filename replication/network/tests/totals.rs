//! Tests `pyralog network totals` with a real server.

use std::fs;

use pyralog_network_testing::Server;
use pyralog_network_testing::shell::{Shell, code_blocks};
use serde_json::{Value, json};

const VERIFY: &str = "pyralog network totals verify proof --key $KEY";

fn start() -> (Server, Shell) {
    let server = Server::start(&[]);
    let mut shell = Shell::new(env!("CARGO_BIN_EXE_pyralog-network"), server.address());
    let key = shell.run(&format!("pyralog key --data-dir {}", server.data_directory().display()));
    shell.set("KEY", key.succeeded().lines().next().unwrap());
    (server, shell)
}

/// Declares the field `n` of a log, and commits to the values 1 to 10.
fn ten_records() -> (Server, Shell) {
    let (server, shell) = start();
    let setup = r#"pyralog log create usage --integrity signed --partitions 1
        pyralog network totals declare n --log usage --field n
        seq -f '{"n": %g}' 10 | pyralog produce usage
        pyralog network totals commit n"#;
    shell.run(setup).succeeded();
    (server, shell)
}

/// Returns the count, the sum and the number of missing values.
fn totals(output: &str) -> Value {
    let summary: Value = serde_json::from_str(output).unwrap();
    json!([summary["count"], summary["sum"], summary["missing"]])
}

fn prove_and_verify(shell: &Shell, flags: &str) -> Value {
    let proven = shell.run(&format!("pyralog network totals prove n -o proof {flags}")).succeeded();
    assert_eq!(shell.run(VERIFY).succeeded(), proven);
    totals(&proven)
}

#[test]
fn the_manual_works() {
    let [prove, verify, bounded, audit] =
        code_blocks(include_str!("../../../docs/network/totals.md"), "sh");
    let (mut server, shell) = start();
    shell.run(prove).succeeded();
    assert_eq!(totals(&shell.run(bounded).succeeded()), json!([2, "13.49", 0]));
    assert_eq!(shell.run(audit).succeeded(), "partition 0: the commitments match 0 to 4\n");
    server.kill();
    assert_eq!(totals(&shell.run(verify).succeeded()), json!([4, "150.49", 0]));
}

#[test]
fn ranges_span_commitments_and_report_missing_values() {
    let (_server, shell) = ten_records();
    let more = r#"printf '%s\n' '{"n": 9223372036854775807}' '{}' '{"n": 9223372036854775807}' \
        '{"n": 1.5}' '{"n": -7}' | pyralog produce usage; pyralog network totals commit n"#;
    assert!(shell.run(more).failed(1).contains("offset 11: the field is absent"));
    let early = shell.run("pyralog network totals prove n -o proof --to 11").failed(1);
    assert!(early.contains("within 0 to 10"), "{early}");
    let commit = shell.run("pyralog network totals commit n --allow-missing").succeeded();
    assert_eq!(commit, "partition 0: committed 10 to 15, 2 missing\n");
    assert_eq!(prove_and_verify(&shell, "--from 2 --to 5"), json!([3, "12", 0]));
    assert_eq!(prove_and_verify(&shell, "--from 9 --to 13"), json!([3, "18446744073709551624", 1]));
    assert_eq!(prove_and_verify(&shell, "--min -7 --max 2"), json!([3, "-4", 2]));

    shell.run("pyralog log truncate usage --before 4 --yes").succeeded();
    let audit = "pyralog network totals audit n --key $KEY --proof proof";
    assert!(shell.run(audit).failed(4).contains("does not cover the proof"));
    assert_eq!(prove_and_verify(&shell, "--from 14"), json!([1, "-7", 0]));
    assert!(shell.run(audit).succeeded().contains("match 10 to 15; earlier records were deleted"));

    let overwrite = shell.run("pyralog network totals prove n --from 14 --output n");
    assert!(overwrite.failed(2).contains("n exists, and is not a proof"));
    shell
        .run("seq 2 | pyralog produce usage; pyralog log truncate usage --before 16 --yes")
        .succeeded();
    let commit = shell.run("pyralog network totals commit n --allow-missing");
    assert!(commit.failed(1).contains("deleted its records before offset 16"));
    assert!(
        shell.run("pyralog network totals audit n --key $KEY").failed(1).contains("incomplete")
    );
}

#[test]
fn every_altered_part_of_a_proof_file_is_rejected() {
    let (_server, shell) = ten_records();
    prove_and_verify(&shell, "--from 1 --to 8 --min 3 --max 90");
    let path = shell.directory().join("proof");
    let valid: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    let reject = |pointer: &str, value: Value| {
        let mut altered = valid.clone();
        *altered.pointer_mut(pointer).unwrap() = value;
        fs::write(&path, altered.to_string()).unwrap();
        assert!(shell.run(VERIFY).failed(4).starts_with("error: "), "{pointer}");
    };
    for parent in ["/claim", "/parts/0"] {
        for (name, value) in valid.pointer(parent).unwrap().as_object().unwrap() {
            let pointer = format!("{parent}/{name}");
            if let Some(number) = value.as_i64() {
                for other in [number - 1, number + 1, u32::MAX.into(), i64::MAX] {
                    reject(&pointer, other.into());
                }
                continue;
            }
            let text = value.as_str().unwrap();
            for at in (0..text.len()).step_by(text.len().div_ceil(40)) {
                let other = if &text[at..=at] == "A" { "B" } else { "A" };
                reject(&pointer, [&text[..at], other, &text[at + 1..]].concat().into());
            }
        }
    }
    reject("/parts", json!([]));
    reject("/parts", json!([valid["parts"][0], valid["parts"][0]]));

    fs::write(&path, valid.to_string()).unwrap();
    shell.run(VERIFY).succeeded();
    let (_other_server, other) = start();
    let verify = format!("pyralog network totals verify {} --key $KEY", path.display());
    assert!(other.run(&verify).failed(4).contains("signed with another key"));
}

#[test]
fn an_audit_detects_commitments_that_differ_from_the_records() {
    let (_server, shell) = ten_records();
    let second = "pyralog network totals declare other --log usage --field n
        pyralog network totals commit other
        pyralog network totals prove other -o proof
        pyralog network totals audit n --key $KEY --proof proof";
    assert!(shell.run(second).failed(4).contains("does not cover the proof"));

    // The two declarations have different salts, so their digests differ.
    let stored = shell.run("pyralog consume usage.totals").succeeded();
    let mut records: Vec<Value> = stored.lines().map(|it| it.parse().unwrap()).collect();
    records[0]["digest"] = records[1]["digest"].take();
    let forge = format!("echo '{}' | pyralog produce usage.totals", records[0]);
    shell.run(&forge).succeeded();
    let audit = shell.run("pyralog network totals audit n --key $KEY").failed(4);
    assert!(audit.contains("the commitment at offset 2 differs from the records"), "{audit}");
}

#[test]
fn partitions_are_committed_separately_and_must_be_signed() {
    let (_server, shell) = start();
    let declare = "pyralog network totals declare n --log usage --field n";
    let unsigned = format!("pyralog log create plain; {}", declare.replace("usage", "plain"));
    assert!(shell.run(&unsigned).failed(1).contains("plain is not signed"));
    let setup = r#"pyralog log create usage --integrity signed --partitions 2
        seq -f '{"n": %g}' 200 | pyralog produce usage --partition 1"#;
    shell.run(&format!("{setup}; {declare}; pyralog network totals commit n")).succeeded();
    assert!(shell.run("pyralog network totals prove n -o proof").failed(2).contains("--partition"));
    assert_eq!(prove_and_verify(&shell, "--partition 1"), json!([200, "20100", 0]));
    shell.run(declare).failed(1);
}
