//! Tests that columnar copies give the same results as the log, and do not retain deleted records.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pyralog_client::{Durability, LogChanges, LogConfig, ProducerConfig, Record};
use pyralog_query::output::Format;
use pyralog_shard::{DataConfig, ServerConfig};

use crate::http::Program;
use crate::server::Served;

/// The number of records: two chunks and a remainder.
const RECORDS: u64 = (2 << 16) + 1000;

const QUERIES: [&str; 18] = [
    "SELECT count(meta.x), max(changing), count(*) FILTER (WHERE changing <> 1) FROM a",
    "SELECT o, meta FROM a WHERE n IN (1, 2, 70000)",
    "SELECT count(*) FROM a",
    "SELECT count(*), sum(n), min(_offset), max(_time) FROM a",
    "SELECT o.k, count(*), count(o), sum(o.deep.x::BIGINT) FROM a GROUP BY 1 ORDER BY 1",
    "SELECT * FROM a WHERE n % 20001 = 7",
    "SELECT late, count(*) FROM a GROUP BY 1 ORDER BY 1",
    "SELECT n, value FROM a WHERE _offset BETWEEN 65530 AND 65540",
    "SELECT o, l FROM a WHERE _time = '2026-01-02T00:00:00Z'",
    "SELECT changing, count(*) FROM a GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 3",
    "SELECT n FROM a LIMIT 2 OFFSET 70000",
    "SELECT n FROM a WHERE id = 'id-70001' OR id = 'id-3'",
    "SELECT count(*) FROM a WHERE o.deep.x > 131000 AND o.k = '3'",
    "SELECT count(*) FROM a WHERE late IS NULL",
    "SELECT n FROM a WHERE ratio > 2",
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
    let ratio = if n == 77 { "NaN" } else { "1.5" };
    format!(
        "{{\"n\":{n},\"ratio\":{ratio},\"id\":\"id-{n}\",\"o\":{object},\"l\":[{n}],\"meta\":{meta},\"changing\":{changing}{late}}}"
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
    let [left] = &derived_files(&folder.path().join("copies"))[..] else { panic!() };
    assert!(left.to_str().unwrap().contains("/0-65536-131072-"), "{left:?}");

    // A corrupt copy is treated as missing.
    fs::write(left, "PAR1").unwrap();
    agree(&QUERIES[..1]);
}

#[test]
fn small_copies_and_cached_columns_give_the_results_of_the_log() {
    let folder = tempfile::tempdir().unwrap();
    let served = Served::start_with(DataConfig::Dir(folder.path().join("data")));
    let records: Vec<String> = (0..13_000).map(|n| record(11 * n)).collect();
    served.fill("a", 1, records.iter().map(String::as_str));
    let program = Program::start_with(&served, &[], &[("XDG_CACHE_HOME", folder.path().into())]);
    let query = |sql: &str| {
        let request = serde_json::json!({ "sql": sql, "format": "csv" }).to_string();
        program.ask("POST /sql", "Content-Type: application/json\r\n", &request).body
    };
    let (mut session, _) = served.session_in(Some(folder.path().join("pyralog")));
    served.ask_in(&mut session, "ANALYZE a", Format::Csv).unwrap();
    assert!(query("EXPLAIN ANALYZE SELECT sum(n) FROM a").contains("rows_copied=12.29 K"));
    // A later query finds some of its columns in the cache, and a repeated one all.
    for sql in QUERIES[2..].iter().filter(|it| !it.contains("OFFSET")) {
        let expected = served.ask(sql, Format::Csv).unwrap();
        assert_eq!([query(sql), query(sql)], [&*expected; 2], "{sql}");
    }
    served.truncate("a", 0, 5000);
    assert_eq!(query("SELECT count(*), min(n) AS n FROM a"), "count,n\n8000,55000\n");
}

/// Lists the files below a directory, except for locks and checksums.
pub(crate) fn derived_files(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| derived_files(&entry.unwrap().path())).collect(),
        Err(_) if path.extension().is_some_and(|it| it == "crc") => Vec::new(),
        Err(_) if path.is_file() && !path.ends_with("lock") => vec![path.to_owned()],
        Err(_) => Vec::new(),
    }
}

