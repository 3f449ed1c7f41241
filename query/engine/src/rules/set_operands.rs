//! Names the items that the operands of a set operation select. The planner finds and matches these columns by their names.

use std::collections::BTreeSet;
use std::ops::ControlFlow::{self, Continue};
use std::sync::Arc;

use datafusion::common::{DFSchemaRef, Result, ScalarValue};
use datafusion::logical_expr::{
    Distinct, Expr as Logical, LogicalPlan, LogicalPlanBuilder, Projection, Union, lit,
};
use datafusion::sql::sqlparser::ast::{
    Expr, Ident, ObjectNamePart, PipeOperator, Query, SelectItem, SetExpr, SetOperator,
    SetQuantifier, VisitorMut,
};

use super::clauses::is_same;
use super::selects::{column_name, quoted};
use crate::walk::visit_expressions_mut;

/// Names each item in the operands of `BY NAME` as it is written. The planner's name for an expression includes its table.
pub(crate) struct NameMatchedItems;

impl VisitorMut for NameMatchedItems {
    type Break = ();

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        let is_piped = query.pipe_operators.iter().any(is_piped_by_name);
        let mut operands = vec![(&mut *query.body, is_piped)];
        for operator in query.pipe_operators.iter_mut().filter(|_| is_piped) {
            match operator {
                PipeOperator::Select { exprs } => name_items(exprs, name_as_written),
                PipeOperator::Union { queries, .. } => {
                    operands.extend(queries.iter_mut().map(|it| (&mut *it.body, true)));
                }
                _ => {}
            }
        }
        while let Some((operand, is_matched)) = operands.pop() {
            match operand {
                SetExpr::SetOperation { left, right, set_quantifier, .. } => {
                    // The planner would require the same number of columns.
                    if *set_quantifier == SetQuantifier::DistinctByName {
                        *set_quantifier = SetQuantifier::ByName;
                    }
                    let by_name = is_by_name(*set_quantifier);
                    operands.extend([(&mut **left, is_matched || by_name), (right, by_name)]);
                }
                SetExpr::Query(inner) if is_matched => operands.push((&mut inner.body, true)),
                SetExpr::Select(select) if is_matched => {
                    name_items(&mut select.projection, name_as_written);
                }
                _ => {}
            }
        }
        Continue(())
    }
}

/// Prevents equal names in the operands of the other set operations.
///
/// An expression in a right operand would get the name that its position has in the left one. One of its own columns may have that
/// name, as in `SELECT a, b … UNION SELECT 1, a …`.
pub(super) struct SeparatePositionalItems;

impl VisitorMut for SeparatePositionalItems {
    type Break = ();

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        let mut operands = vec![(&mut *query.body, false)];
        while let Some((operand, is_right)) = operands.pop() {
            match operand {
                SetExpr::SetOperation { op, left, right, set_quantifier } => {
                    if *op != SetOperator::Union {
                        number_equal_names(left);
                        number_equal_names(right);
                    }
                    let by_name = is_by_name(*set_quantifier);
                    operands.extend([(&mut **left, is_right && !by_name), (right, !by_name)]);
                }
                SetExpr::Query(inner) if is_right => operands.push((&mut inner.body, true)),
                SetExpr::Select(select) if is_right && select.projection.len() > 1 => {
                    name_items(&mut select.projection, |_, at| quoted(&format!("__item_{at}")));
                }
                _ => {}
            }
        }
        Continue(())
    }
}

/// Merges the columns of a chain of `UNION BY NAME` whose names differ only in case, unless an operand has both.
pub(super) fn match_without_case(plan: LogicalPlan) -> Result<LogicalPlan> {
    let names: BTreeSet<_> =
        plan.schema().fields().iter().map(|it| it.name().to_ascii_lowercase()).collect();
    if names.len() == plan.schema().fields().len() {
        return Ok(plan);
    }
    // The planner gives each operand a projection with the schema of the union.
    let operand = |input: &LogicalPlan| match input {
        LogicalPlan::Projection(it) if Arc::ptr_eq(&it.schema, plan.schema()) => {
            Some((*it.input).clone())
        }
        _ => None,
    };
    let (left, right) = match (&plan, &plan.inputs()[..]) {
        (LogicalPlan::Distinct(Distinct::All(_)), [input]) => {
            return LogicalPlanBuilder::from(match_without_case((*input).clone())?)
                .distinct()?
                .build();
        }
        (LogicalPlan::Union(_), [left, right])
            if let Some(both) = operand(left).zip(operand(right)) =>
        {
            both
        }
        _ => return Ok(plan),
    };
    let (left, right) = (match_without_case(left)?, match_without_case(right)?);
    let only = |side: &LogicalPlan, name: &str| {
        let mut alike =
            side.schema().fields().iter().filter(|it| it.name().eq_ignore_ascii_case(name));
        alike.next().filter(|_| alike.next().is_none()).map(|it| it.name().clone())
    };
    let renamed = right.schema().columns().into_iter().map(|column| {
        match only(&right, &column.name).and(only(&left, &column.name)) {
            Some(name) if name != column.name => Logical::Column(column).alias(name),
            _ => column.into(),
        }
    });
    let right = Projection::try_new(renamed.collect(), Arc::new(right))?;
    LogicalPlanBuilder::from(left).union_by_name(LogicalPlan::Projection(right))?.build()
}

