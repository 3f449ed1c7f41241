//! Reading a columnar copy in the place of the log.
//!
//! A copy has the shape of its records with it. If the columns that a query wants are not exactly what the copy has, the log is read
//! instead: there, a record that does not fit its column is found and the query runs again.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use datafusion::arrow::array::{
    Array as _, ArrayRef, AsArray as _, BooleanArray, Int32Array, RecordBatch, RecordBatchOptions,
    new_null_array,
};
use datafusion::arrow::compute::{CastOptions, filter_record_batch};
use datafusion::arrow::datatypes::{Int64Type, SchemaRef, TimestampMicrosecondType};
use datafusion::common::nested_struct::cast_column;
use datafusion::common::{DataFusionError, Result};
use datafusion::parquet::arrow::ProjectionMask;
use datafusion::parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReader,
    ParquetRecordBatchReaderBuilder,
};

use crate::bounds::ScanBounds;
use crate::bridge::SharedCell;
use crate::condition::{Condition, groups};
use crate::copies::{SCHEMA_KEY, copy_columns};
use crate::json::Kind;
use crate::limits::{CHUNK_RECORDS, FOOTERS_MAX};
use crate::log::PartitionRange;
use crate::scan::Output;
use crate::schema::{RecordSchema, Source, TableColumn};

/// The footers of copies that were read, by their paths. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Footers(SharedCell<BTreeMap<PathBuf, Arc<Footer>>>);

#[derive(Debug)]
struct Footer {
    /// Length and time of the file: a copy that is made again is another one.
    file: (u64, SystemTime),
    metadata: ArrowReaderMetadata,
    /// What its records are like.
    shape: RecordSchema,
    columns: Vec<TableColumn>,
}

impl Footers {
    /// The footer of an open copy; `None` if it is none.
    fn of(&self, path: &Path, file: &File) -> Option<Arc<Footer>> {
        let now = file.metadata().and_then(|now| Ok((now.len(), now.modified()?))).ok()?;
        let known = self.0.read(|known| known.get(path).cloned());
        if let Some(known) = known.filter(|known| known.file == now) {
            return Some(known);
        }
        let metadata = ArrowReaderMetadata::load(file, ArrowReaderOptions::default()).ok()?;
        let entries = metadata.metadata().file_metadata().key_value_metadata()?;
        let shape = entries.iter().find(|entry| entry.key == SCHEMA_KEY)?.value.as_ref()?;
        let shape = serde_json::from_str(shape).ok()?;
        let footer = Arc::new(Footer { file: now, metadata, columns: copy_columns(&shape), shape });
        self.0.change(|known| {
            if known.len() >= FOOTERS_MAX {
                known.clear();
            }
            known.insert(path.to_owned(), Arc::clone(&footer));
        });
        Some(footer)
    }
}

/// A copy, and what to read of it.
#[derive(Clone, Debug)]
pub(crate) struct Copy {
    pub(crate) path: PathBuf,
    pub(crate) piece: PartitionRange,
    pub(crate) footers: Footers,
}

impl Copy {
    /// Opens the file. Returns `None` if another process has removed it, or if it is corrupt or has an older format.
    /// Such a file is removed, so that it is written again.
    fn open(&self) -> Option<(File, Arc<Footer>)> {
        let file = OpenOptions::new().read(true).open(&self.path).ok()?;
        let footer = self.footers.of(&self.path, &file);
        if footer.is_none() {
            std::fs::remove_file(&self.path).ok(); // The next query tries again.
        }
        Some((file, footer?))
    }

    /// Returns the schema of the records to read, if they are the whole chunk.
    pub(crate) fn record_schema(&self) -> Option<RecordSchema> {
        let (_, footer) = self.open().filter(|_| self.piece.len() == CHUNK_RECORDS)?;
        Some(footer.shape.clone())
    }
}

/// What a query wants of a table.
#[derive(Clone, Copy)]
pub(crate) struct Wanted<'a> {
    pub(crate) output: &'a Output,
    pub(crate) bounds: &'a ScanBounds,
    pub(crate) conditions: &'a [Condition],
}

/// The rows of a copy.
pub(crate) struct Copied {
    /// Rows that need not be read, because a condition does not hold for them.
    pub(crate) skipped: usize,
    path: PathBuf,
    reader: ParquetRecordBatchReader,
    columns: Vec<Taken>,
    schema: SchemaRef,
    piece: PartitionRange,
    bounds: ScanBounds,
    /// Whether some of its rows may lie outside the piece or the bounds.
    is_partial: bool,
}

/// Where a column comes from.
pub(crate) enum Taken {
    Partition,
    /// The names that lead there.
    Column(Vec<String>),
    Nulls,
}

/// The place of a column in a copy of this shape; `None` if the copy does not have it as it is wanted.
pub(crate) fn place(source: &Source, copied: &[TableColumn]) -> Option<Taken> {
    let system = |name: &str| Some(Taken::Column(vec![name.to_owned()]));
    match source {
        Source::Partition => Some(Taken::Partition),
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
            let Some((column, mut kind)) = found else { return Some(Taken::Nulls) };
            for name in inner {
                kind = match kind {
                    Kind::Object(fields) => fields.get(name).unwrap_or(&Kind::Null),
                    // These may contain objects.
                    Kind::List(_) | Kind::Mixed => return None,
                    _ => return Some(Taken::Nulls),
                };
            }
            if *kind == Kind::Null {
                return Some(Taken::Nulls);
            }
            let path = [std::slice::from_ref(column), inner].concat();
            kind.casts_to(wanted).then_some(Taken::Column(path))
        }
    }
}

