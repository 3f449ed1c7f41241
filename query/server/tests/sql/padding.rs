//! The trailing zeros of `numeric` and the blanks of `char(n)` outside the `PostgreSQL` port.

use std::fs;

use crate::databases::Shop;

const TABLE: &str =
    "CREATE TABLE t (id INT PRIMARY KEY, p NUMERIC, c CHAR(3)); CREATE CHANGEFEED FOR t INTO feed;
                     INSERT INTO t VALUES (1, 19.90, 'a'), (2, 7, NULL), (3, NULL, 'abc')";
const ROWS: &str = "SELECT p, c, coalesce(c, 'z ') AS d FROM t ORDER BY id";
const CSV: &str = "p,c,d\n19.90,\"a  \",\"a  \"\n7,,\"z \"\n,abc,abc\n";

#[test]
fn files_keep_the_padding() {
    let shop = Shop::new(TABLE);
    let export = |name: &str| {
        let path = shop.cache.path().join(name).display().to_string();
        shop.run(&format!("COPY ({ROWS}) TO '{path}'")).unwrap();
        path
    };
    assert_eq!(fs::read_to_string(export("t.csv")).unwrap(), CSV);
    let json = fs::read_to_string(export("t.jsonl")).unwrap();
    assert!(
        json.starts_with("{\"p\":19.90,\"c\":\"a  \",\"d\":\"a  \"}\n{\"p\":7,\"d\":\"z \"}\n"),
        "{json}"
    );
    let parquet = format!(
        "SELECT trim_scale(sum(p)) AS p, min(d) || '|' AS d FROM '{}'",
        export("t.parquet")
    );
    shop.check(&parquet, "p,d\n26.9,a  |\n");
}

