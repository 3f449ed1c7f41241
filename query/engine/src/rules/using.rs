//! Rewrites `JOIN … USING` and `NATURAL JOIN` to use `ON`, and replaces `*` and the names of shared columns.
//!
//! The planner takes a shared column from a fixed side, which is null in the rows that only the other side of an outer join has.
//! Only the planner knows the columns of a table, so a trial statement selects an unknown name, and its error lists them.

use std::ops::ControlFlow;

use datafusion::common::{
    Column, DataFusionError, Result, SchemaError, TableReference, not_impl_err, plan_err,
    schema_err,
};
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Distinct, ExcludeSelectItem, Expr, Ident, JoinConstraint, JoinOperator,
    ObjectName, ObjectNamePart, OrderBy, OrderByKind, Select, SelectItem, TableAlias, TableFactor,
    TableWithJoins, Value, VisitMut, VisitorMut, WildcardAdditionalOptions,
};

use super::clauses::is_same;
use super::natural::{is_built_in, shared_names};
use super::selects::{
    column_name, each_own_expression, each_select, parse_select, quoted, select_from,
};
use super::sets::has_built_in_columns;
use crate::statement::{binary, call, dotted, visit};

/// The unknown name in a trial statement, and the start of the names of the tables that separate its other tables.
const TRIAL: &str = "$trial";

/// Rewrites the joins of each `SELECT`. `*` has a shared column in its left position, as in `DuckDB`. In a statement on tables, it
/// has the shared columns first, as in `PostgreSQL`.
///
/// # Errors
/// Fails if the tables of such a join cannot be planned, or lack a shared column.
pub(crate) async fn merge_using_columns<F: Future<Output = Result<LogicalPlan>>>(
    statement: &mut Statement,
    is_on_tables: bool,
    plan: impl Fn(Statement) -> F,
    warn: impl Fn(String),
) -> Result<()> {
    visit(statement, &mut NamedJoins);
    // A trial can fail because of a `SELECT` that is planned earlier and has not been rewritten yet, so it is repeated later.
    let (mut skipped, mut first_error) = (0, None);
    while with_pending(statement, skipped, |_, _| ()).is_some() {
        let mut tables = columns_of_tables(statement.clone(), skipped, &plan).await;
        // Subqueries without names may have columns with the same name.
        if tables.is_err() {
            let mut named = statement.clone();
            with_pending(&mut named, skipped, |select, _| name_subqueries(select));
            if let Ok(found) = columns_of_tables(named.clone(), skipped, &plan).await {
                (*statement, tables) = (named, Ok(found));
            }
        }
        match tables {
            Ok(tables) => {
                let joins = Joins { tables: tables.into_iter(), is_on_tables, warn: &warn };
                with_pending(statement, skipped, |select, order| joins.rewrite(select, order))
                    .transpose()?;
                (skipped, first_error) = (0, None);
            }
            Err(error) => (skipped, first_error) = (skipped + 1, first_error.or(Some(error))),
        }
    }
    first_error.map_or(Ok(()), Err)
}

/// Turns a join in parentheses with an alias into a subquery, so that it has each shared column once.
struct NamedJoins;

impl VisitorMut for NamedJoins {
    type Break = ();

    fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::NestedJoin { table_with_joins, alias: alias @ Some(_) } = table
            && shares_columns(table_with_joins)
        {
            let (subquery, alias) = (select_from("*", (**table_with_joins).clone()), alias.take());
            *table = TableFactor::Derived { lateral: false, subquery, alias, sample: None };
        }
        ControlFlow::Continue(())
    }
}

/// Calls `change` with the first `SELECT` after `skipped` others that has a join with shared columns.
fn with_pending<T>(
    statement: &mut Statement,
    skipped: usize,
    change: impl FnOnce(&mut Select, &mut Option<OrderBy>) -> T,
) -> Option<T> {
    let (mut count, mut change, mut result) = (0, Some(change), None);
    each_select(statement, |select, order| {
        count += usize::from(select.from.iter_mut().any(shares_columns));
        if let Some(change) = change.take_if(|_| count > skipped) {
            result = Some(change(select, order));
        }
    });
    result
}

fn shares_columns(from: &mut TableWithJoins) -> bool {
    let is_nested = |table: &mut TableFactor| match table {
        TableFactor::NestedJoin { table_with_joins, .. } => shares_columns(table_with_joins),
        _ => false,
    };
    is_nested(&mut from.relation)
        || from.joins.iter_mut().any(|join| {
            use JoinConstraint::{Natural, Using};
            is_nested(&mut join.relation)
                || matches!(constraint(&mut join.join_operator), Some(Using(_) | Natural))
        })
}

