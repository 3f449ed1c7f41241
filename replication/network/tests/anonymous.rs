//! Tests `pyralog network anonymous` with a real server, gateways and curl.

use std::fs;

use pyralog_network_testing::shell::{Shell, code_blocks};
use pyralog_network_testing::{Running, Server};
use serde_json::{Value, json};

const PROGRAM: &str = env!("CARGO_BIN_EXE_pyralog-network");

/// Starts a gateway for the log `reports`, and stores its URL in `variable`.
fn start_gateway(shell: &mut Shell, variable: &str) -> Running {
    let mut gateway = shell.start("pyralog network anonymous gateway reports --listen 127.0.0.1:0");
    shell.set(variable, &gateway.line());
    gateway
}

/// Creates a group of ann and bob with a limit of 3, starts a gateway, and downloads the group.
fn group() -> (Server, Shell, Running) {
    let server = Server::start(&[]);
    let mut shell = Shell::new(PROGRAM, server.address());
    let setup = r"pyralog network anonymous setup reports --limit 3
        for name in ann bob; do pyralog network anonymous identity $name; done | sed 's/$/\r/' > list
        pyralog network anonymous add reports --file list";
    assert!(shell.run(setup).succeeded().contains("reports: 2 members, limit 3 per 1d"));
    let gateway = start_gateway(&mut shell, "GATEWAY");
    shell.run("curl -sSf -o group $GATEWAY/group").succeeded();
    (server, shell, gateway)
}

/// Writes a submission to a file that is named after its value.
fn prove(shell: &Shell, value: &str, flags: &str) {
    let prove = format!("printf {value} | pyralog network anonymous prove group {flags} > {value}");
    shell.run(&prove).succeeded();
}

fn post_command(file: &str, gateway: &str) -> String {
    format!(r"curl -sS -o /dev/null -w '%{{http_code}}\n' --data-binary @{file} {gateway}/records")
}

fn post(shell: &Shell, file: &str, gateway: &str) -> u16 {
    shell.run(&post_command(file, gateway)).succeeded().trim().parse().unwrap()
}

#[test]
fn the_manual_works() {
    let [identities, setup, gateway, send, read] =
        code_blocks(include_str!("../../../docs/network/anonymous.md"), "sh");
    let server = Server::start(&[]);
    let mut shell = Shell::new(PROGRAM, server.address());
    shell.run(identities).succeeded();
    let status = shell.run(setup).succeeded();
    let mut gateway = shell.start(&gateway.replace(":7680", ":0"));
    shell.set("GATEWAY", &gateway.line());
    let posted = shell.run(send);
    assert!(posted.stderr.starts_with(status.lines().last().unwrap()), "{posted:?}");
    assert_eq!(posted.succeeded(), "{\"offset\":0}\n");
    let record = json!({ "offset": 0, "period": 0, "value": "The fire exit is blocked.\n" });
    assert!(shell.run(read).succeeded().starts_with(&format!("{record}\nreports: 1 members")));
}

#[test]
fn the_limit_holds_across_gateways_and_restarts() {
    let (mut server, mut shell, gateway) = group();
    let _second = start_gateway(&mut shell, "SECOND");
    for (value, flags) in [("a", ""), ("b", " --slot 1"), ("c", ""), ("d", "")] {
        prove(&shell, value, &format!("--identity ann{flags}"));
    }
    let fourth = shell.run("echo e | pyralog network anonymous prove group --identity ann");
    assert!(fourth.failed(1).contains("the limit of this period is 3"));

    let posts = [("a", "$GATEWAY"), ("b", "$SECOND"), ("c", "$GATEWAY"), ("c", "$SECOND")];
    let race = posts.map(|(file, gateway)| post_command(file, gateway)).join(" & ");
    assert_eq!(shell.run(&format!("({race}; wait) | sort")).succeeded(), "200\n201\n201\n409\n");

    drop(gateway);
    server.restart();
    let _restarted = start_gateway(&mut shell, "GATEWAY");
    let mut repeated = ["a", "b", "c"].map(|file| post(&shell, file, "$GATEWAY"));
    repeated.sort_unstable();
    assert_eq!(repeated, [200, 200, 409]);
    assert_eq!(post(&shell, "d", "$SECOND"), 201);
    assert_eq!(shell.run("pyralog network anonymous read reports").succeeded().lines().count(), 3);

    let retain = "pyralog log alter reports --retention 1h";
    let unsafe_gateway =
        format!("{retain}; pyralog network anonymous gateway reports --listen 127.0.0.1:0");
    assert!(shell.run(&unsafe_gateway).failed(1).contains("could delete the used nullifiers"));
}

