//! Reduces the batch size of a join when it meets wide rows.
//!
//! A join can repeat its widest rows throughout a batch, and its batch size is fixed for each partition of the probe side. Each real
//! partition is therefore presented as several consecutive *phases*, which share the build side. A phase ends before the first probe
//! batch that is too wide for it, and the next phase continues with a smaller batch size.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use datafusion::arrow::array::RecordBatch;
use datafusion::common::{JoinType, Result};
use datafusion::execution::disk_manager::{DiskManager, DiskManagerMode};
use datafusion::physical_plan::joins::{
    CrossJoinExec, HashJoinExec, NestedLoopJoinExec, PartitionMode,
};
use datafusion::physical_plan::limit::LimitStream;
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    ExecutionPlanProperties as _, Partitioning, PlanProperties, replace_children_if_necessary,
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::batches::{Diversion, slices, transform};
use super::driver::{Batches, Driver, Execution, Slot, placeholder};
use super::{Plan, has_variable_rows};
use crate::computed::size;
use crate::rules::join_type;

/// The least factor by which a phase reduces the batch size. A phase tolerates rows that are half as many times too wide.
const REDUCTION: usize = 10;

/// The number of phases, in which 8,192 rows shrink to one.
const PHASES: usize = 5;

pub(super) fn driver(node: &Plan) -> Result<Option<Driver>> {
    let hash = node.downcast_ref::<HashJoinExec>();
    let can_be_wide = (hash.is_some() || node.is::<CrossJoinExec>())
        && node.children().into_iter().any(has_variable_rows);
    if !can_be_wide && !node.is::<NestedLoopJoinExec>() {
        return Ok(None);
    }
    if hash.is_some_and(|it| it.mode == PartitionMode::Partitioned) {
        let node = Arc::clone(node);
        return Ok(Some(Driver::new([], move |[], execution| {
            Phases::start(with_phases(&node, 1)?, execution, None)
        })));
    }
    let join = with_phases(node, node.children()[1].output_partitioning().partition_count())?;
    let build_row_bytes = Arc::<AtomicUsize>::default();
    Ok(Some(Driver::new([join], move |[join], mut execution| {
        if join.is::<NestedLoopJoinExec>() {
            // To spill, it would run its left input a second time, which loses rows or panics, and an outer join would emit its
            // unmatched rows once for each stream.
            let disabled = DiskManager::builder().with_mode(DiskManagerMode::Disabled);
            Arc::make_mut(&mut execution.runtime).disk_manager = disabled.build()?.into();
        }
        Phases::start(join, execution, Some(Arc::clone(&build_row_bytes)))
    })))
}

/// Returns a detached join with one build side, which is probed by the phases of this many partitions.
fn with_phases(join: &Plan, partitions: usize) -> Result<Plan> {
    let input = |index: usize, count| {
        let properties = PlanProperties::clone(join.children()[index].properties());
        let properties = properties.with_partitioning(Partitioning::UnknownPartitioning(count));
        placeholder(index, Arc::new(properties))
    };
    let inputs = vec![input(0, 1), input(1, partitions * PHASES)];
    let Some(join) = join.downcast_ref::<HashJoinExec>() else {
        return replace_children_if_necessary(Arc::clone(join), inputs);
    };
    let builder = join.builder().reset_state().with_partition_mode(PartitionMode::CollectLeft);
    builder.with_new_children(inputs)?.build_exec()
}

/// The phases of one partition. Each item is requested after the previous one has ended.
struct Phases {
    join: Plan,
    execution: Execution,
    /// Whether all partitions use this join and its build side.
    is_shared: bool,
    /// The widest row of the build side, which a join reads completely before it probes.
    build_row_bytes: Arc<AtomicUsize>,
    /// The rows that no phase has read yet.
    probe: Batches,
    /// The number of started phases.
    started: usize,
    /// The batch size of the latest phase.
    rows: usize,
    /// The batch size of the next phase, which the latest one reduces if it ends early.
    next_rows: Arc<AtomicUsize>,
}

