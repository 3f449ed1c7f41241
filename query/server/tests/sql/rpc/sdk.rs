//! Tests of the JSON-RPC methods for SDKs: the rules that an SDK which behaves well never exercises in the shared scenarios.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::ipc::reader::StreamReader;
use datafusion::arrow::util::display::array_value_to_string;
use pyralog_client::{ClientError, ConsumerConfig};
use pyralog_shard::DataConfig;
use serde_json::{Value, json};
use tempfile::TempDir;
use tungstenite::Message;

use super::Rpc;
use crate::accounts::{ANN, World, basic};
use crate::http::Program;
use crate::server::Served;

/// The polls after which a test gives up. Each waits for up to 100 ms.
const POLLS_MAX: usize = 600;

impl Rpc {
    #[track_caller]
    fn ok(&mut self, method: &str, params: &Value) -> Value {
        let mut response = self.ask(method, params);
        assert!(response.get("error").is_none(), "{method}: {response}");
        response["result"].take()
    }

    fn kind(&mut self, method: &str, params: &Value) -> Value {
        self.ask(method, params)["error"]["data"]["kind"].take()
    }

    /// Returns the parameters of the first request of a producer, with one record for each value.
    fn request(&mut self, log: &str, values: &[&str]) -> Value {
        let records = values
            .iter()
            .map(|it| json!({ "key": STANDARD.encode(it), "value": STANDARD.encode(it) }));
        let described = self.ok("log.describe", &json!({ "log": log }));
        let session = json!({ "log": log, "session": i64::MAX.to_string(), "sequence": "0" });
        with(&with(&described, &session), &json!({ "records": records.collect::<Value>() }))
    }

    /// Runs `query.arrow`, and returns the batches or the `data` of the error.
    fn arrow(&mut self, params: &Value) -> Result<Vec<RecordBatch>, Value> {
        let (mut message, mut bytes) = (self.ask("query.arrow", params), Vec::new());
        while message.get("error").is_none() && message["method"] != "stream.end" {
            match self.0.read().unwrap() {
                Message::Binary(part) => bytes.extend_from_slice(&part[8..]),
                other => message = serde_json::from_str(other.to_text().unwrap()).unwrap(),
            }
        }
        match message.pointer("/error/data").or(message.pointer("/params/error/data")) {
            Some(data) => Err(data.clone()),
            None if bytes.is_empty() => Ok(Vec::new()),
            None => Ok(StreamReader::try_new(&bytes[..], None).unwrap().flatten().collect()),
        }
    }

    /// Returns the first cell of a result as text.
    #[track_caller]
    fn cell(&mut self, params: &Value) -> String {
        array_value_to_string(self.arrow(params).unwrap()[0].column(0), 0).unwrap()
    }

    /// Polls a member until its response satisfies a condition.
    fn poll_until(&mut self, member: &Value, is_done: impl Fn(&Value) -> bool) -> Value {
        let params = with(member, &json!({ "waitMs": 100, "maxRecords": 2 }));
        (0..POLLS_MAX).map(|_| self.ok("group.poll", &params)).find(is_done).unwrap()
    }

    fn offsets(&mut self, member: &Value) -> Value {
        let polled = self.poll_until(member, |it| it["records"] != json!([]));
        polled["records"].as_array().unwrap().iter().map(|it| it["offset"].clone()).collect()
    }
}

/// Returns an object with further or replaced members.
fn with(object: &Value, members: &Value) -> Value {
    let all = [object, members].into_iter().flat_map(|it| it.as_object().unwrap().clone());
    Value::Object(all.collect())
}

/// Starts the servers. Databases need a data directory.
fn start() -> (TempDir, Served, Program, Rpc) {
    let folder = tempfile::tempdir().unwrap();
    let served = Served::start_with(DataConfig::Dir(folder.path().join("data")));
    let program = Program::start(&served, &[]);
    let rpc = Rpc::connect(&program);
    (folder, served, program, rpc)
}

#[test]
fn another_query_server_recognizes_a_retry_and_rejects_an_overtaken_request() {
    let (_folder, served, _program, mut one) = start();
    let second = Program::start(&served, &[]);
    let mut other = Rpc::connect(&second);
    served.fill("events", 2, []);
    let first = one.request("events", &["a", "b", "c", "d", "e"]);
    let stored = one.ok("producer.send", &first);
    // The retry keeps its partitions although the log has grown.
    served.client.add_partitions("events", 7).unwrap();
    assert_eq!(other.ok("producer.send", &first), with(&stored, &json!({ "partitions": 7 })));
    other.ok("producer.send", &with(&first, &json!({ "sequence": "2" })));
    assert_eq!(one.kind("producer.send", &with(&first, &json!({ "sequence": "1" }))), "fenced");
    assert_eq!(one.sql("SELECT count(*) FROM events"), json!([[10]]));
    served.delete("events");
    served.fill("events", 2, []);
    assert_eq!(one.kind("producer.send", &first), "notFound");
    let resumed = json!({ "log": "events", "logId": first["logId"], "from": ["0", "0"] });
    assert_eq!(one.kind("log.subscribe", &resumed), "notFound");
}

