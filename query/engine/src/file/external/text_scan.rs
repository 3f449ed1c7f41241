//! Reads the CSV and JSON files of a table with the reader that a query on a path uses.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use datafusion::arrow::datatypes::{Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider as _};
use datafusion::common::{DataFusionError, Result, ScalarValue, exec_datafusion_err};
use datafusion::datasource::listing::PartitionedFile;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::ObjectStore;

use super::ExternalTable;
use super::text_values::Converters;
use crate::bounds::ScanBounds;
use crate::error::{TypeMismatch, cause};
use crate::file::layout::Layout;
use crate::file::location::FileLocation;
use crate::file::options::{Needs, ReadOptions};
use crate::file::{FileScanTask, Warnings, text_field};
use crate::json::Kind;
use crate::rules::Convert;
use crate::scan::{Output, Scan};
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
    Field(usize, Arc<Convert>),
    /// The partition value with this index.
    Partition(usize),
}

/// The state that the streams of a scan share.
struct TextScan {
    store: Arc<dyn ObjectStore>,
    reader: FieldReader,
    schema: SchemaRef,
    origins: Vec<Origin>,
}

/// A stream of a scan, which reads its files in order.
struct FileStream(Arc<TextScan>, Vec<PartitionedFile>);

/// Returns the options with which a table reads its files.
pub(super) fn read_options(layout: &Layout, state: &dyn Session) -> ReadOptions {
    let warnings = state.config().get_extension::<Warnings>().as_deref().cloned();
    let layout = Some(Arc::new(layout.clone()));
    ReadOptions { layout, warnings: warnings.unwrap_or_default(), ..ReadOptions::default() }
}

impl FieldReader {
    /// Creates a reader for fields with these names and types. A cell of CSV must be text.
    pub(super) fn new(layout: &Layout, fields: Vec<(&str, Kind)>, state: &dyn Session) -> Self {
        let key =
            |name: &str| if layout.csv.is_some() { text_field(name) } else { name.to_owned() };
        let needs = Needs::Columns(Arc::new(fields.iter().map(|it| key(it.0)).collect()));
        let columns = fields.into_iter().map(|(name, kind)| TableColumn {
            field: kind.field(name),
            source: Source::Field(vec![key(name)], kind),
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
        let task = Arc::new(FileScanTask(files, self.options.clone()));
        let about = (ScanBounds::default(), Arc::default(), None);
        Scan::new(task.to_string(), self.output.clone(), about, vec![task]).execute(0, context)
    }
}

impl ExternalTable {
    pub(super) async fn scan_text(
        &self,
        layout: &Layout,
        state: &dyn Session,
        (projection, filters, limit): (Option<&Vec<usize>>, &[Expr], Option<usize>),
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
        let mut converters = Converters::new(layout, state.config_options());
        let (mut fields, mut origins) = (Vec::new(), Vec::new());
        for index in indexes {
            let Some(column) = layout.columns.get(index) else {
                origins.push(Origin::Partition(index - layout.columns.len()));
                continue;
            };
            let (kind, convert) = converters.of(column.data_type())?;
            origins.push(Origin::Field(fields.len(), convert));
            fields.push((column.name().as_str(), kind));
        }
        let store = state.runtime_env().object_store(&self.files.table_paths()[0])?;
        let reader = FieldReader::new(layout, fields, state);
        let scan = Arc::new(TextScan { store, reader, schema: Arc::clone(&schema), origins });
        let streams = groups
            .into_iter()
            .map(|it| Arc::new(FileStream(Arc::clone(&scan), it.into_inner())) as _);
        Ok(Arc::new(StreamingTableExec::try_new(
            schema,
            streams.collect(),
            None,
            [],
            false,
            limit,
        )?))
    }
}

impl TextScan {
    fn convert(
        &self,
        fields: &RecordBatch,
        file: &FileLocation,
        partitions: &[ScalarValue],
    ) -> Result<RecordBatch> {
        let column = |(origin, name): (&Origin, &String)| match origin {
            Origin::Partition(at) => partitions[*at].to_array_of_size(fields.num_rows()),
            Origin::Field(at, convert) => convert(fields.column(*at)).map_err(|error| {
                exec_datafusion_err!("{file}: column `{name}`: {}", reason(&error))
            }),
        };
        let columns = self.origins.iter().zip(self.schema.fields().iter().map(|it| it.name()));
        let columns = columns.map(column).collect::<Result<Vec<ArrayRef>>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(fields.num_rows()));
        Ok(RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns, &options)?)
    }
}

fn reason(error: &DataFusionError) -> String {
    error.find_root().message().into_owned()
}

impl fmt::Debug for FileStream {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_list().entries(self.1.iter().map(PartitionedFile::path)).finish()
    }
}

impl PartitionStream for FileStream {
    fn schema(&self) -> &SchemaRef {
        &self.0.schema
    }

    fn execute(&self, context: Arc<TaskContext>) -> SendableRecordBatchStream {
        let scan = Arc::clone(&self.0);
        let read = move |listed: PartitionedFile| {
            let (file, scan) =
                (FileLocation::listed(&scan.store, &listed.object_meta), Arc::clone(&scan));
            let batches = scan.reader.read(vec![file.clone()], Arc::clone(&context))?;
            Ok::<_, DataFusionError>(batches.map(move |batch| match batch {
                Err(error) if cause::<TypeMismatch>(&error).is_some() => Err(exec_datafusion_err!(
                    "{file}: a value is not an object, although the table has a struct in its place\ndeclare it as TEXT"
                )),
                batch => scan.convert(&batch?, &file, &listed.partition_values),
            }))
        };
        let batches = stream::iter(self.1.clone()).map(read).try_flatten();
        Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.0.schema), batches))
    }
}
