//! `pyralog log`: creates, lists, describes, alters and deletes logs, and looks up keys.

mod alter;
mod create;
mod get;
mod lifecycle;
mod quorums;
mod scrub;
mod truncate;
mod usage;

use pyralog_client::blocking::Client;
use pyralog_client::{
    ClientError, ErrorCode, Integrity, LogConfig, LogDescription, LogProperty, LogStorage,
    PartitionInfo, Quorums, ReplicationMode,
};
use pyralog_formats::quantity::{bytes_human, count_human, counted, duration_exact, size_exact};
use pyralog_formats::time_spec::rfc3339;
use pyralog_text::exit::Failure;
use pyralog_wire::Request;
use pyralog_wire::message::SetReplicas;
use pyralog_wire::name::{is_internal, is_of_stripes, of_stripes};
use serde_json::{Value, json};

use crate::args::{ClientArgs, DeleteArgs, ListArgs, LogCommand, ReplicaArgs};
use crate::connect::{connect, explain};
use crate::output::{Output, TextStyle};
use crate::session::Session;
use quorums::QuorumReport;
use usage::Usage;

/// Runs one of the `log` commands.
///
/// # Errors
/// Fails if the server rejects the request or is unreachable.
pub(crate) fn run(session: &Session, command: LogCommand) -> Result<(), Failure> {
    match command {
        LogCommand::Create(args) => create::run(session, &args),
        LogCommand::List(args) => list(session, &args),
        LogCommand::Describe(args) => describe(session, &args.name, &args.client),
        LogCommand::Get(args) => get::run(session, &args),
        LogCommand::Alter(args) => alter::run(session, &args),
        LogCommand::Truncate(args) => truncate::run(session, &args),
        LogCommand::Scrub(args) => scrub::run(session, &args),
        LogCommand::Delete(args) => delete(session, &args),
    }
}

fn list(session: &Session, args: &ListArgs) -> Result<(), Failure> {
    let connected = connect(session, &args.client)?;
    let mut logs = connected.client.list_logs(&args.prefix).map_err(|error| explain(&error))?;
    logs.retain(|log| args.all || args.prefix.starts_with('_') || !is_internal(&log.name));
    let usages = usage::of_logs(&connected.client, &logs)?;
    let output = session.output;
    // A partition counts as unavailable if it is missing from the reported usage.
    let unavailable = |log: &LogDescription| {
        usages
            .get(&log.id)
            .map_or(0, |usage| log.config.partitions.saturating_sub(usage.partitions()))
    };
    let usage_of = |log: &LogDescription| usages.get(&log.id).filter(|_| unavailable(log) == 0);
    if output.json() {
        let json = |log: &LogDescription| {
            let mut json = log_json(log, None);
            if unavailable(log) > 0 {
                json["unavailable_partitions"] = unavailable(log).into();
            }
            if let Some(usage) = usage_of(log) {
                usage.put(&mut json);
                json["bytes"] = usage.bytes().into();
            }
            json
        };
        return output.document(&Value::Array(logs.iter().map(json).collect()));
    }
    if logs.is_empty() {
        output.note("no logs; `pyralog log create NAME` creates one");
        return Ok(());
    }
    let row = |log: &LogDescription| {
        let of_usage =
            |cell: fn(&Usage) -> String| usage_of(log).map_or_else(|| "-".to_owned(), cell);
        vec![
            log.name.clone(),
            log.config.partitions.to_string(),
            of_usage(Usage::records_cell),
            of_usage(Usage::bytes_cell),
            of_usage(Usage::rate_cell),
            log.config.storage.to_string(),
            log.config.durability.to_string(),
            rfc3339(log.created.get())[..19].replace('T', " "),
        ]
    };
    let rows: Vec<Vec<String>> = logs.iter().map(row).collect();
    let header =
        ["NAME", "PARTITIONS", "RECORDS", "SIZE", "RATE", "STORAGE", "DURABILITY", "CREATED (UTC)"];
    output.table_without(&["CREATED (UTC)", "STORAGE", "DURABILITY"], &header, &rows)?;
    for log in logs.iter().filter(|log| unavailable(log) > 0) {
        let (name, count) = (&log.name, counted(unavailable(log).into(), "unavailable partition"));
        output.note(&format!("{name} has {count}: see `pyralog partition list {name}`"));
    }
    Ok(())
}