#[test]
fn invalid_requests_of_a_producer_append_nothing() {
    let (_folder, served, _program, mut rpc) = start();
    served.fill("events", 2, []);
    let valid = rpc.request("events", &["a"]);
    for change in [
        json!({ "session": "0" }),
        json!({ "session": 7 }),
        json!({ "sequence": "-1" }),
        json!({ "partitions": 0 }),
        json!({ "partitions": 3 }),
        json!({ "records": [] }),
        json!({ "records": vec![json!({}); 65_537] }),
        json!({ "records": [{ "value": "?" }] }),
        json!({ "records": [{ "partition": 0 }, { "partition": 2 }] }),
        json!({ "records": [{ "value": "A".repeat(4 << 20) }] }),
    ] {
        let shown = change.to_string();
        assert_eq!(rpc.kind("producer.send", &with(&valid, &change)), "invalid", "{shown:.80}");
    }
    assert_eq!(rpc.sql("SELECT count(*) FROM events"), json!([[0]]));
}

#[test]
fn a_large_batch_arrives_in_parts_that_each_have_their_position() {
    let (_folder, served, _program, mut rpc) = start();
    served.fill("events", 1, []);
    let records = json!({ "records": vec![json!({ "value": "A".repeat(1200 << 10) }); 3] });
    let request = with(&rpc.request("events", &[]), &records);
    rpc.ok("producer.send", &request);
    let started = rpc.ok("log.subscribe", &json!({ "log": "events", "from": ["1"] }));
    assert_eq!(started["positions"], json!(["1"]));
    for (offset, next) in [("1", "2"), ("2", "3")] {
        let part = rpc.next()["params"].take();
        assert_eq!([&part["records"][0]["offset"], &part["next"]], [offset, next]);
    }
    rpc.ok("log.subscribe", &json!({ "log": "events", "from": ["9"] }));
    assert_eq!(rpc.next()["params"]["error"]["data"]["kind"], "outOfRange");
}

#[test]
fn a_commit_covers_only_the_records_that_a_poll_has_returned() {
    let (_folder, served, program, mut rpc) = start();
    served.fill("jobs", 1, []);
    let request = rpc.request("jobs", &["a", "b", "c", "d", "e"]);
    rpc.ok("producer.send", &request);
    let join = json!({ "group": "workers", "log": "jobs" });
    let member = rpc.ok("group.join", &join);
    assert_eq!(rpc.offsets(&member), json!(["0", "1"]));
    rpc.ok("group.seek", &with(&member, &json!({ "partition": 0, "offset": "1" })));
    rpc.ok("group.leave", &with(&member, &json!({ "commit": true })));
    assert_eq!(rpc.kind("group.commit", &member), "fenced");
    let member = rpc.ok("group.join", &join);
    assert_eq!(rpc.offsets(&member), json!(["1", "2"]));
    // The closed connection leaves the group without a commit.
    drop(rpc);
    let mut rpc = Rpc::connect(&program);
    assert_eq!(rpc.kind("group.poll", &member), "fenced");
    let member = rpc.ok("group.join", &join);
    assert_eq!(rpc.offsets(&member), json!(["1", "2"]));
}

#[test]
fn a_member_shares_the_partitions_with_a_native_member() {
    let (_folder, served, _program, mut rpc) = start();
    served.fill("jobs", 2, []);
    let member = rpc.ok("group.join", &json!({ "group": "workers", "log": "jobs" }));
    let config = ConsumerConfig::default();
    let mut native = served.client.group_consumer("workers", "jobs", config).unwrap();
    let polled = rpc.poll_until(&member, |it| it["assignment"].as_array().unwrap().len() == 1);
    let theirs = (0..POLLS_MAX).find_map(|_| {
        let polled = native.next_timeout(Duration::from_millis(100));
        assert!(matches!(polled, Err(ClientError::Timeout { .. })));
        native.positions().pop()
    });
    assert_eq!(polled["assignment"][0]["partition"], 1 - theirs.unwrap().0.get());
}

