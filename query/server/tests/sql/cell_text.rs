//! Text operations get the cells of delimited text as they are written, and all other expressions get their values.

use pyralog_engine::limits::STACK_BYTES;

use crate::databases::Shop;
use crate::files::Local;

/// Returns the values of a query with spaces between them, or its error. `t` has the files that match a pattern.
fn values(local: &mut Local, pattern: &str, query: &str) -> String {
    let found = local.csv(&format!("WITH t AS (SELECT * FROM '@/{pattern}.csv') {query}"));
    if found.starts_with("error") {
        return found;
    }
    found.lines().skip(1).collect::<Vec<_>>().join(" ").replace('"', "")
}

fn amounts() -> Local {
    let local = Local::new();
    local.write("numbers.csv", "id;v\n1;1.234,5\n2;5,5\n3;\n");
    local.write("mixed.csv", "id;v\n1;1.234,5\n2;5,5\n3;n/a\n");
    local
}

#[test]
fn a_text_function_gets_the_cell_by_any_route() {
    let mut local = amounts();
    for rows in [
        "(SELECT v FROM t)",
        "(SELECT v FROM t WHERE length(v) > 0 ORDER BY id LIMIT 9)",
        "(SELECT DISTINCT v FROM t)",
        "(SELECT v FROM t GROUP BY v HAVING count(*) > 0)",
        "(SELECT v FROM t WHERE id = 1 UNION ALL SELECT v FROM t WHERE id > 1)",
        "(SELECT v FROM t UNION SELECT v FROM t)",
        "(SELECT b.v FROM t a LEFT JOIN t b USING (id))",
        "(SELECT coalesce(a.v, b.v) FROM t a FULL JOIN t b ON a.id = b.id + 9 WHERE a.id = 1 OR b.id > 1)",
        "(SELECT CASE WHEN id > 0 THEN v END FROM t)",
        "(SELECT nullif(v, '0') FROM t)",
        "(SELECT greatest(v, v) FROM t)",
        "(SELECT lag(v) OVER (ORDER BY id) FROM t)",
        "(SELECT first_value(v) FROM t GROUP BY id)",
        "(SELECT v FROM t, unnest([1]) u(n))",
        "(SELECT DISTINCT ON (id) v FROM t ORDER BY id)",
        "(SELECT v FROM t GROUP BY ROLLUP (v))",
        "(SELECT max(v) FROM t GROUP BY id)",
        "(SELECT (SELECT min(v) FROM t u WHERE u.id = t.id) FROM t)",
        "(SELECT v::TEXT FROM t)",
        "(SELECT v || '' FROM t)",
    ] {
        let number = "TRY_CAST(replace(replace(w, '.', ''), ',', '.') AS DOUBLE)";
        let query = format!("SELECT sum({number}) FROM {rows} u(w)");
        for file in ["numbers", "mixed"] {
            assert_eq!(values(&mut local, file, &query), "1240.0", "{file}: {query}");
            assert_eq!(local.warnings(), "", "{file}: {query}");
        }
    }
}

#[test]
fn a_query_can_parse_the_cells_in_a_temporary_table() {
    let sum = "SELECT sum(TRY_CAST(replace(replace(v, '.', ''), ',', '.') AS DOUBLE)) AS r FROM u";
    for script in [
        "CREATE TABLE u AS SELECT * FROM FILE",
        "CREATE TABLE s AS SELECT v AS w FROM FILE; CREATE TABLE u AS SELECT w AS v FROM s",
        "CREATE TABLE u AS SELECT v::TEXT AS v FROM FILE",
        "CREATE TABLE u (id INT, v TEXT); INSERT INTO u SELECT * FROM FILE",
    ] {
        for file in ["'@/numbers.csv'", "'@/mixed.csv'"] {
            let (mut local, script) = (amounts(), script.replace("FILE", file));
            assert_eq!(local.csv(&format!("{script}; {sum}")), "r\n1240.0\n", "{script}");
            let warns = local.warnings().contains("holds the values of its cells");
            assert_eq!(warns, !script.contains("TEXT"), "{script}");
            assert_eq!(
                local.csv("SELECT count(*) AS r FROM u WHERE v = '1.234,5'"),
                "r\n1\n",
                "{script}"
            );
            let other = "CREATE OR REPLACE TABLE u AS SELECT 1.5 AS v; SELECT v::TEXT AS r FROM u";
            assert_eq!(local.csv(other), "r\n1.5\n", "{script}");
        }
    }
}

#[test]
fn a_chain_of_queries_passes_each_text_once() {
    let mut rows = "(SELECT v AS a, v AS b FROM t WHERE id = 1)".to_owned();
    for _ in 0..15 {
        rows = format!("(SELECT coalesce(a, b) AS a, coalesce(b, a) AS b FROM {rows})");
    }
    let run = move || values(&mut amounts(), "numbers", &format!("SELECT a::TEXT FROM {rows}"));
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(run);
    assert_eq!(thread.unwrap().join().unwrap(), "1.234,5");
}

