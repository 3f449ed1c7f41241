//! Tests Kafka clients on a server with accounts: authentication, visibility, quotas and ACLs.

use std::io::{Read, Write};
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest, CreateAclsRequest,
    DeleteAclsRequest, DeleteGroupsRequest, DescribeGroupsRequest, GroupId, InitProducerIdRequest,
    MetadataRequest, OffsetCommitRequest, OffsetFetchRequest, SaslAuthenticateRequest,
    SaslHandshakeRequest,
};
use pyralog_client::{ClientConfig, blocking};
use pyralog_log::batch::{BuilderConfig, Items, Outcome, Record, RowsBuilder, Session, marker};
use pyralog_log::ids::{LogId, PartitionId, SessionId, Timestamp};
use pyralog_shard::{Server, ServerConfig};
use pyralog_wire::message::{
    Account, AccountKind, ChangeAccount, FetchFrom, ListAccounts, Login, Quota,
};
use pyralog_wire::name::POSITIONS_LOG;
use pyralog_wire::positions::{PositionKey, Subject};
use pyralog_wire::rights::Grant;
use pyralog_wire::scram::Verifier;
use pyralog_wire::{ErrorCode, LogConfig, Response};

use super::{Client, fetch, kafka, name, produce, produce_as, serve, text};
use crate::support::{self, Peer, assert_refused, log_config, memory_config, start};

const PASSWORD: &str = "a long password";

/// A server with the admin `root` and the user `bob`, who initially has no grants.
pub(super) struct ServerWithAccounts {
    pub(super) server: Server,
    pub(super) root: Peer,
}

impl ServerWithAccounts {
    pub(super) fn new() -> Self {
        Self::of(serve(1))
    }

    fn of(server: Server) -> Self {
        let mut root = Peer::connect(&server);
        let verifier = Verifier::new(PASSWORD, [7; 16]);
        let add = |name, grants| {
            let account = Account { grants, ..Account::new(name, AccountKind::User) };
            ChangeAccount::Add(account, Some(Box::new(verifier.clone())))
        };
        root.ask(add("root", vec![Grant::everything()]), &[]).unwrap();
        root.ask(Login::plain("root", PASSWORD), &[]).unwrap();
        root.ask(add("bob", Vec::new()), &[]).unwrap();
        Self { server, root }
    }

    pub(super) fn connect(&self, user: &str) -> Client {
        let mut client = Client::connect(&self.server);
        assert_eq!(client.log_in(user, PASSWORD), (0, String::new()));
        client
    }

    fn grants(&mut self) -> Vec<Grant> {
        let listed = self.root.ask(ListAccounts { after: String::new() }, &[]).unwrap();
        let Response::ListAccounts(page) = listed else { panic!("{listed:?}") };
        page.accounts.into_iter().find(|it| it.name == "bob").unwrap().grants
    }

    /// Replaces all grants of `bob` with the given ones.
    pub(super) fn allow(&mut self, grants: &[&str]) {
        let (before, bob) = (self.grants(), || "bob".to_owned());
        let grants = grants.iter().map(|it| it.parse().unwrap()).collect();
        self.root.ask(ChangeAccount::Revoke(bob(), before, Vec::new()), &[]).unwrap();
        self.root.ask(ChangeAccount::Grant(bob(), grants, Vec::new()), &[]).unwrap();
    }
}

impl Client {
    /// Logs in with PLAIN. Returns the error code and the message.
    fn log_in(&mut self, user: &str, password: &str) -> (i16, String) {
        assert_eq!(self.choose("PLAIN", 1), 0);
        self.authenticate(format!("\0{user}\0{password}"))
    }

    fn choose(&mut self, mechanism: &'static str, version: i16) -> i16 {
        let request = SaslHandshakeRequest::default().with_mechanism(text(mechanism));
        self.ask(&request, version).error_code
    }

    fn authenticate(&mut self, message: String) -> (i16, String) {
        let request = SaslAuthenticateRequest::default().with_auth_bytes(Bytes::from(message));
        let answer = self.ask(&request, 2);
        (answer.error_code, answer.error_message.unwrap_or_default().to_string())
    }

    fn is_served(&mut self) -> bool {
        self.try_ask(&MetadataRequest::default(), 9).is_some()
    }
}

