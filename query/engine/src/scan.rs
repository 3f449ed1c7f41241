//! The plan node that reads records and produces the columns that a query needs.

mod extremes;
mod newest;
mod portable;

use std::collections::HashSet;
use std::fmt;
use std::sync::{Arc, OnceLock};

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{Schema, SchemaRef};
use datafusion::arrow::temporal_conversions::timestamp_us_to_datetime;
use datafusion::common::stats::{Precision, Statistics};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DataFusionError, Result, internal_err};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::expressions::{Column, Literal};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_plan::execution_plan::{
    Boundedness, EmissionType, ReplaceChildrenOptions,
};
use datafusion::physical_plan::metrics::{
    BaselineMetrics, Count, ExecutionPlanMetricsSet, MetricBuilder, MetricsSet,
};
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::statistics::StatisticsArgs;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties,
};
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream, Fuse};
use memchr::memchr;
use memchr::memmem::Finder;

use crate::bounds::{FieldTimes, ScanBounds};
use crate::bridge::give_way;
use crate::condition::Condition;
use crate::copied::{CopyReader, ScanRequest};
use crate::error::{TypeMismatch, external};
use crate::gather::BatchBuilder;
use crate::joins::IntegerBounds;
use crate::json::Kind;
use crate::limits::BATCH_BYTES_MAX;
use crate::log::{Log, LogScanTask};
use crate::operators::BatchSize;
use crate::records::{Batch, Part, ScanTask};
use crate::schema::{Source, TableColumn};
pub(crate) use extremes::read_only_extremes;
pub(crate) use newest::read_newest_first;
use newest::{Backwards, Newest};

/// The output columns of a scan.
#[derive(Clone, Debug)]
pub(crate) struct Output {
    pub(crate) columns: Vec<TableColumn>,
    /// The Arrow schema of the columns, as the plan sees it.
    pub(crate) schema: SchemaRef,
}

