//! Prepares the input of the operators that compute window functions.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::compute::concat_batches;
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::logical_expr::{WindowFrameBound, WindowFrameUnits};
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::physical_plan::{ExecutionPlan, PhysicalExpr};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};

use crate::computed::KeptRows;
use crate::hook::HookExec;

type Plan = Arc<dyn ExecutionPlan>;
type Batches = BoxStream<'static, Result<RecordBatch>>;

/// Rewrites a node of a plan that is about to run, if it is such an operator.
pub(crate) fn prepare_window(node: Plan) -> Result<Transformed<Plan>> {
    if node.is::<WindowAggExec>() {
        // It keeps all its rows, and reserves no memory for them.
        return node.map_children(|input| {
            Ok(Transformed::yes(HookExec::above(input, |input, partition, context| {
                let mut kept = KeptRows::new("a window", context.session_config().options());
                let batches = input.execute(partition, context)?;
                Ok(batches
                    .map(move |it| it.and_then(|rows| kept.add(&rows).map(|()| rows)))
                    .boxed())
            })))
        });
    }
    let Some(key) = node.downcast_ref().and_then(preceding_range_key) else {
        return Ok(Transformed::no(node));
    };
    node.map_children(|input| {
        let key = Arc::clone(&key);
        Ok(Transformed::yes(HookExec::above(input, move |input, partition, context| {
            Ok(with_whole_null_runs(input.execute(partition, context)?.boxed(), Arc::clone(&key)))
        })))
    })
}

/// Returns the sort key of a `RANGE` frame that ends at `n PRECEDING`. For a null key, such a frame includes the later rows with a
/// null key, but the operator does not wait for the next batch.
fn preceding_range_key(window: &BoundedWindowAggExec) -> Option<Arc<dyn PhysicalExpr>> {
    let call = window.window_expr().iter().find(|call| {
        let frame = call.get_window_frame();
        frame.units == WindowFrameUnits::Range
            && matches!(frame.end_bound, WindowFrameBound::Preceding(_))
    })?;
    Some(Arc::clone(&call.order_by().first()?.expr))
}

/// Joins each batch whose last key is null with the following one.
fn with_whole_null_runs(batches: Batches, key: Arc<dyn PhysicalExpr>) -> Batches {
    let joined = stream::try_unfold((batches.fuse(), key), async |(mut batches, key)| {
        let mut parts = Vec::new();
        while let Some(rows) = batches.try_next().await? {
            let Some(last) = rows.num_rows().checked_sub(1) else { continue };
            let last_key = key.evaluate(&rows.slice(last, 1))?.into_array(1)?;
            parts.push(rows);
            if last_key.logical_null_count() == 0 {
                break;
            }
        }
        let Some(first) = parts.first() else { return Ok(None) };
        Ok(Some((concat_batches(first.schema_ref(), &parts)?, (batches, key))))
    });
    joined.boxed()
}
