//! The metadata file of a table: its schemas and snapshots.
//!
//! The sequence number of a snapshot is the version of the metadata file that added it. Its summary has the position in the source,
//! so the rows and the position are committed atomically.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::design::PARTITION_FIELD_ID;
use crate::limits::{MANIFEST_ENTRIES_MAX, METADATA_BYTES_MAX};
use crate::{
    DataFile, Design, Entry, EntryStatus, Evolution, Field, FormatError, Manifest, Schema,
    TIME_COLUMN, Type,
};

/// The property with the version of the file. Other writers copy it unchanged, which reveals their commits.
const VERSION_KEY: &str = "pyralog.version";
const SOURCE_KEY: &str = "pyralog.source";
const SOURCE_ID_KEY: &str = "pyralog.source-id";
const DESIGN_KEY: &str = "pyralog.design";
const OFFSETS_KEY: &str = "pyralog.offsets";
const REVISIONS_KEY: &str = "pyralog.revisions";
const TOTAL_KEYS: [&str; 3] = ["total-data-files", "total-records", "total-files-size"];

/// The state of the source that a snapshot holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// For each partition, the offset before which all records are exported.
    pub offsets: Vec<u64>,
    /// For each partition, a number that changes when exported rows may have changed. It follows from the time of a log's last
    /// compaction, or from a table's definition.
    pub revisions: Vec<u64>,
}

/// The kind of change that a snapshot makes. Incremental readers depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Only adds rows.
    Append,
    /// Changes files, but no rows.
    Replace,
    /// Removes rows, and may add others.
    Overwrite,
}

/// A state of a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Snapshot {
    /// A random id.
    pub snapshot_id: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) parent_snapshot_id: Option<u64>,
    /// The version of the table that added the snapshot.
    pub sequence_number: u64,
    /// The time of the commit, in milliseconds since the Unix epoch.
    pub timestamp_ms: u64,
    /// The URL of the manifest list.
    pub manifest_list: String,
    schema_id: u64,
    summary: BTreeMap<String, String>,
}

/// A version of a table. The fields that are constant or redundant exist only in the encoding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct TableMetadata {
    table_uuid: String,
    /// The URL of the table's directory.
    pub location: String,
    last_updated_ms: u64,
    last_column_id: u64,
    /// The schemas, of which the last is the current one.
    schemas: Vec<Schema>,
    properties: BTreeMap<String, String>,
    /// The snapshots that have not expired, of which the last is the current one.
    pub snapshots: Vec<Snapshot>,
}

impl Snapshot {
    /// Returns the numbers of data files, rows and bytes.
    #[must_use]
    pub fn totals(&self) -> [u64; 3] {
        TOTAL_KEYS.map(|key| self.summary.get(key).and_then(|it| it.parse().ok()).unwrap_or(0))
    }

    fn position(&self) -> Option<Position> {
        let numbers = |key| serde_json::from_str(self.summary.get(key)?).ok();
        Some(Position { offsets: numbers(OFFSETS_KEY)?, revisions: numbers(REVISIONS_KEY)? })
    }

    /// Applies a change of files to the manifests of the parent snapshot, and records it in the summary. Returns the manifests that
    /// stay as they are, and the entries of the new ones.
    pub fn change_files<'m>(
        &mut self,
        manifests: &'m [Manifest],
        removed: &BTreeSet<String>,
        added: Vec<DataFile>,
    ) -> (Vec<&'m Manifest>, Vec<Vec<Entry>>) {
        let is_removed = |entry: &Entry| removed.contains(&entry.file.path);
        let (kept, rewritten): (Vec<_>, Vec<_>) = manifests.iter().partition(|it| {
            it.live().count() >= MANIFEST_ENTRIES_MAX && !it.live().any(is_removed)
        });
        let (snapshot_id, sequence_number) = (self.snapshot_id, self.sequence_number);
        let (mut deleted, mut live): (Vec<_>, Vec<_>) =
            rewritten.into_iter().flat_map(Manifest::live).cloned().partition(is_removed);
        for entry in &mut deleted {
            (entry.status, entry.snapshot_id) = (EntryStatus::Deleted, snapshot_id);
        }
        for entry in &mut live {
            entry.status = EntryStatus::Existing;
        }
        // Old files rarely change, so they fill the manifests that later commits keep.
        live.sort_by_key(|entry| entry.sequence_number);
        self.count(["added-data-files", "added-records", "added-files-size"], added.iter());
        let files = deleted.iter().map(|it| &it.file);
        self.count(["deleted-data-files", "deleted-records", "removed-files-size"], files);
        let status = EntryStatus::Added;
        live.extend(added.into_iter().map(|file| Entry {
            status,
            snapshot_id,
            sequence_number,
            file,
        }));
        self.count(
            TOTAL_KEYS,
            kept.iter().flat_map(|it| it.live()).chain(&live).map(|it| &it.file),
        );
        let chunks = live.chunks(MANIFEST_ENTRIES_MAX).chain(deleted.chunks(MANIFEST_ENTRIES_MAX));
        (kept, chunks.map(<[Entry]>::to_vec).collect())
    }

    fn count<'f>(&mut self, keys: [&str; 3], files: impl Iterator<Item = &'f DataFile>) {
        let sums = files
            .fold([0; 3], |[files, rows, bytes], it| [files + 1, rows + it.rows, bytes + it.bytes]);
        self.summary.extend(keys.map(str::to_owned).into_iter().zip(sums.map(|it| it.to_string())));
    }
}

