//! Drops the rows that cannot match in a hash join, as close to their scan as possible.
//!
//! A hash join reads all of its left input, the build side, before it reads its right input, the probe side. The keys of
//! the build side go into a Bloom filter, which is applied far down in the probe side:
//!
//! ```text
//! HashJoinExec: id = user           HashJoinExec: id = user
//!   Records: users             =>     CollectKeys: id, Records: users
//!   AggregateExec: by user            AwaitKeys, AggregateExec: by user
//!     Records: events                   FilterKeys: user, Records: events
//! ```
//!
//! `DataFusion`'s dynamic filters only prune row groups of Parquet files. Its option to apply them to rows makes TPC-H
//! slower, because it applies all other filters while decoding too.

use std::sync::{Arc, OnceLock};

use datafusion::arrow::array::{Array as _, ArrayRef, AsArray as _, BooleanArray, RecordBatch};
use datafusion::arrow::buffer::BooleanBuffer;
use datafusion::arrow::compute::filter_record_batch;
use datafusion::arrow::datatypes::{Int32Type, Int64Type};
use datafusion::common::hash_utils::{RandomState, with_hashes};
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::common::{JoinType, Result};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::{HashJoinExec, PartitionMode};
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::recursive_query::RecursiveQueryExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::{ExecutionPlan, replace_children_if_necessary};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};

use crate::limits::{KEY_FILTER_BITS, KEY_FILTER_PAUSE_BATCHES, KEY_FILTERS_MAX};
use crate::operators::HookExec;
use crate::rules::OpaqueExec;

type Plan = Arc<dyn ExecutionPlan>;
type Batches = BoxStream<'static, Result<RecordBatch>>;

/// Adds key filters to the hash joins of a plan that is about to run once.
pub(crate) fn add_key_filters(plan: Plan) -> Result<Plan> {
    let mut room = KEY_FILTERS_MAX;
    let filtered = plan.transform_down(|node| {
        if node.is::<RecursiveQueryExec>() {
            // Each iteration has other keys.
            return Ok(Transformed::new(node, false, TreeNodeRecursion::Jump));
        }
        let mut keys = node.downcast_ref().map_or_default(filterable_keys);
        keys.truncate(room);
        room -= keys.len();
        let (&[build, probe], false) = (&node.children()[..], keys.is_empty()) else {
            return Ok(Transformed::no(node));
        };
        let (mut build, mut probe) = (Arc::clone(build), Arc::clone(probe));
        for (build_column, column) in keys {
            let keys = SharedKeys::default();
            probe =
                KeyFilter { column, keys: Arc::clone(&keys), may_pause: true }.push_into(probe)?;
            let label = format!("CollectKeys: {}", build.schema().field(build_column).name());
            build = step(build, label, move |it| collect_keys(it, build_column, Arc::clone(&keys)));
        }
        // The tasks of the probe side would otherwise run ahead of the keys.
        let probe = step(probe, "AwaitKeys".to_owned(), |it| it);
        replace_children_if_necessary(node, vec![build, probe]).map(Transformed::yes)
    });
    Ok(filtered?.data)
}

/// Returns the indexes of the key columns in both inputs, if the join ignores the probe rows without a match.
fn filterable_keys(join: &HashJoinExec) -> Vec<(usize, usize)> {
    use JoinType::{Inner, Left, LeftAnti, LeftMark, LeftSemi, RightSemi};
    // In the other modes, a probe stream starts before all keys are known. `NOT IN` depends on nulls without a match.
    if join.mode != PartitionMode::CollectLeft
        || join.null_aware
        || !matches!(join.join_type, Inner | Left | LeftAnti | LeftMark | LeftSemi | RightSemi)
    {
        return Vec::new();
    }
    let (left, right) = (join.left.schema(), join.right.schema());
    let keys = join.on.iter().filter_map(|(a, b)| column_index(a).zip(column_index(b)));
    let hashes_alike = |&(a, b): &(usize, usize)| {
        let key = left.field(a).data_type();
        key == right.field(b).data_type() && (key.is_integer() || key.is_string())
    };
    keys.filter(hashes_alike).collect()
}

fn column_index(expr: &Arc<dyn PhysicalExpr>) -> Option<usize> {
    expr.downcast_ref::<Column>().map(Column::index)
}

