//! A sample of every message, for golden files and property tests.

use pyralog_formats::durability::Durability;
use pyralog_formats::ids::{LogId, Offset, PartitionId, Timestamp};
use pyralog_wire::config::{LogChanges, LogConfig, LogOptions, LogStorage};
use pyralog_wire::message::*;
use pyralog_wire::server::ServerConfig;
use pyralog_wire::{ErrorCode, ErrorDetail, ErrorReply, Kind, Request, Response};
use quickcheck::{Arbitrary, Gen};

mod accounts;
mod cluster;
mod leases;
mod spaces;

/// 2025-01-01T00:00:00Z.
pub(crate) const TIME: Timestamp = Timestamp::new(1_735_689_600_000_000);
const LOG: LogId = LogId::new(7);
const PARTITION: PartitionId = PartitionId::new(3);
/// A tick half a second after the epoch of Scarab ids.
const TICK: u64 = 500 << 13;

fn orders() -> String {
    "orders".to_owned()
}

fn heartbeat() -> GroupHeartbeat {
    let GroupAssignment { member, epoch, positions, .. } = assignment();
    GroupHeartbeat {
        group: "reports".to_owned(),
        name: orders(),
        log: LOG,
        member,
        epoch,
        intent: MemberIntent::Hold,
        from: FetchFrom::Latest,
        client: "example".to_owned(),
        positions,
    }
}

fn assignment() -> GroupAssignment {
    let positions = vec![GroupPosition { partition: PARTITION, next: Offset::new(1000) }];
    GroupAssignment { member: 0xabcd, epoch: 4, interval_ms: 5000, positions }
}

fn counter_config() -> CounterConfig {
    CounterConfig { mode: CounterMode::Group, ..CounterConfig::default() }
}

fn counter_info(problem: &str) -> CounterInfo {
    CounterInfo {
        name: orders(),
        config: counter_config(),
        shard: 1,
        last: 70_003,
        durable: 131_072,
        generation: 2,
        stride: 1 << 43,
        disk_bytes: 4096,
        problem: problem.to_owned(),
    }
}

