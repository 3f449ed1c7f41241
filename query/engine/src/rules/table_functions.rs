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

/// The alias with which a call is handed to the default planner.
const UNNAMED: &str = "$call";

#[derive(Debug)]
pub(crate) struct NameTableFunctions;

impl RelationPlanner for NameTableFunctions {
    fn plan_relation(
        &self,
        mut table: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        let alias = match &mut table {
            TableFactor::Table { args: Some(_), alias, .. }
            | TableFactor::Function { alias, .. }
                if alias.as_ref().is_none_or(|it| it.name.value != UNNAMED) =>
            {
                let name = Ident::with_quote('"', UNNAMED);
                alias.replace(TableAlias { explicit: true, name, columns: Vec::new(), at: None })
            }
            _ => return Ok(RelationPlanning::Original(Box::new(table))),
        };
        let call = TableReference::bare(table.to_string());
        let planned = context.plan(table)?;
        let [LogicalPlan::TableScan(scan)] = planned.inputs()[..] else {
            return internal_err!("the call {call} is not a scan");
        };
        let renamed = LogicalPlanBuilder::scan(call, scan.source.clone(), None)?;
        let plan = renamed.alias(scan.table_name.clone())?.build()?;
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias))))
    }
}
