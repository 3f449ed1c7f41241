//! Resolves a name inside an `ORDER BY` expression as an input column, and as an alias only if there is no such column.
//!
//! The planner prefers the alias. It resolves the select list against the input, so such a key becomes a hidden column:
//!
//! ```text
//! SELECT -a AS a FROM t ORDER BY a + 1
//! SELECT -a AS a, a + 1 AS "$order0" FROM t ORDER BY "$order0" |> SELECT * EXCLUDE ("$order0")
//! ```
//!
//! Only the planner knows the input columns, so each key is first planned as a column in a trial statement.

use std::ops::ControlFlow::{self, Continue};

use datafusion::common::tree_node::{TreeNode as _, TreeNodeRecursion};
use datafusion::common::{DataFusionError, Result, SchemaError, not_impl_err};
use datafusion::logical_expr::{Expr as Logical, LogicalPlan};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Distinct, ExcludeSelectItem, Expr, Ident, OrderByKind, PipeOperator, Query, Select, SelectItem,
    SetExpr, Value, VisitorMut, WildcardAdditionalOptions, WindowSpec, WindowType,
};

use super::calls::planned_name;
use super::clauses::is_same;
use crate::statement::{call, visit};
use crate::walk::{visit_expressions, visit_expressions_mut};

/// A name in a select list, and its expression.
type Alias = (Ident, Expr);

/// Rewrites the sort keys in which an alias would hide an input column.
///
/// # Errors
/// Fails if the rewrite would lose a column.
pub(crate) async fn prefer_input_columns<F: Future<Output = Result<LogicalPlan>>>(
    statement: &mut Statement,
    plan: impl Fn(Statement) -> F,
) -> Result<()> {
    let mut mentioned = Vec::new();
    rewrite_keys(statement, |_, _, aliases| {
        mentioned.push(aliases.to_vec());
        None
    });
    let mut hidden = Vec::new();
    for (number, mut inputs) in mentioned.into_iter().enumerate() {
        let mut outputs = Vec::new();
        while !inputs.is_empty() {
            let mut trial = statement.clone();
            // The other keys may fail until they have been rewritten too.
            rewrite_keys(&mut trial, |at, key, _| {
                Some(Rewrite::Trial((at == number).then(|| inline(key, &outputs))))
            });
            let missing = match plan(trial).await {
                Ok(plan) => match outer_names(&plan, &column_name(number).value)? {
                    Some(names) if !names.iter().any(|it| position(&inputs, it).is_some()) => break,
                    names => names.unwrap_or_default(),
                },
                Err(error) => missing_names(&error),
            };
            match missing.iter().find_map(|name| position(&inputs, name)) {
                Some(at) => outputs.push(inputs.remove(at)),
                // The input column is ambiguous or not grouped, so the name can only mean the alias.
                None => inputs.clear(),
            }
        }
        hidden.push((!inputs.is_empty()).then_some(outputs));
    }
    if hidden.iter().any(Option::is_some) {
        rewrite_keys(statement, |at, key, _| {
            Some(Rewrite::Hide(inline(key, hidden[at].as_ref()?)))
        });
    }
    Ok(())
}

enum Rewrite {
    /// Selects this expression as a hidden column, and sorts by that.
    Hide(Expr),
    /// Removes the `ORDER BY` clause, and selects this expression, if any, as a hidden column.
    Trial(Option<Expr>),
}

/// Calls `decide` with the number of each key that mentions aliases, the key and these aliases.
fn rewrite_keys(
    statement: &mut Statement,
    decide: impl FnMut(usize, &Expr, &[Alias]) -> Option<Rewrite>,
) {
    visit(statement, &mut Keys { decide, count: 0 });
}

struct Keys<F> {
    decide: F,
    count: usize,
}

