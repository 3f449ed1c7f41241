//! `pyralog cluster recover` and `pyralog partition recover`: the recoveries that may lose records, with their reports.

use std::path::Path;

use pyralog_log::ids::Offset;
use pyralog_shard::data_dir::offline::recover::{
    RecoveryMode, RecoveryReport, recover, recover_replicas,
};
use pyralog_text::exit::Failure;
use serde_json::json;

use crate::inspect::end_on_disk;
use crate::output::{Output, TextStyle};

/// A partition and the offset after its last record on this node. `end` is `None` if this node has no replica.
struct PartitionEnd<'a> {
    log: &'a str,
    partition: usize,
    replicas: usize,
    end: Option<u64>,
}

/// Runs `cluster recover` on the data directory `data`.
///
/// # Errors
/// Fails if a server is using the directory, it does not belong to a cluster, or it cannot be read or written.
pub(crate) fn run(output: Output, data: &Path, mode: RecoveryMode) -> Result<(), Failure> {
    let run = |mode| {
        recover(data, mode).map_err(|error| error.to_string()).flatten().map_err(Failure::failed)
    };
    // Build the report with a dry run first, so that nothing is changed if the report cannot be built.
    let report = run(RecoveryMode::DryRun)?;
    let ends = partition_ends(&report)?;
    if report.removed.is_empty() {
        return Err(Failure::failed(
            "this node is the only member of its cluster, so there is nothing to recover",
        ));
    }
    let is_forced = mode == RecoveryMode::Force;
    if is_forced {
        run(mode)?;
    }
    if output.json() {
        let partition = |it: &PartitionEnd<'_>| json!({ "log": it.log, "partition": it.partition, "replicas": it.replicas, "end": it.end });
        let counter =
            |(name, reserved): &(String, u64)| json!({ "name": name, "reserved": reserved });
        return output.document(&json!({
            "recovered": is_forced,
            "removed": report.removed,
            "partitions": ends.iter().map(partition).collect::<Vec<_>>(),
            "counters": report.counters.iter().map(counter).collect::<Vec<_>>(),
        }));
    }
    print_losses(output, &ends)?;
    let removed = report.removed.join(", ");
    if is_forced {
        output.line(&format!(
            "{} the cluster without {removed}. Next:",
            output.paint(TextStyle::Good, "recovered")
        ))?;
        print_next_steps(output, data, &report)
    } else {
        output.line(&format!("Nothing has changed. If {removed} will never run again, repeat the command with --force."))
    }
}

/// Runs `partition recover` on the data directory `data`.
///
/// # Errors
/// Like [`run`].
pub(crate) fn replicas(output: Output, data: &Path, mode: RecoveryMode) -> Result<(), Failure> {
    let run = |mode| {
        let lost = recover_replicas(data, mode);
        lost.map_err(|error| error.to_string()).flatten().map_err(Failure::failed)
    };
    let (mut rows, mut documents) = (Vec::new(), Vec::new());
    for lost in run(RecoveryMode::DryRun)? {
        let (partition, had) = (lost.partition.get(), lost.committed.get());
        let end = end_on_disk(&lost.directory)?.get();
        documents
            .push(json!({ "log": lost.log, "partition": partition, "committed": had, "end": end }));
        rows.push(vec![lost.log, partition.to_string(), had.to_string(), end.to_string()]);
    }
    let is_forced = mode == RecoveryMode::Force;
    if is_forced {
        run(mode)?;
    }
    if output.json() {
        return output.document(&json!({ "recovered": is_forced, "replicas": documents }));
    }
    if rows.is_empty() {
        return output.line("No replica on this node had lost state when the node last ran.");
    }
    output.table(&["LOG", "PARTITION", "HAD AT LEAST", "ENDS AT"], &rows)?;
    output.line(
        "\nEach partition continues from the end of the replica with the newest history. Later \
         records are lost, even if they were acknowledged, and their offsets are reused.",
    )?;
    output.line(if is_forced {
        "The loss is accepted. Start the node; a partition resumes when all its replicas respond."
    } else {
        "Nothing has changed. If a partition has no leader although all nodes run, repeat the \
         command with --force."
    })
}

fn partition_ends(report: &RecoveryReport) -> Result<Vec<PartitionEnd<'_>>, Failure> {
    let mut ends = Vec::new();
    for log in &report.logs {
        for (partition, folder) in log.partitions.iter().enumerate() {
            let end = folder.as_deref().map(end_on_disk).transpose()?.map(Offset::get);
            ends.push(PartitionEnd { log: &log.name, partition, replicas: log.replicas, end });
        }
    }
    Ok(ends)
}

fn print_losses(output: Output, ends: &[PartitionEnd<'_>]) -> Result<(), Failure> {
    let row = |it: &PartitionEnd<'_>| {
        let loss = match it.end {
            None => "all records: this node has no replica".to_owned(),
            Some(_) if it.replicas == 1 => "nothing".to_owned(),
            Some(end) => format!("records from offset {end} on, if there were any"),
        };
        vec![it.log.to_owned(), it.partition.to_string(), loss]
    };
    output.table(&["LOG", "PARTITION", "LOST"], &ends.iter().map(row).collect::<Vec<_>>())?;
    output.line(
        "\nChanges to logs, accounts and counters that had not reached this node are lost too.",
    )
}

fn print_next_steps(output: Output, data: &Path, report: &RecoveryReport) -> Result<(), Failure> {
    output.line(&format!("  pyralog serve --data-dir {}", data.display()))?;
    for (name, reserved) in &report.counters {
        output.line(&format!(
            "  pyralog obelisk raise {name} VALUE    # VALUE must exceed every issued number; \
             this node knows of numbers below {reserved}"
        ))?;
    }
    output.line(&format!(
        "  pyralog cluster token --data-dir {}    # join new nodes to restore the logs' replicas",
        data.display()
    ))
}
