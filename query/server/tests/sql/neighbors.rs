//! Search indexes on tables. `query/tables/judge` measures their recall.

use std::fs;
use std::path::{Path, PathBuf};

use crate::databases::Shop;

/// Points on a line, in a table with both kinds of indexes.
const ITEMS: &str = "CREATE TABLE items (id INT PRIMARY KEY, v VECTOR(2), note TEXT);
    INSERT INTO items SELECT value, [value, 0], 'item n' || value FROM range(2000);
    CREATE INDEX near ON items USING hnsw (v vector_l2_ops) WITH (m = 8, ef_construction = 32);
    CREATE INDEX words ON items USING inverted (note)";
const NEAREST: &str = "SELECT id FROM items ORDER BY v <-> '[100.1,0]' LIMIT 3";

#[track_caller]
fn check_search(shop: &Shop, before: &str, sql: &str, is_indexed: bool, ending: &str) {
    let output = shop.run(&format!("{before} EXPLAIN {sql}; {sql}")).unwrap();
    assert_eq!(output.contains("SearchExec"), is_indexed, "{sql}: {output}");
    assert!(output.ends_with(ending), "{sql}: {output}");
}

fn index_files(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).into_iter().flatten().map(|it| it.unwrap().path());
    if folder.ends_with("search") {
        paths.collect()
    } else {
        paths.flat_map(|it| index_files(&it)).collect()
    }
}

#[test]
fn only_a_limited_sort_by_the_indexed_distance_uses_the_index() {
    let shop = Shop::new(ITEMS);
    let by = "ORDER BY v <-> '[100.1,0]'";
    for (sql, is_indexed, ending) in [
        (NEAREST.to_owned(), true, "id\n100\n101\n99\n"),
        (format!("SELECT id FROM items {by}, id LIMIT 1 OFFSET 2"), true, "id\n99\n"),
        (format!("SELECT id FROM items WHERE id % 10 = 7 {by} LIMIT 2"), true, "id\n97\n107\n"),
        (
            format!(
                "SELECT n FROM (SELECT id + 1 AS n, v FROM items) s WHERE n % 2 = 0 {by} LIMIT 1"
            ),
            true,
            "n\n102\n",
        ),
        (
            format!("SELECT rank() OVER ({by}) AS r, id FROM items {by} LIMIT 2"),
            true,
            "1,100\n2,101\n",
        ),
        (format!("SELECT count(*) OVER () AS n FROM items {by} LIMIT 1"), false, "n\n2000\n"),
        (
            format!("SELECT rank() OVER (ORDER BY id) AS r FROM items {by} LIMIT 1"),
            false,
            "r\n101\n",
        ),
        (format!("SELECT id FROM items WHERE id % 2000 = 1999 {by} LIMIT 2"), false, "id\n1999\n"),
        (format!("SELECT id FROM items WHERE id IN (5, 1000) {by} LIMIT 1"), false, "id\n5\n"),
        (format!("SELECT id FROM items {by} DESC LIMIT 1"), false, "id\n1999\n"),
        ("SELECT id FROM items ORDER BY v <#> '[1,0]' LIMIT 1".to_owned(), false, "id\n1999\n"),
    ] {
        check_search(&shop, "", &sql, is_indexed, ending);
    }
    check_search(&shop, "SET enable_indexscan = off;", NEAREST, false, "id\n100\n101\n99\n");
    let error = shop.run("SELECT id FROM items ORDER BY v <-> '[1]' LIMIT 1").unwrap_err();
    assert!(error.contains("different vector dimensions"), "{error}");
}

