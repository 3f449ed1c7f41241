//! Tests of the copies of a database: local files, backups and change feeds.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use pyralog_client::{
    ConsumerConfig, LogChanges, ProducerConfig, Record, StartFrom, Stop, TransactionConfig,
};
use pyralog_shard::{DataConfig, ServerConfig};
use rustix::process::Signal;
use serde_json::json;

use crate::databases::Shop;
use crate::rpc::Rpc;
use crate::server::Served;

const LOG: &str = "_db.shop";

/// The key and the value of a record.
type Pair = (Vec<u8>, Option<Vec<u8>>);

fn records(shop: &Shop, log: &str) -> Vec<Pair> {
    let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
    let start = [(0.into(), StartFrom::Earliest)];
    let (mut consumer, mut all) =
        (shop.served.client.consumer_at(log, start, config).unwrap(), Vec::new());
    while let Some(batch) = consumer.next().unwrap() {
        all.extend(
            batch.records().map(|it| (it.key.unwrap().to_vec(), it.value.map(<[u8]>::to_vec))),
        );
    }
    all
}

#[expect(clippy::disallowed_methods, reason = "the deadline bounds a wait for another process")]
fn wait_until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_mins(1);
    while !condition() {
        assert!(Instant::now() < deadline, "the condition has not become true");
    }
}

/// Creates a database on a server that compacts without delay once a test enables that.
fn compactable(schema: &str) -> Shop {
    let data = tempfile::tempdir().unwrap();
    let mut config =
        ServerConfig { data: DataConfig::Dir(data.path().join("data")), ..ServerConfig::default() };
    config.housekeeping.interval = Duration::from_millis(10);
    let shop = Shop::on(Served::start_as(config), data);
    shop.run(&format!("CREATE DATABASE shop; CREATE TABLE filler (n INT); {schema}")).unwrap();
    shop
}

/// Commits other rows until compaction has removed all tombstones and the first commit record.
fn compact(shop: &Shop) {
    let (is_commit, now) = (|it: &Pair| it.0 == b"\xF7commit", Some(0));
    let first = records(shop, LOG).into_iter().find(is_commit).unwrap();
    let changes = LogChanges {
        compaction_lag_ms: now,
        tombstone_ms: now,
        segment_age_ms: Some(100),
        ..LogChanges::default()
    };
    shop.served.client.alter_log(LOG, changes).unwrap();
    wait_until(|| {
        shop.run("INSERT INTO filler SELECT * FROM range(20)").unwrap();
        records(shop, LOG).iter().all(|it| it.1.is_some() && *it != first)
    });
}

fn contains(path: &Path, text: &str) -> bool {
    Command::new("grep").args(["-rqF", text]).arg(path).output().unwrap().status.success()
}

#[test]
fn an_encrypted_database_leaves_no_plain_text_in_files() {
    for (options, is_plain) in [("WITH (encryption_key = 'master')", false), ("", true)] {
        let data = tempfile::tempdir().unwrap();
        let (folder, served) =
            (data.path().to_owned(), Served::start_encrypting(data.path(), "other"));
        let shop = Shop::on(served, data);
        shop.run(&format!(
            "CREATE DATABASE shop {options}; CREATE TABLE t (id TEXT PRIMARY KEY, marmalade TEXT UNIQUE, pad TEXT);
             CREATE CHANGEFEED FOR t; INSERT INTO t VALUES ('marmalade', 'marmalade'); CREATE TABLE big (id TEXT PRIMARY KEY, pad TEXT)"
        ))
        .unwrap();
        let program = shop.serve();
        let mut rpc = Rpc::on_shop(&program);
        // The changes exceed the memory of a transaction, so they spill.
        rpc.sql("BEGIN");
        let load = "INSERT INTO big SELECT 'tangerine' || value, repeat('tangerine', 4000) FROM range(1000)";
        assert_eq!(rpc.sql(load), json!([[1000]]));
        // A spill file has no name, so only the server's descriptor leads to it.
        let open = std::fs::read_dir(format!("/proc/{}/fd", program.child.id())).unwrap();
        let mut cached = open.map(|entry| entry.unwrap().path()).filter(|descriptor| {
            descriptor.read_link().is_ok_and(|file| file.starts_with(shop.cache.path()))
        });
        assert_eq!(cached.any(|file| contains(&file, "tangerine")), is_plain);
        assert_eq!(rpc.sql("COMMIT"), json!([]));
        rpc.sql("ANALYZE t");
        drop(program);
        for text in ["marmalade", "tangerine"] {
            assert_eq!(
                [shop.cache.path(), &folder].map(|it| contains(it, text)),
                [is_plain; 2],
                "{text}"
            );
        }
        shop.check(
            "SELECT count(*) FROM big WHERE id LIKE 'tangerine99%' AND id > 'tangerine990'",
            "\n9\n",
        );
        shop.check("SELECT id FROM t WHERE marmalade = 'marmalade'", "id\nmarmalade\n");
    }
}

