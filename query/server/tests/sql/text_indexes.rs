//! Tests that the search indexes of logs are used, kept up to date and authorized, and that they never change a result.

use std::fs;

use pyralog_client::LogConfig;

use crate::accounts::{ANN, Protocol, World, assert_refused};
use crate::copies::derived_files;
use crate::databases::Shop;
use crate::server::Served;

const QUERIES: &str = "\
    SELECT _offset, bm25(msg, 'rare OR n4100') AS score FROM a WHERE match(msg, 'rare OR n4100');
    SELECT count(*), sum(_offset) FROM a WHERE match(msg, 'common -n7*') AND _offset BETWEEN 100 AND 4200";

fn append(served: &Served, numbers: std::ops::Range<u32>) {
    let record =
        |n| format!(r#"{{"msg":"{} n{n}"}}"#, if n % 2000 == 7 { "rare" } else { "common" });
    served.fill("a", 1, numbers.map(record).collect::<Vec<_>>().iter().map(String::as_str));
}

#[track_caller]
fn assert_agree(shop: &Shop) {
    let output = shop.run(&format!("{QUERIES}; SET enable_indexscan = off; {QUERIES}")).unwrap();
    let (indexed, scanned) = output.split_at(output.len() / 2);
    assert_eq!(indexed, scanned);
}

#[test]
fn an_index_narrows_a_scan_and_survives_corruption_and_truncation() {
    let shop = Shop::new("");
    append(&shop.served, 0..4500);
    shop.run("CREATE INDEX ON a USING inverted (MSG)").unwrap();
    let plan = shop.run("EXPLAIN ANALYZE SELECT msg FROM a WHERE match(msg, 'n77')").unwrap();
    let scan = plan.lines().find(|it| it.contains("Records: a")).unwrap();
    assert!(
        scan.contains("(4096 in index a_msg_idx)") && scan.contains("output_rows=405,"),
        "{plan}"
    );
    for other in ["match(value, 'a')", "match(msg, 'a', 'english')", "NOT match(msg, 'a')"] {
        let plan = shop.run(&format!("EXPLAIN SELECT 1 FROM a WHERE {other}")).unwrap();
        assert!(!plan.contains("in index"), "{plan}");
    }
    assert_agree(&shop);

    let files = || derived_files(&shop.cache.path().join("pyralog/indexes"));
    let [file] = &files()[..] else { panic!("{:?}", files()) };
    let mut bytes = fs::read(file).unwrap();
    bytes[..5000].fill(0);
    fs::write(file, &bytes).unwrap();
    assert_agree(&shop);
    append(&shop.served, 4500..8200);
    shop.run("ANALYZE a").unwrap();
    assert!(fs::read(file).unwrap() != bytes, "the corrupt file is built again");

    shop.served.truncate("a", 0, 4099);
    assert_agree(&shop);
    let listing = shop.run("ANALYZE a; SHOW INDEXES FROM a").unwrap();
    assert!(
        listing.contains(
            r#"a_msg_idx,a,"USING inverted (""msg"") WITH (tokenizer='default')",4101,4093,"#
        ),
        "{listing}"
    );
    assert_eq!(files().len(), 1);
    shop.check("DROP INDEX a_msg_idx; SHOW INDEXES", "bytes\n");
    assert_eq!(files().len(), 0);
}

#[test]
fn invalid_indexes_are_rejected() {
    let shop = Shop::new("CREATE TABLE t (id INT PRIMARY KEY); CREATE INDEX of_table ON t (id)");
    shop.served.fill("a", 1, [r#"{"msg":"x","n":1}"#]);
    shop.served.client.create_or_open_log("volatile", LogConfig::memory()).unwrap();
    let create = "CREATE INDEX IF NOT EXISTS i ON a USING inverted (value)";
    shop.run(&format!("{create}; {create}; DROP INDEX IF EXISTS other")).unwrap();
    for (sql, message) in [
        ("CREATE INDEX I ON a USING inverted (msg)", "already exists"),
        ("CREATE INDEX ON a (msg)", "only have search indexes"),
        ("CREATE INDEX ON a USING inverted (mgs)", "has the field `mgs`"),
        ("CREATE INDEX ON a USING inverted (n)", "a field that has text"),
        ("CREATE INDEX ON a USING inverted (lower(msg))", "a field that has text"),
        ("CREATE INDEX ON a USING inverted (msg) WITH (tokenizer = 'x')", "no tokenizer"),
        ("CREATE INDEX ON volatile USING inverted (value)", "in memory"),
        ("BEGIN; DROP INDEX i", "in a transaction"),
        ("DROP INDEX i, of_table", "not all other"),
        (
            "CREATE MATERIALIZED VIEW v AS SELECT max(bm25(msg, 'x')) FROM a",
            "cannot be materialized",
        ),
    ] {
        let failure = shop.run(sql).unwrap_err();
        assert!(failure.contains(message), "{sql}: {failure}");
    }
    let followed = shop.command("SELECT bm25(msg, 'x') FROM a").arg("--follow").output().unwrap();
    assert!(String::from_utf8(followed.stderr).unwrap().contains("cannot be followed"));
    // A new log with the same name has no index, and the name is free.
    shop.served.delete("a");
    shop.served.fill("a", 1, ["text"]);
    shop.check("SHOW INDEXES", "bytes\n");
    shop.run("CREATE INDEX i ON a USING inverted (value)").unwrap();
}

#[test]
fn different_indexes_get_different_default_names() {
    let shop = Shop::new("");
    shop.served.fill("a", 1, [r#"{"msg":"x","http":{"msg":"y"}}"#]);
    let create = |field| shop.run(&format!("CREATE INDEX ON a USING inverted ({field})"));
    create("msg").and_then(|_| create("http.msg")).unwrap();
    assert!(create("http.msg").unwrap_err().contains("`a_msg_idx1` already exists"));
}

#[test]
fn indexes_need_grants() {
    let world = World::new();
    let ann = |sql: &str| world.sql(Protocol::Postgres, ANN, sql);
    let create = |log| format!("CREATE INDEX ON {log} USING inverted (value)");
    world.grant(&["read:query", "read:log:*"]);
    assert_refused(ann(&create("orders")), "42501", "manage:query");
    world.grant(&["manage:query", "read:query", "read:log:*"]);
    ann(&format!("{}; {}", create("orders"), create("secret"))).unwrap();
    world.grant(&["read:query", "read:log:orders"]);
    let listing = world.sql(Protocol::Http, ANN, "SHOW INDEXES").unwrap();
    assert!(listing.contains("orders_value_idx") && !listing.contains("secret"), "{listing}");
    let plan =
        world.sql(Protocol::Http, ANN, "EXPLAIN SELECT 1 FROM orders WHERE match(value, 'tea')");
    assert!(plan.unwrap().contains("in index orders_value_idx"));
    assert_refused(ann("SELECT bm25(value, 'gold') FROM secret"), "42501", "secret");
    assert_refused(ann("DROP INDEX orders_value_idx"), "42501", "manage:query");
    world.grant(&["manage:query", "read:query", "read:log:orders"]);
    assert_refused(ann(&create("secret")), "42501", "read:log:secret");
}

#[test]
fn the_index_of_an_encrypted_log_has_no_plaintext() {
    let folder = tempfile::tempdir().unwrap();
    let shop = Shop::on(Served::start_encrypting(folder.path(), "a"), folder);
    let rows =
        "SELECT 0 AS _partition, CASE value WHEN 3333 THEN 'secret' END AS msg FROM range(4200)";
    shop.run(&format!(
        "CREATE DATABASE shop; INSERT INTO a {rows}; CREATE INDEX ON a USING inverted (msg)"
    ))
    .unwrap();
    let (mut session, _) = shop.served.session_in(Some(shop.cache.path().join("own")));
    let mut query = |sql: &str| {
        shop.served.ask_in(&mut session, sql, pyralog_query::output::Format::Csv).unwrap()
    };
    query("ANALYZE a");
    let search = "SELECT _offset FROM a WHERE match(msg, 'secret')";
    assert_eq!(query(search), "_offset\n3333\n");
    assert!(query(&format!("EXPLAIN {search}")).contains("(4096 in index"));
    let files = derived_files(&shop.cache.path().join("own"));
    assert_eq!(files.len(), 2, "an index file and a small copy");
    for file in files {
        assert!(!fs::read(file).unwrap().windows(5).any(|it| it == b"bloom"));
    }
}

#[test]
fn a_vector_index_finds_the_nearest_records_that_pass_a_filter() {
    let shop = Shop::new("");
    let record = |n: u32| format!(r#"{{"n":{n},"v":[{}, {}.5]}}"#, n % 67, n / 67);
    shop.served.fill("a", 1, (0..4200).map(record).collect::<Vec<_>>().iter().map(String::as_str));
    shop.run(
        "CREATE INDEX near ON a USING hnsw (v vector_l2_ops) WITH (m = 8, ef_construction = 32)",
    )
    .unwrap();
    let query = |condition| {
        format!("SELECT n FROM a WHERE {condition} ORDER BY v::vector <-> '[20.1,61.2]' LIMIT 5;")
    };
    let plan = shop.run(&format!("EXPLAIN ANALYZE {}", query("n >= 0"))).unwrap();
    let scan = plan.lines().find(|it| it.contains("Records: a")).unwrap();
    assert!(scan.contains("(4096 in index near)") && scan.contains("output_rows=109,"), "{plan}");
    let queries = ["n >= 0", "n % 9 = 0", "n % 1000 = 0", "_time < '2026-01-01T01:00:00Z'"]
        .map(query)
        .concat();
    assert_eq!(shop.run(&queries), shop.run(&format!("SET enable_indexscan = off; {queries}")));
}

#[test]
fn the_best_matches_come_from_the_index_with_the_scores_of_a_scan() {
    let shop = Shop::new("USE shop; CREATE TABLE t (n INT PRIMARY KEY, msg TEXT)");
    let texts = "SELECT n, CASE WHEN n % 50 > 0 THEN repeat('the ', n % 4) || 'w' || n % 7 || ' w' || n % 11 || repeat(' x', n % 13)
        || CASE WHEN n % 97 = 0 THEN ' rare' ELSE '' END END AS msg FROM generate_series(0, 4499) s (n)";
    shop.served.fill("a", 1, []);
    shop.run(&format!("INSERT INTO t {texts}; INSERT INTO a {texts}")).unwrap();
    shop.run("CREATE INDEX ON t USING inverted (msg); CREATE INDEX ON a USING inverted (msg)")
        .unwrap();
    shop.run("DELETE FROM t WHERE n = 97; UPDATE t SET msg = 'rare rare' WHERE n = 5").unwrap();
    for table in ["t", "a"] {
        let best = |query: &str, rest: &str| {
            format!(
                "SELECT n, bm25(msg, {query}) AS s FROM {table} WHERE match(msg, {query}) {rest} ORDER BY s DESC, n LIMIT 7;"
            )
        };
        let queries = [
            "any_word('The rare, w3?')",
            "'the OR x'",
            "'w1 w2 -x'",
            "'\"w3 w4\" OR rare'",
            "'-the'",
            "'w* rare'",
            "'none'",
        ];
        let all: String = queries
            .iter()
            .flat_map(|it| ["", "AND n % 5 = 1"].map(|rest| best(it, rest)))
            .collect();
        assert_eq!(
            shop.run(&all).unwrap(),
            shop.run(&format!("SET enable_indexscan = off; {all}")).unwrap()
        );
        let plan = shop.run(&format!("EXPLAIN ANALYZE {}", best("'the OR rare'", ""))).unwrap();
        let filter = plan.lines().find(|it| it.contains("FilterExec")).unwrap();
        let rows = filter.split_once("output_rows=").unwrap().1.split(',').next().unwrap();
        assert!(rows.parse().is_ok_and(|it: u32| it < 500), "{plan}");
    }
}