#[test]
fn another_account_cannot_use_a_producer_id() {
    let mut guarded = ServerWithAccounts::new();
    let log = guarded.root.create("orders", log_config(1)).id;
    guarded.allow(&["write:log:orders"]);
    let (mut root, mut bob) = (guarded.connect("root"), guarded.connect("bob"));
    let init = InitProducerIdRequest::default().with_transactional_id(None);
    let issued = root.ask(&init, 4).producer_id;
    let producer = (*issued, false);
    assert_eq!(produce_as(producer, &mut root, &["first"], 0), (0, 0));
    assert_ne!(
        bob.ask(&init.with_producer_id(issued).with_producer_epoch(0), 4).producer_id,
        issued
    );
    assert_eq!(produce_as(producer, &mut bob, &["forged"], 1), (7, -1), "an unknown producer");

    // Bob could try to forge the producer session of a batch, because the native protocol reveals that session and lets
    // a client choose its own session id.
    guarded.root.send(support::fetch(log, 0, FetchFrom::Earliest), &[]);
    let stored = guarded.root.receive().unwrap().payload;
    let session = Items::new(&stored).batches().next().unwrap().unwrap().header().session.unwrap();
    let mut native = Peer::connect(&guarded.server);
    native.ask(Login::plain("bob", PASSWORD), &[]).unwrap();
    let mut builder = RowsBuilder::new(BuilderConfig::default());
    builder.push(&Record::default()).unwrap();
    let forged = builder.finish(Some(Session { first_sequence: 1, ..session })).unwrap();
    assert_refused(native.append(log, 0, &forged), ErrorCode::Denied);
    let abort = marker(session.id, 0, Outcome::Aborted, (1, Timestamp::ZERO));
    assert_refused(native.append(log, 0, &abort), ErrorCode::Denied);

    assert_eq!(produce_as(producer, &mut guarded.connect("root"), &["second"], 1), (0, 1));
}

#[test]
fn a_connection_is_served_from_its_login_until_that_ends() {
    let server = serve(1);
    let (code, said) = Client::connect(&server).log_in("bob", PASSWORD);
    assert_eq!((code, &*said), (58, "the server has no accounts: connect without logging in"));
    let mut early = Client::connect(&server);
    assert!(early.is_served());

    let mut guarded = ServerWithAccounts::of(server);
    assert!(!early.is_served(), "creating the first account locks out unauthenticated clients");
    let stranger = || Client::connect(&guarded.server);
    assert_eq!(stranger().choose("GSSAPI", 1), 33);
    for (password, is_valid) in [(PASSWORD, true), ("another password", false)] {
        // After version 0 of the handshake, a token has a length but no Kafka header.
        let (mut old, token) = (stranger(), format!("\0bob\0{password}"));
        assert_eq!(old.choose("PLAIN", 0), 0);
        let len = u32::try_from(token.len()).unwrap().to_be_bytes();
        old.0.write_all(&[&len, token.as_bytes()].concat()).unwrap();
        assert_eq!((old.0.read_exact(&mut [0; 4]).is_ok(), old.is_served()), (is_valid, is_valid));
    }
    assert_eq!(stranger().authenticate(format!("\0bob\0{PASSWORD}")).0, 34);
    let mut wrong = stranger();
    assert_eq!(wrong.log_in("bob", "another password").0, 58);
    assert!(wrong.try_ask(&SaslHandshakeRequest::default(), 1).is_none(), "one try each");
    let mut large = stranger();
    large.0.write_all(&5000_u32.to_be_bytes()).unwrap();
    assert_eq!(large.0.read_to_end(&mut Vec::new()).unwrap(), 0);

    let mut bob = guarded.connect("bob");
    assert!(bob.is_served());
    guarded.root.ask(ChangeAccount::Remove("bob".to_owned()), &[]).unwrap();
    assert!(!bob.is_served());
}

#[test]
fn an_unauthenticated_idle_client_is_disconnected() {
    let any = "127.0.0.1:0".parse().unwrap();
    let mut config = ServerConfig { kafka: Some(kafka(any)), ..memory_config(1) };
    config.limits.handshake_timeout = Duration::from_secs(2);
    let guarded = ServerWithAccounts::of(start(config));
    let (mut bob, mut stranger) = (guarded.connect("bob"), Client::connect(&guarded.server));
    stranger.0.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    assert_eq!(stranger.0.read_to_end(&mut Vec::new()).unwrap(), 0);
    assert!(bob.is_served());
}

