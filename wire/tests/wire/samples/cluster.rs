//! Samples of the messages about the cluster.

use pyralog_formats::ids::Epoch;

use super::*;

const NODE: u64 = 0x1111_2222_3333_4444;
const LIFE: u64 = 0x0102_0304_0506_0708;
const EPOCH: Epoch = Epoch::new(5);

fn offset(raw: u64) -> Offset {
    Offset::new(raw)
}

fn epochs() -> Vec<EpochBegan> {
    let began = |epoch, start| EpochBegan { epoch: Epoch::new(epoch), start: offset(start) };
    vec![began(3, 0), began(5, 1000)]
}

fn health() -> ClusterHealth {
    let member = MemberCondition {
        node: NODE,
        is_unreachable: false,
        relay: Some(3),
        problem: "disk full".to_owned(),
        is_standby: true,
        disk_clock: 86_400,
        version: "0.3.0".to_owned(),
    };
    ClusterHealth { life: LIFE, disk_latency_ms: 12, accounts_version: 7, members: vec![member] }
}

fn ring() -> RingDescription {
    let member = RingMember {
        node: NODE,
        replicas: 12,
        id_lease_unix_ms: Some(1_800_000_000_000),
        gossip: GossipState::Suspect,
        load: vec![Gauge { name: "connections".to_owned(), value: 5 }],
    };
    let members = vec![member];
    RingDescription { members, logs: 3, partitions: 9, chain_logs: 1, has_lease_log: true }
}

fn node() -> ClusterNode {
    ClusterNode {
        node: NODE,
        name: "log-a".to_owned(),
        rack: "east".to_owned(),
        address: "log-a.example:7500".to_owned(),
        shards: vec![ShardAddress { shard: 0, port: 7401, host: "log-a.example".to_owned() }],
        key: [7; 32],
        level: 1,
    }
}

pub(super) fn requests() -> Vec<(&'static str, Request, u32)> {
    let (log, partition, epoch, name) = (LOG, PARTITION, EPOCH, orders);
    let committed = offset(1500);
    let partitions = vec![PartitionEpoch { log, partition, epoch }];
    let (low, end, stored) = (offset(10), offset(2000), offset(900));
    let replicate = Replicate { log, partition, epoch, committed, level: Durability::Synced };
    let forward = ForwardRecords { replicate, to: NODE, from: committed, until: end };
    let read = ReadReplica {
        log,
        partition,
        part: ReplicaPart::Batches,
        from: low,
        until: end,
        bytes_max: 1 << 20,
    };
    vec![
        ("consensus", Consensus { group: 2 }.into(), 64),
        ("seal-partitions", SealPartitions { partitions }.into(), 0),
        (
            "follow-leader",
            FollowLeader { log, partition, epoch, epochs: epochs(), low, end, stored }.into(),
            0,
        ),
        ("replicate", replicate.into(), 192),
        ("commit-records", CommitRecords { log, partition, epoch, committed, low }.into(), 0),
        ("raft-batch", RaftBatch { core: 3 }.into(), 64),
        ("hand-over-key", HandOverKey {}.into(), 0),
        (
            "keep-checkpoint",
            KeepCheckpoint { log, partition, epoch, checkpoint: vec![7; 128] }.into(),
            0,
        ),
        ("copy-tree", CopyTree { log, partition, from_node: 16_384, count: 100 }.into(), 0),
        ("read-replica", read.into(), 0),
        ("describe-endpoints", DescribeEndpoints { from: NODE, disk_clock: 86_400 }.into(), 0),
        ("relay", Relay { to: Some(NODE) }.into(), 0),
        ("describe-health", DescribeHealth {}.into(), 0),
        ("describe-cluster", DescribeCluster {}.into(), 0),
        ("list-replicas", ListReplicas { name: name() }.into(), 0),
        ("set-replicas", SetReplicas { name: name(), replicas: 3, quorum: 2 }.into(), 0),
        ("move-leader", MoveLeader { name: name(), partition, to: Some(NODE) }.into(), 0),
        ("join-cluster", JoinCluster::with_token("secret", node()).into(), 0),
        ("join-obelisk", JoinObelisk::with_token("secret", node()).into(), 0),
        ("find-obelisks", FindObelisks {}.into(), 0),
        ("describe-ring", DescribeRing {}.into(), 0),
        ("gossip", Gossip { packet: vec![7; 12] }.into(), 0),
        ("change-member", ChangeMember { node: NODE, change: MemberChange::Remove }.into(), 0),
        ("move-partition", MovePartition { name: name(), partition, to: vec![NODE, 2] }.into(), 0),
        (
            "list-moves",
            ListMoves {
                selection: MoveSelection::Retire { node: NODE },
                after: Some(LogPartition { log, partition }),
            }
            .into(),
            0,
        ),
        ("count-replicas", CountReplicas { except: vec![log] }.into(), 0),
        ("forward-records", forward.into(), 0),
        ("probe-replica", ProbeReplica { log, partition, epoch: EPOCH }.into(), 0),
        ("renew-token", RenewToken {}.into(), 0),
        ("describe-partition", DescribePartition { name: name(), partition }.into(), 0),
    ]
}

