//! Tests of JSON-RPC over a WebSocket.

mod sdk;

use serde_json::{Value, json};
use tungstenite::client::IntoClientRequest as _;
use tungstenite::{Error, HandshakeError, Message, WebSocket, client};

use crate::http::Program;
use crate::server::Served;

/// A connection to the console's server.
pub(crate) struct Rpc(WebSocket<std::net::TcpStream>);

impl Rpc {
    pub(crate) fn connect(program: &Program) -> Self {
        Self::connect_as(program, None).unwrap()
    }

    /// Connects with an `Authorization` header. Returns `None` if the server rejects it with 401 or 403.
    pub(crate) fn connect_as(program: &Program, authorization: Option<String>) -> Option<Self> {
        let address = program.address();
        let stream = std::net::TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(std::time::Duration::from_mins(1))).unwrap();
        let mut request = format!("ws://{address}/rpc").into_client_request().unwrap();
        if let Some(value) = authorization {
            request.headers_mut().insert("authorization", value.parse().unwrap());
        }
        match client(request, stream) {
            Err(HandshakeError::Failure(Error::Http(response)))
                if matches!(response.status().as_u16(), 401 | 403) =>
            {
                None
            }
            connected => Some(Self(connected.unwrap().0)),
        }
    }

    /// Connects and selects the database `shop`.
    pub(crate) fn on_shop(program: &Program) -> Self {
        let mut rpc = Self::connect(program);
        assert_eq!(rpc.sql("USE shop"), json!([]));
        rpc
    }

    /// Returns the rows of a statement, or else its SQLSTATE or its whole error.
    pub(crate) fn sql(&mut self, sql: &str) -> Value {
        let response = self.ask("query.execute", &json!({ "sql": sql }));
        let mut parts = ["/result/rows", "/error/data/sqlstate", "/error"].into_iter();
        parts.find_map(|part| response.pointer(part)).unwrap().clone()
    }

    pub(crate) fn send(&mut self, message: &str) {
        self.0.send(Message::text(message)).unwrap();
    }

    pub(crate) fn next(&mut self) -> Value {
        loop {
            if let Message::Text(text) = self.0.read().unwrap() {
                return serde_json::from_str(&text).unwrap();
            }
        }
    }

    pub(crate) fn ask(&mut self, method: &str, params: &Value) -> Value {
        self.send(
            &json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params }).to_string(),
        );
        self.next()
    }
}

#[test]
fn responses_follow_the_specification() {
    let served = Served::start();
    served.fill("access", 1, ["{\"a\":1}", "{\"a\":2}"]);
    let program = Program::start(&served, &[]);
    let mut rpc = Rpc::connect(&program);
    let sql = json!({ "sql": "SELECT a FROM access WHERE a > $1", "args": [1] });
    assert_eq!(rpc.ask("query.execute", &sql)["result"]["rows"], json!([[2]]));
    let prql = json!({ "query": "from access | select {a}" });
    assert_eq!(rpc.ask("prql.execute", &prql)["result"]["count"], 2);
    assert_eq!(rpc.ask("log.list", &Value::Null)["result"]["logs"][0]["name"], "access");
    for (message, code) in [
        ("{", -32700),
        ("[]", -32600),
        ("{\"jsonrpc\":\"2.0\",\"id\":7,\"method\":\"x\"}", -32601),
        ("{\"jsonrpc\":\"1.0\",\"id\":7,\"method\":\"x\"}", -32600),
        ("{\"jsonrpc\":\"2.0\",\"id\":7,\"method\":\"query.execute\"}", -32602),
        (
            "{\"jsonrpc\":\"2.0\",\"id\":7,\"method\":\"query.execute\",\"params\":{\"sql\":\"SELEC 1\"}}",
            -32000,
        ),
    ] {
        rpc.send(message);
        assert_eq!(rpc.next()["error"]["code"], code, "{message}");
    }
    // A notification has no response, even in a batch.
    let one =
        json!({ "jsonrpc": "2.0", "method": "query.execute", "params": { "sql": "SELECT 1" } });
    let mut two = one.clone();
    two["id"] = "b".into();
    rpc.send(&one.to_string());
    rpc.send(&json!([one, two]).to_string());
    let answers = rpc.next();
    assert_eq!(answers.as_array().unwrap().len(), 1, "{answers}");
    assert_eq!((&answers[0]["id"], &answers[0]["result"]["rows"]), (&json!("b"), &json!([[1]])));
}

