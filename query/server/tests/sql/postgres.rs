//! Tests of the `PostgreSQL` protocol. `query/server/test` has the tests with drivers in other languages.

use std::io::{BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, UNIX_EPOCH};

use pyralog_shard::DataConfig;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Column, NoTls, SimpleQueryMessage};

use crate::http::Program;
use crate::server::Served;

/// Runs `test` with a connection to a server that has these records.
pub(crate) fn connected(lines: &[&str], test: impl AsyncFnOnce(&Client)) {
    let data = tempfile::tempdir().unwrap();
    let served = Served::start_with(DataConfig::Dir(data.path().join("data")));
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
fn a_query_without_a_table_has_the_time_of_the_transaction() {
    connected(&LINES, async |client| {
        client.batch_execute("CREATE TABLE t (at timestamptz, clock time)").await.unwrap();
        client.batch_execute("BEGIN; INSERT INTO t VALUES (now(), localtime)").await.unwrap();
        let stored = first_row(client, "SELECT at, clock FROM t").await;
        assert_eq!(first_row(client, "SELECT now(), current_time").await, stored);
    });
}

#[test]
fn values_have_the_text_of_postgresql_in_the_default_database() {
    connected(&LINES, async |client| {
        let sql =
            "SELECT 10.0, 1e20, '1.123456789012345678'::numeric, 1e-12::numeric, '{1,2}'::int[], g
                   FROM generate_series(7, 7) g";
        let expected = [
            "10.0",
            "100000000000000000000",
            "1.123456789012345678",
            "0.000000000001",
            "{1,2}",
            "7",
        ];
        assert_eq!(first_row(client, sql).await, expected);
    });
}

#[test]
fn a_catalog_query_infers_an_array_parameter() {
    connected(&LINES, async |client| {
        let sql = "SELECT c.relname FROM pg_catalog.pg_class c WHERE c.relname = ANY($1)";
        assert_eq!(client.query(sql, &[&vec!["access", "none"]]).await.unwrap().len(), 1);
    });
}

#[test]
fn a_json_parameter_is_a_value_in_built_json() {
    connected(&LINES, async |client| {
        let (sql, value) =
            ("SELECT json_build_array($1, ARRAY[$2], $3)::TEXT", serde_json::json!([1]));
        let list = vec![value.clone()];
        let typed = [
            (&value as _, Type::JSON),
            (&value as _, Type::JSONB),
            (&list as _, Type::JSONB_ARRAY),
        ];
        let rows = client.query_typed(sql, &typed).await.unwrap();
        assert_eq!(rows[0].get::<_, &str>(0), "[[1], [[1]], [[1]]]");
    });
}

#[test]
fn a_jsonb_parameter_is_compared_with_a_part_of_a_record_by_value() {
    connected(&LINES, async |client| {
        let value = serde_json::json!({"f": [1.0]});
        let list = vec![value.clone()];
        let typed = [(&value as _, Type::JSONB), (&list as _, Type::JSONB_ARRAY)];
        for condition in ["= $1", "IN ($1, NULL)", "= ANY($2)"] {
            let sql = format!("SELECT a FROM access WHERE value::jsonb -> 'e' {condition}");
            assert_eq!(client.query_typed(&sql, &typed).await.unwrap().len(), 1, "{condition}");
        }
        for (condition, list, count) in [
            ("= ANY($1)", Some(Vec::<serde_json::Value>::new()), 0),
            ("<> ALL($1)", Some(Vec::new()), 3),
            ("<> ALL($1)", None, 0),
        ] {
            let sql = format!("SELECT a FROM access WHERE value::jsonb -> 'e' {condition}");
            let rows = client.query_typed(&sql, &[(&list, Type::JSONB_ARRAY)]).await.unwrap();
            assert_eq!(rows.len(), count, "{condition} {list:?}");
        }
    });
}

#[test]
fn a_json_parameter_is_not_compared_as_text() {
    connected(&[r#"{"e":"keep"}"#, r#"{"e":{"a":1}}"#], async |client| {
        let create = "CREATE TABLE t (s TEXT); INSERT INTO t VALUES ('keep')";
        client.batch_execute(create).await.unwrap();
        let (value, list) = (serde_json::json!("keep"), vec![serde_json::json!("keep")]);
        for (condition, parameter) in [
            ("<> $1", (&value as _, Type::JSON)),
            ("NOT IN ($1)", (&value as _, Type::JSON)),
            ("NOT IN (SELECT $1)", (&value as _, Type::JSONB)),
            ("<> ALL($1)", (&list as _, Type::JSONB_ARRAY)),
            ("<> ALL($1)", (&list as _, Type::JSON_ARRAY)),
        ] {
            let sql = format!("DELETE FROM t WHERE s {condition}");
            assert!(client.query_typed(&sql, &[parameter]).await.is_err(), "{condition}");
        }
        let sql = "SELECT 1 FROM access WHERE e = ANY($1)";
        assert_eq!(client.query_typed(sql, &[(&list, Type::JSONB_ARRAY)]).await.unwrap().len(), 1);
    });
}

#[test]
fn a_parameter_beside_a_field_that_is_sometimes_a_list_is_compared_as_a_number() {
    connected(&[r#"{"c":5}"#, r#"{"c":[1,2]}"#, r#"{"c":7}"#, r#"{"c":10}"#], async |client| {
        let rows = client.query("SELECT c FROM access WHERE c > $1", &[&"6"]).await.unwrap();
        assert_eq!(rows.iter().map(|it| it.get(0)).collect::<Vec<&str>>(), ["7", "10"]);
    });
}

#[test]
fn instants_after_2099_have_daylight_saving_time() {
    connected(&LINES, async |client| {
        client.batch_execute("SET TIME ZONE 'Europe/Berlin'").await.unwrap();
        let sql = "SELECT t, ARRAY[t]::timestamptz[] FROM (SELECT '2150-07-01 12:00Z'::timestamptz AS t) s";
        let found = first_row(client, sql).await;
        assert_eq!(found, ["2150-07-01 14:00:00+02", "{\"2150-07-01 14:00:00+02\"}"]);
    });
}

pub(crate) async fn first_row(client: &Client, sql: &str) -> Vec<String> {
    let messages = client.simple_query(sql).await.unwrap();
    let SimpleQueryMessage::Row(row) = &messages[1] else { panic!("{sql} has no row") };
    (0..row.len()).map(|it| row.get(it).unwrap().to_owned()).collect()
}

#[test]
fn a_parameter_of_a_change_has_the_type_of_the_column_that_it_is_compared_with() {
    connected(&LINES, async |client| {
        client.batch_execute("CREATE TABLE t (id INT PRIMARY KEY, n BIGINT)").await.unwrap();
        for sql in [
            "UPDATE t SET n = CASE WHEN id = $1 THEN coalesce($2, n) END",
            "INSERT INTO t VALUES ($1, 1) ON CONFLICT (id) DO UPDATE SET n = 1 WHERE t.n > $2",
        ] {
            assert_eq!(
                client.prepare(sql).await.unwrap().params(),
                [Type::INT4, Type::INT8],
                "{sql}"
            );
        }
    });
}

#[test]
fn a_prepared_search_sees_the_changes_that_its_index_lacks() {
    connected(&[], async |client| {
        let create = "CREATE TABLE items (id INT PRIMARY KEY, v VECTOR(2));
            INSERT INTO items SELECT value, [value, 0] FROM range(100)";
        client.batch_execute(create).await.unwrap();
        client.batch_execute("CREATE INDEX ON items USING hnsw (v vector_l2_ops)").await.unwrap();
        let search = "SELECT id FROM items ORDER BY v <-> '[50.1,0]' LIMIT 2";
        let search = client.prepare(search).await.unwrap();
        for (change, expected) in [
            ("", [50, 51]),
            ("INSERT INTO items VALUES (100, '[50.1,0]')", [100, 50]),
            ("DELETE FROM items WHERE id IN (50, 100)", [51, 49]),
            ("UPDATE items SET v = '[0,9]' WHERE id = 51", [49, 52]),
        ] {
            client.batch_execute(change).await.unwrap();
            let rows = client.query(&search, &[]).await.unwrap();
            assert_eq!(rows.iter().map(|it| it.get(0)).collect::<Vec<i32>>(), expected, "{change}");
        }
    });
}

#[test]
fn parameters_and_results_use_the_binary_format() {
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
        assert_eq!(
            client.query("SELECT 1", &[]).await.unwrap().len(),
            1,
            "the connection stays usable"
        );
    });
}

