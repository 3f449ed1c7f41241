//! Manifests, which list data files, and manifest lists, which list the manifests of a snapshot.
//!
//! Readers resolve the Avro fields by the ids that the Iceberg specification assigns. The part of the source that each data file
//! holds is stored in the header of its manifest, where other readers ignore it.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::avro::{Decoder, Encoder};
use crate::design::PARTITION_FIELD_ID;
use crate::{FormatError, Period, Snapshot, TableMetadata};

const EXTENTS_KEY: &str = "pyralog.extents";
const FILE_FORMAT: &[u8] = b"PARQUET";

/// The part of its source that a data file holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Extent {
    /// A partition of a log, and the offsets from the file's first record to its last.
    Offsets(u32, Range<u64>),
    /// The rows of a table from this key up to the first key of the next file.
    Keys(Vec<u8>),
}

/// The statistics of a data file, by field id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metrics {
    /// The bytes in the file.
    pub sizes: BTreeMap<u64, u64>,
    /// The numbers of values, including nulls.
    pub values: BTreeMap<u64, u64>,
    /// The numbers of nulls.
    pub nulls: BTreeMap<u64, u64>,
    /// The lower bounds, in Iceberg's binary encoding of single values.
    pub lower: BTreeMap<u64, Vec<u8>>,
    /// The upper bounds, in the same encoding.
    pub upper: BTreeMap<u64, Vec<u8>>,
}

/// A Parquet file of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataFile {
    /// The URL.
    pub path: String,
    /// The number of rows.
    pub rows: u64,
    /// The size of the file.
    pub bytes: u64,
    /// The column statistics, with which readers skip files.
    pub metrics: Metrics,
    /// The part of the source.
    pub extent: Extent,
    /// The number of the [`Period`] of all rows, if the table is partitioned.
    pub period: Option<i32>,
}

/// The change to a data file in the snapshot that wrote a manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryStatus {
    /// An earlier snapshot added the file.
    Existing = 0,
    /// This snapshot added the file.
    Added = 1,
    /// This snapshot removed the file.
    Deleted = 2,
}

/// An entry of a manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The change.
    pub status: EntryStatus,
    /// The snapshot that added the file, or that removed it.
    pub snapshot_id: u64,
    /// The sequence number of the snapshot that added the file.
    pub sequence_number: u64,
    /// The file.
    pub file: DataFile,
}

/// An entry of a manifest list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManifestFile {
    /// The URL of the manifest.
    pub path: String,
    bytes: u64,
    sequence_number: u64,
    min_sequence_number: u64,
    snapshot_id: u64,
    /// The numbers of added, existing and deleted files, followed by the numbers of their rows.
    counts: [u64; 6],
    /// The first and the last period of its files, if the table is partitioned.
    periods: Option<[i32; 2]>,
}

/// A manifest with its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// Its entry in manifest lists.
    pub file: ManifestFile,
    /// Its entries.
    pub entries: Vec<Entry>,
}

impl Manifest {
    /// Creates a manifest of a new snapshot, and returns it with its encoding.
    #[must_use]
    pub fn encode(
        path: String,
        entries: Vec<Entry>,
        snapshot: &Snapshot,
        table: &TableMetadata,
    ) -> (Self, Vec<u8>) {
        use EntryStatus::{Added, Deleted, Existing};
        let schema = table.schema();
        let extents: Vec<_> = entries.iter().map(|it| &it.file.extent).collect();
        let header = [
            ("avro.schema", entry_schema(table.design().period).to_string()),
            ("schema", json!(schema).to_string()),
            ("schema-id", schema.id.to_string()),
            ("partition-spec", table.partition_fields().to_string()),
            ("partition-spec-id", "0".to_owned()),
            ("format-version", "2".to_owned()),
            ("content", "data".to_owned()),
            (EXTENTS_KEY, json!(extents).to_string()),
        ];
        let bytes = Encoder::file(&header, &entries, encode_entry);
        let mut counts = [0; 6];
        for (index, status) in [Added, Existing, Deleted].into_iter().enumerate() {
            for entry in entries.iter().filter(|it| it.status == status) {
                counts[index] += 1;
                counts[index + 3] += entry.file.rows;
            }
        }
        let live = entries.iter().filter(|it| it.status != Deleted);
        let oldest = live.map(|it| it.sequence_number).min();
        let periods = entries.iter().filter_map(|it| it.file.period);
        let file = ManifestFile {
            path,
            bytes: bytes.len() as u64,
            sequence_number: snapshot.sequence_number,
            min_sequence_number: oldest.unwrap_or(snapshot.sequence_number),
            snapshot_id: snapshot.snapshot_id,
            counts,
            periods: periods.clone().min().zip(periods.max()).map(Into::into),
        };
        (Self { file, entries }, bytes)
    }