#[test]
fn a_stream_waits_for_credit() {
    let served = Served::start();
    let program = Program::start(&served, &[]);
    let mut rpc = Rpc::connect(&program);
    // The result is larger than the initial buffer.
    let sql = "SELECT repeat('x', 100) AS x FROM generate_series(1, 200000)";
    let stream =
        &rpc.ask("query.stream", &json!({ "sql": sql, "credit": 1 }))["result"]["streamId"];
    let mut rows = 0;
    loop {
        let part = rpc.next();
        assert_eq!(&part["params"]["streamId"], stream, "{part}");
        if part["method"] == "stream.end" {
            assert!(part["params"].get("error").is_none(), "{part}");
            break;
        }
        rows += part["params"]["rows"].as_array().unwrap().len();
        // The stream stalls without more credit.
        let more = json!({ "streamId": stream, "credit": 1 });
        rpc.send(&json!({ "jsonrpc": "2.0", "method": "stream.ack", "params": more }).to_string());
    }
    assert_eq!(rows, 200_000);
    let endless = "SELECT a.value FROM generate_series(1, 1000000000) a";
    let stream =
        &rpc.ask("query.stream", &json!({ "sql": endless, "credit": 0 }))["result"]["streamId"];
    program.wait_for_queries(1);
    assert_eq!(rpc.ask("stream.cancel", &json!({ "streamId": stream }))["result"], true);
    program.wait_for_queries(0);
}

#[test]
fn records_are_produced_consumed_and_pushed() {
    let served = Served::start();
    let program = Program::start(&served, &[]);
    let mut rpc = Rpc::connect(&program);
    let made = rpc.ask("log.create", &json!({ "log": "a", "partitions": 2 }));
    assert_eq!(made["result"]["name"], "a");
    assert_eq!(rpc.ask("log.create", &json!({ "log": "a" }))["error"]["code"], -32011);
    let topics = json!({ "topics": ["a"] });
    let subscribed = rpc.ask("subscribe.events", &topics);
    let subscription = &subscribed["result"]["subscriptionId"];

    // The digits and the field order of a JSON value are preserved.
    rpc.send("{\"jsonrpc\":\"2.0\",\"id\":1,\"method\":\"produce\",\"params\":{\"log\":\"a\",\"partition\":1,\"key\":\"k\",\"value\":{\"b\":1.50,\"a\":12345678901234567890123}}}");
    let (mut place, mut events) = (Value::Null, Value::Null);
    while place.is_null() || events.is_null() {
        let next = rpc.next();
        if next["method"] == "notification" {
            assert_eq!(&next["params"]["subscriptionId"], subscription);
            events = next["params"]["events"].clone();
        } else {
            place = next["result"].clone();
        }
    }
    assert_eq!(place, json!({ "partition": 1, "offset": 0 }));
    assert_eq!(events[0]["value"], "{\"b\":1.50,\"a\":12345678901234567890123}");
    let ended = rpc.ask("unsubscribe.events", &json!({ "subscriptionId": subscription }));
    assert_eq!(ended["result"], true);

    let records = json!({ "records": [
        { "log": "a", "partition": 0, "value": "{" },
        { "log": "none", "value": "x" },
        { "log": "a", "partition": 0, "key": "k", "value": null, "headers": [{ "name": "h", "value": "1" }] },
    ] });
    let written = rpc.ask("produce.batch", &records);
    let offsets = &written["result"]["offsets"];
    assert_eq!((&offsets[0]["offset"], &offsets[2]["offset"]), (&json!(0), &json!(1)));
    assert_eq!(offsets[1]["error"]["code"], -32010);
    let first = rpc.ask("consume", &json!({ "log": "a", "partition": 0, "maxRecords": 1 }));
    assert_eq!(first["result"]["records"][0]["value"], "{");
    assert_eq!(first["result"]["next"], json!([1]));
    let rest = rpc.ask("consume", &json!({ "log": "a", "from": [1, 1] }));
    assert_eq!(rest["result"]["records"][0]["headers"][0]["name"], "h");
    assert_eq!(rest["result"]["next"], json!([2, 1]));
    let none = rpc.ask("consume", &json!({ "log": "a", "from": "latest", "waitMs": 1 }));
    assert_eq!(none["result"]["records"], json!([]));
    for from in [json!("yesterday"), json!([1])] {
        let refused = rpc.ask("consume", &json!({ "log": "a", "from": from }));
        assert_eq!(refused["error"]["code"], -32602, "{refused}");
    }
    rpc.ask("subscribe.metrics", &json!({ "interval": 100 }));
    assert!(rpc.next()["params"]["status"]["cores"].is_array());
}

