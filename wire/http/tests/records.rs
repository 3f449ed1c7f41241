//! Tests of HTTP appends against a mock node that injects failures. The success cases are tested with the full server.
#![expect(clippy::unwrap_used, reason = "helpers of a test binary")]

use std::collections::BTreeSet;
use std::future::pending;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Sender, channel};

use pyralog_auth::tls::Certificates;
use pyralog_formats::batch::{Batch, Session};
use pyralog_formats::ids::{LogId, Offset, Timestamp};
use pyralog_http::limits::{APPEND_LINES_MAX, RECORD_CALLS_MAX};
use pyralog_http::{AdminSource, HttpConfig, HttpServer, Readiness, Unavailable};
use pyralog_wire::message::{Append, Appended, LogProperties, LogRoute, Pong, Routes};
use pyralog_wire::rights::Rights;
use pyralog_wire::service::{Guest, PendingReply, ServiceReply};
use pyralog_wire::{ErrorCode, ErrorReply, LogConfig, Request, Response, Service};
use serde_json::{Value, json};

/// A mock node with one log of two partitions. It counts appends and records.
struct Node {
    /// Returns the error to inject, given the number of the append and its partition.
    refuse: fn(u64, u32) -> Option<ErrorCode>,
    appends: AtomicU64,
    records: AtomicU64,
}

impl Node {
    fn append(&self, append: &Append, payload: &[u8]) -> Result<Response, ErrorReply> {
        let number = self.appends.fetch_add(1, Ordering::Relaxed);
        if let Some(code) = (self.refuse)(number, append.partition.get()) {
            return Err(code.into());
        }
        let batch = Batch::parse(payload).and_then(Batch::verify_unsealed).unwrap();
        let count = u64::from(batch.header().record_count);
        let base = self.records.fetch_add(count, Ordering::Relaxed);
        let (base_offset, next_offset) = (Offset::new(base), Offset::new(base + count));
        let append_time = Timestamp::new(0);
        Ok(Response::Append(Appended { base_offset, next_offset, append_time, duplicate: false }))
    }
}

impl Answers for Node {
    fn call(&self, request: Request, payload: Vec<u8>) -> PendingReply {
        let response = match request {
            Request::Ping(_) => {
                Ok(Response::Ping(Pong { token: 0, server_time: Timestamp::new(0) }))
            }
            Request::Metadata(asked) => {
                let config = LogConfig { partitions: 2, ..LogConfig::default() };
                let [name] = <[String; 1]>::try_from(asked.names).unwrap();
                let log = LogRoute { id: LogId::new(1), name, config, shards: vec![0, 0] };
                let (shards, unknown) = (Vec::new(), Vec::new());
                Ok(Response::Metadata(Routes { version: 1, shards, logs: vec![log], unknown }))
            }
            Request::DescribeProperties(_) => {
                let (log, config, properties) = (LogId::new(1), LogConfig::default(), Vec::new());
                Ok(Response::DescribeProperties(LogProperties { log, config, properties }))
            }
            Request::Append(append) => self.append(&append, &payload),
            other => panic!("{other:?}"),
        };
        let reply = response.map(|response| ServiceReply { response, payload: Vec::new() });
        Box::pin(async { reply })
    }
}

trait Answers: Send + Sync + 'static {
    fn call(&self, request: Request, payload: Vec<u8>) -> PendingReply;
}

/// A mock node without accounts.
struct Open(Arc<dyn Answers>);

impl Service for Open {
    fn call(&self, request: Request, payload: Vec<u8>) -> PendingReply {
        let Request::WhoAmI(_) = request else { return self.0.call(request, payload) };
        let response = Response::WhoAmI(Rights::of_everybody());
        Box::pin(async { Ok(ServiceReply { response, payload: Vec::new() }) })
    }

    fn for_guest(&self, _: Guest) -> Arc<dyn Service> {
        Arc::new(Self(Arc::clone(&self.0)))
    }
}

struct NoAdmin;

impl AdminSource for NoAdmin {
    async fn metrics(&self) -> Result<String, Unavailable> {
        Ok(String::new())
    }
    async fn readiness(&self) -> Readiness {
        Readiness::Ready
    }
    async fn status(&self) -> Result<String, Unavailable> {
        Ok(String::new())
    }
}

