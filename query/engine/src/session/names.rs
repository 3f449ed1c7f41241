//! Resolves names without quotes in any letter case. The planner accepts only the exact spelling.
//!
//! A name with one spelling among the statement's columns and aliases is respelled. One with several is [marked](marks), and looked up in the
//! tables of its own query. If the planner still misses a name, such as that of an outer column, its spellings are tried in turn.

mod marks;
mod tables;

use std::collections::BTreeSet;
use std::ops::ControlFlow::{self, Continue};
use std::sync::Arc;

use datafusion::common::{
    Column, DataFusionError, Result, SchemaError, TableReference, schema_err,
};
use datafusion::execution::{FunctionRegistry as _, SessionState};
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{self, SelectItem, TableFactor, VisitorMut};

use crate::limits::NAMES_MAX;
use crate::rules;
use crate::statement::{each_name, quote_subscript, visit};
use marks::{AnyCase, mark_names};

/// Respells the names of tables, and those of the columns that have only one spelling. The later rewrites can then compare expressions.
pub(super) async fn unify_spellings(state: &SessionState, statement: &mut Statement) {
    let names = Names::of(state, statement).await;
    rules::respell_qualifiers(statement, |it| !alike(it, &names.columns).is_empty());
    each_name(statement, names.is_table(), |_, written| {
        if let [only] = alike(written, &names.columns)[..] {
            only.clone_into(written);
        }
    });
}

/// Plans a statement in which an unquoted column name without an exact match is resolved case-insensitively.
pub(super) async fn resolve_names(
    state: &SessionState,
    mut statement: Statement,
    is_on_tables: bool,
) -> Result<LogicalPlan> {
    let names = Names::of(state, &mut statement).await;
    let mut marked = statement.clone();
    if !mark_names(&mut marked, &names) {
        return plan_respelled(state, marked, &names, is_on_tables).await;
    }
    let mut with_marks = state.clone();
    with_marks.register_expr_planner(Arc::new(AnyCase))?;
    match Box::pin(plan_respelled(&with_marks, marked, &names, is_on_tables)).await {
        // Some clauses accept only a plain name.
        Err(error) => Box::pin(plan_respelled(state, statement, &names, is_on_tables))
            .await
            .map_err(|_| error),
        plan => plan,
    }
}

/// Plans a statement, and respells each name that the planner does not find.
async fn plan_respelled(
    state: &SessionState,
    mut statement: Statement,
    names: &Names,
    is_on_tables: bool,
) -> Result<LogicalPlan> {
    let (mut nested, mut tried) = (Vec::new(), BTreeSet::new());
    let plan = |mut statement, nested: &[Column]| {
        rules::mark_outer_columns(&mut statement, nested);
        visit(&mut statement, &mut rules::CheckReplacedNames);
        state.statement_to_plan(statement)
    };
    for _ in 0..NAMES_MAX {
        let error = match plan(statement.clone(), &nested).await {
            Ok(plan) => return rules::correct_set_operations(plan),
            Err(error) => error,
        };
        let Some((field, valid_fields)) = missing_column(&error) else { return Err(error) };
        let outer = rules::unmarked_column(&field);
        let field = outer.as_ref().unwrap_or(&field);
        let (before, missing_table) =
            (statement.clone(), field.relation.as_ref().map(TableReference::table));
        for (written, name) in names.respellings(field, valid_fields) {
            if statement == before && tried.insert((field.flat_name(), name.to_owned())) {
                each_name(&mut statement, names.is_table(), |table, own| {
                    if own == written && (table.is_none() || table == missing_table) {
                        name.clone_into(own);
                    }
                });
            }
        }
        if statement == before {
            quote_subscript(&mut statement, &field.name);
        }
        match outer {
            _ if statement != before => {}
            None => return Err(error),
            // The outer log lacks the column, so the name can only be a nested field in the subquery.
            Some(column) if !is_on_tables => nested.push(column),
            Some(column) => {
                let (field, valid_fields) = (Box::new(column), valid_fields.to_vec());
                return schema_err!(SchemaError::FieldNotFound { field, valid_fields });
            }
        }
    }
    rules::correct_set_operations(plan(statement, &nested).await?)
}

