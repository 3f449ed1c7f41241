//! The protocol of `PostgreSQL`, as a driver speaks it that others wrote.

use tokio_postgres::types::Type;
use tokio_postgres::{Client, Column, NoTls, SimpleQueryMessage};

use crate::http::Program;
use crate::server::Served;

/// Runs `test` with a connection to a server of these records.
fn connected(lines: &[&str], test: impl AsyncFnOnce(&Client)) {
    let served = Served::start();
    served.fill("access", 1, lines.iter().copied());
    let mut program = Program::start(&served, &["--postgres", "127.0.0.1:0"]);
    let address = program.postgres();
    let (host, port) = address.split_once(':').unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let config = format!("host={host} port={port} user=me");
        let (client, connection) = tokio_postgres::connect(&config, NoTls).await.unwrap();
        let connection = tokio::spawn(connection);
        test(&client).await;
        drop(client);
        connection.await.unwrap().unwrap();
    });
}

const LINES: [&str; 3] =
    [r#"{"a":1,"b":"x","c":2.5,"d":true,"e":{"f":[1]}}"#, r#"{"a":2,"b":"y","c":3}"#, r#"{"a":3}"#];

#[test]
fn a_driver_gets_values_in_binary_form_and_gives_arguments_so() {
    connected(&LINES, async |client| {
        let sql = "SELECT a, b, c, d, e, _partition, _time > '2020-01-01' AS is_new FROM access WHERE a >= $1 AND b <> $2 LIMIT $3";
        let statement = client.prepare(sql).await.unwrap();
        assert_eq!(statement.params(), [Type::INT8, Type::TEXT, Type::INT8]);
        let kinds: Vec<&Type> = statement.columns().iter().map(Column::type_).collect();
        let expected =
            [Type::INT8, Type::TEXT, Type::FLOAT8, Type::BOOL, Type::JSON, Type::INT4, Type::BOOL];
        assert_eq!(kinds, expected.iter().collect::<Vec<_>>());
        let rows = client.query(&statement, &[&1_i64, &"y", &10_i64]).await.unwrap();
        assert_eq!(rows.len(), 1);
        assert_eq!(rows[0].get::<_, i64>(0), 1);
        assert_eq!(rows[0].get::<_, &str>(1), "x");
        assert_eq!(rows[0].get::<_, Option<bool>>(3), Some(true));
        assert_eq!(rows[0].get::<_, serde_json::Value>(4).to_string(), r#"{"f":[1]}"#);
        assert!(rows[0].get::<_, bool>(6));
        let error = client.query("SELECT g FROM access", &[]).await.unwrap_err();
        assert!(error.as_db_error().unwrap().message().contains("no column `g`"), "{error:?}");
        assert_eq!(client.query("SELECT 1", &[]).await.unwrap().len(), 1, "it goes on");
    });
}

#[test]
fn answers_come_in_parts_within_a_transaction() {
    connected(&LINES, async |client| {
        client.simple_query("BEGIN; SET statement_timeout = 0").await.unwrap();
        let statement = client.prepare("SELECT a FROM access ORDER BY a").await.unwrap();
        drop(statement);
        let answers = client.simple_query("SELECT b FROM access; COMMIT").await.unwrap();
        let rows = answers.iter().filter(|answer| matches!(answer, SimpleQueryMessage::Row(_)));
        assert_eq!(rows.count(), 3);
    });
}

#[test]
fn a_query_ends_when_another_connection_says_so() {
    connected(&LINES, async |client| {
        let cancel = client.cancel_token();
        let long = "SELECT count(*) FROM generate_series(1, 100000000000) AS t(n) WHERE n % 7 = 8";
        let stop = async {
            // Until the query has arrived there is nothing to end.
            loop {
                cancel.cancel_query(NoTls).await.unwrap();
            }
        };
        let error = tokio::select! {
            () = stop => unreachable!("it goes on"),
            answer = client.simple_query(long) => answer.unwrap_err(),
        };
        assert_eq!(error.code().unwrap().code(), "57014");
    });
}

#[test]
fn tools_find_tables_and_columns() {
    connected(&LINES, async |client| {
        // As `psql` asks for `\d access`.
        let sql = "SELECT c.oid, n.nspname, c.relname FROM pg_catalog.pg_class c
            LEFT JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
            WHERE c.relname OPERATOR(pg_catalog.~) '^(access)$' COLLATE pg_catalog.default
            AND pg_catalog.pg_table_is_visible(c.oid) ORDER BY 2, 3";
        let rows = client.query(sql, &[]).await.unwrap();
        assert_eq!(rows.len(), 1);
        assert_eq!(rows[0].get::<_, &str>(1), "public");
        let sql = "SELECT a.attname, pg_catalog.format_type(a.atttypid, a.atttypmod)
            FROM pg_catalog.pg_attribute a JOIN pg_catalog.pg_class c ON a.attrelid = c.oid
            WHERE c.relname = 'access' AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum";
        let rows = client.query(sql, &[]).await.unwrap();
        let columns: Vec<(&str, &str)> = rows.iter().map(|row| (row.get(0), row.get(1))).collect();
        assert_eq!(columns[5..7], [("a", "bigint"), ("b", "text")]);
        let named =
            r#"SELECT "public"."access"."a" FROM "public"."access" ORDER BY 1 DESC LIMIT 1"#;
        assert_eq!(client.query_one(named, &[]).await.unwrap().get::<_, i64>(0), 3);
        let version: String = client.query_one("SELECT version()", &[]).await.unwrap().get(0);
        assert!(version.starts_with("PostgreSQL "), "{version}");
        let shown = client.simple_query("SHOW transaction isolation level").await.unwrap();
        assert!(
            matches!(&shown[1], SimpleQueryMessage::Row(row) if row.get(0) == Some("repeatable read"))
        );
    });
}
