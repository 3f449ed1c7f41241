//! Reads the instants of temporary and external tables in the session's time zone.
//!
//! The zone is part of an Arrow type, so such a table keeps the zone in which it was created.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::logical_expr::planner::{
    PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning,
};
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, cast};
use datafusion::sql::sqlparser::ast::TableFactor;

use super::table_functions::MarkerAlias;

const UNCONVERTED: MarkerAlias = MarkerAlias("$unconverted");

/// Casts the instants of tables to the zone with this name.
#[derive(Debug)]
pub(crate) struct ZonedTables(pub(crate) String);

impl ZonedTables {
    /// Converts the table of `COPY table TO`, which no relation planner sees. Other plans are returned as they are.
    pub(crate) fn convert_copied(&self, mut plan: LogicalPlan) -> Result<LogicalPlan> {
        if let LogicalPlan::Copy(copy) = &mut plan
            && let LogicalPlan::TableScan(scan) = &*copy.input
            && scan.projected_schema.fields().iter().any(|it| self.other_type(it).is_some())
        {
            copy.input = Arc::new(self.convert((*copy.input).clone())?);
        }
        Ok(plan)
    }

    fn convert(&self, scan: LogicalPlan) -> Result<LogicalPlan> {
        let columns = scan.schema().iter().map(|column @ (table, field)| {
            let Some(to) = self.other_type(field) else { return Expr::from(column) };
            cast(column.into(), to).alias_qualified(table.cloned(), field.name())
        });
        let columns: Vec<_> = columns.collect();
        LogicalPlanBuilder::from(scan).project(columns)?.build()
    }

    /// Returns the type that a column must be cast to, if it has instants in another zone.
    fn other_type(&self, field: &FieldRef) -> Option<DataType> {
        Some(in_zone(field.data_type(), &self.0)).filter(|it| it != field.data_type())
    }
}

impl RelationPlanner for ZonedTables {
    fn plan_relation(
        &self,
        mut table: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        let alias = match &mut table {
            TableFactor::Table { name, args: None, alias, .. }
                if !UNCONVERTED.is_in(alias.as_ref())
                    && let Ok(name) = context.object_name_to_table_reference(name.clone())
                    && let Ok(source) = context.context_provider().get_table_source(name)
                    && source.schema().fields().iter().any(|it| self.other_type(it).is_some()) =>
            {
                UNCONVERTED.replace(alias)
            }
            _ => return Ok(RelationPlanning::Original(Box::new(table))),
        };
        let plan = self.convert(context.plan(table)?.inputs()[0].clone())?;
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias))))
    }
}

/// Gives instants the session's zone, which determines their days and hours.
pub(crate) fn in_zone(data_type: &DataType, zone: &str) -> DataType {
    let part =
        |it: &FieldRef| Arc::new((**it).clone().with_data_type(in_zone(it.data_type(), zone)));
    match data_type {
        DataType::Timestamp(unit, Some(_)) => DataType::Timestamp(*unit, Some(zone.into())),
        DataType::List(item) => DataType::List(part(item)),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(part).collect()),
        other => other.clone(),
    }
}
