//! The state that an auditor persists between runs: for each partition, the last signed checkpoint and one entry per
//! batch.
//!
//! ```text
//! DIR/<cluster>-<log id>-<partition>.entries   56 bytes per batch: leaf 32, records u64, digest 16
//! DIR/<cluster>-<log id>-<partition>.json      name of the log, batches that count, the checkpoint
//! DIR/lock                                     held by the auditor that runs
//! ```
//!
//! The entries are synced before the checkpoint that covers them is written, so the checkpoint alone determines how
//! many entries are valid.

use std::fs::{self, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use pyralog_formats::hex::to_hex;
use pyralog_log::ids::Offset;
use pyralog_log::merkle::Hash;
use pyralog_log::proof::audit::{ENTRY_BYTES, Entry};
use pyralog_log::proof::auditor::Alarm;
use pyralog_log::proof::{CHECKPOINT_BYTES, SignedCheckpoint, Subject};
use pyralog_runtime::file::FileLock;
use pyralog_runtime::file::blocking::{self, LockOutcome};
use pyralog_text::exit::Failure;
use serde::{Deserialize, Serialize};

use crate::limits::LOCK_BYTES_MAX;

/// Maximum size of a partition's state file, in bytes. The file holds a hex-encoded checkpoint and a log name.
const STATE_BYTES_MAX: u64 = 16 << 10;

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StateFile {
    log: String,
    batches: u64,
    /// The signed checkpoint in hex, split into chunks of 32 bytes.
    checkpoint: Vec<String>,
}

/// The saved audit state of one partition.
#[derive(Debug)]
pub(super) struct PartitionAuditState {
    entries: PathBuf,
    file: PathBuf,
    log: String,
    /// Number of entries already written to the entries file.
    saved: usize,
    /// The checkpoint that was last saved.
    last: Option<SignedCheckpoint>,
}

/// The last checkpoint, and the entries of the batches that it covers.
type SavedAuditProgress = (SignedCheckpoint, Vec<Entry>);

/// A previously audited partition.
#[derive(Clone, Debug)]
pub(super) struct AuditedPartition {
    /// The cluster, log and partition of the saved checkpoint.
    pub(super) subject: Subject,
    /// The name of the log at the time of the audit.
    pub(super) log: String,
    /// The end offset of the audited range.
    pub(super) end: Offset,
    /// The path of the state file.
    pub(super) file: PathBuf,
}

/// Creates the state directory if needed and locks it, because two auditors would overwrite each other's files.
///
/// # Errors
/// Fails if the directory cannot be created or another auditor holds the lock.
pub(super) fn lock(directory: &Path) -> Result<FileLock, Failure> {
    blocking::create_dir_all(directory).map_err(|error| failed(directory, &error))?;
    let path = directory.join("lock");
    match blocking::lock(&path, LOCK_BYTES_MAX).map_err(|error| failed(&path, &error))? {
        LockOutcome::Acquired(lock) => Ok(lock),
        LockOutcome::Contended { .. } => Err(Failure::failed(format!(
            "another audit is running with the state directory {}",
            directory.display()
        ))),
    }
}

/// Returns every partition that has a saved state in `directory`.
///
/// # Errors
/// Fails if the directory cannot be read or a state file is corrupt.
pub(super) fn list_audited_partitions(directory: &Path) -> Result<Vec<AuditedPartition>, Failure> {
    let entries = blocking::list_dir(directory).map_err(|error| failed(directory, &error))?;
    let mut found = Vec::new();
    for entry in entries.iter().filter(|entry| is_state(&entry.name)) {
        let path = directory.join(&entry.name);
        let Some((log, _, checkpoint)) = read_state(&path)? else { continue };
        let (subject, end) =
            (Subject::of(checkpoint.checkpoint()), checkpoint.checkpoint().end_offset);
        found.push(AuditedPartition { subject, log, end, file: path });
    }
    Ok(found)
}

/// Returns whether `name` has the form of a partition's state file name.
fn is_state(name: &str) -> bool {
    let ids = name.strip_suffix(".json").map(|ids| ids.split('-').map(str::parse::<u64>));
    ids.is_some_and(|ids| ids.flatten().count() == 3)
}

/// Reads the log name, batch count and checkpoint from a state file. Returns `None` if the file does not exist.
fn read_state(path: &Path) -> Result<Option<(String, u64, SignedCheckpoint)>, Failure> {
    let Some(text) = read_small(path)? else { return Ok(None) };
    let file: StateFile = serde_json::from_str(&text).map_err(|_| corrupt_state_error(path))?;
    let checkpoint = decode(&file.checkpoint).ok_or_else(|| corrupt_state_error(path))?;
    Ok(Some((file.log, file.batches, checkpoint)))
}

impl PartitionAuditState {
    /// Opens the state of a partition in `directory`, and returns it with the saved checkpoint and entries, if any.
    ///
    /// # Errors
    /// Fails if the state exists but is unreadable or corrupt.
    pub(super) fn open(
        directory: &Path,
        subject: Subject,
        log: &str,
    ) -> Result<(Self, Option<SavedAuditProgress>), Failure> {
        let name = format!("{}-{}-{}", subject.cluster, subject.log, subject.partition);
        let mut state = Self {
            entries: directory.join(format!("{name}.entries")),
            file: directory.join(format!("{name}.json")),
            log: log.to_owned(),
            saved: 0,
            last: None,
        };
        let Some((_, batches, checkpoint)) = read_state(&state.file)? else {
            return Ok((state, None));
        };
        let damaged = || corrupt_state_error(&state.file);
        let entries = read_entries(&state.entries, batches)?.ok_or_else(damaged)?;
        if checkpoint.checkpoint().tree_size != batches
            || Subject::of(checkpoint.checkpoint()) != subject
        {
            return Err(damaged());
        }
        (state.saved, state.last) = (entries.len(), Some(checkpoint));
        Ok((state, Some((checkpoint, entries))))
    }

    /// Returns the path of the file that holds the checkpoint.
    pub(super) fn file(&self) -> &Path {
        &self.file
    }

    /// Durably saves the auditor's checkpoint and entries, unless this checkpoint is already saved.
    ///
    /// # Errors
    /// Fails if a file cannot be written. The previous state then remains valid.
    pub(super) fn save(
        &mut self,
        last: &SignedCheckpoint,
        entries: &[Entry],
    ) -> Result<(), Failure> {
        if self.last.as_ref() == Some(last) {
            return Ok(());
        }
        let new: Vec<u8> =
            entries[self.saved.min(entries.len())..].iter().flat_map(Entry::encode).collect();
        let start = (self.saved * ENTRY_BYTES) as u64;
        let write = || {
            let mut file =
                OpenOptions::new().write(true).create(true).truncate(false).open(&self.entries)?;
            // An earlier run may have left entries beyond the saved checkpoint. Discard them.
            file.set_len(start)?;
            file.seek(SeekFrom::Start(start))?;
            file.write_all(&new)?;
            file.sync_all()
        };
        write().map_err(|error| failed(&self.entries, &error))?;
        let file = StateFile {
            log: self.log.clone(),
            batches: entries.len() as u64,
            checkpoint: last.encode().chunks(32).map(to_hex).collect(),
        };
        let text = serde_json::to_string_pretty(&file)
            .expect("strings and numbers always serialize to JSON");
        replace(&self.file, text.as_bytes())?;
        (self.saved, self.last) = (entries.len(), Some(*last));
        Ok(())
    }

    /// Writes the evidence of an alarm to a file next to the state file. Returns the path of the evidence file, or
    /// `None` if the alarm has no evidence.
    ///
    /// # Errors
    /// Fails if the evidence file cannot be written.
    pub(super) fn save_evidence(&self, alarm: &Alarm) -> Result<Option<PathBuf>, Failure> {
        let Some(evidence) = &alarm.evidence else { return Ok(None) };
        let bytes = evidence.encode();
        let name = &to_hex(blake3_of(&bytes).as_bytes())[..16];
        let path = self.file.with_extension(format!("{name}.equivocation"));
        replace(&path, &bytes)?;
        Ok(Some(path))
    }
}

fn blake3_of(bytes: &[u8]) -> Hash {
    let (hash, _) =
        pyralog_log::proof::notary::hash_of(bytes).expect("reading from a byte slice cannot fail");
    Hash::new(hash)
}

/// Decodes a signed checkpoint from its hex chunks.
fn decode(pieces: &[String]) -> Option<SignedCheckpoint> {
    let hashes: Option<Vec<Hash>> = pieces.iter().map(|piece| Hash::from_hex(piece)).collect();
    let bytes: Vec<u8> = hashes?.iter().flat_map(|hash| *hash.as_bytes()).collect();
    SignedCheckpoint::decode(&bytes).ok()
}

const _: () = assert!(
    CHECKPOINT_BYTES.is_multiple_of(32),
    "a checkpoint must split into whole 32-byte chunks"
);

/// Reads a small text file. Returns `None` if it does not exist.
fn read_small(path: &Path) -> Result<Option<String>, Failure> {
    let mut text = String::new();
    let opened = OpenOptions::new().read(true).open(path);
    match opened.and_then(|file| file.take(STATE_BYTES_MAX).read_to_string(&mut text)) {
        Ok(_) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed(path, &error)),
    }
}

