//! Prepares the arguments of `generate_series` and `range` in `FROM`.
//!
//! `DataFusion` evaluates them during planning, so they would miss the corrections of the analyzer, such as those of time zones.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, TimeUnit};
use datafusion::common::tree_node::TreeNode as _;
use datafusion::common::{DFSchema, Result, TableReference};
use datafusion::logical_expr::planner::RelationPlannerContext;
use datafusion::logical_expr::{
    Cast, Expr, ExprSchemable as _, LogicalPlanBuilder, TableSource, cast,
};
use datafusion::optimizer::Analyzer;
use datafusion::sql::sqlparser::ast::{FunctionArg, FunctionArgExpr, TableFactor};

use super::compute_exactly;
use super::final_types::IMPLICIT;
use super::numbers::INTERVAL;

/// Returns the name and the rows of a table that is a series with constant arguments.
pub(super) fn plan(
    table: &TableFactor,
    context: &mut dyn RelationPlannerContext,
) -> Result<Option<(TableReference, Arc<dyn TableSource>)>> {
    let TableFactor::Table { name, args: Some(call), .. } = table else { return Ok(None) };
    let name = ["generate_series", "range"].into_iter().find(|it| name.to_string() == *it);
    let Some(name) = name else { return Ok(None) };
    let is_variable = |it: &Expr| Ok(matches!(it, Expr::Placeholder(_) | Expr::ScalarSubquery(_)));
    let constants = call.args.iter().map(|it| {
        let FunctionArg::Unnamed(FunctionArgExpr::Expr(it)) = it else { return None };
        let planned = context.sql_to_expr(it.clone(), &DFSchema::empty()).ok()?;
        (!planned.contains_outer() && !planned.exists(is_variable).ok()?).then_some(planned)
    });
    let Some(arguments) = constants.collect::<Option<_>>() else { return Ok(None) };
    let source = series_source(name, convert(arguments)?, context)?;
    // This is the planner's name for the table, which the names of result columns contain.
    Ok(Some((TableReference::bare(format!("{name}()")), source)))
}

/// Returns the rows of a series with these constant arguments.
///
/// # Errors
/// Fails if an argument is invalid.
pub fn series_source(
    name: &str,
    arguments: Vec<Expr>,
    context: &dyn RelationPlannerContext,
) -> Result<Arc<dyn TableSource>> {
    let provider = context.context_provider();
    let mut analyzed = Vec::new();
    for argument in arguments {
        let row = LogicalPlanBuilder::empty(true).project([argument.alias(name)])?.build()?;
        let row = compute_exactly(row, provider.options())?;
        let row = Analyzer::with_rules(super::all()).execute_and_check(
            row,
            provider.options(),
            |_, _| (),
        )?;
        analyzed.extend(row.expressions().into_iter().map(|it| it.unalias_nested().data));
    }
    provider.get_table_function_source(name, analyzed)
}

/// Gives the arguments the only types that the function accepts. If one bound is an instant, the other is read in the session's zone.
fn convert(arguments: Vec<Expr>) -> Result<Vec<Expr>> {
    let types = arguments.iter().map(|it| it.get_type(&DFSchema::empty()));
    let types = types.collect::<Result<Vec<_>>>()?;
    let zones = types.iter().filter_map(|it| match it {
        DataType::Timestamp(_, zone) => Some(zone.clone()),
        _ => None,
    });
    let time = zones.reduce(Option::or).map(|it| DataType::Timestamp(TimeUnit::Nanosecond, it));
    let converted =
        arguments.into_iter().zip(types).enumerate().map(|(at, (value, own))| match &time {
            _ if own.is_integer() => cast(value, DataType::Int64),
            Some(time) if at < 2 && (own.is_temporal() || own.is_string() || own.is_null()) => {
                Expr::Cast(Cast::new_from_field(
                    Box::new(value),
                    Field::new(IMPLICIT, time.clone(), true).into(),
                ))
            }
            Some(_) if own.is_string() || matches!(own, DataType::Duration(_)) => {
                cast(value, INTERVAL)
            }
            _ => value,
        });
    Ok(converted.collect())
}
