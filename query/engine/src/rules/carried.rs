//! Keeps more places of a quotient or an average of decimals while a statement computes with it.
//!
//! A [formula](super::quotients) is exact only within one expression. A column of a subquery, a group key and the argument of an
//! aggregate are rounded to their type. A statement that uses such a value again is therefore planned a second time, with the same
//! large number of places in all quotients. Its result is rounded to the types of the first plan.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::datatypes::{
    DECIMAL_DEFAULT_SCALE, DECIMAL128_MAX_PRECISION, DECIMAL256_MAX_PRECISION, DataType,
};
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{Expr, ExprSchemable as _, LogicalPlan, Projection, cast};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{self, BinaryOperator, VisitorMut};

use super::arithmetic::{Step, has_quotient, mark};
use super::literals::Size;
use super::numbers::TRUE_DIVIDE;
use super::quotients::{ADDED_PLACES, decimal_scale, wide_decimal};
use super::unsigned::is_integral_quotient;
use super::{call_parts, input_schema};
use crate::limits::{CARRIED_FRACTION_DIGITS, FACTOR_FRACTION_DIGITS};
use crate::statement::visit;

/// The operator that marks a quotient, a product or an average. Its right operand is unused.
const CARRIED: &str = "$carried";

/// Marks and plans quotients, their products, and averages.
#[derive(Debug)]
pub(crate) struct CarriedQuotients {
    places: i8,
}

impl CarriedQuotients {
    /// Marks a statement whose first plan uses a rounded quotient. Returns the planner for the second.
    pub(crate) fn mark(statement: &mut Statement, plan: &LogicalPlan) -> Option<Self> {
        if !has_quotients(plan) || !any_node(plan, uses_quotient) {
            return None;
        }
        let mut places = CARRIED_FRACTION_DIGITS;
        any_node(plan, |node| {
            places = places.max(most_places(node));
            false
        });
        let mut planner = Self { places };
        visit(statement, &mut planner);
        Some(planner)
    }

    /// Returns the decimal with these places, and the digits that a value has before the point, unless it has too many.
    fn decimal(value: &Expr, places: i8, schema: &DFSchema) -> Option<DataType> {
        let own = value.get_type(schema).ok().filter(DataType::is_decimal)?;
        let whole = u8::try_from(Size::of_type(&own)?.whole).ok()?;
        let digits = whole.saturating_add_signed(places).min(DECIMAL256_MAX_PRECISION);
        (whole <= DECIMAL128_MAX_PRECISION).then_some(DataType::Decimal256(digits, places))
    }

    fn average(&self, mut call: Expr, schema: &DFSchema) -> Option<Expr> {
        let ("avg", [value], _) = call_parts(&mut call)? else { return None };
        let result = Self::decimal(value, self.places, schema)?;
        let places = decimal_scale(value, schema)?.max(self.places - ADDED_PLACES);
        *value = cast(value.clone(), Self::decimal(value, places, schema)?);
        Some(cast(call, result))
    }

    fn arithmetic(&self, value: &Expr, schema: &DFSchema) -> Option<Expr> {
        let operation = if let Expr::Cast(it) = value { &it.expr } else { value };
        let result = if Step::Precise.argument(operation).is_some() {
            Self::decimal(value, self.places, schema)
                .filter(|_| !is_integral_quotient(value, schema))
        } else {
            let is_rounded = matches!(value, Expr::Cast(_))
                && decimal_scale(value, schema)? >= FACTOR_FRACTION_DIGITS
                && has_quotient(value);
            is_rounded.then(|| wide_decimal(self.places))
        };
        Some(cast(operation.clone(), result?))
    }
}

impl VisitorMut for CarriedQuotients {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        let is_carried = match &*expr {
            ast::Expr::BinaryOp { op: BinaryOperator::Custom(name), .. } => name == TRUE_DIVIDE,
            ast::Expr::BinaryOp { op, .. } => {
                matches!(op, BinaryOperator::Divide | BinaryOperator::Multiply)
            }
            ast::Expr::Function(it) => {
                matches!(&*it.name.to_string().to_lowercase(), "avg" | "mean")
            }
            _ => false,
        };
        if is_carried {
            mark(expr, CARRIED);
        }
        ControlFlow::Continue(())
    }
}