#[test]
fn an_untyped_parameter_is_compared_with_a_mixed_column_as_a_number() {
    connected(&[r#"{"st":200}"#, r#"{"st":"timeout"}"#, r#"{"st":1000}"#], async |client| {
        for (condition, value, expected) in [
            ("st > $1", "300", "1000"),
            ("st BETWEEN $1 AND 5000", "200.5", "1000"),
            ("st > $1", "s", "timeout"),
            ("st = $1", "200", "200"),
            ("st IN ($1, 7)", "1000", "1000"),
            ("st = $1 OR st = 1000", "0200", "1000"),
            ("st > $1::text", "300", "timeout"),
        ] {
            let sql = format!("SELECT st FROM access WHERE {condition}");
            let row = client.query_one(&sql, &[&value]).await.unwrap();
            assert_eq!(row.get::<_, &str>(0), expected, "{condition}");
        }
        for (condition, values, expected) in [
            ("st > ANY($1)", &["300", "2000.5"][..], "1000"),
            ("st < ALL($1)", &["300", "2000.5"], "200"),
            ("st = ANY($1)", &["200", "7"], "200"),
            ("st = ANY($1)", &["timeout", "7"], "timeout"),
            ("st = ANY($1) OR st = 200", &[], "200"),
        ] {
            let sql = format!("SELECT st FROM access WHERE {condition}");
            let row = client.query_one(&sql, &[&values]).await.unwrap();
            assert_eq!(row.get::<_, &str>(0), expected, "{condition}");
        }
    });
}

