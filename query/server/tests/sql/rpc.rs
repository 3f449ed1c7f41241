//! Queries over a WebSocket, with a client that is not ours.

use serde_json::{Value, json};
use tungstenite::client::IntoClientRequest as _;
use tungstenite::{Message, WebSocket, client};

use crate::http::Program;
use crate::server::Served;

/// A connection to the console's server.
pub(crate) struct Rpc(WebSocket<std::net::TcpStream>);

impl Rpc {
    fn connect(program: &Program) -> Self {
        Self::connect_as(program, None).unwrap()
    }

    /// The same with a header `Authorization`; `None` if it is refused.
    pub(crate) fn connect_as(program: &Program, authorization: Option<String>) -> Option<Self> {
        let address = program.address();
        let stream = std::net::TcpStream::connect(address).unwrap();
        let mut request = format!("ws://{address}/rpc").into_client_request().unwrap();
        if let Some(value) = authorization {
            request.headers_mut().insert("authorization", value.parse().unwrap());
        }
        Some(Self(client(request, stream).ok()?.0))
    }

    fn send(&mut self, message: &str) {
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
fn requests_are_answered_as_the_specification_has_it() {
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
    // A notification has no answer, in a list neither.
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
fn an_answer_in_parts_waits_for_its_reader() {
    let served = Served::start();
    let program = Program::start(&served, &[]);
    let mut rpc = Rpc::connect(&program);
    // More than what is held back at the beginning of an answer.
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
        // Without this, nothing would come any more.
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
fn records_are_written_read_and_sent_as_they_come() {
    let served = Served::start();
    let program = Program::start(&served, &[]);
    let mut rpc = Rpc::connect(&program);
    let made = rpc.ask("log.create", &json!({ "log": "a", "partitions": 2 }));
    assert_eq!(made["result"]["name"], "a");
    assert_eq!(rpc.ask("log.create", &json!({ "log": "a" }))["error"]["code"], -32011);
    let topics = json!({ "topics": ["a"] });
    let subscribed = rpc.ask("subscribe.events", &topics);
    let subscription = &subscribed["result"]["subscriptionId"];

    // A text stays as it is, and so do the digits and the order of JSON.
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
fn pages_of_other_sites_get_no_connection() {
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
