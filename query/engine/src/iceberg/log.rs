//! Exports a log to an Iceberg table. A data file holds a range of offsets of one partition.
//!
//! An update makes up to three commits, so that incremental readers can distinguish new rows from rewritten ones: it removes the records
//! that the log has lost, merges small files, and appends the new records. The append is last, because the frequent appends of one
//! query server would otherwise always win against a slow rewrite by another.
//!
//! Each record is parsed once for the schema and once for its columns. These rewrites read the Parquet files instead of the log. A
//! change of type replaces all files, in a further commit before the append.

use std::collections::BTreeSet;
use std::ops::Range;

use async_recursion::async_recursion as boxed;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::compute::filter_record_batch;
use pyralog_client::{Permission, Timestamp};
use pyralog_iceberg::limits::LOG_FILE_BYTES;
use pyralog_iceberg::{
    Design, Evolution, Extent, Field, Mode, Operation, Position, TableMetadata, Type,
};

use super::columns::{Origin, json_type, source_type};
use super::retained::{RetainedScan, first_offset, offsets};
use super::rewrite::{copy_groups, merge, retain_rows};
use super::table::IcebergTable;
use super::upsert::{Upserts, row_columns};
use super::writer::PendingCommit;
use crate::failure::{Failure, Status};
use crate::log::{Log, PartitionRange, identity};
use crate::schema::{RecordSchema, Source, TableColumn};
use crate::session::Session;

/// A snapshot of a log that is the source of an Iceberg table.
pub struct LogExport(pub(super) Log);

impl LogExport {
    /// Opens a log. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if the account may not read the log, if its offsets can be reused, or with a connection, timeout or server error.
    #[boxed(?Send)]
    pub async fn open(session: &mut Session, name: &str) -> Result<Option<Self>, Failure> {
        let Some(log) = session.open_log(name, Permission::Read).await? else {
            return session.require(Permission::Read, name).await.map(|()| None);
        };
        if !log.has_stable_offsets {
            let text = format!("`{}` cannot be exported, because its records may change", log.name);
            return Err(Failure::usage(text)
                .with_sqlstate("0A000")
                .hint("the log must be on disk and synced"));
        }
        Ok(Some(Self(log)))
    }

