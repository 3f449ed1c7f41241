//! Tests of account commands: the first user, tokens, password recovery, and opening the server to the network.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use crate::process::{FinishedCommand, RunningTestServer, run};

/// Runs a client command with `HOME` set to `home`.
fn run_with_home(served: &RunningTestServer, home: &Path, arguments: &[&str]) -> FinishedCommand {
    FinishedCommand::of(served.command(arguments).env("HOME", home).output().unwrap())
}

#[test]
fn the_first_user_is_logged_in_and_gets_back_in_on_the_machine() {
    let place = tempfile::tempdir().unwrap();
    let (home, data) = (place.path().join("home"), place.path().join("data"));
    let served = RunningTestServer::start(&data, &[]);
    let ann = |arguments: &[&str]| run_with_home(&served, &home, arguments);
    let password =
        ann(&["user", "add", "ann", "--json"]).json()["password"].as_str().unwrap().to_owned();
    let logins = home.join(".config/pyralog/logins");
    assert_eq!(fs::metadata(&logins).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(served.run(&["log", "list"]).failed(1).contains("pyralog login"));
    ann(&["role", "add", "staff", "read:log:*"]).text();
    ann(&["user", "add", "bob", "role:staff"]).text();

    let token = ann(&["token", "add", "ci", "--user", "bob"]).text();
    let bob = |arguments: &[&str]| {
        FinishedCommand::of(
            served.command(arguments).env("PYRALOG_TOKEN", &token).output().unwrap(),
        )
    };
    assert_eq!(bob(&["whoami"]).text(), "bob+ci\n  role:staff\n  read:log:*\n");
    let refused = bob(&["log", "create", "a"]).failed(1);
    assert!(refused.contains("`pyralog grant bob 'manage:log:a'`"), "{refused}");
    ann(&["grant", "bob", "manage:log:a"]).text();
    bob(&["log", "create", "a"]).text();
    assert_eq!(bob(&["user", "list", "--json"]).json().as_array().unwrap().len(), 3, "not Ann");
    assert!(ann(&["user", "remove", "ann"]).failed(1).contains("no admin would be left"));
    assert!(ann(&["grant", "bob", "read:topic:a"]).failed(2).contains("not one of log, group"));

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
    let served = RunningTestServer::fresh();
    let add = |input: &[u8]| served.run_with(&["user", "add", "ann", "--password-stdin"], input);
    assert!(add(b"short\n").failed(2).contains("at least 8"));
    assert!(add(b"p\0a\0s\0s\0w\0o\0r\0d\0").failed(2).contains("not UTF-8"));
    add("\u{feff}pässword 1\r\nmore\r\n".as_bytes()).text();
    let mut whoami = served.command(&["whoami", "--json"]);
    whoami.env("PYRALOG_USER", "ann").env("PYRALOG_PASSWORD", "pässword 1");
    assert_eq!(FinishedCommand::of(whoami.output().unwrap()).json()["account"], "ann");
}

#[test]
fn a_server_on_the_network_says_which_commands_close_it() {
    let place = tempfile::tempdir().unwrap();
    let (home, data) = (place.path().join("home"), place.path().join("data"));
    let directory = data.to_str().unwrap();
    let everywhere = ["--listen", "0.0.0.0:0", "--http", "0.0.0.0:0"];
    let served = RunningTestServer::start(&data, &everywhere);
    let warnings = || {
        let status =
            run_with_home(&served, &home, &["status", "--json"]).json()["problems"].to_string();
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
    run_with_home(&served, &home, &["user", "add", "ann"]).text();
    assert_eq!(warnings(), [[false, true]; 2]);
    served.stop();
    run(&["tls", "init", "--data-dir", directory]).text();
    let served =
        RunningTestServer::start(&data, &[&everywhere[..], &["--kafka", "0.0.0.0:0"]].concat());
    assert_eq!(served.ready["http_records"], true);
}

#[test]
fn a_limited_backup_prunes_nothing_that_it_cannot_see_and_a_restore_has_the_accounts() {
    let place = tempfile::tempdir().unwrap();
    let [home, data, saved, again] =
        ["home", "data", "saved", "again"].map(|it| place.path().join(it));
    let (dir, served) = (saved.to_str().unwrap(), RunningTestServer::start(&data, &[]));
    let zoe = |arguments: &[&str]| run_with_home(&served, &home, arguments);
    // Create enough accounts to fill more than one page of the account list. The admin's name must not sort first.
    zoe(&["user", "add", "zoe"]).text();
    for role in 0..16 {
        zoe(&["role", "add", &format!("role-{role}"), "read:log:*"]).text();
    }
    zoe(&["user", "add", "bob", "role:role-9"]).text();
    let token = zoe(&["token", "add", "nightly", "--user", "bob"]).text();
    let bob = |served: &RunningTestServer, arguments: &[&str]| {
        FinishedCommand::of(
            served.command(arguments).env("PYRALOG_TOKEN", &token).output().unwrap(),
        )
    };
    zoe(&["log", "create", "pay"]).text();
    zoe(&["obelisk", "create", "invoice"]).text();
    let held = |done: FinishedCommand| {
        let report = done.json();
        ["logs", "counters", "accounts"].map(|field| report[field].as_u64().unwrap())
    };
    let whole = held(zoe(&["backup", dir, "--json"]));
    assert_eq!(whole[1..], [1, 19]);

    let refused = bob(&served, &["backup", dir, "--prune"]).failed(1);
    let missing = [
        "read:log:_audit",
        "read:log:_schemas",
        "read:log:_views",
        "read:group:*",
        "read:counter:*",
    ];
    assert!(missing.iter().chain(&["admin:server"]).all(|it| refused.contains(it)), "{refused}");
    assert_eq!(held(bob(&served, &["backup", dir, "--prune", "--log", "pay", "--json"])), whole);
    zoe(&[&["grant", "bob"], &missing[..]].concat()).text();
    assert_eq!(held(bob(&served, &["backup", dir, "--prune", "--no-accounts", "--json"])), whole);

    run(&["restore", dir, "--data-dir", again.to_str().unwrap()]).text();
    let restored = RunningTestServer::start(&again, &[]);
    assert!(restored.run(&["log", "list"]).failed(1).contains("pyralog login"));
    assert_eq!(bob(&restored, &["whoami"]).text(), "bob+nightly\n  role:role-9\n  read:log:*\n");
}

#[test]
fn data_and_backups_are_private_and_a_backup_without_accounts_warns_at_its_restore() {
    fn assert_private(path: &Path) {
        assert_eq!(
            fs::metadata(path).unwrap().permissions().mode() & 0o077,
            0,
            "{}",
            path.display()
        );
        for entry in fs::read_dir(path).into_iter().flatten() {
            assert_private(&entry.unwrap().path());
        }
    }
    let place = tempfile::tempdir().unwrap();
    let [data, saved, again] = ["data", "saved", "again"].map(|it| place.path().join(it));
    for open in [&data, &saved] {
        fs::create_dir(open).unwrap();
        fs::set_permissions(open, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let (dir, served) = (saved.to_str().unwrap(), RunningTestServer::start(&data, &[]));
    served.run(&["log", "create", "pay"]).text();
    served.run_with(&["produce", "pay"], b"salary\n").text();
    served.run(&["backup", dir, "--no-accounts"]).text();
    served.stop();
    let restored = run(&["restore", dir, "--data-dir", again.to_str().unwrap()]);
    assert!(restored.stderr.contains("the backup has no accounts"), "{}", restored.stderr);
    for path in [&data, &saved, &again] {
        assert_private(path);
    }
}

#[test]
fn a_memory_only_server_requires_a_login_from_the_start_or_warns() {
    let place = tempfile::tempdir().unwrap();
    let served = RunningTestServer::start(place.path(), &["--memory-only"]);
    let added = run_with_home(&served, place.path(), &["user", "add", "ann"]);
    assert!(added.stderr.contains("server.admin_password_file"), "{added:?}");

    let file = place.path().join("password");
    let setting = format!("server.admin_password_file={}", file.display());
    let serve = ["serve", "--listen=127.0.0.1:0", "--http=off", "--kafka=off", "--redis=off"];
    let serve = [&serve[..], &["--shards=1", "--set", &setting]].concat();
    fs::write(&file, "\n").unwrap();
    assert!(run(&[&serve[..], &["--memory-only"]].concat()).failed(1).contains("first line"));
    fs::write(&file, "a password\n").unwrap();
    let data = format!("--data-dir={}", place.path().join("data").display());
    assert!(run(&[&serve[..], &[&data]].concat()).failed(2).contains("stores its accounts"));

    let served = RunningTestServer::start(place.path(), &["--memory-only", "--set", &setting]);
    assert!(served.run(&["log", "list"]).failed(1).contains("pyralog login"));
    let mut add = served.command(&["user", "add", "bob"]);
    add.env("PYRALOG_USER", "admin").env("PYRALOG_PASSWORD", "a password");
    FinishedCommand::of(add.output().unwrap()).text();
}