#[test]
fn cross_origin_connections_are_rejected() {
    let served = Served::start();
    let program = Program::start(&served, &[]);
    let address = program.address();
    let stream = std::net::TcpStream::connect(address).unwrap();
    let request =
        tungstenite::ClientRequestBuilder::new(format!("ws://{address}/rpc").parse().unwrap())
            .with_header("Origin", "http://example.com");
    let refused = client(request, stream).unwrap_err().to_string();
    assert!(refused.contains("403"), "{refused}");
}

#[test]
fn ids_notifications_and_batches_follow_the_specification() {
    let served = Served::start();
    let program = Program::start(&served, &[]);
    let mut rpc = Rpc::connect(&program);
    let outcome = |response: &Value| {
        assert!(response.get("result").is_some() != response.get("error").is_some(), "{response}");
        json!([response.get("id").unwrap(), response["error"]["code"]])
    };
    let oversized = format!(r#""id":3,"method":"status","params":["{}"]"#, "x".repeat(1 << 20));
    for (members, expected) in [
        (r#""id":null,"method":"log.list""#, json!([null, null])),
        (r#""id":null,"method":"x""#, json!([null, -32601])),
        (r#""id":1.5,"method":"log.list","params":[]"#, json!([1.5, null])),
        (r#""id":true,"method":"log.list""#, json!([null, -32600])),
        (r#""id":"a","method":"log.list","params":"bar""#, json!(["a", -32600])),
        (r#""method":1"#, json!([null, -32600])),
        (&oversized, json!([3, -32600])),
    ] {
        // These notifications fail, and must not get a response.
        for method in ["x", "query.stream", "subscribe.events", "stream.cancel", "consume"] {
            rpc.send(&json!({ "jsonrpc": "2.0", "method": method }).to_string());
        }
        rpc.send(r#"[{"jsonrpc":"2.0","method":"x"}]"#);
        rpc.send(&format!(r#"{{"jsonrpc":"2.0",{members}}}"#));
        assert_eq!(outcome(&rpc.next()), expected, "{members:.80}");
    }
    rpc.send(r#"{"jsonrpc":"2.0","id":123456789012345678901234567890,"method":"x"}"#);
    assert!(rpc.0.read().unwrap().to_string().contains(":123456789012345678901234567890,"));

    let params = json!({ "sql": "SELECT 1 AS a" });
    let stream = json!({ "jsonrpc": "2.0", "id": 1, "method": "query.stream", "params": params });
    let query = json!({ "jsonrpc": "2.0", "id": 2, "method": "query.execute", "params": params });
    rpc.send(&json!([7, ["2.0", "status", null, 9], stream, query]).to_string());
    let outcomes: Value = rpc.next().as_array().unwrap().iter().map(outcome).collect();
    assert_eq!(outcomes, json!([[null, -32600], [null, -32600], [1, null], [2, null]]));
    assert_eq!(rpc.next()["params"]["rows"], json!([{ "a": 1 }]));
    assert_eq!(rpc.next()["method"], "stream.end");
}

#[test]
fn a_connection_at_its_limit_of_subscriptions_stays_usable() {
    let served = Served::start();
    served.fill("access", 1, ["{}"]);
    let program = Program::start(&served, &[]);
    let mut rpc = Rpc::connect(&program);
    let topics = json!({ "topics": ["access"] });
    for number in 1..=pyralog_query::limits::STREAMS_MAX {
        assert_eq!(rpc.ask("subscribe.events", &topics)["result"]["subscriptionId"], number);
    }
    let rejected = rpc.ask("subscribe.events", &topics);
    assert_eq!((&rejected["id"], &rejected["error"]["code"]), (&json!(1), &json!(-32019)));
    assert_eq!(rpc.ask("query.execute", &json!({ "sql": "SELECT 1" }))["result"]["count"], 1);
    assert_eq!(rpc.ask("stream.ack", &json!({ "streamId": 1, "credit": 1 }))["result"], true);
    assert_eq!(rpc.ask("unsubscribe.events", &json!({ "subscriptionId": 1 }))["result"], true);
    assert!(rpc.ask("subscribe.events", &topics)["result"].is_object());
}

#[test]
fn a_burst_of_notifications_loses_no_record() {
    let served = Served::start();
    served.fill("access", 1, ["{}"]);
    let program = Program::start(&served, &[]);
    let (mut producer, mut consumer) = (Rpc::connect(&program), Rpc::connect(&program));
    consumer.ask("subscribe.events", &json!({ "topics": ["access"], "credit": 300 }));
    let params = json!({ "log": "access", "value": "x" });
    for _ in 0..300 {
        producer
            .send(&json!({ "jsonrpc": "2.0", "method": "produce", "params": params }).to_string());
    }
    let mut records = 0;
    while records < 300 {
        records += consumer.next()["params"]["events"].as_array().unwrap().len();
    }
    assert_eq!(records, 300);
}

#[test]
fn views_and_the_time_zone_last_for_a_connection() {
    let served = Served::start();
    served.fill("access", 1, ["{\"a\":1}", "{\"a\":2}"]);
    let program = Program::start(&served, &[]);
    let (mut rpc, mut other) = (Rpc::connect(&program), Rpc::connect(&program));
    let run = |rpc: &mut Rpc, sql: &str| {
        let mut response = rpc.ask("query.execute", &json!({ "sql": sql }));
        response["error"].get("code").cloned().unwrap_or_else(|| response["result"]["rows"].take())
    };
    let noon = "SELECT extract(epoch FROM '1970-01-01 12:00:00'::timestamptz)::int / 3600";
    for (sql, expected) in [
        ("CREATE TEMP VIEW big AS SELECT a FROM access WHERE a > 1", json!([])),
        ("SELECT * FROM big", json!([[2]])),
        ("SET TIME ZONE 'Asia/Tokyo'", json!([])),
        (noon, json!([[3]])),
        ("SET timezone = '+02:00'", json!([])),
        (noon, json!([[10]])),
        ("SET datafusion.runtime.memory_limit = '1G'", json!(-32000)),
        ("CREATE MATERIALIZED VIEW m AS SELECT count(*) FROM access", json!(-32000)),
    ] {
        assert_eq!(run(&mut rpc, sql), expected, "{sql}");
    }
    assert_eq!(
        (run(&mut other, "SELECT * FROM big"), run(&mut other, noon)),
        (json!(-32000), json!([[12]]))
    );
    let large = format!("CREATE TEMP VIEW large AS SELECT '{}' AS x", "x".repeat(600_000));
    assert_eq!(run(&mut rpc, &large), json!([]));
    assert_eq!(run(&mut rpc, &large.replace("large", "second")), json!(-32000));
    let union = |count| vec!["SELECT 1 FROM large"; count].join(" UNION ");
    assert_eq!(
        (run(&mut rpc, &union(2)), run(&mut rpc, &union(1000))),
        (json!([[1]]), json!(-32000))
    );
    assert_eq!(run(&mut rpc, "DISCARD ALL"), json!([]));
    assert_eq!(
        (run(&mut rpc, "SELECT * FROM big"), run(&mut rpc, noon)),
        (json!(-32000), json!([[12]]))
    );
}

#[test]
fn a_warning_belongs_to_its_query() {
    let served = Served::start();
    let program = Program::start(&served, &[]);
    let mut rpc = Rpc::connect(&program);
    served.fill("torn", 1, [r#"{"a":1,"b"#]);
    let query = json!({ "sql": "SELECT a FROM torn" });
    let result = rpc.ask("query.execute", &query)["result"].take();
    assert_eq!(result["rows"], json!([[1]]));
    assert!(result["warnings"][0].as_str().unwrap().contains("malformed JSON"), "{result}");
    let plain = rpc.ask("query.execute", &json!({ "sql": "SELECT 1" }))["result"].take();
    assert_eq!((&plain["rows"], plain.get("warnings")), (&result["rows"], None));
    rpc.ask("query.stream", &query);
    assert_eq!(rpc.next()["method"], "stream.data");
    assert_eq!(rpc.next()["params"]["warnings"], result["warnings"]);
}
