//! Estimates the number of rows of a join, so that the next join hashes its smaller input.
//!
//! A log has no column statistics. Without them, `DataFusion` expects a join to be as small as its smaller input, and
//! then hashes millions of rows that were joined with a small table. This module assumes a foreign key instead: each
//! row of the larger table matches one row of the smaller table, unless a filter has removed that row.

use std::sync::Arc;

use datafusion::common::stats::Precision;
use datafusion::common::{JoinType, Result};
use datafusion::execution::session_state::SessionStateBuilder;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::operator_statistics::{
    ExtendedStatistics, StatisticsProvider, StatisticsRegistry, StatisticsResult,
};
use datafusion::physical_plan::statistics::StatisticsArgs;

use crate::limits::SHARED_JOIN_ROWS_MAX;

/// Makes a session plan its joins with these estimates.
pub(crate) fn with_join_estimates(mut state: SessionStateBuilder) -> SessionStateBuilder {
    let options = &mut state.config().get_or_insert_default().options_mut().optimizer;
    options.use_statistics_registry = true;
    options.hash_join_single_partition_threshold_rows = SHARED_JOIN_ROWS_MAX;
    state.with_statistics_registry(StatisticsRegistry::with_providers(vec![Arc::new(ForeignKeys)]))
}

#[derive(Debug)]
struct ForeignKeys;

/// The estimated size of a plan node's output.
#[derive(Clone, Copy, Debug)]
struct Estimate {
    rows: usize,
    /// The number of rows of the largest table below the node, before any filter.
    table_rows: usize,
}

impl StatisticsProvider for ForeignKeys {
    fn compute_statistics(
        &self,
        plan: &dyn ExecutionPlan,
        inputs: &[ExtendedStatistics],
    ) -> Result<StatisticsResult> {
        let bases: Vec<_> = inputs.iter().map(|it| Arc::clone(it.base_arc())).collect();
        let mut own =
            Arc::unwrap_or_clone(plan.statistics_from_inputs(&bases, &StatisticsArgs::new())?);
        // Only some sources report bytes, and `DataFusion` would prefer them to the rows.
        own.total_byte_size = Precision::Absent;
        let inputs: Vec<Estimate> =
            inputs.iter().filter_map(|it| it.get_extension().copied()).collect();
        if let (Some(join), &[left, right]) = (plan.downcast_ref::<HashJoinExec>(), &inputs[..]) {
            own.num_rows = Precision::Inexact(joined_rows(*join.join_type(), left, right));
        }
        // A filter on a column without bounds, such as a sum, is estimated to keep all rows. Few filters do.
        if let (Some(filter), &[input]) = (plan.downcast_ref::<FilterExec>(), &inputs[..])
            && own.num_rows.get_value().is_none_or(|rows| *rows >= input.rows)
        {
            let kept = input.rows.saturating_mul(filter.default_selectivity().into());
            own.num_rows = Precision::Inexact(kept.div_ceil(100));
        }
        let rows = own.num_rows.get_value().copied();
        let mut own = ExtendedStatistics::new(own);
        if let Some(rows) = rows {
            let table_rows = inputs.iter().map(|it| it.table_rows).fold(rows, usize::max);
            own.set_extension(Estimate { rows, table_rows });
        }
        Ok(StatisticsResult::Computed(own))
    }
}

fn joined_rows(join: JoinType, left: Estimate, right: Estimate) -> usize {
    let keys = left.table_rows.min(right.table_rows).max(1);
    let matches = left.rows.saturating_mul(right.rows).div_ceil(keys);
    match join {
        JoinType::Inner => matches,
        JoinType::Left => matches.max(left.rows),
        JoinType::Right => matches.max(right.rows),
        JoinType::Full => matches.max(left.rows).max(right.rows),
        JoinType::LeftSemi => matches.min(left.rows),
        JoinType::RightSemi => matches.min(right.rows),
        JoinType::LeftAnti | JoinType::LeftMark => left.rows,
        JoinType::RightAnti | JoinType::RightMark => right.rows,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_join_keeps_the_share_of_the_large_table_that_the_small_table_keeps() {
        let events = Estimate { rows: 1_000_000, table_rows: 1_000_000 };
        let users = |rows| Estimate { rows, table_rows: 100 };
        assert_eq!(joined_rows(JoinType::Inner, users(100), events), 1_000_000);
        assert_eq!(joined_rows(JoinType::Inner, events, users(20)), 200_000);
        assert_eq!(joined_rows(JoinType::Left, events, users(20)), 1_000_000);
        assert_eq!(joined_rows(JoinType::LeftSemi, users(20), events), 20);
    }
}
