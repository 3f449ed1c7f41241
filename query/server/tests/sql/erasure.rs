//! Tests that `DELETE` on a log erases the matching records from the log and from everything that was derived from it.

use std::fs;
use std::path::{Path, PathBuf};

use pyralog_client::{Integrity, LogConfig};
use pyralog_engine::limits::ERASED_RECORDS_MAX;
use pyralog_query::output::Format;
use serde_json::json;

use crate::accounts::{ANN, Protocol, ROOT, World, assert_refused};
use crate::copies::derived_files;
use crate::databases::Shop;
use crate::distributed::wait_until;
use crate::http::Program;
use crate::postgres::connected;
use crate::server::Served;
use crate::shared_cache::SHARED;

const SECRET: &str = "zq7secret9xk";
const NONE: [PathBuf; 0] = [];

/// Appends records to the log `a`, of which every thousandth belongs to the person [`SECRET`].
fn fill(served: &Served, partitions: u32, count: u32) {
    let record =
        |n| format!(r#"{{"n":{n},"who":"{}"}}"#, if n % 1000 == 7 { SECRET } else { "bob" });
    served.fill(
        "a",
        partitions,
        (0..count).map(record).collect::<Vec<_>>().iter().map(String::as_str),
    );
}

/// Returns the files under a directory that contain the secret.
fn traces(folder: &Path) -> Vec<PathBuf> {
    let mut files = derived_files(folder);
    files.retain(|it| fs::read(it).is_ok_and(|it| String::from_utf8_lossy(&it).contains(SECRET)));
    files
}

#[test]
fn delete_reaches_the_copies_indexes_views_and_aggregates_of_every_host() {
    let data = tempfile::tempdir().unwrap();
    let (log_files, shared) = (data.path().join("data"), data.path().join("shared"));
    let other_cache = data.path().join("other");
    fs::create_dir(&shared).unwrap();
    let shop =
        Shop::on(Served::start_with(pyralog_shard::DataConfig::Dir(log_files.clone())), data);
    fill(&shop.served, 1, 70_000);
    let own_cache = shop.cache.path();
    let run = |cache: &Path, sql: &str| {
        let mut command = shop.command(sql);
        // The other host would not write the copies that it finds in the shared cache.
        command.envs((cache == own_cache).then_some((SHARED, &shared)));
        let output = command.env("XDG_CACHE_HOME", cache).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    run(
        own_cache,
        "CREATE DATABASE shop; CREATE INDEX ON a USING inverted (who);
        CREATE MATERIALIZED VIEW v AS SELECT who, count(*) AS c FROM a GROUP BY who",
    );
    // An index does not store its words as plain text, so the test also follows the files themselves.
    let build = |cache: &Path| {
        let files = || {
            ["copies", "indexes", "views"].map(|it| derived_files(&cache.join("pyralog").join(it)))
        };
        // `ANALYZE` writes no copy while a background process does.
        wait_until("there are files of every kind", || {
            run(cache, "ANALYZE a; REFRESH MATERIALIZED VIEW v");
            files().iter().all(|it| !it.is_empty()) && traces(cache).len() >= 2
        });
        files().concat()
    };
    let are_gone = |files: &[PathBuf]| !files.iter().any(|it| it.exists());
    let (own_files, mut other_files) = (build(own_cache), build(&other_cache));
    let other = Program::start_with(&shop.served, &[], &[("XDG_CACHE_HOME", other_cache.clone())]);
    let check = |left: u32| {
        for sql in [
            format!("SELECT count(*) FROM a WHERE who = '{SECRET}'"),
            format!("SELECT count(*) FROM a WHERE match(who, '{SECRET}')"),
            format!("SELECT coalesce(sum(c), 0)::int FROM v WHERE who = '{SECRET}'"),
            "SELECT count(*) - 69930 FROM a".to_owned(),
        ] {
            assert_eq!(other.sql(&sql).json()["rows"], json!([[left]]), "{sql}");
        }
    };
    check(70);
    assert!(!traces(&shared).is_empty() && !traces(&log_files).is_empty());

    let delete = |condition: &str| {
        run(own_cache, &format!("DELETE FROM a WHERE who = '{SECRET}' {condition}"))
    };
    assert!(delete("AND n < 10000").contains("10"));
    assert!(are_gone(&own_files));
    check(60);
    other_files.extend(build(&other_cache));
    check(60);
    assert!(delete("").contains("60"));
    for folder in [own_cache, &shared, &log_files] {
        assert_eq!(traces(folder), NONE);
    }
    check(0);
    wait_until("the other host has cleaned its cache", || {
        other.sql("SELECT 1");
        are_gone(&other_files) && traces(&other_cache).is_empty()
    });

    // A statement that erases nothing keeps the new copies, and the other records have their offsets.
    run(own_cache, "ANALYZE a");
    delete("");
    assert!(run(own_cache, "EXPLAIN SELECT max(n) FROM a").contains("copied"));
    assert!(run(own_cache, "SELECT count(*) FROM a WHERE n = _offset").ends_with("\n69930\n"));
}

#[test]
fn delete_erases_from_all_partitions_of_a_log_and_may_read_tables() {
    let shop = Shop::new("USE shop; CREATE TABLE requests (who TEXT)");
    fill(&shop.served, 3, 3000);
    shop.run(&format!("INSERT INTO requests VALUES ('{SECRET}')")).unwrap();
    shop.run("DELETE FROM a AS e WHERE e.who IN (SELECT who FROM requests)").unwrap();
    shop.check("SELECT who, count(*) FROM a GROUP BY 1", "count\nbob,2997\n");
}

#[test]
fn delete_erases_from_an_encrypted_log_and_its_copies() {
    let folder = tempfile::tempdir().unwrap();
    let served = Served::start_encrypting(folder.path(), "a");
    fill(&served, 1, 5000);
    let (mut session, _) = served.session_in(Some(folder.path().join("cache")));
    let mut ask = |sql: &str| served.ask_in(&mut session, sql, Format::Csv).unwrap();
    ask("ANALYZE TABLE a");
    assert_eq!(ask(&format!("DELETE FROM a WHERE who = '{SECRET}'")), "count\n5\n");
    assert_eq!(ask("SELECT DISTINCT who FROM a"), "who\nbob\n");
}

#[test]
fn delete_takes_parameters_and_reports_its_count_on_the_postgres_port() {
    connected(&[r#"{"who":"ann"}"#, r#"{"who":"bob"}"#, r#"{"who":"ann"}"#], async |client| {
        for count in [2, 0] {
            assert_eq!(
                client.execute("DELETE FROM access WHERE who = $1", &[&"ann"]).await.unwrap(),
                count
            );
        }
        assert_eq!(client.query("SELECT who FROM access", &[]).await.unwrap().len(), 1);
    });
}

#[test]
fn erasure_needs_the_permission_to_manage_the_log() {
    let (world, sql) = (World::new(), "DELETE FROM orders WHERE item = 'tea'");
    let protocols = [
        (Protocol::CommandLine, "1"),
        (Protocol::WebSocket, "-32002"),
        (Protocol::Postgres, "42501"),
    ];
    let has_tea =
        || world.sql(Protocol::Http, ROOT, "SELECT item FROM orders").unwrap().contains("tea");
    world.grant(&["read:query", "read:log:_views", "read:log:orders", "write:log:orders"]);
    for (protocol, code) in protocols {
        assert_refused(world.sql(protocol, ANN, sql), code, "manage");
    }
    assert_refused(world.sql(Protocol::Http, ROOT, sql), "400", "read-only");
    assert!(has_tea());
    world.grant(&["read:query", "read:log:_views", "read:log:orders", "manage:log:orders"]);
    for (protocol, _) in protocols.into_iter().rev() {
        world.sql(protocol, ANN, sql).unwrap();
        assert!(!has_tea());
    }
}

#[test]
fn an_erasure_that_is_refused_changes_nothing() {
    let shop = Shop::new("");
    let proofs = LogConfig { integrity: Integrity::Hash, ..LogConfig::default() };
    shop.served.client.create_log("proven", proofs).unwrap();
    for log in ["a", "proven", "exported"] {
        shop.served.fill(log, 1, [r#"{"n":1}"#]);
    }
    let lake = shop.cache.path().join("lake");
    let mut export = shop.command("CREATE ICEBERG TABLE copy FROM exported");
    assert!(export.env(crate::iceberg::ROOTS, &lake).output().unwrap().status.success());
    for (sql, reason) in [
        ("DELETE FROM proven WHERE n = 1", "it has proofs"),
        ("DELETE FROM proven WHERE n = 2", "it has proofs"),
        ("DELETE FROM exported WHERE n = 1", "the Iceberg table `copy`"),
        ("DELETE FROM a", "needs a WHERE clause"),
        ("DELETE FROM a WHERE n = 1 RETURNING n", "not supported on a log"),
        ("DELETE FROM a USING proven WHERE a.n = proven.n", "not supported on a log"),
        ("DELETE FROM a AS b (n, _offset) WHERE true", "not supported on a log"),
        ("DELETE FROM a WHERE 1 / (n - 1) = 0", "zero"),
        ("BEGIN; DELETE FROM a WHERE n = 1", "cannot run in a transaction"),
        (
            "CREATE TEMP VIEW a AS SELECT 0 AS _partition, 0 AS _offset; DELETE FROM a WHERE true",
            "neither a log",
        ),
        ("DELETE FROM missing WHERE true", "neither a log"),
    ] {
        let message = shop.run(sql).unwrap_err();
        assert!(message.contains(reason), "{sql}: {message}");
    }
    shop.check("SELECT count(*) FROM a, proven, exported", "\n1\n");
}

#[test]
fn an_erasure_above_the_limit_is_refused() {
    let shop = Shop::new("");
    shop.served.fill("a", 1, std::iter::repeat_n("{}", ERASED_RECORDS_MAX + 1));
    let message = shop.run("DELETE FROM a WHERE true").unwrap_err();
    assert!(message.contains("more than 1000000 records, so none was erased"), "{message}");
    assert_eq!(shop.served.client.erasure_ends("a").unwrap(), [0.into()]);
}
