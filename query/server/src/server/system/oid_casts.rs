//! Translates casts such as `conrelid::regclass` to the functions of [`super::oids`].
//!
//! The engine has no such types, so this module follows the values through a statement, and names them where `PostgreSQL` shows them.

use std::collections::BTreeMap;
use std::mem::replace;
use std::ops::ControlFlow::{self, Break, Continue};

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, DataType, Expr, Function, Ident, Query, ReplaceSelectElement,
    ReplaceSelectItem, Select, SelectItem, SetExpr, Statement as Sql, TableAlias, TableFactor,
    Value, VisitorMut, WildcardAdditionalOptions,
};
use pyralog_engine::statement::{arguments, arguments_mut, call, dotted};
use pyralog_engine::walk::{visit_expressions, visit_expressions_mut, walk_mut};

use super::oids::Kind;
use super::rewrite::{add_aliases, column_name};
use crate::server::postgres::cast;

/// The functions that return one of their arguments, or its elements.
const CHOICES: &str = "any_value coalesce first_value greatest lag last_value lead least max min nth_value nullif unnest";

/// The functions whose results contain the texts of their arguments.
const FORMATTERS: &str =
    "array_agg concat concat_ws json_agg json_build_array json_build_object jsonb_agg
    jsonb_build_array jsonb_build_object row_to_json to_json to_jsonb";

/// The columns of a query, with the type of those that hold objects.
type Columns = Vec<(Ident, Option<Kind>)>;

/// The tables and subqueries that a `SELECT` reads, by name.
type Scope = Vec<(String, Columns)>;

/// Returns whether a statement has a value of such a type.
pub(super) fn is_used(sql: &Sql) -> bool {
    visit_expressions(sql, |expr| own_kind(expr).map_or(Continue(()), Break)).is_break()
}

pub(super) fn translate(sql: &mut Sql) {
    if !is_used(sql) {
        return;
    }
    let _flow = walk_mut(sql, &mut Namer::default());
    let _flow: ControlFlow<()> = visit_expressions_mut(sql, |expr| {
        if let Some(kind) = own_kind(expr)
            && let Expr::Cast { expr: operand, .. } = expr
        {
            *expr = converted(kind, take(operand));
        }
        Continue(())
    });
}

#[derive(Default)]
struct Namer {
    with_queries: BTreeMap<String, Columns>,
    scopes: Vec<Scope>,
}

impl Namer {
    fn kind(&mut self, expr: &Expr) -> Option<Kind> {
        match expr {
            Expr::Identifier(name) => self.column_kind(None, name),
            Expr::CompoundIdentifier(names) if let [table, name] = &names[..] => {
                self.column_kind(Some(table), name)
            }
            Expr::Nested(inner) => self.kind(inner),
            Expr::Array(array) => array.elem.iter().find_map(|it| self.kind(it)),
            Expr::Subquery(query) => self.columns(query).first()?.1,
            Expr::Case { conditions, else_result, .. } => {
                let mut results =
                    conditions.iter().map(|it| &it.result).chain(else_result.as_deref());
                results.find_map(|it| self.kind(it))
            }
            Expr::Function(it) if is_one_of(CHOICES, it) => {
                arguments(it)?.into_iter().find_map(|it| self.kind(it))
            }
            _ => own_kind(expr),
        }
    }

    fn column_kind(&self, table: Option<&Ident>, name: &Ident) -> Option<Kind> {
        // Only a qualified name can be told from a column of a table in the innermost query.
        let scopes = self.scopes.iter().rev().take(if table.is_some() { usize::MAX } else { 1 });
        let tables = scopes.flatten().filter(|it| table.is_none_or(|table| key(table) == it.0));
        tables.flat_map(|it| &it.1).find(|it| key(&it.0) == key(name))?.1
    }

    fn columns(&mut self, query: &Query) -> Columns {
        self.add_with_queries(query);
        self.body_columns(&query.body)
    }

    fn add_with_queries(&mut self, query: &Query) {
        for table in query.with.iter().flat_map(|it| &it.cte_tables) {
            let columns = renamed(self.columns(&table.query), Some(&table.alias));
            self.with_queries.insert(key(&table.alias.name), columns);
        }
    }

