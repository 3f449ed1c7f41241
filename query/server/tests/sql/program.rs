//! `pyralog-query` as a process: output, exit codes, limits.

use std::io::Write as _;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::http::Program;
use crate::server::Served;

fn program(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_pyralog-query"));
    command.args(arguments).env_clear().stdin(Stdio::null());
    command
}

pub(crate) fn run(arguments: &[&str]) -> Output {
    program(arguments).output().unwrap()
}

/// Asserts that a run succeeded, and returns its standard output.
pub(crate) fn text(output: Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Asserts that a run exited with `code`, and returns its standard error.
pub(crate) fn failed(output: &Output, code: i32) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    stderr
}

#[test]
fn the_help_is_what_pyralog_shows() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tools/src/args/sql.txt");
    let help = text(run(&["--help"]));
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &help).unwrap();
    }
    assert_eq!(std::fs::read_to_string(path).unwrap(), help);
}

#[test]
fn every_format_has_the_same_rows() {
    let folder = tempfile::tempdir().unwrap();
    let sql = "SELECT 1 AS a, 'x' AS b UNION ALL SELECT 2, NULL ORDER BY a";
    assert_eq!(text(run(&[sql])), "a  b\n─  ─\n1  x\n2\n");
    assert_eq!(text(run(&[sql, "--format", "csv"])), "a,b\n1,x\n2,\n");
    let json = "{\"a\":1,\"b\":\"x\"}\n{\"a\":2,\"b\":null}\n";
    assert_eq!(text(run(&[sql, "--json"])), json);
    for format in ["parquet", "arrow"] {
        let path = folder.path().join(format!("answer.{format}"));
        let output = run(&[sql, "--format", format]);
        std::fs::write(&path, &output.stdout).unwrap();
        let again = format!("SELECT * FROM '{}'", path.display());
        assert_eq!(text(run(&[&again, "--json"])), json, "{format}");
    }
}

#[test]
fn partition_directories_become_a_column() {
    let folder = tempfile::tempdir().unwrap();
    let place = folder.path().display();
    let rows = "SELECT 1 AS n, 'a' AS kind UNION ALL SELECT 2, 'b'";
    text(run(&[&format!("COPY ({rows}) TO '{place}/' STORED AS PARQUET PARTITIONED BY (kind)")]));
    let table = format!(
        "CREATE EXTERNAL TABLE t STORED AS PARQUET PARTITIONED BY (kind) LOCATION '{place}/'"
    );
    let one = format!("{table}; SELECT n FROM t WHERE kind = 'b'");
    assert_eq!(text(run(&[&one, "--format", "csv"])), "n\n2\n");
}

