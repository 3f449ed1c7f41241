//! Column names without quotes match in any letter case, also if the tables of a statement spell them differently.

use crate::databases::Shop;
use crate::files::Local;

/// Returns the rows of a query on `p`, which has `id`, and `q`, which has `ID`, and then its warnings.
fn run(query: &str) -> (String, String) {
    let mut local = Local::new();
    local.write("p.jsonl", "{\"id\":1,\"m\":{\"id\":7}}\n{\"id\":2}\n");
    local.write("q.csv", "ID,v\n2,20\n3,30\n");
    let found = local.csv(&format!("WITH p AS (FROM '@/p.jsonl'), q AS (FROM '@/q.csv') {query}"));
    assert!(!found.starts_with("error"), "{query}: {found}");
    (found.lines().skip(1).collect::<Vec<_>>().join(" "), local.warnings())
}

#[test]
fn each_name_belongs_to_the_tables_of_its_own_query() {
    for (query, expected) in [
        ("SELECT id FROM p UNION ALL SELECT id FROM q ORDER BY id", "1 2 2 3"),
        ("SELECT t.id FROM q t UNION SELECT t.id FROM p t ORDER BY id", "1 2 3"),
        ("SELECT id FROM p WHERE id IN (SELECT id FROM q)", "2"),
        ("SELECT id FROM q WHERE id NOT IN (SELECT id FROM p)", "3"),
        ("SELECT p.id, q.id, v FROM p JOIN q ON p.id = q.id", "2,2,20"),
        ("SELECT id, v FROM p JOIN q USING (id)", "2,20"),
        ("SELECT * FROM q ANTI JOIN p USING (id)", "3,30"),
        ("SELECT id FROM p SEMI JOIN q USING (id)", "2"),
        ("SELECT id FROM p WHERE EXISTS (SELECT 1 FROM q WHERE id = p.id)", "2"),
        ("SELECT id FROM q WHERE EXISTS (SELECT 1 FROM p WHERE id = q.id)", "2"),
        ("SELECT v FROM q WHERE EXISTS (SELECT 1 FROM range(3) WHERE value = id)", "20"),
        ("SELECT (SELECT max(id) FROM p WHERE id < s.n) FROM (SELECT 2 AS N) s", "1"),
        ("SELECT ID FROM q WHERE ID IN (SELECT ID FROM (SELECT DISTINCT id FROM p) s)", "2"),
        (
            "SELECT Q.id, X.* FROM Q JOIN (SELECT id, 5 AS V FROM P) x ON x.id = q.id AND x.v < q.v",
            "2,2,5",
        ),
        ("SELECT q.id FROM q JOIN p ON p.id = 4 - q.id ORDER BY id", "2 3"),
        ("SELECT v AS V FROM q WHERE v > 20 GROUP BY v", "30"),
        ("SELECT count(*) FROM p WHERE EXISTS (SELECT 1 FROM q WHERE id = 3)", "2"),
        ("SELECT id, (SELECT max(id) FROM q) AS n FROM p GROUP BY id HAVING id > 1", "2,3"),
        (
            "SELECT id FROM p WHERE EXISTS (SELECT 1 FROM q WHERE EXISTS (SELECT 1 FROM range(3) WHERE value = id))",
            "1 2",
        ),
        ("SELECT count(*) FROM (SELECT 9 AS Value) s WHERE 1 IN (SELECT Value FROM range(2))", "1"),
        ("SELECT COLUMN1 FROM (VALUES (1)) UNION BY NAME SELECT 2 AS b ORDER BY B", ",2 1,"),
        ("SELECT m.id FROM p WHERE id < (SELECT min(id) FROM q)", "7"),
        ("SELECT sum(id) AS id FROM q WHERE id > (SELECT min(id) FROM p) ORDER BY id", "5"),
    ] {
        assert_eq!(run(query), (expected.to_owned(), String::new()), "{query}");
    }
}

