//! The first phase of a grouping that has few groups.
//!
//! `DataFusion` hashes and compares the keys of every row. This driver does so only for the [distinct keys](Dictionary) of each batch.
//! Once there are many groups, it emits them and leaves the remaining rows to `DataFusion`'s operator, which reserves its memory.

use datafusion::arrow::array::{AsArray, RecordBatch};
use datafusion::common::Result;
use datafusion::logical_expr::{EmitTo, GroupsAccumulator};
use datafusion::physical_plan::aggregates::group_values::{GroupValues, new_group_values};
use datafusion::physical_plan::aggregates::order::GroupOrdering;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::metrics::{BaselineMetrics, RecordOutput as _};
use datafusion::physical_plan::{ExecutionPlan as _, ExecutionPlanProperties as _};
use futures_util::{StreamExt as _, TryFutureExt as _, TryStreamExt as _, stream};

use super::dictionary::{Dictionary, intern};
use super::driver::{Driver, detach};
use super::{Plan, evaluate};
use crate::limits::{BATCH_BYTES_MIN, FEW_GROUPS_MAX};

/// The groups of one stream.
struct Groups {
    operator: AggregateExec,
    keys: Box<dyn GroupValues>,
    accumulators: Vec<Box<dyn GroupsAccumulator>>,
    /// The group of each row of the current batch.
    numbers: Vec<usize>,
}

pub(super) fn driver(node: &Plan) -> Result<Option<Driver>> {
    let suits = |it: &&AggregateExec| {
        let (keys, schema) = (it.group_expr(), node.schema());
        *it.mode() == AggregateMode::Partial
            && keys.is_single()
            && !keys.is_empty()
            && schema.fields()[..keys.expr().len()]
                .iter()
                .all(|it| Dictionary::accepts(it.data_type()))
            && it
                .aggr_expr()
                .iter()
                .all(|it| it.groups_accumulator_supported() && it.order_bys().is_empty())
            && it.limit_options().is_none()
            && node.output_ordering().is_none()
    };
    let Some(operator) = node.downcast_ref::<AggregateExec>().filter(suits).cloned() else {
        return Ok(None);
    };
    Ok(Some(Driver::new([detach(node)?], move |[general], execution| {
        let (mut groups, mut input) =
            (Groups::new(operator.clone())?, execution.input(0, execution.partition)?);
        let started = async move {
            let (metrics, mut is_done) =
                (BaselineMetrics::new(&execution.metrics, execution.partition), false);
            while !is_done && groups.are_few() {
                match input.try_next().await? {
                    Some(rows) => {
                        let _timer = metrics.elapsed_compute().timer();
                        groups.add(&rows)?;
                    }
                    None => is_done = true,
                }
            }
            let first = stream::iter(groups.finish()?.map(|it| Ok(it.record_output(&metrics))));
            Ok(if is_done {
                first.boxed()
            } else {
                first.chain(execution.run_on(&general, input)?).boxed()
            })
        };
        Ok(started.try_flatten_stream().boxed())
    })))
}

impl Groups {
    fn new(operator: AggregateExec) -> Result<Self> {
        let keys = new_group_values(
            operator.group_expr().group_schema(&operator.input().schema())?,
            &GroupOrdering::None,
        )?;
        let accumulators = operator
            .aggr_expr()
            .iter()
            .map(|it| it.create_groups_accumulator())
            .collect::<Result<_>>()?;
        Ok(Self { operator, keys, accumulators, numbers: Vec::new() })
    }

    fn are_few(&self) -> bool {
        self.keys.len() <= FEW_GROUPS_MAX
            && self.keys.size() + self.accumulators.iter().map(|it| it.size()).sum::<usize>()
                <= BATCH_BYTES_MIN
    }

    fn add(&mut self, rows: &RecordBatch) -> Result<()> {
        let keys = evaluate(self.operator.group_expr().expr().iter().map(|it| &it.0), rows)?;
        intern(&mut *self.keys, &keys, &mut self.numbers)?;
        let calls = self.operator.aggr_expr().iter().zip(self.operator.filter_expr());
        for ((call, filter), accumulator) in calls.zip(&mut self.accumulators) {
            let (arguments, filter) =
                (evaluate(call.expressions().iter(), rows)?, evaluate(filter.iter(), rows)?);
            accumulator.update_batch(
                &arguments,
                &self.numbers,
                filter.first().map(AsArray::as_boolean),
                self.keys.len(),
            )?;
        }
        Ok(())
    }

    /// Returns the keys and the states of all groups.
    fn finish(mut self) -> Result<Option<RecordBatch>> {
        if self.keys.is_empty() {
            return Ok(None);
        }
        let mut columns = self.keys.emit(EmitTo::All)?;
        for accumulator in &mut self.accumulators {
            columns.extend(accumulator.state(EmitTo::All)?);
        }
        Ok(Some(RecordBatch::try_new(self.operator.schema(), columns)?))
    }
}