#[test]
fn a_text_operation_fails_if_the_cell_is_not_available() {
    let mut local = amounts();
    for rows in [
        "(SELECT min(v) OVER () FROM t)",
        "(SELECT unnest([v]) FROM t)",
        "(SELECT v FROM t INTERSECT SELECT v FROM t)",
        "(WITH RECURSIVE r AS (SELECT v FROM t UNION SELECT v FROM r) SELECT v FROM r)",
    ] {
        for (file, text) in [("mixed", "replace(w, '.', '')"), ("numbers", "w::TEXT")] {
            let found = values(&mut local, file, &format!("SELECT {text} FROM {rows} u(w)"));
            assert!(found.contains("only the values of its cells"), "{rows}: {found}");
        }
    }
    let found = values(&mut local, "numbers", "SELECT replace(v + 1, '.', '') FROM t");
    assert!(found.contains("no function replace"), "{found}");
    assert_eq!(values(&mut local, "numbers", "SELECT v::DOUBLE::TEXT FROM t LIMIT 1"), "1234.5");
}

#[test]
fn a_compared_string_has_the_notation_of_the_column() {
    let mut local = Local::new();
    local.write("numbers.csv", "id;v\n1;1.200\n2;5,5\n3;7\n");
    local.write("mixed.csv", "id;v\n1;1.200\n2;5,5\n3;n/a\n");
    for rows in [
        "t WHERE v = '1.200'",
        "t WHERE v IN ('1.200', '8', '1,5')",
        "t WHERE v BETWEEN '900,5' AND '10.000,5'",
        "t WHERE v > '900,5'",
        "t WHERE v IS NOT DISTINCT FROM '1.200'",
        "t WHERE CASE v WHEN '1.200' THEN true END",
        "t WHERE nullif(v, '1.200') IS NULL",
        "t WHERE v IN (SELECT '1.200')",
        "t WHERE id = 1 AND '1.200' IN (SELECT v FROM t)",
        "t JOIN (VALUES ('1.200')) k(w) ON v = w",
        "t JOIN (VALUES ('1.200')) k(v) USING (v)",
        "(SELECT min(id) AS id FROM t GROUP BY v HAVING v = '1.200')",
        "t WHERE EXISTS (SELECT 1 FROM (VALUES ('1.200')) k(w) WHERE w = v::TEXT)",
        "t WHERE id = 1 AND (SELECT count(*) FROM t u WHERE u.v::TEXT = t.v::TEXT) = 1",
        "t, unnest(string_to_array(v, '.')) u(part) WHERE part = '200'",
    ] {
        for file in ["numbers", "mixed"] {
            assert_eq!(
                values(&mut local, file, &format!("SELECT id FROM {rows}")),
                "1",
                "{file}: {rows}"
            );
        }
    }
}

#[test]
fn a_statement_on_tables_gets_the_cells_too() {
    let (shop, local) = (Shop::new("USE shop"), tempfile::tempdir().unwrap());
    let file = local.path().join("a.csv");
    std::fs::write(&file, "id;v\n1;1.234,5\n").unwrap();
    shop.run("CREATE TABLE p (id INT PRIMARY KEY, f DOUBLE PRECISION)").unwrap();
    shop.run("INSERT INTO p VALUES (1, 2)").unwrap();
    let query =
        "SELECT v::TEXT AS a, replace(v, ',', '_') AS b, v || '' AS c, f::TEXT AS d FROM p JOIN";
    let expected = "a,b,c,d\n\"1.234,5\",1.234_5,\"1.234,5\",2\n";
    shop.check(&format!("{query} '{}' t USING (id)", file.display()), expected);
}

