//! Tests of GraphQL subscriptions.

use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};
use tungstenite::client::IntoClientRequest as _;
use tungstenite::{Message, WebSocket, client};

use super::Api;
use crate::accounts::{ANN, Protocol, ROOT, Who, World, basic};
use crate::databases::Shop;
use crate::http::Program;

struct Socket(WebSocket<TcpStream>);

impl Socket {
    /// Connects, and returns the reply to `connection_init`.
    fn open(program: &Program, database: &str, who: Who) -> (Self, Value) {
        Self::open_with(program, database, &json!({ "authorization": basic(who) }))
    }

    fn open_with(program: &Program, database: &str, payload: &Value) -> (Self, Value) {
        let stream = TcpStream::connect(program.address()).unwrap();
        stream.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
        let mut request =
            format!("ws://{}/graphql/{database}", program.address()).into_client_request().unwrap();
        request
            .headers_mut()
            .insert("sec-websocket-protocol", "graphql-transport-ws".parse().unwrap());
        let mut socket = Self(client(request, stream).unwrap().0);
        socket.send(&json!({ "type": "connection_init", "payload": payload }));
        let reply = socket.next();
        (socket, reply)
    }

    /// Sends a subscription on a new socket. It has started if it has neither failed nor old events.
    fn subscribe(program: &Program, who: Who, field: &str) -> Self {
        Self::subscribe_in(program, "pyralog", who, field)
    }

    fn subscribe_in(program: &Program, database: &str, who: Who, field: &str) -> Self {
        let (mut socket, reply) = Self::open(program, database, who);
        assert_eq!(reply["type"], "connection_ack");
        socket.send(&json!({ "type": "subscribe", "id": "1", "payload": { "query": format!("subscription {{ e: {field} }}") } }));
        socket
    }

    /// Waits until the subscription, which has no old events, has started.
    fn started(mut self) -> Self {
        self.send(&json!({ "type": "ping" }));
        assert_eq!(self.next(), json!({ "type": "pong" }));
        self
    }

    fn send(&mut self, message: &Value) {
        self.0.send(Message::text(message.to_string())).unwrap();
    }

    /// Returns the next message, or the code with which the server has closed the socket.
    fn next(&mut self) -> Value {
        loop {
            match self.0.read().unwrap() {
                Message::Text(text) => return serde_json::from_str(&text).unwrap(),
                Message::Close(frame) => return u16::from(frame.unwrap().code).into(),
                _ => {}
            }
        }
    }

    /// Returns the next event, or the code of the error.
    fn event(&mut self) -> Value {
        let message = self.next();
        let mut parts = ["/payload/data/e", "/payload/0/extensions/code", ""].into_iter();
        parts.find_map(|it| message.pointer(it)).unwrap().clone()
    }
}

#[test]
fn a_read_only_connection_rejects_mutations() {
    let api = Api::start("CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1)", &[]);
    let (mut socket, _) = Socket::open_with(&api.program, "pyralog", &json!({ "readOnly": true }));
    let mut run = |query: &str| {
        socket.send(&json!({ "type": "subscribe", "id": "1", "payload": { "query": query } }));
        socket.event()
    };
    assert_eq!(run("mutation { e: deleteT(where: {id: {eq: 1}}) { count } }"), "QueryFailed");
    assert_eq!(run("{ e: t { id } }"), json!([{ "id": 1 }]));
}

