//! `pyralog backup`: copies the records, logs and counters of a running server into self-verifying files.
//!
//! All data is read through the native protocol, so a backup needs no access to the server's disk and sees the same
//! data as readers. Batches are kept in their stored form, so a restored log is byte-identical. Copying segment files
//! instead would have three drawbacks: each file would be from a different point in time, the files contain records
//! that readers may not see yet, and they are only accessible on the server's host.

mod copy;
pub(crate) mod files;
pub(crate) mod manifest;
mod source;
pub(crate) mod tree;
mod verify;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use pyralog_client::{ClientError, Integrity, LogDescription, LogStorage, PartitionId};
use pyralog_formats::hex::to_hex;
use pyralog_formats::quantity::{bytes_human, counted, seconds_human};
use pyralog_runtime::file::FileLock;
use pyralog_runtime::file::blocking::{self, LockOutcome};
use pyralog_shard::catalog::{self, Command};
use pyralog_text::exit::Failure;
use serde_json::json;

use crate::args::{BackupArgs, BackupCommand};
use crate::connect::{Connected, connect, explain};
use crate::id_command::issued_unix_ms;
use crate::limits::{BACKUP_ID_MARGIN_MS, LOCK_BYTES_MAX};
use crate::output::{Output, TextStyle};
use crate::progress::interrupt::exit_with_hint_on_interrupt;
use crate::progress::{Progress, rates};
use crate::session::Session;
use files::{failed, name, parse_name};
pub(crate) use verify::verified;

use copy::{BackupProgress, BackupTarget, CopyTotals};
use manifest::{LogBackup, Manifest, PartitionBackup};
use source::{BackupSource, SourceLog, require_grants};
use tree::ServerCheckpoint;

const NO_QUORUM_WARNING: &str = "warning: the node has no quorum, so only its own replicas were \
    backed up; the newest records, accounts and counter values may be missing";

/// Name of the file that holds the id of the backed-up cluster. It is written before the first manifest.
const CLUSTER_NAME: &str = "cluster";
const LOCK_NAME: &str = "lock";

/// Runs `backup` or `backup verify`.
///
/// # Errors
/// Fails if the server is unreachable or cannot be read, or the directory cannot be written. Running the command again
/// resumes the backup.
pub(crate) fn run(session: &Session, args: &BackupArgs) -> Result<(), Failure> {
    match (&args.command, &args.dir) {
        (Some(BackupCommand::Verify { dir }), _) => verify::run(session.output, dir),
        (None, Some(dir)) => backup(session, args, dir),
        (None, None) => Err(Failure::usage("specify the backup directory")),
    }
}

