//! Tries every native request and HTTP path with each single grant. The results form the table in
//! `docs/reference/permissions.md`.
//!
//! `UPDATE_GOLDEN=1 cargo test -p pyralog-shard --test server permissions` rewrites the table.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{Read, Write};
use std::net::TcpStream;

use pyralog_client::blocking::Client;
use pyralog_log::batch::{BuilderConfig, Record, RowsBuilder};
use pyralog_log::ids::{LogId, Offset, PartitionId};
use pyralog_shard::Server;
use pyralog_wire::message::*;
use pyralog_wire::name::POSITIONS_LOG;
use pyralog_wire::positions::{PositionKey, Subject};
use pyralog_wire::{ErrorCode, ErrorReply, Kind, LogChanges, LogConfig, LogOptions, Request};

use crate::accounts::{enable_accounts, grants, logged_in};
use crate::support::{Peer, append, assert_refused, batch, fetch, memory_config, start};

/// The base64 encoding of `bob:` and the password, for `Authorization: Basic`.
const BOB: &str = "Ym9iOmEgcGFzc3dvcmQgZm9yIHRlc3Rz";

/// The grants that Bob receives in turn, weakest first. `*` stands for the resource name.
const TRIED: [&str; 20] = [
    "",
    "read:log:*",
    "write:log:*",
    "manage:log:*",
    "admin:log:*",
    "read:group:*",
    "read:group:* read:log:*",
    "write:transaction:*",
    "write:transaction:* write:log:*",
    "read:counter:*",
    "write:counter:*",
    "manage:counter:*",
    "write:counter:* write:log:*",
    "read:schema:*",
    "write:schema:*",
    "manage:schema:*",
    "read:server",
    "manage:server",
    "admin:query",
    "admin:server",
];

const PATHS: [&str; 17] = [
    "GET /healthz",
    "GET /readyz",
    "GET /metrics",
    "GET /status",
    "GET /logs",
    "GET /logs/a/records",
    "POST /logs/a/records",
    "DELETE /logs/a/groups/g?from=member:1:1:1:",
    "GET /subjects",
    "GET /schemas/ids/1",
    "GET /subjects/s/versions",
    "POST /subjects/s",
    "POST /compatibility/subjects/s/versions",
    "POST /subjects/s/versions",
    "DELETE /subjects/s",
    "PUT /config",
    "PUT /mode/s",
];

const NO_MEMORY: SpaceConfig =
    SpaceConfig { memory_bytes: 0, evict: Eviction::Refuse, ttl_ms: 0, database: None };

