//! Skips the copies whose statistics show that they have neither a minimum nor a maximum that a query wants.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::repartition::RepartitionExec;

use super::Scan;
use crate::bounds::ScanBounds;

type Plan = Arc<dyn ExecutionPlan>;

/// Narrows the scan below a node of a plan that is about to run, if that node only finds extremes among all rows.
pub(crate) fn read_only_extremes(node: Plan) -> Result<Transformed<Plan>> {
    let Some(scan) = node.downcast_ref().and_then(narrowed_scan) else {
        return Ok(Transformed::no(node));
    };
    node.transform_up(|it| {
        Ok(if it.is::<Scan>() { Transformed::yes(Arc::clone(&scan)) } else { Transformed::no(it) })
    })
}

fn narrowed_scan(aggregate: &AggregateExec) -> Option<Plan> {
    let mut input = aggregate.input();
    while input.is::<CooperativeExec>() || input.is::<RepartitionExec>() {
        input = input.children()[0];
    }
    let scan = input.downcast_ref::<Scan>().filter(|scan| {
        matches!(aggregate.mode(), AggregateMode::Partial | AggregateMode::Single)
            && aggregate.group_expr().is_true_no_grouping()
            && aggregate.filter_expr().iter().all(Option::is_none)
            && (&scan.bounds, scan.fetch) == (&ScanBounds::default(), None)
    })?;
    let calls = aggregate.aggr_expr().iter().map(|call| {
        let is_maximum = match call.fun().name() {
            "min" | "min_value" => false,
            "max" | "max_value" => true,
            _ => return None,
        };
        let column = call.expressions().first()?.downcast_ref::<Column>()?.index();
        Some((&scan.output.columns[column], is_maximum))
    });
    let (calls, (log, ranges)) = (calls.collect::<Option<Vec<_>>>()?, scan.portable()?);
    let copies = log.copies.as_ref()?;
    let parts: Vec<_> = ranges.iter().flat_map(|it| copies.cut(it)).collect();
    let mut is_needed = vec![false; parts.len()];
    for (column, is_maximum) in calls {
        let extremes = parts.iter().map(|(_, copy)| {
            let (least, greatest) = copy.as_ref()?.extremes(column)?;
            Some(if is_maximum { greatest } else { !least })
        });
        let extremes: Vec<_> = extremes.collect();
        let best = extremes.iter().max();
        for (is_needed, own) in is_needed.iter_mut().zip(&extremes) {
            *is_needed |= own.is_none() || Some(own) == best;
        }
    }
    let needed = parts.into_iter().zip(is_needed).filter(|it| it.1).map(|it| it.0.0);
    Some(Arc::new(scan.continued(log, needed.collect())))
}
