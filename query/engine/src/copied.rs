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
use datafusion::arrow::compute::{cast, filter_record_batch};
use datafusion::arrow::datatypes::{Int64Type, SchemaRef, TimestampMicrosecondType};
use datafusion::common::{DataFusionError, Result};
use datafusion::parquet::arrow::ProjectionMask;
use datafusion::parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReader,
    ParquetRecordBatchReaderBuilder,
};

use crate::bounds::ScanBounds;
use crate::bridge::SharedCell;
use crate::condition::{Condition, groups};
use crate::copies::SHAPE;
use crate::json::Kind;
use crate::limits::{CHUNK_RECORDS, FOOTERS_MAX};
use crate::log::PartitionRange;
use crate::scan::Output;
use crate::shape::{RecordSchema, Source};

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
        let shape = entries.iter().find(|entry| entry.key == SHAPE)?.value.as_ref()?;
        let shape = serde_json::from_str(shape).ok()?;
        let footer = Arc::new(Footer { file: now, metadata, shape });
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

/// What a query wants of a table.
#[derive(Clone, Copy)]
pub(crate) struct Wanted<'a> {
    pub(crate) output: &'a Output,
    /// What the table takes its records to be like.
    pub(crate) shape: &'a RecordSchema,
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
pub(crate) fn place(source: &Source, shape: &RecordSchema) -> Option<Taken> {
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
            let found = shape.fields.named.iter().find(|(known, _)| known == name);
            let Some(mut kind) = found.map(|(_, kind)| kind) else {
                return Some(Taken::Nulls);
            };
            for name in inner {
                match kind {
                    Kind::Object(fields) => {
                        match fields.named.iter().find(|(known, _)| known == name) {
                            Some((_, found)) => kind = found,
                            None => return Some(Taken::Nulls),
                        }
                    }
                    // There may be objects in these.
                    Kind::List(_) | Kind::Json => return None,
                    _ => return Some(Taken::Nulls),
                }
            }
            match (kind, wanted) {
                (Kind::Null, _) => return Some(Taken::Nulls),
                (Kind::Small, Kind::Int | Kind::Float) => {}
                (kind, wanted) if kind == wanted => {}
                _ => return None,
            }
            let columns = shape.log_columns();
            let is_top =
                |source: &Source| matches!(source, Source::Field(path, _) if path[0] == *name);
            let top = columns.iter().find(|column| is_top(&column.source))?.field.name().clone();
            Some(Taken::Column(std::iter::once(top).chain(inner.iter().cloned()).collect()))
        }
    }
}

impl Copied {
    /// Opens a copy for a piece of a partition within its chunk. `None` if the log has to be read instead.
    pub(crate) fn open(
        Copy { path, piece, footers }: &Copy,
        Wanted { output, shape: table, bounds, conditions }: Wanted<'_>,
    ) -> Option<Self> {
        // Another process may have removed it.
        let file = OpenOptions::new().read(true).open(path).ok()?;
        let footer = footers.of(path, &file)?;
        let shape = &footer.shape;
        let is_known = |(name, _): &(String, Kind)| table.fields.has(name);
        if output.expected.no_other_fields && !shape.fields.named.iter().all(is_known) {
            return None;
        }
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
            Ok(cast(&column, field.data_type())?)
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
