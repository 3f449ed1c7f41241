//! Iceberg tables in the query server: updates in the background, permissions, and the REST catalog.

use std::fs;

use pyralog_actors::limits::MEMBER_TIMEOUT;
use pyralog_client::{ProducerConfig, Record, VIEWS_LOG};
use pyralog_engine::distributed::{Member, is_owner};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{Lake, ROOTS};
use crate::accounts::{ANN, Postgres, Protocol, ROOT, World, assert_refused};
use crate::distributed::{wait_for_members, wait_until};
use crate::http::Program;
use crate::rpc::Rpc;

const TABLES: &str = "/iceberg/v1/namespaces/pyralog/tables";

fn serve(lake: &Lake) -> Program {
    let variables = [(ROOTS, lake.root.path().into()), ("TMPDIR", lake.shop.cache.path().into())];
    Program::start_with(&lake.shop.served, &[], &variables)
}

/// Polls `SHOW ICEBERG TABLES`. Each call starts a process, so the attempts last at least half a minute.
#[track_caller]
fn wait_for_status(lake: &Lake, is_reached: impl Fn(&Value) -> bool) {
    assert!((0..1000).any(|_| is_reached(&lake.status())), "{}", lake.status());
}

#[test]
fn two_servers_maintain_a_table_and_report_failures() {
    let lake = Lake::new();
    lake.append(2, 0..2);
    let servers = [serve(&lake), serve(&lake)];
    let sql = "CREATE ICEBERG TABLE t FROM a WITH (commit_interval = '100ms')";
    let response =
        Rpc::connect_as(&servers[0], None).unwrap().ask("query.execute", &json!({ "sql": sql }));
    assert!(response.get("result").is_some(), "{response}");
    for end in [4, 6, 8] {
        lake.append(2, end - 2..end);
        wait_for_status(&lake, |it| it["rows"] == end);
    }
    // Only an update notices that the data directory is not a directory.
    fs::rename(lake.path("data"), lake.path("moved")).unwrap();
    fs::write(lake.path("data"), "").unwrap();
    lake.append(2, 8..10);
    wait_for_status(&lake, |it| it["error"].as_str().is_some_and(|it| it.contains("cannot write")));
    fs::remove_file(lake.path("data")).unwrap();
    drop(servers);
    fs::remove_dir_all(lake.path("data")).ok(); // A server may have created it again.
    fs::rename(lake.path("moved"), lake.path("data")).unwrap();
    let _server = serve(&lake);
    wait_for_status(&lake, |it| it["rows"] == 10 && it["error"].is_null());
    assert_eq!(lake.numbers(), (0..10).collect::<Vec<_>>());
}

#[test]
fn one_member_of_a_flock_maintains_a_table_and_another_takes_over() {
    let lake = Lake::new();
    lake.append(1, 0..2);
    let variables = [(ROOTS, lake.root.path().into())];
    let start = |variables| Program::start_with(&lake.shop.served, &["--flock", "one"], variables);
    // The first member has no roots, so it must own no table.
    let [_bystander, first, second] = [&[][..], &variables, &variables].map(start);
    let member = |program: &Program| {
        wait_for_members(program, None, 3);
        let name = program.ask("GET /actors", "", "").json()["server"].as_str().unwrap().to_owned();
        Member { name, address: program.address().to_owned(), certificate: None }
    };
    let is_first = is_owner(&[member(&first), member(&second)], "t");
    let (owner, _other) = if is_first { (first, second) } else { (second, first) };
    lake.create("a", "WITH (commit_interval = '100ms')");
    lake.append(1, 2..4);
    wait_for_status(&lake, |it| it["rows"] == 4);
    let stopped = tokio::time::Instant::now();
    owner.signal(Signal::STOP);
    lake.append(1, 4..6);
    wait_until("the takeover", || lake.status()["rows"] == 6);
    // The other member has left the table alone until the owner was removed.
    assert!(stopped.elapsed() > MEMBER_TIMEOUT / 2);
    assert_eq!(lake.numbers(), (0..6).collect::<Vec<_>>());
}

#[test]
fn a_member_without_the_grants_owns_no_table() {
    let (world, folder) = (World::new(), tempfile::tempdir().unwrap());
    let secret = folder.path().join("secret");
    fs::write(&secret, "a".repeat(32)).unwrap();
    world.grant(&["manage:log:_flock.one"]);
    // The world's own server has another root.
    let (flock, root) = (
        ["--flock", "one", "--flock-secret", secret.to_str().unwrap()],
        folder.path().join("lake"),
    );
    let [mut capable, _other] = [ROOT, ANN].map(|who| {
        world.start_with(
            who,
            &[&flock[..], &["--postgres", "127.0.0.1:0"]].concat(),
            &[(ROOTS, root.clone())],
        )
    });
    wait_for_members(&capable, ROOT, 2);
    let postgres = Postgres::connect(&capable.postgres(), ROOT).unwrap();
    for number in 0..8 {
        postgres.ask(&format!("CREATE ICEBERG TABLE t{number} FROM orders")).unwrap();
    }
    let is_exported = |number| root.join(format!("t{number}/metadata/v2.metadata.json")).exists();
    wait_until("all tables", || (0..8).all(is_exported));
}

