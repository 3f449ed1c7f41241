//! `CREATE EXTERNAL TABLE`.

use std::fs;

use crate::files::Local;

#[test]
fn the_files_of_a_table_cannot_change_the_meaning_of_a_column() {
    let mut local = Local::new();
    for (format, later, problem) in [
        ("arrow", "2 AS b, 1 AS a", "same order"),
        ("parquet", "1.9 AS a, '' AS b", "changed the type of `a`"),
    ] {
        let create = format!(
            "COPY (SELECT 1 AS a, '007' AS b) TO '@/{format}/1.{format}';
             CREATE OR REPLACE EXTERNAL TABLE t STORED AS {format} LOCATION '@/{format}/'; SELECT * FROM t"
        );
        assert_eq!(local.csv(&create), "a,b\n1,007\n");
        let error = local
            .csv(&format!("COPY (SELECT {later}) TO '@/{format}/2.{format}'; SELECT * FROM t"));
        assert!(error.contains(problem), "{error}");
    }
    let sql = "COPY (SELECT '' AS b, 1 AS a) TO '@/arrow/2.arrow'; SELECT a FROM '@/arrow/*.arrow'";
    assert!(local.csv(sql).contains("same order"));
}

#[test]
fn a_partition_is_found_however_its_directory_is_spelled() {
    let mut local = Local::new();
    for (month, n) in [("01", 1), ("2", 2), ("10", 4)] {
        fs::create_dir_all(local.path(&format!("d/month={month}"))).unwrap();
        local.csv(&format!("COPY (SELECT {n} AS n) TO '@/d/month={month}/a.parquet'"));
    }
    for columns in ["", "(n BIGINT, month INT)"] {
        local.csv(&format!(
            "CREATE OR REPLACE EXTERNAL TABLE t {columns} STORED AS PARQUET PARTITIONED BY (month) LOCATION '@/d/'"
        ));
        for (query, expected) in [
            ("sum(n) AS x FROM t WHERE month = 1", "1"),
            ("sum(n) AS x FROM t WHERE month = '10' AND n > 0", "4"),
            ("sum(n) AS x FROM t WHERE month BETWEEN 2 AND 10", "6"),
            ("max(month) AS x FROM t", "10"),
            ("n AS x FROM t ORDER BY month", "1\n2\n4"),
        ] {
            let found = local.csv(&format!("SELECT {query}"));
            assert_eq!(found, format!("x\n{expected}\n"), "{columns} {query}");
        }
    }
}

#[test]
fn a_partition_is_found_whichever_characters_are_escaped() {
    let mut local = Local::new();
    local.csv("COPY (SELECT 1 AS n, 'a=b' AS p UNION ALL SELECT 2, '9:30') TO '@/d/' (FORMAT csv, PARTITION_BY p)");
    assert!(local.path("d/p=a%3Db").is_dir());
    fs::create_dir(local.path("d/p=9%3A30")).unwrap();
    local.write("d/p=9%3A30/spark.csv", "n\n4\n");
    local.csv("CREATE EXTERNAL TABLE t STORED AS CSV PARTITIONED BY (p) LOCATION '@/d/'");
    for (value, sum) in [("a=b", 1), ("9:30", 6)] {
        assert_eq!(
            local.csv(&format!("SELECT sum(n) AS x FROM t WHERE p = '{value}'")),
            format!("x\n{sum}\n")
        );
    }
}

#[test]
fn a_declared_column_has_the_values_of_the_file_or_fails() {
    let mut local = Local::new();
    for format in ["json", "parquet"] {
        local.csv(&format!(
            "COPY (SELECT 7 AS \"userId\", 2.0 AS whole, 19.99 AS price, [1.0, 2.5] AS sizes) TO '@/a.{format}';
             CREATE OR REPLACE EXTERNAL TABLE t (userid BIGINT, whole INT, price INT, sizes INT[])
             STORED AS {format} LOCATION '@/a.{format}'"
        ));
        assert_eq!(local.csv("SELECT userid + whole AS x FROM t"), "x\n9\n", "{format}");
        for (query, number) in [
            ("price FROM t", "19.99"),
            ("max(price) FROM t", "19.99"),
            ("count(*) FROM t WHERE price > 19", "19.99"),
            ("sizes FROM t", "2.5"),
        ] {
            let error = local.csv(&format!("SELECT {query}"));
            assert!(
                error.contains(&format!("has the number {number},")),
                "{format} {query}: {error}"
            );
        }
    }
}

