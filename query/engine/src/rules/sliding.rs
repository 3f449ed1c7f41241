//! Replaces the aggregate functions that `DataFusion` computes wrongly over a window frame.
//!
//! It subtracts the floats that leave a sliding frame, so one NaN, infinity or large value spoils all later results. To save a sort,
//! it also reads a frame backwards, which reverses the result of `array_agg`, and takes a running `max` for sorted despite its nulls.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use datafusion::arrow::array::ArrayRef;
use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Expr, ExprSchemable as _, LogicalPlan,
    ReversedUDAF, SetMonotonicity, Signature, WindowFunctionDefinition,
};
use datafusion::physical_expr::aggregate::{AggregateExprBuilder, AggregateFunctionExpr};

use super::rewrite_expressions;
use crate::bridge::check_time_limit;
use crate::computed::is_variable;
use crate::operators::windows::counted_accumulator;

/// The functions that are replaced if they have `DISTINCT`, or if their result is a double or a boolean. Their states have a fixed size.
const FUNCTIONS: [&str; 19] = [
    "sum",
    "avg",
    "var",
    "var_pop",
    "stddev",
    "stddev_pop",
    "covar_samp",
    "covar_pop",
    "corr",
    "regr_avgx",
    "regr_avgy",
    "regr_intercept",
    "regr_r2",
    "regr_slope",
    "regr_sxx",
    "regr_sxy",
    "regr_syy",
    "bool_and",
    "bool_or",
];

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let LogicalPlan::Window(window) = &node else { return Ok(node) };
    let schema = Arc::clone(window.input.schema());
    rewrite_expressions(node, |mut expr| {
        let result = expr.get_type(&schema).unwrap_or(DataType::Null);
        let needs_own_frame = matches!(result, DataType::Float64 | DataType::Boolean)
            || matches!(&expr, Expr::WindowFunction(it) if it.params.distinct);
        if let Expr::WindowFunction(call) = &mut expr
            && let WindowFunctionDefinition::AggregateUDF(function) = &mut call.fun
            // `bit_xor` would be zero after the last value has left the frame, and its relatives cannot remove one.
            && (needs_own_frame && FUNCTIONS.contains(&function.name())
                || function.name().starts_with("bit_"))
            && !function.inner().is::<Sliding>()
            && !call.params.window_frame.is_ever_expanding()
        {
            *function = Arc::new(Sliding(Arc::clone(function)).into());
        }
        if let Expr::WindowFunction(call) = &mut expr
            && let WindowFunctionDefinition::AggregateUDF(function) = &mut call.fun
            && (matches!(function.reverse_udf(), ReversedUDAF::Reversed(_))
                || is_variable(&result) && !function.inner().is::<Plain>()
                || function.inner().set_monotonicity(&result) != SetMonotonicity::NotMonotonic)
        {
            *function = plain(function);
        }
        Ok(expr)
    })
}

/// Returns a function that is not known to be monotonic, is never replaced by another, and has a separate accumulator for each group.
/// In a window, it counts its results.
pub(super) fn plain(function: &Arc<AggregateUDF>) -> Arc<AggregateUDF> {
    Arc::new(Plain(Arc::clone(function)).into())
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Plain(Arc<AggregateUDF>);

impl AggregateUDFImpl for Plain {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.0.return_type(arguments)
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        self.0.coerce_types(arguments)
    }

    fn return_field(&self, arguments: &[FieldRef]) -> Result<FieldRef> {
        self.0.return_field(arguments)
    }

    fn is_nullable(&self) -> bool {
        self.0.is_nullable()
    }

    fn default_value(&self, result: &DataType) -> Result<ScalarValue> {
        self.0.default_value(result)
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        match self.0.reverse_udf() {
            ReversedUDAF::Identical => ReversedUDAF::Identical,
            _ => ReversedUDAF::NotSupported,
        }
    }

    fn accumulator(&self, call: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        Ok(counted_accumulator(self.0.accumulator(call.clone())?, &call.return_field))
    }

    fn state_fields(&self, call: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        self.0.state_fields(call)
    }

    fn create_sliding_accumulator(
        &self,
        call: AccumulatorArgs<'_>,
    ) -> Result<Box<dyn Accumulator>> {
        Ok(counted_accumulator(
            self.0.create_sliding_accumulator(call.clone())?,
            &call.return_field,
        ))
    }
}