#[test]
fn the_derived_files_of_an_encrypted_log_are_encrypted_and_end_with_their_key() {
    let folder = tempfile::tempdir().unwrap();
    let served = Served::start_encrypting(folder.path(), "a");
    let cache = folder.path().join("cache");
    let (mut session, _) = served.session_in(Some(cache.clone()));
    let mut query = |sql: &str| served.ask_in(&mut session, sql, Format::Csv).unwrap();
    // The rows span many frames of the encrypted temporary file, and only one of them has the field `secret`.
    let rows = "SELECT 0 AS _partition, value AS n, CASE value WHEN 33333 THEN 'secret' END AS secret FROM range(70000)";
    assert_eq!(query(&format!("INSERT INTO a {rows}")), "count\n70000\n");
    assert_eq!(query("ANALYZE a"), "count\n65536\n");
    assert_eq!(query("SELECT n FROM a WHERE secret = 'secret'"), "n\n33333\n");
    assert!(query("EXPLAIN ANALYZE SELECT sum(n) FROM a").contains("rows_copied=69.63 K"));
    query("CREATE MATERIALIZED VIEW v AS SELECT max(secret) AS m, count(*) AS n FROM a");
    assert_eq!(query("SELECT * FROM v"), "m,n\nsecret,70000\n");
    assert!(query("EXPLAIN SELECT * FROM v").contains("States: records=69632"));
    let files = derived_files(&cache);
    assert_eq!(files.len(), 4, "{files:?}");
    for file in files {
        let bytes = fs::read(&file).unwrap();
        assert!(!bytes.windows(6).any(|it| it == b"secret" || it == b"ARROW1"), "{file:?}");
    }
    drop(session);
    assert_eq!(derived_files(&cache), Vec::<PathBuf>::new());
}

/// Appends one record for each key to the log `a`, and compacts the log up to at least the offset `clean`.
pub(crate) fn append_and_compact(served: &Served, keys: impl Iterator<Item = u64>, clean: u64) {
    let mut producer = served.client.producer("a", ProducerConfig::default()).unwrap();
    for n in keys {
        let (key, value) = (n.to_string(), format!("{{\"n\":{n},\"pad\":\"{n:040}\"}}"));
        let record = Record { key: Some(key.as_bytes()), ..Record::new(value.as_bytes()) };
        producer.send_detached(record).unwrap();
    }
    producer.close().unwrap();
    let set = |is_on| {
        let changes = LogChanges { compaction: Some(is_on), ..LogChanges::default() };
        served.client.alter_log("a", changes).unwrap();
    };
    set(true);
    let progress = || served.client.describe_log("a").unwrap().partitions[0].compaction.clean;
    assert!((0..5_000_000).any(|_| progress().get() >= clean), "the log was not compacted");
    set(false);
}

#[test]
fn derived_files_never_return_what_compaction_has_removed() {
    let folder = tempfile::tempdir().unwrap();
    let data = DataConfig::Dir(folder.path().join("data"));
    let mut config = ServerConfig { data, ..ServerConfig::default() };
    config.housekeeping.interval = Duration::from_millis(10);
    config.housekeeping.compaction_dirty_percent = 0;
    let served = Served::start_as(config);
    let log = LogConfig { partitions: 1, segment_bytes: 1 << 20, ..LogConfig::default() };
    served.client.create_or_open_log("a", log).unwrap();
    let query = |sql: &str| {
        let (mut session, _) = served.session_in(Some(folder.path().to_owned()));
        served.ask_in(&mut session, sql, Format::Csv).unwrap()
    };
    let totals = "SELECT count(*) AS c, sum(n) AS s FROM a";
    let agree = || {
        let expected = served.ask(totals, Format::Csv).unwrap();
        assert_eq!([query(totals), query("SELECT * FROM v")], [&*expected; 2]);
        expected
    };
    append_and_compact(&served, 0..135_000, 1);
    assert_eq!(query("ANALYZE a"), "count\n131072\n");
    query(&format!("CREATE MATERIALIZED VIEW v AS {totals}"));
    assert!(agree().contains("\n135000,"));

    // This supersedes half of the first chunk, and then closes the segments that hold the new versions.
    append_and_compact(&served, (0..20_000).map(|n| 2 * n).chain(200_000..245_000), 160_000);
    assert!(
        query("EXPLAIN SELECT n FROM a").contains("(65536 copied)"),
        "the second chunk is unchanged"
    );
    assert!(!agree().contains("\n200000,"));
    query("ANALYZE a");
    assert_eq!(derived_files(&folder.path().join("copies")).len(), 3);
    agree();
}

