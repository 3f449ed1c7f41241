//! Keeps the partial aggregates of a query on a log, so that its next run reads only the records that have arrived since.
//!
//! ```text
//! AggregateExec: Partial              Reused: records=2000000
//!   Records: 0..2020000         =>      AggregateExec: Partial
//!                                         Records: 2000000..2020000
//! ```
//!
//! The records of a synced log never change, unless it is compacted or has erasures. Retention moves the start of the scan, so
//! the next run reads everything again. Unlike the states of a [materialized view](crate::materialized), these cost the first run
//! nothing, and end with the process.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::datasource::memory::MemorySourceConfig;
use datafusion::execution::TaskContext;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::DynamicFilterPhysicalExpr;
use datafusion::physical_expr::scalar_subquery::ScalarSubqueryExpr;
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::analyze::AnalyzeExec;
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::recursive_query::RecursiveQueryExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties as _, collect};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::bridge::SharedCell;
use crate::distributed::encode_plan;
use crate::limits::{CHUNK_RECORDS, REUSED_BYTES_MAX, REUSED_QUERIES_MAX};
use crate::log::{Log, PartitionRange};
use crate::operators::HookExec;
use crate::scan::Scan;
use crate::search::settings::PlanSettings;

type Plan = Arc<dyn ExecutionPlan>;

/// The partial aggregates of recent queries, from the oldest. Clones share their content.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReusedAggregates(SharedCell<VecDeque<Arc<Aggregated>>>);

#[derive(Debug)]
struct Aggregated {
    recipe: Recipe,
    ranges: Vec<PartitionRange>,
    rows: Vec<RecordBatch>,
}

/// All that determines partial aggregates, besides the offsets of their records.
#[derive(Clone, Debug, PartialEq)]
struct Recipe {
    /// The hash of the expressions. It covers the details that their encoding lacks.
    hash: u64,
    log: String,
    scan: String,
    plan: Vec<u8>,
}

/// The output of a running aggregate.
#[derive(Default)]
struct Recording {
    rows: Vec<RecordBatch>,
    bytes: usize,
    finished_streams: usize,
}

/// Lets the aggregates of a plan that is about to run use and extend the cache of its session.
pub(crate) fn reuse_aggregates(plan: Plan, context: &Arc<TaskContext>) -> Result<Plan> {
    let config = context.session_config();
    let Some(cache) = config
        .get_extension::<ReusedAggregates>()
        .filter(|_| PlanSettings::of(config).reuses_aggregates)
    else {
        return Ok(plan);
    };
    let replaced = plan.transform_down(|node| {
        // `EXPLAIN ANALYZE` shows the cost of a first run.
        if node.is::<AnalyzeExec>() || node.is::<RecursiveQueryExec>() {
            return Ok(Transformed::new(node, false, TreeNodeRecursion::Jump));
        }
        Ok(match cache.resume(&node, context) {
            Some(resumed) => Transformed::new(resumed, true, TreeNodeRecursion::Jump),
            None => Transformed::no(node),
        })
    });
    Ok(replaced?.data)
}

/// Returns the scan below an aggregate and the hash of all expressions, if each input row depends only on its record.
fn scan_of(aggregate: &Plan) -> Option<(&Scan, u64)> {
    let varies = |it: &Arc<dyn PhysicalExpr>| {
        Ok(is_volatile(it) || it.is::<ScalarSubqueryExpr>() || it.is::<DynamicFilterPhysicalExpr>())
    };
    let (mut node, mut hasher) = (aggregate, DefaultHasher::new());
    loop {
        let search = node.apply_expressions(&mut |it| {
            it.hash(&mut hasher);
            Ok(if it.exists(varies)? {
                TreeNodeRecursion::Stop
            } else {
                TreeNodeRecursion::Continue
            })
        });
        node = node.children().into_iter().next().filter(|it| {
            it.fetch().is_none() && matches!(search, Ok(TreeNodeRecursion::Continue))
        })?;
        if let Some(scan) = node.downcast_ref() {
            return Some((scan, hasher.finish()));
        } else if !(node.is::<FilterExec>()
            || node.is::<ProjectionExec>()
            || node.is::<CooperativeExec>()
            || node.is::<RepartitionExec>())
        {
            return None;
        }
    }
}

fn with_scan(plan: &Plan, scan: impl ExecutionPlan) -> Option<Plan> {
    let scan: Plan = Arc::new(scan);
    let replaced = Arc::clone(plan).transform_up(|it| {
        Ok(if it.is::<Scan>() { Transformed::yes(Arc::clone(&scan)) } else { Transformed::no(it) })
    });
    Some(replaced.ok()?.data)
}

/// Returns the parts of `ranges` that follow `covered`, if those are the starts of some of them.
fn remainder(ranges: &[PartitionRange], covered: &[PartitionRange]) -> Option<Vec<PartitionRange>> {
    let mut rest = ranges.to_vec();
    for old in covered {
        let new = rest.iter_mut().find(|it| it.partition == old.partition)?;
        if new.offsets.start != old.offsets.start || new.offsets.end < old.offsets.end {
            return None;
        }
        new.offsets.start = old.offsets.end;
    }
    rest.retain(|it| it.len() > 0);
    Some(rest)
}

