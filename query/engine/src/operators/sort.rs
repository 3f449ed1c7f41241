//! An external merge sort, in which `DataFusion` sorts and merges the runs.
//!
//! Its own external sort fills the pool before it spills, and then needs more memory to spill. It also counts a buffer of strings once
//! for each batch that refers to it. This sort never fails for lack of memory: with a full pool, it only writes shorter runs.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::common::Result;
use datafusion::execution::SpillFile;
use datafusion::execution::memory_pool::{
    MemoryConsumer, MemoryLimit, MemoryReservation, UnboundedMemoryPool,
};
use datafusion::physical_expr::LexOrdering;
use datafusion::physical_plan::SpillManager;
use datafusion::physical_plan::metrics::{BaselineMetrics, SpillMetrics};
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::streaming_merge::StreamingMergeBuilder;
use futures_util::{StreamExt as _, TryFutureExt as _, TryStreamExt as _, stream};

use super::batches::compact;
use super::driver::{Batches, Driver, Execution, Slot, detach};
use super::{BatchSize, Plan};
use crate::computed::size;
use crate::limits::{MERGED_RUNS_MAX, SKEWED_BATCHES_MAX};

pub(super) fn driver(node: &Plan) -> Result<Option<Driver>> {
    let sort = node.downcast_ref::<SortExec>().filter(|it| it.fetch().is_none());
    let Some(keys) = sort.map(|it| it.expr().clone()) else { return Ok(None) };
    Ok(Some(Driver::new([detach(node)?], move |[operator], mut execution| {
        let input = execution.input(0, execution.partition)?;
        Arc::make_mut(&mut execution.runtime).memory_pool =
            Arc::new(UnboundedMemoryPool::default());
        let metrics = SpillMetrics::new(&execution.metrics, execution.partition);
        let sort = ExternalSort {
            files: SpillManager::new(Arc::clone(&execution.runtime), metrics, operator.schema()),
            reservation: MemoryConsumer::new("a sort").register(execution.context.memory_pool()),
            keys: keys.clone(),
            operator,
            execution,
            widths: RowWidths::default(),
            buffered: Vec::new(),
            buffered_bytes: 0,
            runs: Vec::new(),
        };
        Ok(sort.run(input).try_flatten_stream().boxed())
    })))
}

struct ExternalSort {
    operator: Plan,
    keys: LexOrdering,
    execution: Execution,
    files: SpillManager,
    /// Twice the buffered bytes, because sorting copies the rows.
    reservation: MemoryReservation,
    widths: RowWidths,
    buffered: Vec<RecordBatch>,
    buffered_bytes: usize,
    /// The sorted files, from the oldest to the newest, each with the number of times that its rows were merged.
    runs: Vec<(u32, Arc<dyn SpillFile>)>,
}

impl ExternalSort {
    async fn run(mut self, mut input: Batches) -> Result<Batches> {
        while let Some(batch) = input.try_next().await? {
            self.buffered_bytes += self.widths.add(&batch);
            self.buffered.push(compact(&batch)?);
            if !self.try_reserve() && self.buffered_bytes >= self.execution.size.bytes {
                self.spill().await?;
            }
        }
        drop(input);
        let sorted = if self.runs.is_empty() {
            self.sort_buffered()?
        } else {
            self.spill().await?;
            while self.runs.len() > MERGED_RUNS_MAX {
                let merged = self.merge_newest()?;
                self.write_run(0, merged).await?;
            }
            self.merge_newest()?
        };
        let size = self.execution.size;
        Ok(size.split(sorted).map(|it| compact(&it?)).boxed())
    }

    /// Reserves the buffered rows, unless that would leave less than a quarter of the pool to the operators that cannot spill.
    fn try_reserve(&self) -> bool {
        let pool = self.execution.context.memory_pool();
        let more = 2 * self.buffered_bytes - self.reservation.size();
        let is_full = matches!(pool.memory_limit(), MemoryLimit::Finite(it) if pool.reserved() + more > it - it / 4);
        !is_full && self.reservation.try_grow(more).is_ok()
    }