#[test]
fn results_keep_the_padding() {
    let shop = Shop::new(TABLE);
    shop.check(ROWS, CSV);
    shop.check("SELECT sum(p) FROM t", "sum\n26.90\n");
    let print = |format| {
        let sql = "SELECT p, c, ARRAY[p, 1] AS l FROM t WHERE id = 1";
        let output = shop.command_in(sql, format).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    assert_eq!(print("json"), "{\"p\":19.90,\"c\":\"a  \",\"l\":[19.90,1]}\n");
    assert!(print("table").contains("19.90  a    [19.90,1]"));
    assert!(!print("arrow").contains("$width"));
    assert!(!print("parquet").contains("$width"));
}

#[test]
fn feeds_and_logs_keep_the_padding() {
    let shop = Shop::new(TABLE);
    let after = r#"SELECT count(*) AS n FROM feed WHERE value LIKE '%"after":{"id":1,"p":19.90,"c":"a  "}%'"#;
    shop.check(after, "n\n1\n");
    shop.served.fill("copies", 1, []);
    shop.run("INSERT INTO copies SELECT p AS _key, p, c FROM t WHERE id = 1").unwrap();
    shop.check(
        "SELECT _key, value FROM copies",
        "19.90,\"{\"\"p\"\":19.90,\"\"c\"\":\"\"a  \"\"}\"\n",
    );
}

#[test]
fn plain_numerics_work_with_indexes_columnar_files_and_temporary_tables() {
    let shop = Shop::new(
        "CREATE TABLE t (id INT PRIMARY KEY, p NUMERIC) CLUSTER BY (p); CREATE INDEX ON t (p);
         INSERT INTO t SELECT i, nullif(i % 100, 0) * 0.50 FROM generate_series(1, 70000) s (i); ANALYZE t",
    );
    assert!(shop.run("EXPLAIN SELECT id FROM t WHERE p > 49").unwrap().contains("IndexScanExec"));
    shop.check("SELECT count(*) AS n FROM t WHERE p > 49", "n\n700\n");
    shop.check(
        "SELECT count(p) AS n, max(p) AS p, sum(p) AS s FROM t",
        "n,p,s\n69300,49.50,1732500.00\n",
    );
    shop.check(
        "CREATE TEMP TABLE few AS SELECT p FROM t WHERE id < 4; SELECT max(p) AS p FROM few",
        "p\n1.50\n",
    );
    shop.check(
        "CREATE TEMP TABLE few AS SELECT id, p, nullif(chr(96 + id), 'b')::char(2) AS c FROM t WHERE id < 3;
         INSERT INTO few (id, p) VALUES (3, 7), (4, 0.125); UPDATE few SET p = 2.000 WHERE id = 2;
         SELECT p * 2 AS p, c = 'a ' AS e FROM few ORDER BY id",
        "count\n2\ncount\n1\np,e\n1.00,true\n4.000,\n14,\n0.250,\n",
    );
}

#[test]
fn equal_numerics_are_one_key_for_a_schema_category() {
    let shop = Shop::new(
        "CREATE TABLE rates (r NUMERIC PRIMARY KEY); CREATE TABLE loans (id INT PRIMARY KEY, r NUMERIC);
         CREATE SCHEMA CATEGORY bank AS (ARROW rate: loans (r) -> rates);
         INSERT INTO rates VALUES (1.50); INSERT INTO loans VALUES (1, 1.500)",
    );
    assert!(shop.run("DELETE FROM rates").unwrap_err().contains("violates the arrow"));
}

#[test]
fn trailing_blanks_do_not_matter_in_a_reference_to_a_char() {
    let shop = Shop::new(
        "CREATE TABLE p (a CHAR(3), b CHAR(3), PRIMARY KEY (a, b));
         CREATE TABLE c (id INT PRIMARY KEY, a TEXT, b VARCHAR(9), FOREIGN KEY (a, b) REFERENCES p ON DELETE CASCADE ON UPDATE CASCADE);
         INSERT INTO p VALUES ('x', 'y'), ('x', 'y z'), ('x z', 'y'), ('', '');
         INSERT INTO c VALUES (1, 'x', 'y'), (2, 'x  ', 'y'), (3, 'x', 'y     '), (4, 'x ', 'y '), (5, 'x ', 'y z '), (6, 'x z', 'y'), (7, ' ', '')",
    );
    assert!(
        shop.run("INSERT INTO c VALUES (8, ' x', 'y')")
            .unwrap_err()
            .contains("violates the foreign key")
    );
    shop.run("DELETE FROM p WHERE a = 'x' AND b = 'y'; UPDATE p SET b = 'n' WHERE a = ''").unwrap();
    shop.check(
        "SELECT id, a || '|' || b || '|' AS k FROM c ORDER BY id",
        "id,k\n5,x |y z |\n6,x z|y|\n7,|n|\n",
    );
}

#[test]
fn trailing_blanks_do_not_matter_in_an_arrow_to_a_char() {
    let shop = Shop::new(
        "CREATE TABLE p (k CHAR(3) PRIMARY KEY, v CHAR(3)); CREATE TABLE c (id INT PRIMARY KEY, k VARCHAR(5), v VARCHAR(5));
         CREATE SCHEMA CATEGORY s AS (ARROW up: c (k) -> p, ARROW own: c (v) -> VALUE, ARROW theirs: p (v) -> VALUE, EQUATION up.theirs = own);
         INSERT INTO p VALUES ('x', 'v'); INSERT INTO c VALUES (1, 'x  ', 'v ')",
    );
    assert!(shop.run("DELETE FROM p").unwrap_err().contains("violates the arrow"));
    assert!(shop.run("UPDATE p SET v = 'w'").unwrap_err().contains("violates the equation"));
}

#[test]
fn a_column_cannot_have_several_lengths() {
    let failure = Shop::new(TABLE).run(&format!("CREATE TABLE u AS {ROWS}")).unwrap_err();
    assert!(failure.contains("with several lengths"), "{failure}");
}

#[test]
fn a_feed_keeps_the_text_of_its_keys() {
    let shop =
        Shop::new("CREATE TABLE t (c CHAR(3) PRIMARY KEY); CREATE CHANGEFEED FOR t INTO feed");
    for change in ["CHAR(5)", "CHAR(3) USING upper(c)"] {
        let failure = shop.run(&format!("ALTER TABLE t ALTER c TYPE {change}")).unwrap_err();
        assert!(failure.contains("keys of the change feed"), "{failure}");
    }
}

#[test]
fn a_default_keeps_its_value_in_a_new_type() {
    let shop = Shop::new(
        "CREATE TABLE t (id INT, a BOOL DEFAULT 'yes', b INT DEFAULT '007', c CHAR(3) DEFAULT 'b ', d JSONB DEFAULT '{\"a\":1}');
         ALTER TABLE t ALTER a TYPE TEXT, ALTER b TYPE TEXT, ALTER c TYPE TEXT, ALTER d TYPE TEXT; INSERT INTO t (id) VALUES (1)",
    );
    shop.check("SELECT a, b, c || '|' AS c, length(d) AS d FROM t", "a,b,c,d\ntrue,7,b|,8\n");
}

#[test]
fn a_value_can_be_padded_and_trimmed_in_one_query() {
    let shop =
        Shop::new("CREATE TABLE t (c CHAR(3), v VARCHAR(5)); INSERT INTO t VALUES ('a', 'a')");
    shop.check("SELECT c = v AS e, greatest(c, v) AS g FROM t", "e,g\ntrue,\"a  \"\n");
}
