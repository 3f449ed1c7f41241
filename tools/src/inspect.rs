//! `pyralog inspect`: shows the contents of a segment, a partition or a data directory, read directly from disk.
//!
//! Inspection needs no shard, lock or write permission: it uses ordinary reads and the recovery scanner
//! (`pyralog_log::inspect`). It can therefore run while a server is running. Files that change during the read are
//! reported as changed, not as corrupt. Only `--repair` writes: it locks the data directory and runs a recovery with a
//! full scan.

mod data_dir;
mod files;
mod partition;
mod repair;
mod root;
mod show;

use std::path::{Path, PathBuf};

use pyralog_log::ids::Offset;
use pyralog_log::segment::parse_segment_name;
use pyralog_runtime::file::blocking;
use pyralog_shard::catalog::Catalog;
use pyralog_shard::data_dir::offline::has_journal;
use pyralog_text::exit::Failure;

use crate::args::InspectArgs;
use crate::output::Output;
use crate::session::Session;
use files::unreadable;
use partition::{InspectDepth, PartitionReport, inspect_partition};

/// The segment, partition or data directory that the path refers to.
#[derive(Debug, PartialEq, Eq)]
enum InspectTarget {
    Segment { dir: PathBuf, base: Offset },
    Partition(PathBuf),
    Data(PathBuf),
}

/// Runs `inspect`.
///
/// # Errors
/// Fails with exit code 1 if a file is unreadable or corrupt.
pub(crate) fn run(session: &Session, args: &InspectArgs) -> Result<(), Failure> {
    let output = session.output;
    let subject = resolve_inspect_target(&args.path)?;
    let depth =
        if args.verify || args.batches { InspectDepth::Everything } else { InspectDepth::Summary };
    if args.repair {
        return repair::run(output, &subject, args.yes);
    }
    if repair::locate_data_dir(&subject).is_ok_and(|(data, _)| has_journal(&data)) {
        output.note("the newest records may be only in the journal, which is not inspected; a start or --repair copies them to their segments");
    }
    match subject {
        InspectTarget::Segment { dir, base } => inspect_and_print_partition(
            output,
            &dir,
            Some(base),
            InspectDepth::Everything,
            args.batches,
        ),
        InspectTarget::Partition(dir) => {
            inspect_and_print_partition(output, &dir, None, depth, args.batches)
        }
        InspectTarget::Data(dir) => data_dir::run(output, &dir, depth, args.batches),
    }
}

/// Returns the offset after the last record in a partition's directory. Reads the newest segment and modifies nothing.
///
/// # Errors
/// Fails if the directory cannot be read.
pub(crate) fn end_on_disk(dir: &Path) -> Result<Offset, Failure> {
    if !blocking::is_dir(dir).unwrap_or(false) {
        return Ok(Offset::ZERO);
    }
    let summary = inspect_partition(dir, None, InspectDepth::Summary, &mut |_, _| Ok(()))?;
    let Some(newest) = summary.segments.last() else {
        return Ok(summary.end().unwrap_or_default());
    };
    let report =
        inspect_partition(dir, Some(newest.found.base), InspectDepth::Everything, &mut |_, _| {
            Ok(())
        })?;
    Ok(report.end().unwrap_or_default())
}

/// Inspects and prints a partition, or only the segment whose base offset is `only`.
fn inspect_and_print_partition(
    output: Output,
    dir: &Path,
    only: Option<Offset>,
    depth: InspectDepth,
    batches: bool,
) -> Result<(), Failure> {
    let mut batch = show::batches(output, batches);
    let report = inspect_partition(dir, only, depth, &mut batch)?;
    if let Some(base) = only.filter(|_| report.segments.is_empty()) {
        return Err(Failure::failed(format!("segment {base} was removed before it could be read")));
    }
    show::partition(output, &report)?;
    fail_on_corruption(&[&report])
}

/// Fails if any report contains corrupt ranges or invalid metadata files.
fn fail_on_corruption(found: &[&PartitionReport]) -> Result<(), Failure> {
    let ranges: usize = found.iter().map(|report| report.damages().len()).sum();
    let files: usize = found.iter().map(|report| report.invalid_file_count()).sum();
    let wrong = [(ranges, "damaged range"), (files, "invalid auxiliary file")];
    let wrong: Vec<String> = (wrong.into_iter().filter(|(count, _)| *count > 0))
        .map(|(count, what)| format!("{count} {what}{}", if count == 1 { "" } else { "s" }))
        .collect();
    if wrong.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(wrong.join(", ")).hint(if found.iter().any(|report| report.changed_during_read()) {
        "files changed during the inspection, possibly because a server is running: run the \
         command again"
    } else if ranges > 0 {
        "stop the server and run `pyralog inspect DATA-DIR --repair` to quarantine the corrupt \
         data; restore lost records from a backup"
    } else {
        "`--repair` cannot rebuild a manifest or a Merkle tree: see docs/concepts/proofs.md and \
         docs/operate/running.md"
    }))
}

/// Determines whether `path` is a segment file, a partition or a data directory.
fn resolve_inspect_target(path: &Path) -> Result<InspectTarget, Failure> {
    if !blocking::is_dir(path).map_err(|error| unreadable(path, &error))? {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let Some(base) = parse_segment_name(name) else {
            return Err(Failure::usage(format!("{} is not a segment file", path.display())).hint(
                "a segment file is named after its first offset: 20 digits and .seg; to see other \
                 files, inspect their partition",
            ));
        };
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        return Ok(InspectTarget::Segment { dir: dir.to_owned(), base });
    }
    let names = files::list(path)?;
    let has = |wanted: &str| names.iter().any(|(name, _)| name == wanted);
    if has("node.toml") {
        return Ok(InspectTarget::Data(path.to_owned()));
    }
    let segments = names.iter().any(|(name, _)| parse_segment_name(name).is_some());
    if segments || has(pyralog_log::checkpoint::CHECKPOINT_NAME) {
        return Ok(InspectTarget::Partition(path.to_owned()));
    }
    Err(Failure::usage(format!("{} is neither a partition nor a data directory", path.display()))
        .hint("a data directory has a node.toml; a partition, <data>/logs/<log id>/<number>, has segments"))
}

/// Returns whether the files in a data directory show that the server has user accounts. A cluster node is assumed to
/// have accounts, because a cluster's accounts can be determined only by a running server.
pub(crate) fn has_accounts(data: &Path) -> bool {
    is_member(data) || catalog(data).is_some_and(|it| !it.accounts().has_no_users())
}

/// Returns whether the data directory belongs to a cluster, whose catalog is in the global Raft group.
fn is_member(data: &Path) -> bool {
    data.join("cluster").exists()
}

/// Returns the catalog in the data directory of a single server, or `None` if the directory is new or unreadable.
pub(crate) fn catalog(data: &Path) -> Option<Catalog> {
    data_dir::read_catalog(data).ok().map(|(catalog, ..)| catalog)
}
