//! Gives each column of a set operation or a `VALUES` list the common type of its inputs.
//!
//! The engine would do so after it has planned the enclosing query, and with lossy conversions. [`mark`] turns these queries into
//! derived tables with a special alias, which [`TypingPlanner`] plans.

use std::sync::Arc;

use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::planner::{
    PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning,
};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, ExprSchemable as _, LogicalPlan, LogicalPlanBuilder};
use datafusion::sql::sqlparser::ast::{
    Query, SetExpr, SetOperator, SetQuantifier, TableFactor, Values,
};
use pyralog_engine::error::external;
use pyralog_engine::{mark_unions, unify_unions};

use super::TypingPlanner;
use super::coercion::Typer;
use crate::column_type::ColumnType;
use crate::dialect::{parse_query, quoted};
use crate::json;

/// The start of the alias that requests common types. The time zone follows.
const COMMON: &str = "$common ";
/// The start of the alias for a term of a recursive query, whose decimals must hold those of all later rows.
const WIDENED: &str = "$widened ";

/// Marks the body of a query whose subqueries have been marked.
pub(super) fn mark(query: &mut Query, time_zone: &str) {
    for table in query.with.iter_mut().filter(|it| it.recursive).flat_map(|it| &mut it.cte_tables) {
        // The engine recognizes a recursive query by its `UNION`.
        if let SetExpr::Select(select) = &*table.query.body
            && let [from] = &select.from[..]
            && let Some((_, body)) = marked(&from.relation, COMMON)
        {
            *table.query.body = body.clone();
            if let SetExpr::SetOperation { left, right, .. } = &mut *table.query.body {
                wrap(left, &format!("{WIDENED}{time_zone}"));
                wrap(right, &format!("{WIDENED}{time_zone}"));
            }
        }
    }
    if is_combination(&query.body) {
        wrap(&mut query.body, &format!("{COMMON}{time_zone}"));
    }
    mark_unions(query);
}

fn is_combination(body: &SetExpr) -> bool {
    use SetQuantifier::{All, Distinct, None};
    match body {
        SetExpr::SetOperation { op, set_quantifier: All | Distinct | None, .. } => {
            *op != SetOperator::Minus
        }
        other => matches!(other, SetExpr::Values(_)),
    }
}

/// Returns `SELECT * FROM (SELECT 1) AS alias`, with `body` as the subquery, and its derived table.
fn selection(body: &SetExpr, alias: &str) -> Option<(SetExpr, TableFactor)> {
    let mut outer = *parse_query(&format!("SELECT * FROM (SELECT 1) {}", quoted(alias))).ok()?.body;
    let SetExpr::Select(select) = &mut outer else { return None };
    let TableFactor::Derived { subquery, .. } = &mut select.from[0].relation else { return None };
    *subquery.body = body.clone();
    let table = select.from[0].relation.clone();
    Some((outer, table))
}

fn wrap(body: &mut SetExpr, alias: &str) {
    *body = selection(body, alias).expect("the query is valid").0;
}

/// Returns the time zone and the body of a derived table whose alias has this start.
fn marked<'a>(table: &'a TableFactor, start: &str) -> Option<(&'a str, &'a SetExpr)> {
    let TableFactor::Derived { subquery, alias: Some(alias), .. } = table else { return None };
    Some((alias.name.value.strip_prefix(start)?, &subquery.body))
}

impl RelationPlanner for TypingPlanner {
    fn plan_relation(
        &self,
        table: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        let plan = if let Some((zone, body)) = marked(&table, COMMON) {
            self.combine(body, zone, "$rows", context)?
        } else if let Some((zone, body)) = marked(&table, WIDENED) {
            let plan = self.combine(body, zone, "$rows", context)?;
            let typer = self.typer(plan.schema(), zone);
            let widen = |column: Expr| match typer.type_of(&column) {
                Some(from) if from.is_decimal() => {
                    typer.coerce(column, ColumnType::PlainNumeric).map_err(external)
                }
                _ => Ok(column),
            };
            let columns = plan.schema().columns().into_iter().map(|it| widen(it.into()));
            let columns = columns.collect::<Result<_>>()?;
            project(plan, columns)?
        } else if let Some(planned) = self.series(&table, context)? {
            return Ok(RelationPlanning::Planned(Box::new(planned)));
        } else {
            return Ok(RelationPlanning::Original(Box::new(table)));
        };
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, None))))
    }
}

impl TypingPlanner {
    pub(super) fn typer<'a>(&'a self, schema: &'a DFSchema, time_zone: &str) -> Typer<'a> {
        Typer { schema, time_zone: time_zone.into(), sum: &self.sum, budget: &self.budget }
    }

