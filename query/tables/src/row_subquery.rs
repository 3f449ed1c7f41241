//! Subqueries with several columns, which the engine lacks: `(a, b) IN (SELECT …)` and `SET (a, b) = (SELECT …)`.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Assignment, AssignmentTarget, BinaryOperator as Op, Expr, OnConflict, OnConflictAction,
    OnInsert, OrderBy, OrderByExpr, OrderByKind, OrderByOptions, Query, Select, SetExpr,
    Statement as Sql, TableFactor, UnaryOperator, Value, VisitorMut, visit_expressions,
};
use pyralog_engine::statement::arguments;

use crate::change::distinct_names;
use crate::dialect::{binary, last_name, parse_query, quoted};

/// Expresses `IN` of a row with `EXISTS`, and the subquery that a row is compared with as a row.
pub(crate) struct ExpandRowTests;

impl VisitorMut for ExpandRowTests {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        select.selection.iter_mut().for_each(expand_filter);
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::BinaryOp { left, right, .. } = expr
            && let Some(values) = elements(left).and_then(|it| subqueries(right, it.len()))
        {
            **right = Expr::Tuple(values);
        } else if let Some((rows, equality, negated)) = row_test(expr) {
            let is_unknown = Expr::IsNull(Box::new(Expr::Nested(Box::new(equality.clone()))));
            let unknown = binary(exists(&rows, is_unknown), Op::And, Expr::value(Value::Null));
            *expr = Expr::Nested(Box::new(binary(exists(&rows, equality), Op::Or, unknown)));
            if negated {
                *expr = Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(expr.clone()) };
            }
        }
        ControlFlow::Continue(())
    }
}

/// A filter does not distinguish null from false, so it needs only the test that can use a hash join.
fn expand_filter(condition: &mut Expr) {
    match condition {
        Expr::Nested(inner) => expand_filter(inner),
        Expr::BinaryOp { left, op: Op::And | Op::Or, right } => {
            expand_filter(left);
            expand_filter(right);
        }
        _ if let Some((rows, equality, false)) = row_test(condition) => {
            *condition = exists(&rows, equality);
        }
        _ => {}
    }
}

/// Returns a query for the rows of a test, the condition that one of them equals the tested row, and whether the test is negated.
fn row_test(expr: &Expr) -> Option<(Box<Query>, Expr, bool)> {
    let (row, rows, negated) = match expr {
        Expr::InSubquery { expr, subquery, negated } => (expr, subquery, *negated),
        Expr::AnyOp { left, compare_op: Op::Eq, right, .. }
        | Expr::AllOp { left, compare_op: Op::NotEq, right }
            if let Expr::Subquery(rows) = &**right =>
        {
            (left, rows, matches!(expr, Expr::AllOp { .. }))
        }
        _ => return None,
    };
    let values = elements(row)?;
    let columns = (0..values.len()).map(|it| Expr::Identifier(quoted(&format!("${it}")))).collect();
    let rows = select("1", rows, values.len())?;
    Some((rows, binary(Expr::Tuple(values), Op::Eq, Expr::Tuple(columns)), negated))
}

fn exists(rows: &Query, condition: Expr) -> Expr {
    let mut subquery = Box::new(rows.clone());
    if let SetExpr::Select(select) = &mut *subquery.body {
        select.selection = Some(condition);
    }
    Expr::Exists { subquery, negated: false }
}

/// Returns the elements of `(a, b)` or `ROW(a, b)`.
fn elements(row: &Expr) -> Option<Vec<Expr>> {
    match row {
        Expr::Tuple(values) => Some(values.clone()),
        Expr::Function(it) if last_name(&it.name) == "row" => {
            Some(arguments(it)?.into_iter().cloned().collect())
        }
        _ => None,
    }
}

/// Returns a query that selects an item from `rows`, whose columns are named `$0`, `$1` and so on.
fn select(item: &str, rows: &Query, width: usize) -> Option<Box<Query>> {
    let columns: Vec<_> = (0..width).map(|it| format!("\"${it}\"")).collect();
    let sql = format!("SELECT {item} FROM (SELECT 1) \"$row\" ({})", columns.join(", "));
    let mut query = parse_query(&sql).ok()?;
    let SetExpr::Select(select) = &mut *query.body else { return None };
    let TableFactor::Derived { subquery, .. } = &mut select.from[0].relation else { return None };
    **subquery = distinct_names(rows);
    Some(query)
}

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
                && let Some(values) = elements(value).or_else(|| subqueries(value, columns.len()))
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

/// Returns a subquery for each column of a subquery. All must find the same row, so a random one is not supported.
fn subqueries(value: &Expr, width: usize) -> Option<Vec<Expr>> {
    let Expr::Subquery(rows) = value else { return None };
    let volatile = visit_expressions(rows, |it| match it {
        Expr::Function(call)
            if ["random", "gen_random_uuid", "uuid", "nextval"]
                .contains(&&*last_name(&call.name)) =>
        {
            ControlFlow::Break(())
        }
        _ => ControlFlow::Continue(()),
    });
    volatile.continue_value()?;
    let mut rows = rows.clone();
    let is_limited = rows.limit_clause.is_some() || rows.fetch.is_some();
    let unordered = OrderBy { kind: OrderByKind::Expressions(Vec::new()), interpolate: None };
    // Rows that tie in this order have the same values.
    if is_limited
        && let OrderByKind::Expressions(keys) = &mut rows.order_by.get_or_insert(unordered).kind
    {
        keys.extend((1..=width).map(|position| OrderByExpr {
            expr: Expr::value(Value::Number(position.to_string(), false)),
            options: OrderByOptions::default(),
            with_fill: None,
        }));
    }
    (0..width).map(|it| select(&format!("\"${it}\""), &rows, width).map(Expr::Subquery)).collect()
}
