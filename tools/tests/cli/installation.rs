//! Tests of the files in `tools/install`, as far as they can be checked without a container engine or a service
//! manager.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use rustix::process::Signal;
use serde_json::Value;

use crate::process::{pyralog, run, signal};

fn source(path: &str) -> String {
    std::fs::read_to_string(format!("{}/{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

/// Returns the rest of each line that starts with `keyword`.
fn lines_of<'a>(text: &'a str, keyword: &'a str) -> impl Iterator<Item = &'a str> {
    text.lines().filter_map(move |line| line.strip_prefix(keyword))
}

#[test]
fn the_service_starts_with_the_default_settings_and_stops_in_order() {
    let unit = source("install/pyralog.service");
    let settings: BTreeMap<&str, &str> =
        unit.lines().filter_map(|line| line.split_once('=')).collect();
    assert_eq!(settings["WorkingDirectory"], format!("/var/lib/{}", settings["StateDirectory"]));
    let place = tempfile::tempdir().unwrap();
    let config = place.path().join("pyralog.toml");
    std::fs::write(&config, run(&["config", "print-default"]).text()).unwrap();
    let state = place.path().join("state");
    std::fs::create_dir(&state).unwrap();

    let command = settings["ExecStart"].replace("/etc/pyralog.toml", config.to_str().unwrap());
    let words: Vec<&str> = command.split(' ').collect();
    assert_eq!(words[0], "/usr/local/bin/pyralog");
    let mut child = pyralog(&words[1..])
        .current_dir(&state)
        // Override only the ports, because other processes on this host may use the default ports.
        .env("PYRALOG__SERVER__LISTEN", "127.0.0.1:0")
        .env("PYRALOG__HTTP__LISTEN", "127.0.0.1:0")
        .env("PYRALOG__KAFKA__LISTEN", "127.0.0.1:0")
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap() == "ready"));
    assert!(state.join("pyralog-data").is_dir());
    signal(&child, Signal::TERM);
    assert!(child.wait().unwrap().success());
}

#[test]
fn the_container_has_all_sources_and_settings_that_are_known() {
    let container = source("install/Containerfile");
    let workspace: toml::Table = source("../Cargo.toml").parse().unwrap();
    let members = workspace["workspace"]["members"].as_array().unwrap();
    for member in members {
        let folder = member.as_str().unwrap().split('/').next().unwrap();
        let copy = format!("{folder} {folder}");
        assert!(lines_of(&container, "COPY ").any(|line| line == copy), "{folder} is not copied");
    }
    let rust = workspace["workspace"]["package"]["rust-version"].as_str().unwrap();
    let bases: Vec<&str> = lines_of(&container, "FROM ").collect();
    assert!(bases[0].starts_with(&format!("rust:{rust}-")), "{bases:?}");
    assert!(bases[1].ends_with(":nonroot"), "{bases:?}");

    let mut show = pyralog(&["config", "show", "--json"]);
    show.envs(lines_of(&container, "ENV ").map(|line| line.split_once('=').unwrap()));
    let output = show.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let shown: Value = serde_json::from_slice(&output.stdout).unwrap();
    let defaults = run(&["config", "show", "--json"]).json();
    let value = |settings: &Value, key: &str| {
        let all = settings.as_array().unwrap();
        all.iter().find(|one| one["key"] == key).unwrap()["value"].as_str().unwrap().to_owned()
    };
    for key in ["server.listen", "http.listen"] {
        let open = value(&defaults, key).replace("127.0.0.1", "0.0.0.0");
        assert_eq!(value(&shown, key), open, "the default port on all interfaces");
    }
}

#[test]
fn the_profile_of_the_container_allows_io_uring_and_no_new_namespaces() {
    let profile: Value = serde_json::from_str(&source("install/seccomp.json")).unwrap();
    assert_eq!(profile["defaultAction"], "SCMP_ACT_ERRNO");
    let rules = profile["syscalls"].as_array().unwrap();
    let rule = |call: &str| {
        let of = |rule: &&Value| rule["names"].as_array().unwrap().iter().any(|name| name == call);
        let found: Vec<&Value> = rules.iter().filter(of).collect();
        assert!(found.len() <= 1, "{call} has several rules");
        found.first().map(|rule| (rule["action"].as_str().unwrap(), rule.get("args").is_some()))
    };
    for call in ["io_uring_setup", "io_uring_enter", "io_uring_register", "futex", "openat"] {
        assert_eq!(rule(call), Some(("SCMP_ACT_ALLOW", false)), "{call}");
    }
    assert_eq!(rule("clone"), Some(("SCMP_ACT_ALLOW", true)));
    assert_eq!(rule("clone3"), Some(("SCMP_ACT_ERRNO", false)));
    for call in ["unshare", "setns", "mount", "ptrace", "bpf"] {
        assert_eq!(rule(call), None, "{call}");
    }
}
