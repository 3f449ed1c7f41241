//! Keeps a repartition from collecting full batches of wide rows.
//!
//! At its first batch of wide rows, an input switches to a second copy of the operator, which does not coalesce. Using only that copy
//! would be simpler, but its small slices each reserve the memory of a whole batch, and would fill the pool on many cores.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::common::Result;
use datafusion::physical_plan::ExecutionPlanProperties as _;
use datafusion::physical_plan::repartition::RepartitionExec;
use futures_util::{StreamExt as _, stream};

use super::batches::Diversion;
use super::driver::{Driver, Execution, Slot, detach};
use super::{Plan, has_variable_rows};
use crate::computed::size;

pub(super) fn driver(node: &Plan) -> Result<Option<Driver>> {
    // A repartition that merges sorted inputs reserves its rows.
    let coalesces = |it: &&RepartitionExec| !it.preserve_order() && has_variable_rows(node);
    let Some(repartition) = node.downcast_ref().filter(coalesces) else { return Ok(None) };
    let inputs = repartition.input().output_partitioning().partition_count();
    let diversions = std::iter::repeat_with(Diversion::new).take(inputs);
    let diversions: Arc<[_]> = diversions.map(|it| (Slot::new(it.0), Slot::new(it.1))).collect();
    Ok(Some(Driver::new([detach(node)?, detach(node)?], move |[narrow, wide], execution| {
        let Execution { partition, size, .. } = execution;
        let is_narrow = move |it: &RecordBatch| {
            size.rows_of(size::of_batch(it) / it.num_rows().max(1)) == size.rows
        };
        let (source, senders) = (execution.clone(), Arc::clone(&diversions));
        let narrow = execution.run(&narrow, partition, size.rows, move |_, input| {
            Ok(senders[input].0.take()?.unless(source.input(0, input)?, is_narrow))
        })?;
        let receivers = Arc::clone(&diversions);
        let wide = execution.run(&wide, partition, 1, move |_, input| receivers[input].1.take())?;
        let wide = size.coalesce(wide);
        // The order of a single input is kept.
        Ok(if inputs == 1 {
            narrow.chain(wide).boxed()
        } else {
            stream::select(narrow, wide).boxed()
        })
    })))
}
