//! Assignments to several columns, as in `SET (a, b) = (SELECT …)`.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Assignment, AssignmentTarget, Expr, OnConflict, OnConflictAction, OnInsert, Statement as Sql,
    VisitorMut,
};
use pyralog_engine::{column_subqueries, row_elements};

/// Turns the source of each assignment to several columns into a tuple with a value for each column.
pub(crate) struct ExpandRowAssignments;

impl VisitorMut for ExpandRowAssignments {
    type Break = ();

    fn post_visit_statement(&mut self, sql: &mut Sql) -> ControlFlow<()> {
        let assignments = match sql {
            Sql::Update(update) => &mut update.assignments,
            Sql::Insert(insert) => match &mut insert.on {
                Some(OnInsert::OnConflict(OnConflict {
                    action: OnConflictAction::DoUpdate(update),
                    ..
                })) => &mut update.assignments,
                _ => return ControlFlow::Continue(()),
            },
            _ => return ControlFlow::Continue(()),
        };
        for Assignment { target, value } in assignments {
            if let AssignmentTarget::Tuple(columns) = target
                && let Some(values) =
                    row_elements(value).or_else(|| column_subqueries(value, columns.len()))
            {
                *value = Expr::Tuple(values);
                if let ([column], Expr::Tuple(values)) = (&columns[..], &*value)
                    && let [only] = &values[..]
                {
                    // A tuple of one value would be printed as that value in parentheses.
                    (*target, *value) =
                        (AssignmentTarget::ColumnName(column.clone()), only.clone());
                }
            }
        }
        ControlFlow::Continue(())
    }
}