#[test]
fn values_and_texts_reach_a_query_unchanged() {
    let (_folder, _served, _program, mut rpc) = start();
    let wide = "-12345678901234567890123456789012345678";
    for (value, shown) in [
        (json!({ "int": i64::MIN.to_string() }), "-9223372036854775808"),
        (json!(u64::MAX), "18446744073709551615"),
        (json!({ "int": wide }), wide),
        (json!({ "decimal": "-0.050" }), "-0.050"),
        (json!({ "float": "-Infinity" }), "-inf"),
        (json!({ "bytes": "AP8=" }), "00ff"),
        (json!({ "timestamp": "-1" }), "1969-12-31T23:59:59.999999Z"),
    ] {
        assert_eq!(rpc.cell(&json!({ "text": "SELECT $1", "args": [value] })), shown);
    }
    for value in [json!([1]), json!({ "int": "1.5" }), json!({ "decimal": ".-5" })] {
        let error = rpc.arrow(&json!({ "text": "SELECT $1", "args": [value] })).unwrap_err();
        assert_eq!(error["kind"], "invalid", "{value}");
    }
    rpc.arrow(&json!({ "text": "SELECT $1, $2", "args": [1] })).unwrap_err();
    rpc.arrow(&json!({ "text": "CREATE GRAPH g" })).unwrap();
    let text = r#"RETURN 'a\'$$\\' + "'" + $Name + toString($n) AS s"#;
    let params = json!({ "Name": "\\'", "n": { "int": i64::MIN.to_string() } });
    let cypher = json!({ "language": "cypher", "graph": "g", "text": text, "params": params });
    let expected = r"a'$$\'\'-9223372036854775808";
    let found = rpc.cell(&cypher);
    assert_eq!(serde_json::from_str(&found).unwrap_or(found.clone()), expected);
}

#[test]
fn arrow_results_have_no_view_types_and_wait_for_credit() {
    let (_folder, _served, _program, mut rpc) = start();
    let text = "SELECT v, [v] AS l, named_struct('m', v) AS s FROM (SELECT 'x' AS v)";
    let schema = rpc.arrow(&json!({ "text": text })).unwrap()[0].schema();
    assert!(!format!("{schema:?}").contains("View"), "{schema:?}");
    let large = json!({ "text": "SELECT * FROM generate_series(1, 100000)", "credit": 1 });
    let stream = rpc.ok("query.arrow", &large)["streamId"].as_u64().unwrap();
    let part = rpc.0.read().unwrap().into_data();
    assert_eq!((&part[..8], part.len()), (&stream.to_le_bytes()[..], 8 + (256 << 10)));
    rpc.send(r#"{"jsonrpc":"2.0","id":1,"method":"ping"}"#);
    assert!(rpc.0.read().unwrap().is_text());
}

#[test]
fn a_transaction_commits_only_if_every_statement_has_ended_well() {
    let (_folder, _served, program, mut rpc) = start();
    rpc.arrow(&json!({ "text": "CREATE TABLE t (id INT PRIMARY KEY)" })).unwrap();
    let begin = |rpc: &mut Rpc| {
        let id = rpc.ok("transaction.begin", &json!({}));
        rpc.arrow(&with(&id, &json!({ "text": "INSERT INTO t VALUES (1)" }))).unwrap();
        id
    };
    for text in ["SELEC 1", "COMMIT", "INSERT INTO t VALUES (1)"] {
        let id = begin(&mut rpc);
        rpc.arrow(&with(&id, &json!({ "text": text }))).unwrap_err();
        assert_eq!(rpc.ask("transaction.commit", &id)["error"]["data"]["sqlstate"], "25P02");
    }
    let id = begin(&mut rpc);
    let stream = rpc.ok("query.arrow", &with(&id, &json!({ "text": "SELECT 1", "credit": 0 })));
    rpc.ok("stream.cancel", &stream);
    assert_eq!(rpc.ask("transaction.commit", &id)["error"]["data"]["sqlstate"], "25P02");
    let id = begin(&mut rpc);
    assert_eq!(Rpc::connect(&program).kind("transaction.commit", &id), "conflict");
    assert_eq!(rpc.cell(&json!({ "text": "SELECT count(*) FROM t" })), "0");
    rpc.ok("transaction.commit", &id);
    assert_eq!(rpc.cell(&json!({ "text": "SELECT count(*) FROM t" })), "1");
    let open: Vec<_> = (0..32).map(|_| rpc.ok("transaction.begin", &json!({}))).collect();
    assert_eq!(rpc.kind("transaction.begin", &json!({})), "unavailable");
    rpc.ok("transaction.rollback", &open[0]);
    rpc.arrow(&with(&open[1], &json!({ "text": "SELEC 1" }))).unwrap_err();
    for _ in 0..2 {
        rpc.ok("transaction.begin", &json!({}));
    }
}

#[test]
fn a_read_only_request_changes_nothing() {
    let (_folder, _served, _program, mut rpc) = start();
    for text in ["CREATE TABLE t (id INT PRIMARY KEY)", "CREATE GRAPH g", "CREATE RDF STORE r"] {
        rpc.arrow(&json!({ "text": text })).unwrap();
    }
    for write in [
        json!({ "text": "WITH n AS (INSERT INTO t VALUES (1) RETURNING id) SELECT * FROM n" }),
        json!({ "text": "CREATE (:City)", "language": "cypher", "graph": "g" }),
        json!({ "text": "CLEAR ALL", "language": "sparql-update", "graph": "r" }),
    ] {
        let error = rpc.arrow(&with(&write, &json!({ "readOnly": true }))).unwrap_err();
        assert_eq!(error["sqlstate"], "25006", "{write}");
    }
    let mutation = json!({ "query": "mutation { createT(input: {id: 1}) { rows { id } } }", "readOnly": true });
    assert_eq!(rpc.ask("graphql.execute", &mutation)["error"]["data"]["sqlstate"], "25006");
}

#[test]
fn each_method_needs_its_permission() {
    let world = World::new();
    let all =
        ["read:query", "write:log:orders", "read:log:orders", "read:group:g", "manage:counter:c"];
    world.grant(&all);
    let mut rpc = Rpc::connect_as(&world.program, basic(ANN)).unwrap();
    let (send, join) = (rpc.request("orders", &["a"]), json!({ "group": "g", "log": "orders" }));
    let counter = json!({ "counter": "c" });
    let member = rpc.ok("group.join", &join);
    rpc.ok("producer.send", &send);
    rpc.ok("counter.create", &counter);
    let hash = "0".repeat(64);
    world.grant(&["read:query"]);
    for (method, params) in [
        ("producer.send", &send),
        ("log.describe", &json!({ "log": "orders" })),
        ("log.subscribe", &json!({ "log": "orders" })),
        ("group.join", &join),
        ("group.poll", &member),
        ("counter.create", &counter),
        ("counter.take", &counter),
        ("notarize", &json!({ "blake3": hash, "length": "0" })),
    ] {
        assert_eq!(rpc.kind(method, params), "access", "{method}");
    }
    world.grant(&["read:query", "read:log:orders"]);
    assert_eq!(rpc.kind("group.join", &join), "access");
}

/// Returns a binary request.
fn binary(method: &str, params: &Value, attachment: &[u8]) -> Message {
    let text = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params }).to_string();
    let len = u32::try_from(text.len()).unwrap().to_le_bytes();
    Message::binary([&[0; 8], &len[..], text.as_bytes(), attachment].concat())
}

