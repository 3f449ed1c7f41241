//! What logs hold, how fast they grow, and what the servers are busy with.

use std::collections::BTreeMap;

use axum::extract::{Path, Request};
use axum::http::StatusCode;
use axum::response::Response;
use pyralog_client::{ClientError, CommittedPosition, Permission, Scope, StartFrom, Timestamp};
use pyralog_formats::time_spec::TimeSpec;
use pyralog_http::{ApiError, answer, json_line};
use serde_json::{Value, json};

use super::HttpError;
use super::user::User;
use pyralog_engine::error::external;
use pyralog_engine::failure::{Failure, explain};

fn refused(error: ClientError) -> Failure {
    explain(&external(error))
}

fn document(value: &Value) -> Response {
    answer(StatusCode::OK, "application/json", json_line(value))
}

/// `GET /logs`: all logs with their size and rates, by name, and the names of materialized views.
pub(super) async fn logs(user: User) -> Result<Response, HttpError> {
    Ok(document(&logs_json(&user).await?))
}

pub(super) async fn logs_json(user: &User) -> Result<Value, Failure> {
    let client = user.client();
    let logs = client.list_logs("").await.map_err(refused)?;
    let names: Vec<&str> = logs.iter().map(|log| log.name.as_str()).collect();
    let mut usages = BTreeMap::<_, [u64; 5]>::new();
    for usage in client.measure_logs(&names).await.map_err(refused)? {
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

/// `GET /logs/{log}`: its partitions; with `?time=`, each also with the offset of its first record since then.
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
                    "unknown parameter {name:?}; there is time"
                ))
                .into());
            }
        };
    }
    let log = client.describe_log(&name).await.map_err(refused)?;
    let mut offsets = vec![None; log.partitions.len()];
    if let Some(start) = start {
        for (offset, partition) in offsets.iter_mut().zip(&log.partitions) {
            let found = client.find_offset(&name, partition.partition, start).await;
            *offset = Some(found.map_err(refused)?.offset.get());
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

/// `GET /groups`: what consumer groups have read, and how many records they are behind.
pub(super) async fn groups(user: User) -> Result<Response, HttpError> {
    let client = user.client();
    user.rights.require(Permission::Read, Scope::Group, "*").map_err(Failure::from)?;
    let (all, mut groups) = (client.groups().await.map_err(refused)?, Vec::new());
    for group in all.into_iter().filter(|group| user.rights.show(Scope::Log, &group.log)) {
        let log = client.describe_log(&group.log).await.ok().filter(|log| log.id == group.log_id);
        let behind = log.map(|log| {
            let left = log.partitions.iter().map(|partition| {
                let is_here = |read: &&CommittedPosition| read.partition == partition.partition;
                let next = group.positions.iter().find(is_here).map(|read| read.next);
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

/// `GET /status`: the log server, its cores, and the queries here.
pub(super) async fn status(user: User) -> Result<Response, HttpError> {
    Ok(document(&status_json(&user).await?))
}

pub(super) async fn status_json(user: &User) -> Result<Value, Failure> {
    let client = user.client();
    let stats = client.stats().await.map_err(refused)?;
    let health = client.health().await.map_err(refused)?;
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

/// `DELETE /queries/{id}`: ends a query.
pub(super) async fn stop(user: User, Path(id): Path<String>) -> Result<Response, HttpError> {
    if id.parse().is_ok_and(|id| user.shared.queue.stop_for(&user.rights, id)) {
        return Ok(document(&json!({ "stopped": true })));
    }
    let text = format!("there is no query {id} any more; /status lists them");
    Err(ApiError::new(StatusCode::NOT_FOUND, "UnknownQuery", text).into())
}
