//! The first phase of a grouping that has few groups.
//!
//! `DataFusion` hashes and compares the keys of every row. This driver does so only for the [distinct keys](Dictionary) of each batch.
//! Once there are many groups, it emits them and leaves the remaining rows to `DataFusion`'s operator, which reserves its memory.
//!
//! For grouping sets, it groups the rows once by all keys, and repeats the states for each set. The second phase merges them.

use std::sync::Arc;

use datafusion::arrow::array::{AsArray, RecordBatch};
use datafusion::common::Result;
use datafusion::logical_expr::{EmitTo, GroupsAccumulator};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_plan::aggregates::group_values::{GroupValues, new_group_values};
use datafusion::physical_plan::aggregates::order::GroupOrdering;
use datafusion::physical_plan::aggregates::{
    AggregateExec, AggregateMode, PhysicalGroupBy, evaluate_group_by,
};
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
            (Groups::new(operator.clone())?, execution.input(0, execution.partition)?.fuse());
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
            // An empty grouping set has a row even without input.
            let is_done = is_done && !groups.keys.is_empty();
            let first =
                stream::iter(groups.finish()?).map(move |it| Ok(it.record_output(&metrics)));
            Ok(if is_done {
                first.boxed()
            } else {
                first.chain(execution.run_on(&general, input.boxed())?).boxed()
            })
        };
        Ok(started.try_flatten_stream().boxed())
    })))
}

impl Groups {
    fn new(operator: AggregateExec) -> Result<Self> {
        let keys = PhysicalGroupBy::new_single(operator.group_expr().expr().to_vec());
        let keys =
            new_group_values(keys.group_schema(&operator.input().schema())?, &GroupOrdering::None)?;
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

    /// Returns the keys and the states of all groups, in one batch for each grouping set.
    fn finish(mut self) -> Result<Vec<RecordBatch>> {
        if self.keys.is_empty() {
            return Ok(Vec::new());
        }
        let keys = RecordBatch::try_from_iter(
            self.keys.emit(EmitTo::All)?.into_iter().map(|it| ("", it)),
        )?;
        let mut states = Vec::new();
        for accumulator in &mut self.accumulators {
            states.extend(accumulator.state(EmitTo::All)?);
        }
        let own = self.operator.group_expr();
        let columns =
            (0..keys.num_columns()).map(|it| (Arc::new(Column::new("", it)) as _, String::new()));
        let sets = PhysicalGroupBy::new(
            columns.collect(),
            own.null_expr().to_vec(),
            own.groups().to_vec(),
            own.has_grouping_set(),
        );
        let batch = |keys| {
            Ok(RecordBatch::try_new(self.operator.schema(), [keys, states.clone()].concat())?)
        };
        evaluate_group_by(&sets, &keys)?.into_iter().map(batch).collect()
    }
}