/// Returns the condition of a join, if it can have `USING`.
pub fn constraint(operator: &mut JoinOperator) -> Option<&mut JoinConstraint> {
    use JoinOperator::{
        Anti, FullOuter, Inner, Join, Left, LeftAnti, LeftOuter, LeftSemi, Right, RightOuter, Semi,
    };
    match operator {
        Join(it) | Inner(it) | Left(it) | LeftOuter(it) | Right(it) | RightOuter(it)
        | FullOuter(it) | Semi(it) | LeftSemi(it) | Anti(it) | LeftAnti(it) => Some(it),
        _ => None,
    }
}

/// Returns the tables of a chain of joins, in order.
fn tables_of(from: &mut TableWithJoins) -> Vec<&mut TableFactor> {
    let joined = from.joins.iter_mut().map(|it| &mut it.relation);
    let tables = [&mut from.relation].into_iter().chain(joined).flat_map(|table| match table {
        TableFactor::NestedJoin { table_with_joins, alias: None } => tables_of(table_with_joins),
        table => vec![table],
    });
    tables.collect()
}

/// Gives an alias to each subquery in `FROM` that has none.
pub(super) fn name_subqueries(select: &mut Select) {
    for (table, number) in select.from.iter_mut().flat_map(tables_of).zip(1..) {
        if let TableFactor::Derived { alias: alias @ None, .. } = table {
            // The name cannot be written without quotes, so it hides no other.
            let name = quoted(&format!("subquery {number}"));
            *alias = Some(TableAlias { explicit: true, name, columns: Vec::new(), at: None });
        }
    }
}

/// Returns the columns of each table of the `SELECT` that [`with_pending`] finds.
async fn columns_of_tables<F: Future<Output = Result<LogicalPlan>>>(
    mut trial: Statement,
    skipped: usize,
    plan: &impl Fn(Statement) -> F,
) -> Result<Vec<Vec<Column>>> {
    with_pending(&mut trial, skipped, |select, _| {
        let mut from = std::mem::take(&mut select.from);
        for (number, table) in from.iter_mut().flat_map(tables_of).enumerate() {
            select.from.push(TableWithJoins { relation: table.clone(), joins: Vec::new() });
            select
                .from
                .extend(parse_select(&format!("1 FROM (SELECT 1) \"{TRIAL}{number}\"")).from);
        }
        // The other expressions stay, because the column of a table function is named after them.
        select.projection.insert(0, SelectItem::UnnamedExpr(Expr::Identifier(quoted(TRIAL))));
        select.projection.extend(select.selection.take().map(SelectItem::UnnamedExpr));
    });
    // Sort keys may fail until they have been rewritten too.
    each_select(&mut trial, |_, order| *order = None);
    let Err(error) = plan(trial).await else { return not_impl_err!("USING in this place") };
    if let DataFusionError::SchemaError(missing, _) = error.find_root()
        && let SchemaError::FieldNotFound { field, valid_fields } = &**missing
        && field.name == TRIAL
    {
        let is_separator =
            |it: &Column| it.relation.as_ref().is_some_and(|it| it.table().starts_with(TRIAL));
        return Ok(valid_fields.split(is_separator).map(<[_]>::to_vec).collect());
    }
    Err(error)
}

/// A column of a join.
#[derive(Clone)]
struct JoinColumn {
    /// The column in whose position `*` has this one. Of shared columns, it is the left one.
    position: Column,
    /// The value is the first of these that is not null.
    sources: Vec<Column>,
    is_shared: bool,
}

impl JoinColumn {
    fn name(&self) -> Ident {
        quoted(&self.position.name)
    }

    fn value(&self) -> Expr {
        match &self.sources[..] {
            [column] => reference(column),
            columns => call("coalesce", columns.iter().map(reference).collect()),
        }
    }

    fn item(&self) -> SelectItem {
        if self.needs_alias() {
            SelectItem::ExprWithAlias { expr: self.value(), alias: self.name() }
        } else {
            SelectItem::UnnamedExpr(self.value())
        }
    }

    fn needs_alias(&self) -> bool {
        !matches!(&self.sources[..], [column] if column.name == self.position.name)
    }

