//! Databases on the command line. Each call is a new process, so whatever a later call sees is in the log.

use std::process::Command;

use pyralog_shard::DataConfig;
use tempfile::TempDir;

use crate::server::Served;

pub(crate) struct Shop {
    served: Served,
    pub(crate) cache: TempDir,
    _data: TempDir,
}

impl Shop {
    pub(crate) fn new(schema: &str) -> Self {
        let data = tempfile::tempdir().unwrap();
        let served = Served::start_with(DataConfig::Dir(data.path().join("data")));
        let shop = Self { served, cache: tempfile::tempdir().unwrap(), _data: data };
        shop.run(&format!("CREATE DATABASE shop; {schema}")).unwrap();
        shop
    }

    pub(crate) fn command(&self, sql: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pyralog-query"));
        command.env_clear().env("XDG_CACHE_HOME", self.cache.path());
        let options = ["--server", &self.served.address(), "--database", "shop", "--format", "csv"];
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
    assert!(shop.run("EXPLAIN SELECT sum(id) FROM t").unwrap().contains("parquet"));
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