pub(super) fn responses() -> Vec<(&'static str, Response, u32)> {
    let position = ReplicaPosition { end: offset(2000), reached: offset(1900) };
    let sealed =
        SealedReplica { epochs: epochs(), low: offset(10), end: offset(2000), has_all: true };
    let refused = ErrorReply::from(ErrorCode::UnknownPartition);
    let partitions = vec![Ok(sealed), Err((&refused).into())];
    let joined = ClusterJoined {
        cluster: 9,
        slot: 1,
        members: vec![node()],
        ids_after_unix_ms: 1_800_000_000_000,
        proof: [0; 32],
    };
    let joined = joined.with_token("secret");
    let moving = PartitionMove {
        log: LogId::new(7),
        name: "access".into(),
        partition: PartitionId::new(3),
        from: vec![1, 2],
        to: vec![NODE, 2],
        records_left: Some(100),
    };
    let endpoints = NodeEndpoints { kafka: node().shards, redis: Vec::new() };
    vec![
        ("consensus-answered", Response::Consensus(ConsensusAnswered {}), 32),
        ("partitions-sealed", Response::SealPartitions(PartitionsSealed { partitions }), 0),
        ("leader-followed", Response::FollowLeader(position), 0),
        ("replicated", Response::Replicate(position), 0),
        ("records-forwarded", Response::ForwardRecords(position), 0),
        ("records-committed", Response::CommitRecords(RecordsCommitted {}), 0),
        ("raft-batch-received", Response::RaftBatch(ConsensusAnswered {}), 0),
        ("key-handed-over", Response::HandOverKey(KeyHandedOver { file: vec![5; 80] }), 0),
        (
            "checkpoint-kept",
            Response::KeepCheckpoint(CheckpointKept { checkpoint: vec![7; 128] }),
            0,
        ),
        ("tree-copied", Response::CopyTree(TreeCopied { checkpoint: vec![7; 128] }), 80),
        ("replica-read", Response::ReadReplica(ReplicaRead { next: offset(1500) }), 192),
        ("endpoints-described", Response::DescribeEndpoints(endpoints), 0),
        ("relaying", Response::Relay(Relaying { shards: 4 }), 0),
        ("health-described", Response::DescribeHealth(health()), 0),
        ("cluster-described", Response::DescribeCluster(description()), 0),
        ("replicas-listed", Response::ListReplicas(replicas()), 0),
        ("replicas-set", Response::SetReplicas(replicas()), 0),
        ("leader-moved", Response::MoveLeader(replicas()), 0),
        ("ring-described", Response::DescribeRing(ring()), 0),
        ("gossip-received", Response::Gossip(GossipReceived {}), 0),
        ("obelisk-joined", Response::JoinObelisk(joined.clone()), 0),
        ("obelisks-found", Response::FindObelisks(ObelisksFound { shards: node().shards }), 0),
        ("cluster-joined", Response::JoinCluster(joined), 0),
        ("member-changed", Response::ChangeMember(description()), 0),
        ("move-started", Response::MovePartition(MoveStarted {}), 0),
        ("move-page", Response::ListMoves(MovePage { moves: vec![moving] }), 0),
        ("replicas-counted", Response::CountReplicas(ReplicasCounted { replicas: 3 }), 0),
        ("replica-probed", Response::ProbeReplica(ReplicaProbed { end: offset(1500) }), 0),
        ("token-renewed", Response::RenewToken(TokenRenewed {}), 0),
        ("partition-described", Response::DescribePartition(partition()), 0),
    ]
}

pub(super) fn errors() -> Vec<(&'static str, u16, ErrorReply)> {
    let with = |code: ErrorCode, detail| super::error(code).with_detail(detail);
    let (agreed, committed) = (offset(10), offset(20));
    let (follow, replicate) = (Kind::FollowLeader.number(), Kind::Replicate.number());
    let epoch = ErrorDetail::WrongEpoch { current: EPOCH };
    let turn = ErrorDetail::OutOfTurn { expected: committed };
    let lacks = ErrorDetail::LacksFinalRecords { agreed, committed };
    vec![
        ("error-epoch", replicate, with(ErrorCode::WrongEpoch, epoch)),
        ("error-turn", replicate, with(ErrorCode::OutOfTurn, turn)),
        ("error-lacks-final", follow, with(ErrorCode::LacksFinalRecords, lacks)),
    ]
}

fn description() -> ClusterDescription {
    let member = ClusterMember {
        slot: 1,
        node: node(),
        state: MemberState::Active,
        health: MemberHealth::Alive,
        is_voter: true,
    };
    let group = ClusterGroup { group: 2, leader: Some(NODE), nodes: vec![NODE], partitions: 40 };
    ClusterDescription { cluster: 9, node: NODE, members: vec![member], groups: vec![group] }
}

fn replicas() -> LogReplicas {
    let partition = PartitionReplicas {
        partition: PARTITION,
        group: 2,
        epoch: EPOCH,
        leader: Some(NODE),
        quorum: 2,
        replicas: vec![ReplicaStatus { node: NODE, end: offset(2000), reached: offset(1900) }],
    };
    LogReplicas { log: LOG, partitions: vec![partition] }
}

fn partition() -> PartitionDescription {
    let replica = ReplicaDescription {
        node: NODE,
        epochs: epochs(),
        low: offset(10),
        committed: offset(1500),
        synced: offset(1900),
        end: offset(2000),
        damaged_ranges: 1,
        problem: "no space".to_owned(),
    };
    PartitionDescription {
        log: LOG,
        group: 2,
        epoch: EPOCH,
        leader: Some(NODE),
        quorum: 2,
        nodes: vec![NODE, NODE + 1],
        replicas: vec![replica],
    }
}