#[test]
fn a_statement_is_planned_with_the_types_of_its_parameters() {
    connected(&LINES, async |client| {
        let sql = "SELECT count(*) FROM generate_series($1::timestamptz, $2::timestamptz, interval '1 hour')";
        let [start, end] = [0, 2].map(|hours| UNIX_EPOCH + Duration::from_hours(hours));
        assert_eq!(client.query_one(sql, &[&start, &end]).await.unwrap().get::<_, i64>(0), 3);
        let sql =
            "SELECT now() - $1 * interval '1 day', '2026-01-01'::timestamptz + $2, now() + $3";
        let described = client.prepare(sql).await.unwrap();
        assert_eq!(described.params(), [Type::FLOAT8, Type::INTERVAL, Type::INTERVAL]);
        let sql = "SELECT sum(v) FROM (VALUES (1), ($1)) t(v)";
        let rows = client.query_typed(sql, &[(&0.5_f64, Type::FLOAT8)]).await.unwrap();
        assert_eq!(rows[0].get::<_, f64>(0).to_string(), "1.5");
    });
}

#[test]
fn nullif_and_parameters_of_a_union_have_the_types_of_postgresql() {
    connected(&LINES, async |client| {
        client.batch_execute("CREATE TABLE t (i int); INSERT INTO t VALUES (10)").await.unwrap();
        let sql = "SELECT nullif(i, 7.0) / 4 = 2.5, 1 / nullif(i, 0.0) = 0.1, nullif(i, 7.0), nullif(i, 7) / 4 FROM t";
        assert_eq!(first_row(client, sql).await, ["t", "t", "10", "2"]);
        for union in ["SELECT i FROM t UNION ALL SELECT $1", "SELECT $1 UNION SELECT i FROM t"] {
            let sql = format!("SELECT max(x)::text FROM ({union}) q(x)");
            let rows = client.query(&sql, &[&8_i32]).await.unwrap();
            assert_eq!(rows[0].get::<_, &str>(0), "10", "{union}");
        }
    });
}