/// Returns the input from which a node copies a column, and the column's index there. Removing the rows with some values
/// from that input must remove exactly the rows with these values from the output.
pub(super) fn column_source(node: &dyn ExecutionPlan, column: usize) -> Option<(usize, usize)> {
    let unprojected = |projection: Option<&[usize]>| projection.map_or(column, |it| it[column]);
    if node.fetch().is_some() {
        None
    } else if let Some(projection) = node.downcast_ref::<ProjectionExec>() {
        Some((0, column_index(&projection.expr()[column].expr)?))
    } else if let Some(filter) = node.downcast_ref::<FilterExec>() {
        Some((0, unprojected(filter.projection().as_deref())))
    } else if let Some(aggregate) = node.downcast_ref::<AggregateExec>() {
        let groups = aggregate.group_expr();
        let is_plain = groups.is_single() && aggregate.limit_options().is_none();
        Some((0, column_index(&groups.expr().get(column).filter(|_| is_plain)?.0)?))
    } else if let Some(join) = node.downcast_ref::<HashJoinExec>() {
        use JoinType::{Inner, Left, LeftAnti, LeftSemi, Right, RightAnti, RightSemi};
        let column = unprojected(join.projection.as_deref());
        match (join.join_type, column.checked_sub(join.left.schema().fields().len())) {
            (Inner | Left | LeftSemi | LeftAnti, None) => Some((0, column)),
            (Inner | Right, Some(right)) => Some((1, right)),
            (RightSemi | RightAnti, _) => Some((1, column)),
            _ => None,
        }
    } else {
        let keeps_columns = node.is::<RepartitionExec>()
            || node.is::<CoalescePartitionsExec>()
            || node.is::<CooperativeExec>()
            || node.is::<OpaqueExec>()
            || node.is::<HookExec>();
        keeps_columns.then_some((0, column))
    }
}

/// The keys of a build side, which are set when it has ended.
type SharedKeys = Arc<OnceLock<KeySet>>;

/// A Bloom filter with one hash function. It treats null like any other key, and omits its trailing words of zeros.
///
/// Consecutive integers get consecutive bits. The filter is therefore exact and small for typical ids, and a scan in key order reads it
/// in order.
#[derive(Default)]
struct KeySet(Vec<u64>);

impl KeySet {
    /// Returns the index of the word and the mask of the bit for a key.
    #[inline]
    fn position(key: u64) -> (usize, u64) {
        const BITS: u64 = KEY_FILTER_BITS as u64;
        // Keys can differ only in their high bits, as those with a timestamp do. The factor is 2^64 divided by the golden ratio.
        let rotation = (key / BITS).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> BITS.leading_zeros();
        let bit = usize::try_from(key.wrapping_add(rotation) % BITS).expect("it is below a usize");
        (bit / 64, 1 << (bit % 64))
    }

    fn insert(&mut self, rows: &RecordBatch, column: usize) -> Result<()> {
        as_integers(rows.column(column), |keys| {
            for (word, mask) in keys.iter().copied().map(Self::position) {
                if word >= self.0.len() {
                    self.0.resize((word + 1).next_power_of_two(), 0);
                }
                self.0[word] |= mask;
            }
        })
    }

    fn may_contain(&self, rows: &RecordBatch, column: usize) -> Result<BooleanBuffer> {
        let words = &self.0[..];
        as_integers(rows.column(column), |keys| {
            BooleanBuffer::collect_bool(keys.len(), |row| {
                let (word, mask) = Self::position(keys[row]);
                words.get(word).is_some_and(|it| it & mask != 0)
            })
        })
    }
}

/// Calls a function with keys that are 64-bit integers, or with the hashes of any others. A null counts as 0.
fn as_integers<T>(keys: &ArrayRef, function: impl FnOnce(&[u64]) -> T) -> Result<T> {
    let mut integers: Vec<u64> =
        match (keys.as_primitive_opt::<Int64Type>(), keys.as_primitive_opt::<Int32Type>()) {
            (Some(keys), _) if keys.null_count() == 0 => {
                return Ok(function(keys.values().inner().typed_data()));
            }
            (Some(keys), _) => keys.values().inner().typed_data().to_vec(),
            (_, Some(keys)) => keys.values().iter().map(|it| it.cast_unsigned().into()).collect(),
            _ => {
                return with_hashes([keys], &RandomState::default(), |hashes| Ok(function(hashes)));
            }
        };
    if let Some(valid) = keys.nulls() {
        (!valid.inner()).set_indices().for_each(|row| integers[row] = 0);
    }
    Ok(function(&integers))
}

