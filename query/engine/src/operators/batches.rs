//! Combines and divides streams of batches by their size.

use std::sync::Arc;

use datafusion::arrow::array::{
    Array as _, ArrayRef, AsArray as _, RecordBatch, RecordBatchOptions, UInt64Array, make_array,
};
use datafusion::arrow::compute::{BatchCoalescer, take, take_record_batch};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::MemoryLimit;
use futures_util::future::ready;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};

use super::driver::Batches;
use crate::bridge::channels::oneshot;
use crate::computed::size;
use crate::limits::{BATCH_BYTES_MAX, BATCH_BYTES_MIN, COUNTED_BYTES_MIN, POOL_BATCHES};

/// The size at which a batch of a statement is full.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchSize {
    pub(crate) rows: usize,
    pub(crate) bytes: usize,
}

impl BatchSize {
    pub(crate) fn of(context: &TaskContext) -> Self {
        let bytes = match context.memory_pool().memory_limit() {
            MemoryLimit::Finite(it) => (it / POOL_BATCHES).clamp(BATCH_BYTES_MIN, BATCH_BYTES_MAX),
            MemoryLimit::Infinite | MemoryLimit::Unknown => BATCH_BYTES_MAX,
        };
        Self { rows: context.session_config().batch_size(), bytes }
    }

    /// Returns the number of rows of this size in a full batch, which is at least one.
    pub(crate) fn rows_of(self, row_bytes: usize) -> usize {
        (self.bytes / row_bytes.max(1)).clamp(1, self.rows)
    }

    /// Reads half a batch of a stream.
    pub(super) async fn sample(self, batches: Batches) -> Result<Sample> {
        let (mut batches, mut first, mut rows, mut bytes) = (batches.fuse(), Vec::new(), 0, 0);
        while rows <= self.rows / 2
            && bytes <= self.bytes / 2
            && let Some(batch) = batches.try_next().await?
        {
            rows += batch.num_rows();
            bytes += size::of_batch(&batch);
            first.push(batch);
        }
        let longest = first.iter().map(RecordBatch::num_rows).max().filter(|_| !batches.is_done());
        Ok(Sample {
            fitting_rows: self.rows_of(bytes / rows.max(1)),
            batch_rows: longest.unwrap_or(self.rows).max(1),
            batches: stream::iter(first).map(Ok).chain(batches).boxed(),
        })
    }

    /// Divides the batches that have too many bytes. The parts are copies, because an operator counts the whole buffer of a slice.
    pub(super) fn split(self, batches: Batches) -> Batches {
        transform(batches, move |batch| {
            let Some(batch) = batch else { return Ok(Vec::new()) };
            if size::of_batch(&batch) <= self.bytes {
                return Ok(vec![batch]);
            }
            let widths = size::of_rows(batch.columns().iter(), batch.num_rows());
            let (mut parts, mut start) = (Vec::new(), 0);
            while start < widths.len() {
                let end = start + self.fitting(widths[start..].iter().copied());
                let rows = UInt64Array::from_iter_values(start as u64..end as u64);
                parts.push(take_record_batch(&batch, &rows)?);
                start = end;
            }
            Ok(parts)
        })
    }

    /// Returns how many of the first rows with these sizes fill a batch, which is at least one.
    pub(super) fn fitting(self, row_bytes: impl Iterator<Item = usize>) -> usize {
        let fitting =
            row_bytes.scan(self.bytes, |room, bytes| room.checked_sub(bytes).map(|it| *room = it));
        fitting.count().max(1)
    }

    /// Combines consecutive batches that are at most half full.
    pub(super) fn coalesce(self, batches: Batches) -> Batches {
        let mut coalescer = Coalescer { size: self, buffer: None, bytes: 0 };
        transform(batches, move |batch| match batch {
            Some(batch) => coalescer.push(batch),
            None => coalescer.flush(),
        })
    }
}

/// A whole stream, with the measurements of its first batches.
pub(super) struct Sample {
    /// The number of such rows in a full batch.
    pub(super) fitting_rows: usize,
    /// The batch size of the stream itself.
    pub(super) batch_rows: usize,
    pub(super) batches: Batches,
}

/// Passes each batch to a function, and then `None`. Returns the batches of all calls.
pub(super) fn transform(
    batches: Batches,
    mut step: impl FnMut(Option<RecordBatch>) -> Result<Vec<RecordBatch>> + Send + 'static,
) -> Batches {
    let inputs = batches.map_ok(Some).chain(stream::iter([Ok(None)]));
    inputs.map(move |it| step(it?).map(|it| stream::iter(it).map(Ok))).try_flatten().boxed()
}

