//! `COPY`: its formats, and how it replaces its target.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, Float64Array, RecordBatch, StructArray};
use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::arrow::ipc::writer::FileWriter;
use datafusion::parquet::arrow::ArrowWriter;
use pyralog_query::output::Format;
use pyralog_query::parse;

use crate::files::Local;
use crate::server::Served;

/// A query that fails after it has produced several batches.
const FAILING: &str = "(SELECT 1 / (50000 - value) AS n, 'a' AS k FROM generate_series(1, 50000))";

/// Writes rows as another program would, to a Parquet file and to an Arrow file.
pub(crate) fn write_foreign(rows: &RecordBatch, parquet: &Path, arrow: &Path) {
    let create = |path| fs::File::create(path).unwrap();
    let mut parquet = ArrowWriter::try_new(create(parquet), rows.schema(), None).unwrap();
    parquet.write(rows).unwrap();
    parquet.close().unwrap();
    let mut arrow = FileWriter::try_new(create(arrow), &rows.schema()).unwrap();
    arrow.write(rows).unwrap();
    arrow.finish().unwrap();
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> =
        entries.map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn every_format_holds_headers_and_nested_columns() {
    let (served, local) = (Served::start(), Local::new());
    served.fill("a", 1, []);
    let insert =
        r#"INSERT INTO a (_headers, value) VALUES ('{"h":"v"}', '{"s":"x,\t","o":{"l":[1]}}')"#;
    served.ask(insert, Format::Csv).unwrap();
    let expected =
        "count\n1\ns,o,_headers\n\"x,\t\",\"{\"\"l\"\":[1]}\",\"{\"\"h\"\":\"\"v\"\"}\"\n";
    for (extension, start) in [
        ("parquet", &b"PAR1"[..]),
        ("arrow", b"ARROW1"),
        ("feather", b"ARROW1"),
        ("csv", b"_partition,"),
        ("tsv", b"_partition\t"),
        ("json", b"{"),
        ("jsonl", b"{"),
        ("csv.gz", b"\x1f\x8b"),
        ("ndjson.zst", b"\x28\xb5"),
    ] {
        let path = local.path(&format!("a.{extension}"));
        for target in [path.to_str().unwrap(), &format!("memory:///a.{extension}")] {
            let sql = format!("COPY a TO '{target}'; SELECT s, o, _headers FROM '{target}'");
            assert_eq!(served.ask(&sql, Format::Csv).unwrap(), expected, "{target}");
        }
        assert!(fs::read(path).unwrap().starts_with(start), "{extension}");
    }
}

#[test]
fn options_in_parentheses_are_those_of_postgresql_and_duckdb() {
    let mut local = Local::new();
    let (rows, text) = ("(SELECT 1 AS k, NULL::INT AS n, 'a;b' AS s)", local.path("out.txt"));
    for (options, expected) in [
        ("(FORMAT csv, HEADER)", "k,n,s\n1,,a;b\n"),
        ("WITH (FORMAT 'csv', HEADER false, DELIMITER ';', NULL 'N', QUOTE '|');", "1;N;|a;b|\n"),
    ] {
        local.csv(&format!("COPY {rows} TO '{}' {options}", text.display()));
        assert_eq!(fs::read_to_string(&text).unwrap(), expected);
    }
    let copy = format!("COPY {rows} TO '@/parts'");
    local.csv(&format!("{copy} (FORMAT parquet, COMPRESSION zstd, PARTITION_BY (k, s))"));
    assert_eq!(names(&local.path("parts")), ["k=1"]);
    assert_eq!(local.csv("SELECT count(*) AS n FROM '@/parts/*/*/*.parquet'"), "n\n1\n");
    assert!(local.warnings().contains("`s=…` are not columns"));
    let failure = parse(&format!("{copy} (FORMAT csv, FREEZE)")).unwrap_err();
    assert_eq!(failure.message(), "COPY cannot use the option `freeze`");
}

#[test]
fn csv_quotes_the_text_that_would_be_read_as_null() {
    let mut local = Local::new();
    let rows = r#"(VALUES (1, ''), (2, NULL), (3, 'NA'), (4, 'a,"b'), (5, chr(10))) v (k, "s,t")"#;
    for (options, expected) in [
        ("HEADER 1", "k,\"s,t\"\n1,\"\"\n2,\n3,NA\n4,\"a,\"\"b\"\n5,\"\n\"\n"),
        (
            "HEADER 0, NULL 'NA', DELIMITER '\\t'",
            "1\t\n2\tNA\n3\t\"NA\"\n4\t\"a,\"\"b\"\n5\t\"\n\"\n",
        ),
    ] {
        local.csv(&format!("COPY (SELECT * FROM {rows}) TO '@/a.csv' ({options})"));
        assert_eq!(fs::read_to_string(local.path("a.csv")).unwrap(), expected);
    }
    local.csv(r"COPY (SELECT * FROM (VALUES ('\.'), (' ')) v (s)) TO '@/a.csv'");
    assert_eq!(fs::read_to_string(local.path("a.csv")).unwrap(), "s\n\"\\.\"\n\" \"\n");
}

#[test]
fn csv_keeps_empty_text_with_other_options() {
    let mut local = Local::new();
    let options = "OPTIONS ('format.date_format' '%d.%m.%Y', 'format.delimiter' '~')";
    local.csv(&format!(
        "COPY (SELECT '' AS s, NULL AS n, DATE '2026-03-01' AS d) TO '@/a.csv' {options}"
    ));
    assert_eq!(fs::read_to_string(local.path("a.csv")).unwrap(), "s~n~d\n\"\"~~01.03.2026\n");
}

#[test]
fn json_keeps_codes_doubles_and_empty_objects() {
    let mut local = Local::new();
    local.write("a.csv", "zip,n\n100011,1\n02134,N/A\n");
    local.write("late.csv", format!("zip\n{}10001\n02134\n", "1\n".repeat(2000)));
    local.write("ids.jsonl", "{\"id\":\"x\"}\n{\"id\":\"12\"}\n{\"id\":9}\n");
    local.write("a.jsonl", "{\"labels\":{}}\n");
    local.write("texts.jsonl", "{\"s\":\"12\",\"k\":7}\n{\"k\":\"x\"}\n");
    for (rows, expected) in [
        ("SELECT * FROM '@/a.csv' WHERE zip > 9999", "{\"zip\":\"100011\",\"n\":1}\n"),
        ("SELECT zip FROM '@/a.csv' LIMIT 1", "{\"zip\":\"100011\"}\n"),
        ("SELECT coalesce(s, k) AS id FROM '@/texts.jsonl' LIMIT 1", "{\"id\":\"12\"}\n"),
        ("SELECT json_get('[\"12\"]', 0) AS id", "{\"id\":\"12\"}\n"),
        (
            "SELECT s AS id FROM '@/texts.jsonl' WHERE k = 7 UNION SELECT k FROM '@/texts.jsonl' WHERE k = 0",
            "{\"id\":\"12\"}\n",
        ),
        ("SELECT coalesce(k, '') AS k FROM '@/texts.jsonl' LIMIT 1", "{\"k\":7}\n"),
        ("SELECT max(zip) AS zip FROM '@/late.csv'", "{\"zip\":\"10001\"}\n"),
        ("SELECT id FROM '@/ids.jsonl' WHERE id > 10", "{\"id\":\"12\"}\n"),
        ("SELECT 3::float8 AS x, [2::real] AS l", "{\"x\":3.0,\"l\":[2.0]}\n"),
        ("SELECT * FROM '@/a.jsonl'", "{\"labels\":{}}\n"),
    ] {
        assert_eq!(local.csv(&format!("COPY ({rows}) TO '@/out.jsonl'")), "count\n1\n");
        assert_eq!(fs::read_to_string(local.path("out.jsonl")).unwrap(), expected);
    }
}

#[test]
fn mixed_values_keep_their_json_types() {
    let mut local = Local::new();
    let lines = "{\"v\":true}\n{\"v\":7}\n{\"v\":\"[none]\"}\n{\"v\":\"null\"}\n{\"v\":{\"a\":[1]}}\n{\"v\":[2]}\n";
    local.write("a.jsonl", lines);
    local.csv("COPY (SELECT v FROM '@/a.jsonl' WHERE v <> 'x') TO '@/out.jsonl'");
    assert_eq!(fs::read_to_string(local.path("out.jsonl")).unwrap(), lines);
    assert_eq!(local.warnings(), "");

    local.write(
        "b.jsonl",
        "{\"a\":\"x\",\"b\":1}\n{\"a\":1,\"b\":\"y\"}\n{\"a\":\"true\",\"b\":\"{\\\"c\\\":1}\"}\n",
    );
    local.write("b.csv", "a,b\nx,1\n1,y\n[],\"{\"\"c\"\":1}\"\n");
    for (file, first) in [("b.jsonl", "true"), ("b.csv", "[]")] {
        local.csv(&format!("COPY (SELECT * FROM '@/{file}' OFFSET 2) TO '@/out.jsonl'"));
        let expected = format!(r#"{{"a":"{first}","b":"{{\"c\":1}}"}}"#);
        assert_eq!(fs::read_to_string(local.path("out.jsonl")).unwrap().trim(), expected);
    }
}

#[test]
fn text_that_is_combined_with_mixed_values_stays_text() {
    let mut local = Local::new();
    local.write(
        "a.jsonl",
        "{\"v\":1,\"o\":{\"v\":1},\"l\":[1]}\n{\"v\":\"x\",\"o\":{\"v\":\"x\"},\"l\":[\"x\"]}\n",
    );
    local.write("b.jsonl", "{\"v\":\"12\",\"o\":{\"v\":\"12\"},\"l\":[\"12\"]}\n");
    for rows in [
        "SELECT o FROM '@/a.jsonl' UNION ALL SELECT o FROM '@/b.jsonl'",
        "SELECT l FROM '@/b.jsonl' UNION ALL SELECT l FROM '@/a.jsonl'",
        "SELECT a.l || b.l AS l FROM '@/b.jsonl' b, '@/a.jsonl' a",
        "WITH RECURSIVE r AS (SELECT v, 1 AS n FROM '@/a.jsonl' UNION ALL SELECT b.v, 2 FROM r, '@/b.jsonl' b WHERE n = 1) SELECT v FROM r",
    ] {
        let count = local.csv(&format!("COPY ({rows}) TO '@/out.jsonl'"));
        assert!(count.starts_with("count"), "{count}");
        assert!(fs::read_to_string(local.path("out.jsonl")).unwrap().contains("\"12\""), "{rows}");
    }
}

#[test]
fn extracted_json_is_written_as_json() {
    let mut local = Local::new();
    let rows = r#"SELECT d -> 'a' AS a, d -> 'b' AS b, d -> 'c' AS c, d ->> 'b' AS t, coalesce(d ->> 'x', d ->> 'a') AS u
                  FROM (VALUES ('{"a":"12","b":7,"c":{"n":1.0}}')) t(d)"#;
    local.csv(&format!("COPY ({rows}) TO '@/out.jsonl'"));
    let expected = r#"{"a":"12","b":7,"c":{"n":1.0},"t":"7","u":"12"}"#;
    assert_eq!(fs::read_to_string(local.path("out.jsonl")).unwrap().trim(), expected);
}

#[test]
fn lists_of_mixed_values_and_times_pass_through_every_operator() {
    let mut local = Local::new();
    local.write(
        "a.jsonl",
        "{\"i\":1,\"l\":[100,9],\"t\":[\"2026-01-01\"]}\n{\"i\":2,\"l\":[\"x\"],\"t\":[]}\n",
    );
    local.write("b.jsonl", "{\"n\":1}\n");
    for rows in [
        "SELECT l, t FROM a, '@/b.jsonl' WHERE i = 1",
        "SELECT lag(l) OVER w AS l, lag(t) OVER w AS t FROM a WINDOW w AS (ORDER BY i) ORDER BY i DESC LIMIT 1",
        "SELECT (SELECT l FROM a WHERE i = 1) AS l, (SELECT t FROM a WHERE i = 1) AS t",
        "SELECT first_value(l ORDER BY i) AS l, max(t) AS t FROM a",
        "SELECT any_value(l) AS l, (array_agg(t ORDER BY i))[1] AS t FROM a WHERE i = 1 GROUP BY i",
    ] {
        let rows = format!(
            "WITH a AS (SELECT * FROM '@/a.jsonl') SELECT array_sort(l) AS l, t FROM ({rows})"
        );
        assert_eq!(local.csv(&format!("COPY ({rows}) TO '@/out.jsonl'")), "count\n1\n", "{rows}");
        let written = fs::read_to_string(local.path("out.jsonl")).unwrap();
        assert_eq!(written, "{\"l\":[9,100],\"t\":[\"2026-01-01\"]}\n", "{rows}");
    }
}

#[test]
fn a_null_key_has_its_own_partition() {
    let mut local = Local::new();
    let rows = "(SELECT * FROM (VALUES (1, 0, ''), (2, NULL, NULL), (3, 0, NULL)) v (id, k, s))";
    for format in ["PARQUET", "CSV", "JSON"] {
        local
            .csv(&format!("COPY {rows} TO '@/{format}/' STORED AS {format} PARTITIONED BY (k, s)"));
        assert_eq!(names(&local.path(format)), ["k=0", "k=__HIVE_DEFAULT_PARTITION__"]);
        assert_eq!(names(&local.path(format).join("k=0")), ["s=", "s=__HIVE_DEFAULT_PARTITION__"]);
        assert_eq!(local.csv(&format!("SELECT * FROM '@/{format}/' ORDER BY id")), "id\n1\n2\n3\n");
    }
    let keep = "OPTIONS ('execution.keep_partition_by_columns' true)";
    local.csv(&format!("COPY {rows} TO '@/kept/' STORED AS PARQUET PARTITIONED BY (k) {keep}"));
    assert_eq!(
        local.csv("SELECT id, k + 1 AS k FROM '@/kept/' ORDER BY id"),
        "id,k\n1,1\n2,\n3,1\n"
    );
}

#[test]
fn json_keeps_the_floats_that_are_not_finite() {
    let mut local = Local::new();
    let rows = "SELECT x::DOUBLE AS x FROM (VALUES ('NaN'), ('-inf'), ('1.5'), (NULL)) v (x)";
    local.csv(&format!("COPY ({rows}) TO '@/a.jsonl'"));
    let lines = "{\"x\":\"NaN\"}\n{\"x\":\"-Infinity\"}\n{\"x\":1.5}\n";
    assert_eq!(fs::read_to_string(local.path("a.jsonl")).unwrap(), format!("{lines}{{}}\n"));
    assert_eq!(local.query(rows, Format::Json), format!("{lines}{{\"x\":null}}\n"));
}

#[test]
fn the_statistics_of_parquet_hide_no_nan() {
    let mut local = Local::new();
    local.csv(
        "COPY (VALUES (1.0e0, 1e0), (2.0e0, 1e0), ('NaN'::DOUBLE, 'NaN'::DOUBLE)) TO '@/a.parquet'",
    );
    for (query, expected) in [
        ("count(*) AS x FROM '@/a.parquet' WHERE column1 > 5", "x\n1\n"),
        ("max(column1) AS x FROM '@/a.parquet'", "x\nNaN\n"),
        ("column2 AS x FROM '@/a.parquet' ORDER BY column1 DESC LIMIT 1", "x\nNaN\n"),
    ] {
        assert_eq!(local.csv(&format!("SELECT {query}")), expected, "{query}");
    }
}

#[test]
fn instants_of_a_file_are_in_the_zone_of_the_session() {
    let mut local = Local::new();
    for file in ["@/a.arrow", "@/a.parquet"] {
        let time = "TIMESTAMP '2026-01-01 23:30:00' AT TIME ZONE 'UTC'";
        local.csv(&format!(
            "COPY (SELECT {time} AS t, [{time}] AS l, {{k: {time}}} AS m) TO '{file}'"
        ));
        let found = local.csv(&format!(
            "SET TIME ZONE 'Europe/Berlin'; SELECT t::DATE AS d, l[1] AS e FROM '{file}' WHERE t > '2026-01-02 00:00' AND m['k']::DATE = t::DATE"
        ));
        assert_eq!(found, "d,e\n2026-01-02,2026-01-02T00:30:00+01:00\n", "{file}");
    }
}

#[test]
fn instants_stay_instants_without_a_session_zone() {
    let mut local = Local::new();
    local.csv("COPY (SELECT TIMESTAMPTZ '2026-01-01 23:30Z' AS t) TO '@/a.csv'");
    assert_eq!(fs::read_to_string(local.path("a.csv")).unwrap(), "t\n2026-01-01T23:30:00Z\n");
    local.csv("COPY (SELECT TIMESTAMPTZ '2026-01-01 23:30Z' AS t) TO '@/a.parquet'");
    local.csv(
        "CREATE EXTERNAL TABLE e STORED AS PARQUET LOCATION '@/a.parquet'; SET TIME ZONE 'Asia/Tokyo'; COPY e TO '@/b.csv'",
    );
    assert_eq!(fs::read_to_string(local.path("b.csv")).unwrap(), "t\n2026-01-02T08:30:00+09:00\n");
}

#[test]
fn external_tables_read_inserted_local_times_in_the_session_zone() {
    let noon = "'2026-03-01 12:00:00'";
    for (format, setting) in [("PARQUET", ""), ("CSV", "SET TIME ZONE 'Europe/Berlin';")] {
        let mut local = Local::new();
        fs::create_dir(local.path("d")).unwrap();
        let found = local.csv(&format!(
            "{setting} CREATE EXTERNAL TABLE e (t TIMESTAMPTZ) STORED AS {format} LOCATION '@/d/';
            SET TIME ZONE 'Asia/Tokyo';
            INSERT INTO e (t) VALUES ({noon});
            INSERT INTO e (t) VALUES (TIMESTAMP {noon}), (TIMESTAMPTZ {noon}), ('2026-03-01T03:00:00Z');
            INSERT INTO e SELECT {noon};
            SET TIME ZONE 'UTC';
            SELECT t, count(*) AS n FROM e GROUP BY t"
        ));
        assert_eq!(found, "t,n\n2026-03-01T03:00:00Z,5\n", "{format}");
    }
}

#[test]
fn nans_of_a_parquet_file_are_equal_whatever_their_bits() {
    let mut local = Local::new();
    let values = [-f64::NAN, f64::NAN, f64::from_bits(f64::NAN.to_bits() + 1), 1.0];
    let column: ArrayRef = Arc::new(Float64Array::from(values.to_vec()));
    let rows = RecordBatch::try_from_iter([("x", column)]).unwrap();
    let file = fs::File::create(local.path("a.parquet")).unwrap();
    let mut writer = ArrowWriter::try_new(file, rows.schema(), None).unwrap();
    writer.write(&rows).unwrap();
    writer.close().unwrap();
    let groups = "SELECT x, count(*) AS n FROM '@/a.parquet' WHERE x > 0 GROUP BY x ORDER BY x";
    assert_eq!(local.csv(groups), "x,n\n1.0,1\nNaN,3\n");
    assert_eq!(local.csv("SELECT min(x) AS a, max(x) AS b FROM '@/a.parquet'"), "a,b\n1.0,NaN\n");
}

#[test]
fn text_files_have_the_offset_of_the_session_zone() {
    let mut local = Local::new();
    local.csv("CREATE TABLE a AS SELECT TIMESTAMPTZ '2150-07-01 12:00Z' AS t");
    local.csv("SET TIME ZONE 'Europe/Berlin'; COPY a TO '@/a.csv'; COPY a TO '@/a.json'");
    let [csv, json] = ["a.csv", "a.json"].map(|it| fs::read_to_string(local.path(it)).unwrap());
    assert_eq!(csv, "t\n2150-07-01T14:00:00+02:00\n");
    assert_eq!(json, "{\"t\":\"2150-07-01T14:00:00+02:00\"}\n");
}

#[test]
fn a_failed_copy_leaves_the_target_unchanged() {
    let mut local = Local::new();
    for (target, options) in [
        ("@/a.csv", ""),
        ("@/d/", "STORED AS PARQUET"),
        ("@/p/", "STORED AS CSV PARTITIONED BY (k)"),
        ("memory:///a.csv.gz", ""),
        ("memory:///d/", "STORED AS JSON"),
    ] {
        local.csv(&format!("COPY (SELECT 7 AS n, 'a' AS k) TO '{target}' {options}"));
        let failed = local.csv(&format!("COPY {FAILING} TO '{target}' {options}"));
        assert!(failed.contains("division by zero"), "{failed}");
        assert_eq!(local.csv(&format!("SELECT n FROM '{target}'")), "n\n7\n", "{target}");
    }
    assert_eq!(names(&local.path("")), ["a.csv", "d", "p"]);
}

#[test]
fn a_directory_loses_the_files_of_earlier_runs_and_no_others() {
    let mut local = Local::new();
    fs::create_dir(local.path("shared")).unwrap();
    local.write("shared/customersbackup1.csv", "n\n100\n");
    for (target, others) in [("@/own", 0), ("@/shared", 100), ("memory:///d", 0)] {
        for (n, partitions) in
            [(1, ""), (2, "PARTITIONED BY (k)"), (4, "PARTITIONED BY (k)"), (8, "")]
        {
            let rows = format!("(SELECT {n} AS n, 'k{n}' AS k)");
            let options = format!("STORED AS TSV {partitions} OPTIONS (overwrite true)");
            local.csv(&format!("COPY {rows} TO '{target}' {options}"));
            let sum = local.csv(&format!("SELECT sum(n) AS n FROM '{target}/'"));
            assert_eq!(sum, format!("n\n{}\n", n + others), "{target}");
        }
    }
    assert_eq!(names(&local.path("own")).len(), 1);
}

#[test]
fn partitions_of_earlier_runs_are_deleted_only_with_overwrite() {
    let mut local = Local::new();
    for target in ["@/d/", "memory:///d/"] {
        for (n, key, options, is_refused, sum) in [
            (1, "a", ", PARTITION_BY k", false, 1),
            (2, "b", ", PARTITION_BY k", false, 3),
            (4, "b", ", PARTITION_BY k", true, 3),
            (8, "c", "", true, 3),
            (8, "c", ", PARTITION_BY n", true, 3),
            (16, "c", ", PARTITION_BY k, OVERWRITE", false, 16),
            (32, "c", ", OVERWRITE true", false, 32),
            (64, "c", "", false, 64),
            (128, "c", ", PARTITION_BY k", true, 64),
        ] {
            let rows = format!("(SELECT {n} AS n, '{key}' AS k)");
            let result = local.csv(&format!("COPY {rows} TO '{target}' (FORMAT csv{options})"));
            assert_eq!(result.contains("earlier COPY"), is_refused, "{target} {n}: {result}");
            let found = local.csv(&format!("SELECT sum(n) AS n FROM '{target}'"));
            assert_eq!(found, format!("n\n{sum}\n"), "{target} {n}");
        }
    }
}

#[test]
fn a_copy_can_replace_its_own_input() {
    let mut local = Local::new();
    local.write("a.csv", "n\n1\n");
    let sql = "COPY (SELECT n + 1 AS n FROM '@/a.csv') TO '@/a.csv'; SELECT * FROM '@/a.csv'";
    assert_eq!(local.csv(sql), "n\n2\n");
}

#[test]
fn a_copy_removes_the_staging_directories_of_killed_processes_only() {
    let mut local = Local::new();
    for name in [".pyralog-copy-killed/encoded", ".pyralog-copy-running/encoded"] {
        fs::create_dir_all(local.path(name)).unwrap();
    }
    let running =
        fs::OpenOptions::new().read(true).open(local.path(".pyralog-copy-running")).unwrap();
    running.lock().unwrap();
    local.csv("COPY (SELECT 1 AS n) TO '@/a.csv'");
    assert_eq!(names(&local.path("")), [".pyralog-copy-running", "a.csv"]);
}

#[test]
fn mixed_values_keep_their_order_in_every_format() {
    let mut local = Local::new();
    local.write("a.jsonl", "{\"v\":9}\n{\"v\":10}\n{\"v\":\"a,\\\"\"}\n");
    let rows = "(SELECT coalesce(v, '') AS v, CAST(v AS TEXT) AS t, 'x' AS k FROM '@/a.jsonl')";
    for (target, options) in [
        ("b.parquet", ""),
        ("b.arrow", ""),
        ("b.json.gz", ""),
        ("d/", "STORED AS JSON PARTITIONED BY (k)"),
    ] {
        local.csv(&format!("COPY {rows} TO '@/{target}' {options}"));
        let sql = format!("SELECT max(v) AS v, max(t) AS t FROM '@/{target}' WHERE t < 'a'");
        assert_eq!(local.csv(&sql), "v,t\n10,9\n", "{target}");
        let sql = format!("SELECT max(v) AS v FROM '@/{target}'");
        assert_eq!(local.csv(&sql), "v\n\"a,\"\"\"\n", "{target}");
    }
}

#[test]
fn a_string_that_looks_like_a_number_stays_a_string_in_a_columnar_file() {
    let mut local = Local::new();
    local.write("a.jsonl", "{\"v\":9}\n{\"v\":\"12\"}\n");
    for target in ["b.parquet", "b.arrow"] {
        local.csv(&format!("COPY (SELECT v FROM '@/a.jsonl') TO '@/{target}'"));
        local.csv(&format!("COPY (SELECT v FROM '@/{target}') TO '@/out.jsonl'"));
        let written = fs::read_to_string(local.path("out.jsonl")).unwrap();
        assert_eq!(written, "{\"v\":\"9\"}\n{\"v\":\"12\"}\n", "{target}");
    }
}

#[test]
fn a_null_struct_in_a_file_has_null_fields() {
    let fields = [("required", false), ("optional", true)];
    let fields = fields.map(|(name, is_nullable)| Field::new(name, DataType::Float64, is_nullable));
    let values: ArrayRef = Arc::new(Float64Array::from(vec![1.0, 2.0, 3.0]));
    let nulls = Some(vec![true, false, true].into());
    let structs = StructArray::new(fields.to_vec().into(), vec![values; 2], nulls);
    let rows = RecordBatch::try_from_iter([("s", Arc::new(structs) as ArrayRef)]).unwrap();
    let mut local = Local::new();
    write_foreign(&rows, &local.path("a.parquet"), &local.path("a.arrow"));
    for file in ["a.parquet", "a.arrow"] {
        let sql = format!("SELECT count(s.required) AS n, sum(s.optional) AS sum FROM '@/{file}'");
        assert_eq!(local.csv(&sql), "n,sum\n2,4.0\n", "{file}");
        let sql = format!("SELECT count(*) AS n FROM '@/{file}' WHERE s.required IS NULL");
        assert_eq!(local.csv(&sql), "n\n1\n", "{file}");
    }
}

#[test]
fn json_output_has_no_repeated_keys() {
    let sql = "SELECT * FROM (SELECT 1 AS id) a, (SELECT 2 AS id, 3 AS id_2) b";
    assert_eq!(Local::new().query(sql, Format::Json), "{\"id\":1,\"id_2_2\":2,\"id_2\":3}\n");
}

#[test]
fn a_url_with_a_password_is_refused() {
    let error = Local::new().csv("COPY (SELECT 1) TO 's3://key:hush@bucket/a.csv'");
    assert!(error.contains("do not belong in the URL"), "{error}");
}
