//! Tests that accounts and log encryption keys apply on every node.

use pyralog_client::blocking::Client;
use pyralog_client::{
    Account, AccountKind, ChangeAccount, ClientConfig, ConsumerConfig, ErrorCode, Grant,
    LogOptions, ProducerConfig, Record, Security, Stop,
};
use pyralog_shard::Server;

use crate::{client, three_with, until};

fn log_in(server: &Server) -> Option<Client> {
    let security = Security::default().with_password("ann", "pencil");
    let client = Client::connect_with(
        [server.addresses().listen.to_string()],
        ClientConfig::default(),
        security,
    );
    // Check the account name, because a node that has not received Ann's account yet admits her as an anonymous client.
    client.ok().filter(|client| client.rights().is_ok_and(|rights| rights.account == "ann"))
}

#[test]
fn a_user_and_an_encrypted_log_outlive_the_node_that_made_them() {
    let folder = tempfile::tempdir().unwrap();
    let keys = folder.path().join("keys");
    std::fs::create_dir(&keys).unwrap();
    std::fs::write(keys.join("main"), "k".repeat(64)).unwrap();
    let mut servers =
        three_with(folder.path(), |_, config| config.encryption.keys = Some(keys.clone()));
    let first = client(&servers[1]);
    let ann =
        Account { grants: vec![Grant::everything()], ..Account::new("ann", AccountKind::User) };
    first.change_account(ChangeAccount::Add(ann, Some(first.verifier("pencil")))).unwrap();
    let anns: Vec<_> = servers.iter().map(|server| until(|| log_in(server))).collect();
    for server in &servers {
        assert_eq!(
            client(server).list_logs("").unwrap_err().code(),
            Some(ErrorCode::LoginRequired)
        );
    }
    let options = LogOptions { partitions: Some(3), ..LogOptions::default() };
    anns[2].create_encrypted_log("a", options, "main").unwrap();
    let mut producer = anns[2].producer("a", ProducerConfig::default()).unwrap();
    for partition in 0..3 {
        producer.send_detached(Record::new(b"kept").to_partition(partition.into())).unwrap();
    }
    producer.close().unwrap();

    servers.remove(0).shutdown().unwrap();
    let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
    let (mut consumer, mut values) =
        (until(|| anns[1].consumer("a", config.clone()).ok()), Vec::new());
    while let Some(batch) = consumer.next().unwrap() {
        values.extend(batch.records().map(|record| record.value.unwrap().to_vec()));
    }
    assert_eq!(values, [b"kept"; 3]);
}
