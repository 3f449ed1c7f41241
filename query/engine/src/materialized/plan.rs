//! Rewrites a view's plan to use stored states for the first phase of each aggregate over a log.
//!
//! `DataFusion` aggregates in two phases. The first phase computes a *partial state* from some records, and the second
//! combines all states into the result. The second phase does not depend on where a state comes from, so the state of a
//! span of offsets can be stored and reused:
//!
//! ```text
//! AggregateExec: Single             AggregateExec: Final
//!   FilterExec, ProjectionExec  =>    UnionExec
//!     Records: 0..10000000              States: records=9998336
//!                                       AggregateExec: Partial, FilterExec, ProjectionExec, Records: 9998336..10000000
//! ```

use std::io::{self, BufWriter, IntoInnerError};
use std::pin::pin;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::ipc::writer::FileWriter;
use datafusion::common::runtime::SpawnedTask;
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::physical_plan::aggregates::{
    AggregateExec, AggregateInputMode, AggregateMode, AggregateOutputMode, PhysicalGroupBy,
};
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::unnest::UnnestExec;
use datafusion::physical_plan::{ExecutionPlan, collect};
use futures_util::stream::{self, StreamExt as _};

use super::stored::StateScan;
use crate::bridge::pause;
use crate::derived::{DerivedFile, DerivedFiles, Span, lock};
use crate::error::external;
use crate::limits::MERGED_BYTES_MAX;
use crate::log::{LogScanTask, PartitionRange, divide_ranges};
use crate::scan::Scan;

/// One aggregate over the records of a log, with its stored states.
struct Part {
    aggregate: AggregateExec,
    ranges: LogScanTask,
    states: DerivedFiles,
}

/// Returns the scan below an aggregate, if each input row of the aggregate depends on only one record.
fn scan_of(aggregate: &AggregateExec) -> Option<&Scan> {
    let mut input = aggregate.input();
    while input.fetch().is_none() {
        if let Some(scan) = input.downcast_ref::<Scan>() {
            return Some(scan);
        }
        let is_per_record = input.is::<FilterExec>()
            || input.is::<ProjectionExec>()
            || input.is::<UnnestExec>()
            || input.is::<SortExec>()
            || input.is::<CooperativeExec>();
        input = input.children().into_iter().next().filter(|_| is_per_record)?;
    }
    None
}

/// Matches the first phase of an aggregate over a log.
fn first_phase(plan: &Arc<dyn ExecutionPlan>) -> Option<(&AggregateExec, &Scan, &LogScanTask)> {
    let aggregate = plan.downcast_ref::<AggregateExec>();
    let aggregate =
        aggregate.filter(|found| found.mode().input_mode() == AggregateInputMode::Raw)?;
    let scan = scan_of(aggregate)?;
    Some((aggregate, scan, scan.ranges()?))
}

/// Returns whether the plan reads records only through aggregates whose states can be stored.
pub(super) fn has_states(plan: &Arc<dyn ExecutionPlan>) -> bool {
    first_phase(plan).is_some()
        || (!plan.children().is_empty() && plan.children().into_iter().all(has_states))
}

/// A plan whose aggregates store their states in a directory.
pub(super) struct MaterializedPlan {
    plan: Arc<dyn ExecutionPlan>,
    parts: Vec<Part>,
    /// The number of streams that read records.
    streams: usize,
}

impl MaterializedPlan {
    /// Finds the stored states of a plan. `definition` must include everything except the logs that determines the
    /// result.
    pub(super) fn find(
        plan: Arc<dyn ExecutionPlan>,
        (folder, definition): (&str, &str),
        streams: usize,
    ) -> Result<Self> {
        let mut parts = Vec::new();
        plan.apply(|node| {
            let Some((aggregate, scan, ranges @ LogScanTask { derived: Some(source), .. })) =
                first_phase(node)
            else {
                return Ok(TreeNodeRecursion::Continue);
            };
            // Some states contain hashes, which may depend on the processor.
            let program =
                (env!("CARGO_PKG_VERSION"), datafusion::DATAFUSION_VERSION, std::env::consts::ARCH);
            let types = aggregate.schema().to_string();
            let recipe = (program, definition, parts.len(), scan.fingerprint(), types);
            let states = DerivedFiles::open(source, folder, "arrow", recipe);
            let (aggregate, ranges) = (aggregate.clone(), ranges.clone());
            parts.push(Part { aggregate, ranges, states });
            Ok(TreeNodeRecursion::Jump)
        })?;
        Ok(Self { plan, parts, streams })
    }

