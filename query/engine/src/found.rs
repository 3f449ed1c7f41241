//! The tables of a statement that no statement has made: logs and files.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::catalog::TableProvider;
use datafusion::common::TableReference;
use datafusion::logical_expr::LogicalPlan;

use crate::file::Files;
use crate::log::Log;
use crate::materialized::View;
use crate::schema::RecordSchema;
use crate::table::RecordTable;
use crate::usage::Usage;

/// A table that a statement names and that no statement has made.
pub(crate) enum ResolvedTable {
    /// A log, and what its records are like.
    Log(Log, RecordSchema),
    /// Files of text, and what their records are like.
    Files(Files, RecordSchema),
    /// A file that is read by `DataFusion` itself.
    Binary(Arc<dyn TableProvider>),
    /// A materialized view, whose logs are among the tables.
    View(View),
}

impl ResolvedTable {
    /// Returns the table with the column types that `usage` needs, or `None` for a view, which must be planned first.
    /// A log also gets the `declared` fields that none of its records has.
    pub(crate) fn provider(
        &self,
        usage: &Usage,
        declared: &[String],
        time_zone: &str,
    ) -> Option<Arc<dyn TableProvider>> {
        let is_structured = |name: &str| usage.is_structured(name);
        Some(match self {
            Self::Log(log, schema) => {
                let mut schema = schema.clone();
                for field in declared {
                    if !schema.fields.names().any(|name| name.eq_ignore_ascii_case(field)) {
                        schema.fields.add_null_field(field);
                    }
                }
                let columns = schema.log_columns(&is_structured, time_zone);
                Arc::new(RecordTable::new(Arc::new(log.clone()), columns))
            }
            Self::Files(files, schema) => Arc::new(RecordTable::new(
                Arc::new(files.clone()),
                schema.file_columns(&is_structured),
            )),
            Self::Binary(table) => Arc::clone(table),
            Self::View(_) => return None,
        })
    }
}

/// The tables of a statement that are there for it alone.
pub(crate) type Tables = BTreeMap<TableReference, ResolvedTable>;

/// Whether a plan only picks from the rows of one table. Then one stream reads it, so that the rows come in the order of the log, and
/// a limit gives the same ones each time.
pub(crate) fn is_in_order(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::TableScan(_) => true,
        LogicalPlan::Projection(_)
        | LogicalPlan::Filter(_)
        | LogicalPlan::Limit(_)
        | LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Explain(_)
        | LogicalPlan::Analyze(_)
        | LogicalPlan::Copy(_) => plan.inputs().iter().all(|input| is_in_order(input)),
        _ => false,
    }
}
