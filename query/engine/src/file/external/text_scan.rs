//! Reads the CSV and JSON files of a table with the reader that a query on a path uses.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::UInt64Array;
use datafusion::arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use datafusion::arrow::compute::take;
use datafusion::arrow::datatypes::Schema;
use datafusion::catalog::{Session, TableProvider as _};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, ScalarValue, Statistics, exec_err, internal_err};
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::FileGroup;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::execution_plan::ReplaceChildrenOptions;
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::statistics::StatisticsArgs;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use object_store::ObjectStore;
use pyralog_values::{Declared, Type};

use super::ExternalTable;
use super::columns::declared;
use super::values::{Converter, json_kind};
use crate::bounds::ScanBounds;
use crate::error::external;
use crate::error::{TypeMismatch, cause};
use crate::failure::Failure;
use crate::file::layout::Layout;
use crate::file::location::FileLocation;
use crate::file::options::{Needs, ReadOptions};
use crate::file::{FileScanTask, Warnings};
use crate::json::Kind;
use crate::limits::TEXT_ROW_BYTES;
use crate::scan::{Output, Scan, estimate, leaf_plan_methods, properties};
use crate::schema::{Source, TableColumn};

/// Reads some fields of text files, without converting them.
#[derive(Clone, Debug)]
pub(super) struct FieldReader {
    output: Output,
    options: ReadOptions,
}

/// The origin of a column of a scan.
enum Origin {
    /// The field with this index of the [`FieldReader`].
    Field(usize, Declared),
    /// The partition value with this index.
    Partition(usize),
}

/// The plan node. Each stream reads the files of one group in order.
#[derive(Clone)]
struct TextScan {
    store: Arc<dyn ObjectStore>,
    groups: Arc<[FileGroup]>,
    reader: Arc<FieldReader>,
    origins: Arc<[Origin]>,
    converter: Converter,
    is_csv: bool,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

/// Returns the options with which a table reads its files.
pub(super) fn read_options(layout: &Layout, state: &dyn Session) -> ReadOptions {
    let warnings = state.config().get_extension::<Warnings>().as_deref().cloned();
    let layout = Some(Arc::new(layout.clone()));
    ReadOptions { layout, warnings: warnings.unwrap_or_default(), ..ReadOptions::default() }
}

impl FieldReader {
    /// Creates a reader for fields with these names and types. A cell of CSV must be text.
    pub(super) fn new(layout: &Layout, fields: Vec<(&str, Kind)>, state: &dyn Session) -> Self {
        let needs = Needs::Columns(Arc::new(fields.iter().map(|it| it.0.to_owned()).collect()));
        let columns = fields.into_iter().map(|(name, kind)| TableColumn {
            field: kind.field(name),
            source: Source::Field(vec![name.to_owned()], kind),
        });
        let columns: Vec<_> = columns.collect();
        let schema =
            Schema::new(columns.iter().map(|it| Arc::clone(&it.field)).collect::<Vec<_>>());
        let output = Output { columns, schema: Arc::new(schema) };
        Self { output, options: ReadOptions { needs, ..read_options(layout, state) } }
    }

    pub(super) fn read(
        &self,
        files: Vec<FileLocation>,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let task = Arc::new(FileScanTask { files, options: self.options.clone(), bytes: None });
        let about = (ScanBounds::default(), Arc::default(), None);
        Scan::new(task.to_string(), self.output.clone(), about, vec![task]).execute(0, context)
    }
}

impl ExternalTable {
    pub(super) async fn scan_text(
        &self,
        layout: &Layout,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let uses = self.files.supports_filters_pushdown(&Vec::from_iter(filters))?;
        let exact =
            filters.iter().zip(uses).filter(|it| it.1 == TableProviderFilterPushDown::Exact);
        let exact: Vec<_> = exact.map(|it| it.0.clone()).collect();
        let groups = self.files.list_files_for_scan(state, &exact, None).await?.file_groups;
        let indexes =
            projection.cloned().unwrap_or_else(|| (0..self.schema.fields.len()).collect());
        let schema = Arc::new(self.schema.project(&indexes)?);
        if groups.is_empty() {
            return Ok(Arc::new(EmptyExec::new(schema)));
        }

        let (mut fields, mut origins) = (Vec::new(), Vec::new());
        for index in indexes {
            let Some(column) = layout.columns.get(index) else {
                origins.push(Origin::Partition(index - layout.columns.len()));
                continue;
            };
            let to = declared(column);
            let kind = if layout.csv.is_some() { Kind::Text } else { json_kind(&to.sql_type) };
            origins.push(Origin::Field(fields.len(), to));
            fields.push((column.name().as_str(), kind));
        }
        Ok(Arc::new(TextScan {
            store: state.runtime_env().object_store(&self.files.table_paths()[0])?,
            properties: properties(&schema, groups.len()),
            groups: groups.into(),
            reader: Arc::new(FieldReader::new(layout, fields, state)),
            origins: origins.into(),
            converter: self.converter(state),
            is_csv: layout.csv.is_some(),
            metrics: ExecutionPlanMetricsSet::new(),
        }))
    }
}

impl TextScan {
    fn read(
        self,
        listed: PartitionedFile,
        context: Arc<TaskContext>,
    ) -> Result<impl Stream<Item = Result<RecordBatch>>> {
        let (file, mut rows) = (FileLocation::listed(&self.store, &listed.object_meta), 0);
        let batches = self.reader.read(vec![file.clone()], context)?;
        Ok(batches.map(move |batch| match batch {
            Err(error) if cause::<TypeMismatch>(&error).is_some() => exec_err!(
                "{file}: a value is not an object, although the table has a struct in its place\ndeclare it as TEXT"
            ),
            batch => {
                let batch = self.convert(&batch?, (&file, rows), &listed.partition_values)?;
                rows += batch.num_rows();
                Ok(batch)
            }
        }))
    }