/// A scan of a table.
#[derive(Clone, Debug)]
pub(crate) struct Scan {
    name: String,
    output: Output,
    bounds: ScanBounds,
    /// The filters that later plan nodes apply. The scan uses them only to skip row groups of copies.
    conditions: Arc<[Condition]>,
    /// The maximum number of rows that each stream returns.
    fetch: Option<usize>,
    tasks: Vec<Arc<dyn ScanTask>>,
    /// The log, if the tasks read whole ranges of it.
    log: Option<Arc<Log>>,
    newest: Option<Newest>,
    integer_bounds: OnceLock<Vec<IntegerBounds>>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl Scan {
    /// Creates a scan of the table `name`, with one stream per task.
    pub(crate) fn new(
        name: String,
        output: Output,
        (bounds, conditions, fetch): (ScanBounds, Arc<[Condition]>, Option<usize>),
        tasks: Vec<Arc<dyn ScanTask>>,
    ) -> Self {
        let properties = properties(&output.schema, tasks.len());
        let metrics = ExecutionPlanMetricsSet::new();
        let (log, newest, integer_bounds) = Default::default();
        Self {
            name,
            output,
            bounds,
            conditions,
            fetch,
            tasks,
            log,
            newest,
            integer_bounds,
            properties,
            metrics,
        }
    }

    /// Reads columns of the records of one task, outside a plan.
    pub(crate) fn read(
        name: &str,
        columns: Vec<TableColumn>,
        bounds: ScanBounds,
        task: Arc<dyn ScanTask>,
    ) -> SendableRecordBatchStream {
        let fields: Vec<_> = columns.iter().map(|column| Arc::clone(&column.field)).collect();
        let output = Output { columns, schema: Arc::new(Schema::new(fields)) };
        Self::new(name.to_owned(), output, (bounds, Arc::default(), None), vec![task])
            .stream(0, BATCH_BYTES_MAX)
    }

    fn stream(&self, stream: usize, batch_bytes: usize) -> SendableRecordBatchStream {
        let scan_stream = ScanStream::new(self, stream, batch_bytes);
        let batches = stream::try_unfold(scan_stream, async |mut scan_stream| {
            let batch = scan_stream.next().await?;
            if let (Some(backwards), Some(rows)) = (&mut scan_stream.backwards, &batch) {
                backwards.observe(rows)?;
            }
            give_way().await;
            Ok::<_, DataFusionError>(batch.map(|batch| (batch, scan_stream)))
        });
        let schema = Arc::clone(&self.output.schema);
        Box::pin(RecordBatchStreamAdapter::new(schema, batches))
    }

    /// Returns the scan's task, if it has exactly one and that task reads a log.
    pub(crate) fn ranges(&self) -> Option<&LogScanTask> {
        let [task] = &*self.tasks else { return None };
        task.ranges()
    }

    /// Returns a copy of this scan that reads the records of `task` instead.
    pub(crate) fn of(&self, task: Arc<dyn ScanTask>) -> Self {
        let metrics = ExecutionPlanMetricsSet::new();
        Self { tasks: vec![task], log: None, metrics, ..self.clone() }
    }

    /// Returns the bounds of each column in the first and the last copy, for estimates.
    pub(crate) fn integer_bounds(&self) -> &[IntegerBounds] {
        self.integer_bounds.get_or_init(|| {
            let first =
                self.tasks.first().and_then(|it| it.parts().into_iter().find_map(|it| it.copy));
            let last = self
                .tasks
                .last()
                .and_then(|it| it.parts().into_iter().rev().find_map(|it| it.copy));
            let mut all = vec![None; self.output.columns.len()];
            for bounds in
                first.iter().chain(&last).filter_map(|it| it.integer_bounds(&self.output.columns))
            {
                for (known, new) in all.iter_mut().zip(bounds) {
                    *known = known
                        .iter()
                        .copied()
                        .chain(new)
                        .reduce(|a: (i64, i64), b| (a.0.min(b.0), a.1.max(b.1)));
                }
            }
            all
        })
    }

    /// Returns a fingerprint that is equal for scans that produce the same rows from the same records.
    pub(crate) fn fingerprint(&self) -> String {
        let columns = self.output.columns.iter().map(|column| {
            let source = match &column.source {
                // Small and large integers have the same column type.
                Source::Field(path, Kind::Small) => Source::Field(path.clone(), Kind::Int),
                source => source.clone(),
            };
            (source, column.field.data_type())
        });
        format!("{:?}", (columns.collect::<Vec<_>>(), &self.bounds))
    }
}

/// Returns the properties of a bounded plan that has `streams` output partitions.
pub(crate) fn properties(schema: &SchemaRef, streams: usize) -> Arc<PlanProperties> {
    Arc::new(PlanProperties::new(
        EquivalenceProperties::new(Arc::clone(schema)),
        Partitioning::UnknownPartitioning(streams),
        EmissionType::Incremental,
        Boundedness::Bounded,
    ))
}

/// Returns the statistics of a scan that has about this many rows.
pub(crate) fn estimate(schema: &Schema, rows: Option<u64>) -> Arc<Statistics> {
    let rows = rows.and_then(|it| usize::try_from(it).ok());
    let rows = rows.map_or(Precision::Absent, Precision::Inexact);
    Arc::new(Statistics::new_unknown(schema).with_num_rows(rows))
}

impl DisplayAs for Scan {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Records: {}, columns=[", self.name)?;
        for (index, column) in self.output.columns.iter().enumerate() {
            f.write_str(if index == 0 { "" } else { ", " })?;
            match &column.source {
                Source::Field(path, _) => f.write_str(&path.join("."))?,
                _ => f.write_str(column.field.name())?,
            }
        }
        f.write_str("], read=[")?;
        for (index, task) in self.tasks.iter().enumerate() {
            write!(f, "{}{task}", if index == 0 { "" } else { " | " })?;
        }
        f.write_str("]")?;
        let times = &self.bounds.times;
        if *times != ScanBounds::default().times {
            write!(f, ", times={}..{}", format_bound(times.start), format_bound(times.end))?;
        }
        if let Some(newest) = &self.newest {
            write!(f, ", newest={}", newest.count)?;
        }
        self.fetch.map_or(Ok(()), |fetch| write!(f, ", limit={fetch}"))
    }
}

/// Formats a time bound. An open bound is an empty string.
fn format_bound(time: i64) -> String {
    let moment = timestamp_us_to_datetime(time).filter(|_| !matches!(time, i64::MIN | i64::MAX));
    moment.map_or(String::new(), |moment| format!("{moment}Z"))
}

/// Implements the methods of [`ExecutionPlan`] that are the same for every plan without children. The plan must have
/// the fields `properties` and `metrics`.
macro_rules! leaf_plan_methods {
    ($no_children:literal) => {
        fn properties(&self) -> &Arc<PlanProperties> {
            &self.properties
        }

        fn metrics(&self) -> Option<MetricsSet> {
            Some(self.metrics.clone_inner())
        }

        fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
            Vec::new()
        }

        fn apply_expressions(
            &self,
            _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
        ) -> Result<TreeNodeRecursion> {
            Ok(TreeNodeRecursion::Continue)
        }

        fn replace_children(
            self: Arc<Self>,
            children: Vec<Arc<dyn ExecutionPlan>>,
            _: ReplaceChildrenOptions,
        ) -> Result<Arc<dyn ExecutionPlan>> {
            if children.is_empty() { Ok(self) } else { internal_err!($no_children) }
        }

        fn with_new_children(
            self: Arc<Self>,
            children: Vec<Arc<dyn ExecutionPlan>>,
        ) -> Result<Arc<dyn ExecutionPlan>> {
            if children.is_empty() { Ok(self) } else { internal_err!($no_children) }
        }
    };
}
pub(crate) use leaf_plan_methods;

