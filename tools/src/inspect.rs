//! `pyralog inspect`: what is in a segment, a partition or a data directory, read off the disk.
//!
//! It needs no core, no lock and no leave to write: ordinary reads, and the walk of recovery (`pyralog_log::inspect`). So it
//! may run beside a server; what changes while it is read is named, and not called damage. Only `--repair` writes, and
//! that is a recovery that reads everything, under the lock of the directory.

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

use crate::args::InspectArgs;
use crate::exit::Failure;
use crate::output::Output;
use crate::session::Session;
use files::unreadable;
use partition::{Depth, PartitionReport, gather};

/// What the path names.
#[derive(Debug, PartialEq, Eq)]
enum Subject {
    Segment { dir: PathBuf, base: Offset },
    Partition(PathBuf),
    Data(PathBuf),
}

/// Runs the command.
///
/// # Errors
/// If something cannot be read, or is damaged (exit code 1).
pub(crate) fn run(session: &Session, args: &InspectArgs) -> Result<(), Failure> {
    let output = session.output;
    let subject = subject(&args.path)?;
    let depth = if args.verify || args.batches { Depth::Everything } else { Depth::Summary };
    if args.repair {
        return repair::run(output, &subject, args.yes);
    }
    match subject {
        Subject::Segment { dir, base } => {
            one(output, &dir, Some(base), Depth::Everything, args.batches)
        }
        Subject::Partition(dir) => one(output, &dir, None, depth, args.batches),
        Subject::Data(dir) => data_dir::run(output, &dir, depth, args.batches),
    }
}

/// Returns the offset after the last record in the folder of a partition. It reads the newest segment, and changes nothing.
///
/// # Errors
/// If the folder cannot be read.
pub(crate) fn end_on_disk(dir: &Path) -> Result<Offset, Failure> {
    if !blocking::is_dir(dir).unwrap_or(false) {
        return Ok(Offset::ZERO);
    }
    let summary = gather(dir, None, Depth::Summary, &mut |_, _| Ok(()))?;
    let Some(newest) = summary.segments.last() else {
        return Ok(summary.end().unwrap_or_default());
    };
    let report = gather(dir, Some(newest.found.base), Depth::Everything, &mut |_, _| Ok(()))?;
    Ok(report.end().unwrap_or_default())
}

/// A partition, or one segment of it.
fn one(
    output: Output,
    dir: &Path,
    only: Option<Offset>,
    depth: Depth,
    batches: bool,
) -> Result<(), Failure> {
    let mut batch = show::batches(output, batches);
    let report = gather(dir, only, depth, &mut batch)?;
    if let Some(base) = only.filter(|_| report.segments.is_empty()) {
        return Err(Failure::failed(format!("segment {base} went away while it was looked for")));
    }
    show::partition(output, &report)?;
    verdict(&[&report])
}

/// How the command ends, given what was found.
fn verdict(found: &[&PartitionReport]) -> Result<(), Failure> {
    let ranges: usize = found.iter().map(|report| report.damages().len()).sum();
    let files: usize = found.iter().map(|report| report.wrong_files()).sum();
    let counted = |count, one: &str, more: &str| match count {
        0 => None,
        1 => Some(format!("1 {one}")),
        _ => Some(format!("{count} {more}")),
    };
    let wrong: Vec<String> = [
        counted(ranges, "damaged range", "damaged ranges"),
        counted(files, "wrong file beside the records", "wrong files beside the records"),
    ]
    .into_iter()
    .flatten()
    .collect();
    if wrong.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(wrong.join(", ")).hint(if found.iter().any(|report| report.moves()) {
        "files changed meanwhile, which may be a server at work: look again"
    } else if ranges > 0 {
        "`pyralog inspect DATA-DIR --repair`, with the server stopped, quarantines what is damaged; a backup has what is lost"
    } else {
        "`--repair` makes neither a manifest nor a tree again: docs/concepts/proofs.md and docs/operate/running.md say what to do"
    }))
}

/// What is at `path`.
fn subject(path: &Path) -> Result<Subject, Failure> {
    if !blocking::is_dir(path).map_err(|error| unreadable(path, &error))? {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let Some(base) = parse_segment_name(name) else {
            return Err(Failure::usage(format!("{} is no segment file", path.display())).hint(
                "a segment is called by its first offset, 20 digits and .seg; other files are shown with their partition",
            ));
        };
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        return Ok(Subject::Segment { dir: dir.to_owned(), base });
    }
    let names = files::list(path)?;
    let has = |wanted: &str| names.iter().any(|(name, _)| name == wanted);
    if has("node.toml") {
        return Ok(Subject::Data(path.to_owned()));
    }
    let segments = names.iter().any(|(name, _)| parse_segment_name(name).is_some());
    if segments || has(pyralog_log::checkpoint::CHECKPOINT_NAME) {
        return Ok(Subject::Partition(path.to_owned()));
    }
    Err(Failure::usage(format!("{} is neither a partition nor a data directory", path.display()))
        .hint("a data directory has a node.toml; a partition, <data>/logs/<log id>/<number>, has segments"))
}

/// Whether a data directory has users, as far as its files tell: those of a cluster are known only to a running server.
pub(crate) fn has_accounts(data: &Path) -> bool {
    data.join("cluster").exists() || catalog(data).is_some_and(|it| !it.accounts().are_open())
}

/// Returns the catalog in the data directory of a single server, or `None` if the directory is new or unreadable.
pub(crate) fn catalog(data: &Path) -> Option<Catalog> {
    data_dir::read_catalog(data).ok().map(|(catalog, ..)| catalog)
}