    /// Removes the states of records that have been deleted from the logs.
    pub(super) fn forget(&mut self) {
        for Part { states, ranges, .. } in &mut self.parts {
            states.retain(|span| {
                let mut pieces = ranges.pieces.iter();
                pieces.any(|it| {
                    it.partition == span.partition && it.offsets.start <= span.offsets.start
                })
            });
        }
    }

    /// Computes the missing states. If another process holds the lock, waits for it if `waits` is set, and otherwise
    /// returns without computing them.
    pub(super) async fn make(&mut self, context: &Arc<TaskContext>, waits: bool) -> Result<()> {
        for index in 0..self.parts.len() {
            while self.parts[index].lacks_states() {
                // An error means that the directory is not writable.
                let lock = lock(&self.parts[index].states.folder);
                self.parts.iter_mut().for_each(|part| part.states.reload());
                match lock {
                    Ok(None) if waits => pause().await,
                    Ok(Some(_lock)) => {
                        self.parts[index].states.clean(self.parts.iter().map(|part| &part.states));
                        self.parts[index].make(context, self.streams).await?;
                        break;
                    }
                    _ => break,
                }
            }
        }
        Ok(())
    }

    /// Returns the plan that reads stored states instead of records wherever they exist.
    pub(super) fn plan(self) -> Result<Arc<dyn ExecutionPlan>> {
        let mut parts = self.parts.iter();
        let replaced = self.plan.transform_down(|node| {
            match first_phase(&node).and_then(|it| it.2.derived.as_ref()).and_then(|_| parts.next())
            {
                Some(part) => {
                    let replacement = part.replacement(self.streams)?;
                    Ok(Transformed::new(replacement, true, TreeNodeRecursion::Jump))
                }
                None => Ok(Transformed::no(node)),
            }
        });
        Ok(replaced?.data)
    }
}

impl Part {
    /// Returns a plan that computes the partial aggregate of these ranges.
    fn partial(&self, pieces: Vec<PartitionRange>) -> Result<Arc<dyn ExecutionPlan>> {
        let aggregate = &self.aggregate;
        let mut ranges = self.ranges.clone();
        ranges.pieces = pieces;
        let input = Arc::clone(aggregate.input()).transform_up(|node| {
            let scan = node.downcast_ref::<Scan>().map(|scan| scan.of(Arc::new(ranges.clone())));
            Ok(scan.map_or_else(
                || Transformed::no(node),
                |scan| Transformed::yes(Arc::new(scan) as _),
            ))
        })?;
        let group = aggregate.group_expr().clone();
        self.phase(AggregateMode::Partial, group, input.data)
    }

    /// Creates one phase of the aggregate, without the optimizer hints derived from a `LIMIT`.
    fn phase(
        &self,
        mode: AggregateMode,
        group: PhysicalGroupBy,
        input: Arc<dyn ExecutionPlan>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let (calls, filters) = (self.aggregate.aggr_expr(), self.aggregate.filter_expr());
        let schema = self.aggregate.input_schema();
        let (calls, filters) = (calls.to_vec(), filters.to_vec());
        Ok(Arc::new(AggregateExec::try_new(mode, group, calls, filters, input, schema)?))
    }

    fn stored(&self, spans: &[Span]) -> Result<Arc<dyn ExecutionPlan>> {
        let files = spans.iter().map(|span| self.states.file(*span)).collect();
        let records = spans.iter().map(|span| span.range().len()).sum();
        Ok(Arc::new(StateScan::new(files, records, &self.partial(Vec::new())?.schema())))
    }

