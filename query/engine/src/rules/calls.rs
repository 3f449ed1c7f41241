//! Separates calls and selected items that differ only in casts or parentheses, such as `max(n)` and `max(CAST(n AS TEXT))`.
//!
//! The planner identifies these calls by names that omit both. It rejects two aggregates with the same name, and computes only
//! the first of two such calls of `unnest`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow::{self, Continue};

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Query, SelectItem, Value,
    VisitorMut,
};

use super::selects::{column_name, each_select, quoted};
use super::set_operands::SeparatePositionalItems;
use crate::statement::{case_when, visit};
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
        let (Expr::Function(call), Some(calls)) = (&mut *expr, self.0.last_mut()) else {
            return Continue(());
        };
        let name = call.name.to_string().to_lowercase();
        if FUNCTIONS.contains(&&*name) {
            call.name = Ident::new(name).into();
        } else if call.over.is_none() {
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
        let columns = select.projection.iter().filter_map(|item| match item {
            SelectItem::UnnamedExpr(expr) => column_name(expr).map(|it| it.value.clone()),
            _ => None,
        });
        let columns: BTreeSet<_> = columns.collect();
        for (item, position) in select.projection.iter_mut().zip(1..) {
            let SelectItem::UnnamedExpr(expr) = item else { continue };
            let (key, text) = (bare(expr), expr.to_string());
            // The planner would name such a subquery like the column, without a table.
            if let (Expr::Subquery(_), Expr::CompoundIdentifier(_)) = (&*expr, &key)
                && let Some(name) = column_name(&key).filter(|it| columns.contains(&it.value))
            {
                let alias = quoted(&format!("{}_{position}", name.value));
                *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
                continue;
            }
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
    visit(statement, &mut SeparatePositionalItems);
}

/// Wraps a value in a `CASE` whose condition is always true, which only changes its name.
pub(super) fn renamed(result: Expr, number: usize) -> Expr {
    let condition =
        Expr::IsNotNull(Box::new(Expr::value(Value::Number(number.to_string(), false))));
    case_when(condition, result, None)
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
            Expr::TypedString(it) => *expr = Expr::Value(it.value.clone()),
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
                    && let Some(double) =
                        text.parse::<f64>().ok().filter(|_| text.contains(['.', 'e', 'E']))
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
