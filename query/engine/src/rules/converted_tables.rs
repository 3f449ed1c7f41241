//! Converts the columns of temporary and external tables whose Arrow types would be misread.
//!
//! The zone of instants is part of their type, so such a table keeps the zone in which it was created. A file can have text of the
//! type that stands for `jsonb`.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::planner::{
    PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning,
};
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, TableSource, cast};
use datafusion::sql::sqlparser::ast::TableFactor;

use super::table_functions::MarkerAlias;
use crate::file::listing_table;
use crate::json::JSONB;

const UNCONVERTED: MarkerAlias = MarkerAlias("$unconverted");

/// Converts the columns of tables. Instants get the zone with this name, if there is one.
#[derive(Debug)]
pub(crate) struct ConvertedTables(pub(crate) Option<String>);

impl ConvertedTables {
    /// Converts the table of `COPY table TO`, which no relation planner sees. Other plans are returned as they are.
    pub(crate) fn convert_copied(&self, mut plan: LogicalPlan) -> Result<LogicalPlan> {
        if let LogicalPlan::Copy(copy) = &mut plan
            && let LogicalPlan::TableScan(scan) = &*copy.input
            && self.converts(&scan.source)
        {
            copy.input = Arc::new(self.convert((*copy.input).clone(), &scan.source)?);
        }
        Ok(plan)
    }

    fn converts(&self, source: &Arc<dyn TableSource>) -> bool {
        source.schema().fields().iter().any(|it| self.other_type(it, source).is_some())
    }

    fn convert(&self, scan: LogicalPlan, source: &Arc<dyn TableSource>) -> Result<LogicalPlan> {
        let columns = scan.schema().iter().map(|column @ (table, field)| {
            let Some(to) = self.other_type(field, source) else { return Expr::from(column) };
            cast(column.into(), to).alias_qualified(table.cloned(), field.name())
        });
        let columns: Vec<_> = columns.collect();
        LogicalPlanBuilder::from(scan).project(columns)?.build()
    }

    /// Returns the type that a column must be cast to, if any.
    fn other_type(&self, field: &FieldRef, source: &Arc<dyn TableSource>) -> Option<DataType> {
        let own = field.data_type();
        let mut to = self.0.as_ref().map_or_else(|| own.clone(), |zone| in_zone(own, zone));
        if source_as_provider(source).is_ok_and(|it| listing_table(&*it).is_some()) {
            to = without_jsonb(&to);
        }
        (to != *own).then_some(to)
    }
}

impl RelationPlanner for ConvertedTables {
    fn plan_relation(
        &self,
        mut table: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        let (alias, source) = match &mut table {
            TableFactor::Table { name, args: None, alias, .. }
                if !UNCONVERTED.is_in(alias.as_ref())
                    && let Ok(name) = context.object_name_to_table_reference(name.clone())
                    && let Ok(source) = context.context_provider().get_table_source(name)
                    && self.converts(&source) =>
            {
                (UNCONVERTED.replace(alias), source)
            }
            _ => return Ok(RelationPlanning::Original(Box::new(table))),
        };
        let plan = self.convert(context.plan(table)?.inputs()[0].clone(), &source)?;
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias))))
    }
}

/// Gives instants the session's zone, which determines their days and hours.
pub(crate) fn in_zone(data_type: &DataType, zone: &str) -> DataType {
    replace_scalars(data_type, &|own| match own {
        DataType::Timestamp(unit, Some(_)) => Some(DataType::Timestamp(*unit, Some(zone.into()))),
        _ => None,
    })
}

/// Replaces [`JSONB`] with the usual type of text. In a file, it is the type that pandas and Polars use for all text.
pub(crate) fn without_jsonb(data_type: &DataType) -> DataType {
    replace_scalars(data_type, &|own| (*own == JSONB).then_some(DataType::Utf8View))
}

/// Replaces scalar types at any depth. A dictionary whose values change is unpacked.
pub(crate) fn replace_scalars(
    data_type: &DataType,
    replace: &dyn Fn(&DataType) -> Option<DataType>,
) -> DataType {
    let part = |it: &FieldRef| {
        Arc::new((**it).clone().with_data_type(replace_scalars(it.data_type(), replace)))
    };
    match data_type {
        DataType::Dictionary(_, values) => replace(values),
        other => map_parts(other, part).or_else(|| replace(other)),
    }
    .unwrap_or_else(|| data_type.clone())
}

/// Replaces the fields of a list, a map or a struct. Returns `None` for other types.
pub(crate) fn map_parts(
    data_type: &DataType,
    part: impl Fn(&FieldRef) -> FieldRef,
) -> Option<DataType> {
    Some(match data_type {
        DataType::List(item) => DataType::List(part(item)),
        DataType::LargeList(item) => DataType::LargeList(part(item)),
        DataType::FixedSizeList(item, len) => DataType::FixedSizeList(part(item), *len),
        DataType::Map(entries, is_sorted) => DataType::Map(part(entries), *is_sorted),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(part).collect()),
        _ => return None,
    })
}