#[test]
fn binary_and_text_messages_carry_the_same_records() {
    let (_folder, served, _program, mut rpc) = start();
    served.fill("events", 2, []);
    let request = rpc.request("events", &[]);
    // The partition 1, no key, the value `v`, and the header `h` with an empty value.
    let fields = b"\xff\xff\xff\xff\x01\0\0\0v\x01\0\0\0\x01\0\0\0h\0\0\0\0";
    let record = [&[1, 0, 0, 0], &fields[..]].concat();
    let mut invalid: Vec<_> =
        (0..record.len()).map(|len| binary("producer.send", &request, &record[..len])).collect();
    invalid.extend([
        binary("producer.send", &with(&request, &json!({ "records": [{}] })), &record),
        binary("producer.send", &request, &record.repeat(65_537)),
        binary("log.subscribe", &json!({ "log": "events" }), &record),
        binary("ping", &json!({}), &[]),
        Message::binary(vec![0; 11]),
    ]);
    for message in invalid {
        rpc.0.send(message).unwrap();
        assert_eq!(rpc.next()["error"]["data"]["kind"], "invalid");
    }
    let location = |offset: u64| [&[1, 0, 0, 0], &offset.to_le_bytes()[..]].concat();
    rpc.0.send(binary("producer.send", &request, &record)).unwrap();
    assert!(rpc.0.read().unwrap().into_data().ends_with(&location(0)));

    let subscription = json!({ "log": "events", "from": "earliest" });
    rpc.ok("log.subscribe", &subscription);
    let text = rpc.next()["params"]["records"][0].take();
    let expected =
        json!({ "key": null, "value": "dg==", "headers": [{ "name": "h", "value": "" }] });
    assert_eq!(with(&text, &expected), text);
    rpc.0.send(binary("log.subscribe", &subscription, &[])).unwrap();
    let stream = rpc.next()["result"]["streamId"].as_u64().unwrap().to_le_bytes();
    let numbers = ["offset", "id", "timeUs"]
        .map(|it| text[it].as_str().unwrap().parse::<u64>().unwrap().to_le_bytes());
    let block = [&stream[..], &location(1), &numbers.concat(), fields].concat();
    assert_eq!(rpc.0.read().unwrap().into_data(), block);
}
