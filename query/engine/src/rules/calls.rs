//! Separates calls, grouping keys and selected items that differ only in casts or parentheses, such as `max(n)` and `max(CAST(n AS TEXT))`.
//!
//! The planner identifies these calls by names that omit both. It rejects two aggregates with the same name, and computes only
//! the first of two such calls of `unnest`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow::{self, Continue};

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::helpers::attached_token::AttachedToken;
use datafusion::sql::sqlparser::ast::{
    CaseWhen, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, GroupByExpr, Query, Select,
    SelectItem, SetExpr, SetOperator, SetQuantifier, Value, VisitMut, VisitorMut,
};

use super::clauses::is_same;
use super::selects::{column_name, each_select, quoted};
use crate::statement::visit;
use crate::walk::visit_expressions_mut;

/// The functions that are separated also without a window.
const FUNCTIONS: [&str; 8] = ["unnest", "count", "sum", "avg", "min", "max", "median", "array_agg"];

/// Visits a statement before it is planned. It has the different calls with each name, for each enclosing query.
#[derive(Default)]
pub(crate) struct SeparateCalls(Vec<BTreeMap<String, Vec<Expr>>>);

impl VisitorMut for SeparateCalls {
    type Break = ();

    fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.0.push(BTreeMap::new());
        Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.0.pop();
        Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let (Expr::Function(call), Some(calls)) = (&*expr, self.0.last_mut()) else {
            return Continue(());
        };
        if call.over.is_none() && !FUNCTIONS.contains(&&*call.name.to_string().to_lowercase()) {
            return Continue(());
        }
        let alike = calls.entry(planned_name(expr)).or_default();
        let number = alike.iter().position(|it| it == expr).unwrap_or_else(|| {
            alike.push(expr.clone());
            alike.len() - 1
        });
        if let Expr::Function(call) = expr
            && let FunctionArguments::List(list) = &mut call.args
            && let Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(value))) = list.args.first_mut()
            && number > 0
        {
            *value = renamed(value.clone(), number);
        }
        Continue(())
    }
}

/// Visits a statement before it is planned, and separates keys such as those of `GROUP BY ts::date, ts::time`.
pub(crate) struct SeparateGroupKeys;

impl VisitorMut for SeparateGroupKeys {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if let SetExpr::Select(select) = &mut *query.body {
            for (number, key) in separate_keys(select).iter().enumerate() {
                rename_all(&mut query.order_by, key, number);
            }
        }
        Continue(())
    }

    // The operands of a set operation are not queries.
    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        separate_keys(select);
        Continue(())
    }
}

/// Names the items of a select list that the planner would reject as duplicates, such as those of `SELECT ts::date, ts::time`.
/// The name is the item's text. A repeated item also gets its position.
pub(crate) fn separate_items(statement: &mut Statement) {
    each_select(statement, |select, _| {
        let (mut counts, mut used) = (BTreeMap::<_, usize>::new(), BTreeSet::new());
        let mut star = None;
        for item in &select.projection {
            match item {
                SelectItem::UnnamedExpr(expr) => {
                    *counts.entry(planned_name(expr)).or_default() += 1;
                }
                SelectItem::Wildcard(options) => star = Some(options.to_string()),
                _ => {}
            }
        }
        for (item, position) in select.projection.iter_mut().zip(1..) {
            let SelectItem::UnnamedExpr(expr) = item else { continue };
            let (key, text) = (bare(expr), expr.to_string());
            let is_in_star = !matches!(expr, Expr::Subquery(_))
                && matches!((&key, &star), (Expr::Identifier(name), Some(options)) if !options.contains(&name.value));
            if counts[&key.to_string()] == 1 && !is_in_star {
                continue;
            }
            let alias = match (
                column_name(expr),
                used.insert(column_name(expr).map_or_else(|| text.clone(), |_| key.to_string())),
            ) {
                (Some(_), true) if !is_in_star => continue,
                (Some(name), _) => format!("{}_{position}", name.value),
                (None, true) => text,
                (None, false) => format!("{text}_{position}"),
            };
            *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias: quoted(&alias) };
        }
    });
    visit(statement, &mut NameRightOperands);
}

/// Names the expressions in the right operand of a set operation. They would get the names of the left operand, which one of
/// its own columns may have, as in `SELECT a, b … UNION SELECT 1, a …`.
struct NameRightOperands;

impl VisitorMut for NameRightOperands {
    type Break = ();

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        use SetQuantifier::{AllByName, ByName, DistinctByName};
        let mut operands = vec![(&mut *query.body, false)];
        while let Some((operand, is_right)) = operands.pop() {
            match operand {
                SetExpr::SetOperation { op, left, right, set_quantifier } => {
                    if *op != SetOperator::Union {
                        number_equal_names(left);
                        number_equal_names(right);
                    }
                    let is_positional =
                        !matches!(set_quantifier, ByName | AllByName | DistinctByName);
                    operands.extend([
                        (&mut **left, is_right && is_positional),
                        (&mut **right, is_positional),
                    ]);
                }
                SetExpr::Query(inner) if is_right => operands.push((&mut inner.body, true)),
                SetExpr::Select(select) if is_right => name_expressions(&mut select.projection),
                _ => {}
            }
        }
        Continue(())
    }
}

/// Adds its position to the name of a column such as `b.id` after `a.id`. `INTERSECT` and `EXCEPT` find columns by their bare names.
fn number_equal_names(operand: &mut SetExpr) {
    let SetExpr::Select(select) = operand else { return };
    let mut used = BTreeSet::new();
    for (item, position) in select.projection.iter_mut().zip(1..) {
        if let SelectItem::UnnamedExpr(expr) = item
            && let Some(name) = column_name(expr).filter(|it| !used.insert(it.value.clone()))
        {
            let alias = quoted(&format!("{}_{position}", name.value));
            *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
        }
    }
}

