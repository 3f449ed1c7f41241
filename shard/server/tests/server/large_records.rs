//! Tests records that exceed the ordinary limits.

use pyralog_client::blocking::Client;
use pyralog_client::{ClientConfig, ConsumerConfig, Record, Stop, TransactionConfig};
use pyralog_log::batch::{BuilderConfig, Flags, Record as Row, RowsBuilder};
use pyralog_wire::message::FetchFrom;
use pyralog_wire::{ErrorCode, Response};

use crate::support::*;

const HEADERS: [(&str, Option<&[u8]>); 65] = [("name", Some(b"value")); 65];

#[test]
fn large_records_need_the_option_and_a_current_client() {
    let server = start(memory_config(2));
    let client =
        Client::connect([server.addresses().listen.to_string()], ClientConfig::default()).unwrap();
    let mut old = Peer::connect(&server);
    let log = old.create("a", log_config(1)).id;
    let mut builder = RowsBuilder::new(BuilderConfig { flags: Flags::LARGE, ..Default::default() });
    builder.push(&Row { value: Some(b"large"), headers: &HEADERS, ..Row::default() }).unwrap();
    let batches = [batch(&[b"small"]), builder.finish(None).unwrap()].concat();
    assert_refused(old.append(log, 0, &batches), ErrorCode::BatchTooLarge);

    client.allow_large_records("a", true).unwrap();
    builder.push(&Row { value: Some(b"small"), ..Row::default() }).unwrap();
    old.append(log, 0, &builder.finish(None).unwrap()).unwrap();
    assert_eq!(old.values(log, 0, 0), [b"small"], "the option alone rejects no client");
    old.append(log, 0, &batches).unwrap();
    client.allow_large_records("a", false).unwrap();
    assert_refused(old.append(log, 0, &batches), ErrorCode::BatchTooLarge);
    let response = old.ask(fetch(log, 0, FetchFrom::Offset(1.into())), &[]).unwrap();
    let ends_before_it = matches!(response, Response::Fetch(it) if it.next_offset == 2.into());
    assert!(ends_before_it, "an old client reads up to the large record: {response:?}");
    let error = old.ask(fetch(log, 0, FetchFrom::Offset(2.into())), &[]).unwrap_err();
    assert!(error.message.contains("upgrade the client"), "{error}");
}

#[test]
fn large_records_of_a_transaction_are_visible_only_after_a_commit() {
    let server = start(memory_config(1));
    let client =
        Client::connect([server.addresses().listen.to_string()], ClientConfig::default()).unwrap();
    client.create_log("a", log_config(1)).unwrap();
    client.allow_large_records("a", true).unwrap();
    let large = client.with_large_records();
    let mut producer = large.transactional_producer("t", TransactionConfig::default()).unwrap();
    for value in ["aborted", "committed"] {
        producer.begin().unwrap();
        producer.send("a", Record { headers: &HEADERS, ..Record::new(value.as_bytes()) }).unwrap();
        producer.flush().unwrap();
        if value == "aborted" { producer.abort() } else { producer.commit() }.unwrap();
    }
    let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
    let (mut consumer, mut found) = (client.consumer("a", config).unwrap(), Vec::new());
    while let Some(batch) = consumer.next().unwrap() {
        found.extend(batch.records().map(|it| (it.value.unwrap().to_vec(), it.headers.len())));
    }
    assert_eq!(found, [(b"committed".to_vec(), 65)]);
}