    /// Returns the name of the log.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Returns an id that no other log has had.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.0.identity
    }

    /// Returns whether the log is encrypted.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.0.is_encrypted
    }

    /// Returns the number of offsets after a position.
    #[must_use]
    pub fn lag(&self, position: &Position) -> u64 {
        self.ranges_after(position).iter().map(PartitionRange::len).sum()
    }

    pub(super) fn ranges_after(&self, position: &Position) -> Vec<PartitionRange> {
        let ranges = (0..).zip(&self.0.snapshot).map(|(partition, offsets)| {
            let start = offsets.start.max(entry(&position.offsets, partition));
            PartitionRange::new(partition, start..offsets.end.max(start))
        });
        ranges.collect()
    }

    fn ranges_before(&self, position: &Position) -> Vec<PartitionRange> {
        let ranges = (0..).zip(&self.0.snapshot).map(|(partition, offsets)| {
            let end = offsets.start.max(entry(&position.offsets, partition));
            PartitionRange::new(partition, offsets.start..end)
        });
        ranges.collect()
    }

    /// Brings a table up to date. The table must have been loaded before the log was opened.
    ///
    /// # Errors
    /// Fails like [`IcebergTable::commit`], or if the log cannot be read. The table then has an earlier state of the log.
    #[boxed(?Send)]
    pub async fn update(
        mut self,
        session: &mut Session,
        table: &mut IcebergTable,
    ) -> Result<(), Failure> {
        // These are read before the records, so that a concurrent compaction causes another check.
        let partitions = self.0.client.describe_log(&self.0.name).await?.partitions;
        let exported = table.metadata().position();
        let mut position = exported.clone().unwrap_or_default();
        position.revisions.resize(self.0.snapshot.len(), 0);
        // The description omits a partition whose leader has just failed.
        for info in partitions {
            if let Some(entry) = position.revisions.get_mut(info.partition.get() as usize) {
                *entry = revision(info.compaction.ran, self.0.client.now());
            }
        }
        if let Some(exported) = &exported {
            let ends: Vec<_> = self.0.snapshot.iter().map(|it| it.end).collect();
            if (0..).zip(&exported.offsets).any(|(partition, end)| *end > entry(&ends, partition)) {
                let text =
                    format!("`{}` ends before the offsets that have been exported", self.0.name);
                return Err(Failure::new(Status::Failure, text)
                    .with_sqlstate("55000")
                    .hint("after a restore, create the Iceberg table again at an empty location"));
            }
            self.remove_lost(table, exported, &position).await?;
            merge(table, &position).await?;
        }
        if exported.is_none() || self.lag(&position) > 0 {
            session.align_logs(vec![&mut self.0]).await?;
        }
        if exported.is_none() || self.lag(&position) > 0 {
            self.append(session, table, position).await?;
        }
        Ok(())
    }

    /// Removes the rows that compaction has removed from the log and, unless the table is an archive, those before its first offset.
    async fn remove_lost(
        &self,
        table: &mut IcebergTable,
        exported: &Position,
        position: &Position,
    ) -> Result<(), Failure> {
        let is_compacted = |it| entry(&exported.revisions, it) != entry(&position.revisions, it);
        let mut pending = PendingCommit::new(table, LOG_FILE_BYTES);
        let written = async {
            for file in table.files() {
                let Extent::Offsets(partition, extent) = file.extent.clone() else { continue };
                let mut low = self.0.snapshot.get(partition as usize).map_or(0, |it| it.start);
                let mut kept = Vec::new();
                let retained = extent.start.max(low)..extent.end;
                if is_compacted(partition) && !retained.is_empty() {
                    kept = self.existing_offsets(PartitionRange::new(partition, retained)).await?;
                    low = first_offset(&self.0, partition).await?; // Retention may have overtaken the scan.
                    // In this design, the file has had every record of its extent.
                    let count: u64 = kept.iter().map(|it| it.end - it.start).sum();
                    if count == file.rows && table.metadata().design() == Design::default() {
                        continue;
                    }
                } else if table.is_archive || low <= extent.start {
                    continue;
                } else if retained.is_empty() {
                    pending.remove(file);
                    continue;
                } else {
                    kept.push(retained);
                }
                let is_kept = |offset: u64| {
                    let range = kept.get(kept.partition_point(|it| it.end <= offset));
                    table.is_archive && offset < low || range.is_some_and(|it| it.start <= offset)
                };
                let filter = |rows: &RecordBatch| {
                    Ok(offsets(rows)?.iter().map(|it| Some(is_kept(it.cast_unsigned()))).collect())
                };
                retain_rows(table, &mut pending, file, &filter).await?;
            }
            Ok::<_, Failure>(())
        };
        let written = written.await;
        let operation = match pending.removed.len() {
            0 if !(0..).take(position.revisions.len()).any(is_compacted) => return written,
            0 => Operation::Replace,
            _ => Operation::Overwrite,
        };
        let written = self.confirm(written).await;
        table.commit(pending, written, operation, position).await
    }

    /// Returns the offsets within a range that have records, as ascending ranges.
    async fn existing_offsets(&self, range: PartitionRange) -> Result<Vec<Range<u64>>, Failure> {
        let mut columns = RecordSchema::default().log_columns();
        columns.retain(|column| column.source == Source::Offset);
        let (mut batches, mut ranges) =
            (RetainedScan::new(&self.0, columns, range), Vec::<Range<u64>>::new());
        while let Some(rows) = batches.next().await? {
            for offset in offsets(&rows)?.iter().map(|it| it.cast_unsigned()) {
                match ranges.last_mut() {
                    Some(last) if last.end == offset => last.end += 1,
                    _ => ranges.push(offset..offset + 1),
                }
            }
        }
        Ok(ranges)
    }

    /// Returns the fields for a table, and the columns of the log that have their values.
    pub(super) fn columns(
        schema: &RecordSchema,
        table: &TableMetadata,
    ) -> (Vec<Field>, Vec<TableColumn>) {
        // A field with values of several shapes is JSON text, unless the table already has it as a struct or a list.
        let (known, is_debezium) = (&table.schema().fields, table.design().mode == Mode::Debezium);
        let is_envelope = |name: &str| is_debezium && ["payload", "after"].contains(&name);
        let mut columns = schema.structured_columns(&|name| {
            is_envelope(name) || known.iter().any(|it| is_nested(it, name))
        });
        if is_debezium {
            columns = row_columns(schema, columns);
        }
        let typed = columns.into_iter().filter_map(|column| {
            let data_type = match &column.source {
                Source::Value if !schema.has_other_values => return None,
                Source::Field(_, kind) => json_type(kind)?,
                _ => source_type(column.field.data_type()),
            };
            Some((Field::new(column.field.name(), data_type), column))
        });
        typed.unzip()
    }

    async fn append(
        &self,
        session: &mut Session,
        table: &mut IcebergTable,
        mut position: Position,
    ) -> Result<(), Failure> {
        let (schema, mode) = (self.infer_schema(session).await?, table.metadata().design().mode);
        let (fields, columns) = Self::columns(&schema, table.metadata());
        let mut pending =
            PendingCommit::new(table, LOG_FILE_BYTES).with_fields(&fields, Evolution::KeepColumns);
        if pending.metadata.schema().lacks_column_of(table.metadata().schema()) {
            let written = self.replace_files(table, &mut pending, &columns, &position).await;
            table.commit(pending, written, Operation::Overwrite, &position).await?;
            pending = PendingCommit::new(table, LOG_FILE_BYTES);
        }
        let ranges = self.ranges_after(&position);
        position.offsets = ranges.iter().map(|it| it.offsets.end.get()).collect();
        let written = async {
            if mode == Mode::Append {
                return self.write(&mut pending, &columns, ranges, None).await;
            }
            let upserts =
                Upserts::read(&self.0, &schema, mode, &ranges, session.settings().memory).await?;
            for file in table.files() {
                retain_rows(table, &mut pending, file, &|rows| upserts.unchanged(rows)).await?;
            }
            self.write(&mut pending, &columns, ranges, Some(&upserts)).await
        };
        let written = written.await;
        let operation =
            if pending.removed.is_empty() { Operation::Append } else { Operation::Overwrite };
        table.commit(pending, written, operation, &position).await
    }

    /// Writes all rows again after a change of type. The log has their exact text, but not the rows of an archive.
    async fn replace_files(
        &self,
        table: &IcebergTable,
        pending: &mut PendingCommit,
        columns: &[TableColumn],
        position: &Position,
    ) -> Result<(), Failure> {
        // A table of release 0.3 can have the values of a field in several columns, and has no rows that the log lacks.
        let fields = &table.metadata().schema().fields;
        let has_split_field =
            fields.iter().map(Field::source).collect::<BTreeSet<_>>().len() < fields.len();
        if table.is_archive && !has_split_field || table.metadata().design().mode != Mode::Append {
            return copy_groups(table, pending, table.files().map(|it| vec![it]).collect()).await;
        }
        table.files().for_each(|file| pending.remove(file));
        self.write(pending, columns, self.ranges_before(position), None).await
    }

    /// Writes records of the log to new data files.
    async fn write(
        &self,
        pending: &mut PendingCommit,
        columns: &[TableColumn],
        ranges: Vec<PartitionRange>,
        upserts: Option<&Upserts>,
    ) -> Result<(), Failure> {
        for range in ranges.into_iter().filter(|it| it.len() > 0) {
            let partition = range.partition.get();
            let mut batches = RetainedScan::new(&self.0, columns.to_vec(), range);
            while let Some(mut rows) = batches.next().await? {
                if let Some(upserts) = upserts {
                    rows = filter_record_batch(&rows, &upserts.current(&rows, partition)?)?;
                }
                pending.write_records(Origin::Source, partition, &rows).await?;
            }
            pending.close_file().await?;
        }
        self.confirm(Ok(())).await
    }

    /// Returns a schema that holds all records of the snapshot that the log still has.
    pub(super) async fn infer_schema(
        &self,
        session: &mut Session,
    ) -> Result<RecordSchema, Failure> {
        if let Ok(schema) = Box::pin(session.complete_schema(&self.0)).await {
            return Ok(schema);
        }
        // Retention may have overtaken the snapshot. It rarely overtakes a read that starts at the current first offset.
        let (mut schema, mut log) = (RecordSchema::default(), self.0.clone());
        for (partition, offsets) in self.0.ranges().iter().map(PartitionRange::numbers) {
            let start = first_offset(&log, partition).await?.min(offsets.end);
            log.snapshot.fill(0..0);
            log.snapshot[partition as usize] = start..offsets.end;
            schema.widen(Box::pin(session.complete_schema(&log)).await?);
        }
        Ok(schema)
    }

    /// Fails if the log was replaced while it was read, because a scan finds it by name.
    async fn confirm(&self, read: Result<(), Failure>) -> Result<(), Failure> {
        let Log { client, name, identity: expected, .. } = &self.0;
        read?;
        if identity(client.server().cluster, client.describe_log(name).await?.id) == *expected {
            return Ok(());
        }
        Err(Failure::new(Status::Failure, format!("`{name}` was deleted during its export")))
    }
}

