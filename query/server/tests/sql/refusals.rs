//! Statements, settings and connections take effect or are refused.

use tokio_postgres::{Client, NoTls};

use crate::databases::Shop;
use crate::program;
use crate::schemas::{run, with_server};

/// Returns the last row, an empty text, or the SQLSTATE of the error.
async fn outcome(client: &Client, sql: &str) -> String {
    run(client, sql)
        .await
        .map_or_else(|it| it[..5].to_owned(), |mut it| it.pop().unwrap_or_default())
}

/// Connects, and returns the SQLSTATE if that fails.
async fn connect(address: &str, rest: &str) -> Result<Client, String> {
    let connected =
        tokio_postgres::connect(&format!("postgres://me@{address}/{rest}"), NoTls).await;
    let (client, connection) = connected.map_err(|it| it.code().unwrap().code().to_owned())?;
    tokio::spawn(connection);
    Ok(client)
}

fn block_on(test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
}

#[test]
fn a_connection_needs_a_database_valid_options_and_room() {
    let shop = Shop::new("SELECT 1");
    let mut server = shop.serve();
    let address = server.postgres();
    block_on(async {
        let mut clients = Vec::new();
        for rest in ["shop", "pyralog", "shop?options=-c%20search_path%3Da,%5C%20public"] {
            clients.push(connect(&address, rest).await.unwrap());
        }
        assert_eq!(run(&clients[0], "SHOW DATABASES").await.unwrap(), ["pyralog", "shop"]);
        for (rest, code) in [
            ("postgres", "3D000"),
            ("Shop", "3D000"),
            ("shop?options=-c%20role%3Dguests", "0A000"),
            ("shop?options=--search-path%3Da", "0A000"),
        ] {
            assert_eq!(connect(&address, rest).await.unwrap_err(), code, "{rest}");
        }
        while clients.len() < pyralog_query::limits::CONNECTIONS_MAX {
            clients.push(connect(&address, "shop").await.unwrap());
        }
        assert_eq!(connect(&address, "shop").await.unwrap_err(), "53300");
    });
}

