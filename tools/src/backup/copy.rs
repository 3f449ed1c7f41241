//! Copies the batches between a partition's low and high watermark into a backup, exactly as the server sends them.
//!
//! Each partition is consistent up to the high watermark that it had when the backup started. Batches are fetched one
//! response at a time and appended to a file, so memory use does not depend on the size of the log.

use std::path::PathBuf;

use pyralog_client::blocking::{Client, StoredReader};
use pyralog_client::{PartitionId, Stored};
use pyralog_formats::hex::from_hex;
use pyralog_log::batch::{Batch, BatchHeader, HEADER_BYTES, Item, Items};
use pyralog_runtime::file::blocking;
use pyralog_seq::scarab::ScarabId;
use pyralog_text::exit::Failure;

use super::files::{
    PartialBatchFile, backup_partition_dir, continues, failed, name, offset, parse_name, part_name,
    walk, walk_each,
};
use super::manifest::{BatchFile, PartitionBackup};
use crate::connect::explain;
use crate::limits::BACKUP_FILE_BYTES;
use crate::progress::Progress;

/// A partition to back up, with its watermarks at the start of the backup.
#[derive(Clone, Debug)]
pub(super) struct BackupTarget {
    pub(super) log: u64,
    pub(super) name: String,
    pub(super) partition: u32,
    pub(super) low: u64,
    pub(super) high: u64,
    /// Whether the partition must be copied in full if it has new records. The previous backup of the partition is
    /// discarded in that case.
    pub(super) is_copied_whole: bool,
    /// Whether the batches are copied in encrypted form.
    pub(super) is_encrypted: bool,
    /// Whether the partition has a leader. If not, any replica is read.
    pub(super) has_leader: bool,
}

/// Totals of the data copied from all partitions.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CopyTotals {
    pub(super) records: u64,
    pub(super) bytes: u64,
    /// Number of records that the backup already contained.
    pub(super) kept: u64,
    /// The latest timestamp in the id of any copied record, in milliseconds since the Unix epoch.
    pub(super) id_ms: u64,
}

/// The running totals of a backup and its progress display.
pub(super) struct BackupProgress {
    pub(super) copied: CopyTotals,
    pub(super) progress: Progress,
}

/// The state of copying one partition.
struct PartitionCopier<'a> {
    target: &'a BackupTarget,
    directory: PathBuf,
    reader: StoredReader,
    backup: PartitionBackup,
    /// The offset ranges of the previous backup's files. Those files must not change until the next manifest is
    /// written.
    named: Vec<(u64, u64)>,
    part: Option<PartialBatchFile>,
    /// The next offset to copy. Every earlier offset is in a file, in a hole, or below the low watermark.
    position: u64,
}

/// Copies the records of a partition that the backup does not have yet.
pub(super) fn partition(
    client: &Client,
    target: &BackupTarget,
    dir: &std::path::Path,
    known: Option<&PartitionBackup>,
    tally: &mut BackupProgress,
) -> Result<PartitionBackup, Failure> {
    let directory = backup_partition_dir(dir, target.log, target.partition);
    blocking::create_dir_all(&directory).map_err(|error| failed("make", &directory, &error))?;
    let (backup, part) = scan_existing_files(&directory, known)?;
    let end = part.as_ref().map(PartialBatchFile::next).or(backup.end());
    let number = PartitionId::new(target.partition);
    let mut reader =
        client.stored(&target.name, number, offset(target.low)).map_err(|error| explain(&error))?;
    if target.is_encrypted {
        reader.keep_encrypted();
    }
    if !target.has_leader {
        reader.read_any_replica();
    }
    // Logs are copied sequentially, so this log may have been deleted and its name reused since it was described.
    if reader.log().1.get() != target.log {
        return Err(Failure::failed(format!(
            "{} has been replaced by another log with the same name",
            target.name
        ))
        .hint("run the command again to back up the new log"));
    }
    let files = known.into_iter().flat_map(|known| &known.files);
    let named = files.map(|file| (file.first, file.next)).collect();
    let mut copying =
        PartitionCopier { target, directory, reader, backup, named, part, position: target.low };
    copying.resume_from(end)?;
    let BackupProgress { copied, progress } = tally;
    copied.kept += copying.position.saturating_sub(target.low);
    while copying.position < target.high {
        copying.step(copied)?;
        let done = copied.kept + copied.records;
        progress.update_progress(done, copied.records, copied.bytes);
    }
    copying.finish()
}