#[test]
fn a_refused_topic_fails_no_other_and_does_not_tell_whether_it_exists() {
    let mut guarded = ServerWithAccounts::new();
    let topics = ["secret", "missing", "mine", "_audit", "made"];
    guarded.root.create("secret", log_config(1));
    guarded.root.create("mine", log_config(1));
    guarded.allow(&["read:log:mine", "read:log:_*", "manage:log:made", "read:group:G"]);
    let mut bob = guarded.connect("bob");
    let asked = topics.map(|it| MetadataRequestTopic::default().with_name(Some(name(it))));
    let request = MetadataRequest::default().with_include_topic_authorized_operations(true);
    let told = bob.ask(&request.with_topics(Some(asked.into())), 9).topics;
    assert_eq!(told.iter().map(|it| it.error_code).collect::<Vec<_>>(), [29, 29, 0, 29, 0]);
    assert_eq!(told[2].topic_authorized_operations, 1 << 3 | 1 << 8 | 1 << 10);

    let committed = topics[..3].iter().map(|topic| {
        let partitions = vec![OffsetCommitRequestPartition::default()];
        OffsetCommitRequestTopic::default().with_name(name(topic)).with_partitions(partitions)
    });
    let commit = OffsetCommitRequest::default().with_group_id(GroupId(text("G")));
    let commit = commit.with_topics(committed.collect());
    let told = bob.ask(&commit, 2).topics;
    let told: Vec<_> = told.iter().map(|it| (&**it.name, it.partitions[0].error_code)).collect();
    assert_eq!(told, [("mine", 0), ("secret", 29), ("missing", 29)]);

    let all = OffsetFetchRequest::default().with_group_id(GroupId(text("G"))).with_topics(None);
    let mut root = guarded.connect("root");
    assert_eq!(root.ask(&all, 7).topics.len(), 1, "a rejected commit is not stored");
    root.ask(&commit, 2);
    assert_eq!((root.ask(&all, 7).topics.len(), bob.ask(&all, 7).topics.len()), (2, 1));
}

#[test]
fn a_member_gets_and_sees_only_topics_that_it_may_read() {
    let mut guarded = ServerWithAccounts::new();
    for topic in ["t-one", "t-two", "t-secret"] {
        guarded.root.create(topic, log_config(1));
    }
    guarded.allow(&["read:log:t-one", "read:log:t-two", "read:group:*"]);
    let join = |group| {
        ConsumerGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_member_id(text("member"))
            .with_rebalance_timeout_ms(1000)
            .with_subscribed_topic_regex(Some(text("t-.*")))
    };
    let assigned = |client: &mut Client, group| {
        client.ask(&join(group), 1).assignment.unwrap().topic_partitions.len()
    };
    let (mut bob, mut root) = (guarded.connect("bob"), guarded.connect("root"));
    assert_eq!((assigned(&mut bob, "few"), assigned(&mut root, "all")), (2, 3));
    guarded.allow(&["read:log:t-one", "write:log:t-two", "read:group:*"]);
    assert_eq!(assigned(&mut bob, "few"), 1);

    let all = vec![GroupId(text("all"))];
    let modern = ConsumerGroupDescribeRequest::default().with_group_ids(all.clone());
    let classic = DescribeGroupsRequest::default().with_groups(all);
    let reveals = |client: &mut Client| {
        let told =
            [format!("{:?}", client.ask(&modern, 0)), format!("{:?}", client.ask(&classic, 5))];
        told.map(|it| it.contains("t-secret"))
    };
    assert_eq!((reveals(&mut root), reveals(&mut bob)), ([true; 2], [false; 2]));
}

#[test]
fn deleting_a_group_is_audited_under_the_account_that_did_it() {
    let mut guarded = ServerWithAccounts::new();
    guarded.root.create("orders", log_config(1));
    guarded.allow(&["manage:group:G", "read:log:orders"]);
    let topic = OffsetCommitRequestTopic::default().with_name(name("orders"));
    let topic = topic.with_partitions(vec![OffsetCommitRequestPartition::default()]);
    let commit = OffsetCommitRequest::default().with_group_id(GroupId(text("G")));
    let commit = commit.with_topics(vec![topic]);
    let delete = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text("G"))]);
    for user in ["bob", "root"] {
        let mut client = guarded.connect(user);
        client.ask(&commit, 2);
        assert_eq!(client.ask(&delete, 2).results[0].error_code, 0);
    }
    guarded.connect("bob").ask(&commit, 2);
    let security = pyralog_client::Security::default().with_password("root", PASSWORD);
    let (address, config) = (guarded.server.addresses().listen, ClientConfig::default());
    let native = blocking::Client::connect_with([address.to_string()], config, security).unwrap();
    assert!(native.delete_group("G").unwrap());
    let records = crate::accounts::audited(&native).into_iter().filter(|it| it["what"] == "G");
    let lines = records.map(|it| format!("{} {} {}", it["account"], it["request"], it["error"]));
    assert_eq!(
        lines.map(|it| it.replace('"', "")).collect::<Vec<_>>(),
        ["bob DeleteGroups null", "root DeleteGroups null", "root DeleteGroupOffsets null"]
    );
}

