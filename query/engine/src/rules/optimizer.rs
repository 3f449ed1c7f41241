//! Corrections to the logical optimizer of `DataFusion`.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Expr, LogicalPlan, Projection, lit};
use datafusion::optimizer::{ApplyOrder, Optimizer, OptimizerConfig, OptimizerRule};

use super::time_limit::TimeLimited;

type Rule = Arc<dyn OptimizerRule + Send + Sync>;

/// Returns `DataFusion`'s rules with ours. Most of them check the time limit at each node.
pub(crate) fn optimizer_rules() -> Vec<Rule> {
    let corrected = Optimizer::new().rules.into_iter().flat_map(|rule| match rule.name() {
        "optimize_projections" => vec![Arc::new(DistinguishProjections), rule],
        "push_down_filter" => vec![Arc::new(PushDownFilter(rule)) as Rule],
        _ => vec![rule],
    });
    corrected.map(|it| Arc::new(TimeLimited(it)) as _).collect()
}

/// Pushes filters down, but not below an aggregate that has a row for an empty input or a key such as `random()`.
#[derive(Debug)]
struct PushDownFilter(Rule);

impl OptimizerRule for PushDownFilter {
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
        let mut filtered = &node;
        while let LogicalPlan::Filter(it) = filtered {
            filtered = &it.input;
        }
        let is_plain = |key: &Expr| !matches!(key, Expr::GroupingSet(_)) && !key.is_volatile();
        match filtered {
            LogicalPlan::Aggregate(it)
                if it.group_expr.is_empty() || !it.group_expr.iter().all(is_plain) =>
            {
                Ok(Transformed::no(node))
            }
            _ => self.0.rewrite(node, config),
        }
    }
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

/// Returns whether a projection gives a new value to the name of an input column. Otherwise, applying it twice changes nothing.
fn redefines_a_column(projection: &Projection) -> bool {
    let input = projection.input.schema();
    projection.expr.iter().zip(projection.schema.iter()).any(|(value, (table, field))| {
        !matches!(value, Expr::Column(_))
            && input.index_of_column_by_name(table, field.name()).is_some()
    })
}
