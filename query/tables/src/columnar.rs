//! Parquet files that speed up scans of large tables.
//!
//! A file has the key of each row, for the mask that [`crate::derived`] describes. It is written again once 2 % of the table has changed.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use datafusion::arrow::array::{AsArray as _, BooleanArray};
use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::catalog::Session;
use datafusion::catalog::streaming::StreamingTable;
use datafusion::common::HashSet;
use datafusion::logical_expr::{ColumnarValue, Expr, Volatility, col, create_udf};
use datafusion::parquet::arrow::ArrowWriter;
use datafusion::parquet::basic::Compression;
use datafusion::parquet::file::properties::{EnabledStatistics, WriterProperties};
use datafusion::physical_expr::ScalarFunctionExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::FilterExecBuilder;
use datafusion::prelude::SessionContext;
use futures_util::TryStreamExt as _;
use pyralog_engine::bridge::{SharedCell, run_blocking};
use pyralog_engine::{CheckedFile, ColumnFile, FileColumn, PartialFile, without_float_statistics};
use tokio::sync::Mutex;

use crate::access::Access;
use crate::catalog::Model;
use crate::cell::{Bytes, StorageId};
use crate::derived::Origin;
use crate::error::{Result, arrow, storage};
use crate::limits::{
    COLUMNAR_CHANGES_DIVISOR, COLUMNAR_CHANGES_MAX, COLUMNAR_GROUP_BYTES, COLUMNAR_ROWS_MIN,
    SCAN_BATCH_BYTES,
};
use crate::provider::{KEY_COLUMN, ScanOutput, TableScan};
use crate::storage::{Isolation, Snapshot, Transaction};

/// The end of the name of a file, with the version of its representation. Files of other versions are removed.
const SUFFIX: &str = ".v2.parquet";

/// The columnar files of a database.
pub(crate) struct Columnar {
    /// The directory, or `None` if the database is encrypted.
    folder: Option<PathBuf>,
    files: SharedCell<BTreeMap<StorageId, Arc<ColumnarFile>>>,
    /// Admits one writer.
    writing: Arc<Mutex<()>>,
}

/// A file named `GENERATION-ID-OFFSET-ROWS` and [`SUFFIX`]. Its columns are named by slot, so that they survive a rename.
struct ColumnarFile {
    path: PathBuf,
    origin: Origin,
    id: StorageId,
    rows: u64,
    is_obsolete: AtomicBool,
    footer: OnceLock<ColumnFile>,
}

/// A file, and the keys of the rows in which a transaction's view differs from it.
pub(crate) struct MaskedFile {
    file: Arc<ColumnarFile>,
    content: CheckedFile,
    changed: Arc<HashSet<Box<[u8]>>>,
}

/// A Bloom filter with one hash, over the last eight bytes of keys. It spares most rows of a scan the lookup in a hash set.
struct KeyFilter {
    words: Vec<u64>,
    /// The shift that reduces a hash to the number of a bit.
    shift: u32,
}

impl KeyFilter {
    fn new(keys: &HashSet<Box<[u8]>>) -> Self {
        let words = vec![0; keys.len().next_power_of_two()];
        let mut filter = Self { shift: 58 - words.len().ilog2(), words };
        for key in keys {
            let (word, bit) = filter.position(key);
            filter.words[word] |= bit;
        }
        filter
    }

    #[inline]
    fn may_contain(&self, key: &[u8]) -> bool {
        let (word, bit) = self.position(key);
        self.words[word] & bit != 0
    }

    #[inline]
    fn position(&self, key: &[u8]) -> (usize, u64) {
        let short = || key.iter().fold(0, |all, byte| all << 8 | u64::from(*byte));
        let end = key.last_chunk().copied().map_or_else(short, u64::from_be_bytes);
        // Fibonacci hashing: the factor is 2^64 divided by the golden ratio.
        let number = end.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> self.shift;
        (usize::try_from(number / 64).unwrap_or(0), 1 << (number % 64))
    }
}

