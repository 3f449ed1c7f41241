//! Subqueries with several columns, which the planner lacks, as in `(a, b) IN (SELECT …)`.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    BinaryOperator as Op, Expr, OrderBy, OrderByExpr, OrderByKind, OrderByOptions, Query, Select,
    SelectItem, SetExpr, TableFactor, Value, VisitorMut,
};

use super::rows::{binary, elements, not};
use super::selects::{parse_select, query_of, quoted};
use super::with::is_volatile;

/// Expresses `IN` of a row with `EXISTS`, and the subquery that a row is compared with as a row.
pub struct ExpandRowTests;

impl VisitorMut for ExpandRowTests {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        select.selection.iter_mut().for_each(expand_filter);
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::BinaryOp { left, right, .. } = expr
            && let Some(values) = elements(left).and_then(|it| column_subqueries(right, it.len()))
        {
            **right = Expr::Tuple(values);
        } else if let Some((rows, equality, negated)) = row_test(expr) {
            let may_match = exists(&rows, Expr::IsNull(Box::new(equality.clone())));
            let unknown = binary(may_match, Op::And, Expr::value(Value::Null));
            let found = binary(exists(&rows, equality), Op::Or, unknown);
            *expr = if negated { not(found) } else { found };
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
    let values = elements(row).filter(|it| !it.is_empty())?;
    let columns = (0..values.len()).map(|it| Expr::Identifier(quoted(&format!("${it}")))).collect();
    let rows = select("1", rows, values.len());
    Some((rows, binary(Expr::Tuple(values), Op::Eq, Expr::Tuple(columns)), negated))
}

fn exists(rows: &Query, condition: Expr) -> Expr {
    let mut subquery = Box::new(rows.clone());
    if let SetExpr::Select(select) = &mut *subquery.body {
        select.selection = Some(condition);
    }
    Expr::Exists { subquery, negated: false }
}

/// Returns a query that selects an item from `rows`, whose columns are named `$0`, `$1` and so on.
fn select(item: &str, rows: &Query, width: usize) -> Box<Query> {
    let columns: Vec<_> = (0..width).map(|it| format!("\"${it}\"")).collect();
    let mut select =
        parse_select(&format!("{item} FROM (SELECT 1) \"$row\" ({})", columns.join(", ")));
    if let TableFactor::Derived { subquery, .. } = &mut select.from[0].relation {
        **subquery = distinct_names(rows);
    }
    Box::new(query_of(Box::new(SetExpr::Select(Box::new(select)))))
}

/// Returns a subquery for each column of a subquery. All must find the same row, so a random one is not supported.
#[must_use]
pub fn column_subqueries(value: &Expr, width: usize) -> Option<Vec<Expr>> {
    let Expr::Subquery(rows) = value else { return None };
    if width == 0 || is_volatile(rows) {
        return None;
    }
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
    Some((0..width).map(|it| Expr::Subquery(select(&format!("\"${it}\""), &rows, width))).collect())
}

/// Names the unnamed expressions of a select list, because the engine rejects two columns with the same name.
#[must_use]
pub fn distinct_names(query: &Query) -> Query {
    let mut query = query.clone();
    if let SetExpr::Select(select) = &mut *query.body {
        let mut seen = BTreeSet::new();
        for (number, item) in select.projection.iter_mut().enumerate() {
            if let SelectItem::UnnamedExpr(expr) = item
                && (!matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_))
                    || !seen.insert(expr.clone()))
            {
                *item = SelectItem::ExprWithAlias {
                    expr: expr.clone(),
                    alias: quoted(&format!("$value{number}")),
                };
            }
        }
    }
    query
}
