//! `UPDATE`, `DELETE` and `INSERT` on temporary tables.

use crate::databases::Shop;
use crate::files::Local;

const TABLE: &str = "CREATE TABLE t AS SELECT id, s, {'os': s} AS d, 7 AS n FROM (VALUES (1, 'Paid'), (2, ' '), (3, NULL)) v(id, s)";

#[test]
fn a_change_affects_exactly_the_matching_rows() {
    for (change, expected) in [
        ("DELETE FROM t WHERE n IS NULL", "1,7 2,7 3,7"),
        ("DELETE FROM t WHERE s = 'a' AND s = 'b'", "1,7 2,7 3,7"),
        ("DELETE FROM t WHERE false", "1,7 2,7 3,7"),
        ("DELETE FROM t WHERE s <> 'Paid'", "1,7 3,7"),
        ("DELETE FROM t", ""),
        ("TRUNCATE T", ""),
        ("DELETE FROM t WHERE coalesce(trim(s), '') = ''", "1,7"),
        ("DELETE FROM t WHERE d.os = 'Paid'", "2,7 3,7"),
        ("DELETE FROM t WHERE id NOT IN (SELECT max(id) FROM t)", "3,7"),
        ("UPDATE t SET n = 0 WHERE false", "1,7 2,7 3,7"),
        ("UPDATE t SET n = id, id = n WHERE id = 2", "1,7 7,2 3,7"),
        ("UPDATE t SET n = 6 / (id - 1) WHERE id > 1", "1,7 2,6 3,3"),
        ("UPDATE t x SET n = NULL WHERE lower(x.s) = 'paid' OR lower(s) = 'open'", "1, 2,7 3,7"),
        ("UPDATE t SET n = (SELECT sum(id) FROM t) WHERE id = 3", "1,7 2,7 3,6"),
        ("UPDATE t SET n = (SELECT count(*) FROM t u WHERE u.id = t.id - 1)", "1,0 2,1 3,1"),
        ("DELETE FROM t WHERE EXISTS (SELECT 1 FROM t u WHERE u.id = t.id + 2)", "2,7 3,7"),
        ("INSERT INTO t (id) VALUES (4)", "1,7 2,7 3,7 4,"),
    ] {
        let found = Local::new().csv(&format!("{TABLE}; {change}; SELECT id, n FROM t"));
        let (_, rows) = found.split_once("id,n\n").unwrap_or(("", &found));
        assert_eq!(rows.lines().collect::<Vec<_>>().join(" "), expected, "{change}");
    }
}

#[test]
fn a_failure_changes_nothing() {
    let mut local = Local::new();
    local.csv(TABLE);

    for (change, message) in [
        ("UPDATE t SET n = 6 / (3 - id)", "zero"),
        ("UPDATE t SET n = 1, N = 2", "more than once"),
        ("UPDATE t SET d.id = 1", "no column"),
        ("DELETE FROM t LIMIT 1", "LIMIT"),
    ] {
        let found = local.csv(change);
        assert!(found.starts_with("error") && found.contains(message), "{change}: {found}");
    }
    assert_eq!(local.csv("SELECT sum(n) AS n FROM t"), "n\n21\n");
    assert_eq!(local.csv("DELETE FROM t WHERE id > 1"), "count\n2\n");
}

#[test]
fn a_declared_column_stays_not_null() {
    let sql = "CREATE TABLE t (n INT NOT NULL); INSERT INTO t VALUES (1); UPDATE t SET n = NULL";
    assert!(Local::new().csv(sql).contains("not-null"));
}

#[test]
fn a_stored_value_is_not_silently_changed() {
    for (script, message) in [
        (
            "CREATE TABLE t AS SELECT {'n': 1::DECIMAL(38, 2)} AS s; INSERT INTO t SELECT {'n': 12345678901234567.89}; SELECT s.n FROM t",
            "12345678901234567.89",
        ),
        ("CREATE TABLE t (r REAL); INSERT INTO t VALUES (1e300)", "out of range"),
        ("SELECT '1e300'::REAL", "out of range"),
        ("SELECT [[1.5], [-1e300]]::REAL[][]", "out of range"),
        (
            "CREATE TABLE t AS SELECT {'r': 1::REAL} AS s; UPDATE t SET s = {'r': 1e39}",
            "out of range",
        ),
        ("CREATE TABLE t (n INT AUTO_INCREMENT)", "AUTO_INCREMENT"),
        (
            "CREATE TABLE t (n INT); CREATE VIEW t AS SELECT 1 AS n; INSERT INTO t VALUES (2)",
            "is a view",
        ),
        ("CREATE TABLE t (b BYTEA); INSERT INTO t VALUES ('\\x4142'); FROM t", "b\n4142\n"),
        (
            "CREATE TABLE t AS SELECT '2026-01-01T10:00:00+02:00' AS s; UPDATE t SET s = s::TIMESTAMPTZ; FROM t",
            "08:00:00+00",
        ),
        ("CREATE TABLE t AS FROM t", "would hide"),
        ("COPY (SELECT 1) TO '~/x.csv'", "home directory"),
        ("CREATE TABLE t (d DATE); INSERT INTO t VALUES (20260101)", "without a cast"),
    ] {
        let mut local = Local::new();
        let found = local.csv(script) + &local.warnings();
        assert!(found.contains(message), "{script}: {found}");
    }
    let sql = "SELECT TRY_CAST(1e300 AS REAL) IS NULL AS a, 'inf'::DOUBLE::REAL AS b";
    assert_eq!(Local::new().csv(sql), "a,b\ntrue,Infinity\n");
    let sql = "SELECT TRY_CAST(['1e39', '2'] AS REAL[])::TEXT AS a, '-Infinity'::REAL AS b";
    assert_eq!(Local::new().csv(sql), "a,b\n,-Infinity\n");
}

