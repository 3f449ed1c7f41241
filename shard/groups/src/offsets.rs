//! Reads and writes committed offsets in the offsets log. Any core can read them.

pub(crate) mod writer;

use std::collections::BTreeMap;

use pyralog_formats::batch::{BuilderConfig, Record, RecordView, RowsBuilder};
use pyralog_formats::ids::{LogId, Offset, Timestamp};
use pyralog_wire::message::CreateLog;
use pyralog_wire::name::POSITIONS_LOG;
use pyralog_wire::positions::{METADATA, PositionKey, Subject, decode_position, encode_position};
use pyralog_wire::{ErrorReply, LogConfig};

use crate::limits::METADATA_BYTES_MAX;
use crate::shares::queue::{self, Queue};
use crate::{CoordinatorError, Host, PartitionKey, ask};
pub use writer::{OffsetWriter, WriterRole, records_of};

/// A group's committed offset for one partition.
#[derive(Clone, Debug, Default)]
pub struct Committed {
    /// The offset of the next record to read.
    pub next: Offset,
    /// The client's metadata for the offset.
    pub metadata: String,
    /// The delivery state of the partition, if the group is a share group.
    pub queue: Option<Queue>,
}

/// A batch that commits or deletes offsets.
pub struct OffsetBatch {
    builder: RowsBuilder,
    time: Timestamp,
}

impl OffsetBatch {
    /// Creates an empty batch whose records have the create time `time`.
    #[must_use]
    pub fn new(time: Timestamp) -> Self {
        Self { builder: RowsBuilder::new(BuilderConfig::default()), time }
    }

    /// Adds a record that sets `key` to an offset and its metadata, or deletes the key if `offset` is `None`.
    ///
    /// # Errors
    /// Fails if the metadata is too large or the batch is full. The batch is then unchanged.
    pub fn push(
        &mut self,
        key: &PositionKey,
        offset: Option<(Offset, &str)>,
    ) -> Result<(), CoordinatorError> {
        let metadata = offset.map_or("", |(_, metadata)| metadata).as_bytes();
        if metadata.len() > METADATA_BYTES_MAX {
            return Err(CoordinatorError::MetadataTooLarge);
        }
        let (key, value) = (key.encode(), offset.map(|(next, _)| encode_position(next)));
        let headers = [(METADATA, Some(metadata))];
        let record = Record {
            key: Some(&key),
            value: value.as_ref().map(|value| &value[..]),
            create_time: self.time,
            headers: if metadata.is_empty() { &[] } else { &headers },
        };
        self.builder.push(&record).map_err(|_full| CoordinatorError::Internal)
    }

    /// Returns the encoded batch, or `None` if it has no records.
    #[must_use]
    pub fn finish(mut self) -> Option<Vec<u8>> {
        self.builder.finish(None).ok()
    }
}

/// Returns the key of a group's committed offset for a partition.
#[must_use]
pub fn offset_key(group: &str, (log, partition): PartitionKey) -> PositionKey {
    PositionKey { group: group.to_owned(), subject: Subject::Position(log, partition.into()) }
}

impl dyn Host {
    /// Returns the id of the offsets log, and creates the log on first use.
    ///
    /// # Errors
    /// Fails if the catalog is unavailable.
    pub async fn offsets_log(&self) -> Result<LogId, ErrorReply> {
        let names = || vec![POSITIONS_LOG.to_owned()];
        if let Some(log) = self.logs(names()).await?.first() {
            return Ok(log.id);
        }
        let create = CreateLog { name: POSITIONS_LOG.to_owned(), config: LogConfig::default() };
        match ask!(self, CreateLog, create) {
            Ok((log, _)) => Ok(log.id),
            // Another client may have created the log concurrently.
            Err(refused) => self.logs(names()).await?.first().map(|log| log.id).ok_or(refused),
        }
    }

    /// Returns a group's committed offset for a partition, if it has one.
    ///
    /// # Errors
    /// Fails if the offsets log is unavailable.
    pub async fn committed_offset(
        &self,
        offsets_log: LogId,
        group: &str,
        partition: PartitionKey,
    ) -> Result<Option<Committed>, ErrorReply> {
        let key = offset_key(group, partition).encode();
        self.read_latest_record((offsets_log, 0), key, Committed::of).await
    }

    /// Scans the offsets log for the entries of the groups that `wanted` selects. An entry that describes a reader of
    /// `pyralog consume --group` holds no offset, so its value is `None`.
    ///
    /// # Errors
    /// Fails if the offsets log is unavailable.
    pub async fn group_entries(
        &self,
        log: LogId,
        wanted: impl Fn(&str) -> bool,
    ) -> Result<BTreeMap<PositionKey, Option<Committed>>, ErrorReply> {
        let mut found = BTreeMap::new();
        let read = self.scan((log, 0), |row| {
            let key = row.key.and_then(PositionKey::decode);
            let Some(key) = key.filter(|key| wanted(&key.group)) else { return };
            if row.value.is_some() {
                found.insert(key, Committed::of(row));
            } else {
                found.remove(&key);
            }
        });
        read.await?;
        Ok(found)
    }
}

impl Committed {
    fn of(row: &RecordView<'_>) -> Option<Self> {
        let metadata = row.headers.first(METADATA).flatten().unwrap_or_default();
        let metadata = String::from_utf8_lossy(metadata).into_owned();
        let queue = row.headers.first(queue::HEADER).flatten().and_then(Queue::decode);
        Some(Self { next: decode_position(row.value?)?, metadata, queue })
    }
}