#[test]
fn a_text_file_has_the_values_that_a_query_on_its_path_has() {
    let late_json = "{\"n\":1}\n".repeat(2000) + "{\"n\":0.5,\"late\":true}\n";
    let late_csv = format!("a,n\n{}2,7\n", "1,\n".repeat(2000));
    let time = r#"{"o":{"t":"2026-03-01T12:00:00+02:00"}}"#;
    for (format, text, columns, select, expected) in [
        ("json", &*late_json, "", "sum(n) + count(late)", "2001.5"),
        ("csv", &late_csv, "", "max(n)", "7"),
        ("json", time, "", "o.t < '2026-03-01T11:00:00Z'", "true"),
        ("json", "{\"n\":18446744073709551615}", "", "n", "18446744073709551615"),
        ("json", "{\"n\":9223372036854775807}", "", "n", "9223372036854775807"),
        ("csv", "n\n1234567890123456.78\n", "", "n", "1234567890123456.78"),
        ("csv", "n\n1.255\n", "(n DECIMAL(10, 2))", "n", "1.26"),
        ("json", "{\"n\":-1.259}", "(n DECIMAL(10, 2))", "n", "-1.26"),
        ("json", r#"{"O":{"userId":5}}"#, "(o STRUCT<userid INT>)", "o['userId']", "5"),
        ("csv", "n\n1\n2\n", "(n INT)", "count(*)", "2"),
    ] {
        let mut local = Local::new();
        local.write(&format!("a.{format}"), text);
        let found = local.csv(&format!(
            "CREATE EXTERNAL TABLE t {columns} STORED AS {format} LOCATION '@/a.{format}'; SELECT {select} AS x FROM t"
        ));
        assert_eq!(
            (found, local.warnings()),
            (format!("x\n{expected}\n"), String::new()),
            "{text:.40}"
        );
    }
}

#[test]
fn a_doubtful_column_causes_a_warning() {
    for (file, text, columns, warning) in [
        ("a.csv", "ver\n1.9\n1.10\n", "", "compared as numbers"),
        ("a.csv", "id;amt\n1;900,25\n2;25\n", "", "has formatted numbers"),
        ("a.csv", "id,day\n1,31/01/2026\n", "", "parse it with to_date"),
        ("a.json", "{\"userId\":5}\n{\"userid\":6}", "(userid INT)", "also have `userId`"),
        ("m=1/a.json", "{\"id\":1}", "(id INT, m INT)", "add PARTITIONED BY (m)"),
    ] {
        let (mut local, format) = (Local::new(), file.rsplit('.').next().unwrap());
        fs::create_dir_all(local.path("d/m=1")).unwrap();
        local.write(&format!("d/{file}"), text);
        local.csv(&format!(
            "CREATE EXTERNAL TABLE t {columns} STORED AS {format} LOCATION '@/d/'; SELECT * FROM t"
        ));
        let found = local.warnings();
        assert!(found.contains(warning), "{file}: {found}");
    }
}

#[test]
fn a_parquet_table_keeps_the_order_of_times_and_mixed_values() {
    let mut local = Local::new();
    local.write(
        "t.jsonl",
        r#"{"k":"a","t":"2026-03-29T05:00:00+05:00","s":99,"o":{"s":99}} {"k":"b","t":"2026-03-29T01:00:00Z","s":"timeout"}
           {"k":"a","t":"2026-03-29T00:30:00Z","s":500,"o":{"s":500}} {"k":"a","o":{"s":"timeout"}}"#,
    );
    let found = local.csv(
        "COPY (SELECT k, t, s, o FROM '@/t.jsonl') TO '@/d/' STORED AS PARQUET PARTITIONED BY (k);
         CREATE EXTERNAL TABLE t STORED AS PARQUET LOCATION '@/d/'; INSERT INTO t (s, k) VALUES (100, 'c');
         CREATE EXTERNAL TABLE u STORED AS PARQUET LOCATION '@/d/';
         SELECT max(t) AS t, min(s) AS s, min(o['s']) AS o, count(*) FILTER (WHERE s >= 100) AS n FROM u",
    );
    assert_eq!(found, "t,s,o,n\n2026-03-29T01:00:00Z,99,99,2\n");
}

#[test]
fn partitions_have_the_meaning_of_their_numbers_and_days() {
    for format in ["PARQUET", "ARROW", "CSV"] {
        let found = Local::new().csv(&format!(
            "COPY (FROM (VALUES (1, 200, '2026-03-28'), (2, 99, '2026-03-29')) v(i, s, day)) TO '@/d/' STORED AS {format} PARTITIONED BY (s, day);
             CREATE EXTERNAL TABLE t STORED AS {format} LOCATION '@/d/';
             SELECT json_type(s) AS s, day FROM t WHERE day >= '2026-03-29 00:00:00' AND json_type(s) = 'number'"
        ));
        assert_eq!(found, "s,day\nnumber,2026-03-29\n", "{format}");
    }
}

#[test]
fn partitions_are_selected_in_the_time_zone_of_the_session() {
    for format in ["PARQUET", "JSON"] {
        for (condition, expected) in [
            ("day IN ('2026-03-28', '2026-03-29')", 3),
            ("day NOT IN ('2026-03-28', '2026-03-29')", 4),
            ("day <= TIMESTAMPTZ '2026-03-29 00:00:00'", 3),
            ("day LIKE '%28' OR upper(day) = '2026-03-30'", 5),
        ] {
            let found = Local::new().csv(&format!(
                "COPY (FROM (VALUES (1, '2026-03-28'), (2, '2026-03-29'), (4, '2026-03-30')) v(i, day)) TO '@/d/' STORED AS {format} PARTITIONED BY (day);
                 SET TIME ZONE 'Europe/Berlin'; CREATE EXTERNAL TABLE t STORED AS {format} LOCATION '@/d/';
                 SELECT sum(i) AS n FROM t WHERE {condition}"
            ));
            assert_eq!(found, format!("n\n{expected}\n"), "{format}: {condition}");
        }
    }
}

#[test]
fn a_partition_column_that_is_not_declared_last_causes_a_warning() {
    for (columns, is_moved) in [("m INT, id INT", true), ("id INT, m INT", false)] {
        let mut local = Local::new();
        local.csv(&format!(
            "CREATE EXTERNAL TABLE t ({columns}) STORED AS PARQUET PARTITIONED BY (m) LOCATION '@/d/';
             INSERT INTO t SELECT 1, 2"
        ));
        assert_eq!(local.warnings().contains("end with `m`"), is_moved, "{columns}");
    }
}

#[test]
fn a_column_is_null_in_the_files_that_lack_it() {
    let found = Local::new().csv(
        "COPY (SELECT 1 AS a) TO '@/d/1.parquet'; COPY (SELECT 2 AS a, 5 AS b) TO '@/d/2.parquet';
         CREATE EXTERNAL TABLE t STORED AS PARQUET LOCATION '@/d/'; SELECT * FROM t WHERE b IS NULL",
    );
    assert_eq!(found, "a,b\n1,\n");
}

#[test]
fn years_and_months_are_ordered_among_dates() {
    let (mut local, dates) =
        (Local::new(), ["2018-12-31", "2019", "2019-01", "2019-01-01", "2019-05", "2020-01-01"]);
    local.write("a.json", dates.map(|it| format!("{{\"d\": \"{it}\"}}\n")).concat());
    for (query, expected) in [
        ("d FROM '@/a.json' ORDER BY d", &dates[..]),
        ("max(d) AS d FROM '@/a.json'", &dates[5..]),
        ("d FROM '@/a.json' WHERE d BETWEEN '2019-01' AND '2019-12-31'", &dates[2..5]),
        ("d FROM '@/a.json' WHERE d = '2019-01-01'", &dates[3..4]),
        ("d FROM '@/a.json' WHERE d <= '2019'", &dates[..2]),
    ] {
        assert_eq!(
            local.csv(&format!("SELECT {query}")),
            format!("d\n{}\n", expected.join("\n")),
            "{query}"
        );
    }
}

#[test]
fn json_files_with_other_extensions_are_not_omitted_silently() {
    let mut local = Local::new();
    let found = local.csv(
        "COPY (SELECT 1 AS n) TO '@/d/a.json'; COPY (SELECT 2 AS n) TO '@/d/b.jsonl';
         CREATE EXTERNAL TABLE t STORED AS JSON LOCATION '@/d/'; SELECT * FROM t",
    );
    assert!(found.starts_with("error") && found.contains("b.jsonl"), "{found}");
}

#[test]
fn declared_names_do_not_hide_another_order_of_columns() {
    let mut local = Local::new();
    local.write("a.csv", "x,y\n1,2\n");
    local.write("b.csv", "y,x\n20,10\n");
    let error = local
        .csv("CREATE EXTERNAL TABLE t (a INT, b INT) STORED AS CSV LOCATION '@/'; SELECT a FROM t");
    assert!(error.contains("same order"), "{error}");
}

#[test]
fn a_cell_that_matches_the_null_option_as_a_whole_is_null() {
    for option in ["'format.null_value' 'N.A'", "'format.null_regex' 'N[.]A|none'"] {
        for columns in ["", "(n BIGINT, s TEXT, d DATE, x DECIMAL(4, 1))"] {
            let mut local = Local::new();
            local.write("a.csv", "n,s,d,x\n9,N.A,N.A,1.5\nN.A,N.AB,2026-01-02,N.A\n10,NxA,,\n");
            local.csv(&format!("CREATE EXTERNAL TABLE e {columns} STORED AS CSV LOCATION '@/a.csv' OPTIONS ({option})"));
            let rows = local.csv("SELECT n + 1 AS n, s, d + 1 AS d, x FROM e ORDER BY 1");
            assert_eq!(
                rows, "n,s,d,x\n10,,,1.5\n11,NxA,,\n,N.AB,2026-01-03,\n",
                "{option} {columns}"
            );
        }
    }
    let mut local = Local::new();
    local.write("a.csv", "a,b\n1,NA\n");
    let create =
        "CREATE EXTERNAL TABLE e STORED AS CSV LOCATION '@/a.csv' OPTIONS ('format.null_regex'";
    assert!(local.csv(&format!("{create} '(')")).contains("not a valid regular expression"));
    assert_eq!(local.csv(&format!("{create} 'NA'); SELECT * FROM e")), "a,b\n1,\n");
}

#[test]
fn surprising_partitions_cause_warnings() {
    let mut local = Local::new();
    local.csv("CREATE EXTERNAL TABLE t (n INT, a TEXT, b TEXT) STORED AS CSV PARTITIONED BY (b, a) LOCATION '@/d/'");
    local.csv("INSERT INTO t VALUES (1, 'x', 'y')");
    assert!(local.warnings().contains("end with `b`, `a`"));
    local.csv("COPY (SELECT 2 AS n) TO '@/d/root.csv'; SELECT * FROM t");
    assert!(local.warnings().contains("root.csv is not read"));
}

#[test]
fn a_large_file_is_not_split_within_a_quoted_cell() {
    let mut local = Local::new();
    local.write("t.csv", format!("s\n\"{}\"\n", "line\n".repeat(4000)));
    let sql = "SET datafusion.optimizer.repartition_file_min_size = 1000;
               CREATE EXTERNAL TABLE t STORED AS CSV LOCATION '@/t.csv'; SELECT count(*) AS n FROM t";
    assert_eq!(local.csv(sql), "n\n1\n");
}

#[test]
fn a_table_fails_instead_of_losing_values() {
    for (script, message) in [
        ("CSV LOCATION '@/d/*/*.gz'; FROM t", "spans directories"),
        ("CSV LOCATION '@/j/' OPTIONS ('terminator' '~'); INSERT INTO t VALUES (1)", "terminator"),
        ("CSV LOCATION '@/j/' WITH ORDER (n)", "cannot enforce WITH ORDER"),
        ("CSV LOCATION '@/j/' OPTIONS (ignore_leading_whitespace true)", "is not supported"),
    ] {
        let found = Local::new().csv(&format!(
            "COPY (SELECT 1 AS n) TO '@/d/x/1.csv.gz'; CREATE EXTERNAL TABLE t (n DOUBLE) STORED AS {script}"
        ));
        assert!(found.contains(message), "{script}: {found}");
    }
}

#[test]
fn markers_and_hidden_files_are_not_data() {
    for format in ["csv", "parquet"] {
        let mut local = Local::new();
        local.csv(&format!("COPY (SELECT 1 AS n) TO '@/d/y=1/a.{format}'; COPY (SELECT 2 AS n) TO '@/d/_temporary/b.{format}'"));
        for (name, content) in [("_SUCCESS", "{}"), ("y=1_$folder$", ""), ("README.md", "Sales")] {
            local.write(&format!("d/{name}"), content);
        }
        local.write(&format!("d/y=1/.a.{format}"), "n\n4\n");
        for columns in ["", "(n BIGINT, y INT)"] {
            let sql = format!(
                "CREATE OR REPLACE EXTERNAL TABLE t {columns} STORED AS {format} PARTITIONED BY (y) LOCATION '@/d/'; FROM t"
            );
            assert_eq!(
                (local.csv(&sql), local.warnings()),
                ("n,y\n1,1\n".into(), String::new()),
                "{sql}"
            );
        }
    }
}

#[test]
fn omitted_and_further_files_are_reported() {
    for (location, message) in [
        ("d/", "c.csv is not read, because it is in a subdirectory"),
        ("d/", "a.csv.bak is also read"),
        ("d/*/*.csv", "spans directories"),
        ("d/*.tsv", "has no files"),
        ("none.csv", "has no files"),
    ] {
        let mut local = Local::new();
        local.csv("COPY (SELECT 1 AS n) TO '@/d/a.csv'; COPY (SELECT 1 AS n) TO '@/d/y=1/old/c.csv'; COPY (SELECT 1 AS n) TO '@/d/y=1/b.csv'");
        local.write("d/a.csv.bak", "n\n1\n");
        let found = local.csv(&format!(
            "CREATE EXTERNAL TABLE t (n INT) STORED AS CSV LOCATION '@/{location}'; FROM t"
        )) + &local.warnings();
        assert!(found.contains(message), "{location}: {found}");
        assert_eq!(local.csv("SELECT count(*) AS n FROM '@/d/'"), "n\n2\n");
        assert!(local.warnings().contains("subdirectories are read only if"));
    }
}

#[test]
fn a_declared_type_applies_before_a_condition() {
    let mut local = Local::new();
    local.csv(
        "COPY (SELECT 19.986::DECIMAL(10, 4) AS p, TIMESTAMP '2026-01-01 10:00:00.2' AS t, TIMESTAMP '2026-01-01 10:00:00' AS d, 1774740600 AS n) TO '@/a.parquet';
         CREATE EXTERNAL TABLE t (p DECIMAL(10, 2), t TIMESTAMP(0), d DATE, n TIMESTAMP) STORED AS PARQUET LOCATION '@/a.parquet'",
    );
    for condition in ["p = 19.99", "p >= 19.99", "t = '2026-01-01 10:00:00'", "d = '2026-01-01'"] {
        assert_eq!(
            local.csv(&format!("SELECT count(*) AS n FROM t WHERE {condition}")),
            "n\n1\n",
            "{condition}"
        );
    }
    assert!(local.csv("SELECT n FROM t").contains("does not count the units"));
}

#[test]
fn inferred_columns_keep_all_values() {
    let mut local = Local::new();
    let sql = "COPY (SELECT '2026-01-01 00:00:00' AS t) TO '@/d/y=1/a.csv';
               CREATE EXTERNAL TABLE t STORED AS CSV LOCATION '@/d/' PARTITIONED BY (y INT);
               INSERT INTO t VALUES ('2026-12-31 23:59:59.789', 2); SELECT t, y + 1 AS n FROM t ORDER BY y";
    assert_eq!(local.csv(sql), "t,n\n2026-01-01T00:00:00,2\n2026-12-31T23:59:59.789,3\n");
    local.csv(
        "CREATE EXTERNAL TABLE u STORED AS CSV LOCATION '@/d/'; INSERT INTO u VALUES (NULL, 3)",
    );
    assert_eq!(local.warnings(), "");
}

#[test]
fn a_delta_lake_table_is_refused() {
    let mut local = Local::new();
    local
        .csv("COPY (SELECT 1 AS n) TO '@/d/a.parquet'; COPY (SELECT 1) TO '@/d/_delta_log/0.json'");
    for sql in
        ["FROM '@/d/'", "FROM '@/d'", "CREATE EXTERNAL TABLE t STORED AS PARQUET LOCATION '@/d/'"]
    {
        let found = local.csv(sql);
        assert!(found.starts_with("error: ") && found.contains("_delta_log"), "{sql}: {found}");
    }
    assert_eq!(local.csv("SELECT n FROM '@/d/*.parquet'"), "n\n1\n");
}

#[test]
fn other_layouts_are_reported() {
    for (script, message) in [
        ("COPY (FROM '@/d/') TO '@/d/' STORED AS PARQUET", "a.parquet remains"),
        (
            "CREATE EXTERNAL TABLE t (typo INT) STORED AS PARQUET LOCATION '@/d/'; FROM t",
            "no file had the column `typo`",
        ),
        ("CREATE EXTERNAL TABLE t STORED AS CSV LOCATION '@/*.csv'; FROM t", "different headers"),
        (
            "CREATE EXTERNAL TABLE t (s TEXT) STORED AS CSV LOCATION 'memory:///d/?.csv'",
            "wildcards",
        ),
    ] {
        let mut local = Local::new();
        local.csv("COPY (SELECT 1) TO '@/d/a.parquet'");
        local.write("a.csv", "ann\nbob\n");
        local.write("b.csv", "cy\ndan\n");
        let found = local.csv(script) + &local.warnings();
        assert!(found.contains(message), "{script}: {found}");
    }
}

#[test]
fn a_partition_column_may_also_be_in_the_files() {
    for format in ["parquet", "csv", "json"] {
        let mut local = Local::new();
        let found = local.csv(&format!(
            "COPY (SELECT 1 AS n, 9 AS y) TO '@/d/y=9/a.{format}';
             CREATE EXTERNAL TABLE t STORED AS {format} LOCATION '@/d/'; SELECT * FROM t WHERE y < 10 AND n + y::INT > 0"
        ));
        assert_eq!((found, local.warnings()), ("n,y\n1,9\n".into(), String::new()), "{format}");
    }
}

#[test]
fn declared_times_of_parquet_are_read_in_the_zone_of_the_query() {
    const INSTANT: &str = "TIMESTAMPTZ '2024-01-01 20:00:00Z'";
    const LOCAL: &str = "TIMESTAMP '2024-01-01 20:00:00'";
    for (stored, declared, expected) in [
        (INSTANT, "DATE", "2024-01-02"),
        (INSTANT, "TIMESTAMP", "2024-01-02T05:00:00"),
        (INSTANT, "TIMESTAMPTZ", "2024-01-02T05:00:00+09:00"),
        (LOCAL, "TIMESTAMPTZ", "2024-01-01T20:00:00+09:00"),
        (LOCAL, "DATE", "2024-01-01"),
        ("DATE '2024-01-01'", "TIMESTAMPTZ", "2024-01-01T00:00:00+09:00"),
        ("'2024-01-01 20:00'", "TIMESTAMPTZ", "2024-01-01T20:00:00+09:00"),
    ] {
        for query in ["x FROM t", "max(x) AS x FROM t", "s.x AS x FROM t", "x FROM t WHERE x = '#'"]
        {
            let found = Local::new().csv(&format!(
                "COPY (SELECT x, {{x: x, n: 1}} AS s FROM (SELECT {stored} AS x)) TO '@/a.parquet';
                 CREATE EXTERNAL TABLE t (x {declared}, s STRUCT<z INT, x {declared}>) STORED AS PARQUET LOCATION '@/a.parquet';
                 SET TIME ZONE 'Asia/Tokyo'; SELECT {}",
                query.replace('#', expected)
            ));
            assert_eq!(found, format!("x\n{expected}\n"), "{stored} as {declared}: {query}");
        }
    }
}

#[test]
fn a_partition_column_can_have_quotes() {
    for columns in [r#""Year""#, r#""Year" INT"#] {
        let found = Local::new().csv(&format!(
            r#"COPY (SELECT 1 AS id, 2024 AS "Year") TO '@/d/' STORED AS CSV PARTITIONED BY ("Year");
               CREATE EXTERNAL TABLE t STORED AS CSV PARTITIONED BY ({columns}) LOCATION '@/d/'; FROM t"#
        ));
        assert_eq!(found, "id,Year\n1,2024\n");
    }
}

#[test]
fn declared_columns_of_parquet_account_for_every_file() {
    let late = "TIMESTAMP '2024-01-01 23:59:59.999999'::TIMESTAMP(6)";
    for (first, second, declared, query, expected) in [
        ("1", "7.7::DOUBLE", "BIGINT", "max(v)", "not an integer"),
        ("1::INT", "7::BIGINT", "BIGINT", "max(v)", "x\n7\n"),
        (late, late, "TIMESTAMP(3)", "max(v)", "02T00:00:00\n"),
        (
            "{\"userId\": 1}",
            "{userid: 2}",
            "STRUCT<userid INT>",
            "count(v)",
            "also have `v.userId`",
        ),
        ("{a: 1}", "{b: 2}", "STRUCT<a INT, b INT, c INT>", "count(v)", "the column `v.c`"),
    ] {
        let mut local = Local::new();
        let found = local.csv(&format!(
            "COPY (SELECT {first} AS v) TO '@/d/a.parquet'; COPY (SELECT {second} AS v) TO '@/d/b.parquet';
             CREATE EXTERNAL TABLE t (v {declared}) STORED AS PARQUET LOCATION '@/d/'; SELECT {query} AS x FROM t"
        )) + &local.warnings();
        assert!(found.contains(expected), "{declared}: {found}");
    }
}

#[test]
fn a_file_without_an_extension_is_not_omitted_silently() {
    let mut local = Local::new();
    local.csv("COPY (SELECT 1 AS n) TO '@/d/a.parquet'");
    fs::copy(local.path("d/a.parquet"), local.path("d/000000_0")).unwrap();
    local.write("d/NOTES", "PAR1 is the mark of Parquet");
    assert_eq!(local.csv("SELECT sum(n) AS n FROM '@/d/'"), "n\n2\n");
    assert_eq!(local.csv("SELECT n FROM '@/d/000000_0'"), "n\n1\n");
    local.csv("CREATE EXTERNAL TABLE t STORED AS PARQUET LOCATION '@/d/'; FROM t");
    assert!(local.warnings().contains("is not read"));
    fs::create_dir(local.path("j")).unwrap();
    for name in ["j/README", "j/app.json", "j/app.json.1"] {
        local.write(name, "{\"n\":1}");
    }
    assert!(local.csv("SELECT sum(n) AS n FROM '@/j/'").contains("app.json.1"));
    assert_eq!(local.csv("SELECT sum(n) AS n FROM '@/j/*.json*'"), "n\n2\n");
}

#[test]
fn a_directory_with_several_formats_is_an_error() {
    for other in ["b.csv", "b.jsonl.gz", "b.arrow", "b.orc", "k=1/b.json", "part-0"] {
        let mut local = Local::new();
        local.csv("COPY (SELECT 1 AS n) TO '@/d/a.parquet'");
        fs::create_dir(local.path("d/k=1")).unwrap();
        local.write("d/_manifest.json", "{}");
        assert_eq!(local.csv("SELECT n FROM '@/d/'"), "n\n1\n");
        local.write(&format!("d/{other}"), "n\n2\n");
        assert!(local.csv("SELECT n FROM '@/d/'").contains("several formats"), "{other}");
        assert_eq!(local.csv("SELECT n FROM '@/d/*.parquet'"), "n\n1\n");
    }
}

#[test]
fn only_parquet_files_may_have_different_types_of_text() {
    use datafusion::arrow::array::{LargeStringArray, RecordBatch};
    let mut local = Local::new();
    let column = std::sync::Arc::new(LargeStringArray::from(vec!["a"]));
    let rows = RecordBatch::try_from_iter([("s", column as _)]).unwrap();
    local.csv("COPY (SELECT 'b' AS s) TO '@/d/2.parquet'; COPY (SELECT 'b' AS s) TO '@/e/2.arrow'");
    crate::export::write_foreign(&rows, &local.path("d/1.parquet"), &local.path("e/1.arrow"));
    let found = local.csv(
        "CREATE EXTERNAL TABLE t STORED AS PARQUET LOCATION '@/d/'; INSERT INTO t VALUES ('c');
         SELECT s FROM '@/d/' UNION ALL SELECT s FROM t ORDER BY s",
    );
    assert_eq!(found, "s\na\na\nb\nb\nc\nc\n");
    let error = local.csv("FROM '@/e/'");
    assert!(error.starts_with("error") && error.contains("'s'"), "{error}");
}