fn name_expressions(items: &mut [SelectItem]) {
    let name = |item: &SelectItem| match item {
        SelectItem::UnnamedExpr(it) => column_name(it).cloned(),
        SelectItem::ExprWithAlias { alias, .. } => Some(alias.clone()),
        _ => None,
    };
    let names: Vec<_> = items.iter().filter_map(name).collect();
    let has_star = items
        .iter()
        .any(|it| matches!(it, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..)));
    if items.len() == 1 {
        return;
    }
    for (item, position) in items.iter_mut().zip(1..) {
        let SelectItem::UnnamedExpr(expr) = item else { continue };
        let alias = match (&*expr, column_name(expr)) {
            (_, None) => quoted(&format!("__item_{position}")),
            // This may be the field of a struct. It keeps its name, which `ORDER BY` may use.
            (Expr::CompoundIdentifier(_), Some(own))
                if !has_star && names.iter().filter(|it| is_same(it, own)).count() == 1 =>
            {
                own.clone()
            }
            _ => continue,
        };
        *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
    }
}

/// Renames the longer of each two keys with the same name. Returns the renamed keys, in the order of their numbers.
fn separate_keys(select: &mut Select) -> Vec<Expr> {
    let mut separated = Vec::new();
    for number in 0..group_keys(select).len() {
        let mut keys = group_keys(select);
        keys.sort_by_cached_key(|it| it.to_string().len());
        let mut first = BTreeMap::new();
        let second =
            keys.into_iter().find(|it| *first.entry(planned_name(it)).or_insert(*it) != *it);
        let Some(key) = second.cloned() else { break };
        for item in &mut select.projection {
            if matches!(item, SelectItem::UnnamedExpr(it) if *it == key) {
                let alias = quoted(&key.to_string());
                *item = SelectItem::ExprWithAlias { expr: key.clone(), alias };
            }
        }
        rename_all(select, &key, number);
        separated.push(key);
    }
    separated
}

/// Returns the keys of `GROUP BY`. A position or an alias stands for its expression.
fn group_keys(select: &Select) -> Vec<&Expr> {
    let selected = select.projection.iter().map_while(|item| match item {
        SelectItem::UnnamedExpr(expr) => Some((expr, None)),
        SelectItem::ExprWithAlias { expr, alias } => Some((expr, Some(alias))),
        _ => None,
    });
    let GroupByExpr::Expressions(keys, _) = &select.group_by else {
        return selected.map(|it| it.0).collect();
    };
    let keys = keys.iter().flat_map(|key| match key {
        Expr::Rollup(sets) | Expr::Cube(sets) | Expr::GroupingSets(sets) => {
            sets.iter().flatten().collect()
        }
        key => vec![key],
    });
    keys.map(|key| {
        let mut items = selected.clone().zip(1_usize..);
        let item = items.find(|((_, alias), position)| match key {
            Expr::Identifier(name) => alias.is_some_and(|it| is_same(it, name)),
            Expr::Value(it) => it.to_string() == position.to_string(),
            _ => false,
        });
        item.map_or(key, |it| it.0.0)
    })
    .collect()
}

fn rename_all(node: &mut impl VisitMut, key: &Expr, number: usize) {
    let _flow: ControlFlow<()> = visit_expressions_mut(node, |expr| {
        if expr == key {
            *expr = renamed(key.clone(), number);
        }
        Continue(())
    });
}

/// Wraps a value in a `CASE` whose condition is always true, which only changes its name.
fn renamed(result: Expr, number: usize) -> Expr {
    let condition =
        Expr::IsNotNull(Box::new(Expr::value(Value::Number(number.to_string(), false))));
    Expr::Case {
        case_token: AttachedToken::empty(),
        end_token: AttachedToken::empty(),
        operand: None,
        conditions: vec![CaseWhen { condition, result }],
        else_result: None,
    }
}

/// Returns the text of an expression without its casts and parentheses.
pub(super) fn planned_name(expr: &Expr) -> String {
    bare(expr).to_string()
}

/// Returns an expression without its casts and parentheses, and with all names in quotes.
pub(super) fn bare(expr: &Expr) -> Expr {
    let mut expr = expr.clone();
    let _flow: ControlFlow<()> = visit_expressions_mut(&mut expr, |expr| {
        match expr {
            Expr::Cast { expr: inner, .. } | Expr::Nested(inner) => {
                *expr = std::mem::replace(inner, Expr::value(Value::Null));
            }
            // The planner names a subquery like its column.
            Expr::Subquery(query) => match query.body.as_select().map(|it| &it.projection[..]) {
                Some([SelectItem::UnnamedExpr(item)]) => *expr = item.clone(),
                Some([SelectItem::ExprWithAlias { alias, .. }]) => {
                    *expr = Expr::Identifier(quoted(&alias.value));
                }
                _ => {}
            },
            Expr::Exists { negated, .. } => {
                *expr = Expr::value(Value::Placeholder(format!("EXISTS {negated}")));
            }
            Expr::InSubquery { negated, .. } => {
                *expr = Expr::value(Value::Placeholder(format!("IN {negated}")));
            }
            // The planner names `0.10` and `0.1` alike.
            Expr::Value(it) => {
                if let Value::Number(text, _) = &mut it.value
                    && let Some(double) = text.parse::<f64>().ok().filter(|_| text.contains('.'))
                {
                    *text = format!("{double:?}");
                }
            }
            Expr::Identifier(name) => name.quote_style = Some('"'),
            Expr::CompoundIdentifier(names) => {
                for name in names {
                    name.quote_style = Some('"');
                }
            }
            _ => {}
        }
        Continue(())
    });
    expr
}
