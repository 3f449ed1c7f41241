//! The catalog's command log on shard 0. It is written by [changes](crate::catalog::changes) and replayed at startup.
//!
//! Each command is one record in a control batch of the catalog's partition (log 0).

use std::path::Path;
use std::rc::Rc;

use pyralog_log::batch::{Batch, BuilderConfig, Decoder, Flags, Item, Items, Record, RowsBuilder};
use pyralog_log::durability::Durability;
use pyralog_log::ids::{LogId, PartitionId, Timestamp};
use pyralog_log::partition::{AppendError, ImmediateAppendResult, PartitionConfig, Storage};
use pyralog_log::partition_file::Partition;
use pyralog_log::recovery::RecoveryReport;
use pyralog_log::reserve;
use pyralog_runtime::channel::oneshot;
use pyralog_runtime::file;
use pyralog_wire::{ErrorCode, ErrorReply};

use crate::access::admin::add_admin;
use crate::catalog::{Catalog, Command, decode, encode};
use crate::config::DataConfig;
use crate::ownership::CATALOG_LOG;
use crate::partitions::{
    deleted_logs, disk_space, log_directory, recovery_line, recycle_directory,
};
use crate::request::errors::append_error;
use crate::shard::Shard;
use crate::shard::in_flight::{PendingOperation, ShardEvents};

/// The bytes per read when the command log is replayed at startup.
const REPLAY_BYTES: usize = 1 << 20;
/// The segment size of the catalog, in bytes. A command has about 300 bytes, so a segment holds about 200,000 commands.
pub(crate) const SEGMENT_BYTES: u64 = 64 << 20;

/// The catalog's partition. A memory-only node has none.
#[derive(Debug)]
pub(crate) struct CatalogLog {
    partition: Option<Partition>,
}

/// The state of a replay of the command log.
#[derive(Default)]
pub(crate) struct CatalogReplay {
    /// The catalog after all commands so far.
    pub(crate) catalog: Catalog,
    decoder: Decoder,
}

impl CatalogReplay {
    /// Applies the commands of the next batch.
    ///
    /// # Errors
    /// Returns a description of the problem if the batch is invalid. The preceding commands remain applied.
    pub(crate) fn apply_batch(&mut self, batch: &Batch<'_>) -> Result<(), String> {
        let batch = batch.verify().map_err(|error| error.to_string())?;
        let rows = self.decoder.rows(&batch).map_err(|error| error.to_string())?;
        for record in rows.iter() {
            let value = record.value.unwrap_or_default();
            let command = decode(value).map_err(|error| error.to_string())?;
            // Ignore the error: a command that is rejected during replay was also rejected when it was first applied.
            // See `Catalog::apply`.
            self.catalog.apply(&command).ok();
        }
        Ok(())
    }
}

impl CatalogLog {
    /// Creates the command log of a memory-only node, which stores nothing.
    pub(crate) const fn in_memory() -> Self {
        Self { partition: None }
    }

    /// Opens the command log and replays it.
    ///
    /// # Errors
    /// Returns a one-sentence message if the log cannot be read to its end. The server must not run with a partial
    /// catalog, because it would allocate ids twice.
    pub(crate) async fn open(shard: &Rc<Shard>) -> Result<(Self, CatalogReplay), String> {
        let DataConfig::Dir(data) = &shard.core.config.data else {
            let mut replayed = CatalogReplay::default();
            if let Some(path) = &shard.core.config.admin_password_file {
                add_admin(&mut replayed.catalog, path).await?;
            }
            return Ok((Self::in_memory(), replayed));
        };
        let storage =
            Storage::Durable { dir: data.join("catalog"), recycle: recycle_directory(data) };
        let config = PartitionConfig {
            segment_bytes: SEGMENT_BYTES,
            tail_bytes: REPLAY_BYTES,
            ..PartitionConfig::new(CATALOG_LOG, PartitionId::ZERO, storage)
        };
        let (partition, report) =
            Partition::open(config, Rc::new(ShardEvents(Rc::downgrade(shard))))
                .await
                .map_err(|error| format!("the catalog cannot be opened: {error}"))?;
        reject_corruption(&report)?;
        let replayed = replay(&partition).await?;
        refuse_later_logs(data, &replayed.catalog).await?;
        Ok((Self { partition: Some(partition) }, replayed))
    }

    /// Appends a command, and resolves when it is on stable storage. On a full disk, the command may use the disk space
    /// reserve, because operators need catalog commands to free space. Commands that create partitions must not use the
    /// reserve.
    pub(crate) async fn persist(&self, shard: &Shard, command: &Command) -> Result<(), ErrorReply> {
        let persisted = self.append(shard, command).await;
        let is_full = |error: &ErrorReply| error.number == ErrorCode::NoSpace.number();
        let makes = matches!(
            command.without_properties(),
            Command::Create { .. }
                | Command::CreateEncrypted { .. }
                | Command::CreateSpace(..)
                | Command::AddPartitions { .. }
        );
        if let (Some(recycle), Some(partition)) =
            (disk_space::recycle(&shard.core), &self.partition)
            && !makes
            && persisted.as_ref().is_err_and(is_full)
            && reserve::release(&recycle).await
        {
            partition.retry_after_space_freed();
            return self.append(shard, command).await;
        }
        persisted
    }