#[test]
fn a_query_that_cannot_be_planned_within_statement_timeout_is_rejected() {
    connected(&LINES, async |client| {
        client.simple_query("SET statement_timeout = 1000").await.unwrap();
        let sql = format!("SELECT value{} FROM range(1)", " + 1 - value".repeat(250));
        let error = client.simple_query(&sql).await.unwrap_err();
        let error = error.as_db_error().unwrap();
        assert_eq!(error.code().code(), "54001");
        assert!(error.message().ends_with("planned within 1s"), "{error}");
    });
}

#[test]
fn a_simple_query_can_have_several_statements() {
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
fn a_cancel_request_stops_a_query() {
    connected(&LINES, async |client| {
        let cancel = client.cancel_token();
        let long = "SELECT count(*) FROM generate_series(1, 100000000000) AS t(n) WHERE n % 7 = 8";
        let stop = async {
            // A cancel request has no effect until the query has started.
            loop {
                cancel.cancel_query(NoTls).await.unwrap();
            }
        };
        let error = tokio::select! {
            () = stop => unreachable!("the loop never ends"),
            answer = client.simple_query(long) => answer.unwrap_err(),
        };
        assert_eq!(error.code().unwrap().code(), "57014");
    });
}

#[test]
fn tools_find_tables_and_columns() {
    connected(&LINES, async |client| {
        // This is the query that `psql` sends for `\d access`.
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
            matches!(&shown[1], SimpleQueryMessage::Row(row) if row.get(0) == Some("serializable"))
        );
    });
}

/// A connection on which a test writes the protocol messages itself.
struct RawConnection(BufReader<TcpStream>);

impl RawConnection {
    fn open(program: &mut Program) -> Self {
        let stream = TcpStream::connect(program.postgres()).unwrap();
        stream.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
        let mut connection = Self(BufReader::new(stream));
        connection.exchange(&[("", b"\0\x03\0\0user\0me\0\0")]);
        connection
    }

    /// Sends messages. Returns the types of the responses up to `ReadyForQuery`, with the SQLSTATE after each error.
    fn exchange(&mut self, messages: &[(&str, &[u8])]) -> String {
        let frames = messages.iter().flat_map(|(kind, body)| {
            [kind.as_bytes(), &u32::try_from(body.len() + 4).unwrap().to_be_bytes(), body].concat()
        });
        self.0.get_mut().write_all(&frames.collect::<Vec<_>>()).unwrap();
        let mut responses = String::new();
        while !responses.ends_with('Z') {
            let mut head = [0; 5];
            self.0.read_exact(&mut head).unwrap();
            let mut body = vec![0; u32::from_be_bytes(head[1..].try_into().unwrap()) as usize - 4];
            self.0.read_exact(&mut body).unwrap();
            responses.push(head[0].into());
            if head[0] == b'E' {
                let code = body.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(b"C"));
                responses += str::from_utf8(code.unwrap()).unwrap();
            }
        }
        responses
    }
}

