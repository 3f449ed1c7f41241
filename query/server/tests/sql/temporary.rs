//! `UPDATE`, `DELETE` and `INSERT` on temporary tables.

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
        ("DELETE FROM t WHERE coalesce(trim(s), '') = ''", "1,7"),
        ("DELETE FROM t WHERE d.os = 'Paid'", "2,7 3,7"),
        ("DELETE FROM t WHERE id NOT IN (SELECT max(id) FROM t)", "3,7"),
        ("UPDATE t SET n = 0 WHERE false", "1,7 2,7 3,7"),
        ("UPDATE t SET n = id, id = n WHERE id = 2", "1,7 7,2 3,7"),
        ("UPDATE t SET n = 6 / (id - 1) WHERE id > 1", "1,7 2,6 3,3"),
        ("UPDATE t x SET n = NULL WHERE lower(x.s) = 'paid' OR lower(s) = 'open'", "1, 2,7 3,7"),
        ("UPDATE t SET n = (SELECT sum(id) FROM t) WHERE id = 3", "1,7 2,7 3,6"),
        ("INSERT INTO t (id) VALUES (4)", "1,7 2,7 3,7 4,"),
    ] {
        let found = Local::new().csv(&format!("{TABLE}; {change}; SELECT id, n FROM t"));
        let (_, rows) = found.split_once("id,n\n").unwrap_or(("", &found));
        assert_eq!(rows.lines().collect::<Vec<_>>().join(" "), expected, "{change}");
    }
}

#[test]
fn a_plan_or_a_failure_changes_nothing() {
    let mut local = Local::new();
    local.csv(TABLE);
    assert!(local.csv("EXPLAIN DELETE FROM t").contains("sink=Delete"));
    for (change, message) in [
        ("UPDATE t SET n = 6 / (3 - id)", "zero"),
        ("UPDATE t SET n = 1, N = 2", "twice"),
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
    assert!(Local::new().csv(sql).contains("non-nullable"));
}
