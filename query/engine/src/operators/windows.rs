//! Feeds sorted rows to `DataFusion`'s window functions, within the allowance for computed values.
//!
//! Its own operators reserve no memory. One of them keeps all partitions, and the other keeps the strings of all rows that have left
//! the frame. This one keeps a partition if a function needs all its rows, and otherwise about a frame.

mod counted;

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, RecordBatch};
use datafusion::arrow::compute::{cast, concat, concat_batches, partition};
use datafusion::arrow::datatypes::{DataType, Float64Type, SchemaRef};
use datafusion::common::Result;
use datafusion::logical_expr::window_state::PartitionBatchState;
use datafusion::logical_expr::{WindowFrameBound, WindowFrameUnits};
use datafusion::physical_expr::window::{PartitionWindowAggStates, WindowEvalContext};
use datafusion::physical_plan::metrics::{BaselineMetrics, RecordOutput as _};
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::physical_plan::{InputOrderMode, WindowExpr};

use super::Plan;
use super::batches::{compact, compact_array, slices, transform};
use super::driver::Driver;
use crate::computed::{is_variable, size};
pub(crate) use counted::CountedAggregate;
use counted::{WindowMemory, counted_call};

#[expect(clippy::unnecessary_wraps, reason = "all constructors have this signature")]
pub(super) fn driver(node: &Plan) -> Result<Option<Driver>> {
    // Only an endless input has another mode.
    let (calls, is_streaming) =
        match (node.downcast_ref::<WindowAggExec>(), node.downcast_ref::<BoundedWindowAggExec>()) {
            (Some(it), _) => (it.window_expr(), false),
            (_, Some(it)) if it.input_order_mode == InputOrderMode::Sorted => {
                (it.window_expr(), true)
            }
            _ => return Ok(None),
        };
    let (calls, schema) = (calls.iter().map(counted_call).collect::<Vec<_>>(), node.schema());
    let repeats_values =
        schema.fields().iter().rev().take(calls.len()).any(|it| is_variable(it.data_type()));
    Ok(Some(Driver::new([], move |[], execution| {
        let (mut input, size) = (execution.input(0, execution.partition)?, execution.size);
        if repeats_values {
            let mut widest = 0;
            input = transform(input, move |batch| {
                let Some(batch) = batch else { return Ok(Vec::new()) };
                widest = size::widest_row(&batch).max(widest);
                Ok(slices(&batch, size.rows_of(widest)))
            });
        }
        let mut window = Window {
            calls: calls
                .iter()
                .cloned()
                .map(|function| Call { function, states: PartitionWindowAggStates::default() })
                .collect(),
            is_streaming,
            schema: Arc::clone(&schema),
            buffered: Vec::new(),
            returned_rows: 0,
            awaited_rows: 0,
            last_row: None,
            memory: WindowMemory::new(&execution.context),
            metrics: BaselineMetrics::new(&execution.metrics, execution.partition),
        };
        Ok(transform(input, move |batch| match batch {
            Some(batch) => window.push(&batch),
            None => window.finish_partitions().map(Vec::from_iter),
        }))
    })))
}

struct Window {
    calls: Vec<Call>,
    /// Whether the calls can return results before their partition has ended.
    is_streaming: bool,
    schema: SchemaRef,
    /// The rows of the open partition that the calls still need.
    buffered: Vec<RecordBatch>,
    /// The number of buffered rows that have been returned with their results.
    returned_rows: usize,
    /// The number of further rows that justifies the next copy of the buffered ones.
    awaited_rows: usize,
    last_row: Option<RecordBatch>,
    memory: WindowMemory,
    metrics: BaselineMetrics,
}

struct Call {
    function: Arc<dyn WindowExpr>,
    /// The progress in the open partition, which is the only entry.
    states: PartitionWindowAggStates,
}

impl Window {
    /// Adds rows, and returns those whose results are known.
    fn push(&mut self, batch: &RecordBatch) -> Result<Vec<RecordBatch>> {
        let mut results = Vec::new();
        let Some(open) = self.partitions(batch)?.next_back() else { return Ok(results) };
        let last_row = batch.slice(batch.num_rows() - 1, 1);
        if let Some(previous) = self.last_row.replace(last_row.clone())
            && self
                .partitions(&concat_batches(batch.schema_ref(), [&previous, &batch.slice(0, 1)])?)?
                .count()
                > 1
        {
            results.extend(self.finish_partitions()?);
        }
        let closed_rows = batch.num_rows() - open.num_rows();
        if closed_rows > 0 {
            self.buffer(batch.slice(0, closed_rows))?;
            results.extend(self.finish_partitions()?);
        }
        self.buffer(open)?;
        if self.is_streaming
            && closed_rows == 0
            && self.awaited_rows == 0
            && !self.awaits_peers(&last_row)?
        {
            results.extend(self.advance()?);
        }
        Ok(results)
    }

    fn buffer(&mut self, rows: RecordBatch) -> Result<()> {
        self.awaited_rows = self.awaited_rows.saturating_sub(rows.num_rows());
        self.memory.grow(size::of_batch(&rows)).map(|()| self.buffered.push(rows))
    }

    fn take_buffered(&mut self) -> Result<Option<RecordBatch>> {
        let buffered = std::mem::take(&mut self.buffered);
        Ok(buffered.first().map(|it| concat_batches(it.schema_ref(), &buffered)).transpose()?)
    }

