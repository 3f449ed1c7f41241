//! The HTTP routes that describe logs, consumer groups, accounts, the cluster and the load of the servers.

use std::collections::BTreeMap;

use axum::extract::{Path, Request};
use axum::http::StatusCode;
use axum::response::Response;
use pyralog_client::{
    AccountKind, ClientError, ClusterMember, CommittedPosition, ErrorCode, MemberCondition,
    MemberHealth, MemberState, Permission, Scope, StartFrom, Timestamp,
};
use pyralog_formats::time_spec::TimeSpec;
use pyralog_http::{ApiError, answer, json_line};
use serde_json::{Value, json};

use super::HttpError;
use super::user::User;
use pyralog_engine::error::external;
use pyralog_engine::failure::{Failure, explain};

fn client_failure(error: ClientError) -> Failure {
    explain(&external(error))
}

pub(super) fn document(value: &Value) -> Response {
    answer(StatusCode::OK, "application/json", json_line(value))
}

/// `GET /logs`: all logs with their sizes and rates, sorted by name, and the names of materialized views.
pub(super) async fn logs(user: User) -> Result<Response, HttpError> {
    Ok(document(&logs_json(&user).await?))
}

pub(super) async fn logs_json(user: &User) -> Result<Value, Failure> {
    let client = user.client();
    let logs = client.list_logs("").await.map_err(client_failure)?;
    let names: Vec<&str> = logs.iter().map(|log| log.name.as_str()).collect();
    let mut usages = BTreeMap::<_, [u64; 5]>::new();
    for usage in client.measure_logs(&names).await.map_err(client_failure)? {
        let figures =
            [usage.records, usage.bytes, usage.records_per_second, usage.bytes_per_second, 1];
        let sums = usages.entry(usage.log).or_default();
        for (sum, figure) in sums.iter_mut().zip(figures) {
            *sum = sum.saturating_add(figure);
        }
    }
    let logs = logs.iter().map(|log| {
        let [sums @ .., measured] = usages.get(&log.id).copied().unwrap_or_default();
        // A sum without the unavailable partitions would be too low.
        let is_complete = measured == u64::from(log.config.partitions);
        let [records, bytes, rate, byte_rate] = sums.map(|sum| is_complete.then_some(sum));
        json!({
            "name": log.name,
            "partitions": log.config.partitions,
            "records": records,
            "bytes": bytes,
            "records_per_second": rate,
            "bytes_per_second": byte_rate,
        })
    });
    let views = user.session()?.stored_table_names().await?;
    Ok(json!({ "logs": logs.collect::<Value>(), "views": views }))
}