fn backup(session: &Session, args: &BackupArgs, dir: &Path) -> Result<(), Failure> {
    let (connected, output) = (connect(session, &args.client)?, session.output);
    let cluster = connected.client.server().cluster;
    let rights = require_grants(&connected.client, args)?;
    let (_lock, known) = open(output, dir, cluster)?;
    exit_with_hint_on_interrupt(output, interrupt_hint(dir, known.as_ref()))?;
    let taken_us = connected.client.now().get();
    let source = BackupSource::open(&connected, rights)?;
    if source.is_isolated() && known.is_some() {
        return Err(would_replace_newer_backup(dir));
    }
    let mut logs = source.logs(&args.log)?;
    let has_transactions = source.include_transactions(&mut logs);
    let watermarks = logs.iter().flat_map(|log| log.watermarks.iter().flatten());
    let wanted = watermarks.map(|(low, high)| high.saturating_sub(*low)).sum();
    let progress = Progress::start(output, "backup", Some(wanted), args.quiet);
    let mut tally = BackupProgress { copied: CopyTotals::default(), progress };
    let mut manifest = Manifest { cluster, taken_us, ..Manifest::default() };
    let age_us = taken_us.saturating_sub(oldest_file_time_us(dir, known.as_ref()));
    for log in &logs {
        let LogDescription { id, name, .. } = &log.description;
        let before = PreviousLogBackup::of(&log.description, known.as_ref(), age_us);
        if before.log.is_some() && before.is_too_old {
            output.note(&format!(
                "{name} is copied in full: compaction may have removed tombstones since the last \
                 backup, so deleted keys could otherwise reappear",
            ));
        }
        match back_up_log(&source, log, dir, before, &mut tally) {
            Ok(taken) => manifest.logs.push(taken),
            Err(failure) => {
                if source.is_isolated() || source.describe(name)?.is_some_and(|it| it.id == *id) {
                    return Err(failure);
                }
                require_same_cluster(&connected, cluster)?;
                output.note(&format!("{name} was deleted during the backup"));
            }
        }
    }
    source.copy_catalog(args, &mut manifest)?;
    // Check the grants again. If a grant was revoked during the backup, some data may have been hidden.
    require_grants(&connected.client, args)?;
    require_same_cluster(&connected, cluster)?;
    manifest.ids_until_ms = (latest_id_ms(&source) + BACKUP_ID_MARGIN_MS).max(tally.copied.id_ms);
    // A log that is absent from the list counts as deleted only if the list covers all logs.
    let has_seen_all = args.log.is_empty();
    let seen: BTreeSet<u64> = logs.iter().map(|log| log.description.id.get()).collect();
    if logs.iter().any(|log| log.watermarks.contains(&None)) {
        // Keep the previous backup's timestamp, because the copy of an unavailable partition is only as recent as that
        // backup.
        manifest.taken_us = known.as_ref().map_or(taken_us, |it| it.taken_us);
    }
    let omissions = manifest.omissions();
    manifest.carry_over_from(known.unwrap_or_default(), |log| {
        !has_seen_all && !logs.iter().any(|it| it.description.name == log.name)
    });
    manifest.write(dir)?;
    let elapsed = tally.progress.finish();
    let may_prune_all = has_seen_all || source.rights.are_unlimited();
    let left = leftovers(dir, &manifest, args.prune, |log| may_prune_all || seen.contains(&log))?;
    if source.is_isolated() {
        output.note(NO_QUORUM_WARNING);
    }
    let done =
        BackupOutcome { copied: tally.copied, elapsed, left, is_isolated: source.is_isolated() };
    report(output, dir, &manifest, &done)?;
    require_all_records(&logs)?;
    require_complete(&omissions)?;
    has_transactions.map_err(|error| lacks_transactions(&error))
}

/// Reports a backup from which a restored consumer group could skip input.
fn lacks_transactions(cause: &ClientError) -> Failure {
    let text = format!(
        "the backup may have the offsets of a committed transaction without all its records: {cause}"
    );
    Failure::failed(text).hint(
        "run the backup again when the transactions in `pyralog txn list` have ended, or with a \
         longer --timeout",
    )
}

/// Returns a time after which the server has issued no id, in milliseconds since 1970.
fn latest_id_ms(source: &BackupSource<'_>) -> u64 {
    let now_ms = u64::try_from(source.connected.client.now().get() / 1000).unwrap_or_default();
    let issued_ms = if source.is_isolated() { None } else { issued_unix_ms(source.connected) };
    issued_ms.unwrap_or(now_ms).max(now_ms)
}

/// Fails if the client has reconnected to another server. That server's missing logs must not count as deleted.
fn require_same_cluster(connected: &Connected, cluster: u64) -> Result<(), Failure> {
    if connected.client.server().cluster == cluster {
        return Ok(());
    }
    Err(Failure::failed("an address of the server now leads to a different cluster")
        .hint("check the server, and run the backup again"))
}

fn interrupt_hint(dir: &Path, previous: Option<&Manifest>) -> String {
    let state = previous
        .map_or("does not hold a complete backup yet", |_| "still holds the previous backup");
    format!("{} {state}; run the command again to complete the backup", dir.display())
}

fn would_replace_newer_backup(dir: &Path) -> Failure {
    let text = format!(
        "the node has no quorum, so its logs, accounts and counters may be older than the backup in {}",
        dir.display()
    );
    Failure::failed(text).hint("back up this node into a new directory")
}

