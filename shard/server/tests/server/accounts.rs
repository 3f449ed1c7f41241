//! Tests authentication, login expiry, quotas and the audit log.

use pyralog_client::blocking::Client;
use pyralog_client::{ClientConfig, ClientError, ConsumerConfig, Security, Stop};
use pyralog_log::ids::{LogId, Offset, Timestamp};
use pyralog_shard::Server;
use pyralog_wire::message::{
    Account, AccountKind, ChangeAccount, Fetch, FetchFrom, ListLogs, Login, Quota, WhoAmI,
};
use pyralog_wire::name::AUDIT_LOG;
use pyralog_wire::rights::Grant;
use pyralog_wire::{ErrorCode, ErrorDetail, Integrity, LogConfig, Response};
use serde_json::Value;

use crate::support::{
    Peer, answer, append, assert_refused, batch, durable_config, fetch, log_config, memory_config,
    start,
};

pub(crate) const PASSWORD: &str = "a password for tests";

fn connect(server: &Server, name: &str, password: &str) -> Result<Client, ClientError> {
    let security = Security::default().with_password(name, password);
    Client::connect_with([server.addresses().listen.to_string()], ClientConfig::default(), security)
}

pub(crate) fn grants(words: &[&str]) -> Vec<Grant> {
    words.iter().map(|word| word.parse().unwrap()).collect()
}

fn add(admin: &Client, name: &str, words: &[&str]) {
    let kind = if name.contains('+') { AccountKind::Token } else { AccountKind::User };
    let account = Account { grants: grants(words), ..Account::new(name, kind) };
    admin.change_account(ChangeAccount::Add(account, Some(admin.verifier(PASSWORD)))).unwrap();
}

/// Adds the admin Ann, and the user Bob with the given grants. Returns Ann's client.
pub(crate) fn enable_accounts(server: &Server, bobs: &[&str]) -> Client {
    add(&connect(server, "nobody", "is asked").unwrap(), "ann", &["admin:server"]);
    let ann = connect(server, "ann", PASSWORD).unwrap();
    add(&ann, "bob", bobs);
    ann
}

/// Returns an authenticated connection to the first core.
pub(crate) fn logged_in(server: &Server, name: &str) -> Peer {
    let mut peer = Peer::connect_to(server, 0);
    peer.ask(Login::plain(name, PASSWORD), &[]).unwrap();
    peer
}

pub(crate) fn audited(ann: &Client) -> Vec<Value> {
    let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
    let (mut consumer, mut records) = (ann.consumer(AUDIT_LOG, config).unwrap(), Vec::new());
    while let Some(batch) = consumer.next().unwrap() {
        records.extend(
            batch.records().map(|it| serde_json::from_slice::<Value>(it.value.unwrap()).unwrap()),
        );
    }
    records
}

#[test]
fn the_first_user_closes_open_connections_and_lasts_over_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let server = start(durable_config(2, data.path()));
    let mut stranger = Peer::connect(&server);
    let log = stranger.create("a", log_config(1)).id;
    drop(enable_accounts(&server, &["write:log:a"]));
    assert_refused(stranger.append(log, 0, &batch(&[b"x"])), ErrorCode::LoginRequired);
    server.shutdown().unwrap();

    let server = start(durable_config(3, data.path()));
    assert_refused(Peer::connect(&server).describe("a"), ErrorCode::LoginRequired);
    logged_in(&server, "bob").append(log, 0, &batch(&[b"x"])).unwrap();
    // The error must not reveal whether the name or the password was wrong.
    let said = ["bob", "eve"].map(|name| connect(&server, name, "wrong").unwrap_err().to_string());
    assert!(said[0].contains("LoginFailed") && said[0] == said[1], "{said:?}");
}

#[test]
fn a_login_ends_with_its_password_its_time_or_its_user() {
    let server = start(memory_config(2));
    let ann = enable_accounts(&server, &[]);
    add(&ann, "bob+ci", &[]);
    let (mut bob, mut token) = (logged_in(&server, "bob"), logged_in(&server, "bob+ci"));
    let change = |change| ann.change_account(change).unwrap();
    change(ChangeAccount::Password("bob".into(), ann.verifier("another")));
    assert_refused(bob.ask(WhoAmI {}, &[]), ErrorCode::LoginRequired);
    // The old password must fail, although the core has cached it as valid.
    assert_refused(bob.ask(Login::plain("bob", PASSWORD), &[]), ErrorCode::LoginFailed);
    token.ask(WhoAmI {}, &[]).unwrap();
    change(ChangeAccount::Expire("bob".into(), Some(Timestamp::new(1))));
    assert_refused(token.ask(WhoAmI {}, &[]), ErrorCode::LoginRequired);
    change(ChangeAccount::Remove("bob".into()));
    add(&ann, "bob", &[]);
    assert_refused(bob.ask(WhoAmI {}, &[]), ErrorCode::LoginRequired);
    assert_refused(token.ask(WhoAmI {}, &[]), ErrorCode::LoginRequired);
}