/// Gives each operand in a chain of `UNION BY NAME` the columns of `result`, so that an inner union needs no types of its own.
/// Returns `None` for any other plan.
pub(super) fn with_all_names(
    plan: &LogicalPlan,
    result: &DFSchemaRef,
) -> Result<Option<LogicalPlan>> {
    let union = match plan {
        LogicalPlan::Distinct(Distinct::All(input)) => {
            let rows = with_all_names(input, result)?;
            return Ok(rows.map(|it| LogicalPlan::Distinct(Distinct::All(it.into()))));
        }
        LogicalPlan::Union(it) => it,
        _ => return Ok(None),
    };
    let mut inputs = Vec::new();
    for input in &union.inputs {
        let select = match &**input {
            LogicalPlan::Projection(it) if Arc::ptr_eq(&it.schema, &union.schema) => it,
            _ => return Ok(None),
        };
        let item = |name: &String| match select.schema.index_of_column_by_name(None, name) {
            Some(index) => select.expr[index].clone(),
            None => lit(ScalarValue::Null).alias(name),
        };
        let operand = match with_all_names(&select.input, result)? {
            Some(inner) => inner,
            None => LogicalPlan::Projection(Projection::try_new_with_schema(
                result.fields().iter().map(|it| item(it.name())).collect(),
                Arc::clone(&select.input),
                Arc::clone(result),
            )?),
        };
        inputs.push(Arc::new(operand));
    }
    Ok(Some(LogicalPlan::Union(Union { inputs, schema: Arc::clone(result) })))
}

pub(super) fn is_piped_by_name(operator: &PipeOperator) -> bool {
    matches!(operator, PipeOperator::Union { set_quantifier, .. } if is_by_name(*set_quantifier))
}

pub(super) fn is_by_name(quantifier: SetQuantifier) -> bool {
    use SetQuantifier::{AllByName, ByName, DistinctByName};
    matches!(quantifier, ByName | AllByName | DistinctByName)
}

/// Returns the text of an expression, with the unquoted names of columns and functions in lower case.
pub(super) fn name_as_written(expr: &Expr, _position: usize) -> Ident {
    let fold = |name: &mut Ident| {
        if name.quote_style.is_none() {
            name.value.make_ascii_lowercase();
        }
    };
    let mut expr = expr.clone();
    let _flow: ControlFlow<()> = visit_expressions_mut(&mut expr, |expr| {
        match expr {
            Expr::Identifier(name) => fold(name),
            Expr::CompoundIdentifier(names) => names.iter_mut().for_each(fold),
            Expr::Function(call) => {
                if let Some(ObjectNamePart::Identifier(name)) = call.name.0.last_mut() {
                    fold(name);
                }
            }
            _ => {}
        }
        Continue(())
    });
    quoted(&expr.to_string())
}

/// Adds its position to the name of a column such as `b.id` after `a.id`. `INTERSECT` and `EXCEPT` find columns by their bare names.
fn number_equal_names(mut operand: &mut SetExpr) {
    while let SetExpr::Query(inner) = operand {
        operand = &mut inner.body;
    }
    let SetExpr::Select(select) = operand else { return };
    let mut used = BTreeSet::new();
    for (item, position) in select.projection.iter_mut().zip(1..) {
        if let SelectItem::UnnamedExpr(expr) = item
            && let Some(name) = column_name(expr).filter(|it| !used.insert(it.value.clone()))
        {
            let alias = quoted(&format!("{}_{position}", name.value));
            *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
        }
    }
}

/// Names each unnamed expression with `computed`, which gets its position. A nested field gets its own name, if that is free.
fn name_items(items: &mut [SelectItem], computed: impl Fn(&Expr, usize) -> Ident) {
    let name = |item: &SelectItem| match item {
        SelectItem::UnnamedExpr(it) => column_name(it).cloned(),
        SelectItem::ExprWithAlias { alias, .. } => Some(alias.clone()),
        _ => None,
    };
    let names: Vec<_> = items.iter().filter_map(name).collect();
    let has_star = items
        .iter()
        .any(|it| matches!(it, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..)));
    for (item, position) in items.iter_mut().zip(1..) {
        let SelectItem::UnnamedExpr(expr) = item else { continue };
        let alias = match (&*expr, column_name(expr)) {
            (_, None) => computed(expr, position),
            (Expr::CompoundIdentifier(_), Some(own))
                if !has_star && names.iter().filter(|it| is_same(it, own)).count() == 1 =>
            {
                own.clone()
            }
            _ => continue,
        };
        *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
    }
}
