//! The plan node that reads the stored states of a materialized view.

use std::fmt;
use std::io::{Cursor, Read as _};
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::ipc::reader::FileReader;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, internal_err};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::execution_plan::ReplaceChildrenOptions;
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures_util::stream;

use crate::derived::DerivedFile;
use crate::error::{StateUnavailable, external};
use crate::scan::{leaf_plan_methods, properties};

/// A scan of states.
#[derive(Debug)]
pub(crate) struct StateScan {
    files: Vec<DerivedFile>,
    /// The number of records that the states cover.
    records: u64,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl StateScan {
    pub(crate) fn new(files: Vec<DerivedFile>, records: u64, schema: &SchemaRef) -> Self {
        let metrics = ExecutionPlanMetricsSet::new();
        Self { files, records, properties: properties(schema, 1), metrics }
    }
}

/// Reads the rows of a state file.
fn read(file: &DerivedFile, schema: &SchemaRef) -> Result<Vec<RecordBatch>, ArrowError> {
    let mut bytes = Vec::new();
    file.open()?.read_to_end(&mut bytes)?;
    let rows = FileReader::try_new(Cursor::new(bytes), None)?;
    // The column types must match, but nullability is taken from the plan's schema.
    rows.map(|rows| RecordBatch::try_new(Arc::clone(schema), rows?.columns().to_vec())).collect()
}

impl DisplayAs for StateScan {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "States: records={}, files={}", self.records, self.files.len())
    }
}

impl ExecutionPlan for StateScan {
    fn name(&self) -> &'static str {
        "States"
    }

    leaf_plan_methods!("states have no children");

    fn execute(&self, partition: usize, _: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let (schema, metrics) = (self.schema(), BaselineMetrics::new(&self.metrics, partition));
        let files = self.files.clone().into_iter();
        let rows = files.flat_map(move |file| {
            if let Ok(rows) = read(&file, &schema) {
                return rows.into_iter().map(Ok).collect();
            }
            // The file is corrupt, or another process has removed it. The retry recomputes the state.
            file.remove();
            vec![Err(external(StateUnavailable))]
        });
        let rows = rows.inspect(move |rows| {
            metrics.record_output(rows.as_ref().map_or(0, RecordBatch::num_rows));
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), stream::iter(rows))))
    }
}
