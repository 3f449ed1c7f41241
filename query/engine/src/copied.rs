//! Reads a columnar copy instead of the log.
//!
//! A copy stores the schema of its own records. Its columns are cast to the types that the query needs. If the copy
//! cannot supply a column in that type, the scan reads the chunk from the log.

mod decoded;
mod file_scan;
mod instants;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use datafusion::arrow::array::{
    Array as _, ArrayRef, AsArray as _, BooleanArray, Int32Array, RecordBatch, RecordBatchOptions,
    new_null_array,
};
use datafusion::arrow::compute::{CastOptions, filter_record_batch};
use datafusion::arrow::datatypes::{Int64Type, SchemaRef, TimestampMicrosecondType};
use datafusion::common::nested_struct::cast_column;
use datafusion::common::{DataFusionError, Result};
use datafusion::parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReaderBuilder,
};

use crate::bounds::{FieldTimes, ScanBounds};
use crate::bridge::SharedCell;
use crate::condition::{Condition, groups};
use crate::copies::{SCHEMA_KEY, copy_columns};
use crate::derived::{DerivedFile, DerivedReader};
use crate::file::map_texts;
use crate::joins::IntegerBounds;
use crate::json::Kind;
use crate::limits::{BATCH_BYTES_MAX, FOOTERS_MAX};
use crate::log::PartitionRange;
use crate::operators::{BatchSize, row_bytes};
use crate::scan::{BATCH_ROWS, Output};
use crate::schema::{RecordSchema, Source, TableColumn};
pub(crate) use decoded::{ColumnCache, Conversion};
use decoded::{ColumnReader, FileVersion};
pub(crate) use file_scan::FileScanExec;
pub use file_scan::{ColumnFile, FileColumn};
pub(crate) use instants::{INSTANTS_KEY, Instants};
use pyralog_values::mixed;

/// The footers and the decoded columns of copies. Clones share their content.
#[derive(Clone, Debug, Default)]
pub(crate) struct CopyCache {
    footers: SharedCell<BTreeMap<PathBuf, Arc<Footer>>>,
    pub(crate) columns: ColumnCache,
}

#[derive(Debug)]
struct Footer {
    file: FileVersion,
    metadata: ArrowReaderMetadata,
    /// The schema of the records in the copy.
    schema: RecordSchema,
    columns: Vec<TableColumn>,
    instants: Instants,
}

impl CopyCache {
    pub(crate) fn clear(&self) {
        self.footers.change(BTreeMap::clear);
        self.columns.clear();
    }

    /// Creates a cache that keeps this many bytes of decoded columns.
    pub(crate) fn new(column_bytes_max: usize) -> Self {
        Self { footers: SharedCell::default(), columns: ColumnCache::new(column_bytes_max) }
    }

    /// Returns the footer of an open file, or `None` if the file is not a valid copy.
    fn footer(&self, path: &Path, file: &DerivedReader) -> Option<Arc<Footer>> {
        let now = file.file.version().ok()?;
        let known = self.footers.read(|known| known.get(path).cloned());
        if let Some(known) = known.filter(|known| known.file == now) {
            return Some(known);
        }
        let metadata = ArrowReaderMetadata::load(file, ArrowReaderOptions::default()).ok()?;
        let entries = metadata.metadata().file_metadata().key_value_metadata()?;
        let entry = |key| entries.iter().find(|entry| entry.key == key)?.value.as_deref();
        let schema = serde_json::from_str(entry(SCHEMA_KEY)?).ok()?;
        let instants = entry(INSTANTS_KEY).and_then(|it| serde_json::from_str(it).ok());
        let (columns, instants) = (copy_columns(&schema), instants.unwrap_or_default());
        let footer = Arc::new(Footer { file: now, metadata, schema, columns, instants });
        self.footers.change(|known| {
            if known.len() >= FOOTERS_MAX {
                known.clear();
            }
            known.insert(path.to_owned(), Arc::clone(&footer));
        });
        Some(footer)
    }
}

/// A columnar copy and the range of offsets to read from it.
#[derive(Clone, Debug)]
pub(crate) struct Copy {
    pub(crate) file: DerivedFile,
    pub(crate) piece: PartitionRange,
    /// Whether the range has all offsets of the copy.
    pub(crate) is_whole: bool,
    pub(crate) cache: CopyCache,
}

impl Copy {
    /// Opens the file. Returns `None` if another process has removed it, or if it is corrupt or has an older format.
    /// Such a file is removed, so that it is written again.
    fn open(&self) -> Option<(DerivedReader, Arc<Footer>)> {
        let file = self.file.open().ok()?;
        let footer = self.cache.footer(&self.file.path, &file);
        if footer.is_none() {
            self.file.remove();
        }
        Some((file, footer?))
    }

