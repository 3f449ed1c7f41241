//! Accounts from the command line: the first user, a token, a lost password, and the way to the network.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use crate::process::{Done, Served, run};

/// Runs a client command as somebody with this home.
fn at_home(served: &Served, home: &Path, arguments: &[&str]) -> Done {
    Done::of(served.command(arguments).env("HOME", home).output().unwrap())
}

#[test]
fn the_first_user_is_logged_in_and_gets_back_in_on_the_machine() {
    let place = tempfile::tempdir().unwrap();
    let (home, data) = (place.path().join("home"), place.path().join("data"));
    let served = Served::start(&data, &[]);
    let ann = |arguments: &[&str]| at_home(&served, &home, arguments);
    let password =
        ann(&["user", "add", "ann", "--json"]).json()["password"].as_str().unwrap().to_owned();
    let logins = home.join(".config/pyralog/logins");
    assert_eq!(fs::metadata(&logins).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(served.run(&["log", "list"]).failed(1).contains("pyralog login"));
    ann(&["role", "add", "staff", "read:log:*"]).text();
    ann(&["user", "add", "bob", "role:staff"]).text();

    let token = ann(&["token", "add", "ci", "--user", "bob"]).text();
    let bob = |arguments: &[&str]| {
        Done::of(served.command(arguments).env("PYRALOG_TOKEN", &token).output().unwrap())
    };
    assert_eq!(bob(&["whoami"]).text(), "bob+ci\n  role:staff\n  read:log:*\n");
    let refused = bob(&["log", "create", "a"]).failed(1);
    assert!(refused.contains("`pyralog grant bob 'manage:log:a'`"), "{refused}");
    ann(&["grant", "bob", "manage:log:a"]).text();
    bob(&["log", "create", "a"]).text();
    assert_eq!(bob(&["user", "list", "--json"]).json().as_array().unwrap().len(), 3, "not Ann");
    assert!(ann(&["user", "remove", "ann"]).failed(1).contains("no admin would be left"));
    assert!(ann(&["grant", "bob", "read:topic:a"]).failed(2).contains("none of log, group"));

    fs::remove_file(&logins).unwrap();
    let elsewhere = place.path().to_str().unwrap();
    assert!(
        ann(&["user", "recover", "ann", "--data-dir", elsewhere]).failed(1).contains("LoginFailed")
    );
    ann(&["user", "recover", "ann", "--data-dir", data.to_str().unwrap()]).text();
    assert_eq!(ann(&["whoami"]).text(), "ann\n  admin:server\n");
    served.stop();
    let secrets = [&password, token.trim().split_once('~').unwrap().1];
    for secret in secrets {
        let found = Command::new("grep").args(["-r", "-q", secret]).arg(&data).status().unwrap();
        assert_eq!(found.code(), Some(1), "the data directory has no password");
    }
}

#[test]
fn a_password_is_the_first_line_however_it_was_saved() {
    let served = Served::fresh();
    let add = |input: &[u8]| served.run_with(&["user", "add", "ann", "--password-stdin"], input);
    assert!(add(b"short\n").failed(2).contains("at least 8"));
    assert!(add(b"p\0a\0s\0s\0w\0o\0r\0d\0").failed(2).contains("not UTF-8"));
    add("\u{feff}pässword 1\r\nmore\r\n".as_bytes()).text();
    let mut whoami = served.command(&["whoami", "--json"]);
    whoami.env("PYRALOG_USER", "ann").env("PYRALOG_PASSWORD", "pässword 1");
    assert_eq!(Done::of(whoami.output().unwrap()).json()["account"], "ann");
}

#[test]
fn a_server_on_the_network_says_which_commands_close_it() {
    let place = tempfile::tempdir().unwrap();
    let (home, data) = (place.path().join("home"), place.path().join("data"));
    let directory = data.to_str().unwrap();
    let everywhere = ["--listen", "0.0.0.0:0", "--http", "0.0.0.0:0"];
    let served = Served::start(&data, &everywhere);
    let warnings = || {
        let status = at_home(&served, &home, &["status", "--json"]).json()["problems"].to_string();
        let doctor = run(&[
            "doctor",
            "--read-only",
            "--data-dir",
            directory,
            "--set",
            "server.listen=0.0.0.0:0",
        ]);
        let doctor = String::from_utf8(doctor.stdout).unwrap();
        [status, doctor]
            .map(|text| [text.contains("`pyralog user add"), text.contains("`pyralog tls init`")])
    };
    assert_eq!(warnings(), [[true, true]; 2]);
    at_home(&served, &home, &["user", "add", "ann"]).text();
    assert_eq!(warnings(), [[false, true]; 2]);
    served.stop();
    run(&["tls", "init", "--data-dir", directory]).text();
    let served = Served::start(&data, &[&everywhere[..], &["--kafka", "0.0.0.0:0"]].concat());
    assert_eq!(served.ready["http_records"], true);
}