/// Returns a number that changes when the rows of a partition must be compared with its records: after a compaction, and again after
/// 1, 3, 7, 15 and more hours. The log server's tail cache returns compacted records until it evicts them, which no request reveals.
fn revision(compacted: Timestamp, now: Timestamp) -> u64 {
    let hours = now.get().saturating_sub(compacted.get()).max(0) / 3_600_000_000;
    match compacted.get().cast_unsigned() {
        0 => 0,
        time => time + u64::from((hours + 1).ilog2()),
    }
}

/// Returns the entry of a partition, or 0 for one that has been added since.
fn entry(numbers: &[u64], partition: u32) -> u64 {
    numbers.get(partition as usize).copied().unwrap_or(0)
}

/// Returns whether a column, or a field within it, is a struct or a list for a source field with this name.
fn is_nested(column: &Field, name: &str) -> bool {
    let mut inner = &column.data_type;
    while let Type::List(_, element) = inner {
        inner = element;
    }
    column.source() == name && matches!(column.data_type, Type::Struct(_) | Type::List(..))
        || matches!(inner, Type::Struct(fields) if fields.iter().any(|it| is_nested(it, name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_compacted_partition_is_checked_again_and_ever_more_rarely() {
        let after = |compacted, hours: i64| {
            revision(Timestamp::new(compacted), Timestamp::new(compacted + hours * 3_600_000_000))
        };
        assert_eq!(
            [-1, 0, 1, 2, 3, 6, 7].map(|hours| after(100, hours)),
            [100, 100, 101, 101, 102, 102, 103]
        );
        assert_eq!(after(0, 1000), 0);
    }
}