impl Copied {
    /// Opens a copy for a piece of a partition within its chunk. `None` if the log has to be read instead.
    pub(crate) fn open(
        copy: &Copy,
        Wanted { output, bounds, conditions }: Wanted<'_>,
    ) -> Option<Self> {
        let (file, footer) = copy.open()?;
        let (Copy { path, piece, .. }, shape) = (copy, &footer.columns);
        let columns = output.columns.iter().map(|column| place(&column.source, shape));
        let columns = columns.collect::<Option<Vec<_>>>()?;
        let offsets = &piece.offsets;
        let is_partial = offsets.end.since(offsets.start) < CHUNK_RECORDS
            || bounds.times != ScanBounds::default().times;
        let mut wanted: Vec<&[String]> = Vec::new();
        let system = ["_offset".to_owned(), "_time".to_owned()];
        if is_partial {
            wanted.extend(system.iter().map(std::slice::from_ref));
        }
        wanted.extend(columns.iter().filter_map(|column| match column {
            Taken::Column(path) => Some(path.as_slice()),
            _ => None,
        }));
        let builder =
            ParquetRecordBatchReaderBuilder::new_with_metadata(file, footer.metadata.clone());
        let leaves = builder.parquet_schema().columns().iter().enumerate();
        let leaves = leaves
            .filter(|(_, leaf)| wanted.iter().any(|path| leaf.path().parts().starts_with(path)));
        let leaves: Vec<usize> = leaves.map(|(index, _)| index).collect();
        let mask = ProjectionMask::leaves(builder.parquet_schema(), leaves);
        let groups = groups(&builder, shape, conditions);
        let rows = |group: usize| builder.metadata().row_group(group).num_rows();
        let read: i64 = groups.iter().map(|group| rows(*group)).sum();
        let skipped = builder.metadata().file_metadata().num_rows() - read;
        let builder = builder.with_projection(mask).with_row_groups(groups);
        let reader = builder.with_batch_size(8192).build().ok()?;
        Some(Self {
            skipped: usize::try_from(skipped).unwrap_or(0),
            path: path.to_owned(),
            reader,
            columns,
            schema: Arc::clone(&output.schema),
            piece: piece.clone(),
            bounds: bounds.clone(),
            is_partial,
        })
    }

    /// The next rows.
    pub(crate) fn next(&mut self) -> Result<Option<RecordBatch>> {
        let Some(rows) = self.reader.next() else { return Ok(None) };
        let rows = rows.and_then(|rows| {
            if self.is_partial { filter_record_batch(&rows, &self.within(&rows)) } else { Ok(rows) }
        });
        let rows = rows.map_err(|error| {
            std::fs::remove_file(&self.path).ok(); // The next query reads the log.
            let what =
                format!("{} was damaged and is removed: run the query again", self.path.display());
            DataFusionError::from(error).context(what)
        })?;
        let fields = self.schema.fields().iter();
        let columns = self.columns.iter().zip(fields).map(|(taken, field)| {
            let column = match taken {
                Taken::Partition => {
                    let partition = i32::try_from(self.piece.partition.get()).unwrap_or(i32::MAX);
                    Arc::new(Int32Array::from_value(partition, rows.num_rows()))
                }
                Taken::Nulls => new_null_array(field.data_type(), rows.num_rows()),
                Taken::Column(path) => column(&rows, path)?,
            };
            if column.data_type() == field.data_type() {
                return Ok(column);
            }
            cast_column(&column, field.data_type(), &CastOptions::default())
        });
        let columns = columns.collect::<Result<Vec<_>>>()?;
        let count = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
        Ok(Some(RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns, &count)?))
    }

    /// Which rows lie within the piece and the bounds.
    fn within(&self, rows: &RecordBatch) -> BooleanArray {
        let offsets = rows["_offset"].as_primitive::<Int64Type>().values();
        let times = rows["_time"].as_primitive::<TimestampMicrosecondType>().values();
        let (start, end) = (self.piece.offsets.start.get(), self.piece.offsets.end.get());
        let are_within = offsets.iter().zip(times).map(|(offset, time)| {
            let offset = u64::try_from(*offset).unwrap_or(u64::MAX);
            (start..end).contains(&offset) && self.bounds.times.contains(time)
        });
        are_within.map(Some).collect()
    }
}

/// The column that names lead to.
fn column(rows: &RecordBatch, path: &[String]) -> Result<ArrayRef> {
    let missing = || DataFusionError::Internal(format!("a copy has no column {}", path.join(".")));
    let (first, inner) = path.split_first().ok_or_else(missing)?;
    let mut column = rows.column_by_name(first).ok_or_else(missing)?;
    for name in inner {
        column = column.as_struct().column_by_name(name).ok_or_else(missing)?;
    }
    Ok(Arc::clone(column))
}
