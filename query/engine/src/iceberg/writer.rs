//! Writes the data files of a commit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use datafusion::arrow::array::{AsArray as _, RecordBatch, UInt32Array};
use datafusion::arrow::compute::take_record_batch;
use datafusion::arrow::datatypes::{Schema, SchemaRef, TimestampMicrosecondType};
use datafusion::parquet::arrow::ArrowWriter;
use datafusion::parquet::arrow::arrow_writer::ArrowWriterOptions;
use datafusion::parquet::basic::Encoding;
use datafusion::parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData};
use datafusion::parquet::file::statistics::Statistics;
use object_store::PutMode;
use pyralog_iceberg::limits::{METRICS_COLUMNS_MAX, ROW_GROUP_BYTES, WAITING_BYTES_MAX};
use pyralog_iceberg::{
    DataFile, Evolution, Extent, Field, Metrics, Period, TIME_COLUMN, TableMetadata, Type, layout,
};

use super::columns::{Origin, arrow_fields, conform};
use super::folder::{Folder, random};
use super::retained::offsets;
use super::table::IcebergTable;
use crate::bridge::give_way;
use crate::copies::parquet_properties;
use crate::failure::{Failure, Status};
use crate::file::without_float_statistics;

/// The changes for the next version of a table. No reader sees them before [`IcebergTable::commit`].
pub struct PendingCommit {
    folder: Folder,
    /// The loaded version, with the schema of the new files.
    pub(super) metadata: TableMetadata,
    schema: SchemaRef,
    file_bytes: u64,
    open: Option<OpenFile>,
    /// The rows of other periods than that of the open file, by their log partition and period, in the order of their offsets.
    waiting: BTreeMap<(u32, Option<i32>), Vec<RecordBatch>>,
    /// The size of the batches that the waiting rows refer to.
    waiting_bytes: usize,
    pub(super) added: Vec<DataFile>,
    /// The URLs of the removed files.
    pub(super) removed: BTreeSet<String>,
}

struct OpenFile {
    writer: ArrowWriter<Vec<u8>>,
    extent: Extent,
    period: Option<i32>,
}

impl PendingCommit {
    /// Starts a commit whose data files have about `file_bytes`.
    #[must_use]
    pub fn new(table: &IcebergTable, file_bytes: u64) -> Self {
        let metadata = table.metadata().clone();
        let schema = Arc::new(Schema::new(arrow_fields(&metadata.schema().fields)));
        let (open, waiting, waiting_bytes, added, removed) = Default::default();
        Self {
            folder: table.data.clone(),
            metadata,
            schema,
            file_bytes,
            open,
            waiting,
            waiting_bytes,
            added,
            removed,
        }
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
        let rows = conform(Origin::Source, rows, &self.metadata.schema().fields, &self.schema)?;
        self.append(&rows, extent, None).await
    }

    /// Adds rows of a log. Until [`Self::close_file`], they must have the same partition, and ascending offsets.
    pub(super) async fn write_records(
        &mut self,
        origin: Origin,
        partition: u32,
        rows: &RecordBatch,
    ) -> Result<(), Failure> {
        let rows = conform(origin, rows, &self.metadata.schema().fields, &self.schema)?;
        let mut waits = false;
        for (period, part) in by_period(&rows, self.metadata.design().period)? {
            if self.waiting.contains_key(&(partition, period))
                || self.open.as_ref().is_some_and(|it| it.period != period)
            {
                self.waiting.entry((partition, period)).or_default().push(part);
                waits = true;
            } else {
                self.append_records(&part, partition, period).await?;
            }
        }
        self.waiting_bytes += if waits { rows.get_array_memory_size() } else { 0 };
        if self.waiting_bytes > WAITING_BYTES_MAX {
            self.write_waiting().await?;
        }
        Ok(())
    }

    /// Writes the waiting rows. The file of the latest period stays open.
    async fn write_waiting(&mut self) -> Result<(), Failure> {
        self.waiting_bytes = 0;
        for ((partition, period), batches) in std::mem::take(&mut self.waiting) {
            self.store_open_file().await?;
            for rows in batches {
                self.append_records(&rows, partition, period).await?;
            }
        }
        Ok(())
    }

    async fn append_records(
        &mut self,
        rows: &RecordBatch,
        partition: u32,
        period: Option<i32>,
    ) -> Result<(), Failure> {
        let all = offsets(rows)?;
        let Some((first, last)) = all.first().zip(all.last()) else { return Ok(()) };
        self.append(
            rows,
            Extent::Offsets(partition, first.cast_unsigned()..last.cast_unsigned() + 1),
            period,
        )
        .await
    }

    async fn append(
        &mut self,
        rows: &RecordBatch,
        extent: Extent,
        period: Option<i32>,
    ) -> Result<(), Failure> {
        let OpenFile { writer, extent: covered, .. } = match &mut self.open {
            Some(open) => open,
            closed => closed.insert(OpenFile {
                writer: parquet_writer(&self.schema, self.file_bytes)?,
                extent: extent.clone(),
                period,
            }),
        };
        if let (Extent::Offsets(_, covered), Extent::Offsets(_, added)) = (covered, extent) {
            covered.end = added.end;
        }
        writer.write(rows)?;
        if (writer.bytes_written() + writer.in_progress_size()) as u64 >= self.file_bytes {
            writer.flush()?;
            // The size was an estimate. A file that turned out small would be merged again and again.
            if writer.bytes_written() as u64 >= self.file_bytes / 2 {
                self.store_open_file().await?;
            }
        }
        give_way().await;
        Ok(())
    }

    /// Stores all rows so far in data files.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub async fn close_file(&mut self) -> Result<(), Failure> {
        self.write_waiting().await?;
        self.store_open_file().await
    }

    async fn store_open_file(&mut self) -> Result<(), Failure> {
        let Some(OpenFile { mut writer, extent, period }) = self.open.take() else { return Ok(()) };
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
            period,
        });
        self.folder.write(&name, bytes, version, PutMode::Overwrite).await.map(drop)
    }
}

/// Splits rows by the periods of their times.
fn by_period(
    rows: &RecordBatch,
    period: Option<Period>,
) -> Result<Vec<(Option<i32>, RecordBatch)>, Failure> {
    let Some((period, times)) = period.zip(rows.column_by_name(TIME_COLUMN)) else {
        return Ok(vec![(None, rows.clone())]);
    };
    let mut parts = BTreeMap::<_, Vec<u32>>::new();
    for (row, time) in (0..).zip(times.as_primitive::<TimestampMicrosecondType>().values()) {
        let out_of_range = || {
            Failure::new(
                Status::Failure,
                format!("the time {time} µs of a record is outside Iceberg's partitions"),
            )
        };
        parts.entry(period.of(*time).ok_or_else(out_of_range)?).or_default().push(row);
    }
    parts
        .into_iter()
        .map(|(period, it)| Ok((Some(period), take_record_batch(rows, &UInt32Array::from(it))?)))
        .collect()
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
