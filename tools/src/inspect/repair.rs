//! `inspect --repair`: runs a recovery with a full scan on partitions that no server is using.

use std::path::{Path, PathBuf};

use pyralog_formats::quantity::bytes_human;
use pyralog_log::ids::PartitionId;
use pyralog_log::segment::keys_name;
use pyralog_runtime::file::blocking;
use pyralog_shard::catalog::LogEntry;
use pyralog_shard::data_dir::offline::{Repaired, partition_directory, repair};
use pyralog_shard::data_dir::offline::{has_journal, lock_and_complete};
use pyralog_text::exit::Failure;
use serde_json::{Value, json};

use super::data_dir::{logs_of, read_catalog};
use super::partition::{
    IndexState, InspectDepth, MetadataFileState, PartitionReport, inspect_partition,
};
use super::{InspectTarget, is_member};
use crate::output::{Output, TextStyle};

/// A partition to repair, with its inspection report.
struct RepairCandidate {
    entry: LogEntry,
    partition: PartitionId,
    report: PartitionReport,
}

/// Prints the planned repair steps, prompts for confirmation, and performs the repair.
pub(super) fn run(output: Output, subject: &InspectTarget, yes: bool) -> Result<(), Failure> {
    let (data, only) = locate_data_dir(subject)?;
    output.require_confirmable("--repair", yes)?;
    if has_journal(&data) {
        lock_and_complete(&data).map_err(|error| Failure::failed(error.to_string()))?;
        output.note("the records in the journal have been copied to their segments");
    }
    let patients = examine(&data, only.as_deref())?;
    if patients.is_empty() && is_member(&data) {
        return Err(Failure::failed("a cluster member repairs its replicas while it runs")
            .hint("start the node, and run `pyralog log scrub LOG`"));
    }
    if is_member(&data) {
        output.note(
            "only logs that predate the cluster are checked: use `pyralog log scrub` for others",
        );
    }
    let mut work = 0;
    for patient in &patients {
        for step in steps(&patient.report) {
            output.note(&format!("{}: {step}", partition_label(&patient.entry, patient.partition)));
            work += 1;
        }
    }
    if work == 0 {
        if output.json() {
            return output.document(&json!({ "repaired": [] }));
        }
        return output.line("nothing to repair");
    }
    if !yes && !output.confirm("Type `repair` to do this:", "repair")? {
        return Err(Failure::failed("nothing was written"));
    }
    let ill: Vec<RepairCandidate> =
        patients.into_iter().filter(|patient| !steps(&patient.report).is_empty()).collect();
    for patient in &ill {
        remove_keys(&patient.report)?;
    }
    let order = ill.iter().map(|patient| (patient.entry.clone(), patient.partition)).collect();
    let repaired = repair(&data, order).map_err(|error| Failure::failed(error.to_string()))?;
    print(output, &ill, &repaired)
}

/// Returns the data directory that contains `subject`, and the partition's directory if `subject` is a partition or a
/// segment.
pub(super) fn locate_data_dir(
    subject: &InspectTarget,
) -> Result<(PathBuf, Option<PathBuf>), Failure> {
    let dir = match subject {
        InspectTarget::Data(dir) => return Ok((dir.clone(), None)),
        InspectTarget::Partition(dir) | InspectTarget::Segment { dir, .. } => dir,
    };
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.clone());
    let data =
        dir.ancestors().find(|above| blocking::exists(&above.join("node.toml")).unwrap_or(false));
    let Some(data) = data else {
        return Err(Failure::usage(format!("{} is not inside a data directory", dir.display()))
            .hint(
                "a repair needs the data directory's lock and catalog: move the partition back \
                 into its data directory first",
            ));
    };
    Ok((data.to_owned(), Some(dir.clone())))
}