    /// Returns the bounds of each of these columns that has integers.
    pub(crate) fn integer_bounds(&self, columns: &[TableColumn]) -> Option<Vec<IntegerBounds>> {
        let (_, footer) = self.open()?;
        let (file, all) = (
            footer.metadata.metadata(),
            Vec::from_iter(0..footer.metadata.metadata().num_row_groups()),
        );
        let bounds = |column: &TableColumn| match locate(&column.source, &footer.columns)? {
            CopySource::Column(path) => file_scan::integer_bounds(file, &path, &all),
            _ => None,
        };
        Some(columns.iter().map(bounds).collect())
    }

    /// Returns numbers that order like the least and the greatest value of a column of integers or times, if the range is the
    /// whole copy.
    pub(crate) fn extremes(&self, column: &TableColumn) -> IntegerBounds {
        let (_, footer) = self.open().filter(|_| self.is_whole)?;
        match (&column.source, locate(&column.source, &footer.columns)?) {
            (Source::Field(_, Kind::Time), CopySource::Column(path)) => {
                footer.instants.extremes(&path)
            }
            (Source::Offset | Source::Time | Source::Field(_, Kind::Small | Kind::Int), _) => {
                self.integer_bounds(std::slice::from_ref(column))?.pop()?
            }
            _ => None,
        }
    }

    /// Returns whether all times of a field are before or after the wanted ones, or else `Equal`.
    pub(crate) fn compare(&self, wanted: &FieldTimes) -> Ordering {
        let Some((_, footer)) = self.open() else { return Ordering::Equal };
        match locate(&Source::Field(wanted.path.clone(), Kind::Time), &footer.columns) {
            Some(CopySource::Column(path)) => footer.instants.compare(&path, wanted),
            _ => Ordering::Equal,
        }
    }

    /// Returns the schema and the number of the records to read, if they are the whole copy.
    pub(crate) fn record_schema(&self) -> Option<(RecordSchema, u64)> {
        let (_, footer) = self.open().filter(|_| self.is_whole)?;
        let records = footer.metadata.metadata().file_metadata().num_rows();
        Some((footer.schema.clone(), records.try_into().ok()?))
    }
}

/// The columns and rows that a query requests from a table.
#[derive(Clone, Copy)]
pub(crate) struct ScanRequest<'a> {
    pub(crate) output: &'a Output,
    pub(crate) bounds: &'a ScanBounds,
    pub(crate) conditions: &'a [Condition],
    /// The times that a limited sort still takes. It may also take any row without a time.
    pub(crate) floor: Option<&'a FieldTimes>,
}

/// A reader for the rows of a copy.
pub(crate) struct CopyReader {
    /// The number of rows in pruned row groups.
    pub(crate) skipped: usize,
    file: DerivedFile,
    /// The reader of each [`CopySource::Column`], followed by the offset and the time if some rows must be filtered out.
    reader: ColumnReader,
    columns: Vec<CopySource>,
    schema: SchemaRef,
    piece: PartitionRange,
    bounds: ScanBounds,
}

/// The source of an output column when a copy is read.
pub(crate) enum CopySource {
    Partition,
    /// The path of a column in the Parquet file.
    Column(Vec<String>),
    /// The path of a column of strings that is read as mixed values.
    Strings(Vec<String>),
    Nulls,
}

/// Locates a column in a copy that has the columns `copied`. Returns `None` if the copy cannot supply the column in the
/// requested type.
pub(crate) fn locate(source: &Source, copied: &[TableColumn]) -> Option<CopySource> {
    let system = |name: &str| Some(CopySource::Column(vec![name.to_owned()]));
    match source {
        Source::Partition => Some(CopySource::Partition),
        Source::Offset => system("_offset"),
        Source::Time => system("_time"),
        Source::Key => system("_key"),
        Source::Headers => system("_headers"),
        Source::Value => None,
        Source::Field(path, wanted) => {
            let (name, inner) = path.split_first()?;
            let found = copied.iter().find_map(|column| match &column.source {
                Source::Field(path, kind) if path[0] == *name => Some((column.field.name(), kind)),
                _ => None,
            });
            let Some((column, mut kind)) = found else { return Some(CopySource::Nulls) };
            for name in inner {
                kind = match kind {
                    Kind::Object(fields) => fields.get(name).unwrap_or(&Kind::Null),
                    // These may contain objects.
                    Kind::List(_) | Kind::Mixed => return None,
                    _ => return Some(CopySource::Nulls),
                };
            }
            if *kind == Kind::Null {
                return Some(CopySource::Nulls);
            }
            let path = [std::slice::from_ref(column), inner].concat();
            if matches!((kind, wanted), (Kind::Text | Kind::Time, Kind::Mixed)) {
                return Some(CopySource::Strings(path));
            }
            kind.casts_to(wanted).then_some(CopySource::Column(path))
        }
    }
}