/// Returns the log of a scan and its range in each partition, if they are worth reusing and will never change.
fn stable_ranges(scan: &Scan) -> Option<(&Arc<Log>, Vec<PartitionRange>)> {
    let (log, mut ranges) = scan.portable()?;
    ranges.dedup_by(|next, known| {
        let is_adjacent =
            next.partition == known.partition && next.offsets.start == known.offsets.end;
        known.offsets.end = if is_adjacent { next.offsets.end } else { known.offsets.end };
        is_adjacent
    });
    let is_stable =
        log.has_stable_offsets && log.derived.as_ref().is_some_and(|it| it.segments.is_none());
    (is_stable && ranges.iter().map(PartitionRange::len).sum::<u64>() >= CHUNK_RECORDS)
        .then_some((log, ranges))
}

impl ReusedAggregates {
    pub(crate) fn clear(&self) {
        self.0.change(VecDeque::clear);
    }

    /// Returns the replacement of a node, if it is a suitable aggregate.
    fn resume(&self, node: &Plan, context: &Arc<TaskContext>) -> Option<Plan> {
        let aggregate = node
            .downcast_ref::<AggregateExec>()
            .filter(|it| *it.mode() == AggregateMode::Partial && it.limit_options().is_none())?
            .clone();
        let (scan, hash) = scan_of(node).filter(|_| node.output_ordering().is_none())?;
        let (log, ranges) = stable_ranges(scan)?;
        let plan = encode_plan(&with_scan(node, EmptyExec::new(scan.schema()))?, context).ok()?;
        let recipe = Recipe { hash, log: log.identity.clone(), scan: scan.fingerprint(), plan };
        let known = self.0.read(|all| all.iter().find(|it| it.recipe == recipe).cloned());
        let known = known.and_then(|it| Some((remainder(&ranges, &it.ranges)?, it.rows.clone())));
        let (rest, earlier) = known.unwrap_or_else(|| (ranges.clone(), Vec::new()));
        let input = with_scan(node, scan.continued(log, rest))?;
        let (streams, recording) =
            (node.output_partitioning().partition_count(), SharedCell::<Recording>::default());
        let shared =
            Arc::new((self.clone(), aggregate, Aggregated { recipe, ranges, rows: earlier }));
        Some(HookExec::above(input, "Reused", move |input, partition, context| {
            let earlier = if partition == 0 { shared.2.rows.clone() } else { Vec::new() };
            let (recorder, recording, shared) =
                (recording.clone(), recording.clone(), Arc::clone(&shared));
            let batches = stream::iter(earlier)
                .map(Ok)
                .chain(input.execute(partition, Arc::clone(&context))?);
            let batches =
                batches.inspect(move |rows| recorder.change(|it| it.add(rows.as_ref().ok())));
            let end = stream::once(async move {
                let mut complete = None;
                recording.change(|it| complete = it.finish_stream(streams));
                if let Some(rows) = complete {
                    let (cache, aggregate, whole) = &*shared;
                    cache.store(aggregate, whole, rows, context).await.ok(); // The next run reads more records.
                }
                Ok(None)
            });
            Ok(batches.chain(end.try_filter_map(async |it| Ok(it))).boxed())
        }))
    }

    /// Combines the states of equal groups, and stores them as the result for `whole`.
    async fn store(
        &self,
        aggregate: &AggregateExec,
        whole: &Aggregated,
        rows: Vec<RecordBatch>,
        context: Arc<TaskContext>,
    ) -> Result<()> {
        let states = MemorySourceConfig::try_new_exec(&[rows], aggregate.schema(), None)?;
        let (keys, calls, filters) = (
            aggregate.group_expr().as_final(),
            aggregate.aggr_expr().to_vec(),
            aggregate.filter_expr().to_vec(),
        );
        let combined = AggregateExec::try_new(
            AggregateMode::PartialReduce,
            keys,
            calls,
            filters,
            states,
            aggregate.input_schema(),
        )?;
        let rows = collect(Arc::new(combined), context).await?.into_iter();
        let rows = rows
            .map(|it| RecordBatch::try_new(aggregate.schema(), it.columns().to_vec()))
            .collect::<Result<_, _>>()?;
        let new = Arc::new(Aggregated {
            recipe: whole.recipe.clone(),
            ranges: whole.ranges.clone(),
            rows,
        });
        self.0.change(|all| {
            all.retain(|it| it.recipe != new.recipe);
            all.drain(..all.len().saturating_sub(REUSED_QUERIES_MAX - 1));
            all.push_back(new);
        });
        Ok(())
    }
}

impl Recording {
    /// Adds a batch, or `None` for an error.
    fn add(&mut self, rows: Option<&RecordBatch>) {
        self.bytes =
            self.bytes.saturating_add(rows.map_or(usize::MAX, crate::computed::size::of_batch));
        if self.bytes <= REUSED_BYTES_MAX {
            self.rows.extend(rows.cloned());
        } else {
            self.rows.clear();
        }
    }

    /// Returns all rows, if this was the last of the streams and none is missing.
    fn finish_stream(&mut self, streams: usize) -> Option<Vec<RecordBatch>> {
        self.finished_streams += 1;
        (self.finished_streams == streams && self.bytes <= REUSED_BYTES_MAX)
            .then(|| std::mem::take(&mut self.rows))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_prefix_of_the_scan_is_reused() {
        let (range, new) =
            (PartitionRange::new, [PartitionRange::new(0, 5..20), PartitionRange::new(1, 0..3)]);
        assert_eq!(
            remainder(&new, &[range(0, 5..12)]),
            Some(vec![range(0, 12..20), range(1, 0..3)])
        );
        assert_eq!(remainder(&new, &new), Some(Vec::new()));
        for other in [range(0, 4..12), range(0, 6..12), range(0, 5..21), range(2, 0..1)] {
            assert_eq!(remainder(&new, &[other]), None);
        }
    }
}