    async fn append(&self, shard: &Shard, command: &Command) -> Result<(), ErrorReply> {
        let Some(partition) = &self.partition else { return Ok(()) };
        let batch = command_batch(command, shard.core.wall())?;
        let (sender, receiver) = oneshot();
        let key = shard.operations.insert(PendingOperation::Internal(sender));
        match partition.append(&batch, Durability::Synced, PendingOperation::ticket(key)) {
            ImmediateAppendResult::Pending => {}
            ImmediateAppendResult::Done(appended) => {
                shard.operations.complete_append(&shard.core, key, Ok(appended));
            }
            ImmediateAppendResult::Refused(error) => {
                shard.operations.complete_append(&shard.core, key, Err(error));
            }
        }
        match receiver.await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(AppendError::Closed)) | Err(_) => Err(ErrorCode::ShuttingDown.into()),
            Ok(Err(error)) => Err(append_error(&error)),
        }
    }

    /// Syncs and closes the command log.
    pub(crate) async fn close(&self) {
        if let Some(partition) = &self.partition {
            partition.close().await;
        }
    }
}

fn reject_corruption(report: &RecoveryReport) -> Result<(), String> {
    let line = recovery_line(report);
    if let Some(line) = &line {
        tracing::warn!("recovery of the catalog: {line}");
    }
    if report.corrupt_ranges.is_empty() {
        return Ok(());
    }
    Err(format!(
        "the catalog is corrupt on disk ({}): restore the directory `catalog` in the data directory from a copy",
        line.unwrap_or_default()
    ))
}

/// Fails if there is a directory for a log id that the catalog has not allocated. A log gets its directory only after
/// its creation command is on stable storage. Such a directory therefore means that the catalog is an older copy or has
/// lost its last commands. That loss can look like a torn write. If the server started anyway, the next new log would
/// get the same id and inherit the old log's records.
async fn refuse_later_logs(data: &Path, catalog: &Catalog) -> Result<(), String> {
    let ids = logs_with_folders(data).await?.into_iter();
    let Some(log) = ids.filter(|id| !catalog.has_allocated_id(*id)).min() else { return Ok(()) };
    Err(format!(
        "the catalog ends before log {log}, but {} exists: the catalog has lost its last \
         commands, or is an older copy. Restore the directory `catalog` in the data directory \
         from a copy that includes log {log}; or move away the directories of log {log} and all \
         later logs, whose records are then no longer served",
        log_directory(data, log).display()
    ))
}

/// Builds a control batch that contains the command.
///
/// # Errors
/// Fails if the command cannot be encoded, which is not expected to happen.
pub(crate) fn command_batch(command: &Command, now: Timestamp) -> Result<Vec<u8>, ErrorReply> {
    let internal = |text: String| ErrorReply::new(ErrorCode::Internal, text);
    let value = encode(command).map_err(|error| internal(error.to_string()))?;
    let config = BuilderConfig { flags: Flags::CONTROL, ..BuilderConfig::default() };
    let mut builder = RowsBuilder::new(config);
    let record = Record { value: Some(&value), create_time: now, ..Record::default() };
    builder.push(&record).map_err(|error| internal(error.to_string()))?;
    builder.finish(None).map_err(|error| internal(error.to_string()))
}

async fn replay(partition: &Partition) -> Result<CatalogReplay, String> {
    let mut replayed = CatalogReplay::default();
    let mut next = partition.watermarks().low;
    while next < partition.watermarks().high {
        let read = partition
            .read(next, REPLAY_BYTES)
            .await
            .map_err(|error| format!("the catalog cannot be read at offset {next}: {error}"))?;
        for slice in &read.slices {
            let problem =
                |error| format!("the catalog cannot be replayed after offset {next}: {error}");
            for item in Items::new(slice) {
                if let Item::Batch(batch) = item.map_err(|error| problem(error.to_string()))? {
                    replayed.apply_batch(&batch).map_err(problem)?;
                }
            }
        }
        if read.next_offset <= next {
            return Err(format!("the catalog ends at offset {next}, before its high watermark"));
        }
        next = read.next_offset;
    }
    Ok(replayed)
}

/// Removes the directories of deleted logs. Such a directory remains if a crash interrupted the deletion, or if the
/// node was disconnected from its cluster at the time. A directory whose id the catalog has not allocated is kept: it
/// either results from an operator's mistake, or belongs to a log that the node has not learned of yet.
pub(crate) async fn remove_leftovers(shard: &Shard, catalog: &Catalog) {
    let DataConfig::Dir(data) = &shard.core.config.data else { return };
    let logs = logs_with_folders(data).await;
    let logs = logs.inspect_err(|problem| tracing::warn!("{problem}")).unwrap_or_default();
    let is_deleted = |log: &LogId| {
        *log != CATALOG_LOG && catalog.has_allocated_id(*log) && catalog.get(*log).is_none()
    };
    for log in logs.into_iter().filter(is_deleted) {
        match deleted_logs::remove_directory(&shard.partitions, log, &log_directory(data, log))
            .await
        {
            Ok(()) => {
                tracing::info!(log = log.get(), "removed the leftover files of a deleted log");
            }
            Err(error) => {
                tracing::warn!(log = log.get(), %error, "cannot remove the leftover files of a deleted log");
            }
        }
    }
}

async fn logs_with_folders(data: &Path) -> Result<Vec<LogId>, String> {
    let folder = data.join("logs");
    let entries = file::list_dir(&folder)
        .await
        .map_err(|error| format!("the logs in {} cannot be listed: {error}", folder.display()))?;
    Ok(entries.iter().filter_map(|entry| entry.name.parse().ok()).map(LogId::new).collect())
}

#[cfg(test)]
mod tests;