/// An aggregate function whose accumulator is a [`Frame`] or a [`DistinctFrame`].
#[derive(Debug, PartialEq, Eq, Hash)]
struct Sliding(Arc<AggregateUDF>);

impl AggregateUDFImpl for Sliding {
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
        let function = AggregateExprBuilder::new(Arc::clone(&self.0), call.exprs.to_vec())
            .schema(Arc::new(call.schema.clone()))
            .alias(call.name)
            .build()?;
        if call.is_distinct {
            return Ok(Box::new(DistinctFrame { function, counts: HashMap::default() }));
        }
        let newer = function.create_accumulator()?;
        Ok(Box::new(Frame { function, older: Vec::new(), newer, newer_rows: Vec::new() }))
    }
}

/// The rows of a frame, as a queue of two stacks. Each row is aggregated at most twice.
#[derive(Debug)]
struct Frame {
    function: AggregateFunctionExpr,
    /// For each older row, the state of that row and the older rows that follow it. The oldest row is last.
    older: Vec<Vec<ScalarValue>>,
    newer: Box<dyn Accumulator>,
    /// The arguments of the newer rows, in batches.
    newer_rows: Vec<Vec<ArrayRef>>,
}

impl Frame {
    /// Makes all newer rows older ones.
    fn turn(&mut self) -> Result<()> {
        let mut suffix = self.function.create_accumulator()?;
        for batch in self.newer_rows.drain(..).rev() {
            for row in (0..batch[0].len()).rev() {
                suffix
                    .update_batch(&batch.iter().map(|it| it.slice(row, 1)).collect::<Vec<_>>())?;
                self.older.push(suffix.state()?);
            }
        }
        self.newer = self.function.create_accumulator()?;
        Ok(())
    }
}

impl Accumulator for Frame {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.newer_rows.push(values.to_vec());
        self.newer.update_batch(values)
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for _ in 0..values[0].len() {
            if self.older.is_empty() {
                self.turn()?;
            }
            self.older.pop();
        }
        Ok(())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let mut all = self.function.create_accumulator()?;
        for state in self.older.last().into_iter().chain([&self.newer.state()?]) {
            all.merge_batch(&state.iter().map(ScalarValue::to_array).collect::<Result<Vec<_>>>()?)?;
        }
        all.evaluate()
    }

    fn size(&self) -> usize {
        self.older.len() * self.older.first().map_or(0, ScalarValue::size_of_vec)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("a window has no partial state")
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        internal_err!("a window has no partial state")
    }
}

/// The values of a frame, each with the number of its rows. They are aggregated again for each result.
#[derive(Debug)]
struct DistinctFrame {
    function: AggregateFunctionExpr,
    counts: HashMap<ScalarValue, usize, BuildHasherDefault<DefaultHasher>>,
}

impl Accumulator for DistinctFrame {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for row in 0..values[0].len() {
            *self.counts.entry(ScalarValue::try_from_array(&values[0], row)?).or_default() += 1;
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for row in 0..values[0].len() {
            let value = ScalarValue::try_from_array(&values[0], row)?;
            if let Entry::Occupied(mut count) = self.counts.entry(value) {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
        Ok(())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        check_time_limit()?;
        let mut all = self.function.create_accumulator()?;
        if !self.counts.is_empty() {
            all.update_batch(&[ScalarValue::iter_to_array(self.counts.keys().cloned())?])?;
        }
        all.evaluate()
    }

    fn size(&self) -> usize {
        self.counts.capacity() * size_of::<(ScalarValue, usize)>()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("a window has no partial state")
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        internal_err!("a window has no partial state")
    }
}
