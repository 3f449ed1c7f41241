//! Estimates the number of rows of a plan, from the sizes of its tables and the bounds of their integer columns.
//!
//! Without further statistics, `DataFusion` expects a join to be as small as its smaller input, and then hashes millions of rows that
//! were joined with a small table. This module assumes a foreign key instead: each row of the larger table matches one row of the
//! smaller table, unless a filter has removed that row, or unless the key has fewer possible values than that table has rows.
#![expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "these are estimates"
)]

use std::sync::Arc;

use datafusion::common::stats::Precision;
use datafusion::common::{JoinType, Result, ScalarValue, Statistics};
use datafusion::execution::session_state::SessionStateBuilder;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{
    BinaryExpr, CastExpr, Column, InListExpr, IsNotNullExpr, Literal,
};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::execution_plan::CardinalityEffect;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::operator_statistics::{
    ExtendedStatistics, StatisticsProvider, StatisticsRegistry, StatisticsResult,
};
use datafusion::physical_plan::statistics::StatisticsArgs;
use datafusion::physical_plan::union::UnionExec;

use super::key_filter::column_source;
use crate::copied::FileScanExec;
use crate::limits::SHARED_JOIN_ROWS_MAX;
use crate::scan::Scan;

type Expression = Arc<dyn PhysicalExpr>;

/// The least and the greatest value of a column of integers or dates, approximately.
pub(crate) type IntegerBounds = Option<(i64, i64)>;

/// The share of the rows that equal a constant, if the column has no bounds. This and the next are the guesses of System R.
const EQUAL_SHARE: f64 = 0.1;

/// The share of the rows that pass any other condition.
const PASSING_SHARE: f64 = 1.0 / 3.0;

/// Makes a session plan its joins with these estimates.
pub(crate) fn with_join_estimates(mut state: SessionStateBuilder) -> SessionStateBuilder {
    let options = &mut state.config().get_or_insert_default().options_mut().optimizer;
    options.use_statistics_registry = true;
    options.hash_join_single_partition_threshold_rows = SHARED_JOIN_ROWS_MAX;
    state.with_statistics_registry(registry())
}

fn registry() -> StatisticsRegistry {
    StatisticsRegistry::with_providers(vec![Arc::new(Estimator)])
}

/// The estimated output of a plan node.
#[derive(Clone, Debug)]
pub(super) struct Estimate {
    pub(super) rows: f64,
    pub(super) columns: Vec<Domain>,
}

/// The values that a column has in its table, before any filter.
#[derive(Clone, Copy, Debug)]
pub(super) struct Domain {
    table_rows: f64,
    bounds: IntegerBounds,
}

#[derive(Debug)]
struct Estimator;

impl Estimate {
    /// Returns `None` if the size of a table below the node is unknown.
    pub(super) fn of(plan: &dyn ExecutionPlan) -> Result<Option<Self>> {
        Ok(registry().compute(plan)?.get_extension().cloned())
    }
}

impl Domain {
    /// Returns the domain of an expression of these columns.
    pub(super) fn of(expr: &Expression, columns: &[Self]) -> Self {
        if let Some(column) = column_of(expr) {
            return columns[column];
        }
        let operands = expr.children().into_iter().map(|it| Self::of(it, columns).table_rows);
        Self { table_rows: operands.fold(1.0, f64::max), bounds: None }
    }

    fn span(self) -> Option<f64> {
        self.bounds.map(|(least, greatest)| (greatest as f64 - least as f64 + 1.0).max(0.0))
    }

    fn values(self) -> f64 {
        self.span().map_or(self.table_rows, |it| it.min(self.table_rows))
    }
}

impl StatisticsProvider for Estimator {
    fn compute_statistics(
        &self,
        plan: &dyn ExecutionPlan,
        inputs: &[ExtendedStatistics],
    ) -> Result<StatisticsResult> {
        let estimate = estimate(plan, inputs)?;
        // Only some sources report bytes, and `DataFusion` would prefer them to the rows.
        let rows = estimate
            .as_ref()
            .map_or(Precision::Absent, |it| Precision::Inexact(it.rows.ceil() as usize));
        let mut own =
            ExtendedStatistics::new(Statistics::new_unknown(&plan.schema()).with_num_rows(rows));
        if let Some(estimate) = estimate {
            own.set_extension(estimate);
        }
        Ok(StatisticsResult::Computed(own))
    }
}

