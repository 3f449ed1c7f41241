//! Limits the batches of `DataFusion`'s operators by their bytes.
//!
//! An operator fills each batch with 8,192 rows, and does not reserve that memory. With rows of a megabyte, one batch exceeds any
//! memory limit. Each operator that collects or repeats rows therefore runs under a [driver], which measures its input and chooses
//! the number of rows. Narrow rows keep their full batches. Decision 60 has the alternatives.

mod batches;
mod dictionary;
mod driver;
mod grouping;
mod hook;
mod joins;
mod parquet;
mod per_value;
mod repartition;
mod sort;
mod top_rows;
mod unnest;
pub(crate) mod windows;

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, RecordBatch};
use datafusion::common::Result;
use datafusion::execution::memory_pool::UnboundedMemoryPool;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::common::spawn_buffered;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties as _};
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryFutureExt as _};

use crate::computed::is_variable;
pub(crate) use batches::BatchSize;
pub(crate) use driver::drive;
use driver::{Driver, Slot, detach};
pub(crate) use hook::HookExec;
pub(crate) use parquet::row_bytes;
pub(crate) use per_value::evaluate_per_value;
pub(crate) use top_rows::preselect_top_rows;

type Plan = Arc<dyn ExecutionPlan>;

fn driver_for(node: &Plan) -> Result<Option<Driver>> {
    let constructors = [
        filter_driver,
        grouping::driver,
        grouping_driver,
        merge_driver,
        joins::driver,
        parquet::driver,
        repartition::driver,
        sort::driver,
        unnest::driver,
        windows::driver,
    ];
    constructors.into_iter().find_map(|it| it(node).transpose()).transpose()
}

fn evaluate<'a>(
    expressions: impl Iterator<Item = &'a Arc<dyn PhysicalExpr>>,
    rows: &RecordBatch,
) -> Result<Vec<ArrayRef>> {
    expressions.map(|it| it.evaluate(rows)?.into_array(rows.num_rows())).collect()
}

fn has_variable_rows(node: &Plan) -> bool {
    node.schema().fields().iter().any(|it| is_variable(it.data_type()))
}

/// Coalesces the results of a filter. With a batch size of one, the filter itself passes each result on as it is.
fn filter_driver(node: &Plan) -> Result<Option<Driver>> {
    let filter = node.downcast_ref::<FilterExec>().filter(|_| has_variable_rows(node));
    let Some(filter) = filter else { return Ok(None) };
    let filter: Plan = Arc::new(filter.with_batch_size(1)?);
    Ok(Some(Driver::new([filter], |[filter], execution| {
        let batches = filter.execute(execution.partition, execution.context)?;
        Ok(execution.size.coalesce(batches.boxed()))
    })))
}

/// Chooses the batch size of a grouping from its first rows. It can merge its spilled groups only if several batches fit into the pool.
fn grouping_driver(node: &Plan) -> Result<Option<Driver>> {
    let can_spill = node.downcast_ref::<AggregateExec>().is_some_and(|it| {
        *it.mode() != AggregateMode::Partial && !it.group_expr().is_true_no_grouping()
    });
    if !can_spill || !has_variable_rows(node) {
        return Ok(None);
    }
    Ok(Some(Driver::new([detach(node)?], |[grouping], mut execution| {
        let input = execution.input(0, execution.partition)?;
        let started = async move {
            let sample = execution.size.sample(input).await?;
            execution.size.rows = sample.fitting_rows;
            execution.run_on(&grouping, sample.batches)
        };
        Ok(started.try_flatten_stream().boxed())
    })))
}

/// Gives a merge the batch size of its inputs. A sort has chosen that with the knowledge of all rows.
fn merge_driver(node: &Plan) -> Result<Option<Driver>> {
    if !node.is::<SortPreservingMergeExec>() || !has_variable_rows(node) {
        return Ok(None);
    }
    Ok(Some(Driver::new([detach(node)?], |[merge], mut execution| {
        // A merge holds only a few batches of each input, and must work while its sorts fill the pool.
        Arc::make_mut(&mut execution.runtime).memory_pool =
            Arc::new(UnboundedMemoryPool::default());
        let (input, size, mut samples) = (&execution.inputs[0], execution.size, Vec::new());
        for partition in 0..input.output_partitioning().partition_count() {
            // The inputs sort in parallel.
            let batches = input.execute(partition, Arc::clone(&execution.context))?;
            samples.push(size.sample(spawn_buffered(batches, 1).boxed()));
        }
        let started = async move {
            let samples = try_join_all(samples).await?;
            let rows = samples.iter().map(|it| it.fitting_rows.min(it.batch_rows));
            let rows = rows.fold(size.rows, usize::min);
            let inputs: Vec<_> = samples.into_iter().map(|it| Slot::new(it.batches)).collect();
            let merged =
                execution.run(&merge, 0, rows, move |_, partition| inputs[partition].take());
            merged.map(|it| if rows < size.rows { size.coalesce(it) } else { it })
        };
        Ok(started.try_flatten_stream().boxed())
    })))
}