    async fn spill(&mut self) -> Result<()> {
        let sorted = self.sort_buffered()?;
        self.write_run(0, sorted).await?;
        // Each run is an open file, so equally long runs are merged early.
        while let Some([(level, _), .., (last, _)]) = self.runs.last_chunk::<MERGED_RUNS_MAX>()
            && level == last
        {
            let (level, merged) = (level + 1, self.merge_newest()?);
            self.write_run(level, merged).await?;
        }
        Ok(())
    }

    /// Removes the buffered rows, and returns them in order. Their reservation shrinks as they are read.
    fn sort_buffered(&mut self) -> Result<Batches> {
        let input = Slot::new(stream::iter(std::mem::take(&mut self.buffered)).map(Ok).boxed());
        let (execution, reservation) = (&self.execution, self.reservation.take());
        self.buffered_bytes = 0;
        let rows = self.widths.batch_rows(execution.size);
        let sorted =
            execution.run(&self.operator, execution.partition, rows, move |_, _| input.take())?;
        let release =
            move |it: &_| reservation.shrink((2 * size::of_batch(it)).min(reservation.size()));
        Ok(sorted.inspect_ok(release).boxed())
    }

    /// Removes the newest runs, and returns their rows in order.
    fn merge_newest(&mut self) -> Result<Batches> {
        let runs = self.runs.split_off(self.runs.len().saturating_sub(MERGED_RUNS_MAX));
        let runs =
            runs.into_iter().map(|it| self.files.read_spill_as_stream_unbuffered(it.1, None));
        let Execution { metrics, partition, runtime, size, .. } = &self.execution;
        let merge = StreamingMergeBuilder::new()
            .with_streams(runs.collect::<Result<_>>()?)
            .with_schema(self.operator.schema())
            .with_expressions(&self.keys)
            .with_metrics(BaselineMetrics::new(metrics, *partition).intermediate())
            .with_batch_size(self.widths.batch_rows(*size))
            .with_reservation(MemoryConsumer::new("a merge").register(&runtime.memory_pool));
        Ok(merge.build()?.boxed())
    }

    async fn write_run(&mut self, level: u32, sorted: Batches) -> Result<()> {
        // A merge holds a batch of each run, and these together are two full batches.
        let size = self.execution.size;
        let mut sorted =
            BatchSize { bytes: 2 * size.bytes / MERGED_RUNS_MAX, ..size }.split(sorted);
        let mut file = self.files.create_in_progress_file("a sort")?;
        while let Some(batch) = sorted.try_next().await? {
            file.append_batch(&compact(&batch)?)?;
        }
        self.runs.extend(file.finish()?.map(|it| (level, it)));
        Ok(())
    }
}

/// A histogram of row sizes. Element `n` counts the rows of at least 2^n bytes, and fewer than twice as many.
#[derive(Default)]
struct RowWidths([usize; 32]);

impl RowWidths {
    /// Adds the rows of a batch, and returns their bytes.
    fn add(&mut self, batch: &RecordBatch) -> usize {
        let widths = size::of_rows(batch.columns().iter(), batch.num_rows());
        for width in &widths {
            self.0[(width | 1).ilog2().min(31) as usize] += 1;
        }
        widths.iter().sum()
    }

    /// Returns a batch size that is tolerable even if the widest rows become neighbors.
    fn batch_rows(&self, size: BatchSize) -> usize {
        let (mut rows, mut room) = (0, SKEWED_BATCHES_MAX * size.bytes);
        for (bits, &count) in self.0.iter().enumerate().rev() {
            if count > room >> bits {
                return (rows + (room >> bits)).clamp(1, size.rows);
            }
            rows += count;
            room -= count << bits;
        }
        size.rows
    }
}