impl PartitionBackup {
    /// Returns the offset after the last file or hole, or `None` if the backup has neither.
    fn end(&self) -> Option<u64> {
        let files = self.files.iter().map(|file| file.next);
        files.chain(self.holes.iter().map(|(_, next)| *next)).max()
    }
}

/// Scans a partition's backup directory. Returns three things: the files in the manifest, the later files that an
/// interrupted backup completed, and the partial file that the interrupted backup was writing.
fn scan_existing_files(
    folder: &std::path::Path,
    known: Option<&PartitionBackup>,
) -> Result<(PartitionBackup, Option<PartialBatchFile>), Failure> {
    let entries = blocking::list_dir(folder).map_err(|error| failed("read", folder, &error))?;
    // The Merkle tree is copied separately from the records.
    let mut backup = PartitionBackup { tree: None, ..known.cloned().unwrap_or_default() };
    let is_there = |file: &BatchFile| {
        let name = name(file.first, file.next);
        entries.iter().any(|entry| entry.name == name && entry.len == file.bytes)
    };
    if let Some(lost) = backup.files.iter().find(|file| !is_there(file)) {
        let name = name(lost.first, lost.next);
        return Err(Failure::failed(format!(
            "{} is missing or has the wrong length",
            folder.join(name).display()
        ))
        .hint(
            "the backup was modified externally: run `pyralog backup verify` to see what is \
                 intact, and back up into a new directory",
        ));
    }
    let mut names: Vec<(u64, u64)> =
        entries.iter().filter_map(|entry| parse_name(&entry.name)).collect();
    names.sort_unstable();
    for (first, next) in names {
        let end = backup.end();
        if end.is_some_and(|end| first != end) {
            continue; // Already covered, or not contiguous.
        }
        let path = folder.join(name(first, next));
        let walked = walk(&path, first)?;
        if walked.fault.is_none() && walked.file.next == next && walked.file.records > 0 {
            backup.files.push(walked.file);
            backup.last = walked.last;
        } else {
            blocking::remove_file(&path).map_err(|error| failed("remove", &path, &error))?;
        }
    }
    let parts = entries.iter().filter_map(|entry| entry.name.strip_suffix(".part"));
    let mut parts: Vec<u64> = parts.filter_map(|first| first.parse().ok()).collect();
    parts.sort_unstable();
    let mut part = None;
    for first in parts {
        if part.is_none() && backup.end().is_none_or(|end| end == first) {
            part = Some(PartialBatchFile::resume(folder, first)?);
            continue;
        }
        let path = folder.join(part_name(first));
        blocking::remove_file(&path).map_err(|error| failed("remove", &path, &error))?;
    }
    Ok((backup, part))
}