impl Drop for ColumnarFile {
    fn drop(&mut self) {
        if *self.is_obsolete.get_mut() {
            CheckedFile::remove(&self.path);
        }
    }
}

impl ColumnarFile {
    fn new(folder: &Path, snapshot: &Snapshot, id: StorageId, rows: u64) -> Self {
        let origin = Origin::of(snapshot);
        let path =
            folder.join(format!("{}-{}-{}-{rows}{SUFFIX}", origin.generation, id.0, origin.offset));
        Self::at(path, origin, id, rows)
    }

    fn at(path: PathBuf, origin: Origin, id: StorageId, rows: u64) -> Self {
        Self { path, origin, id, rows, is_obsolete: false.into(), footer: OnceLock::new() }
    }

    fn parse(path: PathBuf) -> Option<Self> {
        let name = path.file_name()?.to_str()?.strip_suffix(SUFFIX)?;
        let [generation, id, offset, rows] = name.split('-').collect::<Vec<_>>()[..] else {
            return None;
        };
        let (id, offset, rows) =
            (StorageId(id.parse().ok()?), offset.parse().ok()?, rows.parse().ok()?);
        let origin = Origin { generation: generation.to_owned(), offset };
        Some(Self::at(path, origin, id, rows))
    }
}

impl Columnar {
    pub(crate) fn open(folder: Option<PathBuf>) -> Self {
        let columnar = Self { folder, files: SharedCell::default(), writing: Arc::default() };
        for entry in columnar.folder.iter().flat_map(fs::read_dir).flatten().flatten() {
            let path = entry.path();
            match ColumnarFile::parse(path.clone()).filter(|it| CheckedFile::exists(&it.path)) {
                Some(file) => columnar.replace(file.id, Some(file)),
                None if path == CheckedFile::checksums_path(&path.with_extension(""))
                    && CheckedFile::exists(&path.with_extension("")) => {}
                None => drop(fs::remove_file(path)), // A crash has left it incomplete.
            }
        }
        columnar
    }

    fn replace(&self, id: StorageId, file: Option<ColumnarFile>) {
        self.files.change(|files| {
            let path = file.as_ref().map(|it| it.path.clone());
            let replaced = files.remove(&id);
            files.extend(file.map(|file| (id, Arc::new(file))));
            replaced.inspect(|it| {
                it.is_obsolete.store(Some(&it.path) != path.as_ref(), Ordering::Relaxed);
            });
        });
    }

    /// Returns the number of rows in the file of a table, if it has one.
    pub(crate) fn rows(&self, id: StorageId) -> Option<u64> {
        self.files.read(|files| files.get(&id).map(|it| it.rows))
    }

    /// Returns the file that a scan can use. The cost grows with the changes since it was written.
    pub(crate) fn find(&self, scan: &TableScan) -> Result<Option<MaskedFile>> {
        let (transaction, id) = (&scan.transaction, scan.table.primary().id);
        let file = self.files.read(|files| files.get(&id).cloned());
        let file = file.filter(|it| it.origin.serves(&transaction.snapshot));
        let Some((content, file)) =
            file.and_then(|it| Some((CheckedFile::open(&it.path).ok()?, it)))
        else {
            return Ok(None);
        };
        let keys = file.origin.changed_keys(transaction, id);
        // With more changes than rows, reading the tree is faster.
        let changes_max =
            COLUMNAR_CHANGES_MAX.min(usize::try_from(file.rows).unwrap_or(usize::MAX));
        let keys: Vec<Bytes> = keys.take(changes_max + 1).collect::<Result<_>>()?;
        if keys.len() as u64 > file.rows / COLUMNAR_CHANGES_DIVISOR && !transaction.has_changed(id)
        {
            self.build_later(scan);
        }
        Ok((keys.len() <= changes_max).then(|| MaskedFile {
            file,
            content,
            changed: Arc::new(keys.iter().map(|key| key[..].into()).collect()),
        }))
    }