/// Returns a sample of every request, with the name of its golden file and the length of its payload.
pub(crate) fn requests() -> Vec<(&'static str, Request, u32)> {
    let name = || "access-log".to_owned();
    let (log, partition) = (LOG, PARTITION);
    let changes = LogChanges {
        durability: Some(Durability::Written),
        segment_bytes: None,
        memory_bytes_max: Some(1 << 24),
        ttl_ms: Some(0),
        key_index: Some(true),
        retention_ms: Some(86_400_000),
        local_retention_bytes: Some(1 << 30),
        compaction: Some(false),
        ..LogChanges::default()
    };
    let options = LogOptions {
        partitions: Some(8),
        storage: Some(LogStorage::Memory),
        integrity: None,
        changeable: LogChanges { ttl_ms: Some(60_000), ..LogChanges::default() },
    };
    let offset = Offset::new(1000);
    let synced = Append { durability: Some(Durability::Synced), ..APPEND };
    vec![
        ("hello", hello(1, 1).into(), 0),
        ("ping", Ping { token: 0x0102_0304_0506_0708 }.into(), 0),
        ("stats", Stats {}.into(), 0),
        ("append", APPEND.into(), 192),
        ("append-synced", synced.into(), 192),
        ("fetch-earliest", fetch(FetchFrom::Earliest, 0).into(), 0),
        ("fetch-latest", fetch(FetchFrom::Latest, 500).into(), 0),
        ("fetch-offset", fetch(FetchFrom::Offset(Offset::new(1000)), 500).into(), 0),
        ("fetch-time", fetch(FetchFrom::Time(TIME), 0).into(), 0),
        ("find-offset", find(ReadLevel::Committed).into(), 0),
        ("truncate-log", TruncateLog { log, partition, before: Offset::new(1000) }.into(), 0),
        ("metadata", Metadata { names: vec![name(), "a".to_owned()] }.into(), 0),
        ("create-log", CreateLog { name: name(), config: memory_config() }.into(), 0),
        ("describe-log", DescribeLog { name: name() }.into(), 0),
        ("list-logs", list("access", "access-a").into(), 0),
        ("alter-log", AlterLog { name: name(), changes }.into(), 0),
        ("delete-log", DeleteLog { name: name() }.into(), 0),
        ("fetch-key", fetch_key(ReadLevel::Committed).into(), 0),
        ("deal-ids", DealIds { count: 10_000 }.into(), 0),
        ("create-counter", CreateCounter { name: orders(), config: counter_config() }.into(), 0),
        ("take-numbers", TakeNumbers { name: orders(), count: 3 }.into(), 0),
        ("describe-counter", DescribeCounter { name: orders() }.into(), 0),
        (
            "list-counters",
            ListCounters { prefix: "or".into(), after: orders(), limit: 9 }.into(),
            0,
        ),
        ("raise-counter", RaiseCounter { name: orders(), value: 70_000 }.into(), 0),
        ("get-checkpoint", GetCheckpoint { log, partition }.into(), 0),
        ("prove-record", ProveRecord { log, partition, offset, tree_size: 900 }.into(), 0),
        ("prove-consistency", ProveConsistency { log, partition, first: 7, second: 900 }.into(), 0),
        ("read-tree", ReadTree { log, partition, from_node: 128, count: 64 }.into(), 0),
        ("scrub", Scrub { log, partition }.into(), 0),
        (
            "erase-records",
            EraseRecords { log, partition, ranges: vec![Offset::ZERO..offset; 2] }.into(),
            0,
        ),
        ("find-erasure", FindErasure { log, partition, until: offset }.into(), 0),
        ("health", Health {}.into(), 0),
        ("create-log-with", CreateLogWith { name: name(), options }.into(), 0),
        ("add-partitions", AddPartitions { name: name(), partitions: 8 }.into(), 0),
        ("measure-logs", MeasureLogs { names: vec![name()] }.into(), 0),
        ("find-replicas", FindReplicas { log, partition }.into(), 0),
        ("find-file", FindFile { log, partition, offset }.into(), 0),
        ("ask-coordinator", AskCoordinator { log, partition }.into(), 40),
        ("group-heartbeat", heartbeat().into(), 0),
    ]
    .into_iter()
    .chain(of_version_2())
    .chain([cluster::requests(), accounts::requests()].concat())
    .chain([spaces::requests(), leases::requests()].concat())
    .collect()
}

