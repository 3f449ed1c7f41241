//! Drops most rows before the sort of a window, if only the first rows of each partition are wanted, as by `row_number() <= 3`.
//!
//! A row that enough others of its partition precede cannot be among them. The window and the filter still decide about the rest.

use std::collections::BinaryHeap;
use std::sync::Arc;

use datafusion::arrow::array::{BooleanArray, RecordBatch};
use datafusion::arrow::buffer::BooleanBuffer;
use datafusion::arrow::compute::filter_record_batch;
use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::arrow::row::{RowConverter, SortField};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Column, Literal, lit};
use datafusion::physical_expr::window::StandardWindowExpr;
use datafusion::physical_expr::{PhysicalExpr, PhysicalSortExpr, split_conjunction};
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::aggregates::group_values::{GroupValues, new_group_values};
use datafusion::physical_plan::aggregates::order::GroupOrdering;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::replace_children_if_necessary;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowUDFExpr};
use futures_util::StreamExt as _;

use super::dictionary::intern;
use super::{HookExec, Plan, evaluate};
use crate::limits::BATCH_BYTES_MIN;

type Expression = Arc<dyn PhysicalExpr>;

/// The rows that a filter takes from a window.
#[derive(Clone)]
struct Wanted {
    count: usize,
    partition: Vec<Expression>,
    order: Vec<PhysicalSortExpr>,
}

/// The first sort keys of each partition that one stream has seen.
struct Leaders {
    wanted: Wanted,
    partitions: Box<dyn GroupValues>,
    converter: RowConverter,
    keys: Vec<BinaryHeap<Vec<u8>>>,
    bytes: usize,
}

/// Adds the preselection below a node of a plan that is about to run, if that node is such a filter.
pub(crate) fn preselect_top_rows(node: Plan) -> Result<Transformed<Plan>> {
    let replaced = node.downcast_ref::<FilterExec>().and_then(|filter| {
        let mut limits = split_conjunction(filter.predicate()).into_iter().filter_map(limit_of);
        limits.find_map(|(column, count)| below_window(filter.input(), column, count))
    });
    match replaced {
        Some(input) => replace_children_if_necessary(node, vec![input]).map(Transformed::yes),
        None => Ok(Transformed::no(node)),
    }
}

/// Returns the column that a condition limits, and a value that it does not exceed.
fn limit_of(condition: &Expression) -> Option<(usize, usize)> {
    let comparison = condition.downcast_ref::<BinaryExpr>()?;
    let column = source_column(comparison.left())?;
    let limit = match comparison.right().downcast_ref::<Literal>()?.value() {
        ScalarValue::Int64(limit) => usize::try_from((*limit)?).ok()?,
        ScalarValue::UInt64(limit) => usize::try_from((*limit)?).ok()?,
        _ => return None,
    };
    let is_limit = matches!(comparison.op(), Operator::Eq | Operator::Lt | Operator::LtEq);
    (is_limit && limit > 0).then_some((column, limit))
}

/// Returns the column that an expression selects, or converts to `bigint`.
fn source_column(expr: &Expression) -> Option<usize> {
    let cast = expr.downcast_ref::<CastExpr>().filter(|it| *it.cast_type() == DataType::Int64);
    Some(cast.map_or(expr, CastExpr::expr).downcast_ref::<Column>()?.index())
}

fn with_input(node: &Plan, input: Plan) -> Option<Plan> {
    replace_children_if_necessary(Arc::clone(node), vec![input]).ok()
}