fn start(service: impl Answers) -> HttpServer {
    serve(Open(Arc::new(service)))
}

fn serve(service: impl Service + 'static) -> HttpServer {
    let address = SocketAddr::from(([127, 0, 0, 1], 0));
    let config = HttpConfig { address, names: Vec::new(), insecure: false };
    HttpServer::start(config, NoAdmin, Arc::new(service), Certificates::default()).unwrap()
}

fn send(server: &HttpServer, path: &str, body: &str) -> TcpStream {
    let mut stream = TcpStream::connect(server.address()).unwrap();
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: {}",
        body.len()
    );
    write!(stream, "{head}\r\n\r\n{body}").unwrap();
    stream
}

/// Reads a response, and returns its status and JSON body.
fn answer(mut stream: TcpStream) -> (u16, Value) {
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    (head[9..12].parse().unwrap(), serde_json::from_str(body).unwrap())
}

/// Appends `lines` to a node that injects the errors from `refuse`, and returns the response.
fn append(refuse: fn(u64, u32) -> Option<ErrorCode>, lines: &str) -> (u16, Value) {
    let node = Node { refuse, appends: AtomicU64::new(0), records: AtomicU64::new(0) };
    answer(send(&start(node), "/logs/orders/records?key=k", lines))
}

/// Keys 3 and 5 belong to partition 0, and 1 and 2 to partition 1.
const LINES: &str = "{\"k\":3}\n{\"k\":1}\n\n{\"k\":2}\n{\"k\":5}";

#[test]
fn a_partition_that_fails_leaves_the_others_and_the_answer_says_which_lines() {
    let (status, found) =
        append(|_, partition| (partition == 1).then_some(ErrorCode::NoSpace), LINES);
    assert_eq!((status, &found["error"]["code"]), (507, &json!("NoSpace")));
    assert_eq!(found["lines_in_log"], json!([[1, 1], [5, 5]]));
    assert_eq!((&found["records"], &found["lines_uncertain"]), (&json!(2), &json!([])));
}

#[test]
fn lines_whose_fate_is_unknown_are_named_apart() {
    let (status, found) =
        append(|_, partition| (partition == 1).then_some(ErrorCode::Internal), LINES);
    assert_eq!((status, &found["lines_uncertain"]), (500, &json!([[2, 2], [4, 4]])));
    let message = found["error"]["message"].as_str().unwrap();
    assert!(message.contains("check the log"), "{message}");
}

#[test]
fn a_transient_failure_of_a_request_with_a_key_advises_repeating_all_of_it() {
    let target = "/logs/a/records?key=k HTTP/1.1\r\nIdempotency-Key: a\r\nIgnored:";
    let check = |refuse, expected: u16| {
        let node = Node { refuse, appends: AtomicU64::new(0), records: AtomicU64::new(0) };
        let (status, found) = answer(send(&start(node), target, LINES));
        let message = found["error"]["message"].as_str().unwrap();
        assert!(status == expected && message.contains("repeat the whole"), "{status} {message}");
    };
    check(|_, _| Some(ErrorCode::NotOwner), 503);
    check(|_, partition| (partition == 1).then_some(ErrorCode::OverQuota), 429);
}

/// A mock node whose clients have no permissions.
struct Denying(Arc<Node>);

impl Service for Denying {
    fn call(&self, request: Request, payload: Vec<u8>) -> PendingReply {
        let Request::WhoAmI(_) = request else { return self.0.call(request, payload) };
        let response = Response::WhoAmI(Rights::default());
        Box::pin(async { Ok(ServiceReply { response, payload: Vec::new() }) })
    }

    fn for_guest(&self, _: Guest) -> Arc<dyn Service> {
        Arc::new(Self(Arc::clone(&self.0)))
    }
}

