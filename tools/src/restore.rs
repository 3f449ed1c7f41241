//! `pyralog restore`: creates a data directory from a backup, without a running server.

use pyralog_formats::quantity::{bytes_human, counted, seconds_human};
use pyralog_log::ids::{Offset, PartitionId};
use pyralog_seq::clock::BACK_MS_MAX;
use pyralog_shard::data_dir::offline::restore::{
    RestoreCounter, RestoreLog, RestorePartition, RestorePlan, RestoreTree, restore,
};
use pyralog_text::exit::Failure;
use pyralog_wire::message::{CounterConfig, CounterMode};
use pyralog_wire::name::is_internal;
use serde_json::json;

use crate::args::RestoreArgs;
use crate::backup::files::{backup_partition_dir, name};
use crate::backup::manifest::{CounterBackup, LogBackup, Manifest, Replication};
use crate::backup::{tree, verified};
use crate::output::{Output, TextStyle};
use crate::progress::interrupt::exit_with_hint_on_interrupt;
use crate::session::Session;
use crate::stopwatch::Stopwatch;

/// Runs `pyralog restore`.
///
/// # Errors
/// Fails if the backup is corrupt (exit code 4), the data directory is not empty, or a write fails. After a failed
/// write the user must remove the directory.
pub(crate) fn run(session: &Session, args: &RestoreArgs) -> Result<(), Failure> {
    let (output, watch) = (session.output, Stopwatch::start());
    // Verify the whole backup first, so that no directory is created for a corrupt backup.
    let manifest = verified(output, &args.dir)?;
    let order = build_restore_order(&args.dir, &manifest)?;
    let next = format!("remove {} before you try again", args.data_dir.display());
    exit_with_hint_on_interrupt(output, next)?;
    let gone = |problem: String| {
        let hint = format!("remove {} before you try again", args.data_dir.display());
        Failure::failed(problem).hint(hint)
    };
    let restored =
        restore(&args.data_dir, order).map_err(|error| Failure::failed(error.to_string()))?;
    let restored = restored.map_err(|error| gone(error.to_string()))?;
    let (_, records) = manifest.totals();
    report_catalog(output, &manifest);
    for omission in manifest.omissions() {
        output.note(&format!("warning: the backup is incomplete: {omission}"));
    }
    if output.json() {
        return output.document(&json!({
            "data_dir": args.data_dir.display().to_string(),
            "node": restored.node_id,
            "cluster": restored.cluster_id,
            "cluster_before": manifest.cluster,
            "logs": manifest.logs.len(),
            "counters": manifest.counters.len(),
            "accounts": manifest.accounts.as_ref().map(Vec::len),
            "records": records,
            "bytes": restored.bytes,
            "omissions": manifest.omissions(),
            "damaged_ranges": restored.corrupt_ranges,
            "ids_ahead_ms": restored.ids_ahead_ms,
        }));
    }
    output.line(&format!(
        "{} {}, {}, {}, {} in {}",
        output.paint(TextStyle::Good, "restored"),
        counted(manifest.logs.len() as u64, "log"),
        counted(records, "record"),
        bytes_human(restored.bytes),
        counted(manifest.counters.len() as u64, "counter"),
        seconds_human(watch.elapsed())
    ))?;
    if restored.corrupt_ranges > 0 {
        output.note(&format!(
            "the backup is missing {} of offsets; readers are notified of each gap",
            counted(restored.corrupt_ranges, "range")
        ));
    }
    if restored.ids_ahead_ms > BACK_MS_MAX {
        output.note(&format!(
            "new ids must be higher than the ids issued earlier, so their timestamps are up to {} \
             s ahead of the clock until the clock catches up",
            restored.ids_ahead_ms.div_ceil(1000)
        ));
    }
    output.line(&format!(
        "{} now belongs to cluster {} (previously {}); start it with `pyralog serve --data-dir {}`",
        args.data_dir.display(),
        restored.cluster_id,
        manifest.cluster,
        args.data_dir.display()
    ))
}