#[test]
fn a_column_and_a_table_have_the_same_precedence_in_any_case() {
    for (query, expected) in [
        ("SELECT id / 9 AS id FROM q GROUP BY id", "0 0"),
        ("SELECT coalesce(id, 0) AS id FROM q WHERE v = 20 GROUP BY ROLLUP (id) ORDER BY 1", "0 2"),
        ("SELECT -id AS id FROM q QUALIFY row_number() OVER (ORDER BY id) = 1", "-2"),
        ("SELECT -q.id AS id FROM q GROUP BY q.id HAVING id = 3", "-3"),
        ("SELECT n / 9 AS n FROM (SELECT id AS N FROM q) GROUP BY n", "0 0"),
        ("SELECT v FROM q s WHERE v IN (SELECT s.v FROM q S WHERE v > 20)", "30"),
        ("SELECT MIN(V), max(v::DOUBLE) - min(V::DOUBLE) FROM q", "20,10.0"),
        ("SELECT M.id AS ID FROM p WHERE id = 1 GROUP BY M.id", "7"),
        (
            "SELECT m.id FROM (SELECT {'id': -id} AS m FROM p) s JOIN q ON q.id = 1 - m.id ORDER BY id",
            "-2 -1",
        ),
        (
            "SELECT v FROM q WHERE EXISTS (SELECT 1 FROM p WHERE p.ID = q.id AND EXISTS (SELECT 1 FROM range(3) WHERE value = p.ID))",
            "20",
        ),
        ("SELECT (SELECT count(*) FROM p HAVING count(*) < q.id) FROM q WHERE v = 30", "2"),
        ("SELECT -n AS n FROM (SELECT v AS n FROM q) QUALIFY rank() OVER (ORDER BY n) = 1", "-20"),
        ("SELECT sum(n) AS n FROM (SELECT v AS n FROM q) HAVING sum(n) = 50", "50"),
        ("SELECT n * 2 AS n FROM (SELECT v / 10 AS n FROM q) GROUP BY n HAVING n = 2", "4"),
        ("SELECT sum(q.v + n) FROM (SELECT 1 AS v, 2 AS n), q", "54"),
        (
            "SELECT count(*) FROM (SELECT DISTINCT ON (id) 0 AS id FROM p FULL JOIN q USING (id)) s",
            "1",
        ),
        ("SELECT DISTINCT ON (id) id / 9 AS id, v FROM q ORDER BY id, ID, v DESC", "0,30"),
        ("SELECT Q.* EXCLUDE (id) FROM p JOIN q ON p.id = q.id", "20"),
        (
            "SELECT id FROM p FULL JOIN q USING (id) WHERE 3 IN (SELECT value FROM range(4) WHERE value = id)",
            "3",
        ),
        ("SELECT n FROM p RIGHT JOIN q USING (id), unnest([id]) u(n) ORDER BY n", "2 3"),
        ("SELECT (SELECT id + 1) FROM p a JOIN p b USING (id) ORDER BY 1", "2 3"),
        ("SELECT id FROM (SELECT * FROM p RIGHT JOIN q USING (id)) s ORDER BY id", "2 3"),
        ("SELECT v, count(*) OVER () FROM q GROUP BY ALL ORDER BY v", "20,2 30,2"),
        ("SELECT id, 25 AS V FROM q ORDER BY V - v, id", "2,25 3,25"),
        ("SELECT G.n FROM GENERATE_SERIES(1, 1) g(N)", "1"),
    ] {
        assert_eq!(run(query).0, expected, "{query}");
    }
}

#[test]
fn the_alias_of_a_series_or_an_unnest_names_its_column() {
    for (query, expected) in [
        ("SELECT id FROM p WHERE id IN (SELECT id FROM generate_series(2, 3) id)", "2"),
        ("SELECT id FROM p WHERE id NOT IN (SELECT ID FROM range(2, 3) id)", "1"),
        ("SELECT id FROM p WHERE EXISTS (SELECT 1 FROM unnest([id * 2]) id WHERE id = 2)", "1"),
        ("SELECT id.id FROM p, LATERAL unnest([p.id * 2]) id ORDER BY 1", "2 4"),
        ("SELECT g FROM generate_series(2, 3) g JOIN p ON id = g", "2"),
        ("SELECT item.n FROM p, unnest([{n: id}]) item ORDER BY 1", "1 2"),
        (
            "SELECT k FROM (SELECT {a: {ks: [id]}} AS s FROM p) t, unnest(s.a.ks) k ORDER BY k",
            "1 2",
        ),
        ("SELECT k FROM (SELECT {ks: [id]} AS s FROM p) t, unnest(t.s.ks) k ORDER BY k", "1 2"),
        (", w AS (FROM unnest([2]) id) SELECT id FROM p WHERE id IN (SELECT id FROM w)", "2"),
        (", w AS (FROM range(2) id) SELECT id FROM p WHERE id IN (SELECT id FROM w)", "1"),
        (
            ", w AS (SELECT id::DOUBLE FROM range(2) id) SELECT id FROM p WHERE id IN (SELECT id FROM w)",
            "1",
        ),
        (", w AS (SELECT g::TEXT FROM range(1) g) SELECT g FROM w", "0"),
        ("SELECT count(k.*) FROM p LEFT JOIN unnest(range(1, id)) k ON true", "1"),
        ("SELECT count(k.*) FROM p LEFT JOIN LATERAL range(1, id) k(n) ON true", "1"),
        ("SELECT count(k.*) FROM p LEFT JOIN unnest([1]) k ON k = id", "1"),
        ("SELECT g AS value FROM range(2) g ORDER BY value", "0 1"),
        ("SELECT (SELECT count(value) FROM range(5) WHERE value = g) FROM range(1, 2) g", "1"),
    ] {
        assert_eq!(run(query).0, expected, "{query}");
    }
}

#[test]
fn a_misspelled_column_is_not_a_json_field_of_the_column_named_like_its_table() {
    let rows = r#"FROM (SELECT '{"a": 1}' AS event, 1 AS uid) event"#;
    let found = Local::new().csv(&format!("SELECT event.udi {rows}"));
    assert!(found.starts_with("error: there is no column `udi`"), "{found}");
    assert_eq!(Local::new().csv(&format!("SELECT event['a'] AS a {rows}")), "a\n1\n");
}