/// Returns one request of each kind that clients send, for the given log id and name. The requests are harmless if no
/// log has that name.
#[expect(clippy::too_many_lines, reason = "one table, with a row for each request")]
fn requests(log: LogId, name: &str) -> Vec<Request> {
    let (name, names) = (|| name.to_owned(), || vec![name.to_owned()]);
    let (partition, offset, level) = (PartitionId::ZERO, Offset::ZERO, ReadLevel::Committed);
    let (prefix, after, master) = (String::new, String::new, || "main".to_owned());
    let options = LogOptions { partitions: Some(0), ..LogOptions::default() };
    let config = LogConfig { memory_bytes_max: 1 << 40, ..LogConfig::memory() };
    let (intent, from) = (MemberIntent::Leave, FetchFrom::Latest);
    let (group, client, positions) = (name(), name(), Vec::new());
    vec![
        Ping { token: 0 }.into(),
        Stats {}.into(),
        Health {}.into(),
        WhoAmI {}.into(),
        ListAccounts { after: after() }.into(),
        ChangeAccount::Remove("nobody".into()).into(),
        append(log, 0, None).into(),
        fetch(log, 0, FetchFrom::Earliest).into(),
        FindOffset { log, partition, at: from, level }.into(),
        FetchKey { log, partition, key: Vec::new(), level }.into(),
        AskCoordinator { log, partition }.into(),
        GroupHeartbeat {
            group,
            name: name(),
            log,
            member: 1,
            epoch: 1,
            intent,
            from,
            client,
            positions,
        }
        .into(),
        FetchEncrypted { log, partition, from: offset, bytes_max: 1 }.into(),
        FetchBatch { log, partition, offset }.into(),
        CountMembers { group: name() }.into(),
        Transact {
            id: name(),
            step: TransactionStep::Abort,
            producer: 1,
            epoch: 0,
            timeout_ms: 0,
            partitions: Vec::new(),
            group: name(),
            offsets: Vec::new(),
        }
        .into(),
        AppendInTransaction { id: name(), producer: 1, log, partition }.into(),
        SnapshotOffsets { names: names() }.into(),
        FindStableOffset { log, partition }.into(),
        AppendIf { log, partition, expected_end: offset, waits_for_all: false }.into(),
        AppendFenced {
            fence: Fence { lease: name(), number: 1 },
            log,
            partition,
            durability: None,
            waits_for_all: false,
        }
        .into(),
        Metadata { names: names() }.into(),
        CreateLog { name: name(), config }.into(),
        DescribeLog { name: name() }.into(),
        ListLogs { prefix: prefix(), after: after(), limit: 9 }.into(),
        AlterLog { name: name(), changes: LogChanges::default() }.into(),
        DeleteLog { name: name() }.into(),
        TruncateLog { log, partition, before: offset }.into(),
        CreateLogWith { name: name(), options }.into(),
        AddPartitions { name: name(), partitions: 2 }.into(),
        MeasureLogs { names: names() }.into(),
        FindReplicas { log, partition }.into(),
        FindFile { log, partition, offset }.into(),
        CreateEncryptedLog { name: name(), options, master: master() }.into(),
        RewrapKey { name: name(), master: master() }.into(),
        DescribeKey { name: name() }.into(),
        ExportCatalog { section: CatalogSection::Accounts, after: after() }.into(),
        DealIds { count: 1 }.into(),
        ConfigureLog {
            name: name(),
            options,
            properties: Vec::new(),
            previous: None,
            master: None,
        }
        .into(),
        DescribeProperties { name: name() }.into(),
        CreateSpace::new(&name(), NO_MEMORY).into(),
        AlterSpace { name: name(), config: NO_MEMORY }.into(),
        ListSpaces {}.into(),
        AskSpace { log, partition, client: 0, may_write: false, is_resp3: false }.into(),
        pyralog_wire::message::CreateReplicatedSpace {
            space: CreateSpace::new(&name(), NO_MEMORY),
            replicas: 3,
        }
        .into(),
        CreateCounter { name: name(), config: CounterConfig::default() }.into(),
        TakeNumbers { name: name(), count: 1 }.into(),
        DescribeCounter { name: name() }.into(),
        ListCounters { prefix: prefix(), after: after(), limit: 9 }.into(),
        RaiseCounter { name: name(), value: 1 }.into(),
        AskLease { name: name(), action: LeaseAction::Release { claim: 1 } }.into(),
        ListLeases { prefix: prefix(), after: after() }.into(),
        GetCheckpoint { log, partition }.into(),
        ProveRecord { log, partition, offset, tree_size: 1 }.into(),
        ProveConsistency { log, partition, first: 1, second: 1 }.into(),
        ReadTree { log, partition, from_node: 0, count: 1 }.into(),
        Scrub { log, partition }.into(),
        pyralog_wire::message::EraseRecords { log, partition, ranges: Vec::new() }.into(),
        pyralog_wire::message::FindErasure { log, partition, until: Offset::ZERO }.into(),
        DescribeCluster {}.into(),
        ListReplicas { name: name() }.into(),
        SetReplicas { name: name(), replicas: 1, quorum: 0 }.into(),
        MoveLeader { name: name(), partition, to: None }.into(),
        ChangeMember { node: 1, change: MemberChange::Drain }.into(),
        RenewToken {}.into(),
        DescribePartition { name: name(), partition }.into(),
        pyralog_wire::message::MovePartition { name: name(), partition, to: vec![1] }.into(),
        pyralog_wire::message::ListMoves {
            selection: pyralog_wire::message::MoveSelection::Rebalance,
            after: None,
        }
        .into(),
        pyralog_wire::message::DescribeHealth {}.into(),
        pyralog_wire::message::FindObelisks {}.into(),
        pyralog_wire::message::DescribeRing {}.into(),
    ]
}