impl ExprPlanner for CarriedQuotients {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        if !matches!(&expr.op, BinaryOperator::Custom(name) if name == CARRIED) {
            return Ok(PlannerResult::Original(expr));
        }
        let carried = match &expr.left {
            Expr::Alias(it) => {
                self.average((*it.expr).clone(), schema).map(|call| call.alias(&it.name))
            }
            call @ (Expr::AggregateFunction(_) | Expr::WindowFunction(_)) => {
                self.average(call.clone(), schema)
            }
            other => self.arithmetic(other, schema),
        };
        Ok(PlannerResult::Planned(carried.unwrap_or(expr.left)))
    }
}

fn any_node(plan: &LogicalPlan, mut test: impl FnMut(&LogicalPlan) -> bool) -> bool {
    let step = |it: &LogicalPlan| {
        Ok(if test(it) { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    };
    matches!(plan.apply_with_subqueries(step), Ok(TreeNodeRecursion::Stop))
}

fn any_expression(node: &LogicalPlan, test: impl Fn(&Expr) -> bool) -> bool {
    let step = |it: &Expr| {
        Ok(if test(it) { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    };
    matches!(node.apply_expressions(|it| it.apply(step)), Ok(TreeNodeRecursion::Stop))
}

fn most_places(node: &LogicalPlan) -> i8 {
    let sizes = node.schema().fields().iter().filter_map(|it| Size::of_type(it.data_type()));
    sizes.filter_map(|it| it.places.try_into().ok()).max().unwrap_or(0)
}

/// Returns whether a plan has a quotient or an average of decimals.
fn has_quotients(plan: &LogicalPlan) -> bool {
    any_node(plan, |node| {
        let is_average = |it: &Expr| match it {
            Expr::AggregateFunction(call) => call.func.name() == "avg",
            Expr::WindowFunction(call) => call.fun.name() == "avg",
            _ => false,
        };
        any_expression(node, |it| {
            Step::Precise.argument(it).is_some()
                || is_average(it) && decimal_scale(it, &input_schema(node)).is_some()
        })
    })
}

/// Returns whether a node may compute with a rounded quotient, or compare one. To return it, or its text, is not a use.
fn uses_quotient(node: &LogicalPlan) -> bool {
    use LogicalPlan::{Aggregate, Distinct, Join, Subquery, Union, Window};
    let schema = input_schema(node);
    // No quotient has fewer places.
    let is_long = |it: &Expr| {
        matches!(it, Expr::Column(_) | Expr::OuterReferenceColumn(..))
            && decimal_scale(it, &schema) >= Some(DECIMAL_DEFAULT_SCALE)
    };
    let has_long_operand = |it: &Expr| {
        let step = |operand: &Expr| {
            Ok(if is_long(operand) { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        };
        matches!(it.apply_children(step), Ok(TreeNodeRecursion::Stop))
            && !matches!(it, Expr::Alias(_))
            && !it.get_type(&schema).is_ok_and(|it| it.is_string())
    };
    match node {
        Aggregate(_) | Window(_)
            if any_expression(node, |it| Step::Precise.argument(it).is_some()) =>
        {
            true
        }
        Distinct(_) | Subquery(_) | Union(_) => {
            most_places(node) >= DECIMAL_DEFAULT_SCALE && has_quotients(node)
        }
        Aggregate(_) | Join(_) => {
            any_expression(node, is_long) && node.inputs().into_iter().any(has_quotients)
        }
        _ => {
            any_expression(node, has_long_operand)
                && (node.contains_outer_reference() || node.inputs().into_iter().any(has_quotients))
        }
    }
}

/// Gives the result of a second plan the names and types that it has in the first.
pub(crate) fn with_result_types(second: &LogicalPlan, first: &LogicalPlan) -> Result<LogicalPlan> {
    use LogicalPlan::{Analyze, Copy, Ddl, Dml, Explain, Statement};
    if matches!(first, Analyze(_) | Copy(_) | Ddl(_) | Dml(_) | Explain(_) | Statement(_)) {
        let convert = |it| with_result_types(second.inputs()[0], &it).map(Transformed::yes);
        return Ok(first.clone().map_children(convert)?.data);
    }
    if second.schema().iter().eq(first.schema().iter()) {
        return Ok(second.clone());
    }
    let outputs = second.schema().iter().zip(first.schema().iter()).map(|(own, (table, field))| {
        let value = Expr::from(own).cast_to(field.data_type(), second.schema())?;
        Ok(value.alias_qualified(table.cloned(), field.name()))
    });
    let outputs = outputs.collect::<Result<_>>()?;
    Projection::try_new(outputs, Arc::new(second.clone())).map(LogicalPlan::Projection)
}