    /// Decodes the manifest that an entry of a manifest list refers to.
    ///
    /// # Errors
    /// Fails if the bytes are not that manifest.
    pub fn decode(file: ManifestFile, bytes: &[u8]) -> Result<Self, FormatError> {
        let (header, mut entries) = Decoder::file(bytes, |input| decode_entry(input, &file))?;
        let extents = header.get(EXTENTS_KEY.as_bytes()).ok_or(FormatError::ForeignWriter)?;
        let extents: Vec<Extent> = serde_json::from_slice(extents)?;
        if extents.len() != entries.len() || bytes.len() as u64 != file.bytes {
            return Err(FormatError::Avro);
        }
        entries.iter_mut().zip(extents).for_each(|(entry, extent)| entry.file.extent = extent);
        Ok(Self { file, entries })
    }

    /// Returns the entries of the files that belong to the table.
    pub fn live(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(|it| it.status != EntryStatus::Deleted)
    }
}

impl ManifestFile {
    /// Encodes the manifest list of a snapshot.
    #[must_use]
    pub fn encode_list(manifests: &[&Self], snapshot: &Snapshot) -> Vec<u8> {
        let parent = json!(snapshot.parent_snapshot_id);
        let header = [
            ("avro.schema", list_schema().to_string()),
            ("snapshot-id", snapshot.snapshot_id.to_string()),
            ("parent-snapshot-id", parent.to_string()),
            ("sequence-number", snapshot.sequence_number.to_string()),
            ("format-version", "2".to_owned()),
        ];
        Encoder::file(&header, manifests, |out, it| {
            out.bytes(it.path.as_bytes());
            // The zeros are the partition spec and the content type.
            let numbers =
                [it.bytes, 0, 0, it.sequence_number, it.min_sequence_number, it.snapshot_id];
            numbers.into_iter().chain(it.counts).for_each(|number| out.count(number));
            out.long(1); // The summaries of the partition fields are present.
            out.array(it.periods.iter(), |out, bounds| {
                out.long(0); // The field has no nulls.
                out.long(0); // The flag for NaN is absent.
                for bound in bounds {
                    out.long(1);
                    out.bytes(&bound.to_le_bytes());
                }
            });
        })
    }

    /// Decodes the manifest list of a snapshot.
    ///
    /// # Errors
    /// Fails if the bytes are not that list.
    pub fn decode_list(bytes: &[u8], snapshot: &Snapshot) -> Result<Vec<Self>, FormatError> {
        let (_, all) = Decoder::file(bytes, |input| {
            let (path, mut numbers) = (input.string()?, [0; 12]);
            for number in &mut numbers {
                *number = input.count()?;
            }
            input.constant(1)?;
            let periods = input.map(|input| Ok(((), decode_periods(input)?)))?.remove(&());
            let [bytes, _, _, sequence_number, min_sequence_number, snapshot_id, counts @ ..] =
                numbers;
            Ok(Self {
                path,
                bytes,
                sequence_number,
                min_sequence_number,
                snapshot_id,
                counts,
                periods,
            })
        })?;
        // A list that is truncated after its header is valid Avro, and would make the table look empty.
        let files =
            all.iter().flat_map(|it| &it.counts[..2]).fold(0, |sum, it| it.saturating_add(sum));
        if files == snapshot.totals()[0] { Ok(all) } else { Err(FormatError::Avro) }
    }
}

fn decode_periods(input: &mut Decoder<'_>) -> Result<[i32; 2], FormatError> {
    input.constant(0)?;
    input.constant(0)?;
    let mut bound = || {
        input.constant(1)?;
        input.bytes()?.try_into().map(i32::from_le_bytes).map_err(|_| FormatError::Avro)
    };
    Ok([bound()?, bound()?])
}

fn encode_entry(out: &mut Encoder, entry: &Entry) {
    let Entry { status, snapshot_id, sequence_number, file } = entry;
    out.long(*status as i64);
    for number in [snapshot_id, sequence_number, sequence_number] {
        out.long(1);
        out.count(*number);
    }
    out.long(0); // The content type is data.
    out.bytes(file.path.as_bytes());
    out.bytes(FILE_FORMAT);
    if let Some(period) = file.period {
        out.long(1);
        out.long(period.into());
    }
    out.count(file.rows);
    out.count(file.bytes);
    for counts in [&file.metrics.sizes, &file.metrics.values, &file.metrics.nulls] {
        out.long(1);
        out.array(counts.iter(), |out, (id, count)| {
            out.count(*id);
            out.count(*count);
        });
    }
    for bounds in [&file.metrics.lower, &file.metrics.upper] {
        out.long(1);
        out.array(bounds.iter(), |out, (id, bound)| {
            out.count(*id);
            out.bytes(bound);
        });
    }
}

