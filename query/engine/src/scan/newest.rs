//! Reads a log backwards for `ORDER BY _time DESC LIMIT n`, and stops at the records that are older than `n` matches.
//!
//! The plan above the scan still filters and sorts. The scan only omits records that cannot be in its result.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, RecordBatch};
use datafusion::arrow::compute::{cast, filter};
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::Result;
use datafusion::common::cast::as_boolean_array;
use datafusion::common::tree_node::Transformed;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{ExecutionPlan, replace_children_if_necessary};

use super::Scan;
use crate::bounds::ScanBounds;
use crate::error::external;
use crate::limits::{CHUNK_RECORDS, SPAN_RECORDS};
use crate::log::{Log, LogScanTask, PartitionRange};
use crate::schema::Source;

type Plan = Arc<dyn ExecutionPlan>;

/// The rows that a limited sort takes from its input.
#[derive(Clone, Debug)]
pub(super) struct Newest {
    pub(super) count: usize,
    /// The index of the first sort key, which descends.
    column: usize,
    /// Whether further keys decide between rows with the same first key.
    breaks_ties: bool,
    filter: Option<Arc<dyn PhysicalExpr>>,
}

/// Tells the scan below a limited sort which rows that sort takes.
pub(crate) fn read_newest_first(node: Plan) -> Result<Transformed<Plan>> {
    let marked = node.downcast_ref::<SortExec>().and_then(|sort| {
        let key = Some(sort.expr().first()).filter(|it| it.options.descending)?;
        let (count, column) = (sort.fetch()?, key.expr.downcast_ref::<Column>()?.index());
        Newest { count, column, breaks_ties: sort.expr().len() > 1, filter: None }
            .push_into(sort.input())
    });
    match marked {
        Some(input) => replace_children_if_necessary(node, vec![input]).map(Transformed::yes),
        None => Ok(Transformed::no(node)),
    }
}

impl Newest {
    fn push_into(mut self, node: &Plan) -> Option<Plan> {
        if node.fetch().is_some() {
            return None;
        }
        if let Some(scan) = node.downcast_ref::<Scan>() {
            let is_ordered =
                matches!(scan.output.columns[self.column].source, Source::Time | Source::Offset);
            return is_ordered.then(|| Arc::new(Scan { newest: Some(self), ..scan.clone() }) as _);
        }
        if let (Some(projection), None) = (node.downcast_ref::<ProjectionExec>(), &self.filter) {
            self.column = projection.expr()[self.column].expr.downcast_ref::<Column>()?.index();
        } else if let (Some(filter), None) = (node.downcast_ref::<FilterExec>(), &self.filter) {
            self.column = filter.projection().as_deref().map_or(self.column, |it| it[self.column]);
            self.filter = Some(Some(filter.predicate()).filter(|it| !is_volatile(it))?.clone());
        } else if !node.is::<RepartitionExec>() && !node.is::<CooperativeExec>() {
            return None;
        }
        let input = self.push_into(node.children()[0])?;
        replace_children_if_necessary(Arc::clone(node), vec![input]).ok()
    }
}

/// The state of a stream that reads its ranges backwards, one slice of each in turn.
pub(super) struct Backwards {
    wanted: Newest,
    is_by_time: bool,
    log: Arc<Log>,
    /// The unread ranges, each with the size of its next slice.
    ranges: VecDeque<(PartitionRange, u64)>,
    /// The greatest keys of the matches so far.
    keys: BinaryHeap<Reverse<i64>>,
}

impl Backwards {
    /// Returns `None` unless the scan may read this stream backwards.
    pub(super) fn new(scan: &Scan, stream: usize) -> Option<Self> {
        let (wanted, log) = (scan.newest.clone()?, scan.log.clone()?);
        let is_by_time = scan.output.columns[wanted.column].source == Source::Time;
        let pieces = &scan.tasks[stream].ranges()?.pieces;
        let ranges = pieces.iter().map(|it| (it.clone(), SPAN_RECORDS)).collect();
        Some(Self { wanted, is_by_time, log, ranges, keys: BinaryHeap::new() })
    }

    /// Notes the matches among the rows that the scan returns.
    pub(super) fn observe(&mut self, rows: &RecordBatch) -> Result<()> {
        let mut keys = cast(rows.column(self.wanted.column), &DataType::Int64)?;
        if let Some(condition) = &self.wanted.filter {
            // The filter itself reports an error, unless its order of evaluation avoids it.
            let Ok(matches) = condition.evaluate(rows) else { return Ok(()) };
            keys = filter(&keys, as_boolean_array(&matches.into_array(rows.num_rows())?)?)?;
        }
        for &key in keys.as_primitive::<Int64Type>().values().iter().rev() {
            if self.keys.len() < self.wanted.count {
                self.keys.push(Reverse(key));
            } else if let Some(mut least) = self.keys.peek_mut().filter(|it| it.0 < key) {
                *least = Reverse(key);
            }
        }
        Ok(())
    }

    /// Returns a task for the next records that may be in the result.
    pub(super) async fn next_slice(&mut self) -> Result<Option<LogScanTask>> {
        while let Some((range, size)) = self.ranges.pop_front() {
            let Some(range) = self.narrow(&range).await? else { continue };
            let (partition, offsets) = range.numbers();
            // An aligned slice is within one columnar copy.
            let cut = offsets.start.max((offsets.end - 1) / size * size);
            if cut > offsets.start {
                let rest = PartitionRange::new(partition, offsets.start..cut);
                self.ranges.push_back((rest, CHUNK_RECORDS));
            }
            return Ok(Some(self.log.task(vec![PartitionRange::new(partition, cut..offsets.end)])));
        }
        Ok(None)
    }

    /// Returns the part of a range that can have a key greater than those of enough matches.
    async fn narrow(&self, range: &PartitionRange) -> Result<Option<PartitionRange>> {
        let mut bounds = ScanBounds::of(range);
        if let Some(least) = self.keys.peek().filter(|_| self.keys.len() == self.wanted.count) {
            let keys = if self.is_by_time { &mut bounds.times } else { &mut bounds.offsets };
            keys.start = keys.start.max(least.0.saturating_add((!self.wanted.breaks_ties).into()));
        }
        Ok(self.log.ranges_within(&bounds).await.map_err(external)?.pop())
    }
}