/// Sends a request, and returns the error if the Service denied access.
fn access_denial(peer: &mut Peer, request: &Request) -> Option<ErrorReply> {
    let payload = if request.kind().request_has_payload() { batch(&[b"x"]) } else { Vec::new() };
    peer.ask(request.clone(), &payload).err().filter(|error| {
        error.is(ErrorCode::Denied)
            || error.is(ErrorCode::LoginRequired)
            || error.message.starts_with("no log has id")
    })
}

fn passes_http(server: &Server, path: &str, login: Option<&str>) -> bool {
    let mut stream = TcpStream::connect(server.addresses().http.unwrap()).unwrap();
    let login = login.map_or_default(|login| format!("Authorization: Basic {login}\r\n"));
    let rest = "Host: localhost\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}";
    stream.write_all(format!("{path} HTTP/1.1\r\n{login}{rest}").as_bytes()).unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).unwrap();
    !matches!(&status[9..], b"401" | b"403")
}

/// Runs `work` while Bob has these grants.
fn with<T>(ann: &Client, words: &str, work: impl FnOnce() -> T) -> T {
    let given = grants(&words.split_whitespace().collect::<Vec<_>>());
    ann.change_account(ChangeAccount::Grant("bob".into(), given.clone(), Vec::new())).unwrap();
    let outcome = work();
    ann.change_account(ChangeAccount::Revoke("bob".into(), given, Vec::new())).unwrap();
    outcome
}

#[test]
fn the_manual_says_what_each_request_and_each_path_takes() {
    let mut config = memory_config(2);
    config.http = Some(([127, 0, 0, 1], 0).into());
    let server = start(config);
    let ann = enable_accounts(&server, &[]);
    let requests = requests(ann.create_log("a", LogConfig::memory()).unwrap().id, "none");
    // These kinds of request are sent before a login and carry their own credentials, so they are not tried.
    let is_tried = |kind: &&Kind| {
        !kind.is_for_nodes()
            && ![Kind::Hello, Kind::Login, Kind::JoinCluster, Kind::JoinObelisk].contains(kind)
    };
    assert!(requests.iter().map(Request::kind).eq(Kind::ALL.iter().filter(is_tried).copied()));

    let passing = |peer: &mut Peer, login| {
        let native = requests
            .iter()
            .filter(|it| access_denial(peer, it).is_none())
            .map(|it| it.kind().name());
        let http = PATHS.into_iter().filter(|path| passes_http(&server, path, login));
        native.chain(http).collect::<Vec<_>>()
    };
    let mut rows = vec![("no login".to_owned(), passing(&mut Peer::connect(&server), None))];
    let mut bob = logged_in(&server, "bob");
    for words in TRIED {
        let takes = if words.is_empty() {
            "a login".to_owned()
        } else {
            format!("`{}`", words.replace(":*", "").replace(' ', "` and `"))
        };
        rows.push((takes, with(&ann, words, || passing(&mut bob, Some(BOB)))));
    }
    assert_eq!(
        rows[rows.len() - 1].1.len(),
        requests.len() + PATHS.len(),
        "an admin may do everything"
    );

    // If any of several independent grants allows a request, list the request only in the first matching row, and mark
    // it with an asterisk.
    let (mut table, mut told) =
        ("| it takes | native requests | HTTP |\n|---|---|---|\n".to_owned(), BTreeMap::new());
    for (index, (takes, passed)) in rows.iter().enumerate() {
        let new: Vec<_> =
            passed.iter().filter(|it| *told.entry(**it).or_insert(index) == index).collect();
        let cell = |is_http| {
            let of_door = new.iter().filter(|it| it.contains('/') == is_http).map(|it| {
                let is_any = takes.starts_with("`read")
                    && rows[index + 1].0.starts_with("`write")
                    && rows[index + 1].1.contains(it);
                format!("`{}`{}", it.split('?').next().unwrap(), if is_any { "\\*" } else { "" })
            });
            of_door.collect::<Vec<_>>().join(", ")
        };
        if !new.is_empty() {
            writeln!(table, "| {takes} | {} | {} |", cell(false), cell(true)).unwrap();
        }
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/permissions.md");
    let manual = std::fs::read_to_string(path).unwrap();
    let start = manual.find("| it takes |").unwrap();
    let written = &manual[start..=start + manual[start..].find("\n\n").unwrap()];
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        return std::fs::write(path, manual.replace(written, &table)).unwrap();
    }
    assert_eq!(written, table);
}