/// Fails if some records could not be copied because the node has no quorum. If the node has restarted, this may affect
/// all of its records.
fn require_all_records(logs: &[SourceLog]) -> Result<(), Failure> {
    let incomplete = logs.iter().filter(|log| log.unconfirmed > 0);
    let counts: Vec<_> =
        incomplete.map(|log| format!("{} of {}", log.unconfirmed, log.description.name)).collect();
    if counts.is_empty() {
        return Ok(());
    }
    let text = format!(
        "the backup lacks records that this node cannot confirm as committed without a quorum: {}",
        counts.join(", ")
    );
    Err(Failure::failed(text).hint(
        "to keep these records, stop the node and copy its data directory, or run `pyralog \
         cluster recover` and repeat the backup",
    ))
}

/// Fails if a backup has [omissions](Manifest::omissions).
fn require_complete(omissions: &[String]) -> Result<(), Failure> {
    if omissions.is_empty() {
        return Ok(());
    }
    let text = format!("the backup is incomplete: {}", omissions.join(", "));
    Err(Failure::failed(text).hint("the backup keeps what earlier runs had copied; run `pyralog backup` again when the records are available"))
}

/// Creates and locks the backup directory. Returns the lock and the manifest of the last completed backup, if any.
fn open(output: Output, dir: &Path, cluster: u64) -> Result<(FileLock, Option<Manifest>), Failure> {
    blocking::create_dir_all(dir).map_err(|error| failed("make", dir, &error))?;
    let of = match blocking::read_start(&dir.join(CLUSTER_NAME), 32) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).trim().parse::<u64>().ok(),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(failed("read", dir, &error)),
    };
    match of {
        Some(found) if found != cluster => {
            return Err(Failure::failed(format!(
                "{} is a backup of cluster {found}, but this server belongs to cluster {cluster}",
                dir.display()
            ))
            .hint("log ids are specific to a cluster: choose another directory for this cluster"));
        }
        Some(_) => {}
        None => {
            let entries = blocking::list_dir(dir).map_err(|error| failed("read", dir, &error))?;
            let ours = [LOCK_NAME, "cluster.new", "lost+found"];
            if let Some(entry) = entries.iter().find(|entry| !ours.contains(&entry.name.as_str())) {
                return Err(Failure::usage(format!(
                    "{} contains `{}` and is not a backup: choose an empty or new directory",
                    dir.display(),
                    entry.name
                )));
            }
        }
    }
    if let Some(warning) = blocking::make_private(dir) {
        output.note(&warning);
    }
    let path = dir.join(LOCK_NAME);
    let lock = match blocking::lock(&path, LOCK_BYTES_MAX)
        .map_err(|error| failed("lock", &path, &error))?
    {
        LockOutcome::Acquired(lock) => lock,
        LockOutcome::Contended { .. } => {
            return Err(Failure::failed(format!(
                "another backup into {} is running",
                dir.display()
            )));
        }
    };
    let manifest = Manifest::read(dir)?;
    if let Some(found) = manifest.as_ref().filter(|found| found.cluster != cluster) {
        return Err(Failure::failed(format!(
            "the manifest in {} belongs to cluster {}, but this server belongs to cluster \
             {cluster}",
            dir.display(),
            found.cluster
        ))
        .hint("log ids are specific to a cluster: choose another directory for this cluster"));
    }
    if of.is_none() {
        let path = dir.join(CLUSTER_NAME);
        blocking::write_atomic(&path, "cluster.new", format!("{cluster}\n").as_bytes())
            .map_err(|error| failed("write", &path, &error))?;
    }
    Ok((lock, manifest))
}

/// The previous backup of a log in the backup directory.
#[derive(Clone, Copy)]
struct PreviousLogBackup<'a> {
    log: Option<&'a LogBackup>,
    /// Whether the previous backup is too old for an incremental backup. It may contain values of keys that were
    /// deleted later, and compaction may already have removed the tombstones of those keys from the server.
    is_too_old: bool,
}

