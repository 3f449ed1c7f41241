//! Queries that pass on about a gigabyte of wide rows, under a memory limit of 64 MiB.

use serde_json::{Value, json};

use crate::http::Program;
use crate::server::Served;

/// The growth of the resident memory that fails a test. It allows for the pool, the computed values and the program's code.
const GROWTH_MIB_MAX: u64 = 500;

/// A table with one row, whose text `s` and list `l` each have 200,000 bytes.
const WIDE: &str = "(SELECT value AS k, repeat('a', 200000 + value) AS s, range(25000 + value) AS l FROM range(1)) w";

/// A table with 6,000 narrow rows and one key.
const MANY: &str = "(SELECT value AS id, value / 10000 AS k FROM range(6000)) m";

struct Server {
    program: Program,
    logs: Served,
}

impl Server {
    fn start() -> Self {
        let logs = Served::start();
        Self { program: Program::start(&logs, &["--max-memory=64MiB", "--threads=2"]), logs }
    }

    fn peak_mib(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.program.child.id()));
        let status = status.unwrap();
        let mut words = status.split_whitespace().skip_while(|it| *it != "VmHWM:");
        words.nth(1).unwrap().parse::<u64>().unwrap() >> 10
    }

    /// Returns the response to a query, and asserts that the query has needed little memory.
    fn response(&self, sql: &str) -> Value {
        let before = self.peak_mib();
        let response = self.program.sql(sql).json();
        let growth = self.peak_mib().saturating_sub(before);
        assert!(growth < GROWTH_MIB_MAX, "{sql}: {growth} MiB");
        response
    }

    /// Asserts the number of rows of a query, and that each has the wide text `s`.
    fn assert_wide_rows(&self, query: &str, rows: u64) {
        let response =
            self.response(&format!("SELECT count(*), min(octet_length(s)) FROM ({query})"));
        assert_eq!(response["rows"], json!([[rows, 200_000]]), "{query}: {response}");
    }
}

#[test]
fn a_join_repeats_a_wide_row_of_either_side() {
    let server = Server::start();
    for (left, right) in [(WIDE, MANY), (MANY, WIDE)] {
        for join in
            ["JOIN @ ON w.k = m.k", "FULL JOIN @ ON w.k = m.k", "JOIN @ ON w.k <= m.k", ", @"]
        {
            server.assert_wide_rows(
                &format!("SELECT s FROM {left} {}", join.replace('@', right)),
                6000,
            );
        }
    }
    let filtered = format!("SELECT s FROM {WIDE} JOIN {MANY} ON w.k = m.k AND l[id + 1] < 10");
    server.assert_wide_rows(&filtered, 10);
}

#[test]
fn the_limit_of_a_join_covers_its_narrow_and_wide_rows() {
    let probe = "(SELECT value % 2 AS k, repeat('a', value / 8192 * 5000) AS s FROM range(9000)) p";
    let sql = format!(
        "SELECT count(s), max(length(s)) FROM (SELECT s FROM range(2) b JOIN {probe} ON b.value = p.k LIMIT 8200)"
    );
    let output = crate::program::run(&[&sql, "--max-memory=64MiB", "--threads=1", "--format=csv"]);
    assert_eq!(crate::program::text(output).lines().last(), Some("8200,5000"));
}

#[test]
fn unnest_repeats_a_wide_row() {
    Server::start().assert_wide_rows(&format!("SELECT s, unnest(l[1:6000]) FROM {WIDE}"), 6000);
}

#[test]
fn filters_repartitions_and_sorts_keep_wide_rows_in_small_batches() {
    let server = Server::start();
    let rows = |count| format!("(SELECT s, unnest(l[1:{count}]) AS id FROM {WIDE})");
    server.assert_wide_rows(&format!("SELECT s FROM {} WHERE id % 6 > 0", rows(6000)), 5000);
    server.assert_wide_rows(&format!("SELECT s FROM {} ORDER BY -id OFFSET 990", rows(1000)), 10);
    let counted = format!("SELECT s, count(*) OVER (PARTITION BY id / 4) AS n FROM {}", rows(1500));
    server.assert_wide_rows(&format!("SELECT s FROM ({counted}) WHERE n = 4"), 1500);
}

#[test]
fn a_window_repeats_a_wide_value_or_fails_at_the_limit() {
    let server = Server::start();
    let rows =
        "(SELECT value AS id, repeat('z', 200000 * (1 - least(value, 1))) AS t FROM range(6000))";
    for call in ["first_value(t) OVER (ORDER BY id)", "max(t) OVER (ORDER BY id)"] {
        server.assert_wide_rows(&format!("SELECT {call} AS s FROM {rows}"), 6000);
    }
    for call in [
        "first_value(t) OVER ()",
        "max(t) OVER ()",
        "max(t) OVER (ORDER BY id / 10000)",
        "array_agg(t) FILTER (WHERE id = 0) OVER ()",
        "string_agg(t, ',') OVER ()",
    ] {
        let response =
            server.response(&format!("SELECT count(s) FROM (SELECT {call} AS s FROM {rows})"));
        assert!(response.to_string().contains("of a window are too large"), "{call}: {response}");
    }
}

#[test]
fn a_window_counts_the_rows_of_a_long_frame() {
    let server = Server::start();
    let rows = format!("(SELECT s, unnest(l[1:6000]) AS id FROM {WIDE})");
    for call in ["lag(id, @) OVER ()", "lead(id, @) OVER ()", "count(id) OVER (ROWS @ PRECEDING)"] {
        let query = |distance| {
            let call = call.replace('@', distance);
            format!("SELECT s FROM (SELECT s, {call} AS n FROM {rows}) WHERE n IS DISTINCT FROM -1")
        };
        server.assert_wide_rows(&query("3"), 6000);
        let response = server.response(&format!("SELECT count(s) FROM ({})", query("5000")));
        assert!(response.to_string().contains("of a window are too large"), "{call}: {response}");
    }
}

#[test]
fn a_sort_merges_many_runs_of_narrow_and_wide_records() {
    let server = Server::start();
    let records: Vec<_> = (0..3000)
        .map(|n| {
            json!({ "n": n * 7919 % 3000, "s": "a".repeat(if n % 30 == 0 { 500_000 } else { 20 }) })
                .to_string()
        })
        .collect();
    server.logs.fill("docs", 2, records.iter().map(String::as_str));
    let numbered = "SELECT n * 10 + copy AS key, s, row_number() OVER (ORDER BY n, copy) AS number FROM docs, range(10) r(copy)";
    let sql =
        format!("SELECT count(*), sum(octet_length(s)) FROM ({numbered}) WHERE number = key + 1");
    let response = server.response(&sql);
    assert_eq!(response["rows"], json!([[30_000, 500_580_000]]), "{response}");
}
