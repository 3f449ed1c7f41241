//! Tests of `pyralog sql`: it executes the query program, or explains how to build it.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

/// Copies the binary into `folder`, as an installation would, and returns a command that runs the copy.
fn installed(folder: &Path) -> Command {
    let program = folder.join("pyralog");
    std::fs::copy(env!("CARGO_BIN_EXE_pyralog"), &program).unwrap();
    let mut command = Command::new(program);
    command.env_clear();
    command
}

#[test]
fn without_the_program_it_says_how_to_build_it() {
    let folder = tempfile::tempdir().unwrap();
    let output = installed(folder.path()).args(["sql", "SELECT 1"]).output().unwrap();
    let message = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{message}");
    assert!(message.contains("cargo build --release -p pyralog-query"), "{message}");
    assert!(message.contains("minutes"), "{message}");
    let help = installed(folder.path()).args(["sql", "--help"]).output().unwrap();
    assert!(help.status.success() && help.stdout.starts_with(b"Query logs and files with SQL"));
}

#[test]
fn it_hands_over_arguments_and_settings() {
    let folder = tempfile::tempdir().unwrap();
    let stub = folder.path().join("pyralog-query");
    let script = "#!/bin/sh\nprintf '%s|' \"$@\" \"$PYRALOG__CLIENT__SERVERS\" \"$PYRALOG__QUERY__MAX_ROWS\"\nexit 3\n";
    std::fs::write(&stub, script).unwrap();
    std::fs::set_permissions(&stub, std::fs::Permissions::from_mode(0o755)).unwrap();
    let mut command = installed(folder.path());
    command.args(["sql", "--json", "--set", "query.max_rows=7", "--set", "client.servers=a:1,b:2"]);
    let output = command.args(["--format", "csv", "SELECT 1", "--follow"]).output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    assert_eq!(printed, "--json|--format|csv|SELECT 1|--follow|a:1,b:2|7|");
    assert_eq!(output.status.code(), Some(3), "its exit code is that of the program");
}

#[test]
fn search_passes_a_query_with_quoted_arguments() {
    let folder = tempfile::tempdir().unwrap();
    let stub = folder.path().join("pyralog-query");
    std::fs::write(&stub, "#!/bin/sh\nprintf '%s|' \"$@\"\n").unwrap();
    std::fs::set_permissions(&stub, std::fs::Permissions::from_mode(0o755)).unwrap();
    let arguments =
        ["search", "my-app", "-it's", "--field", "http.path", "--since", "2s", "--follow"];
    let output = installed(folder.path()).args(arguments).output().unwrap();
    assert_eq!(
        String::from_utf8(output.stdout).unwrap(),
        "--follow|--existing|SELECT _partition, _offset, _time, value FROM \"my-app\" \
         WHERE match(\"http\".\"path\", '-it''s', 'default') AND _time >= now() - INTERVAL '2000 milliseconds' \
         ORDER BY _time, _partition, _offset|"
    );
}