#[test]
fn a_fetch_that_waits_gets_nothing_that_came_after_a_revocation() {
    let server = start(memory_config(2));
    let ann = enable_accounts(&server, &["read:log:a", "write:log:a"]);
    let log = ann.create_log("a", LogConfig::memory()).unwrap().id;
    let mut bob = logged_in(&server, "bob");
    let first = fetch(log, 0, FetchFrom::Offset(Offset::ZERO));
    bob.send(Fetch { bytes_min: 1, wait_ms: 20_000, ..first }, &[]);
    bob.ping(); // Ensures that the fetch was admitted.
    ann.change_account(ChangeAccount::Revoke("bob".into(), grants(&["read:log:a"]), Vec::new()))
        .unwrap();
    logged_in(&server, "ann").append(log, 0, &batch(&[b"late"])).unwrap();
    let received = bob.receive().unwrap();
    assert!(received.payload.is_empty());
    assert_refused(answer(received.reply), ErrorCode::Denied);
}

#[test]
fn a_revocation_ends_the_waiting_fetches_of_every_core_with_the_missing_grant() {
    let server = start(memory_config(2));
    let ann = enable_accounts(&server, &["read:log:a"]);
    let log = ann.create_log("a", LogConfig { partitions: 2, ..LogConfig::memory() }).unwrap().id;
    let mut bob = logged_in(&server, "bob");
    for partition in 0..2 {
        let first = fetch(log, partition, FetchFrom::Offset(Offset::ZERO));
        bob.send(Fetch { bytes_min: 1, wait_ms: 60_000, ..first }, &[]);
    }
    bob.ping(); // Ensures that the fetches were admitted.
    ann.change_account(ChangeAccount::Revoke("bob".into(), grants(&["read:log:a"]), Vec::new()))
        .unwrap();
    bob.socket.set_read_timeout(Some(std::time::Duration::from_secs(30))).unwrap();
    for _ in 0..2 {
        let refused = answer(bob.receive().unwrap().reply).unwrap_err();
        assert!(
            refused.is(ErrorCode::Denied) && refused.message.contains("read:log:a"),
            "{refused}"
        );
    }
    // The abandoned fetches now find records, and must not respond a second time.
    for partition in 0..2 {
        logged_in(&server, "ann").append(log, partition, &batch(&[b"late"])).unwrap();
    }
    bob.ping();
}

#[test]
fn a_listing_goes_on_through_pages_of_which_nothing_may_be_seen() {
    let server = start(memory_config(1));
    let ann = enable_accounts(&server, &["write:log:d"]);
    for name in ["a", "b", "c", "d", "e"] {
        ann.create_log(name, LogConfig::memory()).unwrap();
    }
    let list = ListLogs { prefix: String::new(), after: String::new(), limit: 2 };
    let Ok(Response::ListLogs(page)) = logged_in(&server, "bob").ask(list, &[]) else { panic!() };
    assert_eq!(page.logs.iter().map(|log| &*log.name).collect::<Vec<_>>(), ["d"]);
}

#[test]
fn users_pass_on_only_what_they_are_admins_of() {
    let server = start(memory_config(1));
    let ann = enable_accounts(&server, &["admin:log:team-*", "manage:server"]);
    add(&ann, "bob+ci", &[]);
    let grant = |word| ChangeAccount::Grant("bob".into(), grants(&[word]), Vec::new());
    let verifier = ann.verifier("mine");
    let token =
        |name| ChangeAccount::Add(Account::new(name, AccountKind::Token), Some(verifier.clone()));
    let password = |name: &str| ChangeAccount::Password(name.into(), verifier.clone());
    let (mut bob, mut ci) = (logged_in(&server, "bob"), logged_in(&server, "bob+ci"));
    for change in [
        grant("read:log:*"),
        grant("admin:server"),
        grant("read:group:team-a"),
        token("ann+mine"),
        password("ann"),
        ChangeAccount::Limit("bob".into(), Quota::default()),
        ChangeAccount::Expire("bob+ci".into(), None),
        ChangeAccount::Grant("bob".into(), Vec::new(), vec!["admins".into()]),
    ] {
        assert_refused(bob.ask(change, &[]), ErrorCode::Denied);
    }
    for change in [token("bob+next"), password("bob")] {
        assert_refused(ci.ask(change, &[]), ErrorCode::Denied);
    }
    for change in [grant("read:log:team-a*"), token("bob+next"), password("bob")] {
        bob.ask(change, &[]).unwrap();
    }
}

