//! Reads a log backwards for `ORDER BY … DESC LIMIT n`.
//!
//! Many fields grow with the offset, and in that order each row would displace one in the sort's heap. If the key is `_time`,
//! `_offset` or a field of timestamps, the scan also omits the records that are older than `n` matches. The plan above the scan
//! still filters and sorts.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, RecordBatch};
use datafusion::arrow::compute::{cast, filter};
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::Result;
use datafusion::common::cast::as_boolean_array;
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{ExecutionPlan, replace_children_if_necessary};

use pyralog_sql::functions::Call;
use pyralog_values::time::{InstantReader, Zone};

use super::Scan;
use crate::bounds::{FieldTimes, ScanBounds};
use crate::error::external;
use crate::json::Kind;
use crate::limits::{CHUNK_RECORDS, SPAN_RECORDS};
use crate::log::{Log, LogScanTask, PartitionRange};
use crate::rewrites::Counted;
use crate::schema::{Source, TableColumn};

type Plan = Arc<dyn ExecutionPlan>;

/// The rows that a limited sort takes from its input.
#[derive(Clone, Debug)]
pub(super) struct Newest {
    pub(super) count: usize,
    /// The first sort key, which descends.
    key: Arc<dyn PhysicalExpr>,
    /// Whether further keys decide between rows with the same first key.
    breaks_ties: bool,
    filter: Option<Arc<dyn PhysicalExpr>>,
}

/// Tells the scan below a limited sort which rows that sort takes.
pub(crate) fn read_newest_first(node: Plan) -> Result<Transformed<Plan>> {
    let marked = node.downcast_ref::<SortExec>().and_then(|sort| {
        let key = Some(sort.expr().first()).filter(|it| it.options.descending)?;
        let (count, key) = (sort.fetch()?, Arc::clone(&key.expr));
        Newest { count, key, breaks_ties: sort.expr().len() > 1, filter: None }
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
            return Some(Arc::new(Scan { newest: Some(self), ..scan.clone() }));
        }
        if let (Some(projection), None) = (node.downcast_ref::<ProjectionExec>(), &self.filter) {
            self.key =
                replace_columns(self.key, |it| Arc::clone(&projection.expr()[it.index()].expr))?;
        } else if let (Some(filter), None) = (node.downcast_ref::<FilterExec>(), &self.filter) {
            let unprojected =
                |index: usize| filter.projection().as_deref().map_or(index, |it| it[index]);
            self.key = replace_columns(self.key, |it| {
                Arc::new(Column::new(it.name(), unprojected(it.index())))
            })?;
            self.filter = Some(Some(filter.predicate()).filter(|it| !is_volatile(it))?.clone());
        } else if !node.is::<RepartitionExec>() && !node.is::<CooperativeExec>() {
            return None;
        }
        let input = self.push_into(node.children()[0])?;
        replace_children_if_necessary(Arc::clone(node), vec![input]).ok()
    }
}

fn replace_columns(
    expr: Arc<dyn PhysicalExpr>,
    replace: impl Fn(&Column) -> Arc<dyn PhysicalExpr>,
) -> Option<Arc<dyn PhysicalExpr>> {
    let replaced = expr.transform_up(|it| {
        Ok(it.downcast_ref().map(&replace).map_or_else(|| Transformed::no(it), Transformed::yes))
    });
    Some(replaced.ok()?.data)
}

/// A sort key by which a scan can omit records.
#[derive(Clone, Debug, PartialEq)]
enum Clock {
    Offset,
    Time,
    /// A field of timestamps, and the zone of those without an offset.
    Field(Vec<String>, Zone),
}

impl Clock {
    /// Returns the index and the meaning of the column by which a key sorts.
    fn of(key: &Arc<dyn PhysicalExpr>, columns: &[TableColumn]) -> Option<(usize, Self)> {
        let Some(call) = key.downcast_ref::<ScalarFunctionExpr>() else {
            let index = key.downcast_ref::<Column>()?.index();
            return match columns[index].source {
                Source::Offset => Some((index, Self::Offset)),
                Source::Time => Some((index, Self::Time)),
                _ => None,
            };
        };
        let function = call.fun().inner().downcast_ref::<Counted>().map_or(call.fun(), |it| &it.0);
        let function = function
            .inner()
            .downcast_ref::<Call>()
            .filter(|it| it.declaration.signature.name == "$order_key")?;
        let index = call.args()[0].downcast_ref::<Column>()?.index();
        let Source::Field(path, Kind::Time) = &columns[index].source else { return None };
        Some((index, Self::Field(path.clone(), function.environment.zone)))
    }
}

/// The state of a stream that reads its ranges backwards, one slice of each in turn.
pub(super) struct Backwards {
    wanted: Newest,
    clock: Option<(usize, Clock)>,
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
        let clock = Clock::of(&wanted.key, &scan.output.columns);
        let pieces = &scan.tasks[stream].ranges()?.pieces;
        // Each slice of the log itself costs a request.
        if clock.is_none() && log.copies.as_ref().is_none_or(|it| it.chunks().is_empty()) {
            return None;
        }
        let ranges = pieces.iter().map(|it| (it.clone(), SPAN_RECORDS)).collect();
        Some(Self { wanted, clock, log, ranges, keys: BinaryHeap::new() })
    }

    /// Notes the matches among the rows that the scan returns.
    pub(super) fn observe(&mut self, rows: &RecordBatch) -> Result<()> {
        let Some((column, clock)) = &self.clock else { return Ok(()) };
        let mut keys = Arc::clone(rows.column(*column));
        if let Some(condition) = &self.wanted.filter {
            // The filter itself reports an error, unless its order of evaluation avoids it.
            let Ok(matches) = condition.evaluate(rows) else { return Ok(()) };
            keys = filter(&keys, as_boolean_array(&matches.into_array(rows.num_rows())?)?)?;
        }
        let keys = if let Clock::Field(_, zone) = clock {
            let mut reader = InstantReader::new(*zone);
            keys.as_string_view()
                .iter()
                .filter_map(|it| i64::try_from(reader.read(it?)?).ok())
                .map(|ns| ns.div_euclid(1000))
                .collect()
        } else {
            cast(&keys, &DataType::Int64)?.as_primitive::<Int64Type>().values().to_vec()
        };
        for key in keys.into_iter().rev() {
            if self.keys.len() < self.wanted.count {
                self.keys.push(Reverse(key));
            } else if let Some(mut least) = self.keys.peek_mut().filter(|it| it.0 < key) {
                *least = Reverse(key);
            }
        }
        Ok(())
    }

    /// Returns the least key among enough matches.
    fn least(&self) -> Option<i64> {
        self.keys.peek().filter(|_| self.keys.len() == self.wanted.count).map(|it| it.0)
    }

    /// Returns the times that a further match needs, if the key is a field.
    pub(super) fn floor(&self) -> Option<FieldTimes> {
        let (_, Clock::Field(path, zone)) = self.clock.as_ref()? else { return None };
        Some(FieldTimes::new(path.clone(), self.least()?..i64::MAX, *zone))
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
        let (keys, least) = match (&self.clock, self.least()) {
            (Some((_, Clock::Time)), Some(least)) => (&mut bounds.times, least),
            (Some((_, Clock::Offset)), Some(least)) => (&mut bounds.offsets, least),
            _ => return Ok(Some(range.clone())),
        };
        keys.start = keys.start.max(least.saturating_add((!self.wanted.breaks_ties).into()));
        Ok(self.log.ranges_within(&bounds).await.map_err(external)?.pop())
    }
}