/// Returns the column that the planner has not found, and the columns of its query if the error lists them.
fn missing_column(error: &DataFusionError) -> Option<(Column, &[Column])> {
    match error.find_root() {
        DataFusionError::SchemaError(missing, _) => match &**missing {
            SchemaError::FieldNotFound { field, valid_fields } => {
                Some(((**field).clone(), valid_fields))
            }
            _ => None,
        },
        // In `HAVING`, an unknown outer column is reported as one that is not grouped.
        DataFusionError::Plan(text) if text.starts_with("Column in HAVING") => {
            let column = Column::from_qualified_name_ignore_case(text.split('"').nth(1)?.replacen(
                "$outer",
                "\"$outer\"",
                1,
            ));
            rules::unmarked_column(&column).map(|_| (column, &[][..]))
        }
        _ => None,
    }
}

/// The names that a statement can refer to in any of its queries, including its aliases.
#[derive(Default)]
struct Names {
    columns: BTreeSet<String>,
    tables: BTreeSet<String>,
}

impl Names {
    async fn of(state: &SessionState, statement: &mut Statement) -> Self {
        let mut names = Self::default();
        visit(statement, &mut names);
        for table in state.resolve_table_references(statement).unwrap_or_default() {
            if let Ok(schema) = state.schema_for_ref(table.clone())
                && let Ok(Some(table)) = schema.table(table.table()).await
            {
                names.columns.extend(table.schema().fields().iter().map(|it| it.name().clone()));
            }
        }
        names
    }

    fn is_table(&self) -> impl Fn(&str) -> bool {
        |name| self.tables.contains(name)
    }

    /// Returns the replacements to try for a column that is not among the `valid` ones of its query, each as the old and the new name.
    fn respellings<'a>(
        &'a self,
        missing: &'a Column,
        valid: &'a [Column],
    ) -> Vec<(&'a str, &'a str)> {
        let own: BTreeSet<_> = valid.iter().map(|it| &it.name).collect();
        let only = |written: &'a str, names| match alike(written, names)[..] {
            [name] => Some((written, name)),
            _ => None,
        };
        let mut all = Vec::new();
        // The qualifier may itself be a column, with the name as one of its nested fields.
        if let Some(parent) =
            missing.relation.as_ref().map(|it| it.catalog().or(it.schema()).unwrap_or(it.table()))
            && !self.tables.contains(parent)
        {
            all.extend(only(parent, own.clone()));
            all.extend(only(parent, self.tables.iter().collect()));
        }
        all.extend(only(&missing.name, own.clone()));
        // The error does not list the columns of enclosing queries.
        let others = self.columns.iter().filter(|it| !own.contains(it));
        all.extend(alike(&missing.name, others).into_iter().map(|it| (&*missing.name, it)));
        all
    }
}

/// Returns the names that equal `written` in any case.
fn alike<'a>(written: &str, names: impl IntoIterator<Item = &'a String>) -> Vec<&'a str> {
    names.into_iter().map(String::as_str).filter(|it| it.eq_ignore_ascii_case(written)).collect()
}

impl VisitorMut for Names {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut ast::Select) -> ControlFlow<()> {
        for item in &select.projection {
            if let SelectItem::ExprWithAlias { alias, .. } = item {
                self.columns.insert(alias.value.clone());
            }
        }
        Continue(())
    }

    fn pre_visit_query(&mut self, query: &mut ast::Query) -> ControlFlow<()> {
        let columns =
            query.with.iter().flat_map(|it| &it.cte_tables).flat_map(|it| &it.alias.columns);
        self.columns.extend(columns.map(|it| it.name.value.clone()));
        Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        use TableFactor::{Derived, Function, NestedJoin, Table, UNNEST};
        match table {
            Table { alias: Some(alias), .. }
            | Derived { alias: Some(alias), .. }
            | Function { alias: Some(alias), .. }
            | NestedJoin { alias: Some(alias), .. }
            | UNNEST { alias: Some(alias), .. } => {
                self.tables.insert(alias.name.value.clone());
                self.columns.extend(alias.columns.iter().map(|it| it.name.value.clone()));
            }
            Table { name, .. } => {
                self.tables.extend(name.0.last().and_then(|it| Some(it.as_ident()?.value.clone())));
            }
            _ => {}
        }
        Continue(())
    }
}
