//! Gives every expression and every relation its final type while the statement is planned.
//!
//! `DataFusion` plans a `CASE` or a `UNION` with the type of its first branch, and a parameter without the type of its value. It
//! corrects these types in the analyzer, but the planner and the earlier analyzer rules have by then chosen casts and functions
//! for the wrong type. All other types are derived from operands, so correcting these three corrects them all.

use std::ops::ControlFlow::{self, Continue};
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{DFSchema, Result, ScalarValue};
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

/// The operator that marks a `CASE` or a parameter, and the alias of a derived table that encloses a `UNION`.
const FINAL: &str = "$final";

/// The name of the field of an implicit cast. Unlike an explicit one, it leaves mixed values mixed, and must keep a float.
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
            Expr::Case(case) => unify_results(case, schema),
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
    let is_union = |it: &PipeOperator| matches!(it, PipeOperator::Union { .. });
    while let Some(position) = query.pipe_operators.iter().position(is_union) {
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
/// Fails if the schema of a node cannot be computed from the new types.
pub fn unify_unions(plan: LogicalPlan) -> Result<LogicalPlan> {
    let with_inputs = |node: LogicalPlan| {
        node.map_children(|it| unify_unions(it).map(Transformed::yes))?.data.recompute_schema()
    };
    match plan {
        LogicalPlan::Union(Union { inputs, schema }) => {
            let inputs = inputs.into_iter().map(|input| match Arc::unwrap_or_clone(input) {
                // `BY NAME` adds a projection that claims to have the types of the union.
                node if Arc::ptr_eq(node.schema(), &schema) => with_inputs(node).map(Arc::new),
                node => unify_unions(node).map(Arc::new),
            });
            let inputs = inputs.collect::<Result<Vec<_>>>()?;
            let fields = schema.iter().enumerate().map(|(index, (table, field))| {
                let types = inputs.iter().map(|it| it.schema().field(index).data_type());
                let field = Field::clone(field).with_data_type(common_type(types)?);
                Some((table.cloned(), Arc::new(field)))
            });
            let Some(fields) = fields.collect() else {
                // The analyzer reports the types that do not match.
                return Ok(LogicalPlan::Union(Union { inputs, schema }));
            };
            let schema = DFSchema::new_with_metadata(fields, schema.metadata().clone())?;
            let inputs = inputs.into_iter().map(|it| cast_columns(it, &schema));
            let inputs = inputs.collect::<Result<_>>()?;
            Ok(LogicalPlan::Union(Union { inputs, schema: Arc::new(schema) }))
        }
        LogicalPlan::Distinct(Distinct::All(_))
        | LogicalPlan::Join(_)
        | LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Limit(_)
        | LogicalPlan::Copy(_) => with_inputs(plan),
        _ => Ok(plan),
    }
}

/// Casts the columns of a plan. The casts become part of a select list, so that a quotient in it is rounded only once.
fn cast_columns(input: Arc<LogicalPlan>, to: &DFSchema) -> Result<Arc<LogicalPlan>> {
    let from = Arc::clone(input.schema());
    let pairs = from.iter().zip(to.fields()).enumerate();
    let mut changed =
        pairs.filter(|(_, ((_, own), to))| needs_cast(own.data_type(), to.data_type())).peekable();
    if changed.peek().is_none() {
        return Ok(input);
    }
    let (mut items, source) = match Arc::unwrap_or_clone(input) {
        LogicalPlan::Projection(it) => (it.expr, it.input),
        other => (from.columns().into_iter().map(Expr::Column).collect(), Arc::new(other)),
    };
    for (index, ((table, own), to)) in changed {
        let value = std::mem::take(&mut items[index]).unalias();
        items[index] = implicit_cast(value, own.data_type(), to.data_type())
            .alias_qualified(table.cloned(), own.name());
    }
    Ok(Arc::new(LogicalPlan::Projection(Projection::try_new(items, source)?)))
}

/// A value without a type may be a parameter, whose type the planner has yet to infer.
fn needs_cast(from: &DataType, to: &DataType) -> bool {
    from != to && !from.is_null()
}

fn implicit_cast(value: Expr, from: &DataType, to: &DataType) -> Expr {
    if (from.is_string() || from.is_nested()) && value.as_literal().is_none()
        || from.is_floating() && to.is_decimal()
    {
        let field = Field::new(IMPLICIT, to.clone(), true);
        return Expr::Cast(Cast::new_from_field(Box::new(value), field.into()));
    }
    cast(value, to.clone())
}

/// Returns the type that the analyzer would choose for values of these types, in this order.
fn common_type<'a>(mut types: impl Iterator<Item = &'a DataType>) -> Option<DataType> {
    let first = types.next()?.clone();
    types.try_fold(first, |common, it| type_union_coercion(&common, it))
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
