//! Assignments to several columns, as in `SET (a, b) = (SELECT …)`.

use crate::dialect::{is_volatile, last_name, parse_expression};
use datafusion::sql::sqlparser::ast::{
    OrderBy, OrderByExpr, OrderByKind, OrderByOptions, SetExpr, TableFactor, Value,
};
use pyralog_sql::syntax::arguments;
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Assignment, AssignmentTarget, Expr, OnConflict, OnConflictAction, OnInsert, Statement as Sql,
    VisitorMut,
};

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

fn row_elements(value: &Expr) -> Option<Vec<Expr>> {
    match value {
        Expr::Tuple(values) => Some(values.clone()),
        Expr::Function(call) if last_name(&call.name) == "row" => {
            Some(arguments(call)?.into_iter().cloned().collect())
        }
        _ => None,
    }
}

/// Returns a subquery for each column of a subquery.
fn column_subqueries(value: &Expr, width: usize) -> Option<Vec<Expr>> {
    let Expr::Subquery(rows) = value else { return None };
    if is_volatile(rows) {
        return None;
    }
    let mut rows = rows.clone();
    // The subqueries must choose the same row, and those that tie in this order have the same values.
    if rows.limit_clause.is_some() || rows.fetch.is_some() {
        let unordered = OrderBy { kind: OrderByKind::Expressions(Vec::new()), interpolate: None };
        let OrderByKind::Expressions(keys) = &mut rows.order_by.get_or_insert(unordered).kind
        else {
            return None;
        };
        let position = |it: usize| Expr::value(Value::Number(it.to_string(), false));
        keys.extend((1..=width).map(|it| OrderByExpr {
            expr: position(it),
            options: OrderByOptions::default(),
            with_fill: None,
        }));
    }
    let names: Vec<_> = (0..width).map(|it| format!("\"${it}\"")).collect();
    let column = |name| {
        let mut column = parse_expression(&format!(
            "(SELECT {name} FROM (SELECT 1) AS \"$row\" ({}))",
            names.join(", ")
        ))
        .ok()?;
        if let Expr::Subquery(query) = &mut column
            && let SetExpr::Select(select) = &mut *query.body
            && let TableFactor::Derived { subquery, .. } = &mut select.from[0].relation
        {
            subquery.clone_from(&rows);
        }
        Some(column)
    };
    names.iter().map(column).collect()
}