/// Decodes an entry without its extent.
fn decode_entry(input: &mut Decoder<'_>, manifest: &ManifestFile) -> Result<Entry, FormatError> {
    let status = match input.long()? {
        0 => EntryStatus::Existing,
        1 => EntryStatus::Added,
        2 => EntryStatus::Deleted,
        _ => return Err(FormatError::Avro),
    };
    let (snapshot_id, sequence_number, _) = (input.present()?, input.present()?, input.present()?);
    input.constant(0)?;
    let (path, _) = (input.string()?, input.bytes()?);
    let period = manifest.periods.map(|_| {
        input.constant(1)?;
        input.long()?.try_into().map_err(|_| FormatError::Avro)
    });
    let (period, rows, bytes) = (period.transpose()?, input.count()?, input.count()?);
    let mut metrics = Metrics::default();
    for counts in [&mut metrics.sizes, &mut metrics.values, &mut metrics.nulls] {
        input.constant(1)?;
        *counts = input.map(|input| Ok((input.count()?, input.count()?)))?;
    }
    for bounds in [&mut metrics.lower, &mut metrics.upper] {
        input.constant(1)?;
        *bounds = input.map(|input| Ok((input.count()?, input.bytes()?.to_vec())))?;
    }
    let file = DataFile { path, rows, bytes, metrics, extent: Extent::Keys(Vec::new()), period };
    Ok(Entry { status, snapshot_id, sequence_number, file })
}

fn required(id: u32, name: &str, avro_type: impl Serialize) -> Value {
    json!({ "name": name, "type": avro_type, "field-id": id })
}

fn optional(id: u32, name: &str, avro_type: impl Serialize) -> Value {
    json!({ "name": name, "type": ["null", avro_type], "default": null, "field-id": id })
}

fn record(name: &str, fields: &[Value]) -> Value {
    json!({ "type": "record", "name": name, "fields": fields })
}

/// Returns the type of a map with integer keys, which Avro can only represent as an array. The value has the id after the key's.
fn id_map(key_id: u32, value_type: &str) -> Value {
    let fields = [required(key_id, "key", "int"), required(key_id + 1, "value", value_type)];
    let items = record(&format!("k{key_id}_v{}", key_id + 1), &fields);
    json!({ "type": "array", "logicalType": "map", "items": items })
}

fn entry_schema(period: Option<Period>) -> Value {
    let partition = period.map(|it| optional(PARTITION_FIELD_ID, &it.field_name(), it.avro_type()));
    let data_file = [
        required(134, "content", "int"),
        required(100, "file_path", "string"),
        required(101, "file_format", "string"),
        required(102, "partition", record("r102", partition.as_slice())),
        required(103, "record_count", "long"),
        required(104, "file_size_in_bytes", "long"),
        optional(108, "column_sizes", id_map(117, "long")),
        optional(109, "value_counts", id_map(119, "long")),
        optional(110, "null_value_counts", id_map(121, "long")),
        optional(125, "lower_bounds", id_map(126, "bytes")),
        optional(128, "upper_bounds", id_map(129, "bytes")),
    ];
    let fields = [
        required(0, "status", "int"),
        optional(1, "snapshot_id", "long"),
        optional(3, "sequence_number", "long"),
        optional(4, "file_sequence_number", "long"),
        required(2, "data_file", record("r2", &data_file)),
    ];
    record("manifest_entry", &fields)
}

fn list_schema() -> Value {
    let summary = [
        required(509, "contains_null", "boolean"),
        optional(518, "contains_nan", "boolean"),
        optional(510, "lower_bound", "bytes"),
        optional(511, "upper_bound", "bytes"),
    ];
    let partitions =
        json!({ "type": "array", "items": record("r508", &summary), "element-id": 508 });
    let fields = [
        required(500, "manifest_path", "string"),
        required(501, "manifest_length", "long"),
        required(502, "partition_spec_id", "int"),
        required(517, "content", "int"),
        required(515, "sequence_number", "long"),
        required(516, "min_sequence_number", "long"),
        required(503, "added_snapshot_id", "long"),
        required(504, "added_files_count", "int"),
        required(505, "existing_files_count", "int"),
        required(506, "deleted_files_count", "int"),
        required(512, "added_rows_count", "long"),
        required(513, "existing_rows_count", "long"),
        required(514, "deleted_rows_count", "long"),
        optional(507, "partitions", partitions),
    ];
    record("manifest_file", &fields)
}
