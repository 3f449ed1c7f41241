//! Tests of connection attempts and handshakes that fail.

use super::*;
use fake::Greeting;
use pyralog_client::{ClientError, ErrorCode};

async fn refused(greeting: Greeting) -> ClientError {
    let fake = FakeServer::start(FakeConfig { greeting, ..FakeConfig::default() }).await;
    let config = ClientConfig { connect_timeout: Duration::from_millis(200), ..config() };
    Client::connect([&fake.address], config).await.unwrap_err()
}

#[test]
fn a_version_that_was_not_offered_is_an_error_with_its_number() {
    let error = run(refused(Greeting::Version(99)));
    assert!(error.to_string().contains("version 99"), "{error}");
    assert!(!error.is_retryable());
}

#[test]
fn a_refused_handshake_keeps_the_words_of_the_server() {
    let error = run(refused(Greeting::Refuse(ErrorCode::TooManyConnections)));
    assert!(error.reply().is_some_and(|reply| reply.is(ErrorCode::TooManyConnections)), "{error}");
    assert!(error.is_retryable() && error.is_unavailable());
    let error = run(refused(Greeting::Refuse(ErrorCode::UnsupportedVersion)));
    assert!(!error.is_retryable(), "{error}");
}

#[test]
fn another_protocol_is_recognised() {
    let error = run(refused(Greeting::Http));
    assert!(matches!(error, ClientError::Connection { .. }), "{error}");
    assert!(error.to_string().contains("check the address and port"), "{error}");
}

#[test]
fn a_server_that_says_nothing_is_given_up() {
    let error = run(refused(Greeting::Silent));
    assert!(matches!(error, ClientError::Connect { .. }), "{error}");
    assert!(error.is_unavailable());
}

#[test]
fn nobody_there_is_an_error_with_the_address() {
    run(async {
        // Use a port that was free a moment ago.
        let address = {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            listener.local_addr().unwrap().to_string()
        };
        let error = Client::connect([&address], config()).await.unwrap_err();
        assert!(error.is_unavailable() && error.to_string().contains(&address), "{error}");
    });
}

#[test]
fn the_next_address_is_tried() {
    run(async {
        let silent =
            FakeServer::start(FakeConfig { greeting: Greeting::Http, ..FakeConfig::default() })
                .await;
        let fake = FakeServer::start(FakeConfig::default()).await;
        let client = Client::connect([&silent.address, &fake.address], config()).await.unwrap();
        assert_eq!(client.server().address, fake.address);
    });
}

#[test]
fn settings_are_checked_before_anything_is_sent() {
    run(async {
        let none: [String; 0] = [];
        let error = Client::connect(none, config()).await.unwrap_err();
        assert!(matches!(error, ClientError::Config { setting: "addresses", .. }), "{error}");
        let (_fake, client) = start(FakeConfig::default(), 1).await;
        let error = client.producer("events", eager(0)).await.unwrap_err();
        assert!(matches!(error, ClientError::Config { setting: "records_max", .. }), "{error}");
    });
}

/// Returns a port whose accept queue is full, so the kernel drops new connections as a firewall would.
async fn dropping() -> (tokio::net::TcpListener, tokio::net::TcpStream, u16) {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(0).unwrap();
    let address = listener.local_addr().unwrap();
    (listener, tokio::net::TcpStream::connect(address).await.unwrap(), address.port())
}

/// Returns settings with a very long connect timeout, so a client that waits for that timeout hangs the test.
fn patient() -> ClientConfig {
    ClientConfig { connect_timeout: Duration::from_hours(1), ..config() }
}

#[test]
fn a_shard_behind_a_firewall_is_reached_through_the_shared_port() {
    run(async {
        let (_listener, _queued, port) = dropping().await;
        let fake =
            FakeServer::start(FakeConfig { second_port: Some(port), ..FakeConfig::default() })
                .await;
        let client = Client::connect([&fake.address], patient()).await.unwrap();
        let log = LogConfig { partitions: 2, ..LogConfig::default() };
        client.create_log("events", log).await.unwrap();
        produce(&client, eager(10), 100).await;
        assert_eq!(consume(&client, to_the_end()).await.len(), 100);
    });
}

#[test]
fn a_silent_server_does_not_hold_up_the_next_one() {
    run(async {
        let (listener, _queued, _) = dropping().await;
        let silent = listener.local_addr().unwrap().to_string();
        let fake = FakeServer::start(FakeConfig::default()).await;
        let client = Client::connect([&silent, &fake.address], patient()).await.unwrap();
        assert_eq!(client.server().address, fake.address);
    });
}