impl<F: FnMut(usize, &Expr, &[Alias]) -> Option<Rewrite>> VisitorMut for Keys<F> {
    type Break = ();

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        let (SetExpr::Select(select), Some(OrderByKind::Expressions(keys))) =
            (&mut *query.body, query.order_by.as_mut().map(|it| &mut it.kind))
        else {
            return Continue(());
        };
        let (mut columns, mut is_trial) = (Vec::new(), false);
        for key in keys {
            let mut aliases = mentioned_aliases(&key.expr, select);
            aliases.extend(hiding_cast(&key.expr, select));
            if aliases.is_empty() && is_hidden_by_unnest(&key.expr, select) {
                aliases.push((Ident::new(""), key.expr.clone()));
            }
            if aliases.is_empty() {
                continue;
            }
            let (alias, rewrite) =
                (column_name(self.count), (self.decide)(self.count, &key.expr, &aliases));
            self.count += 1;
            is_trial |= matches!(rewrite, Some(Rewrite::Trial(_)));
            if let Some(Rewrite::Hide(expr) | Rewrite::Trial(Some(expr))) = rewrite {
                key.expr = Expr::Identifier(alias.clone());
                columns.push((alias, expr));
            }
        }
        if !columns.is_empty() {
            query.pipe_operators.insert(0, add_hidden_columns(select, columns));
        }
        query.order_by.take_if(|_| is_trial);
        Continue(())
    }
}

fn column_name(number: usize) -> Ident {
    Ident::with_quote('"', format!("$order{number}"))
}

/// Adds columns to a select list, and returns the operator that removes them.
fn add_hidden_columns(select: &mut Select, columns: Vec<Alias>) -> PipeOperator {
    // The new columns must not make rows distinct. As in DuckDB, any one of the equal rows supplies them.
    let selected = select.projection.iter().map(|item| match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => {
            Some(expr.clone())
        }
        _ => None,
    });
    if select.distinct == Some(Distinct::Distinct)
        && select.qualify.is_none()
        && let Some(partition_by) = selected.collect()
        && let Expr::Function(mut number) = call("row_number", Vec::new())
    {
        let window = WindowSpec {
            window_name: None,
            partition_by,
            order_by: Vec::new(),
            window_frame: None,
        };
        number.over = Some(WindowType::WindowSpec(window));
        let list = vec![Expr::value(Value::Number("1".to_owned(), false))];
        let expr = Box::new(Expr::Function(number));
        (select.distinct, select.qualify) =
            (None, Some(Expr::InList { expr, list, negated: false }));
    }
    let names = columns.iter().map(|it| it.0.clone().into()).collect();
    let items = columns.into_iter().map(|(alias, expr)| SelectItem::ExprWithAlias { expr, alias });
    select.projection.extend(items);
    let opt_exclude = Some(ExcludeSelectItem::Multiple(names));
    let options = WildcardAdditionalOptions { opt_exclude, ..WildcardAdditionalOptions::default() };
    PipeOperator::Select { exprs: vec![SelectItem::Wildcard(options)] }
}

/// Returns the aliases whose names occur in a key, unless the key is only a name.
fn mentioned_aliases(key: &Expr, select: &Select) -> Vec<Alias> {
    match key {
        Expr::Identifier(_) => return Vec::new(),
        Expr::Nested(inner) => return mentioned_aliases(inner, select),
        _ => {}
    }
    let aliases = select.projection.iter().flat_map(|item| match item {
        SelectItem::ExprWithAlias { expr, alias } => vec![(alias, expr)],
        SelectItem::Wildcard(options) | SelectItem::QualifiedWildcard(_, options) => {
            let replaced = options.opt_replace.iter().flat_map(|it| &it.items);
            replaced.map(|it| (&it.column_name, &it.expr)).collect()
        }
        _ => Vec::new(),
    });
    let is_mentioned = |(alias, value): &(&Ident, &Expr)| {
        let found = visit_expressions(key, |expr| {
            let names = match expr {
                _ if expr == *value => &[],
                Expr::Identifier(name) => std::slice::from_ref(name),
                Expr::CompoundIdentifier(names) => &names[..],
                _ => &[],
            };
            if names.iter().any(|it| is_same(it, alias)) {
                ControlFlow::Break(())
            } else {
                Continue(())
            }
        });
        found.is_break()
    };
    aliases.filter(is_mentioned).map(|(alias, value)| (alias.clone(), value.clone())).collect()
}

