//! Makes a reference to a whole row, as in `count(t.*)` or `to_json(t)`, null if an outer join has found no row for `t`.
//!
//! A row whose columns are all null looks the same, so such a table gets a hidden column that is true in each of its rows.

use std::ops::ControlFlow::{self, Continue};

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, DuplicateTreatment, ExcludeSelectItem, Expr, FunctionArg, FunctionArgExpr,
    FunctionArguments, Ident, JoinOperator, Select, SelectItem, SelectItemQualifiedWildcardKind,
    SetExpr, TableAlias, TableFactor, TableWithJoins, Value, VisitorMut,
};
use pyralog_engine::statement::visit;

use crate::dialect::{binary, last_name, name, parse_query, quoted, take};
use crate::json::syntax::{ROW, takes_rows};

/// The start of the name of the hidden column. The name of the table follows.
pub(crate) const MATCHED: &str = "$matched ";

/// Adds the hidden columns, and the operator [`ROW`] to the arguments that need it. Returns whether any does.
pub(crate) fn mark(statement: &mut Statement, is_on_tables: bool) -> bool {
    let mut marker = Marker { is_on_tables, ..Marker::default() };
    visit(statement, &mut marker);
    if marker.used.iter().any(|it| marker.tables.contains(it)) {
        for pass in [Pass::AddColumns, Pass::AddOperators] {
            marker.pass = pass;
            visit(statement, &mut marker);
        }
    }
    marker.has_operator
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Pass {
    #[default]
    CollectNames,
    AddColumns,
    AddOperators,
}

#[derive(Default)]
struct Marker {
    pass: Pass,
    is_on_tables: bool,
    /// The names of all tables.
    tables: Vec<String>,
    /// The names that may stand for a whole row.
    used: Vec<String>,
    /// The names of the tables that have the hidden column.
    nullable: Vec<String>,
    has_operator: bool,
}

fn table_name(table: &TableFactor) -> Option<&Ident> {
    match table {
        TableFactor::Table { alias: Some(alias), .. }
        | TableFactor::Derived { alias: Some(alias), .. } => Some(&alias.name),
        TableFactor::Table { name, .. } => name.0.last()?.as_ident(),
        _ => None,
    }
}

fn hidden_column(table: &str) -> Ident {
    quoted(&format!("{MATCHED}{table}"))
}

impl Marker {
    /// Adds the hidden column to the used tables that an outer join can replace with nulls, and their names to `changed`.
    fn add_columns(&self, from: &mut TableWithJoins, is_nullable: bool, changed: &mut Vec<String>) {
        use JoinOperator::{FullOuter, Left, LeftOuter, Right, RightOuter};
        let (mut tables, mut is_nullable) = (Vec::new(), is_nullable);
        for join in from.joins.iter_mut().rev() {
            let is_optional = matches!(join.join_operator, Left(_) | LeftOuter(_) | FullOuter(_));
            tables.push((&mut join.relation, is_nullable || is_optional));
            is_nullable |= matches!(join.join_operator, Right(_) | RightOuter(_) | FullOuter(_));
        }
        tables.push((&mut from.relation, is_nullable));
        for (table, is_nullable) in tables {
            if let TableFactor::NestedJoin { table_with_joins, alias: None } = table {
                self.add_columns(table_with_joins, is_nullable, changed);
            } else if let Some(alias) = table_name(table).filter(|_| is_nullable).cloned()
                && self.used.contains(&name(&alias))
            {
                *table = with_column(table, &alias).expect("the query is valid");
                changed.push(name(&alias));
            }
        }
    }
}

fn with_column(table: &TableFactor, alias: &Ident) -> Option<TableFactor> {
    let column = hidden_column(&name(alias));
    let mut subquery = parse_query(&format!("SELECT {alias}.*, true AS {column} FROM t")).ok()?;
    let SetExpr::Select(select) = &mut *subquery.body else { return None };
    select.from[0].relation = table.clone();
    let lateral = match &mut select.from[0].relation {
        TableFactor::Derived { lateral, .. } => std::mem::take(lateral),
        _ => false,
    };
    let alias =
        Some(TableAlias { explicit: true, name: alias.clone(), columns: Vec::new(), at: None });
    Some(TableFactor::Derived { lateral, subquery, alias, sample: None })
}

impl VisitorMut for Marker {
    type Break = ();

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        self.tables.extend(table_name(table).filter(|_| self.pass == Pass::CollectNames).map(name));
        Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        let mut changed = Vec::new();
        for from in select.from.iter_mut().filter(|_| self.pass == Pass::AddColumns) {
            self.add_columns(from, false, &mut changed);
        }
        for item in &mut select.projection {
            let (table, options) = match item {
                SelectItem::Wildcard(options) => (None, options),
                SelectItem::QualifiedWildcard(
                    SelectItemQualifiedWildcardKind::ObjectName(table),
                    options,
                ) => (Some(last_name(table)), options),
                _ => continue,
            };
            for hidden in changed.iter().filter(|it| table.as_ref().is_none_or(|name| name == *it))
            {
                let mut names = match options.opt_exclude.take() {
                    Some(ExcludeSelectItem::Single(name)) => vec![name],
                    Some(ExcludeSelectItem::Multiple(names)) => names,
                    None => Vec::new(),
                };
                names.push(hidden_column(hidden).into());
                options.opt_exclude = Some(ExcludeSelectItem::Multiple(names));
            }
        }
        self.nullable.extend(changed);
        Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        // The engine would name the column after the rewritten expression.
        for item in select.projection.iter_mut().filter(|_| self.pass == Pass::AddOperators) {
            if let SelectItem::UnnamedExpr(expr @ Expr::Function(_)) = item
                && expr.to_string().ends_with(".*)")
            {
                let alias = quoted(&expr.to_string());
                *item = SelectItem::ExprWithAlias { expr: take(expr), alias };
            }
        }
        Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let Expr::Function(call) = expr else { return Continue(()) };
        let function = last_name(&call.name);
        let FunctionArguments::List(list) = &mut call.args else { return Continue(()) };
        let is_count = function == "count";
        let counts_all = is_count && list.duplicate_treatment != Some(DuplicateTreatment::Distinct);
        for argument in list.args.iter_mut().filter(|_| is_count || takes_rows(&function)) {
            let FunctionArg::Unnamed(argument) = argument else { continue };
            let (table, is_table) = match &*argument {
                FunctionArgExpr::QualifiedWildcard(it) => {
                    (it.0.last().and_then(|it| it.as_ident()), true)
                }
                FunctionArgExpr::Expr(Expr::Identifier(it)) if self.is_on_tables || !is_count => {
                    (Some(it), false)
                }
                _ => continue,
            };
            let Some(table) = table.cloned() else { continue };
            let needs_operator = if is_table {
                !counts_all || self.nullable.contains(&name(&table))
            } else {
                is_count && self.tables.contains(&name(&table))
            };
            if self.pass == Pass::CollectNames {
                self.used.push(name(&table));
            } else if self.pass == Pass::AddOperators && needs_operator {
                let operator = BinaryOperator::Custom(ROW.into());
                let is_table = Expr::value(Value::Boolean(is_table));
                *argument = binary(Expr::Identifier(table), operator, is_table).into();
                self.has_operator = true;
            }
        }
        Continue(())
    }
}
