//! Tests of queries over HTTP.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::server::Served;

pub(crate) const ENDLESS: &str =
    "SELECT count(*) FROM generate_series(1, 1000000000) a, generate_series(1, 1000000000) b";

/// `pyralog sql --serve`, which ends with the test.
pub(crate) struct Program {
    pub(crate) child: Child,
    output: BufReader<ChildStdout>,
    address: String,
}

impl Drop for Program {
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

/// An HTTP response.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Answer {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap()
    }
}

impl Program {
    pub(crate) fn start(served: &Served, arguments: &[&str]) -> Self {
        Self::start_with(served, arguments, &[])
    }

    /// Starts the program with these environment variables.
    pub(crate) fn start_with(
        served: &Served,
        arguments: &[&str],
        variables: &[(&str, PathBuf)],
    ) -> Self {
        Self::start_file(env!("CARGO_BIN_EXE_pyralog-query").as_ref(), served, arguments, variables)
    }

    /// Starts another program file.
    pub(crate) fn start_file(
        file: &Path,
        served: &Served,
        arguments: &[&str],
        variables: &[(&str, PathBuf)],
    ) -> Self {
        let mut command = Command::new(file);
        command.args(["--serve", "--server", &served.address()]).args(arguments);
        command.args((!arguments.contains(&"--listen")).then_some("--listen=127.0.0.1:0"));
        command.env_clear().envs(variables.iter().cloned());
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        let mut output = BufReader::new(child.stdout.take().unwrap());
        output.read_line(&mut line).unwrap();
        let address =
            line.strip_prefix("listening console http").unwrap().split_once("://").unwrap().1;
        let address = address.trim_end().trim_end_matches('/').to_owned();
        Self { child, output, address }
    }