#[test]
fn altered_submissions_and_removed_members_are_rejected() {
    let (_server, shell, _gateway) = group();
    prove(&shell, "a", "--identity ann");
    prove(&shell, "b", "--identity bob");
    let load = |file| serde_json::from_slice(&fs::read(shell.directory().join(file)).unwrap());
    let (valid, other): (Value, Value) = (load("a").unwrap(), load("b").unwrap());
    for (field, value, status) in [
        ("value", other["value"].clone(), 403),
        ("nullifier", other["nullifier"].clone(), 403),
        ("proof", other["proof"].clone(), 403),
        ("proof", json!(""), 403),
        ("nullifier", json!("f".repeat(64)), 400),
        ("value", json!("AAAA".repeat(400_000)), 400),
        ("period", json!(-1), 400),
        ("period", json!(1), 410),
        ("version", json!(u64::MAX), 410),
    ] {
        let mut altered = valid.clone();
        altered[field] = value;
        fs::write(shell.directory().join("altered"), altered.to_string()).unwrap();
        assert_eq!(post(&shell, "altered", "$GATEWAY"), status, "{field}");
    }
    assert_eq!(post(&shell, "a", "$GATEWAY"), 201);

    let remove =
        "pyralog network anonymous remove reports $(pyralog network anonymous identity bob)";
    shell.run(&format!("{remove}; curl -sSf -o group $GATEWAY/group")).succeeded();
    assert_eq!(post(&shell, "b", "$GATEWAY"), 410);
    let removed = shell.run("echo c | pyralog network anonymous prove group --identity bob");
    assert!(removed.failed(1).contains("not a member"));
    assert!(shell.run(remove).failed(1).contains("not members"));
    prove(&shell, "c", "--identity ann");
    assert_eq!(post(&shell, "c", "$GATEWAY"), 201);
}

#[test]
fn a_reader_detects_records_that_bypass_the_gateway() {
    let (_server, shell, _gateway) = group();
    prove(&shell, "yes", "--identity ann");
    assert_eq!(post(&shell, "yes", "$GATEWAY"), 201);
    let forge = r#"pyralog consume reports --format json > stored
        (cat stored; sed 's/"yes"/"no"/' stored) | pyralog produce reports --format json
        echo plain | pyralog produce reports"#;
    shell.run(forge).succeeded();
    let read = shell.run("pyralog network anonymous read reports");
    assert_eq!(read.stdout, "{\"offset\":0,\"period\":0,\"value\":\"yes\"}\n");
    let errors = read.failed(4);
    for expected in ["1: the sender has already used", "2: the proof is invalid", "3 of 4 records"]
    {
        assert!(errors.contains(expected), "{errors}");
    }
    assert!(shell.run("pyralog network anonymous setup reports").failed(1).contains("exists"));
    let secret = shell.run("pyralog network anonymous add reports --file ann").failed(2);
    assert_eq!(secret, "error: entry 1 is not a public identity\n");

    shell.run("pyralog log alter reports --partitions 2; echo hidden | pyralog produce reports --partition 1").succeeded();
    assert!(
        shell.run("pyralog network anonymous read reports").failed(4).contains("4 of 5 records")
    );
    shell.run("pyralog log alter reports.members --retention 30d").succeeded();
    assert!(
        shell
            .run("pyralog network anonymous status reports")
            .failed(1)
            .contains("would delete the group")
    );
}
