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
        ("SELECT id FROM p WHERE EXISTS (SELECT 1 FROM q WHERE id = p.id)", "2"),
        ("SELECT id FROM q WHERE EXISTS (SELECT 1 FROM p WHERE id = q.id)", "2"),
        ("SELECT v FROM q WHERE EXISTS (SELECT 1 FROM range(3) WHERE value = id)", "20"),
        ("SELECT (SELECT max(id) FROM p WHERE id < s.n) FROM (SELECT 2 AS N) s", "1"),
        ("SELECT count(*) FROM p WHERE EXISTS (SELECT 1 FROM q WHERE id = 3)", "2"),
        ("SELECT id, (SELECT max(id) FROM q) AS n FROM p GROUP BY id HAVING id > 1", "2,3"),
        ("SELECT m.id FROM p WHERE id < (SELECT min(id) FROM q)", "7"),
        ("SELECT sum(id) AS id FROM q WHERE id > (SELECT min(id) FROM p) ORDER BY id", "5"),
    ] {
        assert_eq!(run(query), (expected.to_owned(), String::new()), "{query}");
    }
}

#[test]
fn an_exact_name_has_precedence_with_a_warning() {
    for (query, expected, warning) in [
        ("SELECT sum(id) FROM p, q", "6", "are different columns"),
        (
            "SELECT p.id FROM p WHERE EXISTS (SELECT 1 FROM q WHERE ID = id)",
            "2",
            "of the outer query",
        ),
    ] {
        let (rows, warnings) = run(query);
        assert!(rows == expected && warnings.contains(warning), "{query}: {rows} {warnings}");
    }
}

#[test]
fn a_json_aggregate_is_named_by_its_text() {
    let shop = Shop::new("USE shop");
    shop.check("SELECT json_agg(i) FROM range(1) r(i)", "json_agg(i)\n[0]\n");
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
