//! Evaluates the defaults of temporary and external tables like the other values of each `INSERT`.
//!
//! A planned expression keeps the time zone of `CREATE TABLE`, and lacks the cast to its column. Each default therefore has its SQL as an alias, and is planned again.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{DdlStatement, Expr, ExprSchemable as _, LogicalPlan};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{self, ColumnOption};

use super::time_zone::{self, IMPLIED_ZONE};
use super::{Session, StatementRewrite};
use crate::error::external;
use crate::rules::is_text;
use crate::syntax::parse;

/// The start of the alias of a default. The rest is a query for its value.
const DEFAULT: &str = "$default ";

/// The SQL of the defaults that a statement declares, by column.
pub(super) struct Defaults(BTreeMap<String, String>);

impl Defaults {
    pub(super) fn of(statement: &Statement) -> Self {
        let columns = match statement {
            Statement::CreateExternalTable(table) => &table.columns[..],
            Statement::Statement(it) if let ast::Statement::CreateTable(table) = &**it => {
                &table.columns
            }
            _ => &[],
        };
        let defaults = columns.iter().filter_map(|column| {
            column.options.iter().find_map(|it| match &it.option {
                ColumnOption::Default(value) => {
                    Some((column.name.value.clone(), with_digits(value, &column.data_type)))
                }
                _ => None,
            })
        });
        Self(defaults.collect())
    }

    /// Adds the aliases to the plan of the statement.
    pub(super) fn record(&self, plan: &mut LogicalPlan) {
        let record = |column: &String, value: &mut Expr| {
            if let Some(sql) = self.0.get(column) {
                *value = std::mem::take(value).alias(format!("{DEFAULT}SELECT {sql} AS value"));
            }
        };
        match plan {
            LogicalPlan::Ddl(DdlStatement::CreateMemoryTable(table)) => {
                table.column_defaults.iter_mut().for_each(|(name, value)| record(name, value));
            }
            LogicalPlan::Ddl(DdlStatement::CreateExternalTable(table)) => {
                table.column_defaults.iter_mut().for_each(|(name, value)| record(name, value));
            }
            _ => {}
        }
    }
}

impl Session {
    /// Plans the defaults of an `INSERT` again. Other plans are not changed.
    pub(super) async fn plan_defaults(
        &self,
        plan: &mut LogicalPlan,
        rewrite: Option<&StatementRewrite>,
    ) -> Result<()> {
        let LogicalPlan::Dml(change) = plan else { return Ok(()) };
        let LogicalPlan::Projection(row) = Arc::make_mut(&mut change.input) else { return Ok(()) };
        let mut state = self.context.state();
        time_zone::apply(&mut state, self.explicit_time_zone().as_deref().unwrap_or(IMPLIED_ZONE))?;
        for (value, column) in row.expr.iter_mut().zip(row.schema.fields()) {
            if let Some(sql) = query_of(value)
                && let Some(query) = parse(sql).map_err(external)?.pop()
                && let LogicalPlan::Projection(mut planned) =
                    Box::pin(self.plan_in(state.clone(), query, rewrite)).await?
            {
                let default = planned.expr.swap_remove(0).unalias();
                *value =
                    default.cast_to(column.data_type(), &DFSchema::empty())?.alias(column.name());
            }
        }
        Ok(())
    }
}

/// Returns the SQL of a default, with a cast if its column holds digits that a double would lose, as in `1.50`.
fn with_digits(value: &ast::Expr, column: &ast::DataType) -> String {
    use ast::DataType::{Decimal, Numeric};
    if is_text(column) || matches!(column, Decimal(_) | Numeric(_)) {
        format!("CAST({value} AS {column})")
    } else {
        value.to_string()
    }
}

fn query_of(value: &Expr) -> Option<&str> {
    match value {
        Expr::Alias(it) => it.name.strip_prefix(DEFAULT).or_else(|| query_of(&it.expr)),
        Expr::Cast(it) => query_of(&it.expr),
        _ => None,
    }
}
