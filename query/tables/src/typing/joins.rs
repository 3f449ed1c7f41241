//! Puts the shared columns of `JOIN … USING` and `NATURAL JOIN` first in `SELECT *`.
//!
//! [`mark`] puts such joins in parentheses with a special alias, and [`plan`] reorders their columns.

use datafusion::common::{Column, JoinConstraint, Result};
use datafusion::logical_expr::planner::RelationPlannerContext;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder};
use datafusion::sql::sqlparser::ast::{
    self, JoinOperator, Select, SelectItem, TableAlias, TableFactor, TableWithJoins,
};

use crate::dialect::quoted;

const SHARED_FIRST: &str = "$shared first";

pub(super) fn mark(select: &mut Select) {
    if !select.projection.iter().any(|it| matches!(it, SelectItem::Wildcard(_))) {
        return;
    }
    for from in select.from.iter_mut().filter(|it| shares_columns(it)) {
        let alias = TableAlias {
            explicit: true,
            name: quoted(SHARED_FIRST),
            columns: Vec::new(),
            at: None,
        };
        let table_with_joins = Box::new(from.clone());
        from.relation = TableFactor::NestedJoin { table_with_joins, alias: Some(alias) };
        from.joins.clear();
    }
}

/// The engine has already rewritten right and full joins to use `ON`.
fn shares_columns(from: &TableWithJoins) -> bool {
    use JoinOperator::{Inner, Join, Left, LeftOuter};
    use ast::JoinConstraint::{Natural, Using};
    let is_nested = |table: &TableFactor| matches!(table, TableFactor::NestedJoin { table_with_joins, .. } if shares_columns(table_with_joins));
    is_nested(&from.relation)
        || from.joins.iter().any(|join| match &join.join_operator {
            Join(it) | Inner(it) | Left(it) | LeftOuter(it) if matches!(it, Using(_) | Natural) => {
                true
            }
            _ => is_nested(&join.relation),
        })
}

/// Plans a table if it is a marked join.
pub(super) fn plan(
    table: &TableFactor,
    context: &mut dyn RelationPlannerContext,
) -> Result<Option<LogicalPlan>> {
    let TableFactor::NestedJoin { table_with_joins, alias: Some(alias) } = table else {
        return Ok(None);
    };
    if alias.name.value != SHARED_FIRST {
        return Ok(None);
    }
    let table_with_joins = table_with_joins.clone();
    let join = context.plan(TableFactor::NestedJoin { table_with_joins, alias: None })?;
    let columns = ordered_columns(&join).into_iter().map(Expr::Column);
    LogicalPlanBuilder::from(join).project(columns)?.build().map(Some)
}

/// Returns all columns of a join. `*` omits the second copy of each shared column.
fn ordered_columns(plan: &LogicalPlan) -> Vec<Column> {
    let LogicalPlan::Join(join) = plan else { return plan.schema().columns() };
    let mut columns = [ordered_columns(&join.left), ordered_columns(&join.right)].concat();
    columns.retain(|it| join.schema.has_column(it));
    if join.join_constraint == JoinConstraint::Using {
        let shared: Vec<_> = join.on.iter().filter_map(|it| it.0.try_as_col()).collect();
        columns.sort_by_key(|column| {
            shared.iter().position(|it| it.name == column.name).unwrap_or(shared.len())
        });
    }
    columns
}