    /// Sends SIGTERM, and returns the exit code.
    pub(crate) fn terminate(&mut self) -> Option<i32> {
        self.signal(Signal::TERM);
        self.child.wait().unwrap().code()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Returns the address of the `PostgreSQL` listener, which the program prints next.
    pub(crate) fn postgres(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        line.strip_prefix("listening postgres ").unwrap().trim_end().to_owned()
    }

    /// Sends a request. The response ends when the connection closes.
    pub(crate) fn send(&self, request: &str, headers: &str, body: &str) -> TcpStream {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        let host = if headers.contains("Host:") { "" } else { "Host: localhost\r\n" };
        let length = body.len();
        let head = format!("{request} HTTP/1.0\r\n{host}{headers}Content-Length: {length}\r\n\r\n");
        stream.write_all((head + body).as_bytes()).unwrap();
        stream
    }

    pub(crate) fn ask(&self, request: &str, headers: &str, body: &str) -> Answer {
        let mut bytes = Vec::new();
        self.send(request, headers, body).read_to_end(&mut bytes).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        Answer { status, head: head.to_lowercase(), body: body.to_owned() }
    }

    pub(crate) fn sql(&self, sql: &str) -> Answer {
        self.ask("POST /sql", "Content-Type: application/sql\r\n", sql)
    }

    /// Waits until the queue has this many queries.
    pub(crate) fn wait_for_queries(&self, count: usize) -> Value {
        loop {
            let queries = self.ask("GET /status", "", "").json()["queries"].take();
            if queries.as_array().unwrap().len() == count {
                return queries;
            }
        }
    }
}

#[test]
fn queries_have_a_lower_priority_than_the_log_server() {
    let program = Program::start(&Served::start(), &[]);
    program.sql("SELECT 1");
    let threads = std::fs::read_dir(format!("/proc/{}/task", program.child.id())).unwrap();
    let stats: Vec<_> = threads
        .filter_map(|it| std::fs::read_to_string(it.unwrap().path().join("stat")).ok())
        .collect();
    let nices = |name: &str| -> Vec<i32> {
        let fields = stats.iter().filter_map(|stat| Some(stat.split_once(name)?.1));
        fields.map(|fields| fields.split(' ').nth(16).unwrap().parse().unwrap()).collect()
    };
    let (queries, connections) =
        (nices("(query) "), [nices("(connection) "), nices("(short) ")].concat());
    let own = rustix::process::getpriority_process(None).unwrap();
    assert!(
        !queries.is_empty() && queries.iter().all(|nice| *nice == 19.min(own + 15)),
        "{stats:?}"
    );
    assert!(!connections.is_empty() && connections.iter().all(|nice| *nice == own), "{stats:?}");
}

#[test]
fn a_result_has_the_requested_format() {
    let served = Served::start();
    served.fill("access", 1, ["{\"a\":1,\"b\":\"x\"}", "{\"a\":2}", "{\"a\":3,\"b\":\"'\"}"]);
    let program = Program::start(&served, &[]);
    let answer = program.sql("SELECT a, b FROM access WHERE a < 3");
    let columns = json!([{ "name": "a", "type": "Int64" }, { "name": "b", "type": "Utf8" }]);
    assert_eq!(
        answer.json(),
        json!({ "columns": columns, "rows": [[1, "x"], [2, null]], "count": 2 })
    );
    let question = json!({ "sql": "SELECT a FROM access WHERE b = $1", "args": ["'"] }).to_string();
    let json = "Content-Type: application/json\r\n";
    for (request, headers, expected) in [
        ("POST /sql?format=csv", "", "a\n3\n"),
        ("POST /sql", "Accept: text/csv\r\n", "a\n3\n"),
        ("POST /sql", "Accept: text/html, application/x-ndjson;q=0.9\r\n", "{\"a\":3}\n"),
    ] {
        let answer = program.ask(request, &format!("{json}{headers}"), &question);
        assert_eq!((answer.status, &*answer.body), (200, expected), "{request} {headers}");
    }
    let arrow = program.ask("POST /sql?format=arrow", json, "{\"sql\":\"SELECT 1 WHERE false\"}");
    assert!(arrow.head.contains("application/vnd.apache.arrow.stream"), "{arrow:?}");
}

#[test]
fn writes_files_and_cross_origin_requests_are_rejected() {
    let served = Served::start();
    served.fill("access", 1, ["{\"a\":1}"]);
    let program = Program::start(&served, &[]);
    let file = tempfile::NamedTempFile::with_suffix(".csv").unwrap();
    for (sql, expected) in [
        (&*format!("SELECT * FROM '{}'", file.path().display()), "does not read files"),
        ("COPY access TO 'x.csv'", "is read-only"),
        ("EXPLAIN ANALYZE COPY access TO 'x.csv'", "is read-only"),
        ("CREATE EXTERNAL TABLE t STORED AS CSV LOCATION 'x.csv'", "is read-only"),
        ("SET datafusion.runtime.memory_limit = '1G'", "is read-only"),
        ("SELECT 1; SELECT 2", "one statement"),
        ("SELECT b FROM access", "no column `b`"),
    ] {
        let answer = program.sql(sql);
        assert!(answer.status == 400 && answer.body.contains(expected), "{sql}: {answer:?}");
    }
    let kind = "Content-Type: application/sql\r\n";
    for (headers, status) in [
        ("Content-Type: text/plain\r\n".to_owned(), 415),
        (format!("{kind}Host: evil.example\r\n"), 403),
        (format!("{kind}Origin: http://evil.example\r\n"), 403),
        (format!("{kind}Sec-Fetch-Site: cross-site\r\n"), 403),
        (format!("{kind}Origin: http://localhost\r\nSec-Fetch-Site: same-origin\r\n"), 200),
    ] {
        let answer = program.ask("POST /sql", &headers, "SELECT 1");
        assert_eq!(answer.status, status, "{headers}: {answer:?}");
    }
    for request in ["GET /logs", "GET /logs/access", "GET /status", "DELETE /queries/1"] {
        assert_eq!(program.ask(request, "Host: evil.example\r\n", "").status, 403, "{request}");
    }
}

#[test]
fn a_limit_that_is_reached_is_named() {
    let served = Served::start();
    for (limit, sql, expected) in [
        ("--max-rows=10", "SELECT value FROM generate_series(1, 11)", "query.max_rows"),
        ("--max-bytes=40", "SELECT repeat('x', 99) AS x", "query.max_bytes"),
        ("--max-time=100ms", ENDLESS, "query.max_time"),
    ] {
        let answer = Program::start(&served, &[limit]).sql(sql);
        assert!(answer.status == 422 && answer.body.contains(expected), "{sql}: {answer:?}");
    }
}

#[test]
fn a_query_ends_with_its_client_and_others_wait_for_their_turn() {
    let served = Served::start();
    let program = Program::start(&served, &["--max-queries=1"]);
    let kind = "Content-Type: application/sql\r\n";
    let first = program.send("POST /sql", kind, ENDLESS);
    program.wait_for_queries(1);
    let mut second = program.send("POST /sql", kind, "SELECT 7 AS seven");
    let states = program.wait_for_queries(2);
    assert_eq!((&states[0]["state"], &states[1]["state"]), (&json!("running"), &json!("waiting")));
    drop(first);
    let mut text = String::new();
    second.read_to_string(&mut text).unwrap();
    assert!(text.contains("[7]"), "{text}");
    let mut third = program.send("POST /sql", kind, ENDLESS);
    let id = program.wait_for_queries(1)[0]["id"].take();
    assert_eq!(program.ask(&format!("DELETE /queries/{id}"), "", "").status, 200);
    text.clear();
    third.read_to_string(&mut text).unwrap();
    assert!(text.contains("the query was stopped"), "{text}");
    assert_eq!(program.ask(&format!("DELETE /queries/{id}"), "", "").status, 404);
}

#[test]
fn a_slow_reader_holds_the_query_back_and_gets_every_row() {
    let served = Served::start();
    let program = Program::start(&served, &[]);
    let sql = "SELECT value, repeat('x', 1000) AS x FROM generate_series(1, 60000)";
    let mut reader = program.send("POST /sql", "Content-Type: application/sql\r\n", sql);
    let mut start = [0; 1000];
    reader.read_exact(&mut start).unwrap();
    // The result has 60 MB. Without backpressure, the query would have finished.
    assert_eq!(program.wait_for_queries(1)[0]["state"], "running");
    let mut text = String::new();
    reader.read_to_string(&mut text).unwrap();
    assert!(text.ends_with("\"count\":60000}\n"), "{}", &text[text.len() - 100..]);
}

#[test]
fn an_argument_behaves_like_the_literal_with_its_value() {
    let served = Served::start();
    served.fill("access", 1, [r#"{"a":1,"b":"x","c":{"d":2}}"#, r#"{"a":2,"b":"x' OR 1=1 --"}"#]);
    let program = Program::start(&served, &[]);
    let run = |sql: &str, args: &Value| {
        let body = json!({ "sql": sql, "args": args }).to_string();
        program.ask("POST /sql", "Content-Type: application/json\r\n", &body).json()
    };
    for (sql, argument, literal) in [
        ("SELECT a FROM access WHERE b = $1", json!("x' OR 1=1 --"), "'x'' OR 1=1 --'"),
        ("SELECT a FROM access WHERE a > $1 OR $1 IS NULL", json!(1.5), "1.5"),
        ("SELECT a FROM access WHERE a IN ($1, 2) AND $1 = $1", json!(1), "1"),
        ("SELECT a FROM access WHERE a < $1", json!(u64::MAX), "18446744073709551615"),
        ("SELECT a FROM access WHERE a <> $1", json!(null), "NULL"),
        (
            "SELECT a FROM access WHERE _time > $1",
            json!("2026-01-01T00:00:00Z"),
            "'2026-01-01T00:00:00Z'",
        ),
        (
            "SELECT a FROM access WHERE a IN (SELECT a FROM access WHERE b LIKE $1)",
            json!("x"),
            "'x'",
        ),
        ("SELECT $1, a > $1, count(*) FROM access GROUP BY a > $1 ORDER BY 2", json!(1), "1"),
        ("SELECT b, -a FROM access ORDER BY 2 LIMIT $1", json!(2), "2"),
        ("SELECT c[$1] FROM access", json!("d"), "'d'"),
        ("SELECT _time - INTERVAL $1 FROM access", json!("1 day"), "'1 day'"),
        ("SELECT CAST($1 AS TIMESTAMP) FROM generate_series(1, $1)", json!(2), "2"),
    ] {
        let expected = run(&sql.replace("$1", literal), &json!([]));
        assert!(expected["rows"].is_array(), "{sql}: {expected}");
        assert_eq!(run(sql, &json!([argument])), expected, "{sql}");
    }
    for (sql, args, expected) in [
        ("SELECT $1, $2", json!([1]), "no argument for $2"),
        ("SELECT $2", json!([1, 2]), "has no $1"),
        ("SELECT 1", json!([1]), "has no $1"),
        ("SELECT $name", json!([]), "$1, $2 and so on"),
        ("SELECT $1", json!([[1]]), "a list or an object"),
        ("CREATE VIEW v AS SELECT 1", json!([]), "is read-only"),
    ] {
        let error = run(sql, &args)["error"].take();
        assert!(error["code"] == "InvalidQuery" && error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn an_argument_keeps_the_digits_that_a_double_lacks() {
    let served = Served::start();
    let program = Program::start(&served, &[]);
    for (log, digits) in [("fraction", "-1234567890123456.7"), ("integer", "12345678901234567890")]
    {
        let records = [1, 2].map(|last| format!(r#"{{"a":{digits}{last}}}"#));
        served.fill(log, 1, records.iter().map(String::as_str));
        let body = format!(
            r#"{{"sql":"SELECT _offset FROM \"{log}\" WHERE a = $1","args":[ {digits}2 ]}}"#
        );
        let answer = program.ask("POST /sql", "Content-Type: application/json\r\n", &body);
        assert_eq!(answer.json()["rows"], json!([[1]]), "{log}");
    }
}

#[test]
fn a_result_without_chunks_does_not_end_in_order_after_a_failure() {
    let served = Served::start();
    let program = Program::start(&served, &["--max-rows", "0"]);
    let sql = "SELECT repeat('x', 100), 1 / (200000 - value) FROM generate_series(1, 200000)";
    let mut stream = program.send("POST /sql?format=csv", "Content-Type: application/sql\r\n", sql);
    let error = stream.read_to_end(&mut Vec::new()).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
}
