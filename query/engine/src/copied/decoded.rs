//! Decodes the columns of a copy or of the file of a table, and keeps them in memory for later queries.
//!
//! A full cache evicts columns at random. If it evicted the least recently used one, repeated scans of a log that is slightly larger
//! than the cache would never find a column.
//!
//! A log stores its times as text. The cache also keeps the times that queries have read from a cached text, as long as that text.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use datafusion::arrow::array::{Array as _, ArrayRef, AsArray as _, RecordBatch};
use datafusion::arrow::error::ArrowError;
use datafusion::common::utils::memory::RecordBatchMemoryCounter;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::ScalarUDF;
use datafusion::parquet::arrow::ProjectionMask;
use datafusion::parquet::arrow::arrow_reader::{
    ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder,
};

use crate::bridge::SharedCell;
use crate::derived::{DerivedReader, hash};
use crate::limits::DECODED_COLUMN_BYTES_MAX;

/// A whole column. The size of its batches depends only on the file, so the columns from different readers match.
type Batches = Arc<[ArrayRef]>;

/// A cache of decoded columns. Clones share their content. The default one keeps nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct ColumnCache {
    pub(super) bytes_max: usize,
    content: SharedCell<CachedColumns>,
}

#[derive(Debug, Default)]
struct CachedColumns {
    /// Each column and its size. The hash of a key comes first, so that its successor is a random column.
    columns: BTreeMap<(u64, ColumnKey), (Batches, usize)>,
    /// Each batch of strings in these columns, by the [`address`] of its views.
    texts: HashMap<usize, CachedText>,
    bytes: usize,
}

#[derive(Debug)]
struct CachedText {
    batch: ArrayRef,
    converted: Vec<(Conversion, ArrayRef)>,
}

/// A function of a column, with its other arguments.
pub(crate) type Conversion = (ScalarUDF, Vec<ScalarValue>);

/// The path, the length and the modification time of a file. They change when a copy is written again.
pub(super) type FileVersion = (PathBuf, u64, SystemTime);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct ColumnKey {
    file: FileVersion,
    row_groups: Vec<usize>,
    path: Vec<String>,
}

/// A reader for some columns of a copy. It decodes only those that the cache lacks.
pub(super) struct ColumnReader {
    cache: ColumnCache,
    columns: Vec<(ColumnKey, ColumnState)>,
    decoder: Option<ParquetRecordBatchReader>,
    batch_rows: usize,
    /// The number of rows that have been returned.
    position: usize,
    /// The number of rows in the selected row groups.
    pub(super) rows: usize,
}

enum ColumnState {
    Cached(Batches),
    /// The batches that have been decoded so far.
    Collected(Vec<ArrayRef>),
    /// The column is too large for the cache.
    Uncached,
}