/// Reports how the accounts, the counters and the replica counts were restored.
fn report_catalog(output: Output, manifest: &Manifest) {
    let most = manifest.logs.iter().filter_map(restored_replication).map(|it| it.replicas).max();
    match manifest.accounts.as_ref().map(Vec::len) {
        None => output.note(&format!(
            "warning: the backup has no accounts{}: any client that reaches the restored server may read and change everything until `pyralog user add` creates the first user",
            if most.is_none() { " and no replica counts" } else { "" }
        )),
        Some(0) => {}
        Some(_) if output.json() => {}
        Some(count) => output.note(&format!("{} restored, with the passwords from the backup", counted(count as u64, "account"))),
    }
    if manifest.counters.iter().any(|it| it.mode() != Ok(CounterMode::Memory)) && !output.json() {
        output.note(
            "each counter issues numbers again after `pyralog obelisk raise NAME VALUE`, where \
             VALUE is at least the last number that it has ever issued",
        );
    }
    if let Some(most) = most.filter(|_| !output.json()) {
        output.note(&format!(
            "each log now has one replica; when nodes join this server's cluster, the logs regain \
             their replica counts (up to {most})"
        ));
    }
    for log in manifest.logs.iter().filter(|it| is_memory_space(it) && it.replication.is_some()) {
        output.note(&format!(
            "warning: the in-memory space {} keeps one replica: once the nodes have joined, delete it, and run `pyralog kv create --replicas`",
            log.name
        ));
    }
}

/// Returns the replicas that a log regains. Those of an internal log depend on the size of the cluster, and an in-memory
/// space gets replicas only when it is created.
fn restored_replication(log: &LogBackup) -> Option<Replication> {
    log.replication.filter(|_| !is_internal(&log.name) && !is_memory_space(log))
}

fn is_memory_space(log: &LogBackup) -> bool {
    log.space().is_some() && log.partitions.is_empty()
}

fn build_restore_order(dir: &std::path::Path, manifest: &Manifest) -> Result<RestorePlan, Failure> {
    let logs: Result<Vec<_>, _> = manifest.logs.iter().map(|one| log(dir, one)).collect();
    let counters: Result<Vec<_>, _> = manifest.counters.iter().map(counter).collect();
    Ok(RestorePlan {
        logs: logs.map_err(Failure::failed)?,
        counters: counters.map_err(Failure::failed)?,
        accounts: manifest.account_changes().map_err(Failure::failed)?,
        ids_until_ms: manifest.ids_until_ms,
    })
}

fn log(dir: &std::path::Path, log: &LogBackup) -> Result<RestoreLog, String> {
    let (entry, key) = log.creation()?;
    let partitions = log.partitions.iter().map(|partition| {
        let folder = backup_partition_dir(dir, log.id, partition.partition);
        let tree = partition.tree.as_ref().map(|kept| {
            let nodes = kept.files.iter().map(|file| tree::name(file.first, file.next));
            let files = nodes.map(|name| folder.join(name)).collect();
            kept.checkpoint().map(|checkpoint| RestoreTree { files, checkpoint })
        });
        Ok(RestorePartition {
            partition: PartitionId::new(partition.partition),
            low: Offset::new(partition.low),
            high: Offset::new(partition.high),
            files: partition
                .files
                .iter()
                .map(|file| folder.join(name(file.first, file.next)))
                .collect(),
            tree: tree.transpose()?,
        })
    });
    let partitions = partitions.collect::<Result<_, String>>()?;
    let replicas = restored_replication(log).map(|it| (it.replicas, it.quorum));
    // If the backup does not say whether the log has gained partitions, only its settings can rule that out.
    let is_keyed = entry.config.key_index || entry.config.compaction.is_on;
    let may_have_grown = log.partitions.len() > 1 && !is_keyed && !is_internal(&log.name);
    Ok(RestoreLog {
        is_repartitioned: log.repartitioned.unwrap_or(may_have_grown),
        entry,
        key,
        space: log.space(),
        properties: log.properties(),
        replicas,
        partitions,
    })
}

fn counter(counter: &CounterBackup) -> Result<RestoreCounter, String> {
    let config = CounterConfig {
        mode: counter.mode()?,
        block: counter.block,
        interval_ms: counter.interval_ms,
    };
    Ok(RestoreCounter { name: counter.name.clone(), config, value: counter.value })
}
