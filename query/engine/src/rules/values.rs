//! Plans `VALUES` with subqueries, whose rows `DataFusion` would evaluate while it plans them.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::TreeNode as _;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, Union, cast, ident, lit};

const POSITION: &str = "__position";

/// Replaces such a node with a sorted union of its rows.
pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let LogicalPlan::Values(values) = &node else { return Ok(node) };
    let is_subquery = |it: &Expr| {
        Ok(matches!(
            it,
            Expr::ScalarSubquery(_)
                | Expr::Exists(_)
                | Expr::InSubquery(_)
                | Expr::SetComparison(_)
        ))
    };
    if !values.values.iter().flatten().any(|it| it.exists(is_subquery).unwrap_or(false)) {
        return Ok(node);
    }
    let rows = values.values.iter().zip(0_i64..).map(|(row, position)| {
        let columns = row.iter().zip(values.schema.fields());
        let columns = columns
            .map(|(it, field)| cast(it.clone(), field.data_type().clone()).alias(field.name()));
        let columns = columns.chain([lit(position).alias(POSITION)]);
        LogicalPlanBuilder::empty(true).project(columns)?.build().map(Arc::new)
    });
    let rows = rows.collect::<Result<Vec<_>>>()?;
    let all = match &rows[..] {
        [only] => LogicalPlan::clone(only),
        _ => LogicalPlan::Union(Union::try_new(rows)?),
    };
    let columns = values
        .schema
        .iter()
        .map(|(table, it)| ident(it.name()).alias_qualified(table.cloned(), it.name()));
    LogicalPlanBuilder::from(all)
        .sort([ident(POSITION).sort(true, false)])?
        .project(columns)?
        .build()
}
