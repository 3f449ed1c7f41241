//! `pyralog partition`: shows the leaders and replica lag of a log's partitions, transfers leadership and moves replicas.

use pyralog_client::blocking::Client;
use pyralog_client::{
    ClusterDescription, EpochBegan, LogReplicas, Offset, PartitionDescription, PartitionReplicas,
    ReplicaDescription,
};
use pyralog_formats::quantity::counted;
use pyralog_shard::data_dir::offline::recover::RecoveryMode;
use pyralog_text::exit::Failure;
use serde_json::{Value, json};

use crate::args::{PartitionCommand, PartitionListArgs, PartitionTransferArgs};
use crate::cluster_command::{find, name_of};
use crate::connect::{connect, explain};
use crate::moves::Mover;
use crate::output::{Output, TextStyle};
use crate::session::Session;
use crate::{cluster_command, cluster_recover};

/// Runs one of the `partition` commands.
///
/// # Errors
/// Fails if the server rejects the request or is unreachable.
pub(crate) fn run(session: &Session, command: &PartitionCommand) -> Result<(), Failure> {
    match command {
        PartitionCommand::List(args) => list(session, args),
        PartitionCommand::Describe(args) => {
            let client = connect(session, &args.client)?.client;
            let described = client.describe_partition(&args.log, args.partition);
            let partition = described.map_err(|error| explain(&error))?;
            describe(session.output, &client, &args.log, args.partition, &partition)
        }
        PartitionCommand::Transfer(args) => transfer(session, args),
        PartitionCommand::Move(args) => Mover::connect(session, &args.client)?.move_partition(args),
        PartitionCommand::Recover(args) => {
            let mode = if args.force { RecoveryMode::Force } else { RecoveryMode::DryRun };
            let data = cluster_command::data_dir(session, args.data_dir.as_ref())?;
            cluster_recover::replicas(session.output, &data, mode)
        }
    }
}

fn list(session: &Session, args: &PartitionListArgs) -> Result<(), Failure> {
    let client = connect(session, &args.client)?.client;
    let replicas = client.list_replicas(&args.log).map_err(|error| explain(&error))?;
    print(session.output, &client, &replicas)
}

fn transfer(session: &Session, args: &PartitionTransferArgs) -> Result<(), Failure> {
    let mover = Mover::connect(session, &args.client)?;
    let to = args.to.as_deref().map(|node| find(&mover.cluster, node)).transpose()?;
    if let Some(node) = to {
        mover.ensure_replica(&args.log, args.partition, node)?;
    }
    let replicas = mover.client.move_leader(&args.log, args.partition, to);
    print(session.output, &mover.client, &replicas.map_err(|error| explain(&error))?)
}

fn print(output: Output, client: &Client, replicas: &LogReplicas) -> Result<(), Failure> {
    let cluster = client.describe_cluster().map_err(|error| explain(&error))?;
    if output.json() {
        let partitions: Vec<Value> = replicas.partitions.iter().map(partition_json).collect();
        return output.document(&json!({ "log": replicas.log.get(), "partitions": partitions }));
    }
    let rows: Vec<_> = replicas.partitions.iter().map(|it| row(&cluster, it)).collect();
    output.table(&["PARTITION", "EPOCH", "LEADER", "MUST HAVE IT", "REPLICAS"], &rows)
}

fn row(cluster: &ClusterDescription, partition: &PartitionReplicas) -> Vec<String> {
    let end = partition.replicas.iter().map(|replica| replica.end).max().unwrap_or_default();
    let replica = |replica: &pyralog_client::ReplicaStatus| {
        let name = name_of(cluster, replica.node);
        match end.since(replica.end) {
            0 => name,
            behind => format!("{name} ({behind} behind)"),
        }
    };
    vec![
        partition.partition.to_string(),
        partition.epoch.to_string(),
        partition.leader.map_or_else(|| "none".to_owned(), |node| name_of(cluster, node)),
        format!("{} of {}", partition.quorum, partition.replicas.len()),
        partition.replicas.iter().map(replica).collect::<Vec<_>>().join(", "),
    ]
}

fn partition_json(partition: &PartitionReplicas) -> Value {
    let replicas = partition.replicas.iter().map(|replica| {
        json!({ "node": replica.node, "end": replica.end.get(), "reached": replica.reached.get() })
    });
    json!({
        "partition": partition.partition.get(),
        "group": partition.group,
        "epoch": partition.epoch.get(),
        "leader": partition.leader,
        "quorum": partition.quorum,
        "replicas": replicas.collect::<Vec<_>>(),
    })
}

