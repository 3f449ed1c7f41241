//! Turns the sort keys whose order `DataFusion` cannot recognize into columns.
//!
//! To find the order of an expression, `DataFusion` computes the range of each subexpression. That fails for keys such as
//! `sqrt(x) + 1` and `upper(s) < 'a'`. Rows that are sorted by such a key then count as unsorted, and the plan is rejected.

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::common::{Column, DFSchema, Result};
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::{Expr, LogicalPlan, Projection};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalSortExpr, create_physical_expr};

use crate::rewrites::rewrite_expressions;

/// Computes such keys in a projection below a sort, a window or an aggregate.
pub(super) fn project(mut node: LogicalPlan) -> Result<LogicalPlan> {
    let (LogicalPlan::Sort(_) | LogicalPlan::Window(_) | LogicalPlan::Aggregate(_)) = node else {
        return Ok(node);
    };
    let (input, schema) = (node.inputs()[0].clone(), Arc::clone(node.schema()));
    let mut keys = Keys { schema: input.schema(), projected: Vec::new() };
    if let LogicalPlan::Sort(sort) = &mut node {
        sort.expr.iter_mut().for_each(|it| keys.replace(&mut it.expr));
    } else {
        node = rewrite_expressions(node, |it| Ok(keys.replace_in_call(it)))?;
    }
    if keys.projected.is_empty() {
        return Ok(node);
    }
    let columns = |schema: &DFSchema| schema.columns().into_iter().map(Expr::Column);
    let named = keys.projected.into_iter().enumerate().map(|(index, it)| it.alias(name(index)));
    let below = columns(input.schema()).chain(named).collect();
    let below = LogicalPlan::Projection(Projection::try_new(below, Arc::new(input))?);
    let node = Arc::new(node.with_new_exprs(node.expressions(), vec![below])?);
    Projection::try_new_with_schema(columns(&schema).collect(), node, schema)
        .map(LogicalPlan::Projection)
}

struct Keys<'a> {
    schema: &'a DFSchema,
    projected: Vec<Expr>,
}

impl Keys<'_> {
    fn replace_in_call(&mut self, mut expr: Expr) -> Expr {
        match &mut expr {
            Expr::WindowFunction(call) => {
                call.params.partition_by.iter_mut().for_each(|it| self.replace(it));
                call.params.order_by.iter_mut().for_each(|it| self.replace(&mut it.expr));
            }
            Expr::AggregateFunction(call) => {
                // `first_value` would panic at a repeated key.
                let mut seen = HashSet::new();
                call.params.order_by.retain(|it| seen.insert(it.expr.clone()));
                call.params.order_by.iter_mut().for_each(|it| self.replace(&mut it.expr));
                // With `DISTINCT`, a key must equal an argument.
                call.params.args.iter_mut().for_each(|it| self.refer(it));
            }
            _ => {}
        }
        expr
    }

    fn replace(&mut self, key: &mut Expr) {
        if !self.projected.contains(key) && !self.is_recognized(key).unwrap_or(false) {
            self.projected.push(key.clone());
        }
        self.refer(key);
    }

    /// Replaces a value with its column, if it is projected.
    fn refer(&self, value: &mut Expr) {
        if let Some(index) = self.projected.iter().position(|it| it == value) {
            *value = Column::from_name(name(index)).into();
        }
    }

    /// Returns whether rows that are sorted by a key count as sorted by it.
    fn is_recognized(&self, key: &Expr) -> Result<bool> {
        let context = PhysicalPlanningContext::default();
        let key = create_physical_expr(key, self.schema, &ExecutionProps::new(), &context)?;
        let order = [PhysicalSortExpr::new_default(key)];
        EquivalenceProperties::new_with_orderings(Arc::clone(self.schema.inner()), [order.clone()])
            .ordering_satisfy(order)
    }
}

fn name(index: usize) -> String {
    format!("__sort_key_{index}")
}