#[test]
fn a_statement_can_use_both_the_text_and_the_value() {
    let mut local = amounts();
    local.write("plain.csv", "id,v,code,b\n1,3.10,1E5,True\n2,3.11,20,False\n3,12.50,3,True\n");
    for (file, query, expected) in [
        (
            "numbers",
            "SELECT v::TEXT, v * 2 FROM t WHERE v > 0 ORDER BY v",
            "5,5,11.0 1.234,5,2469.0",
        ),
        ("numbers", "SELECT * FROM t WHERE v LIKE '1.2%'", "1,1234.5"),
        ("numbers", "SELECT id FROM t WHERE v = '1.234,5' OR v ~ '^5,'", "1 2"),
        ("numbers", "SELECT id FROM t WHERE v NOT IN ('5,5', '7,5')", "1"),
        ("numbers", "SELECT string_agg(v, '/' ORDER BY v), max(v) FROM t", "5,5/1.234,5,1234.5"),
        ("numbers", "SELECT [0] || id, substr(v, 1, 3) FROM t LIMIT 1", "[0,1],1.2"),
        ("mixed", "SELECT max(TRY_CAST(v AS DOUBLE)), min(lower(v)) FROM t", "1234.5,1.234,5"),
        ("numbers", "SELECT coalesce(v, '0,5') FROM t", "1234.5 5.5 0.5"),
        ("numbers", "SELECT replace(coalesce(v, '0,5'), '.', '') FROM t", "1234,5 5,5 0,5"),
        ("numbers", "SELECT replace(coalesce(v, 0.5), '.', '') FROM t", "1234,5 5,5 0,5"),
        ("numbers", "SELECT min(trim(v)) FROM (SELECT v FROM t UNION ALL SELECT 0.5)", "0,5"),
        (
            "numbers",
            "SELECT string_agg(DISTINCT v::TEXT, '/' ORDER BY v::TEXT) FROM t",
            "1.234,5/5,5",
        ),
        ("mixed", "SELECT id FROM t WHERE v <> '5,5' AND v <> 'n/a'", "1"),
        ("plain", "SELECT split_part(v, '.', 2), v * 2 FROM t LIMIT 1", "10,6.2"),
        ("plain", "SELECT id FROM t WHERE code::TEXT = '1E5' AND b", "1"),
        ("plain", "SELECT CASE b WHEN 'True' THEN 1 ELSE 0 END FROM t", "1 0 1"),
        ("plain", "SELECT b = 'TRUE' FROM t", "true false true"),
        ("plain", "SELECT b || '!', length(v) FROM t LIMIT 1", "True!,4"),
    ] {
        assert_eq!(values(&mut local, file, query), expected, "{query}");
        assert_eq!(local.warnings(), "", "{query}");
    }
    // A plain number has the same text as in any other source.
    for (query, expected) in [
        ("SELECT v::TEXT FROM t", "3.1 3.11 12.5"),
        ("SELECT * FROM t WHERE v::TEXT = '3.10'", "1,3.1,100000.0,true"),
        ("SELECT id FROM t WHERE v::TEXT IN ('3.10', '12.5')", "1 3"),
        ("SELECT id FROM t WHERE v::TEXT NOT IN ('3.10', '12.5')", "2"),
        ("SELECT id FROM t WHERE v::TEXT LIKE '%.10'", "1"),
        ("SELECT id FROM (SELECT id, v::TEXT AS w FROM t) WHERE w = '12.50'", "3"),
        ("SELECT count(*) FROM t WHERE v::TEXT = '3.110'", "0"),
    ] {
        assert_eq!(values(&mut local, "plain", query), expected, "{query}");
        assert!(local.warnings().contains("loses its trailing zeros"), "{query}");
    }
    local.write("versions.csv", "id,v\n1,1.1\n2,1.10\n");
    assert_eq!(values(&mut local, "versions", "SELECT v::TEXT FROM t GROUP BY v"), "1.1");
    assert!(local.warnings().contains("are compared as numbers"));
}

#[test]
fn a_cell_has_the_same_value_in_all_rows_and_files() {
    let mut local = Local::new();
    for (first, second, query, expected) in [
        ("1,12-\n2,5\n", "3,12-\n4,ab\n", "count(DISTINCT v) FROM t", "3"),
        ("1,12-\n2,5\n", "3,12-\n4,ab\n", "count(*) FROM t WHERE v = '12-' AND v < 0", "2"),
        (
            "1,.5\n2, 7\n3,inf\n",
            "4,.5\n5, 7\n6,inf\n7,a\n8,b\n9,c\n",
            "count(DISTINCT v) FROM t",
            "6",
        ),
        ("1, 7\n2,8\n", "3, 7\n4,a\n", "count(*) FROM t WHERE v = ' 7'", "2"),
        ("1,True\n2,False\n", "3,True\n4,unknown\n", "count(*) FROM t WHERE v = 'True'", "2"),
        ("1,\"1,234.5\"\n2,n/a\n", "3,\"1,200\"\n", "count(*) FROM t WHERE v > 1000", "2"),
    ] {
        local.write("a1.csv", format!("id,v\n{first}"));
        local.write("a2.csv", format!("id,v\n{second}"));
        assert_eq!(values(&mut local, "a*", &format!("SELECT {query}")), expected, "{query}");
        assert_eq!(local.warnings(), "", "{query}");
    }
    local.write("b1.csv", "id;v\n1;1.234,5\n");
    local.write("b2.csv", "id;v\n2;1.200\n");
    assert_eq!(values(&mut local, "b*", "SELECT sum(v) FROM t"), "2434.5");
    local.write("late.csv", format!("id,v\n{}2,unknown\n", "1,True\n".repeat(1200)));
    assert_eq!(values(&mut local, "late", "SELECT count(*) FROM t WHERE v = 'True'"), "1200");
    for (last, expected) in [("1.234\n3;12,50", "2446.5"), ("1,234.5\n3;1.5", "2436.0")] {
        local.write("late.csv", format!("id;v\n{}2;{last}\n", "1;1\n".repeat(1200)));
        assert_eq!(values(&mut local, "late", "SELECT sum(v) FROM t"), expected);
    }
    local.write("late.csv", format!("id;v\n{}2;2.5\n3;1,5\n", "1;1\n".repeat(1200)));
    assert_eq!(values(&mut local, "late", "SELECT v FROM t WHERE id = 3"), "1,5");
    assert!(local.warnings().contains("has decimal commas, but also"));
    local.write("point.csv", format!("id;v\n{}2;2.5\n", "1;1,5\n".repeat(1200)));
    assert_eq!(values(&mut local, "point", "SELECT v FROM t LIMIT 1"), "1,5");
    assert!(local.warnings().contains("has decimal commas, but also \"2.5\""));
}