#[test]
fn changes_are_filtered_and_have_the_values_of_queries() {
    let columns = "id BIGINT PRIMARY KEY, s TEXT, d NUMERIC(5, 2), t TIMESTAMPTZ, b BYTEA, j JSONB, v VECTOR(1)";
    let sql = format!(
        "CREATE TABLE a ({columns}); CREATE TABLE b (s TEXT); CREATE CHANGEFEED FOR a INTO feed; CREATE CHANGEFEED FOR b INTO feed"
    );
    let api = Api::start(&sql, &[]);
    let mut all =
        Socket::subscribe(&api.program, None, "aChanges { after { __typename id s d t b j v } }")
            .started();
    let mut some = Socket::subscribe(
        &api.program,
        None,
        r#"aChanges(where: {s: ["é\"", "y"]}, op: [UPDATE, TRUNCATE]) { op before { id } }"#,
    )
    .started();
    api.sql(r#"INSERT INTO b VALUES ('y'); INSERT INTO a VALUES (1, 'é"', 1.5, now(), '\x0a', '{"n": 1}', '[2]')"#);
    let mut row = api.data("{ aByKey(id: 1) { id s d t b j v } }")["aByKey"].take();
    row["__typename"] = "ARow".into();
    assert_eq!(all.event(), json!({ "after": row }));
    api.sql("INSERT INTO a (id) VALUES (0); UPDATE a SET s = 'z'; TRUNCATE a");
    assert_eq!(some.event(), json!({ "op": "UPDATE", "before": { "id": "1" } }));
    assert_eq!(some.event(), json!({ "op": "TRUNCATE", "before": null }));
    assert_eq!(api.program.ask("GET /actors", "", "").body.matches("\"log_reader\"").count(), 1);
}

#[test]
fn the_shop_pushes_the_stock_that_its_procedure_and_its_trigger_change() {
    let shop = Shop::new(
        &include_str!("../../../src/example/shop.sql").replace("CREATE DATABASE shop;", ""),
    );
    let (program, field) =
        (shop.serve(), r#"stockChanges(where: {key: "p2"}) { after { value } }"#);
    let mut socket = Socket::subscribe_in(&program, "shop", None, field).started();
    for cart in [r#"{"p2": 1, "p4": 500}"#, r#"{"p2": 0.5}"#, "{}"] {
        assert!(shop.run(&format!("CALL checkout(1, '{cart}')")).is_err(), "{cart}");
    }
    shop.run(
        r#"CALL checkout(1, '{"p2": 2}'); UPDATE orders SET status = 'returned' WHERE id = 1001"#,
    )
    .unwrap();
    for available in [0, 2] {
        assert_eq!(socket.event()["after"]["value"], json!({ "available": available }).to_string());
    }
}

#[test]
fn a_cursor_resumes_in_every_partition_of_its_own_log() {
    let api = Api::start("", &[]);
    api.served.fill("l", 2, ["0", "1", "2", "3"]);
    let mut first = Socket::subscribe(
        &api.program,
        None,
        "lRecords(from: EARLIEST) { cursor record { json } }",
    );
    let mut events = vec![first.event(), first.event(), first.event()];
    let resume = format!("lRecords(after: {}) {{ record {{ json }} }}", events[2]["cursor"]);
    let mut second = Socket::subscribe(&api.program, None, &resume);
    api.served.fill("l", 2, ["4", "5"]);
    events.extend([second.event(), second.event(), second.event()]);
    let mut numbers: Vec<_> =
        events.iter().map(|it| it["record"]["json"].as_i64().unwrap()).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, [0, 1, 2, 3, 4, 5]);
    api.served.delete("l");
    assert!(second.event().is_string());
    api.served.fill("l", 2, ["6"]);
    assert_eq!(Socket::subscribe(&api.program, None, &resume).event(), "InvalidInput");
}

#[test]
fn a_subscription_ends_if_its_column_or_its_next_record_is_gone() {
    let api = Api::start("CREATE TABLE t (s TEXT); CREATE CHANGEFEED FOR t", &[]);
    let mut changes =
        Socket::subscribe(&api.program, None, r#"tChanges(where: {s: "a"}) { op }"#).started();
    api.sql("ALTER TABLE t RENAME COLUMN s TO renamed");
    assert_eq!(changes.event(), "SubscriptionEnded");
    api.served.fill("l", 1, ["0", "1", "2"]);
    let first =
        Socket::subscribe(&api.program, None, "lRecords(from: EARLIEST) { cursor }").event();
    api.served.truncate("l", 0, 2);
    let resume = format!("lRecords(after: {}) {{ cursor }}", first["cursor"]);
    assert_eq!(Socket::subscribe(&api.program, None, &resume).event(), "SubscriptionEnded");
}

#[test]
fn a_subscription_reports_the_gap_between_two_feeds() {
    let api = Api::start("CREATE TABLE t (n INT); CREATE CHANGEFEED FOR t", &[]);
    let field = "tChanges(from: EARLIEST, where: {n: [2]}, op: [INSERT]) { after { n } }";
    let mut changes = Socket::subscribe(&api.program, None, field).started();
    for gap in
        ["DROP CHANGEFEED FOR t; INSERT INTO t VALUES (2)", "DROP TABLE t; CREATE TABLE t (n INT)"]
    {
        api.sql(&format!(
            "BEGIN; {gap}; CREATE CHANGEFEED FOR t; INSERT INTO t VALUES (2); COMMIT"
        ));
        let error = &changes.next()["payload"]["errors"][0];
        assert_eq!(error["extensions"]["code"], "FeedInterrupted", "{gap}");
        assert_eq!(changes.event(), json!({ "after": { "n": 2 } }));
    }
}

#[test]
fn a_subscription_ends_before_the_first_change_of_a_renamed_column() {
    let api = Api::start(
        "CREATE TABLE t (id INT); CREATE CHANGEFEED FOR t; INSERT INTO t VALUES (1)",
        &[],
    );
    api.sql("ALTER TABLE t ADD s TEXT");
    let mut changes =
        Socket::subscribe(&api.program, None, "tChanges(from: EARLIEST) { cursor after { s } }");
    let first = changes.event();
    assert_eq!(first["after"], json!({ "s": null }));
    api.sql("ALTER TABLE t RENAME COLUMN s TO renamed; INSERT INTO t VALUES (2, 'kept')");
    assert_eq!(changes.event(), "SubscriptionEnded");
    let resume = format!("tChanges(after: {}) {{ after {{ renamed }} }}", first["cursor"]);
    assert_eq!(
        Socket::subscribe(&api.program, None, &resume).event(),
        json!({ "after": { "renamed": "kept" } })
    );
}

#[test]
fn the_periodic_check_completes_while_a_socket_starts_other_subscriptions() {
    let api = Api::start("CREATE TABLE t (s TEXT); CREATE CHANGEFEED FOR t", &[]);
    let mut socket = Socket::subscribe(&api.program, None, "tChanges { after { s } }").started();
    api.sql("ALTER TABLE t RENAME COLUMN s TO renamed");
    let payload = json!({ "query": "subscription { tChanges { op } }" });
    let subscribe = json!({ "type": "subscribe", "id": "2", "payload": payload });
    let round = [subscribe, json!({ "type": "complete", "id": "2" }), json!({ "type": "ping" })];
    // The server always has unread messages, and each of them needs the rights that the check reads.
    round.iter().cycle().take(8 * round.len()).for_each(|it| socket.send(it));
    while socket.event() != "SubscriptionEnded" {
        for message in &round {
            socket.send(message);
        }
    }
}

#[test]
fn a_slow_subscriber_fails_without_delaying_others_and_resumes() {
    const RECORDS: u64 = 96;
    let api = Api::start("", &[]);
    api.served.fill("l", 1, []);
    let mut slow =
        Socket::subscribe(&api.program, None, "lRecords { cursor record { offset value } }")
            .started();
    let mut fast =
        Socket::subscribe(&api.program, None, "lRecords { record { offset } }").started();
    let (value, event) = (
        "x".repeat(512 << 10),
        |offset: u64| json!({ "record": { "offset": offset.to_string() } }),
    );
    for first in (0..RECORDS).step_by(8) {
        api.served.fill("l", 1, [&*value; 8]);
        (first..first + 8).for_each(|offset| assert_eq!(fast.event(), event(offset)));
    }
    let (mut received, mut cursor) = (0, Value::Null);
    let error = loop {
        let mut next = slow.event();
        if !next.is_object() {
            break next;
        }
        (received, cursor) = (received + 1, next["cursor"].take());
    };
    assert_eq!(error, "SubscriptionLagged");
    let mut resumed = Socket::subscribe(
        &api.program,
        None,
        &format!("lRecords(after: {cursor}) {{ record {{ offset }} }}"),
    );
    (received..RECORDS).for_each(|offset| assert_eq!(resumed.event(), event(offset)));
}

#[test]
fn a_subscription_needs_its_permissions_until_it_ends() {
    let world = World::new();
    let root = |sql: &str| world.sql(Protocol::Postgres, ROOT, sql).unwrap();
    root(
        "CREATE TABLE t (id INT PRIMARY KEY); CREATE CHANGEFEED FOR t INTO feed; GRANT SELECT ON t TO ann",
    );
    world.grant(&["read:query"]);
    for who in [None, Some(("ann", "guess"))] {
        assert_eq!(Socket::open(&world.program, "pyralog", who).1, 4403);
    }
    let subscribe = |field| Socket::subscribe(&world.program, ANN, field);
    for field in ["tChanges { op }", "secretRecords { cursor }"] {
        assert_eq!(subscribe(field).event(), "InvalidQuery");
    }
    world.grant(&["read:query", "read:log:feed"]);
    let (mut changes, mut records) =
        (subscribe("tChanges { op }").started(), subscribe("feedRecords { cursor }").started());
    root("REVOKE SELECT ON t FROM ann");
    assert_eq!(changes.event(), "SubscriptionEnded");
    world.grant(&[]);
    assert!(!records.event().is_object());
}
