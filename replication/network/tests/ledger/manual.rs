//! Runs every command of the two manual pages.

use std::collections::VecDeque;
use std::fs;
use std::process::Command;

use pyralog_network_testing::{Finished, Running, command, eventually};
use serde_json::json;

use crate::organization::{NAMES, NETWORK, Organization};

const LEDGER_PAGE: &str = include_str!("../../../../docs/network/ledger.md");
const STAKE_PAGE: &str = include_str!("../../../../docs/network/stake.md");

#[test]
fn the_quickstart_removes_the_stake_of_the_liar_and_cleans_up() {
    assert_eq!(blocks(LEDGER_PAGE, "sh")[0], "pyralog network quickstart\n");
    let directory = tempfile::tempdir().unwrap();
    let mut quickstart = command(NETWORK, &["quickstart"]);
    let output = Finished::of(quickstart.env("TMPDIR", directory.path()), "").succeeded();
    let words = output.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(words.contains("offset 6") && words.contains("trader slashed 0"), "{output}");
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
}

#[test]
fn the_commands_of_the_manual_work() {
    let mut scripts = blocks(LEDGER_PAGE, "sh").split_off(1);
    scripts.extend(blocks(STAKE_PAGE, "sh"));
    let mut next = || scripts.pop_front().unwrap();
    let mut all: Vec<_> = NAMES.into_iter().chain(["insurer"]).map(Organization::new).collect();
    let (create_key, run) = (next(), next());
    for it in &mut all {
        it.key = sh(it, create_key).trim().to_owned();
    }
    let genesis = fill_in(&all, blocks(LEDGER_PAGE, "toml")[0]);
    for it in &mut all {
        it.write("ledger.toml", &genesis);
        it.write("rule.ba", blocks(STAKE_PAGE, "clojure")[0]);
        let run = run
            .replace("0.0.0.0:7600", &it.address)
            .replace("pyralog network", "exec \"$NETWORK\"");
        let run = format!("{} --server \"$SERVER\"", run.trim());
        let service = Running::start(&mut shell(it, &run));
        it.service.insert(service).line();
    }
    sh(&all[1], next());
    let record = &all[0].records(1)[0];
    assert_eq!(record["headers"][0], json!({"name": "pyralog.member", "value": "carrier"}));
    assert_eq!(record["headers"][1], json!({"name": "pyralog.offset", "value": "0"}));
    let read = next();
    eventually("the first block", || sh(&all[0], read).find("blocks: 1, records: 1"));
    let denied = all[0].server.run(&["produce", "shipments"], "direct").failed(1);
    assert!(denied.contains("read-only"), "{denied}");

    let vote = |all: &[Organization], script: &str, count| {
        let script = fill_in(all, script);
        all[..3].iter().for_each(|it| drop(sh(it, &script)));
        // With the insurer, three members hold exactly two thirds, which is not enough.
        if count == 2 {
            sh(&all[3], &script);
        }
        all[0].event("passed", count)
    };
    vote(&all, next(), 1);
    for it in &all {
        eventually("the admission", || it.status()["members"].get(4).cloned());
    }
    assert_eq!(all[4].records(1)[0], *record);
    vote(&all, next(), 2);
    eventually("the removal", || {
        (all[4].status()["members"][4]["status"] == "unbonding").then_some(())
    });

    let evidence = fork(&mut all[3]);
    all[0].event("checkpoint", 2);
    all[0].write("orders.equivocation", evidence);
    assert_eq!(sh(&all[0], next()), "submitted the evidence against trader\n");
    assert_eq!(all[1].event("slashed", 1)["reason"], "forked_log");

    vote(&all, next(), 3);
    all[1].submit("{\"container\": 8, \"paid\": true}\nnot JSON\n{\"container\": 9}\n");
    assert_eq!(all[2].records(2)[1]["value"], "{\"container\": 9}");
    all[2].event("rejected", 2);
    let events = sh(&all[2], next());
    assert!(events.contains("rule_refused") && events.contains("rule_failed"), "{events}");
    assert!(scripts.is_empty(), "{scripts:?}");
}

/// Publishes two checkpoints of a signed log, then rewrites the log from a copy of the server's files, and returns the evidence
/// that the auditor finds.
fn fork(liar: &mut Organization) -> Vec<u8> {
    let append =
        |liar: &Organization, value| liar.server.run(&["produce", "orders"], value).succeeded();
    let state = tempfile::tempdir().unwrap();
    let audit = ["audit", "orders", "--json", "--state", state.path().to_str().unwrap()];
    liar.server
        .run(&["log", "create", "orders", "--integrity", "signed", "--partitions", "1"], "")
        .succeeded();
    append(liar, "first");
    liar.start(&["--checkpoint", "orders", "--checkpoint-interval", "100ms"]);
    assert_eq!(liar.event("checkpoint", 1)["end_offset"], 1);
    let backup = liar.back_up();
    append(liar, "true");
    assert_eq!(liar.event("checkpoint", 2)["end_offset"], 2);
    liar.server.run(&audit, "").succeeded();
    liar.restore(&backup);
    append(liar, "false");
    liar.server.run(&["consume", "orders", "--verify", "every"], "").succeeded();
    let alarms = liar.server.run(&audit, "").stdout;
    let path = alarms.lines().find_map(|line| {
        line.parse::<serde_json::Value>().unwrap()["evidence"].as_str().map(str::to_owned)
    });
    fs::read(path.unwrap_or_else(|| panic!("{alarms}"))).unwrap()
}

fn blocks<'a>(page: &'a str, language: &str) -> VecDeque<&'a str> {
    page.split("```")
        .skip(1)
        .step_by(2)
        .filter_map(|it| it.strip_prefix(language)?.strip_prefix('\n'))
        .collect()
}

/// Replaces the keys and the addresses of the examples.
fn fill_in(all: &[Organization], text: &str) -> String {
    all.iter().fold(text.to_owned(), |text, Organization { name, key, address, .. }| {
        text.replace(&format!("KEY_OF_{name}"), key)
            .replace(&format!("{name}.example:7600"), address)
    })
}

fn sh(organization: &Organization, script: &str) -> String {
    Finished::of(&mut shell(organization, script), "").succeeded()
}

/// Returns a shell in which `pyralog` uses the server of an organization.
fn shell(organization: &Organization, script: &str) -> Command {
    let prelude = r#"pyralog() {
        [ "$3" = key ] || set -- "$@" --server "$SERVER"
        if [ "$1" = network ]; then shift; "$NETWORK" "$@"; else "$PYRALOG" "$@"; fi
    }"#;
    let mut shell = command("/bin/sh", &["-ec", &format!("{prelude}\n{script}")]);
    shell.env("NETWORK", NETWORK).env("SERVER", organization.server.address());
    shell.current_dir(&organization.directory);
    shell
}
