//! Corrections to the physical optimizer of `DataFusion`.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::datasource::sink::DataSinkExec;
use datafusion::physical_expr::OrderingRequirements;
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::filter_pushdown::FilterPushdown;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::limit::GlobalLimitExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::scalar_subquery::ScalarSubqueryExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::{
    ExecutionPlan, ExecutionPlanProperties as _, replace_children_if_necessary,
};

use super::facts::{OpaqueExec, hide_false_facts};
use super::projections::PushDownProjections;
use super::time_limit::TimeLimited;

type Plan = Arc<dyn ExecutionPlan>;

/// Returns `DataFusion`'s physical rules with ours.
pub(crate) fn physical_rules() -> Vec<Arc<dyn PhysicalOptimizerRule + Send + Sync>> {
    let mut rules = PhysicalOptimizer::new().rules;
    // This is the last rule that needs statistics.
    let selection = rules.iter().position(|rule| rule.name() == "join_selection");
    let hide = Rule("hide_false_facts", hide_false_facts);
    let selection = selection.expect("joins are selected");
    rules.insert(selection + 1, Arc::new(hide));
    rules.insert(selection, Arc::new(crate::joins::OrderJoins));
    let pushdown = rules.iter().position(|rule| rule.name() == "FilterPushdown");
    rules[pushdown.expect("filters are pushed down")] = Arc::new(FilterScans);
    for rule in rules.iter_mut().filter(|rule| rule.name() == "ProjectionPushdown") {
        *rule = Arc::new(PushDownProjections);
    }
    let check = rules.iter().position(|rule| rule.name() == "SanityCheckPlan");
    rules.insert(check.expect("plans are checked"), Arc::new(Rule("restore_sorts", restore_sorts)));
    rules.insert(0, Arc::new(Rule("filter_volatile_values", filter_volatile_values)));
    rules.insert(0, Arc::new(Rule("sort_above_limits", sort_above_limits)));
    rules.insert(0, Arc::new(Rule("skip_sorted_rows", skip_sorted_rows)));
    rules.insert(0, Arc::new(crate::file::RemoveUnreliableFacts));
    rules.push(Arc::new(KeepSortedRowsTogether));
    rules.push(Arc::new(Rule("remove_unusable_limit", remove_unusable_limit)));
    rules.push(Arc::new(Rule("read_newest_first", crate::scan::read_newest_first)));
    rules.into_iter().map(|it| Arc::new(TimeLimited(it)) as _).collect()
}