    /// Starts writing the file of a table, unless another file is being written.
    pub(crate) fn build_later(&self, scan: &TableScan) {
        let (Ok(turn), scan) = (Arc::clone(&self.writing).try_lock_owned(), scan.clone()) else {
            return;
        };
        pyralog_engine::bridge::detach("table_copy", async move {
            scan.database.columnar.write(&scan).await.ok(); // Scans read the LSM tree instead.
            drop(turn);
        });
    }

    /// Writes the file of a table, and returns the number of its rows.
    pub(crate) async fn build(&self, scan: &TableScan) -> Result<u64> {
        let _turn = self.writing.lock().await;
        self.write(scan).await
    }

    async fn write(&self, scan: &TableScan) -> Result<u64> {
        let (snapshot, id) = (scan.database.storage.follower.latest(), scan.table.primary().id);
        let table = snapshot
            .catalog
            .tables
            .get(&scan.table.name)
            .filter(|it| it.primary().id == id && it.model != Model::Keyspace);
        let (Some(folder), Some(table)) = (&self.folder, table.cloned()) else { return Ok(0) };
        let transaction = Transaction::new(Arc::clone(&snapshot), Isolation::Snapshot, 0);
        let order: Vec<_> = table
            .cluster_by
            .iter()
            .map(|slot| col(column_name(Some(*slot))).sort(true, false))
            .collect();
        let output = by_slot(
            &TableScan { table: Arc::clone(&table), has_keys: true, columns: None, ..scan.clone() }
                .output(),
        );
        let rows = output.partition(move || Access::all(&table).peek(&transaction, &table));
        let source = StreamingTable::try_new(Arc::clone(&output.schema), vec![rows])?;
        let frame = SessionContext::new_with_state(scan.planner.state.clone())
            .read_table(Arc::new(source))?;
        let mut batches =
            if order.is_empty() { frame } else { frame.sort(order)? }.execute_stream().await?;
        fs::create_dir_all(folder).map_err(storage)?;
        let (part, file) = PartialFile::create(folder.join("part")).map_err(storage)?;
        let mut rows = 0;
        let mut writer = ArrowWriter::try_new(
            file,
            Arc::clone(&output.schema),
            Some(properties(&output.schema)?),
        )
        .map_err(storage)?;
        let mut group_bytes = 0;
        while let Some(batch) = batches.try_next().await? {
            rows += batch.num_rows() as u64;
            writer.write(&batch).map_err(storage)?;
            // The writer knows only the compressed size, but a scan needs memory for the decoded rows.
            for column in batch.columns() {
                group_bytes += column.to_data().get_slice_memory_size().map_err(arrow)?;
            }
            if group_bytes >= COLUMNAR_GROUP_BYTES {
                writer.flush().map_err(storage)?;
                group_bytes = 0;
            }
        }
        writer.into_inner().map_err(storage)?;
        let file =
            (rows >= COLUMNAR_ROWS_MIN).then(|| ColumnarFile::new(folder, &snapshot, id, rows));
        if let Some(file) = &file {
            run_blocking(|| part.commit(&file.path)).map_err(storage)?;
        }
        self.replace(id, file);
        Ok(rows)
    }

    /// Prepares for the removal of the history before `horizon`. The file of an unchanged table moves to the latest offset.
    /// Files that would become unusable, and those of dropped tables, are removed.
    pub(crate) fn keep_current(&self, latest: &Snapshot, horizon: u64) {
        let (Some(folder), Ok(_turn)) = (&self.folder, self.writing.try_lock()) else { return };
        for (id, file) in self.files.read(Clone::clone) {
            let is_used = file.origin.serves(latest)
                && latest.catalog.tables.values().any(|it| it.primary().id == id);
            if is_used && file.origin.offset >= horizon {
                continue;
            }
            let moved = (is_used && latest.changes(id, file.origin.offset).next().is_none())
                .then(|| ColumnarFile::new(folder, latest, id, file.rows));
            self.replace(
                id,
                moved.filter(|moved| CheckedFile::link(&file.path, &moved.path).is_ok()),
            );
        }
    }
}