#[test]
fn a_changed_result_type_fails_unless_the_client_describes_the_portal() {
    let served = Served::start();
    served.fill("access", 1, [r#"{"a":1}"#]);
    let mut program = Program::start(&served, &["--postgres", "127.0.0.1:0"]);
    let mut client = RawConnection::open(&mut program);
    let (parse, bind) = (("P", &b"\0SELECT a FROM access\0\0\0"[..]), ("B", &[0; 8][..]));
    let (describe, execute, sync) = (("D", &b"P\0"[..]), ("E", &[0; 5][..]), ("S", &[][..]));
    assert_eq!(client.exchange(&[parse, bind, describe, describe, execute, sync]), "12TTDCZ");
    served.fill("access", 1, [r#"{"a":1.5}"#]);
    assert_eq!(client.exchange(&[bind, execute, sync]), "2E0A000Z");
    assert_eq!(client.exchange(&[bind, describe, execute, sync]), "2TDDCZ");
    assert_eq!(client.exchange(&[parse, ("D", b"S\0"), sync]), "1tTZ");
    served.fill("access", 1, [r#"{"a":"x"}"#]);
    assert_eq!(client.exchange(&[bind, describe, execute, sync]), "2E0A000Z");
    assert_eq!(client.exchange(&[bind, execute, sync]), "E0A000Z");

    // A suspended portal whose query has finished holds no slot.
    client.exchange(&[("Q", b"BEGIN\0")]);
    assert_eq!(client.exchange(&[parse, bind, ("E", &[0, 0, 0, 0, 2]), sync]), "12DDsZ");
    assert_eq!(program.ask("GET /status", "", "").json()["queries"], serde_json::json!([]));
    assert_eq!(client.exchange(&[execute, execute, sync]), "DCCZ");
}

#[test]
fn describing_a_portal_writes_nothing() {
    let shop = crate::databases::Shop::new("CREATE TABLE t (id INT PRIMARY KEY)");
    let mut program = shop.serve();
    let mut client = RawConnection::open(&mut program);
    client.exchange(&[("Q", b"USE shop\0")]);
    let (parse, bind) =
        (("P", &b"\0INSERT INTO t VALUES (1) RETURNING id\0\0\0"[..]), ("B", &[0; 8][..]));
    let (describe, execute, sync) = (("D", &b"P\0"[..]), ("E", &[0; 5][..]), ("S", &[][..]));
    assert_eq!(client.exchange(&[parse, bind, describe, sync]), "12TZ");
    assert_eq!(client.exchange(&[bind, describe, ("H", &[]), sync]), "2TZ");
    shop.check("SELECT count(*) FROM t", "\n0\n");
    assert_eq!(client.exchange(&[bind, describe, ("H", &[]), execute, sync]), "2TDCZ");
    shop.check("SELECT count(*) FROM t", "\n1\n");
}

#[test]
fn random_parameters_and_settings_never_break_a_connection() {
    const PIECES: [&str; 30] = [
        "{",
        "}",
        ",",
        "\"",
        "\\",
        "\\x",
        "NULL",
        "-",
        "+",
        ":",
        ".",
        " ",
        "e",
        "0",
        "1",
        "99999",
        "é",
        ";",
        "\n",
        ">",
        "2026-01-01",
        "12:00:00",
        " days",
        "inf",
        "\0\0",
        "\0\0\0\0",
        "\0\x01",
        "\0\0\0\x01",
        "\x7f\x7f",
        "\0\0\0\x14",
    ];
    const TYPES: [u32; 18] = [
        16, 17, 20, 25, 701, 1082, 1083, 1114, 1184, 1186, 1700, 2950, 3802, 1009, 1016, 1187,
        1231, 600,
    ];
    let served = Served::start();
    let mut program = Program::start(&served, &["--postgres", "127.0.0.1:0"]);
    let mut client = RawConnection::open(&mut program);
    let mut state = 39_u64;
    let mut random = |bound: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        usize::try_from(state >> 33).unwrap() % bound
    };
    let mut accepted = 0;
    for round in 0..1000 {
        let mut value: String = (0..random(7)).map(|_| PIECES[random(PIECES.len())]).collect();
        if round % 50 == 0 {
            let sql =
                format!("SET TIME ZONE '{0}'; SET a.b = 1 /* {0} */;\0", value.replace('\0', ""));
            let responses = client.exchange(&[("Q", sql.as_bytes())]);
            assert!(responses.starts_with("CC") || responses == "E22023Z", "{sql}: {responses}");
        } else if round % 10 == 1 {
            value = format!("{{{value}}}");
        }
        let parse =
            [&b"\0SELECT $1\0\0\x01"[..], &TYPES[random(TYPES.len())].to_be_bytes()].concat();
        let length = u32::try_from(value.len()).unwrap().to_be_bytes();
        let head = [0, 0, 0, 1, 0, u8::from(random(2) == 0), 0, 1];
        let bind = [&head[..], &length, value.as_bytes(), &[0, 0]].concat();
        let responses = client.exchange(&[("P", &parse), ("B", &bind), ("S", &[])]);
        let is_rejected =
            ["1E22", "1E08P01", "1E0A000", "1E54000"].iter().any(|it| responses.starts_with(it));
        assert!(is_rejected || responses == "12Z", "{parse:?} {value:?}: {responses}");
        accepted += usize::from(!is_rejected);
    }
    assert!(accepted > 75, "{accepted}");
}
