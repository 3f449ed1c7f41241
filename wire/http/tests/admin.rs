//! Tests of the HTTP listener from the viewpoint of a metrics scraper, a health probe and a misbehaving client.
#![expect(clippy::unwrap_used, reason = "helpers of a test binary")]

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use pyralog_auth::tls::Certificates;
use pyralog_http::{
    AdminSource, HttpConfig, HttpError, HttpServer, METRICS_CONTENT_TYPE,
    METRICS_TEXT_CONTENT_TYPE, Readiness, Unavailable,
};
use pyralog_wire::rights::Rights;
use pyralog_wire::service::{Guest, PendingReply, ServiceReply};
use pyralog_wire::{ErrorCode, Request, Service};

struct Fixed {
    metrics: Result<String, Unavailable>,
    readiness: Readiness,
}

impl AdminSource for Fixed {
    async fn metrics(&self) -> Result<String, Unavailable> {
        self.metrics.clone()
    }

    async fn readiness(&self) -> Readiness {
        self.readiness.clone()
    }

    async fn status(&self) -> Result<String, Unavailable> {
        Ok("{\"node\":7}".into())
    }
}

fn healthy() -> Fixed {
    Fixed { metrics: Ok("# EOF\n".into()), readiness: Readiness::Ready }
}

/// A mock node that has no accounts and is shutting down.
struct Closed;

impl Service for Closed {
    fn call(&self, request: Request, _: Vec<u8>) -> PendingReply {
        let response = pyralog_wire::Response::WhoAmI(Rights::of_everybody());
        let reply = matches!(request, Request::WhoAmI(_))
            .then_some(ServiceReply { response, payload: Vec::new() });
        Box::pin(async { reply.ok_or(ErrorCode::ShuttingDown.into()) })
    }

    fn for_guest(&self, _: Guest) -> Arc<dyn Service> {
        Arc::new(Self)
    }
}

fn try_start(address: SocketAddr, source: impl AdminSource) -> Result<HttpServer, HttpError> {
    let config = HttpConfig { address, names: Vec::new(), insecure: false };
    HttpServer::start(config, source, Arc::new(Closed), Certificates::default())
}

fn start(source: impl AdminSource) -> HttpServer {
    try_start(SocketAddr::from(([127, 0, 0, 1], 0)), source).unwrap()
}

/// Sends a GET request. Returns the status line and headers as one string, and the body.
fn get(server: &HttpServer, path: &str) -> (String, String) {
    get_as(server, path, "*/*")
}

/// Sends a GET request like `get`, with the given `Accept` header.
fn get_as(server: &HttpServer, path: &str, accept: &str) -> (String, String) {
    let mut stream = TcpStream::connect(server.address()).unwrap();
    let headers = format!("Host: localhost\r\nAccept: {accept}\r\nConnection: close");
    write!(stream, "GET {path} HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.to_string(), body.to_string())
}

#[test]
fn without_accounts_a_foreign_host_name_gets_only_health_checks() {
    let server = start(healthy());
    for (path, status) in [("/metrics", 403), ("/status", 403), ("/healthz", 200)] {
        let mut stream = TcpStream::connect(server.address()).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: other.example\r\nConnection: close\r\n\r\n")
            .unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{path}: {answer}");
    }
}

#[test]
fn metrics_come_in_the_format_that_was_asked_for() {
    let text = "# TYPE a counter\na_total 1\n# EOF\n".to_string();
    let server = start(Fixed { metrics: Ok(text.clone()), ..healthy() });
    let (head, body) = get_as(&server, "/metrics", "application/openmetrics-text; version=1.0.0");
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    assert!(head.contains(METRICS_CONTENT_TYPE), "{head}");
    assert_eq!(body, text);
    let (head, body) = get(&server, "/metrics");
    assert!(head.contains(METRICS_TEXT_CONTENT_TYPE), "{head}");
    assert_eq!(body, "# TYPE a_total counter\na_total 1\n");
}

#[test]
fn silent_cores_make_metrics_unavailable_and_leave_health_alone() {
    let source = Fixed { metrics: Err(Unavailable("shard 1 did not answer".into())), ..healthy() };
    let server = start(source);
    let (head, body) = get(&server, "/metrics");
    assert!(head.starts_with("HTTP/1.1 503"), "{head}");
    assert_eq!(body, "shard 1 did not answer\n");
    assert!(get(&server, "/healthz").0.starts_with("HTTP/1.1 200"));
}

#[test]
fn readiness_lists_every_reason() {
    let reasons = vec!["log 3 partition 1: failed".to_string(), "draining".to_string()];
    let server = start(Fixed { readiness: Readiness::NotReady(reasons), ..healthy() });
    let (head, body) = get(&server, "/readyz");
    assert!(head.starts_with("HTTP/1.1 503"), "{head}");
    assert_eq!(body, "log 3 partition 1: failed\ndraining\n");
    assert!(get(&start(healthy()), "/readyz").0.starts_with("HTTP/1.1 200"));
}

#[test]
fn status_is_json_and_unknown_paths_say_which_exist() {
    let server = start(healthy());
    let (head, body) = get(&server, "/status");
    assert!(head.contains("application/json"), "{head}");
    assert_eq!(body, "{\"node\":7}");
    let (head, body) = get(&server, "/metrcis");
    assert!(head.starts_with("HTTP/1.1 404"), "{head}");
    assert!(body.contains("/metrics"), "{body}");
}

#[test]
fn rubbish_costs_its_own_connection_only() {
    let server = start(healthy());
    let mut rubbish = TcpStream::connect(server.address()).unwrap();
    rubbish.write_all(&[0xff; 4096]).unwrap();
    assert!(get(&server, "/healthz").0.starts_with("HTTP/1.1 200"));
}

#[test]
fn stop_does_not_wait_for_an_idle_connection() {
    let server = start(healthy());
    let address = server.address();
    let idle = TcpStream::connect(address).unwrap();
    server.stop();
    drop(idle);
    assert!(TcpStream::connect(address).is_err(), "the port is closed after a stop");
}

#[test]
fn an_address_in_use_is_an_error_that_names_it() {
    let server = start(healthy());
    let error = try_start(server.address(), healthy()).unwrap_err();
    assert!(error.to_string().contains(&server.address().to_string()), "{error}");
}
