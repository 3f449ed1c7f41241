//! The `DataFusion` table provider for the records of logs and text files.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::arrow::datatypes::{Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_plan::ExecutionPlan;

use crate::bounds::ScanBounds;
use crate::condition::Condition;
use crate::log::Log;
use crate::records::ScanTask;
use crate::scan::{Output, Scan};
use crate::schema::TableColumn;
use crate::search::log_index::{ScanRequest, indexed_tasks};

/// A source of records: a log or a set of files.
#[async_trait]
pub(crate) trait RecordSource: Debug + Send + Sync {
    /// Returns the display name, which is also unique among the sources.
    fn name(&self) -> &str;

    /// Returns the log, if the records have partitions, offsets and times.
    fn as_log(&self) -> Option<&Log> {
        None
    }

    /// Returns a source that is cheaper to read because it needs to provide only `columns`, if there is one.
    fn projected(&self, _columns: &[TableColumn]) -> Option<Arc<dyn RecordSource>> {
        None
    }

    /// Divides the records within `bounds` among at most `streams` tasks. A single task returns the records in order.
    async fn tasks(&self, bounds: &ScanBounds, streams: usize) -> Result<Vec<Arc<dyn ScanTask>>>;
}

/// An extension of a session's configuration that gives a scan of a log all streams, even if some read nothing.
pub(crate) struct AllStreams;

/// A table over a [`RecordSource`].
#[derive(Clone, Debug)]
pub(crate) struct RecordTable {
    origin: Arc<dyn RecordSource>,
    columns: Vec<TableColumn>,
    schema: SchemaRef,
}

impl RecordTable {
    pub(crate) fn new(origin: Arc<dyn RecordSource>, columns: Vec<TableColumn>) -> Self {
        let fields: Vec<_> = columns.iter().map(|column| Arc::clone(&column.field)).collect();
        Self { origin, columns, schema: Arc::new(Schema::new(fields)) }
    }

    pub(crate) fn is_log(&self) -> bool {
        self.origin.as_log().is_some()
    }
}

#[async_trait]
impl TableProvider for RecordTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> Result<Vec<TableProviderFilterPushDown>> {
        let pushdown = |filter: &&Expr| {
            if self.origin.as_log().is_some() && ScanBounds::default().narrow(filter) {
                return TableProviderFilterPushDown::Exact;
            }
            TableProviderFilterPushDown::Inexact
        };
        Ok(filters.iter().map(pushdown).collect())
    }

    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let (mut bounds, mut conditions) = (ScanBounds::default(), Vec::new());
        let columns = DFSchema::try_from(Arc::clone(&self.schema))?;
        for filter in filters {
            if !(self.is_log() && bounds.narrow(filter)) {
                bounds.note(filter, self.is_log());
                bounds.note_times(filter, &self.columns);
            }
            let condition = state.create_physical_expr(filter.clone(), &columns);
            // An invalid condition is ignored here, and fails in the filter that evaluates it.
            conditions.extend(
                condition
                    .ok()
                    .and_then(|condition| Condition::new(condition, (&self.columns, &self.schema))),
            );
        }
        let request = ScanRequest {
            session: state,
            columns: &self.columns,
            schema: &columns,
            filters,
            bounds: &bounds,
        };
        let narrowed = match self.origin.as_log() {
            Some(log) => Box::pin(indexed_tasks(log, request)).await?,
            None => None,
        };
        let all = (0..self.columns.len()).collect();
        let indexes = projection.unwrap_or(&all);
        let columns: Vec<_> = indexes.iter().map(|index| self.columns[*index].clone()).collect();
        let origin = self.origin.projected(&columns).unwrap_or_else(|| Arc::clone(&self.origin));
        let is_divisible = narrowed.is_none();
        let streams = state.config().target_partitions();
        let mut tasks = match narrowed {
            Some(tasks) => tasks,
            None => origin.tasks(&bounds, streams).await?,
        };
        let log = origin.as_log().filter(|_| is_divisible).cloned().map(Arc::new);
        if let (Some(log), Some(_)) = (&log, state.config().get_extension::<AllStreams>()) {
            tasks.resize_with(streams, || Arc::new(log.task(Vec::new())));
        }
        let schema = Arc::new(self.schema.project(indexes)?);
        let output = Output { columns, schema };
        let name = self.origin.name().to_owned();
        let about = (bounds, conditions.into(), limit);
        Ok(Arc::new(Scan::new(name, output, about, tasks).with_log(log)))
    }
}
