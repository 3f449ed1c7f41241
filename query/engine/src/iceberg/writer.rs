//! Writes the data files of a commit.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{Schema, SchemaRef};
use datafusion::parquet::arrow::ArrowWriter;
use datafusion::parquet::arrow::arrow_writer::ArrowWriterOptions;
use datafusion::parquet::basic::Encoding;
use datafusion::parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData};
use datafusion::parquet::file::statistics::Statistics;
use object_store::PutMode;
use pyralog_iceberg::limits::{METRICS_COLUMNS_MAX, ROW_GROUP_BYTES};
use pyralog_iceberg::{DataFile, Evolution, Extent, Field, Metrics, TableMetadata, Type, layout};

use super::columns::{Origin, arrow_fields, conform};
use super::folder::{Folder, random};
use super::table::IcebergTable;
use crate::bridge::give_way;
use crate::copies::parquet_properties;
use crate::failure::Failure;
use crate::file::without_float_statistics;

/// The changes for the next version of a table. No reader sees them before [`IcebergTable::commit`].
pub struct PendingCommit {
    folder: Folder,
    /// The loaded version, with the schema of the new files.
    pub(super) metadata: TableMetadata,
    schema: SchemaRef,
    file_bytes: u64,
    open: Option<(ArrowWriter<Vec<u8>>, Extent)>,
    pub(super) added: Vec<DataFile>,
    /// The URLs of the removed files.
    pub(super) removed: BTreeSet<String>,
}

impl PendingCommit {
    /// Starts a commit whose data files have about `file_bytes`.
    #[must_use]
    pub fn new(table: &IcebergTable, file_bytes: u64) -> Self {
        let metadata = table.metadata().clone();
        let schema = Arc::new(Schema::new(arrow_fields(&metadata.schema().fields)));
        let (open, added, removed) = Default::default();
        Self { folder: table.data.clone(), metadata, schema, file_bytes, open, added, removed }
    }

    /// Makes the schema hold the fields of the source. It must precede the first rows.
    #[must_use]
    pub fn with_fields(mut self, source: &[Field], mode: Evolution) -> Self {
        self.metadata.evolve(source, mode);
        Self { schema: Arc::new(Schema::new(arrow_fields(&self.metadata.schema().fields))), ..self }
    }

    /// Removes a data file from the table.
    pub fn remove(&mut self, file: &DataFile) {
        self.removed.insert(file.path.clone());
    }

    /// Appends rows of the source to the open data file. They must follow its earlier rows in the source.
    ///
    /// # Errors
    /// Fails if a value has no representation in its column, or if a file cannot be written.
    pub async fn write(&mut self, rows: &RecordBatch, extent: Extent) -> Result<(), Failure> {
        self.write_from(Origin::Source, rows, extent).await
    }

    pub(super) async fn write_from(
        &mut self,
        origin: Origin,
        rows: &RecordBatch,
        extent: Extent,
    ) -> Result<(), Failure> {
        let rows = conform(origin, rows, &self.metadata.schema().fields, &self.schema)?;
        let (writer, covered) = match &mut self.open {
            Some(open) => open,
            closed => {
                closed.insert((parquet_writer(&self.schema, self.file_bytes)?, extent.clone()))
            }
        };
        if let (Extent::Offsets(_, covered), Extent::Offsets(_, added)) = (covered, extent) {
            covered.end = added.end;
        }
        writer.write(&rows)?;
        if (writer.bytes_written() + writer.in_progress_size()) as u64 >= self.file_bytes {
            writer.flush()?;
            // The size was an estimate. A file that turned out small would be merged again and again.
            if writer.bytes_written() as u64 >= self.file_bytes / 2 {
                self.close_file().await?;
            }
        }
        give_way().await;
        Ok(())
    }