/// `GET /logs/{log}`: the partitions of a log. With `?time=`, each partition includes the first offset at or after that time.
pub(super) async fn log(
    user: User,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, HttpError> {
    let client = user.client();
    let mut start = None;
    for (name, value) in form_urlencoded::parse(request.uri().query().unwrap_or("").as_bytes()) {
        let moment: Result<TimeSpec, _> = value.parse();
        start = match (&*name, moment) {
            ("time", Ok(moment)) => {
                Some(StartFrom::Time(Timestamp::new(moment.us(client.now().get()))))
            }
            ("time", Err(error)) => return Err(ApiError::invalid(error).into()),
            _ => {
                return Err(ApiError::invalid(format!(
                    "unknown parameter {name:?}; the only parameter is time"
                ))
                .into());
            }
        };
    }
    let log = client.describe_log(&name).await.map_err(client_failure)?;
    let mut offsets = vec![None; log.partitions.len()];
    if let Some(start) = start {
        for (offset, partition) in offsets.iter_mut().zip(&log.partitions) {
            let found = client.find_offset(&name, partition.partition, start).await;
            *offset = Some(found.map_err(client_failure)?.offset.get());
        }
    }
    let partitions = log.partitions.iter().zip(offsets).map(|(partition, offset)| {
        json!({
            "offset": offset,
            "partition": partition.partition.get(),
            "core": partition.shard,
            "low": partition.low.get(),
            "high": partition.high.get(),
            "bytes": partition.bytes,
            "segments": partition.segments,
            "failed": partition.failed,
            "damaged_ranges": partition.damaged_ranges,
        })
    });
    Ok(document(&json!({ "name": log.name, "partitions": partitions.collect::<Value>() })))
}

/// `GET /groups`: the consumer groups and their lag in records.
pub(super) async fn groups(user: User) -> Result<Response, HttpError> {
    let client = user.client();
    user.rights.require(Permission::Read, Scope::Group, "*").map_err(Failure::from)?;
    let (all, mut groups) = (client.groups().await.map_err(client_failure)?, Vec::new());
    for group in all.into_iter().filter(|group| user.rights.show(Scope::Log, &group.log)) {
        let log = client.describe_log(&group.log).await.ok().filter(|log| log.id == group.log_id);
        let behind = log.map(|log| {
            let left = log.partitions.iter().map(|partition| {
                let is_same_partition =
                    |read: &&CommittedPosition| read.partition == partition.partition;
                let next = group.positions.iter().find(is_same_partition).map(|read| read.next);
                partition.high.since(next.unwrap_or_default().clamp(partition.low, partition.high))
            });
            left.sum::<u64>()
        });
        let committed = group.positions.iter().map(|position| position.committed.get() / 1000);
        groups.push(json!({
            "group": group.group,
            "log": group.log,
            "reader": group.reader,
            "behind": behind,
            "committed_ms": committed.max(),
        }));
    }
    Ok(document(&json!({ "groups": groups })))
}

/// `GET /status`: the load of the log server and its cores, and the queries of this query server.
pub(super) async fn status(user: User) -> Result<Response, HttpError> {
    Ok(document(&status_json(&user).await?))
}

pub(super) async fn status_json(user: &User) -> Result<Value, Failure> {
    let client = user.client();
    let stats = client.stats().await.map_err(client_failure)?;
    let health = client.health().await.map_err(client_failure)?;
    let cores = stats.shards.iter().map(|core| {
        json!({
            "core": core.shard,
            "partitions": core.partitions,
            "connections": core.connections,
            "requests": core.requests,
            "refusals": core.refusals,
            "appended_records": core.appended_records,
            "appended_bytes": core.appended_bytes,
            "fetched_bytes": core.fetched_bytes,
            "memory_bytes": core.memory_bytes,
            "memory_bytes_max": core.memory_bytes_max,
            "append_p50_us": core.append_p50_us,
            "append_p99_us": core.append_p99_us,
        })
    });
    Ok(json!({
        "server": client.server().address,
        "version": stats.server_version,
        "uptime_ms": stats.uptime_ms,
        "logs": stats.logs,
        "problems": health.problems,
        "cores": cores.collect::<Value>(),
        "queries": user.shared.queue.list(&user.rights),
    }))
}

/// `GET /whoami`: the account of the caller, and its grants.
pub(super) async fn whoami(user: User) -> Response {
    let grants: Vec<_> = user.rights.grants.iter().map(ToString::to_string).collect();
    document(&json!({ "account": user.rights.account, "grants": grants }))
}

/// `GET /accounts`: the users, roles and tokens that the log server shows to the caller. Only an administrator sees all of them.
pub(super) async fn accounts(user: User) -> Result<Response, HttpError> {
    let accounts = user.client().accounts().await.map_err(client_failure)?;
    let accounts = accounts.iter().map(|account| {
        let kind = match account.kind {
            AccountKind::User => "user",
            AccountKind::Role => "role",
            AccountKind::Token => "token",
        };
        json!({
            "name": account.name,
            "kind": kind,
            "roles": account.roles,
            "grants": account.grants.iter().map(ToString::to_string).collect::<Value>(),
            "expires_ms": account.expires.map(|time| time.get() / 1000),
        })
    });
    let complete = user.rights.are_unlimited();
    Ok(document(&json!({ "accounts": accounts.collect::<Value>(), "complete": complete })))
}

/// `GET /cluster`: the nodes and Raft groups. Both lists are empty on a standalone server.
///
/// Node ids are strings, because a JavaScript number cannot represent every 64-bit integer.
pub(super) async fn cluster(user: User) -> Result<Response, HttpError> {
    let client = user.client();
    let cluster = match client.describe_cluster().await {
        Err(error) if error.code() == Some(ErrorCode::NotClustered) => {
            return Ok(document(&json!({ "nodes": [], "groups": [] })));
        }
        described => described.map_err(client_failure)?,
    };
    // If this request fails, the nodes are listed without versions and problems.
    let health = client.describe_health().await.unwrap_or_default();
    let nodes = cluster.members.iter().map(|it| node_json(it, health.member(it.node.node)));
    let groups = cluster.groups.iter().map(|group| {
        json!({
            "group": group.group,
            "leader": group.leader.map(|node| node.to_string()),
            "nodes": group.nodes.iter().map(ToString::to_string).collect::<Value>(),
            "partitions": group.partitions,
        })
    });
    Ok(document(&json!({ "nodes": nodes.collect::<Value>(), "groups": groups.collect::<Value>() })))
}

fn node_json(member: &ClusterMember, condition: Option<&MemberCondition>) -> Value {
    let state = match (member.health, member.state) {
        (MemberHealth::Gone, _) => "stopped",
        (MemberHealth::Silent, _) => "unresponsive",
        (MemberHealth::Unknown, _) => "unknown",
        (MemberHealth::Alive, MemberState::Joining) => "joining",
        (MemberHealth::Alive, MemberState::Draining) => "draining",
        (MemberHealth::Alive, MemberState::Active) => "ok",
    };
    json!({
        "id": member.node.node.to_string(),
        "name": member.node.name,
        "address": member.node.address,
        "rack": member.node.rack,
        "voter": member.is_voter,
        "state": state,
        "problem": condition.map(|it| &it.problem).filter(|it| !it.is_empty()),
        "version": condition.map(|it| &it.version).filter(|it| !it.is_empty()),
    })
}

/// `GET /logs/{log}/replicas`: the leader and the replicas of each partition in a cluster.
pub(super) async fn replicas(user: User, Path(name): Path<String>) -> Result<Response, HttpError> {
    let log = user.client().list_replicas(&name).await.map_err(client_failure)?;
    let partitions = log.partitions.iter().map(|partition| {
        json!({
            "partition": partition.partition.get(),
            "leader": partition.leader.map(|node| node.to_string()),
            "nodes": partition.replicas.iter().map(|it| it.node.to_string()).collect::<Value>(),
        })
    });
    Ok(document(&json!({ "partitions": partitions.collect::<Value>() })))
}

/// `DELETE /queries/{id}`: cancels a query.
pub(super) async fn stop(user: User, Path(id): Path<String>) -> Result<Response, HttpError> {
    if id.parse().is_ok_and(|id| user.shared.queue.stop_for(&user.rights, id)) {
        return Ok(document(&json!({ "stopped": true })));
    }
    let text = format!("there is no query {id}; /status lists the running queries");
    Err(ApiError::new(StatusCode::NOT_FOUND, "UnknownQuery", text).into())
}