#[test]
fn the_rest_catalog_is_read_only() {
    let lake = Lake::new();
    lake.append(1, 0..2);
    lake.create("a", "");
    let server = serve(&lake);
    let request = |line: &str| server.ask(line, "", "");
    let loaded = request(&format!("GET {TABLES}/t")).json();
    assert_eq!(loaded["metadata"], lake.metadata().to_json());
    assert_eq!(
        loaded["metadata-location"],
        format!("file://{}", lake.path("metadata/v2.metadata.json").display())
    );
    assert_eq!(request(&format!("HEAD {TABLES}/t")).status, 204);
    assert_eq!(
        request("GET /iceberg/v1/namespaces").json(),
        json!({ "namespaces": [["pyralog"]] })
    );
    for (line, code, kind) in [
        (format!("GET {TABLES}/u"), 404, "NoSuchTableException"),
        ("GET /iceberg/v1/namespaces/other/tables".into(), 404, "NoSuchNamespaceException"),
        (format!("POST {TABLES}/t"), 406, "UnsupportedOperationException"),
        (format!("DELETE {TABLES}/t"), 406, "UnsupportedOperationException"),
        ("POST /iceberg/v1/tables/rename".into(), 406, "UnsupportedOperationException"),
    ] {
        let response = request(&line);
        let error = &response.json()["error"];
        assert_eq!(
            (response.status, &error["code"], &error["type"]),
            (code, &json!(code), &json!(kind))
        );
    }
}

#[test]
fn statements_and_the_rest_catalog_check_permissions() {
    let world = World::new();
    let sql = |who, sql: &str| world.sql(Protocol::Postgres, who, sql);
    let get = |who, path: &str| world.http(who, &format!("GET {TABLES}{path}"), "");
    sql(ROOT, "CREATE ICEBERG TABLE hidden FROM secret").unwrap();
    world.grant(&["read:query", "read:log:orders"]);
    for statement in [
        "CREATE ICEBERG TABLE o FROM orders",
        "REFRESH ICEBERG TABLE hidden",
        "DROP ICEBERG TABLE hidden",
    ] {
        assert_refused(sql(ANN, statement), "42501", "manage:query");
    }
    world.grant(&["manage:query", "read:log:orders"]);
    assert_refused(sql(ANN, "CREATE ICEBERG TABLE s FROM secret"), "42501", "read:log:secret");
    assert_refused(sql(ANN, "REFRESH ICEBERG TABLE hidden"), "42501", "read:log:secret");
    let outside = tempfile::tempdir().unwrap();
    let create =
        format!("CREATE ICEBERG TABLE o FROM orders LOCATION '{}'", outside.path().display());
    assert_refused(sql(ANN, &create), "42501", "query.iceberg_roots");
    assert_refused(
        sql(ANN, &create.replace("LOCATION '", "LOCATION '/..")),
        "22023",
        "not a valid location",
    );
    sql(ANN, "CREATE ICEBERG TABLE o FROM orders").unwrap();

    sql(ROOT, "CREATE TABLE people (n INT PRIMARY KEY)").unwrap();
    sql(ROOT, "CREATE ICEBERG TABLE p FROM people").unwrap();
    world.grant(&["read:query", "read:log:orders"]);
    let listed = || {
        let all: Value = serde_json::from_str(&get(ANN, "").unwrap()).unwrap();
        all["identifiers"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| it["name"].clone())
            .collect::<Value>()
    };
    assert_eq!(listed(), json!(["o"]));
    assert!(!world.sql(Protocol::Http, ANN, "SHOW ICEBERG TABLES").unwrap().contains("hidden"));
    assert!(sql(ANN, "SHOW ICEBERG TABLES").unwrap().contains('o'));
    assert_refused(get(ANN, "/hidden"), "404", "there is no Iceberg table");
    assert_refused(get(None, "/o"), "401", "");
    sql(ROOT, "GRANT SELECT ON people TO ann").unwrap();
    assert_eq!(listed(), json!(["o", "p"]));
    get(ANN, "/p").unwrap();
}

#[test]
fn a_catalog_entry_alone_exports_nothing() {
    let lake = Lake::new();
    lake.append(1, 0..2);
    lake.create("a", "");
    lake.shop.served.fill("secret", 1, ["{}"]);
    let client = &lake.shop.served.client;
    let stored = client.latest(VIEWS_LOG, b"iceberg/1/t").unwrap().unwrap();
    let mut forged: Value = serde_json::from_slice(stored.record().value.unwrap()).unwrap();
    forged["source"] = "secret".into();
    let empty = lake.root.path().join("empty");
    for (location, words) in
        [(lake.path(""), "has another source"), (empty.clone(), "has no Iceberg table")]
    {
        forged["location"] = location.to_str().into();
        let (mut producer, value) =
            (client.producer(VIEWS_LOG, ProducerConfig::default()).unwrap(), forged.to_string());
        producer
            .send_detached(Record { key: Some(b"iceberg/1/t"), ..Record::new(value.as_bytes()) })
            .unwrap();
        producer.close().unwrap();
        lake.fails("REFRESH ICEBERG TABLE t", words);
    }
    assert!(!empty.exists());
}

#[test]
fn with_accounts_a_server_exports_only_the_listed_sources() {
    let world = World::new();
    let sql = |sql: &str| world.sql(Protocol::Postgres, ROOT, sql).unwrap();
    sql("CREATE ICEBERG TABLE hidden FROM secret");
    sql("CREATE ICEBERG TABLE listed FROM orders");
    let start = tokio::time::Instant::now();
    loop {
        let shown = world.sql(Protocol::Http, ROOT, "SHOW ICEBERG TABLES").unwrap();
        let rows = serde_json::from_str::<Value>(&shown).unwrap()["rows"].take();
        if rows[0][8].to_string().contains("query.iceberg_sources") && rows[1][3] == 1 {
            break assert_eq!(rows[0][3], 0);
        }
        assert!(start.elapsed().as_secs() < 60, "{shown}");
    }
}