    /// Converts the fields that follow `before` rows of a file.
    fn convert(
        &self,
        fields: &RecordBatch,
        (file, before): (&FileLocation, usize),
        partitions: &[ScalarValue],
    ) -> Result<RecordBatch> {
        let (schema, rows) = (self.schema(), fields.num_rows());
        let column = |(origin, name): (&Origin, &String)| match origin {
            Origin::Partition(at) => partitions[*at].to_array_of_size(rows),
            Origin::Field(at, to) => {
                let (values, from) =
                    (fields.column(*at), Type::of_field(fields.schema_ref().field(*at)));
                let convert = |it: &ArrayRef| {
                    if self.is_csv {
                        self.converter.cells(it, to)
                    } else {
                        self.converter.convert(it, &from, to)
                    }
                };
                convert(values).map_err(|error| {
                    // A slice of a list still has the items of all rows.
                    let single =
                        |row: usize| take(values, &UInt64Array::from(vec![row as u64]), None).ok();
                    let (row, error) = (0..rows)
                        .find_map(|row| Some((row, convert(&single(row)?).err()?)))
                        .unwrap_or((0, error));
                    external(
                        Failure::from(error)
                            .within(&format!("{file}: row {}: column `{name}`", before + row + 1)),
                    )
                })
            }
        };
        let columns = self.origins.iter().zip(schema.fields().iter().map(|it| it.name()));
        let columns = columns.map(column).collect::<Result<Vec<ArrayRef>>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        Ok(RecordBatch::try_new_with_options(schema, columns, &options)?)
    }
}

impl fmt::Debug for TextScan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.fmt_as(DisplayFormatType::Default, out)
    }
}

impl DisplayAs for TextScan {
    fn fmt_as(&self, _: DisplayFormatType, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.schema().fields().iter().map(|it| it.name().clone()).collect();
        let paths = |files: &FileGroup| {
            files.iter().map(|it| format!("/{}", it.path())).collect::<Vec<_>>().join(", ")
        };
        let groups: Vec<_> = self.groups.iter().map(paths).collect();
        write!(out, "TextFiles: columns=[{}], read=[{}]", names.join(", "), groups.join(" | "))
    }
}

impl ExecutionPlan for TextScan {
    fn name(&self) -> &'static str {
        "TextFiles"
    }

    leaf_plan_methods!("a scan has no children");

    fn statistics_from_inputs(
        &self,
        _: &[Arc<Statistics>],
        args: &StatisticsArgs,
    ) -> Result<Arc<Statistics>> {
        let groups = args.partition().map_or(&self.groups[..], |it| &self.groups[it..=it]);
        let bytes: u64 =
            groups.iter().flat_map(FileGroup::iter).map(|it| it.object_meta.size).sum();
        Ok(estimate(&self.schema(), Some(bytes.div_ceil(TEXT_ROW_BYTES))))
    }

    fn execute(
        &self,
        stream: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let (scan, metrics) = (self.clone(), BaselineMetrics::new(&self.metrics, stream));
        let files = stream::iter(self.groups[stream].files().to_vec());
        let batches =
            files.map(move |it| scan.clone().read(it, Arc::clone(&context))).try_flatten();
        let batches = batches.inspect_ok(move |it| metrics.record_output(it.num_rows()));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}