impl PartitionCopier<'_> {
    /// Resumes copying at the end of the existing backup, provided that the backup has the same history as the server's
    /// log. If the backup cannot be continued, restarts at the low watermark.
    fn resume_from(&mut self, end: Option<u64>) -> Result<(), Failure> {
        let Some(end) = end else { return Ok(()) };
        if end > self.target.high {
            return Err(self.history_mismatch_error(&format!(
                "the backup has records up to offset {end}, the server only up to {}",
                self.target.high
            )));
        }
        if end <= self.target.low {
            // The server has deleted every record in the backup, and possibly later ones.
            return self.restart_at(self.target.low);
        }
        let has_common = match self.last_header()? {
            Some(last) => self.compare(last)?,
            None => true,
        };
        if !has_common || self.target.is_copied_whole && end < self.target.high {
            return self.restart_at(self.target.low);
        }
        self.position = end;
        self.reader.seek(offset(end));
        Ok(())
    }

    /// Discards the copied data and restarts at `low`. This is needed if the server has deleted records that follow the
    /// end of the backup, because continuing would leave a gap.
    fn restart_at(&mut self, low: u64) -> Result<(), Failure> {
        if let Some(part) = self.part.take() {
            part.finish()?; // No manifest will list this file.
        }
        let partition = self.target.partition;
        self.backup = PartitionBackup { partition, ..PartitionBackup::default() };
        self.position = low;
        self.reader.seek(offset(low));
        Ok(())
    }

    /// Returns the header of the last copied batch.
    fn last_header(&self) -> Result<Option<BatchHeader>, Failure> {
        let last =
            self.part.as_ref().and_then(PartialBatchFile::last).or(self.backup.last.as_deref());
        let Some(last) = last else { return Ok(None) };
        let bytes = from_hex(last).filter(|bytes| bytes.len() == HEADER_BYTES);
        let header = bytes.and_then(|bytes| BatchHeader::parse(&bytes).ok());
        header.map(Some).ok_or_else(|| {
            Failure::failed("the manifest has an invalid header for the last batch")
                .hint("back up into a new directory")
        })
    }

    /// Compares the backup with the server at the newest batch that both have. Normally this is the backup's last
    /// batch. It is an earlier batch if compaction has removed the last one from the server. Returns `false` if no
    /// common batch remains.
    ///
    /// # Errors
    /// Fails if the server has a different batch at that offset, which means that its history differs from the
    /// backup's.
    fn compare(&mut self, last: BatchHeader) -> Result<bool, Failure> {
        let (mut ours, mut at) = (last, last.next_offset().get() - 1);
        if at < self.target.low {
            return Ok(true); // The server has deleted the last copied batch. The offsets after that batch were already corrupt during the previous backup.
        }
        while at >= self.target.low {
            self.reader.seek(offset(at));
            let stored = self.reader.next().map_err(|error| explain(&error))?;
            let Stored::Batches(stored) = stored else { return Ok(true) }; // Since deleted, or corrupt.
            let mut items = Items::new(&stored.bytes).batches();
            let theirs = items.find_map(|batch| {
                let header = *batch.ok()?.header();
                (header.next_offset().get() > at).then_some(header)
            });
            let other = || {
                self.history_mismatch_error(&format!(
                    "offset {at} holds a different record on the server"
                ))
            };
            let theirs = theirs.ok_or_else(other)?;
            if theirs.owner.base_offset.get() <= at {
                let is_same = identity(&theirs, at) == identity(&ours, at);
                return if is_same { Ok(true) } else { Err(other()) };
            }
            // Compaction has removed all records between the end of the previous batch and this batch.
            let Some(before) = theirs.covered_from().get().checked_sub(1) else { return Ok(false) };
            at = before.min(at);
            let Some(header) = self.header_at(at)? else { return Ok(false) };
            ours = header;
        }
        Ok(false)
    }

    /// Returns the header of the copied batch that contains offset `at`, if there is one.
    fn header_at(&self, at: u64) -> Result<Option<BatchHeader>, Failure> {
        let file = self.backup.files.iter().find(|file| (file.first..file.next).contains(&at));
        let named = file.map(|file| (self.directory.join(name(file.first, file.next)), file.first));
        let part = self.part.as_ref().map(|part| (part.path().to_owned(), part.first()));
        let Some((path, first)) = named.or(part).filter(|(_, first)| *first <= at) else {
            return Ok(None);
        };
        let mut found = None;
        walk_each(&path, first, &mut |header, _| {
            let offsets = header.owner.base_offset.get()..header.next_offset().get();
            found = found.or(offsets.contains(&at).then_some(*header));
        })?;
        Ok(found)
    }

    fn history_mismatch_error(&self, how: &str) -> Failure {
        Failure::failed(format!(
            "the history of {} partition {} differs from the backup: {how}",
            self.target.name, self.target.partition
        ))
        .hint("the server was rolled back or is a different server: keep this directory, and back up into a new one")
    }

    /// Reads and processes the server's next response.
    fn step(&mut self, copied: &mut CopyTotals) -> Result<(), Failure> {
        match self.reader.next().map_err(|error| explain(&error))? {
            Stored::Batches(stored) => {
                for item in Items::new(&stored.bytes) {
                    let item = item.map_err(|error| Failure::failed(error.to_string()))?;
                    if let Item::Batch(batch) = item {
                        self.copy_batch(&batch, copied)?;
                    }
                }
                Ok(())
            }
            Stored::Damaged { next, .. } if next.get() <= self.position => {
                let BackupTarget { name, partition, .. } = self.target;
                Err(Failure::failed(format!(
                    "{name} partition {partition} cannot be read from offset {}, and the server \
                     does not report where the corruption ends",
                    self.position
                ))
                .hint("a segment file on the server's disk was probably replaced by another file: restore the original file"))
            }
            Stored::Damaged { first, next } => {
                self.complete()?;
                let first = first.get().max(self.position);
                self.backup.holes.push((first, next.get()));
                self.position = next.get();
                self.reader.seek(next);
                Ok(())
            }
            Stored::OutOfRange { low, high } if low.get() > self.position => {
                // Retention has overtaken the backup, so the server no longer has any of the copied records.
                self.restart_at(low.min(high).get())
            }
            Stored::OutOfRange { high, .. } => {
                Err(self
                    .history_mismatch_error(&format!("the partition now ends at offset {high}")))
            }
            Stored::End => Err(self.history_mismatch_error(&format!(
                "the partition now ends at offset {}",
                self.position
            ))),
        }
    }

    fn copy_batch(&mut self, batch: &Batch<'_>, copied: &mut CopyTotals) -> Result<(), Failure> {
        let header = *batch.header();
        let next = header.next_offset().get();
        // Skip the batch if it is already copied, as the first batch of a response may be. Also skip batches that were
        // appended after the backup started.
        if next <= self.position || self.position >= self.target.high {
            return Ok(());
        }
        let is_long = |part: &PartialBatchFile| {
            part.bytes() >= BACKUP_FILE_BYTES && !self.named.contains(&(part.first(), part.next()))
        };
        if self.part.as_ref().is_some_and(is_long) {
            self.complete()?;
        }
        let base = header.owner.base_offset.get();
        // Only the very first batch may contain records before `position`.
        if base >= self.position && !continues(&header, self.position) {
            self.complete()?;
            let found = header.covered_from().get();
            self.backup.holes.push((self.position, found));
            self.position = found;
        }
        let part = match &mut self.part {
            Some(part) => part,
            None => self
                .part
                .insert(PartialBatchFile::create(&self.directory, self.position.min(base))?),
        };
        part.push(&header, batch.bytes())?;
        self.position = next;
        copied.records += u64::from(header.record_count);
        copied.bytes += batch.bytes().len() as u64;
        copied.id_ms = copied.id_ms.max(last_id_ms(&header));
        Ok(())
    }

    /// Finishes the partial file and adds it to the backup.
    fn complete(&mut self) -> Result<(), Failure> {
        if let Some(part) = &self.part
            && part.bytes() > 0
            && self.named.contains(&(part.first(), part.next()))
        {
            let path = self.directory.join(name(part.first(), part.next()));
            return Err(Failure::failed(format!(
                "{} already exists and belongs to an earlier state of the log",
                path.display()
            ))
            .hint("back up into a new directory, because backup files are never modified"));
        }
        if let Some(part) = self.part.take()
            && let Some((file, last)) = part.finish()?
        {
            self.backup.files.push(file);
            self.backup.last = Some(last);
        }
        Ok(())
    }

    /// Finishes the copy and returns the partition's manifest entry.
    fn finish(mut self) -> Result<PartitionBackup, Failure> {
        self.complete()?;
        let Self { mut backup, target, position, .. } = self;
        backup.partition = target.partition;
        // The partition's backup is empty if retention has deleted all records that existed when the backup started.
        backup.high = target.high.max(position);
        backup.low = match backup.files.first() {
            Some(first) => target.low.max(first.first),
            None => position,
        };
        backup.files.retain(|file| file.next > backup.low);
        backup.holes.retain(|(_, next)| *next > backup.low);
        Ok(backup)
    }
}