/// Follows a column to the window that computes it.
fn below_window(node: &Plan, column: usize, count: usize) -> Option<Plan> {
    let input = *node.children().first().filter(|_| node.fetch().is_none())?;
    if let Some(projection) = node.downcast_ref::<ProjectionExec>() {
        let source = source_column(&projection.expr()[column].expr)?;
        return with_input(node, below_window(input, source, count)?);
    } else if node.is::<RepartitionExec>() {
        return with_input(node, below_window(input, column, count)?);
    }
    // Another function of the window might need the dropped rows.
    let [call] = node.downcast_ref::<BoundedWindowAggExec>()?.window_expr() else { return None };
    let function = call.as_any().downcast_ref::<StandardWindowExpr>()?.get_standard_func_expr();
    let name = function.as_any().downcast_ref::<WindowUDFExpr>()?.fun().name();
    let (mut partition, order) = (call.partition_by().to_vec(), call.order_by().to_vec());
    if partition.is_empty() {
        partition.push(lit(0));
    }
    let is_suitable = column == input.schema().fields().len()
        && matches!(name, "row_number" | "rank")
        && !order.is_empty()
        && !partition.iter().chain(order.iter().map(|it| &it.expr)).any(is_volatile);
    with_input(node, is_suitable.then(|| Wanted { count, partition, order }.below_sort(input))??)
}

impl Wanted {
    fn below_sort(self, node: &Plan) -> Option<Plan> {
        let moves_rows = node.is::<SortExec>()
            || node.is::<SortPreservingMergeExec>()
            || node.is::<RepartitionExec>();
        if moves_rows && node.fetch().is_none() {
            return with_input(node, self.below_sort(node.children()[0])?);
        }
        Leaders::new(self.clone(), &node.schema()).ok()?;
        let label = format!("TopRows: count={}", self.count);
        Some(HookExec::above(Arc::clone(node), label, move |input, stream, context| {
            let mut leaders = Some(Leaders::new(self.clone(), &input.schema())?);
            let batches = input.execute(stream, context)?.map(move |rows| {
                // With many partitions, few rows would be dropped.
                leaders.take_if(|it| it.bytes + it.partitions.size() > BATCH_BYTES_MIN);
                if let Some(leaders) = &mut leaders { leaders.select(&rows?) } else { rows }
            });
            Ok(batches.boxed())
        }))
    }
}

impl Leaders {
    fn new(wanted: Wanted, schema: &Schema) -> Result<Self> {
        let fields =
            wanted.partition.iter().map(|it| Ok(Field::new("", it.data_type(schema)?, true)));
        let fields = Schema::new(fields.collect::<Result<Vec<_>>>()?);
        let order = wanted
            .order
            .iter()
            .map(|it| Ok(SortField::new_with_options(it.expr.data_type(schema)?, it.options)));
        Ok(Self {
            partitions: new_group_values(Arc::new(fields), &GroupOrdering::None)?,
            converter: RowConverter::new(order.collect::<Result<_>>()?)?,
            wanted,
            keys: Vec::new(),
            bytes: 0,
        })
    }

    /// Returns the rows that fewer than `count` rows precede, in this batch and the earlier ones.
    fn select(&mut self, rows: &RecordBatch) -> Result<RecordBatch> {
        let (Wanted { count, partition, order }, mut numbers) = (&self.wanted, Vec::new());
        intern(&mut *self.partitions, &evaluate(partition.iter(), rows)?, &mut numbers)?;
        self.keys.resize_with(self.partitions.len(), BinaryHeap::new);
        let keys = evaluate(order.iter().map(|it| &it.expr), rows)?;
        let keys = self.converter.convert_columns(&keys)?;
        let mut candidates = Vec::new();
        // The newest rows are wanted most often, and they come last.
        for (row, number) in numbers.iter().enumerate().rev() {
            let (leaders, key) = (&mut self.keys[*number], keys.row(row).data());
            if leaders.len() == *count {
                if leaders.peek().is_some_and(|last| **last < *key) {
                    continue;
                }
                self.bytes -= leaders.pop().map_or(0, |it| size_of_val(&it) + it.len());
            }
            self.bytes += size_of::<Vec<u8>>() + key.len();
            leaders.push(key.to_vec());
            candidates.push(row);
        }
        let mut is_kept = vec![false; rows.num_rows()];
        for row in candidates {
            is_kept[row] =
                self.keys[numbers[row]].peek().is_some_and(|it| keys.row(row).data() <= &**it);
        }
        Ok(filter_record_batch(rows, &BooleanArray::new(BooleanBuffer::from(is_kept), None))?)
    }
}
