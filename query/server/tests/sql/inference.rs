//! Tests of schema inference, of snapshots, and of the limits that hold for every query.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use pyralog_client::{Record, TransactionConfig};
use pyralog_engine::limits::{LARGE_LOG_RECORDS, OPERATORS_MAX, SAMPLE_RECORDS, STACK_BYTES};
use pyralog_query::output::{Format, Printer};
use pyralog_query::{Bridge, parse};
use pyralog_shard::DataConfig;

use crate::server::Served;

/// Runs `sql` in a new session. Returns the result, and the number of records from which types were inferred.
fn run(served: &Served, sql: &str) -> (String, u64) {
    let inferred = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&inferred);
    let mut session = served.session().0.with_progress(Arc::new(move |_, done, total| {
        counter.fetch_add(if done == total { total } else { 0 }, Ordering::Relaxed);
    }));
    let result = served.ask_in(&mut session, sql, Format::Csv).unwrap();
    (result, inferred.load(Ordering::Relaxed))
}

#[test]
fn types_are_inferred_once_from_all_records_and_only_widen() {
    let folder = tempfile::tempdir().unwrap();
    let served = Served::start_with(DataConfig::Dir(folder.path().to_owned()));
    let record = |n| if n == 5000 { r#"{"n":0.5,"meta":{"x":1}}"# } else { r#"{"n":1,"meta":{}}"# };
    served.fill("a", 1, (0..10_000).map(record));
    assert_eq!(run(&served, "SELECT max(n) FROM a WHERE _offset > 9000").1, 10_000);
    assert_eq!(run(&served, "SELECT count(meta.x) AS x FROM a"), ("x\n1\n".into(), 0));
    served.fill("a", 1, [r#"{"n":2}"#]);
    served.truncate("a", 0, 10_000);
    assert_eq!(run(&served, "SELECT n FROM a"), ("n\n2.0\n".into(), 1));
    served.delete("a");
    served.fill("a", 1, [r#"{"n":2}"#]);
    assert_eq!(run(&served, "SELECT count(*) FROM a"), ("count\n1\n".into(), 0));
    assert_eq!(run(&served, "SELECT n FROM a"), ("n\n2\n".into(), 1));
}

#[test]
fn a_query_of_a_range_of_a_large_log_infers_only_that_range() {
    let served = Served::start();
    let end = LARGE_LOG_RECORDS + 1;
    let record = |n| if n == 100 { r#"{"n":1.5}"# } else { "" };
    served.fill("a", 1, (0..end).map(record));
    let sql = "SELECT sum(n) AS n FROM a WHERE _offset BETWEEN 99 AND 50 + 50 AND n > 0";
    assert_eq!(run(&served, sql), ("n\n1.5\n".into(), 2 + SAMPLE_RECORDS));
    let first = run(&served, "SELECT n FROM a LIMIT 1 OFFSET 100");
    assert!(first.0 == "n\n1.5\n" && first.1 <= SAMPLE_RECORDS, "{first:?}");
}

#[test]
fn a_snapshot_has_all_or_nothing_of_a_transaction() {
    let folder = tempfile::tempdir().unwrap();
    let served = Served::start_with(DataConfig::Dir(folder.path().to_owned()));
    served.fill("a", 2, []);
    served.fill("b", 1, []);
    let config = TransactionConfig::default();
    let mut producer = served.client.transactional_producer("t", config).unwrap();
    std::thread::scope(|scope| {
        let writer = scope.spawn(move || {
            for _ in 0..200 {
                producer.begin().unwrap();
                for log in ["a", "b"] {
                    producer.send(log, Record::new(b"{}")).unwrap();
                }
                producer.commit().unwrap();
            }
        });
        let sql = "SELECT (SELECT count(*) FROM a) - (SELECT count(*) FROM b) AS d";
        let mut is_last = false;
        while !is_last {
            is_last = writer.is_finished();
            assert_eq!(served.ask(sql, Format::Csv).unwrap(), "d\n0\n");
        }
    });
}

#[test]
fn a_time_limit_ends_any_join_and_frees_its_threads() {
    let (served, bridge) = (Served::start(), Bridge::start(1).unwrap());
    let run = |limit, sql: &str| {
        let mut printer = Printer::new(Vec::new(), Format::Csv, None, None);
        bridge.run(limit, served.session().0.run(&parse(sql).unwrap()[0], &mut printer))
    };
    for condition in
        ["true", "x.value + y.value = -7", "x.value % 2 = y.value % 2 AND x.value + y.value < 0"]
    {
        let sql = format!(
            "SELECT max(x.value - y.value) FROM range(1000000) x JOIN range(1000000) y ON {condition}"
        );
        let failure = run(Some(Duration::from_secs(1)), &sql).unwrap_err();
        assert!(failure.message().contains("after 1s"), "{failure:?}");
        run(None, "SELECT sum(value) FROM range(10)").unwrap();
    }
}

#[test]
fn the_longest_chain_of_operators_fits_on_the_stack() {
    let test = || {
        let served = Served::start();
        let chain = |operators| format!("SELECT 0{} AS n", " | 1".repeat(operators));
        assert_eq!(served.ask(&chain(OPERATORS_MAX / 8), Format::Csv).unwrap(), "n\n1\n");
        let longest = parse(&chain(OPERATORS_MAX - 2)).unwrap();
        assert_eq!(longest.clone(), longest);
        assert!(parse(&chain(OPERATORS_MAX)).unwrap_err().message().contains("operators"));
    };
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(test).unwrap().join().unwrap();
}
