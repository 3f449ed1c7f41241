//! Databases on the command line. Each call is a new process, so whatever a later call sees is in the log.

use std::process::Command;

use pyralog_client::{CreateSpace, SpaceConfig};
use pyralog_shard::DataConfig;
use serde_json::json;
use tempfile::TempDir;

use crate::http::Program;
use crate::rpc::Rpc;
use crate::server::Served;

pub(crate) struct Shop {
    pub(crate) served: Served,
    pub(crate) cache: TempDir,
    _data: TempDir,
}

impl Shop {
    pub(crate) fn new(schema: &str) -> Self {
        let data = tempfile::tempdir().unwrap();
        let served = Served::start_with(DataConfig::Dir(data.path().join("data")));
        let shop = Self::on(served, data);
        shop.run(&format!("CREATE DATABASE shop; {schema}")).unwrap();
        shop
    }

    /// Uses a running server whose files are in `data`, and creates no database.
    pub(crate) fn on(served: Served, data: TempDir) -> Self {
        Self { served, cache: tempfile::tempdir().unwrap(), _data: data }
    }

    /// Starts a query server with the same cache directory.
    pub(crate) fn serve(&self) -> Program {
        let variables =
            ["XDG_CACHE_HOME", "TMPDIR"].map(|name| (name, self.cache.path().to_owned()));
        Program::start_with(&self.served, &["--postgres", "127.0.0.1:0"], &variables)
    }

    pub(crate) fn command(&self, sql: &str) -> Command {
        self.command_in(sql, "csv")
    }

    pub(crate) fn command_in(&self, sql: &str, format: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pyralog-query"));
        command.env_clear().env("XDG_CACHE_HOME", self.cache.path());
        let options =
            ["--server", &self.served.address(), "--database", "shop", "--format", format];
        command.arg(sql).args(options);
        command
    }

