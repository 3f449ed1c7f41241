//! Corrections to the logical optimizer of `DataFusion`.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{JoinType, NullEquality, Result, ScalarValue};
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{
    BinaryExpr, Expr, LogicalPlan, Operator, Projection, binary_expr, lit,
};
use datafusion::optimizer::{ApplyOrder, Optimizer, OptimizerConfig, OptimizerRule};

use super::time_limit::TimeLimited;

type Rule = Arc<dyn OptimizerRule + Send + Sync>;
type Rewrite<'a> = dyn Fn(LogicalPlan) -> Result<Transformed<LogicalPlan>> + 'a;

/// Returns `DataFusion`'s rules with ours. Most of them check the time limit at each node.
pub(crate) fn optimizer_rules() -> Vec<Rule> {
    let corrected = Optimizer::new().rules.into_iter().flat_map(|rule| match rule.name() {
        "optimize_projections" => vec![Arc::new(DistinguishProjections), rule],
        "extract_equijoin_predicate" => vec![Arc::new(Corrected(rule, extract_equalities)) as Rule],
        "common_sub_expression_eliminate" => {
            vec![Arc::new(Corrected(rule, share_expressions)) as Rule]
        }
        "push_down_filter" => vec![Arc::new(Corrected(rule, push_down_filter)) as Rule],
        "push_down_leaf_projections" => vec![Arc::new(Corrected(rule, push_down_fields)) as Rule],
        _ => vec![rule],
    });
    corrected.map(|it| Arc::new(TimeLimited(it)) as _).collect()
}

/// A rule, and a function that applies it to one node.
#[derive(Debug)]
struct Corrected(Rule, fn(LogicalPlan, &Rewrite<'_>) -> Result<Transformed<LogicalPlan>>);

impl OptimizerRule for Corrected {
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
        self.1(node, &|node| self.0.rewrite(node, config))
    }
}

/// Computes common expressions once, unless the plan repeats an aggregation. The rule would make its occurrences differ: it gives
/// each of them other names, and skips those in scalar subqueries.
fn share_expressions(plan: LogicalPlan, rule: &Rewrite<'_>) -> Result<Transformed<LogicalPlan>> {
    if crate::repeated::repeated_aggregations(&plan)?.is_empty() {
        rule(plan)
    } else {
        Ok(Transformed::no(plan))
    }
}

/// Finds the keys of a join, except for `IS NOT DISTINCT FROM`. A join has one treatment of nulls for all its keys, and other rules add
/// keys or move them to another join.
fn extract_equalities(node: LogicalPlan, rule: &Rewrite<'_>) -> Result<Transformed<LogicalPlan>> {
    null_keys_as_filter(node).transform_data(rule)?.transform_data(|it| Ok(null_keys_as_filter(it)))
}

fn push_down_filter(node: LogicalPlan, rule: &Rewrite<'_>) -> Result<Transformed<LogicalPlan>> {
    if filters_unusual_groups(&node) {
        return Ok(Transformed::no(node));
    }
    normalize_filters(node)?.transform_data(rule)
}

fn push_down_fields(node: LogicalPlan, rule: &Rewrite<'_>) -> Result<Transformed<LogicalPlan>> {
    if reuses_a_name(&node) { Ok(Transformed::no(node)) } else { rule(node) }
}

/// Writes each comparison of a column with a literal as `x < 1`, in a filter and in those directly below it.
///
/// The pushdown merges the comparisons of a column, and expects this form. It would find that `x = 1` contradicts `1 = x`, that
/// `x >= 1` implies `1 < x`, and that `x > 1` implies `x > NULL`. It creates the other forms itself, from the constants of a subquery.
fn normalize_filters(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    use Operator::{Eq, Gt, GtEq, Lt, LtEq};
    if !matches!(node, LogicalPlan::Filter(_)) {
        return Ok(Transformed::no(node));
    }
    let normalize = |condition: Expr| {
        let Expr::BinaryExpr(BinaryExpr { left, op: op @ (Eq | Gt | GtEq | Lt | LtEq), right }) =
            &condition
        else {
            return Ok(Transformed::no(condition));
        };
        let (column, op, value) = match (&**left, op.swap(), &**right) {
            (column @ Expr::Column(_), _, Expr::Literal(value, _)) => (column, *op, value),
            (Expr::Literal(value, _), Some(op), column @ Expr::Column(_)) => (column, op, value),
            _ => return Ok(Transformed::no(condition)),
        };
        // The new literal has no metadata, which would make equal values differ.
        let normal = if value.is_null() {
            lit(ScalarValue::Boolean(None))
        } else {
            binary_expr(column.clone(), op, lit(value.clone()))
        };
        Ok(if normal == condition { Transformed::no(condition) } else { Transformed::yes(normal) })
    };
    let node = node.map_expressions(|it| it.transform_up(normalize))?;
    if !matches!(node.data.inputs()[..], [LogicalPlan::Filter(_)]) {
        return Ok(node);
    }
    node.transform_data(|it| it.map_children(normalize_filters))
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
