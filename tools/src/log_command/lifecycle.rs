//! Prints the state of a log's background work for `pyralog log describe`: compaction, tiering and the Merkle tree.

use pyralog_client::{Integrity, LogDescription, PartitionInfo};
use pyralog_formats::quantity::{bytes_human, count_human};
use pyralog_formats::time_spec::rfc3339;
use pyralog_text::exit::Failure;
use serde_json::{Value, json};

use crate::output::Output;

/// Prints one table each for compaction, tiering and the Merkle tree, if the log uses that feature.
///
/// # Errors
/// Fails if standard output is closed.
pub(super) fn print(output: Output, log: &LogDescription) -> Result<(), Failure> {
    let rows = |row: fn(&PartitionInfo) -> Vec<String>| -> Vec<Vec<String>> {
        log.partitions.iter().map(row).collect()
    };
    if log.config.compaction.is_on {
        let header =
            ["COMPACTION", "CLEAN BELOW", "CLOSED", "DIRTY", "REMOVED", "TOMBSTONES", "LAST RUN"];
        output.table_without(&["CLOSED", "TOMBSTONES"], &header, &rows(compaction_row))?;
    }
    // Uploaded segments stay in the object store after tiering is turned off.
    if log.config.is_tiered || log.partitions.iter().any(|partition| partition.store.segments > 0) {
        let header =
            ["STORE", "LOCAL", "SEGMENTS", "IN STORE", "SEGMENTS", "ONLY THERE", "WAITING"];
        output.table_without(&["SEGMENTS"], &header, &rows(store_row))?;
    }
    if log.config.integrity != Integrity::None {
        let header = ["TREE", "BATCHES", "LAG", "CHECKPOINT OF", "MADE", "STATE"];
        output.table(&header, &rows(tree_row))?;
    }
    Ok(())
}

fn compaction_row(partition: &PartitionInfo) -> Vec<String> {
    let compaction = &partition.compaction;
    vec![
        partition.partition.to_string(),
        count_human(compaction.clean.get()),
        bytes_human(compaction.bytes),
        bytes_human(compaction.dirty_bytes),
        count_human(compaction.removed_records),
        count_human(compaction.removed_tombstones),
        table_timestamp(compaction.ran.get()).unwrap_or_else(|| "never".to_owned()),
    ]
}

fn store_row(partition: &PartitionInfo) -> Vec<String> {
    let store = &partition.store;
    vec![
        partition.partition.to_string(),
        bytes_human(partition.bytes),
        partition.segments.saturating_sub(store.remote_only_segments).to_string(),
        bytes_human(store.bytes),
        store.segments.to_string(),
        bytes_human(store.remote_only_bytes),
        bytes_human(store.waiting_bytes),
    ]
}

fn tree_row(partition: &PartitionInfo) -> Vec<String> {
    let tree = partition.tree.unwrap_or_default();
    let state = if tree.is_failed { "stalled: see the server's status" } else { "ok" };
    vec![
        partition.partition.to_string(),
        count_human(tree.batches),
        count_human(tree.lag_records),
        count_human(tree.checkpoint_end.get()),
        table_timestamp(tree.checkpoint_time.get()).unwrap_or_else(|| "never".to_owned()),
        state.to_owned(),
    ]
}

/// Formats a timestamp for a table, in whole seconds. Returns `None` for 0, which means never.
fn table_timestamp(time_us: i64) -> Option<String> {
    time(time_us).map(|time| time[..19].replace('T', " "))
}

/// Formats a timestamp as RFC 3339. Returns `None` for 0, which means never.
fn time(time_us: i64) -> Option<String> {
    (time_us != 0).then(|| rfc3339(time_us))
}

/// Returns a partition's compaction statistics as JSON.
pub(super) fn compaction_json(partition: &PartitionInfo) -> Value {
    let compaction = &partition.compaction;
    json!({
        "clean_below": compaction.clean.get(),
        "closed_bytes": compaction.bytes,
        "dirty_bytes": compaction.dirty_bytes,
        "removed_records": compaction.removed_records,
        "removed_tombstones": compaction.removed_tombstones,
        "last_run": time(compaction.ran.get()),
    })
}

/// Returns a partition's object store statistics as JSON.
pub(super) fn store_json(partition: &PartitionInfo) -> Value {
    let store = &partition.store;
    json!({
        "segments": store.segments,
        "bytes": store.bytes,
        "remote_only_segments": store.remote_only_segments,
        "remote_only_bytes": store.remote_only_bytes,
        "waiting_segments": store.waiting_segments,
        "waiting_bytes": store.waiting_bytes,
    })
}

/// Returns the progress of a partition's Merkle tree as JSON, or null if the log has no tree.
pub(super) fn tree_json(partition: &PartitionInfo) -> Value {
    partition.tree.map_or(Value::Null, |tree| {
        json!({
            "batches": tree.batches,
            "lag_records": tree.lag_records,
            "checkpoint_end": tree.checkpoint_end.get(),
            "checkpoint_time": time(tree.checkpoint_time.get()),
            "failed": tree.is_failed,
        })
    })
}