    fn body_columns(&mut self, body: &SetExpr) -> Columns {
        let select = match body {
            SetExpr::Select(select) => select,
            SetExpr::Query(query) => return self.columns(query),
            SetExpr::SetOperation { left, .. } => return self.body_columns(left),
            SetExpr::Values(values) => {
                let row = values.rows.first().into_iter().flat_map(|it| it.iter()).zip(1..);
                return row
                    .map(|(it, at)| (Ident::new(format!("column{at}")), self.kind(it)))
                    .collect();
            }
            _ => return Vec::new(),
        };
        self.enter(select);
        let mut columns = Vec::new();
        for item in &select.projection {
            match item {
                SelectItem::ExprWithAlias { expr, alias } => {
                    columns.push((alias.clone(), self.kind(expr)));
                }
                SelectItem::UnnamedExpr(expr) => {
                    columns.push((default_name(expr), self.kind(expr)));
                }
                wildcard => columns.extend(self.expand(wildcard)),
            }
        }
        self.scopes.pop();
        columns
    }

    fn enter(&mut self, select: &Select) {
        let joined = select.from.iter().flat_map(|it| &it.joins).map(|it| &it.relation);
        let tables = select.from.iter().map(|it| &it.relation).chain(joined);
        let scope = tables.filter_map(|table| {
            let (name, columns, alias) = match table {
                TableFactor::Derived { subquery, alias, .. } => {
                    (String::new(), self.columns(subquery), alias)
                }
                TableFactor::Table { name, alias, .. } => {
                    let name = name.0.last()?.as_ident().map(key)?;
                    // The columns of a table are unknown here, and it is an error to use this one.
                    let unknown = || vec![(Ident::with_quote('"', "*"), None)];
                    let columns = self.with_queries.get(&name).map_or_else(unknown, Clone::clone);
                    (name, columns, alias)
                }
                _ => return None,
            };
            Some((
                alias.as_ref().map_or(name, |it| key(&it.name)),
                renamed(columns, alias.as_ref()),
            ))
        });
        let scope = scope.collect();
        self.scopes.push(scope);
    }

    fn expand(&self, wildcard: &SelectItem) -> Columns {
        let is_selected = |table: &str| match wildcard {
            SelectItem::QualifiedWildcard(name, _) => {
                name.to_string().to_lowercase().trim_end_matches(".*") == table
            }
            _ => true,
        };
        let tables = self.scopes.last().into_iter().flatten().filter(|it| is_selected(&it.0));
        tables.flat_map(|it| it.1.clone()).collect()
    }

    fn show(&mut self, expr: &mut Expr) {
        if let Expr::Array(array) = expr {
            array.elem.iter_mut().for_each(|it| self.show(it));
        } else if let Some(kind) = self.kind(expr) {
            *expr = named(kind, take(expr));
        } else if let Expr::Identifier(name) = expr
            && let Some((_, columns)) = self.scopes.iter().flatten().rfind(|it| it.0 == key(name))
            && columns.iter().any(|it| it.1.is_some())
            && columns.iter().all(|it| key(&it.0) != key(name))
        {
            *expr = shown_row(name, columns);
        }
    }

    /// Names the objects in the result of the statement.
    fn show_results(&mut self, body: &mut SetExpr) {
        let select = match body {
            SetExpr::Select(select) => select,
            SetExpr::Query(query) => return self.show_results(&mut query.body),
            SetExpr::SetOperation { left, right, .. } => {
                self.show_results(left);
                return self.show_results(right);
            }
            _ => return,
        };
        self.enter(select);
        for item in &mut select.projection {
            let columns = self.expand(item);
            match item {
                SelectItem::ExprWithAlias { expr, .. } => self.show(expr),
                SelectItem::Wildcard(options) | SelectItem::QualifiedWildcard(_, options) => {
                    show_columns(options, columns);
                }
                _ => {}
            }
        }
        self.scopes.pop();
    }

    /// Converts a name that is compared with an object.
    fn read_name(&mut self, object: &Expr, other: &mut Expr) {
        if matches!(other, Expr::Value(it) if matches!(it.value, Value::SingleQuotedString(_) | Value::Placeholder(_)))
            && let Some(kind) = self.kind(object)
        {
            *other = converted(kind, take(other));
        }
    }
}

impl VisitorMut for Namer {
    type Break = ();

