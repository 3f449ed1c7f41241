//! Gives every expression and every relation its final type while the statement is planned.
//!
//! `DataFusion` plans a `CASE` or a `UNION` with the type of its first branch, and a parameter without the type of its value. It
//! corrects these types in the analyzer, but the planner and the earlier analyzer rules have by then chosen casts and functions
//! for the wrong type. All other types are derived from operands, so correcting these three corrects them all.

use std::ops::ControlFlow::{self, Continue};
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{DFSchema, Result, ScalarValue, plan_err};
use datafusion::logical_expr::binary::type_union_coercion;
use datafusion::logical_expr::planner::{
    ExprPlanner, PlannedRelation, PlannerResult, RawBinaryExpr, RelationPlanner,
    RelationPlannerContext, RelationPlanning,
};
use datafusion::logical_expr::{
    Case, Cast, Distinct, Expr, ExprSchemable as _, LogicalPlan, Projection, Union, cast,
};
use datafusion::sql::parser::{CopyToSource, CopyToStatement, Statement};
use datafusion::sql::sqlparser::ast::{
    self, BinaryOperator, PipeOperator, Query, SetExpr, SetOperator, TableAlias, TableFactor,
    TableWithJoins, Value, VisitorMut,
};

use super::arithmetic::mark;
use super::selects::{query_of, quoted, select_from};
use crate::statement::visit;

/// The operator that marks a `CASE`, a call of [`CHOICES`] or a parameter, and the alias of a derived table that encloses a `UNION`.
const FINAL: &str = "$final";

/// The functions that return one of their arguments. `DataFusion` would drop the zone of one timestamp, or apply it to another.
const CHOICES: [&str; 3] = ["coalesce", "greatest", "least"];

/// The name of the field of an implicit cast. Unlike an explicit one, it leaves mixed values mixed, must keep a float, and
/// reads a local time in the session's zone.
pub(super) const IMPLICIT: &str = "$implicit";

/// Marks and plans `CASE` and parameters. It has the type of each parameter's value.
#[derive(Debug)]
pub(crate) struct FinalTypes(Vec<DataType>);

impl FinalTypes {
    /// Marks a statement, and returns the planner for it. The plan must then be passed to [`unify_unions`].
    pub(crate) fn mark(statement: &mut Statement, parameters: &[ScalarValue]) -> Self {
        let mut planner = Self(parameters.iter().map(ScalarValue::data_type).collect());
        visit(statement, &mut planner);
        // No expression reads this union, and a derived table would lose the order of its operands.
        if let Some(query) = result_query(statement)
            && (query.order_by.is_none() && query.pipe_operators.is_empty())
        {
            unmark_union(&mut query.body);
        }
        planner
    }

    /// The elements of a list parameter can have several types, so a list has none.
    fn parameter_type(&self, name: &str) -> Option<&DataType> {
        let index = name.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)?;
        self.0.get(index).filter(|it| !it.is_null() && !it.is_nested())
    }
}

impl VisitorMut for FinalTypes {
    type Break = ();

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        mark_unions(query);
        Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        let is_provisional = match &*expr {
            ast::Expr::Value(it) => {
                matches!(&it.value, Value::Placeholder(name) if self.parameter_type(name).is_some())
            }
            ast::Expr::Function(it) => CHOICES.contains(&&*it.name.to_string().to_lowercase()),
            other => matches!(other, ast::Expr::Case { .. }),
        };
        if is_provisional {
            mark(expr, FINAL);
        }
        Continue(())
    }
}

impl ExprPlanner for FinalTypes {
    fn plan_binary_op(
        &self,
        mut expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        if !matches!(&expr.op, BinaryOperator::Custom(name) if name == FINAL) {
            return Ok(PlannerResult::Original(expr));
        }
        match &mut expr.left {
            Expr::Case(case) => {
                let results = case.when_then_expr.iter().map(|it| &it.1).chain(&case.else_expr);
                check_dates(&results.flat_map(|it| it.get_type(schema)).collect::<Vec<_>>())?;
                unify_results(case, schema);
            }
            Expr::ScalarFunction(call) => unify_times(&mut call.args, schema)?,
            Expr::Placeholder(it) => {
                it.field =
                    self.parameter_type(&it.id).map(|it| Field::new("", it.clone(), true).into());
            }
            _ => {}
        }
        Ok(PlannerResult::Planned(expr.left))
    }
}

/// Plans the derived tables of [`mark_unions`].
#[derive(Debug)]
pub(crate) struct UnifyUnions;

impl RelationPlanner for UnifyUnions {
    fn plan_relation(
        &self,
        mut table: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        if let TableFactor::Derived { alias, .. } = &mut table
            && alias.take_if(|it| it.name.value == FINAL).is_some()
        {
            let plan = unify_unions(context.plan(table)?)?;
            return Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, None))));
        }
        Ok(RelationPlanning::Original(Box::new(table)))
    }
}

