//! Counts each result of a window function as it is computed, because one call can repeat a large value for many rows.
//!
//! A window function receives no context. It finds the memory of its operator in a thread-local variable, which is set only while
//! the function runs.

use datafusion::arrow::datatypes::DataType;
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::{AggregateUDF, AggregateUDFImpl, Signature};
use std::any::Any;
use std::cell::RefCell;
use std::mem;
use std::ops::Range;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, RecordBatch};
use datafusion::arrow::datatypes::FieldRef;
use datafusion::common::{Result, ScalarValue};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::window_state::WindowAggState;
use datafusion::logical_expr::{Accumulator, LimitEffect, PartitionEvaluator};
use datafusion::physical_expr::window::{StandardWindowExpr, StandardWindowFunctionExpr};
use datafusion::physical_plan::{PhysicalExpr, WindowExpr};

use crate::computed::{Reservation, is_variable, size};
use crate::limits::COUNTED_BYTES_MIN;

thread_local! {
    static CURRENT: RefCell<WindowMemory> = RefCell::default();
}

/// The memory of one stream of a window. The default one counts nothing.
#[derive(Default)]
pub(super) struct WindowMemory {
    reservation: Option<Reservation>,
    bytes: usize,
    /// The number of further rows that will get a copy of each aggregate.
    copies: usize,
}

impl WindowMemory {
    pub(super) fn new(context: &TaskContext) -> Self {
        let reservation = Reservation::new("a window", context.session_config().options());
        Self { reservation: Some(reservation), ..Self::default() }
    }

    pub(super) fn grow(&mut self, bytes: usize) -> Result<()> {
        self.resize(self.bytes.saturating_add(bytes))
    }

    pub(super) fn release(&mut self) -> Result<()> {
        self.resize(0)
    }

    /// Counts the results of a call while `evaluate` computes them for the rows of a partition.
    pub(super) fn count(
        &mut self,
        call: &dyn WindowExpr,
        rows: &RecordBatch,
        evaluate: impl FnOnce() -> Result<ArrayRef>,
    ) -> Result<ArrayRef> {
        struct Restore<'a>(&'a mut WindowMemory);
        impl Drop for Restore<'_> {
            fn drop(&mut self) {
                *self.0 = CURRENT.take();
            }
        }
        let frame = call.get_window_frame();
        let is_constant = frame.start_bound.is_unbounded() && frame.end_bound.is_unbounded();
        self.copies = if is_constant { rows.num_rows() - 1 } else { 0 };
        CURRENT.set(mem::take(self));
        let restore = Restore(self);
        let results = evaluate()?;
        drop(restore);
        self.grow(results.len() * results.data_type().primitive_width().unwrap_or(0))?;
        Ok(results)
    }

    fn resize(&mut self, bytes: usize) -> Result<()> {
        let before = mem::replace(&mut self.bytes, bytes);
        match &self.reservation {
            Some(it) if before / COUNTED_BYTES_MIN != bytes / COUNTED_BYTES_MIN => it.resize(bytes),
            _ => Ok(()),
        }
    }
}

/// Returns a call that counts its results, if they can have any size. An aggregate has a [`counted_accumulator`] instead.
pub(super) fn counted_call(call: &Arc<dyn WindowExpr>) -> Arc<dyn WindowExpr> {
    let has_any_size = call.field().is_ok_and(|it| is_variable(it.data_type()));
    let Some(standard) =
        call.as_any().downcast_ref::<StandardWindowExpr>().filter(|_| has_any_size)
    else {
        return Arc::clone(call);
    };
    let function = Arc::new(CountedFunction(Arc::clone(standard.get_standard_func_expr())));
    let frame = Arc::clone(call.get_window_frame());
    Arc::new(StandardWindowExpr::new(function, call.partition_by(), call.order_by(), frame))
}

/// An aggregate function that counts its results in a window.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct CountedAggregate(pub(crate) Arc<AggregateUDF>);

impl AggregateUDFImpl for CountedAggregate {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.0.return_type(arguments)
    }

    fn accumulator(&self, call: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(CountedAccumulator(self.0.accumulator(call)?)))
    }

    fn create_sliding_accumulator(
        &self,
        call: AccumulatorArgs<'_>,
    ) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(CountedAccumulator(self.0.create_sliding_accumulator(call)?)))
    }
}

#[derive(Debug)]
struct CountedFunction(Arc<dyn StandardWindowFunctionExpr>);

impl StandardWindowFunctionExpr for CountedFunction {
    fn as_any(&self) -> &dyn Any {
        self
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn field(&self) -> Result<FieldRef> {
        self.0.field()
    }

    fn expressions(&self) -> Vec<Arc<dyn PhysicalExpr>> {
        self.0.expressions()
    }

    fn limit_effect(&self) -> LimitEffect {
        self.0.limit_effect()
    }

    fn create_evaluator(&self) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(CountedEvaluator(self.0.create_evaluator()?)))
    }
}

#[derive(Debug)]
struct CountedEvaluator(Box<dyn PartitionEvaluator>);

impl PartitionEvaluator for CountedEvaluator {
    fn evaluate(&mut self, values: &[ArrayRef], range: &Range<usize>) -> Result<ScalarValue> {
        let result = self.0.evaluate(values, range)?;
        CURRENT.with_borrow_mut(|it| it.grow(size::of_scalar(&result))).map(|()| result)
    }

    fn get_range(&self, row: usize, rows: usize) -> Result<Range<usize>> {
        self.0.get_range(row, rows)
    }

    fn evaluate_all(&mut self, values: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
        let copied = values.iter().filter(|it| is_variable(it.data_type()));
        CURRENT.with_borrow_mut(|it| it.grow(copied.map(|it| size::of_array(it)).sum()))?;
        self.0.evaluate_all(values, rows)
    }

    fn evaluate_all_with_rank(&self, rows: usize, ranks: &[Range<usize>]) -> Result<ArrayRef> {
        self.0.evaluate_all_with_rank(rows, ranks)
    }

    fn memoize(&mut self, state: &mut WindowAggState) -> Result<()> {
        self.0.memoize(state)
    }

    fn is_causal(&self) -> bool {
        self.0.is_causal()
    }

    fn supports_bounded_execution(&self) -> bool {
        self.0.supports_bounded_execution()
    }

    fn uses_window_frame(&self) -> bool {
        self.0.uses_window_frame()
    }

    fn include_rank(&self) -> bool {
        self.0.include_rank()
    }
}

#[derive(Debug)]
struct CountedAccumulator(Box<dyn Accumulator>);

impl Accumulator for CountedAccumulator {
    fn evaluate(&mut self) -> Result<ScalarValue> {
        let result = self.0.evaluate()?;
        let bytes = size::of_scalar(&result);
        CURRENT.with_borrow_mut(|it| it.grow(bytes.saturating_mul(1 + it.copies)))?;
        Ok(result)
    }

    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.0.update_batch(values)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.0.retract_batch(values)
    }

    fn supports_retract_batch(&self) -> bool {
        self.0.supports_retract_batch()
    }

    fn size(&self) -> usize {
        self.0.size()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.0.state()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.0.merge_batch(states)
    }
}
