//! Archives, partitioned tables, and tables with one row per key.

use serde_json::json;

use super::{Lake, data_files};

fn insert(lake: &Lake, rows: &str) {
    lake.shop.served.fill("a", 1, []);
    lake.run(&format!("INSERT INTO a (_key, value) VALUES {rows}"));
}

#[test]
fn an_archive_keeps_its_rows_through_truncation_and_changes_of_type() {
    let lake = Lake::new();
    lake.shop.served.fill("a", 1, [r#"{"n": 1, "o": {"x": 1}, "l": [1]}"#, r#"{"n": 2}"#]);
    lake.create("a", "");
    lake.shop.served.truncate("a", 0, 2);
    lake.shop.served.fill("a", 1, [r#"{"n": 2.5, "new": true}"#]);
    let all = "SELECT _offset, n, o.x, new FROM iceberg.t ORDER BY 1";
    let expected = "_offset,n,x,new\n0,1.0,1,\n1,2.0,,\n2,2.5,,true\n";
    assert_eq!(lake.run(all), expected);
    lake.refresh();
    assert_eq!(lake.run(all), expected);
    assert_eq!(lake.run("SELECT count(*) FROM iceberg.t"), "count\n3\n");
    lake.shop.served.fill("a", 1, [r#"{"n": "x", "o": [2], "l": [{"k": 3}]}"#]);
    lake.refresh();
    let converted = json!([
        {"n": "1.0", "o": [{"x": 1}], "l": [{"_other": 1}]},
        {"n": "2.0"},
        {"n": "2.5", "new": true},
        {"n": "x", "o": [{"_other": 2}], "l": [{"k": 3}]},
    ]);
    assert_eq!(lake.fields(), converted);
    lake.fails("SELECT * FROM iceberg.other", "iceberg.other");
}

#[test]
fn an_archive_compares_mixed_values_and_times_like_its_log() {
    let lake = Lake::new();
    let exported = [
        r#"{"n": 10, "o": {"l": [9]}, "at": "2026-01-01T09:00:00+09:00"}"#,
        r#"{"n": "[a] [b]", "o": {"l": ["{x}"]}, "at": "2026-01-01T01:00:00Z"}"#,
    ];
    lake.shop.served.fill("a", 1, exported);
    lake.create("a", "");
    lake.shop.served.fill("a", 1, [r#"{"n": 9, "at": "2026-01-01T02:00:00Z"}"#]);
    let queries = [
        "SELECT n, to_jsonb(n) AS j, to_jsonb(o) AS o FROM {} ORDER BY n",
        "SELECT _offset FROM {} WHERE at < '2026-01-01T01:30Z' OR n = 9 ORDER BY at",
    ];
    let on = |table| queries.map(|it| lake.run(&it.replace("{}", table)));
    let expected = on("a");
    assert_eq!(expected[1], "_offset\n0\n1\n2\n");
    lake.shop.served.truncate("a", 0, 2);
    assert_eq!(on("iceberg.t"), expected);
}

#[test]
fn each_file_of_a_partitioned_table_has_one_period() {
    let lake = Lake::new();
    lake.shop.served.fill("a", 1, []);
    lake.run(&lake.create_statement("a PARTITION BY (day(_time))", ""));
    for round in 0..10 {
        let time = "timestamptz '1969-12-31 23:00:00Z' + n % 3 * interval '1 day'";
        lake.run(&format!("INSERT INTO a SELECT {time} AS _time, {round} * 6 + n AS n FROM generate_series(0, 5) s (n)"));
        lake.refresh();
    }
    assert_eq!(lake.numbers(), (0..60).collect::<Vec<_>>());
    let files = data_files(&lake.snapshot());
    assert!(files.len() < 24, "small files are merged");
    for file in files {
        let day = |bound: &Vec<u8>| {
            i64::from_le_bytes(bound[..].try_into().unwrap()).div_euclid(86_400_000_000)
        };
        assert_eq!(
            [day(&file.metrics.lower[&3]), day(&file.metrics.upper[&3])],
            [i64::from(file.period.unwrap()); 2]
        );
    }
    lake.run("DROP ICEBERG TABLE t");
    lake.fails(&lake.create_statement("a", ""), "another PARTITION BY");
    lake.fails(&lake.create_statement("a PARTITION BY day(n)", ""), "day(_time)");
}

#[test]
fn a_record_replaces_the_row_with_its_key() {
    let lake = Lake::new();
    insert(
        &lake,
        r#"('a', '{"n": 1}'), ('b', '{"n": 2}'), ('a', '{"n": 3}'), (NULL, '{"n": 4}'), ('c', '{"n": 5}')"#,
    );
    lake.create("a", "WITH (mode = 'upsert')");
    assert_eq!(lake.numbers(), [2, 3, 4, 5]);
    insert(&lake, r#"('b', NULL), ('c', NULL), ('c', '{"n": 6}'), ('d', '{"n": 7}'), ('d', NULL)"#);
    lake.refresh();
    assert_eq!(lake.numbers(), [3, 4, 6]);
    lake.shop.served.truncate("a", 0, 10);
    insert(&lake, r#"('e', '{"n": 0.5}')"#);
    lake.refresh();
    assert_eq!(
        lake.run("SELECT _key, n FROM iceberg.t ORDER BY 2"),
        "_key,n\ne,0.5\na,3.0\n,4.0\nc,6.0\n"
    );
}

#[test]
fn change_events_become_the_rows_of_their_table() {
    for [open, close] in [["", ""], [r#"{"schema": {"type": "struct"}, "payload": "#, "}"]] {
        let lake = Lake::new();
        let event = |key, op, after| {
            format!(
                r#"('{key}', '{open}{{"op": "{op}", "before": null, "after": {after}}}{close}')"#
            )
        };
        insert(
            &lake,
            &[
                event(1, "r", r#"{"id": 1, "value": "a"}"#),
                event(2, "c", r#"{"id": 2, "value": "b"}"#),
            ]
            .join(","),
        );
        lake.create("a", "WITH (mode = 'debezium')");
        insert(
            &lake,
            &[event(1, "u", r#"{"id": 1, "value": "c"}"#), event(2, "d", "null")].join(","),
        );
        lake.refresh();
        assert_eq!(lake.fields(), json!([{"id": 1, "value": "c"}]));
        insert(&lake, r#"('3', '{"id": 3}')"#);
        lake.fails("REFRESH ICEBERG TABLE t", "offset 4 of partition 0 is not a change event");
    }
}
