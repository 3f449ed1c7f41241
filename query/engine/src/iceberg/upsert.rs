//! Finds the newest record of each key among the new records of a log, for a table that has one row per key.

use std::collections::HashMap;

use datafusion::arrow::array::{Array as _, ArrayRef, AsArray as _, BooleanArray, RecordBatch};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, TimestampMicrosecondType};
use pyralog_iceberg::Mode;
use pyralog_values::Type;

use super::retained::{RetainedScan, offsets};
use crate::failure::{Failure, Status};
use crate::json::{Kind, free_name};
use crate::log::{Log, PartitionRange};
use crate::schema::{RecordSchema, SYSTEM, Source, TableColumn};

/// The memory for one key, besides its bytes.
const ENTRY_BYTES: usize = 2 * size_of::<(Box<[u8]>, Newest)>();

/// The keys that new records change.
#[derive(Default)]
pub(super) struct Upserts {
    newest: HashMap<Box<[u8]>, Newest>,
}

#[derive(Clone, Copy)]
struct Newest {
    partition: u32,
    offset: i64,
    time: i64,
    is_deletion: bool,
}

/// Returns the path of the object that has the fields of a change event. Connect's JSON converter may wrap it with its schema.
fn envelope(schema: &RecordSchema) -> Vec<String> {
    schema.fields.names().filter(|it| *it == "payload").map(str::to_owned).collect()
}

/// Replaces the fields of change events with those of their rows.
pub(super) fn row_columns(
    schema: &RecordSchema,
    mut columns: Vec<TableColumn>,
) -> Vec<TableColumn> {
    let path = [envelope(schema), vec!["after".to_owned()]].concat();
    let top = columns.iter().find_map(|it| match &it.source {
        Source::Field(own, kind) if own[0] == path[0] => Some(kind.clone()),
        _ => None,
    });
    let row = path[1..].iter().fold(top, |kind, name| match kind? {
        Kind::Object(fields) => fields.get(name).cloned(),
        _ => None,
    });
    columns.retain(|it| !matches!(it.source, Source::Field(..) | Source::Value));
    if let Some(Kind::Object(fields)) = row {
        columns.extend(fields.named.iter().map(|(name, kind)| {
            let free = free_name(name, |it| {
                SYSTEM[..5].contains(&it) || it != name && fields.get(it).is_some()
            });
            TableColumn {
                source: Source::Field(
                    [&path[..], std::slice::from_ref(name)].concat(),
                    kind.clone(),
                ),
                field: kind.field(&free),
            }
        }));
    }
    columns
}

/// Returns the keys of rows as bytes.
fn keys(rows: &RecordBatch) -> Result<ArrayRef, Failure> {
    let missing = || Failure::new(Status::Failure, "a data file has no column `_key`");
    Ok(cast(rows.column_by_name("_key").ok_or_else(missing)?, &DataType::BinaryView)?)
}

impl Upserts {
    /// Reads the keys of the new records. They may take up to `bytes_max`.
    pub(super) async fn read(
        log: &Log,
        schema: &RecordSchema,
        mode: Mode,
        ranges: &[PartitionRange],
        bytes_max: usize,
    ) -> Result<Self, Failure> {
        let mut columns = schema.log_columns();
        columns.retain(|it| matches!(it.source, Source::Offset | Source::Time | Source::Key));
        columns
            .push(TableColumn { source: Source::Value, field: Type::Bytea.field("value").into() });
        let path = [envelope(schema), vec!["op".to_owned()]].concat();
        columns.push(TableColumn {
            source: Source::Field(path, Kind::Mixed),
            field: Kind::Mixed.field("op"),
        });
        let (mut all, mut bytes) = (Self::default(), 0);
        for range in ranges {
            let mut batches = RetainedScan::new(log, columns.clone(), range.clone());
            while let Some(rows) = batches.next().await? {
                bytes += all.add(&rows, range.partition.get(), mode)?;
                if bytes > bytes_max {
                    let text = format!("the new keys of `{}` exceed the memory limit", log.name);
                    return Err(Failure::new(Status::Failure, text)
                        .with_sqlstate("53200")
                        .hint("raise query.max_memory"));
                }
            }
        }
        Ok(all)
    }

    /// Adds records of one partition, and returns the memory of their new keys.
    fn add(&mut self, rows: &RecordBatch, partition: u32, mode: Mode) -> Result<usize, Failure> {
        let (keys, mut bytes) = (keys(rows)?, 0);
        let times = rows.column(1).as_primitive::<TimestampMicrosecondType>().values();
        let (values, operations) = (rows.column(3), rows.column(4).as_string_view());
        for (row, (key, operation)) in keys.as_binary_view().iter().zip(operations).enumerate() {
            let (offset, time) = (offsets(rows)?[row], times[row]);
            let is_deletion = match (mode, operation.map(pyralog_values::mixed::text)) {
                _ if values.is_null(row) => true,
                (Mode::Debezium, Some(operation @ ("c" | "r" | "u" | "d"))) if key.is_some() => {
                    operation == "d"
                }
                (Mode::Debezium, _) => {
                    let text = format!(
                        "the record at offset {offset} of partition {partition} is not a change event with a key"
                    );
                    return Err(Failure::new(Status::Failure, text).with_sqlstate("22000"));
                }
                _ => false,
            };
            let (Some(key), new) = (key, Newest { partition, offset, time, is_deletion }) else {
                continue;
            };
            match self.newest.get_mut(key) {
                // A key moves to another partition when partitions are added.
                Some(known) if known.partition == partition || known.time <= time => *known = new,
                Some(_) => {}
                None => {
                    self.newest.insert(key.into(), new);
                    bytes += ENTRY_BYTES + key.len();
                }
            }
        }
        Ok(bytes)
    }

    /// Returns the rows of a data file that no new record replaces.
    pub(super) fn unchanged(&self, rows: &RecordBatch) -> Result<BooleanArray, Failure> {
        Ok(keys(rows)?
            .as_binary_view()
            .iter()
            .map(|key| Some(key.is_none_or(|it| !self.newest.contains_key(it))))
            .collect())
    }

    /// Returns the new records of a partition that become rows. Each one without a key does.
    pub(super) fn current(
        &self,
        rows: &RecordBatch,
        partition: u32,
    ) -> Result<BooleanArray, Failure> {
        let is_current = |(key, offset): (Option<&[u8]>, &i64)| {
            let newest = key.map(|it| self.newest.get(it));
            Some(newest.is_none_or(|it| {
                it.is_some_and(|it| {
                    (it.partition, it.offset) == (partition, *offset) && !it.is_deletion
                })
            }))
        };
        Ok(keys(rows)?.as_binary_view().iter().zip(offsets(rows)?).map(is_current).collect())
    }
}
