//! Decides between an alias and a column of the same name in `HAVING`, as `DuckDB` does.

use std::ops::ControlFlow::{self, Continue};

use datafusion::execution::SessionState;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{Expr, Ident, Query, SelectItem, VisitorMut};

use super::calls::planned_name;
use super::clauses::is_same;
use super::group_keys::{group_keys, written_keys};
use super::selects::{column_name, each_own_expression, each_select};
use crate::walk::walk_mut;

/// Replaces the aliases in `HAVING` with their expressions, unless a column of that name can be meant, as in `HAVING sum(n) > 0`.
pub(crate) fn resolve_shadowing_aliases(statement: &mut Statement, state: &SessionState) {
    each_select(statement, |select, _| {
        if select.having.is_none() {
            return;
        }
        let keys = [written_keys(select), group_keys(select)].into_iter().flatten();
        let keys = keys.map(unqualified_text).collect();
        let aliases = select.projection.iter().filter_map(|item| match item {
            SelectItem::ExprWithAlias { expr, alias } => Some((alias.clone(), expr.clone())),
            _ => None,
        });
        let mut inline =
            InlineAliases { aliases: aliases.collect(), keys, state, scopes: Vec::new() };
        let _flow = walk_mut(&mut select.having, &mut inline);
    });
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
            && let Some((_, value)) = (self.aliases.iter().filter(|it| is_same(&it.0, name)))
                .min_by_key(|it| it.0.value != name.value)
        {
            *expr = Expr::Nested(Box::new(value.clone()));
        }
        self.scopes.pop();
        Continue(())
    }
}