#[derive(Clone)]
struct KeyFilter {
    column: usize,
    keys: SharedKeys,
    /// Whether the filter may let batches pass while it removes few rows. Below an aggregate it must not, because an
    /// expression could fail on the result for an incomplete group.
    may_pause: bool,
}

impl KeyFilter {
    fn push_into(self, node: Plan) -> Result<Plan> {
        if node.is::<UnionExec>() {
            let inputs =
                node.children().into_iter().map(|it| self.clone().push_into(Arc::clone(it)));
            let inputs = inputs.collect::<Result<_>>()?;
            return replace_children_if_necessary(node, inputs);
        }
        let Some((input, column)) = column_source(&*node, self.column) else {
            let label = format!("FilterKeys: {}", node.schema().field(self.column).name());
            return Ok(step(node, label, move |it| self.clone().apply(it)));
        };
        let may_pause = self.may_pause && !node.is::<AggregateExec>();
        let mut inputs: Vec<Plan> = node.children().into_iter().cloned().collect();
        inputs[input] = Self { column, may_pause, ..self }.push_into(Arc::clone(&inputs[input]))?;
        replace_children_if_necessary(node, inputs)
    }

    fn apply(self, batches: Batches) -> Batches {
        let mut paused = 0;
        let filter = move |rows: Result<RecordBatch>| -> Result<RecordBatch> {
            let rows = rows?;
            let Some(keys) = self.keys.get().filter(|_| paused == 0) else {
                paused = usize::saturating_sub(paused, 1);
                return Ok(rows);
            };
            let kept = keys.may_contain(&rows, self.column)?;
            if self.may_pause && kept.count_set_bits() > rows.num_rows() / 2 {
                paused = KEY_FILTER_PAUSE_BATCHES;
                return Ok(rows);
            }
            Ok(filter_record_batch(&rows, &BooleanArray::new(kept, None))?)
        };
        batches.map(filter).boxed()
    }
}

/// Passes on the batches of a build side, and sets `shared` to the keys in `column` after the last one.
fn collect_keys(batches: Batches, column: usize, shared: SharedKeys) -> Batches {
    let state = (batches, KeySet::default(), shared);
    let batches = stream::try_unfold(state, move |(mut batches, mut keys, shared)| async move {
        let Some(rows) = batches.try_next().await? else {
            shared.get_or_init(|| keys);
            return Ok(None);
        };
        keys.insert(&rows, column).map(|()| Some((rows, (batches, keys, shared))))
    });
    batches.boxed()
}

/// Adds a node that starts its input when it is first polled, and passes the batches through `apply`.
fn step(
    input: Plan,
    label: String,
    apply: impl Fn(Batches) -> Batches + Send + Sync + 'static,
) -> Plan {
    HookExec::above(input, label, move |input, partition, context| {
        let input = Arc::clone(input);
        let batches = stream::once(async move { input.execute(partition, context) });
        Ok(apply(batches.try_flatten().boxed()))
    })
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::array::Int64Array;
    use quickcheck::quickcheck;

    use super::*;

    fn batch(keys: Int64Array) -> RecordBatch {
        RecordBatch::try_from_iter([("key", Arc::new(keys) as _)]).unwrap()
    }

    fn set_of(keys: Int64Array) -> KeySet {
        let mut set = KeySet::default();
        set.insert(&batch(keys), 0).unwrap();
        set
    }

    quickcheck! {
        fn a_key_passes_at_any_position(keys: Vec<Option<i64>>, others: Vec<i64>) -> bool {
            let probe = others.iter().copied().map(Some).chain(keys.iter().copied());
            let probe = batch([None].into_iter().chain(probe).collect()).slice(1, others.len() + keys.len());
            let found = set_of(keys.into()).may_contain(&probe, 0).unwrap();
            found.iter().skip(others.len()).all(|it| it)
        }
    }

    #[test]
    fn few_other_keys_pass_whatever_their_spacing() {
        for step in [1, 1000, 1 << 12, 1 << 22, 1 << 40, -1] {
            let keys = |first: i64| (0..100_000).map(|it| (2 * it + first) * step).collect();
            let passed = set_of(keys(0)).may_contain(&batch(keys(1)), 0).unwrap().count_set_bits();
            assert!(passed < 5000, "{passed} with a step of {step}");
        }
    }
}
