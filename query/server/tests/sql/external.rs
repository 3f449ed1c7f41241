//! `CREATE EXTERNAL TABLE`.

use std::fs;

use crate::files::Local;

#[test]
fn the_files_of_a_table_cannot_change_the_meaning_of_a_column() {
    let mut local = Local::new();
    for (format, later, problem) in [
        ("csv", "2 AS b, 1 AS a", "same order"),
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
fn rows_can_be_inserted_into_numbered_partitions() {
    let found = Local::new().csv(
        "COPY (SELECT 1 AS n, 9 AS month) TO '@/d/' STORED AS PARQUET PARTITIONED BY (month);
         CREATE EXTERNAL TABLE t STORED AS PARQUET LOCATION '@/d/';
         INSERT INTO t (n, month) VALUES (2, '10'); SELECT * FROM t ORDER BY month",
    );
    assert_eq!(found, "n,month\n1,9\n2,10\n");
}

#[test]
fn a_declared_column_has_the_values_of_the_file_or_fails() {
    let mut local = Local::new();
    for format in ["json", "parquet"] {
        local.csv(&format!(
            "COPY (SELECT 7 AS \"userId\", 2.0 AS whole, 19.99 AS price, [1, 2.5] AS sizes) TO '@/a.{format}';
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
fn the_fields_of_json_are_inferred_from_all_records() {
    let mut local = Local::new();
    local.write("a.json", "{\"n\":1}\n".repeat(2000) + "{\"n\":0.5,\"late\":true}\n");
    let found = local.csv(
        "CREATE EXTERNAL TABLE t STORED AS JSON LOCATION '@/a.json'; SELECT sum(n) AS n, count(late) AS late FROM t",
    );
    assert_eq!(found, "n,late\n2000.5,1\n");
}