    fn merged(&self, operator: &JoinOperator, right: &Self) -> Self {
        use JoinOperator::{FullOuter, Right, RightOuter};
        let sources = match operator {
            Right(_) | RightOuter(_) => right.sources.clone(),
            FullOuter(_) => [&self.sources[..], &right.sources].concat(),
            _ => self.sources.clone(),
        };
        Self { position: self.position.clone(), sources, is_shared: true }
    }
}

fn reference(column: &Column) -> Expr {
    let Some(table) = column.relation.as_ref().map(TableReference::to_vec) else {
        return Expr::Identifier(quoted(&column.name));
    };
    Expr::CompoundIdentifier(table.iter().chain([&column.name]).map(|it| quoted(it)).collect())
}

/// Returns the position of the only column with a name. An exact match is preferred.
fn find(columns: &[JoinColumn], name: &Ident) -> Result<usize> {
    let is_exact = columns.iter().any(|it| it.position.name == name.value);
    let name = if is_exact { &quoted(&name.value) } else { name };
    let mut found = (0..columns.len()).filter(|at| is_same(&columns[*at].name(), name));
    let field = Box::new(Column::from_name(&name.value));
    match (found.next(), found.next()) {
        (Some(at), None) => Ok(at),
        (Some(_), Some(_)) => schema_err!(SchemaError::AmbiguousReference { field }),
        (None, _) => {
            let valid_fields = columns.iter().map(|it| it.position.clone()).collect();
            schema_err!(SchemaError::FieldNotFound { field, valid_fields })
        }
    }
}

fn shared<'a>(columns: &'a [JoinColumn], expr: &Expr) -> Option<&'a JoinColumn> {
    let Expr::Identifier(name) = expr else { return None };
    Some(&columns[find(columns, name).ok()?]).filter(|it| it.is_shared)
}

fn replace_shared(node: &mut impl VisitMut, columns: &[JoinColumn]) {
    each_own_expression(node, |expr| {
        if let Some(column) = shared(columns, expr) {
            *expr = column.value();
        }
    });
}

/// Renames `a.id` if the shared `id` has an alias, as in a full join, and is selected too, because the planner rejects these names together.
fn separate_sides(items: &mut [SelectItem], columns: &[JoinColumn]) {
    for column in columns.iter().filter(|it| it.needs_alias()) {
        let is_selected = items.contains(&column.item());
        for (item, position) in items.iter_mut().zip(1..).filter(|_| is_selected) {
            if let SelectItem::UnnamedExpr(expr) = item
                && column_name(expr).is_some_and(|it| is_same(it, &column.name()))
            {
                let alias = quoted(&format!("{}_{position}", column.position.name));
                *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
            }
        }
    }
}

/// Rewrites the joins of one `SELECT`.
struct Joins<'a> {
    /// The columns of each table that has not been visited yet.
    tables: std::vec::IntoIter<Vec<Column>>,
    is_on_tables: bool,
    warn: &'a dyn Fn(String),
}

