//! Changes each table, view or subquery of a statement after it has been planned, and before the enclosing query is.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use datafusion::common::Result;
use datafusion::logical_expr::planner::{
    PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning,
};
use datafusion::sql::sqlparser::ast::TableFactor;

use super::field_names::name_fields;
use super::keys::forget_keys;

/// The changes that are made to relations.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RelationChanges {
    pub(crate) forgets_keys: bool,
    pub(crate) names_fields: bool,
}

/// A planner for one statement. It must be the first planner.
#[derive(Debug)]
pub(crate) struct ChangedRelations {
    changes: RelationChanges,
    /// Whether the next call is this planner's own request to plan the relation as usual.
    is_delegating: AtomicBool,
}

impl ChangedRelations {
    pub(crate) fn new(changes: RelationChanges) -> Self {
        Self { changes, is_delegating: AtomicBool::new(false) }
    }
}

impl RelationPlanner for ChangedRelations {
    fn plan_relation(
        &self,
        table: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        if !matches!(table, TableFactor::Table { .. } | TableFactor::Derived { .. })
            || self.is_delegating.fetch_not(Relaxed)
        {
            return Ok(RelationPlanning::Original(Box::new(table)));
        }
        let mut plan = context.plan(table)?;
        if self.changes.names_fields {
            plan = name_fields(plan)?;
        }
        if self.changes.forgets_keys {
            plan = forget_keys(plan)?;
        }
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, None))))
    }
}
