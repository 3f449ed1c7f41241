//! Converts protocol types to their representation in the history.

use pyralog_client::{FetchedBatch, FetchedRecord, LogStorage, ScarabId};
use pyralog_log::batch::RecordView;
use pyralog_log::durability::Durability;
use pyralog_log::ids::{LogId, PartitionId};
use pyralog_wire::message::{CounterConfig, CounterInfo, CounterMode};
use pyralog_wire::{ErrorReply, Integrity, LogChanges, LogConfig};

use crate::history::{
    self, CounterState, ErrorResponse, IdRun, Level, LogPartition, LogSettings, RecordId,
    SeenRecord, Storage,
};
use crate::record;

/// Returns the history's identifier for a partition.
pub(super) fn place(log: LogId, partition: PartitionId) -> LogPartition {
    LogPartition { log: log.get(), partition: partition.get() }
}

/// Converts a durability to the history's type.
pub(super) const fn level(durability: Durability) -> Level {
    match durability {
        Durability::Memory => Level::Memory,
        Durability::Written => Level::Written,
        Durability::Synced => Level::Synced,
    }
}

/// Converts a log's settings to the history's type.
pub(super) const fn settings(config: &LogConfig) -> LogSettings {
    LogSettings {
        partitions: config.partitions,
        level: level(config.durability),
        storage: match config.storage {
            LogStorage::Durable => Storage::Durable,
            LogStorage::Memory => Storage::Memory,
        },
        memory_bytes_max: config.memory_bytes_max,
        ttl_ms: config.ttl_ms,
        lifecycle: history::Lifecycle {
            retention_ms: config.retention.age_ms,
            retention_bytes: config.retention.bytes,
            is_compacted: config.compaction.is_on,
            lag_ms: config.compaction.lag_ms,
            tombstone_ms: config.compaction.tombstone_ms,
            is_tiered: config.is_tiered,
            is_proven: !matches!(config.integrity, Integrity::None),
        },
    }
}

/// Converts changes of a log's settings to the history's type.
pub(super) fn changes(changes: &LogChanges) -> history::LogChanges {
    history::LogChanges {
        level: changes.durability.map(level),
        memory_bytes_max: changes.memory_bytes_max,
        ttl_ms: changes.ttl_ms,
        lifecycle: history::LifecycleChanges {
            retention_ms: changes.retention_ms,
            retention_bytes: changes.retention_bytes,
            is_compacted: changes.compaction,
            lag_ms: changes.compaction_lag_ms,
            tombstone_ms: changes.tombstone_ms,
            is_tiered: changes.is_tiered,
        },
    }
}

/// Converts an error reply to the history's type.
pub(super) const fn refusal(reply: &ErrorReply) -> ErrorResponse {
    let (a, b) = reply.detail.numbers();
    ErrorResponse { code: reply.number, a, b }
}

/// Converts the records of a fetched batch to the history's type.
pub(super) fn seen(batch: &FetchedBatch) -> impl Iterator<Item = SeenRecord> + '_ {
    batch.records().map(|FetchedRecord { offset, key, value, create_time, headers, .. }| {
        seen_in(&RecordView { offset, key, value, create_time, headers })
    })
}

/// Returns a record's offset, and the workload record id that is decoded from its content.
pub(super) fn seen_in(record: &RecordView<'_>) -> SeenRecord {
    let content = content(record).map_err(|wrong| wrong.to_string());
    SeenRecord { offset: record.offset.get(), content }
}

pub(super) fn content(record: &RecordView<'_>) -> Result<RecordId, record::RecordValueError> {
    let header = record.headers.first(record::TOMBSTONE_HEADER).flatten();
    record::read(record.key, record.value, header)
}

/// Returns the Scarab ids of a fetched batch's records, grouped into runs of consecutive ids. There is exactly one run
/// unless the server assembled the batch incorrectly.
pub(super) fn ids(batch: &FetchedBatch) -> impl Iterator<Item = IdRun> + '_ {
    let id_of = |record: &FetchedRecord<'_>| record.scarab().map(ScarabId::get);
    let mut records = batch.records().peekable();
    std::iter::from_fn(move || {
        let first = records.next()?;
        let mut run = IdRun { offset: first.offset.get(), len: 1, id: id_of(&first).unwrap_or(0) };
        let mut last = first.scarab();
        while let Some(next) = records.next_if(|next| {
            let follows = last.and_then(|last| last.nth(1));
            next.scarab() == follows && next.offset.get() == run.offset + run.len
        }) {
            run.len += 1;
            last = next.scarab();
        }
        Some(run)
    })
}

/// Returns the state of a counter. Returns `None` if the counter cannot be opened or has stopped issuing numbers,
/// because the reported values are unreliable in those cases.
pub(super) fn state(info: &CounterInfo) -> Option<CounterState> {
    let CounterInfo { last, durable, ref problem, ref config, .. } = *info;
    problem.is_empty().then(|| CounterState { mode: mode(config), last, durable })
}

/// Converts a counter's mode to the history's type.
pub(super) const fn mode(config: &CounterConfig) -> history::CounterMode {
    match config.mode {
        CounterMode::Reserve => history::CounterMode::Reserve { block: config.block },
        CounterMode::Always => history::CounterMode::Always,
        CounterMode::Group => history::CounterMode::Group,
        CounterMode::UnsafeInterval => history::CounterMode::UnsafeInterval,
        CounterMode::Memory => history::CounterMode::Memory,
    }
}
