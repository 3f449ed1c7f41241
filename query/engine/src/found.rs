//! The tables of a statement that no statement has made: logs and files.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::catalog::TableProvider;
use datafusion::common::TableReference;
use datafusion::logical_expr::LogicalPlan;

use crate::file::Files;
use crate::log::Log;
use crate::materialized::View;
use crate::shape::RecordSchema;
use crate::table::{RecordSource, RecordTable};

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
    /// Where the records come from, and what they are like.
    pub(crate) fn records(&mut self) -> Option<(&dyn RecordSource, &mut RecordSchema)> {
        match self {
            Self::Log(log, shape) => Some((log, shape)),
            Self::Files(files, shape) => Some((files, shape)),
            Self::Binary(_) | Self::View(_) => None,
        }
    }

    /// It as a table; a view has to be planned for that.
    pub(crate) fn table(&self, is_whole: bool) -> Result<Arc<dyn TableProvider>, &View> {
        let (origin, shape): (Arc<dyn RecordSource>, _) = match self {
            Self::Log(log, shape) => (Arc::new(log.clone()), shape),
            Self::Files(files, shape) => (Arc::new(files.clone()), shape),
            Self::Binary(table) => return Ok(Arc::clone(table)),
            Self::View(view) => return Err(view),
        };
        Ok(Arc::new(RecordTable::new(origin, shape.clone(), is_whole)))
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
