//! Limits the grouping sets of a query. Their number grows exponentially with its text, and expanding them cannot be interrupted.

use std::ops::ControlFlow;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{Expr, GroupByExpr, Select, VisitorMut};

use crate::failure::Failure;
use crate::limits::GROUPING_SETS_MAX;
use crate::statement::try_visit;

struct Counter;

impl VisitorMut for Counter {
    type Break = Failure;

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<Failure> {
        let GroupByExpr::Expressions(keys, _) = &select.group_by else {
            return ControlFlow::Continue(());
        };
        let counts = keys.iter().map(|key| match key {
            Expr::Cube(elements) => {
                elements.iter().fold(1, |sets: usize, _| sets.saturating_mul(2))
            }
            Expr::Rollup(elements) => elements.len() + 1,
            Expr::GroupingSets(sets) => sets.len(),
            _ => 1,
        });
        if counts.fold(1, usize::saturating_mul) <= GROUPING_SETS_MAX {
            return ControlFlow::Continue(());
        }
        let text = format!("GROUP BY can have {GROUPING_SETS_MAX} grouping sets");
        ControlFlow::Break(Failure::usage(text).with_sqlstate("54001"))
    }
}

/// Fails if a `GROUP BY` clause of the statement has too many grouping sets.
pub(super) fn check(statement: &mut Statement) -> Result<(), Failure> {
    try_visit(statement, &mut Counter)
}