#[test]
fn statements_come_from_files_and_standard_input() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "SELECT 1 AS a;\n-- a comment\nSELECT 2 AS b;").unwrap();
    let from_file = text(run(&["--format", "csv", "--file", file.path().to_str().unwrap()]));
    assert_eq!(from_file, "a\n1\nb\n2\n");
    assert_eq!(text(run(&["-- a = 1\nSELECT 1 AS a", "--format=csv"])), "a\n1\n");
    let mut child =
        program(&["--format", "csv"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(b"SELECT 3 AS c").unwrap();
    assert_eq!(text(child.wait_with_output().unwrap()), "c\n3\n");
}

#[test]
fn exit_codes_identify_the_kind_of_error() {
    failed(&run(&["SELEC 1"]), 2);
    failed(&run(&["--file", "missing.sql"]), 2);
    // The listener is dropped, so the port is closed.
    let closed = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
    let (closed, sql) = (closed.unwrap().to_string(), "SELECT * FROM a");
    let stderr = failed(&run(&[sql, "--server", &closed, "--timeout", "100ms"]), 3);
    assert!(stderr.contains("pyralog serve"), "{stderr}");
    let stderr = failed(&run(&["SELECT 1 / 0"]), 1);
    assert!(stderr.starts_with("error: "), "{stderr}");
}

#[test]
fn limits_are_enforced_and_named_in_errors() {
    let many = "SELECT value FROM generate_series(1, 100000)";
    let stderr = failed(&run(&[many, "--max-rows", "10"]), 1);
    assert!(stderr.contains("more than 10 rows") && stderr.contains("query.max_rows"), "{stderr}");
    let endless =
        "SELECT count(*) FROM generate_series(1, 1000000000) a, generate_series(1, 1000000000) b";
    let stderr = failed(&run(&[endless, "--max-time", "50ms"]), 1);
    assert!(stderr.contains("query.max_time"), "{stderr}");
}

#[test]
fn the_time_limit_applies_to_planning() {
    // Each query doubles the size of the plan, so its optimization would take days.
    let doubled = (1..=30).map(|it| format!(", t{it} AS (FROM t{0} UNION ALL FROM t{0})", it - 1));
    let sql =
        format!("WITH t0 AS (SELECT 1){} SELECT * FROM t30", doubled.collect::<Vec<_>>().concat());
    // The time for nested calls is cubic in their number.
    let nested = |count| format!("SELECT value{} FROM range(1)", " + 1 - value".repeat(count));
    for (sql, limit, error) in [
        (sql, "200ms", "ended after 200ms"),
        (nested(250), "1s", " 1s"),
        (nested(2000), "10s", "too deeply nested to be planned within 10s"),
    ] {
        let stderr = failed(&run(&[&sql, "--max-time", limit]), 1);
        assert!(stderr.contains(error) && stderr.contains("query.max_time"), "{stderr}");
    }
}

#[test]
fn a_small_statement_cannot_build_a_huge_plan() {
    let nested = |depth| "coalesce(".repeat(depth) + "value" + &", 1)".repeat(depth);
    for (output, limit, error) in
        [(nested(40), "60s", "the statement is too complex"), (nested(15), "1s", "query.max_time")]
    {
        let sql = format!("SELECT {output} FROM range(1)");
        let stderr = failed(&run(&[&sql, "--max-time", limit]), 1);
        assert!(stderr.contains(error), "{stderr}");
    }
}

#[test]
fn a_join_without_an_equality_fails_at_the_memory_limit() {
    let sql = "SELECT count(*) FROM range(4000) a(x), range(4000) b(y), range(2) c(z) WHERE x + y + z = 10";
    let stderr = failed(&run(&[sql, "--max-memory", "64MiB"]), 1);
    assert!(stderr.contains("exceeded its memory limit") && !stderr.contains("panic"), "{stderr}");
}

#[test]
fn the_server_and_limits_come_from_the_settings_of_pyralog() {
    let served = Served::start();
    served.fill("access", 1, ["{\"a\":1}"]);
    let mut command = program(&["SELECT a FROM access", "--format", "csv"]);
    command.env("PYRALOG__CLIENT__SERVERS", served.address());
    assert_eq!(text(command.output().unwrap()), "a\n1\n");
    command.env("PYRALOG__QUERY__MAX_MEMORY", "1B");
    let stderr = failed(&command.output().unwrap(), 2);
    assert!(stderr.contains("query.max_memory"), "{stderr}");
}

#[test]
fn sigterm_removes_the_cache_files_of_an_encrypted_log() {
    let folder = tempfile::tempdir().unwrap();
    let served = Served::start_encrypting(folder.path(), "a");
    served.fill("a", 1, ["{\"n\":1}"]);
    let mut program =
        Program::start_with(&served, &[], &[("XDG_CACHE_HOME", folder.path().into())]);
    let response = program.ask("POST /sql", "Content-Type: application/sql\r\n", "SELECT n FROM a");
    let directories = || folder.path().join("pyralog/encrypted").read_dir().unwrap().count();
    assert_eq!((response.status, directories()), (200, 1));
    assert_eq!((program.terminate(), directories()), (Some(0), 0));
}

#[test]
fn a_with_query_can_have_the_name_of_its_log() {
    let served = Served::start();
    served.fill("t", 1, [r#"{"id":1,"a":2}"#]);
    for (columns, expected) in [("id, a AS value", "id,value\n1,2\n"), ("id", "id\n1\n")] {
        let sql = format!("WITH t AS (SELECT {columns} FROM t) SELECT * FROM t");
        assert_eq!(text(run(&[&sql, "--format=csv", "--server", &served.address()])), expected);
    }
}

#[test]
fn a_followed_query_can_start_with_the_existing_rows() {
    let served = Served::start();
    served.fill("a", 2, [r#"{"n":1}"#, r#"{"n":2}"#, r#"{"n":3}"#]);
    let sql = "SELECT n FROM a WHERE n > 1 ORDER BY _time";
    let mut command =
        program(&[sql, "--follow", "--existing", "--format=csv", "--server", &served.address()]);
    let mut child = command.stdout(std::process::Stdio::piped()).spawn().unwrap();
    let mut lines = std::io::BufRead::lines(std::io::BufReader::new(child.stdout.take().unwrap()))
        .map(Result::unwrap);
    let existing: Vec<_> = lines.by_ref().take(3).collect();
    served.fill("a", 2, [r#"{"n":4}"#]);
    let new = lines.next();
    child.kill().and_then(|()| child.wait()).unwrap();
    assert_eq!((existing.join(" "), new.as_deref()), ("n 2 3".to_owned(), Some("4")));
}