    /// Plans the body of a query as a table with this name.
    fn combine(
        &self,
        body: &SetExpr,
        zone: &str,
        name: &str,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<LogicalPlan> {
        let plan = match body {
            SetExpr::Values(values) => self.values(values, zone, context)?,
            SetExpr::SetOperation { op, set_quantifier, left, right } if is_combination(body) => {
                let left = self.combine(left, zone, "$left", context)?;
                let [left, right] =
                    self.align([left, self.combine(right, zone, "$right", context)?], zone)?;
                match (op, *set_quantifier == SetQuantifier::All) {
                    (SetOperator::Union, true) => {
                        LogicalPlanBuilder::from(left).union(right)?.build()?
                    }
                    (SetOperator::Union, false) => {
                        LogicalPlanBuilder::from(left).union_distinct(right)?.build()?
                    }
                    (SetOperator::Intersect, is_all) => {
                        LogicalPlanBuilder::intersect(left, right, is_all)?
                    }
                    (_, is_all) => LogicalPlanBuilder::except(left, right, is_all)?,
                }
            }
            _ => {
                let table = selection(body, name).expect("the query is valid").1;
                return unify_unions(context.plan(table)?);
            }
        };
        // The engine's rules apply to text and to the types that tables lack.
        LogicalPlanBuilder::from(unify_unions(plan)?).alias(name)?.build()
    }

    /// Converts the columns of both inputs of a set operation.
    fn align(&self, inputs: [LogicalPlan; 2], zone: &str) -> Result<[LogicalPlan; 2]> {
        let schema = merge_schema(&[&inputs[0], &inputs[1]]);
        let (typer, [mut left, mut right]) =
            (self.typer(&schema, zone), inputs.each_ref().map(outputs));
        for (left, right) in left.iter_mut().zip(&mut right) {
            json::resolve(left, right, &schema);
            json::resolve(right, left, &schema);
            let to = typer.choose(vec![left, right]).map_err(external)?;
            typer.equalize(vec![left, right], to).map_err(external)?;
        }
        let [first, second] = inputs;
        Ok([project(first, left)?, project(second, right)?])
    }

    fn values(
        &self,
        values: &Values,
        zone: &str,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<LogicalPlan> {
        let (schema, mut rows) = (DFSchema::empty(), Vec::new());
        for row in &values.rows {
            let row = row.iter().map(|it| context.sql_to_expr(it.clone(), &schema));
            rows.push(row.collect::<Result<Vec<_>>>()?);
        }
        let typer = self.typer(&schema, zone);
        for index in 0..rows.first().map_or(0, Vec::len) {
            let column = rows.iter_mut().filter_map(|row| row.get_mut(index));
            let to = typer.choose(column.collect()).map_err(external)?;
            let column = rows.iter_mut().filter_map(|row| row.get_mut(index));
            typer.equalize(column.collect(), to).map_err(external)?;
        }
        LogicalPlanBuilder::values(rows)?.build()
    }
}

impl Typer<'_> {
    /// Gives values of one type the same metadata, which the engine requires of a column.
    fn equalize(&self, values: Vec<&mut Expr>, to: Option<ColumnType>) -> crate::error::Result<()> {
        let tags = values.iter().map(|it| Ok(it.to_field(self.schema)?.1.metadata().clone()));
        let tags = tags.collect::<crate::error::Result<Vec<_>>>()?;
        let to = to.filter(|it| !matches!(it, ColumnType::Varchar(_)));
        let is_text = || values.iter().any(|it| self.type_of(it).is_some_and(ColumnType::is_text));
        if let Some(to) = to.or_else(|| is_text().then_some(ColumnType::Text))
            && tags.iter().any(|it| *it != tags[0])
            && tags.iter().flat_map(|it| it.keys()).all(|key| key == crate::TYPE_KEY)
        {
            for value in values {
                *value = self.conversion(std::mem::take(value), to);
            }
        }
        Ok(())
    }
}

/// Returns the columns of a derived table. A literal or a text parameter in its select list stands for its column, because it
/// may have no type yet.
fn outputs(plan: &LogicalPlan) -> Vec<Expr> {
    let items = match plan.inputs()[..] {
        [LogicalPlan::Projection(it)] => &it.expr[..],
        _ => &[],
    };
    let output = |(index, column)| {
        let item = items.get(index).cloned().map(Expr::unalias);
        let is_text = plan.schema().field(index).data_type().is_string();
        item.filter(|it| it.as_literal().is_some() || is_text && matches!(it, Expr::Placeholder(_)))
            .unwrap_or(Expr::Column(column))
    };
    plan.schema().columns().into_iter().enumerate().map(output).collect()
}

/// Replaces the columns of a plan, and keeps their names.
pub(super) fn project(plan: LogicalPlan, columns: Vec<Expr>) -> Result<LogicalPlan> {
    let schema = Arc::clone(plan.schema());
    let named =
        columns.into_iter().zip(schema.iter()).map(|(column, (table, field))| match column {
            Expr::Column(_) => column,
            _ => column.alias_qualified(table.cloned(), field.name()),
        });
    LogicalPlanBuilder::from(plan).project(named.collect::<Vec<_>>())?.build()
}