#[test]
fn a_recursive_query_reads_its_own_columns_in_any_case() {
    let sql = "WITH RECURSIVE t AS (SELECT 1 AS N UNION ALL SELECT T.n + 1 FROM t WHERE n < 3) SELECT sum(n) AS s FROM t";
    assert_eq!(Local::new().csv(sql), "s\n6\n");
}

#[test]
fn a_temporary_table_has_one_name_in_any_case() {
    for (script, expected) in [
        ("CREATE OR REPLACE TABLE rep AS SELECT 2 AS N", "2"),
        ("DROP TABLE IF EXISTS REP; CREATE TABLE IF NOT EXISTS Rep AS SELECT 3 AS N", "3"),
        ("CREATE TABLE IF NOT EXISTS rep AS SELECT 2 AS N", "1"),
        ("INSERT INTO rep (n) VALUES (4); UPDATE REP SET n = n * 10", "50"),
        ("INSERT INTO Rep WITH rep AS (SELECT 6 AS n) SELECT rep.n FROM rep", "7"),
    ] {
        let sql =
            format!("CREATE TABLE Rep AS SELECT 1 AS N; {script}; SELECT sum(rep.n) AS s FROM REP");
        assert_eq!(Local::new().csv(&sql), format!("s\n{expected}\n"), "{script}");
    }
}

#[test]
fn group_by_all_ignores_constants() {
    assert_eq!(run("SELECT 'all' AS k, count(*) FROM q WHERE v > 99 GROUP BY ALL").0, "all,0");
    assert_eq!(run("SELECT v, 0, count(*) FROM q WHERE v > 99 GROUP BY ALL").0, "");
}

#[test]
fn quotes_tell_names_apart_in_a_statement_on_tables() {
    let shop = Shop::new(
        r#"USE shop; CREATE TABLE a (id INT PRIMARY KEY, "Name" TEXT, "Val" INT, val INT);
        INSERT INTO a VALUES (1, 'b', 0, 0), (2, 'C', 0, 0); CREATE TABLE "B" ("Id" INT); INSERT INTO "B" VALUES (2)"#,
    );
    for (sql, expected) in [
        (r#"SELECT id FROM a t WHERE NOT EXISTS (SELECT 1 FROM a "T" WHERE "T".id > t.id)"#, "2"),
        (r#"SELECT lower("Name") AS Name FROM a ORDER BY "Name" LIMIT 1"#, "c"),
        (r#"SELECT id FROM a WHERE EXISTS (SELECT 1 FROM "B" WHERE "Id" > Id * 1)"#, "1"),
        (r#"WITH B AS (SELECT 5 AS n) SELECT n + "Id" AS n FROM "B", b"#, "7"),
        (r#"UPDATE a SET "Val" = 9 WHERE id = 2 RETURNING val"#, "0"),
        ("DELETE FROM a WHERE id = 2 AND Val + 0 = 0 RETURNING id", "2"),
        (
            r#"INSERT INTO a VALUES (1, '', 5, 6) ON CONFLICT (id) DO UPDATE SET "Val" = excluded.Val RETURNING "Val""#,
            "6",
        ),
    ] {
        let found = shop.run(sql).unwrap();
        assert_eq!(found.lines().skip(1).collect::<Vec<_>>(), [expected], "{sql}");
    }
}

#[test]
fn an_alias_hides_a_column_in_any_case() {
    let mut local = Local::new();
    local.write("a.csv", "Amount\n-9\n5\n");
    for key in ["amount", "Amount", "AMOUNT"] {
        let sql = format!("SELECT abs(amount) AS amount FROM '@/a.csv' ORDER BY {key}");
        assert_eq!(local.csv(&sql), "amount\n5\n9\n");
    }
}

#[test]
fn a_natural_join_ignores_the_built_in_columns_of_joined_logs() {
    let shop = Shop::new("");
    for (log, field) in [("p", "x"), ("q", "y"), ("r", "z")] {
        shop.served.fill(log, 1, [&*format!("{{\"k\":1,\"{field}\":5}}")]);
    }
    let query =
        "WITH v AS (SELECT * FROM p JOIN q USING (k)), w AS (SELECT * FROM p JOIN r USING (k))
                 SELECT x + y + z AS n FROM v NATURAL JOIN w";
    shop.check(query, "n\n15\n");
}

#[test]
fn a_subquery_sees_the_nested_fields_of_its_outer_query() {
    for condition in [
        "(m.id, id) IN (SELECT 7, 1)",
        "EXISTS (SELECT 1 FROM q WHERE v = M.id + 13)",
        "(SELECT count(*) FROM q WHERE v > m.id) = 2",
    ] {
        assert_eq!(run(&format!("SELECT id FROM p WHERE {condition}")).0, "1", "{condition}");
    }
}