/// Scans every partition to be repaired in full.
fn examine(data: &Path, only: Option<&Path>) -> Result<Vec<RepairCandidate>, Failure> {
    let (catalog, problem, _) = read_catalog(data)?;
    if let Some(problem) = problem {
        return Err(Failure::failed(format!("the catalog cannot be read: {problem}")).hint(
            "restore the `catalog` directory from a copy: it holds the configuration of the logs",
        ));
    }
    let mut patients = Vec::new();
    for log in logs_of(data, &catalog)? {
        let Some(entry) = log.entry else { continue };
        for partition in log.partitions {
            let folder = partition_directory(data, entry.id, partition);
            let absolute = std::path::absolute(&folder).unwrap_or_else(|_| folder.clone());
            if only.is_some_and(|only| only != absolute) {
                continue;
            }
            let report =
                inspect_partition(&folder, None, InspectDepth::Everything, &mut |_, _| Ok(()))?;
            patients.push(RepairCandidate { entry: entry.clone(), partition, report });
        }
    }
    match only {
        Some(only) if patients.is_empty() && !is_member(data) => Err(Failure::usage(format!(
            "{} is not a partition of any log in the catalog",
            only.display()
        ))),
        _ => Ok(patients),
    }
}

/// Returns descriptions of the repair steps that a partition needs.
fn steps(report: &PartitionReport) -> Vec<String> {
    let mut steps = Vec::new();
    if let MetadataFileState::Unusable(why) = &report.checkpoint {
        steps.push(format!("rebuilds the recovery checkpoint: {why}"));
    }
    if let MetadataFileState::Unusable(why) = &report.known {
        steps.push(format!("rebuilds the list of damaged ranges: {why}"));
    }
    let known = report.known.valid_content().map_or_default(Vec::as_slice);
    for damage in report.damages().iter().filter(|damage| !known.contains(damage)) {
        let bytes = damage.positions.end.get() - damage.positions.start.get();
        steps.push(format!(
            "quarantines {damage} ({}); reads of this range report it as damaged",
            bytes_human(bytes)
        ));
    }
    for segment in &report.segments {
        let base = segment.found.base;
        if let Some(cut) = segment.scan.as_ref().and_then(|survey| survey.truncation.as_ref()) {
            steps.push(format!(
                "truncates the log at offset {}, before incomplete writes",
                cut.offset
            ));
        }
        match &segment.index {
            IndexState::Unusable(why) => {
                steps.push(format!("rebuilds the index of segment {base}: {why}"));
            }
            IndexState::Missing if segment.found.next.is_some() => {
                steps.push(format!("builds the missing index of segment {base}"));
            }
            _ => {}
        }
        if let IndexState::Unusable(why) = &segment.keys {
            steps.push(format!(
                "removes the key index of segment {base}, which the server will rebuild: {why}"
            ));
        }
    }
    steps
}

/// Removes unusable key indexes. Recovery does not check them, but the server rebuilds missing ones.
fn remove_keys(report: &PartitionReport) -> Result<(), Failure> {
    for segment in &report.segments {
        if matches!(segment.keys, IndexState::Unusable(_)) {
            let path = report.dir.join(keys_name(segment.found.base));
            blocking::remove_file(&path).map_err(|error| {
                Failure::failed(format!("cannot remove {}: {error}", path.display()))
            })?;
        }
    }
    Ok(())
}

fn partition_label(entry: &LogEntry, partition: PartitionId) -> String {
    format!("{} partition {partition}", entry.name)
}

fn print(output: Output, ill: &[RepairCandidate], repaired: &[Repaired]) -> Result<(), Failure> {
    let mut failed = 0;
    let mut rows: Vec<Value> = Vec::new();
    for (patient, done) in ill.iter().zip(repaired) {
        let name = partition_label(&patient.entry, patient.partition);
        match &done.outcome {
            Ok(report) => {
                rows.push(json!({
                    "log": patient.entry.name,
                    "partition": patient.partition.get(),
                    "scanned_bytes": report.scanned_bytes,
                    "damaged": report.corrupt_ranges.len(),
                    "damaged_new": report.new_corrupt_ranges,
                    "low": report.low.get(),
                    "end": report.end.get(),
                }));
                if !output.json() {
                    output.line(&format!(
                        "{} {name}: {} read, offsets {} to {}, {} newly damaged",
                        output.paint(TextStyle::Good, "repaired"),
                        bytes_human(report.scanned_bytes),
                        report.low,
                        report.end,
                        report.new_corrupt_ranges
                    ))?;
                }
            }
            Err(problem) => {
                failed += 1;
                output.note(&format!("{name}: {problem}"));
            }
        }
    }
    if output.json() {
        output.document(&json!({ "repaired": rows }))?;
    }
    if failed > 0 {
        return Err(Failure::failed(format!("{failed} partitions could not be repaired")));
    }
    Ok(())
}
