//! Tests that columnar copies give the same results as the log, and do not retain deleted records.

use std::fs;

use pyralog_query::output::Format;
use pyralog_shard::DataConfig;

use crate::server::Served;

/// The number of records: two chunks and a remainder.
const RECORDS: u64 = (2 << 16) + 1000;

const QUERIES: [&str; 17] = [
    "SELECT count(meta.x), max(changing), count(*) FILTER (WHERE changing <> 1) FROM a",
    "SELECT o, meta FROM a WHERE n IN (1, 2, 70000)",
    "SELECT count(*) FROM a",
    "SELECT count(*), sum(n), min(_offset), max(_time) FROM a",
    "SELECT o.k, count(*), count(o), sum(o.deep.x) FROM a GROUP BY 1 ORDER BY 1",
    "SELECT * FROM a WHERE n % 20001 = 7",
    "SELECT late, count(*) FROM a GROUP BY 1 ORDER BY 1",
    "SELECT n, value FROM a WHERE _offset BETWEEN 65530 AND 65540",
    "SELECT o, l FROM a WHERE _time = '2026-01-02T00:00:00Z'",
    "SELECT changing, count(*) FROM a GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 3",
    "SELECT n FROM a LIMIT 2 OFFSET 70000",
    "SELECT n FROM a WHERE id = 'id-70001' OR id = 'id-3'",
    "SELECT count(*) FROM a WHERE o.deep.x > 131000 AND o.k = '3'",
    "SELECT count(*) FROM a WHERE late IS NULL",
    "SELECT count(*), min(n) FROM a WHERE late = 1",
    "SELECT count(*) FROM a WHERE changing = 'x' AND NOT id = 'id-131071'",
    "SELECT count(*) FROM a WHERE o IS NOT NULL AND n <> 7 AND id LIKE 'id-7%'",
];

fn record(n: u64) -> String {
    let object = match n % 5 {
        0 => "null".to_owned(),
        1 => "\"text\"".to_owned(),
        kind => format!("{{\"k\":\"{kind}\",\"deep\":{{\"x\":{n}}}}}"),
    };
    let late = if n > 70_000 { format!(",\"late\":{}", n % 3) } else { String::new() };
    let meta = if n == 70_000 { r#"{"x":1}"# } else { "{}" };
    let changing = if n > 100_000 { "\"x\"".to_owned() } else { (n % 4).to_string() };
    format!(
        "{{\"n\":{n},\"id\":\"id-{n}\",\"o\":{object},\"l\":[{n}],\"meta\":{meta},\"changing\":{changing}{late}}}"
    )
}

#[test]
fn copies_give_the_same_results_as_the_log() {
    let folder = tempfile::tempdir().unwrap();
    let served = Served::start_with(DataConfig::Dir(folder.path().join("data")));
    let records: Vec<String> = (0..RECORDS).map(record).collect();
    served.fill("a", 1, records.iter().map(String::as_str));
    let query = |sql: &str, with_copies: bool| {
        let cache = with_copies.then(|| folder.path().to_owned());
        let (mut session, _) = served.session_in(cache);
        served.ask_in(&mut session, sql, Format::Csv).unwrap()
    };
    let agree = |queries: &[&str]| {
        for sql in queries {
            assert_eq!(query(sql, true), query(sql, false), "{sql}");
        }
    };
    assert_eq!(query("ANALYZE a", true), "count\n131072\n");
    assert_eq!(query("ANALYZE a", true), "count\n0\n", "each copy is written once");
    let plan = query("EXPLAIN ANALYZE SELECT sum(n) FROM a", true);
    assert!(plan.contains("copied)"), "{plan}");
    assert!(plan.contains("rows_copied=131.1 K") && plan.contains("records_read=1.00 K"), "{plan}");
    agree(&QUERIES);
    for (condition, skipped) in
        [("n < 9", "65.54 K"), ("id = 'id-70001'", "65.54 K"), ("late = 9", "131.1 K")]
    {
        let plan = query(&format!("EXPLAIN ANALYZE SELECT n FROM a WHERE {condition}"), true);
        assert!(plan.contains(&format!("rows_skipped={skipped}")), "{plan}");
    }

    served.truncate("a", 0, 65_600);
    agree(&QUERIES[..2]);
    query("ANALYZE a", true);
    let logs = fs::read_dir(folder.path().join("copies")).unwrap().flatten();
    let log = logs.map(|entry| entry.path()).find(|path| path.is_dir()).unwrap();
    let left: Vec<_> = fs::read_dir(&log).unwrap().map(|file| file.unwrap().file_name()).collect();
    assert_eq!(left, ["0-1.parquet"]);

    // A corrupt copy is treated as missing.
    fs::write(log.join("0-1.parquet"), "PAR1").unwrap();
    agree(&QUERIES[..1]);
}

#[test]
fn an_encrypted_log_is_never_cached() {
    let folder = tempfile::tempdir().unwrap();
    let served = Served::start_encrypting(folder.path(), "a");
    let cache = folder.path().join("cache");
    let (mut session, _) = served.session_in(Some(cache.clone()));
    let mut query = |sql: &str| served.ask_in(&mut session, sql, Format::Csv);
    // The rows span many frames of the encrypted temporary file, and only one of them has the field `rare`.
    let rows = "SELECT value AS n, CASE value WHEN 33333 THEN 1 END AS rare FROM range(70000)";
    assert_eq!(query(&format!("INSERT INTO a {rows}")).unwrap(), "count\n70000\n");
    assert_eq!(query("SELECT n FROM a WHERE rare = 1").unwrap(), "n\n33333\n");
    for sql in ["ANALYZE a", "CREATE MATERIALIZED VIEW v AS SELECT sum(n) FROM a"] {
        assert!(query(sql).unwrap_err().advice().unwrap().contains("encrypted"), "{sql}");
    }
    assert_eq!(fs::read_dir(cache).map_or(0, Iterator::count), 0);
}
