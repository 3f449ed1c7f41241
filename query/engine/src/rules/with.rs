//! Prepares the `WITH` queries of a statement. The planner substitutes each query for its name, and has no scopes for these names.

use std::convert::Infallible;
use std::ops::ControlFlow::{self, Break, Continue};

use datafusion::common::{DataFusionError, not_impl_datafusion_err};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    self, Cte, Expr, Ident, Query, SetExpr, TableAlias, TableFactor, Visit, VisitorMut,
};

use super::clauses::is_same;
use crate::repeated::ONCE;
use crate::statement::visit;
use crate::walk::{visit_expressions, visit_relations, walk_mut};

/// The functions that return a different value on each call.
pub(super) const VOLATILE_FUNCTIONS: [&str; 5] =
    ["random", "rand", "uuid", "gen_random_uuid", "nextval"];

/// Returns whether a query calls a function such as `random()`.
#[must_use]
pub fn is_volatile(query: &Query) -> bool {
    let calls = visit_expressions(query, |expr| match expr {
        Expr::Function(call)
            if VOLATILE_FUNCTIONS.contains(&&*call.name.to_string().to_lowercase()) =>
        {
            Break(())
        }
        _ => Continue(()),
    });
    calls.is_break()
}

/// Renames the `WITH` queries that have one of these names, so that the name can be used for a table in their scope.
pub fn free_names(statement: &mut Statement, names: &[Ident]) {
    let mut count = 0;
    let new_name = |old: &Ident| {
        names.iter().any(|it| is_same(it, old)).then(|| {
            count += 1;
            Ident::with_quote('"', format!("{}${count}", old.value))
        })
    };
    if !names.is_empty() {
        rename_queries(statement, new_name);
    }
}

/// Gives the references to each `WITH` query the letter case of its name, if neither has quotes.
pub(crate) fn respell_references(statement: &mut Statement) {
    rename_queries(statement, |name| name.quote_style.is_none().then(|| name.clone()));
}

fn rename_queries(statement: &mut Statement, new_name: impl FnMut(&Ident) -> Option<Ident>) {
    struct Definitions<F>(F);
    impl<F: FnMut(&Ident) -> Option<Ident>> VisitorMut for Definitions<F> {
        type Break = ();

        // The inner queries with the same name already have another one.
        fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
            let Some(mut with) = query.with.take() else { return Continue(()) };
            for index in 0..with.cte_tables.len() {
                let old = &mut with.cte_tables[index].alias.name;
                if let Some(new) = self.0(old) {
                    let old = std::mem::replace(old, new.clone());
                    let mut references = References { old, new, is_target: false };
                    for table in &mut with.cte_tables[if with.recursive { 0 } else { index + 1 }..]
                    {
                        walk_mut(table, &mut references)?;
                    }
                    walk_mut(query, &mut references)?;
                }
            }
            query.with = Some(with);
            Continue(())
        }
    }
    visit(statement, &mut Definitions(new_name));
}

/// Renames the references to a `WITH` query. They keep the old name as their alias.
struct References {
    old: Ident,
    new: Ident,
    /// Whether the next table is the one that an `UPDATE` or `DELETE` changes.
    is_target: bool,
}

impl VisitorMut for References {
    type Break = ();

    fn pre_visit_statement(&mut self, statement: &mut ast::Statement) -> ControlFlow<()> {
        self.is_target = matches!(statement, ast::Statement::Update(_) | ast::Statement::Delete(_));
        Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if !std::mem::take(&mut self.is_target)
            && let TableFactor::Table { name, alias, args: None, .. } = table
            && let [written] = &name.0[..]
            && let Some(written) = written.as_ident().filter(|it| is_same(it, &self.old))
            && (self.new.quote_style.is_some()
                || written.quote_style.is_none() && written.value != self.new.value)
        {
            alias.get_or_insert_with(|| table_alias(written.clone()));
            *name = self.new.clone().into();
        }
        Continue(())
    }
}

