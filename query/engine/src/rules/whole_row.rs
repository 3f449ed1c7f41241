//! Makes `count(t.*)` skip the rows in which an outer join has found no row for `t`.
//!
//! A row whose columns are all null looks the same, so such a table gets a hidden column that is true in each of its rows.

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    DuplicateTreatment, ExcludeSelectItem, Expr, FunctionArg, FunctionArgExpr, FunctionArguments,
    Ident, JoinOperator, ObjectName, Select, SelectItem, SelectItemQualifiedWildcardKind, SetExpr,
    TableAlias, TableFactor, TableWithJoins, Value, WildcardAdditionalOptions,
};

use super::clauses::is_same;
use super::selects::{each_own_expression, each_select, quoted, select_from};

/// The start of the name of the hidden column. The name of the table follows.
pub const MATCHED: &str = "$matched ";

/// Makes each such call count the hidden column.
pub(super) fn count_matched_rows(statement: &mut Statement) {
    each_select(statement, |select, order| {
        let mut counted = Vec::new();
        let mut collect = |expr: &mut Expr| counted.extend(counted_table(expr).map(|it| it.0));
        each_own_expression(select, &mut collect);
        each_own_expression(order, &mut collect);
        let nullable = add_matched_columns(select, &counted);
        if nullable.is_empty() {
            return;
        }
        let rewrite = |expr: &mut Expr| {
            if let Some((name, argument)) = counted_table(expr)
                && let Some(table) = nullable.iter().find(|it| is_same(it, &name))
            {
                *argument = Expr::Identifier(hidden_column(table)).into();
            }
        };
        for item in &mut select.projection {
            // The planner would name the result after the hidden column.
            if let SelectItem::UnnamedExpr(written) = item {
                let (mut expr, alias) = (written.clone(), quoted(&written.to_string()));
                each_own_expression(&mut expr, rewrite);
                if expr != *written {
                    *item = SelectItem::ExprWithAlias { expr, alias };
                }
            }
        }
        each_own_expression(select, rewrite);
        each_own_expression(order, rewrite);
    });
}

/// Returns the table and the argument of `count(t.*)`.
fn counted_table(expr: &mut Expr) -> Option<(Ident, &mut FunctionArgExpr)> {
    let Expr::Function(call) = expr else { return None };
    let FunctionArguments::List(list) = &mut call.args else { return None };
    let [FunctionArg::Unnamed(argument)] = &mut list.args[..] else { return None };
    let FunctionArgExpr::QualifiedWildcard(table) = argument else { return None };
    let is_count = last_name(&call.name)?.value.eq_ignore_ascii_case("count")
        && list.duplicate_treatment != Some(DuplicateTreatment::Distinct);
    Some((last_name(table).filter(|_| is_count)?.clone(), argument))
}

/// Adds the hidden column to those of `tables` that an outer join can replace with nulls, and returns their names.
pub fn add_matched_columns(select: &mut Select, tables: &[Ident]) -> Vec<Ident> {
    let mut names = Vec::new();
    for table in select.from.iter_mut().flat_map(|it| nullable_tables(it, false)) {
        let name = match &*table {
            TableFactor::Function { alias, .. } | TableFactor::UNNEST { alias, .. } => {
                alias.as_ref().map(|it| &it.name)
            }
            other => table_name(other),
        };
        let name = name.filter(|name| tables.iter().any(|it| is_same(it, name)));
        let Some(name) = name.cloned() else { continue };
        if add_column(table, &name) {
            select.projection.iter_mut().for_each(|item| exclude_column(item, &name));
        }
        names.push(name);
    }
    names
}

/// Returns the name by which a query refers to a table or a subquery.
#[must_use]
pub fn table_name(table: &TableFactor) -> Option<&Ident> {
    match table {
        TableFactor::Table { alias: Some(alias), .. }
        | TableFactor::Derived { alias: Some(alias), .. } => Some(&alias.name),
        TableFactor::Table { name, .. } => last_name(name),
        _ => None,
    }
}

fn last_name(name: &ObjectName) -> Option<&Ident> {
    name.0.last()?.as_ident()
}

fn hidden_column(table: &Ident) -> Ident {
    quoted(&format!("{MATCHED}{}", table.value))
}

fn nullable_tables(from: &mut TableWithJoins, mut is_nullable: bool) -> Vec<&mut TableFactor> {
    use JoinOperator::{FullOuter, Left, LeftOuter, Right, RightOuter};
    let mut tables = Vec::new();
    for join in from.joins.iter_mut().rev() {
        let is_optional = matches!(join.join_operator, Left(_) | LeftOuter(_) | FullOuter(_));
        tables.push((&mut join.relation, is_nullable || is_optional));
        is_nullable |= matches!(join.join_operator, Right(_) | RightOuter(_) | FullOuter(_));
    }
    tables.push((&mut from.relation, is_nullable));
    let tables = tables.into_iter().flat_map(|(table, is_nullable)| match table {
        TableFactor::NestedJoin { table_with_joins, alias: None } => {
            nullable_tables(table_with_joins, is_nullable)
        }
        table => Vec::from_iter(is_nullable.then_some(table)),
    });
    tables.collect()
}

/// Wraps a table in a subquery with the hidden column. Returns false if it has that column already.
fn add_column(table: &mut TableFactor, name: &Ident) -> bool {
    let expr = Expr::value(Value::Boolean(true));
    let item = SelectItem::ExprWithAlias { expr, alias: hidden_column(name) };
    let lateral = match table {
        TableFactor::Derived { subquery, .. }
            if subquery.body.as_select().is_some_and(|it| it.projection.contains(&item)) =>
        {
            return false;
        }
        TableFactor::Derived { lateral, .. } => std::mem::take(lateral),
        TableFactor::Function { .. } | TableFactor::UNNEST { .. } => true,
        _ => false,
    };
    let mut subquery =
        select_from("*", TableWithJoins { relation: table.clone(), joins: Vec::new() });
    if let SetExpr::Select(select) = &mut *subquery.body {
        let all = SelectItemQualifiedWildcardKind::ObjectName(name.clone().into());
        select.projection =
            vec![SelectItem::QualifiedWildcard(all, WildcardAdditionalOptions::default()), item];
    }
    let alias =
        Some(TableAlias { explicit: true, name: name.clone(), columns: Vec::new(), at: None });
    *table = TableFactor::Derived { lateral, subquery, alias, sample: None };
    true
}

/// Keeps the hidden column of a table out of `*`.
fn exclude_column(item: &mut SelectItem, table: &Ident) {
    let options = match item {
        SelectItem::Wildcard(options) => options,
        SelectItem::QualifiedWildcard(
            SelectItemQualifiedWildcardKind::ObjectName(name),
            options,
        ) if last_name(name).is_some_and(|it| is_same(it, table)) => options,
        _ => return,
    };
    let mut names = match options.opt_exclude.take() {
        Some(ExcludeSelectItem::Single(name)) => vec![name],
        Some(ExcludeSelectItem::Multiple(names)) => names,
        None => Vec::new(),
    };
    names.push(hidden_column(table).into());
    options.opt_exclude = Some(ExcludeSelectItem::Multiple(names));
}