/// Casts the results of a `CASE` to their common type. If they have none, the analyzer reports that.
pub fn unify_results(case: &mut Case, schema: &DFSchema) {
    let results = case.when_then_expr.iter_mut().map(|it| &mut it.1);
    let results = case.else_expr.iter_mut().chain(results).map(|it| Ok((it.get_type(schema)?, it)));
    let Ok(results) = results.collect::<Result<Vec<_>>>() else { return };
    // A mixed value can be a boolean, but `DataFusion` finds no common type for booleans and text.
    let may_be_mixed = results.iter().any(|(own, it)| own.is_string() && it.as_literal().is_none());
    let types = results.iter().map(|it| &it.0);
    let Some(common) = common_type(types.filter(|it| !may_be_mixed || **it != DataType::Boolean))
    else {
        return;
    };
    for (own, result) in results.into_iter().filter(|it| needs_cast(&it.0, &common)) {
        **result = implicit_cast(std::mem::take(&mut **result), &own, &common);
    }
}

/// Casts the arguments of a call to their common type, if that is a timestamp with a zone.
fn unify_times(arguments: &mut [Expr], schema: &DFSchema) -> Result<()> {
    let types = arguments.iter().map(|it| it.get_type(schema));
    let Ok(types) = types.collect::<Result<Vec<_>>>() else { return Ok(()) };
    check_dates(&types)?;
    if let Some(common @ DataType::Timestamp(_, Some(_))) = common_type(types.iter()) {
        for (value, own) in arguments.iter_mut().zip(&types).filter(|it| needs_cast(it.1, &common))
        {
            *value = implicit_cast(std::mem::take(value), own, &common);
        }
    }
    Ok(())
}

/// Rejects an integer that shares a result with a date. `DataFusion` would read it as days since 1970.
pub(super) fn check_dates(types: &[DataType]) -> Result<()> {
    let is_date = |it: &DataType| matches!(it, DataType::Date32 | DataType::Date64);
    if types.iter().any(is_date) && types.iter().any(DataType::is_integer) {
        return plan_err!(
            "an integer and a date have no common type\ncast one of them to the type of the other"
        );
    }
    Ok(())
}

/// Encloses the unions of a query in derived tables, which get their final types. The subqueries must have been marked.
pub fn mark_unions(query: &mut Query) {
    for table in query.with.iter_mut().filter(|it| it.recursive).flat_map(|it| &mut it.cte_tables) {
        // The planner recognizes a recursive query by its `UNION`, which has the types of the first term.
        unmark_union(&mut table.query.body);
        match &mut *table.query.body {
            SetExpr::SetOperation { op: SetOperator::Union, left, .. } => mark_union(left),
            other => mark_union(other),
        }
    }
    mark_union(&mut query.body);
    let is_piped_union = |it: &PipeOperator| matches!(it, PipeOperator::Union { .. });
    while let Some(position) = query.pipe_operators.iter().position(is_piped_union) {
        let first = Query {
            order_by: query.order_by.take(),
            limit_clause: query.limit_clause.take(),
            pipe_operators: query.pipe_operators.drain(..=position).collect(),
            ..query_of(query.body.clone())
        };
        query.body = enclosed(first);
    }
}

/// Casts the inputs of each union among the set operations at the top of a plan to their common types.
///
/// # Errors
/// Fails if a column has both integers and dates, or if the schema of a node cannot be computed from the new types.
pub fn unify_unions(plan: LogicalPlan) -> Result<LogicalPlan> {
    match plan {
        LogicalPlan::Union(_) => {
            let mut columns = vec![Vec::new(); plan.schema().fields().len()];
            let plan = unify_branches(plan, &mut columns)?;
            columns.iter().try_for_each(|it| check_dates(it))?;
            match columns.iter().map(|it| common_type(it.iter())).collect::<Option<Vec<_>>>() {
                Some(types) => cast_branches(plan, &types),
                // The analyzer reports the types that do not match.
                None => Ok(plan),
            }
        }
        LogicalPlan::Distinct(Distinct::All(_))
        | LogicalPlan::Join(_)
        | LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Limit(_)
        | LogicalPlan::Copy(_) => unify_inputs(plan),
        _ => Ok(plan),
    }
}

fn unify_inputs(node: LogicalPlan) -> Result<LogicalPlan> {
    node.map_children(|it| unify_unions(it).map(Transformed::yes))?.data.recompute_schema()
}

fn is_union(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Distinct(Distinct::All(input)) => matches!(**input, LogicalPlan::Union(_)),
        other => matches!(other, LogicalPlan::Union(_)),
    }
}

/// Gives each branch of a chain of unions its own final types, and adds these to the list of each column.
fn unify_branches(union: LogicalPlan, columns: &mut [Vec<DataType>]) -> Result<LogicalPlan> {
    let schema = Arc::clone(union.schema());
    let unified = union.map_children(|input| {
        if is_union(&input) {
            return unify_branches(input, columns).map(Transformed::yes);
        }
        // `BY NAME` adds a projection that claims to have the types of the union.
        let is_by_name = Arc::ptr_eq(input.schema(), &schema);
        let branch = if is_by_name { unify_inputs(input) } else { unify_unions(input) }?;
        for (types, field) in columns.iter_mut().zip(branch.schema().fields()) {
            types.push(field.data_type().clone());
        }
        Ok(Transformed::yes(branch))
    });
    Ok(unified?.data)
}