    /// Returns the plan that replaces the aggregate: it combines the stored states with the remaining records.
    fn replacement(&self, streams: usize) -> Result<Arc<dyn ExecutionPlan>> {
        let (mut spans, mut rest) = (Vec::new(), Vec::new());
        for range in &self.ranges.pieces {
            let (found, left) = self.states.cut(range);
            spans.extend(found);
            rest.extend(left);
        }
        let mut inputs = vec![self.stored(&spans)?];
        for pieces in divide_ranges(rest, streams) {
            inputs.push(self.partial(pieces)?);
        }
        let states = Arc::new(CoalescePartitionsExec::new(UnionExec::try_new(inputs)?));
        match self.aggregate.mode().output_mode() {
            AggregateOutputMode::Partial => Ok(states),
            AggregateOutputMode::Final => {
                self.phase(AggregateMode::Final, self.aggregate.group_expr().as_final(), states)
            }
        }
    }

    /// Returns whether any complete span of records has no state yet.
    fn lacks_states(&self) -> bool {
        let mut pieces = self.ranges.pieces.iter();
        pieces.any(|range| !self.states.missing(range).0.is_empty())
    }

    /// Computes the missing states until the disk budget is exhausted.
    async fn make(&mut self, context: &Arc<TaskContext>, tasks: usize) -> Result<()> {
        let (mut read, mut merged) = (Vec::new(), Vec::new());
        for range in &self.ranges.pieces {
            let (small, large) = self.states.missing(range);
            read.extend(small);
            merged.extend(large);
        }
        for span in self.read(read, context, tasks).await? {
            self.states.add(span);
        }
        for span in merged {
            self.merge(span, context).await;
        }
        Ok(())
    }

    /// Computes the states of spans from their records, and returns the spans whose states were stored.
    async fn read(
        &self,
        spans: Vec<Span>,
        context: &Arc<TaskContext>,
        tasks: usize,
    ) -> Result<Vec<Span>> {
        let states = stream::iter(self.states.in_build_order(spans)).map(async |span| {
            let plan = self.partial(vec![span.range()])?;
            let stored_bytes = store_state(plan, Arc::clone(context), self.states.file(span));
            let stored_bytes =
                SpawnedTask::spawn(stored_bytes).join().await.map_err(external)??;
            Ok::<_, DataFusionError>((span, stored_bytes))
        });
        let (mut states, mut made) = (pin!(states.buffer_unordered(tasks)), Vec::new());
        let mut room = self.states.room();
        while room > 0
            && let Some(state) = states.next().await
        {
            let (span, stored_bytes) = state?;
            made.extend(stored_bytes.map(|_| span));
            room = stored_bytes.map_or(0, |bytes| room.saturating_sub(bytes));
        }
        Ok(made)
    }

    /// Merges the states of a span's parts into one state. If that is skipped or fails, queries read the parts.
    async fn merge(&mut self, span: Span, context: &Arc<TaskContext>) {
        let parts: Vec<Span> = span.parts().collect();
        let bytes = |part: &Span| self.states.file(*part).path.metadata().map(|file| file.len());
        let bytes = parts.iter().map(bytes).sum::<io::Result<u64>>();
        if !bytes.is_ok_and(|bytes| bytes <= MERGED_BYTES_MAX) {
            return;
        }
        let merged = self.stored(&parts).and_then(|parts| {
            let group = self.aggregate.group_expr().as_final();
            self.phase(AggregateMode::PartialReduce, group, parts)
        });
        let Ok(plan) = merged else { return };
        if let Ok(Some(_)) = store_state(plan, Arc::clone(context), self.states.file(span)).await {
            self.states.add(span);
        }
    }
}

/// Runs a plan and stores its rows in a file. Returns the file's length, or `None` if it could not be written.
async fn store_state(
    plan: Arc<dyn ExecutionPlan>,
    context: Arc<TaskContext>,
    file: DerivedFile,
) -> Result<Option<u64>> {
    if let Some(bytes) = Box::pin(file.download()).await {
        return Ok(Some(bytes));
    }
    let schema = plan.schema();
    let bytes = write(&schema, &collect(plan, context).await?, &file).ok();
    Box::pin(file.upload()).await;
    Ok(bytes)
}

fn write(schema: &SchemaRef, rows: &[RecordBatch], file: &DerivedFile) -> Result<u64, ArrowError> {
    let mut writer = FileWriter::try_new(BufWriter::new(file.create()?), schema)?;
    rows.iter().try_for_each(|rows| writer.write(rows))?;
    writer.finish()?;
    Ok(writer.into_inner()?.into_inner().map_err(IntoInnerError::into_error)?.commit()?)
}
