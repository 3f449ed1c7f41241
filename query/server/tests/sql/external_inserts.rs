//! `INSERT` into external tables.

use std::fs;

use crate::files::Local;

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
fn an_insert_into_json_keeps_numbers() {
    for options in ["", "OPTIONS ('format.compression' 'gzip')"] {
        let mut local = Local::new();
        local.write("t.jsonl", r#"{"s":200,"x":0.5,"k":1} {"s":"a,\"b\"","x":NaN,"k":2}"#);
        let found = local.csv(&format!(
            "COPY (SELECT s, x, k FROM '@/t.jsonl' WHERE k = 2 UNION ALL SELECT 7, 1, 3) TO '@/d/' STORED AS JSON PARTITIONED BY (k) {options};
             CREATE EXTERNAL TABLE t STORED AS JSON LOCATION '@/d/' {options}; INSERT INTO t SELECT s, x, k FROM '@/t.jsonl';
             CREATE EXTERNAL TABLE u STORED AS JSON LOCATION '@/d/' {options};
             SELECT json_type(s) AS t, s, x::DOUBLE AS x FROM u ORDER BY k"
        ));
        let text = "string,\"a,\"\"b\"\"\",NaN\n";
        assert_eq!(
            found,
            format!("t,s,x\nnumber,200,0.5\n{text}{text}number,7,1.0\n"),
            "{options}"
        );
    }
}

#[test]
fn an_insert_keeps_its_values_or_says_that_it_cannot() {
    let mixed = r#"{"m":200} {"m":"timeout"}"#;
    let nested = r#"{"s":{"m":1,"n":1}} {"s":{"m":"x","n":2},"w":[1,"x"]}"#;
    for (records, rows, expected) in [
        (mixed, "SELECT m FROM '@/new.json'", "{\"m\":\"404\"}\n{\"m\":404}\n{}\n"),
        (
            mixed,
            "VALUES ('12e3'), (5), (NULL), ('7'::TEXT)",
            "{\"m\":\"12e3\"}\n{\"m\":5}\n{}\n{\"m\":\"7\"}\n",
        ),
        (mixed, "SELECT ['a', 'b']", "{\"m\":[\"a\",\"b\"]}\n"),
        (nested, "VALUES ({m: '42', n: 1}, ['7'])", r#"{"s":{"m":"42","n":1},"w":["7"]}"#),
        (nested, "SELECT {m: 42, n: 1}, [7]", r#"{"s":{"m":42,"n":1},"w":[7]}"#),
        (nested, "FROM t", r#"{"s":{"m":"x","n":2},"w":[1,"x"]}"#),
        (nested, "(s) SELECT {m: 42, n: 1.5}", "not an integer"),
        (r#"{"m":"200"} {"m":200}"#, "SELECT 5 UNION ALL SELECT 5", "{\"m\":5}\n{\"m\":5}\n"),
        (r#"{"m":"200"} {"m":200}"#, "FROM t", "{\"m\":\"200\"}\n{\"m\":200}\n"),
        (r#"{"n":10}"#, "SELECT 9.99", "not an integer"),
        (r#"{"n":10}"#, "VALUES (9.99)", "not an integer"),
        (r#"{"n":10}"#, "SELECT 9.0", "{\"n\":9}\n"),
        (r#"{"src":"a","dst":"b"}"#, "SELECT src, dst FROM t", "by position"),
    ] {
        let mut local = Local::new();
        fs::create_dir(local.path("d")).unwrap();
        local.write("d/a.json", records);
        local.write("new.json", r#"{"m":"404"} {"m":404} {"m":null}"#);
        let mut found = local.csv(&format!(
            "CREATE EXTERNAL TABLE t STORED AS JSON LOCATION '@/d/'; INSERT INTO t {rows}"
        ));
        found += &local.warnings();
        fs::remove_file(local.path("d/a.json")).unwrap();
        for file in fs::read_dir(local.path("d")).unwrap() {
            found += &fs::read_to_string(file.unwrap().path()).unwrap();
        }
        assert!(found.contains(expected), "{rows}: {found}");
    }
}

#[test]
fn an_instant_whose_offset_has_seconds_is_written_exactly() {
    for format in ["JSON", "CSV"] {
        let found = Local::new().csv(&format!(
            "SET TIME ZONE 'Africa/Monrovia'; CREATE EXTERNAL TABLE t (x TIMESTAMPTZ) STORED AS {format} LOCATION '@/d/';
             INSERT INTO t VALUES ('1971-01-01 00:00:00Z'); COPY t TO '@/c.{format}';
             SELECT extract(epoch FROM x::TIMESTAMPTZ)::BIGINT AS s FROM '@/c.{format}'
             UNION ALL SELECT extract(epoch FROM x)::BIGINT FROM t"
        ));
        assert_eq!(found, "s\n31536000\n31536000\n", "{format}");
    }
    let shown = Local::new()
        .csv("SET TIME ZONE 'Africa/Monrovia'; SELECT '1971-01-01 00:00:00Z'::TIMESTAMPTZ AS t");
    assert_eq!(shown, "t\n1971-01-01T00:00:00Z\n");
}

#[test]
fn an_inserted_partition_value_cannot_be_null() {
    let mut local = Local::new();
    fs::create_dir(local.path("d")).unwrap();
    let error = local.csv(
        "CREATE EXTERNAL TABLE t (id INT, n INT) STORED AS PARQUET PARTITIONED BY (n) LOCATION '@/d/';
         INSERT INTO t (id, n) VALUES (1, 0); INSERT INTO t (id, n) VALUES (2, NULL)",
    );
    assert!(error.contains("the column `n` cannot be null"), "{error}");
    assert_eq!(local.csv("SELECT * FROM t"), "id,n\n1,0\n");
}

#[test]
fn a_failed_insert_adds_no_rows() {
    for (format, partitions) in
        [("CSV", ""), ("JSON", "PARTITIONED BY (p)"), ("PARQUET", "PARTITIONED BY (p)")]
    {
        let mut local = Local::new();
        let insert = |divisor: &str| {
            format!("INSERT INTO t SELECT 1 + 0 / {divisor}, 'a ' || value % 3 FROM range(100000)")
        };
        local.csv(&format!(
            "CREATE EXTERNAL TABLE t (n BIGINT, p TEXT) STORED AS {format} {partitions} LOCATION '@/d/t/'"
        ));
        assert_eq!(local.csv(&insert("1")), "count\n100000\n", "{format}");
        assert!(local.csv(&insert("(99999 - value)")).contains("zero"), "{format}");
        local.csv(&format!("EXPLAIN {}", insert("1")));
        local.csv("INSERT INTO t SELECT * FROM t WHERE p = 'a 1'; INSERT INTO t SELECT * FROM t WHERE n < 0");
        assert_eq!(local.csv("SELECT sum(n) AS n FROM t"), "n\n133333\n", "{format}");
        assert_eq!(fs::read_dir(local.path("d")).unwrap().count(), 1, "no staged files remain");
    }
}

#[test]
fn a_table_reads_the_files_that_an_insert_adds() {
    for (first, table) in [
        ("1.csv.gz", "STORED AS CSV LOCATION '@/d/' OPTIONS ('format.compression' 'gzip')"),
        ("1.csv", "STORED AS CSV LOCATION '@/d/' OPTIONS ('format.comment' '#')"),
        ("sales_1.parquet", "(s TEXT) STORED AS PARQUET LOCATION '@/d/sales_*.parquet'"),
        ("1.csv.gz", "STORED AS CSV LOCATION '@/d/*.csv.gz'"),
        ("1.jsonl", "STORED AS JSON LOCATION '@/d/*.jsonl'"),
    ] {
        let sql = format!(
            "COPY (SELECT 'a' AS s) TO '@/d/{first}'; CREATE EXTERNAL TABLE t {table};
             INSERT INTO t VALUES ('#b'); SELECT s FROM t ORDER BY s"
        );
        assert_eq!(Local::new().csv(&sql), "s\n#b\na\n", "{table}");
    }
    for location in ["d[1]/", "d/?.csv", "one.csv"] {
        let sql = format!(
            "CREATE EXTERNAL TABLE t (n INT) STORED AS CSV LOCATION '@/{location}'; INSERT INTO t VALUES (1)"
        );
        assert!(Local::new().csv(&sql).contains("cannot add files"), "{location}");
    }
}

#[test]
fn text_survives_an_escape_character() {
    let rows = r#"VALUES ('C:\dir,x'), ('a,\'), ('b\c'), ('"')"#;
    for options in ["'format.escape' '\\'", "'format.escape' '\\', 'format.double_quote' 'false'"] {
        let mut local = Local::new();
        let sql = format!(
            "CREATE EXTERNAL TABLE t (s TEXT) STORED AS CSV LOCATION '@/d/' OPTIONS ({options});
             INSERT INTO t {rows}; COPY ({rows}) TO '@/d/copy.csv' OPTIONS ({options});
             SELECT count(*) AS n FROM t WHERE s IN ({rows})"
        );
        assert_eq!(local.csv(&sql), "n\n8\n", "{options}");
    }
}

#[test]
fn an_insert_does_not_round_to_an_inferred_type() {
    for (rows, expected) in [
        ("VALUES (1.005, NULL)", "does not fit"),
        ("SELECT 1.005, NULL", "does not fit"),
        ("VALUES ('02134', NULL)", "does not fit"),
        ("SELECT '0.5', NULL", "p,d\n0.50,\n"),
        ("VALUES (1, '2024-01-02 13:14:15')", "does not fit"),
        ("SELECT 1, TIMESTAMP '2024-01-02 13:14:15'", "does not fit"),
        ("VALUES (1.500, '2024-01-02')", "p,d\n1.50,2024-01-02\n"),
        ("SELECT 2, TIMESTAMP '2024-01-02 00:00:00'", "p,d\n2.00,2024-01-02\n"),
    ] {
        let mut local = Local::new();
        fs::create_dir(local.path("d")).unwrap();
        local.write("d/a.csv", "p,d\n12345678901234567.89,2024-01-01\n");
        let found = local.csv(&format!(
            "CREATE EXTERNAL TABLE t STORED AS CSV LOCATION '@/d/'; INSERT INTO t {rows}; SELECT * FROM t WHERE p < 9"
        ));
        assert!(found.contains(expected), "{rows}: {found}");
    }
}

#[test]
fn a_null_in_a_required_column_is_an_error_that_names_it() {
    for format in ["CSV", "JSON", "PARQUET"] {
        let found = Local::new().csv(&format!(
            "CREATE EXTERNAL TABLE t (n INT NOT NULL) STORED AS {format} LOCATION '@/d/'; INSERT INTO t SELECT nullif(i, 1) FROM range(2) r(i)"
        ));
        assert!(found.contains("the column `n` cannot be null"), "{found}");
    }
}

#[test]
fn an_insert_keeps_a_code_out_of_a_nested_number() {
    let mut local = Local::new();
    fs::create_dir(local.path("d")).unwrap();
    local.write("d/a.json", r#"{"l":[1],"s":{"n":1}}"#);
    local.csv("CREATE EXTERNAL TABLE t STORED AS JSON LOCATION '@/d/'");
    for row in ["VALUES (['007'], NULL)", "VALUES (NULL, {n: '-01'})", "SELECT NULL, {n: '+49'}"] {
        let error = local.csv(&format!("INSERT INTO t {row}"));
        assert!(error.contains("does not fit"), "{row}: {error}");
    }
}
