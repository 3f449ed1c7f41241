//! Tests of encryption at rest: no file contains plaintext records, and all other features still work.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::process::{RunningTestServer, run};

const MARKER: &str = "a-marker-in-every-record";

/// A temporary directory with the master keys `old` and `new`, a data directory and an object store.
struct EncryptionFixture(TempDir);

impl EncryptionFixture {
    fn new() -> Self {
        let place = Self(tempfile::tempdir().unwrap());
        for folder in ["keys", "store", "store/again"] {
            fs::create_dir(place.at(folder)).unwrap();
        }
        for name in ["old", "new"] {
            fs::write(place.at("keys").join(name), name.repeat(20)).unwrap();
        }
        place
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn text(&self, name: &str) -> String {
        self.at(name).display().to_string()
    }

    fn serve(&self, data: &str, more: &[&str]) -> RunningTestServer {
        let keys = format!("encryption.keys={}", self.text("keys"));
        let flags = [
            "--set",
            &keys,
            "--set",
            "housekeeping.interval=10ms",
            "--set",
            "integrity.checkpoint_interval=10ms",
        ];
        RunningTestServer::start(&self.at(data), &[&flags, more].concat())
    }
}

#[test]
fn an_import_without_the_key_of_the_previous_version_fails() {
    let place = EncryptionFixture::new();
    let served = place.serve("data", &[]);
    fs::write(place.at("config.json"), "{}").unwrap();
    let file = place.text("config.json");
    served.run(&["model", "import", "m", &file, "--encrypt", "old"]).text();
    let refusal = served.run(&["model", "import", "m", &file]).failed(2);
    assert!(refusal.contains("m@1 was imported with --encrypt"), "{refusal}");
}

/// Returns `count` lines of about 1 KiB each, with `keys` distinct keys.
fn lines(count: usize, keys: usize) -> String {
    let line = |number| format!("{MARKER}-{}:{MARKER} {number:01000}\n", number % keys);
    (0..count).map(line).collect()
}

fn fill(served: &RunningTestServer, log: &str, flags: &[&str], text: &str) {
    served
        .run(&[&["log", "create", log, "-p", "1", "--segment-size", "1MiB"], flags].concat())
        .text();
    served.run_with(&["produce", log, "--key-separator", ":"], text.as_bytes()).text();
}

fn read(served: &RunningTestServer, log: &str, flags: &[&str]) -> String {
    served.run(&[&["consume", log, "--from", "earliest"], flags].concat()).text()
}

/// Returns the files under `path` that contain the marker.
fn with_marker(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else {
        // Skip counter files. They are sparse: their length is the counter's value, and they contain no data.
        let is_counter = path.extension().is_some_and(|it| it == "obelisk");
        let has = !is_counter && String::from_utf8_lossy(&fs::read(path).unwrap()).contains(MARKER);
        return has.then(|| path.to_owned()).into_iter().collect();
    };
    entries.flat_map(|entry| with_marker(&entry.unwrap().path())).collect()
}

fn until(mut is_so: impl FnMut() -> bool) {
    while !is_so() {
        std::thread::yield_now();
    }
}

#[test]
fn no_file_has_a_record_and_proofs_keys_compaction_tiering_and_backups_work() {
    let place = EncryptionFixture::new();
    let store = format!("tier.url=file://{}", place.text("store"));
    let served = place.serve("data", &["--set", &store, "--set", "encryption.default=old"]);
    fill(
        &served,
        "proven",
        &["--integrity", "signed", "--tiered", "on", "--local-retention-size", "1MiB"],
        &lines(3500, 1),
    );
    fill(
        &served,
        "keyed",
        &["--key-index", "--compact", "on"],
        &(lines(2500, 900) + &lines(2500, 7)),
    );
    let described = || served.run(&["log", "describe", "proven", "--json"]).json();
    assert_eq!(described()["master_key"], "old");
    until(|| {
        served.status()["partitions"]
            .as_array()
            .unwrap()
            .iter()
            .any(|it| it["store_only_segments"].as_u64() > Some(0))
    });
    until(|| read(&served, "keyed", &[]).lines().count() < 5000);

    let key = run(&["key", "--data-dir", &place.text("data")]).text();
    let proven =
        read(&served, "proven", &["--verify", "every", "--key", key.lines().next().unwrap()]);
    assert_eq!(proven.lines().count(), 3500);
    let newest = |served: &RunningTestServer| {
        served.run(&["log", "get", "keyed", &format!("{MARKER}-899")]).text()
    };
    assert_eq!(newest(&served), format!("{MARKER} {:01000}\n", 1799));
    for log in ["proven", "keyed"] {
        served.run(&["log", "scrub", log]).text();
    }
    served.run(&["backup", &place.text("backup")]).text();
    served.stop();
    run(&["inspect", &place.text("data"), "--verify"]).text();
    assert_eq!(with_marker(place.0.path()), Vec::<PathBuf>::new());

    run(&["restore", &place.text("backup"), "--data-dir", &place.text("again")]).text();
    let restored = place.serve("again", &["--set", &store.replace("store", "store/again")]);
    assert_eq!(read(&restored, "proven", &[]), proven);
    assert_eq!(newest(&restored), format!("{MARKER} {:01000}\n", 1799));
    fill(&restored, "plain", &[], &lines(1, 1));
    restored.stop();
    assert_eq!(with_marker(place.0.path()).len(), 1, "the search finds what is not encrypted");
}

#[test]
fn a_log_moves_to_another_master_key_and_is_lost_with_it() {
    let place = EncryptionFixture::new();
    let served = place.serve("data", &[]);
    for log in ["moved", "shredded"] {
        fill(&served, log, &["--encrypt", "old"], "k:v\n");
    }
    served.run(&["log", "alter", "moved", "--encrypt", "new"]).text();
    served.kill();
    fs::remove_file(place.at("keys/old")).unwrap();
    // Add a byte order mark and CRLF, as a Windows editor would.
    fs::write(place.at("keys/new"), format!("\u{feff}{}\r\n", "new".repeat(20))).unwrap();

    let served = place.serve("data", &[]);
    assert_eq!(read(&served, "moved", &[]), "v\n");
    let said = served.ready["recovery"].to_string();
    assert!(
        said.contains(
            "log shredded partition 0 could not be opened: cannot get the master key old"
        ),
        "{said}"
    );
    served.stop();
    fs::write(place.at("keys/old"), "another".repeat(9)).unwrap();
    let served = place.serve("data", &[]);
    assert!(served.ready["recovery"].to_string().contains("is not the one"));
    served.run(&["log", "delete", "shredded", "--yes"]).text();
}

#[test]
fn a_program_may_print_the_master_keys_and_what_is_wrong_is_said() {
    let place = EncryptionFixture::new();
    let script = format!("#!/bin/sh\nexec /bin/cat {}/\"$1\"\n", place.text("keys"));
    fs::write(place.at("fetch"), script).unwrap();
    fs::set_permissions(place.at("fetch"), fs::Permissions::from_mode(0o700)).unwrap();
    fs::write(place.at("keys/short"), "abc").unwrap();
    let served =
        place.serve("data", &["--set", &format!("encryption.command={}", place.text("fetch"))]);
    fill(&served, "a", &["--encrypt", "old"], "k:v\n");
    assert_eq!(read(&served, "a", &[]), "v\n");
    served.run(&["log", "create", "plain"]).text();
    for (command, words) in [
        (&["log", "create", "b", "--encrypt", "absent"][..], "the command failed"),
        (&["log", "create", "b", "--encrypt", "short"], "openssl rand"),
        (&["log", "create", "b", "--encrypt", "../data/node"], "must begin with a letter"),
        (&["log", "create", "plain", "--encrypt", "old", "--if-not-exists"], "is not encrypted"),
        (&["log", "alter", "plain", "--encrypt", "old"], "fixed at creation"),
    ] {
        let done = served.run(command);
        assert!(done.code != 0 && done.stderr.contains(words), "{command:?}: {}", done.stderr);
    }
}

#[test]
fn the_largest_record_survives_a_crash_and_a_restore() {
    let place = EncryptionFixture::new();
    let served = place.serve("data", &[]);
    let large = "x".repeat(pyralog_log::limits::LARGE_RECORD_BYTES_MAX - 1);
    let text = format!("a:before\nk:{large}\nz:after\n");
    fill(&served, "plain", &["--large-records", "--key-index"], &text);
    fill(&served, "secret", &["--large-records", "--encrypt", "old"], &text);
    served.kill();
    let served = place.serve("data", &[]);
    assert!(served.run(&["log", "get", "plain", "k"]).text().contains(&large));
    served.run(&["backup", &place.text("backup")]).text();
    run(&["restore", &place.text("backup"), "--data-dir", &place.text("restored")]).text();
    let restored = place.serve("restored", &[]);
    for log in ["plain", "secret"] {
        assert!(read(&restored, log, &[]) == format!("before\n{large}\nafter\n"), "{log}");
        assert_eq!(restored.run(&["log", "describe", log, "--json"]).json()["large_records"], true);
    }
}