/// The columns that `describe` shows for each replica.
const COLUMNS: [&str; 8] = ["NODE", "ROLE", "FIRST", "FINAL", "SYNCED", "NEXT", "BEHIND", "STATE"];

/// The state of a partition's replica on one node.
struct Replica<'a> {
    node: u64,
    role: &'static str,
    /// The state that the node reported, or `None` if it did not respond.
    known: Option<&'a ReplicaDescription>,
    /// Number of records by which this replica trails the longest replica.
    lag: u64,
}

fn replicas(partition: &PartitionDescription) -> Vec<Replica<'_>> {
    let end = partition.replicas.iter().map(|replica| replica.end).max().unwrap_or_default();
    let replica = |node: &u64| {
        let known = partition.replicas.iter().find(|replica| replica.node == *node);
        let role = match known {
            None => "no answer",
            Some(_) if partition.leader == Some(*node) => "leader",
            Some(_) => "follower",
        };
        let lag = end.since(known.map_or(Offset::ZERO, |replica| replica.end));
        Replica { node: *node, role, known, lag }
    };
    partition.nodes.iter().map(replica).collect()
}

fn describe(
    output: Output,
    client: &Client,
    log: &str,
    number: u32,
    partition: &PartitionDescription,
) -> Result<(), Failure> {
    let replicas = replicas(partition);
    if output.json() {
        return output.document(&json!({
            "log": partition.log.get(),
            "partition": number,
            "group": partition.group,
            "epoch": partition.epoch.get(),
            "leader": partition.leader,
            "quorum": partition.quorum,
            "replicas": replicas.iter().map(replica_json).collect::<Vec<_>>(),
        }));
    }
    let cluster = client.describe_cluster().map_err(|error| explain(&error))?;
    let leader = partition.leader.map_or_else(
        || "no node leads it".to_owned(),
        |node| format!("{} leads it", name_of(&cluster, node)),
    );
    let title = output.paint(TextStyle::Strong, &format!("{log} partition {number}"));
    let (epoch, quorum, count) = (partition.epoch, partition.quorum, partition.nodes.len());
    output.line(&format!(
        "{title}  {leader} in epoch {epoch}; {quorum} of {count} must have a record\n"
    ))?;
    let rows: Vec<_> = replicas.iter().map(|replica| replica_row(&cluster, replica)).collect();
    output.table(&COLUMNS, &rows)?;
    // The epoch history of each replica is a prefix of the longest history.
    let longest = partition.replicas.iter().max_by_key(|replica| replica.epochs.len());
    let epochs = longest.map_or_default(|replica| &replica.epochs[..]);
    if epochs.is_empty() {
        return Ok(());
    }
    let row = |began: &EpochBegan| vec![began.epoch.to_string(), began.start.to_string()];
    output.line("")?;
    output.table(&["EPOCH", "BEGAN AT"], &epochs.iter().map(row).collect::<Vec<_>>())
}

fn replica_row(cluster: &ClusterDescription, replica: &Replica<'_>) -> Vec<String> {
    let mut row = vec![name_of(cluster, replica.node), replica.role.to_owned()];
    let Some(known) = replica.known else {
        row.resize(COLUMNS.len(), "-".to_owned());
        return row;
    };
    let offsets = [known.low, known.committed, known.synced, known.end];
    row.extend(offsets.map(|offset| offset.to_string()));
    row.push(replica.lag.to_string());
    row.push(match known.damaged_ranges {
        _ if !known.problem.is_empty() => known.problem.clone(),
        0 => "ok".to_owned(),
        ranges => counted(ranges.into(), "damaged range"),
    });
    row
}

fn replica_json(replica: &Replica<'_>) -> Value {
    let Some(known) = replica.known else {
        return json!({ "node": replica.node, "role": replica.role });
    };
    let epoch = |it: &EpochBegan| json!({ "epoch": it.epoch.get(), "start": it.start.get() });
    json!({
        "node": replica.node,
        "role": replica.role,
        "low": known.low.get(),
        "committed": known.committed.get(),
        "synced": known.synced.get(),
        "end": known.end.get(),
        "behind": replica.lag,
        "damaged_ranges": known.damaged_ranges,
        "problem": known.problem,
        "epochs": known.epochs.iter().map(epoch).collect::<Vec<_>>(),
    })
}
