//! Scans the Parquet file of a database table, through the same cache of decoded columns as the copies of logs.

use std::sync::Arc;
use std::{fmt, io};

use datafusion::arrow::array::{RecordBatch, RecordBatchOptions, new_null_array};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{FieldRef, Schema};
use datafusion::catalog::Session;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{
    DFSchema, DataFusionError, Result, Statistics, exec_datafusion_err, internal_err,
};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::Expr;
use datafusion::parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReaderBuilder,
};
use datafusion::parquet::file::metadata::ParquetMetaData;
use datafusion::parquet::file::statistics::Statistics as ChunkStatistics;
use datafusion::physical_plan::execution_plan::ReplaceChildrenOptions;
use datafusion::physical_plan::metrics::{
    BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet, RecordOutput as _,
};
use datafusion::physical_plan::statistics::StatisticsArgs;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties as _, PhysicalExpr,
    PlanProperties,
};
use futures_util::{TryStreamExt as _, stream};

use super::CopyCache;
use super::decoded::{ColumnCache, ColumnReader, FileVersion};
use crate::bridge::give_way;
use crate::condition::{Condition, groups};
use crate::derived::{CheckedFile, DerivedReader};
use crate::joins::IntegerBounds;
use crate::json::Kind;
use crate::operators::{BatchSize, row_bytes};
use crate::scan::{BATCH_ROWS, estimate, leaf_plan_methods, properties};
use crate::schema::{Source, TableColumn};

/// The footer of a Parquet file whose columns are not nested.
#[derive(Clone, Debug)]
pub struct ColumnFile {
    version: FileVersion,
    metadata: ArrowReaderMetadata,
    batch_rows: usize,
}

/// A column of a scan.
#[derive(Clone, Debug)]
pub struct FileColumn {
    /// Its name in the file. If the file lacks it, it is null.
    pub stored: String,
    /// Its name and type in the plan.
    pub field: FieldRef,
}

/// A scan of some row groups. Its streams take them in turn, so each gets its share of a range of keys.
#[derive(Clone, Debug)]
pub(crate) struct FileScanExec {
    table: String,
    file: ColumnFile,
    content: CheckedFile,
    cache: ColumnCache,
    columns: Vec<FileColumn>,
    groups: Vec<usize>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl ColumnFile {
    /// Reads the footer of a file. Its scans will have batches of about `batch_bytes`.
    ///
    /// # Errors
    /// Fails if the file is corrupt.
    pub fn new(content: &CheckedFile, batch_bytes: usize) -> io::Result<Self> {
        let metadata = ArrowReaderMetadata::load(
            &DerivedReader::plain(content.clone()),
            ArrowReaderOptions::default(),
        )?;
        let batch_rows = BatchSize { rows: BATCH_ROWS, bytes: batch_bytes }
            .rows_of(row_bytes(metadata.metadata(), &|_| true));
        Ok(Self { version: content.version()?, metadata, batch_rows })
    }

    /// Returns a plan that reads the row groups in which `filters` may hold. It does not apply them to the rows.
    ///
    /// # Errors
    /// Fails if two columns have the same name.
    pub fn scan(
        &self,
        (table, content): (&str, CheckedFile),
        columns: Vec<FileColumn>,
        filters: &[Expr],
        session: &dyn Session,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let schema = Arc::new(Schema::new(
            columns.iter().map(|it| Arc::clone(&it.field)).collect::<Vec<_>>(),
        ));
        let (wanted, names) = (
            columns.iter().map(|it| table_column(&it.stored, &it.field)),
            DFSchema::try_from(Arc::clone(&schema))?,
        );
        let wanted: Vec<_> = wanted.collect();
        let conditions = filters.iter().filter_map(|it| {
            Condition::new(
                session.create_physical_expr(it.clone(), &names).ok()?,
                (&wanted, &schema),
            )
        });
        let stored: Vec<_> =
            self.metadata.schema().fields().iter().map(|it| table_column(it.name(), it)).collect();
        let groups = groups(&self.builder(&content), &stored, &conditions.collect::<Vec<_>>());
        // A scan that is larger than the cache would only displace other columns.
        let rows = usize::try_from(self.rows(&groups)).unwrap_or(usize::MAX);
        let bytes = rows.saturating_mul(row_bytes(self.metadata.metadata(), &|name| {
            columns.iter().any(|it| it.stored == name)
        }));
        let cache = session
            .config()
            .get_extension::<CopyCache>()
            .map(|it| it.columns.clone())
            .filter(|it| bytes <= it.bytes_max);
        Ok(Arc::new(FileScanExec {
            table: table.to_owned(),
            file: self.clone(),
            content,
            cache: cache.unwrap_or_default(),
            properties: properties(
                &schema,
                session.config().target_partitions().min(groups.len()).max(1),
            ),
            columns,
            groups,
            metrics: ExecutionPlanMetricsSet::new(),
        }))
    }

    fn builder(&self, content: &CheckedFile) -> ParquetRecordBatchReaderBuilder<DerivedReader> {
        ParquetRecordBatchReaderBuilder::new_with_metadata(
            DerivedReader::plain(content.clone()),
            self.metadata.clone(),
        )
    }

    fn rows(&self, groups: &[usize]) -> u64 {
        groups
            .iter()
            .map(|it| self.metadata.metadata().row_group(*it).num_rows().cast_unsigned())
            .sum()
    }
}

/// Describes a column so that a [`Condition`] finds it by its stored name. The kind only has to be the same for all.
fn table_column(stored: &str, field: &FieldRef) -> TableColumn {
    TableColumn {
        source: Source::Field(vec![stored.to_owned()], Kind::Text),
        field: Arc::clone(field),
    }
}

/// Returns the bounds of a column in some row groups, if it has integers or dates.
pub(super) fn integer_bounds(
    file: &ParquetMetaData,
    path: &[String],
    groups: &[usize],
) -> IntegerBounds {
    let leaves = file.file_metadata().schema_descr().columns();
    let leaf =
        leaves.iter().position(|it| it.path().parts() == path && it.type_precision() <= 0)?;
    let bounds = groups.iter().filter_map(|group| {
        match file.row_group(*group).column(leaf).statistics()? {
            ChunkStatistics::Int32(it) => Some(((*it.min_opt()?).into(), (*it.max_opt()?).into())),
            ChunkStatistics::Int64(it) => Some((*it.min_opt()?, *it.max_opt()?)),
            _ => None,
        }
    });
    bounds.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
}

impl FileScanExec {
    pub(crate) fn integer_bounds(&self, column: usize) -> IntegerBounds {
        integer_bounds(
            self.file.metadata.metadata(),
            std::slice::from_ref(&self.columns[column].stored),
            &self.groups,
        )
    }