#[test]
fn a_setting_takes_effect_or_is_refused() {
    with_server(async |client, other, _| {
        for (sql, expected) in [
            ("CREATE TABLE t (id INT PRIMARY KEY)", ""),
            ("SET extra_float_digits = 3; SET DateStyle TO 'ISO, MDY'; SET NAMES 'utf8'", ""),
            ("SET client_min_messages TO warning; SET standard_conforming_strings = on", ""),
            ("SET SESSION AUTHORIZATION DEFAULT; SET ROLE NONE; RESET ROLE; RESET ALL", ""),
            ("SET work_mem = '1GB'; SET app.tenant = 7; SHOW app.tenant", "7"),
            ("SET search_path = \"$user\", public; SELECT count(*) FROM t", "0"),
            ("SET ROLE guests", "0A000"),
            ("SET SESSION AUTHORIZATION guests", "0A000"),
            ("SELECT set_config('role', 'guests', false)", "0A000"),
            ("SET search_path = tenant", "0A000"),
            ("SELECT set_config('search_path', '', false)", "0A000"),
            ("SET DateStyle = 'German'", "0A000"),
            ("SET client_encoding = 'LATIN1'", "0A000"),
            ("SET standard_conforming_strings = off", "0A000"),
            ("SET session_replication_role = replica", "0A000"),
            ("SET TRANSACTION SNAPSHOT '1'", "0A000"),
            ("SET transaction_read_only = on", "42704"),
            ("SET transaction_isolation = 'serializable'", "42704"),
            ("SET statement_timeuot = 1", "42704"),
            ("SELECT set_config('default_transaction_read_only', 'on', false)", "on"),
            ("INSERT INTO t VALUES (1)", "25006"),
        ] {
            assert_eq!(outcome(client, sql).await, expected, "{sql}");
        }
        run(other, "SET idle_in_transaction_session_timeout = 1; BEGIN").await.unwrap();
        let closed = async {
            while !other.is_closed() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(std::time::Duration::from_mins(1), closed).await.unwrap();
    });
}

#[test]
fn a_table_that_would_not_be_stored_needs_temp() {
    for sql in ["CREATE TABLE t (a INT)", "SELECT 1 AS a INTO t"] {
        assert!(program::failed(&program::run(&[sql]), 2).contains("CREATE TEMP TABLE"), "{sql}");
    }
    let shop = Shop::new("CREATE TABLE t (a INT)");
    shop.served.fill("events", 1, [r#"{"a":1}"#]);
    shop.check("CREATE VIEW v AS SELECT a FROM events; FROM v", "a\n1\n");
    shop.check("CREATE TEMP VIEW v AS SELECT count(*) AS n FROM t; FROM v", "n\n0\n");
}

const ROOMS: &str = "CREATE TABLE rooms (id INT PRIMARY KEY, floor INT); CREATE TABLE visits (room INT);
    INSERT INTO rooms VALUES (1, 1), (2, 1), (3, 2); INSERT INTO visits VALUES (1), (3); CREATE CHANGEFEED FOR rooms";

#[test]
fn of_two_transactions_that_lock_a_row_only_one_commits() {
    let shop = Shop::new(ROOMS);
    let mut servers = [shop.serve(), shop.serve()];
    let addresses = servers.each_mut().map(crate::http::Program::postgres);
    let (lock, share) = (
        "SELECT id FROM rooms WHERE id = 1 FOR UPDATE",
        "SELECT id FROM rooms WHERE id = 1 FOR SHARE",
    );
    let (update, other) =
        ("UPDATE rooms SET floor = 1 WHERE id = 1", "SELECT id FROM rooms WHERE id = 2 FOR UPDATE");
    let first = "SELECT * FROM rooms WHERE floor = 1 ORDER BY floor LIMIT 1 FOR UPDATE";
    let joined = "SELECT * FROM rooms r JOIN visits v ON v.room = r.id FOR UPDATE OF r";
    let visits = "SELECT room FROM visits WHERE room = 1 FOR UPDATE";
    block_on(async {
        let clients = [
            connect(&addresses[0], "shop").await.unwrap(),
            connect(&addresses[1], "shop").await.unwrap(),
        ];
        for (a, b, conflict) in [
            (lock, lock, true),
            (lock, update, true),
            (lock, other, false),
            (share, share, false),
            (share, lock, true),
            (share, update, true),
            (first, lock, true),
            (first, other, false),
            (joined, lock, true),
            (joined, other, false),
            (joined, visits, false),
            (visits, visits, true),
            (
                "SELECT count(*) FROM (SELECT id FROM rooms WHERE floor < 2 FOR UPDATE) r",
                other,
                true,
            ),
            (
                "WITH a AS (SELECT 1 AS id), b AS (SELECT * FROM rooms JOIN a USING (id) FOR UPDATE) FROM b",
                lock,
                true,
            ),
            ("INSERT INTO visits SELECT id FROM rooms WHERE id < 2 FOR UPDATE", lock, true),
        ] {
            for statements in [[a, b], [b, a]] {
                for (client, sql) in clients.iter().zip(statements) {
                    run(client, "BEGIN ISOLATION LEVEL READ COMMITTED").await.unwrap();
                    run(client, sql).await.unwrap();
                }
                run(&clients[0], "COMMIT").await.unwrap();
                let expected = if conflict { "40001" } else { "" };
                assert_eq!(outcome(&clients[1], "COMMIT").await, expected, "{statements:?}");
            }
        }
    });
}

#[test]
fn a_lock_that_cannot_take_effect_is_refused() {
    with_server(async |client, _, _| {
        run(client, ROOMS).await.unwrap();
        for (sql, expected) in [
            ("SELECT id FROM rooms WHERE id = 1 FOR UPDATE NOWAIT", "0A000"),
            (
                "DELETE FROM rooms WHERE id IN (SELECT id FROM rooms FOR UPDATE SKIP LOCKED)",
                "0A000",
            ),
            ("SELECT DISTINCT floor FROM rooms FOR UPDATE", "0A000"),
            ("CREATE TEMP VIEW v AS SELECT * FROM rooms FOR UPDATE", "0A000"),
            ("SELECT id FROM rooms r FOR UPDATE OF s", "42P01"),
            ("BEGIN READ ONLY; SELECT id FROM rooms WHERE id = 1 FOR UPDATE", "25006"),
        ] {
            assert_eq!(outcome(client, sql).await, expected, "{sql}");
        }
    });
}

#[test]
fn work_that_never_yields_ends_at_the_time_limit() {
    let shop = Shop::new("CREATE TABLE t (id INT PRIMARY KEY)");
    let slow =
        "xpath_exists('//a[count(//a) < 0]', '<b>' || repeat('<a/>', 1000 + value) || '</b>')";
    for sql in [
        format!("SELECT count(*) FROM range(8000) WHERE {slow}"),
        "INSERT INTO t SELECT value FROM range(2000000000)".to_owned(),
    ] {
        let output = shop.command(&sql).args(["--max-time", "1s"]).output().unwrap();
        assert!(String::from_utf8(output.stderr).unwrap().contains("ended after 1s"), "{sql}");
    }
    // This refusal has no time limit, which would expire first on a busy machine.
    let cube = (0..13).map(|it| format!("value + {it}")).collect::<Vec<_>>().join(", ");
    let sql = format!("SELECT count(*) FROM range(3) GROUP BY CUBE ({cube})");
    let output = shop.command(&sql).output().unwrap();
    assert!(String::from_utf8(output.stderr).unwrap().contains("4096 grouping sets"));
}

#[test]
fn as_of_fails_for_a_time_whose_records_are_all_deleted() {
    let shop = Shop::new("SELECT 1");
    shop.served.fill("l", 1, [r#"{"n":1}"#; 5]);
    for before in [3, 5] {
        shop.served.truncate("l", 0, before);
        for moment in ["2", "'2026-01-01T00:00:01Z'"] {
            let failure = shop.run(&format!("SELECT count(*) FROM l AS OF {moment}")).unwrap_err();
            assert!(failure.contains("have been deleted"), "{failure}");
        }
    }
    shop.check("SELECT count(*) FROM l AS OF (now())", "\n0\n");
}
