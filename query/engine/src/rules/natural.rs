//! Lets a `NATURAL JOIN` match the expressions that both sides select without an alias. The planner's name for one includes its table.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow::{self, Break, Continue};

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Ident, Join, JoinConstraint, PipeOperator, Query, Select, SelectItem, SetExpr, TableFactor,
    VisitorMut,
};

use super::selects::column_name;
use super::set_operands::name_as_written;
use super::using::constraint;
use crate::statement::{try_visit, visit};

/// Names an expression by its text if several subqueries select it, in a statement with a `NATURAL JOIN`. Others keep the planner's name.
pub(crate) fn name_shared_items(statement: &mut Statement) {
    if !has_natural_join(statement) {
        return;
    }
    let mut counts = BTreeMap::<_, usize>::new();
    let count = |_: &mut SelectItem, name: Ident| *counts.entry(name.value).or_default() += 1;
    visit(statement, &mut ComputedItems(count));
    let rename = |item: &mut SelectItem, alias: Ident| {
        if let SelectItem::UnnamedExpr(expr) = item
            && counts.get(&alias.value).is_some_and(|count| *count > 1)
        {
            *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
        }
    };
    visit(statement, &mut ComputedItems(rename));
}

pub(super) fn has_natural_join(statement: &mut Statement) -> bool {
    try_visit(statement, &mut FindNaturalJoin).is_err()
}

/// Calls a function with each expression without an alias that a subquery in `FROM` or `WITH` selects, and with its text.
struct ComputedItems<F>(F);

impl<F: FnMut(&mut SelectItem, Ident)> ComputedItems<F> {
    fn subquery(&mut self, query: &mut Query) {
        // The first operand of a set operation names its columns.
        let mut first = &mut *query.body;
        let select = loop {
            match first {
                SetExpr::SetOperation { left, .. } => first = left,
                SetExpr::Query(inner) => first = &mut inner.body,
                SetExpr::Select(select) => break select,
                _ => return,
            }
        };
        let mut names = BTreeSet::new();
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(expr) = item
                && column_name(expr).is_none()
                && let name = name_as_written(expr, 0)
                && names.insert(name.value.clone())
            {
                self.0(item, name);
            }
        }
    }
}

impl<F: FnMut(&mut SelectItem, Ident)> VisitorMut for ComputedItems<F> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        for it in query.with.iter_mut().flat_map(|it| &mut it.cte_tables) {
            self.subquery(&mut it.query);
        }
        Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Derived { subquery, .. } = table {
            self.subquery(subquery);
        }
        Continue(())
    }
}

struct FindNaturalJoin;

fn break_at_natural<'j>(joins: impl IntoIterator<Item = &'j mut Join>) -> ControlFlow<()> {
    let is_natural =
        |it: &mut Join| matches!(constraint(&mut it.join_operator), Some(JoinConstraint::Natural));
    if joins.into_iter().any(is_natural) { Break(()) } else { Continue(()) }
}

impl VisitorMut for FindNaturalJoin {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        break_at_natural(query.pipe_operators.iter_mut().filter_map(|it| match it {
            PipeOperator::Join(join) => Some(join),
            _ => None,
        }))
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        break_at_natural(select.from.iter_mut().flat_map(|it| &mut it.joins))
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        let TableFactor::NestedJoin { table_with_joins, .. } = table else { return Continue(()) };
        break_at_natural(&mut table_with_joins.joins)
    }
}