#[test]
fn a_stranger_gets_no_memory_for_a_large_frame() {
    let server = start(memory_config(1));
    drop(enable_accounts(&server, &[]));
    let mut stranger = Peer::connect(&server);
    let (_, frame) = stranger.encode(append(LogId::new(1), 0, None), &batch(&[&vec![0; 2 << 20]]));
    std::io::Write::write_all(&mut stranger.socket, &frame[..1000]).unwrap();
    assert_refused(answer(stranger.receive().unwrap().reply), ErrorCode::LoginRequired);
    assert!(stranger.receive().is_none());
}

#[test]
fn a_quota_holds_its_user_back_and_nobody_else() {
    let mut config = memory_config(2);
    config.limits.frame_timeout = std::time::Duration::from_secs(2); // Cores exchange usage twice per second.
    let server = start(config);
    let ann = enable_accounts(&server, &["write:log:a"]);
    let log = ann.create_log("a", LogConfig { partitions: 2, ..LogConfig::memory() }).unwrap().id;
    let limit = |quota| ann.change_account(ChangeAccount::Limit("bob".into(), quota)).unwrap();
    let (records, mut bob) = (batch(&[&[7; 10_000]]), logged_in(&server, "bob"));

    limit(Quota { bytes_per_second: 1, connections: 1, ..Quota::default() });
    bob.append(log, 0, &records).unwrap();
    let refused = bob.append(log, 0, &records).unwrap_err();
    assert!(matches!(refused.detail, ErrorDetail::RetryAfter { ms: 9_000_000.. }), "{refused}");
    let second = Peer::connect_to(&server, 0).ask(Login::plain("bob", PASSWORD), &[]);
    assert_refused(second, ErrorCode::OverQuota);
    logged_in(&server, "ann").append(log, 1, &records).unwrap();

    // Each core stores half of the user's data.
    limit(Quota { stored_bytes: 15_000, ..Quota::default() });
    let small = batch(&[b"x"]);
    let refused = std::iter::repeat_with(|| bob.append(log, 0, &small)).find_map(Result::err);
    assert_eq!(refused.unwrap().code(), Some(ErrorCode::OverQuota));
    limit(Quota::default());
    bob.append(log, 0, &small).unwrap();
}

#[test]
fn the_audit_log_says_who_did_what_and_nobody_else_writes_there() {
    let data = tempfile::tempdir().unwrap();
    let server = start(durable_config(1, data.path()));
    let ann = enable_accounts(&server, &["manage:log:a"]);
    let mut bob = logged_in(&server, "bob");
    assert_refused(bob.describe("b"), ErrorCode::Denied);
    assert_refused(
        Peer::connect(&server).ask(Login::plain("hunter2", "bob"), &[]),
        ErrorCode::LoginFailed,
    );
    bob.create("a", log_config(1)); // This call returns only once all earlier events are in the audit log.
    let records = audited(&ann);
    let line = |it: &Value| {
        format!("{} {} {} {}", it["event"], it["account"], it["request"], it["from"])
            .replace('"', "")
    };
    let expected = [
        "change null ChangeAccount 127.0.0.1",
        "login ann null 127.0.0.1",
        "change ann ChangeAccount 127.0.0.1",
        "login bob null 127.0.0.1",
        "denied bob DescribeLog 127.0.0.1",
        "login_failed null null 127.0.0.1",
        "change bob CreateLog 127.0.0.1",
    ];
    // A login is audited again after a minute, so ignore any extra lines.
    let mut lines: Vec<_> = records.iter().map(line).collect();
    lines.truncate(expected.len());
    assert_eq!(lines, expected);
    assert!(!format!("{records:?}").contains("hunter2"));

    let log = ann.describe_log(AUDIT_LOG).unwrap();
    assert_eq!(log.config.integrity, Integrity::Signed);
    assert_refused(
        logged_in(&server, "ann").append(log.id, 0, &batch(&[b"{}"])),
        ErrorCode::Denied,
    );
    assert!(ann.delete_log(AUDIT_LOG).is_err() && ann.truncate_before(AUDIT_LOG, 0, 1).is_err());
}
