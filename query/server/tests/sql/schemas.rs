//! Schema categories and migrations on the command line, the `PostgreSQL` port and JSON-RPC.

use std::path::Path;

use serde_json::json;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use crate::databases::Shop;
use crate::http::Program;
use crate::rpc::Rpc;
use crate::server::Served;

/// A seeded generator of small numbers.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) % bound
    }
}

/// Runs `test` with two connections to a query server.
pub(crate) fn with_server(test: impl AsyncFnOnce(&Client, &Client, &Program)) {
    let folder = tempfile::tempdir().unwrap();
    let served = Served::start_with(pyralog_shard::DataConfig::Dir(folder.path().join("data")));
    let cache = [("XDG_CACHE_HOME", folder.path().join("cache"))];
    let mut program = Program::start_with(&served, &["--postgres", "127.0.0.1:0"], &cache);
    let url = format!("postgres://me@{}", program.postgres());
    let connect = async || {
        let (client, connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
        tokio::spawn(connection);
        client
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { test(&connect().await, &connect().await, &program).await });
}

/// Returns the rows with commas between their values, or the SQLSTATE and message of the error.
pub(crate) async fn run(client: &Client, sql: &str) -> Result<Vec<String>, String> {
    let messages = client.simple_query(sql).await.map_err(|error| {
        let error = error.as_db_error().unwrap();
        format!("{} {}", error.code().code(), error.message())
    })?;
    let rows = messages.iter().filter_map(|message| {
        let SimpleQueryMessage::Row(row) = message else { return None };
        Some((0..row.len()).map(|it| row.get(it).unwrap_or("NULL")).collect::<Vec<_>>().join(","))
    });
    Ok(rows.collect())
}

async fn fails(client: &Client, sql: &str, code: &str) {
    let result = run(client, sql).await;
    assert!(result.as_ref().is_err_and(|it| it.starts_with(code)), "{sql}: {result:?}");
}

const SHOP: &str = "CREATE TABLE users (id INT PRIMARY KEY, name TEXT); CREATE TABLE homes (id INT PRIMARY KEY, owner INT);
    CREATE TABLE orders (id INT PRIMARY KEY, buyer INT, home INT);
    INSERT INTO users (id) VALUES (1), (2); INSERT INTO homes VALUES (1, 1);
    CREATE SCHEMA CATEGORY s AS (ARROW buyer: orders (buyer) -> users, ARROW home: orders (home) -> homes PARTIAL,
        ARROW owner: homes (owner) -> users, EQUATION home.owner = buyer)";

#[test]
fn the_examples_of_the_manual_work() {
    check_examples("schemas.md");
}

/// Runs the SQL of a page in `docs/models`, and compares the results with its text blocks.
pub(crate) fn check_examples(page: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/models").join(page);
    let (expected, shop) = (std::fs::read_to_string(&path).unwrap(), Shop::new("SELECT 1"));
    let (mut found, mut result) = (Vec::new(), Ok(String::new()));
    for part in expected.split("```") {
        if let Some(sql) = part.strip_prefix("sql\n") {
            result.unwrap();
            result = shop.run(sql);
        }
        found.push(if part.starts_with("text\n") {
            format!(
                "text\n{}",
                std::mem::replace(&mut result, Ok(String::new())).unwrap_or_else(|it| it)
            )
        } else {
            part.to_owned()
        });
    }
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, found.join("```")).unwrap();
    }
    assert_eq!(found.join("```"), expected);
}

