//! `generate_series`: the name of its column, the types of its arguments, and calls that depend on a preceding table.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::{DFSchema, ScalarValue, TableReference};
use datafusion::logical_expr::planner::{PlannedRelation, RelationPlannerContext};
use datafusion::logical_expr::{Expr as Logical, cast};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, Ident, TableAlias, TableAliasColumnDef, TableFactor,
    VisitorMut,
};
use pyralog_engine::error::external;
use pyralog_engine::series_rows;
use pyralog_engine::statement::{call, visit};

use super::TypingPlanner;
use super::coercion::Typer;
use super::relations::project;
use crate::column_type::ColumnType::{self, BigInt, Interval, Timestamp, TimestampTz};
use crate::dialect::{contains, last_name, name, quoted};
use crate::error::{Result, unsupported};

pub(super) const NAME: &str = "generate_series";
/// The start of the name of a marked call. The time zone follows.
const MARKED: &str = "$series ";
/// The engine's name for the column.
const VALUE: &str = "value";

/// Returns whether a statement with these references reads nothing but series.
#[must_use]
pub fn has_no_tables(references: &[TableReference]) -> bool {
    references.iter().all(|it| it.schema().is_none() && it.table() == NAME)
}

pub(super) fn is_call(table: &TableFactor) -> bool {
    matches!(table, TableFactor::Table { name, args: Some(_), .. } | TableFactor::Function { name, .. }
        if last_name(name) == NAME)
}

/// Names the column of each series after its table, unless the statement uses only the engine's name.
pub(super) fn name_columns(statement: &mut Statement) {
    struct Names(BTreeSet<String>, bool);
    impl VisitorMut for Names {
        type Break = ();

        fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
            self.1 |= is_call(table);
            ControlFlow::Continue(())
        }

        fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
            self.0.extend(column(expr).map(name));
            ControlFlow::Continue(())
        }
    }
    struct Rename(BTreeSet<String>);
    impl VisitorMut for Rename {
        type Break = ();

        fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
            if is_call(table)
                && let TableFactor::Table { alias, .. } | TableFactor::Function { alias, .. } =
                    table
                && alias.as_ref().is_none_or(|it| it.columns.is_empty())
                && let name = alias.as_ref().map_or(Ident::new(NAME), |it| it.name.clone())
                && (self.0.contains(&crate::dialect::name(&name)) || !self.0.contains(VALUE))
            {
                let columns = vec![TableAliasColumnDef { name: name.clone(), data_type: None }];
                *alias = Some(TableAlias { explicit: true, name, columns, at: None });
            }
            ControlFlow::Continue(())
        }
    }
    let mut names = Names(BTreeSet::new(), false);
    visit(statement, &mut names);
    if names.1 {
        visit(statement, &mut Rename(names.0));
    }
}

fn column(expr: &Expr) -> Option<&Ident> {
    match expr {
        Expr::Identifier(column) => Some(column),
        Expr::CompoundIdentifier(names) => names.last(),
        _ => None,
    }
}

/// Returns the name, the arguments and the alias of a call.
fn parts(table: &TableFactor) -> Option<(String, Vec<Expr>, Option<TableAlias>)> {
    let (name, arguments, alias) = match table {
        TableFactor::Table { name, args: Some(call), alias, .. } => (name, &call.args, alias),
        TableFactor::Function { name, args, alias, .. } => (name, args, alias),
        _ => return None,
    };
    let arguments = arguments.iter().map(|it| match it {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr.clone()),
        _ => None,
    });
    Some((last_name(name), arguments.collect::<Option<_>>()?, alias.clone()))
}

/// Marks a call for [`TypingPlanner`]. The engine's table function needs constants, so any other call unnests a list, whose
/// operands `wrap` marks.
pub(super) fn mark(table: &mut TableFactor, wrap: impl Fn(&mut Expr), time_zone: &str) {
    let Some((_, arguments, alias)) = parts(table).filter(|it| it.0 == NAME) else { return };
    let is_variable = |it: &Expr| column(it).is_some() || matches!(it, Expr::Subquery(_));
    if arguments.iter().any(|it| contains(it, is_variable)) {
        let mut list = call(NAME, arguments);
        wrap(&mut list);
        *table = TableFactor::UNNEST {
            alias,
            array_exprs: vec![list],
            with_offset: false,
            with_offset_alias: None,
            with_ordinality: false,
        };
    } else if let TableFactor::Table { name, .. } | TableFactor::Function { name, .. } = table {
        // The name of the function stays first, where the engine looks for it.
        *name = vec![Ident::new(NAME), quoted(&format!("{MARKED}{time_zone}"))].into();
    }
}

impl TypingPlanner {
    /// Plans a marked call. Returns `None` for any other table.
    pub(super) fn series(
        &self,
        table: &TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> datafusion::common::Result<Option<PlannedRelation>> {
        let Some((name, arguments, alias)) = parts(table) else { return Ok(None) };
        let Some(zone) = name.strip_prefix(MARKED) else { return Ok(None) };
        let schema = DFSchema::empty();
        let arguments = arguments.into_iter().map(|it| context.sql_to_expr(it, &schema));
        let mut arguments = arguments.collect::<datafusion::common::Result<Vec<_>>>()?;
        let to = self.typer(&schema, zone).series_arguments(&mut arguments).map_err(external)?;
        let call = format!("{NAME}{arguments:?}");
        let mut plan = series_rows(NAME, &call, arguments, context)?.alias(NAME)?.build()?;
        if to != BigInt {
            let column = Logical::Column(plan.schema().columns().swap_remove(0));
            plan = project(plan, vec![cast(column, to.arrow(&zone.into()))])?;
        }
        Ok(Some(PlannedRelation::new(plan, alias)))
    }
}

impl Typer<'_> {
    /// Converts the arguments to the types that the engine needs, and returns the type of the series.
    pub(super) fn series_arguments(&self, arguments: &mut [Logical]) -> Result<ColumnType> {
        let types: Vec<_> = arguments.iter().take(2).filter_map(|it| self.type_of(it)).collect();
        let to = match types.iter().find(|it| !it.is_integer()) {
            None => BigInt,
            Some(other) if !other.is_moment() => {
                return Err(unsupported(format!("a series of type {other}")));
            }
            _ if types.contains(&Timestamp) && !types.contains(&TimestampTz) => Timestamp,
            _ => TimestampTz,
        };
        for (position, argument) in arguments.iter_mut().enumerate() {
            let value = std::mem::take(argument);
            *argument = match (to, position) {
                (BigInt, _)
                    if let Some(step) = self.type_of(&value).filter(|it| !it.is_integer()) =>
                {
                    return Err(unsupported(format!("a series of type {step}")));
                }
                (BigInt, _) if value.as_literal() == Some(&ScalarValue::Null) => value,
                (BigInt, _) => self.coerce(value, BigInt)?,
                (_, 2) => self.coerce(value, Interval)?,
                _ => {
                    let zone = (to == TimestampTz).then(|| Arc::clone(&self.time_zone));
                    cast(self.coerce(value, to)?, DataType::Timestamp(TimeUnit::Nanosecond, zone))
                }
            };
        }
        Ok(to)
    }
}