impl ExecutionPlan for Scan {
    fn name(&self) -> &'static str {
        "Records"
    }

    leaf_plan_methods!("a scan has no children");

    fn execute(
        &self,
        stream: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        Ok(self.stream(stream, BatchSize::of(&context).bytes))
    }

    fn statistics_from_inputs(
        &self,
        _: &[Arc<Statistics>],
        args: &StatisticsArgs,
    ) -> Result<Arc<Statistics>> {
        let tasks = args.partition().map_or(&self.tasks[..], |index| &self.tasks[index..=index]);
        Ok(estimate(&self.output.schema, tasks.iter().map(|it| it.estimated_rows()).sum()))
    }

    fn supports_limit_pushdown(&self) -> bool {
        false
    }

    fn fetch(&self) -> Option<usize> {
        self.fetch
    }

    fn with_fetch(&self, fetch: Option<usize>) -> Option<Arc<dyn ExecutionPlan>> {
        Some(Arc::new(Self { fetch, ..self.clone() }))
    }

    /// Absorbs a projection that only selects columns and nested fields, so that the other nested fields are not read.
    fn try_swapping_with_projection(
        &self,
        projection: &ProjectionExec,
    ) -> Result<Option<Arc<dyn ExecutionPlan>>> {
        // A projection knows that two copies of a column are equal, and the plan above may rely on that.
        let mut seen = HashSet::new();
        if !projection.expr().iter().all(|it| seen.insert(it.expr.to_string())) {
            return Ok(None);
        }
        let fields = projection.schema();
        let picked = projection.expr().iter().zip(fields.fields()).map(|(picked, field)| {
            let source = picked_source(&picked.expr, &self.output.columns)?;
            Some(TableColumn { source, field: Arc::clone(field) })
        });
        let Some(columns) = picked.collect::<Option<Vec<_>>>() else { return Ok(None) };
        let output = Output { columns, schema: fields };
        let properties = properties(&output.schema, self.tasks.len());
        Ok(Some(Arc::new(Self {
            output,
            properties,
            newest: None,
            integer_bounds: OnceLock::new(),
            ..self.clone()
        })))
    }
}

/// Returns the source of an expression that only selects a column or a nested field, and otherwise `None`.
pub(crate) fn picked_source(
    expr: &Arc<dyn PhysicalExpr>,
    columns: &[TableColumn],
) -> Option<Source> {
    if let Some(column) = expr.downcast_ref::<Column>() {
        return Some(columns[column.index()].source.clone());
    }
    let call = expr.downcast_ref::<ScalarFunctionExpr>()?;
    let (object, names) = call.args().split_first().filter(|_| call.fun().name() == "get_field")?;
    let Source::Field(mut path, mut kind) = picked_source(object, columns)? else { return None };
    for name in names {
        let name = name.downcast_ref::<Literal>()?.value().try_as_str()??;
        let Kind::Object(fields) = &kind else { return None };
        kind = fields.get(name)?.clone();
        path.push(name.to_owned());
    }
    Some(Source::Field(path, kind))
}

/// The state of one running stream of a scan.
struct ScanStream {
    name: String,
    bounds: ScanBounds,
    conditions: Arc<[Condition]>,
    /// Searchers for the substrings that the bounds require. The one that most recently failed is tried first.
    words: Vec<Finder<'static>>,
    output: Output,
    /// The parts to read after the current records or copy.
    parts: Fuse<BoxStream<'static, Part>>,
    /// The source of further parts, if the newest records are read first.
    backwards: Option<Backwards>,
    /// The earliest time of a field that the result can still have.
    floor: Option<FieldTimes>,
    records: BoxStream<'static, Result<Batch>>,
    /// The copy that is being read.
    copy: Option<CopyReader>,
    gather: BatchBuilder,
    batch_bytes: usize,
    /// The number of rows that remain until the limit.
    left: usize,
    metrics: ScanMetrics,
}

struct ScanMetrics {
    baseline: BaselineMetrics,
    records: Count,
    bytes: Count,
    copied: Count,
    skipped: Count,
}

/// Returns the number of records that a plan has read from logs, excluding rows read from copies.
pub(crate) fn records_read(plan: &dyn ExecutionPlan) -> usize {
    let own = plan.metrics().and_then(|metrics| metrics.sum_by_name("records_read"));
    let inputs = plan.children().into_iter().map(|input| records_read(&**input));
    own.map_or(0, |count| count.as_usize()) + inputs.sum::<usize>()
}

/// The target number of rows per batch, as in other plan nodes. A fetched batch is never split, so it may be exceeded.
pub(crate) const BATCH_ROWS: usize = 8192;