fn table_alias(name: Ident) -> TableAlias {
    TableAlias { explicit: true, name, columns: Vec::new(), at: None }
}

/// Renames the `WITH` queries whose names occur again in their subqueries, which the planner rejects.
pub(super) fn separate_names(statement: &mut Statement) {
    #[derive(Default)]
    struct Repeated {
        scopes: Vec<Vec<Ident>>,
        names: Vec<Ident>,
    }
    impl VisitorMut for Repeated {
        type Break = ();

        fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
            let tables = query.with.iter().flat_map(|it| &it.cte_tables);
            let own: Vec<_> = tables.map(|it| it.alias.name.clone()).collect();
            let is_outer = |name: &&Ident| self.scopes.iter().flatten().any(|it| is_same(it, name));
            self.names.extend(own.iter().filter(is_outer).cloned());
            self.scopes.push(own);
            Continue(())
        }

        fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
            self.scopes.pop();
            Continue(())
        }
    }
    let mut repeated = Repeated::default();
    visit(statement, &mut repeated);
    free_names(statement, &repeated.names);
}

/// Gives the alias [`ONCE`] to each volatile `WITH` query that could be evaluated more than once. It counts these queries.
#[derive(Default)]
pub(super) struct MarkVolatileQueries(usize);

impl VisitorMut for MarkVolatileQueries {
    type Break = DataFusionError;

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<DataFusionError> {
        let count = query.with.as_ref().map_or(0, |it| it.cte_tables.len());
        for index in 0..count {
            let Some(with) = &query.with else { break };
            let Cte { alias: TableAlias { name, .. }, query: own, .. } = &with.cte_tables[index];
            let others = reads(query, name) - reads(own, name);
            if !is_volatile(own) || others == 0 || others == 1 && is_joined(query, name) {
                continue;
            }
            // The planner recognizes a recursive query by its `UNION`, so it cannot be enclosed.
            if with.recursive && reads(own, name) > 0 {
                if others == 1 {
                    continue;
                }
                return Break(not_impl_datafusion_err!(
                    "reading the recursive query `{}` twice, because it calls a function such as random()\n\
                     store its rows first with CREATE TABLE … AS",
                    name.value
                ));
            }
            self.0 += 1;
            if let Some(with) = &mut query.with {
                enclose(&mut with.cte_tables[index].query, &format!("{ONCE}{}", self.0));
            }
        }
        Continue(())
    }
}

/// Replaces a query with `SELECT * FROM (query) AS alias`.
fn enclose(query: &mut Query, alias: &str) {
    if let Ok(mut statements) = crate::syntax::parse("SELECT * FROM t")
        && let Statement::Statement(sql) = &mut statements[0]
        && let ast::Statement::Query(outer) = &mut **sql
        && let SetExpr::Select(select) = &mut *outer.body
    {
        let (subquery, alias) =
            (Box::new(query.clone()), table_alias(Ident::with_quote('"', alias)));
        select.from[0].relation =
            TableFactor::Derived { lateral: false, subquery, alias: Some(alias), sample: None };
        query.clone_from(outer);
    }
}

/// Returns whether the query's own `FROM` clause has a table.
fn is_joined(query: &Query, table: &Ident) -> bool {
    let from = query.body.as_select().into_iter().flat_map(|it| &it.from);
    let mut tables =
        from.flat_map(|it| it.joins.iter().map(|it| &it.relation).chain([&it.relation]));
    tables.any(|it| matches!(it, TableFactor::Table { args: None, .. }) && reads(it, table) > 0)
}

/// Counts the references to a table.
pub(super) fn reads(node: &impl Visit, table: &Ident) -> usize {
    let mut count = 0;
    let Continue(()) = visit_relations(node, |name| -> ControlFlow<Infallible> {
        if let [name] = &name.0[..] {
            count += usize::from(name.as_ident().is_some_and(|it| is_same(it, table)));
        }
        Continue(())
    });
    count
}
