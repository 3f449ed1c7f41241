//! The features that rewrite a bound plan, such as subqueries and `ASOF JOIN`. No pass coerces types, so all that they build is typed exactly.

mod asof;
mod counted;
mod guarded;
mod sorted_input;
mod subquery;

use std::sync::Arc;

use datafusion::arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{DFSchema, DFSchemaRef, Result, ScalarValue};
use datafusion::datasource::cte_worktable::CteWorkTable;
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, LogicalPlan, Projection, TableScan};
use datafusion::optimizer::AnalyzerRule;
use datafusion::optimizer::analyzer::resolve_grouping_function::ResolveGroupingFunction;
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use datafusion::physical_expr::{PhysicalExpr, create_physical_expr};

use crate::bridge::check_time_limit;
use crate::computed::limit_folding;
use crate::guards::guard_operands;
use crate::rules;
pub(crate) use counted::{Counted, count_values};
pub(crate) use sorted_input::{has_no_keys, is_sorted, needs_order};
use subquery::has_subquery;

/// Returns all analyzer rules, in order.
pub(crate) fn all() -> Vec<Arc<dyn AnalyzerRule + Send + Sync>> {
    vec![
        // The collection of a call is planned separately, so it must not have passed the other rules.
        Arc::new(Rule("bind_collections", crate::search::text::bind_collections)),
        Arc::new(Rule("order_like_input", sorted_input::rewrite)),
        Arc::new(ResolveGroupingFunction::new()),
        Arc::new(Rule("asof_join", asof::rewrite)),
        Arc::new(Rule("clear_nulls", rules::hidden_values::rewrite)),
        Arc::new(Rule("hide_circular_equality", rules::equivalence::rewrite)),
        Arc::new(Rule("evaluate_once", crate::repeated::wrap_marked)),
        Arc::new(Rule("guard_operands", guarded::rewrite)),
        Arc::new(subquery::JoinSubqueries),
        Arc::new(Rule("hide_from_simplifier", rules::simplifier::rewrite)),
        Arc::new(Rule("encode_distinct_rows", rules::distinct_rows::rewrite)),
        Arc::new(Rule("count_constants", counted::rewrite)),
        Arc::new(rules::ForgetKeys),
    ]
}

/// A name, and a function that rewrites one node after its inputs. It must preserve the node's column names and types.
#[derive(Debug)]
struct Rule(&'static str, fn(LogicalPlan) -> Result<LogicalPlan>);

impl AnalyzerRule for Rule {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let rewrite = |node| check_time_limit().and_then(|()| self.1(node)).map(Transformed::yes);
        Ok(plan.transform_up_with_subqueries(rewrite)?.data)
    }

    fn name(&self) -> &str {
        self.0
    }
}

/// Returns the columns that the expressions of a node can use.
pub(crate) fn input_schema(node: &LogicalPlan) -> DFSchemaRef {
    match (node, &node.inputs()[..]) {
        (_, [input]) => Arc::clone(input.schema()),
        // Merging is slow, and these nodes have no expressions. Until the optimizer runs, `FROM a, b` is such a join.
        (LogicalPlan::Join(join), _) if join.on.is_empty() && join.filter.is_none() => {
            Arc::clone(&join.schema)
        }
        (LogicalPlan::Union(union), _) => Arc::clone(&union.schema),
        (_, inputs) => Arc::new(merge_schema(inputs)),
    }
}

/// Rewrites every subexpression of a node, from the leaves up, and preserves the names of the node's columns.
pub(crate) fn rewrite_expressions(
    node: LogicalPlan,
    mut rewrite: impl FnMut(Expr) -> Result<Expr>,
) -> Result<LogicalPlan> {
    rewrite_each(node, &mut rewrite)
}

/// All rules share this one copy of the traversal.
fn rewrite_each(
    node: LogicalPlan,
    rewrite: &mut dyn FnMut(Expr) -> Result<Expr>,
) -> Result<LogicalPlan> {
    let names = NamePreserver::new(&node);
    let mut rewrite = |expr: Expr| {
        let name = names.save(&expr);
        let rewritten = expr.transform_up(|expr| {
            // Finding the type of each operand of a very long expression can take minutes.
            check_time_limit()?;
            rewrite(expr).map(Transformed::yes)
        })?;
        Ok(rewritten.update_data(|expr| name.restore(expr)))
    };
    let rewritten = node.map_expressions(|expr| match expr {
        Expr::GroupingSet(_) => expr.map_children(&mut rewrite),
        expr => rewrite(expr),
    });
    Ok(rewritten?.data)
}

/// Replaces the inputs of a node with plans that may have further columns.
fn with_inputs(node: LogicalPlan, inputs: Vec<LogicalPlan>) -> Result<LogicalPlan> {
    let mut inputs = inputs.into_iter();
    let node = node.map_children(|own| Ok(Transformed::yes(inputs.next().unwrap_or(own))));
    node?.data.recompute_schema()
}

pub(crate) fn columns(node: &LogicalPlan) -> Vec<Expr> {
    node.schema().columns().into_iter().map(Expr::Column).collect()
}

fn project(input: LogicalPlan, values: Vec<Expr>) -> Result<LogicalPlan> {
    Projection::try_new(values, Arc::new(input)).map(LogicalPlan::Projection)
}

/// Returns whether a scan reads the previous iteration of a recursive query.
pub(crate) fn is_work_table(scan: &TableScan) -> bool {
    source_as_provider(&scan.source).is_ok_and(|it| it.is::<CteWorkTable>())
}

/// Simplifies an expression as the optimizer does.
pub(crate) fn simplified(expr: Expr, schema: &DFSchema) -> Result<Expr> {
    let protected = expr
        .transform_up(|it| {
            Ok(Transformed::yes(rules::simplifier::protect(counted::count_constant(it), schema)))
        })?
        .data;
    let context = SimplifyContext::builder().with_schema(Arc::new(schema.clone())).build();
    limit_folding(|| ExprSimplifier::new(context).simplify(protected))
}

/// Simplifies a bound expression of one row, as the optimizer does for the filters of a scan. Also compiles it, so that each
/// condition protects the operands after it.
///
/// # Errors
/// Fails if the expression has a column that `schema` lacks, or a constant part that fails.
pub fn row_expression(expr: Expr, schema: &DFSchema) -> Result<(Expr, Arc<dyn PhysicalExpr>)> {
    let simple = simplified(expr, schema)?;
    let guarded = guard_operands(simple.clone())?
        .transform_up(|it| Ok(Transformed::yes(rules::hidden_values::clear_masked(it, schema))))?
        .data;
    Ok((
        simple,
        create_physical_expr(
            &guarded,
            schema,
            &ExecutionProps::new(),
            &PhysicalPlanningContext::default(),
        )?,
    ))
}

/// Evaluates a bound expression that has no columns.
pub(crate) fn constant(expr: Expr) -> Result<ScalarValue> {
    let (schema, options) = (DFSchema::empty(), RecordBatchOptions::new().with_row_count(Some(1)));
    let row = RecordBatch::try_new_with_options(Arc::clone(schema.inner()), Vec::new(), &options)?;
    ScalarValue::try_from_array(&row_expression(expr, &schema)?.1.evaluate(&row)?.into_array(1)?, 0)
}