    fn post_visit_statement(&mut self, sql: &mut Sql) -> ControlFlow<()> {
        if let Sql::Query(query) = sql {
            self.show_results(&mut query.body);
        }
        Continue(())
    }

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        self.add_with_queries(query);
        Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        self.enter(select);
        // A column keeps its name when its expression is rewritten.
        add_aliases(select, |expr| {
            let operand = if let Expr::Cast { expr: operand, .. } = expr { operand } else { expr };
            self.kind(operand).or_else(|| own_kind(expr)).map(|_| default_name(expr))
        });
        Continue(())
    }

    fn post_visit_select(&mut self, _: &mut Select) -> ControlFlow<()> {
        self.scopes.pop();
        Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        match expr {
            Expr::Cast { expr, data_type, .. } => {
                let to = data_type.to_string().to_lowercase();
                if ["text", "varchar", "name"]
                    .iter()
                    .any(|it| to.trim_end_matches("[]").ends_with(it))
                {
                    self.show(expr);
                }
            }
            Expr::BinaryOp { left, op: BinaryOperator::StringConcat, right } => {
                self.show(left);
                self.show(right);
            }
            Expr::BinaryOp { left, op: BinaryOperator::Eq | BinaryOperator::NotEq, right } => {
                self.read_name(left, right);
                self.read_name(right, left);
            }
            Expr::InList { expr, list, .. } => {
                for item in list {
                    self.read_name(expr, item);
                }
            }
            Expr::Function(it) if is_one_of(FORMATTERS, it) => {
                arguments_mut(it).for_each(|it| self.show(it));
            }
            _ => {}
        }
        Continue(())
    }
}

/// Returns the type of a cast, or of a call such as `to_regclass(…)`.
fn own_kind(expr: &Expr) -> Option<Kind> {
    let name = match expr {
        Expr::Cast { data_type: it @ (DataType::Regclass | DataType::Custom(..)), .. } => {
            it.to_string()
        }
        Expr::Function(it) => dotted(&it.name).to_lowercase().split_once("to_")?.1.to_owned(),
        _ => return None,
    };
    Kind::ALL
        .into_iter()
        .find(|it| name.to_lowercase().trim_start_matches("pg_catalog.") == it.name())
}

fn is_one_of(names: &str, call: &Function) -> bool {
    names.split_whitespace().any(|it| dotted(&call.name).eq_ignore_ascii_case(it))
}

fn converted(kind: Kind, mut value: Expr) -> Expr {
    cast(&mut value, DataType::Text);
    call(&format!("pg_{}", kind.name()), vec![value])
}

fn named(kind: Kind, oid: Expr) -> Expr {
    match kind {
        Kind::Type => {
            call("format_type", vec![oid, Expr::value(Value::Number("-1".to_owned(), false))])
        }
        _ => call(&format!("pg_{}_name", kind.name()), vec![oid]),
    }
}

fn shown_row(table: &Ident, columns: &Columns) -> Expr {
    let fields = columns.iter().flat_map(|(name, kind)| {
        let value = Expr::CompoundIdentifier(vec![table.clone(), name.clone()]);
        let label = Expr::value(Value::SingleQuotedString(name.value.clone()));
        [label, kind.iter().fold(value, |value, kind| named(*kind, value))]
    });
    call("named_struct", fields.collect())
}

fn show_columns(wildcard: &mut WildcardAdditionalOptions, columns: Columns) {
    for (column_name, kind) in columns {
        let Some(kind) = kind else { continue };
        let expr = named(kind, Expr::Identifier(column_name.clone()));
        let replaced = wildcard.opt_replace.get_or_insert(ReplaceSelectItem { items: Vec::new() });
        replaced.items.push(Box::new(ReplaceSelectElement { expr, column_name, as_keyword: true }));
    }
}

/// Returns the name that `PostgreSQL` gives to a column without an alias.
fn default_name(expr: &Expr) -> Ident {
    let word = match expr {
        Expr::Nested(inner) => return default_name(inner),
        Expr::Cast { expr: operand, data_type, .. } if matches!(**operand, Expr::Value(_)) => {
            data_type.to_string()
        }
        Expr::Cast { expr: operand, .. } => return default_name(operand),
        Expr::Function(it) => dotted(&it.name),
        _ if let Some(name) = column_name(expr) => return name.clone(),
        _ => "?column?".to_owned(),
    };
    Ident::with_quote('"', word.to_lowercase().trim_start_matches("pg_catalog."))
}

fn renamed(mut columns: Columns, alias: Option<&TableAlias>) -> Columns {
    for (column, new) in columns.iter_mut().zip(alias.iter().flat_map(|it| &it.columns)) {
        column.0 = new.name.clone();
    }
    columns
}

fn key(name: &Ident) -> String {
    name.value.to_lowercase()
}

fn take(expr: &mut Expr) -> Expr {
    replace(expr, Expr::value(Value::Null))
}