/// Reads the first `count` entries of the file. Returns `None` if it has fewer.
fn read_entries(path: &Path, count: u64) -> Result<Option<Vec<Entry>>, Failure> {
    let bytes = count.saturating_mul(ENTRY_BYTES as u64);
    let mut content = Vec::new();
    let opened = OpenOptions::new().read(true).open(path);
    match opened.and_then(|file| file.take(bytes).read_to_end(&mut content)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && count == 0 => Ok(Some(Vec::new())),
        Err(error) => Err(failed(path, &error)),
        Ok(found) if found as u64 != bytes => Ok(None),
        Ok(_) => Ok(Some(content.as_chunks::<ENTRY_BYTES>().0.iter().map(Entry::decode).collect())),
    }
}

/// Atomically replaces the file with `bytes`. After a crash it has either the old or the new content.
fn replace(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    let staged = path.with_extension("new");
    let write = || {
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).open(&staged)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&staged, path)?;
        match path.parent() {
            Some(parent) => OpenOptions::new().read(true).open(parent)?.sync_all(),
            None => Ok(()),
        }
    };
    write().map_err(|error| failed(path, &error))
}

/// Returns the error for a corrupt state file.
pub(super) fn corrupt_state_error(path: &Path) -> Failure {
    Failure::failed(format!("{} is corrupt", path.display()))
        .hint("restore the file from a backup, or start a new audit in another --state directory")
}

fn failed(path: &Path, error: &io::Error) -> Failure {
    Failure::failed(format!("{}: {error}", path.display()))
}
