//! Names the scan of a table function after the whole call.
//!
//! `DataFusion` names it after the function, and compares scans without their sources. It would take the subqueries on
//! `generate_series(1, 3)` and on `generate_series(1, 4)` for one, and evaluate only the first.

use datafusion::common::{Result, TableReference, internal_err};
use datafusion::logical_expr::planner::{
    PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning,
};
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder};
use datafusion::sql::sqlparser::ast::{Ident, TableAlias, TableFactor};

use super::series;
use crate::bridge::check_time_limit;

const UNNAMED: MarkerAlias = MarkerAlias("$call");

/// The alias with which a relation planner passes a table to the other planners, so that it does not plan that table again.
pub(super) struct MarkerAlias(pub(super) &'static str);

impl MarkerAlias {
    pub(super) fn is_in(&self, alias: Option<&TableAlias>) -> bool {
        alias.is_some_and(|it| it.name.value == self.0)
    }

    /// Puts the marker in the place of an alias, and returns that alias.
    pub(super) fn replace(&self, alias: &mut Option<TableAlias>) -> Option<TableAlias> {
        let name = Ident::with_quote('"', self.0);
        alias.replace(TableAlias { explicit: true, name, columns: Vec::new(), at: None })
    }
}

#[derive(Debug)]
pub(crate) struct NameTableFunctions;

impl RelationPlanner for NameTableFunctions {
    fn plan_relation(
        &self,
        mut table: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        // Every table of a statement passes through this planner.
        check_time_limit()?;
        let alias = match &mut table {
            TableFactor::Table { args: Some(_), alias, .. }
            | TableFactor::Function { alias, .. }
                if !UNNAMED.is_in(alias.as_ref()) =>
            {
                UNNAMED.replace(alias)
            }
            _ => return Ok(RelationPlanning::Original(Box::new(table))),
        };
        let plan = match series::plan(&table, context)? {
            Some(series) => series,
            None => plan_call(table, context)?,
        };
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias))))
    }
}

fn plan_call(table: TableFactor, context: &mut dyn RelationPlannerContext) -> Result<LogicalPlan> {
    let call = TableReference::bare(table.to_string());
    let planned = context.plan(table)?;
    let [LogicalPlan::TableScan(scan)] = planned.inputs()[..] else {
        return internal_err!("the call {call} is not a scan");
    };
    let renamed = LogicalPlanBuilder::scan(call, scan.source.clone(), None)?;
    renamed.alias(scan.table_name.clone())?.build()
}