#[test]
fn a_missing_permission_is_reported_to_the_node_and_precedes_decoding() {
    let (appends, records) = (AtomicU64::new(0), AtomicU64::new(0));
    let node = Arc::new(Node { refuse: |_, _| Some(ErrorCode::Denied), appends, records });
    let server = serve(Denying(Arc::clone(&node)));
    for path in ["/logs/a/records", "/v1/logs"] {
        assert_eq!(answer(send(&server, path, "[not JSON")).0, 403, "{path}");
    }
    assert_eq!(node.appends.load(Ordering::Relaxed), 2);
}

#[test]
fn a_busy_server_is_asked_again() {
    let (status, found) = append(|number, _| (number < 3).then_some(ErrorCode::Busy), LINES);
    assert_eq!((status, &found["records"]), (200, &json!(4)), "{found}");
}

#[test]
fn a_bad_line_takes_only_those_with_it_that_were_gathered_with_it() {
    let (status, found) = append(|_, _| None, "{}\n{\"k\"\n{}\n");
    assert_eq!((status, &found["line"], &found["records"]), (400, &json!(2), &json!(0)));
    let message = found["error"]["message"].as_str().unwrap();
    assert!(message.starts_with("line 2: not a JSON") && message.ends_with("nothing was appended"));

    let long = "{}\n".repeat(APPEND_LINES_MAX) + "{}\n\u{1}";
    let (status, found) = append(|_, _| None, &long);
    assert_eq!((status, &found["line"]), (400, &json!(APPEND_LINES_MAX + 2)));
    assert_eq!(found["lines_in_log"], json!([[1, APPEND_LINES_MAX]]));
}

/// A mock node that signals each request and never responds.
struct UnresponsiveNode(Sender<()>);

impl Answers for UnresponsiveNode {
    fn call(&self, _: Request, _: Vec<u8>) -> PendingReply {
        self.0.send(()).unwrap();
        Box::pin(pending())
    }
}

#[test]
fn requests_about_records_leave_connections_for_metrics() {
    let (asked, calls) = channel();
    let server = start(UnresponsiveNode(asked));
    let waiting: Vec<_> =
        (0..RECORD_CALLS_MAX).map(|_| send(&server, "/logs/a/records", "{}")).collect();
    calls.iter().take(RECORD_CALLS_MAX).for_each(drop);
    let (status, found) = answer(send(&server, "/logs/a/records", "{}"));
    assert_eq!((status, &found["error"]["code"]), (503, &json!("Busy")));
    let mut probe = TcpStream::connect(server.address()).unwrap();
    probe.write_all(b"GET /readyz HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    let mut text = String::new();
    probe.read_to_string(&mut text).unwrap();
    assert!(text.starts_with("HTTP/1.1 200"), "{text}");
    drop(waiting);
}

/// A mock node that reports the partition and the producer session of each batch.
struct RecordingNode(Node, Sender<(u32, Option<Session>)>);

impl Answers for RecordingNode {
    fn call(&self, request: Request, payload: Vec<u8>) -> PendingReply {
        if let Request::Append(append) = &request {
            let session = Batch::parse(&payload).unwrap().header().session;
            self.1.send((append.partition.get(), session)).unwrap();
        }
        self.0.call(request, payload)
    }
}

#[test]
fn only_a_repetition_of_both_key_and_body_reuses_producer_sessions() {
    let batches = |key: &str, body: &str| {
        let (sender, batches) = channel();
        let node =
            Node { refuse: |_, _| None, appends: AtomicU64::new(0), records: AtomicU64::new(0) };
        let server = start(RecordingNode(node, sender));
        let target = format!("/logs/a/records HTTP/1.1\r\nIdempotency-Key: {key}\r\nIgnored:");
        assert_eq!(answer(send(&server, &target, body)).0, 200);
        batches.try_iter().collect::<Vec<_>>()
    };
    // The first two batches of this body have identical records.
    let body = "1\n".repeat(2 * APPEND_LINES_MAX + 1);
    let first = batches("a", &body);
    assert_eq!(batches("a", &body), first);
    let all = [first, batches("b", &body), batches("a", &(body + "2"))].concat();
    let ids: BTreeSet<_> = all.iter().map(|(_, session)| session.unwrap().id).collect();
    assert_eq!((all.len(), ids.len()), (9, 9));
}
