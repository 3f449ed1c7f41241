//! Records as a table: what a plan sees of a log or of a file.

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
use crate::records::ScanTask;
use crate::scan::{Output, Scan};
use crate::schema::TableColumn;

/// Where the records of a table come from.
#[async_trait]
pub(crate) trait RecordSource: Debug + Send + Sync {
    /// Its name for people, which also tells it from others.
    fn name(&self) -> &str;

    /// Whether its records have partitions, offsets and times.
    fn is_log(&self) -> bool;

    /// The records within the bounds in `streams` streams, or fewer if there are not so many. A single stream has them in their
    /// order.
    async fn tasks(&self, bounds: &ScanBounds, streams: usize) -> Result<Vec<Arc<dyn ScanTask>>>;
}

/// The table.
#[derive(Debug)]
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
        let answer = |filter: &&Expr| {
            if self.origin.is_log() && ScanBounds::default().narrow(filter) {
                return TableProviderFilterPushDown::Exact;
            }
            TableProviderFilterPushDown::Inexact
        };
        Ok(filters.iter().map(answer).collect())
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
            if self.origin.is_log() && bounds.narrow(filter) {
                continue;
            }
            bounds.note(filter, self.origin.is_log());
            let condition = state.create_physical_expr(filter.clone(), &columns);
            // One that is wrong fails where it is checked.
            conditions.extend(
                condition
                    .ok()
                    .and_then(|condition| Condition::new(condition, (&self.columns, &self.schema))),
            );
        }
        let tasks = self.origin.tasks(&bounds, state.config().target_partitions()).await?;
        let all = (0..self.columns.len()).collect();
        let indexes = projection.unwrap_or(&all);
        let columns: Vec<_> = indexes.iter().map(|index| self.columns[*index].clone()).collect();
        let schema = Arc::new(self.schema.project(indexes)?);
        let output = Output { columns, schema };
        let name = self.origin.name().to_owned();
        let about = (bounds, conditions.into(), limit);
        Ok(Arc::new(Scan::new(name, output, about, tasks)))
    }
}