fn describe(session: &Session, name: &str, client: &ClientArgs) -> Result<(), Failure> {
    let connected = connect(session, client)?;
    let log = connected.client.describe_log(name).map_err(|error| explain(&error))?;
    let usages = usage::of_partitions(&connected.client, &log)?;
    let key = connected.client.wrapped_key(name, log.id).map_err(|error| explain(&error))?;
    let properties = connected.client.log_properties(name).map_err(|error| explain(&error))?;
    let quorums = match connected.client.quorums(name) {
        Ok(quorums) => Some(quorums),
        Err(error) if error.code() == Some(ErrorCode::NotClustered) => None,
        Err(error) => return Err(explain(&error)),
    };
    let (output, master) = (session.output, key.map(|key| key.master));
    if output.json() {
        let mut document = log_json(&log, Some(&usages));
        if let Some(master) = master {
            document["master_key"] = master.into();
        }
        if let Ok(partitioner) = LogProperty::partitioner(&properties) {
            document["partitioner"] = partitioner.name().into();
        }
        if LogProperty::allow_large_records(&properties) {
            document["large_records"] = true.into();
        }
        if let Some(codec) = LogProperty::codec(&properties) {
            document["compression"] = codec.name().into();
        }
        if let Some(field) = LogProperty::time_field(&properties) {
            document["time_field"] = field.into();
        }
        if let Some(rate) = LogProperty::public_rate(&properties) {
            document["public_rate"] = rate.into();
        }
        if let Some(source) = properties.iter().find(|it| it.name == LogProperty::MIRROR) {
            document["mirror_of"] = source.value.as_str().into();
        }
        if quorums.is_some() {
            document["replication"] = ReplicationMode::of_log(&properties).name().into();
        }
        return print_json(output, document, &log, quorums);
    }
    print(output, &log, &usages, master, &properties)?;
    print_quorums(output, &log, quorums.filter(|it| *it != Quorums::majority(it.replicas)));
    Ok(())
}

/// Prints the result of a command that has created or changed a log. `quorums` is present if the command has set them.
fn print_change(
    output: Output,
    verb: &str,
    log: &LogDescription,
    quorums: Option<Quorums>,
) -> Result<(), Failure> {
    if output.json() {
        return print_json(output, log_json(log, None), log, quorums);
    }
    let done = output.paint(TextStyle::Good, verb);
    output.line(&format!("{done} {} ({})", log.name, summary(log)))?;
    print_quorums(output, log, quorums);
    Ok(())
}

fn print_json(
    output: Output,
    mut document: Value,
    log: &LogDescription,
    quorums: Option<Quorums>,
) -> Result<(), Failure> {
    if let Some(quorums) = quorums {
        document["quorums"] = QuorumReport { quorums, durability: log.config.durability }.json();
    }
    output.document(&document)
}

fn print_quorums(output: Output, log: &LogDescription, quorums: Option<Quorums>) {
    if let Some(quorums) = quorums {
        QuorumReport { quorums, durability: log.config.durability }.print(output);
    }
}

/// Describes a log. If some partitions are unavailable, returns a description without partition details instead of
/// failing, because the log's settings can still be changed.
pub(crate) fn describe_available(
    client: &Client,
    name: &str,
) -> Result<LogDescription, ClientError> {
    if client
        .describe_cluster()
        .map_or_else(|error| error.code() == Some(ErrorCode::Denied), |_| true)
        && let Some(log) = client.list_logs(name)?.into_iter().find(|log| log.name == name)
        && client.measure_logs(&[name])?.len() < log.config.partitions as usize
    {
        return Ok(log);
    }
    client.describe_log(name)
}

