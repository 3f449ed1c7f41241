//! Applies the time limit of a query to its planning, which never yields.
//!
//! The limit is checked between steps. The longest step finds the type of an expression: `DataFusion` formats the name of each of its
//! subexpressions, which takes quadratic time for a chain of operators. A statement for which that alone would take a large part of
//! the limit is rejected before planning.

use std::ops::ControlFlow::{self, Continue};
use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::LogicalPlan;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::optimizer::{ApplyOrder, Optimizer, OptimizerConfig, OptimizerRule};
use datafusion::physical_optimizer::{PhysicalOptimizerContext, PhysicalOptimizerRule};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, Value, VisitorMut};

use crate::bridge::{check_time_limit, time_limit};
use crate::error::external;
use crate::failure::{Failure, Status};
use crate::limits::PLANNING_NAMES_PER_SECOND;
use crate::statement::visit;

type Plan = Arc<dyn ExecutionPlan>;

/// Fails if a statement is so deeply nested that planning it would exceed the time limit.
pub(crate) fn check_planning_time(statement: &mut Statement) -> Result<()> {
    let Some(limit) = time_limit() else { return Ok(()) };
    let mut cost = NamingCost::default();
    visit(statement, &mut cost);
    if u128::from(cost.names) * 1000 <= PLANNING_NAMES_PER_SECOND * limit.as_millis() {
        return Ok(());
    }
    let limit = humantime::format_duration(limit);
    let text = format!("the expressions are too deeply nested to be planned within {limit}");
    let failure = Failure::new(Status::Failure, text).with_sqlstate("54001");
    Err(external(failure.hint(
        "group a long chain of operators with parentheses, or raise the setting query.max_time",
    )))
}

/// Counts how often a node is formatted to find the types of the expressions: once for each of its ancestors.
#[derive(Default)]
struct NamingCost {
    depth: u64,
    names: u64,
}

impl NamingCost {
    /// A chain of `AND` or `OR` is [balanced](super::chains), and parentheses are not part of a plan.
    fn adds_depth(expr: &Expr) -> bool {
        use BinaryOperator::{And, Or};
        !matches!(expr, Expr::BinaryOp { op: And | Or, .. } | Expr::Nested(_))
    }
}

impl VisitorMut for NamingCost {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let weight = match expr {
            // The signature is also matched with the types of the arguments.
            Expr::Function(_) => 8,
            Expr::Value(it) if let Value::SingleQuotedString(text) = &it.value => {
                1 + text.len() as u64 / 256
            }
            _ => 1,
        };
        self.names += weight * self.depth;
        self.depth += u64::from(Self::adds_depth(expr));
        Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        self.depth -= u64::from(Self::adds_depth(expr));
        Continue(())
    }
}

/// Checks the limit at each operator. It must precede the planners that handle operators.
#[derive(Debug)]
pub(crate) struct TimeLimitedOperators;

impl ExprPlanner for TimeLimitedOperators {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        _: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        check_time_limit().map(|()| PlannerResult::Original(expr))
    }
}

/// A rule that fails instead of starting after the time limit.
#[derive(Debug)]
pub(super) struct TimeLimited<R>(pub(super) R);

/// Returns the rules of `DataFusion`'s logical optimizer. Most of them check the limit at each node.
pub(crate) fn optimizer_rules() -> Vec<Arc<dyn OptimizerRule + Send + Sync>> {
    Optimizer::new().rules.into_iter().map(|it| Arc::new(TimeLimited(it)) as _).collect()
}

impl OptimizerRule for TimeLimited<Arc<dyn OptimizerRule + Send + Sync>> {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        check_time_limit()?;
        self.0.rewrite(plan, config)
    }
}

impl PhysicalOptimizerRule for TimeLimited<Arc<dyn PhysicalOptimizerRule + Send + Sync>> {
    fn optimize(&self, plan: Plan, config: &ConfigOptions) -> Result<Plan> {
        check_time_limit()?;
        self.0.optimize(plan, config)
    }

    fn optimize_with_context(
        &self,
        plan: Plan,
        context: &dyn PhysicalOptimizerContext,
    ) -> Result<Plan> {
        check_time_limit()?;
        self.0.optimize_with_context(plan, context)
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_check(&self) -> bool {
        self.0.schema_check()
    }
}