/// Casts each branch of a chain of unions directly to the types of the result.
fn cast_branches(plan: LogicalPlan, types: &[DataType]) -> Result<LogicalPlan> {
    if !is_union(&plan) {
        return cast_columns(plan, types);
    }
    let mut plan = plan.map_children(|it| cast_branches(it, types).map(Transformed::yes))?.data;
    if let LogicalPlan::Union(Union { schema, .. }) = &mut plan {
        let fields = schema.iter().zip(types).map(|((table, field), to)| {
            (table.cloned(), Arc::new(Field::clone(field).with_data_type(to.clone())))
        });
        *schema =
            Arc::new(DFSchema::new_with_metadata(fields.collect(), schema.metadata().clone())?);
    }
    Ok(plan)
}

/// Casts the columns of a plan. The casts become part of a select list, so that a quotient in it is rounded only once.
fn cast_columns(input: LogicalPlan, to: &[DataType]) -> Result<LogicalPlan> {
    let from = Arc::clone(input.schema());
    let pairs = from.iter().zip(to).enumerate();
    let mut changed =
        pairs.filter(|(_, ((_, own), to))| needs_cast(own.data_type(), to)).peekable();
    if changed.peek().is_none() {
        return Ok(input);
    }
    let (mut items, source) = match input {
        LogicalPlan::Projection(it) => (it.expr, it.input),
        other => (from.columns().into_iter().map(Expr::Column).collect(), Arc::new(other)),
    };
    for (index, ((table, own), to)) in changed {
        let value = std::mem::take(&mut items[index]).unalias();
        items[index] =
            implicit_cast(value, own.data_type(), to).alias_qualified(table.cloned(), own.name());
    }
    Projection::try_new(items, source).map(LogicalPlan::Projection)
}

/// A value without a type may be a parameter, whose type the planner has yet to infer.
fn needs_cast(from: &DataType, to: &DataType) -> bool {
    from != to && !from.is_null()
}

fn implicit_cast(value: Expr, from: &DataType, to: &DataType) -> Expr {
    if (from.is_string() || from.is_nested()) && value.as_literal().is_none()
        || from.is_floating() && to.is_decimal()
        || matches!(to, DataType::Timestamp(_, Some(_)))
    {
        let field = Field::new(IMPLICIT, to.clone(), true);
        return Expr::Cast(Cast::new_from_field(Box::new(value), field.into()));
    }
    cast(value, to.clone())
}

/// Returns the common type of values. Their order matters only for the zone, which is that of the first timestamp with one.
fn common_type<'a>(types: impl Iterator<Item = &'a DataType>) -> Option<DataType> {
    let mut types: Vec<_> = types.collect();
    // The type that determines the kind of the result comes first.
    types.sort_by_key(|it| match it {
        DataType::Timestamp(_, Some(_)) => 0,
        _ if it.is_temporal() => 1,
        _ if it.is_string() => 2,
        _ if it.is_decimal() => 3,
        _ => 4,
    });
    let (first, rest) = types.split_first()?;
    rest.iter().try_fold(DataType::clone(first), |common, it| match (&common, it) {
        // `DataFusion` would drop the zone.
        (DataType::Timestamp(_, Some(_)), DataType::Date32 | DataType::Date64) => Some(common),
        _ => type_union_coercion(&common, it),
    })
}

fn mark_union(body: &mut SetExpr) {
    let mut operation = &*body;
    while let SetExpr::SetOperation { op, left, .. } = operation {
        if *op == SetOperator::Union {
            *body = *enclosed(query_of(Box::new(body.clone())));
            return;
        }
        // A union can be a right operand only in parentheses, which make it a subquery.
        operation = left;
    }
}

fn unmark_union(body: &mut SetExpr) {
    if let Some([from]) = body.as_select().map(|it| &it.from[..])
        && let TableFactor::Derived { subquery, alias: Some(alias), .. } = &from.relation
        && (alias.name.value == FINAL && subquery.pipe_operators.is_empty())
    {
        *body = SetExpr::clone(&subquery.body);
    }
}

fn enclosed(query: Query) -> Box<SetExpr> {
    let alias = TableAlias { explicit: true, name: quoted(FINAL), columns: Vec::new(), at: None };
    let (subquery, alias) = (Box::new(query), Some(alias));
    let relation = TableFactor::Derived { lateral: false, subquery, alias, sample: None };
    select_from("*", TableWithJoins { relation, joins: Vec::new() }).body
}

/// Returns the query whose rows a statement outputs as they are.
fn result_query(statement: &mut Statement) -> Option<&mut Query> {
    match statement {
        Statement::Statement(it) => match &mut **it {
            ast::Statement::Query(query) => Some(query),
            _ => None,
        },
        Statement::CopyTo(CopyToStatement { source: CopyToSource::Query(query), .. }) => {
            Some(query)
        }
        _ => None,
    }
}