/// Rejects a replica configuration that the server would reject, before the command changes anything.
fn check_replicas(client: &Client, args: &ReplicaArgs, config: &LogConfig) -> Result<(), Failure> {
    let Some(Quorums { replicas, writes, reads }) = args.quorums() else { return Ok(()) };
    let set = SetReplicas { name: "log".into(), replicas, quorum: writes };
    Request::from(set).check().map_err(|reply| explain(&ClientError::Server(reply)))?;
    if reads > replicas {
        return Err(Failure::usage(format!("--read-quorum must be from 1 to {replicas}")));
    }
    let nodes = match client.describe_cluster() {
        Ok(cluster) => cluster
            .members
            .iter()
            .filter(|it| !crate::cluster_command::is_obelisk(&cluster, it))
            .count(),
        // Skip the check of the node count. An account that may not describe the cluster may still be allowed to set
        // replicas.
        Err(error) if error.code() == Some(ErrorCode::Denied) => usize::MAX,
        Err(error) => return Err(explain(&error)),
    };
    if replicas as usize > nodes {
        let text = format!(
            "{replicas} replicas were requested, but the cluster has only {}",
            counted(nodes as u64, "node")
        );
        return Err(Failure::usage(text).hint("add nodes, or request fewer replicas"));
    }
    let is_unshared = config.compaction.is_on || config.integrity != Integrity::None;
    let problem = "a log in the object store cannot have replicas if it is compacted or has proofs";
    if replicas > 1 && config.is_tiered && is_unshared {
        Err(Failure::usage(problem))
    } else {
        Ok(())
    }
}

/// Sets the replication mode, the replica count and the quorums of the log, if the flags specify them.
fn set_replicas(client: &Client, name: &str, args: &ReplicaArgs) -> Result<(), Failure> {
    if let Some(mode) = args.mode()
        && ReplicationMode::of_log(&client.log_properties(name).map_err(|it| explain(&it))?) != mode
    {
        client.set_replication_mode(name, mode).map_err(|it| explain(&it))?;
    }
    let Some(quorums) = args.quorums() else { return Ok(()) };
    client.set_quorums(name, quorums).map_err(|it| explain(&it))
}

/// Rejects changes to an internal log, before any prompt or request.
fn refuse_internal(name: &str) -> Result<(), Failure> {
    if !is_internal(name) {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "{name} is an internal log: only the server creates and changes it"
    ))
    .hint(if is_of_stripes(name) {
        "change the log that owns these stripes: the name ends with its id"
    } else {
        "use `pyralog group` to change the committed offsets of consumers"
    }))
}

fn delete(session: &Session, args: &DeleteArgs) -> Result<(), Failure> {
    refuse_internal(&args.name)?;
    let output = session.output;
    output.require_confirmable(&format!("deleting {}", args.name), args.yes)?;
    let connected = connect(session, &args.client)?;
    let log = match describe_available(&connected.client, &args.name) {
        Ok(log) => log,
        Err(ClientError::UnknownLog { .. }) if args.if_exists => {
            return print_delete_result(output, &args.name, false);
        }
        Err(error) => return Err(explain(&error)),
    };
    let usage = usage::total(&usage::of_partitions(&connected.client, &log)?);
    let what = if log.partitions.is_empty() {
        format!("{}, whose size is unknown because partitions are unavailable", log.name)
    } else {
        format!("{} with {}", log.name, usage.describe())
    };
    if !args.yes && !confirmed(output, &log.name, &what)? {
        return Err(Failure::failed("not deleted"));
    }
    match connected.client.delete_log(&args.name) {
        Ok(_) => print_delete_result(output, &args.name, true),
        Err(ClientError::UnknownLog { .. }) if args.if_exists => {
            print_delete_result(output, &args.name, false)
        }
        Err(error) => Err(explain(&error)),
    }
}