impl Phases {
    fn start(
        join: Plan,
        execution: Execution,
        shared: Option<Arc<AtomicUsize>>,
    ) -> Result<Batches> {
        let (schema, fetch, rows) = (join.schema(), join.fetch(), execution.size.rows);
        let mut phases = Self {
            probe: execution.input(1, execution.partition)?,
            join,
            execution,
            is_shared: shared.is_some(),
            build_row_bytes: shared.unwrap_or_default(),
            started: 0,
            rows,
            next_rows: Arc::new(AtomicUsize::new(rows)),
        };
        let batches = phases.start_phase()?.chain(stream::iter(phases).try_flatten());
        // The join applies its limit to each phase.
        let batches = Box::pin(RecordBatchStreamAdapter::new(schema, batches));
        let unused = BaselineMetrics::new(&ExecutionPlanMetricsSet::new(), 0);
        Ok(LimitStream::new(batches, 0, fetch, unused).boxed())
    }

    fn start_phase(&mut self) -> Result<Batches> {
        let Execution { partition, size, .. } = self.execution;
        let (build, first) = if self.is_shared { (0, partition * PHASES) } else { (partition, 0) };
        let phase = first + self.started;
        self.started += 1;
        self.rows = self.next_rows.load(Ordering::Relaxed);
        let probe = Slot::new(self.fitting_rows());
        let (source, widest) = (self.execution.clone(), Arc::clone(&self.build_row_bytes));
        let batches = self.execution.run(&self.join, phase, self.rows, move |side, _| {
            if side == 1 {
                return probe.take();
            }
            let widest = Arc::clone(&widest);
            let measure = move |it: &RecordBatch| {
                widest.fetch_max(size::widest_row(it), Ordering::Relaxed);
            };
            Ok(source.input(0, build)?.inspect_ok(measure).boxed())
        })?;
        Ok(if self.rows < size.rows { size.coalesce(batches) } else { batches })
    }

    /// Takes the probe rows of the latest phase.
    fn fitting_rows(&mut self) -> Batches {
        let (size, rows, is_last) = (self.execution.size, self.rows, self.started == PHASES);
        let (build, next_rows) = (Arc::clone(&self.build_row_bytes), Arc::clone(&self.next_rows));
        let (diversion, rest) = Diversion::new();
        let fitting = diversion.unless(std::mem::replace(&mut self.probe, rest), move |batch| {
            let wanted = size.rows_of(build.load(Ordering::Relaxed) + size::widest_row(batch));
            let fits = is_last || wanted * (REDUCTION / 2) >= rows;
            if !fits {
                next_rows.store(wanted.min(rows.div_ceil(REDUCTION)), Ordering::Relaxed);
            }
            fits
        });
        if self.join.is::<HashJoinExec>() {
            return fitting;
        }
        // The other joins combine a build row with a whole probe batch, which a scan can make somewhat larger than a full one.
        transform(fitting, move |it| Ok(it.map_or_default(|it| slices(&it, 2 * rows))))
    }
}

impl Iterator for Phases {
    type Item = Result<Batches>;

    fn next(&mut self) -> Option<Result<Batches>> {
        let has_rows = self.next_rows.load(Ordering::Relaxed) < self.rows;
        // The unmatched build rows follow the last phase of all partitions, so the empty phases must run too.
        let needs_all = join_type(&self.join).is_some_and(|it| it != JoinType::Inner);
        (self.started < PHASES && (has_rows || needs_all)).then(|| self.start_phase())
    }
}

impl Drop for Phases {
    fn drop(&mut self) {
        if !self.is_shared
            && let Some(metrics) = self.join.metrics()
        {
            metrics.iter().cloned().for_each(|it| self.execution.metrics.register(it));
        }
    }
}
