//! Rewrites the data files of a log from their own rows, without the log.

use bytes::Bytes;
use datafusion::arrow::array::{BooleanArray, RecordBatch};
use datafusion::arrow::compute::filter_record_batch;
use datafusion::parquet::arrow::ProjectionMask;
use datafusion::parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use pyralog_iceberg::limits::LOG_FILE_BYTES;
use pyralog_iceberg::{DataFile, Extent, Operation, Position, plan_merges};

use super::columns::Origin;
use super::table::IcebergTable;
use super::writer::PendingCommit;
use crate::bridge::give_way;
use crate::failure::Failure;
use crate::scan::BATCH_ROWS;

/// Returns the rows of a batch that stay in their file. It gets at least their offsets and keys.
pub(super) type RowFilter<'a> = dyn Fn(&RecordBatch) -> Result<BooleanArray, Failure> + 'a;

/// The content of a data file.
struct LoadedFile<'a> {
    table: &'a IcebergTable,
    file: &'a DataFile,
    bytes: Bytes,
}

impl<'a> LoadedFile<'a> {
    async fn load(table: &'a IcebergTable, file: &'a DataFile) -> Result<Self, Failure> {
        Ok(Self { table, file, bytes: table.data.read(&file.path).await?.into() })
    }

    /// Decodes the columns with these names, or all.
    fn batches(
        &self,
        names: Option<[&str; 2]>,
    ) -> Result<impl Iterator<Item = Result<RecordBatch, Failure>>, Failure> {
        let corrupt =
            |error: &dyn std::error::Error| self.table.data.failure("read", &self.file.path, error);
        let builder = ParquetRecordBatchReaderBuilder::try_new(self.bytes.clone())
            .map_err(|it| corrupt(&it))?;
        let mask = names.map_or(ProjectionMask::all(), |it| {
            ProjectionMask::columns(builder.parquet_schema(), it)
        });
        let reader = builder
            .with_projection(mask)
            .with_batch_size(BATCH_ROWS)
            .build()
            .map_err(|it| corrupt(&it))?;
        Ok(reader.map(move |rows| rows.map_err(|it| corrupt(&it))))
    }

    /// Replaces the file with its rows that pass a filter, or with all. They are appended to the open file.
    async fn copy(
        &self,
        pending: &mut PendingCommit,
        filter: Option<&RowFilter<'_>>,
    ) -> Result<(), Failure> {
        let Extent::Offsets(partition, _) = self.file.extent else { return Ok(()) };
        pending.remove(self.file);
        for rows in self.batches(None)? {
            let mut rows = rows?;
            if let Some(filter) = filter {
                rows = filter_record_batch(&rows, &filter(&rows)?)?;
            }
            pending.write_records(Origin::DataFile, partition, &rows).await?;
        }
        Ok(())
    }
}

/// Rewrites a file without the rows that fail a filter, if it has any.
pub(super) async fn retain_rows(
    table: &IcebergTable,
    pending: &mut PendingCommit,
    file: &DataFile,
    filter: &RowFilter<'_>,
) -> Result<(), Failure> {
    let loaded = LoadedFile::load(table, file).await?;
    for rows in loaded.batches(Some(["_offset", "_key"]))? {
        if filter(&rows?)?.has_false() {
            loaded.copy(pending, Some(filter)).await?;
            return pending.close_file().await;
        }
        give_way().await;
    }
    Ok(())
}

/// Writes each group of files as one file, with the schema of `pending`.
pub(super) async fn copy_groups(
    table: &IcebergTable,
    pending: &mut PendingCommit,
    groups: Vec<Vec<&DataFile>>,
) -> Result<(), Failure> {
    for group in groups {
        for file in group {
            LoadedFile::load(table, file).await?.copy(pending, None).await?;
        }
        pending.close_file().await?;
    }
    Ok(())
}

/// Merges the small files of a table in one commit, if there are enough.
pub(super) async fn merge(table: &mut IcebergTable, position: &Position) -> Result<(), Failure> {
    let groups = plan_merges(table.files());
    if groups.is_empty() {
        return Ok(());
    }
    let mut pending = PendingCommit::new(table, LOG_FILE_BYTES);
    let written = copy_groups(table, &mut pending, groups).await;
    table.commit(pending, written, Operation::Replace, position).await
}