/// Returns whether a key is not selected although the select list has `unnest`. The planner cannot add a column to such a list.
fn is_hidden_by_unnest(key: &Expr, select: &Select) -> bool {
    let find = |it: &Expr| match it {
        Expr::Function(call) if call.name.to_string().eq_ignore_ascii_case("unnest") => {
            ControlFlow::Break(())
        }
        _ => Continue(()),
    };
    let is_key = |item: &SelectItem| match (item, key) {
        (SelectItem::ExprWithAlias { alias, .. }, Expr::Identifier(name)) => is_same(alias, name),
        (SelectItem::UnnamedExpr(expr), _) => expr == key,
        _ => false,
    };
    !matches!(key, Expr::Value(_))
        && visit_expressions(&select.projection, find).is_break()
        && !select.projection.iter().any(is_key)
}

/// Returns an alias without a name for a selected cast of a part of the key. The planner names the cast like its operand.
fn hiding_cast(key: &Expr, select: &Select) -> Option<Alias> {
    let is_alias = |it: &SelectItem| matches!((it, key), (SelectItem::ExprWithAlias { alias, .. }, Expr::Identifier(name)) if is_same(alias, name));
    select.projection.iter().find_map(|item| match item {
        SelectItem::UnnamedExpr(cast @ Expr::Cast { .. })
            if !matches!(key, Expr::Value(_))
                && !select.projection.iter().any(is_alias)
                && planned_name(key).contains(&planned_name(cast)) =>
        {
            Some((Ident::new(""), cast.clone()))
        }
        _ => None,
    })
}

/// Returns a key in which these aliases have been replaced with their expressions.
fn inline(key: &Expr, aliases: &[Alias]) -> Expr {
    let mut key = key.clone();
    let _flow: ControlFlow<()> = visit_expressions_mut(&mut key, |expr| {
        if let Expr::Identifier(name) = expr
            && let Some((_, value)) = aliases.iter().find(|it| is_same(&it.0, name))
        {
            *expr = Expr::Nested(Box::new(value.clone()));
        }
        Continue(())
    });
    key
}

fn position(aliases: &[Alias], name: &str) -> Option<usize> {
    aliases.iter().position(|it| it.0.value.eq_ignore_ascii_case(name))
}

fn missing_names(error: &DataFusionError) -> Vec<String> {
    let DataFusionError::SchemaError(error, _) = error.find_root() else { return Vec::new() };
    let SchemaError::FieldNotFound { field, .. } = &**error else { return Vec::new() };
    vec![field.name.clone()]
}

/// Returns the columns of outer queries in a hidden column, or `None` if the plan does not have that column.
fn outer_names(plan: &LogicalPlan, hidden: &str) -> Result<Option<Vec<String>>> {
    let mut found = None;
    let has_column = |it: &LogicalPlan| it.schema().has_column_with_unqualified_name(hidden);
    plan.apply_with_subqueries(|node| {
        if let LogicalPlan::Projection(it) = node
            && has_column(&it.input)
            && !has_column(node)
            && it.expr.len() + 1 < it.input.schema().fields().len()
        {
            return not_impl_err!(
                "this ORDER BY with both columns of USING\ngive the results names that no column has"
            );
        }
        node.apply_expressions(|expr| match expr {
            Logical::Alias(alias) if alias.name == hidden => {
                let names: &mut Vec<_> = found.get_or_insert_default();
                expr.apply(|it| {
                    if let Logical::OuterReferenceColumn(_, column) = it {
                        names.push(column.name.clone());
                    }
                    Ok(TreeNodeRecursion::Continue)
                })
            }
            _ => Ok(TreeNodeRecursion::Continue),
        })
    })?;
    Ok(found)
}