#[test]
fn no_grants_on_other_names_tell_a_log_that_exists_from_one_that_does_not() {
    let server = start(memory_config(2));
    // These are the broadest possible grants on resources with other names. No other combination of such grants can
    // reveal more about a log.
    let all = ["log", "group", "counter", "transaction", "schema"]
        .map(|scope| format!("admin:{scope}:other*"));
    let ann = enable_accounts(
        &server,
        &all.iter().map(String::as_str).chain(["admin:query"]).collect::<Vec<_>>(),
    );
    let log = ann.create_log("secret", LogConfig::memory()).unwrap().id;
    let mut bob = logged_in(&server, "bob");
    let mut answers = |log: LogId, name| {
        let is_about_it =
            |request: &Request| !matches!(request, Request::Ping(_) | Request::DealIds(_));
        let asked = requests(log, name).into_iter().filter(is_about_it).map(|request| {
            let payload =
                if request.kind().request_has_payload() { batch(&[b"x"]) } else { Vec::new() };
            let answer = format!("{:?}", bob.ask(request, &payload)).replace(":lease.", ":");
            answer.replace(&format!(":{name}"), ":NAME").replace(&format!("id {log}"), "id N")
        });
        asked.collect::<Vec<_>>()
    };
    let there = answers(log, "secret");
    assert_eq!(there, answers(LogId::new(999), "absent"));
    assert!(there.iter().all(|answer| !answer.contains("secret")), "{there:#?}");
    let kept = ann.describe_log("secret").unwrap();
    assert_eq!((kept.config.partitions, kept.partitions[0].end), (1, Offset::ZERO));
}

#[test]
fn each_record_for_the_offsets_log_is_authorized_by_its_group() {
    let server = start(memory_config(1));
    drop(enable_accounts(&server, &["read:group:mine", "manage:group:own", "admin:log:*"]));
    let mut bob = logged_in(&server, "bob");
    let log = bob.create(POSITIONS_LOG, LogConfig::default()).id;
    let key = |group: &str| {
        PositionKey { group: group.into(), subject: Subject::Reader("a".into()) }.encode()
    };
    let mut commit = |records: &[(Vec<u8>, Option<&[u8]>)]| {
        let mut builder = RowsBuilder::new(BuilderConfig::default());
        for (key, value) in records {
            builder.push(&Record { key: Some(key), value: *value, ..Record::default() }).unwrap();
        }
        bob.append(log, 0, &builder.finish(None).unwrap())
    };
    commit(&[(key("mine"), Some(b"x")), (key("own"), None)]).unwrap();
    for other in [
        (key("theirs"), Some(&b"x"[..])),
        (key("mine"), None),
        (b"no position".to_vec(), Some(b"x")),
    ] {
        assert_refused(commit(&[(key("mine"), Some(b"x")), other]), ErrorCode::Denied);
    }
    let look_up =
        |key| FetchKey { log, partition: PartitionId::ZERO, key, level: ReadLevel::Committed };
    bob.ask(look_up(key("mine")), &[]).unwrap();
    assert_refused(bob.ask(look_up(key("theirs")), &[]), ErrorCode::Denied);
    assert_refused(bob.ask(fetch(log, 0, FetchFrom::Earliest), &[]), ErrorCode::Denied);
}