#[test]
fn a_default_keeps_its_digits() {
    let sql =
        "CREATE TABLE t (id INT, s TEXT DEFAULT 1.50, q TEXT DEFAULT 'a''''b', e TEXT DEFAULT NULL,
                   d DECIMAL(30, 20) DEFAULT 0.12345678901234567891, n INT DEFAULT 7);
               INSERT INTO t (id) VALUES (1); SELECT * FROM t";
    assert_eq!(Local::new().csv(sql), "id,s,q,e,d,n\n1,1.50,a''b,,0.12345678901234567891,7\n");
}

#[test]
fn a_view_cannot_hide_a_new_table() {
    let found = Local::new().csv("CREATE VIEW t AS SELECT 1 AS n; CREATE TABLE T AS SELECT 2 AS n");
    assert!(found.contains("view `T` already exists"), "{found}");
}

#[test]
fn no_change_reaches_the_table_that_a_temporary_table_hides() {
    let shop = Shop::new("CREATE DATABASE empty");
    shop.run("CREATE TABLE t (id INT PRIMARY KEY); CREATE TABLE u (id INT PRIMARY KEY); INSERT INTO t VALUES (1)").unwrap();
    for (change, is_supported) in [
        ("DELETE FROM T", true),
        ("UPDATE T SET id = 5", true),
        ("INSERT INTO T VALUES (3)", true),
        ("TRUNCATE t", true),
        ("DROP TABLE T", true),
        ("TRUNCATE u, t", false),
        ("CREATE TEMP TABLE v (n INT); DROP TABLE IF EXISTS v, w, t", true),
        ("ALTER TABLE t ADD COLUMN n INT", false),
        ("WITH x AS (DELETE FROM t RETURNING id) SELECT * FROM x", false),
        ("COPY t FROM 'rows.csv'", false),
    ] {
        match shop
            .run(&format!("USE empty; CREATE TEMP TABLE T AS SELECT 2 AS id; USE shop; {change}"))
        {
            Ok(_) => assert!(is_supported, "{change}"),
            Err(error) => {
                assert!(!is_supported && error.contains("temporary table"), "{change}: {error}");
            }
        }
        assert_eq!(shop.run("SELECT * FROM t").unwrap().trim(), "id\n1", "{change}");
    }
}

#[test]
fn a_new_table_is_the_one_that_later_statements_see() {
    let shop = Shop::new("SELECT 1 AS id INTO t UNION ALL SELECT 2");
    shop.check("SELECT sum(id) AS n FROM t", "n\n3\n");
    shop.check("SELECT id INTO TEMP u FROM t WHERE id = 2; FROM u", "id\n2\n");
    assert!(shop.run("FROM u").is_err());
    let clash = shop.run("CREATE TEMP TABLE U AS FROM t; CREATE TABLE u AS FROM u").unwrap_err();
    assert!(clash.contains("temporary table `u` already exists"), "{clash}");
    for create in [
        "CREATE OR REPLACE TEMP TABLE t AS FROM t",
        "CREATE TEMP TABLE IF NOT EXISTS T (id INT)",
        "CREATE OR REPLACE EXTERNAL TABLE t (id INT) STORED AS CSV LOCATION 'none.csv'",
    ] {
        assert!(shop.run(create).unwrap_err().contains("already has a table"), "{create}");
    }
}

#[test]
fn the_time_of_an_inserted_record_is_read_like_a_cast() {
    let shop = Shop::new("");
    shop.served.fill("w", 1, [r#"{"n":0}"#]);
    shop.run("INSERT INTO w (n, _time) VALUES (1, '2020-01-01 10:00')").unwrap();
    shop.check("SELECT _time FROM w WHERE n = 1", "2020-01-01T10:00:00Z\n");
    for number in ["1700000000", "1700000000000", "1.7e15::float8", "1700000000000000000"] {
        shop.run(&format!("INSERT INTO w (n, _time) VALUES (2, {number})")).unwrap();
    }
    shop.check("SELECT count(*) FROM w WHERE _time = to_timestamp(1700000000)", "\n4\n");
    assert!(shop.run("INSERT INTO w (n, _time) VALUES (3, 5)").unwrap_err().contains("1973"));
}