impl Joins<'_> {
    fn rewrite(mut self, select: &mut Select, order: &mut Option<OrderBy>) -> Result<()> {
        // The condition of each join sees only some of the columns.
        let (mut from, mut columns) = (std::mem::take(&mut select.from), Vec::new());
        for from in &mut from {
            columns.extend(self.chain(from)?);
        }
        for item in std::mem::take(&mut select.projection) {
            match item {
                SelectItem::Wildcard(options) => {
                    select.projection.extend(expand(&columns, &options)?);
                }
                SelectItem::UnnamedExpr(expr) if let Some(column) = shared(&columns, &expr) => {
                    select.projection.push(column.item());
                }
                item => select.projection.push(item),
            }
        }
        separate_sides(&mut select.projection, &columns);
        let distinct = select.distinct.take();
        replace_shared(select, &columns);
        (select.from, select.distinct) = (from, distinct);
        let mut keys = Vec::new();
        if let Some(Distinct::On(all)) = &mut select.distinct {
            keys.extend(all);
        }
        if let Some(OrderBy { kind: OrderByKind::Expressions(all), .. }) = order {
            keys.extend(all.iter_mut().map(|it| &mut it.expr));
        }
        let outputs = select.projection.iter().filter_map(|item| match item {
            SelectItem::ExprWithAlias { alias, .. } => Some(alias),
            SelectItem::UnnamedExpr(expr) => column_name(expr),
            _ => None,
        });
        for key in keys {
            let is_key = |it: &&Ident| matches!(&*key, Expr::Identifier(name) if is_same(it, name));
            if outputs.clone().filter(is_key).count() != 1 {
                replace_shared(key, &columns);
            }
        }
        Ok(())
    }

    /// Rewrites a chain of joins, and returns its columns.
    fn chain(&mut self, from: &mut TableWithJoins) -> Result<Vec<JoinColumn>> {
        use JoinOperator::{Anti, LeftAnti, LeftSemi, RightAnti, RightSemi, Semi};
        let mut left = self.table(&mut from.relation)?;
        for join in &mut from.joins {
            let right = self.table(&mut join.relation)?;
            let both = self.join(&left, &mut join.join_operator, &right)?;
            left = match join.join_operator {
                Semi(_) | Anti(_) | LeftSemi(_) | LeftAnti(_) => left,
                RightSemi(_) | RightAnti(_) => right,
                _ => both,
            };
        }
        Ok(left)
    }

    fn table(&mut self, table: &mut TableFactor) -> Result<Vec<JoinColumn>> {
        if let TableFactor::NestedJoin { table_with_joins, alias: None } = table {
            return self.chain(table_with_joins);
        }
        let columns = self.tables.next().into_iter().flatten().map(|position| {
            let sources = vec![position.clone()];
            JoinColumn { position, sources, is_shared: false }
        });
        Ok(columns.collect())
    }

    /// Gives a join an `ON` condition, and returns its columns.
    fn join(
        &self,
        left: &[JoinColumn],
        operator: &mut JoinOperator,
        right: &[JoinColumn],
    ) -> Result<Vec<JoinColumn>> {
        let (mut columns, kind) = ([left, right].concat(), operator.clone());
        let Some(constraint) = constraint(operator) else { return Ok(columns) };
        let names: Vec<_> = match constraint {
            JoinConstraint::Using(names) => {
                let name = |it: &ObjectName| match &it.0[..] {
                    [ObjectNamePart::Identifier(name)] => Ok(name.clone()),
                    _ => {
                        plan_err!("USING takes the names of columns without their table, not {it}")
                    }
                };
                names.iter().map(name).collect::<Result<_>>()?
            }
            JoinConstraint::Natural => {
                let [left, right] = [left, right]
                    .map(|side| side.iter().map(|it| &*it.position.name).collect::<Vec<_>>());
                shared_names(&left, &right, self.is_on_tables, self.warn)
            }
            other => {
                replace_shared(other, &columns);
                return Ok(columns);
            }
        };
        let is_of_logs = has_built_in_columns(names.iter().map(|it| &*it.value));
        let (mut equalities, mut first, mut removed) = (Vec::new(), Vec::new(), Vec::new());
        for name in &names {
            let [a, b] = [find(left, name)?, left.len() + find(right, name)?];
            let (left, right) = (&left[a], &right[b - left.len()]);
            if !is_of_logs || !is_built_in(&name.value) {
                equalities.push(binary(left.value(), BinaryOperator::Eq, right.value()));
            }
            let merged = left.merged(&kind, right);
            if self.is_on_tables {
                first.push(merged);
                removed.extend([a, b]);
            } else {
                columns[a] = merged;
                removed.push(b);
            }
        }
        let all = equalities.into_iter().reduce(|a, b| binary(a, BinaryOperator::And, b));
        *constraint = JoinConstraint::On(all.unwrap_or_else(|| Expr::value(Value::Boolean(true))));
        let others = columns.into_iter().enumerate().filter(|it| !removed.contains(&it.0));
        Ok(first.into_iter().chain(others.map(|it| it.1)).collect())
    }
}

/// Returns the items that `*` stands for.
fn expand(columns: &[JoinColumn], options: &WildcardAdditionalOptions) -> Result<Vec<SelectItem>> {
    if options.opt_rename.is_some() {
        return not_impl_err!("RENAME after *");
    }
    let mut items: Vec<_> = columns.iter().map(|it| Some(it.item())).collect();
    for it in options.opt_replace.iter().flat_map(|it| &it.items) {
        let (expr, alias) = (it.expr.clone(), it.column_name.clone());
        items[find(columns, &it.column_name)?] = Some(SelectItem::ExprWithAlias { expr, alias });
    }
    let excluded = options.opt_exclude.iter().flat_map(|it| match it {
        ExcludeSelectItem::Single(name) => std::slice::from_ref(name),
        ExcludeSelectItem::Multiple(names) => names,
    });
    for name in excluded {
        items[find(columns, &Ident::new(dotted(name)))?] = None;
    }
    if let Some(except) = &options.opt_except {
        for name in except.additional_elements.iter().chain([&except.first_element]) {
            items[find(columns, name)?] = None;
        }
    }
    Ok(items.into_iter().flatten().collect())
}
