//! Corrections to the logical optimizer of `DataFusion`.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{JoinType, NullEquality, Result};
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, LogicalPlan, Operator, Projection, binary_expr, lit};
use datafusion::optimizer::{ApplyOrder, Optimizer, OptimizerConfig, OptimizerRule};

use super::time_limit::TimeLimited;

type Rule = Arc<dyn OptimizerRule + Send + Sync>;

/// Returns `DataFusion`'s rules with ours. Most of them check the time limit at each node.
pub(crate) fn optimizer_rules() -> Vec<Rule> {
    let corrected = Optimizer::new().rules.into_iter().flat_map(|rule| match rule.name() {
        "optimize_projections" => vec![Arc::new(DistinguishProjections), rule],
        "extract_equijoin_predicate" => vec![Arc::new(OnlyEqualities(rule)) as Rule],
        "push_down_filter" => vec![Arc::new(Except(rule, filters_unusual_groups)) as Rule],
        "push_down_leaf_projections" => vec![Arc::new(Except(rule, reuses_a_name)) as Rule],
        _ => vec![rule],
    });
    corrected.map(|it| Arc::new(TimeLimited(it)) as _).collect()
}

/// A rule, and a test for the nodes that it would rewrite wrongly.
#[derive(Debug)]
struct Except(Rule, fn(&LogicalPlan) -> bool);

impl OptimizerRule for Except {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn rewrite(
        &self,
        node: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        if self.1(&node) { Ok(Transformed::no(node)) } else { self.0.rewrite(node, config) }
    }
}

/// The rule that finds the keys of joins, except for `IS NOT DISTINCT FROM`. A join has one treatment of nulls for all its keys, and
/// other rules add keys or move them to another join.
#[derive(Debug)]
struct OnlyEqualities(Rule);

impl OptimizerRule for OnlyEqualities {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn rewrite(
        &self,
        node: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        let extracted =
            null_keys_as_filter(node).transform_data(|it| self.0.rewrite(it, config))?;
        extracted.transform_data(|it| Ok(null_keys_as_filter(it)))
    }
}

fn null_keys_as_filter(mut node: LogicalPlan) -> Transformed<LogicalPlan> {
    if let LogicalPlan::Join(join) = &mut node
        && join.null_equality == NullEquality::NullEqualsNull
        && (join.join_type == JoinType::Inner || join.join_type.is_outer())
    {
        let keys = join.on.drain(..).map(|(a, b)| binary_expr(a, Operator::IsNotDistinctFrom, b));
        join.filter = conjunction(keys.chain(join.filter.take()));
        join.null_equality = NullEquality::NullEqualsNothing;
        return Transformed::yes(node);
    }
    Transformed::no(node)
}

/// Returns whether a node filters an aggregate that has a row for an empty input, or a key such as `random()`.
fn filters_unusual_groups(mut node: &LogicalPlan) -> bool {
    while let LogicalPlan::Filter(it) = node {
        node = &it.input;
    }
    let is_plain = |key: &Expr| !matches!(key, Expr::GroupingSet(_)) && !key.is_volatile();
    matches!(node, LogicalPlan::Aggregate(it) if it.group_expr.is_empty() || !it.group_expr.iter().all(is_plain))
}

/// Returns whether a projection or one below it has an output such as `a * 10 AS a`, which the pushdown of fields takes for `a`.
fn reuses_a_name(node: &LogicalPlan) -> bool {
    let redefines =
        |it: &LogicalPlan| Ok(matches!(it, LogicalPlan::Projection(it) if redefines_a_column(it)));
    matches!(node, LogicalPlan::Projection(_)) && node.exists(redefines).unwrap_or(true)
}

/// Keeps the next rule from dropping one of two equal projections, as in `SELECT x + 1 AS x FROM (SELECT x + 1 AS x FROM t)`.
///
/// The upper one may also result from a merge within that rule. The lower one therefore gets a unique column, which the same rule
/// removes again.
#[derive(Debug)]
struct DistinguishProjections;

impl OptimizerRule for DistinguishProjections {
    fn name(&self) -> &'static str {
        "distinguish_projections"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::BottomUp)
    }

    fn rewrite(
        &self,
        mut node: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        if let LogicalPlan::Projection(upper) = &mut node
            && let LogicalPlan::Projection(lower) = &*upper.input
            && redefines_a_column(lower)
        {
            let unused = lit(true).alias(config.alias_generator().next("__unused"));
            let outputs = lower.expr.iter().cloned().chain([unused]).collect();
            let lower = Projection::try_new(outputs, Arc::clone(&lower.input))?;
            upper.input = Arc::new(LogicalPlan::Projection(lower));
            return Ok(Transformed::yes(node));
        }
        Ok(Transformed::no(node))
    }
}

/// Returns whether a projection gives a new value to the name of an input column.
fn redefines_a_column(projection: &Projection) -> bool {
    let input = projection.input.schema();
    projection.expr.iter().zip(projection.schema.fields()).any(|(value, field)| {
        !matches!(value, Expr::Column(_)) && input.has_column_with_unqualified_name(field.name())
    })
}