fn estimate(
    plan: &dyn ExecutionPlan,
    statistics: &[ExtendedStatistics],
) -> Result<Option<Estimate>> {
    let inputs: Vec<&Estimate> =
        statistics.iter().filter_map(ExtendedStatistics::get_extension).collect();
    let mut reported = None;
    let rows = match inputs[..] {
        [left, right] if let Some(join) = plan.downcast_ref::<HashJoinExec>() => {
            let keys = join
                .on
                .iter()
                .map(|(a, b)| [Domain::of(a, &left.columns), Domain::of(b, &right.columns)]);
            joined_rows(join.join_type, [left.rows, right.rows], keys)
        }
        [input] if let Some(filter) = plan.downcast_ref::<FilterExec>() => {
            // The mask of a table's file removes few rows.
            let is_mask = filter.default_selectivity() == 100;
            input.rows
                * if is_mask {
                    1.0
                } else {
                    passing_share(filter.predicate(), &mut input.columns.clone())
                }
        }
        [input]
            if let Some(grouping) =
                plan.downcast_ref::<AggregateExec>().filter(|it| it.group_expr().is_single()) =>
        {
            let keys = grouping
                .group_expr()
                .expr()
                .iter()
                .map(|it| Domain::of(&it.0, &input.columns).values());
            keys.product::<f64>().min(input.rows)
        }
        [input, ..]
            if inputs.len() == statistics.len()
                && matches!(plan.cardinality_effect(), CardinalityEffect::Equal) =>
        {
            input.rows
        }
        _ => {
            let bases: Vec<_> = statistics.iter().map(|it| Arc::clone(it.base_arc())).collect();
            let own = reported.insert(plan.statistics_from_inputs(&bases, &StatisticsArgs::new())?);
            let largest = inputs
                .iter()
                .map(|it| it.rows)
                .reduce(f64::max)
                .filter(|_| inputs.len() == statistics.len());
            let Some(rows) = own.num_rows.get_value().map(|it| *it as f64).or(largest) else {
                return Ok(None);
            };
            rows
        }
    };
    let rows = plan.fetch().map_or(rows, |it| rows.min(it as f64)).max(1.0);
    let table_rows =
        inputs.iter().flat_map(|it| &it.columns).map(|it| it.table_rows).fold(rows, f64::max);
    let columns = (0..plan.schema().fields().len()).map(|column| {
        let source = column_source(plan, column).and_then(|(input, column)| {
            statistics[input].get_extension::<Estimate>()?.columns.get(column)
        });
        // The first input of a union, such as the file of a table, may have most of its rows.
        let source = source.or_else(|| {
            inputs
                .first()
                .filter(|it| plan.is::<UnionExec>() && 2.0 * it.rows > rows)?
                .columns
                .get(column)
        });
        source.copied().unwrap_or_else(|| Domain {
            table_rows,
            bounds: bounds(plan, reported.as_deref(), column),
        })
    });
    Ok(Some(Estimate { rows, columns: columns.collect() }))
}

/// Returns the bounds of a column of a scan. Our scans do not report theirs as statistics, from which `DataFusion` would infer constants.
fn bounds(plan: &dyn ExecutionPlan, reported: Option<&Statistics>, column: usize) -> IntegerBounds {
    if let Some(scan) = plan.downcast_ref::<Scan>() {
        scan.integer_bounds()[column]
    } else if let Some(scan) = plan.downcast_ref::<FileScanExec>() {
        scan.integer_bounds(column)
    } else {
        let column = reported?.column_statistics.get(column)?;
        integer(column.min_value.get_value()?).zip(integer(column.max_value.get_value()?))
    }
}

/// Returns the number of rows of a join of inputs with these numbers of rows.
pub(super) fn joined_rows(
    join: JoinType,
    [left, right]: [f64; 2],
    keys: impl Iterator<Item = [Domain; 2]>,
) -> f64 {
    let (mut combinations, mut table_rows) = (1.0, 1.0_f64);
    for [a, b] in keys {
        let smaller = a.table_rows.min(b.table_rows);
        combinations *= a
            .span()
            .into_iter()
            .chain(b.span())
            .reduce(f64::max)
            .map_or(smaller, |it| it.min(smaller));
        table_rows = table_rows.max(smaller);
    }
    let matches = left * right / f64::min(combinations, table_rows).max(1.0);
    match join {
        JoinType::Inner => matches,
        JoinType::Left => matches.max(left),
        JoinType::Right => matches.max(right),
        JoinType::Full => matches.max(left).max(right),
        JoinType::LeftSemi => matches.min(left),
        JoinType::RightSemi => matches.min(right),
        JoinType::LeftAnti | JoinType::LeftMark => left,
        JoinType::RightAnti | JoinType::RightMark => right,
    }
}

