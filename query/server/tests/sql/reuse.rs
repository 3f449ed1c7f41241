//! Tests that a repeated query, which reuses its partial aggregates, has the result of a first run.

use std::ops::Range;

use serde_json::Value;

use crate::databases::Shop;
use crate::http::Program;

const QUERIES: [&str; 7] = [
    "SELECT count(*), sum(n), max(k) FROM a",
    "SELECT k, count(*), avg(n) FROM a WHERE n % 3 = 0 GROUP BY 1 ORDER BY 1",
    "SELECT k, count(*), avg(n) FROM a WHERE n % 3 = 1 GROUP BY 1 ORDER BY 1",
    "SELECT k, count(DISTINCT n % 7), stddev(n) FROM a GROUP BY ROLLUP (k) ORDER BY 1",
    "SELECT count(*) FROM a WHERE n > (SELECT max(n) - 10 FROM a)",
    "SELECT count(*) FROM (SELECT n FROM a GROUP BY 1) AS many",
    "SELECT count(*) FROM a WHERE _offset < 34000",
];

fn append(shop: &Shop, numbers: Range<u32>) {
    let records: Vec<_> =
        numbers.map(|n| format!(r#"{{"n":{n},"k":"k{}"}}"#, n / 20_000)).collect();
    shop.served.fill("a", 2, records.iter().map(String::as_str));
}

fn rows(program: &Program, sql: &str) -> Value {
    program.sql(sql).json()["rows"].take()
}

#[test]
fn a_repeated_query_follows_appends_truncation_and_a_new_log() {
    let shop = Shop::new("");
    append(&shop, 0..70_000);
    let program = shop.serve();
    let compare = || {
        let fresh = shop.serve();
        for sql in QUERIES {
            let first_run = rows(&fresh, sql);
            assert!(first_run.is_array(), "{sql}");
            assert_eq!(rows(&program, sql), first_run, "{sql}");
        }
    };
    compare();
    append(&shop, 70_000..81_000);
    compare();
    shop.served.truncate("a", 1, 100);
    compare();
    shop.served.delete("a");
    append(&shop, 5..81_005);
    compare();
}

#[test]
fn a_volatile_condition_is_evaluated_again() {
    let shop = Shop::new("");
    append(&shop, 0..70_000);
    let (program, sql) = (shop.serve(), "SELECT sum(n::numeric * n) FROM a WHERE random() < 0.5");
    assert_ne!(rows(&program, sql), rows(&program, sql));
}