impl<'a> PreviousLogBackup<'a> {
    fn of(log: &LogDescription, known: Option<&'a Manifest>, age_us: i64) -> Self {
        let before = known.and_then(|known| known.log(log.id.get()));
        let configured =
            before.and_then(|before| Some(before.creation().ok()?.0.config.compaction));
        let compactions = [Some(log.config.compaction), configured].into_iter().flatten();
        let kept_ms = compactions.filter(|found| found.is_on).map(|found| found.tombstone_ms).min();
        let passed_ms = u64::try_from(age_us / 1000).unwrap_or(0);
        let is_too_old = kept_ms.is_some_and(|kept_ms| passed_ms >= kept_ms);
        Self { log: before, is_too_old }
    }
}

/// Returns a lower bound on the creation time of the existing files that an incremental backup would reuse, in
/// microseconds since the Unix epoch.
fn oldest_file_time_us(dir: &Path, known: Option<&Manifest>) -> i64 {
    if let Some(known) = known {
        return known.taken_us;
    }
    let begun = std::fs::metadata(dir.join(CLUSTER_NAME)).and_then(|file| file.modified());
    let begun = begun.ok().and_then(|begun| begun.duration_since(UNIX_EPOCH).ok());
    begun.and_then(|begun| i64::try_from(begun.as_micros()).ok()).unwrap_or(0)
}

fn back_up_log(
    source: &BackupSource<'_>,
    SourceLog { description: log, space, replication, watermarks, unconfirmed }: &SourceLog,
    dir: &Path,
    before: PreviousLogBackup<'_>,
    tally: &mut BackupProgress,
) -> Result<LogBackup, Failure> {
    let (connected, is_isolated) = (source.connected, source.is_isolated());
    let key = connected.client.wrapped_key(&log.name, log.id).map_err(|error| explain(&error))?;
    let is_encrypted = key.is_some();
    let command = Command::create(log.name.clone(), log.config, log.created, key).of_space(*space);
    let properties = connected.client.log_properties(&log.name).map_err(|error| explain(&error))?;
    let command = command.with_properties(&properties);
    let create = catalog::encode(&command).map_err(|error| Failure::failed(error.to_string()))?;
    let mut taken = LogBackup {
        id: log.id.get(),
        name: log.name.clone(),
        create: to_hex(&create),
        replication: *replication,
        repartitioned: None,
        skipped: Vec::new(),
        unconfirmed: Some(*unconfirmed).filter(|it| *it > 0),
        partitions: Vec::new(),
    };
    if log.config.storage == LogStorage::Memory {
        return Ok(taken);
    }
    for (number, watermarks) in (0..).zip(watermarks) {
        let mut known = before.log.iter().flat_map(|known| &known.partitions);
        let known = known.find(|one| one.partition == number);
        let Some((low, high)) = *watermarks else {
            let empty = || PartitionBackup { partition: number, ..PartitionBackup::default() };
            taken.skipped.push(number);
            taken.partitions.push(known.cloned().unwrap_or_else(empty));
            continue;
        };
        // Only a leader signs checkpoints.
        let stated =
            if is_isolated { None } else { fetch_tree_checkpoint(connected, log, number.into())? };
        let target = BackupTarget {
            log: log.id.get(),
            name: log.name.clone(),
            partition: number,
            low,
            // The backup must include all records that the checkpoint covers. Some of them may have been appended after
            // the log was described.
            high: high.max(stated.as_ref().map_or(0, ServerCheckpoint::end)),
            is_copied_whole: before.is_too_old,
            is_encrypted,
            has_leader: !is_isolated,
        };
        let mut copy = copy::partition(&connected.client, &target, dir, known, tally)?;
        let known = known.and_then(|known| known.tree.as_ref());
        copy.tree = match &stated {
            Some(stated) => {
                let folder = files::backup_partition_dir(dir, target.log, number);
                Some(tree::copy_tree_nodes(&connected.client, &target, &folder, known, stated)?)
            }
            None => known.cloned(),
        };
        taken.partitions.push(copy);
    }
    Ok(taken)
}