/// Returns the share of the rows that pass a condition, and narrows the bounds of the columns accordingly.
fn passing_share(condition: &Expression, columns: &mut [Domain]) -> f64 {
    let equal_share = |expr: &Expression| {
        column_of(expr)
            .and_then(|it| columns[it].span())
            .map_or(EQUAL_SHARE, |it| 1.0 / it.max(1.0))
    };
    if let Some(list) = condition.downcast_ref::<InListExpr>().filter(|it| !it.negated()) {
        return (list.len() as f64 * equal_share(list.expr())).min(1.0);
    }
    let Some(operation) = condition.downcast_ref::<BinaryExpr>() else {
        return if condition.is::<IsNotNullExpr>() { 1.0 } else { PASSING_SHARE };
    };
    let (left, right) = (operation.left(), operation.right());
    match operation.op() {
        Operator::And => passing_share(left, columns) * passing_share(right, columns),
        Operator::Or => (passing_share(left, &mut columns.to_vec())
            + passing_share(right, &mut columns.to_vec()))
        .min(1.0),
        Operator::Eq => equal_share(left),
        Operator::NotEq => 1.0 - equal_share(left).min(0.5),
        operator => narrow(left, *operator, right, columns).unwrap_or(PASSING_SHARE),
    }
}

/// Narrows the bounds of a column that is compared with a constant, and returns the share of them that remains.
fn narrow(
    column: &Expression,
    operator: Operator,
    constant: &Expression,
    columns: &mut [Domain],
) -> Option<f64> {
    let (domain, limit) =
        (&mut columns[column_of(column)?], integer(constant.downcast_ref::<Literal>()?.value())?);
    let ((least, greatest), before) = domain.bounds.zip(domain.span())?;
    domain.bounds = Some(match operator {
        Operator::Lt => (least, greatest.min(limit.saturating_sub(1))),
        Operator::LtEq => (least, greatest.min(limit)),
        Operator::Gt => (least.max(limit.saturating_add(1)), greatest),
        Operator::GtEq => (least.max(limit), greatest),
        _ => return None,
    });
    Some(domain.span()?.max(1.0) / before.max(1.0))
}

fn column_of(expr: &Expression) -> Option<usize> {
    expr.downcast_ref::<CastExpr>()
        .map_or(expr, CastExpr::expr)
        .downcast_ref::<Column>()
        .map(Column::index)
}

fn integer(value: &ScalarValue) -> Option<i64> {
    match value {
        ScalarValue::Int16(it) => it.map(i64::from),
        ScalarValue::Int32(it) | ScalarValue::Date32(it) => it.map(i64::from),
        ScalarValue::Int64(it) => *it,
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(join: JoinType, inputs: [f64; 2], key: [(f64, IntegerBounds); 2]) -> u64 {
        joined_rows(
            join,
            inputs,
            [key.map(|(table_rows, bounds)| Domain { table_rows, bounds })].into_iter(),
        ) as u64
    }

    #[test]
    fn a_join_keeps_the_share_of_the_large_table_that_the_small_table_keeps() {
        for bounds in [None, Some((1, 100)), Some((0, i64::MAX))] {
            let key = [(1e6, bounds), (100.0, bounds)];
            assert_eq!(rows(JoinType::Inner, [1e6, 100.0], key), 1_000_000);
            assert_eq!(rows(JoinType::Inner, [1e6, 20.0], key), 200_000);
            assert_eq!(rows(JoinType::Left, [1e6, 20.0], key), 1_000_000);
            assert_eq!(rows(JoinType::RightSemi, [1e6, 20.0], key), 20);
        }
    }

    #[test]
    fn a_key_with_few_values_multiplies_the_rows() {
        assert_eq!(rows(JoinType::Inner, [1000.0, 1000.0], [(1000.0, Some((1, 10))); 2]), 100_000);
    }
}
