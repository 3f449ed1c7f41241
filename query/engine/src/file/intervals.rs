//! Rejects the Parquet intervals that Arrow would read without their months.
//!
//! The format stores months, days and milliseconds, and no metadata tells which of them a column uses.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, IntervalUnit};
use datafusion::common::{Result, exec_err};
use datafusion::datasource::physical_plan::parquet::metadata::DFParquetMetadata;
use datafusion::parquet::basic::ConvertedType;
use datafusion::parquet::column::reader::ColumnReaderImpl;
use datafusion::parquet::data_type::FixedLenByteArrayType;
use datafusion::parquet::file::metadata::ColumnChunkMetaData;
use datafusion::parquet::file::serialized_reader::SerializedPageReader;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt as _};

use crate::error::external;

/// The rows that are decoded at a time.
const ROWS: usize = 8192;

/// Returns whether a column of this type could lose its months.
pub(crate) fn drops_months(data_type: &DataType) -> bool {
    match data_type {
        DataType::Struct(fields) => fields.iter().any(|it| drops_months(it.data_type())),
        DataType::List(it)
        | DataType::LargeList(it)
        | DataType::FixedSizeList(it, _)
        | DataType::Map(it, _) => drops_months(it.data_type()),
        other => *other == DataType::Interval(IntervalUnit::DayTime),
    }
}

/// Reads the intervals in some columns of a file.
///
/// # Errors
/// Fails if one has months, or if the file cannot be read.
pub(crate) async fn check_months(
    store: &dyn ObjectStore,
    file: &ObjectMeta,
    columns: &[String],
) -> Result<()> {
    let metadata = DFParquetMetadata::new(store, file).fetch_metadata().await?;
    for group in metadata.row_groups() {
        for chunk in group.columns() {
            let name = &chunk.column_path().parts()[0];
            if chunk.column_descr().converted_type() == ConvertedType::INTERVAL
                && columns.contains(name)
                && has_months(store, file, chunk).await?
            {
                return exec_err!(
                    "the column `{name}` of {} has an interval with months, which cannot be read from Parquet\n\
                     write the column as text, or do not select it",
                    file.location
                );
            }
        }
    }
    Ok(())
}

async fn has_months(
    store: &dyn ObjectStore,
    file: &ObjectMeta,
    chunk: &ColumnChunkMetaData,
) -> Result<bool> {
    let (start, len) = chunk.byte_range();
    let bytes = Arc::new(store.get_range(&file.location, start..start + len).await?);
    // The first page is at the start of these bytes, whether it is a dictionary or not.
    let moved =
        chunk.clone().into_builder().set_dictionary_page_offset(None).set_data_page_offset(0);
    let values = usize::try_from(chunk.num_values()).map_err(external)?;
    let pages = SerializedPageReader::new(bytes, &moved.build()?, values, None)?;
    let mut reader =
        ColumnReaderImpl::<FixedLenByteArrayType>::new(chunk.column_descr_ptr(), Box::new(pages));
    loop {
        let (mut definitions, mut repetitions, mut intervals) =
            (Vec::new(), Vec::new(), Vec::new());
        let (.., levels) = reader.read_records(
            ROWS,
            Some(&mut definitions),
            Some(&mut repetitions),
            &mut intervals,
        )?;
        let has_months = intervals.iter().any(|it| !it.data().starts_with(&[0; 4]));
        if has_months || levels == 0 {
            return Ok(has_months);
        }
    }
}