/// Divides a batch into slices of at most `rows` rows.
pub(super) fn slices(batch: &RecordBatch, rows: usize) -> Vec<RecordBatch> {
    let starts = (0..batch.num_rows()).step_by(rows);
    starts.map(|start| batch.slice(start, rows.min(batch.num_rows() - start))).collect()
}

/// Copies the strings of a batch that use only a small part of their buffers, also those in lists and structs.
pub(super) fn compact(batch: &RecordBatch) -> Result<RecordBatch> {
    let columns = batch.columns().iter().map(compact_array).collect::<Result<_>>()?;
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    Ok(RecordBatch::try_new_with_options(batch.schema(), columns, &options)?)
}

pub(super) fn compact_array(array: &ArrayRef) -> Result<ArrayRef> {
    let is_sparse =
        || array.get_buffer_memory_size() > 2 * size::of_array(array) + COUNTED_BYTES_MIN;
    Ok(match array.data_type() {
        DataType::Utf8View if is_sparse() => Arc::new(array.as_string_view().gc()),
        DataType::BinaryView if is_sparse() => Arc::new(array.as_binary_view().gc()),
        nested if nested.is_nested() && is_sparse() => {
            // A slice of a list still has all elements.
            let rows = UInt64Array::from_iter_values(0..array.len() as u64);
            let mut taken = take(array, &rows, None)?;
            taken.shrink_to_fit();
            let data = taken.to_data();
            let children = data.child_data().iter().cloned().map(make_array);
            let children = children.map(|it| Ok(compact_array(&it)?.to_data()));
            let children = children.collect::<Result<_>>()?;
            make_array(data.into_builder().child_data(children).build()?)
        }
        _ => Arc::clone(array),
    })
}

/// The sending half of a stream's remainder.
pub(super) struct Diversion(oneshot::Sender<Batches>);

impl Diversion {
    /// Returns a diversion, and the stream that it will receive. That stream is empty if nothing is diverted.
    pub(super) fn new() -> (Self, Batches) {
        let (sender, receiver) = oneshot::channel::<Batches>();
        (Self(sender), receiver.map(stream::iter).flatten_stream().flatten().boxed())
    }

    /// Returns the leading batches that fit, and diverts the rest.
    pub(super) fn unless(
        self,
        batches: Batches,
        fits: impl Fn(&RecordBatch) -> bool + Send + 'static,
    ) -> Batches {
        let leading = stream::unfold((batches, self, fits), async |(mut batches, rest, fits)| {
            let next = batches.next().await?;
            if next.as_ref().map_or(true, &fits) {
                return Some((next, (batches, rest, fits)));
            }
            // Without a receiver, nobody reads further rows.
            rest.0.send(stream::once(ready(next)).chain(batches).boxed()).ok();
            None
        });
        leading.boxed()
    }
}

struct Coalescer {
    size: BatchSize,
    buffer: Option<BatchCoalescer>,
    /// The memory that the buffered rows keep in use.
    bytes: usize,
}

impl Coalescer {
    /// Adds a batch, and returns the completed ones.
    fn push(&mut self, batch: RecordBatch) -> Result<Vec<RecordBatch>> {
        // Arrow compacts the strings of a column, but not those in a list or a struct.
        let bytes = batch.columns().iter().map(|it| {
            let shared = if it.data_type().is_nested() { it.get_buffer_memory_size() } else { 0 };
            size::of_array(it).max(shared)
        });
        let (bytes, size) = (bytes.sum::<usize>(), self.size);
        if batch.num_rows() > size.rows / 2 || bytes > size.bytes / 2 {
            return Ok(self.flush()?.into_iter().chain([batch]).collect());
        }
        let new = || BatchCoalescer::new(batch.schema(), size.rows);
        let buffer = self.buffer.get_or_insert_with(new);
        buffer.push_batch(batch)?;
        if let Some(full) = buffer.next_completed_batch() {
            self.bytes = bytes;
            return Ok(vec![full]);
        }
        self.bytes += bytes;
        if self.bytes > size.bytes / 2 { self.flush() } else { Ok(Vec::new()) }
    }

    fn flush(&mut self) -> Result<Vec<RecordBatch>> {
        self.bytes = 0;
        let Some(mut buffer) = self.buffer.take() else { return Ok(Vec::new()) };
        buffer.finish_buffered_batch()?;
        Ok(std::iter::from_fn(|| buffer.next_completed_batch()).collect())
    }
}
