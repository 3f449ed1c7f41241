//! Samples of the messages about accounts and encrypted logs.

use pyralog_formats::ids::Offset;
use pyralog_wire::message::*;
use pyralog_wire::rights::Rights;
use pyralog_wire::scram::Verifier;
use pyralog_wire::{LogOptions, Request, Response};

use super::{LOG, PARTITION, TIME, description, orders};

const END: PartitionOffset =
    PartitionOffset { log: LOG, partition: PARTITION, offset: Offset::new(9) };

fn bob() -> Account {
    Account {
        grants: vec!["write:log:orders*".parse().unwrap(), "read:server".parse().unwrap()],
        roles: vec!["staff".to_owned()],
        quota: Quota {
            bytes_per_second: 1,
            requests_per_second: 2,
            connections: 3,
            stored_bytes: 4,
        },
        expires: Some(TIME),
        ..Account::new("bob", AccountKind::User)
    }
}

pub(super) fn requests() -> Vec<(&'static str, Request, u32)> {
    let verifier =
        Verifier { salt: [1; 16], iterations: 4096, sha256: [[2; 32]; 2], sha512: [[3; 64]; 2] };
    let (name, master) = (orders, || "main".to_owned());
    let Account { grants, roles, .. } = bob();
    let fetch =
        FetchEncrypted { log: LOG, partition: PARTITION, from: Offset::new(9), bytes_max: 1 << 20 };
    let batch = FetchBatch { log: LOG, partition: PARTITION, offset: Offset::new(9) };
    let create =
        CreateEncryptedLog { name: name(), options: LogOptions::default(), master: master() };
    vec![
        ("fetch-batch", batch.into(), 0),
        (
            "append-if",
            AppendIf {
                log: LOG,
                partition: PARTITION,
                expected_end: Offset::new(9),
                waits_for_all: true,
            }
            .into(),
            192,
        ),
        ("count-members", CountMembers { group: "g".to_owned() }.into(), 0),
        (
            "transact",
            Transact {
                id: "mover".to_owned(),
                step: TransactionStep::Add,
                producer: 7,
                epoch: 2,
                timeout_ms: 9,
                partitions: vec![LogPartition { log: LOG, partition: PARTITION }],
                group: "g".to_owned(),
                offsets: vec![END],
            }
            .into(),
            0,
        ),
        (
            "append-in-transaction",
            AppendInTransaction {
                id: "mover".to_owned(),
                producer: 7,
                log: LOG,
                partition: PARTITION,
            }
            .into(),
            192,
        ),
        ("snapshot-offsets", SnapshotOffsets { names: vec!["orders".to_owned()] }.into(), 0),
        ("find-stable-offset", FindStableOffset { log: LOG, partition: PARTITION }.into(), 0),
        ("login", Login::plain("bob", "pencil").into(), 0),
        ("who-am-i", WhoAmI {}.into(), 0),
        ("list-accounts", ListAccounts { after: "ann".to_owned() }.into(), 0),
        ("add-account", ChangeAccount::Add(bob(), Some(Box::new(verifier))).into(), 0),
        ("grant", ChangeAccount::Grant("bob".to_owned(), grants, roles).into(), 0),
        ("fetch-encrypted", fetch.into(), 0),
        ("create-encrypted-log", create.into(), 0),
        ("rewrap-key", RewrapKey { name: name(), master: master() }.into(), 0),
        ("configure-log", configure().into(), 0),
        ("describe-properties", DescribeProperties { name: name() }.into(), 0),
        ("describe-key", DescribeKey { name: name() }.into(), 0),
        (
            "export-catalog",
            ExportCatalog { section: CatalogSection::Accounts, after: name() }.into(),
            0,
        ),
    ]
}

pub(super) fn responses() -> Vec<(&'static str, Response, u32)> {
    let Account { name: account, grants, roles, .. } = bob();
    let [first_offset, next_offset, low, high] = [9, 10, 0, 11].map(Offset::new);
    let key = Some(WrappedKey { master: "main".to_owned(), bytes: vec![5; 64] });
    vec![
        ("login-step", Response::Login(LoginStep { message: b"v=".to_vec(), is_done: true }), 0),
        ("rights", Response::WhoAmI(Rights { account, roles, grants }), 0),
        ("accounts", Response::ListAccounts(AccountPage { accounts: vec![bob()], more: false }), 0),
        ("account-changed", Response::ChangeAccount(AccountChanged {}), 0),
        (
            "fetched-encrypted",
            Response::FetchEncrypted(Fetched { first_offset, next_offset, low, high }),
            192,
        ),
        (
            "batch-fetched",
            Response::FetchBatch(Fetched { first_offset, next_offset, low, high }),
            192,
        ),
        (
            "appended-if",
            Response::AppendIf(Appended {
                base_offset: first_offset,
                next_offset,
                append_time: TIME,
                duplicate: false,
            }),
            0,
        ),
        ("member-count", Response::CountMembers(MemberCount { members: 3 }), 0),
        (
            "transaction-epoch",
            Response::Transact(TransactionEpoch {
                producer: 7,
                epoch: 2,
                session: 8,
                session_epoch: 2,
            }),
            0,
        ),
        (
            "appended-in-transaction",
            Response::AppendInTransaction(Appended {
                base_offset: first_offset,
                next_offset,
                append_time: TIME,
                duplicate: false,
            }),
            0,
        ),
        (
            "offset-snapshot",
            Response::SnapshotOffsets(OffsetSnapshot { logs: vec![LOG], ends: vec![END] }),
            0,
        ),
        ("stable-offset", Response::FindStableOffset(StableOffset { high, hides_commit: true }), 0),
        ("encrypted-log-created", Response::CreateEncryptedLog(description(Vec::new())), 0),
        ("key-rewrapped", Response::RewrapKey(description(Vec::new())), 0),
        ("log-configured", Response::ConfigureLog(super::description(Vec::new())), 0),
        ("log-properties", Response::DescribeProperties(properties()), 0),
        ("key-description", Response::DescribeKey(KeyDescription { log: LOG, key }), 0),
        ("catalog-export", Response::ExportCatalog(export()), 0),
    ]
}

fn export() -> CatalogExport {
    let log = ExportedLog {
        description: description(Vec::new()),
        space: None,
        replicas: 3,
        quorum: 2,
        unavailable: vec![1],
    };
    let counter = ExportedCounter { name: orders(), config: CounterConfig::default(), value: 9 };
    CatalogExport {
        is_isolated: true,
        logs: vec![log],
        accounts: vec![ChangeAccount::Add(bob(), None)],
        counters: vec![counter],
        next: orders(),
    }
}

fn properties() -> LogProperties {
    let property = LogProperty { name: "flush.messages".to_owned(), value: "1".to_owned() };
    LogProperties {
        log: LOG,
        config: pyralog_wire::LogConfig::default(),
        properties: vec![property],
    }
}

fn configure() -> ConfigureLog {
    let (options, properties) = (pyralog_wire::LogOptions::default(), properties().properties);
    let previous = Some(Vec::new());
    ConfigureLog { name: super::orders(), options, properties, previous, master: None }
}