impl TableMetadata {
    /// Returns a table without columns and snapshots, as version 0. `source` is the name and the unique id of its source.
    #[must_use]
    pub fn new(location: String, source: [&str; 2], random: u128) -> Self {
        let hex = format!("{random:032x}");
        let parts = (&hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..]);
        let properties = [SOURCE_KEY, SOURCE_ID_KEY].into_iter().zip(source);
        Self {
            table_uuid: format!("{}-{}-4{}-8{}-{}", parts.0, parts.1, parts.2, parts.3, parts.4),
            location,
            last_updated_ms: 0,
            last_column_id: 0,
            schemas: vec![Schema::default()],
            properties: properties.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
            snapshots: Vec::new(),
        }
    }

    /// Gives a new table its design. A partitioned one also gets the columns up to the one that partitions it.
    #[must_use]
    pub fn with_design(mut self, design: Design) -> Self {
        self.properties.insert(DESIGN_KEY.to_owned(), json!(design).to_string());
        if design.period.is_some() {
            let first = [
                ("_partition", Type::Int),
                ("_offset", Type::Long),
                (TIME_COLUMN, Type::Timestamptz),
            ];
            self.evolve(&first.map(|(name, it)| Field::new(name, it)), Evolution::KeepColumns);
        }
        self
    }

    /// Returns the design.
    #[must_use]
    pub fn design(&self) -> Design {
        self.properties
            .get(DESIGN_KEY)
            .and_then(|it| serde_json::from_str(it).ok())
            .unwrap_or_default()
    }

    /// Returns the fields of the partition spec.
    pub(crate) fn partition_fields(&self) -> serde_json::Value {
        let source = self.schema().fields.iter().find(|it| it.name == TIME_COLUMN);
        let fields = self.design().period.zip(source).map(|(period, source)| {
            json!({ "source-id": source.id, "field-id": PARTITION_FIELD_ID, "name": period.field_name(), "transform": period })
        });
        fields.into_iter().collect()
    }

    /// Decodes the metadata file of a version.
    ///
    /// # Errors
    /// Fails if the file is corrupt, or if another program has written it.
    pub fn decode(bytes: &[u8], version: u64) -> Result<Self, FormatError> {
        let table: Self = serde_json::from_slice(bytes)?;
        let has_positions = table.snapshots.iter().all(|it| it.position().is_some());
        let is_own = table.version() == version && has_positions && !table.schemas.is_empty();
        if is_own { Ok(table) } else { Err(FormatError::ForeignWriter) }
    }

    /// Returns the content of the metadata file.
    #[must_use]
    pub fn to_json(&self) -> serde_json::Value {
        let (mut all, current) = (json!(self), self.snapshots.last());
        let log = self.snapshots.iter();
        let log =
            log.map(|it| json!({ "snapshot-id": it.snapshot_id, "timestamp-ms": it.timestamp_ms }));
        all["snapshot-log"] = log.collect();
        all["format-version"] = 2.into();
        all["last-sequence-number"] = current.map_or(0, |it| it.sequence_number).into();
        all["current-schema-id"] = self.schema().id.into();
        all["partition-specs"] = json!([{ "spec-id": 0, "fields": self.partition_fields() }]);
        all["default-spec-id"] = 0.into();
        all["last-partition-id"] =
            (PARTITION_FIELD_ID - u32::from(self.design().period.is_none())).into();
        all["sort-orders"] = json!([{ "order-id": 0, "fields": [] }]);
        all["default-sort-order-id"] = 0.into();
        if let Some(Snapshot { snapshot_id, .. }) = current {
            all["current-snapshot-id"] = (*snapshot_id).into();
            all["refs"] = json!({ "main": { "snapshot-id": snapshot_id, "type": "branch" } });
        }
        all
    }

    /// Encodes the metadata file. If it exceeds its size limit, the oldest snapshots expire first.
    pub fn encode(&mut self) -> Vec<u8> {
        loop {
            let bytes = self.to_json().to_string().into_bytes();
            if bytes.len() <= METADATA_BYTES_MAX || self.snapshots.len() <= 1 {
                return bytes;
            }
            self.remove_snapshots(self.snapshots.len().div_ceil(8));
        }
    }

    /// Returns the number in the name of the metadata file.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.properties.get(VERSION_KEY).and_then(|it| it.parse().ok()).unwrap_or(0)
    }

    /// Returns the name and the unique id of the source.
    #[must_use]
    pub fn source(&self) -> [&str; 2] {
        [SOURCE_KEY, SOURCE_ID_KEY].map(|key| self.properties.get(key).map_or("", String::as_str))
    }

    /// Returns the current schema.
    #[must_use]
    pub fn schema(&self) -> &Schema {
        &self.schemas[self.schemas.len() - 1]
    }

    /// Returns the position of the current snapshot, or `None` before the first one.
    #[must_use]
    pub fn position(&self) -> Option<Position> {
        self.snapshots.last()?.position()
    }

    /// Makes the current schema hold the fields of the source.
    pub fn evolve(&mut self, source: &[Field], mode: Evolution) {
        let (current, mut last_id) = (self.schema(), self.last_column_id);
        let fields = current.evolved(source, mode, &mut last_id);
        if fields != current.fields {
            self.schemas.push(Schema { id: current.id + 1, fields });
            self.last_column_id = last_id;
        }
    }

    /// Turns this value into the next version. Its time increases even if the clock of this writer is behind.
    pub fn advance(&mut self, now_ms: u64) {
        self.properties.insert(VERSION_KEY.to_owned(), (self.version() + 1).to_string());
        self.last_updated_ms = now_ms.max(self.last_updated_ms + 1);
    }

    /// Returns the snapshot of this version, without its files and its manifest list.
    #[must_use]
    pub fn new_snapshot(&self, random: u64, operation: Operation, position: &Position) -> Snapshot {
        let summary = [
            ("operation", format!("{operation:?}").to_lowercase()),
            (OFFSETS_KEY, json!(position.offsets).to_string()),
            (REVISIONS_KEY, json!(position.revisions).to_string()),
            ("total-delete-files", "0".to_owned()),
            ("total-position-deletes", "0".to_owned()),
            ("total-equality-deletes", "0".to_owned()),
        ];
        Snapshot {
            snapshot_id: random >> 1, // Readers parse it as a signed integer.
            parent_snapshot_id: self.snapshots.last().map(|it| it.snapshot_id),
            sequence_number: self.version(),
            timestamp_ms: self.last_updated_ms,
            manifest_list: String::new(),
            schema_id: self.schema().id,
            summary: summary.map(|(key, value)| (key.to_owned(), value)).into(),
        }
    }

    /// Removes the snapshots that were replaced at or before `cutoff_ms`, and returns whether there were any. The age of a snapshot
    /// itself is irrelevant, because a reader may start on it for as long as it is current.
    pub fn expire(&mut self, cutoff_ms: u64) -> bool {
        let successors = self.snapshots.iter().skip(1);
        let count = successors.take_while(|it| it.timestamp_ms <= cutoff_ms).count();
        self.remove_snapshots(count);
        count > 0
    }

    fn remove_snapshots(&mut self, count: usize) {
        self.snapshots.drain(..count);
        let oldest = self.snapshots.first().map_or(0, |it| it.schema_id).min(self.schema().id);
        self.schemas.retain(|schema| schema.id >= oldest);
    }
}