/// Returns sample requests that use the field added in protocol version 2.
fn of_version_2() -> [(&'static str, Request, u32); 7] {
    let offset = Offset::new(1000);
    let at = |level| Fetch { level, ..fetch(FetchFrom::Offset(offset), 500) };
    [
        ("append-all", Append { acks: Acks::All, ..APPEND }.into(), 192),
        ("fetch-session", at(ReadLevel::Session { after: offset }).into(), 0),
        ("fetch-linearizable", at(ReadLevel::Linearizable).into(), 0),
        ("fetch-quorum", at(ReadLevel::Quorum).into(), 0),
        ("fetch-bounded", at(ReadLevel::Bounded { staleness_ms: 5000 }).into(), 0),
        ("fetch-key-eventual", fetch_key(ReadLevel::Eventual).into(), 0),
        ("find-offset-eventual", find(ReadLevel::Eventual).into(), 0),
    ]
}

const APPEND: Append =
    Append { log: LOG, partition: PARTITION, durability: None, acks: Acks::Quorum };

fn fetch(from: FetchFrom, wait_ms: u32) -> Fetch {
    let (bytes_min, bytes_max, level) = (1, 1 << 20, ReadLevel::Committed);
    Fetch { log: LOG, partition: PARTITION, from, bytes_min, bytes_max, wait_ms, level }
}

fn find(level: ReadLevel) -> FindOffset {
    FindOffset { log: LOG, partition: PARTITION, at: FetchFrom::Time(TIME), level }
}

fn fetch_key(level: ReadLevel) -> FetchKey {
    FetchKey { log: LOG, partition: PARTITION, key: b"alice".to_vec(), level }
}

/// Returns the checkpoint of a Merkle tree that has stopped advancing.
fn checkpoint_got() -> CheckpointGot {
    CheckpointGot {
        checkpoint: vec![7; 128],
        hashed: Offset::new(2000),
        lag_records: 5,
        fault: "altered".to_owned(),
    }
}

/// Returns a sample of every response, with the name of its golden file and the length of its payload.
pub(crate) fn responses() -> Vec<(&'static str, Response, u32)> {
    let offset = Offset::new;
    let appended = Appended {
        base_offset: offset(1000),
        next_offset: offset(2000),
        append_time: TIME,
        duplicate: false,
    };
    let fetched = Fetched {
        first_offset: offset(1000),
        next_offset: offset(2000),
        low: offset(0),
        high: offset(2000),
    };
    let found = OffsetFound { offset: offset(1000), low: offset(0), high: offset(2000) };
    let page = LogPage { logs: vec![description(Vec::new())], more: true };
    let key_fetched =
        KeyFetched { found: true, offset: offset(1500), low: offset(0), high: offset(2000) };
    let counters = CounterPage { counters: vec![counter_info("")], more: true };
    let pong = Pong { token: 0x0102_0304_0506_0708, server_time: TIME };
    vec![
        ("welcome", Response::Hello(welcome()), 0),
        ("pong", Response::Ping(pong), 0),
        ("node-stats", Response::Stats(node_stats()), 0),
        ("appended", Response::Append(appended), 0),
        ("appended-duplicate", Response::Append(Appended { duplicate: true, ..appended }), 0),
        ("fetched", Response::Fetch(fetched), 4096),
        ("offset-found", Response::FindOffset(found), 0),
        ("routes", Response::Metadata(routes()), 0),
        ("log-created", Response::CreateLog(description(vec![partition()])), 0),
        ("log-described", Response::DescribeLog(description(vec![partition(); 2])), 0),
        ("log-page", Response::ListLogs(page), 0),
        ("log-altered", Response::AlterLog(description(Vec::new())), 0),
        ("deleted", Response::DeleteLog(Deleted { id: LOG }), 0),
        ("truncated", Response::TruncateLog(Truncated { low: offset(1000) }), 0),
        ("key-fetched", Response::FetchKey(key_fetched), 4096),
        (
            "ids-dealt",
            Response::DealIds(IdsDealt { slot: 1023, first_tick: TICK, count: 10_000 }),
            0,
        ),
        ("counter-created", Response::CreateCounter(counter_info("")), 0),
        ("numbers-taken", Response::TakeNumbers(NumbersTaken { first: 70_001, count: 3 }), 0),
        ("counter-described", Response::DescribeCounter(counter_info("its file is shorter")), 0),
        ("counter-page", Response::ListCounters(counters), 0),
        ("counter-raised", Response::RaiseCounter(counter_info("")), 0),
        ("checkpoint-got", Response::GetCheckpoint(checkpoint_got()), 0),
        ("record-proven", Response::ProveRecord(Proven { proof: vec![1; 41] }), 0),
        ("consistency-proven", Response::ProveConsistency(Proven { proof: vec![0] }), 0),
        ("tree-read", Response::ReadTree(TreeRead { tree_size: 900 }), 2560),
        ("scrubbed", Response::Scrub(scrubbed()), 0),
        ("records-erased", Response::EraseRecords(RecordsErased { end: Offset::new(901) }), 0),
        (
            "erasure-found",
            Response::FindErasure(ErasureFound { end: Offset::new(901), is_complete: true }),
            0,
        ),
        ("node-health", Response::Health(node_health()), 0),
        ("log-created-with", Response::CreateLogWith(description(Vec::new())), 0),
        ("partitions-added", Response::AddPartitions(description(Vec::new())), 0),
        ("logs-measured", Response::MeasureLogs(measured()), 0),
        ("replicas-found", Response::FindReplicas(ReplicasFound { shards: vec![1, 257, 513] }), 0),
        ("file-found", Response::FindFile(file_found()), 0),
        ("coordinator-answered", Response::AskCoordinator(CoordinatorAnswered {}), 40),
        ("group-assignment", Response::GroupHeartbeat(assignment()), 0),
    ]
    .into_iter()
    .chain(cluster::responses())
    .chain(accounts::responses())
    .chain(spaces::responses())
    .chain(leases::responses())
    .collect()
}

fn file_found() -> FileFound {
    FileFound {
        path: "/data/logs/7/3/00000000000000000000.seg".to_owned(),
        name: 0x1122_3344_5566_7788,
        position: 4096,
        offset: Offset::ZERO,
        end: Offset::new(900),
    }
}

/// Returns an error with the message that its golden frame contains, so that rewording a message changes no frame.
fn error(code: ErrorCode) -> ErrorReply {
    let message = match code {
        ErrorCode::TimedOut => {
            "nothing complete arrived in time: connect again, and ping when idle"
        }
        ErrorCode::UnsupportedVersion => {
            "no common protocol version: use a client of the server's age"
        }
        ErrorCode::UnknownKind => {
            "the server does not know this kind of request: it may be older than the client"
        }
        ErrorCode::OffsetOutOfRange => "the offset lies outside what the partition has",
        ErrorCode::DataDamaged => {
            "the records asked for are damaged on disk: fetch after them, or restore a copy"
        }
        ErrorCode::Busy => "the server is at its limit: wait and retry",
        ErrorCode::SequenceGap => {
            "an earlier batch of the session is missing: resend from the expected sequence"
        }
        ErrorCode::WrongEpoch => "another epoch counts on the replica",
        ErrorCode::OutOfTurn => "the batches do not begin where the log of the replica ends",
        ErrorCode::LacksFinalRecords => {
            "the leader lacks records that are final on the replica: choose another leader"
        }
        _ => return code.into(),
    };
    ErrorReply::new(code, message)
}

/// Returns a sample error for each detail, with the name of its golden file and the kind of its request.
pub(crate) fn errors() -> Vec<(&'static str, u16, ErrorReply)> {
    let range = ErrorDetail::OffsetOutOfRange { low: Offset::new(10), high: Offset::new(20) };
    let damaged = ErrorDetail::DataDamaged { first: Offset::new(10), next: Offset::new(20) };
    let (append, fetch) = (Kind::Append.number(), Kind::Fetch.number());
    let with = |code: ErrorCode, detail| error(code).with_detail(detail);
    let versions = ErrorDetail::UnsupportedVersion { min: 1, max: 1 };
    vec![
        ("error-connection", 0, error(ErrorCode::TimedOut)),
        ("error-version", Kind::Hello.number(), with(ErrorCode::UnsupportedVersion, versions)),
        ("error-unknown-kind", 999, error(ErrorCode::UnknownKind)),
        ("error-offset", fetch, with(ErrorCode::OffsetOutOfRange, range)),
        ("error-damaged", fetch, with(ErrorCode::DataDamaged, damaged)),
        ("error-busy", append, with(ErrorCode::Busy, ErrorDetail::RetryAfter { ms: 50 })),
        ("error-not-owner", append, with(ErrorCode::NotOwner, ErrorDetail::NotOwner { shard: 3 })),
        (
            "error-gap",
            append,
            with(ErrorCode::SequenceGap, ErrorDetail::SequenceGap { expected: 8 }),
        ),
    ]
    .into_iter()
    .chain(cluster::errors())
    .collect()
}

pub(crate) fn hello(protocol_min: u16, protocol_max: u16) -> Hello {
    Hello {
        protocol_min,
        protocol_max,
        limits_fingerprint: 0,
        client: "pyralog-rust".to_owned(),
        client_version: "0.1.0".to_owned(),
    }
}

/// Returns a Welcome as the caller builds it. The connection fills in the protocol version, the limits and the
/// fingerprint.
pub(crate) fn welcome() -> Welcome {
    Welcome {
        protocol: 1,
        shard: 1,
        limits_fingerprint: 0,
        node: 0x1111_2222_3333_4444,
        cluster: 0x5555_6666_7777_8888,
        server_time: TIME,
        limits: ServerConfig::default().limits,
        server_version: "0.1.0".to_owned(),
        shards: vec![address(0, 7401), address(1, 7402)],
    }
}

pub(crate) fn list(prefix: &str, after: &str) -> ListLogs {
    ListLogs { prefix: prefix.to_owned(), after: after.to_owned(), limit: 100 }
}

fn address(shard: u16, port: u16) -> ShardAddress {
    ShardAddress { shard, port, host: String::new() }
}

fn memory_config() -> LogConfig {
    LogConfig { partitions: 4, ttl_ms: 60_000, ..LogConfig::memory() }
}

fn routes() -> Routes {
    let name = "access-log".to_owned();
    let config = LogConfig { partitions: 4, ..LogConfig::default() };
    Routes {
        version: 42,
        shards: vec![address(0, 7401), address(1, 7402)],
        logs: vec![LogRoute { id: LOG, name, config, shards: vec![0, 1, 0, 1] }],
        unknown: vec!["a".to_owned()],
    }
}

fn description(partitions: Vec<PartitionInfo>) -> LogDescription {
    let name = "access-log".to_owned();
    LogDescription { id: LOG, created: TIME, name, config: LogConfig::default(), partitions }
}

fn scrubbed() -> Scrubbed {
    let (segment, first, next) = (Offset::new(900), Offset::new(1000), Offset::new(1010));
    let damaged = vec![DamagedRange { segment, first, next }];
    Scrubbed { segments: 2, bytes: 1 << 20, damaged_ranges: 1, damaged }
}

fn partition() -> PartitionInfo {
    PartitionInfo {
        partition: PARTITION,
        shard: 1,
        failed: false,
        segments: 2,
        low: Offset::new(0),
        high: Offset::new(2000),
        end: Offset::new(2500),
        bytes: 1 << 20,
        damaged_ranges: 3,
        compaction: CompactionInfo {
            ran: TIME,
            clean: Offset::new(1500),
            bytes: 3 << 20,
            dirty_bytes: 1 << 20,
            removed_records: 600,
            removed_tombstones: 7,
        },
        store: StoreInfo {
            segments: 3,
            bytes: 5 << 20,
            remote_only_segments: 2,
            remote_only_bytes: 4 << 20,
            waiting_segments: 1,
            waiting_bytes: 1 << 19,
        },
        tree: Some(TreeInfo {
            batches: 40,
            lag_records: 9,
            checkpoint_end: Offset::new(1900),
            checkpoint_time: TIME,
            is_failed: false,
        }),
    }
}

fn node_stats() -> NodeStats {
    let shard = ShardStats { shard: 1, partitions: 2, appends: 3, ..ShardStats::default() };
    NodeStats {
        node: 0x1111_2222_3333_4444,
        server_time: TIME,
        uptime_ms: 1000,
        logs: 1,
        server_version: "0.1.0".to_owned(),
        shards: vec![ShardStats::default(), shard],
    }
}

fn node_health() -> NodeHealth {
    let gauges = vec![Gauge { name: "write_budget_bytes".to_owned(), value: 1 << 30 }];
    NodeHealth { problems: vec!["the disk is full".to_owned()], gauges }
}

fn measured() -> LogsMeasured {
    let usage = PartitionUsage {
        log: LOG,
        partition: PARTITION,
        records: 297,
        is_exact: true,
        bytes: 1 << 16,
        records_per_second: 100,
        bytes_per_second: 20_000,
    };
    LogsMeasured { names: 1, partitions: vec![usage] }
}

/// A random sample from [`requests`]. The corruption and forgery tests put other values into its fields.
#[derive(Clone, Debug)]
pub(crate) struct AnyRequest(pub(crate) Request);

/// A random sample from [`responses`].
#[derive(Clone, Debug)]
pub(crate) struct AnyResponse(pub(crate) Response);

impl Arbitrary for AnyRequest {
    fn arbitrary(g: &mut Gen) -> Self {
        Self(g.choose(&requests()).unwrap().1.clone())
    }
}

impl Arbitrary for AnyResponse {
    fn arbitrary(g: &mut Gen) -> Self {
        Self(g.choose(&responses()).unwrap().1.clone())
    }
}