fn properties(schema: &Schema) -> Result<WriterProperties> {
    // Every scan of a changed table reads the keys, which are unique and never used to skip rows.
    let key = || column_name(None).into();
    Ok(without_float_statistics(WriterProperties::builder(), schema)?
        .set_compression(Compression::LZ4_RAW)
        .set_max_row_group_row_count(None)
        .set_column_compression(key(), Compression::UNCOMPRESSED)
        .set_column_dictionary_enabled(key(), false)
        .set_column_statistics_enabled(key(), EnabledStatistics::None)
        .build())
}

fn column_name(slot: Option<usize>) -> String {
    slot.map_or("key".to_owned(), |slot| format!("slot{slot}"))
}

/// Returns the same columns under their names in a file.
fn by_slot(output: &ScanOutput) -> ScanOutput {
    let fields = output.slots.iter().zip(output.schema.fields());
    let fields = fields
        .map(|(slot, field)| field.as_ref().clone().with_name(column_name(slot.map(|it| it.0))));
    ScanOutput {
        slots: output.slots.clone(),
        schema: Arc::new(Schema::new(fields.collect::<Vec<_>>())),
    }
}

impl MaskedFile {
    /// Returns the keys of the masked rows, in order.
    pub(crate) fn changed_keys(&self) -> Vec<Bytes> {
        let mut keys: Vec<_> = self.changed.iter().map(|key| Bytes::from(&key[..])).collect();
        keys.sort_unstable();
        keys
    }

    /// Returns a plan that reads the unchanged rows of the row groups in which `filters` may hold.
    pub(crate) fn scan(
        &self,
        table: &str,
        output: &ScanOutput,
        filters: &[Expr],
        session: &dyn Session,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let columns = output.slots.iter().zip(output.schema.fields());
        let mut columns: Vec<_> = columns
            .map(|(slot, field)| FileColumn {
                stored: column_name(slot.map(|it| it.0)),
                field: Arc::clone(field),
            })
            .collect();
        let key = output.slots.iter().position(Option::is_none).unwrap_or(columns.len());
        if !self.changed.is_empty() && key == columns.len() {
            columns.push(FileColumn {
                stored: column_name(None),
                field: Field::new(KEY_COLUMN, DataType::Binary, true).into(),
            });
        }
        let footer = if let Some(footer) = self.file.footer.get() {
            footer
        } else {
            let read = ColumnFile::new(&self.content, SCAN_BATCH_BYTES).map_err(storage)?;
            self.file.footer.get_or_init(|| read)
        };
        let plan = footer.scan((table, self.content.clone()), columns, filters, session)?;
        if self.changed.is_empty() {
            return Ok(plan);
        }
        let changed = Arc::clone(&self.changed);
        let filter = KeyFilter::new(&changed);
        let is_current = move |arguments: &[ColumnarValue]| {
            let keys = ColumnarValue::values_to_arrays(arguments)?;
            let mask = BooleanArray::from_unary(keys[0].as_binary::<i32>(), |key| {
                !(filter.may_contain(key) && changed.contains(key))
            });
            Ok(ColumnarValue::Array(Arc::new(mask)))
        };
        let function = create_udf(
            "is_current",
            vec![DataType::Binary],
            DataType::Boolean,
            Volatility::Volatile,
            Arc::new(is_current),
        );
        let call = ScalarFunctionExpr::try_new(
            Arc::new(function),
            vec![Arc::new(Column::new(KEY_COLUMN, key))],
            &plan.schema(),
            Arc::default(),
        )?;
        let current = FilterExecBuilder::new(Arc::new(call), plan).with_default_selectivity(100);
        Ok(Arc::new(current.apply_projection(Some((0..output.slots.len()).collect()))?.build()?))
    }
}
