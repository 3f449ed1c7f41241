//! Tests the clients against a scripted server on loopback.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;

use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _};
use pyralog_objects::{StoreConfig, check_conditional_writes};

const SAS: &str = "sv=1&sig=hush%2Bhush%2Fhush";
const DATE: &str = "Thu, 01 Jan 2026 00:00:00 GMT";

/// Starts a server that responds with a status and a body to the head of each request. Returns its endpoint.
fn serve(respond: fn(&str) -> (u16, String)) -> String {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    // The thread runs until the process exits.
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let (mut reader, mut head) = (BufReader::new(stream.unwrap()), String::new());
            while reader.read_line(&mut head).unwrap() > 2 {}
            let length = head.lines().find_map(|it| it.strip_prefix("content-length: "));
            let mut content = vec![0; length.map_or(0, |it| it.parse().unwrap())];
            reader.read_exact(&mut content).unwrap();
            let (status, body) = respond(&head);
            let text = format!(
                "HTTP/1.1 {status} X\r\nconnection: close\r\netag: \"e\"\r\nlast-modified: {DATE}\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
            reader.get_mut().write_all(text.as_bytes()).unwrap();
        }
    });
    endpoint
}

fn config(url: &str, variables: &[(&str, &str)]) -> StoreConfig {
    let environment = variables.iter().map(|&(name, value)| (name.into(), value.into())).collect();
    StoreConfig { environment, ..StoreConfig::new(url) }
}

fn s3(endpoint: &str) -> Arc<dyn ObjectStore> {
    let variables = [
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_SESSION_TOKEN", "hush+hush/hush"),
        ("AWS_ENDPOINT_URL", endpoint),
    ];
    config("s3://box", &variables).connect().unwrap()
}

fn azure(url: &str, connection: &str) -> Arc<dyn ObjectStore> {
    config(url, &[("AZURE_STORAGE_CONNECTION_STRING", connection)]).connect().unwrap()
}

/// Returns clients for `box` in S3, and in Azure with both forms of a SAS connection string.
fn stores(endpoint: &str) -> [Arc<dyn ObjectStore>; 3] {
    [
        s3(endpoint),
        azure("az://box", &format!("BlobEndpoint={endpoint}/;SharedAccessSignature={SAS}")),
        azure("az://box", &format!("BlobEndpoint={endpoint}/?{SAS}")),
    ]
}

fn run<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

#[test]
fn a_store_without_batches_deletes_single_objects() {
    let endpoint = serve(|head| {
        let is_single = head.starts_with("DELETE /box/a%20b/c?") && head.contains("hush");
        (if is_single { 204 } else { 405 }, String::new())
    });
    for store in stores(&endpoint) {
        run(store.delete(&Path::from("a b/c"))).unwrap();
    }
}

#[test]
fn errors_contain_no_credentials_that_the_server_repeats() {
    let plain = serve(|head| (400, format!("Rejected: {head}")));
    let xml = serve(|head| {
        (403, format!("<Error><Code>Rejected</Code><Request>{head}</Request></Error>"))
    });
    let path = Path::from("a");
    for store in stores(&plain).into_iter().chain(stores(&xml)) {
        let errors = [
            run(store.get(&path)).unwrap_err(),
            run(store.delete(&path)).unwrap_err(),
            run(store.copy(&path, &Path::from("b"))).unwrap_err(),
            run(store.list_with_delimiter(None)).unwrap_err(),
        ];
        for error in errors {
            let text = format!("{error} {error:?}");
            assert!(text.contains("Rejected") && !text.contains("hush"), "{text}");
        }
    }
}

#[test]
fn containers_have_their_own_objects_and_times() {
    let endpoint = serve(|head| (200, head["GET /".len()..][..3].to_owned()));
    let connection = format!("BlobEndpoint={endpoint};SharedAccessSignature={SAS}");
    let [one, two] = ["one", "two"].map(|name| {
        let store = azure(&format!("abfss://{name}@a.dfs.core.windows.net"), &connection);
        run(async {
            let found = store.get(&Path::from("x")).await.unwrap();
            let time = found.meta.last_modified;
            assert_eq!(found.bytes().await.unwrap(), name);
            time
        })
    });
    assert_ne!(one, two);
}

#[test]
fn the_endpoint_of_another_account_is_refused() {
    let connection =
        format!("BlobEndpoint=https://b.blob.core.example;SharedAccessSignature={SAS}");
    let variables = [("AZURE_STORAGE_CONNECTION_STRING", connection.as_str())];
    let refused = config("abfss://box@a.dfs.core.windows.net", &variables).connect().unwrap_err();
    assert!(refused.to_string().contains("the account `a`"), "{refused}");
}

#[test]
fn a_store_that_ignores_conditions_is_detected() {
    let check = |endpoint: &str| run(check_conditional_writes(&*s3(endpoint), &Path::from("p")));
    let ignoring = serve(|_| (200, String::new()));
    assert!(check(&ignoring).unwrap_err().to_string().contains("ignores"));
    let obeying =
        serve(|head| (if head.contains("if-none-match") { 412 } else { 200 }, String::new()));
    check(&obeying).unwrap();
}