impl ColumnCache {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, content: SharedCell::default() }
    }

    pub(super) fn clear(&self) {
        self.content.change(|content| *content = CachedColumns::default());
    }

    fn get(&self, key: &ColumnKey) -> Option<Batches> {
        let key = (hash(key), key.clone());
        self.content.read(|content| content.columns.get(&key).map(|it| Arc::clone(&it.0)))
    }

    /// Adds a column, unless that is larger than the cache.
    fn insert(&self, key: ColumnKey, batches: Batches) {
        let (key, size) = ((hash(&key), key), size_of_column(&batches));
        self.content.change(|CachedColumns { columns, texts, bytes }| {
            if size > self.bytes_max || columns.contains_key(&key) {
                return;
            }
            while *bytes + size > self.bytes_max {
                let mut successors = columns.range(&key..).chain(&*columns);
                let evicted = successors.next().expect("the cache is not empty").0.clone();
                let (batches, size) = columns.remove(&evicted).expect("the key is in the cache");
                let removed = batches.iter().filter_map(|it| texts.remove(&address(it)?));
                *bytes -= size
                    + removed
                        .flat_map(|it| it.converted)
                        .map(|it| it.1.get_array_memory_size())
                        .sum::<usize>();
            }
            *bytes += size;
            for batch in batches.iter() {
                let text = || CachedText { batch: Arc::clone(batch), converted: Vec::new() };
                texts.extend(address(batch).map(|it| (it, text())));
            }
            columns.insert(key, (batches, size));
        });
    }

    /// Returns the result of `convert`, which applies a conversion to `batch`. Keeps it if that is a whole batch of a cached column,
    /// and the cache has room.
    pub(crate) fn converted(
        &self,
        batch: &ArrayRef,
        conversion: &Conversion,
        convert: impl FnOnce() -> Result<ArrayRef>,
    ) -> Result<ArrayRef> {
        let Some(address) = address(batch) else { return convert() };
        // A slice, or an array with other nulls, can have the same views.
        let is_same = |it: &CachedText| it.batch.to_data().ptr_eq(&batch.to_data());
        let find = |it: &CachedText| {
            Some(Arc::clone(&it.converted.iter().find(|it| it.0 == *conversion)?.1))
        };
        if let Some(known) =
            self.content.read(|it| find(it.texts.get(&address).filter(|it| is_same(it))?))
        {
            return Ok(known);
        }
        let result = convert()?;
        self.content.change(|CachedColumns { texts, bytes, .. }| {
            let size = result.get_array_memory_size();
            if let Some(text) =
                texts.get_mut(&address).filter(|it| is_same(it) && find(it).is_none())
                && *bytes + size <= self.bytes_max
            {
                text.converted.push((conversion.clone(), Arc::clone(&result)));
                *bytes += size;
            }
        });
        Ok(result)
    }
}

fn address(batch: &ArrayRef) -> Option<usize> {
    Some(batch.as_string_view_opt()?.views().as_ptr().addr())
}

impl ColumnReader {
    /// Creates a reader for the top-level or nested columns at `paths`. All readers of a file must have the same
    /// `batch_rows`. Returns `None` if the file is not valid.
    pub(super) fn new(
        cache: &ColumnCache,
        (file, builder): (&FileVersion, ParquetRecordBatchReaderBuilder<DerivedReader>),
        row_groups: Vec<usize>,
        paths: &[&[String]],
        batch_rows: usize,
    ) -> Option<Self> {
        let columns = paths.iter().map(|path| {
            let (file, row_groups) = (file.clone(), row_groups.clone());
            let key = ColumnKey { file, row_groups, path: path.to_vec() };
            let state =
                cache.get(&key).map_or(ColumnState::Collected(Vec::new()), ColumnState::Cached);
            (key, state)
        });
        let columns: Vec<_> = columns.collect();
        let missing = columns.iter().filter(|it| !matches!(it.1, ColumnState::Cached(_)));
        let is_missing = |leaf: &[String]| missing.clone().any(|it| leaf.starts_with(&it.0.path));
        let leaves = builder.parquet_schema().columns().iter().enumerate();
        let leaves: Vec<usize> =
            leaves.filter(|(_, leaf)| is_missing(leaf.path().parts())).map(|it| it.0).collect();
        let rows = row_groups.iter().map(|it| builder.metadata().row_group(*it).num_rows());
        let rows = usize::try_from(rows.sum::<i64>()).ok()?;
        let decoder = if leaves.is_empty() {
            None
        } else {
            let mask = ProjectionMask::leaves(builder.parquet_schema(), leaves);
            let builder = builder.with_projection(mask).with_row_groups(row_groups);
            Some(builder.with_batch_size(batch_rows).build().ok()?)
        };
        Some(Self { cache: cache.clone(), columns, decoder, position: 0, rows, batch_rows })
    }