/// Requests the newest checkpoint of a partition's Merkle tree. Returns `None` if the log has no proofs or no
/// checkpoint yet. Fails if the tree has stalled, because the backup would otherwise wrongly appear complete.
fn fetch_tree_checkpoint(
    connected: &Connected,
    log: &LogDescription,
    partition: PartitionId,
) -> Result<Option<ServerCheckpoint>, Failure> {
    if log.config.integrity == Integrity::None {
        return Ok(None);
    }
    let state = connected.client.checkpoint(&log.name, partition);
    match ServerCheckpoint::of(state.map_err(|error| explain(&error))?) {
        (Some(stated), _) if !stated.belongs_to_log(log, connected.client.server().cluster) => {
            Err(Failure::failed(format!(
                "{} has been replaced by another log with the same name",
                log.name
            )))
        }
        (stated, None) => Ok(stated),
        (_, Some(fault)) => Err(Failure::failed(format!(
            "the Merkle tree of {} partition {partition} has stalled on the server: {fault}",
            log.name
        ))
        .hint(
            "a backup would contain unproven records (see docs/concepts/proofs.md); use `--log` \
             to back up the other logs",
        )),
    }
}

/// Totals of the files that the manifest does not list.
struct Leftovers {
    files: u64,
    bytes: u64,
    are_removed: bool,
}

/// The result of a backup.
struct BackupOutcome {
    copied: CopyTotals,
    elapsed: Duration,
    left: Leftovers,
    /// Whether the node had no quorum.
    is_isolated: bool,
}

/// Counts the files that the manifest does not list, and removes them if `prune` is set. Considers only the logs whose
/// ids `is_known` accepts.
fn leftovers(
    dir: &Path,
    manifest: &Manifest,
    prune: bool,
    is_known: impl Fn(u64) -> bool,
) -> Result<Leftovers, Failure> {
    let mut named = BTreeSet::new();
    for log in &manifest.logs {
        for partition in &log.partitions {
            let folder = files::backup_partition_dir(dir, log.id, partition.partition);
            named.extend(
                partition.files.iter().map(|file| folder.join(name(file.first, file.next))),
            );
            let nodes = partition.tree.iter().flat_map(|tree| &tree.files);
            named.extend(nodes.map(|file| folder.join(tree::name(file.first, file.next))));
        }
    }
    let list = |path: &Path| match blocking::list_dir(path) {
        Ok(entries) => Ok(entries),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(failed("read", path, &error)),
    };
    let (mut count, mut bytes) = (0, 0);
    let logs = dir.join("logs");
    for log in list(&logs)?.into_iter().filter(|log| log.name.parse().is_ok_and(&is_known)) {
        for partition in list(&logs.join(&log.name))? {
            let folder = logs.join(&log.name).join(&partition.name);
            for entry in list(&folder)? {
                let path = folder.join(&entry.name);
                let is_ours = parse_name(&entry.name).is_some() || tree::is_name(&entry.name);
                if !is_ours || named.contains(&path) {
                    continue;
                }
                (count, bytes) = (count + 1, bytes + entry.len);
                if prune {
                    blocking::remove_file(&path)
                        .map_err(|error| failed("remove", &path, &error))?;
                }
            }
        }
    }
    Ok(Leftovers { files: count, bytes, are_removed: prune })
}

