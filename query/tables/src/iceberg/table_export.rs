//! Exports a table of a database to an Iceberg table. A data file holds a range of primary keys.
//!
//! An update rewrites the files whose ranges have changed keys, all from one snapshot of the database. It rewrites every file if the
//! table's columns have changed, or if the database's history no longer reaches back to the exported offset.

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::Schema;
use pyralog_values::cast::{self, Context};
use pyralog_values::{Environment, Type};
use std::collections::BTreeSet;
use std::sync::Arc;

use pyralog_engine::iceberg::{IcebergTable, PendingCommit, source_fields};
use pyralog_iceberg::limits::TABLE_FILE_BYTES;
use pyralog_iceberg::{DataFile, Evolution, Extent, Operation, Position, plan_rewrites};

use crate::cell::KeyRange;
use crate::error::{Result, fail};
use crate::limits::TRANSACTION_TIME_MAX;
use crate::provider::TableScan;
use crate::rows;

/// A snapshot of a table that is the source of an Iceberg table.
pub(super) struct TableExport {
    pub(super) scan: TableScan,
    /// An id that no other table has had.
    pub(super) id: String,
}

impl TableExport {
    fn position(&self) -> Position {
        let table = &self.scan.table;
        let definition = serde_json::json!([table.columns, table.primary().id]).to_string();
        let mut revision = [0; 8];
        blake3::Hasher::new().update(definition.as_bytes()).finalize_xof().fill(&mut revision);
        Position { offsets: vec![self.offset()], revisions: vec![u64::from_le_bytes(revision)] }
    }

    fn offset(&self) -> u64 {
        self.scan.transaction.snapshot.offset
    }

    /// Returns the exported offset if the database knows all changes of the table after it.
    fn resumable_offset(&self, exported: &Position) -> Option<u64> {
        let known = self.scan.transaction.snapshot.horizon..=self.offset();
        let offset = exported.offsets.first().filter(|it| known.contains(it));
        offset.copied().filter(|_| exported.revisions == self.position().revisions)
    }

    /// Returns the number of the database's offsets after a position, or 0 if the table has not changed since.
    pub(super) fn lag(&self, exported: &Position) -> u64 {
        let (snapshot, id) = (&self.scan.transaction.snapshot, self.scan.table.primary().id);
        match self.resumable_offset(exported) {
            Some(offset) if snapshot.changes(id, offset).next().is_none() => 0,
            _ => self.offset().saturating_sub(exported.offsets.first().copied().unwrap_or(0)),
        }
    }

    /// Brings an Iceberg table up to date. It must have been loaded before the snapshot was taken.
    pub(super) async fn update(self, table: &mut IcebergTable) -> Result<()> {
        let (exported, all) =
            (table.metadata().position().unwrap_or_default(), self.scan.table.primary().id.range());
        if exported.offsets.first() > Some(&self.offset()) {
            return Err(fail(
                "55000",
                "the database ends before the offset that has been exported",
            )
            .hint("after a restore, create the Iceberg table again at an empty location"));
        }
        let mut files: Vec<_> = table.files().collect();
        files.sort_by_key(|file| first_key(file));
        let runs = match self.resumable_offset(&exported) {
            Some(offset) => plan_rewrites(&files, &self.changed_files(&files, offset)?),
            None => std::iter::once(0..files.len()).collect(),
        };
        // An unchanged table gets an empty snapshot from time to time, so that its offset stays within the database's history.
        let is_recent =
            exported == self.position() || table.snapshot_age() < TRANSACTION_TIME_MAX / 2;
        if runs.is_empty() && is_recent {
            return Ok(());
        }
        let output = self.scan.output();
        let fields = source_fields(exportable(&output.batch(&[], &[])?)?.schema().fields());
        let mut pending = PendingCommit::new(table, TABLE_FILE_BYTES)
            .with_fields(&fields, Evolution::DropColumns);
        let operation = if runs.is_empty() || files.is_empty() {
            Operation::Append
        } else {
            Operation::Overwrite
        };
        let written = async {
            for run in runs {
                let start = if run.start == 0 { &all.start } else { first_key(files[run.start]) };
                let end = files.get(run.end).map_or(&*all.end, |file| first_key(file));
                files.iter().take(run.end).skip(run.start).for_each(|file| pending.remove(file));
                self.write_range(&mut pending, start.to_vec()..end.to_vec()).await?;
            }
            Result::Ok(())
        };
        let written = written.await;
        table.commit(pending, written, operation, &self.position()).await
    }

    /// Returns the indexes of the files whose ranges have changed since an offset. The first range has no lower bound.
    fn changed_files(&self, files: &[&DataFile], offset: u64) -> Result<BTreeSet<usize>> {
        let mut changed = BTreeSet::new();
        for key in self.scan.transaction.snapshot.changes(self.scan.table.primary().id, offset) {
            let key = key?;
            changed
                .insert(files.partition_point(|file| *first_key(file) <= *key).saturating_sub(1));
            if changed.len() >= files.len() {
                break;
            }
        }
        Ok(changed)
    }

    async fn write_range(&self, pending: &mut PendingCommit, keys: KeyRange) -> Result<()> {
        let (TableScan { transaction, table, .. }, output) = (&self.scan, self.scan.output());
        let entries = transaction.peek_range(keys);
        let entries = entries.filter(|it| {
            !it.as_ref().is_ok_and(|(_, row)| table.has_expired(row, transaction.time_us))
        });
        for batch in rows::batches(entries) {
            let (keys, rows) = batch?;
            pending
                .write(&exportable(&output.batch(&keys, &rows)?)?, Extent::Keys(keys[0].to_vec()))
                .await?;
        }
        pending.close_file().await
    }
}

fn first_key(file: &DataFile) -> &[u8] {
    match &file.extent {
        Extent::Keys(key) => key,
        Extent::Offsets(..) => &[],
    }
}

/// Converts times of day, which Spark cannot read, to text.
fn exportable(rows: &RecordBatch) -> Result<RecordBatch> {
    let (mut fields, mut columns) = (rows.schema_ref().fields().to_vec(), rows.columns().to_vec());
    for (field, column) in
        fields.iter_mut().zip(&mut columns).filter(|it| Type::of_field(it.0) == Type::Time)
    {
        *column = cast::array(
            column,
            &Type::Time,
            &Type::Text.into(),
            Context::Explicit,
            &Environment::default(),
        )?;
        *field = Arc::new(Type::Text.field(field.name()));
    }
    Ok(RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)?)
}
