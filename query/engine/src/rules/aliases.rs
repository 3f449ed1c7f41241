//! Decides between an alias and a column of the same name in `GROUP BY`, `HAVING` and `QUALIFY`, as `DuckDB` does.

use std::ops::ControlFlow::{self, Break, Continue};

use datafusion::execution::SessionState;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{Expr, Ident, Query, Select, SelectItem, VisitorMut};

use super::calls::planned_name;
use super::clauses::is_same;
use super::group_keys::{group_keys, written_keys};
use super::selects::{column_name, each_own_expression, each_select};
use crate::walk::{visit_expressions, walk_mut};

/// Resolves each alias whose own expression uses a column of that name, as in `sum(n) AS n` and `upper(kind) AS Kind`.
pub(crate) fn resolve_shadowing_aliases(statement: &mut Statement, state: &SessionState) {
    each_select(statement, |select, _| {
        let keys = select.having.iter().flat_map(|_| [written_keys(select), group_keys(select)]);
        let keys = keys.flatten().map(unqualified_text).collect();
        let mut aliases = Vec::new();
        for item in select.projection.clone() {
            let SelectItem::ExprWithAlias { expr, alias } = item else { continue };
            let column = visit_expressions(&expr, |it| match it {
                Expr::Identifier(name) if is_same(name, &alias) => Break(name.clone()),
                _ => Continue(()),
            });
            let Break(column) = column else { continue };
            if column != alias {
                prefer_column(select, &alias, &column);
            }
            aliases.push((alias, expr));
        }
        if !aliases.is_empty() {
            let mut inline = InlineAliases { aliases, keys, state, scopes: Vec::new() };
            let _flow = walk_mut(&mut select.having, &mut inline);
        }
    });
}

/// Gives an alias the spelling of the column in the clauses that prefer columns. The planner prefers the name whose case matches.
fn prefer_column(select: &mut Select, alias: &Ident, column: &Ident) {
    let mut respell = |expr: &mut Expr| {
        if matches!(expr, Expr::Identifier(it) if it.quote_style.is_none() && it.value == alias.value)
        {
            *expr = Expr::Identifier(column.clone());
        }
    };
    each_own_expression(&mut select.group_by, &mut respell);
    each_own_expression(&mut select.having, &mut respell);
    each_own_expression(&mut select.qualify, &mut respell);
}

/// Returns a text that is the same for the spellings of one expression.
fn unqualified_text(expr: &Expr) -> String {
    let mut expr = expr.clone();
    each_own_expression(&mut expr, |it| {
        if let Some(name) = column_name(it) {
            *it = Expr::Identifier(name.clone());
        }
    });
    planned_name(&expr).to_lowercase()
}

/// Replaces an alias with its expression where the column cannot be meant, because it is not grouped.
struct InlineAliases<'a> {
    aliases: Vec<(Ident, Expr)>,
    /// The [`unqualified_text`] of each group key.
    keys: Vec<String>,
    state: &'a SessionState,
    /// For each enclosing node, whether it is an aggregate, a group key or a subquery.
    scopes: Vec<bool>,
}

impl VisitorMut for InlineAliases<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.scopes.push(true);
        Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.scopes.pop();
        Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let is_aggregate = matches!(expr, Expr::Function(call)
            if self.state.aggregate_functions().contains_key(&call.name.to_string().to_lowercase()));
        self.scopes.push(is_aggregate || self.keys.contains(&unqualified_text(expr)));
        Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if !self.scopes.contains(&true)
            && let Expr::Identifier(name) = expr
            && let Some((_, value)) = self.aliases.iter().find(|it| is_same(&it.0, name))
        {
            *expr = Expr::Nested(Box::new(value.clone()));
        }
        self.scopes.pop();
        Continue(())
    }
}
