//! Looks up the columns of a statement's tables for the binder, and plans the statement whose names it has bound.

mod spellings;
mod tables;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow::{self, Continue};

use datafusion::common::{Column, DataFusionError, Result, SchemaError, schema_err};
use datafusion::execution::SessionState;
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{self, TableFactor, TableWithJoins, VisitorMut};

use super::log_name;
use crate::limits::REPLANS_MAX;
use crate::rules::{self, TableColumns};
use crate::statement::{quote_subscript, visit};
pub(super) use spellings::Spellings;

/// Gives each unquoted name of a statement the spelling of its column, and returns the warnings about its names.
pub(super) async fn bind_names(
    state: &SessionState,
    statement: &mut Statement,
) -> Result<BTreeSet<String>> {
    let mut tables = TableColumns::new();
    for name in state.resolve_table_references(statement).unwrap_or_default() {
        if let Ok(schema) = state.schema_for_ref(name.clone())
            && let Ok(Some(table)) = schema.table(name.table()).await
        {
            let columns = table.schema().fields().iter().map(|it| it.name().clone()).collect();
            tables.insert(log_name(&name), columns);
        }
    }
    let mut calls = Calls::default();
    visit(statement, &mut calls);
    for (text, relation) in calls.0 {
        let query = rules::select_from("*", TableWithJoins { relation, joins: Vec::new() });
        let query = Statement::Statement(Box::new(ast::Statement::Query(query)));
        // If the call fails, the plan of the whole statement reports that.
        if let Ok(plan) = Box::pin(state.statement_to_plan(query)).await {
            tables
                .insert(text, plan.schema().fields().iter().map(|it| it.name().clone()).collect());
        }
    }
    rules::bind_names(statement, &tables)
}

/// The calls of table functions, by their text.
#[derive(Default)]
struct Calls(BTreeMap<String, TableFactor>);

impl VisitorMut for Calls {
    type Break = ();

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        self.0.extend(rules::call_text(table).map(|text| (text, table.clone())));
        Continue(())
    }
}

/// Plans a statement. A name that is no column is tried as a nested field: `b` in `a[b]`, or in `a.b` if an outer table `a` lacks it.
pub(super) async fn plan_bound(
    state: &SessionState,
    mut statement: Statement,
    is_on_tables: bool,
) -> Result<LogicalPlan> {
    let mut nested = Vec::new();
    let plan = |mut statement, nested: &[Column]| {
        rules::mark_outer_columns(&mut statement, nested);
        visit(&mut statement, &mut rules::CheckReplacedNames);
        state.statement_to_plan(statement)
    };
    for _ in 0..REPLANS_MAX {
        let error = match plan(statement.clone(), &nested).await {
            Ok(plan) => return rules::correct_set_operations(plan),
            Err(error) => error,
        };
        let DataFusionError::SchemaError(missing, _) = error.find_root() else { return Err(error) };
        let SchemaError::FieldNotFound { field, valid_fields } = &**missing else {
            return Err(error);
        };
        match rules::unmarked_column(field) {
            None if quote_subscript(&mut statement, &field.name) => {}
            None => return Err(error),
            Some(column) if !is_on_tables => nested.push(column),
            Some(column) => {
                let (field, valid_fields) = (Box::new(column), valid_fields.clone());
                return schema_err!(SchemaError::FieldNotFound { field, valid_fields });
            }
        }
    }
    rules::correct_set_operations(plan(statement, &nested).await?)
}