fn report(
    output: Output,
    dir: &Path,
    manifest: &Manifest,
    done: &BackupOutcome,
) -> Result<(), Failure> {
    let BackupOutcome { copied, elapsed, left, is_isolated } = done;
    let (bytes, records) = manifest.totals();
    let partitions = manifest.logs.iter().flat_map(|log| &log.partitions);
    let holes: u64 = partitions.flat_map(|it| &it.holes).map(|(first, next)| next - first).sum();
    if output.json() {
        output.document(&json!({
            "dir": dir.display().to_string(),
            "cluster": manifest.cluster,
            "logs": manifest.logs.len(),
            "counters": manifest.counters.len(),
            "accounts": manifest.accounts.as_ref().map(Vec::len),
            "has_quorum": !is_isolated,
            "records": records,
            "bytes": bytes,
            "copied_records": copied.records,
            "copied_bytes": copied.bytes,
            "damaged_records": holes,
            "leftover_files": if left.are_removed { 0 } else { left.files },
            "seconds": elapsed.as_secs_f64(),
        }))?;
    } else {
        output.line(&format!(
            "{} {}, {} in {} ({})",
            output.paint(TextStyle::Good, "copied"),
            counted(copied.records, "record"),
            bytes_human(copied.bytes),
            seconds_human(*elapsed),
            rates(copied.records, copied.bytes, *elapsed)
        ))?;
        output.line(&format!(
            "{} holds {}, {}, {}, {}",
            dir.display(),
            counted(manifest.logs.len() as u64, "log"),
            counted(records, "record"),
            bytes_human(bytes),
            counted(manifest.counters.len() as u64, "counter")
        ))?;
        let memory = manifest.logs.iter().filter(|log| log.partitions.is_empty()).count();
        if memory > 0 {
            let logs = counted(memory as u64, "log");
            output.note(&format!(
                "{logs} in memory: the records of in-memory logs are not backed up"
            ));
        }
        match (left.files, left.are_removed) {
            (0, _) => {}
            (count, true) => output.note(&format!(
                "{} removed ({}): the server has deleted this data",
                counted(count, "file"),
                bytes_human(left.bytes)
            )),
            (count, false) => output.note(&format!(
                "{} ({}) with data that the server has deleted: use --prune to remove this data",
                counted(count, "file"),
                bytes_human(left.bytes)
            )),
        }
    }
    if holes > 0 {
        return Err(Failure::failed(format!(
            "{} could not be read on the server",
            counted(holes, "record")
        ))
        .hint("the backup is otherwise complete; its manifest lists the missing offset ranges"));
    }
    Ok(())
}

impl Manifest {
    /// Copies into this manifest the entries of the previous manifest that this backup did not cover: counters,
    /// accounts, and the logs that `is_kept` accepts.
    fn carry_over_from(&mut self, previous: Self, is_kept: impl Fn(&LogBackup) -> bool) {
        let copied = self.logs.len();
        self.logs.extend(previous.logs.into_iter().filter(is_kept));
        if self.logs.len() > copied {
            // Keep the previous backup's timestamp, because the carried-over logs date from that backup. With a newer
            // timestamp, the next backup could miss tombstones that compaction has removed since then.
            self.taken_us = previous.taken_us;
        }
        self.logs.sort_by_key(|log| log.id);
        // Counters are never deleted, so keep all previous ones. The sort is stable, so each counter's new value comes
        // first and survives the deduplication.
        self.counters.extend(previous.counters);
        self.counters.sort_by(|a, b| a.name.cmp(&b.name));
        self.counters.dedup_by(|old, new| old.name == new.name);
        // Do not carry over an empty account list. Such a list would claim that the server still has no accounts, and
        // `restore` would not warn that the accounts are missing.
        self.accounts = self.accounts.take().or(previous.accounts.filter(|it| !it.is_empty()));
        self.ids_until_ms = self.ids_until_ms.max(previous.ids_until_ms);
    }

    fn log(&self, id: u64) -> Option<&LogBackup> {
        self.logs.iter().find(|log| log.id == id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partial_backup_keeps_the_age_of_the_oldest_log_and_does_not_claim_an_open_server() {
        let (name, create) = Default::default();
        let log = LogBackup {
            id: 1,
            name,
            create,
            replication: None,
            repartitioned: None,
            skipped: Vec::new(),
            unconfirmed: None,
            partitions: Vec::new(),
        };
        let previous = Manifest {
            taken_us: 1,
            logs: vec![log],
            accounts: Some(Vec::new()),
            ..Manifest::default()
        };
        for (is_kept, taken_us) in [(true, 1), (false, 2)] {
            let mut manifest = Manifest { taken_us: 2, ..Manifest::default() };
            manifest.carry_over_from(previous.clone(), |_| is_kept);
            assert_eq!((manifest.taken_us, manifest.accounts), (taken_us, None));
        }
    }
}