/// Returns whether a value may contain all `words`. A value with escapes always may, since an escape can hide a word.
fn may_contain(words: &mut [Finder<'_>], value: Option<&[u8]>) -> bool {
    let value = value.unwrap_or_default();
    let Some(missing) = words.iter().position(|word| word.find(value).is_none()) else {
        return true;
    };
    words.swap(0, missing);
    memchr(b'\\', value).is_some()
}

impl ScanStream {
    fn new(scan: &Scan, stream: usize, batch_bytes: usize) -> Self {
        let Output { columns, schema } = &scan.output;
        let metrics = ScanMetrics {
            baseline: BaselineMetrics::new(&scan.metrics, stream),
            records: MetricBuilder::new(&scan.metrics).counter("records_read", stream),
            bytes: MetricBuilder::new(&scan.metrics).counter("bytes_read", stream),
            copied: MetricBuilder::new(&scan.metrics).counter("rows_copied", stream),
            skipped: MetricBuilder::new(&scan.metrics).counter("rows_skipped", stream),
        };
        let mut new = Self {
            name: scan.name.clone(),
            bounds: scan.bounds.clone(),
            conditions: Arc::clone(&scan.conditions),
            words: scan.bounds.words.iter().map(|word| Finder::new(word).into_owned()).collect(),
            output: scan.output.clone(),
            parts: stream::empty().boxed().fuse(),
            backwards: Backwards::new(scan, stream),
            floor: None,
            records: stream::empty().boxed(),
            copy: None,
            gather: BatchBuilder::new(Arc::clone(schema), columns),
            batch_bytes,
            left: scan.fetch.unwrap_or(usize::MAX),
            metrics,
        };
        if new.backwards.is_none() {
            new.start(&*scan.tasks[stream]);
        }
        new
    }

    fn start(&mut self, task: &dyn ScanTask) {
        match task.part_stream() {
            Some(parts) => self.parts = parts.fuse(),
            None => self.records = task.start(),
        }
    }

    /// Returns the next batch, or `None` at the end.
    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        while self.left > 0 {
            if let Some(copy) = &mut self.copy {
                if let Some(rows) = copy.next()? {
                    let rows = rows.slice(0, rows.num_rows().min(self.left));
                    self.left -= rows.num_rows();
                    self.metrics.copied.add(rows.num_rows());
                    self.metrics.baseline.record_output(rows.num_rows());
                    return Ok(Some(rows));
                }
                self.copy = None;
            }
            self.gather().await?;
            if self.gather.rows() > 0 {
                let batch = self.gather.finish()?;
                self.metrics.baseline.record_output(batch.num_rows());
                return Ok(Some(batch));
            }
            let Some(part) = self.parts.next().await else {
                let Some(backwards) = &mut self.backwards else { break };
                let Some(slice) = Box::pin(backwards.next_slice()).await? else { break };
                self.floor = backwards.floor();
                self.start(&slice);
                continue;
            };
            if let Some(copy) = &part.copy {
                let Self { output, bounds, conditions, floor, .. } = self;
                let request = ScanRequest { output, bounds, conditions, floor: floor.as_ref() };
                self.copy = CopyReader::open(copy, request);
                self.metrics.skipped.add(self.copy.as_ref().map_or(0, |copy| copy.skipped));
            }
            if self.copy.is_none() {
                self.records = part.records.start();
            }
        }
        Ok(None)
    }

    /// Collects records until the batch is full, the limit is reached, or the current part ends.
    async fn gather(&mut self) -> Result<()> {
        while self.left > 0
            && self.gather.rows() < BATCH_ROWS
            && self.gather.bytes() < self.batch_bytes
        {
            let Some(batch) = self.records.next().await.transpose()? else {
                self.records = stream::empty().boxed();
                break;
            };
            self.metrics.records.add(batch.len());
            self.metrics.bytes.add(batch.bytes());
            if self.output.columns.iter().any(|it| matches!(it.source, Source::Field(..))) {
                batch.require_schemas(&self.name, &self.bounds)?;
            }
            if !self.take(&batch) {
                return Err(external(TypeMismatch { table: self.name.clone() }));
            }
        }
        Ok(())
    }

    /// Adds the matching records of a fetched batch. Returns `false` on a type mismatch.
    fn take(&mut self, batch: &Batch) -> bool {
        let Self { bounds, words, gather, left, metrics, .. } = self;
        let time = metrics.baseline.elapsed_compute().clone();
        let _timer = time.timer();
        let mut fits = true;
        batch.each(|record| {
            if !bounds.have(record) || !may_contain(words, record.document()) {
                return true;
            }
            fits = gather.push(record);
            *left -= 1;
            fits && *left > 0
        });
        fits
    }
}