#[test]
fn searches_see_changes_own_writes_and_earlier_states() {
    let shop = Shop::new(ITEMS);
    let offset = shop.run(r#"SELECT max(_offset) + 1 FROM "_db.shop""#).unwrap();
    let change = "DELETE FROM items WHERE id = 100; UPDATE items SET v = '[100,0]', note = 'n100' WHERE id = 7;
        UPDATE items SET v = NULL WHERE id = 101;";
    let matching = "SELECT id FROM items WHERE match(note, 'n100 OR n7')";
    let scored = "SELECT bm25(note, 'n100 item') AS score FROM items WHERE id = 7";
    shop.check(
        &format!("BEGIN; {change} {NEAREST}; ROLLBACK; {NEAREST}"),
        "id\n7\n99\n102\nid\n100\n101\n99\n",
    );
    for step in [change, "ANALYZE items;"] {
        check_search(&shop, step, NEAREST, true, "id\n7\n99\n102\n");
        check_search(&shop, "", matching, true, "id\n7\n");
        assert_eq!(shop.run(scored), shop.run(&format!("SET enable_indexscan = off; {scored}")));
        let earlier = format!("items AS OF {}", offset.lines().last().unwrap());
        shop.check(&NEAREST.replace("items", &earlier), "id\n100\n101\n99\n");
    }
    shop.check(
        &format!("TRUNCATE items; INSERT INTO items VALUES (1, NULL, 'a'); {NEAREST}"),
        "id\n1\n",
    );
}

#[test]
fn a_damaged_file_is_ignored_and_a_dropped_index_is_removed() {
    let shop = Shop::new(ITEMS);
    let files = index_files(shop.cache.path());
    assert_eq!(files.len(), 2);
    for path in files {
        let mut bytes = fs::read(&path).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(path, bytes).unwrap();
    }
    shop.check(NEAREST, "id\n100\n101\n99\n");
    check_search(&shop, "ANALYZE items;", NEAREST, true, "id\n100\n101\n99\n");
    shop.run("ALTER INDEX near RENAME TO far; DROP INDEX CONCURRENTLY far; ALTER TABLE items DROP COLUMN note; VACUUM").unwrap();
    assert_eq!(index_files(shop.cache.path()), [""; 0].map(PathBuf::from));
}

#[test]
fn vectors_that_the_graph_cannot_hold_are_still_found() {
    let shop = Shop::new(
        "CREATE TABLE items (id INT PRIMARY KEY, v VECTOR(2));
         INSERT INTO items VALUES (1, '[1,0]'), (2, '[0,0]'), (3, NULL), (4, '[0,1e17]'), (5, '[1,1]');
         CREATE INDEX ON items USING hnsw (v vector_cosine_ops)",
    );
    check_search(
        &shop,
        "",
        "SELECT id FROM items ORDER BY v <=> '[0,1]' LIMIT 2",
        true,
        "id\n4\n5\n",
    );
    shop.check("SELECT id FROM items ORDER BY v <=> '[0,1]' LIMIT 5", "id\n4\n5\n1\n2\n3\n");
}

#[test]
fn a_clump_of_almost_equal_vectors_hides_no_other_row() {
    let shop = Shop::new(
        "CREATE TABLE items (id INT PRIMARY KEY, v VECTOR(4));
         INSERT INTO items SELECT value, [0.3 * value, 0.7 * value, -0.1 * value, 1.1 * value] FROM range(1, 250);
         INSERT INTO items SELECT value, [sin(value), cos(value * 7), sin(value * 13), cos(value * 29)] FROM range(250, 500);
         CREATE INDEX ON items USING hnsw (v vector_cosine_ops)",
    );
    let ids = (250..500).step_by(25);
    let search = |id: i32| {
        format!(
            "SELECT id FROM items ORDER BY v <=> [sin({id}), cos({id} * 7), sin({id} * 13), cos({id} * 29)] LIMIT 1;"
        )
    };
    let expected: Vec<_> = ids.clone().map(|id| format!("id\n{id}\n")).collect();
    shop.check(&ids.map(search).collect::<String>(), &expected.concat());
}

#[test]
fn a_cast_to_half_precision_can_have_a_vector_index() {
    let shop = Shop::new(
        "CREATE TABLE items (id INT PRIMARY KEY, v VECTOR(2)); INSERT INTO items VALUES (1, '[1,0]'), (2, '[0,1]');
         CREATE INDEX ON items USING hnsw ((v::halfvec(2)) halfvec_l2_ops)",
    );
    check_search(
        &shop,
        "",
        "SELECT id FROM items ORDER BY v::halfvec(2) <-> '[0,2]' LIMIT 1",
        true,
        "id\n2\n",
    );
}

#[test]
fn an_expression_can_have_a_text_index() {
    let shop = Shop::new(
        r#"CREATE COLLECTION books; INSERT INTO books VALUES ('a', '{"title": "Running dogs"}'), ('b', '{}');
           CREATE INDEX ON books USING inverted ((doc ->> 'title')) WITH (tokenizer = 'english')"#,
    );
    let sql = "SELECT id FROM books WHERE match(doc ->> 'title', 'dog'";
    check_search(&shop, "", &format!("{sql}, 'english')"), true, "id\na\n");
    check_search(&shop, "", &format!("{sql})"), false, "id\n");
}

#[test]
fn invalid_definitions_and_variables_are_errors() {
    let shop = Shop::new(
        "CREATE TABLE t (v VECTOR(2), open VECTOR, note TEXT); CREATE INDEX i ON t USING hnsw (v vector_ip_ops)",
    );
    for (sql, expected) in [
        ("CREATE INDEX ON t USING hnsw (v)", "needs vector_l2_ops"),
        ("CREATE INDEX ON t USING hnsw (open vector_l2_ops)", "with its dimensions"),
        ("CREATE INDEX ON t USING inverted (v)", "the type text or varchar"),
        (
            "CREATE INDEX ON t USING hnsw (v vector_l2_ops) WITH (m = 1)",
            "m must be an integer from 2 to 100",
        ),
        ("CREATE INDEX ON t USING hnsw (v vector_l2_ops) WITH (lists = 1)", "no option `lists`"),
        ("CREATE UNIQUE INDEX ON t USING inverted (note)", "no UNIQUE"),
        ("CREATE INDEX i ON t (note)", "already exists"),
        ("ALTER TABLE t ALTER v TYPE TEXT", "the index `i` needs"),
        ("INSERT INTO t (v) VALUES ('[NaN,1]')", "NaN not allowed"),
        ("SET hnsw.ef_search = 0", "from 1 to 1000"),
    ] {
        let error = shop.run(sql).unwrap_err();
        assert!(error.contains(expected), "{sql}: {error}");
    }
}