fn print_delete_result(output: Output, name: &str, deleted: bool) -> Result<(), Failure> {
    if output.json() {
        return output.document(&json!({ "name": name, "deleted": deleted }));
    }
    if deleted {
        return output.line(&format!("{} {name}", output.paint(TextStyle::Good, "deleted")));
    }
    output.line(&format!("the log {name} did not exist"))
}

/// Prompts the user to confirm deleting `what` by typing the log's name.
fn confirmed(output: Output, name: &str, what: &str) -> Result<bool, Failure> {
    let shown = output.paint_note(TextStyle::Strong, name);
    output.confirm(&format!("This permanently deletes {what}. Type {shown} to confirm:"), name)
}

fn print(
    output: Output,
    log: &LogDescription,
    usages: &[Usage],
    master: Option<String>,
    properties: &[LogProperty],
) -> Result<(), Failure> {
    output.line(&format!("{}  {}", output.paint(TextStyle::Strong, &log.name), summary(log)))?;
    let created = rfc3339(log.created.get())[..19].replace('T', " ");
    output
        .line(&output.paint(TextStyle::Faint, &format!("id {}, created {created} UTC", log.id)))?;
    if let Some(master) = master {
        output.line(&format!("encrypted at rest, under the master key {master}"))?;
    }
    if LogProperty::allow_large_records(properties) {
        output.line("accepts large records")?;
    }
    if let Some(codec) = LogProperty::codec(properties) {
        output.line(&format!("compression: {}", codec.name()))?;
    }
    if let Some(field) = LogProperty::time_field(properties) {
        output.line(&format!("time field: {field}"))?;
    }
    if let Some(rate) = LogProperty::public_rate(properties) {
        output.line(&format!(
            "public: anyone may append with a proof of work, {rate} records a second on each node"
        ))?;
    }
    if let Some(source) = properties.iter().find(|it| it.name == LogProperty::MIRROR) {
        output.line(&format!(
            "read-only: mirrors {}",
            pyralog_text::terminal::plain(&source.value)
        ))?;
    }
    match ReplicationMode::of_log(properties) {
        ReplicationMode::Direct => {}
        mode if mode.has_stripes() => output.line(&format!(
            "replication mode {}; the sizes below exclude the records in {}",
            mode.name(),
            of_stripes(log.id)
        ))?,
        mode => output.line(&format!("replication mode {}", mode.name()))?,
    }
    let rows: Vec<Vec<String>> = log
        .partitions
        .iter()
        .zip(usages)
        .map(|(partition, usage)| {
            vec![
                partition.partition.to_string(),
                // In a cluster, the shard number also contains the node's index.
                (usize::from(partition.shard) % pyralog_wire::limits::NODE_SHARDS_MAX).to_string(),
                count_human(partition.low.get()),
                count_human(partition.high.get()),
                usage.records_cell(),
                usage.rate_cell(),
                bytes_human(partition.bytes),
                partition.segments.to_string(),
                state(partition),
            ]
        })
        .collect();
    let header =
        ["PARTITION", "SHARD", "FIRST", "NEXT", "RECORDS", "RATE", "SIZE", "SEGMENTS", "STATE"];
    output.table_without(&["SEGMENTS", "SHARD", "FIRST"], &header, &rows)?;
    lifecycle::print(output, log)
}

/// Returns a partition's health for the `STATE` column.
fn state(partition: &PartitionInfo) -> String {
    match partition.damaged_ranges {
        _ if partition.failed => "failed: read-only until restart".to_owned(),
        0 => "ok".to_owned(),
        ranges => counted(ranges.into(), "damaged range"),
    }
}