#[test]
fn a_commit_succeeds_exactly_if_a_full_check_of_its_result_does() {
    with_server(async |client, _, _| {
        run(client, "CREATE TABLE n (id INT PRIMARY KEY, code INT UNIQUE, a INT, b INT);
            CREATE SCHEMA CATEGORY s AS (ARROW a: n (a) -> n PARTIAL, ARROW b: n (b + 0) -> n (code) PARTIAL, EQUATION a.b.a = b)")
            .await.unwrap();
        let oracle = "SELECT id FROM n WHERE a IS NOT NULL AND NOT EXISTS (SELECT 1 FROM n m WHERE m.id = n.a)
            UNION ALL SELECT id FROM n WHERE b IS NOT NULL AND NOT EXISTS (SELECT 1 FROM n m WHERE m.code = n.b)
            UNION ALL SELECT x.id FROM n x JOIN n y ON y.id = x.a JOIN n z ON z.code = y.b JOIN n w ON w.code = x.b
            JOIN n v ON v.id = z.a WHERE v.id <> w.id";
        let (mut random, mut outcomes) = (Random(41), std::collections::BTreeMap::new());
        for step in 0..300 {
            // Random changes soon leave mostly nulls, which satisfy the equation trivially.
            if step % 6 == 0 {
                let reset =
                    "DELETE FROM n; INSERT INTO n VALUES (0, 0, 0, 0), (1, 1, 0, 0), (2, 2, 1, 0)";
                run(client, reset).await.unwrap();
            }
            let [id, code, a, b, other] = [(); 5].map(|()| random.below(4));
            let [a, b] = [a, b]
                .map(|it| if random.below(4) == 0 { "NULL".to_owned() } else { it.to_string() });
            let sql = match random.below(8) {
                0 => format!("DELETE FROM n WHERE id = {id}"),
                1 => format!("UPDATE n SET id = {other} WHERE id = {id}"),
                2 => format!("UPDATE n SET code = {code} WHERE id = {id}"),
                3 | 4 => format!("UPDATE n SET a = {a} WHERE id = {id}"),
                5 => format!("UPDATE n SET b = {b} WHERE id = {id}"),
                _ => {
                    format!("INSERT INTO n VALUES ({id}, {code}, {a}, {b}) ON CONFLICT DO NOTHING")
                }
            };
            if run(client, &format!("BEGIN; {sql}")).await.is_err() {
                run(client, "ROLLBACK").await.unwrap();
                continue;
            }
            let violations = run(client, oracle).await.unwrap().len();
            assert_eq!(run(client, "VERIFY SCHEMA s").await.unwrap().len(), violations, "{sql}");
            let result = run(client, "COMMIT").await;
            assert_eq!(result.is_ok(), violations == 0, "{sql}: {result:?}");
            *outcomes.entry(result.err().map(|it| it[..5].to_owned())).or_insert(0) += 1;
        }
        assert!(outcomes.len() == 3 && outcomes.values().all(|count| *count > 5), "{outcomes:?}");
    });
}

#[test]
fn concurrent_transactions_cannot_break_a_path_together() {
    with_server(async |first, second, _| {
        run(first, SHOP).await.unwrap();
        let order = "INSERT INTO orders VALUES (1, 1, 1)";
        for level in ["SERIALIZABLE", "REPEATABLE READ"] {
            for other in ["UPDATE homes SET owner = 2", "DELETE FROM homes", "TRUNCATE homes"] {
                for (early, late) in [(order, other), (other, order)] {
                    run(first, &format!("BEGIN ISOLATION LEVEL {level}; {late}")).await.unwrap();
                    run(second, &format!("BEGIN ISOLATION LEVEL {level}; {early}; COMMIT"))
                        .await
                        .unwrap();
                    fails(first, "COMMIT", "40001").await;
                    run(
                        first,
                        "DELETE FROM orders; DELETE FROM homes; INSERT INTO homes VALUES (1, 1)",
                    )
                    .await
                    .unwrap();
                }
            }
        }
        run(first, &format!("BEGIN; {order}")).await.unwrap();
        run(second, "UPDATE users SET name = 'unrelated'").await.unwrap();
        run(
            first,
            "COMMIT; CREATE KEYSPACE k; INSERT INTO k (key, value) VALUES ('unrelated', '1')",
        )
        .await
        .unwrap();
        run(first, "BEGIN ISOLATION LEVEL REPEATABLE READ; DELETE FROM k").await.unwrap();
        run(second, "CREATE SCHEMA CATEGORY t AS (ARROW k: users (name) -> k)").await.unwrap();
        fails(first, "COMMIT", "40001").await;
        fails(first, "UPDATE k SET expires_at = '2999-01-01'", "23503").await;
    });
}

#[test]
fn definitions_are_refused_or_carried_along() {
    with_server(async |client, _, program| {
        run(client, &format!("{SHOP}; INSERT INTO orders VALUES (1, 1, 1)")).await.unwrap();
        for (sql, code) in [
            ("DROP TABLE homes CASCADE", "2BP01"),
            ("DROP INDEX s_home_arrow", "2BP01"),
            ("ALTER TABLE orders DROP COLUMN home", "2BP01"),
            ("ALTER TABLE users DROP CONSTRAINT users_pkey", "2BP01"),
            ("ALTER TABLE users ALTER COLUMN id TYPE text", "2BP01"),
            ("ALTER TABLE homes ADD COLUMN z SERIAL; UPDATE homes SET owner = 2", "23514"),
            ("TRUNCATE users", "23503"),
            ("CREATE SCHEMA CATEGORY t AS (ARROW a: users (id) -> homes)", "23503"),
            ("CREATE SCHEMA CATEGORY t AS (ARROW a: users (id) -> homes (owner))", "42830"),
            (
                "CREATE SCHEMA CATEGORY t AS (ARROW a: orders (id) -> homes, EQUATION a = IDENTITY)",
                "42P17",
            ),
            (
                "CREATE SCHEMA CATEGORY t AS (ARROW a: users (id) -> VALUE, ARROW b: users (1 + id) -> VALUE, EQUATION a = b)",
                "23514",
            ),
            ("VERIFY SCHEMA t", "42704"),
        ] {
            fails(client, sql, code).await;
        }
        run(
            client,
            "ALTER TABLE homes RENAME TO flats; ALTER TABLE flats RENAME COLUMN owner TO tenant",
        )
        .await
        .unwrap();
        fails(client, "UPDATE flats SET tenant = 2", "23514").await;
        let mut rpc = Rpc::connect_as(program, None).unwrap();
        let mut execute =
            |sql: &str| rpc.ask("query.execute", &json!({ "sql": sql }))["result"]["rows"].take();
        execute("DROP SCHEMA CATEGORY s");
        execute("CREATE SCHEMA CATEGORY s AS (ARROW a: users (id) -> flats) NOT ENFORCED");
        assert_eq!(
            execute("VERIFY SCHEMA s"),
            json!([["a", "users", "(id)=(2)", "(id)=(2) has no row in `flats`"]])
        );
        assert_eq!(
            client.query_one("VERIFY SCHEMA s", &[]).await.unwrap().get::<_, &str>("row"),
            "(id)=(2)"
        );
        let answer =
            program.ask("POST /sql", "Content-Type: application/sql\r\n", "DROP SCHEMA CATEGORY s");
        assert_eq!(answer.status, 400, "{answer:?}");
    });
}

#[test]
fn migrations_are_classified_and_only_those_without_loss_roll_back() {
    with_server(async |client, reader, _| {
        run(client, "CREATE TABLE t (id INT PRIMARY KEY, name TEXT, city TEXT NOT NULL, n INT, x DOUBLE PRECISION, code TEXT);
            CREATE TABLE u (id INT); CREATE SCHEMA CATEGORY s AS (OBJECT t);
            INSERT INTO t VALUES (1, 'a b c', 'Rome', 1, 1.5, '007'), (2, 'é', '', NULL, 2, '8'), (3, ' ', 'x', 3, NULL, NULL)").await.unwrap();
        let all = "SELECT id, name, city, n, x, code FROM t ORDER BY id";
        let before = run(client, all).await;
        for (step, class) in [
            ("RENAME TABLE t TO v", "reversible"),
            ("RENAME COLUMN t.name TO title", "reversible"),
            ("ADD COLUMN t.extra INT", "lossless"),
            ("ADD COLUMN t.extra INT NOT NULL DEFAULT 3", "lossless"),
            ("SPLIT t.name INTO (a, b) BY ' '", "lossless"),
            ("MERGE t.(name, city) INTO a BY ''''''", "lossless"),
            ("CAST t.n TO BIGINT", "lossless"),
            ("CAST t.n TO TEXT", "lossless"),
            ("MERGE t.(name, city) INTO a BY ' '", "lossy"),
            ("MERGE t.(code, city) INTO a BY '/'", "lossy"),
            ("CAST t.x TO INT", "lossy"),
            ("CAST t.code TO INT", "lossy"),
            ("DROP COLUMN t.n", "lossy"),
            ("DROP TABLE u", "lossy"),
        ] {
            let migrate = format!("MIGRATE SCHEMA s USING ({step})");
            let planned = run(client, &format!("{migrate} DRY RUN")).await.unwrap();
            assert!(planned[0].contains(&format!(",{class},")), "{planned:?}");
            if class == "lossy" {
                fails(client, &migrate, "55000").await;
                run(client, &format!("BEGIN; {migrate} ALLOW LOSSY")).await.unwrap();
                fails(client, "MIGRATE SCHEMA s ROLLBACK ALLOW LOSSY", "55000").await;
                run(client, "ROLLBACK").await.unwrap();
            } else {
                run(reader, &format!("BEGIN; {all}")).await.unwrap();
                assert_eq!(run(client, &migrate).await.unwrap(), planned);
                assert_eq!(run(reader, &format!("{all}; COMMIT")).await, before, "{step}");
                assert_eq!(run(client, "EXPLAIN MIGRATION s").await.unwrap(), planned);
                run(client, "MIGRATE SCHEMA s ROLLBACK").await.unwrap();
            }
            assert_eq!(run(client, all).await, before, "{step}");
        }
        fails(client, "UPDATE t SET city = NULL", "23502").await;
        fails(client, "MIGRATE SCHEMA s USING (CAST t.name TO INT) ALLOW LOSSY", "22P02").await;
        fails(client, "MIGRATE SCHEMA s USING (DROP TABLE t) ALLOW LOSSY", "2BP01").await;
        run(client, "MIGRATE SCHEMA s USING (SPLIT t.name INTO (a, b) BY ' ', ADD COLUMN t.e INT); UPDATE t SET e = 1").await.unwrap();
        assert_eq!(
            run(client, "SELECT a, b FROM t ORDER BY id").await.unwrap(),
            ["a,b c", "é,NULL", ","]
        );
        fails(client, "MIGRATE SCHEMA s ROLLBACK", "55000").await;
        run(client, "MIGRATE SCHEMA s ROLLBACK ALLOW LOSSY").await.unwrap();
        assert_eq!(run(client, all).await, before);
    });
}

#[test]
fn cursors_and_migrations_keep_the_quotes_of_their_strings() {
    with_server(async |client, _, _| {
        let (literal, text) = (r"'a''''b\'', 42 --'", r"a''b\', 42 --");
        let sql = format!(
            "CREATE TABLE t (id INT PRIMARY KEY); CREATE SCHEMA CATEGORY s AS (OBJECT t);
             MIGRATE SCHEMA s USING (ADD COLUMN t.note TEXT DEFAULT {literal}); INSERT INTO t (id) VALUES (1)"
        );
        run(client, &sql).await.unwrap();
        let sql =
            format!("BEGIN; DECLARE c CURSOR FOR SELECT note, {literal} FROM t; FETCH ALL FROM c");
        assert_eq!(run(client, &sql).await.unwrap(), [format!("{text},{text}")]);
    });
}

#[test]
fn fetch_needs_neither_a_direction_nor_from() {
    with_server(async |client, _, _| {
        let sql = "BEGIN; DECLARE c CURSOR FOR SELECT n FROM generate_series(1, 6) s(n) ORDER BY n";
        run(client, sql).await.unwrap();
        for (sql, rows) in [
            ("FETCH c", &["1"][..]),
            ("fetch forward c;", &["2"]),
            ("FETCH FORWARD 2 \"c\"", &["3", "4"]),
            ("FETCH ALL IN c", &["5", "6"]),
        ] {
            assert_eq!(run(client, sql).await.unwrap(), rows, "{sql}");
        }
    });
}

#[test]
fn a_rollback_closes_the_cursors_of_its_savepoint() {
    with_server(async |client, _, _| {
        let sql = "BEGIN; SAVEPOINT a; DECLARE kept CURSOR FOR SELECT 1; RELEASE a;
                   SAVEPOINT b; DECLARE closed CURSOR FOR SELECT 2; ROLLBACK TO b; FETCH kept";
        assert_eq!(run(client, sql).await.unwrap(), ["1"]);
        assert!(run(client, "FETCH closed").await.is_err());
    });
}

#[test]
fn a_migration_uses_the_time_zone_of_its_session() {
    with_server(async |client, _, _| {
        let sql = "CREATE TABLE t (id INT PRIMARY KEY, ts TIMESTAMP); CREATE SCHEMA CATEGORY s AS (OBJECT t);
            INSERT INTO t VALUES (1, '2026-01-01 12:00'); SET TIME ZONE 'Europe/Berlin'";
        run(client, sql).await.unwrap();
        run(client, "MIGRATE SCHEMA s USING (CAST t.ts TO timestamptz)").await.unwrap();
        assert_eq!(run(client, "SELECT ts FROM t").await.unwrap(), ["2026-01-01 12:00:00+01"]);
    });
}