    fn partitions<'a>(
        &self,
        rows: &'a RecordBatch,
    ) -> Result<impl DoubleEndedIterator<Item = RecordBatch> + use<'a>> {
        let keys = self.calls[0].function.partition_by().iter();
        let keys = keys.map(|it| it.evaluate(rows)?.into_array(rows.num_rows()));
        let ranges = match &keys.collect::<Result<Vec<_>>>()?[..] {
            [] => std::iter::once(0..rows.num_rows()).filter(|it| !it.is_empty()).collect(),
            keys => partition(keys)?.ranges(),
        };
        Ok(ranges.into_iter().map(|it| rows.slice(it.start, it.len())))
    }

    /// Returns whether a `RANGE` frame that ends at `n PRECEDING` can include later rows, for which its function would not wait.
    /// That is the case if the key is null, NaN or infinite.
    fn awaits_peers(&self, row: &RecordBatch) -> Result<bool> {
        let call = self.calls.iter().find(|call| {
            let frame = call.function.get_window_frame();
            frame.units == WindowFrameUnits::Range
                && matches!(frame.end_bound, WindowFrameBound::Preceding(_))
        });
        let Some(key) = call.and_then(|it| it.function.order_by().first()) else {
            return Ok(false);
        };
        let key = key.expr.evaluate(row)?.into_array(1)?;
        Ok(key.logical_null_count() > 0
            || key.data_type().is_floating()
                && !cast(&key, &DataType::Float64)?
                    .as_primitive::<Float64Type>()
                    .value(0)
                    .is_finite())
    }

    /// Returns the rest of the buffered rows, whose partitions have all ended.
    fn finish_partitions(&mut self) -> Result<Option<RecordBatch>> {
        let time = self.metrics.elapsed_compute().clone();
        let _timer = time.timer();
        let Some(rows) = self.take_buffered()? else { return Ok(None) };
        let mut parts = vec![Vec::new(); self.calls.len()];
        for partition in self.partitions(&rows)? {
            let partition =
                PartitionBatchState { record_batch: partition, is_end: true, n_out_row: 0 };
            for (call, parts) in self.calls.iter_mut().zip(&mut parts) {
                // Only the first partition can have begun to stream. The others are faster in one piece.
                parts.push(if call.states.is_empty() {
                    let (function, rows) = (&*call.function, &partition.record_batch);
                    self.memory.count(function, rows, || function.evaluate(rows))?
                } else {
                    call.resume(&partition, &mut self.memory)?
                });
                call.states.clear();
            }
        }
        let columns = parts.iter().filter(|it| !it.is_empty());
        let columns = columns.map(|it| concat(&it.iter().map(AsRef::as_ref).collect::<Vec<_>>()));
        let results = self.output(&rows, &columns.collect::<Result<Vec<_>, _>>()?)?;
        // A partition also has a state if all its rows have been dropped.
        self.calls.iter_mut().for_each(|it| it.states.clear());
        (self.returned_rows, self.awaited_rows) = (0, 0);
        self.memory.release().map(|()| results)
    }

    /// Returns the rows of the open partition for which all calls have a result, and drops the rows before all frames.
    fn advance(&mut self) -> Result<Option<RecordBatch>> {
        let time = self.metrics.elapsed_compute().clone();
        let _timer = time.timer();
        let Some(rows) = self.take_buffered()? else { return Ok(None) };
        let partition = PartitionBatchState::new_with_batch(rows.clone());
        let columns = self.calls.iter_mut().map(|it| it.resume(&partition, &mut self.memory));
        let columns = columns.collect::<Result<Vec<_>>>()?;
        let results = self.output(&rows, &columns)?;
        let count = results.as_ref().map_or(0, RecordBatch::num_rows);
        let starts = self.calls.iter().map(|it| it.states[0].state.window_frame_range.start);
        let dropped = starts.fold(self.returned_rows + count, usize::min);
        self.returned_rows = self.returned_rows + count - dropped;
        self.memory.release()?;
        for state in self.calls.iter_mut().map(|it| &mut it.states[0].state) {
            state.prune_state(dropped);
            state.out_col =
                compact_array(&state.out_col.slice(count, state.out_col.len() - count))?;
            self.memory.grow(size::of_array(&state.out_col))?;
        }
        let kept = rows.num_rows() - dropped;
        self.buffer(compact(&rows.slice(dropped, kept))?)?;
        self.awaited_rows = kept / 4;
        Ok(results)
    }

    /// Returns the next rows that have a value in each of these columns, if there are any.
    fn output(&self, rows: &RecordBatch, results: &[ArrayRef]) -> Result<Option<RecordBatch>> {
        let Some(count @ 1..) = results.iter().map(|it| it.len()).min() else { return Ok(None) };
        let inputs = rows.columns().iter().map(|it| it.slice(self.returned_rows, count));
        let columns = inputs.chain(results.iter().map(|it| it.slice(0, count))).collect();
        Ok(Some(
            RecordBatch::try_new(Arc::clone(&self.schema), columns)?.record_output(&self.metrics),
        ))
    }
}

impl Call {
    /// Computes as many further results as possible, and returns all that the window has not returned yet.
    fn resume(
        &mut self,
        partition: &PartitionBatchState,
        memory: &mut WindowMemory,
    ) -> Result<ArrayRef> {
        let (Self { function, states }, context) = (self, WindowEvalContext::default());
        let partitions = [(Vec::new(), partition.clone())].into_iter().collect();
        memory.count(&**function, &partition.record_batch, || {
            function.evaluate_stateful(&partitions, states, &context)?;
            Ok(Arc::clone(&states[0].state.out_col))
        })
    }
}
