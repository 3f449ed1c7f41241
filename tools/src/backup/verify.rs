//! `pyralog backup verify`: verifies every byte of a backup, without a server.

use std::path::{Path, PathBuf};

use pyralog_formats::quantity::{bytes_human, counted};
use pyralog_formats::time_spec::rfc3339;
use pyralog_text::exit::{Failure, Status};
use serde_json::json;

use super::files::{BatchFileScan, backup_partition_dir, name, walk_each};
use super::manifest::{BatchFile, Manifest, PartitionBackup};
use super::tree::{BackupFileError, BackupTreeVerifier};
use crate::output::{Output, TextStyle};

/// A corrupt file: its log, partition, path and a description of the problem.
type CorruptBackupFile = (String, u32, PathBuf, String);

/// Runs `backup verify`.
///
/// # Errors
/// Fails if `dir` holds no backup, or with exit code 4 if any file does not match the manifest.
pub(super) fn run(output: Output, dir: &Path) -> Result<(), Failure> {
    let (manifest, problems) = read(dir)?;
    let (bytes, records) = manifest.totals();
    if output.json() {
        output.document(&json!({
            "cluster": manifest.cluster,
            "taken": rfc3339(manifest.taken_us),
            "logs": manifest.logs.len(),
            "counters": manifest.counters.len(),
            "records": records,
            "bytes": bytes,
            "omissions": manifest.omissions(),
            "damaged_files": problems.iter().map(|(log, partition, path, problem)| json!({
                "log": log,
                "partition": partition,
                "file": path.display().to_string(),
                "problem": problem,
            })).collect::<serde_json::Value>(),
        }))?;
    } else if problems.is_empty() {
        output.line(&format!(
            "{} {}, {}, {} in intact files; taken {} from cluster {}",
            if manifest.omissions().is_empty() {
                output.paint(TextStyle::Good, "sound")
            } else {
                output.paint(TextStyle::Bad, "incomplete")
            },
            counted(manifest.logs.len() as u64, "log"),
            counted(records, "record"),
            bytes_human(bytes),
            rfc3339(manifest.taken_us),
            manifest.cluster
        ))?;
    } else {
        print_corrupt_files(output, &problems)?;
    }
    fail_if_corrupt(&problems)?;
    super::require_complete(&manifest.omissions())
}

/// Verifies every byte of a backup and returns its manifest.
///
/// # Errors
/// Fails like [`run`], after printing the corrupt files.
pub(crate) fn verified(output: Output, dir: &Path) -> Result<Manifest, Failure> {
    let (manifest, problems) = read(dir)?;
    if !output.json() {
        print_corrupt_files(output, &problems)?;
    }
    fail_if_corrupt(&problems).map(|()| manifest)
}

fn read(dir: &Path) -> Result<(Manifest, Vec<CorruptBackupFile>), Failure> {
    let Some(manifest) = Manifest::read(dir)? else {
        return Err(Failure::failed(format!("{} holds no complete backup", dir.display()))
            .hint("run `pyralog backup DIR` to resume an interrupted backup"));
    };
    let mut problems = Vec::new();
    for log in &manifest.logs {
        for partition in &log.partitions {
            let folder = backup_partition_dir(dir, log.id, partition.partition);
            let faults = check_partition(&folder, partition);
            problems.extend(
                faults
                    .into_iter()
                    .map(|(path, problem)| (log.name.clone(), partition.partition, path, problem)),
            );
        }
    }
    Ok((manifest, problems))
}

fn print_corrupt_files(output: Output, problems: &[CorruptBackupFile]) -> Result<(), Failure> {
    for (log, partition, path, problem) in problems {
        let word = output.paint(TextStyle::Bad, "damaged");
        output
            .line(&format!("{word} {log} partition {partition}: {}: {problem}", path.display()))?;
    }
    Ok(())
}

fn fail_if_corrupt(problems: &[CorruptBackupFile]) -> Result<(), Failure> {
    if problems.is_empty() {
        return Ok(());
    }
    let files = counted(problems.len() as u64, "damaged file");
    Err(Failure::new(Status::VerificationFailed, format!("the backup has {files}")).hint(
        "running the backup again does not repair existing files; back up into a new directory \
         while the server still has the records",
    ))
}

/// Returns the problems in a partition's files: changed content, invalid batches, or a Merkle tree that does not match
/// its checkpoint or the batches. At most one problem is reported for the tree.
fn check_partition(folder: &Path, partition: &PartitionBackup) -> Vec<BackupFileError> {
    let mut faults = Vec::new();
    let mut tree =
        partition.tree.as_ref().map(|tree| BackupTreeVerifier::new(folder.to_owned(), tree));
    for file in &partition.files {
        let path = folder.join(name(file.first, file.next));
        let walked = walk_each(&path, file.first, &mut |header, bytes| {
            if let Some(Ok(check)) = &mut tree
                && let Err(fault) = check.batch(header, bytes)
            {
                tree = Some(Err(fault));
            }
        });
        if let Err(problem) = walked.map_or_else(
            |failure| Err(failure.message().to_owned()),
            |walked| compare(&walked, file),
        ) {
            faults.push((path, problem));
        }
    }
    if let Some(tree) = tree {
        faults.extend(tree.and_then(BackupTreeVerifier::finish).err());
    }
    faults
}

/// Checks that a scanned file matches its manifest entry.
fn compare(walked: &BatchFileScan, file: &BatchFile) -> Result<(), String> {
    match &walked.fault {
        Some(fault) => Err(format!("after offset {}: {fault}", walked.file.next)),
        None if walked.file != *file => Err("the content does not match the manifest".to_owned()),
        None => Ok(()),
    }
}