/// Summarizes a log's configuration, such as `4 partitions, durable, synced, segments of 1GiB`.
fn summary(log: &LogDescription) -> String {
    let config = &log.config;
    let partitions = counted(config.partitions.into(), "partition");
    let storage = match config.storage {
        LogStorage::Memory => {
            let ttl = match config.ttl_ms {
                0 => String::new(),
                ms => format!(
                    ", at most {} old",
                    duration_exact(std::time::Duration::from_millis(ms))
                ),
            };
            format!("in memory, at most {} each{ttl}", size_exact(config.memory_bytes_max))
        }
        LogStorage::Durable => format!(
            "durable, {}, segments of {}",
            config.durability,
            size_exact(config.segment_bytes)
        ),
    };
    let keys = if config.key_index { ", keys indexed" } else { "" };
    format!("{partitions}, {storage}{keys}{}", lifecycle_summary(config))
}

/// Summarizes the log's retention, compaction, tiering and integrity settings. Omits the settings that are off.
fn lifecycle_summary(config: &LogConfig) -> String {
    let (retention, compaction) = (config.retention, config.compaction);
    let age = |ms| duration_exact(std::time::Duration::from_millis(ms));
    let parts = [
        (retention.age_ms > 0).then(|| format!("kept for {}", age(retention.age_ms))),
        (retention.bytes > 0).then(|| format!("at most {} each", size_exact(retention.bytes))),
        // Segments in the object store are never compacted again.
        compaction.is_on.then(|| {
            let until = if config.is_tiered { " until it is in the object store" } else { "" };
            format!("compacted by key{until}")
        }),
        config.is_tiered.then(|| "tiered".to_owned()),
        (retention.local_age_ms > 0)
            .then(|| format!("local files kept for {}", age(retention.local_age_ms))),
        (retention.local_bytes > 0)
            .then(|| format!("local files at most {} each", size_exact(retention.local_bytes))),
        (config.integrity != Integrity::None).then(|| format!("integrity {}", config.integrity)),
    ];
    parts.into_iter().flatten().fold(String::new(), |text, part| format!("{text}, {part}"))
}

/// Returns a log's description as JSON. `usages` holds the usage of each partition, if it was requested.
fn log_json(log: &LogDescription, usages: Option<&[Usage]>) -> Value {
    let partitions: Vec<Value> = log
        .partitions
        .iter()
        .enumerate()
        .map(|(index, partition)| {
            let mut json = json!({
                "partition": partition.partition.get(),
                "shard": partition.shard,
                "low": partition.low.get(),
                "high": partition.high.get(),
                "end": partition.end.get(),
                "bytes": partition.bytes,
                "segments": partition.segments,
                "failed": partition.failed,
                "damaged_ranges": partition.damaged_ranges,
                "compaction": lifecycle::compaction_json(partition),
                "store": lifecycle::store_json(partition),
                "tree": lifecycle::tree_json(partition),
            });
            if let Some(usage) = usages.and_then(|usages| usages.get(index)) {
                usage.put(&mut json);
            }
            json
        })
        .collect();
    json!({
        "id": log.id.get(),
        "name": log.name,
        "created": rfc3339(log.created.get()),
        "config": {
            "partitions": log.config.partitions,
            "storage": log.config.storage.to_string(),
            "durability": log.config.durability.to_string(),
            "segment_bytes": log.config.segment_bytes,
            "memory_bytes_max": log.config.memory_bytes_max,
            "ttl_ms": log.config.ttl_ms,
            "key_index": log.config.key_index,
            "segment_age_ms": log.config.segment_age_ms,
            "retention_ms": log.config.retention.age_ms,
            "retention_bytes": log.config.retention.bytes,
            "local_retention_ms": log.config.retention.local_age_ms,
            "local_retention_bytes": log.config.retention.local_bytes,
            "compaction": log.config.compaction.is_on,
            "compaction_lag_ms": log.config.compaction.lag_ms,
            "tombstone_ms": log.config.compaction.tombstone_ms,
            "tiered": log.config.is_tiered,
            "integrity": log.config.integrity.to_string(),
        },
        "partitions": partitions,
    })
}