    /// Stores the open data file, if there is one.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub async fn close_file(&mut self) -> Result<(), Failure> {
        let Some((mut writer, extent)) = self.open.take() else { return Ok(()) };
        let footer = writer.finish()?;
        let bytes = Bytes::from(std::mem::take(writer.inner_mut()));
        let version = self.metadata.version() + 1;
        let name = layout::file_name(version, random()?, "data.parquet");
        self.added.push(DataFile {
            path: self.folder.url(&name),
            rows: footer.file_metadata().num_rows().cast_unsigned(),
            bytes: bytes.len() as u64,
            metrics: metrics(&footer, &self.metadata.schema().fields),
            extent,
        });
        self.folder.write(&name, bytes, version, PutMode::Overwrite).await.map(drop)
    }
}

fn parquet_writer(schema: &SchemaRef, file_bytes: u64) -> Result<ArrowWriter<Vec<u8>>, Failure> {
    // Offsets are unique, so a dictionary would only cost time.
    let properties = parquet_properties()
        .set_max_row_group_bytes(Some(ROW_GROUP_BYTES))
        .set_column_dictionary_enabled("_offset".into(), false)
        .set_column_encoding("_offset".into(), Encoding::PLAIN);
    let properties = without_float_statistics(properties, schema)?;
    // With the Arrow schema in the file, readers would get string views, which some do not support.
    let options = ArrowWriterOptions::new()
        .with_properties(properties.build())
        .with_skip_arrow_metadata(true);
    // A growing buffer would be copied. The pages that stay unused take no memory.
    let file =
        Vec::with_capacity(usize::try_from(file_bytes).unwrap_or_default() + ROW_GROUP_BYTES);
    Ok(ArrowWriter::try_new_with_options(file, Arc::clone(schema), options)?)
}

/// Returns the statistics of the leading columns that are not nested.
fn metrics(footer: &ParquetMetaData, columns: &[Field]) -> Metrics {
    let (mut metrics, leaves) =
        (Metrics::default(), footer.file_metadata().schema_descr().columns());
    for column in columns.iter().take(METRICS_COLUMNS_MAX) {
        let is_column = |path: &[String]| path == std::slice::from_ref(&column.name);
        let Some(leaf) = leaves.iter().position(|it| is_column(it.path().parts())) else {
            continue;
        };
        let chunks: Vec<_> = footer.row_groups().iter().map(|it| it.column(leaf)).collect();
        let nulls: Option<u64> = chunks.iter().map(|it| it.statistics()?.null_count_opt()).sum();
        metrics
            .sizes
            .insert(column.id, chunks.iter().map(|it| it.compressed_size().cast_unsigned()).sum());
        metrics.values.insert(column.id, footer.file_metadata().num_rows().cast_unsigned());
        metrics.nulls.extend(nulls.map(|count| (column.id, count)));
        if let Some([lower, upper]) = bounds(&chunks, &column.data_type) {
            metrics.lower.insert(column.id, lower);
            metrics.upper.insert(column.id, upper);
        }
    }
    metrics
}

/// Returns the bounds of a column. Floating-point columns have none, because readers would also need the number of NaNs.
fn bounds(chunks: &[&ColumnChunkMetaData], data_type: &Type) -> Option<[Vec<u8>; 2]> {
    use Type::{Date, Int, Long, Timestamp, Timestamptz};
    // Each bound is an integer for comparisons, and its encoding. Strings are compared by their encoding.
    let mut all = Vec::<(i64, &[u8])>::new();
    for chunk in chunks {
        let statistics = chunk.statistics()?;
        if statistics.null_count_opt() == Some(chunk.num_values().cast_unsigned()) {
            continue;
        }
        let numbers = match (data_type, statistics) {
            (Int | Date, Statistics::Int32(it)) => [*it.min_opt()?, *it.max_opt()?].map(i64::from),
            (Long | Timestamp | Timestamptz, Statistics::Int64(it)) => {
                [*it.min_opt()?, *it.max_opt()?]
            }
            (Type::String, _) => [0, 0],
            _ => return None,
        };
        all.extend(
            numbers.into_iter().zip([statistics.min_bytes_opt()?, statistics.max_bytes_opt()?]),
        );
    }
    Some([all.iter().min()?.1.to_vec(), all.iter().max()?.1.to_vec()])
}