    /// Returns the output as CSV, or the error message.
    pub(crate) fn run(&self, sql: &str) -> Result<String, String> {
        let output = self.command(sql).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    #[track_caller]
    pub(crate) fn check(&self, sql: &str, ending: &str) {
        let output = self.run(sql).unwrap();
        assert!(output.ends_with(ending), "{output}");
    }
}

#[test]
fn a_columnar_file_keeps_nan_and_a_sum_keeps_its_digits() {
    let shop = Shop::new("USE shop; CREATE TABLE t (d DOUBLE PRECISION, n NUMERIC)");
    let nines = "9".repeat(32);
    shop.run(&format!("INSERT INTO t VALUES ('NaN', '{nines}'), (1, -1)")).unwrap();
    shop.check("SELECT sum(n) FROM t", &format!("\n{}8\n", &nines[1..]));
    shop.run("INSERT INTO t (d) SELECT 1.5 FROM range(70000); ANALYZE t").unwrap();
    shop.check("SELECT count(*) FROM t WHERE d > 2", "\n1\n");
    let sum = format!("\n11{}88\n", &nines[2..]);
    shop.check("SELECT sum(n) FROM t, range(12) WHERE n > 1", &sum);
}

#[test]
fn a_temporary_table_keeps_the_type_jsonb() {
    Shop::new("CREATE TABLE t (id INT)").check(
        "CREATE TEMP TABLE x AS SELECT 1 AS i, '10'::jsonb AS j; INSERT INTO x (i, j) VALUES (2, '[1,2]'), (3, '8');
           UPDATE x SET j = ' 9' WHERE i = 3; SELECT j, j = '10.0' AS ten FROM x ORDER BY j",
        "j,ten\n9,false\n10,true\n\"[1, 2]\",false\n",
    );
}

#[test]
fn times_and_intervals_of_tables_are_exact() {
    let shop = Shop::new(
        "CREATE TABLE t (id INT PRIMARY KEY, i INTERVAL, s TEXT);
         INSERT INTO t VALUES (1, '2000000 hours', '2150-07-01T22:00:00Z'), (2, '2000000 hours', NULL)",
    );
    shop.check("SELECT sum(i)::TEXT FROM t", "\n166666 days 16:00:00\n");
    shop.check(
        "SELECT max(d) AT TIME ZONE 'Asia/Tokyo' FROM (SELECT date_trunc('day', s::timestamptz) AS d FROM t) q",
        "\n2150-07-01T09:00:00\n",
    );
    shop.check(
        "SET TIME ZONE 'Europe/Berlin'; SELECT s::TIMESTAMPTZ, to_char(s::TIMESTAMPTZ, 'HH24') FROM t WHERE id = 1",
        "\n2150-07-02T00:00:00+02:00,00\n",
    );
}

#[test]
fn statistics_and_lists_of_tables_are_exact() {
    let shop = Shop::new("CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1), (2), (3)");
    shop.check("SELECT corr(id, id + 1700000000) = 1 FROM t GROUP BY id > 0", "\ntrue\n");
    shop.check("SELECT ARRAY[1, NULL] > ALL (SELECT ARRAY[1, id] FROM t)", "\ntrue\n");
    shop.check("SELECT (ARRAY[1, NULL], 1) < (ARRAY[1, id], 1) FROM t LIMIT 1", "\nfalse\n");
    shop.check("SELECT count(regexp_like('foo', 'o', NULL)) FROM t", "\n0\n");
}

#[test]
fn an_alias_does_not_hide_a_column_inside_a_sort_key() {
    let shop = Shop::new("CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1), (2)");
    shop.check("SELECT -id AS id FROM t ORDER BY id + 0", "id\n-1\n-2\n");
}

#[test]
fn commits_survive_the_loss_of_the_cache_and_rollbacks_leave_nothing() {
    let mut shop = Shop::new(
        "CREATE TABLE t (id INT PRIMARY KEY, amount NUMERIC(20, 2)); INSERT INTO t VALUES (1, 0.1), (2, 5)",
    );
    shop.run("BEGIN; UPDATE t SET amount = amount + 0.2 WHERE id = 1; SAVEPOINT s; DELETE FROM t; ROLLBACK TO s; COMMIT").unwrap();
    shop.run("BEGIN; DROP TABLE t; ROLLBACK").unwrap();
    assert!(shop.run("BEGIN; DELETE FROM t").unwrap_err().contains("rolled back"));
    shop.cache = tempfile::tempdir().unwrap();
    shop.check("SELECT * FROM t ORDER BY id", "id,amount\n1,0.30\n2,5.00\n");
}

#[test]
fn a_violation_names_its_row_and_constraint_and_changes_nothing() {
    let shop = Shop::new(
        "CREATE TABLE users (id INT PRIMARY KEY, age INT CHECK (age > 0)); INSERT INTO users VALUES (1, 30);
         CREATE TABLE orders (id SERIAL PRIMARY KEY, buyer INT REFERENCES users ON DELETE CASCADE)",
    );
    for (sql, row, constraint) in [
        ("INSERT INTO users VALUES (2, 1), (1, 1)", "(id)=(1)", "users_pkey"),
        ("UPDATE users SET age = -1", "(id, age)=(1, -1)", "users_age_check"),
        ("INSERT INTO orders (buyer) VALUES (2)", "(buyer)=(2)", "orders_buyer_fkey"),
    ] {
        let error = shop.run(sql).unwrap_err();
        assert!(error.contains(row) && error.contains(constraint), "{error}");
    }
    shop.check("INSERT INTO orders (buyer) VALUES (1); DELETE FROM users; SELECT count(*) AS n FROM orders", "n\n0\n");
}

#[test]
fn a_transaction_beyond_memory_is_committed_and_scans_mask_later_changes() {
    let shop = Shop::new("CREATE TABLE t (id INT PRIMARY KEY, text TEXT) CLUSTER BY id");
    shop.run("INSERT INTO t SELECT value, repeat('x', 500) FROM range(70000); ANALYZE t").unwrap();
    shop.run("DELETE FROM t WHERE id = 1; UPDATE t SET id = -2 WHERE id = 2").unwrap();
    assert!(shop.run("EXPLAIN SELECT sum(id) FROM t").unwrap().contains("ColumnarScanExec"));
    shop.check("SELECT count(*), sum(id) FROM t", "69999,2449964995\n");
}

#[test]
fn earlier_states_and_the_change_feed_show_an_update() {
    let shop = Shop::new(
        "CREATE TABLE t (id INT PRIMARY KEY, n INT); CREATE CHANGEFEED FOR t INTO feed; INSERT INTO t VALUES (1, 10)",
    );
    let offset = shop.run(r#"SELECT max(_offset) + 1 FROM "_db.shop""#).unwrap();
    shop.run("UPDATE t SET n = 11").unwrap();
    shop.check(&format!("SELECT n FROM t AS OF {}", offset.lines().last().unwrap()), "n\n10\n");
    shop.check(
        "SELECT op, f.before.n AS old, f.after.n AS new FROM feed f",
        "op,old,new\ninsert,,10\nupdate,10,11\n",
    );
}

#[test]
fn the_primary_key_of_a_feed_cannot_change() {
    let shop = Shop::new("CREATE TABLE t (id INT PRIMARY KEY, v TEXT); CREATE CHANGEFEED FOR t");
    for change in
        ["DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (v)", "DROP CONSTRAINT t_pkey", "RENAME id TO k"]
    {
        let error = shop.run(&format!("ALTER TABLE t {change}")).unwrap_err();
        assert!(error.contains("keys of the change feed"), "{change}: {error}");
    }
    shop.run("ALTER TABLE t RENAME v TO w; ALTER TABLE t ALTER id TYPE BIGINT").unwrap();
}

#[test]
fn a_feed_deletes_a_changed_key_and_keeps_special_floats() {
    let shop = Shop::new(
        "CREATE TABLE t (id INT PRIMARY KEY, f FLOAT8, p NUMERIC); CREATE CHANGEFEED FOR t INTO feed;
         INSERT INTO t VALUES (1, 'NaN', 1.5); UPDATE t SET id = 2, f = '-Infinity'",
    );
    shop.check(
        "SELECT op, coalesce(f.after.id, f.before.id) AS id, f.after.f AS f, f.after.p AS p FROM feed f",
        "op,id,f,p\ninsert,1,NaN,1.5\ndelete,1,,\ninsert,2,-Infinity,1.5\n",
    );
}

#[test]
fn documents_keep_their_bytes_and_join_with_keys_that_have_not_expired() {
    let shop = Shop::new(
        r#"CREATE COLLECTION products SCHEMA '{"required": ["sku"]}'; CREATE INDEX ON products ((doc ->> 'sku')); CREATE KEYSPACE stock;
           INSERT INTO products VALUES ('a', '{"sku":  "x", "n": 1.10}'), ('b', '{"sku": "y"}');
           INSERT INTO stock (key, value, expires_at) VALUES ('a', '{"left": 3}', NULL), ('b', '{}', '2000-01-01')"#,
    );
    assert!(
        shop.run("INSERT INTO products (doc) VALUES ('{}')")
            .unwrap_err()
            .contains("products_schema")
    );
    shop.check(
        "SELECT doc FROM products WHERE doc ->> 'sku' = 'x'",
        "\"{\"\"sku\"\":  \"\"x\"\", \"\"n\"\": 1.10}\"\n",
    );
    shop.check("SELECT p.sku AS sku, s.left AS n FROM DOCUMENT products p JOIN KEYSPACE stock s ON s.key = p.id", "sku,n\nx,3\n");
}

#[test]
fn a_redis_space_is_a_table_of_its_current_values() {
    let shop = Shop::new("CREATE TABLE t (id TEXT); INSERT INTO t VALUES ('a'), ('h'), ('gone')");
    let create = CreateSpace { partitions: 2, ..CreateSpace::new("cache", SpaceConfig::default()) };
    shop.served.client.create_space(create).unwrap();
    let space = shop.served.client.space("cache").unwrap();
    let commands = r#"set a 1,set a {"n":2},hset h n 3,rpush l x y,sadd s x,zadd z 1.5 x,xadd x * f 1,set gone 1,del gone,set old 1,pexpireat old 1,set due 1 pxat 4102444800000"#;
    let many = (0..2500).map(|number| format!("set n{number} {number}"));
    for command in commands.split(',').map(str::to_owned).chain(many) {
        space.run(&[&command.split(' ').map(str::as_bytes).collect::<Vec<_>>()]).unwrap();
    }
    let expected = r#"key,value,_type,year
a,"{""n"":2}",string,
due,1,string,2100
h,"{""n"":""3""}",hash,
l,"[""x"",""y""]",list,
s,"[""x""]",set,
x,,stream,
z,"{""x"":1.5}",zset,
"#;
    let columns = "key, value, _type, extract(year FROM expires_at) AS year";
    shop.check(
        &format!("SELECT {columns} FROM KEYSPACE cache c WHERE key NOT LIKE 'n%' ORDER BY 1"),
        expected,
    );
    shop.check(
        "SELECT t.id, c.n AS n FROM t JOIN KEYSPACE cache c ON c.key = t.id ORDER BY 1",
        "id,n\na,2\nh,3\n",
    );
    for (condition, count) in
        [("true", 2507), ("key LIKE 'n24%'", 111), ("key IN ('a', 'gone', 'a', 'l')", 2)]
    {
        shop.check(
            &format!("SELECT count(*) FROM KEYSPACE cache c WHERE {condition}"),
            &format!("\n{count}\n"),
        );
    }
    assert!(
        shop.run("SELECT * FROM KEYSPACE none n")
            .unwrap_err()
            .contains("no keyspace or Redis space `none`")
    );
    // The default database does not exist.
    let answer = shop.serve().ask(
        "POST /sql",
        "Content-Type: application/sql\r\n",
        "SELECT c.n FROM KEYSPACE cache c WHERE key = 'a'",
    );
    assert_eq!(answer.json()["rows"], json!([["2"]]), "{answer:?}");
}

#[test]
fn the_numbers_of_a_log_keep_their_digits_in_a_numeric() {
    let shop = Shop::new("CREATE TABLE m (id INT, n NUMERIC(30, 6), p NUMERIC, d FLOAT8)");
    shop.served.fill(
        "n",
        1,
        [r#"{"a":123456789012.3456,"t":1700000000.123456,"l":[1700000000.123456]}"#],
    );
    shop.check(
        "INSERT INTO m SELECT 1, a, t, t FROM n; INSERT INTO m (id) VALUES (2);
         UPDATE m SET n = t, p = coalesce(a, 0)::numeric FROM n WHERE id = 2; SELECT n, p FROM m ORDER BY id",
        "123456789012.345600,1700000000.123456\n1700000000.123456,123456789012.3456\n",
    );
    shop.check(
        "SELECT (l::numeric(20, 6)[])[1] AS x FROM n, m WHERE id = 1",
        "x\n1700000000.123456\n",
    );
    shop.check("SELECT d::numeric AS x FROM m WHERE id = 1", "x\n1700000000.123456\n");
}

#[test]
fn a_condition_guards_a_division_and_values_can_have_subqueries() {
    let shop = Shop::new(
        "CREATE TABLE z (id SERIAL PRIMARY KEY, a INT, q INT, t TEXT); INSERT INTO z (a, q, t) VALUES (1, 0, 'x'), (4, 2, '7'), (6, 3, '8')",
    );
    shop.check("SELECT count(*) FROM z WHERE q <> 0 AND a / q > 1 AND a::numeric / q > 1", "\n2\n");
    shop.check(
        "CREATE TABLE v (t VARCHAR(3), n BIGINT, x NUMERIC(20, 2)); INSERT INTO v VALUES ((SELECT max(a) FROM z), 1::float8, 0.5::float8),
            ('007', 9007199254740993, '12345678901234567.891') RETURNING *",
        "6,1,0.50\n007,9007199254740993,12345678901234567.89\n",
    );
    assert!(
        shop.run("INSERT INTO v (t) VALUES ((SELECT 1)), ('long')")
            .unwrap_err()
            .contains("too long")
    );
    shop.check("SELECT count(*) FROM z WHERE t <> 'x' AND t::int > 7", "\n1\n");
    shop.check("UPDATE z SET a = 0 WHERE q = 0 OR a / q > 5 RETURNING id", "id\n1\n");
    shop.check(
        "INSERT INTO z (a) VALUES ((SELECT max(a) FROM z)), (9), ((SELECT min(a) FROM z)); SELECT a FROM z WHERE q IS NULL ORDER BY id",
        "a\n6\n9\n0\n",
    );
}

#[test]
fn a_type_changes_with_using_and_booleans_compare_with_strings() {
    let shop = Shop::new(
        "CREATE TABLE t (id INT PRIMARY KEY, n INT); INSERT INTO t VALUES (1, 0), (2, 5)",
    );
    shop.run("ALTER TABLE t ALTER COLUMN n TYPE BOOLEAN USING n > 0").unwrap();
    shop.check("SELECT id FROM t WHERE n = 'yes'", "id\n2\n");
    shop.check("DELETE FROM t WHERE 'f' >= n RETURNING id", "id\n1\n");
    assert!(shop.run("SELECT id FROM t WHERE n = 'maybe'").unwrap_err().contains("maybe"));
    shop.run(r"ALTER TABLE t ADD COLUMN b BYTEA DEFAULT '\x00ff'").unwrap();
    shop.check(r"SELECT id FROM t WHERE b = '\x00ff'", "id\n2\n");
}

#[test]
fn a_server_without_files_explains_why_it_has_no_databases() {
    let shop = Shop::on(Served::start(), tempfile::tempdir().unwrap());
    let error = shop.run("CREATE DATABASE shop").unwrap_err();
    assert!(error.contains("--memory-only"), "{error}");
}

#[test]
fn an_http_request_can_name_its_database() {
    let shop = Shop::new("CREATE TABLE t (id INT); INSERT INTO t VALUES (7)");
    let (program, kind) = (shop.serve(), "Content-Type: application/json\r\n");
    let ask = |request, body: serde_json::Value| program.ask(request, kind, &body.to_string());
    let sql = "SELECT id FROM t";
    assert_eq!(ask("POST /sql?database=shop&format=csv", json!({ "sql": sql })).body, "id\n7\n");
    assert_eq!(
        ask("POST /sql", json!({ "sql": sql, "database": "shop" })).json()["rows"],
        json!([[7]])
    );
    assert!(
        ask("POST /sql?database=none", json!({ "sql": sql })).body.contains("no database `none`")
    );
    assert!(
        ask("POST /sql?database=shop", json!({ "sql": "DELETE FROM t" }))
            .body
            .contains("read-only")
    );
}

#[test]
fn json_rpc_has_transactions() {
    let shop = Shop::new("CREATE TABLE t (id INT PRIMARY KEY, n INT)");
    let program = shop.serve();
    let mut clients = [0, 1].map(|_| Rpc::on_shop(&program));
    assert_eq!(
        clients[0].ask(
            "query.execute",
            &json!({ "sql": "INSERT INTO t VALUES ($1, $2)", "args": [1, 10] })
        )["result"]["rows"],
        json!([[1]])
    );
    for (client, sql, expected) in [
        (0, "BEGIN", json!([])),
        (0, "UPDATE t SET n = n + 1 RETURNING n", json!([[11]])),
        (1, "SELECT n FROM t", json!([[10]])),
        (0, "COMMIT", json!([])),
        (1, "BEGIN", json!([])),
        (1, "DELETE FROM t", json!([[1]])),
        (1, "INSERT INTO t VALUES (2, 0), (2, 0)", json!("23505")),
        (1, "SELECT n FROM t", json!("25P02")),
        (1, "ROLLBACK", json!([])),
        (0, "BEGIN", json!([])),
        (0, "UPDATE t SET n = 0", json!([[1]])),
        (1, "UPDATE t SET n = n + 1", json!([[1]])),
        (0, "COMMIT", json!("40001")),
        (0, "CREATE TEMP VIEW v AS SELECT n FROM t", json!([])),
        (0, "SELECT n FROM v", json!([[12]])),
        (1, "BEGIN", json!([])),
        (1, "DELETE FROM t", json!([[1]])),
    ] {
        assert_eq!(clients[client].sql(sql), expected, "{sql}");
    }
    drop(clients);
    shop.check("SELECT * FROM t", "id,n\n1,12\n");
}

#[test]
fn a_view_never_reads_other_columns_than_it_was_created_on() {
    let shop = Shop::new("");
    for (query, change, expected) in [
        ("a FROM t", "TRUNCATE t; INSERT INTO t VALUES (3, 4)", Some("a\n3\n")),
        ("a FROM t", "ALTER TABLE t ADD c INT; ALTER TABLE t DROP b", Some("a\n1\n")),
        ("* FROM t", "CREATE INDEX ON t ((a + b))", Some("a,b\n1,2\n")),
        ("* FROM t", "ALTER TABLE t ADD c INT", None),
        ("a FROM t", "ALTER TABLE t RENAME TO old; CREATE TABLE t (a INT, b INT)", None),
        ("a FROM t", "ALTER TABLE t RENAME a TO c; ALTER TABLE t RENAME b TO a", None),
        ("a FROM t", "SET TIME ZONE 'Asia/Tokyo'", Some("a\n1\n")),
        ("a FROM t WHERE now() > '2026-01-01 12:00'", "SET TIME ZONE 'Asia/Tokyo'", None),
        ("b FROM t", "ALTER TABLE t DROP b; ALTER TABLE t ADD b INT", None),
    ] {
        let script = format!(
            "DROP TABLE IF EXISTS t; CREATE TABLE t (a INT, b INT); INSERT INTO t VALUES (1, 2);
             CREATE TEMP VIEW v AS SELECT {query}; CREATE TEMP VIEW w AS SELECT * FROM v; {change}; SELECT * FROM w"
        );
        match (shop.run(&script), expected) {
            (Ok(output), Some(rows)) => assert!(output.ends_with(rows), "{change}: {output}"),
            (Err(error), None) => assert!(error.contains("has changed since"), "{change}: {error}"),
            (result, _) => panic!("{change}: {result:?}"),
        }
    }
    let script = "CREATE TEMP VIEW v AS SELECT * FROM t; CREATE TEMP VIEW w AS SELECT * FROM v; ALTER TABLE t ADD c INT;
                  CREATE OR REPLACE TEMP VIEW v AS SELECT a, c FROM t; CREATE OR REPLACE TEMP VIEW w AS SELECT * FROM v; SELECT * FROM w";
    shop.check(script, "a,c\n1,\n");
}

#[test]
fn a_view_cannot_hide_a_table() {
    let shop = Shop::new("CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1), (2)");
    for script in [
        "CREATE TEMP VIEW t AS SELECT * FROM t WHERE id = 1",
        "CREATE TEMP VIEW t AS SELECT 1 AS id; DELETE FROM t",
        "CREATE TEMP VIEW u AS SELECT * FROM t WHERE id = 1; ALTER TABLE t RENAME TO u; DELETE FROM u",
    ] {
        let error = shop.run(script).unwrap_err();
        assert!(
            error.contains("has a table `t`") || error.contains("cannot have the name"),
            "{error}"
        );
    }
    shop.check("SELECT count(*) AS n FROM u", "n\n2\n");
}

#[test]
fn a_null_makes_a_comparison_of_rows_null_unless_another_element_decides_it() {
    let shop = Shop::new(
        "CREATE TABLE t (id INT PRIMARY KEY, a INT, s TEXT);
         INSERT INTO t VALUES (1, NULL, 'x'), (2, 2, NULL), (3, 1, 'x'), (4, 3, NULL)",
    );
    for (condition, ids) in [
        ("(a, s) < (2, 'b')", "3\n"),
        ("(a, s, id) >= (1, 'x', 3)", "2\n3\n4\n"),
        ("(a, s) <> (2, 'x')", "3\n4\n"),
        ("(a, s) NOT IN ((1, 'x'), (2, 'y'))", "4\n"),
    ] {
        shop.check(
            &format!("SELECT id FROM t WHERE {condition} ORDER BY id"),
            &format!("id\n{ids}"),
        );
    }
    shop.check("SELECT x.id FROM t x JOIN t y ON (x.a, x.s) = (y.a, y.s)", "id\n3\n");
    shop.run("DELETE FROM t WHERE (a, s) < (2, 'b')").unwrap();
    shop.check("SELECT id FROM t ORDER BY id", "id\n1\n2\n4\n");
}

#[test]
fn an_index_cannot_depend_on_the_time_zone() {
    let shop = Shop::new("CREATE TABLE t (id INT PRIMARY KEY, z TIMESTAMPTZ, s TEXT)");
    for key in ["z::date", "s::timestamptz"] {
        let error = shop.run(&format!("CREATE INDEX ON t (({key}))")).unwrap_err();
        assert!(error.contains("time zone"), "{error}");
    }
    shop.run("CREATE INDEX ON t (z); CREATE UNIQUE INDEX ON t (s) WHERE z IS NULL").unwrap();
}

#[test]
fn a_table_keeps_its_name_while_it_has_a_change_feed() {
    let shop = Shop::new("USE shop; CREATE TABLE t (n INT); CREATE CHANGEFEED FOR t");
    assert!(shop.run("ALTER TABLE t RENAME TO u").unwrap_err().contains("has a change feed"));
    shop.run(
        "BEGIN; DROP CHANGEFEED FOR t; ALTER TABLE t RENAME TO u; CREATE CHANGEFEED FOR u; COMMIT",
    )
    .unwrap();
}

#[test]
fn a_feed_marks_the_gap_after_the_events_of_a_dropped_database() {
    let fill = "USE shop; CREATE TABLE t (n INT); CREATE CHANGEFEED FOR t INTO feed; INSERT INTO t VALUES (1)";
    let shop = Shop::new(fill);
    shop.run(&format!("USE pyralog; DROP DATABASE shop; CREATE DATABASE shop; {fill}")).unwrap();
    shop.check("SELECT op FROM feed ORDER BY _offset", "op\ninsert\nend\ninsert\n");
}

#[test]
fn statements_that_would_misread_a_log_are_rejected() {
    let shop = Shop::new("");
    shop.served.fill("l", 1, []);
    shop.check("INSERT INTO l (_KEY, n) VALUES ('k', 1); SELECT _key FROM l", "_key\nk\n");
    assert!(shop.run("SELECT n FROM l AS OF (2 - 1)").unwrap_err().contains("not a valid time"));
    let mut command = shop.command("SELECT n FROM l WHERE n > (SELECT avg(n) FROM l)");
    let errors = command.arg("--follow").output().unwrap().stderr;
    assert!(String::from_utf8(errors).unwrap().contains("can be followed"));
}

#[test]
fn stored_definitions_keep_the_quotes_of_their_strings() {
    let (shop, text) = (Shop::new(""), r"'a''''b\''c'");
    shop.served.fill("l", 1, ["{}"]);
    for (name, definition) in [
        ("t", format!("TABLE t (n INT, s TEXT DEFAULT {text}); INSERT INTO t (n) VALUES (1)")),
        ("v", format!("MATERIALIZED VIEW v AS SELECT max({text}) AS s FROM l")),
        ("d", format!("TABLE d FROM LOG l (s TEXT AS ({text}))")),
    ] {
        shop.run(&format!("CREATE {definition}")).unwrap();
        shop.check(&format!("SELECT s FROM {name}"), "s\na''b\\'c\n");
    }
}

#[test]
fn array_literals_work_on_logs() {
    let shop = Shop::new("USE shop");
    shop.served.fill("events", 1, [r#"{"id": 1, "e": [3, 4]}"#, r#"{"id": 3}"#]);
    let sql = "SELECT id, array_distance(e, '{0,0}'::float8[]) FROM events WHERE id = ANY('{1,2}') OR id = ANY('{}')";
    shop.check(sql, "\n1,5.0\n");
}

#[test]
fn computed_items_of_a_grouping_can_be_sort_keys() {
    let shop =
        Shop::new("CREATE TABLE t (k int, r real); INSERT INTO t VALUES (4, 8), (9, 2), (9, 2)");
    let sql = "SELECT -k, count(*) + 1, cbrt(min(r)) FROM t GROUP BY k ORDER BY 1, 2, 3";
    let found = shop.run(sql).unwrap();
    assert_eq!(found.lines().skip(1).collect::<Vec<_>>(), ["-9,3,1.2599210498948732", "-4,2,2.0"]);
}

#[test]
fn a_table_that_is_made_from_a_log_keeps_its_instants_and_names() {
    let shop = Shop::new("CREATE TABLE other (n INT)");
    let records = [
        r#"{"eventId":1,"ts":"2026-03-29T13:00:00+02:00"}"#,
        r#"{"eventId":2,"ts":"2026-03-29T12:30:00Z"}"#,
    ];
    shop.served.fill("events", 1, records);
    let copied = shop.run("CREATE TABLE copied AS SELECT eventId, ts FROM events");
    assert!(copied.is_ok(), "{copied:?}");
    let late = |table| {
        shop.run(&format!("SELECT eventId AS id FROM {table} WHERE ts > '2026-03-29T12:00Z'"))
            .unwrap()
    };
    assert_eq!(late("copied"), late("events"));
    assert!(
        shop.run("SELECT 1 FROM events WHERE ts < 'yesterdy'").unwrap_err().contains("yesterdy")
    );
}

#[test]
fn a_volatile_operand_is_computed_once() {
    let shop = Shop::new("CREATE TABLE other (n INT)");
    let wrong = "SELECT count(*) FROM range(200) WHERE CASE floor(random() * 2) WHEN 0 THEN 'a' WHEN 1 THEN 'b' END IS NULL \
                 OR nullif(floor(random() * 2), 0) = 0";
    assert_eq!(shop.run(wrong).unwrap(), shop.run("SELECT count(*) FROM other").unwrap());
}