#[test]
fn a_range_of_times_and_the_newest_records_read_little() {
    let folder = tempfile::tempdir().unwrap();
    let served = Served::start_with(DataConfig::Dir(folder.path().join("data")));
    let records = (0..RECORDS).map(|n| {
        let [day, hour, minute] = [n / 14_400 + 1, n / 600 % 24, n / 10 % 60];
        let time = format!("2026-03-{day:02}T{hour:02}:{minute:02}");
        format!(r#"{{"n":{n},"at":"{time}+02:00","o":{{"local":"{time}"}}}}"#)
    });
    served.fill("a", 1, records.collect::<Vec<_>>().iter().map(String::as_str));
    let (mut session, _) = served.session_in(Some(folder.path().to_owned()));
    let mut query = |sql: &str| served.ask_in(&mut session, sql, Format::Csv).unwrap();
    for has_copies in [false, true] {
        for (rest, expected) in [
            ("ORDER BY _time DESC LIMIT 2", "132071\n132070"),
            ("WHERE n % 500 = 0 ORDER BY _offset DESC, n LIMIT 2 OFFSET 1", "131500\n131000"),
            ("WHERE n IN (7, 70000) ORDER BY _time DESC LIMIT 3", "70000\n7"),
        ] {
            assert_eq!(query(&format!("SELECT n FROM a {rest}")), format!("n\n{expected}\n"));
        }
        let plan = query("EXPLAIN ANALYZE SELECT value FROM a ORDER BY _time DESC LIMIT 100");
        let read = plan.split("records_read=").nth(1).unwrap();
        assert!(read.find('.') == Some(1), "under 10 K with copies {has_copies}: {plan}");
        query("ANALYZE a");
    }
    // The second copy starts at 2026-03-05T13:13.
    for (zone, condition, count, skipped) in [
        ("UTC", "at < '2026-03-05T11:12:59Z'", 65_530, "65.54 K"),
        ("UTC", "at <= '2026-03-05T11:13Z'", 65_540, "0"),
        ("UTC", "o.local BETWEEN '2026-03-05T13:14' AND '2026-03-05T13:15'", 20, "65.54 K"),
        ("Asia/Tokyo", "o.local < '2026-03-05T04:15Z'", 65_550, "0"),
        ("Asia/Tokyo", "o.local < '2026-03-02'", 14_400, "65.54 K"),
    ] {
        query(&format!("SET TIME ZONE '{zone}'"));
        let sql = format!("SELECT count(*) FROM a WHERE {condition}");
        assert_eq!(query(&sql), format!("count\n{count}\n"), "{sql}");
        let plan = query(&format!("EXPLAIN ANALYZE {sql}"));
        assert!(plan.contains(&format!("rows_skipped={skipped}")), "{plan}");
    }
}

#[test]
fn an_insert_uses_the_time_field_of_its_log() {
    let served = Served::start();
    served.fill("a", 1, []);
    served.declare_time_field("a", "o.at");
    let insert = |rows: &str| {
        served.ask(&format!("INSERT INTO a (_time, value) VALUES {rows}"), Format::Csv)
    };
    let rows =
        r#"(NULL, '{"o": {"at": "2020-01-01T09:00+09:00"}}'), (timestamptz '2021-01-01Z', 'text')"#;
    for (invalid, problem) in [("text", "not a JSON document"), (r#"{"o": {"at": 5}}"#, "1973")] {
        let failure = insert(&format!("{rows}, (NULL, '{invalid}')")).unwrap_err();
        assert!(failure.message().contains(problem), "{}", failure.message());
    }
    insert(rows).unwrap();
    let dates = served.ask("SELECT _time::date AS day FROM a ORDER BY _offset", Format::Csv);
    assert_eq!(dates.unwrap(), "day\n2020-01-01\n2021-01-01\n");
}

#[test]
fn the_latest_times_of_a_field_are_found_in_any_copy() {
    let folder = tempfile::tempdir().unwrap();
    let served = Served::start_with(DataConfig::Dir(folder.path().join("data")));
    served.fill("a", 1, []);
    let query = |sql: &str| {
        served
            .ask_in(&mut served.session_in(Some(folder.path().into())).0, sql, Format::Csv)
            .unwrap()
    };
    // The small copies of 4,096 records have the outliers.
    let time = "timestamptz '2026-03-01Z' + CASE n WHEN 66000 THEN 999999 ELSE n END * interval '1 second'";
    query(&format!(
        "INSERT INTO a SELECT n, CASE WHEN n <> 70000 THEN {time} END AS at FROM generate_series(0, 89999) s (n); ANALYZE a"
    ));
    assert_eq!(query("SELECT n FROM a ORDER BY at DESC LIMIT 3"), "n\n70000\n66000\n89999\n");
    assert_eq!(
        query("SELECT n FROM a WHERE n % 2 = 1 ORDER BY at DESC NULLS LAST LIMIT 2"),
        "n\n89999\n89997\n"
    );
    assert_eq!(query("SELECT n FROM a ORDER BY n % 50000 DESC, n LIMIT 2"), "n\n49999\n49998\n");
    let plan = query("EXPLAIN ANALYZE SELECT n FROM a ORDER BY at DESC LIMIT 3");
    assert!(!plan.contains("rows_skipped=0"), "{plan}");
}

#[test]
fn extremes_are_read_only_from_the_copies_that_have_them() {
    let folder = tempfile::tempdir().unwrap();
    let served = Served::start_with(DataConfig::Dir(folder.path().join("data")));
    let records = (0..6 * 4096 + 9).map(|n| {
        let (m, zone) = ((n + 9000) % 20_000, if n == 5000 { "-12:00" } else { "Z" });
        let gap = if n == 13_000 { "null".to_owned() } else { n.to_string() };
        format!(
            r#"{{"m":{m},"gap":{gap},"at":"2026-03-01T{:02}:{:02}{zone}"}}"#,
            n / 3600,
            n / 60 % 60
        )
    });
    served.fill("a", 1, records.collect::<Vec<_>>().iter().map(String::as_str));
    let (mut session, _) = served.session_in(Some(folder.path().to_owned()));
    let mut query = |sql: &str| served.ask_in(&mut session, sql, Format::Csv).unwrap();
    query("ANALYZE a");
    for (rest, copied) in [
        ("min(m), max(m) FROM a", "4.10 K"),
        ("min(at), max(at) FROM a", "8.19 K"),
        ("max(gap), min(_time) FROM a", "8.19 K"),
        ("max(m), count(*) FROM a", "24.58 K"),
        ("max(m) FILTER (WHERE gap < 9) FROM a", "24.58 K"),
        ("max(m) FROM a WHERE gap % 9000 < 9", "24.58 K"),
    ] {
        let sql = format!("SELECT {rest}");
        assert_eq!(query(&sql), served.ask(&sql, Format::Csv).unwrap(), "{sql}");
        let plan = query(&format!("EXPLAIN ANALYZE {sql}"));
        assert!(plan.contains(&format!("rows_copied={copied}")), "{plan}");
    }
}

#[test]
fn a_written_log_gets_copies_and_indexes_of_its_synced_records() {
    let folder = tempfile::tempdir().unwrap();
    let served = Served::start_with(DataConfig::Dir(folder.path().join("data")));
    let config = LogConfig { durability: Durability::Written, ..LogConfig::default() };
    served.client.create_or_open_log("a", config).unwrap();
    let config =
        ProducerConfig { durability: Some(Durability::Synced), ..ProducerConfig::default() };
    let mut producer = served.client.producer("a", config).unwrap();
    for n in 0..4100 {
        producer.send_detached(Record::new(record(n).as_bytes())).unwrap();
    }
    producer.close().unwrap();
    let (mut session, _) = served.session_in(Some(folder.path().to_owned()));
    let mut query = |sql: &str| served.ask_in(&mut session, sql, Format::Csv).unwrap();
    query("ANALYZE a");
    assert!(query("EXPLAIN SELECT sum(n) FROM a").contains("(4096 copied)"));
    assert_eq!(query("SELECT sum(n) FROM a"), "sum\n8402950\n");
}