    fn is_stored(&self, column: &FileColumn) -> bool {
        self.file.metadata.schema().index_of(&column.stored).is_ok()
    }

    /// Returns the batches of a row group.
    fn read(self: Arc<Self>, group: usize) -> Result<impl Iterator<Item = Result<RecordBatch>>> {
        let paths: Vec<_> = self
            .columns
            .iter()
            .filter(|it| self.is_stored(it))
            .map(|it| std::slice::from_ref(&it.stored))
            .collect();
        let reader = ColumnReader::new(
            &self.cache,
            (&self.file.version, self.file.builder(&self.content)),
            vec![group],
            &paths,
            self.file.batch_rows,
        );
        let mut reader = reader.ok_or_else(|| {
            exec_datafusion_err!("the columnar file of `{}` is invalid", self.table)
        })?;
        let are_stored: Vec<_> = self.columns.iter().map(|it| self.is_stored(it)).collect();
        Ok(std::iter::from_fn(move || reader.next().transpose()).map(move |batch| {
            let (rows, arrays) = batch?;
            let mut arrays = arrays.into_iter();
            let columns = self.columns.iter().zip(&are_stored).map(|(column, is_stored)| {
                let (array, wanted) =
                    (is_stored.then(|| arrays.next()).flatten(), column.field.data_type());
                array.map_or_else(
                    || Ok(new_null_array(wanted, rows)),
                    |it| if it.data_type() == wanted { Ok(it) } else { cast(&it, wanted) },
                )
            });
            let options = RecordBatchOptions::new().with_row_count(Some(rows));
            Ok(RecordBatch::try_new_with_options(
                self.schema(),
                columns.collect::<Result<_, _>>()?,
                &options,
            )?)
        }))
    }
}

impl DisplayAs for FileScanExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = self.file.metadata.metadata().num_row_groups();
        write!(
            f,
            "ColumnarScanExec: table={}, row_groups={} of {all}",
            self.table,
            self.groups.len()
        )
    }
}

impl ExecutionPlan for FileScanExec {
    fn name(&self) -> &'static str {
        "ColumnarScanExec"
    }

    leaf_plan_methods!("a scan has no children");

    fn execute(&self, partition: usize, _: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let (scan, metrics) =
            (Arc::new(self.clone()), BaselineMetrics::new(&self.metrics, partition));
        let streams = (self as &dyn ExecutionPlan).output_partitioning().partition_count();
        let groups = self.groups.clone().into_iter().skip(partition).step_by(streams);
        let batches =
            stream::iter(groups.map(move |it| Arc::clone(&scan).read(it).map(stream::iter)))
                .try_flatten();
        let batches = batches.map_ok(move |it| it.record_output(&metrics)).and_then(async |it| {
            give_way().await;
            Ok::<_, DataFusionError>(it)
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }

    fn statistics_from_inputs(
        &self,
        _: &[Arc<Statistics>],
        _: &StatisticsArgs,
    ) -> Result<Arc<Statistics>> {
        Ok(estimate(&self.schema(), Some(self.file.rows(&self.groups))))
    }
}