/// A name, and a function that rewrites one node after its inputs.
#[derive(Debug)]
struct Rule(&'static str, fn(Plan) -> Result<Transformed<Plan>>);

impl PhysicalOptimizerRule for Rule {
    fn optimize(&self, plan: Plan, _: &ConfigOptions) -> Result<Plan> {
        Ok(plan.transform_up(self.1)?.data)
    }

    fn name(&self) -> &'static str {
        self.0
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Pushes a filter down only if it is above a scan. The logical optimizer has moved every other filter as far as possible. Below a
/// join, a filter could get another column with the same name.
#[derive(Debug)]
struct FilterScans;

impl PhysicalOptimizerRule for FilterScans {
    fn optimize(&self, plan: Plan, config: &ConfigOptions) -> Result<Plan> {
        let combines_rows = |it: &Plan| Ok(it.children().len() > 1 || it.is::<AggregateExec>());
        let pushed = plan.transform_down(|node| {
            if !node.is::<FilterExec>() || node.exists(combines_rows)? {
                return Ok(Transformed::no(node));
            }
            let pushed = FilterPushdown::new().optimize(node, config)?;
            Ok(Transformed::new(pushed, true, TreeNodeRecursion::Jump))
        });
        Ok(pushed?.data)
    }

    fn name(&self) -> &'static str {
        "filter_scans"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Keeps the rows of a sorted subquery in one stream, if the statement only selects, filters, limits or writes them.
#[derive(Debug)]
struct KeepSortedRowsTogether;

impl PhysicalOptimizerRule for KeepSortedRowsTogether {
    fn optimize(&self, plan: Plan, _: &ConfigOptions) -> Result<Plan> {
        Ok(in_one_stream(&plan)?.unwrap_or(plan))
    }

    fn name(&self) -> &'static str {
        "keep_sorted_rows_together"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Returns a plan without the repartitions above its last sort, or `None` if other operators follow that sort.
fn in_one_stream(node: &Plan) -> Result<Option<Plan>> {
    if node.is::<RepartitionExec>() {
        return in_one_stream(node.children()[0]);
    }
    let keeps_order = node.is::<ProjectionExec>()
        || node.is::<FilterExec>()
        || node.is::<GlobalLimitExec>()
        || node.is::<CoalescePartitionsExec>()
        || node.is::<CooperativeExec>()
        || node.is::<OpaqueExec>()
        || node.is::<ScalarSubqueryExec>()
        || node.is::<DataSinkExec>();
    if !keeps_order {
        // The optimizer omits a sort if its input, such as a window, already has the order.
        let is_sorted = node.is::<SortExec>()
            || node.is::<SortPreservingMergeExec>()
            || node.output_ordering().is_some();
        let is_single = node.output_partitioning().partition_count() == 1;
        return Ok((is_sorted && is_single).then(|| Arc::clone(node)));
    }
    let mut inputs: Vec<Plan> = node.children().into_iter().cloned().collect();
    let Some(sorted) = in_one_stream(&inputs[0])? else { return Ok(None) };
    inputs[0] = sorted;
    replace_children_if_necessary(Arc::clone(node), inputs).map(Some)
}

/// Keeps a filter above a projection with a call such as `random()`. Below it, the filter would make a call of its own.
fn filter_volatile_values(node: Plan) -> Result<Transformed<Plan>> {
    let input = node.downcast_ref::<FilterExec>().map(FilterExec::input).filter(|input| {
        let projection = input.downcast_ref::<ProjectionExec>();
        projection.is_some_and(|it| it.expr().iter().any(|it| is_volatile(&it.expr)))
    });
    let Some(input) = input.cloned() else { return Ok(Transformed::no(node)) };
    replace_children_if_necessary(node, vec![OpaqueExec::above(input)]).map(Transformed::yes)
}

/// Moves an `OFFSET` without a `LIMIT` below projections. If one of them dropped the sort key first, the sort would seem unnecessary.
fn skip_sorted_rows(node: Plan) -> Result<Transformed<Plan>> {
    let offset = node.downcast_ref::<GlobalLimitExec>().filter(|it| it.fetch().is_none());
    let input = offset.map(GlobalLimitExec::input).filter(|it| it.is::<ProjectionExec>());
    let Some(projection) = input.cloned() else { return Ok(Transformed::no(node)) };
    let offset = replace_children_if_necessary(node, vec![Arc::clone(projection.children()[0])])?;
    replace_children_if_necessary(projection, vec![skip_sorted_rows(offset)?.data])
        .map(Transformed::yes)
}

/// Keeps a required order from being pushed into an input with an `OFFSET`, or into a limited sort.
///
/// The pushdown takes a number of rows along, which does not include the skipped rows, and so shortens the sort below the `OFFSET`.
/// It adds keys to a limited sort, but not to the merge of that sort's partitions.
fn sort_above_limits(node: Plan) -> Result<Transformed<Plan>> {
    if !node.is::<SortExec>() && node.required_input_ordering().iter().all(Option::is_none) {
        return Ok(Transformed::no(node));
    }
    node.transform_up(|parent| {
        let is_hidden = parent.is::<OpaqueExec>();
        parent.map_children(|child| {
            let is_limited =
                child.downcast_ref::<GlobalLimitExec>().is_some_and(|it| it.skip() > 0)
                    || child.is::<SortExec>() && child.fetch().is_some();
            Ok(if is_limited && !is_hidden {
                Transformed::yes(OpaqueExec::above(child))
            } else {
                Transformed::no(child)
            })
        })
    })
}

/// Sorts the inputs that no longer count as sorted. A sort omits keys that are constant or equal, and later rules can lose such facts.
fn restore_sorts(node: Plan) -> Result<Transformed<Plan>> {
    let mut required = node.required_input_ordering().into_iter();
    node.map_children(|input| {
        match required.next().flatten().map(OrderingRequirements::into_single) {
            Some(order)
                if !input
                    .equivalence_properties()
                    .ordering_satisfy_requirement(order.clone())? =>
            {
                let sort = SortExec::new(order.into(), input).with_preserve_partitioning(true);
                Ok(Transformed::yes(Arc::new(sort) as _))
            }
            _ => Ok(Transformed::no(input)),
        }
    })
}

/// Removes the limit of a `DISTINCT` whose input has become ordered since the limit was pushed into it, and of an aggregate whose
/// key can be NaN. Their execution would fail.
#[expect(clippy::unnecessary_wraps, reason = "all rules have this signature")]
fn remove_unusable_limit(node: Plan) -> Result<Transformed<Plan>> {
    let has_float_key =
        || node.schema().fields().first().is_some_and(|it| it.data_type().is_floating());
    Ok(match node.downcast_ref::<AggregateExec>() {
        Some(it)
            if let Some(limit) = it.limit_options()
                && (has_float_key()
                    || it.aggr_expr().is_empty()
                        && limit.descending.is_none()
                        && !it.is_unordered_unfiltered_group_by_distinct()) =>
        {
            Transformed::yes(Arc::new(it.with_new_limit_options(None)))
        }
        _ => Transformed::no(node),
    })
}
