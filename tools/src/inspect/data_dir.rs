//! Inspects a whole data directory: its identity, the logs in its catalog, and each partition.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use pyralog_log::ids::{LogId, PartitionId};
use pyralog_log::inspect::SegmentScanItem;
use pyralog_log::segment::segment_name;
use pyralog_shard::catalog::{Catalog, LogEntry};
use pyralog_shard::data_dir::offline::{CatalogReader, partition_directory};
use pyralog_shard::data_dir::{NodeIdentityFile, identity_of};
use pyralog_text::exit::Failure;
use pyralog_wire::LogStorage;

use super::files::{ReadAheadFile, list};
use super::partition::{InspectDepth, PartitionReport, inspect_partition};
use super::{fail_on_corruption, show};
use crate::output::Output;

/// A log in the data directory. `entry` is `None` if the log has a directory but is not in the catalog.
#[derive(Debug)]
pub(super) struct InspectedLog {
    pub(super) id: LogId,
    pub(super) entry: Option<LogEntry>,
    pub(super) partitions: Vec<PartitionId>,
}

/// The result of inspecting a data directory.
#[derive(Debug)]
pub(super) struct DataReport {
    pub(super) dir: PathBuf,
    pub(super) identity: Option<NodeIdentityFile>,
    /// The error that prevented reading the whole catalog, if any.
    pub(super) catalog_problem: Option<String>,
    pub(super) catalog: PartitionReport,
    pub(super) logs: Vec<(InspectedLog, Vec<PartitionReport>)>,
}

/// Inspects the data directory `dir` and prints the report.
pub(super) fn run(
    output: Output,
    dir: &Path,
    depth: InspectDepth,
    batches: bool,
) -> Result<(), Failure> {
    let (catalog, problem, commands) = read_catalog(dir)?;
    let mut logs = Vec::new();
    for log in logs_of(dir, &catalog)? {
        let mut reports = Vec::new();
        for partition in &log.partitions {
            let folder = partition_directory(dir, log.id, *partition);
            if batches {
                show::title(output, &folder)?;
            }
            reports.push(inspect_partition(
                &folder,
                None,
                depth,
                &mut show::batches(output, batches),
            )?);
        }
        logs.push((log, reports));
    }
    let identity = identity_of(dir).map_err(|error| Failure::failed(error.to_string()))?;
    let dir = dir.to_owned();
    let report = DataReport { dir, identity, catalog_problem: problem, catalog: commands, logs };
    show::data(output, &report, depth)?;
    if let Some(problem) =
        report.catalog_problem.as_ref().filter(|_| !report.catalog.changed_during_read())
    {
        return Err(Failure::failed(format!("the catalog cannot be read: {problem}")));
    }
    let all = report.logs.iter().flat_map(|(_, reports)| reports).chain([&report.catalog]);
    fail_on_corruption(&all.collect::<Vec<_>>())
}

/// Reads as much of the catalog as possible. Returns the catalog, the error that stopped the read (if any), and the
/// report on the catalog's own partition. The catalog's partition is always scanned in full, because it is small and
/// the log names depend on every command.
pub(super) fn read_catalog(
    data: &Path,
) -> Result<(Catalog, Option<String>, PartitionReport), Failure> {
    let dir = data.join("catalog");
    let (mut reader, mut problem) = (CatalogReader::default(), None);
    let report = inspect_partition(&dir, None, InspectDepth::Everything, &mut |found, seen| {
        let (SegmentScanItem::Batch { header, position }, None) = (seen, &problem) else {
            return Ok(());
        };
        let Some(mut source) = ReadAheadFile::open(&dir.join(segment_name(found.base)))? else {
            return Ok(());
        };
        let bytes = source.read(position.get(), header.total_len())?;
        problem = reader.replay_batch(bytes).err();
        Ok(())
    })?;
    let lost = report.damages().first().map(|damage| format!("its {damage} are damaged"));
    Ok((reader.into_catalog(), problem.or(lost), report))
}

/// Returns the logs that are in the catalog or have a directory, sorted by id.
pub(super) fn logs_of(data: &Path, catalog: &Catalog) -> Result<Vec<InspectedLog>, Failure> {
    let mut logs = BTreeMap::new();
    for entry in catalog.iter() {
        let count = match entry.config.storage {
            LogStorage::Durable => entry.config.partitions,
            LogStorage::Memory => 0,
        };
        let partitions = (0..count).map(PartitionId::new).collect();
        logs.insert(
            entry.id,
            InspectedLog { id: entry.id, entry: Some(entry.clone()), partitions },
        );
    }
    for (name, _) in list(&data.join("logs"))? {
        let Ok(id) = name.parse().map(LogId::new) else { continue };
        let folder = list(&data.join("logs").join(&name))?;
        let numbers = folder.iter().filter_map(|(name, _)| name.parse().ok());
        logs.entry(id).or_insert_with(|| {
            let mut partitions: Vec<_> = numbers.map(PartitionId::new).collect();
            partitions.sort_unstable();
            InspectedLog { id, entry: None, partitions }
        });
    }
    Ok(logs.into_values().collect())
}
