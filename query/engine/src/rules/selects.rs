//! Visits and builds the `SELECT`s of a statement.

use std::ops::ControlFlow::{self, Continue};

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    AccessExpr, Expr, Ident, OrderBy, Query, Select, SetExpr, TableWithJoins, VisitMut, VisitorMut,
};
use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::parser::Parser;

use crate::statement::visit;
use crate::walk::walk_mut;

/// Calls `change` with each `SELECT`, after its subqueries, and with the `ORDER BY` clause that sees its tables.
pub(super) fn each_select(
    statement: &mut Statement,
    change: impl FnMut(&mut Select, &mut Option<OrderBy>),
) {
    struct Selects<F>(F);
    impl<F: FnMut(&mut Select, &mut Option<OrderBy>)> VisitorMut for Selects<F> {
        type Break = ();

        fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
            let mut order = query.body.as_select().is_some().then_some(&mut query.order_by);
            let mut operands = vec![&mut *query.body];
            while let Some(operand) = operands.pop() {
                match operand {
                    SetExpr::Select(select) => self.0(select, order.take().unwrap_or(&mut None)),
                    SetExpr::SetOperation { left, right, .. } => {
                        operands.extend([&mut **right, &mut **left]);
                    }
                    _ => {}
                }
            }
            Continue(())
        }
    }
    visit(statement, &mut Selects(change));
}

/// Calls `change` with each `VALUES` that is the body of a query, or an operand of its set operations.
pub(super) fn each_values(body: &mut SetExpr, change: &mut impl FnMut(&mut SetExpr)) {
    let mut operands = vec![body];
    while let Some(operand) = operands.pop() {
        match operand {
            SetExpr::Values(_) => change(operand),
            SetExpr::SetOperation { left, right, .. } => {
                operands.extend([&mut **right, &mut **left]);
            }
            _ => {}
        }
    }
}

/// Calls `change` with each expression outside subqueries, after its operands. The name of a field is not an expression.
pub(crate) fn each_own_expression(node: &mut impl VisitMut, change: impl FnMut(&mut Expr)) {
    struct Own<F> {
        change: F,
        depth: usize,
        /// The steps of each enclosing selection of a field, as they were written.
        steps: Vec<Vec<AccessExpr>>,
    }
    impl<F: FnMut(&mut Expr)> VisitorMut for Own<F> {
        type Break = ();

        fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
            self.depth += 1;
            Continue(())
        }

        fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
            self.depth -= 1;
            Continue(())
        }

        fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
            if let Expr::CompoundFieldAccess { access_chain, .. } = expr {
                self.steps.push(access_chain.clone());
            }
            Continue(())
        }

        fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
            if let Expr::CompoundFieldAccess { access_chain, .. } = expr {
                let steps = access_chain.iter_mut().zip(self.steps.pop().unwrap_or_default());
                for (step, written) in steps.filter(|it| matches!(it.1, AccessExpr::Dot(_))) {
                    *step = written;
                }
            }
            if self.depth == 0 {
                (self.change)(expr);
            }
            Continue(())
        }
    }
    let _flow = walk_mut(node, &mut Own { change, depth: 0, steps: Vec::new() });
}

/// Returns the last part of a name.
pub(super) fn column_name(expr: &Expr) -> Option<&Ident> {
    match expr {
        Expr::Identifier(name) => Some(name),
        Expr::CompoundIdentifier(names) => names.last(),
        _ => None,
    }
}

pub(super) fn quoted(name: &str) -> Ident {
    Ident::with_quote('"', name)
}

/// Returns a query that selects these items, which must be valid SQL.
pub(crate) fn select_from(items: &str, from: TableWithJoins) -> Box<Query> {
    let mut query = parse_query(items);
    if let SetExpr::Select(select) = &mut *query.body {
        select.from = vec![from];
    }
    query
}

/// Returns a query without further clauses.
pub(super) fn query_of(body: Box<SetExpr>) -> Query {
    Query {
        with: None,
        body,
        order_by: None,
        limit_clause: None,
        fetch: None,
        locks: Vec::new(),
        for_clause: None,
        settings: None,
        format_clause: None,
        pipe_operators: Vec::new(),
    }
}

/// Parses the valid SQL that follows the word `SELECT`.
pub(super) fn parse_select(sql: &str) -> Select {
    parse_query(sql).body.as_select().expect("the query is a SELECT").clone()
}

fn parse_query(sql: &str) -> Box<Query> {
    let parser = Parser::new(&GenericDialect).try_with_sql(&format!("SELECT {sql}"));
    parser.and_then(|mut it| it.parse_query()).expect("the SQL is valid")
}