/// Returns the fields that identify the record at `offset` in a batch. Compaction changes none of them.
fn identity(header: &BatchHeader, offset: u64) -> (u64, i64, Option<u64>, Option<u64>) {
    let owner = header.owner;
    let index = offset - owner.base_offset.get();
    let id = (owner.scarab_base != 0)
        .then(|| ScarabId::from_raw(owner.scarab_base).nth(index).map(ScarabId::get))
        .flatten();
    let session = header.session.map(|session| session.id.get());
    (owner.epoch.get(), owner.append_time.get(), id, session)
}

/// Returns the timestamp of a batch's last id, in milliseconds since the Unix epoch, or 0 if the batch has no ids.
fn last_id_ms(header: &BatchHeader) -> u64 {
    if header.owner.scarab_base == 0 {
        return 0;
    }
    let records = header.next_offset().since(header.owner.base_offset);
    let last = ScarabId::from_raw(header.owner.scarab_base).nth(records);
    last.map_or(0, ScarabId::time_unix_ms)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use pyralog_client::{ClientConfig, Durability, LogConfig, LogStorage, ProducerConfig, Record};
    use pyralog_shard::{DataConfig, Server, ServerConfig};

    use super::*;
    use crate::args::ColorWhen;
    use crate::output::Output;

    fn serve() -> (Server, Client) {
        let mut config = ServerConfig {
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            shards: 1,
            pin: false,
            data: DataConfig::MemoryOnly { max_memory: 1 << 30 },
            http: None,
            ..ServerConfig::default()
        };
        config.memory.io_bytes = 8 << 20;
        let server = Server::start(config).unwrap();
        let address = server.addresses().listen.to_string();
        let client = Client::connect([address], ClientConfig::default()).unwrap();
        (server, client)
    }

    /// Creates the log `events` with one record, and returns its id.
    fn make(client: &Client) -> u64 {
        let config = LogConfig {
            partitions: 1,
            storage: LogStorage::Memory,
            durability: Durability::Memory,
            ..LogConfig::default()
        };
        let id = client.create_log("events", config).unwrap().id;
        let mut producer = client.producer("events", ProducerConfig::default()).unwrap();
        let delivery = producer.send(Record::new(b"x")).unwrap();
        producer.flush().unwrap();
        delivery.wait().unwrap();
        id.get()
    }

    #[test]
    fn a_log_that_has_taken_the_name_of_another_is_not_copied_for_it() {
        let ((server, client), place) = (serve(), tempfile::tempdir().unwrap());
        let before = make(&client);
        client.delete_log("events").unwrap();
        let now = make(&client);
        let copy = |log| {
            let name = "events".to_owned();
            let target = BackupTarget {
                log,
                name,
                partition: 0,
                low: 0,
                high: 1,
                is_copied_whole: false,
                is_encrypted: false,
                has_leader: true,
            };
            let output = Output::new(false, ColorWhen::Never);
            let progress = Progress::start(output, "backup", None, true);
            let mut tally = BackupProgress { copied: CopyTotals::default(), progress };
            partition(&client, &target, place.path(), None, &mut tally)
        };
        assert_eq!(copy(now).unwrap().high, 1);
        let refused = copy(before).unwrap_err();
        assert!(refused.message().contains("events"), "{refused}");
        drop((client, server));
    }
}