#[test]
fn a_user_over_its_rate_is_slowed_down_and_not_refused() {
    let mut guarded = ServerWithAccounts::new();
    guarded.root.create("orders", log_config(1));
    guarded.allow(&["manage:log:orders"]);
    let quota = Quota { bytes_per_second: 10_000, ..Quota::default() };
    guarded.root.ask(ChangeAccount::Limit("bob".to_owned(), quota), &[]).unwrap();
    let mut bob = guarded.connect("bob");
    // This request is throttled for longer than the Service would let a native request wait.
    assert_eq!(produce(&mut bob, &["x".repeat(18_000).leak(), "last"], 0), (0, 0));
    assert_eq!(fetch(&mut bob, 1), (2, vec![(1, "last".into())]));
}

#[test]
fn acls_become_grants_that_allow_no_more_than_they_say() {
    let mut guarded = ServerWithAccounts::new();
    let mut root = guarded.connect("root");
    let (topic, group, cluster, literal, prefixed) = (2, 3, 4, 3, 4);
    let (all, read, write, create, delete, describe, idempotent) = (2, 3, 4, 5, 6, 8, 12);
    let acl = |kind, name, pattern, operation| {
        AclCreation::default()
            .with_resource_type(kind)
            .with_resource_name(text(name))
            .with_resource_pattern_type(pattern)
            .with_principal(text("User:bob"))
            .with_host(text("*"))
            .with_operation(operation)
            .with_permission_type(3)
    };
    let cases = [
        (acl(topic, "out", literal, describe), 0),
        (acl(topic, "out", literal, create), 0),
        (acl(topic, "out", literal, write), 0),
        (acl(cluster, "kafka-cluster", literal, idempotent), 0),
        (acl(topic, "in-", prefixed, read), 0),
        (acl(group, "*", literal, all), 0),
        (acl(topic, "in-", prefixed, create), 42),
        (acl(topic, "other", literal, describe), 42),
        (acl(topic, "out", literal, delete), 42),
        (acl(topic, "o*", literal, read), 42),
        (acl(topic, "", prefixed, read), 42),
        (acl(topic, "out", literal, read).with_permission_type(2), 42),
        (acl(topic, "out", literal, read).with_host(text("10.0.0.7")), 42),
        (acl(topic, "out", literal, read).with_principal(text("User:*")), 42),
    ];
    let (creations, codes): (Vec<_>, Vec<i16>) = cases.into_iter().unzip();
    let mut add = |creations| {
        let results = root.ask(&CreateAclsRequest::default().with_creations(creations), 3).results;
        results.iter().map(|it| it.error_code).collect::<Vec<_>>()
    };
    assert_eq!(add(creations), codes);
    assert_eq!(add(vec![acl(topic, "out", literal, describe)]), [0], "it has that already");
    let mut grants = || guarded.grants().iter().map(Grant::to_string).collect::<Vec<_>>();
    assert_eq!(grants(), ["read:log:in-*", "write:log:out", "manage:group:*"]);

    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(topic)
        .with_resource_name_filter(Some(text("in-eu")))
        .with_pattern_type_filter(2)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(1)
        .with_permission_type(1);
    let deleted = root.ask(&DeleteAclsRequest::default().with_filters(vec![filter]), 1);
    assert_eq!(deleted.filter_results[0].matching_acls[0].resource_name, text("in-"));
    assert_eq!(grants(), ["write:log:out", "manage:group:*"]);
}

#[test]
fn a_member_of_a_group_cannot_fence_a_coordinator() {
    let mut guarded = ServerWithAccounts::new();
    guarded.allow(&["read:group:G"]);
    let log = guarded.root.create(POSITIONS_LOG, LogConfig::default()).id;
    let mut bob = Peer::connect(&guarded.server);
    bob.ask(Login::plain("bob", PASSWORD), &[]).unwrap();
    let subject = Subject::Position(LogId::new(9), PartitionId::ZERO);
    let key = PositionKey { group: "G".to_owned(), subject }.encode();
    let mut commit = |id| {
        let mut builder = RowsBuilder::new(BuilderConfig::default());
        let record = Record { key: Some(&key), value: Some(&[0; 8]), ..Record::default() };
        builder.push(&record).unwrap();
        let session = Session { id, epoch: u32::MAX, first_sequence: 0 };
        bob.append(log, 0, &builder.finish(Some(session)).unwrap())
    };
    commit(SessionId::new(1)).unwrap();
    for session in [b"PYLSECOO", b"PYSHRCOO", b"PYTXNCOO", b"PYCOOR\x01\x0b"] {
        assert_refused(commit(SessionId::new(u64::from_le_bytes(*session))), ErrorCode::Denied);
    }
}