    /// Returns the number of rows in the next batch and its columns, or `None` at the end.
    pub(super) fn next(&mut self) -> Result<Option<(usize, Vec<ArrayRef>)>, ArrowError> {
        let (batch, count) =
            (self.position / self.batch_rows, self.batch_rows.min(self.rows - self.position));
        if count == 0 {
            return Ok(None);
        }
        self.position += count;
        let decoded = self.decoder.as_mut().and_then(Iterator::next).transpose()?;
        let bytes_max = self.cache.bytes_max.min(DECODED_COLUMN_BYTES_MAX);
        let arrays = self.columns.iter_mut().map(|(key, state)| {
            if let ColumnState::Cached(batches) = state {
                return Ok(Arc::clone(&batches[batch]));
            }
            let array = decoded.as_ref().and_then(|it| column(it, &key.path));
            let array = array.filter(|it| it.len() == count).ok_or_else(|| {
                ArrowError::ParquetError(format!("the column {} lacks rows", key.path.join(".")))
            })?;
            if let ColumnState::Collected(batches) = state {
                batches.push(Arc::clone(array));
                if bytes_max == 0 || size_of_column(batches) > bytes_max {
                    *state = ColumnState::Uncached;
                } else if self.position == self.rows {
                    self.cache.insert(key.clone(), std::mem::take(batches).into());
                }
            }
            Ok(Arc::clone(array))
        });
        Ok(Some((count, arrays.collect::<Result<_, ArrowError>>()?)))
    }
}

/// Returns the top-level or nested column at `path`.
fn column<'a>(rows: &'a RecordBatch, path: &[String]) -> Option<&'a ArrayRef> {
    let (first, inner) = path.split_first()?;
    let top = rows.column_by_name(first)?;
    inner.iter().try_fold(top, |parent, name| parent.as_struct_opt()?.column_by_name(name))
}

/// Returns the memory of a column. Its batches of strings share the buffers of their dictionary, which count once.
fn size_of_column(batches: &[ArrayRef]) -> usize {
    let columns = batches.iter().map(|it| RecordBatch::try_from_iter([("", Arc::clone(it))]));
    let mut counter = RecordBatchMemoryCounter::new();
    columns.flatten().map(|it| counter.count_batch(&it)).sum()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use datafusion::arrow::array::{Int64Array, StringViewArray};
    use datafusion::functions::string::{lower, upper};

    use super::*;

    fn key(number: usize) -> ColumnKey {
        let file = (number.to_string().into(), 0, SystemTime::UNIX_EPOCH);
        ColumnKey { file, row_groups: vec![0], path: Vec::new() }
    }

    #[test]
    fn a_conversion_is_kept_as_long_as_its_batch_and_for_no_other() {
        let (cache, runs) = (ColumnCache::new(100_000), Cell::new(0));
        let texts: ArrayRef = Arc::new(StringViewArray::from(vec!["a"; 100]));
        let is_computed = |batch: &ArrayRef, function: Arc<ScalarUDF>| {
            let convert = || {
                runs.set(1);
                Ok(Arc::new(Int64Array::from(vec![0; batch.len()])) as _)
            };
            cache.converted(batch, &((*function).clone(), Vec::new()), convert).unwrap();
            runs.take() == 1
        };
        assert!(is_computed(&texts, lower()) && is_computed(&texts, lower()));
        cache.insert(key(0), [Arc::clone(&texts)].into());
        assert!(is_computed(&texts, lower()) && !is_computed(&texts.slice(0, 100), lower()));
        assert!(is_computed(&texts.slice(0, 99), lower()) && is_computed(&texts, upper()));
        cache.insert(key(1), [Arc::new(Int64Array::from(vec![0; 12_400])) as _].into());
        assert!(is_computed(&texts, lower()));
        assert_eq!(cache.content.read(|it| (it.texts.len(), it.bytes)), (0, 12_400 * 8));
    }

    #[test]
    fn a_cache_stays_within_its_size_and_serves_part_of_a_larger_scan() {
        let cache = ColumnCache::new(100 * 8000);
        let scan = || {
            let is_cached = |number: &usize| {
                let found = cache.get(&key(*number)).is_some();
                cache.insert(key(*number), [Arc::new(Int64Array::from(vec![0; 1000])) as _].into());
                found
            };
            (0..120).filter(is_cached).count()
        };
        assert_eq!(scan(), 0);
        assert!((50..=100).contains(&scan()));
        assert_eq!(cache.content.read(|it| (it.columns.len(), it.bytes)), (100, 100 * 8000));
    }
}