#[test]
fn copies_that_have_missed_tombstones_are_rebuilt() {
    let mut shop = compactable(
        "CREATE TABLE t (id INT PRIMARY KEY, n INT UNIQUE); INSERT INTO t VALUES (1, 1), (2, 2)",
    );
    let program = shop.serve();
    let mut rpc = Rpc::on_shop(&program);
    assert_eq!(rpc.sql("SELECT count(*) FROM t"), json!([[2]]));
    shop.check("SELECT count(*) FROM t", "\n2\n");
    program.signal(Signal::STOP);
    let stale = std::mem::replace(&mut shop.cache, tempfile::tempdir().unwrap());
    shop.run("DELETE FROM t WHERE id = 1; UPDATE t SET n = 3").unwrap();
    compact(&shop);
    program.signal(Signal::CONT);
    assert_eq!(rpc.sql("SELECT * FROM t"), json!([[2, 3]]));
    assert_eq!(rpc.sql("INSERT INTO t VALUES (1, 2)"), json!([[1]]));
    for cache in [stale, tempfile::tempdir().unwrap()] {
        let _previous = std::mem::replace(&mut shop.cache, cache);
        shop.check("SELECT * FROM t WHERE n < 9 ORDER BY id", "id,n\n1,2\n2,3\n");
    }
}

#[test]
fn a_large_transaction_survives_compaction() {
    let mut shop = compactable(
        "CREATE TABLE t AS SELECT value AS id, repeat('x', 8000) AS pad FROM range(1000)",
    );
    shop.run("DELETE FROM t WHERE id = 500").unwrap();
    compact(&shop);
    shop.cache = tempfile::tempdir().unwrap();
    shop.check("SELECT count(*) FROM t", "\n999\n");
}

#[test]
fn only_commits_change_the_log_of_a_database() {
    let shop = Shop::new("CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1)");
    let (client, before) = (&shop.served.client, records(&shop, LOG));
    let record = Record::tombstone(&before[0].0);
    let mut producer = client.producer(LOG, ProducerConfig::default()).unwrap();
    let sent = producer.send(record).and_then(|_| producer.close());
    let mut other = client.transactional_producer("other", TransactionConfig::default()).unwrap();
    other.begin().unwrap();
    let committed = other.send(LOG, record).and_then(|()| other.commit());
    let truncated = client.truncate_before(LOG, 0, 1);
    for error in [sent.err(), committed.err(), truncated.err()] {
        let text = error.unwrap().to_string();
        assert!(text.contains("_db.shop is the log of a database"), "{text}");
    }
    assert_eq!(records(&shop, LOG), before);
    other.abort().unwrap();
    shop.check("INSERT INTO t VALUES (2); SELECT * FROM t ORDER BY id", "id\n1\n2\n");
}

#[test]
fn a_feed_has_each_change_once_with_two_servers_and_kills() {
    let shop = Shop::new(
        "CREATE TABLE t (id INT PRIMARY KEY, n INT); INSERT INTO t VALUES (1, 0); CREATE CHANGEFEED FOR t INTO feed",
    );
    std::thread::scope(|scope| {
        for updates in [7, 13] {
            let shop = &shop;
            scope.spawn(move || {
                // Each server is killed right after a commit, while it relays that change.
                for _ in 0..3 {
                    let program = shop.serve();
                    let mut rpc = Rpc::on_shop(&program);
                    for _ in 0..updates {
                        assert_eq!(rpc.sql("UPDATE t SET n = n + 1"), json!([[1]]));
                    }
                }
            });
        }
    });
    let _relay = shop.serve();
    wait_until(|| records(&shop, "feed").len() >= 60);
    let expected: Vec<_> = (1..=60).map(|n| n.to_string()).collect();
    shop.check("SELECT f.after.n AS n FROM feed f", &format!("n\n{}\n", expected.join("\n")));
}

#[test]
fn a_backup_restores_a_database_whose_feed_continues() {
    let program = PathBuf::from(env!("CARGO_BIN_EXE_pyralog-query")).with_file_name("pyralog");
    if !program.exists() {
        return pyralog_skip::skip("the program `pyralog`, which `cargo test --workspace` builds");
    }
    let pyralog = |arguments: &[&str]| {
        let output = Command::new(&program).env_clear().args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    let old = Shop::new(
        "CREATE TABLE big AS SELECT repeat('x', 8000) AS pad FROM range(1000);
         CREATE TABLE t (id SERIAL PRIMARY KEY, n INT); CREATE CHANGEFEED FOR t INTO feed; INSERT INTO t (n) VALUES (1)",
    );
    let folder = tempfile::tempdir().unwrap();
    let [backup, data] = ["backup", "data"].map(|it| folder.path().join(it).display().to_string());
    pyralog(&["backup", &backup, "--server", &old.served.address()]);
    // The feed in the backup becomes newer than the database.
    old.run("UPDATE t SET n = 2; UPDATE t SET n = 3").unwrap();
    pyralog(&["backup", &backup, "--server", &old.served.address(), "--log", "feed"]);
    pyralog(&["restore", &backup, "--data-dir", &data]);
    let mut new = Shop::on(Served::start_with(DataConfig::Dir(data.into())), folder);
    new.cache = old.cache;
    new.check("INSERT INTO t (n) VALUES (4); SELECT * FROM t ORDER BY id", "id,n\n1,1\n2,4\n");
    new.check("SELECT count(*) FROM big", "\n1000\n");
    new.check("SELECT f.after.n AS n FROM feed f", "n\n1\n2\n3\n4\n");
}