impl CopyReader {
    /// Opens a copy to read a range of offsets within its span. Returns `None` if the log must be read instead.
    pub(crate) fn open(
        copy: &Copy,
        ScanRequest { output, bounds, conditions, floor }: ScanRequest<'_>,
    ) -> Option<Self> {
        let (file, footer) = copy.open()?;
        let (piece, schema) = (&copy.piece, &footer.columns);
        let columns = output.columns.iter().map(|column| locate(&column.source, schema));
        let columns = columns.collect::<Option<Vec<_>>>()?;
        let is_partial = !copy.is_whole || bounds.times != ScanBounds::default().times;
        let paths = columns.iter().filter_map(|column| match column {
            CopySource::Column(path) | CopySource::Strings(path) => Some(path.as_slice()),
            _ => None,
        });
        let system = ["_offset".to_owned(), "_time".to_owned()];
        let system = system.iter().map(std::slice::from_ref).filter(|_| is_partial);
        let paths: Vec<&[String]> = paths.chain(system).collect();
        let builder =
            ParquetRecordBatchReaderBuilder::new_with_metadata(file, footer.metadata.clone());
        let rows = usize::try_from(builder.metadata().file_metadata().num_rows()).ok()?;
        let excludes = |wanted: &FieldTimes, only_times: bool| {
            let column = locate(&Source::Field(wanted.path.clone(), Kind::Time), schema);
            matches!(column, Some(CopySource::Column(it)) if footer.instants.compare(&it, wanted).is_ne() && (only_times || footer.instants.are_complete(&it)))
        };
        let is_excluded = bounds.fields.iter().any(|it| excludes(it, true))
            || floor.is_some_and(|it| excludes(it, false));
        let groups = if is_excluded { Vec::new() } else { groups(&builder, schema, conditions) };
        let size = BatchSize { rows: BATCH_ROWS, bytes: BATCH_BYTES_MAX / 2 };
        let batch_rows = size.rows_of(row_bytes(builder.metadata(), &|_| true));
        let reader = ColumnReader::new(
            &copy.cache.columns,
            (&footer.file, builder),
            groups,
            &paths,
            batch_rows,
        )?;
        Some(Self {
            skipped: rows.saturating_sub(reader.rows),
            file: copy.file.clone(),
            reader,
            columns,
            schema: Arc::clone(&output.schema),
            piece: piece.clone(),
            bounds: bounds.clone(),
        })
    }

    /// Returns the next batch of rows, or `None` at the end.
    pub(crate) fn next(&mut self) -> Result<Option<RecordBatch>> {
        let batch = self.reader.next().map_err(|error| {
            self.file.remove(); // The next query reads the log.
            let what = format!(
                "{} was corrupt and has been removed: run the query again",
                self.file.path.display()
            );
            DataFusionError::from(error).context(what)
        })?;
        let Some((count, arrays)) = batch else { return Ok(None) };
        let (fields, mut arrays) = (self.schema.fields().iter(), arrays.into_iter());
        let columns = self.columns.iter().zip(fields).map(|(source, field)| {
            let column = match source {
                CopySource::Partition => {
                    let partition = i32::try_from(self.piece.partition.get()).unwrap_or(i32::MAX);
                    Arc::new(Int32Array::from_value(partition, count))
                }
                CopySource::Nulls => new_null_array(field.data_type(), count),
                CopySource::Strings(_) => {
                    map_texts(&arrays.next().expect("each column has an array"), mixed::of_string)
                }
                CopySource::Column(_) => arrays.next().expect("each column has an array"),
            };
            if column.data_type() == field.data_type() {
                return Ok(column);
            }
            cast_column(&column, field.data_type(), &CastOptions::default())
        });
        let columns = columns.collect::<Result<Vec<_>>>()?;
        let count = RecordBatchOptions::new().with_row_count(Some(count));
        let rows = RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns, &count)?;
        Ok(Some(match arrays.as_slice() {
            [offsets, times] => filter_record_batch(&rows, &self.within(offsets, times))?,
            _ => rows,
        }))
    }

    /// Returns a mask of the rows that are within the requested offsets and times.
    fn within(&self, offsets: &ArrayRef, times: &ArrayRef) -> BooleanArray {
        let offsets = offsets.as_primitive::<Int64Type>().values();
        let times = times.as_primitive::<TimestampMicrosecondType>().values();
        let (start, end) = (self.piece.offsets.start.get(), self.piece.offsets.end.get());
        let are_within = offsets.iter().zip(times).map(|(offset, time)| {
            let offset = u64::try_from(*offset).unwrap_or(u64::MAX);
            (start..end).contains(&offset) && self.bounds.times.contains(time)
        });
        are_within.map(Some).collect()
    }
}
