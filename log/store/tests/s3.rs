//! Tests the handling of S3 responses, using a scripted mock server on loopback.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pyralog_log::remote::{RemoteErrorKind, RemoteStore};
use pyralog_runtime::{MachineConfig, start};
use pyralog_store::limits::PART_BYTES;
use pyralog_store::{CoreStore, Store, StoreConfig};

/// A response's status, extra headers and body.
type Reply = (u16, String, &'static str);

/// Starts a mock server that responds to each request according to its method and target. Returns its endpoint.
fn serve(answer: impl Fn(&str, &str) -> Reply + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let answer = Arc::new(answer);
    // The thread runs until the process exits.
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let (stream, answer) = (stream.unwrap(), Arc::clone(&answer));
            std::thread::spawn(move || reply(&stream, &*answer));
        }
    });
    endpoint
}

fn reply(mut stream: &TcpStream, answer: &dyn Fn(&str, &str) -> Reply) {
    let mut reader = BufReader::new(stream);
    let (mut first, mut length) = (String::new(), 0);
    reader.read_line(&mut first).unwrap();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).unwrap();
        let Some((name, value)) = line.split_once(':') else { break };
        if name.eq_ignore_ascii_case("content-length") {
            length = value.trim().parse().unwrap();
        }
    }
    std::io::copy(&mut reader.take(length), &mut std::io::sink()).unwrap();
    let mut words = first.split(' ');
    let (method, target) = (words.next().unwrap(), words.next().unwrap());
    let (status, headers, body) = answer(method, target);
    let length = if method == "HEAD" {
        String::new()
    } else {
        format!("content-length: {}\r\n", body.len())
    };
    let text = format!("HTTP/1.1 {status} X\r\nconnection: close\r\n{length}{headers}\r\n{body}");
    stream.write_all(text.as_bytes()).unwrap();
}

/// Runs `test` on a core, with a store at `endpoint`.
fn on_core<F: Future<Output = ()> + 'static>(
    url: &str,
    endpoint: String,
    test: impl Fn(CoreStore) -> F + Clone + Send + 'static,
) {
    // The environment specifies a different server, and the configured endpoint must take precedence.
    let variables = [
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:9"),
    ];
    let environment = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let config = StoreConfig { endpoint: Some(endpoint), environment, ..StoreConfig::new(url) };
    let store = Store::open(&config, 1).unwrap();
    let passed = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&passed);
    let machine = start(&MachineConfig::default(), move |core| {
        let (store, test, flag) = (store.clone(), test.clone(), Arc::clone(&flag));
        async move {
            test(store.join(&core)).await;
            flag.store(true, Ordering::SeqCst);
        }
    });
    machine.unwrap().join().unwrap();
    assert!(passed.load(Ordering::SeqCst));
}

#[test]
fn a_deletion_that_is_denied_is_no_passing_trouble() {
    let endpoint = serve(|method, target| {
        if method == "DELETE" {
            return (403, String::new(), "<Error><Code>AccessDenied</Code></Error>");
        }
        assert_eq!((method, target), ("POST", "/bucket?delete"));
        let body = "<DeleteResult><Error><Key>p/x</Key><Code>AccessDenied</Code>\
                    <Message>Access Denied</Message></Error></DeleteResult>";
        (200, String::new(), body)
    });
    on_core("s3://bucket/p", endpoint, |store| async move {
        let error = store.delete("x").await.unwrap_err();
        assert_eq!(error.kind, RemoteErrorKind::Denied, "{error}");
    });
}

#[test]
fn what_an_earlier_version_stored_under_an_encoded_prefix_is_found() {
    let endpoint = serve(|method, target| match (method, target) {
        ("GET", "/bucket/my%2520logs/x") => {
            (206, "content-range: bytes 0-4/5\r\n".to_owned(), "hello")
        }
        ("HEAD", "/bucket/my%2520logs/x") => (200, "content-length: 5\r\n".to_owned(), ""),
        ("GET" | "HEAD", "/bucket/my%20logs/x") => (404, String::new(), ""),
        other => panic!("{other:?}"),
    });
    on_core("s3://bucket/my logs", endpoint, |store| async move {
        assert_eq!(store.get("x", 0..5).await.unwrap(), b"hello");
        assert_eq!(store.length("x").await.unwrap(), Some(5));
    });
}

#[test]
fn an_upload_that_was_finished_by_a_try_without_an_answer_is_finished() {
    let length = PART_BYTES + 7;
    for (found, is_finished) in [(length, true), (length - 1, false)] {
        let endpoint = serve(move |method, target| match method {
            "POST" if target.ends_with("?uploads=") => {
                let body = "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>";
                (200, String::new(), body)
            }
            "PUT" => (200, "etag: \"e\"\r\n".to_owned(), ""),
            "POST" => (404, String::new(), "<Error><Code>NoSuchUpload</Code></Error>"),
            "HEAD" => (200, format!("content-length: {found}\r\n"), ""),
            _ => (204, String::new(), ""),
        });
        on_core("s3://bucket/p", endpoint, move |store| async move {
            let mut upload = store.put("x").await.unwrap();
            upload.write(vec![7; length]).await.unwrap();
            let finished = upload.finish().await;
            assert_eq!(finished.is_ok(), is_finished, "{finished:?}");
        });
    }
}
